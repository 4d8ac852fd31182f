//! The `tls` command group, which creates and inspects certificates without contacting an agent.

pub mod ca;
pub mod cert;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `tls` subcommands.
#[derive(Debug, Subcommand)]
pub enum Tls {
    /// Create and inspect a certificate authority
    #[command(subcommand)]
    Ca(ca::Ca),
    /// Create and inspect server, client and CLI certificates
    #[command(subcommand)]
    Cert(cert::Cert),
}

impl Tls {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Ca(command) => command.run(),
            Self::Cert(command) => command.run(&context),
        }
    }
}
