//! The deployment of a service job: which one counts, when a new one is made, when a group's part is done.

use std::sync::Arc;

use nomadd_model::{
    Allocation, Deployment, DeploymentId, DeploymentState, DeploymentStatus, DeploymentStatusUpdate, Job, TaskGroup,
    UpdateStrategy,
};

use crate::reconcile::Situation;
use crate::reconcile::classify::{self, is_replaced};

/// The descriptions that deployments carry.
pub mod text {
    /// It goes on.
    pub const RUNNING: &str = "Deployment is running";
    /// It goes on once an operator promotes its canaries.
    pub const NEEDS_PROMOTION: &str = "Deployment is running but requires manual promotion";
    /// It goes on once its canaries are healthy.
    pub const AUTO_PROMOTION: &str = "Deployment is running pending automatic promotion";
    /// All groups are healthy.
    pub const SUCCESSFUL: &str = "Deployment completed successfully";
    /// The job was stopped.
    pub const STOPPED: &str = "Cancelled because job is stopped";
    /// A newer version took over.
    pub const NEWER: &str = "Cancelled due to newer version of job";
    /// Another one was begun at the same time.
    pub const OVERTAKEN: &str = "Cancelled due to newer deployment of job";
}

/// The update block of a group, when it asks for a deployment.
pub fn strategy(group: &TaskGroup) -> Option<&UpdateStrategy> {
    group.update.as_ref().filter(|update| update.max_parallel > 0)
}

/// The deployment that counts for a job's version, and the one that has to be cancelled.
pub fn current<'a>(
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
    let Some(job) = job.filter(|job| !job.stop) else { return (None, cancel(text::STOPPED)) };
    if !deployment.is_of(job) {
        return (None, cancel(text::NEWER));
    }
    // What is done does not hold anything back any more.
    if deployment.status == DeploymentStatus::Successful { (None, None) } else { (Some(deployment), None) }
}

/// Ends what goes on of a job's deployments beside the newest: whoever began that one had not seen it yet, and nobody else looks at it.
pub fn overtaken<'a>(
    earlier: impl Iterator<Item = &'a Arc<Deployment>>,
) -> impl Iterator<Item = DeploymentStatusUpdate> {
    earlier.filter(|found| found.status.is_active()).map(|found| DeploymentStatusUpdate {
        deployment_id: found.id,
        status: DeploymentStatus::Cancelled,
        description: text::OVERTAKEN.into(),
    })
}

/// The end of a deployment that went well.
pub fn success(id: DeploymentId) -> DeploymentStatusUpdate {
    DeploymentStatusUpdate {
        deployment_id: id,
        status: DeploymentStatus::Successful,
        description: text::SUCCESSFUL.into(),
    }
}

/// A group's part of a new deployment.
pub fn state_for(update: &UpdateStrategy, desired_total: i64, desired_canaries: i64) -> DeploymentState {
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
    let groups = || deployment.task_groups.values().filter(|state| state.desired_canaries > 0);
    if groups().all(|state| state.promoted) {
        text::RUNNING
    } else if groups().all(|state| state.auto_promote) {
        text::AUTO_PROMOTION
    } else {
        text::NEEDS_PROMOTION
    }
}

/// Whether a deployment lets nothing new happen.
pub fn holds_back(situation: &Situation<'_>) -> bool {
    situation
        .deployment
        .is_some_and(|deployment| matches!(deployment.status, DeploymentStatus::Paused | DeploymentStatus::Failed))
}

/// How many of `most` allocations of a group may be replaced now, by those of the `others` that are a deployment's: one
/// fewer for each that is not judged yet, and none while one is unhealthy.
pub fn room<'a>(deployment: &Deployment, others: impl Iterator<Item = &'a Arc<Allocation>>, most: usize) -> usize {
    let mut room = most;
    for other in others.filter(|other| other.deployment_id == deployment.id && !is_replaced(other)) {
        match other.deployment_status.as_ref().and_then(|status| status.healthy) {
            Some(false) => return 0,
            Some(true) => {}
            None => room = room.saturating_sub(1),
        }
    }
    room
}

/// Whether an allocation was never healthy and its deployment has failed: when it fails, nothing takes its place.
pub fn has_failed_with(current: Option<&Deployment>, allocation: &Allocation) -> bool {
    let has_failed =
        |found: &Deployment| found.status == DeploymentStatus::Failed && found.id == allocation.deployment_id;
    current.is_some_and(has_failed) && !classify::is_healthy(allocation)
}

/// Whether allocations of a group may be placed that take nobody's place.
pub fn lets_add(current: Option<&Deployment>, group: &str) -> bool {
    match current {
        Some(found) if found.status == DeploymentStatus::Failed => may_work(found, group),
        Some(found) if found.status == DeploymentStatus::Paused => false,
        _ => true,
    }
}

/// Whether a group may work in this version for all that is known: a deployment also fails when there is no room for all.
fn may_work(deployment: &Deployment, group: &str) -> bool {
    let state = deployment.task_groups.get(group);
    state.is_none_or(|state| state.healthy_allocs > 0 || state.unhealthy_allocs == 0)
}

/// Whether a group waits for its canaries to be promoted.
pub fn is_canarying(current: Option<&Deployment>, group: &str) -> bool {
    let state = current.and_then(|deployment| deployment.task_groups.get(group));
    state.is_some_and(|state| state.desired_canaries > 0 && !state.promoted)
}

/// Whether a group's part is healthy to the last allocation.
pub fn is_healthy(deployment: &Deployment, group: &str) -> bool {
    deployment.task_groups.get(group).is_none_or(|state| {
        state.healthy_allocs >= state.desired_total.max(state.desired_canaries)
            && (state.desired_canaries == 0 || state.promoted)
    })
}
