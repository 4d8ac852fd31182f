//! Commands about jobs.

use std::sync::Arc;

use nomadd_model::spec::JobVersionTag;
use nomadd_model::{Evaluation, Job, JobSubmission, ScalingEvent, SharedStr, api_struct};

use crate::key::NamespacedKey;

api_struct! {
    /// Registers a new job or a new version. An unchanged specification creates no version.
    pub struct JobRegister {
        /// The job with its defaults filled in, after the admission checks. `State::apply` sets its indexes, version
        /// and status.
        pub job: Arc<Job> = "Job",
        pub submission: Option<JobSubmission> = "Submission",
        /// An evaluation to write with it. `State::apply` fills in the job indexes.
        pub evaluation: Option<Evaluation> = "Evaluation",
        /// The job modify index that the job must have; 0 means that it must not exist.
        pub enforce_index: Option<u64> = "EnforceIndex",
        /// The number of versions to retain; 0 means six.
        pub tracked_versions: u64 = "TrackedVersions",
    }

    /// Stops a job, or removes it.
    pub struct JobDeregister {
        pub namespace: SharedStr = "Namespace",
        pub id: SharedStr = "ID",
        pub purge: bool = "Purge",
        pub submit_time: i64 = "SubmitTime",
        pub evaluation: Option<Evaluation> = "Evaluation",
        /// Clients skip the shutdown delay.
        pub no_shutdown_delay: bool = "NoShutdownDelay",
    }

    /// A job to delete, unless it has changed.
    pub struct JobToDelete {
        pub key: NamespacedKey = "Key",
        /// The modify index at which it was found dead.
        pub modify_index: u64 = "ModifyIndex",
    }

    /// Removes dead jobs (garbage collection); those that changed since are kept.
    pub struct JobDelete {
        pub jobs: Vec<JobToDelete> = "Jobs",
    }

    /// Marks a version as stable or not.
    pub struct JobStability {
        pub namespace: SharedStr = "Namespace",
        pub id: SharedStr = "ID",
        pub version: u64 = "Version",
        pub stable: bool = "Stable",
    }

    /// Tags a version with `tag`, or removes the tag called `name`.
    pub struct JobVersionTagSet {
        pub namespace: SharedStr = "Namespace",
        pub id: SharedStr = "ID",
        pub version: u64 = "Version",
        pub tag: Option<JobVersionTag> = "Tag",
        pub name: SharedStr = "Name",
    }

    /// Changes a group's count, which creates a version, or only records a scaling event.
    pub struct JobScale {
        pub namespace: SharedStr = "Namespace",
        pub id: SharedStr = "ID",
        pub group: SharedStr = "Group",
        pub count: Option<i64> = "Count",
        pub event: ScalingEvent = "Event",
        pub evaluation: Option<Evaluation> = "Evaluation",
        pub enforce_index: Option<u64> = "EnforceIndex",
        pub submit_time: i64 = "SubmitTime",
        /// The number of versions to retain; 0 means six.
        pub tracked_versions: u64 = "TrackedVersions",
    }
}
