//! Variables: writes, check-and-set, limits, locks and subscriptions. A `simulated` test server runs in virtual time.

use std::time::Duration;

use nomadd_model::{MAX_VARIABLE_BYTES, Redacted, SubscriptionKey, SubscriptionValue, Variable, VariableLock};
use nomadd_rpc::{Method, NodeSecret, NodeWatchRequest, encode};
use nomadd_server::variables::{self, WriteOutcome};
use nomadd_server::{Caller, EndpointResult};

use crate::harness::{AllocationBehaviour, FakeNode, TestServer};

pub fn variable(path: &str, value: &str) -> Variable {
    let items = Redacted([("key".to_owned(), value.to_owned())].into());
    Variable { namespace: "default".into(), path: path.into(), items, ..Variable::default() }
}

pub async fn put_variable(host: &TestServer, path: &str, value: &str) -> Variable {
    host.wait_until("a root key exists", |state| state.root_keys().next().map(drop)).await;
    expect_applied(variables::put(&host.server, &Caller::anonymous(), variable(path, value), None).await)
}

pub fn read_value(host: &TestServer, path: &str) -> EndpointResult<Option<String>> {
    let found = variables::read(&host.server, &Caller::anonymous(), &host.server.state(), "default", path)?;
    Ok(found.map(|found| found.items["key"].clone()))
}

fn expect_applied(outcome: EndpointResult<WriteOutcome>) -> Variable {
    match outcome.unwrap() {
        WriteOutcome::Applied { variable, .. } => variable,
        conflict @ WriteOutcome::Conflict { .. } => unreachable!("{conflict:?}"),
    }
}

fn is_conflict(outcome: EndpointResult<WriteOutcome>) -> bool {
    matches!(outcome.unwrap(), WriteOutcome::Conflict { .. })
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_write_of_a_new_cluster_can_be_a_variable() {
    let host = TestServer::start(|_| ()).await;
    expect_applied(variables::put(&host.server, &Caller::anonymous(), variable("a", "1"), None).await);
    assert_eq!(read_value(&host, "a").unwrap().as_deref(), Some("1"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_check_and_set_conflict_returns_the_current_variable() {
    let host = TestServer::start(|_| ()).await;
    let (server, caller) = (&host.server, &Caller::anonymous());
    let first = put_variable(&host, "app/db", "one").await;
    let stale = variables::put(server, caller, variable("app/db", "two"), Some(0)).await.unwrap();
    assert!(matches!(stale, WriteOutcome::Conflict { current, .. } if current == first));
    let second =
        expect_applied(variables::put(server, caller, variable("app/db", "two"), Some(first.modify_index)).await);
    assert!(is_conflict(variables::delete(server, caller, "default", "app/db", Some(first.modify_index)).await));
    assert_eq!(read_value(&host, "app/db").unwrap().as_deref(), Some("two"));
    expect_applied(variables::delete(server, caller, "default", "app/db", Some(second.modify_index)).await);
    expect_applied(variables::delete(server, caller, "default", "app/db", None).await);
    assert_eq!(read_value(&host, "app/db").unwrap(), None);
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_variables_are_rejected_without_leaking_values() {
    let host = TestServer::start(|_| ()).await;
    put_variable(&host, "largest", &"s".repeat(MAX_VARIABLE_BYTES - 3)).await;
    for (invalid, expected_message) in [
        (variable("big", &"s".repeat(MAX_VARIABLE_BYTES)), "variables are limited to 64KiB"),
        (variable("a.b", "sssss"), "invalid path \"a.b\""),
        (Variable { items: Redacted::default(), ..variable("a", "") }, "empty variables are invalid"),
        (Variable { namespace: "nope".into(), ..variable("a", "sssss") }, "namespace \"nope\" does not exist"),
    ] {
        let error = variables::put(&host.server, &Caller::anonymous(), invalid, None).await.unwrap_err();
        assert!(
            error.status == 400 && error.message.starts_with(expected_message) && !error.message.contains("sssss"),
            "{error}"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_held_for_twice_its_ttl_plus_its_delay_after_the_last_renewal() {
    let host = TestServer::simulated().await;
    let (server, caller) = (&host.server, &Caller::anonymous());
    put_variable(&host, "leader", "a").await;
    let lock = Some(VariableLock { ttl: "10s".into(), lock_delay: "5s".into(), id: String::new() });
    let request = Variable { lock, items: Redacted::default(), ..variable("leader", "") };
    let locked = expect_applied(variables::acquire_lock(server, caller, request.clone()).await);
    assert!(is_conflict(variables::put(server, caller, variable("leader", "b"), None).await));
    tokio::time::sleep(Duration::from_secs(15)).await;
    expect_applied(variables::renew_lock(server, caller, locked.clone()).await);
    tokio::time::sleep(Duration::from_secs(22)).await;
    assert!(is_conflict(variables::renew_lock(server, caller, locked.clone()).await), "the lock delay has started");
    assert!(
        is_conflict(variables::acquire_lock(server, caller, request.clone()).await),
        "the lock delay has not elapsed"
    );
    host.wait_until("the lock is released", |state| {
        state.variable("default", "leader")?.meta.lock.is_none().then_some(())
    })
    .await;
    let next = expect_applied(variables::acquire_lock(server, caller, request).await);
    assert!(is_conflict(variables::release_lock(server, caller, locked).await), "the lock has a new holder");
    assert_eq!(expect_applied(variables::release_lock(server, caller, next).await).lock, None);
    assert_eq!(read_value(&host, "leader").unwrap().as_deref(), Some("a"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_receives_only_changes_of_its_watched_key() {
    let host = TestServer::start(|_| ()).await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let key = SubscriptionKey::Variable { namespace: "default".into(), path: "a".into() };
    let request = |secret| encode(&NodeWatchRequest { node_id: node.id, secret, key: key.clone() }).unwrap();
    assert!(host.connection.subscribe(Method::NodeWatch, request(NodeSecret([9; 16]))).await.is_err());
    let mut updates = host.connection.subscribe(Method::NodeWatch, request(node.secret)).await.unwrap();
    let mut next = async || updates.next::<SubscriptionValue>().await.unwrap().unwrap();
    assert_eq!(next().await.variable, None);
    put_variable(&host, "other", "x").await;
    let written = put_variable(&host, "a", "1").await;
    assert_eq!(next().await.variable.as_ref(), Some(&written));
    expect_applied(variables::delete(&host.server, &Caller::anonymous(), "default", "a", None).await);
    let deleted = next().await;
    assert!(deleted.variable.is_none() && deleted.index > written.modify_index);
}
