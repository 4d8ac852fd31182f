//! What the child of a container does between its cgroups and its program: namespaces, mounts, rights. And of a process
//! of the host that has mounts of its own: those.
//!
//! Called by `launch.rs` in a process with one thread that is about to become the task. What a container is to be says
//! `nomadd_executor::container`; nothing is decided here. Why not libcontainer: see `docs/decisions.md`.

mod calls;
mod dev;
mod filter;
mod mounts;
mod rights;

use std::fmt::Display;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Component, Path, PathBuf};

use nomadd_executor::container::{ContainerSpec, Mount, Namespaces, Network, Share};
use nomadd_executor::report::{Failed, Stage};

use crate::netns;
use crate::sys::mount::{self, Resolve};
use crate::sys::rights as kernel;

pub use rights::{restrict, restrict_init, take_user};

/// The flag of a fork whose child is process 1 of new process namespace, if it is to be one.
pub fn birth_flags(container: &ContainerSpec) -> u64 {
    if container.namespaces.pid == Share::Own { libc::CLONE_NEWPID as u64 } else { 0 }
}

/// Joins another's process namespace, which only children of this process are then in.
pub fn join_processes(container: &ContainerSpec) -> Result<(), Failed> {
    let Share::Path(path) = &container.namespaces.pid else { return Ok(()) };
    let joined = mount_file(path).and_then(|file| kernel::join(file, libc::CLONE_NEWPID));
    joined.map_err(failed(format_args!("join the process namespace {}", path.display())))
}

/// Makes the container around this process: all but its user, its rights and its program.
pub fn build(container: &ContainerSpec, working_directory: &Path) -> Result<(), Failed> {
    // Handles on the host's folders are open from here on: nobody in a shared process namespace shall look.
    kernel::hide();
    let Namespaces { pid: _, ipc, uts, cgroup, network } = &container.namespaces;
    let mut own = libc::CLONE_NEWNS;
    let mut joined: Vec<(OwnedFd, libc::c_int, PathBuf)> = Vec::new();
    let shares = [(ipc, libc::CLONE_NEWIPC), (uts, libc::CLONE_NEWUTS), (cgroup, libc::CLONE_NEWCGROUP)];
    let mut join = |path: &Path, kind| -> Result<(), Failed> {
        let file = mount_file(path).map_err(failed(format_args!("open the namespace {}", path.display())))?;
        joined.push((file, kind, path.to_owned()));
        Ok(())
    };
    for (share, kind) in shares {
        match share {
            Share::Own => own |= kind,
            Share::Host => {}
            Share::Path(path) => join(path, kind)?,
        }
    }
    match network {
        Network::Host => {}
        Network::None => own |= libc::CLONE_NEWNET,
        Network::Path(path) => join(path, libc::CLONE_NEWNET)?,
    }
    kernel::unshare(own).map_err(failed("make namespaces"))?;
    for (file, kind, path) in &joined {
        kernel::join(file, *kind).map_err(failed(format_args!("join the namespace {}", path.display())))?;
    }
    if *network == Network::None {
        kernel::loopback_up().map_err(failed("switch the loopback device on"))?;
        netns::set_free();
    }
    if let Some(name) = &container.hostname {
        kernel::set_host_name(name).map_err(failed(format_args!("set the host name {name:?}")))?;
    }
    for (name, value) in &container.sysctl {
        set_parameter(name, value).map_err(failed(format_args!("set sysctl {name} = {value}")))?;
    }
    mounts::assemble(container, working_directory)
}

/// Gives a process of the host mounts that only it and its children see.
pub fn add_mounts(mounts: &[Mount]) -> Result<(), Failed> {
    if mounts.is_empty() {
        return Ok(());
    }
    kernel::unshare(libc::CLONE_NEWNS).map_err(failed("make a mount namespace"))?;
    mounts::add(mounts)
}

/// Writes a kernel parameter of this process's namespaces; which ones are namespaced the driver knows.
fn set_parameter(name: &str, value: &str) -> io::Result<()> {
    let relative = PathBuf::from(name.replace('.', "/"));
    let plain = relative.components().all(|part| matches!(part, Component::Normal(_)));
    if !plain || name.contains('/') {
        return Err(io::Error::from_raw_os_error(libc::EINVAL));
    }
    fs::write(Path::new("/proc/sys").join(relative), value)
}

fn mount_file(path: &Path) -> io::Result<OwnedFd> {
    fs::File::open(path).map(OwnedFd::from)
}

/// The error of a step, in the words that follow "cannot".
fn failed(what: impl Display) -> impl FnOnce(io::Error) -> Failed {
    let what = what.to_string();
    move |error| Failed::system(Stage::Container, &error, what)
}

/// Whether there is nothing where something was looked for.
fn is_absent(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR))
}

/// The kind of thing that something is mounted on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Directory,
    File,
}

/// How many links that lead to nothing are followed from one path.
const MOST_LINKS: usize = 8;

/// What a path means inside the root; made, with the directories above it, if it is not there. Where a link leads to
/// nothing, its end is made: images bring `/etc/resolv.conf` as a link into a `/run` that they leave empty.
fn target(root: &OwnedFd, path: &Path, kind: Kind) -> io::Result<OwnedFd> {
    reach(root, path, kind, Resolve::InRoot, MOST_LINKS)
}

/// The directory of exactly this path inside the root, made if it is not there; a link in the way is refused.
fn exact_directory(root: &OwnedFd, path: &Path) -> io::Result<OwnedFd> {
    reach(root, path, Kind::Directory, Resolve::Exact, 0)
}

fn reach(root: &OwnedFd, path: &Path, kind: Kind, resolve: Resolve, links: usize) -> io::Result<OwnedFd> {
    match mount::locate(root, path, resolve) {
        Err(error) if error.raw_os_error() == Some(libc::ENOENT) => {}
        found => return found,
    }
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::Error::from_raw_os_error(libc::EINVAL));
    };
    let directory = reach(root, parent, Kind::Directory, resolve, links)?;
    let name = Path::new(name);
    if let Ok(link) = mount::read_link(&directory, name) {
        let links = links.checked_sub(1).ok_or_else(|| io::Error::from_raw_os_error(libc::ELOOP))?;
        return reach(root, &parent.join(link), kind, resolve, links);
    }
    let made = match kind {
        Kind::Directory => mount::make_directory(&directory, name, 0o755),
        Kind::File => mount::make_file(&directory, name),
    };
    match made {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => mount::locate(root, path, resolve),
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_link_to_nothing_gets_its_end_within_the_root() {
        let folder = std::env::temp_dir().join(format!("nomadd-target-{}", std::process::id()));
        fs::create_dir_all(folder.join("etc")).unwrap();
        let root = OwnedFd::from(fs::File::open(&folder).unwrap());
        for (link, to, made) in [
            ("resolv.conf", "../run/systemd/resolve/stub-resolv.conf", "run/systemd/resolve/stub-resolv.conf"),
            ("absolute", "/run/netconfig/resolv.conf", "run/netconfig/resolv.conf"),
            ("out", "../../../../out", "out"),
        ] {
            symlink(to, folder.join("etc").join(link)).unwrap();
            target(&root, &Path::new("/etc").join(link), Kind::File).unwrap();
            assert!(folder.join(made).is_file(), "{made}");
        }
        symlink("/nowhere", folder.join("var")).unwrap();
        target(&root, Path::new("/var/lib/db"), Kind::Directory).unwrap();
        assert!(folder.join("nowhere/lib/db").is_dir());
        symlink("circle", folder.join("etc/circle")).unwrap();
        assert!(target(&root, Path::new("/etc/circle"), Kind::File).is_err());
        fs::remove_dir_all(folder).unwrap();
    }
}
