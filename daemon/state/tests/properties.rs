//! Properties of the replicated state, for any commands and plans in any order.
//!
//! `apply` never panics, never assigns a node's resources twice, and keeps its indexes, counts and totals consistent.
//! The same commands give the same state, and a snapshot restores the same state.

use std::sync::Arc;

use nomadd_model::{
    AllocDeploymentStatus, AllocatedCpuResources, AllocatedDeviceResource, AllocatedMemoryResources,
    AllocatedResources, AllocatedTaskResources, AllocationId, AllocationPreemption, AllocationStop, ClientStatus,
    Deployment, DeploymentId, DeploymentState, DeploymentStatus, DeploymentStatusUpdate, DesiredStatus,
    DesiredTransition, DrainStrategy, Eligibility, Evaluation, EvaluationId, EvaluationStatus, InPlaceUpdate, Job,
    Node, NodeDevice, NodeDeviceResource, NodeId, NodeStatus, Placement, PlacementBatch, Plan, PortMapping, SecretId,
    Task, TaskGroup, TaskState, Time,
};
use nomadd_state::{
    AllocationClientUpdate, AllocationClientUpdates, AllocationDesiredTransitions, AllocationTransition, Command,
    DeploymentAllocHealth, DeploymentDelete, DeploymentStatusSet, EvaluationDelete, EvaluationUpsert, JobDelete,
    JobDeregister, JobRegister, JobScale, JobStability, JobToDelete, NamespacedKey, NodeDeregister, NodeDrainSet,
    NodeEligibilitySet, NodeRegister, NodeStatusSet, PlanResults, State, snapshot,
};
use proptest::prelude::*;

/// An abstract operation, which is turned into a command against the current state. Its small numbers select objects
/// and statuses, and `enforce` is the job modify index to enforce.
#[derive(Clone, Debug)]
enum Operation {
    RegisterJob { job: u8, count: u8, enforce: Option<u8> },
    DeregisterJob { job: u8, purge: bool },
    DeleteJob { job: u8 },
    MarkStable { job: u8, version: u8 },
    Scale { job: u8, count: u8 },
    RegisterNode { node: u8 },
    DeregisterNode { node: u8 },
    SetNodeStatus { node: u8, status: u8 },
    SetEligibility { node: u8, eligible: bool },
    Drain { node: u8, enable: bool },
    UpsertEvaluation { evaluation: u8, job: u8, status: u8, queued: u8 },
    DeleteEvaluation { evaluation: u8, allocation: u8 },
    ClientUpdate { allocation: u8, status: u8, healthy: Option<bool> },
    Migrate { allocation: u8 },
    Plan(Vec<PlanSpec>),
    DeploymentStatus { deployment: u8, status: u8 },
    SetHealth { deployment: u8, allocation: u8, healthy: bool },
    DeleteDeployment { deployment: u8 },
    ReconcileSummaries,
}

#[derive(Clone, Debug)]
struct PlanSpec {
    job: u8,
    /// Whether the plan names the wrong job version. This is rare.
    stale: bool,
    all_at_once: bool,
    deployment: Option<u8>,
    placements: Vec<PlacementSpec>,
    stops: Vec<(u8, u8)>,
    preemptions: Vec<(u8, u8)>,
    in_place: Vec<(u8, u8)>,
}

#[derive(Clone, Debug)]
struct PlacementSpec {
    allocation: u8,
    node: u8,
    size: u8,
    previous: u8,
    has_own_resources: bool,
}

fn operation() -> impl Strategy<Value = Operation> {
    let small_range = 0u8..4;
    prop_oneof![
        3 => (small_range.clone(), 0u8..4, prop::option::weighted(0.2, 0u8..3))
            .prop_map(|(job, count, enforce)| Operation::RegisterJob { job, count, enforce }),
        1 => (small_range.clone(), any::<bool>()).prop_map(|(job, purge)| Operation::DeregisterJob { job, purge }),
        1 => small_range.clone().prop_map(|job| Operation::DeleteJob { job }),
        1 => (small_range.clone(), 0u8..3).prop_map(|(job, version)| Operation::MarkStable { job, version }),
        1 => (small_range.clone(), 0u8..5).prop_map(|(job, count)| Operation::Scale { job, count }),
        3 => small_range.clone().prop_map(|node| Operation::RegisterNode { node }),
        1 => small_range.clone().prop_map(|node| Operation::DeregisterNode { node }),
        1 => (small_range.clone(), small_range.clone()).prop_map(|(node, status)| Operation::SetNodeStatus { node, status }),
        1 => (small_range.clone(), any::<bool>()).prop_map(|(node, eligible)| Operation::SetEligibility { node, eligible }),
        1 => (small_range.clone(), any::<bool>()).prop_map(|(node, enable)| Operation::Drain { node, enable }),
        3 => (0u8..8, small_range.clone(), 0u8..5, 0u8..4)
            .prop_map(|(evaluation, job, status, queued)| Operation::UpsertEvaluation { evaluation, job, status, queued }),
        1 => (0u8..8, 0u8..24).prop_map(|(evaluation, allocation)| Operation::DeleteEvaluation { evaluation, allocation }),
        6 => (0u8..24, 0u8..6, prop::option::of(any::<bool>()))
            .prop_map(|(allocation, status, healthy)| Operation::ClientUpdate { allocation, status, healthy }),
        1 => (0u8..24).prop_map(|allocation| Operation::Migrate { allocation }),
        12 => prop::collection::vec(plan(), 1..3).prop_map(Operation::Plan),
        1 => (small_range.clone(), 0u8..5).prop_map(|(deployment, status)| Operation::DeploymentStatus { deployment, status }),
        1 => (small_range.clone(), 0u8..24, any::<bool>())
            .prop_map(|(deployment, allocation, healthy)| Operation::SetHealth { deployment, allocation, healthy }),
        1 => small_range.prop_map(|deployment| Operation::DeleteDeployment { deployment }),
        1 => Just(Operation::ReconcileSummaries),
    ]
}

fn plan() -> impl Strategy<Value = PlanSpec> {
    let placement = (0u8..24, 0u8..4, 0u8..6, 0u8..24, any::<bool>()).prop_map(
        |(allocation, node, size, previous, has_own_resources)| PlacementSpec {
            allocation,
            node,
            size,
            previous,
            has_own_resources,
        },
    );
    (
        0u8..4,
        prop::bool::weighted(0.15),
        prop::bool::weighted(0.2),
        prop::option::weighted(0.3, 0u8..4),
        prop::collection::vec(placement, 0..8),
        prop::collection::vec((0u8..24, 0u8..6), 0..4),
        prop::collection::vec((0u8..24, 0u8..24), 0..2),
        prop::collection::vec((0u8..24, 0u8..6), 0..3),
    )
        .prop_map(|(job, stale, all_at_once, deployment, placements, stops, preemptions, in_place)| PlanSpec {
            job,
            stale,
            all_at_once,
            deployment,
            placements,
            stops,
            preemptions,
            in_place,
        })
}

fn job_name(job: u8) -> nomadd_model::SharedStr {
    format!("job{job}").into()
}
fn allocation_id(number: u8) -> AllocationId {
    AllocationId([number + 1; 16])
}
fn node_id(number: u8) -> NodeId {
    NodeId([number + 1; 16])
}
fn evaluation_id(number: u8) -> EvaluationId {
    EvaluationId([number + 1; 16])
}
fn deployment_id(number: u8) -> DeploymentId {
    DeploymentId([number + 1; 16])
}
fn pick<T: Copy>(values: &[T], number: u8) -> T {
    values[usize::from(number) % values.len()]
}

fn node(number: u8) -> Node {
    let mut node = Node {
        id: node_id(number),
        name: format!("node{number}").into(),
        status: NodeStatus::Ready,
        node_max_allocs: if number == 0 { 3 } else { 0 },
        ..Node::default()
    };
    let total = &mut node.node_resources;
    total.cpu.cpu_shares = 1000;
    total.cpu.reservable_cpu_cores = vec![0, 1, 2];
    total.memory.memory_mb = 1000;
    total.disk.disk_mb = 1000;
    total.devices = vec![NodeDeviceResource {
        kind: "gpu".into(),
        instances: vec![NodeDevice { id: "g0".into(), healthy: true, ..NodeDevice::default() }],
        ..NodeDeviceResource::default()
    }];
    node.reserved_resources.cpu.cpu_shares = 100;
    node.reserved_resources.networks.reserved_host_ports = "22".into();
    node
}

fn resources(size: u8) -> AllocatedResources {
    let mut task = AllocatedTaskResources {
        cpu: AllocatedCpuResources { cpu_shares: 150 * i64::from(size), reserved_cores: Vec::new() },
        memory: AllocatedMemoryResources { memory_mb: 100 * i64::from(size), memory_max_mb: 0 },
        ..AllocatedTaskResources::default()
    };
    let mut resources = AllocatedResources::default();
    resources.shared.disk_mb = 50;
    match size {
        1 => task.cpu.reserved_cores = vec![1],
        2 => {
            resources.shared.ports =
                vec![PortMapping { value: 8080, host_ip: "10.0.0.1".into(), ..PortMapping::default() }]
        }
        3 => {
            task.devices = vec![AllocatedDeviceResource {
                kind: "gpu".into(),
                device_ids: vec!["g0".into()],
                ..AllocatedDeviceResource::default()
            }];
        }
        _ => {}
    }
    resources.tasks.insert("t".into(), task);
    resources
}

fn job(number: u8, count: u8) -> Job {
    let group = TaskGroup {
        name: "g".into(),
        count: i64::from(count),
        tasks: vec![Task { name: "t".into(), ..Task::default() }],
        ..TaskGroup::default()
    };
    Job {
        id: job_name(number),
        namespace: "default".into(),
        node_pool: "default".into(),
        task_groups: vec![group],
        parent_id: if number == 3 { job_name(0) } else { "".into() },
        ..Job::default()
    }
}

fn evaluation(number: u8, job: u8, status: EvaluationStatus, queued: u8) -> Evaluation {
    Evaluation {
        id: evaluation_id(number),
        namespace: "default".into(),
        job_id: job_name(job),
        status,
        queued_allocations: [("g".into(), i64::from(queued))].into(),
        ..Evaluation::default()
    }
}

fn to_command(state: &State, operation: &Operation) -> Command {
    let default_namespace = || nomadd_model::SharedStr::from("default");
    match operation.clone() {
        Operation::RegisterJob { job: number, count, enforce } => Command::JobRegister(JobRegister {
            job: Arc::new(job(number, count)),
            evaluation: Some(evaluation(number, number, EvaluationStatus::Pending, count)),
            enforce_index: enforce.map(u64::from),
            tracked_versions: 2,
            ..JobRegister::default()
        }),
        Operation::DeregisterJob { job, purge } => Command::JobDeregister(JobDeregister {
            namespace: default_namespace(),
            id: job_name(job),
            purge,
            no_shutdown_delay: purge,
            evaluation: Some(evaluation(job + 4, job, EvaluationStatus::Pending, 0)),
            ..JobDeregister::default()
        }),
        Operation::DeleteJob { job } => Command::JobDelete(JobDelete {
            jobs: vec![JobToDelete {
                key: NamespacedKey { namespace: default_namespace(), id: job_name(job) },
                modify_index: 0,
            }],
        }),
        Operation::MarkStable { job, version } => Command::JobStability(JobStability {
            namespace: default_namespace(),
            id: job_name(job),
            version: version.into(),
            stable: true,
        }),
        Operation::Scale { job, count } => Command::JobScale(JobScale {
            namespace: default_namespace(),
            id: job_name(job),
            group: "g".into(),
            count: Some(count.into()),
            ..JobScale::default()
        }),
        Operation::RegisterNode { node: number } => Command::NodeRegister(NodeRegister {
            node: Arc::new(node(number)),
            secret: SecretId([1; 16]),
            evaluations: vec![],
        }),
        Operation::DeregisterNode { node } => {
            Command::NodeDeregister(NodeDeregister { ids: vec![node_id(node)], evaluations: vec![] })
        }
        Operation::SetNodeStatus { node, status } => Command::NodeStatus(NodeStatusSet {
            id: node_id(node),
            status: pick(NodeStatus::ALL, status),
            ..NodeStatusSet::default()
        }),
        Operation::SetEligibility { node, eligible } => Command::NodeEligibility(NodeEligibilitySet {
            id: node_id(node),
            eligibility: if eligible { Eligibility::Eligible } else { Eligibility::Ineligible },
            ..NodeEligibilitySet::default()
        }),
        Operation::Drain { node, enable } => Command::NodeDrain(NodeDrainSet {
            id: node_id(node),
            strategy: enable.then(DrainStrategy::default),
            mark_eligible: true,
            ..NodeDrainSet::default()
        }),
        Operation::UpsertEvaluation { evaluation: number, job, status, queued } => {
            Command::EvaluationUpsert(EvaluationUpsert {
                evaluations: vec![evaluation(number, job, pick(EvaluationStatus::ALL, status), queued)],
            })
        }
        Operation::DeleteEvaluation { evaluation, allocation } => Command::EvaluationDelete(EvaluationDelete {
            evaluations: vec![evaluation_id(evaluation)],
            allocations: vec![allocation_id(allocation)],
        }),
        Operation::ClientUpdate { allocation, status, healthy } => {
            Command::AllocationClientUpdate(AllocationClientUpdates {
                updates: vec![AllocationClientUpdate {
                    id: allocation_id(allocation),
                    client_status: pick(ClientStatus::ALL, status),
                    task_states: [("t".into(), TaskState::default())].into(),
                    deployment_status: Some(AllocDeploymentStatus { healthy, ..AllocDeploymentStatus::default() }),
                    ..AllocationClientUpdate::default()
                }],
                evaluations: vec![],
            })
        }
        Operation::Migrate { allocation } => Command::AllocationDesiredTransition(AllocationDesiredTransitions {
            transitions: vec![AllocationTransition {
                id: allocation_id(allocation),
                transition: DesiredTransition { migrate: Some(true), ..DesiredTransition::default() },
            }],
            evaluations: vec![],
        }),
        Operation::Plan(plans) => Command::PlanResults(PlanResults {
            plans: plans.iter().map(|plan| to_plan(state, plan)).collect(),
            evaluations: vec![],
        }),
        Operation::DeploymentStatus { deployment, status } => Command::DeploymentStatus(DeploymentStatusSet {
            update: DeploymentStatusUpdate {
                deployment_id: deployment_id(deployment),
                status: pick(DeploymentStatus::ALL, status),
                description: "as told".into(),
            },
            ..DeploymentStatusSet::default()
        }),
        Operation::SetHealth { deployment, allocation, healthy } => {
            let ids = vec![allocation_id(allocation)];
            let (healthy, unhealthy) = if healthy { (ids, vec![]) } else { (vec![], ids) };
            Command::DeploymentAllocHealth(DeploymentAllocHealth {
                id: deployment_id(deployment),
                healthy,
                unhealthy,
                ..DeploymentAllocHealth::default()
            })
        }
        Operation::DeleteDeployment { deployment } => {
            Command::DeploymentDelete(DeploymentDelete { ids: vec![deployment_id(deployment)] })
        }
        Operation::ReconcileSummaries => Command::JobSummariesReconcile,
    }
}

fn to_plan(state: &State, spec: &PlanSpec) -> Plan {
    let current = state.job("default", &job_name(spec.job));
    let shared = Arc::new(resources(4));
    let placements = spec
        .placements
        .iter()
        .enumerate()
        .map(|(position, placement)| Placement {
            id: allocation_id(placement.allocation),
            node_id: node_id(placement.node),
            index: position as u64,
            resources: placement.has_own_resources.then(|| Arc::new(resources(placement.size))),
            previous: if placement.previous < 12 { allocation_id(placement.previous) } else { AllocationId::NONE },
            deployment_id: spec.deployment.map(deployment_id).unwrap_or_default(),
            canary: placement.size == 5,
            ..Placement::default()
        })
        .collect();
    Plan {
        eval_id: evaluation_id(spec.job),
        all_at_once: spec.all_at_once,
        namespace: "default".into(),
        job_id: job_name(spec.job),
        job_version: current.map_or(0, |job| job.version) + u64::from(spec.stale),
        job_create_index: current.map_or(0, |job| job.create_index),
        snapshot_index: state.index(),
        placements: vec![PlacementBatch {
            task_group: "g".into(),
            resources: shared,
            placements,
            ..PlacementBatch::default()
        }],
        in_place: spec
            .in_place
            .iter()
            .map(|(id, size)| InPlaceUpdate {
                id: allocation_id(*id),
                deployment_id: spec.deployment.map(deployment_id).unwrap_or_default(),
                resources: (*size > 2).then(|| Arc::new(resources(*size))),
                metrics: None,
            })
            .collect(),
        stops: spec
            .stops
            .iter()
            .map(|(id, kind)| AllocationStop {
                id: allocation_id(*id),
                desired_status: if *kind == 0 { DesiredStatus::Run } else { DesiredStatus::Stop },
                client_status: match kind {
                    0 => Some(ClientStatus::Unknown),
                    1 => Some(ClientStatus::Lost),
                    _ => None,
                },
                ..AllocationStop::default()
            })
            .collect(),
        preemptions: spec
            .preemptions
            .iter()
            .map(|(id, by)| AllocationPreemption { id: allocation_id(*id), by: allocation_id(*by) })
            .collect(),
        deployment: spec.deployment.map(|number| Deployment {
            id: deployment_id(number),
            namespace: "default".into(),
            job_id: job_name(spec.job),
            job_version: current.map_or(0, |job| job.version),
            job_create_index: current.map_or(0, |job| job.create_index),
            task_groups: [(
                "g".into(),
                DeploymentState { progress_deadline: nomadd_model::Duration(10), ..DeploymentState::default() },
            )]
            .into(),
            ..Deployment::default()
        }),
        ..Plan::default()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 192, ..ProptestConfig::default() })]

    #[test]
    fn any_command_sequence_keeps_the_state_consistent(operations in prop::collection::vec(operation(), 1..60)) {
        let (mut state, mut replica) = (State::new(), State::new());
        for (position, operation) in operations.iter().enumerate() {
            let (index, now) = (10 + position as u64, Time(1_000 + position as i64));
            let command = to_command(&state, operation);
            let encoded = command.encode().unwrap();
            let earlier_state = state.clone();
            let before = earlier_state.verify();
            let applied = state.apply(index, now, command);
            prop_assert_eq!(earlier_state.verify(), before, "a held snapshot changed");
            let replica_applied = replica.apply(index, now, Command::decode(&encoded).unwrap());
            prop_assert_eq!(&applied.response, &replica_applied.response);
            prop_assert_eq!(&applied.changes, &replica_applied.changes);
            prop_assert_eq!(state.verify(), Vec::<String>::new(), "after {:?}", operation);
            prop_assert_eq!(state.overcommitted_nodes(), Vec::new(), "after {:?}", operation);
            prop_assert_eq!(state.index(), index);
        }
        prop_assert_eq!(&state, &replica);
        let mut bytes = Vec::new();
        snapshot::write(&state, &mut bytes).unwrap();
        let restored = snapshot::read(bytes.as_slice()).unwrap();
        prop_assert_eq!(restored.verify(), Vec::<String>::new());
        prop_assert_eq!(&restored, &state);
        let mut rewritten = Vec::new();
        snapshot::write(&restored, &mut rewritten).unwrap();
        prop_assert!(rewritten == bytes, "the restored state writes a different snapshot");
    }

    #[test]
    fn decoders_never_panic_on_arbitrary_bytes(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = Command::decode(&bytes);
        let _ = snapshot::read(bytes.as_slice());
    }
}
