//! Mounts volumes for every driver. Sources are bound into a scratch tmpfs while the host's paths are still reachable,
//! and moved to their targets once the task has its root. Both ends are descriptors, never paths that a job controls.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::fstat;
use nix::unistd::{chdir, fchdir};
use nomadd_executor::container::{ContainerMountSource, Mount, Recursion};
use nomadd_executor::report::StartFailure;
use nomadd_executor::sys::mount::{self as mount_api, MountScope};

use crate::mirror;
use crate::paths::{self, FileKind, SymlinkPolicy, proc_fd_path};
use crate::plan::PlannedMount;
use crate::scratch::{self, MOUNT_POINT, NO_MOUNT_ARG, ScratchTmpfs};

/// Prepared mounts in a detached tree, each named by its index.
pub struct Volumes {
    tree: OwnedFd,
    plan: Vec<PlannedMount>,
}

impl Volumes {
    /// Binds the sources, and then stops propagation from this mount namespace to the host's.
    pub fn prepare(plan: Vec<PlannedMount>) -> Result<Self, StartFailure> {
        // Open the sources first, since the scratch tmpfs hides what is below its mount point.
        let open = |planned: &PlannedMount| open_source(&planned.mount.source).map_err(mount_error(&planned.mount));
        let sources = plan.iter().map(open).collect::<Result<Vec<_>, _>>()?;
        let scratch =
            ScratchTmpfs::mount().map_err(StartFailure::in_container_step("set up the staging area for mounts"))?;
        for (index, (planned, source)) in plan.iter().zip(sources).enumerate() {
            stage_mount(planned, source, &scratch.path(index.to_string())).map_err(mount_error(&planned.mount))?;
        }
        Ok(Self {
            tree: scratch.detach().map_err(StartFailure::in_container_step("detach the mounts from the host's"))?,
            plan,
        })
    }

    /// The targets inside the root.
    pub fn targets(&self) -> impl Iterator<Item = &Path> {
        self.plan.iter().map(|planned| planned.mount.target.as_path())
    }

    /// Moves the mounts to their targets beneath `root`. `proc` is a handle on `/proc`, which a volume may cover.
    pub fn install(&self, root: &OwnedFd, proc: &OwnedFd) -> Result<(), StartFailure> {
        let attach = || {
            fchdir(proc)?;
            mount_api::attach(&self.tree, paths::open_beneath(root, Path::new(MOUNT_POINT), SymlinkPolicy::NoSymlinks)?)
        };
        attach().map_err(StartFailure::in_container_step("set up the staging area for mounts"))?;
        let mut mirrors = Vec::new();
        for (index, planned) in self.plan.iter().enumerate() {
            self.move_to_target(index, planned, root, &mut mirrors).map_err(mount_error(&planned.mount))?;
        }
        for mirror in mirrors {
            mount_api::set_attributes(mirror, mount_api::READ_ONLY, MountScope::Single)
                .map_err(StartFailure::in_container_step("make a mount point's parent read-only"))?;
        }
        let result = umount2(&proc_fd_path(&self.tree), MntFlags::MNT_DETACH).and_then(|()| chdir("/"));
        result.map_err(Into::into).map_err(StartFailure::in_container_step("remove the staging area for mounts"))
    }

    /// Moves one mount to its target. A read-only directory that needs a new mount point is covered by a mirror, a
    /// writable tmpfs with the same entries, which is added to `mirrors`.
    fn move_to_target(
        &self,
        index: usize,
        planned: &PlannedMount,
        root: &OwnedFd,
        mirrors: &mut Vec<OwnedFd>,
    ) -> io::Result<()> {
        let staged = paths::open_beneath(&self.tree, Path::new(&index.to_string()), SymlinkPolicy::NoSymlinks)?;
        let mut make_writable = |directory: &OwnedFd| -> io::Result<OwnedFd> {
            let mirror = mirror::cover(directory, &proc_fd_path(&self.tree).join(format!("mirror-{}", mirrors.len())))?;
            mirrors.push(mirror.try_clone()?);
            Ok(mirror)
        };
        let target =
            paths::create_mount_point(root, &planned.mount.target, paths::file_kind(&staged)?, &mut make_writable)?;
        if fstat(&target)?.st_dev == fstat(&self.tree)?.st_dev {
            // The target is in the scratch tmpfs, and would be unmounted with it.
            return Err(Errno::EBUSY.into());
        }
        mount(Some(&proc_fd_path(&staged)), &proc_fd_path(&target), NO_MOUNT_ARG, MsFlags::MS_MOVE, NO_MOUNT_ARG)?;
        planned
            .propagation
            .map_or(Ok(()), |flags| scratch::set_propagation(&proc_fd_path(&staged), flags | MsFlags::MS_REC))
    }
}

fn open_source(source: &ContainerMountSource) -> io::Result<Option<OwnedFd>> {
    match source {
        ContainerMountSource::Bind { path, .. } => paths::open_o_path(path).map(Some),
        ContainerMountSource::BindBeneath { directory, path } => {
            paths::open_beneath(&paths::open_o_path(directory)?, path, SymlinkPolicy::NoSymlinks).map(Some)
        }
        ContainerMountSource::Tmpfs { .. }
        | ContainerMountSource::Proc
        | ContainerMountSource::Sysfs
        | ContainerMountSource::Cgroup => Ok(None),
    }
}

fn stage_mount(planned: &PlannedMount, source_fd: Option<OwnedFd>, staging_path: &Path) -> io::Result<()> {
    match (source_fd, &planned.mount.source) {
        (Some(source_fd), source) => {
            match paths::file_kind(&source_fd)? {
                FileKind::Directory => fs::create_dir(staging_path)?,
                FileKind::File => drop(File::create_new(staging_path)?),
            }
            let is_single = matches!(source, ContainerMountSource::Bind { recursion: Recursion::NonRecursive, .. });
            let scope = if is_single { MountScope::Single } else { MountScope::Recursive };
            scratch::bind(&Path::new("/proc").join(proc_fd_path(&source_fd)), staging_path, scope)?;
        }
        (None, ContainerMountSource::Tmpfs { size, mode, uid, gid }) => {
            let size = size.map(|size| format!(",size={size}")).unwrap_or_default();
            let options = format!("mode={mode:o},uid={uid},gid={gid}{size}");
            fs::create_dir(staging_path)?;
            mount(Some("tmpfs"), staging_path, Some("tmpfs"), MsFlags::empty(), Some(options.as_str()))?;
        }
        (None, _) => return Err(Errno::EINVAL.into()),
    }
    // A remount would leave the mounts below a read-only volume writable.
    mount_api::set_attributes(paths::open_o_path(staging_path)?, planned.attributes, MountScope::Recursive)
}

fn mount_error(mount: &Mount) -> impl FnOnce(io::Error) -> StartFailure {
    let source = match &mount.source {
        ContainerMountSource::Bind { path, .. } => path.clone(),
        ContainerMountSource::BindBeneath { directory, path } => directory.join(path),
        ContainerMountSource::Tmpfs { .. } => PathBuf::from("tmpfs"),
        ContainerMountSource::Proc | ContainerMountSource::Sysfs | ContainerMountSource::Cgroup => {
            PathBuf::from("a kernel file system")
        }
    };
    StartFailure::in_container_step(format!("mount {} at {}", source.display(), mount.target.display()))
}
