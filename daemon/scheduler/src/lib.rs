//! The scheduler: decides where allocations run, and what changes when a job or node changes.
//!
//! `process` is a pure function of a state, an evaluation, a time and a seed. The server's workers call it on the
//! thread pool for CPU-heavy work. It never writes state, and the plan applier rechecks its plans.

use nomadd_model::{Evaluation, EvaluationStatus, Plan, PlanAnnotations, SharedStr, Time, Trigger};
use nomadd_state::State;

pub mod ask;
pub mod constraint;
mod dependencies;
pub mod device;
mod evaluation;
pub mod feasible;
mod fits;
pub mod fleet;
mod generic;
pub mod ids;
pub mod network;
pub mod offer;
pub mod placer;
mod preempt;
pub mod rank;
pub mod reconcile;
mod system;
pub mod target;
pub mod why;

pub use dependencies::dependencies;
use evaluation::EvaluationReport;
pub use evaluation::{is_empty_plan, max_attempts_outcome, status_description};
use fleet::Fleet;
pub use why::{Explanation, why};

/// The inputs of an evaluation besides the state.
#[derive(Debug, Clone, Copy, Default)]
pub struct Context {
    /// The current time.
    pub now: Time,
    /// Randomness for ids, ports and ties.
    pub seed: u64,
}

/// The result of processing an evaluation.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The changes to make, or `None` if there are none.
    pub plan: Option<Plan>,
    /// The evaluation with its new status and counts. It is valid only if the whole plan commits.
    pub evaluation: Evaluation,
    /// Blocked and follow-up evaluations to write with it.
    pub created_evaluations: Vec<Evaluation>,
    /// The planned changes per group, for `job plan`.
    pub annotations: Option<PlanAnnotations>,
}

/// The number of attempts that a worker makes on an evaluation whose plans are rejected without progress.
pub const fn max_attempts(kind: nomadd_model::JobType) -> u32 {
    match kind {
        nomadd_model::JobType::Service | nomadd_model::JobType::System => 5,
        nomadd_model::JobType::Batch | nomadd_model::JobType::SystemBatch => 2,
    }
}

/// Whether a job has no allocations and needs none, as after it was scaled to zero, stopped or purged. Evaluating it
/// takes microseconds and reads no node, so the caller need not use another thread.
pub fn job_needs_no_nodes(state: &State, namespace: &str, job_id: &str) -> bool {
    let needs_allocations = |job: &nomadd_model::Job| {
        job.kind.is_system() || (!job.stop && job.task_groups.iter().any(|group| group.count != 0))
    };
    !state.job(namespace, job_id).is_some_and(|job| needs_allocations(job))
        && state.allocations_by_job(namespace, job_id).next().is_none()
}

/// Processes one evaluation.
pub fn process(state: &State, evaluation: &Evaluation, context: &Context) -> Outcome {
    Scheduler::default().process(state, evaluation, context)
}

/// A scheduler that caches its table of nodes (the fleet) between evaluations. Each worker has one. Its results equal
/// those of `process`.
#[derive(Debug, Default)]
pub struct Scheduler {
    fleet: Fleet,
}

impl Scheduler {
    /// Processes one evaluation.
    pub fn process(&mut self, state: &State, evaluation: &Evaluation, context: &Context) -> Outcome {
        if evaluation.triggered_by == Trigger::Scheduled {
            let mut evaluation = evaluation.clone();
            evaluation.status = EvaluationStatus::Failed;
            evaluation.status_description =
                SharedStr::from(format!("scheduler cannot handle '{}' evaluation reason", evaluation.triggered_by));
            return Outcome { plan: None, evaluation, created_evaluations: Vec::new(), annotations: None };
        }
        let job = state.job(&evaluation.namespace, &evaluation.job_id);
        let plan = Plan {
            eval_id: evaluation.id,
            priority: evaluation.priority,
            all_at_once: job.is_some_and(|job| job.all_at_once),
            namespace: evaluation.namespace.clone(),
            job_id: evaluation.job_id.clone(),
            job_version: job.map(|job| job.version).unwrap_or_default(),
            job_create_index: job.map(|job| job.create_index).unwrap_or_default(),
            snapshot_index: state.index(),
            ..Plan::default()
        };
        let mut report = EvaluationReport::new(evaluation, plan);
        // This includes a stopped job, whose queued counts must drop to zero.
        let groups = job.into_iter().flat_map(|job| &job.task_groups);
        report.queued.extend(groups.map(|group| (group.name.clone(), 0)));
        let is_system = match job {
            Some(job) => job.kind.is_system(),
            None => matches!(&*evaluation.kind, "system" | "sysbatch"),
        };
        match is_system {
            true => system::process(state, &mut self.fleet, &mut report, context),
            false => generic::process(state, &mut self.fleet, &mut report, context),
        }
    }
}
