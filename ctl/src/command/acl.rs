//! The `acl` command group: one file for each kind of object.

mod auth_method;
mod binding_rule;
mod policy;
mod resource;
mod role;
pub mod token;

use clap::Subcommand;
use nomadd_model::Time;
use serde::Serialize;

use crate::context::Context;
use crate::failure::CommandResult;
use crate::output::OutputFlags;

/// The `acl` subcommands.
#[derive(Debug, Subcommand)]
pub enum Acl {
    /// Manage OIDC and JWT auth methods
    #[command(subcommand)]
    AuthMethod(auth_method::Command),
    /// Manage the rules that grant roles and policies at login
    #[command(subcommand)]
    BindingRule(binding_rule::Command),
    /// Create the first management token
    Bootstrap(token::Bootstrap),
    /// Manage policies
    #[command(subcommand)]
    Policy(policy::Command),
    /// Manage roles, which are named sets of policies
    #[command(subcommand)]
    Role(role::Command),
    /// Manage tokens
    #[command(subcommand)]
    Token(token::Command),
}

impl Acl {
    /// Runs the command.
    pub async fn run(self, context: &Context) -> CommandResult {
        match self {
            Self::AuthMethod(command) => command.run(context).await,
            Self::BindingRule(command) => command.run(context).await,
            Self::Bootstrap(args) => token::bootstrap(args, context).await,
            Self::Policy(command) => command.run(context).await,
            Self::Role(command) => command.run(context).await,
            Self::Token(command) => command.run(context).await,
        }
    }
}

/// Prints an object in the requested output format, or by default with `format_text`.
fn print_object<T: Serialize>(
    object: &T,
    output: &OutputFlags,
    format_text: impl FnOnce(&T) -> String,
) -> CommandResult {
    if !output.print_if_formatted(object)? {
        println!("{}", format_text(object));
    }
    Ok(0)
}

/// Formats a time as Go does: `2026-11-21 03:03:53.091365508 +0000 UTC`.
fn format_time(time: Time) -> String {
    time.to_rfc3339().replace('T', " ").replace('Z', " +0000 UTC")
}

/// Parses the value of a flag such as `-ttl`.
fn parse_duration(text: &str) -> Result<nomadd_model::Duration, String> {
    let parsed = nomadd_model::Duration::parse(text).ok().filter(|duration| duration.0 >= 0);
    parsed.ok_or_else(|| "a duration such as 30m or 8h is expected".to_owned())
}
