//! The test harness: a server in a temporary directory, and fake nodes that report allocations without running them.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nomadd_model::{
    AllocDeploymentStatus, AllocationId, ClientStatus, DesiredStatus, DriverInfo, Job, JobRegisterRequest,
    JobRegisterResponse, JobType, Node, NodeId, NodeStatus, Placement, PlacementBatch, Plan, Task, TaskEvent,
    TaskEventKind, TaskGroup, TaskState, TaskStatus, spec,
};
use nomadd_raft::disk::{Faults, FaultyDisk};
use nomadd_raft::{Durability, Raft};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    AllocationUpdate, Connection, InProcessConnection, Method, NodeAllocationUpdateRequest,
    NodeAllocationUpdateResponse, NodeAllocations, NodeAllocationsRequest, NodeHeartbeatRequest, NodeHeartbeatResponse,
    NodeRegisterRequest, NodeRegisterResponse, NodeSecret, encode,
};
use nomadd_runtime::{Runtime, TaskKind};
use nomadd_server::{Caller, Config, RpcService, Server};
use nomadd_state::{Command, JobRegister, PlanResults, State, Table, WatchKey};
use tempfile::TempDir;

/// The timeout for a condition to become true.
const TIMEOUT: Duration = Duration::from_secs(60);

pub struct TestServer {
    pub server: Server,
    pub connection: Arc<dyn Connection>,
    /// The faults injected into the Raft log's disk.
    pub faults: Arc<Faults>,
    raft: Raft,
    runtime: Runtime,
    directory: TempDir,
}

impl TestServer {
    pub async fn start(configure: impl FnOnce(&mut Config)) -> Self {
        Self::open(tempfile::tempdir().unwrap(), configure).await
    }

    pub async fn open(directory: TempDir, configure: impl FnOnce(&mut Config)) -> Self {
        Self::open_on_runtime(Runtime::with_blocking_threads(2), directory, configure).await
    }

    /// A server in virtual time, for tests that start with time paused.
    pub async fn simulated() -> Self {
        let runtime = Runtime::simulated(1);
        runtime.clock.set(nomadd_runtime::Clock::system().now());
        runtime.tasks.spawn(TaskKind::Background, advance_clock(runtime.clock.clone()));
        Self::open_on_runtime(runtime, tempfile::tempdir().unwrap(), |_| ()).await
    }

    async fn open_on_runtime(runtime: Runtime, directory: TempDir, configure: impl FnOnce(&mut Config)) -> Self {
        Self::open_with(runtime, directory, |_| (), configure).await
    }

    /// Opens a server, and adjusts its Raft configuration as well.
    pub async fn open_with(
        runtime: Runtime,
        directory: TempDir,
        configure_raft: impl FnOnce(&mut nomadd_raft::Config),
        configure: impl FnOnce(&mut Config),
    ) -> Self {
        let raft_server = nomadd_raft::Server { name: "server.global".into(), address: "127.0.0.1:4647".into() };
        let mut config =
            nomadd_raft::Config::new(directory.path().join("raft"), raft_server, Durability::NoSync, runtime.clone());
        let faults = Arc::new(Faults::default());
        config.disk = Arc::new(FaultyDisk::new(Arc::clone(&config.disk), Arc::clone(&faults)));
        configure_raft(&mut config);
        let (raft, _) = Raft::open(config).await.unwrap();
        let mut config = Config::new(directory.path().join("server"));
        config.id = raft.id().to_string().into();
        configure(&mut config);
        let server = Server::start(config, raft.clone(), runtime.clone()).unwrap();
        let connection = Arc::new(InProcessConnection::new(Arc::new(RpcService::new(server.clone()))));
        Self { server, connection, faults, raft, runtime, directory }
    }

    /// Stops the server and returns its directory.
    pub async fn stop(self) -> TempDir {
        self.runtime.tasks.cancel();
        self.raft.shutdown().await;
        self.directory
    }

    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// Steps a simulated server's clock back by an hour, and corrects it after `duration`.
    pub async fn set_clock_back_for(&self, duration: Duration) {
        let (clock, hour) = (&self.runtime.clock, 3600);
        // By then each of the server's periodic loops has read the clock.
        tokio::time::sleep(Duration::from_secs(1)).await;
        clock.set(clock.now().plus(nomadd_model::Duration::from_secs(-hour)));
        tokio::time::sleep(duration).await;
        clock.set(clock.now().plus(nomadd_model::Duration::from_secs(hour)));
    }

    /// Waits for a condition on the state.
    pub async fn wait_until<T>(&self, description: &str, condition: impl Fn(&State) -> Option<T>) -> T {
        let watcher = self.server.watch(Table::ALL.map(WatchKey::Table));
        let waiting = async {
            loop {
                if let Some(found) = condition(&self.server.state()) {
                    return found;
                }
                watcher.changed().await;
            }
        };
        match tokio::time::timeout(TIMEOUT, waiting).await {
            Ok(found) => found,
            Err(_) => {
                let state = self.server.state();
                for evaluation in state.evaluations() {
                    eprintln!(
                        "evaluation {} {} {} {:?} {:?}",
                        evaluation.id.short(),
                        evaluation.triggered_by,
                        evaluation.status,
                        evaluation.status_description,
                        evaluation.failed_tg_allocs,
                    );
                }
                for found in state.allocations() {
                    eprintln!(
                        "allocation {} {} {} {} {:?} on {}",
                        found.id.short(),
                        found.name,
                        found.desired_status,
                        found.client_status,
                        found.deployment_status,
                        found.node_id.short()
                    );
                }
                for found in state.deployments() {
                    eprintln!("deployment {found:?}");
                }
                panic!("timed out waiting for: {description}; {:?}", self.server.queue_stats());
            }
        }
    }

    pub async fn register_job(&self, job: spec::Job) -> JobRegisterResponse {
        let request = JobRegisterRequest { job: Some(job), ..JobRegisterRequest::default() };
        nomadd_server::jobs::register(&self.server, &Caller::anonymous(), request).await.unwrap().1
    }

    /// Commits a job without an evaluation. Returns the command that places one allocation of it on a node, and the
    /// allocation's ID.
    pub async fn plan_placement(&self, job: &str, node: NodeId) -> (Command, AllocationId) {
        let tasks = vec![Task { name: "t".into(), ..Task::default() }];
        let group = TaskGroup { name: "g".into(), count: 1, tasks, ..TaskGroup::default() };
        let stored = Job { id: job.into(), namespace: "default".into(), task_groups: vec![group], ..Job::default() };
        let register = JobRegister { job: Arc::new(stored), ..JobRegister::default() };
        self.raft.propose(Command::JobRegister(register)).await.unwrap();
        let id = AllocationId([7; 16]);
        let placements = vec![Placement { id, node_id: node, ..Placement::default() }];
        let plan = Plan {
            namespace: "default".into(),
            job_id: job.into(),
            job_create_index: self.server.state().job("default", job).unwrap().create_index,
            placements: vec![PlacementBatch { task_group: "g".into(), placements, ..PlacementBatch::default() }],
            ..Plan::default()
        };
        (Command::PlanResults(PlanResults { plans: vec![plan], ..PlanResults::default() }), id)
    }
}

/// Advances a manual clock in step with virtual time. Never returns.
async fn advance_clock(clock: nomadd_runtime::Clock) {
    let step = nomadd_model::Duration::from_millis(10);
    loop {
        tokio::time::sleep(step.to_std()).await;
        clock.advance(step);
    }
}

/// A job of one group with one task.
pub fn job(id: &str, configure: impl FnOnce(&mut serde_json::Value)) -> spec::Job {
    let mut job = serde_json::json!({
        "ID": id, "Name": id, "Type": "service", "Datacenters": ["dc1"],
        "TaskGroups": [{
            "Name": "g", "Count": 1,
            "Tasks": [{ "Name": "t", "Driver": "mock_driver", "Resources": { "CPU": 100, "MemoryMB": 100 } }],
        }],
    });
    configure(&mut job);
    serde_json::from_value(job).unwrap()
}

/// How a fake node reports its allocations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AllocationBehaviour {
    /// Reports them as running and healthy, and as complete once their desired status is `stop`.
    Run,
    /// Reports them as failed.
    Fail,
    /// Reports them as complete.
    Complete,
}

pub struct FakeNode {
    pub id: NodeId,
    pub secret: NodeSecret,
    pub connection: Arc<dyn Connection>,
    async_tasks: nomadd_runtime::Tasks,
    behaviour: Arc<Mutex<AllocationBehaviour>>,
}

pub fn node(number: u8) -> Node {
    let mut node = Node {
        id: NodeId::from_random([number; 16]),
        name: format!("node{number}").into(),
        datacenter: "dc1".into(),
        node_pool: "default".into(),
        status: NodeStatus::Ready,
        ..Node::default()
    };
    node.node_resources.cpu.cpu_shares = 4000;
    node.node_resources.memory.memory_mb = 8000;
    node.node_resources.disk.disk_mb = 100_000;
    node.node_resources.min_dynamic_port = 20_000;
    node.node_resources.max_dynamic_port = 32_000;
    node.attributes.insert("kernel.name".into(), "linux".into());
    node.attributes.insert("driver.mock_driver".into(), "1".into());
    node.attributes.insert("nomad.service_discovery".into(), "true".into());
    node.attributes.insert(nomadd_model::FEATURES_ATTRIBUTE.into(), nomadd_model::Feature::advertised().into());
    let driver = DriverInfo { detected: true, healthy: true, ..DriverInfo::default() };
    node.drivers.insert("mock_driver".into(), driver);
    node
}

impl FakeNode {
    pub async fn start(host: &TestServer, number: u8, behaviour: AllocationBehaviour) -> Self {
        let node = node(number);
        let fake = Self {
            id: node.id,
            secret: NodeSecret([number; 16]),
            connection: Arc::clone(&host.connection),
            async_tasks: host.runtime.tasks.child(),
            behaviour: Arc::new(Mutex::new(behaviour)),
        };
        fake.register(node).await;
        fake.async_tasks.spawn(TaskKind::ClientLoop, fake.handle().run());
        fake.async_tasks.spawn(TaskKind::ClientStream, fake.handle().send_heartbeats());
        fake
    }

    fn handle(&self) -> NodeHandle {
        NodeHandle {
            id: self.id,
            secret: self.secret,
            connection: Arc::clone(&self.connection),
            behaviour: Arc::clone(&self.behaviour),
        }
    }

    pub async fn register(&self, node: Node) {
        let request = NodeRegisterRequest { node, secret: self.secret };
        let _: NodeRegisterResponse = call(&*self.connection, Method::NodeRegister, &request).await.unwrap();
    }

    pub fn set_behaviour(&self, behaviour: AllocationBehaviour) {
        *self.behaviour.lock().unwrap() = behaviour;
    }

    /// Stops the node's heartbeats and reports.
    pub fn stop(&self) {
        self.async_tasks.cancel();
    }

    /// Sends one heartbeat.
    pub async fn heartbeat(&self) -> NodeHeartbeatResponse {
        self.handle().heartbeat().await.unwrap()
    }

    /// Sends heartbeats for a stopped node until this future is dropped.
    pub async fn send_heartbeats(&self) {
        self.handle().send_heartbeats().await;
    }

    /// Sends allocation updates.
    pub async fn report(&self, updates: Vec<AllocationUpdate>) {
        self.handle().report(updates).await;
    }
}

struct NodeHandle {
    id: NodeId,
    secret: NodeSecret,
    connection: Arc<dyn Connection>,
    behaviour: Arc<Mutex<AllocationBehaviour>>,
}

impl NodeHandle {
    async fn heartbeat(&self) -> Result<NodeHeartbeatResponse, nomadd_rpc::RpcError> {
        let request = NodeHeartbeatRequest { node_id: self.id, secret: self.secret, status: NodeStatus::Ready };
        call(&*self.connection, Method::NodeHeartbeat, &request).await
    }

    async fn send_heartbeats(self) {
        loop {
            let ttl = match self.heartbeat().await {
                Ok(response) => response.heartbeat_ttl.to_std(),
                Err(_) => Duration::from_millis(50),
            };
            tokio::time::sleep((ttl / 3).max(Duration::from_millis(20))).await;
        }
    }

    async fn report(&self, updates: Vec<AllocationUpdate>) {
        let request = NodeAllocationUpdateRequest { node_id: self.id, secret: self.secret, updates, sequence: 0 };
        let _: NodeAllocationUpdateResponse =
            call(&*self.connection, Method::NodeUpdateAllocations, &request).await.unwrap();
    }

    async fn run(self) {
        let request =
            NodeAllocationsRequest { node_id: self.id, secret: self.secret, ..NodeAllocationsRequest::default() };
        let mut stream = self.connection.subscribe(Method::NodeAllocations, encode(&request).unwrap()).await.unwrap();
        let mut stopped = BTreeSet::new();
        while let Some(message) = stream.next::<NodeAllocations>().await {
            let message = message.unwrap();
            let behaviour = *self.behaviour.lock().unwrap();
            let updates: Vec<_> = message
                .changed
                .into_iter()
                .filter(|assigned| !assigned.allocation.client_status.is_terminal())
                .filter_map(|assigned| {
                    let job = assigned.job.unwrap();
                    let allocation = assigned.allocation;
                    if allocation.desired_status != DesiredStatus::Run {
                        return stopped.insert(allocation.id).then(|| killed_update(allocation.id));
                    }
                    // Clients report health for any allocation that may migrate, even without a deployment.
                    let reports_health = allocation.deployment_id.is_some() || job.kind == JobType::Service;
                    let healthy = reports_health.then_some(behaviour == AllocationBehaviour::Run);
                    let status = match behaviour {
                        AllocationBehaviour::Run => ClientStatus::Running,
                        AllocationBehaviour::Fail => ClientStatus::Failed,
                        AllocationBehaviour::Complete => ClientStatus::Complete,
                    };
                    Some(allocation_update(allocation.id, status, healthy))
                })
                .collect();
            if !updates.is_empty() {
                self.report(updates).await;
            }
        }
    }
}

/// The client's update for an allocation whose task has just started or exited.
pub fn allocation_update(id: AllocationId, client_status: ClientStatus, healthy: Option<bool>) -> AllocationUpdate {
    let clock = nomadd_runtime::Clock::system();
    let mut state = TaskState { state: TaskStatus::Running, started_at: clock.now(), ..TaskState::default() };
    if client_status.is_terminal() {
        state.state = TaskStatus::Dead;
        state.finished_at = clock.now();
        state.failed = client_status == ClientStatus::Failed;
    }
    AllocationUpdate {
        id,
        client_status,
        task_states: [("t".into(), state)].into(),
        deployment_status: healthy.map(|healthy| AllocDeploymentStatus {
            healthy: Some(healthy),
            timestamp: clock.now(),
            ..AllocDeploymentStatus::default()
        }),
        time: clock.now(),
        ..AllocationUpdate::default()
    }
}

/// The update for an allocation whose task was killed at the servers' request.
fn killed_update(id: AllocationId) -> AllocationUpdate {
    let mut update = allocation_update(id, ClientStatus::Complete, None);
    for task in update.task_states.values_mut() {
        task.events.push(TaskEvent::new(TaskEventKind::Killed, update.time));
    }
    update
}

/// The non-terminal allocations of a job whose desired status is `run`.
pub fn live_allocations(state: &State, id: &str) -> Vec<Arc<nomadd_model::Allocation>> {
    state
        .allocations_by_job("default", id)
        .filter(|found| found.desired_status == DesiredStatus::Run && !found.client_status.is_terminal())
        .cloned()
        .collect()
}

/// The number of a job's running allocations.
pub fn running_count(state: &State, id: &str) -> usize {
    live_allocations(state, id).iter().filter(|found| found.client_status == ClientStatus::Running).count()
}
