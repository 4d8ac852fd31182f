//! `acl binding-rule`: creates, reads, updates and deletes binding rules.

use nomadd_model::AclBindingRule;

use super::resource::{AclResource, EditArgs};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::{KeyValueBlock, Table};
use crate::text::or_none;

const RESOURCE: AclResource = AclResource {
    route: "binding-rule",
    list_route: "binding-rules",
    singular: "ACL binding rule",
    plural: "ACL binding rules",
    read_verb: "reading",
    empty_list_message: "No ACL binding rules found",
};

/// The `acl binding-rule` subcommands.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a binding rule
    Create {
        #[command(flatten)]
        edit: EditArgs<Fields>,
    },
    /// Delete a binding rule
    Delete {
        /// The rule's ID
        id: String,
    },
    /// Show a binding rule
    Info {
        /// The rule's ID
        id: String,
        #[command(flatten)]
        output: OutputFlags,
    },
    /// List binding rules
    List(OutputFlags),
    /// Change a binding rule
    Update {
        /// The rule's ID
        id: String,
        /// Replace all fields but the auth method with those given here
        #[arg(long)]
        no_merge: bool,
        #[command(flatten)]
        edit: EditArgs<Fields>,
    },
}

/// The fields that `create` and `update` set.
#[derive(Debug, clap::Args)]
pub struct Fields {
    /// Description of the rule
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// The auth method whose sign-ins it applies to
    #[arg(long, value_name = "NAME")]
    auth_method: Option<String>,
    /// Expression over the mapped claims, such as '"ops" in list.groups'; empty matches every login
    #[arg(long, value_name = "EXPRESSION")]
    selector: Option<String>,
    /// Kind of access that a match grants
    #[arg(long, value_name = "TYPE", value_parser = ["role", "policy", "management"])]
    bind_type: Option<String>,
    /// Name of the role or policy; may contain ${value.CLAIM}
    #[arg(long, value_name = "NAME")]
    bind_name: Option<String>,
}

impl Fields {
    fn merge_into(self, mut rule: AclBindingRule) -> Result<AclBindingRule, Failure> {
        let Self { description, auth_method, selector, bind_type, bind_name } = self;
        rule.description = description.unwrap_or(rule.description);
        rule.auth_method = auth_method.map_or(rule.auth_method, Into::into);
        rule.selector = selector.unwrap_or(rule.selector);
        rule.bind_type = bind_type.map_or(rule.bind_type, Into::into);
        let is_management = rule.bind_type == "management";
        rule.bind_name = bind_name.unwrap_or(if is_management { String::new() } else { rule.bind_name });
        let required = [
            ("auth-method", rule.auth_method.is_empty()),
            ("bind-type", rule.bind_type.is_empty()),
            ("bind-name", rule.bind_name.is_empty() && !is_management),
        ];
        RESOURCE.require_flags(&required).map(|()| rule)
    }
}

impl Command {
    pub async fn run(self, context: &Context) -> CommandResult {
        let (rule, output) = match self {
            Self::Create { edit } => (
                RESOURCE.create(None, &edit.fields.merge_into(AclBindingRule::default())?, context).await?,
                edit.output,
            ),
            Self::Delete { id } => {
                return RESOURCE.delete(&id, &format!("ACL binding rule {id} successfully deleted"), context).await;
            }
            Self::Info { id, output } => (RESOURCE.read(&id, context).await?, output),
            Self::List(output) => return RESOURCE.list(&output, context, format_table).await,
            Self::Update { id, no_merge, edit: EditArgs { fields, output } } => {
                let change = |rule: AclBindingRule| {
                    fields.merge_into(match no_merge {
                        true => {
                            AclBindingRule { id: rule.id, auth_method: rule.auth_method, ..AclBindingRule::default() }
                        }
                        false => rule,
                    })
                };
                (RESOURCE.update(&id, context, change).await?, output)
            }
        };
        super::print_object(&rule, &output, format_rule)
    }
}

fn format_rule(rule: &AclBindingRule) -> String {
    let block = KeyValueBlock::new()
        .with("ID", rule.id)
        .with("Description", &rule.description)
        .with("Auth Method", &rule.auth_method)
        .with("Selector", format!("{:?}", rule.selector))
        .with("Bind Type", &rule.bind_type)
        .with("Bind Name", &rule.bind_name)
        .with("Create Time", super::format_time(rule.create_time))
        .with("Modify Time", super::format_time(rule.modify_time))
        .with("Create Index", rule.create_index)
        .with("Modify Index", rule.modify_index);
    block.render()
}

fn format_table(rules: &[AclBindingRule]) -> Table {
    let mut table = Table::new(&["ID", "Description", "Auth Method"]);
    rules
        .iter()
        .for_each(|rule| table.add_row([rule.id.to_string().as_str(), or_none(&rule.description), &rule.auth_method]));
    table
}
