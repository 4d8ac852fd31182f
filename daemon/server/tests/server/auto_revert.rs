//! A failed deployment reverts its job to the stable version.

use nomadd_model::{DeploymentId, DeploymentStatus, JobRegisterRequest, JobSubmission};
use nomadd_server::{Caller, deployments, jobs};
use serde_json::json;

use crate::harness::{AllocationBehaviour, FakeNode, TestServer, job};

/// Registers a job version whose submitted source text is `name`, and returns its deployment.
async fn deploy(host: &TestServer, name: &str, version: u64) -> DeploymentId {
    let spec = job("web", |job| {
        job["TaskGroups"][0]["Update"] = json!({ "AutoRevert": true });
        job["TaskGroups"][0]["ReschedulePolicy"] = json!({ "Attempts": 0, "Unlimited": false });
        job["TaskGroups"][0]["Tasks"][0]["Env"] = json!({ "RELEASE": name });
    });
    let submission = Some(JobSubmission { source: name.into(), format: "hcl2".into(), ..JobSubmission::default() });
    let request = JobRegisterRequest { job: Some(spec), submission, ..JobRegisterRequest::default() };
    jobs::register(&host.server, &Caller::anonymous(), request).await.unwrap();
    host.wait_until("the deployment is created", |state| {
        state.deployments().find(|deployment| deployment.job_version == version).map(|deployment| deployment.id)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broken_version_is_reverted_once_and_keeps_its_source() {
    let host = TestServer::start(|_| ()).await;
    let node = FakeNode::start(&host, 1, AllocationBehaviour::Run).await;
    deploy(&host, "good", 0).await;
    host.wait_until("the version is stable", |state| state.job("default", "web")?.stable.then_some(())).await;
    node.set_behaviour(AllocationBehaviour::Fail);
    deploy(&host, "bad", 1).await;
    let wait_for_failure = |version| {
        host.wait_until("the deployment fails", move |state| {
            let deployment = state.deployments().find(|deployment| deployment.job_version == version)?;
            (deployment.status == DeploymentStatus::Failed).then(|| deployment.status_description.clone())
        })
    };
    assert_eq!(wait_for_failure(1).await, "Failed due to unhealthy allocations - rolling back to job version 0");
    assert!(
        wait_for_failure(2)
            .await
            .ends_with("not rolling back to stable job version 0 as current job has same specification")
    );
    let state = host.server.state();
    assert_eq!(state.job("default", "web").unwrap().version, 2);
    assert_eq!(state.job_submission("default", "web", 2).unwrap().source, "good");
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_a_deployment_manually_reverts_to_a_stable_version_if_any() {
    let (host, caller) = (TestServer::start(|_| ()).await, Caller::anonymous());
    let first = deploy(&host, "first", 0).await;
    assert_eq!(deployments::fail(&host.server, &caller, first).await.unwrap().1.reverted_job_version, None);
    assert!(
        host.server
            .state()
            .deployment(first)
            .unwrap()
            .status_description
            .ends_with("no stable job version to auto revert to")
    );
    let stable = nomadd_model::JobStabilityRequest { job_id: "web".into(), stable: true, ..Default::default() };
    jobs::set_stable(&host.server, &caller, stable).await.unwrap();
    let second = deploy(&host, "second", 1).await;
    assert_eq!(deployments::fail(&host.server, &caller, second).await.unwrap().1.reverted_job_version, Some(0));
    assert_eq!(host.server.state().job("default", "web").unwrap().version, 2);
}
