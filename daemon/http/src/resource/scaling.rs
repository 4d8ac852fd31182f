//! Scaling policies, which are stored inside jobs.

use nomadd_acl::NamespaceCapability;
use nomadd_model::{Job, ObjectId, ScalingPolicy};
use nomadd_state::{State, Table, WatchKey};
use serde_json::json;

use crate::app::App;
use crate::blocking;
use crate::error::ApiError;
use crate::ids;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};

/// All policies of jobs that are not stopped, each with its job, whose indexes it shares.
fn policies(state: &State) -> impl Iterator<Item = (&Job, &ScalingPolicy)> {
    state.jobs().filter(|job| !job.stop).flat_map(|job| {
        job.task_groups
            .iter()
            .flat_map(|group| group.scaling.iter().chain(group.tasks.iter().flat_map(|task| &task.scaling_policies)))
            .map(move |policy| (&**job, policy))
    })
}

/// `GET /v1/scaling/policies`; `job`, `type` and `prefix` (of the id) narrow the list.
pub async fn list(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let (namespace_filter, job, kind) =
        (req.namespace_filter(), req.parameter_or_empty("job").to_owned(), req.parameter_or_empty("type").to_owned());
    let prefix = ids::parse_prefix(req.parameter_or_empty("prefix"), "scaling policy")?;
    let (meta, page) = blocking::query(app, &req, &[WatchKey::Table(Table::Jobs)], |state| {
        let page: Vec<_> = policies(state)
            .filter(|(owner, _)| namespace_filter.includes(&owner.namespace) && (job.is_empty() || job == *owner.id))
            .filter(|(_, policy)| kind.is_empty() || policy.kind == kind)
            .filter(|(_, policy)| ids::has_prefix(&policy.id.0, &prefix))
            .map(|(owner, policy)| {
                json!({
                    "ID": policy.id, "Enabled": policy.enabled, "Type": policy.kind, "Target": policy.target,
                    "CreateIndex": owner.create_index, "ModifyIndex": owner.job_modify_index,
                })
            })
            .collect();
        Ok((state.table_index(Table::Jobs), page))
    })
    .await?;
    response::query_response(&req, &meta, &page)
}

/// `GET /v1/scaling/policy/ID`.
pub async fn read(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    // A malformed ID is not an error: no policy has it.
    let id = id.parse::<ObjectId>().ok().filter(|_| !id.is_empty());
    let (meta, found) = blocking::query(app, &req, &[WatchKey::Table(Table::Jobs)], |state| {
        let found = policies(state).find(|(_, policy)| Some(policy.id) == id);
        if let Some((job, _)) = found {
            req.authorization
                .require(&job.namespace, &[NamespaceCapability::ReadScalingPolicy, NamespaceCapability::ReadJob])?;
        }
        let found = found.map(|(job, policy)| ScalingPolicy {
            create_index: job.create_index,
            modify_index: job.job_modify_index,
            ..policy.clone()
        });
        // An autoscaler restarts its evaluation on each response, so changes to other jobs must not raise the index.
        let index = found.as_ref().map_or_else(|| state.table_index(Table::Jobs), |policy| policy.modify_index);
        Ok((index, found))
    })
    .await?;
    response::query_response(
        &req,
        &meta,
        &found.ok_or_else(|| ApiError::not_found("policy not found").with_meta(&meta))?,
    )
}
