//! Warnings about node attributes that a job refers to and no node has. A spread over such an attribute, or a
//! constraint meant to exclude nodes, would silently do nothing.

use std::collections::BTreeMap;

use nomadd_model::Job;
use nomadd_model::spec::Constraint;
use nomadd_scheduler::target::Target;
use nomadd_state::State;

/// The maximum number of a job's attributes that are looked up on all nodes.
const MAX_ATTRIBUTES: usize = 16;
/// The number of nodes that are searched for a similar attribute name.
const MAX_SUGGESTION_NODES: usize = 16;

/// Returns a warning for each attribute that no node has, if that is likely a mistake. There are no warnings in a
/// cluster without nodes.
pub(super) fn warnings(state: &State, job: &Job) -> Vec<String> {
    if state.nodes().next().is_none() {
        return Vec::new();
    }
    let warning = |(text, is_required): (&str, bool)| {
        let target = Target::parse(text);
        if state.nodes().any(|node| target.resolve(node, "").is_some()) {
            return None;
        }
        let missing = format!("no node has {text}, by which the job is constrained or spread");
        match state.nodes().take(MAX_SUGGESTION_NODES).find_map(|node| target.suggest_name(node)) {
            Some(suggestion) => Some(format!("{missing}; did you mean {suggestion}?")),
            None => (target == Target::Unresolvable || is_required && is_operator_defined(text)).then_some(missing),
        }
    };
    referenced_attributes(job).into_iter().take(MAX_ATTRIBUTES).filter_map(warning).collect()
}

/// The attributes in a job's constraints, affinities and spreads, each with whether some use requires nodes to have it.
fn referenced_attributes(job: &Job) -> BTreeMap<&str, bool> {
    let groups = || job.task_groups.iter();
    let tasks = || groups().flat_map(|group| &group.tasks);
    let constraints = job.constraints.iter().chain(groups().flat_map(|group| &group.constraints));
    let constraints = constraints.chain(tasks().flat_map(|task| &task.constraints));
    let affinities = job.affinities.iter().chain(groups().flat_map(|group| &group.affinities));
    let affinities = affinities.chain(tasks().flat_map(|task| &task.affinities));
    let spreads = job.spreads.iter().chain(groups().flat_map(|group| &group.spreads));
    let references = constraints
        .map(|item| (item.l_target.as_str(), requires_attribute(item)))
        .chain(affinities.map(|item| (item.l_target.as_str(), false)))
        .chain(spreads.map(|item| (item.attribute.as_str(), true)));
    let mut attributes = BTreeMap::new();
    for (text, is_required) in references.filter(|(text, _)| text.starts_with("${")) {
        *attributes.entry(text).or_default() |= is_required;
    }
    attributes
}

/// Whether an attribute depends on a node's location or its operator's configuration. Servers add constraints on some
/// of the other attributes themselves.
fn is_operator_defined(text: &str) -> bool {
    ["${attr.platform.", "${attr.unique.platform.", "${meta."].iter().any(|prefix| text.starts_with(prefix))
}

/// Whether a constraint assumes that nodes have its attribute. Operators label nodes to keep jobs off them, and often
/// no node has the label.
fn requires_attribute(constraint: &Constraint) -> bool {
    match constraint.operand.as_str() {
        "is_not_set" => false,
        "!=" | "not" => !constraint.l_target.starts_with("${meta."),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nomadd_model::{Node, NodeId, Spread, TaskGroup, Time};
    use nomadd_state::{Command, NodeRegister};

    use super::*;

    #[test]
    fn warns_about_an_attribute_on_no_node_unless_it_may_be_absent() {
        let constraint = |target: &str, operand: &str| Constraint {
            l_target: target.to_owned(),
            r_target: "x".to_owned(),
            operand: operand.to_owned(),
        };
        let zone = "${attr.platform.aws.placement.availability-zone}";
        let group = TaskGroup {
            constraints: vec![constraint("${meta.tier}", "="), constraint("${meta.closed}", "!=")],
            spreads: vec![Spread { attribute: zone.to_owned(), ..Spread::default() }],
            ..TaskGroup::default()
        };
        let job = Job {
            constraints: vec![
                constraint("${meta.rack}", "="),
                constraint("${attr.platform.aws.instance-life-cycle}", "!="),
                constraint("${attr.platform.gce.zone}", "is_not_set"),
                constraint("${attr.kernel.name}", "="),
            ],
            task_groups: vec![group],
            ..Job::default()
        };
        let mut state = State::new();
        assert!(warnings(&state, &job).is_empty(), "there are no nodes");
        let mut node = Node { id: NodeId([1; 16]), name: "host".into(), ..Node::default() };
        node.meta.insert("rack".into(), "r1".into());
        let register = NodeRegister { node: Arc::new(node), ..NodeRegister::default() };
        state.apply(1, Time(1), Command::NodeRegister(register));
        let missing = ["${attr.platform.aws.instance-life-cycle}", zone, "${meta.tier}"];
        let expected = missing.map(|text| format!("no node has {text}, by which the job is constrained or spread"));
        assert_eq!(warnings(&state, &job), expected);

        let constraints = vec![constraint("${meta.rakc}", "!="), constraint("${node.name}", "!=")];
        let misspelt = Job { constraints, ..Job::default() };
        let expected = [
            "no node has ${meta.rakc}, by which the job is constrained or spread; did you mean ${meta.rack}?",
            "no node has ${node.name}, by which the job is constrained or spread",
        ];
        assert_eq!(warnings(&state, &misspelt), expected);
    }
}
