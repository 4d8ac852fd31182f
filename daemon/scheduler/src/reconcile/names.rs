//! The indexes in allocation names (`job.group[3]`): finds free ones, and those to stop first.

use std::collections::BTreeSet;
use std::sync::Arc;

use nomadd_model::Allocation;
pub use nomadd_state::allocation_name_index;

/// The name indexes in use.
#[derive(Debug, Default)]
pub struct NameIndexes(BTreeSet<u64>);

impl NameIndexes {
    /// Collects the indexes of some allocations.
    pub fn new<'a>(allocations: impl IntoIterator<Item = &'a Arc<Allocation>>) -> Self {
        Self(allocations.into_iter().map(|allocation| allocation_name_index(allocation)).collect())
    }

    /// Frees and returns the highest indexes in use.
    pub fn take_highest(&mut self, count: usize) -> BTreeSet<u64> {
        (0..count).map_while(|_| self.0.pop_last()).collect()
    }

    /// Frees an index.
    pub fn free(&mut self, index: u64) {
        self.0.remove(&index);
    }

    /// Takes the lowest free indexes below `limit`, and then reuses indexes from 0.
    pub fn take_next(&mut self, count: usize, limit: u64) -> Vec<u64> {
        let mut indexes: Vec<u64> = (0..limit).filter(|index| !self.0.contains(index)).take(count).collect();
        let mut reused = 0;
        while indexes.len() < count {
            indexes.push(reused);
            reused += 1;
        }
        self.0.extend(&indexes);
        indexes
    }
}

impl From<NameIndexes> for BTreeSet<u64> {
    fn from(names: NameIndexes) -> Self {
        names.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_free_indexes_are_assigned_and_the_highest_freed() {
        let mut names = NameIndexes(BTreeSet::from([0, 2, 5]));
        assert_eq!(names.take_next(2, 4), [1, 3]);
        assert_eq!(names.take_highest(2), BTreeSet::from([5, 3]));
        assert_eq!(names.take_next(3, 4), [3, 0, 1], "indexes are reused when none is free");
        let allocation = Allocation { name: "a.b[17]".into(), ..Allocation::default() };
        assert_eq!(allocation_name_index(&allocation), 17);
    }
}
