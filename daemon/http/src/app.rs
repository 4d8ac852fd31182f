//! What the API speaks for: the server and the client of this agent, and the agent itself.

use std::sync::Arc;

use async_trait::async_trait;
use nomadd_client::Client;
use nomadd_model::{AgentMember, AgentSelf, Text};
use nomadd_runtime::Runtime;
use nomadd_runtime::log::Log;
use nomadd_server::{Caller, Server};

use crate::authorize::{self, Authorizer};
pub use crate::cache::Cache;
use crate::call::Call;
use crate::failure::Failure;
use crate::forward::{Idle, Ways};

/// What the agent tells about itself; supplied by the agent's wiring.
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
    /// `HOST:PORT` of the RPC port, as servers are called.
    pub rpc_address: String,
    /// The version of Nomad that this is compatible with.
    pub nomad_version: &'static str,
    /// The version of nomadd.
    pub version: &'static str,
    /// Whether `enable_debug` is on.
    pub debug: bool,
    /// Whether metrics tell what the host uses (`telemetry.publish_node_metrics`).
    pub node_metrics: bool,
    /// Whether they tell what each task uses (`telemetry.publish_allocation_metrics`).
    pub allocation_metrics: bool,
    /// Whether requests need a token that allows them (`acl.enabled`).
    pub acl_enabled: bool,
    /// Whether the web UI is served.
    pub ui_enabled: bool,
    /// Replaces the UI's own Content-Security-Policy.
    pub ui_content_security_policy: Option<String>,
    /// Headers that every answer carries.
    pub response_headers: Vec<(String, String)>,
}

/// What the API may ask of the agent around it.
#[async_trait]
pub trait Control: Send + Sync {
    /// The effective configuration without secrets, the member and the statistics of this agent.
    fn describe(&self) -> AgentSelf;
    /// The servers that this agent knows.
    fn members(&self) -> Vec<AgentMember>;
    /// All hosts of the region, from what this agent knows.
    async fn hosts(&self) -> Vec<nomadd_model::Host>;
    /// `HOST:PORT` of the servers that the client half uses, the one in use first.
    fn servers(&self) -> Vec<String>;
    /// Puts other servers in their place; the error says why that cannot be.
    async fn set_servers(&self, addresses: Vec<String>) -> Result<(), String>;
    /// When the agent started.
    fn started_at(&self) -> nomadd_model::Time;
    /// The metrics in Prometheus' text form, with gauges that were read for it.
    fn prometheus(&self, read: &[Gauge]) -> String;
    /// The same in Nomad's JSON form.
    fn metrics(&self, read: &[Gauge]) -> nomadd_model::MetricsSummary;
}

/// A measure as it was when somebody asked.
#[derive(Clone, Debug, PartialEq)]
pub struct Gauge {
    /// Its name with dots, as Nomad's.
    pub name: &'static str,
    /// What it is of.
    pub labels: Labels,
    /// How much.
    pub value: f64,
}

/// Names and values of labels; the gauges of one thing share them.
pub type Labels = Arc<Vec<(&'static str, Text)>>;

/// Everything that a request can reach; a clone shares it.
#[derive(Clone)]
pub struct App {
    /// The server half, when this agent is one.
    pub server: Option<Server>,
    /// The client half, when this agent is one.
    pub client: Option<Client>,
    /// Clock, seeds, tasks.
    pub runtime: Runtime,
    /// The process's log, for `monitor`.
    pub log: Log,
    /// What the agent tells about itself.
    pub info: Arc<AgentInfo>,
    /// The agent around it.
    pub control: Arc<dyn Control>,
    /// Answers that many ask for.
    pub cache: Arc<Cache>,
    /// Resolves tokens.
    pub access: Arc<Authorizer>,
    /// The ways to other agents; an agent without any answers everything itself.
    pub ways: Option<Arc<dyn Ways>>,
    /// Connections with other agents that wait for their next request.
    pub idle: Arc<Idle>,
}

impl App {
    /// The server half; an agent without one says so.
    pub fn server(&self) -> Result<&Server, Failure> {
        self.server.as_ref().ok_or_else(|| {
            Failure::new(
                axum::http::StatusCode::NOT_IMPLEMENTED,
                "this agent is no server: ask the agent of one, with -address",
            )
        })
    }
    /// The client half; an agent without one says so.
    pub fn client(&self) -> Result<&Client, Failure> {
        self.client
            .as_ref()
            .ok_or_else(|| Failure::new(axum::http::StatusCode::NOT_IMPLEMENTED, "this agent is no client"))
    }
    /// The client, for a request about an allocation. Requests for allocations on other nodes were forwarded before, so
    /// on an agent without a client the allocation is unknown.
    pub fn client_for_allocation(&self, id: &str) -> Result<&Client, Failure> {
        self.client.as_ref().ok_or_else(|| Failure::unknown_allocation(id))
    }
    /// Refuses a region that is not ours.
    pub fn check_region(&self, region: &str) -> Result<(), Failure> {
        if region.is_empty() || region == self.info.region {
            Ok(())
        } else {
            Err(Failure::internal("No path to region"))
        }
    }
    /// The caller that the server's endpoints take. The route's rule has been enforced by now.
    pub fn caller(&self, call: &Call) -> Result<Caller, Failure> {
        self.check_region(call.text("region"))?;
        Ok(Caller::with_token(authorize::secret(&call.headers)))
    }
}
