//! `service list`: lists every service with its tags, its provider and the number of healthy instances.

use std::collections::BTreeSet;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use nomadd_api::{ApiError, ListOptions};
use nomadd_model::{CheckState, Provider, ServiceDetail};

use crate::command::find;
use crate::context::Context;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputFlags;
use crate::table::Table;

/// The number of services whose instances are fetched concurrently.
const MAX_CONCURRENT_REQUESTS: usize = 8;

/// Arguments of `service list`.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// Only those of this provider: nomad or consul
    #[arg(long, value_name = "PROVIDER")]
    provider: Option<Provider>,
    #[command(flatten)]
    output: OutputFlags,
}

pub async fn run(args: Args, context: &Context) -> CommandResult {
    let to_failure = |error: ApiError| Failure::from_api_error("listing service registrations", &error);
    let namespaces = context.client.services(args.provider).await.map_err(to_failure)?;
    if args.output.print_if_formatted(&namespaces)? {
        return Ok(0);
    }
    let names: BTreeSet<(&str, &str)> = namespaces
        .iter()
        .flat_map(|stub| stub.services.iter().map(|service| (service.service_name.as_str(), stub.namespace.as_str())))
        .collect();
    let queries = stream::iter(names).map(|(name, namespace)| async move {
        let client = find::with_namespace(context, namespace).client;
        client.service(name, args.provider, &ListOptions::default()).await.map(|response| response.value)
    });
    let services: Vec<_> = queries.buffered(MAX_CONCURRENT_REQUESTS).try_collect().await.map_err(to_failure)?;
    let table = format_table(&services, context.namespace() == "*");
    println!("{}", if table.is_empty() { "No service registrations found".to_owned() } else { table.render() });
    Ok(0)
}

/// Builds a table with one row for each service and provider.
fn format_table(services: &[Vec<ServiceDetail>], with_namespace: bool) -> Table {
    let mut header = vec!["Service Name"];
    header.extend(with_namespace.then_some("Namespace"));
    header.extend(["Tags", "Provider", "Healthy"]);
    let mut table = Table::new(&header);
    for instances in services {
        for provider in Provider::ALL {
            let instances: Vec<_> = instances.iter().filter(|instance| instance.provider == *provider).collect();
            let Some(first) = instances.first() else { continue };
            let tags: BTreeSet<&str> =
                instances.iter().flat_map(|detail| &detail.tags).map(|tag| tag.as_str()).collect();
            let healthy = instances.iter().filter(|instance| instance.status != CheckState::Critical).count();
            let mut row = vec![first.name.to_string()];
            row.extend(with_namespace.then(|| first.namespace.to_string()));
            row.push(format!("[{}]", Vec::from_iter(tags).join(",")));
            row.extend([provider.to_string(), format!("{healthy}/{}", instances.len())]);
            table.add_row(row);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_provider_has_a_row_that_counts_its_healthy_instances() {
        let instance = |provider, status, tag: &str| ServiceDetail {
            name: "web".into(),
            provider,
            status,
            tags: vec![tag.into()],
            ..ServiceDetail::default()
        };
        let web = vec![
            instance(Provider::Consul, CheckState::Passing, "v1"),
            instance(Provider::Consul, CheckState::Critical, "blue"),
            instance(Provider::Nomad, CheckState::Passing, "a\nb"),
        ];
        assert_eq!(
            format_table(&[web], false).render(),
            "Service Name  Tags       Provider  Healthy\n\
             web           [blue,v1]  consul    1/2\n\
             web           [a\\nb]     nomad     1/1"
        );
    }
}
