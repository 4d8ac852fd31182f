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
        world.healthy(allocation.id, true);
    }
    let done = world.evaluate("web").plan.unwrap();
    assert_eq!(done.deployment_updates[0].status, DeploymentStatus::Successful);
    assert_eq!(&*done.deployment_updates[0].description, "Deployment completed successfully");

    let second = world.run(version("2"));
    let desired = second.annotations.unwrap().desired_tg_updates["g"].clone();
    assert_eq!((desired.destructive_update, desired.ignore), (2, 2));
    let of_version = |world: &World, version| world.live("web").iter().filter(|one| one.job_version == version).count();
    assert_eq!((of_version(&world, 0), of_version(&world, 1)), (2, 2));
    assert!(world.evaluate("web").plan.is_none(), "none of the new ones is healthy yet");
    let fresh: Vec<_> = world.live("web").into_iter().filter(|one| one.job_version == 1).collect();
    world.healthy(fresh[0].id, true);
    world.evaluate("web");
    assert_eq!((of_version(&world, 0), of_version(&world, 1)), (1, 3));
    world.healthy(fresh[1].id, false);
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
    outcomes.iter().for_each(|outcome| world.write(outcome));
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
    world.healthy(first, true);
    world.transition(first, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    world.evaluate("web");
    let [second, last] = [0, 1].map(|at| world.live("web")[at].id);
    world.healthy(second, true);
    assert!(world.evaluate("web").plan.is_none(), "two were healthy, and one of the two that are there is not");
    world.healthy(last, true);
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
        let live = world.live("web").into_iter().filter(|one| one.job_version == version);
        live.map(|one| one.id).collect::<Vec<_>>()
    };
    let first = of_version(&world, 1)[0];
    world.client(first, ClientStatus::Running);
    world.node_status(world.state.allocation(first).unwrap().node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    world.healthy(world.state.allocation(first).unwrap().next_allocation, true);
    world.evaluate("web");
    assert_eq!((of_version(&world, 0).len(), of_version(&world, 1).len()), (0, 3));
}

#[test]
fn an_update_waits_for_a_disconnected_allocation_that_may_reconnect() {
    // The update may also be the first to see it.
    for noted in [true, false] {
        let mut world = World::new();
        // Each node fits one allocation.
        world.add_nodes(4, |_, node| node.node_resources.cpu.cpu_shares = 600);
        let version = |value: &str| versioned(disconnecting(3, false), value);
        world.run(version("1"));
        world.all_healthy("web");
        world.evaluate("web");
        let [first, second, away] = [0, 1, 2].map(|at| world.live("web")[at].clone());
        let wanted = |world: &World, id| world.state.allocation(id).unwrap().desired_status;
        world.node_status(away.node_id, NodeStatus::Disconnected);
        if noted {
            world.evaluate("web");
        }
        world.run(version("2"));
        assert_eq!(wanted(&world, first.id), DesiredStatus::Run, "noted: {noted}");
        assert!(world.evaluate("web").plan.is_none(), "noted: {noted}");
        world.node_status(away.node_id, NodeStatus::Ready);
        world.client(away.id, ClientStatus::Running);
        world.evaluate("web");
        assert_eq!(wanted(&world, first.id), DesiredStatus::Stop, "noted: {noted}");

        // A healthy allocation of the new version is disconnected too.
        let updated = world.live("web")[0].clone();
        world.healthy(updated.id, true);
        world.node_status(updated.node_id, NodeStatus::Disconnected);
        world.evaluate("web");
        assert_eq!(wanted(&world, second.id), DesiredStatus::Run, "noted: {noted}");
        assert!(world.evaluate("web").plan.is_none(), "noted: {noted}");

        // Its host has booted, and it restarts.
        world.node_status(updated.node_id, NodeStatus::Ready);
        world.client(updated.id, ClientStatus::Pending);
        world.evaluate("web");
        assert_eq!(wanted(&world, second.id), DesiredStatus::Run, "noted: {noted}");
        world.client(updated.id, ClientStatus::Running);
        world.evaluate("web");
        assert_eq!(wanted(&world, second.id), DesiredStatus::Stop, "noted: {noted}");
    }
}

#[test]
fn an_update_takes_nothing_away_while_a_host_shuts_down() {
    let mut world = World::new();
    // Each node fits one allocation.
    world.add_nodes(3, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let version = |value: &str| versioned(job("web", 2), value);
    world.run(version("1"));
    world.all_healthy("web");
    world.evaluate("web");
    let [first, second] = [0, 1].map(|at| world.live("web")[at].clone());
    let wanted = |world: &World, id| world.state.allocation(id).unwrap().desired_status;
    world.node_status(second.node_id, NodeStatus::Initializing);
    world.run(version("2"));
    assert_eq!(wanted(&world, first.id), DesiredStatus::Run);
    world.node_status(second.node_id, NodeStatus::Ready);
    world.evaluate("web");
    assert_eq!(wanted(&world, first.id), DesiredStatus::Stop);

    // An allocation of the new version was suspended by a host shutdown.
    let updated = world.live("web")[0].clone();
    world.healthy(updated.id, true);
    world.node_status(updated.node_id, NodeStatus::Initializing);
    world.suspend(updated.id);
    world.evaluate("web");
    assert_eq!(wanted(&world, second.id), DesiredStatus::Run);
}

#[test]
fn an_update_does_not_wait_for_a_disconnect_without_a_timeout() {
    let mut world = World::new();
    // Each node fits one allocation.
    world.add_nodes(3, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let version = |value: &str| {
        let without_end = Some(DisconnectStrategy::default());
        with(versioned(job("web", 2), value), |job| job.task_groups[0].disconnect = without_end)
    };
    world.run(version("1"));
    world.all_healthy("web");
    world.evaluate("web");
    let [first, away] = [0, 1].map(|at| world.live("web")[at].clone());
    world.node_status(away.node_id, NodeStatus::Down);
    world.evaluate("web");
    world.run(version("2"));
    let wanted = [first.id, away.id].map(|id| world.state.allocation(id).unwrap().desired_status);
    assert_eq!(wanted, [DesiredStatus::Stop, DesiredStatus::Run]);
}

#[test]
fn a_deployment_does_not_wait_for_a_replaced_disconnected_allocation() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    let web = |count| with(disconnecting(count, true), |job| job.task_groups[0].update = update(1));
    world.run(web(1));
    let original = world.live("web")[0].clone();
    world.healthy(original.id, true);
    world.evaluate("web");
    world.node_status(original.node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    let deployment = world.run(web(2)).plan.unwrap().deployment.unwrap();
    assert_eq!(deployment.task_groups["g"].desired_total, 2);
    for one in world.live("web").iter().filter(|one| one.id != original.id) {
        world.healthy(one.id, true);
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
    let [works, fails] = [0, 1].map(|at| world.live("web")[at].id);
    world.healthy(works, true);
    world.healthy(fails, false);
    world.run(version("good"));
    let live = world.live("web");
    assert_eq!((live[0].id, live[1].previous_allocation), (works, fails));
}

#[test]
fn a_change_in_place_during_an_update_takes_nothing_more_away_until_what_that_began_serves() {
    for begun in [ClientStatus::Pending, ClientStatus::Running, ClientStatus::Failed] {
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
        world.all_healthy("web");
        world.evaluate("web");
        world.run(version("2", 5));
        let [first, second] = [0, 1].map(|at| world.live("web")[at].id);
        let wanted = |world: &World| world.state.allocation(second).unwrap().desired_status;
        world.client(first, begun);
        world.run(version("2", 9));
        assert_eq!(wanted(&world), DesiredStatus::Run, "{begun}");
        assert!(world.evaluate("web").plan.is_none(), "{begun}");

        // The failed allocation is now due for rescheduling.
        world.pass(30);
        world.evaluate("web");
        assert_eq!(wanted(&world), DesiredStatus::Run, "{begun}");
        world.healthy(world.live("web")[0].id, true);
        world.evaluate("web");
        assert_eq!(wanted(&world), DesiredStatus::Stop, "{begun}");
    }
}

#[test]
fn an_update_takes_nothing_away_while_as_many_move_as_may_be_away() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    let version = |value: &str| versioned(job("web", 2), value);
    world.run(version("1"));
    world.all_healthy("web");
    world.evaluate("web");
    let [stays, moves] = [0, 1].map(|at| world.live("web")[at].id);
    world.transition(moves, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    let desired = world.run(version("2")).annotations.unwrap().desired_tg_updates["g"].clone();
    assert_eq!((desired.migrate, desired.destructive_update), (1, 0));
    assert!(world.evaluate("web").plan.is_none(), "what has moved is not healthy yet");
    world.healthy(world.state.allocation(moves).unwrap().next_allocation, true);
    world.evaluate("web");
    assert_eq!(world.state.allocation(stays).unwrap().desired_status, DesiredStatus::Stop);
}

#[test]
fn broken_allocations_are_replaced_during_migrations_but_not_after_an_unhealthy_one() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    let version = |value: &str| versioned(job("web", 3), value);
    world.run(version("bad"));
    let [moves, first, second] = [0, 1, 2].map(|at| world.live("web")[at].id);
    world.healthy(first, false);
    world.healthy(second, false);
    world.transition(moves, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    let desired = world.run(version("good")).annotations.unwrap().desired_tg_updates["g"].clone();
    assert_eq!((desired.migrate, desired.destructive_update), (1, 1));
    let next = |world: &World, id| world.state.allocation(id).unwrap().next_allocation;
    world.healthy(next(&world, moves), true);
    world.healthy(next(&world, first), false);
    assert!(world.evaluate("web").plan.is_none(), "the new version may be no better");
    world.healthy(next(&world, first), true);
    world.evaluate("web");
    assert_eq!(world.state.allocation(second).unwrap().desired_status, DesiredStatus::Stop);
}

#[test]
fn an_update_does_not_wait_for_what_failed_before_it() {
    let mut world = World::new();
    world.add_nodes(2, |at, node| node.datacenter = ["dc1", "dc2"][at].into());
    let version = |datacenter: &str| {
        with(job("web", 2), |job| {
            job.task_groups[0].update = update(1);
            job.datacenters = vec![datacenter.into()];
        })
    };
    world.run(version("dc1"));
    let [works, fails] = [0, 1].map(|at| world.live("web")[at].id);
    world.healthy(works, true);
    world.healthy(fails, true);
    world.evaluate("web");
    world.client(fails, ClientStatus::Failed);
    world.run(version("dc2"));
    assert_eq!(world.state.allocation(works).unwrap().desired_status, DesiredStatus::Stop);
}

#[test]
fn only_once_healthy_allocations_of_a_failed_deployment_are_rescheduled() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(with(job("web", 2), |job| job.task_groups[0].update = update(2)));
    let [worked, never] = [0, 1].map(|at| world.live("web")[at].id);
    world.healthy(worked, true);
    world.healthy(never, false);
    let deployment = world.state.latest_deployment("default", "web").unwrap().id;
    world.end_deployment(deployment, DeploymentStatus::Failed);
    world.client(worked, ClientStatus::Failed);
    world.client(never, ClientStatus::Failed);
    world.pass(30);
    world.evaluate("web");
    let replaced: Vec<_> = world.live("web").iter().map(|one| one.previous_allocation).collect();
    assert_eq!(replaced, [worked]);
}

#[test]
fn a_long_lost_allocation_is_replaced_after_a_failed_deployment() {
    let mut world = World::new();
    let node = world.add_nodes(1, |_, _| {})[0];
    world.run(with(job("web", 1), |job| job.task_groups[0].update = update(1)));
    let deployment = world.state.latest_deployment("default", "web").unwrap().id;
    world.end_deployment(deployment, DeploymentStatus::Failed);
    let lost = world.live("web")[0].id;
    world.node_status(node, NodeStatus::Down);
    world.evaluate("web");
    // Garbage collection removes it.
    world.apply(Command::EvaluationDelete(EvaluationDelete { allocations: vec![lost], ..EvaluationDelete::default() }));
    world.node_status(node, NodeStatus::Ready);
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
        world.healthy(first, healthy);
        let deployment = world.state.latest_deployment("default", "web").unwrap().id;
        world.end_deployment(deployment, DeploymentStatus::Failed);
        world.add_nodes(1, |_, _| {});
        world.evaluate("web");
        assert_eq!(world.live("web").len(), expected, "the first was healthy: {healthy}");
    }
}
