//! Stories of allocations: who starts when, who is ended in which order, and what servers are told.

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

/// An allocation and the log of what its runner was told.
struct Story {
    machine: AllocationMachine,
    now: Time,
}

impl Story {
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
        self.input(AllocationInput::Stop(KillWish::Delayed))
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
    let mut story = Story::new(GroupRules::default(), &[("web", rules(Role::Main)), ("last", rules(Role::Poststop))]);
    assert_eq!(story.input(AllocationInput::NotSetUp("no network".to_owned())), NOTHING);
    assert!(story.machine.is_done());
    assert_eq!(story.machine.status(), (ClientStatus::Failed, "Failed tasks"));
    assert_eq!((story.last_event("web"), story.last_event("last")), ("no network".to_owned(), "no network".to_owned()));
    assert_eq!(story.begin(), NOTHING);
}

#[test]
fn hooks_start_around_the_main_task() {
    let mut story = Story::new(
        GroupRules::default(),
        &[
            ("after", rules(Role::Poststart)),
            ("cleanup", rules(Role::Poststop)),
            ("init", rules(Role::Prestart)),
            ("main", rules(Role::Main)),
            ("side", rules(Role::PrestartSidecar)),
        ],
    );
    assert_eq!(story.begin(), ["start init", "start side"]);
    assert_eq!(story.started("init"), NOTHING);
    assert_eq!(story.exited("init", 0), NOTHING);
    assert_eq!(story.started("side"), ["start main"]);
    assert_eq!(story.machine.status(), (ClientStatus::Running, "Tasks are running"));
    assert_eq!(story.started("main"), ["start after"]);
    story.started("after");
    assert_eq!(story.exited("after", 0), NOTHING);
    assert_eq!(story.exited("main", 0), ["stop side"]);
    assert_eq!(story.last_event("side"), "Sent interrupt. Waiting 5s before force killing");
    assert_eq!(story.exited("side", 0), ["start cleanup"]);
    story.started("cleanup");
    story.exited("cleanup", 0);
    assert!(story.machine.is_done());
    assert_eq!(story.machine.status(), (ClientStatus::Complete, "All tasks have completed"));
}

#[test]
fn a_failed_prestart_task_keeps_the_main_task_from_starting() {
    let mut story = Story::new(GroupRules::default(), &[("init", rules(Role::Prestart)), ("main", rules(Role::Main))]);
    story.begin();
    story.started("init");
    assert_eq!(story.exited("init", 1), NOTHING);
    assert!(story.machine.is_done());
    assert_eq!(story.last_event("main"), "Task's sibling \"init\" failed");
    assert_eq!(story.machine.status(), (ClientStatus::Failed, "Failed tasks"));
}

#[test]
fn the_leader_is_ended_first_then_the_others_then_the_sidecars_and_poststop_runs() {
    let mut story = Story::new(
        GroupRules::default(),
        &[
            ("boss", Rules { leader: true, ..rules(Role::Main) }),
            ("cleanup", rules(Role::Poststop)),
            ("helper", rules(Role::Main)),
            ("other", rules(Role::Main)),
            ("side", rules(Role::PrestartSidecar)),
        ],
    );
    story.begin();
    story.started("side");
    for task in ["boss", "helper", "other"] {
        story.started(task);
    }
    assert_eq!(story.stop(), ["stop boss"]);
    assert_eq!(story.exited("boss", 0), ["stop helper", "stop other"]);
    assert_eq!(story.exited("helper", 0), NOTHING);
    assert_eq!(story.exited("other", 0), ["stop side"]);
    assert_eq!(story.exited("side", 0), ["start cleanup"]);
}

#[test]
fn the_end_of_the_leader_ends_the_rest() {
    let boss = Rules { leader: true, ..rules(Role::Main) };
    let mut story = Story::new(GroupRules::default(), &[("boss", boss), ("helper", rules(Role::Main))]);
    story.begin();
    story.started("boss");
    story.started("helper");
    assert_eq!(story.exited("boss", 0), ["stop helper"]);
    story.exited("helper", 143);
    let events = &story.machine.tasks["helper"].state().events;
    assert!(events.iter().any(|event| event.display_message() == "Leader Task in Group dead"));
    assert_eq!(story.machine.status().0, ClientStatus::Complete);
}

#[test]
fn a_failed_task_ends_its_siblings() {
    let mut story = Story::new(GroupRules::default(), &[("a", rules(Role::Main)), ("b", rules(Role::Main))]);
    story.begin();
    story.started("a");
    story.started("b");
    assert_eq!(story.exited("a", 1), ["stop b"]);
    story.exited("b", 0);
    assert_eq!(story.machine.status(), (ClientStatus::Failed, "Failed tasks"));
}

#[test]
fn the_groups_shutdown_delay_comes_before_everything_and_can_be_skipped() {
    let group = || GroupRules { shutdown_delay: Duration::from_secs(10), ..GroupRules::default() };
    let mut story = Story::new(group(), &[("main", rules(Role::Main))]);
    story.begin();
    story.started("main");
    assert_eq!(story.stop(), NOTHING);
    assert_eq!(story.machine.deadline(at(0)), Some(at(10)));
    assert_eq!(story.tick(10), ["stop main"]);
    let mut story = Story::new(group(), &[("main", rules(Role::Main))]);
    story.begin();
    story.started("main");
    story.stop();
    assert_eq!(story.input(AllocationInput::Stop(KillWish::AtOnce)), ["stop main"]);
}

#[test]
fn an_allocation_that_runs_too_long_is_complete_and_even_poststop_does_not_run() {
    let group = GroupRules { max_run: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut story = Story::new(group, &[("main", rules(Role::Main)), ("cleanup", rules(Role::Poststop))]);
    story.begin();
    story.started("main");
    assert_eq!(story.machine.deadline(at(1)), Some(at(60)));
    assert_eq!(story.tick(60), ["stop main"]);
    assert_eq!(story.last_event("main"), "allocation exceeded max_run_duration");
    assert_eq!(story.exited("main", 143), NOTHING);
    assert!(story.machine.is_done());
    assert_eq!(story.machine.status(), (ClientStatus::Complete, "allocation exceeded max_run_duration"));
}

#[test]
fn what_has_failed_stays_failed_when_its_last_task_runs_too_long() {
    let group = GroupRules { max_run: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut main = rules(Role::Main);
    main.restart.attempts = 0;
    let mut story = Story::new(group, &[("main", main), ("copy", rules(Role::Poststop))]);
    story.begin();
    story.started("main");
    assert_eq!(story.exited("main", 1), ["start copy"]);
    story.started("copy");
    assert_eq!(story.tick(60), ["stop copy"]);
    story.exited("copy", 143);
    assert_eq!(story.machine.status().0, ClientStatus::Failed);
}

#[test]
fn a_newer_version_in_place_gives_a_batch_no_more_time() {
    let group = GroupRules { max_run: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut story = Story::new(group.clone(), &[("main", rules(Role::Main))]);
    story.begin();
    story.started("main");
    story.machine.replace_rules(group, BTreeMap::new(), at(50));
    assert_eq!(story.tick(60), ["stop main"]);
}

fn judged(min_healthy: i64, deadline: i64) -> GroupRules {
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
    let mut story = Story::new(judged(10, 60), &[("main", rules(Role::Main)), ("init", rules(Role::Prestart))]);
    story.begin();
    story.started("init");
    story.exited("init", 0);
    story.now = at(3);
    story.started("main");
    assert_eq!(story.machine.deadline(at(3)), Some(at(13)));
    story.tick(12);
    assert!(story.machine.health().is_none());
    assert_eq!(story.machine.deadline(at(14)), Some(at(14)), "who looks late is told at once");
    story.tick(13);
    assert_eq!(story.machine.health().unwrap().healthy, Some(true));
    assert_eq!(story.machine.deadline(at(13)), None);
}

#[test]
fn what_an_allocation_waits_for_before_it_begins_takes_none_of_its_time() {
    let mut story = Story::new(judged(10, 60), &[("main", rules(Role::Main))]);
    story.now = at(600);
    assert_eq!(story.begin(), ["start main"]);
    assert!(story.machine.health().is_none());
    assert_eq!(story.machine.deadline(at(600)), Some(at(660)));
}

#[test]
fn an_allocation_is_unhealthy_when_a_task_fails_or_time_is_over() {
    let mut story = Story::new(judged(10, 60), &[("main", rules(Role::Main))]);
    story.begin();
    story.started("main");
    story.exited("main", 1);
    assert_eq!(story.machine.health().unwrap().healthy, Some(false));
    assert_eq!(story.last_event("main"), "Unhealthy because of failed task");
    let mut story = Story::new(judged(10, 60), &[("main", rules(Role::Main))]);
    story.begin();
    story.tick(60);
    assert_eq!(story.machine.health().unwrap().healthy, Some(false));
    assert_eq!(story.last_event("main"), "Task not running by healthy_deadline of 1m0s");
}

#[test]
fn a_migration_judges_without_a_word_to_the_tasks() {
    let group = GroupRules { judge: Judge::Migration, ..judged(10, 60) };
    let mut story = Story::new(group, &[("main", rules(Role::Main))]);
    story.begin();
    story.started("main");
    story.exited("main", 1);
    assert_eq!(story.machine.health().unwrap().healthy, Some(false));
    assert_ne!(story.last_event("main"), "Unhealthy because of failed task");
}

#[test]
fn what_was_kept_goes_on_where_it_was() {
    let tasks = [("boss", Rules { leader: true, ..rules(Role::Main) }), ("helper", rules(Role::Main))];
    let mut story = Story::new(GroupRules::default(), &tasks);
    story.begin();
    story.started("boss");
    story.started("helper");
    story.stop();
    let bytes = rmp_serde::to_vec_named(&story.machine.stored()).unwrap();
    let kept: StoredProgress = rmp_serde::from_slice(&bytes).unwrap();
    let rules = tasks.iter().map(|(name, rules)| (Text::from(*name), rules.clone())).collect();
    let machine = AllocationMachine::restored(GroupRules::default(), rules, kept, at(5));
    let mut story = Story { machine, now: at(5) };
    assert_eq!(story.input(AllocationInput::Task("boss".into(), Input::Adopted { at: at(0) })), ["stop boss"]);
    assert_eq!(story.machine.tasks["helper"].phase(), Phase::Running);
    assert_eq!(story.exited("boss", 0), ["stop helper"]);
}

#[test]
fn what_has_begun_though_that_was_not_kept_does_not_begin_again_because_of_another() {
    let mut story = Story::new(GroupRules::default(), &[("a", rules(Role::Main)), ("b", rules(Role::Main))]);
    let found = ["a", "b"].map(|task| (Text::from(task), Input::Adopted { at: at(0) }));
    assert_eq!(story.input(AllocationInput::Found(found.into())), NOTHING);
    assert_eq!(story.tick(1), NOTHING);
    assert_eq!(story.machine.status().0, ClientStatus::Running);
}

#[test]
fn a_restart_asks_only_running_tasks() {
    let mut story = Story::new(GroupRules::default(), &[("a", rules(Role::Main)), ("b", rules(Role::Main))]);
    story.begin();
    story.started("a");
    assert_eq!(story.input(AllocationInput::Restart(None)), ["stop a"]);
    assert_eq!(story.exited("a", 0), ["start a"]);
}

#[test]
fn a_restart_of_all_runs_the_hooks_again_in_order_when_all_have_ended() {
    let mut story = Story::new(
        GroupRules::default(),
        &[
            ("after", rules(Role::Poststart)),
            ("init", rules(Role::Prestart)),
            ("main", rules(Role::Main)),
            ("side", rules(Role::PrestartSidecar)),
        ],
    );
    story.begin();
    story.started("side");
    story.started("init");
    story.exited("init", 0);
    story.started("main");
    story.started("after");
    story.exited("after", 0);
    assert_eq!(story.input(AllocationInput::RestartAll), ["stop main"]);
    assert_eq!(story.exited("main", 130), ["stop side"]);
    assert_eq!(story.exited("side", 130), ["start init", "start side"]);
    story.started("side");
    story.started("init");
    assert_eq!(story.exited("init", 0), ["start main"]);
    assert_eq!(story.started("main"), ["start after"]);
    assert_eq!(story.machine.status().0, ClientStatus::Running);
}

#[test]
fn an_allocation_that_is_ending_when_its_time_is_over_is_left_to_end() {
    let group = GroupRules { max_run: Some(Duration::from_secs(60)), ..GroupRules::default() };
    let mut story = Story::new(group, &[("main", rules(Role::Main))]);
    story.begin();
    story.started("main");
    assert_eq!(story.stop(), ["stop main"]);
    assert_eq!(story.machine.deadline(at(61)), None);
    assert_eq!(story.tick(61), NOTHING);
    story.exited("main", 0);
    assert_eq!(story.machine.status(), (ClientStatus::Complete, "All tasks have completed"));
}

/// What is kept over the shutdown, and what an agent makes of it when the host is back.
fn restored(story: &Story, tasks: &[(&str, Rules)]) -> Story {
    let rules = tasks.iter().map(|(name, rules)| (Text::from(*name), rules.clone())).collect();
    let machine = AllocationMachine::restored(GroupRules::default(), rules, story.machine.stored(), story.now);
    Story { machine, now: story.now }
}

#[test]
fn with_its_host_an_allocation_ends_in_order_and_begins_again_only_when_it_is_still_wanted() {
    let tasks = [
        ("boss", Rules { leader: true, ..rules(Role::Main) }),
        ("cleanup", rules(Role::Poststop)),
        ("done", rules(Role::Main)),
        ("init", rules(Role::Prestart)),
        ("side", rules(Role::PrestartSidecar)),
    ];
    let mut story = Story::new(GroupRules::default(), &tasks);
    assert_eq!(story.begin(), ["start init", "start side"]);
    story.started("init");
    story.started("side");
    assert_eq!(story.exited("init", 0), ["start boss", "start done"]);
    story.started("boss");
    story.started("done");
    story.exited("done", 0);
    assert_eq!(story.input(AllocationInput::HostStops), ["stop boss"]);
    assert_eq!(story.last_event("boss"), "the host shuts down");
    assert_eq!(story.exited("boss", 1), ["stop side"]);
    assert_eq!(story.exited("side", 0), ["start cleanup"]);
    story.started("cleanup");
    assert_eq!(story.machine.status().0, ClientStatus::Running);
    assert_eq!(story.exited("cleanup", 0), NOTHING);
    // Nothing of it counts as an end: servers neither replace nor complete it.
    assert!(story.machine.is_put_off() && !story.machine.is_done());
    assert_eq!(story.machine.status().0, ClientStatus::Pending);
    assert!(story.machine.states().values().all(|state| !state.failed));
    assert_eq!(story.machine.deadline(story.now), None);

    let mut again = restored(&story, &tasks);
    assert_eq!((again.begin(), again.tick(1000)), (vec![], vec![]), "no server has said that it is wanted");
    assert_eq!(again.input(AllocationInput::Resume), ["start init", "start side"]);
    again.started("side");
    again.started("init");
    assert_eq!(again.exited("init", 0), ["start boss"], "what had done its work does not run again");

    let mut unwanted = restored(&story, &tasks);
    assert_eq!(unwanted.stop(), NOTHING, "its poststop tasks ran when the host stopped");
    assert!(unwanted.machine.is_done());
    assert_eq!(unwanted.machine.status(), (ClientStatus::Complete, "All tasks have completed"));
}

#[test]
fn an_allocation_that_ends_anyway_is_over_when_its_host_stops() {
    let tasks = [("web", rules(Role::Main)), ("last", rules(Role::Poststop))];
    let mut story = Story::new(GroupRules::default(), &tasks);
    story.begin();
    story.started("web");
    assert_eq!(story.stop(), ["stop web"]);
    assert_eq!(story.input(AllocationInput::HostStops), NOTHING);
    assert_eq!(story.exited("web", 0), ["start last"]);
    story.started("last");
    story.exited("last", 0);
    assert!(story.machine.is_done() && !story.machine.is_put_off());
    assert_eq!(story.machine.status().0, ClientStatus::Complete);
}

#[test]
fn an_allocation_that_servers_stop_while_its_host_goes_does_not_begin_again() {
    let tasks = [("web", rules(Role::Main))];
    let mut story = Story::new(GroupRules::default(), &tasks);
    story.begin();
    story.started("web");
    assert_eq!(story.input(AllocationInput::HostStops), ["stop web"]);
    // The host came back before its agent had noted the end, and servers have replaced the allocation.
    let mut again = restored(&story, &tasks);
    assert_eq!(again.stop(), NOTHING);
    assert_eq!(again.exited("web", 0), NOTHING);
    assert!(again.machine.is_done() && !again.machine.is_put_off());
    assert_eq!(again.machine.status().0, ClientStatus::Complete);
}

#[test]
fn what_ends_by_itself_while_its_host_goes_has_ended() {
    let group = GroupRules { shutdown_delay: Duration::from_secs(30), ..GroupRules::default() };
    let mut story = Story::new(group, &[("work", rules(Role::Main))]);
    story.begin();
    story.started("work");
    assert_eq!(story.input(AllocationInput::HostStops), NOTHING);
    story.exited("work", 0);
    assert!(story.machine.is_done() && !story.machine.is_put_off());
    assert_eq!(story.machine.status().0, ClientStatus::Complete);
}

#[test]
fn an_allocation_that_was_put_off_fails_where_it_cannot_be_set_up_and_has_all_its_time_where_it_can() {
    let tasks = [("web", rules(Role::Main))];
    let mut story = Story::new(GroupRules { max_run: Some(Duration::from_secs(60)), ..GroupRules::default() }, &tasks);
    story.begin();
    story.started("web");
    story.input(AllocationInput::HostStops);
    story.exited("web", 0);
    assert!(story.machine.is_put_off());
    let mut broken = restored(&story, &tasks);
    broken.input(AllocationInput::NotSetUp("no plugin".to_owned()));
    assert_eq!(broken.machine.status().0, ClientStatus::Failed);
    story.now = at(3600);
    assert_eq!(story.input(AllocationInput::Resume), ["start web"]);
    story.started("web");
    assert_eq!(story.tick(3659), NOTHING);
    assert_eq!(story.tick(3661), ["stop web"]);
}

#[test]
fn an_allocation_that_ran_when_the_power_went_fails_where_it_cannot_be_set_up_again() {
    let mut story = Story::new(GroupRules::default(), &[("web", rules(Role::Main))]);
    story.begin();
    story.started("web");
    story.machine.put_off = true;
    assert_eq!(story.input(AllocationInput::NotSetUp("no plugin".to_owned())), NOTHING);
    assert!(story.machine.is_done());
    assert_eq!(story.machine.status().0, ClientStatus::Failed);
}

#[test]
fn a_task_that_waited_for_its_restart_when_the_power_went_waits_for_servers() {
    let mut web = rules(Role::Main);
    (web.restart.attempts, web.restart.interval) = (1, Duration::from_secs(600));
    web.restart.delay = Duration::from_secs(15);
    let tasks = [("web", web)];
    let mut story = Story::new(GroupRules::default(), &tasks);
    story.begin();
    story.started("web");
    assert_eq!(story.exited("web", 1), NOTHING);
    (story.machine.put_off, story.now) = (true, at(3600));
    let mut again = restored(&story, &tasks);
    assert_eq!((again.machine.deadline(story.now), again.tick(3600)), (None, vec![]));
    assert_eq!(again.input(AllocationInput::Resume), ["start web"]);
}

#[test]
fn what_ran_when_the_power_went_begins_again_in_order_with_its_prestart_tasks() {
    let tasks = [
        ("done", rules(Role::Main)),
        ("init", rules(Role::Prestart)),
        ("side", rules(Role::PrestartSidecar)),
        ("web", rules(Role::Main)),
    ];
    let mut story = Story::new(GroupRules::default(), &tasks);
    story.begin();
    story.started("init");
    story.started("side");
    assert_eq!(story.exited("init", 0), ["start done", "start web"]);
    story.started("done");
    story.started("web");
    story.exited("done", 0);
    story.machine.put_off = true;
    let mut again = restored(&story, &tasks);
    for task in ["side", "web"] {
        let lost = Input::Vanished { message: "the host was rebooted".to_owned() };
        assert_eq!(again.input(AllocationInput::Task(task.into(), lost)), NOTHING, "{task}");
    }
    assert_eq!(again.input(AllocationInput::Resume), ["start init", "start side"]);
    again.started("side");
    again.started("init");
    assert_eq!(again.exited("init", 0), ["start web"]);
}

#[test]
fn a_host_whose_clock_is_behind_after_a_boot_delays_no_restart() {
    let mut web = rules(Role::Main);
    (web.restart.attempts, web.restart.interval) = (1, Duration::from_secs(600));
    (web.restart.delay, web.restart.mode) = (Duration::from_secs(15), "delay".to_owned());
    let tasks = [("web", web)];
    let mut story = Story::new(GroupRules::default(), &tasks);
    story.begin();
    story.started("web");
    assert_eq!(story.exited("web", 1), NOTHING);
    let now = at(-900);
    (story.machine.put_off, story.now) = (true, now);
    let mut again = restored(&story, &tasks);
    assert_eq!(again.input(AllocationInput::Resume), ["start web"]);
    again.started("web");
    assert_eq!(again.exited("web", 1), NOTHING);
    let interval = Duration::from_secs(600);
    assert_eq!(again.machine.deadline(now), Some(now.plus(interval)), "nor is the interval of its restarts longer");
}

#[test]
fn a_clock_that_is_set_makes_no_time_shorter_or_longer() {
    for hour in [-3600, 3600] {
        let group = GroupRules { max_run: Some(Duration::from_secs(600)), ..judged(10, 300) };
        let mut side = rules(Role::PrestartSidecar);
        (side.restart.attempts, side.restart.interval) = (3, Duration::from_secs(600));
        side.restart.delay = Duration::from_secs(15);
        let mut story = Story::new(group, &[("web", rules(Role::Main)), ("side", side)]);
        story.begin();
        story.started("side");
        story.started("web");
        story.tick(5);
        story.exited("side", 1);
        let waits = story.machine.deadline(story.now).unwrap().since(story.now);
        story.machine.clock_was_set(Duration::from_secs(hour));
        story.now = at(5 + hour);
        assert_eq!(story.machine.deadline(story.now).unwrap().since(story.now), waits);
        assert_eq!(story.tick(6 + hour), NOTHING);
        assert!(story.machine.health().is_none() && !story.machine.is_ending());
        assert_eq!(story.machine.tasks()["web"].state().started_at, at(hour));
        story.tick(601 + hour);
        assert!(story.machine.is_ending(), "its time is over");
    }
}

/// A running main task with a running prestart sidecar.
fn main_with_sidecar() -> Story {
    let tasks = [("main", rules(Role::Main)), ("side", rules(Role::PrestartSidecar))];
    let mut story = Story::new(GroupRules::default(), &tasks);
    story.begin();
    story.started("side");
    story.started("main");
    story
}

#[test]
fn a_restart_stops_the_sidecar_last_and_starts_it_first() {
    let mut story = main_with_sidecar();
    assert_eq!(story.input(AllocationInput::Restart(None)), ["stop main"]);
    assert_eq!(story.exited("main", 130), ["stop side"]);
    assert_eq!(story.exited("side", 130), ["start side"]);
    assert_eq!(story.started("side"), ["start main"]);
}

#[test]
fn a_stop_during_an_ordered_restart_starts_nothing() {
    let mut story = main_with_sidecar();
    story.input(AllocationInput::Restart(None));
    assert_eq!(story.stop(), NOTHING);
    assert_eq!(story.exited("main", 130), ["stop side"]);
    assert_eq!(story.exited("side", 130), NOTHING);
    assert!(story.machine.is_done());
}

#[test]
fn the_groups_shutdown_delay_is_announced() {
    let group = GroupRules { shutdown_delay: Duration::from_secs(10), ..GroupRules::default() };
    let mut story = Story::new(group, &[("main", rules(Role::Main))]);
    story.begin();
    story.started("main");
    story.stop();
    assert_eq!(story.last_event("main"), "Waiting for shutdown_delay of 10s before killing the task.");
}

#[test]
fn a_forced_stop_limits_a_poststop_task_to_its_kill_timeout() {
    for is_forced_early in [false, true] {
        let tasks = [("main", rules(Role::Main)), ("cleanup", rules(Role::Poststop))];
        let mut story = Story::new(GroupRules::default(), &tasks);
        story.begin();
        story.started("main");
        story.stop();
        if is_forced_early {
            assert_eq!(story.input(AllocationInput::ForceStop), NOTHING);
        }
        story.tick(100);
        assert_eq!(story.exited("main", 0), ["start cleanup"]);
        story.started("cleanup");
        if !is_forced_early {
            assert_eq!(story.machine.deadline(at(100)), None);
            assert_eq!(story.input(AllocationInput::ForceStop), NOTHING);
        }
        assert_eq!(story.machine.deadline(at(100)), Some(at(105)));
        assert_eq!(story.tick(105), ["stop cleanup"]);
        assert!(story.last_event("cleanup").starts_with("Forced stop"));
        assert_eq!(story.exited("cleanup", 130), NOTHING, "it is not restarted");
        assert_eq!(story.machine.status().0, ClientStatus::Complete);
    }
}
