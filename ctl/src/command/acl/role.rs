//! `acl role`: creates, reads, updates and deletes roles.

use nomadd_model::{AclPolicyLink, AclRole};

use super::resource::{AclResource, EditArgs};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::{KeyValueBlock, Table};
use crate::text::or_none;

const RESOURCE: AclResource = AclResource {
    route: "role",
    list_route: "roles",
    singular: "ACL role",
    plural: "ACL roles",
    read_verb: "reading",
    empty_list_message: "No ACL roles found",
};

/// The `acl role` subcommands.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a role
    Create {
        #[command(flatten)]
        edit: EditArgs<Fields>,
    },
    /// Delete a role
    Delete {
        /// The role's ID
        id: String,
    },
    /// Show a role
    Info {
        /// The role's ID
        id: String,
        /// Look the role up by name instead of by ID
        #[arg(long)]
        by_name: bool,
        #[command(flatten)]
        output: OutputFlags,
    },
    /// List roles
    List(OutputFlags),
    /// Update a role; policies are added to the existing ones
    Update {
        /// The role's ID
        id: String,
        /// Replace all fields with those given here
        #[arg(long)]
        no_merge: bool,
        #[command(flatten)]
        edit: EditArgs<Fields>,
    },
}

/// The fields that `create` and `update` set.
#[derive(Debug, clap::Args)]
pub struct Fields {
    /// The role's name: letters, digits and dashes
    #[arg(long)]
    name: Option<String>,
    /// Description of the role
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// A policy of the role; can be repeated
    #[arg(long = "policy", value_name = "NAME")]
    policies: Vec<String>,
}

impl Fields {
    fn merge_into(self, mut role: AclRole) -> Result<AclRole, Failure> {
        role.name = self.name.map_or(role.name, Into::into);
        role.description = self.description.unwrap_or(role.description);
        for name in self.policies {
            if !role.policies.iter().any(|link| *link.name == *name) {
                role.policies.push(AclPolicyLink { name: name.into() });
            }
        }
        match (role.name.is_empty(), role.policies.is_empty()) {
            (true, _) => Err(Failure::new("ACL role name must be specified using the -name flag")),
            (_, true) => Err(Failure::new("At least one policy name must be specified using the -policy flag")),
            _ => Ok(role),
        }
    }
}

impl Command {
    pub async fn run(self, context: &Context) -> CommandResult {
        let (role, output) = match self {
            Self::Create { edit } => {
                (RESOURCE.create(None, &edit.fields.merge_into(AclRole::default())?, context).await?, edit.output)
            }
            Self::Delete { id } => {
                return RESOURCE.delete(&id, &format!("ACL role {id} successfully deleted"), context).await;
            }
            Self::Info { id, by_name, output } => {
                let resource = if by_name { AclResource { route: "role/name", ..RESOURCE } } else { RESOURCE };
                (resource.read(&id, context).await?, output)
            }
            Self::List(output) => return RESOURCE.list(&output, context, format_table).await,
            Self::Update { id, no_merge, edit: EditArgs { fields, output } } => {
                let change = |role: AclRole| {
                    fields.merge_into(if no_merge { AclRole { id: role.id, ..AclRole::default() } } else { role })
                };
                (RESOURCE.update(&id, context, change).await?, output)
            }
        };
        super::print_object(&role, &output, format_role)
    }
}

fn format_policy_names(role: &AclRole) -> String {
    let mut names: Vec<&str> = role.policies.iter().map(|link| &*link.name).collect();
    names.sort_unstable();
    names.join(",")
}

fn format_role(role: &AclRole) -> String {
    let block = KeyValueBlock::new()
        .with("ID", role.id)
        .with("Name", &role.name)
        .with("Description", &role.description)
        .with("Policies", format_policy_names(role))
        .with("Create Index", role.create_index)
        .with("Modify Index", role.modify_index);
    block.render()
}

fn format_table(roles: &[AclRole]) -> Table {
    let mut table = Table::new(&["ID", "Name", "Description", "Policies"]);
    for role in roles {
        table.add_row([
            role.id.to_string().as_str(),
            &role.name,
            or_none(&role.description),
            &format_policy_names(role),
        ]);
    }
    table
}
