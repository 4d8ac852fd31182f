//! The sockets of DNS and the Consul API: where they are bound, which peers they serve, and how their ports are
//! released to a job.

use std::fmt;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;

use ipnet::Ipv4Net;
use nomadd_runtime::{Runtime, TaskKind, Tasks};
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::Semaphore;

use crate::catalog::{AgentIdentity, Catalog};
use crate::consul::backend::Backend;
use crate::consul::{self, Api};
use crate::dns::{Caller, Forwarder, Responder, transport};

/// The number of retries when the port that the kernel chose for TCP is in use for UDP.
const EPHEMERAL_PORT_RETRIES: usize = 8;
/// The delay after `accept` fails, as it does while the agent is out of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// What an agent serves.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// How the agent appears in the catalog.
    pub identity: AgentIdentity,
    /// Where DNS is served, if at all.
    pub dns: Option<SocketAddr>,
    /// Where the Consul API is served, if at all.
    pub consul_api: Option<SocketAddr>,
    /// The upstream DNS servers, for names outside `.consul` and `.nomad`; `None` is the host's name servers.
    pub recursors: Option<Vec<SocketAddr>>,
    /// On a client, the address of the allocations' network bridge, with the prefix length of its subnet.
    pub bridge: Option<Ipv4Net>,
}

/// The listeners of an agent.
pub struct Listeners {
    responder: Arc<Responder>,
    api: Arc<Api>,
    bridge: Option<Ipv4Net>,
    runtime: Runtime,
    bound: Mutex<Vec<BoundListener>>,
}

/// One of the two services, with the async tasks that own its sockets and connections.
struct BoundListener {
    service: ListenerKind,
    address: SocketAddr,
    tasks: Tasks,
}

/// What a listener serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListenerKind {
    /// DNS over UDP and TCP.
    Dns,
    /// Consul's HTTP API.
    ConsulApi,
}

/// Which peers a socket serves, and as which kind of caller: local, remote or redirected. The kind decides which names
/// a DNS query may resolve.
#[derive(Clone, Copy)]
enum PeerPolicy {
    /// Any peer.
    All(Caller),
    /// Only these addresses. Linux accepts packets for any of the host's addresses on any interface.
    Only(Ipv4Net, Caller),
    /// Any peer, but only this host and its bridge count as local.
    Mixed { local_address: IpAddr, bridge: Option<Ipv4Net> },
}

impl Listeners {
    /// Binds and serves. An address that cannot be bound is logged once, and the agent continues without that listener.
    pub fn start(config: Config, catalog: Arc<dyn Catalog>, runtime: &Runtime) -> Self {
        let Config { identity, dns, consul_api, recursors, bridge } = config;
        let api = Arc::new(Api { catalog: Arc::clone(&catalog), identity: identity.clone(), backend: OnceLock::new() });
        let forwarder = Forwarder::new(recursors, dns);
        let responder = Arc::new(Responder { catalog, identity, forwarder, runtime: runtime.clone() });
        let listeners =
            Self { responder, api: Arc::clone(&api), bridge, runtime: runtime.clone(), bound: Mutex::default() };
        listeners.open(ListenerKind::Dns, dns, |address, peers, tasks| listeners.serve_dns(address, peers, tasks));
        listeners.open(ListenerKind::ConsulApi, consul_api, |address, peers, tasks| {
            let (listener, api) = (bind_tcp(address, peers)?, Arc::clone(&api));
            let address = listener.local_addr()?;
            let serve = move |stream, _| consul::serve_connection(stream, Arc::clone(&api));
            tasks.spawn(
                TaskKind::Background,
                accept_loop(listener, peers, consul::MAX_CONNECTIONS, tasks.clone(), serve),
            );
            Ok(address)
        });
        listeners
    }

    /// Gives the Consul API its access control and its key-value store. Call it before the catalog has data.
    pub fn set_backend(&self, backend: Arc<dyn Backend>) {
        self.api.backend.get_or_init(|| backend);
    }

    /// Where a service is served at the moment.
    pub fn address(&self, service: ListenerKind) -> Option<SocketAddr> {
        let bound = self.bound.lock().unwrap_or_else(PoisonError::into_inner);
        bound.iter().find(|listener| listener.service == service).map(|listener| listener.address)
    }

    /// Serves DNS on a free port of a local address, for queries that were addressed to the host's name servers and are
    /// redirected there, and returns the port. `peers` limits the callers. These sockets are separate so that Nomad
    /// tasks can still resolve names after the main listener's port is released to a job.
    pub fn serve_redirected(&self, address: Ipv4Addr, peers: Option<Ipv4Net>) -> io::Result<u16> {
        let peers =
            peers.map_or(PeerPolicy::All(Caller::Redirected), |peers| PeerPolicy::Only(peers, Caller::Redirected));
        self.serve_dns((address, 0).into(), peers, &self.runtime.tasks).map(|address| address.port())
    }

    /// Closes the listeners on these ports until the agent restarts, and returns when the ports are free.
    pub async fn close_on_ports(&self, ports: &[u16]) {
        let is_affected = |listener: &BoundListener| ports.contains(&listener.address.port());
        let closing: Vec<Tasks> = {
            let bound = self.bound.lock().unwrap_or_else(PoisonError::into_inner);
            bound.iter().filter(|listener| is_affected(listener)).map(|listener| listener.tasks.clone()).collect()
        };
        // The entries stay until the sockets are closed, so that a second Nomad task of the job waits as well.
        for tasks in closing {
            tasks.shutdown().await;
        }
        let mut bound = self.bound.lock().unwrap_or_else(PoisonError::into_inner);
        for BoundListener { service, address, .. } in bound.extract_if(.., |listener| is_affected(listener)) {
            let key = service.config_key();
            tracing::warn!("{service} is no longer served on {address}: a job uses that port. Move it with {key}");
        }
    }

    fn open(
        &self,
        service: ListenerKind,
        address: Option<SocketAddr>,
        serve: impl Fn(SocketAddr, PeerPolicy, &Tasks) -> io::Result<SocketAddr>,
    ) {
        let Some(address) = address else { return };
        let tasks = self.runtime.tasks.child();
        let peers = match address.ip() {
            local_address if local_address.is_loopback() => PeerPolicy::All(Caller::Local),
            local_address => PeerPolicy::Mixed { local_address, bridge: self.bridge },
        };
        let address = match serve(address, peers, &tasks) {
            Ok(address) => address,
            Err(error) => {
                let key = service.config_key();
                return tracing::warn!(
                    "{service} is not served on {address}: {error}. Move it or switch it off with {key}"
                );
            }
        };
        tracing::info!("serving {service} on {address}");
        if let Some(bridge) =
            self.bridge.filter(|bridge| !address.ip().is_unspecified() && address.ip() != bridge.addr())
            && let Err(error) =
                serve((bridge.addr(), address.port()).into(), PeerPolicy::Only(bridge, Caller::Local), &tasks)
        {
            tracing::warn!("{service} is not served to the bridge on {}:{}: {error}", bridge.addr(), address.port());
        }
        self.bound.lock().unwrap_or_else(PoisonError::into_inner).push(BoundListener { service, address, tasks });
    }

    fn serve_dns(&self, address: SocketAddr, peers: PeerPolicy, tasks: &Tasks) -> io::Result<SocketAddr> {
        let bind = || -> io::Result<_> {
            let tcp = bind_tcp(address, peers)?;
            let address = tcp.local_addr()?;
            Ok((tcp, UdpSocket::from_std(bind_socket(address, SocketType::DGRAM, peers)?.into())?, address))
        };
        let retries = if address.port() == 0 { EPHEMERAL_PORT_RETRIES } else { 0 };
        let (tcp, udp, address) = (0..retries).fold(bind(), |bound, _| bound.or_else(|_| bind()))?;
        let responder = Arc::clone(&self.responder);
        let classify = move |peer| peers.classify(peer);
        tasks.spawn(TaskKind::Background, transport::serve_udp(udp, Arc::clone(&responder), classify, tasks.clone()));
        let serve = move |stream, caller| transport::serve_connection(stream, Arc::clone(&responder), caller);
        tasks.spawn(TaskKind::Background, accept_loop(tcp, peers, transport::MAX_CONNECTIONS, tasks.clone(), serve));
        Ok(address)
    }
}

impl fmt::Debug for Listeners {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries([ListenerKind::Dns, ListenerKind::ConsulApi].map(|service| self.address(service)))
            .finish()
    }
}

impl ListenerKind {
    const fn config_key(self) -> &'static str {
        match self {
            Self::Dns => "discovery.dns_address",
            Self::ConsulApi => "discovery.consul_api_address",
        }
    }
}

impl fmt::Display for ListenerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Dns => "DNS",
            Self::ConsulApi => "the Consul API",
        })
    }
}

impl PeerPolicy {
    fn classify(self, peer: IpAddr) -> Option<Caller> {
        let peer = peer.to_canonical();
        let in_subnet = |subnet: Ipv4Net| matches!(peer, IpAddr::V4(peer) if subnet.contains(&peer));
        match self {
            Self::All(caller) => Some(caller),
            Self::Only(subnet, caller) => in_subnet(subnet).then_some(caller),
            Self::Mixed { local_address, bridge }
                if peer.is_loopback() || peer == local_address || bridge.is_some_and(in_subnet) =>
            {
                Some(Caller::Local)
            }
            Self::Mixed { .. } => Some(Caller::Remote),
        }
    }
}

async fn accept_loop<F: Future<Output = ()> + Send + 'static>(
    listener: TcpListener,
    peers: PeerPolicy,
    max_connections: usize,
    tasks: Tasks,
    serve: impl Fn(TcpStream, Caller) -> F,
) {
    let slots = Arc::new(Semaphore::new(max_connections));
    loop {
        let Ok((stream, peer)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        if let (Some(caller), Ok(slot)) = (peers.classify(peer.ip()), Arc::clone(&slots).try_acquire_owned()) {
            drop(stream.set_nodelay(true));
            let connection = serve(stream, caller);
            tasks.spawn(TaskKind::HttpConnection, async move {
                connection.await;
                drop(slot);
            });
        }
    }
}

fn bind_tcp(address: SocketAddr, peers: PeerPolicy) -> io::Result<TcpListener> {
    let socket = bind_socket(address, SocketType::STREAM, peers)?;
    rustix::net::listen(&socket, 1024)?;
    TcpListener::from_std(socket.into())
}

fn bind_socket(address: SocketAddr, kind: SocketType, peers: PeerPolicy) -> io::Result<std::os::fd::OwnedFd> {
    let family = if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 };
    let socket = rustix::net::socket_with(family, kind, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
    if kind == SocketType::STREAM {
        sockopt::set_socket_reuseaddr(&socket, true)?;
    }
    // The bridge gets its address only with its first allocation.
    if matches!(peers, PeerPolicy::Only(..)) {
        sockopt::set_ip_freebind(&socket, true)?;
    }
    rustix::net::bind(&socket, &address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_host_and_its_bridge_are_local() {
        let bridge: Ipv4Net = "172.26.64.1/20".parse().unwrap();
        let public = PeerPolicy::Mixed { local_address: [10, 0, 0, 1].into(), bridge: Some(bridge) };
        for local in ["127.0.0.1", "::ffff:127.0.0.1", "10.0.0.1", "172.26.79.3"] {
            assert_eq!(public.classify(local.parse().unwrap()), Some(Caller::Local), "{local}");
        }
        assert_eq!(public.classify([10, 0, 0, 2].into()), Some(Caller::Remote));
        assert_eq!(PeerPolicy::Only(bridge, Caller::Local).classify([10, 0, 0, 2].into()), None);
    }
}
