//! `volume status`: lists volumes of both kinds, or shows one.

mod details;

use nomadd_api::{ApiError, ListOptions};
use nomadd_model::CSIVolumeListStub;

use super::{Kind, lookup};
use crate::command::{arguments, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::Table;
use crate::text::{self, IdLength, or_none};

/// Arguments of `volume status`.
#[derive(Debug, Default, clap::Args)]
pub struct Args {
    /// Volume ID, host volume name, or a prefix of either
    id: Vec<String>,
    /// Only this kind of volume
    #[arg(long = "type", value_name = "TYPE")]
    kind: Option<Kind>,
    /// List only the volumes on this node
    #[arg(long, value_name = "NODE", conflicts_with = "id")]
    node: Option<String>,
    /// List only the host volumes in this node pool
    #[arg(long, value_name = "POOL", conflicts_with = "id")]
    node_pool: Option<String>,
    /// Leave out capabilities, claims and allocations
    #[arg(long)]
    short: bool,
    /// Show full IDs, and list the storage providers' external volumes
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Shows the object for the top-level `status` command, which passes only an ID.
pub async fn show_by_id(kind: Kind, id: &str, verbose: bool, output: OutputFlags, context: &Context) -> CommandResult {
    run(Args { id: vec![id.to_owned()], kind: Some(kind), verbose, output, ..Args::default() }, context).await
}

/// Runs the command.
pub async fn run(args: Args, context: &Context) -> CommandResult {
    match arguments::at_most_one(&args.id, "<id>", "volume status")? {
        Some(prefix) => show_one(&args, prefix, context).await?,
        None => list(&args, context).await?,
    }
    Ok(0)
}

fn to_failure(error: ApiError) -> Failure {
    Failure::from_api_error("querying volumes", &error)
}

async fn show_one(args: &Args, prefix: &str, context: &Context) -> Result<(), Failure> {
    let csi = if args.kind == Some(Kind::Host) { Vec::new() } else { lookup::csi_matches(prefix, context).await? };
    let host = if args.kind == Some(Kind::Csi) { Vec::new() } else { lookup::host_matches(prefix, context).await? };
    let exact_csi = csi.iter().any(|volume| volume.id == prefix);
    let exact_host = host.iter().any(|volume| volume.id == prefix || volume.name == prefix);
    let kind = match args.kind {
        Some(kind) => kind,
        None if host.is_empty() || (exact_csi && !exact_host) => Kind::Csi,
        None if csi.is_empty() || (exact_host && !exact_csi) => Kind::Host,
        None => {
            return Err(Failure::new(format!("{prefix:?} matches CSI and host volumes; add -type csi or -type host")));
        }
    };
    let options = details::Options { short: args.short, verbose: args.verbose };
    match kind {
        Kind::Csi => {
            let found = lookup::select_csi_volume(csi, prefix)?;
            let volume = find::with_namespace(context, &found.namespace)
                .client
                .csi_volume(&found.id)
                .await
                .map_err(to_failure)?;
            if !args.output.print_if_formatted(&volume)? {
                println!("{}", details::format_csi_volume(&volume, options, context));
            }
        }
        Kind::Host => {
            let found = lookup::select_host_volume(host, prefix)?;
            let response = find::with_namespace(context, &found.namespace).client.host_volume(&found.id, 0).await;
            let volume = response.map_err(to_failure)?.value;
            if !args.output.print_if_formatted(&volume)? {
                println!("{}", details::format_host_volume(&volume, options, context));
            }
        }
    }
    Ok(())
}

async fn list(args: &Args, context: &Context) -> Result<(), Failure> {
    let id_length = IdLength::from_verbose(args.verbose);
    let node_id = match &args.node {
        Some(prefix) => find::node(context, prefix, id_length, "querying node", "prefix").await?.id.to_string(),
        None => String::new(),
    };
    let kind = match (args.kind, &args.node_pool) {
        (Some(Kind::Csi), Some(_)) => return Err(Failure::new("-node-pool is for host volumes")),
        (_, Some(_)) => Some(Kind::Host),
        // One JSON document can hold only one kind, and scripts from before host volumes expect CSI.
        (None, None) if args.output.is_machine_readable() => Some(Kind::Csi),
        (kind, None) => kind,
    };
    if kind != Some(Kind::Csi) {
        let pool = args.node_pool.as_deref().unwrap_or_default();
        let mut volumes = context.client.host_volumes(&node_id, pool).await.map_err(to_failure)?;
        volumes.sort_by(|a, b| a.id.cmp(&b.id));
        if !args.output.print_if_formatted(&volumes)? {
            println!("{}", context.bold("Dynamic Host Volumes"));
            match volumes.is_empty() {
                true => eprintln!("No dynamic host volumes"),
                false => println!("{}", lookup::host_table(&volumes, id_length)),
            }
        }
    }
    if kind.is_none() {
        println!();
    }
    if kind != Some(Kind::Host) {
        let mut volumes = context.client.csi_volumes("", &node_id).await.map_err(to_failure)?;
        volumes.sort_by(|a, b| a.id.cmp(&b.id));
        if !args.output.print_if_formatted(&volumes)? {
            print_csi(&volumes, args.verbose, context).await?;
        }
    }
    Ok(())
}

async fn print_csi(volumes: &[CSIVolumeListStub], verbose: bool, context: &Context) -> Result<(), Failure> {
    println!("{}", context.bold("Container Storage Interface"));
    match volumes.is_empty() {
        true => eprintln!("No CSI volumes"),
        false => println!("{}", lookup::csi_table(volumes)),
    }
    if !verbose {
        return Ok(());
    }
    for plugin in context.client.csi_plugins().await.map_err(to_failure)? {
        if plugin.controllers_healthy == 0 {
            continue;
        }
        // Listing is optional for a plugin, so one plugin's failure must not hide the volumes of the others.
        match external_volumes_table(&plugin.id, context).await {
            Ok(table) => println!("\n{}\n{table}", context.bold(&format!("External Volumes of {:?}", plugin.id))),
            Err(error) => {
                eprintln!(
                    "{}",
                    Failure::from_api_error(&format!("listing the volumes of {:?}", plugin.id), &error).message
                )
            }
        }
    }
    Ok(())
}

/// The table of the volumes that a plugin's storage provider has.
async fn external_volumes_table(plugin_id: &str, context: &Context) -> Result<String, ApiError> {
    let mut table = Table::new(&["External ID", "Size", "Condition", "Nodes"]);
    let mut options = ListOptions::default();
    loop {
        let page = context.client.external_csi_volumes(plugin_id, &options).await?;
        for volume in &page.volumes {
            let condition = if volume.is_abnormal { format!("Abnormal ({})", volume.status) } else { "OK".to_owned() };
            let size = text::byte_size(volume.capacity_bytes.unsigned_abs());
            table.add_row([
                &volume.external_id,
                &size,
                &condition,
                or_none(&volume.published_external_node_ids.join(",")),
            ]);
        }
        if page.next_token.is_empty() || page.next_token == options.next_token {
            return Ok(table.render());
        }
        options.next_token = page.next_token;
    }
}
