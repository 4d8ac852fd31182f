//! Decides what the launcher (this program, which creates a container) mounts itself: volumes, the task's directories
//! and the host's devices.
//!
//! libcontainer mounts the kernel's file systems (`config.rs`). It is not given the rest, because it opens sources by
//! path, ignores their propagation, and would write its links and device nodes into a host directory that is bound to
//! `/dev`.

use std::path::Path;

use nix::mount::MsFlags;
use nomadd_executor::container::{
    Access, ContainerMountSource, ContainerSpec, DevSetup, Mount, MountFlags, NamespaceMode, PrivilegeMode,
    Propagation, Recursion,
};
use nomadd_executor::sys::mount::{NO_DEVICES, NO_EXEC, NO_SUID, READ_ONLY};

use crate::cgroup_guard::CGROUP_ROOT;

/// The devices that every container has.
const DEFAULT_DEVICES: [&str; 6] = ["/dev/null", "/dev/zero", "/dev/full", "/dev/random", "/dev/urandom", "/dev/tty"];

/// A fully resolved mount.
#[derive(Debug, PartialEq, Eq)]
pub struct PlannedMount {
    pub mount: Mount,
    /// Mount attributes for the whole tree.
    pub attributes: u64,
    /// `None` keeps it a peer of its source.
    pub propagation: Option<MsFlags>,
}

/// The mounts of a task without a container.
pub fn for_host_task(mounts: &[Mount]) -> Vec<PlannedMount> {
    mounts.iter().map(|mount| plan_mount(mount.clone(), 0, None)).collect()
}

/// The mounts of a container, in order.
pub fn for_container(container: &ContainerSpec) -> Vec<PlannedMount> {
    let nodev = nodev_attribute(container);
    // A container that cannot mount has nothing to propagate. With shared propagation, the launcher's own mounts below
    // the volume would leak to the host.
    let bidirectional_flags = (!container.capabilities.contains("CAP_SYS_ADMIN")).then_some(MsFlags::MS_SLAVE);
    let mut plan = Vec::new();
    if container.namespaces.cgroup == NamespaceMode::Host {
        // Mounting cgroupfs in the host's cgroup namespace would reset the options of the host's mount, so bind it
        // instead.
        for mount in container.mounts.iter().filter(|mount| mount.source == ContainerMountSource::Cgroup) {
            let source = ContainerMountSource::Bind { path: CGROUP_ROOT.into(), recursion: Recursion::Recursive };
            plan.push(plan_mount(Mount { source, ..mount.clone() }, nodev, None));
        }
    }
    if container.dev == DevSetup::Standard {
        if container.namespaces.ipc == NamespaceMode::Host {
            let ipc_directories = ["/dev/shm", "/dev/mqueue"].map(Path::new).into_iter().filter(|path| path.is_dir());
            plan.extend(
                ipc_directories.map(|path| plan_mount(non_recursive_bind(path, path, Access::ReadWrite), nodev, None)),
            );
        }
        // Each device is a mount of its own, so that no other mount needs to allow devices. A read-only mount still
        // lets the device be written, but protects the host's device node.
        let default_devices = DEFAULT_DEVICES.map(Path::new).into_iter().map(|path| (path, path));
        let configured_devices =
            container.devices.iter().map(|device| (device.host_path.as_path(), device.target.as_path()));
        let plan_device =
            |(host, target)| plan_mount(non_recursive_bind(host, target, Access::ReadOnly), NO_SUID | NO_EXEC, None);
        plan.extend(default_devices.chain(configured_devices).map(plan_device));
    }
    let task_mounts = container.mounts.iter().filter(|entry| {
        !matches!(entry.source, ContainerMountSource::Proc | ContainerMountSource::Sysfs | ContainerMountSource::Cgroup)
    });
    plan.extend(task_mounts.map(|mount| plan_mount(mount.clone(), nodev, bidirectional_flags)));
    plan
}

/// Returns the mount attribute that blocks unconfigured device nodes. It replaces a device filter, which libcontainer
/// supports on cgroup v2 only with libbpf.
pub fn nodev_attribute(container: &ContainerSpec) -> u64 {
    if container.privileged == PrivilegeMode::Privileged { 0 } else { NO_DEVICES }
}

fn non_recursive_bind(path: &Path, target: &Path, access: Access) -> Mount {
    Mount {
        source: ContainerMountSource::Bind { path: path.into(), recursion: Recursion::NonRecursive },
        ..Mount::bind("", target, access)
    }
}

fn plan_mount(mount: Mount, attributes: u64, bidirectional_flags: Option<MsFlags>) -> PlannedMount {
    let MountFlags { nosuid, noexec } = mount.flags;
    let requested = [(mount.access == Access::ReadOnly, READ_ONLY), (nosuid, NO_SUID), (noexec, NO_EXEC)];
    let attributes = requested
        .iter()
        .filter(|(is_set, _)| *is_set)
        .fold(attributes, |combined, (_, attribute)| combined | attribute);
    let propagation = match mount.propagation {
        Propagation::Private => Some(MsFlags::MS_PRIVATE),
        Propagation::HostToTask => Some(MsFlags::MS_SLAVE),
        Propagation::Bidirectional => bidirectional_flags,
    };
    PlannedMount { mount, attributes, propagation }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_are_nodev_and_bidirectional_propagation_requires_sys_admin() {
        let mut container = ContainerSpec::new("/r");
        let volume = Mount::bind("/srv", "/data", Access::ReadWrite);
        container.mounts.push(Mount { propagation: Propagation::Bidirectional, ..volume });
        let plan = for_container(&container);
        let with_devices =
            plan.iter().filter(|entry| entry.attributes & NO_DEVICES == 0).map(|entry| entry.mount.target.as_path());
        assert_eq!(with_devices.collect::<Vec<_>>(), DEFAULT_DEVICES.map(Path::new));
        assert_eq!(plan.last().unwrap().propagation, Some(MsFlags::MS_SLAVE));
        container.capabilities.insert("CAP_SYS_ADMIN".into());
        assert_eq!(for_container(&container).last().unwrap().propagation, None);
    }
}
