//! Formats the reasons why a group's allocations could not be placed.

use nomadd_model::AllocationMetric;

/// One line per reason, each with the indent given.
pub fn failure_reasons(metric: &AllocationMetric, indent: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut report = |line: String| lines.push(format!("{indent}* {line}"));
    if metric.nodes_evaluated == 0 {
        report("No nodes were eligible for evaluation".to_owned());
    }
    if metric.nodes_in_pool == 0 && !metric.node_pool.is_empty() && metric.nodes_evaluated == 0 {
        report(format!("No nodes are available in node pool {:?}", &*metric.node_pool));
    }
    for (datacenter, _) in metric.nodes_available.iter().filter(|(_, count)| **count == 0) {
        report(format!("No nodes are available in datacenter {datacenter:?}"));
    }
    for (class, count) in &metric.class_filtered {
        report(format!("Class {class:?}: {count} nodes excluded by filter"));
    }
    for (constraint, count) in &metric.constraint_filtered {
        report(format!("Constraint {constraint:?}: {count} nodes excluded by filter"));
    }
    if metric.nodes_exhausted > 0 {
        report(format!("Resources exhausted on {} nodes", metric.nodes_exhausted));
    }
    for (class, count) in &metric.class_exhausted {
        report(format!("Class {class:?} exhausted on {count} nodes"));
    }
    for (dimension, count) in &metric.dimension_exhausted {
        report(format!("Dimension {dimension:?} exhausted on {count} nodes"));
    }
    for dimension in &metric.quota_exhausted {
        report(format!("Quota limit hit {dimension:?}"));
    }
    lines
}

/// `Task Group "g" (failed to place 2 allocations):`
pub fn summary_line(group: &str, metric: &AllocationMetric) -> String {
    let count = metric.coalesced_failures + 1;
    let noun = if count > 1 { "allocations" } else { "allocation" };
    format!("Task Group {group:?} (failed to place {count} {noun}):")
}
