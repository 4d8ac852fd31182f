//! Collects terminal evaluations and their terminal allocations.

use nomadd_model::{
    Allocation, AllocationId, ClientStatus, DesiredStatus, Duration, Evaluation, EvaluationId, Job, JobType, Time,
};
use nomadd_scheduler::reconcile::classify::{awaits_successor, has_completed, has_successor};
use nomadd_scheduler::reconcile::names::allocation_name_index;
use nomadd_state::{Command, EvaluationDelete, State};

use super::{Cutoffs, MAX_DELETES_PER_COMMAND};
use crate::reschedule;

/// An ephemeral disk is inherited through at most this many successors (replacement allocations) that never started.
const MAX_SUCCESSOR_CHAIN: usize = 16;
/// How long the result of a sysbatch job is retained after it finished, if its node was removed. The host may only be
/// powered off, and would run the job again.
const SYSBATCH_RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);

pub(super) fn find(state: &State, cutoffs: &Cutoffs) -> Vec<Command> {
    let mut garbage = Garbage::default();
    for evaluation in state.evaluations() {
        let kind: JobType = evaluation.kind.parse().unwrap_or_default();
        let cutoff = if kind == JobType::Batch { cutoffs.batch_evaluations } else { cutoffs.evaluations };
        let job = state.job(&evaluation.namespace, &evaluation.job_id).map(AsRef::as_ref);
        let collectable = is_evaluation_collectable(evaluation, cutoff);
        if !collectable {
            continue;
        }
        let mut all_collected = true;
        for allocation in state.allocations_by_evaluation(evaluation.id) {
            let is_needed_result = job.is_some_and(|job| {
                records_batch_result(job, allocation) && may_run_again(state, job, allocation, cutoffs.now)
            });
            if is_allocation_collectable(state, allocation, job, cutoff, cutoffs.now) && !is_needed_result {
                garbage.allocations.push(allocation.id);
            } else {
                all_collected = false;
            }
        }
        // An evaluation that placed nothing is collected too.
        if all_collected {
            garbage.evaluations.push(evaluation.id);
        }
    }
    garbage.into_commands()
}

/// Whether an allocation records the result of a batch job. If it were deleted before the job, the next evaluation
/// would run the work again, for example when a node joins. Allocations of earlier versions do not count. Neither does
/// a replaced one, unless it completed after all, in which case its replacement was stopped.
fn records_batch_result(job: &Job, allocation: &Allocation) -> bool {
    job.kind.is_batch()
        && !job.stop
        && allocation.belongs_to_job_version(job)
        && (has_completed(allocation) || !has_successor(allocation))
}

/// Whether deleting a result could make the work run again. A sysbatch result belongs to its node, which must exist or
/// be able to return with the same ID.
fn may_run_again(state: &State, job: &Job, allocation: &Allocation, now: Time) -> bool {
    job.kind != JobType::SystemBatch
        || state.node(allocation.node_id).is_some()
        || now.since(Time(allocation.modify_time)) < SYSBATCH_RETENTION
}

/// The objects to delete.
#[derive(Default)]
pub(super) struct Garbage {
    pub(super) evaluations: Vec<EvaluationId>,
    pub(super) allocations: Vec<AllocationId>,
}

impl Garbage {
    /// Allocations are deleted first, so that an evaluation outlives its allocations.
    pub(super) fn into_commands(self) -> Vec<Command> {
        let allocations = self
            .allocations
            .chunks(MAX_DELETES_PER_COMMAND)
            .map(|chunk| EvaluationDelete { allocations: chunk.to_vec(), ..EvaluationDelete::default() });
        let evaluations = self
            .evaluations
            .chunks(MAX_DELETES_PER_COMMAND)
            .map(|chunk| EvaluationDelete { evaluations: chunk.to_vec(), ..EvaluationDelete::default() });
        allocations.chain(evaluations).map(Command::EvaluationDelete).collect()
    }
}

pub(super) fn is_evaluation_collectable(evaluation: &Evaluation, cutoff: Time) -> bool {
    evaluation.status.is_terminal() && evaluation.modify_time <= cutoff.0
}

/// Whether an allocation is no longer needed, not even to decide about its replacement.
pub(super) fn is_allocation_collectable(
    state: &State,
    allocation: &Allocation,
    job: Option<&Job>,
    cutoff: Time,
    now: Time,
) -> bool {
    if !allocation.client_status.is_terminal() || allocation.modify_time > cutoff.0 {
        return false;
    }
    let Some(job) = job.filter(|job| !job.stop && !nomadd_state::job_is_finished(job)) else { return true };
    // Its replacement may have to wait until the client has stopped it, and needs this record for that.
    let has_pending_follow_up =
        state.evaluation(allocation.followup_eval_id).is_some_and(|followup| !followup.status.is_terminal());
    if has_pending_follow_up || has_disk_for_successor(state, job, allocation) {
        return false;
    }
    if allocation.desired_status == DesiredStatus::Stop
        || allocation.client_status != ClientStatus::Failed
        || has_successor(allocation)
    {
        return true;
    }
    match reschedule::task_group(state, allocation).and_then(|group| group.reschedule_policy.as_ref()) {
        None => true,
        Some(policy) if policy.unlimited => false,
        Some(policy) if policy.attempts == 0 => true,
        Some(policy) => {
            allocation.reschedule_tracker.as_ref().is_some_and(|tracker| !tracker.events.is_empty())
                && !reschedule::was_recently_rescheduled(policy, allocation, now)
        }
    }
}

/// Whether a successor will take over this allocation's ephemeral disk once it is placed. The client deletes the disk
/// when servers delete the allocation. Intermediate successors may have ended before they received the disk.
fn has_disk_for_successor(state: &State, job: &Job, allocation: &Allocation) -> bool {
    let inherits = job.group(&allocation.task_group).is_some_and(|group| {
        let is_within_count = i64::try_from(allocation_name_index(allocation)).is_ok_and(|index| index < group.count);
        is_within_count && group.ephemeral_disk.is_sticky_or_migrated()
    });
    let next = |chain_member: &&Allocation| state.allocation(chain_member.next_allocation).map(AsRef::as_ref);
    let mut chain = std::iter::successors(Some(allocation), next).take(MAX_SUCCESSOR_CHAIN);
    // A successor that has not started may be waiting for disk space, or be disconnected, and can still be replaced.
    let awaits_disk = |chain_member: &Allocation| {
        matches!(chain_member.client_status, ClientStatus::Pending | ClientStatus::Unknown)
            || awaits_successor(job, chain_member)
            || has_failed_permanently(job, chain_member)
    };
    // The successor in a system job finds the disk only on the same node.
    let may_have_successor = !job.kind.is_system() || state.node(allocation.node_id).is_some();
    inherits && may_have_successor && chain.any(awaits_disk)
}

/// Whether a failed allocation is not replaced until its job changes. Batch jobs are excluded, because a new version
/// starts from scratch.
fn has_failed_permanently(job: &Job, allocation: &Allocation) -> bool {
    !job.kind.is_batch()
        && allocation.client_status == ClientStatus::Failed
        && allocation.desired_status == DesiredStatus::Run
        && allocation.next_allocation.is_none()
        && allocation.job_create_index == job.create_index
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nomadd_model::{
        DesiredTransition, EvaluationStatus, JobStatus, Node, NodeId, NodeStatus, Placement, PlacementBatch, Plan,
        Task, TaskGroup,
    };
    use nomadd_state::{
        AllocationClientUpdate, AllocationClientUpdates, EvaluationUpsert, JobRegister, NodeDeregister, NodeRegister,
        PlanResults,
    };

    use super::*;
    use crate::config::GcConfig;
    use crate::leader::AgePolicy;

    const NODE: NodeId = NodeId([1; 16]);
    const FIRST: AllocationId = AllocationId([1; 16]);
    const SECOND: AllocationId = AllocationId([2; 16]);

    fn at_hour(hour: i64) -> Time {
        Time(hour * 3_600_000_000_000)
    }

    fn apply(state: &mut State, hour: i64, command: Command) {
        state.apply(state.index() + 1, at_hour(hour), command);
    }

    fn register(state: &mut State, hour: i64, kind: JobType, priority: i64) {
        let group = TaskGroup { name: "g".into(), tasks: vec![Task::default()], ..TaskGroup::default() };
        let (id, namespace) = ("sums".into(), "default".into());
        let job = Job { id, namespace, kind, priority, task_groups: vec![group], ..Job::default() };
        apply(state, hour, Command::JobRegister(JobRegister { job: Arc::new(job), ..JobRegister::default() }));
    }

    fn complete(state: &mut State, hour: i64, id: AllocationId) {
        report_status(state, hour, id, ClientStatus::Complete);
    }

    fn report_status(state: &mut State, hour: i64, id: AllocationId, client_status: ClientStatus) {
        let time = at_hour(hour);
        let updates = vec![AllocationClientUpdate { id, client_status, time, ..AllocationClientUpdate::default() }];
        let updates = AllocationClientUpdates { updates, ..AllocationClientUpdates::default() };
        apply(state, hour, Command::AllocationClientUpdate(updates));
    }

    /// A job with pending allocations.
    fn state_with_allocations(kind: JobType, ids: &[AllocationId]) -> State {
        let mut state = State::new();
        let node = Arc::new(Node { id: NODE, status: NodeStatus::Ready, ..Node::default() });
        apply(&mut state, 1, Command::NodeRegister(NodeRegister { node, ..NodeRegister::default() }));
        register(&mut state, 1, kind, 50);
        let job = state.job("default", "sums").unwrap().clone();
        let evaluation = Evaluation {
            id: EvaluationId([3; 16]),
            namespace: job.namespace.clone(),
            job_id: job.id.clone(),
            kind: kind.as_str().into(),
            status: EvaluationStatus::Complete,
            ..Evaluation::default()
        };
        let placements = ids.iter().map(|id| Placement { id: *id, node_id: NODE, ..Placement::default() }).collect();
        let evaluations = vec![evaluation];
        apply(&mut state, 1, Command::EvaluationUpsert(EvaluationUpsert { evaluations }));
        place(&mut state, placements);
        state
    }

    fn place(state: &mut State, placements: Vec<Placement>) {
        let job = state.job("default", "sums").unwrap();
        let plan = Plan {
            eval_id: EvaluationId([3; 16]),
            namespace: job.namespace.clone(),
            job_id: job.id.clone(),
            job_create_index: job.create_index,
            placements: vec![PlacementBatch { task_group: "g".into(), placements, ..PlacementBatch::default() }],
            ..Plan::default()
        };
        apply(state, 1, Command::PlanResults(PlanResults { plans: vec![plan], ..PlanResults::default() }));
    }

    #[test]
    fn batch_results_are_retained_as_long_as_the_job() {
        let mut state = state_with_allocations(JobType::Batch, &[FIRST, SECOND]);
        let job = state.job("default", "sums").unwrap().clone();
        complete(&mut state, 2, FIRST);
        complete(&mut state, 30, SECOND);
        assert_eq!(state.job("default", "sums").unwrap().status, JobStatus::Dead);
        let cutoffs = Cutoffs::new(&GcConfig::default(), AgePolicy::Configured, at_hour(31));
        assert_eq!(find(&state, &cutoffs), [], "otherwise the next evaluation would repeat half of the work");
        let (mut collected, expired_cutoffs) =
            (state.clone(), Cutoffs::new(&GcConfig::default(), AgePolicy::Configured, at_hour(40)));
        for command in super::super::jobs::find(&state, &expired_cutoffs) {
            apply(&mut collected, 40, command);
            let remaining = collected.allocations_by_job("default", "sums").count();
            assert!(
                collected.job("default", "sums").is_none() || remaining == 2,
                "the job may be evaluated between two deletions"
            );
        }
        assert_eq!((collected.jobs().count(), collected.allocations().count()), (0, 0));
        let (mut reevaluated, id, namespace) = (state.clone(), EvaluationId([4; 16]), job.namespace.clone());
        let new_evaluation = Evaluation { id, namespace, job_id: job.id.clone(), ..Evaluation::default() };
        apply(&mut reevaluated, 40, Command::EvaluationUpsert(EvaluationUpsert { evaluations: vec![new_evaluation] }));
        for command in super::super::jobs::find(&state, &expired_cutoffs) {
            let command = super::super::jobs::retain_objects_of_deleted_jobs(&reevaluated, command);
            apply(&mut reevaluated, 40, command);
        }
        assert_eq!(
            reevaluated.allocations_by_job("default", "sums").count(),
            2,
            "the job and its results are retained"
        );
        register(&mut state, 31, JobType::Batch, 60);
        let delete_first = EvaluationDelete { allocations: vec![FIRST], ..EvaluationDelete::default() };
        assert_eq!(find(&state, &cutoffs), [Command::EvaluationDelete(delete_first)], "a new version repeats all work");
    }

    #[test]
    fn sysbatch_results_of_a_removed_node_are_retained_for_thirty_days() {
        let mut state = state_with_allocations(JobType::SystemBatch, &[FIRST]);
        complete(&mut state, 2, FIRST);
        let cutoffs_on_day = |day: i64| Cutoffs::new(&GcConfig::default(), AgePolicy::Any, at_hour(24 * day));
        assert_eq!(find(&state, &cutoffs_on_day(365)), [], "its node would run the job again");
        let deregister = NodeDeregister { ids: vec![NODE], ..NodeDeregister::default() };
        apply(&mut state, 24 * 20, Command::NodeDeregister(deregister));
        assert_eq!(find(&state, &cutoffs_on_day(30)), [], "the node may register again");
        let delete_first = EvaluationDelete { allocations: vec![FIRST], ..EvaluationDelete::default() };
        assert_eq!(find(&state, &cutoffs_on_day(31)).first(), Some(&Command::EvaluationDelete(delete_first)));
    }

    #[test]
    fn the_last_attempt_of_a_failing_batch_job_is_retained() {
        let job = Job { kind: JobType::Batch, ..Job::default() };
        let last = Allocation { client_status: ClientStatus::Failed, ..Allocation::default() };
        let earlier = Allocation { next_allocation: FIRST, ..last.clone() };
        let replaced_but_complete = Allocation { client_status: ClientStatus::Complete, ..earlier.clone() };
        let is_result =
            [&last, &earlier, &replaced_but_complete].map(|allocation| records_batch_result(&job, allocation));
        assert_eq!(is_result, [true, false, true], "a replaced allocation that completed also counts");
    }

    #[test]
    fn an_allocation_with_a_sticky_disk_is_retained_until_its_successor_starts() {
        let mut group = TaskGroup { name: "db".into(), count: 1, ..TaskGroup::default() };
        let job = |group: &TaskGroup| Job { task_groups: vec![group.clone()], ..Job::default() };
        let non_sticky_job = job(&group);
        group.ephemeral_disk.sticky = true;
        let job = job(&group);
        let lost = Allocation {
            name: "mysql.db[0]".into(),
            task_group: "db".into(),
            desired_status: DesiredStatus::Stop,
            client_status: ClientStatus::Lost,
            ..Allocation::default()
        };
        let migrate = DesiredTransition { migrate: Some(true), ..DesiredTransition::default() };
        let drained = Allocation { client_status: ClientStatus::Complete, desired_transition: migrate, ..lost.clone() };
        let preempted =
            Allocation { client_status: ClientStatus::Complete, desired_status: DesiredStatus::Evict, ..lost.clone() };
        let failed =
            Allocation { client_status: ClientStatus::Failed, desired_status: DesiredStatus::Run, ..lost.clone() };
        let replaced = Allocation { next_allocation: SECOND, ..lost.clone() };
        let surplus = Allocation { name: "mysql.db[1]".into(), ..lost.clone() };
        let is_collectable = |allocation: &Allocation, job| {
            is_allocation_collectable(&State::new(), allocation, job, at_hour(1), at_hour(1))
        };
        let allocations = [&lost, &drained, &preempted, &failed, &replaced, &surplus];
        let collectable = allocations.map(|allocation| is_collectable(allocation, Some(&job)));
        assert_eq!(collectable, [false, false, false, false, true, true]);
        assert!(is_collectable(&lost, None), "the job was purged");
        assert!(is_collectable(&lost, Some(&non_sticky_job)), "no successor inherits its disk");
        let mut state = state_with_allocations(JobType::Batch, &[SECOND]);
        for status in [ClientStatus::Pending, ClientStatus::Unknown] {
            report_status(&mut state, 1, SECOND, status);
            assert!(
                !is_allocation_collectable(&state, &replaced, Some(&job), at_hour(1), at_hour(1)),
                "its successor is {status}"
            );
        }
        complete(&mut state, 2, SECOND);
        assert!(is_allocation_collectable(&state, &replaced, Some(&job), at_hour(1), at_hour(1)));
        place(&mut state, vec![Placement { id: FIRST, node_id: NODE, previous: SECOND, ..Placement::default() }]);
        assert!(
            !is_allocation_collectable(&state, &replaced, Some(&job), at_hour(1), at_hour(1)),
            "its successor ended before it received the disk"
        );
        let system = Job { kind: JobType::System, ..job };
        for (node_id, expected) in [(NODE, false), (NodeId([2; 16]), true)] {
            let lost = Allocation { node_id, ..lost.clone() };
            assert_eq!(
                is_allocation_collectable(&state, &lost, Some(&system), at_hour(1), at_hour(1)),
                expected,
                "retained only while its node exists"
            );
        }
    }

    #[test]
    fn a_lost_allocation_is_retained_until_its_follow_up_evaluation_ends() {
        let mut state = State::new();
        let id = EvaluationId([3; 16]);
        let lost = Allocation {
            desired_status: DesiredStatus::Stop,
            client_status: ClientStatus::Lost,
            followup_eval_id: id,
            ..Allocation::default()
        };
        for (status, expected) in [(EvaluationStatus::Pending, false), (EvaluationStatus::Complete, true)] {
            let evaluations = vec![Evaluation { id, job_id: "db".into(), status, ..Evaluation::default() }];
            apply(&mut state, 1, Command::EvaluationUpsert(EvaluationUpsert { evaluations }));
            assert_eq!(
                is_allocation_collectable(&state, &lost, Some(&Job::default()), at_hour(1), at_hour(1)),
                expected,
                "{status}"
            );
        }
    }
}
