//! `var purge`: deletes a variable.

use nomadd_api::WriteOutcome;

use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// Arguments of `var purge`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The variable's path
    path: Vec<String>,
    /// Delete only if the modify index matches
    #[arg(long, value_name = "INDEX")]
    check_index: Option<u64>,
}

pub async fn run(args: Args, context: &Context) -> CommandResult {
    let path = super::checked_path(arguments::exactly_one(&args.path, "<path>", "var purge")?, context)?;
    let result = context.client.delete_variable(path, args.check_index).await;
    if let WriteOutcome::Conflict(current) =
        result.map_err(|error| Failure::from_api_error("purging variable", &error))?
    {
        return Err(super::conflict_failure(args.check_index, &current, ""));
    }
    println!("Successfully purged variable {path:?}!");
    Ok(0)
}
