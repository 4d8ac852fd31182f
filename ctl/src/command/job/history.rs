//! `job history`: shows the retained versions of a job and the differences between them.

use nomadd_api::Request;
use nomadd_model::{Job, JobDiff, JobVersionsResponse, Time};
use serde_json::Value;

use super::requests;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::show::diff;
use crate::table::KeyValueBlock;
use crate::text;

/// Arguments of `job history`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Show the diff from the previous version
    #[arg(short = 'p')]
    show_diffs: bool,
    /// Show the full job definition of each version
    #[arg(long)]
    full: bool,
    /// Show only this version
    #[arg(long, value_name = "VERSION")]
    version: Option<u64>,
    /// Compare with the version of this tag (with -p)
    #[arg(long, value_name = "TAG", conflicts_with = "diff_version")]
    diff_tag: Option<String>,
    /// Compare with this version (with -p)
    #[arg(long, value_name = "VERSION")]
    diff_version: Option<u64>,
    #[command(flatten)]
    output: OutputFlags,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job>", "job history")?;
    if (args.diff_tag.is_some() || args.diff_version.is_some()) && !args.show_diffs {
        return Err(Failure::usage("-diff-tag and -diff-version can only be used along with -p", "job history"));
    }
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let request = Request::get(resolved.api_path("/versions"))
        .query("diffs", if args.show_diffs { "true" } else { "" })
        .query("diff_tag", args.diff_tag.clone().unwrap_or_default())
        .query("diff_version", args.diff_version.map(|version| version.to_string()).unwrap_or_default());
    let mut response: Value = requests::call(&context, request, "retrieving job versions").await?;
    let decode_failure =
        |error| Failure::from_api_error("retrieving job versions", &nomadd_api::ApiError::Decode(error));
    let decoded: JobVersionsResponse = serde_json::from_value(response.clone()).map_err(decode_failure)?;
    let is_selected = |job: &Job| args.version.is_none_or(|version| version == job.version);
    if !decoded.versions.iter().any(|job| is_selected(job)) {
        let version_suffix = args.version.map(|version| format!(" {version}")).unwrap_or_default();
        return Err(Failure::new(format!(
            "Error retrieving job versions: job {:?} has no version{version_suffix}",
            resolved.id
        )));
    }
    let raw_versions = response["Versions"].as_array_mut().map(std::mem::take).unwrap_or_default();
    if args.output.is_machine_readable() {
        let versions =
            decoded.versions.iter().zip(raw_versions).filter(|(job, _)| is_selected(job)).map(|(_, value)| value);
        let versions: Vec<Value> = versions.collect();
        let value = match (args.version, versions.as_slice()) {
            (Some(_), [only]) => only.clone(),
            _ => Value::from(versions),
        };
        print!("{}", args.output.render(&value)?.unwrap_or_default());
        return Ok(0);
    }
    let mut texts = Vec::new();
    for (index, job) in decoded.versions.iter().enumerate().filter(|(_, job)| is_selected(job)) {
        let mut text = format_version(job, decoded.diffs.get(index), &context);
        if let (true, Some(value)) = (args.full, raw_versions.get(index)) {
            let json = OutputFlags { json: true, ..OutputFlags::default() }.render(value)?.unwrap_or_default();
            text.push_str(&format!("\n{}", json.trim_end()));
        }
        texts.push(text);
    }
    println!("{}", texts.join("\n\n"));
    Ok(0)
}

fn format_version(job: &Job, job_diff: Option<&JobDiff>, context: &Context) -> String {
    let mut block = KeyValueBlock::new()
        .with("Version", job.version)
        .with("Stable", job.stable)
        .with("Submit Date", text::local_time(Time(job.submit_time)));
    if let Some(tag) = &job.version_tag {
        block.add("Tag Name", &tag.name);
        if !tag.description.is_empty() {
            block.add("Tag Description", &tag.description);
        }
    }
    let Some(job_diff) = job_diff else { return block.render() };
    // The diff is appended separately, because `KeyValueBlock` would escape its newlines and colours.
    let header = block.with("Diff", " ").render();
    format!("{} \n{}", header.trim_end(), diff::format_job_diff(job_diff, false, context))
}
