//! Opens files only beneath an allocation's directory, using openat2 with RESOLVE_BENEATH and NO_MAGICLINKS. Only
//! directories and regular files are opened for reading.
//!
//! Blocking; called on a thread pool.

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
pub struct ConfinedRoot {
    path: PathBuf,
    tasks: Vec<String>,
}

impl ConfinedRoot {
    /// The directory of an allocation with these tasks.
    pub fn new(path: &Path, tasks: Vec<String>) -> Self {
        Self { path: path.to_owned(), tasks }
    }

    /// The absolute path, for messages.
    pub fn display_path(&self, path: &str) -> PathBuf {
        let relative = relative_path(path);
        if relative == "." { self.path.clone() } else { self.path.join(relative) }
    }

    fn map_errno(&self, operation: &'static str, path: &str) -> impl FnOnce(Errno) -> FsError + use<> {
        let (display_path, requested) = (self.display_path(path), path.to_owned());
        move |error| match error {
            Errno::NOENT | Errno::NOTDIR => FsError::NotFound { operation, path: display_path },
            // ELOOP covers magic links of /proc and symlink loops.
            Errno::XDEV | Errno::LOOP => FsError::Escapes(requested),
            error => FsError::System { operation, path: display_path, source: error.into() },
        }
    }

    /// Locates a file: returns an `O_PATH` descriptor, which does not open it for I/O.
    fn locate(&self, operation: &'static str, path: &str) -> Result<(OwnedFd, Stat), FsError> {
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let root = rustix::fs::openat(CWD, &self.path, flags | OFlags::DIRECTORY | OFlags::NOFOLLOW, Mode::empty())
            .map_err(self.map_errno(operation, path))?;
        let resolve = ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS;
        let open = || rustix::fs::openat2(&root, relative_path(path), flags, Mode::empty(), resolve);
        // The kernel returns EAGAIN after a concurrent rename. A task could rename forever, so the retries are limited.
        let mut located = open();
        for _ in 0..16 {
            if !matches!(located, Err(Errno::AGAIN | Errno::INTR)) {
                break;
            }
            located = open();
        }
        let located = located.map_err(self.map_errno(operation, path))?;
        let stat = rustix::fs::fstat(&located).map_err(self.map_errno(operation, path))?;
        Ok((located, stat))
    }

    /// Opens a located file for reading through its descriptor, so that it cannot be swapped meanwhile.
    fn reopen(&self, path: &str, located: &OwnedFd, flags: OFlags) -> Result<OwnedFd, FsError> {
        let fd_path = format!("/proc/self/fd/{}", located.as_raw_fd());
        let flags = flags | OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOCTTY | OFlags::NONBLOCK;
        rustix::fs::openat(CWD, fd_path, flags, Mode::empty()).map_err(self.map_errno("open", path))
    }

    /// Opens a regular file that is not secret.
    pub fn open(&self, path: &str) -> Result<OwnedFd, FsError> {
        let (located, stat) = self.locate("stat", path)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::RegularFile => {}
            FileType::Directory => return Err(FsError::IsDirectory(path.to_owned())),
            other => return Err(FsError::NotRegular { path: path.to_owned(), kind: info::kind_name(other) }),
        }
        if self.is_secret(&located) {
            return Err(FsError::Secret(path.to_owned()));
        }
        self.reopen(path, &located, OFlags::empty())
    }

    /// Opens a directory.
    pub fn open_directory(&self, path: &str) -> Result<OwnedFd, FsError> {
        let (located, stat) = self.locate("open", path)?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::Directory {
            return Err(FsError::NotDirectory(path.to_owned()));
        }
        self.reopen(path, &located, OFlags::DIRECTORY)
    }

    /// Whether a located file is below a secrets directory, whichever path led to it.
    fn is_secret(&self, located: &OwnedFd) -> bool {
        let real_path = |descriptor: &OwnedFd| fs::read_link(format!("/proc/self/fd/{}", descriptor.as_raw_fd())).ok();
        let flags = OFlags::PATH | OFlags::CLOEXEC;
        let root = rustix::fs::openat(CWD, &self.path, flags, Mode::empty()).ok();
        let (Some(root), Some(file)) = (root.as_ref().and_then(real_path), real_path(located)) else { return true };
        self.tasks.iter().any(|task| {
            let task_dir = root.join(task);
            file.starts_with(task_dir.join("secrets")) || file.starts_with(task_dir.join("private"))
        })
    }

    /// The entries of a directory, sorted by name.
    pub fn list(&self, path: &str) -> Result<Vec<AllocFileInfo>, FsError> {
        let directory = self.open_directory(path)?;
        let read_error =
            |source: io::Error| FsError::System { operation: "read", path: self.display_path(path), source };
        let mut entries = Vec::new();
        let dir_entries = rustix::fs::Dir::read_from(&directory).map_err(|error| read_error(error.into()))?;
        for entry in dir_entries {
            let entry = entry.map_err(|error| read_error(error.into()))?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            // Entries that were deleted meanwhile are skipped.
            if let Ok(stat) = rustix::fs::statat(&directory, name, AtFlags::SYMLINK_NOFOLLOW) {
                entries.push(info::file_info(&name.to_string_lossy(), &stat));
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
        let (located, stat) = self.locate("stat", path)?;
        let display_path = self.display_path(path);
        let name = display_path.file_name().unwrap_or(OsStr::new("/")).to_string_lossy().into_owned();
        let mut info = info::file_info(&name, &stat);
        if FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile && !self.is_secret(&located) {
            let mut head = vec![0; 512];
            let file = self.reopen(path, &located, OFlags::empty())?;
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
fn relative_path(path: &str) -> &str {
    match path.trim_start_matches('/') {
        "" => ".",
        relative => relative,
    }
}
