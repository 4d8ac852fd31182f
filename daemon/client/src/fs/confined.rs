//! Opens files only beneath an allocation's directory, using openat2 with RESOLVE_BENEATH and NO_MAGICLINKS. Only
//! directories and regular files are opened for reading.
//!
//! Blocking; called on a pool.

use std::ffi::OsStr;
use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nomadd_model::AllocFileInfo;
use rustix::fs::{AtFlags, CWD, FileType, Mode, OFlags, ResolveFlags, Stat};
use rustix::io::Errno;

use crate::fs::FsError;
use crate::fs::info;

/// The maximum number of entries in a listing; a task could create millions.
const MAX_ENTRIES: usize = 100_000;

/// An allocation's directory, with the task names that locate its secrets directories.
#[derive(Clone, Debug)]
pub struct Root {
    path: PathBuf,
    tasks: Vec<String>,
}

impl Root {
    /// The directory of an allocation with these tasks.
    pub fn new(path: &Path, tasks: Vec<String>) -> Self {
        Self { path: path.to_owned(), tasks }
    }

    /// The absolute path, for messages.
    pub fn display(&self, path: &str) -> PathBuf {
        let inner = inner(path);
        if inner == "." { self.path.clone() } else { self.path.join(inner) }
    }

    fn failed(&self, what: &'static str, path: &str) -> impl FnOnce(Errno) -> FsError + use<> {
        let (display_path, requested) = (self.display(path), path.to_owned());
        move |error| match error {
            Errno::NOENT | Errno::NOTDIR => FsError::NotFound { what, path: display_path },
            // ELOOP covers magic links of /proc and symlink loops.
            Errno::XDEV | Errno::LOOP => FsError::Escapes(requested),
            error => FsError::System { what, path: display_path, source: error.into() },
        }
    }

    /// Finds a file without opening it.
    fn locate(&self, what: &'static str, path: &str) -> Result<(OwnedFd, Stat), FsError> {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let root = rustix::fs::openat(CWD, &self.path, flags | OFlags::DIRECTORY | OFlags::NOFOLLOW, Mode::empty())
            .map_err(self.failed(what, path))?;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        let open = || rustix::fs::openat2(&root, inner(path), flags, Mode::empty(), resolve);
        // The kernel returns EAGAIN after a concurrent rename. A task could rename forever, so the retries are limited.
        let mut found = open();
        for _ in 0..16 {
            if !matches!(found, Err(Errno::AGAIN | Errno::INTR)) {
                break;
            }
            found = open();
        }
        let found = found.map_err(self.failed(what, path))?;
        let stat = rustix::fs::fstat(&found).map_err(self.failed(what, path))?;
        Ok((found, stat))
    }

    /// Opens a located file for reading through its descriptor, so that it cannot be swapped meanwhile.
    fn reopen(&self, path: &str, found: &OwnedFd, flags: OFlags) -> Result<OwnedFd, FsError> {
        let by_descriptor = format!("/proc/self/fd/{}", found.as_raw_fd());
        let flags = flags | OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOCTTY | OFlags::NONBLOCK;
        rustix::fs::openat(CWD, by_descriptor, flags, Mode::empty()).map_err(self.failed("open", path))
    }

    /// Opens a regular file that is not secret.
    pub fn open(&self, path: &str) -> Result<OwnedFd, FsError> {
        let (found, stat) = self.locate("stat", path)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => {}
            FileType::Directory => return Err(FsError::Directory(path.to_owned())),
            other => return Err(FsError::NotRegular { path: path.to_owned(), kind: info::kind_name(other) }),
        }
        if self.is_secret(&found) {
            return Err(FsError::Secret(path.to_owned()));
        }
        self.reopen(path, &found, OFlags::empty())
    }

    /// Opens a directory.
    pub fn open_directory(&self, path: &str) -> Result<OwnedFd, FsError> {
        let (found, stat) = self.locate("open", path)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::Directory {
            return Err(FsError::NotDirectory(path.to_owned()));
        }
        self.reopen(path, &found, OFlags::DIRECTORY)
    }

    /// Whether a located file is below a secrets directory, whichever path led to it.
    fn is_secret(&self, found: &OwnedFd) -> bool {
        let real = |descriptor: &OwnedFd| fs::read_link(format!("/proc/self/fd/{}", descriptor.as_raw_fd())).ok();
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let root = rustix::fs::openat(CWD, &self.path, flags, Mode::empty()).ok();
        let (Some(root), Some(file)) = (root.as_ref().and_then(real), real(found)) else { return true };
        self.tasks.iter().any(|task| {
            let task = root.join(task);
            file.starts_with(task.join("secrets")) || file.starts_with(task.join("private"))
        })
    }

    /// The entries of a directory, sorted by name.
    pub fn list(&self, path: &str) -> Result<Vec<AllocFileInfo>, FsError> {
        let directory = self.open_directory(path)?;
        let failed = |source: io::Error| FsError::System { what: "read", path: self.display(path), source };
        let mut entries = Vec::new();
        let read = rustix::fs::Dir::read_from(&directory).map_err(|error| failed(error.into()))?;
        for entry in read {
            let entry = entry.map_err(|error| failed(error.into()))?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            // Entries that were deleted meanwhile are skipped.
            if let Ok(stat) = rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
                entries.push(info::of(&name.to_string_lossy(), &stat));
            }
            if entries.len() >= MAX_ENTRIES {
                break;
            }
        }
        entries.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(entries)
    }

    /// A file's metadata. The content type is detected only for regular files that are not secret.
    pub fn stat(&self, path: &str) -> Result<AllocFileInfo, FsError> {
        let (found, stat) = self.locate("stat", path)?;
        let display_path = self.display(path);
        let name = display_path.file_name().unwrap_or(OsStr::new("/")).to_string_lossy().into_owned();
        let mut info = info::of(&name, &stat);
        if FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile && !self.is_secret(&found) {
            let mut head = vec![0; 512];
            let file = self.reopen(path, &found, OFlags::empty())?;
            let count = rustix::io::pread(file.as_fd(), &mut head, 0).unwrap_or(0);
            head.truncate(count);
            info.content_type = info::content_type(&name, &head);
        } else {
            "application/octet-stream".clone_into(&mut info.content_type);
        }
        Ok(info)
    }
}

/// Makes a path relative, as openat2 requires.
fn inner(path: &str) -> &str {
    match path.trim_start_matches('/') {
        "" => ".",
        inner => inner,
    }
}
