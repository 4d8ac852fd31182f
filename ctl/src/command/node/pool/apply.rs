//! `node pool apply`: writes a node pool from a file or standard input.

use nomadd_api::Request;
use nomadd_model::{NodePool, NodePoolSchedulerConfiguration};

use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::specfile::{self, SpecFields};

/// Arguments of `node pool apply`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// A file (HCL or JSON), or - for standard input
    input: Vec<String>,
    /// Parse the input as API JSON (also detected without this flag)
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", value_name = "BOOL", action = clap::ArgAction::Set)]
    json: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let input = arguments::exactly_one(&args.input, "<input>", "node pool apply")?;
    let (name, text) =
        specfile::read(input).map_err(|error| Failure::new(format!("Failed to read input {input}: {error}")))?;
    let parsed = if args.json || specfile::is_api_json(&text) {
        specfile::parse_api_json(&name, &text, NodePool::FIELDS)?
    } else {
        from_fields(SpecFields::parse(&name, &text)?)?
    };
    let pool: NodePool = parsed;
    let to_failure = |error: nomadd_api::ApiError| Failure::from_api_error("applying node pool", &error);
    let request = Request::put("/v1/node/pools").json(&pool).map_err(to_failure)?;
    context.client.bytes(request).await.map_err(to_failure)?;
    println!("Successfully applied node pool {:?}!", pool.name);
    Ok(0)
}

fn from_fields(mut fields: SpecFields) -> Result<NodePool, Failure> {
    let Some((name, mut block)) = fields.take_labelled_block("node_pool")? else {
        return Err(Failure::new("Failed to parse input: it has no node_pool \"NAME\" { … } block"));
    };
    fields.reject_unknown_keys()?;
    let mut pool = NodePool {
        name,
        description: block.take_string("description")?.unwrap_or_default(),
        meta: block.take_map("meta")?.unwrap_or_default(),
        node_identity_ttl: block.take_duration("node_identity_ttl")?.unwrap_or_default(),
        ..NodePool::default()
    };
    if let Some(mut scheduler) = block.take_block("scheduler_config")? {
        pool.scheduler_configuration = Some(NodePoolSchedulerConfiguration {
            scheduler_algorithm: scheduler.take_string("scheduler_algorithm")?.unwrap_or_default(),
            memory_oversubscription_enabled: scheduler.take_bool("memory_oversubscription_enabled")?,
        });
        scheduler.reject_unknown_keys()?;
    }
    block.reject_unknown_keys()?;
    Ok(pool)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_pool_specifications_including_the_examples() {
        let parse_spec = |text: &str| from_fields(SpecFields::parse("pool.hcl", text)?);
        for text in [super::super::init::HCL, super::super::init::HCL_SHORT] {
            let pool = parse_spec(text).unwrap_or_else(|failure| panic!("{}", failure.message));
            assert_eq!(pool.name, "example");
        }
        let text = "node_pool \"gpu\" {\n  node_identity_ttl = \"1h\"\n  scheduler_config {\n    scheduler_algorithm = \"spread\"\n    memory_oversubscription_enabled = true\n  }\n}\n";
        let pool = parse_spec(text).unwrap_or_else(|failure| panic!("{}", failure.message));
        let scheduler = pool.scheduler_configuration.unwrap_or_default();
        assert_eq!(
            (scheduler.scheduler_algorithm.as_str(), scheduler.memory_oversubscription_enabled),
            ("spread", Some(true))
        );
        assert_eq!(pool.node_identity_ttl, nomadd_model::Duration::from_secs(3600));
        for (invalid, expected) in [
            ("node_pool {\n}\n", "needs a name"),
            ("node_pool \"a\" {\n}\nnode_pool \"b\" {\n}\n", "only one node_pool"),
            ("pool \"a\" {\n}\n", "no node_pool"),
            ("node_pool \"a\" {\n  descripton = \"x\"\n}\n", "pool.hcl:2:3"),
        ] {
            let message = parse_spec(invalid).err().map(|failure| failure.message).unwrap_or_default();
            assert!(message.contains(expected), "{message} / {expected}");
        }
    }
}
