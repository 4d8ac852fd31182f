//! Sends a snapshot in chunks over a separate connection, so that it does not delay other Raft messages.
//!
//! The receiver names the offset that it needs, so a broken connection costs one chunk. After the last chunk the sender
//! polls until the receiver has verified and installed the snapshot.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use nomadd_rpc::{Method, RpcError, encode};
use openraft::errors::{NetworkError, StreamingError};
use openraft::raft::SnapshotResponse;

use super::{Peer, PeerError};
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::snapshots::SnapshotFile;
use crate::types::{RaftTypes, Vote};
use crate::wire::{self, MAX_CHUNK_BYTES, SnapshotChunk, SnapshotChunkResponse};

/// The timeout of one chunk.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the receiver to install the snapshot.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(600);

type SendError = StreamingError<RaftTypes>;

fn disk_error(error: &io::Error) -> SendError {
    tracing::error!(%error, "cannot read a snapshot that another server needs");
    StreamingError::Network(NetworkError::new(error))
}

/// Sends a snapshot and waits until it is installed.
pub(super) async fn send(
    peer: &Peer,
    vote: Vote,
    snapshot: SnapshotFile,
) -> Result<SnapshotResponse<RaftTypes>, SendError> {
    let (disk, path) = (Arc::clone(&peer.shared.disk), snapshot.path.clone());
    // The open file stays readable even if a newer snapshot replaces it.
    let opened =
        peer.shared.run_blocking(move || open_snapshot(&*disk, &path)).await.map_err(|error| disk_error(&error))?;
    let (file, size, file_checksum) = opened.map_err(|error| disk_error(&error))?;
    let name = peer.server().name;
    tracing::info!(server = %name, index = snapshot.index(), bytes = size, "sending a snapshot");
    let build_chunk = |offset, data: Vec<u8>| SnapshotChunk {
        header: peer.shared.request_header(peer.id),
        vote: (&vote).into(),
        last_log_id: wire::to_wire_log_id(snapshot.meta.last_log_id),
        size,
        file_checksum,
        offset,
        data_crc: crc32c::crc32c(&data),
        data: nomadd_model::Bytes(data),
    };
    let mut offset = 0;
    let mut data = Vec::new();
    let mut waited = Duration::ZERO;
    let mut backoff = nomadd_runtime::Backoff::new(Duration::from_millis(5), Duration::from_millis(250));
    loop {
        let sent_bytes = data.len() as u64;
        let request = encode(&build_chunk(offset, std::mem::take(&mut data)));
        let rpc_error = |source: RpcError| PeerError::Rpc { id: peer.id, name: name.clone(), source };
        let request = request.map_err(|error| SendError::from(rpc_error(error.into()).to_openraft_error()))?;
        let response: Result<SnapshotChunkResponse, PeerError> =
            peer.request(Method::RaftSnapshot, request, CHUNK_TIMEOUT).await;
        let response = response.map_err(|error| {
            tracing::warn!(error = &error as &dyn std::error::Error, offset, "sending a snapshot was interrupted");
            to_streaming_error(&error)
        })?;
        let remote_vote: Vote = response.vote.into();
        if remote_vote > vote {
            return Ok(SnapshotResponse::new(remote_vote));
        }
        if response.installed {
            tracing::info!(server = %name, index = snapshot.index(), "the snapshot is installed");
            return Ok(SnapshotResponse::new(vote));
        }
        if let Some(reason) = response.error {
            let error = PeerError::Rejected { id: peer.id, name: name.clone(), reason };
            tracing::error!(%error, "a server rejected a snapshot");
            // Wait before openraft retries: the cause is a full disk or corruption.
            tokio::time::sleep(Duration::from_secs(1)).await;
            return Err(to_streaming_error(&error));
        }
        offset = response.next_offset.min(size);
        if offset < size {
            let length = MAX_CHUNK_BYTES.min(usize::try_from(size - offset).unwrap_or(MAX_CHUNK_BYTES));
            let source_file = Arc::clone(&file);
            let result = peer.shared.run_blocking(move || read_chunk(&*source_file, offset, length)).await;
            data = result.map_err(|error| disk_error(&error))?.map_err(|error| disk_error(&error))?;
            waited = Duration::ZERO;
        } else if waited > INSTALL_TIMEOUT {
            return Err(to_streaming_error(&PeerError::TimedOut { id: peer.id, name }));
        } else if sent_bytes == 0 {
            let delay = backoff.next_delay();
            tokio::time::sleep(delay).await;
            waited += delay;
        }
    }
}

fn to_streaming_error(error: &PeerError) -> SendError {
    error.to_openraft_error().into()
}

/// Opens the file and returns it with its length and the trailer's checksum, which identifies it.
fn open_snapshot(disk: &dyn Disk, path: &std::path::Path) -> io::Result<(Arc<dyn DiskFile>, u64, u32)> {
    let file = disk.open(path, OpenMode::Read)?;
    let size = file.length()?;
    let mut checksum = [0; 4];
    file.read_at(&mut checksum, size.saturating_sub(4))?;
    Ok((file, size, u32::from_le_bytes(checksum)))
}

fn read_chunk(file: &dyn DiskFile, offset: u64, length: usize) -> io::Result<Vec<u8>> {
    let mut data = vec![0; length];
    let bytes_read = file.read_at(&mut data, offset)?;
    if bytes_read < length {
        return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the snapshot file is truncated"));
    }
    Ok(data)
}
