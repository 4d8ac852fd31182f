//! The `allocation-spread` score (the boost), which measures how far an attribute value is below its target count. The
//! formulas are Nomad's. The implicit target (`*`) covers all values without a target of their own, and an even spread
//! is one without any targets.
//!
//! Nodes with the same values for all spread attributes form a tuple. A tuple's score changes only when a count does.

use std::collections::HashMap;

use nomadd_model::Node;

use crate::ask::SpreadAsk;
use crate::target::Target;

/// Marks a node that lacks the attribute.
const ABSENT: u32 = u32::MAX;

/// The counts of one spread block.
#[derive(Debug)]
struct SpreadBlock {
    attribute: Target,
    /// Weight over the sum of weights.
    relative_weight: f64,
    has_targets: bool,
    values: HashMap<String, u32>,
    /// The target count of each value, or `None` if no target covers it.
    target_counts: Vec<Option<f64>>,
    /// For each value, the index of its count in `used`. All values that the implicit target covers share one count.
    counter_index: Vec<u32>,
    used: Vec<i64>,
    implicit_target_count: Option<f64>,
    /// The tuples that contain each value.
    tuples: Vec<Vec<u32>>,
}

/// The spread blocks of one group and their counts.
#[derive(Debug)]
pub struct Spreads {
    blocks: Vec<SpreadBlock>,
    /// Values of each tuple, one per block.
    tuples: Vec<Vec<u32>>,
    tuple_ids: HashMap<Vec<u32>, u32>,
    /// The score of each tuple.
    boosts: Vec<f64>,
    /// Whether one more allocation would exceed the target of one of the tuple's values.
    full: Vec<bool>,
    group_count: f64,
    lowest_boost: f64,
    /// The minimum and maximum count of each even spread when `boosts` was computed.
    count_bounds: Vec<(i64, i64)>,
    scratch: Vec<u32>,
}

impl Spreads {
    /// Blocks without counts, for a group of `count` allocations.
    pub fn new(asks: &[SpreadAsk], sum_of_weights: f64, count: i64) -> Self {
        let blocks = asks
            .iter()
            .map(|ask| SpreadBlock {
                attribute: ask.target.clone(),
                relative_weight: if sum_of_weights > 0.0 { ask.weight / sum_of_weights } else { 0.0 },
                has_targets: !ask.desired.is_empty(),
                implicit_target_count: ask.desired.get("*").copied(),
                values: HashMap::new(),
                target_counts: Vec::new(),
                counter_index: Vec::new(),
                used: Vec::new(),
                tuples: Vec::new(),
            })
            .collect::<Vec<_>>();
        let mut spreads = Self {
            count_bounds: vec![(0, 0); blocks.len()],
            blocks,
            tuples: Vec::new(),
            tuple_ids: HashMap::new(),
            boosts: Vec::new(),
            full: Vec::new(),
            group_count: count as f64,
            lowest_boost: -1.0,
            scratch: Vec::new(),
        };
        for (block, ask) in spreads.blocks.iter_mut().zip(asks) {
            for (value, desired) in ask.desired.iter().filter(|(value, _)| *value != "*") {
                block.intern(value, Some(*desired));
            }
        }
        spreads
    }

    /// Whether there is nothing to spread over.
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// Whether nodes of one computed class may be in different tuples.
    pub fn varies_within_class(&self) -> bool {
        self.blocks.iter().any(|block| block.attribute.varies_within_class())
    }

    /// The tuple of a node.
    pub fn tuple(&mut self, node: &Node) -> u32 {
        if self.blocks.is_empty() {
            if self.boosts.is_empty() {
                self.boosts.push(0.0);
            }
            return 0;
        }
        let mut values = std::mem::take(&mut self.scratch);
        values.clear();
        for block in &mut self.blocks {
            let id = if block.attribute == Target::NodeId { node.id.to_string() } else { String::new() };
            let value = match block.attribute.resolve(node, &id).map(str::to_owned) {
                None => ABSENT,
                Some(text) => match block.values.get(&text) {
                    Some(existing) => *existing,
                    None => block.intern(&text, None),
                },
            };
            values.push(value);
        }
        let new_tuple = self.tuples.len() as u32;
        let tuple = match self.tuple_ids.get(&values) {
            Some(existing) => *existing,
            None => {
                for (block, value) in self.blocks.iter_mut().zip(&values) {
                    if let Some(tuples) = block.tuples.get_mut(*value as usize) {
                        tuples.push(new_tuple);
                    }
                }
                self.tuple_ids.insert(values.clone(), new_tuple);
                self.tuples.push(values.clone());
                self.boosts.push(0.0);
                self.full.push(false);
                new_tuple
            }
        };
        self.scratch = values;
        tuple
    }

    /// How many tuples there are.
    pub fn tuple_count(&self) -> usize {
        self.boosts.len()
    }

    /// Adds (`delta` = 1) or removes (-1) an allocation on a node of this tuple. Scores are stale until `refresh`.
    pub fn adjust_count(&mut self, tuple: u32, delta: i64) {
        let Some(values) = self.tuples.get(tuple as usize) else { return };
        for (block, value) in self.blocks.iter_mut().zip(values) {
            if let Some(counter_index) = block.counter_index.get(*value as usize)
                && let Some(used) = block.used.get_mut(*counter_index as usize)
            {
                *used = (*used + delta).max(0);
            }
        }
    }

    /// The score of a tuple; 0 means that it does not count.
    #[inline]
    pub fn boost(&self, tuple: u32) -> f64 {
        self.boosts.get(tuple as usize).copied().unwrap_or(0.0)
    }

    /// Whether one of a tuple's values has reached its target, so that other tuples come first. With scores alone, a
    /// slightly fuller node would pull a nearly complete spread off target.
    #[inline]
    pub fn is_full(&self, tuple: u32) -> bool {
        self.full.get(tuple as usize).copied().unwrap_or(false)
    }

    /// Recomputes all scores.
    pub fn refresh_all(&mut self) {
        self.count_bounds = self.blocks.iter().map(SpreadBlock::bounds).collect();
        for tuple in 0..self.tuples.len() {
            self.rescore(tuple);
        }
    }

    /// Recomputes the scores that depend on this tuple's counts. Returns the affected tuples, or `None` for all.
    pub fn refresh(&mut self, tuple: u32) -> Option<Vec<u32>> {
        let lowest = self.lowest_boost;
        let bounds_changed = self
            .blocks
            .iter()
            .zip(&self.count_bounds)
            .any(|(block, bounds)| !block.has_targets && block.bounds() != *bounds);
        let has_implicit_target = self.blocks.iter().any(|block| block.implicit_target_count.is_some());
        if bounds_changed || has_implicit_target {
            self.refresh_all();
            return None;
        }
        let values = self.tuples.get(tuple as usize).cloned().unwrap_or_default();
        let mut affected = Vec::new();
        for (block, value) in self.blocks.iter().zip(&values) {
            affected.extend(block.tuples.get(*value as usize).into_iter().flatten().copied());
        }
        affected.sort_unstable();
        affected.dedup();
        for tuple in &affected {
            self.rescore(*tuple as usize);
        }
        if self.lowest_boost < lowest {
            self.refresh_all();
            return None;
        }
        Some(affected)
    }

    fn rescore(&mut self, tuple: usize) {
        let Some(values) = self.tuples.get(tuple) else { return };
        let mut sum = 0.0;
        for ((block, value), bounds) in self.blocks.iter().zip(values).zip(&self.count_bounds) {
            sum += block.contribution(*value, *bounds, &mut self.lowest_boost);
        }
        let full = self.blocks.iter().zip(values).any(|(block, value)| block.is_full(*value, self.group_count));
        if let (Some(slot), Some(is_full_slot)) = (self.boosts.get_mut(tuple), self.full.get_mut(tuple)) {
            (*slot, *is_full_slot) = (sum, full);
        }
    }
}

impl SpreadBlock {
    fn intern(&mut self, value: &str, desired: Option<f64>) -> u32 {
        let id = self.used.len() as u32;
        self.values.insert(value.to_owned(), id);
        // Values without a target fall under the implicit target, which counts them together.
        let uses_implicit_target = desired.is_none() && self.implicit_target_count.is_some();
        let shared_counter_index =
            if uses_implicit_target { (0..id).find(|other| self.uses_implicit_target(*other)) } else { None };
        self.counter_index.push(shared_counter_index.unwrap_or(id));
        self.target_counts.push(if uses_implicit_target { None } else { desired });
        self.used.push(0);
        self.tuples.push(Vec::new());
        id
    }

    fn uses_implicit_target(&self, value: u32) -> bool {
        self.implicit_target_count.is_some() && self.target_counts.get(value as usize).is_some_and(Option::is_none)
    }

    fn used(&self, value: u32) -> i64 {
        let counter_index = self.counter_index.get(value as usize).copied().unwrap_or(value);
        self.used.get(counter_index as usize).copied().unwrap_or(0)
    }

    /// The minimum and maximum count over the values in use.
    fn bounds(&self) -> (i64, i64) {
        let mut bounds: Option<(i64, i64)> = None;
        if !self.has_targets {
            for used in self.used.iter().copied().filter(|used| *used > 0) {
                bounds = Some(bounds.map_or((used, used), |(low, high)| (low.min(used), high.max(used))));
            }
        }
        bounds.unwrap_or((0, 0))
    }

    /// Whether one more allocation would exceed the value's target, or its share of an even spread.
    fn is_full(&self, value: u32, group_count: f64) -> bool {
        let target_count = match self.has_targets {
            true => {
                self.target_counts.get(value as usize).copied().flatten().or(self.implicit_target_count).unwrap_or(0.0)
            }
            false => group_count / self.values.len().max(1) as f64,
        };
        value == ABSENT || (self.used(value) + 1) as f64 > (target_count - 1e-9).ceil()
    }

    fn contribution(&self, value: u32, (min, max): (i64, i64), lowest: &mut f64) -> f64 {
        if value == ABSENT {
            return -1.0;
        }
        if !self.has_targets {
            let used = self.used(value);
            return match (min, max) {
                (0, 0) => 0.0,
                _ if used != min => (min - used) as f64 / min as f64,
                _ if min == max => -1.0,
                _ => (max - min) as f64 / min as f64,
            };
        }
        let desired = self.target_counts.get(value as usize).copied().flatten().or(self.implicit_target_count);
        match desired {
            None => -1.0,
            Some(0.0) => *lowest,
            Some(desired) => {
                let boost = (desired - (self.used(value) + 1) as f64) / desired * self.relative_weight;
                *lowest = lowest.min(boost);
                boost
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    fn node(datacenter: &str) -> Node {
        Node { datacenter: datacenter.into(), ..Node::default() }
    }

    fn ask(desired: &[(&str, f64)]) -> SpreadAsk {
        let desired = desired.iter().map(|(value, count)| ((*value).to_owned(), *count)).collect::<BTreeMap<_, _>>();
        SpreadAsk { target: Target::Datacenter, weight: 50.0, desired }
    }

    fn boosts(ask: SpreadAsk, used: &[(&str, i64)]) -> Vec<f64> {
        let mut spreads = Spreads::new(&[ask], 50.0, 10);
        let tuples: Vec<u32> = used.iter().map(|(name, _)| spreads.tuple(&node(name))).collect();
        for (tuple, (_, used)) in tuples.iter().zip(used) {
            spreads.adjust_count(*tuple, *used);
        }
        spreads.refresh_all();
        tuples.iter().map(|tuple| spreads.boost(*tuple)).collect()
    }

    #[test]
    fn boost_is_proportional_to_the_distance_from_the_target() {
        let ask = || ask(&[("dc1", 6.0), ("dc2", 4.0)]);
        assert_eq!(boosts(ask(), &[("dc1", 2), ("dc2", 3)]), [0.5, 0.0]);
        assert_eq!(boosts(ask(), &[("dc1", 6), ("dc2", 5)]), [-1.0 / 6.0, -0.5]);
        assert_eq!(boosts(ask(), &[("dc3", 0)]), [-1.0], "a value without a target");
    }

    #[test]
    fn values_without_a_target_share_the_remainder() {
        let ask = || ask(&[("dc1", 5.0), ("*", 5.0)]);
        assert_eq!(boosts(ask(), &[("dc2", 1), ("dc3", 2), ("dc1", 0)]), [0.2, 0.2, 0.8]);
    }

    #[test]
    fn value_is_full_once_it_reaches_its_target() {
        let full = |ask: SpreadAsk, used: &[(&str, i64)]| {
            let mut spreads = Spreads::new(&[ask], 50.0, 10);
            let tuples: Vec<u32> = used.iter().map(|(name, _)| spreads.tuple(&node(name))).collect();
            for (tuple, (_, used)) in tuples.iter().zip(used) {
                spreads.adjust_count(*tuple, *used);
            }
            spreads.refresh_all();
            tuples.iter().map(|tuple| spreads.is_full(*tuple)).collect::<Vec<_>>()
        };
        assert_eq!(
            full(ask(&[("dc1", 6.0), ("dc2", 3.5)]), &[("dc1", 6), ("dc2", 3), ("dc3", 0)]),
            [true, false, true]
        );
        assert_eq!(full(ask(&[]), &[("dc1", 4), ("dc2", 3), ("dc3", 3)]), [true, false, false]);
    }

    #[test]
    fn an_even_spread_prefers_the_least_used_value() {
        assert_eq!(boosts(ask(&[]), &[("dc1", 0), ("dc2", 0)]), [0.0, 0.0], "nothing is placed yet");
        assert_eq!(boosts(ask(&[]), &[("dc1", 2), ("dc2", 0)]), [-1.0, 1.0]);
        assert_eq!(boosts(ask(&[]), &[("dc1", 2), ("dc2", 1)]), [-1.0, 1.0]);
        assert_eq!(boosts(ask(&[]), &[("dc1", 2), ("dc2", 2)]), [-1.0, -1.0]);
    }
}
