//! Warnings for constraints and affinities that do not compare what they appear to compare.

use std::collections::BTreeSet;

use nomadd_model::spec::Constraint;
use nomadd_model::{Affinity, Job, Node};
use nomadd_scheduler::ask::Rule;

/// How many distinct comparisons are tried against every node's value.
const MAX_TRIED_ON_NODES: usize = 16;
const ORDER_OPERATORS: [&str; 4] = ["<", "<=", ">", ">="];

/// The attribute, operator and value.
type Comparison<'a> = (&'a str, &'a str, &'a str);

pub(super) fn check(job: &Job, nodes: &[&Node]) -> Vec<String> {
    let mut all: BTreeSet<Comparison<'_>> = comparisons(&job.constraints, &job.affinities).collect();
    for group in &job.task_groups {
        all.extend(comparisons(&group.constraints, &group.affinities));
        all.extend(group.tasks.iter().flat_map(|task| comparisons(&task.constraints, &task.affinities)));
    }
    let mut warnings = Vec::new();
    let mut tried = 0;
    for comparison @ (left, operator, right) in all {
        let mut problem = as_written(comparison).map(str::to_owned);
        let parses_value = ORDER_OPERATORS.contains(&operator) || matches!(operator, "version" | "semver");
        if problem.is_none() && parses_value && tried < MAX_TRIED_ON_NODES {
            tried += 1;
            problem = on_nodes(&Rule::new(left, operator, right), nodes);
        }
        warnings.extend(problem.map(|problem| format!("`{left} {operator} {right}`: {problem}")));
    }
    let spreads = job.spreads.iter().chain(job.task_groups.iter().flat_map(|group| &group.spreads));
    let attributes: BTreeSet<&str> = spreads.map(|spread| spread.attribute.as_str()).collect();
    for attribute in attributes.into_iter().filter(|text| !text.is_empty() && !text.starts_with("${")) {
        warnings.push(format!(
            "spread over {attribute:?} has no effect: that is a literal; name an attribute such as \"${{node.datacenter}}\""
        ));
    }
    warnings
}

fn comparisons<'a>(constraints: &'a [Constraint], affinities: &'a [Affinity]) -> impl Iterator<Item = Comparison<'a>> {
    let constraints = constraints.iter().map(|each| (&*each.l_target, &*each.operand, &*each.r_target));
    let all = constraints.chain(affinities.iter().map(|each| (&*each.l_target, &*each.operand, &*each.r_target)));
    all.filter(|(left, operator, _)| !left.is_empty() && *operator != "distinct_hosts")
}

/// Returns a problem that is detectable without node attributes.
fn as_written((left, operator, right): Comparison<'_>) -> Option<&'static str> {
    let is_reference = |text: &str| text.starts_with("${") && text.find('}') == Some(text.len() - 1);
    let is_dotted_version =
        |text: &str| text.split('.').count() > 2 && text.split('.').all(|part| part.parse::<u64>().is_ok());
    if [left, right].into_iter().any(|side| side.contains("${") && !is_reference(side)) {
        Some("a `${...}` is resolved only if it is the whole attribute or value")
    } else if !is_reference(left) && !is_reference(right) {
        Some(
            "neither side refers to the node, so the result is the same everywhere; write the attribute as `${attr.NAME}` or `${meta.NAME}`",
        )
    } else if ORDER_OPERATORS.contains(&operator) && is_dotted_version(right) {
        Some("the value is not a number, so it is compared as text; use the operator \"version\" for versions")
    } else {
        None
    }
}

/// Names the first node whose value the rule cannot compare.
fn on_nodes(rule: &Rule, nodes: &[&Node]) -> Option<String> {
    nodes.iter().find_map(|node| {
        let (left, right) = (rule.left.resolve(node, "")?, rule.right.resolve(node, "")?);
        let cause = rule.test.incomparable(left, right)?;
        Some(format!("on node {} the value {left:?} {cause}", node.name))
    })
}
