//! Keeps one secret of a task's templates current: renews its lease, and fetches it again before the lease expires.
//!
//! A secret that Vault generates is saved, so that a restarted agent continues its lease instead of giving the task a
//! new one.

use std::future::pending;
use std::sync::Arc;

use nomadd_model::Redacted;
use nomadd_template::{SecretOperation, SecretQuery};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::watch;

use crate::hooks::retry::HookRetry;
use crate::hooks::{BackgroundTask, TaskHandle, task_files};
use crate::services::spec::sha256_hex;
use crate::vault::{Lease, LeaseAction, Vault, VaultError};

type LatestResponse = Option<Arc<str>>;

/// The async task that keeps a secret current. It is cancelled when the last reader is dropped.
pub(super) struct RenewerHandle {
    receiver: watch::Receiver<LatestResponse>,
    _task: BackgroundTask,
}

/// A reader of one secret.
pub(in crate::hooks::task) struct SecretWatch {
    receiver: watch::Receiver<LatestResponse>,
    _renewer: Arc<RenewerHandle>,
}

#[derive(Serialize, Deserialize)]
struct Secret {
    response: Value,
    lease: Lease,
    /// The token that fetched it. The lease expires with that token.
    token: Redacted<String>,
}

struct Renewer {
    task: TaskHandle,
    vault: Vault,
    token: watch::Receiver<Redacted<String>>,
    query: SecretQuery,
    sender: watch::Sender<LatestResponse>,
}

impl RenewerHandle {
    pub fn spawn(
        task: &TaskHandle,
        vault: Vault,
        token: watch::Receiver<Redacted<String>>,
        query: SecretQuery,
    ) -> Arc<Self> {
        let (sender, receiver) = watch::channel(None);
        let renewer = Renewer { task: task.clone(), vault, token, query, sender };
        Arc::new(Self { receiver, _task: task.alloc().spawn(renewer.run()) })
    }
}

impl SecretWatch {
    pub(super) fn new(renewer: Arc<RenewerHandle>) -> Self {
        Self { receiver: renewer.receiver.clone(), _renewer: renewer }
    }

    /// Vault's response in JSON, once there is one. Marks it as seen by [`Self::changed`].
    pub fn latest(&mut self) -> LatestResponse {
        self.receiver.borrow_and_update().clone()
    }

    /// Waits for a response that this reader has not seen. It is cancel-safe.
    pub async fn changed(&mut self) {
        if self.receiver.changed().await.is_err() {
            pending().await
        }
    }
}

impl Secret {
    fn lease_id(&self) -> Option<&str> {
        self.response["lease_id"].as_str().filter(|id| !id.is_empty())
    }

    /// The token in the response, if the secret is itself a Vault token (a child of the task's token).
    fn child_token(&self) -> Option<&str> {
        self.response["auth"]["client_token"].as_str()
    }

    fn expires_with_token(&self) -> bool {
        self.lease_id().is_some() || self.child_token().is_some()
    }

    /// Whether templates would see a difference. The ID of the request and the remaining time always differ.
    fn differs_from(&self, other: &Self) -> bool {
        ["data", "auth", "lease_id"].iter().any(|key| self.response[key] != other.response[key])
    }
}

impl Renewer {
    async fn run(mut self) {
        if self.token.wait_for(|token| !token.is_empty()).await.is_err() {
            return;
        }
        let saved: Option<Secret> = task_files::load_private(&self.task, &self.private_file_name()).await;
        let now = self.task.alloc().runtime().clock.now();
        let mut secret = match saved.filter(|secret| !secret.lease.is_expired(now)) {
            Some(secret) => secret,
            None => self.fetch().await,
        };
        self.publish(&secret);
        loop {
            self.renew_while_possible(&mut secret).await;
            let new = self.fetch().await;
            if new.differs_from(&secret) {
                self.publish(&new);
            }
            secret = new;
        }
    }

    /// Fetches the secret. A rejection is retried like an outage: the secret or the policy may be written later.
    async fn fetch(&self) -> Secret {
        let mut retry = HookRetry::new();
        loop {
            let (token, now) = (self.token.borrow().clone(), self.task.alloc().runtime().clock.now());
            match self.vault.query(&token, &self.query).await {
                Ok(response) => {
                    let lease = Lease::for_secret(&response, now, self.vault.config.default_lease);
                    let secret = Secret { response, lease, token };
                    self.save(&secret).await;
                    return secret;
                }
                Err(error) => retry.back_off(&self.task, format!("Template: {}: {error}", self.query)).await,
            }
        }
    }

    /// Returns when the secret has to be fetched again.
    async fn renew_while_possible(&self, secret: &mut Secret) {
        let (clock, mut token) = (&self.task.alloc().runtime().clock, self.token.clone());
        loop {
            let action = secret.lease.next_action();
            let (LeaseAction::Renew(due_at) | LeaseAction::Replace(due_at)) = action else { return pending().await };
            let token_replaced =
                async { token.wait_for(|token| secret.expires_with_token() && *token != secret.token).await.is_ok() };
            tokio::select! {
                true = token_replaced => return,
                () = tokio::time::sleep(due_at.since(clock.now()).to_std()) => {}
            }
            if matches!(action, LeaseAction::Replace(_)) {
                return;
            }
            let mut retry = HookRetry::new();
            secret.lease = loop {
                let now = clock.now();
                match self.renew(secret).await {
                    Ok(seconds) => break secret.lease.renewed(seconds, now),
                    Err(error) if error.is_outage() && !secret.lease.is_expired(now) => {
                        let reason = format!("Template: cannot renew the lease of {}: {error}", self.query);
                        retry.back_off(&self.task, reason).await;
                    }
                    Err(_) => return,
                }
            };
            self.save(secret).await;
        }
    }

    async fn renew(&self, secret: &Secret) -> Result<u64, VaultError> {
        let increment = secret.lease.increment;
        match secret.child_token() {
            Some(child) => self.vault.renew_token(child, increment).await,
            None => self.vault.renew_lease(&secret.token, secret.lease_id().unwrap_or_default(), increment).await,
        }
    }

    fn publish(&self, secret: &Secret) {
        self.sender.send_replace(Some(secret.response.to_string().into()));
    }

    async fn save(&self, secret: &Secret) {
        if secret.expires_with_token() || self.query.operation == SecretOperation::Write {
            task_files::save_private(&self.task, &self.private_file_name(), secret).await;
        }
    }

    fn private_file_name(&self) -> String {
        format!("vault-secret-{}", sha256_hex(&format!("{}{:?}", self.query, self.query.data.0)))
    }
}
