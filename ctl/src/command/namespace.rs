//! The `namespace` command group, with its read-only commands.

pub mod apply;
pub mod delete;

use clap::Subcommand;
use nomadd_api::{ApiError, Request};
use nomadd_model::Namespace as ApiNamespace;
use serde_json::Value;

use super::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::{KeyValueBlock, Table};
use crate::text::or_none;

/// The `namespace` subcommands.
#[derive(Debug, Subcommand)]
pub enum Namespace {
    /// Create or update a namespace
    Apply(apply::Args),
    /// Delete a namespace
    Delete(delete::Args),
    /// Print a namespace as JSON
    Inspect(ShowArgs),
    /// List namespaces
    List(List),
    /// Show one namespace
    Status(ShowArgs),
}

/// Arguments of `namespace inspect` and `namespace status`.
#[derive(Debug, clap::Args)]
pub struct ShowArgs {
    /// Namespace name or prefix
    #[arg(value_name = "NAMESPACE")]
    name: Vec<String>,
    #[command(flatten)]
    output: OutputFlags,
}

/// Arguments of `namespace list`.
#[derive(Debug, clap::Args)]
pub struct List {
    #[command(flatten)]
    output: OutputFlags,
}

impl Namespace {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Apply(args) => apply::run(args, context).await,
            Self::Delete(args) => delete::run(args, context).await,
            Self::Inspect(args) => inspect(args, &context).await,
            Self::List(args) => list(args, &context).await,
            Self::Status(args) => {
                let name = arguments::exactly_one(&args.name, "<namespace>", "namespace status")?;
                show_status(name, args.output, &context).await
            }
        }
    }
}

async fn list(args: List, context: &Context) -> CommandResult {
    let value = list_by_prefix(context, "").await?;
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let mut table = Table::new(&["Name", "Description"]);
    for namespace in decode::<Option<Vec<ApiNamespace>>>(value)?.unwrap_or_default() {
        table.add_row([namespace.name.as_str(), or_none(&namespace.description)]);
    }
    println!("{}", if table.is_empty() { "No namespaces found".to_owned() } else { table.render() });
    Ok(0)
}

/// Shows one namespace. The top-level `status` command uses this too.
pub async fn show_status(prefix: &str, output: OutputFlags, context: &Context) -> CommandResult {
    let value = find_by_prefix(prefix, context).await?;
    if let Some(text) = output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    println!("{}", format_namespace(&decode(value)?, context));
    Ok(0)
}

async fn inspect(args: ShowArgs, context: &Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.name, "<namespace>", "namespace inspect")?;
    let value = find_by_prefix(prefix, context).await?;
    let output =
        if args.output.is_machine_readable() { args.output } else { OutputFlags { json: true, ..args.output } };
    print!("{}", output.render(&value)?.unwrap_or_default());
    Ok(0)
}

fn decode<T: serde::de::DeserializeOwned>(value: Value) -> Result<T, Failure> {
    serde_json::from_value(value)
        .map_err(|error| Failure::from_api_error("retrieving namespaces", &ApiError::Decode(error)))
}

async fn list_by_prefix(context: &Context, prefix: &str) -> Result<Value, Failure> {
    let response = context.client.call::<Value>(Request::get("/v1/namespaces").query("prefix", prefix)).await;
    Ok(response.map_err(|error| Failure::from_api_error("retrieving namespaces", &error))?.value)
}

/// Resolves a prefix to one namespace. An exact name takes precedence.
async fn find_by_prefix(prefix: &str, context: &Context) -> Result<Value, Failure> {
    let found = list_by_prefix(context, prefix).await?;
    let found = found.as_array().cloned().unwrap_or_default();
    let exact = found.iter().find(|namespace| namespace["Name"] == prefix);
    let fail = |text: String| Err(Failure::new(format!("Error retrieving namespaces: {text}")));
    match (exact, found.as_slice()) {
        (Some(only), _) | (None, [only]) => Ok(only.clone()),
        (None, []) => fail(format!("Namespace {prefix:?} matched no namespaces")),
        (None, matches) => {
            let names: Vec<&str> = matches.iter().filter_map(|namespace| namespace["Name"].as_str()).collect();
            fail(format!("Prefix {prefix:?} matched multiple namespaces: {}", names.join(", ")))
        }
    }
}

fn format_namespace(namespace: &ApiNamespace, context: &Context) -> String {
    let join = |list: &[String]| list.join(",");
    let join_or_wildcard = |list: &[String]| if list.is_empty() { "*".to_owned() } else { list.join(",") };
    let capabilities = namespace.capabilities.clone().unwrap_or_default();
    let block = KeyValueBlock::new()
        .with("Name", &namespace.name)
        .with("Description", &namespace.description)
        .with("Quota", &namespace.quota)
        .with("Enabled Drivers", join_or_wildcard(&capabilities.enabled_task_drivers))
        .with("Disabled Drivers", join(&capabilities.disabled_task_drivers))
        .with("Enabled Network Modes", join_or_wildcard(&capabilities.enabled_network_modes))
        .with("Disabled Network Modes", join(&capabilities.disabled_network_modes));
    let mut parts = vec![block.render()];
    if !namespace.meta.is_empty() {
        let mut meta = KeyValueBlock::new();
        namespace.meta.iter().for_each(|(key, value)| meta.add(key, value));
        parts.push(format!("{}\n{}", context.bold("Metadata"), meta.render()));
    }
    if let Some(pools) = &namespace.node_pool_configuration {
        let mut block = KeyValueBlock::new().with("Default", &pools.default);
        if let Some(allowed) = &pools.allowed {
            block.add("Allowed", join(allowed));
        }
        if !pools.denied.is_empty() {
            block.add("Denied", join(&pools.denied));
        }
        parts.push(format!("{}\n{}", context.bold("Node Pool Configuration"), block.render()));
    }
    parts.join("\n\n")
}
