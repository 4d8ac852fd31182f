//! Reads `volumes`, `tmpfs`, `mount` and `mounts`. The driver finds their sources on the host.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use super::keys;
use crate::schema::{ConfigError, ConfigReader, parse_size};

/// One mount of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountConfig {
    /// The source of the mount.
    pub source: MountSource,
    /// The path in the container.
    pub container_path: PathBuf,
    /// Whether the mount is read-only.
    pub readonly: bool,
    /// Whether set-user-id bits are ignored on it.
    pub nosuid: bool,
    /// Whether nothing on it can be executed.
    pub noexec: bool,
}

/// The source of a mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountSource {
    /// A file system in memory.
    Tmpfs(Tmpfs),
    /// A path of the task or the host.
    Path(HostPath),
    /// A directory that the agent manages.
    Volume {
        /// The volume's name. An anonymous volume is removed with its container.
        name: Option<String>,
        /// Whether a new volume is populated with the image's files at the target.
        copy_image_files: bool,
    },
    /// A file system that Docker's `local` volume driver would mount, such as an NFS export.
    Filesystem {
        /// What to mount.
        filesystem: Filesystem,
        /// Whether an empty file system is populated with the image's files at the target.
        copy_image_files: bool,
    },
}

/// The options of a file system in memory.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tmpfs {
    /// The size limit in bytes.
    pub size: Option<u64>,
    /// The mode of its root.
    pub mode: Option<u32>,
    /// The owner of its root.
    pub uid: u32,
    /// The group of its root.
    pub gid: u32,
}

/// The source of a bind mount.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostPath {
    /// Absolute, or relative to the task's directory.
    pub path: String,
    /// Whether a missing path is created as a directory, as Docker does for `volumes`.
    pub create: bool,
    /// Whether submounts are included.
    pub recursive: bool,
    /// The mount propagation.
    pub propagation: BindPropagation,
}

/// The propagation of a bind mount, in the kernel's terms.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BindPropagation {
    /// No propagation.
    Private,
    /// The host's mounts appear in the container.
    Slave,
    /// Mounts propagate in both directions.
    Shared,
}

/// The arguments of mount(2).
#[derive(Clone, PartialEq, Eq)]
pub struct Filesystem {
    /// The file system type, such as `nfs`.
    pub kind: String,
    /// The device, such as `:/export`.
    pub device: String,
    /// Comma-separated options. For CIFS they contain a password.
    pub options: String,
}

impl fmt::Debug for Filesystem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Filesystem").field("kind", &self.kind).field("device", &self.device).finish_non_exhaustive()
    }
}

/// All mounts of a configuration in their order, each with the key that names it.
pub fn read(config: &ConfigReader<'_>) -> Result<Vec<(&'static str, MountConfig)>, ConfigError> {
    let mut mounts = Vec::new();
    let has_volume_driver = !config.string("volume_driver").is_empty();
    for text in config.strings("volumes") {
        mounts.push((
            "volumes",
            parse_volume(&text, has_volume_driver).map_err(|reason| config.error("volumes", &reason))?,
        ));
    }
    for text in config.strings("tmpfs") {
        mounts.push(("tmpfs", parse_tmpfs(&text).map_err(|reason| config.error("tmpfs", &reason))?));
    }
    for key in ["mounts", "mount"] {
        for mount in config.blocks(key, &keys::MOUNT)? {
            mounts.push((key, parse_mount_block(&mount).map_err(|reason| config.error(key, &reason))?));
        }
    }
    Ok(mounts)
}

impl MountConfig {
    fn new(source: MountSource, container_path: &str) -> Result<Self, String> {
        let nosuid = matches!(source, MountSource::Tmpfs(_));
        Ok(Self { source, container_path: parse_target(container_path)?, readonly: false, nosuid, noexec: false })
    }

    /// Applies an option that every kind of mount accepts. Returns false for any other option.
    fn set_flag(&mut self, option: &str) -> bool {
        match option {
            "ro" | "rw" => self.readonly = option == "ro",
            "nosuid" | "suid" => self.nosuid = option == "nosuid",
            "noexec" | "exec" => self.noexec = option == "noexec",
            // Device nodes never work on the mounts of an unprivileged container.
            "" | "nodev" => {}
            _ => return false,
        }
        true
    }
}

/// Parses `HOST:CONTAINER[:OPTIONS]`. If the task sets a volume driver, a source without a slash is a volume name.
fn parse_volume(text: &str, has_volume_driver: bool) -> Result<MountConfig, String> {
    let mut parts = text.split(':');
    let (Some(source), Some(container_path), options) = (parts.next(), parts.next(), parts.next()) else {
        return Err(format!("contains {text:?}, which is not HOST:CONTAINER or HOST:CONTAINER:OPTIONS"));
    };
    let mut path = HostPath { create: true, ..parse_host_path(source)? };
    let mut mount = MountConfig::new(MountSource::Path(path.clone()), container_path)?;
    let mut copy_image_files = true;
    for option in options.unwrap_or_default().split(',') {
        match option {
            flag if mount.set_flag(flag) => {}
            // These set SELinux labels, which these containers do not have, or request the default.
            "z" | "Z" | "rprivate" | "rbind" | "cached" | "delegated" | "consistent" => {}
            "nocopy" | "copy" => copy_image_files = option == "copy",
            "private" | "bind" => path.recursive = false,
            "rslave" | "slave" => path.propagation = BindPropagation::Slave,
            "rshared" | "shared" => path.propagation = BindPropagation::Shared,
            "U" => {
                return Err(format!("has the unsupported option \"U\" in {text:?}: use chown in a prestart task"));
            }
            other => {
                return Err(format!(
                    "has the option {other:?} in {text:?}; ro, rw, noexec, nosuid, private, slave and shared are \
                     supported"
                ));
            }
        }
    }
    mount.source = match has_volume_driver && !source.contains('/') {
        true => MountSource::Volume { name: Some(parse_volume_name(source)?), copy_image_files },
        false => MountSource::Path(path),
    };
    Ok(mount)
}

/// Parses `CONTAINER[:OPTIONS]`.
fn parse_tmpfs(text: &str) -> Result<MountConfig, String> {
    let (container_path, options) = text.split_once(':').unwrap_or((text, ""));
    let mut tmpfs = Tmpfs::default();
    let mut mount = MountConfig::new(MountSource::Tmpfs(tmpfs), container_path)?;
    for option in options.split(',') {
        let invalid = || {
            format!(
                "has the option {option:?} in {text:?}; ro, noexec, size=16m, mode=1777, uid=0 and gid=0 are \
                 supported"
            )
        };
        match option.split_once('=') {
            None if mount.set_flag(option) || matches!(option, "notmpcopyup" | "rprivate") => {}
            Some(("size", size)) => {
                let size = parse_size(size).and_then(|size| u64::try_from(size).ok()).ok_or_else(invalid)?;
                tmpfs.size = Some(size).filter(|size| *size > 0);
            }
            Some(("mode", mode)) => {
                tmpfs.mode =
                    Some(u32::from_str_radix(mode, 8).ok().filter(|mode| *mode <= 0o7777).ok_or_else(invalid)?);
            }
            Some(("uid", id)) => tmpfs.uid = id.parse().map_err(|_| invalid())?,
            Some(("gid", id)) => tmpfs.gid = id.parse().map_err(|_| invalid())?,
            _ => return Err(invalid()),
        }
    }
    Ok(MountConfig { source: MountSource::Tmpfs(tmpfs), ..mount })
}

/// Parses a `mount` block.
fn parse_mount_block(mount: &ConfigReader<'_>) -> Result<MountConfig, String> {
    let source = mount.string("source");
    let blocks = |key, keys| mount.blocks(key, keys).map_err(|error| error.to_string());
    let source = match mount.string("type").as_str() {
        "bind" => {
            let mut path = parse_host_path(&source)?;
            for options in blocks("bind_options", &keys::BIND)? {
                path.propagation = match options.string("propagation").as_str() {
                    "" | "private" | "rprivate" => BindPropagation::Private,
                    "slave" | "rslave" => BindPropagation::Slave,
                    "shared" | "rshared" => BindPropagation::Shared,
                    other => return Err(format!("has the propagation {other:?}; use private, slave or shared")),
                };
            }
            MountSource::Path(path)
        }
        "tmpfs" => {
            let mut tmpfs = Tmpfs::default();
            for options in blocks("tmpfs_options", &keys::TMPFS)? {
                let positive = |key| match options.number(key).map(u64::try_from) {
                    None | Some(Ok(0)) => Ok(None),
                    Some(Ok(number)) => Ok(Some(number)),
                    Some(Err(_)) => Err(format!("has a negative {key} in tmpfs_options")),
                };
                tmpfs.size = positive("size")?;
                tmpfs.mode = positive("mode")?.and_then(|mode| u32::try_from(mode).ok());
            }
            MountSource::Tmpfs(tmpfs)
        }
        "volume" | "" => {
            let name = (!source.is_empty()).then(|| parse_volume_name(&source)).transpose()?;
            let (mut copy_image_files, mut driver_options) = (true, BTreeMap::new());
            for options in blocks("volume_options", &keys::VOLUME)? {
                copy_image_files = !options.is_true("no_copy");
                for driver in
                    options.blocks("driver_config", &keys::VOLUME_DRIVER).map_err(|error| error.to_string())?
                {
                    let name = driver.string("name");
                    if !matches!(name.as_str(), "" | "local") {
                        return Err(format!(
                            "requests the volume driver {name:?}, but Docker volume plugins are not available; use \
                             a CSI or host volume with volume and volume_mount blocks, or the driver \"local\" for \
                             NFS and CIFS"
                        ));
                    }
                    driver_options = driver.map("options");
                }
            }
            match driver_options.is_empty() {
                true => MountSource::Volume { name, copy_image_files },
                false => MountSource::Filesystem { filesystem: parse_filesystem(driver_options)?, copy_image_files },
            }
        }
        other => return Err(format!("has the type {other:?}; use bind, tmpfs or volume")),
    };
    Ok(MountConfig { readonly: mount.is_true("readonly"), ..MountConfig::new(source, &mount.string("target"))? })
}

/// Parses the options of the volume driver `local`.
fn parse_filesystem(mut driver_options: BTreeMap<String, String>) -> Result<Filesystem, String> {
    let [kind, device, options] = ["type", "device", "o"].map(|name| driver_options.remove(name).unwrap_or_default());
    if let Some(other) = driver_options.keys().next() {
        return Err(format!(
            "has the option {other:?} for the volume driver \"local\"; type, device and o are supported"
        ));
    }
    if kind.is_empty() || device.is_empty() {
        return Err("needs both type and device in the options of the volume driver \"local\"".to_owned());
    }
    Ok(Filesystem { kind, device, options })
}

fn parse_host_path(text: &str) -> Result<HostPath, String> {
    match text.is_empty() || text.contains('\0') {
        true => Err(format!("has the invalid source {text:?}")),
        false => Ok(HostPath {
            path: text.to_owned(),
            create: false,
            recursive: true,
            propagation: BindPropagation::Private,
        }),
    }
}

/// Validates a volume name.
fn parse_volume_name(source: &str) -> Result<String, String> {
    let is_valid_char = |character: char| character.is_ascii_alphanumeric() || matches!(character, '_' | '.' | '-');
    if !(1..=200).contains(&source.len()) || !source.chars().all(is_valid_char) || source.starts_with(['.', '-']) {
        return Err(format!(
            "has the source {source:?}; a volume's name is up to 200 letters, digits, '_', '.' and '-'"
        ));
    }
    Ok(source.to_owned())
}

fn parse_target(text: &str) -> Result<PathBuf, String> {
    let path = Path::new(text);
    match path.is_absolute() && !text.contains('\0') && path.components().count() > 1 {
        true => Ok(path.to_owned()),
        false => Err(format!("has the target {text:?}, which is not an absolute path below /")),
    }
}
