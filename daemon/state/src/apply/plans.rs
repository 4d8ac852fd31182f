//! Rechecks plans against the current state, and commits the parts that are still valid.
//!
//! This is the final safety check, because a scheduler may have seen an older state or its leader may have been
//! deposed. Invalid parts are dropped per node (per plan if it is all-at-once), identically on every server, and the
//! scheduler retries.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{
    Allocation, AllocationId, AllocationPreemption, AllocationStop, Eligibility, InPlaceUpdate, Job, Node, NodeId,
    NodeStatus, Placement, Plan, PlanResult,
};

use super::Applier;
use super::placements::PendingPlacement;
use crate::command::{CommandSet, PlanResults};
use crate::key::JobKey;
use crate::response::Response;
use crate::usage::Footprint;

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
    wanted: Vec<usize>,
    in_place: Vec<(&'p InPlaceUpdate, Option<Footprint>)>,
    /// Allocations whose resources the plan frees.
    released: BTreeSet<AllocationId>,
}

/// Whether a node accepts new allocations.
pub(crate) fn takes_allocations(node: &Node) -> bool {
    node.status == NodeStatus::Ready
        && node.scheduling_eligibility == Eligibility::Eligible
        && node.drain_strategy.is_none()
}

impl Applier<'_> {
    pub(crate) fn plan_results(&mut self, command: PlanResults) -> Response {
        let results = command.plans.iter().map(|plan| self.plan(plan)).collect();
        self.evaluations(command.evaluations);
        Response::Plans(results)
    }

    fn validity(&self, key: &JobKey, plan: &Plan) -> PlanValidity {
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

    fn plan(&mut self, plan: &Plan) -> PlanResult {
        let key = JobKey::new(&plan.namespace, &plan.job_id);
        let mut result = PlanResult { index: self.index, ..PlanResult::default() };
        let job = match self.validity(&key, plan) {
            PlanValidity::Current(job) => Some(job),
            PlanValidity::Stopped => None,
            PlanValidity::Stale => {
                result.rejected = placements(plan).map(|placement| placement.id).collect();
                result.refresh_index = self.index;
                return result;
            }
        };
        let wanted = self.wanted(plan, job.as_deref(), &mut result.rejected);
        let (mut stops, mut preemptions) = self.valid_stops(&key, plan);
        if job.is_none() {
            // No placement remains that could use the preempted resources.
            preemptions.clear();
        }
        let mut parts = self.parts(&key, plan, job.as_deref(), &wanted, &stops, &preemptions);
        let mut rejected = BTreeSet::new();
        for (node, part) in &mut parts {
            if !self.node_plan_fits(job.as_deref(), *node, part, &wanted) {
                part.released.extend(self.stopping_with_same_name(&key, *node, part, &wanted));
                rejected.insert(*node);
            }
        }
        // Usually nothing is rejected, and this loop does not run.
        while !rejected.is_empty() {
            rejected = parts
                .iter()
                .filter(|(node, part)| !self.node_plan_fits(job.as_deref(), **node, part, &wanted))
                .map(|(node, _)| *node)
                .collect();
            if !self.keep_replaced(&wanted, &rejected, &mut stops, &mut parts) {
                break;
            }
        }
        let nothing = plan.all_at_once && !(rejected.is_empty() && result.rejected.is_empty());
        if nothing {
            result.rejected.extend(wanted.iter().map(|wanted| wanted.placement.id));
        } else {
            self.commit(plan, &key, job.as_deref(), &wanted, &stops, &preemptions, &parts, &rejected, &mut result);
        }
        result.rejected_nodes = rejected.into_iter().collect();
        if !result.rejected.is_empty() || !result.rejected_nodes.is_empty() {
            result.refresh_index = self.index;
        }
        result
    }

    /// Returns the well-formed placements, and rejects the others.
    fn wanted<'p>(
        &self,
        plan: &'p Plan,
        job: Option<&Job>,
        rejected: &mut Vec<AllocationId>,
    ) -> Vec<PendingPlacement<'p>> {
        let mut wanted: Vec<PendingPlacement<'p>> = Vec::new();
        for batch in &plan.placements {
            let earlier = job.zip(batch.job_version).and_then(|(job, version)| {
                self.state.record(&job.namespace, &job.id)?.version_of(job.create_index, version).cloned()
            });
            let placed = if batch.job_version.is_some() { earlier.as_deref() } else { job };
            let group = placed.and_then(|job| job.group(&batch.task_group));
            let common = group.map(|group| Arc::new(Footprint::of_group(&batch.resources, group)));
            for placement in &batch.placements {
                let (Some(group), Some(common), true) = (group, &common, placement.id.is_some()) else {
                    rejected.push(placement.id);
                    continue;
                };
                let holds = match &placement.resources {
                    Some(own) => Arc::new(Footprint::of_group(own, group)),
                    None => common.clone(),
                };
                wanted.push(PendingPlacement {
                    batch,
                    placement,
                    group: group.name.clone(),
                    holds,
                    earlier: earlier.clone(),
                });
            }
        }
        // Tables are cheaper to read and write in key order. The sort is stable, so plan order decides between
        // duplicate IDs.
        wanted.sort_by_key(|wanted| wanted.placement.id);
        let mut before = AllocationId::NONE;
        wanted.retain(|wanted| {
            let id = wanted.placement.id;
            let again = before == id || self.state.allocations.contains_key(&id);
            before = id;
            if again {
                rejected.push(id);
            }
            !again
        });
        wanted
    }

    /// The plan's stops of this job's allocations and its preemptions of any live ones, without duplicates.
    fn valid_stops<'p>(
        &self,
        key: &JobKey,
        plan: &'p Plan,
    ) -> (BTreeMap<AllocationId, &'p AllocationStop>, BTreeMap<AllocationId, &'p AllocationPreemption>) {
        let ours = |allocation: &Arc<Allocation>| allocation.job_id == key.id && allocation.namespace == key.namespace;
        let stops = plan
            .stops
            .iter()
            .filter(|stop| self.state.allocations.get(&stop.id).is_some_and(ours))
            .map(|stop| (stop.id, stop))
            .collect();
        let preemptions = plan
            .preemptions
            .iter()
            .filter(|preemption| self.state.allocations.get(&preemption.id).is_some_and(|live| is_active(live)))
            .map(|preemption| (preemption.id, preemption))
            .collect();
        (stops, preemptions)
    }

    fn parts<'p>(
        &self,
        key: &JobKey,
        plan: &'p Plan,
        job: Option<&Job>,
        wanted: &[PendingPlacement<'_>],
        stops: &BTreeMap<AllocationId, &AllocationStop>,
        preemptions: &BTreeMap<AllocationId, &AllocationPreemption>,
    ) -> BTreeMap<NodeId, NodePlan<'p>> {
        let mut parts: BTreeMap<NodeId, NodePlan<'p>> = BTreeMap::new();
        for (at, wanted) in wanted.iter().enumerate() {
            parts.entry(wanted.placement.node_id).or_default().wanted.push(at);
        }
        let stopping = stops.values().filter(|stop| stop.desired_status.is_terminal()).map(|stop| stop.id);
        for id in stopping.chain(preemptions.keys().copied()) {
            let Some(allocation) = self.state.allocations.get(&id) else { continue };
            // An allocation that is already stopping frees its resources only when its client finishes it.
            if is_active(allocation) {
                parts.entry(allocation.node_id).or_default().released.insert(id);
            }
        }
        let Some(job) = job else { return parts };
        let mut seen = BTreeSet::new();
        for update in &plan.in_place {
            let Some(allocation) = self.state.allocations.get(&update.id) else { continue };
            let ours = allocation.job_id == key.id && allocation.namespace == key.namespace;
            let group = job.group(&allocation.task_group);
            let going = stops.contains_key(&update.id) || preemptions.contains_key(&update.id);
            let (Some(group), true) = (group, ours && !going && is_active(allocation)) else { continue };
            if seen.insert(update.id) {
                let holds = update.resources.as_ref().map(|resources| Footprint::of_group(resources, group));
                parts.entry(allocation.node_id).or_default().in_place.push((update, holds));
            }
        }
        parts
    }

    /// The stopping allocations that have the same names as the placements. Clients start the new ones once these have
    /// stopped.
    fn stopping_with_same_name(
        &self,
        key: &JobKey,
        node: NodeId,
        part: &NodePlan<'_>,
        wanted: &[PendingPlacement<'_>],
    ) -> Vec<AllocationId> {
        let names: BTreeSet<String> = part
            .wanted
            .iter()
            .filter_map(|at| wanted.get(*at))
            .map(|one| format!("{}.{}[{}]", key.id, one.group, one.placement.index))
            .collect();
        self.state
            .allocations_by_node(node)
            .filter(|found| found.job_id == key.id && found.namespace == key.namespace)
            .filter(|found| found.desired_status.is_terminal() && self.state.holds_resources(found))
            .filter(|found| names.contains(&*found.name))
            .map(|found| found.id)
            .collect()
    }

    /// Cancels the stops of allocations whose successors were rejected, so that they keep serving and keep their disks.
    /// Returns whether other placements had counted on their resources.
    fn keep_replaced(
        &self,
        wanted: &[PendingPlacement<'_>],
        rejected: &BTreeSet<NodeId>,
        stops: &mut BTreeMap<AllocationId, &AllocationStop>,
        parts: &mut BTreeMap<NodeId, NodePlan<'_>>,
    ) -> bool {
        let mut counted_on = false;
        for one in wanted.iter().filter(|one| rejected.contains(&one.placement.node_id)) {
            let previous = one.placement.previous;
            // A lost allocation is lost whether or not it has a successor.
            if stops.get(&previous).is_none_or(|stop| stop.client_status.is_some()) {
                continue;
            }
            stops.remove(&previous);
            let node = self.state.allocations.get(&previous).map(|found| found.node_id);
            if let Some(part) = node.and_then(|node| parts.get_mut(&node)) {
                counted_on |= part.released.remove(&previous);
            }
        }
        counted_on
    }

    /// Whether a node's part of the plan fits on that node.
    fn node_plan_fits(
        &self,
        job: Option<&Job>,
        node: NodeId,
        part: &NodePlan<'_>,
        wanted: &[PendingPlacement<'_>],
    ) -> bool {
        let resized = part.in_place.iter().any(|(_, holds)| holds.is_some());
        if part.wanted.is_empty() && !resized {
            return true;
        }
        let Some(record) = self.state.nodes.get(&node) else { return false };
        // Servers of the first command set do not know host volumes, and must reach the same result.
        if let Some(job) = job.filter(|_| self.state.command_set >= CommandSet::SECOND) {
            let placements = part.wanted.iter().filter_map(|at| wanted.get(*at));
            if !self.host_volumes_admit(job, node, placements, &part.released) {
                return false;
            }
        }
        if !part.wanted.is_empty() && !takes_allocations(&record.node) {
            return false;
        }
        if let ([only], true, true) = (part.wanted.as_slice(), part.released.is_empty(), part.in_place.is_empty()) {
            return wanted.get(*only).is_some_and(|one| record.usage.fits(&record.capacity, &one.holds).is_ok());
        }
        let mut usage = record.usage.clone();
        for id in &part.released {
            if let Some(allocation) = self.state.allocations.get(id)
                && self.state.holds_resources(allocation)
            {
                usage.subtract(&Footprint::of(&allocation.allocated_resources));
            }
        }
        for (update, holds) in &part.in_place {
            let (Some(holds), Some(allocation)) = (holds, self.state.allocations.get(&update.id)) else { continue };
            let held = Footprint::of(&allocation.allocated_resources);
            if !self.state.holds_resources(allocation) || Footprint::same(&held, holds) {
                continue;
            }
            usage.subtract(&held);
            if usage.fits(&record.capacity, holds).is_err() {
                return false;
            }
            usage.add(holds);
        }
        part.wanted.iter().filter_map(|at| wanted.get(*at)).all(|one| {
            let fits = usage.fits(&record.capacity, &one.holds).is_ok();
            usage.add(&one.holds);
            fits
        })
    }

    #[expect(clippy::too_many_arguments, reason = "the only caller destructures one plan into these")]
    fn commit(
        &mut self,
        plan: &Plan,
        key: &JobKey,
        job: Option<&Job>,
        wanted: &[PendingPlacement<'_>],
        stops: &BTreeMap<AllocationId, &AllocationStop>,
        preemptions: &BTreeMap<AllocationId, &AllocationPreemption>,
        parts: &BTreeMap<NodeId, NodePlan<'_>>,
        rejected: &BTreeSet<NodeId>,
        result: &mut PlanResult,
    ) {
        let mut changed = false;
        let node_of = |applier: &Self, id: &AllocationId| applier.state.allocations.get(id).map(|found| found.node_id);
        if let (Some(deployment), true) = (&plan.deployment, job.is_some()) {
            self.put_deployment(deployment.clone());
        }
        // `keep_replaced` has already removed the stops whose successors were rejected. The rest apply even on nodes
        // where nothing new fits, because the successor may be on another node.
        for stop in stops.values() {
            self.stop(stop);
            changed = true;
        }
        for (id, preemption) in preemptions {
            if node_of(self, id).is_some_and(|node| !rejected.contains(&node)) {
                self.preempt(preemption);
                changed = true;
            }
        }
        for (node, part) in parts {
            if rejected.contains(node) {
                continue;
            }
            // Clients start a successor only after its predecessors have stopped, so their resources can be assigned to
            // it now.
            let resized = part.in_place.iter().any(|(_, holds)| holds.is_some());
            if !part.wanted.is_empty() || resized {
                part.released.iter().for_each(|id| self.release(*id));
            }
            if let Some(job) = job {
                for (update, holds) in &part.in_place {
                    self.update_in_place(update, holds.as_ref(), job, plan.eval_id);
                    changed = true;
                }
            }
        }
        if let Some(job) = job {
            let (dropped, placed): (Vec<_>, Vec<_>) =
                wanted.iter().partition(|one| rejected.contains(&one.placement.node_id));
            result.rejected.extend(dropped.iter().map(|one| one.placement.id));
            result.placed = placed.len() as u64;
            changed |= !placed.is_empty();
            self.place_all(plan, key, job, &placed);
        }
        for update in &plan.deployment_updates {
            self.update_deployment(update);
        }
        if changed {
            let index = self.index;
            self.record_mut(key).last_plan_index = index;
            self.touch(key);
        }
    }
}

/// Whether neither the desired status nor the client status is terminal.
fn is_active(allocation: &Allocation) -> bool {
    super::allocations::is_live(allocation)
}

fn placements(plan: &Plan) -> impl Iterator<Item = &Placement> {
    plan.placements.iter().flat_map(|batch| &batch.placements)
}
