//! Warnings for constraints and affinities that do not compare what they appear to compare.

use std::collections::BTreeSet;

use nomadd_model::spec::Constraint;
use nomadd_model::{Affinity, Job, Node};
use nomadd_scheduler::ask::Rule;

/// How many distinct comparisons are tried against every node's value.
const MAX_NODE_COMPARISONS: usize = 16;
const ORDER_OPERATORS: [&str; 4] = ["<", "<=", ">", ">="];

/// The attribute, operator and value.
type Comparison<'a> = (&'a str, &'a str, &'a str);

pub(super) fn check(job: &Job, nodes: &[&Node]) -> Vec<String> {
    let mut distinct: BTreeSet<Comparison<'_>> = comparisons(&job.constraints, &job.affinities).collect();
    for group in &job.task_groups {
        distinct.extend(comparisons(&group.constraints, &group.affinities));
        distinct.extend(group.tasks.iter().flat_map(|task| comparisons(&task.constraints, &task.affinities)));
    }
    let mut warnings = Vec::new();
    let mut node_comparisons = 0;
    for comparison @ (left, operator, right) in distinct {
        let mut problem = static_problem(comparison).map(str::to_owned);
        let parses_value = ORDER_OPERATORS.contains(&operator) || matches!(operator, "version" | "semver");
        if problem.is_none() && parses_value && node_comparisons < MAX_NODE_COMPARISONS {
            node_comparisons += 1;
            problem = problem_on_nodes(&Rule::new(left, operator, right), nodes);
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
    let constraints = constraints.iter().map(|item| (&*item.l_target, &*item.operand, &*item.r_target));
    let combined = constraints.chain(affinities.iter().map(|item| (&*item.l_target, &*item.operand, &*item.r_target)));
    combined.filter(|(left, operator, _)| !left.is_empty() && *operator != "distinct_hosts")
}

/// Returns a problem that is detectable without node attributes.
fn static_problem((left, operator, right): Comparison<'_>) -> Option<&'static str> {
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

/// Names the first node whose value the rule, a constraint or affinity as the scheduler parses it, cannot compare.
fn problem_on_nodes(rule: &Rule, nodes: &[&Node]) -> Option<String> {
    nodes.iter().find_map(|node| {
        let (left, right) = (rule.left.resolve(node, "")?, rule.right.resolve(node, "")?);
        let cause = rule.predicate.incomparable_reason(left, right)?;
        Some(format!("on node {} the value {left:?} {cause}", node.name))
    })
}
