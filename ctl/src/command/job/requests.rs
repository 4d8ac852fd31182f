//! Request helpers for commands that act on one job.

use nomadd_api::{Client, Request};
use nomadd_model::{AllocationListStub, DependencyStatus, Job};
use serde::de::DeserializeOwned;

use super::resolve::{self, ResolvedJob};
use crate::context::Context;
use crate::failure::Failure;

/// Resolves a job ID prefix, and returns a context for the job's namespace.
pub async fn resolve_job(prefix: &str, context: &Context) -> Result<(ResolvedJob, Context), Failure> {
    let resolved = resolve::job(&context.client, prefix.trim()).await?;
    let context = Context { client: resolved.client.clone(), ..context.clone() };
    Ok((resolved, context))
}

/// Sends a request and decodes the response. A failure reads `Error <action>: <cause>`.
pub async fn call<T: DeserializeOwned>(context: &Context, request: Request, action: &str) -> Result<T, Failure> {
    context
        .client
        .call(request)
        .await
        .map(|response| response.value)
        .map_err(|error| Failure::from_api_error(action, &error))
}

/// Like [`call`], with a JSON body.
pub async fn call_with_body<B: serde::Serialize, T: DeserializeOwned>(
    context: &Context,
    request: Request,
    body: &B,
    action: &str,
) -> Result<T, Failure> {
    let request = request.json(body).map_err(|error| Failure::from_api_error(action, &error))?;
    call(context, request, action).await
}

/// Whether the job or one of its groups has a `depends_on` block.
pub fn has_dependencies(job: &Job) -> bool {
    !job.depends_on.is_empty() || job.task_groups.iter().any(|group| !group.depends_on.is_empty())
}

/// Fetches the state of a job's dependencies.
pub async fn fetch_dependencies(client: &Client, job: &str) -> Result<Vec<DependencyStatus>, Failure> {
    let request = Request::get(format!("/v1/job/{}/dependencies", nomadd_api::encode_path_segment(job)));
    let response = client.call::<Option<Vec<DependencyStatus>>>(request).await;
    Ok(response
        .map_err(|error| Failure::from_api_error("querying job dependencies", &error))?
        .value
        .unwrap_or_default())
}

/// Fetches the allocations of a job, newest first, optionally with those of earlier jobs with the same ID.
pub async fn fetch_allocations(
    resolved: &ResolvedJob,
    context: &Context,
    include_earlier_jobs: bool,
) -> Result<Vec<AllocationListStub>, Failure> {
    let request =
        Request::get(resolved.api_path("/allocations")).query("all", if include_earlier_jobs { "true" } else { "" });
    let list = call::<Option<Vec<AllocationListStub>>>(context, request, "retrieving allocations").await?;
    let mut list = list.unwrap_or_default();
    crate::show::allocations::sort_newest_first(&mut list);
    Ok(list)
}
