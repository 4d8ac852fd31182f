//! `job why`: explains why allocations of a job are not placed or not running, and suggests remedies.

use nomadd_api::Request;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::requests;
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::text::printable;

/// Arguments of `job why`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Job ID or prefix
    job: Vec<String>,
    #[command(flatten)]
    output: OutputFlags,
}

/// The response of `/v1/why/job/ID`.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
struct WhyResponse {
    explanations: Vec<Explanation>,
    status: String,
}

/// One way in which the job deviates from its desired state.
#[derive(Debug, Default, Deserialize, Serialize)]
#[serde(rename_all = "PascalCase", default)]
struct Explanation {
    group: String,
    summary: String,
    reasons: Vec<String>,
    suggestions: Vec<String>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.job, "<job>", "job why")?;
    let (resolved, context) = requests::resolve_job(prefix, &context).await?;
    let request = Request::get(format!("/v1/why/job/{}", nomadd_api::encode_path_segment(&resolved.id)));
    let value: Value = match context.client.call(request).await {
        Ok(response) => response.value,
        Err(error) if error.is_not_found() => {
            return Err(Failure::new("Error explaining job: the servers do not support 'job why'; it requires nomadd"));
        }
        Err(error) => return Err(Failure::from_api_error("explaining job", &error)),
    };
    if let Some(rendered) = args.output.render(&value)? {
        print!("{rendered}");
        return Ok(0);
    }
    let response: WhyResponse = serde_json::from_value(value)
        .map_err(|error| Failure::from_api_error("explaining job", &nomadd_api::ApiError::Decode(error)))?;
    println!("{}", format_explanations(&resolved.id, &response, &context));
    Ok(0)
}

fn format_explanations(id: &str, response: &WhyResponse, context: &Context) -> String {
    if response.explanations.is_empty() {
        return format!("Nothing is missing: job {id:?} is in its desired state ({}).", response.status);
    }
    let parts = response.explanations.iter().map(|explanation| {
        let title = match explanation.group.as_str() {
            "" => explanation.summary.clone(),
            group => format!("Group {group:?}: {}", explanation.summary),
        };
        let mut lines = vec![context.bold(&printable(&title))];
        lines.extend(explanation.reasons.iter().map(|reason| format!("  * {}", printable(reason))));
        if !explanation.suggestions.is_empty() {
            lines.push("  What would help:".to_owned());
            lines.extend(explanation.suggestions.iter().map(|suggestion| format!("  - {}", printable(suggestion))));
        }
        lines.join("\n")
    });
    parts.collect::<Vec<_>>().join("\n\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reasons_are_listed_per_group_and_a_healthy_job_is_reported() {
        let context = Context::new(
            &crate::context::GlobalFlags { no_color: true, ..Default::default() },
            crate::context::AgentAccess::Required,
        )
        .unwrap();
        let response: WhyResponse = serde_json::from_value(serde_json::json!({
            "Status": "pending",
            "Explanations": [{
                "Group": "g", "Summary": "1 of 1 allocations has no place",
                "Reasons": ["no node has 9000 MB of memory free"], "Suggestions": ["ask for less memory"],
            }],
        }))
        .unwrap();
        let expected = "Group \"g\": 1 of 1 allocations has no place\n  * no node has 9000 MB of memory free\n  What would help:\n  - ask for less memory";
        assert_eq!(format_explanations("web", &response, &context), expected);
        assert!(format_explanations("web", &WhyResponse::default(), &context).contains("in its desired state"));
    }
}
