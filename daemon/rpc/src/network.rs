//! The network transport: one persistent HTTP/2 connection per address and traffic class, redialled on demand.
//!
//! [`Network`] dials and holds the certificates, which [`RpcListener`] shares. Connections, calls in flight, message
//! sizes and waits are all bounded.

mod channel;
mod dial;
mod listener;
mod log_limiter;
mod monitored;
mod multiplex;
mod rejection;
mod serve;
mod sockets;
mod stream;
mod wire;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use nomadd_model::SharedStr;
use nomadd_runtime::Runtime;
use tokio::time::Instant;

use crate::connection::Connection;
use crate::error::Reachability;
use crate::peer::{CertificateIdentity, Role};
use crate::tls::{LocalIdentity, Tls, TlsError, TlsFiles};
use channel::PooledConnection;
use dial::PoolSlot;
use log_limiter::LogLimiter;

pub(crate) use channel::SubscriptionStream;
pub use listener::{ListenError, RpcListener};
pub(crate) use monitored::ConnectionStats;
pub use sockets::{Accept, Sockets, TcpAcceptor, TcpSockets};

/// The traffic class. Each class has its own connection, so that one cannot block another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum TrafficClass {
    /// Raft's entries and votes.
    Raft,
    /// All other short calls.
    SmallRpcs,
    /// Snapshots, and tunnels (byte streams that carry HTTP) with files and logs.
    Bulk,
}

/// The limits of connections; the defaults suit a cluster of thousands of nodes.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// The TCP connect timeout.
    pub connect_timeout: Duration,
    /// The timeout of the TLS handshake, and of a listener's wait for the first byte (`limits.rpc_handshake_timeout`).
    pub handshake_timeout: Duration,
    /// The timeout of a call, and of opening a subscription or tunnel.
    pub call_timeout: Duration,
    /// The keepalive ping interval of both sides.
    pub ping_interval: Duration,
    /// A connection that receives nothing for this long is dead.
    pub read_timeout: Duration,
    /// Calls in flight per address and class, at the dialer; more are `Busy`.
    pub max_calls_per_connection: usize,
    /// Calls in flight at a listener, with a separate equal limit for server-only methods; more are `Busy`.
    pub max_calls: usize,
    /// Subscriptions and tunnels at a listener; more are `Busy`.
    pub max_streams: usize,
    /// Subscriptions to services and variables (`Method::NodeWatch`) at a listener; more are `Busy`.
    pub max_watches: usize,
    /// Subscriptions to services and variables per address, at the dialer; more are refused.
    pub max_watches_per_connection: usize,
    /// Connections at a listener.
    pub max_connections: usize,
    /// Connections per remote address at a listener (`limits.rpc_max_conns_per_client`); 0 for no limit.
    pub max_connections_per_address: usize,
    /// Request bytes that a listener buffers, with a separate equal limit for server-only methods; more are `Busy`.
    pub max_request_bytes: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_millis(1500),
            handshake_timeout: Duration::from_secs(5),
            call_timeout: Duration::from_secs(30),
            ping_interval: Duration::from_secs(1),
            read_timeout: Duration::from_millis(2900),
            max_calls_per_connection: 1024,
            max_calls: 8192,
            max_streams: 65_536,
            max_watches: 262_144,
            max_watches_per_connection: 8192,
            max_connections: 20_000,
            max_connections_per_address: 0,
            max_request_bytes: 512 << 20,
        }
    }
}

/// Whether an agent with certificates also allows plaintext connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum UpgradeMode {
    /// Only TLS is allowed.
    #[default]
    Strict,
    /// Listeners accept plaintext and dialers fall back to it (`tls.rpc_upgrade_mode`), for migrating a cluster to TLS.
    AllowPlaintext,
}

/// An agent's RPC settings.
#[derive(Clone, Debug)]
pub struct NetworkConfig {
    /// Its region.
    pub region: SharedStr,
    /// Its role, which its certificate must match.
    pub role: Role,
    /// Certificates; `None`: no TLS (`tls.rpc = false`).
    pub tls: Option<TlsFiles>,
    /// Whether peers must have the name `server.REGION.nomad` or `client.REGION.nomad`. If a certificate has such a
    /// name, its role and region are enforced in any case.
    pub verify_server_hostname: bool,
    /// `tls.rpc_upgrade_mode`.
    pub upgrade_mode: UpgradeMode,
    /// The limits.
    pub limits: Limits,
    /// The socket implementation.
    pub sockets: Arc<dyn Sockets>,
}

impl NetworkConfig {
    /// A client on plain TCP, without TLS.
    pub fn plaintext(region: impl Into<SharedStr>) -> Self {
        Self {
            region: region.into(),
            role: Role::Client,
            tls: None,
            verify_server_hostname: false,
            upgrade_mode: UpgradeMode::Strict,
            limits: Limits::default(),
            sockets: Arc::new(TcpSockets),
        }
    }
    /// TLS with these files, names verified.
    pub fn with_tls(region: impl Into<SharedStr>, files: TlsFiles) -> Self {
        Self { tls: Some(files), verify_server_hostname: true, ..Self::plaintext(region) }
    }
}

/// The HTTP/2 connection window, in bytes. Each stream may use 1 MB of it. With a small window a few paused log streams
/// would block everything else, including heartbeats; without a limit one peer could exhaust memory.
const CONNECTION_WINDOW: u32 = 256 << 20;

/// The pool key: address, traffic class and target region.
type PoolKey = (String, TrafficClass, SharedStr);

/// The state shared by an agent's dialers and listeners.
#[derive(Debug)]
pub(crate) struct NetworkShared {
    pub(crate) config: NetworkConfig,
    pub(crate) tls: Tls,
    pub(crate) runtime: Runtime,
    pub(crate) log_limiter: LogLimiter,
    pool: Mutex<BTreeMap<PoolKey, Arc<PoolSlot>>>,
}

/// The dialer. Clones share the connection pool.
#[derive(Clone, Debug)]
pub struct Network(Arc<NetworkShared>);

/// Pool entries that are unused for this long are dropped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(600);

impl Network {
    /// Reads the certificates; dials nothing yet.
    pub fn new(config: NetworkConfig, runtime: Runtime) -> Result<Self, TlsError> {
        let identity = CertificateIdentity { role: config.role, region: config.region.clone() };
        let local = LocalIdentity { identity, verify_server_hostname: config.verify_server_hostname };
        let tls = Tls::new(config.tls.as_ref(), local)?;
        if config.tls.is_some() {
            dial::server_name(&config.region).ok_or_else(|| TlsError::Region { region: config.region.to_string() })?;
        }
        Ok(Self(Arc::new(NetworkShared {
            config,
            tls,
            runtime,
            log_limiter: LogLimiter::default(),
            pool: Mutex::default(),
        })))
    }

    /// A connection to a server of this region, by `HOST:PORT`; it is dialled when it is first used.
    pub fn connection(&self, address: &str, class: TrafficClass) -> Arc<dyn Connection> {
        self.connection_to_region(address, class, &self.0.config.region)
    }

    /// A connection to a server of another region.
    pub fn connection_to_region(&self, address: &str, class: TrafficClass, region: &SharedStr) -> Arc<dyn Connection> {
        let key = (address.to_owned(), class, region.clone());
        let mut pool = self.0.pool.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = if let Some(slot) = pool.get(&key) {
            Arc::clone(slot)
        } else {
            let now = Instant::now();
            pool.retain(|_, slot| Arc::strong_count(slot) > 1 || !slot.is_unused_for(IDLE_TIMEOUT, now));
            let slot = Arc::new(PoolSlot::new(address.to_owned(), region.clone(), &self.0.config.limits));
            pool.insert(key, Arc::clone(&slot));
            slot
        };
        drop(pool);
        Arc::new(PooledConnection::new(Arc::clone(&self.0), slot))
    }

    /// Reloads the certificates for new connections. On an error the old ones stay in use. Replacing a valid
    /// certificate by one that other agents would reject is an error.
    pub fn reload(&self, tls: &TlsFiles) -> Result<(), TlsError> {
        self.0.tls.reload(tls)
    }

    /// Probes an address with a plain TCP connection.
    pub async fn probe(&self, address: &str) -> Reachability {
        match dial::connect(&self.0, address, &Mutex::default()).await {
            Ok(_) => Reachability::Responsive,
            Err(failure) => failure.reachability(),
        }
    }

    /// The region of this agent.
    pub fn region(&self) -> &SharedStr {
        &self.0.config.region
    }

    pub(crate) fn shared(&self) -> &Arc<NetworkShared> {
        &self.0
    }
}

/// Runs HTTP/2's futures as async tasks of the agent.
#[derive(Clone, Debug)]
pub(crate) struct Http2Executor(pub(crate) Runtime);

impl<F> hyper::rt::Executor<F> for Http2Executor
where
    F: Future<Output = ()> + Send + 'static,
{
    fn execute(&self, future: F) {
        drop(self.0.tasks.spawn(nomadd_runtime::TaskKind::RpcStream, future));
    }
}
