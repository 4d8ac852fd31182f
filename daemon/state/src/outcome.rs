//! Predicates for an allocation's outcome, shared so that the scheduler and `depends_on` conditions agree.

use nomadd_model::{AllocState, Allocation, ClientStatus, DesiredStatus, TaskEventKind, TaskState, detail};

/// Whether the desired status or the client status of an allocation is terminal.
pub fn is_terminal(allocation: &Allocation) -> bool {
    allocation.desired_status.is_terminal() || allocation.client_status.is_terminal()
}

/// Whether an allocation has been replaced. One that disconnected and then returned has not: it continues, and its
/// replacement was stopped.
pub fn has_successor(allocation: &Allocation) -> bool {
    let has_reconnected =
        last_recorded_status(allocation).is_some_and(|state| state.value == ClientStatus::Running.as_str());
    let was_resumed = has_reconnected && allocation.desired_status == DesiredStatus::Run;
    allocation.next_allocation.is_some() && !was_resumed
}

/// The last change of the client status that servers recorded.
pub fn last_recorded_status(allocation: &Allocation) -> Option<&AllocState> {
    allocation.alloc_states.last()
}

/// Whether a batch allocation has completed its work. Clients also report `complete` for an allocation whose tasks they
/// killed, and for one that was stopped before it started and therefore has no task states.
pub fn has_completed(allocation: &Allocation) -> bool {
    let tasks = &allocation.task_states;
    let was_stopped_early = match allocation.desired_status {
        DesiredStatus::Run => was_killed_by_client(tasks.values()),
        DesiredStatus::Stop | DesiredStatus::Evict => tasks.is_empty() || tasks.values().any(was_interrupted),
    };
    allocation.client_status == ClientStatus::Complete && !was_stopped_early
}

/// Whether a client killed tasks that should be running, because no server was reachable for too long or the servers
/// were restored from a backup after ordering the stop. A kill under the job's own rules, such as `max_run_duration`,
/// carries a reason instead.
pub fn was_killed_by_client<'a>(mut tasks: impl Iterator<Item = &'a TaskState>) -> bool {
    tasks.any(|task| {
        let killing = task.events.iter().rev().find(|event| event.kind == TaskEventKind::Killing);
        was_killed(task) && killing.is_none_or(|event| event.detail(detail::KILL_REASON).is_empty())
    })
}

/// Whether a task never started or was killed.
fn was_interrupted(task: &TaskState) -> bool {
    task.started_at.unix_nanos() == 0 || was_killed(task)
}

/// Whether a task was killed, other than because its leader or the main tasks had exited.
fn was_killed(task: &TaskState) -> bool {
    let killed = task.events.last().is_some_and(|event| event.kind == TaskEventKind::Killed);
    let follows_leader_exit =
        task.events.iter().any(|event| matches!(event.kind, TaskEventKind::LeaderDead | TaskEventKind::MainDead));
    killed && !follows_leader_exit
}

#[cfg(test)]
mod tests {
    use nomadd_model::{TaskEvent, Time};

    use super::*;

    #[test]
    fn killed_batch_task_counts_as_complete_only_if_the_job_caused_the_kill() {
        let event = |kind| TaskEvent::new(kind, Time(1));
        let killing = |reason: &str| event(TaskEventKind::Killing).with_detail(detail::KILL_REASON, reason);
        for (earlier_events, expected) in [
            (vec![killing("")], false),
            (vec![killing("the host shuts down"), killing("")], false),
            (vec![killing("allocation exceeded max_run_duration")], true),
            (vec![event(TaskEventKind::MainDead), killing("")], true),
        ] {
            let events = earlier_events.into_iter().chain([event(TaskEventKind::Killed)]).collect();
            let task_states = [("t".into(), TaskState { events, ..TaskState::default() })].into();
            let allocation = Allocation { client_status: ClientStatus::Complete, task_states, ..Allocation::default() };
            assert_eq!(has_completed(&allocation), expected, "{:?}", allocation.task_states);
        }
    }
}
