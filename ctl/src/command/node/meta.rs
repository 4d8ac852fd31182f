//! `node meta`: reads a node's metadata, and updates it while the agent runs.

use std::collections::BTreeMap;

use clap::Subcommand;
use nomadd_api::{ApiError, Request};
use serde_json::{Value, json};

use crate::command::find;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::KeyValueBlock;
use crate::text::IdLength;

/// The `node meta` subcommands.
#[derive(Debug, Subcommand)]
pub enum Meta {
    /// Change metadata while the agent runs
    Apply(Apply),
    /// Show all metadata and where it comes from
    Read(Read),
}

/// Arguments of `node meta apply`.
#[derive(Debug, clap::Args)]
pub struct Apply {
    /// Metadata to set, as KEY=VALUE
    pairs: Vec<String>,
    /// Node ID or prefix [default: the local agent's node]
    #[arg(long, value_name = "ID")]
    node_id: Option<String>,
    /// Comma-separated keys to remove
    #[arg(long, value_name = "KEYS", value_delimiter = ',')]
    unset: Vec<String>,
}

/// Arguments of `node meta read`.
#[derive(Debug, clap::Args)]
pub struct Read {
    /// Node ID or prefix [default: the local agent's node]
    #[arg(long, value_name = "ID")]
    node_id: Option<String>,
    #[command(flatten)]
    output: OutputFlags,
}

impl Meta {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Apply(args) => apply(args, &context).await,
            Self::Read(args) => read(args, &context).await,
        }
    }
}

async fn resolve_node_id(id_prefix: Option<&String>, context: &Context) -> Result<String, Failure> {
    match id_prefix {
        None => Ok(String::new()),
        Some(prefix) => {
            let found = find::node(context, prefix, IdLength::Short, "querying node", "prefix or id").await?;
            Ok(found.id.to_string())
        }
    }
}

async fn apply(args: Apply, context: &Context) -> CommandResult {
    if args.pairs.is_empty() && args.unset.is_empty() {
        return Err(Failure::usage("Must specify meta key-value pairs or use -unset", "node meta apply"));
    }
    let id = resolve_node_id(args.node_id.as_ref(), context).await?;
    let mut meta: BTreeMap<&str, Value> = args.unset.iter().map(|key| (key.as_str(), Value::Null)).collect();
    for pair in &args.pairs {
        // As in Nomad, a key alone gets the empty value.
        let (key, value) = pair.split_once('=').unwrap_or((pair, ""));
        meta.insert(key, value.into());
    }
    let to_failure = |error: ApiError| Failure::from_api_error("applying dynamic node metadata", &error);
    let request = Request::post("/v1/client/metadata").query("node_id", &id);
    let request = request.json(&json!({ "NodeID": id, "Meta": meta })).map_err(to_failure)?;
    context.client.bytes(request).await.map_err(to_failure)?;
    Ok(0)
}

async fn read(args: Read, context: &Context) -> CommandResult {
    let id = resolve_node_id(args.node_id.as_ref(), context).await?;
    let request = Request::get("/v1/client/metadata").query("node_id", id);
    let response = context.client.call::<Value>(request).await;
    let value = response.map_err(|error| Failure::from_api_error("reading dynamic node metadata", &error))?.value;
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let section = |title: &str, key: &str| format!("{}\n{}", context.bold(title), format_pairs(&value[key]));
    println!(
        "{}",
        [section("All Meta", "Meta"), section("Dynamic Meta", "Dynamic"), section("Static Meta", "Static")]
            .join("\n\n")
    );
    Ok(0)
}

fn format_pairs(value: &Value) -> String {
    let mut block = KeyValueBlock::new();
    for (key, value) in value.as_object().into_iter().flatten() {
        block.add(key, value.as_str().unwrap_or("<unset>"));
    }
    block.render()
}
