//! Backoff for hooks that retry during an outage of the servers or Vault, with a task event that names the failure.

use std::time::Duration;

use nomadd_model::TaskEventKind;
use nomadd_runtime::Backoff;
use tokio::time::Instant;

use crate::hooks::TaskHandle;

const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// A failure that is shorter than this, as during an election, is not reported.
const REPORT_DELAY: Duration = Duration::from_secs(1);

/// The state of one series of retries.
pub(crate) struct HookRetry {
    /// Created at the first failure, when the task handle provides the source of jitter.
    backoff: Option<Backoff>,
    started_at: Instant,
    reported_reason: String,
}

impl HookRetry {
    pub fn new() -> Self {
        Self { backoff: None, started_at: Instant::now(), reported_reason: String::new() }
    }

    /// Waits before the next attempt. Each distinct reason is reported once.
    pub async fn back_off(&mut self, task: &TaskHandle, reason: String) {
        if reason != self.reported_reason && self.started_at.elapsed() >= REPORT_DELAY {
            task.emit(TaskEventKind::HookMessage, format!("{reason}; retrying")).await;
            self.reported_reason = reason;
        }
        let new_backoff = || Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(&task.alloc().runtime().random, 0.5);
        self.backoff.get_or_insert_with(new_backoff).sleep().await;
    }
}
