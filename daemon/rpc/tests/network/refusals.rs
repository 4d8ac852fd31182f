//! Rejected connections and calls: both sides must learn which setting to change.

use bytes::Bytes;
use http_body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use nomadd_rpc::{Class, Method, NetworkConfig, Role, RpcError, TunnelHello, Upgrade};
use tokio::net::TcpStream;

use crate::certificates::Ca;
use crate::harness::{EchoServer, LogCapture, dial, dialer, echo_call};

/// Asserts that the call is rejected, and that the dialer's error and the listener's log explain it.
async fn check(listener: NetworkConfig, dialing: NetworkConfig, method: Method, expected_error: &str, logged: &str) {
    let listener = EchoServer::start(listener).await;
    let connection = dial(dialing, listener.address);
    // Ignore the warnings that agents log about their own certificates at startup.
    let (log, _guard) = LogCapture::listen();
    let error = connection.call(method, Vec::new()).await.unwrap_err();
    assert!(matches!(error, RpcError::Security { .. }), "{error:?}");
    let text = error.to_string();
    assert!(text.contains(expected_error), "the dialer's error: {text}");
    assert!(text.contains(&listener.address.to_string()), "the error lacks the address: {text}");
    assert!(!error.is_transient());
    while !log.text().contains(logged) {
        assert!(log.text().is_empty(), "logged: {}", log.text());
        tokio::task::yield_now().await;
    }
    assert!(listener.echo.peers.lock().unwrap().is_empty(), "the service saw a call");
    // A repeated warning is suppressed.
    drop(connection.call(method, Vec::new()).await.unwrap_err());
    assert_eq!(log.text().lines().count(), usize::from(!logged.is_empty()), "{}", log.text());
}

fn tls(files: nomadd_rpc::TlsFiles) -> NetworkConfig {
    NetworkConfig::with_tls("global", files)
}
fn without_name_check(files: nomadd_rpc::TlsFiles) -> NetworkConfig {
    NetworkConfig { verify_server_hostname: false, ..tls(files) }
}

#[tokio::test]
async fn a_client_may_not_call_what_servers_call() {
    let ca = Ca::new();
    for method in [Method::RaftAppend, Method::PlanSubmit, Method::EvaluationDequeue, Method::KeyringWrap] {
        let explanation = "certificate for server.global.nomad";
        check(tls(ca.server()), tls(ca.client()), method, explanation, explanation).await;
        check(without_name_check(ca.server()), without_name_check(ca.client()), method, explanation, explanation).await;
    }
}

#[test]
fn a_client_may_call_what_nodes_need_and_nothing_else() {
    let all = Method::ALL.iter().filter(|method| method.roles().contains(&Role::Client));
    let names: Vec<&str> = all.map(|method| method.as_str()).collect();
    assert_eq!(
        names,
        [
            "node-register",
            "node-heartbeat",
            "node-update-allocations",
            "node-events",
            "node-allocations",
            "node-control",
            "server-hello",
            "node-watch",
            "volume-claim",
            "volume-release",
            "node-volume-result",
            "node-gossip",
            "node-witness",
            "node-hosts",
            "node-sign-identity",
            "kv-read",
            "kv-write",
        ]
    );
}

#[tokio::test]
async fn a_dialer_expects_a_server_of_the_region() {
    let ca = Ca::new();
    let expected_error = "certificate is for client.global.nomad, localhost, not for server.global.nomad";
    let logged = "does not accept this agent's certificate";
    check(tls(ca.client()), tls(ca.server()), Method::RaftVote, expected_error, logged).await;
    let expected_error = "certificate is for server.west.nomad, not for server.global.nomad";
    check(tls(ca.issue(&["server.west.nomad"])), tls(ca.server()), Method::RaftVote, expected_error, logged).await;
}

#[tokio::test]
async fn agents_of_another_region_are_refused() {
    let ca = Ca::new();
    let client = ca.issue(&["client.west.nomad"]);
    let explanation = "is for client.west.nomad, but this server is in region global";
    check(tls(ca.server()), tls(client), Method::NodeHeartbeat, explanation, explanation).await;
    let server = ca.issue(&["server.west.nomad"]);
    let explanation = "is for server.west.nomad and raft-vote is for region global only";
    check(tls(ca.server()), tls(server), Method::RaftVote, explanation, explanation).await;
    let explanation = "this agent is in region global, but the caller wants region west";
    check(
        NetworkConfig::plain("global"),
        NetworkConfig::plain("west"),
        Method::NodeHeartbeat,
        explanation,
        explanation,
    )
    .await;
}

#[tokio::test]
async fn servers_of_another_region_may_say_hello_and_forward() {
    let ca = Ca::new();
    let listener = EchoServer::start(tls(ca.server())).await;
    let network = dialer(NetworkConfig::with_tls("west", ca.issue(&["server.west.nomad"])));
    let connection = network.to_region(&listener.address.to_string(), Class::Calls, &"global".into());
    assert!(connection.call(Method::ServerHello, Vec::new()).await.is_ok());
    assert!(connection.tunnel(TunnelHello::Http).await.is_ok());
    assert!(connection.call(Method::NodeHeartbeat, Vec::new()).await.is_err());
}

#[tokio::test]
async fn a_certificate_of_the_command_line_or_without_a_role_is_refused() {
    let ca = Ca::new();
    let explanation = "is for the command line";
    let cli = ca.issue(&["cli.global.nomad"]);
    check(tls(ca.server()), tls(cli.clone()), Method::NodeHeartbeat, explanation, explanation).await;
    check(without_name_check(ca.server()), without_name_check(cli), Method::NodeHeartbeat, explanation, explanation)
        .await;
    let nobody = ca.issue(&["web.example"]);
    let explanation = "web.example, which is neither server.global.nomad nor client.global.nomad";
    check(tls(ca.server()), tls(nobody.clone()), Method::NodeHeartbeat, explanation, explanation).await;
    // Without `verify_server_hostname` any certificate of the CA will do, on both sides.
    let listener = EchoServer::start(without_name_check(nobody.clone())).await;
    assert!(echo_call(&*dial(without_name_check(nobody), listener.address)).await.is_ok());
    assert!(listener.peer().identity.is_none());
}

#[tokio::test]
async fn certificates_of_another_ca_are_refused_on_both_sides() {
    let (ours, theirs) = (Ca::new(), Ca::new());
    let expected_error = "its certificate was issued by another CA: tls.ca_file must be the CA of all agents";
    let logged = "the caller does not trust the CA";
    check(tls(ours.server()), tls(theirs.client()), Method::NodeHeartbeat, expected_error, logged).await;
    // A caller that trusts our CA but has a certificate from another.
    let mixed = nomadd_rpc::TlsFiles { ca: ours.server().ca, ..theirs.client() };
    let expected_error = "this agent's certificate was issued by another CA";
    let logged = "the caller's certificate was issued by another CA";
    check(tls(ours.server()), tls(mixed), Method::NodeHeartbeat, expected_error, logged).await;
}

#[tokio::test]
async fn expired_certificates_are_refused_on_both_sides() {
    let ca = Ca::new();
    let old = ca.issue_until(&["server.global.nomad"], 2020);
    let expected_error = "its certificate expired at 2020-01-01T00:00:00Z: renew its tls.cert_file";
    let logged = "this agent's certificate has expired: renew tls.cert_file here";
    check(tls(old), tls(ca.client()), Method::NodeHeartbeat, expected_error, logged).await;
    let old = ca.issue_until(&["client.global.nomad"], 2020);
    let expected_error = "this agent's certificate has expired: renew tls.cert_file here";
    let logged = "the caller's certificate expired at 2020-01-01T00:00:00Z";
    check(tls(ca.server()), tls(old), Method::NodeHeartbeat, expected_error, logged).await;
}

#[tokio::test]
async fn plain_and_tls_do_not_meet() {
    let ca = Ca::new();
    let expected_error = "accepts only TLS connections: set tls { rpc = true }";
    let logged = "the caller does not use TLS: set tls { rpc = true }";
    check(tls(ca.server()), NetworkConfig::plain("global"), Method::NodeHeartbeat, expected_error, logged).await;
    let expected_error = "does not use TLS on this port: set tls { rpc = true } there";
    let logged = "the caller uses TLS and this agent does not";
    check(NetworkConfig::plain("global"), tls(ca.client()), Method::NodeHeartbeat, expected_error, logged).await;
}

#[tokio::test]
async fn in_upgrade_mode_plain_and_tls_meet() {
    let ca = Ca::new();
    let mixed = |files| NetworkConfig { upgrade: Upgrade::Mixed, ..tls(files) };
    let listener = EchoServer::start(mixed(ca.server())).await;
    assert!(echo_call(&*dial(NetworkConfig::plain("global"), listener.address)).await.is_ok());
    assert!(listener.peer().identity.is_none());
    assert!(echo_call(&*dial(tls(ca.client()), listener.address)).await.is_ok());
    assert!(listener.peer().identity.is_some());
    let plain = EchoServer::start(NetworkConfig::plain("global")).await;
    assert!(echo_call(&*dial(mixed(ca.client()), plain.address)).await.is_ok());
}

/// A request body with one gRPC message.
struct Message(Option<Bytes>);
impl http_body::Body for Message {
    type Data = Bytes;
    type Error = std::convert::Infallible;
    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        _: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<Frame<Bytes>, Self::Error>>> {
        std::task::Poll::Ready(self.0.take().map(|bytes| Ok(Frame::data(bytes))))
    }
}

#[tokio::test]
async fn another_format_an_unknown_method_and_a_tunnel_with_large_messages_are_refused() {
    let (log, _guard) = LogCapture::listen();
    let listener = EchoServer::start(NetworkConfig::plain("global")).await;
    let stream = TokioIo::new(TcpStream::connect(listener.address).await.unwrap());
    let (mut send, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
    let connection = tokio::spawn(connection);
    for (path, format, method, size, explanation) in [
        ("Call", "2", "node-heartbeat", 0, "the caller uses RPC format \"2\" and this agent format \"1\""),
        ("Call", "1", "node-dance", 0, "does not know the method \"node-dance\": upgrade servers first"),
        ("Tunnel", "1", "tunnel", 2, "message length too large"),
    ] {
        let request = http::Request::post(format!("http://nomadd/nomadd.Rpc/{path}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .header("nomadd-format", format)
            .header("nomadd-region", "global")
            .header("nomadd-method", method)
            // The message declares this many times 64 KiB.
            .body(Message(Some(Bytes::copy_from_slice(&[0, 0, size, 0, 0]))))
            .unwrap();
        let answer = send.send_request(request).await.unwrap();
        let message = answer.headers()["grpc-message"].to_str().unwrap().replace("%20", " ").replace("%22", "\"");
        assert!(message.contains(explanation), "{message}");
        assert_eq!(answer.headers()["nomadd-error"], "refused");
    }
    assert!(log.text().contains("the caller uses RPC format"), "{}", log.text());
    connection.abort();
}
