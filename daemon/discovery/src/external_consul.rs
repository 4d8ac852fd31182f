//! The client of an external Consul: a [`CacheSource`] of data for the agent's cache of watched services and keys, and
//! the registration of services with Consul's agent.

mod http;
mod register;
mod source;
mod tls;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use nomadd_model::Redacted;
use serde::de::DeserializeOwned;

pub use self::http::{Endpoint, HttpClient, HttpError, Method, Request, Response, SetupError};
pub use self::register::{AgentCheck, AgentService, CheckTarget, DesiredServices, Registrar};
use crate::cache::CacheSource;

/// The `consul` block of an agent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsulConfig {
    /// Where its agent listens.
    pub endpoint: Endpoint,
    /// The ACL token of all requests, or "".
    pub token: Redacted<String>,
    /// `USER:PASSWORD` for HTTP basic authentication, or "".
    pub basic_auth: Redacted<String>,
    /// How long a request may take, beyond the wait of a blocking query.
    pub timeout: Duration,
}

impl Default for ConsulConfig {
    fn default() -> Self {
        let (token, basic_auth) = Default::default();
        Self { endpoint: Endpoint::default(), token, basic_auth, timeout: Duration::from_secs(5) }
    }
}

/// The connection to a Consul agent. Clones share it.
#[derive(Clone, Debug)]
pub struct Consul {
    http: HttpClient,
    headers: Redacted<Vec<(&'static str, String)>>,
    timeout: Duration,
}

/// Why a request to Consul failed.
#[derive(Debug, thiserror::Error)]
pub enum ConsulError {
    /// No response arrived.
    #[error(transparent)]
    Http(#[from] HttpError),
    /// Consul returned an error status.
    #[error("Consul returned {0}: {1}")]
    Status(u16, String),
    /// The body is not what Consul sends. The parser's message is left out, because it may quote a value.
    #[error("the response is not that of a Consul agent; check consul.address")]
    Malformed,
}

/// What a Consul agent reports about itself.
#[derive(Clone, Debug, Default, serde::Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct AgentInfo {
    /// Its datacenter.
    pub datacenter: String,
    /// The name of its node.
    pub node_name: String,
    /// Its version.
    pub version: String,
    /// The commit that it was built from.
    pub revision: String,
    /// Whether it is a server.
    pub server: bool,
}

impl Consul {
    /// Reads the certificates. Nothing is sent yet.
    pub fn new(config: &ConsulConfig) -> Result<Self, SetupError> {
        let mut headers = Vec::new();
        if !config.token.is_empty() {
            headers.push(("x-consul-token", config.token.0.clone()));
        }
        if !config.basic_auth.is_empty() {
            let encoded = base64::engine::general_purpose::STANDARD.encode(&config.basic_auth.0);
            headers.push(("authorization", format!("Basic {encoded}")));
        }
        Ok(Self { http: HttpClient::new(&config.endpoint)?, headers: Redacted(headers), timeout: config.timeout })
    }

    /// A source that reads the catalog of provider consul and the key-value store from Consul, and all other keys from
    /// the given fallback.
    pub fn source_with_fallback(&self, fallback: Arc<dyn CacheSource>) -> Arc<dyn CacheSource> {
        Arc::new(source::ConsulSource::new(self.clone(), fallback))
    }

    /// Returns what the Consul agent reports about itself.
    pub async fn agent_info(&self) -> Result<AgentInfo, ConsulError> {
        #[derive(serde::Deserialize)]
        struct AgentSelfResponse {
            #[serde(rename = "Config")]
            config: AgentInfo,
        }
        Ok(parse_body::<AgentSelfResponse>(&self.send(self.request(Method::GET, "agent/self")).await?)?.config)
    }

    fn request(&self, method: Method, path: &str) -> Request {
        Request { headers: self.headers.0.clone(), ..Request::new(method, path, self.timeout) }
    }

    /// Sends a request that must succeed.
    async fn send(&self, request: Request) -> Result<Response, ConsulError> {
        check_status(self.http.send(request).await?)
    }
}

fn check_status(response: Response) -> Result<Response, ConsulError> {
    if response.status == 200 { Ok(response) } else { Err(ConsulError::Status(response.status, response.excerpt())) }
}

fn parse_body<T: DeserializeOwned>(response: &Response) -> Result<T, ConsulError> {
    serde_json::from_slice(&response.body).map_err(|_| ConsulError::Malformed)
}
