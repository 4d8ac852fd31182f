//! The allocation messages that a node receives: their content, timing and form. A `full` message lists all allocations
//! of the node, as `changed` or `unchanged`; the others carry only changes.

use std::time::Duration;

use nomadd_model::{AllocationId, ClientStatus, DesiredStatus, Job, Node};
use nomadd_rpc::{KnownAllocation, Method, NodeAllocations, NodeAllocationsRequest, UpdateStream, decode, encode};
use nomadd_server::jobs::{self, StopOptions};
use nomadd_server::{Caller, operator, system};

use crate::harness::{AllocationBehaviour, FakeNode, TestServer, allocation_update, job, node, running_count};

/// The timeout for one message.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn subscribe(host: &TestServer, node: &FakeNode) -> UpdateStream {
    subscribe_with_known(host, node, Vec::new()).await
}

/// Subscribes as a node that already has these allocations.
async fn subscribe_with_known(
    host: &TestServer,
    node: &FakeNode,
    known_allocations: Vec<KnownAllocation>,
) -> UpdateStream {
    let (node_id, secret) = (node.id, node.secret);
    let request =
        NodeAllocationsRequest { node_id, secret, deduplicate_jobs: true, address: "".into(), known_allocations };
    host.connection.subscribe(Method::NodeAllocations, encode(&request).unwrap()).await.unwrap()
}

async fn next_message(updates: &mut UpdateStream) -> NodeAllocations {
    tokio::time::timeout(TIMEOUT, updates.next()).await.unwrap().unwrap().unwrap()
}

fn changed_ids(message: &NodeAllocations) -> Vec<AllocationId> {
    message.changed.iter().map(|assigned| assigned.allocation.id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_receives_server_changes_with_each_job_once_and_not_its_own_updates() {
    let host = TestServer::start(|_| ()).await;
    let caller = Caller::anonymous();
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let mut updates = subscribe(&host, &node).await;
    let first = next_message(&mut updates).await;
    assert!(first.full && first.changed.is_empty() && first.jobs.is_empty());

    host.register_job(job("web", |job| job["TaskGroups"][0]["Count"] = 3.into())).await;
    let placed = next_message(&mut updates).await;
    assert!(!placed.full && placed.changed.len() == 3 && placed.cluster_created_at.0 > 0);
    assert!(placed.changed.iter().all(|assigned| assigned.job.is_none() && assigned.allocation.metrics.is_none()));
    let sent_jobs: Vec<Job> = placed.jobs.iter().map(|job| decode(&job.0).unwrap()).collect();
    assert_eq!(sent_jobs.iter().map(|job| (&*job.id, job.version)).collect::<Vec<_>>(), [("web", 0)]);
    assert_eq!(sent_jobs[0].create_index, placed.changed[0].allocation.job_create_index);

    host.wait_until("all allocations run", |state| (running_count(state, "web") == 3).then_some(())).await;
    jobs::deregister(&host.server, &caller, "default", "web", StopOptions::default()).await.unwrap();
    let stopped = next_message(&mut updates).await;
    assert_eq!(changed_ids(&stopped), changed_ids(&placed), "no message was sent in between");
    assert!(stopped.changed.iter().all(|assigned| assigned.allocation.desired_status == DesiredStatus::Stop));
    assert!(stopped.jobs.is_empty(), "the node has that version already");

    host.wait_until("all evaluations and allocations are terminal", |state| {
        let is_settled = state.evaluations().all(|found| found.status.is_terminal())
            && state.allocations().all(|found| found.client_status.is_terminal());
        is_settled.then_some(())
    })
    .await;
    system::collect_garbage(&host.server, &caller).await.unwrap();
    let mut removed = Vec::new();
    while removed.len() < 3 {
        let message = next_message(&mut updates).await;
        assert!(message.changed.is_empty(), "{message:?}");
        removed.extend(message.removed);
    }
    removed.sort_unstable();
    assert_eq!(removed, changed_ids(&placed));

    host.register_job(job("again", |_| ())).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "again") == 1).then_some(())).await;
    let resubscribed = next_message(&mut subscribe(&host, &node).await).await;
    assert!(
        resubscribed.full && resubscribed.changed.len() == 1 && resubscribed.jobs.len() == 1,
        "a new subscription gets all allocations: {resubscribed:?}"
    );
}

/// The allocations of a node that is in sync with the servers.
fn known_allocations(host: &TestServer, node: &FakeNode) -> Vec<KnownAllocation> {
    let state = host.server.state();
    state.allocations_by_node(node.id).map(|found| KnownAllocation::new(found, found.client_status)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lists_its_allocations_receives_only_the_differences() {
    let host = TestServer::start(|_| ()).await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let batch_of_four = |job: &mut serde_json::Value| {
        job["Type"] = "batch".into();
        job["TaskGroups"][0]["Count"] = 4.into();
    };
    host.register_job(job("four", batch_of_four)).await;
    host.wait_until("all allocations run", |state| (running_count(state, "four") == 4).then_some(())).await;

    let in_sync = known_allocations(&host, &node);
    let ids_of = |known: &[KnownAllocation]| known.iter().map(|allocation| allocation.id).collect::<Vec<_>>();
    let unchanged = next_message(&mut subscribe_with_known(&host, &node, in_sync.clone()).await).await;
    assert!(unchanged.full && unchanged.changed.is_empty() && unchanged.jobs.is_empty(), "{unchanged:?}");
    assert_eq!(unchanged.unchanged, ids_of(&in_sync));

    let mut diverged = in_sync.clone();
    diverged[0].client_status = ClientStatus::Complete;
    diverged[1].alloc_modify_index += 1;
    diverged[2].desired_status = DesiredStatus::Stop;
    diverged.push(KnownAllocation { id: AllocationId([9; 16]), ..KnownAllocation::default() });
    let differences = next_message(&mut subscribe_with_known(&host, &node, diverged).await).await;
    assert_eq!(
        (changed_ids(&differences), differences.unchanged),
        (ids_of(&in_sync[..3]), ids_of(&in_sync[3..])),
        "allocations unknown to the servers are left out"
    );
    assert_eq!(differences.jobs.len(), 1, "the job is sent too");
}

#[tokio::test(flavor = "multi_thread")]
async fn unlisted_terminal_allocations_are_sent_as_ids_except_the_oldest() {
    let host = TestServer::start(|_| ()).await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Complete).await;
    for id in ["first", "second", "third"] {
        host.register_job(job(id, |job| job["Type"] = "batch".into())).await;
        host.wait_until("the allocation is complete", |state| {
            let mut allocations = state.allocations_by_job("default", id);
            allocations.any(|found| found.client_status == ClientStatus::Complete).then_some(())
        })
        .await;
    }
    node.set_behaviour(AllocationBehaviour::Run);
    host.register_job(job("last", |job| job["Type"] = "batch".into())).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "last") == 1).then_some(())).await;

    let mut listed = known_allocations(&host, &node);
    listed.retain(|allocation| allocation.client_status == ClientStatus::Running);
    let message = next_message(&mut subscribe_with_known(&host, &node, listed).await).await;
    let sent_with_content: Vec<&str> = message.changed.iter().map(|assigned| &*assigned.allocation.job_id).collect();
    assert_eq!((sent_with_content, message.unchanged.len()), (vec!["first"], 3));
    let message = next_message(&mut subscribe(&host, &node).await).await;
    assert_eq!(
        (message.changed.len(), message.unchanged.len()),
        (4, 0),
        "an earlier release lists no allocations and receives all of them"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_too_large_for_one_message_are_split_across_messages() {
    let host = TestServer::start(|_| ()).await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    for id in ["older", "newer"] {
        host.register_job(job(id, |job| job["Meta"] = serde_json::json!({ "x": "x".repeat(9 << 20) }))).await;
        host.wait_until("the allocation runs", |state| (running_count(state, id) == 1).then_some(())).await;
    }
    let mut updates = subscribe(&host, &node).await;
    let (first, second) = (next_message(&mut updates).await, next_message(&mut updates).await);
    for (message, id) in [(&first, "older"), (&second, "newer")] {
        let sent_jobs: Vec<Job> = message.jobs.iter().map(|job| decode(&job.0).unwrap()).collect();
        assert_eq!(sent_jobs.iter().map(|job| &*job.id).collect::<Vec<_>>(), [id]);
    }
    assert!(first.full && second.full, "each message lists all allocations");
    assert_eq!(
        (&first.unchanged, &second.unchanged),
        (&changed_ids(&second), &changed_ids(&first)),
        "otherwise the node would remove the unlisted allocation"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_makes_a_node_resend_lost_updates() {
    let host = TestServer::start(|_| ()).await;
    let (caller, path) = (Caller::anonymous(), host.directory().join("snapshot"));
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("once", |job| job["Type"] = "batch".into())).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "once") == 1).then_some(())).await;
    operator::save_snapshot(&host.server, &caller, std::fs::File::create(&path).unwrap()).await.unwrap();

    let id = known_allocations(&host, &node)[0].id;
    node.report(vec![allocation_update(id, ClientStatus::Complete, None)]).await;
    let completed = known_allocations(&host, &node);
    let mut updates = subscribe_with_known(&host, &node, completed.clone()).await;
    assert_eq!(next_message(&mut updates).await.unchanged, [id]);
    operator::restore_snapshot(&host.server, &caller, std::fs::File::open(&path).unwrap()).await.unwrap();
    let ended = tokio::time::timeout(TIMEOUT, updates.next::<NodeAllocations>()).await.unwrap();
    assert!(ended.is_none(), "{ended:?}");
    let resubscribed = next_message(&mut subscribe_with_known(&host, &node, completed).await).await;
    assert_eq!(
        (changed_ids(&resubscribed), resubscribed.changed[0].allocation.client_status),
        (vec![id], ClientStatus::Running)
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allocation_without_deployment_health_is_resent() {
    let host = TestServer::start(|_| ()).await;
    let fake_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("healthy", |_| ())).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "healthy") == 1).then_some(())).await;
    let in_sync =
        next_message(&mut subscribe_with_known(&host, &fake_node, known_allocations(&host, &fake_node)).await).await;
    assert_eq!((in_sync.changed.len(), in_sync.unchanged.len()), (0, 1));

    // This node reports no health.
    let non_reporting_node = Node { datacenter: "dc2".into(), ..node(2) };
    let (node_id, secret) = (non_reporting_node.id, fake_node.secret);
    fake_node.register(non_reporting_node).await;
    host.register_job(job("open", |job| job["Datacenters"] = serde_json::json!(["dc2"]))).await;
    let find_placed = |state: &nomadd_state::State| {
        state.allocations_by_node(node_id).next().map(|found| KnownAllocation::new(found, found.client_status))
    };
    let known = vec![host.wait_until("the allocation is placed", find_placed).await];
    let id = known[0].id;
    let request = NodeAllocationsRequest {
        node_id,
        secret,
        deduplicate_jobs: true,
        address: "".into(),
        known_allocations: known,
    };
    let mut updates = host.connection.subscribe(Method::NodeAllocations, encode(&request).unwrap()).await.unwrap();
    assert_eq!(changed_ids(&next_message(&mut updates).await), [id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restore_a_full_message_overrides_all_allocations_of_the_node() {
    let (caller, old) = (Caller::anonymous(), TestServer::start(|_| ()).await);
    // The old cluster's Raft index must exceed the new one's.
    for number in 0..30 {
        old.register_job(job(&format!("job-{number}"), |_| ())).await;
    }
    let path = old.directory().join("snapshot");
    operator::save_snapshot(&old.server, &caller, std::fs::File::create(&path).unwrap()).await.unwrap();

    let host = TestServer::start(|_| ()).await;
    let fake_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let before_restore = next_message(&mut subscribe(&host, &fake_node).await).await;
    assert!(before_restore.full && before_restore.index <= host.server.state().index(), "{before_restore:?}");
    operator::restore_snapshot(&host.server, &caller, std::fs::File::open(&path).unwrap()).await.unwrap();
    // The node registered after the backup was taken.
    fake_node.register(node(1)).await;
    let restored = next_message(&mut subscribe(&host, &fake_node).await).await;
    assert_eq!((restored.full, restored.index), (true, u64::MAX));
}
