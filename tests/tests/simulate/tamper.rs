//! Alters the bytes of Raft logs, snapshots and AppendEntries requests ("appends") for a mutant, a deliberate defect
//! that the cluster simulation must detect. Checksums are recomputed, so only the meaning is wrong.
//!
//! This duplicates the formats of daemon/raft (`frame.rs`, `wire.rs`, `archive.rs`) and daemon/state
//! (`snapshot/frame.rs`). If one changes, these mutants are no longer found, and the mutant test fails. Log records of
//! kind 2 are votes and of kind 4 truncations; snapshot frames of kind 2 are namespaces, and kind 255 is the last
//! frame.

use nomadd_state::Command;

use super::mutant::Mutant;

fn u32_at(bytes: &[u8], offset: usize) -> Option<usize> {
    Some(u32::from_le_bytes(bytes.get(offset..offset + 4)?.try_into().ok()?) as usize)
}

/// Applies the mutant to the log records of a batch that is being written to the segment with the content `file`.
pub fn alter_log_records(file: &[u8], batch: &mut [u8], mutant: Option<Mutant>, last_vote: &mut Option<Vec<u8>>) {
    const BATCH_HEADER_LEN: usize = 24;
    const RECORD_HEADER_LEN: usize = 12;
    let Some(salt) = u32_at(file, 48) else { return };
    if batch.len() < BATCH_HEADER_LEN || batch[..4] != *b"nLb\xa7" {
        return;
    }
    let mut offset = BATCH_HEADER_LEN;
    while let Some(length) = u32_at(batch, offset + 4) {
        let (kind, body) = (batch[offset + 1], offset + RECORD_HEADER_LEN..offset + RECORD_HEADER_LEN + length);
        if body.end > batch.len() {
            return;
        }
        match (mutant, kind) {
            (Some(Mutant::VoteNotPersisted), 2) => match last_vote {
                // A server's winning vote for itself is kept; only votes granted to others are forgotten.
                Some(previous_vote) if batch[body.end - 1] == 0 => batch[body.clone()].copy_from_slice(previous_vote),
                _ => *last_vote = Some(batch[body.clone()].to_vec()),
            },
            (Some(Mutant::LostTruncation), 4) => {
                batch[body.start..body.start + 8].copy_from_slice(&u64::MAX.to_le_bytes())
            }
            _ => {}
        }
        let checksum =
            crc32c::crc32c_append(crc32c::crc32c_append(salt as u32, &batch[offset..offset + 8]), &batch[body.clone()]);
        batch[offset + 8..offset + 12].copy_from_slice(&checksum.to_le_bytes());
        offset = body.end;
    }
}

/// A snapshot without its namespaces, in format version 1, whose chunks are not compressed.
pub fn without_namespaces(snapshot: &[u8]) -> Vec<u8> {
    strip_namespaces(snapshot).unwrap_or_else(|| snapshot.to_vec())
}

fn strip_namespaces(snapshot: &[u8]) -> Option<Vec<u8>> {
    const CHUNK_LEN: usize = 256 << 10;
    let start = 16 + u32_at(snapshot, 8)?;
    let mut stream = Vec::new();
    let mut offset = start;
    loop {
        let length = u32_at(snapshot, offset)?;
        if length == 0 {
            break;
        }
        stream.extend(lz4_flex::block::decompress(snapshot.get(offset + 8..offset + 8 + length)?, CHUNK_LEN).ok()?);
        offset += 8 + length;
    }
    let (mut retained, mut frames, mut offset) = (Vec::new(), 0_u64, 0);
    while offset < stream.len() {
        let end = offset + 10 + u32_at(&stream, offset + 2)?;
        let frame = stream.get(offset..end)?;
        match frame[1] {
            2 if !frame.windows(7).any(|window| window == b"default") => {}
            255 => {
                let body = rmp_serde::to_vec_named(&serde_json::json!({ "Frames": frames })).ok()?;
                let mut header = vec![1, 255];
                header.extend_from_slice(&(body.len() as u32).to_le_bytes());
                let checksum = crc32c::crc32c_append(crc32c::crc32c(&header), &body);
                retained.extend_from_slice(&header);
                retained.extend_from_slice(&checksum.to_le_bytes());
                retained.extend_from_slice(&body);
            }
            _ => {
                frames += 1;
                retained.extend_from_slice(frame);
            }
        }
        offset = end;
    }
    let mut output = snapshot[..start].to_vec();
    output[7] = 1;
    for chunk in retained.chunks(CHUNK_LEN) {
        output.extend_from_slice(&(chunk.len() as u32).to_le_bytes());
        output.extend_from_slice(&crc32c::crc32c(chunk).to_le_bytes());
        output.extend_from_slice(chunk);
    }
    output.extend_from_slice(&[0; 4]);
    let length = (output.len() as u64).to_le_bytes();
    output.extend_from_slice(&length);
    let checksum = crc32c::crc32c(&output).to_le_bytes();
    output.extend_from_slice(&checksum);
    Some(output)
}

/// Whether an append carries entries.
pub fn has_entries(append: &[u8]) -> bool {
    u32_at(append, 0).is_some_and(|header_len| append.len() > 4 + header_len)
}

/// Returns an append request with some of its commands changed.
pub fn alter_append(request: &[u8], mutant: Mutant, fake_timestamp: i64, should_mutate: impl Fn() -> bool) -> Vec<u8> {
    alter_entries(request, mutant, fake_timestamp, should_mutate).unwrap_or_else(|| request.to_vec())
}

fn alter_entries(
    request: &[u8],
    mutant: Mutant,
    fake_timestamp: i64,
    should_mutate: impl Fn() -> bool,
) -> Option<Vec<u8>> {
    const ENTRY_HEADER_LEN: usize = 17;
    const COMMAND_KIND: u8 = 1;
    let mut offset = 4 + u32_at(request, 0)?;
    let mut output = request.get(..offset)?.to_vec();
    while offset < request.len() {
        let end = offset + 4 + u32_at(request, offset)?;
        let mut entry = request.get(offset + 4..end)?.to_vec();
        if entry.get(16) == Some(&COMMAND_KIND) && should_mutate() {
            let command = Command::decode(entry.get(ENTRY_HEADER_LEN + 8..)?).ok();
            let replacement = match (mutant, command) {
                (Mutant::ClockInApply, _) => {
                    entry[ENTRY_HEADER_LEN..ENTRY_HEADER_LEN + 8].copy_from_slice(&fake_timestamp.to_le_bytes());
                    None
                }
                (Mutant::SkippedEntry, Some(_)) => Some(Command::Noop),
                (Mutant::AppliedTwice, Some(command)) => Some(Command::Batch(vec![command.clone(), command])),
                _ => None,
            };
            if let Some(replacement) = replacement {
                entry.truncate(ENTRY_HEADER_LEN + 8);
                entry.extend_from_slice(&replacement.encode().ok()?);
            }
        }
        output.extend_from_slice(&(entry.len() as u32).to_le_bytes());
        output.extend_from_slice(&entry);
        offset = end;
    }
    Some(output)
}
