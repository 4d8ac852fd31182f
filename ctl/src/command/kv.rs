//! The `kv` command group: the key-value store, with the commands and the export format of Consul.

mod get;
mod import_export;
mod write;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::CommandResult;

/// The `kv` subcommands.
#[derive(Debug, Subcommand)]
pub enum Kv {
    /// Delete a key, or all keys with a prefix
    Delete(write::DeleteArgs),
    /// Print keys and values as JSON
    Export(import_export::Export),
    /// Print a value, or list keys
    Get(get::Args),
    /// Import keys from a nomadctl or Consul export
    Import(import_export::Import),
    /// Set the value of a key
    Put(write::PutArgs),
}

impl Kv {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> CommandResult {
        match self {
            Self::Delete(args) => write::delete(args, context).await,
            Self::Export(args) => import_export::export(args, context).await,
            Self::Get(args) => get::run(args, context).await,
            Self::Import(args) => import_export::import(args, context).await,
            Self::Put(args) => write::put(args, context).await,
        }
    }
}

/// Strips the leading slash that users often type. Keys have none.
fn normalize_key(input: &str) -> &str {
    input.strip_prefix('/').unwrap_or(input)
}
