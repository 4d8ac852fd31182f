//! Starts and stops openraft: at server startup, and within the running process after a disk failure. `Core` is the
//! running openraft instance with its log.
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

use super::{RaftNode, RunningNode};
use crate::config::Bootstrap;
use crate::error::OpenError;
use crate::fsm::{AppliedState, EventSubscribers};
use crate::handle::{Leadership, RecoveryInfo};
use crate::log::{Log, LogSummary};
use crate::membership::is_sole_voter;
use crate::network::Network;
use crate::recovery::{self, MembershipOverride, OverrideSource};
use crate::shared::{Core, OpenRaft};
use crate::types::{LogId, Membership};
use crate::wire::RejectReason;

/// A single voter becomes leader within a few disk writes. If they take longer, a warning is logged at this interval.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// How many entries are replayed at a time before openraft starts.
const REPLAY_BATCH: u64 = 1024;

impl RaftNode {
    /// Stops openraft and the log writer, and publishes that there is no leader.
    pub(super) async fn stop(&self, running: RunningNode) {
        self.shut_down_consensus(running).await;
        self.shared.leadership.send_modify(|leadership| {
            *leadership = Leadership { is_leader: false, leader: None, ..leadership.clone() };
        });
    }

    /// Stops openraft and the log writer. Nothing is applied after this returns.
    pub(super) async fn shut_down_consensus(&self, mut running: RunningNode) {
        self.shared.core.store(None);
        if running.core.raft.shutdown().await.is_err() {
            tracing::error!("Raft panicked");
        }
        // Wait until openraft's pending applies have finished, so that the next instance does not overlap with them.
        while running.fsm_dropped.recv().await.is_some() {}
        running.writer.close();
    }

    /// Opens the log and starts openraft. On return a single voter is the leader. `is_first_start` is false for a
    /// restart within the process. A server whose log was lost starts excluded: it takes no part in Raft.
    pub(super) async fn start(&mut self, is_first_start: bool) -> Result<(RunningNode, RecoveryInfo), OpenError> {
        let published_state = Arc::clone(&self.shared.published_state);
        let checksum_salt = self.config.runtime.random.next_u64() as u32;
        let applied_before = published_state.applied_count();
        let growth_notify = (Arc::clone(&self.shared.log_growth_notify), self.config.limits.snapshot_bytes.max(1));
        let disk = Arc::clone(&self.config.disk);
        let (log, writer, mut log_summary) = Log::open(
            disk,
            &self.data_dir.log,
            (checksum_salt, self.config.limits.segment_bytes),
            Arc::clone(&published_state),
            growth_notify,
            self.config.runtime.blocking_pool.is_inline(),
            self.last_synced.clone(),
        )?;
        self.check_log(&log_summary)?;
        if !is_first_start {
            self.snapshot_missing_entries(&log_summary).await?;
        }
        self.last_synced.set(log_summary.last_log_id);
        log.retain_after(self.shared.snapshots.oldest_index());
        log.count_appended_from(self.shared.snapshots.newest().map_or(0, |file| file.index() + 1));
        let last_log_id = log_summary.last_log_id.max(published_state.applied.load().last_log_id);
        let known_membership = self.latest_membership(&log_summary);
        if let Some((membership_override, origin)) =
            recovery::load_override(&*self.config.disk, &self.data_dir, last_log_id, &known_membership)?
        {
            log_summary.memberships =
                log_summary.memberships.into_iter().map(|stored| membership_override.apply_to_stored(stored)).collect();
            if origin == OverrideSource::PeersFile {
                self.apply_peers_file(&membership_override).await?;
            }
            log.override_membership(membership_override);
        }
        let membership = self.latest_membership(&log_summary);
        let is_fresh = log_summary.is_new && applied_before == 0;
        let bootstraps_alone = is_fresh && self.config.bootstrap == Bootstrap::SingleServer;
        if is_fresh && self.data_dir.log_held_entries() {
            if bootstraps_alone {
                return Err(OpenError::LogLost { path: self.data_dir.path().to_owned() });
            }
            let message = format!(
                "the log in {} is empty, but this server ({}) was a member of a cluster: its disk was lost; remove \
                 it from the cluster (operator raft remove-peer -peer-id {}), clear the directory, and let it join \
                 as a new server",
                self.data_dir.path().display(),
                self.shared.local_server.name,
                self.shared.id
            );
            self.shared.exclude(RejectReason::LostLog, &message);
        }
        let is_only_voter = bootstraps_alone || is_sole_voter(&membership, self.shared.id);
        let to_open_error = |error: String| match published_state.halt_reason.get() {
            Some(reason) => OpenError::Halted(Arc::clone(reason)),
            None => OpenError::Start(error),
        };
        if is_only_voter {
            // Everything in a single voter's log is committed.
            log.commit_all();
        }
        // Replay here, because openraft would use small batches.
        let committed_end = log.committed_count();
        let subscribers = if is_first_start { EventSubscribers::Absent } else { EventSubscribers::Present };
        while published_state.applied_count() < committed_end {
            let start = published_state.applied_count();
            let entries = log
                .entries(start..committed_end.min(start + REPLAY_BATCH))
                .map_err(|error| to_open_error(error.to_string()))?;
            if entries.is_empty() {
                return Err(OpenError::Start(format!("log entry {start} is missing")));
            }
            self.fsm.replay(entries, subscribers).await.map_err(|error| to_open_error(error.to_string()))?;
        }
        let config = Arc::new(self.consensus_config(is_only_voter)?);
        let network = Network(Arc::clone(&self.shared));
        let is_applied_past_log = log_summary.last_log_id < published_state.applied.load().last_log_id;
        let (drop_guard, fsm_dropped) = mpsc::channel(1);
        let build_result =
            OpenRaft::build(self.shared.id, config, network, log.clone(), self.fsm.with_drop_guard(drop_guard)).await;
        let raft = build_result.map_err(|error| to_open_error(error.to_string()))?;
        if is_applied_past_log {
            // openraft has restarted the log after the snapshot, so older snapshots are no longer usable.
            self.shared.snapshots.keep_only_newest();
            log.retain_after(self.shared.snapshots.oldest_index());
        }
        raft.runtime_config().elect(self.shared.exclusion_reason().is_none());
        raft.run();
        if bootstraps_alone {
            let servers = BTreeMap::from([(self.shared.id, self.config.server.clone())]);
            raft.initialize(servers).await.map_err(|error| to_open_error(error.to_string()))?;
        } else if is_only_voter {
            raft.trigger().elect(false).await.map_err(|error| to_open_error(error.to_string()))?;
        }
        if is_only_voter {
            let wait = raft.wait(None);
            let became_leader = wait.metrics(
                |metrics| {
                    metrics.running_state.is_err()
                        || metrics.state == ServerState::Leader
                            && metrics.last_applied.is_some_and(|id| id.leader_id.term == metrics.current_term)
                },
                "the only voter is the leader",
            );
            let metrics = wait_with_warnings(became_leader).await.map_err(|error| to_open_error(error.to_string()))?;
            metrics.running_state.map_err(|error| to_open_error(error.to_string()))?;
        }
        let core = Arc::new(Core { raft, log });
        self.appended_bytes_at_snapshot = 0;
        let recovery = RecoveryInfo {
            index: *published_state.index.borrow(),
            snapshot_index: self.shared.snapshots.newest().map(|file| file.index()),
            replayed: published_state.applied_count() - applied_before,
            torn_bytes: log_summary.torn_bytes,
        };
        self.shared.core.store(Some(Arc::clone(&core)));
        self.shared.update_election_flag();
        self.publish_leadership(&core);
        Ok((RunningNode { core, writer, fsm_dropped }, recovery))
    }

    /// Applies a new `peers.json`, the operator's recovery from quorum loss: rewrites the snapshot with its membership,
    /// then renames the file.
    async fn apply_peers_file(&mut self, membership_override: &MembershipOverride) -> Result<(), OpenError> {
        let previous = self.shared.published_state.applied.load_full();
        if previous.last_log_id.is_some() {
            let applied = AppliedState {
                membership: membership_override.apply_to_stored(previous.membership.clone()),
                ..AppliedState::clone(&previous)
            };
            let (snapshots, applied_copy, now) =
                (Arc::clone(&self.shared.snapshots), applied.clone(), self.config.runtime.clock.now());
            let written = self.shared.run_blocking(move || snapshots.rewrite(&applied_copy, now)).await;
            let start_error = |error: String| OpenError::Start(format!("cannot rewrite the snapshot: {error}"));
            written
                .map_err(|error| start_error(error.to_string()))?
                .map_err(|error| start_error(error_chain(&error)))?;
            self.fsm.install(applied).await.map_err(|error| start_error(error.to_string()))?;
        }
        recovery::finish(&*self.config.disk, &self.data_dir)?;
        tracing::warn!("replaced the Raft membership with the servers in peers.json");
        self.peers_file_applied = true;
        Ok(())
    }

    /// The latest membership, from the log or the applied state.
    fn latest_membership(&self, log_summary: &LogSummary) -> Membership {
        let applied = self.shared.published_state.applied.load();
        let newest = log_summary.memberships.last().filter(|stored| stored.log_id() >= applied.membership.log_id());
        newest.unwrap_or(&applied.membership).membership().clone()
    }

    /// Verifies that the log on disk connects to the applied state and contains everything acknowledged.
    fn check_log(&self, log_summary: &LogSummary) -> Result<(), OpenError> {
        let applied = self.shared.published_state.applied.load();
        if log_summary.log_id_before_first.is_some_and(|previous| Some(previous) > applied.last_log_id) {
            return Err(OpenError::LogGap {
                path: self.data_dir.snapshots.clone(),
                first_log_index: log_summary.log_id_before_first.map_or(0, |id| id.index + 1),
                snapshot_index: applied.last_log_id.map_or(0, |id| id.index),
            });
        }
        let synced = self.last_synced.get();
        if log_summary.last_log_id < synced {
            Err(self.lost_entries_error(log_summary.last_log_id, synced))
        } else {
            Ok(())
        }
    }

    fn lost_entries_error(&self, found: Option<LogId>, acknowledged: Option<LogId>) -> OpenError {
        let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
        OpenError::EntriesLost {
            log: self.data_dir.log.clone(),
            found: index(found),
            acknowledged: index(acknowledged),
        }
    }

    /// Writes a snapshot if the log ends before the applied index. openraft then restarts the log after it.
    ///
    /// This is crash-safe: nothing on disk changes until the snapshot is complete, and afterwards the old log is not
    /// needed. Votes need no repair, because a vote is granted only once it is durable, and a term's entries are
    /// accepted only after its vote is.
    async fn snapshot_missing_entries(&self, log_summary: &LogSummary) -> Result<(), OpenError> {
        let applied = self.shared.published_state.applied.load_full();
        let newest = self.shared.snapshots.newest().and_then(|file| file.meta.last_log_id);
        if log_summary.last_log_id >= applied.last_log_id || newest >= applied.last_log_id {
            return Ok(());
        }
        let is_applied_past_log =
            log_summary.last_log_id.map_or(0, |id| id.index) < applied.last_log_id.map_or(0, |id| id.index);
        // A single voter applies only what its own disk has synced, so these entries were lost.
        if !is_applied_past_log || is_sole_voter(&self.latest_membership(log_summary), self.shared.id) {
            return Err(self.lost_entries_error(log_summary.last_log_id, applied.last_log_id));
        }
        if applied.restoring {
            // A snapshot restore arrives as chunks in log entries. The missing ones cannot be requested again without
            // rolling back to the state before them.
            let reason = "the disk failed while a snapshot was restored: restart this agent, and it fetches the state from \
                 the leader";
            return Err(OpenError::Start(reason.to_owned()));
        }
        let index = applied.last_log_id.map_or(0, |id| id.index);
        let (snapshots, now) = (Arc::clone(&self.shared.snapshots), self.config.runtime.clock.now());
        let written = self.shared.run_blocking(move || snapshots.write(&applied, now)).await;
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
            // The `network` module detects and excludes a follower that really lost acknowledged entries. Any other
            // reversion is a response that a newer one overtook, so the leader probes again instead of failing.
            allow_log_reversion: Some(true),
            // A single voter needs no heartbeats or election timer, so it never wakes while idle.
            enable_tick: !is_only_voter,
            ..openraft::Config::default()
        };
        config.validate().map_err(|error| OpenError::Start(error.to_string()))
    }
}

/// Waits for a server's first writes without a timeout, logging warnings. A disk failure ends them with an error.
pub(super) async fn wait_with_warnings<T>(writes: impl Future<Output = T>) -> T {
    let mut writes = std::pin::pin!(writes);
    loop {
        match tokio::time::timeout(WARNING_INTERVAL, writes.as_mut()).await {
            Ok(output) => return output,
            Err(_) => tracing::warn!("the disk is slow: still waiting for this server's first log writes"),
        }
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
