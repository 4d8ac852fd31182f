//! The `var` command group: encrypted variables and their locks.

mod get;
mod init;
mod list;
mod lock;
mod purge;
mod put;
mod render;
mod spec;

use clap::Subcommand;
use nomadd_model::{Time, VariableMetadata};

use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::text;

/// The `var` subcommands.
#[derive(Debug, Subcommand)]
pub enum Var {
    /// Show a variable, or one of its items
    Get(get::Args),
    /// Write an example variable specification
    Init(init::Args),
    /// List variables, without their items
    List(list::Args),
    /// Run a command while holding a variable's lock
    Lock(lock::Args),
    /// Delete a variable permanently
    Purge(purge::Args),
    /// Create a variable or replace its items
    Put(put::Args),
}

impl Var {
    /// Runs the command.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Get(args) => get::run(args, &context).await,
            Self::Init(args) => init::run(&args),
            Self::List(args) => list::run(args, &context).await,
            Self::Lock(args) => lock::run(args, &context).await,
            Self::Purge(args) => purge::run(args, &context).await,
            Self::Put(args) => put::run(args, &context).await,
        }
    }
}

/// Normalises a variable path. The wildcard namespace is rejected, because the command acts on one variable.
fn checked_path<'a>(path: &'a str, context: &Context) -> Result<&'a str, Failure> {
    if context.namespace() == "*" {
        return Err(Failure::new("The wildcard namespace (\"*\") is not valid for this command."));
    }
    match path.trim_matches([' ', '/']) {
        "" => Err(Failure::new("A variable needs a path, such as nomad/jobs/web")),
        path => Ok(path),
    }
}

/// Explains a check-and-set conflict. `alternative_flag_text` is text such as "-force or ", which offers an alternative
/// to passing the current index.
fn conflict_failure(check_index: Option<u64>, current: &VariableMetadata, alternative_flag_text: &str) -> Failure {
    let index = current.modify_index;
    let text = match check_index {
        Some(provided_index) if index != 0 && index != provided_index => format!(
            "Your provided check-index ({provided_index}) does not match the server-side index ({index}).\n    \
             The server-side item was last updated on {}. If you are sure\n    \
             you want to perform this operation, add the {alternative_flag_text}-check-index={index} flag\n    \
             before the positional arguments.",
            text::local_time(Time(current.modify_time))
        ),
        Some(provided_index) if index == 0 && provided_index != 0 => {
            format!(
                "Your provided check-index ({provided_index}) does not match: the variable does not exist, or it is locked."
            )
        }
        _ => return Failure::new("The variable is locked; it can be changed when its holder has released the lock."),
    };
    Failure::new(format!("\nCheck-and-Set conflict\n\n    {text}\n"))
}
