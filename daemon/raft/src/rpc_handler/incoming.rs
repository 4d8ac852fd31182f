//! Receives a snapshot from the leader.
//!
//! Chunks are written to a temporary file, which is verified as a whole and then passed to openraft, which renames it
//! into place (`Snapshots::adopt`). A new transfer replaces an unfinished one.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nomadd_runtime::TaskKind;
use openraft::async_runtime::WatchReceiver as _;
use openraft::storage::Snapshot;
use tokio::sync::Mutex;

use crate::disk::{DiskFile, Open};
use crate::shared::{Core, NodeShared};
use crate::snapshots::{self, SnapshotFile};
use crate::space::Size;
use crate::types::Vote;
use crate::wire::{Reply, SnapshotChunk, SnapshotChunkResponse, WireId};

/// The snapshot being received.
#[derive(Debug, Default)]
pub(crate) struct Incoming(Mutex<Option<Part>>);

#[derive(Debug)]
struct Part {
    key: (Option<WireId>, u64, u32),
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    have: u64,
    end: Arc<Mutex<End>>,
}

#[derive(Debug, Default)]
enum End {
    #[default]
    Receiving,
    Installing,
    Installed,
    Failed(String),
}

/// Stores a chunk and returns the offset that is needed next.
pub(super) async fn receive_chunk(
    shared: &Arc<NodeShared>,
    core: &Arc<Core>,
    wire_request: SnapshotChunk,
) -> Reply<SnapshotChunkResponse> {
    let ours = core.raft.metrics().borrow_watched().vote;
    let theirs: Vote = wire_request.vote.into();
    let answer = |want| SnapshotChunkResponse { vote: (&ours).into(), want, ..SnapshotChunkResponse::default() };
    let failed = |reason: String| Reply::Yes(SnapshotChunkResponse { failed: Some(reason), ..answer(0) });
    if theirs < ours {
        return Reply::Yes(answer(0));
    }
    shared.note_contact(tokio::time::Instant::now());
    let answer = |want| SnapshotChunkResponse { vote: (&theirs).into(), want, ..SnapshotChunkResponse::default() };
    if crc32c::crc32c(&wire_request.data.0) != wire_request.crc {
        return failed("checksum mismatch in a snapshot chunk: is the network corrupting data?".to_owned());
    }
    if wire_request.size > shared.limits.restore {
        let (size, max) = (Size(wire_request.size), Size(shared.limits.restore));
        return failed(format!("the snapshot is {size}, but this server accepts at most {max}"));
    }
    let mut incoming = shared.incoming.0.lock().await;
    let key = (wire_request.last, wire_request.size, wire_request.checksum);
    let known = match incoming.as_ref().filter(|part| part.key == key) {
        None => false,
        // A failed transfer restarts when the leader restarts it.
        Some(part) => {
            !(matches!(*part.end.lock().await, End::Failed(_))
                && wire_request.offset == 0
                && wire_request.data.0.is_empty())
        }
    };
    if !known {
        // All transfers use the same temporary file.
        if let Some(part) = incoming.as_ref()
            && matches!(*part.end.lock().await, End::Installing)
        {
            return failed("another snapshot is being installed there; this one will be sent again".to_owned());
        }
        *incoming = None;
        let free = shared.disk.free(shared.snapshots.directory()).unwrap_or(u64::MAX);
        let needed = wire_request.size.saturating_add(shared.limits.free);
        if free < needed {
            return failed(format!(
                "no space for the snapshot in {}: {} free, {} needed; free some space on that file system, then it is sent again",
                shared.snapshots.directory().display(),
                Size(free),
                Size(needed)
            ));
        }
        let path = shared.snapshots.directory().join("incoming.tmp");
        let (disk, at) = (Arc::clone(&shared.disk), path.clone());
        match shared.blocking(move || disk.open(&at, Open::Create)).await.and_then(|opened| opened) {
            Ok(file) => *incoming = Some(Part { key, path, file, have: 0, end: Arc::default() }),
            Err(error) => return failed(format!("the snapshot cannot be written to {}: {error}", path.display())),
        }
    }
    let Some(part) = incoming.as_mut() else { return Reply::Yes(answer(0)) };
    let data = wire_request.data.0;
    if !data.is_empty() && wire_request.offset == part.have && part.have + data.len() as u64 <= wire_request.size {
        let (file, offset, length) = (Arc::clone(&part.file), part.have, data.len() as u64);
        if let Err(error) = shared.blocking(move || file.write_at(&data, offset)).await.and_then(|written| written) {
            let path = part.path.display().to_string();
            *incoming = None;
            return failed(format!("the snapshot cannot be written to {path}: {error}"));
        }
        part.have += length;
    }
    let mut end = part.end.lock().await;
    if part.have == wire_request.size && matches!(*end, End::Receiving) {
        *end = End::Installing;
        let (shared, core, reported) = (Arc::clone(shared), Arc::clone(core), Arc::clone(&part.end));
        let (file, path, size) = (Arc::clone(&part.file), part.path.clone(), part.have);
        let tasks = shared.runtime.tasks.clone();
        let installing = async move {
            let result = install(&shared, &core, theirs, file, path, size).await;
            if let Err(reason) = &result {
                tracing::error!(%reason, "cannot install the leader's snapshot");
            }
            *reported.lock().await = result.map_or_else(End::Failed, |()| End::Installed);
        };
        tasks.spawn(TaskKind::Background, installing);
    }
    let mut answer = answer(part.have);
    match &*end {
        End::Receiving | End::Installing => {}
        End::Installed => answer.installed = true,
        End::Failed(reason) => answer.failed = Some(reason.clone()),
    }
    Reply::Yes(answer)
}

async fn install(
    shared: &NodeShared,
    core: &Core,
    vote: Vote,
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    size: u64,
) -> Result<(), String> {
    let checked = shared.blocking(move || -> Result<_, String> {
        file.sync().map_err(|error: io::Error| format!("cannot sync it to disk: {error}"))?;
        snapshots::check(file).map_err(|error| nomadd_text::error_chain(&error))
    });
    let meta = checked.await.map_err(|error| error.to_string())??;
    tracing::info!(index = meta.last_log_id.map_or(0, |id| id.index), bytes = size, "installing the leader's snapshot");
    let snapshot = Snapshot { meta: meta.clone(), snapshot: SnapshotFile { meta, path: path.clone(), size } };
    core.raft.install_full_snapshot(vote, snapshot).await.map_err(|error| error.to_string())?;
    // openraft ignores a snapshot that is older than its state, which leaves the file behind.
    let disk = Arc::clone(&shared.disk);
    let _adopted_or_removed = shared.blocking(move || disk.remove(&path)).await;
    Ok(())
}
