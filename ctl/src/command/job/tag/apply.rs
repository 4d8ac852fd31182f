//! `job tag apply`: tags a version of a job.

use nomadd_api::Request;
use nomadd_model::{Job, TagVersionRequest};
use serde_json::Value;

use super::super::requests;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// Arguments of `job tag apply`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Tag name
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Description of the tagged version
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    description: String,
    /// The version [default: the newest]
    #[arg(long, value_name = "VERSION")]
    version: Option<u64>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job>", "job tag apply")?;
    let Some(name) = args.name.as_deref().filter(|name| !name.is_empty()) else {
        return Err(Failure::usage("A version tag name must be specified using the -name flag", "job tag apply"));
    };
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let version = match args.version {
        Some(version) => version,
        None => requests::call::<Job>(&context, Request::get(resolved.api_path("")), "querying job").await?.version,
    };
    let body = TagVersionRequest { description: args.description, version, ..TagVersionRequest::default() };
    let request = Request::put(resolved.api_path(&format!("/versions/{}/tag", nomadd_api::encode_path_segment(name))));
    let _: Value = requests::call_with_body(&context, request, &body, "tagging job version").await?;
    println!("Job version {version} tagged with name {name:?}");
    Ok(0)
}
