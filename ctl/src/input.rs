//! Reads the files that commands take, with a limit on their size. The path `-` is standard input.

use std::io::{self, Read};
use std::path::Path;

use nomadd_fs::{ReadError, ReadErrorKind};

/// The size limit for a token file.
const MAX_SECRET_BYTES: usize = 64 << 10;
/// The size limit for a snapshot or a raw request body: the largest request that an agent accepts.
pub const MAX_UPLOAD_BYTES: usize = 2 << 30;

/// Why a file cannot be used. The caller names the file, because some paths may be mistyped secrets.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    #[error("{}", format_io_error(.0))]
    Io(io::Error),
    /// The file is too large, or is not text.
    #[error("{0}")]
    Content(ReadErrorKind),
    #[error("it must contain exactly one token")]
    NotOneToken,
}

impl From<ReadError> for InputError {
    fn from(error: ReadError) -> Self {
        match error.kind {
            ReadErrorKind::Io(error) => Self::Io(error),
            other => Self::Content(other),
        }
    }
}

impl InputError {
    /// Returns the kind of the I/O error, if it is one.
    pub fn io_kind(&self) -> Option<io::ErrorKind> {
        if let Self::Io(error) = self { Some(error.kind()) } else { None }
    }
}

/// Formats an I/O error as Go does: in lower case and without the errno number.
pub fn format_io_error(error: &io::Error) -> String {
    let text = error.to_string();
    if error.raw_os_error().is_some() { nomadd_text::without_errno(&text).to_lowercase() } else { text }
}

/// Reads a file or standard input unchanged.
pub fn read_bytes(path: impl AsRef<Path>, limit: usize) -> Result<Vec<u8>, InputError> {
    if path.as_ref().as_os_str() == "-" { read_stream(io::stdin(), limit) } else { read_file(path, limit) }
}

/// Reads a file unchanged. `-` is an ordinary name here.
pub fn read_file(path: impl AsRef<Path>, limit: usize) -> Result<Vec<u8>, InputError> {
    Ok(nomadd_fs::read_bytes(path, limit as u64)?)
}

/// Reads an open stream to its end.
pub fn read_stream(reader: impl Read, limit: usize) -> Result<Vec<u8>, InputError> {
    Ok(nomadd_fs::read_bytes_from(reader, "standard input", limit as u64)?)
}

/// Reads a file or standard input as text in UTF-8 or UTF-16.
pub fn read_text(path: impl AsRef<Path>, limit: usize) -> Result<String, InputError> {
    nomadd_text::decode(&read_bytes(path, limit)?).map_err(|error| InputError::Content(ReadErrorKind::Decode(error)))
}

/// Reads a token and trims the surrounding whitespace.
pub fn read_secret(path: &str) -> Result<String, InputError> {
    let text = read_text(path, MAX_SECRET_BYTES)?;
    let mut words = text.split_whitespace();
    words.next().filter(|_| words.next().is_none()).map(str::to_owned).ok_or(InputError::NotOneToken)
}

/// The path that an argument names as `@FILE` or `-`; `None` if the argument is the value itself.
pub fn path_from_argument(argument: &str) -> Option<&str> {
    if argument == "-" { Some(argument) } else { argument.strip_prefix('@') }
}
