//! The restore of a snapshot, on one server or through the log on all (`restore.rs` at the other end).

use std::io::Read;
use std::sync::atomic::Ordering;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use nomadd_runtime::TaskKind;
use nomadd_state::State;
use tokio::sync::oneshot;

use super::{Raft, TRIES};
use crate::archive;
use crate::error::{ProposeError, SnapshotError};
use crate::restore::{self, Piece};
use crate::room::Order;
use crate::space::Purpose;
use crate::types::Proposal;

/// So many pieces are under way at once.
const AT_ONCE: usize = 8;

/// Keeps what is read. A snapshot takes a fifteenth of the memory that its state does, and what is none is not read far.
struct Keeping<R> {
    from: R,
    kept: Vec<u8>,
}

impl<R: Read> Read for Keeping<R> {
    fn read(&mut self, into: &mut [u8]) -> std::io::Result<usize> {
        let count = self.from.read(into)?;
        self.kept.extend_from_slice(&into[..count]);
        Ok(count)
    }
}

impl Raft {
    /// Reads a snapshot, checks all of it, and only then puts its state in the place of this cluster's. Returns the index at
    /// which it counts. Writes under way meanwhile are refused.
    pub async fn snapshot_restore(&self, from: impl Read + Send + 'static) -> Result<u64, SnapshotError> {
        self.snapshot_restore_checked(from, |_| Ok(())).await
    }

    /// Like `snapshot_restore`, but `check` sees the snapshot's state first and may reject it with a reason.
    pub async fn snapshot_restore_checked(
        &self,
        from: impl Read + Send + 'static,
        check: impl FnOnce(&State) -> Result<(), String> + Send,
    ) -> Result<u64, SnapshotError> {
        if !self.leads() {
            self.core()?;
            return Err(ProposeError::NotLeader { leader: None }.into());
        }
        // What not every server can apply must not come in by this way either.
        let (most, known) = (self.0.limits.restore, self.state().command_set());
        let mut from = Keeping { from: std::io::BufReader::new(from), kept: Vec::new() };
        let read = self.0.runtime.pool.run(move || {
            let (_, state) = archive::read(&mut from, most, known)?;
            match from.read(&mut [0]) {
                Ok(0) => Ok((from.kept, state)),
                Ok(_) => Err(SnapshotError::Damaged("it has trailing data".to_owned())),
                Err(source) => Err(SnapshotError::Io { what: "read the snapshot", source }),
            }
        });
        let read = read.await;
        let (saved, state) = read.map_err(|error| SnapshotError::Start(error.to_string()))??;
        check(&state).map_err(SnapshotError::Rejected)?;
        if self.configuration().members.len() > 1 {
            // Half a restore helps nobody: it goes on when whoever asked for it has gone away.
            let (raft, (done, told)) = (self.clone(), oneshot::channel());
            self.0.runtime.tasks.spawn(TaskKind::Background, async move {
                let _gone = done.send(raft.restore_through_log(&saved, state).await);
            });
            return told.await.map_err(|_| ProposeError::Stopped)?;
        }
        drop(saved);
        let state = Box::new(state);
        self.order(|done| Order::Restore { state, done }).await?
    }

    /// Restores on every server of the cluster: the snapshot goes through the log. `state` is what it holds.
    async fn restore_through_log(&self, saved: &[u8], state: State) -> Result<u64, SnapshotError> {
        let _alone = self.0.restoring.lock().await;
        for _ in 0..TRIES {
            match self.send_out(saved, state.clone()).await {
                // As with any write. The pieces after a refused one count for nothing, so all of them go out again.
                Err(SnapshotError::Refused(ProposeError::NoMajority)) if self.leads() => {
                    self.read_barrier().await?;
                }
                other => return other,
            }
        }
        Err(ProposeError::NoMajority.into())
    }

    /// Sends out the pieces of a restore.
    async fn send_out(&self, saved: &[u8], state: State) -> Result<u64, SnapshotError> {
        let restore = self.0.runtime.seeds.seed();
        self.0.shared.published.prepare(Some((restore, state)));
        let write = async {
            // Few at a time, so that other writes come between; several, so that they share what a write to the disk costs.
            let mut under_way = FuturesOrdered::new();
            let mut index = Err(SnapshotError::from(ProposeError::Uncertain));
            for piece in restore::pieces(restore, saved) {
                let now = self.0.runtime.clock.now();
                self.0.space.must_have_room(Purpose::Other, now)?;
                let stored = piece.stored(now);
                let stored = stored.map_err(|error| ProposeError::Encode { reason: error.to_string().into() })?;
                under_way.push_back(self.hand_in(Proposal::stored(stored.into())).await?);
                if under_way.len() == AT_ONCE
                    && let Some(committed) = under_way.next().await
                {
                    index = Ok(committed?.index);
                }
            }
            while let Some(committed) = under_way.next().await {
                index = Ok(committed?.index);
            }
            index
        };
        let index = write.await;
        self.0.shared.published.prepare(None);
        if index.is_err() {
            self.give_up(restore).await;
        }
        let index = index?;
        // A new leader in between has ended it.
        if self.0.shared.published.restored.load(Ordering::SeqCst) != restore {
            return Err(ProposeError::Uncertain.into());
        }
        // The log has it all; a snapshot only makes the log short again.
        let raft = self.clone();
        self.0.runtime.tasks.spawn(TaskKind::Background, async move {
            if let Err(error) = raft.snapshot_now().await {
                tracing::warn!(error = &error as &dyn std::error::Error, "cannot write a snapshot after a restore");
            }
        });
        Ok(index)
    }

    /// Tells all servers that no more pieces of a restore will come, so that they make snapshots again. Without a word to them
    /// the next leader's first entry says so.
    async fn give_up(&self, restore: u64) {
        let stored = Piece::last_word(restore).stored(self.0.runtime.clock.now());
        if let Ok(stored) = stored
            && let Ok(answer) = self.hand_in(Proposal::stored(stored.into())).await
        {
            let _no_leader = answer.await;
        }
    }
}
