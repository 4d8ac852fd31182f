//! The override for poststop tasks, which otherwise run without a time limit.
//!
//! After a forced stop they still run, so that quick clean-up happens, but only for their `kill_timeout`.

use nomadd_model::Time;

use super::{AllocationStateMachine, StopStage, TaskAction};
use crate::allocation::rules::LifecycleRole;
use crate::allocation::task::{KillMode, TaskInput, TaskStateMachine};

const FORCE_STOP_REASON: &str = "Forced stop: the poststop task did not finish within its kill_timeout";

/// The state of a forced stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ForceStopState {
    None,
    /// The other tasks have not exited yet.
    Requested,
    /// The time limit of the poststop tasks counts from here.
    ActiveSince(Time),
}

impl AllocationStateMachine {
    pub(super) fn force_stop(&mut self) {
        if self.force_stop_state == ForceStopState::None {
            self.force_stop_state = ForceStopState::Requested;
        }
    }

    /// When the next poststop task has to be stopped.
    pub(super) fn poststop_deadline(&self) -> Option<Time> {
        self.tasks.values().filter_map(|task| self.force_stop_deadline(task)).min()
    }

    pub(super) fn stop_overdue_poststop(&mut self, now: Time, seed: u64, actions: &mut Vec<TaskAction>) {
        if self.force_stop_state == ForceStopState::Requested && self.stop_stage == StopStage::Done {
            self.force_stop_state = ForceStopState::ActiveSince(now);
        }
        for name in
            self.task_names_where(|_, task| self.force_stop_deadline(task).is_some_and(|deadline| deadline <= now))
        {
            self.handle_task_input(
                &name,
                TaskInput::Kill { reason: FORCE_STOP_REASON.to_owned(), mode: KillMode::Immediate },
                now,
                seed,
                actions,
            );
        }
    }

    fn force_stop_deadline(&self, task: &TaskStateMachine) -> Option<Time> {
        let ForceStopState::ActiveSince(since) = self.force_stop_state else { return None };
        let is_limited = task.rules().role == LifecycleRole::Poststop && !task.is_dead() && !task.is_being_killed();
        is_limited.then(|| since.plus(task.rules().kill_timeout))
    }
}
