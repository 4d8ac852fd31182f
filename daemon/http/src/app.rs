//! The state behind all handlers: this agent's server, client and settings.

use std::sync::Arc;

use async_trait::async_trait;
use nomadd_client::Client;
use nomadd_model::{AgentMember, AgentSelf, SharedStr};
use nomadd_runtime::Runtime;
use nomadd_runtime::log::Log;
use nomadd_server::{Caller, Server};

use crate::authorize::{self, Authorizer};
pub use crate::cache::Cache;
use crate::error::ApiError;
use crate::forward::{ConnectionPool, Forwarder};
use crate::request::ApiRequest;

/// Static facts about the agent, supplied by the agent binary.
#[derive(Clone, Debug)]
pub struct AgentInfo {
    /// The region of this agent.
    pub region: String,
    /// Its datacenter.
    pub datacenter: String,
    /// Its name, `NAME.REGION` for servers.
    pub name: String,
    /// `HOST:PORT` of the HTTP API.
    pub http_address: String,
    /// `HOST:PORT` of the RPC port, which identifies a server.
    pub rpc_address: String,
    /// The version of Nomad that this is compatible with.
    pub nomad_version: &'static str,
    /// The version of nomadd.
    pub version: &'static str,
    /// Whether `enable_debug` is on.
    pub debug: bool,
    /// Whether metrics include host usage (`telemetry.publish_node_metrics`).
    pub node_metrics: bool,
    /// Whether metrics include task usage (`telemetry.publish_allocation_metrics`).
    pub allocation_metrics: bool,
    /// Whether requests need a token that allows them (`acl.enabled`).
    pub acl_enabled: bool,
    /// Whether the web UI is served.
    pub ui_enabled: bool,
    /// Replaces the UI's own Content-Security-Policy.
    pub ui_content_security_policy: Option<String>,
    /// Headers added to every response.
    pub response_headers: Vec<(String, String)>,
}

/// The operations that the agent binary provides to the API.
#[async_trait]
pub trait AgentHandle: Send + Sync {
    /// The body of `/v1/agent/self`: this agent's effective configuration without secrets, its gossip member and its
    /// statistics.
    fn agent_self(&self) -> AgentSelf;
    /// The servers that this agent knows.
    fn members(&self) -> Vec<AgentMember>;
    /// All hosts of the region (machines that run an agent, server or client) that this agent knows.
    async fn hosts(&self) -> Vec<nomadd_model::Host>;
    /// `HOST:PORT` of the client's servers, the one in use first.
    fn servers(&self) -> Vec<String>;
    /// Replaces the client's server list.
    async fn set_servers(&self, addresses: Vec<String>) -> Result<(), String>;
    /// When the agent started.
    fn started_at(&self) -> nomadd_model::Time;
    /// The metrics in Prometheus' text format, including the given `gauges`.
    fn prometheus_text(&self, gauges: &[Gauge]) -> String;
    /// The metrics in Nomad's JSON format, including the given `gauges`.
    fn metrics_summary(&self, gauges: &[Gauge]) -> nomadd_model::MetricsSummary;
}

/// A gauge that is sampled when metrics are requested.
#[derive(Clone, Debug, PartialEq)]
pub struct Gauge {
    /// The dotted name, as in Nomad.
    pub name: &'static str,
    /// The labels.
    pub labels: MetricLabels,
    /// The sampled value.
    pub value: f64,
}

/// Label names and values, shared by the gauges of one object.
pub type MetricLabels = Arc<Vec<(&'static str, SharedStr)>>;

/// The state that handlers can access. Clones share it.
#[derive(Clone)]
pub struct App {
    /// The server, if this agent runs one.
    pub server: Option<Server>,
    /// The client, if this agent runs one.
    pub client: Option<Client>,
    /// The clock, random source and spawner of async tasks.
    pub runtime: Runtime,
    /// The process's log, which `/v1/agent/monitor` streams.
    pub log: Log,
    /// Static facts about the agent.
    pub info: Arc<AgentInfo>,
    /// Operations provided by the agent binary.
    pub agent_handle: Arc<dyn AgentHandle>,
    /// Cached responses.
    pub cache: Arc<Cache>,
    /// Caches the compiled ACL rules of recent callers.
    pub authorizer: Arc<Authorizer>,
    /// Forwards requests to other agents. Without it, every request is served locally.
    pub forwarder: Option<Arc<dyn Forwarder>>,
    /// Idle connections to other agents.
    pub connection_pool: Arc<ConnectionPool>,
}

impl App {
    /// The server, or an error if this agent runs none.
    pub fn server(&self) -> Result<&Server, ApiError> {
        self.server.as_ref().ok_or_else(|| {
            ApiError::new(
                axum::http::StatusCode::NOT_IMPLEMENTED,
                "this agent is not a server; use -address to send the request to one",
            )
        })
    }
    /// The client, or an error if this agent runs none.
    pub fn client(&self) -> Result<&Client, ApiError> {
        self.client
            .as_ref()
            .ok_or_else(|| ApiError::new(axum::http::StatusCode::NOT_IMPLEMENTED, "this agent is not a client"))
    }
    /// The client, for a request about an allocation. Requests for allocations on other nodes were forwarded before, so
    /// on an agent without a client the allocation is unknown.
    pub fn client_for_allocation(&self, id: &str) -> Result<&Client, ApiError> {
        self.client.as_ref().ok_or_else(|| ApiError::unknown_allocation(id))
    }
    /// Rejects a region other than this agent's.
    pub fn check_region(&self, region: &str) -> Result<(), ApiError> {
        if region.is_empty() || region == self.info.region {
            Ok(())
        } else {
            Err(ApiError::internal("No path to region"))
        }
    }
    /// The caller to pass to server endpoints. The route's access rule has already been enforced.
    pub fn caller(&self, req: &ApiRequest) -> Result<Caller, ApiError> {
        self.check_region(req.parameter_or_empty("region"))?;
        Ok(Caller::with_token(authorize::token_from_headers(&req.headers)))
    }
}
