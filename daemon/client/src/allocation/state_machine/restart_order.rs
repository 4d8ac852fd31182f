//! Restarts of several tasks. They stop in the same order as when the allocation stops: leader, other tasks, sidecars.

use std::collections::BTreeSet;

use nomadd_model::{SharedStr, Time};

use super::{AllocationStateMachine, TaskAction};
use crate::allocation::rules::LifecycleRole;
use crate::allocation::task::{Phase, RestartMode, TaskInput};

impl AllocationStateMachine {
    /// Restarts one task, or all running ones.
    pub(super) fn restart(
        &mut self,
        task_name: Option<&SharedStr>,
        reason: &str,
        mode: RestartMode,
        now: Time,
        seed: u64,
        actions: &mut Vec<TaskAction>,
    ) {
        if let Some(name) = task_name {
            return self.handle_task_input(
                name,
                TaskInput::Restart { reason: reason.to_owned(), mode },
                now,
                seed,
                actions,
            );
        }
        let running = self.tasks.values().filter(|task| task.phase() == Phase::Running);
        let stop_ranks: BTreeSet<u8> = running.map(|task| task.rules().stop_rank()).collect();
        // Tasks that stop in order also start in order, which `Rerun` does. After a failure the restart policy of each
        // decides instead.
        let mode = if mode == RestartMode::Requested && stop_ranks.len() > 1 { RestartMode::Rerun } else { mode };
        self.tasks.values_mut().for_each(|task| task.queue_restart(reason, mode, now));
    }

    /// Runs all tasks again in lifecycle order, including those that have finished.
    pub(super) fn restart_all(&mut self, now: Time, seed: u64, actions: &mut Vec<TaskAction>) {
        let reason = "User requested all tasks to restart";
        for name in self.task_names_where(|_, task| task.rules().role != LifecycleRole::Poststop) {
            match self.tasks.get_mut(&name) {
                Some(task) if task.phase() == Phase::Running => task.queue_restart(reason, RestartMode::Rerun, now),
                _ => self.handle_task_input(&name, TaskInput::Rerun { reason: reason.to_owned() }, now, seed, actions),
            }
        }
    }

    /// Begins the queued restarts that are next in the stop order, which is that of ascending `stop_rank`.
    pub(super) fn advance_restarts(&mut self, now: Time, seed: u64, actions: &mut Vec<TaskAction>) {
        let restarting = self.tasks.values().filter(|task| task.is_restarting());
        let next_rank = restarting.map(|task| task.rules().stop_rank()).min().filter(|_| !self.is_stopping());
        for name in self.task_names_where(|_, task| Some(task.rules().stop_rank()) == next_rank) {
            self.handle_task_input(&name, TaskInput::BeginQueuedRestart, now, seed, actions);
        }
    }
}
