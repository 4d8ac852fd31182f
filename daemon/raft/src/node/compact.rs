//! Writes Raft snapshots, in the background or on request, and restores one on a single server. `Core` is the running
//! openraft instance with its log.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nomadd_runtime::TaskKind;
use nomadd_state::State;
use nomadd_text::error_chain;

use super::{RaftNode, RunningNode};
use crate::error::SnapshotError;
use crate::fsm::AppliedState;
use crate::shared::{Core, run_blocking};
use crate::snapshots::Snapshots;
use crate::types::log_id;

impl RaftNode {
    /// Writes a snapshot in the background, then lets openraft purge the entries that it covers.
    pub(super) fn compact(&mut self, core: &Arc<Core>) {
        let appended_bytes = core.log.appended_bytes();
        let applied = self.shared.published_state.applied.load_full();
        // A snapshot cannot hold a half-replicated `operator snapshot restore`, so none is taken until the restore
        // ends.
        if applied.restoring || self.is_writing_snapshot.swap(true, Ordering::SeqCst) {
            return;
        }
        self.appended_bytes_at_snapshot = appended_bytes;
        // A snapshot that fills the disk would stop the log too, so prefer a longer log.
        let needed = self.shared.snapshots.newest().map_or(0, |file| file.size).saturating_mul(2) + (16 << 20);
        if self.config.disk.free_bytes(&self.data_dir.snapshots).is_ok_and(|free| free < needed) {
            tracing::warn!(needed, "skipping a snapshot for lack of disk space; the log is not compacted");
            self.is_writing_snapshot.store(false, Ordering::SeqCst);
            return;
        }
        let (core, is_writing_snapshot) = (Arc::clone(core), Arc::clone(&self.is_writing_snapshot));
        let snapshots = Arc::clone(&self.shared.snapshots);
        let now = self.config.runtime.clock.now();
        let runs_on_this_thread = self.config.runtime.blocking_pool.is_inline();
        self.config.runtime.tasks.spawn(TaskKind::Background, async move {
            let snapshots_for_notify = Arc::clone(&snapshots);
            match run_blocking(runs_on_this_thread, move || snapshots.write(&applied, now)).await {
                Ok(Ok(file)) => {
                    tracing::debug!(index = file.index(), bytes = file.size, "snapshot written");
                    notify_snapshot(&core, &snapshots_for_notify).await;
                }
                // The log is not compacted. The next check retries.
                Ok(Err(error)) => tracing::warn!(error = &error as &dyn std::error::Error, "cannot write a snapshot"),
                Err(error) => tracing::error!(%error, "writing a snapshot failed"),
            }
            is_writing_snapshot.store(false, Ordering::SeqCst);
        });
    }

    pub(super) async fn notify_snapshot_written(&self, core: &Core) {
        notify_snapshot(core, &self.shared.snapshots).await;
    }

    /// Writes a snapshot of what is applied now.
    pub(super) async fn write_snapshot(&self) -> Result<u64, SnapshotError> {
        let (snapshots, applied) =
            (Arc::clone(&self.shared.snapshots), self.shared.published_state.applied.load_full());
        let now = self.config.runtime.clock.now();
        let written = self.shared.run_blocking(move || snapshots.write(&applied, now)).await;
        written.map_err(|error| SnapshotError::Interrupted(error.to_string()))?.map(|file| file.index())
    }

    /// Replaces the state with a restored one, at the index after the last entry. The log restarts after it, so a crash
    /// leaves either the old state with its log or the new snapshot.
    pub(super) async fn restore(
        &mut self,
        running: RunningNode,
        state: State,
    ) -> (Result<u64, SnapshotError>, Option<RunningNode>) {
        self.mark_unavailable("a snapshot is being restored".into());
        let log = running.core.log.clone();
        self.shut_down_consensus(running).await;
        let before = self.shared.published_state.applied.load_full();
        let last_index = log.last().max(before.last_log_id).map_or(0, |id| id.index);
        let result = self.replace_state(&before, last_index + 1, state).await;
        match self.start(false).await {
            Ok((restarted, _)) => {
                if result.is_ok() {
                    self.shared.snapshots.keep_only_newest();
                    restarted.core.log.retain_after(self.shared.snapshots.oldest_index());
                }
                (result, Some(restarted))
            }
            Err(error) => {
                self.mark_unavailable(error_chain(&error).into());
                (result.and(Err(SnapshotError::Start(error_chain(&error)))), None)
            }
        }
    }

    async fn replace_state(
        &self,
        before: &AppliedState,
        raft_index: u64,
        mut state: State,
    ) -> Result<u64, SnapshotError> {
        let now = self.config.runtime.clock.now();
        state.restore_at(raft_index, &before.state);
        let index = state.index();
        let term = self.shared.leadership.borrow().term;
        let (last_log_id, membership) = (Some(log_id(term, raft_index)), before.membership.clone());
        let applied = AppliedState { state: Arc::new(state), last_log_id, membership, restoring: false };
        let (snapshots, applied_copy) = (Arc::clone(&self.shared.snapshots), applied.clone());
        let written = self.shared.run_blocking(move || snapshots.write(&applied_copy, now)).await;
        written.map_err(|error| SnapshotError::Interrupted(error.to_string()))??;
        let installed = self.fsm.install(applied).await;
        installed.map_err(|source| SnapshotError::Io { operation: "install the restored state", source })?;
        Ok(index)
    }
}

/// Notifies openraft of a new snapshot, and the log of the entries that it may delete.
async fn notify_snapshot(core: &Core, snapshots: &Snapshots) {
    core.log.retain_after(snapshots.oldest_index());
    if core.raft.trigger().snapshot().await.is_err() {
        tracing::debug!("Raft stopped before it was notified of a snapshot");
    }
}
