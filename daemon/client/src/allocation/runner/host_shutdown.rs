//! Suspends an allocation at a host shutdown, and resumes it after the boot if the servers still want it.

use std::sync::Arc;

use nomadd_text::error_chain;

use super::AllocRunner;
use super::prev_alloc::dir_access;
use crate::allocation::state_machine::AllocationInput;
use crate::directory::DirectoryError;
use crate::hooks::PrerunReason;

/// The state of the host, as it affects the allocation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum HostState {
    /// The agent has just started, and no server has confirmed the allocation yet.
    Unconfirmed,
    /// The servers have confirmed the allocation.
    Up,
    /// The host is shutting down, and nothing starts any more.
    ShuttingDown,
}

impl AllocRunner {
    /// Stops the tasks. Tasks that have waited for a server's confirmation since the agent started are not started:
    /// their state machine inputs, which were held back until then, are cancelled.
    pub(super) fn handle_host_shutdown(&mut self) {
        self.host_state = HostState::ShuttingDown;
        self.handle_input(AllocationInput::HostShutdown);
        self.cancel_unconfirmed_inputs();
    }

    /// Whether the allocation is ready for the host to shut down.
    pub(super) fn is_ready_for_host_shutdown(&self) -> bool {
        self.host_state == HostState::ShuttingDown && self.state_machine.is_suspended()
    }

    /// Records that a server has sent the allocation's desired state.
    pub(super) fn mark_confirmed(&mut self) {
        if self.host_state == HostState::Unconfirmed {
            self.host_state = HostState::Up;
        }
    }

    /// Resumes a suspended allocation once the servers have confirmed it.
    pub(super) async fn resume_if_confirmed(&mut self) {
        // This repeats if the host went down while the tasks were stopping, because that stop is completed first.
        while self.host_state == HostState::Up && self.state_machine.is_suspended() {
            self.ensure_directories().await;
            if self.prerun(PrerunReason::Rebooted).await.is_continue() {
                self.apply_unconfirmed_inputs();
                self.handle_input(AllocationInput::Resume);
            }
            self.handle_deferred_messages();
        }
    }

    /// Recreates missing directories. They may have been on an instance disk that does not survive a power-off.
    async fn ensure_directories(&mut self) {
        let (shared_state, access) = (Arc::clone(&self.shared_state), dir_access(&self.assignment));
        let result = self.context.file_io_pool.run(move || {
            if !shared_state.directory.shared_dir().is_dir() {
                tracing::warn!(id = %shared_state.id, "the directories of an allocation are missing; recreating them");
                shared_state.directory.build(access)?;
                // The allocation that replaces this one looks for the files here again.
                shared_state.lock().has_directories = true;
            }
            Ok::<_, DirectoryError>(())
        });
        let result = result.await;
        if let Ok(Err(error)) = result {
            let error = error_chain(&error);
            tracing::error!(id = %self.shared_state.id, error, "cannot create the directories of an allocation");
            self.handle_input(AllocationInput::SetupFailed(format!("failed to setup alloc: {error}")));
        }
    }
}
