//! Deployments: health-checked rollouts of a job version.

use std::collections::BTreeMap;

use crate::api_struct;
use crate::enums::DeploymentStatus;
use crate::job::Job;
use crate::value::{AllocationId, DeploymentId, Duration, EvaluationId, SharedStr, Time};

api_struct! {
    /// The rollout of one job version.
    pub struct Deployment {
        pub create_index: u64 = "CreateIndex",
        pub create_time: i64 = "CreateTime",
        pub eval_priority: i64 = "EvalPriority",
        pub id: DeploymentId = "ID",
        pub is_multiregion: bool = "IsMultiregion",
        pub job_create_index: u64 = "JobCreateIndex",
        pub job_id: SharedStr = "JobID",
        pub job_modify_index: u64 = "JobModifyIndex",
        pub job_spec_modify_index: u64 = "JobSpecModifyIndex",
        pub job_version: u64 = "JobVersion",
        pub modify_index: u64 = "ModifyIndex",
        pub modify_time: i64 = "ModifyTime",
        pub namespace: SharedStr = "Namespace",
        pub status: DeploymentStatus = "Status",
        pub status_description: String = "StatusDescription",
        pub task_groups: BTreeMap<SharedStr, DeploymentState> = "TaskGroups",
    }

    /// The progress of one group in a deployment.
    pub struct DeploymentState {
        pub auto_promote: bool = "AutoPromote",
        pub auto_revert: bool = "AutoRevert",
        pub desired_canaries: i64 = "DesiredCanaries",
        pub desired_total: i64 = "DesiredTotal",
        pub healthy_allocs: i64 = "HealthyAllocs",
        pub placed_allocs: i64 = "PlacedAllocs",
        pub placed_canaries: Vec<AllocationId> = "PlacedCanaries",
        pub progress_deadline: Duration = "ProgressDeadline",
        pub promoted: bool = "Promoted",
        pub require_progress_by: Time = "RequireProgressBy",
        pub unhealthy_allocs: i64 = "UnhealthyAllocs",
    }

    /// The health of one allocation in its deployment.
    pub struct AllocDeploymentStatus {
        pub canary: bool = "Canary",
        pub healthy: Option<bool> = "Healthy",
        pub modify_index: u64 = "ModifyIndex",
        pub timestamp: Time = "Timestamp",
    }

    /// The response to a deployment update.
    pub struct DeploymentUpdateResponse {
        pub deployment_modify_index: u64 = "DeploymentModifyIndex",
        pub eval_create_index: u64 = "EvalCreateIndex",
        pub eval_id: EvaluationId = "EvalID",
        pub reverted_job_version: Option<u64> = "RevertedJobVersion",
    }
}

impl Deployment {
    /// Whether it rolls out this version of a job.
    pub fn belongs_to_job_version(&self, job: &Job) -> bool {
        (self.job_create_index, self.job_version) == (job.create_index, job.version)
            && (&self.namespace, &self.job_id) == (&job.namespace, &job.id)
    }
}
