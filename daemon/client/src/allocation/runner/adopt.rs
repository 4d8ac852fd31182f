//! Reattaches to the tasks that an earlier agent started, and feeds the results to the allocation's state machine.
//!
//! A *suspended* allocation was interrupted by a host shutdown or reboot. Its tasks start again only after a server
//! has confirmed that it should still run.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::Text;
use nomadd_supervisor::{Adopted, LossReason, TaskHandleId};
use nomadd_text::error_chain;

use super::Runner;
use crate::allocation::machine::{AllocationInput, StoredProgress};
use crate::allocation::shared::Running;
use crate::allocation::task::{Input, Phase, StoredTask};
use crate::allocation::task_runner::driver::{self, Attempt};
use crate::allocation::task_runner::process;
use crate::hooks::{AllocOrigin, TaskOrigin, TaskStart};

/// How long to wait for an executor when its task is to stop. A working executor responds much sooner.
const STOP_ADOPTION_TIMEOUT: Duration = Duration::from_secs(15);

impl Runner {
    /// Finds the processes that an earlier agent started.
    pub(super) async fn adopt(&mut self, progress: &StoredProgress) {
        // Most persisted allocations are terminal.
        if progress.is_done() {
            return;
        }
        let found = self.find_all(progress).await;
        if self.machine.is_suspended() && found.iter().any(|(.., adopted)| matches!(adopted, Adopted::Running(_))) {
            // It resumed after the boot but that was not persisted, so it is not suspended.
            self.machine.cancel_suspension();
            let _cancelled = self.prerun(AllocOrigin::Restored).await;
        }
        let mut inputs = Vec::new();
        for (name, stored, adopted) in found {
            self.queue_adoption_inputs(name.clone(), stored, adopted, &mut inputs);
        }
        self.apply_adopted(inputs);
    }

    /// Looks up each task that may be running.
    async fn find_all<'a>(&mut self, progress: &'a StoredProgress) -> Vec<(&'a Text, &'a StoredTask, Adopted)> {
        let (store, allocation) = (self.context.store.clone(), self.shared.id);
        let executor_tasks = self.context.pool.run(move || store.executors(allocation)).await.unwrap_or_default();
        let mut found = Vec::new();
        for (name, stored) in &progress.tasks {
            let has_executor = executor_tasks.iter().any(|task| task == name.as_str());
            if !may_have_process(stored.phase, has_executor) || !self.machine.tasks().contains_key(name) {
                continue;
            }
            let adopted = if driver::is_in_process(&self.assigned, name) {
                Some(self.resume_in_process(name, stored).await)
            } else {
                self.adopt_or_kill(name, stored).await
            };
            found.extend(adopted.map(|adopted| (name, stored, adopted)));
        }
        found
    }

    /// Resumes a task that ran inside the earlier agent's process.
    async fn resume_in_process(&mut self, name: &Text, stored: &StoredTask) -> Adopted {
        if self.machine.is_suspended() || matches!(stored.phase, Phase::Starting | Phase::RestartDelay) {
            return Adopted::Lost(LossReason::NeverStarted);
        }
        let attempt = Attempt { restarts: self.restarts(name), resumed_from: Some(stored.state.started_at) };
        match driver::start(&self.context, &self.shared, name, TaskStart::new(TaskOrigin::Adopted), attempt).await {
            Ok((handle, _)) => Adopted::Running(handle),
            Err(_) => Adopted::Lost(LossReason::NeverStarted),
        }
    }

    /// Finds a task's process or its exit status. If that fails, kills what is left of the task.
    async fn adopt_or_kill(&mut self, name: &Text, stored: &StoredTask) -> Option<Adopted> {
        let id = TaskHandleId::new(self.shared.id.to_string(), name.as_str());
        let directory = self.context.store.executor(self.shared.id, name);
        match self.find(name, stored, &id, &directory).await {
            Ok(Adopted::Running(handle)) => {
                Some(Adopted::Running(driver::recover_task(&self.context, &self.shared, name, handle)))
            }
            Ok(ended) => {
                driver::destroy_task(&self.context, &self.assigned, name).await;
                Some(ended)
            }
            Err(message) => {
                tracing::error!(task = %id, error = message, "cannot reattach to a task; killing its remaining processes");
                self.context.supervisor.remove_leftovers(&id, &directory).await;
                // A waiting task starts by itself, and must not start twice.
                if !matches!(stored.phase, Phase::Waiting | Phase::RestartDelay) {
                    self.unconfirmed_inputs.push((name.clone(), Input::ProcessLost { message }));
                }
                None
            }
        }
    }

    /// Reattaches to a task. An unresponsive executor is awaited until the allocation is stopped; then the task is
    /// stopped without it, with its full kill timeout.
    async fn find(
        &mut self,
        name: &Text,
        stored: &StoredTask,
        id: &TaskHandleId,
        directory: &Path,
    ) -> Result<Adopted, String> {
        let supervisor = Arc::clone(&self.context.supervisor);
        let mut found = supervisor.adopt(id, directory);
        let found = match self.await_unless(Self::is_cancelled, &mut found).await {
            Some(found) => Ok(found),
            None => tokio::time::timeout(STOP_ADOPTION_TIMEOUT, found).await,
        };
        if let Ok(found) = found {
            return found.map_err(|error| error_chain(&error));
        }
        let (signal, timeout) = self.kill_config(name);
        // A stopping task already got its signal from the earlier agent, unless the executor hung even then. Some
        // programs, such as redis, exit without saving on a second signal.
        let signal = (stored.phase != Phase::Stopping).then_some(signal);
        self.await_unless(|_| false, supervisor.stop_without_executor(directory, signal, timeout)).await;
        Err("its executor does not respond".to_owned())
    }

    /// Converts an adoption result into inputs for the task's state machine.
    fn queue_adoption_inputs(
        &mut self,
        name: Text,
        stored: &StoredTask,
        adopted: Adopted,
        inputs: &mut Vec<(Text, Input)>,
    ) {
        match adopted {
            Adopted::Running(handle) => {
                let at = handle.started_at();
                let running = Running { handle: handle.clone(), usage: None };
                self.shared.lock().running.insert(name.clone(), running);
                self.spawn_task_runner(&name, Some(handle));
                inputs.push((name, Input::Adopted { at }));
            }
            // This exit was already handled, and the next run has not started.
            Adopted::Exited(status) if status.finished_at == stored.last_exit => match stored.phase {
                Phase::Starting => self.unconfirmed_inputs.push((name, Input::NotStarted)),
                Phase::Waiting | Phase::RestartDelay => {}
                _ => inputs.push((name, Input::Exited(process::exit(status)))),
            },
            // It may have exited at the host shutdown. It starts again in lifecycle order.
            Adopted::Exited(_) if stored.phase == Phase::Waiting && self.machine.is_suspended() => {}
            Adopted::Exited(status) => {
                if matches!(stored.phase, Phase::Waiting | Phase::Starting | Phase::RestartDelay) {
                    inputs.push((name.clone(), Input::Adopted { at: status.finished_at }));
                }
                inputs.push((name, Input::Exited(process::exit(status))));
            }
            Adopted::Lost(LossReason::NeverStarted) if stored.phase == Phase::Starting => {
                self.unconfirmed_inputs.push((name, Input::NotStarted));
            }
            Adopted::Lost(_) if matches!(stored.phase, Phase::Waiting | Phase::RestartDelay) => {}
            Adopted::Lost(reason) => {
                let message = format!("failed to restore task: {reason}");
                self.unconfirmed_inputs.push((name, Input::ProcessLost { message }));
            }
        }
    }

    /// Feeds the results to the state machine. For a suspended allocation they wait until the servers confirm it.
    fn apply_adopted(&mut self, inputs: Vec<(Text, Input)>) {
        if self.machine.is_suspended() {
            self.unconfirmed_inputs.extend(inputs);
            return;
        }
        let (found, ended): (Vec<_>, Vec<_>) =
            inputs.into_iter().partition(|(_, input)| matches!(input, Input::Adopted { .. }));
        self.input(AllocationInput::AdoptedTasks(found));
        for (name, input) in ended {
            self.input(AllocationInput::Task(name, input));
        }
    }
}

/// Whether a task that was persisted in this phase may have a process.
fn may_have_process(phase: Phase, has_executor: bool) -> bool {
    match phase {
        Phase::Dead => false,
        // The agent may have exited before it persisted the start.
        Phase::Waiting => has_executor,
        _ => true,
    }
}
