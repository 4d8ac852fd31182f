//! `node drain`: enables, disables or monitors the drain of a node.

mod monitor;

use std::collections::BTreeMap;

use nomadd_api::{ApiError, Request};
use nomadd_model::{DrainSpec, Duration, Node, NodeUpdateDrainRequest};

use super::eligibility;
use crate::command::confirm;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use monitor::SystemJobs;

/// Arguments of `node drain`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Node ID or prefix
    node: Vec<String>,
    /// Enable drain mode
    #[arg(long)]
    enable: bool,
    /// Disable drain mode
    #[arg(long)]
    disable: bool,
    /// Time after which the remaining allocations are stopped [default: 1h]
    #[arg(long, value_name = "DURATION")]
    deadline: Option<String>,
    /// Stop all allocations immediately
    #[arg(long)]
    force: bool,
    /// Drain without a deadline
    #[arg(long)]
    no_deadline: bool,
    /// Keep the allocations of system jobs running
    #[arg(long)]
    ignore_system: bool,
    /// With -disable, keep the node ineligible for scheduling
    #[arg(long)]
    keep_ineligible: bool,
    /// Message to record with the drain
    #[arg(short = 'm', value_name = "MESSAGE", default_value = "", hide_default_value = true)]
    message: String,
    /// Metadata to record with the drain; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    meta: Vec<String>,
    /// Return immediately instead of monitoring the drain
    #[arg(long)]
    detach: bool,
    /// Monitor the current drain without changing it
    #[arg(long)]
    monitor: bool,
    /// Use the node of the local agent
    #[arg(long = "self")]
    local_node: bool,
    /// Skip the confirmation prompt
    #[arg(long, short = 'y')]
    yes: bool,
}

/// Starts, updates or cancels the drain, or only monitors it.
pub async fn run(args: Args, context: Context) -> CommandResult {
    if args.monitor && (args.enable || args.disable) {
        return usage_error("The -monitor flag cannot be used with the '-enable' or '-disable' flags");
    }
    if args.enable == args.disable && !args.monitor {
        return usage_error("Either the '-enable' or '-disable' flag must be set, unless using '-monitor'");
    }
    let deadline = drain_deadline(&args)?;
    let id =
        eligibility::resolve_node(&args.node, args.local_node, "node drain", "toggling drain mode", &context).await?;
    let to_failure = |error: ApiError| Failure::from_api_error("toggling drain mode", &error);
    let response = context.client.call::<Node>(Request::get(format!("/v1/node/{id}"))).await.map_err(to_failure)?;
    let node = response.value;
    let system_jobs = if args.ignore_system { SystemJobs::Ignore } else { SystemJobs::WaitFor };
    if args.monitor {
        if node.drain_strategy.is_none() {
            eprintln!("No drain strategy set");
            return Ok(0);
        }
        monitor::print_timestamped(&format!("Monitoring node {id:?}: Ctrl-C to detach monitoring"));
        return monitor::follow_drain(&id, system_jobs, &context).await;
    }
    // A full node ID is unambiguous and needs no confirmation.
    let is_confirmed =
        args.yes || args.local_node || args.node.first().is_some_and(|arg| arg.eq_ignore_ascii_case(&id));
    if !is_confirmed {
        let verb = if args.enable { "enable" } else { "disable" };
        if !confirm::prompt(&format!("Are you sure you want to {verb} drain mode for node {id:?}?"))? {
            println!("Canceling drain toggle");
            return Ok(0);
        }
    }
    let drain_spec = args.enable.then_some(DrainSpec { deadline, ignore_system_jobs: args.ignore_system });
    let meta = drain_meta(&args, &node);
    let body = NodeUpdateDrainRequest { drain_spec, mark_eligible: !args.keep_ineligible, meta, node_id: id.clone() };
    let to_failure = |error: ApiError| Failure::from_api_error("updating drain specification", &error);
    let request = Request::put(format!("/v1/node/{id}/drain")).json(&body).map_err(to_failure)?;
    let initial_allocations = monitor::list_allocations(&id, &context).await?;
    context.client.bytes(request).await.map_err(to_failure)?;
    if args.disable || args.detach {
        println!("Node {id:?} drain strategy {}", if args.enable { "set" } else { "unset" });
        return Ok(0);
    }
    monitor::print_timestamped("Ctrl-C to stop monitoring: will not cancel the node drain");
    monitor::print_timestamped(&format!("Node {id:?} drain strategy set"));
    monitor::follow_drain_from(initial_allocations, &id, system_jobs, &context).await
}

fn usage_error<T>(text: &str) -> Result<T, Failure> {
    Err(Failure::usage(text, "node drain"))
}

/// Builds the drain's metadata. Disabling a drain keeps the metadata from when it was enabled.
fn drain_meta(args: &Args, node: &Node) -> BTreeMap<String, String> {
    let last_drain = node.last_drain.as_ref().filter(|_| args.disable);
    let mut meta = last_drain.map(|last| last.meta.clone()).unwrap_or_default();
    if !args.message.is_empty() {
        let key = if args.enable { "message" } else { "cancel_message" };
        meta.insert(key.to_owned(), args.message.clone());
    }
    for pair in args.meta.iter().filter(|pair| !pair.is_empty()) {
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        meta.insert(key.to_owned(), value.to_owned());
    }
    meta
}

/// Converts the flags into a deadline. A negative one means immediately, and 0 means none.
fn drain_deadline(args: &Args) -> Result<Duration, Failure> {
    let has_deadline = args.deadline.is_some();
    if args.disable && (has_deadline || args.force || args.no_deadline || args.ignore_system) {
        return usage_error("-disable can't be combined with flags configuring drain strategy");
    }
    if has_deadline && (args.force || args.no_deadline) {
        return usage_error("-deadline can't be combined with -force or -no-deadline");
    }
    if args.force && args.no_deadline {
        return usage_error("-force and -no-deadline are mutually exclusive");
    }
    match &args.deadline {
        Some(text) => match Duration::parse(text) {
            Ok(duration) if duration.0 > 0 => Ok(duration),
            Ok(_) => Err(Failure::new("A positive drain duration must be given")),
            Err(error) => Err(Failure::new(format!("Failed to parse deadline {text:?}: {error}"))),
        },
        None if args.force => Ok(Duration::from_secs(-1)),
        None if args.no_deadline => Ok(Duration(0)),
        None => Ok(Duration::from_secs(3600)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use nomadd_model::DrainMetadata;

    #[derive(Debug, Parser)]
    struct TestCli {
        #[command(flatten)]
        args: Args,
    }

    fn args(command_line: &str) -> Args {
        TestCli::parse_from(std::iter::once("drain").chain(command_line.split_whitespace())).args
    }

    #[test]
    fn deadline_flags_are_parsed_and_conflicts_rejected() {
        for (command_line, seconds) in [
            ("--enable", 3600),
            ("--enable --force", -1),
            ("--enable --no-deadline", 0),
            ("--enable --deadline 90s", 90),
        ] {
            assert_eq!(drain_deadline(&args(command_line)).unwrap(), Duration::from_secs(seconds), "{command_line}");
        }
        for (command_line, text) in [
            ("--disable --force", "-disable can't be combined with flags configuring drain strategy"),
            ("--enable --force --deadline 1m", "-deadline can't be combined with -force or -no-deadline"),
            ("--enable --force --no-deadline", "-force and -no-deadline are mutually exclusive"),
            ("--enable --deadline -1m", "A positive drain duration must be given"),
        ] {
            let command_line = command_line.replace("--deadline -1m", "--deadline=-1m");
            assert_eq!(
                drain_deadline(&args(&command_line)).unwrap_err().message.lines().next(),
                Some(text),
                "{command_line}"
            );
        }
    }

    #[test]
    fn disabling_a_drain_keeps_its_metadata() {
        let last_drain =
            DrainMetadata { meta: [("message".to_owned(), "why".to_owned())].into(), ..Default::default() };
        let node = Node { last_drain: Some(last_drain), ..Node::default() };
        let meta = drain_meta(&args("--disable -m enough --meta who=me"), &node);
        assert_eq!(meta.keys().map(String::as_str).collect::<Vec<_>>(), ["cancel_message", "message", "who"]);
        assert_eq!(drain_meta(&args("--enable -m again"), &node)["message"], "again");
    }
}
