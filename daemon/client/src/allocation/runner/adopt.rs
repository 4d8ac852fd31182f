//! Finds the tasks of an allocation again that an earlier agent started, and tells the machine what became of each.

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

/// How long an executor may take to answer when its task is to end: longer than one that works ever does.
const LAST_PATIENCE: Duration = Duration::from_secs(15);

impl Runner {
    /// Finds the processes that an earlier agent started.
    pub(super) async fn adopt(&mut self, progress: &StoredProgress) {
        // Of most that are kept nothing can run any more.
        if progress.is_done() {
            return;
        }
        let found = self.find_all(progress).await;
        if self.machine.is_put_off() && found.iter().any(|(.., adopted)| matches!(adopted, Adopted::Running(_))) {
            // It has begun since the boot, which could not be noted: nothing of it ended with the host.
            self.machine.goes_on();
            let _cancelled = self.prerun(AllocOrigin::Restored).await;
        }
        let mut told = Vec::new();
        for (name, stored, adopted) in found {
            self.adopted(name.clone(), stored, adopted, &mut told);
        }
        self.tell(told);
    }

    /// What became of each task that may run.
    async fn find_all<'a>(&mut self, progress: &'a StoredProgress) -> Vec<(&'a Text, &'a StoredTask, Adopted)> {
        let (store, allocation) = (self.context.store.clone(), self.shared.id);
        let begun = self.context.pool.run(move || store.executors(allocation)).await.unwrap_or_default();
        let mut found = Vec::new();
        for (name, stored) in &progress.tasks {
            let has_executor = begun.iter().any(|task| task == name.as_str());
            if !may_run(stored.phase, has_executor) || !self.machine.tasks().contains_key(name) {
                continue;
            }
            let adopted = if driver::is_in_process(&self.assigned, name) {
                Some(self.revive(name, stored).await)
            } else {
                self.find_or_end(name, stored).await
            };
            found.extend(adopted.map(|adopted| (name, stored, adopted)));
        }
        found
    }

    /// Resumes a task that lived in the earlier agent's own process, if it ran there.
    async fn revive(&mut self, name: &Text, stored: &StoredTask) -> Adopted {
        if self.machine.is_put_off() || matches!(stored.phase, Phase::Starting | Phase::Delaying) {
            return Adopted::Lost(LossReason::NeverStarted);
        }
        let attempt = Attempt { restarts: self.restarts(name), resumed_from: Some(stored.state.started_at) };
        match driver::start(&self.context, &self.shared, name, TaskStart::new(TaskOrigin::Adopted), attempt).await {
            Ok((handle, _)) => Adopted::Running(handle),
            Err(_) => Adopted::Lost(LossReason::NeverStarted),
        }
    }

    /// Finds a task's process, or how it ended. Where nobody can say, ends what is left of it.
    async fn find_or_end(&mut self, name: &Text, stored: &StoredTask) -> Option<Adopted> {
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
                tracing::error!(task = %id, error = message, "cannot find a task again; ending what is left of it");
                self.context.supervisor.remove_leftovers(&id, &directory).await;
                // One that waits begins by itself, and must not do so twice.
                if !matches!(stored.phase, Phase::Waiting | Phase::Delaying) {
                    self.held.push((name.clone(), Input::Vanished { message }));
                }
                None
            }
        }
    }

    /// Finds a task's process. Its executor may not answer for long, and is waited for as long as the allocation is
    /// wanted; then the task ends without it, with all the time that it has for that.
    async fn find(
        &mut self,
        name: &Text,
        stored: &StoredTask,
        id: &TaskHandleId,
        directory: &Path,
    ) -> Result<Adopted, String> {
        let supervisor = Arc::clone(&self.context.supervisor);
        let mut found = supervisor.adopt(id, directory);
        let found = match self.unless(Self::is_given_up, &mut found).await {
            Some(found) => Ok(found),
            None => tokio::time::timeout(LAST_PATIENCE, found).await,
        };
        if let Ok(found) = found {
            return found.map_err(|error| error_chain(&error));
        }
        let (signal, timeout) = self.kill_config(name);
        // One that was stopping has its signal from the earlier agent, unless the executor hung even then. To some, as
        // redis, a second one means to end without saving anything.
        let signal = (stored.phase != Phase::Stopping).then_some(signal);
        self.unless(|_| false, supervisor.end_in_order(directory, signal, timeout)).await;
        Err("its executor does not answer".to_owned())
    }

    /// What became of a task; `told` gets what its machine is to hear now.
    fn adopted(&mut self, name: Text, stored: &StoredTask, adopted: Adopted, told: &mut Vec<(Text, Input)>) {
        match adopted {
            Adopted::Running(handle) => {
                let at = handle.started_at();
                let running = Running { handle: handle.clone(), usage: None };
                self.shared.lock().running.insert(name.clone(), running);
                self.spawn_task_runner(&name, Some(handle));
                told.push((name, Input::Adopted { at }));
            }
            // The exit that was handled before: the run after it has not begun.
            Adopted::Exited(status) if status.finished_at == stored.last_exit => match stored.phase {
                Phase::Starting => self.held.push((name, Input::NotStarted)),
                Phase::Waiting | Phase::Delaying => {}
                _ => told.push((name, Input::Exited(process::exit(status)))),
            },
            // It may have ended with the host, and has its turn again.
            Adopted::Exited(_) if stored.phase == Phase::Waiting && self.machine.is_put_off() => {}
            Adopted::Exited(status) => {
                if matches!(stored.phase, Phase::Waiting | Phase::Starting | Phase::Delaying) {
                    told.push((name.clone(), Input::Adopted { at: status.finished_at }));
                }
                told.push((name, Input::Exited(process::exit(status))));
            }
            Adopted::Lost(LossReason::NeverStarted) if stored.phase == Phase::Starting => {
                self.held.push((name, Input::NotStarted));
            }
            Adopted::Lost(_) if matches!(stored.phase, Phase::Waiting | Phase::Delaying) => {}
            Adopted::Lost(reason) => {
                let message = format!("failed to restore task: {reason}");
                self.held.push((name, Input::Vanished { message }));
            }
        }
    }

    /// Tells the machine what became of its tasks; of an allocation that is put off only when servers still want it.
    fn tell(&mut self, told: Vec<(Text, Input)>) {
        if self.machine.is_put_off() {
            self.held.extend(told);
            return;
        }
        let (found, ended): (Vec<_>, Vec<_>) =
            told.into_iter().partition(|(_, input)| matches!(input, Input::Adopted { .. }));
        self.input(AllocationInput::Found(found));
        for (name, input) in ended {
            self.input(AllocationInput::Task(name, input));
        }
    }
}

/// Whether a task that was kept in this phase may run.
fn may_run(phase: Phase, has_executor: bool) -> bool {
    match phase {
        Phase::Dead => false,
        // The agent may have ended before it could note that the task had begun.
        Phase::Waiting => has_executor,
        _ => true,
    }
}
