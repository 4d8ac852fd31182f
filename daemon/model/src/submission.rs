//! Plans: the scheduler's changes for one evaluation, and their results.
//!
//! The Raft log stores plans in this form. Resources and metrics that placements share are stored once per
//! [`PlacementBatch`], so an entry carries only what differs per allocation.

use std::sync::Arc;

use crate::allocation::RescheduleTracker;
use crate::api_struct;
use crate::deployment::Deployment;
use crate::enums::{ClientStatus, DeploymentStatus, DesiredStatus};
use crate::metric::AllocationMetric;
use crate::resources::AllocatedResources;
use crate::value::{AllocationId, DeploymentId, EvaluationId, NodeId, SharedStr};

api_struct! {
    /// The scheduler's changes for one evaluation of one job.
    pub struct Plan {
        pub eval_id: EvaluationId = "EvalID",
        pub priority: i64 = "Priority",
        /// All placements or none.
        pub all_at_once: bool = "AllAtOnce",
        pub namespace: SharedStr = "Namespace",
        pub job_id: SharedStr = "JobID",
        /// The job version to place. The placements are dropped if the job has changed since.
        pub job_version: u64 = "JobVersion",
        /// Distinguishes the job from a later one with the same ID.
        pub job_create_index: u64 = "JobCreateIndex",
        /// The index of the state that the scheduler used.
        pub snapshot_index: u64 = "SnapshotIndex",
        pub placements: Vec<PlacementBatch> = "Placements",
        pub in_place: Vec<InPlaceUpdate> = "InPlace",
        pub stops: Vec<AllocationStop> = "Stops",
        pub preemptions: Vec<AllocationPreemption> = "Preemptions",
        /// A deployment to create or update.
        pub deployment: Option<Deployment> = "Deployment",
        pub deployment_updates: Vec<DeploymentStatusUpdate> = "DeploymentUpdates",
    }

    /// Placements of one group that share resources and metrics.
    pub struct PlacementBatch {
        pub task_group: SharedStr = "TaskGroup",
        pub resources: Arc<AllocatedResources> = "Resources",
        pub metrics: Option<Arc<AllocationMetric>> = "Metrics",
        pub placements: Vec<Placement> = "Placements",
        /// An earlier version of the job to place, while canaries await promotion.
        pub job_version: Option<u64> = "JobVersion" [omit_empty],
    }

    /// One new allocation.
    pub struct Placement {
        pub id: AllocationId = "ID",
        pub node_id: NodeId = "NodeID",
        /// The number in the name `job.group[index]`.
        pub index: u64 = "Index",
        /// Its resources, if they differ from the batch's (ports, cores, devices).
        pub resources: Option<Arc<AllocatedResources>> = "Resources",
        /// Its placement metrics, if they differ from the batch's.
        pub metrics: Option<Arc<AllocationMetric>> = "Metrics",
        /// The allocation that it replaces.
        pub previous: AllocationId = "Previous",
        pub deployment_id: DeploymentId = "DeploymentID",
        pub canary: bool = "Canary",
        /// The reschedule history, if this replaces a failed allocation.
        pub reschedule_tracker: Option<Box<RescheduleTracker>> = "RescheduleTracker",
        /// The allocations that it preempts.
        pub preempted: Vec<AllocationId> = "Preempted",
    }

    /// An allocation that moves to a new job version without restarting.
    pub struct InPlaceUpdate {
        pub id: AllocationId = "ID",
        pub deployment_id: DeploymentId = "DeploymentID",
        /// Its new resources, if they changed.
        pub resources: Option<Arc<AllocatedResources>> = "Resources",
        pub metrics: Option<Arc<AllocationMetric>> = "Metrics",
    }

    /// Marks an allocation as stopped, lost or unknown, or links it to a later reschedule.
    pub struct AllocationStop {
        pub id: AllocationId = "ID",
        /// `run` leaves the desired status as it is (unknown allocations, follow-ups).
        pub desired_status: DesiredStatus = "DesiredStatus",
        pub desired_description: SharedStr = "DesiredDescription",
        /// The client status to set on the client's behalf: `lost`, `unknown`, or `running` after a reconnect.
        pub client_status: Option<ClientStatus> = "ClientStatus",
        /// Its follow-up evaluation.
        pub followup_eval_id: EvaluationId = "FollowupEvalID",
        /// A failed allocation that is replaced: marks it as rescheduled.
        pub rescheduled: bool = "Rescheduled",
    }

    /// An allocation that is evicted for one of higher priority.
    pub struct AllocationPreemption {
        pub id: AllocationId = "ID",
        pub by: AllocationId = "By",
    }

    /// A new status of a deployment.
    pub struct DeploymentStatusUpdate {
        pub deployment_id: DeploymentId = "DeploymentID",
        pub status: DeploymentStatus = "Status",
        pub description: SharedStr = "StatusDescription",
    }

    /// The result of applying a plan.
    pub struct PlanResult {
        /// 0 if the whole plan was committed; otherwise the state index to wait for before retrying the rest.
        pub refresh_index: u64 = "RefreshIndex",
        /// The index at which it was committed.
        pub index: u64 = "Index",
        /// How many placements were committed.
        pub placed: u64 = "Placed",
        /// The nodes whose part of the plan was rejected.
        pub rejected_nodes: Vec<NodeId> = "RejectedNodes",
        /// Allocations that were not placed.
        pub rejected: Vec<AllocationId> = "Rejected",
    }
}
