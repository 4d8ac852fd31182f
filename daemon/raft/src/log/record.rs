//! The record kinds of the Raft log and their encodings. New kinds may be added, but existing numbers never change.

use nomadd_model::NodeId;
use openraft::EntryPayload;

use crate::frame::u64_at;
use crate::membership::{SerializedMembership, ServerId};
use crate::types::{Entry, LogId, Payload, Proposal, Vote, log_id};

/// Record kinds.
pub(crate) const ENTRY_RECORD: u8 = 1;
pub(crate) const VOTE_RECORD: u8 = 2;
pub(crate) const COMMITTED_RECORD: u8 = 3;
pub(crate) const TRUNCATE_RECORD: u8 = 4;

/// Bytes of an entry's body before its payload: index, term, payload kind.
pub(crate) const ENTRY_HEADER_BYTES: usize = 17;
const BLANK_PAYLOAD: u8 = 0;
const COMMAND_PAYLOAD: u8 = 1;
pub(crate) const MEMBERSHIP_PAYLOAD: u8 = 2;

/// An entry in its on-disk encoding.
#[derive(Debug)]
pub(crate) struct StoredEntry {
    pub(crate) log_id: LogId,
    pub(crate) header: [u8; ENTRY_HEADER_BYTES],
    pub(crate) payload: bytes::Bytes,
}

/// Encodes an entry.
pub(crate) fn encode_entry(entry: &Entry) -> Result<StoredEntry, rmp_serde::encode::Error> {
    let (kind, payload) = match &entry.payload {
        EntryPayload::Blank => (BLANK_PAYLOAD, bytes::Bytes::new()),
        EntryPayload::Normal(proposal) => (COMMAND_PAYLOAD, proposal.encoded.clone()),
        EntryPayload::Membership(membership) => {
            (MEMBERSHIP_PAYLOAD, rmp_serde::to_vec_named(&SerializedMembership::from(membership))?.into())
        }
    };
    let mut header = [0; ENTRY_HEADER_BYTES];
    header[..8].copy_from_slice(&entry.log_id.index.to_le_bytes());
    header[8..16].copy_from_slice(&entry.log_id.leader_id.term.to_le_bytes());
    header[16] = kind;
    Ok(StoredEntry { log_id: entry.log_id, header, payload })
}

/// Index, term and payload kind of a stored entry.
pub(crate) fn decode_entry_header(body: &[u8]) -> Option<(u64, u64, u8)> {
    Some((u64_at(body, 0)?, u64_at(body, 8)?, *body.get(16)?))
}

/// Decodes an entry.
pub(crate) fn decode_entry(body: &[u8]) -> Result<Entry, String> {
    decode_entry_with(body, bytes::Bytes::copy_from_slice)
}

/// Like [`decode_entry`], without copying the payload.
pub(crate) fn decode_entry_zero_copy(body: &bytes::Bytes) -> Result<Entry, String> {
    decode_entry_with(body, |rest| body.slice_ref(rest))
}

fn decode_entry_with(body: &[u8], to_bytes: impl FnOnce(&[u8]) -> bytes::Bytes) -> Result<Entry, String> {
    let (index, term, kind) = decode_entry_header(body).ok_or("it is too short")?;
    let rest = body.get(ENTRY_HEADER_BYTES..).unwrap_or_default();
    let payload: Payload = match kind {
        BLANK_PAYLOAD => EntryPayload::Blank,
        COMMAND_PAYLOAD => EntryPayload::Normal(Proposal::from_encoded(to_bytes(rest))),
        MEMBERSHIP_PAYLOAD => {
            let stored: SerializedMembership = rmp_serde::from_slice(rest).map_err(|error| error.to_string())?;
            EntryPayload::Membership(stored.into_membership()?)
        }
        other => return Err(format!("its kind {other} is not known to this release: a newer one wrote it")),
    };
    Ok(Entry { log_id: log_id(term, index), payload })
}

pub(crate) fn encode_vote(vote: &Vote) -> [u8; 25] {
    let mut body = [0; 25];
    body[..8].copy_from_slice(&vote.leader_id.term.to_le_bytes());
    body[8..24].copy_from_slice(&vote.leader_id.voted_for.0.0);
    body[24] = vote.committed.into();
    body
}
pub(crate) fn decode_vote(body: &[u8]) -> Option<Vote> {
    let id = ServerId(NodeId(body.get(8..24)?.try_into().ok()?));
    let term = u64_at(body, 0)?;
    Some(if *body.get(24)? == 1 { Vote::new_committed(term, id) } else { Vote::new(term, id) })
}

pub(crate) fn encode_log_id(id: LogId) -> [u8; 16] {
    let mut body = [0; 16];
    body[..8].copy_from_slice(&id.index.to_le_bytes());
    body[8..].copy_from_slice(&id.leader_id.term.to_le_bytes());
    body
}
pub(crate) fn decode_log_id(body: &[u8]) -> Option<LogId> {
    Some(log_id(u64_at(body, 8)?, u64_at(body, 0)?))
}

/// The body of a truncation record: how many entries remain, counted from index 0, and the term of the last one.
pub(crate) fn encode_truncate(retained_count: u64, last: Option<LogId>) -> [u8; 16] {
    let mut body = [0; 16];
    body[..8].copy_from_slice(&retained_count.to_le_bytes());
    body[8..].copy_from_slice(&last.map_or(0, |id| id.leader_id.term).to_le_bytes());
    body
}
/// Decodes how many entries remain, and the last one's id if present. Early builds did not write it.
pub(crate) fn decode_truncate(body: &[u8]) -> Option<(u64, Option<LogId>)> {
    let retained_count = u64_at(body, 0)?;
    let last = retained_count.checked_sub(1).and_then(|index| Some(log_id(u64_at(body, 8)?, index)));
    Some((retained_count, last))
}
