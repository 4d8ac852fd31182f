//! Job scaling: changes a group's count within its bounds, records scaling events, and reports the scale status.

use nomadd_model::{
    DesiredStatus, EvaluationId, Job, JobRegisterResponse, JobScaleStatusResponse, JobType, ScalingEvent,
    ScalingRequest, TaskGroupScaleStatus, Trigger,
};
use nomadd_state::{Command, JobScale, State};

use super::{check_registration_allowed, job_modify_index};
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::evaluation;
use crate::server::Server;

/// Sets the count of a group, or only records a scaling event.
pub async fn scale(
    server: &Server,
    caller: &Caller,
    namespace: &str,
    id: &str,
    request: ScalingRequest,
) -> EndpointResult<(u64, JobRegisterResponse)> {
    let ScalingRequest {
        count,
        error,
        job_modify_index: enforced_index,
        message,
        meta,
        namespace: _,
        policy_override: _,
        region: _,
        target,
    } = request;
    let state = server.state();
    check_registration_allowed(server, caller, &state)?;
    let bad_request = |text: String| Err(EndpointError::bad_request(text));
    let Some(group) = target.get("Group").filter(|group| !group.is_empty()) else {
        return bad_request("missing task group name for scaling action".to_owned());
    };
    if error && count.is_some() {
        return bad_request("scaling action should not contain count if error is true".to_owned());
    }
    if count.is_some_and(|count| count < 0) {
        return bad_request("scaling action count can't be negative".to_owned());
    }
    let job = state.job(namespace, id).ok_or_else(|| EndpointError::not_found(format!("job {id:?} not found")))?;
    if job.kind == JobType::SystemBatch {
        return bad_request(format!("cannot scale jobs of type {:?}", job.kind.as_str()));
    }
    if job.kind == JobType::System && count.is_some_and(|count| count > 1) {
        return bad_request("jobs of type \"system\" can only be scaled between 0 and 1".to_owned());
    }
    let Some(task_group) = job.group(group) else {
        return bad_request(format!("task group {group:?} specified for scaling does not exist in job"));
    };
    let previous_count = task_group.count;
    if let Some(count) = count {
        check_bounds(&state, job, group, count, server.config().max_job_count()).map_err(EndpointError::bad_request)?;
    }
    // The new count of a periodic or parameterized job applies to its next children.
    let evaluation = (count.is_some() && !nomadd_state::is_parent_job(job))
        .then(|| evaluation::new_for_job(job, Trigger::Scaling, evaluation::new_id(&server.runtime().random)));
    let eval_id = evaluation.as_ref().map_or(EvaluationId::NONE, |evaluation| evaluation.id);
    let now = server.now().unix_nanos();
    let event = ScalingEvent { count, error, message, meta, previous_count, time: now, ..Default::default() };
    let command = JobScale {
        namespace: namespace.into(),
        id: id.into(),
        group: group.into(),
        count,
        event,
        evaluation,
        enforce_index: (enforced_index != 0).then_some(enforced_index),
        submit_time: now,
        tracked_versions: server.config().job_tracked_versions,
    };
    let committed = server.commit(Command::JobScale(command)).await?;
    let index = committed.index;
    Ok((
        index,
        JobRegisterResponse {
            eval_create_index: if eval_id.is_some() { index } else { 0 },
            eval_id,
            job_modify_index: job_modify_index(&committed.response, index),
            warnings: String::new(),
        },
    ))
}

fn check_bounds(state: &State, job: &Job, group: &str, count: i64, max_total: i64) -> Result<(), String> {
    let has_active_deployment = state
        .latest_deployment(&job.namespace, &job.id)
        .is_some_and(|deployment| deployment.status.is_active() && deployment.job_create_index == job.create_index);
    if has_active_deployment {
        return Err("job scaling blocked due to active deployment".to_owned());
    }
    if let Some(policy) = job.group(group).and_then(|group| group.scaling.as_ref()) {
        if count < policy.min {
            return Err(format!("group count was less than scaling policy minimum: {count} < {}", policy.min));
        }
        if count > policy.max {
            return Err(format!("group count was greater than scaling policy maximum: {count} > {}", policy.max));
        }
    }
    let other_counts = job.task_groups.iter().filter(|other| other.name != *group).map(|other| other.count);
    let total = other_counts.fold(count, i64::saturating_add);
    if total > max_total {
        return Err(format!("total count was greater than configured job_max_count: {total} > {max_total}"));
    }
    Ok(())
}

/// The scale status of a job's groups; `None` if the job does not exist.
pub fn scale_status(state: &State, namespace: &str, id: &str) -> Option<JobScaleStatusResponse> {
    let job = state.job(namespace, id)?;
    let deployment = state.latest_deployment(namespace, id);
    let mut status = JobScaleStatusResponse {
        job_create_index: job.create_index,
        job_id: job.id.to_string(),
        job_modify_index: job.job_modify_index,
        job_stopped: job.stop,
        namespace: job.namespace.to_string(),
        ..Default::default()
    };
    for group in &job.task_groups {
        let group_status = TaskGroupScaleStatus { desired: group.count, ..Default::default() };
        status.task_groups.insert(group.name.to_string(), group_status);
    }
    for allocation in state.allocations_by_job(namespace, id) {
        let live = allocation.desired_status == DesiredStatus::Run && !allocation.client_status.is_terminal();
        let Some(group) = status.task_groups.get_mut(allocation.task_group.as_str()) else { continue };
        if !live {
            continue;
        }
        group.placed += 1;
        group.running += i64::from(allocation.client_status == nomadd_model::ClientStatus::Running);
        let is_in_deployment = deployment.is_some_and(|deployment| deployment.id == allocation.deployment_id);
        match allocation.deployment_status.as_ref().and_then(|status| status.healthy).filter(|_| is_in_deployment) {
            Some(true) => group.healthy += 1,
            Some(false) => group.unhealthy += 1,
            None => {}
        }
    }
    for (group, events) in state.scaling_events(namespace, id) {
        if let Some(group) = status.task_groups.get_mut(group.as_str()) {
            group.events.clone_from(events);
        }
    }
    Some(status)
}
