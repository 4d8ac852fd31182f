//! Receives a snapshot from the leader.
//!
//! Chunks are written to a temporary file, which is verified as a whole and then passed to openraft, which renames it
//! into place (`Snapshots::move_into_place`). A new transfer replaces an unfinished one.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nomadd_runtime::TaskKind;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::Snapshot;
use tokio::sync::Mutex;

use crate::disk::{DiskFile, OpenMode};
use crate::disk_space::ByteSize;
use crate::shared::{Core, NodeShared};
use crate::snapshots::{self, SnapshotFile};
use crate::types::Vote;
use crate::wire::{Reply, SnapshotChunk, SnapshotChunkResponse, WireLogId};

/// The snapshot being received.
#[derive(Debug, Default)]
pub(crate) struct IncomingSnapshot(Mutex<Option<Transfer>>);

#[derive(Debug)]
struct Transfer {
    snapshot_identity: (Option<WireLogId>, u64, u32),
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    received_bytes: u64,
    state: Arc<Mutex<TransferState>>,
}

#[derive(Debug, Default)]
enum TransferState {
    #[default]
    Receiving,
    Installing,
    Installed,
    Failed(String),
}

/// Stores a chunk and returns the offset that is needed next. `core` is the running openraft instance with its log.
pub(super) async fn receive_chunk(
    shared: &Arc<NodeShared>,
    core: &Arc<Core>,
    chunk: SnapshotChunk,
) -> Reply<SnapshotChunkResponse> {
    let local_vote = core.raft.metrics().borrow_watched().vote;
    let leader_vote: Vote = chunk.vote.into();
    let response = |next_offset| SnapshotChunkResponse {
        vote: (&local_vote).into(),
        next_offset,
        ..SnapshotChunkResponse::default()
    };
    let failure_reply = |reason: String| Reply::Accepted(SnapshotChunkResponse { error: Some(reason), ..response(0) });
    if leader_vote < local_vote {
        return Reply::Accepted(response(0));
    }
    shared.record_leader_contact(tokio::time::Instant::now());
    let response = |next_offset| SnapshotChunkResponse {
        vote: (&leader_vote).into(),
        next_offset,
        ..SnapshotChunkResponse::default()
    };
    if crc32c::crc32c(&chunk.data.0) != chunk.data_crc {
        return failure_reply("checksum mismatch in a snapshot chunk: is the network corrupting data?".to_owned());
    }
    if chunk.size > shared.limits.max_restore_bytes {
        let (size, max) = (ByteSize(chunk.size), ByteSize(shared.limits.max_restore_bytes));
        return failure_reply(format!("the snapshot is {size}, but this server accepts at most {max}"));
    }
    let mut incoming = shared.incoming_snapshot.0.lock().await;
    let snapshot_identity = (chunk.last_log_id, chunk.size, chunk.file_checksum);
    let is_same_transfer = match incoming.as_ref().filter(|transfer| transfer.snapshot_identity == snapshot_identity) {
        None => false,
        // A failed transfer restarts when the leader restarts it.
        Some(transfer) => {
            !(matches!(*transfer.state.lock().await, TransferState::Failed(_))
                && chunk.offset == 0
                && chunk.data.0.is_empty())
        }
    };
    if !is_same_transfer {
        // All transfers use the same temporary file.
        if let Some(transfer) = incoming.as_ref()
            && matches!(*transfer.state.lock().await, TransferState::Installing)
        {
            return failure_reply("another snapshot is being installed there; this one will be sent again".to_owned());
        }
        *incoming = None;
        let free = shared.disk.free_bytes(shared.snapshots.directory()).unwrap_or(u64::MAX);
        let needed = chunk.size.saturating_add(shared.limits.min_free_bytes);
        if free < needed {
            return failure_reply(format!(
                "no space for the snapshot in {}: {} free, {} needed; free some space on that file system, then it is sent again",
                shared.snapshots.directory().display(),
                ByteSize(free),
                ByteSize(needed)
            ));
        }
        let path = shared.snapshots.directory().join("incoming.tmp");
        let (disk, file_path) = (Arc::clone(&shared.disk), path.clone());
        match shared.run_blocking(move || disk.open(&file_path, OpenMode::Create)).await.and_then(|opened| opened) {
            Ok(file) => {
                *incoming = Some(Transfer { snapshot_identity, path, file, received_bytes: 0, state: Arc::default() })
            }
            Err(error) => {
                return failure_reply(format!("the snapshot cannot be written to {}: {error}", path.display()));
            }
        }
    }
    let Some(transfer) = incoming.as_mut() else { return Reply::Accepted(response(0)) };
    let data = chunk.data.0;
    if !data.is_empty()
        && chunk.offset == transfer.received_bytes
        && transfer.received_bytes + data.len() as u64 <= chunk.size
    {
        let (file, offset, length) = (Arc::clone(&transfer.file), transfer.received_bytes, data.len() as u64);
        if let Err(error) = shared.run_blocking(move || file.write_at(&data, offset)).await.and_then(|written| written)
        {
            let path = transfer.path.display().to_string();
            *incoming = None;
            return failure_reply(format!("the snapshot cannot be written to {path}: {error}"));
        }
        transfer.received_bytes += length;
    }
    let mut state = transfer.state.lock().await;
    if transfer.received_bytes == chunk.size && matches!(*state, TransferState::Receiving) {
        *state = TransferState::Installing;
        let (shared, core, shared_state) = (Arc::clone(shared), Arc::clone(core), Arc::clone(&transfer.state));
        let (file, path, size) = (Arc::clone(&transfer.file), transfer.path.clone(), transfer.received_bytes);
        let tasks = shared.runtime.tasks.clone();
        let installing = async move {
            let result = install(&shared, &core, leader_vote, file, path, size).await;
            if let Err(reason) = &result {
                tracing::error!(%reason, "cannot install the leader's snapshot");
            }
            *shared_state.lock().await = result.map_or_else(TransferState::Failed, |()| TransferState::Installed);
        };
        tasks.spawn(TaskKind::Background, installing);
    }
    let mut progress = response(transfer.received_bytes);
    match &*state {
        TransferState::Receiving | TransferState::Installing => {}
        TransferState::Installed => progress.installed = true,
        TransferState::Failed(reason) => progress.error = Some(reason.clone()),
    }
    Reply::Accepted(progress)
}

async fn install(
    shared: &NodeShared,
    core: &Core,
    vote: Vote,
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    size: u64,
) -> Result<(), String> {
    let verification = shared.run_blocking(move || -> Result<_, String> {
        file.sync().map_err(|error: io::Error| format!("cannot sync it to disk: {error}"))?;
        snapshots::verify(file).map_err(|error| nomadd_text::error_chain(&error))
    });
    let meta = verification.await.map_err(|error| error.to_string())??;
    tracing::info!(index = meta.last_log_id.map_or(0, |id| id.index), bytes = size, "installing the leader's snapshot");
    let snapshot = Snapshot { meta: meta.clone(), snapshot: SnapshotFile { meta, path: path.clone(), size } };
    core.raft.install_full_snapshot(vote, snapshot).await.map_err(|error| error.to_string())?;
    // openraft ignores a snapshot that is older than its state, which leaves the file behind.
    let disk = Arc::clone(&shared.disk);
    let _best_effort = shared.run_blocking(move || disk.remove(&path)).await;
    Ok(())
}
