//! The node drainer. It marks allocations for migration as their `migrate` blocks allow, lets batch jobs run until the
//! deadline, stops system jobs last, and completes the drain.
//!
//! `decide` is a pure function of the state, the draining nodes and the time; the loop commits its decisions. The
//! scheduler replaces marked allocations, and each healthy replacement allows the next migration.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{
    Allocation, AllocationId, ClientStatus, DeploymentStatus, DesiredTransition, DrainStrategy, Duration, Evaluation,
    Job, JobType, Node, NodeEvent, NodeId, NodeStatus, TaskGroup, Time, Trigger,
};
use nomadd_scheduler::reconcile::classify::{has_successor, is_terminal, needs_reconnect};
use nomadd_state::{
    AllocationDesiredTransitions, AllocationTransition, ClaimPhase, Command, Event, EventSubject, NamespacedKey,
    NodeDrainSet, State,
};
use tokio::sync::broadcast;

use super::{MAX_SLEEP, wake_time};
use crate::allocations;
use crate::error::EndpointResult;
use crate::evaluation;
use crate::liveness::disconnect_rules;
use crate::nodes::drain::{DrainStatus, drain_metadata};
use crate::reschedule;
use crate::server::Server;

/// How long allocation changes are collected before a pass, because they arrive in bursts.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The delay before retrying a failed commit.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long after a drain's deadline CSI plugins stay, so that the volumes of the stopped allocations can be
/// unpublished.
const UNMOUNT_GRACE: Duration = Duration::from_secs(120);
/// The maximum number of allocations marked in one Raft log entry.
const MAX_MIGRATIONS_PER_ENTRY: usize = 2048;

/// The reason why a drain completes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Completion {
    /// No allocation is left to wait for.
    Empty,
    /// The deadline has passed, and the remaining allocations are stopped.
    Deadline,
}

/// The actions of one pass.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    /// These allocations are marked for migration.
    pub(crate) migrate: BTreeSet<AllocationId>,
    /// The drains of these nodes then complete.
    pub(crate) completed: Vec<(NodeId, Completion)>,
    /// The next drain deadline.
    pub(crate) next_deadline: Option<Time>,
}

/// Decides the next actions for draining nodes. Nodes that were removed or are no longer draining are skipped.
pub(crate) fn decide(state: &State, draining: &BTreeSet<NodeId>, now: Time) -> Decision {
    let mut decision = Decision::default();
    let mut jobs = BTreeSet::new();
    for node in draining.iter().filter_map(|&id| state.node(id)) {
        let Some(strategy) = &node.drain_strategy else { continue };
        if let Some(completion) = completion_reason(state, node, strategy, now) {
            let unmount_deadline = (completion == Completion::Deadline)
                .then(|| strategy.force_deadline.max(strategy.started_at).plus(UNMOUNT_GRACE));
            if has_mounted_volumes(state, node)
                && unmount_deadline.is_none_or(|unmount_deadline| now < unmount_deadline)
            {
                let workloads = unmarked_allocations(state, node, strategy)
                    .filter(|allocation| !state.job_for_allocation(allocation).is_some_and(|job| is_csi_plugin(job)));
                decision.migrate.extend(workloads.map(|allocation| allocation.id));
                let due = unmount_deadline.or((strategy.deadline.0 > 0).then_some(strategy.force_deadline));
                decision.next_deadline = decision.next_deadline.into_iter().chain(due).min();
                continue;
            }
            decision.migrate.extend(unmarked_allocations(state, node, strategy).map(|allocation| allocation.id));
            decision.completed.push((node.id, completion));
            continue;
        }
        if strategy.deadline.0 > 0 {
            let due = strategy.force_deadline;
            decision.next_deadline = Some(decision.next_deadline.map_or(due, |next| next.min(due)));
        }
        let live_allocations = state.allocations_by_node(node.id).filter(|allocation| !is_terminal(allocation));
        jobs.extend(live_allocations.map(|allocation| NamespacedKey::new(&allocation.namespace, &allocation.job_id)));
    }
    for job in jobs.iter().filter_map(|key| state.job(&key.namespace, &key.id)) {
        // Batch jobs may run until the deadline, and system jobs stop last.
        if job.kind == JobType::Service && !job.stop && !is_csi_plugin(job) {
            job.task_groups.iter().for_each(|group| select_migrations(state, job, group, &mut decision.migrate));
        }
    }
    decision
}

/// The reason why a node's drain is complete, if it is.
fn completion_reason(state: &State, node: &Node, strategy: &DrainStrategy, now: Time) -> Option<Completion> {
    let is_past_deadline = match strategy.deadline.0 {
        0 => false,
        deadline => deadline < 0 || strategy.force_deadline <= now,
    };
    if is_past_deadline {
        return Some(Completion::Deadline);
    }
    let mut blocking_allocations =
        state.allocations_by_node(node.id).filter(|allocation| !stops_last(state, allocation));
    blocking_allocations
        .all(|allocation| allocation.client_status.is_terminal() && !awaits_disk_migration(state, allocation))
        .then_some(Completion::Empty)
}

/// Whether an allocation's successor has yet to fetch its ephemeral disk from this node and start. The drain must wait,
/// because the operator may power the node off afterwards.
fn awaits_disk_migration(state: &State, allocation: &Allocation) -> bool {
    let group = reschedule::task_group(state, allocation);
    let next = |current: &&Allocation| state.allocation(current.next_allocation).map(|next| &**next);
    // Intermediate successors may have ended before they received the disk. One that failed or restarted has it.
    let has_files =
        |successor: &Allocation| successor.has_run() || successor.task_states.values().any(|task| task.restarts > 0);
    let mut successors = std::iter::successors(next(&allocation), next)
        .take_while(|successor| successor.client_status != ClientStatus::Failed && !has_files(successor));
    group.is_some_and(|group| group.ephemeral_disk.migrate)
        && successors.any(|successor| matches!(successor.client_status, ClientStatus::Pending | ClientStatus::Unknown))
}

/// Whether an allocation stops after all others: system jobs, and CSI plugins that other allocations need.
fn stops_last(state: &State, allocation: &Allocation) -> bool {
    state.job_for_allocation(allocation).is_some_and(|job| job.kind == JobType::System || is_csi_plugin(job))
}

fn is_csi_plugin(job: &Job) -> bool {
    job.task_groups.iter().flat_map(|group| &group.tasks).any(|task| task.csi_plugin_config.is_some())
}

/// Whether a node still needs its CSI plugins to unpublish the volumes of allocations that leave.
fn has_mounted_volumes(state: &State, node: &Node) -> bool {
    let ignores_system_jobs = node.drain_strategy.as_ref().is_some_and(|strategy| strategy.ignore_system_jobs);
    let stays_on_node = |id: AllocationId| {
        let job = state
            .allocation(id)
            .filter(|allocation| !is_terminal(allocation))
            .and_then(|allocation| state.job_for_allocation(allocation));
        job.is_some_and(|job| is_csi_plugin(job) || (ignores_system_jobs && job.kind == JobType::System))
    };
    let mut claims = state.csi_volumes_on_node(node.id).flat_map(|volume| &volume.claims);
    node.status == NodeStatus::Ready
        && claims.any(|claim| {
            claim.node_id == node.id && claim.phase != ClaimPhase::NodeDetached && !stays_on_node(claim.alloc_id)
        })
}

/// The live allocations of a node that are not yet marked for migration.
fn unmarked_allocations<'a>(
    state: &'a State,
    node: &Node,
    strategy: &'a DrainStrategy,
) -> impl Iterator<Item = &'a Allocation> {
    state.allocations_by_node(node.id).map(AsRef::as_ref).filter(move |allocation| {
        let ignored = strategy.ignore_system_jobs
            && state.job_for_allocation(allocation).is_some_and(|job| job.kind == JobType::System);
        !ignored && !is_terminal(allocation) && !is_marked_for_migration(allocation)
    })
}

/// Selects as many allocations of a group as `max_parallel` allows. Marked allocations count as unavailable at once, so
/// a slow scheduler cannot cause the limit to be exceeded. Nothing is selected during an active rollout: a newly
/// healthy allocation would let the rollout and the drain proceed together, and exceed the limit.
fn select_migrations(state: &State, job: &Job, group: &TaskGroup, migrate: &mut BTreeSet<AllocationId>) {
    let Some(strategy) = &group.migrate else { return };
    let is_rolling_out = has_active_rollout(state, job, group);
    let (mut healthy, mut candidates) = (0_i64, Vec::new());
    for allocation in state.allocations_by_job(&job.namespace, &job.id) {
        let is_live_in_group = allocation.task_group == group.name && !is_terminal(allocation);
        if !is_live_in_group || is_marked_for_migration(allocation) || migrate.contains(&allocation.id) {
            continue;
        }
        // As in Nomad, an unhealthy allocation counts too, so that it does not block the drain for ever. A disconnected
        // allocation that has a successor is not counted twice.
        let is_counted = !has_successor(allocation);
        let has_health_status =
            is_counted && allocation.deployment_status.as_ref().is_some_and(|status| status.healthy.is_some());
        // A disconnected allocation is unavailable until it runs again. Without `lost_after` that may never happen, so
        // the drain does not wait for it. Migrating it costs no availability, so it goes first.
        let is_restarting = allocation.client_status == ClientStatus::Pending && needs_reconnect(allocation);
        let is_connected = allocation.client_status != ClientStatus::Unknown && !is_restarting;
        let has_no_lost_after = || disconnect_rules(state, allocation).lost_after.is_none();
        let host = state.node(allocation.node_id);
        let is_draining = host.is_some_and(|node| node.drain_strategy.is_some());
        // As in rollouts, an allocation on a host that is shutting down counts as unavailable.
        let is_host_stopping = host.is_some_and(|node| node.status == NodeStatus::Initializing);
        healthy +=
            i64::from(has_health_status && (is_draining || !is_host_stopping && (is_connected || has_no_lost_after())));
        if is_draining {
            candidates.push((has_health_status && is_connected, allocation.id));
        } else if is_rolling_out && is_counted && !allocation.belongs_to_job_version(job) {
            return;
        }
    }
    candidates.sort_unstable();
    let allowed_migrations = healthy.saturating_sub(group.count.saturating_sub(strategy.max_parallel));
    let allowed_migrations = usize::try_from(allowed_migrations).unwrap_or_default();
    migrate.extend(candidates.into_iter().take(allowed_migrations).map(|(_, id)| id));
}

/// Whether a group's rollout is progressing by itself: it is not paused, and waits for neither a promotion nor a
/// dependency (`depends_on`). It must also have a running progress deadline, which starts at the first placement;
/// before that it may be blocked indefinitely.
fn has_active_rollout(state: &State, job: &Job, group: &TaskGroup) -> bool {
    state.latest_deployment(&job.namespace, &job.id).is_some_and(|deployment| {
        let group_state = deployment.task_groups.get(&group.name);
        let is_progressing = group_state.is_some_and(|group_state| {
            let has_deadline = group_state.require_progress_by.0 > 0;
            has_deadline && (group_state.desired_canaries == 0 || group_state.promoted)
        });
        let awaits_dependency = || {
            state
                .waiting_evaluations(&job.namespace, &job.id)
                .any(|evaluation| evaluation.waiting_groups.contains(&group.name))
        };
        deployment.belongs_to_job_version(job)
            && is_progressing
            && !awaits_dependency()
            && deployment.status == DeploymentStatus::Running
    })
}

fn is_marked_for_migration(allocation: &Allocation) -> bool {
    allocation.desired_transition.migrate == Some(true)
}

/// The state of the drainer loop.
#[derive(Debug, Default)]
struct DrainerState {
    draining: BTreeSet<NodeId>,
    /// The time of the next pass, on the monotonic clock.
    next_pass_at: Option<Time>,
}

impl DrainerState {
    fn new(state: &State, now: Time) -> Self {
        let draining = state.nodes().filter(|node| node.drain_strategy.is_some()).map(|node| node.id).collect();
        Self { draining, next_pass_at: Some(now) }
    }

    fn schedule(&mut self, time: Time) {
        self.next_pass_at = Some(self.next_pass_at.map_or(time, |due| due.min(time)));
    }

    fn apply_events(&mut self, state: &State, events: &[Event], now: Time) {
        for event in events {
            match &event.subject {
                EventSubject::Node(id) => {
                    if state.node(*id).is_some_and(|node| node.drain_strategy.is_some()) {
                        self.draining.insert(*id);
                        self.schedule(now);
                    } else {
                        self.draining.remove(id);
                    }
                }
                EventSubject::DeletedNode(node) => {
                    self.draining.remove(&node.id);
                }
                EventSubject::Allocation(_)
                | EventSubject::Deployment(_)
                | EventSubject::Job(_)
                | EventSubject::DeletedJob(_)
                | EventSubject::CsiVolume(_)
                    if !self.draining.is_empty() =>
                {
                    self.schedule(now.plus(DEBOUNCE));
                }
                _ => {}
            }
        }
    }
}

/// Watches all draining nodes. Never returns.
pub(super) async fn watch(server: Server) {
    loop {
        let mut events = server.raft().events();
        let mut state_replaced = server.watch_state_replaced();
        let mut drainer = DrainerState::new(&server.state(), server.monotonic_now());
        loop {
            if drainer.next_pass_at.is_some_and(|due| due <= server.monotonic_now()) {
                drainer.next_pass_at = run_pass(&server, &drainer.draining).await;
            }
            let wait = drainer.next_pass_at.map_or(Duration::from_secs(3600), |due| due.since(server.monotonic_now()));
            tokio::select! {
                batch = events.recv() => match batch {
                    Ok(batch) => {
                        drainer.apply_events(&server.state(), &batch.events, server.monotonic_now());
                        while let Ok(batch) = events.try_recv() {
                            drainer.apply_events(&server.state(), &batch.events, server.monotonic_now());
                        }
                    }
                    Err(broadcast::error::RecvError::Lagged(_)) => break,
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                _ = state_replaced.changed() => break,
                () = tokio::time::sleep(wait.to_std().max(std::time::Duration::from_millis(1))) => {}
            }
        }
    }
}

/// Runs one pass, and returns the time of the next on the monotonic clock.
async fn run_pass(server: &Server, draining: &BTreeSet<NodeId>) -> Option<Time> {
    if draining.is_empty() {
        return None;
    }
    let (state, now) = (server.state(), server.now());
    let decision = decide(&state, draining, now);
    let next = decision.next_deadline.unwrap_or(now.plus(MAX_SLEEP));
    match commit_decision(server, &state, decision, now).await {
        Ok(()) => Some(wake_time(server, next)),
        Err(error) => {
            tracing::warn!(%error, "failed to commit a drain step; retrying");
            Some(server.monotonic_now().plus(RETRY_INTERVAL))
        }
    }
}

async fn commit_decision(server: &Server, state: &State, decision: Decision, now: Time) -> EndpointResult<()> {
    let Decision { migrate, completed, next_deadline: _ } = decision;
    let marked: Vec<_> = migrate.into_iter().collect();
    for chunk in marked.chunks(MAX_MIGRATIONS_PER_ENTRY) {
        server.commit(Command::AllocationDesiredTransition(migration_command(server, state, chunk))).await?;
    }
    for (id, completion) in completed {
        let Some(node) = state.node(id) else { continue };
        let details = (completion == Completion::Deadline).then(|| ("deadline_reached".to_owned(), "true".to_owned()));
        let event = NodeEvent {
            message: "Node drain complete".to_owned(),
            subsystem: "Drain".to_owned(),
            timestamp: now,
            details: details.into_iter().collect(),
            ..NodeEvent::default()
        };
        let command = NodeDrainSet {
            id,
            expected_strategy: node.drain_strategy.clone(),
            last_drain: Some(drain_metadata(node, None, DrainStatus::Complete, now)),
            event: Some(event),
            ..NodeDrainSet::default()
        };
        let refused = server.raft().propose(Command::NodeDrain(command)).await?.response.refused().cloned();
        match refused {
            None => tracing::info!(node = %id, name = %node.name, ?completion, "node drain complete"),
            // The drain was changed or the node was removed meanwhile, so the next pass decides again.
            Some(reason) => tracing::debug!(node = %id, %reason, "a drain changed before its completion was committed"),
        }
    }
    Ok(())
}

/// Builds the command that marks allocations for migration, with an evaluation for each of their jobs.
fn migration_command(server: &Server, state: &State, ids: &[AllocationId]) -> AllocationDesiredTransitions {
    let transition = |id: AllocationId| {
        let node = state.allocation(id).and_then(|allocation| state.node(allocation.node_id));
        let is_forced = node.and_then(|node| node.drain_strategy.as_ref()).is_some_and(|drain| drain.deadline.0 < 0);
        let force_stop = allocations::force_stop_flag(state).filter(|_| is_forced);
        DesiredTransition { migrate: Some(true), force_stop, ..DesiredTransition::default() }
    };
    let mut evaluations: BTreeMap<NamespacedKey, Evaluation> = BTreeMap::new();
    for allocation in ids.iter().filter_map(|&id| state.allocation(id)) {
        let key = NamespacedKey::new(&allocation.namespace, &allocation.job_id);
        if let Some(job) = state.job(&key.namespace, &key.id) {
            let new_evaluation =
                || evaluation::new_for_job(job, Trigger::NodeDrain, evaluation::new_id(&server.runtime().random));
            evaluations.entry(key).or_insert_with(new_evaluation);
        }
    }
    AllocationDesiredTransitions {
        transitions: ids.iter().map(|&id| AllocationTransition { id, transition: transition(id) }).collect(),
        evaluations: evaluations.into_values().collect(),
    }
}

#[cfg(test)]
mod tests;
