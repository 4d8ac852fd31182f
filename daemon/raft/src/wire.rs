//! The Raft RPC messages: MessagePack with field names after a format byte (`nomadd_rpc::encode`), so that consecutive
//! releases interoperate. Entries are sent in their on-disk encoding.
//!
//! Every request names its sender and recipient, and every reply may be a rejection. `network.rs` sends requests and
//! `rpc_handler.rs` handles them.

use bytes::Bytes;
use nomadd_rpc::{CodecError, RpcError, decode, encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::log::record;
use crate::membership::ServerId;
use crate::types::{Entry, LogId, Vote, log_id};

/// The maximum bytes of entries in one append, unless a single entry is larger.
pub(crate) const MAX_APPEND_BYTES: u64 = 1 << 20;
/// The maximum bytes of a snapshot in one message.
pub(crate) const MAX_CHUNK_BYTES: usize = 1 << 20;

/// The header of every request: sender and recipient.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Header {
    pub(crate) from: ServerId,
    pub(crate) to: ServerId,
    /// The sender's name and address, from its own configuration.
    #[serde(default)]
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) address: String,
    /// A random number per run of the sender, which distinguishes two processes with the same id.
    #[serde(default)]
    pub(crate) instance: u64,
    /// The index of the sender's latest membership.
    #[serde(default)]
    #[serde(rename = "membership")]
    pub(crate) membership_index: Option<u64>,
}

/// A vote on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireVote {
    term: u64,
    server: ServerId,
    committed: bool,
}
impl From<&Vote> for WireVote {
    fn from(vote: &Vote) -> Self {
        Self { term: vote.leader_id.term, server: vote.leader_id.voted_for, committed: vote.committed }
    }
}
impl From<WireVote> for Vote {
    fn from(vote: WireVote) -> Self {
        if vote.committed { Self::new_committed(vote.term, vote.server) } else { Self::new(vote.term, vote.server) }
    }
}

/// The id of a log entry on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WireLogId {
    term: u64,
    index: u64,
}
impl From<LogId> for WireLogId {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, index: id.index }
    }
}
impl From<WireLogId> for LogId {
    fn from(id: WireLogId) -> Self {
        log_id(id.term, id.index)
    }
}
pub(crate) fn to_wire_log_id(id: Option<LogId>) -> Option<WireLogId> {
    id.map(WireLogId::from)
}
pub(crate) fn from_wire_log_id(id: Option<WireLogId>) -> Option<LogId> {
    id.map(LogId::from)
}

/// The header that precedes the entries of an append.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct AppendHeader {
    #[serde(rename = "head")]
    pub(crate) header: Header,
    /// The id of this append's pipeline, a series of appends that are in flight at once and handled in order;
    /// `sequence` is its position there. 0 means no pipeline and no order.
    #[serde(default)]
    pub(crate) stream: u64,
    #[serde(default)]
    #[serde(rename = "place")]
    pub(crate) sequence: u64,
    pub(crate) vote: WireVote,
    #[serde(default)]
    #[serde(rename = "previous")]
    pub(crate) prev_log_id: Option<WireLogId>,
    #[serde(default)]
    #[serde(rename = "committed")]
    pub(crate) leader_commit: Option<WireLogId>,
}

/// The result of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum AppendResponse {
    /// All entries are durable.
    #[serde(rename = "Done")]
    Success,
    /// The preceding entry is missing or differs.
    Conflict,
    /// There is a newer leader.
    #[serde(rename = "Newer")]
    HigherVote(WireVote),
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WireVoteRequest {
    #[serde(rename = "head")]
    pub(crate) header: Header,
    pub(crate) vote: WireVote,
    #[serde(default)]
    #[serde(rename = "last")]
    pub(crate) last_log_id: Option<WireLogId>,
    #[serde(default)]
    #[serde(rename = "transfer")]
    pub(crate) is_leadership_transfer: bool,
}
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WireVoteResponse {
    pub(crate) vote: WireVote,
    pub(crate) granted: bool,
    #[serde(default)]
    #[serde(rename = "last")]
    pub(crate) last_log_id: Option<WireLogId>,
}

/// A chunk of a snapshot. An empty chunk polls for progress.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SnapshotChunk {
    #[serde(rename = "head")]
    pub(crate) header: Header,
    pub(crate) vote: WireVote,
    #[serde(default)]
    #[serde(rename = "last")]
    pub(crate) last_log_id: Option<WireLogId>,
    /// The snapshot's total size in bytes.
    pub(crate) size: u64,
    /// The CRC-32C of the whole snapshot.
    #[serde(rename = "checksum")]
    pub(crate) file_checksum: u32,
    pub(crate) offset: u64,
    #[serde(default)]
    pub(crate) data: nomadd_model::Bytes,
    /// CRC-32C of `data`.
    #[serde(default)]
    #[serde(rename = "crc")]
    pub(crate) data_crc: u32,
}
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SnapshotChunkResponse {
    pub(crate) vote: WireVote,
    /// The offset that the receiver needs next.
    #[serde(rename = "want")]
    pub(crate) next_offset: u64,
    /// Whether it is installed.
    #[serde(default)]
    pub(crate) installed: bool,
    /// Why the transfer or installation failed.
    #[serde(default)]
    #[serde(rename = "failed")]
    pub(crate) error: Option<String>,
}

/// The control messages, sent as `RaftControl`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum ControlMessage {
    /// The leader transfers leadership to a server.
    #[serde(rename = "Lead")]
    TransferLeader {
        #[serde(rename = "head")]
        header: Header,
        vote: WireVote,
        to: ServerId,
        #[serde(rename = "last")]
        last_log_id: Option<WireLogId>,
    },
    /// Asks a server to identify itself. The header's `to` is ignored.
    #[serde(rename = "Who")]
    Identify {
        #[serde(rename = "head")]
        header: Header,
    },
    /// Tells a server that it is excluded (must take no part in Raft), and why.
    #[serde(rename = "Out")]
    Exclude {
        #[serde(rename = "head")]
        header: Header,
        #[serde(rename = "refusal")]
        rejection: Rejection,
    },
}
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ControlResponse {
    pub(crate) id: ServerId,
    #[serde(default)]
    pub(crate) name: String,
    #[serde(default)]
    pub(crate) instance: u64,
    /// Its last entry.
    #[serde(default)]
    #[serde(rename = "last")]
    pub(crate) last_log_id: Option<WireLogId>,
    /// Why it is excluded, if it is.
    #[serde(default)]
    #[serde(rename = "refused")]
    pub(crate) exclusion: Option<String>,
    /// Why a requested leadership transfer failed.
    #[serde(default)]
    #[serde(rename = "reason")]
    pub(crate) transfer_error: Option<String>,
}

/// Why a request is rejected or a server is excluded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum RejectReason {
    /// It is not a member: it was removed, or has another member's name or address. It may join later with its data.
    Removed,
    /// It has lost acknowledged entries.
    #[serde(rename = "Lost")]
    LostLog,
    /// Another process has the same id.
    #[serde(rename = "Cloned")]
    DuplicateId,
    /// The request was meant for another server.
    #[serde(rename = "Stranger")]
    WrongServer,
    /// It is temporarily unavailable.
    #[serde(rename = "Away")]
    Unavailable,
}
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Rejection {
    #[serde(rename = "why")]
    pub(crate) reason: RejectReason,
    /// The message for the operator.
    #[serde(rename = "text")]
    pub(crate) message: String,
}

/// A response or a rejection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply<T> {
    #[serde(rename = "Yes")]
    Accepted(T),
    #[serde(rename = "No")]
    Rejected(Rejection),
}

/// Encodes an append: the length-prefixed header, then each entry with a length prefix.
pub(crate) fn write_append(header: &AppendHeader, entries: &[Entry]) -> Result<Vec<u8>, RpcError> {
    let codec_error = |error| RpcError::Codec(CodecError::Encode(error));
    let header = encode(header)?;
    let mut encoded_entries = Vec::with_capacity(entries.len());
    let mut size = 4 + header.len();
    for entry in entries {
        let encoded = record::encode_entry(entry).map_err(codec_error)?;
        size += 4 + encoded.header.len() + encoded.payload.len();
        encoded_entries.push(encoded);
    }
    let mut bytes = Vec::with_capacity(size);
    bytes.extend_from_slice(&(header.len() as u32).to_le_bytes());
    bytes.extend_from_slice(&header);
    for encoded in encoded_entries {
        bytes.extend_from_slice(&((encoded.header.len() + encoded.payload.len()) as u32).to_le_bytes());
        bytes.extend_from_slice(&encoded.header);
        bytes.extend_from_slice(&encoded.payload);
    }
    Ok(bytes)
}

/// Decodes an append.
pub(crate) fn decode_append(request: &[u8]) -> Result<(AppendHeader, Vec<Entry>), String> {
    let truncated = || "the append request is truncated".to_owned();
    let (length, rest) = request.split_first_chunk::<4>().ok_or_else(truncated)?;
    let (header, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(truncated)?;
    let header: AppendHeader = decode(header).map_err(|error| error.to_string())?;
    // One copy for all entries, which then share it.
    let mut rest = Bytes::copy_from_slice(rest);
    let mut entries: Vec<Entry> = Vec::new();
    while !rest.is_empty() {
        let length = rest.split_first_chunk::<4>().ok_or_else(truncated)?.0;
        let length = u32::from_le_bytes(*length) as usize;
        if rest.len() - 4 < length {
            return Err(truncated());
        }
        let mut body = rest.split_to(4 + length);
        let entry = record::decode_entry_zero_copy(&body.split_off(4))?;
        let expected = entries.last().map(|previous| previous.log_id.index + 1);
        if expected.is_some_and(|expected| expected != entry.log_id.index) {
            return Err(format!("entry {} of the append is out of order", entry.log_id.index));
        }
        entries.push(entry);
    }
    Ok((header, entries))
}

/// Reads any other request.
pub(crate) fn decode_message<T: DeserializeOwned>(request: &[u8]) -> Result<T, RpcError> {
    Ok(decode(request)?)
}

#[cfg(test)]
mod tests {
    use openraft::EntryPayload;

    use super::*;
    use crate::types::Proposal;

    #[test]
    fn append_round_trips_and_malformed_input_is_rejected() {
        let entry = |index| Entry {
            log_id: log_id(3, index),
            payload: EntryPayload::Normal(Proposal::from_encoded(Bytes::from(vec![7; index as usize]))),
        };
        let header =
            AppendHeader { stream: 4, sequence: 2, prev_log_id: Some(log_id(2, 9).into()), ..AppendHeader::default() };
        let entries: Vec<Entry> = (10..20).map(entry).collect();
        let bytes = write_append(&header, &entries).unwrap();
        let (decoded_header, decoded_entries) = decode_append(&bytes).unwrap();
        assert_eq!(
            (decoded_header.stream, decoded_header.sequence, from_wire_log_id(decoded_header.prev_log_id)),
            (4, 2, Some(log_id(2, 9)))
        );
        assert_eq!(
            decoded_entries.iter().map(|entry| entry.log_id).collect::<Vec<_>>(),
            (10..20).map(|i| log_id(3, i)).collect::<Vec<_>>()
        );
        for prefix_length in 0..bytes.len() {
            // Only a cut exactly between two entries yields a valid, shorter append.
            if let Ok((_, partial_entries)) = decode_append(&bytes[..prefix_length]) {
                assert!(partial_entries.len() < entries.len());
            }
        }
        let mut entries_with_gap = entries.clone();
        entries_with_gap.remove(4);
        assert!(
            decode_append(&write_append(&header, &entries_with_gap).unwrap()).unwrap_err().contains("out of order")
        );
        assert!(decode_append(&[255; 64]).is_err());
    }

    #[test]
    fn unknown_fields_are_ignored() {
        #[derive(Serialize)]
        struct Newer {
            #[serde(rename = "head")]
            header: Header,
            vote: WireVote,
            colour: &'static str,
        }
        let newer =
            Newer { header: Header::default(), vote: WireVote { term: 5, ..WireVote::default() }, colour: "red" };
        let decoded: WireVoteRequest = decode_message(&encode(&newer).unwrap()).unwrap();
        assert_eq!((decoded.vote.term, decoded.last_log_id, decoded.is_leadership_transfer), (5, None, false));
    }
}
