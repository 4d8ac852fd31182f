//! `operator debug`: captures state, metrics and logs of all reachable agents into one archive.
//!
//! The module `agents` selects the agents, `capture` queries them, `mask` removes secrets and `directory` packs the
//! result. Failed requests are listed in `index.json`, so an unresponsive agent never fails the capture.

mod agents;
mod capture;
mod directory;
mod mask;
mod progress;

use std::path::PathBuf;
use std::time::Duration;

use nomadd_api::{Client, Request};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::cli::VERSION;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::text;
use agents::Targets;
use capture::Capture;
use directory::CaptureDir;
use progress::Progress;

/// Arguments of `operator debug`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Duration of the capture
    #[arg(long, value_name = "DURATION", default_value = "2m")]
    duration: String,
    /// Interval between captures of lists and metrics
    #[arg(long, value_name = "DURATION", default_value = "30s")]
    interval: String,
    /// The level of the captured logs: trace, debug, info, warn or error
    #[arg(long, value_name = "LEVEL", default_value = "debug")]
    log_level: String,
    /// Servers to capture: comma-separated names or IDs, leader, all or none
    #[arg(long, value_name = "SERVERS", default_value = "all")]
    server_id: String,
    /// Nodes to capture: comma-separated IDs or prefixes, all or none
    #[arg(long, value_name = "NODES", default_value = "all")]
    node_id: String,
    /// With -node-id all, the maximum number of nodes; 0 means no limit
    #[arg(long, value_name = "COUNT", default_value_t = 10)]
    max_nodes: usize,
    /// With -node-id all, capture only nodes of this class
    #[arg(long, value_name = "CLASS", default_value = "", hide_default_value = true)]
    node_class: String,
    /// Write an unpacked capture below this directory instead of an archive
    #[arg(long, value_name = "DIR")]
    output: Option<PathBuf>,
    /// Event topics to capture: comma-separated TOPIC or TOPIC:KEY, all or none
    #[arg(long, value_name = "TOPICS", default_value = "none")]
    event_topic: String,
    /// With -event-topic, start with the buffered events from this Raft index
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    event_index: u64,
    /// Allow any server to respond, even without a leader
    #[arg(long)]
    stale: bool,
    /// Print the name of each captured file
    #[arg(long)]
    verbose: bool,
}

/// The validated capture options.
pub(crate) struct CaptureOptions {
    duration: Duration,
    interval: Duration,
    log_level: String,
    topics: Vec<String>,
    event_index: u64,
}

async fn has_leader(client: &Client) -> bool {
    let leader = client.call::<String>(Request::get("/v1/status/leader")).await;
    !leader.is_err_and(|error| crate::failure::is_no_leader(&error))
}

/// The exit code if the captured data cannot be written, as in Nomad.
const EXIT_WRITE_FAILED: u8 = 2;

/// Runs the capture, packs it and prints its path.
pub async fn run(mut args: Args, context: Context) -> CommandResult {
    let options = parse_options(&args)?;
    let mut client = context.client.clone();
    let namespace = if client.namespace.is_empty() { "*".to_owned() } else { std::mem::take(&mut client.namespace) };
    let agent_info = client.call::<Value>(Request::get("/v1/agent/self")).await;
    let agent_info = agent_info.map_err(|error| Failure::from_api_error("querying agent", &error))?.value;
    // Without a leader every consistent read would time out, while stale reads mostly succeed.
    if !args.stale && !has_leader(&client).await {
        println!("There is no leader: the captured data may be outdated, as with -stale\n");
        args.stale = true;
    }
    let targets = agents::select_targets(&client, &args, &agent_info).await?;

    let progress = Progress::new(context.stdout_is_terminal, args.verbose);
    println!("Starting debugger...\n");
    print!("{}", format_banner(&args, &targets, &agent_info, &client, &namespace));
    println!("\nCapturing cluster data...");
    let timestamp: String =
        text::utc_time(text::now()).chars().filter(|c| *c != ':').map(|c| if c == 'T' { '-' } else { c }).collect();
    let name = format!("nomad-debug-{timestamp}");
    let write_failure = |error: &dyn std::fmt::Display| Failure {
        code: EXIT_WRITE_FAILED,
        message: format!("Error collecting data: {error}"),
    };
    let directory = CaptureDir::create(args.output.as_deref(), &name).map_err(|error| write_failure(&error))?;

    let capture = Capture::new(client, namespace, args.stale, directory, progress);
    let start = Instant::now();
    let interrupted = tokio::select! {
        // Poll the signal first, so that its handler is installed before the first progress line is printed.
        biased;
        _ = tokio::signal::ctrl_c() => true,
        () = capture.capture_all(&targets, &options, start) => false,
    };
    let elapsed = start.elapsed();
    capture.progress.clear();
    if interrupted {
        println!("Interrupted: the archive contains the data captured so far");
    }
    let flags = flags_json(&args, &capture.namespace, &context);
    let (directory, failed_requests, file_count) = capture.finish(json!({
        "Version": VERSION,
        "Agent": { "Version": agent_info["config"]["Version"]["Version"], "Nomadd": agent_info["config"]["Version"]["Nomadd"], "Name": agent_info["member"]["Name"] },
        "CreatedAt": text::utc_time(text::now()),
        "CapturedSeconds": elapsed.as_secs_f64(),
        "Interrupted": interrupted,
        "Flags": flags,
        "Servers": targets.selected_servers,
        "Clients": targets.selected_nodes.iter().map(|node| &node.id).collect::<Vec<_>>(),
        "NotAsked": targets.skipped,
    })).map_err(|error| write_failure(&error))?;
    let output_path = if args.output.is_some() {
        directory.path().to_owned()
    } else {
        directory.pack(&name).map_err(|error| write_failure(&error))?
    };
    if failed_requests > 0 {
        println!(
            "{failed_requests} of {} requests failed: index.json lists them with their errors",
            failed_requests + file_count
        );
    }
    let output_kind = if args.output.is_some() { "directory" } else { "archive" };
    println!("Created debug {output_kind}: {}", output_path.display());
    Ok(0)
}

fn parse_options(args: &Args) -> Result<CaptureOptions, Failure> {
    let parse_duration = |name: &str, text: &str| {
        let parsed = nomadd_model::Duration::parse(text)
            .ok()
            .filter(|duration| duration.0 > 0)
            .map(nomadd_model::Duration::to_std);
        parsed
            .ok_or_else(|| Failure::new(format!("Error parsing {name}: {text:?} is not a duration such as 30s or 2m")))
    };
    let (duration, interval) =
        (parse_duration("duration", &args.duration)?, parse_duration("interval", &args.interval)?);
    if interval > duration {
        return Err(Failure::new(format!(
            "Error parsing interval: {} is greater than duration {}",
            args.interval, args.duration
        )));
    }
    let log_level = args.log_level.to_lowercase();
    if !["trace", "debug", "info", "warn", "error"].contains(&log_level.as_str()) {
        return Err(Failure::usage(&format!("Unknown log level: {:?}", args.log_level), "operator debug"));
    }
    let topics = match args.event_topic.as_str() {
        "" | "none" => Vec::new(),
        "all" | "*" => vec!["*".to_owned()],
        list => list.split(',').map(|topic| topic.trim().to_owned()).collect(),
    };
    Ok(CaptureOptions { duration, interval, log_level, topics, event_index: args.event_index })
}

/// Formats the summary of what will be captured, as Nomad does.
fn format_banner(args: &Args, targets: &Targets, agent_info: &Value, client: &Client, namespace: &str) -> String {
    let region = if client.region.is_empty() {
        agent_info["config"]["Region"].as_str().unwrap_or_default()
    } else {
        &client.region
    };
    let id_length = text::IdLength::from_verbose(args.verbose);
    let nodes: Vec<String> = targets.selected_nodes.iter().map(|node| id_length.format(&node.id)).collect();
    let rows = [
        ("nomadctl Version", VERSION.to_owned()),
        ("Region", region.to_owned()),
        ("Namespace", namespace.to_owned()),
        (
            "Servers",
            format!(
                "({}/{}) [{}]",
                targets.selected_servers.len(),
                targets.total_servers,
                targets.selected_servers.join(" ")
            ),
        ),
        ("Clients", format!("({}/{}) [{}]", nodes.len(), targets.total_nodes, nodes.join(" "))),
        ("Interval", args.interval.clone()),
        ("Duration", args.duration.clone()),
    ];
    rows.iter().map(|(name, value)| format!("{name:>17}: {}\n", text::printable(value))).collect()
}

/// Returns the flags for the archive's index. The token is recorded only as present or absent.
fn flags_json(args: &Args, namespace: &str, context: &Context) -> Value {
    json!({
        "address": context.client.address.to_string(), "region": context.client.region, "namespace": namespace,
        "token": !context.client.token.is_empty(), "duration": args.duration, "interval": args.interval,
        "log-level": args.log_level, "server-id": args.server_id, "node-id": args.node_id, "max-nodes": args.max_nodes,
        "node-class": args.node_class, "event-topic": args.event_topic, "event-index": args.event_index, "stale": args.stale,
    })
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(Debug, clap::Parser)]
    struct TestCli {
        #[command(flatten)]
        args: Args,
    }

    fn parse_args(args: &[&str]) -> Result<CaptureOptions, String> {
        let args = std::iter::once("debug").chain(args.iter().copied());
        parse_options(&TestCli::try_parse_from(args).unwrap().args).map_err(|failure| failure.message)
    }

    #[test]
    fn durations_levels_and_topics_are_parsed_or_rejected() {
        let defaults = parse_args(&[]).unwrap();
        assert_eq!((defaults.duration.as_secs(), defaults.interval.as_secs(), defaults.topics.len()), (120, 30, 0));
        let custom = parse_args(&["--event-topic", "Job:web, Node", "--log-level", "TRACE"]).unwrap();
        assert_eq!(
            (custom.topics, custom.log_level),
            (vec!["Job:web".to_owned(), "Node".to_owned()], "trace".to_owned())
        );
        let assert_rejected = |args: &[&str], expected: &str| {
            let text = parse_args(args).err().unwrap();
            assert!(text.starts_with(expected), "{text}");
        };
        assert_rejected(&["--duration", "soon"], "Error parsing duration: \"soon\"");
        assert_rejected(&["--interval", "0s"], "Error parsing interval: \"0s\"");
        assert_rejected(&["--duration", "1s"], "Error parsing interval: 30s is greater than duration 1s");
        assert_rejected(&["--log-level", "loud"], "Unknown log level: \"loud\"");
    }
}
