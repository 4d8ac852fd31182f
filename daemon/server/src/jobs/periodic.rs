//! Forced launches of periodic jobs, and the check of a `periodic` block at registration.

use nomadd_model::{EvaluationId, Job, Time};
use nomadd_state::{ChildOutcome, Command, PeriodicLaunch, Response};

use super::find_job;
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::evaluation;
use crate::server::Server;

/// Launches a periodic job now, ignoring `prohibit_overlap`. Two launches in one second create the same child job, and
/// both return its evaluation.
pub async fn force_periodic(
    server: &Server,
    _caller: &Caller,
    namespace: &str,
    id: &str,
) -> EndpointResult<(u64, EvaluationId)> {
    if find_job(&server.state(), namespace, id)?.periodic.is_none() {
        return Err(EndpointError::server_error("can't force launch non-periodic job"));
    }
    let launch = PeriodicLaunch {
        namespace: namespace.into(),
        parent: id.into(),
        time: server.now(),
        forced: true,
        evaluation_id: evaluation::new_id(&server.runtime().random),
    };
    match server.commit(Command::PeriodicLaunch(launch)).await?.response {
        Response::Child { index, evaluation_id, outcome: ChildOutcome::Created, .. } => Ok((index, evaluation_id)),
        Response::Child { index, id, .. } => {
            let state = server.state();
            let first = state.evaluations_by_job(namespace, &id).min_by_key(|evaluation| evaluation.create_index);
            Ok((index, first.map_or(EvaluationId::NONE, |evaluation| evaluation.id)))
        }
        _ => Err(EndpointError::server_error("the launch was applied, but the response names no child job")),
    }
}

/// The warnings about a job's `periodic` block, or the error if it has no future launch. For an unchanged block that is
/// only a warning, so that a job file which once was valid can be registered again.
pub(super) fn check_schedule(job: &Job, existing: Option<&Job>, now: Time) -> Result<Vec<String>, String> {
    let Some(config) = job.periodic.as_ref().filter(|config| config.enabled) else { return Ok(Vec::new()) };
    let mut warnings = nomadd_cron::warnings(config);
    if nomadd_cron::next_launch_time(config, now) == Ok(None) {
        let message = "the periodic block never fires again, because all its times are in the past".to_owned();
        if existing.is_none_or(|existing| existing.periodic != job.periodic) {
            return Err(format!("Invalid cron spec: {message}"));
        }
        warnings.push(message);
    }
    Ok(warnings)
}
