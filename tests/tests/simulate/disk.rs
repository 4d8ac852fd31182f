//! An in-memory disk. A crash preserves synced data and a random part of the rest: writes are lost or torn, and
//! directory entries that were not synced revert. The disk can be full, and its syncs can fail.
//!
//! Each incarnation of a server (one run, from start to crash) gets its own view, which fails after the crash. A
//! `Mutant` is a deliberate defect that the cluster simulation must detect.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use nomadd_raft::disk::{Disk, DiskFile, OpenMode};

use super::mutant::Mutant;
use super::random::Random;
use super::tamper;

/// The content of a file.
#[derive(Clone, Debug, Default)]
struct FileContent {
    current: Vec<u8>,
    durable: Vec<u8>,
    unsynced: Vec<(usize, Vec<u8>)>,
}

/// A change to directory entries.
#[derive(Clone, Debug)]
enum DirectoryChange {
    Create(PathBuf, u64),
    Rename(PathBuf, PathBuf),
    Remove(PathBuf),
}

#[derive(Clone, Debug, Default)]
struct Inner {
    contents: BTreeMap<u64, FileContent>,
    names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    unsynced_changes: Vec<DirectoryChange>,
    directories: BTreeSet<PathBuf>,
    last_inode: u64,
    /// The last Raft vote that the `VoteNotPersisted` mutant allowed to reach the disk.
    last_vote: Option<Vec<u8>>,
}

impl DirectoryChange {
    fn apply(self, names: &mut BTreeMap<PathBuf, u64>) {
        match self {
            Self::Create(path, inode) => drop(names.insert(path, inode)),
            Self::Rename(from, to) => {
                if let Some(inode) = names.remove(&from) {
                    names.insert(to, inode);
                }
            }
            Self::Remove(path) => drop(names.remove(&path)),
        }
    }
}

/// The disk of a host.
#[derive(Debug)]
pub struct HostDisk {
    inner: Mutex<Inner>,
    pub full: AtomicBool,
    pub sync_fails: AtomicBool,
    current_incarnation: AtomicU64,
    mutant: Option<Mutant>,
    random: Random,
}

impl HostDisk {
    pub fn new(random: Random, mutant: Option<Mutant>) -> Arc<Self> {
        Arc::new(Self {
            inner: Mutex::default(),
            full: AtomicBool::new(false),
            sync_fails: AtomicBool::new(false),
            current_incarnation: AtomicU64::new(0),
            mutant,
            random,
        })
    }

    /// A view for a new incarnation; earlier views fail from now on.
    pub fn view(self: &Arc<Self>) -> Arc<DiskView> {
        Arc::new(DiskView {
            storage: Arc::clone(self),
            incarnation: self.current_incarnation.fetch_add(1, Ordering::SeqCst) + 1,
        })
    }

    /// Simulates a power loss, which keeps a random part of the unsynced data.
    pub fn crash(&self) {
        self.current_incarnation.fetch_add(1, Ordering::SeqCst);
        let mut inner = self.inner.lock().unwrap();
        let surviving_changes = self.random.below(inner.unsynced_changes.len() as u64 + 1) as usize;
        let mut names = std::mem::take(&mut inner.durable_names);
        for change in std::mem::take(&mut inner.unsynced_changes).into_iter().take(surviving_changes) {
            change.apply(&mut names);
        }
        inner.durable_names.clone_from(&names);
        inner.names = names;
        for content in inner.contents.values_mut() {
            let mut surviving = std::mem::take(&mut content.durable);
            for (offset, data) in std::mem::take(&mut content.unsynced) {
                let length = match self.random.below(3) {
                    0 => 0,
                    1 => data.len(),
                    _ => self.random.below(data.len() as u64 + 1) as usize,
                };
                write_into(&mut surviving, offset, &data[..length]);
            }
            content.current.clone_from(&surviving);
            content.durable = surviving;
        }
        let Inner { contents, names, .. } = &mut *inner;
        let used: BTreeSet<u64> = names.values().copied().collect();
        contents.retain(|inode, _| used.contains(inode));
    }

    /// A copy of the current content, as if all of it were synced.
    pub fn capture_image(&self) -> DiskImage {
        DiskImage(self.inner.lock().unwrap().clone())
    }
    /// Replaces the disk's content with an image.
    pub fn restore(&self, image: &DiskImage) {
        *self.inner.lock().unwrap() = image.0.clone();
    }
    /// Deletes all files except those with these names.
    pub fn delete_all_except(&self, except: &[&str]) {
        let mut inner = self.inner.lock().unwrap();
        let is_retained = |path: &PathBuf| except.iter().any(|name| path.ends_with(name));
        inner.names.retain(|path, _| is_retained(path));
        inner.durable_names.retain(|path, _| is_retained(path));
        inner.unsynced_changes.clear();
    }
}

/// The image of a disk.
#[derive(Clone, Debug)]
pub struct DiskImage(Inner);

fn write_into(buf: &mut Vec<u8>, offset: usize, data: &[u8]) {
    if data.is_empty() {
        return;
    }
    if buf.len() < offset + data.len() {
        buf.resize(offset + data.len(), 0);
    }
    buf[offset..offset + data.len()].copy_from_slice(data);
}

/// The disk as one incarnation of a server sees it.
#[derive(Debug)]
pub struct DiskView {
    storage: Arc<HostDisk>,
    incarnation: u64,
}

fn os_error(errno: i32) -> io::Error {
    io::Error::from_raw_os_error(errno)
}
const EIO: i32 = 5;
const ENOSPC: i32 = 28;

impl DiskView {
    fn check_alive(&self) -> io::Result<()> {
        if self.storage.current_incarnation.load(Ordering::SeqCst) == self.incarnation {
            Ok(())
        } else {
            Err(os_error(EIO))
        }
    }
    fn check_writable(&self) -> io::Result<()> {
        self.check_alive()?;
        if self.storage.full.load(Ordering::SeqCst) { Err(os_error(ENOSPC)) } else { Ok(()) }
    }
    fn check_syncable(&self) -> io::Result<()> {
        self.check_alive()?;
        if self.storage.sync_fails.load(Ordering::SeqCst) { Err(os_error(EIO)) } else { Ok(()) }
    }
    fn change_directory(&self, change: DirectoryChange) {
        let mut inner = self.storage.inner.lock().unwrap();
        change.clone().apply(&mut inner.names);
        inner.unsynced_changes.push(change);
    }
}

/// `DiskView` behind an Arc, since files refer to it.
#[derive(Debug)]
pub struct SimDisk(pub Arc<DiskView>);

impl Disk for SimDisk {
    fn create_directory(&self, path: &Path) -> io::Result<()> {
        self.0.check_alive()?;
        self.0.storage.inner.lock().unwrap().directories.insert(path.to_owned());
        Ok(())
    }
    fn list(&self, directory: &Path) -> io::Result<Vec<String>> {
        self.0.check_alive()?;
        let inner = self.0.storage.inner.lock().unwrap();
        let files = inner.names.keys().filter(|path| path.parent() == Some(directory));
        // A directory exists as long as it has entries.
        let directories =
            inner.names.keys().filter_map(|path| path.parent()).filter(|path| path.parent() == Some(directory));
        let name = |path: &Path| Some(path.file_name()?.to_str()?.to_owned());
        let names: BTreeSet<String> = files.map(PathBuf::as_path).chain(directories).filter_map(name).collect();
        Ok(names.into_iter().collect())
    }
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        self.0.check_alive()?;
        let inode = match mode {
            OpenMode::Read | OpenMode::Write => {
                let inner = self.0.storage.inner.lock().unwrap();
                *inner.names.get(path).ok_or(io::ErrorKind::NotFound)?
            }
            OpenMode::Create => {
                self.0.check_writable()?;
                let mut inner = self.0.storage.inner.lock().unwrap();
                inner.last_inode += 1;
                let inode = inner.last_inode;
                inner.contents.insert(inode, FileContent::default());
                let change = DirectoryChange::Create(path.to_owned(), inode);
                change.clone().apply(&mut inner.names);
                inner.unsynced_changes.push(change);
                inode
            }
        };
        Ok(Arc::new(SimFile { view: Arc::clone(&self.0), inode }))
    }
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.0.check_alive()?;
        if self.0.storage.mutant == Some(Mutant::MissingTable)
            && to.extension().is_some_and(|extension| extension == "snapshot")
        {
            let mut inner = self.0.storage.inner.lock().unwrap();
            let inode = inner.names.get(from).copied();
            if let Some(content) = inode.and_then(|inode| inner.contents.get_mut(&inode)) {
                let tampered = tamper::without_namespaces(&content.current);
                content.current.clone_from(&tampered);
                content.durable = tampered;
            }
        }
        self.0.change_directory(DirectoryChange::Rename(from.to_owned(), to.to_owned()));
        Ok(())
    }
    fn remove(&self, path: &Path) -> io::Result<()> {
        self.0.check_alive()?;
        self.0.change_directory(DirectoryChange::Remove(path.to_owned()));
        Ok(())
    }
    fn sync_directory(&self, _: &Path) -> io::Result<()> {
        self.0.check_syncable()?;
        if self.0.storage.mutant == Some(Mutant::NoFsync) {
            return Ok(());
        }
        let mut inner = self.0.storage.inner.lock().unwrap();
        inner.unsynced_changes.clear();
        inner.durable_names = inner.names.clone();
        Ok(())
    }
    fn free_bytes(&self, _: &Path) -> io::Result<u64> {
        Ok(if self.0.storage.full.load(Ordering::SeqCst) { 0 } else { 1 << 40 })
    }
}

#[derive(Debug)]
struct SimFile {
    view: Arc<DiskView>,
    inode: u64,
}

impl SimFile {
    fn with_content<T>(&self, f: impl FnOnce(&mut FileContent) -> T) -> io::Result<T> {
        let mut inner = self.view.storage.inner.lock().unwrap();
        inner.contents.get_mut(&self.inode).map(f).ok_or_else(|| os_error(EIO))
    }
}

impl DiskFile for SimFile {
    fn length(&self) -> io::Result<u64> {
        self.view.check_alive()?;
        self.with_content(|content| content.current.len() as u64)
    }
    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        self.view.check_alive()?;
        self.with_content(|content| {
            let rest = content.current.get(offset as usize..).unwrap_or_default();
            let count = rest.len().min(buf.len());
            buf[..count].copy_from_slice(&rest[..count]);
            count
        })
    }
    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.view.check_writable()?;
        let mut data = data.to_vec();
        let mutant = self.view.storage.mutant;
        if matches!(mutant, Some(Mutant::VoteNotPersisted | Mutant::LostTruncation)) {
            let mut inner = self.view.storage.inner.lock().unwrap();
            let Inner { contents, last_vote, .. } = &mut *inner;
            let existing = contents.get(&self.inode).map(|content| content.current.clone()).unwrap_or_default();
            tamper::alter_log_records(&existing, &mut data, mutant, last_vote);
        }
        self.with_content(|content| {
            write_into(&mut content.current, offset as usize, &data);
            content.unsynced.push((offset as usize, data));
        })
    }
    fn reserve(&self, _: u64) -> io::Result<()> {
        // Behaves like a file system without preallocation, which is allowed and keeps the files small.
        self.view.check_writable()
    }
    fn sync(&self) -> io::Result<()> {
        self.view.check_syncable()?;
        if self.view.storage.mutant == Some(Mutant::NoFsync) {
            return Ok(());
        }
        self.with_content(|content| {
            content.unsynced.clear();
            content.durable.clone_from(&content.current);
        })
    }
}
