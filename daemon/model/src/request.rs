//! Request and response bodies for jobs, nodes, allocations, evaluations, deployments and search.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use crate::api_struct;
use crate::dependency::DependencyStatus;
use crate::evaluation::Evaluation;
use crate::job::Job;
use crate::metric::AllocationMetric;
use crate::node::DrainSpec;
use crate::plan::{JobDiff, PlanAnnotations};
use crate::spec;
use crate::value::{Bytes, EvaluationId, ObjectId, SharedStr, Time};

api_struct! {
    /// A job file to be parsed by the server.
    pub struct JobsParseRequest {
        pub canonicalize: bool = "Canonicalize",
        pub job_hcl: String = "JobHCL",
        pub variables: String = "Variables",
    }

    /// The submitted source of a job, stored for display.
    pub struct JobSubmission {
        pub format: String = "Format",
        pub source: String = "Source",
        pub variable_flags: BTreeMap<String, String> = "VariableFlags",
        pub variables: String = "Variables",
    }

    /// A request to validate a job.
    pub struct JobValidateRequest {
        pub job: Option<spec::Job> = "Job",
        pub namespace: SharedStr = "Namespace",
        pub region: SharedStr = "Region",
    }

    /// The result of validating a job.
    pub struct JobValidateResponse {
        pub driver_config_validated: bool = "DriverConfigValidated",
        pub error: String = "Error",
        pub validation_errors: Vec<String> = "ValidationErrors",
        pub warnings: String = "Warnings",
    }

    /// A job to be registered.
    pub struct JobRegisterRequest {
        pub enforce_index: bool = "EnforceIndex" [omit_empty],
        pub eval_priority: i64 = "EvalPriority" [omit_empty],
        pub job: Option<spec::Job> = "Job",
        pub job_modify_index: u64 = "JobModifyIndex" [omit_empty],
        pub namespace: SharedStr = "Namespace",
        pub policy_override: bool = "PolicyOverride" [omit_empty],
        pub preserve_counts: bool = "PreserveCounts" [omit_empty],
        pub preserve_resources: bool = "PreserveResources" [omit_empty],
        pub region: SharedStr = "Region",
        pub submission: Option<JobSubmission> = "Submission",
    }

    /// The response to a job registration.
    pub struct JobRegisterResponse {
        pub eval_create_index: u64 = "EvalCreateIndex",
        pub eval_id: EvaluationId = "EvalID",
        pub job_modify_index: u64 = "JobModifyIndex",
        pub warnings: String = "Warnings",
    }

    /// The response to stopping a job.
    pub struct JobDeregisterResponse {
        pub eval_create_index: u64 = "EvalCreateIndex",
        pub eval_id: EvaluationId = "EvalID",
        pub job_modify_index: u64 = "JobModifyIndex",
    }

    /// A request for a dry run of a job.
    pub struct JobPlanRequest {
        pub diff: bool = "Diff",
        pub job: Option<spec::Job> = "Job",
        pub namespace: SharedStr = "Namespace",
        pub policy_override: bool = "PolicyOverride",
        pub preserve_counts: bool = "PreserveCounts" [omit_empty],
        pub preserve_resources: bool = "PreserveResources" [omit_empty],
        pub region: SharedStr = "Region",
    }

    /// The result of a dry run.
    pub struct JobPlanResponse {
        pub annotations: Option<PlanAnnotations> = "Annotations",
        pub created_evals: Vec<Evaluation> = "CreatedEvals",
        pub dependencies: Vec<DependencyStatus> = "Dependencies" [omit_empty],
        pub diff: Option<JobDiff> = "Diff",
        pub failed_tg_allocs: BTreeMap<String, Arc<AllocationMetric>> = "FailedTGAllocs",
        pub job_modify_index: u64 = "JobModifyIndex",
        pub next_periodic_launch: Time = "NextPeriodicLaunch",
        pub warnings: String = "Warnings",
    }

    /// A request to revert a job to a version.
    pub struct JobRevertRequest {
        pub enforce_prior_version: Option<u64> = "EnforcePriorVersion",
        pub job_id: String = "JobID",
        pub job_version: u64 = "JobVersion",
        pub namespace: SharedStr = "Namespace",
        pub region: SharedStr = "Region",
    }

    /// Marks a version as stable.
    pub struct JobStabilityRequest {
        pub job_id: String = "JobID",
        pub job_version: u64 = "JobVersion",
        pub namespace: SharedStr = "Namespace",
        pub region: SharedStr = "Region",
        pub stable: bool = "Stable",
    }

    /// The response to a stability change.
    pub struct JobStabilityResponse {
        pub job_modify_index: u64 = "JobModifyIndex",
    }

    /// A job to be evaluated again.
    pub struct JobEvaluateRequest {
        pub eval_options: EvalOptions = "EvalOptions",
        pub job_id: String = "JobID",
        pub namespace: SharedStr = "Namespace",
        pub region: SharedStr = "Region",
    }

    /// Options for re-evaluating a job.
    pub struct EvalOptions {
        pub force_reschedule: bool = "ForceReschedule",
    }

    /// The versions of a job and the diffs between them.
    pub struct JobVersionsResponse {
        pub diffs: Vec<JobDiff> = "Diffs",
        pub versions: Vec<Arc<Job>> = "Versions",
    }

    /// A request to tag a version.
    pub struct TagVersionRequest {
        pub description: String = "Description",
        pub latest: bool = "Latest",
        pub namespace: SharedStr = "Namespace",
        pub region: SharedStr = "Region",
        pub version: u64 = "Version",
    }

    /// A dispatch of a parameterized job.
    pub struct JobDispatchRequest {
        pub id_prefix_template: String = "IdPrefixTemplate",
        pub job_id: String = "JobID",
        pub meta: BTreeMap<String, String> = "Meta",
        pub payload: Bytes = "Payload",
        pub priority: i64 = "Priority",
    }

    /// The response to a dispatch.
    pub struct JobDispatchResponse {
        pub dispatched_job_id: String = "DispatchedJobID",
        pub eval_create_index: u64 = "EvalCreateIndex",
        pub eval_id: EvaluationId = "EvalID",
        pub job_create_index: u64 = "JobCreateIndex",
    }

    /// The response to a forced periodic launch.
    pub struct PeriodicForceResponse {
        pub eval_create_index: u64 = "EvalCreateIndex",
        pub eval_id: EvaluationId = "EvalID",
    }

    /// An action with the task that has it.
    pub struct JobAction {
        pub args: Vec<String> = "Args",
        pub command: String = "Command",
        pub name: String = "Name",
        pub task_group_name: SharedStr = "TaskGroupName",
        pub task_name: SharedStr = "TaskName",
    }

    /// A request for the statuses of specific jobs.
    pub struct JobStatusesRequest {
        pub include_children: bool = "IncludeChildren",
        pub jobs: Vec<NamespacedID> = "Jobs",
    }

    /// A job by namespace and id.
    pub struct NamespacedID {
        pub id: String = "ID",
        pub namespace: String = "Namespace",
    }

    /// A request to change a group's count, or to record a scaling event.
    pub struct ScalingRequest {
        pub count: Option<i64> = "Count",
        pub error: bool = "Error",
        pub job_modify_index: u64 = "JobModifyIndex",
        pub message: String = "Message",
        pub meta: Map<String, Value> = "Meta",
        pub namespace: SharedStr = "Namespace",
        pub policy_override: bool = "PolicyOverride",
        pub region: SharedStr = "Region",
        pub target: BTreeMap<String, String> = "Target",
    }

    /// A recorded change of count, or a message from an autoscaler.
    pub struct ScalingEvent {
        pub count: Option<i64> = "Count",
        pub create_index: u64 = "CreateIndex",
        pub error: bool = "Error",
        pub eval_id: Option<EvaluationId> = "EvalID",
        pub message: String = "Message",
        pub meta: Map<String, Value> = "Meta",
        pub previous_count: i64 = "PreviousCount",
        pub time: i64 = "Time",
    }

    /// The scaling status of a job.
    pub struct JobScaleStatusResponse {
        pub job_create_index: u64 = "JobCreateIndex",
        pub job_id: String = "JobID",
        pub job_modify_index: u64 = "JobModifyIndex",
        pub job_stopped: bool = "JobStopped",
        pub namespace: String = "Namespace",
        pub task_groups: BTreeMap<String, TaskGroupScaleStatus> = "TaskGroups",
    }

    /// The scaling status of a group.
    pub struct TaskGroupScaleStatus {
        pub desired: i64 = "Desired",
        pub events: Vec<ScalingEvent> = "Events",
        pub healthy: i64 = "Healthy",
        pub placed: i64 = "Placed",
        pub running: i64 = "Running",
        pub unhealthy: i64 = "Unhealthy",
    }

    /// A scaling policy in a list.
    pub struct ScalingPolicyListStub {
        pub create_index: u64 = "CreateIndex",
        pub enabled: bool = "Enabled",
        pub id: ObjectId = "ID",
        pub modify_index: u64 = "ModifyIndex",
        pub target: BTreeMap<String, String> = "Target",
        pub kind: String = "Type",
    }

    /// The response to stopping an allocation.
    pub struct AllocStopResponse {
        pub eval_id: EvaluationId = "EvalID",
    }

    /// Tasks to be restarted.
    pub struct AllocationRestartRequest {
        pub all_tasks: bool = "AllTasks",
        pub task_name: String = "TaskName",
    }

    /// A signal for tasks.
    pub struct AllocSignalRequest {
        pub signal: String = "Signal",
        pub task: String = "Task",
    }

    /// A request to set a node's scheduling eligibility.
    pub struct NodeUpdateEligibilityRequest {
        pub eligibility: String = "Eligibility",
        pub node_id: String = "NodeID",
    }

    /// The response to an eligibility change.
    pub struct NodeEligibilityUpdateResponse {
        pub eval_create_index: u64 = "EvalCreateIndex",
        pub eval_ids: Vec<EvaluationId> = "EvalIDs",
        pub node_modify_index: u64 = "NodeModifyIndex",
    }

    /// A request to start or cancel a drain.
    pub struct NodeUpdateDrainRequest {
        pub drain_spec: Option<DrainSpec> = "DrainSpec",
        pub mark_eligible: bool = "MarkEligible",
        pub meta: BTreeMap<String, String> = "Meta",
        pub node_id: String = "NodeID",
    }

    /// The response to a drain change.
    pub struct NodeDrainUpdateResponse {
        pub eval_create_index: u64 = "EvalCreateIndex",
        pub eval_ids: Vec<EvaluationId> = "EvalIDs",
        pub node_modify_index: u64 = "NodeModifyIndex",
    }

    /// The response to purging a node.
    pub struct NodePurgeResponse {
        pub eval_create_index: u64 = "EvalCreateIndex",
        pub eval_ids: Vec<EvaluationId> = "EvalIDs",
        pub node_modify_index: u64 = "NodeModifyIndex",
    }

    /// Evaluations to be deleted.
    pub struct EvalDeleteRequest {
        pub eval_ids: Vec<String> = "EvalIDs",
        pub filter: String = "Filter",
        pub namespace: SharedStr = "Namespace",
        pub region: SharedStr = "Region",
    }

    /// The number of evaluations deleted.
    pub struct EvalDeleteResponse {
        pub count: i64 = "Count",
    }

    /// The number of evaluations.
    pub struct EvalCountResponse {
        pub count: i64 = "Count",
    }

    /// A search for IDs by prefix.
    pub struct SearchRequest {
        pub context: String = "Context",
        /// The namespace to search, unless the query parameter sets it.
        pub namespace: SharedStr = "Namespace",
        pub prefix: String = "Prefix",
    }

    /// The results of a prefix search.
    pub struct SearchResponse {
        /// The matching IDs per context, with Go's `null` for none.
        pub matches: BTreeMap<String, Option<Vec<String>>> = "Matches" [never_null],
        pub truncations: BTreeMap<String, bool> = "Truncations" [never_null],
    }

    /// A search for names by substring.
    pub struct FuzzySearchRequest {
        pub context: String = "Context",
        /// The namespace to search, unless the query parameter sets it.
        pub namespace: SharedStr = "Namespace",
        pub text: String = "Text",
    }

    /// A match, with the path of its parent objects.
    pub struct FuzzyMatch {
        pub id: String = "ID",
        pub scope: Vec<String> = "Scope" [omit_empty],
    }

    /// The results of a fuzzy search.
    pub struct FuzzySearchResponse {
        pub matches: BTreeMap<String, Vec<FuzzyMatch>> = "Matches" [never_null],
        pub truncations: BTreeMap<String, bool> = "Truncations" [never_null],
    }

    /// A request to pause or resume a deployment.
    pub struct DeploymentPauseRequest {
        pub deployment_id: String = "DeploymentID",
        pub pause: bool = "Pause",
    }

    /// A request to promote the canaries of some or all groups.
    pub struct DeploymentPromoteRequest {
        pub deployment_id: String = "DeploymentID",
        pub all: bool = "All",
        pub groups: Vec<String> = "Groups",
    }

    /// A request to mark allocations healthy or unhealthy.
    pub struct DeploymentAllocHealthRequest {
        pub deployment_id: String = "DeploymentID",
        pub healthy_allocation_ids: Vec<String> = "HealthyAllocationIDs",
        pub unhealthy_allocation_ids: Vec<String> = "UnhealthyAllocationIDs",
    }
}
