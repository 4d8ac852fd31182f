//! The service registry's memory per service instance. This is a separate test binary because it replaces the
//! allocator.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nomadd_model::*;
use nomadd_state::*;

const INSTANCES: u64 = 5_000;
const MAX_BYTES_PER_INSTANCE: usize = 600;

static ALLOCATED: AtomicUsize = AtomicUsize::new(0);

/// Counts live bytes, each heap allocation rounded up to 16 as allocators do.
struct CountingAllocator;

// SAFETY: every call is passed on to the system allocator unchanged.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATED.fetch_add(layout.size().next_multiple_of(16), Ordering::Relaxed);
        // SAFETY: the caller upholds the contract of `alloc`.
        unsafe { System.alloc(layout) }
    }
    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        ALLOCATED.fetch_sub(layout.size().next_multiple_of(16), Ordering::Relaxed);
        // SAFETY: the caller upholds the contract of `dealloc`.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn pseudo_random_id(number: u64) -> AllocationId {
    AllocationId(u128::from(number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835).to_be_bytes())
}

#[test]
fn an_instance_with_tags_meta_and_a_check_stays_within_the_memory_limit() {
    let mut state = State::new();
    let node = Arc::new(Node { id: NodeId([1; 16]), status: NodeStatus::Ready, ..Node::default() });
    state.apply(1, Time(1), Command::NodeRegister(NodeRegister { node, ..Default::default() }));
    let task_groups = vec![TaskGroup { name: "g".into(), ..TaskGroup::default() }];
    let job = Arc::new(Job { id: "j".into(), namespace: "default".into(), task_groups, ..Job::default() });
    state.apply(2, Time(1), Command::JobRegister(JobRegister { job, ..Default::default() }));
    let place =
        |index| Placement { id: pseudo_random_id(index), node_id: NodeId([1; 16]), index, ..Placement::default() };
    let placements = (0..INSTANCES).map(place).collect();
    let placements = vec![PlacementBatch { task_group: "g".into(), placements, ..Default::default() }];
    let plan =
        Plan { namespace: "default".into(), job_id: "j".into(), job_create_index: 2, placements, ..Plan::default() };
    state.apply(3, Time(1), Command::PlanResults(PlanResults { plans: vec![plan], evaluations: Vec::new() }));

    let before = ALLOCATED.load(Ordering::Relaxed);
    for number in 0..INSTANCES {
        let (name, address) = (format!("service-{}", number % 100), format!("10.0.{}.{}", number / 256, number % 256));
        let output = format!("TCP connect {address}:20000: Success").into();
        let meta = [("external-source".to_owned(), "nomad".to_owned())].into();
        let instance = ServiceInstance {
            id: format!("_nomad-task-{}-group-g-{name}-http", pseudo_random_id(number)).into(),
            name: name.into(),
            address: address.into(),
            tags: vec!["production".into(), "traefik.enable=true".into()],
            extras: Some(Box::new(ServiceExtras { meta, ..ServiceExtras::default() })),
            checks: vec![InstanceCheck {
                name: "alive".into(),
                kind: "tcp".into(),
                state: CheckState::Passing,
                output,
            }],
            ..ServiceInstance::default()
        };
        let updates = vec![AllocationClientUpdate {
            id: pseudo_random_id(number),
            services: Some(vec![instance]),
            ..Default::default()
        }];
        let command = Command::AllocationClientUpdate(AllocationClientUpdates { updates, evaluations: Vec::new() });
        state.apply(4 + number, Time(1), command);
    }
    assert_eq!(state.service_count() as u64, INSTANCES);
    let bytes_per_instance = (ALLOCATED.load(Ordering::Relaxed) - before) / state.service_count();
    println!("{bytes_per_instance} bytes per instance");
    assert!(bytes_per_instance <= MAX_BYTES_PER_INSTANCE, "{bytes_per_instance} bytes per instance");
}
