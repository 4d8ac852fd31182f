//! The scheduler for service and batch jobs: reconciles each group and places the missing allocations.
//!
//! `Fleet` is the cached table of nodes, with one row per node. `Ask` is a group's parsed requirements. `Placer` holds
//! the placement state of the evaluation, and `PlacementRun` that of one group. `EvaluationReport` accumulates the
//! evaluation's results, including its plan.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use nomadd_model::update::tasks_updated;
use nomadd_model::{
    Allocation, AllocationId, AllocationMetric, AllocationStop, ClientStatus, Deployment, DeploymentId,
    DeploymentStatus, DeploymentStatusUpdate, DesiredStatus, EvaluationId, InPlaceUpdate, Job, JobType, NodeId,
    Placement, PlacementBatch, SharedStr,
};
use nomadd_state::State;

use crate::ask::Ask;
use crate::dependencies::DependencyCheck;
use crate::evaluation::EvaluationReport;
use crate::feasible::ReadyNodeCounts;
use crate::fits;
use crate::fleet::Fleet;
use crate::ids::Random;
use crate::placer::{NodeChoice, PlacementRequest, PlacementRun, Placer};
use crate::reconcile::classify::mark_stopped_as_lost;
use crate::reconcile::deployment::{self, status_description};
use crate::reconcile::names::allocation_name_index;
use crate::reconcile::{self, GroupResult, PendingPlacement, ReconcileContext, UpdateKind, reconnect, reschedule};
use crate::{Context, Outcome};

/// Up to this many placements of a group get individual metrics.
const MAX_INDIVIDUAL_METRICS: usize = 16;

/// Processes an evaluation of a service or batch job.
pub(crate) fn process(
    state: &State,
    fleet: &mut Fleet,
    report: &mut EvaluationReport<'_>,
    context: &Context,
) -> Outcome {
    let evaluation = report.evaluation;
    let job = state.job(&evaluation.namespace, &evaluation.job_id).cloned();
    let stopped = job.as_ref().is_none_or(|job| job.stop);
    let groups = allocations_by_group(state, &evaluation.namespace, &evaluation.job_id, job.as_deref());
    let is_service = job.as_ref().is_none_or(|job| job.kind == JobType::Service);

    let deployments = state.deployments_by_job(&evaluation.namespace, &evaluation.job_id);
    let mut deployments = deployments.rev().filter(|_| is_service);
    let latest_deployment = deployments.next().map(|latest| &**latest);
    let (current_deployment, cancelled) = deployment::current_and_cancellation(job.as_deref(), latest_deployment);
    report.plan.deployment_updates.extend(cancelled.into_iter().chain(deployment::cancel_superseded(deployments)));

    let node = |id: NodeId| state.node(id).cloned();
    let job_of = |allocation: &Allocation| state.job_for_allocation(allocation).cloned();
    let followup_of = |allocation: &Allocation| state.evaluation(allocation.followup_eval_id).cloned();
    let cx = ReconcileContext {
        job: job.as_deref(),
        is_batch_job: job.as_ref().is_some_and(|job| job.kind.is_batch()),
        now: context.now,
        evaluation: evaluation.id,
        deployment: current_deployment,
        latest_deployment,
        node_by_id: &node,
        job_for_allocation: &job_of,
        followup_of: &followup_of,
    };

    // A stopped job does not need the fleet.
    let empty_job = Job::default();
    let mut id_generator = Random::new(context.seed, evaluation.id);
    let random = Random::new(context.seed ^ 0x5eed, evaluation.id);
    let mut placer = Placer::new(state, fleet, job.as_deref().unwrap_or(&empty_job), random);
    let dependency_check = DependencyCheck::new(state, job.as_deref());
    let job_groups = job.iter().flat_map(|job| &job.task_groups).map(|group| (&group.name, group));
    let job_groups: HashMap<_, _> = job_groups.collect();
    let mut results: Vec<(SharedStr, GroupResult)> = Vec::new();
    for (name, mut allocations) in groups {
        report.plan.stops.extend(mark_stopped_as_lost(&cx, &mut allocations));
        reconnect::keep_unknown_until_node_ready(&cx, &mut allocations);
        let group = job_groups.get(&name).copied();
        let mut classifier = UpdateClassifier::new(state, job.as_deref(), &name);
        let mut new_id = || EvaluationId(id_generator.next_id_bytes());
        let mut result = reconcile::group::reconcile(
            &cx,
            group,
            allocations,
            &mut |allocation| classifier.decide(&mut placer, allocation),
            &mut new_id,
        );
        if !dependency_check.allows_placement(&name) {
            dependency_check.record_blocked(report, &name, result.drop_placements());
        }
        results.push((name, result));
    }

    let mut deployment =
        prepare_deployment(job.as_deref(), report, current_deployment, &mut results, context, &mut id_generator);
    let finished = finish_deployment(current_deployment, &results);
    report.plan.deployment_updates.extend(finished);
    for (name, result) in &mut results {
        report.record_desired_updates(name, &result.desired_updates);
        let active = deployment
            .as_ref()
            .filter(|candidate| candidate.status.is_active() && candidate.task_groups.contains_key(name));
        apply_changes(report, &mut placer, result, active.map(|candidate| candidate.id));
    }
    if let Some(job) = job.as_deref().filter(|_| !stopped) {
        let mut stopping = None;
        for (name, result) in results {
            let Some(&group) = job_groups.get(&name) else { continue };
            let active = deployment.as_ref().filter(|candidate| candidate.status.is_active());
            let deployment_id = active
                .filter(|candidate| candidate.task_groups.contains_key(&name))
                .map(|candidate| candidate.id)
                .unwrap_or_default();
            let GroupResult { baseline_placements, destructive, place: to_place, .. } = result;
            if let Some((baseline_placements, to_place)) =
                baseline_placements.filter(|(_, to_place)| !to_place.is_empty())
                && let Some(baseline_job) = state.job_version(&job.namespace, &job.id, baseline_placements.version)
                && let Some(group) = baseline_job.group(&name)
            {
                // While canaries await promotion, the earlier version (the baseline) keeps the group at its count. It
                // uses its own datacenters and node pool.
                let saved_ready_nodes =
                    std::mem::replace(&mut placer.ready_nodes, ReadyNodeCounts::new(placer.fleet, baseline_job));
                let (ask, deployment_id) = (&Ask::new(baseline_job, group, state), baseline_placements.deployment);
                GroupPlacement {
                    report,
                    placer: &mut placer,
                    ask,
                    deployment_id,
                    context,
                    id_generator: &mut id_generator,
                    state,
                    stopping_by_index: &mut stopping,
                }
                .place(Vec::new(), to_place);
                placer.ready_nodes = saved_ready_nodes;
            }
            let ask = &Ask::new(job, group, state);
            GroupPlacement {
                report,
                placer: &mut placer,
                ask,
                deployment_id,
                context,
                id_generator: &mut id_generator,
                state,
                stopping_by_index: &mut stopping,
            }
            .place(destructive, to_place);
        }
    }
    // Every evaluation links to the job's newest deployment, so that the CLI can follow it.
    if let Some((latest, job)) = latest_deployment.zip(job.as_deref())
        && latest.job_create_index == job.create_index
    {
        report.deployment_id = latest.id;
    }
    if let Some(updated) = deployment.take() {
        report.deployment_id = updated.id;
        if current_deployment.is_none_or(|stored| *stored != updated) {
            report.plan.deployment = Some(updated);
        }
    }
    drop(placer);
    report.finish(state, &mut id_generator, context)
}

/// The allocations of a job by group. Every group of the job has an entry.
pub(crate) fn allocations_by_group(
    state: &State,
    namespace: &str,
    job_id: &str,
    job: Option<&Job>,
) -> Vec<(SharedStr, Vec<Arc<Allocation>>)> {
    let mut groups: Vec<(SharedStr, Vec<Arc<Allocation>>)> = Vec::new();
    let mut positions: HashMap<SharedStr, usize> = HashMap::new();
    for group in job.into_iter().flat_map(|job| &job.task_groups) {
        positions.insert(group.name.clone(), groups.len());
        groups.push((group.name.clone(), Vec::new()));
    }
    for allocation in state.allocations_by_job(namespace, job_id) {
        let position = match positions.get(&allocation.task_group) {
            Some(position) => *position,
            None => {
                positions.insert(allocation.task_group.clone(), groups.len());
                groups.push((allocation.task_group.clone(), Vec::new()));
                groups.len() - 1
            }
        };
        if let Some((_, allocations)) = groups.get_mut(position) {
            allocations.push(allocation.clone());
        }
    }
    groups
}

/// Decides how a group's allocations are updated. Each pair of job versions is compared only once.
pub(crate) struct UpdateClassifier<'a> {
    state: &'a State,
    job: Option<&'a Job>,
    ask: Option<Ask<'a>>,
    group_name: SharedStr,
    is_destructive_by_version: BTreeMap<(u64, u64), bool>,
}

impl<'a> UpdateClassifier<'a> {
    pub(crate) fn new(state: &'a State, job: Option<&'a Job>, group_name: &SharedStr) -> Self {
        Self { state, job, ask: None, group_name: group_name.clone(), is_destructive_by_version: BTreeMap::new() }
    }

    pub(crate) fn decide(&mut self, placer: &mut Placer<'_>, allocation: &Allocation) -> UpdateKind {
        let Some(job) = self.job else { return UpdateKind::Ignore };
        if allocation.belongs_to_job_version(job) {
            return UpdateKind::Ignore;
        }
        let old = self.state.job_for_allocation(allocation).cloned();
        let Some(old) = old else { return UpdateKind::Destructive };
        let name = &self.group_name;
        let destructive = *self
            .is_destructive_by_version
            .entry((allocation.job_create_index, allocation.job_version))
            .or_insert_with(|| tasks_updated(&old, job, name).is_some());
        if destructive {
            return UpdateKind::Destructive;
        }
        if reconcile::classify::is_terminal(allocation) {
            return UpdateKind::Ignore;
        }
        let Some(node) = self.state.node(allocation.node_id) else { return UpdateKind::Destructive };
        if !crate::feasible::is_in_pool_and_datacenters(job, node) {
            return UpdateKind::Destructive;
        }
        let Some(group) = job.group(&self.group_name) else { return UpdateKind::Destructive };
        if old.group(&self.group_name).is_some_and(|old_group| old_group.max_run_duration != group.max_run_duration) {
            return UpdateKind::InPlace;
        }
        let ask = self.ask.get_or_insert_with(|| Ask::new(job, group, self.state));
        if fits::fits_in_place(placer, ask, allocation) { UpdateKind::InPlace } else { UpdateKind::Destructive }
    }
}

/// Returns the deployment that placements join, creating or extending it for groups that need one.
fn prepare_deployment(
    job: Option<&Job>,
    report: &EvaluationReport<'_>,
    current: Option<&Deployment>,
    results: &mut [(SharedStr, GroupResult)],
    context: &Context,
    id_generator: &mut Random,
) -> Option<Deployment> {
    let mut deployment = current.cloned();
    for (name, result) in results {
        let (Some(job), Some(group_state)) = (job, result.deployment.take()) else { continue };
        let target = deployment.get_or_insert_with(|| {
            new_deployment(DeploymentId(id_generator.next_id_bytes()), job, report.evaluation.priority, context)
        });
        target.task_groups.insert(name.clone(), group_state);
        if current.is_none() {
            deployment::running_description(target).clone_into(&mut target.status_description);
        }
    }
    deployment
}

/// Creates a deployment without groups for a job version.
pub(crate) fn new_deployment(id: DeploymentId, job: &Job, priority: i64, context: &Context) -> Deployment {
    Deployment {
        id,
        create_time: context.now.unix_nanos(),
        modify_time: context.now.unix_nanos(),
        eval_priority: priority,
        job_create_index: job.create_index,
        job_id: job.id.clone(),
        job_modify_index: job.modify_index,
        job_spec_modify_index: job.job_modify_index,
        job_version: job.version,
        namespace: job.namespace.clone(),
        status: DeploymentStatus::Running,
        status_description: status_description::RUNNING.to_owned(),
        ..Deployment::default()
    }
}

/// Marks a deployment successful once all its groups are complete.
fn finish_deployment(
    current: Option<&Deployment>,
    results: &[(SharedStr, GroupResult)],
) -> Option<DeploymentStatusUpdate> {
    let current = current
        .filter(|deployment| deployment.status == DeploymentStatus::Running && !deployment.task_groups.is_empty())?;
    results.iter().all(|(_, result)| result.complete).then(|| deployment::success_update(current.id))
}

/// Adds a group's stops, status changes and in-place updates to the plan.
fn apply_changes(
    report: &mut EvaluationReport<'_>,
    placer: &mut Placer<'_>,
    result: &mut GroupResult,
    deployment_id: Option<DeploymentId>,
) {
    report.follow_ups.append(&mut result.follow_ups);
    for change in result.changes.drain(..) {
        if change.stop {
            placer.stop(&change.allocation);
        }
        report.plan.stops.push(AllocationStop {
            id: change.allocation.id,
            desired_status: if change.stop { DesiredStatus::Stop } else { DesiredStatus::Run },
            desired_description: change.description.into(),
            client_status: change.client_status,
            followup_eval_id: change.followup_eval_id,
            rescheduled: false,
        });
    }
    for allocation in result.in_place.drain(..) {
        report.plan.in_place.push(InPlaceUpdate {
            id: allocation.id,
            deployment_id: deployment_id.unwrap_or_default(),
            resources: None,
            metrics: None,
        });
    }
}

/// Places one group.
struct GroupPlacement<'a, 'b, 'c> {
    report: &'b mut EvaluationReport<'c>,
    placer: &'b mut Placer<'a>,
    ask: &'b Ask<'a>,
    deployment_id: DeploymentId,
    context: &'b Context,
    id_generator: &'b mut Random,
    state: &'a State,
    /// Built on first use, and shared by all groups of the job.
    stopping_by_index: &'b mut Option<StoppingAllocations>,
}

/// Allocations that are stopping but still hold resources, by group and by the index in their name.
type StoppingAllocations = HashMap<(SharedStr, u64), Vec<Arc<Allocation>>>;

impl GroupPlacement<'_, '_, '_> {
    fn place(mut self, destructive: Vec<PendingPlacement>, mut to_place: Vec<PendingPlacement>) {
        let total = destructive.len() + to_place.len();
        if total == 0 {
            return;
        }
        let has_individual_metrics = total <= MAX_INDIVIDUAL_METRICS;
        let name = &self.ask.group.name;
        let mut run = PlacementRun::new(self.placer, self.ask);
        // Allocations that can stay with their sticky disk go first. Otherwise one that has to move could take that
        // node, and both would lose their data.
        to_place.sort_by_key(|pending| self.sticky_row(pending).is_none_or(|row| !run.is_candidate(row)));
        let mut batches = Batches::new(name, self.ask);
        let mut remaining: Vec<PendingPlacement> = destructive.into_iter().chain(to_place).collect();
        let are_identical = !self.ask.has_volume_per_allocation();
        let mut failure: Option<AllocationMetric>;
        loop {
            failure = None;
            let mut failed: Vec<PendingPlacement> = Vec::new();
            let mut freed = false;
            for pending in remaining {
                // After one placement fails, identical ones fail too, unless each has its own volume.
                let would_fail = are_identical && failure.is_some() && pending.stops_previous.is_none();
                if !would_fail && self.place_one(&mut run, &mut batches, &pending, has_individual_metrics) {
                    freed |= pending.stops_previous.is_some() && !failed.is_empty();
                    continue;
                }
                match &mut failure {
                    Some(metric) => metric.coalesced_failures += 1,
                    None => failure = Some(run.metric(self.placer)),
                }
                failed.push(pending);
            }
            remaining = failed;
            // An allocation that was replaced after the failure may have freed capacity.
            if !freed {
                break;
            }
        }
        *self.report.queued.entry(name.clone()).or_default() += remaining.len() as i64;
        if let Some(metric) = failure {
            let eligibility = run.class_eligibility(self.placer);
            self.report.should_block = true;
            self.report.record_failure(name, metric, eligibility, self.ask.escapes_node_class);
        }
        let job_version = Some(self.ask.job.version).filter(|version| *version != self.report.plan.job_version);
        self.report
            .plan
            .placements
            .extend(batches.batches.into_iter().map(|batch| PlacementBatch { job_version, ..batch }));
        run.finish(self.placer);
    }

    /// Places one allocation. Its predecessor is stopped only if this succeeds.
    fn place_one(
        &mut self,
        run: &mut PlacementRun<'_, '_>,
        batches: &mut Batches<'_, '_>,
        pending: &PendingPlacement,
        has_individual_metrics: bool,
    ) -> bool {
        let replaced = pending.previous.as_ref().zip(pending.stops_previous);
        if let Some((allocation, _)) = replaced {
            run.stop(self.placer, allocation);
        }
        let request = self.build_request(pending, has_individual_metrics);
        let choice = run
            .place(self.placer, &request)
            .or_else(|| self.place_after_stopping(run, &request))
            .or_else(|| crate::preempt::place(run, self.placer, &request));
        let selected = choice.and_then(|choice| Some((self.placer.fleet.node(choice.row)?.id, choice)));
        let Some((node, choice)) = selected else {
            if let Some((allocation, _)) = replaced {
                run.undo_stop(self.placer, allocation);
            }
            return false;
        };
        let id = self.id_generator.allocation_id();
        if let Some((allocation, description)) = replaced {
            self.report.plan.stops.push(AllocationStop {
                id: allocation.id,
                desired_status: DesiredStatus::Stop,
                desired_description: description.into(),
                client_status: None,
                followup_eval_id: EvaluationId::NONE,
                rescheduled: pending.reschedule,
            });
        }
        self.report.record_preemptions(&self.ask.group.name, id, &choice.preempted);
        let placement = self.build_placement(id, pending, &choice, node);
        batches.add(placement, &choice, run, self.placer);
        run.commit(self.placer, &choice);
        true
    }

    /// Places an allocation into the capacity of stopping allocations with the same name; the client starts it once
    /// they have stopped. This lets a job that is stopped and run again reuse its own ports.
    fn place_after_stopping(
        &mut self,
        run: &mut PlacementRun<'_, '_>,
        request: &PlacementRequest,
    ) -> Option<NodeChoice> {
        let (state, job, group) = (self.state, self.ask.job, &self.ask.group.name);
        // Built once, because scanning the job's allocations for every placement would take quadratic time.
        let by_index = self.stopping_by_index.get_or_insert_with(|| {
            let mut by_index = StoppingAllocations::new();
            let stopping = state
                .allocations_by_job(&job.namespace, &job.id)
                .filter(|allocation| allocation.desired_status.is_terminal() && state.holds_resources(allocation));
            for allocation in stopping {
                by_index
                    .entry((allocation.task_group.clone(), allocation_name_index(allocation)))
                    .or_default()
                    .push(allocation.clone());
            }
            by_index
        });
        let mut stopping = by_index.get(&(group.clone(), request.name_index)).cloned().unwrap_or_default();
        stopping.retain(|allocation| !self.placer.is_stopped(allocation.id));
        if stopping.is_empty() {
            return None;
        }
        stopping.iter().for_each(|predecessor| run.stop(self.placer, predecessor));
        let choice = run.place(self.placer, request);
        let node = choice.as_ref().and_then(|choice| self.placer.fleet.node(choice.row)).map(|node| node.id);
        for predecessor in stopping.iter().filter(|predecessor| Some(predecessor.node_id) != node) {
            run.undo_stop(self.placer, predecessor);
        }
        choice
    }

    /// The row of the node that holds the allocation's sticky disk.
    fn sticky_row(&self, pending: &PendingPlacement) -> Option<u32> {
        let group = self.ask.group;
        let keeps_files =
            group.ephemeral_disk.is_sticky_or_migrated() || group.volumes.values().any(|volume| volume.sticky);
        let previous = pending.previous.as_ref().filter(|_| keeps_files)?;
        self.placer.fleet.find(previous.node_id)
    }

    fn build_request(&self, pending: &PendingPlacement, has_individual_metrics: bool) -> PlacementRequest {
        let preferred_row = self.sticky_row(pending);
        let mut request = PlacementRequest {
            name_index: pending.index,
            with_metrics: has_individual_metrics,
            preferred_row,
            ..PlacementRequest::default()
        };
        let Some(previous) = &pending.previous else { return request };
        if previous.client_status == ClientStatus::Failed {
            request.penalized_rows.extend(self.placer.fleet.find(previous.node_id));
        }
        for event in previous.reschedule_tracker.iter().flat_map(|tracker| &tracker.events) {
            request.penalized_rows.extend(self.placer.fleet.find(event.prev_node_id));
        }
        request
    }

    fn build_placement(
        &self,
        id: AllocationId,
        pending: &PendingPlacement,
        choice: &NodeChoice,
        node: NodeId,
    ) -> Placement {
        let tracker = pending.previous.as_ref().filter(|_| pending.reschedule).map(|previous| {
            let previous_job = self.state.job_for_allocation(previous);
            let policy = reschedule::policy(previous_job.map(|job| &**job), previous);
            Box::new(reschedule::next_tracker(policy, previous, self.context.now))
        });
        // A replacement that is not a reschedule inherits the reschedule history.
        let inherited_tracker = || {
            let previous = pending.previous.as_ref().filter(|_| pending.stops_previous.is_none())?;
            previous.reschedule_tracker.clone()
        };
        Placement {
            id,
            node_id: node,
            index: pending.index,
            resources: choice.resources.clone(),
            metrics: choice.metrics.clone(),
            previous: pending.previous.as_ref().map(|previous| previous.id).unwrap_or_default(),
            deployment_id: self.deployment_id,
            canary: pending.canary,
            reschedule_tracker: tracker.or_else(inherited_tracker),
            preempted: choice.preempted.clone(),
        }
    }
}

/// Groups placements by their shared fields. In large plans, placements with similar scores also share their metrics.
struct Batches<'a, 'b> {
    group_name: &'b SharedStr,
    ask: &'b Ask<'a>,
    batches: Vec<PlacementBatch>,
    by_score: HashMap<u32, usize>,
    individual_batch: Option<usize>,
}

impl<'a, 'b> Batches<'a, 'b> {
    fn new(group_name: &'b SharedStr, ask: &'b Ask<'a>) -> Self {
        Self { group_name, ask, batches: Vec::new(), by_score: HashMap::new(), individual_batch: None }
    }

    fn add(&mut self, placement: Placement, choice: &NodeChoice, run: &PlacementRun<'_, '_>, placer: &Placer<'_>) {
        let existing = match &placement.metrics {
            Some(_) => self.individual_batch,
            None => self.by_score.get(&score_bucket(choice.score)).copied(),
        };
        let position = existing.unwrap_or_else(|| {
            let metrics = match &placement.metrics {
                Some(_) => None,
                None => {
                    let mut metric = run.metric(placer);
                    metric.score_meta_data = vec![run.score_breakdown(placer, choice.row, &[])];
                    Some(Arc::new(metric))
                }
            };
            self.batches.push(PlacementBatch {
                task_group: self.group_name.clone(),
                resources: self.ask.resources_template.clone(),
                metrics,
                ..PlacementBatch::default()
            });
            self.batches.len() - 1
        });
        match &placement.metrics {
            Some(_) => self.individual_batch = Some(position),
            None => {
                self.by_score.insert(score_bucket(choice.score), position);
            }
        }
        if let Some(batch) = self.batches.get_mut(position) {
            batch.placements.push(placement);
        }
    }
}

/// Rounds a score, so that nearly equal scores compare equal.
fn score_bucket(score: f64) -> u32 {
    (score as f32).to_bits() & 0xffff_0000
}
