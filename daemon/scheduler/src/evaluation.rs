//! Builds the outcome of an evaluation: its status, its queued and failed placements, and its follow-up evaluations.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{
    Allocation, AllocationId, AllocationListStub, AllocationMetric, AllocationPreemption, ClientStatus, DeploymentId,
    DesiredUpdates, Evaluation, EvaluationId, EvaluationStatus, Plan, PlanAnnotations, SharedStr, TaskGroup, Trigger,
};

use nomadd_state::State;

use crate::ids::Random;
use crate::reconcile::classify::is_node_gone;
use crate::reconcile::{FollowUp, FollowUpKind};
use crate::{Context, Outcome};

/// Status descriptions of evaluations.
pub mod status_description {
    /// A blocked evaluation for failed placements.
    pub const PLACE_REMAINING: &str = "created to place remaining allocations";
    /// A blocked evaluation that follows repeated plan rejections.
    pub const CONFLICTS: &str = "created due to placement conflicts";
    /// A blocked evaluation for groups whose dependencies are not met.
    pub const DEPENDENCIES: &str = "created to wait for dependencies";
    /// An evaluation that found groups that will never run.
    pub const DEPENDENCY_FAILED: &str = "some groups will not run because a dependency failed";
    /// A delayed evaluation.
    pub const DELAYED: &str = "created for delayed rescheduling";
}

/// Accumulates the results of one evaluation.
pub(crate) struct EvaluationReport<'a> {
    pub(crate) evaluation: &'a Evaluation,
    pub(crate) plan: Plan,
    pub(crate) queued: BTreeMap<SharedStr, i64>,
    pub(crate) failed_placements: BTreeMap<SharedStr, Arc<AllocationMetric>>,
    pub(crate) annotations: PlanAnnotations,
    pub(crate) follow_ups: Vec<FollowUp>,
    pub(crate) deployment_id: DeploymentId,
    /// Whether freed resources or a new node could resolve a failed placement.
    pub(crate) should_block: bool,
    /// Groups that wait for `depends_on` conditions.
    pub(crate) waiting_groups: Vec<SharedStr>,
    /// Groups that will never run because a dependency failed.
    pub(crate) failed_groups: Vec<SharedStr>,
    preempted: Vec<(SharedStr, AllocationId)>,
    class_eligibility: BTreeMap<String, bool>,
    escaped_computed_class: bool,
}

impl<'a> EvaluationReport<'a> {
    pub(crate) fn new(evaluation: &'a Evaluation, plan: Plan) -> Self {
        Self {
            evaluation,
            plan,
            queued: BTreeMap::new(),
            failed_placements: BTreeMap::new(),
            annotations: PlanAnnotations::default(),
            follow_ups: Vec::new(),
            deployment_id: DeploymentId::NONE,
            should_block: false,
            waiting_groups: Vec::new(),
            failed_groups: Vec::new(),
            preempted: Vec::new(),
            class_eligibility: BTreeMap::new(),
            escaped_computed_class: false,
        }
    }

    pub(crate) fn record_desired_updates(&mut self, group: &str, desired: &DesiredUpdates) {
        self.annotations.desired_tg_updates.insert(group.to_owned(), desired.clone());
    }

    /// Records the allocations that are preempted for a new one.
    pub(crate) fn record_preemptions(&mut self, group: &SharedStr, by: AllocationId, preempted: &[AllocationId]) {
        for victim in preempted {
            self.plan.preemptions.push(AllocationPreemption { id: *victim, by });
            self.preempted.push((group.clone(), *victim));
        }
    }

    fn annotate(&mut self, state: &State) {
        for (group, id) in std::mem::take(&mut self.preempted) {
            if let Some(desired) = self.annotations.desired_tg_updates.get_mut(&*group) {
                desired.preemptions += 1;
            }
            self.annotations.preempted_allocs.extend(state.allocation(id).map(|victim| preempted_stub(state, victim)));
        }
    }

    /// Records a failed placement, and the node classes that could run the group.
    pub(crate) fn record_failure(
        &mut self,
        group: &SharedStr,
        metric: AllocationMetric,
        eligibility: BTreeMap<String, bool>,
        escaped_computed_class: bool,
    ) {
        self.failed_placements.insert(group.clone(), Arc::new(metric));
        self.escaped_computed_class |= escaped_computed_class;
        for (class, eligible) in eligibility {
            // A class that is eligible for any failed group should unblock the evaluation.
            *self.class_eligibility.entry(class).or_insert(false) |= eligible;
        }
    }

    /// Gives stopped allocations on unreachable nodes a terminal client status, because their clients cannot report
    /// one.
    fn mark_stopped_terminal(&mut self, state: &State) {
        let is_on_lost_node = |allocation: &Allocation| {
            let group = state.job_for_allocation(allocation).and_then(|job| job.group(&allocation.task_group));
            let rules = group.map(TaskGroup::disconnect_rules).unwrap_or_default();
            is_node_gone(state.node(allocation.node_id).map(AsRef::as_ref), rules)
        };
        for stop in self.plan.stops.iter_mut().filter(|stop| stop.desired_status.is_terminal()) {
            let non_terminal = state.allocation(stop.id).filter(|allocation| !allocation.client_status.is_terminal());
            if stop.client_status.is_none() && non_terminal.is_some_and(|allocation| is_on_lost_node(allocation)) {
                stop.client_status = Some(ClientStatus::Lost);
            }
        }
    }

    /// Records the groups that `depends_on` blocked, and returns the blocked evaluation that the state machine unblocks
    /// when a condition changes.
    fn wait_for_dependencies(
        &mut self,
        state: &State,
        evaluation: &mut Evaluation,
        random: &mut Random,
        context: &Context,
    ) -> Option<Evaluation> {
        let waiting_groups = std::mem::take(&mut self.waiting_groups);
        // An evaluation that stays blocked waits for capacity, and must not look like one that waits for dependencies.
        if evaluation.status == EvaluationStatus::Complete {
            evaluation.waiting_groups.clone_from(&waiting_groups);
            evaluation.failed_groups = std::mem::take(&mut self.failed_groups);
            if !evaluation.failed_groups.is_empty() {
                evaluation.status_description = status_description::DEPENDENCY_FAILED.into();
            }
        }
        // An evaluation that stays blocked cancels no others, so the job's existing waiting evaluation remains valid.
        let already_waiting = || {
            let mut waiting = state.waiting_evaluations(&evaluation.namespace, &evaluation.job_id);
            evaluation.status == EvaluationStatus::Blocked
                && waiting.any(|existing| existing.waiting_groups == waiting_groups)
        };
        (!waiting_groups.is_empty() && !already_waiting()).then(|| Evaluation {
            status: EvaluationStatus::Blocked,
            status_description: status_description::DEPENDENCIES.into(),
            waiting_groups,
            ..new_follow_up(evaluation, EvaluationId(random.next_id_bytes()), Trigger::Dependency, context)
        })
    }

    /// Returns the plan (unless it is empty), the updated evaluation and its follow-ups.
    pub(crate) fn finish(&mut self, state: &State, random: &mut Random, context: &Context) -> Outcome {
        self.annotate(state);
        self.mark_stopped_terminal(state);
        let mut evaluation = self.evaluation.clone();
        let mut created_evaluations = Vec::new();
        evaluation.snapshot_index = self.plan.snapshot_index;
        evaluation.queued_allocations = std::mem::take(&mut self.queued);
        evaluation.failed_tg_allocs = std::mem::take(&mut self.failed_placements);
        evaluation.status = EvaluationStatus::Complete;
        evaluation.status_description = SharedStr::default();
        if !self.deployment_id.is_none() {
            evaluation.deployment_id = self.deployment_id;
        }
        // Stored evaluations keep only the counts. The list of preempted allocations is for dry runs.
        evaluation.plan_annotations = Some(match evaluation.annotate_plan {
            true => self.annotations.clone(),
            false => PlanAnnotations { preempted_allocs: Vec::new(), ..self.annotations.clone() },
        });
        let eligibility =
            if self.escaped_computed_class { BTreeMap::new() } else { std::mem::take(&mut self.class_eligibility) };
        if self.should_block && !evaluation.failed_tg_allocs.is_empty() {
            if self.evaluation.status == EvaluationStatus::Blocked {
                // The evaluation was unblocked and still cannot place anything, so it is blocked again.
                evaluation.status = EvaluationStatus::Blocked;
                evaluation.status_description = self.evaluation.status_description.clone();
                // As in Nomad, it carries no queued counts, which would be counted again when it is cancelled.
                evaluation.queued_allocations.clear();
                evaluation.class_eligibility = eligibility;
                evaluation.escaped_computed_class = self.escaped_computed_class;
            } else {
                let blocked = Evaluation {
                    class_eligibility: eligibility,
                    escaped_computed_class: self.escaped_computed_class,
                    failed_tg_allocs: evaluation.failed_tg_allocs.clone(),
                    status: EvaluationStatus::Blocked,
                    status_description: status_description::PLACE_REMAINING.into(),
                    ..new_follow_up(&evaluation, EvaluationId(random.next_id_bytes()), Trigger::QueuedAllocs, context)
                };
                evaluation.blocked_eval = blocked.id;
                created_evaluations.push(blocked);
            }
        }
        created_evaluations.extend(self.wait_for_dependencies(state, &mut evaluation, random, context));
        for FollowUp { id, due_at, kind } in self.follow_ups.drain(..) {
            let trigger = match kind {
                FollowUpKind::Reschedule => Trigger::Reschedule,
                FollowUpKind::Disconnect => Trigger::MaxDisconnectTimeout,
                FollowUpKind::ClientStop => Trigger::RetryFailedAlloc,
            };
            // This is not linked through `next_eval`, because the CLI's evaluation monitor would follow the link and
            // wait until the evaluation is due.
            created_evaluations.push(Evaluation {
                wait_until: due_at,
                status_description: status_description::DELAYED.into(),
                ..new_follow_up(&evaluation, id, trigger, context)
            });
        }
        let plan = std::mem::take(&mut self.plan);
        Outcome {
            plan: (!is_empty_plan(&plan)).then_some(plan),
            evaluation,
            created_evaluations,
            annotations: Some(self.annotations.clone()),
        }
    }
}

/// A preempted allocation as `job plan` lists it.
fn preempted_stub(state: &State, allocation: &Allocation) -> AllocationListStub {
    AllocationListStub {
        client_description: allocation.client_description.clone(),
        client_status: allocation.client_status,
        create_index: allocation.create_index,
        create_time: allocation.create_time,
        desired_description: allocation.desired_description.clone(),
        desired_status: allocation.desired_status,
        eval_id: allocation.eval_id,
        id: allocation.id,
        job_id: allocation.job_id.clone(),
        job_type: state.job_for_allocation(allocation).map(|job| job.kind).unwrap_or_default(),
        job_version: allocation.job_version,
        modify_index: allocation.modify_index,
        modify_time: allocation.modify_time,
        name: allocation.name.clone(),
        namespace: allocation.namespace.clone(),
        node_id: allocation.node_id,
        node_name: allocation.node_name.clone(),
        task_group: allocation.task_group.clone(),
        ..AllocationListStub::default()
    }
}

/// Creates a follow-up evaluation for the same job.
pub(crate) fn new_follow_up(
    previous: &Evaluation,
    id: EvaluationId,
    trigger: Trigger,
    context: &Context,
) -> Evaluation {
    Evaluation {
        create_time: context.now.unix_nanos(),
        id,
        job_id: previous.job_id.clone(),
        job_modify_index: previous.job_modify_index,
        kind: previous.kind.clone(),
        modify_time: context.now.unix_nanos(),
        namespace: previous.namespace.clone(),
        previous_eval: previous.id,
        priority: previous.priority,
        snapshot_index: previous.snapshot_index,
        status: EvaluationStatus::Pending,
        triggered_by: trigger,
        ..Evaluation::default()
    }
}

/// Whether a plan changes nothing.
pub fn is_empty_plan(plan: &Plan) -> bool {
    plan.placements.iter().all(|batch| batch.placements.is_empty())
        && plan.in_place.is_empty()
        && plan.stops.is_empty()
        && plan.preemptions.is_empty()
        && plan.deployment.is_none()
        && plan.deployment_updates.is_empty()
}

/// The outcome after too many rejected plans: the evaluation fails, and a blocked evaluation retries later.
pub fn max_attempts_outcome(evaluation: &Evaluation, limit: u32, context: &Context) -> Outcome {
    let mut random = Random::new(context.seed, evaluation.id);
    let blocked = Evaluation {
        status: EvaluationStatus::Blocked,
        status_description: status_description::CONFLICTS.into(),
        escaped_computed_class: true,
        ..new_follow_up(evaluation, EvaluationId(random.next_id_bytes()), Trigger::MaxPlans, context)
    };
    let mut failed = evaluation.clone();
    failed.status = EvaluationStatus::Failed;
    failed.status_description = format!("maximum attempts reached ({limit})").into();
    failed.blocked_eval = blocked.id;
    Outcome { plan: None, evaluation: failed, created_evaluations: vec![blocked], annotations: None }
}
