//! `job inspect`: prints a job as stored, or the source file it was submitted with.

use nomadd_api::Request;
use nomadd_model::JobSubmission;
use serde_json::{Value, json};

use super::resolve;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure, command};
use crate::output::Output;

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
    output: Output,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::one(&args.job, "<job>", "job inspect")?;
    let found = resolve::job(&context.client, prefix).await?;
    let read = |error: &nomadd_api::ApiError| Failure::request("inspecting job", error);
    if args.hcl {
        let version = match args.version {
            Some(version) => version,
            None => {
                let job =
                    found.client.call::<Value>(Request::get(found.path(""))).await.map_err(|error| read(&error))?;
                job.value["Version"].as_u64().unwrap_or_default()
            }
        };
        let request = Request::get(found.path("/submission")).query("version", version);
        let submission: JobSubmission = found.client.call(request).await.map_err(|error| read(&error))?.value;
        if args.with_vars {
            print!("{}", variables(&submission));
        }
        print!("{}", submission.source);
        return Ok(0);
    }
    let job = match args.version {
        None => found.client.call::<Value>(Request::get(found.path(""))).await.map_err(|error| read(&error))?.value,
        Some(version) => {
            let mut response: Value =
                found.client.call(Request::get(found.path("/versions"))).await.map_err(|error| read(&error))?.value;
            let versions = response["Versions"].as_array_mut().map(std::mem::take).unwrap_or_default();
            let wanted = versions.into_iter().find(|job| job["Version"] == version);
            wanted.ok_or_else(|| {
                let history = command("job history", &found.client.namespace, &crate::text::shell_word(&found.id));
                Failure::new(format!(
                    "Error inspecting job: job {:?} has no version {version}: '{history}' lists the retained versions",
                    found.id
                ))
            })?
        }
    };
    // The default output is wrapped in "Job", so that it can be registered again. With a format flag it is the bare
    // job.
    let shown = match args.output.is_raw() {
        true => args.output.render(&job)?,
        false => Output { json: true, ..Output::default() }.render(&json!({ "Job": job }))?,
    };
    print!("{}", shown.unwrap_or_default());
    Ok(0)
}

/// Formats the variables of a submission as a variable file.
fn variables(submission: &JobSubmission) -> String {
    let mut text = submission.variables.clone();
    for (name, value) in &submission.variable_flags {
        text.push_str(&format!("{name} = {}\n", Value::from(value.as_str())));
    }
    if text.is_empty() { text } else { format!("{}\n\n", text.trim_end()) }
}
