//! The placer: selects a node for each allocation of a group, and tracks the resources that the plan uses and frees.
//!
//! One `Placer` serves an evaluation. It borrows the fleet (the scheduler's cached table of nodes; a row is a node's
//! index in it) and restores it when dropped. One `PlacementRun` serves a group: it holds the ranked feasible nodes,
//! the allocation counts, and the reason that each other node is excluded.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use nomadd_model::{AllocatedResources, Allocation, AllocationId, AllocationMetric, Job, SharedStr};
use nomadd_state::{ComparableResources, State};

use crate::ask::Ask;
use crate::feasible::volumes::PlannedVolumes;
use crate::feasible::{self, ReadyNodeCounts};
use crate::fleet::Fleet;
use crate::ids::Random;
use crate::offer::ResourceTable;
use crate::rank::binpack::{Algorithm, ResourceAmount};

mod metric;
mod row_status;
mod run;

pub use run::PlacementRun;

/// Tracks the resources that one evaluation uses and frees.
pub struct Placer<'a> {
    /// The state snapshot.
    pub state: &'a State,
    /// Its nodes.
    pub fleet: &'a mut Fleet,
    /// Counts of the nodes that the job can use.
    pub ready_nodes: ReadyNodeCounts,
    /// The source of IDs and random choices.
    pub random: Random,
    job: &'a Job,
    algorithm: Algorithm,
    /// The rows of the job's allocations that count for anti-affinity, spreads and `distinct_*`, by group.
    live_rows: BTreeMap<SharedStr, BTreeMap<AllocationId, u32>>,
    /// The rows of this plan's placements, which later groups must count.
    placed_rows: Vec<u32>,
    resource_tables: HashMap<u32, ResourceTable>,
    planned_resources: HashMap<u32, Vec<Arc<AllocatedResources>>>,
    /// The stops of this plan, and the volumes of its placements.
    planned_volumes: PlannedVolumes,
    preempted_by_group: HashMap<(SharedStr, SharedStr, SharedStr), i64>,
}

/// The selected node and the resources assigned on it.
#[derive(Debug, Clone)]
pub struct NodeChoice {
    /// The node's row.
    pub row: u32,
    /// The index in the allocation's name.
    pub name_index: u64,
    /// Ports, cores and devices, if the group requests any.
    pub resources: Option<Arc<AllocatedResources>>,
    /// The mean of its scores.
    pub score: f64,
    /// Placement metrics, if they were requested.
    pub metrics: Option<Arc<AllocationMetric>>,
    /// The allocations to preempt.
    pub preempted: Vec<AllocationId>,
}

/// The parameters of one placement.
#[derive(Debug, Clone, Default)]
pub struct PlacementRequest {
    /// Rows on which earlier attempts failed.
    pub penalized_rows: Vec<u32>,
    /// The row to try first (a sticky disk).
    pub preferred_row: Option<u32>,
    /// The index in the allocation's name.
    pub name_index: u64,
    /// Whether to produce placement metrics.
    pub with_metrics: bool,
}

impl<'a> Placer<'a> {
    /// Creates a placer for a job.
    pub fn new(state: &'a State, fleet: &'a mut Fleet, job: &'a Job, random: Random) -> Self {
        if !crate::job_needs_no_nodes(state, &job.namespace, &job.id) {
            fleet.refresh(state);
        }
        let configuration = state.scheduler_configuration();
        let pool_algorithm = feasible::pool_algorithm(state.node_pool(&job.node_pool).map(|pool| &**pool));
        let algorithm_name = pool_algorithm
            .map_or_else(|| configuration.scheduler_algorithm.clone(), |algorithm_name| algorithm_name.to_string());
        let mut live_rows: BTreeMap<SharedStr, BTreeMap<AllocationId, u32>> = BTreeMap::new();
        for allocation in state.allocations_by_job(&job.namespace, &job.id) {
            if let Some(row) = fleet.find(allocation.node_id).filter(|_| is_live(allocation)) {
                live_rows.entry(allocation.task_group.clone()).or_default().insert(allocation.id, row);
            }
        }
        Self {
            ready_nodes: ReadyNodeCounts::new(fleet, job),
            state,
            fleet,
            random,
            job,
            algorithm: if algorithm_name == "spread" { Algorithm::Spread } else { Algorithm::Binpack },
            live_rows,
            placed_rows: Vec::new(),
            resource_tables: HashMap::new(),
            planned_resources: HashMap::new(),
            planned_volumes: PlannedVolumes::default(),
            preempted_by_group: HashMap::new(),
        }
    }

    /// The scheduler algorithm in effect.
    pub fn algorithm(&self) -> Algorithm {
        self.algorithm
    }

    /// Frees the resources of an allocation that the plan stops.
    pub fn stop(&mut self, allocation: &Allocation) {
        if !self.planned_volumes.stopped.insert(allocation.id) {
            return;
        }
        if let Some(group) = self.live_rows.get_mut(&allocation.task_group) {
            group.remove(&allocation.id);
        }
        self.adjust_usage(allocation, false);
    }

    /// Reverts a stop.
    pub fn undo_stop(&mut self, allocation: &Allocation) {
        if !self.planned_volumes.stopped.remove(&allocation.id) {
            return;
        }
        if let Some(row) =
            self.fleet.find(allocation.node_id).filter(|_| is_live(allocation) && self.is_of_job(allocation))
        {
            self.live_rows.entry(allocation.task_group.clone()).or_default().insert(allocation.id, row);
        }
        self.adjust_usage(allocation, true);
    }

    fn live_row(&self, allocation: &Allocation) -> Option<u32> {
        self.live_rows.get(&allocation.task_group)?.get(&allocation.id).copied()
    }

    fn is_of_job(&self, allocation: &Allocation) -> bool {
        allocation.job_id == self.job.id && allocation.namespace == self.job.namespace
    }

    fn adjust_usage(&mut self, allocation: &Allocation, add: bool) {
        let Some(row) = self.fleet.find(allocation.node_id) else { return };
        if !self.state.holds_resources(allocation) {
            return;
        }
        let amount =
            ResourceAmount::from_comparable(&ComparableResources::from_resources(&allocation.allocated_resources));
        let (amount, count) = if add { (amount, 1) } else { (ResourceAmount::default().minus(amount), -1) };
        self.fleet.add_usage(row, amount, count);
        self.resource_tables.remove(&row);
    }

    /// The number of allocations of this allocation's group that the plan already preempts.
    pub fn preempted_count(&self, allocation: &Allocation) -> i64 {
        self.preempted_by_group.get(&group_key(allocation)).copied().unwrap_or(0)
    }

    /// Counts a preempted allocation.
    pub fn record_preempted(&mut self, allocation: &Allocation) {
        *self.preempted_by_group.entry(group_key(allocation)).or_default() += 1;
    }

    /// Whether the plan stops an allocation.
    pub fn is_stopped(&self, id: AllocationId) -> bool {
        self.planned_volumes.stopped.contains(&id)
    }

    /// The resource table of a row's node.
    pub fn resource_table(&mut self, row: u32) -> Option<&mut ResourceTable> {
        let node = self.fleet.node(row)?.clone();
        let (state, stopped, planned) = (self.state, &self.planned_volumes.stopped, &self.planned_resources);
        Some(self.resource_tables.entry(row).or_insert_with(|| {
            let allocated = state
                .allocations_by_node(node.id)
                .filter(|allocation| state.holds_resources(allocation) && !stopped.contains(&allocation.id))
                .map(|allocation| &*allocation.allocated_resources);
            let planned = planned.get(&row).into_iter().flatten().map(|resources| &**resources);
            ResourceTable::new(&node, allocated.chain(planned))
        }))
    }

    /// Assigns ports, cores and devices for one allocation on a row's node, and holds them for this plan. The error is
    /// the exhausted dimension.
    pub fn offer(&mut self, ask: &Ask<'_>, row: u32) -> Result<Option<Arc<AllocatedResources>>, String> {
        if !ask.needs_assignment() {
            return Ok(None);
        }
        let Some(node) = self.fleet.node(row).cloned() else { return Ok(None) };
        let mut random = self.random.clone();
        let offer = self.resource_table(row).map(|table| table.assign_resources(ask, &node, &mut random));
        self.random = random;
        let resources = offer.unwrap_or_else(|| Err("missing network".to_owned()))?;
        self.planned_resources.entry(row).or_default().push(resources.clone());
        Ok(Some(resources))
    }

    /// Releases resources that `offer` assigned.
    pub fn withdraw_offer(&mut self, row: u32, resources: &Arc<AllocatedResources>) {
        if let Some(planned) = self.planned_resources.get_mut(&row) {
            planned.retain(|other| !Arc::ptr_eq(other, resources));
        }
        self.resource_tables.remove(&row);
    }
}

fn group_key(allocation: &Allocation) -> (SharedStr, SharedStr, SharedStr) {
    (allocation.namespace.clone(), allocation.job_id.clone(), allocation.task_group.clone())
}

impl Drop for Placer<'_> {
    fn drop(&mut self) {
        self.fleet.revert();
    }
}

/// Whether neither the desired status nor the client status of an allocation is terminal.
pub fn is_live(allocation: &Allocation) -> bool {
    !allocation.desired_status.is_terminal() && !allocation.client_status.is_terminal()
}
