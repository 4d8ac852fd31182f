//! An in-process test cluster, with links that can be cut and servers that can be killed and restarted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nomadd_raft::disk::{Faults, FaultyDisk, RealDisk};
use nomadd_raft::{Bootstrap, Config, Durability, Peers, ProposeError, Raft, Server, ServerId};
use nomadd_rpc::{Connection, Method, RpcError, Tunnel, TunnelHello, UpdateStream};
use nomadd_runtime::Runtime;
use tokio::runtime::RuntimeFlavor;

use crate::support::{TempDirectory, WAIT_TIMEOUT, has_namespace, open_raft, upsert_namespace, wait_until};

/// The simulated network: the listeners by address, and the links that are cut.
#[derive(Debug)]
pub struct Links {
    listeners: Mutex<BTreeMap<String, Raft>>,
    cut: Mutex<BTreeSet<(String, String)>>,
    runtime_handle: tokio::runtime::Handle,
    pub snapshot_bytes: AtomicU64,
    pub consensus_bytes: AtomicU64,
    /// The bandwidth in bytes per second; 0 for unlimited.
    pub bandwidth: AtomicU64,
}

impl Links {
    fn is_cut(&self, from: &str, to: &str) -> bool {
        self.cut.lock().unwrap().contains(&(from.to_owned(), to.to_owned()))
    }
    /// Drops all packets in one direction from now on.
    pub fn cut_one_way(&self, from: &str, to: &str) {
        self.cut.lock().unwrap().insert((from.to_owned(), to.to_owned()));
    }
    pub fn heal(&self) {
        self.cut.lock().unwrap().clear();
    }
    pub fn listen(&self, address: &str, raft: &Raft) {
        self.listeners.lock().unwrap().insert(address.to_owned(), raft.clone());
    }
    pub fn close(&self, address: &str) {
        self.listeners.lock().unwrap().remove(address);
    }
}

#[derive(Debug)]
struct LocalPeers {
    links: Arc<Links>,
    address: String,
}
impl Peers for LocalPeers {
    fn connection(&self, server: &Server, bulk: bool) -> Arc<dyn Connection> {
        Arc::new(Link { links: Arc::clone(&self.links), from: self.address.clone(), to: server.address.clone(), bulk })
    }
}

#[derive(Debug)]
struct Link {
    links: Arc<Links>,
    from: String,
    to: String,
    bulk: bool,
}
impl Link {
    async fn time_out(&self) -> RpcError {
        tokio::time::sleep(Duration::from_secs(2)).await;
        RpcError::Unresponsive { address: self.to.clone() }
    }
}
#[async_trait::async_trait]
impl Connection for Link {
    async fn call(&self, method: Method, request: Vec<u8>) -> Result<Vec<u8>, RpcError> {
        assert_eq!(self.bulk, method == Method::RaftSnapshot, "only snapshots use the separate bulk connection");
        let counter = if self.bulk { &self.links.snapshot_bytes } else { &self.links.consensus_bytes };
        counter.fetch_add(request.len() as u64, Ordering::Relaxed);
        if let Some(millis) = (request.len() as u64 * 1000).checked_div(self.links.bandwidth.load(Ordering::Relaxed)) {
            tokio::time::sleep(Duration::from_millis(millis)).await;
        }
        if self.links.is_cut(&self.from, &self.to) {
            return Err(self.time_out().await);
        }
        let raft = self.links.listeners.lock().unwrap().get(&self.to).cloned();
        let raft = raft.ok_or(RpcError::ConnectionRefused { address: self.to.clone() })?;
        let response = self.links.runtime_handle.spawn(async move { raft.handle_rpc(method, &request).await }).await;
        if self.links.is_cut(&self.to, &self.from) {
            return Err(self.time_out().await);
        }
        response.map_err(|_| RpcError::ConnectionLost {
            address: self.to.clone(),
            reason: "the handler task ended".into(),
        })?
    }
    async fn subscribe(&self, _: Method, _: Vec<u8>) -> Result<UpdateStream, RpcError> {
        Err(RpcError::Busy)
    }
    async fn tunnel(&self, _: TunnelHello) -> Result<Tunnel, RpcError> {
        Err(RpcError::Busy)
    }
}

/// One server of the cluster.
pub struct Node {
    pub directory: Arc<TempDirectory>,
    pub server: Server,
    pub faults: Arc<Faults>,
    pub raft: Option<Raft>,
    /// How often it was started.
    starts: u64,
}
impl Node {
    pub fn raft(&self) -> &Raft {
        self.raft.as_ref().unwrap()
    }
}

/// The servers.
pub struct Cluster {
    pub links: Arc<Links>,
    pub nodes: Vec<Node>,
    pub configure: fn(&mut Config),
    /// The random seed of a deterministic test in virtual time. Every test on a single-threaded runtime is one.
    pub simulation_seed: Option<u64>,
}

impl Cluster {
    /// Starts servers that have not bootstrapped yet.
    pub async fn without_bootstrap(count: usize, configure: fn(&mut Config)) -> Self {
        let runtime_handle = tokio::runtime::Handle::current();
        let simulation_seed = (runtime_handle.runtime_flavor() == RuntimeFlavor::CurrentThread).then_some(0);
        let links = Links {
            listeners: Mutex::default(),
            cut: Mutex::default(),
            runtime_handle,
            snapshot_bytes: AtomicU64::new(0),
            consensus_bytes: AtomicU64::new(0),
            bandwidth: AtomicU64::new(0),
        };
        let mut cluster = Self { links: Arc::new(links), nodes: Vec::new(), configure, simulation_seed };
        for number in 0..count {
            cluster.add(&format!("s{number}")).await;
        }
        cluster
    }
    /// Starts servers and bootstraps them as a cluster.
    pub async fn bootstrap(count: usize, configure: fn(&mut Config)) -> Self {
        let cluster = Self::without_bootstrap(count, configure).await;
        let members = cluster.members();
        // Bootstrap contacts every server, which can time out on a busy host.
        let started = Instant::now();
        while let Err(error) = cluster.nodes[0].raft().bootstrap(members.clone()).await {
            assert!(started.elapsed() < WAIT_TIMEOUT, "{error}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        cluster.leader().await;
        wait_until("every server has the full membership", || {
            cluster.nodes.iter().all(|node| node.raft().configuration().members.len() == count)
        })
        .await;
        cluster
    }
    pub fn members(&self) -> Vec<(ServerId, Server)> {
        self.nodes.iter().map(|node| (node.raft().id(), node.server.clone())).collect()
    }
    /// Adds a server that waits to be joined.
    pub async fn add(&mut self, name: &str) -> usize {
        let server = Server { name: format!("{name}.global"), address: format!("{name}:4647") };
        let (directory, faults) = (Arc::new(TempDirectory::new()), Arc::new(Faults::default()));
        self.nodes.push(Node { directory, server, faults, raft: None, starts: 0 });
        let index = self.nodes.len() - 1;
        self.start(index).await;
        index
    }
    pub fn config(&self, index: usize) -> Config {
        let node = &self.nodes[index];
        let (runtime, durability) = match self.simulation_seed {
            Some(seed) => (Runtime::simulated(seed * 10 + index as u64 + node.starts * 1000), Durability::NoSync),
            None => (Runtime::with_blocking_threads(2), Durability::Sync),
        };
        let mut config = Config::new(node.directory.0.clone(), node.server.clone(), durability, runtime);
        config.limits.min_free_bytes = 0;
        config.bootstrap = Bootstrap::Wait;
        config.disk = Arc::new(FaultyDisk::new(Arc::new(RealDisk { durability }), Arc::clone(&node.faults)));
        config.peers =
            Some(Arc::new(LocalPeers { links: Arc::clone(&self.links), address: node.server.address.clone() }));
        (self.configure)(&mut config);
        config
    }
    /// Opens a server's data directory and registers it in the network.
    pub async fn start(&mut self, index: usize) {
        let (raft, _) = open_raft(self.config(index)).await.unwrap();
        self.links.listen(&self.nodes[index].server.address, &raft);
        self.nodes[index].raft = Some(raft);
        self.nodes[index].starts += 1;
    }
    /// Kills a server without notifying the others.
    pub fn kill(&mut self, index: usize) {
        let address = self.nodes[index].server.address.clone();
        self.links.close(&address);
        for other in 0..self.nodes.len() {
            self.links.cut_one_way(&address, &self.nodes[other].server.address);
        }
        drop(self.nodes[index].raft.take());
    }
    /// Starts a killed server again.
    pub async fn restart(&mut self, index: usize) {
        if self.simulation_seed.is_some() {
            // There is no lock to show when the old instance has released the directory. In virtual time all its tasks
            // are done after this sleep.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        self.start(index).await;
        let address = &self.nodes[index].server.address;
        self.links.cut.lock().unwrap().retain(|(from, _)| from != address);
    }
    /// Shuts a server down gracefully.
    pub async fn stop(&mut self, index: usize) {
        let raft = self.nodes[index].raft.take().unwrap();
        raft.shutdown().await;
        self.links.close(&self.nodes[index].server.address);
    }
    /// Partitions the servers with the indexes in `side` from all others.
    pub fn partition(&self, side: &[usize]) {
        for (index, node) in self.nodes.iter().enumerate() {
            for (other_index, other) in self.nodes.iter().enumerate() {
                if side.contains(&index) != side.contains(&other_index) {
                    self.links.cut_one_way(&node.server.address, &other.server.address);
                }
            }
        }
    }
    pub fn leaders(&self) -> Vec<usize> {
        let is_leader = |node: &Node| node.raft.as_ref().is_some_and(|raft| raft.leadership().borrow().is_leader);
        (0..self.nodes.len()).filter(|index| is_leader(&self.nodes[*index])).collect()
    }
    /// Waits for a leader and returns the one with the highest term.
    pub async fn leader(&self) -> usize {
        self.leader_other_than(None).await
    }
    pub async fn leader_other_than(&self, excluded: Option<usize>) -> usize {
        let mut found = None;
        wait_until("a leader", || {
            let term = |index: &usize| self.nodes[*index].raft().leadership().borrow().term;
            found = self.leaders().into_iter().filter(|index| Some(*index) != excluded).max_by_key(term);
            found.is_some()
        })
        .await;
        found.unwrap()
    }
    /// The leader in virtual time: the only server that has applied an entry of the latest term as leader.
    pub async fn wait_for_stable_leader(&self) -> usize {
        for _ in 0..10_000 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            let term = |index: &usize| self.nodes[*index].raft().leadership().borrow().term;
            let newest = (0..self.nodes.len()).map(|index| term(&index)).max();
            if let [leader] = self.leaders()[..]
                && Some(term(&leader)) == newest
            {
                return leader;
            }
        }
        panic!("no leader was elected");
    }
    /// Creates the namespace `name` through the current leader, retrying until it succeeds, and returns how long that
    /// took.
    pub async fn create_namespace(&self, name: &str) -> Duration {
        let (started, mut timeout) = (Instant::now(), Duration::from_millis(500));
        loop {
            for node in &self.nodes {
                let Some(raft) = &node.raft else { continue };
                if !raft.leadership().borrow().is_leader {
                    continue;
                }
                let result = tokio::time::timeout(timeout, raft.propose(upsert_namespace(name))).await;
                match result {
                    Ok(Ok(_)) => return started.elapsed(),
                    Ok(Err(
                        ProposeError::NotLeader { .. } | ProposeError::Uncertain | ProposeError::Storage { .. },
                    )) => {}
                    // A partitioned leader never responds, and one on a slow machine responds late.
                    Err(_) => timeout = (timeout * 2).min(Duration::from_secs(5)),
                    Ok(Err(other)) => panic!("{other}"),
                }
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "no leader accepted {name}");
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    }
    /// Waits until every running server has the namespace `name`.
    pub async fn wait_applied_everywhere(&self, name: &str) {
        wait_until(&format!("{name} is applied on every server"), || {
            self.nodes.iter().filter_map(|node| node.raft.as_ref()).all(|raft| has_namespace(raft, name))
        })
        .await;
    }
}
