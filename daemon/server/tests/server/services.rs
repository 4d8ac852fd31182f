//! Service instances arrive with allocation updates and reach subscribers. They are deferred until all servers support
//! the second command set (version of the Raft commands).

use nomadd_model::{AllocationId, ClientStatus, Provider, ServiceInstance, SubscriptionKey};
use nomadd_rpc::connection::call;
use nomadd_rpc::{AllocationUpdate, Method, NodeAllocationUpdateRequest, NodeAllocationUpdateResponse};
use nomadd_runtime::Runtime;
use nomadd_server::watch::Subscription;
use nomadd_server::{Caller, services};
use nomadd_state::CommandSet;

use crate::harness::{AllocationBehaviour, FakeNode, TestServer, allocation_update, job, running_count};

/// Runs a job, and reports one instance for its allocation.
async fn report_instance(host: &TestServer) -> (AllocationId, NodeAllocationUpdateResponse) {
    let node = FakeNode::start(host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("web", |_| ())).await;
    let id = host
        .wait_until("the allocation runs", |state| {
            state.allocations().next().filter(|_| running_count(state, "web") == 1).map(|found| found.id)
        })
        .await;
    let instance = ServiceInstance {
        id: "i".into(),
        name: "web".into(),
        provider: Provider::Nomad,
        port: 80,
        ..Default::default()
    };
    let updates =
        vec![AllocationUpdate { services: Some(vec![instance]), ..allocation_update(id, ClientStatus::Running, None) }];
    let request = NodeAllocationUpdateRequest { node_id: node.id, secret: node.secret, updates, sequence: 0 };
    (id, call(&*node.connection, Method::NodeUpdateAllocations, &request).await.unwrap())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_subscriber_sees_an_instance_registered_and_deleted() {
    let host = TestServer::start(|_| ()).await;
    let key = SubscriptionKey::NomadService { namespace: "default".into(), name: "web".into() };
    let mut subscription = Subscription::new(host.server.clone(), key);
    assert!(subscription.next().await.instances.is_empty());
    let (id, response) = report_instance(&host).await;
    assert!(!response.services_deferred);
    let value = subscription.next().await;
    assert_eq!((value.instances[0].alloc_id, value.instances[0].port, value.nodes.len()), (id, 80, 1));
    let caller = Caller::anonymous();
    services::delete(&host.server, &caller, "default", "web", "i").await.unwrap();
    assert!(subscription.next().await.instances.is_empty());
    assert_eq!(services::delete(&host.server, &caller, "default", "web", "i").await.unwrap_err().status, 404);
}

#[tokio::test(flavor = "multi_thread")]
async fn services_are_deferred_while_the_cluster_uses_the_first_command_set() {
    let use_first_command_set = |raft: &mut nomadd_raft::Config| raft.command_set = CommandSet::FIRST;
    let host = TestServer::open_with(
        Runtime::with_blocking_threads(2),
        tempfile::tempdir().unwrap(),
        use_first_command_set,
        |_| (),
    )
    .await;
    assert!(report_instance(&host).await.1.services_deferred);
    assert_eq!(host.server.state().service_count(), 0);
}
