//! A restarted server recovers pending, blocked and delayed evaluations.

use std::sync::atomic::Ordering;

use nomadd_model::{DeploymentStatus, Duration, EvaluationStatus, NodeStatus};
use nomadd_server::Caller;
use nomadd_state::Command;

use crate::harness::{AllocationBehaviour, FakeNode, TestServer, job, running_count};

#[tokio::test(flavor = "multi_thread")]
async fn pending_and_blocked_evaluations_are_processed_after_a_restart() {
    // No worker processes evaluations.
    let host = TestServer::start(|config| config.num_schedulers = 0).await;
    let pending = host.register_job(job("pending", |_| ())).await;
    let directory = host.stop().await;
    let host = TestServer::open(directory, |_| ()).await;
    let blocked = host
        .wait_until("the pending evaluation is complete and another is blocked", |state| {
            let evaluation = state.evaluation(pending.eval_id)?;
            (evaluation.status == EvaluationStatus::Complete).then_some(evaluation.blocked_eval)
        })
        .await;
    let directory = host.stop().await;
    let host = TestServer::open(directory, |_| ()).await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.wait_until("the job runs", |state| (running_count(state, "pending") == 1).then_some(())).await;
    host.wait_until("the blocked evaluation is complete", |state| {
        (state.evaluation(blocked)?.status == EvaluationStatus::Complete).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_unblocks_evaluations_for_a_node_that_joined_earlier() {
    let host = TestServer::start(|_| ()).await;
    host.register_job(job("waiting", |_| ())).await;
    host.wait_until("an evaluation is blocked", |state| {
        state.evaluations().find(|found| found.status == EvaluationStatus::Blocked).map(|_| ())
    })
    .await;
    let directory = host.stop().await;
    // The node joins while no worker processes evaluations.
    let host = TestServer::open(directory, |config| config.num_schedulers = 0).await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let id = node.id;
    host.wait_until("the node is ready", |state| (state.node(id)?.status == NodeStatus::Ready).then_some(())).await;
    let directory = host.stop().await;
    let host = TestServer::open(directory, |_| ()).await;
    host.wait_until("the job is placed", |state| state.allocations_by_job("default", "waiting").next().map(|_| ()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_newest_pending_evaluation_of_a_job_is_processed() {
    let host = TestServer::start(|config| config.num_schedulers = 0).await;
    let first = host.register_job(job("web", |_| ())).await;
    let second = host.register_job(job("web", |_| ())).await;
    let third = host.register_job(job("web", |_| ())).await;
    let directory = host.stop().await;
    let host = TestServer::open(directory, |_| ()).await;
    let status = |id| move |state: &nomadd_state::State| state.evaluation(id).map(|found| found.status);
    host.wait_until("all three evaluations are terminal", |state| {
        let terminal =
            [first.eval_id, second.eval_id, third.eval_id].map(|id| status(id)(state)?.is_terminal().then_some(()));
        terminal.into_iter().collect::<Option<Vec<_>>>().map(|_| ())
    })
    .await;
    let state = host.server.state();
    assert_eq!(status(first.eval_id)(&state), Some(EvaluationStatus::Complete));
    assert_eq!(status(second.eval_id)(&state), Some(EvaluationStatus::Canceled));
    assert_eq!(status(third.eval_id)(&state), Some(EvaluationStatus::Complete));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_in_progress_resumes_after_a_restart() {
    let version = |number: u64| {
        job("roll", |job| {
            job["TaskGroups"][0]["Count"] = 2.into();
            job["TaskGroups"][0]["Tasks"][0]["Env"] = serde_json::json!({ "VERSION": number.to_string() });
        })
    };
    let successful = |number: u64| {
        move |state: &nomadd_state::State| {
            let latest = state.latest_deployment("default", "roll")?;
            (latest.job_version == number && latest.status == DeploymentStatus::Successful).then_some(())
        }
    };
    let host = TestServer::start(|_| ()).await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(version(0)).await;
    host.wait_until("the first deployment succeeds", successful(0)).await;
    // The first allocation of the new version is never reported healthy.
    node.stop();
    host.register_job(version(1)).await;
    host.wait_until("the first new allocation is placed", |state| {
        let latest = state.latest_deployment("default", "roll")?;
        (latest.job_version == 1 && latest.task_groups["g"].placed_allocs > 0).then_some(())
    })
    .await;
    let directory = host.stop().await;
    let host = TestServer::open(directory, |_| ()).await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.wait_until("the second deployment succeeds", successful(1)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_marked_down_after_the_failover_ttl_following_a_restart() {
    let short_failover = |config: &mut nomadd_server::Config| {
        config.heartbeats.failover_ttl = Duration::from_millis(500);
    };
    let host = TestServer::start(short_failover).await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let id = node.id;
    let directory = host.stop().await;
    let host = TestServer::open(directory, short_failover).await;
    host.wait_until("the node is down", |state| (state.node(id)?.status == NodeStatus::Down).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_restores_jobs_and_blocked_evaluations() {
    let host = TestServer::start(|_| ()).await;
    let caller = Caller::anonymous();
    host.register_job(job("kept", |_| ())).await;
    host.wait_until("an evaluation is blocked", |state| {
        state.evaluations().find(|found| found.status == EvaluationStatus::Blocked).map(|_| ())
    })
    .await;
    let path = host.directory().join("snapshot");
    nomadd_server::operator::save_snapshot(&host.server, &caller, std::fs::File::create(&path).unwrap()).await.unwrap();
    // The evaluation broker and the set of blocked evaluations are rebuilt at the end of a restore.
    let wait_for_blocked_count = async |expected: usize| {
        let waiting = async {
            while host.server.queue_stats().blocked.total != expected {
                tokio::time::sleep(std::time::Duration::from_millis(5)).await;
            }
        };
        tokio::time::timeout(std::time::Duration::from_secs(60), waiting).await.unwrap();
    };
    wait_for_blocked_count(1).await;
    for is_awaited in [true, false] {
        let options = nomadd_server::jobs::StopOptions { purge: true, ..Default::default() };
        nomadd_server::jobs::deregister(&host.server, &caller, "default", "kept", options).await.unwrap();
        host.wait_until("the job is purged", |state| state.job("default", "kept").is_none().then_some(())).await;
        wait_for_blocked_count(0).await;
        let snapshot = std::fs::File::open(&path).unwrap();
        let restoring = nomadd_server::operator::restore_snapshot(&host.server, &caller, snapshot);
        if is_awaited {
            restoring.await.unwrap();
        } else {
            // The caller is cancelled at once.
            drop(tokio::time::timeout(std::time::Duration::ZERO, restoring).await);
        }
        host.wait_until("the job is restored", |state| state.job("default", "kept").map(|_| ())).await;
        wait_for_blocked_count(1).await;
    }
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "kept") == 1).then_some(())).await;
    let error = nomadd_server::operator::restore_snapshot(&host.server, &caller, &b"not a snapshot at all"[..])
        .await
        .unwrap_err();
    assert_eq!(error.status, 400, "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn restored_evaluations_are_queued_even_if_later_writes_fail() {
    let caller = Caller::anonymous();
    let old = TestServer::start(|_| ()).await;
    old.register_job(job("kept", |_| ())).await;
    old.wait_until("an evaluation is blocked", |state| {
        state.evaluations().find(|found| found.status == EvaluationStatus::Blocked).map(|_| ())
    })
    .await;
    let path = old.directory().join("snapshot");
    nomadd_server::operator::save_snapshot(&old.server, &caller, std::fs::File::create(&path).unwrap()).await.unwrap();
    // This server cannot decrypt the other's root key, and has to commit a new one.
    let host = TestServer::start(|_| ()).await;
    host.wait_until("a root key exists", |state| state.root_keys().next().map(|_| ())).await;
    host.faults.free_bytes.store(0, Ordering::SeqCst);
    // The result of the free space check is cached briefly.
    while host.server.raft().propose(Command::Noop).await.is_ok() {}
    let snapshot = std::fs::File::open(&path).unwrap();
    let error = nomadd_server::operator::restore_snapshot(&host.server, &caller, snapshot).await.unwrap_err();
    assert!(error.to_string().contains("no space to write"), "{error}");
    assert_eq!(host.server.queue_stats().blocked.total, 1);
}
