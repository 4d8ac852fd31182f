//! Checks that a node can provide the volumes of one allocation. `Ask` is its task group's parsed requirements.
//!
//! This runs per placement rather than per computed node class: a source may contain the allocation's index, and
//! claims, topology and plugin health differ within a class. Placement does not reserve a CSI volume; the client claims
//! it later.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{Allocation, AllocationId, CSITopology, Node, NodeId, SharedStr};
use nomadd_state::{State, StoredCsiVolume, StoredHostVolume, allocation_name_index, host_volume_requests_conflict};

use crate::ask::Ask;
use crate::placer::is_live;

/// The changes that the plan has made so far.
#[derive(Debug, Default)]
pub struct PlannedVolumes {
    /// The allocations that it stops.
    pub stopped: BTreeSet<AllocationId>,
    /// The volumes of its placements by node: group, resolved source, request.
    uses: HashMap<NodeId, Vec<(SharedStr, String, VolumeRequest)>>,
}

impl PlannedVolumes {
    /// Records the volumes of a placement.
    pub fn add(&mut self, ask: &Ask<'_>, node: NodeId, index: u64) {
        let uses = ask
            .group
            .volumes
            .values()
            .map(|request| (ask.group.name.clone(), request.source_for(index), request.clone()));
        self.uses.entry(node).or_default().extend(uses);
    }

    fn uses_on(&self, node: NodeId) -> impl Iterator<Item = &(SharedStr, String, VolumeRequest)> {
        self.uses.get(&node).into_iter().flatten()
    }
}

/// The reason that an allocation cannot use a volume on a node.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum VolumeObstacle {
    /// No CSI volume has this ID.
    CsiMissing { id: String },
    /// The CSI volume is being deleted, or lacks the capability.
    CsiUnusable { id: String, reason: String },
    /// The node does not run the plugin.
    PluginMissing { plugin: String },
    /// The node's instance of the plugin is unhealthy.
    PluginUnhealthy { plugin: String, description: String },
    /// The node has as many volumes of the plugin as it can attach.
    PluginFull { plugin: String },
    /// The plugin needs a controller and has no healthy one.
    NoController { id: String, plugin: String, read_only: bool },
    /// The volume cannot be reached from the node.
    Topology { id: String },
    /// Another job's claim excludes this one.
    Claimed { id: String, claim_description: String, read_only: bool },
    /// The node has no usable host volume of this name.
    HostMissing { name: String },
    /// The node lacks the host volume plugin that would create the volume.
    HostPluginMissing { plugin: String },
    /// The host volume lacks the capability.
    HostCapability { name: String, access_mode: String },
    /// The host volume admits one writer and has one.
    HostInUse { name: String },
    /// The host volume is static, so it cannot be sticky.
    HostStatic { name: String },
    /// The group's data is in a volume on another node. `claim` is the ID of the sticky claim, which binds the group to
    /// the host volume that it used before, if there is one.
    HostOnOtherNode { name: String, node: NodeId, claim: Option<String> },
}

impl VolumeObstacle {
    /// The text for placement metrics, which is Nomad's where Nomad has one.
    pub fn metric_text(&self, node: &Node) -> String {
        let client = node.id;
        match self {
            Self::CsiMissing { id } => format!("missing CSI volume {id}"),
            Self::CsiUnusable { reason, .. } => reason.clone(),
            Self::PluginMissing { plugin } => format!("CSI plugin {plugin} is missing from client {client}"),
            Self::PluginUnhealthy { plugin, .. } => format!("CSI plugin {plugin} is unhealthy on client {client}"),
            Self::PluginFull { plugin } => {
                format!("CSI plugin {plugin} has the maximum number of volumes on client {client}")
            }
            Self::Topology { .. } => "did not meet topology requirement".to_owned(),
            Self::NoController { id, read_only: true, .. } | Self::Claimed { id, read_only: true, .. } => {
                format!("CSI volume {id} is unschedulable or has exhausted its available reader claims")
            }
            Self::NoController { id, .. } => format!("CSI volume {id} is unschedulable or is read-only"),
            Self::Claimed { id, .. } => format!("CSI volume {id} has exhausted its available writer claims"),
            Self::HostPluginMissing { plugin } => format!("missing host volume plugin {plugin}"),
            Self::HostMissing { .. }
            | Self::HostCapability { .. }
            | Self::HostInUse { .. }
            | Self::HostStatic { .. }
            | Self::HostOnOtherNode { .. } => "missing compatible host volumes".to_owned(),
        }
    }
}

/// The volumes of one allocation, with all node-independent lookups done.
#[derive(Debug)]
pub struct VolumeNeeds<'a> {
    /// The allocation's index.
    pub index: u64,
    csi: Vec<CsiNeed<'a>>,
    host: Vec<HostNeed<'a>>,
}

#[derive(Debug)]
struct CsiNeed<'a> {
    request: &'a VolumeRequest,
    id: String,
    volume: Option<Arc<StoredCsiVolume>>,
    /// An obstacle that applies to every node.
    obstacle_on_every_node: Option<VolumeObstacle>,
}

#[derive(Debug)]
struct HostNeed<'a> {
    request: &'a VolumeRequest,
    name: String,
    /// The nodes that already hold the allocation's data, each with its sticky claim. If there are any, the allocation
    /// must go to one of them.
    data_nodes: Vec<(NodeId, Option<String>)>,
}

impl<'a> VolumeNeeds<'a> {
    /// Resolves the volumes of the allocation with this index.
    pub fn new(state: &State, ask: &Ask<'a>, index: u64, planned: &PlannedVolumes) -> Self {
        let (mut csi, mut host) = (Vec::new(), Vec::new());
        for request in ask.group.volumes.values() {
            let source = request.source_for(index);
            if request.is_csi() {
                let volume = state.csi_volume(&ask.job.namespace, &source).cloned();
                let obstacle = volume.as_ref().and_then(|volume| obstacle_on_every_node(state, ask, request, volume));
                csi.push(CsiNeed { request, id: source, volume, obstacle_on_every_node: obstacle });
            } else {
                host.push(HostNeed {
                    request,
                    data_nodes: data_nodes(state, ask, request, &source, planned),
                    name: source,
                });
            }
        }
        Self { index, csi, host }
    }

    /// The first obstacle of each volume on a node.
    pub fn obstacles(
        &self,
        state: &State,
        ask: &Ask<'_>,
        node: &Node,
        planned: &PlannedVolumes,
    ) -> impl Iterator<Item = VolumeObstacle> {
        let host = self.host.iter().map(move |need| need.check(state, ask, node, self.index, planned));
        let csi = self.csi.iter().map(move |need| {
            let plugin = need.check_node(ask, node)?;
            self.check_limit(state, ask, node, plugin, planned)?;
            need.obstacle_on_every_node.clone().map_or(Ok(()), Err)
        });
        host.chain(csi).filter_map(Result::err)
    }

    /// Checks that the node stays within the number of volumes that the plugin can attach to it.
    fn check_limit(
        &self,
        state: &State,
        ask: &Ask<'_>,
        node: &Node,
        plugin: &str,
        planned: &PlannedVolumes,
    ) -> Result<(), VolumeObstacle> {
        let info = node.csi_node_plugins.get(plugin).and_then(|info| info.node_info.as_ref());
        let limit = info.and_then(|info| usize::try_from(info.max_volumes).ok()).filter(|limit| *limit > 0);
        let Some(limit) = limit else { return Ok(()) };
        let namespace = ask.job.namespace.as_str();
        let claimed =
            state.csi_volumes_on_node(node.id).map(|stored| &stored.volume).filter(|volume| volume.plugin_id == plugin);
        let mut volumes: BTreeSet<_> = claimed.map(|volume| (volume.namespace.as_str(), volume.id.as_str())).collect();
        let in_plan = planned.uses_on(node.id).map(|(_, id, request)| (id, request));
        for (id, request) in in_plan.chain(self.csi.iter().map(|need| (&need.id, need.request))) {
            if request.is_csi() && plugin_id(request, state.csi_volume(namespace, id)) == Some(plugin) {
                volumes.insert((namespace, id));
            }
        }
        if volumes.len() > limit { Err(VolumeObstacle::PluginFull { plugin: plugin.to_owned() }) } else { Ok(()) }
    }
}

/// The plugin of a volume, or the one that would create it.
pub fn plugin_id<'a>(request: &'a VolumeRequest, volume: Option<&'a Arc<StoredCsiVolume>>) -> Option<&'a str> {
    let existing = volume.map(|stored| stored.volume.plugin_id.as_str());
    existing.or_else(|| request.create.as_ref().map(|create| create.plugin_id.as_str()))
}

fn obstacle_on_every_node(
    state: &State,
    ask: &Ask<'_>,
    request: &VolumeRequest,
    stored: &StoredCsiVolume,
) -> Option<VolumeObstacle> {
    let (id, read_only) = (stored.volume.id.clone(), request.read_only);
    if stored.deleting {
        return Some(VolumeObstacle::CsiUnusable { reason: format!("CSI volume {id} is being deleted"), id });
    }
    let modes = match stored.resolve_modes(&request.access_mode, &request.attachment_mode, read_only) {
        Ok(modes) => modes,
        Err(reason) => return Some(VolumeObstacle::CsiUnusable { id, reason }),
    };
    // A claim of the same job is not a conflict: the new allocation usually replaces its holder, and waits for it on
    // the client.
    let mut conflicts = stored.conflicts(&modes.access_mode, read_only);
    let claim = conflicts.find(|claim| claim.job_id != ask.job.id || state.allocation(claim.alloc_id).is_none())?;
    Some(VolumeObstacle::Claimed { id, claim_description: state.describe_claim(stored, claim), read_only })
}

impl CsiNeed<'_> {
    /// Returns the volume's plugin if that can serve the node.
    fn check_node(&self, ask: &Ask<'_>, node: &Node) -> Result<&str, VolumeObstacle> {
        let id = || self.id.clone();
        let name =
            plugin_id(self.request, self.volume.as_ref()).ok_or_else(|| VolumeObstacle::CsiMissing { id: id() })?;
        let plugin = || name.to_owned();
        let info = node.csi_node_plugins.get(name).ok_or_else(|| VolumeObstacle::PluginMissing { plugin: plugin() })?;
        if !info.healthy {
            return Err(VolumeObstacle::PluginUnhealthy {
                plugin: plugin(),
                description: info.health_description.clone(),
            });
        }
        let topologies = self.volume.as_ref().map_or(&[][..], |stored| &stored.volume.topologies);
        let node_topology = info.node_info.as_ref().and_then(|info| info.accessible_topology.as_ref());
        let is_accessible = |topology: &CSITopology| {
            topology.segments.iter().all(|(key, value)| {
                node_topology.and_then(|node_topology| node_topology.segments.get(key)) == Some(value)
            })
        };
        if !topologies.is_empty() && !topologies.iter().any(is_accessible) {
            return Err(VolumeObstacle::Topology { id: id() });
        }
        if (info.requires_controller_plugin || self.volume.is_none()) && !ask.csi_controllers.contains(name) {
            return Err(VolumeObstacle::NoController { id: id(), plugin: plugin(), read_only: self.request.read_only });
        }
        Ok(name)
    }
}

/// The nodes that already hold the allocation's data.
fn data_nodes(
    state: &State,
    ask: &Ask<'_>,
    request: &VolumeRequest,
    name: &str,
    planned: &PlannedVolumes,
) -> Vec<(NodeId, Option<String>)> {
    let (job, group) = (ask.job, &ask.group.name);
    // Each node of a system job has a volume of its own.
    if job.kind.is_system() {
        return Vec::new();
    }
    let is_occupied = |node: NodeId| {
        let is_user = |user: &Allocation| {
            user.job_id == job.id && user.task_group == *group && is_live(user) && !planned.stopped.contains(&user.id)
        };
        planned.uses_on(node).any(|(used_by, source, _)| used_by == group && source == name)
            || state.host_volume_requests(node, &job.namespace, name).any(|(user, _)| is_user(user))
    };
    if request.sticky {
        let vacant: Vec<_> = state
            .sticky_claims_by_job(&job.namespace, &job.id)
            .filter(|claim| claim.task_group_name == **group && claim.volume_name == name)
            .filter_map(|claim| {
                Some((state.host_volume(&job.namespace, &claim.volume_id)?.node_id(), Some(claim.id.clone())))
            })
            .filter(|(node, _)| !is_occupied(*node))
            .collect();
        if !vacant.is_empty() {
            return vacant;
        }
    }
    match request.create {
        // Creating it again elsewhere would start the task on an empty volume.
        Some(_) => state.host_volumes_with_name(&job.namespace, name).map(|stored| (stored.node_id(), None)).collect(),
        None => Vec::new(),
    }
}

impl HostNeed<'_> {
    fn check(
        &self,
        state: &State,
        ask: &Ask<'_>,
        node: &Node,
        index: u64,
        planned: &PlannedVolumes,
    ) -> Result<(), VolumeObstacle> {
        let (request, name) = (self.request, || self.name.clone());
        if let Some((data_node, claim)) = self.data_nodes.first()
            && !self.data_nodes.iter().any(|(data_node, _)| *data_node == node.id)
        {
            return Err(VolumeObstacle::HostOnOtherNode { name: name(), node: *data_node, claim: claim.clone() });
        }
        let advertised = node.host_volumes.get(&self.name);
        if advertised.is_some_and(|host_volume| host_volume.read_only && !request.read_only) {
            return Err(VolumeObstacle::HostMissing { name: name() });
        }
        match (state.host_volume_on_node(node.id, &self.name), advertised, &request.create) {
            (Some(stored), ..) => self.check_dynamic(state, ask, stored)?,
            (None, Some(host_volume), _) if host_volume.id.is_empty() => {
                // Job versions that predate dynamic volumes require no node features, and keep using static ones.
                let requires_dynamic = request.sticky && !ask.features.is_empty();
                return if requires_dynamic { Err(VolumeObstacle::HostStatic { name: name() }) } else { Ok(()) };
            }
            (None, None, Some(create)) => {
                let plugin = if create.plugin_id.is_empty() { "mkdir" } else { &create.plugin_id };
                if !node.attributes.contains_key(format!("plugins.host_volume.{plugin}.version").as_str()) {
                    return Err(VolumeObstacle::HostPluginMissing { plugin: plugin.to_owned() });
                }
            }
            (None, ..) => return Err(VolumeObstacle::HostMissing { name: name() }),
        }
        // A client starts an allocation only after its predecessor of the same name has stopped.
        let is_replaced = |user: &Allocation| {
            (user.desired_status.is_terminal() || planned.stopped.contains(&user.id))
                && (&user.job_id, &user.task_group, allocation_name_index(user))
                    == (&ask.job.id, &ask.group.name, index)
        };
        let excludes = |other: &VolumeRequest| !other.is_csi() && host_volume_requests_conflict(request, other);
        let mut uses = state.host_volume_requests(node.id, &ask.job.namespace, &self.name);
        if planned.uses_on(node.id).any(|(_, source, other)| *source == self.name && excludes(other))
            || uses.any(|(user, other)| excludes(other) && !is_replaced(user))
        {
            return Err(VolumeObstacle::HostInUse { name: name() });
        }
        Ok(())
    }

    fn check_dynamic(&self, state: &State, ask: &Ask<'_>, stored: &StoredHostVolume) -> Result<(), VolumeObstacle> {
        let (request, volume) = (self.request, &stored.volume);
        // With a `create` block the node finishes a volume that is not ready.
        let is_usable = !stored.deleting && (request.create.is_some() || state.host_volume_state(stored) == "ready");
        if volume.namespace != *ask.job.namespace || !is_usable {
            return Err(VolumeObstacle::HostMissing { name: self.name.clone() });
        }
        let access_mode = match request.access_mode.as_str() {
            "" if request.create.is_some() => return Ok(()),
            "" if request.read_only => "single-node-reader-only",
            "" => "single-node-writer",
            mode => mode,
        };
        let attachment_mode = if request.attachment_mode.is_empty() { "file-system" } else { &request.attachment_mode };
        let offered = &volume.requested_capabilities;
        if offered.is_empty()
            || offered.iter().any(|capability| {
                capability.access_mode == access_mode && capability.attachment_mode == attachment_mode
            })
        {
            return Ok(());
        }
        Err(VolumeObstacle::HostCapability {
            name: self.name.clone(),
            access_mode: format!("{access_mode} {attachment_mode}"),
        })
    }
}
