//! Translates a container specification into the OCI runtime configuration for libcontainer.
//!
//! The configuration omits the command and its environment, which may hold secrets; `init.rs` keeps them in memory. It
//! also omits limits, which apply before this program, the launcher, starts.

use std::fs::{self, File};
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};

use nomadd_executor::container::{Access, ContainerMountSource, ContainerSpec, NamespaceMode, Network};
use nomadd_executor::report::StartFailure;
use serde_json::{Value, json};

use crate::cgroup_guard::TaskCgroup;

/// The version of cgroups on this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupVersion {
    /// Version 1, possibly with version 2 mounted as well.
    V1,
    /// Version 2 alone.
    V2,
}

/// An OCI runtime configuration.
pub struct OciConfig {
    /// The content of `config.json`.
    pub json: Value,
    /// The namespace descriptors that the configuration refers to.
    _namespaces: Vec<File>,
}

impl OciConfig {
    /// The configuration of a container whose root is at `root`, an absolute path without symlinks.
    pub fn new(
        spec: &ContainerSpec,
        root: &Path,
        cgroup: &TaskCgroup,
        version: CgroupVersion,
    ) -> Result<Self, StartFailure> {
        let (namespaces, files) = namespaces(spec)?;
        let path_to_string = |path: &PathBuf| path.to_string_lossy().into_owned();
        let masked: Vec<_> = spec.masked_paths.iter().map(path_to_string).flat_map(expand_masked_path).collect();
        let json = json!({
            "ociVersion": "1.2.0",
            "root": { "path": root.to_string_lossy() },
            "hostname": spec.hostname,
            "process": {
                "args": ["task"],
                "cwd": "/",
                // Without HOME, libcontainer would look the user up, and so load the image's NSS modules as root.
                "env": ["HOME=/"],
                // Privileges are dropped after the volumes are mounted, by the code that exec sessions use.
                "user": { "uid": 0, "gid": 0 },
                "apparmorProfile": spec.apparmor,
            },
            "mounts": mounts(spec, version),
            "linux": {
                "cgroupsPath": path_to_string(&cgroup.path()),
                "namespaces": namespaces,
                "rootfsPropagation": "private",
                "sysctl": spec.sysctl,
                "maskedPaths": masked,
                "readonlyPaths": spec.readonly_paths.iter().map(path_to_string).collect::<Vec<_>>(),
            },
        });
        Ok(Self { json, _namespaces: files })
    }
}

fn namespaces(spec: &ContainerSpec) -> Result<(Vec<Value>, Vec<File>), StartFailure> {
    let configured = &spec.namespaces;
    let network = match &configured.network {
        Network::Host => NamespaceMode::Host,
        Network::None => NamespaceMode::Private,
        Network::Path(path) => NamespaceMode::Path(path.clone()),
    };
    // The container takes over the launcher's mount namespace. Joining it also ends the launcher's chroot.
    let mount = NamespaceMode::Path("/proc/self/ns/mnt".into());
    let (mut entries, mut files) = (Vec::new(), Vec::new());
    for (kind, mode) in [
        ("pid", &configured.pid),
        ("ipc", &configured.ipc),
        ("uts", &configured.uts),
        ("cgroup", &configured.cgroup),
        ("network", &network),
        ("mount", &mount),
    ] {
        match mode {
            NamespaceMode::Host => {}
            NamespaceMode::Private => entries.push(json!({ "type": kind })),
            NamespaceMode::Path(path) => {
                let file = File::open(path)
                    .map_err(StartFailure::in_container_step(format_args!("open the namespace {}", path.display())))?;
                entries.push(json!({ "type": kind, "path": format!("/proc/self/fd/{}", file.as_raw_fd()) }));
                files.push(file);
            }
        }
    }
    Ok((entries, files))
}

fn mounts(spec: &ContainerSpec, version: CgroupVersion) -> Vec<Value> {
    let entry = |kind: &str, destination: &str, options: &[&str]| json!({ "type": kind, "source": kind, "destination": destination, "options": options });
    let mut mounts = Vec::new();
    for mount in &spec.mounts {
        let kind = match mount.source {
            ContainerMountSource::Proc => "proc",
            ContainerMountSource::Sysfs => "sysfs",
            // libcontainer always mounts v1 hierarchies writable, so `init.rs` mounts those instead.
            ContainerMountSource::Cgroup
                if version == CgroupVersion::V2 && spec.namespaces.cgroup != NamespaceMode::Host =>
            {
                "cgroup2"
            }
            _ => continue,
        };
        let access = if mount.access == Access::ReadOnly { "ro" } else { "rw" };
        mounts.push(entry(kind, &mount.target.to_string_lossy(), &[access, "nosuid", "nodev", "noexec"]));
    }
    mounts.push(entry("tmpfs", "/dev", &["nosuid", "mode=755", "size=65536k"]));
    // Group 5 is tty in every distribution.
    mounts.push(entry("devpts", "/dev/pts", &["nosuid", "noexec", "ptmxmode=0666", "mode=0620", "gid=5"]));
    if spec.namespaces.ipc != NamespaceMode::Host {
        let size = format!("size={}", spec.shm_size);
        mounts.push(entry("tmpfs", "/dev/shm", &["nosuid", "nodev", "noexec", "mode=1777", &size]));
        if Path::new("/proc/sys/fs/mqueue").exists() {
            mounts.push(entry("mqueue", "/dev/mqueue", &["nosuid", "nodev", "noexec"]));
        }
    }
    mounts
}

/// Expands a masked path such as `/sys/a/cpu*/b` to the existing paths `/sys/a/cpu0/b` and so on.
fn expand_masked_path(path: String) -> Vec<String> {
    let Some((prefix, rest)) = path.split_once("*/").filter(|_| path.starts_with("/sys/")) else { return vec![path] };
    let directory = Path::new(prefix).parent().and_then(|parent| fs::read_dir(parent).ok());
    let entries = directory.into_iter().flatten().flatten().map(|entry| entry.path().to_string_lossy().into_owned());
    let numbered =
        entries.filter(|entry| entry.strip_prefix(prefix).is_some_and(|suffix| suffix.parse::<u32>().is_ok()));
    numbered.map(|entry| format!("{entry}/{rest}")).filter(|path| Path::new(path).exists()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wildcard_expands_to_each_numbered_directory() {
        let found = expand_masked_path("/sys/devices/system/cpu/cpu*/topology".into());
        assert!(found.contains(&"/sys/devices/system/cpu/cpu0/topology".to_owned()), "{found:?}");
        assert!(expand_masked_path("/sys/devices/system/cpu/cpu*/none".into()).is_empty());
        assert_eq!(expand_masked_path("/a*/b".into()), ["/a*/b"]);
    }
}
