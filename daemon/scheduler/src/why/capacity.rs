//! Explains a lack of CPU, memory, disk or cores, and whether stopping other work could help.
//!
//! `Fleet` is the scheduler's table of nodes; a row holds one node's capacity and usage. An `Ask` holds the
//! requirements of one task group.

use std::collections::BTreeMap;

use nomadd_model::{Node, Task};
use nomadd_state::State;

use super::{Explanation, explain_unplaced_with_capacity};
use crate::ask::Ask;
use crate::fleet::Fleet;
use crate::offer::{amount_on_node, usable_cores};
use crate::rank::binpack::ResourceAmount;

/// For a group with no feasible node, also reports missing capacity, so that the user sees every problem at once.
pub(super) fn explain_capacity_also_missing(
    fleet: &Fleet,
    ask: &Ask<'_>,
    nodes: &[&Node],
    explanation: &mut Explanation,
) {
    let Some(requested) = nodes.first().map(|node| amount_on_node(ask, node)) else { return };
    for ((dimension, requested, unit), most_free) in dimensions(requested).into_iter().zip(largest_free(fleet, nodes)) {
        if let Some((max_free, node)) = most_free.filter(|(max_free, _)| *max_free < requested) {
            explanation.reasons.push(format!(
                "none of these has enough free {dimension} either: largest free {dimension} is {max_free} {unit} on node {}, \
                 the group needs {requested} {unit}",
                node.name
            ));
        }
    }
}

/// The parts of an amount with their names and units.
fn dimensions(ResourceAmount { cpu, memory, disk }: ResourceAmount) -> [(&'static str, i64, &'static str); 3] {
    [("cpu", cpu, "MHz"), ("memory", memory, "MB"), ("disk", disk, "MB")]
}

/// The largest free amount in each dimension, with the node that has it.
fn largest_free<'n>(fleet: &Fleet, nodes: &[&'n Node]) -> [Option<(i64, &'n Node)>; 3] {
    let mut largest = [None; 3];
    for node in nodes {
        let Some(row) = fleet.find(node.id).and_then(|row| fleet.row(row)) else { continue };
        for (slot, (_, free, _)) in largest.iter_mut().zip(dimensions(row.capacity.minus(row.used))) {
            if slot.is_none_or(|(max_free, _)| free > max_free) {
                *slot = Some((free, *node));
            }
        }
    }
    largest
}

/// For feasible nodes without capacity, compares the largest free amount with the request.
pub(super) fn explain_resources(
    state: &State,
    fleet: &Fleet,
    ask: &Ask<'_>,
    nodes: &[&Node],
    explanation: &mut Explanation,
) {
    let mut exhausted: BTreeMap<&'static str, usize> = BTreeMap::new();
    let (mut fitting, mut out_of_cores) = (Vec::new(), 0);
    for node in nodes {
        let Some(row) = fleet.find(node.id).and_then(|row| fleet.row(row)) else { continue };
        match row.exhausted_dimension(amount_on_node(ask, node)) {
            Some(dimension) => *exhausted.entry(dimension).or_default() += 1,
            None if free_core_count(state, node) < ask.cores => out_of_cores += 1,
            None => fitting.push(*node),
        }
    }
    let requested = nodes.first().map(|node| amount_on_node(ask, node)).unwrap_or_default();
    for ((dimension, requested, unit), most_free) in dimensions(requested).into_iter().zip(largest_free(fleet, nodes)) {
        let (Some(count), Some((max_free, node))) = (exhausted.get(dimension), most_free) else { continue };
        explanation.reasons.push(format!(
            "{count} of {} suitable nodes lack enough free {dimension}: largest free {dimension} is {max_free} {unit} \
             on node {}, the group needs {requested} {unit}",
            nodes.len(),
            node.name,
        ));
        let help = oversize_advice(fleet, ask, nodes, dimension, requested).unwrap_or_else(|| match max_free {
            1.. if max_free >= requested / 2 => {
                format!("ask for at most {max_free} {unit} of {dimension}, stop something, or add a node")
            }
            _ => format!("stop something or add a node with at least {requested} {unit} of free {dimension}"),
        });
        explanation.suggestions.push(help);
    }
    if let Some(count) = exhausted.get("max allocation exceeded") {
        explanation
            .reasons
            .push(format!("{count} of {} suitable nodes have reached their allocation limit", nodes.len()));
    }
    if out_of_cores > 0 {
        let text = format!("{out_of_cores} of {} suitable nodes do not have {} free cores", nodes.len(), ask.cores);
        explanation.reasons.push(text);
        let largest = nodes.iter().map(|node| usable_cores(node).len()).max().unwrap_or(0);
        if largest < ask.cores {
            explanation.suggestions.push(format!(
                "no suitable node has that many cores at all (largest: {largest}): lower `cores`, or add a node"
            ));
        }
    }
    if !fitting.is_empty() {
        explain_unplaced_with_capacity(state, ask, nodes, &fitting, explanation);
    }
}

fn free_core_count(state: &State, node: &Node) -> usize {
    let usage = state.node_usage(node.id);
    usable_cores(node).into_iter().filter(|core| !usage.is_some_and(|usage| usage.is_core_reserved(*core))).count()
}

/// The advice for a group that is larger than every one of `nodes`, even if they ran nothing else.
fn oversize_advice(fleet: &Fleet, ask: &Ask<'_>, nodes: &[&Node], dimension: &str, requested: i64) -> Option<String> {
    let rows = nodes.iter().filter_map(|node| fleet.row(fleet.find(node.id)?));
    let capacities = rows.flat_map(|row| dimensions(row.capacity)).filter(|(name, ..)| *name == dimension);
    let (_, largest, unit) = capacities.max().filter(|(_, largest, _)| *largest < requested)?;
    let largest_task_setting = |key: &str, size: fn(&Task) -> i64| {
        let task = ask.group.tasks.iter().max_by_key(|task| size(task));
        format!("`{key}` of task {}", task.map_or("", |task| task.name.as_str()))
    };
    let setting = match dimension {
        "memory" => largest_task_setting("memory", |task| task.resources.memory_mb),
        "cpu" if ask.cores > 0 => largest_task_setting("cores", |task| task.resources.cores),
        "cpu" => largest_task_setting("cpu", |task| task.resources.cpu),
        _ => "`size` of the group's `ephemeral_disk`".to_owned(),
    };
    // A system job needs every node, so another node would not help.
    let alternative = if ask.job.kind.is_system() { "" } else { ", or add a node" };
    Some(format!(
        "no suitable node has that much {dimension} at all (largest: {largest} {unit}): lower {setting}{alternative}"
    ))
}
