//! `eval delete`: deletes evaluations by ID or filter expression.

use nomadd_api::{ApiError, Request};
use nomadd_model::{EvalCountResponse, EvalDeleteRequest, EvalDeleteResponse};

use crate::command::{confirm, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::text::IdLength;

/// Arguments of `eval delete`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Evaluation ID or prefix
    evaluation: Vec<String>,
    /// Delete all evaluations that match this expression
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
    filter: String,
    /// Skip the confirmation prompt
    #[arg(long, short = 'y')]
    yes: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let request = match (args.evaluation.as_slice(), args.filter.as_str()) {
        ([prefix], "") => {
            let found = find::evaluation(&context, prefix, IdLength::Short).await?;
            EvalDeleteRequest { eval_ids: vec![found.id.to_string()], ..EvalDeleteRequest::default() }
        }
        ([], filter) if !filter.is_empty() => {
            let request = Request::get("/v1/evaluations/count").query("filter", filter);
            let count = context.client.call::<EvalCountResponse>(request).await;
            let count = count.map_err(|error| Failure::from_api_error("listing evaluations", &error))?.value.count;
            if count == 0 {
                return Err(Failure::new("failed to find any evals that matched filter criteria"));
            }
            if !args.yes && !confirm::prompt(&format!("Are you sure you want to delete {count} evals?"))? {
                println!("Cancelling eval deletion");
                return Ok(0);
            }
            EvalDeleteRequest { filter: filter.to_owned(), ..EvalDeleteRequest::default() }
        }
        _ => {
            let message = "This command takes either one argument or a filter: <evaluation> or -filter <expression>";
            return Err(Failure::usage(message, "eval delete"));
        }
    };
    let to_failure = |error: ApiError| Failure::from_api_error("deleting evaluations", &error);
    let delete_request = Request::delete("/v1/evaluations").json(&request).map_err(to_failure)?;
    let response = context.client.call::<Option<EvalDeleteResponse>>(delete_request).await.map_err(to_failure)?.value;
    let count = response.map(|response| response.count).filter(|count| *count > 0);
    let count = count.unwrap_or_else(|| i64::try_from(request.eval_ids.len()).unwrap_or_default());
    println!("Successfully deleted {count} {}", if count == 1 { "evaluation" } else { "evaluations" });
    Ok(0)
}
