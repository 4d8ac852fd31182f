//! openraft's own storage test suite, run against the log and the state machine on a real disk.

use std::io;
use std::sync::Arc;

use futures_util::Stream;
use nomadd_model::NodeId;
use nomadd_runtime::Runtime;
use nomadd_state::CommandSet;
use openraft::storage::{EntryResponder, IOFlushed, LogState, RaftLogStorage, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::SnapshotOf;
use openraft::{OptionalSend, RaftLogReader as _, StorageError};

use super::{LastSynced, Log, WriterHandle, lock};
use crate::disk::{Disk, RealDisk};
use crate::fsm::{AppliedState, Fsm, PublishedState};
use crate::membership::ServerId;
use crate::snapshots::{SnapshotFile, Snapshots};
use crate::testing::TempDir;
use crate::types::{Entry, LogId, RaftTypes, SnapshotMeta, StoredMembership, Vote, log_id};

impl From<u64> for ServerId {
    fn from(number: u64) -> Self {
        Self(NodeId(u128::from(number).to_be_bytes()))
    }
}

/// The log, except that an empty one starts at the index of its first entry. Some cases of the suite skip index 0,
/// which openraft itself never does.
struct AnyStartIndexLog(Log);

impl RaftLogStorage<RaftTypes> for AnyStartIndexLog {
    type LogReader = Log;

    async fn append<I>(&mut self, entries: I, done: IOFlushed<RaftTypes>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut entries = entries.into_iter().peekable();
        if let (None, Some(first)) = (self.0.last(), entries.peek()) {
            let mut view = lock(&self.0.0.view);
            (view.first_index, view.cached_from) = (first.log_id.index, first.log_id.index);
        }
        self.0.append(entries, done).await
    }
    async fn get_log_state(&mut self) -> io::Result<LogState<RaftTypes>> {
        self.0.get_log_state().await
    }
    async fn get_log_reader(&mut self) -> Log {
        self.0.get_log_reader().await
    }
    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        self.0.save_vote(vote).await
    }
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.0.save_committed(committed).await
    }
    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        self.0.read_committed().await
    }
    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        self.0.truncate_after(last).await
    }
    async fn purge(&mut self, up_to: LogId) -> io::Result<()> {
        self.0.purge(up_to).await
    }
}

/// The state machine, with the step that the network takes before a snapshot is installed: it copies the file into this
/// server's directory.
struct SnapshotCopyingFsm(Fsm);

impl RaftStateMachine<RaftTypes> for SnapshotCopyingFsm {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = <Fsm as RaftStateMachine<RaftTypes>>::SnapshotBuilder;

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, sent: SnapshotFile) -> io::Result<()> {
        let path = self.0.snapshots.directory().join("received.tmp");
        std::fs::copy(&sent.path, &path)?;
        self.0.install_snapshot(meta, SnapshotFile { path, ..sent }).await
    }
    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.0.applied_state().await
    }
    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<RaftTypes>>> + Unpin + OptionalSend,
    {
        self.0.apply(entries).await
    }
    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self::SnapshotBuilder> {
        self.0.try_create_snapshot_builder(force).await
    }
    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        self.0.get_snapshot_builder().await
    }
    async fn get_current_snapshot(&mut self) -> io::Result<Option<SnapshotOf<RaftTypes, SnapshotFile>>> {
        self.0.get_current_snapshot().await
    }
}

fn open(temp_dir: &TempDir) -> (WriterHandle, Log, Fsm) {
    let disk: Arc<dyn Disk> = Arc::new(RealDisk::default());
    let published_state = Arc::new(PublishedState::new(AppliedState::default()));
    let (snapshots, _) =
        Snapshots::open(Arc::clone(&disk), &temp_dir.0.join("snapshots"), CommandSet::CURRENT).unwrap();
    let (directory, growth_notify) = (temp_dir.0.join("log"), (Arc::default(), u64::MAX));
    let opened = Log::open(
        disk,
        &directory,
        (1, 1 << 20),
        Arc::clone(&published_state),
        growth_notify,
        false,
        LastSynced::default(),
    );
    let (log, writer, _) = opened.unwrap();
    (
        writer,
        log,
        Fsm::start(published_state, Arc::new(snapshots), Runtime::with_blocking_threads(1).clock, false).unwrap(),
    )
}

struct DiskStoreBuilder;

impl StoreBuilder<RaftTypes, AnyStartIndexLog, SnapshotCopyingFsm, (WriterHandle, TempDir)> for DiskStoreBuilder {
    async fn build(
        &self,
    ) -> Result<((WriterHandle, TempDir), AnyStartIndexLog, SnapshotCopyingFsm), StorageError<RaftTypes>> {
        let temp_dir = TempDir::new("suite");
        let (writer, log, fsm) = open(&temp_dir);
        Ok(((writer, temp_dir), AnyStartIndexLog(log), SnapshotCopyingFsm(fsm)))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_and_the_state_machine_pass_openrafts_storage_suite() {
    Suite::test_all(DiskStoreBuilder).await.unwrap();
}

#[tokio::test]
async fn a_snapshot_beyond_a_stale_entry_of_a_higher_term_leaves_no_gap() {
    let temp_dir = TempDir::new("gap");
    let blank = |term, index| Entry { log_id: log_id(term, index), payload: openraft::EntryPayload::Blank };
    let (writer, mut log, _) = open(&temp_dir);
    log.append([blank(0, 0), blank(5, 1)], IOFlushed::noop()).await.unwrap();
    log.purge(log_id(3, 7)).await.unwrap();
    log.append([blank(6, 8)], IOFlushed::noop()).await.unwrap();
    drop(writer);

    let (_writer, mut log, _) = open(&temp_dir);
    let expected = LogState { last_purged_log_id: Some(log_id(3, 7)), last_log_id: Some(log_id(6, 8)) };
    assert_eq!(log.get_log_state().await.unwrap(), expected);
    assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 1);
}
