//! `acl auth-method`: creates, reads, updates and deletes auth methods.

use std::collections::BTreeMap;

use nomadd_model::{AclAuthMethod, AclAuthMethodConfig, Duration, DurationString};
use serde_json::{Map, Value};

use super::resource::{AclResource, EditArgs};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::input;
use crate::output::OutputFlags;
use crate::table::{KeyValueBlock, Table};

const RESOURCE: AclResource = AclResource {
    route: "auth-method",
    list_route: "auth-methods",
    singular: "ACL auth method",
    plural: "ACL auth methods",
    read_verb: "reading",
    empty_list_message: "No ACL auth methods found",
};

/// The `acl auth-method` subcommands.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create an auth method
    Create {
        /// Name of the method: letters, digits and dashes
        #[arg(long)]
        name: String,
        #[command(flatten)]
        edit: EditArgs<Fields>,
    },
    /// Delete an auth method and its binding rules
    Delete {
        /// The method's name
        name: String,
    },
    /// Show an auth method
    Info {
        /// The method's name
        name: String,
        #[command(flatten)]
        output: OutputFlags,
    },
    /// List auth methods
    List(OutputFlags),
    /// Change an auth method
    Update {
        /// The method's name
        name: String,
        #[command(flatten)]
        edit: EditArgs<Fields>,
    },
}

/// The fields that `create` and `update` set.
#[derive(Debug, clap::Args)]
pub struct Fields {
    /// Type of the auth method
    #[arg(long = "type", value_name = "TYPE", value_parser = ["OIDC", "JWT"], ignore_case = true)]
    kind: Option<String>,
    /// Lifetime of the tokens it issues, such as 1h
    #[arg(long, value_name = "DURATION", value_parser = super::parse_duration)]
    max_token_ttl: Option<Duration>,
    /// Whether its tokens are valid in this region (local) or in all (global)
    #[arg(long, value_name = "LOCALITY", value_parser = ["local", "global"])]
    token_locality: Option<String>,
    /// Format of its tokens' names [default: ${auth_method_type}-${auth_method_name}]
    #[arg(long, value_name = "FORMAT")]
    token_name_format: Option<String>,
    /// Make it the default method for login
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_parser = clap::builder::BoolishValueParser::new())]
    default: Option<bool>,
    /// Complete configuration as JSON: @FILE, - for standard input, or the JSON itself
    #[arg(long, value_name = "JSON")]
    config: Option<String>,
}

impl Fields {
    fn merge_into(self, mut method: AclAuthMethod) -> Result<AclAuthMethod, Failure> {
        let Self { kind, max_token_ttl, token_locality, token_name_format, default, config } = self;
        method.kind = kind.map_or(method.kind, |kind| kind.to_uppercase().into());
        method.max_token_ttl = max_token_ttl.map_or(method.max_token_ttl, DurationString);
        method.token_locality = token_locality.map_or(method.token_locality, Into::into);
        method.token_name_format = token_name_format.unwrap_or(method.token_name_format);
        method.default = default.unwrap_or(method.default);
        method.config = config.as_deref().map(read_config).transpose()?.or(method.config);
        let required = [
            ("type", method.kind.is_empty()),
            ("max-token-ttl", method.max_token_ttl.0.0 == 0),
            ("token-locality", method.token_locality.is_empty()),
            ("config", method.config.is_none()),
        ];
        RESOURCE.require_flags(&required).map(|()| method)
    }
}

impl Command {
    pub async fn run(self, context: &Context) -> CommandResult {
        let (method, output, title) = match self {
            Self::Create { name, edit } => {
                let method = edit.fields.merge_into(AclAuthMethod { name: name.into(), ..AclAuthMethod::default() })?;
                (RESOURCE.create(None, &method, context).await?, edit.output, "Created ACL auth method:\n")
            }
            Self::Delete { name } => {
                return RESOURCE.delete(&name, &format!("ACL auth method {name} successfully deleted"), context).await;
            }
            Self::Info { name, output } => (RESOURCE.read(&name, context).await?, output, ""),
            Self::List(output) => return RESOURCE.list(&output, context, format_table).await,
            Self::Update { name, edit } => {
                let method = RESOURCE.update(&name, context, |method| edit.fields.merge_into(method)).await?;
                (method, edit.output, "Updated ACL auth method:\n")
            }
        };
        super::print_object(&method, &output, |method| format!("{title}{}", format_method(method, context)))
    }
}

/// Parses `-config`. Unknown keys are rejected, because a misspelt `BoundAudiences` would widen access. Errors never
/// quote a value.
fn read_config(argument: &str) -> Result<AclAuthMethodConfig, Failure> {
    let invalid = |reason: String| Failure::new(format!("Error parsing the auth method's -config: {reason}"));
    let json = match input::path_from_argument(argument) {
        Some(path) => input::read_text(path, nomadd_hcl::data::MAX_FILE_BYTES)
            .map_err(|error| invalid(format!("{path}: {error}")))?,
        None => argument.to_owned(),
    };
    let fields: Map<String, Value> = serde_json::from_str(&json).map_err(|error| {
        invalid(format!(
            "line {}, column {}: a JSON object is expected; use @FILE to read a file",
            error.line(),
            error.column()
        ))
    })?;
    let known_keys = AclAuthMethodConfig::FIELDS;
    for (key, value) in &fields {
        if !known_keys.iter().any(|name| name.eq_ignore_ascii_case(key)) {
            let suggestion = nomadd_text::closest_match(key, known_keys.iter().copied());
            let hint = suggestion.map_or_else(
                || format!("the keys are {}", known_keys.join(", ")),
                |name| format!("did you mean {name:?}?"),
            );
            return Err(invalid(format!("unknown key {key:?}; {hint}")));
        }
        if serde_json::from_value::<AclAuthMethodConfig>(serde_json::json!({ key: value })).is_err() {
            return Err(invalid(format!(
                "the value of {key:?} has the wrong type; a list needs brackets even with one item"
            )));
        }
    }
    serde_json::from_value(fields.into()).map_err(|_| invalid("a value has the wrong type".to_owned()))
}

fn format_method(method: &AclAuthMethod, context: &Context) -> String {
    let block = KeyValueBlock::new()
        .with("Name", &method.name)
        .with("Type", &method.kind)
        .with("Locality", &method.token_locality)
        .with("Max Token TTL", method.max_token_ttl.0)
        .with("Token Name Format", &method.token_name_format)
        .with("Default", method.default)
        .with("Create Index", method.create_index)
        .with("Modify Index", method.modify_index);
    let Some(config) = &method.config else { return block.render() };
    let format_mappings = |mappings: &BTreeMap<String, String>| {
        mappings.iter().map(|(claim, name)| format!("{{{claim}: {name}}}")).collect::<Vec<_>>().join("; ")
    };
    let details = KeyValueBlock::new()
        .with("JWT Validation Public Keys", config.jwt_validation_pub_keys.join(","))
        .with("JWKS URL", &config.jwks_url)
        .with("OIDC Discovery URL", &config.oidc_discovery_url)
        .with("OIDC Client ID", &config.oidc_client_id)
        .with("OIDC Client Secret", if config.oidc_client_secret.0.is_empty() { "" } else { "redacted" })
        .with("OIDC Enable PKCE", config.oidc_enable_pkce)
        .with("OIDC Disable UserInfo", config.oidc_disable_user_info)
        .with("OIDC Scopes", config.oidc_scopes.join(","))
        .with("Bound audiences", config.bound_audiences.join(","))
        .with("Bound issuer", config.bound_issuer.join(","))
        .with("Allowed redirects URIs", config.allowed_redirect_uris.join(","))
        .with("Discovery CA pem", config.discovery_ca_pem.join(","))
        .with("JWKS CA cert", &config.jwks_ca_cert)
        .with("Signing algorithms", config.signing_algs.join(","))
        .with("Expiration Leeway", config.expiration_leeway.0)
        .with("NotBefore Leeway", config.not_before_leeway.0)
        .with("ClockSkew Leeway", config.clock_skew_leeway.0)
        .with("Claim mappings", format_mappings(&config.claim_mappings))
        .with("List claim mappings", format_mappings(&config.list_claim_mappings));
    format!("{}\n\n{}\n{}", block.render(), context.bold("Auth Method Config"), details.render())
}

fn format_table(methods: &[AclAuthMethod]) -> Table {
    let mut table = Table::new(&["Name", "Type", "Default"]);
    methods.iter().for_each(|method| table.add_row([&*method.name, &*method.kind, &method.default.to_string()]));
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_an_invalid_config_without_quoting_its_values() {
        assert_eq!(read_config(r#"{"jwksurl": "https://a"}"#).unwrap().jwks_url, "https://a");
        for (json, expected) in [
            (r#"{"BoundAudience": ["s3cret"]}"#, "did you mean \"BoundAudiences\"?"),
            (r#"{"BoundAudiences": "s3cret"}"#, "the value of \"BoundAudiences\" has the wrong type"),
            (r#""s3cret""#, "a JSON object is expected"),
        ] {
            let message = read_config(json).unwrap_err().message;
            assert!(message.contains(expected) && !message.contains("s3cret"), "{message}");
        }
    }
}
