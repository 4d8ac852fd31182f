//! The revert endpoint: registers an earlier version of a job as the newest.

use std::sync::Arc;

use nomadd_model::{EvaluationId, Job, JobRegisterResponse, JobRevertRequest, Trigger, spec};
use nomadd_state::JobRegister;

use super::{
    admit, assign_scaling_policy_ids, check_registration_allowed, commit_registration, find_job, namespace_or_default,
    new_evaluation,
};
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// Registers an earlier version of a job again.
pub async fn revert(
    server: &Server,
    caller: &Caller,
    request: JobRevertRequest,
) -> EndpointResult<(u64, JobRegisterResponse)> {
    let JobRevertRequest { enforce_prior_version, job_id, job_version, namespace, region: _ } = request;
    let namespace = namespace_or_default(namespace);
    let state = server.state();
    check_registration_allowed(server, caller, &state)?;
    let current = find_job(&state, &namespace, &job_id)?;
    if job_version == current.version {
        return Err(EndpointError::server_error("can't revert to current version"));
    }
    if let Some(expected) = enforce_prior_version
        && expected != current.version
    {
        return Err(EndpointError::server_error(format!(
            "Current job has version {}; enforcing version {expected}",
            current.version
        )));
    }
    // Search only the version history. Allocations keep other versions readable, including those of a purged job with
    // the same ID.
    let earlier = state.job_versions(&namespace, &job_id).find(|job| job.version == job_version).ok_or_else(|| {
        EndpointError::server_error(format!(
            "job {job_id:?} in namespace {:?} at version {job_version} not found",
            namespace.as_str()
        ))
    })?;
    // Admit it again, because the namespace's rules may have changed since.
    let admitted = admit::admit(server, &state, spec::Job::from(&**earlier), &namespace)
        .map_err(|error| EndpointError::server_error(error.to_string()))?;
    let mut job = Job { stop: false, ..admitted.job };
    assign_scaling_policy_ids(server, &mut job);
    let evaluation = new_evaluation(server, &job, Trigger::JobRegister, 0);
    let eval_id = evaluation.as_ref().map_or(EvaluationId::NONE, |evaluation| evaluation.id);
    let register = JobRegister {
        job: Arc::new(job),
        submission: state.job_submission(&namespace, &job_id, job_version).map(|source| source.as_ref().clone()),
        evaluation,
        enforce_index: Some(current.job_modify_index),
        tracked_versions: server.config().job_tracked_versions,
    };
    commit_registration(server, register, eval_id, nomadd_admission::warning_text(&admitted.warnings)).await
}
