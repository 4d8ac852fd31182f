//! Calls the hooks of an allocation, and keeps reading the runner's message inbox while one of them waits.

use std::future::Future;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use nomadd_text::error_chain;

use super::AllocRunner;
use super::host_shutdown::HostState;
use crate::allocation::shared::{SharedAllocState, job_and_group};
use crate::allocation::state_machine::AllocationInput;
use crate::context::Context;
use crate::hooks::{self, AllocHandle, AllocHook, PostrunReason, PrerunReason};

/// How long the `prerun` of a restored allocation runs before it can be cancelled.
const RESTORE_GRACE: Duration = Duration::from_secs(2);
/// How long clean-up may delay the report that an allocation is terminal.
const MAX_REPORT_DELAY: Duration = Duration::from_secs(2);
/// How much longer clean-up may take when the host or a `-dev` agent shuts down.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

/// The hooks of an allocation, and which of their calls are due.
#[derive(Default)]
pub(super) struct Hooks {
    entries: Vec<(Box<dyn AllocHook>, AllocHandle)>,
    update_due: bool,
    pre_kill_done: bool,
    /// How many restarts of all tasks are in progress, and whether `pre_restart` has run for them.
    restarts_in_progress: usize,
    pre_restart_done: bool,
}

impl std::fmt::Debug for Hooks {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.entries.iter().map(|(hook, _)| hook.name())).finish()
    }
}

impl Hooks {
    pub(super) fn new(context: &Arc<Context>, shared_state: &Arc<SharedAllocState>) -> Self {
        let assignment = shared_state.assignment();
        let alloc_hooks =
            job_and_group(&assignment).map(|(_, group)| hooks::alloc::build(context, group)).unwrap_or_default();
        let entries = alloc_hooks.into_iter().map(|hook| {
            let handle = AllocHandle::new(context, shared_state, hook.name());
            (hook, handle)
        });
        Self { entries: entries.collect(), ..Self::default() }
    }

    pub(super) fn schedule_update(&mut self) {
        self.update_due = true;
    }

    pub(super) fn begin_restart(&mut self) {
        self.restarts_in_progress += 1;
    }

    pub(super) fn end_restart(&mut self) {
        self.restarts_in_progress = self.restarts_in_progress.saturating_sub(1);
    }

    pub(super) async fn destroy(self) {
        for (mut hook, alloc) in self.entries.into_iter().rev() {
            hook.destroy(&alloc).await;
        }
    }
}

impl AllocRunner {
    /// Runs the `prerun` hooks, and breaks if the allocation is stopped meanwhile. After an error the tasks that have
    /// not started fail, and those that are running go on.
    pub(super) async fn prerun(&mut self, prerun_reason: PrerunReason) -> ControlFlow<()> {
        let mut entries = std::mem::take(&mut self.hooks.entries);
        self.hooks.pre_kill_done = false;
        let mut control_flow = ControlFlow::Continue(());
        for (hook, alloc) in &mut entries {
            let (name, is_cancellable) = (hook.name(), hook.is_cancellable());
            let call = hook.prerun(alloc, prerun_reason);
            let outcome = if is_cancellable { self.await_prerun(prerun_reason, call).await } else { Some(call.await) };
            let Some(outcome) = outcome else {
                control_flow = ControlFlow::Break(());
                break;
            };
            if let Err(error) = outcome {
                let error = error_chain(&*error);
                tracing::error!(id = %self.shared_state.id, hook = name, error, "cannot set up an allocation");
                self.handle_input(AllocationInput::SetupFailed(format!("failed to setup alloc: {error}")));
                // Tasks that are already running still need what the later hooks restore.
                if prerun_reason != PrerunReason::Restored {
                    break;
                }
            }
        }
        self.hooks.entries = entries;
        control_flow
    }

    /// Waits for a `prerun` hook unless the allocation is stopped. A restored allocation that is already stopping gets
    /// `RESTORE_GRACE` to restore its existing resources, because its poststop tasks need them.
    async fn await_prerun<T>(&mut self, prerun_reason: PrerunReason, step: impl Future<Output = T>) -> Option<T> {
        tokio::pin!(step);
        if prerun_reason == PrerunReason::Restored
            && let Some(Ok(outcome)) =
                self.await_unless(|_| false, tokio::time::timeout(RESTORE_GRACE, &mut step)).await
        {
            return Some(outcome);
        }
        self.await_unless(Self::is_cancelled, step).await
    }

    /// Runs `pre_kill` once when the allocation begins to stop, and until then the calls for restarts and updates.
    pub(super) async fn run_due_hooks(&mut self) {
        let hooks = &mut self.hooks;
        if self.state_machine.is_stopping() {
            if !std::mem::replace(&mut hooks.pre_kill_done, true) {
                for (hook, alloc) in hooks.entries.iter_mut().rev() {
                    hook.pre_kill(alloc).await;
                }
            }
            return;
        }
        let is_restarting = hooks.restarts_in_progress > 0;
        if std::mem::replace(&mut hooks.pre_restart_done, is_restarting) != is_restarting {
            for (hook, alloc) in &mut hooks.entries {
                if is_restarting { hook.pre_restart(alloc).await } else { hook.post_restart(alloc).await }
            }
        }
        if std::mem::take(&mut hooks.update_due) {
            for (hook, alloc) in &mut hooks.entries {
                hook.update(alloc).await;
            }
        }
    }

    /// Shuts down the task runners, then runs the `postrun` hooks in reverse order.
    pub(super) async fn postrun(&mut self, reason: PostrunReason) {
        for control in std::mem::take(&mut self.task_runners).into_values() {
            self.await_cleanup(control.shut_down()).await;
        }
        self.context.node.set_allocation_active(self.shared_state.id, false);
        for (mut hook, alloc) in std::mem::take(&mut self.hooks.entries).into_iter().rev() {
            let is_cancellable = hook.is_cancellable();
            let call = hook.postrun(&alloc, reason);
            if is_cancellable { self.await_cleanup(call).await } else { call.await }
        }
    }

    /// Waits for a clean-up step. A slow one delays the report to the servers, and a shutdown, only up to a timeout.
    async fn await_cleanup(&mut self, step: impl Future<Output = ()>) {
        tokio::pin!(step);
        if matches!(self.await_unless(|_| false, tokio::time::timeout(MAX_REPORT_DELAY, &mut step)).await, Some(Ok(())))
        {
            return;
        }
        self.publish_state();
        self.report_to_servers();
        let is_shutting_down = |runner: &Self| {
            runner.host_state == HostState::ShuttingDown || runner.agent_exiting || runner.is_agent_stopping()
        };
        if self.await_unless(is_shutting_down, &mut step).await.is_none() {
            self.await_unless(|_| false, tokio::time::timeout(SHUTDOWN_GRACE, step)).await;
        }
    }
}
