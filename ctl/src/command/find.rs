//! Resolves an ID prefix to one allocation, node, evaluation, deployment or scaling policy.
//!
//! An ambiguous prefix is an error that lists the matches.

use nomadd_api::{Client, Request};
use nomadd_model::{AllocationListStub, Deployment, Evaluation, NodeListStub, ScalingPolicyListStub};
use serde::de::DeserializeOwned;

use crate::context::Context;
use crate::failure::Failure;
use crate::show::{allocations, deployment};
use crate::text::{self, IdLength};

/// Returns a context for another namespace. An empty name keeps the current one.
pub fn with_namespace(context: &Context, namespace: &str) -> Context {
    let mut context = context.clone();
    if !namespace.is_empty() {
        context.client.namespace = namespace.to_owned();
    }
    context
}

/// Resolves an allocation ID prefix.
pub async fn allocation(context: &Context, prefix: &str, id_length: IdLength) -> Result<AllocationListStub, Failure> {
    let id_of = |found: &AllocationListStub| found.id.to_string();
    let found = list_by_prefix(&context.client, "/v1/allocations", prefix, id_of, "querying allocation").await?;
    let verbose = id_length == IdLength::Full;
    only_match(
        found,
        || format!("No allocation(s) with prefix or id {prefix:?} found"),
        |matches| {
            format!("Prefix matched multiple allocations\n\n{}", allocations::table(matches, verbose, text::now()))
        },
    )
}

/// Resolves a node ID prefix. `action` names the operation in the error for a failed request, and `id_label` names the
/// prefix in the error for no match.
pub async fn node(
    context: &Context,
    prefix: &str,
    id_length: IdLength,
    action: &str,
    id_label: &str,
) -> Result<NodeListStub, Failure> {
    let id_of = |found: &NodeListStub| found.id.to_string();
    let found = list_by_prefix(&context.client, "/v1/nodes", prefix, id_of, action).await?;
    only_match(
        found,
        || format!("No node(s) with {id_label} {prefix:?} found"),
        |matches| {
            format!(
                "Prefix matched multiple nodes\n\n{}",
                super::node::list::format_table(matches, id_length, Default::default())
            )
        },
    )
}

/// Returns the ID of the agent's own node.
pub async fn local_node_id(context: &Context) -> Result<String, Failure> {
    let result = context.client.call::<serde_json::Value>(Request::get("/v1/agent/self")).await;
    let response = result.map_err(|error| Failure::from_api_error("querying agent info", &error))?.value;
    match response["stats"]["client"]["node_id"].as_str() {
        Some(id) if !id.is_empty() => Ok(id.to_owned()),
        _ => Err(Failure::new("Nomad not running in client mode")),
    }
}

/// Resolves an evaluation ID prefix.
pub async fn evaluation(context: &Context, prefix: &str, id_length: IdLength) -> Result<Evaluation, Failure> {
    let id_of = |found: &Evaluation| found.id.to_string();
    let found = list_by_prefix(&context.client, "/v1/evaluations", prefix, id_of, "querying evaluation").await?;
    only_match(
        found,
        || format!("No evaluation(s) with prefix or id {prefix:?} found"),
        |matches| {
            format!("Prefix matched multiple evaluations\n\n{}", super::eval::list::format_table(matches, id_length))
        },
    )
}

/// Resolves a deployment ID prefix.
pub async fn deployment(context: &Context, prefix: &str, id_length: IdLength) -> Result<Deployment, Failure> {
    let id_of = |found: &Deployment| found.id.to_string();
    let found = list_by_prefix(&context.client, "/v1/deployments", prefix, id_of, "retrieving deployment").await?;
    let no_match_message = || format!("Error retrieving deployment: Deployment ID {prefix:?} matched no deployments");
    only_match(found, no_match_message, |matches| {
        format!(
            "Error retrieving deployment: ambiguous deployment ID {prefix:?}\n\n{}",
            deployment::table(matches, id_length)
        )
    })
}

/// Resolves a scaling policy ID prefix.
pub async fn scaling_policy(
    context: &Context,
    prefix: &str,
    id_length: IdLength,
) -> Result<ScalingPolicyListStub, Failure> {
    let id_of = |found: &ScalingPolicyListStub| found.id.to_string();
    let found =
        list_by_prefix(&context.client, "/v1/scaling/policies", prefix, id_of, "querying scaling policy").await?;
    only_match(
        found,
        || format!("No scaling policies with prefix or id {prefix:?} found"),
        |matches| {
            format!("Prefix matched multiple scaling policies\n\n{}", super::scaling::format_table(matches, id_length))
        },
    )
}

/// Returns the exact match if there is one, and otherwise the only match.
pub fn exact_or_only<T>(
    mut found: Vec<T>,
    is_exact: impl Fn(&T) -> bool,
    no_match_message: impl FnOnce() -> String,
    ambiguous_message: impl FnOnce(&[T]) -> String,
) -> Result<T, Failure> {
    if found.iter().any(&is_exact) {
        found.retain(is_exact);
    }
    only_match(found, no_match_message, ambiguous_message)
}

fn only_match<T>(
    found: Vec<T>,
    no_match_message: impl FnOnce() -> String,
    ambiguous_message: impl FnOnce(&[T]) -> String,
) -> Result<T, Failure> {
    if found.len() > 1 {
        return Err(Failure::new(ambiguous_message(&found)));
    }
    found.into_iter().next().ok_or_else(|| Failure::new(no_match_message()))
}

async fn list_by_prefix<T: DeserializeOwned>(
    client: &Client,
    path: &str,
    prefix: &str,
    id_of: impl Fn(&T) -> String,
    action: &str,
) -> Result<Vec<T>, Failure> {
    if prefix.chars().count() < 2 {
        return Err(Failure::new("Identifier must contain at least two characters."));
    }
    let request = Request::get(path).query("prefix", even_length_prefix(prefix));
    let response =
        client.call::<Option<Vec<T>>>(request).await.map_err(|error| Failure::from_api_error(action, &error))?;
    let lowercase_prefix = prefix.to_lowercase();
    Ok(response
        .value
        .unwrap_or_default()
        .into_iter()
        .filter(|item| id_of(item).starts_with(&lowercase_prefix))
        .collect())
}

/// Drops the last digit of an odd-length prefix, because servers match IDs by whole bytes.
fn even_length_prefix(prefix: &str) -> &str {
    let digits = prefix.chars().filter(|c| *c != '-').count();
    match prefix.char_indices().next_back() {
        Some((index, last)) if digits % 2 == 1 && last != '-' => &prefix[..index],
        _ => prefix.trim_end_matches('-'),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ambiguous_prefix_fails_and_lists_the_matches() {
        let resolve = |ids: &[&str]| {
            only_match(
                ids.iter().map(|id| (*id).to_owned()).collect(),
                || "none".to_owned(),
                |ambiguous| ambiguous.join(" "),
            )
        };
        assert_eq!(resolve(&["6a31"]).unwrap(), "6a31");
        assert_eq!(resolve(&[]).unwrap_err().message, "none");
        let ambiguous = resolve(&["6a12", "6a31"]).unwrap_err();
        assert_eq!((ambiguous.code, ambiguous.message.as_str()), (1, "6a12 6a31"));
    }

    #[test]
    fn an_odd_length_prefix_is_sent_without_its_last_digit() {
        for (prefix, expected) in
            [("6a", "6a"), ("6a3", "6a"), ("de10d033-0", "de10d033-"), ("de10d033-", "de10d033"), ("zzz", "zz")]
        {
            assert_eq!(even_length_prefix(prefix), expected);
        }
    }
}
