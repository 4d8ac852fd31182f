//! Plans a task's cgroups from the host's hierarchies, the parent cgroup and the task's limits. Supports cgroup v1, v2
//! and hybrid hosts.

mod hierarchy;
mod limits;
mod plan;

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use crate::spec::{CgroupOverride, Limits, TaskHandleId};
use crate::systemd::name;

pub use hierarchy::{ControllerRoot, Hierarchies};
pub use plan::CgroupPlan;
pub(crate) use plan::{check_cores, plan_for_override, shares_to_weight};

/// A kernel controller that limits tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Controller {
    /// Memory limits and OOM kills.
    Memory,
    /// CPU shares and quotas.
    Cpu,
    /// The set of allowed CPUs.
    Cpuset,
    /// The number of processes.
    Pids,
    /// Disk I/O.
    Io,
}

impl Controller {
    /// All controllers.
    pub const ALL: [Self; 5] = [Self::Memory, Self::Cpu, Self::Cpuset, Self::Pids, Self::Io];

    /// Returns the controller's cgroup v2 name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Cpu => "cpu",
            Self::Cpuset => "cpuset",
            Self::Pids => "pids",
            Self::Io => "io",
        }
    }

    /// Returns the controller's cgroup v1 name.
    pub const fn v1_name(self) -> &'static str {
        match self {
            Self::Io => "blkio",
            other => other.as_str(),
        }
    }
}

impl fmt::Display for Controller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// The limits that this host enforces.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnforcedLimits {
    missing: BTreeMap<Controller, String>,
    io_weight_support: IoWeightSupport,
}

/// Whether the host's disks support I/O weights.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum IoWeightSupport {
    /// At least one disk honours I/O weights.
    #[default]
    Supported,
    /// No I/O scheduler on this host honours weights.
    Unsupported,
}

impl EnforcedLimits {
    /// Enforces all controllers except those in `missing`, which maps each to its reason.
    pub fn all_except(missing: BTreeMap<Controller, String>, io_weight_support: IoWeightSupport) -> Self {
        Self { missing, io_weight_support }
    }

    /// Returns whether this controller's limits are enforced.
    pub fn enforces(&self, controller: Controller) -> bool {
        !self.missing.contains_key(&controller)
    }

    /// Returns the controllers that are not enforced, with the reasons.
    pub fn missing(&self) -> impl Iterator<Item = (Controller, &str)> {
        self.missing.iter().map(|(controller, reason)| (*controller, reason.as_str()))
    }

    /// Returns the `alloc status` note on a task's unenforced limits, such as `not enforced: cpuset`, if there are any.
    pub fn unenforced_note(&self, limits: &Limits) -> Option<String> {
        let is_requested = |controller| match controller {
            Controller::Memory => limits.hard_memory_limit().is_some(),
            Controller::Cpu => limits.cpu_shares > 0 || limits.cpu_quota.is_some(),
            Controller::Cpuset => limits.cores.is_some(),
            Controller::Pids => limits.pids.is_some(),
            Controller::Io => limits.io_weight.is_some() || !limits.io.is_empty(),
        };
        let mut unenforced: Vec<_> = self
            .missing
            .keys()
            .filter(|controller| is_requested(**controller))
            .map(|controller| controller.as_str())
            .collect();
        if limits.io_weight.is_some()
            && self.enforces(Controller::Io)
            && self.io_weight_support == IoWeightSupport::Unsupported
        {
            unenforced.push("io_weight (no disk of this host has an I/O scheduler that supports weights, such as bfq)");
        }
        if unenforced.is_empty() { None } else { Some(format!("not enforced: {}", unenforced.join(", "))) }
    }
}

/// The cgroups of this host's tasks.
#[derive(Debug)]
pub struct Cgroups {
    hierarchies: Hierarchies,
    parent: PathBuf,
    enforcement: EnforcedLimits,
}

/// An error in planning a task's cgroups.
#[derive(Debug, thiserror::Error)]
pub enum CgroupError {
    /// A parent directory could not be recreated.
    #[error("cannot create the parent cgroup {}", directory.display())]
    Parent {
        /// The directory.
        directory: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The job names a cgroup that cannot be used.
    #[error("cgroup {cgroup:?} of the task's configuration {reason}")]
    Override {
        /// The cgroup as written in the job.
        cgroup: String,
        /// The reason.
        reason: &'static str,
    },
    /// The list of cores is invalid.
    #[error("{0:?} is not a list of cores like 0-2,7")]
    Cores(String),
}

impl Cgroups {
    /// Creates the parent cgroup in every hierarchy and detects which limits are enforced. `parent` is relative to the
    /// hierarchy roots, like Nomad's `cgroup_parent`. Never fails; `enforcement` reports unusable controllers.
    pub fn prepare(hierarchies: Hierarchies, parent: &str) -> Self {
        let parent = PathBuf::from(parent.trim_matches('/'));
        let mut hierarchies = hierarchies;
        let mut missing = BTreeMap::new();
        if let Some(root) = hierarchies.unified.clone()
            && let Err(reason) = create_parent(&root, &parent)
        {
            hierarchies.unified = None;
            hierarchies.unified_unusable_reason = Some(reason);
        }
        if let Some(root) = hierarchies.cpu_accounting_root()
            && create_parent(root, &parent).is_err()
        {
            hierarchies.cpuacct = None;
        }
        for controller in Controller::ALL {
            if let Err(reason) = hierarchies.prepare_controller(controller, &parent) {
                hierarchies.drop_controller(controller);
                missing.insert(controller, nomadd_text::without_errno(&reason).into_owned());
            }
        }
        let enforcement = EnforcedLimits::all_except(missing, hierarchies.detect_io_weight_support());
        Self { hierarchies, parent, enforcement }
    }

    /// Returns the enforced limits.
    pub fn enforced_limits(&self) -> &EnforcedLimits {
        &self.enforcement
    }

    /// Returns the tasks' parent cgroup, relative to the hierarchy roots.
    pub fn parent(&self) -> &Path {
        &self.parent
    }

    /// Returns the cgroup version of the memory controller: 1, 2, or 0 if there is none.
    pub fn version(&self) -> u32 {
        match self.hierarchies.root_of(Controller::Memory) {
            Some(ControllerRoot::V2(_)) => 2,
            Some(ControllerRoot::V1(_)) => 1,
            None => 0,
        }
    }

    /// Plans a task's cgroups, and recreates parents that were removed.
    pub fn plan(
        &self,
        id: &TaskHandleId,
        limits: &Limits,
        cgroup_override: Option<&CgroupOverride>,
    ) -> Result<CgroupPlan, CgroupError> {
        if let Some(cgroup_override) = cgroup_override {
            return plan_for_override(&self.hierarchies, cgroup_override);
        }
        for root in self.hierarchies.roots() {
            let directory = root.join(&self.parent);
            if !directory.is_dir() {
                create_parent(root, &self.parent)
                    .and_then(|()| self.reenable_controllers())
                    .map_err(|reason| CgroupError::Parent { directory, source: io::Error::other(reason) })?;
            }
        }
        plan::for_task(&self.hierarchies, &self.parent.join(id.cgroup_name()), limits)
    }

    fn reenable_controllers(&self) -> Result<(), String> {
        let mut enforced = Controller::ALL.into_iter().filter(|controller| self.enforcement.enforces(*controller));
        enforced.try_for_each(|controller| self.hierarchies.prepare_controller(controller, &self.parent))
    }

    /// Returns all possible directories of a task's cgroups, whether or not they exist.
    pub fn directories(&self, id: &TaskHandleId) -> Vec<PathBuf> {
        let name = self.parent.join(id.cgroup_name());
        self.hierarchies.roots().map(|root| root.join(&name)).collect()
    }
}

/// Creates a directory below a hierarchy's root. A new v1 cpuset must copy its parent's CPUs first.
fn create_parent(root: &Path, parent: &Path) -> Result<(), String> {
    let mut directory = root.to_owned();
    for part in parent.components() {
        let parent_directory = directory.clone();
        directory.push(part);
        match fs::create_dir(&directory) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                return Err(format!("cannot create {}: {error}", directory.display()));
            }
            _ => {}
        }
        for file in ["cpuset.cpus", "cpuset.mems"] {
            let (from, to) = (parent_directory.join(file), directory.join(file));
            // Cgroup v2 inherits automatically, and its root has no such file.
            if let (Ok(value), Ok(current)) = (fs::read_to_string(from), fs::read_to_string(&to))
                && current.trim().is_empty()
                && directory.join("cpuset.cpu_exclusive").exists()
            {
                fs::write(&to, value.trim()).map_err(|error| format!("cannot write {}: {error}", to.display()))?;
            }
        }
    }
    Ok(())
}

/// Returns whether a process is in one of this allocation's cgroups, whether systemd or the agent started the executor
/// (the per-task monitor process). Its environment and name are not reliable, because a process can overwrite them.
pub fn is_in_allocation(pid: u32, allocation: &str) -> bool {
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    cgroups_match_allocation(&cgroups, allocation)
}

/// Like [`is_in_allocation`], given the content of `/proc/PID/cgroup`.
fn cgroups_match_allocation(cgroups: &str, allocation: &str) -> bool {
    let (prefix, slice) = (format!("{allocation}."), format!("-{}.slice", name::short_id(allocation)));
    cgroups.split(['/', '\n']).any(|part| part.starts_with(&prefix) || part.ends_with(&slice))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn matches_a_process_to_its_allocation_by_cgroup() {
        let id = "0a1b2c3d-1111-2222-3333-444455556666";
        for (line, expected) in [
            ("0::/nomad.slice/0a1b2c3d-1111-2222-3333-444455556666.web", true),
            ("4:pids:/nomad.slice/nomad-0a1b2c3d1111.slice/web.g.t.0a1b2c3d1111.0.service\n0::/", true),
            ("0::/nomad.slice/0a1b2c3d-1111-2222-3333-444455556667.web", false),
            ("0::/system.slice/nginx.service", false),
            ("", false),
        ] {
            assert_eq!(cgroups_match_allocation(line, id), expected, "{line}");
        }
    }

    #[test]
    fn note_lists_only_unenforced_limits_that_the_task_sets() {
        let missing = [(Controller::Memory, "x".to_owned()), (Controller::Cpuset, "x".to_owned())];
        let enforcement = EnforcedLimits::all_except(BTreeMap::from(missing), IoWeightSupport::Unsupported);
        assert_eq!(enforcement.unenforced_note(&Limits::default()), None);
        let limits = Limits { memory_bytes: Some(1), cores: Some("0".into()), cpu_shares: 5, ..Limits::default() };
        assert_eq!(enforcement.unenforced_note(&limits).as_deref(), Some("not enforced: memory, cpuset"));
        assert!(enforcement.enforces(Controller::Pids));
        let note = enforcement.unenforced_note(&Limits { io_weight: Some(50), ..Limits::default() }).unwrap();
        assert!(note.starts_with("not enforced: io_weight (no disk"), "{note}");
    }
}
