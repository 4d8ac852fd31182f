//! The host's mounted cgroup hierarchies and their controllers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use super::{Controller, IoWeightSupport, create_parent, plan};
use crate::spec::Limits;

/// The mounted cgroup hierarchies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Hierarchies {
    /// The root of the version 2 hierarchy.
    pub unified: Option<PathBuf>,
    /// The reason that the v2 hierarchy is not used, even if it is mounted.
    pub(super) unified_unusable_reason: Option<String>,
    /// The controllers that the version 2 hierarchy has.
    pub(super) unified_controllers: BTreeSet<Controller>,
    /// The roots of version 1 hierarchies by controller.
    pub(super) v1: BTreeMap<Controller, PathBuf>,
    /// The root of the v1 `cpuacct` hierarchy, which is only needed without v2.
    pub(super) cpuacct: Option<PathBuf>,
    /// The root of systemd's named v1 hierarchy. systemd uses v2 instead where that is mounted.
    pub(super) systemd: Option<PathBuf>,
}

/// The hierarchy that a controller is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ControllerRoot<'a> {
    /// In the version 1 hierarchy of this root.
    V1(&'a Path),
    /// In the version 2 hierarchy of this root.
    V2(&'a Path),
}

impl Hierarchies {
    /// Detects this host's hierarchies.
    pub fn detect() -> Self {
        let mounts = fs::read_to_string("/proc/mounts").unwrap_or_default();
        Self::parse(&mounts, |root| fs::read_to_string(root.join("cgroup.controllers")).unwrap_or_default())
    }

    /// Parses `/proc/mounts`. `read_controllers` returns the content of `cgroup.controllers` at a root.
    pub fn parse(mounts: &str, read_controllers: impl Fn(&Path) -> String) -> Self {
        let mut hierarchies = Self::default();
        for line in mounts.lines() {
            let mut fields = line.split(' ').skip(1);
            let (Some(path), Some(kind), Some(options)) = (fields.next(), fields.next(), fields.next()) else {
                continue;
            };
            // The kernel escapes a space in a path as \040. That is not decoded, because no host mounts its cgroups at
            // such a path.
            let path = PathBuf::from(path);
            match kind {
                "cgroup2" if hierarchies.unified.is_none() => {
                    let text = read_controllers(&path);
                    let is_available =
                        |controller: &Controller| text.split_ascii_whitespace().any(|c| c == controller.as_str());
                    hierarchies.unified_controllers = Controller::ALL.into_iter().filter(is_available).collect();
                    hierarchies.unified = Some(path);
                }
                "cgroup" => {
                    if options.split(',').any(|option| option == "cpuacct") {
                        hierarchies.cpuacct.get_or_insert_with(|| path.clone());
                    }
                    if options.split(',').any(|option| option == "name=systemd") {
                        hierarchies.systemd.get_or_insert_with(|| path.clone());
                    }
                    for controller in Controller::ALL {
                        if options.split(',').any(|option| option == controller.v1_name()) {
                            hierarchies.v1.entry(controller).or_insert_with(|| path.clone());
                        }
                    }
                }
                _ => {}
            }
        }
        hierarchies
    }

    /// Returns a controller's hierarchy. A controller mounted on v1 is unavailable on v2.
    pub fn root_of(&self, controller: Controller) -> Option<ControllerRoot<'_>> {
        if let Some(root) = self.v1.get(&controller) {
            return Some(ControllerRoot::V1(root));
        }
        match &self.unified {
            Some(root) if self.unified_controllers.contains(&controller) => Some(ControllerRoot::V2(root)),
            _ => None,
        }
    }

    /// Returns the distinct roots in use, v2 first.
    pub fn roots(&self) -> impl Iterator<Item = &Path> {
        let mut v1: BTreeSet<&Path> = self.v1.values().map(PathBuf::as_path).collect();
        v1.extend(self.cpu_accounting_root());
        self.unified.as_deref().into_iter().chain(v1)
    }

    /// Returns the v1 CPU accounting root on hosts without v2, which always accounts CPU time.
    pub(super) fn cpu_accounting_root(&self) -> Option<&Path> {
        if self.unified.is_some() { None } else { self.cpuacct.as_deref() }
    }

    /// Returns only the v1 cpuset hierarchy, if there is one. systemd does not manage it.
    pub fn cpuset_only(&self) -> Option<Self> {
        let root = self.v1.get(&Controller::Cpuset)?;
        Some(Self { v1: BTreeMap::from([(Controller::Cpuset, root.clone())]), ..Self::default() })
    }

    /// Returns the view of a user's systemd instance: the v2 hierarchy with the controllers delegated to it.
    pub fn for_user_manager(&self, controllers: BTreeSet<Controller>) -> Self {
        let (unified, systemd) = (self.unified.clone(), self.systemd.clone());
        Self { unified, systemd, unified_controllers: controllers, ..Self::default() }
    }

    /// Returns the hierarchies in which systemd creates unit cgroups, by their names in `/proc/self/cgroup`, with the
    /// settings that systemd does not write. The hierarchy in which systemd keeps a unit's processes comes first.
    pub fn unit_hierarchies(&self, limits: &Limits) -> Vec<(String, PathBuf, plan::Settings)> {
        let v2 = self.unified.iter().map(|root| (String::new(), root.clone(), Vec::new()));
        let v1 = self.systemd.iter().filter(|_| self.unified.is_none());
        let mut found: Vec<_> =
            v2.chain(v1.map(|root| ("name=systemd".to_owned(), root.clone(), Vec::new()))).collect();
        for controller in [Controller::Memory, Controller::Cpu, Controller::Pids, Controller::Io] {
            if let Some(root) = self.v1.get(&controller) {
                let settings = plan::extra_v1_settings(controller, limits);
                found.push((controller.v1_name().to_owned(), root.clone(), settings));
            }
        }
        if let Some(root) =
            self.cpu_accounting_root().filter(|root| !found.iter().any(|(_, existing_root, _)| existing_root == root))
        {
            found.push(("cpuacct".to_owned(), root.to_owned(), Vec::new()));
        }
        found
    }

    /// Detects whether any disk honours I/O weights, through its scheduler or `io.cost`.
    pub fn detect_io_weight_support(&self) -> IoWeightSupport {
        let io_cost_qos = self.unified.as_ref().and_then(|root| fs::read_to_string(root.join("io.cost.qos")).ok());
        let disks = fs::read_dir("/sys/block").into_iter().flatten().flatten();
        let mut schedulers = disks.filter_map(|disk| fs::read_to_string(disk.path().join("queue/scheduler")).ok());
        let supports_weights =
            io_cost_qos.is_some_and(|text| text.contains("enable=1")) || schedulers.any(|text| text.contains("[bfq]"));
        if supports_weights { IoWeightSupport::Supported } else { IoWeightSupport::Unsupported }
    }

    /// Enables the controller for the children of `parent`, or returns why that is impossible.
    pub(super) fn prepare_controller(&self, controller: Controller, parent: &Path) -> Result<(), String> {
        match self.root_of(controller) {
            None => Err(match &self.unified_unusable_reason {
                Some(reason) => reason.clone(),
                None => format!("this host has no {controller} controller"),
            }),
            Some(ControllerRoot::V1(root)) => create_parent(root, parent),
            Some(ControllerRoot::V2(root)) => {
                let mut directory = root.to_owned();
                let components = parent.components().map(|part| part.as_os_str());
                // Include the parent itself, whose children are the tasks.
                for part in components.map(Some).chain([None]) {
                    enable_controller(&directory, controller)?;
                    directory.extend(part);
                }
                Ok(())
            }
        }
    }

    pub(super) fn drop_controller(&mut self, controller: Controller) {
        self.v1.remove(&controller);
        self.unified_controllers.remove(&controller);
    }
}

fn enable_controller(directory: &Path, controller: Controller) -> Result<(), String> {
    let file = directory.join("cgroup.subtree_control");
    let enabled = fs::read_to_string(&file).unwrap_or_default();
    if enabled.split_ascii_whitespace().any(|name| name == controller.as_str()) {
        return Ok(());
    }
    fs::write(&file, format!("+{controller}"))
        .map_err(|error| format!("cannot enable {controller} in {}: {error}", file.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "tmpfs /sys/fs/cgroup tmpfs rw,mode=755 0 0\n\
        cgroup /sys/fs/cgroup/cpu,cpuacct cgroup rw,relatime,cpu,cpuacct 0 0\n\
        cgroup /sys/fs/cgroup/memory cgroup rw,relatime,memory 0 0\n\
        cgroup /sys/fs/cgroup/blkio cgroup rw,relatime,blkio 0 0\n\
        cgroup /sys/fs/cgroup/systemd cgroup rw,relatime,name=systemd 0 0\n\
        cgroup2 /sys/fs/cgroup/unified cgroup2 rw,relatime 0 0\n";

    #[test]
    fn hybrid_host_uses_v1_controllers_and_v2_for_the_rest() {
        let found = Hierarchies::parse(HYBRID, |_| "hugetlb pids\n".to_owned());
        assert_eq!(found.root_of(Controller::Memory), Some(ControllerRoot::V1(Path::new("/sys/fs/cgroup/memory"))));
        assert_eq!(found.root_of(Controller::Cpu), Some(ControllerRoot::V1(Path::new("/sys/fs/cgroup/cpu,cpuacct"))));
        assert_eq!(found.root_of(Controller::Pids), Some(ControllerRoot::V2(Path::new("/sys/fs/cgroup/unified"))));
        assert_eq!(found.root_of(Controller::Cpuset), None);
        assert_eq!(found.roots().count(), 4);
        let units: Vec<_> = found.unit_hierarchies(&Limits::default()).into_iter().map(|(name, ..)| name).collect();
        assert_eq!(units, ["", "memory", "cpu", "blkio"]);
        let without_v2: String =
            HYBRID.lines().filter(|line| !line.contains("cgroup2")).map(|l| format!("{l}\n")).collect();
        let found = Hierarchies::parse(&without_v2, |_| String::new());
        assert_eq!(found.cpu_accounting_root(), Some(Path::new("/sys/fs/cgroup/cpu,cpuacct")));
        assert_eq!(found.unit_hierarchies(&Limits::default())[0].0, "name=systemd");
    }

    #[test]
    fn pure_v2_host_has_all_controllers_in_one_hierarchy() {
        let mounts = "cgroup2 /sys/fs/cgroup cgroup2 rw,nsdelegate 0 0\n";
        let found = Hierarchies::parse(mounts, |_| "cpuset cpu io memory pids\n".to_owned());
        for controller in Controller::ALL {
            assert_eq!(found.root_of(controller), Some(ControllerRoot::V2(Path::new("/sys/fs/cgroup"))));
        }
        assert_eq!(Hierarchies::parse("", |_| String::new()), Hierarchies::default());
    }
}
