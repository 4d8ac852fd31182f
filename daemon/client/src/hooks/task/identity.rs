//! Gives a task its workload identities as files and environment variables, and renews those that expire. Each token is
//! also saved in the task's `private` directory, to survive an agent restart.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::try_join_all;
use nomadd_model::spec::WorkloadIdentity;
use nomadd_model::{Redacted, Task, TaskEventKind, Time};
use serde::{Deserialize, Serialize};

use crate::hooks::retry::HookRetry;
use crate::hooks::{BackgroundTask, PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook, task_files};
use crate::node::DEFAULT_IDENTITY;

const MIN_RENEWAL_INTERVAL: Duration = Duration::from_secs(1);

struct IdentityHook {
    identity_blocks: Vec<WorkloadIdentity>,
    /// One renewal loop for each `identity` block, from the first start until the task is dead.
    renewals: Vec<BackgroundTask>,
}

#[derive(Serialize, Deserialize)]
struct IdentityToken {
    jwt: Redacted<String>,
    /// Absent if it never expires.
    renew_at: Option<Time>,
}

/// The identities that are exposed to the task as a variable or file.
pub(super) fn exposed_identities(task: &Task) -> impl Iterator<Item = &WorkloadIdentity> {
    task.identity.iter().chain(&task.identities).filter(|identity| identity.env || identity.file)
}

pub(super) fn hook(task: &Task) -> Option<Box<dyn TaskHook>> {
    let identity_blocks: Vec<_> = exposed_identities(task).cloned().collect();
    (!identity_blocks.is_empty()).then(|| Box::new(IdentityHook { identity_blocks, renewals: Vec::new() }) as _)
}

#[async_trait]
impl TaskHook for IdentityHook {
    fn name(&self) -> &'static str {
        "identity"
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        if self.renewals.is_empty() {
            self.renewals =
                try_join_all(self.identity_blocks.iter().map(|block| prepare(task, block, start.reason))).await?;
        }
        Ok(())
    }
}

async fn prepare(
    task: &TaskHandle,
    block: &WorkloadIdentity,
    origin: PrestartReason,
) -> Result<BackgroundTask, StartFailure> {
    let now = task.alloc().runtime().clock.now();
    let saved: Option<IdentityToken> = task_files::load_private(task, &private_file_name(block)).await;
    let renew_at = match origin {
        PrestartReason::AlreadyRunning => {
            saved.iter().for_each(|token| set_token_variable(task, block, token));
            saved.map_or(Some(now), |token| token.renew_at)
        }
        PrestartReason::Start => {
            let token = match saved.filter(|token| token.renew_at.is_none_or(|time| time > now)) {
                Some(token) => token,
                None => acquire(task, block).await,
            };
            publish(task, block, &token)
                .await
                .map_err(|error| StartFailure::recoverable(write_error_message(block, &error)))?;
            token.renew_at
        }
    };
    Ok(task.alloc().spawn(renew(task.clone(), block.clone(), renew_at)))
}

async fn renew(task: TaskHandle, block: WorkloadIdentity, mut renew_at: Option<Time>) {
    while let Some(due_at) = renew_at {
        tokio::time::sleep(due_at.since(task.alloc().runtime().clock.now()).to_std()).await;
        let token = acquire(&task, &block).await;
        if let Err(error) = publish(&task, &block, &token).await {
            task.emit(TaskEventKind::HookFailed, write_error_message(&block, &error)).await;
        }
        let reason = format!("Identity[{}]: new token acquired", block.name);
        task.apply_change_mode(&block.change_mode, &block.change_signal, reason).await;
        renew_at = token.renew_at;
    }
}

/// Requests a signed identity from the servers, and retries until it succeeds.
pub(super) async fn sign(task: &TaskHandle, name: &str) -> Redacted<String> {
    let mut retry = HookRetry::new();
    loop {
        match task.sign_identity(name).await {
            Ok(jwt) => return jwt,
            Err(error) => retry.back_off(task, format!("Identity[{name}]: no server has signed it: {error}")).await,
        }
    }
}

async fn acquire(task: &TaskHandle, block: &WorkloadIdentity) -> IdentityToken {
    let jwt = sign(task, &block.name).await;
    let (runtime, ttl) = (task.alloc().runtime(), block.ttl.to_std());
    let renew_after = (ttl / 2 + runtime.random.jitter(ttl / 20)).max(MIN_RENEWAL_INTERVAL);
    IdentityToken {
        jwt,
        renew_at: (!ttl.is_zero()).then(|| crate::vault::saturating_add_duration(runtime.clock.now(), renew_after)),
    }
}

async fn publish(task: &TaskHandle, block: &WorkloadIdentity, token: &IdentityToken) -> io::Result<()> {
    set_token_variable(task, block, token);
    if block.file {
        task_files::write_token(task, &token_path(block), &token.jwt).await?;
    }
    task_files::save_private(task, &private_file_name(block), token).await;
    Ok(())
}

fn set_token_variable(task: &TaskHandle, block: &WorkloadIdentity, token: &IdentityToken) {
    if block.env {
        let suffix = if block.name == DEFAULT_IDENTITY { String::new() } else { format!("_{}", block.name) };
        task.set_credential_variable(&format!("NOMAD_TOKEN{suffix}"), &token.jwt);
    }
}

fn token_path(block: &WorkloadIdentity) -> PathBuf {
    match (block.filepath.trim_start_matches('/'), block.name.as_str()) {
        ("", DEFAULT_IDENTITY) => "secrets/nomad_token".into(),
        ("", name) => format!("secrets/nomad_{name}.jwt").into(),
        (path, _) => path.into(),
    }
}

fn private_file_name(block: &WorkloadIdentity) -> String {
    format!("identity-{}", block.name)
}

fn write_error_message(block: &WorkloadIdentity, error: &io::Error) -> String {
    format!("Identity[{}]: cannot write {}: {error}", block.name, token_path(block).display())
}
