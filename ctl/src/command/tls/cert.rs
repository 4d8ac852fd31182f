//! The `tls cert` command group.

pub mod create;
pub mod info;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `tls cert` subcommands.
#[derive(Debug, Subcommand)]
pub enum Cert {
    /// Create a certificate
    Create(create::Args),
    /// Show a certificate
    Info(info::Args),
}

impl Cert {
    /// Runs the selected subcommand.
    pub fn run(self, context: &Context) -> CommandResult {
        match self {
            Self::Create(args) => create::run(args, context),
            Self::Info(args) => info::run(&args),
        }
    }
}
