//! Constructors for evaluations: for a job, for the jobs affected by a node, and for follow-ups.

use std::collections::BTreeSet;

use nomadd_model::{
    Duration, Evaluation, EvaluationId, EvaluationStatus, Job, Node, NodeStatus, SharedStr, Time, Trigger,
};
use nomadd_runtime::RandomSource;
use nomadd_scheduler::feasible::is_in_pool_and_datacenters;
use nomadd_state::{NamespacedKey, State, is_parent_job, job_is_finished};

/// A new evaluation of a job. Indexes and times are set when it is applied.
pub fn new_for_job(job: &Job, trigger: Trigger, id: EvaluationId) -> Evaluation {
    Evaluation {
        id,
        namespace: job.namespace.clone(),
        job_id: job.id.clone(),
        job_modify_index: job.job_modify_index,
        priority: job.priority,
        kind: SharedStr::from(job.kind.as_str()),
        triggered_by: trigger,
        status: EvaluationStatus::Pending,
        ..Evaluation::default()
    }
}

/// A new evaluation for a job key. The job may have been purged, in which case the scheduler stops its remaining
/// allocations.
pub fn new_for_job_key(state: &State, key: &NamespacedKey, trigger: Trigger, id: EvaluationId) -> Evaluation {
    match state.job(&key.namespace, &key.id) {
        Some(job) => new_for_job(job, trigger, id),
        None => Evaluation {
            id,
            namespace: key.namespace.clone(),
            job_id: key.id.clone(),
            priority: 50,
            kind: "service".into(),
            triggered_by: Trigger::JobDeregister,
            ..Evaluation::default()
        },
    }
}

/// A new evaluation ID.
pub fn new_id(random: &RandomSource) -> EvaluationId {
    EvaluationId::from_random(random.id())
}

/// Evaluations for all jobs affected by a node change: those with allocations on it, and the system jobs of its
/// datacenter and pool.
pub fn new_for_node(state: &State, node: &Node, random: &RandomSource) -> Vec<Evaluation> {
    let mut evaluations = Vec::new();
    let mut seen = BTreeSet::new();
    let new_evaluation = |key: &NamespacedKey| Evaluation {
        node_id: node.id,
        node_modify_index: node.modify_index,
        ..new_for_job_key(state, key, Trigger::NodeUpdate, new_id(random))
    };
    for allocation in state.allocations_by_node(node.id).filter(|allocation| !allocation.client_status.is_terminal()) {
        let key = NamespacedKey::new(&allocation.namespace, &allocation.job_id);
        if !seen.contains(&key) {
            evaluations.push(new_evaluation(&key));
            seen.insert(key);
        }
    }
    for job in state.jobs().filter(|job| runs_on_new_nodes(job) && is_in_pool_and_datacenters(job, node)) {
        let key = NamespacedKey::new(&job.namespace, &job.id);
        if !seen.contains(&key) {
            evaluations.push(new_evaluation(&key));
        }
    }
    evaluations
}

/// Whether a job is placed on nodes that join later. A finished child of a sysbatch job is a past run, which such nodes
/// do not repeat.
fn runs_on_new_nodes(job: &Job) -> bool {
    job.kind.is_system() && !job.stop && !is_parent_job(job) && (job.parent_id.is_empty() || !job_is_finished(job))
}

/// Evaluations for jobs that have allocations on down nodes and no pending evaluation that can run at once.
pub fn new_for_down_nodes(state: &State, random: &RandomSource) -> Vec<Evaluation> {
    let down = state.nodes().filter(|node| node.status == NodeStatus::Down);
    let allocations = down.flat_map(|node| state.allocations_by_node(node.id));
    let live = allocations.filter(|allocation| !allocation.client_status.is_terminal());
    let mut keys: BTreeSet<NamespacedKey> =
        live.map(|allocation| NamespacedKey::new(&allocation.namespace, &allocation.job_id)).collect();
    keys.retain(|key| {
        let mut evaluations = state.evaluations_by_job(&key.namespace, &key.id);
        !evaluations.any(|evaluation| {
            evaluation.status == EvaluationStatus::Pending && evaluation.wait_until == Time::default()
        })
    });
    keys.iter().map(|key| new_for_job_key(state, key, Trigger::NodeUpdate, new_id(random))).collect()
}

/// The delayed replacement of an evaluation that reached the delivery limit.
pub fn follow_up(failed: &Evaluation, id: EvaluationId, wait: Duration, now: Time) -> Evaluation {
    Evaluation {
        id,
        namespace: failed.namespace.clone(),
        job_id: failed.job_id.clone(),
        job_modify_index: failed.job_modify_index,
        priority: failed.priority,
        kind: failed.kind.clone(),
        triggered_by: Trigger::FailedFollowUp,
        status: EvaluationStatus::Pending,
        previous_eval: failed.id,
        wait_until: now.plus(wait),
        ..Evaluation::default()
    }
}

/// Whether a node status change affects scheduling.
pub fn status_affects_scheduling(old: NodeStatus, new: NodeStatus) -> bool {
    old != new && !(old == NodeStatus::Down && new == NodeStatus::Initializing)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nomadd_model::JobType;
    use nomadd_state::{Command, JobRegister};

    use super::*;

    #[test]
    fn node_evaluations_include_system_jobs_of_its_datacenter_despite_many_globs() {
        let mut state = State::new();
        for (index, id, datacenter) in [(2, "agent", "a*".to_owned()), (3, "stars", "*a".repeat(70))] {
            let (id, namespace, datacenters) = (id.into(), "default".into(), vec![SharedStr::from(datacenter)]);
            let job = Arc::new(Job { id, namespace, datacenters, kind: JobType::System, ..Job::default() });
            state.apply(index, Time(1), Command::JobRegister(JobRegister { job, ..JobRegister::default() }));
        }
        let (datacenter, node_pool) = ("a".repeat(60).into(), "default".into());
        let node = Node { datacenter, node_pool, ..Node::default() };
        let evaluations = new_for_node(&state, &node, &RandomSource::from_seed(1));
        assert_eq!(evaluations.iter().map(|eval| eval.job_id.as_str()).collect::<Vec<_>>(), ["agent"]);
    }

    #[test]
    fn a_follow_up_repeats_the_evaluation_after_a_delay() {
        let failed = Evaluation { job_id: "a".into(), priority: 70, kind: "batch".into(), ..Evaluation::default() };
        let eval = follow_up(&failed, EvaluationId([3; 16]), Duration::from_secs(60), Time(5));
        assert_eq!((eval.priority, &eval.kind, eval.wait_until), (70, &SharedStr::from("batch"), Time(60_000_000_005)));
    }
}
