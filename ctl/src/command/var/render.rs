//! The output formats for one variable.

use std::fmt::Write as _;

use clap::ValueEnum;
use nomadd_model::{Time, Variable};
use serde_json::json;

use crate::context::Context;
use crate::failure::Failure;
use crate::output::OutputFlags;
use crate::table::KeyValueBlock;
use crate::text;

/// A value of `-out`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    /// The output of -template
    GoTemplate,
    /// A file that `var put` reads
    Hcl,
    /// JSON
    Json,
    /// Nothing
    None,
    /// Human-readable table
    Table,
}

/// Rejects `-out go-template` without `-template`, and `-template` with another format.
pub fn check_template(wants_template: bool, template: Option<&str>) -> Result<(), Failure> {
    match (wants_template, template) {
        (true, None) => {
            Err(Failure::new("A template must be supplied using '-template' when using go-template formatting"))
        }
        (false, Some(_)) => Err(Failure::new("The '-template' flag is only valid when using 'go-template' formatting")),
        _ => Ok(()),
    }
}

/// Prints a variable. The template is used for `Format::GoTemplate`.
pub fn print(variable: &Variable, format: Format, template: Option<String>, context: &Context) -> Result<(), Failure> {
    match format {
        Format::GoTemplate => drop(OutputFlags { template, ..OutputFlags::default() }.print_if_formatted(variable)?),
        Format::Hcl => print!("{}", format_hcl(variable)),
        Format::Json => println!("{}", format_json(variable)),
        Format::None => {}
        Format::Table => println!("{}", format_table(variable, context)),
    }
    Ok(())
}

/// Prints a link to the variable's page in the web UI.
pub async fn print_ui_link(path: &str, context: &Context) {
    crate::hint::print_web_ui_link(
        context,
        "variable details",
        &format!("/variables/var/{path}@{}", context.namespace()),
    )
    .await;
}

/// Formats a variable as JSON, with the fields in Nomad's order.
fn format_json(variable: &Variable) -> String {
    let fields = [
        ("Namespace", json!(variable.namespace)),
        ("Path", json!(variable.path)),
        ("CreateIndex", json!(variable.create_index)),
        ("ModifyIndex", json!(variable.modify_index)),
        ("CreateTime", json!(variable.create_time)),
        ("ModifyTime", json!(variable.modify_time)),
        ("Items", json!(variable.items)),
    ];
    let fields = fields.into_iter().chain(variable.lock.as_ref().map(|lock| ("Lock", json!(lock))));
    let lines: Vec<String> =
        fields.map(|(key, value)| format!("  \"{key}\": {value:#}").replace('\n', "\n  ")).collect();
    format!("{{\n{}\n}}", lines.join(",\n"))
}

fn format_hcl(variable: &Variable) -> String {
    let Variable { create_index, create_time, items, lock: _, modify_index, modify_time, namespace, path } = variable;
    let items: String =
        items.iter().map(|(key, value)| format!("  {} = {}\n", quote_hcl(key), quote_hcl(value))).collect();
    format!(
        "namespace    = {}\n\
         path         = {}\n\
         create_index = {create_index} # Set by server\n\
         modify_index = {modify_index} # Set by server; consulted for check-and-set\n\
         create_time  = {create_time} # Set by server\n\
         modify_time  = {modify_time} # Set by server\n\n\
         items = {{\n{items}}}\n",
        quote_hcl(namespace),
        quote_hcl(path),
    )
}

/// Quotes a string so that HCL parses it back to exactly this text.
fn quote_hcl(text: &str) -> String {
    let mut out = String::from('"');
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        // Quotes and escapes are not interpreted after `${`, so that sequence must not appear.
        let opens_template = c == '$' && chars.peek() == Some(&'{');
        match c {
            '"' | '\\' | '\n' | '\r' | '\t' => out.extend(c.escape_default()),
            c if nomadd_text::is_terminal_control(c) || opens_template => drop(write!(out, "\\u{:04x}", u32::from(c))),
            c => out.push(c),
        }
    }
    out + "\""
}

fn format_table(variable: &Variable, context: &Context) -> String {
    let mut summary = KeyValueBlock::new()
        .with("Namespace", &variable.namespace)
        .with("Path", &variable.path)
        .with("Create Time", text::local_time(Time(variable.create_time)));
    if variable.modify_time != variable.create_time {
        summary.add("Modify Time", text::local_time(Time(variable.modify_time)));
    }
    summary.add("Check Index", variable.modify_index);
    let items = variable.items.iter().fold(KeyValueBlock::new(), |block, (key, value)| block.with(key, value));
    format!("{}\n\n{}\n{}", summary.render(), context.bold("Items"), items.render())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::var::spec;

    #[test]
    fn hcl_and_json_output_round_trip() {
        let mut variable =
            Variable { path: "a/b".into(), namespace: "n".into(), modify_index: 7, ..Variable::default() };
        for (key, value) in [("a.b c", "x\"y\\z\r\n\t\u{1b}é"), ("t", "${a \"} $${b} %{c}"), ("n", "007"), ("e", "")] {
            variable.items.insert(key.to_owned(), value.to_owned());
        }
        for text in [format_hcl(&variable), format_json(&variable)] {
            let parsed = spec::parse("spec", &text).unwrap();
            assert_eq!(*parsed.items, *variable.items, "{text}");
            assert_eq!(parsed, variable);
        }
    }
}
