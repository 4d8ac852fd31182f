//! `deployment list`: lists deployments, newest first.

use nomadd_api::{ApiError, Request};
use serde_json::Value;

use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::show::deployment;
use crate::text::IdLength;

/// Arguments of `deployment list`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Filter the results with an expression
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
    filter: String,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    list(&args, &context).await
}

/// Lists all deployments, for `deployment status` without an ID.
pub async fn list_all(verbose: bool, filter: &str, output: OutputFlags, context: &Context) -> CommandResult {
    list(&Args { filter: filter.to_owned(), verbose, output }, context).await
}

async fn list(args: &Args, context: &Context) -> CommandResult {
    let to_failure = |error: ApiError| Failure::from_api_error("retrieving deployments", &error);
    let request = Request::get("/v1/deployments").query("reverse", "true").query("filter", &args.filter);
    let value = context.client.call::<Value>(request).await.map_err(to_failure)?.value;
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let deployments: Option<Vec<_>> =
        serde_json::from_value(value).map_err(|error| to_failure(ApiError::Decode(error)))?;
    println!("{}", deployment::table(&deployments.unwrap_or_default(), IdLength::from_verbose(args.verbose)));
    Ok(0)
}
