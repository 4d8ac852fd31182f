//! `job run -wait`: what becomes of a job that has no deployment.

use nomadd_api::{ApiError, Request};
use nomadd_model::{AllocationListStub, ClientStatus, DesiredStatus, Evaluation, Job, JobStatus, JobType, OVERRUN};
use serde::de::IgnoredAny;

use crate::context::Context;
use crate::failure::{Failure, Outcome, command};
use crate::monitor::{self, retry};

/// The exit code when nothing ran: that of `env` and `timeout` when they did not come to run their command.
const NOTHING_RAN: u8 = 125;
/// The exit code when `max_run_duration` was over: that of `timeout`.
const RAN_TOO_LONG: u8 = 124;

/// How often a job that waits for a dependency is checked.
const DEPENDENCY_POLL: std::time::Duration = std::time::Duration::from_millis(250);

/// What became of a job. Of several allocations the last of these counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    Succeeded,
    /// `max_run_duration` ended it.
    Overrun,
    /// It failed, with an exit code.
    Failed(u8),
}

impl Fate {
    /// The exit code of who waits for it.
    fn code(self) -> u8 {
        match self {
            Self::Succeeded => 0,
            Self::Overrun => RAN_TOO_LONG,
            Self::Failed(code) => code,
        }
    }
}

/// Waits until a batch job is dead, or all that is wanted of another one runs; the exit code is that of a failed task, if one failed.
/// `since` is the index of the registration. Where that changed and placed nothing of a batch job that was over, there
/// is no fate to tell: that is a failure with a code of its own.
pub async fn wait(context: &Context, id: &str, since: u64) -> Outcome {
    monitor::head(context, &format!("Waiting for job {id:?}"));
    let path = format!("/v1/job/{}", nomadd_api::segment(id));
    let of_allocations = format!("{path}/allocations");
    let (mut ran, mut is_scheduled) = (false, false);
    loop {
        let request = Request::get(&of_allocations);
        let failed = |error: &ApiError| Failure::request("reading allocations", error);
        let allocations = retry::call::<Option<Vec<AllocationListStub>>>(context, request, failed).await?;
        let failed = |error: &ApiError| Failure::request("reading job", error);
        let job = retry::call::<Job>(context, Request::get(&path), failed).await?;
        let found = allocations.value.unwrap_or_default();
        if job.value.periodic.is_some() {
            return Err(Failure::new(format!("Job {id:?} is periodic and has no end to wait for")));
        }
        let mut decided = decide(&job.value, &found, since);
        if decided == Some(Fate::Succeeded) && super::read::has_dependencies(&job.value) {
            let request = Request::get(format!("{path}/evaluations"));
            let failed = |error: &ApiError| Failure::request("reading evaluations", error);
            let evaluations = retry::call::<Option<Vec<Evaluation>>>(context, request, failed).await?;
            decided = with_dependencies(&evaluations.value.unwrap_or_default(), since, &job.value);
            // The allocations were read first, and an evaluation that ended since may have placed more: they are read again.
            if decided == Some(Fate::Succeeded) && !std::mem::replace(&mut is_scheduled, true) {
                continue;
            }
            if decided.is_none() {
                tokio::time::sleep(DEPENDENCY_POLL).await;
                continue;
            }
        }
        if let Some(fate) = decided {
            // What still ran when it was registered again has a fate, too.
            if !ran && is_left_alone(&job.value, &found, since) {
                return Err(left_alone(context.namespace(), id, job.value.kind, fate));
            }
            monitor::head(context, &told(context.namespace(), id, fate));
            return Ok(fate.code());
        }
        ran |= job.value.status == JobStatus::Running;
        // The end of a batch job changes the job, and after a failure no allocation.
        let ends = job.value.kind.is_batch() && job.value.status != JobStatus::Dead;
        let (path, index) = if ends { (&path, job.meta.index) } else { (&of_allocations, allocations.meta.index) };
        if index == 0 {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            continue;
        }
        let request = Request::get(path).query("index", index).query("wait", "10s");
        let failed = |error: &ApiError| Failure::request("waiting for job", error);
        retry::call::<IgnoredAny>(context, request, failed).await?;
    }
}

/// The fate in words.
fn told(namespace: &str, id: &str, fate: Fate) -> String {
    match fate {
        Fate::Succeeded => format!("Job {id:?} succeeded"),
        Fate::Overrun => format!("Job {id:?} was ended by max_run_duration before it was done"),
        Fate::Failed(_) => {
            format!("Job {id:?} failed: see '{}'", command("job why", namespace, &crate::text::shell_word(id)))
        }
    }
}

/// Whether a registration left a batch job as it was, and nothing of it was placed or ended since.
fn is_left_alone(job: &Job, allocations: &[AllocationListStub], since: u64) -> bool {
    // One that has never run anything, such as one with a count of 0, has what it wants.
    let has_run = allocations.iter().any(|allocation| allocation.job_version == job.version);
    // What has ended since still ran then.
    let has_changed = allocations.iter().any(|allocation| allocation.create_index.max(allocation.modify_index) > since);
    job.kind.is_batch() && !job.stop && job.job_modify_index < since && has_run && !has_changed
}

/// Says that nothing ran, and what would make the job run again. `fate` is that of before.
fn left_alone(namespace: &str, id: &str, kind: JobType, fate: Fate) -> Failure {
    let had = match fate {
        Fate::Succeeded => "had succeeded",
        Fate::Overrun => "was ended by max_run_duration",
        Fate::Failed(_) => "had failed",
    };
    let stop = command("job stop", namespace, &crate::text::shell_word(id));
    let mut message = format!(
        "Nothing ran: job {id:?} was registered without a change, and {had} before\n\
         To run it again, have a value in its file change each time, as 'meta {{ run = uuidv4() }}' does, \
         or stop it first: '{stop}'"
    );
    // A sysbatch job has no second try on a node.
    if matches!(fate, Fate::Failed(_)) && kind == JobType::Batch {
        let again = command("job eval -force-reschedule", namespace, &crate::text::shell_word(id));
        message.push_str(&format!("; '{again}' tries again what failed"));
    }
    Failure { code: NOTHING_RAN, message }
}

/// The fate once it is known.
fn decide(job: &Job, allocations: &[AllocationListStub], since: u64) -> Option<Fate> {
    if job.job_modify_index > since || job.stop {
        // Another version, or nobody wants it any more: this one did not come to its end.
        return Some(Fate::Failed(1));
    }
    let newest = || allocations.iter().filter(|allocation| allocation.job_version == job.version);
    // A replaced allocation's failure is mended.
    let last = || newest().filter(|found| found.next_allocation.is_none());
    if !job.kind.is_batch() {
        let wanted = || last().filter(|found| found.desired_status == DesiredStatus::Run);
        let failed = wanted().filter(|found| found.client_status == ClientStatus::Failed).map(fate).max();
        // The scheduler has placed all that it could: a job that wants none has what it wants.
        let runs = |found: &AllocationListStub| found.client_status == ClientStatus::Running;
        return failed.or_else(|| wanted().all(runs).then_some(Fate::Succeeded));
    }
    if job.status != JobStatus::Dead || !newest().all(|allocation| allocation.client_status.is_terminal()) {
        return None;
    }
    last().map(fate).max().or(Some(Fate::Succeeded))
}

/// The fate of a job whose allocations are all well: groups may still wait for a dependency, or have lost one.
fn with_dependencies(evaluations: &[Evaluation], since: u64, job: &Job) -> Option<Fate> {
    let recent = || evaluations.iter().filter(|evaluation| evaluation.create_index >= since);
    if recent().any(|evaluation| !evaluation.failed_groups.is_empty()) {
        return Some(Fate::Failed(1));
    }
    let is_open = |evaluation: &Evaluation| !evaluation.status.is_terminal();
    (job.kind.is_batch() || !recent().any(is_open)).then_some(Fate::Succeeded)
}

/// What became of an allocation that is over.
fn fate(allocation: &AllocationListStub) -> Fate {
    match allocation.client_status {
        ClientStatus::Complete if allocation.client_description == OVERRUN => Fate::Overrun,
        ClientStatus::Complete => Fate::Succeeded,
        _ => Fate::Failed(code(allocation)),
    }
}

/// The exit code of the task that made an allocation fail; 1 when there is none to tell.
fn code(allocation: &AllocationListStub) -> u8 {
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
    fn a_batch_job_ends_well_when_every_allocation_that_was_not_replaced_did() {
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
        let good = [allocation(ClientStatus::Failed, true), allocation(ClientStatus::Complete, false)];
        assert_eq!(decide(&job, &good, 0), Some(Fate::Succeeded));
        let bad = [allocation(ClientStatus::Complete, false), allocation(ClientStatus::Failed, false)];
        assert_eq!(decide(&job, &bad, 0), Some(Fate::Failed(1)));
        let running = Job { status: JobStatus::Running, ..job };
        assert_eq!(decide(&running, &good, 0), None);
    }

    #[test]
    fn what_max_run_duration_has_ended_is_no_success() {
        let job = Job { kind: JobType::Batch, status: JobStatus::Dead, ..Job::default() };
        let allocation = |client_status, description: &str| AllocationListStub {
            client_status,
            client_description: description.into(),
            ..AllocationListStub::default()
        };
        let done = allocation(ClientStatus::Complete, "All tasks have completed");
        let overrun = allocation(ClientStatus::Complete, "allocation exceeded max_run_duration");
        let failed = allocation(ClientStatus::Failed, "Failed tasks");
        let decided = |found: &[AllocationListStub]| decide(&job, found, 0).map(Fate::code);
        assert_eq!(decided(&[done.clone(), overrun.clone()]), Some(124));
        assert_eq!(decided(&[failed, overrun, done]), Some(1));
    }

    #[test]
    fn a_service_without_a_deployment_comes_up_or_fails() {
        let job = Job::default();
        let allocation = |client_status| AllocationListStub { client_status, ..AllocationListStub::default() };
        let next_allocation = nomadd_model::AllocationId::from_random([7; 16]);
        let replaced = AllocationListStub { next_allocation, ..allocation(ClientStatus::Failed) };
        let stopped = AllocationListStub { desired_status: DesiredStatus::Stop, ..allocation(ClientStatus::Complete) };
        let up = allocation(ClientStatus::Running);
        for (others, expected) in [
            (vec![], Some(Fate::Succeeded)),
            (vec![up.clone(), replaced, stopped], Some(Fate::Succeeded)),
            (vec![up.clone(), allocation(ClientStatus::Pending)], None),
            (vec![up, allocation(ClientStatus::Failed)], Some(Fate::Failed(1))),
        ] {
            assert_eq!(decide(&job, &others, 0), expected, "{others:?}");
        }
    }

    #[test]
    fn a_batch_job_is_left_alone_when_neither_it_nor_its_allocations_are_new() {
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
            assert_eq!(is_left_alone(&job, &allocations, 9), expected, "{job:?} {allocations:?}");
        }
    }

    #[test]
    fn what_failed_before_can_be_tried_again_where_it_has_no_node_of_its_own() {
        for (kind, fate, told) in [
            (JobType::Batch, Fate::Failed(3), true),
            (JobType::Batch, Fate::Succeeded, false),
            (JobType::Batch, Fate::Overrun, false),
            (JobType::SystemBatch, Fate::Failed(3), false),
        ] {
            let failure = left_alone("default", "tick", kind, fate);
            assert_eq!(failure.code, NOTHING_RAN);
            let again = "'nomadctl job eval -force-reschedule tick'";
            assert_eq!(failure.message.contains(again), told, "{}", failure.message);
        }
    }

    #[test]
    fn a_failure_names_the_command_that_tells_why() {
        let told = |namespace, fate| told(namespace, "web", fate);
        assert_eq!(told("default", Fate::Succeeded), "Job \"web\" succeeded");
        assert!(told("default", Fate::Overrun).contains("ended by max_run_duration"));
        assert_eq!(told("default", Fate::Failed(3)), "Job \"web\" failed: see 'nomadctl job why web'");
        let elsewhere = "Job \"web\" failed: see 'nomadctl job why -namespace staging web'";
        assert_eq!(told("staging", Fate::Failed(3)), elsewhere);
    }
}
