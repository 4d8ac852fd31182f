//! `volume create` and `volume register`: send a volume's file to the servers.

use std::time::{Duration, Instant};

use nomadd_api::ApiError;
use nomadd_model::HostVolume;

use super::spec::{self, Spec};
use crate::command::{arguments, find};
use crate::context::Context;
use crate::failure::{Failure, Outcome, command};
use crate::text::{Length, printable};
use crate::{monitor, specfile};

/// How long a new host volume is watched until its node reports it.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Which file.
#[derive(Debug, clap::Args)]
pub struct Register {
    /// The volume's file, or - for standard input
    file: Vec<String>,
    /// The ID of the host volume to update
    #[arg(long)]
    id: Option<String>,
    /// Overrides Sentinel policies, of which there are none
    #[arg(long = "policy-override", hide = true)]
    _policy_override: bool,
}

/// Which file, and whether to wait.
#[derive(Debug, clap::Args)]
pub struct Create {
    #[command(flatten)]
    source: Register,
    /// Do not wait until a host volume is ready
    #[arg(long)]
    detach: bool,
    /// Show whole IDs
    #[arg(long)]
    verbose: bool,
}

/// Reads the file. A volume without a namespace gets that of the command.
fn load(args: &Register, command: &str, context: &Context) -> Result<Spec, Failure> {
    let (name, text) = specfile::read_spec(arguments::one(&args.file, "<input>", command)?)?;
    let mut spec = spec::parse(&name, &text)?;
    let (id, namespace) = match &mut spec {
        Spec::Csi(_) if args.id.is_some() => {
            return Err(Failure::new("-id is for host volumes; a CSI volume has its id in the file"));
        }
        Spec::Csi(volume) if volume.id.is_empty() => {
            return Err(Failure::new(format!(
                "Error parsing {name}: id is missing: jobs ask for a CSI volume by its id"
            )));
        }
        Spec::Csi(volume) => (&mut volume.id, &mut volume.namespace),
        Spec::Host(volume) => (&mut volume.id, &mut volume.namespace),
    };
    match &args.id {
        Some(given) if !id.is_empty() && id != given => {
            return Err(Failure::new(format!("-id {given:?} is not the id {id:?} that {name} has")));
        }
        Some(given) => id.clone_from(given),
        None => {}
    }
    if namespace.is_empty() {
        *namespace = context.namespace().to_owned();
    }
    Ok(spec)
}

fn warn(warnings: &str) {
    if !warnings.is_empty() {
        eprintln!("Volume Warnings:\n{}", crate::text::printable_lines(warnings));
    }
}

pub async fn register(args: Register, context: &Context) -> Outcome {
    let failed = |error: ApiError| Failure::request("registering volume", &error);
    match load(&args, "volume register", context)? {
        Spec::Csi(volume) => {
            let id = volume.id.clone();
            warn(&context.client.register_csi_volume(*volume).await.map_err(failed)?.warnings);
            println!("Volume {id:?} registered");
        }
        Spec::Host(volume) => {
            let answer = context.client.register_host_volume(*volume).await.map_err(failed)?;
            warn(&answer.warnings);
            let volume = answer.volume.unwrap_or_default();
            println!("Registered host volume {} with ID {}", printable(&volume.name), volume.id);
        }
    }
    Ok(0)
}

pub async fn create(args: Create, context: &Context) -> Outcome {
    let failed = |error: ApiError| Failure::request("creating volume", &error);
    match load(&args.source, "volume create", context)? {
        Spec::Csi(volume) => {
            let answer = context.client.create_csi_volume(*volume).await.map_err(failed)?;
            warn(&answer.warnings);
            for volume in answer.volumes {
                println!(
                    "Created external volume {} with ID {}",
                    printable(&volume.external_id),
                    printable(&volume.id)
                );
            }
        }
        Spec::Host(volume) => {
            let answer = context.client.create_host_volume(*volume).await.map_err(failed)?;
            warn(&answer.warnings);
            let volume = answer.volume.unwrap_or_default();
            let arrow = if args.detach { "" } else { "==> " };
            println!("{arrow}Created host volume {} with ID {}", printable(&volume.name), volume.id);
            if !args.detach {
                wait_until_ready(&volume, Length::of(args.verbose), &find::within(context, &volume.namespace)).await?;
            }
        }
    }
    Ok(0)
}

async fn wait_until_ready(volume: &HostVolume, length: Length, context: &Context) -> Result<(), Failure> {
    monitor::head(context, &format!("Monitoring volume {:?}...", length.id(&volume.id)));
    let (deadline, mut index) = (Instant::now() + READY_TIMEOUT, 0);
    loop {
        let answer = context.client.host_volume(&volume.id, index).await;
        let answer = answer.map_err(|error| Failure::request("monitoring volume", &error))?;
        let state = answer.value.state;
        if state == "ready" {
            monitor::head(context, &format!("Volume {:?} ready", volume.name));
            return Ok(());
        }
        if state != "pending" || Instant::now() > deadline {
            let status = command("node status", "", &volume.node_id);
            return Err(Failure::new(format!(
                "Volume {:?} is {state}: its node does not report it. See '{status}'",
                volume.name
            )));
        }
        index = answer.meta.index.max(1);
    }
}
