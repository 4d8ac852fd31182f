//! Applies a snapshot restore in a cluster. The snapshot is replicated through the Raft log in chunks, and the last
//! chunk replaces the state at the same index on every server.
//!
//! Chunks are collected in a temporary file that is not needed after a crash: no snapshot is taken during a restore, so
//! they are replayed from the log. A new leader's first entry aborts an unfinished restore. A single server replaces
//! its state without the log (`node/compact.rs`).

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nomadd_model::Time;
use nomadd_state::{CommandSet, State};
use serde::{Deserialize, Serialize};

use crate::archive;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::SnapshotError;
use crate::snapshots::{FileReader, Snapshots};

/// Marks a chunk where a command's encoding would start. MessagePack never uses this byte, so an older release halts
/// instead of skipping the entry.
const CHUNK_MARKER: u8 = 0xc1;
/// Bytes of the snapshot in one entry.
const CHUNK_SIZE: usize = 512 << 10;

/// One entry of a restore.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct RestoreChunk {
    /// The id of the restore.
    #[serde(rename = "restore")]
    restore_id: u64,
    offset: u64,
    data: nomadd_model::Bytes,
    /// The snapshot's total size. Set only on the last chunk.
    #[serde(default)]
    #[serde(rename = "whole")]
    total_size: Option<u64>,
}

impl RestoreChunk {
    /// Decodes a chunk from a stored entry, which starts with an 8-byte timestamp. Returns `None` for an ordinary
    /// command.
    pub(crate) fn decode(stored: &[u8]) -> Result<Option<Self>, String> {
        let Some((_, rest)) = stored.split_first_chunk::<8>() else { return Ok(None) };
        let Some((&CHUNK_MARKER, rest)) = rest.split_first() else { return Ok(None) };
        rmp_serde::from_slice(rest).map(Some).map_err(|error| error.to_string())
    }

    /// A chunk with an impossible offset, which aborts the restore on every server.
    pub(crate) fn abort_marker(restore_id: u64) -> Self {
        Self { restore_id, offset: u64::MAX, ..Self::default() }
    }

    /// Encodes the chunk as a log entry.
    pub(crate) fn encode(&self, now: Time) -> Result<Vec<u8>, rmp_serde::encode::Error> {
        let mut stored = Vec::with_capacity(self.data.0.len() + 64);
        stored.extend_from_slice(&now.0.to_le_bytes());
        stored.push(CHUNK_MARKER);
        rmp_serde::encode::write_named(&mut stored, self)?;
        Ok(stored)
    }
}

/// The result of applying a chunk.
pub(crate) enum ChunkOutcome {
    /// Its restore has already ended, or this chunk aborted it.
    Aborted,
    /// More chunks are needed.
    Incomplete,
    /// The restore is complete.
    Complete { restore_id: u64, state: Box<State> },
}

/// An error applying an entry.
#[derive(Debug)]
pub(crate) enum ApplyError {
    /// The disk is full or failed. The entry can be retried.
    Disk(String),
    /// This release cannot decode the entry.
    Unreadable(String),
}

/// Collects the chunks of the restore in progress: `in_flight` is its id, next offset and file. `command_set` is the
/// newest numbered group of Raft commands that this server can apply.
pub(crate) struct RestoreSpool {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    command_set: CommandSet,
    in_flight: Option<(u64, u64, Arc<dyn DiskFile>)>,
}

impl RestoreSpool {
    pub(crate) fn new(snapshots: &Snapshots) -> Self {
        let path = snapshots.directory().join("restore.tmp");
        Self { disk: Arc::clone(snapshots.disk()), path, command_set: snapshots.command_set(), in_flight: None }
    }

    /// Discards the collected chunks.
    pub(crate) fn clear(&mut self) {
        if self.in_flight.take().is_some()
            && let Err(error) = self.disk.remove(&self.path)
        {
            tracing::warn!(%error, path = %self.path.display(), "cannot remove the temporary file of a restore");
        }
    }

    /// Whether a restore is in progress.
    pub(crate) const fn is_in_progress(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Applies a chunk. On the proposing server the callback supplies the already decoded state for a restore id. The
    /// last chunk, or an out-of-sequence one, ends the restore.
    pub(crate) fn apply_chunk(
        &mut self,
        chunk: RestoreChunk,
        take_decoded_state: impl FnOnce(u64) -> Option<State>,
    ) -> Result<ChunkOutcome, ApplyError> {
        let outcome = self.write_chunk(chunk, take_decoded_state)?;
        if !matches!(outcome, ChunkOutcome::Incomplete) {
            self.clear();
        }
        Ok(outcome)
    }

    fn write_chunk(
        &mut self,
        chunk: RestoreChunk,
        take_decoded_state: impl FnOnce(u64) -> Option<State>,
    ) -> Result<ChunkOutcome, ApplyError> {
        let disk_error = |error: io::Error| {
            let path = self.path.display();
            ApplyError::Disk(format!(
                "cannot write the snapshot being restored to {path}: {error}; free some space on that file system"
            ))
        };
        if chunk.offset == 0 && !chunk.data.0.is_empty() {
            let file = self.disk.open(&self.path, OpenMode::Create).map_err(disk_error)?;
            self.in_flight = Some((chunk.restore_id, 0, file));
        }
        let Some((restore_id, next_offset, file)) = &mut self.in_flight else { return Ok(ChunkOutcome::Aborted) };
        if *restore_id != chunk.restore_id || *next_offset != chunk.offset {
            return Ok(ChunkOutcome::Aborted);
        }
        file.write_at(&chunk.data.0, chunk.offset).map_err(disk_error)?;
        let end = chunk.offset + chunk.data.0.len() as u64;
        match chunk.total_size {
            None => {
                *next_offset = end;
                Ok(ChunkOutcome::Incomplete)
            }
            // Do not advance `next_offset` here, so that this chunk can be applied again after a disk failure.
            Some(total_size) if total_size == end => {
                let state = match take_decoded_state(chunk.restore_id) {
                    Some(state) => state,
                    None => {
                        let read = archive::read(&mut FileReader::new(Arc::clone(file)), u64::MAX, self.command_set);
                        let to_apply_error = |error| match error {
                            SnapshotError::Io { source, .. } => disk_error(source),
                            error => ApplyError::Unreadable(nomadd_text::error_chain(&error)),
                        };
                        read.map_err(to_apply_error)?.1
                    }
                };
                Ok(ChunkOutcome::Complete { restore_id: chunk.restore_id, state: Box::new(state) })
            }
            Some(total_size) => {
                Err(ApplyError::Unreadable(format!("a restore ends after {end} of {total_size} bytes")))
            }
        }
    }
}

/// Splits a snapshot file into chunks. Encoding its state again would take a third longer.
pub(crate) fn split_into_chunks(restore_id: u64, snapshot: &[u8]) -> impl Iterator<Item = RestoreChunk> {
    snapshot.chunks(CHUNK_SIZE).enumerate().map(move |(index, data)| {
        let offset = index * CHUNK_SIZE;
        let total_size = (offset + data.len() == snapshot.len()).then_some(snapshot.len() as u64);
        RestoreChunk { restore_id, offset: offset as u64, data: nomadd_model::Bytes(data.to_vec()), total_size }
    })
}
