//! The source of the node's catalog cache, which holds services and variables: one `NodeWatch` RPC subscription per key
//! on the connection to servers.

use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream};
use nomadd_discovery::external_consul::Consul;
use nomadd_discovery::{Cache, CacheSource, SourceError, ValueStream};
use nomadd_model::{SubscriptionKey, SubscriptionValue};
use nomadd_rpc::{Method, NodeWatchRequest};
use nomadd_runtime::Runtime;

use crate::node::NodeHandle;

/// How long servers may take to accept a subscription.
const SUBSCRIBE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);

struct NodeWatchSource(NodeHandle);

/// A cache that subscribes with the node's identity, and queries a real Consul for Consul's data.
pub fn cache(node: NodeHandle, consul: Option<&Consul>, runtime: Runtime) -> Cache {
    let servers: Arc<dyn CacheSource> = Arc::new(NodeWatchSource(node));
    Cache::new(
        consul.map_or_else(|| Arc::clone(&servers), |consul| consul.source_with_fallback(Arc::clone(&servers))),
        runtime,
    )
}

#[async_trait]
impl CacheSource for NodeWatchSource {
    async fn subscribe(&self, key: &SubscriptionKey) -> Result<ValueStream, SourceError> {
        let identity = self.0.identity;
        let request = NodeWatchRequest { node_id: identity.id, secret: identity.secret, key: key.clone() };
        let request = nomadd_rpc::encode(&request).map_err(SourceError::new)?;
        let subscribing =
            tokio::time::timeout(SUBSCRIBE_TIMEOUT, self.0.connection.subscribe(Method::NodeWatch, request));
        let subscription = subscribing.await.map_err(SourceError::new)?.map_err(SourceError::new)?;
        let values = stream::unfold(subscription, |mut subscription| async move {
            let value = subscription.next::<SubscriptionValue>().await?;
            Some((value.map_err(SourceError::new), subscription))
        });
        Ok(values.boxed())
    }
}
