//! Fetches the data of a template through the HTTP API, and waits for it to change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::select_all;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::BodyExt as _;
use nomadd_api::{ApiError, Client, Request, encode_path_segment};
use nomadd_model::{
    CatalogNode, Node, NodeListStub, NodeStatus, ServiceDetail, ServiceInstance, ServiceRegistrationListStub,
    ServiceRegistrationStub, SubscriptionKey, SubscriptionValue,
};
use serde::de::DeserializeOwned;

const MAX_PARALLEL_REQUESTS: usize = 8;
const ALL_NAMESPACES: &str = "*";

pub(super) struct ApiDataSource<'a> {
    client: &'a Client,
    /// The requests of the current render, each with the index of its response, to repeat as blocking queries.
    queries: Vec<Request>,
    nodes: Option<Vec<NodeListStub>>,
}

impl<'a> ApiDataSource<'a> {
    pub fn new(client: &'a Client) -> Self {
        Self { client, queries: Vec::new(), nodes: None }
    }

    /// Returns the agent's region. Errors are ignored, because a template that reads no data must render without an
    /// agent.
    pub async fn region(&self) -> String {
        if !self.client.region.is_empty() {
            return self.client.region.clone();
        }
        let agent = self.client.call::<serde_json::Value>(Request::get("/v1/agent/self")).await;
        agent.as_ref().ok().and_then(|agent| agent.value["config"]["Region"].as_str()).unwrap_or("global").to_owned()
    }

    pub fn has_queries(&self) -> bool {
        !self.queries.is_empty()
    }

    /// Starts a new render.
    pub fn reset(&mut self) {
        *self = Self::new(self.client);
    }

    /// Blocks until the result of a query may have changed. There must be at least one query.
    pub async fn wait_for_change(&self) -> Result<(), ApiError> {
        let blocking = self.queries.iter().map(|request| Box::pin(self.client.send(request.clone())));
        match select_all(blocking).await.0 {
            Err(error) if !error.is_not_found() => Err(error),
            _ => Ok(()),
        }
    }

    pub async fn fetch(&mut self, key: &SubscriptionKey) -> Result<SubscriptionValue, ApiError> {
        let mut value = SubscriptionValue::default();
        match key {
            SubscriptionKey::ConsulService { name } => {
                value.instances = self.fetch_instances("consul", ALL_NAMESPACES, name).await?;
                let node_ids: BTreeSet<_> = value.instances.iter().map(|instance| instance.node_id).collect();
                value.nodes = self.fetch_nodes(|node| node_ids.contains(&node.id)).await?;
            }
            SubscriptionKey::ConsulServices => value.services = self.fetch_services("consul", ALL_NAMESPACES).await?,
            SubscriptionKey::ConsulCatalog => {
                (value.instances, value.nodes) = (self.fetch_catalog().await?, self.fetch_nodes(|_| true).await?)
            }
            SubscriptionKey::NomadService { namespace, name } => {
                value.instances = self.fetch_instances("nomad", namespace, name).await?
            }
            SubscriptionKey::NomadServices { namespace } => {
                value.services = self.fetch_services("nomad", namespace).await?
            }
            SubscriptionKey::Nodes => value.nodes = self.fetch_nodes(|_| true).await?,
            SubscriptionKey::Node { name } => {
                value.nodes =
                    self.fetch_nodes(|node| node.name == *name || node.id.to_string() == name.as_str()).await?;
                value.instances = self.fetch_catalog().await?;
                value.instances.retain(|instance| value.nodes.first().is_some_and(|node| node.id == instance.node_id));
            }
            SubscriptionKey::Variable { namespace, path } => {
                let path = path.split('/').map(encode_path_segment).collect::<Vec<_>>().join("/");
                value.variable =
                    self.get(Request::get(format!("/v1/var/{path}")).query("namespace", namespace)).await?;
            }
            SubscriptionKey::Kv { key } => {
                value.entries = self.get(nomadd_api::kv_request(key)).await?.unwrap_or_default()
            }
            SubscriptionKey::KvTree { prefix } => {
                value.entries =
                    self.get(nomadd_api::kv_request(prefix).query("recurse", true)).await?.unwrap_or_default();
            }
            // These keys stand for the permissions of an ACL token or a workload, which no template function reads.
            SubscriptionKey::Token { .. } | SubscriptionKey::Workload { .. } => {}
            SubscriptionKey::Variables { namespace, prefix } => {
                value.variables =
                    self.list(Request::get("/v1/vars").query("namespace", namespace).query("prefix", prefix)).await?;
            }
        }
        Ok(value)
    }

    /// Reads an object that may not exist. A 404 has an index too, so that its creation can be awaited.
    async fn get<T: DeserializeOwned>(&mut self, request: Request) -> Result<Option<T>, ApiError> {
        let response = self.client.send_any_status(request.clone()).await?;
        let index = ["X-Nomad-Index", "X-Consul-Index"]
            .iter()
            .find_map(|name| response.headers().get(*name))
            .and_then(|index| index.to_str().ok()?.parse::<u64>().ok());
        self.queries.push(request.query("index", index.unwrap_or(1).max(1)));
        let status = response.status().as_u16();
        let body = response.into_body().collect().await.map_err(|error| ApiError::Broken(Box::new(error)))?.to_bytes();
        match status {
            200 => serde_json::from_slice(&body).map_err(ApiError::Decode),
            404 => Ok(None),
            _ => Err(ApiError::Status { status, body: String::from_utf8_lossy(&body).trim().to_owned() }),
        }
    }

    async fn list<T: DeserializeOwned>(&mut self, request: Request) -> Result<Vec<T>, ApiError> {
        let response = self.client.call::<Option<Vec<T>>>(request.clone()).await?;
        self.queries.push(request.query("index", response.meta.index.max(1)));
        Ok(response.value.unwrap_or_default())
    }

    async fn fetch_instances(
        &mut self,
        provider: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Vec<Arc<ServiceInstance>>, ApiError> {
        let request = Request::get(format!("/v1/service/{}", encode_path_segment(name)));
        let details = self.list(request.query("provider", provider).query("namespace", namespace)).await?;
        Ok(details.into_iter().map(to_service_instance).map(Arc::new).collect())
    }

    /// The names of services, each with the tags of all namespaces.
    async fn fetch_services(
        &mut self,
        provider: &str,
        namespace: &str,
    ) -> Result<Vec<ServiceRegistrationStub>, ApiError> {
        let request = Request::get("/v1/services").query("provider", provider).query("namespace", namespace);
        let mut tags: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for service in
            self.list::<ServiceRegistrationListStub>(request).await?.into_iter().flat_map(|list| list.services)
        {
            tags.entry(service.service_name).or_default().extend(service.tags);
        }
        Ok(tags
            .into_iter()
            .map(|(service_name, tags)| ServiceRegistrationStub { service_name, tags: Vec::from_iter(tags) })
            .collect())
    }

    async fn fetch_catalog(&mut self) -> Result<Vec<Arc<ServiceInstance>>, ApiError> {
        let mut instances = Vec::new();
        for service in self.fetch_services("consul", ALL_NAMESPACES).await? {
            instances.extend(self.fetch_instances("consul", ALL_NAMESPACES, &service.service_name).await?);
        }
        Ok(instances)
    }

    async fn fetch_nodes(&mut self, predicate: impl Fn(&NodeListStub) -> bool) -> Result<Vec<CatalogNode>, ApiError> {
        if self.nodes.is_none() {
            self.nodes = Some(self.list(Request::get("/v1/nodes")).await?);
        }
        let requests: Vec<_> =
            self.nodes.iter().flatten().filter(|node| predicate(node)).map(|node| self.fetch_node(node)).collect();
        stream::iter(requests).buffered(MAX_PARALLEL_REQUESTS).try_collect().await
    }

    /// Fetches the full node, because the list entries lack the metadata.
    async fn fetch_node(&self, stub: &NodeListStub) -> Result<CatalogNode, ApiError> {
        let node = self.client.call::<Node>(Request::get(format!("/v1/node/{}", stub.id))).await?.value;
        Ok(CatalogNode {
            id: stub.id,
            name: stub.name.clone(),
            address: stub.address.as_str().into(),
            datacenter: stub.datacenter.clone(),
            meta: node.meta.iter().map(|(key, value)| (key.as_str().into(), value.as_str().into())).collect(),
            alive: !matches!(stub.status, NodeStatus::Down | NodeStatus::Disconnected),
        })
    }
}

fn to_service_instance(detail: ServiceDetail) -> ServiceInstance {
    let ServiceDetail {
        address,
        alloc_id,
        checks,
        create_index,
        datacenter,
        extras,
        id,
        job_id,
        meta: _,
        modify_index,
        namespace,
        node_id,
        port,
        provider,
        name,
        status: _,
        tags,
    } = detail;
    ServiceInstance {
        id,
        name,
        provider,
        namespace,
        job_id,
        alloc_id,
        node_id,
        datacenter,
        address,
        port,
        tags,
        extras,
        checks,
        create_index,
        modify_index,
    }
}
