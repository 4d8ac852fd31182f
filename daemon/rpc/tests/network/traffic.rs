//! Calls, subscriptions and tunnels (duplex byte streams), with and without TLS; error propagation; limits.
//!
//! `NodeEvents` serves as the slow call: the echo server answers it only when the test adds a permit to
//! `node_events_permits`.

use nomadd_rpc::{Connection, Limits, Method, NetworkConfig, Role, RpcError, TrafficClass, TunnelHello};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::certificates::Ca;
use crate::harness::{EchoServer, dial, dialing_network, echo_call};

async fn assert_all_traffic_works(listener: NetworkConfig, dialer_config: NetworkConfig) -> EchoServer {
    let listener = EchoServer::start(listener).await;
    let connection = dial(dialer_config, listener.address);
    assert_eq!(echo_call(&*connection).await.unwrap(), b"hello");

    let mut updates = connection.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
    for number in 0..3_u64 {
        assert_eq!(updates.next::<u64>().await.unwrap().unwrap(), number);
    }
    drop(updates);
    listener.echo.unsubscribed.notified().await;

    let tunnel = connection.tunnel(TunnelHello::Http).await.unwrap();
    let sent: Vec<u8> = (0..5_000_000_u32).map(|number| (number % 251) as u8).collect();
    let (mut read, mut write) = tokio::io::split(tunnel);
    let mut received = Vec::new();
    let (written, _) = tokio::join!(
        async {
            write.write_all(&sent).await.unwrap();
            write.shutdown().await
        },
        read.read_to_end(&mut received)
    );
    written.unwrap();
    assert!(received == sent, "{} of {} bytes", received.len(), sent.len());
    listener
}

#[tokio::test]
async fn calls_subscriptions_and_tunnels_work_without_tls() {
    let listener =
        assert_all_traffic_works(NetworkConfig::plaintext("global"), NetworkConfig::plaintext("global")).await;
    assert!(listener.last_peer().identity.is_none());
}

#[tokio::test]
async fn calls_subscriptions_and_tunnels_work_with_tls_and_identify_the_peer() {
    let ca = Ca::new();
    let config = |files| NetworkConfig::with_tls("global", files);
    let listener = assert_all_traffic_works(config(ca.server()), config(ca.client())).await;
    let identity = listener.last_peer().identity.unwrap();
    assert_eq!((identity.role, &*identity.region), (Role::Client, "global"));
    assert!(listener.last_peer().address.port() > 0);
}

#[tokio::test]
async fn unread_tunnels_do_not_block_other_traffic() {
    let listener = EchoServer::start(NetworkConfig::plaintext("global")).await;
    let connection = dial(NetworkConfig::plaintext("global"), listener.address);
    let mut tunnels = Vec::new();
    for _ in 0..40 {
        tunnels.push(connection.tunnel(TunnelHello::Http).await.unwrap());
    }
    // Write more than can be buffered, so that the echo stops reading and both directions are full.
    let bytes = vec![7; 1_500_000];
    let filling = futures_util::future::join_all(tunnels.iter_mut().map(|tunnel| tunnel.write_all(&bytes)));
    let filled = tokio::time::timeout(std::time::Duration::from_secs(30), filling).await;
    assert!(filled.is_ok_and(|written| written.iter().all(Result::is_ok)), "the tunnels block each other");
    assert_eq!(echo_call(&*connection).await.unwrap(), b"hello");
}

#[tokio::test]
async fn errors_round_trip() {
    let listener = EchoServer::start(NetworkConfig::plaintext("global")).await;
    let connection = dial(NetworkConfig::plaintext("global"), listener.address);
    let error = connection.call(Method::NodeRegister, Vec::new()).await.unwrap_err();
    assert!(matches!(&error, RpcError::Refused(text) if text == "not you\n — really"), "{error:?}");
    let error = connection.call(Method::ReadIndex, Vec::new()).await.unwrap_err();
    assert!(matches!(error, RpcError::NoLeader), "{error:?}");
    let reverse = TunnelHello::Reverse { id: [1; 16], node_id: Default::default(), secret: Default::default() };
    let Err(error) = connection.tunnel(reverse).await else { panic!("an unrequested tunnel was accepted") };
    assert!(matches!(&error, RpcError::Refused(text) if text == "no such tunnel was requested"), "{error:?}");
    let error = connection.call(Method::NodeAllocations, Vec::new()).await.unwrap_err();
    assert!(error.to_string().contains("node-allocations is a Subscription, not a Call"), "{error}");
}

#[tokio::test]
async fn messages_of_the_largest_size_pass_and_larger_ones_are_refused() {
    let listener = EchoServer::start(NetworkConfig::plaintext("global")).await;
    let connection = dial(NetworkConfig::plaintext("global"), listener.address);
    let largest = vec![7_u8; nomadd_rpc::MAX_MESSAGE_BYTES];
    assert!(connection.call(Method::RaftAppend, largest.clone()).await.unwrap() == largest);
    let error = connection.call(Method::NodeHeartbeat, largest).await.unwrap_err();
    assert!(error.to_string().contains("has 67108864 bytes; at most 1048576"), "{error}");
    assert_eq!(echo_call(&*connection).await.unwrap(), b"hello");
}

#[tokio::test]
async fn calls_beyond_the_limit_fail_as_busy() {
    let limits =
        |max_calls_per_connection, max_calls| Limits { max_calls_per_connection, max_calls, ..Limits::default() };
    let config = |limits| NetworkConfig { limits, ..NetworkConfig::plaintext("global") };
    let listener = EchoServer::start(config(limits(1024, 3))).await;
    // The listener's limit, then the dialer's.
    for dialer_limits in [limits(1024, 0), limits(3, 0)] {
        let connection = dial(config(dialer_limits), listener.address);
        let slow = || connection.call(Method::NodeEvents, Vec::new());
        let fourth = async {
            while !matches!(echo_call(&*connection).await, Err(RpcError::Busy)) {
                tokio::task::yield_now().await;
            }
            listener.echo.node_events_permits.add_permits(3);
        };
        let (a, b, c, ()) = tokio::join!(slow(), slow(), slow(), fourth);
        assert!(a.is_ok() && b.is_ok() && c.is_ok(), "{a:?} {b:?} {c:?}");
        assert!(echo_call(&*connection).await.is_ok());
    }
}

/// Makes concurrent calls until a multiplexed stream, which batches many small calls, is open.
async fn open_multiplexer(connection: &dyn Connection) {
    for _ in 0..20 {
        let results = futures_util::future::join_all((0..16).map(|_| echo_call(connection))).await;
        assert!(results.iter().all(Result::is_ok), "{results:?}");
    }
}

#[tokio::test]
async fn multiplexed_calls_each_get_their_own_response() {
    let low_limits = Limits { max_calls_per_connection: 16, ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig { limits: low_limits, ..NetworkConfig::plaintext("global") }).await;
    let connection = dial(NetworkConfig::plaintext("global"), listener.address);
    open_multiplexer(&*connection).await;
    listener.echo.peers.lock().unwrap().clear();
    // Without multiplexing only 32 would get through, which is this listener's stream limit.
    let slow = futures_util::future::join_all((0..200).map(|_| connection.call(Method::NodeEvents, Vec::new())));
    let quick = async {
        while listener.echo.peers.lock().unwrap().len() < 200 {
            tokio::task::yield_now().await;
        }
        let text = |number: u32| format!("call {number}").into_bytes();
        let results = (0..200).map(|number| connection.call(Method::NodeHeartbeat, text(number)));
        for (number, response) in (0..).zip(futures_util::future::join_all(results).await) {
            assert_eq!(response.unwrap(), text(number));
        }
        let error = connection.call(Method::NodeRegister, Vec::new()).await.unwrap_err();
        assert!(matches!(&error, RpcError::Refused(text) if text == "not you\n — really"), "{error:?}");
        let error = connection.call(Method::ReadIndex, Vec::new()).await.unwrap_err();
        assert!(matches!(error, RpcError::NoLeader), "{error:?}");
        let error = connection.call(Method::NodeAllocations, Vec::new()).await.unwrap_err();
        assert!(error.to_string().contains("node-allocations is a Subscription, not a Call"), "{error}");
        let large = vec![7; 100_000];
        assert_eq!(connection.call(Method::NodeHeartbeat, large.clone()).await.unwrap(), large);
        listener.echo.node_events_permits.add_permits(200);
    };
    let (slow, ()) = tokio::join!(slow, quick);
    assert!(slow.iter().all(Result::is_ok), "{slow:?}");
}

#[tokio::test]
async fn multiplexed_calls_are_subject_to_role_checks() {
    let ca = Ca::new();
    let config = |files| NetworkConfig::with_tls("global", files);
    let listener = EchoServer::start(config(ca.server())).await;
    let connection = dial(config(ca.client()), listener.address);
    open_multiplexer(&*connection).await;
    listener.echo.peers.lock().unwrap().clear();
    let calls = (0..32).map(|_| connection.call(Method::EvaluationDequeue, Vec::new()));
    for response in futures_util::future::join_all(calls).await {
        assert!(matches!(response, Err(RpcError::Security { .. })), "{response:?}");
    }
    assert!(listener.echo.peers.lock().unwrap().is_empty(), "the service saw a call");
}

#[tokio::test]
async fn multiplexed_calls_fail_immediately_when_the_peer_stops() {
    let listener = EchoServer::start(NetworkConfig::plaintext("global")).await;
    let connection = dial(NetworkConfig::plaintext("global"), listener.address);
    open_multiplexer(&*connection).await;
    let slow = futures_util::future::join_all((0..50).map(|_| connection.call(Method::NodeEvents, Vec::new())));
    let (slow, address) = tokio::join!(slow, listener.stop());
    for response in slow {
        let error = response.unwrap_err();
        assert!(error.is_transient() && error.may_have_taken_effect(), "{error:?}");
    }
    let restarted = EchoServer::start_at(NetworkConfig::plaintext("global"), address).await;
    open_multiplexer(&*connection).await;
    drop(restarted);
}

#[tokio::test]
async fn calls_fall_back_to_separate_streams_if_multiplexing_is_rejected() {
    let limits = Limits { max_streams: 0, ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig { limits, ..NetworkConfig::plaintext("global") }).await;
    open_multiplexer(&*dial(NetworkConfig::plaintext("global"), listener.address)).await;
}

#[tokio::test]
async fn requests_beyond_the_buffered_bytes_limit_fail_as_busy() {
    let limits = Limits { max_request_bytes: 4 << 20, ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig { limits, ..NetworkConfig::plaintext("global") }).await;
    let connection = dial(NetworkConfig::plaintext("global"), listener.address);
    let error = connection.call(Method::RaftAppend, vec![0; 5 << 20]).await.unwrap_err();
    assert!(matches!(error, RpcError::Busy), "{error:?}");
    assert!(connection.call(Method::RaftAppend, vec![0; 3 << 20]).await.is_ok());
}

#[tokio::test]
async fn node_and_server_requests_have_separate_byte_limits() {
    let limits = Limits { max_request_bytes: 4 << 20, ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig { limits, ..NetworkConfig::plaintext("global") }).await;
    let connection = dial(NetworkConfig::plaintext("global"), listener.address);
    let call = |method| connection.call(method, vec![0; 3 << 20]);
    // The slow call cannot complete before the test adds a permit for it.
    let slow = async { while matches!(call(Method::NodeEvents).await, Err(RpcError::Busy)) {} };
    let others = async {
        while !matches!(call(Method::NodeUpdateAllocations).await, Err(RpcError::Busy)) {}
        let appended = call(Method::RaftAppend).await;
        listener.echo.node_events_permits.add_permits(1);
        assert!(appended.is_ok(), "{appended:?}");
    };
    tokio::join!(slow, others);
}

#[tokio::test]
async fn call_without_a_response_times_out() {
    let limits = Limits { call_timeout: std::time::Duration::from_millis(500), ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig::plaintext("global")).await;
    let connection = dial(NetworkConfig { limits, ..NetworkConfig::plaintext("global") }, listener.address);
    // The first call also opens the connection, so a timeout there proves nothing.
    while echo_call(&*connection).await.is_err() {}
    let error = connection.call(Method::NodeEvents, Vec::new()).await.unwrap_err();
    assert!(matches!(error, RpcError::Timeout { .. }) && error.may_have_taken_effect(), "{error:?}");
}

#[tokio::test]
async fn one_connection_serves_all_calls_of_a_traffic_class() {
    let limits = Limits { max_connections: 2, ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig { limits, ..NetworkConfig::plaintext("global") }).await;
    let network = dialing_network(NetworkConfig::plaintext("global"));
    let address = listener.address.to_string();
    let (calls, raft, bulk) = (
        network.connection(&address, TrafficClass::SmallRpcs),
        network.connection(&address, TrafficClass::Raft),
        network.connection(&address, TrafficClass::Bulk),
    );
    let results = futures_util::future::join_all((0..50).map(|_| echo_call(&*calls))).await;
    assert!(results.iter().all(Result::is_ok));
    assert!(echo_call(&*raft).await.is_ok());
    let error = echo_call(&*bulk).await.unwrap_err();
    assert!(matches!(error, RpcError::Busy), "the third connection is one too many: {error:?}");
}

#[tokio::test]
async fn watches_have_a_separate_limit_and_do_not_block_calls() {
    let limits =
        Limits { max_calls_per_connection: 2, max_streams: 1, max_watches_per_connection: 20, ..Limits::default() };
    let config = || NetworkConfig { limits, ..NetworkConfig::plaintext("global") };
    let listener = EchoServer::start(config()).await;
    let connection = dial(config(), listener.address);
    let mut watches = Vec::new();
    for _ in 0..20 {
        watches.push(connection.subscribe(Method::NodeWatch, Vec::new()).await.unwrap());
    }
    let error = connection.subscribe(Method::NodeWatch, Vec::new()).await.unwrap_err();
    assert!(error.to_string().contains("at most 20 services and variables"), "{error}");
    assert_eq!(echo_call(&*connection).await.unwrap(), b"hello");
    connection.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
    watches.pop();
    connection.subscribe(Method::NodeWatch, Vec::new()).await.unwrap();
}
