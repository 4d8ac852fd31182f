//! The output of `job why`.

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{
    AllocationId, ClientStatus, DeploymentStatus, DriverInfo, EvaluationStatus, JobType, NodeStatus, TaskEvent,
    TaskEventKind, TaskState, Trigger, detail,
};
use nomadd_scheduler::why;
use nomadd_state::{AllocationClientUpdate, Command, EvaluationUpsert};

use crate::fixture::{Fixture, constraint, job, job_with_disconnect_block, modified, static_port, update_strategy};

pub fn explain(fixture: &Fixture, id: &str) -> String {
    let job = fixture.state.job("default", id).unwrap();
    let mut lines = Vec::new();
    for explanation in why(&fixture.state, job) {
        lines.push(format!("{}: {}", explanation.group, explanation.summary));
        lines.extend(explanation.reasons.iter().map(|reason| format!("- {reason}")));
        lines.extend(explanation.suggestions.iter().map(|help| format!("> {help}")));
    }
    lines.join("\n")
}

#[test]
fn running_job_needs_no_explanation() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    fixture.register_and_evaluate(job("web", 1));
    fixture.mark_all_running("web");
    assert_eq!(explain(&fixture, "web"), "");
}

#[test]
fn reports_missing_drivers_constraints_and_the_largest_free_memory() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(4, |index, node| {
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
    fixture.register_and_evaluate(web);
    assert_eq!(
        explain(&fixture, "web"),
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
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, node| node.node_resources.memory.memory_mb = 1_000);
    for id in ["first", "second"] {
        let mut large = job(id, 1);
        large.task_groups[0].tasks[0].resources.memory_mb = 600;
        fixture.register_and_evaluate(large);
    }
    let text = explain(&fixture, "second");
    assert!(text.ends_with("> ask for at most 400 MB of memory, stop something, or add a node"), "{text}");
}

#[test]
fn reports_a_value_that_is_not_a_version() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, node| drop(node.meta.insert("release".into(), "sid".into())));
    let mut web = job("web", 1);
    web.constraints = vec![constraint("${meta.release}", "version", ">= 12")];
    fixture.register_and_evaluate(web);
    let text = explain(&fixture, "web");
    assert!(text.contains("it is \"sid\", which is not a version"), "{text}");
}

#[test]
fn all_obstacles_on_a_node_are_reported_together() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, node| {
        node.name = "n".into();
        node.drivers.clear();
        node.node_resources.memory.memory_mb = 512;
    });
    let mut web = job("web", 1);
    web.constraints = vec![constraint("${attr.kernel.nmae}", "=", "linux"), constraint("${meta.rack}", "=", "r1")];
    let volume = VolumeRequest { kind: "host".into(), source: "data".into(), ..VolumeRequest::default() };
    web.task_groups[0].volumes.insert("d".into(), volume);
    web.task_groups[0].tasks[0].resources.memory_mb = 2_048;
    fixture.register_and_evaluate(web);
    assert_eq!(
        explain(&fixture, "web"),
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
fn reports_an_unhealthy_driver_and_a_down_node() {
    let mut fixture = Fixture::new();
    let nodes = fixture.add_nodes(2, |_, node| {
        let info = DriverInfo { detected: true, health_description: "no cgroups".into(), ..DriverInfo::default() };
        node.drivers.insert("raw_exec".into(), info);
        node.name = "n".into();
    });
    fixture.set_node_status(nodes[1], NodeStatus::Down);
    fixture.register_and_evaluate(job("web", 1));
    assert_eq!(
        explain(&fixture, "web"),
        "g: 1 of 1 are not placed, 0 are running\n\
         - 1 of 2 nodes are down\n\
         - 1 of 2 nodes lack driver raw_exec\n\
         > driver raw_exec on n reports: no cgroups"
    );
}

#[test]
fn reports_nodes_that_cannot_run_a_system_job() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |index, node| {
        node.name = format!("n{index}").into();
        node.node_resources.memory.memory_mb = if index == 0 { 100 } else { 1_000 };
    });
    let mut agent = job("agent", 1);
    agent.kind = JobType::System;
    fixture.register_and_evaluate(agent);
    fixture.mark_all_running("agent");
    assert_eq!(
        explain(&fixture, "agent"),
        "g: 1 of 2 are not placed, 1 are running\n\
         - 1 of 1 suitable nodes lack enough free memory: largest free memory is 100 MB on node n0, the group needs 256 MB\n\
         > no suitable node has that much memory at all (largest: 100 MB): lower `memory` of task t"
    );
}

#[test]
fn reports_a_collision_with_a_reserved_port() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, node| node.reserved_resources.networks.reserved_host_ports = "22,80".into());
    let mut web = job("web", 1);
    web.task_groups[0].networks = static_port("http", 80);
    fixture.register_and_evaluate(web);
    assert_eq!(
        explain(&fixture, "web"),
        "g: 1 of 1 are not placed, 0 are running\n\
         - nodes with free capacity cannot assign the requested ports, cores or devices: network: reserved port collision http=80"
    );
}

#[test]
fn a_failed_allocation_and_a_stopped_job_are_explained() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    let mut batch = job("sum", 1);
    batch.task_groups[0].reschedule_policy = None;
    fixture.register_and_evaluate(batch);
    let id = fixture.live_allocations("sum")[0].id;
    fixture.set_client_status(id, ClientStatus::Failed);
    let text = explain(&fixture, "sum");
    assert!(text.contains(&format!("- allocation {} failed", id.short())), "{text}");
    assert!(text.contains("stays failed: its reschedule policy allows no further attempt"), "{text}");
    assert!(text.starts_with("g: 1 of 1 have failed, 0 are running\n"), "{text}");
    assert!(!text.contains("have capacity now") && !text.contains("job eval"), "placement is not the problem: {text}");
    assert!(!text.contains("alloc logs"), "no task has started: {text}");
    fixture.stop("sum");
    assert_eq!(
        explain(&fixture, "sum"),
        ": job \"sum\" is stopped\n- the job was stopped, so none of its allocations run\n\
         > start it again with `nomadctl job start sum`"
    );
}

#[test]
fn a_new_version_is_explained_while_the_old_one_runs() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, node| node.name = "n".into());
    let mut web = job("web", 3);
    web.task_groups[0].update = update_strategy(1);
    fixture.register_and_evaluate(web.clone());
    fixture.mark_all_running("web");
    web.task_groups[0].tasks[0].resources.memory_mb = 900_000;
    fixture.register_and_evaluate(web.clone());
    assert_eq!(
        explain(&fixture, "web"),
        "g: 3 of 3 still run an older version, 3 are running\n\
         - 1 of 1 suitable nodes lack enough free memory: largest free memory is 7424 MB on node n, the group needs 900000 MB\n\
         > no suitable node has that much memory at all (largest: 8192 MB): lower `memory` of task t, or add a node"
    );
    web.task_groups[0].tasks[0].resources.memory_mb = 300;
    fixture.register_and_evaluate(web);
    for allocation in fixture.live_allocations("web") {
        fixture.set_health(allocation.id, true);
    }
    assert_eq!(
        explain(&fixture, "web"),
        "g: 2 of 3 still run an older version, 3 are running\n\
         - 1 of 3 of the new version are healthy so far"
    );
}

#[test]
fn a_blocked_evaluation_is_reported_although_all_allocations_run() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    fixture.register_and_evaluate(job("web", 1));
    fixture.mark_all_running("web");
    let mut blocked = fixture.new_evaluation("web", Trigger::MaxPlans);
    blocked.status = EvaluationStatus::Blocked;
    fixture.apply(Command::EvaluationUpsert(EvaluationUpsert { evaluations: vec![blocked] }));
    let text = explain(&fixture, "web");
    assert!(text.starts_with(": an evaluation of the job is blocked\n"), "{text}");
}

/// Reports the task state of an allocation that is not running.
fn report_task_state(fixture: &mut Fixture, id: AllocationId, task: TaskState) {
    let task_states = [("t".into(), task)].into_iter().collect();
    fixture.apply_client_update(AllocationClientUpdate { id, task_states, ..AllocationClientUpdate::default() });
}

#[test]
fn pending_task_reports_its_last_failure_and_suggests_logs_only_if_it_ran() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    fixture.register_and_evaluate(job("web", 1));
    let id = fixture.live_allocations("web")[0].id;
    let (short_id, now) = (id.short(), fixture.now);
    let event = |kind| TaskEvent::new(kind, now);
    let failure = event(TaskEventKind::DriverFailure).with_detail(detail::DRIVER_ERROR, "port 80 is taken");
    let events = vec![failure, event(TaskEventKind::Restarting), event(TaskEventKind::AllocUnhealthy)];
    let task = TaskState { events, ..TaskState::default() };
    report_task_state(&mut fixture, id, task.clone());
    assert_eq!(
        explain(&fixture, "web"),
        format!("g: 0 of 1 are running\n- allocation {short_id}: task t has not started: port 80 is taken")
    );
    report_task_state(&mut fixture, id, TaskState { started_at: now, ..task });
    assert_eq!(
        explain(&fixture, "web"),
        format!(
            "g: 0 of 1 are running\n- allocation {short_id}: task t is restarting: port 80 is taken\n\
             > check its logs: `nomadctl alloc logs -stdout -stderr {short_id} t`"
        )
    );
}

#[test]
fn suggests_purging_a_disconnected_node() {
    let mut fixture = Fixture::new();
    let node = fixture.add_node(|node| node.name = "n".into());
    fixture.register_and_evaluate(job_with_disconnect_block(1, false));
    fixture.mark_all_running("web");
    fixture.set_node_status(node, NodeStatus::Disconnected);
    fixture.evaluate("web");
    let short_id = fixture.live_allocations("web")[0].id.short();
    assert_eq!(
        explain(&fixture, "web"),
        format!(
            "g: 0 of 1 are running\n- allocation {short_id} is unknown: node n is disconnected\n\
             > if its host is permanently gone, `nomadctl operator api -X PUT /v1/node/{node}/purge` reschedules its work \
             elsewhere now"
        )
    );
}

#[test]
fn identical_reasons_are_reported_once() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, node| node.name = "n".into());
    fixture.register_and_evaluate(job("web", 3));
    let first = fixture.allocations("web")[0].id.short();
    assert_eq!(
        explain(&fixture, "web"),
        format!("g: 0 of 3 are running\n- allocation {first} (and 2 more): node n has not started it yet")
    );
}

#[test]
fn a_never_healthy_allocation_of_a_failed_deployment_is_reported_as_final() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(modified(job("web", 2), |job| job.task_groups[0].update = update_strategy(2)));
    let [once_healthy, never_healthy] = [0, 1].map(|index| fixture.live_allocations("web")[index].id);
    fixture.set_health(once_healthy, true);
    fixture.set_health(never_healthy, false);
    let deployment = fixture.state.latest_deployment("default", "web").unwrap().id;
    fixture.set_deployment_status(deployment, DeploymentStatus::Failed);
    fixture.set_client_status(once_healthy, ClientStatus::Failed);
    fixture.set_client_status(never_healthy, ClientStatus::Failed);
    let text = explain(&fixture, "web");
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
        let mut fixture = Fixture::new();
        fixture.add_nodes(1, |_, node| node.node_resources.memory.memory_mb = 300);
        fixture.register_and_evaluate(modified(job("web", 2), |job| job.task_groups[0].update = update_strategy(2)));
        let first = fixture.live_allocations("web")[0].id;
        fixture.set_health(first, healthy);
        let deployment = fixture.state.latest_deployment("default", "web").unwrap().id;
        fixture.set_deployment_status(deployment, DeploymentStatus::Failed);
        fixture.add_nodes(1, |_, _| {});
        let text = explain(&fixture, "web");
        assert!(text.contains("1 nodes have capacity now, ") && text.contains(expected), "{text}");
        assert_eq!(text.contains("job eval"), healthy, "{text}");
    }
}

#[test]
fn suggested_commands_include_a_non_default_namespace() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    for (stop, expected) in [
        (false, "`nomadctl job eval -namespace staging web` re-evaluates it now"),
        (true, "start it again with `nomadctl job start -namespace staging web`"),
    ] {
        let web = modified(job("web", 1), |job| (job.namespace, job.stop) = ("staging".into(), stop));
        assert_eq!(why(&fixture.state, &web)[0].suggestions, [expected]);
    }
}

#[test]
fn changing_an_implied_constraint_is_never_advised() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, node| node.name = "n".into());
    let plugin = constraint("${attr.plugins.cni.version.bridge}", "semver", ">= 0.4.0");
    fixture.register_and_evaluate(modified(job("web", 1), |job| job.task_groups[0].constraints = vec![plugin]));
    assert_eq!(
        explain(&fixture, "web"),
        "g: 1 of 1 are not placed, 0 are running\n\
         - 1 of 1 nodes do not satisfy `${attr.plugins.cni.version.bridge} semver >= 0.4.0`\n\
         > install the CNI plugins on n (`nomadctl doctor` there names the package)"
    );
}

#[test]
fn reports_nodes_excluded_by_distinct_constraints() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, node| node.reserved_resources.networks.reserved_host_ports = "80".into());
    fixture.register_and_evaluate(modified(job("web", 1), |job| {
        job.constraints = vec![constraint("", "distinct_hosts", "true")];
        let other = modified(job.clone(), |job| job.task_groups[0].name = "other".into());
        job.task_groups[0].networks = static_port("http", 80);
        job.task_groups.extend(other.task_groups);
    }));
    fixture.mark_all_running("web");
    assert_eq!(
        explain(&fixture, "web"),
        "g: 1 of 1 are not placed, 0 are running\n\
         - distinct_hosts allows one allocation per node: that rules out 1 of 2 suitable nodes\n\
         - nodes with free capacity cannot assign the requested ports, cores or devices: network: reserved port collision http=80\n\
         > add nodes, or lower the count"
    );
    let datacenter = constraint("${node.datacenter}", "distinct_property", "1");
    fixture.register_and_evaluate(modified(job("api", 2), |job| job.constraints = vec![datacenter]));
    fixture.mark_all_running("api");
    assert_eq!(
        explain(&fixture, "api"),
        "g: 1 of 2 are not placed, 1 are running\n\
         - distinct_property allows 1 per value of ${node.datacenter}: that rules out 2 of 2 suitable nodes\n\
         > add nodes, or lower the count"
    );
}

#[test]
fn distinct_hosts_is_not_reported_as_blocking_an_update() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, node| node.reserved_resources.networks.reserved_host_ports = "80".into());
    let web = modified(job("web", 1), |job| job.constraints = vec![constraint("", "distinct_hosts", "true")]);
    fixture.register_and_evaluate(web.clone());
    fixture.mark_all_running("web");
    fixture.register_and_evaluate(modified(web, |job| job.task_groups[0].networks = static_port("http", 80)));
    assert_eq!(
        explain(&fixture, "web"),
        "g: 1 of 1 still run an older version, 1 are running\n\
         - nodes with free capacity cannot assign the requested ports, cores or devices: network: reserved port collision http=80"
    );
}
