//! Deployments: the order of updates, what they wait for, and the state after a failed one.

use nomadd_model::{
    ClientStatus, DeploymentStatus, DesiredStatus, DesiredTransition, DisconnectStrategy, Duration, NodeStatus, Trigger,
};
use nomadd_state::{Command, EvaluationDelete};

use crate::world::{World, disconnecting, job, update, versioned, with};

#[test]
fn a_rolling_update_replaces_max_parallel_at_a_time_as_they_become_healthy() {
    let mut world = World::new();
    world.add_nodes(4, |_, _| {});
    let version = |number: &str| {
        with(job("web", 4), |job| {
            job.task_groups[0].update = update(2);
            job.task_groups[0].tasks[0].env.insert("V".into(), number.into());
        })
    };
    let first = world.run(version("1"));
    let deployment = first.plan.unwrap().deployment.unwrap();
    assert_eq!(deployment.task_groups["g"].desired_total, 4);
    assert_eq!(first.evaluation.deployment_id, deployment.id);
    for allocation in world.live("web") {
        assert_eq!(allocation.deployment_id, deployment.id);
        world.set_health(allocation.id, true);
    }
    let done = world.evaluate("web").plan.unwrap();
    assert_eq!(done.deployment_updates[0].status, DeploymentStatus::Successful);
    assert_eq!(&*done.deployment_updates[0].description, "Deployment completed successfully");

    let second = world.run(version("2"));
    let desired = second.annotations.unwrap().desired_tg_updates["g"].clone();
    assert_eq!((desired.destructive_update, desired.ignore), (2, 2));
    let of_version =
        |world: &World, version| world.live("web").iter().filter(|alloc| alloc.job_version == version).count();
    assert_eq!((of_version(&world, 0), of_version(&world, 1)), (2, 2));
    assert!(world.evaluate("web").plan.is_none(), "none of the new ones is healthy yet");
    let updated: Vec<_> = world.live("web").into_iter().filter(|alloc| alloc.job_version == 1).collect();
    world.set_health(updated[0].id, true);
    world.evaluate("web");
    assert_eq!((of_version(&world, 0), of_version(&world, 1)), (1, 3));
    world.set_health(updated[1].id, false);
    assert!(world.evaluate("web").plan.is_none(), "one is unhealthy");
}

#[test]
fn a_newer_version_cancels_the_deployment_of_the_older() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    let version = |value: &str| versioned(job("web", 1), value);
    world.run(version("1"));
    let plan = world.run(version("2")).plan.unwrap();
    assert_eq!(&*plan.deployment_updates[0].description, "Cancelled due to newer version of job");
    assert!(plan.deployment.is_some());
    world.stop("web");
    let plan = world.evaluate("web").plan.unwrap();
    assert_eq!(&*plan.deployment_updates[0].description, "Cancelled because job is stopped");
}

#[test]
fn only_the_newest_of_concurrent_deployments_continues() {
    let mut world = World::new();
    world.register(with(job("web", 1), |job| job.task_groups[0].update = update(1)));
    // There is no node yet, and neither worker has seen the other's deployment.
    let outcomes = [(), ()].map(|()| {
        let evaluation = world.evaluation("web", Trigger::JobRegister);
        world.dry_run(&evaluation)
    });
    outcomes.iter().for_each(|outcome| world.apply_outcome(outcome));
    let active = |world: &World| world.state.deployments().filter(|found| found.status.is_active()).count();
    assert_eq!(active(&world), 2);
    world.add_nodes(1, |_, _| {});
    world.evaluate("web");
    assert_eq!(active(&world), 1);
    let newest = world.state.latest_deployment("default", "web").unwrap().id;
    assert_eq!(world.live("web")[0].deployment_id, newest);
}

#[test]
fn a_deployment_waits_for_the_last_one_also_when_another_took_a_place_meanwhile() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(with(job("web", 2), |job| job.task_groups[0].update = update(2)));
    let first = world.live("web")[0].id;
    world.set_health(first, true);
    world.transition(first, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    world.evaluate("web");
    let [second, last] = [0, 1].map(|index| world.live("web")[index].id);
    world.set_health(second, true);
    assert!(world.evaluate("web").plan.is_none(), "the healthy count is 2, but one live allocation is not healthy");
    world.set_health(last, true);
    let plan = world.evaluate("web").plan.unwrap();
    assert_eq!(plan.deployment_updates[0].status, DeploymentStatus::Successful);
}

#[test]
fn an_update_continues_where_a_new_allocation_is_disconnected_and_replaced() {
    let mut world = World::new();
    // Each node fits one allocation.
    world.add_nodes(4, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let version = |value: &str| versioned(disconnecting(2, true), value);
    world.run(version("1"));
    world.run(version("2"));
    let of_version = |world: &World, version| {
        let live = world.live("web").into_iter().filter(|alloc| alloc.job_version == version);
        live.map(|alloc| alloc.id).collect::<Vec<_>>()
    };
    let first = of_version(&world, 1)[0];
    world.set_client_status(first, ClientStatus::Running);
    world.set_node_status(world.state.allocation(first).unwrap().node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    world.set_health(world.state.allocation(first).unwrap().next_allocation, true);
    world.evaluate("web");
    assert_eq!((of_version(&world, 0).len(), of_version(&world, 1).len()), (0, 3));
}

#[test]
fn an_update_waits_for_a_disconnected_allocation_that_may_reconnect() {
    // The update's evaluation may also be the first to see the disconnect.
    for marked_unknown in [true, false] {
        let mut world = World::new();
        // Each node fits one allocation.
        world.add_nodes(4, |_, node| node.node_resources.cpu.cpu_shares = 600);
        let version = |value: &str| versioned(disconnecting(3, false), value);
        world.run(version("1"));
        world.mark_all_healthy("web");
        world.evaluate("web");
        let [first, second, disconnected] = [0, 1, 2].map(|index| world.live("web")[index].clone());
        let desired_status_of = |world: &World, id| world.state.allocation(id).unwrap().desired_status;
        world.set_node_status(disconnected.node_id, NodeStatus::Disconnected);
        if marked_unknown {
            world.evaluate("web");
        }
        world.run(version("2"));
        assert_eq!(desired_status_of(&world, first.id), DesiredStatus::Run, "marked unknown: {marked_unknown}");
        assert!(world.evaluate("web").plan.is_none(), "marked unknown: {marked_unknown}");
        world.set_node_status(disconnected.node_id, NodeStatus::Ready);
        world.set_client_status(disconnected.id, ClientStatus::Running);
        world.evaluate("web");
        assert_eq!(desired_status_of(&world, first.id), DesiredStatus::Stop, "marked unknown: {marked_unknown}");

        // A healthy allocation of the new version is disconnected too.
        let updated = world.live("web")[0].clone();
        world.set_health(updated.id, true);
        world.set_node_status(updated.node_id, NodeStatus::Disconnected);
        world.evaluate("web");
        assert_eq!(desired_status_of(&world, second.id), DesiredStatus::Run, "marked unknown: {marked_unknown}");
        assert!(world.evaluate("web").plan.is_none(), "marked unknown: {marked_unknown}");

        // Its host has booted, and the allocation restarts.
        world.set_node_status(updated.node_id, NodeStatus::Ready);
        world.set_client_status(updated.id, ClientStatus::Pending);
        world.evaluate("web");
        assert_eq!(desired_status_of(&world, second.id), DesiredStatus::Run, "marked unknown: {marked_unknown}");
        world.set_client_status(updated.id, ClientStatus::Running);
        world.evaluate("web");
        assert_eq!(desired_status_of(&world, second.id), DesiredStatus::Stop, "marked unknown: {marked_unknown}");
    }
}

#[test]
fn an_update_takes_nothing_away_while_a_host_shuts_down() {
    let mut world = World::new();
    // Each node fits one allocation.
    world.add_nodes(3, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let version = |value: &str| versioned(job("web", 2), value);
    world.run(version("1"));
    world.mark_all_healthy("web");
    world.evaluate("web");
    let [first, second] = [0, 1].map(|index| world.live("web")[index].clone());
    let desired_status_of = |world: &World, id| world.state.allocation(id).unwrap().desired_status;
    world.set_node_status(second.node_id, NodeStatus::Initializing);
    world.run(version("2"));
    assert_eq!(desired_status_of(&world, first.id), DesiredStatus::Run);
    world.set_node_status(second.node_id, NodeStatus::Ready);
    world.evaluate("web");
    assert_eq!(desired_status_of(&world, first.id), DesiredStatus::Stop);

    // An allocation of the new version was suspended by a host shutdown.
    let updated = world.live("web")[0].clone();
    world.set_health(updated.id, true);
    world.set_node_status(updated.node_id, NodeStatus::Initializing);
    world.suspend(updated.id);
    world.evaluate("web");
    assert_eq!(desired_status_of(&world, second.id), DesiredStatus::Run);
}

#[test]
fn an_update_does_not_wait_for_a_disconnect_without_a_timeout() {
    let mut world = World::new();
    // Each node fits one allocation.
    world.add_nodes(3, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let version = |value: &str| {
        let no_timeout = Some(DisconnectStrategy::default());
        with(versioned(job("web", 2), value), |job| job.task_groups[0].disconnect = no_timeout)
    };
    world.run(version("1"));
    world.mark_all_healthy("web");
    world.evaluate("web");
    let [first, disconnected] = [0, 1].map(|index| world.live("web")[index].clone());
    world.set_node_status(disconnected.node_id, NodeStatus::Down);
    world.evaluate("web");
    world.run(version("2"));
    let desired_status_of = [first.id, disconnected.id].map(|id| world.state.allocation(id).unwrap().desired_status);
    assert_eq!(desired_status_of, [DesiredStatus::Stop, DesiredStatus::Run]);
}

#[test]
fn a_deployment_does_not_wait_for_a_replaced_disconnected_allocation() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    let web = |count| with(disconnecting(count, true), |job| job.task_groups[0].update = update(1));
    world.run(web(1));
    let original = world.live("web")[0].clone();
    world.set_health(original.id, true);
    world.evaluate("web");
    world.set_node_status(original.node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    let deployment = world.run(web(2)).plan.unwrap().deployment.unwrap();
    assert_eq!(deployment.task_groups["g"].desired_total, 2);
    for alloc in world.live("web").iter().filter(|alloc| alloc.id != original.id) {
        world.set_health(alloc.id, true);
    }
    let plan = world.evaluate("web").plan.unwrap();
    assert_eq!(plan.deployment_updates[0].status, DeploymentStatus::Successful);
}

#[test]
fn an_update_replaces_broken_allocations_first() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    let version = |value: &str| versioned(job("web", 2), value);
    world.run(version("bad"));
    let [healthy_id, failing] = [0, 1].map(|index| world.live("web")[index].id);
    world.set_health(healthy_id, true);
    world.set_health(failing, false);
    world.run(version("good"));
    let live = world.live("web");
    assert_eq!((live[0].id, live[1].previous_allocation), (healthy_id, failing));
}

#[test]
fn a_change_in_place_during_an_update_takes_nothing_more_away_until_what_that_began_serves() {
    for first_status in [ClientStatus::Pending, ClientStatus::Running, ClientStatus::Failed] {
        let mut world = World::new();
        world.add_nodes(3, |_, _| {});
        let version = |value: &str, kill_timeout| {
            with(job("web", 2), |job| {
                job.task_groups[0].update = update(1);
                job.task_groups[0].tasks[0].env.insert("V".into(), value.into());
                job.task_groups[0].tasks[0].kill_timeout = Duration::from_secs(kill_timeout);
            })
        };
        world.run(version("1", 5));
        world.mark_all_healthy("web");
        world.evaluate("web");
        world.run(version("2", 5));
        let [first, second] = [0, 1].map(|index| world.live("web")[index].id);
        let desired_status_of = |world: &World| world.state.allocation(second).unwrap().desired_status;
        world.set_client_status(first, first_status);
        world.run(version("2", 9));
        assert_eq!(desired_status_of(&world), DesiredStatus::Run, "{first_status}");
        assert!(world.evaluate("web").plan.is_none(), "{first_status}");

        // The failed allocation is now due for rescheduling.
        world.advance_clock(30);
        world.evaluate("web");
        assert_eq!(desired_status_of(&world), DesiredStatus::Run, "{first_status}");
        world.set_health(world.live("web")[0].id, true);
        world.evaluate("web");
        assert_eq!(desired_status_of(&world), DesiredStatus::Stop, "{first_status}");
    }
}

#[test]
fn an_update_takes_nothing_away_while_as_many_move_as_may_be_away() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    let version = |value: &str| versioned(job("web", 2), value);
    world.run(version("1"));
    world.mark_all_healthy("web");
    world.evaluate("web");
    let [staying, migrating] = [0, 1].map(|index| world.live("web")[index].id);
    world.transition(migrating, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    let desired = world.run(version("2")).annotations.unwrap().desired_tg_updates["g"].clone();
    assert_eq!((desired.migrate, desired.destructive_update), (1, 0));
    assert!(world.evaluate("web").plan.is_none(), "the migrated allocation is not healthy yet");
    world.set_health(world.state.allocation(migrating).unwrap().next_allocation, true);
    world.evaluate("web");
    assert_eq!(world.state.allocation(staying).unwrap().desired_status, DesiredStatus::Stop);
}

#[test]
fn broken_allocations_are_replaced_during_migrations_but_not_after_an_unhealthy_one() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    let version = |value: &str| versioned(job("web", 3), value);
    world.run(version("bad"));
    let [migrating, first, second] = [0, 1, 2].map(|index| world.live("web")[index].id);
    world.set_health(first, false);
    world.set_health(second, false);
    world.transition(migrating, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    let desired = world.run(version("good")).annotations.unwrap().desired_tg_updates["g"].clone();
    assert_eq!((desired.migrate, desired.destructive_update), (1, 1));
    let next = |world: &World, id| world.state.allocation(id).unwrap().next_allocation;
    world.set_health(next(&world, migrating), true);
    world.set_health(next(&world, first), false);
    assert!(world.evaluate("web").plan.is_none(), "the new version may be no better");
    world.set_health(next(&world, first), true);
    world.evaluate("web");
    assert_eq!(world.state.allocation(second).unwrap().desired_status, DesiredStatus::Stop);
}

#[test]
fn an_update_does_not_wait_for_what_failed_before_it() {
    let mut world = World::new();
    world.add_nodes(2, |index, node| node.datacenter = ["dc1", "dc2"][index].into());
    let version = |datacenter: &str| {
        with(job("web", 2), |job| {
            job.task_groups[0].update = update(1);
            job.datacenters = vec![datacenter.into()];
        })
    };
    world.run(version("dc1"));
    let [healthy_id, failing] = [0, 1].map(|index| world.live("web")[index].id);
    world.set_health(healthy_id, true);
    world.set_health(failing, true);
    world.evaluate("web");
    world.set_client_status(failing, ClientStatus::Failed);
    world.run(version("dc2"));
    assert_eq!(world.state.allocation(healthy_id).unwrap().desired_status, DesiredStatus::Stop);
}

#[test]
fn only_once_healthy_allocations_of_a_failed_deployment_are_rescheduled() {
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
    world.advance_clock(30);
    world.evaluate("web");
    let replaced: Vec<_> = world.live("web").iter().map(|alloc| alloc.previous_allocation).collect();
    assert_eq!(replaced, [once_healthy]);
}

#[test]
fn a_long_lost_allocation_is_replaced_after_a_failed_deployment() {
    let mut world = World::new();
    let node = world.add_nodes(1, |_, _| {})[0];
    world.run(with(job("web", 1), |job| job.task_groups[0].update = update(1)));
    let deployment = world.state.latest_deployment("default", "web").unwrap().id;
    world.end_deployment(deployment, DeploymentStatus::Failed);
    let lost = world.live("web")[0].id;
    world.set_node_status(node, NodeStatus::Down);
    world.evaluate("web");
    // Garbage collection removes it.
    world.apply(Command::EvaluationDelete(EvaluationDelete { allocations: vec![lost], ..EvaluationDelete::default() }));
    world.set_node_status(node, NodeStatus::Ready);
    world.evaluate("web");
    assert_eq!(world.live("web").len(), 1);
}

#[test]
fn unplaced_allocations_of_a_failed_deployment_are_placed_later_unless_none_was_healthy() {
    for (healthy, expected) in [(true, 2), (false, 1)] {
        let mut world = World::new();
        world.add_nodes(1, |_, node| node.node_resources.memory.memory_mb = 300);
        world.run(with(job("web", 2), |job| job.task_groups[0].update = update(2)));
        let first = world.live("web")[0].id;
        world.set_health(first, healthy);
        let deployment = world.state.latest_deployment("default", "web").unwrap().id;
        world.end_deployment(deployment, DeploymentStatus::Failed);
        world.add_nodes(1, |_, _| {});
        world.evaluate("web");
        assert_eq!(world.live("web").len(), expected, "the first was healthy: {healthy}");
    }
}
