//! Reads and writes specification files.

use std::io::{self, Write as _};
use std::path::Path;

use nomadd_hcl::data::MAX_FILE_BYTES;

use crate::failure::Failure;
use crate::input::{self, InputError};

/// The name of standard input in errors.
const STDIN: &str = "<stdin>";

/// The syntax of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Syntax {
    /// HCL
    Hcl,
    /// JSON
    Json,
}

impl Syntax {
    /// Rejects a text that is not JSON if `-in json` is set. As in Nomad, `-in hcl` also accepts the JSON form of HCL.
    pub fn check(self, name: &str, text: &str) -> Result<(), Failure> {
        if self == Self::Json && !text.trim_start().starts_with('{') {
            return Err(Failure::new(format!("Error parsing {name}: this is not a JSON object; for HCL, use -in hcl")));
        }
        Ok(())
    }
}

/// Reads a file, or standard input for `-`. Returns its name for errors and its text.
pub fn read(name: &str) -> Result<(String, String), InputError> {
    Ok((if name == "-" { STDIN } else { name }.to_owned(), input::read_text(name, MAX_FILE_BYTES)?))
}

/// Like `read`, but the error names the file.
pub fn read_spec(name: &str) -> Result<(String, String), Failure> {
    read(name)
        .map_err(|error| Failure::new(format!("Error reading {}: {error}", if name == "-" { STDIN } else { name })))
}

/// Atomically creates a file that only its owner can read. Fails if the file exists.
pub fn write_private(path: &Path, content: &[u8]) -> Result<(), Failure> {
    let to_failure = |error: io::Error| match error.kind() {
        io::ErrorKind::AlreadyExists => Failure::new(format!("File {path:?} already exists")),
        _ => Failure::new(format!("Failed to write file {path:?}: {error}")),
    };
    let directory = path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // Temporary files are created with mode 0600.
    let mut file = tempfile::NamedTempFile::new_in(directory).map_err(to_failure)?;
    file.write_all(content).and_then(|()| file.as_file().sync_all()).map_err(to_failure)?;
    file.persist_noclobber(path).map(drop).map_err(|error| to_failure(error.error))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn write_private_sets_mode_0600_and_never_overwrites() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("keys.json");
        write_private(&path, b"first").unwrap();
        assert!(write_private(&path, b"second").unwrap_err().message.ends_with("already exists"));
        assert_eq!(std::fs::read(&path).unwrap(), b"first");
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}
