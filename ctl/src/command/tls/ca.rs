//! The `tls ca` command group.

pub mod create;
pub mod info;

use clap::Subcommand;

use crate::failure::CommandResult;

/// The `tls ca` subcommands.
#[derive(Debug, Subcommand)]
pub enum Ca {
    /// Create a certificate authority
    Create(Box<create::Args>),
    /// Show a certificate authority
    Info(info::Args),
}

impl Ca {
    /// Runs the selected subcommand.
    pub fn run(self) -> CommandResult {
        match self {
            Self::Create(args) => create::run(*args),
            Self::Info(args) => info::run(&args),
        }
    }
}
