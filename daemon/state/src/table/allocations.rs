//! Allocations, and the indexes by job, node, evaluation and deployment (keys only).

use std::sync::Arc;

use imbl::OrdSet;
use nomadd_model::{Allocation, AllocationId, DeploymentId, EvaluationId, NodeId};

use super::id_range;
use crate::state::State;

const MIN_ID: AllocationId = AllocationId([0; 16]);
const MAX_ID: AllocationId = AllocationId([0xff; 16]);

impl State {
    /// An allocation.
    pub fn allocation(&self, id: AllocationId) -> Option<&Arc<Allocation>> {
        self.allocations.get(&id)
    }
    /// All allocations, ordered by ID.
    pub fn allocations(&self) -> impl DoubleEndedIterator<Item = &Arc<Allocation>> {
        self.allocations.values()
    }
    /// How many allocations there are.
    pub fn allocation_count(&self) -> usize {
        self.allocations.len()
    }
    /// The allocations whose ID starts with a hexadecimal prefix, ordered by ID.
    pub fn allocations_by_prefix(&self, prefix: &str) -> impl DoubleEndedIterator<Item = &Arc<Allocation>> {
        id_range(prefix)
            .into_iter()
            .flat_map(|(low, high)| self.allocations.range(AllocationId(low)..=AllocationId(high)))
            .map(|(_, allocation)| allocation)
    }
    /// The allocations of a job, ordered by ID, including those of an earlier job with the same name.
    pub fn allocations_by_job(&self, namespace: &str, id: &str) -> impl DoubleEndedIterator<Item = &Arc<Allocation>> {
        self.job_record(namespace, id)
            .into_iter()
            .flat_map(|record| self.allocations_by_job.range((record.record_id, MIN_ID)..=(record.record_id, MAX_ID)))
            .filter_map(|(_, id)| self.allocations.get(id))
    }
    /// The allocations of a node, ordered by ID.
    pub fn allocations_by_node(&self, node: NodeId) -> impl DoubleEndedIterator<Item = &Arc<Allocation>> {
        let on_node = self.allocations_by_node.get(&node);
        on_node.into_iter().flat_map(OrdSet::iter).filter_map(|id| self.allocations.get(id))
    }
    /// Adds to the index by node.
    pub(crate) fn add_to_node_index(&mut self, node: NodeId, ids: impl IntoIterator<Item = AllocationId>) {
        match self.allocations_by_node.get_mut(&node) {
            Some(on_node) => on_node.extend(ids),
            None => {
                self.allocations_by_node.insert(node, ids.into_iter().collect());
            }
        }
    }
    /// Removes an allocation from the index by node.
    pub(crate) fn remove_from_node_index(&mut self, node: NodeId, id: AllocationId) {
        let Some(on_node) = self.allocations_by_node.get_mut(&node) else { return };
        on_node.remove(&id);
        if on_node.is_empty() {
            self.allocations_by_node.remove(&node);
        }
    }
    /// The allocations that an evaluation created or last changed, ordered by ID.
    pub fn allocations_by_evaluation(&self, id: EvaluationId) -> impl DoubleEndedIterator<Item = &Arc<Allocation>> {
        self.allocations_by_evaluation.range((id, MIN_ID)..=(id, MAX_ID)).filter_map(|(_, id)| self.allocations.get(id))
    }
    /// The allocations of a deployment, ordered by ID.
    pub fn allocations_by_deployment(&self, id: DeploymentId) -> impl DoubleEndedIterator<Item = &Arc<Allocation>> {
        self.allocations_by_deployment.range((id, MIN_ID)..=(id, MAX_ID)).filter_map(|(_, id)| self.allocations.get(id))
    }
    /// Whether an allocation holds resources on its node: its client status is not terminal, and they were not released
    /// to a successor.
    pub fn holds_resources(&self, allocation: &Allocation) -> bool {
        !allocation.client_status.is_terminal() && !self.released_allocations.contains(&allocation.id)
    }
}
