//! Reads the files and directories named by `-config`. A directory contributes its `*.hcl` and `*.json` files in name
//! order, without recursion.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::problem::{DataFileError, Position};
use crate::tree::MAX_FILE_BYTES;

/// A configuration file as text.
#[derive(Clone, Debug)]
pub struct SourceFile {
    /// Its path, for errors.
    pub name: String,
    /// Its text.
    pub text: String,
}

/// Reads files and directories in the given order.
pub fn read_config_files(paths: &[PathBuf]) -> Result<Vec<SourceFile>, DataFileError> {
    let mut sources = Vec::new();
    for path in paths {
        let read_error =
            |error: io::Error| file_problem(path, format!("cannot be read: {}", nomadd_text::error_chain(&error)));
        if fs::metadata(path).map_err(read_error)?.is_dir() {
            let mut config_files: Vec<PathBuf> = fs::read_dir(path)
                .map_err(read_error)?
                .flatten()
                .map(|entry| entry.path())
                .filter(|path| is_config_file(path) && path.is_file())
                .collect();
            config_files.sort();
            for path in config_files {
                sources.push(read_file(&path)?);
            }
        } else {
            sources.push(read_file(path)?);
        }
    }
    Ok(sources)
}

/// Resolves a path against the current directory, or returns it unchanged if that is unknown.
pub(crate) fn absolute(path: &Path) -> PathBuf {
    std::path::absolute(path).unwrap_or_else(|_| path.to_owned())
}

fn is_config_file(path: &Path) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    !nomadd_fs::is_editor_or_os_file(path) && (name.ends_with(".hcl") || name.ends_with(".json"))
}

fn read_file(path: &Path) -> Result<SourceFile, DataFileError> {
    let text = nomadd_fs::read_text(path, MAX_FILE_BYTES as u64)
        .map_err(|error| file_problem(path, format!("cannot be read: {}", error.kind)))?;
    Ok(SourceFile { name: path.display().to_string(), text })
}

fn file_problem(path: &Path, message: String) -> DataFileError {
    DataFileError { position: Position { file: path.display().to_string(), line: 0, column: 0 }, message }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_directory_skipping_metadata_files_and_decoding_utf16() {
        let dir = tempfile::tempdir().unwrap();
        let utf16: Vec<u8> = "\u{feff}# site\rname = \"é\"\r".encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(dir.path().join("site.hcl"), utf16).unwrap();
        for name in ["._site.hcl", ".#site.hcl", "site.hcl~"] {
            fs::write(dir.path().join(name), b"\0\x05\x16\x07\xff").unwrap();
        }
        let sources = read_config_files(&[dir.path().to_owned()]).unwrap();
        assert_eq!(sources.iter().map(|source| source.text.as_str()).collect::<Vec<_>>(), ["# site\nname = \"é\"\n"]);
    }

    #[test]
    fn an_unreadable_file_is_reported_with_its_cause() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("latin1.hcl"), b"a = 1\nname = \"\xe9\"\n").unwrap();
        fs::write(dir.path().join("large.hcl"), vec![b'#'; MAX_FILE_BYTES + 1]).unwrap();
        for (name, cause) in [("latin1.hcl", "line 2"), ("large.hcl", "1 MiB"), ("missing.hcl", "No such file")] {
            let error = read_config_files(&[dir.path().join(name)]).unwrap_err().to_string();
            assert!(error.contains(name) && error.contains(cause) && !error.contains("os error"), "{error}");
        }
    }
}
