//! The Raft thread: starts and supervises openraft, and restarts it from disk after a log write fails.
//!
//! `node/start.rs` starts and stops openraft, `node/leadership.rs` publishes the leadership, and `node/compact.rs`
//! writes and restores snapshots.
//!
//! openraft runs on this one thread with its own runtime, isolated from the server's load. Blocking work runs on the
//! log writer thread, the apply thread, and separate threads for snapshots.

mod compact;
mod lead;
mod start;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nomadd_runtime::Backoff;
use nomadd_state::State;
use nomadd_text::error_chain;
use openraft::async_runtime::WatchReceiver as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::config::Config;
use crate::data_dir::DataDir;
use crate::error::{OpenError, ProposeError, SnapshotError};
use crate::fsm::Fsm;
use crate::handle::Recovered;
use crate::log::{Synced, Writer};
use crate::shared::{Core, NodeShared};
use crate::types::LogId;

/// How often a leader checks that it is still in contact with a quorum.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A server is idle if it appended fewer than `IDLE_BYTES` in this interval. It then takes a due snapshot early, so
/// that there is less to replay after a crash.
const IDLE_INTERVAL: Duration = Duration::from_secs(5);
const IDLE_BYTES: u64 = 256 << 10;

/// The backoff between attempts to reopen the log after a disk failure.
const MIN_RESTART_BACKOFF: Duration = Duration::from_millis(100);
const MAX_RESTART_BACKOFF: Duration = Duration::from_secs(5);

/// A request from the handle to the node.
#[derive(Debug)]
pub(crate) enum NodeRequest {
    Restore { state: Box<State>, done: oneshot::Sender<Result<u64, SnapshotError>> },
    Snapshot { done: oneshot::Sender<Result<u64, SnapshotError>> },
    Stop { done: oneshot::Sender<()> },
}

/// The state of the Raft thread.
pub(crate) struct RaftNode {
    pub(crate) config: Config,
    pub(crate) directory: DataDir,
    pub(crate) shared: Arc<NodeShared>,
    pub(crate) fsm: Fsm,
    pub(crate) requests: mpsc::Receiver<NodeRequest>,
    /// The log's appended bytes when the last snapshot started.
    appended_at_snapshot: u64,
    compacting: Arc<AtomicBool>,
    /// The durable end of the log.
    synced: Synced,
    /// Whether this server has appeared in the membership.
    member: bool,
    /// Whether `peers.json` has just been applied.
    recovered: bool,
    /// The entry that started an unfinished joint configuration, and when that was noticed.
    joint_config_since: Option<(Option<LogId>, Instant)>,
    /// When this server last transferred leadership for lack of disk space, and when it last led with too little space.
    low_space_transfer: Option<(Instant, Instant)>,
    /// The metric name of the current role, and the term if it is the leader.
    role: Option<(&'static str, u64)>,
}

struct Running {
    core: Arc<Core>,
    writer: Writer,
    /// Closes when openraft has dropped the state machine.
    applying: mpsc::Receiver<()>,
}

impl RaftNode {
    pub(crate) fn new(
        config: Config,
        directory: DataDir,
        shared: Arc<NodeShared>,
        fsm: Fsm,
        requests: mpsc::Receiver<NodeRequest>,
    ) -> Self {
        Self {
            config,
            directory,
            shared,
            fsm,
            requests,
            appended_at_snapshot: 0,
            compacting: Arc::default(),
            synced: Synced::default(),
            member: false,
            recovered: false,
            joint_config_since: None,
            low_space_transfer: None,
            role: None,
        }
    }

    /// Runs until a stop request arrives or all handles are dropped.
    pub(crate) async fn run(mut self, ready: oneshot::Sender<Result<Recovered, OpenError>>) {
        let mut running = match self.start(true).await {
            Ok((running, recovered)) => {
                if ready.send(Ok(recovered)).is_err() {
                    return self.stop(running).await;
                }
                Some(running)
            }
            Err(error) => {
                // Release the directory lock before reporting the error.
                drop(self);
                return drop(ready.send(Err(error)));
            }
        };
        let mut backoff =
            Backoff::new(MIN_RESTART_BACKOFF, MAX_RESTART_BACKOFF).with_jitter(&self.config.runtime.seeds, 0.25);
        loop {
            let request = match &running {
                Some(active) => self.supervise(active).await,
                None => match tokio::time::timeout(backoff.next_delay(), self.requests.recv()).await {
                    Ok(request) => Event::NodeRequest(request),
                    Err(_) => Event::Retry,
                },
            };
            match request {
                Event::NodeRequest(None) => {
                    if let Some(active) = running.take() {
                        self.stop(active).await;
                    }
                    return;
                }
                Event::NodeRequest(Some(NodeRequest::Stop { done })) => {
                    if let Some(active) = &running {
                        self.hand_over_leadership(&active.core).await;
                    }
                    self.shared.unavailable_reason.store(Arc::new(ProposeError::Stopped));
                    if let Some(active) = running.take() {
                        self.stop(active).await;
                    }
                    self.shared.published.watchers.wake_all();
                    drop(self);
                    let _gone = done.send(());
                    return;
                }
                Event::NodeRequest(Some(NodeRequest::Snapshot { done })) => {
                    let started = running.as_ref().map_or(0, |active| active.core.log.appended());
                    let created = self.snapshot().await;
                    if let (Ok(_), Some(active)) = (&created, &running) {
                        self.appended_at_snapshot = started;
                        self.after_snapshot(&active.core).await;
                    }
                    let _gone = done.send(created);
                }
                Event::NodeRequest(Some(NodeRequest::Restore { state, done })) => {
                    let _gone = match running.take() {
                        Some(active) => {
                            let (result, active) = self.restore(active, *state).await;
                            running = active;
                            done.send(result)
                        }
                        None => done.send(Err(SnapshotError::Refused(ProposeError::clone(
                            &self.shared.unavailable_reason.load(),
                        )))),
                    };
                }
                Event::Failed(reason) => {
                    tracing::error!(%reason, "the log cannot be written: reopening it");
                    if let Some(active) = running.take() {
                        self.fail(reason);
                        self.stop(active).await;
                    }
                    backoff.reset();
                }
                Event::Retry => {
                    if self.shared.published.halted.get().is_some() {
                        continue;
                    }
                    match self.start(false).await {
                        Ok((active, _)) => {
                            tracing::info!("the log can be written again");
                            self.shared.restarts.fetch_add(1, Ordering::Relaxed);
                            running = Some(active);
                            backoff.reset();
                        }
                        Err(error) => {
                            tracing::error!(error = &error as &dyn std::error::Error, "cannot reopen the log");
                            self.fail(error_chain(&error).into());
                        }
                    }
                }
            }
        }
    }

    /// Rejects writes with this reason until the next start.
    fn fail(&self, reason: Arc<str>) {
        self.shared.unavailable_reason.store(Arc::new(ProposeError::Storage { reason }));
        self.shared.core.store(None);
    }

    /// Waits for a request or a failure, handling leadership changes and snapshots meanwhile.
    async fn supervise(&mut self, active: &Running) -> Event {
        let mut failed = active.core.log.failed();
        let mut metrics = active.core.raft.server_metrics();
        let mut applied = self.shared.published.index.subscribe();
        let mut refused = self.shared.refused.subscribe();
        let mut snapshot_check = Instant::now() + self.interval();
        let (mut idle_check, mut appended, mut attempted_at) =
            (Instant::now() + IDLE_INTERVAL, active.core.log.appended(), 0);
        loop {
            // Leadership is published only once all entries of earlier terms are applied.
            let (awaits_apply, leads_other_voters) = self.publish_leadership(&active.core);
            tokio::select! {
                request = self.requests.recv() => return Event::NodeRequest(request),
                reason = wait_for_log_failure(&mut failed) => return Event::Failed(reason),
                changed = metrics.changed() => if changed.is_err() {
                    let reason = match self.shared.published.halted.get() {
                        Some(reason) => Arc::clone(reason),
                        None => "Raft has stopped".into(),
                    };
                    return Event::Failed(reason);
                },
                _ = applied.changed(), if awaits_apply => {}
                _ = refused.changed() => {}
                () = tokio::time::sleep(POLL_INTERVAL), if leads_other_voters => {}
                () = tokio::time::sleep_until(snapshot_check) => {
                    snapshot_check = Instant::now() + self.interval();
                    if self.is_due(0) {
                        self.compact(&active.core);
                    }
                }
                () = tokio::time::sleep_until(idle_check) => {
                    let before = std::mem::replace(&mut appended, active.core.log.appended());
                    idle_check = Instant::now() + IDLE_INTERVAL;
                    // A few large entries take as long to replay as many small ones.
                    let exceeds_byte_limit = appended.saturating_sub(self.appended_at_snapshot) >= self.config.limits.snapshot_bytes;
                    // A failed snapshot is retried at the regular interval.
                    if appended - before < IDLE_BYTES && (exceeds_byte_limit || self.is_due(attempted_at)) {
                        attempted_at = self.shared.published.count();
                        self.compact(&active.core);
                    }
                    if leads_other_voters {
                        self.transfer_if_disk_full(&active.core).await;
                    }
                }
                () = self.shared.growth_notify.notified() => {
                    let size = self.shared.snapshots.newest().map_or(0, |file| file.size);
                    let limit = self.config.limits.snapshot_bytes.max(size.saturating_mul(8));
                    if active.core.log.appended().saturating_sub(self.appended_at_snapshot) >= limit {
                        self.compact(&active.core);
                    }
                }
            }
        }
    }

    /// Whether the entries since the last snapshot, and since entry `from`, reach the snapshot threshold.
    fn is_due(&self, from: u64) -> bool {
        let since = self.shared.snapshots.newest().map_or(0, |file| file.index()).max(from);
        self.shared.published.count().saturating_sub(since) >= self.config.limits.snapshot_threshold
    }

    fn interval(&self) -> Duration {
        let interval = self.config.limits.snapshot_interval;
        interval + self.config.runtime.seeds.jitter(interval / 8)
    }
}

/// Resolves with the reason once the log has failed, even if it failed earlier.
async fn wait_for_log_failure(failed: &mut watch::Receiver<Option<Arc<str>>>) -> Arc<str> {
    let reason = failed.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
    reason.unwrap_or_else(|| "the log writer has exited".into())
}

enum Event {
    NodeRequest(Option<NodeRequest>),
    Failed(Arc<str>),
    Retry,
}

#[cfg(test)]
mod tests;
