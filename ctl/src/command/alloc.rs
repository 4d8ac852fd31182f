//! The `alloc` command group.

pub mod checks;
pub mod exec;
pub mod fs;
pub mod logs;
pub mod restart;
pub mod select;
pub mod signal;
pub mod status;
pub mod stop;
pub mod stream;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `alloc` subcommands.
#[derive(Debug, Subcommand)]
pub enum Alloc {
    /// Show the health checks of an allocation
    Checks(checks::Args),
    /// Run a command inside a task
    Exec(exec::Args),
    /// List and read the files of an allocation
    Fs(fs::Args),
    /// Show the logs of a task
    Logs(logs::Args),
    /// Restart tasks in place
    Restart(restart::Args),
    /// Send a signal to tasks
    Signal(signal::Args),
    /// Show the status of an allocation
    Status(status::Args),
    /// Stop an allocation so that it is rescheduled
    Stop(stop::Args),
}

impl Alloc {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Checks(args) => checks::run(args, context).await,
            Self::Exec(args) => exec::run(args, context).await,
            Self::Fs(args) => fs::run(args, context).await,
            Self::Logs(args) => logs::run(args, context).await,
            Self::Restart(args) => restart::run(args, context).await,
            Self::Signal(args) => signal::run(args, context).await,
            Self::Status(args) => status::run(args, context).await,
            Self::Stop(args) => stop::run(args, context).await,
        }
    }
}
