//! Host shutdown: every allocation stops gracefully and resumes after the boot.
//!
//! The agent calls this. It distinguishes a host shutdown from its own stop, and knows how long the host waits.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use nomadd_rpc::Connection;

use crate::allocation::shared::{RunnerMessage, SharedAllocState};
use crate::client::Client;
use crate::server_sync;

/// How long to wait until the final task states are reported.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// The interval between checks for pending updates.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often an allocation is checked for stuck processes: those that were killed but are blocked in the kernel.
const STUCK_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The message of the node event.
const HOST_SHUTDOWN_EVENT: &str = "Host shuts down";

impl Client {
    /// Stops all tasks by their jobs' rules, including poststop tasks, and reports the allocations as pending. Resolves
    /// when every task that can exit has done so, and the servers have the updates or are unreachable.
    pub async fn suspend_for_host_shutdown(&self, connection: &dyn Connection) {
        let inner = &self.0;
        inner.host_shutdown.store(true, Ordering::Release);
        // The next heartbeat stops further placements on this node.
        inner.heartbeat_now.notify_one();
        server_sync::report_event(inner, connection, HOST_SHUTDOWN_EVENT).await;
        for phase in inner.shutdown_phases() {
            suspend_all(&phase).await;
        }
        let all_reported = async {
            while inner.context.updates.queued_count() > 0 {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        if tokio::time::timeout(REPORT_TIMEOUT, all_reported).await.is_err() {
            tracing::warn!("the final task states were not reported to the servers; they are reported after the boot");
        }
    }

    /// The number of allocations that are not terminal.
    pub fn running_allocation_count(&self) -> usize {
        self.0.lock_allocations().values().filter(|alloc_state| !alloc_state.runner_inbox.is_closed()).count()
    }
}

/// Stops allocations until the next boot, and waits for those that can exit.
async fn suspend_all(allocations: &[Arc<SharedAllocState>]) {
    for alloc_state in allocations {
        // A terminal allocation has no runner.
        drop(alloc_state.runner_inbox.send(RunnerMessage::HostShutdown).await);
    }
    for alloc_state in allocations {
        while tokio::time::timeout(STUCK_CHECK_INTERVAL, alloc_state.runner_inbox.closed()).await.is_err() {
            if alloc_state.lock().is_stuck() {
                tracing::warn!(id = %alloc_state.id, "processes of an allocation are blocked in the kernel; continuing the shutdown without them");
                break;
            }
        }
    }
}
