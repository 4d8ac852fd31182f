//! Implements openraft's state machine and snapshot traits.
//!
//! The server's Raft node writes a snapshot before it notifies openraft (`node/compact.rs`), so that a full disk fails
//! the snapshot and not the server. The builder then returns the existing file, and writes one itself only when
//! openraft requires it.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{OptionalSend, RaftSnapshotBuilder};

use super::{AppliedState, EventSubscribers, Fsm, Work};
use crate::shared::run_blocking;
use crate::snapshots::SnapshotFile;
use crate::types::{LogId, RaftTypes, SnapshotMeta, StoredMembership};

type SnapshotOf = openraft::type_config::alias::SnapshotOf<RaftTypes, SnapshotFile>;

fn to_snapshot(file: SnapshotFile) -> SnapshotOf {
    Snapshot { meta: file.meta.clone(), snapshot: file }
}

/// Builds a snapshot of the state that was applied when the builder was created.
#[derive(Debug)]
pub(crate) struct SnapshotBuilder {
    fsm: Fsm,
    applied: Arc<AppliedState>,
    existing: Option<SnapshotFile>,
}

impl RaftSnapshotBuilder<RaftTypes> for SnapshotBuilder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf, io::Error> {
        if let Some(existing) = self.existing.take() {
            return Ok(to_snapshot(existing));
        }
        let (snapshots, applied) = (Arc::clone(&self.fsm.snapshots), Arc::clone(&self.applied));
        let now = self.fsm.clock.now();
        let written = run_blocking(self.fsm.runs_on_calling_thread, move || snapshots.write(&applied, now)).await;
        written?.map(to_snapshot).map_err(io::Error::other)
    }
}

impl RaftStateMachine<RaftTypes> for Fsm {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.published.applied.load();
        Ok((applied.last_log_id, applied.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<RaftTypes>, io::Error>> + Unpin + OptionalSend,
    {
        let mut entries = entries;
        let mut batch = Vec::new();
        while let Some(entry) = entries.next().await {
            batch.push(entry?);
        }
        self.submit(|done| Work::Apply { entries: batch, subscribers: EventSubscribers::Present, done }).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<SnapshotBuilder> {
        // A forced snapshot has to cover everything that is applied, which the newest one may not.
        let existing = if force { None } else { Some(self.snapshots.newest()?) };
        Some(SnapshotBuilder { fsm: self.clone(), applied: self.published.applied.load_full(), existing })
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder { fsm: self.clone(), applied: self.published.applied.load_full(), existing: None }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, file: SnapshotFile) -> Result<(), io::Error> {
        let snapshots = Arc::clone(&self.snapshots);
        let result = run_blocking(self.runs_on_calling_thread, move || {
            snapshots.move_into_place(&file).and_then(|file| snapshots.read(&file))
        })
        .await;
        let state = result?.map_err(io::Error::other)?;
        let (last_log_id, membership) = (meta.last_log_id, meta.last_membership.clone());
        let applied = AppliedState { state: Arc::new(state), last_log_id, membership, restoring: false };
        self.install(applied).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf>, io::Error> {
        Ok(self.snapshots.newest().map(to_snapshot))
    }
}
