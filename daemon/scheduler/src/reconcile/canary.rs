//! Canaries of service jobs: allocations of a new version that run alongside the old ones until they are promoted.

use std::collections::BTreeSet;
use std::sync::Arc;

use nomadd_model::{Allocation, AllocationId, DeploymentId, DeploymentStatus, TaskGroup};

use crate::reconcile::classify::{is_terminal, is_unknown_with_replacement};
use crate::reconcile::deployment::{self, update_strategy};
use crate::reconcile::names::allocation_name_index;
use crate::reconcile::{AllocationSet, ReconcileContext};

/// The allocations of a group by their role in a rollout.
#[derive(Default)]
pub struct AllocationsByRole {
    /// Canaries that await promotion.
    pub canaries: Vec<Arc<Allocation>>,
    /// Canaries of a deployment that failed or was cancelled before their promotion.
    pub abandoned: Vec<Arc<Allocation>>,
    /// All other allocations.
    pub regular: Vec<Arc<Allocation>>,
}

/// The version that keeps a group at its count while canaries await promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BaselineVersion {
    /// The job version.
    pub version: u64,
    /// The deployment that rolled it out.
    pub deployment: DeploymentId,
}

/// Whether an allocation is a canary that has not been promoted.
pub fn is_canary(allocation: &Allocation) -> bool {
    allocation.deployment_status.as_ref().is_some_and(|status| status.canary)
}

impl AllocationsByRole {
    /// Partitions the allocations of a group.
    pub fn new(cx: &ReconcileContext<'_>, allocations: Vec<Arc<Allocation>>) -> Self {
        let mut roles = Self::default();
        let current = cx.deployment.filter(|deployment| deployment.status != DeploymentStatus::Failed);
        for allocation in allocations {
            let role = match current {
                _ if !is_canary(&allocation) => &mut roles.regular,
                Some(deployment) if deployment.id == allocation.deployment_id => &mut roles.canaries,
                _ => &mut roles.abandoned,
            };
            role.push(allocation);
        }
        roles
    }
}

impl BaselineVersion {
    /// The newest earlier version among the regular allocations. The state keeps a version while allocations refer to
    /// it, so it can be placed even after it has left the job's version history.
    pub fn from_allocations(cx: &ReconcileContext<'_>, regular: &[Arc<Allocation>]) -> Option<Self> {
        let earlier = regular.iter().filter(|allocation| is_of_earlier_version(cx, allocation));
        let newest = earlier.max_by_key(|allocation| (allocation.job_version, allocation.deployment_id))?;
        Some(Self { version: newest.job_version, deployment: newest.deployment_id })
    }
}

fn is_of_earlier_version(cx: &ReconcileContext<'_>, allocation: &Allocation) -> bool {
    cx.job.is_some_and(|job| job.create_index == allocation.job_create_index && job.version != allocation.job_version)
}

/// The number of canaries that a group needs before its update can proceed; 0 if they are promoted or none are needed.
pub fn desired_count(cx: &ReconcileContext<'_>, group: &TaskGroup, destructive: &AllocationSet) -> usize {
    // Canaries protect running allocations. A failed allocation is replaced directly, as after a revert.
    let is_update =
        || destructive.values().any(|allocation| !is_terminal(allocation) && is_of_earlier_version(cx, allocation));
    let count = match cx.deployment.and_then(|deployment| deployment.task_groups.get(&group.name)) {
        Some(state) if deployment::is_canarying(cx.deployment, &group.name) => state.desired_canaries,
        None if !cx.is_batch_job && !cx.version_had_deployment(&group.name) && is_update() => {
            update_strategy(group).map_or(0, |update| update.canary)
        }
        _ => 0,
    };
    usize::try_from(count).unwrap_or(0)
}

/// The indexes for new canaries: first those of the allocations to replace, then the lowest ones that no canary has.
pub fn pick_indexes(destructive: &AllocationSet, mut taken: BTreeSet<u64>, count: usize) -> Vec<u64> {
    let to_replace: BTreeSet<u64> = destructive.values().map(|allocation| allocation_name_index(allocation)).collect();
    to_replace.into_iter().chain(0..).filter(|index| taken.insert(*index)).take(count).collect()
}

/// The old allocations whose names promoted canaries have taken over.
pub fn superseded(cx: &ReconcileContext<'_>, group: &str, untainted: &AllocationSet) -> Vec<AllocationId> {
    let state = cx.latest_deployment.and_then(|deployment| deployment.task_groups.get(group));
    let placed = state.filter(|state| state.promoted).map_or(&[][..], |state| &state.placed_canaries);
    let live = placed.iter().filter_map(|id| untainted.get(id)).filter(|allocation| !is_terminal(allocation));
    let (indexes, versions): (BTreeSet<u64>, Vec<u64>) =
        live.map(|allocation| (allocation_name_index(allocation), allocation.job_version)).unzip();
    let Some(version) = versions.into_iter().min() else { return Vec::new() };
    let old = untainted
        .values()
        .filter(|allocation| allocation.job_version < version && indexes.contains(&allocation_name_index(allocation)));
    old.filter(|allocation| !allocation.desired_status.is_terminal() && !is_unknown_with_replacement(allocation))
        .map(|allocation| allocation.id)
        .collect()
}
