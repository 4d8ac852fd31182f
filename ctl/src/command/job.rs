//! The `job` command group and its top-level aliases.

pub mod action;
pub mod allocs;
pub mod deployments;
pub mod dispatch;
pub mod eval;
pub mod group_task_flags;
pub mod history;
pub mod init;
pub mod inspect;
pub mod logs;
pub mod periodic;
pub mod plan;
pub mod promote;
pub mod requests;
pub mod resolve;
pub mod restart;
pub mod revert;
pub mod run;
pub mod scale;
pub mod scaling_events;
pub mod start;
pub mod status;
pub mod stop;
pub mod tag;
pub mod validate;
pub mod wait;
pub mod why;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `job` subcommands.
#[derive(Debug, Subcommand)]
pub enum Job {
    /// Run an action that a task declares
    Action(action::Args),
    /// Show the allocations of a job
    Allocs(allocs::Args),
    /// Show the deployments of a job
    Deployments(deployments::Args),
    /// Dispatch an instance of a parameterized job
    Dispatch(dispatch::Args),
    /// Force a new evaluation of a job
    Eval(eval::Args),
    /// Show the version history of a job
    History(history::Args),
    /// Write an example job file
    Init(init::Args),
    /// Print the stored specification of a job
    Inspect(inspect::Args),
    /// Show the logs of all allocations of a job
    Logs(logs::Args),
    /// Interact with periodic jobs
    #[command(subcommand)]
    Periodic(periodic::Periodic),
    /// Preview the changes that running a job would make
    Plan(plan::Args),
    /// Promote the canaries of a job's deployment
    Promote(promote::Args),
    /// Restart the tasks of a job, or reschedule its allocations
    Restart(restart::Args),
    /// Revert a job to an earlier version
    Revert(revert::Args),
    /// Register a new job or update an existing one
    Run(run::Args),
    /// Change the count of a group
    Scale(scale::Args),
    /// Show the scaling events of a job
    ScalingEvents(scaling_events::Args),
    /// Start a stopped job
    Start(start::Args),
    /// List jobs, or show the status of one
    Status(status::Args),
    /// Stop jobs
    Stop(stop::Args),
    /// Manage job version tags
    #[command(subcommand)]
    Tag(tag::Tag),
    /// Validate a job file
    Validate(validate::Args),
    /// Explain why allocations of a job are not placed or not running
    Why(why::Args),
}

impl Job {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Action(args) => action::run(args, context).await,
            Self::Allocs(args) => allocs::run(args, context).await,
            Self::Deployments(args) => deployments::run(args, context).await,
            Self::Dispatch(args) => dispatch::run(args, context).await,
            Self::Eval(args) => eval::run(args, context).await,
            Self::History(args) => history::run(args, context).await,
            Self::Init(args) => init::run(args, context).await,
            Self::Inspect(args) => inspect::run(args, context).await,
            Self::Logs(args) => logs::run(args, context).await,
            Self::Periodic(command) => command.run(context).await,
            Self::Plan(args) => plan::run(args, context).await,
            Self::Promote(args) => promote::run(args, context).await,
            Self::Restart(args) => restart::run(args, context).await,
            Self::Revert(args) => revert::run(args, context).await,
            Self::Run(args) => run::run(args, context).await,
            Self::Scale(args) => scale::run(args, context).await,
            Self::ScalingEvents(args) => scaling_events::run(args, context).await,
            Self::Start(args) => start::run(args, context).await,
            Self::Status(args) => status::run(args, context).await,
            Self::Stop(args) => stop::run(args, context).await,
            Self::Tag(command) => command.run(context).await,
            Self::Validate(args) => validate::run(args, context).await,
            Self::Why(args) => why::run(args, context).await,
        }
    }
}

/// Top-level aliases of `job` subcommands.
#[derive(Debug, Subcommand)]
pub enum Alias {
    /// Run an action that a task declares
    Action(action::Args),
    /// Write an example job file
    Init(init::Args),
    /// Print the stored specification of a job
    Inspect(inspect::Args),
    /// Preview the changes that running a job would make
    Plan(plan::Args),
    /// Register a new job or update an existing one
    Run(run::Args),
    /// Start a stopped job
    Start(start::Args),
    /// Stop jobs
    Stop(stop::Args),
    /// Validate a job file
    Validate(validate::Args),
}

impl Alias {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Action(args) => action::run(args, context).await,
            Self::Init(args) => init::run(args, context).await,
            Self::Inspect(args) => inspect::run(args, context).await,
            Self::Plan(args) => plan::run(args, context).await,
            Self::Run(args) => run::run(args, context).await,
            Self::Start(args) => start::run(args, context).await,
            Self::Stop(args) => stop::run(args, context).await,
            Self::Validate(args) => validate::run(args, context).await,
        }
    }
}
