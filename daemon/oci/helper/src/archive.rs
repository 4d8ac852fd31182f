//! A streaming tar reader for untrusted archives. It supports V7, ustar, GNU and pax headers, limits extended headers
//! to 1 MiB, and rejects sparse files.

use std::io::{self, Read};

use nomadd_oci::wire::Recoverability;
use tar::Header;

use crate::process::Failure;

/// The size limit of a GNU long name or pax header.
const MAX_EXTENDED_HEADER_BYTES: u64 = 1 << 20;
const BLOCK: u64 = 512;

/// The type of an entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A regular file, followed by its content.
    File,
    /// A hard link.
    HardLink,
    /// A symbolic link.
    Symlink,
    /// A character device.
    Character,
    /// A block device.
    Block,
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
    pub link: Vec<u8>,
    /// The entry's type.
    pub kind: Kind,
    /// Permissions with set-id bits.
    pub mode: u32,
    /// The owner's user ID.
    pub uid: u32,
    /// The owner's group ID.
    pub gid: u32,
    /// The modification time, in seconds since the Unix epoch.
    pub seconds: i64,
    /// The fractional part of the modification time.
    pub nanoseconds: u32,
    /// The length of a file.
    pub size: u64,
    /// A device's major number.
    pub major: u32,
    /// A device's minor number.
    pub minor: u32,
    /// Extended attributes.
    pub attributes: Vec<(Vec<u8>, Vec<u8>)>,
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
    Extra(u64),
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
    left: u64,
    padding: u64,
    /// The reader's offset in the archive.
    position: u64,
}

/// The values that pax and GNU headers override for the next entry.
#[derive(Default)]
struct Extra {
    path: Option<Vec<u8>>,
    link: Option<Vec<u8>>,
    size: Option<u64>,
    uid: Option<u32>,
    gid: Option<u32>,
    time: Option<(i64, u32)>,
    attributes: Vec<(Vec<u8>, Vec<u8>)>,
}

impl<R: Read> Archive<R> {
    /// Wraps a reader.
    pub fn new(reader: R) -> Self {
        Self { reader, left: 0, padding: 0, position: 0 }
    }

    /// Returns the offset at which the current entry's content starts.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Returns the next entry, or `None` at the end.
    pub fn next(&mut self) -> Result<Option<Entry>, TarError> {
        let mut extra = Extra::default();
        loop {
            self.skip(self.left + self.padding)?;
            (self.left, self.padding) = (0, 0);
            let Some(header) = self.header()? else { return Ok(None) };
            let size = header.entry_size().map_err(|_| TarError::Malformed("an entry's size is invalid"))?;
            match header.entry_type().as_byte() {
                b'L' => extra.path = Some(self.text(size)?),
                b'K' => extra.link = Some(self.text(size)?),
                b'x' => {
                    let text = self.extra(size)?;
                    pax(&text, &mut extra)?;
                }
                // A global pax header. Image builders only put comments there.
                b'g' => drop(self.extra(size)?),
                kind => return self.entry(&header, kind, size, extra).map(Some),
            }
        }
    }

    /// The content of the current entry.
    pub fn content(&mut self) -> impl Read + '_ {
        Content(self)
    }

    fn header(&mut self) -> Result<Option<Header>, TarError> {
        let mut block = [0; BLOCK as usize];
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
        self.position += BLOCK;
        if block.iter().all(|byte| *byte == 0) {
            return Ok(None);
        }
        let sum: u32 = block
            .iter()
            .enumerate()
            .map(|(at, byte)| match at {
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

    fn entry(&mut self, header: &Header, kind: u8, size: u64, extra: Extra) -> Result<Entry, TarError> {
        let kind = match kind {
            b'\0' | b'0' | b'7' => Kind::File,
            b'1' => Kind::HardLink,
            b'2' => Kind::Symlink,
            b'3' => Kind::Character,
            b'4' => Kind::Block,
            b'5' => Kind::Directory,
            b'6' => Kind::Fifo,
            b'S' => return Err(TarError::Sparse),
            _ => return Err(TarError::Malformed("an entry has an unknown type")),
        };
        let path = extra.path.unwrap_or_else(|| header.path_bytes().into_owned());
        let link = extra.link.or_else(|| header.link_name_bytes().map(|name| name.into_owned())).unwrap_or_default();
        // Old archives store directories as files whose names end in a slash.
        let kind = if kind == Kind::File && path.ends_with(b"/") { Kind::Directory } else { kind };
        let size = extra.size.unwrap_or(size);
        let has_content = kind == Kind::File;
        // A hard link may record a size, but no content follows it.
        let content_size = if has_content { size } else { 0 };
        self.left = content_size;
        self.padding = content_size.next_multiple_of(BLOCK) - content_size;
        // Some writers leave the owner blank. The checksum has already shown that the header is intact.
        let number = |value: io::Result<u64>| {
            u32::try_from(value.unwrap_or(0)).map_err(|_| TarError::Malformed("a user or group ID is too large"))
        };
        let (seconds, nanoseconds) = match extra.time {
            Some(time) => time,
            None => (i64::try_from(header.mtime().unwrap_or(0)).unwrap_or(0), 0),
        };
        let device = |value: io::Result<Option<u32>>| value.ok().flatten().unwrap_or(0);
        Ok(Entry {
            path,
            link,
            kind,
            mode: header.mode().unwrap_or(0o644) & 0o7777,
            uid: extra.uid.map_or_else(|| number(header.uid()), Ok)?,
            gid: extra.gid.map_or_else(|| number(header.gid()), Ok)?,
            seconds,
            nanoseconds,
            size: content_size,
            major: device(header.device_major()),
            minor: device(header.device_minor()),
            attributes: extra.attributes,
        })
    }

    /// Reads a GNU long name, without its trailing NUL.
    fn text(&mut self, size: u64) -> Result<Vec<u8>, TarError> {
        let mut text = self.extra(size)?;
        if let Some(end) = text.iter().position(|byte| *byte == 0) {
            text.truncate(end);
        }
        Ok(text)
    }

    fn extra(&mut self, size: u64) -> Result<Vec<u8>, TarError> {
        if size > MAX_EXTENDED_HEADER_BYTES {
            return Err(TarError::Extra(size));
        }
        (self.left, self.padding) = (size, size.next_multiple_of(BLOCK) - size);
        let mut text = Vec::new();
        Content(self).read_to_end(&mut text)?;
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

struct Content<'a, R>(&'a mut Archive<R>);

impl<R: Read> Read for Content<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let max = buffer.len().min(usize::try_from(self.0.left).unwrap_or(usize::MAX));
        if max == 0 {
            return Ok(0);
        }
        let read = self.0.reader.read(&mut buffer[..max])?;
        if read == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "unexpected end of archive"));
        }
        self.0.left -= read as u64;
        self.0.position += read as u64;
        Ok(read)
    }
}

/// Applies a pax header to the next entry. Records are delimited by length, because values can contain newlines.
fn pax(mut text: &[u8], extra: &mut Extra) -> Result<(), TarError> {
    let malformed = TarError::Malformed("a pax header cannot be read");
    while !text.is_empty() {
        let Some((key, value, rest)) = record(text) else { return Err(malformed) };
        text = rest;
        let number = || std::str::from_utf8(value).ok().and_then(|text| text.parse::<u64>().ok());
        let needed = || number().ok_or(TarError::Malformed("a pax header has an invalid number"));
        let too_large = |_| TarError::Malformed("a user or group ID is too large");
        let id = || needed().and_then(|id| u32::try_from(id).map_err(too_large));
        match key {
            b"path" => extra.path = Some(value.to_vec()),
            b"linkpath" => extra.link = Some(value.to_vec()),
            b"size" => extra.size = Some(needed()?),
            b"uid" => extra.uid = Some(id()?),
            b"gid" => extra.gid = Some(id()?),
            b"mtime" => extra.time = std::str::from_utf8(value).ok().and_then(time),
            key if key.starts_with(b"GNU.sparse.") => return Err(TarError::Sparse),
            key => {
                if let Some(name) = key.strip_prefix(b"SCHILY.xattr.") {
                    extra.attributes.push((name.to_vec(), value.to_vec()));
                }
            }
        }
    }
    Ok(())
}

/// Splits off one `LENGTH KEY=VALUE\n` record, and returns the key, the value and the rest.
fn record(text: &[u8]) -> Option<(&[u8], &[u8], &[u8])> {
    let space_index = text.iter().position(|byte| *byte == b' ')?;
    let length: usize = std::str::from_utf8(&text[..space_index]).ok()?.parse().ok()?;
    let (record, rest) = text.split_at_checked(length)?;
    let inner = record.get(space_index + 1..)?.strip_suffix(b"\n")?;
    let equals = inner.iter().position(|byte| *byte == b'=')?;
    Some((&inner[..equals], &inner[equals + 1..], rest))
}

/// Parses seconds with an optional fraction.
fn time(text: &str) -> Option<(i64, u32)> {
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

    fn archive(add: impl FnOnce(&mut tar::Builder<Vec<u8>>)) -> Vec<u8> {
        let mut builder = tar::Builder::new(Vec::new());
        add(&mut builder);
        builder.into_inner().unwrap()
    }

    fn file(size: u64) -> Header {
        let mut header = Header::new_gnu();
        header.set_size(size);
        header.set_mode(0o4755);
        header
    }

    #[test]
    fn long_names_and_contents_are_read_and_what_is_not_read_is_skipped() {
        let long = "d/".repeat(200) + "file";
        let bytes = archive(|builder| {
            builder.append_data(&mut file(3), &long, &b"abc"[..]).unwrap();
            let extensions = [("SCHILY.xattr.user.x", &b"y\nz"[..]), ("mtime", b"12.5"), ("uid", b"70000")];
            builder.append_pax_extensions(extensions).unwrap();
            builder.append_data(&mut file(600), "b", &[7; 600][..]).unwrap();
        });
        let mut archive = Archive::new(&bytes[..]);
        let entry = archive.next().unwrap().unwrap();
        assert_eq!((entry.path, entry.size, entry.mode), (long.into_bytes(), 3, 0o4755));
        let entry = archive.next().unwrap().unwrap();
        assert_eq!((entry.seconds, entry.nanoseconds, entry.uid), (12, 500_000_000, 70_000));
        assert_eq!(entry.attributes, [(b"user.x".to_vec(), b"y\nz".to_vec())]);
        let mut content = Vec::new();
        archive.content().read_to_end(&mut content).unwrap();
        assert_eq!(content, [7; 600]);
        assert!(archive.next().unwrap().is_none());
    }

    #[test]
    fn truncated_damaged_and_oversized_archives_are_errors() {
        let bytes = archive(|builder| builder.append_data(&mut file(600), "b", &[7; 600][..]).unwrap());
        for end in 0..1536 {
            let mut archive = Archive::new(&bytes[..end]);
            let read = archive.next().and_then(|_| archive.next());
            assert!(read.is_err(), "{end}");
        }
        let mut damaged = bytes.clone();
        damaged[0] ^= 1;
        assert!(matches!(Archive::new(&damaged[..]).next(), Err(TarError::Malformed(_))));
        let mut header = file(2 << 20);
        header.set_entry_type(tar::EntryType::GNULongName);
        header.set_cksum();
        assert!(matches!(Archive::new(&header.as_bytes()[..]).next(), Err(TarError::Extra(_))));
        let mut header = file(0);
        header.set_entry_type(tar::EntryType::GNUSparse);
        header.set_cksum();
        assert!(matches!(Archive::new(&header.as_bytes()[..]).next(), Err(TarError::Sparse)));
    }
}
