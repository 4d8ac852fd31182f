//! Logs a task in to Vault with its workload identity, and keeps its token valid until the task is dead.
//!
//! Requests are retried during a Vault outage. Only a rejected first login fails the task, and only a new token
//! triggers `change_mode`.

mod secrets;
mod session;

use std::path::Path;

use async_trait::async_trait;
use nomadd_model::{Redacted, TaskEventKind, Vault as Block};
use serde::{Deserialize, Serialize};

pub(super) use self::secrets::SecretWatch;
pub(super) use self::session::Session;
use super::identity;
use crate::hooks::retry::Retry;
use crate::hooks::{Background, StartFailure, TaskHandle, TaskHook, TaskOrigin, TaskStart, task_files};
use crate::vault::{Due, Lease, VaultError};

const PRIVATE_NAME: &str = "vault-token";
const TOKEN_FILE: &str = "secrets/vault_token";

struct VaultHook {
    block: Block,
    /// Absent if the node has no such cluster.
    session: Option<Session>,
    renewal: Option<Background>,
}

/// The login of one task.
#[derive(Clone)]
struct Login {
    task: TaskHandle,
    block: Block,
    session: Session,
}

#[derive(Serialize, Deserialize)]
struct Token {
    secret: Redacted<String>,
    lease: Lease,
}

pub(super) fn hook(block: Option<&Block>, session: Option<Session>) -> Option<Box<dyn TaskHook>> {
    Some(Box::new(VaultHook { block: block?.clone(), session, renewal: None }))
}

#[async_trait]
impl TaskHook for VaultHook {
    fn name(&self) -> &'static str {
        "vault"
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut TaskStart) -> Result<(), StartFailure> {
        let Some(session) = self.session.clone() else {
            let cluster = session::cluster(&self.block);
            return Err(StartFailure::fatal(format!(
                "Vault: the agent of this node has no enabled vault block {cluster:?}"
            )));
        };
        let login = Login { task: task.clone(), block: self.block.clone(), session };
        // A renewed token is replaced by the running loop. One that was left to expire is replaced at the next start.
        let saved: Option<Token> = task_files::load_private(task, PRIVATE_NAME).await;
        if self.renewal.is_some() && saved.as_ref().is_none_or(|token| login.renews(token)) {
            return Ok(());
        }
        let token = match start.origin {
            TaskOrigin::Adopted => saved.inspect(|token| login.provide(token)),
            TaskOrigin::Start => {
                let now = task.alloc().runtime().clock.now();
                let token = match saved.filter(|token| !token.lease.has_ended(now)) {
                    Some(token) => token,
                    None => {
                        login.log_in().await.map_err(|error| StartFailure::recoverable(login_error_message(&error)))?
                    }
                };
                login.publish(&token).await.map_err(StartFailure::recoverable)?;
                Some(token)
            }
        };
        self.renewal = Some(task.alloc().spawn(login.maintain(token)));
        Ok(())
    }
}

impl Login {
    fn renews(&self, token: &Token) -> bool {
        token.lease.renewable && !self.block.allow_token_expiration
    }

    /// Logs in, and retries for as long as Vault is unavailable.
    async fn log_in(&self) -> Result<Token, VaultError> {
        let (mut retry, name) = (Retry::new(), format!("vault_{}", session::cluster(&self.block)));
        loop {
            // An outage may outlast the identity's TTL.
            let jwt = identity::sign(&self.task, &name).await;
            let now = self.task.alloc().runtime().clock.now();
            match self.session.vault().login(&self.block.role, &jwt).await {
                Ok(auth) => {
                    let secret = Redacted(auth["client_token"].as_str().unwrap_or_default().to_owned());
                    return Ok(Token { secret, lease: Lease::granted(&auth, now) });
                }
                Err(error) if error.is_outage() => retry.pause(&self.task, login_error_message(&error)).await,
                Err(error) => return Err(error),
            }
        }
    }

    /// Renews the token, and logs in again when that is no longer possible.
    async fn maintain(self, mut token: Option<Token>) {
        loop {
            if let Some(token) = token.take() {
                if !self.renews(&token) || token.lease.due() == Due::Never {
                    return;
                }
                self.renew_while_possible(token).await;
            }
            let mut retry = Retry::new();
            let new = loop {
                match self.log_in().await {
                    Ok(token) => break token,
                    Err(error) => retry.pause(&self.task, login_error_message(&error)).await,
                }
            };
            if let Err(message) = self.publish(&new).await {
                self.task.emit(TaskEventKind::HookFailed, message).await;
            }
            let reason = "Vault: new Vault token acquired".to_owned();
            self.task.apply_change_mode(&self.block.change_mode, &self.block.change_signal, reason).await;
            token = Some(new);
        }
    }

    /// Returns when the token is about to reach its maximum TTL, or Vault rejects it.
    async fn renew_while_possible(&self, mut token: Token) {
        let (clock, vault) = (&self.task.alloc().runtime().clock, self.session.vault());
        while let Due::Renew(time) = token.lease.due() {
            tokio::time::sleep(time.since(clock.now()).to_std()).await;
            let mut retry = Retry::new();
            token.lease = loop {
                let now = clock.now();
                match vault.renew_token(&token.secret, token.lease.increment).await {
                    Ok(seconds) => break token.lease.renewed(seconds, now),
                    Err(error) if error.is_outage() => {
                        retry.pause(&self.task, format!("Vault: cannot renew the token: {error}")).await;
                    }
                    Err(_) => return,
                }
            };
            task_files::save_private(&self.task, PRIVATE_NAME, &token).await;
        }
        if let Due::Replace(time) = token.lease.due() {
            tokio::time::sleep(time.since(clock.now()).to_std()).await;
        }
    }

    async fn publish(&self, token: &Token) -> Result<(), String> {
        task_files::save_private(&self.task, PRIVATE_NAME, token).await;
        self.provide(token);
        if self.block.disable_file {
            return Ok(());
        }
        let written = task_files::write_token(&self.task, Path::new(TOKEN_FILE), &token.secret).await;
        written.map_err(|error| format!("Vault: cannot write {TOKEN_FILE}: {error}"))
    }

    fn provide(&self, token: &Token) {
        self.session.set_token(token.secret.clone());
        if self.block.env {
            self.task.provide_variable("VAULT_TOKEN", &token.secret);
            let namespace = &self.session.vault().config.namespace;
            if !namespace.is_empty() {
                self.task.provide_variable("VAULT_NAMESPACE", namespace);
            }
        }
    }
}

fn login_error_message(error: &VaultError) -> String {
    format!("Vault: failed to derive vault token: {error}")
}
