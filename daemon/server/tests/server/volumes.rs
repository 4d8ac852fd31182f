//! CSI and host volumes against fake nodes that record the operations they receive. `set_failure` takes the operation
//! that a node fails and whether its error is retryable.
//!
//! A controller fences an unreachable node by detaching the volume from it. `NodeConfirmation::Skipped` is `-force`.

use nomadd_model::spec::VolumeRequest;
use nomadd_model::{AllocationId, CSIVolume, ClientStatus, Duration, HostVolume, SecretMap, VolumeCreate};
use nomadd_runtime::Runtime;
use nomadd_server::volumes::{NodeConfirmation, csi, host as host_volumes};
use nomadd_server::{Caller, Config};
use nomadd_state::{AllocationClientUpdate, AllocationClientUpdates, Command, CsiVolumeDeleting};

use crate::harness::TestServer;
use crate::keyring::contains_bytes;
use crate::storage::{ControllerAttach, FakeStorageNode, PASSWORD, PLUGIN, csi_request, csi_volume};

fn without_scheduler(config: &mut Config) {
    config.num_schedulers = 0;
    config.heartbeats.grace = Duration::from_secs(3600);
}

/// Registers the volume `v`, and has an allocation on the node claim it.
pub async fn register_and_claim(host: &TestServer, node: &FakeStorageNode) -> AllocationId {
    csi::register(&host.server, &Caller::anonymous(), vec![csi_volume("v")]).await.unwrap();
    let id = node.place_allocation(host, 1, csi_request("v")).await;
    assert_eq!(node.claim(id).await.error, None);
    id
}

pub async fn wait_for_no_claims(host: &TestServer) {
    host.wait_until("all claims are released", |state| state.csi_claims().next().is_none().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_writer_waits_until_the_first_is_unpublished_and_detached() {
    let host = TestServer::start(without_scheduler).await;
    let node = FakeStorageNode::start(&host, 1, ControllerAttach::Supported).await;
    let other_node = FakeStorageNode::start(&host, 2, ControllerAttach::Supported).await;
    let first = register_and_claim(&host, &node).await;
    let repeated = node.claim(first).await;
    assert_eq!(
        (repeated.volume.unwrap().secrets["password"].as_str(), repeated.publish_context["device"].as_str()),
        (PASSWORD, "/dev/x")
    );
    assert!(!other_node.claim(first).await.error.unwrap().retryable, "the allocation belongs to another node");
    let second = other_node.place_allocation(&host, 2, csi_request("v")).await;
    let rejection = other_node.claim(second).await.error.unwrap();
    assert!(rejection.retryable && rejection.message.contains(&first.short()), "{rejection}");
    let error =
        csi::delete(&host.server, &Caller::anonymous(), "default", "v", SecretMap::default()).await.unwrap_err();
    assert!(error.message.starts_with("volume in use"), "{error}");
    node.release(first, "v").await;
    wait_for_no_claims(&host).await;
    node.release(first, "v").await;
    assert_eq!(other_node.claim(second).await.error, None);
    let validate = format!("validate {PASSWORD}");
    assert_eq!(node.take_operations(), [&validate, "attach host1", "attach host1", "detach host1", "attach host2"]);
    assert!(!contains_bytes(host.stop().await.path(), PASSWORD.as_bytes()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_release_that_fails_shows_its_error_and_resumes_after_a_restart() {
    let host = TestServer::start(without_scheduler).await;
    let node = FakeStorageNode::start(&host, 1, ControllerAttach::Supported).await;
    let id = register_and_claim(&host, &node).await;
    node.take_operations();
    node.set_failure(Some(("detach", true)));
    node.report_status(id, ClientStatus::Complete).await;
    host.wait_until("the claim records the error", |state| {
        state.csi_claims().any(|(_, claim)| claim.error == "detach is broken").then_some(())
    })
    .await;
    assert_eq!(node.take_operations(), ["unpublish"]);
    let host = TestServer::open(host.stop().await, without_scheduler).await;
    let node = FakeStorageNode::start(&host, 1, ControllerAttach::Supported).await;
    wait_for_no_claims(&host).await;
    assert_eq!(node.take_operations(), ["detach host1"]);
}

/// A server whose clock only the test moves, with a claim whose node is down.
async fn claim_on_down_node(attach: ControllerAttach) -> (TestServer, FakeStorageNode, FakeStorageNode) {
    let mut runtime = Runtime::with_blocking_threads(2);
    runtime.clock = Runtime::simulated(1).clock;
    runtime.clock.set(nomadd_runtime::Clock::system().now());
    let host = TestServer::open_with(runtime, tempfile::tempdir().unwrap(), |_| (), without_scheduler).await;
    let (other_node, node) =
        (FakeStorageNode::start(&host, 1, attach).await, FakeStorageNode::start(&host, 2, attach).await);
    let id = register_and_claim(&host, &node).await;
    node.report_down().await;
    // A report from the node would make it ready again, so the loss is written directly.
    let updates = vec![AllocationClientUpdate { id, client_status: ClientStatus::Lost, ..Default::default() }];
    let lost = AllocationClientUpdates { updates, evaluations: Vec::new() };
    host.server.raft().propose(Command::AllocationClientUpdate(lost)).await.unwrap();
    (host, node, other_node)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_claim_on_a_down_node_needs_force_without_controller_fencing() {
    let (host, node, _) = claim_on_down_node(ControllerAttach::Unsupported).await;
    let caller = Caller::anonymous();
    let error =
        csi::detach(&host.server, &caller, "default", "v", node.id, NodeConfirmation::Required).await.unwrap_err();
    assert!(error.message.contains("-force"), "{error}");
    assert_eq!(host.server.state().csi_claims().count(), 1);
    csi::detach(&host.server, &caller, "default", "v", node.id, NodeConfirmation::Skipped).await.unwrap();
    assert_eq!(host.server.state().csi_claims().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_controller_fences_a_down_node_after_the_grace_period() {
    let (host, node, controller) = claim_on_down_node(ControllerAttach::Supported).await;
    controller.take_operations();
    assert!(
        csi::detach(&host.server, &Caller::anonymous(), "default", "v", node.id, NodeConfirmation::Required)
            .await
            .is_err()
    );
    assert!(controller.take_operations().is_empty());
    host.server.runtime().clock.advance(Duration::from_secs(121));
    wait_for_no_claims(&host).await;
    assert_eq!(controller.take_operations(), ["detach host2"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_volume_is_created_expanded_and_deleted_and_a_failed_deletion_keeps_it() {
    let host = TestServer::start(without_scheduler).await;
    let (server, caller) = (&host.server, &Caller::anonymous());
    let volumes_with_capacity = |requested_capacity_min| {
        vec![CSIVolume { external_id: String::new(), requested_capacity_min, ..csi_volume("v") }]
    };
    assert_eq!(
        csi::create(server, caller, volumes_with_capacity(10)).await.unwrap_err().message,
        "no CSI plugin named: disks could be found"
    );
    let node = FakeStorageNode::start(&host, 1, ControllerAttach::Supported).await;
    assert_eq!(csi::create(server, caller, vec![csi_volume("../v")]).await.unwrap_err().status, 400);
    for (min, capacity) in [(10, 10), (20, 20), (5, 20)] {
        let created = csi::create(server, caller, volumes_with_capacity(min)).await.unwrap().1.remove(0);
        assert_eq!((created.external_id.as_str(), created.capacity, created.secrets.len()), ("made-v", capacity, 0));
    }
    node.set_failure(Some(("delete", false)));
    assert_eq!(
        csi::delete(server, caller, "default", "v", SecretMap::default()).await.unwrap_err().message,
        "delete is broken"
    );
    assert!(!server.state().csi_volume("default", "v").unwrap().deleting);
    node.set_failure(None);
    // This is the state that a leader leaves if it fails during a deletion.
    let deletion_mark = CsiVolumeDeleting { namespace: "default".into(), id: "v".into(), deleting: true };
    server.raft().propose(Command::CsiVolumeDeleting(deletion_mark)).await.unwrap();
    host.wait_until("the volume is deleted", |state| state.csi_volume("default", "v").is_none().then_some(())).await;
    let mut operations = node.take_operations();
    operations.retain(|line| !line.starts_with("validate"));
    assert_eq!(operations, ["create v", "expand 20", "delete made-v"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_create_block_provisions_a_missing_volume_once() {
    let host = TestServer::start(without_scheduler).await;
    let node = FakeStorageNode::start(&host, 1, ControllerAttach::Unsupported).await;
    let create =
        Some(VolumeCreate { plugin_id: PLUGIN.into(), capacity_min: "1KiB".into(), ..VolumeCreate::default() });
    let id = node.place_allocation(&host, 1, VolumeRequest { create, ..csi_request("es-${NOMAD_ALLOC_INDEX}") }).await;
    for _ in 0..2 {
        let created = node.claim(id).await.volume.unwrap();
        assert_eq!((created.id.as_str(), created.capacity), ("es-0", 1024));
    }
    assert_eq!(node.take_operations(), ["create default.es-0"]);
    let request = VolumeRequest { kind: "host".into(), create: Some(VolumeCreate::default()), ..csi_request("logs") };
    let id = node.place_allocation(&host, 2, request).await;
    let created = node.claim(id).await.host_volume.unwrap();
    assert_eq!(created.host_path, format!("/volumes/{}", created.id));
    assert_eq!(node.claim(id).await.host_volume.unwrap().id, created.id);
    let error =
        host_volumes::delete(&host.server, &Caller::anonymous(), "default", &created.id, NodeConfirmation::Skipped)
            .await
            .unwrap_err();
    assert!(error.message.contains("is in use"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_volume_name_is_unique_per_node_and_deletion_on_a_down_node_needs_force() {
    let host = TestServer::start(without_scheduler).await;
    let (server, caller) = (&host.server, &Caller::anonymous());
    let node = FakeStorageNode::start(&host, 1, ControllerAttach::Unsupported).await;
    let volume_named = |name: &str| HostVolume { name: name.into(), ..HostVolume::default() };
    node.set_failure(Some(("host-create", false)));
    assert!(host_volumes::create(server, caller, volume_named("a")).await.is_err());
    assert_eq!(server.state().host_volumes().count(), 0);
    node.set_failure(Some(("host-create", true)));
    assert!(host_volumes::create(server, caller, volume_named("a")).await.is_err());
    let pending = server.state().host_volumes().next().unwrap().volume.id.clone();
    node.set_failure(None);
    let (_, a) = host_volumes::create(server, caller, volume_named("a")).await.unwrap();
    assert_eq!((&a.id, &a.node_id), (&pending, &node.id.to_string()));
    assert!(
        host_volumes::create(server, caller, volume_named("a"))
            .await
            .unwrap_err()
            .message
            .contains("1 nodes had existing volume")
    );
    let (_, b) = host_volumes::create(server, caller, volume_named("b")).await.unwrap();
    host_volumes::delete(server, caller, "default", &a.id, NodeConfirmation::Required).await.unwrap();
    node.report_down().await;
    assert!(
        host_volumes::delete(server, caller, "default", &b.id, NodeConfirmation::Required)
            .await
            .unwrap_err()
            .message
            .contains("is down")
    );
    host_volumes::delete(server, caller, "default", &b.id, NodeConfirmation::Skipped).await.unwrap();
    assert_eq!(node.take_operations(), ["host-create a", "host-create b", "host-delete a"]);
    assert_eq!(server.state().host_volumes().count(), 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_that_waits_for_a_volume_is_placed_when_it_is_registered() {
    let host = TestServer::start(|_| ()).await;
    FakeStorageNode::start(&host, 1, ControllerAttach::Unsupported).await;
    let volumes = serde_json::json!({ "data": { "Name": "data", "Type": "csi", "Source": "v" } });
    host.register_job(crate::harness::job("db", |job| job["TaskGroups"][0]["Volumes"] = volumes)).await;
    let is_blocked =
        |found: &std::sync::Arc<nomadd_model::Evaluation>| found.status == nomadd_model::EvaluationStatus::Blocked;
    host.wait_until("a blocked evaluation", |state| state.evaluations().any(is_blocked).then_some(())).await;
    csi::register(&host.server, &Caller::anonymous(), vec![csi_volume("v")]).await.unwrap();
    host.wait_until("the allocation is placed", |state| state.allocations().next().map(drop)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_ends_only_when_the_nodes_volumes_are_unpublished() {
    let host = TestServer::start(without_scheduler).await;
    let node = FakeStorageNode::start(&host, 1, ControllerAttach::Unsupported).await;
    let id = register_and_claim(&host, &node).await;
    node.set_failure(Some(("unpublish", true)));
    let drain_spec = Some(nomadd_model::DrainSpec { deadline: Duration(-1), ..Default::default() });
    let request = nomadd_model::NodeUpdateDrainRequest { drain_spec, ..Default::default() };
    nomadd_server::nodes::drain(&host.server, &Caller::anonymous(), node.id, request).await.unwrap();
    host.wait_until("the allocation is marked for migration", |state| state.allocation(id)?.desired_transition.migrate)
        .await;
    node.report_status(id, ClientStatus::Complete).await;
    host.wait_until("the claim records the error", |state| {
        state.csi_claims().any(|(_, claim)| !claim.error.is_empty()).then_some(())
    })
    .await;
    assert!(host.server.state().node(node.id).unwrap().drain_strategy.is_some());
    node.release(id, "v").await;
    host.wait_until("the drain is complete", |state| state.node(node.id)?.drain_strategy.is_none().then_some(())).await;
}
