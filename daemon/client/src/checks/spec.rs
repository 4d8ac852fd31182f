//! A check with its address resolved, and its result.

use std::fmt;
use std::time::Duration;

use nomadd_model::{CheckState, Provider, SharedStr};

/// How many bytes of a check's output are read and kept on the node.
pub const MAX_OUTPUT_BYTES: usize = 3 << 10;

/// A check that is ready to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckSpec {
    /// 64 hexadecimal digits that stay the same across restarts of the task and of the agent.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The service's `provider`, Nomad or Consul, whose rules map an HTTP status to a state.
    pub provider: Provider,
    /// The probe to run.
    pub probe: Probe,
    /// The time between a result and the next run.
    pub interval: Duration,
    /// How long one run may take.
    pub timeout: Duration,
    /// Its state before the first result; `None` is pending.
    pub initial_state: Option<CheckState>,
    /// How many consecutive results change its state.
    pub thresholds: Thresholds,
    /// Which of its states a deployment accepts.
    pub on_update: OnUpdate,
    /// Its `check_restart` block.
    pub restart: Option<RestartRule>,
}

/// The probe that a check runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Probe {
    /// Opens a connection.
    Tcp(Endpoint),
    /// Sends a request.
    Http(HttpProbe),
    /// Calls `grpc.health.v1.Health/Check`.
    Grpc {
        /// The target.
        endpoint: Endpoint,
        /// Its TLS settings, if it uses TLS.
        tls: Option<Tls>,
        /// The service to query; empty for the whole server.
        service: String,
    },
    /// Runs a command inside a task.
    Script {
        /// The task.
        task: SharedStr,
        /// The command and its arguments, which are interpolated with that task's environment at each run.
        argv: Vec<String>,
    },
}

/// A host name or IP address, and a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// An IPv6 address has no brackets.
    pub host: String,
    /// The port.
    pub port: u16,
}

/// The request of an HTTP check.
#[derive(Clone, PartialEq, Eq)]
pub struct HttpProbe {
    /// Where it is sent.
    pub endpoint: Endpoint,
    /// Whether the first request uses TLS.
    pub https: bool,
    /// The TLS settings, which also apply after a redirect.
    pub tls: Tls,
    /// The method.
    pub method: String,
    /// The path and query.
    pub path: String,
    /// The headers.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: String,
}

/// How a server's certificate is verified.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    /// The name to send with SNI and to verify; empty for the endpoint's host.
    pub server_name: String,
    /// Whether any certificate is accepted.
    pub skip_verify: bool,
}

/// How many consecutive results lead to each state. 0 means 1, and for `warning` the same as `critical`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Thresholds {
    /// `success_before_passing`.
    pub passing: u32,
    /// `failures_before_warning`.
    pub warning: u32,
    /// `failures_before_critical`.
    pub critical: u32,
}

/// Which states of a check a deployment accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OnUpdate {
    /// Passing.
    RequireHealthy,
    /// Passing and warning.
    IgnoreWarnings,
    /// All.
    Ignore,
}

/// A `check_restart` block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestartRule {
    /// For how many intervals the check may be unhealthy.
    pub limit: u32,
    /// How long after a start results are ignored.
    pub grace: Duration,
    /// Whether a warning counts as healthy.
    pub ignore_warnings: bool,
}

/// The result of one run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckResult {
    /// The state according to this run alone.
    pub state: CheckState,
    /// At most [`MAX_OUTPUT_BYTES`] bytes.
    pub output: String,
    /// The HTTP status, or 0.
    pub status_code: u16,
}

impl CheckResult {
    /// A result without an HTTP status.
    pub fn new(state: CheckState, output: &str) -> Self {
        Self { state, output: output[..output.floor_char_boundary(MAX_OUTPUT_BYTES)].to_owned(), status_code: 0 }
    }
}

impl Probe {
    /// The check's `type`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Tcp(_) => "tcp",
            Self::Http(_) => "http",
            Self::Grpc { .. } => "grpc",
            Self::Script { .. } => "script",
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// Headers and the body may hold credentials, so they are not shown.
impl fmt::Debug for HttpProbe {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HttpProbe").field("endpoint", &self.endpoint).finish_non_exhaustive()
    }
}
