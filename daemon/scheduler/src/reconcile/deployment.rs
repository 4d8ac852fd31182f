//! Deployment rules: selects the current deployment, and decides when to create one and when a group is complete.

use std::sync::Arc;

use nomadd_model::{
    Allocation, Deployment, DeploymentId, DeploymentState, DeploymentStatus, DeploymentStatusUpdate, Job, TaskGroup,
    UpdateStrategy,
};

use crate::reconcile::ReconcileContext;
use crate::reconcile::classify::{self, is_unknown_with_replacement};

/// Status descriptions of deployments.
pub mod status_description {
    /// The deployment is in progress.
    pub const RUNNING: &str = "Deployment is running";
    /// It continues once an operator promotes its canaries.
    pub const NEEDS_PROMOTION: &str = "Deployment is running but requires manual promotion";
    /// It continues once its canaries are healthy.
    pub const AUTO_PROMOTION: &str = "Deployment is running pending automatic promotion";
    /// All groups are healthy.
    pub const SUCCESSFUL: &str = "Deployment completed successfully";
    /// The job was stopped.
    pub const STOPPED: &str = "Cancelled because job is stopped";
    /// A newer version took over.
    pub const NEWER: &str = "Cancelled due to newer version of job";
    /// Another deployment was created concurrently.
    pub const SUPERSEDED: &str = "Cancelled due to newer deployment of job";
}

/// A group's update strategy, if it requires a deployment.
pub fn update_strategy(group: &TaskGroup) -> Option<&UpdateStrategy> {
    group.update.as_ref().filter(|update| update.max_parallel > 0)
}

/// Returns the deployment of the job's current version, and the cancellation of an outdated one.
pub fn current_and_cancellation<'a>(
    job: Option<&Job>,
    latest: Option<&'a Deployment>,
) -> (Option<&'a Deployment>, Option<DeploymentStatusUpdate>) {
    let Some(deployment) = latest else { return (None, None) };
    let cancel = |description: &str| {
        deployment.status.is_active().then(|| DeploymentStatusUpdate {
            deployment_id: deployment.id,
            status: DeploymentStatus::Cancelled,
            description: description.into(),
        })
    };
    let Some(job) = job.filter(|job| !job.stop) else { return (None, cancel(status_description::STOPPED)) };
    if !deployment.belongs_to_job_version(job) {
        return (None, cancel(status_description::NEWER));
    }
    // A successful deployment no longer limits anything.
    if deployment.status == DeploymentStatus::Successful { (None, None) } else { (Some(deployment), None) }
}

/// Cancels active deployments other than the newest. The scheduler that created the newest had not seen them, and
/// nothing else would end them.
pub fn cancel_superseded<'a>(
    earlier: impl Iterator<Item = &'a Arc<Deployment>>,
) -> impl Iterator<Item = DeploymentStatusUpdate> {
    earlier.filter(|deployment| deployment.status.is_active()).map(|deployment| DeploymentStatusUpdate {
        deployment_id: deployment.id,
        status: DeploymentStatus::Cancelled,
        description: status_description::SUPERSEDED.into(),
    })
}

/// The status update for a successful deployment.
pub fn success_update(id: DeploymentId) -> DeploymentStatusUpdate {
    DeploymentStatusUpdate {
        deployment_id: id,
        status: DeploymentStatus::Successful,
        description: status_description::SUCCESSFUL.into(),
    }
}

/// A group's initial state in a new deployment.
pub fn initial_group_state(update: &UpdateStrategy, desired_total: i64, desired_canaries: i64) -> DeploymentState {
    DeploymentState {
        auto_promote: update.auto_promote,
        auto_revert: update.auto_revert,
        desired_canaries,
        desired_total,
        progress_deadline: update.progress_deadline,
        ..DeploymentState::default()
    }
}

/// The description of a running deployment.
pub fn running_description(deployment: &Deployment) -> &'static str {
    let canary_groups = || deployment.task_groups.values().filter(|state| state.desired_canaries > 0);
    if canary_groups().all(|state| state.promoted) {
        status_description::RUNNING
    } else if canary_groups().all(|state| state.auto_promote) {
        status_description::AUTO_PROMOTION
    } else {
        status_description::NEEDS_PROMOTION
    }
}

/// Whether the deployment currently blocks placements and updates.
pub fn blocks_progress(cx: &ReconcileContext<'_>) -> bool {
    cx.deployment
        .is_some_and(|deployment| matches!(deployment.status, DeploymentStatus::Paused | DeploymentStatus::Failed))
}

/// How many more allocations may be replaced now. Each of the deployment's allocations in `others` whose health is
/// undecided lowers the limit by one, and an unhealthy one lowers it to zero.
pub fn remaining_parallel_updates<'a>(
    deployment: &Deployment,
    others: impl Iterator<Item = &'a Arc<Allocation>>,
    max_parallel: usize,
) -> usize {
    let mut remaining = max_parallel;
    for other in others.filter(|other| other.deployment_id == deployment.id && !is_unknown_with_replacement(other)) {
        match other.deployment_status.as_ref().and_then(|status| status.healthy) {
            Some(false) => return 0,
            Some(true) => {}
            None => remaining = remaining.saturating_sub(1),
        }
    }
    remaining
}

/// Whether an allocation was never healthy and its deployment has failed. Such an allocation is not rescheduled.
pub fn never_healthy_in_failed_deployment(current: Option<&Deployment>, allocation: &Allocation) -> bool {
    let has_failed = |deployment: &Deployment| {
        deployment.status == DeploymentStatus::Failed && deployment.id == allocation.deployment_id
    };
    current.is_some_and(has_failed) && !classify::is_healthy(allocation)
}

/// Whether the deployment allows placements that do not replace another allocation.
pub fn allows_new_placements(current: Option<&Deployment>, group: &str) -> bool {
    match current {
        Some(deployment) if deployment.status == DeploymentStatus::Failed => is_not_known_broken(deployment, group),
        Some(deployment) if deployment.status == DeploymentStatus::Paused => false,
        _ => true,
    }
}

/// Whether nothing shows that a group is broken in this version. A deployment can also fail for lack of capacity.
fn is_not_known_broken(deployment: &Deployment, group: &str) -> bool {
    let state = deployment.task_groups.get(group);
    state.is_none_or(|state| state.healthy_allocs > 0 || state.unhealthy_allocs == 0)
}

/// Whether a group waits for its canaries to be promoted.
pub fn is_canarying(current: Option<&Deployment>, group: &str) -> bool {
    let state = current.and_then(|deployment| deployment.task_groups.get(group));
    state.is_some_and(|state| state.desired_canaries > 0 && !state.promoted)
}

/// Whether all of a group's allocations in the deployment are healthy.
pub fn is_healthy(deployment: &Deployment, group: &str) -> bool {
    deployment.task_groups.get(group).is_none_or(|state| {
        state.healthy_allocs >= state.desired_total.max(state.desired_canaries)
            && (state.desired_canaries == 0 || state.promoted)
    })
}
