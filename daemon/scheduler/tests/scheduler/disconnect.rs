//! Disconnected nodes: when allocations are replaced, and which ones survive a reconnect.

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{
    ClientStatus, DeploymentStatus, DesiredStatus, DesiredTransition, DisconnectStrategy, Duration, Job, JobType,
    NodeStatus, Trigger,
};

use crate::world::{World, disconnecting, job, versioned, with};

#[test]
fn a_disconnected_allocation_is_replaced_and_its_return_stops_the_replacement() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(disconnecting(1, true));
    world.mark_all_running("web");
    let original = world.live("web")[0].clone();
    world.set_node_status(original.node_id, NodeStatus::Disconnected);
    let outcome = world.evaluate("web");
    assert_eq!(outcome.created[0].triggered_by, Trigger::MaxDisconnectTimeout);
    assert_eq!(world.state.allocation(original.id).unwrap().client_status, ClientStatus::Unknown);
    assert_eq!(world.live("web").len(), 2, "the unknown one and its replacement");
    assert!(world.evaluate("web").plan.is_none());

    world.set_node_status(original.node_id, NodeStatus::Ready);
    world.set_client_status(original.id, ClientStatus::Running);
    let evaluation = world.evaluation("web", Trigger::Reconnect);
    world.process(&evaluation);
    let live = world.live("web");
    assert_eq!((live.len(), live[0].id), (1, original.id));
    assert!(world.evaluate("web").plan.is_none());
}

#[test]
fn an_allocation_that_reports_before_its_node_is_not_stopped() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(disconnecting(1, true));
    world.mark_all_running("web");
    let original = world.live("web")[0].clone();
    world.set_node_status(original.node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    world.set_client_status(original.id, ClientStatus::Running);
    assert!(world.evaluate("web").plan.is_none(), "the replacement stays until the node is ready");
    world.set_node_status(original.node_id, NodeStatus::Ready);
    world.evaluate("web");
    let live = world.live("web");
    assert_eq!((live.len(), live[0].id), (1, original.id));
}

#[test]
fn a_disconnected_allocation_is_replaced_as_soon_as_there_is_capacity() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    world.run(disconnecting(1, true));
    world.mark_all_running("web");
    let original = world.live("web")[0].clone();
    world.set_node_status(original.node_id, NodeStatus::Disconnected);
    assert!(world.evaluate("web").evaluation.blocked_eval.is_some());
    let again = world.evaluate("web");
    assert!(again.plan.is_none(), "it is already marked unknown");
    assert!(again.evaluation.failed_tg_allocs.contains_key("g"), "the replacement is still unplaced");
    world.add_nodes(1, |_, _| {});
    world.evaluate("web");
    let new: Vec<_> = world.live("web").into_iter().filter(|alloc| alloc.id != original.id).collect();
    assert_eq!((new.len(), new[0].previous_allocation), (1, original.id));
    assert!(world.evaluate("web").plan.is_none());
}

#[test]
fn a_replaced_disconnected_allocation_releases_its_index() {
    let mut world = World::new();
    // Each node fits one allocation.
    world.add_nodes(6, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let web = |count| disconnecting(count, true);
    world.run(web(2));
    world.mark_all_running("web");
    let disconnected = world.live("web")[1].clone();
    world.set_node_status(disconnected.node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    world.run(web(1));
    assert_eq!(world.names("web"), ["web.g[0]", "web.g[1]"], "its replacement is stopped");
    world.run(web(2));
    assert_eq!(world.names("web"), ["web.g[0]", "web.g[1]", "web.g[1]"]);
    // It is lost while another one is missing.
    world.set_node_status(disconnected.node_id, NodeStatus::Down);
    world.run(web(3));
    assert_eq!(world.names("web"), ["web.g[0]", "web.g[1]", "web.g[2]"]);
}

#[test]
fn an_allocation_that_fails_after_a_reconnect_is_rescheduled() {
    // With and without a replacement in the meantime.
    for replace in [false, true] {
        let mut world = World::new();
        world.add_nodes(2, |_, _| {});
        world.run(disconnecting(1, replace));
        world.mark_all_running("web");
        let original = world.live("web")[0].clone();
        world.set_node_status(original.node_id, NodeStatus::Disconnected);
        world.evaluate("web");
        world.set_node_status(original.node_id, NodeStatus::Ready);
        world.set_client_status(original.id, ClientStatus::Running);
        world.evaluate("web");
        world.set_client_status(original.id, ClientStatus::Failed);
        let outcome = world.evaluate("web");
        let follow_up = &outcome.created[0];
        let due = world.now.plus(Duration::from_secs(30));
        assert_eq!((follow_up.triggered_by, follow_up.wait_until), (Trigger::Reschedule, due), "replace: {replace}");
        world.advance_clock(30);
        world.process(follow_up);
        assert_eq!(world.live("web")[0].previous_allocation, original.id);
    }
}

#[test]
fn a_disconnected_batch_job_completes_each_index_once() {
    // The original keeps running, unless its replacement has completed the work.
    for replaced in [false, true] {
        let mut world = World::new();
        world.add_nodes(3, |_, _| {});
        world.run(with(disconnecting(1, true), |job| {
            (job.kind, job.task_groups[0].count) = (JobType::Batch, 2);
            // Each node fits one allocation.
            job.task_groups[0].tasks[0].resources.cpu = 3_000;
        }));
        world.mark_all_running("web");
        let [original, other] = [0, 1].map(|index| world.live("web")[index].clone());
        world.set_node_status(original.node_id, NodeStatus::Disconnected);
        world.evaluate("web");
        let replacement = world.state.allocation(original.id).unwrap().next_allocation;
        if replaced {
            world.set_client_status(replacement, ClientStatus::Complete);
        }
        world.set_node_status(original.node_id, NodeStatus::Ready);
        world.set_client_status(original.id, ClientStatus::Running);
        world.evaluate("web");
        let (done, stopped) = if replaced { (replacement, original.id) } else { (original.id, replacement) };
        assert_eq!(world.state.allocation(stopped).unwrap().desired_status, DesiredStatus::Stop);
        assert_eq!(world.state.allocation(other.id).unwrap().desired_status, DesiredStatus::Run);
        world.report_killed(stopped);
        world.set_client_status(done, ClientStatus::Complete);
        assert!(world.evaluate("web").plan.is_none(), "replaced: {replaced}");
    }
}

#[test]
fn a_cancelled_shared_follow_up_is_replaced() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(job("web", 2));
    let [first, second] = [0, 1].map(|index| world.live("web")[index].id);
    world.set_client_status(first, ClientStatus::Failed);
    world.advance_clock(4);
    world.set_client_status(second, ClientStatus::Failed);
    let shared = world.evaluate("web").created[0].clone();
    assert_eq!(world.state.allocation(second).unwrap().followup_eval_id, shared.id);
    world.now = shared.wait_until;
    let follow_up = world.evaluate("web").created;
    assert_eq!(follow_up[0].wait_until, world.now.plus(Duration::from_secs(4)));
}

#[test]
fn an_original_that_failed_while_disconnected_is_not_revived() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(disconnecting(1, true));
    world.mark_all_running("web");
    let original = world.live("web")[0].clone();
    world.set_node_status(original.node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    world.set_client_status(original.id, ClientStatus::Failed);
    world.evaluate("web");
    assert!(world.evaluate("web").plan.is_none());
    assert_eq!(world.state.allocation(original.id).unwrap().desired_status, DesiredStatus::Stop);
}

#[test]
fn an_unreplaced_allocation_that_failed_while_disconnected_is_rescheduled_with_its_disk() {
    let mut world = World::new();
    world.add_nodes(1, |_, _| {});
    world.run(disconnecting(1, false));
    world.mark_all_running("web");
    let original = world.live("web")[0].clone();
    world.set_node_status(original.node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    world.set_node_status(original.node_id, NodeStatus::Ready);
    world.set_client_status(original.id, ClientStatus::Failed);
    let outcome = world.evaluate("web");
    assert!(world.live("web").is_empty(), "the reschedule policy delays the replacement");
    world.advance_clock(30);
    world.process(&outcome.created[0]);
    assert_eq!(world.live("web")[0].previous_allocation, original.id);
}

#[test]
fn an_allocation_suspended_by_shutdown_is_treated_as_disconnected() {
    for status in [NodeStatus::Disconnected, NodeStatus::Down] {
        let mut world = World::new();
        world.add_nodes(2, |_, _| {});
        world.run(disconnecting(1, false));
        world.mark_all_running("web");
        let original = world.live("web")[0].clone();
        world.suspend(original.id);
        world.set_node_status(original.node_id, status);
        world.evaluate("web");
        let live = world.live("web");
        assert_eq!((live.len(), live[0].id), (1, original.id), "{status}");
        assert_eq!(live[0].client_status, ClientStatus::Unknown);
    }
}

/// A version of the service `db`, which is never replaced while its node is disconnected.
fn never_replaced(value: &str) -> Job {
    with(job("db", 1), |job| {
        job.task_groups[0].disconnect = Some(DisconnectStrategy::default());
        job.task_groups[0].tasks[0].env.insert("V".into(), value.into());
    })
}

#[test]
fn without_replace_an_early_report_is_marked_unknown_once_per_disconnect() {
    // The node can be `disconnected` because of another job.
    for status in [NodeStatus::Disconnected, NodeStatus::Down] {
        let mut world = World::new();
        world.add_nodes(1, |_, _| {});
        world.run(never_replaced("1"));
        world.mark_all_running("db");
        let only = world.live("db")[0].clone();
        for loss in [1, 2] {
            world.set_node_status(only.node_id, status);
            world.evaluate("db");
            let client_status = world.state.allocation(only.id).unwrap().client_status;
            assert_eq!(client_status, ClientStatus::Unknown, "{status}, loss {loss}");
            world.set_client_status(only.id, ClientStatus::Running);
            assert!(world.evaluate("db").plan.is_none(), "{status}, loss {loss}: it is not marked unknown again");
            world.set_node_status(only.node_id, NodeStatus::Ready);
            assert!(world.evaluate("db").plan.is_none(), "{status}, loss {loss}");
        }
    }
}

#[test]
fn a_stopped_allocation_on_a_node_disconnected_for_others_is_lost_at_once() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(never_replaced("1"));
    world.mark_all_running("db");
    let original = world.live("db")[0].clone();
    world.set_node_status(original.node_id, NodeStatus::Disconnected);
    world.evaluate("db");
    world.run(never_replaced("2"));
    assert_eq!(world.live("db")[0].previous_allocation, original.id);
    let status = world.state.allocation(original.id).unwrap().client_status;
    assert_eq!(status, ClientStatus::Lost, "its successor waits for a terminal status");
}

#[test]
fn without_replace_nothing_starts_elsewhere_whatever_status_the_node_has() {
    // The node can be `disconnected` because of another job.
    for status in [NodeStatus::Disconnected, NodeStatus::Down] {
        let mut world = World::new();
        world.add_nodes(2, |_, _| {});
        let only = |world: &World| {
            let live = world.live("db");
            assert_eq!(live.len(), 1, "{status}");
            live[0].clone()
        };
        world.run(never_replaced("1"));
        world.mark_all_running("db");
        let original = only(&world);
        world.set_node_status(original.node_id, status);
        world.evaluate("db");
        assert_eq!((only(&world).id, only(&world).client_status), (original.id, ClientStatus::Unknown), "{status}");
        assert!(world.evaluate("db").plan.is_none(), "{status}");
        world.set_node_status(original.node_id, NodeStatus::Ready);
        world.set_client_status(original.id, ClientStatus::Running);

        // The successor waits for the first allocation's disk, and gets it once that has stopped.
        world.run(never_replaced("2"));
        let successor = only(&world);
        assert_eq!(successor.previous_allocation, original.id);
        world.set_node_status(successor.node_id, status);
        world.evaluate("db");
        assert_eq!((only(&world).id, only(&world).client_status), (successor.id, ClientStatus::Unknown), "{status}");
        assert!(world.evaluate("db").plan.is_none(), "{status}");
    }
}

#[test]
fn a_migration_requested_during_a_disconnect_waits_for_the_clients_report() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(disconnecting(1, false));
    world.mark_all_running("web");
    let original = world.live("web")[0].clone();
    world.set_node_status(original.node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    world.transition(original.id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    world.set_node_status(original.node_id, NodeStatus::Ready);
    assert!(world.evaluate("web").plan.is_none(), "a successor placed now would not wait for its ephemeral disk");
    world.set_client_status(original.id, ClientStatus::Running);
    world.evaluate("web");
    assert_eq!(world.live("web")[0].previous_allocation, original.id);
}

#[test]
fn of_an_original_and_its_replacement_that_were_both_away_the_right_one_continues() {
    for (reconcile, together) in
        [("keep_original", false), ("keep_replacement", false), ("keep_original", true), ("keep_replacement", true)]
    {
        let mut world = World::new();
        world.add_nodes(2, |_, _| {});
        world.run(with(disconnecting(1, true), |job| {
            let block = job.task_groups[0].disconnect.as_mut().unwrap();
            block.reconcile = reconcile.into();
        }));
        world.mark_all_running("web");
        let original = world.live("web")[0].clone();
        world.set_node_status(original.node_id, NodeStatus::Disconnected);
        world.evaluate("web");
        let replacement = world.state.allocation(original.id).unwrap().next_allocation;
        let other_node = world.state.allocation(replacement).unwrap().node_id;
        world.set_client_status(replacement, ClientStatus::Running);
        world.set_node_status(other_node, NodeStatus::Disconnected);
        world.evaluate("web");

        world.set_node_status(other_node, NodeStatus::Ready);
        world.set_client_status(replacement, ClientStatus::Running);
        if !together {
            world.evaluate("web");
            assert_eq!(world.live("web").len(), 2, "{reconcile}: one runs, and the other may still reconnect");
        }
        world.set_node_status(original.node_id, NodeStatus::Ready);
        world.set_client_status(original.id, ClientStatus::Running);
        world.evaluate("web");
        let live: Vec<_> = world.live("web").iter().map(|alloc| alloc.id).collect();
        let kept = if reconcile == "keep_original" { original.id } else { replacement };
        assert_eq!(live, [kept], "{reconcile}, together: {together}");
    }
}

#[test]
fn by_default_the_allocation_with_the_better_score_survives() {
    // A small node has the better bin-packing score.
    for (cpu, other_cpu, replaced) in [(4_000, 600, true), (600, 4_000, false)] {
        let mut world = World::new();
        world.add_nodes(1, |_, node| node.node_resources.cpu.cpu_shares = cpu);
        world.run(disconnecting(1, true));
        world.mark_all_running("web");
        let original = world.live("web")[0].clone();
        world.add_nodes(1, |_, node| node.node_resources.cpu.cpu_shares = other_cpu);
        world.set_node_status(original.node_id, NodeStatus::Disconnected);
        world.evaluate("web");
        let replacement = world.state.allocation(original.id).unwrap().next_allocation;
        world.set_client_status(replacement, ClientStatus::Running);
        world.set_node_status(original.node_id, NodeStatus::Ready);
        world.set_client_status(original.id, ClientStatus::Running);
        world.evaluate("web");
        let live: Vec<_> = world.live("web").iter().map(|alloc| alloc.id).collect();
        assert_eq!(live, [if replaced { replacement } else { original.id }]);
    }
}

#[test]
fn an_original_of_an_older_version_continues_unless_its_replacement_is_healthy() {
    for (healthy, has_failed) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut world = World::new();
        // Each node fits one allocation.
        world.add_nodes(4, |_, node| node.node_resources.cpu.cpu_shares = 600);
        let version = |value: &str| versioned(disconnecting(2, true), value);
        world.run(version("1"));
        world.mark_all_healthy("web");
        world.evaluate("web");
        world.run(version("2"));
        let [updated, original] = [0, 1].map(|index| world.live("web")[index].clone());
        world.set_node_status(original.node_id, NodeStatus::Disconnected);
        world.evaluate("web");
        let replacement = world.state.allocation(original.id).unwrap().next_allocation;
        world.set_health(replacement, healthy);
        if has_failed {
            let deployment = world.state.latest_deployment("default", "web").unwrap().id;
            world.end_deployment(deployment, DeploymentStatus::Failed);
        }
        world.set_node_status(original.node_id, NodeStatus::Ready);
        world.set_client_status(original.id, ClientStatus::Running);
        world.evaluate("web");
        let live: Vec<_> = world.live("web").iter().map(|alloc| alloc.id).collect();
        let kept = if healthy { replacement } else { original.id };
        assert_eq!(live, [updated.id, kept], "healthy: {healthy}, the deployment has failed: {has_failed}");
        assert!(world.evaluate("web").plan.is_none());
    }
}

#[test]
fn an_updated_replacement_survives_if_the_original_would_be_updated_next() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    let version = |value: &str| versioned(disconnecting(1, true), value);
    world.run(version("1"));
    let original = world.live("web")[0].clone();
    world.set_health(original.id, true);
    world.evaluate("web");
    world.set_node_status(original.node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    world.run(version("2"));
    let updated = world.live("web").iter().find(|alloc| alloc.job_version == 1).unwrap().id;
    world.set_node_status(original.node_id, NodeStatus::Ready);
    world.set_client_status(original.id, ClientStatus::Running);
    world.evaluate("web");
    let live: Vec<_> = world.live("web").iter().map(|alloc| alloc.id).collect();
    assert_eq!(live, [updated]);
    assert!(world.evaluate("web").plan.is_none());
}

#[test]
fn an_old_original_survives_while_the_update_replaces_broken_allocations() {
    let mut world = World::new();
    // Each node fits one allocation.
    world.add_nodes(6, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let version = |value: &str| versioned(disconnecting(2, true), value);
    world.run(version("1"));
    let [original, failing] = [0, 1].map(|index| world.live("web")[index].clone());
    world.set_health(original.id, true);
    world.set_health(failing.id, true);
    world.evaluate("web");
    world.set_node_status(original.node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    world.set_health(failing.id, false);
    // The update starts with the original's replacement, which is not healthy yet.
    world.run(version("2"));
    assert_eq!(world.state.allocation(failing.id).unwrap().desired_status, DesiredStatus::Run);
    world.set_node_status(original.node_id, NodeStatus::Ready);
    world.set_client_status(original.id, ClientStatus::Running);
    world.evaluate("web");
    let live = world.live("web");
    assert_eq!((live.len(), live[0].id, live[1].previous_allocation), (2, original.id, failing.id));
    assert!(world.evaluate("web").plan.is_none());
}

#[test]
fn the_replacement_of_a_reconnected_original_is_stopped_before_another_index() {
    // The two reachable allocations have failed (due now or later) or are migrating, with or without per-allocation
    // volumes.
    for (migrates, seconds, per_alloc) in [(false, 0, false), (false, 30, false), (false, 30, true), (true, 0, false)] {
        let mut world = World::new();
        // Each node fits one allocation.
        world.add_nodes(6, |_, node| {
            node.node_resources.cpu.cpu_shares = 600;
            for name in ["data", "data[0]", "data[1]"] {
                node.host_volumes.insert(name.into(), Default::default());
            }
        });
        world.run(with(disconnecting(1, true), |job| {
            let (source, kind) = ("data".into(), "host".into());
            let volume = VolumeRequest { source, kind, per_alloc, ..VolumeRequest::default() };
            job.task_groups[0].volumes.insert("data".into(), volume);
            job.task_groups[0].count = 2;
        }));
        world.mark_all_running("web");
        let [original, other] = [0, 1].map(|index| world.live("web")[index].clone());
        world.set_node_status(original.node_id, NodeStatus::Disconnected);
        world.evaluate("web");
        for id in [world.state.allocation(original.id).unwrap().next_allocation, other.id] {
            match migrates {
                true => world.transition(id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() }),
                false => world.set_client_status(id, ClientStatus::Failed),
            }
        }
        world.advance_clock(seconds);
        world.set_node_status(original.node_id, NodeStatus::Ready);
        world.set_client_status(original.id, ClientStatus::Running);
        world.evaluate("web");
        world.advance_clock(30);
        world.evaluate("web");
        let live = world.live("web");
        assert_eq!(world.names("web"), ["web.g[0]", "web.g[1]"], "{migrates} {seconds} {per_alloc}");
        assert_eq!((live[0].id, live[1].previous_allocation), (original.id, other.id));
    }
}

#[test]
fn the_count_is_lowered_while_a_node_is_disconnected() {
    let mut world = World::new();
    world.add_nodes(3, |_, _| {});
    let two = disconnecting(2, true);
    world.run(two);
    world.mark_all_running("web");
    let lost = world.live("web")[0].clone();
    world.set_node_status(lost.node_id, NodeStatus::Disconnected);
    world.evaluate("web");
    world.run(with(disconnecting(1, true), |job| drop(job.task_groups[0].tasks[0].env.insert("A".into(), "1".into()))));
    let known: Vec<_> = world
        .live("web")
        .iter()
        .filter(|alloc| alloc.client_status != ClientStatus::Unknown)
        .map(|alloc| alloc.id)
        .collect();
    assert_eq!(known.len(), 1);
    assert!(world.evaluate("web").plan.is_none());
}

#[test]
fn a_lower_count_stops_disconnected_allocations_first_except_in_batch_jobs() {
    for (kind, remaining) in [(JobType::Service, ["web.g[1]", "web.g[2]"]), (JobType::Batch, ["web.g[0]", "web.g[1]"])]
    {
        let mut world = World::new();
        // Each node fits one allocation.
        world.add_nodes(3, |_, node| node.node_resources.cpu.cpu_shares = 600);
        let web = |count| with(disconnecting(count, false), |job| job.kind = kind);
        world.run(web(3));
        world.mark_all_running("web");
        world.set_node_status(world.live("web")[0].node_id, NodeStatus::Disconnected);
        world.evaluate("web");
        world.run(web(2));
        assert_eq!(world.names("web"), remaining, "{kind}");
        assert!(world.evaluate("web").plan.is_none(), "{kind}");
    }
}

#[test]
fn an_unknown_allocation_is_lost_after_its_timeout() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(disconnecting(1, false));
    world.mark_all_running("web");
    let original = world.live("web")[0].clone();
    world.set_node_status(original.node_id, NodeStatus::Disconnected);
    let evaluation = world.evaluation("web", Trigger::NodeUpdate);
    let outcome = world.dry_run(&evaluation);
    // The plan is applied slightly later, which is when the allocation is marked unknown.
    world.advance_clock(2);
    world.apply_outcome(&outcome);
    assert_eq!(world.live("web").len(), 1, "no replacement while it may reconnect");
    world.now = outcome.created[0].wait_until;
    world.process(&outcome.created[0]);
    let live = world.live("web");
    assert_eq!((live.len(), live[0].previous_allocation), (1, original.id));
    assert_eq!(world.state.allocation(original.id).unwrap().client_status, ClientStatus::Lost);
}

#[test]
fn a_replacement_waits_for_a_client_that_goes_by_an_older_version() {
    let mut world = World::new();
    world.add_nodes(2, |_, _| {});
    world.run(with(job("db", 1), |job| {
        let stop_on_client_after = Some(Duration::from_secs(60));
        job.task_groups[0].disconnect =
            Some(DisconnectStrategy { stop_on_client_after, replace: true, ..DisconnectStrategy::default() });
    }));
    world.mark_all_running("db");
    let lost = world.live("db")[0].clone();
    world.register(job("db", 1));
    world.set_node_status(lost.node_id, NodeStatus::Down);
    let outcome = world.evaluate("db");
    assert!(world.live("db").is_empty(), "its client still runs it");
    world.now = outcome.created[0].wait_until;
    world.process(&outcome.created[0]);
    assert_eq!(world.live("db")[0].previous_allocation, lost.id);
}
