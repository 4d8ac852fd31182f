//! System and sysbatch jobs, preemption, and the assignment of ports, cores and devices.

use std::sync::Arc;

use nomadd_model::{
    Allocation, ClientStatus, DeploymentStatus, Job, JobType, NetworkResource, Node, NodeNetworkAddress, NodeStatus,
    Port, SchedulerConfiguration, SecretId, Trigger,
};
use nomadd_scheduler::Outcome;
use nomadd_state::{Command, NodeRegister, SchedulerConfigurationSet};

use crate::world::{World, constraint, disconnect, job, static_port, update};

fn system(id: &str) -> Job {
    let mut system = job(id, 1);
    system.kind = JobType::System;
    system.task_groups[0].reschedule_policy = None;
    system
}

fn only_linux(job: &mut Job) {
    job.constraints.push(constraint("${attr.kernel.name}", "=", "linux"));
}

fn enable_preemption(world: &mut World, service: bool) {
    let mut config = SchedulerConfiguration::default();
    config.preemption_config.service_scheduler_enabled = service;
    config.preemption_config.system_scheduler_enabled = true;
    world.apply(Command::SchedulerConfigurationSet(SchedulerConfigurationSet { config, check_index: None }));
}

#[test]
fn a_system_job_runs_once_on_every_node_and_follows_new_ones() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    world.run(system("agent"));
    assert_eq!(world.names("agent"), ["agent.g[0]", "agent.g[0]", "agent.g[0]"]);
    assert!(world.evaluate("agent").plan.is_none());
    world.add_nodes(1, |_, _| {});
    world.evaluate("agent");
    assert_eq!(world.live("agent").len(), 4);
}

/// A system job with `disconnect`, which runs on the only node.
fn disconnecting() -> (World, Arc<Allocation>) {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    let mut agent = system("agent");
    agent.task_groups[0].disconnect = disconnect(false);
    world.run(agent);
    world.mark_all_running("agent");
    let alloc = world.live("agent")[0].clone();
    (world, alloc)
}

#[test]
fn an_unknown_allocation_of_a_system_job_is_lost_after_its_timeout() {
    let (mut world, alloc) = disconnecting();
    world.set_node_status(alloc.node_id, NodeStatus::Disconnected);
    let evaluation = world.evaluation("agent", Trigger::NodeUpdate);
    let outcome = world.dry_run(&evaluation);
    // The plan is applied slightly later, which is when the allocation is marked unknown.
    world.advance_clock(2);
    world.apply_outcome(&outcome);
    assert_eq!(world.state.allocation(alloc.id).unwrap().client_status, ClientStatus::Unknown);
    world.now = outcome.created[0].wait_until;
    world.process(&outcome.created[0]);
    assert_eq!(world.state.allocation(alloc.id).unwrap().client_status, ClientStatus::Lost);
}

#[test]
fn a_system_allocation_that_reports_before_its_node_is_not_marked_again() {
    let (mut world, alloc) = disconnecting();
    world.set_node_status(alloc.node_id, NodeStatus::Disconnected);
    world.evaluate("agent");
    world.set_client_status(alloc.id, ClientStatus::Running);
    assert!(world.evaluate("agent").plan.is_none());
}

#[test]
fn a_system_allocation_follows_the_disconnect_rules_of_its_own_version() {
    let (mut world, alloc) = disconnecting();
    world.register(system("agent"));
    world.set_node_status(alloc.node_id, NodeStatus::Disconnected);
    world.evaluate("agent");
    assert_eq!(world.state.allocation(alloc.id).unwrap().client_status, ClientStatus::Unknown);
}

#[test]
fn a_suspended_allocation_is_lost_if_its_host_never_returns() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    let mut agent = system("agent");
    agent.task_groups[0].disconnect = disconnect(false);
    world.run(agent);
    let alloc = world.live("agent")[0].clone();
    world.suspend(alloc.id);
    world.set_node_status(alloc.node_id, NodeStatus::Disconnected);
    world.evaluate("agent");
    world.advance_clock(600);
    world.evaluate("agent");
    assert_eq!(world.state.allocation(alloc.id).unwrap().client_status, ClientStatus::Lost);
}

#[test]
fn a_system_job_leaves_a_node_that_leaves_its_pool() {
    let mut world = World::new();
    let nodes = world.add_nodes(2, |_, _| {});
    world.run(system("agent"));
    let mut moved = Node::clone(world.state.node(nodes[0]).unwrap());
    moved.node_pool = "gpu".into();
    let (node, secret) = (Arc::new(moved), SecretId([7; 16]));
    world.apply(Command::NodeRegister(NodeRegister { node, secret, evaluations: Vec::new() }));
    world.evaluate("agent");
    assert_eq!(world.live("agent").iter().map(|alloc| alloc.node_id).collect::<Vec<_>>(), [nodes[1]]);
}

#[test]
fn a_restarted_system_job_reuses_its_own_capacity_without_preempting() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    let mut agent = system("agent");
    (agent.priority, agent.task_groups[0].tasks[0].resources.cpu) = (80, 2_000);
    world.run(agent.clone());
    let mut web = job("web", 4);
    web.priority = 20;
    world.run(web);
    world.stop("agent");
    world.evaluate("agent");
    world.run(agent.clone());
    assert_eq!((world.live("agent").len(), world.live("web").len()), (1, 4));
    agent.task_groups[0].tasks[0].resources.cpu = 2_500;
    world.stop("agent");
    world.evaluate("agent");
    world.run(agent);
    assert_eq!(
        (world.live("agent").len(), world.live("web").len()),
        (1, 3),
        "it preempts when it needs more than it held"
    );
}

#[test]
fn a_system_job_of_count_0_runs_nowhere() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(system("agent"));
    let mut none = system("agent");
    none.task_groups[0].count = 0;
    world.run(none);
    assert!(world.live("agent").is_empty());
    assert!(world.evaluate("agent").plan.is_none());
}

#[test]
fn filtered_nodes_are_no_failure_unless_nothing_else_is_left() {
    let mut world = World::new();
    world.add_nodes(2, |at, node| {
        if at == 0 {
            node.attributes.insert("kernel.name".into(), "plan9".into());
        }
    });
    let mut agent = system("agent");
    only_linux(&mut agent);
    let outcome = world.run(agent);
    assert_eq!(world.live("agent").len(), 1);
    assert!(outcome.evaluation.failed_tg_allocs.is_empty());

    let mut none = system("none");
    only_linux(&mut none);
    none.constraints[0].r_target = "windows".into();
    let outcome = world.run(none);
    let metric = &outcome.evaluation.failed_tg_allocs["g"];
    assert_eq!(metric.constraint_filtered["${attr.kernel.name} = windows"], 2);
    assert!(outcome.created.is_empty(), "nothing to wait for");
}

#[test]
fn a_full_node_blocks_a_system_job() {
    let mut world = World::new();
    world.add_nodes(2, |at, node| node.node_resources.memory.memory_mb = if at == 0 { 100 } else { 1_000 });
    let outcome = world.run(system("agent"));
    assert_eq!(world.live("agent").len(), 1);
    assert_eq!(outcome.evaluation.failed_tg_allocs["g"].dimension_exhausted["memory"], 1);
    assert_eq!(outcome.evaluation.queued_allocations["g"], 1);
    assert_eq!(outcome.created.len(), 1);
}

#[test]
fn a_system_job_blocked_on_a_full_node_does_not_restart_in_a_loop_elsewhere() {
    let mut world = World::new();
    world.add_nodes(2, |at, node| node.node_resources.memory.memory_mb = if at == 0 { 100 } else { 1_000 });
    let waiting = world.run(system("agent")).created[0].id;
    for expected_live in [1, 0] {
        let last = world.live("agent")[0].id;
        world.set_client_status(last, ClientStatus::Failed);
        // The freed capacity unblocks the evaluation.
        let unblocked = world.state.evaluation(waiting).unwrap().clone();
        world.process(&unblocked);
        assert_eq!(world.live("agent").len(), expected_live);
    }
    world.evaluate("agent");
    assert_eq!(world.live("agent").len(), 1, "a new evaluation places it again");
}

#[test]
fn a_sysbatch_runs_once_per_node_and_version() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    let mut sweep = system("sweep");
    sweep.kind = JobType::SystemBatch;
    world.run(sweep.clone());
    for allocation in world.live("sweep") {
        world.set_client_status(allocation.id, ClientStatus::Complete);
    }
    assert!(world.evaluate("sweep").plan.is_none());
    sweep.task_groups[0].tasks[0].env.insert("A".into(), "b".into());
    world.run(sweep);
    assert_eq!(world.live("sweep").len(), 2);
}

#[test]
fn a_sysbatch_that_ended_by_itself_while_its_node_was_away_is_done_there() {
    for killed in [false, true] {
        let mut world = World::new();
        let nodes = world.add_nodes(1, |_, _| {});
        let mut sweep = system("sweep");
        sweep.kind = JobType::SystemBatch;
        world.run(sweep);
        world.mark_all_running("sweep");
        let first = world.live("sweep")[0].id;
        world.set_node_status(nodes[0], NodeStatus::Down);
        world.evaluate("sweep");
        world.set_node_status(nodes[0], NodeStatus::Ready);
        match killed {
            true => world.report_killed(first),
            false => world.set_client_status(first, ClientStatus::Complete),
        }
        world.evaluate("sweep");
        assert_eq!(world.live("sweep").len(), usize::from(killed), "killed: {killed}");
    }
}

#[test]
fn a_system_update_rolls_and_its_deployment_ends() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    let mut agent = rolling("agent");
    let outcome = world.run(agent.clone());
    assert_eq!(outcome.plan.unwrap().deployment.unwrap().task_groups["g"].desired_total, 3);
    for allocation in world.live("agent") {
        world.set_health(allocation.id, true);
    }
    let done = world.evaluate("agent").plan.unwrap();
    assert_eq!(done.deployment_updates[0].status, DeploymentStatus::Successful);
    agent.task_groups[0].tasks[0].env.insert("A".into(), "b".into());
    let outcome = world.run(agent);
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].destructive_update, 1);
    let new: Vec<_> = world.live("agent").into_iter().filter(|alloc| alloc.job_version == 1).collect();
    assert_eq!(new.len(), 1);
    assert!(world.evaluate("agent").plan.is_none());
    world.set_health(new[0].id, true);
    world.evaluate("agent");
    assert_eq!(world.live("agent").iter().filter(|alloc| alloc.job_version == 1).count(), 2);
}

fn rolling(id: &str) -> Job {
    let mut agent = system(id);
    agent.task_groups[0].update = update(1);
    agent
}

#[test]
fn a_full_node_does_not_keep_a_deployment_from_its_end() {
    let mut world = World::new();
    let nodes = world.add_nodes(3, |at, node| node.node_resources.memory.memory_mb = if at == 0 { 100 } else { 1_000 });
    let desired = |outcome: Outcome| outcome.plan.unwrap().deployment.unwrap().task_groups["g"].desired_total;
    assert_eq!(desired(world.run(rolling("agent"))), 2);
    world.set_node_status(nodes[1], NodeStatus::Down);
    assert_eq!(desired(world.evaluate("agent")), 1, "a node that goes down is not counted either");
    world.set_health(world.live("agent")[0].id, true);
    let done = world.evaluate("agent");
    assert_eq!(done.plan.unwrap().deployment_updates[0].status, DeploymentStatus::Successful);
    assert_eq!(done.evaluation.queued_allocations["g"], 1);

    // If the update does not fit on one node, it continues on the next.
    let mut larger = rolling("agent");
    larger.task_groups[0].tasks[0].resources.memory_mb = 900;
    let mut other = job("other", 1);
    other.task_groups[0].tasks[0].resources.memory_mb = 500;
    world.run(other);
    world.set_node_status(nodes[1], NodeStatus::Ready);
    world.evaluate("agent");
    world.run(larger);
    assert_eq!(world.live("agent").iter().filter(|alloc| alloc.job_version == 1).count(), 1);
}

#[test]
fn nodes_get_a_system_job_also_after_its_deployment_has_failed() {
    let mut world = World::new();
    let nodes = world.add_nodes(2, |_, _| {});
    let deployment = world.run(rolling("agent")).plan.unwrap().deployment.unwrap().id;
    world.end_deployment(deployment, DeploymentStatus::Failed);
    world.set_node_status(nodes[0], NodeStatus::Down);
    world.evaluate("agent");
    world.set_node_status(nodes[0], NodeStatus::Ready);
    world.add_nodes(1, |_, _| {});
    world.evaluate("agent");
    assert_eq!(world.live("agent").len(), 3);
}

#[test]
fn a_system_allocation_of_a_lost_node_is_lost_and_not_replaced() {
    let mut world = World::new();
    let nodes = world.add_nodes(2, |_, _| {});
    world.run(system("agent"));
    world.mark_all_running("agent");
    world.set_node_status(nodes[0], NodeStatus::Down);
    let evaluation = world.evaluation("agent", Trigger::NodeUpdate);
    world.process(&evaluation);
    assert_eq!(world.live("agent").len(), 1);
    world.set_node_status(nodes[0], NodeStatus::Ready);
    world.evaluate("agent");
    assert_eq!(world.live("agent").len(), 2);
}

#[test]
fn a_system_job_that_was_being_stopped_when_a_node_went_has_ended_there() {
    let mut world = World::new();
    let nodes = world.add_nodes(1, |_, _| {});
    world.run(system("agent"));
    world.mark_all_running("agent");
    world.stop("agent");
    world.evaluate("agent");
    world.set_node_status(nodes[0], NodeStatus::Down);
    world.evaluate("agent");
    assert_eq!(world.allocations("agent")[0].client_status, ClientStatus::Lost);
    assert!(world.evaluate("agent").plan.is_none());
}

#[test]
fn a_more_important_job_preempts_where_the_configuration_lets_it() {
    for (enabled, placed) in [(false, 0), (true, 1)] {
        let mut world = World::new();
        world.add_nodes(2, |_, _| {});
        enable_preemption(&mut world, enabled);
        let mut low = job("low", 16);
        low.priority = 20;
        world.run(low);
        assert_eq!(world.live("low").len(), 16, "both nodes are full");
        let mut high = job("high", 1);
        high.priority = 80;
        high.task_groups[0].tasks[0].resources.cpu = 900;
        let outcome = world.run(high);
        assert_eq!(world.live("high").len(), placed, "{enabled}");
        if enabled {
            let victims = outcome.plan.unwrap().preemptions;
            assert_eq!(victims.len(), 2);
            let victim = world.state.allocation(victims[0].id).unwrap();
            assert_eq!(victim.preempted_by_allocation, world.live("high")[0].id);
            assert!(victim.desired_description.starts_with("Preempted by alloc ID "));
            let annotations = outcome.annotations.unwrap();
            assert_eq!(annotations.preempted_allocs.len(), 2);
            assert_eq!(annotations.desired_tg_updates["g"].preemptions, 2);
            world.add_nodes(1, |_, _| {});
            world.evaluate("low");
            let next = world.state.allocation(victims[0].id).unwrap().next_allocation;
            assert!(next.is_some(), "the successor inherits the disk, even before the victim has stopped");
        }
    }
}

#[test]
fn a_preempted_batch_job_does_its_work_later_unless_it_had_done_it() {
    for (killed, started) in [(true, true), (true, false), (false, true)] {
        let mut world = World::new();
        world.add_nodes(1, |_, _| {});
        enable_preemption(&mut world, true);
        let mut backup = job("backup", 1);
        (backup.kind, backup.priority) = (JobType::Batch, 20);
        backup.task_groups[0].tasks[0].resources.cpu = 3_000;
        world.run(backup);
        let first = world.live("backup")[0].id;
        let mut high = job("high", 1);
        (high.priority, high.task_groups[0].tasks[0].resources.cpu) = (80, 2_000);
        world.run(high);
        match (killed, started) {
            (true, true) => world.report_killed(first),
            (true, false) => world.report_never_started(first),
            (false, _) => world.set_client_status(first, ClientStatus::Complete),
        }
        let outcome = world.evaluate("backup");
        assert_eq!(outcome.evaluation.queued_allocations["g"], i64::from(killed), "killed: {killed}");
        world.stop("high");
        world.evaluate("high");
        let last = world.allocations("high")[0].id;
        world.report_killed(last);
        world.evaluate("backup");
        assert_eq!(world.live("backup").len(), usize::from(killed));
    }
}

#[test]
fn jobs_of_nearly_the_same_priority_are_left_alone() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    enable_preemption(&mut world, true);
    let mut low = job("low", 8);
    low.priority = 41;
    world.run(low);
    world.run(job("high", 1));
    assert!(world.live("high").is_empty());
}

#[test]
fn a_static_port_is_preempted_from_a_lower_priority_job() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    enable_preemption(&mut world, true);
    let with = |id: &str, priority, value| {
        let mut job = job(id, 1);
        job.priority = priority;
        job.task_groups[0].networks = static_port("http", value);
        job
    };
    let with_port = |id: &str, priority| with(id, priority, 8080);
    world.run(with("lowest", 10, 8081));
    world.run(with_port("low", 20));
    let outcome = world.run(with_port("peer", 25));
    let metric = &outcome.evaluation.failed_tg_allocs["g"];
    assert_eq!(metric.dimension_exhausted["network: reserved port collision http=8080"], 1);
    world.run(with_port("high", 80));
    assert_eq!((world.live("low").len(), world.live("high").len()), (0, 1));
    assert_eq!(world.live("lowest").len(), 1, "it has another port");
}

#[test]
fn a_port_that_a_node_keeps_under_another_name_of_its_address_is_found_on_the_next_node() {
    let mut world = World::new();
    let nodes = world.add_nodes(2, |at, node| {
        if at == 0 {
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
    world.run(web);
    assert_eq!(world.live("web")[0].node_id, nodes[1]);
}

#[test]
fn a_job_may_leave_the_host_network_of_a_port_to_the_node() {
    for key in ["uplink", "unique.uplink"] {
        let mut world = World::new();
        world.add_nodes(2, |at, node| {
            node.meta.insert(key.into(), format!("net{at}").into());
            for at in 0..2 {
                let (address, alias) = (format!("192.0.2.{at}"), format!("net{at}"));
                let address = NodeNetworkAddress { address, alias, ..NodeNetworkAddress::default() };
                node.node_resources.node_networks[0].addresses.push(address);
            }
        });
        let mut web = system("web");
        let host_network = format!("${{meta.{key}}}");
        let port = Port { label: "http".into(), value: 80, host_network, ..Port::default() };
        let network = NetworkResource { reserved_ports: vec![port], ..NetworkResource::default() };
        web.task_groups[0].networks = vec![network];
        world.run(web);
        let host_ips = |alloc: &Arc<Allocation>| alloc.allocated_resources.shared.ports[0].host_ip.to_string();
        let mut host_ips: Vec<String> = world.live("web").iter().map(host_ips).collect();
        host_ips.sort_unstable();
        assert_eq!(host_ips, ["192.0.2.0", "192.0.2.1"], "{key}");
    }
}

#[test]
fn a_job_that_is_stopped_and_run_again_does_not_wait_for_its_own_port() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    let mut db = job("db", 3);
    db.task_groups[0].networks = static_port("db", 5432);
    world.run(db.clone());
    let nodes = |world: &World| world.live("db").iter().map(|alloc| alloc.node_id).collect::<Vec<_>>();
    let before = nodes(&world);
    world.stop("db");
    world.evaluate("db");
    let mut other = db.clone();
    (other.id, other.name) = ("other".into(), "other".into());
    world.run(other);
    assert!(world.live("other").is_empty(), "the first one may still run");
    world.run(db);
    assert_eq!((before.len(), nodes(&world)), (3, before), "each is on the node of its stopping predecessor");
}

#[test]
fn cores_are_given_to_one_allocation_only() {
    let mut world = World::new();
    world.add_nodes(1, |_, node| node.reserved_resources.cpu.reserved_cpu_cores = vec![0]);
    let mut pinned = job("pinned", 2);
    pinned.task_groups[0].tasks[0].resources.cores = 2;
    let outcome = world.run(pinned);
    let live = world.live("pinned");
    let cpu = &live[0].allocated_resources.tasks["t"].cpu;
    assert_eq!((live.len(), cpu.reserved_cores.as_slice(), cpu.cpu_shares), (1, &[1, 2][..], 2_000));
    assert_eq!(outcome.evaluation.failed_tg_allocs["g"].dimension_exhausted["cores"], 1);
}

#[test]
fn dynamic_ports_of_a_node_never_collide() {
    let mut world = World::new();
    world.add_nodes(1, |_, node| {
        node.node_resources.cpu.cpu_shares = 100_000;
        node.node_resources.memory.memory_mb = 100_000;
        node.node_resources.min_dynamic_port = 20_000;
        node.node_resources.max_dynamic_port = 20_019;
    });
    let mut web = job("web", 25);
    let port = Port { label: "http".into(), to: -1, ..Port::default() };
    web.task_groups[0].networks = vec![NetworkResource { dynamic_ports: vec![port], ..NetworkResource::default() }];
    let outcome = world.run(web);
    let mut ports: Vec<i64> =
        world.live("web").iter().map(|alloc| alloc.allocated_resources.shared.ports[0].value).collect();
    ports.sort_unstable();
    ports.dedup();
    assert_eq!(ports.len(), 20);
    let metric = &outcome.evaluation.failed_tg_allocs["g"];
    assert_eq!(metric.dimension_exhausted["network: dynamic port selection failed"], 1);
    assert_eq!(metric.coalesced_failures, 4);
}

/// A job with `count` identical groups and one job-level constraint.
fn distinct_groups(mut job: Job, count: usize, left: &str, operator: &str) -> Job {
    let group = job.task_groups[0].clone();
    job.task_groups = vec![group; count];
    for (at, group) in job.task_groups.iter_mut().enumerate() {
        group.name = format!("g{at}").into();
    }
    job.constraints = vec![constraint(left, operator, "")];
    job
}

#[test]
fn job_level_distinct_constraints_apply_across_groups() {
    for (left, operator, expected) in [("", "distinct_hosts", 3), ("${meta.rack}", "distinct_property", 2)] {
        let mut world = World::new();
        world.add_nodes(3, |at, node| {
            node.meta.insert("rack".into(), format!("r{}", at % 2).into());
        });
        world.run(distinct_groups(job("web", 1), 4, left, operator));
        let hosts: std::collections::BTreeSet<_> = world.live("web").iter().map(|alloc| alloc.node_id).collect();
        assert_eq!((world.live("web").len(), hosts.len()), (expected, expected), "{operator}");
    }
}

#[test]
fn the_groups_of_a_system_job_share_their_hosts_whatever_is_distinct() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(distinct_groups(system("agent"), 2, "", "distinct_hosts"));
    assert_eq!(world.live("agent").len(), 4);
    let mut newer = distinct_groups(system("agent"), 2, "", "distinct_hosts");
    newer.priority = 60;
    let desired = world.run(newer).annotations.unwrap().desired_tg_updates;
    assert_eq!((desired["g0"].in_place_update, desired["g1"].in_place_update), (2, 2));
}

#[test]
fn distinct_hosts_and_properties_hold_and_are_named() {
    let mut world = World::new();
    world.add_nodes(4, |at, node| {
        node.meta.insert("rack".into(), format!("r{}", at % 2).into());
    });
    let distinct = |id: &str, left: &str, operator: &str, right: &str, count| {
        let mut job = job(id, count);
        job.constraints = vec![constraint(left, operator, right)];
        job
    };
    let outcome = world.run(distinct("hosts", "", "distinct_hosts", "", 5));
    assert_eq!(world.live("hosts").len(), 4);
    assert_eq!(outcome.evaluation.failed_tg_allocs["g"].constraint_filtered["distinct_hosts"], 4);
    let outcome = world.run(distinct("racks", "${meta.rack}", "distinct_property", "", 3));
    assert_eq!(world.live("racks").len(), 2);
    let filtered = &outcome.evaluation.failed_tg_allocs["g"].constraint_filtered;
    assert_eq!(filtered["distinct_property: ${meta.rack}=r0 used by 1 allocs"], 2);
    let outcome = world.run(distinct("shelf", "${meta.shelf}", "distinct_property", "", 1));
    let filtered = &outcome.evaluation.failed_tg_allocs["g"].constraint_filtered;
    assert_eq!(filtered["missing property \"${meta.shelf}\""], 4);
}
