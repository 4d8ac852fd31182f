//! `auto_revert`: a failed deployment reverts its job to the newest stable version, in the same write as the failure.

use std::sync::Arc;

use nomadd_model::update::specification_changed;
use nomadd_model::{Deployment, Job, JobSubmission, SharedStr};
use nomadd_scheduler::reconcile::classify::{has_successor, is_healthy};
use nomadd_state::{JobRegister, State};

use crate::server::Server;

/// The effect of a failed deployment on its job.
#[derive(Clone, Debug)]
pub(crate) enum Rollback {
    /// No revert: no group has `auto_revert`, or the job has changed since.
    Disabled,
    /// No revert: no version was ever stable.
    NoStableVersion,
    /// No revert: the stable version has the same specification as the failed one. This prevents a revert loop.
    SameSpecification { version: u64 },
    /// The stable version is registered again.
    ToVersion { stable: Arc<Job>, submission: Option<Arc<JobSubmission>>, failed_modify_index: u64 },
}

impl Rollback {
    /// Finds the version to revert to.
    pub(crate) fn for_deployment(state: &State, deployment: &Deployment) -> Self {
        let (namespace, job_id) = (&deployment.namespace, &deployment.job_id);
        let Some(current) =
            state.job(namespace, job_id).filter(|job| deployment.belongs_to_job_version(job) && !job.stop)
        else {
            return Self::Disabled;
        };
        let versions = state.job_versions(namespace, job_id);
        let stable = versions.filter(|job| job.stable && !job.stop && job.create_index == current.create_index);
        let Some(stable) = stable.max_by_key(|job| job.version) else { return Self::NoStableVersion };
        if !specification_changed(current, stable) {
            return Self::SameSpecification { version: stable.version };
        }
        Self::ToVersion {
            stable: Arc::clone(stable),
            submission: state.job_submission(namespace, job_id, stable.version).cloned(),
            failed_modify_index: current.job_modify_index,
        }
    }

    /// The deployment's status description, with Nomad's wording.
    pub(crate) fn describe(&self, reason: &str) -> SharedStr {
        match self {
            Self::Disabled => reason.into(),
            Self::NoStableVersion => format!("{reason} - no stable job version to auto revert to").into(),
            Self::SameSpecification { version } => format!(
                "{reason} - not rolling back to stable job version {version} as current job has same specification"
            )
            .into(),
            Self::ToVersion { stable, .. } => {
                format!("{reason} - rolling back to job version {}", stable.version).into()
            }
        }
    }

    /// The version that the job reverts to.
    pub(crate) fn version(&self) -> Option<u64> {
        match self {
            Self::ToVersion { stable, .. } => Some(stable.version),
            _ => None,
        }
    }

    /// The registration that is committed with the failure. It is rejected if another version was registered meanwhile.
    pub(crate) fn into_command(self, server: &Server) -> Option<JobRegister> {
        let Self::ToVersion { stable, submission, failed_modify_index } = self else { return None };
        Some(JobRegister {
            job: Arc::new(Job { submit_time: server.now().unix_nanos(), ..Arc::unwrap_or_clone(stable) }),
            submission: submission.map(Arc::unwrap_or_clone),
            evaluation: None,
            enforce_index: Some(failed_modify_index),
            tracked_versions: server.config().job_tracked_versions,
        })
    }
}

/// Whether a group that has not reached its healthy count, or has an allocation that is not healthy, has `auto_revert`.
pub(crate) fn failed_group_has_auto_revert(state: &State, deployment: &Deployment) -> bool {
    deployment.task_groups.iter().filter(|(_, group)| group.auto_revert).any(|(name, group)| {
        let mut allocations =
            state.allocations_by_deployment(deployment.id).filter(|allocation| allocation.task_group == *name);
        // A group that only waits for its promotion has not failed.
        let awaits_promotion = group.desired_canaries > 0 && !group.promoted;
        group.healthy_allocs < if awaits_promotion { group.desired_canaries } else { group.desired_total }
            || allocations.any(|allocation| {
                !allocation.desired_status.is_terminal() && !has_successor(allocation) && !is_healthy(allocation)
            })
    })
}
