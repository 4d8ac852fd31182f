//! What a container sees of the host: `volumes`, `mount` and `mounts` of the task's config. `read` takes them as they are
//! written, `Places` finds them on the host: its own paths and volumes with names only where the operator allows them, paths
//! within the task's own directory and the one that its allocation's tasks share always, found by the kernel beneath them.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Component, Path, PathBuf};

use nomadd_supervisor::container::{Access, Mount, MountFlags, Propagation, Recursion, Source};
use rustix::fs::{CWD, Mode, OFlags, ResolveFlags};

use super::keys;
use crate::schema::{ConfigError, Reader};

/// What a container is to see.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wanted {
    /// A file system in memory.
    Memory(Mount),
    /// A path of the task's or the host's.
    Path {
        /// Which one.
        path: HostPath,
        /// Where in the container.
        target: PathBuf,
        /// Whether it may be written.
        access: Access,
        /// Whether later mounts pass.
        propagation: Propagation,
    },
    /// A volume with a name, kept by this agent.
    Volume {
        /// Its name.
        name: String,
        /// Where in the container.
        target: PathBuf,
        /// Whether it may be written.
        access: Access,
        /// Whether it begins with what the image has there.
        copy: bool,
    },
}

/// A path as a job writes it: relative to its task's directory, or absolute.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPath {
    text: String,
    missing: Missing,
    recursion: Recursion,
}

/// What is done where there is nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Missing {
    /// A folder is made, as Docker does it.
    Make,
    /// The task does not start.
    Refuse,
}

/// Where host paths come from, and whether they are allowed.
pub struct Places<'a> {
    /// The allocation's directory.
    pub allocation: &'a Path,
    /// The task's, in that.
    pub task_directory: &'a Path,
    /// What the tasks of the allocation share, in that, too.
    pub alloc_directory: &'a Path,
    /// Whether other paths of the host, and volumes with names, may be mounted.
    pub volumes: bool,
}

/// All mounts of a config, in its order, each with the key that names it.
pub fn read(config: &Reader<'_>) -> Result<Vec<(&'static str, Wanted)>, ConfigError> {
    let mut wanted = Vec::new();
    let has_driver = !config.text("volume_driver").is_empty();
    for text in config.texts("volumes") {
        wanted.push(("volumes", volume(&text, has_driver).map_err(|reason| config.error("volumes", &reason))?));
    }
    for text in config.texts("tmpfs") {
        let target = target(&text).map_err(|reason| config.error("tmpfs", &reason))?;
        wanted.push(("tmpfs", Wanted::Memory(tmpfs(target, Access::ReadWrite, None, None))));
    }
    for key in ["mounts", "mount"] {
        for mount in config.blocks(key, &keys::MOUNT)? {
            wanted.push((key, block(&mount).map_err(|reason| config.error(key, &reason))?));
        }
    }
    Ok(wanted)
}

/// `HOST:CONTAINER[:OPTIONS]`. Where the task names a driver for volumes, a source without a slash is the name of one.
fn volume(text: &str, has_driver: bool) -> Result<Wanted, String> {
    let mut parts = text.split(':');
    let (Some(source), Some(inside), options, None) = (parts.next(), parts.next(), parts.next(), parts.next()) else {
        return Err(format!("holds {text:?}, which is not HOST:CONTAINER or HOST:CONTAINER:OPTIONS"));
    };
    let target = target(inside)?;
    let (mut access, mut propagation, mut recursion) = (Access::ReadWrite, Propagation::Private, Recursion::Below);
    let mut copy = true;
    for option in options.into_iter().flat_map(|options| options.split(',')) {
        match option {
            "ro" => access = Access::ReadOnly,
            // Labels of SELinux, which is not used here; and what is so anyway.
            "" | "rw" | "z" | "Z" | "rprivate" | "cached" | "delegated" | "consistent" => {}
            "nocopy" => copy = false,
            "private" => recursion = Recursion::Only,
            "rslave" | "slave" => propagation = Propagation::HostToTask,
            "rshared" | "shared" => propagation = Propagation::Bidirectional,
            other => {
                return Err(format!(
                    "has the option {other:?} in {text:?}; ro, rw, private, slave and shared are known"
                ));
            }
        }
    }
    if has_driver && !source.contains('/') {
        return Ok(Wanted::Volume { name: volume_name(source)?, target, access, copy });
    }
    let path = host_path(source, Missing::Make, recursion)?;
    Ok(Wanted::Path { path, target, access, propagation })
}

/// The name of a volume.
fn volume_name(source: &str) -> Result<String, String> {
    let letter = |letter: char| letter.is_ascii_alphanumeric() || matches!(letter, '_' | '.' | '-');
    if !(1..=200).contains(&source.len()) || !source.chars().all(letter) || source.starts_with(['.', '-']) {
        return Err(format!(
            "has the source {source:?}; a volume's name is up to 200 letters, digits, '_', '.' and '-'"
        ));
    }
    Ok(source.to_owned())
}

/// A `mount` block.
fn block(mount: &Reader<'_>) -> Result<Wanted, String> {
    let target = target(&mount.text("target"))?;
    let access = if mount.is_true("readonly") { Access::ReadOnly } else { Access::ReadWrite };
    let source = mount.text("source");
    let text = |error: ConfigError| error.to_string();
    match mount.text("type").as_str() {
        "bind" => {
            let mut propagation = Propagation::Private;
            for options in mount.blocks("bind_options", &keys::BIND).map_err(text)? {
                propagation = match options.text("propagation").as_str() {
                    "" | "private" | "rprivate" => Propagation::Private,
                    "slave" | "rslave" => Propagation::HostToTask,
                    "shared" | "rshared" => Propagation::Bidirectional,
                    other => return Err(format!("has the propagation {other:?}; private, slave and shared are known")),
                };
            }
            let path = host_path(&source, Missing::Refuse, Recursion::Below)?;
            Ok(Wanted::Path { path, target, access, propagation })
        }
        "tmpfs" => {
            let (mut size, mut mode) = (None, None);
            for options in mount.blocks("tmpfs_options", &keys::TMPFS).map_err(text)? {
                let positive = |key| match options.number(key).map(u64::try_from) {
                    None | Some(Ok(0)) => Ok(None),
                    Some(Ok(number)) => Ok(Some(number)),
                    Some(Err(_)) => Err(format!("has a negative {key} in tmpfs_options")),
                };
                (size, mode) = (positive("size")?, positive("mode")?);
            }
            Ok(Wanted::Memory(tmpfs(target, access, size, mode.and_then(|mode| u32::try_from(mode).ok()))))
        }
        "volume" | "" => {
            let mut copy = true;
            for options in mount.blocks("volume_options", &keys::VOLUME).map_err(text)? {
                copy = !options.is_true("no_copy");
                for driver in options.blocks("driver_config", &keys::VOLUME_DRIVER).map_err(text)? {
                    let name = driver.text("name");
                    if !matches!(name.as_str(), "" | "local") || !driver.map("options").is_empty() {
                        return Err(format!(
                            "asks for the volume driver {name:?} or its options, and there are none of Docker's here; use a volume block"
                        ));
                    }
                }
            }
            Ok(Wanted::Volume { name: volume_name(&source)?, target, access, copy })
        }
        other => Err(format!("has the type {other:?}; bind, tmpfs and volume are known")),
    }
}

fn tmpfs(target: PathBuf, access: Access, size: Option<u64>, mode: Option<u32>) -> Mount {
    let source = Source::Tmpfs { size, mode: mode.unwrap_or(0o1777), uid: 0, gid: 0 };
    let flags = MountFlags { nosuid: true, noexec: false };
    Mount { target, source, access, propagation: Propagation::Private, flags }
}

fn target(text: &str) -> Result<PathBuf, String> {
    let path = Path::new(text);
    match path.is_absolute() && !text.contains('\0') && path.components().count() > 1 {
        true => Ok(path.to_owned()),
        false => Err(format!("has the target {text:?}, which is no absolute path below / of the container")),
    }
}

fn host_path(text: &str, missing: Missing, recursion: Recursion) -> Result<HostPath, String> {
    match text.is_empty() || text.contains('\0') {
        true => Err(format!("names no source: {text:?}")),
        false => Ok(HostPath { text: text.to_owned(), missing, recursion }),
    }
}

impl Places<'_> {
    /// Where a path is; a clause when it may not be mounted or is not there.
    pub fn find(&self, path: &HostPath) -> Result<Source, String> {
        let HostPath { text, missing, recursion } = path;
        // What is absolute stays so.
        let path = self.task_directory.join(text);
        let make = *missing == Missing::Make;
        let plain = super::binds::normalize(&path);
        // What is within its directories is found there, whatever links its tasks have put in the way.
        if self.is_own(&plain) {
            let refuse =
                |error| format!("has the source {text:?}, which cannot be used below the task's directory: {error}");
            let inner = plain.strip_prefix(self.allocation).unwrap_or(&plain);
            let found = find_within(self.allocation, inner, make).map_err(refuse)?;
            return match self.is_own(&self.allocation.join(&found)) {
                true => Ok(Source::BindBeneath { directory: self.allocation.to_owned(), path: found }),
                false => Err(format!("has the source {text:?}, a link to what is not the task's")),
            };
        }
        self.allow(&format!("the host's {text:?}"))?;
        if make && !path.exists() {
            let made = std::fs::DirBuilder::new().recursive(true).mode(0o755).create(&path);
            made.map_err(|error| format!("names {text:?}, which cannot be made: {error}"))?;
        }
        std::fs::metadata(&path).map_err(|error| format!("names {text:?} of the host: {error}"))?;
        Ok(Source::Bind { path, recursion: *recursion })
    }

    /// Whether a path is in what the task may write to anyway. The directories around that are not: who can write there can
    /// put a link in the place of what the agent makes.
    fn is_own(&self, path: &Path) -> bool {
        let plain = |inner: &Path| inner.components().all(|part| matches!(part, Component::Normal(_)));
        let own = path.strip_prefix(self.task_directory).is_ok_and(|inner| inner != Path::new("") && plain(inner));
        own || path.strip_prefix(self.alloc_directory).is_ok_and(plain)
    }

    /// Whether more than the task's own may be mounted; a clause when it may not.
    pub fn allow(&self, what: &str) -> Result<(), String> {
        match self.volumes {
            true => Ok(()),
            false => Err(format!(
                "names {what}, and the agent does not allow that; set volumes {{ enabled = true }} in its plugin \"docker\" block"
            )),
        }
    }
}

/// Where something beneath a root really is, without links and relative to that root; what is missing may be made.
fn find_within(root: &Path, inner: &Path, make: bool) -> io::Result<PathBuf> {
    let look = || -> io::Result<PathBuf> {
        let root = rustix::fs::openat(CWD, root, OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())?;
        let found = super::locate(&root, inner, OFlags::PATH | OFlags::CLOEXEC, ResolveFlags::BENEATH)?;
        let real = |file: &OwnedFd| std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd()));
        let found = real(&found)?;
        found.strip_prefix(real(&root)?).map(Path::to_owned).map_err(io::Error::other)
    };
    match look() {
        Err(error) if error.kind() == io::ErrorKind::NotFound && make => {
            make_within(root, inner)?;
            look()
        }
        other => other,
    }
}

/// Makes folders beneath a root, one after the other, following nothing.
fn make_within(root: &Path, inner: &Path) -> io::Result<()> {
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut at = rustix::fs::openat(CWD, root, flags, Mode::empty())?;
    for part in inner.components() {
        match rustix::fs::mkdirat(&at, part.as_os_str(), Mode::from(0o777)) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        at = rustix::fs::openat(&at, part.as_os_str(), flags, Mode::empty())?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn allocation() -> PathBuf {
        std::env::temp_dir().join(format!("nomadd-mounts-{}", std::process::id()))
    }

    fn all(config: Value, volumes: bool) -> Result<Vec<Wanted>, String> {
        let directory = allocation();
        let (task, shared) = (directory.join("web"), directory.join("alloc"));
        std::fs::create_dir_all(task.join("local")).unwrap();
        std::fs::create_dir_all(&shared).unwrap();
        for (to, link) in [("/etc", "out"), ("../..", "local/up"), (".", "local/here")] {
            // Another test may have made it.
            drop(std::os::unix::fs::symlink(to, task.join(link)));
        }
        let mut config = config;
        config["image"] = json!("x");
        let places = Places { allocation: &directory, task_directory: &task, alloc_directory: &shared, volumes };
        let read = Reader::of("docker", &keys::KEYS, &config).unwrap();
        let read = super::read(&read).map_err(|error| error.to_string())?;
        read.into_iter().map(|(_, wanted)| find(wanted, &places)).collect()
    }

    /// A path of the host in the form of a mount.
    fn find(wanted: Wanted, places: &Places<'_>) -> Result<Wanted, String> {
        let Wanted::Path { path, target, access, propagation } = wanted else { return Ok(wanted) };
        let source = places.find(&path)?;
        Ok(Wanted::Memory(Mount { target, source, access, propagation, flags: MountFlags::default() }))
    }

    fn only(config: Value, volumes: bool) -> Mount {
        match all(config, volumes).unwrap().pop().unwrap() {
            Wanted::Memory(mount) => mount,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn paths_of_the_task_are_always_allowed_and_those_of_the_host_where_the_agent_says_so() {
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
        let volume = |name: &str, target: &str, access, copy| Wanted::Volume {
            name: name.into(),
            target: target.into(),
            access,
            copy,
        };
        let expected = [volume("db", "/db", Access::ReadWrite, true), volume("fresh", "/x", Access::ReadOnly, false)];
        assert_eq!(found[..2], expected);
        assert!(matches!(&found[2], Wanted::Memory(Mount { source: Source::Bind { .. }, .. })));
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
    fn what_is_around_the_tasks_own_directories_is_not_the_tasks() {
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
    fn blocks_of_all_kinds_are_read_and_what_cannot_be_is_refused() {
        let mount = only(
            json!({"mounts": [{"type": "tmpfs", "target": "/t", "tmpfs_options": {"size": 100, "mode": 448}}]}),
            false,
        );
        assert_eq!(mount.source, Source::Tmpfs { size: Some(100), mode: 0o700, uid: 0, gid: 0 });
        let volume =
            all(json!({"mount": [{"type": "volume", "source": "db", "target": "/db", "readonly": true}]}), false);
        let expected = Wanted::Volume { name: "db".into(), target: "/db".into(), access: Access::ReadOnly, copy: true };
        assert_eq!(volume.unwrap(), [expected]);
        for (config, reason) in [
            (json!({"volumes": ["/a"]}), "not HOST:CONTAINER"),
            (json!({"volumes": ["a:b"]}), "no absolute path"),
            (json!({"volumes": ["a:/b:exotic"]}), "the option \"exotic\""),
            (json!({"mount": {"type": "npipe", "target": "/x"}}), "the type \"npipe\""),
            (json!({"mount": {"type": "volume", "source": "../x", "target": "/x"}}), "a volume's name"),
            (json!({"mount": {"type": "bind", "source": "nothing", "target": "/x"}}), "cannot be used below"),
            (json!({"mount": {"type": "tmpfs", "target": "/"}}), "no absolute path below /"),
        ] {
            let error = all(config, false).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
