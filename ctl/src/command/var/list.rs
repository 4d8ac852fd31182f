//! `var list`: lists the paths of variables, never their items.

use clap::ValueEnum;
use nomadd_api::ListOptions;
use nomadd_model::{Time, VariableMetadata};
use serde_json::json;

use super::render;
use crate::command::arguments;
use crate::command::page::{self, PageFlags};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::Table;
use crate::text;

/// Arguments of `var list`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// List only paths with this prefix
    prefix: Vec<String>,
    /// Filter the results with an expression
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
    filter: String,
    #[command(flatten)]
    page: PageFlags,
    /// Output format [default: table on a terminal, else json]
    #[arg(long, value_name = "FORMAT")]
    out: Option<ListFormat>,
    /// The template for -out go-template
    #[arg(long)]
    template: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ListFormat {
    /// The output of -template
    GoTemplate,
    /// JSON
    Json,
    /// Human-readable table
    Table,
    /// One path per line
    Terse,
}

pub async fn run(args: Args, context: &Context) -> CommandResult {
    let prefix = arguments::at_most_one(&args.prefix, "<prefix>", "var list")?.unwrap_or_default().to_owned();
    let format = args.out.unwrap_or(if context.stdout_is_terminal { ListFormat::Table } else { ListFormat::Json });
    render::check_template(format == ListFormat::GoTemplate, args.template.as_deref())?;
    let options = ListOptions { prefix, filter: args.filter, ..args.page.options() };
    let response =
        context.client.variables(&options).await.map_err(|error| Failure::from_api_error("retrieving vars", &error))?;
    let (variables, next_token) = (response.value, response.meta.next_token);
    let json = OutputFlags { json: true, ..OutputFlags::default() };
    match format {
        ListFormat::GoTemplate => {
            OutputFlags { template: args.template, ..OutputFlags::default() }.print_if_formatted(&variables)?;
        }
        // A script that paginates needs the token in the output.
        ListFormat::Json if options.per_page.is_some() => {
            json.print_if_formatted(&json!({ "Data": variables, "QueryMeta": { "NextToken": next_token } }))?;
        }
        ListFormat::Json => drop(json.print_if_formatted(&variables)?),
        ListFormat::Table if variables.is_empty() => println!("No variables found"),
        ListFormat::Table => println!("{}", format_table(&variables)),
        ListFormat::Terse if context.namespace() == "*" => {
            variables.iter().for_each(|variable| println!("{}|{}", variable.namespace, variable.path));
        }
        ListFormat::Terse => variables.iter().for_each(|variable| println!("{}", variable.path)),
    }
    page::print_next_page_hint("var list", &next_token);
    if format == ListFormat::Table || context.open_ui {
        crate::hint::print_web_ui_link(context, "and manage variables", "/variables").await;
    }
    Ok(0)
}

fn format_table(variables: &[VariableMetadata]) -> String {
    let mut table = Table::new(&["Namespace", "Path", "Last Updated"]);
    for variable in variables {
        table.add_row([variable.namespace.as_str(), &variable.path, &text::local_time(Time(variable.modify_time))]);
    }
    table.render()
}
