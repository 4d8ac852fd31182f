//! Restart and signal requests to a running allocation.

use nomadd_model::{SharedStr, TaskEvent, TaskEventKind, detail};
use nomadd_runtime::TaskKind;
use nomadd_supervisor::{Handle, signals};
use tokio::sync::oneshot;

use super::AllocRunner;
use crate::allocation::shared::{ReplySender, RequestError, RestartRequest, RunnerMessage, job_and_group};
use crate::allocation::state_machine::AllocationInput;
use crate::allocation::task::{Phase, TaskStateMachine};

impl AllocRunner {
    /// Restarts tasks. Unless only one is restarted, the group's services are deregistered for the group's
    /// `shutdown_delay` and until the old processes have exited. The restart continues if the caller disconnects, or
    /// the services would stay deregistered.
    pub(super) fn prepare_restart(&mut self, request: RestartRequest, reply: ReplySender) {
        let group = job_and_group(&self.assignment).map(|(_, group)| group).filter(|group| !group.services.is_empty());
        let delay = group.map(|group| group.shutdown_delay.unwrap_or_default()).filter(|delay| match request {
            RestartRequest::AllTasks => true,
            RestartRequest::RunningTasks | RestartRequest::ByHook(..) => delay.0 > 0,
            RestartRequest::Task(_) => false,
        });
        let Some(delay) = delay.filter(|_| !self.state_machine.is_stopping()) else {
            return self.restart(request, reply);
        };
        if delay.0 > 0 {
            let event =
                TaskEvent::new(TaskEventKind::ShutdownDelay, self.now()).with_detail(detail::DELAY, delay.as_nanos());
            self.handle_input(AllocationInput::Event(None, event));
        }
        let (delay, runner) = (delay.to_std(), self.shared_state.runner_inbox.clone());
        self.hooks.begin_restart();
        self.async_tasks.spawn(TaskKind::Request, async move {
            let (outcome_sender, outcome) = oneshot::channel();
            drop(tokio::time::timeout(delay, runner.closed()).await);
            // A runner that has exited drops the message, and with it the sender of the outcome.
            drop(runner.send(RunnerMessage::RestartNow(request, outcome_sender)).await);
            let outcome = outcome.await.unwrap_or(Err(RequestError::ShouldNotRun));
            drop(runner.send(RunnerMessage::RestartFinished).await);
            drop(reply.send(outcome));
        });
    }

    /// Restarts tasks, and replies when the old processes have exited. Scripts use that for rolling restarts, and would
    /// otherwise mistake an old process for the new one.
    pub(super) fn restart(&mut self, request: RestartRequest, mut reply: ReplySender) {
        let tasks = self.state_machine.tasks();
        let rejection = match &request {
            RestartRequest::Task(task) if !tasks.contains_key(task) => {
                Some(RequestError::UnknownTask(task.to_string()))
            }
            _ if self.state_machine.is_stopping() => Some(RequestError::ShouldNotRun),
            RestartRequest::Task(task) if tasks.get(task).is_none_or(|task| !is_running_or_restarting(task)) => {
                Some(RequestError::NotRunning)
            }
            _ => None,
        };
        if let Some(rejection) = rejection {
            drop(reply.send(Err(rejection)));
            return;
        }
        let old_processes =
            self.running_handles(|name| !matches!(&request, RestartRequest::Task(task) if task != name));
        self.handle_input(match request {
            RestartRequest::RunningTasks => AllocationInput::Restart(None),
            RestartRequest::Task(task) => AllocationInput::Restart(Some(task)),
            RestartRequest::ByHook(reason, mode) => AllocationInput::HookRestart(None, reason, mode),
            RestartRequest::AllTasks => AllocationInput::RestartAll,
        });
        self.async_tasks.spawn(TaskKind::Request, async move {
            let all_exited = async {
                for (_, handle) in old_processes {
                    handle.wait().await;
                }
            };
            tokio::select! {
                () = all_exited => drop(reply.send(Ok(()))),
                () = reply.closed() => {}
            }
        });
    }

    /// The processes of the tasks that match the filter.
    fn running_handles(&self, predicate: impl Fn(&SharedStr) -> bool) -> Vec<(SharedStr, Handle)> {
        let state = self.shared_state.lock();
        let running = state.running.iter().filter(|(name, _)| predicate(name));
        running.map(|(name, running)| (name.clone(), running.handle.clone())).collect()
    }

    pub(super) fn signal(&mut self, task: Option<&SharedStr>, signal: &str, reply: ReplySender) {
        let running = self.running_handles(|name| task.is_none_or(|task| task == name));
        if let Some(task) = task.filter(|task| !self.state_machine.tasks().contains_key(*task)) {
            drop(reply.send(Err(RequestError::UnknownTask(task.to_string()))));
            return;
        }
        if running.is_empty() {
            drop(reply.send(Err(RequestError::NotRunning)));
            return;
        }
        let signal = if signal.is_empty() { "SIGKILL" } else { signal };
        let is_valid_signal = signals::parse_signal(signal).is_some();
        for (name, _) in running.iter().filter(|_| is_valid_signal) {
            self.handle_input(AllocationInput::Signaled(name.clone(), signal.to_owned()));
        }
        let signal = signal.to_owned();
        self.async_tasks.spawn(TaskKind::Request, async move {
            let mut errors = Vec::new();
            for (name, handle) in running {
                if let Err(error) = handle.signal_by_name(&signal).await {
                    errors.push((name.to_string(), error.to_string()));
                }
            }
            drop(reply.send(if errors.is_empty() { Ok(()) } else { Err(RequestError::SignalFailed(errors)) }));
        });
    }
}

/// Whether a task is running or being restarted. In the latter case a restart request is already satisfied.
fn is_running_or_restarting(task: &TaskStateMachine) -> bool {
    match task.phase() {
        Phase::Running | Phase::ShutdownDelay | Phase::Stopping => true,
        Phase::Starting => task.state().restarts > 0,
        Phase::Waiting | Phase::RestartDelay | Phase::Dead => false,
    }
}
