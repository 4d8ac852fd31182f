//! `volume delete`, `volume deregister` and `volume detach`.

use nomadd_model::NodeId;

use super::{Kind, lookup};
use crate::command::{arguments, confirm, find};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::text::Length;

/// The shortest beginning of a host volume's ID that may delete it: what `volume status` shows.
const MIN_PREFIX: usize = 8;

/// Which volume.
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// The volume's whole ID; of a host volume also its name or short ID
    id: Vec<String>,
    /// The kind of volume
    #[arg(long = "type", value_name = "TYPE", default_value = "csi")]
    kind: Kind,
    /// A secret for the CSI plugin (may be given again)
    #[arg(long, value_name = "KEY=VALUE")]
    secret: Vec<String>,
    /// Remove a host volume from the cluster although its node is gone
    #[arg(long)]
    force: bool,
}

/// Which volume.
#[derive(Debug, clap::Args)]
pub struct Deregister {
    /// The volume's ID or the beginning of it
    id: Vec<String>,
    /// Drop the claims of ended allocations without waiting for their release
    #[arg(long)]
    force: bool,
}

/// Which volume and which node.
#[derive(Debug, clap::Args)]
pub struct Detach {
    /// The volume's ID and the node's ID, or their beginnings
    #[arg(value_name = "VOLUME NODE")]
    words: Vec<String>,
    /// Release them without the node's confirmation; if it still writes, a second writer can corrupt the volume
    #[arg(long)]
    force: bool,
}

/// Deleting destroys data, so a volume is never chosen by an arbitrary prefix.
pub async fn delete(args: Delete, context: &Context) -> Outcome {
    let typed = arguments::one(&args.id, "<vol id>", "volume delete")?;
    let (id, deleted) = match args.kind {
        Kind::Csi if args.force => return Err(Failure::new("-force is for host volumes; add -type host")),
        Kind::Host if !args.secret.is_empty() => return Err(Failure::new("-secret is for CSI volumes")),
        Kind::Csi => {
            let secrets = super::header_secrets(&args.secret)?;
            (typed.to_owned(), context.client.delete_csi_volume(typed, &secrets).await)
        }
        Kind::Host if is_uuid(typed) => (typed.to_owned(), context.client.delete_host_volume(typed, args.force).await),
        Kind::Host => {
            let mut found = lookup::host_matches(typed, context).await?;
            found.retain(|volume| volume.name == typed || (typed.len() >= MIN_PREFIX && volume.id.starts_with(typed)));
            if found.is_empty() {
                return Err(Failure::new(format!(
                    "Error deleting volume: no host volume has the name or ID {typed:?}"
                )));
            }
            let volume = lookup::one_host(found, typed)?;
            let deleted =
                find::within(context, &volume.namespace).client.delete_host_volume(&volume.id, args.force).await;
            (volume.id, deleted)
        }
    };
    deleted.map_err(|error| Failure::request("deleting volume", &error))?;
    println!("Successfully deleted volume {id:?}!");
    Ok(0)
}

fn is_uuid(text: &str) -> bool {
    !text.is_empty() && text.parse::<NodeId>().is_ok()
}

pub async fn deregister(args: Deregister, context: &Context) -> Outcome {
    let prefix = arguments::one(&args.id, "<id>", "volume deregister")?;
    let volume = lookup::one_csi(lookup::csi_matches(prefix, context).await?, prefix)?;
    if args.force && !confirm::ask(&format!("Are you sure you want to force deregister volume {:?}?", volume.id))? {
        println!("Cancelling volume deregister");
        return Ok(0);
    }
    let removed = find::within(context, &volume.namespace).client.deregister_csi_volume(&volume.id, args.force).await;
    removed.map_err(|error| Failure::request("deregistering volume", &error))?;
    println!("Successfully deregistered volume {:?}!", volume.id);
    Ok(0)
}

pub async fn detach(args: Detach, context: &Context) -> Outcome {
    let [prefix, node] = args.words.as_slice() else {
        return Err(Failure::usage("This command takes two arguments: <vol id> <node id>", "volume detach"));
    };
    let volume = lookup::one_csi(lookup::csi_matches(prefix, context).await?, prefix)?;
    // A purged node can still hold a claim, so a whole ID is not looked up.
    let node_id = match is_uuid(node) {
        true => node.clone(),
        false => find::node(context, node, Length::Short, "detaching volume", "prefix").await?.id.to_string(),
    };
    let detached =
        find::within(context, &volume.namespace).client.detach_csi_volume(&volume.id, &node_id, args.force).await;
    detached.map_err(|error| Failure::request("detaching volume", &error))?;
    Ok(0)
}
