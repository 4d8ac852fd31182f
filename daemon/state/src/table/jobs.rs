//! Jobs: one record per job ID, with versions, summary, submissions, scaling events and the counts that determine its
//! status.
//!
//! A record outlives its job while allocations, evaluations or deployments refer to it. The tracked versions are the
//! newest ones, as many as Nomad's `job_tracked_versions`. A pin keeps any other version while allocations refer to it.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{Allocation, Job, JobSubmission, JobSummary, ScalingEvent, SharedStr, Time};

use crate::key::{NamespacedKey, NamespacedKeyRef};
use crate::state::State;

/// Everything stored under one job ID.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct JobRecord {
    /// The ID by which secondary indexes refer to the record.
    pub(crate) record_id: u64,
    pub(crate) job: Option<Arc<Job>>,
    /// Tracked and tagged versions, newest first; the first is `job`.
    pub(crate) versions: Vec<Arc<Job>>,
    /// The versions that allocations refer to, by create index and version.
    pub(crate) pins: BTreeMap<(u64, u64), VersionPin>,
    pub(crate) summary: Option<Arc<JobSummary>>,
    pub(crate) submissions: BTreeMap<u64, Arc<JobSubmission>>,
    pub(crate) scaling_events: BTreeMap<SharedStr, Arc<Vec<ScalingEvent>>>,
    pub(crate) allocation_count: u32,
    /// The number of non-terminal allocations.
    pub(crate) live_allocations: u32,
    pub(crate) evaluation_count: u32,
    pub(crate) live_evaluations: u32,
    pub(crate) blocked_evaluations: u32,
    pub(crate) deployment_count: u32,
    pub(crate) active_deployments: u32,
    /// Whether the job has ever had an evaluation or allocation, even one that was since deleted.
    pub(crate) was_ever_scheduled: bool,
    /// The number of versions to retain; 0 means the default.
    pub(crate) tracked_versions: u64,
    /// The index of the last plan that changed its allocations. A plan from an earlier snapshot is stale.
    pub(crate) last_plan_index: u64,
    /// The last scheduled time of a periodic job that was launched or skipped, or the start of its schedule.
    pub(crate) last_launch: Time,
    /// The groups of the current version that never ran because a dependency failed.
    pub(crate) dependency_failed_groups: Vec<SharedStr>,
}

/// A version that allocations refer to.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct VersionPin {
    pub(crate) allocation_count: u32,
    /// Absent while the version is tracked.
    pub(crate) job: Option<Arc<Job>>,
}

impl JobRecord {
    /// A version of the job with this create index. A job that is purged and registered again gets a new one.
    pub(crate) fn find_version(&self, create_index: u64, version: u64) -> Option<&Arc<Job>> {
        let tracked = self.versions.iter().find(|job| job.version == version && job.create_index == create_index);
        tracked.or_else(|| self.pins.get(&(create_index, version)).and_then(|pin| pin.job.as_ref()))
    }
    pub(crate) fn is_empty(&self) -> bool {
        self.job.is_none() && self.allocation_count == 0 && self.evaluation_count == 0 && self.deployment_count == 0
    }
}

impl State {
    pub(crate) fn job_record(&self, namespace: &str, id: &str) -> Option<&Arc<JobRecord>> {
        self.jobs.get(&NamespacedKeyRef(namespace, id))
    }
    fn records_from(&self, namespace: &str, prefix: &str) -> impl Iterator<Item = (&NamespacedKey, &Arc<JobRecord>)> {
        self.jobs.range::<_, NamespacedKey>(NamespacedKey { namespace: namespace.into(), id: prefix.into() }..)
    }

    /// A job in its current version.
    pub fn job(&self, namespace: &str, id: &str) -> Option<&Arc<Job>> {
        self.job_record(namespace, id)?.job.as_ref()
    }
    /// All jobs by namespace and id.
    pub fn jobs(&self) -> impl DoubleEndedIterator<Item = &Arc<Job>> {
        self.jobs.values().filter_map(|record| record.job.as_ref())
    }
    /// The jobs of a namespace by id.
    pub fn jobs_in_namespace(&self, namespace: &str) -> impl Iterator<Item = &Arc<Job>> {
        self.jobs_by_prefix(namespace, "")
    }
    /// The jobs of a namespace whose ID starts with a prefix, by ID.
    pub fn jobs_by_prefix(&self, namespace: &str, prefix: &str) -> impl Iterator<Item = &Arc<Job>> {
        self.records_from(namespace, prefix)
            .take_while(move |(key, _)| key.namespace == *namespace && key.id.starts_with(prefix))
            .filter_map(|(_, record)| record.job.as_ref())
    }
    /// The version that `auto_revert` returns to: the newest stable one, unless it has the job's present specification.
    pub fn revert_target(&self, job: &Job) -> Option<&Arc<Job>> {
        let stable = self.job_versions(&job.namespace, &job.id).find(|version| version.stable)?;
        nomadd_model::update::specification_changed(job, stable).then_some(stable)
    }
    /// How many jobs there are.
    pub fn job_count(&self) -> usize {
        self.jobs().count()
    }
    /// A version of a job: tracked, tagged, or referred to by an allocation. After a purge the newest job of that name
    /// comes first.
    pub fn job_version(&self, namespace: &str, id: &str, version: u64) -> Option<&Arc<Job>> {
        let record = self.job_record(namespace, id)?;
        let tracked = record.versions.iter().find(|job| job.version == version);
        tracked.or_else(|| {
            record.pins.iter().rev().find(|((_, pinned), _)| *pinned == version).and_then(|(_, pin)| pin.job.as_ref())
        })
    }
    /// The job version that an allocation runs.
    pub fn job_for_allocation(&self, allocation: &Allocation) -> Option<&Arc<Job>> {
        self.job_record(&allocation.namespace, &allocation.job_id)?
            .find_version(allocation.job_create_index, allocation.job_version)
    }
    /// The tracked and tagged versions of a job, newest first.
    pub fn job_versions(&self, namespace: &str, id: &str) -> impl Iterator<Item = &Arc<Job>> {
        self.job_record(namespace, id).into_iter().flat_map(|record| record.versions.iter())
    }
    /// The counts of a job's allocations.
    pub fn job_summary(&self, namespace: &str, id: &str) -> Option<&Arc<JobSummary>> {
        self.job_record(namespace, id)?.summary.as_ref()
    }
    /// The submitted source of a job version.
    pub fn job_submission(&self, namespace: &str, id: &str, version: u64) -> Option<&Arc<JobSubmission>> {
        self.job_record(namespace, id)?.submissions.get(&version)
    }
    /// The scaling events of a job, by group, newest first.
    pub fn scaling_events(
        &self,
        namespace: &str,
        id: &str,
    ) -> impl Iterator<Item = (&SharedStr, &Arc<Vec<ScalingEvent>>)> {
        self.job_record(namespace, id).into_iter().flat_map(|record| record.scaling_events.iter())
    }
}
