//! Scenarios for service and batch jobs as jobs, allocations and nodes change.

use nomadd_model::spec::{TaskLifecycle, VolumeRequest};
use nomadd_model::{
    ClientStatus, DeploymentStatus, DesiredStatus, DesiredTransition, DisconnectStrategy, Duration, EvaluationStatus,
    JobType, NodeStatus, Task, Trigger,
};

use crate::fixture::{Fixture, constraint, job, modified, update_strategy};

#[test]
fn new_job_is_placed_with_indexes_from_zero() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |_, _| {});
    let outcome = fixture.register_and_evaluate(job("web", 3));
    assert_eq!(fixture.live_allocation_names("web"), ["web.g[0]", "web.g[1]", "web.g[2]"]);
    assert_eq!(outcome.evaluation.status, EvaluationStatus::Complete);
    assert_eq!(outcome.evaluation.queued_allocations["g"], 0);
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].place, 3);
    assert!(outcome.created_evaluations.is_empty());
}

#[test]
fn a_second_evaluation_changes_nothing() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |_, _| {});
    fixture.register_and_evaluate(job("web", 3));
    let outcome = fixture.evaluate("web");
    assert!(outcome.plan.is_none());
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].ignore, 3);
}

#[test]
fn scaling_down_stops_the_highest_indexes_and_scaling_up_fills_the_gaps() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |_, _| {});
    fixture.register_and_evaluate(job("web", 4));
    let outcome = fixture.register_and_evaluate(job("web", 2));
    assert_eq!(fixture.live_allocation_names("web"), ["web.g[0]", "web.g[1]"]);
    let desired = &outcome.annotations.unwrap().desired_tg_updates["g"];
    assert_eq!((desired.stop, desired.in_place_update), (2, 2));
    fixture.register_and_evaluate(job("web", 3));
    assert_eq!(fixture.live_allocation_names("web"), ["web.g[0]", "web.g[1]", "web.g[2]"]);
}

#[test]
fn stopping_a_job_stops_all_its_allocations() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job("web", 2));
    fixture.stop("web");
    let outcome = fixture.evaluate("web");
    assert!(fixture.live_allocations("web").is_empty());
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].stop, 2);
    for allocation in fixture.allocations("web") {
        assert_eq!(&*allocation.desired_description, "alloc not needed due to job update");
    }
}

#[test]
fn purged_service_registered_as_a_system_job_runs_once_on_every_node() {
    for nodes in [1, 2] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(nodes, |_, _| {});
        fixture.register_and_evaluate(job("agent", 2));
        fixture.purge("agent");
        fixture.register_and_evaluate(modified(job("agent", 1), |job| job.kind = JobType::System));
        assert_eq!(fixture.live_allocation_names("agent"), vec!["agent.g[0]"; nodes]);
        assert!(fixture.evaluate("agent").plan.is_none());
    }
}

#[test]
fn failed_placements_create_a_blocked_evaluation_with_exact_metrics() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(5, |index, node| {
        if index < 3 {
            node.attributes.insert("kernel.name".into(), "plan9".into());
        }
        node.node_class = if index == 4 { "big".into() } else { "small".into() };
    });
    let oversized = modified(job("web", 2), |job| {
        job.constraints = vec![constraint("${attr.kernel.name}", "=", "linux")];
        job.task_groups[0].tasks[0].resources.memory_mb = 100_000;
    });
    let outcome = fixture.register_and_evaluate(oversized);
    let metric = &outcome.evaluation.failed_tg_allocs["g"];
    assert_eq!((metric.nodes_evaluated, metric.nodes_filtered, metric.nodes_exhausted), (5, 3, 2));
    assert_eq!(metric.constraint_filtered["${attr.kernel.name} = linux"], 3);
    assert_eq!(metric.dimension_exhausted["memory"], 2);
    assert_eq!((metric.class_filtered["small"], metric.class_exhausted["big"]), (3, 1));
    assert_eq!((metric.nodes_available["dc1"], metric.coalesced_failures), (5, 1));
    assert_eq!(metric.resources_exhausted["t"].memory_mb, 100_000);
    assert_eq!(outcome.evaluation.queued_allocations["g"], 2);
    let blocked = &outcome.created_evaluations[0];
    assert_eq!(blocked.status, EvaluationStatus::Blocked);
    assert_eq!(&*blocked.status_description, "created to place remaining allocations");
    assert_eq!((blocked.triggered_by, blocked.previous_eval), (Trigger::QueuedAllocs, outcome.evaluation.id));
    assert_eq!(outcome.evaluation.blocked_eval, blocked.id);
    assert!(!blocked.escaped_computed_class);
    assert_eq!(blocked.class_eligibility.values().filter(|eligible| **eligible).count(), 2);

    // If it is unblocked and nothing has changed, the same evaluation is blocked again.
    let mut second_outcome = fixture.dry_run(blocked);
    assert_eq!(
        (second_outcome.evaluation.id, second_outcome.evaluation.status),
        (blocked.id, EvaluationStatus::Blocked)
    );
    assert!(second_outcome.created_evaluations.is_empty());
    fixture.add_nodes(2, |_, node| node.node_resources.memory.memory_mb = 200_000);
    second_outcome = fixture.process(blocked);
    assert_eq!(second_outcome.evaluation.status, EvaluationStatus::Complete);
    assert_eq!(fixture.live_allocations("web").len(), 2);
}

#[test]
fn stopped_job_has_no_queued_allocations() {
    for kind in [JobType::Batch, JobType::System] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(1, |_, node| node.node_resources.memory.memory_mb = 100);
        let blocked = fixture.register_and_evaluate(modified(job("sum", 1), |job| job.kind = kind)).created_evaluations;
        // Once unblocked, it fails to place again.
        fixture.process(&blocked[0]);
        let queued = |fixture: &Fixture| fixture.state.job_summary("default", "sum").unwrap().summary["g"].queued;
        assert_eq!(queued(&fixture), 1);
        fixture.stop("sum");
        fixture.evaluate("sum");
        assert_eq!(queued(&fixture), 0, "{kind}");
    }
}

#[test]
fn env_change_is_a_destructive_update() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |_, _| {});
    fixture.register_and_evaluate(job("web", 2));
    let before: Vec<_> = fixture.live_allocations("web").iter().map(|alloc| alloc.id).collect();
    let outcome = fixture.register_and_evaluate(modified(job("web", 2), |job| {
        job.task_groups[0].tasks[0].env.insert("A".into(), "b".into());
    }));
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].destructive_update, 2);
    let after = fixture.live_allocations("web");
    assert_eq!(fixture.live_allocation_names("web"), ["web.g[0]", "web.g[1]"]);
    for (old, new) in before.iter().zip(&after) {
        let old = fixture.state.allocation(*old).unwrap();
        assert_eq!((new.previous_allocation, old.next_allocation), (old.id, new.id));
        assert_eq!(&*old.desired_description, "alloc is being updated due to job update");
    }
}

#[test]
fn per_alloc_volume_determines_the_node_of_each_allocation() {
    let mut fixture = Fixture::new();
    // The second node has the better bin-packing score, so it is tried first; the fourth allocation has no volume.
    let nodes = fixture.add_nodes(3, |index, node| {
        node.host_volumes.insert(format!("data[{index}]"), Default::default());
        node.node_resources.cpu.cpu_shares = [4_000, 1_200, 2_000][index];
    });
    let outcome = fixture.register_and_evaluate(modified(job("db", 4), |job| {
        let volume =
            VolumeRequest { source: "data".into(), kind: "host".into(), per_alloc: true, ..VolumeRequest::default() };
        job.task_groups[0].volumes.insert("data".into(), volume);
    }));
    let live = fixture.live_allocations("db");
    assert_eq!(live.iter().map(|alloc| alloc.node_id).collect::<Vec<_>>(), nodes);
    let failed = &outcome.evaluation.failed_tg_allocs["g"];
    assert_eq!((failed.constraint_filtered["missing compatible host volumes"], failed.coalesced_failures), (3, 0));
}

#[test]
fn scaling_down_keeps_the_lowest_indexes_with_per_alloc_volumes() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |index, node| drop(node.host_volumes.insert(format!("data[{index}]"), Default::default())));
    let db = |count| {
        modified(job("db", count), |job| {
            let (source, kind, per_alloc) = ("data".into(), "host".into(), true);
            let volume = VolumeRequest { source, kind, per_alloc, ..VolumeRequest::default() };
            job.task_groups[0].volumes.insert("data".into(), volume);
        })
    };
    fixture.register_and_evaluate(db(3));
    fixture.set_client_status(fixture.live_allocations("db")[0].id, ClientStatus::Failed);
    fixture.register_and_evaluate(db(2));
    fixture.advance_clock(30);
    fixture.evaluate("db");
    assert_eq!(fixture.live_allocation_names("db"), ["db.g[0]", "db.g[1]"]);
}

#[test]
fn lost_allocation_is_replaced_once_under_the_same_name() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job("web", 1));
    fixture.mark_all_running("web");
    let old = fixture.live_allocations("web")[0].clone();
    fixture.set_node_status(old.node_id, NodeStatus::Down);
    let evaluation = fixture.new_evaluation("web", Trigger::NodeUpdate);
    fixture.process(&evaluation);
    let new = fixture.live_allocations("web");
    assert_eq!(new.len(), 1);
    assert_ne!(new[0].node_id, old.node_id);
    assert_eq!((&new[0].name, new[0].previous_allocation), (&old.name, old.id));
    let old = fixture.state.allocation(old.id).unwrap();
    assert_eq!((old.client_status, old.desired_status), (ClientStatus::Lost, DesiredStatus::Stop));
    assert_eq!(&*old.desired_description, "alloc is lost since its node is down");
    assert!(fixture.evaluate("web").plan.is_none());
}

#[test]
fn failed_allocation_is_rescheduled_on_another_node_after_its_delay() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job("web", 1));
    let old = fixture.live_allocations("web")[0].clone();
    fixture.set_client_status(old.id, ClientStatus::Failed);
    let evaluation = fixture.new_evaluation("web", Trigger::RetryFailedAlloc);
    let outcome = fixture.process(&evaluation);
    let follow_up = &outcome.created_evaluations[0];
    assert_eq!(follow_up.triggered_by, Trigger::Reschedule);
    assert_eq!(&*follow_up.status_description, "created for delayed rescheduling");
    assert_eq!(follow_up.previous_eval, outcome.evaluation.id);
    assert!(
        outcome.evaluation.next_eval.is_none(),
        "the CLI's evaluation monitor would follow the link and wait for the follow-up"
    );
    assert_eq!(follow_up.wait_until, fixture.now.plus(Duration::from_secs(30)));
    assert_eq!(fixture.state.allocation(old.id).unwrap().followup_eval_id, follow_up.id);
    assert!(fixture.evaluate("web").plan.is_none(), "it is not due yet, and already has a follow-up");
    fixture.advance_clock(30);
    fixture.process(follow_up);
    let new = fixture.live_allocations("web");
    assert_eq!((new.len(), new[0].previous_allocation), (1, old.id));
    assert_ne!(new[0].node_id, old.node_id, "the node where it failed is penalized");
    let tracker = new[0].reschedule_tracker.as_ref().unwrap();
    assert_eq!((tracker.events.len(), tracker.events[0].prev_alloc_id), (1, old.id));
    let old = fixture.state.allocation(old.id).unwrap();
    assert_eq!(&*old.desired_description, "alloc was rescheduled because it failed");
    assert_eq!(old.desired_status, DesiredStatus::Stop);
}

#[test]
fn failure_time_in_the_future_does_not_extend_the_reschedule_delay() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job("web", 1));
    let old = fixture.live_allocations("web")[0].id;
    fixture.advance_clock(5 * 3600);
    fixture.set_client_status(old, ClientStatus::Failed);
    fixture.advance_clock(-5 * 3600);
    let follow_up = fixture.evaluate("web").created_evaluations[0].clone();
    assert_eq!(follow_up.wait_until, fixture.now.plus(Duration::from_secs(30)));
    assert!(fixture.evaluate("web").created_evaluations.is_empty(), "no second follow-up is created");
    fixture.advance_clock(30);
    fixture.process(&follow_up);
    assert_eq!(fixture.live_allocations("web")[0].previous_allocation, old);
}

#[test]
fn drained_allocation_is_migrated() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job("web", 1));
    fixture.mark_all_running("web");
    let old = fixture.live_allocations("web")[0].clone();
    fixture.mark_ineligible(old.node_id);
    fixture.set_desired_transition(old.id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    let outcome = fixture.evaluate("web");
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].migrate, 1);
    let new = fixture.live_allocations("web");
    assert_eq!((new.len(), new[0].previous_allocation), (1, old.id));
    assert_eq!(&*fixture.state.allocation(old.id).unwrap().desired_description, "alloc is being migrated");
}

#[test]
fn a_stopping_allocation_on_a_lost_node_is_lost_and_not_replaced_again() {
    for (kind, purged, status) in [
        (JobType::Service, false, NodeStatus::Down),
        (JobType::Batch, false, NodeStatus::Down),
        (JobType::Service, true, NodeStatus::Down),
        // The node is `disconnected` because of another job's `lost_after`.
        (JobType::Service, false, NodeStatus::Disconnected),
    ] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(2, |_, _| {});
        fixture.register_and_evaluate(modified(job("web", 1), |job| job.kind = kind));
        fixture.mark_all_running("web");
        let old = fixture.live_allocations("web")[0].clone();
        fixture.mark_ineligible(old.node_id);
        fixture
            .set_desired_transition(old.id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
        fixture.evaluate("web");
        let new = fixture.live_allocations("web")[0].id;
        if purged {
            fixture.purge("web");
        }
        fixture.set_node_status(old.node_id, status);
        fixture.evaluate("web");
        let lost = fixture.state.allocation(old.id).unwrap();
        assert_eq!((lost.client_status, lost.desired_status), (ClientStatus::Lost, DesiredStatus::Stop));
        assert_eq!(
            fixture.live_allocations("web").iter().map(|alloc| alloc.id).collect::<Vec<_>>(),
            if purged { vec![] } else { vec![new] }
        );
        assert!(fixture.evaluate("web").plan.is_none());
    }
}

#[test]
fn lost_allocation_is_replaced_after_stop_on_client_after() {
    // Also with a newer evaluation that arrives when the follow-up is due and supersedes it.
    for newer in [false, true] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(2, |_, _| {});
        fixture.register_and_evaluate(modified(job("db", 1), |job| {
            let group = &mut job.task_groups[0];
            group.disconnect = Some(DisconnectStrategy {
                stop_on_client_after: Some(Duration::from_secs(60)),
                replace: true,
                ..DisconnectStrategy::default()
            });
            group.update = update_strategy(1);
        }));
        fixture.mark_all_running("db");
        let deployment = fixture.state.latest_deployment("default", "db").unwrap().id;
        fixture.set_deployment_status(deployment, DeploymentStatus::Failed);
        let old = fixture.live_allocations("db")[0].clone();
        fixture.set_node_status(old.node_id, NodeStatus::Down);
        let evaluation = fixture.new_evaluation("db", Trigger::NodeUpdate);
        let outcome = fixture.dry_run(&evaluation);
        // The plan is applied slightly later, which is when the allocation is marked lost.
        fixture.advance_clock(1);
        fixture.apply_outcome(&outcome);
        let follow_up = outcome.created_evaluations[0].clone();
        assert!(
            fixture.live_allocations("db").is_empty() && fixture.evaluate("db").plan.is_none(),
            "the client may still stop it"
        );
        fixture.now = follow_up.wait_until;
        match newer {
            true => drop(fixture.evaluate("db")),
            false => drop(fixture.process(&follow_up)),
        }
        let live = fixture.live_allocations("db");
        assert_eq!((live.len(), live[0].previous_allocation), (1, old.id));
    }
}

#[test]
fn replacement_of_a_lost_allocation_waits_for_every_shutdown_phase() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    fixture.register_and_evaluate(modified(job("db", 1), |job| {
        let (group, seconds) = (&mut job.task_groups[0], Duration::from_secs);
        let stop_on_client_after = Some(seconds(60));
        let replace = true;
        group.disconnect = Some(DisconnectStrategy { stop_on_client_after, replace, ..DisconnectStrategy::default() });
        group.shutdown_delay = Some(seconds(1));
        let mut tasks = ["proxy", "db", "logs"].map(|name| Task { name: name.into(), ..group.tasks[0].clone() });
        (tasks[0].leader, tasks[0].kill_timeout) = (true, seconds(10));
        (tasks[1].shutdown_delay, tasks[1].kill_timeout) = (seconds(3), seconds(20));
        tasks[2].lifecycle = Some(TaskLifecycle { hook: "prestart".into(), sidecar: true });
        tasks[2].kill_timeout = seconds(5);
        group.tasks = tasks.into();
    }));
    fixture.mark_all_running("db");
    fixture.set_node_status(fixture.live_allocations("db")[0].node_id, NodeStatus::Down);
    let follow_up = fixture.evaluate("db").created_evaluations[0].wait_until;
    assert_eq!(follow_up, fixture.now.plus(Duration::from_secs(60 + 1 + 10 + 23 + 5 + 1)));
}

#[test]
fn an_allocation_killed_by_its_client_is_replaced_with_its_disk() {
    for kind in [JobType::Service, JobType::Batch] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(1, |_, _| {});
        fixture.register_and_evaluate(modified(job("db", 1), |job| job.kind = kind));
        fixture.mark_all_running("db");
        let old = fixture.live_allocations("db")[0].id;
        fixture.report_killed(old);
        fixture.evaluate("db");
        assert_eq!(fixture.live_allocations("db")[0].previous_allocation, old, "{kind}");
    }
}

#[test]
fn a_migration_without_capacity_gets_its_successor_later() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    fixture.register_and_evaluate(job("web", 1));
    fixture.mark_all_running("web");
    let old = fixture.live_allocations("web")[0].clone();
    fixture.mark_ineligible(old.node_id);
    fixture.set_desired_transition(old.id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    fixture.evaluate("web");
    fixture.report_killed(old.id);
    assert!(fixture.live_allocations("web").is_empty());
    fixture.add_nodes(1, |_, _| {});
    fixture.evaluate("web");
    assert_eq!(fixture.live_allocations("web")[0].previous_allocation, old.id);
}

#[test]
fn sticky_allocations_are_placed_before_those_that_must_move() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(modified(job("db", 2), |job| {
        job.constraints = vec![constraint("", "distinct_hosts", "true")];
        job.task_groups[0].ephemeral_disk.sticky = true;
    }));
    fixture.mark_all_running("db");
    let old = fixture.live_allocations("db");
    let migrate_transition = DesiredTransition { migrate: Some(true), ..DesiredTransition::default() };
    fixture.mark_ineligible(old[0].node_id);
    fixture.set_desired_transition(old[0].id, migrate_transition.clone());
    fixture.evaluate("db");
    fixture.report_killed(old[0].id);
    // The first allocation must move, and would take the node of the second, which is only replaced.
    fixture.set_desired_transition(old[1].id, migrate_transition);
    fixture.evaluate("db");
    let live = fixture.live_allocations("db");
    assert_eq!((live.len(), live[0].previous_allocation, live[0].node_id), (1, old[1].id, old[1].node_id));
}

#[test]
fn completed_batch_job_runs_again_only_for_a_new_version() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    let batch = |value: &str| {
        modified(job("sum", 2), |job| {
            job.kind = JobType::Batch;
            job.task_groups[0].tasks[0].env.insert("V".into(), value.into());
        })
    };
    fixture.register_and_evaluate(batch("1"));
    for allocation in fixture.live_allocations("sum") {
        fixture.set_client_status(allocation.id, ClientStatus::Complete);
    }
    assert!(fixture.evaluate("sum").plan.is_none());
    fixture.register_and_evaluate(batch("2"));
    assert_eq!(fixture.live_allocations("sum").len(), 2);
}

#[test]
fn a_removed_group_is_stopped_and_a_new_one_placed() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job("web", 2));
    let outcome = fixture.register_and_evaluate(modified(job("web", 1), |job| job.task_groups[0].name = "h".into()));
    let desired = outcome.annotations.unwrap().desired_tg_updates;
    assert_eq!((desired["g"].stop, desired["h"].place), (2, 1));
    assert_eq!(fixture.live_allocation_names("web"), ["web.h[0]"]);
}

#[test]
fn every_evaluation_of_a_service_job_links_to_its_newest_deployment() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    let web = modified(job("web", 1), |job| job.task_groups[0].update = update_strategy(1));
    let deployment = fixture.register_and_evaluate(web).plan.unwrap().deployment.unwrap();
    fixture.set_health(fixture.live_allocations("web")[0].id, true);
    fixture.evaluate("web");
    assert_eq!(fixture.evaluate("web").evaluation.deployment_id, deployment.id, "nothing changes");
    fixture.stop("web");
    assert_eq!(fixture.evaluate("web").evaluation.deployment_id, deployment.id, "the job is stopped");
}
