//! Decodes Raft messages without a server, for fuzz targets.

use crate::wire::{
    AppendResponse, ControlMessage, ControlResponse, Reply, SnapshotChunk, SnapshotChunkResponse, WireVoteRequest,
    WireVoteResponse, read, read_append,
};

/// Tries to decode the bytes as every Raft message. Returns whether any succeeded.
pub fn check_message(bytes: &[u8]) -> bool {
    let is_append = read_append(bytes).is_ok();
    let is_request = read::<WireVoteRequest>(bytes).is_ok()
        || read::<SnapshotChunk>(bytes).is_ok()
        || read::<ControlMessage>(bytes).is_ok();
    let is_response = read::<Reply<AppendResponse>>(bytes).is_ok()
        || read::<Reply<WireVoteResponse>>(bytes).is_ok()
        || read::<Reply<SnapshotChunkResponse>>(bytes).is_ok()
        || read::<Reply<ControlResponse>>(bytes).is_ok();
    is_append || is_request || is_response
}
