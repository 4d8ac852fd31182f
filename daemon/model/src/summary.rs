//! Job summaries: counts of allocations by status.

use std::collections::BTreeMap;

use crate::api_struct;
use crate::value::SharedStr;

api_struct! {
    /// Counts per group of a job.
    pub struct JobSummary {
        pub children: Option<JobChildrenSummary> = "Children",
        pub create_index: u64 = "CreateIndex",
        pub job_id: SharedStr = "JobID",
        pub modify_index: u64 = "ModifyIndex",
        pub namespace: SharedStr = "Namespace",
        pub summary: BTreeMap<SharedStr, TaskGroupSummary> = "Summary",
    }

    /// Counts of the jobs that a periodic or parameterized job has launched.
    pub struct JobChildrenSummary {
        pub dead: i64 = "Dead",
        pub pending: i64 = "Pending",
        pub running: i64 = "Running",
    }

    /// Counts of a group's allocations.
    pub struct TaskGroupSummary {
        pub complete: i64 = "Complete",
        pub failed: i64 = "Failed",
        pub lost: i64 = "Lost",
        pub queued: i64 = "Queued",
        pub running: i64 = "Running",
        pub starting: i64 = "Starting",
        pub unknown: i64 = "Unknown",
    }
}
