//! The group `kv`: the key-value store, with the commands and the export format of Consul.

mod get;
mod transfer;
mod write;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::Outcome;

/// A command about the key-value store.
#[derive(Debug, Subcommand)]
pub enum Kv {
    /// Delete a key, or all keys with a prefix
    Delete(write::Delete),
    /// Print keys and values as JSON
    Export(transfer::Export),
    /// Print a value, or list keys
    Get(get::Args),
    /// Write the keys of an export, ours or Consul's
    Import(transfer::Import),
    /// Set the value of a key
    Put(write::Put),
}

impl Kv {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> Outcome {
        match self {
            Self::Delete(args) => write::delete(args, context).await,
            Self::Export(args) => transfer::export(args, context).await,
            Self::Get(args) => get::run(args, context).await,
            Self::Import(args) => transfer::import(args, context).await,
            Self::Put(args) => write::put(args, context).await,
        }
    }
}

/// Keys have no leading slash, but people type one.
fn key(typed: &str) -> &str {
    typed.strip_prefix('/').unwrap_or(typed)
}
