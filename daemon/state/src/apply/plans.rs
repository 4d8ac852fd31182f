//! Rechecks plans against the current state, and commits the parts that are still valid.
//!
//! This is the final safety check, because a scheduler may have seen an older state or its leader may have been
//! deposed. Invalid parts are dropped per node (per plan if it is all-at-once), identically on every server, and the
//! scheduler retries.
//!
//! A footprint is the resources that one allocation holds. A command set is the set of Raft commands that one release
//! can apply; see `command/set.rs`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{
    Allocation, AllocationId, AllocationPreemption, AllocationStop, Eligibility, InPlaceUpdate, Job, Node, NodeId,
    NodeStatus, Placement, Plan, PlanResult,
};

use super::Applier;
use super::placements::PendingPlacement;
use crate::command::{CommandSet, PlanResults};
use crate::key::NamespacedKey;
use crate::response::Response;
use crate::usage::ComparableResources;

/// Whether a plan still matches its job.
enum PlanValidity {
    /// The job is as the scheduler saw it.
    Current(Arc<Job>),
    /// The job is stopped or purged, so the plan may stop allocations but not place any.
    Stopped,
    /// The job or its allocations have changed, so the whole plan is invalid.
    Stale,
}

/// The part of a plan that concerns one node.
#[derive(Default)]
struct NodePlan<'p> {
    placement_indexes: Vec<usize>,
    in_place: Vec<(&'p InPlaceUpdate, Option<ComparableResources>)>,
    /// Allocations whose resources the plan frees.
    released: BTreeSet<AllocationId>,
}

/// Whether a node accepts new allocations.
pub(crate) fn accepts_allocations(node: &Node) -> bool {
    node.status == NodeStatus::Ready
        && node.scheduling_eligibility == Eligibility::Eligible
        && node.drain_strategy.is_none()
}

impl Applier<'_> {
    pub(crate) fn plan_results(&mut self, command: PlanResults) -> Response {
        let results = command.plans.iter().map(|plan| self.apply_plan(plan)).collect();
        self.upsert_evaluations(command.evaluations);
        Response::Plans(results)
    }

    fn check_plan_validity(&self, key: &NamespacedKey, plan: &Plan) -> PlanValidity {
        let Some(record) = self.state.jobs.get(key) else { return PlanValidity::Stopped };
        if plan.snapshot_index > 0 && plan.snapshot_index < record.last_plan_index {
            return PlanValidity::Stale;
        }
        match &record.job {
            None => PlanValidity::Stopped,
            Some(job) if job.create_index != plan.job_create_index || job.version != plan.job_version => {
                PlanValidity::Stale
            }
            Some(job) if job.stop => PlanValidity::Stopped,
            Some(job) => PlanValidity::Current(job.clone()),
        }
    }

    fn apply_plan(&mut self, plan: &Plan) -> PlanResult {
        let key = NamespacedKey::new(&plan.namespace, &plan.job_id);
        let mut result = PlanResult { index: self.index, ..PlanResult::default() };
        let job = match self.check_plan_validity(&key, plan) {
            PlanValidity::Current(job) => Some(job),
            PlanValidity::Stopped => None,
            PlanValidity::Stale => {
                result.rejected = all_placements(plan).map(|placement| placement.id).collect();
                result.refresh_index = self.index;
                return result;
            }
        };
        let pending = self.pending_placements(plan, job.as_deref(), &mut result.rejected);
        let (mut stops, mut preemptions) = self.valid_stops(&key, plan);
        if job.is_none() {
            // No placement remains that could use the preempted resources.
            preemptions.clear();
        }
        let mut node_plans = self.split_by_node(&key, plan, job.as_deref(), &pending, &stops, &preemptions);
        let mut rejected_nodes = BTreeSet::new();
        for (node, node_plan) in &mut node_plans {
            if !self.node_plan_fits(job.as_deref(), *node, node_plan, &pending) {
                node_plan.released.extend(self.stopping_with_same_name(&key, *node, node_plan, &pending));
                rejected_nodes.insert(*node);
            }
        }
        // Usually nothing is rejected, and this loop does not run.
        while !rejected_nodes.is_empty() {
            rejected_nodes = node_plans
                .iter()
                .filter(|(node, node_plan)| !self.node_plan_fits(job.as_deref(), **node, node_plan, &pending))
                .map(|(node, _)| *node)
                .collect();
            if !self.cancel_stops_for_rejected(&pending, &rejected_nodes, &mut stops, &mut node_plans) {
                break;
            }
        }
        let reject_all = plan.all_at_once && !(rejected_nodes.is_empty() && result.rejected.is_empty());
        if reject_all {
            result.rejected.extend(pending.iter().map(|entry| entry.placement.id));
        } else {
            self.commit_plan(
                plan,
                &key,
                job.as_deref(),
                &pending,
                &stops,
                &preemptions,
                &node_plans,
                &rejected_nodes,
                &mut result,
            );
        }
        result.rejected_nodes = rejected_nodes.into_iter().collect();
        if !result.rejected.is_empty() || !result.rejected_nodes.is_empty() {
            result.refresh_index = self.index;
        }
        result
    }

    /// Returns the well-formed placements, and rejects the others.
    fn pending_placements<'p>(
        &self,
        plan: &'p Plan,
        job: Option<&Job>,
        rejected: &mut Vec<AllocationId>,
    ) -> Vec<PendingPlacement<'p>> {
        let mut pending: Vec<PendingPlacement<'p>> = Vec::new();
        for batch in &plan.placements {
            let older_job = job.zip(batch.job_version).and_then(|(job, version)| {
                self.state.job_record(&job.namespace, &job.id)?.find_version(job.create_index, version).cloned()
            });
            let target_job = if batch.job_version.is_some() { older_job.as_deref() } else { job };
            let group = target_job.and_then(|job| job.group(&batch.task_group));
            let batch_footprint = group.map(|group| Arc::new(ComparableResources::for_group(&batch.resources, group)));
            for placement in &batch.placements {
                let (Some(group), Some(batch_footprint), true) = (group, &batch_footprint, placement.id.is_some())
                else {
                    rejected.push(placement.id);
                    continue;
                };
                let footprint = match &placement.resources {
                    Some(resources) => Arc::new(ComparableResources::for_group(resources, group)),
                    None => batch_footprint.clone(),
                };
                pending.push(PendingPlacement {
                    batch,
                    placement,
                    group: group.name.clone(),
                    footprint,
                    older_job: older_job.clone(),
                });
            }
        }
        // Tables are cheaper to read and write in key order. The sort is stable, so plan order decides between
        // duplicate IDs.
        pending.sort_by_key(|entry| entry.placement.id);
        let mut previous_id = AllocationId::NONE;
        pending.retain(|entry| {
            let id = entry.placement.id;
            let is_duplicate = previous_id == id || self.state.allocations.contains_key(&id);
            previous_id = id;
            if is_duplicate {
                rejected.push(id);
            }
            !is_duplicate
        });
        pending
    }

    /// The plan's stops of this job's allocations and its preemptions of any live ones, without duplicates.
    fn valid_stops<'p>(
        &self,
        key: &NamespacedKey,
        plan: &'p Plan,
    ) -> (BTreeMap<AllocationId, &'p AllocationStop>, BTreeMap<AllocationId, &'p AllocationPreemption>) {
        let belongs_to_job =
            |allocation: &Arc<Allocation>| allocation.job_id == key.id && allocation.namespace == key.namespace;
        let stops = plan
            .stops
            .iter()
            .filter(|stop| self.state.allocations.get(&stop.id).is_some_and(belongs_to_job))
            .map(|stop| (stop.id, stop))
            .collect();
        let preemptions = plan
            .preemptions
            .iter()
            .filter(|preemption| self.state.allocations.get(&preemption.id).is_some_and(|found| is_active(found)))
            .map(|preemption| (preemption.id, preemption))
            .collect();
        (stops, preemptions)
    }

    fn split_by_node<'p>(
        &self,
        key: &NamespacedKey,
        plan: &'p Plan,
        job: Option<&Job>,
        pending: &[PendingPlacement<'_>],
        stops: &BTreeMap<AllocationId, &AllocationStop>,
        preemptions: &BTreeMap<AllocationId, &AllocationPreemption>,
    ) -> BTreeMap<NodeId, NodePlan<'p>> {
        let mut node_plans: BTreeMap<NodeId, NodePlan<'p>> = BTreeMap::new();
        for (position, entry) in pending.iter().enumerate() {
            node_plans.entry(entry.placement.node_id).or_default().placement_indexes.push(position);
        }
        let stopping = stops.values().filter(|stop| stop.desired_status.is_terminal()).map(|stop| stop.id);
        for id in stopping.chain(preemptions.keys().copied()) {
            let Some(allocation) = self.state.allocations.get(&id) else { continue };
            // An allocation that is already stopping frees its resources only when its client reports it terminal.
            if is_active(allocation) {
                node_plans.entry(allocation.node_id).or_default().released.insert(id);
            }
        }
        let Some(job) = job else { return node_plans };
        let mut seen = BTreeSet::new();
        for update in &plan.in_place {
            let Some(allocation) = self.state.allocations.get(&update.id) else { continue };
            let belongs_to_job = allocation.job_id == key.id && allocation.namespace == key.namespace;
            let group = job.group(&allocation.task_group);
            let is_stopping = stops.contains_key(&update.id) || preemptions.contains_key(&update.id);
            let (Some(group), true) = (group, belongs_to_job && !is_stopping && is_active(allocation)) else {
                continue;
            };
            if seen.insert(update.id) {
                let footprint =
                    update.resources.as_ref().map(|resources| ComparableResources::for_group(resources, group));
                node_plans.entry(allocation.node_id).or_default().in_place.push((update, footprint));
            }
        }
        node_plans
    }

    /// The stopping allocations that have the same names as the placements. Clients start the new ones once these have
    /// stopped.
    fn stopping_with_same_name(
        &self,
        key: &NamespacedKey,
        node: NodeId,
        node_plan: &NodePlan<'_>,
        pending: &[PendingPlacement<'_>],
    ) -> Vec<AllocationId> {
        let names: BTreeSet<String> = node_plan
            .placement_indexes
            .iter()
            .filter_map(|position| pending.get(*position))
            .map(|entry| format!("{}.{}[{}]", key.id, entry.group, entry.placement.index))
            .collect();
        self.state
            .allocations_by_node(node)
            .filter(|allocation| allocation.job_id == key.id && allocation.namespace == key.namespace)
            .filter(|allocation| allocation.desired_status.is_terminal() && self.state.holds_resources(allocation))
            .filter(|allocation| names.contains(&*allocation.name))
            .map(|allocation| allocation.id)
            .collect()
    }

    /// Cancels the stops of allocations whose successors were rejected, so that they keep serving and keep their disks.
    /// Returns whether that took back resources that the plan had released, so that other placements must be rechecked.
    fn cancel_stops_for_rejected(
        &self,
        pending: &[PendingPlacement<'_>],
        rejected_nodes: &BTreeSet<NodeId>,
        stops: &mut BTreeMap<AllocationId, &AllocationStop>,
        node_plans: &mut BTreeMap<NodeId, NodePlan<'_>>,
    ) -> bool {
        let mut resources_reclaimed = false;
        for entry in pending.iter().filter(|entry| rejected_nodes.contains(&entry.placement.node_id)) {
            let previous = entry.placement.previous;
            // A lost allocation is lost whether or not it has a successor.
            if stops.get(&previous).is_none_or(|stop| stop.client_status.is_some()) {
                continue;
            }
            stops.remove(&previous);
            let node = self.state.allocations.get(&previous).map(|found| found.node_id);
            if let Some(node_plan) = node.and_then(|node| node_plans.get_mut(&node)) {
                resources_reclaimed |= node_plan.released.remove(&previous);
            }
        }
        resources_reclaimed
    }

    /// Whether a node's part of the plan fits on that node.
    fn node_plan_fits(
        &self,
        job: Option<&Job>,
        node: NodeId,
        node_plan: &NodePlan<'_>,
        pending: &[PendingPlacement<'_>],
    ) -> bool {
        let resized = node_plan.in_place.iter().any(|(_, footprint)| footprint.is_some());
        if node_plan.placement_indexes.is_empty() && !resized {
            return true;
        }
        let Some(record) = self.state.nodes.get(&node) else { return false };
        // Servers of the first command set do not support host volumes, and every server must reach the same result.
        if let Some(job) = job.filter(|_| self.state.command_set >= CommandSet::SECOND) {
            let placements = node_plan.placement_indexes.iter().filter_map(|position| pending.get(*position));
            if !self.host_volumes_allow(job, node, placements, &node_plan.released) {
                return false;
            }
        }
        if !node_plan.placement_indexes.is_empty() && !accepts_allocations(&record.node) {
            return false;
        }
        if let ([only_position], true, true) =
            (node_plan.placement_indexes.as_slice(), node_plan.released.is_empty(), node_plan.in_place.is_empty())
        {
            return pending
                .get(*only_position)
                .is_some_and(|entry| record.usage.check_fit(&record.capacity, &entry.footprint).is_ok());
        }
        let mut usage = record.usage.clone();
        for id in &node_plan.released {
            if let Some(allocation) = self.state.allocations.get(id)
                && self.state.holds_resources(allocation)
            {
                usage.subtract(&ComparableResources::from_resources(&allocation.allocated_resources));
            }
        }
        for (update, footprint) in &node_plan.in_place {
            let (Some(footprint), Some(allocation)) = (footprint, self.state.allocations.get(&update.id)) else {
                continue;
            };
            let current_footprint = ComparableResources::from_resources(&allocation.allocated_resources);
            if !self.state.holds_resources(allocation)
                || ComparableResources::same_resources(&current_footprint, footprint)
            {
                continue;
            }
            usage.subtract(&current_footprint);
            if usage.check_fit(&record.capacity, footprint).is_err() {
                return false;
            }
            usage.add(footprint);
        }
        node_plan.placement_indexes.iter().filter_map(|position| pending.get(*position)).all(|entry| {
            let fits = usage.check_fit(&record.capacity, &entry.footprint).is_ok();
            usage.add(&entry.footprint);
            fits
        })
    }

    #[expect(clippy::too_many_arguments, reason = "the only caller destructures one plan into these")]
    fn commit_plan(
        &mut self,
        plan: &Plan,
        key: &NamespacedKey,
        job: Option<&Job>,
        pending: &[PendingPlacement<'_>],
        stops: &BTreeMap<AllocationId, &AllocationStop>,
        preemptions: &BTreeMap<AllocationId, &AllocationPreemption>,
        node_plans: &BTreeMap<NodeId, NodePlan<'_>>,
        rejected_nodes: &BTreeSet<NodeId>,
        result: &mut PlanResult,
    ) {
        let mut changed = false;
        let node_of = |applier: &Self, id: &AllocationId| applier.state.allocations.get(id).map(|found| found.node_id);
        if let (Some(deployment), true) = (&plan.deployment, job.is_some()) {
            self.put_deployment(deployment.clone());
        }
        // `cancel_stops_for_rejected` has already removed the stops whose successors were rejected. The rest apply even
        // on nodes where nothing new fits, because the successor may be on another node.
        for stop in stops.values() {
            self.stop_allocation(stop);
            changed = true;
        }
        for (id, preemption) in preemptions {
            if node_of(self, id).is_some_and(|node| !rejected_nodes.contains(&node)) {
                self.preempt_allocation(preemption);
                changed = true;
            }
        }
        for (node, node_plan) in node_plans {
            if rejected_nodes.contains(node) {
                continue;
            }
            // Clients start a successor only after its predecessors have stopped, so their resources can be assigned to
            // it now.
            let resized = node_plan.in_place.iter().any(|(_, footprint)| footprint.is_some());
            if !node_plan.placement_indexes.is_empty() || resized {
                node_plan.released.iter().for_each(|id| self.release_resources(*id));
            }
            if let Some(job) = job {
                for (update, footprint) in &node_plan.in_place {
                    self.update_in_place(update, footprint.as_ref(), job, plan.eval_id);
                    changed = true;
                }
            }
        }
        if let Some(job) = job {
            let (dropped, placed): (Vec<_>, Vec<_>) =
                pending.iter().partition(|entry| rejected_nodes.contains(&entry.placement.node_id));
            result.rejected.extend(dropped.iter().map(|entry| entry.placement.id));
            result.placed = placed.len() as u64;
            changed |= !placed.is_empty();
            self.place_all(plan, key, job, &placed);
        }
        for update in &plan.deployment_updates {
            self.update_deployment_status(update);
        }
        if changed {
            let index = self.index;
            self.job_record_mut(key).last_plan_index = index;
            self.mark_job_changed(key);
        }
    }
}

/// Whether neither the desired status nor the client status is terminal.
fn is_active(allocation: &Allocation) -> bool {
    super::allocations::is_live(allocation)
}

fn all_placements(plan: &Plan) -> impl Iterator<Item = &Placement> {
    plan.placements.iter().flat_map(|batch| &batch.placements)
}
