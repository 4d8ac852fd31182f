//! Three servers in one process: root keys reach all of them, and volume operations reach a node through any of them. A
//! `host` is one test server with its directory and its RPC connection.

use std::collections::BTreeMap;
use std::fs::File;
use std::sync::{Arc, Mutex};

use nomadd_model::ClientStatus;
use nomadd_raft::{Bootstrap, Peers};
use nomadd_rpc::{Connection, Dial};
use nomadd_runtime::Runtime;
use nomadd_server::keyring::{self, Rotation};
use nomadd_server::{Caller, operator};

use crate::harness::TestServer;
use crate::root_keys::{SECRET, server_with_snapshot};
use crate::storage::{ControllerAttach, FakeStorageNode};
use crate::variables::{put_variable, read_value};
use crate::volumes::{register_and_claim, wait_for_no_claims};

#[derive(Debug, Default)]
struct InProcessNetwork(Mutex<BTreeMap<String, Arc<dyn Connection>>>);

impl Dial for InProcessNetwork {
    fn dial(&self, address: &str) -> Arc<dyn Connection> {
        Arc::clone(&self.0.lock().unwrap()[address])
    }
}

impl Peers for InProcessNetwork {
    fn connection(&self, server: &nomadd_raft::Server, _: bool) -> Arc<dyn Connection> {
        self.dial(&server.address)
    }
}

/// Starts the servers; the leader comes first.
async fn start_cluster() -> Vec<TestServer> {
    let (network, mut hosts, mut members) = (Arc::new(InProcessNetwork::default()), Vec::new(), Vec::new());
    for number in 1..=3 {
        let raft_server = nomadd_raft::Server { name: format!("s{number}.global"), address: format!("s{number}") };
        let configure_raft = |raft_config: &mut nomadd_raft::Config| {
            (raft_config.server, raft_config.bootstrap, raft_config.peers) =
                (raft_server.clone(), Bootstrap::Wait, Some(Arc::clone(&network) as _));
            // A busy test machine must not change the leader in the middle of a test.
            raft_config.timing.election = std::time::Duration::from_secs(3)..std::time::Duration::from_secs(4);
        };
        let configure_server = |config: &mut nomadd_server::Config| {
            (config.dialer, config.num_schedulers) = (Some(Arc::clone(&network) as _), 0)
        };
        let host = TestServer::open_with(
            Runtime::with_blocking_threads(2),
            tempfile::tempdir().unwrap(),
            configure_raft,
            configure_server,
        )
        .await;
        network.0.lock().unwrap().insert(raft_server.address.clone(), Arc::clone(&host.connection));
        members.push((host.server.raft().id(), raft_server));
        hosts.push(host);
    }
    hosts[0].server.raft().bootstrap(members).await.unwrap();
    for host in &hosts {
        host.wait_until("a root key exists", |state| state.root_keys().next().map(drop)).await;
    }
    hosts.sort_by_key(|host| !host.server.is_leader());
    hosts
}

async fn assert_readable_on_all(hosts: &[TestServer], path: &str, expected: &str) {
    for host in hosts {
        assert_eq!(
            host.wait_until("the variable is readable", |_| read_value(host, path).ok().flatten()).await,
            expected
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_and_its_keys_restore_a_variable_on_new_servers() {
    let ((old, snapshot), caller) = (server_with_snapshot().await, &Caller::anonymous());
    let hosts = start_cluster().await;
    let leader = &hosts[0].server;
    keyring::import(leader, caller, keyring::export(&old.server, caller).unwrap()).await.unwrap();
    operator::restore_snapshot(leader, caller, File::open(&snapshot).unwrap()).await.unwrap();
    assert_readable_on_all(&hosts, "db", SECRET).await;
    assert!(keyring::list(leader).iter().all(|report| report.decrypt_error.is_none()));

    let (_, rotated) = keyring::rotate(leader, caller, Rotation::NewKey).await.unwrap();
    put_variable(&hosts[0], "new", "value").await;
    assert!(
        leader.state().root_key(rotated.key_id).unwrap().wrapped_keys.len() >= 2,
        "a quorum has the key before it is used"
    );
    assert_readable_on_all(&hosts, "new", "value").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn next_leader_finishes_a_claim_release_on_a_node_connected_to_a_follower() {
    let hosts = start_cluster().await;
    let node = FakeStorageNode::start(&hosts[1], 1, ControllerAttach::Supported).await;
    let id = register_and_claim(&hosts[0], &node).await;
    node.set_failure(Some(("detach", true)));
    node.report_status(id, ClientStatus::Complete).await;
    hosts[0]
        .wait_until("the claim records the error", |state| {
            state.csi_claims().any(|(_, claim)| !claim.error.is_empty()).then_some(())
        })
        .await;
    hosts[0].server.raft().transfer_leadership(Some(hosts[2].server.raft().id())).await.unwrap();
    node.set_failure(None);
    wait_for_no_claims(&hosts[2]).await;
    assert_eq!(node.take_operations()[1..4], ["attach host1", "unpublish", "detach host1"]);
}
