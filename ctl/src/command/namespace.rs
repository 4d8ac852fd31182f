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
use crate::output::Output;
use crate::table::{Block, Table};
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
    output: Output,
}

/// Arguments of `namespace list`.
#[derive(Debug, clap::Args)]
pub struct List {
    #[command(flatten)]
    output: Output,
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
                let name = arguments::one(&args.name, "<namespace>", "namespace status")?;
                status_of(name, args.output, &context).await
            }
        }
    }
}

async fn list(args: List, context: &Context) -> CommandResult {
    let value = all(context, "").await?;
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let mut table = Table::new(&["Name", "Description"]);
    for namespace in read::<Option<Vec<ApiNamespace>>>(value)?.unwrap_or_default() {
        table.row([namespace.name.as_str(), or_none(&namespace.description)]);
    }
    println!("{}", if table.is_empty() { "No namespaces found".to_owned() } else { table.text() });
    Ok(0)
}

/// Shows one namespace. The top-level `status` command uses this too.
pub async fn status_of(prefix: &str, output: Output, context: &Context) -> CommandResult {
    let value = find(prefix, context).await?;
    if let Some(text) = output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    println!("{}", text(&read(value)?, context));
    Ok(0)
}

async fn inspect(args: ShowArgs, context: &Context) -> CommandResult {
    let prefix = arguments::one(&args.name, "<namespace>", "namespace inspect")?;
    let value = find(prefix, context).await?;
    let output = if args.output.is_raw() { args.output } else { Output { json: true, ..args.output } };
    print!("{}", output.render(&value)?.unwrap_or_default());
    Ok(0)
}

fn read<T: serde::de::DeserializeOwned>(value: Value) -> Result<T, Failure> {
    serde_json::from_value(value).map_err(|error| Failure::request("retrieving namespaces", &ApiError::Decode(error)))
}

async fn all(context: &Context, prefix: &str) -> Result<Value, Failure> {
    let response = context.client.call::<Value>(Request::get("/v1/namespaces").query("prefix", prefix)).await;
    Ok(response.map_err(|error| Failure::request("retrieving namespaces", &error))?.value)
}

/// Resolves a prefix to one namespace. An exact name takes precedence.
async fn find(prefix: &str, context: &Context) -> Result<Value, Failure> {
    let found = all(context, prefix).await?;
    let found = found.as_array().cloned().unwrap_or_default();
    let exact = found.iter().find(|namespace| namespace["Name"] == prefix);
    let fail = |text: String| Err(Failure::new(format!("Error retrieving namespaces: {text}")));
    match (exact, found.as_slice()) {
        (Some(only), _) | (None, [only]) => Ok(only.clone()),
        (None, []) => fail(format!("Namespace {prefix:?} matched no namespaces")),
        (None, many) => {
            let names: Vec<&str> = many.iter().filter_map(|namespace| namespace["Name"].as_str()).collect();
            fail(format!("Prefix {prefix:?} matched multiple namespaces: {}", names.join(", ")))
        }
    }
}

fn text(namespace: &ApiNamespace, context: &Context) -> String {
    let join = |list: &[String]| list.join(",");
    let join_or_wildcard = |list: &[String]| if list.is_empty() { "*".to_owned() } else { list.join(",") };
    let capabilities = namespace.capabilities.clone().unwrap_or_default();
    let block = Block::new()
        .with("Name", &namespace.name)
        .with("Description", &namespace.description)
        .with("Quota", &namespace.quota)
        .with("Enabled Drivers", join_or_wildcard(&capabilities.enabled_task_drivers))
        .with("Disabled Drivers", join(&capabilities.disabled_task_drivers))
        .with("Enabled Network Modes", join_or_wildcard(&capabilities.enabled_network_modes))
        .with("Disabled Network Modes", join(&capabilities.disabled_network_modes));
    let mut parts = vec![block.text()];
    if !namespace.meta.is_empty() {
        let mut meta = Block::new();
        namespace.meta.iter().for_each(|(key, value)| meta.put(key, value));
        parts.push(format!("{}\n{}", context.bold("Metadata"), meta.text()));
    }
    if let Some(pools) = &namespace.node_pool_configuration {
        let mut block = Block::new().with("Default", &pools.default);
        if let Some(allowed) = &pools.allowed {
            block.put("Allowed", join(allowed));
        }
        if !pools.denied.is_empty() {
            block.put("Denied", join(&pools.denied));
        }
        parts.push(format!("{}\n{}", context.bold("Node Pool Configuration"), block.text()));
    }
    parts.join("\n\n")
}
