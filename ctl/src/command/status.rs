//! `status`: lists all jobs, or shows the job, allocation, node, volume or other object that an ID prefix identifies.

use nomadd_api::{ApiError, Request};
use nomadd_model::{SearchRequest, SearchResponse};

use super::{alloc, arguments, deployment, eval, job, namespace, node, plugin, volume};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::text::IdLength;

/// Arguments of `status`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// ID or prefix; without it, all jobs are listed
    id: Vec<String>,
    /// Show full IDs and timestamps
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// The object kinds that `/v1/search` covers (its "contexts"), with their headings in the output.
const KINDS: &[(&str, &str)] = &[
    ("jobs", "Jobs"),
    ("allocs", "Allocations"),
    ("nodes", "Nodes"),
    ("evals", "Evaluations"),
    ("deployment", "Deployments"),
    ("namespaces", "Namespaces"),
    ("node_pools", "Node Pools"),
    ("plugins", "Plugins"),
    ("volumes", "Volumes"),
    ("host_volumes", "Host Volumes"),
];

/// Kinds that are often named after their job. In a tie the job takes precedence.
const NAMED_AFTER_JOBS: [&str; 3] = ["plugins", "volumes", "host_volumes"];

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let Some(id) = arguments::at_most_one(&args.id, "<identifier>", "status")? else {
        return job::status::show_by_id(None, args.verbose, args.output, &context).await;
    };
    let found = search(id, &context).await?;
    match select_kind(&found, id)? {
        "jobs" => job::status::show_by_id(Some(id), args.verbose, args.output, &context).await,
        "allocs" => alloc::status::show_by_id(id, args.verbose, args.output, &context).await,
        "nodes" => node::status::show_by_id(id, args.verbose, args.output, &context).await,
        "evals" => eval::status::show_by_id(id, args.verbose, args.output, &context).await,
        "deployment" => deployment::status::show_by_id(id, args.verbose, args.output, &context).await,
        "namespaces" => namespace::show_status(id, args.output, &context).await,
        "plugins" => plugin::show_by_id(id, args.verbose, args.output, &context).await,
        "volumes" => volume::status::show_by_id(volume::Kind::Csi, id, args.verbose, args.output, &context).await,
        "host_volumes" => volume::status::show_by_id(volume::Kind::Host, id, args.verbose, args.output, &context).await,
        _ => node::pool::show_info(id, args.output, &context).await,
    }
}

/// Searches all object kinds for an ID prefix.
pub async fn search(id: &str, context: &Context) -> Result<SearchResponse, Failure> {
    let to_failure = |error: ApiError| Failure::from_api_error(&format!("querying search with id: {id:?}"), &error);
    let body = SearchRequest { context: "all".to_owned(), prefix: id.to_owned(), ..SearchRequest::default() };
    let request = Request::put("/v1/search").json(&body).map_err(to_failure)?;
    Ok(context.client.call::<SearchResponse>(request).await.map_err(to_failure)?.value)
}

/// Returns the one kind that matched. An exact ID takes precedence over prefixes.
pub fn select_kind<'a>(response: &'a SearchResponse, id: &str) -> Result<&'a str, Failure> {
    let matches_for = |kind: &str| response.matches.get(kind).and_then(Option::as_deref).unwrap_or_default();
    let matched: Vec<&(&str, &str)> = KINDS.iter().filter(|(kind, _)| !matches_for(kind).is_empty()).collect();
    let exact: Vec<_> = matched.iter().filter(|(kind, _)| matches_for(kind).iter().any(|name| name == id)).collect();
    match (matched.as_slice(), exact.as_slice()) {
        ([], _) => Err(Failure::new(format!("Unable to resolve ID: {id:?}"))),
        (_, [(kind, _)]) => Ok(kind),
        (_, [("jobs", _), other_kinds @ ..]) if other_kinds.iter().all(|(kind, _)| NAMED_AFTER_JOBS.contains(kind)) => {
            Ok("jobs")
        }
        ([(kind, _)], _) if matches_for(kind).len() == 1 => Ok(kind),
        (ambiguous, _) => {
            let mut text = format!("Multiple matches found for id {id:?}\n");
            for (kind, title) in ambiguous {
                let ids: Vec<String> = matches_for(kind)
                    .iter()
                    .map(|name| {
                        if matches!(*kind, "jobs" | "namespaces" | "node_pools" | "plugins" | "volumes") {
                            crate::text::printable(name)
                        } else {
                            IdLength::Short.format(name)
                        }
                    })
                    .collect();
                text.push_str(&format!("\n{title}:\n{}\n", ids.join(", ")));
            }
            Err(Failure::new(text.trim_end().to_owned()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn search_response(matches: &[(&str, &[&str])]) -> SearchResponse {
        let matches = matches
            .iter()
            .map(|(kind, ids)| ((*kind).to_owned(), Some(ids.iter().map(|id| (*id).to_owned()).collect())));
        SearchResponse { matches: matches.collect(), ..SearchResponse::default() }
    }

    #[test]
    fn accepts_null_for_kinds_without_matches() {
        let response = r#"{"Matches":{"allocs":["1774d041"],"jobs":null,"vars":null},"Truncations":{"jobs":false}}"#;
        let found: SearchResponse = serde_json::from_str(response).unwrap();
        assert_eq!(select_kind(&found, "1774").unwrap(), "allocs");
    }

    #[test]
    fn selects_the_only_matching_kind_and_prefers_an_exact_id() {
        assert_eq!(select_kind(&search_response(&[("jobs", &["web"]), ("allocs", &[])]), "we").unwrap(), "jobs");
        assert_eq!(select_kind(&search_response(&[("jobs", &["ab"]), ("allocs", &["ab12"])]), "ab").unwrap(), "jobs");
        assert_eq!(
            select_kind(&search_response(&[("jobs", &["ceph"]), ("plugins", &["ceph"])]), "ceph").unwrap(),
            "jobs"
        );
        assert_eq!(select_kind(&search_response(&[("volumes", &["es-0"])]), "es").unwrap(), "volumes");
        let two_kinds =
            select_kind(&search_response(&[("jobs", &["abc"]), ("nodes", &["ab12cd34-5716"])]), "ab").unwrap_err();
        assert_eq!(two_kinds.message, "Multiple matches found for id \"ab\"\n\nJobs:\nabc\n\nNodes:\nab12cd34");
        let several = select_kind(&search_response(&[("jobs", &["web-a", "web-b"])]), "web").unwrap_err();
        assert_eq!(several.message, "Multiple matches found for id \"web\"\n\nJobs:\nweb-a, web-b");
        assert!(select_kind(&search_response(&[]), "zz").is_err());
    }
}
