//! Dynamic host volumes: their state, plan rejection, and sticky claims.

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

fn deleting() -> Command {
    Command::HostVolumeDeleting(HostVolumeDeleting { namespace: "default".into(), id: "h".into(), deleting: true })
}

fn cluster(request: VolumeRequest) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.expect_accepted(Command::CommandSetRaise(CommandSetRaise { set: 2 }));
    let request = VolumeRequest { kind: "host".into(), source: "data".into(), ..request };
    cluster.register_with(|job| drop(job.task_groups[0].volumes.insert("data".into(), request)));
    cluster
}

#[test]
fn the_state_of_a_volume_follows_its_node_and_its_name_is_unique_there() {
    let mut cluster = cluster(VolumeRequest::default());
    let state = |cluster: &Cluster| cluster.state.host_volume_state(cluster.state.host_volume("default", "h").unwrap());
    cluster.expect_accepted(upsert("h"));
    assert_eq!(state(&cluster), "pending");
    cluster.expect_refused(upsert("twin"));
    let info = HostVolumeInfo { id: "h".into(), ..HostVolumeInfo::default() };
    cluster.change_node(NODE, |node| drop(node.host_volumes.insert("data".into(), info)));
    assert_eq!(state(&cluster), "ready");
    cluster.node_status(NODE, NodeStatus::Down);
    assert_eq!(state(&cluster), "unavailable");
}

#[test]
fn a_volume_in_use_is_not_deleted_and_nothing_is_placed_on_one_that_is_being_deleted() {
    let mut cluster = cluster(VolumeRequest::default());
    cluster.expect_accepted(upsert("h"));
    cluster.place(&[(1, 10)]);
    assert!(cluster.expect_refused(deleting()).to_string().contains("in use by allocation 01010101"));
    cluster.set_client_status(1, ClientStatus::Complete);
    cluster.expect_accepted(deleting());
    assert_eq!(cluster.place(&[(2, 10)]).rejected, [allocation(2)]);
}

#[test]
fn a_plan_adds_no_second_writer_to_a_single_writer_volume() {
    let mut cluster = cluster(VolumeRequest { access_mode: "single-node-single-writer".into(), ..Default::default() });
    cluster.expect_accepted(upsert("h"));
    assert_eq!(cluster.place(&[(1, 10), (2, 10)]).placed, 0);
    assert_eq!(cluster.place(&[(1, 10)]).placed, 1);
    assert_eq!(cluster.place(&[(2, 10)]).placed, 0);
    let mut replacement = Plan { stops: vec![stop(1)], ..cluster.plan(&[(3, 10)]) };
    replacement.placements[0].placements[0].index = 1;
    assert_eq!(cluster.commit(replacement).placed, 1);
}

#[test]
fn a_sticky_claim_is_recorded_when_the_volume_is_created_and_ends_with_the_purge() {
    let mut cluster =
        cluster(VolumeRequest { sticky: true, create: Some(VolumeCreate::default()), ..Default::default() });
    cluster.place(&[(1, 10)]);
    cluster.expect_accepted(upsert("h"));
    let first = cluster.state.sticky_claims().next().unwrap().clone();
    cluster.place(&[(2, 10)]);
    let claims: Vec<_> =
        cluster.state.sticky_claims().map(|claim| (claim.id.clone(), claim.alloc_id.clone())).collect();
    assert_eq!(claims, [(first.id.clone(), allocation(2).to_string())]);
    assert_round_trip(&cluster.state);
    let purge = JobDeregister { namespace: "default".into(), id: "j".into(), purge: true, ..JobDeregister::default() };
    cluster.expect_accepted(Command::JobDeregister(purge));
    assert_eq!((cluster.state.sticky_claims().count(), cluster.state.host_volumes().count()), (0, 1));
}
