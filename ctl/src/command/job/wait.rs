//! Implements `-wait`: waits for the outcome of a job that has no deployment.

use nomadd_api::{ApiError, Request};
use nomadd_model::{
    AllocationListStub, ClientStatus, DesiredStatus, Evaluation, Job, JobStatus, JobType, MAX_RUN_DURATION_EXCEEDED,
};
use serde::de::IgnoredAny;

use crate::context::Context;
use crate::failure::{CommandResult, Failure, suggested_command};
use crate::monitor::{self, retry};

/// The exit code if nothing ran. `env` and `timeout` use it when they could not run their command.
const EXIT_NOTHING_RAN: u8 = 125;
/// The exit code if `max_run_duration` was exceeded, as in `timeout`.
const EXIT_TIMED_OUT: u8 = 124;

/// How often a job that waits for a dependency (`depends_on`, a nomadd extension) is checked.
const DEPENDENCY_POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(250);

/// The outcome of a job, ordered by severity. The most severe outcome among the allocations counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum JobOutcome {
    Succeeded,
    /// The job exceeded `max_run_duration`.
    TimedOut,
    /// A task failed with this exit code.
    Failed(u8),
}

impl JobOutcome {
    /// Returns the exit code of the command.
    fn exit_code(self) -> u8 {
        match self {
            Self::Succeeded => 0,
            Self::TimedOut => EXIT_TIMED_OUT,
            Self::Failed(code) => code,
        }
    }
}

/// Waits until a batch job is dead, or until all desired allocations of another job are running. If a task failed, its
/// exit code is returned.
///
/// `register_index` is the Raft index at which the job was registered. If that left a finished batch job unchanged and
/// placed nothing, the result is a failure with the code [`EXIT_NOTHING_RAN`].
pub async fn wait_for_outcome(context: &Context, id: &str, register_index: u64) -> CommandResult {
    monitor::print_heading(context, &format!("Waiting for job {id:?}"));
    let path = format!("/v1/job/{}", nomadd_api::encode_path_segment(id));
    let allocations_path = format!("{path}/allocations");
    let (mut has_run, mut has_reread_allocations) = (false, false);
    loop {
        let request = Request::get(&allocations_path);
        let to_failure = |error: &ApiError| Failure::from_api_error("reading allocations", error);
        let allocations = retry::call::<Option<Vec<AllocationListStub>>>(context, request, to_failure).await?;
        let to_failure = |error: &ApiError| Failure::from_api_error("reading job", error);
        let job = retry::call::<Job>(context, Request::get(&path), to_failure).await?;
        let stubs = allocations.value.unwrap_or_default();
        if job.value.periodic.is_some() {
            return Err(Failure::new(format!("Job {id:?} is periodic and never completes")));
        }
        let mut known_outcome = job_outcome(&job.value, &stubs, register_index);
        if known_outcome == Some(JobOutcome::Succeeded) && super::requests::has_dependencies(&job.value) {
            let request = Request::get(format!("{path}/evaluations"));
            let to_failure = |error: &ApiError| Failure::from_api_error("reading evaluations", error);
            let evaluations = retry::call::<Option<Vec<Evaluation>>>(context, request, to_failure).await?;
            known_outcome = dependency_outcome(&evaluations.value.unwrap_or_default(), register_index, &job.value);
            // Read the allocations again: an evaluation that completed since the last read may have placed more.
            if known_outcome == Some(JobOutcome::Succeeded) && !std::mem::replace(&mut has_reread_allocations, true) {
                continue;
            }
            if known_outcome.is_none() {
                tokio::time::sleep(DEPENDENCY_POLL_INTERVAL).await;
                continue;
            }
        }
        if let Some(outcome) = known_outcome {
            // A job that was still running at the time of the registration has a real outcome.
            if !has_run && is_unchanged_rerun(&job.value, &stubs, register_index) {
                return Err(nothing_ran_failure(context.namespace(), id, job.value.kind, outcome));
            }
            monitor::print_heading(context, &describe(context.namespace(), id, outcome));
            return Ok(outcome.exit_code());
        }
        has_run |= job.value.status == JobStatus::Running;
        // Block on the job for a batch job: it can become dead after a failure without any allocation changing.
        let blocks_on_job = job.value.kind.is_batch() && job.value.status != JobStatus::Dead;
        let (path, index) =
            if blocks_on_job { (&path, job.meta.index) } else { (&allocations_path, allocations.meta.index) };
        if index == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            continue;
        }
        let request = Request::get(path).query("index", index).query("wait", "10s");
        let to_failure = |error: &ApiError| Failure::from_api_error("waiting for job", error);
        retry::call::<IgnoredAny>(context, request, to_failure).await?;
    }
}

/// Describes the outcome.
fn describe(namespace: &str, id: &str, outcome: JobOutcome) -> String {
    match outcome {
        JobOutcome::Succeeded => format!("Job {id:?} succeeded"),
        JobOutcome::TimedOut => format!("Job {id:?} exceeded max_run_duration and was stopped"),
        JobOutcome::Failed(_) => {
            format!(
                "Job {id:?} failed: see '{}'",
                suggested_command("job why", namespace, &crate::text::shell_quote(id))
            )
        }
    }
}

/// Whether a registration left a batch job unchanged, and no allocation was placed or updated since.
fn is_unchanged_rerun(job: &Job, allocations: &[AllocationListStub], register_index: u64) -> bool {
    // A job that has never run anything, such as one with a count of 0, is in its desired state.
    let has_run = allocations.iter().any(|allocation| allocation.job_version == job.version);
    // An allocation that ended later was still running at the registration.
    let has_changed =
        allocations.iter().any(|allocation| allocation.create_index.max(allocation.modify_index) > register_index);
    job.kind.is_batch() && !job.stop && job.job_modify_index < register_index && has_run && !has_changed
}

/// Reports that nothing ran and how to rerun the job. `outcome` is that of the previous run.
fn nothing_ran_failure(namespace: &str, id: &str, kind: JobType, outcome: JobOutcome) -> Failure {
    let previous_result = match outcome {
        JobOutcome::Succeeded => "had succeeded",
        JobOutcome::TimedOut => "had exceeded max_run_duration",
        JobOutcome::Failed(_) => "had failed",
    };
    let stop = suggested_command("job stop", namespace, &crate::text::shell_quote(id));
    let mut message = format!(
        "Nothing ran: job {id:?} was registered without a change, and {previous_result} before\nTo run it again, make \
         its file differ on each run, for example with 'meta {{ run = uuidv4() }}', or stop it first: '{stop}'"
    );
    // A sysbatch job is not rescheduled on a node.
    if matches!(outcome, JobOutcome::Failed(_)) && kind == JobType::Batch {
        let retry_command = suggested_command("job eval -force-reschedule", namespace, &crate::text::shell_quote(id));
        message.push_str(&format!("; '{retry_command}' retries the failed allocations"));
    }
    Failure { code: EXIT_NOTHING_RAN, message }
}

/// Returns the outcome once it is known.
fn job_outcome(job: &Job, allocations: &[AllocationListStub], register_index: u64) -> Option<JobOutcome> {
    if job.job_modify_index > register_index || job.stop {
        // The job was updated or stopped before this version finished.
        return Some(JobOutcome::Failed(1));
    }
    let current_version = || allocations.iter().filter(|allocation| allocation.job_version == job.version);
    // The failure of an allocation that has been replaced does not count.
    let unreplaced = || current_version().filter(|stub| stub.next_allocation.is_none());
    if !job.kind.is_batch() {
        let desired = || unreplaced().filter(|stub| stub.desired_status == DesiredStatus::Run);
        let worst_failure =
            desired().filter(|stub| stub.client_status == ClientStatus::Failed).map(allocation_outcome).max();
        // Scheduling is complete at this point, so a job without desired allocations has succeeded.
        let is_running = |stub: &AllocationListStub| stub.client_status == ClientStatus::Running;
        return worst_failure.or_else(|| desired().all(is_running).then_some(JobOutcome::Succeeded));
    }
    if job.status != JobStatus::Dead || !current_version().all(|allocation| allocation.client_status.is_terminal()) {
        return None;
    }
    unreplaced().map(allocation_outcome).max().or(Some(JobOutcome::Succeeded))
}

/// Returns the outcome of a job whose allocations succeeded, but whose groups may have pending or failed dependencies.
fn dependency_outcome(evaluations: &[Evaluation], register_index: u64, job: &Job) -> Option<JobOutcome> {
    let recent = || evaluations.iter().filter(|evaluation| evaluation.create_index >= register_index);
    if recent().any(|evaluation| !evaluation.failed_groups.is_empty()) {
        return Some(JobOutcome::Failed(1));
    }
    let is_unfinished = |evaluation: &Evaluation| !evaluation.status.is_terminal();
    (job.kind.is_batch() || !recent().any(is_unfinished)).then_some(JobOutcome::Succeeded)
}

/// Returns the outcome of a terminal allocation.
fn allocation_outcome(allocation: &AllocationListStub) -> JobOutcome {
    match allocation.client_status {
        ClientStatus::Complete if allocation.client_description == MAX_RUN_DURATION_EXCEEDED => JobOutcome::TimedOut,
        ClientStatus::Complete => JobOutcome::Succeeded,
        _ => JobOutcome::Failed(exit_code(allocation)),
    }
}

/// Returns the exit code of the task that failed the allocation, or 1 if there is none.
fn exit_code(allocation: &AllocationListStub) -> u8 {
    let codes = allocation.task_states.values().filter(|state| state.failed).filter_map(|state| {
        state
            .events
            .iter()
            .rev()
            .find_map(|event| serde_json::to_value(event).ok()?["ExitCode"].as_i64().filter(|code| *code != 0))
    });
    codes.filter_map(|code| u8::try_from(code).ok()).max().unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_job_succeeds_if_all_unreplaced_allocations_do() {
        let job = Job { kind: JobType::Batch, status: JobStatus::Dead, ..Job::default() };
        let allocation = |client_status, replaced: bool| AllocationListStub {
            client_status,
            next_allocation: if replaced {
                nomadd_model::AllocationId::from_random([7; 16])
            } else {
                Default::default()
            },
            ..AllocationListStub::default()
        };
        let succeeded = [allocation(ClientStatus::Failed, true), allocation(ClientStatus::Complete, false)];
        assert_eq!(job_outcome(&job, &succeeded, 0), Some(JobOutcome::Succeeded));
        let failed = [allocation(ClientStatus::Complete, false), allocation(ClientStatus::Failed, false)];
        assert_eq!(job_outcome(&job, &failed, 0), Some(JobOutcome::Failed(1)));
        let running = Job { status: JobStatus::Running, ..job };
        assert_eq!(job_outcome(&running, &succeeded, 0), None);
    }

    #[test]
    fn exceeding_max_run_duration_is_not_a_success() {
        let job = Job { kind: JobType::Batch, status: JobStatus::Dead, ..Job::default() };
        let allocation = |client_status, description: &str| AllocationListStub {
            client_status,
            client_description: description.into(),
            ..AllocationListStub::default()
        };
        let done = allocation(ClientStatus::Complete, "All tasks have completed");
        let overrun = allocation(ClientStatus::Complete, "allocation exceeded max_run_duration");
        let failed = allocation(ClientStatus::Failed, "Failed tasks");
        let exit_code_for =
            |allocations: &[AllocationListStub]| job_outcome(&job, allocations, 0).map(JobOutcome::exit_code);
        assert_eq!(exit_code_for(&[done.clone(), overrun.clone()]), Some(124));
        assert_eq!(exit_code_for(&[failed, overrun, done]), Some(1));
    }

    #[test]
    fn service_without_a_deployment_succeeds_once_all_allocations_run() {
        let job = Job::default();
        let allocation = |client_status| AllocationListStub { client_status, ..AllocationListStub::default() };
        let next_allocation = nomadd_model::AllocationId::from_random([7; 16]);
        let replaced = AllocationListStub { next_allocation, ..allocation(ClientStatus::Failed) };
        let stopped = AllocationListStub { desired_status: DesiredStatus::Stop, ..allocation(ClientStatus::Complete) };
        let running = allocation(ClientStatus::Running);
        for (allocations, expected) in [
            (vec![], Some(JobOutcome::Succeeded)),
            (vec![running.clone(), replaced, stopped], Some(JobOutcome::Succeeded)),
            (vec![running.clone(), allocation(ClientStatus::Pending)], None),
            (vec![running, allocation(ClientStatus::Failed)], Some(JobOutcome::Failed(1))),
        ] {
            assert_eq!(job_outcome(&job, &allocations, 0), expected, "{allocations:?}");
        }
    }

    #[test]
    fn a_rerun_is_unchanged_if_neither_job_nor_allocations_are_new() {
        let batch = Job { kind: JobType::Batch, job_modify_index: 5, ..Job::default() };
        let placed = |create_index| AllocationListStub { create_index, ..AllocationListStub::default() };
        for (job, allocations, expected) in [
            (batch.clone(), vec![placed(6)], true),
            (Job { kind: JobType::SystemBatch, ..batch.clone() }, vec![placed(6)], true),
            (batch.clone(), vec![placed(6), placed(10)], false),
            (batch.clone(), vec![], false),
            (Job { job_modify_index: 9, ..batch.clone() }, vec![placed(6)], false),
            (Job { stop: true, ..batch.clone() }, vec![placed(6)], false),
            (Job { kind: JobType::Service, ..batch }, vec![placed(6)], false),
        ] {
            assert_eq!(is_unchanged_rerun(&job, &allocations, 9), expected, "{job:?} {allocations:?}");
        }
    }

    #[test]
    fn force_reschedule_is_suggested_only_for_failed_batch_jobs() {
        for (kind, outcome, is_suggested) in [
            (JobType::Batch, JobOutcome::Failed(3), true),
            (JobType::Batch, JobOutcome::Succeeded, false),
            (JobType::Batch, JobOutcome::TimedOut, false),
            (JobType::SystemBatch, JobOutcome::Failed(3), false),
        ] {
            let failure = nothing_ran_failure("default", "tick", kind, outcome);
            assert_eq!(failure.code, EXIT_NOTHING_RAN);
            let suggestion = "'nomadctl job eval -force-reschedule tick'";
            assert_eq!(failure.message.contains(suggestion), is_suggested, "{}", failure.message);
        }
    }

    #[test]
    fn a_failure_suggests_job_why() {
        let describe = |namespace, outcome| describe(namespace, "web", outcome);
        assert_eq!(describe("default", JobOutcome::Succeeded), "Job \"web\" succeeded");
        assert!(describe("default", JobOutcome::TimedOut).contains("exceeded max_run_duration"));
        assert_eq!(describe("default", JobOutcome::Failed(3)), "Job \"web\" failed: see 'nomadctl job why web'");
        let with_namespace = "Job \"web\" failed: see 'nomadctl job why -namespace staging web'";
        assert_eq!(describe("staging", JobOutcome::Failed(3)), with_namespace);
    }
}
