//! Tests of the allocation state machine: start order, stop order and reported status.

use nomadd_model::{RestartPolicy, UpdateStrategy};

use super::*;
use crate::allocation::restart::OnSuccess;
use crate::allocation::task::{Exit, Phase};

fn at(seconds: i64) -> Time {
    Time(1_000_000_000_000 + seconds * 1_000_000_000)
}

fn rules(role: Role) -> Rules {
    let restart = RestartPolicy { mode: "fail".to_owned(), ..RestartPolicy::default() };
    let (leader, on_success) = (false, OnSuccess::Complete);
    let (kill_timeout, shutdown_delay) = (Duration::from_secs(5), Duration(0));
    Rules { role, leader, restart, on_success, kill_timeout, shutdown_delay }
}

/// A state machine with a simulated clock.
struct Scenario {
    machine: AllocationMachine,
    now: Time,
}

impl Scenario {
    fn new(group: GroupRules, tasks: &[(&str, Rules)]) -> Self {
        let tasks = tasks.iter().map(|(name, rules)| (Text::from(*name), rules.clone())).collect();
        Self { machine: AllocationMachine::new(group, tasks, at(0)), now: at(0) }
    }
    fn input(&mut self, input: AllocationInput) -> Vec<String> {
        let actions = self.machine.handle(input, self.now, 0);
        actions.iter().map(|action| format!("{:?} {}", action.action, action.task).to_lowercase()).collect()
    }
    fn begin(&mut self) -> Vec<String> {
        self.input(AllocationInput::Begin)
    }
    fn started(&mut self, task: &str) -> Vec<String> {
        self.input(AllocationInput::Task(task.into(), Input::Started { at: self.now, notes: vec![] }))
    }
    fn exited(&mut self, task: &str, code: i32) -> Vec<String> {
        self.input(AllocationInput::Task(task.into(), Input::Exited(Exit { code, ..Exit::default() })))
    }
    fn stop(&mut self) -> Vec<String> {
        self.input(AllocationInput::Stop(KillMode::Delayed))
    }
    fn tick(&mut self, second: i64) -> Vec<String> {
        self.now = at(second);
        self.input(AllocationInput::Tick)
    }
    fn last_event(&self, task: &str) -> String {
        self.machine.tasks[task].state().events.last().unwrap().display_message()
    }
}

const NOTHING: &[&str] = &[];

#[test]
fn an_allocation_that_cannot_be_set_up_fails_with_a_reason_at_each_task() {
    let mut scenario =
        Scenario::new(GroupRules::default(), &[("web", rules(Role::Main)), ("last", rules(Role::Poststop))]);
    assert_eq!(scenario.input(AllocationInput::SetupFailed("no network".to_owned())), NOTHING);
    assert!(scenario.machine.is_done());
    assert_eq!(scenario.machine.status(), (ClientStatus::Failed, "Failed tasks"));
    assert_eq!(
        (scenario.last_event("web"), scenario.last_event("last")),
        ("no network".to_owned(), "no network".to_owned())
    );
    assert_eq!(scenario.begin(), NOTHING);
}

#[test]
fn hooks_start_around_the_main_task() {
    let mut scenario = Scenario::new(
        GroupRules::default(),
        &[
            ("after", rules(Role::Poststart)),
            ("cleanup", rules(Role::Poststop)),
            ("init", rules(Role::Prestart)),
            ("main", rules(Role::Main)),
            ("side", rules(Role::PrestartSidecar)),
        ],
    );
    assert_eq!(scenario.begin(), ["start init", "start side"]);
    assert_eq!(scenario.started("init"), NOTHING);
    assert_eq!(scenario.exited("init", 0), NOTHING);
    assert_eq!(scenario.started("side"), ["start main"]);
    assert_eq!(scenario.machine.status(), (ClientStatus::Running, "Tasks are running"));
    assert_eq!(scenario.started("main"), ["start after"]);
    scenario.started("after");
    assert_eq!(scenario.exited("after", 0), NOTHING);
    assert_eq!(scenario.exited("main", 0), ["stop side"]);
    assert_eq!(scenario.last_event("side"), "Sent interrupt. Waiting 5s before force killing");
    assert_eq!(scenario.exited("side", 0), ["start cleanup"]);
    scenario.started("cleanup");
    scenario.exited("cleanup", 0);
    assert!(scenario.machine.is_done());
    assert_eq!(scenario.machine.status(), (ClientStatus::Complete, "All tasks have completed"));
}

#[test]
fn a_failed_prestart_task_keeps_the_main_task_from_starting() {
    let mut scenario =
        Scenario::new(GroupRules::default(), &[("init", rules(Role::Prestart)), ("main", rules(Role::Main))]);
    scenario.begin();
    scenario.started("init");
    assert_eq!(scenario.exited("init", 1), NOTHING);
    assert!(scenario.machine.is_done());
    assert_eq!(scenario.last_event("main"), "Task's sibling \"init\" failed");
    assert_eq!(scenario.machine.status(), (ClientStatus::Failed, "Failed tasks"));
}

#[test]
fn the_leader_stops_first_then_the_others_then_the_sidecars_and_poststop_runs() {
    let mut scenario = Scenario::new(
        GroupRules::default(),
        &[
            ("boss", Rules { leader: true, ..rules(Role::Main) }),
            ("cleanup", rules(Role::Poststop)),
            ("helper", rules(Role::Main)),
            ("other", rules(Role::Main)),
            ("side", rules(Role::PrestartSidecar)),
        ],
    );
    scenario.begin();
    scenario.started("side");
    for task in ["boss", "helper", "other"] {
        scenario.started(task);
    }
    assert_eq!(scenario.stop(), ["stop boss"]);
    assert_eq!(scenario.exited("boss", 0), ["stop helper", "stop other"]);
    assert_eq!(scenario.exited("helper", 0), NOTHING);
    assert_eq!(scenario.exited("other", 0), ["stop side"]);
    assert_eq!(scenario.exited("side", 0), ["start cleanup"]);
}

#[test]
fn the_leaders_exit_stops_the_other_tasks() {
    let boss = Rules { leader: true, ..rules(Role::Main) };
    let mut scenario = Scenario::new(GroupRules::default(), &[("boss", boss), ("helper", rules(Role::Main))]);
    scenario.begin();
    scenario.started("boss");
    scenario.started("helper");
    assert_eq!(scenario.exited("boss", 0), ["stop helper"]);
    scenario.exited("helper", 143);
    let events = &scenario.machine.tasks["helper"].state().events;
    assert!(events.iter().any(|event| event.display_message() == "Leader Task in Group dead"));
    assert_eq!(scenario.machine.status().0, ClientStatus::Complete);
}

#[test]
fn a_failed_task_stops_its_siblings() {
    let mut scenario = Scenario::new(GroupRules::default(), &[("a", rules(Role::Main)), ("b", rules(Role::Main))]);
    scenario.begin();
    scenario.started("a");
    scenario.started("b");
    assert_eq!(scenario.exited("a", 1), ["stop b"]);
    scenario.exited("b", 0);
    assert_eq!(scenario.machine.status(), (ClientStatus::Failed, "Failed tasks"));
}

#[test]
fn the_groups_shutdown_delay_comes_before_everything_and_can_be_skipped() {
    let group = || GroupRules { shutdown_delay: Duration::from_secs(10), ..GroupRules::default() };
    let mut scenario = Scenario::new(group(), &[("main", rules(Role::Main))]);
    scenario.begin();
    scenario.started("main");
    assert_eq!(scenario.stop(), NOTHING);
    assert_eq!(scenario.machine.deadline(at(0)), Some(at(10)));
    assert_eq!(scenario.tick(10), ["stop main"]);
    let mut scenario = Scenario::new(group(), &[("main", rules(Role::Main))]);
    scenario.begin();
    scenario.started("main");
    scenario.stop();
    assert_eq!(scenario.input(AllocationInput::Stop(KillMode::Immediate)), ["stop main"]);
}

#[test]
fn an_allocation_that_runs_too_long_is_complete_and_even_poststop_does_not_run() {
    let group = GroupRules { max_run: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut scenario = Scenario::new(group, &[("main", rules(Role::Main)), ("cleanup", rules(Role::Poststop))]);
    scenario.begin();
    scenario.started("main");
    assert_eq!(scenario.machine.deadline(at(1)), Some(at(60)));
    assert_eq!(scenario.tick(60), ["stop main"]);
    assert_eq!(scenario.last_event("main"), "allocation exceeded max_run_duration");
    assert_eq!(scenario.exited("main", 143), NOTHING);
    assert!(scenario.machine.is_done());
    assert_eq!(scenario.machine.status(), (ClientStatus::Complete, "allocation exceeded max_run_duration"));
}

#[test]
fn a_failed_allocation_stays_failed_when_its_last_task_exceeds_max_run_duration() {
    let group = GroupRules { max_run: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut main = rules(Role::Main);
    main.restart.attempts = 0;
    let mut scenario = Scenario::new(group, &[("main", main), ("copy", rules(Role::Poststop))]);
    scenario.begin();
    scenario.started("main");
    assert_eq!(scenario.exited("main", 1), ["start copy"]);
    scenario.started("copy");
    assert_eq!(scenario.tick(60), ["stop copy"]);
    scenario.exited("copy", 143);
    assert_eq!(scenario.machine.status().0, ClientStatus::Failed);
}

#[test]
fn a_newer_version_in_place_gives_a_batch_no_more_time() {
    let group = GroupRules { max_run: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut scenario = Scenario::new(group.clone(), &[("main", rules(Role::Main))]);
    scenario.begin();
    scenario.started("main");
    scenario.machine.replace_rules(group, BTreeMap::new(), at(50));
    assert_eq!(scenario.tick(60), ["stop main"]);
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
    let mut scenario =
        Scenario::new(with_health_checks(10, 60), &[("main", rules(Role::Main)), ("init", rules(Role::Prestart))]);
    scenario.begin();
    scenario.started("init");
    scenario.exited("init", 0);
    scenario.now = at(3);
    scenario.started("main");
    assert_eq!(scenario.machine.deadline(at(3)), Some(at(13)));
    scenario.tick(12);
    assert!(scenario.machine.health().is_none());
    assert_eq!(scenario.machine.deadline(at(14)), Some(at(14)), "an overdue health evaluation is due immediately");
    scenario.tick(13);
    assert_eq!(scenario.machine.health().unwrap().healthy, Some(true));
    assert_eq!(scenario.machine.deadline(at(13)), None);
}

#[test]
fn waiting_before_the_start_does_not_count_towards_deadlines() {
    let mut scenario = Scenario::new(with_health_checks(10, 60), &[("main", rules(Role::Main))]);
    scenario.now = at(600);
    assert_eq!(scenario.begin(), ["start main"]);
    assert!(scenario.machine.health().is_none());
    assert_eq!(scenario.machine.deadline(at(600)), Some(at(660)));
}

#[test]
fn an_allocation_is_unhealthy_when_a_task_fails_or_the_deadline_passes() {
    let mut scenario = Scenario::new(with_health_checks(10, 60), &[("main", rules(Role::Main))]);
    scenario.begin();
    scenario.started("main");
    scenario.exited("main", 1);
    assert_eq!(scenario.machine.health().unwrap().healthy, Some(false));
    assert_eq!(scenario.last_event("main"), "Unhealthy because of failed task");
    let mut scenario = Scenario::new(with_health_checks(10, 60), &[("main", rules(Role::Main))]);
    scenario.begin();
    scenario.tick(60);
    assert_eq!(scenario.machine.health().unwrap().healthy, Some(false));
    assert_eq!(scenario.last_event("main"), "Task not running by healthy_deadline of 1m0s");
}

#[test]
fn migration_health_emits_no_task_events() {
    let group = GroupRules { health_purpose: HealthPurpose::Migration, ..with_health_checks(10, 60) };
    let mut scenario = Scenario::new(group, &[("main", rules(Role::Main))]);
    scenario.begin();
    scenario.started("main");
    scenario.exited("main", 1);
    assert_eq!(scenario.machine.health().unwrap().healthy, Some(false));
    assert_ne!(scenario.last_event("main"), "Unhealthy because of failed task");
}

#[test]
fn a_restored_allocation_continues_where_it_was() {
    let tasks = [("boss", Rules { leader: true, ..rules(Role::Main) }), ("helper", rules(Role::Main))];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.begin();
    scenario.started("boss");
    scenario.started("helper");
    scenario.stop();
    let bytes = rmp_serde::to_vec_named(&scenario.machine.stored()).unwrap();
    let progress: StoredProgress = rmp_serde::from_slice(&bytes).unwrap();
    let rules = tasks.iter().map(|(name, rules)| (Text::from(*name), rules.clone())).collect();
    let machine = AllocationMachine::restored(GroupRules::default(), rules, progress, at(5));
    let mut scenario = Scenario { machine, now: at(5) };
    assert_eq!(scenario.input(AllocationInput::Task("boss".into(), Input::Adopted { at: at(0) })), ["stop boss"]);
    assert_eq!(scenario.machine.tasks["helper"].phase(), Phase::Running);
    assert_eq!(scenario.exited("boss", 0), ["stop helper"]);
}

#[test]
fn an_adopted_task_whose_start_was_not_persisted_does_not_start_twice() {
    let mut scenario = Scenario::new(GroupRules::default(), &[("a", rules(Role::Main)), ("b", rules(Role::Main))]);
    let found = ["a", "b"].map(|task| (Text::from(task), Input::Adopted { at: at(0) }));
    assert_eq!(scenario.input(AllocationInput::AdoptedTasks(found.into())), NOTHING);
    assert_eq!(scenario.tick(1), NOTHING);
    assert_eq!(scenario.machine.status().0, ClientStatus::Running);
}

#[test]
fn a_restart_affects_only_running_tasks() {
    let mut scenario = Scenario::new(GroupRules::default(), &[("a", rules(Role::Main)), ("b", rules(Role::Main))]);
    scenario.begin();
    scenario.started("a");
    assert_eq!(scenario.input(AllocationInput::Restart(None)), ["stop a"]);
    assert_eq!(scenario.exited("a", 0), ["start a"]);
}

#[test]
fn a_restart_of_all_runs_the_hooks_again_in_order_when_all_have_ended() {
    let mut scenario = Scenario::new(
        GroupRules::default(),
        &[
            ("after", rules(Role::Poststart)),
            ("init", rules(Role::Prestart)),
            ("main", rules(Role::Main)),
            ("side", rules(Role::PrestartSidecar)),
        ],
    );
    scenario.begin();
    scenario.started("side");
    scenario.started("init");
    scenario.exited("init", 0);
    scenario.started("main");
    scenario.started("after");
    scenario.exited("after", 0);
    assert_eq!(scenario.input(AllocationInput::RestartAll), ["stop main"]);
    assert_eq!(scenario.exited("main", 130), ["stop side"]);
    assert_eq!(scenario.exited("side", 130), ["start init", "start side"]);
    scenario.started("side");
    scenario.started("init");
    assert_eq!(scenario.exited("init", 0), ["start main"]);
    assert_eq!(scenario.started("main"), ["start after"]);
    assert_eq!(scenario.machine.status().0, ClientStatus::Running);
}

#[test]
fn max_run_duration_does_not_affect_a_stopping_allocation() {
    let group = GroupRules { max_run: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut scenario = Scenario::new(group, &[("main", rules(Role::Main))]);
    scenario.begin();
    scenario.started("main");
    assert_eq!(scenario.stop(), ["stop main"]);
    assert_eq!(scenario.machine.deadline(at(61)), None);
    assert_eq!(scenario.tick(61), NOTHING);
    scenario.exited("main", 0);
    assert_eq!(scenario.machine.status(), (ClientStatus::Complete, "All tasks have completed"));
}

/// Simulates an agent restart: a new state machine from the persisted state.
fn restored(scenario: &Scenario, tasks: &[(&str, Rules)]) -> Scenario {
    let rules = tasks.iter().map(|(name, rules)| (Text::from(*name), rules.clone())).collect();
    let machine = AllocationMachine::restored(GroupRules::default(), rules, scenario.machine.stored(), scenario.now);
    Scenario { machine, now: scenario.now }
}

#[test]
fn a_host_shutdown_stops_gracefully_and_resumes_only_after_confirmation() {
    let tasks = [
        ("boss", Rules { leader: true, ..rules(Role::Main) }),
        ("cleanup", rules(Role::Poststop)),
        ("done", rules(Role::Main)),
        ("init", rules(Role::Prestart)),
        ("side", rules(Role::PrestartSidecar)),
    ];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    assert_eq!(scenario.begin(), ["start init", "start side"]);
    scenario.started("init");
    scenario.started("side");
    assert_eq!(scenario.exited("init", 0), ["start boss", "start done"]);
    scenario.started("boss");
    scenario.started("done");
    scenario.exited("done", 0);
    assert_eq!(scenario.input(AllocationInput::HostShutdown), ["stop boss"]);
    assert_eq!(scenario.last_event("boss"), "the host is shutting down");
    assert_eq!(scenario.exited("boss", 1), ["stop side"]);
    assert_eq!(scenario.exited("side", 0), ["start cleanup"]);
    scenario.started("cleanup");
    assert_eq!(scenario.machine.status().0, ClientStatus::Running);
    assert_eq!(scenario.exited("cleanup", 0), NOTHING);
    // The status is not terminal, so the servers neither replace nor complete the allocation.
    assert!(scenario.machine.is_suspended() && !scenario.machine.is_done());
    assert_eq!(scenario.machine.status().0, ClientStatus::Pending);
    assert!(scenario.machine.states().values().all(|state| !state.failed));
    assert_eq!(scenario.machine.deadline(scenario.now), None);

    let mut restarted = restored(&scenario, &tasks);
    assert_eq!((restarted.begin(), restarted.tick(1000)), (vec![], vec![]), "no server has confirmed the allocation");
    assert_eq!(restarted.input(AllocationInput::Resume), ["start init", "start side"]);
    restarted.started("side");
    restarted.started("init");
    assert_eq!(restarted.exited("init", 0), ["start boss"], "a completed main task does not run again");

    let mut unwanted = restored(&scenario, &tasks);
    assert_eq!(unwanted.stop(), NOTHING, "its poststop tasks ran when the host stopped");
    assert!(unwanted.machine.is_done());
    assert_eq!(unwanted.machine.status(), (ClientStatus::Complete, "All tasks have completed"));
}

#[test]
fn a_stopping_allocation_becomes_terminal_at_a_host_shutdown() {
    let tasks = [("web", rules(Role::Main)), ("last", rules(Role::Poststop))];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.begin();
    scenario.started("web");
    assert_eq!(scenario.stop(), ["stop web"]);
    assert_eq!(scenario.input(AllocationInput::HostShutdown), NOTHING);
    assert_eq!(scenario.exited("web", 0), ["start last"]);
    scenario.started("last");
    scenario.exited("last", 0);
    assert!(scenario.machine.is_done() && !scenario.machine.is_suspended());
    assert_eq!(scenario.machine.status().0, ClientStatus::Complete);
}

#[test]
fn an_allocation_stopped_during_a_host_shutdown_does_not_resume() {
    let tasks = [("web", rules(Role::Main))];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.begin();
    scenario.started("web");
    assert_eq!(scenario.input(AllocationInput::HostShutdown), ["stop web"]);
    // The host rebooted before the agent persisted the stop, and the servers have replaced the allocation.
    let mut restarted = restored(&scenario, &tasks);
    assert_eq!(restarted.stop(), NOTHING);
    assert_eq!(restarted.exited("web", 0), NOTHING);
    assert!(restarted.machine.is_done() && !restarted.machine.is_suspended());
    assert_eq!(restarted.machine.status().0, ClientStatus::Complete);
}

#[test]
fn an_allocation_that_finishes_during_a_host_shutdown_is_terminal() {
    let group = GroupRules { shutdown_delay: Duration::from_secs(30), ..GroupRules::default() };
    let mut scenario = Scenario::new(group, &[("work", rules(Role::Main))]);
    scenario.begin();
    scenario.started("work");
    assert_eq!(scenario.input(AllocationInput::HostShutdown), NOTHING);
    scenario.exited("work", 0);
    assert!(scenario.machine.is_done() && !scenario.machine.is_suspended());
    assert_eq!(scenario.machine.status().0, ClientStatus::Complete);
}

#[test]
fn a_suspended_allocation_fails_on_a_setup_error_and_otherwise_restarts_its_deadlines() {
    let tasks = [("web", rules(Role::Main))];
    let mut scenario =
        Scenario::new(GroupRules { max_run: Some(Duration::from_secs(60)), ..GroupRules::default() }, &tasks);
    scenario.begin();
    scenario.started("web");
    scenario.input(AllocationInput::HostShutdown);
    scenario.exited("web", 0);
    assert!(scenario.machine.is_suspended());
    let mut broken = restored(&scenario, &tasks);
    broken.input(AllocationInput::SetupFailed("no plugin".to_owned()));
    assert_eq!(broken.machine.status().0, ClientStatus::Failed);
    scenario.now = at(3600);
    assert_eq!(scenario.input(AllocationInput::Resume), ["start web"]);
    scenario.started("web");
    assert_eq!(scenario.tick(3659), NOTHING);
    assert_eq!(scenario.tick(3661), ["stop web"]);
}

#[test]
fn a_setup_error_after_a_power_loss_fails_the_allocation() {
    let mut scenario = Scenario::new(GroupRules::default(), &[("web", rules(Role::Main))]);
    scenario.begin();
    scenario.started("web");
    scenario.machine.suspended = true;
    assert_eq!(scenario.input(AllocationInput::SetupFailed("no plugin".to_owned())), NOTHING);
    assert!(scenario.machine.is_done());
    assert_eq!(scenario.machine.status().0, ClientStatus::Failed);
}

#[test]
fn a_restart_pending_at_a_power_loss_waits_for_the_servers() {
    let mut web = rules(Role::Main);
    (web.restart.attempts, web.restart.interval) = (1, Duration::from_secs(600));
    web.restart.delay = Duration::from_secs(15);
    let tasks = [("web", web)];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.begin();
    scenario.started("web");
    assert_eq!(scenario.exited("web", 1), NOTHING);
    (scenario.machine.suspended, scenario.now) = (true, at(3600));
    let mut restarted = restored(&scenario, &tasks);
    assert_eq!((restarted.machine.deadline(scenario.now), restarted.tick(3600)), (None, vec![]));
    assert_eq!(restarted.input(AllocationInput::Resume), ["start web"]);
}

#[test]
fn after_a_power_loss_tasks_restart_in_order_including_prestart_tasks() {
    let tasks = [
        ("done", rules(Role::Main)),
        ("init", rules(Role::Prestart)),
        ("side", rules(Role::PrestartSidecar)),
        ("web", rules(Role::Main)),
    ];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.begin();
    scenario.started("init");
    scenario.started("side");
    assert_eq!(scenario.exited("init", 0), ["start done", "start web"]);
    scenario.started("done");
    scenario.started("web");
    scenario.exited("done", 0);
    scenario.machine.suspended = true;
    let mut restarted = restored(&scenario, &tasks);
    for task in ["side", "web"] {
        let lost = Input::ProcessLost { message: "the host was rebooted".to_owned() };
        assert_eq!(restarted.input(AllocationInput::Task(task.into(), lost)), NOTHING, "{task}");
    }
    assert_eq!(restarted.input(AllocationInput::Resume), ["start init", "start side"]);
    restarted.started("side");
    restarted.started("init");
    assert_eq!(restarted.exited("init", 0), ["start web"]);
}

#[test]
fn a_host_whose_clock_is_behind_after_a_boot_delays_no_restart() {
    let mut web = rules(Role::Main);
    (web.restart.attempts, web.restart.interval) = (1, Duration::from_secs(600));
    (web.restart.delay, web.restart.mode) = (Duration::from_secs(15), "delay".to_owned());
    let tasks = [("web", web)];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.begin();
    scenario.started("web");
    assert_eq!(scenario.exited("web", 1), NOTHING);
    let now = at(-900);
    (scenario.machine.suspended, scenario.now) = (true, now);
    let mut restarted = restored(&scenario, &tasks);
    assert_eq!(restarted.input(AllocationInput::Resume), ["start web"]);
    restarted.started("web");
    assert_eq!(restarted.exited("web", 1), NOTHING);
    let interval = Duration::from_secs(600);
    assert_eq!(
        restarted.machine.deadline(now),
        Some(now.plus(interval)),
        "the restart interval is not extended either"
    );
}

#[test]
fn a_clock_step_changes_no_duration() {
    for hour in [-3600, 3600] {
        let group = GroupRules { max_run: Some(Duration::from_secs(600)), ..with_health_checks(10, 300) };
        let mut side = rules(Role::PrestartSidecar);
        (side.restart.attempts, side.restart.interval) = (3, Duration::from_secs(600));
        side.restart.delay = Duration::from_secs(15);
        let mut scenario = Scenario::new(group, &[("web", rules(Role::Main)), ("side", side)]);
        scenario.begin();
        scenario.started("side");
        scenario.started("web");
        scenario.tick(5);
        scenario.exited("side", 1);
        let remaining = scenario.machine.deadline(scenario.now).unwrap().since(scenario.now);
        scenario.machine.adjust_for_clock_step(Duration::from_secs(hour));
        scenario.now = at(5 + hour);
        assert_eq!(scenario.machine.deadline(scenario.now).unwrap().since(scenario.now), remaining);
        assert_eq!(scenario.tick(6 + hour), NOTHING);
        assert!(scenario.machine.health().is_none() && !scenario.machine.is_stopping());
        assert_eq!(scenario.machine.tasks()["web"].state().started_at, at(hour));
        scenario.tick(601 + hour);
        assert!(scenario.machine.is_stopping(), "max_run_duration has passed");
    }
}

/// A running main task with a running prestart sidecar.
fn main_with_sidecar() -> Scenario {
    let tasks = [("main", rules(Role::Main)), ("side", rules(Role::PrestartSidecar))];
    let mut scenario = Scenario::new(GroupRules::default(), &tasks);
    scenario.begin();
    scenario.started("side");
    scenario.started("main");
    scenario
}

#[test]
fn a_restart_stops_the_sidecar_last_and_starts_it_first() {
    let mut scenario = main_with_sidecar();
    assert_eq!(scenario.input(AllocationInput::Restart(None)), ["stop main"]);
    assert_eq!(scenario.exited("main", 130), ["stop side"]);
    assert_eq!(scenario.exited("side", 130), ["start side"]);
    assert_eq!(scenario.started("side"), ["start main"]);
}

#[test]
fn a_stop_during_an_ordered_restart_starts_nothing() {
    let mut scenario = main_with_sidecar();
    scenario.input(AllocationInput::Restart(None));
    assert_eq!(scenario.stop(), NOTHING);
    assert_eq!(scenario.exited("main", 130), ["stop side"]);
    assert_eq!(scenario.exited("side", 130), NOTHING);
    assert!(scenario.machine.is_done());
}

#[test]
fn the_groups_shutdown_delay_is_announced() {
    let group = GroupRules { shutdown_delay: Duration::from_secs(10), ..GroupRules::default() };
    let mut scenario = Scenario::new(group, &[("main", rules(Role::Main))]);
    scenario.begin();
    scenario.started("main");
    scenario.stop();
    assert_eq!(scenario.last_event("main"), "Waiting for shutdown_delay of 10s before killing the task.");
}

#[test]
fn a_forced_stop_limits_a_poststop_task_to_its_kill_timeout() {
    for is_forced_early in [false, true] {
        let tasks = [("main", rules(Role::Main)), ("cleanup", rules(Role::Poststop))];
        let mut scenario = Scenario::new(GroupRules::default(), &tasks);
        scenario.begin();
        scenario.started("main");
        scenario.stop();
        if is_forced_early {
            assert_eq!(scenario.input(AllocationInput::ForceStop), NOTHING);
        }
        scenario.tick(100);
        assert_eq!(scenario.exited("main", 0), ["start cleanup"]);
        scenario.started("cleanup");
        if !is_forced_early {
            assert_eq!(scenario.machine.deadline(at(100)), None);
            assert_eq!(scenario.input(AllocationInput::ForceStop), NOTHING);
        }
        assert_eq!(scenario.machine.deadline(at(100)), Some(at(105)));
        assert_eq!(scenario.tick(105), ["stop cleanup"]);
        assert!(scenario.last_event("cleanup").starts_with("Forced stop"));
        assert_eq!(scenario.exited("cleanup", 130), NOTHING, "the poststop task should not restart");
        assert_eq!(scenario.machine.status().0, ClientStatus::Complete);
    }
}
