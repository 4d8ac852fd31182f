//! Decodes Raft messages without a server, for fuzz targets.

use crate::wire::{
    AppendResponse, ControlMessage, ControlResponse, Reply, SnapshotChunk, SnapshotChunkResponse, WireVoteRequest,
    WireVoteResponse, decode_append, decode_message,
};

/// Tries to decode the bytes as every Raft message. Returns whether any succeeded.
pub fn fuzz_message(bytes: &[u8]) -> bool {
    let is_append = decode_append(bytes).is_ok();
    let is_request = decode_message::<WireVoteRequest>(bytes).is_ok()
        || decode_message::<SnapshotChunk>(bytes).is_ok()
        || decode_message::<ControlMessage>(bytes).is_ok();
    let is_response = decode_message::<Reply<AppendResponse>>(bytes).is_ok()
        || decode_message::<Reply<WireVoteResponse>>(bytes).is_ok()
        || decode_message::<Reply<SnapshotChunkResponse>>(bytes).is_ok()
        || decode_message::<Reply<ControlResponse>>(bytes).is_ok();
    is_append || is_request || is_response
}
