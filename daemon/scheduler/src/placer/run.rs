//! Places the allocations of one group: ranks the feasible nodes and records why the others are excluded.
//!
//! A row is a node's index in the fleet, the scheduler's cached table of nodes. A spread tuple is the ID of a node's
//! combination of spread attribute values. A parked row is excluded only until a later stop or placement may make it a
//! candidate again.

use std::sync::Arc;

use nomadd_model::{AllocatedResources, Allocation, Node};

use super::row_status::{CANDIDATE, ExclusionKind, OUT_OF_SCOPE, RowStatuses};
use super::{NodeChoice, PlacementRequest, Placer};
use crate::ask::{Ask, ConstraintScope};
use crate::feasible;
use crate::feasible::distinct::PropertyCounts;
use crate::feasible::volumes::VolumeNeeds;
use crate::fleet::{Row, ScoreCache};
use crate::offer::amount_on_node;
use crate::rank::binpack::{self, ResourceAmount};
use crate::rank::index::{CandidateIndex, ScoredNode, SpreadCost};
use crate::rank::spread::Spreads;

/// The placement state of one group.
pub struct PlacementRun<'a, 'b> {
    /// The group's requirements.
    pub ask: &'b Ask<'a>,
    pub(super) candidate_index: CandidateIndex,
    pub(super) statuses: RowStatuses,
    pub(super) spread_tuples: Vec<u32>,
    pub(super) affinity: Vec<f64>,
    pub(super) group_counts_by_row: Vec<u32>,
    job_counts_by_row: Vec<u32>,
    /// How much score the pending choice gives up for a better spread.
    spread_cost: SpreadCost,
    distinct_property_counts: PropertyCounts,
    property_parked: Vec<u32>,
    /// Rows without the volume of the allocation that is being placed.
    volume_parked: Vec<u32>,
    /// That allocation's volumes, cached while nodes are tried.
    volume_needs: Option<VolumeNeeds<'a>>,
}

impl<'a, 'b> PlacementRun<'a, 'b> {
    /// Checks and scores all nodes for a group.
    pub fn new(placer: &mut Placer<'_>, ask: &'b Ask<'a>) -> Self {
        let nodes = placer.fleet.len();
        let seed = placer.random.next_u64();
        let buffers = &mut placer.fleet.buffers;
        let spreads = Spreads::new(&ask.spreads, ask.total_spread_weight, ask.group.count);
        let mut run = Self {
            ask,
            candidate_index: CandidateIndex::new(
                buffers.take(nodes),
                std::mem::take(&mut buffers.entries),
                seed,
                spreads,
            ),
            statuses: RowStatuses::new(buffers.take(nodes)),
            spread_tuples: buffers.take(if ask.spreads.is_empty() { 0 } else { nodes }),
            affinity: if ask.affinities.is_empty() { Vec::new() } else { vec![0.0; nodes] },
            group_counts_by_row: buffers.take(nodes),
            job_counts_by_row: buffers.take(if ask.distinct_hosts == Some(ConstraintScope::Job) { nodes } else { 0 }),
            spread_cost: SpreadCost::default(),
            distinct_property_counts: PropertyCounts::new(ask),
            property_parked: Vec::new(),
            volume_parked: Vec::new(),
            volume_needs: None,
        };
        run.count_live_allocations(placer);
        // Reserved cores amount to different MHz on each node, so their scores are not cached.
        let mut score_cache =
            (ask.cores == 0).then(|| placer.fleet.take_score_cache(placer.algorithm, ask.resource_amount));
        run.find_candidates(placer, &mut score_cache);
        if let Some(score_cache) = score_cache {
            placer.fleet.put_score_cache(score_cache);
        }
        run.candidate_index.build_heaps();
        run
    }

    /// Returns the borrowed buffers to the fleet. `generations` holds the per-row counters that mark index entries as
    /// stale.
    pub fn finish(self, placer: &mut Placer<'_>) {
        let Self { statuses, spread_tuples, group_counts_by_row, job_counts_by_row, candidate_index, .. } = self;
        let (generations, entries) = candidate_index.into_buffers();
        for buffer in [statuses.by_row, spread_tuples, group_counts_by_row, job_counts_by_row, generations] {
            placer.fleet.buffers.put(buffer);
        }
        placer.fleet.buffers.entries = entries;
    }

    /// Counts the existing allocations.
    fn count_live_allocations(&mut self, placer: &Placer<'_>) {
        let ask = self.ask;
        let group_rows = placer.live_rows.get(&ask.group.name).into_iter().flat_map(|rows| rows.values());
        // Other groups matter only to a job-level `distinct_*` constraint.
        let has_job_constraint = ask.distinct_hosts == Some(ConstraintScope::Job)
            || ask.distinct_properties.iter().any(|property| property.scope == ConstraintScope::Job);
        let others = has_job_constraint.then(|| {
            let groups = placer.live_rows.iter().filter(|(name, _)| **name != ask.group.name);
            // A group is placed in one run, so earlier placements belong to other groups.
            groups.flat_map(|(_, rows)| rows.values()).chain(&placer.placed_rows)
        });
        let others = others.into_iter().flatten().map(|row| (*row, false));
        for (row, same_group) in group_rows.map(|row| (*row, true)).chain(others) {
            adjust_count(&mut self.job_counts_by_row, row, 1);
            let Some(node) = placer.fleet.node(row) else { continue };
            if same_group {
                adjust_count(&mut self.group_counts_by_row, row, 1);
                let tuple = self.candidate_index.spreads.tuple(node);
                self.candidate_index.spreads.adjust_count(tuple, 1);
            }
            self.distinct_property_counts.update_count(node, same_group, true);
        }
    }

    /// Finds the candidates, and records why the other nodes are excluded.
    fn find_candidates(&mut self, placer: &Placer<'_>, score_cache: &mut Option<ScoreCache>) {
        let ask = self.ask;
        let per_node_check = feasible::needs_node_check(ask);
        let per_node_affinity = ask.affinities.iter().any(|(rule, _)| rule.varies_within_class);
        let per_node_spread = self.candidate_index.spreads.varies_within_class();
        // Cached per computed node class: the exclusion reason, or the affinity score and spread tuple.
        let mut classes: Vec<Option<(u32, f64, u32)>> = vec![None; placer.fleet.classes().len()];
        for (position, row_flags) in placer.fleet.flags().iter().enumerate() {
            let class = row_flags.class();
            if !row_flags.is_ready() || placer.ready_nodes.by_class.get(class).is_none_or(|count| *count == 0) {
                continue;
            }
            let row_number = position as u32;
            let (status, mut affinity, mut tuple) = match classes.get(class).copied().flatten() {
                Some(cached) => cached,
                None => {
                    let Some(entry) = placer.fleet.classes().get(class) else { continue };
                    let cached = match feasible::check_class(ask, &entry.sample_node) {
                        Err(reason) => (self.status_for_reason(reason, ExclusionKind::Filtered), 0.0, 0),
                        Ok(()) => {
                            let affinity =
                                if per_node_affinity { 0.0 } else { affinity_score(ask, &entry.sample_node) };
                            let tuple = if per_node_spread {
                                0
                            } else {
                                self.candidate_index.spreads.tuple(&entry.sample_node)
                            };
                            (CANDIDATE, affinity, tuple)
                        }
                    };
                    if let Some(slot) = classes.get_mut(class) {
                        *slot = Some(cached);
                    }
                    cached
                }
            };
            if status != CANDIDATE {
                self.set_status(placer, row_number, status);
                continue;
            }
            if per_node_check || per_node_affinity || per_node_spread {
                let Some(node) = placer.fleet.node(row_number) else { continue };
                if per_node_check && let Err(reason) = feasible::check_node(ask, node) {
                    let reason = self.status_for_reason(reason, ExclusionKind::Filtered);
                    self.set_status(placer, row_number, reason);
                    continue;
                }
                if per_node_affinity {
                    affinity = affinity_score(ask, node);
                }
                if per_node_spread {
                    tuple = self.candidate_index.spreads.tuple(node);
                }
            }
            set_at(&mut self.spread_tuples, row_number, tuple);
            set_at(&mut self.affinity, row_number, affinity);
            self.set_status(placer, row_number, CANDIDATE);
            let mut cache_slot = score_cache
                .as_mut()
                .and_then(|score_cache| score_cache.scores.get_mut(position))
                .filter(|_| !row_flags.is_changed());
            // The cache holds scores only for nodes that fit, and does not cover `distinct_hosts`.
            let cached = cache_slot
                .as_deref()
                .copied()
                .filter(|binpack_score| !binpack_score.is_nan() && ask.distinct_hosts.is_none());
            let binpack_score = match cached {
                Some(binpack_score) => binpack_score,
                None => {
                    let Some(row) = placer.fleet.row(row_number) else { continue };
                    let Some(amount) = self.amount_if_fits(placer, row_number, row) else { continue };
                    let binpack_score = binpack::fit_score(placer.algorithm, row.used.plus(amount), row.capacity);
                    if let Some(slot) = &mut cache_slot {
                        **slot = binpack_score;
                    }
                    binpack_score
                }
            };
            let (score_count, sum) = self.score_totals(row_number, binpack_score);
            self.candidate_index.add(row_number, tuple, score_count, sum);
        }
    }

    /// Whether a row's node is ready and in the job's pool and datacenters.
    pub fn is_in_scope(&self, row: u32) -> bool {
        self.statuses.get(row) != OUT_OF_SCOPE
    }

    /// Whether a row is a candidate for another allocation. The final checks can still reject it.
    pub fn is_candidate(&self, row: u32) -> bool {
        self.statuses.get(row) == CANDIDATE
    }

    /// Whether a row is feasible for the group, regardless of free resources.
    pub fn is_feasible(&self, row: u32) -> bool {
        self.statuses.get(row) == CANDIDATE || self.statuses.exclusion_kind(row) == Some(ExclusionKind::Exhausted)
    }

    /// Whether a row could run the group if it had no other allocations.
    pub fn is_feasible_if_empty(&self, row: u32) -> bool {
        self.is_feasible(row) || self.statuses.exclusion_kind(row) == Some(ExclusionKind::Distinct)
    }

    /// The rows that only lack resources.
    pub fn feasible_rows(&self) -> Vec<u32> {
        (0..self.statuses.by_row.len() as u32).filter(|row| self.is_feasible(*row)).collect()
    }

    fn set_status(&mut self, placer: &Placer<'_>, row: u32, status: u32) {
        self.statuses.set(placer.fleet, row, status);
    }

    fn status_for_reason(&mut self, text: impl Into<String> + AsRef<str>, kind: ExclusionKind) -> u32 {
        self.statuses.status_for_reason(text, kind)
    }

    /// The count and sum of a row's scores, without the spread score and the reschedule penalty. For an excluded row,
    /// records the reason and returns `None`.
    fn score(&mut self, placer: &Placer<'_>, row: u32) -> Option<(u32, f64)> {
        let node_row = placer.fleet.row(row)?;
        let amount = self.amount_if_fits(placer, row, node_row)?;
        Some(
            self.score_totals(row, binpack::fit_score(placer.algorithm, node_row.used.plus(amount), node_row.capacity)),
        )
    }

    /// The resources that the group would use on a row. For an excluded row, records the reason and returns `None`.
    fn amount_if_fits(&mut self, placer: &Placer<'_>, row: u32, node_row: &Row) -> Option<ResourceAmount> {
        let has_conflict = match self.ask.distinct_hosts {
            Some(ConstraintScope::Job) => value_at_row(&self.job_counts_by_row, row) > 0,
            Some(ConstraintScope::Group) => value_at_row(&self.group_counts_by_row, row) > 0,
            None => false,
        };
        if has_conflict {
            let reason = self.status_for_reason("distinct_hosts", ExclusionKind::Distinct);
            self.set_status(placer, row, reason);
            return None;
        }
        let amount = match (self.ask.cores, placer.fleet.node(row)) {
            (1.., Some(node)) => amount_on_node(self.ask, node),
            _ => self.ask.resource_amount,
        };
        if let Some(dimension) = node_row.exhausted_dimension(amount) {
            let reason = self.status_for_reason(dimension, ExclusionKind::Exhausted);
            self.set_status(placer, row, reason);
            return None;
        }
        Some(amount)
    }

    /// The count and sum of a row's scores, given its bin-packing score.
    fn score_totals(&self, row: u32, binpack_score: f64) -> (u32, f64) {
        let (mut score_count, mut sum) = (1, binpack_score);
        let collisions = value_at_row(&self.group_counts_by_row, row);
        if collisions > 0 {
            score_count += 1;
            sum += binpack::anti_affinity(collisions, self.ask.group.count);
        }
        if !self.ask.affinities.is_empty() {
            score_count += 1;
            sum += self.affinity.get(row as usize).copied().unwrap_or(0.0);
        }
        (score_count, sum)
    }

    /// Rescores a row and repositions it in the index.
    pub fn rescore(&mut self, placer: &Placer<'_>, row: u32) {
        if !self.is_feasible_if_empty(row) {
            return;
        }
        self.candidate_index.remove(row);
        self.set_status(placer, row, CANDIDATE);
        if let Some((score_count, sum)) = self.score(placer, row) {
            let tuple = value_at_row(&self.spread_tuples, row);
            self.candidate_index.insert(row, tuple, score_count, sum);
        }
    }

    /// Stops an allocation of any job, freeing its resources for later placements.
    pub fn stop(&mut self, placer: &mut Placer<'_>, allocation: &Allocation) {
        let counted_row = placer.live_row(allocation);
        placer.stop(allocation);
        self.recount(placer, allocation, counted_row, false);
    }

    /// Reverts a stop.
    pub fn undo_stop(&mut self, placer: &mut Placer<'_>, allocation: &Allocation) {
        placer.undo_stop(allocation);
        let counted_row = placer.live_row(allocation);
        self.recount(placer, allocation, counted_row, true);
    }

    fn recount(&mut self, placer: &Placer<'_>, allocation: &Allocation, counted_row: Option<u32>, add: bool) {
        self.volume_needs = None;
        let Some(row) = placer.fleet.find(allocation.node_id) else { return };
        if counted_row.is_some() {
            let same_group = allocation.task_group == self.ask.group.name;
            let delta = if add { 1 } else { -1 };
            self.adjust_counts(placer, row, same_group, delta);
            if !add {
                // Freeing a property value may make parked nodes candidates again.
                let parked = std::mem::take(&mut self.property_parked);
                self.unpark(placer, parked);
            }
        }
        self.rescore(placer, row);
    }

    /// Makes parked rows candidates again.
    fn unpark(&mut self, placer: &Placer<'_>, parked: Vec<u32>) {
        for row in parked {
            self.set_status(placer, row, CANDIDATE);
            self.rescore(placer, row);
        }
    }

    fn adjust_counts(&mut self, placer: &Placer<'_>, row: u32, same_group: bool, delta: i64) {
        adjust_count(&mut self.job_counts_by_row, row, delta);
        let Some(node) = placer.fleet.node(row) else { return };
        if same_group {
            adjust_count(&mut self.group_counts_by_row, row, delta);
            if !self.candidate_index.spreads.is_empty() {
                // Existing allocations may be on nodes that are not candidates and have no cached tuple.
                let is_cached = self.statuses.get(row) == CANDIDATE;
                let tuple = if is_cached {
                    value_at_row(&self.spread_tuples, row)
                } else {
                    self.candidate_index.spreads.tuple(node)
                };
                self.candidate_index.adjust_spread_count(tuple, delta);
            }
        }
        self.distinct_property_counts.update_count(node, same_group, delta > 0);
    }

    /// Finds the best node for one allocation. Call `commit` with the result before placing the next one.
    pub fn place(&mut self, placer: &mut Placer<'_>, request: &PlacementRequest) -> Option<NodeChoice> {
        // A node that lacked the previous allocation's volume may have this one's.
        let parked = std::mem::take(&mut self.volume_parked);
        self.unpark(placer, parked);
        if let Some(choice) = request.preferred_row.and_then(|row| self.place_on(placer, row, request)) {
            return Some(choice);
        }
        let mut skipped: Vec<ScoredNode> = Vec::new();
        let mut penalized: Option<(ScoredNode, f64)> = None;
        let mut chosen = None;
        while let Some(entry) = self.candidate_index.pop() {
            let score = self.candidate_index.final_score(&entry);
            if request.penalized_rows.contains(&entry.row) {
                let score = self.penalized_score(&entry);
                match &mut penalized {
                    Some((penalized_entry, best)) if *best < score => {
                        skipped.push(std::mem::replace(penalized_entry, entry));
                        *best = score;
                    }
                    Some(_) => skipped.push(entry),
                    None => penalized = Some((entry, score)),
                }
                continue;
            }
            // A penalized node still wins if its score after the penalty is higher.
            if let Some((penalized_entry, best)) = penalized.take_if(|(_, best)| *best > score)
                && let Some(resources) = self.run_final_checks(placer, penalized_entry.row, request)
            {
                skipped.push(entry);
                chosen = Some((penalized_entry, best, resources));
                break;
            }
            if let Some(resources) = self.run_final_checks(placer, entry.row, request) {
                chosen = Some((entry, score, resources));
                break;
            }
        }
        if chosen.is_none()
            && let Some((penalized_entry, best)) = penalized.take()
            && let Some(resources) = self.run_final_checks(placer, penalized_entry.row, request)
        {
            chosen = Some((penalized_entry, best, resources));
        }
        let cost = self.candidate_index.last_spread_cost();
        skipped.extend(penalized.map(|(entry, _)| entry));
        for entry in skipped {
            self.candidate_index.put_back(entry);
        }
        let (entry, score, resources) = chosen?;
        self.spread_cost = cost;
        let metrics = request.with_metrics.then(|| Arc::new(self.detailed_metric(placer, entry.row, request)));
        Some(NodeChoice {
            row: entry.row,
            name_index: request.name_index,
            resources,
            score,
            metrics,
            preempted: Vec::new(),
        })
    }

    /// Tries one specific node.
    pub fn place_on(&mut self, placer: &mut Placer<'_>, row: u32, request: &PlacementRequest) -> Option<NodeChoice> {
        if self.statuses.get(row) != CANDIDATE {
            return None;
        }
        let resources = self.run_final_checks(placer, row, request)?;
        let meta = self.score_breakdown(placer, row, &request.penalized_rows);
        let score = meta.norm_score;
        self.spread_cost = SpreadCost::default();
        let metrics = request.with_metrics.then(|| Arc::new(self.detailed_metric(placer, row, request)));
        Some(NodeChoice { row, name_index: request.name_index, resources, score, metrics, preempted: Vec::new() })
    }

    /// Runs the final checks on the selected node, and excludes the node if they fail. On success, `Placer::offer` has
    /// reserved its ports, cores and devices for this plan.
    fn run_final_checks(
        &mut self,
        placer: &mut Placer<'_>,
        row: u32,
        request: &PlacementRequest,
    ) -> Option<Option<Arc<AllocatedResources>>> {
        let node = placer.fleet.node(row)?.clone();
        if let Err(reason) = self.distinct_property_counts.check(&node) {
            let reason = self.status_for_reason(reason, ExclusionKind::Distinct);
            self.exclude(placer, row, reason);
            self.property_parked.push(row);
            return None;
        }
        if let Some(reason) = self.volume_obstacle(placer, &node, request.name_index) {
            let reason = self.status_for_reason(reason, ExclusionKind::Filtered);
            self.exclude(placer, row, reason);
            self.volume_parked.push(row);
            return None;
        }
        match placer.offer(self.ask, row) {
            Ok(resources) => Some(resources),
            Err(dimension) => {
                let reason = self.status_for_reason(dimension, ExclusionKind::Exhausted);
                self.exclude(placer, row, reason);
                None
            }
        }
    }

    /// The reason that a node cannot provide the volumes of the allocation with this index.
    fn volume_obstacle(&mut self, placer: &Placer<'_>, node: &Node, index: u64) -> Option<String> {
        let (state, ask, planned) = (placer.state, self.ask, &placer.planned_volumes);
        if ask.group.volumes.is_empty() {
            return None;
        }
        self.volume_needs.take_if(|needs| needs.index != index);
        let needs = self.volume_needs.get_or_insert_with(|| VolumeNeeds::new(state, ask, index, planned));
        needs.obstacles(state, ask, node, planned).next().map(|obstacle| obstacle.metric_text(node))
    }

    /// Recomputes why a row is excluded after stops on it were reverted.
    pub fn recompute_exclusion(&mut self, placer: &mut Placer<'_>, row: u32, request: &PlacementRequest) {
        self.rescore(placer, row);
        if self.statuses.get(row) == CANDIDATE
            && let Some(Some(resources)) = self.run_final_checks(placer, row, request)
        {
            placer.withdraw_offer(row, &resources);
        }
    }

    fn exclude(&mut self, placer: &Placer<'_>, row: u32, reason: u32) {
        self.candidate_index.remove(row);
        self.set_status(placer, row, reason);
    }

    fn penalized_score(&self, entry: &ScoredNode) -> f64 {
        let (row, tuple) = (entry.row, value_at_row(&self.spread_tuples, entry.row));
        let mut score_count = 2;
        score_count +=
            u32::from(value_at_row(&self.group_counts_by_row, row) > 0) + u32::from(!self.ask.affinities.is_empty());
        crate::rank::index::mean_score(entry.score_sum - 1.0, score_count, self.candidate_index.spreads.boost(tuple))
    }

    /// Commits a choice: adds it to the node's usage, counts the allocation and rescores the node.
    pub fn commit(&mut self, placer: &mut Placer<'_>, choice: &NodeChoice) {
        let row = choice.row;
        self.candidate_index.charge_spread_budget(self.spread_cost);
        let amount = match (self.ask.cores, placer.fleet.node(row)) {
            (1.., Some(node)) => amount_on_node(self.ask, node),
            _ => self.ask.resource_amount,
        };
        placer.fleet.add_usage(row, amount, 1);
        if let Some(node) = placer.fleet.node(row).filter(|_| !self.ask.group.volumes.is_empty()) {
            placer.planned_volumes.add(self.ask, node.id, choice.name_index);
            self.volume_needs = None;
        }
        if self.ask.distinct_hosts == Some(ConstraintScope::Job) || !self.distinct_property_counts.is_empty() {
            placer.placed_rows.push(row);
        }
        self.adjust_counts(placer, row, true, 1);
        self.rescore(placer, row);
    }
}

fn affinity_score(ask: &Ask<'_>, node: &Node) -> f64 {
    let (mut sum, mut total) = (0.0, 0.0);
    for (rule, weight) in &ask.affinities {
        total += weight.abs();
        if rule.matches(node) {
            sum += weight;
        }
    }
    if total > 0.0 { sum / total } else { 0.0 }
}

pub(super) fn value_at_row(values: &[u32], row: u32) -> u32 {
    values.get(row as usize).copied().unwrap_or(0)
}

fn set_at<T>(values: &mut [T], row: u32, value: T) {
    if let Some(slot) = values.get_mut(row as usize) {
        *slot = value;
    }
}

fn adjust_count(counts: &mut [u32], row: u32, delta: i64) {
    if let Some(count) = counts.get_mut(row as usize) {
        *count = u32::try_from(i64::from(*count) + delta).unwrap_or(0);
    }
}
