//! Deployments: the order of updates, what they wait for, and the state after a failed one.

use nomadd_model::{
    ClientStatus, DeploymentStatus, DesiredStatus, DesiredTransition, DisconnectStrategy, Duration, NodeStatus, Trigger,
};
use nomadd_state::{Command, EvaluationDelete};

use crate::fixture::{Fixture, job, job_with_disconnect_block, modified, update_strategy, with_version_marker};

#[test]
fn a_rolling_update_replaces_max_parallel_at_a_time_as_they_become_healthy() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(4, |_, _| {});
    let version = |number: &str| {
        modified(job("web", 4), |job| {
            job.task_groups[0].update = update_strategy(2);
            job.task_groups[0].tasks[0].env.insert("V".into(), number.into());
        })
    };
    let first = fixture.register_and_evaluate(version("1"));
    let deployment = first.plan.unwrap().deployment.unwrap();
    assert_eq!(deployment.task_groups["g"].desired_total, 4);
    assert_eq!(first.evaluation.deployment_id, deployment.id);
    for allocation in fixture.live_allocations("web") {
        assert_eq!(allocation.deployment_id, deployment.id);
        fixture.set_health(allocation.id, true);
    }
    let final_plan = fixture.evaluate("web").plan.unwrap();
    assert_eq!(final_plan.deployment_updates[0].status, DeploymentStatus::Successful);
    assert_eq!(&*final_plan.deployment_updates[0].description, "Deployment completed successfully");

    let second = fixture.register_and_evaluate(version("2"));
    let desired = second.annotations.unwrap().desired_tg_updates["g"].clone();
    assert_eq!((desired.destructive_update, desired.ignore), (2, 2));
    let of_version = |fixture: &Fixture, version| {
        fixture.live_allocations("web").iter().filter(|alloc| alloc.job_version == version).count()
    };
    assert_eq!((of_version(&fixture, 0), of_version(&fixture, 1)), (2, 2));
    assert!(fixture.evaluate("web").plan.is_none(), "none of the new ones is healthy yet");
    let updated: Vec<_> = fixture.live_allocations("web").into_iter().filter(|alloc| alloc.job_version == 1).collect();
    fixture.set_health(updated[0].id, true);
    fixture.evaluate("web");
    assert_eq!((of_version(&fixture, 0), of_version(&fixture, 1)), (1, 3));
    fixture.set_health(updated[1].id, false);
    assert!(fixture.evaluate("web").plan.is_none(), "one is unhealthy");
}

#[test]
fn a_newer_version_cancels_the_deployment_of_the_older() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    let version = |value: &str| with_version_marker(job("web", 1), value);
    fixture.register_and_evaluate(version("1"));
    let plan = fixture.register_and_evaluate(version("2")).plan.unwrap();
    assert_eq!(&*plan.deployment_updates[0].description, "Cancelled due to newer version of job");
    assert!(plan.deployment.is_some());
    fixture.stop("web");
    let plan = fixture.evaluate("web").plan.unwrap();
    assert_eq!(&*plan.deployment_updates[0].description, "Cancelled because job is stopped");
}

#[test]
fn only_the_newest_of_concurrent_deployments_continues() {
    let mut fixture = Fixture::new();
    fixture.register(modified(job("web", 1), |job| job.task_groups[0].update = update_strategy(1)));
    // There is no node yet, and neither worker has seen the other's deployment.
    let outcomes = [(), ()].map(|()| {
        let evaluation = fixture.new_evaluation("web", Trigger::JobRegister);
        fixture.dry_run(&evaluation)
    });
    outcomes.iter().for_each(|outcome| fixture.apply_outcome(outcome));
    let active_count =
        |fixture: &Fixture| fixture.state.deployments().filter(|deployment| deployment.status.is_active()).count();
    assert_eq!(active_count(&fixture), 2);
    fixture.add_nodes(1, |_, _| {});
    fixture.evaluate("web");
    assert_eq!(active_count(&fixture), 1);
    let newest = fixture.state.latest_deployment("default", "web").unwrap().id;
    assert_eq!(fixture.live_allocations("web")[0].deployment_id, newest);
}

#[test]
fn deployment_does_not_count_a_migrated_allocation_as_healthy_for_its_replacement() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(modified(job("web", 2), |job| job.task_groups[0].update = update_strategy(2)));
    let first = fixture.live_allocations("web")[0].id;
    fixture.set_health(first, true);
    fixture.set_desired_transition(first, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    fixture.evaluate("web");
    let [second, last] = [0, 1].map(|index| fixture.live_allocations("web")[index].id);
    fixture.set_health(second, true);
    assert!(fixture.evaluate("web").plan.is_none(), "the healthy count is 2, but one live allocation is not healthy");
    fixture.set_health(last, true);
    let plan = fixture.evaluate("web").plan.unwrap();
    assert_eq!(plan.deployment_updates[0].status, DeploymentStatus::Successful);
}

#[test]
fn update_continues_when_a_new_allocation_is_disconnected_and_replaced() {
    let mut fixture = Fixture::new();
    // Each node fits one allocation.
    fixture.add_nodes(4, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let version = |value: &str| with_version_marker(job_with_disconnect_block(2, true), value);
    fixture.register_and_evaluate(version("1"));
    fixture.register_and_evaluate(version("2"));
    let of_version = |fixture: &Fixture, version| {
        let live = fixture.live_allocations("web").into_iter().filter(|alloc| alloc.job_version == version);
        live.map(|alloc| alloc.id).collect::<Vec<_>>()
    };
    let first = of_version(&fixture, 1)[0];
    fixture.set_client_status(first, ClientStatus::Running);
    fixture.set_node_status(fixture.state.allocation(first).unwrap().node_id, NodeStatus::Disconnected);
    fixture.evaluate("web");
    fixture.set_health(fixture.state.allocation(first).unwrap().next_allocation, true);
    fixture.evaluate("web");
    assert_eq!((of_version(&fixture, 0).len(), of_version(&fixture, 1).len()), (0, 3));
}

#[test]
fn an_update_waits_for_a_disconnected_allocation_that_may_reconnect() {
    // The update's evaluation may also be the first to see the disconnect.
    for marked_unknown in [true, false] {
        let mut fixture = Fixture::new();
        // Each node fits one allocation.
        fixture.add_nodes(4, |_, node| node.node_resources.cpu.cpu_shares = 600);
        let version = |value: &str| with_version_marker(job_with_disconnect_block(3, false), value);
        fixture.register_and_evaluate(version("1"));
        fixture.mark_all_healthy("web");
        fixture.evaluate("web");
        let [first, second, disconnected] = [0, 1, 2].map(|index| fixture.live_allocations("web")[index].clone());
        let desired_status_of = |fixture: &Fixture, id| fixture.state.allocation(id).unwrap().desired_status;
        fixture.set_node_status(disconnected.node_id, NodeStatus::Disconnected);
        if marked_unknown {
            fixture.evaluate("web");
        }
        fixture.register_and_evaluate(version("2"));
        assert_eq!(desired_status_of(&fixture, first.id), DesiredStatus::Run, "marked unknown: {marked_unknown}");
        assert!(fixture.evaluate("web").plan.is_none(), "marked unknown: {marked_unknown}");
        fixture.set_node_status(disconnected.node_id, NodeStatus::Ready);
        fixture.set_client_status(disconnected.id, ClientStatus::Running);
        fixture.evaluate("web");
        assert_eq!(desired_status_of(&fixture, first.id), DesiredStatus::Stop, "marked unknown: {marked_unknown}");

        // A healthy allocation of the new version is disconnected too.
        let updated = fixture.live_allocations("web")[0].clone();
        fixture.set_health(updated.id, true);
        fixture.set_node_status(updated.node_id, NodeStatus::Disconnected);
        fixture.evaluate("web");
        assert_eq!(desired_status_of(&fixture, second.id), DesiredStatus::Run, "marked unknown: {marked_unknown}");
        assert!(fixture.evaluate("web").plan.is_none(), "marked unknown: {marked_unknown}");

        // Its host has booted, and the allocation restarts.
        fixture.set_node_status(updated.node_id, NodeStatus::Ready);
        fixture.set_client_status(updated.id, ClientStatus::Pending);
        fixture.evaluate("web");
        assert_eq!(desired_status_of(&fixture, second.id), DesiredStatus::Run, "marked unknown: {marked_unknown}");
        fixture.set_client_status(updated.id, ClientStatus::Running);
        fixture.evaluate("web");
        assert_eq!(desired_status_of(&fixture, second.id), DesiredStatus::Stop, "marked unknown: {marked_unknown}");
    }
}

#[test]
fn update_stops_no_allocation_while_a_host_shuts_down() {
    let mut fixture = Fixture::new();
    // Each node fits one allocation.
    fixture.add_nodes(3, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let version = |value: &str| with_version_marker(job("web", 2), value);
    fixture.register_and_evaluate(version("1"));
    fixture.mark_all_healthy("web");
    fixture.evaluate("web");
    let [first, second] = [0, 1].map(|index| fixture.live_allocations("web")[index].clone());
    let desired_status_of = |fixture: &Fixture, id| fixture.state.allocation(id).unwrap().desired_status;
    fixture.set_node_status(second.node_id, NodeStatus::Initializing);
    fixture.register_and_evaluate(version("2"));
    assert_eq!(desired_status_of(&fixture, first.id), DesiredStatus::Run);
    fixture.set_node_status(second.node_id, NodeStatus::Ready);
    fixture.evaluate("web");
    assert_eq!(desired_status_of(&fixture, first.id), DesiredStatus::Stop);

    // An allocation of the new version was suspended (stopped until the reboot) by a host shutdown.
    let updated = fixture.live_allocations("web")[0].clone();
    fixture.set_health(updated.id, true);
    fixture.set_node_status(updated.node_id, NodeStatus::Initializing);
    fixture.report_host_shutdown(updated.id);
    fixture.evaluate("web");
    assert_eq!(desired_status_of(&fixture, second.id), DesiredStatus::Run);
}

#[test]
fn an_update_does_not_wait_for_a_disconnect_without_a_timeout() {
    let mut fixture = Fixture::new();
    // Each node fits one allocation.
    fixture.add_nodes(3, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let version = |value: &str| {
        let no_timeout = Some(DisconnectStrategy::default());
        modified(with_version_marker(job("web", 2), value), |job| job.task_groups[0].disconnect = no_timeout)
    };
    fixture.register_and_evaluate(version("1"));
    fixture.mark_all_healthy("web");
    fixture.evaluate("web");
    let [first, disconnected] = [0, 1].map(|index| fixture.live_allocations("web")[index].clone());
    fixture.set_node_status(disconnected.node_id, NodeStatus::Down);
    fixture.evaluate("web");
    fixture.register_and_evaluate(version("2"));
    let desired_statuses = [first.id, disconnected.id].map(|id| fixture.state.allocation(id).unwrap().desired_status);
    assert_eq!(desired_statuses, [DesiredStatus::Stop, DesiredStatus::Run]);
}

#[test]
fn a_deployment_does_not_wait_for_a_replaced_disconnected_allocation() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    let web =
        |count| modified(job_with_disconnect_block(count, true), |job| job.task_groups[0].update = update_strategy(1));
    fixture.register_and_evaluate(web(1));
    let original = fixture.live_allocations("web")[0].clone();
    fixture.set_health(original.id, true);
    fixture.evaluate("web");
    fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
    fixture.evaluate("web");
    let deployment = fixture.register_and_evaluate(web(2)).plan.unwrap().deployment.unwrap();
    assert_eq!(deployment.task_groups["g"].desired_total, 2);
    for alloc in fixture.live_allocations("web").iter().filter(|alloc| alloc.id != original.id) {
        fixture.set_health(alloc.id, true);
    }
    let plan = fixture.evaluate("web").plan.unwrap();
    assert_eq!(plan.deployment_updates[0].status, DeploymentStatus::Successful);
}

#[test]
fn an_update_replaces_broken_allocations_first() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    let version = |value: &str| with_version_marker(job("web", 2), value);
    fixture.register_and_evaluate(version("bad"));
    let [healthy_id, failing_id] = [0, 1].map(|index| fixture.live_allocations("web")[index].id);
    fixture.set_health(healthy_id, true);
    fixture.set_health(failing_id, false);
    fixture.register_and_evaluate(version("good"));
    let live = fixture.live_allocations("web");
    assert_eq!((live[0].id, live[1].previous_allocation), (healthy_id, failing_id));
}

#[test]
fn in_place_change_during_an_update_waits_for_the_replaced_allocation_to_serve() {
    for first_status in [ClientStatus::Pending, ClientStatus::Running, ClientStatus::Failed] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(3, |_, _| {});
        let version = |value: &str, kill_timeout| {
            modified(job("web", 2), |job| {
                job.task_groups[0].update = update_strategy(1);
                job.task_groups[0].tasks[0].env.insert("V".into(), value.into());
                job.task_groups[0].tasks[0].kill_timeout = Duration::from_secs(kill_timeout);
            })
        };
        fixture.register_and_evaluate(version("1", 5));
        fixture.mark_all_healthy("web");
        fixture.evaluate("web");
        fixture.register_and_evaluate(version("2", 5));
        let [first, second] = [0, 1].map(|index| fixture.live_allocations("web")[index].id);
        let desired_status_of = |fixture: &Fixture| fixture.state.allocation(second).unwrap().desired_status;
        fixture.set_client_status(first, first_status);
        fixture.register_and_evaluate(version("2", 9));
        assert_eq!(desired_status_of(&fixture), DesiredStatus::Run, "{first_status}");
        assert!(fixture.evaluate("web").plan.is_none(), "{first_status}");

        // The failed allocation is now due for rescheduling.
        fixture.advance_clock(30);
        fixture.evaluate("web");
        assert_eq!(desired_status_of(&fixture), DesiredStatus::Run, "{first_status}");
        fixture.set_health(fixture.live_allocations("web")[0].id, true);
        fixture.evaluate("web");
        assert_eq!(desired_status_of(&fixture), DesiredStatus::Stop, "{first_status}");
    }
}

#[test]
fn migrating_allocations_count_against_max_parallel() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |_, _| {});
    let version = |value: &str| with_version_marker(job("web", 2), value);
    fixture.register_and_evaluate(version("1"));
    fixture.mark_all_healthy("web");
    fixture.evaluate("web");
    let [staying, migrating] = [0, 1].map(|index| fixture.live_allocations("web")[index].id);
    fixture
        .set_desired_transition(migrating, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    let desired = fixture.register_and_evaluate(version("2")).annotations.unwrap().desired_tg_updates["g"].clone();
    assert_eq!((desired.migrate, desired.destructive_update), (1, 0));
    assert!(fixture.evaluate("web").plan.is_none(), "the migrated allocation is not healthy yet");
    fixture.set_health(fixture.state.allocation(migrating).unwrap().next_allocation, true);
    fixture.evaluate("web");
    assert_eq!(fixture.state.allocation(staying).unwrap().desired_status, DesiredStatus::Stop);
}

#[test]
fn broken_allocations_are_replaced_during_migrations_but_not_after_an_unhealthy_one() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |_, _| {});
    let version = |value: &str| with_version_marker(job("web", 3), value);
    fixture.register_and_evaluate(version("bad"));
    let [migrating, first, second] = [0, 1, 2].map(|index| fixture.live_allocations("web")[index].id);
    fixture.set_health(first, false);
    fixture.set_health(second, false);
    fixture
        .set_desired_transition(migrating, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    let desired = fixture.register_and_evaluate(version("good")).annotations.unwrap().desired_tg_updates["g"].clone();
    assert_eq!((desired.migrate, desired.destructive_update), (1, 1));
    let successor_of = |fixture: &Fixture, id| fixture.state.allocation(id).unwrap().next_allocation;
    fixture.set_health(successor_of(&fixture, migrating), true);
    fixture.set_health(successor_of(&fixture, first), false);
    assert!(fixture.evaluate("web").plan.is_none(), "the new version may be no better");
    fixture.set_health(successor_of(&fixture, first), true);
    fixture.evaluate("web");
    assert_eq!(fixture.state.allocation(second).unwrap().desired_status, DesiredStatus::Stop);
}

#[test]
fn update_does_not_wait_for_allocations_that_failed_before_it() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |index, node| node.datacenter = ["dc1", "dc2"][index].into());
    let version = |datacenter: &str| {
        modified(job("web", 2), |job| {
            job.task_groups[0].update = update_strategy(1);
            job.datacenters = vec![datacenter.into()];
        })
    };
    fixture.register_and_evaluate(version("dc1"));
    let [healthy_id, failing_id] = [0, 1].map(|index| fixture.live_allocations("web")[index].id);
    fixture.set_health(healthy_id, true);
    fixture.set_health(failing_id, true);
    fixture.evaluate("web");
    fixture.set_client_status(failing_id, ClientStatus::Failed);
    fixture.register_and_evaluate(version("dc2"));
    assert_eq!(fixture.state.allocation(healthy_id).unwrap().desired_status, DesiredStatus::Stop);
}

#[test]
fn failed_deployment_reschedules_only_allocations_that_were_healthy() {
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
    fixture.advance_clock(30);
    fixture.evaluate("web");
    let replaced: Vec<_> = fixture.live_allocations("web").iter().map(|alloc| alloc.previous_allocation).collect();
    assert_eq!(replaced, [once_healthy]);
}

#[test]
fn garbage_collected_lost_allocation_is_replaced_after_a_failed_deployment() {
    let mut fixture = Fixture::new();
    let node = fixture.add_nodes(1, |_, _| {})[0];
    fixture.register_and_evaluate(modified(job("web", 1), |job| job.task_groups[0].update = update_strategy(1)));
    let deployment = fixture.state.latest_deployment("default", "web").unwrap().id;
    fixture.set_deployment_status(deployment, DeploymentStatus::Failed);
    let lost = fixture.live_allocations("web")[0].id;
    fixture.set_node_status(node, NodeStatus::Down);
    fixture.evaluate("web");
    // Garbage collection removes it.
    fixture
        .apply(Command::EvaluationDelete(EvaluationDelete { allocations: vec![lost], ..EvaluationDelete::default() }));
    fixture.set_node_status(node, NodeStatus::Ready);
    fixture.evaluate("web");
    assert_eq!(fixture.live_allocations("web").len(), 1);
}

#[test]
fn unplaced_allocations_of_a_failed_deployment_are_placed_later_unless_none_was_healthy() {
    for (healthy, expected) in [(true, 2), (false, 1)] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(1, |_, node| node.node_resources.memory.memory_mb = 300);
        fixture.register_and_evaluate(modified(job("web", 2), |job| job.task_groups[0].update = update_strategy(2)));
        let first = fixture.live_allocations("web")[0].id;
        fixture.set_health(first, healthy);
        let deployment = fixture.state.latest_deployment("default", "web").unwrap().id;
        fixture.set_deployment_status(deployment, DeploymentStatus::Failed);
        fixture.add_nodes(1, |_, _| {});
        fixture.evaluate("web");
        assert_eq!(fixture.live_allocations("web").len(), expected, "the first was healthy: {healthy}");
    }
}
