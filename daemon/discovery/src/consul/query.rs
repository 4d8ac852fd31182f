//! The query parameters of Consul's endpoints.

use std::time::Duration;

use nomadd_filter::Filter;
use serde::Serialize;

use super::ApiError;
use crate::catalog::BlockingQuery;

const DEFAULT_WAIT: Duration = Duration::from_secs(300);
const MAX_WAIT: Duration = Duration::from_secs(600);

/// The parameters that affect a response. Consistency modes do not: the catalog comes from the agent's cache, and
/// key-value entries from a server. There is no `Debug`, because of the token.
#[derive(Default)]
pub struct Query {
    pub blocking: Option<BlockingQuery>,
    pub datacenter: Option<String>,
    pub filter: Option<Filter>,
    pub near: Option<String>,
    pub node_meta: Vec<(String, String)>,
    pub passing: bool,
    pub tags: Vec<String>,
    pub token: String,
    pub recurse: bool,
    pub keys: bool,
    pub raw: bool,
    pub separator: String,
    pub flags: u64,
    pub cas: Option<u64>,
    /// Whether the request acquires or releases a lock, which needs a Consul session.
    pub uses_session: bool,
}

impl Query {
    pub(super) fn parse(text: &str) -> Result<Self, ApiError> {
        let (mut query, mut index, mut wait) = (Self::default(), 0, DEFAULT_WAIT);
        for pair in text.split('&') {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let value = percent_encoding::percent_decode_str(&value.replace('+', " ")).decode_utf8_lossy().into_owned();
            let invalid = |expected: &str| ApiError::BadRequest(format!("{name} must be {expected}, not {value:?}"));
            match name {
                "passing" => {
                    query.passing = match value.to_ascii_lowercase().as_str() {
                        "" | "1" | "t" | "true" => true,
                        "0" | "f" | "false" => false,
                        _ => return Err(invalid("true or false")),
                    };
                }
                "recurse" => query.recurse = true,
                "keys" => query.keys = true,
                "raw" => query.raw = true,
                "acquire" | "release" => query.uses_session = true,
                // An empty index must not turn a conditional write into an unconditional one.
                "cas" => query.cas = Some(value.parse().map_err(|_| invalid("a whole number"))?),
                _ if value.is_empty() => {}
                "flags" => query.flags = value.parse().map_err(|_| invalid("a whole number"))?,
                "separator" => query.separator = value,
                "token" => query.token = value,
                "index" => index = value.parse().map_err(|_| invalid("a whole number"))?,
                "wait" => {
                    let requested =
                        nomadd_model::Duration::parse(&value).map_err(|_| invalid("a duration such as 60s"))?;
                    wait = if requested.0 > 0 { requested.to_std().min(MAX_WAIT) } else { DEFAULT_WAIT };
                }
                "dc" => query.datacenter = Some(value),
                "near" => query.near = Some(value),
                "tag" => query.tags.push(value),
                "node-meta" => {
                    let (key, value) = value.split_once(':').unwrap_or((&value, ""));
                    query.node_meta.push((key.to_owned(), value.to_owned()));
                }
                "ns" | "partition" if matches!(value.as_str(), "default" | "*") => {}
                "filter" => query.filter = Some(Filter::parse(&value).map_err(filter_error)?),
                "ns" | "partition" | "peer" | "sameness-group" => {
                    let hint = "Select instances with filter, tag, node-meta and passing.";
                    return Err(ApiError::Unsupported(format!("the parameter {name}"), hint));
                }
                _ => {}
            }
        }
        query.blocking = (index > 0).then_some(BlockingQuery { index, wait });
        Ok(query)
    }

    /// Whether an entry of a response passes `filter`. Selectors are the field names of the entry's JSON.
    pub(super) fn matches(&self, entry: &impl Serialize) -> Result<bool, ApiError> {
        let Some(filter) = &self.filter else { return Ok(true) };
        filter.matches(&serde_json::to_value(entry).map_err(filter_error)?).map_err(filter_error)
    }

    /// The entries that pass `filter`.
    pub(super) fn apply_filter<T: Serialize>(&self, entries: impl Iterator<Item = T>) -> Result<Vec<T>, ApiError> {
        entries.filter_map(|entry| self.matches(&entry).map(|passes| passes.then_some(entry)).transpose()).collect()
    }
}

fn filter_error(error: impl std::fmt::Display) -> ApiError {
    ApiError::BadRequest(format!("invalid filter: {error}"))
}
