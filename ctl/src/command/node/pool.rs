//! The `node pool` command group, with its read-only commands.

pub mod apply;
pub mod delete;
pub mod init;

use clap::Subcommand;
use nomadd_api::{ApiError, Request};
use nomadd_model::{JobListStub, NodeListStub, NodePool};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::list::{self, Columns};
use crate::command::page::{self, PageFlags};
use crate::command::{arguments, job};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::{KeyValueBlock, Table};
use crate::text::{IdLength, or_none};

/// The `node pool` subcommands.
#[derive(Debug, Subcommand)]
pub enum Pool {
    /// Create or update a node pool
    Apply(apply::Args),
    /// Delete a node pool
    Delete(delete::Args),
    /// Show one pool
    Info(ShowArgs),
    /// Write an example node pool specification
    Init(init::Args),
    /// Show the jobs of a pool
    Jobs(ShowArgs),
    /// List node pools
    List(List),
    /// Show the nodes of a pool
    Nodes(ShowArgs),
}

/// Arguments of `node pool info`, `node pool jobs` and `node pool nodes`.
#[derive(Debug, clap::Args)]
pub struct ShowArgs {
    /// The pool's name
    pool: Vec<String>,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    /// Filter the results with an expression
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
    filter: String,
    #[command(flatten)]
    page: PageFlags,
    #[command(flatten)]
    output: OutputFlags,
}

/// Arguments of `node pool list`.
#[derive(Debug, clap::Args)]
pub struct List {
    /// Filter the results with an expression
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
    filter: String,
    #[command(flatten)]
    page: PageFlags,
    #[command(flatten)]
    output: OutputFlags,
}

impl Pool {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Apply(args) => apply::run(args, context).await,
            Self::Delete(args) => delete::run(args, context).await,
            Self::Init(args) => init::run(&args),
            Self::Info(args) => show_one(args, &context, "", format_info).await,
            Self::Jobs(args) => show_one(args, &context, "/jobs", format_jobs).await,
            Self::Nodes(args) => show_one(args, &context, "/nodes", format_nodes).await,
            Self::List(args) => show_all(args, &context).await,
        }
    }
}

/// Shows one pool, for the top-level `status` command.
pub async fn show_info(name: &str, output: OutputFlags, context: &Context) -> CommandResult {
    show_one(
        ShowArgs {
            pool: vec![name.to_owned()],
            verbose: false,
            filter: String::new(),
            page: PageFlags::default(),
            output,
        },
        context,
        "",
        format_info,
    )
    .await
}

async fn show_all(args: List, context: &Context) -> CommandResult {
    let request = args.page.apply_to(Request::get("/v1/node/pools").query("filter", &args.filter));
    let response = context.client.call::<Value>(request).await;
    let response = response.map_err(|error| Failure::from_api_error("querying node pools", &error))?;
    let (value, next_token) = (response.value, response.meta.next_token);
    if let Some(text) = args.output.render_with_omitted_fields(&value, NodePool::complete)? {
        print!("{text}");
        return Ok(0);
    }
    let pools: Vec<NodePool> = decode::<Option<_>>(value)?.unwrap_or_default();
    let mut table = Table::new(&["Name", "Description"]);
    for pool in &pools {
        table.add_row([&pool.name, or_none(&pool.description)]);
    }
    println!("{}", if table.is_empty() { "No node pools".to_owned() } else { table.render() });
    page::print_next_page_command(
        "node pool list",
        &[("filter", &args.filter)],
        args.page.per_page,
        &next_token,
        context,
    );
    Ok(0)
}

async fn show_one(
    args: ShowArgs,
    context: &Context,
    subpath: &str,
    format_text: fn(Value, &ShowArgs, &Context) -> Result<String, Failure>,
) -> CommandResult {
    let command = if subpath.is_empty() { "info" } else { subpath.trim_start_matches('/') };
    let name = arguments::exactly_one(&args.pool, "<node-pool>", &format!("node pool {command}"))?;
    let path = format!("/v1/node/pool/{}{subpath}", nomadd_api::encode_path_segment(name));
    let request = args.page.apply_to(Request::get(path).query("filter", &args.filter));
    let (value, next_token) = match context.client.call::<Value>(request).await {
        Ok(response) => (response.value, response.meta.next_token),
        Err(error) if error.is_not_found() => return Err(Failure::new(format!("Node pool {name:?} not found"))),
        Err(error) => return Err(Failure::from_api_error("querying node pool", &error)),
    };
    match args.output.render(&value)? {
        Some(text) => print!("{text}"),
        None => {
            println!("{}", format_text(value, &args, context)?);
            let command = format!("node pool {command} {name}");
            page::print_next_page_command(
                &command,
                &[("filter", &args.filter)],
                args.page.per_page,
                &next_token,
                context,
            );
        }
    }
    Ok(0)
}

fn decode<T: DeserializeOwned>(value: Value) -> Result<T, Failure> {
    serde_json::from_value(value)
        .map_err(|error| Failure::from_api_error("querying node pools", &ApiError::Decode(error)))
}

fn format_info(value: Value, _: &ShowArgs, context: &Context) -> Result<String, Failure> {
    let pool: NodePool = decode(value)?;
    let mut block = KeyValueBlock::new().with("Name", &pool.name).with("Description", &pool.description);
    if pool.node_identity_ttl.0 != 0 {
        block.add("Node Identity TTL", pool.node_identity_ttl);
    }
    let mut meta = KeyValueBlock::new();
    pool.meta.iter().for_each(|(key, value)| meta.add(key, value));
    let meta = if pool.meta.is_empty() { "No metadata".to_owned() } else { meta.render() };
    let scheduler = match &pool.scheduler_configuration {
        None => "No scheduler configuration".to_owned(),
        Some(scheduler) => {
            let mut block = KeyValueBlock::new();
            if !scheduler.scheduler_algorithm.is_empty() {
                block.add("Scheduler Algorithm", &scheduler.scheduler_algorithm);
            }
            if let Some(enabled) = scheduler.memory_oversubscription_enabled {
                block.add("Memory Oversubscription Enabled", enabled);
            }
            block.render()
        }
    };
    let section = |title: &str, text: String| format!("{}\n{text}", context.bold(title));
    let parts = [block.render(), section("Metadata", meta), section("Scheduler Configuration", scheduler)];
    Ok(parts.join("\n\n"))
}

fn format_nodes(value: Value, args: &ShowArgs, _: &Context) -> Result<String, Failure> {
    let nodes: Vec<NodeListStub> = decode::<Option<_>>(value)?.unwrap_or_default();
    if nodes.is_empty() {
        return Ok("No nodes".to_owned());
    }
    Ok(list::format_table(
        &nodes,
        IdLength::from_verbose(args.verbose),
        Columns { omit_pool: true, ..Columns::default() },
    ))
}

fn format_jobs(value: Value, _: &ShowArgs, context: &Context) -> Result<String, Failure> {
    let jobs: Vec<JobListStub> = decode::<Option<_>>(value)?.unwrap_or_default();
    if jobs.is_empty() {
        return Ok("No jobs".to_owned());
    }
    Ok(job::resolve::format_table(&jobs, context.client.namespace == "*"))
}
