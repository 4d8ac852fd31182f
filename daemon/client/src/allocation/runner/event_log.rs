//! Writes task events to the agent's log: starts and exits at INFO, failures at WARN, the rest at DEBUG.

use nomadd_model::{TaskEvent, TaskEventKind as Kind, detail};

use super::AllocRunner;
use crate::allocation::task::TaskStateMachine;

#[derive(Debug, PartialEq, Eq)]
enum Severity {
    Debug,
    Info,
    Warn,
}

impl AllocRunner {
    pub(super) fn log_new_events(&mut self) {
        for (task, event) in self.state_machine.take_new_events() {
            let (alloc_id, job) = (self.shared_state.id, &self.assignment.allocation.job_id);
            let is_killed = self.state_machine.tasks().get(&task).is_some_and(TaskStateMachine::is_being_killed);
            // The desired state still describes the run that has just exited, because it is updated after this.
            let was_stopped = is_killed || self.task_runners.get(&task).is_some_and(|runner| runner.is_stopping());
            let (severity, message) = classify(&event, was_stopped);
            match severity {
                Severity::Debug => {
                    tracing::debug!(%job, %task, %alloc_id, event = event.display_message(), "{message}")
                }
                Severity::Info => tracing::info!(%job, %task, %alloc_id, event = event.display_message(), "{message}"),
                Severity::Warn => tracing::warn!(%job, %task, %alloc_id, event = event.display_message(), "{message}"),
            }
        }
    }
}

/// `was_stopped`: the agent signalled the task, so a non-zero exit code is no failure.
fn classify(event: &TaskEvent, was_stopped: bool) -> (Severity, &'static str) {
    match event.kind {
        Kind::Started => (Severity::Info, "task started"),
        Kind::Terminated if was_stopped => (Severity::Info, "task stopped"),
        Kind::Terminated if event.detail(detail::EXIT_CODE) == "0" => (Severity::Info, "task exited"),
        Kind::Terminated => (Severity::Warn, "task failed"),
        Kind::SetupFailure | Kind::FailedValidation | Kind::ArtifactDownloadFailed | Kind::DriverFailure => {
            (Severity::Warn, "task failed to start")
        }
        Kind::NotRestarting => (Severity::Warn, "task will not be restarted"),
        Kind::RestoreFailed => (Severity::Warn, "task was lost while the agent was down"),
        Kind::HookFailed => (Severity::Warn, "task hook failed"),
        Kind::RestartSignal => (Severity::Info, "restarting task"),
        _ => (Severity::Debug, "task event"),
    }
}

#[cfg(test)]
mod tests {
    use nomadd_model::Time;

    use super::*;

    #[test]
    fn an_exit_is_a_warning_only_if_the_task_failed_by_itself() {
        let exit = |code: i32| TaskEvent::new(Kind::Terminated, Time(1)).with_detail(detail::EXIT_CODE, code);
        assert_eq!(classify(&exit(0), false), (Severity::Info, "task exited"));
        assert_eq!(classify(&exit(130), true), (Severity::Info, "task stopped"));
        assert_eq!(classify(&exit(1), false), (Severity::Warn, "task failed"));
    }
}
