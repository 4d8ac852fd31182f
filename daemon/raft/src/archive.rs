//! The snapshot file format, used in the data directory and by `operator snapshot save`.
//!
//! A file has a header, the serialized cluster state in checksummed chunks, and a trailer with the total length and
//! checksum. Since format 2 the chunks are LZ4 blocks; field names dominate the serialized state, so it shrinks to a
//! sixth. Nothing in a file is trusted until the trailer has been verified. A snapshot is rejected if it needs a newer
//! command set (a numbered group of Raft commands) than this server supports.

use std::io::{self, Read, Write};

use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};
use nomadd_model::Time;
use nomadd_state::{CommandSet, State, snapshot};
use serde::{Deserialize, Serialize};

use crate::disk_space::ByteSize;
use crate::error::SnapshotError;
use crate::membership::SerializedMembership;

const MAGIC: [u8; 7] = *b"nomaddS";
/// The format this release writes.
const FORMAT: u8 = 2;
/// The previous, uncompressed format, which is still read.
const UNCOMPRESSED_FORMAT: u8 = 1;
const MAX_HEADER_BYTES: usize = 1 << 20;
/// The uncompressed bytes of serialized state in a chunk.
const CHUNK_BYTES: usize = 256 << 10;

/// The metadata of a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotHeader {
    /// The index of the last entry in it.
    pub index: u64,
    /// The term of that entry.
    pub term: u64,
    /// When it was created.
    pub created: Time,
    /// The release that wrote it.
    #[serde(default)]
    pub release: String,
    /// Whether the snapshot contains no entry. Index 0 is a real entry, so the index cannot show this.
    #[serde(default)]
    pub empty: bool,
    /// Index and term of the membership in it.
    #[serde(default)]
    #[serde(rename = "membership_at")]
    pub(crate) membership_index_and_term: Option<(u64, u64)>,
    #[serde(default)]
    pub(crate) servers: SerializedMembership,
}

/// The result of verifying a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// The snapshot's metadata.
    pub header: SnapshotHeader,
    /// The format that it is written in.
    pub format: u8,
    /// Its length in bytes.
    pub size: u64,
    /// The checksum (CRC-32C) of the whole file.
    pub checksum: u32,
}

fn io_error(operation: &'static str) -> impl FnOnce(io::Error) -> SnapshotError {
    move |source| SnapshotError::Io { operation, source }
}

/// A writer that tracks length and checksum.
struct ChecksumWriter<'a> {
    inner: &'a mut dyn Write,
    length: u64,
    checksum: u32,
}

impl ChecksumWriter<'_> {
    fn put(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.inner.write_all(bytes)?;
        self.length += bytes.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, bytes);
        Ok(())
    }
}

/// Splits the serialized state into compressed chunks.
struct ChunkWriter<'a, 'b> {
    out: &'a mut ChecksumWriter<'b>,
    chunk: Vec<u8>,
    /// The buffer for a compressed chunk.
    compressed: Vec<u8>,
}

impl ChunkWriter<'_, '_> {
    fn write_chunk(&mut self) -> io::Result<()> {
        if self.chunk.is_empty() {
            return Ok(());
        }
        let length = compress_into(&self.chunk, &mut self.compressed).map_err(io::Error::other)?;
        let compressed = &self.compressed[..length];
        self.out.put(&(length as u32).to_le_bytes())?;
        self.out.put(&crc32c::crc32c(compressed).to_le_bytes())?;
        self.out.put(compressed)?;
        self.chunk.clear();
        Ok(())
    }
}

impl Write for ChunkWriter<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let count = (CHUNK_BYTES - self.chunk.len()).min(bytes.len());
        self.chunk.extend_from_slice(&bytes[..count]);
        if self.chunk.len() == CHUNK_BYTES {
            self.write_chunk()?;
        }
        Ok(count)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a snapshot; returns its length in bytes.
pub(crate) fn write(state: &State, header: &SnapshotHeader, out: &mut dyn Write) -> Result<u64, SnapshotError> {
    let write_error = || io_error("write the snapshot");
    let mut out = ChecksumWriter { inner: out, length: 0, checksum: 0 };
    let header_bytes = rmp_serde::to_vec_named(header).map_err(|error| SnapshotError::Damaged(error.to_string()))?;
    out.put(&MAGIC).map_err(write_error())?;
    out.put(&[FORMAT]).map_err(write_error())?;
    out.put(&(header_bytes.len() as u32).to_le_bytes()).map_err(write_error())?;
    out.put(&crc32c::crc32c(&header_bytes).to_le_bytes()).map_err(write_error())?;
    out.put(&header_bytes).map_err(write_error())?;
    let compressed = vec![0; get_maximum_output_size(CHUNK_BYTES)];
    let mut chunks = ChunkWriter { out: &mut out, chunk: Vec::with_capacity(CHUNK_BYTES), compressed };
    snapshot::write(state, &mut chunks).map_err(|error| SnapshotError::State(error.into()))?;
    chunks.write_chunk().map_err(write_error())?;
    out.put(&[0; 4]).map_err(write_error())?;
    let length = out.length.to_le_bytes();
    out.put(&length).map_err(write_error())?;
    let checksum = out.checksum.to_le_bytes();
    out.put(&checksum).map_err(write_error())?;
    out.inner.flush().map_err(write_error())?;
    Ok(out.length)
}

/// Reads a snapshot incrementally, limiting both the compressed and the decompressed size to `max_bytes` bytes.
struct SnapshotReader<'a> {
    inner: &'a mut dyn Read,
    format: u8,
    length: u64,
    checksum: u32,
    decompressed_bytes: u64,
    max_bytes: u64,
}

impl<'a> SnapshotReader<'a> {
    fn new(inner: &'a mut dyn Read, max_bytes: u64) -> Self {
        Self { inner, format: FORMAT, length: 0, checksum: 0, decompressed_bytes: 0, max_bytes }
    }
    fn read_exact(&mut self, buf: &mut [u8]) -> Result<(), SnapshotError> {
        if self.length + buf.len() as u64 > self.max_bytes {
            return Err(SnapshotError::TooLarge(ByteSize(self.max_bytes)));
        }
        self.inner.read_exact(buf).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                SnapshotError::Damaged(format!("it is truncated after byte {}", self.length))
            }
            _ => SnapshotError::Io { operation: "read the snapshot", source: error },
        })?;
        self.length += buf.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, buf);
        Ok(())
    }
    fn read_u32(&mut self) -> Result<u32, SnapshotError> {
        let mut bytes = [0; 4];
        self.read_exact(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }
    fn read_header(&mut self) -> Result<SnapshotHeader, SnapshotError> {
        let mut magic = [0; 8];
        self.read_exact(&mut magic).map_err(|error| match error {
            SnapshotError::Damaged(_) => SnapshotError::NotASnapshot,
            other => other,
        })?;
        if magic[..7] != MAGIC {
            return Err(SnapshotError::NotASnapshot);
        }
        self.format = magic[7];
        if ![UNCOMPRESSED_FORMAT, FORMAT].contains(&self.format) {
            return Err(SnapshotError::UnsupportedFormat { found: self.format, supported: FORMAT });
        }
        let (length, crc) = (self.read_u32()? as usize, self.read_u32()?);
        if length > MAX_HEADER_BYTES {
            return Err(SnapshotError::Damaged(format!("its header claims {length} bytes")));
        }
        let mut header_bytes = vec![0; length];
        self.read_exact(&mut header_bytes)?;
        if crc32c::crc32c(&header_bytes) != crc {
            return Err(SnapshotError::Damaged("checksum mismatch in its header".to_owned()));
        }
        rmp_serde::from_slice(&header_bytes).map_err(|error| SnapshotError::Damaged(format!("its header: {error}")))
    }
    /// Reads the next chunk as stored. Returns false at the end.
    fn read_chunk(&mut self, buf: &mut Vec<u8>) -> Result<bool, SnapshotError> {
        let length = self.read_u32()? as usize;
        buf.clear();
        if length == 0 {
            return Ok(false);
        }
        if length > get_maximum_output_size(CHUNK_BYTES) {
            return Err(SnapshotError::Damaged(format!("a chunk before byte {} claims {length} bytes", self.length)));
        }
        let crc = self.read_u32()?;
        buf.resize(length, 0);
        self.read_exact(buf)?;
        if crc32c::crc32c(buf) != crc {
            return Err(SnapshotError::Damaged(format!("checksum mismatch in the chunk before byte {}", self.length)));
        }
        Ok(true)
    }
    /// Reads and decompresses the next chunk. `scratch` holds the compressed bytes.
    fn read_decompressed(&mut self, scratch: &mut Vec<u8>, buf: &mut Vec<u8>) -> Result<bool, SnapshotError> {
        buf.clear();
        if !self.read_chunk(scratch)? {
            return Ok(false);
        }
        if self.format == UNCOMPRESSED_FORMAT {
            std::mem::swap(scratch, buf);
            return Ok(true);
        }
        buf.resize(CHUNK_BYTES, 0);
        let length = decompress_into(scratch, buf)
            .map_err(|error| SnapshotError::Damaged(format!("the chunk before byte {}: {error}", self.length)))?;
        buf.truncate(length);
        self.decompressed_bytes += length as u64;
        if self.decompressed_bytes > self.max_bytes {
            return Err(SnapshotError::TooLarge(ByteSize(self.max_bytes)));
        }
        Ok(true)
    }
    fn read_trailer(&mut self) -> Result<(u64, u32), SnapshotError> {
        let length = self.length;
        let mut bytes = [0; 8];
        self.read_exact(&mut bytes)?;
        let checksum = self.checksum;
        if u64::from_le_bytes(bytes) != length || self.read_u32()? != checksum {
            return Err(SnapshotError::Damaged("its checksum does not match its content".to_owned()));
        }
        Ok((self.length, checksum))
    }
}

/// A reader over the decompressed chunks.
struct BodyReader<'a, 'b> {
    source: &'a mut SnapshotReader<'b>,
    scratch: Vec<u8>,
    chunk: Vec<u8>,
    position: usize,
    at_end: bool,
    error: &'a mut Option<SnapshotError>,
}

impl Read for BodyReader<'_, '_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.position == self.chunk.len() && !self.at_end {
            self.position = 0;
            match self.source.read_decompressed(&mut self.scratch, &mut self.chunk) {
                Ok(has_chunk) => self.at_end = !has_chunk,
                Err(error) => {
                    let text = error.to_string();
                    *self.error = Some(error);
                    self.at_end = true;
                    return Err(io::Error::other(text));
                }
            }
        }
        let count = buf.len().min(self.chunk.len() - self.position);
        buf[..count].copy_from_slice(&self.chunk[self.position..self.position + count]);
        self.position += count;
        Ok(count)
    }
}

/// Reads a whole snapshot. Fails unless all checksums match and this server supports the snapshot's command set.
pub(crate) fn read(
    reader: &mut dyn Read,
    max_bytes: u64,
    supported: CommandSet,
) -> Result<(SnapshotHeader, State), SnapshotError> {
    let mut source = SnapshotReader::new(reader, max_bytes);
    let header = source.read_header()?;
    let mut failure = None;
    let (scratch, chunk) = (Vec::new(), Vec::new());
    let mut body = BodyReader { source: &mut source, scratch, chunk, position: 0, at_end: false, error: &mut failure };
    let state = snapshot::read(&mut body);
    // Verify any remaining chunks too.
    let rest = io::copy(&mut body, &mut io::sink());
    match (failure, state, rest) {
        (Some(error), ..) => Err(error),
        (None, Err(error), _) => Err(SnapshotError::State(error.into())),
        (None, Ok(_), Err(error)) => Err(SnapshotError::Io { operation: "read the snapshot", source: error }),
        (None, Ok(_), Ok(extra)) if extra > 0 => {
            Err(SnapshotError::Damaged(format!("{extra} bytes follow its tables")))
        }
        (None, Ok(state), Ok(_)) => {
            source.read_trailer()?;
            match state.command_set() {
                found if found > supported => Err(SnapshotError::UnsupportedCommandSet { found, supported }),
                _ => Ok((header, state)),
            }
        }
    }
}

/// Reads only the header.
pub(crate) fn read_header(reader: &mut dyn Read) -> Result<SnapshotHeader, SnapshotError> {
    SnapshotReader::new(reader, u64::MAX).read_header()
}

/// Verifies a whole snapshot without building its state, and returns its metadata.
pub fn inspect(mut reader: impl Read) -> Result<SnapshotInfo, SnapshotError> {
    let mut source = SnapshotReader::new(&mut reader, u64::MAX);
    let header = source.read_header()?;
    let mut chunk = Vec::new();
    while source.read_chunk(&mut chunk)? {}
    let (size, checksum) = source.read_trailer()?;
    Ok(SnapshotInfo { header, format: source.format, size, checksum })
}
