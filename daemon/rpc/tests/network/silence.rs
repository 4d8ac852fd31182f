//! Peers that refuse connections, disappear, return or stop responding.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use nomadd_rpc::network::{Sockets, Tcp};
use nomadd_rpc::{Class, LinkEnd, Method, NetworkConfig, Reachability, RpcError, Tunnel};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::timeout;

use crate::harness::{EchoServer, dial, dialer, echo_call, unique_address, with_short_timeouts};

const LIMIT: Duration = Duration::from_secs(60);

/// A proxy to a listener that can silently drop all traffic.
async fn start_proxy(to: SocketAddr) -> (SocketAddr, Arc<watch::Sender<bool>>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let cut = Arc::new(watch::channel(false).0);
    let cutter = Arc::clone(&cut);
    tokio::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let far = TcpStream::connect(to).await.unwrap();
            let ((near_read, near_write), (far_read, far_write)) = (near.into_split(), far.into_split());
            for (mut read, mut write) in [(near_read, far_write), (far_read, near_write)] {
                let mut cut = cutter.subscribe();
                tokio::spawn(async move {
                    let copied = tokio::select! {
                        _ = tokio::io::copy(&mut read, &mut write) => true,
                        () = async { drop(cut.wait_for(|cut| *cut).await) } => false,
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
    (address, cut)
}

#[tokio::test]
async fn nobody_listening_is_a_refusal() {
    let listener = TcpListener::bind(unique_address()).await.unwrap();
    let address = listener.local_addr().unwrap();
    drop(listener);
    let network = dialer(NetworkConfig::plain("global"));
    let error = echo_call(&*network.to(&address.to_string(), Class::Calls)).await.unwrap_err();
    assert!(matches!(error, RpcError::ConnectionRefused { .. }), "{error:?}");
    assert_eq!(error.reach(), Reachability::Refuses);
    assert!(error.is_transient() && !error.may_have_happened());
    assert_eq!(network.probe(&address.to_string()).await, Reachability::Refuses);
}

#[tokio::test]
async fn unresolvable_address_is_reported() {
    let network = dialer(NetworkConfig::plain("global"));
    let error = echo_call(&*network.to("nowhere.invalid:4647", Class::Calls)).await.unwrap_err();
    assert!(matches!(error, RpcError::Address { .. }), "{error:?}");
}

/// A name server that responds only after the caller has timed out.
#[derive(Debug)]
struct SlowResolver {
    answer: SocketAddr,
    given_up: Arc<watch::Sender<bool>>,
}

#[async_trait]
impl Sockets for SlowResolver {
    async fn resolve(&self, _: &str) -> io::Result<Vec<SocketAddr>> {
        let mut given_up = self.given_up.subscribe();
        drop(given_up.changed().await);
        Ok(vec![self.answer])
    }
    async fn connect(&self, address: SocketAddr) -> io::Result<Tunnel> {
        Tcp.connect(address).await
    }
}

#[tokio::test]
async fn a_name_that_is_known_too_late_for_one_dial_serves_the_next() {
    let listening = EchoServer::start(NetworkConfig::plain("global")).await;
    let given_up = Arc::new(watch::channel(false).0);
    let names = SlowResolver { answer: listening.address, given_up: Arc::clone(&given_up) };
    let config = NetworkConfig { sockets: Arc::new(names), ..NetworkConfig::plain("global") };
    let connection = dialer(config).to("server.lan:4647", Class::Calls);
    let error = echo_call(&*connection).await.unwrap_err();
    assert!(matches!(error, RpcError::Address { .. }), "{error:?}");
    given_up.send_replace(true);
    assert_eq!(echo_call(&*connection).await.unwrap(), b"hello");
}

/// A name with two addresses, the first of which does not respond.
#[derive(Debug)]
struct HalfSilent {
    addresses: [SocketAddr; 2],
    /// How often the first one was tried.
    tries: Arc<watch::Sender<u32>>,
}

#[async_trait]
impl Sockets for HalfSilent {
    async fn resolve(&self, _: &str) -> io::Result<Vec<SocketAddr>> {
        Ok(self.addresses.to_vec())
    }
    async fn connect(&self, address: SocketAddr) -> io::Result<Tunnel> {
        if address == self.addresses[0] {
            self.tries.send_modify(|tries| *tries += 1);
            return std::future::pending().await;
        }
        Tcp.connect(address).await
    }
}

#[tokio::test]
async fn a_connection_that_comes_too_late_for_one_call_serves_the_next() {
    let listening = EchoServer::start(NetworkConfig::plain("global")).await;
    let tries = Arc::new(watch::channel(0).0);
    let names = HalfSilent { addresses: [unique_address(), listening.address], tries: Arc::clone(&tries) };
    let config = NetworkConfig { sockets: Arc::new(names), ..NetworkConfig::plain("global") };
    let connection = dialer(config).to("server.lan:4647", Class::Raft);
    let mut tried = tries.subscribe();
    tokio::select! {
        answer = echo_call(&*connection) => panic!("the call should still be pending: {answer:?}"),
        // The caller times out before the unresponsive address is skipped.
        _ = tried.changed() => {}
    }
    assert_eq!(echo_call(&*connection).await.unwrap(), b"hello");
    assert_eq!(*tries.borrow(), 1, "the second call dialled again");
}

#[tokio::test]
async fn lost_listener_ends_subscriptions_and_is_redialled() {
    let listening = EchoServer::start(NetworkConfig::plain("global")).await;
    let connection = dial(NetworkConfig::plain("global"), listening.address);
    let mut updates = connection.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
    let address = listening.stop().await;
    while timeout(LIMIT, updates.next::<u64>()).await.unwrap().is_some() {}
    assert!(updates.ended().is_none_or(|error| error.reach() == Reachability::Answers), "{:?}", updates.ended());
    let error = echo_call(&*connection).await.unwrap_err();
    assert_eq!(error.reach(), Reachability::Refuses, "{error:?}");
    let again = EchoServer::start_at(NetworkConfig::plain("global"), address).await;
    assert!(echo_call(&*connection).await.is_ok());
    // Again, with no dial in progress.
    let address = again.stop().await;
    let _again = EchoServer::start_at(NetworkConfig::plain("global"), address).await;
    assert!(echo_call(&*connection).await.is_ok());
}

#[tokio::test]
async fn silent_link_is_detected_on_both_sides() {
    let listening = EchoServer::start(with_short_timeouts(NetworkConfig::plain("global"))).await;
    let (proxy, cut) = start_proxy(listening.address).await;
    let connection = dial(with_short_timeouts(NetworkConfig::plain("global")), proxy);
    let mut updates = connection.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
    assert_eq!(updates.next::<u64>().await.unwrap().unwrap(), 0);
    let peer = listening.peer();
    cut.send_replace(true);
    while timeout(LIMIT, updates.next::<u64>()).await.unwrap().is_some() {}
    assert_eq!(updates.ended().unwrap().reach(), Reachability::Silent, "{:?}", updates.ended());
    timeout(LIMIT, listening.echo.unsubscribed.notified()).await.unwrap();
    assert_eq!(timeout(LIMIT, peer.link.ended()).await.unwrap(), LinkEnd::Silent);
    // A host that accepts connections and never sends anything.
    let error = echo_call(&*connection).await.unwrap_err();
    assert_eq!(error.reach(), Reachability::Silent, "{error:?}");
}

#[tokio::test]
async fn an_idle_connection_and_a_quiet_subscription_stay() {
    let config = || with_short_timeouts(NetworkConfig::plain("global"));
    let listening = EchoServer::start(config()).await;
    let connection = dial(config(), listening.address);
    let mut updates = connection.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
    let peer = listening.peer();
    for _ in 0..3 {
        updates.next::<u64>().await.unwrap().unwrap();
    }
    // Wait longer than the read timeout. Nothing may arrive, not even a close.
    let long = config().limits.silence * 3 / 2;
    let quiet = timeout(long, updates.next::<u64>()).await;
    assert!(quiet.is_err(), "{quiet:?}");
    assert!(timeout(Duration::ZERO, peer.link.ended()).await.is_err());
    drop(updates);
    assert!(timeout(long, peer.link.ended()).await.is_err(), "an idle connection was dropped");
    assert!(echo_call(&*connection).await.is_ok());
}

#[tokio::test]
async fn graceful_close_is_not_reported_as_silence() {
    let listening = EchoServer::start(with_short_timeouts(NetworkConfig::plain("global"))).await;
    let connection = dial(with_short_timeouts(NetworkConfig::plain("global")), listening.address);
    let updates = connection.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
    while listening.echo.peers.lock().unwrap().is_empty() {
        tokio::task::yield_now().await;
    }
    let peer = listening.peer();
    drop((updates, connection));
    assert_eq!(timeout(LIMIT, peer.link.ended()).await.unwrap(), LinkEnd::Closed);
}
