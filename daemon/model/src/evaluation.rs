//! Evaluations: requests for the scheduler to process a job, and their results.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::api_struct;
use crate::enums::{EvaluationStatus, Trigger};
use crate::metric::AllocationMetric;
use crate::plan::PlanAnnotations;
use crate::value::{DeploymentId, Duration, EvaluationId, NodeId, SharedStr, Time};

api_struct! {
    /// A request to bring a job to its desired state.
    pub struct Evaluation {
        pub annotate_plan: bool = "AnnotatePlan" [omit_empty],
        pub blocked_eval: EvaluationId = "BlockedEval" [omit_empty],
        pub class_eligibility: BTreeMap<String, bool> = "ClassEligibility" [omit_empty],
        pub create_index: u64 = "CreateIndex",
        pub create_time: i64 = "CreateTime",
        pub deployment_id: DeploymentId = "DeploymentID" [omit_empty],
        pub escaped_computed_class: bool = "EscapedComputedClass" [omit_empty],
        pub failed_tg_allocs: BTreeMap<SharedStr, Arc<AllocationMetric>> = "FailedTGAllocs" [omit_empty],
        pub id: EvaluationId = "ID",
        pub job_id: SharedStr = "JobID",
        pub job_modify_index: u64 = "JobModifyIndex",
        pub leader_acl: String = "LeaderACL" [omit_empty],
        pub missing_non_node_resources: Vec<String> = "MissingNonNodeResources" [omit_empty],
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: i64 = "ModifyTime",
        pub namespace: SharedStr = "Namespace",
        pub next_eval: EvaluationId = "NextEval" [omit_empty],
        pub node_id: NodeId = "NodeID" [omit_empty],
        pub node_modify_index: u64 = "NodeModifyIndex" [omit_empty],
        pub plan_annotations: Option<PlanAnnotations> = "PlanAnnotations" [omit_empty],
        pub previous_eval: EvaluationId = "PreviousEval" [omit_empty],
        pub priority: i64 = "Priority",
        pub queued_allocations: BTreeMap<SharedStr, i64> = "QueuedAllocations" [omit_empty],
        pub quota_limit_reached: String = "QuotaLimitReached" [omit_empty],
        pub snapshot_index: u64 = "SnapshotIndex",
        pub status: EvaluationStatus = "Status",
        pub status_description: SharedStr = "StatusDescription" [omit_empty],
        pub triggered_by: Trigger = "TriggeredBy",
        pub kind: SharedStr = "Type",
        pub wait: Duration = "Wait" [omit_empty],
        pub wait_until: Time = "WaitUntil" [omit_empty],
        /// The groups that wait for a dependency. Such an evaluation is blocked until a condition changes.
        pub waiting_groups: Vec<SharedStr> = "WaitingGroups" [omit_empty],
        /// The groups that will not run, because a dependency has failed permanently.
        pub failed_groups: Vec<SharedStr> = "FailedGroups" [omit_empty],
    }

    /// A summary of a related evaluation.
    pub struct EvaluationStub {
        pub blocked_eval: EvaluationId = "BlockedEval",
        pub create_index: u64 = "CreateIndex",
        pub create_time: i64 = "CreateTime",
        pub deployment_id: DeploymentId = "DeploymentID",
        pub id: EvaluationId = "ID",
        pub job_id: SharedStr = "JobID",
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: i64 = "ModifyTime",
        pub namespace: SharedStr = "Namespace",
        pub next_eval: EvaluationId = "NextEval",
        pub node_id: NodeId = "NodeID",
        pub previous_eval: EvaluationId = "PreviousEval",
        pub priority: i64 = "Priority",
        pub status: EvaluationStatus = "Status",
        pub status_description: SharedStr = "StatusDescription",
        pub triggered_by: Trigger = "TriggeredBy",
        pub kind: SharedStr = "Type",
        pub wait_until: Time = "WaitUntil",
    }
}
