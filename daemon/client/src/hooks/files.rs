//! Reads and writes the files of hooks beneath the allocation's directory. Blocking.
//!
//! The task can replace anything there with a link, a FIFO or a device at any time. So the kernel resolves each path
//! (openat2), and a file is opened only through a descriptor that is known to be a regular file.

use std::fs::{File, Metadata, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, Mode, OFlags, ResolveFlags};
use rustix::io::Errno;

/// The kernel returns EAGAIN when something was renamed during a lookup, which a task could do forever.
const MAX_LOOKUP_ATTEMPTS: usize = 16;
const DIRECTORY_MODE: Mode = Mode::from_raw_mode(0o755);

/// Why a path cannot be written to.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum BadDestination {
    #[error("destination path escapes alloc directory")]
    Escapes,
    #[error(
        "destination path has a newline or another control character after interpolation; check the meta values in it"
    )]
    ControlCharacter,
}

/// The base directory of the paths in a task's HCL blocks, such as `template`, and the directory that confines them.
#[derive(Clone, Debug)]
pub(crate) struct Sandbox {
    pub alloc_dir: PathBuf,
    pub task_dir: PathBuf,
    /// The client's `disable_file_sandbox`. It never applies to writing.
    pub unconfined_reads: bool,
}

impl Sandbox {
    /// The path relative to the allocation's directory, if it is lexically beneath it. Symlinks are checked when it is
    /// opened.
    pub fn relative_path(&self, path: &Path) -> Option<PathBuf> {
        normalize_path(&self.task_dir.join(path)).strip_prefix(normalize_path(&self.alloc_dir)).ok().map(Path::to_owned)
    }

    /// Like `relative_path`, but an absolute path outside the allocation is taken as relative to the task's directory.
    pub fn resolve_destination(&self, path: &str) -> Result<PathBuf, BadDestination> {
        if path.contains(char::is_control) {
            return Err(BadDestination::ControlCharacter);
        }
        let relative =
            self.relative_path(Path::new(path)).or_else(|| self.relative_path(Path::new(path.strip_prefix('/')?)));
        relative.filter(|path| path.file_name().is_some()).ok_or(BadDestination::Escapes)
    }
}

/// Removes `.` and `..` from a path without accessing the file system.
pub(crate) fn normalize_path(path: &Path) -> PathBuf {
    let mut normalized = PathBuf::new();
    for component in path.components() {
        match component {
            Component::ParentDir => _ = normalized.pop(),
            Component::CurDir => {}
            other => normalized.push(other),
        }
    }
    normalized
}

/// The mode and owner of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Permissions {
    pub mode: u32,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

/// How an existing file is overwritten.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplaceMode {
    /// Readers see the old content or the new one.
    ByRename,
    /// Keeps the inode. A container that bind-mounts the single file would keep the old one after a rename.
    InPlace,
}

/// Whether an error means that a path or one of its symlinks leaves the allocation's directory.
pub(crate) fn is_escape_error(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::CrossesDevices
}

/// Reads a regular file of at most `limit` bytes. A relative path starts at the task's directory.
pub(crate) fn read(sandbox: &Sandbox, path: &Path, limit: usize) -> io::Result<Vec<u8>> {
    let located = if sandbox.unconfined_reads {
        rustix::fs::open(sandbox.task_dir.join(path), OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?.into()
    } else {
        locate(&open_root(sandbox)?, &sandbox.relative_path(path).ok_or(Errno::XDEV)?, OFlags::empty())?
    };
    if !located.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut content = Vec::new();
    reopen(&located, OpenOptions::new().read(true))?.take(limit as u64 + 1).read_to_end(&mut content)?;
    if content.len() > limit {
        return Err(io::Error::other(format!("the file is larger than the {limit} bytes that may be read")));
    }
    Ok(content)
}

/// A file that is to be written.
#[derive(Debug)]
pub(crate) struct OutputFile {
    /// Relative to the allocation's directory.
    pub path: PathBuf,
    pub content: Vec<u8>,
    pub permissions: Permissions,
    pub replace: ReplaceMode,
}

/// Writes a file, and returns whether its content changed. There is no fsync: after a power loss it is rendered again.
pub(crate) fn write(sandbox: &Sandbox, output: &OutputFile, random_suffix: u64) -> io::Result<bool> {
    let OutputFile { path, content, permissions, replace } = output;
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::ISDIR)?;
    let directory = create_directories(&open_root(sandbox)?, parent)?;
    let existing =
        locate(&directory, Path::new(name), OFlags::NOFOLLOW).and_then(|located| Ok((located.metadata()?, located)));
    // A hard-linked file may be a file of the host, which must not be changed through this link.
    let existing = existing.ok().filter(|(metadata, _)| metadata.is_file() && metadata.nlink() == 1);
    let content_unchanged =
        existing.as_ref().is_some_and(|(metadata, located)| has_content(located, metadata, content));
    match existing {
        Some((metadata, _)) if content_unchanged && has_permissions(&metadata, *permissions) => {}
        Some((_, located)) if *replace == ReplaceMode::InPlace => {
            let mut file = reopen(&located, OpenOptions::new().write(true))?;
            set_permissions(&file, *permissions)?;
            file.write_all(content)?;
            file.set_len(content.len() as u64)?;
        }
        _ => {
            let temporary = format!(".template-{random_suffix:016x}");
            let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
            let mut file = File::from(rustix::fs::openat(&directory, &temporary, flags, Mode::RUSR | Mode::WUSR)?);
            let written = file.write_all(content).and_then(|()| set_permissions(&file, *permissions));
            // A script that is still open for writing cannot be executed.
            drop(file);
            if let Err(error) =
                written.and_then(|()| Ok(rustix::fs::renameat(&directory, &temporary, &directory, name)?))
            {
                rustix::fs::unlinkat(&directory, &temporary, AtFlags::empty())?;
                return Err(error);
            }
        }
    }
    Ok(!content_unchanged)
}

fn open_root(sandbox: &Sandbox) -> io::Result<File> {
    let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::open(&sandbox.alloc_dir, flags, Mode::empty())?.into())
}

/// Returns an `O_PATH` descriptor of a file beneath `directory`, which does not open it for I/O.
fn locate(directory: &File, path: &Path, flags: OFlags) -> io::Result<File> {
    let (flags, resolve) =
        (flags | OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::BENEATH | ResolveFlags::NO_MAGICLINKS);
    let path = Path::new(".").join(path);
    let attempts =
        (0..MAX_LOOKUP_ATTEMPTS).map(|_| rustix::fs::openat2(directory, &path, flags, Mode::empty(), resolve));
    let located = attempts.into_iter().find(|result| !matches!(result, Err(Errno::AGAIN | Errno::INTR)));
    Ok(located.unwrap_or(Err(Errno::AGAIN))?.into())
}

fn reopen(located: &File, options: &OpenOptions) -> io::Result<File> {
    options.open(format!("/proc/self/fd/{}", located.as_raw_fd()))
}

fn create_directories(root: &File, path: &Path) -> io::Result<File> {
    let mut missing = Vec::new();
    let mut current = path;
    let mut directory = loop {
        match (locate(root, current, OFlags::DIRECTORY), current.parent().zip(current.file_name())) {
            (Err(error), Some((parent, name))) if error.kind() == io::ErrorKind::NotFound => {
                missing.push(name);
                current = parent;
            }
            (located, _) => break located?,
        }
    };
    for name in missing.into_iter().rev() {
        let created = rustix::fs::mkdirat(&directory, name, DIRECTORY_MODE);
        directory = match created {
            Ok(()) | Err(Errno::EXIST) => locate(&directory, Path::new(name), OFlags::DIRECTORY | OFlags::NOFOLLOW)?,
            Err(error) => return Err(error.into()),
        };
        if created.is_ok() {
            // The agent's umask must not hide the directory from the task.
            rustix::fs::fchmod(reopen(&directory, OpenOptions::new().read(true))?, DIRECTORY_MODE)?;
        }
    }
    Ok(directory)
}

fn has_content(located: &File, metadata: &Metadata, content: &[u8]) -> bool {
    if metadata.len() != content.len() as u64 {
        return false;
    }
    let mut existing = vec![0; content.len()];
    reopen(located, OpenOptions::new().read(true)).and_then(|mut file| file.read_exact(&mut existing)).is_ok()
        && existing == content
}

fn has_permissions(metadata: &Metadata, Permissions { mode, uid, gid }: Permissions) -> bool {
    metadata.mode() & 0o7777 == mode
        && uid.is_none_or(|uid| uid == metadata.uid())
        && gid.is_none_or(|gid| gid == metadata.gid())
}

fn set_permissions(file: &File, Permissions { mode, uid, gid }: Permissions) -> io::Result<()> {
    if uid.is_some() || gid.is_some() {
        fchown(file, uid, gid)?;
    }
    file.set_permissions(std::fs::Permissions::from_mode(mode))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    fn sandbox(directory: &tempfile::TempDir) -> Sandbox {
        let alloc_dir = directory.path().join("alloc");
        fs::create_dir_all(alloc_dir.join("web")).unwrap();
        Sandbox { task_dir: alloc_dir.join("web"), alloc_dir, unconfined_reads: false }
    }

    fn write_file(sandbox: &Sandbox, path: &str, content: &str, replace: ReplaceMode) -> io::Result<bool> {
        let permissions = Permissions { mode: 0o640, uid: None, gid: None };
        write(sandbox, &OutputFile { path: path.into(), content: content.into(), permissions, replace }, 1)
    }

    #[test]
    fn destination_is_confined_to_the_allocation_directory() {
        let sandbox = Sandbox { alloc_dir: "/data/a1".into(), task_dir: "/data/a1/web".into(), unconfined_reads: true };
        for (path, expected) in [
            ("local/./a", Some("web/local/a")),
            ("../alloc/a", Some("alloc/a")),
            ("/data/a1/web/secrets/a", Some("web/secrets/a")),
            ("/etc/a", Some("web/etc/a")),
            ("/data/a12/a", Some("web/data/a12/a")),
            ("../../a2/web/a", None),
            ("/../../etc/a", None),
            ("..", None),
        ] {
            assert_eq!(sandbox.resolve_destination(path).ok(), expected.map(PathBuf::from), "{path}");
        }
    }

    #[test]
    fn file_is_rewritten_only_when_changed_and_in_place_keeps_the_inode() {
        let directory = tempfile::tempdir().unwrap();
        let sandbox = sandbox(&directory);
        let path = sandbox.task_dir.join("a/b/c");
        let inode = || fs::metadata(&path).unwrap().ino();
        assert!(write_file(&sandbox, "web/a/b/c", "first", ReplaceMode::InPlace).unwrap());
        let first_inode = inode();
        assert_eq!(fs::metadata(&path).unwrap().mode() & 0o7777, 0o640);
        assert!(!write_file(&sandbox, "web/a/b/c", "first", ReplaceMode::ByRename).unwrap());
        assert!(write_file(&sandbox, "web/a/b/c", "two", ReplaceMode::InPlace).unwrap());
        assert_eq!((inode(), fs::read_to_string(&path).unwrap()), (first_inode, "two".to_owned()));
        assert!(write_file(&sandbox, "web/a/b/c", "three", ReplaceMode::ByRename).unwrap());
        assert_ne!(inode(), first_inode);
    }

    #[test]
    fn links_cannot_escape_the_allocation_directory() {
        let directory = tempfile::tempdir().unwrap();
        let sandbox = sandbox(&directory);
        let outside = directory.path().join("outside");
        fs::write(&outside, "kept").unwrap();
        symlink("../..", sandbox.task_dir.join("up")).unwrap();
        symlink(&outside, sandbox.task_dir.join("soft")).unwrap();
        fs::hard_link(&outside, sandbox.task_dir.join("hard")).unwrap();

        for path in ["soft", "up/outside", "../../outside"] {
            assert!(is_escape_error(&read(&sandbox, Path::new(path), 100).unwrap_err()), "{path}");
        }
        let unconfined = Sandbox { unconfined_reads: true, ..sandbox.clone() };
        assert_eq!(read(&unconfined, &outside, 100).unwrap(), b"kept");
        assert!(
            matches!(write_file(&unconfined, "web/up/outside", "x", ReplaceMode::ByRename), Err(error) if is_escape_error(&error))
        );
        assert!(write_file(&sandbox, "web/soft", "x", ReplaceMode::InPlace).unwrap());
        assert!(write_file(&sandbox, "web/hard", "x", ReplaceMode::InPlace).unwrap());
        assert_eq!(fs::read_to_string(&outside).unwrap(), "kept");
    }
}
