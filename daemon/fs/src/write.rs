//! Replaces a file atomically: writes a temporary file, then renames it.

use std::fs::{self, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

/// Which failures a completed write survives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The file and its directory are fsynced: the write survives a power loss.
    Synced,
    /// The write survives a process crash. After a power loss the file may be old, empty or truncated.
    Unsynced,
}

/// Creates or replaces `path`, so that a reader sees either the old or the new content in full.
///
/// The file gets exactly `mode`, whatever the umask. Its directory must exist. Concurrent writers are safe; the last
/// rename wins. A crash can leave a `.PID-N.tmp` file behind, which code that lists the directory must skip.
pub fn write_atomic(
    path: impl AsRef<Path>,
    bytes: impl AsRef<[u8]>,
    mode: u32,
    durability: Durability,
) -> io::Result<()> {
    let path = path.as_ref();
    write_atomic_via_directory(parent_directory(path), path, bytes.as_ref(), mode, durability)
}

/// Like [`write_atomic`], but creates the temporary file in `temp_directory`, which must be on the same filesystem.
pub fn write_atomic_via_directory(
    temp_directory: &Path,
    path: &Path,
    bytes: &[u8],
    mode: u32,
    durability: Durability,
) -> io::Result<()> {
    let sync = durability == Durability::Synced;
    let (temporary, mut file) = create_temporary(temp_directory)?;
    let mut replace = || {
        file.write_all(bytes)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        if sync {
            file.sync_all()?;
        }
        fs::rename(&temporary, path)
    };
    // The error of the write matters more than that of the cleanup.
    replace().inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    if sync { File::open(parent_directory(path))?.sync_all() } else { Ok(()) }
}

fn parent_directory(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

/// Never opens an existing file: it could be a symlink, or readable by others.
fn create_temporary(directory: &Path) -> io::Result<(PathBuf, File)> {
    static NEXT_FILE_NUMBER: AtomicU64 = AtomicU64::new(0);
    loop {
        let path =
            directory.join(format!(".{}-{}.tmp", std::process::id(), NEXT_FILE_NUMBER.fetch_add(1, Ordering::Relaxed)));
        match File::options().write(true).create_new(true).mode(0o600).open(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            opened => return opened.map(|file| (path, file)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_content_and_mode() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        for (content, mode, durability) in [("first", 0o666, Durability::Unsynced), ("2", 0o600, Durability::Synced)] {
            write_atomic(&path, content, mode, durability).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), content);
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, mode);
        }
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }

    #[test]
    fn failed_write_leaves_no_temporary_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("directory");
        fs::create_dir(&path).unwrap();
        let error = write_atomic(&path, "content", 0o600, Durability::Synced).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::IsADirectory);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }
}
