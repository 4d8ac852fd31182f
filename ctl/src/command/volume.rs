//! The `volume` command group: CSI volumes and dynamic host volumes.

mod claim;
mod create;
mod delete;
mod init;
mod lookup;
mod snapshot;
mod spec;
pub mod status;

use clap::{Subcommand, ValueEnum};
use nomadd_model::{Redacted, SecretMap};

use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// The `volume` subcommands.
#[derive(Debug, Subcommand)]
pub enum Volume {
    /// List and delete the claims that bind groups to sticky host volumes
    #[command(subcommand)]
    Claim(claim::Claim),
    /// Create or expand a volume from a specification
    Create(create::CreateArgs),
    /// Delete a volume and its data
    Delete(delete::Delete),
    /// Remove a CSI volume from the cluster and keep its data
    Deregister(delete::Deregister),
    /// Release the claims of a node's terminal allocations on a CSI volume
    Detach(delete::Detach),
    /// Write an example volume specification
    Init(init::Args),
    /// Register an existing volume from a specification
    Register(create::RegisterArgs),
    /// Create, list and delete snapshots of CSI volumes
    #[command(subcommand)]
    Snapshot(snapshot::Snapshot),
    /// List volumes, or show one with its claims
    Status(status::Args),
}

/// The kind of a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// A volume of a CSI plugin
    Csi,
    /// A dynamic host volume
    Host,
}

impl Volume {
    /// Runs the command.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Claim(command) => command.run(&context).await,
            Self::Create(args) => create::create(args, &context).await,
            Self::Delete(args) => delete::delete(args, &context).await,
            Self::Deregister(args) => delete::deregister(args, &context).await,
            Self::Detach(args) => delete::detach(args, &context).await,
            Self::Init(args) => init::run(&args),
            Self::Register(args) => create::register(args, &context).await,
            Self::Snapshot(command) => command.run(&context).await,
            Self::Status(args) => status::run(args, &context).await,
        }
    }
}

/// Parses the values of a repeated flag of the form `KEY=VALUE`. Errors do not quote them, since they may be secrets.
fn parse_key_values(flag: &str, pairs: &[String]) -> Result<SecretMap, Failure> {
    let parsed = pairs.iter().map(|pair| match pair.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(Failure::new(format!("Each -{flag} must be in the format KEY=VALUE"))),
    });
    parsed.collect::<Result<_, _>>().map(Redacted)
}

/// Parses `-secret` for a request that carries secrets in a header, where commas separate them.
fn parse_header_secrets(pairs: &[String]) -> Result<SecretMap, Failure> {
    if pairs.iter().any(|pair| pair.contains(|c: char| c == ',' || c.is_control())) {
        return Err(Failure::new("A -secret of this command cannot contain a comma or a control character"));
    }
    parse_key_values("secret", pairs)
}
