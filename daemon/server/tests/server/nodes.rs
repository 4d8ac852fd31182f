//! Nodes that fail, reconnect, send invalid requests, and are taken out of service. A `simulated` server runs in
//! virtual time.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use nomadd_model::{
    AllocationId, ClientStatus, DesiredStatus, Duration, EvaluationStatus, JobStatus, Node, NodeEvent, NodeId,
    NodeNetworkResource, NodeStatus, Trigger,
};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Acknowledged, Connection, Dial, InProcessConnection, Method, NodeAllocationUpdateRequest,
    NodeAllocationUpdateResponse, NodeEventsRequest, NodeHeartbeatRequest, NodeHeartbeatResponse, NodeRegisterRequest,
    NodeRegisterResponse, NodeSecret, NodeUnresponsiveRequest, Reachability, RpcError,
};
use nomadd_server::allocations::{self, StopOptions};
use nomadd_server::{Caller, RpcService};
use nomadd_state::{Command, NodeStatusSet, State};

use crate::harness::{
    AllocationBehaviour, FakeNode, TestServer, allocation_update, job, live_allocations, node, running_count,
};

/// In nanoseconds, as in job specifications.
const HOUR: i64 = 3_600_000_000_000;

#[tokio::test(start_paused = true)]
async fn an_unresponsive_node_is_marked_down_and_its_allocations_are_replaced() {
    let host = TestServer::simulated().await;
    let first = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("web", |job| job["TaskGroups"][0]["Count"] = 2.into())).await;
    host.wait_until("both allocations run", |state| (running_count(state, "web") == 2).then_some(())).await;
    let second = FakeNode::start(&host, 2, AllocationBehaviour::Run).await;
    first.stop();
    host.wait_until("the node is down", |state| (state.node(first.id)?.status == NodeStatus::Down).then_some(())).await;
    host.wait_until("replacements run", |state| {
        let live = live_allocations(state, "web");
        (running_count(state, "web") == 2 && live.iter().all(|found| found.node_id == second.id)).then_some(())
    })
    .await;
    let state = host.server.state();
    let node = state.node(first.id).unwrap();
    assert!(node.events.iter().any(|event| event.message == "Node heartbeat missed"), "{:?}", node.events);
    assert!(first.heartbeat().await.heartbeat_ttl.0 > 0);
    host.wait_until("the node is ready again", |state| {
        (state.node(first.id)?.status == NodeStatus::Ready).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn batch_work_completed_on_a_down_node_is_not_repeated() {
    assert_batch_work_is_not_repeated(NodeStatus::Down).await;
}

#[tokio::test(start_paused = true)]
async fn batch_work_completed_on_a_disconnected_node_is_not_repeated() {
    assert_batch_work_is_not_repeated(NodeStatus::Disconnected).await;
}

/// A batch job completes while its node, the only one, has this status.
async fn assert_batch_work_is_not_repeated(status: NodeStatus) {
    let host = TestServer::simulated().await;
    let only_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    if status == NodeStatus::Disconnected {
        let disconnect = serde_json::json!({ "LostAfter": HOUR });
        host.register_job(job("web", |job| job["TaskGroups"][0]["Disconnect"] = disconnect)).await;
        host.wait_until("the other job runs", |state| (running_count(state, "web") == 1).then_some(())).await;
    }
    host.register_job(job("backup", |job| job["Type"] = "batch".into())).await;
    let id = host
        .wait_until("the allocation runs", |state| {
            (running_count(state, "backup") == 1).then(|| live_allocations(state, "backup")[0].id)
        })
        .await;
    only_node.stop();
    host.wait_until("the job waits for a node", |state| {
        let mut evaluations = state.evaluations_by_job("default", "backup");
        let is_blocked = evaluations.any(|found| found.status == EvaluationStatus::Blocked);
        (is_blocked && state.allocation(id)?.client_status == ClientStatus::Lost).then_some(())
    })
    .await;
    only_node.heartbeat().await;
    only_node.register(node(1)).await;
    assert_eq!(
        host.server.state().node(only_node.id).unwrap().status,
        status,
        "the node has not reported its batch allocation yet"
    );
    let report_completion = async {
        only_node.report(vec![allocation_update(id, ClientStatus::Complete, None)]).await;
        host.wait_until("the node is ready and the job is dead", |state| {
            let is_finished = state.job("default", "backup")?.status == JobStatus::Dead;
            (is_finished && state.node(only_node.id)?.status == NodeStatus::Ready).then_some(())
        })
        .await;
    };
    tokio::select! {
        () = only_node.send_heartbeats() => (),
        () = report_completion => (),
    }
    assert_eq!(host.server.state().allocations_by_job("default", "backup").count(), 1);
}

#[tokio::test(start_paused = true)]
async fn an_allocation_report_makes_a_node_ready_and_its_allocations_continue() {
    let host = TestServer::simulated().await;
    let first = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let disconnect = serde_json::json!({ "LostAfter": HOUR, "Reconcile": "keep_original" });
    host.register_job(job("web", |job| job["TaskGroups"][0]["Disconnect"] = disconnect)).await;
    let id = host
        .wait_until("the allocation runs", |state| {
            (running_count(state, "web") == 1).then(|| live_allocations(state, "web")[0].id)
        })
        .await;
    let _second = FakeNode::start(&host, 2, AllocationBehaviour::Run).await;
    let report = async |sequence: u64| {
        let updates = vec![allocation_update(id, ClientStatus::Running, Some(true))];
        let request = NodeAllocationUpdateRequest { node_id: first.id, secret: first.secret, updates, sequence };
        let method = Method::NodeUpdateAllocations;
        let _: NodeAllocationUpdateResponse = call(&*host.connection, method, &request).await.unwrap();
    };
    report(7).await;
    first.stop();
    host.wait_until("a replacement runs as well", |state| {
        (running_count(state, "web") == 1 && live_allocations(state, "web").len() == 2).then_some(())
    })
    .await;
    report(7).await;
    let status = host.server.state().node(first.id).unwrap().status;
    assert_eq!(status, NodeStatus::Disconnected, "a stale report does not make the node ready");
    report(8).await;
    assert_eq!(host.server.state().node(first.id).unwrap().status, NodeStatus::Ready);
    host.wait_until("the reconnect is evaluated", |state| {
        let mut evaluations = state.evaluations_by_job("default", "web");
        let is_evaluated =
            evaluations.any(|found| found.triggered_by == Trigger::Reconnect && found.status.is_terminal());
        (is_evaluated && live_allocations(state, "web").len() == 1).then_some(())
    })
    .await;
    assert_eq!(live_allocations(&host.server.state(), "web")[0].id, id);
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_registration_cannot_be_committed_is_not_marked_down() {
    let host = TestServer::simulated().await;
    let only_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    // From now on the node only re-registers with changes, as after an agent restart, and sends no heartbeats.
    only_node.stop();
    let mut node = node(1);
    node.attributes.insert("kernel.version".into(), "7".into());
    let request = NodeRegisterRequest { node, secret: only_node.secret };
    host.faults.free_bytes.store(0, Ordering::SeqCst);
    for _ in 0..6 {
        tokio::time::sleep(std::time::Duration::from_secs(10)).await;
        call::<_, NodeRegisterResponse>(&*host.connection, Method::NodeRegister, &request).await.unwrap_err();
    }
    host.faults.free_bytes.store(u64::MAX, Ordering::SeqCst);
    // By then the earlier failed attempt to mark the node down would have been retried.
    tokio::time::sleep(std::time::Duration::from_secs(15)).await;
    let state = host.server.state();
    let events = &state.node(only_node.id).unwrap().events;
    assert!(events.iter().all(|event| event.message != "Node heartbeat missed"), "{events:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_heartbeats_while_others_are_marked_down_stays_ready() {
    let host = TestServer::start(|_| ()).await;
    for number in 1..=4 {
        let request = NodeRegisterRequest { node: node(number), secret: NodeSecret([number; 16]) };
        let _: NodeRegisterResponse = call(&*host.connection, Method::NodeRegister, &request).await.unwrap();
    }
    let host = TestServer::open(host.stop().await, |config| {
        // All deadlines expire together, and a node that sends a heartbeat does not expire again.
        config.heartbeats.failover_ttl = Duration::from_millis(200);
        config.heartbeats.min_ttl = Duration::from_secs(3600);
    })
    .await;
    let is_down =
        |number: u8| move |state: &State| (state.node(node(number).id)?.status == NodeStatus::Down).then_some(());
    host.wait_until("the first node is down", is_down(1)).await;
    let (node_id, secret) = (node(3).id, NodeSecret([3; 16]));
    let request = NodeHeartbeatRequest { node_id, secret, status: NodeStatus::Ready };
    let _: NodeHeartbeatResponse = call(&*host.connection, Method::NodeHeartbeat, &request).await.unwrap();
    // At most three nodes are marked down at once, so the third has been handled by then.
    host.wait_until("the fourth node is down", is_down(4)).await;
    // On a slow machine the node was marked down before its heartbeat, and then it comes back.
    host.wait_until("the third node is ready", |state| {
        (state.node(node_id)?.status == NodeStatus::Ready).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn an_allocation_placed_during_a_node_purge_is_evaluated() {
    let host = TestServer::simulated().await;
    let only_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    only_node.stop();
    let (placement, id) = host.plan_placement("web", only_node.id).await;
    let caller = Caller::anonymous();
    // The plan is in flight, and not yet applied, when the node's allocations are last read.
    let purge = nomadd_server::nodes::purge(&host.server, &caller, only_node.id);
    let (placed, purged) = tokio::join!(host.server.raft().propose(placement), purge);
    placed.unwrap();
    purged.unwrap();
    host.wait_until("the allocation is lost", |state| {
        (state.allocation(id)?.client_status == ClientStatus::Lost).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_evaluates_allocations_left_on_down_nodes() {
    let host = TestServer::start(|_| ()).await;
    let request = NodeRegisterRequest { node: node(1), secret: NodeSecret([1; 16]) };
    let _: NodeRegisterResponse = call(&*host.connection, Method::NodeRegister, &request).await.unwrap();
    let lost_node = node(1).id;
    let (placement, id) = host.plan_placement("web", lost_node).await;
    host.server.raft().propose(placement).await.unwrap();
    let status = NodeStatusSet { id: lost_node, status: NodeStatus::Down, ..NodeStatusSet::default() };
    host.server.raft().propose(Command::NodeStatus(status)).await.unwrap();
    let host = TestServer::open(host.stop().await, |_| ()).await;
    host.wait_until("the allocation is lost", |state| {
        (state.allocation(id)?.client_status == ClientStatus::Lost).then_some(())
    })
    .await;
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
        Reachability::Responsive
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_node_is_marked_down_although_another_agent_responds_at_its_address() {
    let host = TestServer::start(|config| {
        config.dialer = Some(Arc::new(AlwaysReachable));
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
    let lost_node = node(1).id;
    let connection = InProcessConnection::new(Arc::new(RpcService::new(host.server.clone())));
    let request = NodeUnresponsiveRequest { node_id: lost_node, ..NodeUnresponsiveRequest::default() };
    let _: Acknowledged = call(&connection, Method::NodeUnresponsive, &request).await.unwrap();
    host.wait_until("the node is down", |state| (state.node(lost_node)?.status == NodeStatus::Down).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_system_job_runs_on_a_node_that_joins_later() {
    let host = TestServer::start(|_| ()).await;
    let _first = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("everywhere", |job| job["Type"] = "system".into())).await;
    host.wait_until("one allocation runs", |state| (running_count(state, "everywhere") == 1).then_some(())).await;
    let _second = FakeNode::start(&host, 2, AllocationBehaviour::Run).await;
    host.wait_until("two allocations run", |state| (running_count(state, "everywhere") == 2).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_system_job_runs_on_a_node_that_becomes_feasible() {
    let host = TestServer::start(|_| ()).await;
    let fake_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let role = serde_json::json!([{ "LTarget": "${meta.unique.role}", "RTarget": "edge", "Operand": "=" }]);
    let network = serde_json::json!([{ "Mode": "cni/edge" }]);
    let jobs = [
        job("role", |job| (job["Type"], job["Constraints"]) = ("system".into(), role)),
        job("network", |job| (job["Type"], job["TaskGroups"][0]["Networks"]) = ("system".into(), network)),
    ];
    for job in jobs {
        let id = host.register_job(job).await.eval_id;
        let is_finished = |state: &State| (state.evaluation(id)?.status == EvaluationStatus::Complete).then_some(());
        host.wait_until("the evaluation completes without a placement", is_finished).await;
    }
    let mut node = node(1);
    node.meta.insert("unique.role".into(), "edge".into());
    fake_node.register(node.clone()).await;
    host.wait_until("the job with the meta constraint runs", |state| (running_count(state, "role") == 1).then_some(()))
        .await;
    let network = NodeNetworkResource { mode: "cni/edge".into(), ..NodeNetworkResource::default() };
    node.node_resources.node_networks.push(network);
    fake_node.register(node).await;
    host.wait_until("the job with the CNI network runs", |state| (running_count(state, "network") == 1).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_node_secret_and_an_unknown_node_get_distinct_errors() {
    let host = TestServer::start(|_| ()).await;
    let fake_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let mut request =
        NodeHeartbeatRequest { node_id: fake_node.id, secret: NodeSecret([9; 16]), status: NodeStatus::Ready };
    let response = call::<_, NodeHeartbeatResponse>(&*host.connection, Method::NodeHeartbeat, &request).await;
    assert!(matches!(response, Err(RpcError::Refused(_))), "{response:?}");
    request.node_id = node(7).id;
    let response: NodeHeartbeatResponse = call(&*host.connection, Method::NodeHeartbeat, &request).await.unwrap();
    assert!(response.node_unknown);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_can_update_only_its_own_allocations() {
    let host = TestServer::start(|_| ()).await;
    let _first = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("web", |_| ())).await;
    let id = host
        .wait_until("the allocation runs", |state| {
            (running_count(state, "web") == 1).then(|| live_allocations(state, "web")[0].id)
        })
        .await;
    let second = FakeNode::start(&host, 2, AllocationBehaviour::Run).await;
    second.report(vec![allocation_update(id, ClientStatus::Failed, None)]).await;
    assert_eq!(host.server.state().allocation(id).unwrap().client_status, ClientStatus::Running);
}

#[tokio::test(start_paused = true)]
async fn the_reconcile_setting_picks_the_survivor_after_a_reconnect() {
    let host = TestServer::simulated().await;
    let first = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    // When the original started, in hours from now, and whether it survives.
    let jobs = [
        ("original", "keep_original", 1_i64, true),
        ("replacement", "keep_replacement", -1, false),
        ("older", "longest_running", -1, true),
        ("younger", "longest_running", 1, false),
    ];
    for (id, reconcile, ..) in jobs {
        let disconnect = serde_json::json!({ "LostAfter": HOUR, "Reconcile": reconcile });
        host.register_job(job(id, |job| job["TaskGroups"][0]["Disconnect"] = disconnect)).await;
    }
    let all_jobs_have = |state: &State, live_per_job: usize| {
        jobs.iter()
            .all(|(id, ..)| running_count(state, id) == 1 && live_allocations(state, id).len() == live_per_job)
            .then_some(())
    };
    host.wait_until("all allocations run", |state| all_jobs_have(state, 1)).await;
    let originals = jobs.map(|(id, ..)| live_allocations(&host.server.state(), id)[0].id);
    let _second = FakeNode::start(&host, 2, AllocationBehaviour::Run).await;
    first.stop();
    host.wait_until("replacements run", |state| all_jobs_have(state, 2)).await;
    let reconnect = async {
        host.wait_until("the node is ready again", |state| {
            (state.node(first.id)?.status == NodeStatus::Ready).then_some(())
        })
        .await;
        let updates = jobs.iter().zip(originals).map(|((_, _, hours, _), original)| {
            let mut update = allocation_update(original, ClientStatus::Running, Some(true));
            update.task_states.values_mut().for_each(|task| task.started_at.0 += hours * HOUR);
            update
        });
        first.report(updates.collect()).await;
        host.wait_until("one allocation of each job remains", |state| all_jobs_have(state, 1)).await;
    };
    tokio::select! {
        () = first.send_heartbeats() => (),
        () = reconnect => (),
    }
    for ((id, _, _, survives), original) in jobs.into_iter().zip(originals) {
        assert_eq!(live_allocations(&host.server.state(), id)[0].id == original, survives, "{id}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopped_allocation_is_replaced_on_an_eligible_node() {
    let host = TestServer::start(|_| ()).await;
    let first = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("web", |_| ())).await;
    let old = host
        .wait_until("the allocation runs", |state| {
            live_allocations(state, "web").first().filter(|_| running_count(state, "web") == 1).cloned()
        })
        .await;
    let second = FakeNode::start(&host, 2, AllocationBehaviour::Run).await;
    let caller = Caller::anonymous();
    nomadd_server::nodes::set_eligibility(&host.server, &caller, first.id, "ineligible").await.unwrap();
    let stopped = allocations::stop(&host.server, &caller, old.id, StopOptions::default()).await.unwrap();
    assert!(stopped.1.eval_id.is_some());
    let new = host
        .wait_until("a replacement runs", |state| {
            live_allocations(state, "web")
                .into_iter()
                .find(|found| found.id != old.id && running_count(state, "web") == 1)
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
async fn garbage_collection_removes_only_down_nodes_without_allocations() {
    let host = TestServer::simulated().await;
    let caller = Caller::anonymous();
    let (first, second) = (
        FakeNode::start(&host, 1, AllocationBehaviour::Run).await,
        FakeNode::start(&host, 2, AllocationBehaviour::Run).await,
    );
    let job_on_node = |id: &str, node: u8| {
        job(id, |job| {
            job["Constraints"] = serde_json::json!([
                { "LTarget": "${node.unique.name}", "RTarget": format!("node{node}"), "Operand": "=" }
            ]);
        })
    };
    host.register_job(job_on_node("one", 1)).await;
    host.register_job(job_on_node("two", 2)).await;
    host.wait_until("both allocations run", |state| {
        (running_count(state, "one") + running_count(state, "two") == 2).then_some(())
    })
    .await;
    first.stop();
    host.wait_until("the node is down and its allocation is lost", |state| {
        let is_lost = state.node(first.id)?.status == NodeStatus::Down && live_allocations(state, "one").is_empty();
        is_lost.then_some(())
    })
    .await;
    nomadd_server::system::collect_garbage(&host.server, &caller).await.unwrap();
    let state = host.server.state();
    assert!(state.node(first.id).is_none() && state.node(second.id).is_some());
    assert_eq!(running_count(&state, "two"), 1);
    assert!(first.heartbeat().await.node_unknown, "a collected node must register again");
}

#[tokio::test(start_paused = true)]
async fn simultaneous_node_events_are_batched_and_none_is_lost() {
    let host = TestServer::simulated().await;
    let mut nodes = Vec::new();
    for number in 1..=20 {
        nodes.push(FakeNode::start(&host, number, AllocationBehaviour::Run).await);
    }
    let before = host.server.state().index();
    let report = |id: NodeId, secret: NodeSecret, number: usize| {
        let (server, connection) = (host.server.clone(), Arc::clone(&host.connection));
        tokio::spawn(async move {
            let event = NodeEvent { message: format!("event {number}"), ..NodeEvent::default() };
            let request = NodeEventsRequest { node_id: id, secret, events: vec![event] };
            let response: Acknowledged = call(&*connection, Method::NodeEvents, &request).await.unwrap();
            let state = server.state();
            let is_reported_event = |event: &Arc<NodeEvent>| event.message == format!("event {number}");
            assert!(response.index <= state.index() && state.node(id).unwrap().events.iter().any(is_reported_event));
        })
    };
    let tasks: Vec<_> = (0..100)
        .map(|number| (&nodes[number % 20], number))
        .map(|(node, number)| report(node.id, node.secret, number))
        .collect();
    for task in tasks {
        task.await.unwrap();
    }
    let entries = host.server.state().index() - before;
    assert!(entries < 100, "{entries} log entries for 100 events");
}

#[tokio::test(start_paused = true)]
async fn allocation_updates_are_batched_after_a_large_report() {
    let host = TestServer::simulated().await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    // Unknown allocations are skipped, but still count towards the batch size.
    let report = async |delay_ms: u64, count: usize| {
        tokio::time::sleep(std::time::Duration::from_millis(delay_ms)).await;
        let updates = vec![allocation_update(AllocationId([9; 16]), ClientStatus::Running, None); count];
        let request = NodeAllocationUpdateRequest { node_id: node.id, secret: node.secret, updates, sequence: 0 };
        let method = Method::NodeUpdateAllocations;
        let response: NodeAllocationUpdateResponse = call(&*host.connection, method, &request).await.unwrap();
        response.index
    };
    let (first_index, second_index) = tokio::join!(report(0, 1), report(10, 1));
    assert_ne!(first_index, second_index);
    report(0, 1000).await;
    let (first_index, second_index) = tokio::join!(report(0, 1), report(10, 1));
    assert_eq!(first_index, second_index);
}
