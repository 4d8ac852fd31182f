//! Logs a task in to Vault with its workload identity, and keeps its token valid until the task is dead.
//!
//! Requests are retried during a Vault outage. Only a rejected first login fails the task, and only a new token
//! triggers `change_mode`.

mod secrets;
mod session;

use std::path::Path;

use async_trait::async_trait;
use nomadd_model::{Redacted, TaskEventKind, Vault as VaultBlock};
use serde::{Deserialize, Serialize};

pub(super) use self::secrets::SecretWatch;
pub(super) use self::session::VaultSession;
use super::identity;
use crate::hooks::retry::HookRetry;
use crate::hooks::{BackgroundTask, PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook, task_files};
use crate::vault::{Lease, LeaseAction, VaultError};

const SAVED_TOKEN_FILE: &str = "vault-token";
const TOKEN_FILE: &str = "secrets/vault_token";

struct VaultHook {
    block: VaultBlock,
    /// Absent if the agent has no configuration for the Vault cluster that the block names.
    session: Option<VaultSession>,
    renewal: Option<BackgroundTask>,
}

/// The login of one task.
#[derive(Clone)]
struct Login {
    task: TaskHandle,
    block: VaultBlock,
    session: VaultSession,
}

#[derive(Serialize, Deserialize)]
struct VaultToken {
    secret: Redacted<String>,
    lease: Lease,
}

pub(super) fn hook(block: Option<&VaultBlock>, session: Option<VaultSession>) -> Option<Box<dyn TaskHook>> {
    Some(Box::new(VaultHook { block: block?.clone(), session, renewal: None }))
}

#[async_trait]
impl TaskHook for VaultHook {
    fn name(&self) -> &'static str {
        "vault"
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        let Some(session) = self.session.clone() else {
            let cluster = session::cluster_name(&self.block);
            return Err(StartFailure::fatal(format!(
                "Vault: the agent of this node has no enabled vault block {cluster:?}"
            )));
        };
        let login = Login { task: task.clone(), block: self.block.clone(), session };
        // The renewal loop replaces a renewable token. A token that is allowed to expire is replaced at the next start.
        let saved: Option<VaultToken> = task_files::load_private(task, SAVED_TOKEN_FILE).await;
        if self.renewal.is_some() && saved.as_ref().is_none_or(|token| login.should_renew(token)) {
            return Ok(());
        }
        let token = match start.reason {
            PrestartReason::AlreadyRunning => saved.inspect(|token| login.expose_token(token)),
            PrestartReason::Start => {
                let now = task.alloc().runtime().clock.now();
                let token = match saved.filter(|token| !token.lease.is_expired(now)) {
                    Some(token) => token,
                    None => {
                        login.log_in().await.map_err(|error| StartFailure::recoverable(login_error_message(&error)))?
                    }
                };
                login.persist_and_expose_token(&token).await.map_err(StartFailure::recoverable)?;
                Some(token)
            }
        };
        self.renewal = Some(task.alloc().spawn(login.keep_token_valid(token)));
        Ok(())
    }
}

impl Login {
    fn should_renew(&self, token: &VaultToken) -> bool {
        token.lease.renewable && !self.block.allow_token_expiration
    }

    /// Logs in, and retries for as long as Vault is unavailable.
    async fn log_in(&self) -> Result<VaultToken, VaultError> {
        let (mut retry, name) = (HookRetry::new(), format!("vault_{}", session::cluster_name(&self.block)));
        loop {
            // An outage may outlast the identity's TTL.
            let jwt = identity::sign(&self.task, &name).await;
            let now = self.task.alloc().runtime().clock.now();
            match self.session.vault().login(&self.block.role, &jwt).await {
                Ok(auth) => {
                    let secret = Redacted(auth["client_token"].as_str().unwrap_or_default().to_owned());
                    return Ok(VaultToken { secret, lease: Lease::from_grant(&auth, now) });
                }
                Err(error) if error.is_outage() => retry.back_off(&self.task, login_error_message(&error)).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Renews the token, and logs in again when that is no longer possible.
    async fn keep_token_valid(self, mut token: Option<VaultToken>) {
        loop {
            if let Some(token) = token.take() {
                if !self.should_renew(&token) || token.lease.next_action() == LeaseAction::Never {
                    return;
                }
                self.renew_while_possible(token).await;
            }
            let mut retry = HookRetry::new();
            let new_token = loop {
                match self.log_in().await {
                    Ok(token) => break token,
                    Err(error) => retry.back_off(&self.task, login_error_message(&error)).await,
                }
            };
            if let Err(message) = self.persist_and_expose_token(&new_token).await {
                self.task.emit(TaskEventKind::HookFailed, message).await;
            }
            let reason = "Vault: new Vault token acquired".to_owned();
            self.task.apply_change_mode(&self.block.change_mode, &self.block.change_signal, reason).await;
            token = Some(new_token);
        }
    }

    /// Returns when the token is about to reach its maximum TTL, or Vault rejects it.
    async fn renew_while_possible(&self, mut token: VaultToken) {
        let (clock, vault) = (&self.task.alloc().runtime().clock, self.session.vault());
        while let LeaseAction::Renew(due_at) = token.lease.next_action() {
            tokio::time::sleep(due_at.since(clock.now()).to_std()).await;
            let mut retry = HookRetry::new();
            token.lease = loop {
                let now = clock.now();
                match vault.renew_token(&token.secret, token.lease.increment).await {
                    Ok(seconds) => break token.lease.renewed(seconds, now),
                    Err(error) if error.is_outage() => {
                        retry.back_off(&self.task, format!("Vault: cannot renew the token: {error}")).await;
                    }
                    Err(_) => return,
                }
            };
            task_files::save_private(&self.task, SAVED_TOKEN_FILE, &token).await;
        }
        if let LeaseAction::Replace(due_at) = token.lease.next_action() {
            tokio::time::sleep(due_at.since(clock.now()).to_std()).await;
        }
    }

    async fn persist_and_expose_token(&self, token: &VaultToken) -> Result<(), String> {
        task_files::save_private(&self.task, SAVED_TOKEN_FILE, token).await;
        self.expose_token(token);
        if self.block.disable_file {
            return Ok(());
        }
        let written = task_files::write_token(&self.task, Path::new(TOKEN_FILE), &token.secret).await;
        written.map_err(|error| format!("Vault: cannot write {TOKEN_FILE}: {error}"))
    }

    fn expose_token(&self, token: &VaultToken) {
        self.session.set_token(token.secret.clone());
        if self.block.env {
            self.task.set_credential_variable("VAULT_TOKEN", &token.secret);
            let namespace = &self.session.vault().config.namespace;
            if !namespace.is_empty() {
                self.task.set_credential_variable("VAULT_NAMESPACE", namespace);
            }
        }
    }
}

fn login_error_message(error: &VaultError) -> String {
    format!("Vault: failed to derive vault token: {error}")
}
