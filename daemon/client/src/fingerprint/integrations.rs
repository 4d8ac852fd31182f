//! The attributes of the node's Vault clusters and of its Consul agent.
//!
//! Each is queried until it responds. Its attributes are then retained, so that an outage does not reschedule
//! allocations.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use nomadd_discovery::external_consul::Consul;
use nomadd_runtime::Backoff;

use crate::context::Context;
use crate::fingerprint::set_attribute;
use crate::vault::{Vault, VaultError};

const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(15);

type Attributes = Vec<(String, String)>;

pub async fn fingerprint(context: Arc<Context>) {
    let vaults = context.vaults.iter().map(|vault| probe(&context, "Vault", || vault_attributes(vault)));
    let consul = context.consul.iter().map(|consul| probe(&context, "Consul", || consul_attributes(consul)));
    join(join_all(vaults), join_all(consul)).await;
}

async fn probe<E: std::fmt::Display, F: Future<Output = Result<Attributes, E>>>(
    context: &Context,
    service_name: &str,
    query: impl Fn() -> F,
) {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(&context.runtime.random, 0.25);
    loop {
        match query().await {
            Ok(attributes) => {
                return context.node.change_and_reregister(|node| {
                    attributes.iter().for_each(|(name, value)| set_attribute(node, name, value))
                });
            }
            Err(error) if backoff.is_at_min() => tracing::warn!(%error, "{service_name} does not respond; retrying"),
            Err(_) => {}
        }
        backoff.sleep().await;
    }
}

async fn vault_attributes(vault: &Vault) -> Result<Attributes, VaultError> {
    let (status, name) = (vault.seal_status().await?, &vault.config.name);
    let prefix = if name == "default" { "vault".to_owned() } else { format!("vault.{name}") };
    let mut attributes = vec![(format!("{prefix}.accessible"), "true".to_owned())];
    status["version"].as_str().ok_or(VaultError::Malformed)?;
    for key in ["version", "cluster_id", "cluster_name"] {
        attributes.extend(status[key].as_str().map(|value| (format!("{prefix}.{key}"), value.to_owned())));
    }
    Ok(attributes)
}

async fn consul_attributes(consul: &Consul) -> Result<Attributes, nomadd_discovery::external_consul::ConsulError> {
    let agent = consul.agent_info().await?;
    let attributes = [
        ("consul.datacenter", agent.datacenter),
        ("consul.revision", agent.revision),
        ("consul.server", agent.server.to_string()),
        ("consul.version", agent.version),
        ("unique.consul.name", agent.node_name),
    ];
    Ok(attributes.map(|(name, value)| (name.to_owned(), value)).into())
}
