//! The plan endpoint: a dry run of a registration on a private copy of the state.

use std::sync::Arc;

use nomadd_model::diff;
use nomadd_model::{Evaluation, EvaluationStatus, JobPlanRequest, JobPlanResponse, PeriodicConfig, Time, Trigger};
use nomadd_scheduler::Context;
use nomadd_state::{Command, JobRegister, State};

use super::{admit, preserve_from_existing};
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::evaluation;
use crate::server::Server;

/// Returns the effects that registering a job would have, without changing anything.
pub async fn plan(
    server: &Server,
    _caller: &Caller,
    request: JobPlanRequest,
) -> EndpointResult<(u64, JobPlanResponse)> {
    let JobPlanRequest {
        diff: wants_diff,
        job,
        namespace,
        policy_override: _,
        preserve_counts,
        preserve_resources,
        region: _,
    } = request;
    let submitted = job.ok_or_else(|| EndpointError::bad_request("Job must be specified"))?;
    let state = server.state();
    let mut admitted = admit::admit(server, &state, submitted, &namespace)
        .map_err(|rejection| EndpointError::server_error(rejection.to_string()))?;
    let existing = state.job(&admitted.job.namespace, &admitted.job.id).cloned();
    let job_modify_index = existing.as_ref().map_or(0, |job| job.job_modify_index);
    if let Some(existing) = &existing {
        preserve_from_existing(&mut admitted.job, existing, preserve_counts, preserve_resources);
    }
    if let Some(rejection) = state.dependency_cycle(&admitted.job) {
        return Err(rejection.into());
    }
    let schedule = admitted.job.periodic.as_ref().filter(|periodic| periodic.enabled);
    let next_periodic_launch =
        schedule.map(|periodic| next_launch(periodic, server.now())).transpose()?.unwrap_or_default();
    let runtime = server.runtime();
    let context = Context { now: runtime.clock.now(), seed: runtime.random.next_u64() };
    let evaluation = Evaluation {
        annotate_plan: true,
        status: EvaluationStatus::Pending,
        ..evaluation::new_for_job(&admitted.job, Trigger::JobRegister, evaluation::new_id(&runtime.random))
    };
    let register = JobRegister {
        job: Arc::new(admitted.job),
        evaluation: Some(evaluation.clone()),
        tracked_versions: server.config().job_tracked_versions,
        ..JobRegister::default()
    };
    let index = state.index();
    let (outcome, diff, dependencies) = runtime
        .blocking_pool
        .run(move || {
            let trial_state = state_with_job(&state, context.now, &register);
            let evaluation = trial_state.evaluation(evaluation.id).cloned().unwrap_or_else(|| Arc::new(evaluation));
            let outcome = nomadd_scheduler::process(&trial_state, &evaluation, &context);
            let diff = wants_diff.then(|| {
                let mut diff = diff::diff(existing.as_deref(), Some(&register.job), diff::Detail::Context);
                diff::annotate(&mut diff, outcome.annotations.as_ref());
                diff
            });
            let registered = trial_state.job(&register.job.namespace, &register.job.id);
            (outcome, diff, registered.map(|job| nomadd_scheduler::dependencies(&trial_state, job)).unwrap_or_default())
        })
        .await
        .map_err(|error| EndpointError::server_error(error.to_string()))?;
    let failed_groups = &outcome.evaluation.failed_tg_allocs;
    Ok((
        index,
        JobPlanResponse {
            annotations: outcome.annotations,
            created_evals: outcome.created_evaluations,
            dependencies,
            diff,
            failed_tg_allocs: failed_groups
                .iter()
                .map(|(group, metric)| (group.to_string(), Arc::clone(metric)))
                .collect(),
            job_modify_index,
            next_periodic_launch,
            warnings: nomadd_admission::warning_text(&admitted.warnings),
        },
    ))
}

/// The next launch time, or the zero time if the schedule has no future launch.
fn next_launch(periodic: &PeriodicConfig, now: Time) -> EndpointResult<Time> {
    let next =
        nomadd_cron::next_launch_time(periodic, now).map_err(|error| EndpointError::server_error(error.to_string()))?;
    Ok(next.unwrap_or_default())
}

/// The state as if the job were registered.
fn state_with_job(state: &State, now: Time, register: &JobRegister) -> State {
    let mut trial_state = state.clone();
    let next = trial_state.index() + 1;
    trial_state.apply(next, now, Command::JobRegister(register.clone()));
    trial_state
}
