//! `volume claim`: the claims that bind groups to sticky host volumes.

use clap::Subcommand;
use nomadd_model::TaskGroupHostVolumeClaim;

use crate::command::{arguments, confirm, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::Table;
use crate::text::IdLength;

/// The `volume claim` subcommands.
#[derive(Debug, Subcommand)]
pub enum Claim {
    /// Delete a claim, so that its group may be placed on another volume
    Delete(Delete),
    /// List the claims
    List(List),
}

/// Arguments of `volume claim delete`.
#[derive(Debug, clap::Args)]
pub struct Delete {
    /// Claim ID or prefix
    id: Vec<String>,
    /// Skip the confirmation prompt
    #[arg(short = 'y')]
    yes: bool,
}

/// Arguments of `volume claim list`.
#[derive(Debug, clap::Args)]
pub struct List {
    /// List only the claims of this job
    #[arg(long)]
    job: Option<String>,
    /// List only the claims of this group
    #[arg(long)]
    group: Option<String>,
    /// List only the claims on volumes with this name
    #[arg(long, value_name = "NAME")]
    volume_name: Option<String>,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

impl Claim {
    pub async fn run(self, context: &Context) -> CommandResult {
        match self {
            Self::Delete(args) => delete(args, context).await,
            Self::List(args) => list(args, context).await,
        }
    }
}

async fn fetch_claims(context: &Context) -> Result<Vec<TaskGroupHostVolumeClaim>, Failure> {
    context
        .client
        .host_volume_claims()
        .await
        .map_err(|error| Failure::from_api_error("listing task group host volume claims", &error))
}

async fn list(args: List, context: &Context) -> CommandResult {
    let matches_filter = |filter: &Option<String>, value: &str| filter.as_ref().is_none_or(|filter| filter == value);
    let mut claims = fetch_claims(context).await?;
    claims.retain(|claim| {
        matches_filter(&args.job, &claim.job_id)
            && matches_filter(&args.group, &claim.task_group_name)
            && matches_filter(&args.volume_name, &claim.volume_name)
    });
    if !args.output.print_if_formatted(&claims)? {
        match claims.is_empty() {
            true => println!("No task group host volume claims found"),
            false => println!("{}", format_table(&claims, IdLength::from_verbose(args.verbose))),
        }
    }
    Ok(0)
}

async fn delete(args: Delete, context: &Context) -> CommandResult {
    let prefix = arguments::exactly_one(&args.id, "<claim_id>", "volume claim delete")?;
    if prefix.len() < 2 {
        return Err(Failure::new("Identifier must contain at least two characters."));
    }
    let mut found = fetch_claims(context).await?;
    found.retain(|claim| claim.id.starts_with(prefix));
    let claim = find::exact_or_only(
        found,
        |claim| claim.id == prefix,
        || format!("No claim(s) with prefix or ID {prefix:?} found"),
        |matches| format!("Prefix matched multiple claims\n\n{}", format_table(matches, IdLength::Full)),
    )?;
    let question = format!(
        "Without this claim, group {:?} of job {:?} may be placed on a volume that does not have its data. Delete it?",
        claim.task_group_name, claim.job_id
    );
    if !args.yes && !confirm::prompt(&question)? {
        println!("Cancelling claim deletion");
        return Ok(0);
    }
    let result = find::with_namespace(context, &claim.namespace).client.delete_host_volume_claim(&claim.id).await;
    result.map_err(|error| Failure::from_api_error("deleting claim", &error))?;
    println!("Task group host volume claim {} successfully deleted", claim.id);
    Ok(0)
}

fn format_table(claims: &[TaskGroupHostVolumeClaim], id_length: IdLength) -> String {
    let mut table = Table::new(&["ID", "Namespace", "Job ID", "Volume ID", "Volume Name"]);
    for claim in claims {
        table.add_row([
            &id_length.format(&claim.id),
            &claim.namespace,
            &claim.job_id,
            &id_length.format(&claim.volume_id),
            &claim.volume_name,
        ]);
    }
    table.render()
}
