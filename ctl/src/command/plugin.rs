//! `plugin status`: shows the CSI plugins and the health of their controller and node instances.

use clap::Subcommand;
use nomadd_api::ApiError;
use nomadd_model::{CSIPlugin, CSIPluginListStub};
use serde_json::json;

use crate::command::{arguments, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::show::allocations;
use crate::table::{KeyValueBlock, Table};
use crate::text::{self, IdLength, or_none};

/// The `plugin` subcommands.
#[derive(Debug, Subcommand)]
pub enum Plugin {
    /// List the CSI plugins, or show one
    Status(Args),
}

/// Arguments of `plugin status`.
#[derive(Debug, Default, clap::Args)]
pub struct Args {
    /// Plugin ID or prefix
    id: Vec<String>,
    /// Plugin type
    #[arg(long = "type", value_name = "TYPE", value_parser = ["csi"])]
    _kind: Option<String>,
    /// Leave out instances and allocations
    #[arg(long)]
    short: bool,
    /// Show full IDs and capabilities
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

impl Plugin {
    /// Runs the command.
    pub async fn run(self, context: Context) -> CommandResult {
        let Self::Status(args) = self;
        status(args, &context).await
    }
}

/// Shows the object for the top-level `status` command, which passes only an ID.
pub async fn show_by_id(id: &str, verbose: bool, output: OutputFlags, context: &Context) -> CommandResult {
    status(Args { id: vec![id.to_owned()], verbose, output, ..Args::default() }, context).await
}

/// Resolves a plugin ID or prefix.
pub async fn resolve(prefix: &str, context: &Context) -> Result<CSIPluginListStub, Failure> {
    let mut found = context.client.csi_plugins().await.map_err(to_failure)?;
    found.retain(|plugin| plugin.id.starts_with(prefix));
    find::exact_or_only(
        found,
        |plugin| plugin.id == prefix,
        || format!("No plugins(s) with prefix or ID {prefix:?} found"),
        |matches| format!("Prefix matched multiple plugins\n\n{}", format_table(matches)),
    )
}

fn to_failure(error: ApiError) -> Failure {
    Failure::from_api_error("querying CSI plugins", &error)
}

async fn status(args: Args, context: &Context) -> CommandResult {
    let Some(prefix) = arguments::at_most_one(&args.id, "<plugin>", "plugin status")? else {
        let plugins = context.client.csi_plugins().await.map_err(to_failure)?;
        if !args.output.print_if_formatted(&plugins)? {
            println!("{}", context.bold("Container Storage Interface"));
            if plugins.is_empty() { eprintln!("No CSI plugins") } else { println!("{}", format_table(&plugins)) }
        }
        return Ok(0);
    };
    let plugin = context.client.csi_plugin(&resolve(prefix, context).await?.id).await.map_err(to_failure)?;
    if !args.output.print_if_formatted(&plugin)? {
        println!("{}", format_details(&plugin, &args, context));
    }
    Ok(0)
}

fn format_table(plugins: &[CSIPluginListStub]) -> String {
    let mut table = Table::new(&["ID", "Provider", "Controllers Healthy/Expected", "Nodes Healthy/Expected"]);
    for plugin in plugins {
        let controllers = format!("{}/{}", plugin.controllers_healthy, plugin.controllers_expected);
        let nodes = format!("{}/{}", plugin.nodes_healthy, plugin.nodes_expected);
        table.add_row([&plugin.id, or_none(&plugin.provider), &controllers, &nodes]);
    }
    table.render()
}

fn format_details(plugin: &CSIPlugin, args: &Args, context: &Context) -> String {
    let header = KeyValueBlock::new()
        .with("ID", &plugin.id)
        .with("Provider", &plugin.provider)
        .with("Version", &plugin.version)
        .with("Controllers Healthy", plugin.controllers_healthy)
        .with("Controllers Expected", plugin.controllers_expected)
        .with("Nodes Healthy", plugin.nodes_healthy)
        .with("Nodes Expected", plugin.nodes_expected);
    let mut parts = vec![header.render()];
    if args.short {
        return parts.concat();
    }
    let mut add_section = |title: &str, text: String| parts.push(format!("{}\n{text}", context.bold(title)));
    let mut unhealthy = Table::new(&["Node ID", "Type", "Description"]);
    for (kind, instances) in [("controller", &plugin.controllers), ("node", &plugin.nodes)] {
        for (node_id, info) in instances.iter().filter(|(_, info)| !info.healthy) {
            unhealthy.add_row([
                &IdLength::from_verbose(args.verbose).format(node_id),
                kind,
                or_none(&info.health_description),
            ]);
        }
    }
    if !unhealthy.is_empty() {
        add_section("Unhealthy Instances", unhealthy.render());
    }
    if args.verbose {
        if let Some(info) = plugin.controllers.values().find_map(|info| info.controller_info.as_ref()) {
            add_section("Controller Capabilities", format_capabilities(&json!(info)));
        }
        if let Some(info) = plugin.nodes.values().find_map(|info| info.node_info.as_ref()) {
            add_section("Node Capabilities", format_capabilities(&json!(info)));
        }
    }
    add_section("Allocations", allocations::sorted_table(&plugin.allocations, args.verbose, text::now()));
    parts.join("\n\n")
}

/// Lists the names of the fields that are true, one per line.
fn format_capabilities(info: &serde_json::Value) -> String {
    let enabled = info.as_object().into_iter().flatten().filter(|(_, value)| value.as_bool() == Some(true));
    let names: Vec<String> = enabled.map(|(name, _)| format!("  {}", name.trim_start_matches("Supports"))).collect();
    or_none(&names.join("\n")).to_owned()
}
