//! Tests of the task state machine: starts, exits, restarts, kills and their events.
//!
//! A task's *rules* are its settings for lifecycle, restarts and stopping. A task is *adopted* when its process is
//! found running after an agent restart. A *rerun* restarts it together with the other tasks, in lifecycle order. The
//! last argument of `handle` seeds the jitter of the restart delay.

use nomadd_model::RestartPolicy;

use super::*;
use crate::allocation::restart::OnSuccess;

fn rules() -> TaskRules {
    TaskRules {
        role: LifecycleRole::Main,
        leader: false,
        restart: RestartPolicy {
            attempts: 1,
            delay: Duration::from_secs(1),
            interval: Duration::from_secs(60),
            mode: "fail".to_owned(),
            render_templates: false,
        },
        on_success: OnSuccess::Restart,
        kill_timeout: Duration::from_secs(5),
        shutdown_delay: Duration(0),
    }
}
fn time_at(seconds: i64) -> Time {
    Time(1_000_000_000_000 + seconds * 1_000_000_000)
}
fn exit(code: i32) -> TaskInput {
    TaskInput::Exited(TaskExit { code, ..TaskExit::default() })
}
fn kill(mode: KillMode) -> TaskInput {
    TaskInput::Kill { reason: String::new(), mode }
}
fn running_task(rules: TaskRules) -> TaskStateMachine {
    let mut task = TaskStateMachine::new(rules, time_at(0));
    assert_eq!(task.handle(TaskInput::Start, time_at(0), 0), Some(Action::Start));
    assert_eq!(task.handle(TaskInput::Started { started_at: time_at(0), warnings: vec![] }, time_at(0), 0), None);
    task
}
fn messages(task: &TaskStateMachine) -> Vec<String> {
    task.state().events.iter().map(TaskEvent::display_message).collect()
}

#[test]
fn failing_task_restarts_until_its_attempts_are_exhausted() {
    let mut task = running_task(rules());
    assert_eq!(task.handle(exit(7), time_at(1), 0), None);
    assert_eq!((task.phase(), task.state().state), (Phase::RestartDelay, TaskStatus::Pending));
    assert_eq!(task.handle(TaskInput::Tick, time_at(1), 0), None);
    assert_eq!(task.handle(TaskInput::Tick, time_at(2), 0), Some(Action::Start));
    task.handle(TaskInput::Started { started_at: time_at(2), warnings: vec![] }, time_at(2), 0);
    assert_eq!(task.handle(exit(7), time_at(3), 0), None);
    assert!(task.has_failed());
    assert_eq!((task.state().restarts, task.state().finished_at), (1, time_at(3)));
    let expected = [
        "Task received by client",
        "Building Task Directory",
        "Task started by client",
        "Exit Code: 7",
        "Task restarting in 1s",
        "Task started by client",
        "Exit Code: 7",
        "Exceeded allowed attempts 1 in interval 1m0s and mode is \"fail\"",
    ];
    assert_eq!(messages(&task), expected);
}

#[test]
fn a_killed_task_waits_for_its_shutdown_delay_and_does_not_restart() {
    let mut task = running_task(TaskRules { shutdown_delay: Duration::from_secs(3), ..rules() });
    assert_eq!(task.handle(kill(KillMode::Delayed), time_at(1), 0), None);
    assert_eq!(task.deadline(), Some(time_at(4)));
    assert_eq!(task.handle(TaskInput::Tick, time_at(4), 0), Some(Action::Stop));
    assert_eq!(task.handle(exit(0), time_at(5), 0), None);
    assert!(task.has_succeeded());
    let expected = [
        "Sent interrupt. Waiting 5s before force killing",
        "Waiting for shutdown_delay of 3s before killing the task.",
        "Exit Code: 0",
        "Task successfully killed",
    ];
    assert_eq!(messages(&task)[3..], expected);
}

#[test]
fn an_immediate_kill_skips_the_shutdown_delay() {
    let mut task = running_task(TaskRules { shutdown_delay: Duration::from_secs(3), ..rules() });
    assert_eq!(task.handle(kill(KillMode::Immediate), time_at(1), 0), Some(Action::Stop));
    let mut task = running_task(TaskRules { shutdown_delay: Duration::from_secs(3), ..rules() });
    task.handle(kill(KillMode::Delayed), time_at(1), 0);
    assert_eq!(task.handle(kill(KillMode::Immediate), time_at(2), 0), Some(Action::Stop));
}

#[test]
fn a_kill_during_the_start_takes_effect_after_it() {
    let mut task = TaskStateMachine::new(rules(), time_at(0));
    task.handle(TaskInput::Start, time_at(0), 0);
    assert_eq!(task.handle(kill(KillMode::Delayed), time_at(0), 0), None);
    assert_eq!(
        task.handle(TaskInput::Started { started_at: time_at(1), warnings: vec![] }, time_at(1), 0),
        Some(Action::Stop)
    );
}

#[test]
fn kill_before_the_start_or_between_restarts_marks_the_task_dead() {
    let mut task = TaskStateMachine::new(rules(), time_at(0));
    task.handle(kill(KillMode::Delayed), time_at(0), 0);
    assert!(task.has_succeeded());
    let mut task = running_task(rules());
    task.handle(exit(1), time_at(1), 0);
    task.handle(kill(KillMode::Delayed), time_at(1), 0);
    assert!(task.has_succeeded());
}

#[test]
fn a_requested_restart_is_immediate_and_does_not_count() {
    let mut task = running_task(rules());
    for round in 0..5 {
        let reason = "User requested task to restart".to_owned();
        let restart = TaskInput::Restart { reason, mode: RestartMode::Requested };
        assert_eq!(task.handle(restart, time_at(round), 0), Some(Action::Stop));
        assert_eq!(task.handle(exit(1), time_at(round), 0), Some(Action::Start));
        task.handle(TaskInput::Started { started_at: time_at(round), warnings: vec![] }, time_at(round), 0);
    }
    assert_eq!((task.phase(), task.state().restarts), (Phase::Running, 5));
    assert_eq!(task.state().events.len(), 10);
}

#[test]
fn fatal_start_failure_fails_the_task() {
    let mut task = TaskStateMachine::new(rules(), time_at(0));
    task.handle(TaskInput::Start, time_at(0), 0);
    let failure = StartFailure {
        step: StartStep::Driver,
        message: "no such file".to_owned(),
        recoverability: Recoverability::Fatal,
    };
    assert_eq!(task.handle(TaskInput::StartFailed(failure), time_at(1), 0), None);
    assert!(task.has_failed());
    assert_eq!(messages(&task)[2..], ["no such file", "Error was unrecoverable"]);
}

#[test]
fn long_event_details_are_truncated() {
    let long_message = format!("x{}", "ü".repeat(1 << 20));
    // The limit falls inside a multi-byte character.
    let expected = format!("x{}…", "ü".repeat(999));
    let mut task = TaskStateMachine::new(rules(), time_at(0));
    task.handle(TaskInput::Start, time_at(0), 0);
    let failure =
        StartFailure { step: StartStep::Driver, message: long_message.clone(), recoverability: Recoverability::Fatal };
    task.handle(TaskInput::StartFailed(failure), time_at(1), 0);
    assert_eq!(messages(&task)[2], expected);
    let mut stored = task.stored().clone();
    stored.state.events = vec![
        TaskEvent::new(nomadd_model::TaskEventKind::DriverFailure, time_at(1))
            .with_detail(detail::DRIVER_ERROR, long_message),
    ];
    assert_eq!(messages(&TaskStateMachine::restore(rules(), stored)), [expected]);
}

#[test]
fn restored_task_handles_adoption_and_process_loss() {
    let stored = running_task(rules()).stored().clone();
    let bytes = rmp_serde::to_vec_named(&stored).unwrap();
    let stored: StoredTask = rmp_serde::from_slice(&bytes).unwrap();
    let mut task = TaskStateMachine::restore(rules(), stored.clone());
    assert_eq!(task.handle(TaskInput::Adopted { started_at: time_at(0) }, time_at(9), 0), None);
    assert_eq!(task.phase(), Phase::Running);
    let mut task = TaskStateMachine::restore(rules(), stored.clone());
    let process_lost = TaskInput::ProcessLost { message: "the host was restarted".to_owned() };
    assert_eq!(task.handle(process_lost.clone(), time_at(9), 0), Some(Action::Start));
    let mut task = TaskStateMachine::restore(rules(), stored);
    task.handle(kill(KillMode::Delayed), time_at(9), 0);
    assert_eq!(task.handle(TaskInput::Adopted { started_at: time_at(0) }, time_at(9), 0), Some(Action::Stop));
    assert_eq!(task.handle(process_lost, time_at(9), 0), None);
    assert!(task.is_dead());
}

#[test]
fn oom_kill_is_reported_in_the_exit_event() {
    let mut task = running_task(rules());
    let oom_exit = TaskExit { code: 137, signal: 9, out_of_memory: true, ..TaskExit::default() };
    task.handle(TaskInput::Exited(oom_exit), time_at(1), 0);
    assert_eq!(messages(&task)[3], "Exit Code: 137, Signal: 9, Exit Message: \"OOM Killed\"");
}

#[test]
fn a_rerun_task_waits_to_start_in_lifecycle_order() {
    let mut task = running_task(rules());
    let rerun = TaskInput::Rerun { reason: "User requested all tasks to restart".to_owned() };
    assert_eq!(task.handle(rerun.clone(), time_at(1), 0), Some(Action::Stop));
    assert_eq!(task.handle(exit(1), time_at(2), 0), None);
    assert_eq!((task.phase(), task.state().restarts), (Phase::Waiting, 1));
    assert_eq!(task.handle(TaskInput::Start, time_at(2), 0), Some(Action::Start));
    let mut task = running_task(TaskRules { on_success: OnSuccess::Complete, ..rules() });
    task.handle(exit(0), time_at(1), 0);
    assert!(task.has_succeeded());
    assert_eq!(task.handle(rerun, time_at(2), 0), None);
    assert_eq!((task.phase(), task.state().state), (Phase::Waiting, TaskStatus::Pending));
}

#[test]
fn an_interrupted_start_is_repeated_unless_the_task_is_being_killed() {
    let mut task = TaskStateMachine::new(rules(), time_at(0));
    task.handle(TaskInput::Start, time_at(0), 0);
    let stored = task.stored().clone();
    let mut task = TaskStateMachine::restore(rules(), stored.clone());
    assert_eq!(task.handle(TaskInput::NotStarted, time_at(1), 0), Some(Action::Start));
    let mut task = TaskStateMachine::restore(rules(), stored);
    task.handle(kill(KillMode::Delayed), time_at(1), 0);
    assert_eq!(task.handle(TaskInput::NotStarted, time_at(1), 0), None);
    assert!(task.is_dead());
}

#[test]
fn every_kind_of_restart_waits_for_the_shutdown_delay() {
    let restart = |mode| TaskInput::Restart { reason: String::new(), mode };
    let rerun = TaskInput::Rerun { reason: String::new() };
    for input in [restart(RestartMode::Requested), restart(RestartMode::Failure), rerun] {
        let mut task = running_task(TaskRules { shutdown_delay: Duration::from_secs(3), ..rules() });
        assert_eq!(task.handle(input, time_at(1), 0), None);
        assert_eq!(task.clone().handle(kill(KillMode::Immediate), time_at(2), 0), Some(Action::Stop));
        assert_eq!(task.handle(TaskInput::Tick, time_at(4), 0), Some(Action::Stop));
        task.handle(exit(0), time_at(5), 0);
        assert_eq!((task.state().restarts, task.is_dead()), (1, false));
    }
}

#[test]
fn events_omit_errno_numbers_and_are_taken_once() {
    let mut task = TaskStateMachine::new(rules(), time_at(0));
    task.handle(TaskInput::Start, time_at(0), 0);
    assert_eq!(task.take_new_events().len(), 2);
    task.handle(TaskInput::StartFailed(StartFailure::fatal(std::io::Error::from_raw_os_error(13))), time_at(1), 0);
    assert_eq!(task.take_new_events()[0].display_message(), "Permission denied");
    assert!(task.take_new_events().is_empty());
}
