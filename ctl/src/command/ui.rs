//! `ui`: opens the web UI, at the page of a job, allocation or node if one is named.

use nomadd_api::{Address, Request, encode_path_segment};
use nomadd_model::SearchResponse;
use serde_json::Value;

use super::job::requests;
use super::{arguments, status};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::{browser, hint};

/// Arguments of `ui`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The ID of a job, allocation or node, or a prefix of it
    id: Vec<String>,
    /// Sign the browser in with your token, through a one-time token
    #[arg(long)]
    authenticate: bool,
    /// Print the URL instead of opening it
    #[arg(long)]
    show_url: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let id = arguments::at_most_one(&args.id, "<identifier>", "ui")?;
    if matches!(context.client.address, Address::Unix(_)) {
        return Err(Failure::new("A browser cannot open a Unix socket: name the agent's HTTP address with -address"));
    }
    let mut url = context.client.address.to_string();
    let mut query = Vec::new();
    if let Some(id) = id {
        url.push_str(&format!("/ui{}", page_path(id, &context).await?));
    }
    for (name, value) in [("namespace", &context.client.namespace), ("region", &context.client.region)] {
        if !value.is_empty() {
            query.push(format!("{name}={}", encode_path_segment(value)));
        }
    }
    let with_query =
        |query: &[String]| if query.is_empty() { url.clone() } else { format!("{url}?{}", query.join("&")) };
    let display_url = with_query(&query);
    if args.authenticate {
        let response: Value =
            requests::call(&context, Request::put("/v1/acl/token/onetime"), "getting a one-time token").await?;
        let secret = response["OneTimeToken"]["OneTimeSecretID"].as_str();
        query.push(format!(
            "ott={}",
            encode_path_segment(secret.ok_or_else(|| Failure::new("The agent sent no one-time token"))?)
        ));
    }
    if args.show_url {
        println!("URL for web UI: {}", with_query(&query));
        return Ok(0);
    }
    println!("Opening URL {display_url:?}{}", if args.authenticate { " with one-time token" } else { "" });
    let to_failure =
        |error| Failure::new(format!("Error opening URL: {error}\nWith -show-url the address is printed instead"));
    browser::open(&with_query(&query)).await.map(|()| 0).map_err(to_failure)
}

/// Returns the UI path for an ID or prefix. An unresolved one is treated as a job, whose page reports that it does not
/// exist.
async fn page_path(id: &str, context: &Context) -> Result<String, Failure> {
    let mut found = status::search(id, context).await.unwrap_or_else(|_| SearchResponse::default());
    let has_matches = |ids: &Option<Vec<String>>| ids.as_ref().is_some_and(|ids| !ids.is_empty());
    found.matches.retain(|kind, ids| matches!(kind.as_str(), "jobs" | "allocs" | "nodes") && has_matches(ids));
    let kind = if found.matches.is_empty() { "jobs" } else { status::select_kind(&found, id)? };
    let ids = found.matches.get(kind).and_then(Option::as_deref).unwrap_or_default();
    let id = ids.iter().find(|candidate| *candidate == id).or(ids.first()).map_or(id, String::as_str);
    Ok(match (kind, context.namespace()) {
        ("allocs", _) => format!("/allocations/{id}"),
        ("nodes", _) => format!("/clients/{id}"),
        (_, "default" | "*") => format!("/jobs/{}", encode_path_segment(id)),
        (_, namespace) => hint::job_ui_path(id, namespace),
    })
}
