//! One simulated node for load tests: its registration, its heartbeats, its allocation subscription and control stream,
//! and its mock tasks.

use std::collections::{HashMap, HashSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use nomadd_model::{
    AllocDeploymentStatus, AllocationId, ClientStatus, DesiredStatus, DriverInfo, NodeId, NodeNetworkAddress,
    NodeNetworkResource, NodeStatus, TaskEvent, TaskEventKind, TaskState, TaskStatus, Time,
};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    AllocationUpdate, Connection, KnownAllocation, Method, NodeAllocationUpdateRequest, NodeAllocationUpdateResponse,
    NodeAllocationsRequest, NodeControlRequest, NodeHeartbeatRequest, NodeHeartbeatResponse, NodeRegisterRequest,
    NodeRegisterResponse, NodeSecret, encode,
};
use nomadd_runtime::Runtime;
use tokio::sync::{Notify, watch};

use super::Counts;
use super::push_message::{AllocationSummary, AllocationsPush};

/// The delay before a retry, and the maximum jitter that is added to it.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The maximum number of updates in a batch, as in the client.
const MAX_BATCH_SIZE: usize = 1024;

/// A node.
pub struct SimulatedNode {
    number: usize,
    id: NodeId,
    secret: NodeSecret,
    servers: Arc<dyn Connection>,
    counts: Arc<Counts>,
    runtime: Runtime,
    registration_count: watch::Sender<u64>,
    state: Mutex<NodeState>,
    updates_queued: Notify,
}

#[derive(Default)]
struct NodeState {
    /// The node's allocations, with their client status.
    allocations: HashMap<AllocationId, KnownAllocation>,
    /// Updates that have yet to be sent.
    pending_updates: Vec<AllocationUpdate>,
    has_received_push: bool,
}

impl SimulatedNode {
    /// Creates the node with this number.
    pub fn new(number: usize, servers: Arc<dyn Connection>, counts: Arc<Counts>, runtime: Runtime) -> Arc<Self> {
        let mut id = [0; 16];
        // Spread evenly, as random IDs are.
        id[..8].copy_from_slice(&(number as u64 + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
        id[8..].copy_from_slice(&(number as u64).to_be_bytes());
        Arc::new(Self {
            number,
            id: NodeId(id),
            secret: NodeSecret(runtime.random.id()),
            servers,
            counts,
            runtime,
            registration_count: watch::Sender::new(0),
            state: Mutex::default(),
            updates_queued: Notify::new(),
        })
    }

    fn state(&self) -> MutexGuard<'_, NodeState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn back_off(&self) {
        Counts::add(&self.counts.failures, 1);
        tokio::time::sleep(RETRY_DELAY + self.runtime.random.jitter(RETRY_DELAY)).await;
    }

    /// The node's registration, with capacity for a few hundred small allocations.
    fn registration(&self) -> nomadd_model::Node {
        let mut node = nomadd_model::Node {
            id: self.id,
            name: format!("simulated-{}", self.number).into(),
            datacenter: "dc1".into(),
            node_pool: "default".into(),
            status: NodeStatus::Ready,
            http_addr: format!("127.0.0.1:{}", 20_000 + self.number % 40_000),
            ..nomadd_model::Node::default()
        };
        let attributes = [
            ("kernel.name", "linux"),
            ("cpu.arch", "amd64"),
            ("os.name", "debian"),
            ("driver.raw_exec", "1"),
            ("driver.exec", "1"),
            ("nomad.version", "2.0.5"),
        ];
        node.attributes = attributes.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        node.attributes.insert("unique.hostname".into(), node.name.clone());
        for driver in ["raw_exec", "exec"] {
            let info = DriverInfo { detected: true, healthy: true, ..DriverInfo::default() };
            node.drivers.insert(driver.into(), info);
        }
        let resources = &mut node.node_resources;
        resources.cpu.cpu_shares = 8 * 3_000;
        resources.cpu.total_cpu_cores = 8;
        resources.memory.memory_mb = 8_192;
        resources.disk.disk_mb = 500_000;
        (resources.min_dynamic_port, resources.max_dynamic_port) = (20_000, 32_000);
        let address = NodeNetworkAddress {
            address: "127.0.0.1".into(),
            alias: "default".into(),
            family: "ipv4".into(),
            ..NodeNetworkAddress::default()
        };
        resources.node_networks = vec![NodeNetworkResource {
            device: "lo".into(),
            mode: "host".into(),
            speed: 1000,
            addresses: vec![address],
            ..NodeNetworkResource::default()
        }];
        node
    }

    /// Registers, then sends heartbeats. Registers again if a server does not know the node.
    pub async fn heartbeat_loop(self: Arc<Self>) {
        let request = NodeRegisterRequest { node: self.registration(), secret: self.secret };
        loop {
            let result = call::<_, NodeRegisterResponse>(&*self.servers, Method::NodeRegister, &request).await;
            let mut ttl = match result {
                Ok(response) => response.heartbeat_ttl.to_std(),
                Err(error) => {
                    if !error.is_transient() && self.number == 0 {
                        eprintln!("a server rejected a node: {error}");
                    }
                    self.back_off().await;
                    continue;
                }
            };
            self.registration_count.send_modify(|count| {
                if *count == 0 {
                    Counts::add(&self.counts.registered, 1);
                }
                *count += 1;
            });
            loop {
                let interval = (ttl / 2).max(RETRY_DELAY);
                tokio::time::sleep(interval + self.runtime.random.jitter(interval / 8)).await;
                let request = NodeHeartbeatRequest { node_id: self.id, secret: self.secret, status: NodeStatus::Ready };
                match call::<_, NodeHeartbeatResponse>(&*self.servers, Method::NodeHeartbeat, &request).await {
                    Ok(response) if response.node_unknown => break,
                    Ok(response) => ttl = response.heartbeat_ttl.to_std(),
                    Err(_) => {
                        self.back_off().await;
                        ttl = RETRY_DELAY;
                    }
                }
            }
        }
    }

    async fn wait_until_registered(&self) {
        let mut registered = self.registration_count.subscribe();
        // The sender lives as long as the node.
        let _ignored = registered.wait_for(|count| *count > 0).await;
    }

    /// Receives the allocations that servers push.
    pub async fn watch_allocations(self: Arc<Self>) {
        self.wait_until_registered().await;
        loop {
            let known_allocations = self.state().allocations.values().cloned().collect();
            let (node_id, secret) = (self.id, self.secret);
            let request = NodeAllocationsRequest {
                node_id,
                secret,
                deduplicate_jobs: true,
                address: "".into(),
                known_allocations,
            };
            let Ok(request) = encode(&request) else { return };
            if let Ok(mut updates) = self.servers.subscribe(Method::NodeAllocations, request).await {
                while let Some(bytes) = updates.next_encoded().await {
                    Counts::add(&self.counts.pushed_messages, 1);
                    Counts::add(&self.counts.pushed_bytes, bytes.len() as u64);
                    match nomadd_rpc::decode::<AllocationsPush>(&bytes) {
                        Ok(pushed) => self.apply_push(pushed),
                        Err(error) => {
                            eprintln!("cannot decode a server's message: {error}");
                            break;
                        }
                    }
                }
            }
            self.back_off().await;
        }
    }

    fn apply_push(&self, pushed: AllocationsPush) {
        let mut state = self.state();
        let count_before = state.allocations.len();
        if !std::mem::replace(&mut state.has_received_push, true) {
            Counts::add(&self.counts.subscribed, 1);
        }
        if pushed.full {
            let current_ids: HashSet<_> =
                pushed.changed.iter().map(|assigned| assigned.allocation.id).chain(pushed.unchanged).collect();
            state.allocations.retain(|id, _| current_ids.contains(id));
        }
        for id in &pushed.removed {
            state.allocations.remove(id);
        }
        let now = self.runtime.clock.now();
        for assigned in pushed.changed {
            let allocation = assigned.allocation;
            let should_run = allocation.desired_status == DesiredStatus::Run;
            let client_status = match state.allocations.get(&allocation.id).map(|known| known.client_status) {
                Some(ClientStatus::Running) if !should_run => {
                    state.pending_updates.push(allocation_update(&allocation, ClientStatus::Complete, now));
                    Counts::add(&self.counts.stopped, 1);
                    ClientStatus::Complete
                }
                Some(status) => status,
                None if should_run && !allocation.client_status.is_terminal() => {
                    state.pending_updates.push(allocation_update(&allocation, ClientStatus::Running, now));
                    ClientStatus::Running
                }
                None => allocation.client_status,
            };
            let AllocationSummary { id, alloc_modify_index, desired_status, .. } = allocation;
            state.allocations.insert(id, KnownAllocation { id, alloc_modify_index, desired_status, client_status });
        }
        let count_after = state.allocations.len();
        drop(state);
        self.counts.assigned.fetch_add((count_after as u64).wrapping_sub(count_before as u64), Ordering::Relaxed);
        self.updates_queued.notify_one();
    }

    /// Sends allocation updates to the servers, one batch at a time.
    pub async fn send_updates(self: Arc<Self>) {
        self.wait_until_registered().await;
        loop {
            let changed = self.updates_queued.notified();
            let updates: Vec<_> = {
                let mut state = self.state();
                let batch_size = state.pending_updates.len().min(MAX_BATCH_SIZE);
                state.pending_updates.drain(..batch_size).collect()
            };
            if updates.is_empty() {
                changed.await;
                continue;
            }
            let running = updates.iter().filter(|update| update.client_status == ClientStatus::Running).count();
            // Only one batch is in flight, so updates are neither lost nor reordered.
            let request = NodeAllocationUpdateRequest { node_id: self.id, secret: self.secret, updates, sequence: 0 };
            let method = Method::NodeUpdateAllocations;
            while call::<_, NodeAllocationUpdateResponse>(&*self.servers, method, &request).await.is_err() {
                self.back_off().await;
            }
            Counts::add(&self.counts.update_batches, 1);
            Counts::add(&self.counts.running, running as u64);
        }
    }

    /// Holds the control stream, on which servers send requests to a node. It ignores requests to open a tunnel to the
    /// node's HTTP API, since the node has none.
    pub async fn hold_control_stream(self: Arc<Self>) {
        self.wait_until_registered().await;
        let Ok(request) = encode(&NodeControlRequest { node_id: self.id, secret: self.secret }) else { return };
        loop {
            if let Ok(mut commands) = self.servers.subscribe(Method::NodeControl, request.clone()).await {
                while commands.next_encoded().await.is_some() {}
            }
            self.back_off().await;
        }
    }
}

/// The update for an allocation whose tasks run or were stopped, with the events of a real task.
fn allocation_update(assignment: &AllocationSummary, status: ClientStatus, now: Time) -> AllocationUpdate {
    let is_running = status == ClientStatus::Running;
    let mut kinds = vec![TaskEventKind::Received, TaskEventKind::Setup, TaskEventKind::Started];
    if !is_running {
        kinds.push(TaskEventKind::Killed);
    }
    let state = TaskState {
        events: kinds.into_iter().map(|kind| TaskEvent::new(kind, now)).collect(),
        started_at: now,
        finished_at: if is_running { Time::default() } else { now },
        state: if is_running { TaskStatus::Running } else { TaskStatus::Dead },
        ..TaskState::default()
    };
    let names = assignment.allocated_resources.tasks.keys();
    AllocationUpdate {
        id: assignment.id,
        services: None,
        client_status: status,
        client_description: if is_running { "Tasks are running" } else { "All tasks have completed" }.into(),
        task_states: names.map(|name| (name.clone(), state.clone())).collect(),
        deployment_status: (is_running && assignment.deployment_id.is_some()).then(|| AllocDeploymentStatus {
            healthy: Some(true),
            timestamp: now,
            ..AllocDeploymentStatus::default()
        }),
        network_status: None,
        time: now,
    }
}
