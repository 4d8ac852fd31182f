//! The canonical job, with all defaults applied, as servers store it and the API returns it.
//!
//! `canonicalize` builds it from a `spec::Job`. Types without optional fields are shared with `spec`.

use std::collections::BTreeMap;

use crate::api_struct;
use crate::dependency::Dependency;
use crate::enums::{JobStatus, JobType};
use crate::group::{Affinity, Spread, TaskGroup};
use crate::spec::{Constraint, JobUIConfig, JobVersionTag, Multiregion, ParameterizedJobConfig};
use crate::value::{Bytes, Duration, SharedStr};

api_struct! {
    /// A job as servers store it.
    pub struct Job {
        pub affinities: Vec<Affinity> = "Affinities",
        pub all_at_once: bool = "AllAtOnce",
        pub constraints: Vec<Constraint> = "Constraints",
        pub consul_namespace: String = "ConsulNamespace",
        pub create_index: u64 = "CreateIndex",
        pub datacenters: Vec<SharedStr> = "Datacenters",
        pub depends_on: Vec<Dependency> = "DependsOn" [omit_empty],
        pub dispatch_idempotency_token: String = "DispatchIdempotencyToken",
        pub dispatched: bool = "Dispatched",
        pub id: SharedStr = "ID",
        pub job_modify_index: u64 = "JobModifyIndex",
        pub meta: BTreeMap<String, String> = "Meta",
        pub modify_index: u64 = "ModifyIndex",
        pub multiregion: Option<Multiregion> = "Multiregion",
        pub name: SharedStr = "Name",
        pub namespace: SharedStr = "Namespace",
        pub node_pool: SharedStr = "NodePool",
        pub nomad_token_id: String = "NomadTokenID",
        pub parameterized_job: Option<ParameterizedJobConfig> = "ParameterizedJob",
        pub parent_id: SharedStr = "ParentID",
        pub payload: Bytes = "Payload",
        pub periodic: Option<PeriodicConfig> = "Periodic",
        pub priority: i64 = "Priority",
        pub region: SharedStr = "Region",
        pub spreads: Vec<Spread> = "Spreads",
        pub stable: bool = "Stable",
        pub status: JobStatus = "Status",
        pub status_description: String = "StatusDescription",
        pub stop: bool = "Stop",
        pub submit_time: i64 = "SubmitTime",
        pub task_groups: Vec<TaskGroup> = "TaskGroups",
        pub kind: JobType = "Type",
        pub ui: Option<JobUIConfig> = "UI",
        pub update: Option<UpdateStrategy> = "Update",
        pub vault_namespace: String = "VaultNamespace",
        pub version: u64 = "Version",
        pub version_tag: Option<JobVersionTag> = "VersionTag",
    }

    /// The schedule of a periodic job.
    pub struct PeriodicConfig {
        pub enabled: bool = "Enabled",
        pub prohibit_overlap: bool = "ProhibitOverlap",
        pub spec: String = "Spec",
        pub spec_type: String = "SpecType",
        pub specs: Vec<String> = "Specs" [never_null],
        pub time_zone: String = "TimeZone",
    }

    /// The strategy for rolling out a new job version.
    pub struct UpdateStrategy {
        pub auto_promote: bool = "AutoPromote",
        pub auto_revert: bool = "AutoRevert",
        pub canary: i64 = "Canary",
        pub health_check: String = "HealthCheck",
        pub healthy_deadline: Duration = "HealthyDeadline",
        pub max_parallel: i64 = "MaxParallel",
        pub min_healthy_time: Duration = "MinHealthyTime",
        pub progress_deadline: Duration = "ProgressDeadline",
        pub stagger: Duration = "Stagger",
    }
}
