//! Restart and signal requests to a running allocation.

use nomadd_model::{TaskEvent, TaskEventKind, Text, detail};
use nomadd_runtime::TaskKind;
use nomadd_supervisor::{Handle, signals};
use tokio::sync::oneshot;

use super::Runner;
use crate::allocation::machine::AllocationInput;
use crate::allocation::shared::{Message, Reply, RequestError, Restart, group_of};
use crate::allocation::task::{Phase, TaskMachine};

impl Runner {
    /// Restarts tasks. Unless only one is restarted, the group's services are deregistered for the group's `shutdown_delay` and
    /// until the old processes have exited. The restart continues if the caller disconnects, or they would stay deregistered.
    pub(super) fn prepare_restart(&mut self, which: Restart, reply: Reply) {
        let group = group_of(&self.assigned).map(|(_, group)| group).filter(|group| !group.services.is_empty());
        let delay = group.map(|group| group.shutdown_delay.unwrap_or_default()).filter(|delay| match which {
            Restart::All => true,
            Restart::Running | Restart::ByHook(..) => delay.0 > 0,
            Restart::Task(_) => false,
        });
        let Some(delay) = delay.filter(|_| !self.machine.is_stopping()) else { return self.restart(which, reply) };
        if delay.0 > 0 {
            let event = TaskEvent::new(TaskEventKind::ShutdownDelay, self.now()).with(detail::DELAY, delay.as_nanos());
            self.input(AllocationInput::Event(None, event));
        }
        let (delay, runner) = (delay.to_std(), self.shared.runner.clone());
        self.hooks.begin_restart();
        self.tasks.spawn(TaskKind::Request, async move {
            let (restarted, outcome) = oneshot::channel();
            drop(tokio::time::timeout(delay, runner.closed()).await);
            // A runner that has exited drops the message, and with it the sender of the outcome.
            drop(runner.send(Message::RestartNow(which, restarted)).await);
            let outcome = outcome.await.unwrap_or(Err(RequestError::ShouldNotRun));
            drop(runner.send(Message::RestartedAll).await);
            drop(reply.send(outcome));
        });
    }

    /// Restarts tasks, and replies when the old processes have exited. Scripts use that for rolling restarts, and would
    /// otherwise mistake an old process for the new one.
    pub(super) fn restart(&mut self, which: Restart, mut reply: Reply) {
        let tasks = self.machine.tasks();
        let refused = match &which {
            Restart::Task(task) if !tasks.contains_key(task) => Some(RequestError::UnknownTask(task.to_string())),
            _ if self.machine.is_stopping() => Some(RequestError::ShouldNotRun),
            Restart::Task(task) if tasks.get(task).is_none_or(|task| !is_running_or_restarting(task)) => {
                Some(RequestError::NotRunning)
            }
            _ => None,
        };
        if let Some(refused) = refused {
            drop(reply.send(Err(refused)));
            return;
        }
        let old = self.running(|name| !matches!(&which, Restart::Task(task) if task != name));
        self.input(match which {
            Restart::Running => AllocationInput::Restart(None),
            Restart::Task(task) => AllocationInput::Restart(Some(task)),
            Restart::ByHook(reason, mode) => AllocationInput::HookRestart(None, reason, mode),
            Restart::All => AllocationInput::RestartAll,
        });
        self.tasks.spawn(TaskKind::Request, async move {
            let ended = async {
                for (_, handle) in old {
                    handle.wait().await;
                }
            };
            tokio::select! {
                () = ended => drop(reply.send(Ok(()))),
                () = reply.closed() => {}
            }
        });
    }

    /// The processes of the tasks that match the filter.
    fn running(&self, wanted: impl Fn(&Text) -> bool) -> Vec<(Text, Handle)> {
        let view = self.shared.lock();
        let running = view.running.iter().filter(|(name, _)| wanted(name));
        running.map(|(name, running)| (name.clone(), running.handle.clone())).collect()
    }

    pub(super) fn signal(&mut self, task: Option<&Text>, signal: &str, reply: Reply) {
        let running = self.running(|name| task.is_none_or(|task| task == name));
        if let Some(task) = task.filter(|task| !self.machine.tasks().contains_key(*task)) {
            drop(reply.send(Err(RequestError::UnknownTask(task.to_string()))));
            return;
        }
        if running.is_empty() {
            drop(reply.send(Err(RequestError::NotRunning)));
            return;
        }
        let signal = if signal.is_empty() { "SIGKILL" } else { signal };
        let known = signals::number(signal).is_some();
        for (name, _) in running.iter().filter(|_| known) {
            self.input(AllocationInput::Signaled(name.clone(), signal.to_owned()));
        }
        let signal = signal.to_owned();
        self.tasks.spawn(TaskKind::Request, async move {
            let mut errors = Vec::new();
            for (name, handle) in running {
                if let Err(error) = handle.signal_by_name(&signal).await {
                    errors.push((name.to_string(), error.to_string()));
                }
            }
            drop(reply.send(if errors.is_empty() { Ok(()) } else { Err(RequestError::Tasks(errors)) }));
        });
    }
}

/// Whether a task is running or being restarted. In the latter case a restart request is already satisfied.
fn is_running_or_restarting(task: &TaskMachine) -> bool {
    match task.phase() {
        Phase::Running | Phase::ShutdownDelay | Phase::Stopping => true,
        Phase::Starting => task.state().restarts > 0,
        Phase::Waiting | Phase::RestartDelay | Phase::Dead => false,
    }
}
