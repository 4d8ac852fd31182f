//! Tests of the allocation state machine: start order, stop order and reported status.
//!
//! A *suspended* allocation was stopped by a host shutdown or power loss, and resumes once the servers confirm that it
//! should still run. An *adopted* task was found running after an agent restart.

use nomadd_model::{RestartPolicy, UpdateStrategy};

use super::*;
use crate::allocation::restart::OnSuccess;
use crate::allocation::task::{Phase, TaskExit};

fn time_at(seconds: i64) -> Time {
    Time(1_000_000_000_000 + seconds * 1_000_000_000)
}

fn rules(role: LifecycleRole) -> TaskRules {
    let restart = RestartPolicy { mode: "fail".to_owned(), ..RestartPolicy::default() };
    let (leader, on_success) = (false, OnSuccess::Complete);
    let (kill_timeout, shutdown_delay) = (Duration::from_secs(5), Duration(0));
    TaskRules { role, leader, restart, on_success, kill_timeout, shutdown_delay }
}

/// A state machine with a simulated clock.
struct Scenario {
    state_machine: AllocationStateMachine,
    now: Time,
}

impl Scenario {
    fn new(group: GroupRules, tasks: &[(&str, TaskRules)]) -> Self {
        let tasks = tasks.iter().map(|(name, rules)| (SharedStr::from(*name), rules.clone())).collect();
        Self { state_machine: AllocationStateMachine::new(group, tasks, time_at(0)), now: time_at(0) }
    }
    fn handle(&mut self, input: AllocationInput) -> Vec<String> {
        let actions = self.state_machine.handle(input, self.now, 0);
        actions.iter().map(|action| format!("{:?} {}", action.action, action.task).to_lowercase()).collect()
    }
    fn start(&mut self) -> Vec<String> {
        self.handle(AllocationInput::Start)
    }
    fn report_started(&mut self, task: &str) -> Vec<String> {
        self.handle(AllocationInput::Task(task.into(), TaskInput::Started { started_at: self.now, warnings: vec![] }))
    }
    fn report_exited(&mut self, task: &str, code: i32) -> Vec<String> {
        self.handle(AllocationInput::Task(task.into(), TaskInput::Exited(TaskExit { code, ..TaskExit::default() })))
    }
    fn stop(&mut self) -> Vec<String> {
        self.handle(AllocationInput::Stop(KillMode::Delayed))
    }
    fn tick_at(&mut self, second: i64) -> Vec<String> {
        self.now = time_at(second);
        self.handle(AllocationInput::Tick)
    }
    fn last_event(&self, task: &str) -> String {
        self.state_machine.tasks[task].state().events.last().unwrap().display_message()
    }
}

const NO_ACTIONS: &[&str] = &[];

#[test]
fn setup_failure_fails_every_task_with_the_reason() {
    let mut scenario = Scenario::new(
        GroupRules::default(),
        &[("web", rules(LifecycleRole::Main)), ("last", rules(LifecycleRole::Poststop))],
    );
    assert_eq!(scenario.handle(AllocationInput::SetupFailed("no network".to_owned())), NO_ACTIONS);
    assert!(scenario.state_machine.is_done());
    assert_eq!(scenario.state_machine.status(), (ClientStatus::Failed, "Failed tasks"));
    assert_eq!(
        (scenario.last_event("web"), scenario.last_event("last")),
        ("no network".to_owned(), "no network".to_owned())
    );
    assert_eq!(scenario.start(), NO_ACTIONS);
}

#[test]
fn lifecycle_tasks_start_in_order_around_the_main_task() {
    let mut scenario = Scenario::new(
        GroupRules::default(),
        &[
            ("after", rules(LifecycleRole::Poststart)),
            ("cleanup", rules(LifecycleRole::Poststop)),
            ("init", rules(LifecycleRole::Prestart)),
            ("main", rules(LifecycleRole::Main)),
            ("side", rules(LifecycleRole::PrestartSidecar)),
        ],
    );
    assert_eq!(scenario.start(), ["start init", "start side"]);
    assert_eq!(scenario.report_started("init"), NO_ACTIONS);
    assert_eq!(scenario.report_exited("init", 0), NO_ACTIONS);
    assert_eq!(scenario.report_started("side"), ["start main"]);
    assert_eq!(scenario.state_machine.status(), (ClientStatus::Running, "Tasks are running"));
    assert_eq!(scenario.report_started("main"), ["start after"]);
    scenario.report_started("after");
    assert_eq!(scenario.report_exited("after", 0), NO_ACTIONS);
    assert_eq!(scenario.report_exited("main", 0), ["stop side"]);
    assert_eq!(scenario.last_event("side"), "Sent interrupt. Waiting 5s before force killing");
    assert_eq!(scenario.report_exited("side", 0), ["start cleanup"]);
    scenario.report_started("cleanup");
    scenario.report_exited("cleanup", 0);
    assert!(scenario.state_machine.is_done());
    assert_eq!(scenario.state_machine.status(), (ClientStatus::Complete, "All tasks have completed"));
}

#[test]
fn a_failed_prestart_task_keeps_the_main_task_from_starting() {
    let mut scenario = Scenario::new(
        GroupRules::default(),
        &[("init", rules(LifecycleRole::Prestart)), ("main", rules(LifecycleRole::Main))],
    );
    scenario.start();
    scenario.report_started("init");
    assert_eq!(scenario.report_exited("init", 1), NO_ACTIONS);
    assert!(scenario.state_machine.is_done());
    assert_eq!(scenario.last_event("main"), "Task's sibling \"init\" failed");
    assert_eq!(scenario.state_machine.status(), (ClientStatus::Failed, "Failed tasks"));
}

#[test]
fn stop_order_is_leader_then_other_tasks_then_sidecars_then_poststop() {
    let mut scenario = Scenario::new(
        GroupRules::default(),
        &[
            ("boss", TaskRules { leader: true, ..rules(LifecycleRole::Main) }),
            ("cleanup", rules(LifecycleRole::Poststop)),
            ("helper", rules(LifecycleRole::Main)),
            ("other", rules(LifecycleRole::Main)),
            ("side", rules(LifecycleRole::PrestartSidecar)),
        ],
    );
    scenario.start();
    scenario.report_started("side");
    for task in ["boss", "helper", "other"] {
        scenario.report_started(task);
    }
    assert_eq!(scenario.stop(), ["stop boss"]);
    assert_eq!(scenario.report_exited("boss", 0), ["stop helper", "stop other"]);
    assert_eq!(scenario.report_exited("helper", 0), NO_ACTIONS);
    assert_eq!(scenario.report_exited("other", 0), ["stop side"]);
    assert_eq!(scenario.report_exited("side", 0), ["start cleanup"]);
}

#[test]
fn the_leaders_exit_stops_the_other_tasks() {
    let leader = TaskRules { leader: true, ..rules(LifecycleRole::Main) };
    let mut scenario =
        Scenario::new(GroupRules::default(), &[("boss", leader), ("helper", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("boss");
    scenario.report_started("helper");
    assert_eq!(scenario.report_exited("boss", 0), ["stop helper"]);
    scenario.report_exited("helper", 143);
    let events = &scenario.state_machine.tasks["helper"].state().events;
    assert!(events.iter().any(|event| event.display_message() == "Leader Task in Group dead"));
    assert_eq!(scenario.state_machine.status().0, ClientStatus::Complete);
}

#[test]
fn a_failed_task_stops_its_siblings() {
    let mut scenario =
        Scenario::new(GroupRules::default(), &[("a", rules(LifecycleRole::Main)), ("b", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("a");
    scenario.report_started("b");
    assert_eq!(scenario.report_exited("a", 1), ["stop b"]);
    scenario.report_exited("b", 0);
    assert_eq!(scenario.state_machine.status(), (ClientStatus::Failed, "Failed tasks"));
}

#[test]
fn group_shutdown_delay_precedes_the_stop_and_can_be_skipped() {
    let group = || GroupRules { shutdown_delay: Duration::from_secs(10), ..GroupRules::default() };
    let mut scenario = Scenario::new(group(), &[("main", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("main");
    assert_eq!(scenario.stop(), NO_ACTIONS);
    assert_eq!(scenario.state_machine.deadline(time_at(0)), Some(time_at(10)));
    assert_eq!(scenario.tick_at(10), ["stop main"]);
    let mut scenario = Scenario::new(group(), &[("main", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("main");
    scenario.stop();
    assert_eq!(scenario.handle(AllocationInput::Stop(KillMode::Immediate)), ["stop main"]);
}

#[test]
fn exceeding_max_run_duration_completes_without_running_poststop() {
    let group = GroupRules { max_run_duration: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut scenario =
        Scenario::new(group, &[("main", rules(LifecycleRole::Main)), ("cleanup", rules(LifecycleRole::Poststop))]);
    scenario.start();
    scenario.report_started("main");
    assert_eq!(scenario.state_machine.deadline(time_at(1)), Some(time_at(60)));
    assert_eq!(scenario.tick_at(60), ["stop main"]);
    assert_eq!(scenario.last_event("main"), "allocation exceeded max_run_duration");
    assert_eq!(scenario.report_exited("main", 143), NO_ACTIONS);
    assert!(scenario.state_machine.is_done());
    assert_eq!(scenario.state_machine.status(), (ClientStatus::Complete, "allocation exceeded max_run_duration"));
}

#[test]
fn a_failed_allocation_stays_failed_when_its_last_task_exceeds_max_run_duration() {
    let group = GroupRules { max_run_duration: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut main = rules(LifecycleRole::Main);
    main.restart.attempts = 0;
    let mut scenario = Scenario::new(group, &[("main", main), ("copy", rules(LifecycleRole::Poststop))]);
    scenario.start();
    scenario.report_started("main");
    assert_eq!(scenario.report_exited("main", 1), ["start copy"]);
    scenario.report_started("copy");
    assert_eq!(scenario.tick_at(60), ["stop copy"]);
    scenario.report_exited("copy", 143);
    assert_eq!(scenario.state_machine.status().0, ClientStatus::Failed);
}

#[test]
fn in_place_update_does_not_extend_max_run_duration() {
    let group = GroupRules { max_run_duration: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut scenario = Scenario::new(group.clone(), &[("main", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("main");
    scenario.state_machine.replace_rules(group, BTreeMap::new(), time_at(50));
    assert_eq!(scenario.tick_at(60), ["stop main"]);
}

fn with_health_checks(min_healthy: i64, deadline: i64) -> GroupRules {
    let update = UpdateStrategy {
        health_check: "checks".to_owned(),
        min_healthy_time: Duration::from_secs(min_healthy),
        healthy_deadline: Duration::from_secs(deadline),
        ..UpdateStrategy::default()
    };
    GroupRules { health: Some(update), ..GroupRules::default() }
}

#[test]
fn an_allocation_is_healthy_when_all_tasks_ran_for_long_enough() {
    let mut scenario = Scenario::new(
        with_health_checks(10, 60),
        &[("main", rules(LifecycleRole::Main)), ("init", rules(LifecycleRole::Prestart))],
    );
    scenario.start();
    scenario.report_started("init");
    scenario.report_exited("init", 0);
    scenario.now = time_at(3);
    scenario.report_started("main");
    assert_eq!(scenario.state_machine.deadline(time_at(3)), Some(time_at(13)));
    scenario.tick_at(12);
    assert!(scenario.state_machine.health().is_none());
    assert_eq!(
        scenario.state_machine.deadline(time_at(14)),
        Some(time_at(14)),
        "an overdue health evaluation is due immediately"
    );
    scenario.tick_at(13);
    assert_eq!(scenario.state_machine.health().unwrap().healthy, Some(true));
    assert_eq!(scenario.state_machine.deadline(time_at(13)), None);
}

#[test]
fn waiting_before_the_start_does_not_count_towards_deadlines() {
    let mut scenario = Scenario::new(with_health_checks(10, 60), &[("main", rules(LifecycleRole::Main))]);
    scenario.now = time_at(600);
    assert_eq!(scenario.start(), ["start main"]);
    assert!(scenario.state_machine.health().is_none());
    assert_eq!(scenario.state_machine.deadline(time_at(600)), Some(time_at(660)));
}

#[test]
fn an_allocation_is_unhealthy_when_a_task_fails_or_the_deadline_passes() {
    let mut scenario = Scenario::new(with_health_checks(10, 60), &[("main", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("main");
    scenario.report_exited("main", 1);
    assert_eq!(scenario.state_machine.health().unwrap().healthy, Some(false));
    assert_eq!(scenario.last_event("main"), "Unhealthy because of failed task");
    let mut scenario = Scenario::new(with_health_checks(10, 60), &[("main", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.tick_at(60);
    assert_eq!(scenario.state_machine.health().unwrap().healthy, Some(false));
    assert_eq!(scenario.last_event("main"), "Task not running by healthy_deadline of 1m0s");
}

#[test]
fn migration_health_emits_no_task_events() {
    let group = GroupRules { health_purpose: HealthPurpose::Migration, ..with_health_checks(10, 60) };
    let mut scenario = Scenario::new(group, &[("main", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("main");
    scenario.report_exited("main", 1);
    assert_eq!(scenario.state_machine.health().unwrap().healthy, Some(false));
    assert_ne!(scenario.last_event("main"), "Unhealthy because of failed task");
}

#[test]
fn restored_allocation_resumes_its_stop_sequence() {
    let tasks =
        [("boss", TaskRules { leader: true, ..rules(LifecycleRole::Main) }), ("helper", rules(LifecycleRole::Main))];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.start();
    scenario.report_started("boss");
    scenario.report_started("helper");
    scenario.stop();
    let bytes = rmp_serde::to_vec_named(&scenario.state_machine.to_stored()).unwrap();
    let stored_state: StoredRunnerState = rmp_serde::from_slice(&bytes).unwrap();
    let rules = tasks.iter().map(|(name, rules)| (SharedStr::from(*name), rules.clone())).collect();
    let state_machine = AllocationStateMachine::restore(GroupRules::default(), rules, stored_state, time_at(5));
    let mut scenario = Scenario { state_machine, now: time_at(5) };
    assert_eq!(
        scenario.handle(AllocationInput::Task("boss".into(), TaskInput::Adopted { started_at: time_at(0) })),
        ["stop boss"]
    );
    assert_eq!(scenario.state_machine.tasks["helper"].phase(), Phase::Running);
    assert_eq!(scenario.report_exited("boss", 0), ["stop helper"]);
}

#[test]
fn an_adopted_task_whose_start_was_not_persisted_does_not_start_twice() {
    let mut scenario =
        Scenario::new(GroupRules::default(), &[("a", rules(LifecycleRole::Main)), ("b", rules(LifecycleRole::Main))]);
    let adopted = ["a", "b"].map(|task| (SharedStr::from(task), TaskInput::Adopted { started_at: time_at(0) }));
    assert_eq!(scenario.handle(AllocationInput::AdoptedTasks(adopted.into())), NO_ACTIONS);
    assert_eq!(scenario.tick_at(1), NO_ACTIONS);
    assert_eq!(scenario.state_machine.status().0, ClientStatus::Running);
}

#[test]
fn a_restart_affects_only_running_tasks() {
    let mut scenario =
        Scenario::new(GroupRules::default(), &[("a", rules(LifecycleRole::Main)), ("b", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("a");
    assert_eq!(scenario.handle(AllocationInput::Restart(None)), ["stop a"]);
    assert_eq!(scenario.report_exited("a", 0), ["start a"]);
}

#[test]
fn restart_all_reruns_lifecycle_tasks_in_order_after_all_have_exited() {
    let mut scenario = Scenario::new(
        GroupRules::default(),
        &[
            ("after", rules(LifecycleRole::Poststart)),
            ("init", rules(LifecycleRole::Prestart)),
            ("main", rules(LifecycleRole::Main)),
            ("side", rules(LifecycleRole::PrestartSidecar)),
        ],
    );
    scenario.start();
    scenario.report_started("side");
    scenario.report_started("init");
    scenario.report_exited("init", 0);
    scenario.report_started("main");
    scenario.report_started("after");
    scenario.report_exited("after", 0);
    assert_eq!(scenario.handle(AllocationInput::RestartAll), ["stop main"]);
    assert_eq!(scenario.report_exited("main", 130), ["stop side"]);
    assert_eq!(scenario.report_exited("side", 130), ["start init", "start side"]);
    scenario.report_started("side");
    scenario.report_started("init");
    assert_eq!(scenario.report_exited("init", 0), ["start main"]);
    assert_eq!(scenario.report_started("main"), ["start after"]);
    assert_eq!(scenario.state_machine.status().0, ClientStatus::Running);
}

#[test]
fn max_run_duration_does_not_affect_a_stopping_allocation() {
    let group = GroupRules { max_run_duration: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut scenario = Scenario::new(group, &[("main", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("main");
    assert_eq!(scenario.stop(), ["stop main"]);
    assert_eq!(scenario.state_machine.deadline(time_at(61)), None);
    assert_eq!(scenario.tick_at(61), NO_ACTIONS);
    scenario.report_exited("main", 0);
    assert_eq!(scenario.state_machine.status(), (ClientStatus::Complete, "All tasks have completed"));
}

/// Simulates an agent restart: a new state machine from the persisted state.
fn after_agent_restart(scenario: &Scenario, tasks: &[(&str, TaskRules)]) -> Scenario {
    let rules = tasks.iter().map(|(name, rules)| (SharedStr::from(*name), rules.clone())).collect();
    let state_machine =
        AllocationStateMachine::restore(GroupRules::default(), rules, scenario.state_machine.to_stored(), scenario.now);
    Scenario { state_machine, now: scenario.now }
}

#[test]
fn a_host_shutdown_stops_gracefully_and_resumes_only_after_confirmation() {
    let tasks = [
        ("boss", TaskRules { leader: true, ..rules(LifecycleRole::Main) }),
        ("cleanup", rules(LifecycleRole::Poststop)),
        ("done", rules(LifecycleRole::Main)),
        ("init", rules(LifecycleRole::Prestart)),
        ("side", rules(LifecycleRole::PrestartSidecar)),
    ];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    assert_eq!(scenario.start(), ["start init", "start side"]);
    scenario.report_started("init");
    scenario.report_started("side");
    assert_eq!(scenario.report_exited("init", 0), ["start boss", "start done"]);
    scenario.report_started("boss");
    scenario.report_started("done");
    scenario.report_exited("done", 0);
    assert_eq!(scenario.handle(AllocationInput::HostShutdown), ["stop boss"]);
    assert_eq!(scenario.last_event("boss"), "the host is shutting down");
    assert_eq!(scenario.report_exited("boss", 1), ["stop side"]);
    assert_eq!(scenario.report_exited("side", 0), ["start cleanup"]);
    scenario.report_started("cleanup");
    assert_eq!(scenario.state_machine.status().0, ClientStatus::Running);
    assert_eq!(scenario.report_exited("cleanup", 0), NO_ACTIONS);
    // The status is not terminal, so the servers neither replace nor complete the allocation.
    assert!(scenario.state_machine.is_suspended() && !scenario.state_machine.is_done());
    assert_eq!(scenario.state_machine.status().0, ClientStatus::Pending);
    assert!(scenario.state_machine.task_states().values().all(|state| !state.failed));
    assert_eq!(scenario.state_machine.deadline(scenario.now), None);

    let mut restarted = after_agent_restart(&scenario, &tasks);
    assert_eq!(
        (restarted.start(), restarted.tick_at(1000)),
        (vec![], vec![]),
        "no server has confirmed the allocation"
    );
    assert_eq!(restarted.handle(AllocationInput::Resume), ["start init", "start side"]);
    restarted.report_started("side");
    restarted.report_started("init");
    assert_eq!(restarted.report_exited("init", 0), ["start boss"], "a completed main task does not run again");

    let mut stopped = after_agent_restart(&scenario, &tasks);
    assert_eq!(stopped.stop(), NO_ACTIONS, "its poststop tasks ran when the host stopped");
    assert!(stopped.state_machine.is_done());
    assert_eq!(stopped.state_machine.status(), (ClientStatus::Complete, "All tasks have completed"));
}

#[test]
fn a_stopping_allocation_becomes_terminal_at_a_host_shutdown() {
    let tasks = [("web", rules(LifecycleRole::Main)), ("last", rules(LifecycleRole::Poststop))];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.start();
    scenario.report_started("web");
    assert_eq!(scenario.stop(), ["stop web"]);
    assert_eq!(scenario.handle(AllocationInput::HostShutdown), NO_ACTIONS);
    assert_eq!(scenario.report_exited("web", 0), ["start last"]);
    scenario.report_started("last");
    scenario.report_exited("last", 0);
    assert!(scenario.state_machine.is_done() && !scenario.state_machine.is_suspended());
    assert_eq!(scenario.state_machine.status().0, ClientStatus::Complete);
}

#[test]
fn an_allocation_stopped_during_a_host_shutdown_does_not_resume() {
    let tasks = [("web", rules(LifecycleRole::Main))];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.start();
    scenario.report_started("web");
    assert_eq!(scenario.handle(AllocationInput::HostShutdown), ["stop web"]);
    // The host rebooted before the agent persisted the stop, and the servers have replaced the allocation.
    let mut restarted = after_agent_restart(&scenario, &tasks);
    assert_eq!(restarted.stop(), NO_ACTIONS);
    assert_eq!(restarted.report_exited("web", 0), NO_ACTIONS);
    assert!(restarted.state_machine.is_done() && !restarted.state_machine.is_suspended());
    assert_eq!(restarted.state_machine.status().0, ClientStatus::Complete);
}

#[test]
fn an_allocation_that_finishes_during_a_host_shutdown_is_terminal() {
    let group = GroupRules { shutdown_delay: Duration::from_secs(30), ..GroupRules::default() };
    let mut scenario = Scenario::new(group, &[("work", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("work");
    assert_eq!(scenario.handle(AllocationInput::HostShutdown), NO_ACTIONS);
    scenario.report_exited("work", 0);
    assert!(scenario.state_machine.is_done() && !scenario.state_machine.is_suspended());
    assert_eq!(scenario.state_machine.status().0, ClientStatus::Complete);
}

#[test]
fn a_suspended_allocation_fails_on_a_setup_error_and_otherwise_restarts_its_deadlines() {
    let tasks = [("web", rules(LifecycleRole::Main))];
    let mut scenario =
        Scenario::new(GroupRules { max_run_duration: Some(Duration::from_secs(60)), ..GroupRules::default() }, &tasks);
    scenario.start();
    scenario.report_started("web");
    scenario.handle(AllocationInput::HostShutdown);
    scenario.report_exited("web", 0);
    assert!(scenario.state_machine.is_suspended());
    let mut failed_setup = after_agent_restart(&scenario, &tasks);
    failed_setup.handle(AllocationInput::SetupFailed("no plugin".to_owned()));
    assert_eq!(failed_setup.state_machine.status().0, ClientStatus::Failed);
    scenario.now = time_at(3600);
    assert_eq!(scenario.handle(AllocationInput::Resume), ["start web"]);
    scenario.report_started("web");
    assert_eq!(scenario.tick_at(3659), NO_ACTIONS);
    assert_eq!(scenario.tick_at(3661), ["stop web"]);
}

#[test]
fn a_setup_error_after_a_power_loss_fails_the_allocation() {
    let mut scenario = Scenario::new(GroupRules::default(), &[("web", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("web");
    scenario.state_machine.suspended = true;
    assert_eq!(scenario.handle(AllocationInput::SetupFailed("no plugin".to_owned())), NO_ACTIONS);
    assert!(scenario.state_machine.is_done());
    assert_eq!(scenario.state_machine.status().0, ClientStatus::Failed);
}

#[test]
fn a_restart_pending_at_a_power_loss_waits_for_the_servers() {
    let mut web = rules(LifecycleRole::Main);
    (web.restart.attempts, web.restart.interval) = (1, Duration::from_secs(600));
    web.restart.delay = Duration::from_secs(15);
    let tasks = [("web", web)];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.start();
    scenario.report_started("web");
    assert_eq!(scenario.report_exited("web", 1), NO_ACTIONS);
    (scenario.state_machine.suspended, scenario.now) = (true, time_at(3600));
    let mut restarted = after_agent_restart(&scenario, &tasks);
    assert_eq!((restarted.state_machine.deadline(scenario.now), restarted.tick_at(3600)), (None, vec![]));
    assert_eq!(restarted.handle(AllocationInput::Resume), ["start web"]);
}

#[test]
fn after_a_power_loss_tasks_restart_in_order_including_prestart_tasks() {
    let tasks = [
        ("done", rules(LifecycleRole::Main)),
        ("init", rules(LifecycleRole::Prestart)),
        ("side", rules(LifecycleRole::PrestartSidecar)),
        ("web", rules(LifecycleRole::Main)),
    ];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.start();
    scenario.report_started("init");
    scenario.report_started("side");
    assert_eq!(scenario.report_exited("init", 0), ["start done", "start web"]);
    scenario.report_started("done");
    scenario.report_started("web");
    scenario.report_exited("done", 0);
    scenario.state_machine.suspended = true;
    let mut restarted = after_agent_restart(&scenario, &tasks);
    for task in ["side", "web"] {
        let process_lost = TaskInput::ProcessLost { message: "the host was rebooted".to_owned() };
        assert_eq!(restarted.handle(AllocationInput::Task(task.into(), process_lost)), NO_ACTIONS, "{task}");
    }
    assert_eq!(restarted.handle(AllocationInput::Resume), ["start init", "start side"]);
    restarted.report_started("side");
    restarted.report_started("init");
    assert_eq!(restarted.report_exited("init", 0), ["start web"]);
}

#[test]
fn clock_that_is_behind_after_a_boot_does_not_delay_restarts() {
    let mut web = rules(LifecycleRole::Main);
    (web.restart.attempts, web.restart.interval) = (1, Duration::from_secs(600));
    (web.restart.delay, web.restart.mode) = (Duration::from_secs(15), "delay".to_owned());
    let tasks = [("web", web)];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.start();
    scenario.report_started("web");
    assert_eq!(scenario.report_exited("web", 1), NO_ACTIONS);
    let now = time_at(-900);
    (scenario.state_machine.suspended, scenario.now) = (true, now);
    let mut restarted = after_agent_restart(&scenario, &tasks);
    assert_eq!(restarted.handle(AllocationInput::Resume), ["start web"]);
    restarted.report_started("web");
    assert_eq!(restarted.report_exited("web", 1), NO_ACTIONS);
    let interval = Duration::from_secs(600);
    assert_eq!(
        restarted.state_machine.deadline(now),
        Some(now.plus(interval)),
        "the restart interval is not extended either"
    );
}

#[test]
fn clock_step_preserves_remaining_durations() {
    for step_secs in [-3600, 3600] {
        let group = GroupRules { max_run_duration: Some(Duration::from_secs(600)), ..with_health_checks(10, 300) };
        let mut sidecar = rules(LifecycleRole::PrestartSidecar);
        (sidecar.restart.attempts, sidecar.restart.interval) = (3, Duration::from_secs(600));
        sidecar.restart.delay = Duration::from_secs(15);
        let mut scenario = Scenario::new(group, &[("web", rules(LifecycleRole::Main)), ("side", sidecar)]);
        scenario.start();
        scenario.report_started("side");
        scenario.report_started("web");
        scenario.tick_at(5);
        scenario.report_exited("side", 1);
        let remaining = scenario.state_machine.deadline(scenario.now).unwrap().since(scenario.now);
        scenario.state_machine.adjust_for_clock_step(Duration::from_secs(step_secs));
        scenario.now = time_at(5 + step_secs);
        assert_eq!(scenario.state_machine.deadline(scenario.now).unwrap().since(scenario.now), remaining);
        assert_eq!(scenario.tick_at(6 + step_secs), NO_ACTIONS);
        assert!(scenario.state_machine.health().is_none() && !scenario.state_machine.is_stopping());
        assert_eq!(scenario.state_machine.tasks()["web"].state().started_at, time_at(step_secs));
        scenario.tick_at(601 + step_secs);
        assert!(scenario.state_machine.is_stopping(), "max_run_duration has passed");
    }
}

/// A running main task with a running prestart sidecar.
fn main_with_sidecar() -> Scenario {
    let tasks = [("main", rules(LifecycleRole::Main)), ("side", rules(LifecycleRole::PrestartSidecar))];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.start();
    scenario.report_started("side");
    scenario.report_started("main");
    scenario
}

#[test]
fn a_restart_stops_the_sidecar_last_and_starts_it_first() {
    let mut scenario = main_with_sidecar();
    assert_eq!(scenario.handle(AllocationInput::Restart(None)), ["stop main"]);
    assert_eq!(scenario.report_exited("main", 130), ["stop side"]);
    assert_eq!(scenario.report_exited("side", 130), ["start side"]);
    assert_eq!(scenario.report_started("side"), ["start main"]);
}

#[test]
fn a_stop_during_an_ordered_restart_starts_nothing() {
    let mut scenario = main_with_sidecar();
    scenario.handle(AllocationInput::Restart(None));
    assert_eq!(scenario.stop(), NO_ACTIONS);
    assert_eq!(scenario.report_exited("main", 130), ["stop side"]);
    assert_eq!(scenario.report_exited("side", 130), NO_ACTIONS);
    assert!(scenario.state_machine.is_done());
}

#[test]
fn group_shutdown_delay_emits_a_task_event() {
    let group = GroupRules { shutdown_delay: Duration::from_secs(10), ..GroupRules::default() };
    let mut scenario = Scenario::new(group, &[("main", rules(LifecycleRole::Main))]);
    scenario.start();
    scenario.report_started("main");
    scenario.stop();
    assert_eq!(scenario.last_event("main"), "Waiting for shutdown_delay of 10s before killing the task.");
}

#[test]
fn a_forced_stop_limits_a_poststop_task_to_its_kill_timeout() {
    for is_forced_early in [false, true] {
        let tasks = [("main", rules(LifecycleRole::Main)), ("cleanup", rules(LifecycleRole::Poststop))];
        let mut scenario = Scenario::new(GroupRules::default(), &tasks);
        scenario.start();
        scenario.report_started("main");
        scenario.stop();
        if is_forced_early {
            assert_eq!(scenario.handle(AllocationInput::ForceStop), NO_ACTIONS);
        }
        scenario.tick_at(100);
        assert_eq!(scenario.report_exited("main", 0), ["start cleanup"]);
        scenario.report_started("cleanup");
        if !is_forced_early {
            assert_eq!(scenario.state_machine.deadline(time_at(100)), None);
            assert_eq!(scenario.handle(AllocationInput::ForceStop), NO_ACTIONS);
        }
        assert_eq!(scenario.state_machine.deadline(time_at(100)), Some(time_at(105)));
        assert_eq!(scenario.tick_at(105), ["stop cleanup"]);
        assert!(scenario.last_event("cleanup").starts_with("Forced stop"));
        assert_eq!(scenario.report_exited("cleanup", 130), NO_ACTIONS, "the poststop task should not restart");
        assert_eq!(scenario.state_machine.status().0, ClientStatus::Complete);
    }
}
