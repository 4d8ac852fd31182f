//! The write routes of a single job.

use axum::http::Method;
use nomadd_acl::NamespaceCapability;
use nomadd_model::{
    Bytes, JobDispatchRequest, JobEvaluateRequest, JobPlanRequest, JobRevertRequest, JobStabilityRequest,
    ScalingRequest, TagVersionRequest, spec,
};
use nomadd_server::jobs::{self, StopOptions};
use serde_json::{Value, json};

use crate::app::App;
use crate::authorize::authorize_job;
use crate::error::ApiError;
use crate::forward;
use crate::request::{ApiRequest, decode};
use crate::response::{self, ApiResult};

/// `/v1/job/ID`: read, register, stop.
pub async fn read_register_or_stop(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    if req.method == Method::DELETE {
        return stop(app, req, id).await;
    }
    if req.is_put_or_post() {
        return super::register(app, req, Some(id)).await;
    }
    req.require_get()?;
    super::read::read(app, req, id).await
}

/// `DELETE /v1/job/ID`.
async fn stop(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let (caller, namespace) = (app.caller(&req)?, req.namespace());
    let options = StopOptions {
        purge: req.flag("purge")?,
        no_shutdown_delay: req.flag("no_shutdown_delay")?,
        eval_priority: req.numeric_parameter("eval_priority")?.unwrap_or(0),
    };
    if options.purge {
        req.authorization.require(&namespace, &[NamespaceCapability::PurgeJob])?;
    }
    let (index, result) = jobs::deregister(app.server()?, &caller, &namespace, id, options).await?;
    let mut value = serde_json::to_value(result).map_err(ApiError::internal)?;
    value["VolumeEvalID"] = Value::from("");
    value["VolumeEvalIndex"] = Value::from(0);
    response::write_response_with_meta(&req, index, &value)
}

/// `PUT /v1/job/ID/plan`.
pub async fn plan(app: &App, mut req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let caller = app.caller(&req)?;
    let body = req.bytes().await?;
    let mut request: JobPlanRequest = decode(&body)?;
    let job = request.job.as_mut().ok_or_else(|| ApiError::bad_request("Job must be specified"))?;
    if let Some(region) = super::remote_region(app, &req, job) {
        return Box::pin(forward::to_region(app, region, req, body)).await;
    }
    drop(body);
    if job.id.as_deref().unwrap_or_default().is_empty() {
        return Err(ApiError::bad_request("Job must have a valid ID"));
    }
    if job.id.as_deref() != Some(id) {
        return Err(ApiError::bad_request("Job ID does not match"));
    }
    super::set_namespace(&req, &request.namespace, job);
    req.authorization.require(job.namespace.as_deref().unwrap_or_default(), &[NamespaceCapability::PlanJob])?;
    let (index, result) = jobs::plan(app.server()?, &caller, request).await?;
    response::write_response_with_index(&req, index, &result)
}

/// `PUT /v1/job/ID/evaluate`.
pub async fn evaluate(app: &App, mut req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let caller = app.caller(&req)?;
    let request: JobEvaluateRequest = req.json_or_default().await?;
    if !request.job_id.is_empty() && request.job_id != id {
        return Err(ApiError::bad_request("JobID not same as job name"));
    }
    let (index, result) = jobs::evaluate(app.server()?, &caller, &req.namespace(), id, request.eval_options).await?;
    response::write_response_with_meta(&req, index, &result)
}

/// `/v1/job/ID/scale`: reads the scale status, or scales a group.
pub async fn scale(app: &App, mut req: ApiRequest, id: &str) -> ApiResult {
    if req.is_get() {
        return super::read::scale_status(app, req, id).await;
    }
    req.require_put()?;
    let (caller, namespace) = (app.caller(&req)?, req.namespace());
    let request: ScalingRequest = req.json().await?;
    let (index, result) = jobs::scale(app.server()?, &caller, &namespace, id, request).await?;
    response::write_response_with_meta(&req, index, &result)
}

/// `PUT /v1/job/ID/revert`.
pub async fn revert(app: &App, mut req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let caller = app.caller(&req)?;
    let mut request: JobRevertRequest = req.json().await?;
    if request.job_id.is_empty() {
        return Err(ApiError::bad_request("JobID must be specified"));
    }
    if request.job_id != id {
        return Err(ApiError::bad_request("Job ID does not match"));
    }
    request.namespace = req.namespace_for(Some(&request.namespace));
    req.authorization.require(&request.namespace, &[NamespaceCapability::RevertJob])?;
    if let Some(target_version) = app.server()?.state().job_version(&request.namespace, id, request.job_version) {
        authorize_job(&req.authorization, &spec::Job::from(&**target_version), &[NamespaceCapability::RevertJob])?;
    }
    let (index, result) = jobs::revert(app.server()?, &caller, request).await?;
    response::write_response_with_meta(&req, index, &result)
}

/// `PUT /v1/job/ID/stable`.
pub async fn set_stable(app: &App, mut req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let caller = app.caller(&req)?;
    let mut request: JobStabilityRequest = req.json().await?;
    if request.job_id != id {
        return Err(ApiError::bad_request("Job ID does not match"));
    }
    request.namespace = req.namespace_for(Some(&request.namespace));
    req.authorization.require(&request.namespace, &[NamespaceCapability::StableJob])?;
    let index = jobs::set_stable(app.server()?, &caller, request).await?;
    response::write_response(&req, index, &json!({ "Index": index }))
}

/// `PUT` and `DELETE /v1/job/ID/versions/TAG/tag`.
pub async fn tag_version(app: &App, mut req: ApiRequest, id: &str, tag: &str) -> ApiResult {
    let (caller, namespace) = (app.caller(&req)?, req.namespace());
    let server = app.server()?;
    if req.method == Method::DELETE {
        let index = jobs::untag_version(server, &caller, &namespace, id, tag).await?;
        return response::write_response_with_meta(&req, index, &json!({}));
    }
    req.require_put()?;
    let request: TagVersionRequest = req.json().await?;
    let version = (!request.latest).then_some(request.version);
    let (index, tagged) =
        jobs::tag_version(server, &caller, &namespace, id, version, tag, &request.description).await?;
    response::write_response_with_meta(&req, index, &tagged)
}

/// `PUT /v1/job/ID/dispatch`.
pub async fn dispatch(app: &App, mut req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let request: JobDispatchRequest = req.json_or_default().await?;
    if !request.job_id.is_empty() && request.job_id != id {
        return Err(ApiError::bad_request("Job ID does not match"));
    }
    dispatch_job(app, &req, JobDispatchRequest { job_id: id.to_owned(), ..request }).await
}

/// `PUT /v1/job/ID/dispatch/payload`: the body is the payload.
pub async fn dispatch_payload(app: &App, mut req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let payload = Bytes(req.bytes().await?.to_vec());
    dispatch_job(app, &req, JobDispatchRequest { job_id: id.to_owned(), payload, ..JobDispatchRequest::default() })
        .await
}

async fn dispatch_job(app: &App, req: &ApiRequest, request: JobDispatchRequest) -> ApiResult {
    let (caller, token) = (app.caller(req)?, req.parameter_or_empty("idempotency_token"));
    let (index, result) = jobs::dispatch(app.server()?, &caller, &req.namespace(), request, token).await?;
    response::write_response_with_index(req, index, &result)
}

/// `PUT /v1/job/ID/periodic/force`.
pub async fn periodic_force(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_put()?;
    let (index, eval_id) = jobs::force_periodic(app.server()?, &app.caller(&req)?, &req.namespace(), id).await?;
    response::write_response(&req, index, &json!({ "EvalID": eval_id, "EvalCreateIndex": index, "Index": index }))
}
