//! Volumes and plugins as the API shows them. Counts and states are computed from nodes, jobs and claims, never stored.

use std::collections::BTreeMap;

use nomadd_model::{
    Allocation, AllocationListStub, CSIClaimStatus, CSIInfo, CSIPlugin, CSIPluginListStub, CSIVolume,
    CSIVolumeListStub, HostVolume, HostVolumeStub, Job, NodeStatus, TaskGroup,
};

use crate::claim::{ClaimPhase, StoredClaim};
use crate::state::State;
use crate::table::csi::StoredCsiVolume;
use crate::table::host_volumes::StoredHostVolume;

impl StoredCsiVolume {
    /// The specification with its claims. Mount flags are redacted, since they often hold credentials.
    pub(crate) fn to_api(&self) -> CSIVolume {
        let mut volume = self.volume.clone();
        let flags = volume.mount_options.as_mut().and_then(|options| options.mount_flags.as_mut());
        if let Some(flags) = flags.filter(|flags| !flags.is_empty()) {
            *flags = vec!["[REDACTED]".to_owned()];
        }
        if let Some(first) = self.claims.first() {
            volume.access_mode.clone_from(&first.access_mode);
            volume.attachment_mode.clone_from(&first.attachment_mode);
        }
        for claim in &self.claims {
            let holders = if claim.read_only { &mut volume.read_allocs } else { &mut volume.write_allocs };
            holders.insert(claim.alloc_id.to_string(), None);
            volume.claims.push(CSIClaimStatus {
                alloc_id: claim.alloc_id.to_string(),
                node_id: claim.node_id.to_string(),
                job_id: claim.job_id.to_string(),
                mode: if claim.read_only { "read" } else { "write" }.to_owned(),
                step: claim.phase.to_string(),
                last_error: claim.error.to_string(),
            });
        }
        volume
    }

    fn to_api_with_plugin(&self, plugin: Option<&CSIPlugin>) -> CSIVolume {
        let mut volume = self.to_api();
        if let Some(plugin) = plugin {
            volume.provider.clone_from(&plugin.provider);
            volume.provider_version.clone_from(&plugin.version);
            volume.controller_required = plugin.controller_required;
            volume.controllers_expected = plugin.controllers_expected;
            volume.controllers_healthy = plugin.controllers_healthy;
            volume.nodes_expected = plugin.nodes_expected;
            volume.nodes_healthy = plugin.nodes_healthy;
            let has_controller = !plugin.controller_required || plugin.controllers_healthy > 0;
            volume.schedulable = !self.deleting && plugin.nodes_healthy > 0 && has_controller;
        }
        volume
    }

    /// The command that frees a claim whose node cannot confirm the release.
    pub fn force_detach_command(&self, claim: &StoredClaim) -> String {
        let namespace = match self.volume.namespace.as_str() {
            "default" => String::new(),
            name => format!(" -namespace {name}"),
        };
        format!("nomadctl volume detach -force{namespace} {} {}", self.volume.id, claim.node_id)
    }
}

impl State {
    /// Names the holder of a claim, and what its release waits for.
    pub fn describe_claim(&self, volume: &StoredCsiVolume, claim: &StoredClaim) -> String {
        let node = self.node(claim.node_id);
        let name = node.map_or_else(|| claim.node_id.short(), |node| node.name.to_string());
        let (id, holder, job) = (&volume.volume.id, claim.alloc_id.short(), &claim.job_id);
        let mut text = format!("CSI volume {id} is claimed by allocation {holder} of job {job:?} on node {name}");
        let is_reachable = node.is_some_and(|node| node.status == NodeStatus::Ready);
        match claim.phase {
            ClaimPhase::NodeDetached => text.push_str(", and the controller has yet to detach it"),
            _ if !self.is_claim_terminal(claim) => {}
            _ if is_reachable => text.push_str(", which has yet to unmount it"),
            _ => text.push_str(&format!(
                ", which is unreachable and may still write; if that host is off, run `{}`",
                volume.force_detach_command(claim)
            )),
        }
        if !claim.error.is_empty() {
            text.push_str(&format!(" (last error: {})", claim.error));
        }
        text
    }

    /// All CSI plugins by ID, without their allocations.
    pub fn csi_plugins(&self) -> BTreeMap<String, CSIPlugin> {
        let mut plugins: BTreeMap<String, CSIPlugin> = BTreeMap::new();
        for node in self.nodes().filter(|node| node.status != NodeStatus::Down) {
            for (is_controller, instances) in [(true, &node.csi_controller_plugins), (false, &node.csi_node_plugins)] {
                for (id, info) in instances {
                    let plugin = plugin_entry(&mut plugins, id, node.create_index, node.modify_index);
                    let healthy = info.healthy && node.status == NodeStatus::Ready;
                    plugin.controller_required |= info.requires_controller_plugin;
                    if !info.provider.is_empty() {
                        plugin.provider.clone_from(&info.provider);
                        plugin.version.clone_from(&info.provider_version);
                    }
                    let (by_node, healthy_count) = match is_controller {
                        true => (&mut plugin.controllers, &mut plugin.controllers_healthy),
                        false => (&mut plugin.nodes, &mut plugin.nodes_healthy),
                    };
                    by_node.insert(node.id.to_string(), CSIInfo { healthy, ..info.clone() });
                    *healthy_count += i64::from(healthy);
                }
            }
        }
        for job in self.jobs().filter(|job| !job.stop) {
            for group in &job.task_groups {
                for config in group.tasks.iter().filter_map(|task| task.csi_plugin_config.as_ref()) {
                    let plugin = plugin_entry(&mut plugins, &config.id, job.create_index, job.modify_index);
                    let count = self.expected_allocations(job, group);
                    plugin.controllers_expected += if config.kind == "node" { 0 } else { count };
                    plugin.nodes_expected += if config.kind == "controller" { 0 } else { count };
                }
            }
        }
        plugins
    }

    fn expected_allocations(&self, job: &Job, group: &TaskGroup) -> i64 {
        if !job.kind.is_system() {
            return group.count;
        }
        let counts = self.job_summary(&job.namespace, &job.id).and_then(|summary| summary.summary.get(&group.name));
        counts.map_or(0, |counts| counts.queued + counts.starting + counts.running)
    }

    /// A CSI plugin with the allocations that run it.
    pub fn csi_plugin(&self, id: &str) -> Option<CSIPlugin> {
        let mut plugin = self.csi_plugins().remove(id)?;
        let ids =
            plugin.controllers.values().chain(plugin.nodes.values()).filter_map(|info| info.alloc_id.parse().ok());
        let allocations: BTreeMap<_, _> = ids.filter_map(|id| Some((id, self.allocation(id)?))).collect();
        plugin.allocations = allocations.into_values().map(|allocation| self.allocation_stub(allocation)).collect();
        Some(plugin)
    }

    /// All CSI plugins as a list shows them.
    pub fn csi_plugin_stubs(&self) -> Vec<CSIPluginListStub> {
        let stub = |plugin: CSIPlugin| CSIPluginListStub {
            controller_required: plugin.controller_required,
            controllers_expected: plugin.controllers_expected,
            controllers_healthy: plugin.controllers_healthy,
            create_index: plugin.create_index,
            id: plugin.id,
            modify_index: plugin.modify_index,
            nodes_expected: plugin.nodes_expected,
            nodes_healthy: plugin.nodes_healthy,
            provider: plugin.provider,
        };
        self.csi_plugins().into_values().map(stub).collect()
    }

    /// A CSI volume with its plugin's health, its claims and their allocations.
    pub fn csi_volume_view(&self, stored: &StoredCsiVolume) -> CSIVolume {
        let mut volume = stored.to_api_with_plugin(self.csi_plugins().get(&stored.volume.plugin_id));
        let holders = stored.claims.iter().filter_map(|claim| self.allocation(claim.alloc_id));
        volume.allocations = holders.map(|allocation| self.allocation_stub(allocation)).collect();
        volume
    }

    /// A CSI volume as a list shows it. `plugins` comes from one call of [`State::csi_plugins`] for the whole list.
    pub fn csi_volume_stub(
        &self,
        stored: &StoredCsiVolume,
        plugins: &BTreeMap<String, CSIPlugin>,
    ) -> CSIVolumeListStub {
        let volume = stored.to_api_with_plugin(plugins.get(&stored.volume.plugin_id));
        CSIVolumeListStub {
            access_mode: volume.access_mode,
            attachment_mode: volume.attachment_mode,
            controller_required: volume.controller_required,
            controllers_expected: volume.controllers_expected,
            controllers_healthy: volume.controllers_healthy,
            create_index: volume.create_index,
            create_time: volume.create_time,
            current_readers: volume.read_allocs.len() as i64,
            current_writers: volume.write_allocs.len() as i64,
            external_id: volume.external_id,
            id: volume.id,
            modify_index: volume.modify_index,
            modify_time: volume.modify_time,
            name: volume.name,
            namespace: volume.namespace,
            nodes_expected: volume.nodes_expected,
            nodes_healthy: volume.nodes_healthy,
            plugin_id: volume.plugin_id,
            provider: volume.provider,
            resource_exhausted: volume.resource_exhausted,
            schedulable: volume.schedulable,
            topologies: volume.topologies,
        }
    }

    /// `ready` while its node is up and reports it, `pending` until the node has, and `unavailable` otherwise.
    pub fn host_volume_state(&self, stored: &StoredHostVolume) -> &'static str {
        let volume = &stored.volume;
        let node = self.node(stored.node_id()).filter(|node| node.status == NodeStatus::Ready && !stored.deleting);
        match node {
            Some(node) if node.host_volumes.get(&volume.name).is_some_and(|found| found.id == volume.id) => "ready",
            Some(node) if volume.host_path.is_empty() || node.modify_index < volume.modify_index => "pending",
            _ => "unavailable",
        }
    }

    /// A host volume with its state and the allocations that use it.
    pub fn host_volume_view(&self, stored: &StoredHostVolume) -> HostVolume {
        HostVolume {
            allocations: self.host_volume_users(stored).map(|user| self.allocation_stub(user)).collect(),
            state: self.host_volume_state(stored).to_owned(),
            ..stored.volume.clone()
        }
    }

    /// A host volume as a list shows it.
    pub fn host_volume_stub(&self, stored: &StoredHostVolume) -> HostVolumeStub {
        let volume = stored.volume.clone();
        HostVolumeStub {
            capacity_bytes: volume.capacity_bytes,
            create_index: volume.create_index,
            create_time: volume.create_time,
            id: volume.id,
            modify_index: volume.modify_index,
            modify_time: volume.modify_time,
            name: volume.name,
            namespace: volume.namespace,
            node_id: volume.node_id,
            node_pool: volume.node_pool,
            plugin_id: volume.plugin_id,
            state: self.host_volume_state(stored).to_owned(),
        }
    }

    /// An allocation as a list shows it, without its resources.
    pub fn allocation_stub(&self, allocation: &Allocation) -> AllocationListStub {
        AllocationListStub {
            allocated_resources: None,
            client_description: allocation.client_description.clone(),
            client_status: allocation.client_status,
            create_index: allocation.create_index,
            create_time: allocation.create_time,
            deployment_status: allocation.deployment_status.clone(),
            desired_description: allocation.desired_description.clone(),
            desired_status: allocation.desired_status,
            desired_transition: allocation.desired_transition.clone(),
            eval_id: allocation.eval_id,
            followup_eval_id: allocation.followup_eval_id,
            id: allocation.id,
            job_id: allocation.job_id.clone(),
            job_type: self.job_for_allocation(allocation).map(|job| job.kind).unwrap_or_default(),
            job_version: allocation.job_version,
            modify_index: allocation.modify_index,
            modify_time: allocation.modify_time,
            name: allocation.name.clone(),
            namespace: allocation.namespace.clone(),
            next_allocation: allocation.next_allocation,
            node_id: allocation.node_id,
            node_name: allocation.node_name.clone(),
            preempted_allocations: allocation.preempted_allocations.clone(),
            preempted_by_allocation: allocation.preempted_by_allocation,
            reschedule_tracker: allocation.reschedule_tracker.clone(),
            task_group: allocation.task_group.clone(),
            task_states: allocation.task_states.clone(),
        }
    }
}

/// Gets or creates the plugin with an ID. Its create index is the lowest, and its modify index the highest, of its
/// nodes and jobs.
fn plugin_entry<'a>(
    plugins: &'a mut BTreeMap<String, CSIPlugin>,
    id: &str,
    create_index: u64,
    modify_index: u64,
) -> &'a mut CSIPlugin {
    let new = || CSIPlugin { id: id.to_owned(), create_index, ..CSIPlugin::default() };
    let plugin = plugins.entry(id.to_owned()).or_insert_with(new);
    plugin.create_index = plugin.create_index.min(create_index);
    plugin.modify_index = plugin.modify_index.max(modify_index);
    plugin
}
