//! Canaries of service and system jobs.

use std::sync::Arc;

use nomadd_model::{
    Allocation, ClientStatus, Deployment, DeploymentStatus, DesiredTransition, Job, JobType, NodeStatus,
};
use nomadd_scheduler::reconcile::canary::is_canary;
use nomadd_state::{Command, DeploymentPromote, Response};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::world::{World, job, versioned, with};

fn web(count: i64, canary: i64, version: &str) -> Job {
    with(versioned(job("web", count), version), |job| job.task_groups[0].update.as_mut().unwrap().canary = canary)
}

/// A healthy first version on four nodes, and the canaries of a second one.
fn canarying(count: i64, canary: i64) -> World {
    let mut world = World::new();
    world.add_nodes(4, |_, _| {});
    world.run(web(count, canary, "a"));
    assert_eq!(deployment(&world).task_groups["g"].desired_canaries, 0, "a first version has no canaries");
    run_until_stable(&mut world);
    world.run(web(count, canary, "b"));
    world
}

fn run_until_stable(world: &mut World) {
    for _ in 0..12 {
        world.mark_all_healthy("web");
        world.evaluate("web");
    }
    assert_eq!(world.state.verify(), Vec::<String>::new());
}

fn deployment(world: &World) -> Arc<Deployment> {
    world.state.latest_deployment("default", "web").unwrap().clone()
}

fn promote(world: &mut World) -> Response {
    let id = deployment(world).id;
    world.apply(Command::DeploymentPromote(DeploymentPromote { id, ..DeploymentPromote::default() }))
}

fn canaries(world: &World) -> Vec<Arc<Allocation>> {
    world.live("web").into_iter().filter(|alloc| is_canary(alloc)).collect()
}

/// Index, version and a star for canaries, such as `0v1*`.
fn live(world: &World) -> String {
    let describe = |alloc: &Arc<Allocation>| {
        format!(
            "{}v{}{}",
            nomadd_state::allocation_index(alloc),
            alloc.job_version,
            if is_canary(alloc) { "*" } else { "" }
        )
    };
    let mut all: Vec<String> = world.live("web").iter().map(describe).collect();
    all.sort();
    all.join(" ")
}

#[test]
fn canaries_run_beside_the_old_version_until_they_are_promoted() {
    let mut world = canarying(4, 2);
    assert_eq!(live(&world), "0v0 0v1* 1v0 1v1* 2v0 3v0");
    assert_eq!(deployment(&world).status_description, "Deployment is running but requires manual promotion");
    world.set_health(canaries(&world)[0].id, true);
    assert_eq!(promote(&mut world).refused().unwrap().to_string(), "Task group \"g\" has 1/2 healthy allocations");
    run_until_stable(&mut world);
    assert_eq!(live(&world), "0v0 0v1* 1v0 1v1* 2v0 3v0");
    let why = nomadd_scheduler::why(&world.state, world.state.job("default", "web").unwrap());
    assert!(why[0].suggestions[0].contains("deployment promote"), "{why:?}");

    assert_eq!(promote(&mut world).refused(), None);
    world.evaluate("web");
    assert_eq!(live(&world), "0v1 1v1 2v1 3v0");
    run_until_stable(&mut world);
    let finished = deployment(&world);
    assert_eq!((finished.status, finished.task_groups["g"].desired_total), (DeploymentStatus::Successful, 4));
    assert_eq!(live(&world), "0v1 1v1 2v1 3v1");
}

#[test]
fn a_change_in_place_or_of_the_count_makes_no_canaries() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(web(2, 1, "a"));
    run_until_stable(&mut world);
    world.run(web(3, 1, "a"));
    assert_eq!(live(&world), "0v1 1v1 2v1");
}

#[test]
fn a_revert_that_replaces_only_failed_allocations_makes_no_canaries() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(web(2, 1, "a"));
    run_until_stable(&mut world);
    world.run(web(2, 0, "broken"));
    let broken = world.live("web").into_iter().find(|alloc| alloc.job_version == 1).unwrap();
    world.set_client_status(broken.id, ClientStatus::Failed);
    world.run(web(2, 1, "a"));
    run_until_stable(&mut world);
    assert_eq!((live(&world).as_str(), deployment(&world).status), ("0v2 1v2", DeploymentStatus::Successful));
}

#[test]
fn more_canaries_than_the_count_are_cut_back_by_the_promotion() {
    let mut world = canarying(1, 3);
    assert_eq!(live(&world), "0v0 0v1* 1v1* 2v1*");
    run_until_stable(&mut world);
    promote(&mut world);
    run_until_stable(&mut world);
    assert_eq!((live(&world).as_str(), deployment(&world).status), ("0v1", DeploymentStatus::Successful));
}

#[test]
fn until_the_promotion_the_old_version_replaces_and_adds_allocations() {
    let mut world = canarying(2, 1);
    let old = world.live("web").into_iter().find(|alloc| alloc.job_version == 0).unwrap();
    world.set_client_status(old.id, ClientStatus::Failed);
    world.advance_clock(60);
    world.evaluate("web");
    assert_eq!(live(&world), "0v0 0v1* 1v0");
    let replacement = world.state.allocation(world.state.allocation(old.id).unwrap().next_allocation).unwrap();
    assert_eq!(replacement.deployment_id, old.deployment_id);

    world.run(web(3, 1, "c"));
    assert_eq!(live(&world), "0v0 0v2* 1v0 2v0", "the newer version has stopped the first canary");
    run_until_stable(&mut world);
    promote(&mut world);
    run_until_stable(&mut world);
    assert_eq!((live(&world).as_str(), deployment(&world).status), ("0v2 1v2 2v2", DeploymentStatus::Successful));
}

#[test]
fn a_lost_canary_is_replaced_by_a_canary_and_does_not_count_for_the_promotion() {
    let mut world = canarying(2, 1);
    run_until_stable(&mut world);
    world.set_node_status(canaries(&world)[0].node_id, NodeStatus::Down);
    world.evaluate("web");
    assert_eq!(live(&world), "0v0 0v1* 1v0");
    assert_eq!(deployment(&world).task_groups["g"].placed_canaries.len(), 2);
    assert!(promote(&mut world).refused().is_some());
}

#[test]
fn a_failed_deployment_stops_its_canaries_and_a_paused_one_makes_none() {
    let mut world = canarying(2, 1);
    world.end_deployment(deployment(&world).id, DeploymentStatus::Failed);
    run_until_stable(&mut world);
    assert_eq!(live(&world), "0v0 1v0");
    assert!(promote(&mut world).refused().is_some());

    let mut world = canarying(2, 1);
    world.end_deployment(deployment(&world).id, DeploymentStatus::Paused);
    world.set_node_status(canaries(&world)[0].node_id, NodeStatus::Down);
    world.evaluate("web");
    assert_eq!(live(&world), "0v0 1v0");
    world.end_deployment(deployment(&world).id, DeploymentStatus::Running);
    world.evaluate("web");
    assert_eq!(live(&world), "0v0 0v1* 1v0");
}

#[test]
fn the_canaries_of_a_system_job_replace_a_percentage_of_its_allocations() {
    for (percent, max_parallel, expected) in [(30, 4, 2), (100, 3, 3), (1, 4, 1)] {
        let system = |version| {
            with(web(1, percent, version), |job| {
                job.kind = JobType::System;
                job.task_groups[0].update.as_mut().unwrap().max_parallel = max_parallel;
            })
        };
        let mut world = World::new();
        world.add_nodes(5, |_, _| {});
        world.run(system("a"));
        assert!(canaries(&world).is_empty());
        run_until_stable(&mut world);
        world.run(system("b"));
        run_until_stable(&mut world);
        let updated = |world: &World| world.live("web").iter().filter(|alloc| alloc.job_version == 1).count();
        assert_eq!((canaries(&world).len(), updated(&world), world.live("web").len()), (expected, expected, 5));
        assert_eq!(deployment(&world).status, DeploymentStatus::Running);
        assert_eq!(promote(&mut world).refused(), None);
        run_until_stable(&mut world);
        assert_eq!((updated(&world), deployment(&world).status), (5, DeploymentStatus::Successful));
    }
}

/// One random event of a rollout. `pick` chooses the allocation that it concerns.
fn step(world: &mut World, kind: u8, pick: usize, count: &mut i64, version: &mut usize) {
    let live = world.live("web");
    let alloc = live.get(pick % live.len().max(1));
    match (kind, alloc) {
        (0, _) => {
            *version += 1;
            world.register(web(*count, 1 + pick as i64 % 3, &version.to_string()));
        }
        (1, _) => {
            *count = 1 + pick as i64 % 4;
            world.register(web(*count, 1, &version.to_string()));
        }
        (2, _) => drop(world.register(web(*count, 2, &version.saturating_sub(1).to_string()))),
        (3, Some(alloc)) => world.set_client_status(alloc.id, ClientStatus::Failed),
        (4, Some(alloc)) => {
            world.set_node_status(alloc.node_id, NodeStatus::Down);
            world.evaluate("web");
            world.set_node_status(alloc.node_id, NodeStatus::Ready);
        }
        (5, Some(alloc)) => {
            world.transition(alloc.id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() })
        }
        (6, _) => world.end_deployment(deployment(world).id, DeploymentStatus::Failed),
        (7 | 8, _) => drop(promote(world)),
        (9, _) => world.advance_clock(60),
        _ => world.mark_all_healthy("web"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn after_any_history_a_promoted_version_has_each_name_once(steps in vec((0..13_u8, 0..12_usize, 0..4_u8), 1..25)) {
        let (mut world, mut count, mut version) = (canarying(3, 1), 3, 0);
        for (kind, pick, skip) in steps {
            step(&mut world, kind, pick, &mut count, &mut version);
            // Sometimes the next event comes before the scheduler has run.
            if skip > 0 {
                world.evaluate("web");
            }
            world.allocations("web").iter().filter(|alloc| alloc.desired_status.is_terminal()).for_each(|alloc| world.report_killed(alloc.id));
        }
        world.evaluate("web");
        world.run(web(count, 1, "last"));
        run_until_stable(&mut world);
        promote(&mut world);
        run_until_stable(&mut world);
        let last = world.state.job("default", "web").unwrap().version;
        let mut names = world.names("web");
        names.dedup();
        let current = world.live("web").iter().filter(|alloc| alloc.job_version == last && !is_canary(alloc)).count();
        prop_assert_eq!([names.len(), current, world.live("web").len()], [count as usize; 3], "{}", live(&world));
        prop_assert_eq!(deployment(&world).status, DeploymentStatus::Successful);
    }
}
