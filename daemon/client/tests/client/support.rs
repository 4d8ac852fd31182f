//! Test support: a fake server, temporary directories, job builders and waiting helpers.
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use nomadd_client::{Client, ClientConfig, StartError, TunnelHandler};
use nomadd_model::{
    AllocatedResources, AllocatedTaskResources, Allocation, AllocationId, Bytes, ClientStatus, DesiredStatus, Job,
    JobType, RestartPolicy, SharedStr, Task, TaskGroup, Time,
};
use nomadd_rpc::{
    AllocationUpdate, AssignedAllocation, InProcessConnection, KnownAllocation, Method, NodeAllocationUpdateRequest,
    NodeAllocationUpdateResponse, NodeAllocations, NodeAllocationsRequest, NodeHeartbeatResponse, NodeRegisterRequest,
    NodeRegisterResponse, Peer, RpcError, Service, Tunnel, TunnelHello, decode, encode,
};
use nomadd_runtime::Runtime;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, watch};

/// A directory that is removed when it is dropped.
pub struct TempDir(PathBuf);

impl TempDir {
    pub fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        let path = std::env::temp_dir().join(format!("nomadd-client-{}-{number}", std::process::id()));
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }
    pub fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if let Ok(allocations) = std::fs::read_dir(self.0.join("alloc")) {
            for entry in allocations.flatten() {
                let id = entry.file_name().to_string_lossy().parse().unwrap_or_default();
                drop(nomadd_client::directory::AllocationDirectory::new(&self.0.join("alloc"), id).destroy());
            }
        }
        drop(std::fs::remove_dir_all(&self.0));
    }
}

/// A fake server that the test controls.
#[derive(Default)]
pub struct FakeServer {
    state: Mutex<FakeServerState>,
    changed: watch::Sender<u64>,
    /// The responses of other nodes ("peers") to requests for an allocation's disk snapshot, in order. The last one
    /// repeats.
    snapshot_responses: watch::Sender<Vec<Vec<u8>>>,
    /// Whether the allocations of other nodes still run.
    peers_running: watch::Sender<bool>,
    /// An allocation that was lost before it started, and its predecessor on the same node.
    lost_peer_allocation: Mutex<Option<[AllocationId; 2]>>,
}

#[derive(Default)]
struct FakeServerState {
    unreachable: bool,
    cluster_created_at: Time,
    allocations: BTreeMap<AllocationId, AssignedAllocation>,
    updates: Vec<AllocationUpdate>,
    subscribers: Vec<mpsc::Sender<Vec<u8>>>,
    /// The allocations omitted for the last subscriber, which already had them.
    omitted: Vec<AllocationId>,
    /// The `NodeControl` subscriptions, on which a server sends requests to the node.
    control_streams: Vec<mpsc::Sender<Vec<u8>>>,
    registration_count: u32,
    /// Whether services are dropped, as while some servers still run release 0.1.
    defers_services: bool,
}

impl FakeServerState {
    fn has_control_stream(&self) -> bool {
        self.control_streams.iter().any(|control| !control.is_closed())
    }
}

impl FakeServer {
    pub fn new() -> Arc<Self> {
        Arc::default()
    }
    fn notify_changed(&self) {
        self.changed.send_modify(|count| *count += 1);
    }
    fn broadcast(state: &mut FakeServerState, message: &NodeAllocations) {
        let bytes = encode(&deduplicate_jobs(message.clone())).unwrap();
        // A subscriber that falls behind is dropped and must resubscribe.
        state.subscribers.retain(|subscriber| subscriber.try_send(bytes.clone()).is_ok());
    }
    /// Assigns (or changes) an allocation.
    pub fn assign(&self, assignment: AssignedAllocation) -> AllocationId {
        let id = assignment.allocation.id;
        self.assign_all(vec![assignment]);
        id
    }
    /// Assigns several at a time.
    pub fn assign_all(&self, changed: Vec<AssignedAllocation>) {
        let mut state = self.state.lock().unwrap();
        for assignment in &changed {
            state.allocations.insert(assignment.allocation.id, assignment.clone());
        }
        Self::broadcast(&mut state, &NodeAllocations { index: 1, changed, ..NodeAllocations::default() });
    }
    /// Sets an allocation's desired status to stop.
    pub fn stop(&self, id: AllocationId) {
        self.change(id, |allocation| allocation.desired_status = DesiredStatus::Stop);
    }
    pub fn change(&self, id: AllocationId, change: impl FnOnce(&mut Allocation)) {
        let mut assignment = self.state.lock().unwrap().allocations[&id].clone();
        change(&mut assignment.allocation);
        self.assign(assignment);
    }
    /// Deletes an allocation.
    pub fn remove(&self, id: AllocationId) {
        let mut state = self.state.lock().unwrap();
        state.allocations.remove(&id);
        Self::broadcast(&mut state, &NodeAllocations { index: 1, removed: vec![id], ..NodeAllocations::default() });
    }
    /// Deletes an allocation without notifying the node, as while it was disconnected.
    pub fn remove_without_notifying(&self, id: AllocationId) {
        self.state.lock().unwrap().allocations.remove(&id);
    }
    /// Sets the responses of other nodes to snapshot requests.
    pub fn set_snapshot_responses(&self, responses: Vec<Vec<u8>>) {
        self.snapshot_responses.send_replace(responses);
    }
    /// Sets whether the allocations of other nodes are still running.
    pub fn set_remote_predecessors_running(&self, running: bool) {
        self.peers_running.send_replace(running);
    }
    /// Reports an allocation of another node as lost before it could replace `predecessor`.
    pub fn set_lost_peer_allocation(&self, lost: AllocationId, predecessor: AllocationId) {
        *self.lost_peer_allocation.lock().unwrap() = Some([lost, predecessor]);
    }
    /// Whether the client is waiting for an allocation of another node.
    pub fn is_awaiting_remote_predecessor(&self) -> bool {
        self.peers_running.receiver_count() > 0
    }
    /// Sets the time at which the cluster was created.
    pub fn set_cluster_created_at(&self, time: Time) {
        self.state.lock().unwrap().cluster_created_at = time;
    }
    /// Whether the node is subscribed to its allocations.
    pub fn is_subscribed(&self) -> bool {
        !self.state.lock().unwrap().subscribers.is_empty()
    }
    /// Sets whether responses report that services cannot be stored.
    pub fn set_defer_services(&self, defers: bool) {
        self.state.lock().unwrap().defers_services = defers;
    }
    /// Sets whether the server responds.
    pub fn set_reachable(&self, reachable: bool) {
        let mut state = self.state.lock().unwrap();
        state.unreachable = !reachable;
        if !reachable {
            state.subscribers.clear();
        }
    }
    /// All updates received for an allocation.
    pub fn updates(&self, id: AllocationId) -> Vec<AllocationUpdate> {
        self.state.lock().unwrap().updates.iter().filter(|update| update.id == id).cloned().collect()
    }
    /// Waits until the last update of an allocation satisfies a condition.
    pub async fn wait_for_update(
        &self,
        id: AllocationId,
        description: &str,
        condition: impl Fn(&AllocationUpdate) -> bool,
    ) -> AllocationUpdate {
        let mut changed = self.changed.subscribe();
        let check = async {
            loop {
                if let Some(update) = self.updates(id).last().filter(|update| condition(update)) {
                    return update.clone();
                }
                changed.changed().await.unwrap();
            }
        };
        match tokio::time::timeout(Duration::from_secs(60), check).await {
            Ok(update) => update,
            Err(_) => panic!("timed out waiting for {description}: {:#?}", self.updates(id).last()),
        }
    }
    pub async fn wait_for_status(&self, id: AllocationId, status: ClientStatus) -> AllocationUpdate {
        self.wait_for_update(id, status.as_str(), |update| update.client_status == status).await
    }
    /// The number of allocations whose last update has this status.
    pub fn count_with_status(&self, status: ClientStatus) -> usize {
        let state = self.state.lock().unwrap();
        let mut last = BTreeMap::new();
        for update in &state.updates {
            last.insert(update.id, update.client_status);
        }
        last.values().filter(|last_status| **last_status == status).count()
    }
    /// Whether the node has a control stream open.
    pub fn has_control_stream(&self) -> bool {
        self.state.lock().unwrap().has_control_stream()
    }
    /// The allocations omitted at the last subscription, because the node already had them.
    pub fn allocations_omitted_as_known(&self) -> Vec<AllocationId> {
        self.state.lock().unwrap().omitted.clone()
    }
    /// How often the node was registered.
    pub fn registration_count(&self) -> u32 {
        self.state.lock().unwrap().registration_count
    }
    pub fn changes(&self) -> watch::Receiver<u64> {
        self.changed.subscribe()
    }
}

#[async_trait]
impl Service for FakeServer {
    async fn call(&self, _: &Peer, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
        let mut state = self.state.lock().unwrap();
        if state.unreachable {
            return Err(RpcError::Unreachable);
        }
        let heartbeat_ttl = nomadd_model::Duration::from_secs(1);
        let response = match method {
            Method::NodeRegister => {
                decode::<NodeRegisterRequest>(request)?;
                // Real servers reject the registration too, when the node appears to have moved to another agent.
                if state.has_control_stream() {
                    return Err(RpcError::Refused("another agent is the node".to_owned()));
                }
                state.registration_count += 1;
                encode(&NodeRegisterResponse { index: 1, heartbeat_ttl, last_sequence: 0 })?
            }
            Method::NodeHeartbeat => encode(&NodeHeartbeatResponse { index: 1, heartbeat_ttl, node_unknown: false })?,
            Method::NodeUpdateAllocations => {
                let request: NodeAllocationUpdateRequest = decode(request)?;
                state.updates.extend(request.updates);
                encode(&NodeAllocationUpdateResponse {
                    index: 1,
                    last_sequence: request.sequence,
                    services_deferred: state.defers_services,
                })?
            }
            other => return Err(RpcError::Refused(format!("{other:?}"))),
        };
        drop(state);
        self.notify_changed();
        Ok(response)
    }

    async fn subscribe(
        &self,
        _: &Peer,
        method: Method,
        request: &[u8],
        updates: mpsc::Sender<Vec<u8>>,
    ) -> Result<(), RpcError> {
        let mut state = self.state.lock().unwrap();
        if state.unreachable {
            return Err(RpcError::Unreachable);
        }
        if method == Method::NodeControl {
            state.control_streams.push(updates);
            return Ok(());
        }
        let NodeAllocationsRequest { known_allocations, .. } = decode(request)?;
        let (unchanged, changed): (Vec<_>, Vec<_>) = state.allocations.values().cloned().partition(|assignment| {
            let allocation = &assignment.allocation;
            known_allocations.contains(&KnownAllocation::new(allocation, allocation.client_status))
        });
        state.omitted = unchanged.iter().map(|assignment| assignment.allocation.id).collect();
        let unchanged = state.omitted.clone();
        let cluster_created_at = state.cluster_created_at;
        let message = NodeAllocations {
            index: 1,
            full: true,
            changed,
            unchanged,
            cluster_created_at,
            ..NodeAllocations::default()
        };
        drop(updates.try_send(encode(&deduplicate_jobs(message))?));
        state.subscribers.push(updates);
        Ok(())
    }

    /// Simulates other agents' API: allocation queries respond once the allocations have stopped, and snapshots once
    /// responses are set.
    async fn tunnel(&self, _: &Peer, _: TunnelHello, mut stream: Tunnel) -> Result<(), RpcError> {
        let (snapshot_responses, mut peers_running, lost) = (
            self.snapshot_responses.clone(),
            self.peers_running.subscribe(),
            *self.lost_peer_allocation.lock().unwrap(),
        );
        tokio::spawn(async move {
            let mut request = Vec::new();
            while !request.ends_with(b"\r\n\r\n") {
                let Ok(byte) = stream.read_u8().await else { return };
                request.push(byte);
            }
            drop(peers_running.wait_for(|running| !running).await);
            let mut response = http_response(br#"{"ClientStatus":"complete"}"#);
            if let Some([lost, predecessor]) = lost
                && request.starts_with(format!("GET /v1/allocation/{lost}?").as_bytes())
            {
                response = http_response(
                    format!(r#"{{"ClientStatus":"lost","PreviousAllocation":"{predecessor}"}}"#).as_bytes(),
                );
            }
            if request.starts_with(b"GET /v1/client/") {
                drop(snapshot_responses.subscribe().wait_for(|responses| !responses.is_empty()).await);
                snapshot_responses.send_modify(|responses| {
                    response = if responses.len() > 1 { responses.remove(0) } else { responses[0].clone() };
                });
            }
            drop(stream.write_all(&response).await);
        });
        Ok(())
    }
}

/// An HTTP response of another agent.
pub fn http_response(body: &[u8]) -> Vec<u8> {
    [format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", body.len()).as_bytes(), body].concat()
}

/// Moves the jobs of a message into its job table, which has each job once.
fn deduplicate_jobs(mut message: NodeAllocations) -> NodeAllocations {
    for job in message.changed.iter_mut().filter_map(|assignment| assignment.job.take()) {
        let encoded = Bytes(encode(&*job).unwrap());
        if !message.jobs.contains(&encoded) {
            message.jobs.push(encoded);
        }
    }
    message
}

/// A client with its own directories, which `TestAgent::crash` leaves for the next one.
pub struct TestAgent {
    pub client: Client,
    runtime: Runtime,
}

impl TestAgent {
    pub async fn start(server: &Arc<FakeServer>, dir: &TempDir) -> Self {
        Self::start_with(server, dir, |_| ()).await
    }
    pub async fn start_with(server: &Arc<FakeServer>, dir: &TempDir, change: impl FnOnce(&mut ClientConfig)) -> Self {
        let mut config = ClientConfig::dev(dir.path());
        config.cgroup_parent = "nomadd-client-tests.slice".to_owned();
        config.executor_binary = executor_binary();
        change(&mut config);
        let runtime = Runtime::with_blocking_threads(2);
        let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
        let client = loop {
            let service: Arc<dyn Service> = Arc::clone(server) as Arc<dyn Service>;
            let result =
                Client::start(config.clone(), Arc::new(InProcessConnection::new(service)), runtime.clone()).await;
            match result {
                // A child that another test has forked shares the previous agent's lock until it execs.
                Err(StartError::Identity(error)) if tokio::time::Instant::now() < deadline => {
                    assert!(error.to_string().contains("in use"), "{error}");
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
                result => break result.unwrap(),
            }
        };
        client.wait_until_registered().await;
        Self { client, runtime }
    }
    /// Opens the control stream.
    pub fn open_control_stream(&self, server: &Arc<FakeServer>) {
        let service: Arc<dyn Service> = Arc::clone(server) as Arc<dyn Service>;
        let serve: TunnelHandler = Arc::new(|_| Box::pin(async {}));
        self.client.serve_control_stream(Arc::new(InProcessConnection::new(service)), serve);
    }
    /// Stops the agent like SIGKILL: nothing more is sent or written.
    pub async fn crash(self) {
        self.runtime.tasks.shutdown().await;
        drop(self.client);
    }
}

/// The binary of the executor, the per-task monitor process, that was built with the tests.
fn executor_binary() -> Option<PathBuf> {
    let test_binary = std::env::current_exe().unwrap();
    let executor_path = test_binary.parent()?.parent()?.join("nomadd-executor");
    assert!(executor_path.is_file(), "build it first: cargo build -p nomadd-executor");
    Some(executor_path)
}

/// A task of raw_exec that runs a shell script.
pub fn script_task(name: &str, script: &str) -> Task {
    let mut task = Task { name: name.into(), driver: "raw_exec".to_owned(), ..Task::default() };
    task.config = json!({"command": "/bin/sh", "args": ["-c", script]}).as_object().unwrap().clone();
    task.kill_timeout = nomadd_model::Duration::from_secs(5);
    task.log_config.max_files = 3;
    task.log_config.max_file_size_mb = 1;
    task
}

/// An allocation of a job with these tasks.
pub fn allocation(kind: JobType, tasks: Vec<Task>) -> AssignedAllocation {
    allocation_with(kind, tasks, |_, _| ())
}

pub fn allocation_with(
    kind: JobType,
    tasks: Vec<Task>,
    change: impl FnOnce(&mut TaskGroup, &mut Allocation),
) -> AssignedAllocation {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let number = NEXT.fetch_add(1, Ordering::Relaxed);
    let mut id = [0; 16];
    id[..4].copy_from_slice(&number.to_be_bytes());
    id[4..8].copy_from_slice(&std::process::id().to_be_bytes());
    let mut resources = AllocatedResources::default();
    for task in &tasks {
        let mut task_resources = AllocatedTaskResources::default();
        (task_resources.cpu.cpu_shares, task_resources.memory.memory_mb) = (100, 64);
        resources.tasks.insert(task.name.clone(), task_resources);
    }
    let restart_policy = RestartPolicy { mode: "fail".to_owned(), ..RestartPolicy::default() };
    let mut group = TaskGroup { name: "g".into(), count: 1, tasks, restart_policy, ..TaskGroup::default() };
    let mut allocation = Allocation {
        id: AllocationId::from_random(id),
        name: SharedStr::from("job.g[0]"),
        namespace: "default".into(),
        job_id: "job".into(),
        job_create_index: u64::from(number),
        task_group: "g".into(),
        allocated_resources: Arc::new(resources),
        ..Allocation::default()
    };
    change(&mut group, &mut allocation);
    let job = Job {
        id: "job".into(),
        name: "job".into(),
        namespace: "default".into(),
        create_index: u64::from(number),
        kind,
        task_groups: vec![group],
        ..Job::default()
    };
    AssignedAllocation { allocation, job: Some(Arc::new(job)) }
}

/// The display messages of a task's events.
pub fn event_messages(update: &AllocationUpdate, task: &str) -> Vec<String> {
    update.task_states[task].events.iter().map(nomadd_model::TaskEvent::display_message).collect()
}

/// Polls until a condition holds.
pub async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = tokio::time::Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(tokio::time::Instant::now() < deadline, "timed out waiting for {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
