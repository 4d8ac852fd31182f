//! Dynamic users: user IDs reserved for one running task. They use systemd's dynamic user range and its lock files, so
//! neither side hands out an ID that the other uses.
//!
//! The agent picks a free ID and the executor (the per-task monitor process) holds the lock, so the reservation lasts
//! as long as the task, independently of the agent.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The range of dynamic user IDs.
pub const ID_RANGE: RangeInclusive<u32> = 61_184..=65_519;

/// The directory of systemd's lock file for each ID in use.
const LOCK_DIRECTORY: &str = "/run/systemd/dynamic-uid";

/// A user ID that stays reserved until this is dropped.
#[derive(Debug)]
pub struct Reservation {
    path: PathBuf,
    /// Closing the last descriptor releases the lock.
    _lock: File,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        // Unlink while still locked, so that a waiter on the old file sees that it is unlinked.
        drop(fs::remove_file(&self.path));
    }
}

/// Reserves an ID. Fails with `ResourceBusy` if it is taken.
pub fn reserve(id: u32) -> io::Result<Reservation> {
    reserve_in(Path::new(LOCK_DIRECTORY), id)
}

fn reserve_in(directory: &Path, id: u32) -> io::Result<Reservation> {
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
            return Ok(Reservation { path, _lock: file });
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
