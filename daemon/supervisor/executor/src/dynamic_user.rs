//! User ids that are one task's alone while it runs. They are of the range that systemd keeps for its dynamic users, and
//! reserved as it reserves them, by a locked file for each: neither takes one that the other has given out.
//!
//! The daemon looks for a free one; the executor holds the lock, so it ends with the task, whatever becomes of the daemon.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The ids.
pub const IDS: RangeInclusive<u32> = 61_184..=65_519;

/// Where systemd has a file for each id that is in use.
const LOCK_DIRECTORY: &str = "/run/systemd/dynamic-uid";

/// An id that nobody else gets until this is dropped.
#[derive(Debug)]
pub struct Reserved {
    path: PathBuf,
    /// The kernel forgets the lock with the last descriptor.
    _lock: File,
}

impl Drop for Reserved {
    fn drop(&mut self) {
        // While it is locked: who waits for the old file sees that it has no name any more.
        drop(fs::remove_file(&self.path));
    }
}

/// Reserves an id; an error of kind `ResourceBusy` if it is another's.
pub fn reserve(id: u32) -> io::Result<Reserved> {
    reserve_in(Path::new(LOCK_DIRECTORY), id)
}

fn reserve_in(directory: &Path, id: u32) -> io::Result<Reserved> {
    DirBuilder::new().recursive(true).mode(0o755).create(directory)?;
    let path = directory.join(id.to_string());
    loop {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true).mode(0o600).custom_flags(libc::O_NOFOLLOW);
        let file = options.open(&path)?;
        match file.try_lock() {
            Err(TryLockError::WouldBlock) => return Err(io::ErrorKind::ResourceBusy.into()),
            Err(TryLockError::Error(error)) => return Err(error),
            Ok(()) => {}
        }
        if file.metadata()?.nlink() > 0 {
            return Ok(Reserved { path, _lock: file });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reserved_id_is_exclusive_until_it_is_released() {
        let directory = std::env::temp_dir().join(format!("nomadd-ids-{}", std::process::id()));
        let first = reserve_in(&directory, 5).unwrap();
        assert_eq!(reserve_in(&directory, 5).unwrap_err().kind(), io::ErrorKind::ResourceBusy);
        let other = reserve_in(&directory, 6).unwrap();
        drop(first);
        drop(reserve_in(&directory, 5).unwrap());
        drop(other);
        fs::remove_dir(&directory).unwrap();
    }
}
