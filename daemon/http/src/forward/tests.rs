//! Tests forwarding from a client-only agent over in-memory streams: headers, bodies and upgrades.

use std::convert::Infallible;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use nomadd_model::{AgentMember, AgentSelf, MetricsSummary, Time};
use nomadd_runtime::Runtime;
use nomadd_runtime::log::{Format, Level, Log, Options};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::*;
use crate::app::{AgentHandle, AgentInfo, Gauge};

struct MockAgentHandle;

#[async_trait]
impl AgentHandle for MockAgentHandle {
    async fn hosts(&self) -> Vec<nomadd_model::Host> {
        Vec::new()
    }
    fn agent_self(&self) -> AgentSelf {
        AgentSelf::default()
    }
    fn members(&self) -> Vec<AgentMember> {
        Vec::new()
    }
    fn servers(&self) -> Vec<String> {
        Vec::new()
    }
    async fn set_servers(&self, _: Vec<String>) -> Result<(), String> {
        Ok(())
    }
    fn started_at(&self) -> Time {
        Time(0)
    }
    fn prometheus_text(&self, _: &[Gauge]) -> String {
        String::new()
    }
    fn metrics_summary(&self, _: &[Gauge]) -> MetricsSummary {
        MetricsSummary::default()
    }
}

/// A forwarder to one mock server that describes each request, and echoes after an upgrade. The first `failed_attempts`
/// attempts fail.
struct SingleServerForwarder {
    open_attempts: std::sync::atomic::AtomicUsize,
    failed_attempts: usize,
    /// Whether the server exits on the next request.
    exits_on_next_request: std::sync::atomic::AtomicBool,
}

#[async_trait]
impl Forwarder for SingleServerForwarder {
    fn role(&self) -> AgentRole {
        AgentRole::Client
    }
    fn leader(&self) -> Result<ForwardTarget, ForwardError> {
        self.any_server()
    }
    fn any_server(&self) -> Result<ForwardTarget, ForwardError> {
        Ok(ForwardTarget::Server("a:1".to_owned()))
    }
    fn server(&self, name: &str) -> Result<ForwardTarget, ForwardError> {
        Err(ForwardError::UnknownServer(name.to_owned()))
    }
    fn region(&self, name: &str) -> Result<ForwardTarget, ForwardError> {
        if name == "eu" {
            Ok(ForwardTarget::Region(name.to_owned(), "b:1".to_owned()))
        } else {
            Err(ForwardError::NoRegion)
        }
    }
    async fn node(&self, id: NodeId) -> Result<ForwardTarget, ForwardError> {
        Err(ForwardError::NoNode(id.to_string()))
    }
    async fn open(&self, _: &ForwardTarget) -> Result<Tunnel, ForwardError> {
        let earlier_attempts = self.open_attempts.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        if earlier_attempts < self.failed_attempts {
            return Err(ForwardError::Unreachable("a:1".to_owned()));
        }
        let (client_end, mut server_end) = tokio::io::duplex(64 << 10);
        let exits_next = self.exits_on_next_request.swap(false, std::sync::atomic::Ordering::Relaxed);
        tokio::spawn(async move {
            if exits_next {
                server_end.read_u8().await.unwrap();
                return;
            }
            let service = hyper::service::service_fn(serve);
            let served = hyper::server::conn::http1::Builder::new().serve_connection(TokioIo::new(server_end), service);
            let _closed = served.with_upgrades().await;
        });
        Ok(Box::new(client_end))
    }
    async fn catch_up(&self) -> Result<(), ForwardError> {
        Ok(())
    }
}

async fn serve(mut request: Request<Incoming>) -> Result<Response<Full<Bytes>>, Infallible> {
    assert!(
        !request.headers().contains_key(header::ORIGIN),
        "Origin was checked by the first agent and must not be forwarded"
    );
    if request.headers().contains_key(header::UPGRADE) {
        let upgraded = hyper::upgrade::on(&mut request);
        tokio::spawn(async move {
            let mut stream = TokioIo::new(upgraded.await.unwrap());
            let mut buf = [0; 4];
            stream.read_exact(&mut buf).await.unwrap();
            stream.write_all(&buf).await.unwrap();
        });
        let mut response = Response::new(Full::default());
        *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
        response.headers_mut().insert(header::UPGRADE, HeaderValue::from_static("echo"));
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("upgrade"));
        return Ok(response);
    }
    let (parts, body) = request.into_parts();
    let hops = parts.headers.get("X-Nomad-Forwarded").unwrap().to_str().unwrap().to_owned();
    let token = parts.headers.get("X-Nomad-Token").map(|token| token.to_str().unwrap().to_owned());
    let length = body.collect().await.unwrap().to_bytes().len();
    let description = format!("{} {} hops={hops} token={token:?} bytes={length}", parts.method, parts.uri);
    let mut response = Response::new(Full::from(description));
    response.headers_mut().insert("X-Nomad-Index", HeaderValue::from_static("7"));
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}

fn client_agent(failed_attempts: usize) -> (App, Arc<SingleServerForwarder>) {
    let forwarder = Arc::new(SingleServerForwarder {
        open_attempts: 0.into(),
        failed_attempts,
        exits_on_next_request: false.into(),
    });
    let runtime = Runtime::with_blocking_threads(1);
    let info = AgentInfo {
        region: "global".to_owned(),
        datacenter: "dc1".to_owned(),
        name: "c1.global".to_owned(),
        http_address: String::new(),
        rpc_address: String::new(),
        nomad_version: "2.0.5",
        version: "0",
        debug: false,
        acl_enabled: false,
        ui_enabled: true,
        ui_content_security_policy: None,
        node_metrics: false,
        allocation_metrics: false,
        response_headers: vec![("Access-Control-Allow-Origin".to_owned(), "http://ui.example".to_owned())],
    };
    let app = App {
        server: None,
        client: None,
        log: Log::install(
            Options { level: Level::Error, format: Format::Text, stderr: false, file: None },
            runtime.clock.clone(),
        ),
        runtime,
        info: Arc::new(info),
        agent_handle: Arc::new(MockAgentHandle),
        cache: Arc::default(),
        authorizer: Arc::default(),
        forwarder: Some(Arc::clone(&forwarder) as _),
        connection_pool: Arc::default(),
    };
    (app, forwarder)
}

/// Sends a raw request to the API and returns everything received until the connection closes.
async fn exchange(app: &App, head: &str, body: &[u8]) -> String {
    let (mut client_end, server_end) = tokio::io::duplex(1 << 20);
    let serving = tokio::spawn(crate::serve_stream(app.clone(), server_end));
    client_end.write_all(head.as_bytes()).await.unwrap();
    client_end.write_all(body).await.unwrap();
    let mut response = Vec::new();
    client_end.read_to_end(&mut response).await.unwrap();
    serving.await.unwrap();
    String::from_utf8_lossy(&response).into_owned()
}

#[tokio::test]
async fn request_and_response_are_forwarded_unchanged() {
    let (app, forwarder) = client_agent(2);
    let head = format!(
        "PUT /v1/jobs?region=global HTTP/1.1\r\nHost: x\r\nX-Nomad-Token: secret\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        3 << 20
    );
    let response = exchange(&app, &head, &vec![b'x'; 3 << 20]).await;
    assert!(response.starts_with("HTTP/1.1 202"), "{response}");
    assert!(response.contains("PUT /v1/jobs?region=global hops=1 token=Some(\"secret\") bytes=3145728"), "{response}");
    assert!(response.contains("7"), "{response}");
    let open_attempts = || forwarder.open_attempts.load(std::sync::atomic::Ordering::Relaxed);
    assert_eq!(open_attempts(), 3, "two attempts failed before anything was sent");
    let second = exchange(&app, "GET /v1/nodes HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", b"").await;
    assert!(second.contains("GET /v1/nodes hops=1"), "{second}");
    assert_eq!(open_attempts(), 3, "the connection is reused");
}

#[tokio::test]
async fn a_read_is_retried_when_the_server_exits_and_a_write_is_not() {
    for (method, status) in [("GET", 202), ("PUT", 500)] {
        let (app, forwarder) = client_agent(0);
        forwarder.exits_on_next_request.store(true, std::sync::atomic::Ordering::Relaxed);
        let head = format!("{method} /v1/jobs HTTP/1.1\r\nHost: x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        let response = exchange(&app, &head, b"").await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{method}: {response}");
    }
}

#[tokio::test]
async fn cross_origin_requests_may_only_read() {
    let (app, _) = client_agent(0);
    for (request_line, origin, status) in [
        ("POST /v1/jobs HTTP/1.1", "http://elsewhere.example", 403),
        ("POST /v1/jobs HTTP/1.1", "null", 403),
        ("GET /v1/client/allocation/x/exec HTTP/1.1\r\nUpgrade: websocket", "http://elsewhere.example", 403),
        ("GET /v1/jobs HTTP/1.1", "http://elsewhere.example", 202),
        ("POST /v1/jobs HTTP/1.1", "http://Agent:4646", 202),
        ("POST /v1/jobs HTTP/1.1", "http://ui.example", 202),
    ] {
        let head = format!("{request_line}\r\nHost: agent:4646\r\nOrigin: {origin}\r\nConnection: close\r\n\r\n");
        let response = exchange(&app, &head, b"").await;
        assert!(response.starts_with(&format!("HTTP/1.1 {status} ")), "{request_line} {origin}: {response}");
    }
}

/// The forwarder of a follower whose leader accepts a connection and then stops responding, after which another server
/// is elected.
struct HungLeaderForwarder(std::sync::atomic::AtomicBool);

#[async_trait]
impl Forwarder for HungLeaderForwarder {
    fn role(&self) -> AgentRole {
        AgentRole::Follower
    }
    fn leader(&self) -> Result<ForwardTarget, ForwardError> {
        let has_new_leader = self.0.load(std::sync::atomic::Ordering::Relaxed);
        Ok(ForwardTarget::Server(if has_new_leader { "new:1" } else { "old:1" }.to_owned()))
    }
    fn any_server(&self) -> Result<ForwardTarget, ForwardError> {
        Ok(ForwardTarget::Local)
    }
    fn server(&self, name: &str) -> Result<ForwardTarget, ForwardError> {
        Err(ForwardError::UnknownServer(name.to_owned()))
    }
    fn region(&self, _: &str) -> Result<ForwardTarget, ForwardError> {
        Err(ForwardError::NoRegion)
    }
    async fn node(&self, id: NodeId) -> Result<ForwardTarget, ForwardError> {
        Err(ForwardError::NoNode(id.to_string()))
    }
    async fn open(&self, _: &ForwardTarget) -> Result<Tunnel, ForwardError> {
        if self.0.swap(true, std::sync::atomic::Ordering::Relaxed) {
            return std::future::pending().await;
        }
        let (client_end, server_end) = tokio::io::duplex(64 << 10);
        std::mem::forget(server_end);
        Ok(Box::new(client_end))
    }
    async fn catch_up(&self) -> Result<(), ForwardError> {
        Err(ForwardError::NoLeader)
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_fails_promptly_when_a_deposed_leader_hangs() {
    let (mut app, _) = client_agent(0);
    app.forwarder = Some(Arc::new(HungLeaderForwarder(false.into())));
    let head = "PUT /v1/jobs HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\nConnection: close\r\n\r\n";
    let response = exchange(&app, head, b"{}").await;
    assert!(response.starts_with("HTTP/1.1 500"), "{response}");
    assert!(response.contains("not known whether the request took effect"), "{response}");
}

#[test]
fn an_unavailable_server_is_retried_and_not_reported_as_no_leader() {
    let error = ForwardError::Unavailable { name: "s1".to_owned(), reason: "its log cannot be used".to_owned() };
    let text = error.to_string();
    assert!(error.is_retryable() && text.contains("s1") && text.contains("its log cannot be used"), "{text}");
    assert!(!text.contains("No cluster leader"), "the CLI would wrongly advise checking the other servers");
}

#[tokio::test]
async fn forwarded_requests_and_agent_routes_are_served_locally() {
    let (app, _) = client_agent(0);
    let local = exchange(&app, "GET /v1/agent/self HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n", b"").await;
    assert!(local.starts_with("HTTP/1.1 200"), "{local}");
    let head = "GET /v1/nodes HTTP/1.1\r\nHost: x\r\nX-Nomad-Forwarded: 2\r\nConnection: close\r\n\r\n";
    let forwarded_back = exchange(&app, head, b"").await;
    assert!(forwarded_back.contains("this agent is not a server"), "{forwarded_back}");
}

#[tokio::test]
async fn unimplemented_routes_return_an_explanatory_error() {
    let (app, _) = client_agent(0);
    for (request, status, text) in [
        ("GET /v1/acl/identity", "501", "/v1/acl/identity is not implemented"),
        ("GET /v1/client/identity", "501", "/v1/client/identity is not implemented"),
        ("GET /v1/client/allocation/x/pause", "500", "Enterprise only"),
        ("GET /v1/nothing", "404", ""),
    ] {
        let head = format!("{request} HTTP/1.1\r\nHost: x\r\nX-Nomad-Forwarded: 2\r\nConnection: close\r\n\r\n");
        let response = exchange(&app, &head, b"").await;
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(text),
            "{request}: {response}"
        );
    }
}

#[tokio::test]
async fn a_job_is_forwarded_to_its_region_when_the_query_names_none() {
    let (app, _) = client_agent(0);
    for path in ["/v1/jobs", "/v1/job/web", "/v1/job/web/plan"] {
        let put = async |query: &str, region: &str| {
            let body = format!(r#"{{"Job": {{"ID": "web", "Region": "{region}"}}}}"#);
            let head = format!(
                "PUT {path}?namespace=a{query} HTTP/1.1\r\nHost: x\r\nX-Nomad-Forwarded: 2\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
                body.len()
            );
            (exchange(&app, &head, body.as_bytes()).await, body.len())
        };
        let (forwarded, length) = put("", "eu").await;
        let expected = format!("PUT {path}?namespace=a hops=1 token=None bytes={length}");
        assert!(forwarded.starts_with("HTTP/1.1 202") && forwarded.contains(&expected), "{forwarded}");
        let (unknown_region, _) = put("", "mars").await;
        assert!(unknown_region.contains("No path to region"), "{unknown_region}");
        for (query, region) in [("", "global"), ("", ""), ("&region=global", "global")] {
            let (local_response, _) = put(query, region).await;
            assert!(local_response.contains("this agent is not a server"), "{local_response}");
        }
    }
}

#[tokio::test]
async fn a_metadata_update_is_forwarded_to_the_node_in_its_body() {
    let (app, _) = client_agent(0);
    let id = "11111111-1111-1111-1111-111111111111";
    let body = format!(r#"{{"NodeID": "{id}", "Meta": {{"rack": "r1"}}}}"#);
    let head = format!(
        "POST /v1/client/metadata HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    let forwarded = exchange(&app, &head, body.as_bytes()).await;
    let expected = format!("POST /v1/client/metadata?node_id={id} hops=1 token=None bytes={}", body.len());
    assert!(forwarded.starts_with("HTTP/1.1 202") && forwarded.contains(&expected), "{forwarded}");
}

#[tokio::test]
async fn an_upgraded_connection_is_proxied() {
    let (app, _) = client_agent(0);
    let (mut client_end, server_end) = tokio::io::duplex(1 << 16);
    tokio::spawn(crate::serve_stream(app, server_end));
    let id = "11111111-1111-1111-1111-111111111111";
    let head = format!(
        "GET /v1/client/allocation/{id}/exec HTTP/1.1\r\nHost: x\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n"
    );
    client_end.write_all(head.as_bytes()).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b"\r\n\r\n") {
        response.push(client_end.read_u8().await.unwrap());
    }
    assert!(response.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&response));
    client_end.write_all(b"ping").await.unwrap();
    let mut echo = [0; 4];
    client_end.read_exact(&mut echo).await.unwrap();
    assert_eq!(&echo, b"ping");
}
