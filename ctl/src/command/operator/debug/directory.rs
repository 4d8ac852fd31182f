//! The directory that holds an `operator debug` capture, readable only by its owner, and its packing into a `.tar.gz`.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use flate2::Compression;
use flate2::write::GzEncoder;
use tempfile::TempDir;

/// The capture directory. A temporary one is removed on drop.
pub(super) struct CaptureDir {
    root: PathBuf,
    _temporary: Option<TempDir>,
}

/// A write error, with the path that failed.
#[derive(Debug, thiserror::Error)]
#[error("{}: {error}", .path.display())]
pub(super) struct WriteError {
    path: PathBuf,
    error: io::Error,
}

fn create_private(path: &Path) -> Result<File, WriteError> {
    let opened = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path);
    opened.map_err(|error| WriteError { path: path.to_owned(), error })
}

impl CaptureDir {
    /// Creates the directory below `parent`, or below a temporary directory.
    pub(super) fn create(parent: Option<&Path>, name: &str) -> Result<Self, WriteError> {
        let (root, temporary) = match parent {
            Some(parent) => (parent.join(name), None),
            None => {
                let temp_dir = TempDir::with_prefix("nomad-debug-");
                let temp_dir = temp_dir.map_err(|error| WriteError { path: std::env::temp_dir(), error })?;
                (temp_dir.path().join(name), Some(temp_dir))
            }
        };
        // Never add to an existing capture.
        if root.exists() {
            return Err(WriteError { path: root, error: io::ErrorKind::AlreadyExists.into() });
        }
        let capture_dir = Self { root, _temporary: temporary };
        capture_dir.create_dirs(&capture_dir.root)?;
        Ok(capture_dir)
    }

    fn create_dirs(&self, directory: &Path) -> Result<(), WriteError> {
        let result = DirBuilder::new().recursive(true).mode(0o700).create(directory);
        result.map_err(|error| WriteError { path: directory.to_owned(), error })
    }

    /// Returns the directory's path.
    pub(super) fn path(&self) -> &Path {
        &self.root
    }

    /// Creates a file. `name` may contain slashes.
    pub(super) fn create_file(&self, name: &str) -> Result<File, WriteError> {
        let path = self.root.join(name);
        self.create_dirs(path.parent().unwrap_or(&self.root))?;
        create_private(&path)
    }

    /// Writes a new file.
    pub(super) fn write(&self, name: &str, bytes: &[u8]) -> Result<(), WriteError> {
        let result = self.create_file(name)?.write_all(bytes);
        result.map_err(|error| WriteError { path: self.root.join(name), error })
    }

    /// Packs the directory into `NAME.tar.gz` in the current directory. The name appears only once the archive is
    /// complete.
    pub(super) fn pack(&self, name: &str) -> Result<PathBuf, WriteError> {
        let (final_path, partial_path) =
            (PathBuf::from(format!("{name}.tar.gz")), PathBuf::from(format!("{name}.tar.gz.part")));
        let packed = self.write_archive(name, &partial_path).and_then(|()| {
            let renamed = std::fs::rename(&partial_path, &final_path);
            renamed.map_err(|error| WriteError { path: final_path.clone(), error })
        });
        if packed.is_err() {
            // The original error is the one to report.
            let _best_effort = std::fs::remove_file(&partial_path);
        }
        packed.map(|()| final_path)
    }

    fn write_archive(&self, name: &str, partial_path: &Path) -> Result<(), WriteError> {
        let file = create_private(partial_path)?;
        let pack = || {
            let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
            archive.append_dir_all(name, &self.root)?;
            archive.into_inner()?.finish()?.sync_all()
        };
        pack().map_err(|error| WriteError { path: partial_path.to_owned(), error })
    }
}

/// Makes a name safe as one path component, by percent-encoding separators and shell metacharacters.
pub(super) fn path_component(name: &str) -> String {
    match nomadd_api::encode_path_segment(name) {
        dots if dots.trim_matches('.').is_empty() => format!("_{dots}"),
        part => part,
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn captured_files_are_private_and_never_overwritten() {
        let parent = tempfile::tempdir().unwrap();
        let directory = CaptureDir::create(Some(parent.path()), "x").unwrap();
        directory.write("a/b.json", b"1").unwrap();
        let mode = |path: &str| std::fs::metadata(parent.path().join(path)).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode("x"), mode("x/a"), mode("x/a/b.json")), (0o700, 0o700, 0o600));
        assert!(directory.write("a/b.json", b"2").is_err());
        assert!(CaptureDir::create(Some(parent.path()), "x").is_err());
    }

    #[test]
    fn names_cannot_escape_their_directory() {
        for (name, expected) in
            [("a.global", "a.global"), ("../x", "..%2Fx"), ("..", "_.."), ("", "_"), ("a b", "a%20b")]
        {
            assert_eq!(path_component(name), expected);
        }
    }
}
