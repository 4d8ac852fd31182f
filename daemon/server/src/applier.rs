//! The plan applier: commits the plans of all workers in batches, with several batches in flight.
//!
//! The state machine rechecks every plan against the state at its position in the Raft log and keeps only what is still
//! valid, so no node is overcommitted across a leader change. A plan that is already known to be stale is dropped here,
//! to save a log entry. Preempted jobs get their evaluations in the same entry. A plan's weight is its estimated size
//! in KiB; a plan that is too large for one entry is split (`split_at_entry_limit`).

use std::collections::BTreeSet;

use nomadd_model::{AllocationId, AllocationStop, Evaluation, EvaluationId, PlacementBatch, Plan, PlanResult, Trigger};
use nomadd_raft::Raft;
use nomadd_rpc::encode;
use nomadd_runtime::RandomSource;
use nomadd_state::{Command, NamespacedKey, PlanResults, Response, State};

use crate::batch::BatchWriter;
use crate::evaluation;

/// A plan and the follow-up evaluations that it refers to.
pub(crate) struct PlanSubmission {
    pub(crate) plan: Plan,
    pub(crate) evaluations: Vec<Evaluation>,
}

/// Writes plans. The `Metadata` of a batch is its number of plans.
pub(crate) struct PlanWriter {
    pub(crate) raft: Raft,
    pub(crate) random: RandomSource,
}

impl BatchWriter for PlanWriter {
    type Item = PlanSubmission;
    type Output = PlanResult;
    type Metadata = usize;
    const MAX_IN_FLIGHT: usize = 4;
    const MAX_WEIGHT: usize = 4096;

    fn weight(item: &PlanSubmission) -> usize {
        let placements: usize =
            item.plan.placements.iter().map(|batch| batch.placements.len() * placement_weight_kib(batch)).sum();
        1 + placements + item.plan.stops.len() + item.plan.in_place.len()
    }

    /// Rejects a plan for an outdated job version, which the state machine would drop entirely.
    fn reject_early(&mut self, item: &PlanSubmission) -> Option<PlanResult> {
        let (plan, state) = (&item.plan, self.raft.state());
        let job = state.job(&plan.namespace, &plan.job_id)?;
        if (job.create_index, job.version) == (plan.job_create_index, plan.job_version) {
            return None;
        }
        let placements = plan.placements.iter().flat_map(|batch| &batch.placements);
        Some(PlanResult {
            refresh_index: self.raft.applied_index(),
            rejected: placements.map(|placement| placement.id).collect(),
            ..PlanResult::default()
        })
    }

    fn command(&mut self, items: Vec<PlanSubmission>) -> (Command, usize) {
        let count = items.len();
        let (mut plans, mut evaluations) = (Vec::with_capacity(count), Vec::new());
        let state = self.raft.state();
        let mut preempted_jobs = BTreeSet::new();
        for PlanSubmission { plan, evaluations: follow_ups } in items {
            evaluations.extend(follow_ups);
            for preemption in &plan.preemptions {
                if let Some(victim) = state.allocation(preemption.id) {
                    preempted_jobs.insert(NamespacedKey::new(&victim.namespace, &victim.job_id));
                }
            }
            plans.push(plan);
        }
        evaluations.extend(new_preemption_evaluations(&state, &preempted_jobs, &self.random));
        metrics::counter!("nomad.nomad.rpc.plan_write").increment(count as u64);
        (Command::PlanResults(PlanResults { plans, evaluations }), count)
    }

    fn outputs(&mut self, index: u64, response: Response, count: usize) -> Vec<PlanResult> {
        match response {
            Response::Plans(results) => results,
            // Only plan commands are written here, so any other response means that no plan was applied.
            _ => vec![PlanResult { refresh_index: index, ..PlanResult::default() }; count],
        }
    }
}

/// The size that each placement of a batch adds to a log entry, in KiB. Placements of one group have about the same
/// size.
fn placement_weight_kib(batch: &PlacementBatch) -> usize {
    let resources = batch.placements.first().and_then(|first| first.resources.as_deref());
    1 + resources.and_then(|resources| encode(resources).ok()).map_or(0, |encoded| encoded.len() >> 10)
}

/// Removes the part of a plan that exceeds one log entry, and returns it as the plan for the following entries.
/// Placements stay with the stops and preemptions that free their capacity.
pub(crate) fn split_at_entry_limit(plan: &mut Plan) -> Option<Plan> {
    let (mut remaining_weight, mut overflow) = (PlanWriter::MAX_WEIGHT, Vec::new());
    for batch in &mut plan.placements {
        let placement_weight = placement_weight_kib(batch);
        // Always keep at least one placement, however large, or the plan would make no progress.
        let fitting = (remaining_weight / placement_weight)
            .max(usize::from(remaining_weight == PlanWriter::MAX_WEIGHT))
            .min(batch.placements.len());
        remaining_weight = remaining_weight.saturating_sub(fitting * placement_weight);
        if fitting < batch.placements.len() {
            overflow.push(PlacementBatch {
                job_version: batch.job_version,
                task_group: batch.task_group.clone(),
                resources: batch.resources.clone(),
                metrics: batch.metrics.clone(),
                placements: batch.placements.split_off(fitting),
            });
        }
    }
    if overflow.is_empty() {
        return None;
    }
    plan.placements.retain(|batch| !batch.placements.is_empty());
    let overflow_placements = overflow.iter().flat_map(|batch| &batch.placements);
    let (ids, replaced): (BTreeSet<AllocationId>, BTreeSet<AllocationId>) =
        overflow_placements.map(|placement| (placement.id, placement.previous)).unzip();
    // An allocation keeps serving until its replacement is placed. A lost one is marked lost with or without a
    // successor.
    let moves_with_replacement =
        |stop: &mut AllocationStop| stop.client_status.is_none() && replaced.contains(&stop.id);
    Some(Plan {
        eval_id: plan.eval_id,
        priority: plan.priority,
        namespace: plan.namespace.clone(),
        job_id: plan.job_id.clone(),
        job_version: plan.job_version,
        job_create_index: plan.job_create_index,
        snapshot_index: plan.snapshot_index,
        placements: overflow,
        stops: plan.stops.extract_if(.., moves_with_replacement).collect(),
        preemptions: plan.preemptions.extract_if(.., |preemption| ids.contains(&preemption.by)).collect(),
        ..Plan::default()
    })
}

fn new_preemption_evaluations(
    state: &State,
    preempted_jobs: &BTreeSet<NamespacedKey>,
    random: &RandomSource,
) -> Vec<Evaluation> {
    let jobs = preempted_jobs.iter().filter_map(|key| state.job(&key.namespace, &key.id));
    jobs.map(|job| evaluation::new_for_job(job, Trigger::Preemption, EvaluationId::from_random(random.id()))).collect()
}

#[cfg(test)]
mod tests {
    use nomadd_model::{AllocationPreemption, ClientStatus, Placement};

    use super::*;

    #[test]
    fn an_oversized_plan_is_split_and_stops_stay_with_their_placements() {
        const COUNT: usize = PlanWriter::MAX_WEIGHT + 10;
        let id = |number: usize| AllocationId((number as u128).to_be_bytes());
        let (mut placements, mut stops, mut preemptions) = (Vec::new(), Vec::new(), Vec::new());
        for number in 1..=COUNT {
            let (new, previous, victim) = (id(number), id(number + COUNT), id(number + 2 * COUNT));
            placements.push(Placement { id: new, previous, ..Placement::default() });
            stops.push(AllocationStop { id: previous, ..AllocationStop::default() });
            preemptions.push(AllocationPreemption { id: victim, by: new });
        }
        // The last allocation's node is down.
        stops[COUNT - 1].client_status = Some(ClientStatus::Lost);
        let second = PlacementBatch { placements: placements.split_off(5), ..PlacementBatch::default() };
        let first = PlacementBatch { placements, ..PlacementBatch::default() };
        let (job_id, placements) = ("web".into(), vec![first, second]);
        let mut plan = Plan { job_id, placements, stops, preemptions, ..Plan::default() };
        let rest = split_at_entry_limit(&mut plan).unwrap();
        let counts = |plan: &Plan| {
            let placed: usize = plan.placements.iter().map(|batch| batch.placements.len()).sum();
            [placed, plan.preemptions.len(), plan.stops.len()]
        };
        assert_eq!(counts(&plan), [PlanWriter::MAX_WEIGHT, PlanWriter::MAX_WEIGHT, PlanWriter::MAX_WEIGHT + 1]);
        assert_eq!((counts(&rest), &*rest.job_id), ([10, 10, 9], "web"));
        assert_eq!(split_at_entry_limit(&mut plan), None, "the remainder fits in one entry");
    }
}
