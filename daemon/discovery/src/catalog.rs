//! The service catalog behind DNS and the Consul API, and the rules that both apply to its service instances.
//!
//! A `SubscriptionKey` names what to read, such as one service, and a `SubscriptionValue` is the result with its
//! blocking query index.

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use nomadd_model::{CatalogNode, CheckState, NodeId, ServiceInstance, SubscriptionKey, SubscriptionValue};

use crate::cache::{Cache, CacheFull};

/// How long a caller waits for a key that is not cached yet.
const FIRST_VALUE_TIMEOUT: Duration = Duration::from_secs(2);

/// Read access to services and nodes.
#[async_trait]
pub trait Catalog: Send + Sync + 'static {
    /// Returns the value of a key. With `blocking`, waits until the value is newer than the given index or the wait
    /// time elapses.
    async fn read(
        &self,
        key: SubscriptionKey,
        blocking: Option<BlockingQuery>,
    ) -> Result<Arc<SubscriptionValue>, CatalogError>;
}

/// The parameters of a blocking query.
#[derive(Clone, Copy, Debug)]
pub struct BlockingQuery {
    /// The index that the caller already has.
    pub index: u64,
    /// How long it waits for a newer one.
    pub wait: Duration,
}

/// Why a catalog read failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CatalogError {
    /// The key is not cached, and no server responds.
    #[error("no server has responded yet; check this agent's connection to its servers")]
    Unavailable,
    /// Too many keys are in use.
    #[error(transparent)]
    Full(#[from] CacheFull),
}

/// How this agent appears in the catalog.
#[derive(Clone, Debug, Default)]
pub struct AgentIdentity {
    /// The agent's name.
    pub name: String,
    /// The IP address that it advertises.
    pub address: String,
    /// Its datacenter.
    pub datacenter: String,
    /// Whether it is a server.
    pub server: bool,
}

impl AgentIdentity {
    /// The datacenter that a request is limited to. As in Consul, naming the agent's own is the same as naming none.
    pub(crate) fn datacenter_filter<'a>(&self, requested: Option<&'a str>) -> Option<&'a str> {
        requested.filter(|name| !name.is_empty() && !name.eq_ignore_ascii_case(&self.datacenter))
    }
}

#[async_trait]
impl Catalog for Cache {
    async fn read(
        &self,
        key: SubscriptionKey,
        blocking: Option<BlockingQuery>,
    ) -> Result<Arc<SubscriptionValue>, CatalogError> {
        let mut watch = self.watch_on_demand(key)?;
        let value = match watch.current_and_mark_seen() {
            Some(value) => value,
            None => tokio::time::timeout(FIRST_VALUE_TIMEOUT, watch.wait_for_value())
                .await
                .map_err(|_| CatalogError::Unavailable)?,
        };
        let Some(blocking) = blocking.filter(|blocking| value.index <= blocking.index) else { return Ok(value) };
        // Any change ends the wait, even to a lower index, which happens when a snapshot is restored.
        drop(tokio::time::timeout(blocking.wait, watch.changed()).await);
        Ok(watch.current().unwrap_or(value))
    }
}

/// Listeners are bound before the client starts, so that a job can claim their ports; the cache comes later.
#[async_trait]
impl Catalog for OnceLock<Cache> {
    async fn read(
        &self,
        key: SubscriptionKey,
        blocking: Option<BlockingQuery>,
    ) -> Result<Arc<SubscriptionValue>, CatalogError> {
        self.get().ok_or(CatalogError::Unavailable)?.read(key, blocking).await
    }
}

/// An instance with the node that runs it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InstanceWithNode<'a> {
    pub instance: &'a ServiceInstance,
    pub node: &'a CatalogNode,
}

impl<'a> InstanceWithNode<'a> {
    /// The instances of a value, in one datacenter or in all.
    pub fn list(value: &'a SubscriptionValue, datacenter: Option<&str>) -> Vec<Self> {
        let nodes = value.nodes.iter().filter(|node| is_in_datacenter(node, datacenter));
        let nodes: HashMap<NodeId, &CatalogNode> = nodes.map(|node| (node.id, node)).collect();
        let with_node =
            |instance: &'a Arc<ServiceInstance>| Some(Self { instance, node: nodes.get(&instance.node_id)? });
        value.instances.iter().filter_map(with_node).collect()
    }

    /// The worst state of the instance's checks and of its node.
    pub fn state(self) -> CheckState {
        if self.node.alive { self.instance.state() } else { CheckState::Critical }
    }

    /// The instance's address, or its node's if it has none.
    pub fn address(self) -> &'a str {
        if self.instance.address.is_empty() { &self.node.address } else { &self.instance.address }
    }

    pub fn has_tag(self, tag: &str) -> bool {
        self.instance.tags.iter().any(|instance_tag| instance_tag.eq_ignore_ascii_case(tag))
    }

    /// The weights while passing and while warning.
    pub fn weights(self) -> (i64, i64) {
        let weights = self.instance.extras.as_ref().and_then(|extras| extras.weights.as_ref());
        weights.map_or((1, 1), |weights| (weights.passing, weights.warning))
    }
}

/// Whether a node is in the datacenter, if one is named.
pub(crate) fn is_in_datacenter(node: &CatalogNode, datacenter: Option<&str>) -> bool {
    datacenter.is_none_or(|name| node.datacenter.eq_ignore_ascii_case(name))
}
