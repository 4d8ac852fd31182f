//! An allocation as a plain state machine over the machines of its tasks: lifecycle order, kill order, health, status.
//!
//! Inputs in, actions out; time and seeds are parameters. `runner.rs` performs the actions.

mod force_stop;
mod restart_order;

use std::collections::BTreeMap;

use nomadd_model::{
    AllocDeploymentStatus, ClientStatus, Duration, OVERRUN, SmallMap, TaskEvent, TaskEventKind as Kind, TaskState,
    TaskStatus, Text, Time, detail, noun, words,
};

use self::force_stop::Force;
use crate::allocation::health::{self, ChecksHealth, Health, HealthRules};
use crate::allocation::rules::{GroupRules, Judge, Role, Rules};
use crate::allocation::task::{Action, Input, KillWish, Phase, RestartWish, StoredTask, TaskMachine, shift};

words! {
    /// Why the tasks of an allocation are ended.
    pub enum Cause {
        /// They are not.
        #[default] None = "none",
        /// Servers no longer want it.
        Unwanted = "unwanted",
        /// A task failed.
        SiblingFailed = "sibling-failed",
        /// The leader task ended.
        LeaderDead = "leader-dead",
        /// Only sidecars are left.
        MainDead = "main-dead",
        /// It ran for as long as it may.
        Overrun = "overrun",
        /// The host shuts down; they begin again with it.
        HostStops = "host-stops",
    }

    /// How far ending the tasks is.
    pub enum Stage {
        /// Not begun.
        #[default] None = "none",
        /// The group's shutdown delay.
        Delay = "delay",
        /// The leader, alone.
        Leader = "leader",
        /// Everything but sidecars.
        Others = "others",
        /// The sidecars.
        Sidecars = "sidecars",
        /// Done; poststop tasks may run.
        Done = "done",
    }
}

noun! {
    /// What is kept of an allocation's progress over a restart of the agent.
    pub struct StoredProgress {
        pub tasks: BTreeMap<Text, StoredTask> = "Tasks",
        pub begun: Time = "Begun",
        pub cause: Cause = "Cause",
        pub stage: Stage = "Stage",
        pub until: Time = "Until",
        pub kill: bool = "Hurry",
        pub health: Option<AllocDeploymentStatus> = "Health",
        /// It was ended with the host, and begins anew when servers still want it.
        pub put_off: bool = "PutOff",
    }
}

impl StoredProgress {
    /// Whether every task is over; of one without any nothing is known.
    pub fn is_done(&self) -> bool {
        !self.tasks.is_empty() && self.tasks.values().all(|task| task.phase == Phase::Dead)
    }
}

/// What happens to an allocation.
#[derive(Clone, Debug, PartialEq)]
pub enum AllocationInput {
    /// Begin. What it waited for before takes none of its time.
    Begin,
    /// Servers no longer want it, or know that it is over, and nothing of it runs: its tasks ended as they know it.
    GiveUp(SmallMap<Text, TaskState>),
    /// Something happened to a task.
    Task(Text, Input),
    /// Tasks were found to have begun, which may not have been kept. No other has its turn before all of them are known.
    Found(Vec<(Text, Input)>),
    /// Servers no longer want it.
    Stop(KillWish),
    /// Limits the poststop tasks of a stopping allocation to their `kill_timeout`.
    ForceStop,
    /// The host shuts down: its tasks end as in any stop, and the allocation is put off until the host is back.
    HostStops,
    /// The host is back, and servers still want it.
    Resume,
    /// A person wants its running tasks, or one of them, restarted.
    Restart(Option<Text>),
    /// A person wants all tasks to run anew, also those that have ended, in their order.
    RestartAll,
    /// A task gets a signal; for the record.
    Signaled(Text, String),
    /// What a driver tells of a task that starts, and of which image; for the record.
    Told(Text, String, String),
    /// A hook records an event on one task, or on all that are not dead.
    Event(Option<Text>, TaskEvent),
    /// A hook restarts one running task, or all of them, for a reason.
    HookRestart(Option<Text>, String, RestartWish),
    /// A hook fails a task for a reason.
    HookKill(Text, String),
    /// Servers had lost sight of the node and see it again; for the record.
    Reconnected,
    /// Something happened before the tasks began; for the record.
    Note(String),
    /// What the tasks share could not be set up: those that have not begun never do.
    NotSetUp(String),
    /// Time has passed.
    Tick,
}

/// What the runner has to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskAction {
    /// For which task.
    pub task: Text,
    /// What.
    pub action: Action,
}

/// The state machine of an allocation.
#[derive(Clone, Debug)]
pub struct AllocationMachine {
    group: GroupRules,
    tasks: BTreeMap<Text, TaskMachine>,
    begun: Time,
    cause: Cause,
    stage: Stage,
    until: Time,
    wish: KillWish,
    health: Option<AllocDeploymentStatus>,
    checks: ChecksHealth,
    put_off: bool,
    /// Not persisted: servers send the order again after a restart of the agent.
    force: Force,
}

impl AllocationMachine {
    /// An allocation that was just received.
    pub fn new(group: GroupRules, tasks: BTreeMap<Text, Rules>, now: Time) -> Self {
        let tasks = tasks.into_iter().map(|(name, rules)| (name, TaskMachine::new(rules, now))).collect();
        let (cause, stage, wish) = (Cause::None, Stage::None, KillWish::None);
        Self {
            group,
            tasks,
            begun: now,
            cause,
            stage,
            until: Time(0),
            wish,
            health: None,
            checks: ChecksHealth::default(),
            put_off: false,
            force: Force::None,
        }
    }

    /// An allocation as it was kept; a task that was not kept is new.
    pub fn restored(group: GroupRules, rules: BTreeMap<Text, Rules>, stored: StoredProgress, now: Time) -> Self {
        let StoredProgress { tasks: mut kept, begun, cause, stage, until, kill, health, put_off } = stored;
        let restored = rules.into_iter().map(|(name, rules)| {
            let machine = match kept.remove(&name) {
                Some(task) => TaskMachine::restored(rules, task),
                None => TaskMachine::new(rules, now),
            };
            (name, machine)
        });
        let wish = match (stage, kill) {
            (Stage::None, _) => KillWish::None,
            (_, true) => KillWish::AtOnce,
            (_, false) => KillWish::Delayed,
        };
        Self {
            group,
            tasks: restored.collect(),
            begun,
            cause,
            stage,
            until,
            wish,
            health,
            checks: ChecksHealth::default(),
            put_off,
            force: Force::None,
        }
    }

    /// What is kept of it.
    pub fn stored(&self) -> StoredProgress {
        let Self { group: _, tasks, begun, cause, stage, until, wish, health, checks: _, put_off, force: _ } = self;
        StoredProgress {
            tasks: tasks.iter().map(|(name, task)| (name.clone(), task.stored().clone())).collect(),
            begun: *begun,
            cause: *cause,
            stage: *stage,
            until: *until,
            kill: *wish == KillWish::AtOnce,
            health: health.clone(),
            put_off: *put_off,
        }
    }

    /// Takes the rules of a newer version of the job that changes the allocation in place, and judges its health anew.
    pub fn replace_rules(&mut self, group: GroupRules, mut rules: BTreeMap<Text, Rules>, now: Time) {
        self.group = group;
        for (name, task) in &mut self.tasks {
            if let Some(rules) = rules.remove(name) {
                task.set_rules(rules);
            }
        }
        self.health = None;
        // Patience with its health begins anew. The time that a batch may run does not; it has no health.
        if self.group.health.is_some() {
            self.begun = now;
        }
    }

    /// Whether its health is undecided and depends on its checks.
    pub fn waits_for_checks(&self) -> bool {
        let is_undecided = self.health.as_ref().is_none_or(|health| health.healthy.is_none());
        is_undecided && self.group.health.as_ref().is_some_and(|update| update.health_check == "checks")
    }

    /// Takes the services whose checks do not pass now. The next input judges by them.
    pub fn set_unhealthy_services(&mut self, services: Vec<String>, now: Time) {
        self.checks.observe(services, now);
    }

    /// The tasks by name.
    pub fn tasks(&self) -> &BTreeMap<Text, TaskMachine> {
        &self.tasks
    }
    /// Returns the task events that were recorded since the last call.
    pub fn take_new_events(&mut self) -> Vec<(Text, TaskEvent)> {
        let tasks = self.tasks.iter_mut();
        tasks
            .flat_map(|(name, task)| task.take_new_events().into_iter().map(move |event| (name.clone(), event)))
            .collect()
    }
    /// The health that was decided.
    pub fn health(&self) -> Option<&AllocDeploymentStatus> {
        self.health.as_ref()
    }
    /// Whether every task is over.
    pub fn is_done(&self) -> bool {
        self.tasks.values().all(TaskMachine::is_dead)
    }
    /// Whether its tasks are being ended.
    pub fn is_ending(&self) -> bool {
        self.stage != Stage::None
    }
    /// Whether it was ended with the host, and waits for servers to say that they still want it.
    pub fn is_put_off(&self) -> bool {
        self.put_off
    }
    /// It was not ended with the host after all.
    pub fn goes_on(&mut self) {
        self.put_off = false;
    }
    /// The states of the tasks as servers see them.
    pub fn states(&self) -> BTreeMap<Text, TaskState> {
        self.tasks.iter().map(|(name, task)| (name.clone(), task.state().clone())).collect()
    }

    /// What the client says of the allocation.
    pub fn status(&self) -> (ClientStatus, &'static str) {
        let any = |wanted: TaskStatus| self.tasks.values().any(|task| task.state().state == wanted);
        if self.put_off {
            (ClientStatus::Pending, "The host was shut down; the tasks begin again with it")
        } else if self.cause == Cause::HostStops {
            // Whatever becomes of single tasks: nothing has failed, and nothing is complete.
            let status = if any(TaskStatus::Running) { ClientStatus::Running } else { ClientStatus::Pending };
            (status, "The host shuts down")
        } else if self.tasks.values().any(TaskMachine::has_failed) {
            // Also when its last task was ended by the limit below: else it would not be tried again.
            (ClientStatus::Failed, "Failed tasks")
        } else if self.cause == Cause::Overrun && !any(TaskStatus::Running) && !any(TaskStatus::Pending) {
            (ClientStatus::Complete, OVERRUN)
        } else if any(TaskStatus::Running) {
            (ClientStatus::Running, "Tasks are running")
        } else if any(TaskStatus::Pending) {
            (ClientStatus::Pending, "No tasks have started")
        } else {
            (ClientStatus::Complete, "All tasks have completed")
        }
    }

    /// When it next has to be told the time.
    pub fn deadline(&self, now: Time) -> Option<Time> {
        if self.put_off {
            return None;
        }
        let tasks = self.tasks.values().filter_map(TaskMachine::deadline);
        let delay = (self.stage == Stage::Delay).then_some(self.until);
        // While the tasks are being ended anyway, nothing more can be done about it.
        let at_rest = matches!(self.stage, Stage::None | Stage::Done);
        let waits = self.cause != Cause::Overrun && at_rest && !self.is_done();
        let overrun = self.overrun().filter(|_| waits);
        let health = self.judge(now).map(|(_, health)| match health {
            Health::Undecided { again } => again,
            // It became so while nobody looked, and is still to be told.
            Health::Healthy | Health::Unhealthy => now,
        });
        tasks.chain(delay).chain(overrun).chain(self.poststop_deadline()).chain(health).min()
    }

    /// The wall clock was set, by more than it runs wrong: what has begun did so as long ago as before, and no wait is longer or
    /// shorter for it.
    pub fn clock_was_set(&mut self, by: Duration) {
        shift(&mut self.begun, by);
        shift(&mut self.until, by);
        if let Force::Since(since) = &mut self.force {
            shift(since, by);
        }
        self.checks.clock_was_set(by);
        self.tasks.values_mut().for_each(|task| task.clock_was_set(by));
    }

    /// Takes an input and says what to do.
    pub fn handle(&mut self, input: AllocationInput, now: Time, seed: u64) -> Vec<TaskAction> {
        let mut actions = Vec::new();
        match input {
            AllocationInput::Begin => self.begun = now,
            AllocationInput::GiveUp(known) => self.give_up(&known, now),
            AllocationInput::Task(name, input) => self.task(&name, input, now, seed, &mut actions),
            AllocationInput::Found(found) => {
                found.into_iter().for_each(|(name, input)| self.task(&name, input, now, seed, &mut actions));
                return actions;
            }
            // Its poststop tasks ran when the host stopped, and nothing has run since.
            AllocationInput::Stop(_) if self.put_off => self.give_up(&SmallMap::default(), now),
            AllocationInput::Stop(wish) => {
                if self.cause == Cause::HostStops {
                    // It is ending already, and must not begin again with the host.
                    self.cause = Cause::Unwanted;
                }
                self.end(Cause::Unwanted, wish, now);
            }
            AllocationInput::ForceStop => self.force_stop(),
            AllocationInput::HostStops if self.put_off => {}
            AllocationInput::HostStops => self.end(Cause::HostStops, KillWish::Delayed, now),
            // What counts from its beginning, health and the time it may run, counts from now on.
            AllocationInput::Resume => {
                (self.put_off, self.begun, self.until) = (false, now, self.until.min(now));
                self.tasks.values_mut().for_each(|task| task.resume(now));
                if self.stage == Stage::None && self.alive(|rules| rules.role == Role::Main) {
                    // After a power cut as after a shutdown in order: what prestart tasks have made may not have been on the disk yet.
                    self.tasks.values_mut().for_each(TaskMachine::put_off);
                }
            }
            AllocationInput::Restart(which) => {
                let reason = "User requested task to restart";
                self.restart(which.as_ref(), reason, RestartWish::Requested, now, seed, &mut actions);
            }
            AllocationInput::HookRestart(which, reason, wish) if !self.is_ending() => {
                self.restart(which.as_ref(), &reason, wish, now, seed, &mut actions);
            }
            AllocationInput::HookRestart(..) => {}
            AllocationInput::HookKill(name, reason) => self.fail_task(&name, reason, now, seed, &mut actions),
            AllocationInput::Event(name, event) => {
                self.record(name.as_ref(), &event);
                return actions;
            }
            AllocationInput::RestartAll => self.restart_all(now, seed, &mut actions),
            AllocationInput::Signaled(name, signal) => {
                if let Some(task) = self.tasks.get_mut(&name) {
                    task.event(TaskEvent::new(Kind::Signaling, now).with(detail::TASK_SIGNAL, signal));
                }
            }
            AllocationInput::Told(name, message, image) => {
                if let Some(task) = self.tasks.get_mut(&name) {
                    let event = TaskEvent::new(Kind::DriverMessage, now).with(detail::DRIVER_MESSAGE, message);
                    task.event(if image.is_empty() { event } else { event.with("image", image) });
                }
            }
            AllocationInput::Reconnected => self.tell_living(&TaskEvent::new(Kind::ClientReconnected, now)),
            AllocationInput::Note(text) => {
                self.tell_living(&TaskEvent::new(Kind::Setup, now).with(detail::MESSAGE, text));
                return actions;
            }
            AllocationInput::NotSetUp(error) => {
                if std::mem::take(&mut self.put_off) {
                    // Nothing of it runs, however far its tasks were when the power went.
                    self.tasks.values_mut().for_each(TaskMachine::put_off);
                }
                self.tasks.values_mut().for_each(|task| task.never_begins(&error, now));
            }
            // Nothing begins before servers say so; what is due then is told the time again.
            AllocationInput::Tick if self.put_off => {}
            AllocationInput::Tick => {
                for name in self.names(|_, task| task.deadline().is_some_and(|deadline| deadline <= now)) {
                    self.task(&name, Input::Tick, now, seed, &mut actions);
                }
            }
        }
        if !self.put_off {
            self.settle(now, seed, &mut actions);
        }
        if self.cause == Cause::HostStops && self.is_done() {
            self.put_off();
        }
        self.watch_health(now);
        actions
    }

    fn fail_task(&mut self, name: &Text, reason: String, now: Time, seed: u64, actions: &mut Vec<TaskAction>) {
        let Some(task) = self.tasks.get_mut(name).filter(|task| !task.is_dead() && !task.is_being_killed()) else {
            return;
        };
        task.event(TaskEvent::new(Kind::HookFailed, now).with(detail::MESSAGE, &reason).with(detail::FAILS_TASK, true));
        self.task(name, Input::Kill { reason, wish: KillWish::Delayed }, now, seed, actions);
    }

    /// An event for no particular task goes to those that are not dead, or to all once the allocation is terminal.
    fn record(&mut self, name: Option<&Text>, event: &TaskEvent) {
        match name {
            Some(name) => self.tasks.get_mut(name).into_iter().for_each(|task| task.event(event.clone())),
            None if self.is_done() => self.tasks.values_mut().for_each(|task| task.event(event.clone())),
            None => self.tell_living(event),
        }
    }

    /// Nobody wants it any more, and nothing of it runs.
    fn give_up(&mut self, known: &SmallMap<Text, TaskState>, now: Time) {
        (self.put_off, self.cause, self.stage) = (false, Cause::Unwanted, Stage::Done);
        self.tasks.iter_mut().for_each(|(name, task)| task.give_up(known.get(name), now));
    }

    /// Everything has ended with the host: back to the beginning, but for what had ended by itself.
    fn put_off(&mut self) {
        if !self.tasks.values().any(TaskMachine::is_being_killed) {
            // All of it had: the host is no reason to do it again.
            (self.cause, self.stage) = (Cause::None, Stage::Done);
            return;
        }
        self.tasks.values_mut().for_each(TaskMachine::put_off);
        (self.cause, self.stage, self.wish, self.until) = (Cause::None, Stage::None, KillWish::None, Time(0));
        self.put_off = true;
    }

    fn names(&self, wanted: impl Fn(&Text, &TaskMachine) -> bool) -> Vec<Text> {
        self.tasks.iter().filter(|(name, task)| wanted(name, task)).map(|(name, _)| name.clone()).collect()
    }

    fn task(&mut self, name: &Text, input: Input, now: Time, seed: u64, actions: &mut Vec<TaskAction>) {
        let Some(task) = self.tasks.get_mut(name) else { return };
        match task.handle(input, now, seed) {
            // It waits for servers, and then for its turn.
            Some(Action::Start) if self.put_off => task.put_off(),
            Some(action) => actions.push(TaskAction { task: name.clone(), action }),
            None => {}
        }
    }

    /// Applies the rules between tasks until nothing changes any more.
    fn settle(&mut self, now: Time, seed: u64, actions: &mut Vec<TaskAction>) {
        loop {
            if self.stage == Stage::None || self.stage == Stage::Done {
                self.look_for_an_end(now);
            }
            let before = (self.stage, self.alive_count());
            self.advance_end(now, seed, actions);
            self.advance_restarts(now, seed, actions);
            let begun = self.begin_ready(now, seed, actions);
            self.stop_overdue_poststop(now, seed, actions);
            if !begun && before == (self.stage, self.alive_count()) {
                return;
            }
        }
    }

    fn alive_count(&self) -> usize {
        self.tasks.values().filter(|task| !task.is_dead()).count()
    }
    fn alive(&self, wanted: impl Fn(&Rules) -> bool) -> bool {
        self.tasks.values().any(|task| !task.is_dead() && wanted(task.rules()))
    }
    fn overrun(&self) -> Option<Time> {
        self.group.max_run.filter(|most| most.0 > 0).map(|most| self.begun.plus(most))
    }

    fn look_for_an_end(&mut self, now: Time) {
        if self.cause != Cause::Overrun && self.overrun().is_some_and(|most| most <= now) && !self.is_done() {
            self.stage = Stage::None;
            self.end(Cause::Overrun, KillWish::Delayed, now);
            return;
        }
        if self.stage == Stage::Done || !self.alive(|rules| rules.role != Role::Poststop) {
            return;
        }
        let failed = self.tasks.iter().find(|(_, task)| task.has_failed() && task.rules().role != Role::Poststop);
        if let Some((name, _)) = failed {
            let failed = name.clone();
            self.tell_living(&TaskEvent::new(Kind::SiblingFailed, now).with(detail::FAILED_SIBLING, &failed));
            self.end(Cause::SiblingFailed, KillWish::Delayed, now);
        } else if self.tasks.values().any(|task| task.rules().leader && task.is_dead()) {
            self.tell_living(&TaskEvent::new(Kind::LeaderDead, now));
            self.end(Cause::LeaderDead, KillWish::Delayed, now);
        } else if !self.alive(|rules| !rules.role.is_sidecar() && rules.role != Role::Poststop) {
            self.tell_living(&TaskEvent::new(Kind::MainDead, now));
            self.end(Cause::MainDead, KillWish::Delayed, now);
        }
    }

    fn tell_living(&mut self, event: &TaskEvent) {
        let living = self.tasks.values_mut().filter(|task| !task.is_dead() && task.rules().role != Role::Poststop);
        living.for_each(|task| task.event(event.clone()));
    }

    /// Begins to end the tasks.
    fn end(&mut self, cause: Cause, wish: KillWish, now: Time) {
        if wish == KillWish::AtOnce {
            self.wish = KillWish::AtOnce;
        }
        if self.stage != Stage::None {
            return;
        }
        (self.cause, self.stage) = (cause, Stage::Delay);
        if self.wish == KillWish::None {
            self.wish = wish;
        }
        let delay = self.group.shutdown_delay;
        self.until = now.plus(delay);
        if delay.0 > 0 {
            let kind = if self.wish == KillWish::AtOnce { Kind::SkippedShutdownDelay } else { Kind::ShutdownDelay };
            self.tell_living(&TaskEvent::new(kind, now).with(detail::DELAY, delay.as_nanos()));
        }
    }

    /// Ends the tasks in order: the leader alone, the others together, the sidecars; poststop only when time is over.
    fn advance_end(&mut self, now: Time, seed: u64, actions: &mut Vec<TaskAction>) {
        loop {
            let reason = match self.cause {
                Cause::Overrun => OVERRUN,
                Cause::HostStops => "the host shuts down",
                _ => "",
            };
            match self.stage {
                Stage::None | Stage::Done => return,
                Stage::Delay => {
                    if self.wish != KillWish::AtOnce && now < self.until && self.alive_count() > 0 {
                        return;
                    }
                    self.stage = Stage::Leader;
                }
                Stage::Leader => {
                    self.kill(reason, |rules| rules.leader, now, seed, actions);
                    if self.alive(|rules| rules.leader) {
                        return;
                    }
                    self.stage = Stage::Others;
                }
                Stage::Others => {
                    let others = |rules: &Rules| !rules.role.is_sidecar() && rules.role != Role::Poststop;
                    self.kill(reason, others, now, seed, actions);
                    if self.alive(others) {
                        return;
                    }
                    self.stage = Stage::Sidecars;
                }
                Stage::Sidecars => {
                    let overrun = self.cause == Cause::Overrun;
                    let left = move |rules: &Rules| rules.role.is_sidecar() || overrun;
                    self.kill(reason, left, now, seed, actions);
                    if self.alive(left) {
                        return;
                    }
                    self.stage = Stage::Done;
                }
            }
        }
    }

    fn kill(
        &mut self,
        reason: &str,
        wanted: impl Fn(&Rules) -> bool,
        now: Time,
        seed: u64,
        actions: &mut Vec<TaskAction>,
    ) {
        let wish = self.wish;
        for name in self.names(|_, task| !task.is_dead() && wanted(task.rules())) {
            self.task(&name, Input::Kill { reason: reason.to_owned(), wish }, now, seed, actions);
        }
    }

    /// Begins every waiting task whose turn it is; says whether there was one.
    fn begin_ready(&mut self, now: Time, seed: u64, actions: &mut Vec<TaskAction>) -> bool {
        let of = |role: Role| self.tasks.values().filter(move |task| task.rules().role == role);
        let prestarted = of(Role::Prestart).all(TaskMachine::has_succeeded)
            && of(Role::PrestartSidecar).all(|task| task.state().state == TaskStatus::Running);
        let started = of(Role::Main).all(|task| task.state().started_at.0 != 0);
        let ended = !self.alive(|rules| rules.role != Role::Poststop);
        // What all tasks do anew begins when all have ended: a hook may change what a main task still works with.
        let ending = self.stage != Stage::None || self.tasks.values().any(TaskMachine::will_rerun);
        let ready = self.names(|_, task| {
            let turn = match task.rules().role {
                Role::Prestart | Role::PrestartSidecar => !ending,
                Role::Main => !ending && prestarted,
                Role::Poststart | Role::PoststartSidecar => !ending && started,
                Role::Poststop => ended && self.cause != Cause::Overrun,
            };
            turn && task.phase() == Phase::Waiting
        });
        for name in &ready {
            self.task(name, Input::Begin, now, seed, actions);
        }
        !ready.is_empty()
    }

    fn judge(&self, now: Time) -> Option<(HealthRules, Health)> {
        // Nobody is unhealthy because the host goes.
        let away = self.put_off || self.cause == Cause::HostStops;
        if away || self.health.as_ref().is_some_and(|health| health.healthy.is_some()) {
            return None;
        }
        let mut rules = HealthRules::of(self.group.health.as_ref()?, self.begun)?;
        if self.waits_for_checks() {
            rules.checks_since = self.checks.passing_since();
        }
        let health = health::judge(&rules, self.tasks.values(), now);
        Some((rules, health))
    }

    fn watch_health(&mut self, now: Time) {
        let Some((rules, verdict)) = self.judge(now) else { return };
        let healthy = match verdict {
            Health::Undecided { .. } => return,
            Health::Healthy => true,
            Health::Unhealthy => false,
        };
        let canary = self.health.as_ref().is_some_and(|health| health.canary);
        self.health = Some(AllocDeploymentStatus { canary, healthy: Some(healthy), modify_index: 0, timestamp: now });
        if healthy || self.cause == Cause::Unwanted || self.group.judge == Judge::Migration {
            return;
        }
        let of_checks = self.checks.complaint(&rules, now);
        for task in self.tasks.values_mut() {
            let is_running = task.state().state == TaskStatus::Running;
            if let Some(complaint) = health::complaint(&rules, task).or(of_checks.clone().filter(|_| is_running)) {
                task.event(TaskEvent::new(Kind::AllocUnhealthy, now).with(detail::MESSAGE, complaint));
            }
        }
    }
}

#[cfg(test)]
mod tests;
