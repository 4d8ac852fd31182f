//! Cloned node identities: two agents register with the same node ID.
//!
//! A node counts as connected while it holds its control stream, over which servers send it requests. A `full` message
//! lists all allocations of the node, and not only the changes.

use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{Node, NodeNetworkResource};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Connection, InProcessConnection, Method, NodeAllocations, NodeAllocationsRequest, NodeControlRequest,
    NodeRegisterRequest, NodeRegisterResponse, RpcError, UpdateStream, encode,
};
use nomadd_server::{Caller, RpcService, operator};

use crate::harness::{AllocationBehaviour, FakeNode, TestServer, job, node, running_count};

/// The timeout for one message.
const TIMEOUT: Duration = Duration::from_secs(60);
const FIRST_ADDRESS: &str = "10.0.0.1:4646";
const SECOND_ADDRESS: &str = "10.0.0.2:4646";

/// The node on a host with this address and its own MAC address.
fn node_with_address(address: &str) -> Node {
    let mut node = Node { http_addr: address.to_owned(), ..node(1) };
    let interface = NodeNetworkResource { mac_address: format!("card of {address}"), ..NodeNetworkResource::default() };
    node.node_resources.node_networks = vec![interface];
    node
}

async fn subscribe(host: &TestServer, fake_node: &FakeNode, address: &str) -> Result<UpdateStream, RpcError> {
    let (node_id, secret) = (fake_node.id, fake_node.secret);
    let request = NodeAllocationsRequest {
        node_id,
        secret,
        deduplicate_jobs: true,
        address: address.into(),
        known_allocations: Vec::new(),
    };
    host.connection.subscribe(Method::NodeAllocations, encode(&request).unwrap()).await
}

async fn next_message(updates: &mut UpdateStream) -> Option<NodeAllocations> {
    tokio::time::timeout(TIMEOUT, updates.next()).await.unwrap().map(Result::unwrap)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_is_rejected_while_the_node_is_connected_and_a_moved_node_is_not() {
    let host = TestServer::start(|_| ()).await;
    let fake_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    fake_node.register(node_with_address(FIRST_ADDRESS)).await;
    let connection = InProcessConnection::new(Arc::new(RpcService::new(host.server.clone())));
    let control = encode(&NodeControlRequest { node_id: fake_node.id, secret: fake_node.secret }).unwrap();
    let stream = connection.subscribe(Method::NodeControl, control).await.unwrap();

    let clone_request = NodeRegisterRequest { node: node_with_address(SECOND_ADDRESS), secret: fake_node.secret };
    let response = call::<_, NodeRegisterResponse>(&connection, Method::NodeRegister, &clone_request).await;
    let reason = response.unwrap_err().to_string();
    for part in ["refused", FIRST_ADDRESS, SECOND_ADDRESS, "copied", "DATA_DIR/client/node"] {
        assert!(reason.contains(part), "{reason}");
    }
    assert_eq!(host.server.state().node(fake_node.id).unwrap().http_addr, FIRST_ADDRESS);
    fake_node.register(node_with_address(FIRST_ADDRESS)).await;

    drop(stream);
    let disconnected = async {
        while host.server.control_streams().is_connected(fake_node.id) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, disconnected).await.unwrap();
    fake_node.register(node_with_address(SECOND_ADDRESS)).await;
    assert_eq!(host.server.state().node(fake_node.id).unwrap().http_addr, SECOND_ADDRESS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_superseded_agent_receives_no_allocations() {
    let host = TestServer::start(|_| ()).await;
    let fake_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    fake_node.register(node_with_address(FIRST_ADDRESS)).await;
    let mut old_stream = subscribe(&host, &fake_node, FIRST_ADDRESS).await.unwrap();
    assert!(next_message(&mut old_stream).await.unwrap().full);

    fake_node.register(node_with_address(SECOND_ADDRESS)).await;
    host.register_job(job("web", |_| ())).await;
    assert_eq!(next_message(&mut old_stream).await, None, "the stream ends without sending the job");
    host.wait_until("the job runs", |state| (running_count(state, "web") == 1).then_some(())).await;
    let rejected = subscribe(&host, &fake_node, FIRST_ADDRESS).await;
    assert!(matches!(rejected, Err(RpcError::Refused(_))), "{rejected:?}");
    let mut new_stream = subscribe(&host, &fake_node, SECOND_ADDRESS).await.unwrap();
    assert_eq!(next_message(&mut new_stream).await.unwrap().changed.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_another_address_in_a_restored_state_must_reregister() {
    let host = TestServer::start(|_| ()).await;
    let fake_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    fake_node.register(node_with_address(FIRST_ADDRESS)).await;
    let (caller, path) = (Caller::anonymous(), host.directory().join("snapshot"));
    operator::save_snapshot(&host.server, &caller, std::fs::File::create(&path).unwrap()).await.unwrap();
    fake_node.register(node_with_address(SECOND_ADDRESS)).await;
    let mut updates = subscribe(&host, &fake_node, SECOND_ADDRESS).await.unwrap();
    assert!(next_message(&mut updates).await.unwrap().full);

    operator::restore_snapshot(&host.server, &caller, std::fs::File::open(&path).unwrap()).await.unwrap();
    assert_eq!(next_message(&mut updates).await, None, "the stream ends even without changes");
    let rejected = subscribe(&host, &fake_node, SECOND_ADDRESS).await;
    assert!(matches!(rejected, Err(RpcError::Refused(_))), "{rejected:?}");
    fake_node.register(node_with_address(SECOND_ADDRESS)).await;
    subscribe(&host, &fake_node, SECOND_ADDRESS).await.unwrap();
}
