//! The servers that a node knows: one is used until it fails, then the next; the list follows the cluster.
//!
//! A `Connection` like any other, so nothing above knows how many servers there are. Learns the servers of the cluster by
//! asking one of them, keeps those of the configuration for when all others are gone, and changes to another now and then,
//! so that nodes are spread over servers. Tunnels that a server ordered go to that server.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Connection, Dial, Method, Reach, RpcError, ServerHelloRequest, ServerHelloResponse, Tunnel, TunnelHello, Updates,
};
use nomadd_runtime::{Runtime, TaskKind};
use tokio::sync::{mpsc, watch};

/// How often the cluster's servers are asked for.
const REFRESH: Duration = Duration::from_secs(30);
/// How often a node changes its server, at least; with as much jitter again.
const REBALANCE: Duration = Duration::from_secs(180);
/// The pause before the list is asked for again when nobody answered.
const UNKNOWN: Duration = Duration::from_millis(500);
/// How long a server may take to introduce itself.
const HELLO: Duration = Duration::from_secs(3);
/// A server that knows no leader for so many calls in a row is left.
const LEADERLESS: u32 = 3;
/// More servers than any cluster has.
const MOST: usize = 64;
/// How many pushed messages may wait.
const WAITING: usize = 16;

/// The servers; a clone shares them.
#[derive(Clone, Debug)]
pub struct Servers(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dial: Arc<dyn Dial>,
    runtime: Runtime,
    region: String,
    list: Mutex<List>,
    /// Counts changes of the server in use.
    changes: watch::Sender<u64>,
    /// Whether the server that was asked last for the others answered.
    answering: watch::Sender<bool>,
    /// Asks for the list at once.
    refresh: tokio::sync::Notify,
}

#[derive(Debug, Default)]
struct List {
    /// As the configuration or an operator says.
    configured: Vec<String>,
    /// As the cluster says; the first is in use.
    known: Vec<String>,
    /// Where the control stream is.
    control: Option<String>,
    /// How often in a row the server in use knew no leader.
    leaderless: u32,
    /// Whether an operator has set them: then those of the configuration do not come back before the next start.
    is_set: bool,
    /// The server of the same process: it is used alone, whatever fails there, or not at all.
    home: Option<String>,
}

impl List {
    fn is_at_home(&self) -> bool {
        self.home.is_some() && self.known.first() == self.home.as_ref()
    }
}

impl Servers {
    /// Begins with the servers of the configuration, `HOST:PORT` each, and follows the cluster from then on.
    pub fn start(configured: Vec<String>, region: &str, dial: Arc<dyn Dial>, runtime: Runtime) -> Self {
        let mut known = configured.clone();
        shuffle(&mut known, &runtime);
        let list = Mutex::new(List { configured, known, ..List::default() });
        let region = region.to_owned();
        let tasks = runtime.tasks.clone();
        let (changes, answering) = (watch::Sender::new(0), watch::Sender::new(false));
        let inner = Inner { dial, runtime, region, list, changes, answering, refresh: tokio::sync::Notify::new() };
        let servers = Self(Arc::new(inner));
        tasks.spawn(TaskKind::ClientLoop, servers.clone().follow());
        servers
    }

    fn list(&self) -> MutexGuard<'_, List> {
        self.0.list.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The servers, the one in use first.
    pub fn addresses(&self) -> Vec<String> {
        self.list().known.clone()
    }

    /// Puts other servers in the place of those that are known.
    pub fn set(&self, servers: Vec<String>) {
        {
            let mut list = self.list();
            list.configured.clone_from(&servers);
            list.known = servers;
            list.is_set = true;
        }
        self.changed();
        self.0.refresh.notify_one();
    }

    /// Does the same with those of them that answer. Without any all stays as it was: by a mistake in their addresses servers would lose
    /// the node, and have its tasks run elsewhere, too.
    pub async fn replace(&self, servers: Vec<String>) -> Result<(), RpcError> {
        let (mut answering, mut last) = (Vec::new(), RpcError::Unreachable);
        for address in servers {
            match self.hello(&address).await {
                Ok(_) => answering.push(address),
                Err(error) => last = error,
            }
        }
        if answering.is_empty() {
            return Err(last);
        }
        self.set(answering);
        Ok(())
    }

    /// Uses the server of the same process and no other until others are set, and then never that one.
    pub fn keep_to(&self, home: &str) {
        self.list().home = Some(home.to_owned());
        self.set(vec![home.to_owned()]);
    }

    /// Takes what the configuration names now: servers that are new there are used first, the others stay behind them.
    pub fn configure(&self, servers: Vec<String>) {
        {
            let mut list = self.list();
            if list.is_set {
                return;
            }
            let mut new: Vec<String> = servers.iter().filter(|own| !list.known.contains(own)).cloned().collect();
            list.configured = servers;
            if new.is_empty() {
                return;
            }
            shuffle(&mut new, &self.0.runtime);
            list.known.splice(..0, new);
            list.known.truncate(MOST);
        }
        self.changed();
        self.0.refresh.notify_one();
    }

    /// Puts servers that were learnt from other hosts first, unless they are known. The configured ones stay.
    pub fn suggest(&self, servers: Vec<String>) {
        {
            let mut list = self.list();
            let mut new: Vec<String> = servers.into_iter().filter(|server| !list.known.contains(server)).collect();
            if new.is_empty() || list.is_at_home() {
                return;
            }
            shuffle(&mut new, &self.0.runtime);
            list.known.splice(..0, new);
            list.known.truncate(MOST);
        }
        self.changed();
        self.0.refresh.notify_one();
    }

    /// Whether a server answers.
    pub fn answering(&self) -> watch::Receiver<bool> {
        self.0.answering.subscribe()
    }

    /// The server in use.
    pub fn current(&self) -> Option<String> {
        self.list().known.first().cloned()
    }

    /// Notes that a server failed: the next is used.
    pub fn failed(&self, address: &str) {
        {
            let mut list = self.list();
            list.leaderless = 0;
            if list.is_at_home() || list.known.first().map(String::as_str) != Some(address) {
                return;
            }
            list.known.rotate_left(1);
            // Servers of the configuration may have come back under other addresses.
            let missing: Vec<String> =
                list.configured.iter().filter(|own| !list.known.contains(own)).cloned().collect();
            list.known.extend(missing);
        }
        tracing::debug!(%address, "a server failed; the next is used");
        self.changed();
        self.0.refresh.notify_one();
    }

    fn changed(&self) {
        self.0.changes.send_modify(|count| *count += 1);
    }

    fn connection(&self) -> Result<(String, Arc<dyn Connection>), RpcError> {
        let address = self.current().ok_or(RpcError::Unreachable)?;
        let connection = self.0.dial.dial(&address);
        Ok((address, connection))
    }

    /// Draws conclusions from what a server answered.
    fn judge<T>(&self, address: &str, answer: &Result<T, RpcError>) {
        match answer {
            Ok(_) => self.list().leaderless = 0,
            Err(RpcError::NoLeader) => {
                let mut list = self.list();
                list.leaderless += 1;
                if list.leaderless >= LEADERLESS {
                    drop(list);
                    self.failed(address);
                }
            }
            Err(RpcError::Busy | RpcError::Refused(_) | RpcError::Codec(_)) => {}
            Err(error) if matches!(error.reach(), Reach::Answers | Reach::Refuses | Reach::Silent | Reach::Unknown) => {
                self.failed(address);
            }
            Err(_) => {}
        }
    }

    /// Keeps the list as the cluster is, for ever.
    async fn follow(self) {
        let mut rebalance = self.rebalance_at();
        loop {
            let learned = self.learn().await;
            // One that forms its cluster yet answers, too.
            self.0.answering.send_replace(matches!(learned, Ok(()) | Err(RpcError::NoLeader)));
            let pause = if learned.is_ok() { REFRESH } else { UNKNOWN };
            if tokio::time::Instant::now() >= rebalance {
                rebalance = self.rebalance_at();
                let moved = {
                    let mut list = self.list();
                    let before = list.known.first().cloned();
                    shuffle(&mut list.known, &self.0.runtime);
                    list.known.first() != before.as_ref()
                };
                if moved {
                    self.changed();
                }
            }
            let pause = pause + self.0.runtime.seeds.jitter(pause / 4);
            let asked = self.0.refresh.notified();
            tokio::select! {
                () = tokio::time::sleep(pause) => {}
                // Not more often than it helps.
                () = asked => tokio::time::sleep(UNKNOWN).await,
            }
        }
    }

    fn rebalance_at(&self) -> tokio::time::Instant {
        tokio::time::Instant::now() + REBALANCE + self.0.runtime.seeds.jitter(REBALANCE)
    }

    /// Has a server introduce itself.
    async fn hello(&self, address: &str) -> Result<ServerHelloResponse, RpcError> {
        let connection = self.0.dial.dial(address);
        let request = ServerHelloRequest { region: self.0.region.as_str().into(), ..ServerHelloRequest::default() };
        let asked = call(&*connection, Method::ServerHello, &request);
        tokio::time::timeout(HELLO, asked).await.unwrap_or(Err(RpcError::Unreachable))
    }

    /// Asks the server in use who the others are.
    async fn learn(&self) -> Result<(), RpcError> {
        let address = self.current().ok_or(RpcError::Unreachable)?;
        let answer = self.hello(&address).await;
        self.judge(&address, &answer);
        let answer = answer.inspect_err(|error| {
            tracing::debug!(%address, %error, "a server does not say who the others are");
        })?;
        let told: Vec<String> =
            answer.members.iter().map(|member| member.rpc.to_string()).filter(|rpc| !rpc.is_empty()).collect();
        let mut list = self.list();
        if list.is_at_home() {
            return Ok(());
        }
        if told.is_empty() {
            return Err(RpcError::NoLeader);
        }
        let current = list.known.first().cloned();
        // The one in use may be known by another name; it stays as long as it answers.
        let mut known: Vec<String> = current.into_iter().collect();
        let is_other = |rpc: &String| !known.contains(rpc) && list.home.as_ref() != Some(rpc);
        let mut others: Vec<String> = told.into_iter().filter(is_other).collect();
        shuffle(&mut others, &self.0.runtime);
        known.extend(others);
        known.truncate(MOST);
        list.known = known;
        Ok(())
    }
}

fn shuffle(addresses: &mut [String], runtime: &Runtime) {
    for at in (1..addresses.len()).rev() {
        addresses.swap(at, (runtime.seeds.seed() % (at as u64 + 1)) as usize);
    }
}

#[async_trait]
impl Connection for Servers {
    async fn call(&self, method: Method, request: Vec<u8>) -> Result<Vec<u8>, RpcError> {
        let mut tries = self.list().known.len().clamp(1, 3);
        loop {
            let (address, connection) = self.connection()?;
            let answer = connection.call(method, request.clone()).await;
            self.judge(&address, &answer);
            tries -= 1;
            // What did not happen may be asked of the next at once.
            let next =
                matches!(&answer, Err(error) if error.reach() == Reach::Refuses || error.reach() == Reach::Silent);
            if tries == 0 || !next {
                return answer;
            }
        }
    }

    /// The subscription ends when another server is used, so that whoever holds it subscribes there.
    async fn subscribe(&self, method: Method, request: Vec<u8>) -> Result<Updates, RpcError> {
        let mut changes = self.0.changes.subscribe();
        changes.mark_unchanged();
        let (address, connection) = self.connection()?;
        let opened = connection.subscribe(method, request).await;
        self.judge(&address, &opened);
        let mut messages = opened?;
        if method == Method::NodeControl {
            self.list().control = Some(address.clone());
        }
        let (sender, receiver) = mpsc::channel(WAITING);
        let servers = self.clone();
        self.0.runtime.tasks.spawn(TaskKind::ClientStream, async move {
            loop {
                tokio::select! {
                    message = messages.next_encoded() => match message {
                        Some(message) => {
                            if sender.send(message).await.is_err() {
                                return;
                            }
                        }
                        None => break,
                    },
                    _ = changes.changed() => return,
                    () = sender.closed() => return,
                }
            }
            // The server ended it, or is gone.
            servers.failed(&address);
        });
        Ok(Updates::new(receiver))
    }

    async fn tunnel(&self, hello: TunnelHello) -> Result<Tunnel, RpcError> {
        if let TunnelHello::Reverse { .. } = hello {
            let address = self.list().control.clone().ok_or(RpcError::Unreachable)?;
            return self.0.dial.dial(&address).tunnel(hello).await;
        }
        let (address, connection) = self.connection()?;
        let opened = connection.tunnel(hello).await;
        self.judge(&address, &opened);
        opened
    }
}

#[cfg(test)]
mod tests {
    use nomadd_rpc::ServerAddress;

    use super::*;

    /// Servers by address; those in `down` refuse.
    #[derive(Debug, Default)]
    struct Fake {
        down: Mutex<Vec<String>>,
    }
    #[derive(Debug)]
    struct To(Arc<Fake>, String);

    #[derive(Debug)]
    struct FakeDial(Arc<Fake>);

    #[async_trait]
    impl Dial for FakeDial {
        fn dial(&self, address: &str) -> Arc<dyn Connection> {
            Arc::new(To(Arc::clone(&self.0), address.to_owned()))
        }
    }
    #[async_trait]
    impl Connection for To {
        async fn call(&self, method: Method, _: Vec<u8>) -> Result<Vec<u8>, RpcError> {
            if self.0.down.lock().unwrap().contains(&self.1) {
                return Err(RpcError::ConnectionRefused { address: self.1.clone() });
            }
            let member = |rpc: &str| ServerAddress { rpc: rpc.into(), ..ServerAddress::default() };
            Ok(match method {
                Method::ServerHello => nomadd_rpc::encode(&ServerHelloResponse {
                    members: vec![member("a:1"), member("b:1"), member("c:1")],
                    ..ServerHelloResponse::default()
                })?,
                _ => self.1.clone().into_bytes(),
            })
        }
        async fn subscribe(&self, _: Method, _: Vec<u8>) -> Result<Updates, RpcError> {
            let (sender, receiver) = mpsc::channel(1);
            std::mem::forget(sender);
            Ok(Updates::new(receiver))
        }
        async fn tunnel(&self, _: TunnelHello) -> Result<Tunnel, RpcError> {
            Err(RpcError::Unreachable)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn servers_that_came_under_new_addresses_are_used_once_they_are_named_and_none_is_forgotten() {
        let fake = Arc::new(Fake { down: Mutex::new(vec!["old:1".into()]) });
        let servers = Servers::start(vec!["old:1".into()], "global", Arc::new(FakeDial(fake)), Runtime::simulated(7));
        assert!(servers.call(Method::NodeHeartbeat, Vec::new()).await.is_err());
        servers.configure(vec!["a:1".into()]);
        assert_eq!(servers.addresses(), ["a:1", "old:1"]);
        assert_eq!(servers.call(Method::NodeHeartbeat, Vec::new()).await.unwrap(), b"a:1");
        servers.answering().wait_for(|answers| *answers).await.unwrap();
        // The same again disturbs nobody.
        let known = servers.addresses();
        servers.configure(vec!["a:1".into()]);
        assert_eq!(servers.addresses(), known);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_learns_the_servers_and_goes_on_with_the_next_when_one_is_gone() {
        let fake = Arc::new(Fake::default());
        let servers =
            Servers::start(vec!["a:1".into()], "global", Arc::new(FakeDial(Arc::clone(&fake))), Runtime::simulated(7));
        while servers.addresses().len() < 3 {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert_eq!(servers.call(Method::NodeHeartbeat, Vec::new()).await.unwrap(), b"a:1");
        let mut updates = servers.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
        fake.down.lock().unwrap().push("a:1".into());
        let other = String::from_utf8(servers.call(Method::NodeHeartbeat, Vec::new()).await.unwrap()).unwrap();
        assert!(other == "b:1" || other == "c:1", "{other}");
        let ended = updates.next::<ServerHelloResponse>().await;
        assert!(ended.is_none(), "the subscription with the dead server ends");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_keeps_its_servers_when_none_of_those_that_somebody_names_answers() {
        let fake = Arc::new(Fake { down: Mutex::new(vec!["typo:1".into()]) });
        let servers = Servers::start(vec!["a:1".into()], "global", Arc::new(FakeDial(fake)), Runtime::simulated(7));
        assert!(servers.replace(vec!["typo:1".into()]).await.is_err());
        assert!(servers.addresses().contains(&"a:1".to_owned()));
        servers.replace(vec!["typo:1".into(), "b:1".into()]).await.unwrap();
        assert_eq!(servers.addresses(), ["b:1"]);
    }

    #[tokio::test(start_paused = true)]
    async fn the_server_of_the_same_process_is_used_alone_or_not_at_all() {
        let fake = Arc::new(Fake::default());
        let dial = Arc::new(FakeDial(Arc::clone(&fake)));
        let servers = Servers::start(Vec::new(), "global", dial, Runtime::simulated(7));
        servers.keep_to("a:1");
        let mut updates = servers.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
        tokio::time::sleep(2 * REBALANCE).await;
        fake.down.lock().unwrap().push("a:1".into());
        assert!(servers.call(Method::NodeHeartbeat, Vec::new()).await.is_err());
        assert_eq!(servers.addresses(), ["a:1"]);
        servers.set(vec!["b:1".into()]);
        assert!(updates.next::<ServerHelloResponse>().await.is_none(), "it is opened anew with the other");
        assert_eq!(servers.call(Method::NodeHeartbeat, Vec::new()).await.unwrap(), b"b:1");
        fake.down.lock().unwrap().clear();
        tokio::time::sleep(2 * REBALANCE).await;
        let mut known = servers.addresses();
        known.sort();
        assert_eq!(known, ["b:1", "c:1"]);
        servers.keep_to("a:1");
        assert_eq!(servers.call(Method::NodeHeartbeat, Vec::new()).await.unwrap(), b"a:1");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_goes_over_to_another_server_from_time_to_time() {
        let dial = Arc::new(FakeDial(Arc::default()));
        let servers = Servers::start(vec!["a:1".into()], "global", dial, Runtime::simulated(7));
        let mut used = std::collections::BTreeSet::new();
        for _ in 0..30 {
            tokio::time::sleep(2 * REBALANCE).await;
            used.extend(servers.current());
        }
        assert_eq!(used.len(), 3, "{used:?}");
    }
}
