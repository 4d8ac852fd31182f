//! A small tmpfs in which the launcher (this program, which creates a container) assembles mounts that the host must
//! not see.
//!
//! It cannot be mounted in the data directory: that mount has to stay a peer of the host's until the volumes are bound,
//! or bidirectional propagation would be lost, and so the tmpfs would propagate to the host. `/proc` is a mount that no
//! volume needs as a peer, and every kernel has the directory `/proc/fs`.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nomadd_executor::sys::mount::{MountScope, clone_tree};

/// An omitted argument of `mount`.
pub const NO_MOUNT_ARG: Option<&str> = None;
/// The mount point, in the launcher and, while volumes are moved into place, in the task.
pub const MOUNT_POINT: &str = "/proc/fs";

/// The mounted tmpfs.
pub struct ScratchTmpfs(());

impl ScratchTmpfs {
    /// Mounts an empty tmpfs. The process must have a private mount namespace.
    pub fn mount() -> io::Result<Self> {
        set_propagation(Path::new("/proc"), MsFlags::MS_SLAVE | MsFlags::MS_REC)?;
        let flags = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
        mount(Some("tmpfs"), MOUNT_POINT, Some("tmpfs"), flags, Some("mode=700"))?;
        // This excludes it from a recursive bind of `/` or `/proc`.
        set_propagation(Path::new(MOUNT_POINT), MsFlags::MS_UNBINDABLE)?;
        Ok(Self(()))
    }

    /// Returns a path in the tmpfs.
    pub fn path(&self, name: impl AsRef<Path>) -> PathBuf {
        let name = name.as_ref();
        Path::new(MOUNT_POINT).join(name.strip_prefix("/").unwrap_or(name))
    }

    /// Detaches the tmpfs with its submounts and returns the tree. Afterwards, no mount change in this namespace
    /// propagates to the host.
    pub fn detach(self) -> io::Result<OwnedFd> {
        set_propagation(Path::new(MOUNT_POINT), MsFlags::MS_PRIVATE)?;
        let tree = clone_tree(Path::new(MOUNT_POINT), MountScope::Recursive)?;
        // This must come first: unmounting below a peer of a host's mount would unmount on the host as well.
        set_propagation(Path::new("/"), MsFlags::MS_SLAVE | MsFlags::MS_REC)?;
        umount2(MOUNT_POINT, MntFlags::MNT_DETACH)?;
        Ok(tree)
    }
}

/// Changes the propagation of a mount.
pub fn set_propagation(path: &Path, flags: MsFlags) -> io::Result<()> {
    Ok(mount(NO_MOUNT_ARG, path, NO_MOUNT_ARG, flags, NO_MOUNT_ARG)?)
}

/// Binds `source` to `target`.
pub fn bind(source: &Path, target: &Path, scope: MountScope) -> io::Result<()> {
    let recursive = if scope == MountScope::Recursive { MsFlags::MS_REC } else { MsFlags::empty() };
    Ok(mount(Some(source), target, NO_MOUNT_ARG, MsFlags::MS_BIND | recursive, NO_MOUNT_ARG)?)
}
