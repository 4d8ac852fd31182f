//! `job status`: lists jobs, or shows the status of one.

use nomadd_api::Request;
use nomadd_model::{AllocationListStub, DependencyStatus, Deployment, Evaluation, Job, JobListStub, JobSummary};
use serde_json::{Value, json};

use super::resolve::{self, ResolvedJob};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::hint;
use crate::output::{Format, Output};
use crate::show::allocations;
use crate::text;

pub mod block;
pub mod details;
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
    output: Output,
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
    /// The state of its `depends_on` blocks.
    pub dependencies: Vec<DependencyStatus>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    match arguments::optional(&args.job, "<job>", "job status")? {
        None => show_all(&args, &context).await,
        Some(prefix) => show_one(&args, prefix, &context).await,
    }
}

/// Shows the object for the top-level `status` command, which passes only an ID.
pub async fn show_by_id(prefix: Option<&str>, verbose: bool, output: Output, context: &Context) -> CommandResult {
    let args = Args { job: Vec::new(), all_allocs: false, evals: false, short: false, verbose, output };
    match prefix {
        None => show_all(&args, context).await,
        Some(prefix) => show_one(&args, prefix, context).await,
    }
}

async fn show_all(args: &Args, context: &Context) -> CommandResult {
    let failed = |error: &nomadd_api::ApiError| Failure::request("querying jobs", error);
    let response = context.client.call::<Value>(Request::get("/v1/jobs")).await.map_err(|error| failed(&error))?;
    let read = |value: Value| serde_json::from_value::<Option<Vec<JobListStub>>>(value);
    if args.output.format == Some(Format::Name) {
        print!("{}", args.output.render(&response.value)?.unwrap_or_default());
        return Ok(0);
    }
    let jobs = read(response.value).map_err(|error| failed(&nomadd_api::ApiError::Decode(error)))?.unwrap_or_default();
    if args.output.is_raw() {
        let mut all = Vec::new();
        for job in &jobs {
            all.push(raw(&resolve::from_stub(&context.client, job), args.all_allocs).await?);
        }
        print!("{}", args.output.render_complete(&Value::from(all), |_| {})?.unwrap_or_default());
        return Ok(0);
    }
    if jobs.is_empty() {
        println!("No running jobs");
    } else {
        println!("{}", resolve::list(&jobs, context.client.namespace == "*"));
    }
    hint::web_ui(context, "and manage Nomad jobs", "/jobs").await;
    Ok(0)
}

async fn show_one(args: &Args, prefix: &str, context: &Context) -> CommandResult {
    let resolved = resolve::job(&context.client, prefix).await?;
    if args.output.is_raw() {
        let view = raw(&resolved, args.all_allocs).await?;
        let value =
            if args.output.format == Some(Format::Name) { json!([{ "ID": resolved.id }]) } else { json!([view]) };
        print!("{}", args.output.render_complete(&value, |_| {})?.unwrap_or_default());
        return Ok(0);
    }
    let failed = |error: nomadd_api::ApiError| Failure::request("querying job", &error);
    let job = resolved.client.call::<Job>(Request::get(resolved.path(""))).await.map_err(failed)?.value;
    let page = hint::job_page(&resolved.id, &job.namespace);
    println!("{}", block::job(&job, text::now()));
    if !args.short {
        let view = read(&resolved, job, args.all_allocs).await?;
        let options = details::Options { verbose: args.verbose, evaluations: args.evals || args.verbose };
        println!("\n{}", details::text(&view, options, context, text::now()));
    }
    hint::web_ui(context, "job details and metrics", &page).await;
    Ok(0)
}

/// Fetches the data related to a job.
async fn read(resolved: &ResolvedJob, job: Job, all_allocations: bool) -> Result<JobView, Failure> {
    let failed = |what: &'static str| {
        move |error: nomadd_api::ApiError| Failure::request(&format!("querying job {what}"), &error)
    };
    let get = |subpath: &str| Request::get(resolved.path(subpath));
    let summary = resolved.client.call(get("/summary")).await.map_err(failed("summary"))?.value;
    let mut children = Vec::new();
    if job.periodic.is_some() || block::is_parameterized(&job) {
        let prefix = format!("{}/", resolved.id);
        children = resolve::matches(&resolved.client, &prefix).await?;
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
        resolved.client.call::<Option<_>>(request).await.map_err(failed("allocations"))?.value.unwrap_or_default();
    allocations::newest_first(&mut allocations);
    let mut evaluations: Vec<Evaluation> = resolved
        .client
        .call::<Option<_>>(get("/evaluations"))
        .await
        .map_err(failed("evaluations"))?
        .value
        .unwrap_or_default();
    evaluations.sort_by_key(|evaluation| std::cmp::Reverse(evaluation.create_index));
    let deployment = resolved.client.call(get("/deployment")).await.map_err(failed("deployment"))?.value;
    let dependencies = match super::read::has_dependencies(&job) {
        true => super::read::dependencies(&resolved.client, &resolved.id).await?,
        false => Vec::new(),
    };
    Ok(JobView { job, summary, allocations, evaluations, deployment, children, dependencies })
}

/// Fetches the same data as raw JSON, for `-json` and `-t`.
async fn raw(resolved: &ResolvedJob, all_allocations: bool) -> Result<Value, Failure> {
    let failed = |error: nomadd_api::ApiError| Failure::request("querying job", &error);
    let get = |subpath: &str| Request::get(resolved.path(subpath));
    let all = if all_allocations { "true" } else { "" };
    let summary = resolved.client.call::<Value>(get("/summary")).await.map_err(failed)?.value;
    let result = resolved.client.call::<Value>(get("/allocations").query("all", all)).await;
    let mut allocations = result.map_err(failed)?.value;
    allocations::newest_first_json(&mut allocations);
    let evaluations = resolved.client.call::<Value>(get("/evaluations")).await.map_err(failed)?.value;
    let deployment = resolved.client.call::<Value>(get("/deployment")).await.map_err(failed)?.value;
    Ok(json!({
        "Allocations": allocations,
        "Evaluations": evaluations,
        "LatestDeployment": deployment,
        "Summary": summary,
    }))
}
