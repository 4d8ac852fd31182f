//! An allocation whose host shuts down: it ends in order, is kept as one that has not begun, and begins when the host is
//! back and servers still want it.

use std::sync::Arc;

use nomadd_text::error_chain;

use super::Runner;
use super::prev_alloc::reach;
use crate::allocation::machine::AllocationInput;
use crate::directory::DirectoryError;
use crate::hooks::AllocOrigin;

/// How the host is to the allocation.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Host {
    /// The agent has just started, and no server has said since that the allocation is still wanted.
    Back,
    /// It runs, and servers want the allocation on it.
    Up,
    /// It shuts down: nothing begins any more.
    Stops,
}

impl Runner {
    /// Ends the tasks. What was not begun again since the agent's start, because no server has said that it is still wanted,
    /// stays as it is.
    pub(super) fn host_stops(&mut self) {
        self.host = Host::Stops;
        self.input(AllocationInput::HostStops);
        self.give_up_held();
    }

    /// Whether nothing is left to do before the host goes.
    pub(super) fn is_put_off(&self) -> bool {
        self.host == Host::Stops && self.machine.is_put_off()
    }

    /// A server has said what it wants of the allocation.
    pub(super) fn wanted(&mut self) {
        if self.host == Host::Back {
            self.host = Host::Up;
        }
    }

    /// One that was put off begins again when it is wanted.
    pub(super) async fn resume(&mut self) {
        // Again where the host went while its tasks were being ended: that is finished first.
        while self.host == Host::Up && self.machine.is_put_off() {
            self.find_directories().await;
            if self.prerun(AllocOrigin::Rebooted).await.is_continue() {
                self.release_held();
                self.input(AllocationInput::Resume);
            }
            self.handle_deferred();
        }
    }

    /// Makes its directories anew where they are gone: the disk that they were on may be one that a machine has only until it is
    /// switched off.
    async fn find_directories(&mut self) {
        let (shared, reach) = (Arc::clone(&self.shared), reach(&self.assigned));
        let found = self.context.pool.run(move || {
            if !shared.directory.shared().is_dir() {
                tracing::warn!(id = %shared.id, "the directories of an allocation are gone; it begins in new ones");
                shared.directory.build(reach)?;
                // The next one looks for its files here again.
                shared.lock().built = true;
            }
            Ok::<_, DirectoryError>(())
        });
        let found = found.await;
        if let Ok(Err(error)) = found {
            let error = error_chain(&error);
            tracing::error!(id = %self.shared.id, error, "cannot make the directories of an allocation");
            self.input(AllocationInput::NotSetUp(format!("failed to setup alloc: {error}")));
        }
    }
}
