//! Checks whether a running allocation can stay on its node under a new job version.
//!
//! `Ask` is the group's parsed requirements. `Placer` holds an evaluation's placement state, including the `fleet`: the
//! cached table of nodes, with one row per node.

use nomadd_model::{Allocation, Node};
use nomadd_state::ComparableResources;

use crate::ask::{Ask, ConstraintScope};
use crate::feasible;
use crate::offer::amount_on_node;
use crate::placer::{Placer, is_live};
use crate::rank::binpack::ResourceAmount;

/// Rechecks constraints, drivers, volumes and resources, excluding the allocation's own usage. It keeps its ports,
/// devices and reserved cores.
pub fn fits_in_place(placer: &Placer<'_>, ask: &Ask<'_>, allocation: &Allocation) -> bool {
    let Some(row_index) = placer.fleet.find(allocation.node_id) else { return false };
    let Some((node_row, node)) = placer.fleet.row(row_index).zip(placer.fleet.node(row_index)) else { return false };
    if feasible::check_class_and_node(ask, node).is_err() || !satisfies_distinct(placer, ask, allocation, node) {
        return false;
    }
    let own_usage =
        ResourceAmount::from_comparable(&ComparableResources::from_resources(&allocation.allocated_resources));
    node_row.used.minus(own_usage).exceeded_dimension(amount_on_node(ask, node), node_row.capacity).is_none()
}

/// Whether the allocation still satisfies `distinct_hosts` and `distinct_property`.
fn satisfies_distinct(placer: &Placer<'_>, ask: &Ask<'_>, allocation: &Allocation, node: &Node) -> bool {
    let state = placer.state;
    let is_other_live =
        |other: &Allocation| other.id != allocation.id && is_live(other) && !placer.is_stopped(other.id);
    if let Some(scope) = ask.distinct_hosts {
        let conflicts = |other: &Allocation| {
            (&other.namespace, &other.job_id) == (&allocation.namespace, &allocation.job_id)
                && (scope == ConstraintScope::Job || other.task_group == allocation.task_group)
        };
        if state.allocations_by_node(allocation.node_id).any(|other| conflicts(other) && is_other_live(other)) {
            return false;
        }
    }
    if ask.distinct_properties.is_empty() {
        return true;
    }
    let mut properties = feasible::distinct::PropertyCounts::new(ask);
    for other in
        state.allocations_by_job(&allocation.namespace, &allocation.job_id).filter(|other| is_other_live(other))
    {
        if let Some(node) = state.node(other.node_id) {
            properties.update_count(node, other.task_group == allocation.task_group, true);
        }
    }
    properties.check(node).is_ok()
}
