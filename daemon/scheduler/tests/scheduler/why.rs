//! The output of `job why`.

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{
    AllocationId, ClientStatus, DeploymentStatus, DriverInfo, EvaluationStatus, JobType, NodeStatus, TaskEvent,
    TaskEventKind, TaskState, Trigger, detail,
};
use nomadd_scheduler::why;
use nomadd_state::{AllocationClientUpdate, Command, EvaluationUpsert};

use crate::world::{World, constraint, disconnecting, job, static_port, update, with};

pub fn explain(world: &World, id: &str) -> String {
    let job = world.state.job("default", id).unwrap();
    let mut lines = Vec::new();
    for explanation in why(&world.state, job) {
        lines.push(format!("{}: {}", explanation.group, explanation.summary));
        lines.extend(explanation.reasons.iter().map(|reason| format!("- {reason}")));
        lines.extend(explanation.suggestions.iter().map(|help| format!("> {help}")));
    }
    lines.join("\n")
}

#[test]
fn a_job_that_runs_needs_no_explanation() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    world.run(job("web", 1));
    world.mark_all_running("web");
    assert_eq!(explain(&world, "web"), "");
}

#[test]
fn missing_drivers_constraints_and_memory_are_counted_and_the_nearest_node_is_named() {
    let mut world = World::new();
    world.add_nodes(4, |index, node| {
        node.name = format!("n{index}").into();
        match index {
            0 => node.drivers.clear(),
            1 => drop(node.attributes.insert("kernel.name".into(), "plan9".into())),
            2 => node.node_resources.memory.memory_mb = 512,
            _ => node.node_resources.memory.memory_mb = 1_500,
        }
    });
    let mut web = job("web", 1);
    web.constraints = vec![constraint("${attr.kernel.name}", "=", "linux")];
    web.task_groups[0].tasks[0].resources.memory_mb = 2_048;
    world.run(web);
    assert_eq!(
        explain(&world, "web"),
        "g: 1 of 1 are not placed, 0 are running\n\
         - 1 of 4 nodes do not satisfy `${attr.kernel.name} = linux`\n\
         - 1 of 4 nodes lack driver raw_exec\n\
         - 2 of 2 suitable nodes lack enough free memory: largest free memory is 1500 MB on node n3, the group needs 2048 MB\n\
         > change the constraint `${attr.kernel.name} = linux`: on n1 it is \"plan9\"\n\
         > enable or install driver raw_exec on a node\n\
         > no suitable node has that much memory at all (largest: 1500 MB): lower `memory` of task t, or add a node"
    );
}

#[test]
fn stopping_something_is_advised_only_if_the_group_fits_an_empty_node() {
    let mut world = World::new();
    world.add_nodes(1, |_, node| node.node_resources.memory.memory_mb = 1_000);
    for id in ["first", "second"] {
        let mut large = job(id, 1);
        large.task_groups[0].tasks[0].resources.memory_mb = 600;
        world.run(large);
    }
    let text = explain(&world, "second");
    assert!(text.ends_with("> ask for at most 400 MB of memory, stop something, or add a node"), "{text}");
}

#[test]
fn a_value_that_is_no_version_is_named_as_the_cause() {
    let mut world = World::new();
    world.add_nodes(1, |_, node| drop(node.meta.insert("release".into(), "sid".into())));
    let mut web = job("web", 1);
    web.constraints = vec![constraint("${meta.release}", "version", ">= 12")];
    world.run(web);
    let text = explain(&world, "web");
    assert!(text.contains("it is \"sid\", which is not a version"), "{text}");
}

#[test]
fn all_obstacles_on_a_node_are_reported_together() {
    let mut world = World::new();
    world.add_nodes(1, |_, node| {
        node.name = "n".into();
        node.drivers.clear();
        node.node_resources.memory.memory_mb = 512;
    });
    let mut web = job("web", 1);
    web.constraints = vec![constraint("${attr.kernel.nmae}", "=", "linux"), constraint("${meta.rack}", "=", "r1")];
    let volume = VolumeRequest { kind: "host".into(), source: "data".into(), ..VolumeRequest::default() };
    web.task_groups[0].volumes.insert("d".into(), volume);
    web.task_groups[0].tasks[0].resources.memory_mb = 2_048;
    world.run(web);
    assert_eq!(
        explain(&world, "web"),
        "g: 1 of 1 are not placed, 0 are running\n\
         - 1 of 1 nodes do not satisfy `${attr.kernel.nmae} = linux`\n\
         - 1 of 1 nodes do not satisfy `${meta.rack} = r1`\n\
         - 1 of 1 nodes lack driver raw_exec\n\
         - 1 of 1 nodes lack host volume \"data\"\n\
         - none of these has enough free memory either: largest free memory is 512 MB on node n, the group needs 2048 MB\n\
         > add `host_volume \"data\"` to the `client` block of a node, and reload its agent\n\
         > change the constraint `${attr.kernel.nmae} = linux`: n does not have it, but has ${attr.kernel.name}\n\
         > change the constraint `${meta.rack} = r1`: n does not have it\n\
         > enable or install driver raw_exec on a node"
    );
}

#[test]
fn an_unhealthy_driver_reports_why_and_a_node_that_is_down_is_counted() {
    let mut world = World::new();
    let nodes = world.add_nodes(2, |_, node| {
        let info = DriverInfo { detected: true, health_description: "no cgroups".into(), ..DriverInfo::default() };
        node.drivers.insert("raw_exec".into(), info);
        node.name = "n".into();
    });
    world.set_node_status(nodes[1], NodeStatus::Down);
    world.run(job("web", 1));
    assert_eq!(
        explain(&world, "web"),
        "g: 1 of 1 are not placed, 0 are running\n\
         - 1 of 2 nodes are down\n\
         - 1 of 2 nodes lack driver raw_exec\n\
         > driver raw_exec on n reports: no cgroups"
    );
}

#[test]
fn a_system_job_is_explained_by_the_nodes_that_lack_it() {
    let mut world = World::new();
    world.add_nodes(2, |index, node| {
        node.name = format!("n{index}").into();
        node.node_resources.memory.memory_mb = if index == 0 { 100 } else { 1_000 };
    });
    let mut agent = job("agent", 1);
    agent.kind = JobType::System;
    world.run(agent);
    world.mark_all_running("agent");
    assert_eq!(
        explain(&world, "agent"),
        "g: 1 of 2 are not placed, 1 are running\n\
         - 1 of 1 suitable nodes lack enough free memory: largest free memory is 100 MB on node n0, the group needs 256 MB\n\
         > no suitable node has that much memory at all (largest: 100 MB): lower `memory` of task t"
    );
}

#[test]
fn a_port_that_nodes_keep_for_themselves_is_named() {
    let mut world = World::new();
    world.add_nodes(1, |_, node| node.reserved_resources.networks.reserved_host_ports = "22,80".into());
    let mut web = job("web", 1);
    web.task_groups[0].networks = static_port("http", 80);
    world.run(web);
    assert_eq!(
        explain(&world, "web"),
        "g: 1 of 1 are not placed, 0 are running\n\
         - nodes with free capacity cannot assign the requested ports, cores or devices: network: reserved port collision http=80"
    );
}

#[test]
fn a_failed_allocation_and_a_stopped_job_are_explained() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    let mut batch = job("sum", 1);
    batch.task_groups[0].reschedule_policy = None;
    world.run(batch);
    let id = world.live("sum")[0].id;
    world.set_client_status(id, ClientStatus::Failed);
    let text = explain(&world, "sum");
    assert!(text.contains(&format!("- allocation {} failed", id.short())), "{text}");
    assert!(text.contains("stays failed: its reschedule policy allows no further attempt"), "{text}");
    assert!(text.starts_with("g: 1 of 1 have failed, 0 are running\n"), "{text}");
    assert!(!text.contains("have capacity now") && !text.contains("job eval"), "placement is not the problem: {text}");
    assert!(!text.contains("alloc logs"), "no task has started: {text}");
    world.stop("sum");
    assert_eq!(
        explain(&world, "sum"),
        ": job \"sum\" is stopped\n- the job was stopped, so none of its allocations run\n\
         > start it again with `nomadctl job start sum`"
    );
}

#[test]
fn a_new_version_is_explained_while_the_old_one_runs() {
    let mut world = World::new();
    world.add_nodes(1, |_, node| node.name = "n".into());
    let mut web = job("web", 3);
    web.task_groups[0].update = update(1);
    world.run(web.clone());
    world.mark_all_running("web");
    web.task_groups[0].tasks[0].resources.memory_mb = 900_000;
    world.run(web.clone());
    assert_eq!(
        explain(&world, "web"),
        "g: 3 of 3 still run an older version, 3 are running\n\
         - 1 of 1 suitable nodes lack enough free memory: largest free memory is 7424 MB on node n, the group needs 900000 MB\n\
         > no suitable node has that much memory at all (largest: 8192 MB): lower `memory` of task t, or add a node"
    );
    web.task_groups[0].tasks[0].resources.memory_mb = 300;
    world.run(web);
    for allocation in world.live("web") {
        world.set_health(allocation.id, true);
    }
    assert_eq!(
        explain(&world, "web"),
        "g: 2 of 3 still run an older version, 3 are running\n\
         - 1 of 3 of the new version are healthy so far"
    );
}

#[test]
fn a_blocked_evaluation_is_reported_although_all_allocations_run() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    world.run(job("web", 1));
    world.mark_all_running("web");
    let mut blocked = world.evaluation("web", Trigger::MaxPlans);
    blocked.status = EvaluationStatus::Blocked;
    world.apply(Command::EvaluationUpsert(EvaluationUpsert { evaluations: vec![blocked] }));
    let text = explain(&world, "web");
    assert!(text.starts_with(": an evaluation of the job is blocked\n"), "{text}");
}

/// Reports the task state of an allocation that is not running.
fn report(world: &mut World, id: AllocationId, task: TaskState) {
    let task_states = [("t".into(), task)].into_iter().collect();
    world.update(AllocationClientUpdate { id, task_states, ..AllocationClientUpdate::default() });
}

#[test]
fn a_task_that_does_not_start_is_explained_by_what_failed_and_has_logs_only_if_it_ever_ran() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    world.run(job("web", 1));
    let id = world.live("web")[0].id;
    let (short, now) = (id.short(), world.now);
    let event = |kind| TaskEvent::new(kind, now);
    let failure = event(TaskEventKind::DriverFailure).with(detail::DRIVER_ERROR, "port 80 is taken");
    let events = vec![failure, event(TaskEventKind::Restarting), event(TaskEventKind::AllocUnhealthy)];
    let task = TaskState { events, ..TaskState::default() };
    report(&mut world, id, task.clone());
    assert_eq!(
        explain(&world, "web"),
        format!("g: 0 of 1 are running\n- allocation {short}: task t has not started: port 80 is taken")
    );
    report(&mut world, id, TaskState { started_at: now, ..task });
    assert_eq!(
        explain(&world, "web"),
        format!(
            "g: 0 of 1 are running\n- allocation {short}: task t is restarting: port 80 is taken\n\
             > check its logs: `nomadctl alloc logs -stdout -stderr {short} t`"
        )
    );
}

#[test]
fn a_disconnected_node_comes_with_advice_to_purge_it() {
    let mut world = World::new();
    let node = world.add_node(|node| node.name = "n".into());
    world.run(disconnecting(1, false));
    world.mark_all_running("web");
    world.set_node_status(node, NodeStatus::Disconnected);
    world.evaluate("web");
    let short = world.live("web")[0].id.short();
    assert_eq!(
        explain(&world, "web"),
        format!(
            "g: 0 of 1 are running\n- allocation {short} is unknown: node n is disconnected\n\
             > if its host is permanently gone, `nomadctl operator api -X PUT /v1/node/{node}/purge` reschedules its work \
             elsewhere now"
        )
    );
}

#[test]
fn identical_reasons_are_reported_once() {
    let mut world = World::new();
    world.add_nodes(1, |_, node| node.name = "n".into());
    world.run(job("web", 3));
    let first = world.allocations("web")[0].id.short();
    assert_eq!(
        explain(&world, "web"),
        format!("g: 0 of 3 are running\n- allocation {first} (and 2 more): node n has not started it yet")
    );
}

#[test]
fn a_never_healthy_allocation_of_a_failed_deployment_is_reported_as_final() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(with(job("web", 2), |job| job.task_groups[0].update = update(2)));
    let [once_healthy, never_healthy] = [0, 1].map(|index| world.live("web")[index].id);
    world.set_health(once_healthy, true);
    world.set_health(never_healthy, false);
    let deployment = world.state.latest_deployment("default", "web").unwrap().id;
    world.end_deployment(deployment, DeploymentStatus::Failed);
    world.set_client_status(once_healthy, ClientStatus::Failed);
    world.set_client_status(never_healthy, ClientStatus::Failed);
    let text = explain(&world, "web");
    let final_text = format!(
        "- allocation {} stays failed: its deployment has failed; submit a changed version",
        never_healthy.short()
    );
    let rescheduled_text = format!("- allocation {} will be rescheduled at ", once_healthy.short());
    assert!(text.contains(&final_text) && text.contains(&rescheduled_text), "{text}");
}

#[test]
fn re_evaluation_is_not_advised_if_a_failed_deployment_blocks_placement() {
    for (healthy, expected) in [(true, "the job has not been re-evaluated"), (false, "the deployment has failed")] {
        let mut world = World::new();
        world.add_nodes(1, |_, node| node.node_resources.memory.memory_mb = 300);
        world.run(with(job("web", 2), |job| job.task_groups[0].update = update(2)));
        let first = world.live("web")[0].id;
        world.set_health(first, healthy);
        let deployment = world.state.latest_deployment("default", "web").unwrap().id;
        world.end_deployment(deployment, DeploymentStatus::Failed);
        world.add_nodes(1, |_, _| {});
        let text = explain(&world, "web");
        assert!(text.contains("1 nodes have capacity now, ") && text.contains(expected), "{text}");
        assert_eq!(text.contains("job eval"), healthy, "{text}");
    }
}

#[test]
fn commands_name_a_namespace_that_is_not_the_default_one() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    for (stop, expected) in [
        (false, "`nomadctl job eval -namespace staging web` re-evaluates it now"),
        (true, "start it again with `nomadctl job start -namespace staging web`"),
    ] {
        let web = with(job("web", 1), |job| (job.namespace, job.stop) = ("staging".into(), stop));
        assert_eq!(why(&world.state, &web)[0].suggestions, [expected]);
    }
}

#[test]
fn changing_an_implied_constraint_is_never_advised() {
    let mut world = World::new();
    world.add_nodes(1, |_, node| node.name = "n".into());
    let plugin = constraint("${attr.plugins.cni.version.bridge}", "semver", ">= 0.4.0");
    world.run(with(job("web", 1), |job| job.task_groups[0].constraints = vec![plugin]));
    assert_eq!(
        explain(&world, "web"),
        "g: 1 of 1 are not placed, 0 are running\n\
         - 1 of 1 nodes do not satisfy `${attr.plugins.cni.version.bridge} semver >= 0.4.0`\n\
         > install the CNI plugins on n (`nomadctl doctor` there names the package)"
    );
}

#[test]
fn distinct_hosts_and_properties_are_named_for_the_nodes_that_they_rule_out() {
    let mut world = World::new();
    world.add_nodes(2, |_, node| node.reserved_resources.networks.reserved_host_ports = "80".into());
    world.run(with(job("web", 1), |job| {
        job.constraints = vec![constraint("", "distinct_hosts", "true")];
        let other = with(job.clone(), |job| job.task_groups[0].name = "other".into());
        job.task_groups[0].networks = static_port("http", 80);
        job.task_groups.extend(other.task_groups);
    }));
    world.mark_all_running("web");
    assert_eq!(
        explain(&world, "web"),
        "g: 1 of 1 are not placed, 0 are running\n\
         - distinct_hosts allows one allocation per node: that rules out 1 of 2 suitable nodes\n\
         - nodes with free capacity cannot assign the requested ports, cores or devices: network: reserved port collision http=80\n\
         > add nodes, or lower the count"
    );
    let datacenter = constraint("${node.datacenter}", "distinct_property", "1");
    world.run(with(job("api", 2), |job| job.constraints = vec![datacenter]));
    world.mark_all_running("api");
    assert_eq!(
        explain(&world, "api"),
        "g: 1 of 2 are not placed, 1 are running\n\
         - distinct_property allows 1 per value of ${node.datacenter}: that rules out 2 of 2 suitable nodes\n\
         > add nodes, or lower the count"
    );
}

#[test]
fn distinct_hosts_is_not_in_the_way_of_an_update() {
    let mut world = World::new();
    world.add_nodes(1, |_, node| node.reserved_resources.networks.reserved_host_ports = "80".into());
    let web = with(job("web", 1), |job| job.constraints = vec![constraint("", "distinct_hosts", "true")]);
    world.run(web.clone());
    world.mark_all_running("web");
    world.run(with(web, |job| job.task_groups[0].networks = static_port("http", 80)));
    assert_eq!(
        explain(&world, "web"),
        "g: 1 of 1 still run an older version, 1 are running\n\
         - nodes with free capacity cannot assign the requested ports, cores or devices: network: reserved port collision http=80"
    );
}
