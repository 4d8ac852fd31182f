//! The hooks of an allocation: their trait and their order.

mod csi;
mod group_services;
mod network;

use std::sync::Arc;

use async_trait::async_trait;
use nomadd_model::TaskGroup;

use crate::context::Context;
use crate::hooks::handle::AllocHandle;

/// Why `prerun` is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PrerunReason {
    /// The allocation is new on this node.
    Fresh,
    /// The agent was restarted, and tasks may be running. It reattaches to them only after `prerun`, so a hook whose
    /// work is still in place must return without waiting for servers or plugins.
    Restored,
    /// The host was rebooted. No task is running, and mounts and namespaces are gone.
    Rebooted,
}

/// Why `postrun` is called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PostrunReason {
    /// The allocation is terminal.
    Terminal,
    /// The host shuts down, and the allocation runs again after the boot if servers still want it.
    HostShutdown,
}

/// Why an allocation cannot be set up. The tasks that have not started fail with this message.
pub type SetupError = Box<dyn std::error::Error + Send + Sync>;

/// A lifecycle step of an allocation. The calls of one allocation never overlap; those of different allocations do.
#[async_trait]
pub trait AllocHook: Send + Sync {
    /// Names the hook in logs and keys its state, so it must not change between releases.
    fn name(&self) -> &'static str;
    /// Whether `prerun` and `postrun` may be cancelled. A hook that returns false must bound its own time and must not
    /// await [`AllocHandle::emit`].
    fn is_cancellable(&self) -> bool {
        true
    }
    /// Runs before any task starts or is reattached to. It is cancelled when the allocation is stopped.
    async fn prerun(&mut self, _alloc: &AllocHandle, _reason: PrerunReason) -> Result<(), SetupError> {
        Ok(())
    }
    /// Runs when the job was updated in place or the allocation was promoted from canary. It must not wait.
    async fn update(&mut self, _alloc: &AllocHandle) {}
    /// Runs before all tasks of a group with services are restarted, and before its `shutdown_delay`. It must not wait.
    async fn pre_restart(&mut self, _alloc: &AllocHandle) {}

    /// Runs when the old processes of that restart have exited. It must not wait.
    async fn post_restart(&mut self, _alloc: &AllocHandle) {}

    /// Runs when the allocation starts stopping, before the group's `shutdown_delay`. It must not wait.
    async fn pre_kill(&mut self, _alloc: &AllocHandle) {}
    /// Runs in reverse order after all tasks have exited, also if `prerun` failed, was cancelled or was not reached,
    /// and again after each restart of the agent. It may retry for as long as it needs; the allocation's files stay
    /// until it returns. It is cancelled a few seconds after the host or a `-dev` agent begins to shut down.
    async fn postrun(&mut self, _alloc: &AllocHandle, _reason: PostrunReason) {}
    /// Runs in reverse order, on a newly built hook, before the allocation's files and state are removed.
    async fn destroy(&mut self, _alloc: &AllocHandle) {}
}

/// The hooks that a group uses, in the order of their `prerun`.
pub(crate) fn build(context: &Arc<Context>, group: &TaskGroup) -> Vec<Box<dyn AllocHook>> {
    let hooks = [Some(network::hook(context)), Some(group_services::hook()), csi::hook(group, &context.storage)];
    hooks.into_iter().flatten().collect()
}
