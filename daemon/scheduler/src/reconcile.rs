//! Reconciliation: computes the changes that bring a group's allocations to the job's desired state.
//!
//! This is a pure function of the allocations, job, nodes and deployment. It returns lists and counts; the generic
//! scheduler then finds nodes for the placements. System jobs have their own reconciler in `system`.

use std::sync::Arc;

use nomadd_model::{
    Allocation, AllocationId, ClientStatus, Deployment, DeploymentState, DesiredUpdates, DisconnectRules, Evaluation,
    EvaluationId, Job, Node, NodeId, TaskGroup, Time, Trigger,
};

pub mod canary;
pub mod classify;
pub mod deployment;
pub mod group;
pub mod names;
pub mod reconnect;

pub use nomadd_state::reschedule;

/// The descriptions of stopped allocations. Scripts depend on them.
pub mod reason {
    /// The count was lowered, or the group or job was removed.
    pub const NOT_NEEDED: &str = "alloc not needed due to job update";
    /// After a reconnect, this allocation's original or replacement was kept instead of it.
    pub const RECONNECTED: &str = "alloc not needed due to disconnected client reconnect";
    /// The node is drained.
    pub const MIGRATING: &str = "alloc is being migrated";
    /// A destructive update.
    pub const UPDATING: &str = "alloc is being updated due to job update";
    /// The node is down.
    pub const LOST: &str = "alloc is lost since its node is down";
    /// The node is disconnected.
    pub const UNKNOWN: &str = "alloc is unknown since its node is disconnected";
    /// A system allocation on a node that no longer accepts any.
    pub const TAINTED: &str = "alloc not needed as node is tainted";
    /// A failed allocation that has a replacement.
    pub const RESCHEDULED: &str = "alloc was rescheduled because it failed";
}

/// The inputs of the reconciler.
#[derive(Clone, Copy)]
pub struct ReconcileContext<'a> {
    /// The desired job, or `None` if it was purged.
    pub job: Option<&'a Job>,
    /// Whether this is a batch job, whose completed allocations are not replaced.
    pub is_batch_job: bool,
    /// The current time.
    pub now: Time,
    /// The evaluation that is processed.
    pub evaluation: EvaluationId,
    /// The deployment of this version, if there is one.
    pub deployment: Option<&'a Deployment>,
    /// The job's newest deployment, active or not.
    pub latest_deployment: Option<&'a Deployment>,
    /// Nodes by id.
    pub node_by_id: &'a dyn Fn(NodeId) -> Option<Arc<Node>>,
    /// Looks up the job version that an allocation runs.
    pub job_for_allocation: &'a dyn Fn(&Allocation) -> Option<Arc<Job>>,
    /// Looks up an allocation's follow-up evaluation.
    pub followup_of: &'a dyn Fn(&Allocation) -> Option<Arc<Evaluation>>,
}

impl ReconcileContext<'_> {
    /// Whether the job is stopped or purged.
    pub fn is_stopped(&self) -> bool {
        self.job.is_none_or(|job| job.stop)
    }
    /// Whether a group was already deployed in this version. It is never deployed twice.
    pub fn version_had_deployment(&self, group: &str) -> bool {
        let is_of_current_version =
            |deployment: &&Deployment| self.job.is_some_and(|job| deployment.belongs_to_job_version(job));
        self.latest_deployment
            .filter(is_of_current_version)
            .is_some_and(|deployment| deployment.task_groups.contains_key(group))
    }
    /// Whether a failed or lost allocation has a pending follow-up evaluation. One that is already due does not count,
    /// because this evaluation can do its work. Nor does the timeout of a disconnect from which the allocation has
    /// recovered.
    pub fn has_pending_followup(&self, allocation: &Allocation) -> bool {
        (self.followup_of)(allocation).is_some_and(|followup| {
            !followup.status.is_terminal()
                && followup.id != self.evaluation
                && followup.triggered_by != Trigger::MaxDisconnectTimeout
                && followup.wait_until > self.now.plus(reschedule::IMMEDIATE_RESCHEDULE_WINDOW)
        })
    }
    /// Whether this evaluation is the allocation's follow-up.
    pub fn is_followup_for(&self, allocation: &Allocation) -> bool {
        allocation.followup_eval_id == self.evaluation && !allocation.followup_eval_id.is_none()
    }
    /// The disconnect rules of the job version that an allocation runs, which are the ones that its client applies.
    pub fn disconnect_rules(&self, allocation: &Allocation) -> DisconnectRules {
        let running_job = (self.job_for_allocation)(allocation);
        let group = running_job.as_deref().and_then(|job| job.group(&allocation.task_group));
        group.map(TaskGroup::disconnect_rules).unwrap_or_default()
    }
    /// Whether an allocation runs the desired job version.
    pub fn runs_current_version(&self, allocation: &Allocation) -> bool {
        self.job.is_some_and(|job| allocation.belongs_to_job_version(job))
    }
}

/// The effect of a new job version on an allocation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateKind {
    /// No change is needed.
    Ignore,
    /// It keeps running under the new version.
    InPlace,
    /// It has to be replaced.
    Destructive,
}

/// An allocation to place.
#[derive(Debug, Clone)]
pub struct PendingPlacement {
    /// The index in the allocation's name.
    pub index: u64,
    /// The allocation that it replaces.
    pub previous: Option<Arc<Allocation>>,
    /// Whether the predecessor failed. Its node is then penalized, and the attempt is recorded.
    pub reschedule: bool,
    /// If set, the predecessor is stopped with this description, but only if the placement succeeds.
    pub stops_previous: Option<&'static str>,
    /// Whether it is a canary.
    pub canary: bool,
}

/// A change to an existing allocation.
#[derive(Debug, Clone)]
pub struct AllocationChange {
    /// The allocation.
    pub allocation: Arc<Allocation>,
    /// Whether to stop it. Otherwise its desired status is unchanged.
    pub stop: bool,
    /// The reason.
    pub description: &'static str,
    /// The client status to set on the client's behalf.
    pub client_status: Option<ClientStatus>,
    /// Its follow-up evaluation.
    pub followup_eval_id: EvaluationId,
}

/// A delayed follow-up evaluation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FollowUp {
    /// Its id.
    pub id: EvaluationId,
    /// When it is due.
    pub due_at: Time,
    /// Its purpose.
    pub kind: FollowUpKind,
}

/// The purpose of a follow-up evaluation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FollowUpKind {
    /// A failed allocation becomes due for rescheduling.
    Reschedule,
    /// An unknown allocation's `lost_after` expires.
    Disconnect,
    /// The client will have stopped a lost allocation by then.
    ClientStop,
}

/// The changes that one group needs.
#[derive(Debug, Default)]
pub struct GroupResult {
    /// Allocations to replace by ones of the new version, in order.
    pub destructive: Vec<PendingPlacement>,
    /// Other allocations to place, in order.
    pub place: Vec<PendingPlacement>,
    /// Allocations to place with an earlier version, because the group's canaries have not been promoted.
    pub baseline_placements: Option<(canary::BaselineVersion, Vec<PendingPlacement>)>,
    /// Allocations to update in place.
    pub in_place: Vec<Arc<Allocation>>,
    /// Stops and status changes.
    pub changes: Vec<AllocationChange>,
    /// Follow-up evaluations.
    pub follow_ups: Vec<FollowUp>,
    /// The counts that `job plan` shows.
    pub desired_updates: DesiredUpdates,
    /// The group's deployment state, if a deployment must be created or extended.
    pub deployment: Option<DeploymentState>,
    /// Whether the group's part of the deployment is complete.
    pub complete: bool,
}

impl GroupResult {
    /// Drops every placement, and with it every stop that depends on one. Returns how many there were.
    pub fn drop_placements(&mut self) -> usize {
        let baseline = self.baseline_placements.take().map_or(0, |(_, place)| place.len());
        baseline + std::mem::take(&mut self.destructive).len() + std::mem::take(&mut self.place).len()
    }

    /// Stops an allocation.
    pub fn stop(
        &mut self,
        allocation: &Arc<Allocation>,
        description: &'static str,
        client_status: Option<ClientStatus>,
    ) {
        self.changes.push(AllocationChange {
            allocation: allocation.clone(),
            stop: true,
            description,
            client_status,
            followup_eval_id: EvaluationId::NONE,
        });
    }
}

/// A set of allocations, keyed by ID.
pub type AllocationSet = std::collections::BTreeMap<AllocationId, Arc<Allocation>>;
