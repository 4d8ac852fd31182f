//! The status of each node while one group is placed: candidate, or excluded for a reason. Counts are updated
//! incrementally, so metrics are exact and cheap to read.
//!
//! A row is a node's index in the fleet, the scheduler's cached table of nodes.

use crate::fleet::Fleet;

/// The node is not ready, or is outside the job's pool or datacenters.
pub(super) const OUT_OF_SCOPE: u32 = 0;
/// The node is a candidate.
pub(super) const CANDIDATE: u32 = 1;

/// A reason for excluding nodes.
#[derive(Debug)]
pub(super) struct Exclusion {
    /// Nomad's text for it.
    pub(super) text: String,
    /// What kind of reason it is.
    pub(super) kind: ExclusionKind,
    /// The number of rows excluded for this reason, by node class.
    pub(super) counts_by_class: Vec<i64>,
}

/// The kinds of reasons.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ExclusionKind {
    /// The node may not run the group.
    Filtered,
    /// Other allocations of the job violate a `distinct_*` constraint there.
    Distinct,
    /// A resource of the node is exhausted.
    Exhausted,
}

/// The status of every row.
#[derive(Debug)]
pub(super) struct RowStatuses {
    /// Per row: `OUT_OF_SCOPE`, `CANDIDATE`, or 2 plus the index of the reason.
    pub(super) by_row: Vec<u32>,
    pub(super) reasons: Vec<Exclusion>,
}

impl RowStatuses {
    /// Takes a zeroed buffer, so every row starts as `OUT_OF_SCOPE`.
    pub(super) fn new(by_row: Vec<u32>) -> Self {
        Self { by_row, reasons: Vec::new() }
    }

    /// The status of a row.
    pub(super) fn get(&self, row: u32) -> u32 {
        self.by_row.get(row as usize).copied().unwrap_or(OUT_OF_SCOPE)
    }

    /// The kind of reason for which a row is excluded, if it is.
    pub(super) fn exclusion_kind(&self, row: u32) -> Option<ExclusionKind> {
        (self.get(row) as usize)
            .checked_sub(2)
            .and_then(|position| self.reasons.get(position))
            .map(|exclusion| exclusion.kind)
    }

    /// The status value for a reason, which is registered if it is new.
    pub(super) fn status_for_reason(&mut self, text: impl Into<String> + AsRef<str>, kind: ExclusionKind) -> u32 {
        let existing =
            self.reasons.iter().position(|exclusion| exclusion.kind == kind && exclusion.text == text.as_ref());
        let position = existing.unwrap_or_else(|| {
            self.reasons.push(Exclusion { text: text.into(), kind, counts_by_class: Vec::new() });
            self.reasons.len() - 1
        });
        position as u32 + 2
    }

    /// Sets the status of a row.
    pub(super) fn set(&mut self, fleet: &Fleet, row: u32, status: u32) {
        let Some(slot) = self.by_row.get_mut(row as usize) else { return };
        let previous = std::mem::replace(slot, status);
        if previous <= CANDIDATE && status <= CANDIDATE {
            return;
        }
        let class = fleet.row(row).and_then(|row| fleet.classes().get(row.class as usize));
        let Some(class) = class.map(|class| class.node_class as usize) else { return };
        for (status, delta) in [(previous, -1), (status, 1)] {
            let exclusion = (status as usize).checked_sub(2).and_then(|position| self.reasons.get_mut(position));
            let Some(exclusion) = exclusion else { continue };
            if exclusion.counts_by_class.len() <= class {
                exclusion.counts_by_class.resize(class + 1, 0);
            }
            if let Some(count) = exclusion.counts_by_class.get_mut(class) {
                *count += delta;
            }
        }
    }
}
