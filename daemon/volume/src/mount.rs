//! Bind mounts, and queries of the kernel's mount table.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStringExt as _;
use std::path::{Path, PathBuf};

use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag};
use nix::mount::{MntFlags, MsFlags};

const NONE: Option<&str> = None;

/// One line of `/proc/self/mountinfo`.
#[derive(Debug, PartialEq, Eq)]
struct MountInfo {
    point: PathBuf,
    is_shared: bool,
}

/// Whether `path`, which must contain no symlinks, is a mount point. The mounted file system is not accessed, so a hung
/// one does not block this.
pub fn is_mount_point(path: &Path) -> io::Result<bool> {
    Ok(read_mount_table()?.iter().any(|mount| mount.point == path))
}

/// The mount points strictly below `directory`, which must contain no symlinks.
pub fn mounts_below(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let points = read_mount_table()?.into_iter().map(|mount| mount.point);
    Ok(points.filter(|point| point.starts_with(directory) && point != directory).collect())
}

/// Bind-mounts `source` at `target`. Neither path may contain a symlink.
pub fn bind(source: &Path, target: &Path) -> io::Result<()> {
    let (source, target) = (open_no_symlinks(source)?, open_no_symlinks(target)?);
    let flags = MsFlags::MS_BIND | MsFlags::MS_REC;
    Ok(nix::mount::mount(Some(&proc_fd_path(&source)), &proc_fd_path(&target), NONE, flags, NONE)?)
}

/// Makes the bind mount at `target` read-only.
pub fn make_read_only(target: &Path) -> io::Result<()> {
    let flags = MsFlags::MS_BIND | MsFlags::MS_REMOUNT | MsFlags::MS_RDONLY;
    Ok(nix::mount::mount(NONE, &proc_fd_path(&open_no_symlinks(target)?), NONE, flags, NONE)?)
}

/// Unmounts `target`, and fails if it is in use.
pub fn unmount(target: &Path) -> io::Result<()> {
    Ok(nix::mount::umount2(target, MntFlags::UMOUNT_NOFOLLOW)?)
}

/// Ensures that a container's mounts below `directory` propagate to the host. If the enclosing mount is not shared, the
/// directory becomes a separate shared mount.
pub fn make_shared(directory: &Path) -> io::Result<()> {
    let table = read_mount_table()?;
    // Of mounts at the same path the last one is on top, and `max_by_key` returns the last maximum.
    let enclosing = table.iter().filter(|mount| directory.starts_with(&mount.point));
    match enclosing.max_by_key(|mount| mount.point.as_os_str().len()) {
        Some(mount) if mount.is_shared => return Ok(()),
        Some(mount) if mount.point == directory => {}
        _ => bind(directory, directory)?,
    }
    let flags = MsFlags::MS_SHARED | MsFlags::MS_REC;
    Ok(nix::mount::mount(NONE, &proc_fd_path(&open_no_symlinks(directory)?), NONE, flags, NONE)?)
}

/// Removes a directory tree, unless something is mounted at or below it.
pub fn remove_tree(directory: &Path) -> io::Result<()> {
    match std::fs::symlink_metadata(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Ok(found) if !found.is_dir() => return std::fs::remove_file(directory),
        Err(error) => return Err(error),
        Ok(_) => {}
    }
    let directory = std::fs::canonicalize(directory)?;
    if let Some(mount) = read_mount_table()?.iter().find(|mount| mount.point.starts_with(&directory)) {
        return Err(io::Error::other(format!("{} is a mount point; unmount it first", mount.point.display())));
    }
    std::fs::remove_dir_all(directory)
}

fn open_no_symlinks(path: &Path) -> io::Result<OwnedFd> {
    let how = OpenHow::new().flags(OFlag::O_PATH | OFlag::O_CLOEXEC).resolve(ResolveFlag::RESOLVE_NO_SYMLINKS);
    Ok(nix::fcntl::openat2(AT_FDCWD, path, how)?)
}

fn proc_fd_path(file: &OwnedFd) -> PathBuf {
    format!("/proc/thread-self/fd/{}", file.as_raw_fd()).into()
}

fn read_mount_table() -> io::Result<Vec<MountInfo>> {
    Ok(std::fs::read("/proc/thread-self/mountinfo")?
        .split(|byte| *byte == b'\n')
        .filter_map(parse_mountinfo_line)
        .collect())
}

fn parse_mountinfo_line(line: &[u8]) -> Option<MountInfo> {
    let mut fields = line.split(|byte| *byte == b' ');
    // Whitespace and backslashes in a path are escaped as three octal digits.
    let mut parts = fields.nth(4)?.split(|byte| *byte == b'\\');
    let mut point = parts.next()?.to_vec();
    for part in parts {
        let (octal, rest) = part.split_at_checked(3)?;
        point.push(octal.iter().fold(0, |number, digit| (number << 3) | (digit & 7)));
        point.extend_from_slice(rest);
    }
    let is_shared = fields.take_while(|field| *field != b"-").any(|field| field.starts_with(b"shared:"));
    Some(MountInfo { point: OsString::from_vec(point).into(), is_shared })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mount_points_are_unescaped_and_their_propagation_is_read() {
        let shared = parse_mountinfo_line(br"36 35 98:0 / /my\040data rw master:2 shared:1 - ext4 /dev/a rw");
        assert_eq!(shared, Some(MountInfo { point: "/my data".into(), is_shared: true }));
        assert!(!parse_mountinfo_line(b"36 35 98:0 / /a rw - tmpfs shared:1 rw").unwrap().is_shared);
    }
}
