//! `service info`: shows the instances of one service and their failing checks.

use std::collections::BTreeSet;

use nomadd_api::{ApiError, ListOptions};
use nomadd_model::{CheckState, Provider, ServiceDetail};

use crate::command::page::{self, PageFlags};
use crate::command::{arguments, find};
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::{KeyValueBlock, Table};
use crate::text::IdLength;

/// Arguments of `service info`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The service's name
    name: Vec<String>,
    /// Only instances of this provider: nomad or consul
    #[arg(long, value_name = "PROVIDER")]
    provider: Option<Provider>,
    /// Filter the results with an expression
    #[arg(long, value_name = "EXPRESSION", default_value = "", hide_default_value = true)]
    filter: String,
    #[command(flatten)]
    page: PageFlags,
    /// Show all fields of each instance
    #[arg(long)]
    verbose: bool,
    #[command(flatten)]
    output: OutputFlags,
}

fn to_failure(error: ApiError) -> Failure {
    Failure::from_api_error("listing service registrations", &error)
}

pub async fn run(args: Args, context: &Context) -> CommandResult {
    let name = arguments::exactly_one(&args.name, "<service_name>", "service info")?;
    let context = &resolve_namespace(name, args.provider, context).await?;
    let options = ListOptions { filter: args.filter.clone(), ..args.page.options() };
    let response = context.client.service(name, args.provider, &options).await.map_err(to_failure)?;
    let mut instances = response.value;
    instances.sort_by(|a, b| a.job_id.cmp(&b.job_id));
    if !args.output.print_if_formatted(&instances)? {
        if instances.is_empty() {
            println!("No service registrations found");
        } else if args.verbose {
            println!("{}", instances.iter().map(format_instance).collect::<Vec<_>>().join("\n\n"));
        } else {
            println!("{}", format_table(&instances));
        }
        let failing = failing_checks(&instances, IdLength::from_verbose(args.verbose));
        if !failing.is_empty() {
            println!("\n{}\n{}", context.bold("Failing Checks"), failing.render());
        }
    }
    page::print_next_page_hint("service info", &response.meta.next_token);
    Ok(0)
}

/// Resolves the namespace `*` to the one namespace that has the service.
async fn resolve_namespace(name: &str, provider: Option<Provider>, context: &Context) -> Result<Context, Failure> {
    if context.namespace() != "*" {
        return Ok(context.clone());
    }
    let stubs = context.client.services(provider).await.map_err(to_failure)?;
    let matching = stubs.iter().filter(|stub| stub.services.iter().any(|service| service.service_name == name));
    let namespaces: BTreeSet<&str> = matching.map(|stub| stub.namespace.as_str()).collect();
    match Vec::from_iter(namespaces).as_slice() {
        [] => Ok(find::with_namespace(context, "default")),
        [namespace] => Ok(find::with_namespace(context, namespace)),
        several => Err(Failure::new(format!(
            "Service {name:?} is in several namespaces: {}. Choose one with -namespace",
            several.join(", ")
        ))),
    }
}

fn format_address(instance: &ServiceDetail) -> String {
    match (instance.address.as_str(), instance.port) {
        (host, 0) => host.to_owned(),
        (host, port) if host.contains(':') => format!("[{host}]:{port}"),
        (host, port) => format!("{host}:{port}"),
    }
}

fn format_tags(instance: &ServiceDetail) -> String {
    format!("[{}]", instance.tags.iter().map(|tag| tag.as_str()).collect::<Vec<_>>().join(","))
}

fn format_table(instances: &[ServiceDetail]) -> String {
    let mut table = Table::new(&["Job ID", "Address", "Tags", "Node ID", "Alloc ID", "Provider", "Status"]);
    for instance in instances {
        table.add_row([
            instance.job_id.to_string(),
            format_address(instance),
            format_tags(instance),
            IdLength::Short.format(instance.node_id),
            IdLength::Short.format(instance.alloc_id),
            instance.provider.to_string(),
            instance.status.to_string(),
        ]);
    }
    table.render()
}

fn format_instance(instance: &ServiceDetail) -> String {
    let mut block = KeyValueBlock::new()
        .with("ID", &instance.id)
        .with("Service Name", &instance.name)
        .with("Namespace", &instance.namespace)
        .with("Job ID", &instance.job_id)
        .with("Alloc ID", instance.alloc_id)
        .with("Node ID", instance.node_id)
        .with("Datacenter", &instance.datacenter)
        .with("Address", format_address(instance))
        .with("Tags", format_tags(instance))
        .with("Provider", instance.provider)
        .with("Status", instance.status);
    for (key, value) in &instance.meta {
        block.add(&format!("Meta {key}"), value);
    }
    block.render()
}

fn failing_checks(instances: &[ServiceDetail], id_length: IdLength) -> Table {
    let mut table = Table::new(&["Alloc ID", "Check", "Status", "Output"]);
    for instance in instances {
        for check in instance.checks.iter().filter(|check| check.state != CheckState::Passing) {
            let output = check.output.trim().to_owned();
            table.add_row([
                id_length.format(instance.alloc_id),
                check.name.to_string(),
                check.state.to_string(),
                output,
            ]);
        }
    }
    table
}
