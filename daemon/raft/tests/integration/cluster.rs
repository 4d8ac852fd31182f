//! An in-process test cluster, with links that can be cut and servers that can be killed and restarted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use nomadd_raft::disk::{Faults, FaultyDisk, RealDisk};
use nomadd_raft::{Bootstrap, Config, Durability, Peers, ProposeError, Raft, Server, ServerId};
use nomadd_rpc::{Connection, Method, RpcError, Tunnel, TunnelHello, Updates};
use nomadd_runtime::Runtime;
use tokio::runtime::RuntimeFlavor;

use crate::support::{DEADLINE, TempDirectory, has_namespace, open, upsert, wait_until};

/// The simulated network: the listeners by address, and the links that are cut.
#[derive(Debug)]
pub struct Links {
    listening: Mutex<BTreeMap<String, Raft>>,
    cut: Mutex<BTreeSet<(String, String)>>,
    handle: tokio::runtime::Handle,
    pub bulk: AtomicU64,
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
        self.listening.lock().unwrap().insert(address.to_owned(), raft.clone());
    }
    pub fn close(&self, address: &str) {
        self.listening.lock().unwrap().remove(address);
    }
}

#[derive(Debug)]
struct LocalPeers {
    links: Arc<Links>,
    address: String,
}
impl Peers for LocalPeers {
    fn to(&self, server: &Server, bulk: bool) -> Arc<dyn Connection> {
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
    async fn silence(&self) -> RpcError {
        tokio::time::sleep(Duration::from_secs(2)).await;
        RpcError::Silent { address: self.to.clone() }
    }
}
#[async_trait::async_trait]
impl Connection for Link {
    async fn call(&self, method: Method, request: Vec<u8>) -> Result<Vec<u8>, RpcError> {
        assert_eq!(self.bulk, method == Method::RaftSnapshot, "snapshots and nothing else go over the bulk connection");
        let counter = if self.bulk { &self.links.bulk } else { &self.links.consensus_bytes };
        counter.fetch_add(request.len() as u64, Ordering::Relaxed);
        if let Some(millis) = (request.len() as u64 * 1000).checked_div(self.links.bandwidth.load(Ordering::Relaxed)) {
            tokio::time::sleep(Duration::from_millis(millis)).await;
        }
        if self.links.is_cut(&self.from, &self.to) {
            return Err(self.silence().await);
        }
        let raft = self.links.listening.lock().unwrap().get(&self.to).cloned();
        let raft = raft.ok_or(RpcError::ConnectionRefused { address: self.to.clone() })?;
        let answered = self.links.handle.spawn(async move { raft.answer(method, &request).await }).await;
        if self.links.is_cut(&self.to, &self.from) {
            return Err(self.silence().await);
        }
        answered.map_err(|_| RpcError::Lost { address: self.to.clone(), reason: "the handler task ended".into() })?
    }
    async fn subscribe(&self, _: Method, _: Vec<u8>) -> Result<Updates, RpcError> {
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
    pub change: fn(&mut Config),
    /// The simulation seed. Every single-threaded test is a simulation.
    pub simulated: Option<u64>,
}

impl Cluster {
    /// Starts servers that have not bootstrapped yet.
    pub async fn waiting(count: usize, change: fn(&mut Config)) -> Self {
        let handle = tokio::runtime::Handle::current();
        let simulated = (handle.runtime_flavor() == RuntimeFlavor::CurrentThread).then_some(0);
        let links = Links {
            listening: Mutex::default(),
            cut: Mutex::default(),
            handle,
            bulk: AtomicU64::new(0),
            consensus_bytes: AtomicU64::new(0),
            bandwidth: AtomicU64::new(0),
        };
        let mut cluster = Self { links: Arc::new(links), nodes: Vec::new(), change, simulated };
        for number in 0..count {
            cluster.add(&format!("s{number}")).await;
        }
        cluster
    }
    /// Starts servers and bootstraps them as a cluster.
    pub async fn of(count: usize, change: fn(&mut Config)) -> Self {
        let cluster = Self::waiting(count, change).await;
        let list = cluster.list();
        // Bootstrap contacts every server, which can time out on a busy host.
        let started = Instant::now();
        while let Err(error) = cluster.nodes[0].raft().bootstrap(list.clone()).await {
            assert!(started.elapsed() < DEADLINE, "{error}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        cluster.leader().await;
        wait_until("every server has the full membership", || {
            cluster.nodes.iter().all(|node| node.raft().configuration().members.len() == count)
        })
        .await;
        cluster
    }
    pub fn list(&self) -> Vec<(ServerId, Server)> {
        self.nodes.iter().map(|node| (node.raft().id(), node.server.clone())).collect()
    }
    /// Adds a server that waits to be joined.
    pub async fn add(&mut self, name: &str) -> usize {
        let server = Server { name: format!("{name}.global"), address: format!("{name}:4647") };
        let (directory, faults) = (Arc::new(TempDirectory::new()), Arc::new(Faults::default()));
        self.nodes.push(Node { directory, server, faults, raft: None, starts: 0 });
        let at = self.nodes.len() - 1;
        self.start(at).await;
        at
    }
    pub fn config(&self, at: usize) -> Config {
        let node = &self.nodes[at];
        let (runtime, durability) = match self.simulated {
            Some(seed) => (Runtime::simulated(seed * 10 + at as u64 + node.starts * 1000), Durability::NoSync),
            None => (Runtime::real(2), Durability::Sync),
        };
        let mut config = Config::new(node.directory.0.clone(), node.server.clone(), durability, runtime);
        config.limits.free = 0;
        config.bootstrap = Bootstrap::Wait;
        config.disk = Arc::new(FaultyDisk::new(Arc::new(RealDisk { durability }), Arc::clone(&node.faults)));
        config.peers =
            Some(Arc::new(LocalPeers { links: Arc::clone(&self.links), address: node.server.address.clone() }));
        (self.change)(&mut config);
        config
    }
    /// Opens a server's data directory and registers it in the network.
    pub async fn start(&mut self, at: usize) {
        let (raft, _) = open(self.config(at)).await.unwrap();
        self.links.listen(&self.nodes[at].server.address, &raft);
        self.nodes[at].raft = Some(raft);
        self.nodes[at].starts += 1;
    }
    /// Kills a server without notifying the others.
    pub fn kill(&mut self, at: usize) {
        let address = self.nodes[at].server.address.clone();
        self.links.close(&address);
        for other in 0..self.nodes.len() {
            self.links.cut_one_way(&address, &self.nodes[other].server.address);
        }
        drop(self.nodes[at].raft.take());
    }
    /// Starts a killed server again.
    pub async fn revive(&mut self, at: usize) {
        if self.simulated.is_some() {
            // There is no lock to show when the old instance has released the directory. In virtual time all its tasks
            // are done after this sleep.
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        self.start(at).await;
        let address = &self.nodes[at].server.address;
        self.links.cut.lock().unwrap().retain(|(from, _)| from != address);
    }
    /// Shuts a server down gracefully.
    pub async fn stop(&mut self, at: usize) {
        let raft = self.nodes[at].raft.take().unwrap();
        raft.shutdown().await;
        self.links.close(&self.nodes[at].server.address);
    }
    /// Partitions the two sides from each other.
    pub fn partition(&self, side: &[usize]) {
        for (at, one) in self.nodes.iter().enumerate() {
            for (other_at, other) in self.nodes.iter().enumerate() {
                if side.contains(&at) != side.contains(&other_at) {
                    self.links.cut_one_way(&one.server.address, &other.server.address);
                }
            }
        }
    }
    pub fn leading(&self) -> Vec<usize> {
        let leads = |node: &Node| node.raft.as_ref().is_some_and(|raft| raft.leadership().borrow().leading);
        (0..self.nodes.len()).filter(|at| leads(&self.nodes[*at])).collect()
    }
    /// Waits for a leader and returns the one with the highest term.
    pub async fn leader(&self) -> usize {
        self.leader_other_than(None).await
    }
    pub async fn leader_other_than(&self, excluded: Option<usize>) -> usize {
        let mut found = None;
        wait_until("a leader", || {
            let term = |at: &usize| self.nodes[*at].raft().leadership().borrow().term;
            found = self.leading().into_iter().filter(|at| Some(*at) != excluded).max_by_key(term);
            found.is_some()
        })
        .await;
        found.unwrap()
    }
    /// The leader in virtual time: the only server that has applied an entry of the latest term as leader.
    pub async fn settle(&self) -> usize {
        for _ in 0..10_000 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            let term = |at: &usize| self.nodes[*at].raft().leadership().borrow().term;
            let newest = (0..self.nodes.len()).map(|at| term(&at)).max();
            if let [leader] = self.leading()[..]
                && Some(term(&leader)) == newest
            {
                return leader;
            }
        }
        panic!("no leader was elected");
    }
    /// Retries a write through the current leader until it succeeds, and returns how long that took.
    pub async fn write(&self, name: &str) -> Duration {
        let (started, mut timeout) = (Instant::now(), Duration::from_millis(500));
        loop {
            for node in &self.nodes {
                let Some(raft) = &node.raft else { continue };
                if !raft.leadership().borrow().leading {
                    continue;
                }
                let proposed = tokio::time::timeout(timeout, raft.propose(upsert(name))).await;
                match proposed {
                    Ok(Ok(_)) => return started.elapsed(),
                    Ok(Err(
                        ProposeError::NotLeader { .. } | ProposeError::Uncertain | ProposeError::Storage { .. },
                    )) => {}
                    // A partitioned leader never responds, and one on a slow machine responds late.
                    Err(_) => timeout = (timeout * 2).min(Duration::from_secs(5)),
                    Ok(Err(other)) => panic!("{other}"),
                }
            }
            assert!(started.elapsed() < DEADLINE, "no leader accepted {name}");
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
