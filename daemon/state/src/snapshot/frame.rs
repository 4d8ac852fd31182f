//! Snapshot framing. A value that exceeds the maximum frame size is split, and all its frames but the last have a
//! continuation type.

use std::io::{self, BufWriter, Read, Write};

use serde::Serialize;

/// The version of the frame layout.
const FORMAT_VERSION: u8 = 1;
/// The maximum frame size. A larger length means corruption or an attack.
const MAX_FRAME_BYTES: usize = 64 << 20;
/// The type of a frame whose value continues in the next one.
const CONTINUATION: u8 = 254;
/// The size of the frame header: format, type, length and checksum.
const HEADER_BYTES: usize = 10;

/// The type of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum FrameKind {
    Header = 1,
    Namespace = 2,
    NodePool = 3,
    RootKey = 4,
    Node = 5,
    Job = 6,
    Resources = 7,
    Metrics = 8,
    Allocation = 9,
    Evaluation = 10,
    Deployment = 11,
    Service = 12,
    ServiceName = 13,
    Variable = 14,
    CsiVolume = 15,
    HostVolume = 16,
    StickyClaim = 17,
    AclPolicy = 18,
    AclRole = 19,
    AclToken = 20,
    AclAuthMethod = 21,
    AclBindingRule = 22,
    OneTimeToken = 23,
    Kv = 24,
    End = 255,
}

impl FrameKind {
    const ALL: [Self; 25] = [
        Self::Header,
        Self::Namespace,
        Self::NodePool,
        Self::RootKey,
        Self::Node,
        Self::Job,
        Self::Resources,
        Self::Metrics,
        Self::Allocation,
        Self::Evaluation,
        Self::Deployment,
        Self::Service,
        Self::ServiceName,
        Self::Variable,
        Self::CsiVolume,
        Self::HostVolume,
        Self::StickyClaim,
        Self::AclPolicy,
        Self::AclRole,
        Self::AclToken,
        Self::AclAuthMethod,
        Self::AclBindingRule,
        Self::OneTimeToken,
        Self::Kv,
        Self::End,
    ];
}

/// Why a snapshot cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The snapshot is truncated.
    #[error("the snapshot is truncated in frame {frame}")]
    Truncated {
        /// The number of the frame, from 1.
        frame: u64,
    },
    /// A checksum does not match.
    #[error("corrupt snapshot: checksum mismatch in frame {frame}")]
    Checksum {
        /// The number of the frame.
        frame: u64,
    },
    /// A frame's length exceeds the limit.
    #[error("corrupt snapshot: frame {frame} declares {length} bytes, above the limit of {limit}")]
    Oversized {
        /// The number of the frame.
        frame: u64,
        /// The declared length.
        length: u64,
        /// The maximum length.
        limit: u64,
    },
    /// Another release wrote it, or it is not a snapshot.
    #[error("unknown snapshot format {found}; this release reads format {known}")]
    UnknownVersion {
        /// The format that was found.
        found: u8,
        /// The format of this release.
        known: u8,
    },
    /// A newer release wrote it.
    #[error("frame {frame} of the snapshot is of type {found}, which this release does not know")]
    UnknownFrame {
        /// The number of the frame.
        frame: u64,
        /// The type.
        found: u8,
    },
    /// A frame's content cannot be decoded.
    #[error("frame {frame} of the snapshot cannot be decoded")]
    Decode {
        /// The number of the frame.
        frame: u64,
        /// The cause.
        #[source]
        source: rmp_serde::decode::Error,
    },
    /// The content contradicts itself.
    #[error("corrupt snapshot: {reason} (frame {frame})")]
    Inconsistent {
        /// The number of the frame.
        frame: u64,
        /// The inconsistency.
        reason: &'static str,
    },
    /// Data follows the last frame.
    #[error("the snapshot has trailing data")]
    TrailingData,
    /// A value cannot be encoded.
    #[error("a part of the state cannot be encoded")]
    Encode(#[from] rmp_serde::encode::Error),
    /// Reading or writing failed.
    #[error("the snapshot cannot be read or written")]
    Io(#[from] io::Error),
}

/// Writes frames.
pub(crate) struct FrameWriter<'a> {
    out: BufWriter<&'a mut dyn Write>,
    buffer: Vec<u8>,
    count: u64,
    /// The maximum frame size.
    max_frame: usize,
}

impl<'a> FrameWriter<'a> {
    pub(crate) fn new(out: &'a mut dyn Write) -> Self {
        Self { out: BufWriter::with_capacity(1 << 16, out), buffer: Vec::new(), count: 0, max_frame: MAX_FRAME_BYTES }
    }
    pub(crate) const fn count(&self) -> u64 {
        self.count
    }
    pub(crate) fn write<T: Serialize + ?Sized>(&mut self, kind: FrameKind, value: &T) -> Result<(), SnapshotError> {
        self.buffer.clear();
        rmp_serde::encode::write_named(&mut self.buffer, value)?;
        let mut rest = self.buffer.as_slice();
        while rest.len() > self.max_frame {
            let (part, remainder) = rest.split_at(self.max_frame);
            write_frame(&mut self.out, CONTINUATION, part)?;
            self.count += 1;
            rest = remainder;
        }
        write_frame(&mut self.out, kind as u8, rest)?;
        self.count += 1;
        Ok(())
    }
    pub(crate) fn finish(mut self) -> Result<(), SnapshotError> {
        Ok(self.out.flush()?)
    }
}

fn write_frame(out: &mut impl Write, kind: u8, content: &[u8]) -> io::Result<()> {
    let length = (content.len() as u32).to_le_bytes();
    let header = [FORMAT_VERSION, kind, length[0], length[1], length[2], length[3]];
    let checksum = crc32c::crc32c_append(crc32c::crc32c(&header), content);
    out.write_all(&header)?;
    out.write_all(&checksum.to_le_bytes())?;
    out.write_all(content)
}

/// Reads frames.
pub(crate) struct FrameReader<'a> {
    source: &'a mut dyn Read,
    count: u64,
}

impl<'a> FrameReader<'a> {
    pub(crate) fn new(source: &'a mut dyn Read) -> Self {
        Self { source, count: 0 }
    }
    /// The number of the frame that was read last.
    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    /// Reads the next value and appends it to `buffer`.
    pub(crate) fn read_value(&mut self, buffer: &mut Vec<u8>) -> Result<FrameKind, SnapshotError> {
        loop {
            let found = self.read_frame(buffer)?;
            if found != CONTINUATION {
                let unknown = SnapshotError::UnknownFrame { frame: self.count, found };
                return FrameKind::ALL.into_iter().find(|kind| *kind as u8 == found).ok_or(unknown);
            }
        }
    }

    /// Reads one frame and returns its type.
    fn read_frame(&mut self, buffer: &mut Vec<u8>) -> Result<u8, SnapshotError> {
        self.count += 1;
        let frame = self.count;
        let read_error = |error: io::Error| match error.kind() {
            io::ErrorKind::UnexpectedEof => SnapshotError::Truncated { frame },
            _ => SnapshotError::Io(error),
        };
        let mut header = [0; HEADER_BYTES];
        self.source.read_exact(&mut header[..1]).map_err(read_error)?;
        if header[0] != FORMAT_VERSION {
            return Err(SnapshotError::UnknownVersion { found: header[0], known: FORMAT_VERSION });
        }
        self.source.read_exact(&mut header[1..]).map_err(read_error)?;
        let length = u32::from_le_bytes([header[2], header[3], header[4], header[5]]);
        if length as usize > MAX_FRAME_BYTES {
            let (length, limit) = (u64::from(length), MAX_FRAME_BYTES as u64);
            return Err(SnapshotError::Oversized { frame, length, limit });
        }
        let start = buffer.len();
        // The buffer grows with the actual data, not with the declared length.
        let bytes_read = (&mut *self.source).take(u64::from(length)).read_to_end(buffer)?;
        if bytes_read < length as usize {
            return Err(SnapshotError::Truncated { frame });
        }
        let checksum = u32::from_le_bytes([header[6], header[7], header[8], header[9]]);
        if crc32c::crc32c_append(crc32c::crc32c(&header[..6]), &buffer[start..]) != checksum {
            return Err(SnapshotError::Checksum { frame });
        }
        Ok(header[1])
    }

    /// Makes sure that nothing follows.
    pub(crate) fn expect_eof(&mut self) -> Result<(), SnapshotError> {
        let mut probe = [0; 1];
        match self.source.read(&mut probe)? {
            0 => Ok(()),
            _ => Err(SnapshotError::TrailingData),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::{HEADER_MARKER, Header, read};

    #[test]
    fn splits_an_oversized_value_across_frames() {
        let values = ["a".repeat(100), String::new(), "b".repeat(31), "c".repeat(7)];
        let mut bytes = Vec::new();
        let mut frames = FrameWriter { max_frame: 32, ..FrameWriter::new(&mut bytes) };
        for value in &values {
            frames.write(FrameKind::Job, value).unwrap();
        }
        let written = frames.count();
        frames.finish().unwrap();
        let mut source = bytes.as_slice();
        let mut reader = FrameReader::new(&mut source);
        for value in &values {
            let mut read = Vec::new();
            assert_eq!(reader.read_value(&mut read).unwrap(), FrameKind::Job);
            assert_eq!(rmp_serde::from_slice::<String>(&read).unwrap(), *value);
        }
        reader.expect_eof().unwrap();
        assert_eq!((written, reader.count()), (7, 7));
        let mut source = &bytes[..bytes.len() / 2];
        let mut reader = FrameReader::new(&mut source);
        assert!(matches!(reader.read_value(&mut Vec::new()), Err(SnapshotError::Truncated { .. })));
    }

    #[test]
    fn empty_frames_are_rejected_before_they_exhaust_memory() {
        let mut bytes = Vec::new();
        let mut frames = FrameWriter::new(&mut bytes);
        frames.write(FrameKind::Header, &Header { marker: HEADER_MARKER.into(), ..Header::default() }).unwrap();
        frames.finish().unwrap();
        let mut empty = Vec::new();
        write_frame(&mut empty, FrameKind::Namespace as u8, &[]).unwrap();
        bytes.extend(empty.repeat(1_000_000));
        let mut source = io::Cursor::new(bytes);
        assert!(matches!(read(&mut source), Err(SnapshotError::Decode { frame: 2, .. })));
        assert!(source.position() < 1_000_000, "{}", source.position());
    }
}
