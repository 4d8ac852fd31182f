//! Garbage collection removes terminal objects and keeps the others.

use nomadd_model::{ClientStatus, DeploymentStatus, JobStatus};
use nomadd_server::jobs::{self, StopOptions};
use nomadd_server::{Caller, evaluations, operator, system};

use crate::harness::{AllocationBehaviour, FakeNode, TestServer, job, running_count};

#[tokio::test(flavor = "multi_thread")]
async fn garbage_collection_removes_stopped_jobs_with_their_objects_and_keeps_others() {
    let host = TestServer::start(|_| ()).await;
    let caller = Caller::anonymous();
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("dead", |_| ())).await;
    host.register_job(job("live", |_| ())).await;
    host.register_job(job("idle", |job| job["TaskGroups"][0]["Count"] = 0.into())).await;
    host.wait_until("both jobs are deployed", |state| {
        let deployed =
            |id| (state.latest_deployment("default", id)?.status == DeploymentStatus::Successful).then_some(());
        deployed("dead").and(deployed("live"))
    })
    .await;
    jobs::deregister(&host.server, &caller, "default", "dead", StopOptions::default()).await.unwrap();
    host.wait_until("the job is dead and all evaluations are terminal", |state| {
        let is_settled = state.evaluations().all(|found| found.status.is_terminal())
            && state.allocations_by_job("default", "dead").all(|found| found.client_status.is_terminal());
        (is_settled && state.job("default", "dead")?.status == JobStatus::Dead).then_some(())
    })
    .await;
    system::collect_garbage(&host.server, &caller).await.unwrap();
    let state = host.server.state();
    assert!(state.job("default", "dead").is_none());
    assert_eq!(state.allocations_by_job("default", "dead").count(), 0);
    assert_eq!(state.evaluations_by_job("default", "dead").count(), 0);
    assert_eq!(state.deployments_by_job("default", "dead").count(), 0);
    assert!(state.job("default", "live").is_some());
    assert!(state.job("default", "idle").is_some(), "a job with count 0 is not stopped");
    assert_eq!(running_count(&state, "live"), 1);
    assert!(state.node_count() == 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn sysbatch_results_survive_garbage_collection() {
    let host = TestServer::start(|_| ()).await;
    let caller = Caller::anonymous();
    let _completing_node = FakeNode::start(&host, 1, AllocationBehaviour::Complete).await;
    let _running_node = FakeNode::start(&host, 2, AllocationBehaviour::Run).await;
    let registered = host.register_job(job("wipe", |job| job["Type"] = "sysbatch".into())).await;
    let find_with_status = |state: &nomadd_state::State, client_status| {
        state
            .allocations_by_job("default", "wipe")
            .find(|found| found.client_status == client_status)
            .map(|found| found.id)
    };
    host.wait_until("one allocation is complete and one runs", |state| {
        state.evaluation(registered.eval_id)?.status.is_terminal().then_some(())?;
        find_with_status(state, ClientStatus::Running).and(find_with_status(state, ClientStatus::Complete))
    })
    .await;
    system::collect_garbage(&host.server, &caller).await.unwrap();
    let (_, reevaluation) =
        jobs::evaluate(&host.server, &caller, "default", "wipe", nomadd_model::EvalOptions::default()).await.unwrap();
    host.wait_until("the evaluation is processed", |state| {
        state.evaluation(reevaluation.eval_id)?.status.is_terminal().then_some(())
    })
    .await;
    let state = host.server.state();
    assert!(find_with_status(&state, ClientStatus::Complete).is_some());
    assert_eq!(state.allocations_by_job("default", "wipe").count(), 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn evaluations_are_deleted_only_while_the_broker_is_paused() {
    let host = TestServer::start(|_| ()).await;
    let caller = Caller::anonymous();
    let registered = host.register_job(job("web", |_| ())).await;
    host.wait_until("the evaluation is terminal", |state| {
        state.evaluation(registered.eval_id)?.status.is_terminal().then_some(())
    })
    .await;
    let error = evaluations::delete(&host.server, &caller, &[registered.eval_id]).await.unwrap_err();
    assert_eq!(error.message, "eval broker is enabled; eval broker must be paused to delete evals");
    let mut config = host.server.state().scheduler_configuration().clone();
    config.pause_eval_broker = true;
    let (_, was_set) =
        operator::set_scheduler_configuration(&host.server, &caller, config.clone(), Some(1)).await.unwrap();
    assert!(!was_set, "the check-and-set index is stale");
    let index = config.modify_index;
    let (_, was_set) =
        operator::set_scheduler_configuration(&host.server, &caller, config.clone(), Some(index)).await.unwrap();
    assert!(was_set);
    evaluations::delete(&host.server, &caller, &[registered.eval_id]).await.unwrap();
    assert!(host.server.state().evaluation(registered.eval_id).is_none());
    let pending = host.register_job(job("waits", |_| ())).await;
    assert_eq!(host.server.queue_stats().broker.in_flight, 0);
    config.pause_eval_broker = false;
    operator::set_scheduler_configuration(&host.server, &caller, config, None).await.unwrap();
    host.wait_until("the evaluation is processed", |state| {
        state.evaluation(pending.eval_id)?.status.is_terminal().then_some(())
    })
    .await;
}
