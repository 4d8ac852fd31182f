//! Many simulated nodes in one process. Each registers, sends heartbeats, holds open the streams on which servers push
//! allocations and control requests, and reports allocation status, with the client's real server selection. Its tasks
//! are mocks that start instantly.
//!
//! Not simulated: gossip, processes, and one connection per node (the nodes share a few). The load tests use this
//! through `nomadd-simulated-nodes`.

mod node;
mod push_message;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use nomadd_client::servers::ServerList;
use nomadd_rpc::{Connection, Dial, Network, NetworkConfig, TlsFiles, TrafficClass};
use nomadd_runtime::{Runtime, TaskKind};

/// The settings of the simulated nodes of one process.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The RPC addresses (`HOST:PORT`) of the servers that the nodes start with.
    pub servers: Vec<String>,
    /// How many nodes there are.
    pub nodes: usize,
    /// How many connections they share for each server.
    pub connections: usize,
    /// The number of the first node. The ranges of two such processes must not overlap.
    pub first_node_number: usize,
    /// Certificates, when the servers speak TLS.
    pub tls: Option<TlsFiles>,
}

/// Counters, summed over all nodes.
#[derive(Debug, Default)]
pub struct Counts {
    /// Nodes that are registered.
    pub registered: AtomicU64,
    /// Nodes that have seen all of their allocations at least once.
    pub subscribed: AtomicU64,
    /// Allocations that are currently assigned to the nodes.
    pub assigned: AtomicU64,
    /// Allocations whose task runs, as a server has acknowledged.
    pub running: AtomicU64,
    /// Allocations that were stopped.
    pub stopped: AtomicU64,
    /// Status update batches that servers have acknowledged.
    pub update_batches: AtomicU64,
    /// Messages that servers have pushed.
    pub pushed_messages: AtomicU64,
    /// The total size of the pushed messages.
    pub pushed_bytes: AtomicU64,
    /// Calls and streams that failed and were retried.
    pub failures: AtomicU64,
}

impl Counts {
    fn add(counter: &AtomicU64, amount: u64) {
        counter.fetch_add(amount, Ordering::Relaxed);
    }
    /// The counts as one line of JSON.
    pub fn to_json_line(&self) -> String {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        serde_json::json!({
            "registered": load(&self.registered), "subscribed": load(&self.subscribed), "assigned": load(&self.assigned),
            "running": load(&self.running), "stopped": load(&self.stopped), "batches": load(&self.update_batches),
            "messages": load(&self.pushed_messages), "bytes": load(&self.pushed_bytes), "failures": load(&self.failures),
        })
        .to_string()
    }
}

/// Dials through one RPC `Network`, whose connections several nodes share.
#[derive(Debug)]
struct Dialer(Network);

impl Dial for Dialer {
    fn dial(&self, address: &str) -> Arc<dyn Connection> {
        self.0.connection(address, TrafficClass::SmallRpcs)
    }
}

/// Starts the nodes; they live as long as the process.
pub fn start(settings: &Settings, runtime: &Runtime) -> anyhow::Result<Arc<Counts>> {
    let counts = Arc::new(Counts::default());
    let mut dialers: Vec<Arc<Dialer>> = Vec::new();
    for _ in 0..settings.connections.max(1) {
        let config = match &settings.tls {
            Some(files) => NetworkConfig::with_tls("global", files.clone()),
            None => NetworkConfig::plaintext("global"),
        };
        dialers.push(Arc::new(Dialer(Network::new(config, runtime.clone())?)));
    }
    for number in 0..settings.nodes {
        let dial = Arc::clone(&dialers[number % dialers.len()]) as Arc<dyn Dial>;
        let servers = ServerList::start(settings.servers.clone(), "global", dial, runtime.clone());
        let node = node::SimulatedNode::new(
            settings.first_node_number + number,
            Arc::new(servers),
            Arc::clone(&counts),
            runtime.clone(),
        );
        runtime.tasks.spawn(TaskKind::ClientLoop, Arc::clone(&node).heartbeat_loop());
        runtime.tasks.spawn(TaskKind::ClientStream, Arc::clone(&node).watch_allocations());
        runtime.tasks.spawn(TaskKind::ClientStream, Arc::clone(&node).hold_control_stream());
        runtime.tasks.spawn(TaskKind::ClientStream, node.send_updates());
    }
    Ok(counts)
}
