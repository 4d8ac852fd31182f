//! The write routes of a single job.

use axum::http::Method;
use nomadd_acl::Capability;
use nomadd_model::{
    Bytes, JobDispatchRequest, JobEvaluateRequest, JobPlanRequest, JobRevertRequest, JobStabilityRequest,
    ScalingRequest, TagVersionRequest, spec,
};
use nomadd_server::jobs::{self, StopOptions};
use serde_json::{Value, json};

use crate::answer::{self, Answered};
use crate::app::App;
use crate::authorize::authorize_job;
use crate::call::{Call, decode};
use crate::failure::Failure;
use crate::forward;

/// `/v1/job/ID`: read, register, stop.
pub async fn one(app: &App, call: Call, id: &str) -> Answered {
    if call.method == Method::DELETE {
        return stop(app, call, id).await;
    }
    if call.is_put() {
        return super::register(app, call, Some(id)).await;
    }
    call.must_get()?;
    super::look::read(app, call, id).await
}

/// `DELETE /v1/job/ID`.
async fn stop(app: &App, call: Call, id: &str) -> Answered {
    let (caller, namespace) = (app.caller(&call)?, call.namespace());
    let options = StopOptions {
        purge: call.switch("purge")?,
        no_shutdown_delay: call.switch("no_shutdown_delay")?,
        eval_priority: call.number("eval_priority")?.unwrap_or(0),
    };
    if options.purge {
        call.access.require(&namespace, &[Capability::PurgeJob])?;
    }
    let (index, done) = jobs::deregister(app.server()?, &caller, &namespace, id, options).await?;
    let mut value = serde_json::to_value(done).map_err(Failure::internal)?;
    value["VolumeEvalID"] = Value::from("");
    value["VolumeEvalIndex"] = Value::from(0);
    answer::written_with_meta(&call, index, &value)
}

/// `PUT /v1/job/ID/plan`.
pub async fn plan(app: &App, mut call: Call, id: &str) -> Answered {
    call.must_put()?;
    let caller = app.caller(&call)?;
    let body = call.bytes().await?;
    let mut request: JobPlanRequest = decode(&body)?;
    let job = request.job.as_mut().ok_or_else(|| Failure::bad_request("Job must be specified"))?;
    if let Some(region) = super::elsewhere(app, &call, job) {
        return Box::pin(forward::to_region(app, region, call, body)).await;
    }
    drop(body);
    if job.id.as_deref().unwrap_or_default().is_empty() {
        return Err(Failure::bad_request("Job must have a valid ID"));
    }
    if job.id.as_deref() != Some(id) {
        return Err(Failure::bad_request("Job ID does not match"));
    }
    super::into_namespace(&call, &request.namespace, job);
    call.access.require(job.namespace.as_deref().unwrap_or_default(), &[Capability::PlanJob])?;
    let (index, done) = jobs::plan(app.server()?, &caller, request).await?;
    answer::written_with(&call, index, &done)
}

/// `PUT /v1/job/ID/evaluate`.
pub async fn evaluate(app: &App, mut call: Call, id: &str) -> Answered {
    call.must_put()?;
    let caller = app.caller(&call)?;
    let request: JobEvaluateRequest = call.json_or_default().await?;
    if !request.job_id.is_empty() && request.job_id != id {
        return Err(Failure::bad_request("JobID not same as job name"));
    }
    let (index, done) = jobs::evaluate(app.server()?, &caller, &call.namespace(), id, request.eval_options).await?;
    answer::written_with_meta(&call, index, &done)
}

/// `/v1/job/ID/scale`: reads the scale status, or scales a group.
pub async fn scale(app: &App, mut call: Call, id: &str) -> Answered {
    if call.is_get() {
        return super::look::scale_status(app, call, id).await;
    }
    call.must_put()?;
    let (caller, namespace) = (app.caller(&call)?, call.namespace());
    let request: ScalingRequest = call.json().await?;
    let (index, done) = jobs::scale(app.server()?, &caller, &namespace, id, request).await?;
    answer::written_with_meta(&call, index, &done)
}

/// `PUT /v1/job/ID/revert`.
pub async fn revert(app: &App, mut call: Call, id: &str) -> Answered {
    call.must_put()?;
    let caller = app.caller(&call)?;
    let mut request: JobRevertRequest = call.json().await?;
    if request.job_id.is_empty() {
        return Err(Failure::bad_request("JobID must be specified"));
    }
    if request.job_id != id {
        return Err(Failure::bad_request("Job ID does not match"));
    }
    request.namespace = call.namespace_for(Some(&request.namespace));
    call.access.require(&request.namespace, &[Capability::RevertJob])?;
    if let Some(earlier) = app.server()?.state().job_version(&request.namespace, id, request.job_version) {
        authorize_job(&call.access, &spec::Job::from(&**earlier), &[Capability::RevertJob])?;
    }
    let (index, done) = jobs::revert(app.server()?, &caller, request).await?;
    answer::written_with_meta(&call, index, &done)
}

/// `PUT /v1/job/ID/stable`.
pub async fn stable(app: &App, mut call: Call, id: &str) -> Answered {
    call.must_put()?;
    let caller = app.caller(&call)?;
    let mut request: JobStabilityRequest = call.json().await?;
    if request.job_id != id {
        return Err(Failure::bad_request("Job ID does not match"));
    }
    request.namespace = call.namespace_for(Some(&request.namespace));
    call.access.require(&request.namespace, &[Capability::StableJob])?;
    let index = jobs::set_stable(app.server()?, &caller, request).await?;
    answer::written(&call, index, &json!({ "Index": index }))
}

/// `PUT` and `DELETE /v1/job/ID/versions/TAG/tag`.
pub async fn tag_version(app: &App, mut call: Call, id: &str, tag: &str) -> Answered {
    let (caller, namespace) = (app.caller(&call)?, call.namespace());
    let server = app.server()?;
    if call.method == Method::DELETE {
        let index = jobs::untag_version(server, &caller, &namespace, id, tag).await?;
        return answer::written_with_meta(&call, index, &json!({}));
    }
    call.must_put()?;
    let request: TagVersionRequest = call.json().await?;
    let version = (!request.latest).then_some(request.version);
    let (index, tagged) =
        jobs::tag_version(server, &caller, &namespace, id, version, tag, &request.description).await?;
    answer::written_with_meta(&call, index, &tagged)
}

/// `PUT /v1/job/ID/dispatch`.
pub async fn dispatch(app: &App, mut call: Call, id: &str) -> Answered {
    call.must_put()?;
    let request: JobDispatchRequest = call.json_or_default().await?;
    if !request.job_id.is_empty() && request.job_id != id {
        return Err(Failure::bad_request("Job ID does not match"));
    }
    launch(app, &call, JobDispatchRequest { job_id: id.to_owned(), ..request }).await
}

/// `PUT /v1/job/ID/dispatch/payload`: the body is the payload.
pub async fn dispatch_payload(app: &App, mut call: Call, id: &str) -> Answered {
    call.must_put()?;
    let payload = Bytes(call.bytes().await?.to_vec());
    launch(app, &call, JobDispatchRequest { job_id: id.to_owned(), payload, ..JobDispatchRequest::default() }).await
}

async fn launch(app: &App, call: &Call, request: JobDispatchRequest) -> Answered {
    let (caller, token) = (app.caller(call)?, call.text("idempotency_token"));
    let (index, done) = jobs::dispatch(app.server()?, &caller, &call.namespace(), request, token).await?;
    answer::written_with(call, index, &done)
}

/// `PUT /v1/job/ID/periodic/force`.
pub async fn periodic_force(app: &App, call: Call, id: &str) -> Answered {
    call.must_put()?;
    let (index, eval_id) = jobs::force_periodic(app.server()?, &app.caller(&call)?, &call.namespace(), id).await?;
    answer::written(&call, index, &json!({ "EvalID": eval_id, "EvalCreateIndex": index, "Index": index }))
}
