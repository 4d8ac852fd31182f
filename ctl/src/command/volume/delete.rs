//! `volume delete`, `volume deregister` and `volume detach`.

use nomadd_model::NodeId;

use super::{Kind, lookup};
use crate::command::{arguments, confirm, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::text::IdLength;

/// The shortest ID prefix that can delete a host volume. It is the length that `volume status` shows.
const MIN_PREFIX_LEN: usize = 8;

/// Arguments of `volume delete`.
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// Full volume ID, or for a host volume also its name or short ID
    id: Vec<String>,
    /// The kind of volume
    #[arg(long = "type", value_name = "TYPE", default_value = "csi")]
    kind: Kind,
    /// A secret for the CSI plugin; can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    secret: Vec<String>,
    /// Remove a host volume from the cluster although its node is gone
    #[arg(long)]
    force: bool,
}

/// Arguments of `volume deregister`.
#[derive(Debug, clap::Args)]
pub struct Deregister {
    /// Volume ID or prefix
    id: Vec<String>,
    /// Drop the claims of terminal allocations without waiting for their release
    #[arg(long)]
    force: bool,
}

/// Arguments of `volume detach`.
#[derive(Debug, clap::Args)]
pub struct Detach {
    /// Volume ID and node ID, or their prefixes
    #[arg(value_name = "VOLUME NODE")]
    positionals: Vec<String>,
    /// Release the claims without the node's confirmation; if it still writes, a second writer can corrupt the volume
    #[arg(long)]
    force: bool,
}

/// Deleting destroys data, so a volume is never chosen by an arbitrary prefix.
pub async fn delete(args: Delete, context: &Context) -> CommandResult {
    let argument = arguments::exactly_one(&args.id, "<vol id>", "volume delete")?;
    let (id, result) = match args.kind {
        Kind::Csi if args.force => return Err(Failure::new("-force is for host volumes; add -type host")),
        Kind::Host if !args.secret.is_empty() => return Err(Failure::new("-secret is for CSI volumes")),
        Kind::Csi => {
            let secrets = super::parse_header_secrets(&args.secret)?;
            (argument.to_owned(), context.client.delete_csi_volume(argument, &secrets).await)
        }
        Kind::Host if is_uuid(argument) => {
            (argument.to_owned(), context.client.delete_host_volume(argument, args.force).await)
        }
        Kind::Host => {
            let mut found = lookup::host_matches(argument, context).await?;
            found.retain(|volume| {
                volume.name == argument || (argument.len() >= MIN_PREFIX_LEN && volume.id.starts_with(argument))
            });
            if found.is_empty() {
                return Err(Failure::new(format!(
                    "Error deleting volume: no host volume has the name or ID {argument:?}"
                )));
            }
            let volume = lookup::select_host_volume(found, argument)?;
            let result = find::with_namespace(context, &volume.namespace)
                .client
                .delete_host_volume(&volume.id, args.force)
                .await;
            (volume.id, result)
        }
    };
    result.map_err(|error| Failure::from_api_error("deleting volume", &error))?;
    println!("Successfully deleted volume {id:?}!");
    Ok(0)
}

fn is_uuid(text: &str) -> bool {
    !text.is_empty() && text.parse::<NodeId>().is_ok()
}

pub async fn deregister(args: Deregister, context: &Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.id, "<id>", "volume deregister")?;
    let volume = lookup::select_csi_volume(lookup::csi_matches(prefix, context).await?, prefix)?;
    if args.force && !confirm::prompt(&format!("Are you sure you want to force deregister volume {:?}?", volume.id))? {
        println!("Cancelling volume deregister");
        return Ok(0);
    }
    let result =
        find::with_namespace(context, &volume.namespace).client.deregister_csi_volume(&volume.id, args.force).await;
    result.map_err(|error| Failure::from_api_error("deregistering volume", &error))?;
    println!("Successfully deregistered volume {:?}!", volume.id);
    Ok(0)
}

pub async fn detach(args: Detach, context: &Context) -> CommandResult {
    let [prefix, node] = args.positionals.as_slice() else {
        return Err(Failure::usage("This command takes two arguments: <vol id> <node id>", "volume detach"));
    };
    let volume = lookup::select_csi_volume(lookup::csi_matches(prefix, context).await?, prefix)?;
    // A purged node can still hold a claim, so a full ID is not looked up.
    let node_id = match is_uuid(node) {
        true => node.clone(),
        false => find::node(context, node, IdLength::Short, "detaching volume", "prefix").await?.id.to_string(),
    };
    let result = find::with_namespace(context, &volume.namespace)
        .client
        .detach_csi_volume(&volume.id, &node_id, args.force)
        .await;
    result.map_err(|error| Failure::from_api_error("detaching volume", &error))?;
    Ok(0)
}
