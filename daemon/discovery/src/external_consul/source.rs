//! Feeds the agent's watch cache from an external Consul, with blocking queries. A `SubscriptionKey` names what to
//! watch, such as a service or a KV entry; those that Consul does not hold go to the fallback source.
//!
//! A name of the form `NAME@DC` queries another datacenter.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream};
use nomadd_model::{SubscriptionKey, SubscriptionValue};
use tokio::time::{Instant, sleep_until};

use super::{Consul, ConsulError, Method, Response, check_status, parse_body, wire};
use crate::cache::{CacheSource, SourceError, ValueStream};

/// How long Consul holds a query. It adds up to a sixteenth as jitter.
const BLOCKING_WAIT: Duration = Duration::from_secs(60);
/// The shortest time between two queries for a key, in case they do not block.
const MIN_QUERY_INTERVAL: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct ConsulSource {
    consul: Consul,
    fallback: Arc<dyn CacheSource>,
    last_warning: Arc<Mutex<Option<Instant>>>,
}

/// The blocking query of one key.
struct BlockingQuery {
    consul: Consul,
    key: SubscriptionKey,
    path: String,
    parameters: Vec<(String, String)>,
    /// The index of the last response; 0 before the first.
    index: u64,
    not_before: Instant,
}

impl ConsulSource {
    pub fn new(consul: Consul, fallback: Arc<dyn CacheSource>) -> Self {
        Self { consul, fallback, last_warning: Arc::default() }
    }
}

#[async_trait]
impl CacheSource for ConsulSource {
    async fn subscribe(&self, key: &SubscriptionKey) -> Result<ValueStream, SourceError> {
        let (route, name) = match key {
            SubscriptionKey::ConsulService { name } => ("health/service/", name.as_str()),
            SubscriptionKey::ConsulServices => ("catalog/services", ""),
            SubscriptionKey::ConsulCatalog => ("health/state/any", ""),
            SubscriptionKey::Nodes => ("catalog/nodes", ""),
            SubscriptionKey::Node { name } => ("catalog/node/", name.as_str()),
            SubscriptionKey::Kv { key: name } | SubscriptionKey::KvTree { prefix: name } => ("kv/", name.as_str()),
            _ => return self.fallback.subscribe(key).await,
        };
        let (name, datacenter) = name.split_once('@').unwrap_or((name, ""));
        let path = match key {
            SubscriptionKey::Node { .. } if name.is_empty() => {
                format!("{route}{}", self.consul.agent_info().await.map_err(SourceError::new)?.node_name)
            }
            _ => format!("{route}{name}"),
        };
        let parameters = [
            Some(("stale", "")),
            (!datacenter.is_empty()).then_some(("dc", datacenter)),
            matches!(key, SubscriptionKey::KvTree { .. }).then_some(("recurse", "")),
        ];
        let parameters = parameters.into_iter().flatten().map(|(name, value)| (name.into(), value.into())).collect();
        let (consul, key, not_before) = (self.consul.clone(), key.clone(), Instant::now());
        let query = BlockingQuery { consul, key, path, parameters, index: 0, not_before };
        let values = stream::unfold((query, Arc::clone(&self.last_warning)), |(mut query, last_warning)| async move {
            let value = query.next().await.inspect_err(|error| warn_throttled(&last_warning, &query.path, error));
            Some((value.map_err(SourceError::new), (query, last_warning)))
        });
        Ok(values.boxed())
    }
}

impl BlockingQuery {
    /// Waits for the next value. It equals the last one if the query timed out.
    async fn next(&mut self) -> Result<SubscriptionValue, ConsulError> {
        sleep_until(self.not_before).await;
        self.not_before = Instant::now() + MIN_QUERY_INTERVAL;
        let mut request = self.consul.request(Method::GET, &self.path);
        request.query.clone_from(&self.parameters);
        if self.index > 0 {
            request.query.push(("index".into(), self.index.to_string()));
            request.query.push(("wait".into(), format!("{}s", BLOCKING_WAIT.as_secs())));
            request.timeout += BLOCKING_WAIT + BLOCKING_WAIT / 16;
        }
        let response = self.consul.http.send(request).await?;
        let index = response.headers.get("x-consul-index").and_then(|index| index.to_str().ok()?.parse::<u64>().ok());
        // Only a 404 with an index is Consul's own, and not that of a proxy in front of it.
        let value = match response.status {
            404 if index.is_some() => SubscriptionValue::default(),
            _ => self.convert(&check_status(response)?).await?,
        };
        self.index = index.ok_or(ConsulError::Malformed)?.max(1);
        Ok(SubscriptionValue { index: self.index, ..value })
    }

    async fn convert(&self, response: &Response) -> Result<SubscriptionValue, ConsulError> {
        Ok(match self.key {
            SubscriptionKey::ConsulService { .. } => wire::convert_instances(parse_body(response)?),
            SubscriptionKey::ConsulServices => wire::convert_services(parse_body(response)?),
            SubscriptionKey::ConsulCatalog => self.read_full_catalog().await?,
            SubscriptionKey::Nodes => {
                SubscriptionValue { nodes: parse_nodes(response)?, ..SubscriptionValue::default() }
            }
            SubscriptionKey::Node { .. } => wire::convert_node_services(parse_body(response)?),
            _ => SubscriptionValue { entries: parse_body(response)?, ..SubscriptionValue::default() },
        })
    }

    /// Consul has no query for all instances, so they are read service by service.
    async fn read_full_catalog(&self) -> Result<SubscriptionValue, ConsulError> {
        let get = |path: &str| self.consul.send(self.consul.request(Method::GET, path));
        let mut value =
            SubscriptionValue { nodes: parse_nodes(&get("catalog/nodes").await?)?, ..SubscriptionValue::default() };
        for service in wire::convert_services(parse_body(&get("catalog/services").await?)?).services {
            let response = get(&format!("health/service/{}", service.service_name)).await?;
            value.instances.extend(wire::convert_instances(parse_body(&response)?).instances);
        }
        Ok(value)
    }
}

fn parse_nodes(response: &Response) -> Result<Vec<nomadd_model::CatalogNode>, ConsulError> {
    Ok(parse_body::<Vec<wire::Node>>(response)?.into_iter().map(wire::Node::into_catalog_node).collect())
}

/// Logs a failure, unless another key has just done so.
fn warn_throttled(last_warning: &Mutex<Option<Instant>>, path: &str, error: &ConsulError) {
    let mut last_warning = last_warning.lock().unwrap_or_else(PoisonError::into_inner);
    if last_warning.is_none_or(|last_warning| last_warning.elapsed() >= WARNING_INTERVAL) {
        *last_warning = Some(Instant::now());
        tracing::warn!(path, %error, "cannot read from Consul; templates and DNS keep the last value");
    }
}
