//! Validates the bytes of one segment and all its entries as `Segments::open` would, for fuzz targets and tools.

use nomadd_state::CommandSet;
use openraft::EntryPayload;

use super::record::{ENTRY, read_entry};
use super::segments::{Found, SegmentPosition, parse_segment};
use crate::frame::{self, HEADER, Header};
use crate::fsm;

/// Statistics of a valid segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Checked {
    /// How many entries.
    pub entries: usize,
    /// How many of them are commands.
    pub commands: usize,
    /// Bytes of a torn write at its end.
    pub torn: u64,
}

/// Validates a segment as if it were a log's only one. The error describes the corruption.
pub fn check_segment(bytes: &[u8]) -> Result<Checked, String> {
    let number = Header::decode(bytes).map_or(0, |header| header.number);
    let mut found = Found::default();
    let position = SegmentPosition { number, first: true, newest: true, next_batch: 0 };
    let segment = parse_segment(bytes, &position, &mut found)
        .map_err(|(offset, reason)| format!("at byte {offset}: {reason}"))?;
    let mut checked = Checked { entries: found.positions.len(), commands: 0, torn: found.torn };
    let mut at = HEADER;
    while let Some(batch) = frame::batch(bytes, at, segment.header.salt) {
        for record in batch.records.iter().filter(|record| record.kind == ENTRY) {
            let entry = read_entry(record.body(bytes))?;
            if let EntryPayload::Normal(proposal) = entry.payload {
                fsm::read(&proposal, CommandSet::CURRENT)?;
                checked.commands += 1;
            }
        }
        at = batch.end;
    }
    Ok(checked)
}
