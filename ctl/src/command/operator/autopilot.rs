//! `operator autopilot`: shows server health, and reads and updates the Autopilot configuration.

use clap::Subcommand;
use nomadd_api::{ApiError, Request};
use serde_json::Value;

use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::Table;

/// The `operator autopilot` subcommands.
#[derive(Debug, Subcommand)]
pub enum Autopilot {
    /// Show the configuration
    GetConfig(GetArgs),
    /// Show the health of each server
    Health(GetArgs),
    /// Change the configuration
    SetConfig(SetArgs),
}

/// Arguments of `operator autopilot set-config`. Omitted settings keep their values.
#[derive(Debug, clap::Args)]
pub struct SetArgs {
    /// Whether dead servers are removed
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true", require_equals = true)]
    cleanup_dead_servers: Option<bool>,
    /// Maximum time without leader contact before a server is unhealthy
    #[arg(long, value_name = "DURATION")]
    last_contact_threshold: Option<String>,
    /// Maximum number of log entries that a healthy server may lag behind
    #[arg(long, value_name = "COUNT")]
    max_trailing_logs: Option<u64>,
    /// Minimum number of servers, below which dead servers are not removed
    #[arg(long, value_name = "COUNT")]
    min_quorum: Option<u64>,
    /// Time for which a new server must be healthy before it becomes a voter
    #[arg(long, value_name = "DURATION")]
    server_stabilization_time: Option<String>,
}

async fn set_config(args: SetArgs, context: &Context) -> CommandResult {
    let SetArgs {
        cleanup_dead_servers,
        last_contact_threshold,
        max_trailing_logs,
        min_quorum,
        server_stabilization_time,
    } = args;
    let path = "/v1/operator/autopilot/configuration";
    let to_failure = |error: &ApiError| Failure::from_api_error("querying Autopilot configuration", error);
    let mut config = context.client.call::<Value>(Request::get(path)).await.map_err(|error| to_failure(&error))?.value;
    let changes = [
        ("CleanupDeadServers", cleanup_dead_servers.map(Value::from)),
        ("LastContactThreshold", last_contact_threshold.map(Value::from)),
        ("MaxTrailingLogs", max_trailing_logs.map(Value::from)),
        ("MinQuorum", min_quorum.map(Value::from)),
        ("ServerStabilizationTime", server_stabilization_time.map(Value::from)),
    ];
    for (key, value) in changes {
        if let Some(value) = value {
            config[key] = value;
        }
    }
    let index = config["ModifyIndex"].as_u64().unwrap_or_default().to_string();
    let request = Request::put(path).query("cas", &index).json(&config).map_err(|error| to_failure(&error))?;
    let result = context.client.call::<bool>(request).await;
    if result.map_err(|error| Failure::from_api_error("setting Autopilot configuration", &error))?.value {
        println!("Configuration updated!");
        Ok(0)
    } else {
        Err(Failure::new("Configuration could not be atomically updated, please try again".to_owned()))
    }
}

/// Arguments of `operator autopilot get-config` and `health`.
#[derive(Debug, clap::Args)]
pub struct GetArgs {
    #[command(flatten)]
    output: OutputFlags,
}

/// The keys of the configuration in Nomad's order.
const CONFIG_KEYS: &[&str] = &[
    "CleanupDeadServers",
    "LastContactThreshold",
    "MaxTrailingLogs",
    "MinQuorum",
    "ServerStabilizationTime",
    "EnableRedundancyZones",
    "DisableUpgradeMigration",
    "EnableCustomUpgrades",
];

impl Autopilot {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        let (args, path, format_text): (_, _, fn(&Value) -> String) = match self {
            Self::GetConfig(args) => (args, "configuration", format_configuration),
            Self::Health(args) => (args, "health", format_health),
            Self::SetConfig(args) => return set_config(args, &context).await,
        };
        let response = context.client.call::<Value>(Request::get(format!("/v1/operator/autopilot/{path}"))).await;
        let (value, code) = match response {
            Ok(response) => (response.value, 0),
            Err(error) => match unhealthy_report(&error) {
                Some(health) => (health, 1),
                None => return Err(Failure::from_api_error("querying Autopilot configuration", &error)),
            },
        };
        match args.output.render(&value)? {
            Some(text) => print!("{text}"),
            None => println!("{}", format_text(&value)),
        }
        Ok(code)
    }
}

/// Extracts the health report from an error. The API sends it with status 429 if a server is unhealthy.
pub(super) fn unhealthy_report(error: &ApiError) -> Option<Value> {
    match error {
        ApiError::Status { status: 429, body } => serde_json::from_str(body).ok().filter(Value::is_object),
        _ => None,
    }
}

/// Formats a value as Go does, with strings unquoted.
fn format_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

fn format_configuration(config: &Value) -> String {
    CONFIG_KEYS.iter().map(|key| format!("{key} = {}", format_value(&config[key]))).collect::<Vec<_>>().join("\n")
}

fn format_health(health: &Value) -> String {
    let voters: Vec<String> = health["Voters"].as_array().into_iter().flatten().map(format_value).collect();
    let mut table = Table::new(&[
        "ID",
        "Name",
        "Address",
        "SerfStatus",
        "Version",
        "Leader",
        "Voter",
        "Healthy",
        "LastContact",
        "LastTerm",
        "LastIndex",
        "StableSince",
    ]);
    for server in health["Servers"].as_array().into_iter().flatten() {
        let leading_keys = ["ID", "Name", "Address", "SerfStatus", "Version", "Leader", "Voter", "Healthy"];
        let mut row: Vec<String> = leading_keys.iter().map(|key| format_value(&server[*key])).collect();
        row.extend(["LastContact", "LastTerm", "LastIndex"].map(|key| format_value(&server[key])));
        row.push(format_go_time(&format_value(&server["StableSince"])));
        table.add_row(row);
    }
    format!(
        "Healthy: {}\nFailureTolerance: {}\nLeader: {}\nVoters:  \n\t{}\nServers: \n{}\n",
        format_value(&health["Healthy"]),
        format_value(&health["FailureTolerance"]),
        format_value(&health["Leader"]),
        voters.join("\n"),
        table.render()
    )
}

/// Formats a time as Go does: `2026-11-21 02:51:44 +0000 UTC`.
fn format_go_time(text: &str) -> String {
    match text.split_once('T') {
        Some((day, time)) => {
            let time = time.split(['.', 'Z', '+']).next().unwrap_or_default();
            format!("{day} {time} +0000 UTC")
        }
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_is_shown_even_if_servers_are_unhealthy() {
        let error = |status, body: &str| ApiError::Status { status, body: body.to_owned() };
        assert_eq!(unhealthy_report(&error(429, r#"{"Healthy":false}"#)).unwrap()["Healthy"], false);
        assert!(unhealthy_report(&error(429, "too many requests")).is_none());
        assert!(unhealthy_report(&error(500, "{}")).is_none());
    }

    #[test]
    fn health_matches_nomad_output() {
        let response = serde_json::json!({
            "Healthy": true, "FailureTolerance": 0, "Leader": "d6af", "Voters": ["d6af"],
            "Servers": [{
                "ID": "d6af", "Name": "dev.global", "Address": "127.0.0.1:14647", "SerfStatus": "alive", "Version": "2.0.5",
                "Leader": true, "Voter": true, "Healthy": true, "LastContact": "0s", "LastTerm": 2, "LastIndex": 350,
                "StableSince": "2026-11-21T02:51:44.123Z",
            }],
        });
        let expected = "Healthy: true\nFailureTolerance: 0\nLeader: d6af\nVoters:  \n\td6af\nServers: \n\
            ID    Name        Address          SerfStatus  Version  Leader  Voter  Healthy  LastContact  LastTerm  LastIndex  StableSince\n\
            d6af  dev.global  127.0.0.1:14647  alive       2.0.5    true    true   true     0s           2         350        2026-11-21 02:51:44 +0000 UTC\n";
        assert_eq!(format_health(&response), expected);
    }
}
