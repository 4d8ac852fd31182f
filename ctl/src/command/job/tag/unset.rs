//! `job tag unset`: removes a tag from a job version.

use nomadd_api::Request;
use serde_json::Value;

use super::super::requests;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// Arguments of `job tag unset`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Tag name
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job>", "job tag unset")?;
    let Some(name) = args.name.as_deref().filter(|name| !name.is_empty()) else {
        return Err(Failure::usage("A version tag name must be specified using the -name flag", "job tag unset"));
    };
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let request =
        Request::delete(resolved.api_path(&format!("/versions/{}/tag", nomadd_api::encode_path_segment(name))));
    let _: Value = requests::call(&context, request, "untagging job version").await?;
    println!("Tag {name:?} removed from job {:?}", resolved.id);
    Ok(0)
}
