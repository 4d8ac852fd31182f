//! `job init`: writes an example job that the cluster's nodes can run.
//!
//! It uses a driver that a ready node has. Without an agent it uses raw_exec, which needs no setup.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::Path;

use nomadd_api::Request;
use nomadd_model::{NodeListStub, NodeStatus};

use crate::context::Context;
use crate::failure::{CommandResult, Failure};

mod example;

/// Arguments of `job init`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The file [default: example.nomad.hcl]
    path: Vec<String>,
    /// Omit the explanatory comments
    #[arg(long)]
    short: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let path = match args.path.as_slice() {
        [] => "example.nomad.hcl",
        [path] => path,
        _ => return Err(Failure::usage("This command takes no arguments or one: <filename>", "job init")),
    };
    if Path::new(path).exists() {
        return Err(Failure::new(format!("Job '{path}' already exists")));
    }
    let text = example::job_file(example::Workload::for_drivers(&healthy_drivers(&context).await), args.short);
    let to_failure = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::AlreadyExists => Failure::new(format!("Job '{path}' already exists")),
        _ => Failure::new(format!("Failed to write '{path}': {error}")),
    };
    let mut file = std::fs::OpenOptions::new().write(true).create_new(true).open(path).map_err(to_failure)?;
    file.write_all(text.as_bytes()).map_err(to_failure)?;
    println!("Example job file written to {path}");
    Ok(0)
}

/// Returns the healthy drivers of ready nodes, or none if no agent responds.
async fn healthy_drivers(context: &Context) -> BTreeSet<String> {
    let result = context.client.call::<Option<Vec<NodeListStub>>>(Request::get("/v1/nodes")).await;
    let nodes = result.ok().and_then(|response| response.value).unwrap_or_default();
    let ready = nodes.into_iter().filter(|node| node.status == NodeStatus::Ready);
    ready.flat_map(|node| node.drivers).filter(|(_, driver)| driver.healthy).map(|(name, _)| name).collect()
}
