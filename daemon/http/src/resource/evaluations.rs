//! Evaluations: list, count, read, their allocations, delete.

use nomadd_model::{EvalCountResponse, EvalDeleteRequest, Evaluation, EvaluationId};
use nomadd_server::evaluations;
use nomadd_state::{State, Table, WatchKey};

use crate::app::App;
use crate::blocking;
use crate::error::ApiError;
use crate::page::Paging;
use crate::request::ApiRequest;
use crate::response::{self, ApiResult};
use crate::{ids, view};

/// `GET` and `DELETE /v1/evaluations`.
pub async fn list_or_delete(app: &App, mut req: ApiRequest) -> ApiResult {
    if req.method == axum::http::Method::DELETE {
        let request: EvalDeleteRequest = req.json().await?;
        let ids = select_for_deletion(&app.server()?.state(), &req.namespace(), &request)?;
        let (index, result) = evaluations::delete(app.server()?, &app.caller(&req)?, &ids).await?;
        return response::write_response(&req, index, &result);
    }
    list(app, req).await
}

/// The evaluations that a delete request selects: by ID, or by a filter within its namespace.
fn select_for_deletion(
    state: &State,
    namespace: &str,
    request: &EvalDeleteRequest,
) -> Result<Vec<EvaluationId>, ApiError> {
    if request.eval_ids.is_empty() == request.filter.is_empty() {
        return Err(ApiError::bad_request("evals must be deleted by either ID or filter"));
    }
    if !request.eval_ids.is_empty() {
        return request.eval_ids.iter().map(|id| ids::parse(id, "eval")).collect();
    }
    let filter = crate::filter::Filter::parse(&request.filter).map_err(ApiError::bad_request)?;
    let mut ids = Vec::new();
    for evaluation in state.evaluations().filter(|found| is_in_namespace(namespace, found)) {
        let mut object = serde_json::to_value(&**evaluation).map_err(ApiError::internal)?;
        for field in Evaluation::FIELDS {
            if object.get(field).is_none() {
                object[field] = serde_json::Value::Null;
            }
        }
        if filter.matches(&object).map_err(ApiError::bad_request)? {
            ids.push(evaluation.id);
        }
    }
    Ok(ids)
}

/// `*` is every namespace.
fn is_in_namespace(namespace: &str, evaluation: &Evaluation) -> bool {
    namespace == "*" || evaluation.namespace == *namespace
}

async fn list(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let paging = Paging::from_request(&req)?;
    let prefix = ids::parse_prefix(req.parameter_or_empty("prefix"), "eval")?;
    let by_id = !prefix.is_empty();
    blocking::list(app, &req, "evaluations", &[Table::Evaluations], |state| {
        let mut found = matching_evaluations(state, &req, &prefix);
        if !by_id {
            found.sort_by_key(|evaluation| (evaluation.create_index, evaluation.id));
        }
        let page = paging.page(
            found.into_iter(),
            |evaluation| (if by_id { 0 } else { evaluation.create_index }, evaluation.id),
            |evaluation| ids::format_page_token(by_id, evaluation.create_index, evaluation.id),
            |token| ids::parse_page_token(by_id, token),
            |paging, evaluation| paging.matches_filter(&***evaluation, Evaluation::FIELDS),
            |evaluation| Evaluation::clone(evaluation),
        )?;
        blocking::serialize_page(&req, page)
    })
    .await
}

/// The evaluations of a request's namespace, job, status and prefix, by id.
fn matching_evaluations<'a>(state: &'a State, req: &ApiRequest, prefix: &str) -> Vec<&'a std::sync::Arc<Evaluation>> {
    let (namespace_filter, job, status) =
        (req.namespace_filter(), req.parameter_or_empty("job"), req.parameter_or_empty("status"));
    state
        .evaluations()
        .filter(|evaluation| ids::has_prefix(&evaluation.id.0, prefix))
        .filter(|evaluation| namespace_filter.includes(&evaluation.namespace))
        .filter(|evaluation| job.is_empty() || evaluation.job_id == job)
        .filter(|evaluation| status.is_empty() || evaluation.status.as_str() == status)
        .collect()
}

/// `GET /v1/evaluations/count`.
pub async fn count(app: &App, req: ApiRequest) -> ApiResult {
    req.require_get()?;
    let paging = Paging::from_request(&req)?;
    let prefix = ids::parse_prefix(req.parameter_or_empty("prefix"), "eval")?;
    let (meta, count) = blocking::query(app, &req, &[WatchKey::Table(Table::Evaluations)], |state| {
        let mut count = 0;
        for evaluation in matching_evaluations(state, &req, &prefix) {
            count += i64::from(paging.matches_filter(&**evaluation, Evaluation::FIELDS)?);
        }
        Ok((state.table_index(Table::Evaluations), count))
    })
    .await?;
    response::query_response_with_meta(&req, &meta, &EvalCountResponse { count })
}

/// `GET /v1/evaluation/ID`.
pub async fn read(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let id: EvaluationId = ids::parse(id, "eval").map_err(|error| error.with_context("failed to lookup eval"))?;
    let related = req.flag("related")?;
    let (meta, found) = blocking::query(app, &req, &[WatchKey::Evaluation(id)], |state| {
        let Some(evaluation) = state.evaluation(id) else { return Ok((state.table_index(Table::Evaluations), None)) };
        let mut value = serde_json::to_value(&**evaluation).map_err(ApiError::internal)?;
        if related {
            let stubs: Vec<_> = related_evaluations(state, evaluation).into_iter().map(stub).collect();
            value["RelatedEvals"] = serde_json::to_value(stubs).map_err(ApiError::internal)?;
        }
        Ok((evaluation.modify_index, Some(value)))
    })
    .await?;
    response::query_response(&req, &meta, &found.ok_or_else(|| ApiError::not_found("eval not found").with_meta(&meta))?)
}

/// The evaluations linked to this one, directly or transitively. The search is bounded by the job's evaluations.
fn related_evaluations<'a>(state: &'a State, evaluation: &Evaluation) -> Vec<&'a Evaluation> {
    let mut seen = std::collections::BTreeSet::from([evaluation.id]);
    let mut pending = vec![evaluation.next_eval, evaluation.previous_eval, evaluation.blocked_eval];
    let mut found = Vec::new();
    while let Some(id) = pending.pop() {
        if id.is_none() || !seen.insert(id) {
            continue;
        }
        if let Some(related) = state.evaluation(id) {
            pending.extend([related.next_eval, related.previous_eval, related.blocked_eval]);
            found.push(&**related);
        }
    }
    found
}

fn stub(evaluation: &Evaluation) -> nomadd_model::EvaluationStub {
    nomadd_model::EvaluationStub {
        blocked_eval: evaluation.blocked_eval,
        create_index: evaluation.create_index,
        create_time: evaluation.create_time,
        deployment_id: evaluation.deployment_id,
        id: evaluation.id,
        job_id: evaluation.job_id.clone(),
        modify_index: evaluation.modify_index,
        modify_time: evaluation.modify_time,
        namespace: evaluation.namespace.clone(),
        next_eval: evaluation.next_eval,
        node_id: evaluation.node_id,
        previous_eval: evaluation.previous_eval,
        priority: evaluation.priority,
        status: evaluation.status,
        status_description: evaluation.status_description.clone(),
        triggered_by: evaluation.triggered_by,
        kind: evaluation.kind.clone(),
        wait_until: evaluation.wait_until,
    }
}

/// `GET /v1/evaluation/ID/allocations`.
pub async fn allocations(app: &App, req: ApiRequest, id: &str) -> ApiResult {
    req.require_get()?;
    let id: EvaluationId = ids::parse(id, "eval")?;
    let parts = super::allocations::requested_stub_parts(&req)?;
    let (meta, stubs) = blocking::query(app, &req, &[WatchKey::Table(Table::Allocations)], |state| {
        let stubs: Vec<_> = state
            .allocations_by_evaluation(id)
            .map(|allocation| view::allocation_stub(state, allocation, parts))
            .collect();
        let index = stubs.iter().map(|allocation| allocation.modify_index).max();
        Ok((index.unwrap_or_else(|| state.table_index(Table::Allocations)), stubs))
    })
    .await?;
    response::query_response(&req, &meta, &stubs)
}

#[cfg(test)]
mod tests {
    use nomadd_model::Time;
    use nomadd_state::{Command, EvaluationUpsert};

    use super::*;

    #[test]
    fn a_filter_selects_only_in_the_requested_namespace() {
        let mut state = State::new();
        let evaluation = |number, namespace: &str| Evaluation {
            id: EvaluationId([number; 16]),
            namespace: namespace.into(),
            job_id: "web".into(),
            ..Evaluation::default()
        };
        let evaluations = vec![evaluation(1, "default"), evaluation(2, "other")];
        state.apply(5, Time(1), Command::EvaluationUpsert(EvaluationUpsert { evaluations }));
        let request = EvalDeleteRequest { filter: "JobID == web".into(), ..EvalDeleteRequest::default() };
        for (namespace, expected) in [("default", &[1][..]), ("other", &[2]), ("*", &[1, 2]), ("third", &[])] {
            let ids: Vec<u8> =
                select_for_deletion(&state, namespace, &request).unwrap().iter().map(|id| id.0[0]).collect();
            assert_eq!(ids, expected, "{namespace}");
        }
    }
}
