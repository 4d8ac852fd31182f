//! Repairs the checksums of mutated files, as far as their length fields are valid. Layouts: `raft/src/frame.rs`,
//! `raft/src/archive.rs`, `state/src/snapshot/frame.rs`.

use crc32c::{crc32c, crc32c_append};

fn read_u32(bytes: &[u8], offset: usize) -> Option<usize> {
    let bytes = bytes.get(offset..offset.checked_add(4)?)?;
    Some(u32::from_le_bytes(bytes.try_into().ok()?) as usize)
}

fn write_u32(bytes: &mut [u8], offset: usize, value: u32) {
    if let Some(slot) = bytes.get_mut(offset..offset + 4) {
        slot.copy_from_slice(&value.to_le_bytes());
    }
}

/// Repairs a Raft log segment: header, batches, records.
pub fn in_log_segment(bytes: &mut [u8]) {
    let Some(salt) = read_u32(bytes, 48).filter(|_| bytes.len() >= 64) else { return };
    let salt = salt as u32;
    write_u32(bytes, 60, crc32c(&bytes[..60]));
    let mut offset = 64;
    while let Some(length) = read_u32(bytes, offset + 8) {
        let end = offset + 24 + length;
        if end > bytes.len() {
            return;
        }
        let mut record = offset + 24;
        while let Some(length) = read_u32(bytes, record + 4).filter(|length| record + 12 + length <= end) {
            let header_checksum = crc32c_append(salt, &bytes[record..record + 8]);
            let checksum = crc32c_append(header_checksum, &bytes[record + 12..record + 12 + length]);
            write_u32(bytes, record + 8, checksum);
            record += 12 + length;
        }
        write_u32(bytes, offset + 20, crc32c_append(salt, &bytes[offset..offset + 20]));
        offset = end;
    }
}

/// Repairs the encoded state inside a snapshot: frames of format, type, length, checksum.
pub fn in_state_frames(bytes: &mut [u8]) {
    let mut offset = 0;
    while let Some(length) = read_u32(bytes, offset + 2) {
        let end = offset + 10 + length;
        if end > bytes.len() {
            return;
        }
        let checksum = crc32c_append(crc32c(&bytes[offset..offset + 6]), &bytes[offset + 10..end]);
        write_u32(bytes, offset + 6, checksum);
        offset = end;
    }
}

/// Repairs a snapshot file: header, chunks, trailer.
pub fn in_snapshot_file(bytes: &mut [u8]) {
    let Some(length) = read_u32(bytes, 8).filter(|length| 16 + length <= bytes.len()) else { return };
    write_u32(bytes, 12, crc32c(&bytes[16..16 + length]));
    let mut offset = 16 + length;
    while let Some(length) = read_u32(bytes, offset).filter(|length| *length > 0) {
        if offset + 8 + length > bytes.len() {
            return;
        }
        write_u32(bytes, offset + 4, crc32c(&bytes[offset + 8..offset + 8 + length]));
        offset += 8 + length;
    }
    offset += 4;
    if let Some(slot) = bytes.get_mut(offset..offset + 8) {
        slot.copy_from_slice(&(offset as u64).to_le_bytes());
        write_u32(bytes, offset + 8, crc32c(&bytes[..offset + 8]));
    }
}
