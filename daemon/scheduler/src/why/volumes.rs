//! Explains why volumes keep an allocation from being placed, or from starting. An `Ask` holds the requirements of one
//! group.

use std::collections::BTreeSet;

use nomadd_model::{Allocation, Node};
use nomadd_state::{State, allocation_name_index};

use super::format_command;
use crate::ask::Ask;
use crate::feasible::volumes::{PlannedVolumes, VolumeNeeds, VolumeObstacle, plugin_id};
use crate::placer::is_live;

/// How many unplaced allocations with per-allocation volumes are examined.
const MAX_ALLOCATIONS_EXAMINED: usize = 8;

/// A reason and a remedy, which may be empty.
pub(super) enum Finding {
    /// Applies to every node; the reason is a complete sentence.
    General(String, String),
    /// Applies to some nodes; the reason follows "N of M nodes".
    PerNode(String, String),
}

/// The volumes of the unplaced allocations.
pub(super) struct UnplacedVolumes<'a> {
    needs: Vec<VolumeNeeds<'a>>,
    planned: PlannedVolumes,
}

impl<'a> UnplacedVolumes<'a> {
    pub(super) fn new(state: &State, ask: &Ask<'a>) -> Self {
        let (job, group) = (ask.job, ask.group);
        let (mut planned, mut placed) = (PlannedVolumes::default(), BTreeSet::new());
        // Only volumes depend on the other allocations, so most groups skip the scan.
        let job_allocations = (!group.volumes.is_empty()).then(|| state.allocations_by_job(&job.namespace, &job.id));
        let live = job_allocations.into_iter().flatten().filter(|existing| is_live(existing));
        for allocation in live.filter(|existing| existing.task_group == group.name) {
            // An allocation of an older version would be stopped for its replacement.
            match allocation.belongs_to_job_version(job) {
                true => placed.insert(allocation_name_index(allocation)),
                false => planned.stopped.insert(allocation.id),
            };
        }
        let count = if job.kind.is_system() { 1 } else { u64::try_from(group.count).unwrap_or(0) };
        let indexes = (0..count).filter(|index| job.kind.is_system() || !placed.contains(index));
        let examined = if ask.has_volume_per_allocation() { MAX_ALLOCATIONS_EXAMINED } else { 1 };
        let needs = indexes.take(examined).map(|index| VolumeNeeds::new(state, ask, index, &planned)).collect();
        Self { needs, planned }
    }

    /// The obstacles on a node. Empty if at least one allocation could get its volumes there.
    pub(super) fn findings(&self, state: &State, ask: &Ask<'_>, node: &Node) -> Vec<Finding> {
        let mut all_obstacles = BTreeSet::new();
        for needs in &self.needs {
            let obstacles: Vec<_> = needs.obstacles(state, ask, node, &self.planned).collect();
            if obstacles.is_empty() {
                return Vec::new();
            }
            all_obstacles.extend(obstacles);
        }
        // `obstacles::collect` already reports a node that lacks an ordinary host volume.
        let is_reported = crate::feasible::missing_volumes(ask, node).next().is_some();
        all_obstacles.retain(|obstacle| !(is_reported && matches!(obstacle, VolumeObstacle::HostMissing { .. })));
        all_obstacles.into_iter().map(|obstacle| describe_obstacle(state, &ask.job.namespace, node, obstacle)).collect()
    }
}

fn describe_obstacle(state: &State, namespace: &str, node: &Node, obstacle: VolumeObstacle) -> Finding {
    use Finding::{General, PerNode};
    let status_suggestion = |id: &str| format!("see {}", format_command("volume status", namespace, id));
    match obstacle {
        VolumeObstacle::CsiMissing { id } => General(
            format!("CSI volume {id} does not exist in namespace {namespace:?}"),
            format!(
                "add it with {} or {}, or give the job's `volume` a `create` block",
                format_command("volume create", namespace, "FILE"),
                format_command("volume register", namespace, "FILE")
            ),
        ),
        VolumeObstacle::CsiUnusable { id, reason } => General(reason, status_suggestion(&id)),
        VolumeObstacle::Claimed { id, claim_description, .. } => {
            General(claim_description, format!("stop the job that holds it; {}", status_suggestion(&id)))
        }
        VolumeObstacle::NoController { plugin, .. } => {
            General(no_controller_reason(&plugin), plugin_status_suggestion(&plugin))
        }
        VolumeObstacle::PluginMissing { plugin } => PerNode(
            format!("do not run CSI plugin {plugin}"),
            format!("run the node plugin of {plugin} there, usually as a system job"),
        ),
        VolumeObstacle::PluginUnhealthy { plugin, description } => {
            PerNode(format!("have an unhealthy CSI plugin {plugin}: {description}"), plugin_status_suggestion(&plugin))
        }
        VolumeObstacle::PluginFull { plugin } => {
            PerNode(format!("have as many volumes as CSI plugin {plugin} can attach"), "add a node".to_owned())
        }
        VolumeObstacle::Topology { id } => {
            PerNode(format!("are outside the topology of CSI volume {id}"), status_suggestion(&id))
        }
        VolumeObstacle::HostMissing { name } => PerNode(
            format!("lack host volume {name:?}"),
            format!("create it with {}", format_command("volume create", namespace, "FILE")),
        ),
        VolumeObstacle::HostPluginMissing { plugin } => PerNode(
            format!("lack host volume plugin {plugin}"),
            format!("put {plugin} into the `host_volume_plugin_dir` of {}", node.name),
        ),
        VolumeObstacle::HostCapability { name, access_mode } => PerNode(
            format!("have host volume {name:?} without the capability {access_mode}"),
            "set `access_mode` in the job's `volume` to a capability of the volume".to_owned(),
        ),
        VolumeObstacle::HostInUse { name } => PerNode(
            format!("have a writer on host volume {name:?}, which admits only one"),
            "stop that writer, or use the access mode single-node-multi-writer".to_owned(),
        ),
        VolumeObstacle::HostStatic { name } => PerNode(
            format!("have {name:?} as a static host volume, which cannot be sticky"),
            "remove `sticky`, or use a dynamic host volume".to_owned(),
        ),
        VolumeObstacle::HostOnOtherNode { name, node, claim } => {
            let data_node = state.node(node).map_or_else(
                || format!("{}, which is gone", node.short()),
                |node| format!("{}, which is {}", node.name, node.status),
            );
            let abandon_command = match claim {
                Some(claim) => format_command("volume claim delete", namespace, &claim),
                None => format_command("volume delete -type host", namespace, "ID"),
            };
            PerNode(
                format!("do not have the data of host volume {name:?}: that is on node {data_node}"),
                format!(
                    "free capacity on that node or bring it back; to start without the data, run {abandon_command}"
                ),
            )
        }
    }
}

fn no_controller_reason(plugin: &str) -> String {
    format!("CSI plugin {plugin} has no healthy controller")
}

fn plugin_status_suggestion(plugin: &str) -> String {
    format!("see `nomadctl plugin status {plugin}`")
}

/// The reasons that a placed allocation has not got its CSI volumes, each with a remedy.
pub(super) fn pending_reasons(state: &State, allocation: &Allocation) -> Vec<(String, Option<String>)> {
    let group = state.job_for_allocation(allocation).and_then(|job| job.group(&allocation.task_group));
    let Some((group, node)) = group.zip(state.node(allocation.node_id)) else { return Vec::new() };
    let mut reasons = Vec::new();
    for request in group.volumes.values().filter(|request| request.is_csi()) {
        let id = request.source_for(allocation_name_index(allocation));
        let stored = state.csi_volume(&allocation.namespace, &id);
        if let Some(stored) = stored.filter(|stored| stored.claim(allocation.id).is_none())
            && let Ok(modes) = stored.resolve_modes(&request.access_mode, &request.attachment_mode, request.read_only)
            && let Some(conflict) = stored.conflicts(&modes.access_mode, request.read_only).next()
        {
            let help = format!("see {}", format_command("volume status", &allocation.namespace, &id));
            reasons.push((format!(" waits for a claim: {}", state.describe_claim(stored, conflict)), Some(help)));
        }
        let Some(plugin) = plugin_id(request, stored) else { continue };
        let reason = match node.csi_node_plugins.get(plugin) {
            None => format!("CSI plugin {plugin} does not run on node {}", node.name),
            Some(info) if !info.healthy => {
                format!("CSI plugin {plugin} is unhealthy on node {}: {}", node.name, info.health_description)
            }
            Some(info) if info.requires_controller_plugin && state.csi_controllers(plugin).next().is_none() => {
                no_controller_reason(plugin)
            }
            Some(_) => continue,
        };
        reasons.push((format!(" waits for a volume: {reason}"), Some(plugin_status_suggestion(plugin))));
    }
    reasons
}
