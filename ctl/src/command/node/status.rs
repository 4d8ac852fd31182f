//! `node status`: lists nodes, or shows the status of one.

use std::collections::BTreeMap;

use nomadd_api::{ApiError, Client, Request};
use nomadd_model::{AllocResourceUsage, AllocationListStub, ClientStatus, HostStats, Node, NodeListStub, NodeStatus};
use serde_json::Value;

use super::list::{self, Columns};
use crate::command::find;
use crate::command::page::{self, PageFlags};
use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};
use crate::hint;
use crate::output::OutputFlags;
use crate::show::allocations::sort_json_newest_first;
use crate::text::{self, IdLength};

pub mod details;
pub mod header;

/// Arguments of `node status`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Node ID or prefix; without it, all nodes are listed
    node: Vec<String>,
    /// Use the node of the local agent
    #[arg(long = "self")]
    local_node: bool,
    /// Show detailed resource usage statistics
    #[arg(long)]
    stats: bool,
    /// In the list, show the number of running allocations
    #[arg(long)]
    allocs: bool,
    /// Show only the node's header and allocations
    #[arg(long)]
    short: bool,
    /// Show full IDs, drivers, attributes and metadata
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    page: PageFlags,
    /// Filter the list with an expression
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
    filter: String,
    /// In the list, show the operating system
    #[arg(long)]
    os: bool,
    /// List only the full node IDs
    #[arg(long)]
    quiet: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// A node with the related data that its status shows.
#[derive(Debug, Default)]
pub struct NodeView {
    /// The node.
    pub node: Node,
    /// The node's allocations, including terminal ones, newest first.
    pub allocations: Vec<AllocationListStub>,
    /// Host statistics, or `None` if the node did not respond.
    pub stats: Option<HostStats>,
    /// The resource usage of its running allocations.
    pub resource_usage: Vec<AllocResourceUsage>,
    /// The CSI volumes that are in use on it.
    pub csi_volumes: Vec<nomadd_model::CSIVolumeListStub>,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    match (args.node.as_slice(), args.local_node) {
        ([], false) => show_all(&args, &context).await,
        ([], true) => show_one(&args, &find::local_node_id(&context).await?, &context).await,
        ([prefix], _) => show_one(&args, prefix, &context).await,
        _ => Err(Failure::usage("This command takes either one or no arguments", "node status")),
    }
}

/// Shows the object for the top-level `status` command, which passes only an ID.
pub async fn show_by_id(prefix: &str, verbose: bool, output: OutputFlags, context: &Context) -> CommandResult {
    let args = Args {
        node: Vec::new(),
        local_node: false,
        stats: false,
        allocs: false,
        short: false,
        verbose,
        page: PageFlags::default(),
        filter: String::new(),
        os: false,
        quiet: false,
        output,
    };
    show_one(&args, prefix, context).await
}

async fn show_all(args: &Args, context: &Context) -> CommandResult {
    let request =
        Request::get("/v1/nodes").query("os", if args.os { "true" } else { "" }).query("filter", &args.filter);
    let request = args.page.apply_to(request);
    let to_failure = |error: &ApiError| Failure::from_api_error("querying node status", error);
    let mut response = context.client.call::<Value>(request).await.map_err(|error| to_failure(&error))?;
    sort_json_newest_first(&mut response.value);
    if let Some(text) = args.output.render(&response.value)? {
        print!("{text}");
        return Ok(0);
    }
    let nodes: Option<Vec<NodeListStub>> =
        serde_json::from_value(response.value).map_err(|error| to_failure(&ApiError::Decode(error)))?;
    let nodes = nodes.unwrap_or_default();
    let id_length = IdLength::from_verbose(args.verbose);
    if nodes.is_empty() {
        println!("{}", if args.filter.is_empty() { "No nodes registered" } else { "No nodes match the filter" });
    } else if args.quiet {
        // Scripts read this output, so print nothing else.
        nodes.iter().for_each(|node| println!("{}", node.id));
        return Ok(0);
    } else {
        let running_allocations = match args.allocs {
            true => Some(count_running(&context.client, &nodes).await?),
            false => None,
        };
        println!(
            "{}",
            list::format_table(&nodes, id_length, Columns { omit_pool: false, os: args.os, running_allocations })
        );
    }
    page::print_next_page_command(
        "node status",
        &[("filter", &args.filter)],
        args.page.per_page,
        &response.meta.next_token,
        context,
    );
    hint::print_web_ui_link(context, "and manage Nomad clients", "/clients").await;
    Ok(0)
}

/// Counts the running allocations of each node.
async fn count_running(
    client: &Client,
    nodes: &[NodeListStub],
) -> Result<BTreeMap<nomadd_model::NodeId, usize>, Failure> {
    let mut counts = BTreeMap::new();
    for node in nodes {
        let count =
            fetch_allocations(client, &node.id.to_string()).await?.iter().filter(|stub| is_running(stub)).count();
        counts.insert(node.id, count);
    }
    Ok(counts)
}

fn is_running(allocation: &AllocationListStub) -> bool {
    allocation.client_status == ClientStatus::Running
}

async fn show_one(args: &Args, prefix: &str, context: &Context) -> CommandResult {
    let id_length = IdLength::from_verbose(args.verbose);
    let stub = find::node(context, prefix, id_length, "querying node info", "prefix").await?;
    let id = stub.id.to_string();
    let to_failure = |error: ApiError| Failure::from_api_error("querying node info", &error);
    let value = context.client.call::<Value>(Request::get(format!("/v1/node/{id}"))).await.map_err(to_failure)?.value;
    if let Some(text) = args.output.render_with_omitted_fields(&value, Node::complete)? {
        print!("{text}");
        return Ok(0);
    }
    let node: Node = serde_json::from_value(value).map_err(|error| to_failure(ApiError::Decode(error)))?;
    let allocations = fetch_allocations(&context.client, &id).await?;
    let mut view = NodeView { node, allocations, ..NodeView::default() };
    if !view.node.csi_node_plugins.is_empty() {
        match find::with_namespace(context, "*").client.csi_volumes("", &id).await {
            Ok(volumes) => view.csi_volumes = volumes,
            Err(error) => eprintln!("error fetching the node's CSI volumes: {}", format_error_chain(&error)),
        }
    }
    if !args.short && view.node.status != NodeStatus::Down {
        let request = Request::get("/v1/client/stats").query("node_id", &id);
        match context.client.call(request).await {
            Ok(response) => view.stats = Some(response.value),
            Err(error) => eprintln!("error fetching node stats: {}", format_error_chain(&error)),
        }
        for allocation in view.allocations.iter().filter(|stub| is_running(stub)) {
            let request = Request::get(format!("/v1/client/allocation/{}/stats", allocation.id));
            // An allocation that has ended in the meantime has no statistics.
            if let Ok(response) = context.client.call(request).await {
                view.resource_usage.push(response.value);
            }
        }
    }
    let options = details::Options { short: args.short, stats: args.stats, verbose: args.verbose };
    println!("{}", details::format_details(&view, options, context, text::now()));
    hint::print_web_ui_link(context, "client details and metrics", &format!("/clients/{id}")).await;
    Ok(0)
}

async fn fetch_allocations(client: &Client, id: &str) -> Result<Vec<AllocationListStub>, Failure> {
    let response = client.call::<Option<Vec<AllocationListStub>>>(
        Request::get(format!("/v1/node/{id}/allocations")).query("namespace", "*"),
    );
    let response = response.await.map_err(|error| Failure::from_api_error("querying node allocations", &error))?;
    let mut stubs = response.value.unwrap_or_default();
    stubs.sort_by_key(|stub| std::cmp::Reverse((stub.create_index, stub.create_time)));
    Ok(stubs)
}
