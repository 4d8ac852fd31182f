//! Allocations: instances of a task group placed on nodes.
//!
//! An allocation refers to its job by ID and version. The API joins the two in its responses.

use std::sync::Arc;

use crate::api_struct;
use crate::deployment::AllocDeploymentStatus;
use crate::enums::{ClientStatus, DesiredStatus, TaskEventKind};
use crate::job::Job;
use crate::metric::AllocationMetric;
use crate::resources::AllocatedResources;
use crate::small_map::SmallMap;
use crate::spec::DNSConfig;
use crate::task_state::{TaskEvent, TaskState};
use crate::value::{AllocationId, DeploymentId, Duration, EvaluationId, NodeId, SharedStr, Time};

/// The client description of an allocation that was stopped for exceeding `max_run_duration`. Its status is `complete`,
/// as in Nomad.
pub const MAX_RUN_DURATION_EXCEEDED: &str = "allocation exceeded max_run_duration";

api_struct! {
    /// A task group of a job, placed on a node.
    pub struct Allocation {
        pub alloc_modify_index: u64 = "AllocModifyIndex",
        pub alloc_states: Vec<AllocState> = "AllocStates" [omit_empty],
        pub allocated_resources: Arc<AllocatedResources> = "AllocatedResources",
        pub client_description: SharedStr = "ClientDescription",
        pub client_status: ClientStatus = "ClientStatus",
        pub create_index: u64 = "CreateIndex",
        pub create_time: i64 = "CreateTime",
        pub deployment_id: DeploymentId = "DeploymentID",
        pub deployment_status: Option<AllocDeploymentStatus> = "DeploymentStatus",
        pub desired_description: SharedStr = "DesiredDescription" [omit_empty],
        pub desired_status: DesiredStatus = "DesiredStatus",
        pub desired_transition: DesiredTransition = "DesiredTransition",
        pub eval_id: EvaluationId = "EvalID",
        pub followup_eval_id: EvaluationId = "FollowupEvalID" [omit_empty],
        pub id: AllocationId = "ID",
        pub job_create_index: u64 = "JobCreateIndex",
        pub job_id: SharedStr = "JobID",
        pub job_version: u64 = "JobVersion",
        pub metrics: Option<Arc<AllocationMetric>> = "Metrics",
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: i64 = "ModifyTime",
        pub name: SharedStr = "Name",
        pub namespace: SharedStr = "Namespace",
        pub network_status: Option<Box<AllocNetworkStatus>> = "NetworkStatus",
        pub next_allocation: AllocationId = "NextAllocation" [omit_empty],
        pub node_id: NodeId = "NodeID",
        pub node_name: SharedStr = "NodeName",
        pub preempted_allocations: Vec<AllocationId> = "PreemptedAllocations" [omit_empty],
        pub preempted_by_allocation: AllocationId = "PreemptedByAllocation" [omit_empty],
        pub previous_allocation: AllocationId = "PreviousAllocation" [omit_empty],
        pub reschedule_tracker: Option<Box<RescheduleTracker>> = "RescheduleTracker" [omit_empty],
        pub task_group: SharedStr = "TaskGroup",
        pub task_states: SmallMap<SharedStr, TaskState> = "TaskStates",
    }

    /// The network assigned to an allocation.
    pub struct AllocNetworkStatus {
        pub address: String = "Address",
        pub address_i_pv6: String = "AddressIPv6",
        pub dns: Option<DNSConfig> = "DNS",
        pub interface_name: String = "InterfaceName",
    }

    /// An allocation's history of reschedule attempts.
    pub struct RescheduleTracker {
        pub events: Vec<RescheduleEvent> = "Events",
        pub last_reschedule: String = "LastReschedule",
    }

    /// One reschedule attempt.
    pub struct RescheduleEvent {
        pub delay: Duration = "Delay",
        pub prev_alloc_id: AllocationId = "PrevAllocID",
        pub prev_node_id: NodeId = "PrevNodeID",
        pub reschedule_time: i64 = "RescheduleTime",
    }

    /// The actions that servers request for an allocation.
    pub struct DesiredTransition {
        pub force_reschedule: Option<bool> = "ForceReschedule",
        /// Not in Nomad: the client also stops poststop tasks, after their `kill_timeout`. Since release 0.2.
        pub force_stop: Option<bool> = "ForceStop" [omit_empty],
        pub migrate: Option<bool> = "Migrate",
        pub migrate_disable_placement: Option<bool> = "MigrateDisablePlacement",
        pub no_shutdown_delay: Option<bool> = "NoShutdownDelay",
        pub reschedule: Option<bool> = "Reschedule",
    }

    /// A recorded change of the client status, which disconnect handling relies on.
    pub struct AllocState {
        pub field: String = "Field",
        pub time: Time = "Time",
        pub value: String = "Value",
    }
}

impl Allocation {
    /// Whether it runs this version of a job.
    pub fn belongs_to_job_version(&self, job: &Job) -> bool {
        (self.job_create_index, self.job_version) == (job.create_index, job.version)
            && (&self.namespace, &self.job_id) == (&job.namespace, &job.id)
    }

    /// Whether any of its tasks has run, including those that are waiting to restart.
    pub fn has_run(&self) -> bool {
        let proves_run = |event: &TaskEvent| matches!(event.kind, TaskEventKind::Started | TaskEventKind::Terminated);
        // Only the latest events of a task are retained.
        self.task_states.values().any(|task| task.started_at.0 != 0 || task.events.iter().any(proves_run))
    }
}
