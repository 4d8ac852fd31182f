//! Resolves the sources of a container's mounts on the host.
//!
//! Host paths and named volumes need `volumes { enabled = true }`. Paths in the task directory and the shared `alloc`
//! directory are always allowed, and the kernel resolves them beneath those directories.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Component, Path, PathBuf};

use nomadd_supervisor::container::{Access, ContainerMountSource, Mount, MountFlags, Propagation, Recursion};
use nomadd_taskconfig::docker::mounts::{BindPropagation, HostPath, MountConfig, MountSource, Tmpfs};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};

/// The directories that mount sources are resolved against, and the agent's policy.
pub struct MountSources<'a> {
    /// The allocation's directory.
    pub allocation_dir: &'a Path,
    /// The task directory, inside `allocation_dir`.
    pub task_directory: &'a Path,
    /// The shared `alloc` directory, inside `allocation_dir`.
    pub shared_directory: &'a Path,
    /// Whether other host paths and named volumes may be mounted.
    pub volumes_enabled: bool,
}

/// Builds the mount for a configuration whose source has been resolved.
pub fn build_mount(config: &MountConfig, source: ContainerMountSource) -> Mount {
    let MountConfig { source: configured_source, container_path, readonly, nosuid, noexec } = config;
    let propagation = match configured_source {
        MountSource::Path(HostPath { propagation: BindPropagation::Slave, .. }) => Propagation::HostToTask,
        MountSource::Path(HostPath { propagation: BindPropagation::Shared, .. }) => Propagation::Bidirectional,
        _ => Propagation::Private,
    };
    let access = if *readonly { Access::ReadOnly } else { Access::ReadWrite };
    Mount {
        target: container_path.clone(),
        source,
        access,
        propagation,
        flags: MountFlags { nosuid: *nosuid, noexec: *noexec },
    }
}

/// Builds the source of a tmpfs mount.
pub fn tmpfs_source(Tmpfs { size, mode, uid, gid }: Tmpfs) -> ContainerMountSource {
    ContainerMountSource::Tmpfs { size, mode: mode.unwrap_or(0o1777), uid, gid }
}

impl MountSources<'_> {
    /// Resolves a source path, or returns the reason if it is missing or not allowed.
    pub fn resolve(&self, path: &HostPath) -> Result<ContainerMountSource, String> {
        let HostPath { path: text, create, recursive, propagation: _ } = path;
        // `join` leaves an absolute path unchanged.
        let path = self.task_directory.join(text);
        let create_missing = *create;
        let normalized = super::binds::normalize(&path);
        // Tasks can plant symbolic links in their own directories, so the kernel confines this lookup.
        if self.is_task_writable(&normalized) {
            let reject =
                |error| format!("has the source {text:?}, which cannot be used below the task's directory: {error}");
            let relative = normalized.strip_prefix(self.allocation_dir).unwrap_or(&normalized);
            let found = resolve_beneath(self.allocation_dir, relative, create_missing).map_err(reject)?;
            return match self.is_task_writable(&self.allocation_dir.join(&found)) {
                true => {
                    Ok(ContainerMountSource::BindBeneath { directory: self.allocation_dir.to_owned(), path: found })
                }
                false => Err(format!("has the source {text:?}, a symbolic link that leaves the task's directories")),
            };
        }
        self.require_volumes_enabled(&format!("the host path {text:?}"))?;
        if create_missing && !path.exists() {
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&path);
            created.map_err(|error| format!("names {text:?}, which cannot be created: {error}"))?;
        }
        std::fs::metadata(&path).map_err(|error| format!("names the host path {text:?}: {error}"))?;
        Ok(ContainerMountSource::Bind {
            path,
            recursion: if *recursive { Recursion::Recursive } else { Recursion::NonRecursive },
        })
    }

    /// Whether a path is inside a directory that the task can write to anyway. Their parents are excluded: write access
    /// there would let a task replace the agent's files with links.
    fn is_task_writable(&self, path: &Path) -> bool {
        let is_normal = |relative: &Path| relative.components().all(|part| matches!(part, Component::Normal(_)));
        let is_in_task_directory = path
            .strip_prefix(self.task_directory)
            .is_ok_and(|relative| relative != Path::new("") && is_normal(relative));
        is_in_task_directory || path.strip_prefix(self.shared_directory).is_ok_and(is_normal)
    }

    /// Fails with advice unless host paths and named volumes are enabled.
    pub fn require_volumes_enabled(&self, description: &str) -> Result<(), String> {
        match self.volumes_enabled {
            true => Ok(()),
            false => Err(format!(
                "names {description}, which the agent does not allow; set volumes {{ enabled = true }} in its plugin \
                 \"docker\" block"
            )),
        }
    }
}

/// Resolves `relative` beneath `root` to a relative path without links. `create_missing` creates directories.
fn resolve_beneath(root: &Path, relative: &Path, create_missing: bool) -> io::Result<PathBuf> {
    let check = || -> io::Result<PathBuf> {
        let root = rustix::fs::openat(CWD, root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let found = super::open_at(&root, relative, OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::BENEATH)?;
        let real_path = |file: &OwnedFd| std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()));
        let found = real_path(&found)?;
        found.strip_prefix(real_path(&root)?).map(Path::to_owned).map_err(io::Error::other)
    };
    match check() {
        Err(error) if error.kind() == io::ErrorKind::NotFound && create_missing => {
            create_beneath(root, relative)?;
            check()
        }
        other => other,
    }
}

/// Creates directories beneath `root` one component at a time, without following links.
fn create_beneath(root: &Path, relative: &Path) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut parent_fd = rustix::fs::openat(CWD, root, flags, Mode::empty())?;
    for part in relative.components() {
        match rustix::fs::mkdirat(&parent_fd, part.as_os_str(), Mode::from(0o777)) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        parent_fd = rustix::fs::openat(&parent_fd, part.as_os_str(), flags, Mode::empty())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::ConfigReader;
    use nomadd_taskconfig::docker::{keys, mounts};
    use serde_json::{Value, json};

    /// A resolved mount, or a volume that the agent has yet to create.
    #[derive(Debug, PartialEq)]
    enum ResolvedMount {
        Mount(Mount),
        Volume { name: String, target: PathBuf, access: Access, copy_from_image: bool },
    }

    fn allocation_dir() -> PathBuf {
        std::env::temp_dir().join(format!("nomadd-mounts-{}", std::process::id()))
    }

    fn resolve_all(config: Value, volumes_enabled: bool) -> Result<Vec<ResolvedMount>, String> {
        let directory = allocation_dir();
        let (task, shared) = (directory.join("web"), directory.join("alloc"));
        std::fs::create_dir_all(task.join("local")).unwrap();
        std::fs::create_dir_all(&shared).unwrap();
        for (link_target, link) in [("/etc", "out"), ("../..", "local/up"), (".", "local/here")] {
            // Another test may have created it.
            drop(std::os::unix::fs::symlink(link_target, task.join(link)));
        }
        let mut config = config;
        config["image"] = json!("x");
        let sources = MountSources {
            allocation_dir: &directory,
            task_directory: &task,
            shared_directory: &shared,
            volumes_enabled,
        };
        let reader = ConfigReader::from_interpolated("docker", &keys::KEYS, &config).unwrap();
        let mount_configs = mounts::read(&reader).map_err(|error| error.to_string())?;
        mount_configs.into_iter().map(|(_, mount_config)| resolve_mount(mount_config, &sources)).collect()
    }

    /// Resolves the source of a mount as the driver would.
    fn resolve_mount(config: MountConfig, sources: &MountSources<'_>) -> Result<ResolvedMount, String> {
        Ok(match &config.source {
            MountSource::Path(path) => ResolvedMount::Mount(build_mount(&config, sources.resolve(path)?)),
            MountSource::Tmpfs(options) => ResolvedMount::Mount(build_mount(&config, tmpfs_source(*options))),
            MountSource::Volume { name, copy_image_files } => {
                let Mount { target, access, .. } = build_mount(&config, ContainerMountSource::Proc);
                ResolvedMount::Volume {
                    name: name.clone().unwrap(),
                    target,
                    access,
                    copy_from_image: *copy_image_files,
                }
            }
            other => panic!("{other:?}"),
        })
    }

    fn resolve_one(config: Value, volumes_enabled: bool) -> Mount {
        match resolve_all(config, volumes_enabled).unwrap().pop().unwrap() {
            ResolvedMount::Mount(mount) => mount,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn task_paths_are_always_allowed_and_host_paths_only_with_volumes_enabled() {
        let mount = resolve_one(json!({"volumes": ["local/data:/data:ro"]}), false);
        let ContainerMountSource::BindBeneath { directory, path } = &mount.source else { panic!("{mount:?}") };
        assert!(path == Path::new("web/local/data") && directory.join(path).is_dir());
        assert_eq!((mount.access, mount.target), (Access::ReadOnly, PathBuf::from("/data")));
        let error = resolve_all(json!({"volumes": ["/etc:/x"]}), false).unwrap_err();
        assert!(error.contains("set volumes { enabled = true }"), "{error}");
        let mount = resolve_one(json!({"volumes": ["/etc:/x:rslave"]}), true);
        assert_eq!(mount.propagation, Propagation::HostToTask);
    }

    #[test]
    fn with_volume_driver_a_source_without_a_slash_is_a_named_volume() {
        let config = json!({"volumes": ["db:/db", "fresh:/x:ro,nocopy", "/etc:/etc/host"], "volume_driver": "local"});
        let found = resolve_all(config, true).unwrap();
        let volume = |name: &str, target: &str, access, copy_from_image| ResolvedMount::Volume {
            name: name.into(),
            target: target.into(),
            access,
            copy_from_image,
        };
        let expected = [volume("db", "/db", Access::ReadWrite, true), volume("fresh", "/x", Access::ReadOnly, false)];
        assert_eq!(found[..2], expected);
        assert!(matches!(&found[2], ResolvedMount::Mount(Mount { source: ContainerMountSource::Bind { .. }, .. })));
        assert!(matches!(
            resolve_one(json!({"volumes": ["db:/db"]}), true).source,
            ContainerMountSource::BindBeneath { .. }
        ));
    }

    #[test]
    fn task_symlinks_cannot_escape_to_the_host() {
        for source in ["out", "out/passwd", "../../etc"] {
            let mount = json!({"mount": {"type": "bind", "source": source, "target": "/x"}});
            assert!(resolve_all(mount, false).is_err(), "{source}");
            assert!(resolve_all(json!({"volumes": [format!("{source}:/x")]}), false).is_err(), "{source}");
        }
    }

    #[test]
    fn parents_of_the_task_directories_count_as_host_paths() {
        let directory = allocation_dir().display().to_string();
        let other_task = format!("{directory}/db/local");
        for source in [".", "..", "../db/local", "local/..", "local/up", "local/up/web", &directory, &other_task] {
            assert!(resolve_all(json!({"volumes": [format!("{source}:/x")]}), false).is_err(), "{source}");
        }
        let shared = format!("{directory}/alloc/data");
        for (source, expected) in [
            (shared.as_str(), "alloc/data"),
            ("../alloc/data", "alloc/data"),
            ("../alloc", "alloc"),
            ("local/here", "web/local"),
        ] {
            let mount = resolve_one(json!({"volumes": [format!("{source}:/x")]}), false);
            let expected = ContainerMountSource::BindBeneath { directory: allocation_dir(), path: expected.into() };
            assert_eq!(mount.source, expected);
        }
    }

    #[test]
    fn mount_blocks_of_all_types_are_parsed_and_invalid_ones_rejected() {
        let mount = resolve_one(
            json!({"mounts": [{"type": "tmpfs", "target": "/t", "tmpfs_options": {"size": 100, "mode": 448}}]}),
            false,
        );
        assert_eq!(mount.source, ContainerMountSource::Tmpfs { size: Some(100), mode: 0o700, uid: 0, gid: 0 });
        let mount = resolve_one(json!({"tmpfs": ["/scratch:rw,noexec,size=16m,mode=700,uid=7"]}), false);
        assert_eq!(mount.source, ContainerMountSource::Tmpfs { size: Some(16 << 20), mode: 0o700, uid: 7, gid: 0 });
        assert!(mount.flags.noexec && mount.target == Path::new("/scratch"));
        let volume = resolve_all(
            json!({"mount": [{"type": "volume", "source": "db", "target": "/db", "readonly": true}]}),
            false,
        );
        let expected = ResolvedMount::Volume {
            name: "db".into(),
            target: "/db".into(),
            access: Access::ReadOnly,
            copy_from_image: true,
        };
        assert_eq!(volume.unwrap(), [expected]);
        for (config, reason) in [
            (json!({"volumes": ["/a"]}), "not HOST:CONTAINER"),
            (json!({"volumes": ["a:b"]}), "not an absolute path"),
            (json!({"volumes": ["a:/b:exotic"]}), "the option \"exotic\""),
            (json!({"mount": {"type": "npipe", "target": "/x"}}), "the type \"npipe\""),
            (json!({"mount": {"type": "volume", "source": "../x", "target": "/x"}}), "a volume's name"),
            (json!({"mount": {"type": "bind", "source": "nothing", "target": "/x"}}), "cannot be used below"),
            (json!({"mount": {"type": "tmpfs", "target": "/"}}), "not an absolute path below /"),
        ] {
            let error = resolve_all(config, false).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
