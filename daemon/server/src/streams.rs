//! The control streams of the nodes connected to this server, and the tunnels requested over them. Nodes only dial out,
//! so this is how servers reach them.
//!
//! A client in the same process connects like any other.

mod operations;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nomadd_model::NodeId;
use nomadd_rpc::{Link, LinkEnd, NodeOrder, Reachability, RpcError, Tunnel, encode};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

pub(crate) use operations::{OPERATION_TIMEOUT, OperationResult};

/// How long a node may take to open a tunnel.
const TUNNEL_OPEN_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of outstanding tunnel requests.
const MAX_PENDING_TUNNELS: usize = 4096;

/// A node is unresponsive after this long without a keepalive. It sends one every second.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_millis(1900);
/// A node that closed its stream is reported unless it opens another within this time.
const REOPEN_TIMEOUT: Duration = Duration::from_millis(1500);
/// How often an unresponsive node is reported.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a node is reported after its stream has ended.
const LOST_RETENTION: Duration = Duration::from_secs(30);

/// A node that is or was connected to this server and sends no keepalives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SilentNode {
    pub node: NodeId,
    /// The time since its last message.
    pub quiet: Duration,
    /// How its connection ended; `None` while it is still open.
    pub end: Option<LinkEnd>,
}

struct Open {
    number: u64,
    orders: mpsc::Sender<Vec<u8>>,
    link: Link,
    last_reported: Option<Instant>,
}

struct Lost {
    end: LinkEnd,
    last_heard: Instant,
    ended: Instant,
    last_reported: Option<Instant>,
}

/// The control streams of the nodes that are connected to this server.
#[derive(Default)]
pub struct Streams(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    last: u64,
    nodes: BTreeMap<NodeId, Open>,
    /// Nodes whose connection ended and that have not reconnected here.
    lost: BTreeMap<NodeId, Lost>,
    /// Nodes whose HTTP port was reachable from here when they opened their stream.
    reachable: BTreeSet<NodeId>,
    /// The end of this process's last stall. Keepalives missed before that time do not count.
    stalled_until: Option<Instant>,
    pending_tunnels: BTreeMap<[u8; 16], (NodeId, oneshot::Sender<Tunnel>)>,
    operations: BTreeMap<[u8; 16], (NodeId, oneshot::Sender<OperationResult>)>,
}

/// Removes a tunnel request when its caller stops waiting, including by cancellation.
struct PendingTunnel<'a> {
    streams: &'a Streams,
    id: [u8; 16],
}

impl Drop for PendingTunnel<'_> {
    fn drop(&mut self) {
        self.streams.lock().pending_tunnels.remove(&self.id);
    }
}

impl fmt::Debug for Streams {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Streams").field("nodes", &self.lock().nodes.len()).finish_non_exhaustive()
    }
}

impl Streams {
    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a node's stream, replacing an older one. Returns the stream's ID.
    pub(crate) fn open(&self, node: NodeId, orders: mpsc::Sender<Vec<u8>>, link: Link) -> u64 {
        let mut inner = self.lock();
        inner.last += 1;
        let number = inner.last;
        inner.nodes.insert(node, Open { number, orders, link, last_reported: None });
        inner.lost.remove(&node);
        number
    }

    /// Removes a stream that has ended. Returns whether it was the node's newest.
    pub(crate) fn close(&self, node: NodeId, number: u64) -> bool {
        let mut inner = self.lock();
        let newest = inner.nodes.get(&node).is_some_and(|open| open.number == number);
        if newest {
            inner.nodes.remove(&node);
        }
        newest
    }

    /// Records that a node's connection has ended after its stream.
    pub(crate) fn record_disconnect(&self, node: NodeId, end: LinkEnd, quiet: Duration) {
        let mut inner = self.lock();
        if !inner.nodes.contains_key(&node) {
            let ended = Instant::now();
            let last_heard = ended.checked_sub(quiet).unwrap_or(ended);
            inner.lost.insert(node, Lost { end, last_heard, ended, last_reported: None });
        }
    }

    /// Records whether a node's HTTP port is reachable from here. Only then does a failed probe mean anything.
    pub(crate) fn set_reachability(&self, node: NodeId, reach: Reachability) {
        let mut inner = self.lock();
        match reach {
            Reachability::Answers => inner.reachable.insert(node),
            _ => inner.reachable.remove(&node),
        };
    }
    /// Whether a node's HTTP port was reachable from here.
    pub(crate) fn is_reachable(&self, node: NodeId) -> bool {
        self.lock().reachable.contains(&node)
    }

    /// Stops reporting a node.
    pub(crate) fn forget(&self, node: NodeId) {
        self.lock().lost.remove(&node);
    }

    /// Records that this process was stalled and could not receive keepalives.
    pub(crate) fn record_stall(&self) {
        self.lock().stalled_until = Some(Instant::now());
    }

    /// Returns up to `limit` unresponsive nodes that are due to be reported.
    pub(crate) fn take_silent_nodes(&self, limit: usize) -> Vec<SilentNode> {
        let now = Instant::now();
        let mut inner = self.lock();
        let Inner { nodes, lost, stalled_until, .. } = &mut *inner;
        let since_stall = stalled_until.map_or(Duration::MAX, |until| now.duration_since(until));
        let is_report_due = |last_reported: Option<Instant>| {
            last_reported.is_none_or(|last_reported| now.duration_since(last_reported) >= REPORT_INTERVAL)
        };
        lost.retain(|_, lost| now.duration_since(lost.ended) < LOST_RETENTION);
        let open = nodes.iter_mut().filter_map(|(node, open)| {
            let quiet = open.link.quiet();
            let missed = SilentNode { node: *node, quiet, end: open.link.end() };
            (quiet.min(since_stall) >= KEEPALIVE_TIMEOUT && is_report_due(open.last_reported))
                .then_some((missed, &mut open.last_reported))
        });
        let ended = lost.iter_mut().filter_map(|(node, lost)| {
            let may_reopen = lost.end == LinkEnd::Closed && now.duration_since(lost.ended) < REOPEN_TIMEOUT;
            let missed = SilentNode { node: *node, quiet: now.duration_since(lost.last_heard), end: Some(lost.end) };
            (!may_reopen && is_report_due(lost.last_reported)).then_some((missed, &mut lost.last_reported))
        });
        let mut missed: Vec<_> = open.chain(ended).collect();
        // Unreported nodes come first, then those reported longest ago, so that none is starved.
        missed.sort_by_key(|(_, last_reported)| **last_reported);
        missed.truncate(limit);
        let mark_reported = |(missed, last_reported): (SilentNode, &mut Option<Instant>)| {
            *last_reported = Some(now);
            missed
        };
        missed.into_iter().map(mark_reported).collect()
    }

    /// Whether the node is connected here.
    pub fn is_connected(&self, node: NodeId) -> bool {
        self.lock().nodes.contains_key(&node)
    }

    /// The time since the last message from a connected node.
    pub(crate) fn quiet(&self, node: NodeId) -> Option<Duration> {
        self.lock().nodes.get(&node).map(|open| open.link.quiet())
    }
    /// Whether a node is connected here and sends keepalives.
    pub(crate) fn is_live(&self, node: NodeId) -> bool {
        self.quiet(node).is_some_and(|quiet| quiet < KEEPALIVE_TIMEOUT)
    }

    /// The nodes that are connected here and send keepalives.
    pub(crate) fn live_nodes(&self) -> Vec<NodeId> {
        self.lock()
            .nodes
            .iter()
            .filter(|(_, open)| open.link.quiet() < KEEPALIVE_TIMEOUT)
            .map(|(node, _)| *node)
            .collect()
    }

    /// Asks a node to open a tunnel on which it serves its HTTP API. `id` must be unique and secret.
    pub async fn open_tunnel(&self, node: NodeId, id: [u8; 16]) -> Result<Tunnel, RpcError> {
        let order = encode(&NodeOrder::OpenTunnel { id })?;
        let (sender, receiver) = oneshot::channel();
        let orders = {
            let mut inner = self.lock();
            let Some(open) = inner.nodes.get(&node) else { return Err(RpcError::Unreachable) };
            let orders = open.orders.clone();
            if inner.pending_tunnels.len() >= MAX_PENDING_TUNNELS {
                return Err(RpcError::Busy);
            }
            inner.pending_tunnels.insert(id, (node, sender));
            orders
        };
        let _pending = PendingTunnel { streams: self, id };
        let opened = async {
            orders.send(order).await.map_err(|_| RpcError::Unreachable)?;
            receiver.await.map_err(|_| RpcError::Unreachable)
        };
        tokio::time::timeout(TUNNEL_OPEN_TIMEOUT, opened).await.unwrap_or(Err(RpcError::Unreachable))
    }

    /// Accepts a tunnel that a node opened on request.
    pub(crate) fn accept_tunnel(&self, node: NodeId, id: [u8; 16], tunnel: Tunnel) -> Result<(), RpcError> {
        let unknown = || RpcError::Refused("this tunnel was not requested, or the request has timed out".to_owned());
        let mut inner = self.lock();
        if inner.pending_tunnels.get(&id).is_none_or(|(owner, _)| *owner != node) {
            return Err(unknown());
        }
        let (_, waiting) = inner.pending_tunnels.remove(&id).ok_or_else(unknown)?;
        waiting.send(tunnel).map_err(|_| unknown())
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
        let streams = std::sync::Arc::new(Streams::default());
        assert!(matches!(streams.open_tunnel(NODE, [1; 16]).await, Err(RpcError::Unreachable)));
        let (sender, mut orders) = mpsc::channel(4);
        let number = streams.open(NODE, sender, link());
        let ordering = tokio::spawn({
            let streams = std::sync::Arc::clone(&streams);
            async move { streams.open_tunnel(NODE, [1; 16]).await.map(|_| ()) }
        });
        let order: NodeOrder = nomadd_rpc::decode(&orders.recv().await.unwrap()).unwrap();
        assert_eq!(order, NodeOrder::OpenTunnel { id: [1; 16] });
        let tunnel = || Box::new(tokio::io::duplex(16).0) as Tunnel;
        assert!(streams.accept_tunnel(NODE, [2; 16], tunnel()).is_err(), "not requested");
        assert!(streams.accept_tunnel(NodeId([4; 16]), [1; 16], tunnel()).is_err(), "requested from another node");
        streams.accept_tunnel(NODE, [1; 16], tunnel()).unwrap();
        ordering.await.unwrap().unwrap();
        assert!(streams.accept_tunnel(NODE, [1; 16], tunnel()).is_err(), "only once");
        assert!(streams.close(NODE, number) && !streams.is_connected(NODE));
    }

    #[tokio::test]
    async fn a_tunnel_request_is_removed_when_its_caller_is_cancelled() {
        let streams = Streams::default();
        let (sender, _orders) = mpsc::channel(4);
        streams.open(NODE, sender, link());
        tokio::select! {
            biased;
            _ = streams.open_tunnel(NODE, [1; 16]) => panic!("the node does not open it"),
            () = async { assert_eq!(streams.lock().pending_tunnels.len(), 1) } => {}
        }
        assert!(streams.lock().pending_tunnels.is_empty());
    }

    #[test]
    fn the_end_of_an_old_stream_does_not_end_the_new_one() {
        let streams = Streams::default();
        let old = streams.open(NODE, mpsc::channel(1).0, link());
        streams.open(NODE, mpsc::channel(1).0, link());
        assert!(!streams.close(NODE, old));
        assert!(streams.is_connected(NODE));
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_connection_is_reported_and_a_closed_one_if_it_is_not_reopened() {
        let streams = Streams::default();
        let reports = || streams.take_silent_nodes(8).into_iter().map(|missed| missed.end).collect::<Vec<_>>();
        let number = streams.open(NODE, mpsc::channel(1).0, link());
        assert_eq!(reports(), []);
        assert!(streams.is_live(NODE) && streams.close(NODE, number));
        streams.record_disconnect(NODE, LinkEnd::Silent, KEEPALIVE_TIMEOUT);
        assert_eq!(reports(), [Some(LinkEnd::Silent)]);
        assert_eq!(reports(), [], "reports are rate limited");
        tokio::time::advance(REPORT_INTERVAL).await;
        assert_eq!(reports(), [Some(LinkEnd::Silent)]);
        let number = streams.open(NODE, mpsc::channel(1).0, link());
        tokio::time::advance(REPORT_INTERVAL).await;
        assert_eq!(reports(), [], "the node has reconnected");
        streams.close(NODE, number);
        streams.record_disconnect(NODE, LinkEnd::Closed, Duration::ZERO);
        assert_eq!(reports(), []);
        tokio::time::advance(REOPEN_TIMEOUT).await;
        assert_eq!(reports(), [Some(LinkEnd::Closed)]);
        tokio::time::advance(LOST_RETENTION).await;
        assert_eq!(reports(), []);
    }
}
