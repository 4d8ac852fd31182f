//! Collects dead jobs with their evaluations and allocations.

use nomadd_model::Job;
use nomadd_state::{Command, JobDelete, JobToDelete, NamespacedKey, State, is_parent_job, job_is_finished};

use super::evaluations::{Garbage, is_allocation_collectable, is_evaluation_collectable};
use super::{Cutoffs, MAX_DELETES_PER_COMMAND};

pub(super) fn find(state: &State, cutoffs: &Cutoffs) -> Vec<Command> {
    let (mut garbage, mut jobs) = (Garbage::default(), Vec::new());
    for job in state.jobs().filter(|job| is_expired(job, cutoffs) && !state.is_depended_on(job)) {
        let previous_lengths = (garbage.evaluations.len(), garbage.allocations.len());
        if !add_job_objects(state, job, cutoffs, &mut garbage) {
            garbage.evaluations.truncate(previous_lengths.0);
            garbage.allocations.truncate(previous_lengths.1);
            continue;
        }
        jobs.push(JobToDelete { key: NamespacedKey::new(&job.namespace, &job.id), modify_index: job.modify_index });
    }
    // Delete in chunks, or collecting ten thousand jobs would write one enormous Raft log entry.
    let deletions =
        jobs.chunks(MAX_DELETES_PER_COMMAND).map(|chunk| Command::JobDelete(JobDelete { jobs: chunk.to_vec() }));
    // Delete jobs first: evaluating a job whose results are gone would run its work again.
    deletions.chain(garbage.into_commands()).collect()
}

/// Removes from a deletion the objects of jobs that still exist. Such a job was modified after the scan, and deleting
/// its results would run its work again.
pub(super) fn retain_objects_of_deleted_jobs(state: &State, mut command: Command) -> Command {
    if let Command::EvaluationDelete(delete) = &mut command {
        let is_deleted = |namespace: &str, id: &str| state.job(namespace, id).is_none();
        let job_is_deleted =
            |id| state.evaluation(id).is_some_and(|object| is_deleted(&object.namespace, &object.job_id));
        delete.evaluations.retain(|id| job_is_deleted(*id));
        let job_is_deleted =
            |id| state.allocation(id).is_some_and(|object| is_deleted(&object.namespace, &object.job_id));
        delete.allocations.retain(|id| job_is_deleted(*id));
    }
    command
}

fn is_expired(job: &Job, cutoffs: &Cutoffs) -> bool {
    job_is_finished(job) && (!is_parent_job(job) || job.stop) && job.submit_time <= cutoffs.jobs.0
}

/// Adds all evaluations and allocations of a job. Returns false if any of them is not collectable.
fn add_job_objects(state: &State, job: &Job, cutoffs: &Cutoffs, garbage: &mut Garbage) -> bool {
    for evaluation in state.evaluations_by_job(&job.namespace, &job.id) {
        if !is_evaluation_collectable(evaluation, cutoffs.jobs) {
            return false;
        }
        garbage.evaluations.push(evaluation.id);
    }
    for allocation in state.allocations_by_job(&job.namespace, &job.id) {
        if !is_allocation_collectable(state, allocation, Some(job), cutoffs.jobs, cutoffs.now) {
            return false;
        }
        garbage.allocations.push(allocation.id);
    }
    true
}
