//! Properties for any jobs and nodes: no overcommit, no infeasible node, a second evaluation changes nothing, unchanged
//! allocations stay, and the same seed gives the same plan.
use std::collections::BTreeSet;

use nomadd_model::{
    Affinity, ClientStatus, DesiredTransition, DisconnectStrategy, Duration, Job, JobType, NetworkResource, NodeStatus,
    Port, Spread, Trigger,
};
use nomadd_scheduler::ask::Ask;
use nomadd_scheduler::feasible;
use nomadd_scheduler::fleet::{capacity, is_ready};
use nomadd_scheduler::{Context, Outcome, Scheduler, process};
use proptest::prelude::*;

use crate::fixture::{Fixture, constraint, job, update_strategy};

#[derive(Debug, Clone)]
struct NodeSpec {
    cpu: i64,
    memory: i64,
    rack: u8,
    linux: bool,
    max_allocations: i64,
}

#[derive(Debug, Clone)]
struct JobSpec {
    count: i64,
    cpu: i64,
    memory: i64,
    constrained: bool,
    distinct_constraint_choice: u8,
    spread: bool,
    affinity: bool,
    static_port: bool,
    dynamic_ports: usize,
    max_parallel: i64,
    version: u8,
    disconnect_block_choice: u8,
}

#[derive(Debug, Clone)]
enum Step {
    Run(u8, JobSpec),
    Stop(u8),
    NodeDown(u8),
    NodeUp(u8),
    Ineligible(u8),
    Fail(u8),
    MarkAllRunning(u8),
    MarkAllHealthy(u8),
    AdvanceClock(u16),
    Drain(u8),
    Disconnect(u8),
    Reconnect(u8),
}

fn node_spec() -> impl Strategy<Value = NodeSpec> {
    (500..4_000i64, 256..4_096i64, 0..3u8, prop::bool::weighted(0.8), prop::sample::select(vec![0, 0, 2]))
        .prop_map(|(cpu, memory, rack, linux, max_allocations)| NodeSpec { cpu, memory, rack, linux, max_allocations })
}

fn job_spec() -> impl Strategy<Value = JobSpec> {
    (
        (0..7i64, 50..1_500i64, 32..1_500i64),
        (any::<bool>(), 0..4u8, any::<bool>(), any::<bool>()),
        (prop::bool::weighted(0.2), 0..3usize, 0..3i64, 0..3u8, 0..3u8),
    )
        .prop_map(|((count, cpu, memory), (constrained, distinct_constraint_choice, spread, affinity), tail)| {
            let (static_port, dynamic_ports, max_parallel, version, disconnect_block_choice) = tail;
            JobSpec {
                count,
                cpu,
                memory,
                constrained,
                distinct_constraint_choice,
                spread,
                affinity,
                static_port,
                dynamic_ports,
                max_parallel,
                version,
                disconnect_block_choice,
            }
        })
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => (0..3u8, job_spec()).prop_map(|(id, spec)| Step::Run(id, spec)),
        1 => (0..3u8).prop_map(Step::Stop),
        1 => (0..8u8).prop_map(Step::NodeDown),
        1 => (0..8u8).prop_map(Step::NodeUp),
        1 => (0..8u8).prop_map(Step::Ineligible),
        2 => (0..3u8).prop_map(Step::Fail),
        1 => (0..3u8).prop_map(Step::MarkAllRunning),
        1 => (0..3u8).prop_map(Step::MarkAllHealthy),
        1 => (1..400u16).prop_map(Step::AdvanceClock),
        1 => (0..3u8).prop_map(Step::Drain),
        1 => (0..8u8).prop_map(Step::Disconnect),
        1 => (0..8u8).prop_map(Step::Reconnect),
    ]
}

fn build_job(id: u8, spec: &JobSpec) -> Job {
    // The job type is derived from the name, because a job cannot change its type.
    let mut built = job(&format!("j{id}"), spec.count);
    built.kind = [JobType::Service, JobType::Batch, JobType::System][usize::from(id) % 3];
    let group = &mut built.task_groups[0];
    if built.kind == JobType::System {
        group.count = 1;
        group.reschedule_policy = None;
    }
    group.tasks[0].resources.cpu = spec.cpu;
    group.tasks[0].resources.memory_mb = spec.memory;
    group.tasks[0].env.insert("V".into(), spec.version.to_string());
    if spec.max_parallel > 0 && built.kind != JobType::Batch {
        group.update = update_strategy(spec.max_parallel);
    }
    if spec.static_port || spec.dynamic_ports > 0 {
        let port = |label: String, value| Port { label, value, ..Port::default() };
        group.networks = vec![NetworkResource {
            reserved_ports: if spec.static_port { vec![port("fix".into(), 9_000)] } else { Vec::new() },
            dynamic_ports: (0..spec.dynamic_ports).map(|index| port(format!("p{index}"), 0)).collect(),
            ..NetworkResource::default()
        }];
    }
    if spec.disconnect_block_choice > 0 {
        group.disconnect = Some(DisconnectStrategy {
            lost_after: Some(Duration::from_secs(300)),
            replace: spec.disconnect_block_choice > 1,
            ..DisconnectStrategy::default()
        });
    }
    if spec.constrained {
        built.constraints.push(constraint("${attr.kernel.name}", "=", "linux"));
    }
    match spec.distinct_constraint_choice {
        1 => built.constraints.push(constraint("", "distinct_hosts", "")),
        2 => built.constraints.push(constraint("${meta.rack}", "distinct_property", "2")),
        _ => {}
    }
    if built.kind != JobType::System {
        if spec.spread {
            built.spreads = vec![Spread { attribute: "${meta.rack}".into(), weight: 50, ..Spread::default() }];
        }
        if spec.affinity {
            built.affinities = vec![Affinity {
                l_target: "${meta.rack}".into(),
                operand: "=".into(),
                r_target: "r1".into(),
                weight: 60,
            }];
        }
    }
    built
}

fn check_no_overcommit(fixture: &Fixture) {
    for node in fixture.state.nodes() {
        let (usage, capacity) = (fixture.state.node_usage(node.id).unwrap(), capacity(node));
        assert!(usage.cpu_shares <= capacity.cpu && usage.memory_mb <= capacity.memory, "{usage:?} of {capacity:?}");
        assert!(node.node_max_allocs == 0 || i64::from(usage.allocations) <= node.node_max_allocs);
        for address in usage.addresses() {
            for port in usage.ports_on_address(address) {
                assert_eq!(usage.port_use_count(address, port), 1, "port {port} is assigned twice");
            }
        }
    }
}

fn check_constraints(fixture: &Fixture, job: &Job, outcome: &Outcome) {
    let Some(plan) = &outcome.plan else { return };
    let ask = Ask::new(job, &job.task_groups[0], &fixture.state);
    for placement in plan.placements.iter().flat_map(|batch| &batch.placements) {
        let node = fixture.state.node(placement.node_id).unwrap();
        assert!(is_ready(node) && feasible::is_in_pool_and_datacenters(job, node), "{node:?}");
        assert_eq!(feasible::check_class_and_node(&ask, node), Ok(()));
    }
    let live = fixture.live_allocations(&job.id);
    let current: Vec<_> = live.iter().filter(|alloc| alloc.job_version == job.version).collect();
    let hosts: BTreeSet<_> = current.iter().map(|alloc| alloc.node_id).collect();
    if job.constraints.iter().any(|rule| rule.operand == "distinct_hosts") && !plan.placements.is_empty() {
        assert_eq!(hosts.len(), current.len(), "two allocations on one host");
    }
    if job.kind == JobType::System {
        let node_ids: BTreeSet<_> = live.iter().map(|alloc| alloc.node_id).collect();
        assert_eq!(node_ids.len(), live.len(), "two allocations of a system job on one node");
    } else {
        // A disconnected allocation may return alongside its replacement, and report before its node does.
        let is_unreachable = |id| fixture.state.node(id).is_some_and(|node| node.status != NodeStatus::Ready);
        let reachable =
            live.iter().filter(|alloc| alloc.client_status != ClientStatus::Unknown && !is_unreachable(alloc.node_id));
        let reachable = reachable.count();
        assert!(reachable as i64 <= job.task_groups[0].count.max(0), "more allocations than the count: {reachable}");
    }
}

fn evaluate_and_check(fixture: &mut Fixture, id: &str, trigger: Trigger) {
    let evaluation = fixture.new_evaluation(id, trigger);
    let context = Context { now: fixture.now, seed: fixture.seed + 1 };
    let fresh = process(&fixture.state, &evaluation, &context);
    let repeated = Scheduler::default().process(&fixture.state, &evaluation, &context);
    assert_eq!(fresh.plan, repeated.plan, "the same seed gave a different plan");
    let outcome = fixture.dry_run(&evaluation);
    assert_eq!(fresh.plan, outcome.plan, "a scheduler with cached node data gave a different plan");
    assert_eq!(fresh.evaluation, outcome.evaluation);
    fixture.apply_outcome(&outcome);
    check_no_overcommit(fixture);
    if let Some(job) = fixture.state.job("default", id).cloned() {
        check_constraints(fixture, &job, &outcome);
        let queued: i64 = outcome.evaluation.queued_allocations.values().sum();
        assert_eq!(
            queued > 0,
            outcome.created_evaluations.iter().any(|created| created.triggered_by == Trigger::QueuedAllocs)
        );
    }
    let second = fixture.new_evaluation(id, trigger);
    let second = fixture.dry_run(&second);
    assert!(
        second.plan.is_none(),
        "a second evaluation changes something: {:#?}\nafter {:#?}",
        second.plan,
        outcome.plan
    );
}

fn apply_step(fixture: &mut Fixture, nodes: &[nomadd_model::NodeId], step: Step) {
    let job_name = |id: u8| format!("j{id}");
    match step {
        Step::Run(id, spec) => {
            let before: BTreeSet<_> = fixture.live_allocations(&job_name(id)).iter().map(|alloc| alloc.id).collect();
            let old = fixture.state.job("default", &job_name(id)).cloned();
            let new = fixture.register(build_job(id, &spec));
            evaluate_and_check(fixture, &job_name(id), Trigger::JobRegister);
            let unchanged = old.is_some_and(|old| old.version == new.version && !old.stop);
            if unchanged {
                let after: BTreeSet<_> = fixture.live_allocations(&job_name(id)).iter().map(|alloc| alloc.id).collect();
                assert!(before.is_subset(&after), "the same job moved its allocations");
            }
        }
        Step::Stop(id) => {
            if fixture.state.job("default", &job_name(id)).is_some() {
                fixture.stop(&job_name(id));
                evaluate_and_check(fixture, &job_name(id), Trigger::JobDeregister);
                assert!(fixture.live_allocations(&job_name(id)).is_empty());
            }
        }
        Step::NodeDown(index) => {
            change_node(fixture, nodes, index, |fixture, id| fixture.set_node_status(id, NodeStatus::Down))
        }
        Step::NodeUp(index) => {
            change_node(fixture, nodes, index, |fixture, id| fixture.set_node_status(id, NodeStatus::Ready))
        }
        Step::Ineligible(index) => change_node(fixture, nodes, index, |fixture, id| fixture.mark_ineligible(id)),
        Step::Fail(id) => {
            if let Some(alloc) = fixture.live_allocations(&job_name(id)).first() {
                fixture.set_client_status(alloc.id, ClientStatus::Failed);
                evaluate_and_check(fixture, &job_name(id), Trigger::RetryFailedAlloc);
            }
        }
        Step::Drain(id) => {
            if let Some(alloc) = fixture.live_allocations(&job_name(id)).first() {
                let transition = DesiredTransition { migrate: Some(true), ..DesiredTransition::default() };
                fixture.set_desired_transition(alloc.id, transition);
                evaluate_and_check(fixture, &job_name(id), Trigger::NodeDrain);
            }
        }
        Step::Disconnect(index) => {
            change_node(fixture, nodes, index, |fixture, id| fixture.set_node_status(id, NodeStatus::Disconnected));
        }
        Step::Reconnect(index) => change_node(fixture, nodes, index, |fixture, id| {
            fixture.set_node_status(id, NodeStatus::Ready);
            let on_node: Vec<_> = fixture.state.allocations_by_node(id).cloned().collect();
            for alloc in on_node.iter().filter(|alloc| alloc.client_status == ClientStatus::Unknown) {
                fixture.set_client_status(alloc.id, ClientStatus::Running);
            }
        }),
        Step::MarkAllRunning(id) => fixture.mark_all_running(&job_name(id)),
        Step::MarkAllHealthy(id) => {
            fixture.mark_all_healthy(&job_name(id));
            if fixture.state.job("default", &job_name(id)).is_some() {
                evaluate_and_check(fixture, &job_name(id), Trigger::DeploymentWatcher);
            }
        }
        Step::AdvanceClock(seconds) => {
            fixture.advance_clock(i64::from(seconds));
            evaluate_all(fixture);
        }
    }
}

fn change_node(
    fixture: &mut Fixture,
    nodes: &[nomadd_model::NodeId],
    index: u8,
    change: impl FnOnce(&mut Fixture, nomadd_model::NodeId),
) {
    change(fixture, nodes[usize::from(index) % nodes.len()]);
    evaluate_all(fixture);
}

fn evaluate_all(fixture: &mut Fixture) {
    for id in 0..3u8 {
        if fixture.state.job("default", &format!("j{id}")).is_some() {
            evaluate_and_check(fixture, &format!("j{id}"), Trigger::NodeUpdate);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 256, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_for_any_sequence_of_steps(
        specs in prop::collection::vec(node_spec(), 1..8),
        steps in prop::collection::vec(step(), 1..14),
    ) {
        let mut fixture = Fixture::new();
        let nodes = fixture.add_nodes(specs.len(), |index, node| {
            let spec = &specs[index];
            node.node_resources.cpu.cpu_shares = spec.cpu;
            node.node_resources.memory.memory_mb = spec.memory;
            node.node_max_allocs = spec.max_allocations;
            node.meta.insert("rack".into(), format!("r{}", spec.rack).into());
            if !spec.linux {
                node.attributes.insert("kernel.name".into(), "plan9".into());
            }
        });
        for step in steps {
            apply_step(&mut fixture, &nodes, step);
        }
    }

    #[test]
    fn scaling_up_keeps_existing_allocations(count in 1..30i64, extra in 1..20i64, nodes in 1..6usize) {
        let mut fixture = Fixture::new();
        fixture.add_nodes(nodes, |_, _| {});
        fixture.register_and_evaluate(job("web", count));
        let before: BTreeSet<_> = fixture.live_allocations("web").iter().map(|alloc| alloc.id).collect();
        fixture.register_and_evaluate(job("web", count + extra));
        let after: BTreeSet<_> = fixture.live_allocations("web").iter().map(|alloc| alloc.id).collect();
        prop_assert!(before.is_subset(&after));
        prop_assert_eq!(after.len() as i64, (count + extra).min(nodes as i64 * 8));
    }
}
