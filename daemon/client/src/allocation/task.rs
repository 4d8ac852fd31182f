//! The state machine of one task: inputs in, at most one action out.
//!
//! It owns the task's state, events and phase, and does no I/O. `runner.rs` performs the actions, and
//! `allocation/machine.rs` decides when a task may start and when it must stop.

use nomadd_driver::PrepareError;
use nomadd_model::{
    Duration, TaskEvent, TaskEventKind as Kind, TaskState, TaskStatus, Time, api_struct, detail, string_enum,
};
use nomadd_text::without_errno;

use crate::allocation::restart::{Outcome, RestartTracker, Verdict};
use crate::allocation::rules::{Role, Rules};

/// How many events of a task are kept.
const MAX_EVENTS: usize = 10;
/// The size limit of an event's detail. Errors can quote untrusted input, such as a megabyte-long user name in an
/// image, and the servers reject oversized messages.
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
        pub kill: KillMode = "Kill",
        pub restart: RestartMode = "Restart",
        pub restart_count: i64 = "RestartCount",
        pub restart_window: Time = "RestartWindow",
        /// The time of the last handled exit, which distinguishes it from a later one.
        pub last_exit: Time = "LastExit",
    }
}

/// The exit status of a process.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exit {
    /// The exit code, or 128 plus the signal that killed it.
    pub code: i32,
    /// The signal, or 0.
    pub signal: i32,
    /// Whether the OOM killer killed it.
    pub out_of_memory: bool,
    /// Further details for the task event.
    pub message: String,
    /// When it exited, or zero if that is unknown.
    pub at: Time,
}

/// Why a task did not start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StartFailure {
    /// Which step failed.
    pub step: Step,
    /// The error message.
    pub message: String,
    /// Whether a retry may succeed.
    pub retry: Recoverability,
}

impl StartFailure {
    /// A failure of the given step.
    pub fn new(step: Step, message: impl ToString, retry: Recoverability) -> Self {
        Self { step, message: message.to_string(), retry }
    }
    /// A setup failure after which the restart policy applies.
    pub fn recoverable(message: impl ToString) -> Self {
        Self::new(Step::Setup, message, Recoverability::Recoverable)
    }
    /// A setup failure that fails the task at once.
    pub fn fatal(message: impl ToString) -> Self {
        Self::new(Step::Setup, message, Recoverability::Fatal)
    }
    /// A failure of the driver to prepare the task.
    pub fn of_driver(error: &PrepareError) -> Self {
        Self::new(
            Step::Driver,
            error,
            if error.is_recoverable() { Recoverability::Recoverable } else { Recoverability::Fatal },
        )
    }
}

/// The steps of a start that can fail.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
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
pub enum Input {
    /// The lifecycle lets it start.
    Begin,
    /// Its process has started.
    Started {
        /// The start time.
        at: Time,
        /// Settings that the host cannot provide or enforce.
        notes: Vec<String>,
    },
    /// It could not be started.
    StartFailed(StartFailure),
    /// Its start was cancelled because it is being killed.
    StartCancelled,
    /// Its process exited.
    Exited(Exit),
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
        at: Time,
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
pub(super) fn shift(time: &mut Time, by: Duration) {
    if time.0 != 0 {
        *time = Time(time.0.saturating_add(by.0));
    }
}

/// Removes errno numbers from the details of an event, and truncates long ones.
fn sanitized(event: TaskEvent) -> TaskEvent {
    if event.details().all(|(_, text)| text.len() <= MAX_DETAIL_BYTES && without_errno(text).len() == text.len()) {
        return event;
    }
    let bare = TaskEvent::new(event.kind, event.time);
    event.details().fold(bare, |clean, (key, text)| {
        let text = without_errno(text);
        match text.len() <= MAX_DETAIL_BYTES {
            true => clean.with(key, text),
            false => clean.with(key, format!("{}…", &text[..text.floor_char_boundary(MAX_DETAIL_BYTES)])),
        }
    })
}

/// The state machine of one task.
#[derive(Clone, Debug)]
pub struct TaskMachine {
    rules: Rules,
    stored: StoredTask,
    new_events: Vec<TaskEvent>,
}

impl TaskMachine {
    /// A task that was just received.
    pub fn new(rules: Rules, now: Time) -> Self {
        let mut machine = Self { rules, stored: StoredTask::default(), new_events: Vec::new() };
        machine.event(TaskEvent::new(Kind::Received, now));
        machine
    }
    /// Restores a persisted task.
    pub fn restored(rules: Rules, mut stored: StoredTask) -> Self {
        // Events of an earlier release may be of any length.
        stored.state.events = stored.state.events.into_iter().map(sanitized).collect();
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
    pub fn rules(&self) -> &Rules {
        &self.rules
    }
    /// Applies the rules of an in-place update.
    pub fn set_rules(&mut self, rules: Rules) {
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
        self.stored.kill != KillMode::None
    }
    /// When the next `Tick` is due.
    pub fn deadline(&self) -> Option<Time> {
        matches!(self.stored.phase, Phase::RestartDelay | Phase::ShutdownDelay).then_some(self.stored.delay_until)
    }

    /// Shifts the deadlines after a step of the wall clock. Past events keep their timestamps.
    pub fn adjust_for_clock_step(&mut self, by: Duration) {
        shift(&mut self.stored.delay_until, by);
        shift(&mut self.stored.restart_window, by);
        if self.stored.state.state == TaskStatus::Running {
            shift(&mut self.stored.state.started_at, by);
        }
    }

    /// Expires pending delays after a boot, when the clock may be behind the persisted times.
    pub fn resume(&mut self, now: Time) {
        self.stored.delay_until = self.stored.delay_until.min(now);
        self.stored.restart_window = self.stored.restart_window.min(now);
    }

    /// Fails the task if it has not started, because the allocation's setup failed.
    pub fn fail_setup(&mut self, error: &str, now: Time) {
        if matches!(self.stored.phase, Phase::Waiting) {
            let event = TaskEvent::new(Kind::SetupFailure, now).with(detail::SETUP_ERROR, error);
            self.event(event.with(detail::FAILS_TASK, true));
            self.mark_dead(now);
        }
    }

    /// Resets the task so that it runs again after the boot, unless it is a main task that had finished by itself.
    pub fn suspend(&mut self) {
        let was_done = self.stored.kill == KillMode::None && self.rules.role == Role::Main && self.is_dead();
        if !was_done {
            self.stored.kill = KillMode::None;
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
                    self.event(TaskEvent::new(Kind::Killed, now));
                }
                self.mark_dead(now);
            }
        }
    }

    /// Records an event.
    pub fn event(&mut self, event: TaskEvent) {
        let state = &mut self.stored.state;
        if event.detail(detail::FAILS_TASK) == "true" {
            state.failed = true;
        }
        if state.events.len() >= MAX_EVENTS {
            state.events.remove(0);
        }
        let event = sanitized(event);
        self.new_events.push(event.clone());
        state.events.push(event);
    }

    /// Returns the events that were recorded since the last call.
    pub fn take_new_events(&mut self) -> Vec<TaskEvent> {
        std::mem::take(&mut self.new_events)
    }

    /// Marks a running task for a restart that begins with [`Input::BeginQueuedRestart`].
    pub fn queue_restart(&mut self, reason: &str, mode: RestartMode, now: Time) {
        if self.stored.phase == Phase::Running {
            self.event(TaskEvent::new(Kind::RestartSignal, now).with(detail::RESTART_REASON, reason));
            if !self.will_rerun() {
                self.stored.restart = mode;
            }
        }
    }

    /// Whether the task is to be restarted and its old process has not exited yet.
    pub fn is_restarting(&self) -> bool {
        self.stored.restart != RestartMode::None
            && matches!(self.stored.phase, Phase::Running | Phase::ShutdownDelay | Phase::Stopping)
    }

    /// Handles an input and returns the action to perform.
    pub fn handle(&mut self, input: Input, now: Time, seed: u64) -> Option<Action> {
        let phase = self.stored.phase;
        match (input, phase) {
            (Input::Rerun { reason }, _) if self.stored.kill == KillMode::None => self.rerun(reason, now),
            (_, Phase::Dead) => None,
            (Input::Begin, Phase::Waiting) => {
                self.event(TaskEvent::new(Kind::Setup, now).with(detail::MESSAGE, "Building Task Directory"));
                Some(self.start())
            }
            (Input::Started { at, notes }, Phase::Starting) => self.started(at, &notes, now),
            (Input::StartFailed(failure), Phase::Starting) => self.start_failed(failure, now, seed),
            (Input::StartCancelled, Phase::Starting) => self.after_attempt(Outcome::NotStarted, now, seed),
            (
                Input::Exited(exit),
                Phase::Running | Phase::ShutdownDelay | Phase::Stopping | Phase::Starting | Phase::RestartDelay,
            ) => self.exited(&exit, now, seed),
            (Input::Tick, Phase::RestartDelay) if now >= self.stored.delay_until => Some(self.start()),
            (Input::Tick, Phase::ShutdownDelay) if now >= self.stored.delay_until => Some(self.stop()),
            (Input::Kill { reason, mode }, _) => self.kill(&reason, mode, now),
            (Input::Restart { reason, mode }, Phase::Running) => {
                self.queue_restart(&reason, mode, now);
                self.begin_stop(KillMode::Delayed, now)
            }
            (Input::BeginQueuedRestart, Phase::Running) if self.is_restarting() => {
                self.begin_stop(KillMode::Delayed, now)
            }
            (Input::Adopted { at }, _) => self.adopted(at, now),
            (Input::NotStarted, Phase::Starting) if self.stored.kill != KillMode::None => {
                self.mark_dead(now);
                None
            }
            (Input::NotStarted, Phase::Starting) => Some(self.start()),
            (Input::ProcessLost { message }, _) => self.process_lost(&message, now),
            (Input::LostWhileStopping, _) if self.stored.kill != KillMode::None => {
                self.mark_dead(now);
                None
            }
            (Input::LostWhileStopping, _) => {
                self.reset_to_waiting();
                None
            }
            _ => None,
        }
    }

    fn start(&mut self) -> Action {
        self.stored.phase = Phase::Starting;
        self.stored.restart = RestartMode::None;
        self.stored.state.state = TaskStatus::Pending;
        Action::Start
    }

    fn stop(&mut self) -> Action {
        self.stored.phase = Phase::Stopping;
        Action::Stop
    }

    fn started(&mut self, at: Time, notes: &[String], now: Time) -> Option<Action> {
        let first = self.stored.state.restarts == 0;
        for note in notes.iter().filter(|_| first) {
            self.event(TaskEvent::new(Kind::NotEnforced, now).with(detail::MESSAGE, note));
        }
        self.stored.phase = Phase::Running;
        self.stored.state.state = TaskStatus::Running;
        self.stored.state.started_at = at;
        self.event(TaskEvent::new(Kind::Started, at));
        match self.stored.kill {
            KillMode::None if self.will_rerun() => Some(self.stop()),
            KillMode::None => None,
            mode => self.begin_stop(mode, now),
        }
    }

    fn start_failed(&mut self, failure: StartFailure, now: Time, seed: u64) -> Option<Action> {
        let (kind, key) = match failure.step {
            Step::Setup => (Kind::SetupFailure, detail::SETUP_ERROR),
            Step::Validation => (Kind::FailedValidation, detail::VALIDATION_ERROR),
            Step::Artifact => (Kind::ArtifactDownloadFailed, detail::DOWNLOAD_ERROR),
            Step::Driver => (Kind::DriverFailure, detail::DRIVER_ERROR),
        };
        self.event(TaskEvent::new(kind, now).with(key, failure.message));
        let outcome = match failure.retry {
            Recoverability::Recoverable => Outcome::NotStarted,
            Recoverability::Fatal => Outcome::FatalStartFailure,
        };
        self.after_attempt(outcome, now, seed)
    }

    fn exited(&mut self, exit: &Exit, now: Time, seed: u64) -> Option<Action> {
        self.stored.last_exit = exit.at;
        let message = match (exit.out_of_memory, exit.message.as_str()) {
            (true, "") => "OOM Killed",
            (_, message) => message,
        };
        let mut event = TaskEvent::new(Kind::Terminated, if exit.at.0 == 0 { now } else { exit.at })
            .with(detail::EXIT_CODE, exit.code)
            .with(detail::SIGNAL, exit.signal)
            .with(detail::EXIT_MESSAGE, message);
        event = event.with(detail::OOM_KILLED, exit.out_of_memory);
        self.event(event);
        let outcome = match self.stored.restart {
            RestartMode::Requested | RestartMode::Rerun => Outcome::Requested,
            RestartMode::Failure => Outcome::Failure,
            RestartMode::None if exit.code == 0 && exit.signal == 0 && !exit.out_of_memory => Outcome::Success,
            RestartMode::None => Outcome::Failure,
        };
        self.after_attempt(outcome, now, seed)
    }

    fn rerun(&mut self, reason: String, now: Time) -> Option<Action> {
        if self.stored.phase == Phase::Waiting {
            return None;
        }
        self.event(TaskEvent::new(Kind::RestartSignal, now).with(detail::RESTART_REASON, reason));
        match self.stored.phase {
            Phase::Running => {
                self.stored.restart = RestartMode::Rerun;
                self.begin_stop(KillMode::Delayed, now)
            }
            Phase::Dead | Phase::RestartDelay => {
                self.reset_to_waiting();
                None
            }
            _ => {
                self.stored.restart = RestartMode::Rerun;
                None
            }
        }
    }

    /// Resets the task, so that it starts again when the lifecycle allows.
    fn reset_to_waiting(&mut self) {
        self.stored.phase = Phase::Waiting;
        self.stored.restart = RestartMode::None;
        let state = &mut self.stored.state;
        (state.state, state.failed) = (TaskStatus::Pending, false);
        (state.started_at, state.finished_at) = (Time(0), Time(0));
    }

    /// Whether it will restart in lifecycle order.
    pub fn will_rerun(&self) -> bool {
        self.stored.restart == RestartMode::Rerun
    }

    /// Applies the restart policy after an attempt.
    fn after_attempt(&mut self, outcome: Outcome, now: Time, seed: u64) -> Option<Action> {
        if self.stored.kill != KillMode::None {
            self.event(TaskEvent::new(Kind::Killed, now));
            self.mark_dead(now);
            return None;
        }
        let mut tracker = RestartTracker { count: self.stored.restart_count, window: self.stored.restart_window };
        let verdict = tracker.decide(&self.rules.restart, self.rules.on_success, outcome, now, seed);
        (self.stored.restart_count, self.stored.restart_window) = (tracker.count, tracker.window);
        match verdict {
            Verdict::Complete => {
                self.mark_dead(now);
                None
            }
            Verdict::Fail { reason } => {
                self.event(
                    TaskEvent::new(Kind::NotRestarting, now)
                        .with(detail::RESTART_REASON, reason)
                        .with(detail::FAILS_TASK, true),
                );
                self.mark_dead(now);
                None
            }
            Verdict::Restart { delay, reason } => {
                self.event(
                    TaskEvent::new(Kind::Restarting, now)
                        .with(detail::RESTART_REASON, reason)
                        .with(detail::START_DELAY, delay.as_nanos()),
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
        if self.stored.kill != KillMode::None {
            // A second kill can only skip the shutdown delay.
            let skip_delay = self.stored.phase == Phase::ShutdownDelay && mode == KillMode::Immediate;
            return skip_delay.then(|| self.stop());
        }
        self.stored.kill = mode;
        if self.stored.phase == Phase::Waiting {
            self.mark_dead(now);
            return None;
        }
        let timeout = if reason.is_empty() { self.rules.kill_timeout.as_nanos() } else { 0 };
        let event = TaskEvent::new(Kind::Killing, now).with(detail::KILL_REASON, reason);
        self.event(if timeout == 0 { event } else { event.with(detail::KILL_TIMEOUT, timeout) });
        match self.stored.phase {
            Phase::Running => self.begin_stop(mode, now),
            Phase::RestartDelay => {
                self.event(TaskEvent::new(Kind::Killed, now));
                self.mark_dead(now);
                None
            }
            // A restart had begun the shutdown delay.
            Phase::ShutdownDelay if mode == KillMode::Immediate => Some(self.stop()),
            // `started` continues for a starting task, and `exited` for a stopping one.
            _ => None,
        }
    }

    fn begin_stop(&mut self, mode: KillMode, now: Time) -> Option<Action> {
        let delay = self.rules.shutdown_delay;
        if delay.0 <= 0 {
            return Some(self.stop());
        }
        let kind = if mode == KillMode::Immediate { Kind::SkippedShutdownDelay } else { Kind::ShutdownDelay };
        self.event(TaskEvent::new(kind, now).with(detail::DELAY, delay.as_nanos()));
        if mode == KillMode::Immediate {
            return Some(self.stop());
        }
        self.stored.phase = Phase::ShutdownDelay;
        self.stored.delay_until = now.plus(delay);
        None
    }

    fn adopted(&mut self, at: Time, now: Time) -> Option<Action> {
        match self.stored.phase {
            // The agent exited before it persisted the start.
            Phase::Starting | Phase::RestartDelay | Phase::Waiting => {
                self.stored.phase = Phase::Starting;
                self.started(at, &[], now)
            }
            Phase::Stopping => Some(Action::Stop),
            _ => None,
        }
    }

    fn process_lost(&mut self, message: &str, now: Time) -> Option<Action> {
        match self.stored.phase {
            Phase::Waiting | Phase::RestartDelay => None,
            _ if self.stored.kill != KillMode::None => {
                self.event(TaskEvent::new(Kind::Killed, now));
                self.mark_dead(now);
                None
            }
            _ => {
                self.event(TaskEvent::new(Kind::RestoreFailed, now).with(detail::MESSAGE, message));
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
