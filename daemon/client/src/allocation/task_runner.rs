//! The runner of one task: calls its hooks and its driver to reach the desired state that the allocation's runner sets,
//! across all restarts of the task.
//!
//! The desired state is in a `watch` channel, so the allocation's runner never waits for a task. A started process and
//! an *adopted* one (found running after an agent restart) are supervised by the same code, and every stop goes through
//! `pre_kill`.

pub mod driver;
pub mod process;

use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{SharedStr, TaskEventKind};
use nomadd_runtime::{TaskKind, Tasks};
use nomadd_supervisor::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use self::driver::StartAttempt;
use crate::allocation::shared::{RunnerMessage, RunningTask, SharedAllocState, find_task};
use crate::allocation::task::StartFailure;
use crate::context::Context;
use crate::hooks::{self, AllocHandle, PrestartOutput, PrestartReason, TaskHandle, TaskHook};

/// The state of a task that the allocation's runner requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DesiredState {
    /// How many starts were requested.
    pub start_requests: u64,
    /// How often the task was restarted.
    pub restarts: u64,
    /// The current start is to be cancelled, or the current process stopped.
    pub killing: bool,
    /// The process is to get this signal, and to be killed after this timeout.
    pub stop: Option<(i32, Duration)>,
    /// The task is dead.
    pub dead: bool,
    update_requests: u64,
    exit_runner: bool,
}

/// The allocation runner's handle to a task runner.
#[derive(Debug)]
pub struct TaskControl {
    desired: watch::Sender<DesiredState>,
    join_handle: JoinHandle<Option<()>>,
}

impl TaskControl {
    /// Spawns the runner of a task, which first supervises the adopted process if there is one.
    pub fn spawn(
        async_tasks: &Tasks,
        context: &Arc<Context>,
        shared_state: &Arc<SharedAllocState>,
        name: &SharedStr,
        adopted: Option<Handle>,
    ) -> Self {
        let (desired, receiver) = watch::channel(DesiredState::default());
        let runner = TaskRunner {
            context: Arc::clone(context),
            shared_state: Arc::clone(shared_state),
            name: name.clone(),
            hooks: Vec::new(),
            desired: receiver,
            handled_starts: 0,
            handled_updates: 0,
        };
        Self { desired, join_handle: async_tasks.spawn(TaskKind::TaskRunner, runner.run(adopted)) }
    }

    /// Changes the desired state atomically.
    pub fn modify_desired(&self, change: impl FnOnce(&mut DesiredState)) {
        self.desired.send_if_modified(|desired| {
            let before = *desired;
            change(desired);
            before != *desired
        });
    }

    /// Whether a stop of the current process was requested.
    pub fn is_stopping(&self) -> bool {
        self.desired.borrow().stop.is_some()
    }

    /// Schedules the `update` hooks.
    pub fn update(&self) {
        self.modify_desired(|desired| desired.update_requests += 1);
    }

    /// Stops the runner, and waits for its `stop` hooks.
    pub async fn shut_down(self) {
        self.modify_desired(|desired| desired.exit_runner = true);
        drop(self.join_handle.await);
    }
}

/// Why a start produced no process.
enum StartError {
    Failed(StartFailure),
    Cancelled,
}

struct TaskRunner {
    context: Arc<Context>,
    shared_state: Arc<SharedAllocState>,
    name: SharedStr,
    /// Empty while the task is dead.
    hooks: Vec<(Box<dyn TaskHook>, TaskHandle)>,
    desired: watch::Receiver<DesiredState>,
    /// The values of the desired state's counters that were last acted on.
    handled_starts: u64,
    handled_updates: u64,
}

impl TaskRunner {
    async fn run(mut self, adopted: Option<Handle>) {
        let mut running = adopted.map(|process| (process, PrestartReason::AlreadyRunning));
        loop {
            if let Some((process, prestart_reason)) = running.take() {
                self.supervise(&process, prestart_reason).await;
            }
            let (starts, has_hooks) = (self.handled_starts, !self.hooks.is_empty());
            let needs_action = |desired: &DesiredState| {
                desired.exit_runner || desired.start_requests != starts || desired.dead && has_hooks
            };
            let desired = wait_for(&mut self.desired, needs_action).await;
            if desired.start_requests != starts && !desired.exit_runner {
                // The future is boxed so that a running task does not hold the memory of its start.
                running = Box::pin(self.start(desired)).await.map(|process| (process, PrestartReason::Start));
                continue;
            }
            for (mut hook, task) in std::mem::take(&mut self.hooks).into_iter().rev() {
                hook.stop(&task).await;
            }
            if desired.exit_runner {
                return;
            }
        }
    }

    fn build_hooks(&mut self) {
        let assignment = self.shared_state.assignment();
        let Some(task) = find_task(&assignment, &self.name).filter(|_| self.hooks.is_empty()) else { return };
        let Some(job) = assignment.job.as_deref() else { return };
        for hook in hooks::task::build(&self.context, job, task) {
            let handle = AllocHandle::new(&self.context, &self.shared_state, hook.name()).task(&self.name);
            self.hooks.push((hook, handle));
        }
    }

    /// Starts the task, and reports the outcome.
    async fn start(&mut self, desired: DesiredState) -> Option<Handle> {
        (self.handled_starts, self.handled_updates) = (desired.start_requests, desired.update_requests);
        let attempt = StartAttempt { restarts: desired.restarts, resumed_from: None };
        let started = match self.prestart(PrestartReason::Start).await {
            Ok(start) => driver::start(&self.context, &self.shared_state, &self.name, start, attempt)
                .await
                .map_err(StartError::Failed),
            Err(error) => Err(error),
        };
        let name = self.name.clone();
        if let Ok((process, _)) = &started {
            // The `poststart` hooks may run commands in the task before the allocation's runner has read the message.
            self.shared_state
                .lock()
                .running
                .insert(name.clone(), RunningTask { handle: process.clone(), previous_usage: None });
        }
        let (message, process) = match started {
            Ok((process, warnings)) => (RunnerMessage::TaskStarted(name, process.clone(), warnings), Some(process)),
            Err(StartError::Failed(failure)) => (RunnerMessage::StartFailed(name, failure), None),
            Err(StartError::Cancelled) => (RunnerMessage::StartCancelled(name), None),
        };
        drop(self.shared_state.runner_inbox.send(message).await);
        process
    }

    async fn prestart(&mut self, prestart_reason: PrestartReason) -> Result<PrestartOutput, StartError> {
        self.build_hooks();
        let mut start = PrestartOutput::new(prestart_reason);
        for (hook, task) in &mut self.hooks {
            let is_cancellable = hook.is_cancellable();
            let outcome = tokio::select! {
                biased;
                _ = wait_for(&mut self.desired, |desired| desired.killing || desired.exit_runner), if is_cancellable => {
                    return Err(StartError::Cancelled);
                }
                outcome = hook.prestart(task, &mut start) => outcome,
            };
            match (outcome, prestart_reason) {
                (Ok(()), _) => {}
                (Err(failure), PrestartReason::Start) => return Err(StartError::Failed(failure)),
                (Err(failure), PrestartReason::AlreadyRunning) => {
                    task.emit(TaskEventKind::HookFailed, format!("{}: {}", hook.name(), failure.message)).await;
                }
            }
        }
        Ok(start)
    }

    /// Supervises a process until it exits, and reports the exit.
    async fn supervise(&mut self, process: &Handle, prestart_reason: PrestartReason) {
        self.build_hooks();
        let (context, shared_state, name) =
            (Arc::clone(&self.context), Arc::clone(&self.shared_state), self.name.clone());
        let emit = |event| drop(shared_state.runner_inbox.try_send(RunnerMessage::DriverEvent(name.clone(), event)));
        let mut exit = tokio::select! {
            exit = driver::wait_exit(&context, &shared_state, &name, process, &emit) => exit,
            () = self.follow_desired_state(process, prestart_reason) => return,
        };
        for (hook, task) in self.hooks.iter_mut().rev() {
            hook.exited(task).await;
        }
        driver::explain_exit(&context, &shared_state.directory, &mut exit).await;
        driver::destroy_task(&context, &shared_state.assignment(), &name).await;
        drop(shared_state.runner_inbox.send(RunnerMessage::TaskExited(name, exit)).await);
    }

    /// Runs the hooks of a running process, and stops it on request. Returns only when the runner is to exit.
    async fn follow_desired_state(&mut self, process: &Handle, prestart_reason: PrestartReason) {
        let run_poststart = match prestart_reason {
            PrestartReason::Start => !self.desired.borrow().killing,
            PrestartReason::AlreadyRunning => Box::pin(self.prestart(prestart_reason)).await.is_ok(),
        };
        if run_poststart {
            for (hook, task) in &mut self.hooks {
                hook.poststart(task).await;
            }
        }
        loop {
            let updates = self.handled_updates;
            let needs_action =
                |desired: &DesiredState| desired.killing || desired.exit_runner || desired.update_requests != updates;
            let desired = wait_for(&mut self.desired, needs_action).await;
            if desired.killing || desired.exit_runner {
                break;
            }
            self.handled_updates = desired.update_requests;
            for (hook, task) in &mut self.hooks {
                hook.update(task).await;
            }
        }
        for (hook, task) in self.hooks.iter_mut().rev() {
            hook.pre_kill(task).await;
        }
        let desired = wait_for(&mut self.desired, |desired| desired.stop.is_some() || desired.exit_runner).await;
        if let Some((signal, timeout)) = desired.stop {
            let (runner, name) = (&self.shared_state.runner_inbox, &self.name);
            let emit = |event| drop(runner.try_send(RunnerMessage::DriverEvent(name.clone(), event)));
            Box::pin(process::stop(process, signal, timeout, emit)).await;
        }
        wait_for(&mut self.desired, |desired| desired.exit_runner).await;
    }
}

/// Waits until the desired state meets a condition. The sender is dropped only when the agent exits, which must leave
/// the task as it is.
async fn wait_for(
    desired: &mut watch::Receiver<DesiredState>,
    condition: impl FnMut(&DesiredState) -> bool,
) -> DesiredState {
    let matched = desired.wait_for(condition).await.map(|desired| *desired).ok();
    match matched {
        Some(desired) => desired,
        None => std::future::pending().await,
    }
}
