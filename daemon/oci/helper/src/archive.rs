//! A streaming tar reader for untrusted archives. It supports V7, ustar, GNU and pax headers, limits extended headers
//! to 1 MiB, and rejects sparse files.

use std::io::{self, Read};

use nomadd_oci::wire::Recoverability;
use tar::Header;

use crate::process::Failure;

/// The size limit of a GNU long name or pax header.
const MAX_EXTENDED_HEADER_BYTES: u64 = 1 << 20;
const BLOCK_SIZE: u64 = 512;

/// The type of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    /// A regular file, followed by its content.
    File,
    /// A hard link.
    HardLink,
    /// A symbolic link.
    Symlink,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
    /// A directory.
    Directory,
    /// A named pipe.
    Fifo,
}

/// One entry.
#[derive(Debug, Clone)]
pub struct Entry {
    /// The raw, unvalidated path.
    pub path: Vec<u8>,
    /// The target of a link.
    pub link_target: Vec<u8>,
    /// The entry's type.
    pub kind: EntryKind,
    /// Permissions with set-id bits.
    pub mode: u32,
    /// The owner's user ID.
    pub uid: u32,
    /// The owner's group ID.
    pub gid: u32,
    /// The modification time, in seconds since the Unix epoch.
    pub mtime_secs: i64,
    /// The fractional part of the modification time.
    pub mtime_nanos: u32,
    /// The length of a file.
    pub size: u64,
    /// A device's major number.
    pub major: u32,
    /// A device's minor number.
    pub minor: u32,
    /// Extended attributes.
    pub xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

/// An error from reading an archive.
#[derive(Debug, thiserror::Error)]
pub enum TarError {
    /// Reading failed, or the archive is truncated.
    #[error(transparent)]
    Read(#[from] io::Error),
    /// The data is not a valid tar archive.
    #[error("it is not a tar archive: {0}")]
    Malformed(&'static str),
    /// An extended header exceeds the size limit.
    #[error("a header of {0} bytes is longer than 1 MB")]
    HeaderTooLarge(u64),
    /// The archive contains a sparse file.
    #[error("it has a sparse file, which is not supported; create the archive without sparse files")]
    Sparse,
}

/// A retry would read the same archive, so the failure is unrecoverable.
impl From<TarError> for Failure {
    fn from(error: TarError) -> Self {
        Self { reason: error.to_string(), recoverability: Recoverability::Unrecoverable }
    }
}

/// A tar archive that is read sequentially.
pub struct Archive<R> {
    reader: R,
    /// The unread content of the current entry; `padding` follows it.
    remaining: u64,
    padding: u64,
    /// The reader's offset in the archive.
    position: u64,
}

/// The values that pax and GNU headers override for the next entry.
#[derive(Default)]
struct Overrides {
    path: Option<Vec<u8>>,
    link_target: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u32>,
    gid: Option<u32>,
    mtime: Option<(i64, u32)>,
    xattrs: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<R: Read> Archive<R> {
    /// Wraps a reader.
    pub fn new(reader: R) -> Self {
        Self { reader, remaining: 0, padding: 0, position: 0 }
    }

    /// Returns the offset at which the current entry's content starts.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the next entry, or `None` at the end.
    pub fn next_entry(&mut self) -> Result<Option<Entry>, TarError> {
        let mut overrides = Overrides::default();
        loop {
            self.skip(self.remaining + self.padding)?;
            (self.remaining, self.padding) = (0, 0);
            let Some(header) = self.read_header()? else { return Ok(None) };
            let size = header.entry_size().map_err(|_| TarError::Malformed("an entry's size is invalid"))?;
            match header.entry_type().as_byte() {
                b'L' => overrides.path = Some(self.read_long_name(size)?),
                b'K' => overrides.link_target = Some(self.read_long_name(size)?),
                b'x' => {
                    let text = self.read_extended_header(size)?;
                    apply_pax_header(&text, &mut overrides)?;
                }
                // A global pax header. Image builders only put comments there.
                b'g' => drop(self.read_extended_header(size)?),
                kind => return self.parse_entry(&header, kind, size, overrides).map(Some),
            }
        }
    }

    /// The content of the current entry.
    pub fn content(&mut self) -> impl Read + '_ {
        ContentReader(self)
    }

    fn read_header(&mut self) -> Result<Option<Header>, TarError> {
        let mut block = [0; BLOCK_SIZE as usize];
        let mut filled = 0;
        while filled < block.len() {
            match self.reader.read(&mut block[filled..]) {
                // Some writers leave out the two empty blocks at the end.
                Ok(0) if filled == 0 && self.position > 0 => return Ok(None),
                Ok(0) => return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "unexpected end of archive").into()),
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error.into()),
            }
        }
        self.position += BLOCK_SIZE;
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let sum: u32 = block
            .iter()
            .enumerate()
            .map(|(index, byte)| match index {
                148..156 => u32::from(b' '),
                _ => u32::from(*byte),
            })
            .sum();
        let header = Header::from_byte_slice(&block);
        match header.cksum() {
            Ok(recorded) if recorded == sum => Ok(Some(header.clone())),
            _ => Err(TarError::Malformed("a header checksum is wrong")),
        }
    }

    fn parse_entry(&mut self, header: &Header, kind: u8, size: u64, overrides: Overrides) -> Result<Entry, TarError> {
        let kind = match kind {
            b'\0' | b'0' | b'7' => EntryKind::File,
            b'1' => EntryKind::HardLink,
            b'2' => EntryKind::Symlink,
            b'3' => EntryKind::CharDevice,
            b'4' => EntryKind::BlockDevice,
            b'5' => EntryKind::Directory,
            b'6' => EntryKind::Fifo,
            b'S' => return Err(TarError::Sparse),
            _ => return Err(TarError::Malformed("an entry has an unknown type")),
        };
        let path = overrides.path.unwrap_or_else(|| header.path_bytes().into_owned());
        let link_target = overrides
            .link_target
            .or_else(|| header.link_name_bytes().map(|name| name.into_owned()))
            .unwrap_or_default();
        // Old archives store directories as files whose names end in a slash.
        let kind = if kind == EntryKind::File && path.ends_with(b"/") { EntryKind::Directory } else { kind };
        let size = overrides.size.unwrap_or(size);
        let has_content = kind == EntryKind::File;
        // A hard link may record a size, but no content follows it.
        let content_size = if has_content { size } else { 0 };
        self.remaining = content_size;
        self.padding = content_size.next_multiple_of(BLOCK_SIZE) - content_size;
        // Some writers leave the owner blank. The checksum has already shown that the header is intact.
        let parse_id = |value: io::Result<u64>| {
            u32::try_from(value.unwrap_or(0)).map_err(|_| TarError::Malformed("a user or group ID is too large"))
        };
        let (mtime_secs, mtime_nanos) = match overrides.mtime {
            Some(time) => time,
            None => (i64::try_from(header.mtime().unwrap_or(0)).unwrap_or(0), 0),
        };
        let device_number = |value: io::Result<Option<u32>>| value.ok().flatten().unwrap_or(0);
        Ok(Entry {
            path,
            link_target,
            kind,
            mode: header.mode().unwrap_or(0o644) & 0o7777,
            uid: overrides.uid.map_or_else(|| parse_id(header.uid()), Ok)?,
            gid: overrides.gid.map_or_else(|| parse_id(header.gid()), Ok)?,
            mtime_secs,
            mtime_nanos,
            size: content_size,
            major: device_number(header.device_major()),
            minor: device_number(header.device_minor()),
            xattrs: overrides.xattrs,
        })
    }

    /// Reads a GNU long name, without its trailing NUL.
    fn read_long_name(&mut self, size: u64) -> Result<Vec<u8>, TarError> {
        let mut text = self.read_extended_header(size)?;
        if let Some(end) = text.iter().position(|byte| *byte == 0) {
            text.truncate(end);
        }
        Ok(text)
    }

    fn read_extended_header(&mut self, size: u64) -> Result<Vec<u8>, TarError> {
        if size > MAX_EXTENDED_HEADER_BYTES {
            return Err(TarError::HeaderTooLarge(size));
        }
        (self.remaining, self.padding) = (size, size.next_multiple_of(BLOCK_SIZE) - size);
        let mut text = Vec::new();
        ContentReader(self).read_to_end(&mut text)?;
        Ok(text)
    }

    fn skip(&mut self, bytes: u64) -> Result<(), TarError> {
        let skipped = io::copy(&mut (&mut self.reader).take(bytes), &mut io::sink())?;
        self.position += skipped;
        if skipped < bytes {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "unexpected end of archive").into());
        }
        Ok(())
    }
}

struct ContentReader<'a, R>(&'a mut Archive<R>);

impl<R: Read> Read for ContentReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let max = buffer.len().min(usize::try_from(self.0.remaining).unwrap_or(usize::MAX));
        if max == 0 {
            return Ok(0);
        }
        let read = self.0.reader.read(&mut buffer[..max])?;
        if read == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "unexpected end of archive"));
        }
        self.0.remaining -= read as u64;
        self.0.position += read as u64;
        Ok(read)
    }
}

/// Applies a pax header to the next entry. Records are delimited by length, because values can contain newlines.
fn apply_pax_header(mut text: &[u8], overrides: &mut Overrides) -> Result<(), TarError> {
    let malformed = TarError::Malformed("a pax header cannot be read");
    while !text.is_empty() {
        let Some((key, value, rest)) = split_pax_record(text) else { return Err(malformed) };
        text = rest;
        let number = || std::str::from_utf8(value).ok().and_then(|text| text.parse::<u64>().ok());
        let required_number = || number().ok_or(TarError::Malformed("a pax header has an invalid number"));
        let too_large = |_| TarError::Malformed("a user or group ID is too large");
        let id = || required_number().and_then(|id| u32::try_from(id).map_err(too_large));
        match key {
            b"path" => overrides.path = Some(value.to_vec()),
            b"linkpath" => overrides.link_target = Some(value.to_vec()),
            b"size" => overrides.size = Some(required_number()?),
            b"uid" => overrides.uid = Some(id()?),
            b"gid" => overrides.gid = Some(id()?),
            b"mtime" => overrides.mtime = std::str::from_utf8(value).ok().and_then(parse_pax_time),
            key if key.starts_with(b"GNU.sparse.") => return Err(TarError::Sparse),
            key => {
                if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
                    overrides.xattrs.push((name.to_vec(), value.to_vec()));
                }
            }
        }
    }
    Ok(())
}

/// Splits off one `LENGTH KEY=VALUE\n` record, and returns the key, the value and the rest.
fn split_pax_record(text: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let space_index = text.iter().position(|byte| *byte == b' ')?;
    let length: usize = std::str::from_utf8(&text[..space_index]).ok()?.parse().ok()?;
    let (record, rest) = text.split_at_checked(length)?;
    let inner = record.get(space_index + 1..)?.strip_suffix(b"\n")?;
    let equals = inner.iter().position(|byte| *byte == b'=')?;
    Some((&inner[..equals], &inner[equals + 1..], rest))
}

/// Parses seconds with an optional fraction.
fn parse_pax_time(text: &str) -> Option<(i64, u32)> {
    let (seconds, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds: i64 = seconds.parse().ok()?;
    let digits: String = fraction.chars().chain("000000000".chars()).take(9).collect();
    let nanoseconds: u32 = digits.parse().ok()?;
    // Before 1970 the fraction counts backwards; whole seconds are precise enough for such files.
    Some((seconds, if text.starts_with('-') { 0 } else { nanoseconds }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn build_archive(add: impl FnOnce(&mut tar::Builder<Vec<u8>>)) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        add(&mut builder);
        builder.into_inner().unwrap()
    }

    fn file_header(size: u64) -> Header {
        let mut header = Header::new_gnu();
        header.set_size(size);
        header.set_mode(0o4755);
        header
    }

    #[test]
    fn reads_long_names_and_skips_unread_content() {
        let long = "d/".repeat(200) + "file";
        let bytes = build_archive(|builder| {
            builder.append_data(&mut file_header(3), &long, &b"abc"[..]).unwrap();
            let extensions = [("SCHILY.xattr.user.x", &b"y\nz"[..]), ("mtime", b"12.5"), ("uid", b"70000")];
            builder.append_pax_extensions(extensions).unwrap();
            builder.append_data(&mut file_header(600), "b", &[7; 600][..]).unwrap();
        });
        let mut archive = Archive::new(&bytes[..]);
        let entry = archive.next_entry().unwrap().unwrap();
        assert_eq!((entry.path, entry.size, entry.mode), (long.into_bytes(), 3, 0o4755));
        let entry = archive.next_entry().unwrap().unwrap();
        assert_eq!((entry.mtime_secs, entry.mtime_nanos, entry.uid), (12, 500_000_000, 70_000));
        assert_eq!(entry.xattrs, [(b"user.x".to_vec(), b"y\nz".to_vec())]);
        let mut content = Vec::new();
        archive.content().read_to_end(&mut content).unwrap();
        assert_eq!(content, [7; 600]);
        assert!(archive.next_entry().unwrap().is_none());
    }

    #[test]
    fn truncated_damaged_and_oversized_archives_are_errors() {
        let bytes = build_archive(|builder| builder.append_data(&mut file_header(600), "b", &[7; 600][..]).unwrap());
        for end in 0..1536 {
            let mut archive = Archive::new(&bytes[..end]);
            let read = archive.next_entry().and_then(|_| archive.next_entry());
            assert!(read.is_err(), "{end}");
        }
        let mut damaged = bytes.clone();
        damaged[0] ^= 1;
        assert!(matches!(Archive::new(&damaged[..]).next_entry(), Err(TarError::Malformed(_))));
        let mut header = file_header(2 << 20);
        header.set_entry_type(tar::EntryType::GNULongName);
        header.set_cksum();
        assert!(matches!(Archive::new(&header.as_bytes()[..]).next_entry(), Err(TarError::HeaderTooLarge(_))));
        let mut header = file_header(0);
        header.set_entry_type(tar::EntryType::GNUSparse);
        header.set_cksum();
        assert!(matches!(Archive::new(&header.as_bytes()[..]).next_entry(), Err(TarError::Sparse)));
    }
}
