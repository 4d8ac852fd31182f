//! Benchmarks the state alone: allocations upserted by plan results while a snapshot (a copy-on-write clone of the
//! state) is held, and memory per running allocation.
//!
//! `cargo bench -p nomadd-state` prints one JSON line per measurement. `NOMADD_BENCH_ALLOCATIONS` sets the number of
//! allocations (default 1,000,000). Memory is the growth of the process, including indexes, for running allocations
//! with three task events each.

use std::sync::Arc;
use std::time::Instant;

use nomadd_model::{
    AllocatedCpuResources, AllocatedMemoryResources, AllocatedResources, AllocatedTaskResources, AllocationId,
    AllocationMetric, ClientStatus, EvaluationId, Job, Node, NodeId, NodeStatus, Placement, PlacementBatch, Plan,
    SecretId, SharedStr, SmallMap, Task, TaskEvent, TaskEventKind, TaskGroup, TaskState, TaskStatus, Time, detail,
};
use nomadd_state::{
    AllocationClientUpdate, AllocationClientUpdates, Command, JobRegister, NodeRegister, PlanResults, Response, State,
    snapshot,
};

const NODES: usize = 5_000;
const JOBS: usize = 20;
const BATCH_SIZE: usize = 1_000;

/// A small generator (splitmix64).
struct Random(u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut value = self.0;
        value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        value ^ (value >> 31)
    }
    fn id(&mut self) -> [u8; 16] {
        let mut id = [0; 16];
        id[..8].copy_from_slice(&self.next().to_le_bytes());
        id[8..].copy_from_slice(&self.next().to_le_bytes());
        id
    }
}

/// Resident memory of this process in bytes.
fn resident_bytes() -> usize {
    let status = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    status.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).unwrap_or_default() * 4096
}

/// CPU time of this thread in seconds, which is more reliable than wall time on a shared machine.
fn cpu_seconds() -> f64 {
    let text = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    text.split(' ').next().and_then(|nanos| nanos.parse::<f64>().ok()).unwrap_or_default() / 1e9
}

fn node(id: NodeId, number: usize) -> Node {
    let mut node = Node { id, name: format!("node-{number}").into(), status: NodeStatus::Ready, ..Node::default() };
    for attribute in 0..60 {
        node.attributes.insert(format!("attribute.{attribute}").into(), format!("value {attribute}").into());
    }
    node.node_resources.cpu.cpu_shares = 1 << 40;
    node.node_resources.memory.memory_mb = 1 << 40;
    node.node_resources.disk.disk_mb = 1 << 40;
    node
}

fn job_name(number: usize) -> SharedStr {
    format!("job-{number}").into()
}

fn job(number: usize) -> Job {
    let task = Task { name: "server".into(), driver: "raw_exec".into(), ..Task::default() };
    let group = TaskGroup { name: "web".into(), tasks: vec![task], ..TaskGroup::default() };
    Job { id: job_name(number), namespace: "default".into(), task_groups: vec![group], ..Job::default() }
}

fn resources() -> Arc<AllocatedResources> {
    let mut resources = AllocatedResources::default();
    resources.shared.disk_mb = 300;
    let task = AllocatedTaskResources {
        cpu: AllocatedCpuResources { cpu_shares: 100, reserved_cores: Vec::new() },
        memory: AllocatedMemoryResources { memory_mb: 64, memory_max_mb: 0 },
        ..AllocatedTaskResources::default()
    };
    resources.tasks.insert("server".into(), task);
    Arc::new(resources)
}

fn plan(
    state: &State,
    random: &mut Random,
    nodes: &[NodeId],
    job_number: usize,
    first_index: usize,
) -> (Plan, Vec<AllocationId>) {
    let job_id = job_name(job_number);
    let current = state.job("default", &job_id);
    let mut ids = Vec::with_capacity(BATCH_SIZE);
    let prefix = random.next().to_le_bytes();
    let placements = (0..BATCH_SIZE)
        .map(|offset| {
            // As in the scheduler, the IDs of one evaluation share a prefix.
            let mut id = random.id();
            id[..2].copy_from_slice(&prefix[..2]);
            let id = AllocationId(id);
            ids.push(id);
            let node_id = nodes[(random.next() % nodes.len() as u64) as usize];
            Placement { id, node_id, index: (first_index + offset) as u64, ..Placement::default() }
        })
        .collect();
    let batch = PlacementBatch {
        job_version: None,
        task_group: "web".into(),
        resources: resources(),
        metrics: Some(Arc::new(AllocationMetric { nodes_evaluated: 14, ..AllocationMetric::default() })),
        placements,
    };
    let plan = Plan {
        eval_id: EvaluationId::from_random(random.id()),
        namespace: "default".into(),
        job_id,
        job_version: current.map_or(0, |job| job.version),
        job_create_index: current.map_or(0, |job| job.create_index),
        snapshot_index: state.index(),
        placements: vec![batch],
        ..Plan::default()
    };
    (plan, ids)
}

fn running_update(ids: &[AllocationId]) -> Command {
    let update = |id: &AllocationId| {
        let events = vec![
            TaskEvent::new(TaskEventKind::Received, Time(1_700_000_000_000_000_000)),
            TaskEvent::new(TaskEventKind::Setup, Time(1_700_000_000_100_000_000))
                .with_detail(detail::MESSAGE, "Building Task Directory"),
            TaskEvent::new(TaskEventKind::Started, Time(1_700_000_000_200_000_000)),
        ];
        let state = TaskState {
            events,
            started_at: Time(1_700_000_000_200_000_000),
            state: TaskStatus::Running,
            ..TaskState::default()
        };
        AllocationClientUpdate {
            id: *id,
            client_status: ClientStatus::Running,
            client_description: "Tasks are running".into(),
            task_states: SmallMap::from([(SharedStr::from("server"), state)]),
            ..AllocationClientUpdate::default()
        }
    };
    let updates = AllocationClientUpdates { updates: ids.iter().map(update).collect(), evaluations: Vec::new() };
    Command::AllocationClientUpdate(updates)
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let total: usize =
        std::env::var("NOMADD_BENCH_ALLOCATIONS").ok().and_then(|text| text.parse().ok()).unwrap_or(1_000_000);
    let mut random = Random(1);
    let mut state = State::new();
    let mut index = 1;
    let mut nodes = Vec::with_capacity(NODES);
    for number in 0..NODES {
        let id = NodeId::from_random(random.id());
        nodes.push(id);
        let register =
            NodeRegister { node: Arc::new(node(id, number)), secret: SecretId([1; 16]), ..NodeRegister::default() };
        state.apply(index, Time(1), Command::NodeRegister(register));
        index += 1;
    }
    for number in 0..JOBS {
        let register = JobRegister { job: Arc::new(job(number)), ..JobRegister::default() };
        state.apply(index, Time(1), Command::JobRegister(register));
        index += 1;
    }

    let before = resident_bytes();
    let mut placed = 0;
    let (mut plan_seconds, mut cpu_time, mut slowest, mut update_seconds) = (0.0f64, 0.0f64, 0.0f64, 0.0f64);
    let mut held_snapshot = state.clone();
    let mut all_ids = Vec::with_capacity(total);
    while placed < total {
        let (plan, ids) = plan(&state, &mut random, &nodes, placed / BATCH_SIZE % JOBS, placed);
        let command = Command::PlanResults(PlanResults { plans: vec![plan], evaluations: Vec::new() });
        let (start, cpu_start) = (Instant::now(), cpu_seconds());
        let applied = state.apply(index, Time(2), command);
        let elapsed = start.elapsed().as_secs_f64();
        cpu_time += cpu_seconds() - cpu_start;
        assert!(matches!(&applied.response, Response::Plans(results) if results[0].placed == BATCH_SIZE as u64));
        plan_seconds += elapsed;
        slowest = slowest.max(elapsed);
        // Drop the previous batch's snapshot and hold one of this batch.
        held_snapshot = state.clone();
        placed += ids.len();
        all_ids.extend(ids);
        index += 1;
    }
    print_result(
        "state: allocations upserted by plan results",
        "allocations/s",
        HIGHER_IS_BETTER,
        placed as f64 / plan_seconds,
        Some(150_000),
        placed,
    );
    print_result(
        "state: the same per second of CPU",
        "allocations/s",
        HIGHER_IS_BETTER,
        placed as f64 / cpu_time,
        None,
        placed,
    );
    print_result(
        "state: the same, slowest batch",
        "allocations/s",
        HIGHER_IS_BETTER,
        BATCH_SIZE as f64 / slowest,
        None,
        placed,
    );
    for ids in all_ids.chunks(BATCH_SIZE) {
        let encoded = running_update(ids).encode()?;
        let command = Command::decode(&encoded)?;
        let start = Instant::now();
        state.apply(index, Time(3), command);
        update_seconds += start.elapsed().as_secs_f64();
        held_snapshot = state.clone();
        index += 1;
    }
    print_result(
        "state: updates of clients",
        "allocations/s",
        HIGHER_IS_BETTER,
        all_ids.len() as f64 / update_seconds,
        None,
        placed,
    );
    let bytes_per_allocation = (resident_bytes() - before) as f64 / placed as f64;
    print_result(
        "state: memory per running allocation",
        "bytes",
        LOWER_IS_BETTER,
        bytes_per_allocation,
        Some(1536),
        placed,
    );
    assert_eq!(held_snapshot.allocation_count(), placed);

    let start = Instant::now();
    let mut bytes = Vec::new();
    snapshot::write(&state, &mut bytes)?;
    let rate = placed as f64 / start.elapsed().as_secs_f64();
    print_result("state: snapshot written", "allocations/s", HIGHER_IS_BETTER, rate, None, placed);
    print_result(
        "state: snapshot per allocation",
        "bytes",
        LOWER_IS_BETTER,
        bytes.len() as f64 / placed as f64,
        None,
        placed,
    );
    let start = Instant::now();
    let restored = snapshot::read(bytes.as_slice())?;
    let rate = placed as f64 / start.elapsed().as_secs_f64();
    print_result("state: snapshot read", "allocations/s", HIGHER_IS_BETTER, rate, None, placed);
    assert!(restored == state, "the snapshot round-trips");
    drop((restored, bytes));
    let start = Instant::now();
    let mut cloned_node_count = 0usize;
    for _ in 0..100_000 {
        cloned_node_count += std::hint::black_box(state.clone()).node_count();
    }
    print_result(
        "state: a snapshot taken",
        "ns",
        LOWER_IS_BETTER,
        start.elapsed().as_nanos() as f64 / 100_000.0,
        None,
        placed,
    );
    assert_eq!(cloned_node_count, NODES * 100_000);
    Ok(())
}

const LOWER_IS_BETTER: &str = "lower";
const HIGHER_IS_BETTER: &str = "higher";

/// Prints one measurement, with its goal if it has one.
fn print_result(name: &str, unit: &str, better: &str, value: f64, goal: Option<u32>, allocations: usize) {
    let load =
        format!("{allocations} allocations with 3 task events on {NODES} nodes, a snapshot held across every batch");
    let value = value.round();
    let line = serde_json::json!({
        "name": name, "unit": unit, "better": better, "samples": [value], "value": value, "goal": goal,
        "command": "cargo bench -p nomadd-state", "load": load,
    });
    println!("{line}");
}
