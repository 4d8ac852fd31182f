//! The hooks of a task: their trait and their order.

mod artifacts;
mod csi_plugin;
mod dispatch_payload;
mod identity;
mod image;
mod network;
mod ports;
mod secrets;
mod services;
mod task_api;
mod task_dir;
mod template;
mod validate;
mod vault;
mod volumes;

use std::sync::Arc;

use async_trait::async_trait;
use nomadd_driver::{ImageDigest, TaskNetwork, TaskVolume};
use nomadd_model::{Job, Task};

use crate::allocation::task::StartFailure;
use crate::context::Context;
use crate::hooks::handle::TaskHandle;

/// Why `prestart` is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrestartReason {
    /// A process is about to be started, for the first time or again.
    Start,
    /// The process was started before the agent restarted, and is still running. The hook only restores its own state:
    /// it must not wait for anything, and its error is reported without harm to the task.
    AlreadyRunning,
}

/// What the `prestart` hooks contribute to one start of a task.
#[derive(Debug)]
pub struct PrestartOutput {
    /// Whether a process is started or already running.
    pub reason: PrestartReason,
    /// What the driver mounts into the task.
    pub mounts: Vec<TaskVolume>,
    /// The network that the task joins.
    pub network: TaskNetwork,
    /// The image of a container.
    pub image: Option<ImageDigest>,
    /// Messages about what the host cannot provide or enforce.
    pub warnings: Vec<String>,
}

impl PrestartOutput {
    /// A start to which no hook has contributed yet.
    pub fn new(reason: PrestartReason) -> Self {
        Self { reason, mounts: Vec::new(), network: TaskNetwork::default(), image: None, warnings: Vec::new() }
    }
}

/// A lifecycle step of a task. The calls of one task never overlap, and a hook lives across the task's restarts.
///
/// Only `prestart` may wait for long. When the agent exits, hooks are dropped without a call and the task keeps
/// running.
#[async_trait]
pub trait TaskHook: Send {
    /// Names the hook in logs and keys its state and environment, so it must not change between releases.
    fn name(&self) -> &'static str;
    /// Whether `prestart` may be cancelled. A hook that returns false must bound its own time.
    fn is_cancellable(&self) -> bool {
        true
    }
    /// Runs before each start, and once for a process that is still running after an agent restart. It is cancelled
    /// when the task is stopped.
    async fn prestart(&mut self, _task: &TaskHandle, _start: &mut PrestartOutput) -> Result<(), StartFailure> {
        Ok(())
    }
    /// Runs when the process is running: after each start, and after an agent restart.
    async fn poststart(&mut self, _task: &TaskHandle) {}
    /// Runs when the job was updated in place or the allocation was promoted from canary.
    async fn update(&mut self, _task: &TaskHandle) {}
    /// Runs before the process is signalled to exit, whatever the reason, and before its `shutdown_delay`.
    async fn pre_kill(&mut self, _task: &TaskHandle) {}
    /// Runs after each exit of the process.
    async fn exited(&mut self, _task: &TaskHandle) {}
    /// Runs when the task is dead, also if `prestart` failed or was not reached. The hook is dropped afterwards.
    async fn stop(&mut self, _task: &TaskHandle) {}
}

/// The hooks that a task uses, in the order of their `prestart`.
pub(crate) fn build(context: &Arc<Context>, job: &Job, task: &Task) -> Vec<Box<dyn TaskHook>> {
    let vault_session =
        task.vault.as_ref().and_then(|block| vault::VaultSession::new(&context.vaults, block, &job.vault_namespace));
    let hooks = [
        Some(task_dir::hook(context)),
        Some(ports::hook(context)),
        Some(validate::hook(context)),
        identity::hook(task),
        vault::hook(task.vault.as_ref(), vault_session.clone()),
        secrets::hook(task, &context.catalog, vault_session.clone()),
        dispatch_payload::hook(task),
        volumes::hook(task, &context.storage),
        csi_plugin::hook(task, &context.storage),
        artifacts::hook(context, task),
        task_api::hook(context, task),
        template::hook(context, task, vault_session),
        Some(network::hook(context)),
        Some(services::hook(task)),
        image::hook(context, task),
    ];
    hooks.into_iter().flatten().collect()
}
