//! System and sysbatch jobs, preemption, and the assignment of ports, cores and devices.

use std::sync::Arc;

use nomadd_model::{
    Allocation, ClientStatus, DeploymentStatus, Job, JobType, NetworkResource, Node, NodeNetworkAddress, NodeStatus,
    Port, SchedulerConfiguration, SecretId, Trigger,
};
use nomadd_scheduler::Outcome;
use nomadd_state::{Command, NodeRegister, SchedulerConfigurationSet};

use crate::fixture::{Fixture, constraint, disconnect_block, job, static_port, update_strategy};

fn system_job(id: &str) -> Job {
    let mut system = job(id, 1);
    system.kind = JobType::System;
    system.task_groups[0].reschedule_policy = None;
    system
}

fn require_linux(job: &mut Job) {
    job.constraints.push(constraint("${attr.kernel.name}", "=", "linux"));
}

fn enable_preemption(fixture: &mut Fixture, service: bool) {
    let mut config = SchedulerConfiguration::default();
    config.preemption_config.service_scheduler_enabled = service;
    config.preemption_config.system_scheduler_enabled = true;
    fixture.apply(Command::SchedulerConfigurationSet(SchedulerConfigurationSet { config, check_index: None }));
}

#[test]
fn system_job_runs_once_on_every_node_including_new_ones() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |_, _| {});
    fixture.register_and_evaluate(system_job("agent"));
    assert_eq!(fixture.live_allocation_names("agent"), ["agent.g[0]", "agent.g[0]", "agent.g[0]"]);
    assert!(fixture.evaluate("agent").plan.is_none());
    fixture.add_nodes(1, |_, _| {});
    fixture.evaluate("agent");
    assert_eq!(fixture.live_allocations("agent").len(), 4);
}

/// A system job with `disconnect`, which runs on the only node.
fn cluster_with_disconnect_job() -> (Fixture, Arc<Allocation>) {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    let mut agent = system_job("agent");
    agent.task_groups[0].disconnect = disconnect_block(false);
    fixture.register_and_evaluate(agent);
    fixture.mark_all_running("agent");
    let alloc = fixture.live_allocations("agent")[0].clone();
    (fixture, alloc)
}

#[test]
fn an_unknown_allocation_of_a_system_job_is_lost_after_its_timeout() {
    let (mut fixture, alloc) = cluster_with_disconnect_job();
    fixture.set_node_status(alloc.node_id, NodeStatus::Disconnected);
    let evaluation = fixture.new_evaluation("agent", Trigger::NodeUpdate);
    let outcome = fixture.dry_run(&evaluation);
    // The plan is applied slightly later, which is when the allocation is marked unknown.
    fixture.advance_clock(2);
    fixture.apply_outcome(&outcome);
    assert_eq!(fixture.state.allocation(alloc.id).unwrap().client_status, ClientStatus::Unknown);
    fixture.now = outcome.created_evaluations[0].wait_until;
    fixture.process(&outcome.created_evaluations[0]);
    assert_eq!(fixture.state.allocation(alloc.id).unwrap().client_status, ClientStatus::Lost);
}

#[test]
fn a_system_allocation_that_reports_before_its_node_is_not_marked_unknown_again() {
    let (mut fixture, alloc) = cluster_with_disconnect_job();
    fixture.set_node_status(alloc.node_id, NodeStatus::Disconnected);
    fixture.evaluate("agent");
    fixture.set_client_status(alloc.id, ClientStatus::Running);
    assert!(fixture.evaluate("agent").plan.is_none());
}

#[test]
fn a_system_allocation_follows_the_disconnect_rules_of_its_own_version() {
    let (mut fixture, alloc) = cluster_with_disconnect_job();
    fixture.register(system_job("agent"));
    fixture.set_node_status(alloc.node_id, NodeStatus::Disconnected);
    fixture.evaluate("agent");
    assert_eq!(fixture.state.allocation(alloc.id).unwrap().client_status, ClientStatus::Unknown);
}

#[test]
fn an_allocation_stopped_by_a_host_shutdown_is_lost_if_its_host_never_returns() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    let mut agent = system_job("agent");
    agent.task_groups[0].disconnect = disconnect_block(false);
    fixture.register_and_evaluate(agent);
    let alloc = fixture.live_allocations("agent")[0].clone();
    fixture.report_host_shutdown(alloc.id);
    fixture.set_node_status(alloc.node_id, NodeStatus::Disconnected);
    fixture.evaluate("agent");
    fixture.advance_clock(600);
    fixture.evaluate("agent");
    assert_eq!(fixture.state.allocation(alloc.id).unwrap().client_status, ClientStatus::Lost);
}

#[test]
fn system_allocation_stops_when_its_node_leaves_the_pool() {
    let mut fixture = Fixture::new();
    let nodes = fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(system_job("agent"));
    let mut moved = Node::clone(fixture.state.node(nodes[0]).unwrap());
    moved.node_pool = "gpu".into();
    let (node, secret) = (Arc::new(moved), SecretId([7; 16]));
    fixture.apply(Command::NodeRegister(NodeRegister { node, secret, evaluations: Vec::new() }));
    fixture.evaluate("agent");
    assert_eq!(fixture.live_allocations("agent").iter().map(|alloc| alloc.node_id).collect::<Vec<_>>(), [nodes[1]]);
}

#[test]
fn a_restarted_system_job_reuses_its_own_capacity_without_preempting() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    let mut agent = system_job("agent");
    (agent.priority, agent.task_groups[0].tasks[0].resources.cpu) = (80, 2_000);
    fixture.register_and_evaluate(agent.clone());
    let mut web = job("web", 4);
    web.priority = 20;
    fixture.register_and_evaluate(web);
    fixture.stop("agent");
    fixture.evaluate("agent");
    fixture.register_and_evaluate(agent.clone());
    assert_eq!((fixture.live_allocations("agent").len(), fixture.live_allocations("web").len()), (1, 4));
    agent.task_groups[0].tasks[0].resources.cpu = 2_500;
    fixture.stop("agent");
    fixture.evaluate("agent");
    fixture.register_and_evaluate(agent);
    assert_eq!(
        (fixture.live_allocations("agent").len(), fixture.live_allocations("web").len()),
        (1, 3),
        "it preempts when it needs more than it held"
    );
}

#[test]
fn a_system_job_of_count_0_runs_nowhere() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(system_job("agent"));
    let mut scaled_to_zero = system_job("agent");
    scaled_to_zero.task_groups[0].count = 0;
    fixture.register_and_evaluate(scaled_to_zero);
    assert!(fixture.live_allocations("agent").is_empty());
    assert!(fixture.evaluate("agent").plan.is_none());
}

#[test]
fn filtered_nodes_fail_a_placement_only_if_no_node_is_feasible() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |index, node| {
        if index == 0 {
            node.attributes.insert("kernel.name".into(), "plan9".into());
        }
    });
    let mut agent = system_job("agent");
    require_linux(&mut agent);
    let outcome = fixture.register_and_evaluate(agent);
    assert_eq!(fixture.live_allocations("agent").len(), 1);
    assert!(outcome.evaluation.failed_tg_allocs.is_empty());

    let mut infeasible = system_job("none");
    require_linux(&mut infeasible);
    infeasible.constraints[0].r_target = "windows".into();
    let outcome = fixture.register_and_evaluate(infeasible);
    let metric = &outcome.evaluation.failed_tg_allocs["g"];
    assert_eq!(metric.constraint_filtered["${attr.kernel.name} = windows"], 2);
    assert!(outcome.created_evaluations.is_empty(), "nothing to wait for");
}

#[test]
fn a_full_node_blocks_a_system_job() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |index, node| node.node_resources.memory.memory_mb = if index == 0 { 100 } else { 1_000 });
    let outcome = fixture.register_and_evaluate(system_job("agent"));
    assert_eq!(fixture.live_allocations("agent").len(), 1);
    assert_eq!(outcome.evaluation.failed_tg_allocs["g"].dimension_exhausted["memory"], 1);
    assert_eq!(outcome.evaluation.queued_allocations["g"], 1);
    assert_eq!(outcome.created_evaluations.len(), 1);
}

#[test]
fn a_system_job_blocked_on_a_full_node_does_not_restart_in_a_loop_elsewhere() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |index, node| node.node_resources.memory.memory_mb = if index == 0 { 100 } else { 1_000 });
    let blocked_id = fixture.register_and_evaluate(system_job("agent")).created_evaluations[0].id;
    for expected_live in [1, 0] {
        let last = fixture.live_allocations("agent")[0].id;
        fixture.set_client_status(last, ClientStatus::Failed);
        // The freed capacity unblocks the evaluation.
        let unblocked = fixture.state.evaluation(blocked_id).unwrap().clone();
        fixture.process(&unblocked);
        assert_eq!(fixture.live_allocations("agent").len(), expected_live);
    }
    fixture.evaluate("agent");
    assert_eq!(fixture.live_allocations("agent").len(), 1, "a new evaluation places it again");
}

#[test]
fn a_sysbatch_runs_once_per_node_and_version() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    let mut sysbatch_job = system_job("sweep");
    sysbatch_job.kind = JobType::SystemBatch;
    fixture.register_and_evaluate(sysbatch_job.clone());
    for allocation in fixture.live_allocations("sweep") {
        fixture.set_client_status(allocation.id, ClientStatus::Complete);
    }
    assert!(fixture.evaluate("sweep").plan.is_none());
    sysbatch_job.task_groups[0].tasks[0].env.insert("A".into(), "b".into());
    fixture.register_and_evaluate(sysbatch_job);
    assert_eq!(fixture.live_allocations("sweep").len(), 2);
}

#[test]
fn sysbatch_that_completed_while_its_node_was_down_does_not_run_again() {
    for killed in [false, true] {
        let mut fixture = Fixture::new();
        let nodes = fixture.add_nodes(1, |_, _| {});
        let mut sysbatch_job = system_job("sweep");
        sysbatch_job.kind = JobType::SystemBatch;
        fixture.register_and_evaluate(sysbatch_job);
        fixture.mark_all_running("sweep");
        let first = fixture.live_allocations("sweep")[0].id;
        fixture.set_node_status(nodes[0], NodeStatus::Down);
        fixture.evaluate("sweep");
        fixture.set_node_status(nodes[0], NodeStatus::Ready);
        match killed {
            true => fixture.report_killed(first),
            false => fixture.set_client_status(first, ClientStatus::Complete),
        }
        fixture.evaluate("sweep");
        assert_eq!(fixture.live_allocations("sweep").len(), usize::from(killed), "killed: {killed}");
    }
}

#[test]
fn system_deployment_succeeds_and_updates_one_node_at_a_time() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |_, _| {});
    let mut agent = rolling_system_job("agent");
    let outcome = fixture.register_and_evaluate(agent.clone());
    assert_eq!(outcome.plan.unwrap().deployment.unwrap().task_groups["g"].desired_total, 3);
    for allocation in fixture.live_allocations("agent") {
        fixture.set_health(allocation.id, true);
    }
    let final_plan = fixture.evaluate("agent").plan.unwrap();
    assert_eq!(final_plan.deployment_updates[0].status, DeploymentStatus::Successful);
    agent.task_groups[0].tasks[0].env.insert("A".into(), "b".into());
    let outcome = fixture.register_and_evaluate(agent);
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].destructive_update, 1);
    let new: Vec<_> = fixture.live_allocations("agent").into_iter().filter(|alloc| alloc.job_version == 1).collect();
    assert_eq!(new.len(), 1);
    assert!(fixture.evaluate("agent").plan.is_none());
    fixture.set_health(new[0].id, true);
    fixture.evaluate("agent");
    assert_eq!(fixture.live_allocations("agent").iter().filter(|alloc| alloc.job_version == 1).count(), 2);
}

fn rolling_system_job(id: &str) -> Job {
    let mut agent = system_job(id);
    agent.task_groups[0].update = update_strategy(1);
    agent
}

#[test]
fn full_node_does_not_block_a_deployment() {
    let mut fixture = Fixture::new();
    let nodes =
        fixture.add_nodes(3, |index, node| node.node_resources.memory.memory_mb = if index == 0 { 100 } else { 1_000 });
    let desired_total = |outcome: Outcome| outcome.plan.unwrap().deployment.unwrap().task_groups["g"].desired_total;
    assert_eq!(desired_total(fixture.register_and_evaluate(rolling_system_job("agent"))), 2);
    fixture.set_node_status(nodes[1], NodeStatus::Down);
    assert_eq!(desired_total(fixture.evaluate("agent")), 1, "a node that goes down is not counted either");
    fixture.set_health(fixture.live_allocations("agent")[0].id, true);
    let final_outcome = fixture.evaluate("agent");
    assert_eq!(final_outcome.plan.unwrap().deployment_updates[0].status, DeploymentStatus::Successful);
    assert_eq!(final_outcome.evaluation.queued_allocations["g"], 1);

    // If the update does not fit on one node, it continues on the next.
    let mut larger = rolling_system_job("agent");
    larger.task_groups[0].tasks[0].resources.memory_mb = 900;
    let mut other = job("other", 1);
    other.task_groups[0].tasks[0].resources.memory_mb = 500;
    fixture.register_and_evaluate(other);
    fixture.set_node_status(nodes[1], NodeStatus::Ready);
    fixture.evaluate("agent");
    fixture.register_and_evaluate(larger);
    assert_eq!(fixture.live_allocations("agent").iter().filter(|alloc| alloc.job_version == 1).count(), 1);
}

#[test]
fn system_job_is_placed_on_new_nodes_after_its_deployment_failed() {
    let mut fixture = Fixture::new();
    let nodes = fixture.add_nodes(2, |_, _| {});
    let deployment = fixture.register_and_evaluate(rolling_system_job("agent")).plan.unwrap().deployment.unwrap().id;
    fixture.set_deployment_status(deployment, DeploymentStatus::Failed);
    fixture.set_node_status(nodes[0], NodeStatus::Down);
    fixture.evaluate("agent");
    fixture.set_node_status(nodes[0], NodeStatus::Ready);
    fixture.add_nodes(1, |_, _| {});
    fixture.evaluate("agent");
    assert_eq!(fixture.live_allocations("agent").len(), 3);
}

#[test]
fn a_system_allocation_of_a_lost_node_is_lost_and_not_replaced() {
    let mut fixture = Fixture::new();
    let nodes = fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(system_job("agent"));
    fixture.mark_all_running("agent");
    fixture.set_node_status(nodes[0], NodeStatus::Down);
    let evaluation = fixture.new_evaluation("agent", Trigger::NodeUpdate);
    fixture.process(&evaluation);
    assert_eq!(fixture.live_allocations("agent").len(), 1);
    fixture.set_node_status(nodes[0], NodeStatus::Ready);
    fixture.evaluate("agent");
    assert_eq!(fixture.live_allocations("agent").len(), 2);
}

#[test]
fn stopping_system_allocation_is_lost_when_its_node_goes_down() {
    let mut fixture = Fixture::new();
    let nodes = fixture.add_nodes(1, |_, _| {});
    fixture.register_and_evaluate(system_job("agent"));
    fixture.mark_all_running("agent");
    fixture.stop("agent");
    fixture.evaluate("agent");
    fixture.set_node_status(nodes[0], NodeStatus::Down);
    fixture.evaluate("agent");
    assert_eq!(fixture.allocations("agent")[0].client_status, ClientStatus::Lost);
    assert!(fixture.evaluate("agent").plan.is_none());
}

#[test]
fn higher_priority_job_preempts_only_if_preemption_is_enabled() {
    for (enabled, placed) in [(false, 0), (true, 1)] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(2, |_, _| {});
        enable_preemption(&mut fixture, enabled);
        let mut low = job("low", 16);
        low.priority = 20;
        fixture.register_and_evaluate(low);
        assert_eq!(fixture.live_allocations("low").len(), 16, "both nodes are full");
        let mut high = job("high", 1);
        high.priority = 80;
        high.task_groups[0].tasks[0].resources.cpu = 900;
        let outcome = fixture.register_and_evaluate(high);
        assert_eq!(fixture.live_allocations("high").len(), placed, "{enabled}");
        if enabled {
            let victims = outcome.plan.unwrap().preemptions;
            assert_eq!(victims.len(), 2);
            let victim = fixture.state.allocation(victims[0].id).unwrap();
            assert_eq!(victim.preempted_by_allocation, fixture.live_allocations("high")[0].id);
            assert!(victim.desired_description.starts_with("Preempted by alloc ID "));
            let annotations = outcome.annotations.unwrap();
            assert_eq!(annotations.preempted_allocs.len(), 2);
            assert_eq!(annotations.desired_tg_updates["g"].preemptions, 2);
            fixture.add_nodes(1, |_, _| {});
            fixture.evaluate("low");
            let next = fixture.state.allocation(victims[0].id).unwrap().next_allocation;
            assert!(next.is_some(), "the successor inherits the disk, even before the victim has stopped");
        }
    }
}

#[test]
fn preempted_batch_allocation_is_replaced_unless_it_completed() {
    for (killed, started) in [(true, true), (true, false), (false, true)] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(1, |_, _| {});
        enable_preemption(&mut fixture, true);
        let mut backup = job("backup", 1);
        (backup.kind, backup.priority) = (JobType::Batch, 20);
        backup.task_groups[0].tasks[0].resources.cpu = 3_000;
        fixture.register_and_evaluate(backup);
        let first = fixture.live_allocations("backup")[0].id;
        let mut high = job("high", 1);
        (high.priority, high.task_groups[0].tasks[0].resources.cpu) = (80, 2_000);
        fixture.register_and_evaluate(high);
        match (killed, started) {
            (true, true) => fixture.report_killed(first),
            (true, false) => fixture.report_never_started(first),
            (false, _) => fixture.set_client_status(first, ClientStatus::Complete),
        }
        let outcome = fixture.evaluate("backup");
        assert_eq!(outcome.evaluation.queued_allocations["g"], i64::from(killed), "killed: {killed}");
        fixture.stop("high");
        fixture.evaluate("high");
        let last = fixture.allocations("high")[0].id;
        fixture.report_killed(last);
        fixture.evaluate("backup");
        assert_eq!(fixture.live_allocations("backup").len(), usize::from(killed));
    }
}

#[test]
fn jobs_of_similar_priority_are_not_preempted() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    enable_preemption(&mut fixture, true);
    let mut low = job("low", 8);
    low.priority = 41;
    fixture.register_and_evaluate(low);
    fixture.register_and_evaluate(job("high", 1));
    assert!(fixture.live_allocations("high").is_empty());
}

#[test]
fn a_static_port_is_preempted_from_a_lower_priority_job() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    enable_preemption(&mut fixture, true);
    let job_with_port = |id: &str, priority, value| {
        let mut job = job(id, 1);
        job.priority = priority;
        job.task_groups[0].networks = static_port("http", value);
        job
    };
    let job_with_port_8080 = |id: &str, priority| job_with_port(id, priority, 8080);
    fixture.register_and_evaluate(job_with_port("lowest", 10, 8081));
    fixture.register_and_evaluate(job_with_port_8080("low", 20));
    let outcome = fixture.register_and_evaluate(job_with_port_8080("peer", 25));
    let metric = &outcome.evaluation.failed_tg_allocs["g"];
    assert_eq!(metric.dimension_exhausted["network: reserved port collision http=8080"], 1);
    fixture.register_and_evaluate(job_with_port_8080("high", 80));
    assert_eq!((fixture.live_allocations("low").len(), fixture.live_allocations("high").len()), (0, 1));
    assert_eq!(fixture.live_allocations("lowest").len(), 1, "it has another port");
}

#[test]
fn port_reserved_under_another_alias_of_the_address_excludes_the_node() {
    let mut fixture = Fixture::new();
    let nodes = fixture.add_nodes(2, |index, node| {
        if index == 0 {
            // This node would be the best, except for the port.
            node.node_resources.memory.memory_mb = 1_000;
            let public = NodeNetworkAddress {
                address: "10.0.0.1".into(),
                alias: "public".into(),
                reserved_ports: "22,80".into(),
                ..NodeNetworkAddress::default()
            };
            node.node_resources.node_networks[0].addresses.push(public);
        }
    });
    let mut web = job("web", 1);
    web.task_groups[0].networks = static_port("http", 80);
    fixture.register_and_evaluate(web);
    assert_eq!(fixture.live_allocations("web")[0].node_id, nodes[1]);
}

#[test]
fn host_network_of_a_port_is_interpolated_per_node() {
    for key in ["uplink", "unique.uplink"] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(2, |index, node| {
            node.meta.insert(key.into(), format!("net{index}").into());
            for index in 0..2 {
                let (address, alias) = (format!("192.0.2.{index}"), format!("net{index}"));
                let address = NodeNetworkAddress { address, alias, ..NodeNetworkAddress::default() };
                node.node_resources.node_networks[0].addresses.push(address);
            }
        });
        let mut web = system_job("web");
        let host_network = format!("${{meta.{key}}}");
        let port = Port { label: "http".into(), value: 80, host_network, ..Port::default() };
        let network = NetworkResource { reserved_ports: vec![port], ..NetworkResource::default() };
        web.task_groups[0].networks = vec![network];
        fixture.register_and_evaluate(web);
        let host_ip = |alloc: &Arc<Allocation>| alloc.allocated_resources.shared.ports[0].host_ip.to_string();
        let mut host_ips: Vec<String> = fixture.live_allocations("web").iter().map(host_ip).collect();
        host_ips.sort_unstable();
        assert_eq!(host_ips, ["192.0.2.0", "192.0.2.1"], "{key}");
    }
}

#[test]
fn a_job_that_is_stopped_and_run_again_does_not_wait_for_its_own_port() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |_, _| {});
    let mut db = job("db", 3);
    db.task_groups[0].networks = static_port("db", 5432);
    fixture.register_and_evaluate(db.clone());
    let nodes =
        |fixture: &Fixture| fixture.live_allocations("db").iter().map(|alloc| alloc.node_id).collect::<Vec<_>>();
    let before = nodes(&fixture);
    fixture.stop("db");
    fixture.evaluate("db");
    let mut other = db.clone();
    (other.id, other.name) = ("other".into(), "other".into());
    fixture.register_and_evaluate(other);
    assert!(fixture.live_allocations("other").is_empty(), "the first one may still run");
    fixture.register_and_evaluate(db);
    assert_eq!((before.len(), nodes(&fixture)), (3, before), "each is on the node of its stopping predecessor");
}

#[test]
fn reserved_cores_are_exclusive() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, node| node.reserved_resources.cpu.reserved_cpu_cores = vec![0]);
    let mut job_with_cores = job("pinned", 2);
    job_with_cores.task_groups[0].tasks[0].resources.cores = 2;
    let outcome = fixture.register_and_evaluate(job_with_cores);
    let live = fixture.live_allocations("pinned");
    let cpu = &live[0].allocated_resources.tasks["t"].cpu;
    assert_eq!((live.len(), cpu.reserved_cores.as_slice(), cpu.cpu_shares), (1, &[1, 2][..], 2_000));
    assert_eq!(outcome.evaluation.failed_tg_allocs["g"].dimension_exhausted["cores"], 1);
}

#[test]
fn dynamic_ports_of_a_node_never_collide() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, node| {
        node.node_resources.cpu.cpu_shares = 100_000;
        node.node_resources.memory.memory_mb = 100_000;
        node.node_resources.min_dynamic_port = 20_000;
        node.node_resources.max_dynamic_port = 20_019;
    });
    let mut web = job("web", 25);
    let port = Port { label: "http".into(), to: -1, ..Port::default() };
    web.task_groups[0].networks = vec![NetworkResource { dynamic_ports: vec![port], ..NetworkResource::default() }];
    let outcome = fixture.register_and_evaluate(web);
    let mut ports: Vec<i64> =
        fixture.live_allocations("web").iter().map(|alloc| alloc.allocated_resources.shared.ports[0].value).collect();
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 20);
    let metric = &outcome.evaluation.failed_tg_allocs["g"];
    assert_eq!(metric.dimension_exhausted["network: dynamic port selection failed"], 1);
    assert_eq!(metric.coalesced_failures, 4);
}

/// A job with `count` identical groups and one job-level constraint.
fn with_groups_and_constraint(mut job: Job, count: usize, left: &str, operator: &str) -> Job {
    let group = job.task_groups[0].clone();
    job.task_groups = vec![group; count];
    for (index, group) in job.task_groups.iter_mut().enumerate() {
        group.name = format!("g{index}").into();
    }
    job.constraints = vec![constraint(left, operator, "")];
    job
}

#[test]
fn job_level_distinct_constraints_apply_across_groups() {
    for (left, operator, expected) in [("", "distinct_hosts", 3), ("${meta.rack}", "distinct_property", 2)] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(3, |index, node| {
            node.meta.insert("rack".into(), format!("r{}", index % 2).into());
        });
        fixture.register_and_evaluate(with_groups_and_constraint(job("web", 1), 4, left, operator));
        let hosts: std::collections::BTreeSet<_> =
            fixture.live_allocations("web").iter().map(|alloc| alloc.node_id).collect();
        assert_eq!((fixture.live_allocations("web").len(), hosts.len()), (expected, expected), "{operator}");
    }
}

#[test]
fn distinct_hosts_does_not_separate_the_groups_of_a_system_job() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(with_groups_and_constraint(system_job("agent"), 2, "", "distinct_hosts"));
    assert_eq!(fixture.live_allocations("agent").len(), 4);
    let mut newer = with_groups_and_constraint(system_job("agent"), 2, "", "distinct_hosts");
    newer.priority = 60;
    let desired = fixture.register_and_evaluate(newer).annotations.unwrap().desired_tg_updates;
    assert_eq!((desired["g0"].in_place_update, desired["g1"].in_place_update), (2, 2));
}

#[test]
fn distinct_constraints_are_enforced_and_reported_in_metrics() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(4, |index, node| {
        node.meta.insert("rack".into(), format!("r{}", index % 2).into());
    });
    let distinct = |id: &str, left: &str, operator: &str, right: &str, count| {
        let mut job = job(id, count);
        job.constraints = vec![constraint(left, operator, right)];
        job
    };
    let outcome = fixture.register_and_evaluate(distinct("hosts", "", "distinct_hosts", "", 5));
    assert_eq!(fixture.live_allocations("hosts").len(), 4);
    assert_eq!(outcome.evaluation.failed_tg_allocs["g"].constraint_filtered["distinct_hosts"], 4);
    let outcome = fixture.register_and_evaluate(distinct("racks", "${meta.rack}", "distinct_property", "", 3));
    assert_eq!(fixture.live_allocations("racks").len(), 2);
    let filtered = &outcome.evaluation.failed_tg_allocs["g"].constraint_filtered;
    assert_eq!(filtered["distinct_property: ${meta.rack}=r0 used by 1 allocs"], 2);
    let outcome = fixture.register_and_evaluate(distinct("shelf", "${meta.shelf}", "distinct_property", "", 1));
    let filtered = &outcome.evaluation.failed_tg_allocs["g"].constraint_filtered;
    assert_eq!(filtered["missing property \"${meta.shelf}\""], 4);
}
