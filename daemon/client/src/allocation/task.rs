//! The state machine of one task: inputs in, at most one action out.
//!
//! It owns the task's state, events and phase, and does no I/O. `runner.rs` performs the actions, and
//! `allocation/state_machine.rs` decides when a task may start and when it must stop.

use nomadd_driver::PrepareError;
use nomadd_model::{
    Duration, TaskEvent, TaskEventKind as Kind, TaskState, TaskStatus, Time, api_struct, detail, string_enum,
};
use nomadd_text::without_errno;

use crate::allocation::restart::{AttemptOutcome, RestartDecision, RestartTracker};
use crate::allocation::rules::{LifecycleRole, TaskRules};

/// How many events of a task are kept.
const MAX_EVENTS: usize = 10;
/// The size limit of one value in an event's details. Errors can quote untrusted input, such as a megabyte-long user
/// name in an image, and the servers reject oversized messages.
const MAX_DETAIL_BYTES: usize = 2000;

string_enum! {
    /// The phase of a task.
    pub enum Phase {
        /// The lifecycle does not let it start yet.
        #[default] Waiting = "waiting",
        /// It is being set up and started.
        Starting = "starting",
        /// Its process is running.
        Running = "running",
        /// It waits for its restart delay.
        RestartDelay = "delaying",
        /// It waits for its shutdown delay.
        ShutdownDelay = "shutting-down",
        /// Its process was sent the kill signal.
        Stopping = "stopping",
        /// It has exited and will not restart.
        Dead = "dead",
    }

    /// Whether a task is being stopped permanently, and whether its shutdown delay applies.
    pub enum KillMode { #[default] None = "none", Delayed = "delayed", Immediate = "at-once" }

    /// Whether a running task is to be restarted, and whether that counts as a failure.
    pub enum RestartMode {
        #[default] None = "none",
        Requested = "requested",
        Failure = "failure",
        /// Restart together with other tasks, in lifecycle order.
        Rerun = "again",
    }
}

api_struct! {
    /// The state of a task that is persisted across agent restarts.
    pub struct StoredTask {
        pub state: TaskState = "State",
        pub phase: Phase = "Phase",
        pub delay_until: Time = "Until",
        pub kill_mode: KillMode = "Kill",
        pub restart_mode: RestartMode = "Restart",
        pub restart_count: i64 = "RestartCount",
        pub restart_interval_start: Time = "RestartWindow",
        /// The time of the last handled exit, which distinguishes it from a later one.
        pub last_exit: Time = "LastExit",
    }
}

/// The exit status of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskExit {
    /// The exit code, or 128 plus the signal that killed it.
    pub code: i32,
    /// The signal, or 0.
    pub signal: i32,
    /// Whether the OOM killer killed it.
    pub out_of_memory: bool,
    /// Further details for the task event.
    pub message: String,
    /// When it exited, or zero if that is unknown.
    pub exited_at: Time,
}

/// Why a task did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartFailure {
    /// Which step failed.
    pub step: StartStep,
    /// The error message.
    pub message: String,
    /// Whether a retry may succeed.
    pub recoverability: Recoverability,
}

impl StartFailure {
    /// A failure of the given step.
    pub fn new(step: StartStep, message: impl ToString, recoverability: Recoverability) -> Self {
        Self { step, message: message.to_string(), recoverability }
    }
    /// A setup failure after which the restart policy applies.
    pub fn recoverable(message: impl ToString) -> Self {
        Self::new(StartStep::Setup, message, Recoverability::Recoverable)
    }
    /// A setup failure that fails the task at once.
    pub fn fatal(message: impl ToString) -> Self {
        Self::new(StartStep::Setup, message, Recoverability::Fatal)
    }
    /// A failure of the driver to prepare the task.
    pub fn from_prepare_error(error: &PrepareError) -> Self {
        Self::new(
            StartStep::Driver,
            error,
            if error.is_recoverable() { Recoverability::Recoverable } else { Recoverability::Fatal },
        )
    }
}

/// The steps of a start that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartStep {
    /// Directories, environment.
    Setup,
    /// The task's configuration.
    Validation,
    /// The download of an artifact.
    Artifact,
    /// The driver could not start it.
    Driver,
}

/// Whether a retry may succeed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recoverability {
    /// The restart policy applies.
    Recoverable,
    /// The task fails at once.
    Fatal,
}

/// An input of the task's state machine.
#[derive(Clone, Debug, PartialEq)]
pub enum TaskInput {
    /// The lifecycle lets it start.
    Start,
    /// Its process has started.
    Started {
        /// The start time.
        started_at: Time,
        /// Settings that the host cannot provide or enforce.
        warnings: Vec<String>,
    },
    /// It could not be started.
    StartFailed(StartFailure),
    /// Its start was cancelled because it is being killed.
    StartCancelled,
    /// Its process exited.
    Exited(TaskExit),
    /// Time has passed.
    Tick,
    /// Stops the task permanently.
    Kill {
        /// The reason for the task event, or "" for the default text.
        reason: String,
        /// Whether its shutdown delay is observed.
        mode: KillMode,
    },
    /// Restarts the task.
    Restart {
        /// The reason for the task event.
        reason: String,
        /// Whether it counts as a failure.
        mode: RestartMode,
    },
    /// A queued restart may begin: the tasks that stop before this one have exited.
    BeginQueuedRestart,
    /// Restarts the task together with all others, even if it has finished.
    Rerun {
        /// The reason for the task event.
        reason: String,
    },
    /// After an agent restart: its process is still running.
    Adopted {
        /// The start time, used if the start was not persisted.
        started_at: Time,
    },
    /// After an agent restart: its start had not created a process.
    NotStarted,
    /// After an agent restart: its process is lost, as after a reboot.
    ProcessLost {
        /// The reason.
        message: String,
    },
    /// Its process is lost and must not be restarted now, because the allocation or the host is stopping.
    LostWhileStopping,
}

/// An action that the runner must perform for a task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Set it up and start it.
    Start,
    /// Send the kill signal to its process.
    Stop,
}

/// Shifts a time unless it is zero.
pub(super) fn shift_time(time: &mut Time, step: Duration) {
    if time.0 != 0 {
        *time = Time(time.0.saturating_add(step.0));
    }
}

/// Removes errno numbers from the details of an event, and truncates long ones.
fn sanitize_event(event: TaskEvent) -> TaskEvent {
    if event.details().all(|(_, text)| text.len() <= MAX_DETAIL_BYTES && without_errno(text).len() == text.len()) {
        return event;
    }
    let without_details = TaskEvent::new(event.kind, event.time);
    event.details().fold(without_details, |result, (key, text)| {
        let text = without_errno(text);
        match text.len() <= MAX_DETAIL_BYTES {
            true => result.with_detail(key, text),
            false => result.with_detail(key, format!("{}…", &text[..text.floor_char_boundary(MAX_DETAIL_BYTES)])),
        }
    })
}

/// The state machine of one task.
#[derive(Clone, Debug)]
pub struct TaskStateMachine {
    rules: TaskRules,
    stored: StoredTask,
    new_events: Vec<TaskEvent>,
}

impl TaskStateMachine {
    /// A task that was just received.
    pub fn new(rules: TaskRules, now: Time) -> Self {
        let mut task_machine = Self { rules, stored: StoredTask::default(), new_events: Vec::new() };
        task_machine.emit_event(TaskEvent::new(Kind::Received, now));
        task_machine
    }
    /// Restores a persisted task.
    pub fn restore(rules: TaskRules, mut stored: StoredTask) -> Self {
        // Events of an earlier release may be of any length.
        stored.state.events = stored.state.events.into_iter().map(sanitize_event).collect();
        Self { rules, stored, new_events: Vec::new() }
    }
    /// The state to persist.
    pub fn stored(&self) -> &StoredTask {
        &self.stored
    }
    /// Its state as servers see it.
    pub fn state(&self) -> &TaskState {
        &self.stored.state
    }
    /// The current phase.
    pub fn phase(&self) -> Phase {
        self.stored.phase
    }
    /// The task's settings.
    pub fn rules(&self) -> &TaskRules {
        &self.rules
    }
    /// Applies the rules of an in-place update.
    pub fn set_rules(&mut self, rules: TaskRules) {
        self.rules = rules;
    }
    /// Whether it is dead.
    pub fn is_dead(&self) -> bool {
        self.stored.phase == Phase::Dead
    }
    /// Whether it is dead and has failed.
    pub fn has_failed(&self) -> bool {
        self.is_dead() && self.stored.state.failed
    }
    /// Whether it is dead and has not failed.
    pub fn has_succeeded(&self) -> bool {
        self.is_dead() && !self.stored.state.failed
    }
    /// Whether it is being stopped permanently.
    pub fn is_being_killed(&self) -> bool {
        self.stored.kill_mode != KillMode::None
    }
    /// When the next `Tick` is due.
    pub fn deadline(&self) -> Option<Time> {
        matches!(self.stored.phase, Phase::RestartDelay | Phase::ShutdownDelay).then_some(self.stored.delay_until)
    }

    /// Shifts the deadlines after a step of the wall clock. Past events keep their timestamps.
    pub fn adjust_for_clock_step(&mut self, step: Duration) {
        shift_time(&mut self.stored.delay_until, step);
        shift_time(&mut self.stored.restart_interval_start, step);
        if self.stored.state.state == TaskStatus::Running {
            shift_time(&mut self.stored.state.started_at, step);
        }
    }

    /// Expires pending delays after a boot, when the clock may be behind the persisted times.
    pub fn resume_after_boot(&mut self, now: Time) {
        self.stored.delay_until = self.stored.delay_until.min(now);
        self.stored.restart_interval_start = self.stored.restart_interval_start.min(now);
    }

    /// Fails the task if it has not started, because the allocation's setup failed.
    pub fn fail_setup(&mut self, error: &str, now: Time) {
        if matches!(self.stored.phase, Phase::Waiting) {
            let event = TaskEvent::new(Kind::SetupFailure, now).with_detail(detail::SETUP_ERROR, error);
            self.emit_event(event.with_detail(detail::FAILS_TASK, true));
            self.mark_dead(now);
        }
    }

    /// After a stop for a host shutdown, resets the task so that it runs again after the boot, unless it is a main task
    /// that had finished by itself.
    pub fn suspend_until_boot(&mut self) {
        let was_done =
            self.stored.kill_mode == KillMode::None && self.rules.role == LifecycleRole::Main && self.is_dead();
        if !was_done {
            self.stored.kill_mode = KillMode::None;
            self.reset_to_waiting();
        }
    }

    /// Marks a task without a process as dead, using the servers' final state if they have one.
    pub fn abandon(&mut self, server_state: Option<&TaskState>, now: Time) {
        if self.is_dead() {
            return;
        }
        match server_state.filter(|server_state| server_state.state == TaskStatus::Dead) {
            Some(server_state) => (self.stored.phase, self.stored.state) = (Phase::Dead, server_state.clone()),
            None => {
                if self.stored.state.started_at.0 != 0 {
                    // Without this event the servers would count the task as completed.
                    self.emit_event(TaskEvent::new(Kind::Killed, now));
                }
                self.mark_dead(now);
            }
        }
    }

    /// Records an event.
    pub fn emit_event(&mut self, event: TaskEvent) {
        let state = &mut self.stored.state;
        if event.detail(detail::FAILS_TASK) == "true" {
            state.failed = true;
        }
        if state.events.len() >= MAX_EVENTS {
            state.events.remove(0);
        }
        let event = sanitize_event(event);
        self.new_events.push(event.clone());
        state.events.push(event);
    }

    /// Returns the events that were recorded since the last call.
    pub fn take_new_events(&mut self) -> Vec<TaskEvent> {
        std::mem::take(&mut self.new_events)
    }

    /// Marks a running task for a restart that begins with [`TaskInput::BeginQueuedRestart`].
    pub fn queue_restart(&mut self, reason: &str, mode: RestartMode, now: Time) {
        if self.stored.phase == Phase::Running {
            self.emit_event(TaskEvent::new(Kind::RestartSignal, now).with_detail(detail::RESTART_REASON, reason));
            if !self.will_rerun() {
                self.stored.restart_mode = mode;
            }
        }
    }

    /// Whether the task is to be restarted and its old process has not exited yet.
    pub fn is_restarting(&self) -> bool {
        self.stored.restart_mode != RestartMode::None
            && matches!(self.stored.phase, Phase::Running | Phase::ShutdownDelay | Phase::Stopping)
    }

    /// Handles an input and returns the action to perform. `seed` determines the jitter of a restart delay.
    pub fn handle(&mut self, input: TaskInput, now: Time, seed: u64) -> Option<Action> {
        let phase = self.stored.phase;
        match (input, phase) {
            (TaskInput::Rerun { reason }, _) if self.stored.kill_mode == KillMode::None => self.rerun(reason, now),
            (_, Phase::Dead) => None,
            (TaskInput::Start, Phase::Waiting) => {
                self.emit_event(
                    TaskEvent::new(Kind::Setup, now).with_detail(detail::MESSAGE, "Building Task Directory"),
                );
                Some(self.start())
            }
            (TaskInput::Started { started_at, warnings }, Phase::Starting) => {
                self.on_started(started_at, &warnings, now)
            }
            (TaskInput::StartFailed(failure), Phase::Starting) => self.on_start_failed(failure, now, seed),
            (TaskInput::StartCancelled, Phase::Starting) => {
                self.apply_restart_policy(AttemptOutcome::RecoverableStartFailure, now, seed)
            }
            (
                TaskInput::Exited(exit),
                Phase::Running | Phase::ShutdownDelay | Phase::Stopping | Phase::Starting | Phase::RestartDelay,
            ) => self.on_exited(&exit, now, seed),
            (TaskInput::Tick, Phase::RestartDelay) if now >= self.stored.delay_until => Some(self.start()),
            (TaskInput::Tick, Phase::ShutdownDelay) if now >= self.stored.delay_until => Some(self.stop()),
            (TaskInput::Kill { reason, mode }, _) => self.kill(&reason, mode, now),
            (TaskInput::Restart { reason, mode }, Phase::Running) => {
                self.queue_restart(&reason, mode, now);
                self.begin_stop(KillMode::Delayed, now)
            }
            (TaskInput::BeginQueuedRestart, Phase::Running) if self.is_restarting() => {
                self.begin_stop(KillMode::Delayed, now)
            }
            (TaskInput::Adopted { started_at }, _) => self.on_adopted(started_at, now),
            (TaskInput::NotStarted, Phase::Starting) if self.stored.kill_mode != KillMode::None => {
                self.mark_dead(now);
                None
            }
            (TaskInput::NotStarted, Phase::Starting) => Some(self.start()),
            (TaskInput::ProcessLost { message }, _) => self.on_process_lost(&message, now),
            (TaskInput::LostWhileStopping, _) if self.stored.kill_mode != KillMode::None => {
                self.mark_dead(now);
                None
            }
            (TaskInput::LostWhileStopping, _) => {
                self.reset_to_waiting();
                None
            }
            _ => None,
        }
    }

    fn start(&mut self) -> Action {
        self.stored.phase = Phase::Starting;
        self.stored.restart_mode = RestartMode::None;
        self.stored.state.state = TaskStatus::Pending;
        Action::Start
    }

    fn stop(&mut self) -> Action {
        self.stored.phase = Phase::Stopping;
        Action::Stop
    }

    fn on_started(&mut self, started_at: Time, warnings: &[String], now: Time) -> Option<Action> {
        let is_first_start = self.stored.state.restarts == 0;
        for warning in warnings.iter().filter(|_| is_first_start) {
            self.emit_event(TaskEvent::new(Kind::NotEnforced, now).with_detail(detail::MESSAGE, warning));
        }
        self.stored.phase = Phase::Running;
        self.stored.state.state = TaskStatus::Running;
        self.stored.state.started_at = started_at;
        self.emit_event(TaskEvent::new(Kind::Started, started_at));
        match self.stored.kill_mode {
            KillMode::None if self.will_rerun() => Some(self.stop()),
            KillMode::None => None,
            mode => self.begin_stop(mode, now),
        }
    }

    fn on_start_failed(&mut self, failure: StartFailure, now: Time, seed: u64) -> Option<Action> {
        let (kind, key) = match failure.step {
            StartStep::Setup => (Kind::SetupFailure, detail::SETUP_ERROR),
            StartStep::Validation => (Kind::FailedValidation, detail::VALIDATION_ERROR),
            StartStep::Artifact => (Kind::ArtifactDownloadFailed, detail::DOWNLOAD_ERROR),
            StartStep::Driver => (Kind::DriverFailure, detail::DRIVER_ERROR),
        };
        self.emit_event(TaskEvent::new(kind, now).with_detail(key, failure.message));
        let outcome = match failure.recoverability {
            Recoverability::Recoverable => AttemptOutcome::RecoverableStartFailure,
            Recoverability::Fatal => AttemptOutcome::FatalStartFailure,
        };
        self.apply_restart_policy(outcome, now, seed)
    }

    fn on_exited(&mut self, exit: &TaskExit, now: Time, seed: u64) -> Option<Action> {
        self.stored.last_exit = exit.exited_at;
        let message = match (exit.out_of_memory, exit.message.as_str()) {
            (true, "") => "OOM Killed",
            (_, message) => message,
        };
        let mut event = TaskEvent::new(Kind::Terminated, if exit.exited_at.0 == 0 { now } else { exit.exited_at })
            .with_detail(detail::EXIT_CODE, exit.code)
            .with_detail(detail::SIGNAL, exit.signal)
            .with_detail(detail::EXIT_MESSAGE, message);
        event = event.with_detail(detail::OOM_KILLED, exit.out_of_memory);
        self.emit_event(event);
        let outcome = match self.stored.restart_mode {
            RestartMode::Requested | RestartMode::Rerun => AttemptOutcome::RestartRequested,
            RestartMode::Failure => AttemptOutcome::Failure,
            RestartMode::None if exit.code == 0 && exit.signal == 0 && !exit.out_of_memory => AttemptOutcome::Success,
            RestartMode::None => AttemptOutcome::Failure,
        };
        self.apply_restart_policy(outcome, now, seed)
    }

    fn rerun(&mut self, reason: String, now: Time) -> Option<Action> {
        if self.stored.phase == Phase::Waiting {
            return None;
        }
        self.emit_event(TaskEvent::new(Kind::RestartSignal, now).with_detail(detail::RESTART_REASON, reason));
        match self.stored.phase {
            Phase::Running => {
                self.stored.restart_mode = RestartMode::Rerun;
                self.begin_stop(KillMode::Delayed, now)
            }
            Phase::Dead | Phase::RestartDelay => {
                self.reset_to_waiting();
                None
            }
            _ => {
                self.stored.restart_mode = RestartMode::Rerun;
                None
            }
        }
    }

    /// Resets the task, so that it starts again when the lifecycle allows.
    fn reset_to_waiting(&mut self) {
        self.stored.phase = Phase::Waiting;
        self.stored.restart_mode = RestartMode::None;
        let state = &mut self.stored.state;
        (state.state, state.failed) = (TaskStatus::Pending, false);
        (state.started_at, state.finished_at) = (Time(0), Time(0));
    }

    /// Whether it will restart in lifecycle order.
    pub fn will_rerun(&self) -> bool {
        self.stored.restart_mode == RestartMode::Rerun
    }

    /// Applies the restart policy after an attempt.
    fn apply_restart_policy(&mut self, outcome: AttemptOutcome, now: Time, seed: u64) -> Option<Action> {
        if self.stored.kill_mode != KillMode::None {
            self.emit_event(TaskEvent::new(Kind::Killed, now));
            self.mark_dead(now);
            return None;
        }
        let mut tracker =
            RestartTracker { count: self.stored.restart_count, interval_start: self.stored.restart_interval_start };
        let decision = tracker.decide(&self.rules.restart, self.rules.on_success, outcome, now, seed);
        (self.stored.restart_count, self.stored.restart_interval_start) = (tracker.count, tracker.interval_start);
        match decision {
            RestartDecision::Complete => {
                self.mark_dead(now);
                None
            }
            RestartDecision::Fail { reason } => {
                self.emit_event(
                    TaskEvent::new(Kind::NotRestarting, now)
                        .with_detail(detail::RESTART_REASON, reason)
                        .with_detail(detail::FAILS_TASK, true),
                );
                self.mark_dead(now);
                None
            }
            RestartDecision::Restart { delay, reason } => {
                self.emit_event(
                    TaskEvent::new(Kind::Restarting, now)
                        .with_detail(detail::RESTART_REASON, reason)
                        .with_detail(detail::START_DELAY, delay.as_nanos()),
                );
                self.stored.state.restarts += 1;
                self.stored.state.last_restart = now;
                self.stored.state.state = TaskStatus::Pending;
                if self.will_rerun() {
                    self.reset_to_waiting();
                    return None;
                }
                self.stored.phase = Phase::RestartDelay;
                self.stored.delay_until = now.plus(delay);
                (delay.0 <= 0).then(|| self.start())
            }
        }
    }

    fn kill(&mut self, reason: &str, mode: KillMode, now: Time) -> Option<Action> {
        if self.stored.kill_mode != KillMode::None {
            // A second kill can only skip the shutdown delay.
            let skip_delay = self.stored.phase == Phase::ShutdownDelay && mode == KillMode::Immediate;
            return skip_delay.then(|| self.stop());
        }
        self.stored.kill_mode = mode;
        if self.stored.phase == Phase::Waiting {
            self.mark_dead(now);
            return None;
        }
        let timeout = if reason.is_empty() { self.rules.kill_timeout.as_nanos() } else { 0 };
        let event = TaskEvent::new(Kind::Killing, now).with_detail(detail::KILL_REASON, reason);
        self.emit_event(if timeout == 0 { event } else { event.with_detail(detail::KILL_TIMEOUT, timeout) });
        match self.stored.phase {
            Phase::Running => self.begin_stop(mode, now),
            Phase::RestartDelay => {
                self.emit_event(TaskEvent::new(Kind::Killed, now));
                self.mark_dead(now);
                None
            }
            // A restart had begun the shutdown delay.
            Phase::ShutdownDelay if mode == KillMode::Immediate => Some(self.stop()),
            // `on_started` continues for a starting task, and `on_exited` for a stopping one.
            _ => None,
        }
    }

    fn begin_stop(&mut self, mode: KillMode, now: Time) -> Option<Action> {
        let delay = self.rules.shutdown_delay;
        if delay.0 <= 0 {
            return Some(self.stop());
        }
        let kind = if mode == KillMode::Immediate { Kind::SkippedShutdownDelay } else { Kind::ShutdownDelay };
        self.emit_event(TaskEvent::new(kind, now).with_detail(detail::DELAY, delay.as_nanos()));
        if mode == KillMode::Immediate {
            return Some(self.stop());
        }
        self.stored.phase = Phase::ShutdownDelay;
        self.stored.delay_until = now.plus(delay);
        None
    }

    fn on_adopted(&mut self, started_at: Time, now: Time) -> Option<Action> {
        match self.stored.phase {
            // The agent exited before it persisted the start.
            Phase::Starting | Phase::RestartDelay | Phase::Waiting => {
                self.stored.phase = Phase::Starting;
                self.on_started(started_at, &[], now)
            }
            Phase::Stopping => Some(Action::Stop),
            _ => None,
        }
    }

    fn on_process_lost(&mut self, message: &str, now: Time) -> Option<Action> {
        match self.stored.phase {
            Phase::Waiting | Phase::RestartDelay => None,
            _ if self.stored.kill_mode != KillMode::None => {
                self.emit_event(TaskEvent::new(Kind::Killed, now));
                self.mark_dead(now);
                None
            }
            _ => {
                self.emit_event(TaskEvent::new(Kind::RestoreFailed, now).with_detail(detail::MESSAGE, message));
                Some(self.start())
            }
        }
    }

    fn mark_dead(&mut self, now: Time) {
        self.stored.phase = Phase::Dead;
        self.stored.state.state = TaskStatus::Dead;
        self.stored.state.finished_at = now;
    }
}

#[cfg(test)]
mod tests;
