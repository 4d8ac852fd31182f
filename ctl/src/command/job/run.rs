//! `job run`: registers a job and monitors its evaluation.

use nomadd_api::Request;
use nomadd_model::{DeploymentStatus, JobRegisterRequest, JobRegisterResponse};
use serde_json::json;

use super::wait;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure, program_name};
use crate::hint;
use crate::jobfile::{self, JobFile};
use crate::monitor;
use crate::output::OutputFlags;
use crate::show::periodic;
use crate::text::{self, IdLength};

/// Arguments of `job run`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job file, its http:// or https:// URL, or - for standard input
    path: Vec<String>,
    #[command(flatten)]
    file: jobfile::Flags,
    /// Register only if the job's modify index matches; 0 means that the job must not exist
    #[arg(long, value_name = "INDEX")]
    check_index: Option<String>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    /// Print the JSON that would be sent, and send nothing
    #[arg(long)]
    output: bool,
    /// Override the priority of the evaluations
    #[arg(long, value_name = "PRIORITY", default_value_t = 0, hide_default_value = true)]
    eval_priority: i64,
    /// Override soft mandatory policies
    #[arg(long, hide = true)]
    policy_override: bool,
    /// Keep the current counts of existing groups
    #[arg(long)]
    preserve_counts: bool,
    /// Keep the current resources of existing tasks
    #[arg(long)]
    preserve_resources: bool,
    /// Consul namespace to set in the job
    #[arg(long, value_name = "NAMESPACE", hide = true)]
    consul_namespace: Option<String>,
    /// Wait for the job to succeed or fail, and exit with the failed task's code: 124 if it exceeded max_run_duration,
    /// 125 if it had already finished and nothing ran, 255 if the agent stopped responding and the outcome is unknown
    #[arg(long, conflicts_with = "detach")]
    wait: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let path = arguments::exactly_one(&args.path, "<path>", "job run")?;
    let mut file = jobfile::read(path, &args.file).await?;
    if let Some(namespace) = &args.consul_namespace {
        file.job.consul_namespace = Some(namespace.as_str().into());
    }
    print_file_warnings(&file.warnings);
    if args.output {
        let json = OutputFlags { json: true, ..OutputFlags::default() }.render(&json!({ "Job": file.job }))?;
        print!("{}", json.unwrap_or_default());
        return Ok(0);
    }
    let context = file.request_context(&context);
    let check_index = args.check_index.as_deref().map(parse_check_index).transpose()?;
    let response = register(&args, &file, check_index, &context).await?;
    print_server_warnings(&response.warnings, &context);
    let id_length = IdLength::from_verbose(args.verbose);
    let page = hint::job_ui_path(&file.id(), context.namespace());
    if args.detach || response.eval_id.is_none() {
        println!("Job registration successful");
        if response.eval_id.is_some() {
            println!("Evaluation ID: {}", response.eval_id);
        } else if let Some(periodic) = file.schedule() {
            println!("Approximate next launch time: {}", periodic::next_launch(&periodic, text::now()));
        }
        if args.wait {
            eprintln!("Warning: -wait has no effect: a periodic or parameterized job runs only through its children");
        }
        hint::print_web_ui_link(&context, "this job", &page).await;
        return Ok(0);
    }
    hint::print_web_ui_link(&context, "this job", &page).await;
    let result = monitor::follow_evaluation_with_result(&context, &response.eval_id.to_string(), id_length).await?;
    match (args.wait, result.deployment) {
        (false, _) => Ok(result.exit_code()),
        (true, Some(deployment)) if deployment.status != DeploymentStatus::Successful => Ok(1),
        (true, Some(_)) => Ok(0),
        (true, None) if result.has_unplaced_allocations => Ok(2),
        (true, None) => wait::wait_for_outcome(&context, &file.id(), response.eval_create_index).await,
    }
}

fn parse_check_index(text: &str) -> Result<u64, Failure> {
    let invalid = |_| Failure::new(format!("Error parsing check-index value {text:?}: a whole number is expected"));
    text.parse().map_err(invalid)
}

async fn register(
    args: &Args,
    file: &JobFile,
    check_index: Option<u64>,
    context: &Context,
) -> Result<JobRegisterResponse, Failure> {
    let body = JobRegisterRequest {
        enforce_index: check_index.is_some(),
        eval_priority: args.eval_priority,
        job: Some(file.job.clone()),
        job_modify_index: check_index.unwrap_or_default(),
        policy_override: args.policy_override,
        preserve_counts: args.preserve_counts,
        preserve_resources: args.preserve_resources,
        submission: file.submission.clone(),
        ..JobRegisterRequest::default()
    };
    let request =
        Request::put("/v1/jobs").json(&body).map_err(|error| Failure::from_api_error("submitting job", &error))?;
    match context.client.call(request).await {
        Ok(response) => Ok(response.value),
        Err(error) => {
            // The API has no status code for a failed index check.
            let text = error.reason();
            match text.find("Enforcing job modify index") {
                Some(start) => {
                    let advice = format!("Run '{} job plan' again to get the current index", program_name());
                    Err(Failure::new(format!("{}\nJob not updated\n{advice}", &text[start..])))
                }
                None => Err(file.submit_failure("submitting job", &error)),
            }
        }
    }
}

/// Prints the parser's warnings to standard error, so that standard output has only the servers' response.
pub fn print_file_warnings(warnings: &[String]) {
    for warning in warnings {
        eprintln!("Warning: {}", text::printable_lines(warning));
    }
}

/// Prints the servers' warnings.
pub fn print_server_warnings(warnings: &str, context: &Context) {
    if !warnings.is_empty() {
        println!(
            "{}\n",
            context.with_ansi_style("1;33", &format!("Job Warnings:\n{}", text::printable_lines(warnings.trim_end())))
        );
    }
}
