//! `job history`: shows the retained versions of a job and the differences between them.

use nomadd_api::Request;
use nomadd_model::{Job, JobDiff, JobVersionsResponse, Time};
use serde_json::Value;

use super::read;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::Output;
use crate::show::diff;
use crate::table::Block;
use crate::text;

/// Arguments of `job history`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    /// Show the diff from the previous version
    #[arg(short = 'p')]
    differences: bool,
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
    output: Output,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::one(&args.job, "<job>", "job history")?;
    if (args.diff_tag.is_some() || args.diff_version.is_some()) && !args.differences {
        return Err(Failure::usage("-diff-tag and -diff-version can only be used along with -p", "job history"));
    }
    let (resolved, context) = read::job(prefix, &context).await?;
    let request = Request::get(resolved.path("/versions"))
        .query("diffs", if args.differences { "true" } else { "" })
        .query("diff_tag", args.diff_tag.clone().unwrap_or_default())
        .query("diff_version", args.diff_version.map(|version| version.to_string()).unwrap_or_default());
    let mut response: Value = read::get(&context, request, "retrieving job versions").await?;
    let decode_failure = |error| Failure::request("retrieving job versions", &nomadd_api::ApiError::Decode(error));
    let read: JobVersionsResponse = serde_json::from_value(response.clone()).map_err(decode_failure)?;
    let is_selected = |job: &Job| args.version.is_none_or(|version| version == job.version);
    if !read.versions.iter().any(|job| is_selected(job)) {
        let which = args.version.map(|version| format!(" {version}")).unwrap_or_default();
        return Err(Failure::new(format!(
            "Error retrieving job versions: job {:?} has no version{which}",
            resolved.id
        )));
    }
    let raw_versions = response["Versions"].as_array_mut().map(std::mem::take).unwrap_or_default();
    if args.output.is_raw() {
        let versions =
            read.versions.iter().zip(raw_versions).filter(|(job, _)| is_selected(job)).map(|(_, value)| value);
        let versions: Vec<Value> = versions.collect();
        let value = match (args.version, versions.as_slice()) {
            (Some(_), [only]) => only.clone(),
            _ => Value::from(versions),
        };
        print!("{}", args.output.render(&value)?.unwrap_or_default());
        return Ok(0);
    }
    let mut texts = Vec::new();
    for (index, job) in read.versions.iter().enumerate().filter(|(_, job)| is_selected(job)) {
        let mut text = version(job, read.diffs.get(index), &context);
        if let (true, Some(value)) = (args.full, raw_versions.get(index)) {
            let json = Output { json: true, ..Output::default() }.render(value)?.unwrap_or_default();
            text.push_str(&format!("\n{}", json.trim_end()));
        }
        texts.push(text);
    }
    println!("{}", texts.join("\n\n"));
    Ok(0)
}

fn version(job: &Job, difference: Option<&JobDiff>, context: &Context) -> String {
    let mut block = Block::new()
        .with("Version", job.version)
        .with("Stable", job.stable)
        .with("Submit Date", text::local(Time(job.submit_time)));
    if let Some(tag) = &job.version_tag {
        block.put("Tag Name", &tag.name);
        if !tag.description.is_empty() {
            block.put("Tag Description", &tag.description);
        }
    }
    let Some(difference) = difference else { return block.text() };
    // The diff is appended separately, because a block value would escape its newlines and colours.
    let head = block.with("Diff", " ").text();
    format!("{} \n{}", head.trim_end(), diff::job(difference, false, context))
}
