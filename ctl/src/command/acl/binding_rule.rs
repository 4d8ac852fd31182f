//! `acl binding-rule`.

use nomadd_api::Request;
use nomadd_model::AclBindingRule;

use super::{path, read};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::Output;
use crate::table::{Block, Table};
use crate::text::or_none;

/// A command about binding rules.
#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create a binding rule
    Create {
        #[command(flatten)]
        fields: Fields,
        #[command(flatten)]
        output: Output,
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
        output: Output,
    },
    /// List binding rules
    List(Output),
    /// Change a binding rule
    Update {
        /// The rule's ID
        id: String,
        /// Replace all fields but the auth method with those given here
        #[arg(long)]
        no_merge: bool,
        #[command(flatten)]
        fields: Fields,
        #[command(flatten)]
        output: Output,
    },
}

/// What can be set and changed.
#[derive(Debug, clap::Args)]
pub struct Fields {
    /// What the rule is for
    #[arg(long, value_name = "TEXT")]
    description: Option<String>,
    /// The auth method whose sign-ins it applies to
    #[arg(long, value_name = "NAME")]
    auth_method: Option<String>,
    /// An expression over the mapped claims, such as '"ops" in list.groups'; empty matches everybody
    #[arg(long, value_name = "EXPRESSION")]
    selector: Option<String>,
    /// What a match grants
    #[arg(long, value_name = "TYPE", value_parser = ["role", "policy", "management"])]
    bind_type: Option<String>,
    /// The name of the role or policy; may hold ${value.CLAIM}
    #[arg(long, value_name = "NAME")]
    bind_name: Option<String>,
}

impl Fields {
    fn merged(self, mut rule: AclBindingRule) -> Result<AclBindingRule, Failure> {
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
        match required.iter().find(|(_, is_missing)| *is_missing) {
            Some((flag, _)) => Err(Failure::new(format!("An ACL binding rule needs the -{flag} flag"))),
            None => Ok(rule),
        }
    }
}

impl Command {
    pub async fn run(self, context: &Context) -> Outcome {
        let (rule, output) = match self {
            Self::Create { fields, output } => {
                let (request, rule) = (Request::put("/v1/acl/binding-rule"), fields.merged(AclBindingRule::default())?);
                (read::send(context, request, &rule, "creating ACL binding rule").await?, output)
            }
            Self::Delete { id } => {
                let done = format!("ACL binding rule {id} successfully deleted");
                return super::delete(context, path("binding-rule", &id)?, "deleting ACL binding rule", done).await;
            }
            Self::Info { id, output } => (
                read::get(context, Request::get(path("binding-rule", &id)?), "reading ACL binding rule").await?,
                output,
            ),
            Self::List(output) => {
                let words = ("listing ACL binding rules", "No ACL binding rules found");
                return super::list(context, "/v1/acl/binding-rules", words, &output, table).await;
            }
            Self::Update { id, no_merge, fields, output } => {
                let path = path("binding-rule", &id)?;
                let mut rule: AclBindingRule =
                    read::get(context, Request::get(&path), "reading ACL binding rule").await?;
                if no_merge {
                    rule = AclBindingRule { id: rule.id, auth_method: rule.auth_method, ..AclBindingRule::default() };
                }
                (
                    read::send(context, Request::put(path), &fields.merged(rule)?, "updating ACL binding rule").await?,
                    output,
                )
            }
        };
        super::show(&rule, &output, text)
    }
}

fn text(rule: &AclBindingRule) -> String {
    let block = Block::new()
        .with("ID", rule.id)
        .with("Description", &rule.description)
        .with("Auth Method", &rule.auth_method)
        .with("Selector", format!("{:?}", rule.selector))
        .with("Bind Type", &rule.bind_type)
        .with("Bind Name", &rule.bind_name)
        .with("Create Time", super::time(rule.create_time))
        .with("Modify Time", super::time(rule.modify_time))
        .with("Create Index", rule.create_index)
        .with("Modify Index", rule.modify_index);
    block.text()
}

fn table(rules: &[AclBindingRule]) -> Table {
    let mut table = Table::new(&["ID", "Description", "Auth Method"]);
    rules
        .iter()
        .for_each(|rule| table.row([rule.id.to_string().as_str(), or_none(&rule.description), &rule.auth_method]));
    table
}
