//! The life cycle of a job: register, place, run, deploy, update and stop.

use std::sync::Arc;

use nomadd_model::{
    ClientStatus, DeploymentStatus, Duration, EvaluationStatus, JobPlanRequest, JobRegisterRequest, JobRevertRequest,
    JobStatus, JobSubmission, JobValidateRequest, Namespace, NamespaceCapabilities, NodeNetworkAddress,
    NodeNetworkResource, ScalingRequest, spec,
};
use nomadd_rpc::connection::call;
use nomadd_rpc::{
    Acknowledged, EvaluationAckRequest, EvaluationDequeueRequest, EvaluationDequeueResponse, EvaluationsWriteRequest,
    InProcessConnection, Method, RpcError,
};
use nomadd_server::jobs::{self, StopOptions};
use nomadd_server::{Caller, EndpointError, RpcService, namespaces, operator};

use crate::harness::{AllocationBehaviour, FakeNode, TestServer, job, live_allocations, node, running_count};

fn caller() -> Caller {
    Caller::anonymous()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_placed_runs_is_deployed_and_stops() {
    let host = TestServer::start(|_| ()).await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let response = host.register_job(job("web", |job| job["TaskGroups"][0]["Count"] = 3.into())).await;
    assert!(response.eval_id.is_some() && response.job_modify_index > 0);
    host.wait_until("three allocations run", |state| (running_count(state, "web") == 3).then_some(())).await;
    let deployment = host
        .wait_until("a successful deployment", |state| {
            let latest = state.latest_deployment("default", "web")?;
            (latest.status == DeploymentStatus::Successful).then(|| latest.clone())
        })
        .await;
    assert_eq!(deployment.task_groups["g"].healthy_allocs, 3);
    // The evaluation completes after its allocations may already be running.
    host.wait_until("the evaluation is complete", |state| {
        (state.evaluation(response.eval_id)?.status == EvaluationStatus::Complete).then_some(())
    })
    .await;
    assert!(host.server.state().job("default", "web").unwrap().stable);
    jobs::deregister(&host.server, &caller(), "default", "web", StopOptions::default()).await.unwrap();
    host.wait_until("all allocations complete", |state| {
        let mut allocations = state.allocations_by_job("default", "web");
        allocations.all(|found| found.client_status == ClientStatus::Complete).then_some(())
    })
    .await;
    host.wait_until("a dead job", |state| (state.job("default", "web")?.status == JobStatus::Dead).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_whose_plan_exceeds_one_raft_entry_is_placed() {
    const COUNT: usize = 700;
    let host = TestServer::start(|_| ()).await;
    let fake_node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let mut large_node = node(1);
    large_node.node_resources.cpu.cpu_shares = 1_000_000;
    large_node.node_resources.memory.memory_mb = 1_000_000;
    large_node.node_resources.disk.disk_mb = 1_000_000;
    let address = NodeNetworkAddress { address: "10.0.0.1".into(), alias: "default".into(), ..Default::default() };
    large_node.node_resources.node_networks =
        vec![NodeNetworkResource { addresses: vec![address], ..NodeNetworkResource::default() }];
    fake_node.register(large_node).await;
    // A port keeps allocations from sharing their resources. With a hundred long names, each stored twice, that is 50
    // KB each.
    let wide = job("wide", |job| {
        let group = &mut job["TaskGroups"][0];
        group["Count"] = COUNT.into();
        group["Networks"] = serde_json::json!([{ "DynamicPorts": [{ "Label": "http" }] }]);
        let task = |number: u32| {
            let resources = serde_json::json!({ "CPU": 1, "MemoryMB": 10 });
            serde_json::json!({ "Name": format!("{number:0>250}"), "Driver": "mock_driver", "Resources": resources })
        };
        group["Tasks"] = (0..100).map(task).collect();
    });
    host.register_job(wide).await;
    host.wait_until("all allocations are placed", |state| {
        (live_allocations(state, "wide").len() == COUNT).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_purged_job_is_reevaluated_when_its_evaluation_fails() {
    let host = TestServer::start(|config| {
        config.num_schedulers = 0;
        config.broker.delivery_limit = 1;
    })
    .await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let (placement, _) = host.plan_placement("web", node.id).await;
    host.server.raft().propose(placement).await.unwrap();
    let purge = StopOptions { purge: true, ..StopOptions::default() };
    let id = jobs::deregister(&host.server, &caller(), "default", "web", purge).await.unwrap().1.eval_id;
    let leader = InProcessConnection::new(Arc::new(RpcService::new(host.server.clone())));
    let delivery = dequeue(&leader).await;
    let nack_request = EvaluationAckRequest { id, token: delivery.token };
    let _: Acknowledged = call(&leader, Method::EvaluationNack, &nack_request).await.unwrap();
    let failed = host
        .wait_until("the status is failed", |state| {
            state.evaluation(id).filter(|found| found.status == EvaluationStatus::Failed).cloned()
        })
        .await;
    assert!(failed.next_eval.is_some(), "only a follow-up would stop the remaining allocations");
}

/// Dequeues the next evaluation from the broker, as a delivery with its own token. The leader limits each wait to a few
/// seconds.
async fn dequeue(leader: &InProcessConnection) -> EvaluationDequeueResponse {
    let request = EvaluationDequeueRequest { wait: Duration::from_secs(60), worker: 7, schedulers: Vec::new() };
    loop {
        let delivery: EvaluationDequeueResponse = call(leader, Method::EvaluationDequeue, &request).await.unwrap();
        if delivery.evaluation.is_some() {
            return delivery;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_result_of_a_stale_delivery_is_not_written() {
    let host = TestServer::start(|config| config.num_schedulers = 0).await;
    let id = host.register_job(job("web", |_| ())).await.eval_id;
    let leader = InProcessConnection::new(Arc::new(RpcService::new(host.server.clone())));
    let delivery = dequeue(&leader).await;
    assert!(delivery.now.0 > 0, "the delivery carries the leader's time");
    let token = delivery.token;
    let _: Acknowledged = call(&leader, Method::EvaluationNack, &EvaluationAckRequest { id, token }).await.unwrap();
    let mut evaluation = delivery.evaluation.unwrap();
    evaluation.status = EvaluationStatus::Complete;
    let write = |token| EvaluationsWriteRequest { evaluations: vec![evaluation.clone()], id, token };
    let stale_write: Result<Acknowledged, RpcError> = call(&leader, Method::EvaluationsWrite, &write(token)).await;
    assert!(stale_write.is_err());
    let status = || host.server.state().evaluation(id).unwrap().status;
    assert_eq!(status(), EvaluationStatus::Pending);
    // A write without a delivery token is accepted.
    let _: Acknowledged = call(&leader, Method::EvaluationsWrite, &write(0)).await.unwrap();
    assert_eq!(status(), EvaluationStatus::Complete);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_oversized_submission_is_not_stored() {
    let host = TestServer::start(|config| config.job_max_source_size = 100).await;
    let submit = async |id: &str, length: usize| {
        let (source, variables) = ("job {}".to_owned(), "v".repeat(length));
        let submission = JobSubmission { source, variables, ..JobSubmission::default() };
        let (job, submission) = (Some(job(id, |_| ())), Some(submission));
        let request = JobRegisterRequest { job, submission, ..JobRegisterRequest::default() };
        jobs::register(&host.server, &caller(), request).await.unwrap().1.warnings
    };
    assert!(!submit("small", 50).await.contains("job source"));
    assert!(submit("large", 100).await.contains("job source size of 106 B exceeds maximum of 100 B"));
    let state = host.server.state();
    assert!(state.job_submission("default", "small", 0).is_some());
    assert!(state.job_submission("default", "large", 0).is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_job_is_blocked_until_a_node_registers() {
    let host = TestServer::start(|_| ()).await;
    host.register_job(job("early", |_| ())).await;
    let blocked = host
        .wait_until("a blocked evaluation", |state| {
            state.evaluations().find(|found| found.status == EvaluationStatus::Blocked).cloned()
        })
        .await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "early") == 1).then_some(())).await;
    host.wait_until("the blocked evaluation is complete", |state| {
        (state.evaluation(blocked.id)?.status == EvaluationStatus::Complete).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_blocked_job_is_placed_when_preemption_is_enabled() {
    let host = TestServer::start(|_| ()).await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    // The node has capacity for one allocation.
    let large_job = |id: &str, priority: i64| {
        job(id, |job| {
            job["Priority"] = priority.into();
            job["TaskGroups"][0]["Tasks"][0]["Resources"]["MemoryMB"] = 6000.into();
        })
    };
    host.register_job(large_job("low", 20)).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "low") == 1).then_some(())).await;
    let eval_id = host.register_job(large_job("high", 80)).await.eval_id;
    host.wait_until("the high-priority job is blocked", |state| {
        state.evaluation(eval_id)?.blocked_eval.is_some().then_some(())
    })
    .await;
    let mut config = host.server.state().scheduler_configuration().clone();
    config.preemption_config.service_scheduler_enabled = true;
    operator::set_scheduler_configuration(&host.server, &caller(), config, None).await.unwrap();
    host.wait_until("the high-priority job runs", |state| (running_count(state, "high") == 1).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_batch_allocation_is_rescheduled_and_a_complete_one_is_not() {
    let host = TestServer::start(|_| ()).await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Complete).await;
    let batch = |id: &str| {
        job(id, |job| {
            job["Type"] = "batch".into();
            job["TaskGroups"][0]["ReschedulePolicy"] = serde_json::json!({
                "Attempts": 10, "Interval": 86_400_000_000_000_i64, "Delay": 5_000_000_000_i64,
                "DelayFunction": "constant", "MaxDelay": 0, "Unlimited": false,
            });
        })
    };
    host.register_job(batch("done")).await;
    host.wait_until("a dead job", |state| (state.job("default", "done")?.status == JobStatus::Dead).then_some(()))
        .await;
    node.set_behaviour(AllocationBehaviour::Fail);
    host.register_job(batch("again")).await;
    let first = host
        .wait_until("a failed allocation with a follow-up", |state| {
            state.allocations_by_job("default", "again").find(|found| found.followup_eval_id.is_some()).cloned()
        })
        .await;
    let state = host.server.state();
    let followup =
        state.evaluation(first.followup_eval_id).expect("the follow-up evaluation is committed with the plan");
    assert!(followup.wait_until.unix_nanos() > 0);
    node.set_behaviour(AllocationBehaviour::Complete);
    // On a slow machine the first replacement may have failed, too.
    host.wait_until("a replacement that completes", |state| {
        let mut allocations = state.allocations_by_job("default", "again");
        allocations
            .find(|found| found.previous_allocation.is_some() && found.client_status == ClientStatus::Complete)
            .map(|_| ())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unhealthy_allocation_that_cannot_be_rescheduled_fails_the_deployment() {
    let host = TestServer::start(|_| ()).await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Fail).await;
    host.register_job(job("crash", |job| {
        job["TaskGroups"][0]["ReschedulePolicy"] = serde_json::json!({ "Attempts": 0, "Unlimited": false });
    }))
    .await;
    let failed = host
        .wait_until("a failed deployment", |state| {
            let latest = state.latest_deployment("default", "crash")?;
            (latest.status == DeploymentStatus::Failed).then(|| latest.clone())
        })
        .await;
    assert_eq!(failed.status_description, "Failed due to unhealthy allocations");
}

#[tokio::test(start_paused = true)]
async fn a_deployment_without_progress_fails_soon_after_the_clock_is_corrected() {
    let host = TestServer::simulated().await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    // The node stays registered but reports no allocations.
    node.stop();
    let scenario = async {
        host.register_job(job("web", |_| ())).await;
        let status =
            |state: &nomadd_state::State| state.latest_deployment("default", "web").map(|latest| latest.status);
        host.wait_until("an allocation", |state| state.allocations_by_job("default", "web").next().map(|_| ())).await;
        // Longer than the 10 minutes that a deployment may go without progress.
        host.set_clock_back_for(std::time::Duration::from_secs(660)).await;
        assert_eq!(status(&host.server.state()), Some(DeploymentStatus::Running));
        host.wait_until("the status is failed", |state| (status(state)? == DeploymentStatus::Failed).then_some(()))
            .await;
    };
    tokio::select! {
        () = node.send_heartbeats() => (),
        () = scenario => (),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rolling_update_proceeds_as_allocations_become_healthy() {
    let host = TestServer::start(|_| ()).await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let version = |value: &'static str| {
        job("roll", move |job| {
            job["TaskGroups"][0]["Count"] = 3.into();
            job["TaskGroups"][0]["Tasks"][0]["Env"] = serde_json::json!({ "V": value });
        })
    };
    host.register_job(version("1")).await;
    let deployed = |version: u64| {
        move |state: &nomadd_state::State| {
            let latest = state.latest_deployment("default", "roll")?;
            (latest.job_version == version && latest.status == DeploymentStatus::Successful).then_some(())
        }
    };
    host.wait_until("the first deployment", deployed(0)).await;
    host.register_job(version("2")).await;
    host.wait_until("the second deployment", deployed(1)).await;
    let state = host.server.state();
    assert!(live_allocations(&state, "roll").iter().all(|found| found.job_version == 1));
    let revert = JobRevertRequest { job_id: "roll".into(), job_version: 0, ..JobRevertRequest::default() };
    jobs::revert(&host.server, &caller(), revert).await.unwrap();
    host.wait_until("the reverted deployment", deployed(2)).await;
    let state = host.server.state();
    let env = &state.job("default", "roll").unwrap().task_groups[0].tasks[0].env;
    assert_eq!(env["V"], "1");
    let to_current = JobRevertRequest { job_id: "roll".into(), job_version: 2, ..JobRevertRequest::default() };
    let error = jobs::revert(&host.server, &caller(), to_current).await.unwrap_err();
    assert_eq!(error, EndpointError::server_error("can't revert to current version"));
    let unknown = JobRevertRequest { job_id: "roll".into(), job_version: 50, ..JobRevertRequest::default() };
    let error = jobs::revert(&host.server, &caller(), unknown).await.unwrap_err();
    assert_eq!(error.message, "job \"roll\" in namespace \"default\" at version 50 not found");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revert_is_subject_to_admission_checks() {
    let host = TestServer::start(|_| ()).await;
    for count in [1, 2] {
        host.register_job(job("web", |job| job["TaskGroups"][0]["Count"] = count.into())).await;
    }
    let revert_error = async || {
        let revert = JobRevertRequest { job_id: "web".into(), job_version: 0, ..JobRevertRequest::default() };
        jobs::revert(&host.server, &caller(), revert).await.unwrap_err().message
    };
    let disabled_task_drivers = vec!["mock_driver".to_owned()];
    let capabilities = Some(NamespaceCapabilities { disabled_task_drivers, ..NamespaceCapabilities::default() });
    let namespace = Namespace { name: "default".into(), capabilities, ..Namespace::default() };
    namespaces::upsert(&host.server, &caller(), vec![namespace]).await.unwrap();
    assert!(revert_error().await.contains("used task driver \"mock_driver\" is not allowed"));
    let mut config = host.server.state().scheduler_configuration().clone();
    config.reject_job_registration = true;
    operator::set_scheduler_configuration(&host.server, &caller(), config, None).await.unwrap();
    assert!(revert_error().await.starts_with("Job registration, dispatch, and scale are disabled"));
}

#[tokio::test(flavor = "multi_thread")]
async fn reverting_to_a_version_of_a_purged_job_fails() {
    let host = TestServer::start(|_| ()).await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    let version = |value: &'static str| {
        job("web", move |job| job["TaskGroups"][0]["Tasks"][0]["Env"] = serde_json::json!({ "V": value }))
    };
    host.register_job(version("1")).await;
    host.register_job(version("2")).await;
    host.wait_until("an allocation of the second version", |state| {
        state.allocations_by_job("default", "web").any(|found| found.job_version == 1).then_some(())
    })
    .await;
    let purge = StopOptions { purge: true, ..StopOptions::default() };
    jobs::deregister(&host.server, &caller(), "default", "web", purge).await.unwrap();
    host.register_job(version("3")).await;
    assert!(host.server.state().job_version("default", "web", 1).is_some(), "the allocation retains the old version");
    let revert = JobRevertRequest { job_id: "web".into(), job_version: 1, ..JobRevertRequest::default() };
    let error = jobs::revert(&host.server, &caller(), revert).await.unwrap_err();
    assert_eq!(error.message, "job \"web\" in namespace \"default\" at version 1 not found");
}

#[tokio::test(flavor = "multi_thread")]
async fn scaling_enforces_its_bounds_and_records_events() {
    let host = TestServer::start(|_| ()).await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("web", |job| {
        job["TaskGroups"][0]["Scaling"] = serde_json::json!({ "Min": 1, "Max": 4, "Enabled": true, "Policy": {} });
    }))
    .await;
    host.wait_until("a successful deployment", |state| {
        (state.latest_deployment("default", "web")?.status == DeploymentStatus::Successful).then_some(())
    })
    .await;
    let request = |count: Option<i64>, group: &str| ScalingRequest {
        count,
        message: "up".into(),
        target: [("Group".to_owned(), group.to_owned())].into(),
        ..ScalingRequest::default()
    };
    for (count, group, status, text) in [
        (Some(-1), "g", 400, "scaling action count can't be negative"),
        (Some(3), "nope", 400, "task group \"nope\" specified for scaling does not exist in job"),
        (Some(9), "g", 400, "group count was greater than scaling policy maximum: 9 > 4"),
        (Some(0), "g", 400, "group count was less than scaling policy minimum: 0 < 1"),
    ] {
        let scaled = jobs::scale(&host.server, &caller(), "default", "web", request(count, group)).await;
        assert_eq!(scaled.unwrap_err(), EndpointError::new(status, text));
    }
    let (_, response) = jobs::scale(&host.server, &caller(), "default", "web", request(Some(3), "g")).await.unwrap();
    assert!(response.eval_id.is_some());
    host.wait_until("three allocations run", |state| (running_count(state, "web") == 3).then_some(())).await;
    let status = jobs::scale_status(&host.server.state(), "default", "web").unwrap();
    let group = &status.task_groups["g"];
    assert_eq!((group.desired, group.running), (3, 3));
    let event = &group.events[0];
    assert_eq!((event.count, event.previous_count, event.message.as_str()), (Some(3), 1, "up"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scaling_policy_id_is_unique_and_stable_across_updates() {
    let host = TestServer::start(|_| ()).await;
    let policy_id =
        |job: &str| host.server.state().job("default", job).unwrap().task_groups[0].scaling.as_ref().unwrap().id;
    let job_with_max = |max: i64| job("web", |job| job["TaskGroups"][0]["Scaling"] = serde_json::json!({ "Max": max }));
    host.register_job(job_with_max(4)).await;
    let first = policy_id("web");
    assert!(first.is_some());
    host.register_job(job_with_max(5)).await;
    assert_eq!(policy_id("web"), first);
    let stored_job = spec::Job::from(&**host.server.state().job("default", "web").unwrap());
    host.register_job(spec::Job { id: Some("copy".into()), ..stored_job }).await;
    assert!(policy_id("copy").is_some() && policy_id("copy") != first);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_plan_reports_the_changes_and_writes_nothing() {
    let host = TestServer::start(|_| ()).await;
    let _node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    host.register_job(job("web", |_| ())).await;
    host.wait_until("the allocation runs", |state| (running_count(state, "web") == 1).then_some(())).await;
    let request = JobPlanRequest {
        diff: true,
        job: Some(job("web", |job| job["TaskGroups"][0]["Count"] = 3.into())),
        ..JobPlanRequest::default()
    };
    let (_, response) = jobs::plan(&host.server, &caller(), request).await.unwrap();
    let diff = response.diff.unwrap();
    assert_eq!(diff.kind, "Edited");
    assert_eq!(diff.task_groups[0].fields[0].annotations, ["forces create"]);
    assert_eq!(response.annotations.unwrap().desired_tg_updates["g"].place, 2);
    let state = host.server.state();
    assert_eq!(state.job("default", "web").unwrap().task_groups[0].count, 1);
    assert_eq!(state.job("default", "web").unwrap().job_modify_index, response.job_modify_index);
}

#[tokio::test(start_paused = true)]
async fn an_invalid_job_is_rejected_and_nothing_is_written() {
    let host = TestServer::simulated().await;
    // By then a new leader has finished its own initial writes.
    tokio::time::sleep(std::time::Duration::from_secs(5)).await;
    let before = host.server.state().index();
    let empty = JobRegisterRequest::default();
    let error = jobs::register(&host.server, &caller(), empty).await.unwrap_err();
    assert_eq!(error, EndpointError::bad_request("Job must be specified"));
    let invalid = job("x", |job| job["TaskGroups"] = serde_json::json!([]));
    let request = JobRegisterRequest { job: Some(invalid.clone()), ..JobRegisterRequest::default() };
    let error = jobs::register(&host.server, &caller(), request).await.unwrap_err();
    assert_eq!(error, EndpointError::server_error("1 error occurred:\n\t* Missing job task groups\n\n"));
    let request = JobValidateRequest { job: Some(invalid), ..JobValidateRequest::default() };
    let response = jobs::validate(&host.server, &caller(), request).unwrap();
    assert_eq!(response.validation_errors, ["Missing job task groups"]);
    let in_unknown_namespace = job("x", |job| job["Namespace"] = "nope".into());
    let request = JobRegisterRequest { job: Some(in_unknown_namespace), ..JobRegisterRequest::default() };
    let error = jobs::register(&host.server, &caller(), request).await.unwrap_err();
    assert_eq!(error.message, "1 error occurred:\n\t* job \"x\" is in nonexistent namespace \"nope\"\n\n");
    let enforced = JobRegisterRequest {
        job: Some(job("x", |_| ())),
        enforce_index: true,
        job_modify_index: 7,
        ..JobRegisterRequest::default()
    };
    let error = jobs::register(&host.server, &caller(), enforced).await.unwrap_err();
    assert_eq!(error.message, "Enforcing job modify index 7: job does not exist");
    assert!(host.server.state().job("default", "x").is_none());
    let (index, deregistered) =
        jobs::deregister(&host.server, &caller(), "default", "x", StopOptions::default()).await.unwrap();
    assert_eq!((index, deregistered.eval_id.to_string()), (0, String::new()));
    assert!(host.server.state().index() <= before + 1, "only the rejected registration is in the Raft log");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_can_be_paused_resumed_and_failed_but_not_promoted() {
    use nomadd_server::deployments::{self, PauseAction};
    // Nothing reports health here, so the deployment stays active.
    let host = TestServer::start(|_| ()).await;
    host.register_job(job("web", |job| {
        job["TaskGroups"][0]["Networks"] = serde_json::json!([{ "DynamicPorts": [{ "Label": "http" }] }]);
        job["TaskGroups"][0]["Services"] =
            serde_json::json!([{ "Name": "web", "Provider": "nomad", "PortLabel": "http", "Checks": [{ "Type": "http", "Path": "/", "Interval": 1_000_000_000, "Timeout": 1_000_000_000 }] }]);
    }))
    .await;
    let id =
        host.wait_until("a deployment", |state| state.latest_deployment("default", "web").map(|found| found.id)).await;
    let status = || host.server.state().deployment(id).unwrap().status;
    assert_eq!(host.server.state().deployment(id).unwrap().status_description, "Deployment is running");
    deployments::set_paused(&host.server, &caller(), id, PauseAction::Pause).await.unwrap();
    assert_eq!(status(), DeploymentStatus::Paused);
    let error = deployments::promote(&host.server, &caller(), id, None).await.unwrap_err();
    assert!(error.message.starts_with("no canaries to promote"), "{error}");
    let (_, resumed) = deployments::set_paused(&host.server, &caller(), id, PauseAction::Resume).await.unwrap();
    assert!(resumed.eval_id.is_some());
    assert_eq!(status(), DeploymentStatus::Running);
    deployments::fail(&host.server, &caller(), id).await.unwrap();
    assert_eq!(status(), DeploymentStatus::Failed);
    let error = deployments::fail(&host.server, &caller(), id).await.unwrap_err();
    assert_eq!((error.status, error.message.as_str()), (500, "can't fail terminal deployment"));
    let unknown_id = nomadd_model::DeploymentId::from_random([7; 16]);
    let error = deployments::fail(&host.server, &caller(), unknown_id).await.unwrap_err();
    assert_eq!((error.status, error.message.as_str()), (404, "deployment not found"));
}
