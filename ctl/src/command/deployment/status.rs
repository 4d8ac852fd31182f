//! `deployment status`: shows one deployment, or lists all.

use nomadd_api::{ApiError, Request};
use nomadd_model::{AllocationListStub, Deployment, DeploymentStatus};
use serde_json::Value;

use super::list;
use crate::command::{arguments, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::show::{allocations, deployment};
use crate::text::{self, IdLength};
use crate::{hint, monitor};

/// Arguments of `deployment status`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Deployment ID or prefix; without it, all deployments are listed
    deployment: Vec<String>,
    /// Monitor it until it finishes
    #[arg(long)]
    monitor: bool,
    /// Accepted for compatibility; -monitor shows every change as it happens
    #[arg(long, value_name = "DURATION", hide = true)]
    wait: Option<String>,
    /// Filter the list with an expression
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
    filter: String,
    /// Show full IDs and the allocations
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    match arguments::at_most_one(&args.deployment, "<deployment id>", "deployment status")? {
        Some(prefix) => show(prefix, args.monitor, args.verbose, args.output, &context).await,
        None => list::list_all(args.verbose, &args.filter, args.output, &context).await,
    }
}

/// Shows the object for the top-level `status` command, which passes only an ID.
pub async fn show_by_id(prefix: &str, verbose: bool, output: OutputFlags, context: &Context) -> CommandResult {
    show(prefix, false, verbose, output, context).await
}

async fn show(prefix: &str, watch: bool, verbose: bool, output: OutputFlags, context: &Context) -> CommandResult {
    let id_length = IdLength::from_verbose(verbose);
    let found = find::deployment(context, prefix, id_length).await?;
    let context = &find::with_namespace(context, &found.namespace);
    let id = found.id.to_string();
    let to_failure = |error: ApiError| Failure::from_api_error("retrieving deployment", &error);
    if output.is_machine_readable() {
        let value = context.client.call::<Value>(Request::get(format!("/v1/deployment/{id}"))).await;
        print!("{}", output.render(&value.map_err(to_failure)?.value)?.unwrap_or_default());
        return Ok(0);
    }
    if watch {
        println!("{}: Monitoring deployment {:?}", text::local_time(text::now()), id_length.format(&id));
        let outcome = monitor::follow_deployment(context, &id, id_length, "    ").await?;
        print_ui_link(&found, context).await;
        return Ok(if outcome.status == DeploymentStatus::Successful { 0 } else { 1 });
    }
    println!("{}", deployment::details(&found, id_length, context));
    if verbose {
        let request = Request::get(format!("/v1/deployment/allocations/{id}"));
        let stubs = context.client.call::<Option<Vec<AllocationListStub>>>(request).await.map_err(to_failure)?.value;
        let mut stubs = stubs.unwrap_or_default();
        if !stubs.is_empty() {
            allocations::sort_newest_first(&mut stubs);
            println!("\n{}\n{}", context.bold("Allocations"), allocations::table(&stubs, true, text::now()));
        }
    }
    print_ui_link(&found, context).await;
    Ok(0)
}

async fn print_ui_link(deployment: &Deployment, context: &Context) {
    let job_page = match &*deployment.namespace {
        "" | "default" => format!("/jobs/{}", nomadd_api::encode_path_segment(&deployment.job_id)),
        namespace => hint::job_ui_path(&deployment.job_id, namespace),
    };
    hint::print_web_ui_link(context, "all deployments for this job", &format!("{job_page}/deployments")).await;
}
