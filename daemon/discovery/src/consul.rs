//! The read-only part of Consul's HTTP API that templates, proxies and monitoring use: catalog and health.

mod query;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderValue, Method, Response, StatusCode, Uri, header};
use http_body_util::Full;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use nomadd_model::{CatalogNode, CheckState, DataKey, DataValue};
use serde::Serialize;
use serde_json::json;
use tokio::net::TcpStream;

use self::query::Query;
use crate::catalog::{Catalog, CatalogError, Identity, Placed, is_in};

/// The most connections of one listener. Callers hold one for each service that they watch.
pub(crate) const MAX_CONNECTIONS: usize = 2048;
/// How long a connection may be idle or take to send a request's head. Go's clients keep idle ones for 90 seconds.
const HEADER_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_HEADER_BYTES: usize = 16 * 1024;
/// The version of Consul that the agent reports; clients choose features by it.
const CONSUL_VERSION: &str = "1.7.3";

type ApiResponse = Response<Full<Bytes>>;

/// Why a request gets no data.
#[derive(Debug, thiserror::Error)]
enum ApiError {
    #[error("{0}")]
    BadRequest(String),
    #[error("{0} is not supported: nomadd serves only Consul's catalog and health endpoints, read-only. {1}")]
    Unsupported(String, &'static str),
    #[error(transparent)]
    Catalog(#[from] CatalogError),
}

/// The API of one agent.
pub(crate) struct Api {
    pub catalog: Arc<dyn Catalog>,
    pub identity: Identity,
}

/// Serves the requests of a connection.
pub(crate) async fn serve_connection(stream: TcpStream, api: Arc<Api>) {
    let service = service_fn(|request: http::Request<_>| {
        let (api, (head, _body)) = (&api, request.into_parts());
        async move { Ok::<_, Infallible>(api.route(&head.method, &head.uri).await.unwrap_or_else(ApiError::response)) }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(MAX_HEADER_BYTES);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::trace!(%error, "a connection to the Consul API ended");
    }
}

impl Api {
    async fn route(&self, method: &Method, uri: &Uri) -> Result<ApiResponse, ApiError> {
        let unsupported = |hint| Err(ApiError::Unsupported(format!("{method} {}", uri.path()), hint));
        if !matches!(*method, Method::GET | Method::HEAD) {
            return unsupported("Register services with a service block in a job.");
        }
        let query = Query::parse(uri.query().unwrap_or_default())?;
        let path = percent_encoding::percent_decode_str(uri.path()).decode_utf8_lossy();
        match path.splitn(5, '/').skip(1).collect::<Vec<_>>().as_slice() {
            ["v1", "agent", "self"] => Ok(self.agent_self()),
            ["v1", "catalog", "datacenters"] => self.datacenters(&query).await,
            ["v1", "catalog", "nodes"] => self.nodes(&query).await,
            ["v1", "catalog", "node", name] => self.node(name, &query).await,
            ["v1", "catalog", "services"] => self.services(&query).await,
            ["v1", "catalog", "service", name] => {
                let value = self.read(service_key(name)?, &query).await?;
                let instances = self.select(&value, &query).into_iter();
                Ok(found(&value, &instances.map(view::CatalogService::of).collect::<Vec<_>>()))
            }
            ["v1", "health", "service", name] => {
                let value = self.read(service_key(name)?, &query).await?;
                let instances = self.select(&value, &query).into_iter();
                let instances = instances.filter(|placed| !query.passing || placed.state() == CheckState::Passing);
                Ok(found(&value, &instances.map(view::ServiceEntry::of).collect::<Vec<_>>()))
            }
            ["v1", "health", "checks", name] => {
                let value = self.read(service_key(name)?, &query).await?;
                let instances = self.select(&value, &query).into_iter();
                Ok(found(&value, &instances.flat_map(view::Check::of_instance).collect::<Vec<_>>()))
            }
            ["v1", "health", "node", name] => self.checks(node_key(name)?, None, &query).await,
            ["v1", "health", "state", state] => self.checks(DataKey::ConsulCatalog, parse_state(state)?, &query).await,
            ["v1", "kv", "fabio", ..] => Ok(absent_key(&query).await),
            ["v1", "kv", ..] => unsupported("Keep configuration in variables: see nomadctl var."),
            _ => unsupported("Use Consul itself for the rest of its API."),
        }
    }

    async fn read(&self, key: DataKey, query: &Query) -> Result<Arc<DataValue>, ApiError> {
        Ok(self.catalog.read(key, query.blocking).await?)
    }

    fn accepts(&self, node: &CatalogNode, query: &Query) -> bool {
        is_in(node, self.identity.foreign_datacenter(query.datacenter.as_deref()))
            && query.node_meta.iter().all(|(key, value)| node.meta.iter().any(|(k, v)| **k == **key && **v == **value))
    }

    /// The instances that a query's parameters select. There are no network coordinates, so "near" means on that node.
    fn select<'a>(&self, value: &'a DataValue, query: &Query) -> Vec<Placed<'a>> {
        let mut instances = Placed::all(value, None);
        instances.retain(|placed| self.accepts(placed.node, query) && query.tags.iter().all(|tag| placed.has_tag(tag)));
        if let Some(near) = query.near.as_deref().map(|near| if near == "_agent" { &self.identity.name } else { near })
        {
            instances.sort_by_key(|placed| *placed.node.name != *near);
        }
        instances
    }

    fn agent_self(&self) -> ApiResponse {
        let Identity { name, address, datacenter, server } = &self.identity;
        let body = json!({
            "Config": { "Datacenter": datacenter, "NodeName": name, "Server": server, "Version": CONSUL_VERSION },
            "Member": { "Name": name, "Addr": address },
            "Meta": { "external-source": "nomadd" },
        });
        found(&DataValue::default(), &body)
    }

    async fn datacenters(&self, query: &Query) -> Result<ApiResponse, ApiError> {
        let value = self.read(DataKey::Nodes, query).await?;
        let own = self.identity.datacenter.as_str();
        let others: BTreeSet<&str> = value.nodes.iter().map(|node| node.datacenter.as_str()).collect();
        Ok(found(&value, &[own].into_iter().chain(others.into_iter().filter(|name| *name != own)).collect::<Vec<_>>()))
    }

    async fn nodes(&self, query: &Query) -> Result<ApiResponse, ApiError> {
        let value = self.read(DataKey::Nodes, query).await?;
        let nodes = value.nodes.iter().filter(|node| self.accepts(node, query));
        Ok(found(&value, &nodes.map(view::Node::of).collect::<Vec<_>>()))
    }

    async fn node(&self, name: &str, query: &Query) -> Result<ApiResponse, ApiError> {
        let value = self.read(node_key(name)?, query).await?;
        let node = value.nodes.iter().find(|node| self.accepts(node, query));
        Ok(found(&value, &node.map(|node| view::NodeServices::of(node, self.select(&value, query)))))
    }

    async fn services(&self, query: &Query) -> Result<ApiResponse, ApiError> {
        // The list of names is far smaller than the catalog, but it does not say where the instances are.
        if query.node_meta.is_empty() && self.identity.foreign_datacenter(query.datacenter.as_deref()).is_none() {
            let value = self.read(DataKey::ConsulServices, query).await?;
            let services = value.services.iter().map(|service| (&service.service_name, &service.tags));
            return Ok(found(&value, &services.collect::<BTreeMap<_, _>>()));
        }
        let value = self.read(DataKey::ConsulCatalog, query).await?;
        let mut services = BTreeMap::<_, BTreeSet<_>>::new();
        for Placed { instance, .. } in self.select(&value, query) {
            services.entry(&instance.name).or_default().extend(&instance.tags);
        }
        Ok(found(&value, &services))
    }

    async fn checks(&self, key: DataKey, state: Option<CheckState>, query: &Query) -> Result<ApiResponse, ApiError> {
        let value = self.read(key, query).await?;
        let of_nodes = value.nodes.iter().filter(|node| self.accepts(node, query)).map(view::Check::of_node);
        let all = of_nodes.chain(self.select(&value, query).into_iter().flat_map(view::Check::of_instance));
        Ok(found(&value, &all.filter(|check| state.is_none_or(|state| check.status == state)).collect::<Vec<_>>()))
    }
}

/// Fabio watches its optional overrides in the KV store, and logs an error every second unless they are merely absent.
async fn absent_key(query: &Query) -> ApiResponse {
    if let Some(blocking) = query.blocking {
        tokio::time::sleep(blocking.wait).await;
    }
    let mut response = with_index(1, Vec::new());
    *response.status_mut() = StatusCode::NOT_FOUND;
    response
}

fn service_key(name: &str) -> Result<DataKey, ApiError> {
    Ok(DataKey::ConsulService { name: checked_name("service", name)?.to_ascii_lowercase().as_str().into() })
}

fn node_key(name: &str) -> Result<DataKey, ApiError> {
    Ok(DataKey::Node { name: checked_name("node", name)?.into() })
}

fn checked_name<'a>(kind: &str, name: &'a str) -> Result<&'a str, ApiError> {
    match name.len() {
        1..=255 => Ok(name),
        _ => Err(ApiError::BadRequest(format!("the path must end in a {kind} name of 1 to 255 bytes"))),
    }
}

fn parse_state(state: &str) -> Result<Option<CheckState>, ApiError> {
    match state {
        "any" => Ok(None),
        "passing" => Ok(Some(CheckState::Passing)),
        "warning" => Ok(Some(CheckState::Warning)),
        "critical" => Ok(Some(CheckState::Critical)),
        _ => Err(ApiError::BadRequest(format!("unknown state {state:?}: use any, passing, warning or critical"))),
    }
}

fn found(value: &DataValue, body: &impl Serialize) -> ApiResponse {
    match serde_json::to_vec(body) {
        Ok(bytes) => with_index(value.index, bytes),
        Err(error) => plain(StatusCode::INTERNAL_SERVER_ERROR, &error),
    }
}

/// Consul's Go client fails without these headers, and an index of 0 would make it poll without a pause.
fn with_index(index: u64, body: Vec<u8>) -> ApiResponse {
    let mut response = Response::new(Full::from(body));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert("x-consul-index", index.max(1).into());
    headers.insert("x-consul-lastcontact", HeaderValue::from_static("0"));
    headers.insert("x-consul-knownleader", HeaderValue::from_static("true"));
    response
}

fn plain(status: StatusCode, message: &dyn std::fmt::Display) -> ApiResponse {
    let mut response = Response::new(Full::from(format!("{message}\n")));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

impl ApiError {
    fn response(self) -> ApiResponse {
        let status = match self {
            Self::BadRequest(_) => StatusCode::BAD_REQUEST,
            Self::Unsupported(..) => StatusCode::NOT_IMPLEMENTED,
            Self::Catalog(CatalogError::Unavailable) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Catalog(CatalogError::Full(_)) => StatusCode::TOO_MANY_REQUESTS,
        };
        plain(status, &self)
    }
}
