//! `job status`: lists jobs, or shows the status of one.

use nomadd_api::Request;
use nomadd_model::{AllocationListStub, DependencyStatus, Deployment, Evaluation, Job, JobListStub, JobSummary};
use serde_json::{Value, json};

use super::resolve::{self, ResolvedJob};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::hint;
use crate::output::{Format, OutputFlags};
use crate::show::allocations;
use crate::text;

pub mod details;
pub mod header;
#[cfg(test)]
mod tests;

/// Arguments of `job status`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix; without it, all jobs are listed
    job: Vec<String>,
    /// Include allocations of earlier jobs with the same ID
    #[arg(long)]
    all_allocs: bool,
    /// Also show the evaluations
    #[arg(long)]
    evals: bool,
    /// Show only the job's header
    #[arg(long)]
    short: bool,
    /// Show full IDs and timestamps
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// A job with the related data that its status shows.
#[derive(Debug)]
pub struct JobView {
    /// The job.
    pub job: Job,
    /// Counts of its allocations.
    pub summary: JobSummary,
    /// Its allocations, newest first.
    pub allocations: Vec<AllocationListStub>,
    /// Its evaluations, newest first.
    pub evaluations: Vec<Evaluation>,
    /// Its newest deployment.
    pub deployment: Option<Deployment>,
    /// The jobs that were launched or dispatched from it.
    pub children: Vec<JobListStub>,
    /// The state of its `depends_on` blocks, a nomadd extension that delays placement until other jobs or groups are
    /// ready.
    pub dependencies: Vec<DependencyStatus>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    match arguments::at_most_one(&args.job, "<job>", "job status")? {
        None => show_all(&args, &context).await,
        Some(prefix) => show_one(&args, prefix, &context).await,
    }
}

/// Shows the object for the top-level `status` command, which passes only an ID.
pub async fn show_by_id(prefix: Option<&str>, verbose: bool, output: OutputFlags, context: &Context) -> CommandResult {
    let args = Args { job: Vec::new(), all_allocs: false, evals: false, short: false, verbose, output };
    match prefix {
        None => show_all(&args, context).await,
        Some(prefix) => show_one(&args, prefix, context).await,
    }
}

async fn show_all(args: &Args, context: &Context) -> CommandResult {
    let to_failure = |error: &nomadd_api::ApiError| Failure::from_api_error("querying jobs", error);
    let response = context.client.call::<Value>(Request::get("/v1/jobs")).await.map_err(|error| to_failure(&error))?;
    let decode = |value: Value| serde_json::from_value::<Option<Vec<JobListStub>>>(value);
    if args.output.format == Some(Format::Name) {
        print!("{}", args.output.render(&response.value)?.unwrap_or_default());
        return Ok(0);
    }
    let jobs =
        decode(response.value).map_err(|error| to_failure(&nomadd_api::ApiError::Decode(error)))?.unwrap_or_default();
    if args.output.is_machine_readable() {
        let mut views = Vec::new();
        for job in &jobs {
            views.push(fetch_raw_view(&resolve::from_stub(&context.client, job), args.all_allocs).await?);
        }
        print!("{}", args.output.render_with_omitted_fields(&Value::from(views), |_| {})?.unwrap_or_default());
        return Ok(0);
    }
    if jobs.is_empty() {
        println!("No running jobs");
    } else {
        println!("{}", resolve::format_table(&jobs, context.client.namespace == "*"));
    }
    hint::print_web_ui_link(context, "and manage Nomad jobs", "/jobs").await;
    Ok(0)
}

async fn show_one(args: &Args, prefix: &str, context: &Context) -> CommandResult {
    let resolved = resolve::job(&context.client, prefix).await?;
    if args.output.is_machine_readable() {
        let view = fetch_raw_view(&resolved, args.all_allocs).await?;
        let value =
            if args.output.format == Some(Format::Name) { json!([{ "ID": resolved.id }]) } else { json!([view]) };
        print!("{}", args.output.render_with_omitted_fields(&value, |_| {})?.unwrap_or_default());
        return Ok(0);
    }
    let to_failure = |error: nomadd_api::ApiError| Failure::from_api_error("querying job", &error);
    let job = resolved.client.call::<Job>(Request::get(resolved.api_path(""))).await.map_err(to_failure)?.value;
    let page = hint::job_ui_path(&resolved.id, &job.namespace);
    println!("{}", header::format_header(&job, text::now()));
    if !args.short {
        let view = fetch_view(&resolved, job, args.all_allocs).await?;
        let options = details::Options { verbose: args.verbose, evaluations: args.evals || args.verbose };
        println!("\n{}", details::format_details(&view, options, context, text::now()));
    }
    hint::print_web_ui_link(context, "job details and metrics", &page).await;
    Ok(0)
}

/// Fetches the data related to a job.
async fn fetch_view(resolved: &ResolvedJob, job: Job, all_allocations: bool) -> Result<JobView, Failure> {
    let to_failure = |resource: &'static str| {
        move |error: nomadd_api::ApiError| Failure::from_api_error(&format!("querying job {resource}"), &error)
    };
    let get = |subpath: &str| Request::get(resolved.api_path(subpath));
    let summary = resolved.client.call(get("/summary")).await.map_err(to_failure("summary"))?.value;
    let mut children = Vec::new();
    if job.periodic.is_some() || header::is_parameterized(&job) {
        let prefix = format!("{}/", resolved.id);
        children = resolve::list_by_prefix(&resolved.client, &prefix).await?;
        children.retain(|child| *child.parent_id == *resolved.id);
        return Ok(JobView {
            job,
            summary,
            allocations: Vec::new(),
            evaluations: Vec::new(),
            deployment: None,
            children,
            dependencies: Vec::new(),
        });
    }
    let request = get("/allocations").query("all", if all_allocations { "true" } else { "" });
    let mut allocations: Vec<AllocationListStub> =
        resolved.client.call::<Option<_>>(request).await.map_err(to_failure("allocations"))?.value.unwrap_or_default();
    allocations::sort_newest_first(&mut allocations);
    let mut evaluations: Vec<Evaluation> = resolved
        .client
        .call::<Option<_>>(get("/evaluations"))
        .await
        .map_err(to_failure("evaluations"))?
        .value
        .unwrap_or_default();
    evaluations.sort_by_key(|evaluation| std::cmp::Reverse(evaluation.create_index));
    let deployment = resolved.client.call(get("/deployment")).await.map_err(to_failure("deployment"))?.value;
    let dependencies = match super::requests::has_dependencies(&job) {
        true => super::requests::fetch_dependencies(&resolved.client, &resolved.id).await?,
        false => Vec::new(),
    };
    Ok(JobView { job, summary, allocations, evaluations, deployment, children, dependencies })
}

/// Fetches the same data as raw JSON, for `-json` and `-t`.
async fn fetch_raw_view(resolved: &ResolvedJob, all_allocations: bool) -> Result<Value, Failure> {
    let to_failure = |error: nomadd_api::ApiError| Failure::from_api_error("querying job", &error);
    let get = |subpath: &str| Request::get(resolved.api_path(subpath));
    let all_param = if all_allocations { "true" } else { "" };
    let summary = resolved.client.call::<Value>(get("/summary")).await.map_err(to_failure)?.value;
    let result = resolved.client.call::<Value>(get("/allocations").query("all", all_param)).await;
    let mut allocations = result.map_err(to_failure)?.value;
    allocations::sort_json_newest_first(&mut allocations);
    let evaluations = resolved.client.call::<Value>(get("/evaluations")).await.map_err(to_failure)?.value;
    let deployment = resolved.client.call::<Value>(get("/deployment")).await.map_err(to_failure)?.value;
    Ok(json!({
        "Allocations": allocations,
        "Evaluations": evaluations,
        "LatestDeployment": deployment,
        "Summary": summary,
    }))
}
