//! The allocation messages that a node receives: their content, timing and form.

use std::time::Duration;

use nomadd_model::{AllocationId, ClientStatus, DesiredStatus, Job, Node};
use nomadd_rpc::{KnownAllocation, Method, NodeAllocations, NodeAllocationsRequest, Updates, decode, encode};
use nomadd_server::jobs::{self, StopOptions};
use nomadd_server::{Caller, operator, system};

use crate::harness::{Behaviour, FakeNode, Host, job, node, running, update};

/// The timeout for one message.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn listen(host: &Host, node: &FakeNode) -> Updates {
    listen_with(host, node, Vec::new()).await
}

/// Subscribes as a node that already has these allocations.
async fn listen_with(host: &Host, node: &FakeNode, known: Vec<KnownAllocation>) -> Updates {
    let (node_id, secret) = (node.id, node.secret);
    let request = NodeAllocationsRequest { node_id, secret, lean: true, address: "".into(), known };
    host.connection.subscribe(Method::NodeAllocations, encode(&request).unwrap()).await.unwrap()
}

async fn next(updates: &mut Updates) -> NodeAllocations {
    tokio::time::timeout(TIMEOUT, updates.next()).await.unwrap().unwrap().unwrap()
}

fn ids(message: &NodeAllocations) -> Vec<AllocationId> {
    message.changed.iter().map(|reported| reported.allocation.id).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_receives_server_changes_with_each_job_once_and_not_its_own_updates() {
    let host = Host::start(|_| ()).await;
    let caller = Caller::anonymous();
    let node = FakeNode::start(&host, 1, Behaviour::Run).await;
    let mut updates = listen(&host, &node).await;
    let first = next(&mut updates).await;
    assert!(first.full && first.changed.is_empty() && first.jobs.is_empty());

    host.register(job("web", |job| job["TaskGroups"][0]["Count"] = 3.into())).await;
    let placed = next(&mut updates).await;
    assert!(!placed.full && placed.changed.len() == 3 && placed.founded.0 > 0);
    assert!(placed.changed.iter().all(|reported| reported.job.is_none() && reported.allocation.metrics.is_none()));
    let sent: Vec<Job> = placed.jobs.iter().map(|job| decode(&job.0).unwrap()).collect();
    assert_eq!(sent.iter().map(|job| (&*job.id, job.version)).collect::<Vec<_>>(), [("web", 0)]);
    assert_eq!(sent[0].create_index, placed.changed[0].allocation.job_create_index);

    host.until("all allocations run", |state| (running(state, "web") == 3).then_some(())).await;
    jobs::deregister(&host.server, &caller, "default", "web", StopOptions::default()).await.unwrap();
    let stopped = next(&mut updates).await;
    assert_eq!(ids(&stopped), ids(&placed), "no message was sent in between");
    assert!(stopped.changed.iter().all(|reported| reported.allocation.desired_status == DesiredStatus::Stop));
    assert!(stopped.jobs.is_empty(), "the node has that version already");

    host.until("all evaluations and allocations are terminal", |state| {
        let is_settled = state.evaluations().all(|found| found.status.is_terminal())
            && state.allocations().all(|found| found.client_status.is_terminal());
        is_settled.then_some(())
    })
    .await;
    system::collect_garbage(&host.server, &caller).await.unwrap();
    let mut removed = Vec::new();
    while removed.len() < 3 {
        let message = next(&mut updates).await;
        assert!(message.changed.is_empty(), "{message:?}");
        removed.extend(message.removed);
    }
    removed.sort_unstable();
    assert_eq!(removed, ids(&placed));

    host.register(job("again", |_| ())).await;
    host.until("the allocation runs", |state| (running(state, "again") == 1).then_some(())).await;
    let resubscribed = next(&mut listen(&host, &node).await).await;
    assert!(
        resubscribed.full && resubscribed.changed.len() == 1 && resubscribed.jobs.len() == 1,
        "a new subscription gets all allocations: {resubscribed:?}"
    );
}

/// The allocations of a node that is in sync with the servers.
fn known(host: &Host, node: &FakeNode) -> Vec<KnownAllocation> {
    let state = host.server.state();
    state.allocations_by_node(node.id).map(|found| KnownAllocation::of(found, found.client_status)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_lists_its_allocations_receives_only_the_differences() {
    let host = Host::start(|_| ()).await;
    let node = FakeNode::start(&host, 1, Behaviour::Run).await;
    let four = |job: &mut serde_json::Value| {
        job["Type"] = "batch".into();
        job["TaskGroups"][0]["Count"] = 4.into();
    };
    host.register(job("four", four)).await;
    host.until("all allocations run", |state| (running(state, "four") == 4).then_some(())).await;

    let all = known(&host, &node);
    let ids_of = |known: &[KnownAllocation]| known.iter().map(|one| one.id).collect::<Vec<_>>();
    let nothing = next(&mut listen_with(&host, &node, all.clone()).await).await;
    assert!(nothing.full && nothing.changed.is_empty() && nothing.jobs.is_empty(), "{nothing:?}");
    assert_eq!(nothing.same, ids_of(&all));

    let mut other = all.clone();
    other[0].client_status = ClientStatus::Complete;
    other[1].alloc_modify_index += 1;
    other[2].desired_status = DesiredStatus::Stop;
    other.push(KnownAllocation { id: AllocationId([9; 16]), ..KnownAllocation::default() });
    let rest = next(&mut listen_with(&host, &node, other).await).await;
    assert_eq!(
        (ids(&rest), rest.same),
        (ids_of(&all[..3]), ids_of(&all[3..])),
        "allocations unknown to the servers are left out"
    );
    assert_eq!(rest.jobs.len(), 1, "the job is sent too");
}

#[tokio::test(flavor = "multi_thread")]
async fn unlisted_terminal_allocations_are_sent_as_ids_except_the_oldest() {
    let host = Host::start(|_| ()).await;
    let node = FakeNode::start(&host, 1, Behaviour::Complete).await;
    for id in ["first", "second", "third"] {
        host.register(job(id, |job| job["Type"] = "batch".into())).await;
        host.until("the allocation is complete", |state| {
            let mut all = state.allocations_by_job("default", id);
            all.any(|found| found.client_status == ClientStatus::Complete).then_some(())
        })
        .await;
    }
    node.set_behaviour(Behaviour::Run);
    host.register(job("last", |job| job["Type"] = "batch".into())).await;
    host.until("the allocation runs", |state| (running(state, "last") == 1).then_some(())).await;

    let mut named = known(&host, &node);
    named.retain(|one| one.client_status == ClientStatus::Running);
    let message = next(&mut listen_with(&host, &node, named).await).await;
    let whole: Vec<&str> = message.changed.iter().map(|reported| &*reported.allocation.job_id).collect();
    assert_eq!((whole, message.same.len()), (vec!["first"], 3));
    let message = next(&mut listen(&host, &node).await).await;
    assert_eq!((message.changed.len(), message.same.len()), (4, 0), "an earlier release lists no allocations and receives all of them");
}

#[tokio::test(flavor = "multi_thread")]
async fn jobs_that_are_too_large_for_a_message_come_one_after_the_other() {
    let host = Host::start(|_| ()).await;
    let node = FakeNode::start(&host, 1, Behaviour::Run).await;
    for id in ["older", "newer"] {
        host.register(job(id, |job| job["Meta"] = serde_json::json!({ "x": "x".repeat(9 << 20) }))).await;
        host.until("the allocation runs", |state| (running(state, id) == 1).then_some(())).await;
    }
    let mut updates = listen(&host, &node).await;
    let (first, second) = (next(&mut updates).await, next(&mut updates).await);
    for (message, id) in [(&first, "older"), (&second, "newer")] {
        let sent: Vec<Job> = message.jobs.iter().map(|job| decode(&job.0).unwrap()).collect();
        assert_eq!(sent.iter().map(|job| &*job.id).collect::<Vec<_>>(), [id]);
    }
    assert!(first.full && second.full, "each message lists all allocations");
    assert_eq!(
        (&first.same, &second.same),
        (&ids(&second), &ids(&first)),
        "otherwise the node would remove the unlisted allocation"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_makes_a_node_resend_lost_updates() {
    let host = Host::start(|_| ()).await;
    let (caller, path) = (Caller::anonymous(), host.directory().join("snapshot"));
    let node = FakeNode::start(&host, 1, Behaviour::Run).await;
    host.register(job("once", |job| job["Type"] = "batch".into())).await;
    host.until("the allocation runs", |state| (running(state, "once") == 1).then_some(())).await;
    operator::save_snapshot(&host.server, &caller, std::fs::File::create(&path).unwrap()).await.unwrap();

    let id = known(&host, &node)[0].id;
    node.report(vec![update(id, ClientStatus::Complete, None)]).await;
    let completed = known(&host, &node);
    let mut updates = listen_with(&host, &node, completed.clone()).await;
    assert_eq!(next(&mut updates).await.same, [id]);
    operator::restore_snapshot(&host.server, &caller, std::fs::File::open(&path).unwrap()).await.unwrap();
    let ended = tokio::time::timeout(TIMEOUT, updates.next::<NodeAllocations>()).await.unwrap();
    assert!(ended.is_none(), "{ended:?}");
    let again = next(&mut listen_with(&host, &node, completed).await).await;
    assert_eq!((ids(&again), again.changed[0].allocation.client_status), (vec![id], ClientStatus::Running));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_allocation_without_deployment_health_is_resent() {
    let host = Host::start(|_| ()).await;
    let fake = FakeNode::start(&host, 1, Behaviour::Run).await;
    host.register(job("healthy", |_| ())).await;
    host.until("the allocation runs", |state| (running(state, "healthy") == 1).then_some(())).await;
    let in_sync = next(&mut listen_with(&host, &fake, known(&host, &fake)).await).await;
    assert_eq!((in_sync.changed.len(), in_sync.same.len()), (0, 1));

    // This node reports no health.
    let silent = Node { datacenter: "dc2".into(), ..node(2) };
    let (node_id, secret) = (silent.id, fake.secret);
    fake.register(silent).await;
    host.register(job("open", |job| job["Datacenters"] = serde_json::json!(["dc2"]))).await;
    let placed = |state: &nomadd_state::State| {
        state.allocations_by_node(node_id).next().map(|found| KnownAllocation::of(found, found.client_status))
    };
    let known = vec![host.until("the allocation is placed", placed).await];
    let id = known[0].id;
    let request = NodeAllocationsRequest { node_id, secret, lean: true, address: "".into(), known };
    let mut updates = host.connection.subscribe(Method::NodeAllocations, encode(&request).unwrap()).await.unwrap();
    assert_eq!(ids(&next(&mut updates).await), [id]);
}

#[tokio::test(flavor = "multi_thread")]
async fn after_a_restore_a_full_message_overrides_all_allocations_of_the_node() {
    let (caller, old) = (Caller::anonymous(), Host::start(|_| ()).await);
    // The old cluster's index must exceed the new one's.
    for number in 0..30 {
        old.register(job(&format!("job-{number}"), |_| ())).await;
    }
    let path = old.directory().join("snapshot");
    operator::save_snapshot(&old.server, &caller, std::fs::File::create(&path).unwrap()).await.unwrap();

    let host = Host::start(|_| ()).await;
    let fake = FakeNode::start(&host, 1, Behaviour::Run).await;
    let waiting = next(&mut listen(&host, &fake).await).await;
    assert!(waiting.full && waiting.index <= host.server.state().index(), "{waiting:?}");
    operator::restore_snapshot(&host.server, &caller, std::fs::File::open(&path).unwrap()).await.unwrap();
    // The node registered after the backup was taken.
    fake.register(node(1)).await;
    let restored = next(&mut listen(&host, &fake).await).await;
    assert_eq!((restored.full, restored.index), (true, u64::MAX));
}
