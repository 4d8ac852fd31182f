//! Builds the properties of a task's transient unit: command line, limits, description and journal fields. The unit
//! runs the executor, the process that starts and monitors the task. The task's command, environment and user go to the
//! executor over its connection instead, so that no secret appears in a unit, an argument or a file.

use std::os::fd::OwnedFd;
use std::path::Path;
use std::time::Duration;

use nomadd_executor::{DELEGATED_CONTROLLERS, SYSTEMD_MODE_ARGUMENT};
use zbus::{Fd, Variant};

use super::manager::ServiceManager;
use crate::executor_manager;
use crate::spec::{DiskLimit, DiskLimitKind, Limits, ProcessSpec, TaskHandleId, TaskLabels, to_single_line};

/// The time that systemd allows an executor beyond the kill timeout, to kill the task and store its exit status.
const STOP_GRACE_PERIOD: Duration = Duration::from_secs(20);

/// One property and its value.
pub type Property<'a> = (&'static str, Variant<'a>);

/// The cgroup version of the memory and CPU controllers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CgroupVersion {
    /// Version 1, where systemd does not manage cpusets.
    Legacy,
    /// Version 2.
    Unified,
}

/// A unit's slice and ordering.
#[derive(Debug, Clone, Copy)]
pub struct UnitPlacement<'a> {
    /// The slice of its allocation.
    pub slice: &'a str,
    /// The agent's service. At shutdown, systemd stops it before the unit, so that the agent can stop its tasks
    /// gracefully.
    pub agent_service: Option<&'a str>,
    /// Whether the host is shutting down.
    pub host_state: HostState,
}

/// The host's state, which decides whether a unit can have default dependencies.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostState {
    /// The host is running.
    Running,
    /// The host is shutting down, so only units without default dependencies can start (poststop tasks). The agent
    /// stops those.
    ShuttingDown,
}

/// The properties of a task's unit.
pub fn for_task<'a>(
    spec: &'a ProcessSpec,
    manager: &ServiceManager,
    executor: &'a Path,
    placement: UnitPlacement<'a>,
    version: CgroupVersion,
    control_socket: &'a OwnedFd,
) -> Vec<Property<'a>> {
    let UnitPlacement { slice, agent_service, host_state } = placement;
    let executor = executor.to_string_lossy().into_owned();
    let arguments =
        vec![executor_manager::executor_name(spec).to_owned(), SYSTEMD_MODE_ARGUMENT.to_owned(), spec.id.to_string()];
    let stop_timeout_us = (spec.kill_timeout + STOP_GRACE_PERIOD).as_micros();
    let mut properties: Vec<Property<'a>> = vec![
        ("Description", description(&spec.id, &spec.labels).into()),
        ("Slice", slice.into()),
        // With `exec`, a missing binary fails the start job itself.
        ("Type", "exec".into()),
        ("ExecStart", vec![(executor, arguments, false)].into()),
        ("WorkingDirectory", "/".into()),
        ("StandardInputFileDescriptor", Fd::from(control_socket).into()),
        ("StandardOutput", "null".into()),
        ("StandardError", "null".into()),
        // A stop signals only the executor, which signals the task, waits for the kill timeout and reports.
        ("KillMode", "mixed".into()),
        ("TimeoutStopUSec", u64::try_from(stop_timeout_us).unwrap_or(u64::MAX).into()),
        // The executor reports OOM kills, and the task decides whether it can continue.
        ("OOMPolicy", "continue".into()),
        // The exit status is in the executor's files, so the unit can be unloaded and its name reused.
        ("CollectMode", "inactive-or-failed".into()),
        // No target wants the unit, so `systemctl isolate` would otherwise stop it.
        ("IgnoreOnIsolate", true.into()),
        // The executor creates the task's cgroup below the unit's. On cgroup v1 that needs no controller.
        (
            "DelegateControllers",
            if version == CgroupVersion::Unified { DELEGATED_CONTROLLERS.to_vec() } else { Vec::new() }.into(),
        ),
        ("MemoryAccounting", true.into()),
        ("TasksAccounting", true.into()),
        ("CPUAccounting", true.into()),
        ("SyslogIdentifier", to_single_line(&spec.id.task).into()),
        ("LogExtraFields", spec.labels.journal_fields(&spec.id).into()),
        // journald still drops lines with an interval of 0.
        ("LogRateLimitIntervalUSec", 1_000_000_u64.into()),
        ("LogRateLimitBurst", 10_000_000_u32.into()),
    ];
    if *manager == ServiceManager::System {
        // Some systemd releases fail on a delegated unit without a user. A user's manager has only its own user.
        properties.push(("User", "root".into()));
    }
    match (host_state, agent_service) {
        (HostState::Running, Some(agent_service)) => properties.push(("Before", vec![agent_service].into())),
        (HostState::Running, None) => {}
        // The unit is not ordered before the agent either, or it would wait until the agent has stopped.
        (HostState::ShuttingDown, _) => properties.push(("DefaultDependencies", false.into())),
    }
    if spec.cgroup_override.is_none() {
        properties.extend(limit_properties(&spec.limits, version));
    }
    properties
}

fn limit_properties(limits: &Limits, version: CgroupVersion) -> Vec<Property<'static>> {
    // The executor sets the niceness, so that it applies only to the task.
    let Limits {
        memory_bytes,
        memory_max_bytes: _,
        cpu_shares,
        allocation_cpu_shares: _,
        cores,
        pids,
        core_mhz: _,
        cpu_quota,
        cpu_period,
        nice: _,
        io_weight,
        io,
    } = limits;
    let mut properties: Vec<Property<'static>> = Vec::new();
    if let Some(hard) = limits.hard_memory_limit() {
        properties.push(("MemoryMax", hard.into()));
        properties.push(("MemorySwapMax", 0_u64.into()));
    }
    if let Some(reserved) = memory_bytes.filter(|reserved| limits.hard_memory_limit() != Some(*reserved))
        && version == CgroupVersion::Unified
    {
        properties.push(("MemoryLow", reserved.into()));
    }
    properties.extend(cpu_weight_property(*cpu_shares, version));
    if let Some(quota) = cpu_quota {
        properties.push(("CPUQuotaPerSecUSec", (*quota).into()));
        properties.extend(cpu_period.map(|period| ("CPUQuotaPeriodUSec", period.into())));
    }
    if let Some(weight) = io_weight {
        properties.push(("IOWeight", (*weight).into()));
    }
    match version {
        // systemd has no IOPS limits on v1. Accounting gives the unit a cgroup in which the executor writes them.
        CgroupVersion::Legacy if !io.is_empty() => properties.push(("IOAccounting", true.into())),
        CgroupVersion::Legacy => {}
        CgroupVersion::Unified => properties.extend(io.iter().map(disk_limit_property)),
    }
    if let (Some(cores), CgroupVersion::Unified) = (cores, version) {
        properties.push(("AllowedCPUs", cpu_mask(cores).into()));
    }
    if let Some(pids) = pids {
        // Add one for the executor.
        properties.push(("TasksMax", pids.saturating_add(1).into()));
    }
    properties
}

/// Returns the properties of an allocation's slice. The kernel weighs only sibling cgroups against each other, so the
/// slice needs the allocation's total share.
pub fn for_slice(limits: &Limits) -> Vec<Property<'static>> {
    // On both cgroup versions, 1024 MHz maps to the default weight of 100, which slices of earlier releases have.
    cpu_weight_property(limits.allocation_cpu_shares, CgroupVersion::Legacy).into_iter().collect()
}

fn cpu_weight_property(cpu_shares: u64, version: CgroupVersion) -> Option<Property<'static>> {
    let weight = match version {
        // systemd maps a weight of 100 to 1024 shares.
        CgroupVersion::Legacy => cpu_shares.saturating_mul(100) / 1024,
        CgroupVersion::Unified => crate::cgroup::shares_to_weight(cpu_shares),
    };
    (cpu_shares > 0).then(|| ("CPUWeight", weight.clamp(1, 10_000).into()))
}

/// Returns the property for a disk limit. systemd resolves the path to the same disk as the agent does.
fn disk_limit_property(limit: &DiskLimit) -> Property<'static> {
    let name = match limit.kind {
        DiskLimitKind::ReadBytes => "IOReadBandwidthMax",
        DiskLimitKind::WriteBytes => "IOWriteBandwidthMax",
        DiskLimitKind::ReadOps => "IOReadIOPSMax",
        DiskLimitKind::WriteOps => "IOWriteIOPSMax",
    };
    (name, vec![(limit.path.to_string_lossy().into_owned(), limit.max)].into())
}

/// Converts a CPU list to a bit mask, lowest CPU first.
fn cpu_mask(cores: &str) -> Vec<u8> {
    let mut mask = Vec::new();
    for part in cores.split(',') {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (Ok(first), Ok(last)) = (first.parse::<usize>(), last.parse::<usize>()) else { continue };
        // No kernel supports more CPUs than this.
        for core in first..=last.min(first + 8192) {
            if mask.len() <= core / 8 {
                mask.resize(core / 8 + 1, 0);
            }
            mask[core / 8] |= 1 << (core % 8);
        }
    }
    mask
}

fn description(id: &TaskHandleId, labels: &TaskLabels) -> String {
    let TaskLabels { namespace, job, group, node_id: _, restart_count: _ } = labels;
    to_single_line(&format!(
        "nomadd: task {} of {job}.{group}, namespace {namespace}, allocation {}",
        id.task, id.allocation
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn formatted_properties(version: CgroupVersion, limits: &Limits) -> Vec<String> {
        limit_properties(limits, version).into_iter().map(|(name, value)| format!("{name}={value}")).collect()
    }

    #[test]
    fn limits_map_to_the_properties_of_each_cgroup_version() {
        let limits = Limits {
            memory_bytes: Some(1000),
            memory_max_bytes: Some(3000),
            cpu_shares: 1024,
            allocation_cpu_shares: 2048,
            cores: Some("0-2,9".into()),
            pids: Some(9),
            cpu_quota: Some(250_000),
            cpu_period: Some(50_000),
            io_weight: Some(50),
            io: vec![DiskLimit { path: "/srv".into(), disk: (8, 0), kind: DiskLimitKind::WriteOps, max: 7 }],
            ..Limits::default()
        };
        assert_eq!(
            formatted_properties(CgroupVersion::Unified, &limits),
            [
                "MemoryMax=uint64 3000",
                "MemorySwapMax=uint64 0",
                "MemoryLow=uint64 1000",
                "CPUWeight=uint64 39",
                "CPUQuotaPerSecUSec=uint64 250000",
                "CPUQuotaPeriodUSec=uint64 50000",
                "IOWeight=uint64 50",
                "IOWriteIOPSMax=[(\"/srv\", uint64 7)]",
                "AllowedCPUs=[byte 0x07, 0x02]",
                "TasksMax=uint64 10"
            ]
        );
        let expected_v1 = [
            "MemoryMax=uint64 3000",
            "MemorySwapMax=uint64 0",
            "CPUWeight=uint64 100",
            "CPUQuotaPerSecUSec=uint64 250000",
            "CPUQuotaPeriodUSec=uint64 50000",
            "IOWeight=uint64 50",
            "IOAccounting=true",
            "TasksMax=uint64 10",
        ];
        assert_eq!(formatted_properties(CgroupVersion::Legacy, &limits), expected_v1);
        assert_eq!(for_slice(&limits), [("CPUWeight", 200_u64.into())]);
        assert!(formatted_properties(CgroupVersion::Unified, &Limits::default()).is_empty());
    }

    #[test]
    fn control_characters_in_names_are_replaced() {
        let labels = TaskLabels { job: "a\nExecStart=/bin/x".into(), ..TaskLabels::default() };
        let id = TaskHandleId::new("id", "t\0");
        assert!(description(&id, &labels).contains("a ExecStart"));
        assert!(labels.journal_fields(&id).iter().all(|field| !field.contains(&b'\n') && !field.contains(&0)));
    }
}
