//! The state machine of an allocation, on top of those of its tasks: lifecycle order, stop order, health and status.
//!
//! Inputs in, actions out; time and the random seeds for restart jitter are parameters. `runner.rs` performs the
//! actions. `GroupRules` and `TaskRules` hold the job's settings for the group and for one task.
//!
//! A host shutdown *suspends* an allocation: its tasks stop, and start again after the boot if the servers confirm it.

mod force_stop;
mod restart_order;

use std::collections::BTreeMap;

use nomadd_model::{
    AllocDeploymentStatus, ClientStatus, Duration, MAX_RUN_DURATION_EXCEEDED, SharedStr, SmallMap, TaskEvent,
    TaskEventKind as Kind, TaskState, TaskStatus, Time, api_struct, detail, string_enum,
};

use self::force_stop::ForceStopState;
use crate::allocation::health::{self, ChecksHealth, Health, HealthInputs};
use crate::allocation::rules::{GroupRules, HealthPurpose, LifecycleRole, TaskRules};
use crate::allocation::task::{
    Action, KillMode, Phase, RestartMode, StoredTask, TaskInput, TaskStateMachine, shift_time,
};

string_enum! {
    /// Why the tasks of an allocation are being stopped.
    pub enum StopCause {
        /// The allocation is not stopping.
        #[default] None = "none",
        /// The servers or the agent stopped the allocation.
        StopRequested = "unwanted",
        /// A task failed.
        SiblingFailed = "sibling-failed",
        /// The leader task exited.
        LeaderDead = "leader-dead",
        /// Only sidecars are left.
        MainDead = "main-dead",
        /// `max_run_duration` is exceeded.
        MaxRunExceeded = "overrun",
        /// The host is shutting down; the tasks restart after the boot.
        HostShutdown = "host-stops",
    }

    /// The current step of the stop sequence.
    pub enum StopStage {
        /// The allocation is not stopping.
        #[default] None = "none",
        /// The group's shutdown delay.
        Delay = "delay",
        /// Stopping the leader task.
        Leader = "leader",
        /// Stopping the tasks that are not sidecars.
        NonSidecars = "others",
        /// Stopping the sidecars.
        Sidecars = "sidecars",
        /// Done; poststop tasks may run.
        Done = "done",
    }
}

api_struct! {
    /// The state of an allocation that is persisted across agent restarts.
    pub struct StoredRunnerState {
        pub tasks: BTreeMap<SharedStr, StoredTask> = "Tasks",
        pub start_time: Time = "Begun",
        pub cause: StopCause = "Cause",
        pub stage: StopStage = "Stage",
        pub delay_until: Time = "Until",
        pub kill_immediately: bool = "Hurry",
        pub health: Option<AllocDeploymentStatus> = "Health",
        /// It was stopped by a host shutdown, and restarts once the servers confirm it.
        pub suspended: bool = "PutOff",
    }
}

impl StoredRunnerState {
    /// Whether every task is dead. False without any task, because then nothing is known.
    pub fn is_done(&self) -> bool {
        !self.tasks.is_empty() && self.tasks.values().all(|task| task.phase == Phase::Dead)
    }
}

/// An input of the allocation's state machine.
#[derive(Clone, Debug, PartialEq)]
pub enum AllocationInput {
    /// Starts the allocation. Earlier waiting does not count towards its deadlines.
    Start,
    /// Marks the allocation as terminal while nothing runs, with the final task states that the servers have, if any.
    Abandon(SmallMap<SharedStr, TaskState>),
    /// An input for one task.
    Task(SharedStr, TaskInput),
    /// Tasks whose processes were found running after an agent restart, and whose start may not have been persisted.
    /// They come in one input so that no task starts before all are known.
    AdoptedTasks(Vec<(SharedStr, TaskInput)>),
    /// Stops the allocation.
    Stop(KillMode),
    /// Limits the poststop tasks of a stopping allocation to their `kill_timeout`.
    ForceStop,
    /// The host is shutting down: stops the tasks normally and suspends the allocation until the next boot.
    HostShutdown,
    /// Resumes a suspended allocation that the servers have confirmed.
    Resume,
    /// A user restarts the running tasks, or one of them.
    Restart(Option<SharedStr>),
    /// A user restarts all tasks in lifecycle order, including finished ones.
    RestartAll,
    /// Records that a task was sent a signal.
    Signaled(SharedStr, String),
    /// Records a driver message for a task: task, message, image.
    DriverEvent(SharedStr, String, String),
    /// A hook records an event on one task, or on all that are not dead.
    Event(Option<SharedStr>, TaskEvent),
    /// A hook restarts one running task, or all of them, for a reason.
    HookRestart(Option<SharedStr>, String, RestartMode),
    /// A hook fails a task for a reason.
    HookKill(SharedStr, String),
    /// Records that the node has reconnected to the servers.
    Reconnected,
    /// Records a setup message on the tasks before they start.
    SetupMessage(String),
    /// The allocation's setup failed: tasks that have not started fail.
    SetupFailed(String),
    /// Time has passed.
    Tick,
}

/// An action that the runner must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskAction {
    /// The task's name.
    pub task: SharedStr,
    /// The action.
    pub action: Action,
}

/// The state machine of an allocation.
#[derive(Clone, Debug)]
pub struct AllocationStateMachine {
    group_rules: GroupRules,
    tasks: BTreeMap<SharedStr, TaskStateMachine>,
    start_time: Time,
    stop_cause: StopCause,
    stop_stage: StopStage,
    delay_until: Time,
    kill_mode: KillMode,
    health: Option<AllocDeploymentStatus>,
    checks: ChecksHealth,
    suspended: bool,
    /// Not persisted: servers send the forced stop again after a restart of the agent.
    force_stop_state: ForceStopState,
}

impl AllocationStateMachine {
    /// An allocation that was just received.
    pub fn new(group_rules: GroupRules, tasks: BTreeMap<SharedStr, TaskRules>, now: Time) -> Self {
        let tasks = tasks.into_iter().map(|(name, rules)| (name, TaskStateMachine::new(rules, now))).collect();
        let (stop_cause, stop_stage, kill_mode) = (StopCause::None, StopStage::None, KillMode::None);
        Self {
            group_rules,
            tasks,
            start_time: now,
            stop_cause,
            stop_stage,
            delay_until: Time(0),
            kill_mode,
            health: None,
            checks: ChecksHealth::default(),
            suspended: false,
            force_stop_state: ForceStopState::None,
        }
    }

    /// Restores a persisted allocation. A task without persisted state starts as new.
    pub fn restore(
        group_rules: GroupRules,
        rules: BTreeMap<SharedStr, TaskRules>,
        stored: StoredRunnerState,
        now: Time,
    ) -> Self {
        let StoredRunnerState {
            tasks: mut stored_tasks,
            start_time,
            cause: stop_cause,
            stage: stop_stage,
            delay_until,
            kill_immediately,
            health,
            suspended,
        } = stored;
        let restored = rules.into_iter().map(|(name, rules)| {
            let task_machine = match stored_tasks.remove(&name) {
                Some(task) => TaskStateMachine::restore(rules, task),
                None => TaskStateMachine::new(rules, now),
            };
            (name, task_machine)
        });
        let kill_mode = match (stop_stage, kill_immediately) {
            (StopStage::None, _) => KillMode::None,
            (_, true) => KillMode::Immediate,
            (_, false) => KillMode::Delayed,
        };
        Self {
            group_rules,
            tasks: restored.collect(),
            start_time,
            stop_cause,
            stop_stage,
            delay_until,
            kill_mode,
            health,
            checks: ChecksHealth::default(),
            suspended,
            force_stop_state: ForceStopState::None,
        }
    }

    /// The state to persist.
    pub fn to_stored(&self) -> StoredRunnerState {
        let Self {
            group_rules: _,
            tasks,
            start_time,
            stop_cause,
            stop_stage,
            delay_until,
            kill_mode,
            health,
            checks: _,
            suspended,
            force_stop_state: _,
        } = self;
        StoredRunnerState {
            tasks: tasks.iter().map(|(name, task)| (name.clone(), task.stored().clone())).collect(),
            start_time: *start_time,
            cause: *stop_cause,
            stage: *stop_stage,
            delay_until: *delay_until,
            kill_immediately: *kill_mode == KillMode::Immediate,
            health: health.clone(),
            suspended: *suspended,
        }
    }

    /// Applies the rules of an in-place update, and restarts the health evaluation.
    pub fn replace_rules(&mut self, group: GroupRules, mut rules: BTreeMap<SharedStr, TaskRules>, now: Time) {
        self.group_rules = group;
        for (name, task) in &mut self.tasks {
            if let Some(rules) = rules.remove(name) {
                task.set_rules(rules);
            }
        }
        self.health = None;
        // The healthy deadline restarts. `max_run_duration` does not; batch jobs have no health.
        if self.group_rules.health.is_some() {
            self.start_time = now;
        }
    }

    /// Whether its health is undecided and depends on its checks.
    pub fn waits_for_checks(&self) -> bool {
        let is_undecided = self.health.as_ref().is_none_or(|health| health.healthy.is_none());
        is_undecided && self.group_rules.health.as_ref().is_some_and(|update| update.health_check == "checks")
    }

    /// Sets the services whose checks currently fail. The next input evaluates them.
    pub fn set_unhealthy_services(&mut self, services: Vec<String>, now: Time) {
        self.checks.observe(services, now);
    }

    /// The tasks by name.
    pub fn tasks(&self) -> &BTreeMap<SharedStr, TaskStateMachine> {
        &self.tasks
    }
    /// Returns the task events that were recorded since the last call.
    pub fn take_new_events(&mut self) -> Vec<(SharedStr, TaskEvent)> {
        let tasks = self.tasks.iter_mut();
        tasks
            .flat_map(|(name, task)| task.take_new_events().into_iter().map(move |event| (name.clone(), event)))
            .collect()
    }
    /// The deployment health, once it is decided.
    pub fn health(&self) -> Option<&AllocDeploymentStatus> {
        self.health.as_ref()
    }
    /// Whether every task is dead.
    pub fn is_done(&self) -> bool {
        self.tasks.values().all(TaskStateMachine::is_dead)
    }
    /// Whether the stop sequence has begun.
    pub fn is_stopping(&self) -> bool {
        self.stop_stage != StopStage::None
    }
    /// Whether it was stopped by a host shutdown and waits for the servers to confirm it.
    pub fn is_suspended(&self) -> bool {
        self.suspended
    }
    /// Clears the suspension, because a task turned out to be running.
    pub fn cancel_suspension(&mut self) {
        self.suspended = false;
    }
    /// The states of the tasks as servers see them.
    pub fn task_states(&self) -> BTreeMap<SharedStr, TaskState> {
        self.tasks.iter().map(|(name, task)| (name.clone(), task.state().clone())).collect()
    }

    /// The client status and its description.
    pub fn status(&self) -> (ClientStatus, &'static str) {
        let any_task_is =
            |status_filter: TaskStatus| self.tasks.values().any(|task| task.state().state == status_filter);
        if self.suspended {
            (ClientStatus::Pending, "The host was shut down; the tasks restart after it boots")
        } else if self.stop_cause == StopCause::HostShutdown {
            // During a host shutdown the allocation is neither failed nor complete, whatever its tasks do.
            let status = if any_task_is(TaskStatus::Running) { ClientStatus::Running } else { ClientStatus::Pending };
            (status, "The host is shutting down")
        } else if self.tasks.values().any(TaskStateMachine::has_failed) {
            // This precedes the `max_run_duration` case, because only a failed allocation is rescheduled.
            (ClientStatus::Failed, "Failed tasks")
        } else if self.stop_cause == StopCause::MaxRunExceeded
            && !any_task_is(TaskStatus::Running)
            && !any_task_is(TaskStatus::Pending)
        {
            (ClientStatus::Complete, MAX_RUN_DURATION_EXCEEDED)
        } else if any_task_is(TaskStatus::Running) {
            (ClientStatus::Running, "Tasks are running")
        } else if any_task_is(TaskStatus::Pending) {
            (ClientStatus::Pending, "No tasks have started")
        } else {
            (ClientStatus::Complete, "All tasks have completed")
        }
    }

    /// When the next `Tick` is due.
    pub fn deadline(&self, now: Time) -> Option<Time> {
        if self.suspended {
            return None;
        }
        let tasks = self.tasks.values().filter_map(TaskStateMachine::deadline);
        let delay = (self.stop_stage == StopStage::Delay).then_some(self.delay_until);
        // `max_run_duration` has no effect while the tasks are already stopping.
        let outside_stop_sequence = matches!(self.stop_stage, StopStage::None | StopStage::Done);
        let limit_applies = self.stop_cause != StopCause::MaxRunExceeded && outside_stop_sequence && !self.is_done();
        let max_run_deadline = self.max_run_time_limit().filter(|_| limit_applies);
        let health = self.evaluate_health(now).map(|(_, health)| match health {
            Health::Undecided { recheck_at } => recheck_at,
            // The health changed since the last input and is not recorded yet.
            Health::Healthy | Health::Unhealthy => now,
        });
        tasks.chain(delay).chain(max_run_deadline).chain(self.poststop_deadline()).chain(health).min()
    }

    /// Shifts the stored times after a step of the wall clock, so that ages and remaining delays stay the same.
    pub fn adjust_for_clock_step(&mut self, step: Duration) {
        shift_time(&mut self.start_time, step);
        shift_time(&mut self.delay_until, step);
        if let ForceStopState::ActiveSince(since) = &mut self.force_stop_state {
            shift_time(since, step);
        }
        self.checks.adjust_for_clock_step(step);
        self.tasks.values_mut().for_each(|task| task.adjust_for_clock_step(step));
    }

    /// Handles an input and returns the actions to perform.
    pub fn handle(&mut self, input: AllocationInput, now: Time, seed: u64) -> Vec<TaskAction> {
        let mut actions = Vec::new();
        match input {
            AllocationInput::Start => self.start_time = now,
            AllocationInput::Abandon(server_states) => self.abandon(&server_states, now),
            AllocationInput::Task(name, input) => self.handle_task_input(&name, input, now, seed, &mut actions),
            AllocationInput::AdoptedTasks(adopted) => {
                adopted
                    .into_iter()
                    .for_each(|(name, input)| self.handle_task_input(&name, input, now, seed, &mut actions));
                return actions;
            }
            // Its poststop tasks ran at the host shutdown, and nothing has run since.
            AllocationInput::Stop(_) if self.suspended => self.abandon(&SmallMap::default(), now),
            AllocationInput::Stop(mode) => {
                if self.stop_cause == StopCause::HostShutdown {
                    // It is already stopping, and must not resume after the boot.
                    self.stop_cause = StopCause::StopRequested;
                }
                self.begin_stop(StopCause::StopRequested, mode, now);
            }
            AllocationInput::ForceStop => self.force_stop(),
            AllocationInput::HostShutdown if self.suspended => {}
            AllocationInput::HostShutdown => self.begin_stop(StopCause::HostShutdown, KillMode::Delayed, now),
            // The healthy deadline and `max_run_duration` count from now.
            AllocationInput::Resume => {
                (self.suspended, self.start_time, self.delay_until) = (false, now, self.delay_until.min(now));
                self.tasks.values_mut().for_each(|task| task.resume_after_boot(now));
                if self.stop_stage == StopStage::None && self.any_alive(|rules| rules.role == LifecycleRole::Main) {
                    // Prestart tasks rerun after a power loss too, because their output may not have reached the disk.
                    self.tasks.values_mut().for_each(TaskStateMachine::suspend_until_boot);
                }
            }
            AllocationInput::Restart(task_name) => {
                let reason = "User requested task to restart";
                self.restart(task_name.as_ref(), reason, RestartMode::Requested, now, seed, &mut actions);
            }
            AllocationInput::HookRestart(task_name, reason, mode) if !self.is_stopping() => {
                self.restart(task_name.as_ref(), &reason, mode, now, seed, &mut actions);
            }
            AllocationInput::HookRestart(..) => {}
            AllocationInput::HookKill(name, reason) => self.fail_task(&name, reason, now, seed, &mut actions),
            AllocationInput::Event(name, event) => {
                self.record_event(name.as_ref(), &event);
                return actions;
            }
            AllocationInput::RestartAll => self.restart_all(now, seed, &mut actions),
            AllocationInput::Signaled(name, signal) => {
                if let Some(task) = self.tasks.get_mut(&name) {
                    task.emit_event(TaskEvent::new(Kind::Signaling, now).with_detail(detail::TASK_SIGNAL, signal));
                }
            }
            AllocationInput::DriverEvent(name, message, image) => {
                if let Some(task) = self.tasks.get_mut(&name) {
                    let event = TaskEvent::new(Kind::DriverMessage, now).with_detail(detail::DRIVER_MESSAGE, message);
                    task.emit_event(if image.is_empty() { event } else { event.with_detail("image", image) });
                }
            }
            AllocationInput::Reconnected => self.emit_to_live_tasks(&TaskEvent::new(Kind::ClientReconnected, now)),
            AllocationInput::SetupMessage(text) => {
                self.emit_to_live_tasks(&TaskEvent::new(Kind::Setup, now).with_detail(detail::MESSAGE, text));
                return actions;
            }
            AllocationInput::SetupFailed(error) => {
                if std::mem::take(&mut self.suspended) {
                    // Nothing is running, whatever phase the tasks were in at the power loss.
                    self.tasks.values_mut().for_each(TaskStateMachine::suspend_until_boot);
                }
                self.tasks.values_mut().for_each(|task| task.fail_setup(&error, now));
            }
            // Nothing starts before the servers confirm it; overdue timers fire after that.
            AllocationInput::Tick if self.suspended => {}
            AllocationInput::Tick => {
                for name in self.task_names_where(|_, task| task.deadline().is_some_and(|deadline| deadline <= now)) {
                    self.handle_task_input(&name, TaskInput::Tick, now, seed, &mut actions);
                }
            }
        }
        if !self.suspended {
            self.advance_until_stable(now, seed, &mut actions);
        }
        if self.stop_cause == StopCause::HostShutdown && self.is_done() {
            self.suspend();
        }
        self.update_health(now);
        actions
    }

    fn fail_task(&mut self, name: &SharedStr, reason: String, now: Time, seed: u64, actions: &mut Vec<TaskAction>) {
        let Some(task) = self.tasks.get_mut(name).filter(|task| !task.is_dead() && !task.is_being_killed()) else {
            return;
        };
        task.emit_event(
            TaskEvent::new(Kind::HookFailed, now)
                .with_detail(detail::MESSAGE, &reason)
                .with_detail(detail::FAILS_TASK, true),
        );
        self.handle_task_input(name, TaskInput::Kill { reason, mode: KillMode::Delayed }, now, seed, actions);
    }

    /// An event for no particular task goes to those that are not dead, or to all once the allocation is terminal.
    fn record_event(&mut self, name: Option<&SharedStr>, event: &TaskEvent) {
        match name {
            Some(name) => self.tasks.get_mut(name).into_iter().for_each(|task| task.emit_event(event.clone())),
            None if self.is_done() => self.tasks.values_mut().for_each(|task| task.emit_event(event.clone())),
            None => self.emit_to_live_tasks(event),
        }
    }

    /// Marks all tasks dead. None of them has a process.
    fn abandon(&mut self, server_states: &SmallMap<SharedStr, TaskState>, now: Time) {
        (self.suspended, self.stop_cause, self.stop_stage) = (false, StopCause::StopRequested, StopStage::Done);
        self.tasks.iter_mut().for_each(|(name, task)| task.abandon(server_states.get(name), now));
    }

    /// Resets the tasks after a host shutdown, except those that had finished by themselves.
    fn suspend(&mut self) {
        if !self.tasks.values().any(TaskStateMachine::is_being_killed) {
            // All tasks finished by themselves, so there is nothing to resume.
            (self.stop_cause, self.stop_stage) = (StopCause::None, StopStage::Done);
            return;
        }
        self.tasks.values_mut().for_each(TaskStateMachine::suspend_until_boot);
        (self.stop_cause, self.stop_stage, self.kill_mode, self.delay_until) =
            (StopCause::None, StopStage::None, KillMode::None, Time(0));
        self.suspended = true;
    }

    fn task_names_where(&self, predicate: impl Fn(&SharedStr, &TaskStateMachine) -> bool) -> Vec<SharedStr> {
        self.tasks.iter().filter(|(name, task)| predicate(name, task)).map(|(name, _)| name.clone()).collect()
    }

    fn handle_task_input(
        &mut self,
        name: &SharedStr,
        input: TaskInput,
        now: Time,
        seed: u64,
        actions: &mut Vec<TaskAction>,
    ) {
        let Some(task) = self.tasks.get_mut(name) else { return };
        match task.handle(input, now, seed) {
            // The task waits until the servers confirm the allocation, and then starts in lifecycle order.
            Some(Action::Start) if self.suspended => task.suspend_until_boot(),
            Some(action) => actions.push(TaskAction { task: name.clone(), action }),
            None => {}
        }
    }

    /// Applies the rules between tasks until nothing changes any more.
    fn advance_until_stable(&mut self, now: Time, seed: u64, actions: &mut Vec<TaskAction>) {
        loop {
            if self.stop_stage == StopStage::None || self.stop_stage == StopStage::Done {
                self.check_stop_conditions(now);
            }
            let before = (self.stop_stage, self.alive_count());
            self.advance_stop(now, seed, actions);
            self.advance_restarts(now, seed, actions);
            let started_any = self.start_ready_tasks(now, seed, actions);
            self.stop_overdue_poststop(now, seed, actions);
            if !started_any && before == (self.stop_stage, self.alive_count()) {
                return;
            }
        }
    }

    fn alive_count(&self) -> usize {
        self.tasks.values().filter(|task| !task.is_dead()).count()
    }
    fn any_alive(&self, predicate: impl Fn(&TaskRules) -> bool) -> bool {
        self.tasks.values().any(|task| !task.is_dead() && predicate(task.rules()))
    }
    fn max_run_time_limit(&self) -> Option<Time> {
        self.group_rules.max_run_duration.filter(|max_run| max_run.0 > 0).map(|max_run| self.start_time.plus(max_run))
    }

    fn check_stop_conditions(&mut self, now: Time) {
        if self.stop_cause != StopCause::MaxRunExceeded
            && self.max_run_time_limit().is_some_and(|deadline| deadline <= now)
            && !self.is_done()
        {
            self.stop_stage = StopStage::None;
            self.begin_stop(StopCause::MaxRunExceeded, KillMode::Delayed, now);
            return;
        }
        if self.stop_stage == StopStage::Done || !self.any_alive(|rules| rules.role != LifecycleRole::Poststop) {
            return;
        }
        let failed =
            self.tasks.iter().find(|(_, task)| task.has_failed() && task.rules().role != LifecycleRole::Poststop);
        if let Some((name, _)) = failed {
            let failed = name.clone();
            self.emit_to_live_tasks(
                &TaskEvent::new(Kind::SiblingFailed, now).with_detail(detail::FAILED_SIBLING, &failed),
            );
            self.begin_stop(StopCause::SiblingFailed, KillMode::Delayed, now);
        } else if self.tasks.values().any(|task| task.rules().leader && task.is_dead()) {
            self.emit_to_live_tasks(&TaskEvent::new(Kind::LeaderDead, now));
            self.begin_stop(StopCause::LeaderDead, KillMode::Delayed, now);
        } else if !self.any_alive(|rules| !rules.role.is_sidecar() && rules.role != LifecycleRole::Poststop) {
            self.emit_to_live_tasks(&TaskEvent::new(Kind::MainDead, now));
            self.begin_stop(StopCause::MainDead, KillMode::Delayed, now);
        }
    }

    fn emit_to_live_tasks(&mut self, event: &TaskEvent) {
        let live_tasks =
            self.tasks.values_mut().filter(|task| !task.is_dead() && task.rules().role != LifecycleRole::Poststop);
        live_tasks.for_each(|task| task.emit_event(event.clone()));
    }

    /// Begins the stop sequence.
    fn begin_stop(&mut self, cause: StopCause, mode: KillMode, now: Time) {
        if mode == KillMode::Immediate {
            self.kill_mode = KillMode::Immediate;
        }
        if self.stop_stage != StopStage::None {
            return;
        }
        (self.stop_cause, self.stop_stage) = (cause, StopStage::Delay);
        if self.kill_mode == KillMode::None {
            self.kill_mode = mode;
        }
        let delay = self.group_rules.shutdown_delay;
        self.delay_until = now.plus(delay);
        if delay.0 > 0 {
            let kind =
                if self.kill_mode == KillMode::Immediate { Kind::SkippedShutdownDelay } else { Kind::ShutdownDelay };
            self.emit_to_live_tasks(&TaskEvent::new(kind, now).with_detail(detail::DELAY, delay.as_nanos()));
        }
    }

    /// Stops the leader, then the other tasks, then the sidecars. Poststop tasks are included only after
    /// `max_run_duration`.
    fn advance_stop(&mut self, now: Time, seed: u64, actions: &mut Vec<TaskAction>) {
        loop {
            let reason = match self.stop_cause {
                StopCause::MaxRunExceeded => MAX_RUN_DURATION_EXCEEDED,
                StopCause::HostShutdown => "the host is shutting down",
                _ => "",
            };
            match self.stop_stage {
                StopStage::None | StopStage::Done => return,
                StopStage::Delay => {
                    if self.kill_mode != KillMode::Immediate && now < self.delay_until && self.alive_count() > 0 {
                        return;
                    }
                    self.stop_stage = StopStage::Leader;
                }
                StopStage::Leader => {
                    self.kill_tasks_where(reason, |rules| rules.leader, now, seed, actions);
                    if self.any_alive(|rules| rules.leader) {
                        return;
                    }
                    self.stop_stage = StopStage::NonSidecars;
                }
                StopStage::NonSidecars => {
                    let is_non_sidecar =
                        |rules: &TaskRules| !rules.role.is_sidecar() && rules.role != LifecycleRole::Poststop;
                    self.kill_tasks_where(reason, is_non_sidecar, now, seed, actions);
                    if self.any_alive(is_non_sidecar) {
                        return;
                    }
                    self.stop_stage = StopStage::Sidecars;
                }
                StopStage::Sidecars => {
                    let max_run_exceeded = self.stop_cause == StopCause::MaxRunExceeded;
                    let is_remaining = move |rules: &TaskRules| rules.role.is_sidecar() || max_run_exceeded;
                    self.kill_tasks_where(reason, is_remaining, now, seed, actions);
                    if self.any_alive(is_remaining) {
                        return;
                    }
                    self.stop_stage = StopStage::Done;
                }
            }
        }
    }

    fn kill_tasks_where(
        &mut self,
        reason: &str,
        predicate: impl Fn(&TaskRules) -> bool,
        now: Time,
        seed: u64,
        actions: &mut Vec<TaskAction>,
    ) {
        let mode = self.kill_mode;
        for name in self.task_names_where(|_, task| !task.is_dead() && predicate(task.rules())) {
            self.handle_task_input(&name, TaskInput::Kill { reason: reason.to_owned(), mode }, now, seed, actions);
        }
    }

    /// Starts every waiting task that the lifecycle allows, and returns whether there was one.
    fn start_ready_tasks(&mut self, now: Time, seed: u64, actions: &mut Vec<TaskAction>) -> bool {
        let with_role = |role: LifecycleRole| self.tasks.values().filter(move |task| task.rules().role == role);
        let prestart_done = with_role(LifecycleRole::Prestart).all(TaskStateMachine::has_succeeded)
            && with_role(LifecycleRole::PrestartSidecar).all(|task| task.state().state == TaskStatus::Running);
        let main_started = with_role(LifecycleRole::Main).all(|task| task.state().started_at.0 != 0);
        let only_poststop_left = !self.any_alive(|rules| rules.role != LifecycleRole::Poststop);
        // A rerun starts only when all old processes have exited, because a prestart task may change files that a main
        // task still uses.
        let is_stopping = self.stop_stage != StopStage::None || self.tasks.values().any(TaskStateMachine::will_rerun);
        let ready = self.task_names_where(|_, task| {
            let may_start = match task.rules().role {
                LifecycleRole::Prestart | LifecycleRole::PrestartSidecar => !is_stopping,
                LifecycleRole::Main => !is_stopping && prestart_done,
                LifecycleRole::Poststart | LifecycleRole::PoststartSidecar => !is_stopping && main_started,
                LifecycleRole::Poststop => only_poststop_left && self.stop_cause != StopCause::MaxRunExceeded,
            };
            may_start && task.phase() == Phase::Waiting
        });
        for name in &ready {
            self.handle_task_input(name, TaskInput::Start, now, seed, actions);
        }
        !ready.is_empty()
    }

    fn evaluate_health(&self, now: Time) -> Option<(HealthInputs, Health)> {
        // A host shutdown does not make an allocation unhealthy.
        let is_host_shutdown = self.suspended || self.stop_cause == StopCause::HostShutdown;
        if is_host_shutdown || self.health.as_ref().is_some_and(|health| health.healthy.is_some()) {
            return None;
        }
        let mut rules = HealthInputs::from_update(self.group_rules.health.as_ref()?, self.start_time)?;
        if self.waits_for_checks() {
            rules.checks_passing_since = self.checks.passing_since();
        }
        let health = health::evaluate(&rules, self.tasks.values(), now);
        Some((rules, health))
    }

    fn update_health(&mut self, now: Time) {
        let Some((rules, verdict)) = self.evaluate_health(now) else { return };
        let healthy = match verdict {
            Health::Undecided { .. } => return,
            Health::Healthy => true,
            Health::Unhealthy => false,
        };
        let canary = self.health.as_ref().is_some_and(|health| health.canary);
        self.health = Some(AllocDeploymentStatus { canary, healthy: Some(healthy), modify_index: 0, timestamp: now });
        if healthy
            || self.stop_cause == StopCause::StopRequested
            || self.group_rules.health_purpose == HealthPurpose::Migration
        {
            return;
        }
        let checks_reason = self.checks.unhealthy_reason(&rules, now);
        for task in self.tasks.values_mut() {
            let is_running = task.state().state == TaskStatus::Running;
            if let Some(unhealthy_reason) =
                health::unhealthy_reason(&rules, task).or(checks_reason.clone().filter(|_| is_running))
            {
                task.emit_event(
                    TaskEvent::new(Kind::AllocUnhealthy, now).with_detail(detail::MESSAGE, unhealthy_reason),
                );
            }
        }
    }
}

#[cfg(test)]
mod tests;
