//! Cloned node identities: two agents register with the same node ID.

use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{Node, NodeNetworkResource};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Connection, InProcess, Method, NodeAllocations, NodeAllocationsRequest, NodeControlRequest, NodeRegisterRequest,
    NodeRegisterResponse, RpcError, Updates, encode,
};
use nomadd_server::{Caller, RpcService, operator};

use crate::harness::{Behaviour, FakeNode, Host, job, node, running};

/// The timeout for one message.
const TIMEOUT: Duration = Duration::from_secs(60);
const FIRST: &str = "10.0.0.1:4646";
const SECOND: &str = "10.0.0.2:4646";

/// The node on a host with this address and its own MAC address.
fn node_at(address: &str) -> Node {
    let mut node = Node { http_addr: address.to_owned(), ..node(1) };
    let interface = NodeNetworkResource { mac_address: format!("card of {address}"), ..NodeNetworkResource::default() };
    node.node_resources.node_networks = vec![interface];
    node
}

async fn subscribe(host: &Host, fake: &FakeNode, address: &str) -> Result<Updates, RpcError> {
    let (node_id, secret) = (fake.id, fake.secret);
    let request = NodeAllocationsRequest { node_id, secret, lean: true, address: address.into(), known: Vec::new() };
    host.connection.subscribe(Method::NodeAllocations, encode(&request).unwrap()).await
}

async fn next(updates: &mut Updates) -> Option<NodeAllocations> {
    tokio::time::timeout(TIMEOUT, updates.next()).await.unwrap().map(Result::unwrap)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_duplicate_is_rejected_while_the_node_is_connected_and_a_moved_node_is_not() {
    let host = Host::start(|_| ()).await;
    let fake = FakeNode::start(&host, 1, Behaviour::Run).await;
    fake.register(node_at(FIRST)).await;
    let connection = InProcess::new(Arc::new(RpcService::new(host.server.clone())));
    let control = encode(&NodeControlRequest { node_id: fake.id, secret: fake.secret }).unwrap();
    let stream = connection.subscribe(Method::NodeControl, control).await.unwrap();

    let copy = NodeRegisterRequest { node: node_at(SECOND), secret: fake.secret };
    let response = call::<_, NodeRegisterResponse>(&connection, Method::NodeRegister, &copy).await;
    let reason = response.unwrap_err().to_string();
    for part in ["refused", FIRST, SECOND, "copied", "DATA_DIR/client/node"] {
        assert!(reason.contains(part), "{reason}");
    }
    assert_eq!(host.server.state().node(fake.id).unwrap().http_addr, FIRST);
    fake.register(node_at(FIRST)).await;

    drop(stream);
    let gone = async {
        while host.server.streams().is_connected(fake.id) {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, gone).await.unwrap();
    fake.register(node_at(SECOND)).await;
    assert_eq!(host.server.state().node(fake.id).unwrap().http_addr, SECOND);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_agent_is_given_nothing_to_run_once_another_is_the_node() {
    let host = Host::start(|_| ()).await;
    let fake = FakeNode::start(&host, 1, Behaviour::Run).await;
    fake.register(node_at(FIRST)).await;
    let mut before = subscribe(&host, &fake, FIRST).await.unwrap();
    assert!(next(&mut before).await.unwrap().full);

    fake.register(node_at(SECOND)).await;
    host.register(job("web", |_| ())).await;
    assert_eq!(next(&mut before).await, None, "the stream ends without sending the job");
    host.until("the job runs", |state| (running(state, "web") == 1).then_some(())).await;
    let refused = subscribe(&host, &fake, FIRST).await;
    assert!(matches!(refused, Err(RpcError::Refused(_))), "{refused:?}");
    let mut now = subscribe(&host, &fake, SECOND).await.unwrap();
    assert_eq!(next(&mut now).await.unwrap().changed.len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_another_address_in_a_restored_state_must_reregister() {
    let host = Host::start(|_| ()).await;
    let fake = FakeNode::start(&host, 1, Behaviour::Run).await;
    fake.register(node_at(FIRST)).await;
    let (caller, path) = (Caller::anonymous(), host.directory().join("snapshot"));
    operator::save_snapshot(&host.server, &caller, std::fs::File::create(&path).unwrap()).await.unwrap();
    fake.register(node_at(SECOND)).await;
    let mut updates = subscribe(&host, &fake, SECOND).await.unwrap();
    assert!(next(&mut updates).await.unwrap().full);

    operator::restore_snapshot(&host.server, &caller, std::fs::File::open(&path).unwrap()).await.unwrap();
    assert_eq!(next(&mut updates).await, None, "the stream ends even without changes");
    let refused = subscribe(&host, &fake, SECOND).await;
    assert!(matches!(refused, Err(RpcError::Refused(_))), "{refused:?}");
    fake.register(node_at(SECOND)).await;
    subscribe(&host, &fake, SECOND).await.unwrap();
}
