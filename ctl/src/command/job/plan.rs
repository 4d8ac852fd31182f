//! `job plan`: previews the changes that running a job would make.

use nomadd_api::Request;
use nomadd_model::{DependencyState, JobPlanRequest, JobPlanResponse, Time};
use serde_json::Value;

use super::run::{print_file_warnings, print_server_warnings};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure, program_name};
use crate::jobfile::{self, JobFile};
use crate::output::{Format, OutputFlags};
use crate::show::{dependencies, diff, placement};
use crate::table::Table;
use crate::text;

/// Arguments of `job plan`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job file, its http:// or https:// URL, or - for standard input
    path: Vec<String>,
    #[command(flatten)]
    file: jobfile::Flags,
    /// Show the diff from the registered job
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "true", action = clap::ArgAction::Set)]
    diff: bool,
    /// Override soft mandatory policies
    #[arg(long, hide = true)]
    policy_override: bool,
    /// Keep the current counts of existing groups
    #[arg(long)]
    preserve_counts: bool,
    /// Keep the current resources of existing tasks
    #[arg(long)]
    preserve_resources: bool,
    /// Also show the contents of added and deleted blocks
    #[arg(long)]
    verbose: bool,
    /// Print the plan as JSON
    #[arg(long)]
    json_output: bool,
    /// Format the plan with a Go template
    #[arg(short = 't', value_name = "TEMPLATE")]
    template: Option<String>,
    /// Print the plan as json, yaml, table or name
    #[arg(short = 'o', long = "output-format", value_name = "FORMAT")]
    format: Option<Format>,
}

/// The exit code for an error.
const EXIT_ERROR: u8 = 255;

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    plan(args, context).await.map_err(|failure| Failure { code: EXIT_ERROR, ..failure })
}

async fn plan(args: Args, context: Context) -> CommandResult {
    let path = arguments::exactly_one(&args.path, "<path>", "job plan")?;
    let file = jobfile::read(path, &args.file).await?;
    let mut run_arguments = equivalent_run_arguments(&args.file, &context, &jobfile::redact_url(path));
    for (is_set, flag) in
        [(args.preserve_resources, "-preserve-resources "), (args.preserve_counts, "-preserve-counts ")]
    {
        if is_set {
            run_arguments.insert_str(0, flag);
        }
    }
    let context = file.request_context(&context);
    print_file_warnings(&file.warnings);
    let body = JobPlanRequest {
        // The exit code depends on the diff, even if it is not shown.
        diff: true,
        job: Some(file.job.clone()),
        policy_override: args.policy_override,
        preserve_counts: args.preserve_counts,
        preserve_resources: args.preserve_resources,
        ..JobPlanRequest::default()
    };
    let to_failure = |error: &nomadd_api::ApiError| file.submit_failure("during plan", error);
    let request = Request::put(format!("/v1/job/{}/plan", nomadd_api::encode_path_segment(&file.id())));
    let request = request.json(&body).map_err(|error| to_failure(&error))?;
    let value = context.client.call::<Value>(request).await.map_err(|error| to_failure(&error))?.value;
    let response: JobPlanResponse =
        serde_json::from_value(value.clone()).map_err(|error| to_failure(&nomadd_api::ApiError::Decode(error)))?;
    let output = OutputFlags { json: args.json_output, template: args.template.clone(), format: args.format };
    if let Some(rendered) = output.render(&value)? {
        print!("{rendered}");
        return Ok(exit_code(&response));
    }
    print_plan(&args, &file, &response, &run_arguments, &context);
    Ok(exit_code(&response))
}

fn print_plan(args: &Args, file: &JobFile, response: &JobPlanResponse, run_arguments: &str, context: &Context) {
    if let (true, Some(job_diff)) = (args.diff, &response.diff) {
        println!("{}\n", diff::format_job_diff(job_diff, args.verbose, context));
    }
    println!("{}", context.bold("Scheduler dry-run:"));
    println!("{}\n", format_dry_run(file, response, context, text::now()));
    print_server_warnings(&response.warnings, context);
    print_preemptions(response, context);
    println!("{}", context.bold(&format!("Job Modify Index: {}", response.job_modify_index)));
    println!("{}", submit_instructions(response.job_modify_index, run_arguments));
}

/// Formats the result of the scheduler's dry run.
fn format_dry_run(file: &JobFile, response: &JobPlanResponse, context: &Context, now: Time) -> String {
    let mut lines = Vec::new();
    let unmet = dependencies::unmet_messages(&response.dependencies);
    lines.extend(unmet.iter().map(|message| context.with_ansi_style("33", &format!("- {message}"))));
    if response.failed_tg_allocs.is_empty() {
        let subject = if unmet.is_empty() { "All tasks" } else { "All tasks that do not wait" };
        lines.push(context.with_ansi_style("1;32", &format!("- {subject} successfully allocated.")));
    } else {
        let is_system = file.job.kind.as_deref().is_some_and(|kind| matches!(kind, "system" | "sysbatch"));
        let unplaced = if is_system { "allocations on all nodes" } else { "all allocations" };
        lines.push(context.with_ansi_style("1;33", &format!("- WARNING: Failed to place {unplaced}.")));
        for (index, (group, metric)) in response.failed_tg_allocs.iter().enumerate() {
            if index > 0 {
                lines.push(String::new());
            }
            lines.push(context.with_ansi_style("33", &format!("  {}", placement::summary_line(group, metric))));
            lines.extend(
                placement::failure_reasons(metric, "    ").iter().map(|line| context.with_ansi_style("33", line)),
            );
        }
    }
    let next_launch = response.next_periodic_launch;
    if next_launch.0 != 0 && !file.is_parameterized() {
        lines.push(context.with_ansi_style(
            "32",
            &format!(
                "- If submitted now, next periodic launch would be at {} ({} from now).",
                text::utc_time(next_launch),
                text::whole_seconds(next_launch.since(now))
            ),
        ));
    }
    lines.join("\n")
}

fn print_preemptions(response: &JobPlanResponse, context: &Context) {
    let preempted = response.annotations.as_ref().map(|annotations| annotations.preempted_allocs.as_slice());
    let Some(preempted @ [_, ..]) = preempted else { return };
    println!("{}\n", context.with_ansi_style("1;33", "Preemptions:"));
    let mut table = Table::new(&["Alloc ID", "Job ID", "Task Group"]);
    for allocation in preempted {
        table.add_row([allocation.id.to_string(), allocation.job_id.to_string(), allocation.task_group.to_string()]);
    }
    println!("{}\n", table.render());
}

/// Returns the arguments that make `job run` read the same job and use the same region and namespace. `cli_context`
/// excludes what the job file sets, which needs no flag.
fn equivalent_run_arguments(file: &jobfile::Flags, cli_context: &Context, path: &str) -> String {
    let mut flags = String::new();
    if file.json {
        flags.push_str("-json ");
    }
    if file.hcl1 {
        flags.push_str("-hcl1 ");
    }
    if !file.hcl2_strict {
        flags.push_str("-hcl2-strict=false ");
    }
    for variable in &file.variables {
        flags.push_str(&format!("-var={variable:?} "));
    }
    for path in &file.variable_files {
        flags.push_str(&format!("-var-file={path:?} "));
    }
    if cli_context.namespace() != "default" {
        flags.push_str(&format!("-namespace={:?} ", cli_context.namespace()));
    }
    if !cli_context.client.region.is_empty() {
        flags.push_str(&format!("-region={:?} ", cli_context.client.region));
    }
    flags + path
}

fn submit_instructions(index: u64, arguments: &str) -> String {
    format!(
        "To submit the job with version verification run:\n\n\
         {} job run -check-index {index} {arguments}\n\n\
         When running the job with the check-index flag, the job will only be run if the\n\
         job modify index given matches the server-side version. If the index has\n\
         changed, another user has modified the job and the plan's results are\n\
         potentially invalid.",
        program_name()
    )
}

/// Returns 1 if the job differs and allocations would be created or stopped, including unplaceable ones, and 0
/// otherwise.
fn exit_code(response: &JobPlanResponse) -> u8 {
    let differs = response.diff.as_ref().is_none_or(|job_diff| job_diff.kind != "None");
    let mut updates = response.annotations.iter().flat_map(|annotations| annotations.desired_tg_updates.values());
    let has_changes = updates
        .any(|update| update.place + update.stop + update.migrate + update.destructive_update + update.canary > 0);
    // Groups that wait for a dependency (`depends_on`, a nomadd extension) will be placed later.
    let is_waiting = response.dependencies.iter().any(|dependency| dependency.state == DependencyState::Waiting);
    u8::from(differs && (has_changes || is_waiting))
}

#[cfg(test)]
mod tests;
