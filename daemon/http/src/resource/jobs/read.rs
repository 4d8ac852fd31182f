//! The read routes of a single job.

use std::sync::Arc;

use nomadd_model::{Deployment, Evaluation, Job, JobAction, JobVersionsResponse, SharedStr, diff};
use nomadd_state::{NamespacedKey, State, Table, WatchKey};
use serde_json::json;

use crate::app::App;
use crate::blocking;
use crate::cache::CachedBody;
use crate::error::ApiError;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult, QueryMeta};
use crate::view;

use super::super::allocations::requested_stub_parts;

/// `GET /v1/job/ID`. The serialized job is cached until it changes.
pub async fn read(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let namespace = req.namespace();
    // This is the most frequent read, so the watch key is built only for a blocking query.
    let is_blocking = req.min_index()? > 0;
    let keys: Vec<_> =
        is_blocking.then(|| WatchKey::Job(NamespacedKey::new(&namespace, &SharedStr::from(id)))).into_iter().collect();
    let (meta, found) = blocking::query(app, &req, &keys, |state| {
        let found = state.job(&namespace, id);
        Ok((found.map_or_else(|| state.table_index(Table::Jobs), |job| job.modify_index), found.cloned()))
    })
    .await?;
    let job = found.ok_or_else(|| ApiError::not_found("job not found").with_meta(&meta))?;
    if req.flag("pretty")? {
        return response::query_response_from_body(&meta, response::serialize_for_request(&req, &*job)?);
    }
    let key = format!("job {namespace:?} {id}");
    let body = app.cache.get_or_build(&key, meta.index, || {
        let bytes = serde_json::to_vec(&*job).map_err(ApiError::internal)?;
        Ok::<_, ApiError>(CachedBody { bytes: bytes.into(), next_token: None })
    })?;
    response::query_response_from_body(&meta, body.bytes)
}

/// `GET /v1/job/ID/summary`.
pub async fn summary(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let namespace = req.namespace();
    let (meta, found) = blocking::query(
        app,
        &req,
        &[WatchKey::JobSummary(NamespacedKey::new(&namespace, &SharedStr::from(id)))],
        |state| {
            Ok(match state.job_summary(&namespace, id) {
                Some(summary) => (summary.modify_index, Some(view::summary(summary))),
                None => (state.table_index(Table::JobSummaries), None),
            })
        },
    )
    .await?;
    response::query_response(&req, &meta, &found.ok_or_else(|| ApiError::not_found("job not found").with_meta(&meta))?)
}

/// `GET /v1/job/ID/scale`: each group's allocation counts and scaling events.
pub async fn scale_status(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let namespace = req.namespace();
    let key = NamespacedKey::new(&namespace, &SharedStr::from(id));
    let keys = [WatchKey::Job(key.clone()), WatchKey::JobAllocations(key)];
    let (meta, found) = blocking::query(app, &req, &keys, |state| {
        let latest_events = state.scaling_events(&namespace, id).filter_map(|(_, events)| events.first());
        let modify_indexes = state
            .allocations_by_job(&namespace, id)
            .map(|allocation| allocation.modify_index)
            .chain(latest_events.map(|event| event.create_index));
        let index = state
            .job(&namespace, id)
            .map_or_else(|| state.table_index(Table::Jobs), |job| modify_indexes.fold(job.modify_index, u64::max));
        Ok((index, nomadd_server::jobs::scale_status(state, &namespace, id)))
    })
    .await?;
    response::query_response(&req, &meta, &found.ok_or_else(|| ApiError::not_found("job not found").with_meta(&meta))?)
}

/// `GET /v1/job/ID/allocations`; `all=true` shows those of an earlier job of the same name, too.
pub async fn allocations(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let (namespace, all, stub_parts) = (req.namespace(), req.flag("all")?, requested_stub_parts(&req)?);
    let (meta, stubs) = blocking::query(
        app,
        &req,
        &[WatchKey::JobAllocations(NamespacedKey::new(&namespace, &SharedStr::from(id)))],
        |state| {
            let create_index = state.job(&namespace, id).map(|job| job.create_index);
            let stubs: Vec<_> = state
                .allocations_by_job(&namespace, id)
                .filter(|allocation| {
                    all || create_index.is_none_or(|create_index| allocation.job_create_index == create_index)
                })
                .map(|allocation| view::allocation_stub(state, allocation, stub_parts))
                .collect();
            let index = stubs.iter().map(|allocation| allocation.modify_index).max();
            Ok((index.unwrap_or_else(|| state.table_index(Table::Allocations)), stubs))
        },
    )
    .await?;
    response::query_response(&req, &meta, &stubs)
}

/// `GET /v1/job/ID/evaluations`: the newest first.
pub async fn evaluations(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let namespace = req.namespace();
    let (meta, evaluations) = blocking::query(
        app,
        &req,
        &[WatchKey::JobEvaluations(NamespacedKey::new(&namespace, &SharedStr::from(id)))],
        |state| {
            let mut evaluations: Vec<Evaluation> =
                state.evaluations_by_job(&namespace, id).map(|evaluation| Evaluation::clone(evaluation)).collect();
            evaluations.sort_by_key(|evaluation| std::cmp::Reverse(evaluation.create_index));
            let index = evaluations.iter().map(|evaluation| evaluation.modify_index).max();
            Ok((index.unwrap_or_else(|| state.table_index(Table::Evaluations)), evaluations))
        },
    )
    .await?;
    response::query_response(&req, &meta, &evaluations)
}

/// `GET /v1/job/ID/deployments`.
pub async fn deployments(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let (namespace, all) = (req.namespace(), req.flag("all")?);
    let (meta, deployments) = blocking::query(
        app,
        &req,
        &[WatchKey::JobDeployments(NamespacedKey::new(&namespace, &SharedStr::from(id)))],
        |state| {
            let create_index = state.job(&namespace, id).map(|job| job.create_index);
            let mut deployments: Vec<Deployment> = state
                .deployments_by_job(&namespace, id)
                .filter(|deployment| {
                    all || create_index.is_none_or(|create_index| deployment.job_create_index == create_index)
                })
                .map(|deployment| Deployment::clone(deployment))
                .collect();
            deployments.sort_by_key(|deployment| std::cmp::Reverse(deployment.create_index));
            let index = deployments.iter().map(|deployment| deployment.modify_index).max();
            Ok((index.unwrap_or_else(|| state.table_index(Table::Deployments)), deployments))
        },
    )
    .await?;
    response::query_response(&req, &meta, &deployments)
}

/// `GET /v1/job/ID/deployment`: the latest, or `null`.
pub async fn deployment(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let namespace = req.namespace();
    let (meta, found) = blocking::query(
        app,
        &req,
        &[WatchKey::JobDeployments(NamespacedKey::new(&namespace, &SharedStr::from(id)))],
        |state| {
            Ok(match state.latest_deployment(&namespace, id) {
                Some(deployment) => (deployment.modify_index, Some(Arc::clone(deployment))),
                None => (state.table_index(Table::Deployments), None),
            })
        },
    )
    .await?;
    response::query_response(&req, &meta, &found.as_deref())
}

/// `GET /v1/job/ID/versions`, with diffs if requested.
pub async fn versions(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let namespace = req.namespace();
    let with_diffs = req.flag("diffs")?;
    let diff_version: Option<u64> = req.numeric_parameter("diff_version")?;
    let tag = req.parameter_or_empty("diff_tag").to_owned();
    let (meta, found) =
        blocking::query(app, &req, &[WatchKey::Job(NamespacedKey::new(&namespace, &SharedStr::from(id)))], |state| {
            let versions: Vec<Arc<Job>> = state.job_versions(&namespace, id).cloned().collect();
            // Tagging a version or marking it stable modifies an older version.
            let index = versions.iter().map(|job| job.modify_index).max();
            Ok((index.unwrap_or_else(|| state.table_index(Table::Jobs)), versions))
        })
        .await?;
    if found.is_empty() {
        return Err(ApiError::not_found("job versions not found").with_meta(&meta));
    }
    let base = match (&tag, diff_version) {
        (tag, _) if !tag.is_empty() => {
            let tagged =
                found.iter().find(|job| job.version_tag.as_ref().is_some_and(|version_tag| version_tag.name == *tag));
            Some(Arc::clone(tagged.ok_or_else(|| ApiError::bad_request(format!("tag {tag:?} not found")))?))
        }
        (_, Some(version)) => {
            let matching = found.iter().find(|job| job.version == version);
            Some(Arc::clone(matching.ok_or_else(|| ApiError::bad_request(format!("version {version} not found")))?))
        }
        _ => None,
    };
    let differences = if with_diffs || base.is_some() {
        let older = |position: usize| base.clone().or_else(|| found.get(position + 1).cloned());
        (0..found.len())
            .filter_map(|position| {
                Some(diff::diff(Some(&*older(position)?), Some(&found[position]), diff::Detail::Context))
            })
            .collect()
    } else {
        Vec::new()
    };
    response::query_response_with_meta(&req, &meta, &JobVersionsResponse { diffs: differences, versions: found })
}

/// `GET /v1/job/ID/submission`.
pub async fn submission(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let namespace = req.namespace();
    let version: Option<u64> = req.numeric_parameter("version")?;
    let (meta, found) =
        blocking::query(app, &req, &[WatchKey::Job(NamespacedKey::new(&namespace, &SharedStr::from(id)))], |state| {
            let current = state.job(&namespace, id).map(|job| job.version);
            let version = version.or(current).unwrap_or_default();
            let found = state.job_submission(&namespace, id, version).map(|submission| {
                let job_modify_index = state.job_version(&namespace, id, version).map_or(0, |job| job.job_modify_index);
                (Arc::clone(submission), version, job_modify_index)
            });
            Ok((state.table_index(Table::Jobs), found))
        })
        .await?;
    let (found, version, modify_index) =
        found.ok_or_else(|| ApiError::not_found("job source not found").with_meta(&meta))?;
    let mut value = serde_json::to_value(&*found).map_err(ApiError::internal)?;
    value["JobID"] = id.into();
    value["JobModifyIndex"] = modify_index.into();
    value["Namespace"] = namespace.as_str().into();
    value["Version"] = version.into();
    response::query_response(&req, &meta, &value)
}

/// `GET /v1/job/ID/actions`.
pub async fn actions(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let (meta, _, job) = query_job(app, &req, id, &[Table::Jobs]).await?;
    let tasks = job.task_groups.iter().flat_map(|group| group.tasks.iter().map(move |task| (group, task)));
    let actions = tasks.flat_map(|(group, task)| {
        task.actions.iter().map(|action| JobAction {
            args: action.args.clone().unwrap_or_default(),
            command: action.command.clone(),
            name: action.name.clone(),
            task_group_name: group.name.clone(),
            task_name: task.name.clone(),
        })
    });
    response::query_response(&req, &meta, &actions.collect::<Vec<_>>())
}

/// `GET /v1/job/ID/dependencies` (not in Nomad): the state of each `depends_on` block.
pub async fn dependencies(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    let (meta, state, job) = query_job(app, &req, id, &[Table::Jobs, Table::Allocations]).await?;
    response::query_response(&req, &meta, &nomadd_scheduler::dependencies(&state, &job))
}

async fn query_job(
    app: &App,
    req: &ApiRequest,
    id: &str,
    tables: &'static [Table],
) -> Result<(QueryMeta, Arc<State>, Arc<Job>), ApiError> {
    req.require_get()?;
    let (meta, state) = blocking::wait_for_change(app, req, tables).await?;
    let job = state
        .job(&req.namespace(), id)
        .cloned()
        .ok_or_else(|| ApiError::not_found("job not found").with_meta(&meta))?;
    Ok((meta, state, job))
}

/// `GET /v1/why/job/ID` (not in Nomad): explains why a job is not placed or not running, and what would help.
pub async fn explain(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let namespace = req.namespace();
    let state = app.server()?.state();
    let Some(job) = state.job(&namespace, id) else { return Err(ApiError::not_found("job not found")) };
    app.check_region(req.parameter_or_empty("region"))?;
    let explanations = nomadd_server::jobs::explain(&state, job);
    response::json(
        &req,
        &json!({ "JobID": id, "Namespace": namespace, "Status": job.status, "Explanations": explanations }),
    )
}
