//! Resolves paths beneath a root to descriptors, so that no symbolic link in an image or a volume leads to the host.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{self, OFlag, OpenHow, ResolveFlag};
use nix::sys::stat::{self, Mode, SFlag};

/// The maximum number of dangling symlinks followed from one path.
const MAX_LINKS: usize = 8;
/// The maximum number of attempts at a lookup that races with a rename.
const MAX_ATTEMPTS: usize = 64;
const PATH_FD_FLAGS: OFlag = OFlag::O_PATH.union(OFlag::O_CLOEXEC);

/// The file type of a mount point.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FileKind {
    Directory,
    File,
}

/// How links beneath a directory are treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SymlinkPolicy {
    /// The directory is the root: absolute links and `..` stay in it.
    InRoot,
    /// A link is rejected, and so is a path that leaves the directory.
    NoSymlinks,
}

/// Opens a path of the host with `O_PATH`.
pub fn open_o_path(path: &Path) -> io::Result<OwnedFd> {
    // `O_DIRECTORY` triggers an automount.
    match fcntl::open(path, PATH_FD_FLAGS | OFlag::O_DIRECTORY, Mode::empty()) {
        Err(Errno::ENOTDIR) => Ok(fcntl::open(path, PATH_FD_FLAGS, Mode::empty())?),
        opened => Ok(opened?),
    }
}

/// Opens an entry of a directory with `O_PATH`, without following a symbolic link.
pub fn open_entry(directory: &OwnedFd, name: &OsStr) -> io::Result<OwnedFd> {
    Ok(fcntl::openat(directory, name, PATH_FD_FLAGS | OFlag::O_NOFOLLOW, Mode::empty())?)
}

/// The path by which `mount` reaches a descriptor, relative to `/proc`.
pub fn proc_fd_path(file: &OwnedFd) -> PathBuf {
    format!("self/fd/{}", file.as_raw_fd()).into()
}

/// The kind of an open file.
pub fn file_kind(file: &OwnedFd) -> io::Result<FileKind> {
    let format = SFlag::from_bits_truncate(stat::fstat(file)?.st_mode) & SFlag::S_IFMT;
    Ok(if format == SFlag::S_IFDIR { FileKind::Directory } else { FileKind::File })
}

/// Opens a path beneath a directory with `O_PATH`, without following the magic links of `/proc`.
pub fn open_beneath(directory: &OwnedFd, path: &Path, symlink_policy: SymlinkPolicy) -> io::Result<OwnedFd> {
    let relative = path.strip_prefix("/").unwrap_or(path);
    let relative = if relative.as_os_str().is_empty() { Path::new(".") } else { relative };
    let flags = match symlink_policy {
        SymlinkPolicy::InRoot => ResolveFlag::RESOLVE_IN_ROOT,
        SymlinkPolicy::NoSymlinks => ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS,
    };
    let how = OpenHow::new().flags(PATH_FD_FLAGS).resolve(flags | ResolveFlag::RESOLVE_NO_MAGICLINKS);
    let mut attempts = (0..MAX_ATTEMPTS).map(|_| fcntl::openat2(directory, relative, how));
    Ok(attempts.find(|opened| !matches!(opened, Err(Errno::EAGAIN | Errno::EINTR))).unwrap_or(Err(Errno::EAGAIN))?)
}

/// Opens a path inside the root, creating it and its parents if missing. The target of a dangling symlink is created
/// too, because images often link `/etc/resolv.conf` into an empty `/run`.
pub fn open_or_create(root: &OwnedFd, path: &Path, kind: FileKind) -> io::Result<OwnedFd> {
    create_mount_point(root, path, kind, &mut |_| Err(Errno::EROFS.into()))
}

/// Replaces a read-only directory with a writable one and returns the replacement.
pub type MakeWritable<'a> = dyn FnMut(&OwnedFd) -> io::Result<OwnedFd> + 'a;

/// Like [`open_or_create`], but calls `make_writable` if the path must be created in a read-only directory.
pub fn create_mount_point(
    root: &OwnedFd,
    path: &Path,
    kind: FileKind,
    make_writable: &mut MakeWritable<'_>,
) -> io::Result<OwnedFd> {
    create(root, path, kind, SymlinkPolicy::InRoot, MAX_LINKS, make_writable)
}

/// Opens or creates a directory inside the root, rejecting any symlink in its path.
pub fn create_dir_no_symlinks(root: &OwnedFd, path: &Path) -> io::Result<OwnedFd> {
    create(root, path, FileKind::Directory, SymlinkPolicy::NoSymlinks, 0, &mut |_| Err(Errno::EROFS.into()))
}

fn create(
    root: &OwnedFd,
    path: &Path,
    kind: FileKind,
    symlink_policy: SymlinkPolicy,
    remaining_links: usize,
    make_writable: &mut MakeWritable<'_>,
) -> io::Result<OwnedFd> {
    match open_beneath(root, path, symlink_policy) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        found => return found,
    }
    let (parent, name) = path.parent().zip(path.file_name()).ok_or(Errno::EINVAL)?;
    let directory = create(root, parent, FileKind::Directory, symlink_policy, remaining_links, make_writable)?;
    if let Ok(link) = fcntl::readlinkat(&directory, name) {
        return create(
            root,
            &parent.join(link),
            kind,
            symlink_policy,
            remaining_links.checked_sub(1).ok_or(Errno::ELOOP)?,
            make_writable,
        );
    }
    let new_file_flags = OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_WRONLY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let create_in = |directory: &OwnedFd| match kind {
        FileKind::Directory => stat::mkdirat(directory, name, Mode::from_bits_truncate(0o755)),
        FileKind::File => fcntl::openat(directory, name, new_file_flags, Mode::from_bits_truncate(0o644)).map(drop),
    };
    let created = match create_in(&directory) {
        Err(Errno::EROFS) => create_in(&make_writable(&directory)?),
        created => created,
    };
    match created {
        Ok(()) | Err(Errno::EEXIST) => open_beneath(root, path, symlink_policy),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn the_target_of_a_dangling_link_is_created_inside_the_root() {
        let temp_dir = std::env::temp_dir().join(format!("nomadd-target-{}", std::process::id()));
        fs::create_dir_all(temp_dir.join("etc")).unwrap();
        let root = OwnedFd::from(fs::File::open(&temp_dir).unwrap());
        for (link, to, created) in [
            ("resolv.conf", "../run/systemd/resolve/stub-resolv.conf", "run/systemd/resolve/stub-resolv.conf"),
            ("absolute", "/run/netconfig/resolv.conf", "run/netconfig/resolv.conf"),
            ("out", "../../../../out", "out"),
        ] {
            symlink(to, temp_dir.join("etc").join(link)).unwrap();
            open_or_create(&root, &Path::new("/etc").join(link), FileKind::File).unwrap();
            assert!(temp_dir.join(created).is_file(), "{created}");
        }
        symlink("/nowhere", temp_dir.join("var")).unwrap();
        open_or_create(&root, Path::new("/var/lib/db"), FileKind::Directory).unwrap();
        assert!(temp_dir.join("nowhere/lib/db").is_dir());
        symlink("circle", temp_dir.join("etc/circle")).unwrap();
        assert!(open_or_create(&root, Path::new("/etc/circle"), FileKind::File).is_err());
        fs::remove_dir_all(temp_dir).unwrap();
    }
}
