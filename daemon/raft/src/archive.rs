//! The snapshot file format, used in the data directory and by `operator snapshot save`.
//!
//! A file has a header, the state's stream in checksummed chunks, and a trailer with the total length and checksum.
//! Since format 2 the chunks are LZ4 blocks; field names dominate the stream, so it shrinks to a sixth. Nothing in a
//! file is trusted until the trailer has been verified. A snapshot is rejected if it needs a newer command set (a
//! numbered group of Raft commands) than this server supports.

use std::io::{self, Read, Write};

use lz4_flex::block::{compress_into, decompress_into, get_maximum_output_size};
use nomadd_model::Time;
use nomadd_state::{CommandSet, State, snapshot};
use serde::{Deserialize, Serialize};

use crate::error::SnapshotError;
use crate::membership::StoredServers;
use crate::space::Size;

const MAGIC: [u8; 7] = *b"nomaddS";
/// The format this release writes.
const FORMAT: u8 = 2;
/// The previous, uncompressed format, which is still read.
const PLAIN: u8 = 1;
const MAX_HEADER: usize = 1 << 20;
/// Bytes of the stream in a chunk.
const CHUNK: usize = 256 << 10;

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
    pub(crate) membership_at: Option<(u64, u64)>,
    #[serde(default)]
    pub(crate) servers: StoredServers,
}

/// The result of verifying a snapshot file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Inspected {
    /// The snapshot's metadata.
    pub header: SnapshotHeader,
    /// The format that it is written in.
    pub format: u8,
    /// Its length in bytes.
    pub size: u64,
    /// The checksum (CRC-32C) of the whole file.
    pub checksum: u32,
}

fn io_error(what: &'static str) -> impl FnOnce(io::Error) -> SnapshotError {
    move |source| SnapshotError::Io { what, source }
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

/// Splits the state's stream into compressed chunks.
struct Chunks<'a, 'b> {
    out: &'a mut ChecksumWriter<'b>,
    chunk: Vec<u8>,
    /// The buffer for a compressed chunk.
    compressed: Vec<u8>,
}

impl Chunks<'_, '_> {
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

impl Write for Chunks<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let fits = (CHUNK - self.chunk.len()).min(bytes.len());
        self.chunk.extend_from_slice(&bytes[..fits]);
        if self.chunk.len() == CHUNK {
            self.write_chunk()?;
        }
        Ok(fits)
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes a snapshot; returns its length in bytes.
pub(crate) fn write(state: &State, header: &SnapshotHeader, out: &mut dyn Write) -> Result<u64, SnapshotError> {
    let write_error = || io_error("write the snapshot");
    let mut out = ChecksumWriter { inner: out, length: 0, checksum: 0 };
    let head = rmp_serde::to_vec_named(header).map_err(|error| SnapshotError::Damaged(error.to_string()))?;
    out.put(&MAGIC).map_err(write_error())?;
    out.put(&[FORMAT]).map_err(write_error())?;
    out.put(&(head.len() as u32).to_le_bytes()).map_err(write_error())?;
    out.put(&crc32c::crc32c(&head).to_le_bytes()).map_err(write_error())?;
    out.put(&head).map_err(write_error())?;
    let compressed = vec![0; get_maximum_output_size(CHUNK)];
    let mut chunks = Chunks { out: &mut out, chunk: Vec::with_capacity(CHUNK), compressed };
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

/// Reads a snapshot incrementally, limiting both the compressed and the decompressed size to `max` bytes.
struct Source<'a> {
    inner: &'a mut dyn Read,
    format: u8,
    length: u64,
    checksum: u32,
    decompressed_bytes: u64,
    max: u64,
}

impl<'a> Source<'a> {
    fn new(inner: &'a mut dyn Read, max: u64) -> Self {
        Self { inner, format: FORMAT, length: 0, checksum: 0, decompressed_bytes: 0, max }
    }
    fn fill(&mut self, into: &mut [u8]) -> Result<(), SnapshotError> {
        if self.length + into.len() as u64 > self.max {
            return Err(SnapshotError::TooLarge(Size(self.max)));
        }
        self.inner.read_exact(into).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => {
                SnapshotError::Damaged(format!("it is truncated after byte {}", self.length))
            }
            _ => SnapshotError::Io { what: "read the snapshot", source: error },
        })?;
        self.length += into.len() as u64;
        self.checksum = crc32c::crc32c_append(self.checksum, into);
        Ok(())
    }
    fn read_u32(&mut self) -> Result<u32, SnapshotError> {
        let mut bytes = [0; 4];
        self.fill(&mut bytes)?;
        Ok(u32::from_le_bytes(bytes))
    }
    fn header(&mut self) -> Result<SnapshotHeader, SnapshotError> {
        let mut magic = [0; 8];
        self.fill(&mut magic).map_err(|error| match error {
            SnapshotError::Damaged(_) => SnapshotError::Foreign,
            other => other,
        })?;
        if magic[..7] != MAGIC {
            return Err(SnapshotError::Foreign);
        }
        self.format = magic[7];
        if ![PLAIN, FORMAT].contains(&self.format) {
            return Err(SnapshotError::Version { found: self.format, known: FORMAT });
        }
        let (length, crc) = (self.read_u32()? as usize, self.read_u32()?);
        if length > MAX_HEADER {
            return Err(SnapshotError::Damaged(format!("its header claims {length} bytes")));
        }
        let mut head = vec![0; length];
        self.fill(&mut head)?;
        if crc32c::crc32c(&head) != crc {
            return Err(SnapshotError::Damaged("checksum mismatch in its header".to_owned()));
        }
        rmp_serde::from_slice(&head).map_err(|error| SnapshotError::Damaged(format!("its header: {error}")))
    }
    /// Reads the next chunk as stored. Returns false at the end.
    fn chunk(&mut self, into: &mut Vec<u8>) -> Result<bool, SnapshotError> {
        let length = self.read_u32()? as usize;
        into.clear();
        if length == 0 {
            return Ok(false);
        }
        if length > get_maximum_output_size(CHUNK) {
            return Err(SnapshotError::Damaged(format!("a chunk before byte {} claims {length} bytes", self.length)));
        }
        let crc = self.read_u32()?;
        into.resize(length, 0);
        self.fill(into)?;
        if crc32c::crc32c(into) != crc {
            return Err(SnapshotError::Damaged(format!("checksum mismatch in the chunk before byte {}", self.length)));
        }
        Ok(true)
    }
    /// Reads and decompresses the next chunk. `scratch` holds the compressed bytes.
    fn read_decompressed(&mut self, stored: &mut Vec<u8>, into: &mut Vec<u8>) -> Result<bool, SnapshotError> {
        into.clear();
        if !self.chunk(stored)? {
            return Ok(false);
        }
        if self.format == PLAIN {
            std::mem::swap(stored, into);
            return Ok(true);
        }
        into.resize(CHUNK, 0);
        let length = decompress_into(stored, into)
            .map_err(|error| SnapshotError::Damaged(format!("the chunk before byte {}: {error}", self.length)))?;
        into.truncate(length);
        self.decompressed_bytes += length as u64;
        if self.decompressed_bytes > self.max {
            return Err(SnapshotError::TooLarge(Size(self.max)));
        }
        Ok(true)
    }
    fn trailer(&mut self) -> Result<(u64, u32), SnapshotError> {
        let length = self.length;
        let mut bytes = [0; 8];
        self.fill(&mut bytes)?;
        let checksum = self.checksum;
        if u64::from_le_bytes(bytes) != length || self.read_u32()? != checksum {
            return Err(SnapshotError::Damaged("its checksum does not match its content".to_owned()));
        }
        Ok((self.length, checksum))
    }
}

/// A reader over the decompressed chunks.
struct Body<'a, 'b> {
    source: &'a mut Source<'b>,
    stored: Vec<u8>,
    chunk: Vec<u8>,
    position: usize,
    ended: bool,
    failure: &'a mut Option<SnapshotError>,
}

impl Read for Body<'_, '_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.position == self.chunk.len() && !self.ended {
            self.position = 0;
            match self.source.read_decompressed(&mut self.stored, &mut self.chunk) {
                Ok(more) => self.ended = !more,
                Err(error) => {
                    let text = error.to_string();
                    *self.failure = Some(error);
                    self.ended = true;
                    return Err(io::Error::other(text));
                }
            }
        }
        let count = into.len().min(self.chunk.len() - self.position);
        into[..count].copy_from_slice(&self.chunk[self.position..self.position + count]);
        self.position += count;
        Ok(count)
    }
}

/// Reads a whole snapshot. Fails unless all checksums match and this server supports the snapshot's command set.
pub(crate) fn read(from: &mut dyn Read, max: u64, known: CommandSet) -> Result<(SnapshotHeader, State), SnapshotError> {
    let mut source = Source::new(from, max);
    let header = source.header()?;
    let mut failure = None;
    let (stored, chunk) = (Vec::new(), Vec::new());
    let mut body = Body { source: &mut source, stored, chunk, position: 0, ended: false, failure: &mut failure };
    let state = snapshot::read(&mut body);
    // Verify any remaining chunks too.
    let rest = io::copy(&mut body, &mut io::sink());
    match (failure, state, rest) {
        (Some(error), ..) => Err(error),
        (None, Err(error), _) => Err(SnapshotError::State(error.into())),
        (None, Ok(_), Err(error)) => Err(SnapshotError::Io { what: "read the snapshot", source: error }),
        (None, Ok(_), Ok(more)) if more > 0 => Err(SnapshotError::Damaged(format!("{more} bytes follow its tables"))),
        (None, Ok(state), Ok(_)) => {
            source.trailer()?;
            match state.command_set() {
                found if found > known => Err(SnapshotError::Newer { found, known }),
                _ => Ok((header, state)),
            }
        }
    }
}

/// Reads only the header.
pub(crate) fn header(from: &mut dyn Read) -> Result<SnapshotHeader, SnapshotError> {
    Source::new(from, u64::MAX).header()
}

/// Verifies a whole snapshot without building its state, and returns its metadata.
pub fn inspect(mut from: impl Read) -> Result<Inspected, SnapshotError> {
    let mut source = Source::new(&mut from, u64::MAX);
    let header = source.header()?;
    let mut chunk = Vec::new();
    while source.chunk(&mut chunk)? {}
    let (size, checksum) = source.trailer()?;
    Ok(Inspected { header, format: source.format, size, checksum })
}
