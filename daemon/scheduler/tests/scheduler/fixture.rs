//! A simulated cluster for tests and benchmarks: a state, a clock, the steps that a server takes around `process`, and
//! job builders.
//!
//! Included by path; not part of the crate.

use std::sync::Arc;

use nomadd_model::spec::Constraint;
use nomadd_model::{
    AllocDeploymentStatus, Allocation, AllocationId, ClientStatus, DeploymentId, DeploymentStatus,
    DeploymentStatusUpdate, DesiredTransition, DisconnectStrategy, DriverInfo, Duration, Evaluation, EvaluationId,
    EvaluationStatus, Job, JobType, NetworkResource, Node, NodeId, NodeNetworkAddress, NodeNetworkResource, NodeStatus,
    Port, ReschedulePolicy, Resources, SecretId, Task, TaskEvent, TaskEventKind, TaskGroup, TaskState, TaskStatus,
    Time, Trigger, UpdateStrategy,
};
use nomadd_scheduler::{Context, Outcome, Scheduler};
use nomadd_state::{
    AllocationClientUpdate, AllocationClientUpdates, AllocationDesiredTransitions, AllocationTransition, Command,
    DeploymentStatusSet, EvaluationUpsert, JobDeregister, JobRegister, NodeEligibilitySet, NodeRegister, NodeStatusSet,
    PlanResults, Response, State,
};

/// A simulated cluster.
pub struct Fixture {
    pub state: State,
    pub now: Time,
    pub seed: u64,
    pub scheduler: Scheduler,
    raft_index: u64,
    counter: u64,
}

impl Default for Fixture {
    fn default() -> Self {
        Self::new()
    }
}

impl Fixture {
    pub fn new() -> Self {
        Self {
            state: State::new(),
            now: Time(1_800_000_000_000_000_000),
            seed: 1,
            scheduler: Scheduler::default(),
            raft_index: 1,
            counter: 1,
        }
    }

    pub fn apply(&mut self, command: Command) -> Response {
        self.raft_index += 1;
        self.state.apply(self.raft_index, self.now, command).response
    }

    pub fn advance_clock(&mut self, seconds: i64) {
        self.now = self.now.plus(Duration::from_secs(seconds));
    }

    fn next_number(&mut self) -> u64 {
        self.counter += 1;
        self.counter
    }

    /// Registers a node that is built by `node` and then adjusted by the closure.
    pub fn add_node(&mut self, configure: impl FnOnce(&mut Node)) -> NodeId {
        let number = self.next_number();
        let mut node = node(number);
        configure(&mut node);
        let id = node.id;
        let register = NodeRegister { node: Arc::new(node), secret: SecretId([7; 16]), evaluations: Vec::new() };
        self.apply(Command::NodeRegister(register));
        self.set_node_status(id, NodeStatus::Ready);
        id
    }

    pub fn add_nodes(&mut self, count: usize, configure: impl Fn(usize, &mut Node)) -> Vec<NodeId> {
        (0..count).map(|index| self.add_node(|node| configure(index, node))).collect()
    }

    pub fn set_node_status(&mut self, id: NodeId, status: NodeStatus) {
        self.apply(Command::NodeStatus(NodeStatusSet { id, status, ..NodeStatusSet::default() }));
    }

    pub fn mark_ineligible(&mut self, id: NodeId) {
        let eligibility = nomadd_model::Eligibility::Ineligible;
        self.apply(Command::NodeEligibility(NodeEligibilitySet { id, eligibility, ..NodeEligibilitySet::default() }));
    }

    pub fn register(&mut self, job: Job) -> Arc<Job> {
        let (namespace, id) = (job.namespace.clone(), job.id.clone());
        let response = self.apply(Command::JobRegister(JobRegister { job: Arc::new(job), ..JobRegister::default() }));
        assert!(response.refused().is_none(), "{response:?}");
        self.state.job(&namespace, &id).unwrap().clone()
    }

    pub fn stop(&mut self, id: &str) {
        let command = JobDeregister { namespace: "default".into(), id: id.into(), ..JobDeregister::default() };
        self.apply(Command::JobDeregister(command));
    }

    pub fn purge(&mut self, id: &str) {
        let command =
            JobDeregister { namespace: "default".into(), id: id.into(), purge: true, ..JobDeregister::default() };
        self.apply(Command::JobDeregister(command));
    }

    pub fn set_deployment_status(&mut self, deployment_id: DeploymentId, status: DeploymentStatus) {
        let update = DeploymentStatusUpdate { deployment_id, status, ..DeploymentStatusUpdate::default() };
        self.apply(Command::DeploymentStatus(DeploymentStatusSet { update, ..DeploymentStatusSet::default() }));
    }

    pub fn new_evaluation(&mut self, job: &str, trigger: Trigger) -> Evaluation {
        let mut id = [0xee; 16];
        id[8..].copy_from_slice(&self.next_number().to_be_bytes());
        let stored_job = self.state.job("default", job);
        Evaluation {
            id: EvaluationId(id),
            job_id: job.into(),
            namespace: "default".into(),
            kind: stored_job.map(|job| job.kind.as_str().into()).unwrap_or_default(),
            priority: stored_job.map_or(50, |job| job.priority),
            triggered_by: trigger,
            status: EvaluationStatus::Pending,
            ..Evaluation::default()
        }
    }

    /// Runs the scheduler without applying its outcome.
    pub fn dry_run(&mut self, evaluation: &Evaluation) -> Outcome {
        self.seed += 1;
        let context = Context { now: self.now, seed: self.seed };
        self.scheduler.process(&self.state, evaluation, &context)
    }

    /// Processes an evaluation and applies the outcome. The plan must commit in full.
    pub fn process(&mut self, evaluation: &Evaluation) -> Outcome {
        let outcome = self.dry_run(evaluation);
        self.apply_outcome(&outcome);
        outcome
    }

    pub fn apply_outcome(&mut self, outcome: &Outcome) {
        if let Some(plan) = &outcome.plan {
            let command = PlanResults { plans: vec![plan.clone()], ..PlanResults::default() };
            let Response::Plans(results) = self.apply(Command::PlanResults(command)) else { panic!("no plan result") };
            assert_eq!(results[0].refresh_index, 0, "{:?} of {plan:#?}", results[0]);
        }
        let mut evaluations = vec![outcome.evaluation.clone()];
        evaluations.extend(outcome.created_evaluations.iter().cloned());
        self.apply(Command::EvaluationUpsert(EvaluationUpsert { evaluations }));
    }

    /// Evaluates a job as after a registration.
    pub fn evaluate(&mut self, job: &str) -> Outcome {
        let evaluation = self.new_evaluation(job, Trigger::JobRegister);
        self.process(&evaluation)
    }

    /// Registers and evaluates.
    pub fn register_and_evaluate(&mut self, job: Job) -> Outcome {
        let id = job.id.clone();
        self.register(job);
        self.evaluate(&id)
    }

    pub fn allocations(&self, job: &str) -> Vec<Arc<Allocation>> {
        self.state.allocations_by_job("default", job).cloned().collect()
    }

    /// The non-terminal allocations of a job, sorted by name.
    pub fn live_allocations(&self, job: &str) -> Vec<Arc<Allocation>> {
        let mut live: Vec<_> = self
            .allocations(job)
            .into_iter()
            .filter(|allocation| !allocation.desired_status.is_terminal() && !allocation.client_status.is_terminal())
            .collect();
        live.sort_by(|left, right| left.name.cmp(&right.name).then(left.id.cmp(&right.id)));
        live
    }

    pub fn live_allocation_names(&self, job: &str) -> Vec<String> {
        self.live_allocations(job).iter().map(|allocation| allocation.name.to_string()).collect()
    }

    pub fn set_client_status(&mut self, id: AllocationId, status: ClientStatus) {
        self.client_update(id, status, None);
    }

    /// Reports that the client killed the task at the servers' request.
    pub fn report_killed(&mut self, id: AllocationId) {
        self.report_exited(id, ClientStatus::Complete);
    }

    /// Reports that the client suspended the task for a host shutdown, and will restart it after the reboot.
    pub fn report_host_shutdown(&mut self, id: AllocationId) {
        self.report_exited(id, ClientStatus::Pending);
    }

    fn report_exited(&mut self, id: AllocationId, client_status: ClientStatus) {
        let events =
            vec![TaskEvent::new(TaskEventKind::Terminated, self.now), TaskEvent::new(TaskEventKind::Killed, self.now)];
        let task = TaskState { events, started_at: self.now, state: TaskStatus::Dead, ..TaskState::default() };
        let update = AllocationClientUpdate {
            id,
            client_status,
            task_states: [("t".into(), task)].into_iter().collect(),
            ..AllocationClientUpdate::default()
        };
        self.apply_client_update(update);
    }

    /// Reports an allocation that was stopped before its client started it.
    pub fn report_never_started(&mut self, id: AllocationId) {
        let client_status = ClientStatus::Complete;
        self.apply_client_update(AllocationClientUpdate { id, client_status, ..AllocationClientUpdate::default() });
    }

    pub fn set_health(&mut self, id: AllocationId, healthy: bool) {
        self.client_update(id, ClientStatus::Running, Some(healthy));
    }

    fn client_update(&mut self, id: AllocationId, client_status: ClientStatus, healthy: Option<bool>) {
        let dead_task = TaskState { started_at: self.now, state: TaskStatus::Dead, ..TaskState::default() };
        let is_complete = client_status == ClientStatus::Complete;
        let task_states = is_complete.then(|| ("t".into(), dead_task)).into_iter().collect();
        let deployment_status = healthy.map(|healthy| AllocDeploymentStatus {
            healthy: Some(healthy),
            timestamp: self.now,
            ..AllocDeploymentStatus::default()
        });
        let update = AllocationClientUpdate {
            id,
            client_status,
            task_states,
            deployment_status,
            time: self.now,
            ..AllocationClientUpdate::default()
        };
        self.apply_client_update(update);
    }

    /// Applies a client's allocation update.
    pub fn apply_client_update(&mut self, update: AllocationClientUpdate) {
        let updates = AllocationClientUpdates { updates: vec![update], ..AllocationClientUpdates::default() };
        self.apply(Command::AllocationClientUpdate(updates));
    }

    pub fn mark_all_running(&mut self, job: &str) {
        for allocation in self.live_allocations(job) {
            self.set_client_status(allocation.id, ClientStatus::Running);
        }
    }

    pub fn mark_all_healthy(&mut self, job: &str) {
        for allocation in self.live_allocations(job) {
            self.set_health(allocation.id, true);
        }
    }

    pub fn set_desired_transition(&mut self, id: AllocationId, transition: DesiredTransition) {
        let transitions = vec![AllocationTransition { id, transition }];
        let command = AllocationDesiredTransitions { transitions, ..AllocationDesiredTransitions::default() };
        self.apply(Command::AllocationDesiredTransition(command));
    }
}

/// A ready node with 4,000 MHz, 8,192 MB, 100,000 MB of disk, raw_exec and one address.
pub fn node(number: u64) -> Node {
    let mut bytes = [0; 16];
    bytes[..8].copy_from_slice(&number.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_be_bytes());
    bytes[8..].copy_from_slice(&number.to_be_bytes());
    let mut node = Node {
        id: NodeId(bytes),
        name: format!("node-{number}").into(),
        datacenter: "dc1".into(),
        node_pool: "default".into(),
        status: NodeStatus::Ready,
        ..Node::default()
    };
    node.attributes.insert("kernel.name".into(), "linux".into());
    node.drivers.insert("raw_exec".into(), DriverInfo { detected: true, healthy: true, ..DriverInfo::default() });
    node.node_resources.cpu.cpu_shares = 4_000;
    node.node_resources.cpu.total_cpu_cores = 4;
    node.node_resources.cpu.reservable_cpu_cores = vec![0, 1, 2, 3];
    node.node_resources.memory.memory_mb = 8_192;
    node.node_resources.disk.disk_mb = 100_000;
    node.node_resources.node_networks = vec![NodeNetworkResource {
        mode: "host".into(),
        device: "eth0".into(),
        addresses: vec![NodeNetworkAddress {
            address: "10.0.0.1".into(),
            alias: "default".into(),
            ..NodeNetworkAddress::default()
        }],
        ..NodeNetworkResource::default()
    }];
    node
}

/// A service of one group `g` with one task, 500 MHz and 256 MB.
pub fn job(id: &str, count: i64) -> Job {
    let task = Task {
        name: "t".into(),
        driver: "raw_exec".into(),
        resources: Resources { cpu: 500, memory_mb: 256, ..Resources::default() },
        ..Task::default()
    };
    let mut group = TaskGroup { name: "g".into(), count, tasks: vec![task], ..TaskGroup::default() };
    group.ephemeral_disk.size_mb = 300;
    group.reschedule_policy = Some(ReschedulePolicy {
        delay: Duration::from_secs(30),
        delay_function: "constant".into(),
        unlimited: true,
        ..ReschedulePolicy::default()
    });
    Job {
        id: id.into(),
        name: id.into(),
        namespace: "default".into(),
        datacenters: vec!["*".into()],
        node_pool: "default".into(),
        priority: 50,
        kind: JobType::Service,
        task_groups: vec![group],
        ..Job::default()
    }
}

/// Returns the job with a change applied.
pub fn modified(mut job: Job, configure: impl FnOnce(&mut Job)) -> Job {
    configure(&mut job);
    job
}

/// An update strategy with this `max_parallel` and a progress deadline of 10 minutes.
pub fn update_strategy(max_parallel: i64) -> Option<UpdateStrategy> {
    Some(UpdateStrategy { max_parallel, progress_deadline: Duration::from_secs(600), ..UpdateStrategy::default() })
}

/// A version of a job that differs by the environment variable `V=value`, and is updated one allocation at a time.
pub fn with_version_marker(job: Job, value: &str) -> Job {
    modified(job, |job| {
        job.task_groups[0].update = update_strategy(1);
        job.task_groups[0].tasks[0].env.insert("V".into(), value.into());
    })
}

/// A `disconnect` block with `lost_after` of 10 minutes and the given `replace`.
pub fn disconnect_block(replace: bool) -> Option<DisconnectStrategy> {
    let lost_after = Some(Duration::from_secs(600));
    Some(DisconnectStrategy { lost_after, replace, ..DisconnectStrategy::default() })
}

/// The service `web` with `disconnect`.
pub fn job_with_disconnect_block(count: i64, replace: bool) -> Job {
    modified(job("web", count), |job| job.task_groups[0].disconnect = disconnect_block(replace))
}

pub fn constraint(left: &str, operand: &str, right: &str) -> Constraint {
    Constraint { l_target: left.into(), operand: operand.into(), r_target: right.into() }
}

/// A group network with one static port.
pub fn static_port(label: &str, value: i64) -> Vec<NetworkResource> {
    let port = Port { label: label.into(), value, ..Port::default() };
    vec![NetworkResource { reserved_ports: vec![port], ..NetworkResource::default() }]
}
