//! `scaling policy`: lists and shows the scaling policies that jobs define.

use std::collections::BTreeMap;

use clap::Subcommand;
use nomadd_api::{ApiError, Request};
use nomadd_model::{ScalingPolicy, ScalingPolicyListStub};
use serde_json::Value;

use super::find;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::{KeyValueBlock, Table};
use crate::text::IdLength;

/// The `scaling` command group.
#[derive(Debug, Subcommand)]
pub enum Scaling {
    /// Inspect scaling policies
    #[command(subcommand)]
    Policy(Policy),
}

/// The `scaling policy` subcommands.
#[derive(Debug, Subcommand)]
pub enum Policy {
    /// Show one policy
    Info(Info),
    /// List scaling policies
    List(List),
}

/// Arguments of `scaling policy info`.
#[derive(Debug, clap::Args)]
pub struct Info {
    /// Policy ID or prefix
    policy: Vec<String>,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

/// Arguments of `scaling policy list`.
#[derive(Debug, clap::Args)]
pub struct List {
    /// List only the policies of this job
    #[arg(long, value_name = "JOB", default_value = "", hide_default_value = true)]
    job: String,
    /// List only policies of this type, such as horizontal
    #[arg(long = "type", value_name = "TYPE", default_value = "", hide_default_value = true)]
    kind: String,
    /// Show full IDs
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

impl Scaling {
    /// Runs the selected subcommand.
    pub async fn run(self, context: Context) -> CommandResult {
        match self {
            Self::Policy(Policy::Info(args)) => info(args, &context).await,
            Self::Policy(Policy::List(args)) => list(args, &context).await,
        }
    }
}

async fn list(args: List, context: &Context) -> CommandResult {
    let to_failure = |error: ApiError| Failure::from_api_error("listing scaling policies", &error);
    let request = Request::get("/v1/scaling/policies").query("job", &args.job).query("type", &args.kind);
    let value = context.client.call::<Value>(request).await.map_err(to_failure)?.value;
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let found: Option<Vec<ScalingPolicyListStub>> =
        serde_json::from_value(value).map_err(|error| to_failure(ApiError::Decode(error)))?;
    println!("{}", format_table(&found.unwrap_or_default(), IdLength::from_verbose(args.verbose)));
    Ok(0)
}

async fn info(args: Info, context: &Context) -> CommandResult {
    let prefix = match args.policy.as_slice() {
        [prefix] => prefix,
        [] if args.output.is_machine_readable() => {
            let (job, kind) = (String::new(), String::new());
            return list(List { job, kind, verbose: args.verbose, output: args.output }, context).await;
        }
        _ => {
            let message = "This command takes one of the following argument conditions:\n * A single <policy_id>\n * No arguments, with output format specified";
            return Err(Failure::usage(message, "scaling policy info"));
        }
    };
    let id_length = IdLength::from_verbose(args.verbose);
    let found = find::scaling_policy(context, prefix, id_length).await?;
    let to_failure = |error: ApiError| Failure::from_api_error("querying scaling policy", &error);
    let request = Request::get(format!("/v1/scaling/policy/{}", found.id));
    let value = context.client.call::<Value>(request).await.map_err(to_failure)?.value;
    if let Some(text) = args.output.render(&value)? {
        print!("{text}");
        return Ok(0);
    }
    let policy: ScalingPolicy = serde_json::from_value(value).map_err(|error| to_failure(ApiError::Decode(error)))?;
    println!("{}", format_policy(&policy, id_length)?);
    Ok(0)
}

fn format_policy(policy: &ScalingPolicy, id_length: IdLength) -> Result<String, Failure> {
    let block = KeyValueBlock::new()
        .with("ID", id_length.format(policy.id))
        .with("Enabled", policy.enabled)
        .with("Target", format_target(&policy.target))
        .with("Min", policy.min)
        .with("Max", policy.max);
    let rules = match policy.policy.is_empty() {
        true => None,
        false => OutputFlags { json: true, ..OutputFlags::default() }.render(&Value::Object(policy.policy.clone()))?,
    };
    Ok(format!("{}\n\nPolicy:\n{}", block.render(), rules.as_deref().unwrap_or("<empty>").trim_end()))
}

/// Formats policies as a table, sorted by target.
pub fn format_table(policies: &[ScalingPolicyListStub], id_length: IdLength) -> String {
    if policies.is_empty() {
        return "No policies found".to_owned();
    }
    let mut rows: Vec<_> = policies.iter().map(|policy| (format_target(&policy.target), policy)).collect();
    rows.sort_by(|(a, _), (b, _)| a.cmp(b));
    let mut table = Table::new(&["ID", "Enabled", "Type", "Target"]);
    for (target, policy) in rows {
        table.add_row([id_length.format(policy.id), policy.enabled.to_string(), policy.kind.clone(), target]);
    }
    table.render()
}

/// Formats a target as `Namespace:default,Job:web,Group:api`, followed by any other keys.
fn format_target(target: &BTreeMap<String, String>) -> String {
    const LEADING_KEYS: [&str; 3] = ["Namespace", "Job", "Group"];
    let leading = LEADING_KEYS.iter().filter_map(|name| target.get_key_value(*name));
    let rest = target.iter().filter(|(name, _)| !LEADING_KEYS.contains(&name.as_str()));
    leading.chain(rest).map(|(name, value)| format!("{name}:{value}")).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn policies_are_sorted_by_target() {
        let policy = |id: &str, job: &str| -> ScalingPolicyListStub {
            let target = json!({ "Group": "g", "Job": job, "Namespace": "default" });
            let id = format!("{id}-5716-5634-cb04-73349f2bbd0b");
            serde_json::from_value(json!({ "ID": id, "Enabled": true, "Type": "horizontal", "Target": target }))
                .unwrap()
        };
        let expected = "\
ID        Enabled  Type        Target
aaaaaaaa  true     horizontal  Namespace:default,Job:api,Group:g
cffa1cd8  true     horizontal  Namespace:default,Job:web,Group:g";
        assert_eq!(format_table(&[policy("cffa1cd8", "web"), policy("aaaaaaaa", "api")], IdLength::Short), expected);
        assert_eq!(format_table(&[], IdLength::Short), "No policies found");
    }

    #[test]
    fn one_policy_is_shown_with_its_rules() {
        let policy: ScalingPolicy = serde_json::from_value(json!({
            "ID": "cffa1cd8-5716-5634-cb04-73349f2bbd0b", "Enabled": true, "Min": 1, "Max": 5,
            "Target": { "Namespace": "default", "Job": "web", "Group": "g" }, "Policy": { "cooldown": "1m" },
        }))
        .unwrap();
        let expected = "\
ID      = cffa1cd8
Enabled = true
Target  = Namespace:default,Job:web,Group:g
Min     = 1
Max     = 5

Policy:
{
    \"cooldown\": \"1m\"
}";
        assert_eq!(format_policy(&policy, IdLength::Short).unwrap(), expected);
    }
}
