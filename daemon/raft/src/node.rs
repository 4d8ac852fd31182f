//! The Raft thread: starts and supervises openraft, and restarts it from disk after a log write fails. The "core" is
//! the running openraft instance and its log.
//!
//! `node/start.rs` starts and stops openraft, `node/leadership.rs` publishes the leadership, and `node/compact.rs`
//! writes and restores snapshots.
//!
//! openraft runs on this one thread with its own runtime, isolated from the server's load. Blocking work runs on the
//! log writer thread, the apply thread, and separate threads for snapshots.

mod compact;
mod leadership;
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
use crate::handle::RecoveryInfo;
use crate::log::{LastSynced, WriterHandle};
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

/// The state of the Raft thread. "Node" means this Raft participant, not a Nomad client.
pub(crate) struct RaftNode {
    pub(crate) config: Config,
    pub(crate) data_dir: DataDir,
    pub(crate) shared: Arc<NodeShared>,
    pub(crate) fsm: Fsm,
    pub(crate) requests: mpsc::Receiver<NodeRequest>,
    /// The log's appended bytes when the last snapshot started.
    appended_bytes_at_snapshot: u64,
    is_writing_snapshot: Arc<AtomicBool>,
    /// The durable end of the log.
    last_synced: LastSynced,
    /// Whether this server has appeared in the membership.
    is_member: bool,
    /// Whether `peers.json`, the operator's file for recovery from quorum loss, has just been applied.
    peers_file_applied: bool,
    /// The entry that started an unfinished joint configuration, and when that was noticed.
    joint_config_since: Option<(Option<LogId>, Instant)>,
    /// When this server last transferred leadership for lack of disk space, and when it last led with too little space.
    low_space_transfer: Option<(Instant, Instant)>,
    /// The metric name of the current role, and the term if it is the leader.
    role: Option<(&'static str, u64)>,
}

struct RunningNode {
    core: Arc<Core>,
    writer: WriterHandle,
    /// Closes when openraft has dropped the state machine.
    fsm_dropped: mpsc::Receiver<()>,
}

impl RaftNode {
    pub(crate) fn new(
        config: Config,
        data_dir: DataDir,
        shared: Arc<NodeShared>,
        fsm: Fsm,
        requests: mpsc::Receiver<NodeRequest>,
    ) -> Self {
        Self {
            config,
            data_dir,
            shared,
            fsm,
            requests,
            appended_bytes_at_snapshot: 0,
            is_writing_snapshot: Arc::default(),
            last_synced: LastSynced::default(),
            is_member: false,
            peers_file_applied: false,
            joint_config_since: None,
            low_space_transfer: None,
            role: None,
        }
    }

    /// Runs until a stop request arrives or all handles are dropped.
    pub(crate) async fn run(mut self, ready: oneshot::Sender<Result<RecoveryInfo, OpenError>>) {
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
            Backoff::new(MIN_RESTART_BACKOFF, MAX_RESTART_BACKOFF).with_jitter(&self.config.runtime.random, 0.25);
        loop {
            let event = match &running {
                Some(active) => self.supervise(active).await,
                None => match tokio::time::timeout(backoff.next_delay(), self.requests.recv()).await {
                    Ok(request) => NodeEvent::Request(request),
                    Err(_) => NodeEvent::Retry,
                },
            };
            match event {
                NodeEvent::Request(None) => {
                    if let Some(active) = running.take() {
                        self.stop(active).await;
                    }
                    return;
                }
                NodeEvent::Request(Some(NodeRequest::Stop { done })) => {
                    if let Some(active) = &running {
                        self.transfer_leadership(&active.core).await;
                    }
                    self.shared.unavailable_reason.store(Arc::new(ProposeError::Stopped));
                    if let Some(active) = running.take() {
                        self.stop(active).await;
                    }
                    self.shared.published_state.watchers.wake_all();
                    drop(self);
                    let _ignored = done.send(());
                    return;
                }
                NodeEvent::Request(Some(NodeRequest::Snapshot { done })) => {
                    let appended_bytes = running.as_ref().map_or(0, |active| active.core.log.appended_bytes());
                    let created = self.write_snapshot().await;
                    if let (Ok(_), Some(active)) = (&created, &running) {
                        self.appended_bytes_at_snapshot = appended_bytes;
                        self.notify_snapshot_written(&active.core).await;
                    }
                    let _ignored = done.send(created);
                }
                NodeEvent::Request(Some(NodeRequest::Restore { state, done })) => {
                    let _ignored = match running.take() {
                        Some(active) => {
                            let (result, active) = self.restore(active, *state).await;
                            running = active;
                            done.send(result)
                        }
                        None => done.send(Err(SnapshotError::Propose(ProposeError::clone(
                            &self.shared.unavailable_reason.load(),
                        )))),
                    };
                }
                NodeEvent::Failed(reason) => {
                    tracing::error!(%reason, "the log cannot be written: reopening it");
                    if let Some(active) = running.take() {
                        self.mark_unavailable(reason);
                        self.stop(active).await;
                    }
                    backoff.reset();
                }
                NodeEvent::Retry => {
                    if self.shared.published_state.halt_reason.get().is_some() {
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
                            self.mark_unavailable(error_chain(&error).into());
                        }
                    }
                }
            }
        }
    }

    /// Rejects writes with this reason until the next start.
    fn mark_unavailable(&self, reason: Arc<str>) {
        self.shared.unavailable_reason.store(Arc::new(ProposeError::Storage { reason }));
        self.shared.core.store(None);
    }

    /// Waits for a request or a failure. Meanwhile it handles snapshots, leadership changes and changes of the
    /// exclusion (the reason why this server is barred from Raft, if it is).
    async fn supervise(&mut self, active: &RunningNode) -> NodeEvent {
        let mut log_failure = active.core.log.watch_failure();
        let mut metrics = active.core.raft.server_metrics();
        let mut applied = self.shared.published_state.index.subscribe();
        let mut exclusion = self.shared.exclusion.subscribe();
        let mut next_snapshot_check = Instant::now() + self.next_snapshot_interval();
        let (mut next_idle_check, mut appended_bytes, mut last_attempt_index) =
            (Instant::now() + IDLE_INTERVAL, active.core.log.appended_bytes(), 0);
        loop {
            // Leadership is published only once all entries of earlier terms are applied.
            let (awaits_apply, leads_other_voters) = self.publish_leadership(&active.core);
            tokio::select! {
                request = self.requests.recv() => return NodeEvent::Request(request),
                reason = wait_for_log_failure(&mut log_failure) => return NodeEvent::Failed(reason),
                changed = metrics.changed() => if changed.is_err() {
                    let reason = match self.shared.published_state.halt_reason.get() {
                        Some(reason) => Arc::clone(reason),
                        None => "Raft has stopped".into(),
                    };
                    return NodeEvent::Failed(reason);
                },
                _ = applied.changed(), if awaits_apply => {}
                _ = exclusion.changed() => {}
                () = tokio::time::sleep(POLL_INTERVAL), if leads_other_voters => {}
                () = tokio::time::sleep_until(next_snapshot_check) => {
                    next_snapshot_check = Instant::now() + self.next_snapshot_interval();
                    if self.is_snapshot_due(0) {
                        self.compact(&active.core);
                    }
                }
                () = tokio::time::sleep_until(next_idle_check) => {
                    let previous_bytes = std::mem::replace(&mut appended_bytes, active.core.log.appended_bytes());
                    next_idle_check = Instant::now() + IDLE_INTERVAL;
                    // A few large entries take as long to replay as many small ones.
                    let exceeds_byte_limit = appended_bytes.saturating_sub(self.appended_bytes_at_snapshot) >= self.config.limits.snapshot_bytes;
                    // A failed snapshot is retried at the regular interval.
                    if appended_bytes - previous_bytes < IDLE_BYTES && (exceeds_byte_limit || self.is_snapshot_due(last_attempt_index)) {
                        last_attempt_index = self.shared.published_state.applied_count();
                        self.compact(&active.core);
                    }
                    if leads_other_voters {
                        self.transfer_if_disk_full(&active.core).await;
                    }
                }
                () = self.shared.log_growth_notify.notified() => {
                    let snapshot_size = self.shared.snapshots.newest().map_or(0, |file| file.size);
                    let limit = self.config.limits.snapshot_bytes.max(snapshot_size.saturating_mul(8));
                    if active.core.log.appended_bytes().saturating_sub(self.appended_bytes_at_snapshot) >= limit {
                        self.compact(&active.core);
                    }
                }
            }
        }
    }

    /// Whether the entries since the last snapshot, and since entry `from`, reach the snapshot threshold.
    fn is_snapshot_due(&self, from: u64) -> bool {
        let baseline = self.shared.snapshots.newest().map_or(0, |file| file.index()).max(from);
        self.shared.published_state.applied_count().saturating_sub(baseline) >= self.config.limits.snapshot_threshold
    }

    fn next_snapshot_interval(&self) -> Duration {
        let interval = self.config.limits.snapshot_interval;
        interval + self.config.runtime.random.jitter(interval / 8)
    }
}

/// Resolves with the reason once the log has failed, even if it failed earlier.
async fn wait_for_log_failure(log_failure: &mut watch::Receiver<Option<Arc<str>>>) -> Arc<str> {
    let reason = log_failure.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
    reason.unwrap_or_else(|| "the log writer has exited".into())
}

enum NodeEvent {
    Request(Option<NodeRequest>),
    Failed(Arc<str>),
    Retry,
}

#[cfg(test)]
mod tests;
