//! The thread behind the handle: starts openraft over log and state machine, watches over it, and starts it again from the
//! disk when the log could not be written. `room/start.rs` starts and stops, `room/lead.rs` tells who leads, `room/compact.rs` writes
//! snapshots and restores them.
//!
//! Everything of openraft runs on this one thread with a runtime of its own, apart from the server's load; blocking work is on
//! the log's writer thread, the apply thread, and for snapshots on threads of their own.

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
use crate::error::{OpenError, ProposeError, SnapshotError};
use crate::folder::Folder;
use crate::handle::Recovered;
use crate::log::{Synced, Writer};
use crate::machine::Machine;
use crate::shared::{Core, Shared};
use crate::types::LogId;

/// How often a leader looks whether it still hears a majority.
const LOOK: Duration = Duration::from_millis(250);
/// After so long with next to no work, in bytes of entries, what came before goes into a snapshot: then nobody has to apply it again
/// after a crash.
const REST: Duration = Duration::from_secs(5);
const NEXT_TO_NONE: u64 = 256 << 10;

/// The backoff between attempts to reopen the log after a disk failure.
const MIN_RESTART_BACKOFF: Duration = Duration::from_millis(100);
const MAX_RESTART_BACKOFF: Duration = Duration::from_secs(5);

/// What the handle asks of the room.
#[derive(Debug)]
pub(crate) enum Order {
    Restore { state: Box<State>, done: oneshot::Sender<Result<u64, SnapshotError>> },
    Snapshot { done: oneshot::Sender<Result<u64, SnapshotError>> },
    Stop { done: oneshot::Sender<()> },
}

/// The room.
pub(crate) struct Room {
    pub(crate) config: Config,
    pub(crate) folder: Folder,
    pub(crate) shared: Arc<Shared>,
    pub(crate) machine: Machine,
    pub(crate) orders: mpsc::Receiver<Order>,
    /// Entry bytes of the log when a snapshot was last begun.
    marked: u64,
    compacting: Arc<AtomicBool>,
    /// What of the log is durable for certain.
    synced: Synced,
    /// Whether this server was seen among the servers of the cluster.
    member: bool,
    /// Whether the operator has just said who the servers are.
    recovered: bool,
    /// The entry that began a change of the voters which has no second entry yet, and since when.
    half_changed: Option<(Option<LogId>, Instant)>,
    /// When this server last let another one lead because its disk was nearly full, and when it last led with such a disk.
    made_way: Option<(Instant, Instant)>,
    /// The metric of what this server is, and the term in which it leads.
    role: Option<(&'static str, u64)>,
}

struct Running {
    core: Arc<Core>,
    writer: Writer,
    /// Ends when openraft has let go of the state machine.
    applying: mpsc::Receiver<()>,
}

impl Room {
    pub(crate) fn new(
        config: Config,
        folder: Folder,
        shared: Arc<Shared>,
        machine: Machine,
        orders: mpsc::Receiver<Order>,
    ) -> Self {
        Self {
            config,
            folder,
            shared,
            machine,
            orders,
            marked: 0,
            compacting: Arc::default(),
            synced: Synced::default(),
            member: false,
            recovered: false,
            half_changed: None,
            made_way: None,
            role: None,
        }
    }

    /// Runs until it is told to stop, or nobody holds the handle any more.
    pub(crate) async fn run(mut self, ready: oneshot::Sender<Result<Recovered, OpenError>>) {
        let mut running = match self.start(true).await {
            Ok((running, recovered)) => {
                if ready.send(Ok(recovered)).is_err() {
                    return self.stop(running).await;
                }
                Some(running)
            }
            Err(error) => {
                // The folder is free before anybody hears of it.
                drop(self);
                return drop(ready.send(Err(error)));
            }
        };
        let mut backoff =
            Backoff::new(MIN_RESTART_BACKOFF, MAX_RESTART_BACKOFF).with_jitter(&self.config.runtime.seeds, 0.25);
        loop {
            let order = match &running {
                Some(up) => self.watch_over(up).await,
                None => match tokio::time::timeout(backoff.next_delay(), self.orders.recv()).await {
                    Ok(order) => Event::Order(order),
                    Err(_) => Event::Retry,
                },
            };
            match order {
                Event::Order(None) => {
                    if let Some(up) = running.take() {
                        self.stop(up).await;
                    }
                    return;
                }
                Event::Order(Some(Order::Stop { done })) => {
                    if let Some(up) = &running {
                        self.hand_over(&up.core).await;
                    }
                    self.shared.trouble.store(Arc::new(ProposeError::Stopped));
                    if let Some(up) = running.take() {
                        self.stop(up).await;
                    }
                    self.shared.published.watchers.wake_all();
                    drop(self);
                    let _gone = done.send(());
                    return;
                }
                Event::Order(Some(Order::Snapshot { done })) => {
                    let begun = running.as_ref().map_or(0, |up| up.core.log.appended());
                    let made = self.snapshot().await;
                    if let (Ok(_), Some(up)) = (&made, &running) {
                        self.marked = begun;
                        self.compacted(&up.core).await;
                    }
                    let _gone = done.send(made);
                }
                Event::Order(Some(Order::Restore { state, done })) => {
                    let _gone = match running.take() {
                        Some(up) => {
                            let (result, up) = self.restore(up, *state).await;
                            running = up;
                            done.send(result)
                        }
                        None => {
                            done.send(Err(SnapshotError::Refused(ProposeError::clone(&self.shared.trouble.load()))))
                        }
                    };
                }
                Event::Failed(reason) => {
                    tracing::error!(%reason, "the log cannot be written: reopening it");
                    if let Some(up) = running.take() {
                        self.fail(reason);
                        self.stop(up).await;
                    }
                    backoff.reset();
                }
                Event::Retry => {
                    if self.shared.published.halted.get().is_some() {
                        continue;
                    }
                    match self.start(false).await {
                        Ok((up, _)) => {
                            tracing::info!("the log can be written again");
                            self.shared.restarts.fetch_add(1, Ordering::Relaxed);
                            running = Some(up);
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

    /// Writes are refused with this reason from now on.
    fn fail(&self, reason: Arc<str>) {
        self.shared.trouble.store(Arc::new(ProposeError::Storage { reason }));
        self.shared.core.store(None);
    }

    /// Waits for the next thing that concerns the room.
    async fn watch_over(&mut self, up: &Running) -> Event {
        let mut failed = up.core.log.failed();
        let mut metrics = up.core.raft.server_metrics();
        let mut applied = self.shared.published.index.subscribe();
        let mut refused = self.shared.refused.subscribe();
        let mut look = Instant::now() + self.interval();
        let (mut rest, mut appended, mut tried) = (Instant::now() + REST, up.core.log.appended(), 0);
        loop {
            // Leading counts once all of earlier terms is applied.
            let (waits, several) = self.lead(&up.core);
            tokio::select! {
                order = self.orders.recv() => return Event::Order(order),
                reason = broken(&mut failed) => return Event::Failed(reason),
                changed = metrics.changed() => if changed.is_err() {
                    let reason = match self.shared.published.halted.get() {
                        Some(reason) => Arc::clone(reason),
                        None => "Raft has stopped".into(),
                    };
                    return Event::Failed(reason);
                },
                _ = applied.changed(), if waits => {}
                _ = refused.changed() => {}
                () = tokio::time::sleep(LOOK), if several => {}
                () = tokio::time::sleep_until(look) => {
                    look = Instant::now() + self.interval();
                    if self.is_due(0) {
                        self.compact(&up.core);
                    }
                }
                () = tokio::time::sleep_until(rest) => {
                    let before = std::mem::replace(&mut appended, up.core.log.appended());
                    rest = Instant::now() + REST;
                    // A few large entries take as long to apply again as many small ones.
                    let is_much = appended.saturating_sub(self.marked) >= self.config.limits.snapshot_bytes;
                    // One that failed is tried again at the interval.
                    if appended - before < NEXT_TO_NONE && (is_much || self.is_due(tried)) {
                        tried = self.shared.published.count();
                        self.compact(&up.core);
                    }
                    if several {
                        self.make_way(&up.core).await;
                    }
                }
                () = self.shared.grown.notified() => {
                    let size = self.shared.snapshots.newest().map_or(0, |file| file.size);
                    let limit = self.config.limits.snapshot_bytes.max(size.saturating_mul(8));
                    if up.core.log.appended().saturating_sub(self.marked) >= limit {
                        self.compact(&up.core);
                    }
                }
            }
        }
    }

    /// Whether enough entries came for a snapshot, since the last and since entry `from`.
    fn is_due(&self, from: u64) -> bool {
        let since = self.shared.snapshots.newest().map_or(0, |file| file.index()).max(from);
        self.shared.published.count().saturating_sub(since) >= self.config.limits.snapshot_threshold
    }

    fn interval(&self) -> Duration {
        let interval = self.config.limits.snapshot_interval;
        interval + self.config.runtime.seeds.jitter(interval / 8)
    }
}

/// Resolves with the reason once the log is broken, also when it was before.
async fn broken(failed: &mut watch::Receiver<Option<Arc<str>>>) -> Arc<str> {
    let reason = failed.wait_for(Option::is_some).await.ok().and_then(|reason| reason.clone());
    reason.unwrap_or_else(|| "the log writer has exited".into())
}

enum Event {
    Order(Option<Order>),
    Failed(Arc<str>),
    Retry,
}

#[cfg(test)]
mod tests;
