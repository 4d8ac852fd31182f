//! Adoption: reattaches to the tasks that were started before the agent restarted, and feeds the results to the
//! allocation's state machine. An *executor* is the monitor process of one task, which outlives the agent.
//!
//! A *suspended* allocation was interrupted by a host shutdown or reboot. Its tasks start again only after a server has
//! confirmed that it should still run. `unconfirmed_inputs` holds the task inputs that wait for a server to confirm the
//! restored allocation.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::SharedStr;
use nomadd_supervisor::{AdoptOutcome, LossReason, TaskHandleId};
use nomadd_text::error_chain;

use super::AllocRunner;
use crate::allocation::shared::RunningTask;
use crate::allocation::state_machine::{AllocationInput, StoredRunnerState};
use crate::allocation::task::{Phase, StoredTask, TaskInput};
use crate::allocation::task_runner::driver::{self, StartAttempt};
use crate::allocation::task_runner::process;
use crate::hooks::{PrerunReason, PrestartOutput, PrestartReason};

/// How long to wait for an executor when its task is to stop. A working executor responds much sooner.
const STOP_ADOPTION_TIMEOUT: Duration = Duration::from_secs(15);

impl AllocRunner {
    /// Finds the processes that an earlier agent started.
    pub(super) async fn adopt(&mut self, stored_state: &StoredRunnerState) {
        // Most persisted allocations are terminal.
        if stored_state.is_done() {
            return;
        }
        let results = self.adopt_all(stored_state).await;
        if self.state_machine.is_suspended()
            && results.iter().any(|(.., outcome)| matches!(outcome, AdoptOutcome::Running(_)))
        {
            // It resumed after the boot but that was not persisted, so it is not suspended.
            self.state_machine.cancel_suspension();
            let _cancelled = self.prerun(PrerunReason::Restored).await;
        }
        let mut inputs = Vec::new();
        for (name, stored, outcome) in results {
            self.queue_adoption_inputs(name.clone(), stored, outcome, &mut inputs);
        }
        self.apply_adopted(inputs);
    }

    /// Looks up each task that may be running.
    async fn adopt_all<'a>(
        &mut self,
        stored_state: &'a StoredRunnerState,
    ) -> Vec<(&'a SharedStr, &'a StoredTask, AdoptOutcome)> {
        let (store, allocation) = (self.context.store.clone(), self.shared_state.id);
        let executor_tasks =
            self.context.file_io_pool.run(move || store.tasks_with_executors(allocation)).await.unwrap_or_default();
        let mut results = Vec::new();
        for (name, stored) in &stored_state.tasks {
            let has_executor = executor_tasks.iter().any(|task| task == name.as_str());
            if !may_have_process(stored.phase, has_executor) || !self.state_machine.tasks().contains_key(name) {
                continue;
            }
            let outcome = if driver::is_in_process(&self.assignment, name) {
                Some(self.resume_in_process(name, stored).await)
            } else {
                self.adopt_or_kill(name, stored).await
            };
            results.extend(outcome.map(|outcome| (name, stored, outcome)));
        }
        results
    }

    /// Resumes a task of the mock driver, which ran inside the earlier agent's process.
    async fn resume_in_process(&mut self, name: &SharedStr, stored: &StoredTask) -> AdoptOutcome {
        if self.state_machine.is_suspended() || matches!(stored.phase, Phase::Starting | Phase::RestartDelay) {
            return AdoptOutcome::Lost(LossReason::NeverStarted);
        }
        let attempt = StartAttempt { restarts: self.restart_count(name), resumed_from: Some(stored.state.started_at) };
        match driver::start(
            &self.context,
            &self.shared_state,
            name,
            PrestartOutput::new(PrestartReason::AlreadyRunning),
            attempt,
        )
        .await
        {
            Ok((handle, _)) => AdoptOutcome::Running(handle),
            Err(_) => AdoptOutcome::Lost(LossReason::NeverStarted),
        }
    }

    /// Finds a task's process or its exit status. If that fails, kills what is left of the task.
    async fn adopt_or_kill(&mut self, name: &SharedStr, stored: &StoredTask) -> Option<AdoptOutcome> {
        let id = TaskHandleId::new(self.shared_state.id.to_string(), name.as_str());
        let directory = self.context.store.executor_dir(self.shared_state.id, name);
        match self.reattach(name, stored, &id, &directory).await {
            Ok(AdoptOutcome::Running(handle)) => {
                Some(AdoptOutcome::Running(driver::recover_task(&self.context, &self.shared_state, name, handle)))
            }
            Ok(not_running) => {
                driver::destroy_task(&self.context, &self.assignment, name).await;
                Some(not_running)
            }
            Err(message) => {
                tracing::error!(task = %id, error = message, "cannot reattach to a task; killing its remaining processes");
                self.context.supervisor.remove_leftovers(&id, &directory).await;
                // A waiting task starts by itself, and must not start twice.
                if !matches!(stored.phase, Phase::Waiting | Phase::RestartDelay) {
                    self.unconfirmed_inputs.push((name.clone(), TaskInput::ProcessLost { message }));
                }
                None
            }
        }
    }

    /// Reattaches to a task. An unresponsive executor is awaited until the allocation is stopped; then the task is
    /// stopped without it, with its full kill timeout.
    async fn reattach(
        &mut self,
        name: &SharedStr,
        stored: &StoredTask,
        id: &TaskHandleId,
        directory: &Path,
    ) -> Result<AdoptOutcome, String> {
        let supervisor = Arc::clone(&self.context.supervisor);
        let mut adoption = supervisor.adopt(id, directory);
        let adoption = match self.await_unless(Self::is_cancelled, &mut adoption).await {
            Some(adoption) => Ok(adoption),
            None => tokio::time::timeout(STOP_ADOPTION_TIMEOUT, adoption).await,
        };
        if let Ok(adoption) = adoption {
            return adoption.map_err(|error| error_chain(&error));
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
        name: SharedStr,
        stored: &StoredTask,
        outcome: AdoptOutcome,
        inputs: &mut Vec<(SharedStr, TaskInput)>,
    ) {
        match outcome {
            AdoptOutcome::Running(handle) => {
                let started_at = handle.started_at();
                let running = RunningTask { handle: handle.clone(), previous_usage: None };
                self.shared_state.lock().running.insert(name.clone(), running);
                self.spawn_task_runner(&name, Some(handle));
                inputs.push((name, TaskInput::Adopted { started_at }));
            }
            // This exit was already handled, and the next run has not started.
            AdoptOutcome::Exited(status) if status.finished_at == stored.last_exit => match stored.phase {
                Phase::Starting => self.unconfirmed_inputs.push((name, TaskInput::NotStarted)),
                Phase::Waiting | Phase::RestartDelay => {}
                _ => inputs.push((name, TaskInput::Exited(process::from_exit_status(status)))),
            },
            // It may have exited at the host shutdown. It starts again in lifecycle order.
            AdoptOutcome::Exited(_) if stored.phase == Phase::Waiting && self.state_machine.is_suspended() => {}
            AdoptOutcome::Exited(status) => {
                if matches!(stored.phase, Phase::Waiting | Phase::Starting | Phase::RestartDelay) {
                    inputs.push((name.clone(), TaskInput::Adopted { started_at: status.finished_at }));
                }
                inputs.push((name, TaskInput::Exited(process::from_exit_status(status))));
            }
            AdoptOutcome::Lost(LossReason::NeverStarted) if stored.phase == Phase::Starting => {
                self.unconfirmed_inputs.push((name, TaskInput::NotStarted));
            }
            AdoptOutcome::Lost(_) if matches!(stored.phase, Phase::Waiting | Phase::RestartDelay) => {}
            AdoptOutcome::Lost(reason) => {
                let message = format!("failed to restore task: {reason}");
                self.unconfirmed_inputs.push((name, TaskInput::ProcessLost { message }));
            }
        }
    }

    /// Feeds the results to the state machine. For a suspended allocation they wait until the servers confirm it.
    fn apply_adopted(&mut self, inputs: Vec<(SharedStr, TaskInput)>) {
        if self.state_machine.is_suspended() {
            self.unconfirmed_inputs.extend(inputs);
            return;
        }
        let (adopted, exits): (Vec<_>, Vec<_>) =
            inputs.into_iter().partition(|(_, input)| matches!(input, TaskInput::Adopted { .. }));
        self.handle_input(AllocationInput::AdoptedTasks(adopted));
        for (name, input) in exits {
            self.handle_input(AllocationInput::Task(name, input));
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
