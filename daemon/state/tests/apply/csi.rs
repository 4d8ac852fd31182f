//! CSI volumes: one writer at a time, the order in which a claim is released, fencing (the controller detaches the
//! volume from an unreachable node), and deletion.

use crate::*;

const OTHER_NODE: NodeId = NodeId([2; 16]);
const SINGLE_WRITER: &str = "single-node-writer";

fn volume(mode: &str) -> CSIVolume {
    let capability = CSIVolumeCapability { access_mode: mode.into(), attachment_mode: "file-system".into() };
    let (id, namespace, plugin_id) = ("v".into(), "default".into(), "p".into());
    CSIVolume { id, namespace, plugin_id, requested_capabilities: vec![capability], ..CSIVolume::default() }
}

fn upsert(volume: CSIVolume) -> Command {
    Command::CsiVolumeUpsert(CsiVolumeUpsert { volume, ..Default::default() })
}

/// Two nodes with the plugin; allocations 1 and 3 run on the first, 2 on the second.
fn cluster_with_volume(volume: CSIVolume, controller_attaches: bool) -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.add_node(OTHER_NODE);
    for id in [NODE, OTHER_NODE] {
        cluster.update_node(id, |node| {
            let info = CSIInfo {
                healthy: true,
                requires_controller_plugin: true,
                node_info: Some(CSINodeInfo { id: format!("external-{}", id.0[0]), ..CSINodeInfo::default() }),
                controller_info: Some(CSIControllerInfo {
                    supports_attach_detach: controller_attaches,
                    ..Default::default()
                }),
                ..CSIInfo::default()
            };
            node.csi_node_plugins.insert("p".into(), info.clone());
            node.csi_controller_plugins.insert("p".into(), info);
        });
    }
    cluster.register_job(3);
    let mut plan = cluster.plan(&[(1, 10), (2, 10), (3, 10)]);
    plan.placements[0].placements[1].node_id = OTHER_NODE;
    cluster.commit_plan(plan);
    cluster.expect_accepted(upsert(volume));
    cluster
}

fn take_claim(alloc_number: u8, read_only: bool) -> Command {
    let (namespace, volume_id, alloc_id) = ("default".into(), "v".into(), allocation_id(alloc_number));
    Command::CsiClaimTake(CsiClaimTake { namespace, volume_id, alloc_id, read_only, ..Default::default() })
}

fn release(alloc_number: u8, step: ReleaseStep) -> CsiClaimRelease {
    CsiClaimRelease {
        namespace: "default".into(),
        volume_id: "v".into(),
        alloc_id: allocation_id(alloc_number),
        step,
        ..Default::default()
    }
}

fn release_step(alloc_number: u8, step: ReleaseStep) -> Command {
    Command::CsiClaimRelease(release(alloc_number, step))
}

fn next_action(cluster: &TestCluster, alloc_number: u8) -> ReleaseAction {
    let stored = cluster.state.csi_volume("default", "v").unwrap();
    cluster.state.next_release_action(stored, stored.claim(allocation_id(alloc_number)).unwrap(), cluster.now())
}

/// Allocation 1 holds the claim, and its node is down.
fn claim_on_down_node(volume: CSIVolume, controller_attaches: bool) -> TestCluster {
    let mut cluster = cluster_with_volume(volume, controller_attaches);
    cluster.expect_accepted(take_claim(1, false));
    cluster.set_node_status(NODE, NodeStatus::Down);
    cluster.set_client_status(1, ClientStatus::Lost);
    cluster.expect_accepted(release_step(1, ReleaseStep::Begin));
    cluster
}

#[test]
fn a_second_writer_waits_until_the_first_is_unpublished_and_detached() {
    let mut cluster = cluster_with_volume(volume(SINGLE_WRITER), true);
    cluster.expect_accepted(take_claim(1, false));
    cluster.expect_accepted(take_claim(1, false));
    assert_eq!(next_action(&cluster, 1), ReleaseAction::Keep);
    for premature_step in [ReleaseStep::Begin, ReleaseStep::ControllerDetached, ReleaseStep::Free, ReleaseStep::Force] {
        cluster.expect_refused(release_step(1, premature_step));
    }
    cluster.set_client_status(1, ClientStatus::Complete);
    for (action, completed_step) in [
        (ReleaseAction::Commit(ReleaseStep::Begin), ReleaseStep::Begin),
        (ReleaseAction::UnpublishNode, ReleaseStep::NodeUnpublished),
        (ReleaseAction::DetachController, ReleaseStep::ControllerDetached),
    ] {
        assert!(
            matches!(cluster.expect_refused(take_claim(2, false)), Refused::RetryLater(text) if text.contains("allocation 01010101"))
        );
        assert_eq!(next_action(&cluster, 1), action);
        assert_snapshot_round_trip(&cluster.state);
        cluster.expect_accepted(release_step(1, completed_step));
    }
    cluster.expect_accepted(take_claim(2, false));
    let (_, claim) = cluster.state.csi_claims().next().unwrap();
    assert_eq!((claim.external_node_id.as_str(), claim.access_mode.as_str()), ("external-2", SINGLE_WRITER));
}

#[test]
fn access_modes_determine_which_claims_can_coexist() {
    // The mode, whether the first claim is read-only, and whether another reader and another writer are allowed.
    for (mode, first_is_read_only, allows_reader, allows_writer) in [
        ("single-node-reader-only", true, false, false),
        (SINGLE_WRITER, false, false, false),
        (SINGLE_WRITER, true, false, true),
        ("multi-node-reader-only", true, true, false),
        ("multi-node-single-writer", false, true, false),
        ("multi-node-multi-writer", false, true, true),
    ] {
        for (read_only, is_allowed) in [(true, allows_reader), (false, allows_writer)] {
            let mut cluster = cluster_with_volume(volume(mode), false);
            cluster.expect_accepted(take_claim(1, first_is_read_only));
            let response = cluster.apply(take_claim(2, read_only)).response;
            assert_eq!(response.refused().is_none(), is_allowed, "{mode}, read_only {read_only}: {response:?}");
        }
    }
}

#[test]
fn controller_detaches_from_an_unreachable_node_after_the_grace_period() {
    let mut cluster = claim_on_down_node(volume(SINGLE_WRITER), true);
    cluster.clock_offset_secs += 119;
    assert!(matches!(next_action(&cluster, 1), ReleaseAction::WaitUntil(_)));
    cluster.expect_refused(release_step(1, ReleaseStep::ControllerDetached));
    cluster.clock_offset_secs += 1;
    assert_eq!(next_action(&cluster, 1), ReleaseAction::DetachController);
    cluster.expect_refused(release_step(1, ReleaseStep::Free));
    cluster.expect_accepted(release_step(1, ReleaseStep::ControllerDetached));
    cluster.expect_accepted(take_claim(2, false));
}

#[test]
fn a_writer_that_cannot_be_fenced_keeps_its_claim_until_an_operator_forces_it() {
    let mut cluster = claim_on_down_node(volume(SINGLE_WRITER), false);
    cluster.clock_offset_secs += 1_000_000;
    cluster.expect_accepted(Command::NodeDeregister(NodeDeregister { ids: vec![NODE], evaluations: vec![] }));
    assert_eq!(next_action(&cluster, 1), ReleaseAction::WaitForOperator);
    cluster.expect_refused(release_step(1, ReleaseStep::Free));
    let message = cluster.expect_refused(take_claim(2, false)).to_string();
    assert!(message.contains(&format!("`nomadctl volume detach -force v {NODE}`")), "{message}");
    cluster.expect_accepted(release_step(1, ReleaseStep::Force));
    cluster.expect_accepted(take_claim(2, false));
}

#[test]
fn force_detach_after_frees_the_claim_without_confirmation() {
    let opted_in = || CSIVolume { force_detach_after: Duration::from_secs(30), ..volume(SINGLE_WRITER) };
    let mut cluster = claim_on_down_node(opted_in(), false);
    cluster.expect_refused(release_step(1, ReleaseStep::Free));
    cluster.clock_offset_secs += 30;
    cluster.expect_accepted(release_step(1, ReleaseStep::Free));

    let mut cluster = claim_on_down_node(opted_in(), true);
    cluster.clock_offset_secs += 30;
    assert_eq!(next_action(&cluster, 1), ReleaseAction::DetachController);
    cluster.expect_accepted(Command::CsiClaimRelease(CsiClaimRelease {
        error: "timeout".into(),
        ..release(1, ReleaseStep::Failed)
    }));
    assert_eq!(next_action(&cluster, 1), ReleaseAction::Commit(ReleaseStep::Free));
}

#[test]
fn only_the_last_claim_on_a_node_detaches_and_new_claims_wait_for_it() {
    let mut cluster = cluster_with_volume(volume("multi-node-multi-writer"), true);
    for id in [1, 3] {
        cluster.expect_accepted(take_claim(id, false));
    }
    cluster.expect_accepted(release_step(1, ReleaseStep::NodeUnpublished));
    assert_eq!(next_action(&cluster, 1), ReleaseAction::Commit(ReleaseStep::Free));
    cluster.expect_accepted(release_step(1, ReleaseStep::Free));
    cluster.expect_accepted(release_step(3, ReleaseStep::NodeUnpublished));
    assert_eq!(next_action(&cluster, 3), ReleaseAction::DetachController);
    assert!(matches!(cluster.expect_refused(take_claim(1, false)), Refused::RetryLater(_)));
    cluster.expect_accepted(take_claim(2, false));
}

#[test]
fn a_late_step_does_not_release_a_newer_claim_of_the_same_allocation() {
    let mut cluster = cluster_with_volume(volume(SINGLE_WRITER), false);
    cluster.expect_accepted(take_claim(1, false));
    let claim_index = Some(cluster.index);
    let delayed_step =
        || Command::CsiClaimRelease(CsiClaimRelease { claim_index, ..release(1, ReleaseStep::NodeUnpublished) });
    cluster.expect_accepted(delayed_step());
    cluster.expect_accepted(take_claim(1, false));
    cluster.expect_accepted(delayed_step());
    assert_eq!(next_action(&cluster, 1), ReleaseAction::Keep);
}

#[test]
fn claims_and_deletion_exclude_each_other() {
    let mut cluster = cluster_with_volume(volume(SINGLE_WRITER), false);
    let deleting = || {
        Command::CsiVolumeDeleting(CsiVolumeDeleting { namespace: "default".into(), id: "v".into(), deleting: true })
    };
    let deregister = |force| {
        Command::CsiVolumeDeregister(CsiVolumeDeregister { namespace: "default".into(), id: "v".into(), force })
    };
    cluster.expect_accepted(take_claim(1, false));
    for command in [deleting(), deregister(false), deregister(true)] {
        assert!(cluster.expect_refused(command).to_string().starts_with("volume in use: v"));
    }
    cluster.expect_accepted(release_step(1, ReleaseStep::NodeUnpublished));
    cluster.expect_accepted(deleting());
    cluster.expect_refused(take_claim(2, false));
    cluster.expect_refused(upsert(volume(SINGLE_WRITER)));
    cluster.expect_accepted(deregister(false));
    assert_eq!(cluster.state.csi_volumes().count(), 0);
}

#[test]
fn views_compute_counts_and_redact_secrets() {
    let options = spec::CSIMountOptions { fs_type: "ext4".into(), mount_flags: Some(vec!["password=hunter2".into()]) };
    let secrets = Redacted([("key".to_owned(), "hunter2".to_owned())].into());
    let mut cluster =
        cluster_with_volume(CSIVolume { mount_options: Some(options), secrets, ..volume(SINGLE_WRITER) }, true);
    let refused = cluster.expect_refused(upsert(CSIVolume { plugin_id: "q".into(), ..volume(SINGLE_WRITER) }));
    assert_eq!(refused.to_string(), "the plugin ID of CSI volume \"v\" cannot be updated");
    cluster.expect_accepted(take_claim(1, false));
    cluster.set_node_status(OTHER_NODE, NodeStatus::Down);
    let view = cluster.state.csi_volume_view(cluster.state.csi_volume("default", "v").unwrap());
    assert_eq!((view.schedulable, view.nodes_healthy, view.allocations.len()), (true, 1, 1));
    assert_eq!((view.access_mode.as_str(), view.claims[0].step.as_str()), (SINGLE_WRITER, "taken"));
    assert!(!serde_json::to_string(&view).unwrap().contains("hunter2"));
    cluster.set_node_status(NODE, NodeStatus::Down);
    assert!(cluster.state.csi_plugins().is_empty());
}
