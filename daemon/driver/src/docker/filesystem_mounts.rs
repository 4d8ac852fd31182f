//! Mounts what Docker's `local` volume driver would, such as NFS and CIFS shares, for as long as a container runs.
//!
//! The mount points are in a directory of their own and are only ever removed with rmdir, because a recursive removal
//! of the container's root must not reach the files of a share.

use std::ffi::CString;
use std::fs;
use std::io;
use std::net::ToSocketAddrs as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;

use nomadd_oci::ImageStore;
use nomadd_taskconfig::docker::mounts::Filesystem;
use rustix::io::Errno;
use rustix::mount::{MountFlags, MountPropagationFlags, UnmountFlags};

/// Mounts the `number`th file system of a container, and returns the mount point.
pub fn mount(store: &ImageStore, container_id: &str, number: usize, filesystem: &Filesystem) -> io::Result<PathBuf> {
    let Filesystem { kind, device, options } = filesystem;
    let path = mounts_directory(store, container_id).join(number.to_string());
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
    let mounted = split_options(options).and_then(|(flags, data)| {
        rustix::mount::mount(device, &path, kind, flags, CString::new(data)?.as_c_str())?;
        // The kernel ignores other flags while it binds.
        if flags.contains(MountFlags::BIND) {
            // While it is a peer of the host's mounts, unmounting it would unmount those below its source too.
            rustix::mount::mount_change(&path, MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
            rustix::mount::mount_remount(&path, flags - MountFlags::REC, "")?;
        }
        Ok(())
    });
    // The options stay out of the message, since they may hold a password.
    mounted.map(|()| path).map_err(|error| {
        let is_unknown_type = error.raw_os_error() == Some(Errno::NODEV.raw_os_error());
        let hint =
            if is_unknown_type { format!("; load the kernel module with `modprobe {kind}`") } else { String::new() };
        io::Error::other(format!("cannot mount {device:?} of type {kind:?}: {error}{hint}"))
    })
}

/// Unmounts all file systems of a container.
pub fn unmount_all(store: &ImageStore, container_id: &str) -> io::Result<()> {
    let directory = mounts_directory(store, container_id);
    let Ok(entries) = fs::read_dir(&directory) else { return Ok(()) };
    for entry in entries {
        let path = entry?.path();
        // A lazy unmount does not wait for an unreachable server.
        match rustix::mount::unmount(&path, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
            Ok(()) | Err(Errno::INVAL) => fs::remove_dir(&path)?,
            Err(error) => return Err(error.into()),
        }
    }
    fs::remove_dir(directory)
}

fn mounts_directory(store: &ImageStore, container_id: &str) -> PathBuf {
    store.root().join("mounts").join(container_id)
}

/// Separates the flags of mount(2) from the file system's own options, and resolves the server's name, which the kernel
/// does not.
fn split_options(options: &str) -> io::Result<(MountFlags, String)> {
    let (mut flags, mut data) = (MountFlags::empty(), Vec::new());
    for option in options.split(',') {
        match option {
            "" | "rw" | "defaults" | "async" | "exec" | "suid" | "_netdev" => {}
            "ro" => flags |= MountFlags::RDONLY,
            "nosuid" => flags |= MountFlags::NOSUID,
            "nodev" => flags |= MountFlags::NODEV,
            "noexec" => flags |= MountFlags::NOEXEC,
            "noatime" => flags |= MountFlags::NOATIME,
            "nodiratime" => flags |= MountFlags::NODIRATIME,
            "relatime" => flags |= MountFlags::RELATIME,
            "sync" => flags |= MountFlags::SYNCHRONOUS,
            "bind" => flags |= MountFlags::BIND,
            "rbind" => flags |= MountFlags::BIND | MountFlags::REC,
            other => data.push(match other.strip_prefix("addr=") {
                Some(host) => {
                    let found = (host.trim_matches(['[', ']']), 0).to_socket_addrs()?.next();
                    format!("addr={}", found.ok_or(io::ErrorKind::NotFound)?.ip())
                }
                None => other.to_owned(),
            }),
        }
    }
    Ok((flags, data.join(",")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_are_separated_from_the_options_of_the_file_system() {
        let (flags, data) = split_options("addr=[::1],ro,nfsvers=4,noatime,rw").unwrap();
        assert_eq!((flags, data.as_str()), (MountFlags::RDONLY | MountFlags::NOATIME, "addr=::1,nfsvers=4"));
    }
}
