//! The deployment watcher. Newly healthy allocations trigger the next batch or promote the canaries. Unhealthy
//! allocations are replaced or fail the deployment, as does a missed progress deadline. A group may also wait for its
//! *dependencies*, which `depends_on` blocks name.
//!
//! `decide` is a pure function of the state and of what was already handled; the loop commits its decisions. It is the
//! scheduler's plan that marks a deployment successful, once nothing is left to do.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{
    AllocationId, ClientStatus, Deployment, DeploymentId, DeploymentStatus, DeploymentStatusUpdate, DesiredTransition,
    Duration, Evaluation, JobType, SharedStr, Time, Trigger,
};
use nomadd_scheduler::reconcile::classify::{has_successor, is_healthy, is_terminal, needs_reconnect};
use nomadd_scheduler::reconcile::deployment::is_canarying;
use nomadd_state::{
    AllocationDesiredTransitions, AllocationTransition, Command, DeploymentPromote, DeploymentStatusSet, Event,
    EventKind, EventPayload, EventSubject, State,
};
use tokio::sync::broadcast;

use super::wake_time;
use crate::deployments::auto_revert::{self, Rollback};
use crate::evaluation;
use crate::liveness::disconnect_rules;
use crate::reschedule;
use crate::server::Server;

/// An action on a deployment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    /// Fail the deployment with this description.
    Fail(&'static str),
    /// Allow these failed allocations to be rescheduled within the deployment.
    Replace(Vec<AllocationId>),
    /// Every group with canaries has `auto_promote`, and all canaries are healthy.
    Promote,
    /// Evaluate the job again.
    Evaluate,
}

/// The index of the last allocation health change that was handled.
type HandledHealthIndex = u64;

/// The minimum interval between two passes over a deployment, per allocation. A pass and the evaluation that may follow
/// cost time in proportion to the allocations.
const THROTTLE_PER_ALLOCATION: Duration = Duration::from_millis(1);
/// The same interval while a health change starts the next batch or completes the deployment, where any delay slows the
/// rollout.
const ROLLING_THROTTLE_PER_ALLOCATION: Duration = Duration(25_000);
/// The maximum interval between two passes.
const MAX_THROTTLE: Duration = Duration::from_secs(1);

/// Returns the actions on a deployment, the index of the newest health change that they cover, and when to check again.
/// Progress could not be reported before `leader_since`, so each group gets a full progress deadline from then on.
fn decide(
    state: &State,
    deployment: &Deployment,
    seen_index: HandledHealthIndex,
    leader_since: Time,
    now: Time,
) -> (Vec<Decision>, HandledHealthIndex, Option<Time>) {
    if !deployment.status.is_active() || deployment.status == DeploymentStatus::Paused {
        return (Vec::new(), seen_index, None);
    }
    let job = state.job(&deployment.namespace, &deployment.job_id);
    // System jobs are never rescheduled, so their first unhealthy allocation decides.
    let is_system = job.is_some_and(|job| job.kind == JobType::System);
    let (mut newest_index, mut has_newly_healthy, mut to_replace) = (seen_index, false, Vec::new());
    let mut live_counts: BTreeMap<&SharedStr, i64> = BTreeMap::new();
    // Groups with an allocation that is not healthy. The group's counters cannot show this, because they still include
    // replaced allocations.
    let mut pending_groups: BTreeSet<&SharedStr> = BTreeSet::new();
    // Groups with an allocation that a connected client reports unhealthy, which no disconnect can explain.
    let mut unhealthy_groups: BTreeSet<&SharedStr> = BTreeSet::new();
    for allocation in state.allocations_by_deployment(deployment.id) {
        let is_live = matches!(allocation.client_status, ClientStatus::Pending | ClientStatus::Running)
            && !allocation.desired_status.is_terminal();
        *live_counts.entry(&allocation.task_group).or_default() += i64::from(is_live);
        let is_superseded = allocation.desired_status.is_terminal() || has_successor(allocation);
        if !is_superseded && !is_healthy(allocation) {
            pending_groups.insert(&allocation.task_group);
        }
        let Some(status) = &allocation.deployment_status else { continue };
        let Some(healthy) = status.healthy else { continue };
        if status.modify_index > seen_index {
            newest_index = newest_index.max(status.modify_index);
            has_newly_healthy |= healthy;
        }
        if healthy || is_superseded {
            continue;
        }
        if allocation.client_status != ClientStatus::Unknown {
            unhealthy_groups.insert(&allocation.task_group);
        }
        let group = deployment.task_groups.get(&allocation.task_group);
        let has_progress_deadline = group.is_some_and(|group| group.progress_deadline.0 > 0);
        let failed = allocation.client_status == ClientStatus::Failed;
        let can_reschedule = reschedule::is_eligible(state, allocation, reschedule::failed_at(allocation));
        if !has_progress_deadline || is_system || (failed && !can_reschedule) {
            return (vec![Decision::Fail("Failed due to unhealthy allocations")], newest_index, None);
        }
        if can_reschedule && allocation.desired_transition.reschedule != Some(true) {
            to_replace.push(allocation.id);
        }
    }
    let mut next_check: Option<Time> = None;
    let latest_deadline = deployment.task_groups.values().map(|group| group.require_progress_by).max();
    // An evaluation is needed only if more allocations must be placed, or the last one became healthy.
    let (mut needs_placements, mut all_done) = (false, true);
    let has_dependencies = job.is_some_and(|job| nomadd_state::has_dependencies(job));
    let waiting_evaluations =
        has_dependencies.then(|| state.waiting_evaluations(&deployment.namespace, &deployment.job_id));
    let dependency_blocked: BTreeSet<&SharedStr> =
        waiting_evaluations.into_iter().flatten().flat_map(|evaluation| &evaluation.waiting_groups).collect();
    for (name, group) in &deployment.task_groups {
        let canarying = is_canarying(Some(deployment), name);
        let desired = if canarying { group.desired_canaries } else { group.desired_total.max(group.desired_canaries) };
        // Healthy canaries may wait for promotion indefinitely, so a canary's replacement can start long after the
        // deadline.
        let unfinished = if canarying { &unhealthy_groups } else { &pending_groups };
        let done = group.healthy_allocs >= desired && !unfinished.contains(name);
        all_done &= done && !canarying;
        needs_placements |= live_counts.get(name).is_none_or(|count| *count < desired);
        // The state machine restarts the deadline of a group when its dependencies are satisfied again.
        if done
            || group.require_progress_by.0 == 0
            || (dependency_blocked.contains(name) && !pending_groups.contains(name))
        {
            continue;
        }
        // A group that was already complete has an old deadline, so a replacement there gets the latest deadline of any
        // group.
        let was_complete = group.healthy_allocs >= desired;
        let deadline = latest_deadline.filter(|_| was_complete).unwrap_or(group.require_progress_by);
        let mut deadline = deadline.max(leader_since.plus(group.progress_deadline));
        if deadline <= now && !unhealthy_groups.contains(name) {
            deadline =
                deadline.max(last_connectivity_change(state, deployment, name, now).plus(group.progress_deadline));
        }
        if deadline <= now {
            return (vec![Decision::Fail("Failed due to progress deadline")], newest_index, None);
        }
        next_check = Some(next_check.map_or(deadline, |next_check| next_check.min(deadline)));
    }
    let mut decisions = Vec::new();
    if !to_replace.is_empty() {
        decisions.push(Decision::Replace(to_replace));
    } else if is_ready_for_auto_promotion(state, deployment) {
        decisions.push(Decision::Promote);
    } else if has_newly_healthy && (needs_placements || all_done) {
        decisions.push(Decision::Evaluate);
    }
    (decisions, newest_index, next_check)
}

fn is_ready_for_auto_promotion(state: &State, deployment: &Deployment) -> bool {
    let groups = || deployment.task_groups.values().filter(|group| group.desired_canaries > 0);
    groups().any(|group| !group.promoted)
        && groups().all(|group| {
            group.auto_promote && (group.promoted || state.healthy_canary_count(group) >= group.desired_canaries)
        })
}

/// The last time that an allocation of a group disconnected, reconnected or was lost; `now` while one is within its
/// `lost_after`. The scheduler replaces no others during that time, so it does not count against the progress deadline.
fn last_connectivity_change(state: &State, deployment: &Deployment, group: &SharedStr, now: Time) -> Time {
    let allocations = state.allocations_by_job(&deployment.namespace, &deployment.job_id);
    let changes = allocations.filter(|allocation| allocation.task_group == *group).filter_map(|allocation| {
        let changed_at = allocation.alloc_states.last()?.time;
        let awaits_reconnect = needs_reconnect(allocation) && !is_terminal(allocation) && !has_successor(allocation);
        let lost_after = disconnect_rules(state, allocation).lost_after.filter(|_| awaits_reconnect);
        Some(changed_at.plus(lost_after.unwrap_or_default()).min(now))
    });
    changes.max().unwrap_or_default()
}

/// The state of the watcher loop.
#[derive(Debug, Default)]
struct WatcherState {
    seen_indexes: BTreeMap<DeploymentId, HandledHealthIndex>,
    /// When each deployment was last examined, on the monotonic clock.
    examined_at: BTreeMap<DeploymentId, Time>,
    /// When to examine each deployment next, on the monotonic clock.
    due_at: BTreeMap<DeploymentId, Time>,
    due_order: BTreeSet<(Time, DeploymentId)>,
}

impl WatcherState {
    fn set_due(&mut self, id: DeploymentId, due: Option<Time>) {
        if let Some(old) = self.due_at.remove(&id) {
            self.due_order.remove(&(old, id));
        }
        if let Some(due) = due {
            self.due_at.insert(id, due);
            self.due_order.insert((due, id));
        }
    }
    fn pop_due(&mut self, now: Time) -> Option<DeploymentId> {
        let &(due, id) = self.due_order.first()?;
        if due > now {
            return None;
        }
        self.set_due(id, None);
        Some(id)
    }
}

/// Watches all active deployments. Never returns.
pub(super) async fn watch(server: Server) {
    let mut leader_since = server.monotonic_now();
    loop {
        let mut events = server.raft().events();
        let mut state_replaced = server.watch_state_replaced();
        let mut watcher = WatcherState::default();
        let mut dirty: BTreeSet<DeploymentId> = server
            .state()
            .deployments()
            .filter(|deployment| deployment.status.is_active())
            .map(|deployment| deployment.id)
            .collect();
        loop {
            for id in std::mem::take(&mut dirty) {
                examine(&server, &mut watcher, leader_since, id).await;
            }
            let now = server.monotonic_now();
            let wait = watcher.due_order.first().map_or(Duration::from_secs(3600), |(due, _)| due.since(now));
            tokio::select! {
                batch = events.recv() => match batch {
                    Ok(batch) => {
                        mark_dirty(&batch.events, &mut dirty);
                        while let Ok(batch) = events.try_recv() {
                            mark_dirty(&batch.events, &mut dirty);
                        }
                    }
                    Err(broadcast::error::RecvError::Lagged(_)) => break,
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                _ = state_replaced.changed() => {
                    leader_since = server.monotonic_now();
                    break;
                }
                () = tokio::time::sleep(wait.to_std().max(std::time::Duration::from_millis(1))) => {}
            }
            let now = server.monotonic_now();
            while let Some(id) = watcher.pop_due(now) {
                dirty.insert(id);
            }
        }
    }
}

/// Marks the deployments that these events may affect.
fn mark_dirty(events: &[Event], dirty: &mut BTreeSet<DeploymentId>) {
    for event in events {
        match (&event.subject, &event.payload) {
            (EventSubject::Deployment(id), _) => {
                dirty.insert(*id);
            }
            (EventSubject::Allocation(_), Some(EventPayload::Allocation(allocation)))
                if event.kind == EventKind::AllocationUpdated
                    && allocation.deployment_id.is_some()
                    && allocation.deployment_status.is_some() =>
            {
                dirty.insert(allocation.deployment_id);
            }
            _ => {}
        }
    }
}

/// The minimum interval between two passes over a deployment.
fn min_pass_interval(deployment: &Deployment) -> Duration {
    let placed: i64 = deployment.task_groups.values().map(|group| group.placed_allocs).sum();
    let groups = || deployment.task_groups.values().filter(|group| group.desired_total > 0);
    let is_rolling = groups().any(|group| group.placed_allocs < group.desired_total);
    let is_finished = groups().next().is_some() && groups().all(|group| group.healthy_allocs >= group.desired_total);
    let per_allocation =
        if is_rolling || is_finished { ROLLING_THROTTLE_PER_ALLOCATION } else { THROTTLE_PER_ALLOCATION };
    Duration(per_allocation.0.saturating_mul(placed)).min(MAX_THROTTLE)
}

/// Examines a deployment and commits the decisions. `leader_since` is on the monotonic clock.
async fn examine(server: &Server, watcher: &mut WatcherState, leader_since: Time, id: DeploymentId) {
    let now = server.monotonic_now();
    let state = server.state();
    watcher.set_due(id, None);
    let Some(deployment) = state.deployment(id).filter(|deployment| deployment.status.is_active()) else {
        watcher.seen_indexes.remove(&id);
        watcher.examined_at.remove(&id);
        return;
    };
    if let Some(not_before) = watcher
        .examined_at
        .get(&id)
        .map(|last| last.plus(min_pass_interval(deployment)))
        .filter(|not_before| *not_before > now)
    {
        watcher.set_due(id, Some(not_before));
        return;
    }
    watcher.examined_at.insert(id, now);
    let seen_index = watcher.seen_indexes.get(&id).copied().unwrap_or_default();
    let wall_now = server.now();
    let (decisions, newest_index, next_check) =
        decide(&state, deployment, seen_index, wall_now.plus(leader_since.since(now)), wall_now);
    watcher.set_due(id, next_check.map(|due| wake_time(server, due)));
    let with_evaluation = |decision| {
        let fails = matches!(decision, Decision::Fail(_));
        let reverts = fails && auto_revert::failed_group_has_auto_revert(&state, deployment);
        let rollback = if reverts { Rollback::for_deployment(&state, deployment) } else { Rollback::Disabled };
        (decision, new_evaluation(server, &state, deployment), rollback)
    };
    let decisions: Vec<_> = decisions.into_iter().map(with_evaluation).collect();
    // Holding the snapshot during the commits would keep replaced objects in memory.
    drop(state);
    for (decision, evaluation, rollback) in decisions {
        if let Err(error) = commit_decision(server, id, decision, evaluation, rollback).await {
            tracing::warn!(deployment = %id, %error, "failed to update a deployment; retrying");
            watcher.set_due(id, Some(server.monotonic_now().plus(Duration::from_secs(1))));
            return;
        }
    }
    watcher.seen_indexes.insert(id, newest_index);
}

async fn commit_decision(
    server: &Server,
    id: DeploymentId,
    decision: Decision,
    evaluation: Option<Evaluation>,
    rollback: Rollback,
) -> crate::error::EndpointResult<()> {
    let command = match decision {
        Decision::Fail(description) => Command::DeploymentStatus(DeploymentStatusSet {
            update: DeploymentStatusUpdate {
                deployment_id: id,
                status: DeploymentStatus::Failed,
                description: rollback.describe(description),
            },
            evaluation,
            revert: rollback.into_command(server),
        }),
        Decision::Replace(ids) => {
            let transition = DesiredTransition { reschedule: Some(true), ..DesiredTransition::default() };
            let transitions =
                ids.into_iter().map(|id| AllocationTransition { id, transition: transition.clone() }).collect();
            Command::AllocationDesiredTransition(AllocationDesiredTransitions {
                transitions,
                evaluations: evaluation.into_iter().collect(),
            })
        }
        Decision::Promote => Command::DeploymentPromote(DeploymentPromote { id, groups: Vec::new(), evaluation }),
        Decision::Evaluate => match evaluation {
            Some(evaluation) => {
                server.evaluation_write_queue().write(vec![evaluation]).await?;
                return Ok(());
            }
            None => return Ok(()),
        },
    };
    server.commit(command).await.map(|_| ())
}

/// An evaluation of the job of a deployment.
pub(crate) fn new_evaluation(server: &Server, state: &State, deployment: &Deployment) -> Option<Evaluation> {
    let job = state.job(&deployment.namespace, &deployment.job_id)?;
    let eval = evaluation::new_for_job(job, Trigger::DeploymentWatcher, evaluation::new_id(&server.runtime().random));
    let priority = if deployment.eval_priority > 0 { deployment.eval_priority } else { eval.priority };
    Some(Evaluation { deployment_id: deployment.id, priority, ..eval })
}

#[cfg(test)]
mod tests;
