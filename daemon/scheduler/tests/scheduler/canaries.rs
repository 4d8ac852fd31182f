//! Canaries of service and system jobs.

use std::sync::Arc;

use nomadd_model::{
    Allocation, ClientStatus, Deployment, DeploymentStatus, DesiredTransition, Job, JobType, NodeStatus,
};
use nomadd_scheduler::reconcile::canary::is_canary;
use nomadd_state::{Command, DeploymentPromote, Response};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::fixture::{Fixture, job, modified, with_version_marker};

fn web_job(count: i64, canary: i64, version: &str) -> Job {
    modified(with_version_marker(job("web", count), version), |job| {
        job.task_groups[0].update.as_mut().unwrap().canary = canary
    })
}

/// A healthy first version on four nodes, and the canaries of a second one.
fn cluster_with_canaries(count: i64, canary: i64) -> Fixture {
    let mut fixture = Fixture::new();
    fixture.add_nodes(4, |_, _| {});
    fixture.register_and_evaluate(web_job(count, canary, "a"));
    assert_eq!(deployment(&fixture).task_groups["g"].desired_canaries, 0, "a first version has no canaries");
    run_until_stable(&mut fixture);
    fixture.register_and_evaluate(web_job(count, canary, "b"));
    fixture
}

fn run_until_stable(fixture: &mut Fixture) {
    for _ in 0..12 {
        fixture.mark_all_healthy("web");
        fixture.evaluate("web");
    }
    assert_eq!(fixture.state.verify(), Vec::<String>::new());
}

fn deployment(fixture: &Fixture) -> Arc<Deployment> {
    fixture.state.latest_deployment("default", "web").unwrap().clone()
}

fn promote(fixture: &mut Fixture) -> Response {
    let id = deployment(fixture).id;
    fixture.apply(Command::DeploymentPromote(DeploymentPromote { id, ..DeploymentPromote::default() }))
}

fn canaries(fixture: &Fixture) -> Vec<Arc<Allocation>> {
    fixture.live_allocations("web").into_iter().filter(|alloc| is_canary(alloc)).collect()
}

/// Index, version and a star for canaries, such as `0v1*`.
fn describe_live(fixture: &Fixture) -> String {
    let describe = |alloc: &Arc<Allocation>| {
        format!(
            "{}v{}{}",
            nomadd_state::allocation_name_index(alloc),
            alloc.job_version,
            if is_canary(alloc) { "*" } else { "" }
        )
    };
    let mut descriptions: Vec<String> = fixture.live_allocations("web").iter().map(describe).collect();
    descriptions.sort();
    descriptions.join(" ")
}

#[test]
fn canaries_run_alongside_the_old_version_until_promoted() {
    let mut fixture = cluster_with_canaries(4, 2);
    assert_eq!(describe_live(&fixture), "0v0 0v1* 1v0 1v1* 2v0 3v0");
    assert_eq!(deployment(&fixture).status_description, "Deployment is running but requires manual promotion");
    fixture.set_health(canaries(&fixture)[0].id, true);
    assert_eq!(promote(&mut fixture).refused().unwrap().to_string(), "Task group \"g\" has 1/2 healthy allocations");
    run_until_stable(&mut fixture);
    assert_eq!(describe_live(&fixture), "0v0 0v1* 1v0 1v1* 2v0 3v0");
    let explanations = nomadd_scheduler::why(&fixture.state, fixture.state.job("default", "web").unwrap());
    assert!(explanations[0].suggestions[0].contains("deployment promote"), "{explanations:?}");

    assert_eq!(promote(&mut fixture).refused(), None);
    fixture.evaluate("web");
    assert_eq!(describe_live(&fixture), "0v1 1v1 2v1 3v0");
    run_until_stable(&mut fixture);
    let finished = deployment(&fixture);
    assert_eq!((finished.status, finished.task_groups["g"].desired_total), (DeploymentStatus::Successful, 4));
    assert_eq!(describe_live(&fixture), "0v1 1v1 2v1 3v1");
}

#[test]
fn in_place_update_or_scaling_creates_no_canaries() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(web_job(2, 1, "a"));
    run_until_stable(&mut fixture);
    fixture.register_and_evaluate(web_job(3, 1, "a"));
    assert_eq!(describe_live(&fixture), "0v1 1v1 2v1");
}

#[test]
fn revert_that_replaces_only_failed_allocations_creates_no_canaries() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(web_job(2, 1, "a"));
    run_until_stable(&mut fixture);
    fixture.register_and_evaluate(web_job(2, 0, "broken"));
    let broken = fixture.live_allocations("web").into_iter().find(|alloc| alloc.job_version == 1).unwrap();
    fixture.set_client_status(broken.id, ClientStatus::Failed);
    fixture.register_and_evaluate(web_job(2, 1, "a"));
    run_until_stable(&mut fixture);
    assert_eq!(
        (describe_live(&fixture).as_str(), deployment(&fixture).status),
        ("0v2 1v2", DeploymentStatus::Successful)
    );
}

#[test]
fn promotion_stops_canaries_above_the_count() {
    let mut fixture = cluster_with_canaries(1, 3);
    assert_eq!(describe_live(&fixture), "0v0 0v1* 1v1* 2v1*");
    run_until_stable(&mut fixture);
    promote(&mut fixture);
    run_until_stable(&mut fixture);
    assert_eq!((describe_live(&fixture).as_str(), deployment(&fixture).status), ("0v1", DeploymentStatus::Successful));
}

#[test]
fn placements_use_the_old_version_until_promotion() {
    let mut fixture = cluster_with_canaries(2, 1);
    let old = fixture.live_allocations("web").into_iter().find(|alloc| alloc.job_version == 0).unwrap();
    fixture.set_client_status(old.id, ClientStatus::Failed);
    fixture.advance_clock(60);
    fixture.evaluate("web");
    assert_eq!(describe_live(&fixture), "0v0 0v1* 1v0");
    let replacement = fixture.state.allocation(fixture.state.allocation(old.id).unwrap().next_allocation).unwrap();
    assert_eq!(replacement.deployment_id, old.deployment_id);

    fixture.register_and_evaluate(web_job(3, 1, "c"));
    assert_eq!(describe_live(&fixture), "0v0 0v2* 1v0 2v0", "the newer version has stopped the first canary");
    run_until_stable(&mut fixture);
    promote(&mut fixture);
    run_until_stable(&mut fixture);
    assert_eq!(
        (describe_live(&fixture).as_str(), deployment(&fixture).status),
        ("0v2 1v2 2v2", DeploymentStatus::Successful)
    );
}

#[test]
fn a_lost_canary_is_replaced_by_a_canary_and_does_not_count_for_the_promotion() {
    let mut fixture = cluster_with_canaries(2, 1);
    run_until_stable(&mut fixture);
    fixture.set_node_status(canaries(&fixture)[0].node_id, NodeStatus::Down);
    fixture.evaluate("web");
    assert_eq!(describe_live(&fixture), "0v0 0v1* 1v0");
    assert_eq!(deployment(&fixture).task_groups["g"].placed_canaries.len(), 2);
    assert!(promote(&mut fixture).refused().is_some());
}

#[test]
fn failed_deployment_stops_its_canaries_and_paused_one_places_none() {
    let mut fixture = cluster_with_canaries(2, 1);
    fixture.set_deployment_status(deployment(&fixture).id, DeploymentStatus::Failed);
    run_until_stable(&mut fixture);
    assert_eq!(describe_live(&fixture), "0v0 1v0");
    assert!(promote(&mut fixture).refused().is_some());

    let mut fixture = cluster_with_canaries(2, 1);
    fixture.set_deployment_status(deployment(&fixture).id, DeploymentStatus::Paused);
    fixture.set_node_status(canaries(&fixture)[0].node_id, NodeStatus::Down);
    fixture.evaluate("web");
    assert_eq!(describe_live(&fixture), "0v0 1v0");
    fixture.set_deployment_status(deployment(&fixture).id, DeploymentStatus::Running);
    fixture.evaluate("web");
    assert_eq!(describe_live(&fixture), "0v0 0v1* 1v0");
}

#[test]
fn the_canaries_of_a_system_job_replace_a_percentage_of_its_allocations() {
    for (percent, max_parallel, expected) in [(30, 4, 2), (100, 3, 3), (1, 4, 1)] {
        let system = |version| {
            modified(web_job(1, percent, version), |job| {
                job.kind = JobType::System;
                job.task_groups[0].update.as_mut().unwrap().max_parallel = max_parallel;
            })
        };
        let mut fixture = Fixture::new();
        fixture.add_nodes(5, |_, _| {});
        fixture.register_and_evaluate(system("a"));
        assert!(canaries(&fixture).is_empty());
        run_until_stable(&mut fixture);
        fixture.register_and_evaluate(system("b"));
        run_until_stable(&mut fixture);
        let updated =
            |fixture: &Fixture| fixture.live_allocations("web").iter().filter(|alloc| alloc.job_version == 1).count();
        assert_eq!(
            (canaries(&fixture).len(), updated(&fixture), fixture.live_allocations("web").len()),
            (expected, expected, 5)
        );
        assert_eq!(deployment(&fixture).status, DeploymentStatus::Running);
        assert_eq!(promote(&mut fixture).refused(), None);
        run_until_stable(&mut fixture);
        assert_eq!((updated(&fixture), deployment(&fixture).status), (5, DeploymentStatus::Successful));
    }
}

/// One random event of a rollout. `pick` chooses the allocation that it concerns.
fn apply_random_event(fixture: &mut Fixture, kind: u8, pick: usize, count: &mut i64, version: &mut usize) {
    let live = fixture.live_allocations("web");
    let alloc = live.get(pick % live.len().max(1));
    match (kind, alloc) {
        (0, _) => {
            *version += 1;
            fixture.register(web_job(*count, 1 + pick as i64 % 3, &version.to_string()));
        }
        (1, _) => {
            *count = 1 + pick as i64 % 4;
            fixture.register(web_job(*count, 1, &version.to_string()));
        }
        (2, _) => drop(fixture.register(web_job(*count, 2, &version.saturating_sub(1).to_string()))),
        (3, Some(alloc)) => fixture.set_client_status(alloc.id, ClientStatus::Failed),
        (4, Some(alloc)) => {
            fixture.set_node_status(alloc.node_id, NodeStatus::Down);
            fixture.evaluate("web");
            fixture.set_node_status(alloc.node_id, NodeStatus::Ready);
        }
        (5, Some(alloc)) => fixture.set_desired_transition(
            alloc.id,
            DesiredTransition { migrate: Some(true), ..DesiredTransition::default() },
        ),
        (6, _) => fixture.set_deployment_status(deployment(fixture).id, DeploymentStatus::Failed),
        (7 | 8, _) => drop(promote(fixture)),
        (9, _) => fixture.advance_clock(60),
        _ => fixture.mark_all_healthy("web"),
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn promoted_version_has_unique_names_after_random_events(steps in vec((0..13_u8, 0..12_usize, 0..4_u8), 1..25)) {
        let (mut fixture, mut count, mut version) = (cluster_with_canaries(3, 1), 3, 0);
        for (kind, pick, evaluate_unless_zero) in steps {
            apply_random_event(&mut fixture, kind, pick, &mut count, &mut version);
            // Sometimes the next event comes before the scheduler has run.
            if evaluate_unless_zero > 0 {
                fixture.evaluate("web");
            }
            fixture.allocations("web").iter().filter(|alloc| alloc.desired_status.is_terminal()).for_each(|alloc| fixture.report_killed(alloc.id));
        }
        fixture.evaluate("web");
        fixture.register_and_evaluate(web_job(count, 1, "last"));
        run_until_stable(&mut fixture);
        promote(&mut fixture);
        run_until_stable(&mut fixture);
        let last = fixture.state.job("default", "web").unwrap().version;
        let mut names = fixture.live_allocation_names("web");
        names.dedup();
        let current = fixture.live_allocations("web").iter().filter(|alloc| alloc.job_version == last && !is_canary(alloc)).count();
        prop_assert_eq!([names.len(), current, fixture.live_allocations("web").len()], [count as usize; 3], "{}", describe_live(&fixture));
        prop_assert_eq!(deployment(&fixture).status, DeploymentStatus::Successful);
    }
}
