//! Scenarios for `apply`: jobs, plans, client updates and deployments.
//!
//! Job status, the check that a plan's placements fit their nodes, and deployments follow Nomad's rules. Property tests
//! are in `properties.rs`.

#![expect(clippy::unwrap_used, reason = "helpers of tests may panic as tests do")]

use std::sync::Arc;

use nomadd_model::*;
use nomadd_state::*;

mod apply {
    mod acl;
    mod children;
    mod csi;
    mod host_volumes;
    mod jobs;
    mod kv;
    mod services;
    mod variables;
}

const NODE: NodeId = NodeId([1; 16]);

/// A state with a simulated clock and Raft log index.
struct TestCluster {
    state: State,
    index: u64,
    /// How far a test has moved the clock ahead.
    clock_offset_secs: i64,
}

impl TestCluster {
    /// One ready node with 1,000 MHz, 1,000 MB and three cores.
    fn new() -> Self {
        let mut cluster = Self { state: State::new(), index: 10, clock_offset_secs: 0 };
        cluster.add_node(NODE);
        cluster
    }
    fn apply(&mut self, command: Command) -> ApplyResult {
        self.index += 1;
        let applied = self.state.apply(self.index, self.now(), command);
        assert_eq!(self.state.verify(), Vec::<String>::new());
        applied
    }
    fn now(&self) -> Time {
        Time(self.index as i64 * 1_000).plus(Duration::from_secs(self.clock_offset_secs))
    }
    #[track_caller]
    fn expect_accepted(&mut self, command: Command) -> ApplyResult {
        let applied = self.apply(command);
        assert_eq!(applied.response.refused(), None);
        applied
    }
    /// Applies a command that must be rejected and change nothing.
    #[track_caller]
    fn expect_refused(&mut self, command: Command) -> Refused {
        let applied = self.apply(command);
        assert_eq!((applied.changes, applied.events), (vec![], vec![]));
        applied.response.refused().unwrap().clone()
    }
    fn update_node(&mut self, id: NodeId, change: impl FnOnce(&mut Node)) {
        let mut node = (**self.state.node(id).unwrap()).clone();
        change(&mut node);
        self.expect_accepted(Command::NodeRegister(NodeRegister { node: Arc::new(node), ..NodeRegister::default() }));
    }
    fn set_node_status(&mut self, id: NodeId, status: NodeStatus) -> ApplyResult {
        self.expect_accepted(Command::NodeStatus(NodeStatusSet { id, status, ..NodeStatusSet::default() }))
    }
    fn add_node(&mut self, id: NodeId) {
        let mut node = Node { id, name: "n1".into(), status: NodeStatus::Ready, ..Node::default() };
        node.node_resources.cpu.cpu_shares = 1000;
        node.node_resources.cpu.reservable_cpu_cores = vec![0, 1, 2];
        node.node_resources.memory.memory_mb = 1000;
        node.node_resources.disk.disk_mb = 1000;
        self.apply(Command::NodeRegister(NodeRegister { node: Arc::new(node), ..NodeRegister::default() }));
    }
    fn register_job(&mut self, count: i64) -> ApplyResult {
        self.register_job_with(|job| job.task_groups[0].count = count)
    }
    fn register_job_with(&mut self, change: impl FnOnce(&mut Job)) -> ApplyResult {
        let group = TaskGroup {
            name: "web".into(),
            tasks: vec![Task { name: "server".into(), ..Task::default() }],
            ..TaskGroup::default()
        };
        let mut job = Job { id: "j".into(), namespace: "default".into(), task_groups: vec![group], ..Job::default() };
        change(&mut job);
        self.apply(Command::JobRegister(JobRegister { job: Arc::new(job), ..JobRegister::default() }))
    }
    fn job(&self) -> Arc<Job> {
        self.state.job("default", "j").unwrap().clone()
    }
    /// A plan of the current job that places allocations of the given sizes in MHz.
    fn plan(&self, placements: &[(u8, i64)]) -> Plan {
        let job = self.job();
        let placements = placements
            .iter()
            .map(|(id, cpu)| Placement {
                id: allocation_id(*id),
                node_id: NODE,
                index: u64::from(*id),
                resources: Some(Arc::new(resources(*cpu, |_| {}))),
                ..Placement::default()
            })
            .collect();
        Plan {
            eval_id: EvaluationId([7; 16]),
            namespace: "default".into(),
            job_id: "j".into(),
            job_version: job.version,
            job_create_index: job.create_index,
            snapshot_index: self.state.index(),
            placements: vec![PlacementBatch { task_group: "web".into(), placements, ..PlacementBatch::default() }],
            ..Plan::default()
        }
    }
    fn commit_plan(&mut self, plan: Plan) -> PlanResult {
        let applied = self.apply(Command::PlanResults(PlanResults { plans: vec![plan], evaluations: vec![] }));
        match applied.response {
            Response::Plans(mut results) => results.remove(0),
            other => panic!("{other:?}"),
        }
    }
    fn place(&mut self, placements: &[(u8, i64)]) -> PlanResult {
        self.commit_plan(self.plan(placements))
    }
    fn set_client_status(&mut self, id: u8, client_status: ClientStatus) {
        self.set_client_status_and_health(id, client_status, None);
    }
    fn set_client_status_and_health(&mut self, id: u8, client_status: ClientStatus, healthy: Option<bool>) {
        let update = AllocationClientUpdate {
            id: allocation_id(id),
            client_status,
            deployment_status: Some(AllocDeploymentStatus { healthy, ..AllocDeploymentStatus::default() }),
            ..AllocationClientUpdate::default()
        };
        self.apply(Command::AllocationClientUpdate(AllocationClientUpdates {
            updates: vec![update],
            evaluations: vec![],
        }));
    }
    fn upsert_evaluation(&mut self, status: EvaluationStatus, queued: i64) -> ApplyResult {
        self.apply(Command::EvaluationUpsert(EvaluationUpsert { evaluations: vec![evaluation(7, status, queued)] }))
    }
    fn stored_allocation(&self, id: u8) -> &Arc<Allocation> {
        self.state.allocation(allocation_id(id)).unwrap()
    }
    fn used_cpu(&self) -> i64 {
        self.state.node_usage(NODE).unwrap().cpu_shares
    }
}

fn assert_snapshot_round_trip(state: &State) {
    let mut bytes = Vec::new();
    snapshot::write(state, &mut bytes).unwrap();
    assert_eq!(snapshot::read(bytes.as_slice()).unwrap(), *state);
}
fn allocation_id(id: u8) -> AllocationId {
    AllocationId([id; 16])
}
fn evaluation(id: u8, status: EvaluationStatus, queued: i64) -> Evaluation {
    Evaluation {
        id: EvaluationId([id; 16]),
        namespace: "default".into(),
        job_id: "j".into(),
        status,
        queued_allocations: [("web".into(), queued)].into(),
        ..Evaluation::default()
    }
}
fn resources(cpu: i64, change: impl FnOnce(&mut AllocatedResources)) -> AllocatedResources {
    let mut resources = AllocatedResources::default();
    let cpu = AllocatedCpuResources { cpu_shares: cpu, reserved_cores: Vec::new() };
    resources.tasks.insert("server".into(), AllocatedTaskResources { cpu, ..AllocatedTaskResources::default() });
    change(&mut resources);
    resources
}
fn stop(id: u8) -> AllocationStop {
    AllocationStop { id: allocation_id(id), desired_status: DesiredStatus::Stop, ..AllocationStop::default() }
}

#[test]
fn commits_only_the_placements_that_fit() {
    let mut cluster = TestCluster::new();
    let other_node = NodeId([2; 16]);
    cluster.add_node(other_node);
    cluster.register_job(3);
    assert_eq!(cluster.place(&[(1, 600)]).refresh_index, 0);
    let mut plan = cluster.plan(&[(2, 500), (3, 100)]);
    plan.placements[0].placements[1].node_id = other_node;
    let result = cluster.commit_plan(plan);
    assert_eq!((result.placed, &result.rejected_nodes, &result.rejected), (1, &vec![NODE], &vec![allocation_id(2)]));
    assert_eq!(result.refresh_index, cluster.index);
    assert_eq!(cluster.used_cpu(), 600);
    assert_eq!(cluster.stored_allocation(3).name, "j.web[3]");
    assert_eq!(cluster.stored_allocation(3).node_name, "n1");

    let mut all_at_once_plan = cluster.plan(&[(4, 500), (5, 100)]);
    all_at_once_plan.all_at_once = true;
    all_at_once_plan.placements[0].placements[1].node_id = other_node;
    assert_eq!(cluster.commit_plan(all_at_once_plan).placed, 0);
    assert!(cluster.state.allocation(allocation_id(5)).is_none());
}

#[test]
fn exclusive_resources_are_not_assigned_twice() {
    for (requested, collides) in [
        (resources(1, |allocated| allocated.tasks.get_mut("server").unwrap().cpu.reserved_cores = vec![1]), true),
        (resources(1, |allocated| allocated.tasks.get_mut("server").unwrap().cpu.reserved_cores = vec![7]), true),
        (
            resources(1, |allocated| {
                allocated.shared.ports =
                    vec![PortMapping { value: 80, host_ip: "10.0.0.1".into(), ..PortMapping::default() }]
            }),
            true,
        ),
        (resources(1, |_| {}), false),
    ] {
        let mut cluster = TestCluster::new();
        cluster.register_job(2);
        let mut plan = cluster.plan(&[(1, 1), (2, 1)]);
        for placement in &mut plan.placements[0].placements {
            placement.resources = Some(Arc::new(requested.clone()));
        }
        assert_eq!(cluster.commit_plan(plan).placed, if collides { 0 } else { 2 }, "{requested:?}");
    }
}

#[test]
fn a_negative_amount_adds_no_capacity() {
    let mut cluster = TestCluster::new();
    cluster.register_job(2);
    assert_eq!(cluster.place(&[(1, -5000), (2, 900)]).placed, 2);
    assert_eq!(cluster.place(&[(3, 200)]).placed, 0);
    assert_eq!(cluster.used_cpu(), 900);
}

#[test]
fn stopped_allocation_holds_resources_until_terminal_or_replaced() {
    let mut cluster = TestCluster::new();
    cluster.register_job(1);
    cluster.place(&[(1, 800)]);
    cluster.set_client_status(1, ClientStatus::Running);
    let mut stop_plan = cluster.plan(&[]);
    stop_plan.stops = vec![stop(1)];
    cluster.commit_plan(stop_plan);
    assert_eq!(cluster.place(&[(2, 800)]).placed, 0, "the first one may still run");
    let mut successor_plan = cluster.plan(&[(9, 800)]);
    successor_plan.placements[0].placements[0].index = 1;
    assert_eq!(cluster.commit_plan(successor_plan).placed, 1, "a successor with the same name may use its capacity");
    assert_eq!(cluster.used_cpu(), 800);
    cluster.set_client_status(1, ClientStatus::Complete);
    cluster.set_client_status(9, ClientStatus::Complete);
    assert_eq!(cluster.used_cpu(), 0);
    assert_eq!(cluster.place(&[(2, 800)]).placed, 1);

    // A destructive update on a full node: the successor (the replacement) takes over the resources, and the client
    // starts it once the first has stopped.
    let mut update = cluster.plan(&[(3, 900)]);
    update.stops = vec![stop(2)];
    update.placements[0].placements[0].previous = allocation_id(2);
    assert_eq!(cluster.commit_plan(update).placed, 1);
    assert_eq!(cluster.used_cpu(), 900);
    assert_eq!(cluster.stored_allocation(2).next_allocation, allocation_id(3));
    cluster.set_client_status(2, ClientStatus::Complete);
    assert_eq!(cluster.used_cpu(), 900, "resources that went to the successor are not freed twice");
}

#[test]
fn a_delayed_batch_of_client_updates_is_ignored_after_a_newer_one() {
    let mut cluster = TestCluster::new();
    cluster.register_job(2);
    cluster.place(&[(1, 100), (2, 100)]);
    let mut report = |batches: &[(u64, u8, ClientStatus)]| {
        let update = |(sequence, id, client_status): &(u64, u8, ClientStatus)| AllocationClientUpdate {
            id: allocation_id(*id),
            client_status: *client_status,
            sequence: *sequence,
            ..AllocationClientUpdate::default()
        };
        let updates = batches.iter().map(update).collect();
        cluster.apply(Command::AllocationClientUpdate(AllocationClientUpdates { updates, evaluations: vec![] }));
        [1, 2].map(|id| cluster.stored_allocation(id).client_status)
    };
    let (running, complete, failed) = (ClientStatus::Running, ClientStatus::Complete, ClientStatus::Failed);
    assert_eq!(report(&[(7, 1, running), (7, 2, running)]), [running, running], "every update of a batch is applied");
    assert_eq!(report(&[(8, 1, complete)]), [complete, running]);
    assert_eq!(report(&[(7, 1, running), (7, 2, failed)]), [complete, running], "a delayed batch is ignored");
    assert_eq!(report(&[(8, 1, running)]), [complete, running], "a repeated batch is ignored");
    assert_eq!(
        report(&[(9, 2, failed), (8, 2, running)]),
        [complete, failed],
        "a delayed batch is ignored in the log entry of a newer one"
    );
    let restored = {
        let mut bytes = Vec::new();
        snapshot::write(&cluster.state, &mut bytes).unwrap();
        snapshot::read(&bytes[..]).unwrap()
    };
    assert_eq!(
        (restored.last_update_sequence(NODE), &restored),
        (9, &cluster.state),
        "snapshots persist the sequence number"
    );
    cluster.apply(Command::NodeDeregister(NodeDeregister { ids: vec![NODE], ..NodeDeregister::default() }));
    let delayed =
        AllocationClientUpdate { id: allocation_id(1), client_status: complete, sequence: 10, ..Default::default() };
    cluster.apply(Command::AllocationClientUpdate(AllocationClientUpdates {
        updates: vec![delayed],
        evaluations: vec![],
    }));
    assert_eq!(cluster.state.last_update_sequence(NODE), 0, "a removed node has no sequence number");
}

#[test]
fn identical_client_descriptions_share_one_string() {
    let mut cluster = TestCluster::new();
    cluster.register_job(2);
    cluster.place(&[(1, 100), (2, 100)]);
    let report = |id| AllocationClientUpdate {
        id: allocation_id(id),
        client_description: "Tasks are running".into(),
        ..AllocationClientUpdate::default()
    };
    let updates = vec![report(1), report(2)];
    cluster.apply(Command::AllocationClientUpdate(AllocationClientUpdates { updates, evaluations: vec![] }));
    let [first, second] = [1, 2].map(|id| &cluster.stored_allocation(id).client_description);
    assert_eq!((first.as_str(), first.as_ptr()), ("Tasks are running", second.as_ptr()));
}

#[test]
fn rejects_stale_plans_entirely() {
    let mut cluster = TestCluster::new();
    cluster.register_job(1);
    let old = cluster.plan(&[(1, 10)]);
    cluster.register_job(2);
    let result = cluster.commit_plan(old);
    assert_eq!((result.placed, result.rejected.len(), result.refresh_index), (0, 1, cluster.index));

    let (first, second) = (cluster.plan(&[(1, 10)]), cluster.plan(&[(2, 10)]));
    assert_eq!(cluster.commit_plan(first).placed, 1);
    assert_eq!(cluster.commit_plan(second).placed, 0, "the second plan predates the first plan's placements");
    cluster.apply(Command::JobDeregister(JobDeregister {
        namespace: "default".into(),
        id: "j".into(),
        ..JobDeregister::default()
    }));
    assert_eq!(cluster.place(&[(3, 10)]).placed, 0, "the job is stopped");
}

#[test]
fn rejects_placements_on_down_ineligible_or_draining_nodes() {
    let eligibility = Command::NodeEligibility(NodeEligibilitySet {
        id: NODE,
        eligibility: Eligibility::Ineligible,
        ..NodeEligibilitySet::default()
    });
    let down = Command::NodeStatus(NodeStatusSet { id: NODE, status: NodeStatus::Down, ..NodeStatusSet::default() });
    let drain = Command::NodeDrain(NodeDrainSet {
        id: NODE,
        strategy: Some(DrainStrategy::default()),
        ..NodeDrainSet::default()
    });
    let deregister = Command::NodeDeregister(NodeDeregister { ids: vec![NODE], evaluations: vec![] });
    for command in [eligibility, down, drain, deregister] {
        let mut cluster = TestCluster::new();
        cluster.register_job(1);
        cluster.apply(command.clone());
        assert_eq!(cluster.place(&[(1, 10)]).rejected_nodes, vec![NODE], "{command:?}");
    }
}

#[test]
fn preemption_frees_capacity_for_the_preempting_allocation() {
    let mut cluster = TestCluster::new();
    cluster.register_job(1);
    cluster.place(&[(1, 800)]);
    let mut plan = cluster.plan(&[(2, 900)]);
    plan.placements[0].placements[0].preempted = vec![allocation_id(1)];
    plan.preemptions = vec![AllocationPreemption { id: allocation_id(1), by: allocation_id(2) }];
    assert_eq!(cluster.commit_plan(plan).placed, 1);
    let evicted = cluster.stored_allocation(1);
    assert_eq!(evicted.desired_status, DesiredStatus::Evict);
    assert_eq!(evicted.desired_description, format!("Preempted by alloc ID {}", allocation_id(2)).as_str());
    assert_eq!(evicted.preempted_by_allocation, allocation_id(2));
    assert_eq!(cluster.used_cpu(), 900);
}

#[test]
fn skips_preemptions_if_the_job_was_purged_before_commit() {
    let mut cluster = TestCluster::new();
    cluster.register_job(1);
    cluster.place(&[(1, 800)]);
    let mut plan = cluster.plan(&[(2, 900)]);
    plan.placements[0].placements[0].preempted = vec![allocation_id(1)];
    plan.preemptions = vec![AllocationPreemption { id: allocation_id(1), by: allocation_id(2) }];
    let (namespace, id) = ("default".into(), "j".into());
    cluster.apply(Command::JobDeregister(JobDeregister { namespace, id, purge: true, ..JobDeregister::default() }));
    assert_eq!(cluster.commit_plan(plan).placed, 0);
    assert_eq!(cluster.stored_allocation(1).desired_status, DesiredStatus::Run);
}

#[test]
fn cancels_the_stop_when_the_successor_does_not_fit() {
    let mut cluster = TestCluster::new();
    let full_node = NodeId([2; 16]);
    cluster.add_node(full_node);
    cluster.register_job(3);
    let mut initial_plan = cluster.plan(&[(1, 800), (2, 900), (3, 100)]);
    initial_plan.placements[0].placements[1].node_id = full_node;
    cluster.commit_plan(initial_plan);

    // 4 replaces 1 on a node that has since filled up; 5 depends on the resources of 1; 6 replaces 3 and fits.
    let mut update = cluster.plan(&[(4, 800), (5, 800), (6, 50)]);
    update.stops = vec![stop(1), stop(3)];
    update.placements[0].placements[0].node_id = full_node;
    update.placements[0].placements[0].previous = allocation_id(1);
    update.placements[0].placements[2].previous = allocation_id(3);
    let mut reduced = update.clone();
    let result = cluster.commit_plan(update);
    assert_eq!((result.placed, result.rejected_nodes.len()), (0, 2));
    assert_eq!(cluster.stored_allocation(1).desired_status, DesiredStatus::Run);
    assert_eq!(cluster.stored_allocation(3).desired_status, DesiredStatus::Run);

    reduced.placements[0].placements.remove(1);
    reduced.snapshot_index = cluster.index;
    assert_eq!(cluster.commit_plan(reduced).placed, 1);
    assert_eq!(cluster.stored_allocation(1).desired_status, DesiredStatus::Run);
    assert_eq!(cluster.stored_allocation(3).desired_status, DesiredStatus::Stop);

    let mut lost = cluster.plan(&[(7, 800)]);
    lost.stops = vec![AllocationStop { client_status: Some(ClientStatus::Lost), ..stop(1) }];
    lost.placements[0].placements[0].node_id = full_node;
    lost.placements[0].placements[0].previous = allocation_id(1);
    assert_eq!(cluster.commit_plan(lost).placed, 0);
    assert_eq!(
        cluster.stored_allocation(1).client_status,
        ClientStatus::Lost,
        "it is lost even though its successor was rejected"
    );
}

#[test]
fn lost_allocation_does_not_regain_resources_on_reconnect() {
    let mut cluster = TestCluster::new();
    cluster.register_job(1);
    cluster.place(&[(1, 800)]);
    let mut plan = cluster.plan(&[]);
    plan.stops = vec![AllocationStop { client_status: Some(ClientStatus::Lost), ..stop(1) }];
    cluster.commit_plan(plan);
    assert_eq!(cluster.used_cpu(), 0);
    cluster.place(&[(2, 900)]);
    cluster.set_client_status(1, ClientStatus::Running);
    assert_eq!(cluster.used_cpu(), 900);
    assert_eq!(cluster.stored_allocation(1).alloc_states.len(), 1);
}

#[test]
fn repeated_disconnects_keep_alloc_states_bounded() {
    let mut cluster = TestCluster::new();
    cluster.register_job(1);
    cluster.place(&[(1, 100)]);
    for _ in 0..20 {
        for status in [ClientStatus::Running, ClientStatus::Unknown] {
            let mut plan = cluster.plan(&[]);
            let (desired_status, client_status) = (DesiredStatus::Run, Some(status));
            plan.stops = vec![AllocationStop { desired_status, client_status, ..stop(1) }];
            cluster.commit_plan(plan);
        }
    }
    let states = &cluster.stored_allocation(1).alloc_states;
    assert_eq!((states.len(), states[9].value.as_str()), (10, "unknown"));
}

#[test]
fn a_node_keeps_its_secret_and_server_owned_fields() {
    let mut cluster = TestCluster::new();
    let id = NodeId([3; 16]);
    let register = |secret: u8| {
        let node = Arc::new(Node { id, status: NodeStatus::Ready, node_pool: "gpu".into(), ..Node::default() });
        Command::NodeRegister(NodeRegister { node, secret: SecretId([secret; 16]), ..NodeRegister::default() })
    };
    cluster.apply(register(1));
    assert!(cluster.state.node_pool("gpu").is_some(), "registering its first node creates the pool");
    assert!(cluster.state.node(id).unwrap().computed_class.starts_with("v1:"));
    let drain = NodeDrainSet { id, strategy: Some(DrainStrategy::default()), ..NodeDrainSet::default() };
    cluster.apply(Command::NodeDrain(drain));
    assert_eq!(cluster.apply(register(2)).response, Response::Refused(Refused::NodeSecretMismatch));
    cluster.apply(register(1));
    let node = cluster.state.node(id).unwrap();
    assert!(node.drain && node.scheduling_eligibility == Eligibility::Ineligible);
    assert_eq!(node.events.len(), 1);
    assert_eq!(cluster.state.nodes_by_prefix("0303").count(), 1);
}

#[test]
fn decoding_ignores_unknown_fields_and_defaults_missing_ones() {
    // `Stable` was not written (zero), and a field of a later release was.
    let inner = std::collections::BTreeMap::from([("Namespace", "default"), ("ID", "j"), ("Later", "x")]);
    let bytes = rmp_serde::to_vec_named(&std::collections::BTreeMap::from([("JobStability", inner)])).unwrap();
    let expected = JobStability { namespace: "default".into(), id: "j".into(), ..JobStability::default() };
    assert_eq!(Command::decode(&bytes).unwrap(), Command::JobStability(expected));
}

#[test]
fn events_use_the_command_kind_and_carry_the_resulting_object() {
    let mut cluster = TestCluster::new();
    cluster.register_job(1);
    let plans = PlanResults { plans: vec![cluster.plan(&[(1, 100)])], evaluations: vec![] };
    let applied = cluster.apply(Command::PlanResults(plans));
    let placed = applied.events.iter().find(|event| event.topic() == Topic::Allocation).unwrap();
    assert_eq!(placed.kind, EventKind::PlanResult);
    let id = allocation_id(1);
    assert_eq!(placed.payload, cluster.state.allocation(id).cloned().map(EventPayload::Allocation));
    assert_eq!(placed.filter_keys().unwrap()[0], "j");
    assert_eq!((placed.namespace(), placed.key()), ("default", id.to_string()));

    let pool = NodePool { name: "gpu".into(), ..NodePool::default() };
    cluster.apply(Command::NodePoolUpsert(NodePoolUpsert { pools: vec![pool] }));
    let applied = cluster.apply(Command::NodePoolDelete(NodePoolDelete { names: vec!["gpu".into()] }));
    let [deleted] = applied.events.as_slice() else { panic!("{:?}", applied.events) };
    assert_eq!(deleted.kind, EventKind::NodePoolDeleted);
    assert!(matches!(&deleted.payload, Some(EventPayload::NodePool(pool)) if pool.name == "gpu"));
}

#[test]
fn nodes_are_notified_of_server_changes_but_not_their_own_updates() {
    let mut cluster = TestCluster::new();
    cluster.register_job(2);
    let plan = cluster.plan(&[(2, 10), (1, 10)]);
    let placed = cluster.apply(Command::PlanResults(PlanResults { plans: vec![plan], evaluations: vec![] }));
    assert_eq!(placed.node_notifications, [(NODE, allocation_id(1)), (NODE, allocation_id(2))]);
    let completed_update = |id| AllocationClientUpdate {
        id: allocation_id(id),
        client_status: ClientStatus::Complete,
        ..AllocationClientUpdate::default()
    };
    let reported = cluster.apply(Command::AllocationClientUpdate(AllocationClientUpdates {
        updates: vec![completed_update(1)],
        evaluations: vec![],
    }));
    assert_eq!(reported.node_notifications, []);
    let mut stop_plan = cluster.plan(&[]);
    stop_plan.stops = vec![stop(2)];
    let stopped = cluster.apply(Command::PlanResults(PlanResults { plans: vec![stop_plan], evaluations: vec![] }));
    assert_eq!(stopped.node_notifications, [(NODE, allocation_id(2))]);
    // The shutdown delay can be skipped for an allocation that is already stopping.
    let transition = DesiredTransition { no_shutdown_delay: Some(true), ..DesiredTransition::default() };
    let transitions = vec![AllocationTransition { id: allocation_id(2), transition }];
    let skip_delay = AllocationDesiredTransitions { transitions, evaluations: vec![] };
    assert_eq!(
        cluster.apply(Command::AllocationDesiredTransition(skip_delay)).node_notifications,
        [(NODE, allocation_id(2))]
    );
    let (namespace, id) = ("default".into(), "j".into());
    let skip_delay = JobDeregister { namespace, id, no_shutdown_delay: true, ..JobDeregister::default() };
    assert_eq!(cluster.apply(Command::JobDeregister(skip_delay)).node_notifications, [(NODE, allocation_id(2))]);
    let removed = cluster.apply(Command::EvaluationDelete(EvaluationDelete {
        evaluations: vec![],
        allocations: vec![allocation_id(1)],
    }));
    assert_eq!(removed.node_notifications, [(NODE, allocation_id(1))]);
}
