//! A fake client for the deterministic cluster simulation. It runs no tasks: it registers, sends heartbeats, receives
//! allocations from a stream, and reports each status once and in order, retrying as long as needed.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nomadd_model::{
    AllocDeploymentStatus, AllocationId, CSIInfo, CSINodeInfo, ClientStatus, DeploymentId, DesiredStatus, DriverInfo,
    Node, NodeId, NodeNetworkAddress, NodeNetworkResource, NodeStatus, TaskState, TaskStatus,
};
use nomadd_raft::Server;
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    AllocationUpdate, KnownAllocation, Method, NodeAllocationUpdateRequest, NodeAllocationUpdateResponse,
    NodeAllocations, NodeAllocationsRequest, NodeHeartbeatRequest, NodeHeartbeatResponse, NodeRegisterRequest,
    NodeRegisterResponse, NodeSecret, RpcError, encode,
};

use super::mutual_exclusion;
use super::net::{Incarnation, Link, Net};
use super::rollout;

/// The memory of every node. The jobs that compete for it request multiples of 100, so the small ones never displace
/// them.
pub const MEMORY_MB: i64 = 1090;
const RPC_TIMEOUT: Duration = Duration::from_secs(3);

/// The sequence number and status of a node's latest report on each allocation.
pub type Reports = BTreeMap<AllocationId, (u64, ClientStatus)>;

/// A node.
#[derive(Clone)]
pub struct FakeNode {
    pub id: NodeId,
    pub address: String,
    secret: NodeSecret,
    net: Arc<Net>,
    inner: Arc<Mutex<Inner>>,
    wake: Arc<tokio::sync::Notify>,
}

#[derive(Default)]
struct Inner {
    /// Every allocation as the servers last sent it.
    known_allocations: BTreeMap<AllocationId, KnownAllocation>,
    deployments: BTreeMap<AllocationId, DeploymentId>,
    latest_reports: Reports,
    report_count: u64,
    queue: VecDeque<AllocationUpdate>,
    /// Whether allocations fail at random.
    fails_allocations: bool,
    batches_sent: u64,
    /// The sequence number of the last attempt to send a batch of reports.
    last_sequence: u64,
}

pub fn node_spec(number: u8) -> Node {
    let mut node = Node {
        id: NodeId::from_random([number + 1; 16]),
        name: format!("n{number}").into(),
        datacenter: "dc1".into(),
        node_pool: "default".into(),
        status: NodeStatus::Ready,
        ..Node::default()
    };
    node.node_resources.cpu.cpu_shares = 4000;
    node.node_resources.memory.memory_mb = MEMORY_MB;
    node.node_resources.disk.disk_mb = 100_000;
    node.node_resources.min_dynamic_port = 20_000;
    node.node_resources.max_dynamic_port = 20_010;
    node.node_resources.node_networks = vec![NodeNetworkResource {
        mode: "host".into(),
        device: "eth0".into(),
        addresses: vec![NodeNetworkAddress {
            address: format!("10.0.0.{}", number + 1),
            alias: "default".into(),
            ..NodeNetworkAddress::default()
        }],
        ..NodeNetworkResource::default()
    }];
    node.attributes.insert("kernel.name".into(), "linux".into());
    node.attributes.insert("driver.mock_driver".into(), "1".into());
    node.attributes.insert("nomad.service_discovery".into(), "true".into());
    node.drivers.insert("mock_driver".into(), DriverInfo { detected: true, healthy: true, ..DriverInfo::default() });
    let node_info = Some(CSINodeInfo { id: node.name.to_string(), ..CSINodeInfo::default() });
    node.csi_node_plugins
        .insert(mutual_exclusion::CSI_PLUGIN_ID.into(), CSIInfo { healthy: true, node_info, ..CSIInfo::default() });
    node
}

impl FakeNode {
    pub fn start(number: u8, net: &Arc<Net>) -> Self {
        let node = Self {
            id: node_spec(number).id,
            address: format!("n{number}"),
            secret: NodeSecret([number + 1; 16]),
            net: Arc::clone(net),
            inner: Arc::default(),
            wake: Arc::default(),
        };
        tokio::spawn(node.clone().send_heartbeats(number));
        tokio::spawn(node.clone().watch_allocations());
        tokio::spawn(node.clone().send_reports());
        node
    }
    /// Sets whether allocations fail at random.
    pub fn set_fails_allocations(&self, failing: bool) {
        self.inner.lock().unwrap().fails_allocations = failing;
    }
    /// The latest report on each allocation, and the number of unacknowledged reports.
    pub fn reports_and_backlog(&self) -> (Reports, usize) {
        let inner = self.inner.lock().unwrap();
        (inner.latest_reports.clone(), inner.queue.len())
    }

    fn pick_server(&self) -> Arc<Link> {
        let servers: Vec<Server> =
            self.net.announced_servers.lock().unwrap().values().map(|(_, server)| server.clone()).collect();
        self.net.link(&self.address, &Incarnation::start(), &self.net.random.pick(&servers).address)
    }
    async fn call_server<Q: serde::Serialize + Sync, A: serde::de::DeserializeOwned>(
        &self,
        server: &Link,
        method: Method,
        request: &Q,
    ) -> Result<A, RpcError> {
        tokio::time::timeout(RPC_TIMEOUT, call(server, method, request)).await.unwrap_or(Err(RpcError::Unreachable))
    }

    async fn send_heartbeats(self, number: u8) {
        let mut registered = false;
        let mut server = self.pick_server();
        loop {
            let response = if registered {
                let request = NodeHeartbeatRequest { node_id: self.id, secret: self.secret, status: NodeStatus::Ready };
                self.call_server::<_, NodeHeartbeatResponse>(&server, Method::NodeHeartbeat, &request)
                    .await
                    .map(|response| registered = !response.node_unknown)
            } else {
                let request = NodeRegisterRequest { node: node_spec(number), secret: self.secret };
                self.call_server::<_, NodeRegisterResponse>(&server, Method::NodeRegister, &request)
                    .await
                    .map(|_| registered = true)
            };
            let interval = match response {
                Ok(()) => Duration::from_millis(700),
                Err(_) => {
                    server = self.pick_server();
                    Duration::from_millis(100)
                }
            };
            tokio::time::sleep(interval).await;
        }
    }

    /// The allocation versions that this node has, which servers need not send again.
    fn known_allocations(&self) -> Vec<KnownAllocation> {
        let inner = self.inner.lock().unwrap();
        let mut known: Vec<_> = inner.known_allocations.values().cloned().collect();
        for allocation in &mut known {
            allocation.client_status =
                inner.latest_reports.get(&allocation.id).map_or(allocation.client_status, |(_, status)| *status);
        }
        known
    }

    async fn watch_allocations(self) {
        loop {
            let (node_id, secret, known_allocations) = (self.id, self.secret, self.known_allocations());
            let request = NodeAllocationsRequest {
                node_id,
                secret,
                deduplicate_jobs: false,
                address: "".into(),
                known_allocations,
            };
            let subscription = tokio::time::timeout(RPC_TIMEOUT, async {
                self.pick_server().subscribe_to(Method::NodeAllocations, encode(&request).unwrap()).await
            });
            let Ok(Ok(mut stream)) = subscription.await else {
                tokio::time::sleep(Duration::from_millis(200)).await;
                continue;
            };
            while let Some(Ok(message)) = stream.next::<NodeAllocations>().await {
                self.apply_allocation_changes(message);
            }
        }
    }

    fn apply_allocation_changes(&self, message: NodeAllocations) {
        for assigned in message.changed {
            let alloc = assigned.allocation;
            let (last_status, joined_deployment) = {
                let mut inner = self.inner.lock().unwrap();
                let previous = inner.deployments.insert(alloc.id, alloc.deployment_id);
                let joined_deployment =
                    alloc.job_id == rollout::JOB_ID && previous.is_some_and(|previous| previous != alloc.deployment_id);
                inner.known_allocations.insert(alloc.id, KnownAllocation::new(&alloc, alloc.client_status));
                (inner.latest_reports.get(&alloc.id).map(|(_, status)| *status), joined_deployment)
            };
            let should_run = alloc.desired_status == DesiredStatus::Run;
            match last_status {
                None if alloc.client_status.is_terminal() => {}
                None if should_run => {
                    self.queue_report(alloc.id, ClientStatus::Pending);
                    let node = self.clone();
                    tokio::spawn(async move {
                        tokio::time::sleep(node.net.random.duration_between_ms(5, 60)).await;
                        node.report_unless_terminal(alloc.id, ClientStatus::Running);
                        let failing = node.inner.lock().unwrap().fails_allocations;
                        if failing && node.net.random.chance_per_thousand(100) {
                            tokio::time::sleep(node.net.random.duration_between_ms(5, 2000)).await;
                            node.report_unless_terminal(alloc.id, ClientStatus::Failed);
                        } else if alloc.job_id.contains('/') {
                            // Only the children of other jobs are batch work.
                            tokio::time::sleep(node.net.random.duration_between_ms(5, 300)).await;
                            node.report_unless_terminal(alloc.id, ClientStatus::Complete);
                        }
                    });
                }
                // An in-place update needs a new health report.
                Some(ClientStatus::Running) if should_run && joined_deployment => {
                    self.queue_report(alloc.id, ClientStatus::Running)
                }
                Some(status) if should_run || status.is_terminal() => {}
                _ => self.queue_report(alloc.id, ClientStatus::Complete),
            }
        }
    }

    fn report_unless_terminal(&self, id: AllocationId, status: ClientStatus) {
        let is_terminal =
            self.inner.lock().unwrap().latest_reports.get(&id).is_some_and(|(_, status)| status.is_terminal());
        if !is_terminal {
            self.queue_report(id, status);
        }
    }

    fn queue_report(&self, id: AllocationId, status: ClientStatus) {
        let mut inner = self.inner.lock().unwrap();
        inner.report_count += 1;
        let number = inner.report_count;
        inner.latest_reports.insert(id, (number, status));
        let is_terminal = status.is_terminal();
        let state = if is_terminal { TaskStatus::Dead } else { TaskStatus::Running };
        let failed = status == ClientStatus::Failed;
        let state = TaskState { state, failed, ..TaskState::default() };
        let deployment_status = (status == ClientStatus::Running)
            .then(|| AllocDeploymentStatus { healthy: Some(true), ..AllocDeploymentStatus::default() });
        inner.queue.push_back(AllocationUpdate {
            id,
            client_status: status,
            client_description: number.to_string().into(),
            task_states: [("t".into(), state)].into(),
            deployment_status,
            ..AllocationUpdate::default()
        });
        self.wake.notify_one();
    }

    /// Sends queued reports one batch at a time, waiting for each batch's acknowledgement.
    async fn send_reports(self) {
        loop {
            let updates: Vec<_> = self.inner.lock().unwrap().queue.iter().take(8).cloned().collect();
            if updates.is_empty() {
                self.wake.notified().await;
                continue;
            }
            let count = updates.len();
            let (node_id, secret, method) = (self.id, self.secret, Method::NodeUpdateAllocations);
            let mut request = NodeAllocationUpdateRequest { node_id, secret, updates, sequence: 0 };
            loop {
                request.sequence = {
                    let mut inner = self.inner.lock().unwrap();
                    inner.last_sequence += 1;
                    inner.last_sequence
                };
                let server = self.pick_server();
                match self.call_server::<_, NodeAllocationUpdateResponse>(&server, method, &request).await {
                    Ok(response) if response.last_sequence <= request.sequence => break,
                    _ => tokio::time::sleep(Duration::from_millis(50)).await,
                }
            }
            let mut inner = self.inner.lock().unwrap();
            inner.queue.drain(..count);
            inner.batches_sent += 1;
        }
    }
}
