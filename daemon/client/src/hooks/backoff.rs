//! The pauses of a hook that waits out a failure of servers or of Vault, and the event that names the failure.

use std::time::Duration;

use nomadd_model::TaskEventKind;
use tokio::time::{Instant, sleep};

use crate::hooks::TaskHandle;

const MIN_BACKOFF: Duration = Duration::from_millis(20);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// A failure that passes this quickly, as during an election, is not worth an event.
const QUIET_TIME: Duration = Duration::from_secs(1);

/// The state of one series of retries.
pub(crate) struct Backoff {
    next: Duration,
    started: Instant,
    reported: String,
}

impl Backoff {
    pub fn new() -> Self {
        Self { next: MIN_BACKOFF, started: Instant::now(), reported: String::new() }
    }

    /// Waits before the next attempt. Each distinct reason is reported once.
    pub async fn pause(&mut self, task: &TaskHandle, reason: String) {
        if reason != self.reported && self.started.elapsed() >= QUIET_TIME {
            task.emit(TaskEventKind::HookMessage, format!("{reason}; retrying")).await;
            self.reported = reason;
        }
        sleep(self.next + task.alloc().runtime().seeds.jitter(self.next / 2)).await;
        self.next = (self.next * 2).min(MAX_BACKOFF);
    }
}
