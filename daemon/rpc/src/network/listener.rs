//! The RPC listener: accepts connections, detects TLS, authenticates peers, and explains rejections to them. `Tunnel`
//! is any boxed duplex byte stream, and a `Link` is a handle to observe a connection closing.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use hyper::server::conn::http2::Builder;
use hyper_util::rt::{TokioIo, TokioTimer};
use nomadd_runtime::{Runtime, TaskKind};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use super::monitored::{CloseReason, MonitoredStream, PrefixedStream, ReadTimeout};
use super::rejection::{self, RejectionKind};
use super::serve::Dispatcher;
use super::sockets::{Accept, TcpAcceptor};
use super::{CONNECTION_WINDOW, Http2Executor, Network, NetworkShared, UpgradeMode};
use crate::connection::Service;
use crate::peer::{CertificateIdentity, Link, LinkCloseReason, Peer, Role};
use crate::tls::{CaRemovalSignal, CertificateRole, certificate_role, dns_names, explain_listener_error};
use crate::tunnel::Tunnel;

/// The RPC port cannot be bound.
#[derive(Debug, thiserror::Error)]
#[error(
    "cannot listen for RPC at {address}: check that the port is free and that the address belongs to this host \
     (bind_addr, ports.rpc)"
)]
pub struct ListenError {
    /// The bind address.
    pub address: SocketAddr,
    /// The underlying error.
    #[source]
    pub source: io::Error,
}

/// A bound RPC socket. It accepts connections once [`Self::serve`] is called.
#[derive(Debug)]
pub struct RpcListener(Box<dyn Accept>);

/// The first byte of TLS: a handshake record.
const TLS_FIRST_BYTE: u8 = 0x16;
/// The first byte of HTTP/2's preface.
const HTTP2_FIRST_BYTE: u8 = b'P';
/// The delay after a failed accept, usually for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);
/// How long a rejected peer has to read the reason, and how much of its input is drained meanwhile.
const LINGER: Duration = Duration::from_secs(1);
const LINGER_BYTES: u64 = 256 << 10;

impl RpcListener {
    /// Binds a TCP socket.
    pub async fn bind(address: SocketAddr) -> Result<Self, ListenError> {
        let accept = TcpAcceptor::bind(address).await.map_err(|source| ListenError { address, source })?;
        Ok(Self(Box::new(accept)))
    }
    /// Uses a custom socket, such as that of a simulated network in tests.
    pub fn from_acceptor(accept: impl Accept + 'static) -> Self {
        Self(Box::new(accept))
    }
    /// The bound address, including a port that the kernel chose.
    pub fn address(&self) -> SocketAddr {
        self.0.address()
    }

    /// Serves connections until the runtime shuts down, with the certificates, region and limits of `network`.
    pub fn serve(self, network: &Network, service: Arc<dyn Service>, runtime: &Runtime) {
        let shared = Arc::clone(network.shared());
        let limits = shared.config.limits;
        let acceptor = Arc::new(Acceptor {
            dispatcher: Arc::new(Dispatcher::new(Arc::clone(&shared), service)),
            connection_permits: Arc::new(Semaphore::new(limits.max_connections)),
            connections_per_address: Mutex::default(),
            shared,
            runtime: runtime.clone(),
        });
        let tasks = runtime.tasks.clone();
        drop(runtime.tasks.spawn(TaskKind::RpcListener, async move {
            loop {
                match self.0.accept().await {
                    Ok((stream, from)) => {
                        let connection = Arc::clone(&acceptor).handle_connection(stream, from);
                        drop(tasks.spawn(TaskKind::RpcConnection, connection));
                    }
                    Err(error) => {
                        tracing::debug!(%error, "cannot accept an RPC connection");
                        tokio::time::sleep(ACCEPT_BACKOFF).await;
                    }
                }
            }
        }));
    }
}

#[derive(Debug)]
struct Acceptor {
    shared: Arc<NetworkShared>,
    dispatcher: Arc<Dispatcher>,
    connection_permits: Arc<Semaphore>,
    connections_per_address: Mutex<BTreeMap<IpAddr, usize>>,
    runtime: Runtime,
}

/// Counts a connection against its address's limit until dropped.
struct ConnectionGuard(Arc<Acceptor>, IpAddr);

impl ConnectionGuard {
    fn new(acceptor: &Arc<Acceptor>, address: IpAddr) -> Option<Self> {
        let max = acceptor.shared.config.limits.max_connections_per_address;
        let mut counts = acceptor.connections_per_address.lock().unwrap_or_else(PoisonError::into_inner);
        let count = counts.entry(address).or_default();
        if max > 0 && *count >= max {
            return None;
        }
        *count += 1;
        drop(counts);
        Some(Self(Arc::clone(acceptor), address))
    }
}
impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        let mut counts = self.0.connections_per_address.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(count) = counts.get_mut(&self.1) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.1);
            }
        }
    }
}

/// Sends a peer the reason for its rejection and gives it time to read it.
async fn reject(mut stream: Tunnel, kind: RejectionKind, explanation: &str) {
    if stream.write_all(&rejection::encode(kind, explanation)).await.is_ok() {
        linger(stream).await;
    }
}

/// Closes gracefully. Closing a socket with unread input would reset it and could discard the last write.
async fn linger(mut stream: Tunnel) {
    drop(
        timeout(LINGER, async {
            drop(stream.shutdown().await);
            drop(tokio::io::copy(&mut (&mut stream).take(LINGER_BYTES), &mut tokio::io::sink()).await);
        })
        .await,
    );
}

impl Acceptor {
    fn log_rejection(&self, from: SocketAddr, reason: &'static str, explanation: &str) {
        self.shared.log_limiter.warn(from.ip(), reason, explanation);
    }

    async fn handle_connection(self: Arc<Self>, stream: Tunnel, from: SocketAddr) {
        let Ok(_permit) = Arc::clone(&self.connection_permits).try_acquire_owned() else {
            self.log_rejection(from, "too many connections", "there are too many connections");
            return reject(stream, RejectionKind::Busy, "too many connections").await;
        };
        let Some(_guard) = ConnectionGuard::new(&self, from.ip()) else {
            let explanation = "this address has too many connections (limits.rpc_max_conns_per_client)";
            self.log_rejection(from, "too many connections of one address", explanation);
            return reject(stream, RejectionKind::Busy, explanation).await;
        };
        let ca_removal = self.shared.tls.ca_removal_signal();
        if let Some((stream, identity)) = self.admit(stream, from).await {
            self.serve(stream, from, identity, ca_removal).await;
        }
    }

    /// Detects the peer's protocol from its first byte, and accepts or rejects it.
    async fn admit(&self, mut stream: Tunnel, from: SocketAddr) -> Option<(Tunnel, Option<CertificateIdentity>)> {
        // A peer that closes at once was only probing this host.
        let first_byte = timeout(self.shared.config.limits.handshake_timeout, stream.read_u8()).await.ok()?.ok()?;
        let stream: Tunnel = Box::new(PrefixedStream { first_byte: Some(first_byte), inner: stream });
        let tls = self.shared.tls.current();
        let is_mixed_mode = self.shared.config.upgrade_mode == UpgradeMode::AllowPlaintext;
        match (first_byte, tls) {
            (TLS_FIRST_BYTE, Some(tls)) => self.handshake(stream, from, Arc::clone(&tls.server)).await,
            (TLS_FIRST_BYTE, None) => {
                let explanation = "the caller uses TLS and this agent does not: set tls { rpc = true } here, too";
                self.log_rejection(from, "TLS", explanation);
                reject(stream, RejectionKind::Security, explanation).await;
                None
            }
            (HTTP2_FIRST_BYTE, Some(_)) if is_mixed_mode => {
                let explanation = "the caller does not use TLS, which tls.rpc_upgrade_mode allows: set tls { rpc = true } there, \
                     and turn the mode off when all agents use TLS";
                self.shared.log_limiter.warn_accepted(from.ip(), "plaintext accepted", explanation);
                Some((stream, None))
            }
            (HTTP2_FIRST_BYTE, Some(_)) => {
                self.log_rejection(
                    from,
                    "plain",
                    "the caller does not use TLS: set tls { rpc = true } and certificates there (or \
                     tls.rpc_upgrade_mode here while the cluster migrates to TLS)",
                );
                let explanation = "it accepts only TLS connections: set tls { rpc = true } and certificates here";
                reject(stream, RejectionKind::Security, explanation).await;
                None
            }
            (HTTP2_FIRST_BYTE, None) => Some((stream, None)),
            _ => {
                self.log_rejection(
                    from,
                    "garbage",
                    "the caller does not use nomadd's RPC protocol: is another program configured with this address?",
                );
                None
            }
        }
    }

    async fn handshake(
        &self,
        stream: Tunnel,
        from: SocketAddr,
        config: Arc<rustls::ServerConfig>,
    ) -> Option<(Tunnel, Option<CertificateIdentity>)> {
        let accept = TlsAcceptor::from(config).accept(stream).into_fallible();
        let stream = match timeout(self.shared.config.limits.handshake_timeout, accept).await.ok()? {
            Ok(stream) => stream,
            Err((error, stream)) => {
                if let Some(error) = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
                    let (reason, explanation) = explain_listener_error(error);
                    self.log_rejection(from, reason, &explanation);
                    // Let the TLS alert reach the peer.
                    linger(stream).await;
                }
                return None;
            }
        };
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let names = certificate.map(dns_names).unwrap_or_default();
        let region = &self.shared.config.region;
        let rejection = match certificate_role(&names, region) {
            CertificateRole::Agent(identity) if identity.role == Role::Client && identity.region != *region => Some((
                "region",
                format!(
                    "the caller's certificate is for client.{}.nomad, but this server is in region {region}: check \
                     the caller's region, tls.cert_file and server addresses",
                    identity.region
                ),
            )),
            CertificateRole::Agent(identity) => return Some((Box::new(stream), Some(identity))),
            CertificateRole::Cli => Some((
                "command line",
                "the caller's certificate is for the command line: set tls.cert_file to one from nomadctl tls cert \
                 create -server or -client"
                    .to_owned(),
            )),
            CertificateRole::Unrecognized if self.shared.config.verify_server_hostname => Some((
                "name",
                format!(
                    "the caller's certificate is for {}, which is neither server.{region}.nomad nor \
                     client.{region}.nomad: create one with nomadctl tls cert create -region {region} \
                     (tls.verify_server_hostname is on)",
                    if names.is_empty() { "no name".to_owned() } else { names.join(", ") }
                ),
            )),
            CertificateRole::Unrecognized => None,
        };
        match rejection {
            None => Some((Box::new(stream), None)),
            Some((reason, explanation)) => {
                self.log_rejection(from, reason, &explanation);
                reject(Box::new(stream), RejectionKind::Security, &explanation).await;
                None
            }
        }
    }

    async fn serve(
        &self,
        stream: Tunnel,
        from: SocketAddr,
        identity: Option<CertificateIdentity>,
        ca_removal: Arc<CaRemovalSignal>,
    ) {
        let limits = self.shared.config.limits;
        let (stream, stats) = MonitoredStream::new(stream, ReadTimeout(limits.read_timeout), ca_removal);
        let (closer, link) = Link::for_connection(Arc::clone(&stats));
        let peer = Arc::new(Peer { address: from, identity, link });
        let dispatcher = Arc::clone(&self.dispatcher);
        let service = hyper::service::service_fn(move |request| {
            let (dispatcher, peer) = (Arc::clone(&dispatcher), Arc::clone(&peer));
            async move { Ok::<_, std::convert::Infallible>(dispatcher.handle_request(peer, request).await) }
        });
        let mut builder = Builder::new(Http2Executor(self.runtime.clone()));
        builder
            .timer(TokioTimer::new())
            .initial_stream_window_size(1 << 20)
            .initial_connection_window_size(CONNECTION_WINDOW)
            .max_concurrent_streams(
                u32::try_from(limits.max_calls_per_connection * 2 + limits.max_watches_per_connection)
                    .unwrap_or(u32::MAX),
            )
            .max_header_list_size(16 << 10)
            .keep_alive_interval(limits.ping_interval)
            .keep_alive_timeout(limits.read_timeout * 8);
        if let Err(error) = builder.serve_connection(TokioIo::new(stream), service).await {
            tracing::debug!(%error, peer = %from, "a connection from another agent closed");
        }
        let is_unresponsive = matches!(stats.close_reason(), Some(CloseReason::Unresponsive));
        closer.close(if is_unresponsive { LinkCloseReason::Unresponsive } else { LinkCloseReason::Closed });
    }
}
