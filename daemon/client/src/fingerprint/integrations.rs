//! The attributes of the node's Vault clusters and of its Consul agent.
//!
//! Each is queried until it responds. Its attributes are then retained, so that an outage does not reschedule
//! allocations.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use nomadd_discovery::upstream::Consul;
use nomadd_runtime::Backoff;

use crate::context::Context;
use crate::fingerprint::set;
use crate::vault::{Vault, VaultError};

const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(15);

type Attributes = Vec<(String, String)>;

pub async fn follow(context: Arc<Context>) {
    let vaults = context.vaults.iter().map(|vault| probe(&context, "Vault", || of_vault(vault)));
    let consul = context.consul.iter().map(|consul| probe(&context, "Consul", || of_consul(consul)));
    join(join_all(vaults), join_all(consul)).await;
}

async fn probe<E: std::fmt::Display, F: Future<Output = Result<Attributes, E>>>(
    context: &Context,
    system: &str,
    ask: impl Fn() -> F,
) {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(&context.runtime.seeds, 0.25);
    loop {
        match ask().await {
            Ok(found) => {
                return context.node.update(|node| found.iter().for_each(|(name, value)| set(node, name, value)));
            }
            Err(error) if backoff.is_at_min() => tracing::warn!(%error, "{system} does not respond; retrying"),
            Err(_) => {}
        }
        backoff.sleep().await;
    }
}

async fn of_vault(vault: &Vault) -> Result<Attributes, VaultError> {
    let (status, name) = (vault.status().await?, &vault.config.name);
    let prefix = if name == "default" { "vault".to_owned() } else { format!("vault.{name}") };
    let mut attributes = vec![(format!("{prefix}.accessible"), "true".to_owned())];
    status["version"].as_str().ok_or(VaultError::Malformed)?;
    for key in ["version", "cluster_id", "cluster_name"] {
        attributes.extend(status[key].as_str().map(|value| (format!("{prefix}.{key}"), value.to_owned())));
    }
    Ok(attributes)
}

async fn of_consul(consul: &Consul) -> Result<Attributes, nomadd_discovery::upstream::ConsulError> {
    let agent = consul.agent().await?;
    let attributes = [
        ("consul.datacenter", agent.datacenter),
        ("consul.revision", agent.revision),
        ("consul.server", agent.server.to_string()),
        ("consul.version", agent.version),
        ("unique.consul.name", agent.node_name),
    ];
    Ok(attributes.map(|(name, value)| (name.to_owned(), value)).into())
}
