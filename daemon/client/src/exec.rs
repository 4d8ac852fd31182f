//! `alloc exec`: runs a command in a running task's environment, directory and cgroups, as its user.

use nomadd_model::AllocationId;
use nomadd_supervisor::ExecError as StartError;

use crate::allocation::assignment::find_task;
use crate::allocation::task_env;
use crate::client::Client;

pub use nomadd_supervisor::exec::{ExecControl, ExecExit, ExecInput, ExecOutput, ExecSession, TerminalSize};

/// Why a command cannot be run in a task.
#[derive(Debug, thiserror::Error)]
pub enum ExecError {
    /// The node does not have the allocation.
    #[error("Unknown allocation \"{0}\"")]
    UnknownAllocation(AllocationId),
    /// The allocation has no such task.
    #[error("task not found")]
    UnknownTask(String),
    /// The task is not running.
    #[error("task {0:?} is not running.")]
    NotRunning(String),
    /// The task has no such action.
    #[error("action {action} not found in task {task}")]
    UnknownAction {
        /// The action's name.
        action: String,
        /// The task's name.
        task: String,
    },
    /// The command is empty.
    #[error("command is not present")]
    NoCommand,
    /// The supervisor could not start the command.
    #[error("failed to exec into task: {0}")]
    Start(#[from] StartError),
}

impl Client {
    /// The command of a task's action in the allocation's version of the job, for [`Self::exec`].
    pub fn action_command(&self, id: AllocationId, task: &str, name: &str) -> Result<Vec<String>, ExecError> {
        let assignment = self.allocation(id).ok_or(ExecError::UnknownAllocation(id))?;
        let task_spec = find_task(&assignment, task).ok_or_else(|| ExecError::UnknownTask(task.to_owned()))?;
        let action = task_spec.actions.iter().find(|action| action.name == name);
        let action =
            action.ok_or_else(|| ExecError::UnknownAction { action: name.to_owned(), task: task.to_owned() })?;
        Ok([&action.command].into_iter().chain(action.args.iter().flatten()).cloned().collect())
    }

    /// Runs a command in a task, with a terminal of the given size or with three pipes. After an agent restart it first
    /// waits for adoption: the reattachment to the tasks that are still running.
    pub async fn exec(
        &self,
        id: AllocationId,
        task: &str,
        argv: Vec<String>,
        terminal: Option<TerminalSize>,
    ) -> Result<ExecSession, ExecError> {
        let shared_state = self.0.shared_alloc(id).map_err(|_| ExecError::UnknownAllocation(id))?;
        shared_state.wait_for_adoption().await;
        let handle = {
            let locked_state = shared_state.lock();
            locked_state.task(task).ok_or_else(|| ExecError::UnknownTask(task.to_owned()))?;
            locked_state.running.get(task).ok_or_else(|| ExecError::NotRunning(task.to_owned()))?.handle.clone()
        };
        if argv.first().is_none_or(String::is_empty) {
            return Err(ExecError::NoCommand);
        }
        let request = task_env::exec_request(&self.0.context, &shared_state, task, argv);
        let mut request = request.ok_or_else(|| ExecError::UnknownTask(task.to_owned()))?;
        if terminal.is_some() {
            request.env.entry("TERM".to_owned()).or_insert_with(|| "xterm".to_owned());
        }
        request.terminal = terminal;
        Ok(handle.exec(request).await?)
    }
}
