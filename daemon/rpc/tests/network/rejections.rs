//! Rejected connections and calls: both sides must learn which setting to change.

use bytes::Bytes;
use http_body::Frame;
use hyper_util::rt::{TokioExecutor, TokioIo};
use nomadd_rpc::{Method, NetworkConfig, Role, RpcError, TrafficClass, TunnelHello, UpgradeMode};
use tokio::net::TcpStream;

use crate::certificates::Ca;
use crate::harness::{EchoServer, LogCapture, dial, dialing_network, echo_call};

/// Asserts that the call is rejected, and that the dialer's error and the listener's log explain it.
async fn assert_rejected(
    listener: NetworkConfig,
    dialer_config: NetworkConfig,
    method: Method,
    expected_error: &str,
    expected_log: &str,
) {
    let listener = EchoServer::start(listener).await;
    let connection = dial(dialer_config, listener.address);
    // Ignore the warnings that agents log about their own certificates at startup.
    let (log, _guard) = LogCapture::start();
    let error = connection.call(method, Vec::new()).await.unwrap_err();
    assert!(matches!(error, RpcError::Security { .. }), "{error:?}");
    let text = error.to_string();
    assert!(text.contains(expected_error), "the dialer's error: {text}");
    assert!(text.contains(&listener.address.to_string()), "the error lacks the address: {text}");
    assert!(!error.is_transient());
    while !log.text().contains(expected_log) {
        assert!(log.text().is_empty(), "logged: {}", log.text());
        tokio::task::yield_now().await;
    }
    assert!(listener.echo.peers.lock().unwrap().is_empty(), "the service saw a call");
    // A repeated warning is suppressed.
    drop(connection.call(method, Vec::new()).await.unwrap_err());
    assert_eq!(log.text().lines().count(), usize::from(!expected_log.is_empty()), "{}", log.text());
}

fn tls(files: nomadd_rpc::TlsFiles) -> NetworkConfig {
    NetworkConfig::with_tls("global", files)
}
fn without_name_check(files: nomadd_rpc::TlsFiles) -> NetworkConfig {
    NetworkConfig { verify_server_hostname: false, ..tls(files) }
}

#[tokio::test]
async fn client_cannot_call_server_methods() {
    let ca = Ca::new();
    for method in [Method::RaftAppend, Method::PlanSubmit, Method::EvaluationDequeue, Method::KeyringWrap] {
        let explanation = "certificate for server.global.nomad";
        assert_rejected(tls(ca.server()), tls(ca.client()), method, explanation, explanation).await;
        assert_rejected(
            without_name_check(ca.server()),
            without_name_check(ca.client()),
            method,
            explanation,
            explanation,
        )
        .await;
    }
}

#[test]
fn client_role_allows_only_node_methods() {
    let client_methods = Method::ALL.iter().filter(|method| method.roles().contains(&Role::Client));
    let names: Vec<&str> = client_methods.map(|method| method.as_str()).collect();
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
async fn dialer_rejects_a_certificate_of_another_role_or_region() {
    let ca = Ca::new();
    let expected_error = "certificate is for client.global.nomad, localhost, not for server.global.nomad";
    let expected_log = "does not accept this agent's certificate";
    assert_rejected(tls(ca.client()), tls(ca.server()), Method::RaftVote, expected_error, expected_log).await;
    let expected_error = "certificate is for server.west.nomad, not for server.global.nomad";
    assert_rejected(
        tls(ca.issue(&["server.west.nomad"])),
        tls(ca.server()),
        Method::RaftVote,
        expected_error,
        expected_log,
    )
    .await;
}

#[tokio::test]
async fn agents_of_another_region_are_refused() {
    let ca = Ca::new();
    let client = ca.issue(&["client.west.nomad"]);
    let explanation = "is for client.west.nomad, but this server is in region global";
    assert_rejected(tls(ca.server()), tls(client), Method::NodeHeartbeat, explanation, explanation).await;
    let server = ca.issue(&["server.west.nomad"]);
    let explanation = "is for server.west.nomad and raft-vote is for region global only";
    assert_rejected(tls(ca.server()), tls(server), Method::RaftVote, explanation, explanation).await;
    let explanation = "this agent is in region global, but the caller wants region west";
    assert_rejected(
        NetworkConfig::plaintext("global"),
        NetworkConfig::plaintext("west"),
        Method::NodeHeartbeat,
        explanation,
        explanation,
    )
    .await;
}

#[tokio::test]
async fn servers_of_another_region_may_call_hello_and_open_tunnels() {
    let ca = Ca::new();
    let listener = EchoServer::start(tls(ca.server())).await;
    let network = dialing_network(NetworkConfig::with_tls("west", ca.issue(&["server.west.nomad"])));
    let connection =
        network.connection_to_region(&listener.address.to_string(), TrafficClass::SmallRpcs, &"global".into());
    assert!(connection.call(Method::ServerHello, Vec::new()).await.is_ok());
    assert!(connection.tunnel(TunnelHello::Http).await.is_ok());
    assert!(connection.call(Method::NodeHeartbeat, Vec::new()).await.is_err());
}

#[tokio::test]
async fn cli_or_roleless_certificate_is_rejected() {
    let ca = Ca::new();
    let explanation = "is for the command line";
    let cli = ca.issue(&["cli.global.nomad"]);
    assert_rejected(tls(ca.server()), tls(cli.clone()), Method::NodeHeartbeat, explanation, explanation).await;
    assert_rejected(
        without_name_check(ca.server()),
        without_name_check(cli),
        Method::NodeHeartbeat,
        explanation,
        explanation,
    )
    .await;
    let roleless = ca.issue(&["web.example"]);
    let explanation = "web.example, which is neither server.global.nomad nor client.global.nomad";
    assert_rejected(tls(ca.server()), tls(roleless.clone()), Method::NodeHeartbeat, explanation, explanation).await;
    // Without `verify_server_hostname` any certificate of the CA will do, on both sides.
    let listener = EchoServer::start(without_name_check(roleless.clone())).await;
    assert!(echo_call(&*dial(without_name_check(roleless), listener.address)).await.is_ok());
    assert!(listener.last_peer().identity.is_none());
}

#[tokio::test]
async fn certificates_of_another_ca_are_refused_on_both_sides() {
    let (local_ca, foreign_ca) = (Ca::new(), Ca::new());
    let expected_error = "its certificate was issued by another CA: tls.ca_file must be the CA of all agents";
    let expected_log = "the caller does not trust the CA";
    assert_rejected(
        tls(local_ca.server()),
        tls(foreign_ca.client()),
        Method::NodeHeartbeat,
        expected_error,
        expected_log,
    )
    .await;
    // A caller that trusts our CA but has a certificate from another.
    let mixed = nomadd_rpc::TlsFiles { ca: local_ca.server().ca, ..foreign_ca.client() };
    let expected_error = "this agent's certificate was issued by another CA";
    let expected_log = "the caller's certificate was issued by another CA";
    assert_rejected(tls(local_ca.server()), tls(mixed), Method::NodeHeartbeat, expected_error, expected_log).await;
}

#[tokio::test]
async fn expired_certificates_are_refused_on_both_sides() {
    let ca = Ca::new();
    let expired = ca.issue_until(&["server.global.nomad"], 2020);
    let expected_error = "its certificate expired at 2020-01-01T00:00:00Z: renew its tls.cert_file";
    let expected_log = "this agent's certificate has expired: renew tls.cert_file here";
    assert_rejected(tls(expired), tls(ca.client()), Method::NodeHeartbeat, expected_error, expected_log).await;
    let expired = ca.issue_until(&["client.global.nomad"], 2020);
    let expected_error = "this agent's certificate has expired: renew tls.cert_file here";
    let expected_log = "the caller's certificate expired at 2020-01-01T00:00:00Z";
    assert_rejected(tls(ca.server()), tls(expired), Method::NodeHeartbeat, expected_error, expected_log).await;
}

#[tokio::test]
async fn plaintext_and_tls_agents_reject_each_other() {
    let ca = Ca::new();
    let expected_error = "accepts only TLS connections: set tls { rpc = true }";
    let expected_log = "the caller does not use TLS: set tls { rpc = true }";
    assert_rejected(
        tls(ca.server()),
        NetworkConfig::plaintext("global"),
        Method::NodeHeartbeat,
        expected_error,
        expected_log,
    )
    .await;
    let expected_error = "does not use TLS on this port: set tls { rpc = true } there";
    let expected_log = "the caller uses TLS and this agent does not";
    assert_rejected(
        NetworkConfig::plaintext("global"),
        tls(ca.client()),
        Method::NodeHeartbeat,
        expected_error,
        expected_log,
    )
    .await;
}

#[tokio::test]
async fn upgrade_mode_allows_plaintext_and_tls() {
    let ca = Ca::new();
    let mixed = |files| NetworkConfig { upgrade_mode: UpgradeMode::AllowPlaintext, ..tls(files) };
    let listener = EchoServer::start(mixed(ca.server())).await;
    assert!(echo_call(&*dial(NetworkConfig::plaintext("global"), listener.address)).await.is_ok());
    assert!(listener.last_peer().identity.is_none());
    assert!(echo_call(&*dial(tls(ca.client()), listener.address)).await.is_ok());
    assert!(listener.last_peer().identity.is_some());
    let plaintext_server = EchoServer::start(NetworkConfig::plaintext("global")).await;
    assert!(echo_call(&*dial(mixed(ca.client()), plaintext_server.address)).await.is_ok());
}

/// A request body with one gRPC message.
struct GrpcMessage(Option<Bytes>);
impl http_body::Body for GrpcMessage {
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
async fn unknown_format_unknown_method_and_oversized_tunnel_message_are_rejected() {
    let (log, _guard) = LogCapture::start();
    let listener = EchoServer::start(NetworkConfig::plaintext("global")).await;
    let stream = TokioIo::new(TcpStream::connect(listener.address).await.unwrap());
    let (mut sender, connection) = hyper::client::conn::http2::handshake(TokioExecutor::new(), stream).await.unwrap();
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
            .body(GrpcMessage(Some(Bytes::copy_from_slice(&[0, 0, size, 0, 0]))))
            .unwrap();
        let response = sender.send_request(request).await.unwrap();
        let message = response.headers()["grpc-message"].to_str().unwrap().replace("%20", " ").replace("%22", "\"");
        assert!(message.contains(explanation), "{message}");
        assert_eq!(response.headers()["nomadd-error"], "refused");
    }
    assert!(log.text().contains("the caller uses RPC format"), "{}", log.text());
    connection.abort();
}
