//! `namespace apply`: writes a namespace from a file, from standard input, or from its name and flags.

use std::io::ErrorKind;

use nomadd_api::Request;
use nomadd_model::{Namespace, NamespaceCapabilities, NamespaceNodePoolConfiguration};

use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::specfile::{self, SpecFields};

/// Arguments of `namespace apply`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// A file (HCL or JSON), - for standard input, or the name of a namespace
    input: Vec<String>,
    /// Description of the namespace
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// The quota of the namespace
    #[arg(long, value_name = "NAME")]
    quota: Option<String>,
    /// Parse the input as API JSON (also detected without this flag)
    #[arg(long, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true", value_name = "BOOL", action = clap::ArgAction::Set)]
    json: bool,
}

/// Runs the command.
pub async fn run(args: Args, context: Context) -> CommandResult {
    let input = arguments::exactly_one(&args.input, "<input>", "namespace apply")?;
    // A namespace's name has no dot or slash, so with one the argument can only be a path.
    let may_be_name = input != "-" && !input.contains(['.', '/']);
    let namespace = match specfile::read(input) {
        Ok((name, text)) => {
            if args.description.is_some() || args.quota.is_some() {
                eprintln!("Warning: -description and -quota are ignored when a file is given");
            }
            match args.json || specfile::is_api_json(&text) {
                true => specfile::parse_api_json(&name, &text, Namespace::FIELDS)?,
                false => from_fields(SpecFields::parse(&name, &text)?)?,
            }
        }
        Err(error) if may_be_name && matches!(error.io_kind(), Some(ErrorKind::NotFound | ErrorKind::IsADirectory)) => {
            from_name_and_flags(input, &args, &context).await?
        }
        Err(error) => return Err(Failure::new(format!("Error reading {input}: {error}"))),
    };
    let to_failure = |error: nomadd_api::ApiError| Failure::from_api_error("applying namespace", &error);
    let request = Request::put("/v1/namespace").json(&namespace).map_err(to_failure)?;
    context.client.bytes(request).await.map_err(to_failure)?;
    println!("Successfully applied namespace {:?}!", namespace.name);
    Ok(0)
}

/// Reads the named namespace, or creates an empty one, and applies the flags.
async fn from_name_and_flags(name: &str, args: &Args, context: &Context) -> Result<Namespace, Failure> {
    let pending_response = context
        .client
        .call::<Namespace>(Request::get(format!("/v1/namespace/{}", nomadd_api::encode_path_segment(name))));
    let mut namespace = match pending_response.await {
        Ok(response) => response.value,
        Err(error) if error.is_not_found() => Namespace { name: name.to_owned(), ..Namespace::default() },
        Err(error) => return Err(Failure::from_api_error("looking up namespace", &error)),
    };
    if let Some(description) = &args.description {
        namespace.description.clone_from(description);
    }
    if let Some(quota) = &args.quota {
        namespace.quota.clone_from(quota);
    }
    Ok(namespace)
}

fn from_fields(mut fields: SpecFields) -> Result<Namespace, Failure> {
    let mut namespace = Namespace {
        name: fields.take_string("name")?.unwrap_or_default(),
        description: fields.take_string("description")?.unwrap_or_default(),
        quota: fields.take_string("quota")?.unwrap_or_default(),
        meta: fields.take_map("meta")?.unwrap_or_default(),
        required_extra_claims: fields.take_map("required_extra_claims")?.unwrap_or_default(),
        optional_extra_claims: fields.take_map("optional_extra_claims")?.unwrap_or_default(),
        ..Namespace::default()
    };
    if let Some(mut block) = fields.take_block("capabilities")? {
        namespace.capabilities = Some(NamespaceCapabilities {
            enabled_task_drivers: block.take_strings("enabled_task_drivers")?.unwrap_or_default(),
            disabled_task_drivers: block.take_strings("disabled_task_drivers")?.unwrap_or_default(),
            enabled_network_modes: block.take_strings("enabled_network_modes")?.unwrap_or_default(),
            disabled_network_modes: block.take_strings("disabled_network_modes")?.unwrap_or_default(),
        });
        block.reject_unknown_keys()?;
    }
    if let Some(mut block) = fields.take_block("node_pool_config")? {
        namespace.node_pool_configuration = Some(NamespaceNodePoolConfiguration {
            default: block.take_string("default")?.unwrap_or_default(),
            allowed: block.take_strings("allowed")?,
            denied: block.take_strings("denied")?.unwrap_or_default(),
        });
        block.reject_unknown_keys()?;
    }
    for (block_name, reason) in
        [("vault", "each task selects its own Vault cluster"), ("consul", "an agent has at most one Consul cluster")]
    {
        if fields.take_block(block_name)?.is_some() {
            return Err(Failure::new(format!("Error parsing input: a {block_name} block is not supported: {reason}")));
        }
    }
    fields.reject_unknown_keys()?;
    Ok(namespace)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_a_namespace_specification() {
        let text = r#"
            name = "team-b"
            description = "team b"
            meta { owner = "bob" }
            required_extra_claims { team = "b" }
            capabilities {
              enabled_task_drivers = ["raw_exec"]
              disabled_network_modes = ["bridge"]
            }
            node_pool_config {
              default = "gpu"
              allowed = ["arm*"]
            }
        "#;
        let parse_spec = |text| from_fields(SpecFields::parse("team-b.hcl", text)?);
        let namespace = parse_spec(text).unwrap_or_else(|failure| panic!("{}", failure.message));
        assert_eq!((namespace.name.as_str(), namespace.meta["owner"].as_str()), ("team-b", "bob"));
        assert_eq!(namespace.required_extra_claims["team"], "b");
        let capabilities = namespace.capabilities.unwrap_or_default();
        assert_eq!(
            (capabilities.enabled_task_drivers, capabilities.disabled_network_modes),
            (vec!["raw_exec".into()], vec!["bridge".into()])
        );
        let pools = namespace.node_pool_configuration.unwrap_or_default();
        assert_eq!((pools.default.as_str(), pools.allowed), ("gpu", Some(vec!["arm*".into()])));
        let as_json = r#"{"name": "team-b", "capabilities": {"enabled_task_drivers": ["raw_exec"]}}"#;
        assert_eq!(parse_spec(as_json).map(|namespace| namespace.name).ok().as_deref(), Some("team-b"));
        let invalid =
            parse_spec("name = \"a\"\ncapabilities {\n  enabled_drivers = []\n}").err().map(|failure| failure.message);
        assert!(
            invalid.as_deref().is_some_and(|text| text.contains("team-b.hcl:3:3") && text.contains("enabled_drivers")),
            "{invalid:?}"
        );
    }
}
