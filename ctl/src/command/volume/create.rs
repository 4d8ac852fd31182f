//! `volume create` and `volume register`: submit a volume specification.

use std::time::{Duration, Instant};

use nomadd_api::ApiError;
use nomadd_model::HostVolume;

use super::spec::{self, VolumeSpec};
use crate::command::{arguments, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure, suggested_command};
use crate::text::{IdLength, printable};
use crate::{monitor, specfile};

/// The timeout for a new host volume to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// Arguments of `volume register`.
#[derive(Debug, clap::Args)]
pub struct RegisterArgs {
    /// Volume specification file, or - for standard input
    file: Vec<String>,
    /// The ID of the host volume to update
    #[arg(long)]
    id: Option<String>,
    /// Accepted for compatibility; there are no Sentinel policies
    #[arg(long = "policy-override", hide = true)]
    _policy_override: bool,
}

/// Arguments of `volume create`.
#[derive(Debug, clap::Args)]
pub struct CreateArgs {
    #[command(flatten)]
    source: RegisterArgs,
    /// Do not wait until a host volume is ready
    #[arg(long)]
    detach: bool,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
}

/// Reads the specification. A volume without a namespace gets the command's namespace.
fn load_spec(args: &RegisterArgs, command: &str, context: &Context) -> Result<VolumeSpec, Failure> {
    let (name, text) = specfile::read_spec(arguments::exactly_one(&args.file, "<input>", command)?)?;
    let mut spec = spec::parse(&name, &text)?;
    let (id, namespace) = match &mut spec {
        VolumeSpec::Csi(_) if args.id.is_some() => {
            return Err(Failure::new("-id is for host volumes; a CSI volume has its id in the file"));
        }
        VolumeSpec::Csi(volume) if volume.id.is_empty() => {
            return Err(Failure::new(format!(
                "Error parsing {name}: id is missing: jobs refer to a CSI volume by its id"
            )));
        }
        VolumeSpec::Csi(volume) => (&mut volume.id, &mut volume.namespace),
        VolumeSpec::Host(volume) => (&mut volume.id, &mut volume.namespace),
    };
    match &args.id {
        Some(id_flag) if !id.is_empty() && id != id_flag => {
            return Err(Failure::new(format!("-id {id_flag:?} differs from the id {id:?} in {name}")));
        }
        Some(id_flag) => id.clone_from(id_flag),
        None => {}
    }
    if namespace.is_empty() {
        *namespace = context.namespace().to_owned();
    }
    Ok(spec)
}

fn print_warnings(warnings: &str) {
    if !warnings.is_empty() {
        eprintln!("Volume Warnings:\n{}", crate::text::printable_lines(warnings));
    }
}

pub async fn register(args: RegisterArgs, context: &Context) -> CommandResult {
    let to_failure = |error: ApiError| Failure::from_api_error("registering volume", &error);
    match load_spec(&args, "volume register", context)? {
        VolumeSpec::Csi(volume) => {
            let id = volume.id.clone();
            print_warnings(&context.client.register_csi_volume(*volume).await.map_err(to_failure)?.warnings);
            println!("Volume {id:?} registered");
        }
        VolumeSpec::Host(volume) => {
            let response = context.client.register_host_volume(*volume).await.map_err(to_failure)?;
            print_warnings(&response.warnings);
            let volume = response.volume.unwrap_or_default();
            println!("Registered host volume {} with ID {}", printable(&volume.name), volume.id);
        }
    }
    Ok(0)
}

pub async fn create(args: CreateArgs, context: &Context) -> CommandResult {
    let to_failure = |error: ApiError| Failure::from_api_error("creating volume", &error);
    match load_spec(&args.source, "volume create", context)? {
        VolumeSpec::Csi(volume) => {
            let response = context.client.create_csi_volume(*volume).await.map_err(to_failure)?;
            print_warnings(&response.warnings);
            for volume in response.volumes {
                println!(
                    "Created external volume {} with ID {}",
                    printable(&volume.external_id),
                    printable(&volume.id)
                );
            }
        }
        VolumeSpec::Host(volume) => {
            let response = context.client.create_host_volume(*volume).await.map_err(to_failure)?;
            print_warnings(&response.warnings);
            let volume = response.volume.unwrap_or_default();
            let arrow = if args.detach { "" } else { "==> " };
            println!("{arrow}Created host volume {} with ID {}", printable(&volume.name), volume.id);
            if !args.detach {
                wait_until_ready(
                    &volume,
                    IdLength::from_verbose(args.verbose),
                    &find::with_namespace(context, &volume.namespace),
                )
                .await?;
            }
        }
    }
    Ok(0)
}

async fn wait_until_ready(volume: &HostVolume, id_length: IdLength, context: &Context) -> Result<(), Failure> {
    monitor::print_heading(context, &format!("Monitoring volume {:?}...", id_length.format(&volume.id)));
    let (deadline, mut index) = (Instant::now() + READY_TIMEOUT, 0);
    loop {
        let response = context.client.host_volume(&volume.id, index).await;
        let response = response.map_err(|error| Failure::from_api_error("monitoring volume", &error))?;
        let state = response.value.state;
        if state == "ready" {
            monitor::print_heading(context, &format!("Volume {:?} ready", volume.name));
            return Ok(());
        }
        if state != "pending" || Instant::now() > deadline {
            let status_command = suggested_command("node status", "", &volume.node_id);
            return Err(Failure::new(format!(
                "Volume {:?} is {state}: its node does not report it. See '{status_command}'",
                volume.name
            )));
        }
        index = response.meta.index.max(1);
    }
}
