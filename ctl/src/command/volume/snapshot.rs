//! `volume snapshot`: manages snapshots of CSI volumes, which are stored only by their storage provider.

use clap::Subcommand;
use nomadd_model::{CSISnapshot, Time};

use crate::command::page::{self, PageFlags};
use crate::command::plugin;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::table::Table;
use crate::text::{self, or_none};

/// The `volume snapshot` subcommands.
#[derive(Debug, Subcommand)]
pub enum Snapshot {
    /// Take a snapshot of a volume
    Create(Create),
    /// Delete a snapshot
    Delete(Delete),
    /// List the snapshots of a plugin
    List(List),
}

/// Arguments of `volume snapshot create`.
#[derive(Debug, clap::Args)]
pub struct Create {
    /// The volume's ID, and a name for the snapshot [default: the ID and the time]
    #[arg(value_name = "VOLUME NAME")]
    positionals: Vec<String>,
    /// A parameter for the plugin; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    parameter: Vec<String>,
    /// A secret for the plugin; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    secret: Vec<String>,
    /// Accepted for compatibility; full IDs are always shown
    #[arg(long = "verbose", hide = true)]
    _verbose: bool,
}

/// Arguments of `volume snapshot delete`.
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// The plugin's ID and the snapshot's ID
    #[arg(value_name = "PLUGIN SNAPSHOT")]
    positionals: Vec<String>,
    /// A secret for the plugin; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    secret: Vec<String>,
}

/// Arguments of `volume snapshot list`.
#[derive(Debug, clap::Args)]
pub struct List {
    /// Plugin ID or prefix [default: the only one]
    #[arg(long, value_name = "PLUGIN", default_value = "", hide_default_value = true)]
    plugin: String,
    /// A secret for the plugin; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    secret: Vec<String>,
    #[command(flatten)]
    page: PageFlags,
    /// Accepted for compatibility; full IDs are always shown
    #[arg(long = "verbose", hide = true)]
    _verbose: bool,
}

impl Snapshot {
    pub async fn run(self, context: &Context) -> CommandResult {
        match self {
            Self::Create(args) => create(args, context).await,
            Self::Delete(args) => delete(args, context).await,
            Self::List(args) => list(args, context).await,
        }
    }
}

async fn create(args: Create, context: &Context) -> CommandResult {
    let (volume_id, name) = match args.positionals.as_slice() {
        // CSI requires a name, and treats a repeated name as the same snapshot.
        [volume_id] => (volume_id, format!("{volume_id}-{}", text::now().0 / 1_000_000)),
        [volume_id, name] => (volume_id, name.clone()),
        _ => {
            return Err(Failure::usage(
                "This command takes one or two arguments: <vol id> [<name>]",
                "volume snapshot create",
            ));
        }
    };
    let snapshot = CSISnapshot {
        source_volume_id: volume_id.clone(),
        name,
        parameters: super::parse_key_values("parameter", &args.parameter)?.0,
        secrets: super::parse_key_values("secret", &args.secret)?,
        ..CSISnapshot::default()
    };
    let result = context.client.create_csi_snapshot(snapshot).await;
    println!(
        "{}",
        format_table(&result.map_err(|error| Failure::from_api_error("snapshotting volume", &error))?.snapshots)
    );
    Ok(0)
}

async fn delete(args: Delete, context: &Context) -> CommandResult {
    let [plugin_id, id] = args.positionals.as_slice() else {
        return Err(Failure::usage(
            "This command takes two arguments: <plugin id> <snapshot id>",
            "volume snapshot delete",
        ));
    };
    let result = context.client.delete_csi_snapshot(plugin_id, id, &super::parse_header_secrets(&args.secret)?).await;
    result.map_err(|error| Failure::from_api_error("deleting snapshot", &error))?;
    Ok(0)
}

async fn list(args: List, context: &Context) -> CommandResult {
    let secrets = super::parse_header_secrets(&args.secret)?;
    let plugin = plugin::resolve(&args.plugin, context).await?;
    let response = context.client.csi_snapshots(&plugin.id, &secrets, &args.page.options()).await;
    let response = response.map_err(|error| Failure::from_api_error("querying CSI snapshots", &error))?;
    println!(
        "{}",
        if response.snapshots.is_empty() { "No snapshots found".to_owned() } else { format_table(&response.snapshots) }
    );
    page::print_next_page_hint("volume snapshot list", &response.next_token);
    Ok(0)
}

fn format_table(snapshots: &[CSISnapshot]) -> String {
    let mut table = Table::new(&["Snapshot ID", "Volume ID", "Size", "Create Time", "Ready?"]);
    for snapshot in snapshots {
        table.add_row([
            &snapshot.id,
            or_none(&snapshot.external_source_volume_id),
            &text::byte_size(snapshot.size_bytes.unsigned_abs()),
            &text::local_time(Time(snapshot.create_time.saturating_mul(1_000_000_000))),
            &snapshot.is_ready.to_string(),
        ]);
    }
    table.render()
}
