//! Job endpoints: register, validate, stop, evaluate, and mark versions stable or tag them. Plan, revert, scale,
//! dispatch and periodic launches have their own files.
//!
//! Each write returns its Raft index with the response. The HTTP layer serves lists and reads from the state.

mod admit;
mod attribute_warnings;
mod dispatch;
mod periodic;
mod plan;
mod revert;
mod scale;

use nomadd_model::spec::JobVersionTag;
use nomadd_model::update::specification_changed;
use nomadd_model::{
    DesiredTransition, EvalOptions, EvaluationId, Job, JobDeregisterResponse, JobRegisterRequest, JobRegisterResponse,
    JobStabilityRequest, JobSubmission, JobValidateRequest, JobValidateResponse, ObjectId, SharedStr, Trigger,
};
use nomadd_scheduler::reconcile::classify::has_successor;
use nomadd_state::{
    AllocationDesiredTransitions, AllocationTransition, Command, EvaluationUpsert, JobDeregister, JobRegister,
    JobStability, JobVersionTagSet, Response, State,
};
use std::sync::Arc;

use crate::allocations;
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::evaluation;
use crate::reschedule;
use crate::server::Server;

pub(crate) use dispatch::DispatchWriter;
pub use dispatch::{MAX_PAYLOAD_BYTES, dispatch};
pub use periodic::force_periodic;
pub use plan::plan;
pub use revert::revert;
pub use scale::{scale, scale_status};

/// Registers a new job or a new version. An unchanged job is evaluated too.
pub async fn register(
    server: &Server,
    caller: &Caller,
    request: JobRegisterRequest,
) -> EndpointResult<(u64, JobRegisterResponse)> {
    let JobRegisterRequest {
        enforce_index,
        eval_priority,
        job: submitted,
        job_modify_index,
        namespace,
        // Sentinel policies exist only in Nomad Enterprise, so there is nothing to override.
        policy_override: _,
        preserve_counts,
        preserve_resources,
        region: _,
        submission,
    } = request;
    let submitted = submitted.ok_or_else(|| EndpointError::bad_request("Job must be specified"))?;
    let state = server.state();
    check_registration_allowed(server, caller, &state)?;
    let admitted = admit::admit(server, &state, submitted, &namespace)
        .map_err(|error| EndpointError::server_error(error.to_string()))?;
    let (mut job, mut warnings) = (admitted.job, admitted.warnings);
    if let Some(existing) = state.job(&job.namespace, &job.id) {
        preserve_from_existing(&mut job, existing, preserve_counts, preserve_resources);
    }
    let inherited = if submission.is_none() { inherited_submission(&state, &job) } else { None };
    assign_scaling_policy_ids(server, &mut job);
    let submission = submission_within_size_limit(server, submission, &mut warnings).or(inherited);
    let evaluation = new_evaluation(server, &job, Trigger::JobRegister, eval_priority);
    let eval_id = evaluation.as_ref().map_or(EvaluationId::NONE, |evaluation| evaluation.id);
    let register = JobRegister {
        job: Arc::new(job),
        submission,
        evaluation,
        enforce_index: enforce_index.then_some(job_modify_index),
        tracked_versions: server.config().job_tracked_versions,
    };
    commit_registration(server, register, eval_id, nomadd_admission::warning_text(&warnings)).await
}

/// Commits a registration and builds the response.
async fn commit_registration(
    server: &Server,
    register: JobRegister,
    eval_id: EvaluationId,
    warnings: String,
) -> EndpointResult<(u64, JobRegisterResponse)> {
    let started = std::time::Instant::now();
    let committed = server.commit(Command::JobRegister(register)).await?;
    metrics::histogram!("nomad.nomad.fsm.register_job").record(started.elapsed().as_secs_f64() * 1e3);
    let index = committed.index;
    let eval_create_index = if eval_id.is_some() { index } else { 0 };
    let job_modify_index = job_modify_index(&committed.response, index);
    Ok((index, JobRegisterResponse { eval_create_index, eval_id, job_modify_index, warnings }))
}

/// Checks a job without registering it.
pub fn validate(server: &Server, _caller: &Caller, request: JobValidateRequest) -> EndpointResult<JobValidateResponse> {
    let JobValidateRequest { job, namespace, region: _ } = request;
    let submitted = job.ok_or_else(|| EndpointError::bad_request("Job must be specified"))?;
    let (errors, warnings) = match admit::admit(server, &server.state(), submitted, &namespace) {
        Ok(admitted) => (Vec::new(), admitted.warnings),
        Err(error) => (error.errors, error.warnings),
    };
    Ok(JobValidateResponse {
        driver_config_validated: true,
        error: nomadd_admission::format_errors(&errors),
        validation_errors: errors,
        warnings: nomadd_admission::warning_text(&warnings),
    })
}

/// The parameters of a request to stop a job.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StopOptions {
    /// The job is also removed from the state.
    pub purge: bool,
    /// Clients skip the shutdown delay.
    pub no_shutdown_delay: bool,
    /// The priority of the evaluation; 0 selects the job's priority.
    pub eval_priority: i64,
}

/// Stops a job. An unknown job is not an error, and its response is empty.
pub async fn deregister(
    server: &Server,
    _caller: &Caller,
    namespace: &str,
    id: &str,
    options: StopOptions,
) -> EndpointResult<(u64, JobDeregisterResponse)> {
    let state = server.state();
    let Some(job) = state.job(namespace, id) else {
        // The allocations of a purged job may still be stopping.
        let force_stop = allocations::force_stop_flag(&state);
        let transition =
            DesiredTransition { force_stop, no_shutdown_delay: Some(true), ..DesiredTransition::default() };
        let force_stop_command =
            allocations::transition_stopping_allocations(state.allocations_by_job(namespace, id), &transition);
        let index = match force_stop_command.filter(|_| options.no_shutdown_delay) {
            Some(command) => server.commit(command).await?.index,
            None => 0,
        };
        return Ok((index, JobDeregisterResponse::default()));
    };
    let evaluation = new_evaluation(server, job, Trigger::JobDeregister, options.eval_priority);
    let eval_id = evaluation.as_ref().map_or(EvaluationId::NONE, |evaluation| evaluation.id);
    let command = JobDeregister {
        namespace: namespace.into(),
        id: id.into(),
        purge: options.purge,
        submit_time: server.now().unix_nanos(),
        evaluation,
        no_shutdown_delay: options.no_shutdown_delay,
    };
    let index = server.commit(Command::JobDeregister(command)).await?.index;
    let eval_create_index = if eval_id.is_some() { index } else { 0 };
    Ok((index, JobDeregisterResponse { eval_create_index, eval_id, job_modify_index: index }))
}

/// Evaluates a job again. With `force_reschedule`, its failed allocations are rescheduled at once.
pub async fn evaluate(
    server: &Server,
    _caller: &Caller,
    namespace: &str,
    id: &str,
    options: EvalOptions,
) -> EndpointResult<(u64, JobRegisterResponse)> {
    let state = server.state();
    let job = find_job(&state, namespace, id)?;
    if job.periodic.is_some() {
        return Err(EndpointError::server_error("can't evaluate periodic job"));
    }
    if job.parameterized_job.is_some() && !job.dispatched {
        return Err(EndpointError::server_error("can't evaluate parameterized job"));
    }
    let evaluation = evaluation::new_for_job(job, Trigger::JobRegister, evaluation::new_id(&server.runtime().random));
    let eval_id = evaluation.id;
    let force = DesiredTransition { force_reschedule: Some(true), ..DesiredTransition::default() };
    let transitions: Vec<_> = if options.force_reschedule {
        let failed = state.allocations_by_job(namespace, id).filter(|allocation| {
            !has_successor(allocation)
                && !allocation.desired_status.is_terminal()
                && allocation.client_status == nomadd_model::ClientStatus::Failed
                && reschedule::task_group(&state, allocation).is_some_and(|group| group.reschedule_policy.is_some())
        });
        failed.map(|failed| AllocationTransition { id: failed.id, transition: force.clone() }).collect()
    } else {
        Vec::new()
    };
    let evaluations = vec![evaluation];
    let command = if transitions.is_empty() {
        Command::EvaluationUpsert(EvaluationUpsert { evaluations })
    } else {
        Command::AllocationDesiredTransition(AllocationDesiredTransitions { transitions, evaluations })
    };
    let job_modify_index = job.modify_index;
    let index = server.commit(command).await?.index;
    Ok((index, JobRegisterResponse { eval_create_index: index, eval_id, job_modify_index, warnings: String::new() }))
}

/// Marks a version as stable or not.
pub async fn set_stable(server: &Server, _caller: &Caller, request: JobStabilityRequest) -> EndpointResult<u64> {
    let JobStabilityRequest { job_id, job_version, namespace, region: _, stable } = request;
    let command =
        JobStability { namespace: namespace_or_default(namespace), id: job_id.into(), version: job_version, stable };
    Ok(server.commit(Command::JobStability(command)).await?.index)
}

/// Tags the given version, or the newest.
pub async fn tag_version(
    server: &Server,
    _caller: &Caller,
    namespace: &str,
    id: &str,
    version: Option<u64>,
    name: &str,
    description: &str,
) -> EndpointResult<(u64, JobVersionTag)> {
    if name.is_empty() {
        return Err(EndpointError::bad_request("missing tag name"));
    }
    let state = server.state();
    let job = find_job(&state, namespace, id)?;
    let tag = JobVersionTag {
        name: name.to_owned(),
        description: description.to_owned(),
        tagged_time: server.now().unix_nanos(),
    };
    let command = JobVersionTagSet {
        namespace: namespace.into(),
        id: id.into(),
        version: version.unwrap_or(job.version),
        tag: Some(tag.clone()),
        name: name.into(),
    };
    let index = server.commit(Command::JobVersionTag(command)).await?.index;
    Ok((index, tag))
}

/// Removes a version tag.
pub async fn untag_version(
    server: &Server,
    _caller: &Caller,
    namespace: &str,
    id: &str,
    name: &str,
) -> EndpointResult<u64> {
    let state = server.state();
    find_job(&state, namespace, id)?;
    let tagged = state
        .job_versions(namespace, id)
        .find(|job| job.version_tag.as_ref().is_some_and(|tag| tag.name == name))
        .ok_or_else(|| EndpointError::not_found(format!("tag {name:?} not found on job {id:?}")))?;
    let command = JobVersionTagSet {
        namespace: namespace.into(),
        id: id.into(),
        version: tagged.version,
        tag: None,
        name: name.into(),
    };
    Ok(server.commit(Command::JobVersionTag(command)).await?.index)
}

/// Explains why a job is not placed or not running. Each problem has a `Group`, a `Summary`, `Reasons` and
/// `Suggestions`.
pub fn explain(state: &State, job: &Job) -> Vec<serde_json::Value> {
    let explanations = nomadd_scheduler::why(state, job).into_iter();
    explanations
        .map(|nomadd_scheduler::Explanation { group, summary, reasons, suggestions }| {
            serde_json::json!({
                "Group": group.as_str(), "Summary": summary, "Reasons": reasons, "Suggestions": suggestions,
            })
        })
        .collect()
}

pub(crate) fn find_job<'a>(state: &'a State, namespace: &str, id: &str) -> EndpointResult<&'a Arc<Job>> {
    state.job(namespace, id).ok_or_else(|| EndpointError::not_found("job not found"))
}

/// Enforces `reject_job_registration`. As in Nomad, a management token is exempt.
pub(crate) fn check_registration_allowed(server: &Server, caller: &Caller, state: &State) -> EndpointResult<()> {
    if state.scheduler_configuration().reject_job_registration && !caller.has_management_token(server) {
        return Err(EndpointError::new(
            403,
            "Job registration, dispatch, and scale are disabled by the scheduler configuration",
        ));
    }
    Ok(())
}

fn namespace_or_default(namespace: SharedStr) -> SharedStr {
    if namespace.is_empty() { "default".into() } else { namespace }
}

fn job_modify_index(response: &Response, index: u64) -> u64 {
    match response {
        Response::Job { job_modify_index, .. } => *job_modify_index,
        _ => index,
    }
}

/// The evaluation for a registration or a stop. A periodic or parameterized job has none.
fn new_evaluation(server: &Server, job: &Job, trigger: Trigger, priority: i64) -> Option<nomadd_model::Evaluation> {
    if nomadd_state::is_parent_job(job) {
        return None;
    }
    let mut eval = evaluation::new_for_job(job, trigger, evaluation::new_id(&server.runtime().random));
    if priority > 0 {
        eval.priority = priority;
    }
    Some(eval)
}

/// Copies the existing job's group counts and task resources, as far as the caller asked to preserve them.
fn preserve_from_existing(job: &mut Job, existing: &Job, preserve_counts: bool, preserve_resources: bool) {
    for group in &mut job.task_groups {
        let Some(old) = existing.group(&group.name) else { continue };
        if preserve_counts {
            group.count = old.count;
        }
        for task in group.tasks.iter_mut().filter(|_| preserve_resources) {
            if let Some(old) = old.task(&task.name) {
                task.resources = old.resources.clone();
            }
        }
    }
}

/// Assigns an ID to each scaling policy that has none, because autoscalers look policies up by ID.
fn assign_scaling_policy_ids(server: &Server, job: &mut Job) {
    for group in &mut job.task_groups {
        let task_policies = group.tasks.iter_mut().flat_map(|task| &mut task.scaling_policies);
        for policy in group.scaling.iter_mut().chain(task_policies).filter(|policy| policy.id.is_none()) {
            policy.id = ObjectId::from_random(server.runtime().random.id());
        }
    }
}

/// The submission (the source text) of the current version, if `job` only starts or stops that version.
fn inherited_submission(state: &State, job: &Job) -> Option<JobSubmission> {
    let current = state.job(&job.namespace, &job.id).filter(|current| current.stop != job.stop)?;
    if specification_changed(current, &Job { stop: current.stop, ..job.clone() }) {
        return None;
    }
    state.job_submission(&job.namespace, &job.id, current.version).map(|source| source.as_ref().clone())
}

fn submission_within_size_limit(
    server: &Server,
    submission: Option<JobSubmission>,
    warnings: &mut Vec<String>,
) -> Option<JobSubmission> {
    let submission = submission.filter(|submission| !submission.source.is_empty())?;
    let JobSubmission { format: _, source, variable_flags, variables } = &submission;
    let flags_size: usize = variable_flags.iter().map(|(name, value)| name.len() + value.len()).sum();
    let (size, limit) = (source.len() + variables.len() + flags_size, server.config().job_max_source_size);
    if size > limit {
        warnings.push(format!("job source size of {size} B exceeds maximum of {limit} B and will be discarded"));
        return None;
    }
    Some(submission)
}
