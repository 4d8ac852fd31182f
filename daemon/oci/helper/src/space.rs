//! Monitors the free space of the image store's disk during writes, so that a reserve stays free.

use std::fs::File;
use std::io::{self, Read};

use crate::process::Failure;

/// The number of bytes written between checks. Six pulls with three layers each cannot use up the reserve between
/// checks.
const CHECK_INTERVAL_BYTES: u64 = 8 << 20;
/// The size counted for each created file, directory or link, even an empty one. File systems typically have one inode
/// per this many bytes.
pub const BYTES_PER_ENTRY: u64 = 16 << 10;

/// A monitor of a disk's free bytes and inodes.
pub struct SpaceMonitor {
    file_on_disk: File,
    min_free_bytes: u64,
    unchecked_bytes: u64,
}

impl SpaceMonitor {
    /// Monitors the file system that holds `file_on_disk`, keeping `min_free_bytes` (the reserve) free.
    pub fn new(file_on_disk: File, min_free_bytes: u64) -> Self {
        Self { file_on_disk, min_free_bytes, unchecked_bytes: 0 }
    }

    /// Fails if free space is below the reserve.
    pub fn check(&mut self) -> io::Result<()> {
        self.unchecked_bytes = 0;
        let stats = rustix::fs::fstatvfs(&self.file_on_disk)?;
        // File systems that allocate inodes dynamically report a total of zero.
        let min_free_inodes = (self.min_free_bytes / BYTES_PER_ENTRY).min(stats.f_files / 10);
        match stats.f_bavail.saturating_mul(stats.f_frsize) < self.min_free_bytes || stats.f_favail < min_free_inodes {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    }

    /// Records written bytes and checks the free space periodically.
    pub fn record_write(&mut self, bytes: u64) -> io::Result<()> {
        self.unchecked_bytes = self.unchecked_bytes.saturating_add(bytes);
        if self.unchecked_bytes >= CHECK_INTERVAL_BYTES { self.check() } else { Ok(()) }
    }

    /// Copies `from` to `to` while checking the free space. Returns the number of bytes.
    pub fn copy(&mut self, from: &mut impl Read, to: &mut File) -> io::Result<u64> {
        let mut total = 0;
        loop {
            // If both ends are files, the kernel shares or copies the blocks itself.
            let copied = io::copy(&mut from.by_ref().take(CHECK_INTERVAL_BYTES), to)?;
            if copied == 0 {
                return Ok(total);
            }
            total += copied;
            self.record_write(copied)?;
        }
    }
}

/// Returns the error for a full disk.
pub fn disk_full() -> Failure {
    Failure::recoverable(
        "the disk of the image store is full or out of inodes; free some space, or remove unused images (PUT \
         /v1/client/gc on the node)",
    )
}
