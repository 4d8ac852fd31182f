//! Starts and stops openraft: at server startup, and within the running process after a disk failure.
//!
//! openraft applies entries once a quorum has them, possibly before this server's own disk does. If that disk then
//! fails, the reopened log ends before the applied index. Those entries are not lost: other servers made them durable
//! and this one never acknowledged them. A snapshot of the applied state replaces them. Everything that this server did
//! acknowledge must still be on disk.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nomadd_text::error_chain;
use openraft::{ServerState, SnapshotPolicy};
use tokio::sync::mpsc;

use super::{RaftNode, Running};
use crate::config::Bootstrap;
use crate::error::OpenError;
use crate::fsm::{Applied, Subscribers};
use crate::handle::{Leadership, Recovered};
use crate::log::{Log, Opened};
use crate::membership::only_voter;
use crate::network::Network;
use crate::recovery::{self, Origin, Override};
use crate::shared::{Consensus, Core};
use crate::types::{LogId, Membership};
use crate::wire::RejectReason;

/// A single voter becomes leader within a few disk writes. If they take longer, a warning is logged at this interval.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// How many entries are replayed at a time before openraft starts.
const REPLAY_BATCH: u64 = 1024;

impl RaftNode {
    /// Stops openraft and the log writer, and publishes that there is no leader.
    pub(super) async fn stop(&self, running: Running) {
        self.shut_down_consensus(running).await;
        self.shared.leadership.send_modify(|leadership| {
            *leadership = Leadership { leading: false, leader: None, ..leadership.clone() };
        });
    }

    /// Stops openraft and the log writer. Nothing is applied after this returns.
    pub(super) async fn shut_down_consensus(&self, mut running: Running) {
        self.shared.core.store(None);
        if running.core.raft.shutdown().await.is_err() {
            tracing::error!("Raft panicked");
        }
        // Wait until openraft's pending applies have finished, so that the next instance does not overlap with them.
        while running.applying.recv().await.is_some() {}
        running.writer.close();
    }

    /// Opens the log and starts openraft. On return a single voter is the leader. `is_first_start` is false for a
    /// restart within the process.
    pub(super) async fn start(&mut self, first: bool) -> Result<(Running, Recovered), OpenError> {
        let published = Arc::clone(&self.shared.published);
        let salt = self.config.runtime.seeds.seed() as u32;
        let before = published.count();
        let growth_notify = (Arc::clone(&self.shared.growth_notify), self.config.limits.snapshot_bytes.max(1));
        let disk = Arc::clone(&self.config.disk);
        let (log, writer, mut opened) = Log::open(
            disk,
            &self.directory.log,
            (salt, self.config.limits.segment),
            Arc::clone(&published),
            growth_notify,
            self.config.runtime.pool.is_inline(),
            self.synced.clone(),
        )?;
        self.check_log(&opened)?;
        if !first {
            self.snapshot_missing_entries(&opened).await?;
        }
        self.synced.set(opened.last);
        log.keep_after(self.shared.snapshots.oldest_index());
        log.count_from(self.shared.snapshots.newest().map_or(0, |file| file.index() + 1));
        let last = opened.last.max(published.applied.load().last);
        let known = self.latest_membership(&opened);
        if let Some((recovered, origin)) = recovery::recover(&*self.config.disk, &self.directory, last, &known)? {
            opened.memberships = opened.memberships.into_iter().map(|stored| recovered.stored(stored)).collect();
            if origin == Origin::New {
                self.recover(&recovered).await?;
            }
            log.override_members(recovered);
        }
        let membership = self.latest_membership(&opened);
        let fresh = opened.fresh && before == 0;
        let bootstraps_alone = fresh && self.config.bootstrap == Bootstrap::Alone;
        if fresh && self.directory.was_member() {
            if bootstraps_alone {
                return Err(OpenError::Emptied { path: self.directory.path().to_owned() });
            }
            let text = format!(
                "the log in {} is empty, but this server ({}) was a member of a cluster: its disk was lost; remove \
                 it from the cluster (operator raft remove-peer -peer-id {}), clear the directory, and let it join \
                 as a new server",
                self.directory.path().display(),
                self.shared.me.name,
                self.shared.id
            );
            self.shared.exclude(RejectReason::Lost, &text);
        }
        let is_only_voter = bootstraps_alone || only_voter(&membership, self.shared.id);
        let halted = |error: String| match published.halted.get() {
            Some(reason) => OpenError::Halted(Arc::clone(reason)),
            None => OpenError::Start(error),
        };
        if is_only_voter {
            // Everything in a single voter's log is committed.
            log.commit_all();
        }
        // Replay here, because openraft would use small batches.
        let end = log.committed();
        let subscribers = if first { Subscribers::Absent } else { Subscribers::Present };
        while published.count() < end {
            let start = published.count();
            let entries =
                log.entries(start..end.min(start + REPLAY_BATCH)).map_err(|error| halted(error.to_string()))?;
            if entries.is_empty() {
                return Err(OpenError::Start(format!("log entry {start} is missing")));
            }
            self.fsm.replay(entries, subscribers).await.map_err(|error| halted(error.to_string()))?;
        }
        let config = Arc::new(self.consensus_config(is_only_voter)?);
        let network = Network(Arc::clone(&self.shared));
        let is_applied_past_log = opened.last < published.applied.load().last;
        let (drop_guard, applying) = mpsc::channel(1);
        let built =
            Consensus::build(self.shared.id, config, network, log.clone(), self.fsm.with_drop_guard(drop_guard)).await;
        let raft = built.map_err(|error| halted(error.to_string()))?;
        if is_applied_past_log {
            // openraft has restarted the log after the snapshot, so older snapshots are no longer usable.
            self.shared.snapshots.keep_only_newest();
            log.keep_after(self.shared.snapshots.oldest_index());
        }
        raft.runtime_config().elect(self.shared.refusal().is_none());
        raft.run();
        if bootstraps_alone {
            let servers = BTreeMap::from([(self.shared.id, self.config.server.clone())]);
            raft.initialize(servers).await.map_err(|error| halted(error.to_string()))?;
        } else if is_only_voter {
            raft.trigger().elect(false).await.map_err(|error| halted(error.to_string()))?;
        }
        if is_only_voter {
            let wait = raft.wait(None);
            let leads = wait.metrics(
                |metrics| {
                    metrics.running_state.is_err()
                        || metrics.state == ServerState::Leader
                            && metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term)
                },
                "the only voter is the leader",
            );
            let metrics = wait_with_warnings(leads).await.map_err(|error| halted(error.to_string()))?;
            metrics.running_state.map_err(|error| halted(error.to_string()))?;
        }
        let core = Arc::new(Core { raft, log });
        self.appended_at_snapshot = 0;
        let recovered = Recovered {
            index: *published.index.borrow(),
            snapshot_index: self.shared.snapshots.newest().map(|file| file.index()),
            replayed: published.count() - before,
            torn: opened.torn,
        };
        self.shared.core.store(Some(Arc::clone(&core)));
        self.shared.update_election_flag();
        self.publish_leadership(&core);
        Ok((Running { core, writer, applying }, recovered))
    }

    /// Applies a new `peers.json`: rewrites the snapshot with its membership, then renames the file.
    async fn recover(&mut self, recovered: &Override) -> Result<(), OpenError> {
        let before = self.shared.published.applied.load_full();
        if before.last.is_some() {
            let applied =
                Applied { membership: recovered.stored(before.membership.clone()), ..Applied::clone(&before) };
            let (snapshots, written, now) =
                (Arc::clone(&self.shared.snapshots), applied.clone(), self.config.runtime.clock.now());
            let written = self.shared.blocking(move || snapshots.rewrite(&written, now)).await;
            let start_error = |error: String| OpenError::Start(format!("cannot rewrite the snapshot: {error}"));
            written
                .map_err(|error| start_error(error.to_string()))?
                .map_err(|error| start_error(error_chain(&error)))?;
            self.fsm.install(applied).await.map_err(|error| start_error(error.to_string()))?;
        }
        recovery::finish(&*self.config.disk, &self.directory)?;
        tracing::warn!("replaced the Raft membership with the servers in peers.json");
        self.recovered = true;
        Ok(())
    }

    /// The latest membership, from the log or the applied state.
    fn latest_membership(&self, opened: &Opened) -> Membership {
        let applied = self.shared.published.applied.load();
        let newest = opened.memberships.last().filter(|stored| stored.log_id() >= applied.membership.log_id());
        newest.unwrap_or(&applied.membership).membership().clone()
    }

    /// Verifies that the log on disk connects to the applied state and contains everything acknowledged.
    fn check_log(&self, opened: &Opened) -> Result<(), OpenError> {
        let applied = self.shared.published.applied.load();
        if opened.previous.is_some_and(|previous| Some(previous) > applied.last) {
            return Err(OpenError::Gap {
                path: self.directory.snapshots.clone(),
                first: opened.previous.map_or(0, |id| id.index + 1),
                index: applied.last.map_or(0, |id| id.index),
            });
        }
        let synced = self.synced.get();
        if opened.last < synced { Err(self.lost_entries_error(opened.last, synced)) } else { Ok(()) }
    }

    fn lost_entries_error(&self, found: Option<LogId>, acknowledged: Option<LogId>) -> OpenError {
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        OpenError::Lost { log: self.directory.log.clone(), found: index(found), applied: index(acknowledged) }
    }

    /// Writes a snapshot if the log ends before the applied index. openraft then restarts the log after it.
    ///
    /// This is crash-safe: nothing on disk changes until the snapshot is complete, and afterwards the old log is not
    /// needed. Votes need no repair, because a vote is granted only once it is durable, and a term's entries are
    /// accepted only after its vote is.
    async fn snapshot_missing_entries(&self, opened: &Opened) -> Result<(), OpenError> {
        let applied = self.shared.published.applied.load_full();
        let newest = self.shared.snapshots.newest().and_then(|file| file.meta.last_log_id);
        if opened.last >= applied.last || newest >= applied.last {
            return Ok(());
        }
        let is_applied_past_log = opened.last.map_or(0, |id| id.index) < applied.last.map_or(0, |id| id.index);
        // A single voter applies only what its own disk has synced, so these entries were lost.
        if !is_applied_past_log || only_voter(&self.latest_membership(opened), self.shared.id) {
            return Err(self.lost_entries_error(opened.last, applied.last));
        }
        if applied.restoring {
            // The missing restore chunks cannot be requested again without rolling back to the state before them.
            let reason = "the disk failed while a snapshot was restored: restart this agent, and it fetches the state from \
                 the leader";
            return Err(OpenError::Start(reason.to_owned()));
        }
        let index = applied.last.map_or(0, |id| id.index);
        let (snapshots, now) = (Arc::clone(&self.shared.snapshots), self.config.runtime.clock.now());
        let written = self.shared.blocking(move || snapshots.write(&applied, now)).await;
        let start_error = |error: String| {
            OpenError::Start(format!("cannot write a snapshot of the applied entries that the log lacks: {error}"))
        };
        written.map_err(|error| start_error(error.to_string()))?.map_err(|error| start_error(error_chain(&error)))?;
        tracing::info!(index, "wrote a snapshot of the entries that the failed disk had not stored");
        Ok(())
    }

    fn consensus_config(&self, is_only_voter: bool) -> Result<openraft::Config, OpenError> {
        let config = openraft::Config {
            cluster_name: "nomadd".to_owned(),
            election_timeout_min: milliseconds(self.config.timing.election.start),
            election_timeout_max: milliseconds(self.config.timing.election.end),
            heartbeat_interval: milliseconds(self.config.timing.heartbeat),
            // The log reader bounds the bytes.
            max_payload_entries: 4096,
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: self.config.limits.trailing_logs,
            enable_pre_vote: Some(true),
            // A restarted leader has lost its unsynced entries, so it must not continue in the same term.
            enable_leader_restore: Some(false),
            // `network` detects and excludes a follower that really lost acknowledged entries. Any other reversion is a
            // response that a newer one overtook, so the leader probes again instead of failing.
            allow_log_reversion: Some(true),
            // A single voter needs no heartbeats or election timer, so it never wakes while idle.
            enable_tick: !is_only_voter,
            ..openraft::Config::default()
        };
        config.validate().map_err(|error| OpenError::Start(error.to_string()))
    }
}

/// Waits for a server's first writes without a timeout, logging warnings. A disk failure ends them with an error.
pub(super) async fn wait_with_warnings<T>(written: impl Future<Output = T>) -> T {
    let mut written = std::pin::pin!(written);
    loop {
        match tokio::time::timeout(WARNING_INTERVAL, written.as_mut()).await {
            Ok(done) => return done,
            Err(_) => tracing::warn!("the disk is slow: still waiting for this server's first log writes"),
        }
    }
}

fn milliseconds(span: Duration) -> u64 {
    u64::try_from(span.as_millis()).unwrap_or(u64::MAX)
}
