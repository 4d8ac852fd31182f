//! The tar stream that migrates an ephemeral disk (`alloc/data` and each task's `local`) to another node.
//!
//! A received stream is untrusted: paths must stay beneath the directory, nothing is written through a symlink, and
//! bytes, entries and depth are limited. Symlinks keep their targets: the task could have created them itself, and the
//! agent never follows one out of the allocation. All functions block, and are called on a thread pool.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, Uid};
use rustix::io::Errno;
use tar::{Archive, Builder, EntryType, Header};

use crate::directory::is_valid_task_name;

/// The maximum number of entries in an archive.
const MAX_ENTRIES: usize = 1_000_000;
/// The maximum nesting of directories.
const MAX_DEPTH: usize = 64;
/// The maximum length of a path or symlink target.
const MAX_NAME_BYTES: u64 = 4096;

/// Why an archive cannot be written or unpacked.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// Reading or writing failed.
    #[error("cannot {operation} {path:?}")]
    Io {
        /// The operation.
        operation: &'static str,
        /// The path it was applied to.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The stream is truncated or not a tar archive.
    #[error("the archive stream is truncated or invalid")]
    Stream(#[source] io::Error),
    /// The path is outside the migrated directories.
    #[error("the file {0:?} is not beneath alloc/data or the local directory of a task")]
    PathNotAllowed(PathBuf),
    /// A migrated directory is a symlink.
    #[error("{0:?} is a symbolic link, not a directory")]
    SymlinkedDirectory(PathBuf),
    /// An unsupported file type, such as a device.
    #[error("{0:?} is not a regular file, directory or symbolic link")]
    UnsupportedFileType(PathBuf),
    /// A limit on entries, depth or name length is exceeded.
    #[error("the archive exceeds the limit of {0}")]
    LimitExceeded(&'static str),
    /// The content exceeds the size of the ephemeral disk.
    #[error("the files exceed the ephemeral_disk size of {0} bytes")]
    TooLarge(u64),
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(Errno) -> ArchiveError + use<> {
    let path = path.to_owned();
    move |error| ArchiveError::Io { operation, path, source: error.into() }
}

const RESOLVE_BENEATH: ResolveFlags =
    ResolveFlags::BENEATH.union(ResolveFlags::NO_SYMLINKS).union(ResolveFlags::NO_MAGICLINKS);
const READ_DIRECTORY: OFlags = OFlags::RDONLY.union(OFlags::DIRECTORY).union(OFlags::CLOEXEC);

fn open_directory(root: &impl AsFd, path: &Path) -> Result<OwnedFd, Errno> {
    rustix::fs::openat2(root, path, READ_DIRECTORY, Mode::empty(), RESOLVE_BENEATH)
}

/// The migrated directories, as paths in the archive.
fn migrated_directories(tasks: &[String]) -> impl Iterator<Item = PathBuf> {
    let locals = tasks.iter().filter(|task| is_valid_task_name(task)).map(|task| Path::new(task).join("local"));
    std::iter::once(PathBuf::from("alloc/data")).chain(locals)
}

/// Writes the archive of an allocation. Devices, pipes, sockets and missing directories are skipped. A file that
/// disappears meanwhile fails the stream, so that a partial copy is not taken for a complete one.
pub fn pack(root: &Path, tasks: &[String], out: impl Write) -> Result<(), ArchiveError> {
    let root_fd = rustix::fs::openat(CWD, root, READ_DIRECTORY | OFlags::NOFOLLOW, Mode::empty());
    let root_fd = root_fd.map_err(io_error("open", root))?;
    let mut found = Vec::new();
    for path in migrated_directories(tasks) {
        match open_directory(&root_fd, &path) {
            Ok(directory) => found.push((path, directory)),
            // The allocation never started, or a task replaced the directory with a symlink.
            Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP | Errno::XDEV) => {}
            Err(error) => return Err(io_error("open", &path)(error)),
        }
    }
    let mut stream = Builder::new(out);
    for (path, directory) in &found {
        pack_directory(&mut stream, directory, path, 0)?;
    }
    stream.into_inner().and_then(|mut out| out.flush()).map_err(ArchiveError::Stream)
}

fn new_header(kind: EntryType, stat: &Stat, size: u64) -> Header {
    let mut header = Header::new_gnu();
    header.set_entry_type(kind);
    header.set_mode(stat.st_mode & 0o1777);
    header.set_uid(stat.st_uid.into());
    header.set_gid(stat.st_gid.into());
    header.set_mtime(u64::try_from(stat.st_mtime).unwrap_or_default());
    header.set_size(size);
    header
}

fn pack_directory<W: Write>(
    stream: &mut Builder<W>,
    dir_fd: &OwnedFd,
    path: &Path,
    depth: usize,
) -> Result<(), ArchiveError> {
    if depth >= MAX_DEPTH {
        return Err(ArchiveError::LimitExceeded("64 nested directories"));
    }
    let stat = rustix::fs::fstat(dir_fd).map_err(io_error("stat", path))?;
    stream
        .append_data(&mut new_header(EntryType::Directory, &stat, 0), path, io::empty())
        .map_err(ArchiveError::Stream)?;
    for entry in Dir::read_from(dir_fd).map_err(io_error("read", path))? {
        let entry = entry.map_err(io_error("read", path))?;
        let name = entry.file_name();
        if matches!(name.to_bytes(), b"." | b"..") {
            continue;
        }
        let path = path.join(OsStr::from_bytes(name.to_bytes()));
        let stat = rustix::fs::statat(dir_fd, name, AtFlags::SYMLINK_NOFOLLOW).map_err(io_error("stat", &path))?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Directory => {
                let inner = open_directory(dir_fd, Path::new(OsStr::from_bytes(name.to_bytes())));
                pack_directory(stream, &inner.map_err(io_error("open", &path))?, &path, depth + 1)?;
            }
            FileType::Symlink => {
                let target = rustix::fs::readlinkat(dir_fd, name, Vec::new()).map_err(io_error("read", &path))?;
                let target = OsStr::from_bytes(target.to_bytes());
                stream
                    .append_link(&mut new_header(EntryType::Symlink, &stat, 0), &path, target)
                    .map_err(ArchiveError::Stream)?;
            }
            FileType::RegularFile => {
                let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC | OFlags::NONBLOCK;
                let file = rustix::fs::openat(dir_fd, name, flags, Mode::empty()).map_err(io_error("open", &path))?;
                let stat = rustix::fs::fstat(&file).map_err(io_error("stat", &path))?;
                let size = u64::try_from(stat.st_size).unwrap_or_default();
                let mut header = new_header(EntryType::Regular, &stat, size);
                // A file that grows is truncated to its earlier size; one that shrinks fails the stream.
                let content = File::from(file).take(size);
                stream.append_data(&mut header, &path, content).map_err(ArchiveError::Stream)?;
            }
            _ => {}
        }
    }
    // Listing a deleted directory ends without an error, so check its link count.
    match rustix::fs::fstat(dir_fd).map_err(io_error("stat", path))?.st_nlink {
        0 => Err(io_error("read", path)(Errno::NOENT)),
        _ => Ok(()),
    }
}

/// A reader that fails once more than the allowed number of bytes has been read.
struct LimitedReader<R> {
    inner: R,
    remaining_bytes: u64,
    exceeded: bool,
}

impl<R: Read> Read for LimitedReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        match self.remaining_bytes.checked_sub(count as u64) {
            Some(remaining_bytes) => self.remaining_bytes = remaining_bytes,
            None => {
                self.exceeded = true;
                return Err(io::Error::other("the archive exceeds its size limit"));
            }
        }
        Ok(count)
    }
}

/// Unpacks at most `max_bytes` of content into an empty directory that only this agent uses.
pub fn unpack(reader: impl Read, root: &Path, tasks: &[String], max_bytes: u64) -> Result<(), ArchiveError> {
    // Headers and padding come on top of the content.
    let limited = LimitedReader {
        inner: reader,
        remaining_bytes: max_bytes.saturating_add(max_bytes / 4).saturating_add(16 << 20),
        exceeded: false,
    };
    let mut archive = Archive::new(limited);
    let result = unpack_entries(&mut archive, root, tasks, max_bytes);
    let mut rest = archive.into_inner();
    match result {
        Err(_) if rest.exceeded => Err(ArchiveError::TooLarge(max_bytes)),
        Err(error) => Err(error),
        // Read to the end of the stream, so that an interrupted transfer is detected.
        Ok(()) => io::copy(&mut rest, &mut io::sink()).map(drop).map_err(ArchiveError::Stream),
    }
}

fn unpack_entries<R: Read>(
    archive: &mut Archive<R>,
    root: &Path,
    tasks: &[String],
    max_bytes: u64,
) -> Result<(), ArchiveError> {
    let roots: Vec<PathBuf> = migrated_directories(tasks).collect();
    let root_fd = rustix::fs::openat(CWD, root, READ_DIRECTORY | OFlags::NOFOLLOW, Mode::empty());
    let root_fd = root_fd.map_err(io_error("open", root))?;
    let mut unpacker =
        Unpacker { root: root_fd, remaining_bytes: max_bytes, max_bytes, long_name: None, long_target: None };
    // Raw mode, because the library would otherwise read names of any length into memory.
    for (count, entry) in archive.entries().map_err(ArchiveError::Stream)?.raw(true).enumerate() {
        if count >= MAX_ENTRIES {
            return Err(ArchiveError::LimitExceeded("1,000,000 files"));
        }
        unpacker.unpack_entry(entry.map_err(ArchiveError::Stream)?, &roots)?;
    }
    Ok(())
}

/// The state of one unpack operation.
struct Unpacker {
    root: OwnedFd,
    remaining_bytes: u64,
    max_bytes: u64,
    /// GNU long names, which precede their entry.
    long_name: Option<Vec<u8>>,
    long_target: Option<Vec<u8>>,
}

impl Unpacker {
    fn unpack_entry<R: Read>(&mut self, mut entry: tar::Entry<'_, R>, roots: &[PathBuf]) -> Result<(), ArchiveError> {
        let kind = entry.header().entry_type();
        if kind.is_gnu_longname() || kind.is_gnu_longlink() {
            let long_name = read_long_name(&mut entry)?;
            *if kind.is_gnu_longname() { &mut self.long_name } else { &mut self.long_target } = Some(long_name);
            return Ok(());
        }
        let name = self.long_name.take().unwrap_or_else(|| entry.path_bytes().into_owned());
        let target = self.long_target.take().or_else(|| entry.link_name_bytes().map(|name| name.into_owned()));
        let path =
            safe_path(&name).ok_or_else(|| ArchiveError::PathNotAllowed(PathBuf::from(OsStr::from_bytes(&name))))?;
        if !roots.iter().any(|root| path.starts_with(root)) {
            return Err(ArchiveError::PathNotAllowed(path));
        }
        if path.components().count() > MAX_DEPTH + 2 {
            return Err(ArchiveError::LimitExceeded("64 nested directories"));
        }
        let parent = self.open_parent(&path)?;
        let name = path.file_name().unwrap_or_default();
        match kind {
            EntryType::Directory => {
                let existing = open_directory(&parent, Path::new(name)).map_err(io_error("create", &path));
                self.apply_metadata(&existing.or_else(|_| self.create_child_directory(&parent, &path))?, &entry, &path)
            }
            EntryType::Regular => {
                let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
                let file = rustix::fs::openat(&parent, name, flags, Mode::from_raw_mode(0o600));
                let mut file = File::from(file.map_err(io_error("create", &path))?);
                self.remaining_bytes =
                    self.remaining_bytes.checked_sub(entry.size()).ok_or(ArchiveError::TooLarge(self.max_bytes))?;
                let written = io::copy(&mut entry, &mut file).map_err(ArchiveError::Stream)?;
                if written != entry.size() {
                    return Err(ArchiveError::Stream(io::ErrorKind::UnexpectedEof.into()));
                }
                self.apply_metadata(&file, &entry, &path)
            }
            EntryType::Symlink => {
                if roots.contains(&path) {
                    return Err(ArchiveError::SymlinkedDirectory(path));
                }
                let target = target.unwrap_or_default();
                rustix::fs::symlinkat(OsStr::from_bytes(&target), &parent, name).map_err(io_error("create", &path))?;
                if let (Some((uid, gid)), true) = (entry_owner(&entry), is_root()) {
                    rustix::fs::chownat(&parent, name, Some(uid), Some(gid), AtFlags::SYMLINK_NOFOLLOW)
                        .map_err(io_error("set the owner of", &path))?;
                }
                Ok(())
            }
            _ => Err(ArchiveError::UnsupportedFileType(path)),
        }
    }

    /// Opens the parent directory of a path, creating it if necessary.
    fn open_parent(&self, path: &Path) -> Result<OwnedFd, ArchiveError> {
        let parent = path.parent().unwrap_or(Path::new(""));
        let mut current =
            rustix::fs::openat(&self.root, ".", READ_DIRECTORY, Mode::empty()).map_err(io_error("open", path))?;
        let mut walked = PathBuf::new();
        for part in parent.components() {
            walked.push(part);
            let inner = open_directory(&current, Path::new(part.as_os_str()));
            current = match inner {
                Ok(inner) => inner,
                Err(Errno::NOENT) => self.create_child_directory(&current, &walked)?,
                Err(error) => return Err(io_error("open", &walked)(error)),
            };
        }
        Ok(current)
    }

    fn create_child_directory(&self, parent: &OwnedFd, path: &Path) -> Result<OwnedFd, ArchiveError> {
        let name = path.file_name().unwrap_or_default();
        rustix::fs::mkdirat(parent, name, Mode::from_raw_mode(0o777)).map_err(io_error("create", path))?;
        let created = open_directory(parent, Path::new(name)).map_err(io_error("open", path))?;
        // Overrides the umask.
        rustix::fs::fchmod(&created, Mode::from_raw_mode(0o777)).map_err(io_error("set the mode of", path))?;
        Ok(created)
    }

    /// Restores a file's owner and mode, without the setuid and setgid bits.
    fn apply_metadata<R: Read>(
        &self,
        file: &impl AsFd,
        entry: &tar::Entry<'_, R>,
        path: &Path,
    ) -> Result<(), ArchiveError> {
        if let (Some((uid, gid)), true) = (entry_owner(entry), is_root()) {
            rustix::fs::fchown(file, Some(uid), Some(gid)).map_err(io_error("set the owner of", path))?;
        }
        let mode = entry.header().mode().map_err(ArchiveError::Stream)? & 0o1777;
        rustix::fs::fchmod(file, Mode::from_raw_mode(mode)).map_err(io_error("set the mode of", path))
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn entry_owner<R: Read>(entry: &tar::Entry<'_, R>) -> Option<(Uid, Gid)> {
    let valid_id = |id: io::Result<u64>| id.ok().and_then(|id| u32::try_from(id).ok()).filter(|id| *id != u32::MAX);
    Some((Uid::from_raw(valid_id(entry.header().uid())?), Gid::from_raw(valid_id(entry.header().gid())?)))
}

/// Reads a name that does not fit into the tar header.
fn read_long_name<R: Read>(entry: &mut tar::Entry<'_, R>) -> Result<Vec<u8>, ArchiveError> {
    if entry.size() > MAX_NAME_BYTES {
        return Err(ArchiveError::LimitExceeded("4096 bytes in a name"));
    }
    let mut name = Vec::new();
    entry.take(MAX_NAME_BYTES).read_to_end(&mut name).map_err(ArchiveError::Stream)?;
    while name.last() == Some(&0) {
        name.pop();
    }
    Ok(name)
}

/// Accepts only a relative path of normal components.
fn safe_path(name: &[u8]) -> Option<PathBuf> {
    let path = PathBuf::from(OsStr::from_bytes(name));
    let is_normal = path.components().all(|part| matches!(part, Component::Normal(_)));
    (is_normal && !name.is_empty() && !name.contains(&0) && name.len() as u64 <= MAX_NAME_BYTES).then_some(path)
}

#[cfg(test)]
mod tests;
