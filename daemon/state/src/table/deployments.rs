//! Deployments and their index by job, oldest first.

use std::sync::Arc;

use nomadd_model::{Deployment, DeploymentId, DeploymentState};

use super::id_range;
use crate::outcome::{has_successor, is_terminal};
use crate::state::State;

impl State {
    /// A deployment.
    pub fn deployment(&self, id: DeploymentId) -> Option<&Arc<Deployment>> {
        self.deployments.get(&id)
    }
    /// All deployments, ordered by ID.
    pub fn deployments(&self) -> impl DoubleEndedIterator<Item = &Arc<Deployment>> {
        self.deployments.values()
    }
    /// The deployments of a job, oldest first.
    pub fn deployments_by_job(&self, namespace: &str, id: &str) -> impl DoubleEndedIterator<Item = &Arc<Deployment>> {
        let bounds =
            |record_id: u64| (record_id, 0, DeploymentId([0; 16]))..=(record_id, u64::MAX, DeploymentId([0xff; 16]));
        self.job_record(namespace, id)
            .into_iter()
            .flat_map(move |record| self.deployments_by_job.range(bounds(record.record_id)))
            .filter_map(|(_, _, id)| self.deployments.get(id))
    }
    /// The newest deployment of a job. Those of an earlier job of that name count only while there is no job.
    pub fn latest_deployment(&self, namespace: &str, id: &str) -> Option<&Arc<Deployment>> {
        let create_index = self.job(namespace, id).map(|job| job.create_index);
        self.deployments_by_job(namespace, id)
            .rfind(|deployment| create_index.is_none_or(|create_index| deployment.job_create_index == create_index))
    }
    /// The number of a group's canaries that are healthy, not terminal and not replaced.
    pub fn healthy_canary_count(&self, group: &DeploymentState) -> i64 {
        let canaries = group.placed_canaries.iter().filter_map(|id| self.allocations.get(id));
        let live = canaries.filter(|canary| !is_terminal(canary) && !has_successor(canary));
        live.filter(|canary| canary.deployment_status.as_ref().is_some_and(|status| status.healthy == Some(true)))
            .map(|_| 1)
            .sum()
    }
    /// The deployments whose ID starts with a hexadecimal prefix, ordered by ID.
    pub fn deployments_by_prefix(&self, prefix: &str) -> impl DoubleEndedIterator<Item = &Arc<Deployment>> {
        id_range(prefix)
            .into_iter()
            .flat_map(|(low, high)| self.deployments.range(DeploymentId(low)..=DeploymentId(high)))
            .map(|(_, deployment)| deployment)
    }
}
