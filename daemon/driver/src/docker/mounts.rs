//! Resolves the sources of a container's mounts on the host.
//!
//! Host paths and named volumes need `volumes { enabled = true }`. Paths in the task directory and the shared `alloc`
//! directory are always allowed, and the kernel resolves them beneath those directories.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Component, Path, PathBuf};

use nomadd_supervisor::container::{Access, Mount, MountFlags, Propagation, Recursion, Source};
use nomadd_taskconfig::docker::mounts::{HostPath, MountConfig, MountSource, Sharing, Tmpfs};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};

/// The directories that mount sources are resolved against, and the agent's policy.
pub struct MountSources<'a> {
    /// The allocation's directory.
    pub allocation: &'a Path,
    /// The task directory, inside `allocation`.
    pub task_directory: &'a Path,
    /// The shared `alloc` directory, inside `allocation`.
    pub alloc_directory: &'a Path,
    /// Whether other host paths and named volumes may be mounted.
    pub volumes: bool,
}

/// Builds the mount for a configuration whose source has been resolved.
pub fn mount(config: &MountConfig, source: Source) -> Mount {
    let MountConfig { source: wanted, target, readonly, nosuid, noexec } = config;
    let propagation = match wanted {
        MountSource::Path(HostPath { sharing: Sharing::Slave, .. }) => Propagation::HostToTask,
        MountSource::Path(HostPath { sharing: Sharing::Shared, .. }) => Propagation::Bidirectional,
        _ => Propagation::Private,
    };
    let access = if *readonly { Access::ReadOnly } else { Access::ReadWrite };
    Mount {
        target: target.clone(),
        source,
        access,
        propagation,
        flags: MountFlags { nosuid: *nosuid, noexec: *noexec },
    }
}

/// Builds the source of a tmpfs mount.
pub fn tmpfs(Tmpfs { size, mode, uid, gid }: Tmpfs) -> Source {
    Source::Tmpfs { size, mode: mode.unwrap_or(0o1777), uid, gid }
}

impl MountSources<'_> {
    /// Resolves a source path, or returns the reason if it is missing or not allowed.
    pub fn find(&self, path: &HostPath) -> Result<Source, String> {
        let HostPath { text, create, recursive, sharing: _ } = path;
        // `join` leaves an absolute path unchanged.
        let path = self.task_directory.join(text);
        let create_missing = *create;
        let normalized = super::binds::normalize(&path);
        // Tasks can plant symbolic links in their own directories, so the kernel confines this lookup.
        if self.is_task_writable(&normalized) {
            let reject =
                |error| format!("has the source {text:?}, which cannot be used below the task's directory: {error}");
            let inner = normalized.strip_prefix(self.allocation).unwrap_or(&normalized);
            let found = resolve_beneath(self.allocation, inner, create_missing).map_err(reject)?;
            return match self.is_task_writable(&self.allocation.join(&found)) {
                true => Ok(Source::BindBeneath { directory: self.allocation.to_owned(), path: found }),
                false => Err(format!("has the source {text:?}, a symbolic link that leaves the task's directories")),
            };
        }
        self.allow(&format!("the host path {text:?}"))?;
        if create_missing && !path.exists() {
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&path);
            created.map_err(|error| format!("names {text:?}, which cannot be created: {error}"))?;
        }
        std::fs::metadata(&path).map_err(|error| format!("names the host path {text:?}: {error}"))?;
        Ok(Source::Bind { path, recursion: if *recursive { Recursion::Below } else { Recursion::Only } })
    }

    /// Whether a path is inside a directory that the task can write to anyway. Their parents are excluded: write access
    /// there would let a task replace the agent's files with links.
    fn is_task_writable(&self, path: &Path) -> bool {
        let is_normal = |inner: &Path| inner.components().all(|part| matches!(part, Component::Normal(_)));
        let is_in_task_directory =
            path.strip_prefix(self.task_directory).is_ok_and(|inner| inner != Path::new("") && is_normal(inner));
        is_in_task_directory || path.strip_prefix(self.alloc_directory).is_ok_and(is_normal)
    }

    /// Fails with advice unless host paths and named volumes are enabled.
    pub fn allow(&self, what: &str) -> Result<(), String> {
        match self.volumes {
            true => Ok(()),
            false => Err(format!(
                "names {what}, which the agent does not allow; set volumes {{ enabled = true }} in its plugin \
                 \"docker\" block"
            )),
        }
    }
}

/// Resolves `inner` beneath `root` to a relative path without links. `create_missing` creates directories.
fn resolve_beneath(root: &Path, inner: &Path, create_missing: bool) -> io::Result<PathBuf> {
    let check = || -> io::Result<PathBuf> {
        let root = rustix::fs::openat(CWD, root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let found = super::locate(&root, inner, OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::BENEATH)?;
        let real = |file: &OwnedFd| std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()));
        let found = real(&found)?;
        found.strip_prefix(real(&root)?).map(Path::to_owned).map_err(io::Error::other)
    };
    match check() {
        Err(error) if error.kind() == io::ErrorKind::NotFound && create_missing => {
            create_beneath(root, inner)?;
            check()
        }
        other => other,
    }
}

/// Creates directories beneath `root` one component at a time, without following links.
fn create_beneath(root: &Path, inner: &Path) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut parent_fd = rustix::fs::openat(CWD, root, flags, Mode::empty())?;
    for part in inner.components() {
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
    use crate::schema::Reader;
    use nomadd_taskconfig::docker::{keys, mounts};
    use serde_json::{Value, json};

    /// A resolved mount, or a volume that the agent has yet to create.
    #[derive(Debug, PartialEq)]
    enum ResolvedMount {
        Found(Mount),
        Volume { name: String, target: PathBuf, access: Access, copy: bool },
    }

    fn allocation() -> PathBuf {
        std::env::temp_dir().join(format!("nomadd-mounts-{}", std::process::id()))
    }

    fn all(config: Value, volumes: bool) -> Result<Vec<ResolvedMount>, String> {
        let directory = allocation();
        let (task, shared) = (directory.join("web"), directory.join("alloc"));
        std::fs::create_dir_all(task.join("local")).unwrap();
        std::fs::create_dir_all(&shared).unwrap();
        for (to, link) in [("/etc", "out"), ("../..", "local/up"), (".", "local/here")] {
            // Another test may have created it.
            drop(std::os::unix::fs::symlink(to, task.join(link)));
        }
        let mut config = config;
        config["image"] = json!("x");
        let sources = MountSources { allocation: &directory, task_directory: &task, alloc_directory: &shared, volumes };
        let read = Reader::interpolated("docker", &keys::KEYS, &config).unwrap();
        let read = mounts::read(&read).map_err(|error| error.to_string())?;
        read.into_iter().map(|(_, wanted)| find(wanted, &sources)).collect()
    }

    /// Resolves the source of a mount as the driver would.
    fn find(wanted: MountConfig, sources: &MountSources<'_>) -> Result<ResolvedMount, String> {
        Ok(match &wanted.source {
            MountSource::Path(path) => ResolvedMount::Found(mount(&wanted, sources.find(path)?)),
            MountSource::Tmpfs(options) => ResolvedMount::Found(mount(&wanted, tmpfs(*options))),
            MountSource::Volume { name, copy } => {
                let Mount { target, access, .. } = mount(&wanted, Source::Proc);
                ResolvedMount::Volume { name: name.clone().unwrap(), target, access, copy: *copy }
            }
            other => panic!("{other:?}"),
        })
    }

    fn only(config: Value, volumes: bool) -> Mount {
        match all(config, volumes).unwrap().pop().unwrap() {
            ResolvedMount::Found(mount) => mount,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn task_paths_are_always_allowed_and_host_paths_only_with_volumes_enabled() {
        let mount = only(json!({"volumes": ["local/data:/data:ro"]}), false);
        let Source::BindBeneath { directory, path } = &mount.source else { panic!("{mount:?}") };
        assert!(path == Path::new("web/local/data") && directory.join(path).is_dir());
        assert_eq!((mount.access, mount.target), (Access::ReadOnly, PathBuf::from("/data")));
        let refused = all(json!({"volumes": ["/etc:/x"]}), false).unwrap_err();
        assert!(refused.contains("set volumes { enabled = true }"), "{refused}");
        let mount = only(json!({"volumes": ["/etc:/x:rslave"]}), true);
        assert_eq!(mount.propagation, Propagation::HostToTask);
    }

    #[test]
    fn with_a_driver_for_volumes_a_source_without_a_slash_is_a_volume_that_stays() {
        let config = json!({"volumes": ["db:/db", "fresh:/x:ro,nocopy", "/etc:/etc/host"], "volume_driver": "local"});
        let found = all(config, true).unwrap();
        let volume = |name: &str, target: &str, access, copy| ResolvedMount::Volume {
            name: name.into(),
            target: target.into(),
            access,
            copy,
        };
        let expected = [volume("db", "/db", Access::ReadWrite, true), volume("fresh", "/x", Access::ReadOnly, false)];
        assert_eq!(found[..2], expected);
        assert!(matches!(&found[2], ResolvedMount::Found(Mount { source: Source::Bind { .. }, .. })));
        assert!(matches!(only(json!({"volumes": ["db:/db"]}), true).source, Source::BindBeneath { .. }));
    }

    #[test]
    fn links_of_a_task_lead_to_nothing_of_the_host() {
        for source in ["out", "out/passwd", "../../etc"] {
            let mount = json!({"mount": {"type": "bind", "source": source, "target": "/x"}});
            assert!(all(mount, false).is_err(), "{source}");
            assert!(all(json!({"volumes": [format!("{source}:/x")]}), false).is_err(), "{source}");
        }
    }

    #[test]
    fn parents_of_the_task_directories_count_as_host_paths() {
        let directory = allocation().display().to_string();
        let others = format!("{directory}/db/local");
        for source in [".", "..", "../db/local", "local/..", "local/up", "local/up/web", &directory, &others] {
            assert!(all(json!({"volumes": [format!("{source}:/x")]}), false).is_err(), "{source}");
        }
        let shared = format!("{directory}/alloc/data");
        for (source, expected) in [
            (shared.as_str(), "alloc/data"),
            ("../alloc/data", "alloc/data"),
            ("../alloc", "alloc"),
            ("local/here", "web/local"),
        ] {
            let mount = only(json!({"volumes": [format!("{source}:/x")]}), false);
            let expected = Source::BindBeneath { directory: allocation(), path: expected.into() };
            assert_eq!(mount.source, expected);
        }
    }

    #[test]
    fn mount_blocks_of_all_types_are_parsed_and_invalid_ones_rejected() {
        let mount = only(
            json!({"mounts": [{"type": "tmpfs", "target": "/t", "tmpfs_options": {"size": 100, "mode": 448}}]}),
            false,
        );
        assert_eq!(mount.source, Source::Tmpfs { size: Some(100), mode: 0o700, uid: 0, gid: 0 });
        let mount = only(json!({"tmpfs": ["/scratch:rw,noexec,size=16m,mode=700,uid=7"]}), false);
        assert_eq!(mount.source, Source::Tmpfs { size: Some(16 << 20), mode: 0o700, uid: 7, gid: 0 });
        assert!(mount.flags.noexec && mount.target == Path::new("/scratch"));
        let volume =
            all(json!({"mount": [{"type": "volume", "source": "db", "target": "/db", "readonly": true}]}), false);
        let expected =
            ResolvedMount::Volume { name: "db".into(), target: "/db".into(), access: Access::ReadOnly, copy: true };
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
            let error = all(config, false).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
