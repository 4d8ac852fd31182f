//! Mount system calls that nix does not wrap: detached clones of mount trees, and recursive mount attributes.

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use super::check_errno;

/// `MOUNT_ATTR_RDONLY`.
pub const READ_ONLY: u64 = 1;
/// `MOUNT_ATTR_NOSUID`.
pub const NO_SUID: u64 = 2;
/// `MOUNT_ATTR_NODEV`.
pub const NO_DEVICES: u64 = 4;
/// `MOUNT_ATTR_NOEXEC`.
pub const NO_EXEC: u64 = 8;

const AT_RECURSIVE: libc::c_int = 0x8000;
const OPEN_TREE_CLONE: libc::c_int = 1;
const OPEN_TREE_CLOEXEC: libc::c_int = libc::O_CLOEXEC;
const MOVE_FROM_EMPTY_PATH: libc::c_uint = 0x4;
const MOVE_TO_EMPTY_PATH: libc::c_uint = 0x40;

fn c_path(path: &Path) -> io::Result<CString> {
    CString::new(path.as_os_str().as_bytes()).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))
}

fn check_fd(result: libc::c_long) -> io::Result<OwnedFd> {
    let fd = check_errno(result as libc::c_int)?;
    // SAFETY: the kernel has just created this descriptor; nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

fn check_status(result: libc::c_long) -> io::Result<()> {
    check_errno(result as libc::c_int).map(drop)
}

/// Whether an operation includes submounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MountScope {
    /// Only the mount itself.
    Single,
    /// The mount and its submounts.
    Recursive,
}

impl MountScope {
    fn flag(self) -> libc::c_int {
        match self {
            Self::Single => 0,
            Self::Recursive => AT_RECURSIVE,
        }
    }
}

/// Returns a detached clone of the mount at a path.
pub fn clone_tree(path: &Path, scope: MountScope) -> io::Result<OwnedFd> {
    let path = c_path(path)?;
    let flags = OPEN_TREE_CLONE | OPEN_TREE_CLOEXEC | scope.flag();
    // SAFETY: the path is a string that outlives the call.
    check_fd(unsafe { libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), flags) })
}

/// Attaches a detached tree at the location that `to` refers to.
pub fn attach(tree: impl AsFd, to: impl AsFd) -> io::Result<()> {
    let (tree, to) = (tree.as_fd().as_raw_fd(), to.as_fd().as_raw_fd());
    let (empty, flags) = (c"".as_ptr(), MOVE_FROM_EMPTY_PATH | MOVE_TO_EMPTY_PATH);
    // SAFETY: the empty path is a static string.
    check_status(unsafe { libc::syscall(libc::SYS_move_mount, tree, empty, to, empty, flags) })
}

/// Adds attributes to a mount.
pub fn set_attributes(tree: impl AsFd, attributes: u64, scope: MountScope) -> io::Result<()> {
    // The fields of the kernel's struct mount_attr: set, clear, propagation, user namespace.
    let mount_attr = [attributes, 0, 0, 0];
    let flags = libc::AT_EMPTY_PATH | scope.flag();
    let tree = tree.as_fd().as_raw_fd();
    // SAFETY: the array outlives the call and its size is given.
    check_status(unsafe {
        libc::syscall(libc::SYS_mount_setattr, tree, c"".as_ptr(), flags, mount_attr.as_ptr(), size_of_val(&mount_attr))
    })
}

/// Bind-mounts one file onto another.
pub fn bind(source: &CStr, target: &CStr) -> io::Result<()> {
    // SAFETY: both strings are NUL-terminated and outlive the call; type and data may be null for a bind mount.
    check_errno(unsafe {
        libc::mount(source.as_ptr(), target.as_ptr(), std::ptr::null(), libc::MS_BIND, std::ptr::null())
    })
    .map(drop)
}
