//! Forwards requests to the agent that serves them, as HTTP/1.1 over a tunnel: a byte stream within an RPC connection.
//!
//! Bodies are streamed in both directions and upgraded connections (`alloc exec`) are proxied. End-to-end headers are
//! unchanged, except for the hop count. `target` chooses the destination, and the agent binary opens the tunnels
//! through [`Forwarder`]. `listen` calls this for every request.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use axum::body::Body;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode, Uri, header};
use bytes::Bytes;
use hyper::body::Incoming;
use hyper_util::rt::TokioIo;
use nomadd_http1::{Options, SendRequest};
use nomadd_model::{AllocationId, NodeId};
use nomadd_rpc::Tunnel;
use nomadd_runtime::TaskKind;
use tokio::time::Instant;

use crate::app::App;
use crate::error::ApiError;
use crate::request::{ApiRequest, enables_stale, unescape};
use crate::response::ApiResult;
use crate::route;
pub use crate::target::AgentRole;
use crate::target::{NodeRef, RequestInfo, Target, choose_target};

/// The header that counts how many times a request has been forwarded.
const HOPS_HEADER: HeaderName = HeaderName::from_static("x-nomad-forwarded");
/// The longest valid chain is a client, a server of its region, two servers of another region, and a node.
const MAX_HOPS: u8 = 4;
/// How long forwarding is retried while the request has not been sent.
const RETRY_TIMEOUT: Duration = Duration::from_secs(7);
/// The interval between retries.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long to wait for the leader's response before probing it. The probe's timeout is twice as long.
const LEADER_PROBE_INTERVAL: Duration = Duration::from_millis(300);
/// The maximum number of idle connections per agent. One Raft commit can complete hundreds of writes at once, and
/// connections beyond this limit must be reopened for the next batch.
const MAX_IDLE_CONNECTIONS: usize = 512;

/// An agent that a request can be forwarded to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ForwardTarget {
    /// The target resolved to this agent.
    Local,
    /// A server, by `HOST:PORT` of its RPC port.
    Server(String),
    /// A server of another region: the region's name, and `HOST:PORT` of the server's RPC port.
    Region(String, String),
    /// The agent of a node.
    Node(NodeId),
}

/// The reason that a request cannot be forwarded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForwardError {
    /// The servers have no leader.
    #[error("No cluster leader")]
    NoLeader,
    /// The servers have no leader, and this agent knows the cause.
    #[error("No cluster leader: {0}")]
    NoLeaderWithReason(String),
    /// This agent's server is not participating in Raft and so knows no leader. The other servers may have one.
    #[error("server {name} is unavailable; use -address to send the request to another server: {reason}")]
    Unavailable {
        /// The server's name.
        name: String,
        /// The reason that it is not participating.
        reason: String,
    },
    /// No server is known, or none responds.
    #[error("No path to any server: {0}")]
    NoServer(String),
    /// No server of the region is known.
    #[error("No path to region")]
    NoRegion,
    /// There is no such server.
    #[error("unknown Nomad server {0}")]
    UnknownServer(String),
    /// No server has a connection to the node.
    #[error("No path to node: {0}")]
    NoNode(String),
    /// The other agent does not respond.
    #[error("cannot reach another agent: {0}")]
    Unreachable(String),
}

impl ForwardError {
    /// Whether a retry may succeed.
    fn is_retryable(&self) -> bool {
        matches!(self, Self::NoLeader | Self::NoLeaderWithReason(_) | Self::Unavailable { .. } | Self::Unreachable(_))
    }
}

/// Finds and connects to other agents. The agent binary implements it.
#[async_trait]
pub trait Forwarder: Send + Sync {
    /// This agent's current role.
    fn role(&self) -> AgentRole;
    /// The leader.
    fn leader(&self) -> Result<ForwardTarget, ForwardError>;
    /// The currently preferred server.
    fn any_server(&self) -> Result<ForwardTarget, ForwardError>;
    /// A server by name or id.
    fn server(&self, name: &str) -> Result<ForwardTarget, ForwardError>;
    /// A server of a region.
    fn region(&self, name: &str) -> Result<ForwardTarget, ForwardError>;
    /// The agent of a node, or the server that can reach it.
    async fn node(&self, id: NodeId) -> Result<ForwardTarget, ForwardError>;
    /// Opens a stream over which the other agent serves its API.
    async fn open(&self, peer: &ForwardTarget) -> Result<Tunnel, ForwardError>;
    /// Waits until this server has applied all writes acknowledged before the call (Raft's read index).
    async fn catch_up(&self) -> Result<(), ForwardError>;
}

/// The pool of idle connections, by peer.
#[derive(Default)]
pub struct ConnectionPool(Mutex<BTreeMap<ForwardTarget, Vec<SendRequest<Body>>>>);

impl ConnectionPool {
    fn take(&self, peer: &ForwardTarget) -> Option<SendRequest<Body>> {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let senders = idle.get_mut(peer)?;
        senders.retain(|sender| !sender.is_closed());
        let index = senders.iter().position(SendRequest::is_ready)?;
        Some(senders.swap_remove(index))
    }
    fn put(&self, peer: &ForwardTarget, sender: SendRequest<Body>) {
        let mut idle = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let senders = idle.entry(peer.clone()).or_default();
        if senders.len() < MAX_IDLE_CONNECTIONS {
            senders.push(sender);
        }
        // Drop closed connections, and the peers that have none left.
        idle.retain(|_, senders| {
            senders.retain(|sender| !sender.is_closed());
            !senders.is_empty()
        });
    }
}

/// The outcome of forwarding.
pub(crate) enum DispatchOutcome {
    /// This agent must serve the request.
    Local(Request<Body>),
    /// Another agent responded.
    Forwarded(Response<Body>),
}

/// Forwards a request, unless this agent serves it.
pub(crate) async fn forward_unless_local(app: &App, request: Request<Body>) -> Result<DispatchOutcome, ApiError> {
    let Some(forwarder) = &app.forwarder else { return Ok(DispatchOutcome::Local(request)) };
    let query = request.uri().query().unwrap_or_default();
    let hops = hop_count(request.headers());
    let (region, server_id) = (decoded_parameter(query, "region"), decoded_parameter(query, "server_id"));
    let info = RequestInfo {
        method: request.method(),
        path: request.uri().path(),
        region: &region,
        stale: parameter(query, "stale").is_some_and(enables_stale),
        node_ref: node_ref(app, request.uri().path(), query),
        server_id: &server_id,
        hops,
    };
    let destination = match choose_target(&info, forwarder.role(), &app.info.region) {
        Target::Local => return Ok(DispatchOutcome::Local(request)),
        Target::AfterReadIndex => return serve_after_read_index(forwarder, request).await,
        Target::Leader => Destination::Leader,
        Target::AnyServer => Destination::AnyServer,
        Target::Server(name) => Destination::Server(name.to_owned()),
        Target::Node(id) => Destination::Node(id),
        Target::Region(name) => Destination::Region(name.to_owned()),
    };
    if hops >= MAX_HOPS {
        return Err(ApiError::internal(format!(
            "the request was forwarded {hops} times without being served, because the servers disagree on its \
             target; try again"
        )));
    }
    deliver(app, forwarder, &destination, request, hops).await
}

enum Destination {
    Leader,
    AnyServer,
    Server(String),
    Node(NodeId),
    Region(String),
}

async fn serve_after_read_index(
    forwarder: &Arc<dyn Forwarder>,
    request: Request<Body>,
) -> Result<DispatchOutcome, ApiError> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        match forwarder.catch_up().await {
            Ok(()) => return Ok(DispatchOutcome::Local(request)),
            Err(reason) if reason.is_retryable() && Instant::now() < deadline => {
                tokio::time::sleep(RETRY_INTERVAL).await
            }
            Err(reason) => return Err(ApiError::internal(reason)),
        }
    }
}

/// Forwards a request to a region that is named only in its body.
pub(crate) async fn to_region(app: &App, region: String, req: ApiRequest, body: Bytes) -> ApiResult {
    let forwarder = app.forwarder.as_ref().ok_or_else(|| ApiError::internal(ForwardError::NoRegion))?;
    let mut request = Request::new(Body::from(body));
    (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (req.method, req.uri, req.headers);
    // The hop count restarts: the request is local to that region, so it cannot loop back.
    match deliver(app, forwarder, &Destination::Region(region), request, 0).await? {
        DispatchOutcome::Forwarded(response) => Ok(response),
        DispatchOutcome::Local(_) => Err(ApiError::internal(ForwardError::NoRegion)),
    }
}

/// Forwards a request to a node that is named only in its body.
pub(crate) async fn to_node(app: &App, id: NodeId, req: ApiRequest, body: Bytes) -> ApiResult {
    let separator = if req.uri.query().is_some() { '&' } else { '?' };
    let uri: Uri = format!("{}{separator}node_id={id}", req.uri).parse().map_err(|_| ApiError::unknown_path())?;
    let mut request = Request::new(Body::from(body));
    (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (req.method, uri, req.headers);
    match forward_unless_local(app, request).await? {
        DispatchOutcome::Forwarded(response) => Ok(response),
        DispatchOutcome::Local(_) => Err(ApiError::not_found(format!("Unknown node {id}"))),
    }
}

/// Resolves the target and sends the request, retrying while nothing has been sent. A read is resent once if the
/// connection breaks; only once, because the request itself may be what crashes the target.
async fn deliver(
    app: &App,
    forwarder: &Arc<dyn Forwarder>,
    destination: &Destination,
    mut request: Request<Body>,
    hops: u8,
) -> Result<DispatchOutcome, ApiError> {
    let caller_upgrade = prepare_for_forwarding(&mut request, hops);
    let mut resend = clone_if_safe(&request).filter(|_| caller_upgrade.is_none());
    let mut deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        let peer = match destination {
            Destination::Leader => forwarder.leader(),
            Destination::AnyServer => forwarder.any_server(),
            Destination::Server(name) => forwarder.server(name),
            Destination::Region(name) => forwarder.region(name),
            Destination::Node(id) => forwarder.node(*id).await,
        };
        let reason = match peer {
            Ok(ForwardTarget::Local) => {
                if let Some(upgrade) = caller_upgrade {
                    request.extensions_mut().insert(upgrade);
                }
                return Ok(DispatchOutcome::Local(request));
            }
            Ok(peer) => match send(app, forwarder, destination, &peer, request).await {
                Ok(SendOutcome::Response(response)) => {
                    return Ok(DispatchOutcome::Forwarded(relay_response(app, response, caller_upgrade)));
                }
                Ok(SendOutcome::Unsent(unsent, reason)) => {
                    request = unsent;
                    reason
                }
                Err(error) => {
                    request = resend.take().ok_or(error)?;
                    // The pooled connections to an exiting agent break at the same moment; wait until they are seen as
                    // closed.
                    tokio::time::sleep(RETRY_INTERVAL).await;
                    deadline = Instant::now() + RETRY_TIMEOUT;
                    continue;
                }
            },
            Err(reason) => reason,
        };
        if !reason.is_retryable() || Instant::now() >= deadline {
            let status = match reason {
                ForwardError::NoNode(_) | ForwardError::UnknownServer(_) => StatusCode::NOT_FOUND,
                _ => StatusCode::INTERNAL_SERVER_ERROR,
            };
            return Err(ApiError::new(status, reason.to_string()));
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Copies a request that is safe to resend.
fn clone_if_safe(request: &Request<Body>) -> Option<Request<Body>> {
    if !request.method().is_safe() || !hyper::body::Body::is_end_stream(request.body()) {
        return None;
    }
    let mut copy = Request::new(Body::empty());
    (*copy.method_mut(), *copy.uri_mut(), *copy.headers_mut()) =
        (request.method().clone(), request.uri().clone(), request.headers().clone());
    Some(copy)
}

/// The outcome of one attempt to send a request.
enum SendOutcome {
    Response(Response<Incoming>),
    /// Nothing was sent, so the request can be retried.
    Unsent(Request<Body>, ForwardError),
}

/// Sends a request to an agent. An error means that it is unknown whether the request arrived.
async fn send(
    app: &App,
    forwarder: &Arc<dyn Forwarder>,
    destination: &Destination,
    peer: &ForwardTarget,
    request: Request<Body>,
) -> Result<SendOutcome, ApiError> {
    let mut leader_changed = std::pin::pin!(wait_until_leader_lost(forwarder, destination, peer));
    let opened = tokio::select! {
        opened = acquire_sender(app, forwarder, peer) => opened,
        reason = &mut leader_changed => Err(reason),
    };
    let mut sender = match opened {
        Ok(sender) => sender,
        Err(reason) => return Ok(SendOutcome::Unsent(request, reason)),
    };
    let sent = tokio::select! {
        sent = sender.try_send_request(request) => sent,
        reason = &mut leader_changed => return Err(unknown_outcome(reason)),
    };
    match sent {
        Ok(response) => {
            app.connection_pool.put(peer, sender);
            Ok(SendOutcome::Response(response))
        }
        Err(mut error) => match error.take_message() {
            Some(unsent) => Ok(SendOutcome::Unsent(unsent, ForwardError::Unreachable(error.error().to_string()))),
            None => Err(unknown_outcome(error.error())),
        },
    }
}

fn unknown_outcome(reason: impl std::fmt::Display) -> ApiError {
    ApiError::internal(format!(
        "the connection to the agent that serves the request was lost, so it is not known whether the request took \
         effect: {reason}"
    ))
}

/// Completes once another server is the leader and the old one does not respond. The connection itself times out much
/// later, because a peer that drops all packets looks like a slow one.
async fn wait_until_leader_lost(
    forwarder: &Arc<dyn Forwarder>,
    destination: &Destination,
    peer: &ForwardTarget,
) -> ForwardError {
    if !matches!(destination, Destination::Leader) {
        return std::future::pending().await;
    }
    loop {
        tokio::time::sleep(LEADER_PROBE_INTERVAL).await;
        let deposed = forwarder.leader().is_ok_and(|leader| leader != *peer);
        if deposed && tokio::time::timeout(2 * LEADER_PROBE_INTERVAL, forwarder.open(peer)).await.is_err() {
            return ForwardError::Unreachable("the server is no longer the leader".to_owned());
        }
    }
}

/// Returns an idle connection to an agent, or opens a new one.
async fn acquire_sender(
    app: &App,
    forwarder: &Arc<dyn Forwarder>,
    peer: &ForwardTarget,
) -> Result<SendRequest<Body>, ForwardError> {
    if let Some(sender) = app.connection_pool.take(peer) {
        return Ok(sender);
    }
    let stream = forwarder.open(peer).await?;
    let unreachable = |error: hyper::Error| ForwardError::Unreachable(error.to_string());
    let options = Options { title_case_headers: true, ..Options::default() };
    let (sender, connection) = nomadd_http1::handshake(stream, options).await.map_err(unreachable)?;
    app.runtime.tasks.spawn(TaskKind::HttpConnection, connection);
    Ok(sender)
}

/// Rewrites a received request for forwarding, and returns the caller's side of an upgrade.
fn prepare_for_forwarding(request: &mut Request<Body>, hops: u8) -> Option<hyper::upgrade::OnUpgrade> {
    let is_upgrade = request.headers().contains_key(header::UPGRADE);
    let caller_upgrade = is_upgrade.then(|| hyper::upgrade::on(&mut *request));
    let headers = request.headers_mut();
    // `Origin` was checked here; the next agent's configuration may not allow it.
    for name in [header::EXPECT, header::TE, header::TRAILER, header::PROXY_AUTHORIZATION, header::ORIGIN] {
        headers.remove(name);
    }
    if !is_upgrade {
        headers.remove(header::CONNECTION);
    }
    if !headers.contains_key(header::HOST) {
        headers.insert(header::HOST, HeaderValue::from_static("nomadd"));
    }
    headers.insert(HOPS_HEADER, HeaderValue::from(u16::from(hops) + 1));
    *request.version_mut() = axum::http::Version::HTTP_11;
    if let Some(path) = request.uri().path_and_query().cloned() {
        *request.uri_mut() = path.into();
    }
    caller_upgrade
}

/// Converts the peer's response. After an upgrade, it proxies bytes in both directions.
fn relay_response(
    app: &App,
    mut response: Response<Incoming>,
    caller_upgrade: Option<hyper::upgrade::OnUpgrade>,
) -> Response<Body> {
    if let (Some(caller_upgrade), StatusCode::SWITCHING_PROTOCOLS) = (caller_upgrade, response.status()) {
        let peer_upgrade = hyper::upgrade::on(&mut response);
        app.runtime.tasks.spawn(TaskKind::Request, async move {
            if let (Ok(caller_upgrade), Ok(peer_upgrade)) = tokio::join!(caller_upgrade, peer_upgrade) {
                let (mut caller_upgrade, mut peer_upgrade) = (TokioIo::new(caller_upgrade), TokioIo::new(peer_upgrade));
                // Either side may close at any time, which also ends the other.
                let _closed = tokio::io::copy_bidirectional(&mut caller_upgrade, &mut peer_upgrade).await;
            }
        });
        return response.map(|_| Body::empty());
    }
    response.headers_mut().remove(header::CONNECTION);
    response.map(Body::new)
}

fn hop_count(headers: &HeaderMap) -> u8 {
    headers.get(HOPS_HEADER).and_then(|value| value.to_str().ok()).and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// The first value of a query parameter, percent-decoded; empty if it is absent or not UTF-8.
fn decoded_parameter(query: &str, name: &str) -> String {
    parameter(query, name).and_then(|value| unescape(value).ok()).unwrap_or_default()
}

/// The first value of a query parameter, not decoded.
fn parameter<'a>(query: &'a str, name: &str) -> Option<&'a str> {
    query
        .split('&')
        .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
        .find_map(|(key, value)| (key == name).then_some(value))
}

/// The node that a request refers to.
fn node_ref(app: &App, path: &str, query: &str) -> NodeRef {
    if route::is_job_action(path) {
        return node_ref_for_allocation(app, parameter(query, "allocID").unwrap_or_default());
    }
    let checks_path =
        || path.strip_prefix("/v1/").filter(|rest| rest.starts_with("allocation/") && rest.ends_with("/checks"));
    let Some(rest) = path.strip_prefix("/v1/client/").or_else(checks_path) else {
        let is_agent_path = path.starts_with("/v1/agent/") || path == "/v1/metrics";
        return if is_agent_path { node_ref_from_query(app, query) } else { NodeRef::NoNode };
    };
    let mut parts = rest.split('/');
    let id = match (parts.next(), parts.next(), parts.next()) {
        (Some("allocation"), Some(id), _) | (Some("fs"), Some(_), Some(id)) => id,
        _ => return node_ref_from_query(app, query),
    };
    node_ref_for_allocation(app, id)
}

fn node_ref_for_allocation(app: &App, id: &str) -> NodeRef {
    let Ok(id) = id.parse::<AllocationId>() else { return NodeRef::UnknownAllocation };
    if app.client.as_ref().is_some_and(|client| client.allocation_status(id).is_ok()) {
        return NodeRef::ThisNode;
    }
    match app.server.as_ref().and_then(|server| server.state().allocation(id).map(|found| found.node_id)) {
        Some(node) => node_ref_for_id(app, node),
        None => NodeRef::UnknownAllocation,
    }
}

fn node_ref_from_query(app: &App, query: &str) -> NodeRef {
    match parameter(query, "node_id").filter(|id| !id.is_empty()).map(str::parse::<NodeId>) {
        None => NodeRef::NoNode,
        Some(Ok(id)) => node_ref_for_id(app, id),
        // The handler rejects a malformed ID.
        Some(Err(_)) => NodeRef::ThisNode,
    }
}

fn node_ref_for_id(app: &App, id: NodeId) -> NodeRef {
    match app.client.as_ref().map(nomadd_client::Client::node_id) {
        Some(local_id) if local_id == id => NodeRef::ThisNode,
        _ => NodeRef::Node(id),
    }
}

#[cfg(test)]
mod tests;
