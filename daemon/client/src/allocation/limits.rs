//! The resource limits, cores and kill signal of a task, from the job and what the node has. It performs no I/O.

use nomadd_driver::DriverRegistry;
use nomadd_model::{AllocatedTaskResources, Node, Task};
use nomadd_supervisor::{Limits, signals};

use crate::allocation::task::{Recoverability, StartFailure, StartStep};
use crate::environment::format_core_list;
use crate::fingerprint::parse_core_list;

/// The signal that stops a task: the job's, or its driver's default.
pub fn kill_signal(task: &Task) -> Result<i32, StartFailure> {
    let name =
        if task.kill_signal.is_empty() { DriverRegistry::default_kill_signal(&task.driver) } else { &task.kill_signal };
    signals::parse_signal(name).ok_or_else(|| {
        let message = format!("unknown kill_signal {name:?}; a name such as SIGTERM is expected");
        StartFailure::new(StartStep::Validation, message, Recoverability::Fatal)
    })
}

/// The CPU shares of a task.
pub fn cpu_shares(resources: &AllocatedTaskResources) -> u64 {
    resources.cpu.cpu_shares.max(0).unsigned_abs()
}

/// The limits of a task whose allocation has `allocation_cpu_shares` in total.
pub fn task_limits(resources: &AllocatedTaskResources, allocation_cpu_shares: u64, node: &Node) -> Limits {
    let bytes = |megabytes: i64| u64::try_from(megabytes).ok().filter(|mb| *mb > 0).map(|mb| mb << 20);
    let AllocatedTaskResources { cpu, memory, devices: _, networks: _ } = resources;
    Limits {
        memory_bytes: bytes(memory.memory_mb),
        memory_max_bytes: if memory.memory_max_mb < 0 { Some(0) } else { bytes(memory.memory_max_mb) },
        cpu_shares: cpu_shares(resources),
        allocation_cpu_shares,
        cores: Some(format_core_list(&cpu.reserved_cores)).filter(|cores| !cores.is_empty()),
        core_mhz: core_mhz(node),
        // The driver's configuration sets the other limits.
        ..Limits::default()
    }
}

/// An error message if cores reserved for the task are unavailable. The kernel would otherwise let it run on any core.
pub fn missing_cores_error(resources: &AllocatedTaskResources, node: &Node) -> Option<String> {
    let usable = &node.node_resources.cpu.reservable_cpu_cores;
    let missing: Vec<u16> =
        resources.cpu.reserved_cores.iter().copied().filter(|core| !usable.contains(core)).collect();
    let (missing, usable) = (format_core_list(&missing), format_core_list(usable));
    (!missing.is_empty()).then(|| {
        format!(
            "cores {missing} are reserved for the task, but only {usable:?} are reservable on this node: the host has \
             lost cores, or client.reserved.cores or client.reservable_cores has changed; a new allocation gets \
             other cores"
        )
    })
}

/// The cores that a process may run on, or `None` for all. Cores in `client.reserved` are always excluded.
pub fn allowed_cores(requested: Option<String>, node: &Node) -> Option<String> {
    let usable = &node.node_resources.cpu.reservable_cpu_cores;
    if node.reserved_resources.cpu.reserved_cpu_cores.is_empty() || usable.is_empty() {
        return requested;
    }
    let requested = requested.as_deref().and_then(parse_core_list).unwrap_or_default();
    let intersection: Vec<u16> = usable.iter().copied().filter(|core| requested.contains(core)).collect();
    Some(format_core_list(if intersection.is_empty() { usable } else { &intersection }))
}

/// The MHz that one core of the node counts as in scheduling.
fn core_mhz(node: &Node) -> u64 {
    let cpu = &node.node_resources.cpu;
    cpu.cpu_shares.max(0).unsigned_abs().checked_div(cpu.total_cpu_cores).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(usable: &[u16], reserved: &[u16]) -> Node {
        let mut node = Node::default();
        node.node_resources.cpu.reservable_cpu_cores = usable.to_vec();
        node.reserved_resources.cpu.reserved_cpu_cores = reserved.to_vec();
        node
    }

    #[test]
    fn allowed_cores_exclude_those_reserved_by_the_agent() {
        let reserving_node = node(&[1, 2, 3], &[0]);
        for (requested, expected) in [(None, "1-3"), (Some("2"), "2"), (Some("0-1"), "1"), (Some("0"), "1-3")] {
            assert_eq!(
                allowed_cores(requested.map(str::to_owned), &reserving_node).as_deref(),
                Some(expected),
                "{requested:?}"
            );
        }
        assert_eq!(allowed_cores(None, &node(&[0, 1], &[])), None, "a node without reserved cores allows all cores");
    }

    #[test]
    fn missing_reserved_cores_are_reported() {
        let mut resources = AllocatedTaskResources::default();
        resources.cpu.reserved_cores = vec![1, 2, 3];
        assert_eq!(missing_cores_error(&resources, &node(&[0, 1, 2, 3], &[])), None);
        let error = missing_cores_error(&resources, &node(&[0, 1], &[])).unwrap();
        assert!(error.starts_with("cores 2-3 are reserved for the task"), "{error}");
    }
}
