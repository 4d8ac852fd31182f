//! Disconnected nodes: when allocations are replaced, and which ones survive a reconnect.

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{
    ClientStatus, DeploymentStatus, DesiredStatus, DesiredTransition, DisconnectStrategy, Duration, Job, JobType,
    NodeStatus, Trigger,
};

use crate::fixture::{Fixture, job, job_with_disconnect_block, modified, with_version_marker};

#[test]
fn disconnected_allocation_is_replaced_and_reconnect_stops_the_replacement() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job_with_disconnect_block(1, true));
    fixture.mark_all_running("web");
    let original = fixture.live_allocations("web")[0].clone();
    fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
    let outcome = fixture.evaluate("web");
    assert_eq!(outcome.created_evaluations[0].triggered_by, Trigger::MaxDisconnectTimeout);
    assert_eq!(fixture.state.allocation(original.id).unwrap().client_status, ClientStatus::Unknown);
    assert_eq!(fixture.live_allocations("web").len(), 2, "the unknown one and its replacement");
    assert!(fixture.evaluate("web").plan.is_none());

    fixture.set_node_status(original.node_id, NodeStatus::Ready);
    fixture.set_client_status(original.id, ClientStatus::Running);
    let evaluation = fixture.new_evaluation("web", Trigger::Reconnect);
    fixture.process(&evaluation);
    let live = fixture.live_allocations("web");
    assert_eq!((live.len(), live[0].id), (1, original.id));
    assert!(fixture.evaluate("web").plan.is_none());
}

#[test]
fn an_allocation_that_reports_before_its_node_is_not_stopped() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job_with_disconnect_block(1, true));
    fixture.mark_all_running("web");
    let original = fixture.live_allocations("web")[0].clone();
    fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
    fixture.evaluate("web");
    fixture.set_client_status(original.id, ClientStatus::Running);
    assert!(fixture.evaluate("web").plan.is_none(), "the replacement stays until the node is ready");
    fixture.set_node_status(original.node_id, NodeStatus::Ready);
    fixture.evaluate("web");
    let live = fixture.live_allocations("web");
    assert_eq!((live.len(), live[0].id), (1, original.id));
}

#[test]
fn a_disconnected_allocation_is_replaced_as_soon_as_there_is_capacity() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    fixture.register_and_evaluate(job_with_disconnect_block(1, true));
    fixture.mark_all_running("web");
    let original = fixture.live_allocations("web")[0].clone();
    fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
    assert!(fixture.evaluate("web").evaluation.blocked_eval.is_some());
    let second_outcome = fixture.evaluate("web");
    assert!(second_outcome.plan.is_none(), "it is already marked unknown");
    assert!(second_outcome.evaluation.failed_tg_allocs.contains_key("g"), "the replacement is still unplaced");
    fixture.add_nodes(1, |_, _| {});
    fixture.evaluate("web");
    let new: Vec<_> = fixture.live_allocations("web").into_iter().filter(|alloc| alloc.id != original.id).collect();
    assert_eq!((new.len(), new[0].previous_allocation), (1, original.id));
    assert!(fixture.evaluate("web").plan.is_none());
}

#[test]
fn a_replaced_disconnected_allocation_releases_its_index() {
    let mut fixture = Fixture::new();
    // Each node fits one allocation.
    fixture.add_nodes(6, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let web = |count| job_with_disconnect_block(count, true);
    fixture.register_and_evaluate(web(2));
    fixture.mark_all_running("web");
    let disconnected = fixture.live_allocations("web")[1].clone();
    fixture.set_node_status(disconnected.node_id, NodeStatus::Disconnected);
    fixture.evaluate("web");
    fixture.register_and_evaluate(web(1));
    assert_eq!(fixture.live_allocation_names("web"), ["web.g[0]", "web.g[1]"], "its replacement is stopped");
    fixture.register_and_evaluate(web(2));
    assert_eq!(fixture.live_allocation_names("web"), ["web.g[0]", "web.g[1]", "web.g[1]"]);
    // It is lost while another one is missing.
    fixture.set_node_status(disconnected.node_id, NodeStatus::Down);
    fixture.register_and_evaluate(web(3));
    assert_eq!(fixture.live_allocation_names("web"), ["web.g[0]", "web.g[1]", "web.g[2]"]);
}

#[test]
fn an_allocation_that_fails_after_a_reconnect_is_rescheduled() {
    // With and without a replacement in the meantime.
    for replace in [false, true] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(2, |_, _| {});
        fixture.register_and_evaluate(job_with_disconnect_block(1, replace));
        fixture.mark_all_running("web");
        let original = fixture.live_allocations("web")[0].clone();
        fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
        fixture.evaluate("web");
        fixture.set_node_status(original.node_id, NodeStatus::Ready);
        fixture.set_client_status(original.id, ClientStatus::Running);
        fixture.evaluate("web");
        fixture.set_client_status(original.id, ClientStatus::Failed);
        let outcome = fixture.evaluate("web");
        let follow_up = &outcome.created_evaluations[0];
        let due = fixture.now.plus(Duration::from_secs(30));
        assert_eq!((follow_up.triggered_by, follow_up.wait_until), (Trigger::Reschedule, due), "replace: {replace}");
        fixture.advance_clock(30);
        fixture.process(follow_up);
        assert_eq!(fixture.live_allocations("web")[0].previous_allocation, original.id);
    }
}

#[test]
fn a_disconnected_batch_job_completes_each_index_once() {
    // The original keeps running, unless its replacement has completed the work.
    for replacement_completed in [false, true] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(3, |_, _| {});
        fixture.register_and_evaluate(modified(job_with_disconnect_block(1, true), |job| {
            (job.kind, job.task_groups[0].count) = (JobType::Batch, 2);
            // Each node fits one allocation.
            job.task_groups[0].tasks[0].resources.cpu = 3_000;
        }));
        fixture.mark_all_running("web");
        let [original, other] = [0, 1].map(|index| fixture.live_allocations("web")[index].clone());
        fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
        fixture.evaluate("web");
        let replacement = fixture.state.allocation(original.id).unwrap().next_allocation;
        if replacement_completed {
            fixture.set_client_status(replacement, ClientStatus::Complete);
        }
        fixture.set_node_status(original.node_id, NodeStatus::Ready);
        fixture.set_client_status(original.id, ClientStatus::Running);
        fixture.evaluate("web");
        let (completed, stopped) =
            if replacement_completed { (replacement, original.id) } else { (original.id, replacement) };
        assert_eq!(fixture.state.allocation(stopped).unwrap().desired_status, DesiredStatus::Stop);
        assert_eq!(fixture.state.allocation(other.id).unwrap().desired_status, DesiredStatus::Run);
        fixture.report_killed(stopped);
        fixture.set_client_status(completed, ClientStatus::Complete);
        assert!(fixture.evaluate("web").plan.is_none(), "replacement completed: {replacement_completed}");
    }
}

#[test]
fn a_cancelled_shared_follow_up_is_replaced() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job("web", 2));
    let [first, second] = [0, 1].map(|index| fixture.live_allocations("web")[index].id);
    fixture.set_client_status(first, ClientStatus::Failed);
    fixture.advance_clock(4);
    fixture.set_client_status(second, ClientStatus::Failed);
    let shared = fixture.evaluate("web").created_evaluations[0].clone();
    assert_eq!(fixture.state.allocation(second).unwrap().followup_eval_id, shared.id);
    fixture.now = shared.wait_until;
    let follow_up = fixture.evaluate("web").created_evaluations;
    assert_eq!(follow_up[0].wait_until, fixture.now.plus(Duration::from_secs(4)));
}

#[test]
fn an_original_that_failed_while_disconnected_is_not_revived() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job_with_disconnect_block(1, true));
    fixture.mark_all_running("web");
    let original = fixture.live_allocations("web")[0].clone();
    fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
    fixture.evaluate("web");
    fixture.set_client_status(original.id, ClientStatus::Failed);
    fixture.evaluate("web");
    assert!(fixture.evaluate("web").plan.is_none());
    assert_eq!(fixture.state.allocation(original.id).unwrap().desired_status, DesiredStatus::Stop);
}

#[test]
fn an_unreplaced_allocation_that_failed_while_disconnected_is_rescheduled_with_its_disk() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(1, |_, _| {});
    fixture.register_and_evaluate(job_with_disconnect_block(1, false));
    fixture.mark_all_running("web");
    let original = fixture.live_allocations("web")[0].clone();
    fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
    fixture.evaluate("web");
    fixture.set_node_status(original.node_id, NodeStatus::Ready);
    fixture.set_client_status(original.id, ClientStatus::Failed);
    let outcome = fixture.evaluate("web");
    assert!(fixture.live_allocations("web").is_empty(), "the reschedule policy delays the replacement");
    fixture.advance_clock(30);
    fixture.process(&outcome.created_evaluations[0]);
    assert_eq!(fixture.live_allocations("web")[0].previous_allocation, original.id);
}

#[test]
fn an_allocation_stopped_by_a_host_shutdown_is_treated_as_disconnected() {
    for status in [NodeStatus::Disconnected, NodeStatus::Down] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(2, |_, _| {});
        fixture.register_and_evaluate(job_with_disconnect_block(1, false));
        fixture.mark_all_running("web");
        let original = fixture.live_allocations("web")[0].clone();
        fixture.report_host_shutdown(original.id);
        fixture.set_node_status(original.node_id, status);
        fixture.evaluate("web");
        let live = fixture.live_allocations("web");
        assert_eq!((live.len(), live[0].id), (1, original.id), "{status}");
        assert_eq!(live[0].client_status, ClientStatus::Unknown);
    }
}

/// A version of the service `db`, which is never replaced while its node is disconnected.
fn never_replaced_job(value: &str) -> Job {
    modified(job("db", 1), |job| {
        job.task_groups[0].disconnect = Some(DisconnectStrategy::default());
        job.task_groups[0].tasks[0].env.insert("V".into(), value.into());
    })
}

#[test]
fn without_replace_an_allocation_that_reports_before_its_node_is_marked_unknown_once_per_disconnect() {
    // The node can be `disconnected` because of another job.
    for status in [NodeStatus::Disconnected, NodeStatus::Down] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(1, |_, _| {});
        fixture.register_and_evaluate(never_replaced_job("1"));
        fixture.mark_all_running("db");
        let original = fixture.live_allocations("db")[0].clone();
        for disconnect in [1, 2] {
            fixture.set_node_status(original.node_id, status);
            fixture.evaluate("db");
            let client_status = fixture.state.allocation(original.id).unwrap().client_status;
            assert_eq!(client_status, ClientStatus::Unknown, "{status}, disconnect {disconnect}");
            fixture.set_client_status(original.id, ClientStatus::Running);
            assert!(
                fixture.evaluate("db").plan.is_none(),
                "{status}, disconnect {disconnect}: it is not marked unknown again"
            );
            fixture.set_node_status(original.node_id, NodeStatus::Ready);
            assert!(fixture.evaluate("db").plan.is_none(), "{status}, disconnect {disconnect}");
        }
    }
}

#[test]
fn stopped_allocation_without_lost_after_is_lost_immediately_on_a_disconnected_node() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(never_replaced_job("1"));
    fixture.mark_all_running("db");
    let original = fixture.live_allocations("db")[0].clone();
    fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
    fixture.evaluate("db");
    fixture.register_and_evaluate(never_replaced_job("2"));
    assert_eq!(fixture.live_allocations("db")[0].previous_allocation, original.id);
    let status = fixture.state.allocation(original.id).unwrap().client_status;
    assert_eq!(status, ClientStatus::Lost, "its successor waits for a terminal status");
}

#[test]
fn without_replace_no_replacement_is_placed_for_a_down_or_disconnected_node() {
    // The node can be `disconnected` because of another job.
    for status in [NodeStatus::Disconnected, NodeStatus::Down] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(2, |_, _| {});
        let only_allocation = |fixture: &Fixture| {
            let live = fixture.live_allocations("db");
            assert_eq!(live.len(), 1, "{status}");
            live[0].clone()
        };
        fixture.register_and_evaluate(never_replaced_job("1"));
        fixture.mark_all_running("db");
        let original = only_allocation(&fixture);
        fixture.set_node_status(original.node_id, status);
        fixture.evaluate("db");
        assert_eq!(
            (only_allocation(&fixture).id, only_allocation(&fixture).client_status),
            (original.id, ClientStatus::Unknown),
            "{status}"
        );
        assert!(fixture.evaluate("db").plan.is_none(), "{status}");
        fixture.set_node_status(original.node_id, NodeStatus::Ready);
        fixture.set_client_status(original.id, ClientStatus::Running);

        // The successor waits for the first allocation's disk, and gets it once that has stopped.
        fixture.register_and_evaluate(never_replaced_job("2"));
        let successor = only_allocation(&fixture);
        assert_eq!(successor.previous_allocation, original.id);
        fixture.set_node_status(successor.node_id, status);
        fixture.evaluate("db");
        assert_eq!(
            (only_allocation(&fixture).id, only_allocation(&fixture).client_status),
            (successor.id, ClientStatus::Unknown),
            "{status}"
        );
        assert!(fixture.evaluate("db").plan.is_none(), "{status}");
    }
}

#[test]
fn a_migration_requested_during_a_disconnect_waits_for_the_clients_report() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job_with_disconnect_block(1, false));
    fixture.mark_all_running("web");
    let original = fixture.live_allocations("web")[0].clone();
    fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
    fixture.evaluate("web");
    fixture
        .set_desired_transition(original.id, DesiredTransition { migrate: Some(true), ..DesiredTransition::default() });
    fixture.set_node_status(original.node_id, NodeStatus::Ready);
    assert!(fixture.evaluate("web").plan.is_none(), "a successor placed now would not wait for its ephemeral disk");
    fixture.set_client_status(original.id, ClientStatus::Running);
    fixture.evaluate("web");
    assert_eq!(fixture.live_allocations("web")[0].previous_allocation, original.id);
}

#[test]
fn reconcile_strategy_applies_when_original_and_replacement_both_reconnect() {
    for (reconcile, reconnect_together) in
        [("keep_original", false), ("keep_replacement", false), ("keep_original", true), ("keep_replacement", true)]
    {
        let mut fixture = Fixture::new();
        fixture.add_nodes(2, |_, _| {});
        fixture.register_and_evaluate(modified(job_with_disconnect_block(1, true), |job| {
            let block = job.task_groups[0].disconnect.as_mut().unwrap();
            block.reconcile = reconcile.into();
        }));
        fixture.mark_all_running("web");
        let original = fixture.live_allocations("web")[0].clone();
        fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
        fixture.evaluate("web");
        let replacement = fixture.state.allocation(original.id).unwrap().next_allocation;
        let other_node = fixture.state.allocation(replacement).unwrap().node_id;
        fixture.set_client_status(replacement, ClientStatus::Running);
        fixture.set_node_status(other_node, NodeStatus::Disconnected);
        fixture.evaluate("web");

        fixture.set_node_status(other_node, NodeStatus::Ready);
        fixture.set_client_status(replacement, ClientStatus::Running);
        if !reconnect_together {
            fixture.evaluate("web");
            assert_eq!(
                fixture.live_allocations("web").len(),
                2,
                "{reconcile}: one runs, and the other may still reconnect"
            );
        }
        fixture.set_node_status(original.node_id, NodeStatus::Ready);
        fixture.set_client_status(original.id, ClientStatus::Running);
        fixture.evaluate("web");
        let live: Vec<_> = fixture.live_allocations("web").iter().map(|alloc| alloc.id).collect();
        let survivor = if reconcile == "keep_original" { original.id } else { replacement };
        assert_eq!(live, [survivor], "{reconcile}, together: {reconnect_together}");
    }
}

#[test]
fn by_default_the_allocation_with_the_better_score_survives() {
    // A small node has the better bin-packing score.
    for (cpu, other_cpu, replaced) in [(4_000, 600, true), (600, 4_000, false)] {
        let mut fixture = Fixture::new();
        fixture.add_nodes(1, |_, node| node.node_resources.cpu.cpu_shares = cpu);
        fixture.register_and_evaluate(job_with_disconnect_block(1, true));
        fixture.mark_all_running("web");
        let original = fixture.live_allocations("web")[0].clone();
        fixture.add_nodes(1, |_, node| node.node_resources.cpu.cpu_shares = other_cpu);
        fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
        fixture.evaluate("web");
        let replacement = fixture.state.allocation(original.id).unwrap().next_allocation;
        fixture.set_client_status(replacement, ClientStatus::Running);
        fixture.set_node_status(original.node_id, NodeStatus::Ready);
        fixture.set_client_status(original.id, ClientStatus::Running);
        fixture.evaluate("web");
        let live: Vec<_> = fixture.live_allocations("web").iter().map(|alloc| alloc.id).collect();
        assert_eq!(live, [if replaced { replacement } else { original.id }]);
    }
}

#[test]
fn an_original_of_an_older_version_continues_unless_its_replacement_is_healthy() {
    for (healthy, has_failed) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut fixture = Fixture::new();
        // Each node fits one allocation.
        fixture.add_nodes(4, |_, node| node.node_resources.cpu.cpu_shares = 600);
        let version = |value: &str| with_version_marker(job_with_disconnect_block(2, true), value);
        fixture.register_and_evaluate(version("1"));
        fixture.mark_all_healthy("web");
        fixture.evaluate("web");
        fixture.register_and_evaluate(version("2"));
        let [updated, original] = [0, 1].map(|index| fixture.live_allocations("web")[index].clone());
        fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
        fixture.evaluate("web");
        let replacement = fixture.state.allocation(original.id).unwrap().next_allocation;
        fixture.set_health(replacement, healthy);
        if has_failed {
            let deployment = fixture.state.latest_deployment("default", "web").unwrap().id;
            fixture.set_deployment_status(deployment, DeploymentStatus::Failed);
        }
        fixture.set_node_status(original.node_id, NodeStatus::Ready);
        fixture.set_client_status(original.id, ClientStatus::Running);
        fixture.evaluate("web");
        let live: Vec<_> = fixture.live_allocations("web").iter().map(|alloc| alloc.id).collect();
        let survivor = if healthy { replacement } else { original.id };
        assert_eq!(live, [updated.id, survivor], "healthy: {healthy}, the deployment has failed: {has_failed}");
        assert!(fixture.evaluate("web").plan.is_none());
    }
}

#[test]
fn an_updated_replacement_survives_if_the_original_would_be_updated_next() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |_, _| {});
    let version = |value: &str| with_version_marker(job_with_disconnect_block(1, true), value);
    fixture.register_and_evaluate(version("1"));
    let original = fixture.live_allocations("web")[0].clone();
    fixture.set_health(original.id, true);
    fixture.evaluate("web");
    fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
    fixture.evaluate("web");
    fixture.register_and_evaluate(version("2"));
    let updated = fixture.live_allocations("web").iter().find(|alloc| alloc.job_version == 1).unwrap().id;
    fixture.set_node_status(original.node_id, NodeStatus::Ready);
    fixture.set_client_status(original.id, ClientStatus::Running);
    fixture.evaluate("web");
    let live: Vec<_> = fixture.live_allocations("web").iter().map(|alloc| alloc.id).collect();
    assert_eq!(live, [updated]);
    assert!(fixture.evaluate("web").plan.is_none());
}

#[test]
fn an_old_original_survives_while_the_update_replaces_broken_allocations() {
    let mut fixture = Fixture::new();
    // Each node fits one allocation.
    fixture.add_nodes(6, |_, node| node.node_resources.cpu.cpu_shares = 600);
    let version = |value: &str| with_version_marker(job_with_disconnect_block(2, true), value);
    fixture.register_and_evaluate(version("1"));
    let [original, failing] = [0, 1].map(|index| fixture.live_allocations("web")[index].clone());
    fixture.set_health(original.id, true);
    fixture.set_health(failing.id, true);
    fixture.evaluate("web");
    fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
    fixture.evaluate("web");
    fixture.set_health(failing.id, false);
    // The update starts with the original's replacement, which is not healthy yet.
    fixture.register_and_evaluate(version("2"));
    assert_eq!(fixture.state.allocation(failing.id).unwrap().desired_status, DesiredStatus::Run);
    fixture.set_node_status(original.node_id, NodeStatus::Ready);
    fixture.set_client_status(original.id, ClientStatus::Running);
    fixture.evaluate("web");
    let live = fixture.live_allocations("web");
    assert_eq!((live.len(), live[0].id, live[1].previous_allocation), (2, original.id, failing.id));
    assert!(fixture.evaluate("web").plan.is_none());
}

#[test]
fn the_replacement_of_a_reconnected_original_is_stopped_before_another_index() {
    // The two reachable allocations have failed (due now or later) or are migrating, with or without per-allocation
    // volumes.
    for (migrates, seconds, per_alloc) in [(false, 0, false), (false, 30, false), (false, 30, true), (true, 0, false)] {
        let mut fixture = Fixture::new();
        // Each node fits one allocation.
        fixture.add_nodes(6, |_, node| {
            node.node_resources.cpu.cpu_shares = 600;
            for name in ["data", "data[0]", "data[1]"] {
                node.host_volumes.insert(name.into(), Default::default());
            }
        });
        fixture.register_and_evaluate(modified(job_with_disconnect_block(1, true), |job| {
            let (source, kind) = ("data".into(), "host".into());
            let volume = VolumeRequest { source, kind, per_alloc, ..VolumeRequest::default() };
            job.task_groups[0].volumes.insert("data".into(), volume);
            job.task_groups[0].count = 2;
        }));
        fixture.mark_all_running("web");
        let [original, other] = [0, 1].map(|index| fixture.live_allocations("web")[index].clone());
        fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
        fixture.evaluate("web");
        for id in [fixture.state.allocation(original.id).unwrap().next_allocation, other.id] {
            match migrates {
                true => fixture.set_desired_transition(
                    id,
                    DesiredTransition { migrate: Some(true), ..DesiredTransition::default() },
                ),
                false => fixture.set_client_status(id, ClientStatus::Failed),
            }
        }
        fixture.advance_clock(seconds);
        fixture.set_node_status(original.node_id, NodeStatus::Ready);
        fixture.set_client_status(original.id, ClientStatus::Running);
        fixture.evaluate("web");
        fixture.advance_clock(30);
        fixture.evaluate("web");
        let live = fixture.live_allocations("web");
        assert_eq!(fixture.live_allocation_names("web"), ["web.g[0]", "web.g[1]"], "{migrates} {seconds} {per_alloc}");
        assert_eq!((live[0].id, live[1].previous_allocation), (original.id, other.id));
    }
}

#[test]
fn count_can_be_lowered_while_a_node_is_disconnected() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(3, |_, _| {});
    let job_with_two_allocations = job_with_disconnect_block(2, true);
    fixture.register_and_evaluate(job_with_two_allocations);
    fixture.mark_all_running("web");
    let disconnected = fixture.live_allocations("web")[0].clone();
    fixture.set_node_status(disconnected.node_id, NodeStatus::Disconnected);
    fixture.evaluate("web");
    fixture.register_and_evaluate(modified(job_with_disconnect_block(1, true), |job| {
        drop(job.task_groups[0].tasks[0].env.insert("A".into(), "1".into()))
    }));
    let reachable: Vec<_> = fixture
        .live_allocations("web")
        .iter()
        .filter(|alloc| alloc.client_status != ClientStatus::Unknown)
        .map(|alloc| alloc.id)
        .collect();
    assert_eq!(reachable.len(), 1);
    assert!(fixture.evaluate("web").plan.is_none());
}

#[test]
fn a_lower_count_stops_disconnected_allocations_first_except_in_batch_jobs() {
    for (kind, remaining) in [(JobType::Service, ["web.g[1]", "web.g[2]"]), (JobType::Batch, ["web.g[0]", "web.g[1]"])]
    {
        let mut fixture = Fixture::new();
        // Each node fits one allocation.
        fixture.add_nodes(3, |_, node| node.node_resources.cpu.cpu_shares = 600);
        let web = |count| modified(job_with_disconnect_block(count, false), |job| job.kind = kind);
        fixture.register_and_evaluate(web(3));
        fixture.mark_all_running("web");
        fixture.set_node_status(fixture.live_allocations("web")[0].node_id, NodeStatus::Disconnected);
        fixture.evaluate("web");
        fixture.register_and_evaluate(web(2));
        assert_eq!(fixture.live_allocation_names("web"), remaining, "{kind}");
        assert!(fixture.evaluate("web").plan.is_none(), "{kind}");
    }
}

#[test]
fn an_unknown_allocation_is_lost_after_its_timeout() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(job_with_disconnect_block(1, false));
    fixture.mark_all_running("web");
    let original = fixture.live_allocations("web")[0].clone();
    fixture.set_node_status(original.node_id, NodeStatus::Disconnected);
    let evaluation = fixture.new_evaluation("web", Trigger::NodeUpdate);
    let outcome = fixture.dry_run(&evaluation);
    // The plan is applied slightly later, which is when the allocation is marked unknown.
    fixture.advance_clock(2);
    fixture.apply_outcome(&outcome);
    assert_eq!(fixture.live_allocations("web").len(), 1, "no replacement while it may reconnect");
    fixture.now = outcome.created_evaluations[0].wait_until;
    fixture.process(&outcome.created_evaluations[0]);
    let live = fixture.live_allocations("web");
    assert_eq!((live.len(), live[0].previous_allocation), (1, original.id));
    assert_eq!(fixture.state.allocation(original.id).unwrap().client_status, ClientStatus::Lost);
}

#[test]
fn replacement_waits_for_stop_on_client_after_of_the_running_version() {
    let mut fixture = Fixture::new();
    fixture.add_nodes(2, |_, _| {});
    fixture.register_and_evaluate(modified(job("db", 1), |job| {
        let stop_on_client_after = Some(Duration::from_secs(60));
        job.task_groups[0].disconnect =
            Some(DisconnectStrategy { stop_on_client_after, replace: true, ..DisconnectStrategy::default() });
    }));
    fixture.mark_all_running("db");
    let lost = fixture.live_allocations("db")[0].clone();
    fixture.register(job("db", 1));
    fixture.set_node_status(lost.node_id, NodeStatus::Down);
    let outcome = fixture.evaluate("db");
    assert!(fixture.live_allocations("db").is_empty(), "its client still runs it");
    fixture.now = outcome.created_evaluations[0].wait_until;
    fixture.process(&outcome.created_evaluations[0]);
    assert_eq!(fixture.live_allocations("db")[0].previous_allocation, lost.id);
}
