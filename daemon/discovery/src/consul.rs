//! The part of Consul's HTTP API that templates, proxies and monitoring use: catalog and health, read-only, and the
//! key-value store.

pub(crate) mod backend;
mod kv;
mod query;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, Request, Response, StatusCode, header};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use nomadd_model::{CatalogNode, CheckState, MAX_KV_VALUE_BYTES, SubscriptionKey, SubscriptionValue};
use serde::Serialize;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::Instant;

use self::backend::{Backend, BackendError, Permissions};
use self::query::Query;
use crate::catalog::{AgentIdentity, Catalog, CatalogError, InstanceWithNode, is_in_datacenter};

/// The maximum number of connections per listener. Callers hold one for each service that they watch.
pub(crate) const MAX_CONNECTIONS: usize = 2048;
/// How long a connection may be idle or take to send a request's head. Go's clients keep idle ones for 90 seconds.
const HEADER_TIMEOUT: Duration = Duration::from_secs(120);
const MAX_HEADER_BYTES: usize = 16 * 1024;
/// The version of Consul that the agent reports; clients choose features by it.
const CONSUL_VERSION: &str = "1.7.3";
const SESSIONS_HINT: &str = "There are no sessions; for a lock, use nomadctl var lock.";

type ApiResponse = Response<Full<Bytes>>;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
enum ApiError {
    #[error("{0}")]
    BadRequest(String),
    #[error(
        "{0} is not supported: nomadd serves only Consul's key-value store and, read-only, its catalog and health endpoints. {1}"
    )]
    Unsupported(String, &'static str),
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    #[error(transparent)]
    Backend(#[from] BackendError),
    #[error("method {0} not allowed: use GET, PUT or DELETE")]
    MethodNotAllowed(Method),
    #[error("Request body too large: a value may have at most {MAX_KV_VALUE_BYTES} bytes")]
    TooLarge,
}

/// The Consul-compatible API of one agent. `backend` provides token permissions and the key-value store once it is set.
pub(crate) struct Api {
    pub catalog: Arc<dyn Catalog>,
    pub identity: AgentIdentity,
    pub backend: OnceLock<Arc<dyn Backend>>,
}

/// Serves the requests of a connection.
pub(crate) async fn serve_connection(stream: TcpStream, api: Arc<Api>) {
    let service = service_fn(|request: Request<Incoming>| {
        let api = &api;
        async move {
            let (method, uri, started) = (request.method().clone(), request.uri().clone(), Instant::now());
            let response = api.route(request).await.unwrap_or_else(ApiError::into_response);
            // The query is not logged, because it may hold a token.
            let (status, duration) = (response.status().as_u16(), started.elapsed());
            tracing::debug!(%method, path = uri.path(), status, ?duration, "request complete");
            Ok::<_, Infallible>(response)
        }
    });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT).max_buf_size(MAX_HEADER_BYTES);
    if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::trace!(%error, "a connection to the Consul API ended");
    }
}

impl Api {
    async fn route(&self, request: Request<Incoming>) -> Result<ApiResponse, ApiError> {
        let (head, body) = request.into_parts();
        let (method, uri) = (&head.method, &head.uri);
        let unsupported = |hint| Err(ApiError::Unsupported(format!("{method} {}", uri.path()), hint));
        let mut query = Query::parse(uri.query().unwrap_or_default())?;
        if let Some(token) = header_token(&head.headers)? {
            query.token = token.to_owned();
        }
        let path = percent_encoding::percent_decode_str(uri.path()).decode_utf8();
        let path = path.map_err(|_| ApiError::BadRequest("the path is not UTF-8".to_owned()))?;
        if let Some(key) = path.strip_prefix("/v1/kv/").or((path == "/v1/kv").then_some("")) {
            let backend = self.backend.get().ok_or(CatalogError::Unavailable)?;
            return kv::serve(&**backend, method, key, &query, body).await;
        }
        match path.split('/').skip(2).take(2).collect::<Vec<_>>().as_slice() {
            ["session", ..] => return unsupported(SESSIONS_HINT),
            ["connect" | "config" | "discovery-chain", ..] | [_, "connect"] => {
                return unsupported("There is no service mesh.");
            }
            ["txn"] => return unsupported("Write keys one at a time, with cas where they must not have changed."),
            _ if matches!(*method, Method::GET | Method::HEAD) => {}
            _ => return unsupported("Register services with a service block in a job."),
        }
        match path.splitn(5, '/').skip(1).collect::<Vec<_>>().as_slice() {
            ["v1", "agent", "self"] => self.permissions(&query).await.map(|_| self.agent_self()),
            ["v1", "catalog", "datacenters"] => self.datacenters(&query).await,
            ["v1", "catalog", "nodes"] => self.nodes(&query).await,
            ["v1", "catalog", "node", name] => self.node(name, &query).await,
            ["v1", "catalog", "services"] => self.services(&query).await,
            ["v1", "catalog", "service", name] => {
                let value = self.read(service_key(name)?, &query).await?;
                let instances = self.select_instances(&value, &query).into_iter();
                Ok(json_response(&value, &query.apply_filter(instances.map(view::CatalogService::new))?))
            }
            ["v1", "health", "service", name] => {
                let value = self.read(service_key(name)?, &query).await?;
                let instances = self.select_instances(&value, &query).into_iter();
                let instances = instances.filter(|entry| !query.passing || entry.state() == CheckState::Passing);
                Ok(json_response(&value, &query.apply_filter(instances.map(view::ServiceEntry::new))?))
            }
            ["v1", "health", "checks", name] => {
                let value = self.read(service_key(name)?, &query).await?;
                let instances = self.select_instances(&value, &query).into_iter();
                Ok(json_response(&value, &query.apply_filter(instances.flat_map(view::Check::for_instance))?))
            }
            ["v1", "health", "node", name] => self.checks(node_key(name)?, None, &query).await,
            ["v1", "health", "state", state] => {
                self.checks(SubscriptionKey::ConsulCatalog, parse_state(state)?, &query).await
            }
            _ => unsupported("Use Consul itself for the rest of its API."),
        }
    }

    async fn read(&self, key: SubscriptionKey, query: &Query) -> Result<Arc<SubscriptionValue>, ApiError> {
        self.permissions(query).await?;
        let value = self.catalog.read(key, query.blocking).await?;
        // The token may have been revoked while the query was blocked.
        Ok(match self.permissions(query).await? {
            Some(permissions) => Arc::new(filter_by_permissions(&value, &*permissions)),
            None => value,
        })
    }

    /// `None` allows everything.
    async fn permissions(&self, query: &Query) -> Result<Option<Arc<dyn Permissions>>, ApiError> {
        let Some(backend) = self.backend.get() else { return Ok(None) };
        Ok(backend.permissions(&query.token).await?)
    }

    fn node_matches(&self, node: &CatalogNode, query: &Query) -> bool {
        is_in_datacenter(node, self.identity.datacenter_filter(query.datacenter.as_deref()))
            && query.node_meta.iter().all(|(key, value)| node.meta.iter().any(|(k, v)| **k == **key && **v == **value))
    }

    /// The instances that a query's parameters select. There are no network coordinates, so "near" means on that node.
    fn select_instances<'a>(&self, value: &'a SubscriptionValue, query: &Query) -> Vec<InstanceWithNode<'a>> {
        let mut instances = InstanceWithNode::list(value, None);
        instances
            .retain(|entry| self.node_matches(entry.node, query) && query.tags.iter().all(|tag| entry.has_tag(tag)));
        if let Some(near) = query.near.as_deref().map(|near| if near == "_agent" { &self.identity.name } else { near })
        {
            instances.sort_by_key(|entry| *entry.node.name != *near);
        }
        instances
    }

    fn agent_self(&self) -> ApiResponse {
        let AgentIdentity { name, address, datacenter, server } = &self.identity;
        let body = json!({
            "Config": { "Datacenter": datacenter, "NodeName": name, "Server": server, "Version": CONSUL_VERSION },
            "Member": { "Name": name, "Addr": address },
            "Meta": { "external-source": "nomadd" },
        });
        json_response(&SubscriptionValue::default(), &body)
    }

    async fn datacenters(&self, query: &Query) -> Result<ApiResponse, ApiError> {
        let value = self.read(SubscriptionKey::Nodes, query).await?;
        let local = self.identity.datacenter.as_str();
        let datacenters: BTreeSet<&str> = value.nodes.iter().map(|node| node.datacenter.as_str()).collect();
        Ok(json_response(
            &value,
            &[local].into_iter().chain(datacenters.into_iter().filter(|name| *name != local)).collect::<Vec<_>>(),
        ))
    }

    async fn nodes(&self, query: &Query) -> Result<ApiResponse, ApiError> {
        let value = self.read(SubscriptionKey::Nodes, query).await?;
        let nodes = value.nodes.iter().filter(|node| self.node_matches(node, query));
        Ok(json_response(&value, &query.apply_filter(nodes.map(view::Node::new))?))
    }

    async fn node(&self, name: &str, query: &Query) -> Result<ApiResponse, ApiError> {
        let value = self.read(node_key(name)?, query).await?;
        let node = value.nodes.iter().find(|node| self.node_matches(node, query));
        let services = self
            .select_instances(&value, query)
            .into_iter()
            .filter(|entry| node.is_some_and(|node| node.id == entry.node.id));
        let services = query.apply_filter(services.map(view::Service::new))?;
        Ok(json_response(&value, &node.map(|node| view::NodeServices::new(node, services))))
    }

    async fn services(&self, query: &Query) -> Result<ApiResponse, ApiError> {
        // The list of names is far smaller than the catalog, but it has no nodes or namespaces to filter by.
        let is_unrestricted = self.permissions(query).await?.is_none();
        if is_unrestricted
            && query.node_meta.is_empty()
            && query.filter.is_none()
            && self.identity.datacenter_filter(query.datacenter.as_deref()).is_none()
        {
            let value = self.read(SubscriptionKey::ConsulServices, query).await?;
            let services = value.services.iter().map(|service| (&service.service_name, &service.tags));
            return Ok(json_response(&value, &services.collect::<BTreeMap<_, _>>()));
        }
        let value = self.read(SubscriptionKey::ConsulCatalog, query).await?;
        let mut services = BTreeMap::<_, BTreeSet<_>>::new();
        for entry in self.select_instances(&value, query) {
            if query.filter.is_none() || query.matches(&view::CatalogService::new(entry))? {
                services.entry(&entry.instance.name).or_default().extend(&entry.instance.tags);
            }
        }
        Ok(json_response(&value, &services))
    }

    async fn checks(
        &self,
        key: SubscriptionKey,
        state: Option<CheckState>,
        query: &Query,
    ) -> Result<ApiResponse, ApiError> {
        let value = self.read(key, query).await?;
        let node_checks = value.nodes.iter().filter(|node| self.node_matches(node, query)).map(view::Check::for_node);
        let checks =
            node_checks.chain(self.select_instances(&value, query).into_iter().flat_map(view::Check::for_instance));
        Ok(json_response(
            &value,
            &query.apply_filter(checks.filter(|check| state.is_none_or(|state| check.status == state)))?,
        ))
    }
}

/// The token of `X-Consul-Token` or of `Authorization: Bearer`.
fn header_token(headers: &HeaderMap) -> Result<Option<&str>, ApiError> {
    let bearer = || headers.get(header::AUTHORIZATION)?.as_bytes().strip_prefix(b"Bearer ");
    let token = headers.get("x-consul-token").map(HeaderValue::as_bytes).or_else(bearer);
    let token = token.map(str::from_utf8).transpose();
    token.map_err(|_| ApiError::BadRequest("the token is not UTF-8".to_owned()))
}

/// The part of a value that a token may read. Without node access, it sees only the nodes that run its visible
/// instances, without metadata.
fn filter_by_permissions(value: &SubscriptionValue, permissions: &dyn Permissions) -> SubscriptionValue {
    let allowed = value.instances.iter().filter(|instance| permissions.allows_services(&instance.namespace));
    let instances: Vec<_> = allowed.cloned().collect();
    let mut nodes = value.nodes.clone();
    if !permissions.allows_nodes() {
        let hosts: BTreeSet<_> = instances.iter().map(|instance| instance.node_id).collect();
        nodes.retain(|node| hosts.contains(&node.id));
        nodes.iter_mut().for_each(|node| node.meta = Default::default());
    }
    SubscriptionValue { index: value.index, instances, nodes, ..SubscriptionValue::default() }
}

fn service_key(name: &str) -> Result<SubscriptionKey, ApiError> {
    Ok(SubscriptionKey::ConsulService { name: validate_name("service", name)?.to_ascii_lowercase().as_str().into() })
}

fn node_key(name: &str) -> Result<SubscriptionKey, ApiError> {
    Ok(SubscriptionKey::Node { name: validate_name("node", name)?.into() })
}

fn validate_name<'a>(kind: &str, name: &'a str) -> Result<&'a str, ApiError> {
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

fn json_response(value: &SubscriptionValue, body: &impl Serialize) -> ApiResponse {
    match serde_json::to_vec(body) {
        Ok(bytes) => response_with_index(value.index, bytes),
        Err(error) => text_response(StatusCode::INTERNAL_SERVER_ERROR, &error),
    }
}

/// Consul's Go client fails without these headers, and an index of 0 would make it poll in a busy loop.
fn response_with_index(index: u64, body: Vec<u8>) -> ApiResponse {
    let mut response = Response::new(Full::from(body));
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    headers.insert("x-consul-index", index.max(1).into());
    headers.insert("x-consul-lastcontact", HeaderValue::from_static("0"));
    headers.insert("x-consul-knownleader", HeaderValue::from_static("true"));
    response
}

fn text_response(status: StatusCode, message: &dyn std::fmt::Display) -> ApiResponse {
    let mut response = Response::new(Full::from(format!("{}\n", nomadd_text::without_errno(&message.to_string()))));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}

impl ApiError {
    fn into_response(self) -> ApiResponse {
        let status = match self {
            Self::BadRequest(_) => StatusCode::BAD_REQUEST,
            Self::Backend(BackendError { status, .. }) => {
                StatusCode::from_u16(status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR)
            }
            Self::MethodNotAllowed(_) => StatusCode::METHOD_NOT_ALLOWED,
            Self::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Self::Unsupported(..) => StatusCode::NOT_IMPLEMENTED,
            Self::Catalog(CatalogError::Unavailable) => StatusCode::SERVICE_UNAVAILABLE,
            Self::Catalog(CatalogError::Full(_)) => StatusCode::TOO_MANY_REQUESTS,
        };
        text_response(status, &self)
    }
}
