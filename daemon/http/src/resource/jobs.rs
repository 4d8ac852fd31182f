//! Jobs: list, register, parse and validate. The routes of a single job are in `jobs/`.

mod read;
mod statuses;
mod write;

use nomadd_acl::NamespaceCapability;
use nomadd_jobspec::{Dialect, Options, Source, Variables};
use nomadd_model::{JobRegisterRequest, JobValidateRequest, JobsParseRequest, SharedStr};
use nomadd_server::jobs;
use nomadd_state::Table;

use crate::app::App;
use crate::authorize::authorize_job;
use crate::blocking;
use crate::error::ApiError;
use crate::page::Paging;
use crate::request::{ApiRequest, decode};
use crate::response::{self, ApiResult};
use crate::{forward, view};

pub use read::{
    actions, allocations, dependencies, deployment, deployments, evaluations, explain, submission, summary, versions,
};
pub use statuses::{JobStatusPage, statuses};
pub use write::{
    dispatch, dispatch_payload, evaluate, periodic_force, plan, read_register_or_stop, revert, scale, set_stable,
    tag_version,
};

/// The largest job file that the server parses, in bytes.
const MAX_SOURCE_BYTES: usize = 1_000_000;

/// `/v1/jobs`: list and register.
pub async fn list_or_register(app: &App, req: ApiRequest) -> ApiResult {
    if req.is_put_or_post() {
        return register(app, req, None).await;
    }
    req.require_get()?;
    list(app, req).await
}

/// `GET /v1/jobs`.
async fn list(app: &App, req: ApiRequest) -> ApiResult {
    let paging = Paging::from_request(&req)?;
    let (namespace_filter, prefix, include_job_meta) =
        (req.namespace_filter(), req.parameter_or_empty("prefix").to_owned(), req.flag("meta")?);
    blocking::list(app, &req, "jobs", &[Table::Jobs, Table::JobSummaries], |state| {
        let visible = state
            .jobs()
            .filter(|job| namespace_filter.includes(&job.namespace))
            .filter(|job| job.id.starts_with(&prefix));
        let page = paging.page(
            visible,
            |job| (job.namespace.clone(), job.id.clone()),
            |job| format!("{}.{}", job.namespace, job.id),
            |token| token.split_once('.').map(|(namespace, id)| (SharedStr::from(namespace), SharedStr::from(id))),
            |paging, job| paging.matches_filter(&***job, nomadd_model::Job::FIELDS),
            |job| view::job_stub(state, job, include_job_meta),
        )?;
        blocking::serialize_page(&req, page)
    })
    .await
}

/// `PUT /v1/jobs` and `PUT /v1/job/ID`.
async fn register(app: &App, mut req: ApiRequest, id: Option<&str>) -> ApiResult {
    let caller = app.caller(&req)?;
    let body = req.bytes().await?;
    let mut request: JobRegisterRequest = decode(&body)?;
    let job = request.job.as_mut().ok_or_else(|| ApiError::bad_request("Job must be specified"))?;
    if let Some(region) = remote_region(app, &req, job) {
        return Box::pin(forward::to_region(app, region, req, body)).await;
    }
    drop(body);
    if id.is_some_and(|id| job.id.as_deref() != Some(id)) {
        return Err(ApiError::bad_request("Job ID does not match name"));
    }
    if job.id.is_none() {
        return Err(ApiError::bad_request("Job ID hasn't been provided"));
    }
    set_namespace(&req, &request.namespace, job);
    authorize_job(&req.authorization, job, &[NamespaceCapability::RegisterJob])?;
    app.check_region(job.region.as_deref().filter(|region| *region != "global").unwrap_or_default())?;
    let (index, result) = jobs::register(app.server()?, &caller, request).await?;
    response::write_response_with_meta(&req, index, &result)
}

/// The job's region, if it is another region and the request does not name one.
fn remote_region(app: &App, req: &ApiRequest, job: &nomadd_model::spec::Job) -> Option<String> {
    let region = job.region.as_deref().filter(|region| !matches!(*region, "" | "global"))?;
    (req.parameter_or_empty("region").is_empty() && region != app.info.region).then(|| region.to_owned())
}

/// Sets the job's namespace. The query parameter takes precedence, then the request body's field, then the job's own.
fn set_namespace(req: &ApiRequest, body_namespace: &str, job: &mut nomadd_model::spec::Job) {
    let namespace =
        req.namespace_for(if body_namespace.is_empty() { job.namespace.as_deref() } else { Some(body_namespace) });
    job.namespace = Some(namespace.to_string());
}

/// `POST /v1/jobs/parse`. File functions are disabled.
pub async fn parse(app: &App, mut req: ApiRequest) -> ApiResult {
    req.require_put()?;
    let request: JobsParseRequest = req.json().await?;
    if request.job_hcl.is_empty() {
        return Err(ApiError::bad_request("Job spec is empty"));
    }
    if request.job_hcl.len() > MAX_SOURCE_BYTES {
        return Err(ApiError::bad_request(format!(
            "Failed to parse job: it has {} bytes; at most {MAX_SOURCE_BYTES} are allowed",
            request.job_hcl.len()
        )));
    }
    let (now, seed) = (app.runtime.clock.now(), app.runtime.random.next_u64());
    let parsed = app.runtime.blocking_pool.run(move || {
        let variables = Variables { inline: request.variables, ..Variables::default() };
        let options =
            Options { variables, rejects_undeclared_variables: true, dialect: Dialect::Auto, files: None, now, seed };
        let source = Source { name: "input.hcl", text: &request.job_hcl };
        let mut job = nomadd_jobspec::parse(source, &options).map_err(|errors| errors.one_line_messages())?.job;
        if request.canonicalize {
            job.check_names().map_err(|too_long| too_long.to_string())?;
            job.fill_defaults();
        }
        Ok::<_, String>(job)
    });
    let job = parsed
        .await
        .map_err(ApiError::internal)?
        .map_err(|error| ApiError::bad_request(format!("Failed to parse job: {error}")))?;
    response::json(&req, &job)
}

/// `PUT /v1/validate/job`.
pub async fn validate(app: &App, mut req: ApiRequest) -> ApiResult {
    req.require_put()?;
    let caller = app.caller(&req)?;
    let mut request: JobValidateRequest = req.json().await?;
    let job = request.job.as_mut().ok_or_else(|| ApiError::bad_request("Job must be specified"))?;
    set_namespace(&req, &request.namespace, job);
    req.authorization.require(job.namespace.as_deref().unwrap_or_default(), &[NamespaceCapability::ReadJob])?;
    let result = jobs::validate(app.server()?, &caller, request)?;
    response::json(&req, &result)
}
