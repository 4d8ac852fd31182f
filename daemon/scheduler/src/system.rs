//! The scheduler for system and sysbatch jobs: one allocation of each group on every feasible node.
//!
//! It shares feasibility, scoring, updates and preemption with the generic scheduler. Each node is considered on its
//! own, so there is no ranking. A row is a node's index in the fleet, the scheduler's cached table of nodes. The
//! dependency check withholds the placements of groups whose `depends_on` is not met.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{
    Allocation, AllocationStop, ClientStatus, Deployment, DeploymentId, DeploymentStatus, DesiredStatus,
    DesiredUpdates, EvaluationId, EvaluationStatus, InPlaceUpdate, Job, JobType, NodeId, NodeStatus, Placement,
    PlacementBatch, TaskGroup, Time,
};
use nomadd_state::State;

use crate::ask::{Ask, Rule};
use crate::dependencies::DependencyCheck;
use crate::evaluation::EvaluationReport;
use crate::feasible;
use crate::fleet::Fleet;
use crate::generic::{UpdateClassifier, allocations_by_group, new_deployment};
use crate::ids::Random;
use crate::placer::{NodeChoice, PlacementRequest, PlacementRun, Placer};
use crate::reconcile::canary::is_canary;
use crate::reconcile::classify::{self, is_expired, is_healthy, is_terminal, mark_stopped_as_lost, needs_reconnect};
use crate::reconcile::deployment::{self, update_strategy};
use crate::reconcile::names::allocation_name_index;
use crate::reconcile::{FollowUp, FollowUpKind, ReconcileContext, UpdateKind, reason, reconnect};
use crate::target::Target;
use crate::{Context, Outcome};

/// Processes an evaluation of a system or sysbatch job.
pub(crate) fn process(
    state: &State,
    fleet: &mut Fleet,
    report: &mut EvaluationReport<'_>,
    context: &Context,
) -> Outcome {
    let evaluation = report.evaluation;
    let job = state.job(&evaluation.namespace, &evaluation.job_id).cloned();
    let mut deployments = state.deployments_by_job(&evaluation.namespace, &evaluation.job_id).rev();
    let latest_deployment = deployments.next().map(|deployment| &**deployment);
    let (current, cancelled) = deployment::current_and_cancellation(job.as_deref(), latest_deployment);
    report.plan.deployment_updates.extend(cancelled.into_iter().chain(deployment::cancel_superseded(deployments)));
    let empty_job = Job::default();
    let mut ids = Random::new(context.seed, evaluation.id);
    let random = Random::new(context.seed ^ 0x5eed, evaluation.id);
    let mut placer = Placer::new(state, fleet, job.as_deref().unwrap_or(&empty_job), random);
    let node = |id: NodeId| state.node(id).cloned();
    let job_of = |allocation: &Allocation| state.job_for_allocation(allocation).cloned();
    let followup_of = |allocation: &Allocation| state.evaluation(allocation.followup_eval_id).cloned();
    let cx = ReconcileContext {
        job: job.as_deref(),
        is_batch_job: job.as_ref().is_some_and(|job| job.kind.is_batch()),
        now: context.now,
        evaluation: evaluation.id,
        deployment: current,
        latest_deployment,
        node_by_id: &node,
        job_for_allocation: &job_of,
        followup_of: &followup_of,
    };
    let blocked_at_index = (evaluation.status == EvaluationStatus::Blocked).then_some(evaluation.create_index);
    let mut planned_deployment = current.cloned();
    let mut complete = true;
    let dependency_check = &DependencyCheck::new(state, job.as_deref());
    for (name, mut allocations) in
        allocations_by_group(state, &evaluation.namespace, &evaluation.job_id, job.as_deref())
    {
        report.plan.stops.extend(mark_stopped_as_lost(&cx, &mut allocations));
        reconnect::keep_unknown_until_node_ready(&cx, &mut allocations);
        let group =
            job.as_deref().filter(|job| !job.stop).and_then(|job| job.group(&name)).filter(|group| group.count > 0);
        let mut partitioned = AllocationsByAction { blocked_at_index, ..AllocationsByAction::default() };
        let mut update_classifier = UpdateClassifier::new(state, job.as_deref(), &name);
        for allocation in allocations {
            partitioned.classify_allocation(&cx, &mut placer, &mut update_classifier, group, allocation);
        }
        partitioned.add_to_plan(report, &mut placer, &mut ids);
        let (Some(job), Some(group)) = (job.as_deref(), group) else {
            report.record_desired_updates(&name, &partitioned.desired_updates);
            continue;
        };
        let ask = Ask::new(job, group, state);
        let stopping = std::mem::take(&mut partitioned.stopping);
        let mut group_placer = SystemGroupPlacer {
            report,
            placer: &mut placer,
            ask: &ask,
            ids: &mut ids,
            deployment_id: None,
            stopping,
            dependency_check,
        };
        complete &= group_placer.run(&cx, partitioned, &mut planned_deployment, context);
    }
    if let Some(planned_deployment) =
        planned_deployment.as_mut().filter(|planned_deployment| complete && is_deployment_complete(planned_deployment))
    {
        match current {
            Some(_) => report.plan.deployment_updates.push(deployment::success_update(planned_deployment.id)),
            // No node can run any group, and no later evaluation would record that.
            None => {
                planned_deployment.status = DeploymentStatus::Successful;
                planned_deployment.status_description = deployment::status_description::SUCCESSFUL.to_owned();
            }
        }
    }
    // As for service jobs, every evaluation links to the newest deployment.
    if let Some((deployment, job)) = latest_deployment.zip(job.as_deref())
        && deployment.job_create_index == job.create_index
    {
        report.deployment_id = deployment.id;
    }
    if let Some(planned_deployment) = planned_deployment {
        report.deployment_id = planned_deployment.id;
        if current.is_none_or(|deployment| *deployment != planned_deployment) {
            report.plan.deployment = Some(planned_deployment);
        }
    }
    drop(placer);
    report.finish(state, &mut ids, context)
}

/// Whether a deployment is running and all its allocations are healthy.
fn is_deployment_complete(planned_deployment: &Deployment) -> bool {
    planned_deployment.status == DeploymentStatus::Running
        && planned_deployment.task_groups.keys().all(|name| deployment::is_healthy(planned_deployment, name))
}

/// The allocations of one group, partitioned by the action that they need.
#[derive(Default)]
struct AllocationsByAction {
    /// The index at which the evaluation was blocked on capacity, if it was.
    blocked_at_index: Option<u64>,
    /// The allocations that stay, by node.
    retained: BTreeMap<NodeId, Arc<Allocation>>,
    /// The terminal allocation on each node that a new one succeeds.
    predecessors: BTreeMap<NodeId, Arc<Allocation>>,
    /// The allocations on each node that are stopping but not yet terminal.
    stopping: BTreeMap<NodeId, Vec<Arc<Allocation>>>,
    destructive: Vec<Arc<Allocation>>,
    in_place: Vec<Arc<Allocation>>,
    stops: Vec<(Arc<Allocation>, &'static str, Option<ClientStatus>)>,
    to_mark_unknown: Vec<(Arc<Allocation>, Time)>,
    reconnected: Vec<Arc<Allocation>>,
    has_current_version: bool,
    desired_updates: DesiredUpdates,
}

impl AllocationsByAction {
    fn classify_allocation(
        &mut self,
        cx: &ReconcileContext<'_>,
        placer: &mut Placer<'_>,
        update_classifier: &mut UpdateClassifier<'_>,
        group: Option<&TaskGroup>,
        allocation: Arc<Allocation>,
    ) {
        self.has_current_version |= cx.runs_current_version(&allocation);
        let node = (cx.node_by_id)(allocation.node_id);
        let node_is_down = node.as_ref().is_none_or(|node| node.status == NodeStatus::Down);
        if is_terminal(&allocation) {
            if placer.state.holds_resources(&allocation) {
                self.stopping.entry(allocation.node_id).or_default().push(allocation.clone());
            }
            self.classify_terminal(cx, allocation);
            return;
        }
        if node_is_down {
            self.stops.push((allocation, reason::LOST, Some(ClientStatus::Lost)));
            return;
        }
        // A purged service job of the same name may have left several on one node. At most one has index 0.
        if group.is_none() || allocation_name_index(&allocation) != 0 {
            self.stops.push((allocation, reason::NOT_NEEDED, None));
            return;
        }
        if allocation.desired_transition.migrate == Some(true) {
            // If its node still accepts allocations, the successor is placed there immediately.
            self.record_predecessor(allocation.clone());
            self.stops.push((allocation, reason::TAINTED, None));
            return;
        }
        if node.as_ref().is_some_and(|node| node.status == NodeStatus::Disconnected) {
            self.classify_disconnected(cx, allocation);
            return;
        }
        // An ineligible node keeps its allocations. A node that has left the job's pool or datacenters does not.
        let ready = node.as_ref().filter(|node| crate::fleet::is_ready(node));
        if cx.job.zip(ready).is_some_and(|(job, node)| !feasible::is_in_pool_and_datacenters(job, node)) {
            self.stops.push((allocation, reason::NOT_NEEDED, None));
            return;
        }
        if needs_reconnect(&allocation) && allocation.client_status == ClientStatus::Running {
            self.desired_updates.reconnect += 1;
            self.reconnected.push(allocation.clone());
        }
        match if ready.is_some() { update_classifier.decide(placer, &allocation) } else { UpdateKind::Ignore } {
            UpdateKind::Ignore => {
                self.desired_updates.ignore += 1;
                self.retained.insert(allocation.node_id, allocation);
            }
            UpdateKind::InPlace => {
                self.desired_updates.in_place_update += 1;
                self.retained.insert(allocation.node_id, allocation.clone());
                self.in_place.push(allocation);
            }
            UpdateKind::Destructive => self.destructive.push(allocation),
        }
    }

    /// Handles a terminal allocation. A sysbatch job has finished on that node, even if servers had considered it lost;
    /// a system job must run again.
    fn classify_terminal(&mut self, cx: &ReconcileContext<'_>, allocation: Arc<Allocation>) {
        let stopped = allocation.desired_status.is_terminal();
        let failed = !stopped && allocation.client_status == ClientStatus::Failed;
        let ran = classify::has_completed(&allocation) || failed;
        // Its failure frees capacity, which unblocks the evaluation that waits for other nodes. Without this check,
        // that evaluation would restart it here in a loop.
        let failed_while_blocked = failed
            && allocation.next_allocation.is_none()
            && self.blocked_at_index.is_some_and(|index| allocation.create_index > index);
        if (cx.is_batch_job && ran || failed_while_blocked) && cx.runs_current_version(&allocation) {
            self.desired_updates.ignore += 1;
            self.retained.insert(allocation.node_id, allocation);
        } else if !stopped && allocation.next_allocation.is_none()
            || cx.job.is_some_and(|job| classify::awaits_successor(job, &allocation))
        {
            self.record_predecessor(allocation);
        }
    }

    /// Records the newest allocation of a node, whose ephemeral disk the successor inherits.
    fn record_predecessor(&mut self, allocation: Arc<Allocation>) {
        let last = self.predecessors.entry(allocation.node_id).or_insert_with(|| allocation.clone());
        if last.create_index < allocation.create_index {
            *last = allocation;
        }
    }

    fn classify_disconnected(&mut self, cx: &ReconcileContext<'_>, allocation: Arc<Allocation>) {
        let Some(lost_after) = cx.disconnect_rules(&allocation).lost_after else {
            self.stops.push((allocation, reason::LOST, Some(ClientStatus::Lost)));
            return;
        };
        match allocation.client_status {
            ClientStatus::Unknown if is_expired(cx, &allocation, lost_after) => {
                self.stops.push((allocation, reason::LOST, Some(ClientStatus::Lost)));
            }
            // This includes an allocation that a host shutdown stopped until the reboot, which must become lost if the
            // host never returns.
            ClientStatus::Running | ClientStatus::Pending => {
                self.desired_updates.disconnect += 1;
                self.retained.insert(allocation.node_id, allocation.clone());
                self.to_mark_unknown.push((allocation, cx.now.plus(lost_after)));
            }
            _ => {
                self.desired_updates.ignore += 1;
                self.retained.insert(allocation.node_id, allocation);
            }
        }
    }

    /// Adds the changes that need no placement to the plan.
    fn add_to_plan(&mut self, report: &mut EvaluationReport<'_>, placer: &mut Placer<'_>, ids: &mut Random) {
        self.desired_updates.stop += self.stops.len() as u64;
        for (allocation, description, client_status) in self.stops.drain(..) {
            placer.stop(&allocation);
            report.plan.stops.push(AllocationStop { client_status, ..new_allocation_stop(&allocation, description) });
        }
        for (allocation, due_at) in self.to_mark_unknown.drain(..) {
            let existing =
                report.follow_ups.iter().find(|follow_up| follow_up.due_at == due_at).map(|follow_up| follow_up.id);
            let id = existing.unwrap_or_else(|| {
                let id = EvaluationId(ids.next_id_bytes());
                report.follow_ups.push(FollowUp { id, due_at, kind: FollowUpKind::Disconnect });
                id
            });
            report.plan.stops.push(AllocationStop {
                desired_status: DesiredStatus::Run,
                client_status: Some(ClientStatus::Unknown),
                followup_eval_id: id,
                ..new_allocation_stop(&allocation, reason::UNKNOWN)
            });
        }
        for allocation in self.reconnected.drain(..) {
            report.plan.stops.push(AllocationStop {
                desired_status: DesiredStatus::Run,
                client_status: Some(ClientStatus::Running),
                ..new_allocation_stop(&allocation, "")
            });
        }
    }
}

fn new_allocation_stop(allocation: &Allocation, description: &str) -> AllocationStop {
    AllocationStop {
        id: allocation.id,
        desired_status: DesiredStatus::Stop,
        desired_description: description.into(),
        ..AllocationStop::default()
    }
}

/// Whether an allocation should stop because the new version excludes its node: either the old version would still fit
/// there, or an operator excluded the node with a new constraint or a change to its metadata.
fn is_excluded(ask: &Ask<'_>, state: &State, allocation: &Allocation) -> bool {
    let Some((job, node)) = state.job_for_allocation(allocation).zip(state.node(allocation.node_id)) else {
        return true;
    };
    let Some(group) = job.group(&allocation.task_group) else { return true };
    // A client that has yet to be upgraded keeps the old version until then.
    if !feasible::missing_features(ask, node).is_empty() && ask.rules().all(|rule| rule.matches(node)) {
        return false;
    }
    let old = Ask::new(job, group, state);
    let is_new = |rule: &Rule| !old.rules().any(|old_rule| old_rule.text == rule.text);
    // Attributes are fingerprinted by the agent, not set by an operator.
    let is_set_by_operator = |target: &Target| {
        matches!(target, Target::Meta(_) | Target::NodeClass | Target::NodePool | Target::Datacenter | Target::NodeName)
    };
    let excludes = |rule: &Rule| is_new(rule) || is_set_by_operator(&rule.left) || is_set_by_operator(&rule.right);
    feasible::check_class_and_node(&old, node).is_ok() || ask.rules().any(|rule| !rule.matches(node) && excludes(rule))
}

/// Places one group on all nodes.
struct SystemGroupPlacer<'a, 'b, 'c> {
    report: &'b mut EvaluationReport<'c>,
    placer: &'b mut Placer<'a>,
    ask: &'b Ask<'a>,
    ids: &'b mut Random,
    deployment_id: Option<DeploymentId>,
    /// By node, the stopping allocations that still hold the capacity that a new one needs.
    stopping: BTreeMap<NodeId, Vec<Arc<Allocation>>>,
    dependency_check: &'b DependencyCheck,
}

impl SystemGroupPlacer<'_, '_, '_> {
    /// Returns whether nothing is left to do.
    fn run(
        &mut self,
        cx: &ReconcileContext<'_>,
        mut partitioned: AllocationsByAction,
        planned_deployment: &mut Option<Deployment>,
        context: &Context,
    ) -> bool {
        let group = self.ask.group;
        let mut run = PlacementRun::new(self.placer, self.ask);
        let (mut to_update, infeasible): (Vec<_>, Vec<_>) =
            std::mem::take(&mut partitioned.destructive).into_iter().partition(|allocation| {
                self.placer.fleet.find(allocation.node_id).is_some_and(|row| run.is_feasible_if_empty(row))
            });
        // An update on a node that no longer fits just stops the allocation, unless the node itself changed. What it
        // lacks may return soon, such as a VPN's network, or the plugins that an agent reports shortly after it starts.
        let (state, ask) = (self.placer.state, self.ask);
        let (excluded, temporarily_unfit): (Vec<_>, Vec<_>) =
            infeasible.into_iter().partition(|allocation| is_excluded(ask, state, allocation));
        for allocation in &excluded {
            run.stop(self.placer, allocation);
            self.report.plan.stops.push(new_allocation_stop(allocation, reason::NOT_NEEDED));
        }
        partitioned.desired_updates.stop += excluded.len() as u64;
        partitioned.desired_updates.ignore += temporarily_unfit.len() as u64;
        let occupied = to_update.iter().chain(&excluded).chain(&temporarily_unfit);
        let occupied: Vec<NodeId> = occupied.map(|allocation| allocation.node_id).collect();
        let vacant_rows: Vec<u32> = (0..self.placer.fleet.len() as u32)
            .filter(|row| {
                let node = self.placer.fleet.node(*row);
                run.is_in_scope(*row)
                    && node.is_some_and(|node| {
                        !partitioned.retained.contains_key(&node.id) && !occupied.contains(&node.id)
                    })
            })
            .collect();
        let mut to_place: Vec<u32> = vacant_rows.iter().copied().filter(|row| run.is_feasible(*row)).collect();
        self.add_to_deployment(cx, &partitioned, to_update.len(), planned_deployment, context);
        let in_deployment = |existing: &&Arc<Allocation>| Some(existing.deployment_id) == self.deployment_id;
        let not_yet_healthy =
            partitioned.retained.values().filter(in_deployment).filter(|existing| !is_healthy(existing)).count();
        let updated_in_place = partitioned.in_place.len();
        for allocation in partitioned.in_place.drain(..) {
            let deployment_id = self.deployment_id.unwrap_or_default();
            self.report.plan.in_place.push(InPlaceUpdate {
                id: allocation.id,
                deployment_id,
                ..InPlaceUpdate::default()
            });
        }
        // A failed or paused deployment blocks replacements, but nodes without an allocation still get one.
        let is_blocked = deployment::blocks_progress(cx);
        let canaries = self.missing_canaries(&partitioned, to_update.len(), planned_deployment.as_mut());
        let mut remaining_updates = if is_blocked {
            0
        } else {
            canaries.unwrap_or_else(|| self.remaining_parallel_updates(cx, &partitioned, to_update.len()))
        };
        let mut withheld = 0;
        if !self.dependency_check.allows_placement(&group.name) {
            partitioned.desired_updates.place += to_place.len() as u64;
            partitioned.desired_updates.ignore += to_update.len() as u64;
            withheld = std::mem::take(&mut to_update).len() + std::mem::take(&mut to_place).len();
        }

        let mut batch = PlacementBatch {
            task_group: group.name.clone(),
            resources: self.ask.resources_template.clone(),
            ..PlacementBatch::default()
        };
        // A node that lacks something counts as exhausted, so the deployment does not wait for it and time out. It does
        // wait, indefinitely, for a group that is on no node at all, because that group's health is still unknown.
        let (mut exhausted, mut waiting) = (temporarily_unfit.len() as i64, 0);
        for allocation in &to_update {
            if remaining_updates == 0 {
                match self.fits_replacement(&mut run, allocation) {
                    true if is_blocked || self.deployment_id.is_some() => waiting += 1,
                    // Without a deployment nothing else triggers these updates. The exit of the allocations replaced
                    // now unblocks the evaluation.
                    _ => exhausted += 1,
                }
                continue;
            }
            partitioned.desired_updates.destructive_update += 1;
            partitioned.desired_updates.canary += u64::from(canaries.is_some());
            run.stop(self.placer, allocation);
            let row = self.placer.fleet.find(allocation.node_id);
            match row.and_then(|row| self.place(&mut run, row, Some(allocation))) {
                Some(placement) => {
                    remaining_updates -= 1;
                    self.report.plan.stops.push(new_allocation_stop(allocation, reason::UPDATING));
                    batch.placements.push(Placement { canary: canaries.is_some(), ..placement });
                }
                None => {
                    exhausted += 1;
                    run.undo_stop(self.placer, allocation);
                }
            }
        }
        partitioned.desired_updates.ignore += waiting as u64;
        for row in to_place {
            let previous = self.placer.fleet.node(row).and_then(|node| partitioned.predecessors.get(&node.id)).cloned();
            partitioned.desired_updates.place += 1;
            match self.place(&mut run, row, previous.as_ref()) {
                Some(placement) => batch.placements.push(placement),
                None => exhausted += 1,
            }
        }
        let changed = updated_in_place + batch.placements.len() + waiting + withheld;
        // Exhausted nodes are not counted, or the deployment would wait for them until it fails.
        let group_state = planned_deployment
            .as_mut()
            .and_then(|planned_deployment| planned_deployment.task_groups.get_mut(&group.name));
        if let Some(group_state) = group_state.filter(|_| self.deployment_id.is_some()) {
            // An allocation that was healthy and is gone stays counted as healthy.
            group_state.desired_total = group_state.healthy_allocs + (not_yet_healthy + changed) as i64;
        }
        let nothing_runs = batch.placements.is_empty() && partitioned.retained.is_empty() && withheld == 0;
        self.report.queued.insert(group.name.clone(), exhausted);
        self.dependency_check.record_blocked(self.report, &group.name, withheld);
        if exhausted > 0 || nothing_runs && !vacant_rows.is_empty() {
            let mut metric = run.metric(self.placer);
            metric.coalesced_failures = (exhausted - 1).max(0);
            let eligibility = run.class_eligibility(self.placer);
            self.report.record_failure(&group.name, metric, eligibility, self.ask.escapes_node_class);
            // Nodes that the constraints exclude are no reason to block.
            self.report.should_block |= exhausted > 0;
        }
        if !batch.placements.is_empty() {
            let mut metric = run.metric(self.placer);
            metric.score_meta_data.clear();
            batch.metrics = Some(Arc::new(metric));
            self.report.plan.placements.push(batch);
        }
        self.report.record_desired_updates(&group.name, &partitioned.desired_updates);
        run.finish(self.placer);
        changed == 0 && !(nothing_runs && exhausted > 0)
    }

    /// Whether an allocation's node would fit the new version once the allocation is stopped.
    fn fits_replacement(&mut self, run: &mut PlacementRun<'_, '_>, allocation: &Allocation) -> bool {
        let Some(row) = self.placer.fleet.find(allocation.node_id) else { return false };
        run.stop(self.placer, allocation);
        let choice = run.place_on(self.placer, row, &PlacementRequest::default());
        if let Some(resources) = choice.as_ref().and_then(|choice| choice.resources.as_ref()) {
            self.placer.withdraw_offer(row, resources);
        }
        let fits = choice.is_some() || crate::preempt::frees_enough_on(run, self.placer, row);
        run.undo_stop(self.placer, allocation);
        fits
    }

    fn place(
        &mut self,
        run: &mut PlacementRun<'_, '_>,
        row: u32,
        previous: Option<&Arc<Allocation>>,
    ) -> Option<Placement> {
        let request = PlacementRequest::default();
        let choice =
            run.place_on(self.placer, row, &request).or_else(|| self.place_on_full_node(run, row, &request))?;
        run.commit(self.placer, &choice);
        let id = self.ids.allocation_id();
        self.report.record_preemptions(&self.ask.group.name, id, &choice.preempted);
        Some(Placement {
            id,
            node_id: self.placer.fleet.node(row)?.id,
            resources: choice.resources.clone(),
            previous: previous.map(|previous| previous.id).unwrap_or_default(),
            deployment_id: self.deployment_id.unwrap_or_default(),
            preempted: choice.preempted,
            ..Placement::default()
        })
    }

    /// Places on a full node. First uses the capacity of the job's own stopping allocations, which the client waits
    /// for, and preempts others only if that is not enough.
    fn place_on_full_node(
        &mut self,
        run: &mut PlacementRun<'_, '_>,
        row: u32,
        request: &PlacementRequest,
    ) -> Option<NodeChoice> {
        let placer = &mut *self.placer;
        let stopping = self.stopping.remove(&placer.fleet.node(row)?.id).unwrap_or_default();
        stopping.iter().for_each(|allocation| run.stop(placer, allocation));
        let choice = run.place_on(placer, row, request);
        let choice = choice.or_else(|| crate::preempt::place_on(run, placer, request, row));
        if choice.is_none() && !stopping.is_empty() {
            stopping.iter().for_each(|allocation| run.undo_stop(placer, allocation));
            run.recompute_exclusion(placer, row, request);
        }
        choice
    }

    /// How many more nodes get a canary; `None` if the group does not wait for a promotion. A canary replaces its
    /// node's allocation.
    fn missing_canaries(
        &self,
        partitioned: &AllocationsByAction,
        pending_updates: usize,
        planned_deployment: Option<&mut Deployment>,
    ) -> Option<usize> {
        let planned_deployment =
            planned_deployment.filter(|planned_deployment| Some(planned_deployment.id) == self.deployment_id)?;
        let group_state = planned_deployment
            .task_groups
            .get_mut(&self.ask.group.name)
            .filter(|group_state| group_state.desired_canaries > 0 && !group_state.promoted)?;
        let placed = partitioned
            .retained
            .values()
            .filter(|allocation| allocation.deployment_id == planned_deployment.id && is_canary(allocation))
            .count();
        // Nodes may have left since the deployment started, and a promotion must stay possible.
        group_state.desired_canaries = group_state.desired_canaries.min((placed + pending_updates) as i64);
        Some(usize::try_from(group_state.desired_canaries).unwrap_or(0).saturating_sub(placed))
    }

    /// How many allocations may be replaced now.
    fn remaining_parallel_updates(
        &self,
        cx: &ReconcileContext<'_>,
        partitioned: &AllocationsByAction,
        pending_updates: usize,
    ) -> usize {
        let Some(update) = update_strategy(self.ask.group).filter(|_| self.ask.job.kind == JobType::System) else {
            return pending_updates;
        };
        let max_parallel = usize::try_from(update.max_parallel).unwrap_or(0);
        let Some(current) = cx.deployment else { return max_parallel };
        let mut remaining = max_parallel;
        for allocation in partitioned.retained.values().filter(|allocation| allocation.deployment_id == current.id) {
            match allocation.deployment_status.as_ref().and_then(|status| status.healthy) {
                Some(false) => return 0,
                Some(true) => {}
                None => remaining = remaining.saturating_sub(1),
            }
        }
        remaining
    }

    /// Adds the group to a deployment, if this version needs one.
    fn add_to_deployment(
        &mut self,
        cx: &ReconcileContext<'_>,
        partitioned: &AllocationsByAction,
        pending_updates: usize,
        planned_deployment: &mut Option<Deployment>,
        context: &Context,
    ) {
        let job = self.ask.job;
        let name = &self.ask.group.name;
        let Some(update) = update_strategy(self.ask.group).filter(|_| job.kind == JobType::System) else { return };
        if !cx.version_had_deployment(name)
            && (!partitioned.has_current_version || pending_updates > 0 || !partitioned.in_place.is_empty())
        {
            let planned_deployment = planned_deployment.get_or_insert_with(|| {
                new_deployment(DeploymentId(self.ids.next_id_bytes()), job, self.report.evaluation.priority, context)
            });
            // `canary` is a percentage of the nodes to update.
            let percent = usize::try_from(update.canary).ok().filter(|_| job.version > 0).unwrap_or(0).min(100);
            let canaries = ((pending_updates * percent).div_ceil(100) as i64).min(update.max_parallel);
            planned_deployment.task_groups.insert(name.clone(), deployment::initial_group_state(update, 0, canaries));
            if cx.deployment.is_none() {
                deployment::running_description(planned_deployment)
                    .clone_into(&mut planned_deployment.status_description);
            }
        }
        self.deployment_id = planned_deployment
            .as_ref()
            .filter(|deployment| deployment.status.is_active() && deployment.task_groups.contains_key(name))
            .map(|deployment| deployment.id);
    }
}
