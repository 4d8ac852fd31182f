//! Empties the nodes that are drained: marks their allocations for migration as the groups' `migrate` blocks allow, lets batch
//! jobs run until the deadline, stops system jobs last, and says when a drain is over.
//!
//! `decide` is a pure function of the state, the drained nodes and the time; the loop around it writes the decisions. The
//! scheduler replaces what is marked, and a replacement's health, as its client judges it, lets the next ones follow.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{
    Allocation, AllocationId, ClientStatus, DeploymentStatus, DesiredTransition, DrainStrategy, Duration, Evaluation,
    Job, JobType, Node, NodeEvent, NodeId, NodeStatus, TaskGroup, Time, Trigger,
};
use nomadd_scheduler::reconcile::classify::{is_succeeded, is_terminal, needs_reconnect};
use nomadd_state::{
    AllocationDesiredTransitions, AllocationTransition, ClaimPhase, Command, Event, JobKey, NodeDrainSet, State,
    Subject,
};
use tokio::sync::broadcast;

use super::{MAX_SLEEP, wake_time};
use crate::allocations;
use crate::error::EndpointResult;
use crate::evaluation;
use crate::liveness::disconnect_rules;
use crate::nodes::drain::{Stage, drain_metadata};
use crate::reschedule;
use crate::server::Server;

/// How long changes of allocations are gathered before they are looked at: many of them come at a time.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// How long after a decision that was not written it is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long after a drain's deadline CSI plugins stay, so that the volumes of the stopped allocations can be unpublished.
const UNMOUNT_GRACE: Duration = Duration::from_secs(120);
/// How many allocations one entry of the log marks at most.
const CHUNK: usize = 2048;

/// Why a drain is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Completion {
    /// Nothing is left that it waits for.
    Empty,
    /// Its time is over: what is left is made to go.
    Deadline,
}

/// What has to happen now.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Decision {
    /// These allocations are marked for migration.
    pub(crate) migrate: BTreeSet<AllocationId>,
    /// The drains of these nodes are over after that.
    pub(crate) over: Vec<(NodeId, Completion)>,
    /// When the next deadline ends one.
    pub(crate) next: Option<Time>,
}

/// What has to happen to drained nodes now. Nodes of the set that are gone or no longer drained are passed over.
pub(crate) fn decide(state: &State, drained: &BTreeSet<NodeId>, now: Time) -> Decision {
    let mut decision = Decision::default();
    let mut jobs = BTreeSet::new();
    for node in drained.iter().filter_map(|&id| state.node(id)) {
        let Some(strategy) = &node.drain_strategy else { continue };
        if let Some(ending) = ending(state, node, strategy, now) {
            let limit = (ending == Completion::Deadline)
                .then(|| strategy.force_deadline.max(strategy.started_at).plus(UNMOUNT_GRACE));
            if has_mounted_volumes(state, node) && limit.is_none_or(|limit| now < limit) {
                let users =
                    left(state, node, strategy).filter(|found| !state.job_of(found).is_some_and(|job| is_plugin(job)));
                decision.migrate.extend(users.map(|allocation| allocation.id));
                let due = limit.or((strategy.deadline.0 > 0).then_some(strategy.force_deadline));
                decision.next = decision.next.into_iter().chain(due).min();
                continue;
            }
            decision.migrate.extend(left(state, node, strategy).map(|allocation| allocation.id));
            decision.over.push((node.id, ending));
            continue;
        }
        if strategy.deadline.0 > 0 {
            let due = strategy.force_deadline;
            decision.next = Some(decision.next.map_or(due, |next| next.min(due)));
        }
        let waited_for = state.allocations_by_node(node.id).filter(|allocation| !is_terminal(allocation));
        jobs.extend(waited_for.map(|allocation| JobKey::new(&allocation.namespace, &allocation.job_id)));
    }
    for job in jobs.iter().filter_map(|key| state.job(&key.namespace, &key.id)) {
        // Batch jobs may end by themselves until the deadline, system jobs go last.
        if job.kind == JobType::Service && !job.stop && !is_plugin(job) {
            job.task_groups.iter().for_each(|group| select_migrations(state, job, group, &mut decision.migrate));
        }
    }
    decision
}

/// Why the drain of a node is over, if it is.
fn ending(state: &State, node: &Node, strategy: &DrainStrategy, now: Time) -> Option<Completion> {
    let late = match strategy.deadline.0 {
        0 => false,
        deadline => deadline < 0 || strategy.force_deadline <= now,
    };
    if late {
        return Some(Completion::Deadline);
    }
    let mut waited_for = state.allocations_by_node(node.id).filter(|allocation| !stops_last(state, allocation));
    waited_for
        .all(|found| found.client_status.is_terminal() && !awaits_disk_migration(state, found))
        .then_some(Completion::Empty)
}

/// Whether the one that replaces an allocation has yet to fetch its files from this node, or to begin with them: whoever
/// has drained the node may switch it off next.
fn awaits_disk_migration(state: &State, allocation: &Allocation) -> bool {
    let group = reschedule::group_of(state, allocation);
    let next = |one: &&Allocation| state.allocation(one.next_allocation).map(|next| &**next);
    // Those after it may have ended before they had the files; who fails, or was tried in vain, has them.
    let has_files =
        |successor: &Allocation| successor.has_run() || successor.task_states.values().any(|task| task.restarts > 0);
    let mut successors = std::iter::successors(next(&allocation), next)
        .take_while(|successor| successor.client_status != ClientStatus::Failed && !has_files(successor));
    group.is_some_and(|group| group.ephemeral_disk.migrate)
        && successors.any(|successor| matches!(successor.client_status, ClientStatus::Pending | ClientStatus::Unknown))
}

/// Whether it stays until all others are gone: system jobs, and plugins that others' volumes need.
fn stops_last(state: &State, allocation: &Allocation) -> bool {
    state.job_of(allocation).is_some_and(|job| job.kind == JobType::System || is_plugin(job))
}

fn is_plugin(job: &Job) -> bool {
    job.task_groups.iter().flat_map(|group| &group.tasks).any(|task| task.csi_plugin_config.is_some())
}

/// Whether a node still needs its CSI plugins to unpublish the volumes of allocations that leave.
fn has_mounted_volumes(state: &State, node: &Node) -> bool {
    let ignores_system_jobs = node.drain_strategy.as_ref().is_some_and(|strategy| strategy.ignore_system_jobs);
    let stays = |id: AllocationId| {
        let job = state.allocation(id).filter(|found| !is_terminal(found)).and_then(|found| state.job_of(found));
        job.is_some_and(|job| is_plugin(job) || (ignores_system_jobs && job.kind == JobType::System))
    };
    let mut claims = state.csi_volumes_on(node.id).flat_map(|volume| &volume.claims);
    node.status == NodeStatus::Ready
        && claims
            .any(|claim| claim.node_id == node.id && claim.state != ClaimPhase::NodeDetached && !stays(claim.alloc_id))
}

/// What has not been told to leave a node whose drain is over.
fn left<'a>(state: &'a State, node: &Node, strategy: &'a DrainStrategy) -> impl Iterator<Item = &'a Allocation> {
    state.allocations_by_node(node.id).map(AsRef::as_ref).filter(move |allocation| {
        let ignored =
            strategy.ignore_system_jobs && state.job_of(allocation).is_some_and(|job| job.kind == JobType::System);
        !ignored && !is_terminal(allocation) && !is_marked(allocation)
    })
}

/// Lets as many allocations of a group go as may be away at a time. Those that were let go before count as away from
/// that moment on, so that a slow scheduler does not let more go than the block says. None goes while an update has
/// the next turn: one that becomes healthy lets it replace others at the same moment, and together more would be away
/// than allowed.
fn select_migrations(state: &State, job: &Job, group: &TaskGroup, migrate: &mut BTreeSet<AllocationId>) {
    let Some(block) = &group.migrate else { return };
    let is_updated = has_active_rollout(state, job, group);
    let (mut healthy, mut candidates) = (0_i64, Vec::new());
    for allocation in state.allocations_by_job(&job.namespace, &job.id) {
        let here = allocation.task_group == group.name && !is_terminal(allocation);
        if !here || is_marked(allocation) || migrate.contains(&allocation.id) {
            continue;
        }
        // As Nomad counts it: what was found unhealthy is not waited for for ever. One that is out of contact and has a successor
        // does not count beside it.
        let counts = !is_succeeded(allocation);
        let judged = counts && allocation.deployment_status.as_ref().is_some_and(|status| status.healthy.is_some());
        // One that may come back is away until it runs again; without `lost_after` that may be never, and is not waited
        // for. To let that one go itself takes nothing away, so it goes first.
        let is_restarting = allocation.client_status == ClientStatus::Pending && needs_reconnect(allocation);
        let is_heard = allocation.client_status != ClientStatus::Unknown && !is_restarting;
        let may_stay_away = || disconnect_rules(state, allocation).lost_after.is_none();
        let host = state.node(allocation.node_id);
        let is_drained = host.is_some_and(|node| node.drain_strategy.is_some());
        // As updates see it: what is on a host that shuts down is about to be away.
        let host_stops = host.is_some_and(|node| node.status == NodeStatus::Initializing);
        healthy += i64::from(judged && (is_drained || !host_stops && (is_heard || may_stay_away())));
        if is_drained {
            candidates.push((judged && is_heard, allocation.id));
        } else if is_updated && counts && !allocation.is_of(job) {
            return;
        }
    }
    candidates.sort_unstable();
    let budget = healthy.saturating_sub(group.count.saturating_sub(block.max_parallel));
    let budget = usize::try_from(budget).unwrap_or_default();
    migrate.extend(candidates.into_iter().take(budget).map(|(_, id)| id));
}

/// Whether an update of a group goes on by itself: nobody has paused it, and it waits neither for a promotion nor
/// for a dependency. Its progress deadline ends it, and runs from its first placement on: until then it may wait for room for
/// ever.
fn has_active_rollout(state: &State, job: &Job, group: &TaskGroup) -> bool {
    state.latest_deployment(&job.namespace, &job.id).is_some_and(|found| {
        let part = found.task_groups.get(&group.name);
        let goes_on = part.is_some_and(|part| {
            let has_deadline = part.require_progress_by.0 > 0;
            has_deadline && (part.desired_canaries == 0 || part.promoted)
        });
        let waits = || {
            state.waiting_evaluations(&job.namespace, &job.id).any(|found| found.waiting_groups.contains(&group.name))
        };
        found.is_of(job) && goes_on && !waits() && found.status == DeploymentStatus::Running
    })
}

fn is_marked(allocation: &Allocation) -> bool {
    allocation.desired_transition.migrate == Some(true)
}

/// What the loop remembers.
#[derive(Debug, Default)]
struct Watched {
    drained: BTreeSet<NodeId>,
    /// When to look again, on the steady clock.
    due: Option<Time>,
}

impl Watched {
    fn new(state: &State, now: Time) -> Self {
        let drained = state.nodes().filter(|node| node.drain_strategy.is_some()).map(|node| node.id).collect();
        Self { drained, due: Some(now) }
    }

    fn schedule(&mut self, time: Time) {
        self.due = Some(self.due.map_or(time, |due| due.min(time)));
    }

    fn note(&mut self, state: &State, events: &[Event], now: Time) {
        for event in events {
            match &event.subject {
                Subject::Node(id) => {
                    if state.node(*id).is_some_and(|node| node.drain_strategy.is_some()) {
                        self.drained.insert(*id);
                        self.schedule(now);
                    } else {
                        self.drained.remove(id);
                    }
                }
                Subject::DeletedNode(node) => {
                    self.drained.remove(&node.id);
                }
                Subject::Allocation(_)
                | Subject::Deployment(_)
                | Subject::Job(_)
                | Subject::DeletedJob(_)
                | Subject::CsiVolume(_)
                    if !self.drained.is_empty() =>
                {
                    self.schedule(now.plus(DEBOUNCE));
                }
                _ => {}
            }
        }
    }
}

/// Watches all drained nodes, for ever.
pub(super) async fn watch(server: Server) {
    loop {
        let mut events = server.raft().events();
        let mut replaced = server.replaced();
        let mut watched = Watched::new(&server.state(), server.steady());
        loop {
            if watched.due.is_some_and(|due| due <= server.steady()) {
                watched.due = examine(&server, &watched.drained).await;
            }
            let wait = watched.due.map_or(Duration::from_secs(3600), |due| due.since(server.steady()));
            tokio::select! {
                batch = events.recv() => match batch {
                    Ok(batch) => {
                        watched.note(&server.state(), &batch.events, server.steady());
                        while let Ok(batch) = events.try_recv() {
                            watched.note(&server.state(), &batch.events, server.steady());
                        }
                    }
                    Err(broadcast::error::RecvError::Lagged(_)) => break,
                    Err(broadcast::error::RecvError::Closed) => return,
                },
                _ = replaced.changed() => break,
                () = tokio::time::sleep(wait.to_std().max(std::time::Duration::from_millis(1))) => {}
            }
        }
    }
}

/// Decides and acts; returns when to look again, on the steady clock.
async fn examine(server: &Server, drained: &BTreeSet<NodeId>) -> Option<Time> {
    if drained.is_empty() {
        return None;
    }
    let (state, now) = (server.state(), server.now());
    let decision = decide(&state, drained, now);
    let next = decision.next.unwrap_or(now.plus(MAX_SLEEP));
    match act(server, &state, decision, now).await {
        Ok(()) => Some(wake_time(server, next)),
        Err(error) => {
            tracing::warn!(%error, "failed to commit a drain step; retrying");
            Some(server.steady().plus(RETRY_INTERVAL))
        }
    }
}

async fn act(server: &Server, state: &State, decision: Decision, now: Time) -> EndpointResult<()> {
    let Decision { migrate, over, next: _ } = decision;
    let marked: Vec<_> = migrate.into_iter().collect();
    for chunk in marked.chunks(CHUNK) {
        server.commit(Command::AllocationDesiredTransition(migration_command(server, state, chunk))).await?;
    }
    for (id, ending) in over {
        let Some(node) = state.node(id) else { continue };
        let details = (ending == Completion::Deadline).then(|| ("deadline_reached".to_owned(), "true".to_owned()));
        let event = NodeEvent {
            message: "Node drain complete".to_owned(),
            subsystem: "Drain".to_owned(),
            timestamp: now,
            details: details.into_iter().collect(),
            ..NodeEvent::default()
        };
        let set = NodeDrainSet {
            id,
            of: node.drain_strategy.clone(),
            last_drain: Some(drain_metadata(node, None, Stage::Complete, now)),
            event: Some(event),
            ..NodeDrainSet::default()
        };
        let refused = server.raft().propose(Command::NodeDrain(set)).await?.response.refused().cloned();
        match refused {
            None => tracing::info!(node = %id, name = %node.name, ?ending, "node drain complete"),
            // Somebody changed the drain meanwhile, or removed the node: that is decided anew.
            Some(reason) => tracing::debug!(node = %id, %reason, "a drain changed before its completion was committed"),
        }
    }
    Ok(())
}

/// The marks of allocations, and an evaluation of each of their jobs.
fn migration_command(server: &Server, state: &State, ids: &[AllocationId]) -> AllocationDesiredTransitions {
    let transition = |id: AllocationId| {
        let node = state.allocation(id).and_then(|allocation| state.node(allocation.node_id));
        let is_forced = node.and_then(|node| node.drain_strategy.as_ref()).is_some_and(|drain| drain.deadline.0 < 0);
        let force_stop = allocations::force_stop_flag(state).filter(|_| is_forced);
        DesiredTransition { migrate: Some(true), force_stop, ..DesiredTransition::default() }
    };
    let mut evaluations: BTreeMap<JobKey, Evaluation> = BTreeMap::new();
    for allocation in ids.iter().filter_map(|&id| state.allocation(id)) {
        let key = JobKey::new(&allocation.namespace, &allocation.job_id);
        if let Some(job) = state.job(&key.namespace, &key.id) {
            let make = || evaluation::of_job(job, Trigger::NodeDrain, evaluation::id(&server.runtime().seeds));
            evaluations.entry(key).or_insert_with(make);
        }
    }
    AllocationDesiredTransitions {
        transitions: ids.iter().map(|&id| AllocationTransition { id, transition: transition(id) }).collect(),
        evaluations: evaluations.into_values().collect(),
    }
}

#[cfg(test)]
mod tests;
