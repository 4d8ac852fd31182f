//! Allows creating a mount point in a read-only directory, such as the host's `/etc` in a task of the exec driver.
//!
//! The directory is covered by a mirror: a tmpfs in which each of its entries is bind-mounted. The mount point is
//! created in that tmpfs, so it exists only in the task's mount namespace. Unlike an overlay, this keeps the mounts
//! below the directory.

use std::fs::{self, File, Permissions};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::Path;

use nix::errno::Errno;
use nix::fcntl::readlinkat;
use nix::mount::{MsFlags, mount};
use nix::sys::stat::{SFlag, fstat};
use nomadd_executor::sys::mount::MountScope;

use crate::paths::{self, proc_fd_path};
use crate::scratch::{self, NO_MOUNT_ARG};

/// Covers `directory` with a writable mirror and returns the mirror's root, which the caller makes read-only later.
///
/// The mirror is assembled at `staging`, a new path in the temporary tmpfs of `scratch.rs`. The working directory must
/// be `/proc`.
pub fn cover(directory: &OwnedFd, staging: &Path) -> io::Result<OwnedFd> {
    // A mount on a peer of a host mount would hide the directory on the host too.
    if is_shared(directory)? {
        return Err(Errno::EROFS.into());
    }
    fs::create_dir(staging)?;
    let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("tmpfs"), staging, Some("tmpfs"), flags, Some("mode=700"))?;
    for entry in fs::read_dir(proc_fd_path(directory))? {
        let name = entry?.file_name();
        match paths::open_entry(directory, &name).and_then(|source| mirror_entry(&source, &staging.join(&name))) {
            // The host removed the entry in the meantime.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => result?,
        }
    }
    let original = fs::metadata(proc_fd_path(directory))?;
    chown(staging, Some(original.uid()), Some(original.gid()))?;
    fs::set_permissions(staging, Permissions::from_mode(original.mode() & 0o7777))?;
    let mirror = paths::open_o_path(staging)?;
    mount(Some(&proc_fd_path(&mirror)), &proc_fd_path(directory), NO_MOUNT_ARG, MsFlags::MS_MOVE, NO_MOUNT_ARG)?;
    Ok(mirror)
}

/// Copies a symbolic link and binds anything else. A bind inherits the read-only attribute of its source.
fn mirror_entry(source: &OwnedFd, target: &Path) -> io::Result<()> {
    let format = SFlag::from_bits_truncate(fstat(source)?.st_mode) & SFlag::S_IFMT;
    if format == SFlag::S_IFLNK {
        return symlink(readlinkat(source, "")?, target);
    }
    if format == SFlag::S_IFDIR {
        fs::create_dir(target)?;
    } else {
        File::create_new(target)?;
    }
    scratch::bind(&proc_fd_path(source), target, MountScope::Recursive)
}

/// Whether the mount that holds `directory` belongs to a peer group.
fn is_shared(directory: &OwnedFd) -> io::Result<bool> {
    let info = fs::read_to_string(format!("self/fdinfo/{}", directory.as_raw_fd()))?;
    let id = info.lines().find_map(|line| line.strip_prefix("mnt_id:")).ok_or(Errno::EINVAL)?;
    Ok(has_peers(&String::from_utf8_lossy(&fs::read("self/mountinfo")?), id.trim()))
}

/// Looks for `shared:N` in the optional fields of the mount's line; see proc_pid_mountinfo(5).
fn has_peers(mountinfo: &str, id: &str) -> bool {
    let mut lines = mountinfo.lines().filter(|line| line.split(' ').next() == Some(id));
    lines.any(|line| line.split(' ').skip(6).take_while(|field| *field != "-").any(|tag| tag.starts_with("shared:")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_in_a_peer_group_has_peers() {
        let mountinfo = "7 1 8:1 /etc /etc ro - ext4 shared:9 rw\n70 1 8:1 /a /a ro master:2 shared:3 - ext4 /dev/a rw\n\
            71 1 8:1 /b /b ro master:2 - ext4 /dev/a rw\n";
        assert_eq!(["7", "70", "71"].map(|id| has_peers(mountinfo, id)), [false, true, false]);
    }
}
