//! `job dispatch`: runs a parameterized job with a payload and meta values.

use std::collections::BTreeMap;

use nomadd_api::Request;
use nomadd_model::{Bytes, JobDispatchRequest, JobDispatchResponse};

use super::{resolve, wait};
use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};
use crate::input::{self, InputError};
use crate::table::KeyValueBlock;
use crate::text::IdLength;
use crate::{hint, monitor};

/// The CLI sends payloads up to this size and leaves it to the servers to enforce their lower limit.
const MAX_INPUT_BYTES: usize = 1 << 20;

/// Arguments of `job dispatch`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID, optionally followed by the payload file (- for standard input)
    #[arg(value_name = "JOB [PAYLOAD]")]
    positionals: Vec<String>,
    /// Return immediately instead of monitoring the evaluation
    #[arg(long)]
    detach: bool,
    /// Metadata for the dispatched job; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    meta: Vec<String>,
    /// Text to insert into the dispatched job's ID, between the parent's ID and the time
    #[arg(long, value_name = "TEXT", default_value = "", hide_default_value = true)]
    id_prefix_template: String,
    /// Token that prevents the same job from being dispatched twice
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    idempotency_token: String,
    /// Override the job's priority
    #[arg(long, value_name = "PRIORITY", default_value_t = 0, hide_default_value = true)]
    priority: i64,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    /// Wait for the job to finish and exit with its result, as job run -wait does
    #[arg(long, conflicts_with = "detach")]
    wait: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let (prefix, source) = match args.positionals.as_slice() {
        [job] => (job, None),
        [job, source] => (job, Some(source.as_str())),
        _ => {
            return Err(Failure::usage(
                "This command takes one or two argument: <parameterized job> [input source]",
                "job dispatch",
            ));
        }
    };
    let mut meta = BTreeMap::new();
    for pair in &args.meta {
        let (key, value) =
            pair.split_once('=').ok_or_else(|| Failure::new(format!("Error parsing meta value: {pair}")))?;
        meta.insert(key.to_owned(), value.to_owned());
    }
    let payload = source.map(read_payload).transpose()?.unwrap_or_default();
    let resolved = resolve::parent_job(&context.client, prefix, "parameterized", |job| job.parameterized_job).await?;
    let context = Context { client: resolved.client.clone(), ..context };
    let body = JobDispatchRequest {
        id_prefix_template: args.id_prefix_template,
        job_id: resolved.id.clone(),
        meta,
        payload: Bytes(payload),
        priority: args.priority,
    };
    let to_failure =
        |error: nomadd_api::ApiError| Failure::new(format!("Failed to dispatch job: {}", format_error_chain(&error)));
    let request = Request::put(resolved.api_path("/dispatch")).query("idempotency_token", args.idempotency_token);
    let request = request.json(&body).map_err(to_failure)?;
    let response = context.client.call::<JobDispatchResponse>(request).await.map_err(to_failure)?.value;
    let id_length = IdLength::from_verbose(args.verbose);
    let mut block = KeyValueBlock::new().with("Dispatched Job ID", &response.dispatched_job_id);
    if response.eval_id.is_some() {
        block.add("Evaluation ID", id_length.format(response.eval_id));
    }
    println!("{}", block.render());
    if args.detach || (response.eval_id.is_none() && !args.wait) {
        return Ok(0);
    }
    println!();
    hint::print_web_ui_link(&context, "this job", &hint::job_ui_path(&response.dispatched_job_id, context.namespace()))
        .await;
    // A repeated idempotency token gives no evaluation, but the job of the first dispatch can still be awaited.
    let code = match response.eval_id.is_some() {
        true => monitor::follow_evaluation(&context, &response.eval_id.to_string(), id_length).await?,
        false => 0,
    };
    if args.wait && code == 0 {
        return wait::wait_for_outcome(&context, &response.dispatched_job_id, response.job_create_index).await;
    }
    Ok(code)
}

fn read_payload(source: &str) -> Result<Vec<u8>, Failure> {
    input::read_bytes(source, MAX_INPUT_BYTES).map_err(|error| match error {
        InputError::Content(_) => {
            Failure::new(format!("Error reading input data: {source}: a payload is limited to 16384 bytes"))
        }
        error => Failure::new(format!("Error reading input data: {source}: {error}")),
    })
}
