//! Reads a file or stream up to a size limit, as bytes or as text in the encodings that editors save.

use std::ffi::OsStr;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use nomadd_text::DecodeError;

/// A failed read. The message is complete, `cannot read NAME: CAUSE`, so the error has no `source`.
#[derive(Debug)]
pub struct ReadError {
    /// The path, or the name that the caller gave the stream.
    pub name: String,
    /// The cause. It displays without the name, for callers that name the input themselves.
    pub kind: ReadErrorKind,
}

/// The cause of a [`ReadError`].
#[derive(Debug)]
pub enum ReadErrorKind {
    /// Opening or reading failed.
    Io(io::Error),
    /// The input exceeds the limit.
    TooLarge {
        /// The limit in bytes.
        limit: u64,
    },
    /// The input is not text in a supported encoding.
    Decode(DecodeError),
}

impl ReadError {
    /// Whether the file does not exist.
    pub fn is_not_found(&self) -> bool {
        self.kind.io_kind() == io::ErrorKind::NotFound
    }
}

impl ReadErrorKind {
    fn io_kind(&self) -> io::ErrorKind {
        match self {
            Self::Io(error) => error.kind(),
            Self::TooLarge { .. } => io::ErrorKind::FileTooLarge,
            Self::Decode(_) => io::ErrorKind::InvalidData,
        }
    }
}

impl fmt::Display for ReadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cannot read {}: {}", self.name, self.kind)
    }
}

impl fmt::Display for ReadErrorKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Io(error) => f.write_str(&nomadd_text::without_errno(&error.to_string())),
            Self::TooLarge { limit } => {
                let units = [(1_u64 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
                let (size, unit) =
                    units.into_iter().find(|(size, _)| limit.is_multiple_of(*size)).unwrap_or((1, "bytes"));
                write!(f, "it is larger than the limit of {} {unit}", limit / size)
            }
            Self::Decode(error) => write!(f, "{error}"),
        }
    }
}

impl std::error::Error for ReadError {}

/// Keeps the cause and its [`io::ErrorKind`] and drops the name, like the errors of [`std::fs::read`].
impl From<ReadError> for io::Error {
    fn from(error: ReadError) -> Self {
        match error.kind {
            ReadErrorKind::Io(error) => error,
            other => Self::new(other.io_kind(), other.to_string()),
        }
    }
}

/// Reads a file of at most `limit` bytes. A larger regular file is rejected unread; a pipe or device is read only up
/// to the limit.
pub fn read_bytes(path: impl AsRef<Path>, limit: u64) -> Result<Vec<u8>, ReadError> {
    let name = path.as_ref().display().to_string();
    match File::open(path).and_then(|file| Ok((file.metadata()?, file))) {
        Ok((metadata, _)) if metadata.is_file() && metadata.len() > limit => {
            Err(ReadError { name, kind: ReadErrorKind::TooLarge { limit } })
        }
        Ok((_, file)) => read_bytes_from(file, &name, limit),
        Err(error) => Err(ReadError { name, kind: ReadErrorKind::Io(error) }),
    }
}

/// Reads a stream of at most `limit` bytes to its end. Errors call it `name`, for example "standard input".
pub fn read_bytes_from(reader: impl Read, name: &str, limit: u64) -> Result<Vec<u8>, ReadError> {
    let mut bytes = Vec::new();
    let kind = match reader.take(limit.saturating_add(1)).read_to_end(&mut bytes) {
        Ok(length) if length as u64 <= limit => return Ok(bytes),
        Ok(_) => ReadErrorKind::TooLarge { limit },
        Err(error) => ReadErrorKind::Io(error),
    };
    Err(ReadError { name: name.to_owned(), kind })
}

/// [`read_bytes`], then [`nomadd_text::decode`].
pub fn read_text(path: impl AsRef<Path>, limit: u64) -> Result<String, ReadError> {
    let path = path.as_ref();
    decode(&read_bytes(path, limit)?, &path.display())
}

/// [`read_bytes_from`], then [`nomadd_text::decode`].
pub fn read_text_from(reader: impl Read, name: &str, limit: u64) -> Result<String, ReadError> {
    decode(&read_bytes_from(reader, name, limit)?, &name)
}

fn decode(bytes: &[u8], name: &dyn fmt::Display) -> Result<String, ReadError> {
    nomadd_text::decode(bytes).map_err(|error| ReadError { name: name.to_string(), kind: ReadErrorKind::Decode(error) })
}

/// Whether a directory scan should skip this file because an editor or the operating system made it: macOS `._name`
/// and `.DS_Store`, Emacs `.#name` and `#name#`, and `name~` backups.
pub fn is_editor_or_os_file(path: impl AsRef<Path>) -> bool {
    let name = path.as_ref().file_name().map(OsStr::to_string_lossy).unwrap_or_default();
    name.starts_with("._")
        || name.starts_with(".#")
        || name == ".DS_Store"
        || name.ends_with('~')
        || (name.starts_with('#') && name.ends_with('#'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_inclusive_and_named_in_the_error() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, [b'a'; 1025]).unwrap();
        assert_eq!(read_bytes(&file, 1025).unwrap().len(), 1025);
        assert_eq!(
            read_bytes(&file, 1024).unwrap_err().to_string(),
            format!("cannot read {}: it is larger than the limit of 1 KiB", file.path().display())
        );
    }

    #[test]
    fn endless_stream_stops_at_the_limit() {
        let error = read_text_from(io::repeat(b'a'), "standard input", 100).unwrap_err();
        assert_eq!(error.to_string(), "cannot read standard input: it is larger than the limit of 100 bytes");
    }

    #[test]
    fn missing_file_is_reported_without_errno() {
        let directory = tempfile::tempdir().unwrap();
        let error = read_text(directory.path().join("absent"), 10).unwrap_err();
        assert!(error.is_not_found());
        assert!(error.to_string().ends_with("absent: No such file or directory"), "{error}");
        assert_eq!(io::Error::from(error).kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn text_is_decoded() {
        assert_eq!(read_text_from(&b"\xef\xbb\xbfab"[..], "input", 10).unwrap(), "ab");
        assert_eq!(read_text_from(&b"\xff\xfea\0b\0"[..], "input", 10).unwrap(), "ab");
        let error = read_text_from(&b"caf\xe9 noir"[..], "input", 10).unwrap_err();
        assert!(matches!(error.kind, ReadErrorKind::Decode(_)), "{error}");
    }

    #[test]
    fn editor_and_os_files_are_recognized() {
        for name in ["dir/._a.hcl", ".#a.hcl", "#a.hcl#", "a.hcl~", ".DS_Store"] {
            assert!(is_editor_or_os_file(name), "{name}");
        }
        for name in ["a.hcl", ".a.hcl", "._dir/a.hcl"] {
            assert!(!is_editor_or_os_file(name), "{name}");
        }
    }
}
