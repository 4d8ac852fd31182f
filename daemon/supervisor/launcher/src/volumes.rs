//! Mounts volumes with nix, for every driver. Sources are bound into a scratch tmpfs while the host's paths are still
//! there, and moved to their targets once the task has its root. Both ends are descriptors, never paths that a job controls.

use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::mount::{MntFlags, MsFlags, mount, umount2};
use nix::sys::stat::fstat;
use nix::unistd::{chdir, fchdir};
use nomadd_executor::container::{Mount, Recursion, Source};
use nomadd_executor::report::Failed;
use nomadd_executor::sys::mount::{self as tree, Extent};

use crate::mirror;
use crate::paths::{self, Kind, Resolve, in_proc};
use crate::plan::Planned;
use crate::scratch::{self, MOUNT_POINT, NONE, Scratch};

/// Prepared mounts in a detached tree, each named by its index.
pub struct Volumes {
    tree: OwnedFd,
    plan: Vec<Planned>,
}

impl Volumes {
    /// Binds the sources, and then stops propagation from this mount namespace to the host's.
    pub fn collect(plan: Vec<Planned>) -> Result<Self, Failed> {
        // Open the sources first, since the scratch tmpfs hides what is below its mount point.
        let open = |planned: &Planned| open_source(&planned.mount.source).map_err(failed(&planned.mount));
        let sources = plan.iter().map(open).collect::<Result<Vec<_>, _>>()?;
        let scratch = Scratch::mount().map_err(Failed::step("set up the staging area for mounts"))?;
        for (index, (planned, source)) in plan.iter().zip(sources).enumerate() {
            stage(planned, source, &scratch.path(index.to_string())).map_err(failed(&planned.mount))?;
        }
        Ok(Self { tree: scratch.detach().map_err(Failed::step("detach the mounts from the host's"))?, plan })
    }

    /// The targets inside the root.
    pub fn targets(&self) -> impl Iterator<Item = &Path> {
        self.plan.iter().map(|planned| planned.mount.target.as_path())
    }

    /// Moves the mounts to their targets beneath `root`. `proc` is a handle on `/proc`, which a volume may cover.
    pub fn install(&self, root: &OwnedFd, proc: &OwnedFd) -> Result<(), Failed> {
        let attach = || {
            fchdir(proc)?;
            tree::attach(&self.tree, paths::locate(root, Path::new(MOUNT_POINT), Resolve::Exact)?)
        };
        attach().map_err(Failed::step("set up the staging area for mounts"))?;
        let mut mirrors = Vec::new();
        for (index, planned) in self.plan.iter().enumerate() {
            self.move_to_target(index, planned, root, &mut mirrors).map_err(failed(&planned.mount))?;
        }
        for mirror in mirrors {
            tree::set(mirror, tree::READ_ONLY, Extent::One)
                .map_err(Failed::step("make a mount point's parent read-only"))?;
        }
        let removed = umount2(&in_proc(&self.tree), MntFlags::MNT_DETACH).and_then(|()| chdir("/"));
        removed.map_err(Into::into).map_err(Failed::step("remove the staging area for mounts"))
    }

    /// Moves one mount to its target. Mirrors that were needed for the mount point are added to `mirrors`.
    fn move_to_target(
        &self,
        index: usize,
        planned: &Planned,
        root: &OwnedFd,
        mirrors: &mut Vec<OwnedFd>,
    ) -> io::Result<()> {
        let staged = paths::locate(&self.tree, Path::new(&index.to_string()), Resolve::Exact)?;
        let mut make_writable = |directory: &OwnedFd| -> io::Result<OwnedFd> {
            let mirror = mirror::cover(directory, &in_proc(&self.tree).join(format!("mirror-{}", mirrors.len())))?;
            mirrors.push(mirror.try_clone()?);
            Ok(mirror)
        };
        let target = paths::mount_point(root, &planned.mount.target, paths::kind(&staged)?, &mut make_writable)?;
        if fstat(&target)?.st_dev == fstat(&self.tree)?.st_dev {
            // The target is in the scratch tmpfs, and would be unmounted with it.
            return Err(Errno::EBUSY.into());
        }
        mount(Some(&in_proc(&staged)), &in_proc(&target), NONE, MsFlags::MS_MOVE, NONE)?;
        planned.propagation.map_or(Ok(()), |flags| scratch::propagate(&in_proc(&staged), flags | MsFlags::MS_REC))
    }
}

fn open_source(source: &Source) -> io::Result<Option<OwnedFd>> {
    match source {
        Source::Bind { path, .. } => paths::open(path).map(Some),
        Source::BindBeneath { directory, path } => {
            paths::locate(&paths::open(directory)?, path, Resolve::Exact).map(Some)
        }
        Source::Tmpfs { .. } | Source::Proc | Source::Sysfs | Source::Cgroup => Ok(None),
    }
}

fn stage(planned: &Planned, opened: Option<OwnedFd>, staging_path: &Path) -> io::Result<()> {
    match (opened, &planned.mount.source) {
        (Some(opened), source) => {
            match paths::kind(&opened)? {
                Kind::Directory => fs::create_dir(staging_path)?,
                Kind::File => drop(File::create_new(staging_path)?),
            }
            let is_single = matches!(source, Source::Bind { recursion: Recursion::Only, .. });
            let extent = if is_single { Extent::One } else { Extent::Below };
            scratch::bind(&Path::new("/proc").join(in_proc(&opened)), staging_path, extent)?;
        }
        (None, Source::Tmpfs { size, mode, uid, gid }) => {
            let size = size.map(|size| format!(",size={size}")).unwrap_or_default();
            let options = format!("mode={mode:o},uid={uid},gid={gid}{size}");
            fs::create_dir(staging_path)?;
            mount(Some("tmpfs"), staging_path, Some("tmpfs"), MsFlags::empty(), Some(options.as_str()))?;
        }
        (None, _) => return Err(Errno::EINVAL.into()),
    }
    // A remount would leave the mounts below a read-only volume writable.
    tree::set(paths::open(staging_path)?, planned.attributes, Extent::Below)
}

fn failed(mount: &Mount) -> impl FnOnce(io::Error) -> Failed {
    let source = match &mount.source {
        Source::Bind { path, .. } => path.clone(),
        Source::BindBeneath { directory, path } => directory.join(path),
        Source::Tmpfs { .. } => PathBuf::from("tmpfs"),
        Source::Proc | Source::Sysfs | Source::Cgroup => PathBuf::from("a kernel file system"),
    };
    Failed::step(format!("mount {} at {}", source.display(), mount.target.display()))
}
