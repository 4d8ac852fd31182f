//! The room on the disk of the image store, looked at while it is written to, so that some always stays free.

use std::fs::File;
use std::io::{self, Read};

use crate::process::Failure;

/// After how many bytes the disk is looked at again. Six pulls with three layers each write less than what stays free before
/// each of them has looked.
const CHECK_INTERVAL_BYTES: u64 = 8 << 20;
/// What an entry counts as without any content: file systems come with one inode for about so many bytes.
pub const ENTRY: u64 = 16 << 10;

/// A disk that is written to, whose inodes may be used up before its bytes.
pub struct Space {
    disk: File,
    min_free_bytes: u64,
    since: u64,
}

impl Space {
    /// The disk that a file or folder is on, and how many bytes of it stay free.
    pub fn of(disk: File, min_free_bytes: u64) -> Self {
        Self { disk, min_free_bytes, since: 0 }
    }

    /// Fails when too little is left.
    pub fn check(&mut self) -> io::Result<()> {
        self.since = 0;
        let disk = rustix::fs::fstatvfs(&self.disk)?;
        // File systems that make inodes as they need them say that they have none at all.
        let keep_inodes = (self.min_free_bytes / ENTRY).min(disk.f_files / 10);
        match disk.f_bavail.saturating_mul(disk.f_frsize) < self.min_free_bytes || disk.f_favail < keep_inodes {
            true => Err(io::ErrorKind::StorageFull.into()),
            false => Ok(()),
        }
    }

    /// Notes that so many bytes were written, and looks now and then.
    pub fn take(&mut self, bytes: u64) -> io::Result<()> {
        self.since = self.since.saturating_add(bytes);
        if self.since >= CHECK_INTERVAL_BYTES { self.check() } else { Ok(()) }
    }

    /// Copies all that can be read; how much it was.
    pub fn copy(&mut self, from: &mut impl Read, to: &mut File) -> io::Result<u64> {
        let mut all = 0;
        loop {
            // Between files the kernel shares or copies the blocks itself.
            let copied = io::copy(&mut from.by_ref().take(CHECK_INTERVAL_BYTES), to)?;
            if copied == 0 {
                return Ok(all);
            }
            all += copied;
            self.take(copied)?;
        }
    }
}

/// What is said of a disk without room.
pub fn full() -> Failure {
    Failure::recoverable(
        "the disk of the image store is full or out of inodes; free some space, or remove unused images (PUT \
         /v1/client/gc on the node)",
    )
}
