//! A priority index of one group's candidate nodes, updated one node at a time as placements are made.
//!
//! Nodes are bucketed by spread tuple (the ID of a node's combination of spread attribute values) and number of scores.
//! Within a bucket the order does not depend on spreads, so a placement moves one heap entry and compares one number
//! per bucket. In large fleets, scores within 0.8 % count as equal and the seed breaks the tie, so that concurrent
//! workers do not compete for the same nodes.

use std::cmp::Ordering;
use std::collections::{BinaryHeap, HashMap};

use crate::ids::mix;
use crate::rank::spread::Spreads;

/// The fleet size from which near ties are broken by the seed.
const MIN_NODES_FOR_COARSE_SCORES: usize = 64;
/// The number of entry buffers retained for the next index.
const MAX_SPARE_BUFFERS: usize = 32;
/// The fraction of the total score so far that may be traded for a better spread.
const SPREAD_BUDGET: f64 = 0.015;
/// The fraction of the best score that one placement may trade for a better spread.
const MAX_TRADE_PER_PLACEMENT: f64 = 0.5;

/// A node that fits, with the sum of its scores without the spread score and the reschedule penalty.
#[derive(Debug, Clone, Copy)]
pub struct ScoredNode {
    sort_key: u64,
    /// The sum of scores.
    pub score_sum: f64,
    /// The node's index in the fleet, the scheduler's cached table of nodes.
    pub row: u32,
    generation: u32,
    bucket: u32,
}

impl PartialEq for ScoredNode {
    fn eq(&self, other: &Self) -> bool {
        self.sort_key == other.sort_key && self.row == other.row
    }
}
impl Eq for ScoredNode {}
impl PartialOrd for ScoredNode {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for ScoredNode {
    fn cmp(&self, other: &Self) -> Ordering {
        self.sort_key.cmp(&other.sort_key).then_with(|| other.row.cmp(&self.row))
    }
}

/// The best available score, and the part of it that was traded for a better spread.
#[derive(Debug, Clone, Copy, Default)]
pub struct SpreadCost {
    best: f64,
    traded: f64,
}

#[derive(Debug)]
struct Bucket {
    tuple: u32,
    score_count: u32,
    heap: BinaryHeap<ScoredNode>,
}

/// All candidates of one group.
#[derive(Debug)]
pub struct CandidateIndex {
    buckets: Vec<Bucket>,
    bucket_ids: HashMap<(u32, u32), u32>,
    by_tuple: Vec<Vec<u32>>,
    /// The final score of each bucket's top entry, or -inf for an empty bucket.
    final_scores: Vec<f64>,
    /// The current generation of each row, a counter that increases when the row is removed or rescored. Entries of
    /// another generation are stale.
    generations: Vec<u32>,
    seed: u64,
    is_coarse: bool,
    spare_buffers: Vec<Vec<ScoredNode>>,
    /// During bulk insertion: the key and bucket of the previous candidate.
    last_bucket: ((u32, u32), u32),
    pending_entries: Vec<Vec<ScoredNode>>,
    /// The sum of the best scores so far. `traded` is the part of it that was traded for spreads.
    best_sum: f64,
    traded: f64,
    last_spread_cost: SpreadCost,
    /// The group's spread state.
    pub spreads: Spreads,
}

impl CandidateIndex {
    /// Creates an empty index. `generations` must be zeroed and as long as the fleet; `spare_buffers` holds buffers to
    /// reuse.
    pub fn new(generations: Vec<u32>, spare_buffers: Vec<Vec<ScoredNode>>, seed: u64, spreads: Spreads) -> Self {
        Self {
            buckets: Vec::new(),
            bucket_ids: HashMap::new(),
            by_tuple: Vec::new(),
            final_scores: Vec::new(),
            is_coarse: generations.len() >= MIN_NODES_FOR_COARSE_SCORES,
            generations,
            spare_buffers,
            last_bucket: ((u32::MAX, u32::MAX), 0),
            pending_entries: Vec::new(),
            seed,
            best_sum: 0.0,
            traded: 0.0,
            last_spread_cost: SpreadCost::default(),
            spreads,
        }
    }

    /// Returns the buffers that were passed to `new`.
    pub fn into_buffers(self) -> (Vec<u32>, Vec<Vec<ScoredNode>>) {
        let Self { generations, mut spare_buffers, buckets, .. } = self;
        for bucket in buckets {
            let mut entries = bucket.heap.into_vec();
            entries.clear();
            spare_buffers.push(entries);
        }
        // Keep the largest buffers, and use them first.
        spare_buffers.sort_by_key(Vec::capacity);
        spare_buffers.drain(..spare_buffers.len().saturating_sub(MAX_SPARE_BUFFERS));
        (generations, spare_buffers)
    }

    fn sort_key(&self, row: u32, sum: f64) -> u64 {
        let bits = (sum as f32).to_bits();
        let ordered = if bits >> 31 == 1 { !bits } else { bits | 0x8000_0000 };
        // Keeping 7 bits of the mantissa gives steps of 0.4 to 0.8 %.
        let ordered = if self.is_coarse { ordered & 0xffff_0000 } else { ordered };
        (u64::from(ordered) << 32) | (mix(self.seed ^ u64::from(row)) >> 32)
    }

    fn bucket(&mut self, tuple: u32, score_count: u32) -> u32 {
        if let Some(existing) = self.bucket_ids.get(&(tuple, score_count)) {
            return *existing;
        }
        let id = self.buckets.len() as u32;
        self.bucket_ids.insert((tuple, score_count), id);
        self.buckets.push(Bucket { tuple, score_count, heap: BinaryHeap::new() });
        self.final_scores.push(f64::NEG_INFINITY);
        let position = tuple as usize;
        if self.by_tuple.len() <= position {
            self.by_tuple.resize_with(position + 1, Vec::new);
        }
        if let Some(buckets) = self.by_tuple.get_mut(position) {
            buckets.push(id);
        }
        id
    }

    /// Adds a candidate during bulk insertion, which `build_heaps` completes.
    #[inline]
    pub fn add(&mut self, row: u32, tuple: u32, score_count: u32, score_sum: f64) {
        let (previous_key, bucket) = self.last_bucket;
        let bucket = if previous_key == (tuple, score_count) { bucket } else { self.bucket(tuple, score_count) };
        self.last_bucket = ((tuple, score_count), bucket);
        while self.pending_entries.len() <= bucket as usize {
            self.pending_entries.push(self.spare_buffers.pop().unwrap_or_default());
        }
        let generation = self.generations.get(row as usize).copied().unwrap_or(0);
        let entry = ScoredNode { sort_key: self.sort_key(row, score_sum), score_sum, row, generation, bucket };
        if let Some(entries) = self.pending_entries.get_mut(bucket as usize) {
            entries.push(entry);
        }
    }

    /// Builds the heaps from the added candidates.
    pub fn build_heaps(&mut self) {
        for (bucket, entries) in self.buckets.iter_mut().zip(std::mem::take(&mut self.pending_entries)) {
            bucket.heap = BinaryHeap::from(entries);
        }
        self.spreads.refresh_all();
        self.refresh_final_scores();
    }

    /// Inserts a row, or repositions it for a new score.
    pub fn insert(&mut self, row: u32, tuple: u32, score_count: u32, score_sum: f64) {
        let generation = self.remove(row);
        let bucket = self.bucket(tuple, score_count);
        let entry = ScoredNode { sort_key: self.sort_key(row, score_sum), score_sum, row, generation, bucket };
        self.put_back(entry);
    }

    /// Reinserts an entry that `pop` returned.
    pub fn put_back(&mut self, entry: ScoredNode) {
        if let Some(bucket) = self.buckets.get_mut(entry.bucket as usize) {
            bucket.heap.push(entry);
        }
        self.refresh_final_score(entry.bucket as usize);
    }

    /// Removes a row by marking its heap entries stale. Returns the row's new generation.
    pub fn remove(&mut self, row: u32) -> u32 {
        match self.generations.get_mut(row as usize) {
            Some(generation) => {
                *generation = generation.wrapping_add(1);
                *generation
            }
            None => 0,
        }
    }

    /// Whether an entry is not stale.
    fn is_current(&self, entry: &ScoredNode) -> bool {
        self.generations.get(entry.row as usize) == Some(&entry.generation)
    }

    /// The final score of an entry.
    pub fn final_score(&self, entry: &ScoredNode) -> f64 {
        self.buckets.get(entry.bucket as usize).map_or(f64::NEG_INFINITY, |bucket| {
            mean_score(entry.score_sum, bucket.score_count, self.spreads.boost(bucket.tuple))
        })
    }

    /// The cost of the entry that `pop` last returned.
    pub fn last_spread_cost(&self) -> SpreadCost {
        self.last_spread_cost
    }

    /// Charges a chosen entry's cost to the spread budget.
    pub fn charge_spread_budget(&mut self, cost: SpreadCost) {
        self.best_sum += cost.best.abs();
        self.traded += cost.traded;
    }

    /// Removes and returns the best candidate.
    pub fn pop(&mut self) -> Option<ScoredNode> {
        loop {
            let (position, cost) = self.best_bucket()?;
            self.last_spread_cost = cost;
            let bucket = self.buckets.get_mut(position)?;
            let entry = bucket.heap.pop();
            self.refresh_final_score(position);
            match entry {
                Some(entry) if self.is_current(&entry) => return Some(entry),
                _ => {}
            }
        }
    }

    fn best_bucket(&self) -> Option<(usize, SpreadCost)> {
        let mut best = f64::NEG_INFINITY;
        let mut position = 0;
        for (bucket, score) in self.final_scores.iter().enumerate() {
            if *score > best {
                (best, position) = (*score, bucket);
            }
        }
        if best == f64::NEG_INFINITY {
            return None;
        }
        if self.spreads.is_empty() {
            return Some((position, SpreadCost { best, traded: 0.0 }));
        }
        // Spread values below their target come first, while the budget lasts.
        let budget = SPREAD_BUDGET * (self.best_sum + best.abs()) - self.traded;
        let floor = best - budget.min(MAX_TRADE_PER_PLACEMENT * best.abs());
        let mut chosen = (floor, None);
        for (bucket, (score, candidate)) in self.final_scores.iter().zip(&self.buckets).enumerate() {
            if *score >= chosen.0 && !self.spreads.is_full(candidate.tuple) {
                chosen = (*score, Some(bucket));
            }
        }
        let (score, position) = chosen.1.map_or((best, position), |bucket| (chosen.0, bucket));
        Some((position, SpreadCost { best, traded: best - score }))
    }

    fn refresh_final_score(&mut self, position: usize) {
        let Some(bucket) = self.buckets.get_mut(position) else { return };
        // Drop stale entries from the top, or a bucket without live entries could rank best.
        while bucket.heap.peek().is_some_and(|top| self.generations.get(top.row as usize) != Some(&top.generation)) {
            bucket.heap.pop();
        }
        let score = bucket
            .heap
            .peek()
            .map(|top| mean_score(top.score_sum, bucket.score_count, self.spreads.boost(bucket.tuple)));
        if let Some(slot) = self.final_scores.get_mut(position) {
            *slot = score.unwrap_or(f64::NEG_INFINITY);
        }
    }

    fn refresh_final_scores(&mut self) {
        for position in 0..self.buckets.len() {
            self.refresh_final_score(position);
        }
    }

    /// Adds or removes an allocation in the spread counts, and rescores the affected buckets.
    pub fn adjust_spread_count(&mut self, tuple: u32, delta: i64) {
        if self.spreads.is_empty() {
            return;
        }
        self.spreads.adjust_count(tuple, delta);
        match self.spreads.refresh(tuple) {
            None => self.refresh_final_scores(),
            Some(tuples) => {
                for tuple in tuples {
                    let buckets = self.by_tuple.get(tuple as usize).cloned().unwrap_or_default();
                    for bucket in buckets {
                        self.refresh_final_score(bucket as usize);
                    }
                }
            }
        }
    }
}

/// The mean of the scores, including the spread score unless it is zero.
#[inline]
pub fn mean_score(sum: f64, score_count: u32, boost: f64) -> f64 {
    if boost == 0.0 { sum / f64::from(score_count.max(1)) } else { (sum + boost) / f64::from(score_count + 1) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn index(nodes: usize) -> CandidateIndex {
        CandidateIndex::new(vec![0; nodes], Vec::new(), 7, Spreads::new(&[], 0.0, 1))
    }

    #[test]
    fn candidates_pop_best_first_and_move_when_rescored() {
        let mut index = index(4);
        for (row, score_count, sum) in [(0, 1, 0.2), (1, 1, 0.9), (2, 2, 1.0), (3, 1, 0.6)] {
            index.add(row, 0, score_count, sum);
        }
        index.build_heaps();
        let best = index.pop().unwrap();
        assert_eq!((best.row, index.final_score(&best)), (1, 0.9));
        index.insert(1, 0, 2, 0.3);
        assert_eq!(index.pop().unwrap().row, 3);
        assert_eq!(index.pop().unwrap().row, 2, "the mean of two scores that sum to 1.0");
        index.remove(0);
        assert_eq!(index.pop().unwrap().row, 1);
        assert!(index.pop().is_none());
    }

    #[test]
    fn near_ties_of_a_large_fleet_are_broken_by_the_seed() {
        let best_row = |seed| {
            let mut index = CandidateIndex::new(vec![0; 1000], Vec::new(), seed, Spreads::new(&[], 0.0, 1));
            (0..1000).for_each(|row| index.add(row, 0, 1, 0.5 + f64::from(row) * 1e-6));
            index.build_heaps();
            index.pop().unwrap().row
        };
        assert_eq!(best_row(1), best_row(1));
        assert!((2..20).any(|seed| best_row(seed) != best_row(1)));
    }
}
