//! Computes a task's cgroups and their controllers from the host's hierarchies. Planning is pure.

use std::path::{Component, Path};

use nomadd_executor::cgroup;
use nomadd_executor::spec::{Cgroup, CgroupOwner, SettingRequirement};

use super::hierarchy::{ControllerRoot, Hierarchies};
use super::limits::CgroupController;
use super::{CgroupError, Controller};
use crate::spec::{CgroupOverride, DiskLimitKind, Limits};
use crate::start::StartError;

/// Cgroup settings: the file, its value, and whether the write must succeed.
pub type Settings = Vec<(String, String, SettingRequirement)>;

/// The cgroups of a task, other than those that systemd manages.
#[derive(Debug, Clone, Default)]
pub struct CgroupPlan {
    /// The cgroups that the task joins.
    pub cgroups: Vec<Cgroup>,
    cgroup_controllers: Vec<CgroupController>,
}

impl CgroupPlan {
    /// Creates the task's own cgroups, replacing any left by an earlier run, and writes their limits. Blocking.
    pub(crate) fn create(&self, limits: &Limits) -> Result<(), StartError> {
        cgroup::create(&self.cgroups).map_err(|failure| StartError::Cgroup {
            setting: failure.context,
            source: std::io::Error::from_raw_os_error(failure.errno),
        })?;
        self.cgroup_controllers.iter().try_for_each(|target| target.apply(limits))
    }
}

/// Plans a task's own cgroups. Only hierarchies that limit or account something are joined, because each adds 0.1 ms to
/// the start. The v2 hierarchy is always joined, for `cgroup.kill`.
pub fn for_task(hierarchies: &Hierarchies, name: &Path, limits: &Limits) -> Result<CgroupPlan, CgroupError> {
    check_cores(limits)?;
    let controllers = [
        // Memory is always joined, to account the task's usage separately from the host's.
        (Controller::Memory, true),
        (Controller::Cpu, limits.cpu_shares > 0 || limits.cpu_quota.is_some()),
        (Controller::Io, limits.io_weight.is_some() || !limits.io.is_empty()),
        (Controller::Cpuset, limits.cores.is_some()),
        (Controller::Pids, limits.pids.is_some()),
    ];
    let cgroup_controller = |(controller, is_needed): (Controller, bool)| {
        let controller_root = hierarchies.root_of(controller).filter(|_| is_needed)?;
        let (ControllerRoot::V1(root) | ControllerRoot::V2(root)) = controller_root;
        let is_v2 = matches!(controller_root, ControllerRoot::V2(_));
        Some(CgroupController { controller, root: root.to_owned(), directory: root.join(name), is_v2 })
    };
    let cgroup_controllers: Vec<_> = controllers.into_iter().filter_map(cgroup_controller).collect();
    let always_joined = hierarchies.unified.as_deref().into_iter().chain(hierarchies.cpu_accounting_root());
    let mut cgroups: Vec<Cgroup> = Vec::new();
    for directory in always_joined
        .chain(cgroup_controllers.iter().map(|cgroup_controller| &*cgroup_controller.root))
        .map(|root| root.join(name))
    {
        if !cgroups.iter().any(|cgroup| cgroup.directory == directory) {
            cgroups.push(Cgroup { directory, owner: CgroupOwner::Task, settings: Vec::new() });
        }
    }
    Ok(CgroupPlan { cgroups, cgroup_controllers })
}

/// Plans the cgroups that a job specifies in place of the task's own. They must exist below the hierarchy roots.
pub fn plan_for_override(
    hierarchies: &Hierarchies,
    cgroup_override: &CgroupOverride,
) -> Result<CgroupPlan, CgroupError> {
    let existing = |root: Option<&Path>, cgroup: &str| {
        let error = |reason| CgroupError::Override { cgroup: cgroup.to_owned(), reason };
        let root = root.ok_or_else(|| error("is in a hierarchy that this host does not have"))?;
        // Like Nomad, also accept the directory's absolute path.
        let relative = Path::new(cgroup).strip_prefix(root).unwrap_or(Path::new(cgroup.trim_start_matches('/')));
        if relative.components().any(|part| !matches!(part, Component::Normal(_))) {
            return Err(error("is outside the hierarchy"));
        }
        let directory = root.join(relative);
        if !directory.is_dir() {
            return Err(error("does not exist"));
        }
        Ok(Cgroup { directory, owner: CgroupOwner::Shared, settings: Vec::new() })
    };
    let cgroups = match cgroup_override {
        CgroupOverride::V2(cgroup) => Ok(vec![existing(hierarchies.unified.as_deref(), cgroup)?]),
        CgroupOverride::V1(cgroups) => cgroups
            .iter()
            .map(|(name, cgroup)| {
                let controller = Controller::ALL.into_iter().find(|controller| controller.v1_name() == name);
                let mounted_root = controller.and_then(|controller| hierarchies.v1.get(&controller));
                // Other controllers, such as freezer and devices, are assumed at their conventional mount points.
                let conventional_root = Path::new("/sys/fs/cgroup").join(name);
                let is_simple_name = !name.is_empty() && !name.contains(['/', '.']);
                let root = mounted_root
                    .map(|root| root.as_path())
                    .or_else(|| (is_simple_name && conventional_root.is_dir()).then_some(&*conventional_root));
                existing(root, cgroup)
            })
            .collect(),
    }?;
    Ok(CgroupPlan { cgroups, cgroup_controllers: Vec::new() })
}

/// Rejects an invalid list of cores.
pub fn check_cores(limits: &Limits) -> Result<(), CgroupError> {
    match &limits.cores {
        Some(cores) if !is_core_list(cores) => Err(CgroupError::Cores(cores.clone())),
        _ => Ok(()),
    }
}

/// Returns the settings that systemd does not write to a unit's v1 cgroup. The task's executor (its monitor process)
/// writes them, because only it knows that cgroup's path.
pub fn extra_v1_settings(controller: Controller, limits: &Limits) -> Settings {
    match controller {
        // Repeat the memory limit, because the memory-plus-swap limit must be written after it.
        Controller::Memory => memory_v1(limits),
        Controller::Cpu => cpu_v1(limits),
        // systemd sets no IOPS limits on v1, and no weights for some I/O schedulers.
        Controller::Io => io_v1(limits),
        _ => Vec::new(),
    }
}

/// The kernel's default CPU quota period, in microseconds.
const DEFAULT_CPU_PERIOD_US: u64 = 100_000;

/// Returns the CPU quota and its period. The kernel's minimum quota is one millisecond.
pub fn quota_and_period(limits: &Limits) -> Option<(u64, u64)> {
    let period = limits.cpu_period.unwrap_or(DEFAULT_CPU_PERIOD_US);
    limits.cpu_quota.map(|quota| ((quota.saturating_mul(period) / 1_000_000).max(1000), period))
}

fn cpu_v1(limits: &Limits) -> Settings {
    let shares = Some(limits.cpu_shares).filter(|shares| *shares > 0);
    let shares = shares.map(|shares| required("cpu.shares", shares.clamp(2, 262_144)));
    let quota =
        quota_and_period(limits).map(|(quota, period)| [("cpu.cfs_period_us", period), ("cpu.cfs_quota_us", quota)]);
    let quota = quota.into_iter().flatten().map(|(file, value)| required(file, value));
    shares.into_iter().chain(quota).collect()
}

/// Converts a weight to BFQ's range, 1 … 1000 with the same default of 100.
pub fn bfq_weight(weight: u64) -> u64 {
    if weight <= 100 { weight.max(1) } else { 100 + (weight.min(10_000) - 100) / 11 }
}

fn io_v1(limits: &Limits) -> Settings {
    let weight = limits.io_weight.map(|weight| optional("blkio.bfq.weight", bfq_weight(weight)));
    let throttles = limits.io.iter().map(|limit| {
        let file = match limit.kind {
            DiskLimitKind::ReadBytes => "blkio.throttle.read_bps_device",
            DiskLimitKind::WriteBytes => "blkio.throttle.write_bps_device",
            DiskLimitKind::ReadOps => "blkio.throttle.read_iops_device",
            DiskLimitKind::WriteOps => "blkio.throttle.write_iops_device",
        };
        let (major, minor) = limit.disk;
        required(file, format_args!("{major}:{minor} {}", limit.max))
    });
    weight.into_iter().chain(throttles).collect()
}

fn memory_v1(limits: &Limits) -> Settings {
    let mut settings = Vec::new();
    if let Some(hard) = limits.hard_memory_limit() {
        settings.push(required("memory.limit_in_bytes", hard));
        // Swap would let a task exceed its memory; kernels without swap accounting lack the file.
        settings.push(optional("memory.memsw.limit_in_bytes", hard));
        settings.push(optional("memory.swappiness", 0));
    }
    if let Some(reserved) = limits.memory_bytes.filter(|reserved| limits.hard_memory_limit() != Some(*reserved)) {
        settings.push(optional("memory.soft_limit_in_bytes", reserved));
    }
    settings
}

/// Version 1 shares (2 … 262144) as a version 2 weight (1 … 10000), linearly.
pub fn shares_to_weight(shares: u64) -> u64 {
    1 + (shares.clamp(2, 262_144) - 2) * 9_999 / 262_142
}

fn is_core_list(cores: &str) -> bool {
    let is_number = |text: &str| !text.is_empty() && text.len() < 7 && text.bytes().all(|byte| byte.is_ascii_digit());
    cores.split(',').all(|part| match part.split_once('-') {
        None => is_number(part),
        Some((first, last)) => is_number(first) && is_number(last),
    })
}

fn required(file: &str, value: impl ToString) -> (String, String, SettingRequirement) {
    (file.to_owned(), value.to_string(), SettingRequirement::Required)
}

fn optional(file: &str, value: impl ToString) -> (String, String, SettingRequirement) {
    (file.to_owned(), value.to_string(), SettingRequirement::Optional)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;

    use super::*;
    use crate::spec::DiskLimit;

    /// Creates the plan in ordinary directories, and compares the files that it writes.
    fn assert_written_files(mounts: &str, controllers: &str, limits: &Limits, expected: &[&str]) {
        let name = format!("nomadd-plan-{}-{:?}", std::process::id(), std::thread::current().id());
        let temp_dir = std::env::temp_dir().join(name).display().to_string();
        let hierarchies =
            Hierarchies::parse(&mounts.replace(" /c", &format!(" {temp_dir}/c")), |_| controllers.to_owned());
        let mut lines = Vec::new();
        // A file keeps only the last value, so each limit of a disk is written in a run of its own.
        for limit in &limits.io {
            let limits = Limits { io: vec![limit.clone()], ..limits.clone() };
            let plan = for_task(&hierarchies, Path::new("nomad.slice/x"), &limits).unwrap();
            let unified = hierarchies.unified.as_ref().map(|root| root.join("nomad.slice/x"));
            assert!(unified.is_none_or(|unified| plan.cgroups[0].directory == unified));
            plan.cgroups.iter().for_each(|cgroup| fs::create_dir_all(&cgroup.directory).unwrap());
            for target in &plan.cgroup_controllers {
                if target.is_v2 && target.controller == Controller::Cpu {
                    fs::write(target.directory.join("cpu.max"), "max 100000").unwrap();
                }
                target.apply(&limits).unwrap();
            }
            for file in plan.cgroups.iter().flat_map(|cgroup| fs::read_dir(&cgroup.directory).unwrap()) {
                let path = file.unwrap().path();
                lines.push(format!("{}={}", path.display(), fs::read_to_string(&path).unwrap()).replace(&temp_dir, ""));
            }
            fs::remove_dir_all(&temp_dir).unwrap();
        }
        let mut expected = expected.to_vec();
        expected.sort_unstable();
        lines.sort_unstable();
        lines.dedup();
        assert_eq!(lines, expected);
    }

    fn limits() -> Limits {
        Limits {
            memory_bytes: Some(1000),
            memory_max_bytes: Some(3000),
            cpu_shares: 500,
            cores: Some("0-2,7".into()),
            pids: Some(9),
            cpu_quota: Some(1_500_000),
            io_weight: Some(1200),
            io: [(DiskLimitKind::ReadBytes, 5), (DiskLimitKind::WriteOps, 6)]
                .map(|(kind, max)| DiskLimit { path: "/".into(), disk: (8, 16), kind, max })
                .into(),
            ..Limits::default()
        }
    }

    #[test]
    fn v1_limits_are_written_to_each_controllers_hierarchy() {
        let mounts = "c /c/memory cgroup rw,memory 0 0\nc /c/cpu cgroup rw,cpu 0 0\nc /c/pids cgroup pids 0 0\n\
            c /c/cpuset cgroup rw,cpuset 0 0\nc /c/blkio cgroup rw,blkio 0 0\nc /c/unified cgroup2 rw 0 0\n";
        assert_written_files(
            mounts,
            "",
            &limits(),
            &[
                "/c/memory/nomad.slice/x/memory.limit_in_bytes=3000",
                "/c/memory/nomad.slice/x/memory.memsw.limit_in_bytes=3000",
                "/c/memory/nomad.slice/x/memory.swappiness=0",
                "/c/memory/nomad.slice/x/memory.soft_limit_in_bytes=1000",
                "/c/cpu/nomad.slice/x/cpu.shares=500",
                "/c/cpu/nomad.slice/x/cpu.cfs_period_us=100000",
                "/c/cpu/nomad.slice/x/cpu.cfs_quota_us=150000",
                "/c/blkio/nomad.slice/x/blkio.bfq.weight=200",
                "/c/blkio/nomad.slice/x/blkio.throttle.read_bps_device=8:16 5",
                "/c/blkio/nomad.slice/x/blkio.throttle.write_iops_device=8:16 6",
                "/c/cpuset/nomad.slice/x/cpuset.cpus=0-2,7",
                "/c/cpuset/nomad.slice/x/cpuset.mems=0",
                "/c/pids/nomad.slice/x/pids.max=9",
            ],
        );
    }

    #[test]
    fn version_2_limits_are_written_in_one_directory_and_shares_become_a_weight() {
        assert_written_files(
            "c /c cgroup2 rw 0 0\n",
            "cpuset cpu io memory pids",
            &limits(),
            &[
                "/c/nomad.slice/x/memory.max=3000",
                "/c/nomad.slice/x/memory.swap.max=0",
                "/c/nomad.slice/x/memory.low=1000",
                "/c/nomad.slice/x/cpu.weight=19",
                "/c/nomad.slice/x/cpu.max=150000 100000",
                "/c/nomad.slice/x/io.weight=1200",
                "/c/nomad.slice/x/io.bfq.weight=200",
                "/c/nomad.slice/x/io.max=8:16 rbps=5",
                "/c/nomad.slice/x/io.max=8:16 wiops=6",
                "/c/nomad.slice/x/cpuset.cpus=0-2,7",
                "/c/nomad.slice/x/pids.max=9",
            ],
        );
        assert_eq!([shares_to_weight(1), shares_to_weight(1024), shares_to_weight(1 << 40)], [1, 39, 10_000]);
    }

    #[test]
    fn skips_limits_without_a_controller_and_unneeded_hierarchies() {
        assert_written_files(
            "c /c/cpu cgroup rw,cpu 0 0\nc /c/pids cgroup pids 0 0\n",
            "",
            &Limits { pids: None, cpu_quota: None, ..limits() },
            &["/c/cpu/nomad.slice/x/cpu.shares=500"],
        );
    }

    #[test]
    fn rejects_an_invalid_core_list() {
        let hierarchies = Hierarchies::default();
        for bad in ["", "a", "1-", "1,,2", "-1", "1 2", "99999999"] {
            let limits = Limits { cores: Some(bad.into()), ..Limits::default() };
            assert!(for_task(&hierarchies, Path::new("x"), &limits).is_err(), "{bad}");
        }
    }

    #[test]
    fn cgroup_override_cannot_escape_its_hierarchy() {
        let hierarchies = Hierarchies::parse("c /proc cgroup2 rw 0 0\n", |_| String::new());
        let plan_override = |cgroup: &str| plan_for_override(&hierarchies, &CgroupOverride::V2(cgroup.into()));
        for good in ["self", "/self", "/proc/self"] {
            assert_eq!(plan_override(good).unwrap().cgroups[0].directory, Path::new("/proc/self"), "{good}");
        }
        for bad in ["../etc", "self/../..", "/proc/../etc", "no-such"] {
            assert!(plan_override(bad).is_err(), "{bad}");
        }
        let v1 = CgroupOverride::V1(BTreeMap::from([("../x".to_owned(), "y".to_owned())]));
        assert!(plan_for_override(&hierarchies, &v1).is_err());
    }
}
