//! Scenarios for service and batch jobs as jobs, allocations and nodes change.

use nomadd_model::spec::{TaskLifecycle, VolumeRequest};
use nomadd_model::{
    ClientStatus, DeploymentStatus, DesiredStatus, DesiredTransition, DisconnectStrategy, Duration, EvaluationStatus,
    JobType, NodeStatus, Task, Trigger,
};

use crate::world::{World, constraint, job, update, with};

#[test]
fn a_new_job_is_placed_with_names_from_zero() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    let outcome = world.run(job("web", 3));
    assert_eq!(world.names("web"), ["web.g[0]", "web.g[1]", "web.g[2]"]);
    assert_eq!(outcome.evaluation.status, EvaluationStatus::Complete);
    assert_eq!(outcome.evaluation.queued_allocations["g"], 0);
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].place, 3);
    assert!(outcome.created.is_empty());
}

#[test]
fn a_second_evaluation_changes_nothing() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    world.run(job("web", 3));
    let outcome = world.evaluate("web");
    assert!(outcome.plan.is_none());
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].ignore, 3);
}

#[test]
fn a_smaller_count_stops_the_highest_names_and_a_larger_one_fills_the_gaps() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    world.run(job("web", 4));
    let outcome = world.run(job("web", 2));
    assert_eq!(world.names("web"), ["web.g[0]", "web.g[1]"]);
    let desired = &outcome.annotations.unwrap().desired_tg_updates["g"];
    assert_eq!((desired.stop, desired.in_place_update), (2, 2));
    world.run(job("web", 3));
    assert_eq!(world.names("web"), ["web.g[0]", "web.g[1]", "web.g[2]"]);
}

#[test]
fn a_stopped_job_loses_all_allocations_and_a_purged_one_too() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(job("web", 2));
    world.stop("web");
    let outcome = world.evaluate("web");
    assert!(world.live("web").is_empty());
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].stop, 2);
    for allocation in world.allocations("web") {
        assert_eq!(&*allocation.desired_description, "alloc not needed due to job update");
    }
}

#[test]
fn a_purged_service_that_comes_back_as_a_system_job_runs_once_on_every_node() {
    for nodes in [1, 2] {
        let mut world = World::new();
        world.add_nodes(nodes, |_, _| {});
        world.run(job("agent", 2));
        world.purge("agent");
        world.run(with(job("agent", 1), |job| job.kind = JobType::System));
        assert_eq!(world.names("agent"), vec!["agent.g[0]"; nodes]);
        assert!(world.evaluate("agent").plan.is_none());
    }
}

#[test]
fn failed_placements_create_a_blocked_evaluation_with_exact_metrics() {
    let mut world = World::new();
    world.add_nodes(5, |index, node| {
        if index < 3 {
            node.attributes.insert("kernel.name".into(), "plan9".into());
        }
        node.node_class = if index == 4 { "big".into() } else { "small".into() };
    });
    let oversized = with(job("web", 2), |job| {
        job.constraints = vec![constraint("${attr.kernel.name}", "=", "linux")];
        job.task_groups[0].tasks[0].resources.memory_mb = 100_000;
    });
    let outcome = world.run(oversized);
    let metric = &outcome.evaluation.failed_tg_allocs["g"];
    assert_eq!((metric.nodes_evaluated, metric.nodes_filtered, metric.nodes_exhausted), (5, 3, 2));
    assert_eq!(metric.constraint_filtered["${attr.kernel.name} = linux"], 3);
    assert_eq!(metric.dimension_exhausted["memory"], 2);
    assert_eq!((metric.class_filtered["small"], metric.class_exhausted["big"]), (3, 1));
    assert_eq!((metric.nodes_available["dc1"], metric.coalesced_failures), (5, 1));
    assert_eq!(metric.resources_exhausted["t"].memory_mb, 100_000);
    assert_eq!(outcome.evaluation.queued_allocations["g"], 2);
    let blocked = &outcome.created[0];
    assert_eq!(blocked.status, EvaluationStatus::Blocked);
    assert_eq!(&*blocked.status_description, "created to place remaining allocations");
    assert_eq!((blocked.triggered_by, blocked.previous_eval), (Trigger::QueuedAllocs, outcome.evaluation.id));
    assert_eq!(outcome.evaluation.blocked_eval, blocked.id);
    assert!(!blocked.escaped_computed_class);
    assert_eq!(blocked.class_eligibility.values().filter(|eligible| **eligible).count(), 2);

    // If it is unblocked and nothing has changed, the same evaluation is blocked again.
    let mut again = world.dry_run(blocked);
    assert_eq!((again.evaluation.id, again.evaluation.status), (blocked.id, EvaluationStatus::Blocked));
    assert!(again.created.is_empty());
    world.add_nodes(2, |_, node| node.node_resources.memory.memory_mb = 200_000);
    again = world.process(blocked);
    assert_eq!(again.evaluation.status, EvaluationStatus::Complete);
    assert_eq!(world.live("web").len(), 2);
}

#[test]
fn nothing_of_a_stopped_job_is_queued() {
    for kind in [JobType::Batch, JobType::System] {
        let mut world = World::new();
        world.add_nodes(1, |_, node| node.node_resources.memory.memory_mb = 100);
        let waiting = world.run(with(job("sum", 1), |job| job.kind = kind)).created;
        // Once unblocked, it fails to place again.
        world.process(&waiting[0]);
        let queued = |world: &World| world.state.job_summary("default", "sum").unwrap().summary["g"].queued;
        assert_eq!(queued(&world), 1);
        world.stop("sum");
        world.evaluate("sum");
        assert_eq!(queued(&world), 0, "{kind}");
    }
}

#[test]
fn an_env_change_replaces_and_a_count_change_does_not() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    world.run(job("web", 2));
    let before: Vec<_> = world.live("web").iter().map(|alloc| alloc.id).collect();
    let outcome = world.run(with(job("web", 2), |job| {
        job.task_groups[0].tasks[0].env.insert("A".into(), "b".into());
    }));
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].destructive_update, 2);
    let after = world.live("web");
    assert_eq!(world.names("web"), ["web.g[0]", "web.g[1]"]);
    for (old, new) in before.iter().zip(&after) {
        let old = world.state.allocation(*old).unwrap();
        assert_eq!((new.previous_allocation, old.next_allocation), (old.id, new.id));
        assert_eq!(&*old.desired_description, "alloc is being updated due to job update");
    }
}

#[test]
fn each_allocation_goes_where_its_own_volume_is() {
    let mut world = World::new();
    // The second node has the better bin-packing score, so it is tried first; the fourth allocation has no volume.
    let nodes = world.add_nodes(3, |index, node| {
        node.host_volumes.insert(format!("data[{index}]"), Default::default());
        node.node_resources.cpu.cpu_shares = [4_000, 1_200, 2_000][index];
    });
    let outcome = world.run(with(job("db", 4), |job| {
        let volume =
            VolumeRequest { source: "data".into(), kind: "host".into(), per_alloc: true, ..VolumeRequest::default() };
        job.task_groups[0].volumes.insert("data".into(), volume);
    }));
    let live = world.live("db");
    assert_eq!(live.iter().map(|alloc| alloc.node_id).collect::<Vec<_>>(), nodes);
    let failed = &outcome.evaluation.failed_tg_allocs["g"];
    assert_eq!((failed.constraint_filtered["missing compatible host volumes"], failed.coalesced_failures), (3, 0));
}

#[test]
fn a_smaller_count_keeps_the_first_names_where_each_has_its_own_volume() {
    let mut world = World::new();
    world.add_nodes(3, |index, node| drop(node.host_volumes.insert(format!("data[{index}]"), Default::default())));
    let db = |count| {
        with(job("db", count), |job| {
            let (source, kind, per_alloc) = ("data".into(), "host".into(), true);
            let volume = VolumeRequest { source, kind, per_alloc, ..VolumeRequest::default() };
            job.task_groups[0].volumes.insert("data".into(), volume);
        })
    };
    world.run(db(3));
    world.set_client_status(world.live("db")[0].id, ClientStatus::Failed);
    world.run(db(2));
    world.advance_clock(30);
    world.evaluate("db");
    assert_eq!(world.names("db"), ["db.g[0]", "db.g[1]"]);
}

#[test]
fn a_lost_node_is_replaced_once_under_the_same_name() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(job("web", 1));
    world.mark_all_running("web");
    let old = world.live("web")[0].clone();
    world.set_node_status(old.node_id, NodeStatus::Down);
    let evaluation = world.evaluation("web", Trigger::NodeUpdate);
    world.process(&evaluation);
    let new = world.live("web");
    assert_eq!(new.len(), 1);
    assert_ne!(new[0].node_id, old.node_id);
    assert_eq!((&new[0].name, new[0].previous_allocation), (&old.name, old.id));
    let old = world.state.allocation(old.id).unwrap();
    assert_eq!((old.client_status, old.desired_status), (ClientStatus::Lost, DesiredStatus::Stop));
    assert_eq!(&*old.desired_description, "alloc is lost since its node is down");
    assert!(world.evaluate("web").plan.is_none());
}

#[test]
fn a_failed_allocation_is_placed_again_after_its_delay_and_elsewhere() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(job("web", 1));
    let old = world.live("web")[0].clone();
    world.set_client_status(old.id, ClientStatus::Failed);
    let evaluation = world.evaluation("web", Trigger::RetryFailedAlloc);
    let outcome = world.process(&evaluation);
    let follow_up = &outcome.created[0];
    assert_eq!(follow_up.triggered_by, Trigger::Reschedule);
    assert_eq!(&*follow_up.status_description, "created for delayed rescheduling");
    assert_eq!(follow_up.previous_eval, outcome.evaluation.id);
    assert!(outcome.evaluation.next_eval.is_none(), "a monitor would follow the link and wait for the follow-up");
    assert_eq!(follow_up.wait_until, world.now.plus(Duration::from_secs(30)));
    assert_eq!(world.state.allocation(old.id).unwrap().followup_eval_id, follow_up.id);
    assert!(world.evaluate("web").plan.is_none(), "it is not due yet, and already has a follow-up");
    world.advance_clock(30);
    world.process(follow_up);
    let new = world.live("web");
    assert_eq!((new.len(), new[0].previous_allocation), (1, old.id));
    assert_ne!(new[0].node_id, old.node_id, "the node where it failed is penalised");
    let tracker = new[0].reschedule_tracker.as_ref().unwrap();
    assert_eq!((tracker.events.len(), tracker.events[0].prev_alloc_id), (1, old.id));
    let old = world.state.allocation(old.id).unwrap();
    assert_eq!(&*old.desired_description, "alloc was rescheduled because it failed");
    assert_eq!(old.desired_status, DesiredStatus::Stop);
}

#[test]
fn an_allocation_that_failed_by_a_clock_that_is_ahead_waits_for_its_delay_only() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(job("web", 1));
    let old = world.live("web")[0].id;
    world.advance_clock(5 * 3600);
    world.set_client_status(old, ClientStatus::Failed);
    world.advance_clock(-5 * 3600);
    let follow_up = world.evaluate("web").created[0].clone();
    assert_eq!(follow_up.wait_until, world.now.plus(Duration::from_secs(30)));
    assert!(world.evaluate("web").created.is_empty(), "no second follow-up is created");
    world.advance_clock(30);
    world.process(&follow_up);
    assert_eq!(world.live("web")[0].previous_allocation, old);
}

#[test]
fn a_drained_allocation_moves() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(job("web", 1));
    world.mark_all_running("web");
    let old = world.live("web")[0].clone();
    world.mark_ineligible(old.node_id);
    world.transition(old.id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    let outcome = world.evaluate("web");
    assert_eq!(outcome.annotations.unwrap().desired_tg_updates["g"].migrate, 1);
    let new = world.live("web");
    assert_eq!((new.len(), new[0].previous_allocation), (1, old.id));
    assert_eq!(&*world.state.allocation(old.id).unwrap().desired_description, "alloc is being migrated");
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
        let mut world = World::new();
        world.add_nodes(2, |_, _| {});
        world.run(with(job("web", 1), |job| job.kind = kind));
        world.mark_all_running("web");
        let old = world.live("web")[0].clone();
        world.mark_ineligible(old.node_id);
        world.transition(old.id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
        world.evaluate("web");
        let new = world.live("web")[0].id;
        if purged {
            world.purge("web");
        }
        world.set_node_status(old.node_id, status);
        world.evaluate("web");
        let lost = world.state.allocation(old.id).unwrap();
        assert_eq!((lost.client_status, lost.desired_status), (ClientStatus::Lost, DesiredStatus::Stop));
        assert_eq!(
            world.live("web").iter().map(|alloc| alloc.id).collect::<Vec<_>>(),
            if purged { vec![] } else { vec![new] }
        );
        assert!(world.evaluate("web").plan.is_none());
    }
}

#[test]
fn a_lost_allocation_that_its_client_stops_by_itself_is_replaced_once_it_has() {
    // Also with a newer evaluation that arrives when the follow-up is due and supersedes it.
    for newer in [false, true] {
        let mut world = World::new();
        world.add_nodes(2, |_, _| {});
        world.run(with(job("db", 1), |job| {
            let group = &mut job.task_groups[0];
            group.disconnect = Some(DisconnectStrategy {
                stop_on_client_after: Some(Duration::from_secs(60)),
                replace: true,
                ..DisconnectStrategy::default()
            });
            group.update = update(1);
        }));
        world.mark_all_running("db");
        let deployment = world.state.latest_deployment("default", "db").unwrap().id;
        world.end_deployment(deployment, DeploymentStatus::Failed);
        let old = world.live("db")[0].clone();
        world.set_node_status(old.node_id, NodeStatus::Down);
        let evaluation = world.evaluation("db", Trigger::NodeUpdate);
        let outcome = world.dry_run(&evaluation);
        // The plan is applied slightly later, which is when the allocation is marked lost.
        world.advance_clock(1);
        world.apply_outcome(&outcome);
        let follow_up = outcome.created[0].clone();
        assert!(world.live("db").is_empty() && world.evaluate("db").plan.is_none(), "the client may still stop it");
        world.now = follow_up.wait_until;
        match newer {
            true => drop(world.evaluate("db")),
            false => drop(world.process(&follow_up)),
        }
        let live = world.live("db");
        assert_eq!((live.len(), live[0].previous_allocation), (1, old.id));
    }
}

#[test]
fn the_replacement_of_a_lost_allocation_waits_for_all_that_its_client_ends_one_after_the_other() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    world.run(with(job("db", 1), |job| {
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
    world.mark_all_running("db");
    world.set_node_status(world.live("db")[0].node_id, NodeStatus::Down);
    let follow_up = world.evaluate("db").created[0].wait_until;
    assert_eq!(follow_up, world.now.plus(Duration::from_secs(60 + 1 + 10 + 23 + 5 + 1)));
}

#[test]
fn an_allocation_killed_by_its_client_is_replaced_with_its_disk() {
    for kind in [JobType::Service, JobType::Batch] {
        let mut world = World::new();
        world.add_nodes(1, |_, _| {});
        world.run(with(job("db", 1), |job| job.kind = kind));
        world.mark_all_running("db");
        let old = world.live("db")[0].id;
        world.report_killed(old);
        world.evaluate("db");
        assert_eq!(world.live("db")[0].previous_allocation, old, "{kind}");
    }
}

#[test]
fn a_migration_without_capacity_gets_its_successor_later() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    world.run(job("web", 1));
    world.mark_all_running("web");
    let old = world.live("web")[0].clone();
    world.mark_ineligible(old.node_id);
    world.transition(old.id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    world.evaluate("web");
    world.report_killed(old.id);
    assert!(world.live("web").is_empty());
    world.add_nodes(1, |_, _| {});
    world.evaluate("web");
    assert_eq!(world.live("web")[0].previous_allocation, old.id);
}

#[test]
fn sticky_allocations_are_placed_before_those_that_must_move() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(with(job("db", 2), |job| {
        job.constraints = vec![constraint("", "distinct_hosts", "true")];
        job.task_groups[0].ephemeral_disk.sticky = true;
    }));
    world.mark_all_running("db");
    let old = world.live("db");
    let migrate_transition = DesiredTransition { migrate: Some(true), ..DesiredTransition::default() };
    world.mark_ineligible(old[0].node_id);
    world.transition(old[0].id, migrate_transition.clone());
    world.evaluate("db");
    world.report_killed(old[0].id);
    // The first allocation must move, and would take the node of the second, which is only replaced.
    world.transition(old[1].id, migrate_transition);
    world.evaluate("db");
    let live = world.live("db");
    assert_eq!((live.len(), live[0].previous_allocation, live[0].node_id), (1, old[1].id, old[1].node_id));
}

#[test]
fn a_complete_batch_is_done_until_a_new_version_comes() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    let batch = |value: &str| {
        with(job("sum", 2), |job| {
            job.kind = JobType::Batch;
            job.task_groups[0].tasks[0].env.insert("V".into(), value.into());
        })
    };
    world.run(batch("1"));
    for allocation in world.live("sum") {
        world.set_client_status(allocation.id, ClientStatus::Complete);
    }
    assert!(world.evaluate("sum").plan.is_none());
    world.run(batch("2"));
    assert_eq!(world.live("sum").len(), 2);
}

#[test]
fn a_removed_group_is_stopped_and_a_new_one_placed() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(job("web", 2));
    let outcome = world.run(with(job("web", 1), |job| job.task_groups[0].name = "h".into()));
    let desired = outcome.annotations.unwrap().desired_tg_updates;
    assert_eq!((desired["g"].stop, desired["h"].place), (2, 1));
    assert_eq!(world.names("web"), ["web.h[0]"]);
}

#[test]
fn every_evaluation_of_a_service_job_names_its_newest_deployment() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    let web = with(job("web", 1), |job| job.task_groups[0].update = update(1));
    let deployment = world.run(web).plan.unwrap().deployment.unwrap();
    world.set_health(world.live("web")[0].id, true);
    world.evaluate("web");
    assert_eq!(world.evaluate("web").evaluation.deployment_id, deployment.id, "nothing changes");
    world.stop("web");
    assert_eq!(world.evaluate("web").evaluation.deployment_id, deployment.id, "the job is stopped");
}
