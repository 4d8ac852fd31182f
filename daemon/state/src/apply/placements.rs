//! Writes the new allocations of a committed plan in bulk, visiting each table and record once, in key order.
//!
//! A plan can place a thousand allocations while a snapshot is held, and every B-tree leaf that it touches is then
//! copied. `btree_packing_order` reorders inserts so that they leave the leaves full.
//!
//! A record is everything stored under one job or node ID. A node's generation is the index of the last change that
//! affects what fits on it. A pin keeps a job version stored while allocations refer to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{
    AllocDeploymentStatus, Allocation, AllocationId, ClientStatus, DeploymentId, DesiredStatus, DesiredTransition,
    EvaluationId, Job, NodeId, Placement, PlacementBatch, Plan, SharedStr, SmallMap,
};

use super::Applier;
use super::versions;
use crate::event::{EventKind, EventSubject};
use crate::key::NamespacedKey;
use crate::table::btree_packing_order;
use crate::usage::ComparableResources;
use crate::watch::WatchKey;

/// A placement with its batch, group and footprint (the resources that it holds).
pub(crate) struct PendingPlacement<'p> {
    pub(crate) batch: &'p PlacementBatch,
    pub(crate) placement: &'p Placement,
    pub(crate) group: SharedStr,
    pub(crate) footprint: Arc<ComparableResources>,
    /// The version to place, if it is not the job's current one.
    pub(crate) older_job: Option<Arc<Job>>,
}

/// How many allocations join a deployment, and which of them are canaries.
#[derive(Default)]
struct DeploymentAdditions {
    count: i64,
    canaries: Vec<AllocationId>,
}

impl Applier<'_> {
    /// Writes placements, which must be checked and sorted by ID.
    pub(crate) fn place_all(&mut self, plan: &Plan, key: &NamespacedKey, job: &Job, placed: &[&PendingPlacement<'_>]) {
        if placed.is_empty() {
            return;
        }
        self.reserve(placed.len());
        let node_names = self.add_node_usage(placed);
        let record_id = self.count_placements(key, job, placed);
        let mut name_buffer = String::new();
        let mut allocations = Vec::with_capacity(placed.len());
        for (pending, node_name) in placed.iter().zip(node_names) {
            let allocation = self.build_allocation(plan, job, pending, &mut name_buffer, node_name);
            let (id, allocation) = (allocation.id, Arc::new(allocation));
            self.record_sticky_claims(&allocation);
            self.remember_written_allocation(&allocation);
            self.emit_event(EventKind::PlanResult, EventSubject::Allocation(id));
            allocations.push((id, allocation));
        }
        self.state.allocations.extend(btree_packing_order(&allocations).cloned());
        for pending in btree_packing_order(placed) {
            self.state.allocations_by_job.insert((record_id, pending.placement.id));
        }
        for pending in btree_packing_order(placed) {
            self.state.allocations_by_evaluation.insert((plan.eval_id, pending.placement.id));
        }
        for pending in btree_packing_order(placed).filter(|pending| pending.placement.deployment_id.is_some()) {
            let placement = pending.placement;
            self.state.allocations_by_deployment.insert((placement.deployment_id, placement.id));
        }
        for pending in placed {
            self.mark_key_changed(WatchKey::Allocation(pending.placement.id));
        }
        self.add_to_deployments(placed);
        for pending in placed.iter().filter(|pending| pending.placement.previous.is_some()) {
            let (index, nanos, id) = (self.index, self.now.unix_nanos(), pending.placement.id);
            self.update_allocation(pending.placement.previous, None, |previous| {
                previous.next_allocation = id;
                previous.modify_index = index;
                previous.modify_time = nanos;
            });
        }
    }

    /// Adds the placements to their nodes' usage. Returns the node name for each placement.
    fn add_node_usage(&mut self, placed: &[&PendingPlacement<'_>]) -> Vec<SharedStr> {
        let mut names = vec![SharedStr::default(); placed.len()];
        let mut by_node: Vec<(NodeId, usize)> =
            placed.iter().enumerate().map(|(position, pending)| (pending.placement.node_id, position)).collect();
        by_node.sort_unstable();
        let index = self.index;
        for on_node in by_node.chunk_by(|a, b| a.0 == b.0) {
            let Some((node, _)) = on_node.first() else { continue };
            if let Some(record) = self.state.nodes.get_mut(node) {
                let record = Arc::make_mut(record);
                record.generation = index;
                for (_, position) in on_node {
                    record.usage.add(&placed[*position].footprint);
                    names[*position] = record.node.name.clone();
                }
            }
            let ids = on_node.iter().map(|(_, position)| placed[*position].placement.id);
            self.state.add_to_node_index(*node, ids.clone());
            ids.for_each(|id| self.notify_node(*node, id));
            self.mark_key_changed(WatchKey::NodeAllocations(*node));
        }
        names
    }

    /// Counts the placements in the job's record, and returns the record's ID.
    fn count_placements(&mut self, key: &NamespacedKey, job: &Job, placed: &[&PendingPlacement<'_>]) -> u64 {
        let index = self.index;
        let record = self.job_record_mut(key);
        let record_id = record.record_id;
        let count = u32::try_from(placed.len()).unwrap_or(u32::MAX);
        record.was_ever_scheduled = true;
        record.allocation_count = record.allocation_count.saturating_add(count);
        record.live_allocations = record.live_allocations.saturating_add(count);
        for same_version in placed.chunk_by(|a, b| a.batch.job_version == b.batch.job_version) {
            let version = same_version.first().and_then(|first| first.batch.job_version).unwrap_or(job.version);
            versions::add_version_pins(
                record,
                job.create_index,
                version,
                u32::try_from(same_version.len()).unwrap_or(u32::MAX),
            );
        }
        let mut summary_changed = false;
        if let Some(summary) = record.summary.as_mut().filter(|summary| summary.create_index == job.create_index) {
            let summary = Arc::make_mut(summary);
            for same_group in placed.chunk_by(|a, b| a.group == b.group) {
                let Some(counts) = same_group.first().and_then(|first| summary.summary.get_mut(&first.group)) else {
                    continue;
                };
                let added = i64::try_from(same_group.len()).unwrap_or(i64::MAX);
                counts.starting = counts.starting.saturating_add(added);
                counts.queued = (counts.queued - added).max(0);
                summary_changed = true;
            }
            summary.modify_index = index;
        }
        let touched = self.mark_job_changed(key);
        touched.allocations = true;
        touched.summary |= summary_changed;
        record_id
    }

    /// Builds a new allocation, sharing its strings with the job and the node.
    fn build_allocation(
        &self,
        plan: &Plan,
        job: &Job,
        pending: &PendingPlacement<'_>,
        name_buffer: &mut String,
        node_name: SharedStr,
    ) -> Allocation {
        use std::fmt::Write as _;
        let PendingPlacement { batch, placement, group, .. } = pending;
        let nanos = self.now.unix_nanos();
        // The deployment may have been promoted since the plan was computed.
        let is_promoted = || {
            let deployment = self.state.deployment(placement.deployment_id);
            deployment.and_then(|found| found.task_groups.get(group)).is_some_and(|group| group.promoted)
        };
        let canary = placement.canary && placement.deployment_id.is_some() && !is_promoted();
        let mut preempted = placement.preempted.clone();
        preempted.shrink_to_fit();
        name_buffer.clear();
        // Writing to a string does not fail.
        let _ = write!(name_buffer, "{}.{}[{}]", job.id, group, placement.index);
        // Every field is listed, because `..Default::default()` would allocate strings and resources only to drop them.
        Allocation {
            alloc_modify_index: self.index,
            alloc_states: Vec::new(),
            allocated_resources: placement.resources.as_ref().unwrap_or(&batch.resources).clone(),
            client_description: SharedStr::default(),
            client_status: ClientStatus::Pending,
            create_index: self.index,
            create_time: nanos,
            deployment_id: placement.deployment_id,
            deployment_status: canary
                .then(|| AllocDeploymentStatus { canary: true, ..AllocDeploymentStatus::default() }),
            desired_description: SharedStr::default(),
            desired_status: DesiredStatus::Run,
            desired_transition: DesiredTransition::default(),
            eval_id: plan.eval_id,
            followup_eval_id: EvaluationId::NONE,
            id: placement.id,
            job_create_index: job.create_index,
            job_id: job.id.clone(),
            job_version: batch.job_version.unwrap_or(job.version),
            metrics: placement.metrics.as_ref().or(batch.metrics.as_ref()).cloned(),
            modify_index: self.index,
            modify_time: nanos,
            name: SharedStr::from(name_buffer.as_str()),
            namespace: job.namespace.clone(),
            network_status: None,
            next_allocation: AllocationId::NONE,
            node_id: placement.node_id,
            node_name,
            preempted_allocations: preempted,
            preempted_by_allocation: AllocationId::NONE,
            previous_allocation: placement.previous,
            reschedule_tracker: placement.reschedule_tracker.clone(),
            task_group: group.clone(),
            task_states: SmallMap::new(),
        }
    }

    /// Counts the placements in their deployments. The first ones start the progress deadline.
    fn add_to_deployments(&mut self, placed: &[&PendingPlacement<'_>]) {
        let mut by_group: BTreeMap<(DeploymentId, &SharedStr), DeploymentAdditions> = BTreeMap::new();
        for pending in placed.iter().filter(|pending| pending.placement.deployment_id.is_some()) {
            let additions = by_group.entry((pending.placement.deployment_id, &pending.group)).or_default();
            additions.count += 1;
            if pending.placement.canary {
                additions.canaries.push(pending.placement.id);
            }
        }
        let now = self.now;
        for ((id, group), DeploymentAdditions { count, canaries }) in by_group {
            self.emit_event(EventKind::PlanResult, EventSubject::Deployment(id));
            self.modify_deployment(id, |deployment| {
                let Some(group_state) = deployment.task_groups.get_mut(group) else { return };
                group_state.placed_allocs = group_state.placed_allocs.saturating_add(count);
                group_state.placed_canaries.extend(canaries);
                if group_state.progress_deadline.as_nanos() > 0 && group_state.require_progress_by.unix_nanos() == 0 {
                    group_state.require_progress_by = now.plus(group_state.progress_deadline);
                }
            });
        }
    }
}
