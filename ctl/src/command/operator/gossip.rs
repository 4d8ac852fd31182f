//! `operator gossip keyring`: manages the gossip encryption keys.

use clap::Subcommand;
use nomadd_api::Request;
use serde_json::{Value, json};

use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure, format_error_chain};

/// The `operator gossip` command group.
#[derive(Debug, Subcommand)]
pub enum Gossip {
    /// Manage the gossip encryption keys
    #[command(subcommand)]
    Keyring(Keyring),
}

/// The `operator gossip keyring` subcommands.
#[derive(Debug, Subcommand)]
pub enum Keyring {
    /// Generate a key and print it, without installing it
    Generate,
    /// Install a key on all servers, so that they can decrypt with it
    Install(Key),
    /// List the keys
    List,
    /// Remove a key from all servers
    Remove(Key),
    /// Make an installed key the primary key for encryption
    Use(Key),
}

/// The key argument of `install`, `use` and `remove`.
#[derive(Debug, clap::Args)]
pub struct Key {
    /// Base64-encoded key
    key: Vec<String>,
}

impl Gossip {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        let Self::Keyring(command) = self;
        let (operation, progress_message, key) = match &command {
            Keyring::Generate => return generate(),
            Keyring::List => return list(&context).await,
            Keyring::Install(key) => ("install", "Installing new gossip encryption key...", key),
            Keyring::Use(key) => ("use", "Changing primary gossip encryption key...", key),
            Keyring::Remove(key) => ("remove", "Removing gossip encryption key...", key),
        };
        let key = arguments::exactly_one(&key.key, "<key>", &format!("operator gossip keyring {operation}"))?;
        println!("{progress_message}");
        let request = Request::put(format!("/v1/agent/keyring/{operation}")).json(&json!({ "Key": key }));
        let pending_response = context
            .client
            .bytes(request.map_err(|error| Failure::new(format!("error: {}", format_error_chain(&error))))?);
        pending_response.await.map_err(|error| Failure::new(format!("error: {}", format_error_chain(&error))))?;
        Ok(0)
    }
}

/// Generates and prints a gossip key.
pub fn generate() -> CommandResult {
    use base64::Engine as _;
    let mut key = [0_u8; 32];
    getrandom::fill(&mut key).map_err(|error| Failure::new(format!("Error reading random data: {error}")))?;
    println!("{}", base64::engine::general_purpose::STANDARD.encode(key));
    Ok(0)
}

async fn list(context: &Context) -> CommandResult {
    println!("Gathering installed encryption keys...");
    let response = context.client.call::<Value>(Request::get("/v1/agent/keyring/list")).await;
    let value = response.map_err(|error| Failure::new(format!("error: {}", format_error_chain(&error))))?.value;
    println!("Key");
    for key in value["Keys"].as_object().into_iter().flat_map(serde_json::Map::keys) {
        println!("{key}");
    }
    Ok(0)
}
