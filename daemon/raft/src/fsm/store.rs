//! Implements openraft's state machine and snapshot traits.
//!
//! The node writes a snapshot before it notifies openraft (`node/compact.rs`), so that a full disk fails the snapshot
//! and not the server. The builder then returns the existing file, and writes one itself only when openraft requires
//! it.

use std::io;
use std::sync::Arc;

use futures_util::{Stream, StreamExt as _};
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use openraft::{OptionalSend, RaftSnapshotBuilder};

use super::{Applied, Fsm, Subscribers, Work};
use crate::shared::blocking;
use crate::snapshots::SnapshotFile;
use crate::types::{LogId, SnapshotMeta, StoredMembership, Types};

type SnapshotOf = openraft::type_config::alias::SnapshotOf<Types, SnapshotFile>;

fn snapshot(file: SnapshotFile) -> SnapshotOf {
    Snapshot { meta: file.meta.clone(), snapshot: file }
}

/// Builds a snapshot of the state that was applied when the builder was created.
#[derive(Debug)]
pub(crate) struct Builder {
    fsm: Fsm,
    applied: Arc<Applied>,
    ready: Option<SnapshotFile>,
}

impl RaftSnapshotBuilder<Types> for Builder {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> Result<SnapshotOf, io::Error> {
        if let Some(ready) = self.ready.take() {
            return Ok(snapshot(ready));
        }
        let (snapshots, applied) = (Arc::clone(&self.fsm.snapshots), Arc::clone(&self.applied));
        let now = self.fsm.clock.now();
        let written = blocking(self.fsm.inline, move || snapshots.write(&applied, now)).await;
        written?.map(snapshot).map_err(io::Error::other)
    }
}

impl RaftStateMachine<Types> for Fsm {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        let applied = self.published.applied.load();
        Ok((applied.last, applied.membership.clone()))
    }

    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types>, io::Error>> + Unpin + OptionalSend,
    {
        let mut entries = entries;
        let mut batch = Vec::new();
        while let Some(entry) = entries.next().await {
            batch.push(entry?);
        }
        self.submit(|done| Work::Apply { entries: batch, subscribers: Subscribers::Present, done }).await
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Builder> {
        // A forced snapshot has to cover everything that is applied, which the newest one may not.
        let ready = if force { None } else { Some(self.snapshots.newest()?) };
        Some(Builder { fsm: self.clone(), applied: self.published.applied.load_full(), ready })
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { fsm: self.clone(), applied: self.published.applied.load_full(), ready: None }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, file: SnapshotFile) -> Result<(), io::Error> {
        let snapshots = Arc::clone(&self.snapshots);
        let read = blocking(self.inline, move || snapshots.adopt(&file).and_then(|file| snapshots.read(&file))).await;
        let state = read?.map_err(io::Error::other)?;
        let (last, membership) = (meta.last_log_id, meta.last_membership.clone());
        let applied = Applied { state: Arc::new(state), last, membership, restoring: false };
        self.install(applied).await
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<SnapshotOf>, io::Error> {
        Ok(self.snapshots.newest().map(snapshot))
    }
}
