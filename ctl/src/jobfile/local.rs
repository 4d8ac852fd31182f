//! Local file access for job file functions such as `file` and `fileset`.

use std::path::{Path, PathBuf};

use nomadd_jobspec::{FileAccess, FileError};

/// The maximum number of files in a listing.
const MAX_FILES: usize = 100_000;

/// The local file system, with a base directory for relative paths.
#[derive(Debug)]
pub struct LocalFiles(PathBuf);

impl LocalFiles {
    /// Resolves relative paths against `directory`.
    pub fn new(directory: &Path) -> Self {
        Self(std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned()))
    }
}

impl FileAccess for LocalFiles {
    fn read(&self, path: &str) -> Result<Vec<u8>, FileError> {
        nomadd_fs::read_bytes(self.0.join(path), nomadd_jobspec::MAX_VALUE_BYTES)
            .map_err(|error| to_file_error(error.into()))
    }
    fn exists(&self, path: &str) -> Result<bool, FileError> {
        match std::fs::metadata(self.0.join(path)) {
            Ok(metadata) => Ok(metadata.is_file()),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(to_file_error(error)),
        }
    }
    fn list(&self, directory: &str) -> Result<Vec<String>, FileError> {
        let root = self.0.join(directory);
        let mut files = Vec::new();
        let mut directories = vec![root.clone()];
        while let Some(directory) = directories.pop() {
            // Unreadable directories are skipped, as in Nomad: a service's data may be next to its job file.
            let Ok(entries) = std::fs::read_dir(&directory) else { continue };
            for entry in entries {
                let entry = entry.map_err(to_file_error)?;
                let kind = entry.file_type().map_err(to_file_error)?;
                if kind.is_dir() {
                    directories.push(entry.path());
                } else if entry.path().is_file() {
                    let path = entry.path();
                    files.push(path.strip_prefix(&root).unwrap_or(&path).to_string_lossy().into_owned());
                }
                if files.len() > MAX_FILES {
                    return Err(FileError::Failed(format!("{} has more than {MAX_FILES} files", root.display())));
                }
            }
        }
        files.sort();
        Ok(files)
    }
    fn home_dir(&self) -> Option<String> {
        std::env::var("HOME").ok()
    }
    fn current_dir(&self) -> String {
        self.0.to_string_lossy().into_owned()
    }
}

fn to_file_error(error: std::io::Error) -> FileError {
    match error.kind() {
        std::io::ErrorKind::NotFound => FileError::NotFound,
        _ => FileError::Failed(crate::input::format_io_error(&error)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreadable_directory_has_no_files() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join("web.conf"), "").unwrap();
        let files = LocalFiles::new(directory.path());
        assert_eq!(files.list(".").unwrap(), ["web.conf"]);
        assert_eq!(files.list("none").unwrap(), [""; 0]);
    }
}
