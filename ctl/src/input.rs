//! Reads the files that commands take, with a limit on their size. The path `-` is standard input.

use std::io::{self, Read};
use std::path::Path;

/// The longest token that is read from a file.
const MAX_SECRET_BYTES: usize = 64 << 10;

/// Why a file cannot be used. The caller names the file.
#[derive(Debug, thiserror::Error)]
pub enum InputError {
    #[error("{}", reason(.0))]
    Io(io::Error),
    #[error("the file is too large; at most {0} bytes are read")]
    TooLarge(usize),
    #[error(transparent)]
    Encoding(#[from] nomadd_hcl::DecodeError),
    #[error("it must hold one token and nothing else")]
    NotOneToken,
}

/// An I/O error without its number.
pub fn reason(error: &io::Error) -> String {
    let text = error.to_string();
    text.split_once(" (os error").map_or_else(|| text.clone(), |(words, _)| words.to_lowercase())
}

/// The content as it is.
pub fn bytes(path: impl AsRef<Path>, limit: usize) -> Result<Vec<u8>, InputError> {
    let reader: Box<dyn Read> = match path.as_ref() {
        path if path.as_os_str() == "-" => Box::new(io::stdin()),
        path => Box::new(std::fs::File::open(path).map_err(InputError::Io)?),
    };
    let mut bytes = Vec::new();
    reader.take(limit as u64 + 1).read_to_end(&mut bytes).map_err(InputError::Io)?;
    if bytes.len() > limit { Err(InputError::TooLarge(limit)) } else { Ok(bytes) }
}

/// The content of a text file in UTF-8 or UTF-16.
pub fn text(path: impl AsRef<Path>, limit: usize) -> Result<String, InputError> {
    Ok(nomadd_hcl::decode(&bytes(path, limit)?)?)
}

/// A token, without the blanks and line ends around it.
pub fn secret(path: &str) -> Result<String, InputError> {
    let text = text(path, MAX_SECRET_BYTES)?;
    let mut words = text.split_whitespace();
    words.next().filter(|_| words.next().is_none()).map(str::to_owned).ok_or(InputError::NotOneToken)
}

/// The path that an argument names as `@FILE` or `-`; `None` if the argument is the value itself.
pub fn path_of(argument: &str) -> Option<&str> {
    if argument == "-" { Some(argument) } else { argument.strip_prefix('@') }
}
