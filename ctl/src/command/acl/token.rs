//! `acl token` and `acl bootstrap`.

use nomadd_api::Request;
use nomadd_model::{AclRoleLink, AclToken, BootstrapRequest, Duration, DurationString, ObjectId, Redacted};

use super::resource::{AclResource, EditArgs};
use crate::command::job::requests;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::{KeyValueBlock, Table};
use crate::{input, text};

const RESOURCE: AclResource = AclResource {
    route: "token",
    list_route: "tokens",
    singular: "token",
    plural: "ACL tokens",
    read_verb: "fetching",
    empty_list_message: "No tokens found",
};

/// The `acl token` subcommands.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a token
    Create(Create),
    /// Delete a token
    Delete {
        /// The token's accessor ID
        accessor: String,
    },
    /// Show a token with its secret
    Info {
        /// The token's accessor ID
        accessor: String,
        #[command(flatten)]
        output: OutputFlags,
    },
    /// List tokens
    List(OutputFlags),
    /// Show your own token
    #[command(name = "self")]
    SelfToken(OutputFlags),
    /// Change the name, type, policies or roles of a token
    Update {
        /// The token's accessor ID
        accessor: String,
        #[command(flatten)]
        edit: EditArgs<Fields>,
    },
}

/// The fields that `create` and `update` set.
#[derive(Debug, clap::Args)]
pub struct Fields {
    /// Human-readable name of the token
    #[arg(long)]
    name: Option<String>,
    /// Token type; a management token has all permissions [default: client]
    #[arg(long = "type", value_name = "TYPE", value_parser = ["client", "management"])]
    kind: Option<String>,
    /// A policy of the token; can be repeated, and replaces all earlier ones
    #[arg(long = "policy", value_name = "NAME")]
    policies: Vec<String>,
    /// A role of the token; can be repeated, and replaces all earlier ones
    #[arg(long = "role-id", value_name = "ID", value_parser = parse_role_id)]
    role_ids: Vec<ObjectId>,
    /// Like -role-id, but by the role's name
    #[arg(long = "role-name", value_name = "NAME")]
    role_names: Vec<String>,
}

/// Arguments of `acl token create`.
#[derive(Debug, clap::Args)]
pub struct Create {
    #[command(flatten)]
    fields: Fields,
    /// Make it valid in all regions
    #[arg(long)]
    global: bool,
    /// Time after which the token expires, such as 8h
    #[arg(long, value_name = "DURATION", value_parser = super::parse_duration)]
    ttl: Option<Duration>,
    /// Give it this accessor ID, and the secret that is in FILE
    #[arg(long, value_name = "UUID", requires = "secret_file")]
    accessor: Option<String>,
    /// With -accessor: the file with the secret ID, or - for standard input
    #[arg(value_name = "FILE", requires = "accessor")]
    secret_file: Option<String>,
    #[command(flatten)]
    output: OutputFlags,
}

/// Arguments of `acl bootstrap`.
#[derive(Debug, clap::Args)]
pub struct Bootstrap {
    /// A file with the UUID to use as its secret, or - for standard input [default: a random one]
    #[arg(value_name = "FILE")]
    secret_file: Option<String>,
    #[command(flatten)]
    output: OutputFlags,
}

fn parse_role_id(text: &str) -> Result<ObjectId, &'static str> {
    text.parse().map_err(|_| "a full role ID is expected; use -role-name for a name")
}

impl Fields {
    fn apply(self, token: &mut AclToken) {
        let Self { name, kind, policies, role_ids, role_names } = self;
        if let Some(name) = name {
            token.name = name;
        }
        if let Some(kind) = kind {
            token.kind = kind.into();
        }
        // A management token has no policies and roles.
        if token.is_management() || !policies.is_empty() {
            token.policies = policies.into_iter().map(Into::into).collect();
        }
        if token.is_management() || !role_ids.is_empty() || !role_names.is_empty() {
            let by_id = role_ids.into_iter().map(|id| AclRoleLink { id, ..AclRoleLink::default() });
            let by_name =
                role_names.into_iter().map(|name| AclRoleLink { name: name.into(), ..AclRoleLink::default() });
            token.roles = by_id.chain(by_name).collect();
        }
    }
}

impl Command {
    pub async fn run(self, context: &Context) -> CommandResult {
        let (token, output) = match self {
            Self::Create(Create { fields, global, ttl, accessor, secret_file, output }) => {
                let mut token = AclToken {
                    kind: AclToken::CLIENT.into(),
                    global,
                    expiration_ttl: DurationString(ttl.unwrap_or_default()),
                    accessor_id: accessor.as_deref().unwrap_or_default().into(),
                    secret_id: read_secret(secret_file.as_deref())?,
                    ..AclToken::default()
                };
                fields.apply(&mut token);
                (RESOURCE.create(accessor.as_deref(), &token, context).await?, output)
            }
            Self::Delete { accessor } => {
                return RESOURCE.delete(&accessor, &format!("Token {accessor} successfully deleted"), context).await;
            }
            Self::Info { accessor, output } => (RESOURCE.read(&accessor, context).await?, output),
            Self::List(output) => return RESOURCE.list(&output, context, format_table).await,
            Self::SelfToken(_) if context.client.token.is_empty() => {
                return Err(Failure::new("No token present in the environment or set via the -token flag"));
            }
            Self::SelfToken(output) => {
                (requests::call(context, Request::get("/v1/acl/token/self"), "fetching self token").await?, output)
            }
            Self::Update { accessor, edit: EditArgs { fields, output } } => {
                let change = |mut token| {
                    fields.apply(&mut token);
                    Ok(token)
                };
                (RESOURCE.update(&accessor, context, change).await?, output)
            }
        };
        print_token(&token, &output)
    }
}

pub async fn bootstrap(args: Bootstrap, context: &Context) -> CommandResult {
    // The secret is shown only once, so an invalid output template (`-t`) must fail before the request is sent.
    args.output.render(&serde_json::to_value(AclToken::default()).unwrap_or_default())?;
    let body = BootstrapRequest { bootstrap_secret: read_secret(args.secret_file.as_deref())? };
    let token = requests::call_with_body(context, Request::put("/v1/acl/bootstrap"), &body, "bootstrapping").await?;
    print_token(&token, &args.output)
}

fn read_secret(file: Option<&str>) -> Result<Redacted<String>, Failure> {
    // The error omits the path, which may be the secret itself, passed by mistake.
    let to_failure = |error| Failure::new(format!("Error reading the file with the secret ID: {error}"));
    Ok(Redacted(file.map(input::read_secret).transpose().map_err(to_failure)?.unwrap_or_default()))
}

/// Prints a token with its secret.
pub fn print_token(token: &AclToken, output: &OutputFlags) -> CommandResult {
    super::print_object(token, output, format_token)
}

fn format_token(token: &AclToken) -> String {
    let block = KeyValueBlock::new()
        .with("Accessor ID", &token.accessor_id)
        .with("Secret ID", &token.secret_id.0)
        .with("Name", &token.name)
        .with("Type", &token.kind)
        .with("Global", token.global)
        .with("Create Time", super::format_time(token.create_time))
        .with("Expiry Time", token.expiration_time.map(super::format_time).unwrap_or_default())
        .with("Create Index", token.create_index)
        .with("Modify Index", token.modify_index);
    if token.is_management() {
        return block.with("Policies", "n/a").with("Roles", "n/a").render();
    }
    let mut roles = Table::new(&["ID", "Name"]);
    token.roles.iter().for_each(|role| roles.add_row([role.id.to_string(), role.name.to_string()]));
    let roles = if roles.is_empty() { "<none>".to_owned() } else { roles.render() };
    let policies = format!("[{}]", token.policies.join(" "));
    format!("{}\n\nRoles\n{roles}", block.with("Policies", policies).render())
}

fn format_table(tokens: &[AclToken]) -> Table {
    let now = text::now();
    let mut table = Table::new(&["Name", "Type", "Global", "Accessor ID", "Expired"]);
    for token in tokens {
        let (global, expired) = (token.global.to_string(), token.is_expired(now).to_string());
        table.add_row([text::or_none(&token.name), &token.kind, &global, &token.accessor_id, &expired]);
    }
    table
}
