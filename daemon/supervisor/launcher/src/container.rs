//! Creates and starts one container with libcontainer. This program, the launcher, runs as a child of the executor, the
//! per-task monitor process.
//!
//! libcontainer is called from a chroot in a detached tmpfs, in which it finds its bundle and `/proc` but no cgroup
//! hierarchy. It therefore neither moves the task out of the cgroups that the executor has put it in, nor kills
//! anything when it fails (see `cgroup_guard.rs`), and its state never reaches a disk. The container's first process
//! leaves the chroot.

use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use libcontainer::container::Container;
use libcontainer::container::builder::ContainerBuilder;
use libcontainer::error::LibcontainerError;
use libcontainer::syscall::syscall::SyscallType;
use nix::errno::Errno;
use nix::sys::statfs::{CGROUP2_SUPER_MAGIC, statfs};
use nix::unistd::{chroot, fchdir};
use nomadd_executor::container::{ContainerMountSource, ContainerSpec, RootSwitch};
use nomadd_executor::report::{StartFailure, StartStage};
use nomadd_executor::spec::TaskSpec;
use nomadd_executor::sys::mount::{self as mount_api, MountScope};

use crate::cgroup_guard::{self, CGROUP_ROOT, TaskCgroup};
use crate::config::{CgroupVersion, OciConfig};
use crate::diagnostics::ErrorLog;
use crate::init::InitCallback;
use crate::scratch::{self, ScratchTmpfs};
use crate::volumes::Volumes;
use crate::{paths, plan};

/// The bundle and libcontainer's state, inside the chroot.
const BUNDLE: &str = "/.bundle";
/// libcontainer reads this before it accepts an AppArmor profile.
const APPARMOR_ENABLED: &str = "/sys/module/apparmor/parameters/enabled";

/// Returns the id of the container's first process, which then waits for the executor.
pub fn create(container: ContainerSpec, task: TaskSpec, socket: &Rc<UnixStream>) -> Result<i32, StartFailure> {
    let cgroup = TaskCgroup::find(&task.cgroups)?;
    let is_v2 = statfs(CGROUP_ROOT).is_ok_and(|stat| stat.filesystem_type() == CGROUP2_SUPER_MAGIC);
    let version = if is_v2 { CgroupVersion::V2 } else { CgroupVersion::V1 };
    let root = check_root(&container)?;
    let volumes = Volumes::prepare(plan::for_container(&container))?;
    // libcontainer's own bind of the root inherits the `nodev` attribute, if it is set here.
    scratch::bind(&root, &root, MountScope::Recursive)
        .and_then(|()| {
            mount_api::set_attributes(
                paths::open_o_path(&root)?,
                plan::nodev_attribute(&container),
                MountScope::Recursive,
            )
        })
        .map_err(StartFailure::in_container_step(format_args!("mount the root {}", root.display())))?;
    let config = OciConfig::new(&container, &root, &cgroup, version)?;
    let root_switch = container.root_switch;
    let init = InitCallback::new(container, task.command, volumes, version, Rc::clone(socket))?;
    let _chroot =
        enter_chroot(&config, &root).map_err(StartFailure::in_container_step("prepare the container's bundle"))?;
    cgroup_guard::ensure_hierarchies_are_hidden()?;
    let log = ErrorLog::install(&Path::new(BUNDLE).join("errors"))
        .map_err(StartFailure::in_container_step("open the launcher's log"))?;
    let started = build_and_start(init, root_switch).map_err(|error| log.to_start_failure(&error))?;
    started
        .pid()
        .map(|pid| pid.as_raw())
        .ok_or_else(|| StartFailure::from_message(StartStage::Launcher, "the container has no process"))
}

fn build_and_start(init: InitCallback, root_switch: RootSwitch) -> Result<Container, LibcontainerError> {
    let mut container = ContainerBuilder::new("task".to_owned(), SyscallType::Linux)
        .with_root_path(BUNDLE)?
        .with_executor(init)
        .as_init(BUNDLE)
        .as_sibling(true)
        .with_systemd(false)
        .with_no_pivot(root_switch == RootSwitch::Chroot)
        .build()?;
    container.start()?;
    Ok(container)
}

/// Returns the root's path with all symlinks resolved. Its mount points must be real directories, because the masked
/// paths would miss a redirected `/proc`, and libcontainer writes below `ROOT/dev` by path before it changes the root.
fn check_root(container: &ContainerSpec) -> Result<PathBuf, StartFailure> {
    let opened = fs::canonicalize(&container.root).and_then(|path| Ok((paths::open_o_path(&path)?, path)));
    let (root, path) =
        opened.map_err(StartFailure::in_container_step(format_args!("open the root {}", container.root.display())))?;
    let kernel_mounts = container.mounts.iter().filter_map(|mount| match mount.source {
        ContainerMountSource::Proc => Some(("proc", mount.target.as_path())),
        ContainerMountSource::Sysfs => Some(("sysfs", mount.target.as_path())),
        _ => None,
    });
    for (kind, target) in kernel_mounts.chain([("tmpfs", Path::new("/dev"))]) {
        paths::create_dir_no_symlinks(&root, target).map_err(|error| {
            let is_link = error.raw_os_error() == Some(Errno::ELOOP as i32);
            let hint = if is_link { " (the root must have a directory there, not a link)" } else { "" };
            StartFailure::in_container_step(format!("mount {kind} at {}{hint}", target.display()))(error)
        })?;
    }
    Ok(path)
}

/// Writes the bundle and changes this process's root. The mounts last as long as the returned descriptor.
fn enter_chroot(config: &OciConfig, root: &Path) -> io::Result<OwnedFd> {
    let scratch = ScratchTmpfs::mount()?;
    let apparmor = Path::new(APPARMOR_ENABLED);
    // libcontainer resolves the root's path here, and uses it after leaving the chroot.
    for directory in [BUNDLE, CGROUP_ROOT, "/proc"].map(Path::new).into_iter().chain([root]).chain(apparmor.parent()) {
        fs::create_dir_all(scratch.path(directory))?;
    }
    fs::write(scratch.path(apparmor), fs::read(apparmor).unwrap_or_default())?;
    fs::write(scratch.path(BUNDLE).join("config.json"), config.json.to_string())?;
    scratch::bind(Path::new("/proc"), &scratch.path("/proc"), MountScope::Recursive)?;
    let tree = scratch.detach()?;
    fchdir(&tree)?;
    chroot(".")?;
    Ok(tree)
}
