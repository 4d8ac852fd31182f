//! Nodes that fail, reconnect, send invalid requests, and are taken out of service.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nomadd_model::{
    AllocationId, ClientStatus, DesiredStatus, Duration, EvaluationStatus, JobStatus, Node, NodeEvent, NodeId,
    NodeNetworkResource, NodeStatus, Trigger,
};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Acknowledged, Connection, Dial, InProcess, Method, NodeAllocationUpdateRequest, NodeAllocationUpdateResponse,
    NodeEventsRequest, NodeHeartbeatRequest, NodeHeartbeatResponse, NodeRegisterRequest, NodeRegisterResponse,
    NodeSecret, NodeSilentRequest, Reachability, RpcError,
};
use nomadd_server::allocations::{self, StopOptions};
use nomadd_server::{Caller, RpcService};
use nomadd_state::{Command, NodeStatusSet, State};

use crate::harness::{Behaviour, FakeNode, Host, job, live, node, running, update};

/// In nanoseconds, as in job specifications.
const HOUR: i64 = 3_600_000_000_000;

#[tokio::test(start_paused = true)]
async fn a_silent_node_is_marked_down_and_its_allocations_are_replaced() {
    let host = Host::simulated().await;
    let first = FakeNode::start(&host, 1, Behaviour::Run).await;
    host.register(job("web", |job| job["TaskGroups"][0]["Count"] = 2.into())).await;
    host.until("both allocations run", |state| (running(state, "web") == 2).then_some(())).await;
    let second = FakeNode::start(&host, 2, Behaviour::Run).await;
    first.stop();
    host.until("the node is down", |state| (state.node(first.id)?.status == NodeStatus::Down).then_some(())).await;
    host.until("replacements run", |state| {
        let live = live(state, "web");
        (running(state, "web") == 2 && live.iter().all(|found| found.node_id == second.id)).then_some(())
    })
    .await;
    let state = host.server.state();
    let node = state.node(first.id).unwrap();
    assert!(node.events.iter().any(|event| event.message == "Node heartbeat missed"), "{:?}", node.events);
    assert!(first.heartbeat().await.heartbeat_ttl.0 > 0);
    host.until("the node is ready again", |state| (state.node(first.id)?.status == NodeStatus::Ready).then_some(())).await;
}

#[tokio::test(start_paused = true)]
async fn batch_work_completed_on_a_down_node_is_not_repeated() {
    complete_while_node_is(NodeStatus::Down).await;
}

#[tokio::test(start_paused = true)]
async fn batch_work_completed_on_a_disconnected_node_is_not_repeated() {
    complete_while_node_is(NodeStatus::Disconnected).await;
}

/// A batch job completes while its node, the only one, has this status.
async fn complete_while_node_is(status: NodeStatus) {
    let host = Host::simulated().await;
    let only = FakeNode::start(&host, 1, Behaviour::Run).await;
    if status == NodeStatus::Disconnected {
        let disconnect = serde_json::json!({ "LostAfter": HOUR });
        host.register(job("web", |job| job["TaskGroups"][0]["Disconnect"] = disconnect)).await;
        host.until("the other job runs", |state| (running(state, "web") == 1).then_some(())).await;
    }
    host.register(job("backup", |job| job["Type"] = "batch".into())).await;
    let id = host.until("the allocation runs", |state| (running(state, "backup") == 1).then(|| live(state, "backup")[0].id)).await;
    only.stop();
    host.until("the job waits for a node", |state| {
        let mut evaluations = state.evaluations_by_job("default", "backup");
        let is_blocked = evaluations.any(|found| found.status == EvaluationStatus::Blocked);
        (is_blocked && state.allocation(id)?.client_status == ClientStatus::Lost).then_some(())
    })
    .await;
    only.heartbeat().await;
    only.register(node(1)).await;
    assert_eq!(
        host.server.state().node(only.id).unwrap().status,
        status,
        "the node has not reported its batch allocation yet"
    );
    let reported = async {
        only.report(vec![update(id, ClientStatus::Complete, None)]).await;
        host.until("the node is ready and the job is dead", |state| {
            let is_over = state.job("default", "backup")?.status == JobStatus::Dead;
            (is_over && state.node(only.id)?.status == NodeStatus::Ready).then_some(())
        })
        .await;
    };
    tokio::select! {
        () = only.send_heartbeats() => (),
        () = reported => (),
    }
    assert_eq!(host.server.state().allocations_by_job("default", "backup").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_allocation_report_makes_a_node_ready_and_its_allocations_continue() {
    let host = Host::simulated().await;
    let first = FakeNode::start(&host, 1, Behaviour::Run).await;
    let disconnect = serde_json::json!({ "LostAfter": HOUR, "Reconcile": "keep_original" });
    host.register(job("web", |job| job["TaskGroups"][0]["Disconnect"] = disconnect)).await;
    let id = host.until("the allocation runs", |state| (running(state, "web") == 1).then(|| live(state, "web")[0].id)).await;
    let _second = FakeNode::start(&host, 2, Behaviour::Run).await;
    let report = async |number: u64| {
        let updates = vec![update(id, ClientStatus::Running, Some(true))];
        let request = NodeAllocationUpdateRequest { node_id: first.id, secret: first.secret, updates, number };
        let method = Method::NodeUpdateAllocations;
        let _: NodeAllocationUpdateResponse = call(&*host.connection, method, &request).await.unwrap();
    };
    report(7).await;
    first.stop();
    host.until("a replacement runs as well", |state| {
        (running(state, "web") == 1 && live(state, "web").len() == 2).then_some(())
    })
    .await;
    report(7).await;
    let status = host.server.state().node(first.id).unwrap().status;
    assert_eq!(status, NodeStatus::Disconnected, "a stale report does not make the node ready");
    report(8).await;
    assert_eq!(host.server.state().node(first.id).unwrap().status, NodeStatus::Ready);
    host.until("the reconnect is evaluated", |state| {
        let mut evaluations = state.evaluations_by_job("default", "web");
        let is_evaluated =
            evaluations.any(|found| found.triggered_by == Trigger::Reconnect && found.status.is_terminal());
        (is_evaluated && live(state, "web").len() == 1).then_some(())
    })
    .await;
    assert_eq!(live(&host.server.state(), "web")[0].id, id);
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_registration_cannot_be_committed_is_not_marked_down() {
    let host = Host::simulated().await;
    let only = FakeNode::start(&host, 1, Behaviour::Run).await;
    // From now on the node only re-registers with changes, as after an agent restart, and sends no heartbeats.
    only.stop();
    let mut node = node(1);
    node.attributes.insert("kernel.version".into(), "7".into());
    let request = NodeRegisterRequest { node, secret: only.secret };
    host.faults.free.store(0, Ordering::SeqCst);
    for _ in 0..6 {
        tokio::time::sleep(std::time::Duration::from_secs(10)).await;
        call::<_, NodeRegisterResponse>(&*host.connection, Method::NodeRegister, &request).await.unwrap_err();
    }
    host.faults.free.store(u64::MAX, Ordering::SeqCst);
    // By then the earlier failed attempt to mark the node down would have been retried.
    tokio::time::sleep(std::time::Duration::from_secs(15)).await;
    let state = host.server.state();
    let events = &state.node(only.id).unwrap().events;
    assert!(events.iter().all(|event| event.message != "Node heartbeat missed"), "{events:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_heartbeats_while_others_are_marked_down_stays_ready() {
    let host = Host::start(|_| ()).await;
    for number in 1..=4 {
        let request = NodeRegisterRequest { node: node(number), secret: NodeSecret([number; 16]) };
        let _: NodeRegisterResponse = call(&*host.connection, Method::NodeRegister, &request).await.unwrap();
    }
    let host = Host::open(host.stop().await, |config| {
        // All deadlines expire together, and a node that sends a heartbeat does not expire again.
        config.heartbeats.failover_ttl = Duration::from_millis(200);
        config.heartbeats.min_ttl = Duration::from_secs(3600);
    })
    .await;
    let is_down =
        |number: u8| move |state: &State| (state.node(node(number).id)?.status == NodeStatus::Down).then_some(());
    host.until("the first node is down", is_down(1)).await;
    let (node_id, secret) = (node(3).id, NodeSecret([3; 16]));
    let request = NodeHeartbeatRequest { node_id, secret, status: NodeStatus::Ready };
    let _: NodeHeartbeatResponse = call(&*host.connection, Method::NodeHeartbeat, &request).await.unwrap();
    // At most three nodes are marked down at once, so the third has been handled by then.
    host.until("the fourth node is down", is_down(4)).await;
    // On a slow machine the node was marked down before its heartbeat, and then it comes back.
    host.until("the third node is ready", |state| (state.node(node_id)?.status == NodeStatus::Ready).then_some(()))
        .await;
}

#[tokio::test(start_paused = true)]
async fn an_allocation_placed_during_a_node_purge_is_evaluated() {
    let host = Host::simulated().await;
    let only = FakeNode::start(&host, 1, Behaviour::Run).await;
    only.stop();
    let (place, id) = host.plan_placement("web", only.id).await;
    let caller = Caller::anonymous();
    // The plan is in flight, and not yet applied, when the node's allocations are last read.
    let purge = nomadd_server::nodes::purge(&host.server, &caller, only.id);
    let (placed, purged) = tokio::join!(host.server.raft().propose(place), purge);
    placed.unwrap();
    purged.unwrap();
    host.until("the allocation is lost", |state| (state.allocation(id)?.client_status == ClientStatus::Lost).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_evaluates_allocations_left_on_down_nodes() {
    let host = Host::start(|_| ()).await;
    let request = NodeRegisterRequest { node: node(1), secret: NodeSecret([1; 16]) };
    let _: NodeRegisterResponse = call(&*host.connection, Method::NodeRegister, &request).await.unwrap();
    let lost = node(1).id;
    let (place, id) = host.plan_placement("web", lost).await;
    host.server.raft().propose(place).await.unwrap();
    let status = NodeStatusSet { id: lost, status: NodeStatus::Down, ..NodeStatusSet::default() };
    host.server.raft().propose(Command::NodeStatus(status)).await.unwrap();
    let host = Host::open(host.stop().await, |_| ()).await;
    host.until("the allocation is lost", |state| (state.allocation(id)?.client_status == ClientStatus::Lost).then_some(())).await;
}

/// Accepts connections at every address.
#[derive(Debug)]
struct AlwaysReachable;

#[async_trait::async_trait]
impl Dial for AlwaysReachable {
    fn dial(&self, _: &str) -> Arc<dyn Connection> {
        unreachable!("there is only one server")
    }
    async fn probe(&self, _: &str) -> Reachability {
        Reachability::Answers
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_node_is_down_although_another_agent_answers_at_its_address() {
    let host = Host::start(|config| {
        config.dial = Some(Arc::new(AlwaysReachable));
        config.heartbeats.grace = Duration::from_millis(100);
        // Heartbeats must not expire during this test.
        config.heartbeats.min_ttl = Duration::from_secs(3600);
    })
    .await;
    for number in [1, 2] {
        let node = Node { http_addr: "10.0.0.1:4646".into(), ..node(number) };
        let request = NodeRegisterRequest { node, secret: NodeSecret([number; 16]) };
        let _: NodeRegisterResponse = call(&*host.connection, Method::NodeRegister, &request).await.unwrap();
    }
    let lost = node(1).id;
    let connection = InProcess::new(Arc::new(RpcService::new(host.server.clone())));
    let request = NodeSilentRequest { node_id: lost, ..NodeSilentRequest::default() };
    let _: Acknowledged = call(&connection, Method::NodeSilent, &request).await.unwrap();
    host.until("the node is down", |state| (state.node(lost)?.status == NodeStatus::Down).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_system_job_runs_on_a_node_that_comes_later() {
    let host = Host::start(|_| ()).await;
    let _first = FakeNode::start(&host, 1, Behaviour::Run).await;
    host.register(job("everywhere", |job| job["Type"] = "system".into())).await;
    host.until("one allocation runs", |state| (running(state, "everywhere") == 1).then_some(())).await;
    let _second = FakeNode::start(&host, 2, Behaviour::Run).await;
    host.until("two allocations run", |state| (running(state, "everywhere") == 2).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_system_job_runs_on_a_node_that_gets_what_it_lacked() {
    let host = Host::start(|_| ()).await;
    let fake = FakeNode::start(&host, 1, Behaviour::Run).await;
    let role = serde_json::json!([{ "LTarget": "${meta.unique.role}", "RTarget": "edge", "Operand": "=" }]);
    let network = serde_json::json!([{ "Mode": "cni/edge" }]);
    let jobs = [
        job("role", |job| (job["Type"], job["Constraints"]) = ("system".into(), role)),
        job("network", |job| (job["Type"], job["TaskGroups"][0]["Networks"]) = ("system".into(), network)),
    ];
    for job in jobs {
        let id = host.register(job).await.eval_id;
        let is_over = |state: &State| (state.evaluation(id)?.status == EvaluationStatus::Complete).then_some(());
        host.until("the evaluation completes without a placement", is_over).await;
    }
    let mut node = node(1);
    node.meta.insert("unique.role".into(), "edge".into());
    fake.register(node.clone()).await;
    host.until("the job with the meta constraint runs", |state| (running(state, "role") == 1).then_some(())).await;
    let network = NodeNetworkResource { mode: "cni/edge".into(), ..NodeNetworkResource::default() };
    node.node_resources.node_networks.push(network);
    fake.register(node).await;
    host.until("the job with the CNI network runs", |state| (running(state, "network") == 1).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_node_secret_and_an_unknown_node_get_distinct_errors() {
    let host = Host::start(|_| ()).await;
    let fake = FakeNode::start(&host, 1, Behaviour::Run).await;
    let mut request = NodeHeartbeatRequest { node_id: fake.id, secret: NodeSecret([9; 16]), status: NodeStatus::Ready };
    let response = call::<_, NodeHeartbeatResponse>(&*host.connection, Method::NodeHeartbeat, &request).await;
    assert!(matches!(response, Err(RpcError::Refused(_))), "{response:?}");
    request.node_id = node(7).id;
    let response: NodeHeartbeatResponse = call(&*host.connection, Method::NodeHeartbeat, &request).await.unwrap();
    assert!(response.unknown);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_update_only_its_own_allocations() {
    let host = Host::start(|_| ()).await;
    let _first = FakeNode::start(&host, 1, Behaviour::Run).await;
    host.register(job("web", |_| ())).await;
    let id = host.until("the allocation runs", |state| (running(state, "web") == 1).then(|| live(state, "web")[0].id)).await;
    let second = FakeNode::start(&host, 2, Behaviour::Run).await;
    second.report(vec![update(id, ClientStatus::Failed, None)]).await;
    assert_eq!(host.server.state().allocation(id).unwrap().client_status, ClientStatus::Running);
}

#[tokio::test(start_paused = true)]
async fn the_reconcile_setting_picks_the_survivor_after_a_reconnect() {
    let host = Host::simulated().await;
    let first = FakeNode::start(&host, 1, Behaviour::Run).await;
    // When the original started, in hours from now, and whether it survives.
    let jobs = [
        ("original", "keep_original", 1_i64, true),
        ("replacement", "keep_replacement", -1, false),
        ("older", "longest_running", -1, true),
        ("younger", "longest_running", 1, false),
    ];
    for (id, reconcile, ..) in jobs {
        let disconnect = serde_json::json!({ "LostAfter": HOUR, "Reconcile": reconcile });
        host.register(job(id, |job| job["TaskGroups"][0]["Disconnect"] = disconnect)).await;
    }
    let all = |state: &State, live_each: usize| {
        jobs.iter().all(|(id, ..)| running(state, id) == 1 && live(state, id).len() == live_each).then_some(())
    };
    host.until("all allocations run", |state| all(state, 1)).await;
    let originals = jobs.map(|(id, ..)| live(&host.server.state(), id)[0].id);
    let _second = FakeNode::start(&host, 2, Behaviour::Run).await;
    first.stop();
    host.until("replacements run", |state| all(state, 2)).await;
    let reconnect = async {
        host.until("the node is ready again", |state| (state.node(first.id)?.status == NodeStatus::Ready).then_some(())).await;
        let reported = jobs.iter().zip(originals).map(|((_, _, hours, _), original)| {
            let mut reported = update(original, ClientStatus::Running, Some(true));
            reported.task_states.values_mut().for_each(|task| task.started_at.0 += hours * HOUR);
            reported
        });
        first.report(reported.collect()).await;
        host.until("one allocation of each job remains", |state| all(state, 1)).await;
    };
    tokio::select! {
        () = first.send_heartbeats() => (),
        () = reconnect => (),
    }
    for ((id, _, _, stays), original) in jobs.into_iter().zip(originals) {
        assert_eq!(live(&host.server.state(), id)[0].id == original, stays, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_allocation_is_placed_again_and_an_ineligible_node_takes_none() {
    let host = Host::start(|_| ()).await;
    let first = FakeNode::start(&host, 1, Behaviour::Run).await;
    host.register(job("web", |_| ())).await;
    let old =
        host.until("the allocation runs", |state| live(state, "web").first().filter(|_| running(state, "web") == 1).cloned()).await;
    let second = FakeNode::start(&host, 2, Behaviour::Run).await;
    let caller = Caller::anonymous();
    nomadd_server::nodes::set_eligibility(&host.server, &caller, first.id, "ineligible").await.unwrap();
    let stopped = allocations::stop(&host.server, &caller, old.id, StopOptions::default()).await.unwrap();
    assert!(stopped.1.eval_id.is_some());
    let new = host
        .until("a replacement runs", |state| {
            live(state, "web").into_iter().find(|found| found.id != old.id && running(state, "web") == 1)
        })
        .await;
    assert_eq!((new.node_id, new.previous_allocation), (second.id, old.id));
    assert_eq!(host.server.state().allocation(old.id).unwrap().desired_status, DesiredStatus::Stop);
    let error = nomadd_server::nodes::set_eligibility(&host.server, &caller, first.id, "perhaps").await.unwrap_err();
    assert_eq!(error.status, 400);
    nomadd_server::nodes::purge(&host.server, &caller, first.id).await.unwrap();
    let error = nomadd_server::nodes::purge(&host.server, &caller, first.id).await.unwrap_err();
    assert_eq!((error.status, error.message.as_str()), (500, "node not found"));
}

#[tokio::test(start_paused = true)]
async fn garbage_collection_takes_nodes_that_are_down_and_empty_and_no_others() {
    let host = Host::simulated().await;
    let caller = Caller::anonymous();
    let (first, second) =
        (FakeNode::start(&host, 1, Behaviour::Run).await, FakeNode::start(&host, 2, Behaviour::Run).await);
    let pinned = |id: &str, node: u8| {
        job(id, |job| {
            job["Constraints"] = serde_json::json!([
                { "LTarget": "${node.unique.name}", "RTarget": format!("node{node}"), "Operand": "=" }
            ]);
        })
    };
    host.register(pinned("one", 1)).await;
    host.register(pinned("two", 2)).await;
    host.until("both allocations run", |state| (running(state, "one") + running(state, "two") == 2).then_some(())).await;
    first.stop();
    host.until("the node is down and its allocation is lost", |state| {
        let gone = state.node(first.id)?.status == NodeStatus::Down && live(state, "one").is_empty();
        gone.then_some(())
    })
    .await;
    nomadd_server::system::collect_garbage(&host.server, &caller).await.unwrap();
    let state = host.server.state();
    assert!(state.node(first.id).is_none() && state.node(second.id).is_some());
    assert_eq!(running(&state, "two"), 1);
    assert!(first.heartbeat().await.unknown, "a collected node must register again");
}

#[tokio::test(start_paused = true)]
async fn simultaneous_node_events_are_batched_and_none_is_lost() {
    let host = Host::simulated().await;
    let mut nodes = Vec::new();
    for number in 1..=20 {
        nodes.push(FakeNode::start(&host, number, Behaviour::Run).await);
    }
    let before = host.server.state().index();
    let report = |id: NodeId, secret: NodeSecret, number: usize| {
        let (server, connection) = (host.server.clone(), Arc::clone(&host.connection));
        tokio::spawn(async move {
            let event = NodeEvent { message: format!("event {number}"), ..NodeEvent::default() };
            let request = NodeEventsRequest { node_id: id, secret, events: vec![event] };
            let reported: Acknowledged = call(&*connection, Method::NodeEvents, &request).await.unwrap();
            let state = server.state();
            let is_reported_event = |event: &Arc<NodeEvent>| event.message == format!("event {number}");
            assert!(reported.index <= state.index() && state.node(id).unwrap().events.iter().any(is_reported_event));
        })
    };
    let reported: Vec<_> = (0..100)
        .map(|number| (&nodes[number % 20], number))
        .map(|(node, number)| report(node.id, node.secret, number))
        .collect();
    for one in reported {
        one.await.unwrap();
    }
    let entries = host.server.state().index() - before;
    assert!(entries < 100, "{entries} log entries for 100 events");
}

#[tokio::test(start_paused = true)]
async fn after_a_large_report_of_allocations_the_next_ones_are_written_together() {
    let host = Host::simulated().await;
    let node = FakeNode::start(&host, 1, Behaviour::Run).await;
    // Unknown allocations are skipped, but still count towards the batch size.
    let report = async |after: u64, count: usize| {
        tokio::time::sleep(std::time::Duration::from_millis(after)).await;
        let updates = vec![update(AllocationId([9; 16]), ClientStatus::Running, None); count];
        let request = NodeAllocationUpdateRequest { node_id: node.id, secret: node.secret, updates, number: 0 };
        let method = Method::NodeUpdateAllocations;
        let reported: NodeAllocationUpdateResponse = call(&*host.connection, method, &request).await.unwrap();
        reported.index
    };
    let (one, other) = tokio::join!(report(0, 1), report(10, 1));
    assert_ne!(one, other);
    report(0, 1000).await;
    let (one, other) = tokio::join!(report(0, 1), report(10, 1));
    assert_eq!(one, other);
}
