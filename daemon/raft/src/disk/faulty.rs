//! A [`Disk`] wrapper that injects faults for tests.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, RwLock};

use super::{Disk, DiskFile, OpenMode};

/// The fault switches of a `FaultyDisk`, shared with the test.
#[derive(Debug)]
pub struct Faults {
    /// Syncs of files and directories fail with an I/O error.
    pub fail_sync: AtomicBool,
    /// Only syncs of directories fail.
    pub fail_directory_sync: AtomicBool,
    /// Writes fail with "no space left".
    pub fail_write: AtomicBool,
    /// The free bytes to report. `u64::MAX` passes the query through.
    pub free_bytes: AtomicU64,
    /// Syncs that succeeded.
    pub syncs: AtomicU64,
    /// A write lock on it blocks every sync.
    pub sync_pause_lock: RwLock<()>,
}

impl Default for Faults {
    fn default() -> Self {
        Self {
            fail_sync: AtomicBool::new(false),
            fail_directory_sync: AtomicBool::new(false),
            fail_write: AtomicBool::new(false),
            free_bytes: AtomicU64::new(u64::MAX),
            syncs: AtomicU64::new(0),
            sync_pause_lock: RwLock::new(()),
        }
    }
}

impl Faults {
    fn check_sync(&self) -> io::Result<()> {
        let _guard = self.sync_pause_lock.read();
        if self.fail_sync.load(Ordering::SeqCst) {
            return Err(io::Error::from_raw_os_error(rustix::io::Errno::IO.raw_os_error()));
        }
        self.syncs.fetch_add(1, Ordering::SeqCst);
        Ok(())
    }
    fn check_write(&self) -> io::Result<()> {
        if self.fail_write.load(Ordering::SeqCst) {
            return Err(io::Error::from_raw_os_error(rustix::io::Errno::NOSPC.raw_os_error()));
        }
        Ok(())
    }
}

/// A disk with injectable faults.
#[derive(Debug)]
pub struct FaultyDisk {
    inner: Arc<dyn Disk>,
    faults: Arc<Faults>,
}

impl FaultyDisk {
    /// Wraps a disk; `faults` controls the failures.
    pub fn new(inner: Arc<dyn Disk>, faults: Arc<Faults>) -> Self {
        Self { inner, faults }
    }
}

impl Disk for FaultyDisk {
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.inner.create_directory(path)
    }
    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.inner.list(directory)
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if mode == OpenMode::Create {
            self.faults.check_write()?;
        }
        Ok(Arc::new(FaultyFile { inner: self.inner.open(path, mode)?, faults: Arc::clone(&self.faults) }))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.inner.rename(from, to)
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.inner.remove(path)
    }
    fn sync_directory(&self, directory: &Path) -> io::Result<()> {
        if self.faults.fail_directory_sync.load(Ordering::SeqCst) {
            return Err(io::Error::other("the directory cannot be synced"));
        }
        self.faults.check_sync()?;
        self.inner.sync_directory(directory)
    }
    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        match self.faults.free_bytes.load(Ordering::SeqCst) {
            u64::MAX => self.inner.free_bytes(path),
            bytes => Ok(bytes),
        }
    }
}

#[derive(Debug)]
struct FaultyFile {
    inner: Arc<dyn DiskFile>,
    faults: Arc<Faults>,
}

impl DiskFile for FaultyFile {
    fn length(&self) -> io::Result<u64> {
        self.inner.length()
    }
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.inner.read_at(buf, offset)
    }
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.faults.check_write()?;
        self.inner.write_at(data, offset)
    }
    fn reserve(&self, length: u64) -> io::Result<()> {
        self.faults.check_write()?;
        self.inner.reserve(length)
    }
    fn sync(&self) -> io::Result<()> {
        self.faults.check_sync()?;
        self.inner.sync()
    }
}
