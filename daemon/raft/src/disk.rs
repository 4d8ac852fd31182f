//! The disk abstraction, which lets tests inject faults, and lets simulated crashes lose unsynced writes.
//!
//! Everything that must survive a crash goes through it: log segments, snapshots and the file with the format version.
//! `disk/real.rs` uses the operating system, and `disk/faulty.rs` is a wrapper that fails on demand.

mod faulty;
mod real;

use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;

pub use faulty::{Faults, FaultyDisk};
pub use real::RealDisk;

/// Whether acknowledged writes survive the loss of power.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Durability {
    /// Every acknowledged write is on the disk.
    #[default]
    Sync,
    /// Writes reach the operating system only: they survive the process, not the machine (`-dev`).
    NoSync,
}

/// How a file is opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Open an existing file read-only.
    Read,
    /// Open an existing file for writing in place.
    Write,
    /// Create the file, or truncate an existing one.
    Create,
}

/// A file system. Paths include the data directory; they are not relative to it.
pub trait Disk: Debug + Send + Sync + 'static {
    /// Creates a directory and its parents, unless it exists.
    fn create_directory(&self, path: &Path) -> io::Result<()>;
    /// Lists the names in a directory, sorted.
    fn list(&self, directory: &Path) -> io::Result<Vec<String>>;
    /// Opens a file.
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;
    /// Renames a file atomically, replacing the target.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Removes a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes a directory's entries durable.
    fn sync_directory(&self, directory: &Path) -> io::Result<()>;
    /// Bytes that this process can still write on the file system of `path`.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
}

/// An open file; positions and lengths in bytes.
pub trait DiskFile: Debug + Send + Sync + 'static {
    /// Its length.
    fn length(&self) -> io::Result<u64>;
    /// Fills `buf` from `offset` on; fewer bytes only at the end of the file.
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize>;
    /// Writes all of `data` at `offset`.
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()>;
    /// Extends the file with zeros to at least `length`, so that later writes need no new blocks.
    fn reserve(&self, length: u64) -> io::Result<()>;
    /// Makes what was written durable.
    fn sync(&self) -> io::Result<()>;
}

/// Reads a whole file.
pub(crate) fn read_all(file: &dyn DiskFile) -> io::Result<Vec<u8>> {
    let length = usize::try_from(file.length()?).map_err(|_| io::Error::from(io::ErrorKind::FileTooLarge))?;
    let mut bytes = vec![0; length];
    let read = file.read_at(&mut bytes, 0)?;
    bytes.truncate(read);
    Ok(bytes)
}

/// Writes a small file atomically and durably. It cannot use `nomadd_fs`, because the write must go through [`Disk`].
pub(crate) fn write_atomic(disk: &dyn Disk, path: &Path, content: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension("tmp");
    let file = disk.open(&temporary, OpenMode::Create)?;
    file.write_at(content, 0)?;
    file.sync()?;
    disk.rename(&temporary, path)?;
    match path.parent() {
        Some(directory) => disk.sync_directory(directory),
        None => Ok(()),
    }
}
