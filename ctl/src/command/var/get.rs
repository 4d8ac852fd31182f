//! `var get`: prints a variable or one of its items.

use super::render::{self, Format};
use crate::command::arguments;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};

/// Arguments of `var get`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The variable's path
    path: Vec<String>,
    /// Print only the value of this item, as it is
    #[arg(long, value_name = "KEY")]
    item: Option<String>,
    /// Output format [default: table on a terminal, else json]
    #[arg(long, value_name = "FORMAT")]
    out: Option<Format>,
    /// The template for -out go-template
    #[arg(long)]
    template: Option<String>,
}

pub async fn run(args: Args, context: &Context) -> CommandResult {
    let path = super::checked_path(arguments::exactly_one(&args.path, "<path>", "var get")?, context)?;
    let format = args.out.unwrap_or(if context.stdout_is_terminal { Format::Table } else { Format::Json });
    render::check_template(format == Format::GoTemplate, args.template.as_deref())?;
    let found =
        context.client.variable(path).await.map_err(|error| Failure::from_api_error("retrieving variable", &error))?;
    let variable = found.ok_or_else(|| Failure::new("Variable not found"))?;
    match &args.item {
        Some(key) => {
            let value = variable.items.get(key);
            print!("{}", value.ok_or_else(|| Failure::new(format!("Variable does not contain {key:?} item")))?);
        }
        None => {
            render::print(&variable, format, args.template, context)?;
            if format == Format::Table || context.open_ui {
                render::print_ui_link(path, context).await;
            }
        }
    }
    Ok(0)
}
