//! `check`: checks the agent's health, with Nagios exit codes: 0 is OK, 1 a warning and 2 critical.

use std::collections::BTreeMap;

use nomadd_api::{ApiError, Request};
use nomadd_model::{AgentSelf, Duration};
use serde_json::Value;

use crate::context::Context;
use crate::failure::{CommandResult, format_error_chain};

const EXIT_WARNING: u8 = 1;
const EXIT_CRITICAL: u8 = 2;

/// Arguments of `check`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Minimum number of peers that a server must know
    #[arg(long, value_name = "COUNT", default_value_t = 0)]
    min_peers: usize,
    /// Minimum number of servers that a client must know
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    min_servers: usize,
}

/// Runs the checks and prints the first failure.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let report = |failure: CheckFailure| {
        if let Some(text) = &failure.message {
            println!("{text}");
        }
        Ok(failure.code)
    };
    let agent = match context.client.call::<AgentSelf>(Request::get("/v1/agent/self")).await {
        Ok(response) => response.value,
        Err(error) => {
            return report(CheckFailure::critical(format!(
                "unable to query agent info: {}",
                format_error_chain(&error)
            )));
        }
    };
    if let Err(failure) = check_stats(&agent.stats, &args) {
        return report(failure);
    }
    // A client agent forwards this request, so any response shows that it can reach a server.
    match context.client.call::<Value>(Request::get("/v1/status/leader")).await {
        Err(error) if !matches!(error, ApiError::Decode(_)) => {
            report(CheckFailure::critical(format!("no server responds: {}", format_error_chain(&error))))
        }
        _ => Ok(0),
    }
}

/// A failed check and its exit code.
#[derive(Debug, PartialEq, Eq)]
struct CheckFailure {
    code: u8,
    message: Option<String>,
}

impl CheckFailure {
    fn critical(message: String) -> Self {
        Self { code: EXIT_CRITICAL, message: Some(message) }
    }
}

/// Checks the statistics that the agent reports.
fn check_stats(stats: &BTreeMap<String, BTreeMap<String, String>>, args: &Args) -> Result<(), CheckFailure> {
    if stats.contains_key("nomad") {
        let peer_count = stats.get("raft").and_then(|raft| raft.get("num_peers")?.parse().ok()).unwrap_or(0);
        return require_count("peers", peer_count, args.min_peers);
    }
    let Some(client) = stats.get("client") else { return Err(CheckFailure { code: EXIT_WARNING, message: None }) };
    let duration = |name: &str| client.get(name).and_then(|text| Duration::parse(text).ok());
    if let (Some(last_heartbeat), Some(ttl)) = (duration("last_heartbeat"), duration("heartbeat_ttl"))
        && last_heartbeat > ttl
    {
        let text = format!("last heartbeat was \"{last_heartbeat}\" time ago, expected heartbeat ttl: \"{ttl}\"");
        return Err(CheckFailure::critical(text));
    }
    let servers = client.get("known_servers").map(String::as_str).unwrap_or_default();
    require_count("servers", servers.split(',').filter(|server| !server.is_empty()).count(), args.min_servers)
}

fn require_count(kind: &str, actual: usize, expected: usize) -> Result<(), CheckFailure> {
    if actual >= expected {
        return Ok(());
    }
    Err(CheckFailure::critical(format!("known {kind}: {actual}, is less than expected number of {kind}: {expected}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_depends_on_known_peers_and_the_last_heartbeat() {
        let check = |section: &str, values: &[(&str, &str)], expected: Result<(), &str>| {
            let values = values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
            let mut stats = BTreeMap::from([(section.to_owned(), values.collect())]);
            if section == "raft" {
                stats.insert("nomad".to_owned(), BTreeMap::new());
            }
            let expected = expected.map_err(|text| CheckFailure::critical(text.to_owned()));
            assert_eq!(check_stats(&stats, &Args { min_peers: 2, min_servers: 1 }), expected, "{section}");
        };
        check("raft", &[("num_peers", "2")], Ok(()));
        check("raft", &[("num_peers", "1")], Err("known peers: 1, is less than expected number of peers: 2"));
        check("client", &[("known_servers", "10.0.0.1:4647"), ("last_heartbeat", "3s")], Ok(()));
        check("client", &[], Err("known servers: 0, is less than expected number of servers: 1"));
        check(
            "client",
            &[("known_servers", "a:1"), ("last_heartbeat", "30s"), ("heartbeat_ttl", "12s")],
            Err("last heartbeat was \"30s\" time ago, expected heartbeat ttl: \"12s\""),
        );
        assert_eq!(
            check_stats(&BTreeMap::new(), &Args { min_peers: 0, min_servers: 1 }).unwrap_err().code,
            EXIT_WARNING
        );
    }
}
