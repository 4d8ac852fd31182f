//! `job inspect`: prints a job as stored, or the source file it was submitted with.

use nomadd_api::Request;
use nomadd_model::JobSubmission;
use serde_json::{Value, json};

use super::resolve;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure, suggested_command};
use crate::output::OutputFlags;

/// Arguments of `job inspect`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Show the file that the job was submitted with
    #[arg(long)]
    hcl: bool,
    /// With -hcl, also show the submitted variables
    #[arg(long, requires = "hcl")]
    with_vars: bool,
    /// Show this version of the job
    #[arg(long, value_name = "VERSION")]
    version: Option<u64>,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job>", "job inspect")?;
    let resolved = resolve::job(&context.client, prefix).await?;
    let to_failure = |error: &nomadd_api::ApiError| Failure::from_api_error("inspecting job", error);
    if args.hcl {
        let version = match args.version {
            Some(version) => version,
            None => {
                let job = resolved
                    .client
                    .call::<Value>(Request::get(resolved.api_path("")))
                    .await
                    .map_err(|error| to_failure(&error))?;
                job.value["Version"].as_u64().unwrap_or_default()
            }
        };
        let request = Request::get(resolved.api_path("/submission")).query("version", version);
        let submission: JobSubmission = resolved.client.call(request).await.map_err(|error| to_failure(&error))?.value;
        if args.with_vars {
            print!("{}", format_variables(&submission));
        }
        print!("{}", submission.source);
        return Ok(0);
    }
    let job = match args.version {
        None => {
            resolved
                .client
                .call::<Value>(Request::get(resolved.api_path("")))
                .await
                .map_err(|error| to_failure(&error))?
                .value
        }
        Some(version) => {
            let mut response: Value = resolved
                .client
                .call(Request::get(resolved.api_path("/versions")))
                .await
                .map_err(|error| to_failure(&error))?
                .value;
            let versions = response["Versions"].as_array_mut().map(std::mem::take).unwrap_or_default();
            let matching = versions.into_iter().find(|job| job["Version"] == version);
            matching.ok_or_else(|| {
                let history = suggested_command(
                    "job history",
                    &resolved.client.namespace,
                    &crate::text::shell_quote(&resolved.id),
                );
                Failure::new(format!(
                    "Error inspecting job: job {:?} has no version {version}: '{history}' lists the retained versions",
                    resolved.id
                ))
            })?
        }
    };
    // The default output is wrapped in "Job", so that it can be registered again. With a format flag it is the bare
    // job.
    let rendered = match args.output.is_machine_readable() {
        true => args.output.render(&job)?,
        false => OutputFlags { json: true, ..OutputFlags::default() }.render(&json!({ "Job": job }))?,
    };
    print!("{}", rendered.unwrap_or_default());
    Ok(0)
}

/// Formats the variables of a submission as a variable file.
fn format_variables(submission: &JobSubmission) -> String {
    let mut text = submission.variables.clone();
    for (name, value) in &submission.variable_flags {
        text.push_str(&format!("{name} = {}\n", Value::from(value.as_str())));
    }
    if text.is_empty() { text } else { format!("{}\n\n", text.trim_end()) }
}
