//! Deployment endpoints: promote, pause, resume, fail, unblock, and set allocation health.

pub(crate) mod auto_revert;

use std::collections::BTreeSet;
use std::sync::Arc;

use nomadd_model::{
    AllocationId, Deployment, DeploymentId, DeploymentStatus, DeploymentStatusUpdate, DeploymentUpdateResponse,
    Evaluation, EvaluationId, SharedStr,
};
use nomadd_scheduler::reconcile::deployment::{running_description, status_description};
use nomadd_state::{Command, DeploymentAllocHealth, DeploymentPromote, DeploymentStatusSet, State};

use self::auto_revert::Rollback;
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::leader::new_evaluation_for_deployment;
use crate::server::Server;

/// Whether to pause or resume a deployment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PauseAction {
    /// Pause the deployment.
    Pause,
    /// Resume the deployment.
    Resume,
}

/// Pauses or resumes a deployment.
pub async fn set_paused(
    server: &Server,
    _caller: &Caller,
    id: DeploymentId,
    action: PauseAction,
) -> EndpointResult<(u64, DeploymentUpdateResponse)> {
    let state = server.state();
    let deployment = find_deployment(&state, id)?;
    let (status, description, evaluation) = match action {
        PauseAction::Pause => {
            require_active(deployment, "pause")?;
            (DeploymentStatus::Paused, "Deployment is paused", None)
        }
        PauseAction::Resume => {
            require_active(deployment, "resume")?;
            let evaluation = new_evaluation_for_deployment(server, &state, deployment);
            (DeploymentStatus::Running, running_description(deployment), evaluation)
        }
    };
    set_status(server, id, status, description, evaluation, Rollback::Disabled).await
}

/// Fails a deployment; the job reverts to its newest stable version if any group has `auto_revert`.
pub async fn fail(
    server: &Server,
    _caller: &Caller,
    id: DeploymentId,
) -> EndpointResult<(u64, DeploymentUpdateResponse)> {
    let state = server.state();
    let deployment = find_deployment(&state, id)?;
    require_active(deployment, "fail")?;
    let evaluation = new_evaluation_for_deployment(server, &state, deployment);
    let reverts = deployment.task_groups.values().any(|group| group.auto_revert);
    let rollback = if reverts { Rollback::for_deployment(&state, deployment) } else { Rollback::Disabled };
    set_status(server, id, DeploymentStatus::Failed, "Deployment marked as failed", evaluation, rollback).await
}

/// Promotes the canaries of some groups, or of all. The state machine checks their health, so either every group is
/// promoted or none is.
pub async fn promote(
    server: &Server,
    _caller: &Caller,
    id: DeploymentId,
    groups: Option<Vec<SharedStr>>,
) -> EndpointResult<(u64, DeploymentUpdateResponse)> {
    let state = server.state();
    let deployment = find_deployment(&state, id)?;
    require_active(deployment, "promote")?;
    if groups.as_ref().is_some_and(Vec::is_empty) {
        return Err(EndpointError::server_error("no canaries to promote: set All, or name the task groups in Groups"));
    }
    let evaluation = new_evaluation_for_deployment(server, &state, deployment);
    let eval_id = eval_id_or_none(evaluation.as_ref());
    let command = DeploymentPromote { id, groups: groups.unwrap_or_default(), evaluation };
    let index = server.commit(Command::DeploymentPromote(command)).await?.index;
    Ok((index, response(index, eval_id)))
}

/// Completes a deployment that waits for other regions. Only multiregion deployments block, so any other one is
/// rejected.
pub async fn unblock(
    server: &Server,
    _caller: &Caller,
    id: DeploymentId,
) -> EndpointResult<(u64, DeploymentUpdateResponse)> {
    let state = server.state();
    let deployment = find_deployment(&state, id)?;
    require_active(deployment, "unblock")?;
    if deployment.status != DeploymentStatus::Blocked {
        return Err(EndpointError::server_error(format!(
            "can't unblock {} deployment: only multiregion deployments become blocked; use promote or resume",
            deployment.status
        )));
    }
    set_status(server, id, DeploymentStatus::Successful, status_description::SUCCESSFUL, None, Rollback::Disabled).await
}

/// Sets the health of allocations manually. One unhealthy allocation fails the deployment.
pub async fn set_health(
    server: &Server,
    _caller: &Caller,
    id: DeploymentId,
    healthy: Vec<AllocationId>,
    unhealthy: Vec<AllocationId>,
) -> EndpointResult<(u64, DeploymentUpdateResponse)> {
    if healthy.is_empty() && unhealthy.is_empty() {
        return Err(EndpointError::bad_request("must specify at least one healthy/unhealthy allocation ID"));
    }
    let healthy_ids: BTreeSet<_> = healthy.iter().collect();
    if let Some(duplicate) = unhealthy.iter().find(|id| healthy_ids.contains(id)) {
        return Err(EndpointError::bad_request(format!(
            "alloc {:?} is listed as both healthy and unhealthy",
            duplicate.to_string()
        )));
    }
    let state = server.state();
    let deployment = find_deployment(&state, id)?;
    require_active(deployment, "set health of allocations for a")?;
    for allocation_id in healthy.iter().chain(&unhealthy) {
        let stored = state.allocation(*allocation_id);
        let stored =
            stored.ok_or_else(|| EndpointError::not_found(format!("unknown alloc {:?}", allocation_id.to_string())))?;
        if stored.deployment_id != id {
            let text = format!("alloc {:?} is not part of deployment {:?}", allocation_id.to_string(), id.to_string());
            return Err(EndpointError::server_error(text));
        }
    }
    let evaluation = new_evaluation_for_deployment(server, &state, deployment);
    let eval_id = eval_id_or_none(evaluation.as_ref());
    let mut groups = unhealthy.iter().filter_map(|id| deployment.task_groups.get(&state.allocation(*id)?.task_group));
    let rollback = if groups.any(|group| group.auto_revert) {
        Rollback::for_deployment(&state, deployment)
    } else {
        Rollback::Disabled
    };
    let update = (!unhealthy.is_empty()).then(|| DeploymentStatusUpdate {
        deployment_id: id,
        status: DeploymentStatus::Failed,
        description: rollback.describe("Failed due to unhealthy allocations"),
    });
    let reverted_job_version = rollback.version();
    let command =
        DeploymentAllocHealth { id, healthy, unhealthy, evaluation, update, revert: rollback.into_command(server) };
    let index = server.commit(Command::DeploymentAllocHealth(command)).await?.index;
    Ok((index, DeploymentUpdateResponse { reverted_job_version, ..response(index, eval_id) }))
}

async fn set_status(
    server: &Server,
    id: DeploymentId,
    status: DeploymentStatus,
    description: &str,
    evaluation: Option<Evaluation>,
    rollback: Rollback,
) -> EndpointResult<(u64, DeploymentUpdateResponse)> {
    let eval_id = eval_id_or_none(evaluation.as_ref());
    let update = DeploymentStatusUpdate { deployment_id: id, status, description: rollback.describe(description) };
    let reverted_job_version = rollback.version();
    let command = DeploymentStatusSet { update, evaluation, revert: rollback.into_command(server) };
    let index = server.commit(Command::DeploymentStatus(command)).await?.index;
    Ok((index, DeploymentUpdateResponse { reverted_job_version, ..response(index, eval_id) }))
}

fn eval_id_or_none(evaluation: Option<&Evaluation>) -> EvaluationId {
    evaluation.map_or(EvaluationId::NONE, |evaluation| evaluation.id)
}

fn response(index: u64, eval_id: EvaluationId) -> DeploymentUpdateResponse {
    DeploymentUpdateResponse {
        deployment_modify_index: index,
        eval_create_index: if eval_id.is_some() { index } else { 0 },
        eval_id,
        reverted_job_version: None,
    }
}

fn find_deployment(state: &State, id: DeploymentId) -> EndpointResult<&Arc<Deployment>> {
    state.deployment(id).ok_or_else(|| EndpointError::not_found("deployment not found"))
}

fn require_active(deployment: &Deployment, action: &str) -> EndpointResult<()> {
    if deployment.status.is_active() {
        return Ok(());
    }
    Err(EndpointError::server_error(format!("can't {action} terminal deployment")))
}
