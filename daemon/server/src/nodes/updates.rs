//! Commits the clients' allocation updates in batches, together with the evaluations that they trigger.
//!
//! A `CommandSet` is a version of the Raft commands, enabled once all servers support it (`leader::feature_gate`).

use std::collections::BTreeMap;
use std::time::Duration;

use nomadd_model::{
    AllocDeploymentStatus, Allocation, ClientStatus, DesiredStatus, NodeId, TaskEventKind, TaskState, Trigger,
};
use nomadd_raft::Raft;
use nomadd_rpc::AllocationUpdate;
use nomadd_runtime::Runtime;
use nomadd_scheduler::reconcile::classify::{needs_reconnect, was_killed_by_client};
use nomadd_state::{
    AllocationClientUpdate, AllocationClientUpdates, Command, CommandSet, NamespacedKey, Response, State,
};

use crate::batch::BatchWriter;
use crate::evaluation;
use crate::liveness::disconnect_rules;
use crate::reschedule;

/// The allocation updates that one node sends in one request.
pub(crate) struct NodeReport {
    pub(crate) node_id: NodeId,
    pub(crate) updates: Vec<AllocationUpdate>,
    /// The sequence number among the node's reports; zero if it has none.
    pub(crate) sequence: u64,
}

impl NodeReport {
    /// Whether a newer report of the node was already applied, in which case this one is ignored.
    pub(crate) fn is_stale(&self, state: &State) -> bool {
        self.sequence != 0 && self.sequence <= state.last_update_sequence(self.node_id)
    }
}

/// The result of committing a report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommittedReport {
    pub(crate) index: u64,
    /// Whether its services were left out, because some server cannot apply them yet.
    pub(crate) services_omitted: bool,
}

/// Writes reports.
pub(crate) struct ClientUpdateWriter {
    pub(crate) raft: Raft,
    pub(crate) runtime: Runtime,
}

impl BatchWriter for ClientUpdateWriter {
    type Item = NodeReport;
    type Output = CommittedReport;
    /// The number of reports, and whether their services were left out.
    type Metadata = (usize, bool);
    // A node batches its next updates while it waits for the response.
    const MAX_IN_FLIGHT: usize = 1;
    const MAX_WEIGHT: usize = 2048;
    const LINGER: Duration = Duration::from_millis(50);

    fn weight(item: &NodeReport) -> usize {
        let services = item.updates.iter().filter_map(|update| update.services.as_ref()).map(Vec::len);
        item.updates.len().max(1) + services.sum::<usize>()
    }

    fn command(&mut self, items: Vec<NodeReport>) -> (Command, Self::Metadata) {
        let count = items.len();
        let state = self.raft.state();
        let uses_first_command_set = state.command_set() < CommandSet::SECOND;
        let mut triggers = BTreeMap::new();
        let mut updates: Vec<AllocationClientUpdate> = Vec::new();
        for report in items {
            if report.is_stale(&state) {
                // A late report must not trigger evaluations either.
                continue;
            }
            let NodeReport { node_id, updates: reported, sequence } = report;
            for mut update in reported {
                // A node may update only its own allocations.
                let Some(stored) = state.allocation(update.id).filter(|stored| stored.node_id == node_id) else {
                    continue;
                };
                update.client_status = status_to_store(&state, stored, update.client_status);
                if let Some(trigger) = evaluation_trigger(&state, stored, &update) {
                    triggers.entry(NamespacedKey::new(&stored.namespace, &stored.job_id)).or_insert(trigger);
                }
                let mut update = to_client_update(stored, update, sequence);
                if uses_first_command_set {
                    update.downgrade_to_first_set();
                }
                // An earlier update in this batch may change the allocation, so this one is no duplicate.
                if !is_duplicate(stored, &update) || updates.iter().any(|earlier| earlier.id == update.id) {
                    updates.push(update);
                }
            }
        }
        let evaluations = triggers
            .into_iter()
            .map(|(key, trigger)| {
                evaluation::new_for_job_key(&state, &key, trigger, evaluation::new_id(&self.runtime.random))
            })
            .collect();
        (
            Command::AllocationClientUpdate(AllocationClientUpdates { updates, evaluations }),
            (count, uses_first_command_set),
        )
    }

    fn outputs(&mut self, index: u64, _: Response, (count, services_omitted): Self::Metadata) -> Vec<CommittedReport> {
        vec![CommittedReport { index, services_omitted }; count]
    }
}

/// The client status to store. A disconnected allocation that restarts, as after a reboot, stays `unknown` until it
/// runs. Until then only its replacement counts; otherwise both would.
fn status_to_store(state: &State, stored: &Allocation, reported: ClientStatus) -> ClientStatus {
    let is_restarting = (stored.client_status, reported) == (ClientStatus::Unknown, ClientStatus::Pending);
    if is_restarting && disconnect_rules(state, stored).replace { ClientStatus::Unknown } else { reported }
}

fn to_client_update(stored: &Allocation, update: AllocationUpdate, sequence: u64) -> AllocationClientUpdate {
    let AllocationUpdate {
        id,
        client_status,
        client_description,
        task_states,
        deployment_status,
        network_status,
        services,
        // A node's clock may be years off, and garbage collection goes by age, so the time of the commit is used.
        time: _,
    } = update;
    AllocationClientUpdate {
        id,
        client_status,
        client_description,
        task_states: task_states.into_iter().collect(),
        // Servers own the canary flag and the health timestamp, from which the progress deadline counts.
        deployment_status: deployment_status.map(|status| {
            let stored = stored.deployment_status.clone().unwrap_or_default();
            let timestamp = Some(stored.timestamp).filter(|_| stored.healthy == status.healthy);
            AllocDeploymentStatus { canary: stored.canary, timestamp: timestamp.unwrap_or_default(), ..status }
        }),
        network_status: network_status.map(Box::new),
        services,
        sequence,
        ..AllocationClientUpdate::default()
    }
}

/// Whether an update repeats what servers already have of a terminal allocation. A starting agent reports its finished
/// allocations again. Committing that would emit new events and reset their age. The report's sequence number need not
/// be stored, because a late earlier report cannot change a terminal allocation.
fn is_duplicate(stored: &Allocation, reported: &AllocationClientUpdate) -> bool {
    let health = |status: Option<&AllocDeploymentStatus>| status.and_then(|status| status.healthy);
    let healthy = health(reported.deployment_status.as_ref());
    stored.client_status.is_terminal()
        && reported.client_status == stored.client_status
        && reported.client_description == stored.client_description
        && (reported.task_states.is_empty() || reported.task_states == stored.task_states)
        && (healthy.is_none() || healthy == health(stored.deployment_status.as_ref()))
        && (reported.network_status.is_none() || reported.network_status == stored.network_status)
}

/// The trigger of the evaluation that this update needs, if any.
fn evaluation_trigger(state: &State, stored: &Allocation, update: &AllocationUpdate) -> Option<Trigger> {
    // A restarting allocation is marked as reconnected once it runs, and only if it could have been lost.
    let is_restarting = stored.client_status == ClientStatus::Pending && needs_reconnect(stored);
    let is_disconnected = stored.client_status == ClientStatus::Unknown
        || is_restarting && disconnect_rules(state, stored).lost_after.is_some();
    if is_disconnected && update.client_status != stored.client_status {
        return Some(Trigger::Reconnect);
    }
    let becomes_terminal = update.client_status.is_terminal() && !stored.client_status.is_terminal();
    if !becomes_terminal {
        return None;
    }
    let Some(job) = state.job(&stored.namespace, &stored.job_id) else { return Some(Trigger::JobDeregister) };
    // A service completes by itself only if a lifecycle task is its leader task. Otherwise its client stopped it,
    // because no server responded or the servers have since restored a backup. Only this evaluation gets it replaced.
    let stopped_with_leader =
        |task: &TaskState| task.events.iter().any(|event| event.kind == TaskEventKind::LeaderDead);
    let completes_by_itself = job.kind.is_batch() || update.task_states.values().any(stopped_with_leader);
    if update.client_status == ClientStatus::Complete
        && stored.desired_status == DesiredStatus::Run
        && (!completes_by_itself || was_killed_by_client(update.task_states.values()))
    {
        return Some(Trigger::RetryFailedAlloc);
    }
    let failed = Allocation { client_status: update.client_status, ..stored.clone() };
    reschedule::is_eligible(state, &failed, update.time).then_some(Trigger::RetryFailedAlloc)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nomadd_model::{
        AllocState, DisconnectStrategy, EvaluationId, Job, JobType, ReschedulePolicy, TaskEvent, TaskGroup, Time,
    };
    use nomadd_state::JobRegister;

    use super::*;

    /// A job with one group, and its allocation.
    fn running_allocation(kind: JobType, group: TaskGroup) -> (State, Allocation) {
        let (id, namespace, task_groups) = ("web".into(), "default".into(), vec![group]);
        let job = Job { id, namespace, kind, task_groups, ..Job::default() };
        let mut state = State::new();
        state.apply(2, Time(1), Command::JobRegister(JobRegister { job: Arc::new(job), ..JobRegister::default() }));
        let stored = Allocation {
            job_id: "web".into(),
            namespace: "default".into(),
            job_create_index: 2,
            task_group: "g".into(),
            client_status: ClientStatus::Running,
            ..Allocation::default()
        };
        (state, stored)
    }

    #[test]
    fn a_failure_triggers_an_evaluation_despite_an_existing_follow_up() {
        let reschedule_policy = Some(ReschedulePolicy { unlimited: true, ..ReschedulePolicy::default() });
        let group = TaskGroup { name: "g".into(), reschedule_policy, ..TaskGroup::default() };
        let (state, mut stored) = running_allocation(JobType::Service, group);
        stored.followup_eval_id = EvaluationId([7; 16]);
        let failed = AllocationUpdate { client_status: ClientStatus::Failed, ..AllocationUpdate::default() };
        assert_eq!(evaluation_trigger(&state, &stored, &failed), Some(Trigger::RetryFailedAlloc));
    }

    #[test]
    fn a_disconnected_allocation_stays_unknown_until_it_runs_if_it_may_be_replaced() {
        for (replace, before, reported, expected) in [
            (true, ClientStatus::Unknown, ClientStatus::Pending, ClientStatus::Unknown),
            (true, ClientStatus::Unknown, ClientStatus::Running, ClientStatus::Running),
            (true, ClientStatus::Unknown, ClientStatus::Failed, ClientStatus::Failed),
            (true, ClientStatus::Running, ClientStatus::Pending, ClientStatus::Pending),
            (false, ClientStatus::Unknown, ClientStatus::Pending, ClientStatus::Pending),
        ] {
            let disconnect = Some(DisconnectStrategy { replace, ..DisconnectStrategy::default() });
            let group = TaskGroup { name: "g".into(), disconnect, ..TaskGroup::default() };
            let (state, mut stored) = running_allocation(JobType::Service, group);
            stored.client_status = before;
            assert_eq!(
                status_to_store(&state, &stored, reported),
                expected,
                "{reported} after {before}, replace: {replace}"
            );
        }
    }

    #[test]
    fn a_restart_after_a_disconnect_is_evaluated_when_reported_and_when_running() {
        let reported = |client_status| AllocationUpdate { client_status, ..AllocationUpdate::default() };
        let one_minute = Some(nomadd_model::Duration::from_secs(60));
        for (lost_after, before, new_status, expected) in [
            (one_minute, ClientStatus::Unknown, ClientStatus::Pending, Some(Trigger::Reconnect)),
            (one_minute, ClientStatus::Pending, ClientStatus::Pending, None),
            (one_minute, ClientStatus::Pending, ClientStatus::Running, Some(Trigger::Reconnect)),
            // The disconnect stays recorded in `alloc_states`, so each restart would count as a reconnect.
            (None, ClientStatus::Pending, ClientStatus::Running, None),
        ] {
            let disconnect = Some(DisconnectStrategy { lost_after, ..DisconnectStrategy::default() });
            let group = TaskGroup { name: "g".into(), disconnect, ..TaskGroup::default() };
            let (state, mut stored) = running_allocation(JobType::Service, group);
            stored.alloc_states = vec![AllocState { value: "unknown".into(), ..AllocState::default() }];
            stored.client_status = before;
            assert_eq!(
                evaluation_trigger(&state, &stored, &reported(new_status)),
                expected,
                "{new_status} after {before}, {lost_after:?}"
            );
        }
    }

    #[test]
    fn client_updates_get_server_timestamps() {
        let healthy =
            |nanos| AllocDeploymentStatus { healthy: Some(true), timestamp: Time(nanos), ..Default::default() };
        for (stored, expected_nanos) in [(None, 0), (Some(healthy(3)), 3)] {
            let stored = Allocation { deployment_status: stored, ..Allocation::default() };
            let reported =
                AllocationUpdate { time: Time(7), deployment_status: Some(healthy(7)), ..Default::default() };
            let written = to_client_update(&stored, reported, 1);
            // Zero means the time at which the update is applied.
            assert_eq!((written.time, written.deployment_status), (Time(0), Some(healthy(expected_nanos))));
        }
    }

    #[test]
    fn only_an_unchanged_report_of_a_terminal_allocation_is_a_duplicate() {
        let task = |restarts| TaskState { restarts, ..TaskState::default() };
        let health = |healthy, nanos| {
            Some(AllocDeploymentStatus { healthy: Some(healthy), timestamp: Time(nanos), ..Default::default() })
        };
        let stored = Allocation {
            client_status: ClientStatus::Failed,
            client_description: "Failed tasks".into(),
            task_states: [("t".into(), task(1))].into(),
            deployment_status: health(false, 3),
            ..Allocation::default()
        };
        let reported = AllocationUpdate {
            client_status: ClientStatus::Failed,
            client_description: "Failed tasks".into(),
            task_states: [("t".into(), task(1))].into(),
            deployment_status: health(false, 7),
            time: Time(7),
            ..AllocationUpdate::default()
        };
        let status_only =
            AllocationUpdate { task_states: BTreeMap::new(), deployment_status: None, ..reported.clone() };
        for (update, expected) in [
            (reported.clone(), true),
            (status_only, true),
            (AllocationUpdate { client_status: ClientStatus::Complete, ..reported.clone() }, false),
            (AllocationUpdate { client_description: "".into(), ..reported.clone() }, false),
            (AllocationUpdate { task_states: [("t".into(), task(2))].into(), ..reported.clone() }, false),
            (AllocationUpdate { deployment_status: health(true, 7), ..reported.clone() }, false),
        ] {
            assert_eq!(is_duplicate(&stored, &to_client_update(&stored, update.clone(), 1)), expected, "{update:?}");
        }
        let running = Allocation { client_status: ClientStatus::Running, ..stored };
        let same = AllocationUpdate { client_status: ClientStatus::Running, ..reported };
        assert!(!is_duplicate(&running, &to_client_update(&running, same, 1)));
    }

    #[test]
    fn an_allocation_stopped_by_its_client_triggers_an_evaluation_if_desired_to_run() {
        let completed = AllocationUpdate { client_status: ClientStatus::Complete, ..AllocationUpdate::default() };
        let completed_with = |events: &[TaskEventKind]| {
            let events = events.iter().map(|kind| TaskEvent::new(*kind, Time(1))).collect();
            let task = TaskState { events, ..TaskState::default() };
            AllocationUpdate { task_states: [("t".into(), task)].into(), ..completed.clone() }
        };
        let killed = completed_with(&[TaskEventKind::Killed]);
        let with_leader = completed_with(&[TaskEventKind::LeaderDead, TaskEventKind::Killed]);
        let retry = Some(Trigger::RetryFailedAlloc);
        for (kind, update, expected) in [
            (JobType::Service, &completed, retry),
            (JobType::Service, &with_leader, None),
            (JobType::System, &completed, retry),
            (JobType::Batch, &completed, None),
            (JobType::Batch, &killed, retry),
        ] {
            let (state, stored) = running_allocation(kind, TaskGroup { name: "g".into(), ..TaskGroup::default() });
            assert_eq!(evaluation_trigger(&state, &stored, update), expected, "{kind}");
            let stopped = Allocation { desired_status: DesiredStatus::Stop, ..stored };
            assert_eq!(evaluation_trigger(&state, &stopped, update), None, "{kind}");
        }
    }
}
