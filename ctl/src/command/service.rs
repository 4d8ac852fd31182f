//! The `service` command group: the registered service instances of both providers, `nomad` and `consul`.

mod info;
mod list;

use clap::Subcommand;

use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// The `service` subcommands.
#[derive(Debug, Subcommand)]
pub enum Service {
    /// Remove one instance from the registry
    Delete(Delete),
    /// Show the instances of a service and their health
    Info(info::Args),
    /// List the registered services
    List(list::Args),
}

/// Arguments of `service delete`.
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// The service's name and the instance's ID
    #[arg(value_name = "NAME ID")]
    positionals: Vec<String>,
}

impl Service {
    /// Runs the command.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Delete(args) => delete(args, &context).await,
            Self::Info(args) => info::run(args, &context).await,
            Self::List(args) => list::run(args, &context).await,
        }
    }
}

async fn delete(args: Delete, context: &Context) -> CommandResult {
    let [name, id] = args.positionals.as_slice() else {
        return Err(Failure::usage(
            "This command takes two arguments: <service_name> and <service_id>",
            "service delete",
        ));
    };
    let result = context.client.delete_service(name, id).await;
    result.map_err(|error| Failure::from_api_error("deleting service registration", &error))?;
    println!("Successfully deleted service registration");
    Ok(0)
}
