//! Validates the bytes of one segment (a file of the Raft log) and all its entries as `Segments::open` would, for fuzz
//! targets and tools.

use nomadd_state::CommandSet;
use openraft::EntryPayload;

use super::record::{ENTRY_RECORD, decode_entry};
use super::segments::{LogContents, SegmentOrder, parse_segment};
use crate::frame::{self, SEGMENT_HEADER_BYTES, SegmentHeader};
use crate::fsm;

/// Statistics of a valid segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SegmentStats {
    /// How many entries.
    pub entries: usize,
    /// How many of them are commands.
    pub commands: usize,
    /// Bytes of a torn write at its end.
    pub torn_bytes: u64,
}

/// Validates a segment as if it were a log's only one. The error describes the corruption.
pub fn check_segment(bytes: &[u8]) -> Result<SegmentStats, String> {
    let number = SegmentHeader::decode(bytes).map_or(0, |header| header.number);
    let mut contents = LogContents::default();
    let position = SegmentOrder { number, is_oldest: true, is_newest: true, next_batch: 0 };
    let segment = parse_segment(bytes, &position, &mut contents)
        .map_err(|(offset, reason)| format!("at byte {offset}: {reason}"))?;
    let mut stats = SegmentStats { entries: contents.positions.len(), commands: 0, torn_bytes: contents.torn_bytes };
    let mut batch_offset = SEGMENT_HEADER_BYTES;
    while let Some(batch) = frame::decode_batch(bytes, batch_offset, segment.header.salt) {
        for record in batch.records.iter().filter(|record| record.kind == ENTRY_RECORD) {
            let entry = decode_entry(record.body(bytes))?;
            if let EntryPayload::Normal(proposal) = entry.payload {
                fsm::decode_command(&proposal, CommandSet::CURRENT)?;
                stats.commands += 1;
            }
        }
        batch_offset = batch.end;
    }
    Ok(stats)
}
