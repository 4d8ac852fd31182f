//! The control streams of the nodes connected to this server, and the tunnels requested over them. Nodes only dial out,
//! so this is how servers reach them. A *control stream* is a long-lived RPC stream that carries requests to a node, a
//! *tunnel* is a raw byte stream, and a `Link` observes the connection that carries a stream.
//!
//! A client in the same process connects like any other.

mod operations;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nomadd_model::NodeId;
use nomadd_rpc::{Link, LinkCloseReason, NodeControlMessage, Reachability, RpcError, Tunnel, encode};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

pub(crate) use operations::{OPERATION_TIMEOUT, OperationResult};

/// How long a node may take to open a tunnel.
const TUNNEL_OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of outstanding tunnel requests.
const MAX_PENDING_TUNNELS: usize = 4096;

/// A node is unresponsive after this long without a keepalive. It sends one every second.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_millis(1900);
/// A node that closed its stream is reported as unresponsive unless it opens another within this time.
const REOPEN_TIMEOUT: Duration = Duration::from_millis(1500);
/// How often an unresponsive node is reported to the leader.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node is reported after its stream has ended.
const ENDED_STREAM_RETENTION: Duration = Duration::from_secs(30);

/// A node that is or was connected to this server and sends no keepalives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct UnresponsiveNode {
    pub node: NodeId,
    /// The time since its last message.
    pub idle_time: Duration,
    /// How its connection ended; `None` while it is still open.
    pub close_reason: Option<LinkCloseReason>,
}

struct OpenStream {
    stream_id: u64,
    requests: mpsc::Sender<Vec<u8>>,
    link: Link,
    last_reported: Option<Instant>,
}

struct EndedStream {
    close_reason: LinkCloseReason,
    last_message_at: Instant,
    ended_at: Instant,
    last_reported: Option<Instant>,
}

/// The control streams of the nodes that are connected to this server.
#[derive(Default)]
pub struct ControlStreams(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    last_stream_id: u64,
    nodes: BTreeMap<NodeId, OpenStream>,
    /// Nodes whose connection ended and that have not reconnected here.
    ended_streams: BTreeMap<NodeId, EndedStream>,
    /// Nodes whose HTTP port was reachable from here when they opened their stream.
    reachable: BTreeSet<NodeId>,
    /// The end of this process's last stall. Keepalives missed before that time do not count.
    stalled_until: Option<Instant>,
    pending_tunnels: BTreeMap<[u8; 16], (NodeId, oneshot::Sender<Tunnel>)>,
    pending_operations: BTreeMap<[u8; 16], (NodeId, oneshot::Sender<OperationResult>)>,
}

/// Removes a tunnel request when its caller stops waiting, including by cancellation.
struct PendingTunnel<'a> {
    streams: &'a ControlStreams,
    id: [u8; 16],
}

impl Drop for PendingTunnel<'_> {
    fn drop(&mut self) {
        self.streams.lock().pending_tunnels.remove(&self.id);
    }
}

impl fmt::Debug for ControlStreams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ControlStreams").field("nodes", &self.lock().nodes.len()).finish_non_exhaustive()
    }
}

impl ControlStreams {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a node's stream, replacing an older one. Returns the stream's ID.
    pub(crate) fn open(&self, node: NodeId, requests: mpsc::Sender<Vec<u8>>, link: Link) -> u64 {
        let mut inner = self.lock();
        inner.last_stream_id += 1;
        let stream_id = inner.last_stream_id;
        inner.nodes.insert(node, OpenStream { stream_id, requests, link, last_reported: None });
        inner.ended_streams.remove(&node);
        stream_id
    }

    /// Removes a stream that has ended. Returns whether it was the node's newest.
    pub(crate) fn close(&self, node: NodeId, stream_id: u64) -> bool {
        let mut inner = self.lock();
        let is_newest = inner.nodes.get(&node).is_some_and(|open| open.stream_id == stream_id);
        if is_newest {
            inner.nodes.remove(&node);
        }
        is_newest
    }

    /// Records that a node's connection has ended after its stream.
    pub(crate) fn record_disconnect(&self, node: NodeId, close_reason: LinkCloseReason, idle_time: Duration) {
        let mut inner = self.lock();
        if !inner.nodes.contains_key(&node) {
            let ended_at = Instant::now();
            let last_message_at = ended_at.checked_sub(idle_time).unwrap_or(ended_at);
            inner
                .ended_streams
                .insert(node, EndedStream { close_reason, last_message_at, ended_at, last_reported: None });
        }
    }

    /// Records whether a node's HTTP port is reachable from here. Only then does a failed probe of that port mean
    /// anything.
    pub(crate) fn set_reachability(&self, node: NodeId, reachability: Reachability) {
        let mut inner = self.lock();
        match reachability {
            Reachability::Responsive => inner.reachable.insert(node),
            _ => inner.reachable.remove(&node),
        };
    }
    /// Whether a node's HTTP port was reachable from here.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.lock().reachable.contains(&node)
    }

    /// Stops reporting a node.
    pub(crate) fn forget(&self, node: NodeId) {
        self.lock().ended_streams.remove(&node);
    }

    /// Records that this process was stalled and could not receive keepalives.
    pub(crate) fn record_stall(&self) {
        self.lock().stalled_until = Some(Instant::now());
    }

    /// Returns up to `limit` unresponsive nodes that are due to be reported.
    pub(crate) fn take_unresponsive_nodes(&self, limit: usize) -> Vec<UnresponsiveNode> {
        let now = Instant::now();
        let mut inner = self.lock();
        let Inner { nodes, ended_streams, stalled_until, .. } = &mut *inner;
        let since_stall = stalled_until.map_or(Duration::MAX, |until| now.duration_since(until));
        let is_report_due = |last_reported: Option<Instant>| {
            last_reported.is_none_or(|last_reported| now.duration_since(last_reported) >= REPORT_INTERVAL)
        };
        ended_streams.retain(|_, stream| now.duration_since(stream.ended_at) < ENDED_STREAM_RETENTION);
        let open = nodes.iter_mut().filter_map(|(node, open)| {
            let idle_time = open.link.idle_time();
            let unresponsive = UnresponsiveNode { node: *node, idle_time, close_reason: open.link.close_reason() };
            (idle_time.min(since_stall) >= KEEPALIVE_TIMEOUT && is_report_due(open.last_reported))
                .then_some((unresponsive, &mut open.last_reported))
        });
        let ended = ended_streams.iter_mut().filter_map(|(node, stream)| {
            let may_reopen =
                stream.close_reason == LinkCloseReason::Closed && now.duration_since(stream.ended_at) < REOPEN_TIMEOUT;
            let unresponsive = UnresponsiveNode {
                node: *node,
                idle_time: now.duration_since(stream.last_message_at),
                close_reason: Some(stream.close_reason),
            };
            (!may_reopen && is_report_due(stream.last_reported)).then_some((unresponsive, &mut stream.last_reported))
        });
        let mut due: Vec<_> = open.chain(ended).collect();
        // Unreported nodes come first, then those reported longest ago, so that none is starved.
        due.sort_by_key(|(_, last_reported)| **last_reported);
        due.truncate(limit);
        let mark_reported = |(unresponsive, last_reported): (UnresponsiveNode, &mut Option<Instant>)| {
            *last_reported = Some(now);
            unresponsive
        };
        due.into_iter().map(mark_reported).collect()
    }

    /// Whether the node is connected here.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.lock().nodes.contains_key(&node)
    }

    /// The time since the last message from a connected node.
    pub(crate) fn idle_time(&self, node: NodeId) -> Option<Duration> {
        self.lock().nodes.get(&node).map(|open| open.link.idle_time())
    }
    /// Whether a node is connected here and sends keepalives.
    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        self.idle_time(node).is_some_and(|idle_time| idle_time < KEEPALIVE_TIMEOUT)
    }

    /// The nodes that are connected here and send keepalives.
    pub(crate) fn live_nodes(&self) -> Vec<NodeId> {
        self.lock()
            .nodes
            .iter()
            .filter(|(_, open)| open.link.idle_time() < KEEPALIVE_TIMEOUT)
            .map(|(node, _)| *node)
            .collect()
    }

    /// Asks a node to open a tunnel on which it serves its HTTP API. `id` must be unique and secret.
    pub async fn open_tunnel(&self, node: NodeId, id: [u8; 16]) -> Result<Tunnel, RpcError> {
        let request = encode(&NodeControlMessage::OpenTunnel { id })?;
        let (sender, receiver) = oneshot::channel();
        let requests = {
            let mut inner = self.lock();
            let Some(open) = inner.nodes.get(&node) else { return Err(RpcError::Unreachable) };
            let requests = open.requests.clone();
            if inner.pending_tunnels.len() >= MAX_PENDING_TUNNELS {
                return Err(RpcError::Busy);
            }
            inner.pending_tunnels.insert(id, (node, sender));
            requests
        };
        let _pending = PendingTunnel { streams: self, id };
        let opened = async {
            requests.send(request).await.map_err(|_| RpcError::Unreachable)?;
            receiver.await.map_err(|_| RpcError::Unreachable)
        };
        tokio::time::timeout(TUNNEL_OPEN_TIMEOUT, opened).await.unwrap_or(Err(RpcError::Unreachable))
    }

    /// Accepts a tunnel that a node opened on request.
    pub(crate) fn accept_tunnel(&self, node: NodeId, id: [u8; 16], tunnel: Tunnel) -> Result<(), RpcError> {
        let not_requested =
            || RpcError::Refused("this tunnel was not requested, or the request has timed out".to_owned());
        let mut inner = self.lock();
        if inner.pending_tunnels.get(&id).is_none_or(|(owner, _)| *owner != node) {
            return Err(not_requested());
        }
        let (_, reply) = inner.pending_tunnels.remove(&id).ok_or_else(not_requested)?;
        reply.send(tunnel).map_err(|_| not_requested())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: NodeId = NodeId([3; 16]);

    fn link() -> Link {
        nomadd_rpc::Peer::in_process().link
    }

    #[tokio::test]
    async fn only_the_requested_node_can_open_a_tunnel() {
        let streams = std::sync::Arc::new(ControlStreams::default());
        assert!(matches!(streams.open_tunnel(NODE, [1; 16]).await, Err(RpcError::Unreachable)));
        let (sender, mut requests) = mpsc::channel(4);
        let stream_id = streams.open(NODE, sender, link());
        let opening = tokio::spawn({
            let streams = std::sync::Arc::clone(&streams);
            async move { streams.open_tunnel(NODE, [1; 16]).await.map(|_| ()) }
        });
        let request: NodeControlMessage = nomadd_rpc::decode(&requests.recv().await.unwrap()).unwrap();
        assert_eq!(request, NodeControlMessage::OpenTunnel { id: [1; 16] });
        let tunnel = || Box::new(tokio::io::duplex(16).0) as Tunnel;
        assert!(streams.accept_tunnel(NODE, [2; 16], tunnel()).is_err(), "not requested");
        assert!(streams.accept_tunnel(NodeId([4; 16]), [1; 16], tunnel()).is_err(), "requested from another node");
        streams.accept_tunnel(NODE, [1; 16], tunnel()).unwrap();
        opening.await.unwrap().unwrap();
        assert!(streams.accept_tunnel(NODE, [1; 16], tunnel()).is_err(), "only once");
        assert!(streams.close(NODE, stream_id) && !streams.is_connected(NODE));
    }

    #[tokio::test]
    async fn a_tunnel_request_is_removed_when_its_caller_is_cancelled() {
        let streams = ControlStreams::default();
        let (sender, _requests) = mpsc::channel(4);
        streams.open(NODE, sender, link());
        tokio::select! {
            biased;
            _ = streams.open_tunnel(NODE, [1; 16]) => panic!("the node does not open it"),
            () = async { assert_eq!(streams.lock().pending_tunnels.len(), 1) } => {}
        }
        assert!(streams.lock().pending_tunnels.is_empty());
    }

    #[test]
    fn closing_an_old_stream_keeps_the_new_one() {
        let streams = ControlStreams::default();
        let old = streams.open(NODE, mpsc::channel(1).0, link());
        streams.open(NODE, mpsc::channel(1).0, link());
        assert!(!streams.close(NODE, old));
        assert!(streams.is_connected(NODE));
    }

    #[tokio::test(start_paused = true)]
    async fn timed_out_connections_are_reported_and_closed_ones_unless_reopened() {
        let streams = ControlStreams::default();
        let reports = || {
            streams
                .take_unresponsive_nodes(8)
                .into_iter()
                .map(|unresponsive| unresponsive.close_reason)
                .collect::<Vec<_>>()
        };
        let stream_id = streams.open(NODE, mpsc::channel(1).0, link());
        assert_eq!(reports(), []);
        assert!(streams.is_live(NODE) && streams.close(NODE, stream_id));
        streams.record_disconnect(NODE, LinkCloseReason::Unresponsive, KEEPALIVE_TIMEOUT);
        assert_eq!(reports(), [Some(LinkCloseReason::Unresponsive)]);
        assert_eq!(reports(), [], "reports are rate limited");
        tokio::time::advance(REPORT_INTERVAL).await;
        assert_eq!(reports(), [Some(LinkCloseReason::Unresponsive)]);
        let stream_id = streams.open(NODE, mpsc::channel(1).0, link());
        tokio::time::advance(REPORT_INTERVAL).await;
        assert_eq!(reports(), [], "the node has reconnected");
        streams.close(NODE, stream_id);
        streams.record_disconnect(NODE, LinkCloseReason::Closed, Duration::ZERO);
        assert_eq!(reports(), []);
        tokio::time::advance(REOPEN_TIMEOUT).await;
        assert_eq!(reports(), [Some(LinkCloseReason::Closed)]);
        tokio::time::advance(ENDED_STREAM_RETENTION).await;
        assert_eq!(reports(), []);
    }
}
