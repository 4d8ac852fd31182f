//! Restores a snapshot: directly on a single server, or through the log in a cluster. `restore.rs` applies the chunks.
//! `Raft::core` returns the running openraft instance, or the reason why there is none.

use std::io::Read;
use std::sync::atomic::Ordering;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesOrdered;
use nomadd_runtime::TaskKind;
use nomadd_state::State;
use tokio::sync::oneshot;

use super::{MAX_ATTEMPTS, Raft};
use crate::archive;
use crate::disk_space::WritePriority;
use crate::error::{ProposeError, SnapshotError};
use crate::node::NodeRequest;
use crate::restore::{self, RestoreChunk};
use crate::types::Proposal;

/// How many chunks are in flight at once.
const MAX_IN_FLIGHT: usize = 8;

/// A reader that keeps a copy of what it reads. A snapshot needs a fifteenth of the memory of its state, and invalid
/// input is rejected early.
struct TeeReader<R> {
    inner: R,
    copy: Vec<u8>,
}

impl<R: Read> Read for TeeReader<R> {
    fn read(&mut self, buf: &mut [u8]) -> std::io::Result<usize> {
        let count = self.inner.read(buf)?;
        self.copy.extend_from_slice(&buf[..count]);
        Ok(count)
    }
}

impl Raft {
    /// Verifies a whole snapshot and then replaces the cluster's state with it. Returns the index of the restored
    /// state. Concurrent writes are rejected.
    pub async fn snapshot_restore(&self, reader: impl Read + Send + 'static) -> Result<u64, SnapshotError> {
        self.snapshot_restore_checked(reader, |_| Ok(())).await
    }

    /// Like `snapshot_restore`, but `check` sees the snapshot's state first and may reject it with a reason.
    pub async fn snapshot_restore_checked(
        &self,
        reader: impl Read + Send + 'static,
        check: impl FnOnce(&State) -> Result<(), String> + Send,
    ) -> Result<u64, SnapshotError> {
        if !self.is_leader() {
            self.core()?;
            return Err(ProposeError::NotLeader { leader: None }.into());
        }
        // A restore must not introduce a command set (a numbered group of Raft commands) that some server cannot apply.
        let (max, supported) = (self.0.limits.max_restore_bytes, self.state().command_set());
        let mut reader = TeeReader { inner: std::io::BufReader::new(reader), copy: Vec::new() };
        let decoded = self.0.runtime.blocking_pool.run(move || {
            let (_, state) = archive::read(&mut reader, max, supported)?;
            match reader.read(&mut [0]) {
                Ok(0) => Ok((reader.copy, state)),
                Ok(_) => Err(SnapshotError::Damaged("it has trailing data".to_owned())),
                Err(source) => Err(SnapshotError::Io { operation: "read the snapshot", source }),
            }
        });
        let decoded = decoded.await;
        let (snapshot_bytes, state) = decoded.map_err(|error| SnapshotError::Interrupted(error.to_string()))??;
        check(&state).map_err(SnapshotError::Rejected)?;
        if self.configuration().members.len() > 1 {
            // Run in a tokio task, so that the restore completes even if the caller disconnects.
            let (raft, (done, result)) = (self.clone(), oneshot::channel());
            self.0.runtime.tasks.spawn(TaskKind::Background, async move {
                let _ignored = done.send(raft.restore_through_log(&snapshot_bytes, state).await);
            });
            return result.await.map_err(|_| ProposeError::Stopped)?;
        }
        drop(snapshot_bytes);
        let state = Box::new(state);
        self.request(|done| NodeRequest::Restore { state, done }).await?
    }

    /// Restores on all servers by replicating the snapshot through the log. `state` is its decoded content.
    async fn restore_through_log(&self, snapshot_bytes: &[u8], state: State) -> Result<u64, SnapshotError> {
        let _guard = self.0.restore_lock.lock().await;
        for _ in 0..MAX_ATTEMPTS {
            match self.propose_chunks(snapshot_bytes, state.clone()).await {
                // Retry as for any write. The chunks after a rejected one are ignored, so resend them all.
                Err(SnapshotError::Propose(ProposeError::NoQuorum)) if self.is_leader() => {
                    self.read_barrier().await?;
                }
                other => return other,
            }
        }
        Err(ProposeError::NoQuorum.into())
    }

    /// Proposes the chunks of a restore. `state` is their decoded content, which is kept so that this server need not
    /// decode them again.
    async fn propose_chunks(&self, snapshot_bytes: &[u8], state: State) -> Result<u64, SnapshotError> {
        let restore_id = self.0.runtime.random.next_u64();
        self.0.shared.published_state.set_decoded_restore_state(Some((restore_id, state)));
        let write = async {
            // Keep few enough chunks in flight that other writes can interleave, but several so that they share a disk
            // sync.
            let mut in_flight = FuturesOrdered::new();
            let mut index = Err(SnapshotError::from(ProposeError::Uncertain));
            for chunk in restore::split_into_chunks(restore_id, snapshot_bytes) {
                let now = self.0.runtime.clock.now();
                self.0.free_space_monitor.require_space(WritePriority::Normal, now)?;
                let encoded = chunk.encode(now);
                let encoded = encoded.map_err(|error| ProposeError::Encode { reason: error.to_string().into() })?;
                in_flight.push_back(self.submit(Proposal::from_encoded(encoded.into())).await?);
                if in_flight.len() == MAX_IN_FLIGHT
                    && let Some(committed) = in_flight.next().await
                {
                    index = Ok(committed?.index);
                }
            }
            while let Some(committed) = in_flight.next().await {
                index = Ok(committed?.index);
            }
            index
        };
        let index = write.await;
        self.0.shared.published_state.set_decoded_restore_state(None);
        if index.is_err() {
            self.abort_restore(restore_id).await;
        }
        let index = index?;
        // A leader change aborted the restore.
        if self.0.shared.published_state.last_restore_id.load(Ordering::SeqCst) != restore_id {
            return Err(ProposeError::Uncertain.into());
        }
        // The restore is already durable in the log. This snapshot only compacts it.
        let raft = self.clone();
        self.0.runtime.tasks.spawn(TaskKind::Background, async move {
            if let Err(error) = raft.snapshot_now().await {
                tracing::warn!(error = &error as &dyn std::error::Error, "cannot write a snapshot after a restore");
            }
        });
        Ok(index)
    }

    /// Notifies all servers that a restore is aborted, so that they resume taking snapshots. If this fails, the next
    /// leader's first entry has the same effect.
    async fn abort_restore(&self, restore_id: u64) {
        let encoded = RestoreChunk::abort_marker(restore_id).encode(self.0.runtime.clock.now());
        if let Ok(encoded) = encoded
            && let Ok(response) = self.submit(Proposal::from_encoded(encoded.into())).await
        {
            let _ignored = response.await;
        }
    }
}
