//! `distinct_hosts` and `distinct_property`: counts of the allocations that share a node or a property value.
//!
//! The counts cover existing non-terminal allocations that the plan does not stop, plus the plan's placements. They are
//! updated as allocations are placed. `Ask` is a task group's parsed requirements, and a `Target` is one side of a
//! constraint: a node property or a literal.

use std::collections::HashMap;

use nomadd_model::Node;

use crate::ask::{Ask, ConstraintScope, DistinctProperty};
use crate::target::Target;

/// The counts for all `distinct_property` constraints of one group.
#[derive(Debug, Default)]
pub struct PropertyCounts {
    constraints: Vec<(DistinctProperty, HashMap<String, u64>)>,
}

impl PropertyCounts {
    /// Creates empty counts.
    pub fn new(ask: &Ask<'_>) -> Self {
        Self {
            constraints: ask.distinct_properties.iter().map(|property| (property.clone(), HashMap::new())).collect(),
        }
    }

    /// Whether the group has no `distinct_property` constraint.
    pub fn is_empty(&self) -> bool {
        self.constraints.is_empty()
    }

    /// Adds or removes an allocation on a node. `same_group` is whether it belongs to the group being placed.
    pub fn update_count(&mut self, node: &Node, same_group: bool, add: bool) {
        for (property, counts) in &mut self.constraints {
            if property.scope == ConstraintScope::Group && !same_group {
                continue;
            }
            let Some(value) = resolve_target(&property.target, node) else { continue };
            let count = counts.entry(value).or_default();
            *count = if add { *count + 1 } else { count.saturating_sub(1) };
        }
    }

    /// Checks that a node can take one more allocation.
    pub fn check(&self, node: &Node) -> Result<(), String> {
        self.violation(node).map_or(Ok(()), |(_, reason)| Err(reason))
    }

    /// The first property whose limit a node has reached, with the reason.
    pub fn violation(&self, node: &Node) -> Option<(&DistinctProperty, String)> {
        self.constraints.iter().find_map(|(property, counts)| {
            let Some(value) = resolve_target(&property.target, node) else {
                return Some((property, format!("missing property {:?}", property.name)));
            };
            let used = counts.get(&value).copied().unwrap_or(0);
            let reason = || format!("distinct_property: {}={value} used by {used} allocs", property.name);
            (used >= property.max_per_value).then(|| (property, reason()))
        })
    }
}

pub(super) fn resolve_target(target: &Target, node: &Node) -> Option<String> {
    let id = if *target == Target::NodeId { node.id.to_string() } else { String::new() };
    target.resolve(node, &id).map(str::to_owned)
}
