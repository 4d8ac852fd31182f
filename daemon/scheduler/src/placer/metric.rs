//! Placement metrics: node scores, the reasons that nodes were excluded, and class eligibility for blocked evaluations.
//!
//! A row is a node's index in the fleet, the scheduler's cached table of nodes. The ask is what the task group needs
//! from a node. A spread tuple is a node's combination of values for all spread attributes.

use std::collections::BTreeMap;

use nomadd_model::{AllocationMetric, NodeScoreMeta, Resources, TaskGroup};

use super::row_status::ExclusionKind;
use super::run::value_at_row;
use super::{PlacementRequest, PlacementRun, Placer};
use crate::feasible;
use crate::offer::amount_on_node;
use crate::rank::binpack;

/// The number of top-scoring nodes in a metric.
const TOP_SCORES: usize = 5;

impl PlacementRun<'_, '_> {
    /// The scores of a row before the placement is added to its usage.
    pub fn score_breakdown(&self, placer: &Placer<'_>, row: u32, penalized_rows: &[u32]) -> NodeScoreMeta {
        let mut scores = BTreeMap::new();
        let Some((node_row, node)) = placer.fleet.row(row).zip(placer.fleet.node(row)) else {
            return NodeScoreMeta::default();
        };
        let amount = amount_on_node(self.ask, node);
        let mut applied_scores =
            vec![binpack::fit_score(placer.algorithm, node_row.used.plus(amount), node_row.capacity)];
        scores.insert("binpack".to_owned(), applied_scores[0]);
        let collisions = value_at_row(&self.group_counts_by_row, row);
        let anti_affinity = if collisions > 0 { binpack::anti_affinity(collisions, self.ask.group.count) } else { 0.0 };
        let penalty = if penalized_rows.contains(&row) { -1.0 } else { 0.0 };
        let affinity = self.affinity.get(row as usize).copied().unwrap_or(0.0);
        for (name, score, applies) in [
            ("job-anti-affinity", anti_affinity, collisions > 0),
            ("node-reschedule-penalty", penalty, penalty != 0.0),
            ("node-affinity", affinity, !self.ask.affinities.is_empty()),
        ] {
            scores.insert(name.to_owned(), score);
            if applies {
                applied_scores.push(score);
            }
        }
        let boost = self.candidate_index.spreads.boost(value_at_row(&self.spread_tuples, row));
        if boost != 0.0 {
            scores.insert("allocation-spread".to_owned(), boost);
            applied_scores.push(boost);
        }
        let norm_score = applied_scores.iter().sum::<f64>() / applied_scores.len() as f64;
        NodeScoreMeta { node_id: node.id, norm_score, scores }
    }

    /// Builds metrics that include the top-scoring nodes. `row` is the selected node.
    pub fn detailed_metric(&mut self, placer: &Placer<'_>, row: u32, request: &PlacementRequest) -> AllocationMetric {
        let mut metric = self.metric(placer);
        metric.score_meta_data.push(self.score_breakdown(placer, row, &request.penalized_rows));
        let mut others = Vec::new();
        while others.len() < TOP_SCORES - 1 {
            let Some(entry) = self.candidate_index.pop() else { break };
            others.push(entry);
        }
        for entry in others {
            if entry.row != row {
                metric.score_meta_data.push(self.score_breakdown(placer, entry.row, &request.penalized_rows));
            }
            self.candidate_index.put_back(entry);
        }
        metric
    }

    /// Builds the current metrics, which are exact over all nodes that the job can use.
    pub fn metric(&self, placer: &Placer<'_>) -> AllocationMetric {
        let mut metric = AllocationMetric {
            nodes_evaluated: placer.ready_nodes.total,
            nodes_in_pool: placer.ready_nodes.in_pool,
            nodes_available: placer.ready_nodes.by_datacenter.clone(),
            node_pool: self.ask.job.node_pool.clone(),
            ..AllocationMetric::default()
        };
        for exclusion in &self.statuses.reasons {
            let count: i64 = exclusion.counts_by_class.iter().sum();
            if count == 0 {
                continue;
            }
            let (total, reasons, classes) = if exclusion.kind != ExclusionKind::Exhausted {
                (&mut metric.nodes_filtered, &mut metric.constraint_filtered, &mut metric.class_filtered)
            } else {
                (&mut metric.nodes_exhausted, &mut metric.dimension_exhausted, &mut metric.class_exhausted)
            };
            *total += count;
            *reasons.entry(exclusion.text.clone()).or_default() += count;
            for (count, name) in exclusion.counts_by_class.iter().zip(placer.fleet.node_classes()) {
                if *count > 0 && !name.is_empty() {
                    *classes.entry(name.to_string()).or_default() += count;
                }
            }
        }
        if metric.dimension_exhausted.keys().any(|dimension| matches!(dimension.as_str(), "memory" | "cpu")) {
            metric.resources_exhausted = requested_resources(self.ask.group);
        }
        metric
    }

    /// The eligibility of each computed class, for a blocked evaluation. A class is eligible if everything its nodes
    /// lack can appear without changing their class.
    pub fn class_eligibility(&self, placer: &Placer<'_>) -> BTreeMap<String, bool> {
        let mut eligibility = BTreeMap::new();
        for (class, ready_count) in placer.fleet.classes().iter().zip(&placer.ready_nodes.by_class) {
            if *ready_count > 0 {
                let eligible = feasible::check_stable_class_rules(self.ask, &class.sample_node).is_ok();
                *eligibility.entry(class.computed.to_string()).or_insert(false) |= eligible;
            }
        }
        eligibility
    }
}

fn requested_resources(group: &TaskGroup) -> BTreeMap<String, Resources> {
    let requested = |resources: &Resources| Resources {
        cpu: resources.cpu,
        memory_mb: resources.memory_mb,
        ..Resources::default()
    };
    group.tasks.iter().map(|task| (task.name.to_string(), requested(&task.resources))).collect()
}
