//! `job start`: starts a stopped job by registering its latest version that was not stopped.

use nomadd_api::Request;
use nomadd_model::{Job, JobRegisterResponse};
use serde_json::{Value, json};

use super::{read, run};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::monitor;
use crate::text::IdLength;

/// Arguments of `job start`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::one(&args.job, "<job>", "job start")?;
    let (found, context) = read::job(prefix, &context).await?;
    let job: Job = read::get(&context, Request::get(found.path("")), "querying job").await?;
    if !job.stop {
        return Err(Failure::new(format!("Job {:?} has not been stopped", found.id)));
    }
    let mut response: Value =
        read::get(&context, Request::get(found.path("/versions")), "retrieving job versions").await?;
    let versions = response["Versions"].as_array_mut().map(std::mem::take).unwrap_or_default();
    let running = versions.into_iter().find(|version| version["Stop"] != true);
    // If no such version is retained, the stopped version is used.
    let mut wanted = match running {
        Some(version) => version,
        None => read::get(&context, Request::get(found.path("")), "querying job").await?,
    };
    let request = Request::get(found.path("/submission")).query("version", wanted["Version"].to_string());
    let submission = context.client.call::<Value>(request).await.map(|response| response.value).unwrap_or_default();
    wanted["Stop"] = json!(false);
    let body = json!({ "Job": wanted, "Submission": submission });
    let response: JobRegisterResponse = read::send(&context, Request::put("/v1/jobs"), &body, "submitting job").await?;
    run::warnings(&response.warnings, &context);
    if args.detach || response.eval_id.is_none() {
        println!("Job registration successful");
        if response.eval_id.is_some() {
            println!("Evaluation ID: {}", response.eval_id);
        }
        return Ok(0);
    }
    monitor::evaluation(&context, &response.eval_id.to_string(), IdLength::of(args.verbose)).await
}
