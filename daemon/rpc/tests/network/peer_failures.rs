//! Peers that refuse connections, disappear, return or stop responding.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use nomadd_rpc::network::{Sockets, TcpSockets};
use nomadd_rpc::{LinkCloseReason, Method, NetworkConfig, Reachability, RpcError, TrafficClass, Tunnel};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::harness::{EchoServer, dial, dialing_network, echo_call, unique_address, with_short_timeouts};

const TIMEOUT: Duration = Duration::from_secs(60);

/// A proxy to a listener. Returns its address and a switch that makes it silently drop all traffic.
async fn start_proxy(to: SocketAddr) -> (SocketAddr, Arc<watch::Sender<bool>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let drop_traffic = Arc::new(watch::channel(false).0);
    let drop_traffic_sender = Arc::clone(&drop_traffic);
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let upstream = TcpStream::connect(to).await.unwrap();
            let ((client_read, client_write), (upstream_read, upstream_write)) =
                (client.into_split(), upstream.into_split());
            for (mut read, mut write) in [(client_read, upstream_write), (upstream_read, client_write)] {
                let mut drop_traffic = drop_traffic_sender.subscribe();
                tokio::spawn(async move {
                    let copied = tokio::select! {
                        _ = tokio::io::copy(&mut read, &mut write) => true,
                        () = async { drop(drop_traffic.wait_for(|drop_traffic| *drop_traffic).await) } => false,
                    };
                    if copied {
                        drop(write.shutdown().await);
                    } else {
                        std::future::pending().await
                    }
                });
            }
        }
    });
    (address, drop_traffic)
}

#[tokio::test]
async fn closed_port_is_reported_as_connection_refused() {
    let listener = TcpListener::bind(unique_address()).await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let network = dialing_network(NetworkConfig::plaintext("global"));
    let error = echo_call(&*network.connection(&address.to_string(), TrafficClass::SmallRpcs)).await.unwrap_err();
    assert!(matches!(error, RpcError::ConnectionRefused { .. }), "{error:?}");
    assert_eq!(error.reachability(), Reachability::PortClosed);
    assert!(error.is_transient() && !error.may_have_taken_effect());
    assert_eq!(network.probe(&address.to_string()).await, Reachability::PortClosed);
}

#[tokio::test]
async fn unresolvable_address_is_reported() {
    let network = dialing_network(NetworkConfig::plaintext("global"));
    let error = echo_call(&*network.connection("nowhere.invalid:4647", TrafficClass::SmallRpcs)).await.unwrap_err();
    assert!(matches!(error, RpcError::Unresolvable { .. }), "{error:?}");
}

/// A name server that responds only after the caller has timed out.
#[derive(Debug)]
struct SlowResolver {
    address: SocketAddr,
    timed_out: Arc<watch::Sender<bool>>,
}

#[async_trait]
impl Sockets for SlowResolver {
    async fn resolve(&self, _: &str) -> io::Result<Vec<SocketAddr>> {
        let mut timed_out = self.timed_out.subscribe();
        drop(timed_out.changed().await);
        Ok(vec![self.address])
    }
    async fn connect(&self, address: SocketAddr) -> io::Result<Tunnel> {
        TcpSockets.connect(address).await
    }
}

#[tokio::test]
async fn slow_dns_lookup_is_reused_by_the_next_dial() {
    let server = EchoServer::start(NetworkConfig::plaintext("global")).await;
    let timed_out = Arc::new(watch::channel(false).0);
    let sockets = SlowResolver { address: server.address, timed_out: Arc::clone(&timed_out) };
    let config = NetworkConfig { sockets: Arc::new(sockets), ..NetworkConfig::plaintext("global") };
    let connection = dialing_network(config).connection("server.lan:4647", TrafficClass::SmallRpcs);
    let error = echo_call(&*connection).await.unwrap_err();
    assert!(matches!(error, RpcError::Unresolvable { .. }), "{error:?}");
    timed_out.send_replace(true);
    assert_eq!(echo_call(&*connection).await.unwrap(), b"hello");
}

/// A name with two addresses, the first of which does not respond.
#[derive(Debug)]
struct FirstAddressHangs {
    addresses: [SocketAddr; 2],
    /// How often the first one was tried.
    attempts: Arc<watch::Sender<u32>>,
}

#[async_trait]
impl Sockets for FirstAddressHangs {
    async fn resolve(&self, _: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(self.addresses.to_vec())
    }
    async fn connect(&self, address: SocketAddr) -> io::Result<Tunnel> {
        if address == self.addresses[0] {
            self.attempts.send_modify(|attempts| *attempts += 1);
            return std::future::pending().await;
        }
        TcpSockets.connect(address).await
    }
}

#[tokio::test]
async fn dial_outlives_its_call_and_serves_the_next() {
    let server = EchoServer::start(NetworkConfig::plaintext("global")).await;
    let attempts = Arc::new(watch::channel(0).0);
    let sockets = FirstAddressHangs { addresses: [unique_address(), server.address], attempts: Arc::clone(&attempts) };
    let config = NetworkConfig { sockets: Arc::new(sockets), ..NetworkConfig::plaintext("global") };
    let connection = dialing_network(config).connection("server.lan:4647", TrafficClass::Raft);
    let mut attempts_rx = attempts.subscribe();
    tokio::select! {
        response = echo_call(&*connection) => panic!("the call should still be pending: {response:?}"),
        // The caller times out before the unresponsive address is skipped.
        _ = attempts_rx.changed() => {}
    }
    assert_eq!(echo_call(&*connection).await.unwrap(), b"hello");
    assert_eq!(*attempts.borrow(), 1, "the second call dialled again");
}

#[tokio::test]
async fn lost_listener_ends_subscriptions_and_is_redialled() {
    let server = EchoServer::start(NetworkConfig::plaintext("global")).await;
    let connection = dial(NetworkConfig::plaintext("global"), server.address);
    let mut updates = connection.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
    let address = server.stop().await;
    while timeout(TIMEOUT, updates.next::<u64>()).await.unwrap().is_some() {}
    assert!(
        updates.end_error().is_none_or(|error| error.reachability() == Reachability::Responsive),
        "{:?}",
        updates.end_error()
    );
    let error = echo_call(&*connection).await.unwrap_err();
    assert_eq!(error.reachability(), Reachability::PortClosed, "{error:?}");
    let restarted = EchoServer::start_at(NetworkConfig::plaintext("global"), address).await;
    assert!(echo_call(&*connection).await.is_ok());
    // Again, with no dial in progress.
    let address = restarted.stop().await;
    let _restarted = EchoServer::start_at(NetworkConfig::plaintext("global"), address).await;
    assert!(echo_call(&*connection).await.is_ok());
}

#[tokio::test]
async fn unresponsive_link_is_detected_on_both_sides() {
    let server = EchoServer::start(with_short_timeouts(NetworkConfig::plaintext("global"))).await;
    let (proxy, drop_traffic) = start_proxy(server.address).await;
    let connection = dial(with_short_timeouts(NetworkConfig::plaintext("global")), proxy);
    let mut updates = connection.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
    assert_eq!(updates.next::<u64>().await.unwrap().unwrap(), 0);
    let peer = server.last_peer();
    drop_traffic.send_replace(true);
    while timeout(TIMEOUT, updates.next::<u64>()).await.unwrap().is_some() {}
    assert_eq!(updates.end_error().unwrap().reachability(), Reachability::Unresponsive, "{:?}", updates.end_error());
    timeout(TIMEOUT, server.echo.unsubscribed.notified()).await.unwrap();
    assert_eq!(timeout(TIMEOUT, peer.link.wait_for_close()).await.unwrap(), LinkCloseReason::Unresponsive);
    // A host that accepts connections and never sends anything.
    let error = echo_call(&*connection).await.unwrap_err();
    assert_eq!(error.reachability(), Reachability::Unresponsive, "{error:?}");
}

#[tokio::test]
async fn idle_connection_and_subscription_stay_open() {
    let config = || with_short_timeouts(NetworkConfig::plaintext("global"));
    let server = EchoServer::start(config()).await;
    let connection = dial(config(), server.address);
    let mut updates = connection.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
    let peer = server.last_peer();
    for _ in 0..3 {
        updates.next::<u64>().await.unwrap().unwrap();
    }
    // Wait longer than the read timeout. Nothing may arrive, not even a close.
    let idle_time = config().limits.read_timeout * 3 / 2;
    let update = timeout(idle_time, updates.next::<u64>()).await;
    assert!(update.is_err(), "{update:?}");
    assert!(timeout(Duration::ZERO, peer.link.wait_for_close()).await.is_err());
    drop(updates);
    assert!(timeout(idle_time, peer.link.wait_for_close()).await.is_err(), "an idle connection was dropped");
    assert!(echo_call(&*connection).await.is_ok());
}

#[tokio::test]
async fn graceful_close_is_not_reported_as_unresponsive() {
    let server = EchoServer::start(with_short_timeouts(NetworkConfig::plaintext("global"))).await;
    let connection = dial(with_short_timeouts(NetworkConfig::plaintext("global")), server.address);
    let updates = connection.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
    while server.echo.peers.lock().unwrap().is_empty() {
        tokio::task::yield_now().await;
    }
    let peer = server.last_peer();
    drop((updates, connection));
    assert_eq!(timeout(TIMEOUT, peer.link.wait_for_close()).await.unwrap(), LinkCloseReason::Closed);
}
