//! Explains the nodes that `distinct_hosts` and `distinct_property` exclude because of the job's existing allocations.
//! An `Ask` holds the placement requirements of one group.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{Allocation, Node};
use nomadd_state::State;

use crate::ask::{Ask, ConstraintScope};
use crate::feasible::distinct::PropertyCounts;
use crate::placer::is_live;

/// Removes the excluded nodes from `nodes`. Returns a description of each rule with the number of nodes that it
/// excluded.
pub(super) fn rule_out(state: &State, ask: &Ask<'_>, nodes: &mut Vec<&Node>) -> BTreeMap<String, usize> {
    if ask.distinct_hosts.is_none() && ask.distinct_properties.is_empty() {
        return BTreeMap::new();
    }
    let (mut hosts, mut properties) = (BTreeSet::new(), PropertyCounts::new(ask));
    for other in counted_allocations(state, ask) {
        let same_group = other.task_group == ask.group.name;
        if ask.distinct_hosts == Some(ConstraintScope::Job) || ask.distinct_hosts.is_some() && same_group {
            hosts.insert(other.node_id);
        }
        if let Some(node) = state.node(other.node_id) {
            properties.update_count(node, same_group, true);
        }
    }
    let mut ruled_out: BTreeMap<String, usize> = BTreeMap::new();
    nodes.retain(|node| {
        let rule = match properties.violation(node) {
            _ if hosts.contains(&node.id) => "distinct_hosts allows one allocation per node".to_owned(),
            Some((property, _)) => {
                format!("distinct_property allows {} per value of {}", property.max_per_value, property.name)
            }
            None => return true,
        };
        *ruled_out.entry(rule).or_default() += 1;
        false
    });
    ruled_out
}

/// The allocations that count against the constraints. While the group is at its full count, its old-version
/// allocations do not, because each is stopped for its successor.
fn counted_allocations<'a>(state: &'a State, ask: &Ask<'_>) -> Vec<&'a Allocation> {
    let job = ask.job;
    let all = state.allocations_by_job(&job.namespace, &job.id).map(|allocation| &**allocation);
    let mut live: Vec<&Allocation> = all.filter(|allocation| is_live(allocation)).collect();
    let in_group = |allocation: &Allocation| allocation.task_group == ask.group.name;
    if live.iter().filter(|allocation| in_group(allocation)).count() as i64 >= ask.group.count {
        live.retain(|allocation| !in_group(allocation) || allocation.belongs_to_job_version(job));
    }
    live
}
