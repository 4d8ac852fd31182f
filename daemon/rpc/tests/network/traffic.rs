//! Calls, subscriptions and tunnels, with and without TLS; error propagation; limits.

use nomadd_rpc::{Class, Connection, Limits, Method, NetworkConfig, Role, RpcError, TunnelHello};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::certificates::Ca;
use crate::harness::{EchoServer, dial, dialer, echo_call};

async fn everything_works(listener: NetworkConfig, dialing: NetworkConfig) -> EchoServer {
    let listener = EchoServer::start(listener).await;
    let connection = dial(dialing, listener.address);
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
    let listener = everything_works(NetworkConfig::plain("global"), NetworkConfig::plain("global")).await;
    assert!(listener.peer().identity.is_none());
}

#[tokio::test]
async fn calls_subscriptions_and_tunnels_work_with_tls_and_say_who_calls() {
    let ca = Ca::new();
    let config = |files| NetworkConfig::with_tls("global", files);
    let listener = everything_works(config(ca.server()), config(ca.client())).await;
    let identity = listener.peer().identity.unwrap();
    assert_eq!((identity.role, &*identity.region), (Role::Client, "global"));
    assert!(listener.peer().address.port() > 0);
}

#[tokio::test]
async fn tunnels_that_nobody_reads_hold_up_nothing_else() {
    let listener = EchoServer::start(NetworkConfig::plain("global")).await;
    let connection = dial(NetworkConfig::plain("global"), listener.address);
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
async fn errors_arrive_as_they_were_sent() {
    let listener = EchoServer::start(NetworkConfig::plain("global")).await;
    let connection = dial(NetworkConfig::plain("global"), listener.address);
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
    let listener = EchoServer::start(NetworkConfig::plain("global")).await;
    let connection = dial(NetworkConfig::plain("global"), listener.address);
    let largest = vec![7_u8; nomadd_rpc::MAX_MESSAGE];
    assert!(connection.call(Method::RaftAppend, largest.clone()).await.unwrap() == largest);
    let error = connection.call(Method::NodeHeartbeat, largest).await.unwrap_err();
    assert!(error.to_string().contains("has 67108864 bytes; at most 1048576"), "{error}");
    assert_eq!(echo_call(&*connection).await.unwrap(), b"hello");
}

#[tokio::test]
async fn too_many_calls_are_told_that_the_server_is_busy() {
    let limits = |calls_per_connection, calls| Limits { calls_per_connection, calls, ..Limits::default() };
    let config = |limits| NetworkConfig { limits, ..NetworkConfig::plain("global") };
    let listener = EchoServer::start(config(limits(1024, 3))).await;
    // The listener's bound, then the dialer's.
    for dialing in [limits(1024, 0), limits(3, 0)] {
        let connection = dial(config(dialing), listener.address);
        let slow = || connection.call(Method::NodeEvents, Vec::new());
        let fourth = async {
            while !matches!(echo_call(&*connection).await, Err(RpcError::Busy)) {
                tokio::task::yield_now().await;
            }
            listener.echo.gate.add_permits(3);
        };
        let (a, b, c, ()) = tokio::join!(slow(), slow(), slow(), fourth);
        assert!(a.is_ok() && b.is_ok() && c.is_ok(), "{a:?} {b:?} {c:?}");
        assert!(echo_call(&*connection).await.is_ok());
    }
}

/// Makes concurrent calls until a multiplexed stream is open.
async fn open_multiplexer(connection: &dyn Connection) {
    for _ in 0..20 {
        let all = futures_util::future::join_all((0..16).map(|_| echo_call(connection))).await;
        assert!(all.iter().all(Result::is_ok), "{all:?}");
    }
}

#[tokio::test]
async fn many_small_calls_share_a_stream_and_each_gets_its_own_answer() {
    let few = Limits { calls_per_connection: 16, ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig { limits: few, ..NetworkConfig::plain("global") }).await;
    let connection = dial(NetworkConfig::plain("global"), listener.address);
    open_multiplexer(&*connection).await;
    listener.echo.peers.lock().unwrap().clear();
    // Without multiplexing only 32 would get through, which is this listener's stream limit.
    let slow = futures_util::future::join_all((0..200).map(|_| connection.call(Method::NodeEvents, Vec::new())));
    let quick = async {
        while listener.echo.peers.lock().unwrap().len() < 200 {
            tokio::task::yield_now().await;
        }
        let text = |number: u32| format!("call {number}").into_bytes();
        let all = (0..200).map(|number| connection.call(Method::NodeHeartbeat, text(number)));
        for (number, answer) in (0..).zip(futures_util::future::join_all(all).await) {
            assert_eq!(answer.unwrap(), text(number));
        }
        let error = connection.call(Method::NodeRegister, Vec::new()).await.unwrap_err();
        assert!(matches!(&error, RpcError::Refused(text) if text == "not you\n — really"), "{error:?}");
        let error = connection.call(Method::ReadIndex, Vec::new()).await.unwrap_err();
        assert!(matches!(error, RpcError::NoLeader), "{error:?}");
        let error = connection.call(Method::NodeAllocations, Vec::new()).await.unwrap_err();
        assert!(error.to_string().contains("node-allocations is a Subscription, not a Call"), "{error}");
        let large = vec![7; 100_000];
        assert_eq!(connection.call(Method::NodeHeartbeat, large.clone()).await.unwrap(), large);
        listener.echo.gate.add_permits(200);
    };
    let (slow, ()) = tokio::join!(slow, quick);
    assert!(slow.iter().all(Result::is_ok), "{slow:?}");
}

#[tokio::test]
async fn calls_that_share_a_stream_are_refused_like_those_that_have_their_own() {
    let ca = Ca::new();
    let config = |files| NetworkConfig::with_tls("global", files);
    let listener = EchoServer::start(config(ca.server())).await;
    let connection = dial(config(ca.client()), listener.address);
    open_multiplexer(&*connection).await;
    listener.echo.peers.lock().unwrap().clear();
    let calls = (0..32).map(|_| connection.call(Method::EvaluationDequeue, Vec::new()));
    for answer in futures_util::future::join_all(calls).await {
        assert!(matches!(answer, Err(RpcError::Security { .. })), "{answer:?}");
    }
    assert!(listener.echo.peers.lock().unwrap().is_empty(), "the service saw a call");
}

#[tokio::test]
async fn calls_that_share_a_stream_learn_at_once_that_the_agent_stopped() {
    let listener = EchoServer::start(NetworkConfig::plain("global")).await;
    let connection = dial(NetworkConfig::plain("global"), listener.address);
    open_multiplexer(&*connection).await;
    let slow = futures_util::future::join_all((0..50).map(|_| connection.call(Method::NodeEvents, Vec::new())));
    let (slow, address) = tokio::join!(slow, listener.stop());
    for answer in slow {
        let error = answer.unwrap_err();
        assert!(error.is_transient() && error.may_have_happened(), "{error:?}");
    }
    let again = EchoServer::start_at(NetworkConfig::plain("global"), address).await;
    open_multiplexer(&*connection).await;
    drop(again);
}

#[tokio::test]
async fn an_agent_that_opens_no_stream_for_them_gets_small_calls_alone() {
    let limits = Limits { streams: 0, ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig { limits, ..NetworkConfig::plain("global") }).await;
    open_multiplexer(&*dial(NetworkConfig::plain("global"), listener.address)).await;
}

#[tokio::test]
async fn large_requests_beyond_the_budget_are_told_that_the_server_is_busy() {
    let limits = Limits { request_bytes: 4 << 20, ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig { limits, ..NetworkConfig::plain("global") }).await;
    let connection = dial(NetworkConfig::plain("global"), listener.address);
    let error = connection.call(Method::RaftAppend, vec![0; 5 << 20]).await.unwrap_err();
    assert!(matches!(error, RpcError::Busy), "{error:?}");
    assert!(connection.call(Method::RaftAppend, vec![0; 3 << 20]).await.is_ok());
}

#[tokio::test]
async fn large_requests_of_nodes_leave_room_for_those_of_servers() {
    let limits = Limits { request_bytes: 4 << 20, ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig { limits, ..NetworkConfig::plain("global") }).await;
    let connection = dial(NetworkConfig::plain("global"), listener.address);
    let call = |method| connection.call(method, vec![0; 3 << 20]);
    // It cannot complete before the gate opens.
    let slow = async { while matches!(call(Method::NodeEvents).await, Err(RpcError::Busy)) {} };
    let others = async {
        while !matches!(call(Method::NodeUpdateAllocations).await, Err(RpcError::Busy)) {}
        let appended = call(Method::RaftAppend).await;
        listener.echo.gate.add_permits(1);
        assert!(appended.is_ok(), "{appended:?}");
    };
    tokio::join!(slow, others);
}

#[tokio::test]
async fn a_call_without_an_answer_ends_at_its_deadline() {
    let limits = Limits { call: std::time::Duration::from_millis(500), ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig::plain("global")).await;
    let connection = dial(NetworkConfig { limits, ..NetworkConfig::plain("global") }, listener.address);
    // The first call also opens the connection, so a timeout there proves nothing.
    while echo_call(&*connection).await.is_err() {}
    let error = connection.call(Method::NodeEvents, Vec::new()).await.unwrap_err();
    assert!(matches!(error, RpcError::Deadline { .. }) && error.may_have_happened(), "{error:?}");
}

#[tokio::test]
async fn one_connection_serves_all_calls_of_a_class() {
    let limits = Limits { connections: 2, ..Limits::default() };
    let listener = EchoServer::start(NetworkConfig { limits, ..NetworkConfig::plain("global") }).await;
    let network = dialer(NetworkConfig::plain("global"));
    let address = listener.address.to_string();
    let (calls, raft, bulk) =
        (network.to(&address, Class::Calls), network.to(&address, Class::Raft), network.to(&address, Class::Bulk));
    let all = futures_util::future::join_all((0..50).map(|_| echo_call(&*calls))).await;
    assert!(all.iter().all(Result::is_ok));
    assert!(echo_call(&*raft).await.is_ok());
    let error = echo_call(&*bulk).await.unwrap_err();
    assert!(matches!(error, RpcError::Busy), "the third connection is one too many: {error:?}");
}

#[tokio::test]
async fn subscriptions_to_data_have_their_own_limit_and_leave_room_for_calls() {
    let limits = Limits { calls_per_connection: 2, streams: 1, watches_per_connection: 20, ..Limits::default() };
    let config = || NetworkConfig { limits, ..NetworkConfig::plain("global") };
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
