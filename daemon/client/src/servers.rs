//! The client's server list. One server is used until it fails, then the next.
//!
//! It implements `Connection`, so callers do not see how many servers there are. It refreshes the list from a server,
//! keeps the configured addresses as a fallback, and rebalances periodically to spread nodes over the servers. A
//! reverse tunnel, on which the node serves its HTTP API to a server, goes to the server that requested it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Connection, Dial, Method, Reachability, RpcError, ServerHelloRequest, ServerHelloResponse, Tunnel, TunnelHello,
    UpdateStream,
};
use nomadd_runtime::{Runtime, TaskKind};
use tokio::sync::{mpsc, watch};

/// How often the server list is refreshed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(30);
/// The minimum time between rebalances; jitter adds up to the same again.
const REBALANCE_INTERVAL: Duration = Duration::from_secs(180);
/// The delay before a failed refresh is retried.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout of the `ServerHello` RPC, which returns the cluster's servers.
const HELLO_TIMEOUT: Duration = Duration::from_secs(3);
/// The node switches servers after this many consecutive "no leader" errors.
const MAX_LEADERLESS_CALLS: u32 = 3;
/// The size limit of the list, above that of any real cluster.
const MAX_SERVERS: usize = 64;
/// How many messages of a subscription are buffered.
const CHANNEL_CAPACITY: usize = 16;

/// The server list. Clones share it.
#[derive(Clone, Debug)]
pub struct ServerList(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dial: Arc<dyn Dial>,
    runtime: Runtime,
    region: String,
    state: Mutex<ListState>,
    /// Counts changes of the server in use.
    changes: watch::Sender<u64>,
    /// Whether the server responded to the last refresh.
    responding: watch::Sender<bool>,
    /// Triggers an immediate refresh.
    refresh_now: tokio::sync::Notify,
}

#[derive(Debug, Default)]
struct ListState {
    /// The addresses from the configuration or an operator.
    configured: Vec<String>,
    /// The addresses that the cluster reports. The first is in use.
    known: Vec<String>,
    /// The server of the `NodeControl` subscription, on which it requests reverse tunnels.
    control_server: Option<String>,
    /// Consecutive "no leader" errors of the server in use.
    leaderless_calls: u32,
    /// Whether an operator has set the list. The configured addresses are then unused until the next start.
    set_by_operator: bool,
    /// The server in the same process. It is used exclusively, even if it fails, or not at all.
    local_server: Option<String>,
}

impl ListState {
    fn uses_local_server(&self) -> bool {
        self.local_server.is_some() && self.known.first() == self.local_server.as_ref()
    }
}

impl ServerList {
    /// Starts with the configured `HOST:PORT` addresses, and refreshes them from the cluster.
    pub fn start(configured: Vec<String>, region: &str, dial: Arc<dyn Dial>, runtime: Runtime) -> Self {
        let mut known = configured.clone();
        shuffle(&mut known, &runtime);
        let state = Mutex::new(ListState { configured, known, ..ListState::default() });
        let region = region.to_owned();
        let tasks = runtime.tasks.clone();
        let (changes, responding) = (watch::Sender::new(0), watch::Sender::new(false));
        let inner =
            Inner { dial, runtime, region, state, changes, responding, refresh_now: tokio::sync::Notify::new() };
        let servers = Self(Arc::new(inner));
        tasks.spawn(TaskKind::ClientLoop, servers.clone().refresh_loop());
        servers
    }

    fn lock(&self) -> MutexGuard<'_, ListState> {
        self.0.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The servers, the one in use first.
    pub fn addresses(&self) -> Vec<String> {
        self.lock().known.clone()
    }

    /// Replaces the server list.
    pub fn set(&self, servers: Vec<String>) {
        {
            let mut list = self.lock();
            list.configured.clone_from(&servers);
            list.known = servers;
            list.set_by_operator = true;
        }
        self.notify_changed();
        self.0.refresh_now.notify_one();
    }

    /// Replaces the list with those of `servers` that respond. If none does, it stays unchanged: a mistyped address
    /// would make the node go down and its tasks run twice.
    pub async fn replace_if_responding(&self, servers: Vec<String>) -> Result<(), RpcError> {
        let (mut responding, mut last_error) = (Vec::new(), RpcError::Unreachable);
        for address in servers {
            match self.hello(&address).await {
                Ok(_) => responding.push(address),
                Err(error) => last_error = error,
            }
        }
        if responding.is_empty() {
            return Err(last_error);
        }
        self.set(responding);
        Ok(())
    }

    /// Uses only the server in the same process until other servers are set, and never after that.
    pub fn use_only_local(&self, local: &str) {
        self.lock().local_server = Some(local.to_owned());
        self.set(vec![local.to_owned()]);
    }

    /// Applies reloaded addresses. New ones are tried first, and the others stay in the list.
    pub fn set_configured(&self, servers: Vec<String>) {
        {
            let mut list = self.lock();
            if list.set_by_operator {
                return;
            }
            let mut new: Vec<String> =
                servers.iter().filter(|address| !list.known.contains(address)).cloned().collect();
            list.configured = servers;
            if new.is_empty() {
                return;
            }
            shuffle(&mut new, &self.0.runtime);
            list.known.splice(..0, new);
            list.known.truncate(MAX_SERVERS);
        }
        self.notify_changed();
        self.0.refresh_now.notify_one();
    }

    /// Puts unknown servers that were discovered from other hosts first. The configured ones stay.
    pub fn add_discovered(&self, servers: Vec<String>) {
        {
            let mut list = self.lock();
            let mut new: Vec<String> = servers.into_iter().filter(|server| !list.known.contains(server)).collect();
            if new.is_empty() || list.uses_local_server() {
                return;
            }
            shuffle(&mut new, &self.0.runtime);
            list.known.splice(..0, new);
            list.known.truncate(MAX_SERVERS);
        }
        self.notify_changed();
        self.0.refresh_now.notify_one();
    }

    /// Watches whether the server in use responds.
    pub fn watch_responding(&self) -> watch::Receiver<bool> {
        self.0.responding.subscribe()
    }

    /// The server in use.
    pub fn current(&self) -> Option<String> {
        self.lock().known.first().cloned()
    }

    /// Records that a server failed, and switches to the next.
    pub fn mark_failed(&self, address: &str) {
        {
            let mut list = self.lock();
            list.leaderless_calls = 0;
            if list.uses_local_server() || list.known.first().map(String::as_str) != Some(address) {
                return;
            }
            list.known.rotate_left(1);
            // Add the configured names again, because those servers may have come back with other addresses.
            let missing: Vec<String> =
                list.configured.iter().filter(|server| !list.known.contains(server)).cloned().collect();
            list.known.extend(missing);
        }
        tracing::debug!(%address, "a server failed; switching to the next one");
        self.notify_changed();
        self.0.refresh_now.notify_one();
    }

    fn notify_changed(&self) {
        self.0.changes.send_modify(|count| *count += 1);
    }

    fn connection(&self) -> Result<(String, Arc<dyn Connection>), RpcError> {
        let address = self.current().ok_or(RpcError::Unreachable)?;
        let connection = self.0.dial.dial(&address);
        Ok((address, connection))
    }

    /// Switches servers if the result of a call requires it.
    fn record_result<T>(&self, address: &str, result: &Result<T, RpcError>) {
        match result {
            Ok(_) => self.lock().leaderless_calls = 0,
            Err(RpcError::NoLeader) => {
                let mut list = self.lock();
                list.leaderless_calls += 1;
                if list.leaderless_calls >= MAX_LEADERLESS_CALLS {
                    drop(list);
                    self.mark_failed(address);
                }
            }
            Err(RpcError::Busy | RpcError::Refused(_) | RpcError::Codec(_)) => {}
            Err(error)
                if matches!(
                    error.reachability(),
                    Reachability::Responsive
                        | Reachability::PortClosed
                        | Reachability::Unresponsive
                        | Reachability::Unknown
                ) =>
            {
                self.mark_failed(address);
            }
            Err(_) => {}
        }
    }

    /// Refreshes and rebalances the list until the agent stops.
    async fn refresh_loop(self) {
        let mut rebalance_deadline = self.next_rebalance_at();
        loop {
            let refreshed = self.refresh_list().await;
            // A server without a leader also counts as responding.
            self.0.responding.send_replace(matches!(refreshed, Ok(()) | Err(RpcError::NoLeader)));
            let interval = if refreshed.is_ok() { REFRESH_INTERVAL } else { RETRY_INTERVAL };
            if tokio::time::Instant::now() >= rebalance_deadline {
                rebalance_deadline = self.next_rebalance_at();
                let switched = {
                    let mut list = self.lock();
                    let before = list.known.first().cloned();
                    shuffle(&mut list.known, &self.0.runtime);
                    list.known.first() != before.as_ref()
                };
                if switched {
                    self.notify_changed();
                }
            }
            let interval = interval + self.0.runtime.random.jitter(interval / 4);
            let refresh_requested = self.0.refresh_now.notified();
            tokio::select! {
                () = tokio::time::sleep(interval) => {}
                // Limits the rate of refreshes.
                () = refresh_requested => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
    }

    fn next_rebalance_at(&self) -> tokio::time::Instant {
        tokio::time::Instant::now() + REBALANCE_INTERVAL + self.0.runtime.random.jitter(REBALANCE_INTERVAL)
    }

    /// Sends the `ServerHello` RPC to a server.
    async fn hello(&self, address: &str) -> Result<ServerHelloResponse, RpcError> {
        let connection = self.0.dial.dial(address);
        let request = ServerHelloRequest { region: self.0.region.as_str().into(), ..ServerHelloRequest::default() };
        let response = call(&*connection, Method::ServerHello, &request);
        tokio::time::timeout(HELLO_TIMEOUT, response).await.unwrap_or(Err(RpcError::Unreachable))
    }

    /// Fetches the server list from the server in use.
    async fn refresh_list(&self) -> Result<(), RpcError> {
        let address = self.current().ok_or(RpcError::Unreachable)?;
        let response = self.hello(&address).await;
        self.record_result(&address, &response);
        let response = response.inspect_err(|error| {
            tracing::debug!(%address, %error, "cannot get the server list from a server");
        })?;
        let reported: Vec<String> =
            response.members.iter().map(|member| member.rpc.to_string()).filter(|rpc| !rpc.is_empty()).collect();
        let mut list = self.lock();
        if list.uses_local_server() {
            return Ok(());
        }
        if reported.is_empty() {
            return Err(RpcError::NoLeader);
        }
        let current = list.known.first().cloned();
        // The server in use may be listed under another name; keep it while it responds.
        let mut known: Vec<String> = current.into_iter().collect();
        let is_other = |rpc: &String| !known.contains(rpc) && list.local_server.as_ref() != Some(rpc);
        let mut others: Vec<String> = reported.into_iter().filter(is_other).collect();
        shuffle(&mut others, &self.0.runtime);
        known.extend(others);
        known.truncate(MAX_SERVERS);
        list.known = known;
        Ok(())
    }
}

fn shuffle(addresses: &mut [String], runtime: &Runtime) {
    for index in (1..addresses.len()).rev() {
        addresses.swap(index, (runtime.random.next_u64() % (index as u64 + 1)) as usize);
    }
}

#[async_trait]
impl Connection for ServerList {
    async fn call(&self, method: Method, request: Vec<u8>) -> Result<Vec<u8>, RpcError> {
        let mut attempts_left = self.lock().known.len().clamp(1, 3);
        loop {
            let (address, connection) = self.connection()?;
            let result = connection.call(method, request.clone()).await;
            self.record_result(&address, &result);
            attempts_left -= 1;
            // A call that was not executed can be retried on the next server at once.
            let try_next = matches!(&result, Err(error) if error.reachability() == Reachability::PortClosed || error.reachability() == Reachability::Unresponsive);
            if attempts_left == 0 || !try_next {
                return result;
            }
        }
    }

    /// The subscription ends when the server in use changes, so that the caller subscribes to the new one.
    async fn subscribe(&self, method: Method, request: Vec<u8>) -> Result<UpdateStream, RpcError> {
        let mut changes = self.0.changes.subscribe();
        changes.mark_unchanged();
        let (address, connection) = self.connection()?;
        let opened = connection.subscribe(method, request).await;
        self.record_result(&address, &opened);
        let mut messages = opened?;
        if method == Method::NodeControl {
            self.lock().control_server = Some(address.clone());
        }
        let (sender, receiver) = mpsc::channel(CHANNEL_CAPACITY);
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
            // The server closed the stream or is unreachable.
            servers.mark_failed(&address);
        });
        Ok(UpdateStream::new(receiver))
    }

    async fn tunnel(&self, hello: TunnelHello) -> Result<Tunnel, RpcError> {
        if let TunnelHello::Reverse { .. } = hello {
            let address = self.lock().control_server.clone().ok_or(RpcError::Unreachable)?;
            return self.0.dial.dial(&address).tunnel(hello).await;
        }
        let (address, connection) = self.connection()?;
        let opened = connection.tunnel(hello).await;
        self.record_result(&address, &opened);
        opened
    }
}

#[cfg(test)]
mod tests {
    use nomadd_rpc::ServerAddress;

    use super::*;

    /// Fake servers by address. Those in `down` refuse connections.
    #[derive(Debug, Default)]
    struct FakeCluster {
        down: Mutex<Vec<String>>,
    }
    #[derive(Debug)]
    struct FakeConnection(Arc<FakeCluster>, String);

    #[derive(Debug)]
    struct FakeDial(Arc<FakeCluster>);

    #[async_trait]
    impl Dial for FakeDial {
        fn dial(&self, address: &str) -> Arc<dyn Connection> {
            Arc::new(FakeConnection(Arc::clone(&self.0), address.to_owned()))
        }
    }
    #[async_trait]
    impl Connection for FakeConnection {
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
        async fn subscribe(&self, _: Method, _: Vec<u8>) -> Result<UpdateStream, RpcError> {
            let (sender, receiver) = mpsc::channel(1);
            std::mem::forget(sender);
            Ok(UpdateStream::new(receiver))
        }
        async fn tunnel(&self, _: TunnelHello) -> Result<Tunnel, RpcError> {
            Err(RpcError::Unreachable)
        }
    }

    #[tokio::test(start_paused = true)]
    async fn newly_configured_servers_are_used_and_old_ones_are_kept() {
        let fake = Arc::new(FakeCluster { down: Mutex::new(vec!["old:1".into()]) });
        let servers =
            ServerList::start(vec!["old:1".into()], "global", Arc::new(FakeDial(fake)), Runtime::simulated(7));
        assert!(servers.call(Method::NodeHeartbeat, Vec::new()).await.is_err());
        servers.set_configured(vec!["a:1".into()]);
        assert_eq!(servers.addresses(), ["a:1", "old:1"]);
        assert_eq!(servers.call(Method::NodeHeartbeat, Vec::new()).await.unwrap(), b"a:1");
        servers.watch_responding().wait_for(|responding| *responding).await.unwrap();
        // Setting the same list again changes nothing.
        let known = servers.addresses();
        servers.set_configured(vec!["a:1".into()]);
        assert_eq!(servers.addresses(), known);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_discovers_the_servers_and_fails_over_to_the_next() {
        let fake = Arc::new(FakeCluster::default());
        let servers = ServerList::start(
            vec!["a:1".into()],
            "global",
            Arc::new(FakeDial(Arc::clone(&fake))),
            Runtime::simulated(7),
        );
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
    async fn a_node_keeps_its_servers_when_none_of_the_new_ones_responds() {
        let fake = Arc::new(FakeCluster { down: Mutex::new(vec!["typo:1".into()]) });
        let servers = ServerList::start(vec!["a:1".into()], "global", Arc::new(FakeDial(fake)), Runtime::simulated(7));
        assert!(servers.replace_if_responding(vec!["typo:1".into()]).await.is_err());
        assert!(servers.addresses().contains(&"a:1".to_owned()));
        servers.replace_if_responding(vec!["typo:1".into(), "b:1".into()]).await.unwrap();
        assert_eq!(servers.addresses(), ["b:1"]);
    }

    #[tokio::test(start_paused = true)]
    async fn local_server_is_used_exclusively_or_not_at_all() {
        let fake = Arc::new(FakeCluster::default());
        let dial = Arc::new(FakeDial(Arc::clone(&fake)));
        let servers = ServerList::start(Vec::new(), "global", dial, Runtime::simulated(7));
        servers.use_only_local("a:1");
        let mut updates = servers.subscribe(Method::NodeAllocations, Vec::new()).await.unwrap();
        tokio::time::sleep(2 * REBALANCE_INTERVAL).await;
        fake.down.lock().unwrap().push("a:1".into());
        assert!(servers.call(Method::NodeHeartbeat, Vec::new()).await.is_err());
        assert_eq!(servers.addresses(), ["a:1"]);
        servers.set(vec!["b:1".into()]);
        assert!(updates.next::<ServerHelloResponse>().await.is_none(), "the subscription ends when the server changes");
        assert_eq!(servers.call(Method::NodeHeartbeat, Vec::new()).await.unwrap(), b"b:1");
        fake.down.lock().unwrap().clear();
        tokio::time::sleep(2 * REBALANCE_INTERVAL).await;
        let mut known = servers.addresses();
        known.sort();
        assert_eq!(known, ["b:1", "c:1"]);
        servers.use_only_local("a:1");
        assert_eq!(servers.call(Method::NodeHeartbeat, Vec::new()).await.unwrap(), b"a:1");
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_rebalances_periodically() {
        let dial = Arc::new(FakeDial(Arc::default()));
        let servers = ServerList::start(vec!["a:1".into()], "global", dial, Runtime::simulated(7));
        let mut used = std::collections::BTreeSet::new();
        for _ in 0..30 {
            tokio::time::sleep(2 * REBALANCE_INTERVAL).await;
            used.extend(servers.current());
        }
        assert_eq!(used.len(), 3, "{used:?}");
    }
}
