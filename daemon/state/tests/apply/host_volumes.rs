//! Dynamic host volumes: their state, plan rejection, and sticky claims, which bind a task group to a volume.
//!
//! `CommandSetRaise` enables the second numbered group of Raft commands, which volumes need. `place` takes pairs of an
//! allocation number and its CPU.

use nomadd_model::spec::VolumeRequest;

use crate::*;

fn upsert(id: &str) -> Command {
    let volume = HostVolume {
        id: id.into(),
        name: "data".into(),
        namespace: "default".into(),
        node_id: NODE.to_string(),
        host_path: "/srv/data".into(),
        ..HostVolume::default()
    };
    Command::HostVolumeUpsert(HostVolumeUpsert { volume, check_index: None })
}

fn mark_deleting() -> Command {
    Command::HostVolumeDeleting(HostVolumeDeleting { namespace: "default".into(), id: "h".into(), deleting: true })
}

fn cluster_with_request(request: VolumeRequest) -> TestCluster {
    let mut cluster = TestCluster::new();
    cluster.expect_accepted(Command::CommandSetRaise(CommandSetRaise { set: 2 }));
    let request = VolumeRequest { kind: "host".into(), source: "data".into(), ..request };
    cluster.register_job_with(|job| drop(job.task_groups[0].volumes.insert("data".into(), request)));
    cluster
}

#[test]
fn volume_state_follows_its_node_and_names_are_unique_per_node() {
    let mut cluster = cluster_with_request(VolumeRequest::default());
    let state =
        |cluster: &TestCluster| cluster.state.host_volume_state(cluster.state.host_volume("default", "h").unwrap());
    cluster.expect_accepted(upsert("h"));
    assert_eq!(state(&cluster), "pending");
    cluster.expect_refused(upsert("twin"));
    let info = HostVolumeInfo { id: "h".into(), ..HostVolumeInfo::default() };
    cluster.update_node(NODE, |node| drop(node.host_volumes.insert("data".into(), info)));
    assert_eq!(state(&cluster), "ready");
    cluster.set_node_status(NODE, NodeStatus::Down);
    assert_eq!(state(&cluster), "unavailable");
}

#[test]
fn use_and_deletion_exclude_each_other() {
    let mut cluster = cluster_with_request(VolumeRequest::default());
    cluster.expect_accepted(upsert("h"));
    cluster.place(&[(1, 10)]);
    assert!(cluster.expect_refused(mark_deleting()).to_string().contains("in use by allocation 01010101"));
    cluster.set_client_status(1, ClientStatus::Complete);
    cluster.expect_accepted(mark_deleting());
    assert_eq!(cluster.place(&[(2, 10)]).rejected, [allocation_id(2)]);
}

#[test]
fn rejects_a_second_writer_on_a_single_writer_volume() {
    let mut cluster =
        cluster_with_request(VolumeRequest { access_mode: "single-node-single-writer".into(), ..Default::default() });
    cluster.expect_accepted(upsert("h"));
    assert_eq!(cluster.place(&[(1, 10), (2, 10)]).placed, 0);
    assert_eq!(cluster.place(&[(1, 10)]).placed, 1);
    assert_eq!(cluster.place(&[(2, 10)]).placed, 0);
    let mut replacement = Plan { stops: vec![stop(1)], ..cluster.plan(&[(3, 10)]) };
    replacement.placements[0].placements[0].index = 1;
    assert_eq!(cluster.commit_plan(replacement).placed, 1);
}

#[test]
fn sticky_claim_is_recorded_on_volume_creation_and_removed_on_purge() {
    let mut cluster = cluster_with_request(VolumeRequest {
        sticky: true,
        create: Some(VolumeCreate::default()),
        ..Default::default()
    });
    cluster.place(&[(1, 10)]);
    cluster.expect_accepted(upsert("h"));
    let first = cluster.state.sticky_claims().next().unwrap().clone();
    cluster.place(&[(2, 10)]);
    let claims: Vec<_> =
        cluster.state.sticky_claims().map(|claim| (claim.id.clone(), claim.alloc_id.clone())).collect();
    assert_eq!(claims, [(first.id.clone(), allocation_id(2).to_string())]);
    assert_snapshot_round_trip(&cluster.state);
    let purge = JobDeregister { namespace: "default".into(), id: "j".into(), purge: true, ..JobDeregister::default() };
    cluster.expect_accepted(Command::JobDeregister(purge));
    assert_eq!((cluster.state.sticky_claims().count(), cluster.state.host_volumes().count()), (0, 1));
}
