//! `acl policy`: writes, reads and deletes policies.

use nomadd_api::Request;
use nomadd_model::{AclPolicy, AclToken, JobAcl};
use serde::de::IgnoredAny;

use super::resource::AclResource;
use crate::command::job::requests;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::specfile;
use crate::table::{KeyValueBlock, Table};
use crate::text::{or_none, printable_lines};

const RESOURCE: AclResource = AclResource {
    route: "policy",
    list_route: "policies",
    singular: "ACL policy",
    plural: "ACL policies",
    read_verb: "fetching info on",
    empty_list_message: "No policies found",
};

/// The `acl policy` subcommands.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create or replace a policy; with -namespace it is attached to that namespace's workloads
    Apply(Apply),
    /// Delete a policy
    Delete {
        /// The policy's name
        name: String,
    },
    /// Show a policy with its rules
    Info {
        /// The policy's name
        name: String,
        #[command(flatten)]
        output: OutputFlags,
    },
    /// List policies
    List(OutputFlags),
    /// List the policies of your own token or workload identity
    #[command(name = "self")]
    SelfPolicies(OutputFlags),
}

/// Arguments of `acl policy apply`.
#[derive(Debug, clap::Args)]
pub struct Apply {
    /// The policy's name
    name: String,
    /// The file with its rules, or - for standard input
    path: String,
    /// Description of the policy
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// Attach it to the workloads of this job; needs -namespace
    #[arg(long)]
    job: Option<String>,
    /// Attach it only to this group of the job
    #[arg(long, requires = "job")]
    group: Option<String>,
    /// Attach it only to this task of the group
    #[arg(long, requires = "group")]
    task: Option<String>,
}

impl Command {
    pub async fn run(self, context: &Context) -> CommandResult {
        match self {
            Self::Apply(args) => apply(args, context).await,
            Self::Delete { name } => {
                RESOURCE.delete(&name, &format!("Successfully deleted {name} policy!"), context).await
            }
            Self::Info { name, output } => {
                super::print_object(&RESOURCE.read(&name, context).await?, &output, |policy| {
                    format_policy(policy, context)
                })
            }
            Self::List(output) => RESOURCE.list(&output, context, format_table).await,
            Self::SelfPolicies(output) => {
                // This fails for a workload identity, which is not an ACL token.
                let token = context.client.call::<AclToken>(Request::get("/v1/acl/token/self")).await;
                if !output.is_machine_readable() && token.is_ok_and(|token| token.value.is_management()) {
                    println!("This is a management token. No individual policies are assigned.");
                    return Ok(0);
                }
                AclResource { list_route: "policy/self", ..RESOURCE }
                    .list(&output, context, format_workload_table)
                    .await
            }
        }
    }
}

async fn apply(args: Apply, context: &Context) -> CommandResult {
    let Apply { name, path: file, description, job, group, task } = args;
    // An empty value would widen the policy to all jobs, groups or tasks.
    if [&job, &group, &task].iter().any(|value| value.as_deref() == Some("")) {
        return Err(Failure::usage("-job, -group and -task must not be empty", "acl policy apply"));
    }
    // NOMAD_NAMESPACE is ignored: it would grant the policy to every workload of the namespace by accident.
    let job_acl = match context.namespace_flag.as_deref().filter(|namespace| !namespace.is_empty()) {
        None if job.is_some() => {
            return Err(Failure::usage("-namespace is required if -job is set", "acl policy apply"));
        }
        namespace => namespace.map(|namespace| JobAcl {
            namespace: namespace.into(),
            job_id: job.unwrap_or_default().into(),
            group: group.unwrap_or_default().into(),
            task: task.unwrap_or_default().into(),
        }),
    };
    let (_, rules) = specfile::read_spec(&file)?;
    let description = description.unwrap_or_default();
    let policy = AclPolicy { name: name.as_str().into(), description, rules, job_acl, ..AclPolicy::default() };
    requests::call_with_body::<_, IgnoredAny>(
        context,
        Request::put(RESOURCE.path(&name)?),
        &policy,
        "writing ACL policy",
    )
    .await?;
    println!("Successfully wrote {name:?} ACL policy!");
    if let Some(workload) = policy.job_acl.filter(|workload| workload.job_id.is_empty()) {
        eprintln!("Because of -namespace, every workload in namespace {:?} now has this policy", &*workload.namespace);
    }
    Ok(0)
}

fn format_policy(policy: &AclPolicy, context: &Context) -> String {
    let block = KeyValueBlock::new()
        .with("Name", &policy.name)
        .with("Description", &policy.description)
        .with("CreateIndex", policy.create_index)
        .with("ModifyIndex", policy.modify_index);
    let mut text = block.render();
    if let Some(JobAcl { namespace, job_id, group, task }) =
        policy.job_acl.as_ref().filter(|job| !job.namespace.is_empty())
    {
        let block = KeyValueBlock::new()
            .with("Namespace", namespace)
            .with("JobID", job_id)
            .with("Group", group)
            .with("Task", task);
        text.push_str(&format!("\n\n{}\n{}", context.bold("Associated Workload"), block.render()));
    }
    let format_line = |line: &str| printable_lines(line) + "\n";
    format!("{text}\n\n{}\n\n{}", context.bold("Rules"), policy.rules.lines().map(format_line).collect::<String>())
}

fn format_table(policies: &[AclPolicy]) -> Table {
    let mut table = Table::new(&["Name", "Description"]);
    policies.iter().for_each(|policy| table.add_row([&*policy.name, or_none(&policy.description)]));
    table
}

fn format_workload_table(policies: &[AclPolicy]) -> Table {
    let mut table = Table::new(&["Name", "Job ID", "Group Name", "Task Name"]);
    for policy in policies {
        let JobAcl { job_id, group, task, .. } = policy.job_acl.clone().unwrap_or_default();
        table.add_row([&*policy.name, &*job_id, &*group, &*task].map(or_none));
    }
    table
}
