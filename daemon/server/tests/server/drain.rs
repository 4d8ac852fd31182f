//! Node drains: with and without another node, cancelled, and with the node failing midway. A `simulated` server runs
//! in virtual time.

use nomadd_model::{
    AllocationId, ClientStatus, DesiredStatus, DrainSpec, Duration, Eligibility, EvaluationStatus, Node, NodeId,
    NodeStatus, NodeUpdateDrainRequest, Trigger,
};
use nomadd_server::{Caller, nodes};
use nomadd_state::State;
use serde_json::json;

use crate::harness::{AllocationBehaviour, FakeNode, TestServer, job, live_allocations, running_count};

const HOUR: i64 = 3600;

async fn drain(host: &TestServer, id: NodeId, seconds: i64) {
    let spec = DrainSpec { deadline: Duration::from_secs(seconds), ..DrainSpec::default() };
    let meta = [("message".to_owned(), "new kernel".to_owned())].into();
    let request = NodeUpdateDrainRequest { drain_spec: Some(spec), meta, ..NodeUpdateDrainRequest::default() };
    let (index, response) = nodes::drain(&host.server, &Caller::anonymous(), id, request).await.unwrap();
    assert_eq!(response.node_modify_index, index);
}

async fn cancel_drain(host: &TestServer, id: NodeId, mark_eligible: bool) {
    let request = NodeUpdateDrainRequest { mark_eligible, ..NodeUpdateDrainRequest::default() };
    nodes::drain(&host.server, &Caller::anonymous(), id, request).await.unwrap();
}

/// Waits for a node's drain to complete, and returns the node.
async fn wait_until_drained(host: &TestServer, id: NodeId) -> Node {
    let drained_node = |state: &State| {
        let node = state.node(id)?;
        (node.drain_strategy.is_none() && node.last_drain.is_some()).then(|| Node::clone(node))
    };
    host.wait_until("the node is drained", drained_node).await
}

fn drain_events(node: &Node) -> Vec<&str> {
    node.events.iter().filter(|event| event.subsystem == "Drain").map(|event| event.message.as_str()).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn allocations_of_a_drained_node_migrate_to_another_node() {
    let host = TestServer::start(|_| ()).await;
    let first = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let migrate = json!({ "MaxParallel": 2, "HealthCheck": "task_states",
        "MinHealthyTime": 1_000_000_000_i64, "HealthyDeadline": 10_000_000_000_i64 });
    host.register_job(job("web", |job| {
        job["TaskGroups"][0]["Count"] = 5.into();
        job["TaskGroups"][0]["Migrate"] = migrate;
        job["TaskGroups"][0]["Update"] = json!({ "MaxParallel": 5 });
    }))
    .await;
    host.register_job(job("agent", |job| job["Type"] = "system".into())).await;
    host.wait_until("all allocations run", |state| {
        (running_count(state, "web") == 5 && running_count(state, "agent") == 1).then_some(())
    })
    .await;
    let old: Vec<AllocationId> =
        live_allocations(&host.server.state(), "web").iter().map(|allocation| allocation.id).collect();
    let second = FakeNode::start(&host, 2, AllocationBehaviour::Run).await;
    drain(&host, first.id, HOUR).await;
    let node = wait_until_drained(&host, first.id).await;
    assert_eq!((node.drain, node.scheduling_eligibility), (false, Eligibility::Ineligible));
    assert_eq!(drain_events(&node), ["Node drain strategy set", "Node drain complete"]);
    let last_drain = node.last_drain.unwrap();
    assert_eq!((last_drain.status.as_str(), last_drain.meta["message"].as_str()), ("complete", "new kernel"));
    host.wait_until("all allocations run on the other node", |state| {
        let live = live_allocations(state, "web");
        let all_moved = live.len() == 5 && live.iter().all(|allocation| allocation.node_id == second.id);
        (all_moved && running_count(state, "web") == 5).then_some(())
    })
    .await;
    let state = host.server.state();
    for id in old {
        let allocation = state.allocation(id).unwrap();
        assert_eq!(
            (allocation.desired_status, allocation.client_status),
            (DesiredStatus::Stop, ClientStatus::Complete)
        );
        assert_eq!(allocation.desired_transition.migrate, Some(true));
    }
    let replaced =
        state.allocations_by_job("default", "web").filter(|allocation| allocation.previous_allocation.is_some());
    assert_eq!(replaced.count(), 5, "each new allocation replaces an old one");
    assert!(state.evaluations().any(|evaluation| evaluation.triggered_by == Trigger::NodeDrain));
    // The system job stops last, and returns when the node is eligible again.
    host.wait_until("the system job has stopped on the drained node", |state| {
        let mut allocations = state.allocations_by_node(first.id);
        allocations.all(|allocation| allocation.client_status.is_terminal()).then_some(())
    })
    .await;
    nodes::set_eligibility(&host.server, &Caller::anonymous(), first.id, "eligible").await.unwrap();
    host.wait_until("the system job runs on both nodes", |state| (running_count(state, "agent") == 2).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_another_node_allocations_stop_at_the_deadline_and_the_job_is_blocked() {
    let host = TestServer::start(|_| ()).await;
    let only_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("web", |job| job["TaskGroups"][0]["Count"] = 2.into())).await;
    host.register_job(job("sums", |job| job["Type"] = "batch".into())).await;
    host.wait_until("all allocations run", |state| {
        (running_count(state, "web") == 2 && running_count(state, "sums") == 1).then_some(())
    })
    .await;
    drain(&host, only_node.id, HOUR).await;
    host.wait_until("one allocation has stopped", |state| (live_allocations(state, "web").len() == 1).then_some(()))
        .await;
    assert_eq!(running_count(&host.server.state(), "sums"), 1, "a batch job may run until the deadline");
    drain(&host, only_node.id, 1).await;
    let node = wait_until_drained(&host, only_node.id).await;
    let event = node.events.last().unwrap();
    assert_eq!(event.message, "Node drain complete");
    assert_eq!(event.details.get("deadline_reached").map(String::as_str), Some("true"));
    for id in ["web", "sums"] {
        host.wait_until("the job has no live allocations and is blocked", |state| {
            let blocked = state
                .evaluations()
                .find(|evaluation| evaluation.job_id == id && evaluation.status == EvaluationStatus::Blocked)?;
            let metric = blocked.failed_tg_allocs.get("g")?;
            (live_allocations(state, id).is_empty() && metric.nodes_evaluated == 0).then_some(())
        })
        .await;
    }
    cancel_drain(&host, only_node.id, true).await;
    host.wait_until("all allocations run again", |state| {
        (running_count(state, "web") == 2 && running_count(state, "sums") == 1).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_deadline_is_noticed_soon_after_the_clock_is_corrected() {
    let host = TestServer::simulated().await;
    let only_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("sums", |job| job["Type"] = "batch".into())).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "sums") == 1).then_some(())).await;
    drain(&host, only_node.id, 30).await;
    host.set_clock_back_for(std::time::Duration::from_secs(40)).await;
    wait_until_drained(&host, only_node.id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_can_be_changed_and_cancelled() {
    let host = TestServer::start(|_| ()).await;
    let only_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("sums", |job| job["Type"] = "batch".into())).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "sums") == 1).then_some(())).await;
    drain(&host, only_node.id, HOUR).await;
    let original = host.server.state().node(only_node.id).unwrap().drain_strategy.clone().unwrap();
    drain(&host, only_node.id, 2 * HOUR).await;
    let state = host.server.state();
    let changed = state.node(only_node.id).unwrap().drain_strategy.clone().unwrap();
    assert_eq!((changed.started_at, changed.deadline), (original.started_at, Duration::from_secs(2 * HOUR)));
    assert!(changed.force_deadline > original.force_deadline);
    let rejection = nodes::set_eligibility(&host.server, &Caller::anonymous(), only_node.id, "eligible").await;
    assert!(rejection.is_err(), "a draining node cannot be made eligible");
    cancel_drain(&host, only_node.id, false).await;
    let state = host.server.state();
    let node = state.node(only_node.id).unwrap();
    assert_eq!((node.drain, node.scheduling_eligibility), (false, Eligibility::Ineligible));
    let last_drain = node.last_drain.as_ref().unwrap();
    assert_eq!((last_drain.status.as_str(), last_drain.meta.len()), ("canceled", 1));
    assert_eq!(drain_events(node), ["Node drain strategy set", "Node drain strategy updated", "Node drain disabled"]);
    cancel_drain(&host, only_node.id, true).await;
    let state = host.server.state();
    let node = state.node(only_node.id).unwrap();
    assert_eq!((node.scheduling_eligibility, drain_events(node).len()), (Eligibility::Eligible, 3));
    assert_eq!(running_count(&state, "sums"), 1);
}

#[tokio::test(start_paused = true)]
async fn the_drain_of_a_node_that_goes_down_completes() {
    let host = TestServer::simulated().await;
    let only_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("sums", |job| job["Type"] = "batch".into())).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "sums") == 1).then_some(())).await;
    drain(&host, only_node.id, 0).await;
    only_node.stop();
    let node = wait_until_drained(&host, only_node.id).await;
    assert_eq!(node.status, NodeStatus::Down);
    assert_eq!(node.last_drain.unwrap().status, "complete");
}
