//! Converts the actions and task phases of the allocation's state machine into the desired state of each task runner.

use std::time::Duration;

use nomadd_model::SharedStr;
use nomadd_supervisor::Handle;

use super::AllocRunner;
use crate::allocation::limits::kill_signal;
use crate::allocation::shared::find_task;
use crate::allocation::state_machine::TaskAction;
use crate::allocation::task::{Action, Phase};
use crate::allocation::task_runner::TaskControl;

/// The fallback signal for a task whose `kill_signal` is not valid.
const SIGINT: i32 = 2;

impl AllocRunner {
    pub(super) fn spawn_task_runner(&mut self, name: &SharedStr, adopted_process: Option<Handle>) {
        let control = TaskControl::spawn(&self.async_tasks, &self.context, &self.shared_state, name, adopted_process);
        self.task_runners.insert(name.clone(), control);
    }

    /// Updates the desired state of all task runners from the state machine.
    pub(super) fn update_desired_task_states(&mut self, actions: &[TaskAction]) {
        for TaskAction { task, action } in actions {
            if *action == Action::Start && !self.task_runners.contains_key(task) {
                self.spawn_task_runner(task, None);
            }
        }
        for (name, control) in &self.task_runners {
            let Some(task) = self.state_machine.tasks().get(name) else { continue };
            control.modify_desired(|desired| {
                for TaskAction { action, .. } in actions.iter().filter(|action| action.task == *name) {
                    match action {
                        Action::Start => (desired.start_requests, desired.stop) = (desired.start_requests + 1, None),
                        Action::Stop => desired.stop = Some(self.kill_config(name)),
                    }
                }
                desired.restarts = task.state().restarts;
                desired.dead = task.is_dead();
                desired.killing = match task.phase() {
                    Phase::Starting => task.is_being_killed(),
                    Phase::ShutdownDelay | Phase::Stopping => true,
                    Phase::Waiting | Phase::Running | Phase::RestartDelay | Phase::Dead => false,
                };
            });
        }
    }

    /// How often a task was restarted.
    pub(super) fn restart_count(&self, task: &SharedStr) -> u64 {
        self.state_machine.tasks().get(task).map_or(0, |task| task.state().restarts)
    }

    /// The signal that stops a task, and its kill timeout.
    pub(super) fn kill_config(&self, name: &SharedStr) -> (i32, Duration) {
        let signal = find_task(&self.assignment, name).and_then(|task| kill_signal(task).ok()).unwrap_or(SIGINT);
        let timeout = self.state_machine.tasks().get(name).map(|task| task.rules().kill_timeout.to_std());
        (signal, timeout.unwrap_or_default())
    }
}
