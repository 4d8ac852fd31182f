//! The framing of a Raft log segment: a header, then batches of records. All integers are little-endian.
//!
//! A batch is one write and one sync, so after a crash only the last batch can be incomplete. A bad final batch was
//! never acknowledged and is truncated; a bad batch followed by a good one is corruption and stops the server.
//! Checksums are seeded with the segment's salt, so that job data can never look like a batch. `log/record.rs`
//! interprets the records.

use std::ops::Range;

pub(crate) const SEGMENT_HEADER_BYTES: usize = 64;
const BATCH_HEADER_BYTES: usize = 24;
pub(crate) const RECORD_HEADER_BYTES: usize = 12;
const MAGIC: [u8; 8] = *b"nomaddL\x01";
const BATCH_MAGIC: [u8; 4] = *b"nLb\xa7";
/// The format byte of batches and records.
pub(crate) const FORMAT: u8 = 1;
/// The maximum number of records in a batch.
pub(crate) const MAX_RECORDS: usize = 60_000;

/// The header of a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    /// The segment's sequence number.
    pub(crate) number: u64,
    /// The number of its first batch.
    pub(crate) first_batch: u64,
    /// Index and term of the entry before its first.
    pub(crate) previous: Option<(u64, u64)>,
    /// The initial value of the segment's checksums.
    pub(crate) salt: u32,
}

impl SegmentHeader {
    pub(crate) fn encode(self) -> [u8; SEGMENT_HEADER_BYTES] {
        let mut bytes = [0; SEGMENT_HEADER_BYTES];
        bytes[..8].copy_from_slice(&MAGIC);
        bytes[8..16].copy_from_slice(&self.number.to_le_bytes());
        bytes[16..24].copy_from_slice(&self.first_batch.to_le_bytes());
        if let Some((index, term)) = self.previous {
            bytes[24] = 1;
            bytes[32..40].copy_from_slice(&index.to_le_bytes());
            bytes[40..48].copy_from_slice(&term.to_le_bytes());
        }
        bytes[48..52].copy_from_slice(&self.salt.to_le_bytes());
        let crc = crc32c::crc32c(&bytes[..60]);
        bytes[60..].copy_from_slice(&crc.to_le_bytes());
        bytes
    }
    /// Returns `None` if the bytes are not a valid header.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let bytes = bytes.get(..SEGMENT_HEADER_BYTES)?;
        if bytes[..8] != MAGIC || u32_at(bytes, 60)? != crc32c::crc32c(&bytes[..60]) {
            return None;
        }
        Some(Self {
            number: u64_at(bytes, 8)?,
            first_batch: u64_at(bytes, 16)?,
            previous: (bytes[24] == 1).then_some((u64_at(bytes, 32)?, u64_at(bytes, 40)?)),
            salt: u32_at(bytes, 48)?,
        })
    }
}

/// Builds one batch in a reusable buffer.
#[derive(Debug, Default)]
pub(crate) struct BatchBuilder {
    pub(crate) bytes: Vec<u8>,
    record_count: u16,
}

impl BatchBuilder {
    pub(crate) fn clear(&mut self) {
        self.bytes.clear();
        // Release the memory of an unusually large entry.
        self.bytes.shrink_to(1 << 20);
        self.bytes.resize(BATCH_HEADER_BYTES, 0);
        self.record_count = 0;
    }
    pub(crate) const fn is_empty(&self) -> bool {
        self.record_count == 0
    }
    pub(crate) const fn is_full(&self) -> bool {
        self.record_count as usize >= MAX_RECORDS
    }
    /// Adds a record whose body is the concatenation of `parts`. Returns its byte range in the batch.
    pub(crate) fn push(&mut self, salt: u32, kind: u8, parts: &[&[u8]]) -> Range<usize> {
        let start = self.bytes.len();
        let length: usize = parts.iter().map(|part| part.len()).sum();
        let mut header = [0; RECORD_HEADER_BYTES];
        header[0] = FORMAT;
        header[1] = kind;
        header[4..8].copy_from_slice(&(length as u32).to_le_bytes());
        let crc =
            parts.iter().fold(crc32c::crc32c_append(salt, &header[..8]), |crc, part| crc32c::crc32c_append(crc, part));
        header[8..].copy_from_slice(&crc.to_le_bytes());
        self.bytes.extend_from_slice(&header);
        for part in parts {
            self.bytes.extend_from_slice(part);
        }
        self.record_count += 1;
        start..self.bytes.len()
    }
    /// Closes the batch as the `number`th and returns its bytes.
    pub(crate) fn seal(&mut self, salt: u32, number: u64) -> &[u8] {
        let length = (self.bytes.len() - BATCH_HEADER_BYTES) as u32;
        let header = &mut self.bytes[..BATCH_HEADER_BYTES];
        header[..4].copy_from_slice(&BATCH_MAGIC);
        header[4] = FORMAT;
        header[5] = 0;
        header[6..8].copy_from_slice(&self.record_count.to_le_bytes());
        header[8..12].copy_from_slice(&length.to_le_bytes());
        header[12..20].copy_from_slice(&number.to_le_bytes());
        let crc = crc32c::crc32c_append(salt, &header[..20]);
        header[20..].copy_from_slice(&crc.to_le_bytes());
        &self.bytes
    }
}

/// The location of a record in a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    pub(crate) kind: u8,
    /// The byte range of the whole record, header and body.
    pub(crate) range: Range<usize>,
}

impl Record {
    pub(crate) fn body<'a>(&self, file: &'a [u8]) -> &'a [u8] {
        file.get(self.range.start + RECORD_HEADER_BYTES..self.range.end).unwrap_or_default()
    }
}

/// A complete batch: its number, its records and its end offset.
#[derive(Debug)]
pub(crate) struct DecodedBatch {
    pub(crate) number: u64,
    pub(crate) records: Vec<Record>,
    pub(crate) end: usize,
}

/// Reads the batch at `start`. Returns `None` if it is absent, corrupt or truncated.
pub(crate) fn decode_batch(file: &[u8], start: usize, salt: u32) -> Option<DecodedBatch> {
    let header = file.get(start..start.checked_add(BATCH_HEADER_BYTES)?)?;
    if header[..4] != BATCH_MAGIC
        || header[4] != FORMAT
        || header[5] != 0
        || u32_at(header, 20)? != crc32c::crc32c_append(salt, &header[..20])
    {
        return None;
    }
    let count = u16::from_le_bytes([header[6], header[7]]);
    let end = (start + BATCH_HEADER_BYTES).checked_add(u32_at(header, 8)? as usize)?;
    file.get(start..end)?;
    let mut records = Vec::with_capacity(count.into());
    let mut offset = start + BATCH_HEADER_BYTES;
    for _ in 0..count {
        let found = decode_record(file.get(offset..end)?, salt)?;
        records.push(Record { kind: found.kind, range: offset..offset + found.range.end });
        offset += found.range.end;
    }
    (offset == end).then_some(DecodedBatch { number: u64_at(header, 12)?, records, end })
}

/// Reads the record that `bytes` starts with.
pub(crate) fn decode_record(bytes: &[u8], salt: u32) -> Option<Record> {
    let header = bytes.get(..RECORD_HEADER_BYTES)?;
    let end = RECORD_HEADER_BYTES.checked_add(u32_at(header, 4)? as usize)?;
    let body = bytes.get(RECORD_HEADER_BYTES..end)?;
    let intact = header[0] == FORMAT
        && header[2..4] == [0, 0]
        && u32_at(header, 8)? == crc32c::crc32c_append(crc32c::crc32c_append(salt, &header[..8]), body);
    intact.then_some(Record { kind: header[1], range: 0..end })
}

/// Finds a valid batch after `start`. If there is one, the bad data at `start` is corruption and not a torn write.
pub(crate) fn find_batch_after(file: &[u8], start: usize, salt: u32) -> Option<usize> {
    let rest = file.get(start..)?;
    let candidates = rest.windows(BATCH_MAGIC.len()).enumerate().filter(|(_, window)| **window == BATCH_MAGIC);
    candidates.map(|(offset, _)| start + offset).find(|candidate| decode_batch(file, *candidate, salt).is_some())
}

pub(crate) fn u64_at(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(bytes.get(offset..offset + 8)?.try_into().ok()?))
}
fn u32_at(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(bytes.get(offset..offset + 4)?.try_into().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn two_batches() -> (Vec<u8>, usize) {
        let mut file = Vec::new();
        let mut builder = BatchBuilder::default();
        builder.clear();
        builder.push(7, 1, &[b"first", b" record"]);
        builder.push(7, 2, &[b""]);
        file.extend_from_slice(builder.seal(7, 1));
        let second_offset = file.len();
        builder.clear();
        builder.push(7, 1, &[b"second batch"]);
        file.extend_from_slice(builder.seal(7, 2));
        (file, second_offset)
    }

    #[test]
    fn batches_round_trip() {
        let (file, second_offset) = two_batches();
        let first = decode_batch(&file, 0, 7).unwrap();
        assert_eq!((first.number, first.records.len(), first.end), (1, 2, second_offset));
        assert_eq!(first.records[0].body(&file), b"first record");
        assert_eq!(decode_batch(&file, second_offset, 7).unwrap().end, file.len());
        assert!(decode_batch(&file, 0, 8).is_none(), "another segment's salt");
    }

    #[test]
    fn bit_flips_are_detected_and_distinguished_from_a_torn_write() {
        let (file, second_offset) = two_batches();
        for bit in 0..file.len() * 8 {
            let mut corrupted = file.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            if bit / 8 < second_offset {
                assert!(decode_batch(&corrupted, 0, 7).is_none(), "bit {bit}");
                assert_eq!(find_batch_after(&corrupted, 1, 7), Some(second_offset));
            } else {
                assert!(decode_batch(&corrupted, second_offset, 7).is_none(), "bit {bit}");
                assert_eq!(find_batch_after(&corrupted, second_offset + 1, 7), None);
            }
        }
    }

    #[test]
    fn header_round_trips_and_detects_corruption() {
        let header = SegmentHeader { number: 3, first_batch: 9, previous: Some((41, 2)), salt: 5 };
        let bytes = header.encode();
        assert_eq!(SegmentHeader::decode(&bytes), Some(header));
        for bit in 0..bytes.len() * 8 {
            let mut corrupted = bytes;
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(SegmentHeader::decode(&corrupted), None, "bit {bit}");
        }
        assert_eq!(SegmentHeader::decode(&bytes[..63]), None);
    }
}
