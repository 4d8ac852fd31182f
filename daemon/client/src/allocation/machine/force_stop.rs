//! The override for poststop tasks, which otherwise run without a time limit.
//!
//! After a forced stop they still run, so that quick clean-up happens, but only for their `kill_timeout`.

use nomadd_model::Time;

use super::{AllocationMachine, StopStage, TaskAction};
use crate::allocation::rules::Role;
use crate::allocation::task::{Input, KillMode, TaskMachine};

const REASON: &str = "Forced stop: the poststop task did not finish within its kill_timeout";

/// The state of a forced stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Force {
    None,
    /// The other tasks have not exited yet.
    Requested,
    /// The time limit of the poststop tasks counts from here.
    Since(Time),
}

impl AllocationMachine {
    pub(super) fn force_stop(&mut self) {
        if self.force == Force::None {
            self.force = Force::Requested;
        }
    }

    /// When the next poststop task has to be stopped.
    pub(super) fn poststop_deadline(&self) -> Option<Time> {
        self.tasks.values().filter_map(|task| self.deadline_of(task)).min()
    }

    pub(super) fn stop_overdue_poststop(&mut self, now: Time, seed: u64, actions: &mut Vec<TaskAction>) {
        if self.force == Force::Requested && self.stage == StopStage::Done {
            self.force = Force::Since(now);
        }
        for name in self.names(|_, task| self.deadline_of(task).is_some_and(|deadline| deadline <= now)) {
            self.task(&name, Input::Kill { reason: REASON.to_owned(), mode: KillMode::Immediate }, now, seed, actions);
        }
    }

    fn deadline_of(&self, task: &TaskMachine) -> Option<Time> {
        let Force::Since(since) = self.force else { return None };
        let is_limited = task.rules().role == Role::Poststop && !task.is_dead() && !task.is_being_killed();
        is_limited.then(|| since.plus(task.rules().kill_timeout))
    }
}
