//! `job deployments`: lists the deployments of a job, or shows the latest.

use nomadd_api::Request;
use nomadd_model::Deployment;
use serde_json::Value;

use super::requests;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::show::deployment;
use crate::text::IdLength;

/// Arguments of `job deployments`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Include deployments of earlier jobs with the same ID
    #[arg(long)]
    all: bool,
    /// Show only the latest deployment, with its groups
    #[arg(long)]
    latest: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job>", "job deployments")?;
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let id_length = IdLength::from_verbose(args.verbose);
    let subpath = if args.latest { "/deployment" } else { "/deployments" };
    let request = Request::get(resolved.api_path(subpath)).query("all", if args.all { "true" } else { "" });
    let value: Value = requests::call(&context, request, "retrieving deployments").await?;
    if let Some(rendered) = args.output.render(&value)? {
        print!("{rendered}");
        return Ok(0);
    }
    let decode_failure =
        |error| Failure::from_api_error("retrieving deployments", &nomadd_api::ApiError::Decode(error));
    if args.latest {
        let newest: Option<Deployment> = serde_json::from_value(value).map_err(decode_failure)?;
        match newest {
            Some(newest) => println!("{}", deployment::details(&newest, id_length, &context)),
            None => println!("No deployment found"),
        }
        return Ok(0);
    }
    let list: Option<Vec<Deployment>> = serde_json::from_value(value).map_err(decode_failure)?;
    let mut list = list.unwrap_or_default();
    list.sort_by_key(|deployment| std::cmp::Reverse(deployment.create_index));
    println!("{}", deployment::table(&list, id_length));
    Ok(0)
}
