//! Test harness: an echo server, a dialing agent, and log capture.

use std::io::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use nomadd_rpc::{
    Connection, Limits, Method, Network, NetworkConfig, Peer, RpcError, RpcListener, Service, TrafficClass, Tunnel,
    TunnelHello, encode,
};
use nomadd_runtime::{Runtime, TaskKind};
use tokio::sync::{Notify, Semaphore, mpsc};

/// The echo service.
pub struct Echo {
    runtime: Runtime,
    pub peers: Mutex<Vec<Peer>>,
    /// Each `NodeEvents` call waits for a permit.
    pub node_events_permits: Semaphore,
    /// Signals that a subscriber has disconnected.
    pub unsubscribed: Notify,
}

#[async_trait]
impl Service for Echo {
    async fn call(&self, peer: &Peer, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
        self.peers.lock().unwrap().push(peer.clone());
        match method {
            Method::NodeRegister => Err(RpcError::Refused("not you\n — really".to_owned())),
            Method::ReadIndex => Err(RpcError::NoLeader),
            Method::NodeEvents => {
                self.node_events_permits.acquire().await.unwrap().forget();
                Ok(Vec::new())
            }
            _ => Ok(request.to_vec()),
        }
    }
    async fn subscribe(
        &self,
        peer: &Peer,
        _: Method,
        _: &[u8],
        updates: mpsc::Sender<Vec<u8>>,
    ) -> Result<(), RpcError> {
        self.peers.lock().unwrap().push(peer.clone());
        for number in 0..3_u64 {
            updates.try_send(encode(&number).unwrap()).unwrap();
        }
        updates.closed().await;
        self.unsubscribed.notify_one();
        Ok(())
    }
    async fn tunnel(&self, _: &Peer, hello: TunnelHello, stream: Tunnel) -> Result<(), RpcError> {
        if hello != TunnelHello::Http {
            return Err(RpcError::Refused("no such tunnel was requested".to_owned()));
        }
        let (mut read, mut write) = tokio::io::split(stream);
        drop(self.runtime.tasks.spawn(TaskKind::Background, async move {
            drop(tokio::io::copy(&mut read, &mut write).await);
            drop(tokio::io::AsyncWriteExt::shutdown(&mut write).await);
        }));
        Ok(())
    }
}

/// Wraps the echo service to serve each subscription in its own task, as `Service` requires.
pub struct SpawningService(pub Arc<Echo>);

#[async_trait]
impl Service for SpawningService {
    async fn call(&self, peer: &Peer, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
        self.0.call(peer, method, request).await
    }
    async fn subscribe(
        &self,
        peer: &Peer,
        method: Method,
        request: &[u8],
        updates: mpsc::Sender<Vec<u8>>,
    ) -> Result<(), RpcError> {
        let (echo, peer, request) = (Arc::clone(&self.0), peer.clone(), request.to_vec());
        drop(self.0.runtime.tasks.spawn(TaskKind::Background, async move {
            drop(echo.subscribe(&peer, method, &request, updates).await);
        }));
        Ok(())
    }
    async fn tunnel(&self, peer: &Peer, hello: TunnelHello, stream: Tunnel) -> Result<(), RpcError> {
        self.0.tunnel(peer, hello, stream).await
    }
}

/// Port 0 on a loopback address unique to this test, so that a released port stays free.
pub fn unique_address() -> SocketAddr {
    static LAST_HOST_NUMBER: AtomicU16 = AtomicU16::new(0);
    let [high, low] = LAST_HOST_NUMBER.fetch_add(1, Ordering::Relaxed).to_be_bytes();
    ([127, 21, high, low], 0).into()
}

/// An agent that listens.
pub struct EchoServer {
    pub address: SocketAddr,
    pub echo: Arc<Echo>,
    pub network: Network,
    runtime: Runtime,
}

/// Both ends are in this process and stall together, which must not trigger a timeout.
fn with_long_timeouts(mut config: NetworkConfig) -> NetworkConfig {
    let defaults = Limits::default();
    let Limits { read_timeout, handshake_timeout, .. } = &mut config.limits;
    for (limit, default_limit) in
        [(read_timeout, defaults.read_timeout), (handshake_timeout, defaults.handshake_timeout)]
    {
        if *limit == default_limit {
            *limit = Duration::from_secs(60);
        }
    }
    config
}

impl EchoServer {
    pub async fn start(config: NetworkConfig) -> Self {
        Self::start_at(config, unique_address()).await
    }
    pub async fn start_at(config: NetworkConfig, address: SocketAddr) -> Self {
        let runtime = Runtime::with_blocking_threads(1);
        let network = Network::new(with_long_timeouts(config), runtime.clone()).unwrap();
        let listener = RpcListener::bind(address).await.unwrap();
        let address = listener.address();
        let echo = Arc::new(Echo {
            runtime: runtime.clone(),
            peers: Mutex::default(),
            node_events_permits: Semaphore::new(0),
            unsubscribed: Notify::new(),
        });
        listener.serve(&network, Arc::new(SpawningService(Arc::clone(&echo))), &runtime);
        Self { address, echo, network, runtime }
    }
    pub fn last_peer(&self) -> Peer {
        self.echo.peers.lock().unwrap().last().unwrap().clone()
    }
    pub async fn stop(self) -> SocketAddr {
        self.runtime.tasks.shutdown().await;
        self.address
    }
}

/// Creates the network of a dialing agent.
pub fn dialing_network(config: NetworkConfig) -> Network {
    Network::new(with_long_timeouts(config), Runtime::with_blocking_threads(1)).unwrap()
}

/// Connects a new dialing agent to an address.
pub fn dial(config: NetworkConfig, address: SocketAddr) -> Arc<dyn Connection> {
    dialing_network(config).connection(&address.to_string(), TrafficClass::SmallRpcs)
}

/// Limits that detect a dead peer quickly but tolerate a briefly overloaded machine.
pub fn with_short_timeouts(config: NetworkConfig) -> NetworkConfig {
    let limits = Limits {
        ping_interval: Duration::from_millis(500),
        read_timeout: Duration::from_secs(4),
        connect_timeout: Duration::from_secs(10),
        handshake_timeout: Duration::from_secs(4),
        ..Limits::default()
    };
    NetworkConfig { limits, ..config }
}

/// A call that is echoed.
pub async fn echo_call(connection: &dyn Connection) -> Result<Vec<u8>, RpcError> {
    connection.call(Method::NodeHeartbeat, b"hello".to_vec()).await
}

/// The log lines of this thread since capture started.
#[derive(Clone, Default)]
pub struct LogCapture(Arc<Mutex<Vec<u8>>>);

impl LogCapture {
    pub fn start() -> (Self, tracing::subscriber::DefaultGuard) {
        let capture = Self::default();
        let writer = capture.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_ansi(false)
            .with_max_level(tracing::Level::WARN)
            .with_writer(move || writer.clone())
            .finish();
        (capture, tracing::subscriber::set_default(subscriber))
    }
    pub fn text(&self) -> String {
        String::from_utf8(self.0.lock().unwrap().clone()).unwrap()
    }
}
impl Write for LogCapture {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }
    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}
