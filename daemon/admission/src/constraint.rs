//! Validates constraints, affinities and spreads at every level of a job.

use std::collections::BTreeSet;

use nomadd_model::spec::{Constraint, SpreadTarget};
use nomadd_model::{Affinity, Job, JobType, Spread};

use crate::operand;
use crate::problems::Problems;

/// The maximum total size of a job's regular expressions, in bytes. A few bytes can take more than a millisecond to
/// compile.
const MAX_REGEXP_BYTES: usize = 10_000;

/// Limits the regular expressions that servers compile on every evaluation. Job-level ones count once per group. Call
/// this before the other checks, which compile them.
pub(crate) fn check_regexp_size(job: &Job) -> Result<(), String> {
    let groups = || job.task_groups.iter();
    let tasks = || groups().flat_map(|group| &group.tasks);
    let job_bytes = regexp_bytes(&job.constraints, &job.affinities) * job.task_groups.len().max(1);
    let group_bytes: usize = groups().map(|group| regexp_bytes(&group.constraints, &group.affinities)).sum();
    let task_bytes: usize = tasks().map(|task| regexp_bytes(&task.constraints, &task.affinities)).sum();
    let devices = tasks().flat_map(|task| &task.resources.devices);
    let device_bytes: usize = devices.map(|device| regexp_bytes(&device.constraints, &device.affinities)).sum();
    match job_bytes + group_bytes + task_bytes + device_bytes {
        0..=MAX_REGEXP_BYTES => Ok(()),
        length => Err(format!(
            "the regular expressions of constraints and affinities total {length} bytes, with job-level ones counted once per group; the limit is {MAX_REGEXP_BYTES}"
        )),
    }
}

/// The total size of the regular expressions, in bytes.
fn regexp_bytes(constraints: &[Constraint], affinities: &[Affinity]) -> usize {
    let constraints = constraints.iter().map(|item| (&item.operand, &item.r_target));
    let affinities = affinities.iter().map(|item| (&item.operand, &item.r_target));
    let patterns = constraints.chain(affinities).filter(|(operand, _)| *operand == "regexp");
    patterns.map(|(_, pattern)| pattern.len()).sum()
}

pub(crate) fn check_constraints(constraints: &[Constraint]) -> Problems {
    let mut problems = Problems::default();
    for (index, item) in constraints.iter().enumerate() {
        problems.push_nested(format_args!("Constraint {} validation failed", index + 1), check_constraint(item));
    }
    problems
}

fn check_constraint(constraint: &Constraint) -> Problems {
    let Constraint { l_target, r_target, operand } = constraint;
    let mut problems = Problems::default();
    let mut needs_left = true;
    match operand.as_str() {
        "" => problems.push("Missing constraint operand"),
        "distinct_hosts" => needs_left = false,
        "set_contains" | "set_contains_all" | "set_contains_any" => {
            problems.push_if(r_target.is_empty(), "Set contains constraint requires an RTarget");
        }
        "regexp" => {
            if let Err(error) = operand::check_regexp(r_target) {
                problems.push(format!("Regular expression failed to compile: {error}"));
            }
        }
        "version" => {
            if let Err(error) = operand::check_version(r_target) {
                problems.push(format!("Version constraint is invalid: {error}"));
            }
        }
        "semver" => {
            if let Err(error) = operand::check_semver(r_target) {
                problems.push(format!("Semver constraint is invalid: {error}"));
            }
        }
        "distinct_property" => match r_target.as_str() {
            "" => {}
            text => match text.parse::<u64>() {
                Err(error) => problems.push(format!("Failed to convert RTarget {text:?} to uint64: {error}")),
                Ok(0) => problems.push("Distinct Property must have an allowed count of 1 or greater: 0 < 1"),
                Ok(_) => {}
            },
        },
        "is_set" | "is_not_set" => {
            if !r_target.is_empty() {
                problems.push(format!("Operator {operand:?} does not support an RTarget"));
            }
        }
        "=" | "==" | "is" | "!=" | "not" | "<" | "<=" | ">" | ">=" => {
            if r_target.is_empty() {
                problems.push(format!("Operator {operand:?} requires an RTarget"));
            }
        }
        other => {
            problems.push(format!("Unknown constraint type {other:?}"));
            needs_left = false;
        }
    }
    problems.push_if(needs_left && l_target.is_empty(), "No LTarget provided but is required by constraint");
    problems
}

pub(crate) fn check_affinities(affinities: &[Affinity], kind: JobType) -> Problems {
    let mut problems = Problems::default();
    if kind == JobType::System {
        problems.push_if(!affinities.is_empty(), "System jobs may not have an affinity block");
        return problems;
    }
    for (index, item) in affinities.iter().enumerate() {
        problems.push_nested(format_args!("Affinity {} validation failed", index + 1), check_affinity(item));
    }
    problems
}

fn check_affinity(affinity: &Affinity) -> Problems {
    let Affinity { l_target, operand, r_target, weight } = affinity;
    let mut problems = Problems::default();
    match operand.as_str() {
        "" => problems.push("Missing affinity operand"),
        "set_contains" | "set_contains_all" | "set_contains_any" => {
            problems.push_if(r_target.is_empty(), "Set contains operators require an RTarget");
        }
        "regexp" => {
            if let Err(error) = operand::check_regexp(r_target) {
                problems.push(format!("Regular expression failed to compile: {error}"));
            }
        }
        "version" => {
            if let Err(error) = operand::check_version(r_target) {
                problems.push(format!("Version affinity is invalid: {error}"));
            }
        }
        "semver" => {
            if let Err(error) = operand::check_semver(r_target) {
                problems.push(format!("Semver affinity is invalid: {error}"));
            }
        }
        "=" | "==" | "is" | "!=" | "not" | "<" | "<=" | ">" | ">=" => {
            if r_target.is_empty() {
                problems.push(format!("Operator {operand:?} requires an RTarget"));
            }
        }
        other => problems.push(format!("Unknown affinity operator {other:?}")),
    }
    problems.push_if(l_target.is_empty(), "No LTarget provided but is required");
    problems.push_if(*weight == 0, "Affinity weight cannot be zero");
    problems.push_if(!(-100..=100).contains(weight), "Affinity weight must be within the range [-100,100]");
    problems
}

pub(crate) fn check_spreads(spreads: &[Spread], kind: JobType) -> Problems {
    let mut problems = Problems::default();
    if kind == JobType::System {
        problems.push_if(!spreads.is_empty(), "System jobs may not have a spread block");
        return problems;
    }
    for (index, item) in spreads.iter().enumerate() {
        problems.push_nested(format_args!("Spread {} validation failed", index + 1), check_spread(item));
    }
    problems
}

fn check_spread(spread: &Spread) -> Problems {
    let Spread { attribute, spread_target, weight } = spread;
    let mut problems = Problems::default();
    problems.push_if(attribute.is_empty(), "Missing spread attribute");
    problems.push_if(!(1..=100).contains(weight), "Spread block must have a positive weight from 0 to 100");
    let mut seen = BTreeSet::new();
    let mut sum = 0_u64;
    for SpreadTarget { value, percent } in spread_target {
        if !seen.insert(value) {
            problems.push(format!("Spread target value {value:?} already defined"));
        }
        if *percent > 100 {
            problems.push(format!("Spread target percentage for value {value:?} must be between 0 and 100"));
        }
        sum = sum.saturating_add(*percent);
    }
    if sum > 100 {
        problems.push(format!("Sum of spread target percentages must not be greater than 100%; got {sum}%"));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;

    fn constraint_errors(l_target: &str, operand: &str, r_target: &str) -> Vec<String> {
        let (l_target, operand, r_target) = (l_target.into(), operand.into(), r_target.into());
        check_constraint(&Constraint { l_target, r_target, operand }).into_messages()
    }

    #[test]
    fn every_operator_reports_its_missing_operand() {
        let none: &[&str] = &[];
        for (left, operator, right, expected) in [
            ("${attr.x}", "=", "1", none),
            ("", "distinct_hosts", "true", none),
            ("${attr.x}", "is_set", "", none),
            ("${attr.x}", "version", ">= 1.2, < 3", none),
            ("${attr.x}", "regexp", "^a+$", none),
            ("${attr.x}", "=", "", &["Operator \"=\" requires an RTarget"]),
            ("", "=", "a", &["No LTarget provided but is required by constraint"]),
            ("a", "is_set", "b", &["Operator \"is_set\" does not support an RTarget"]),
            ("a", "set_contains", "", &["Set contains constraint requires an RTarget"]),
            ("a", "distinct_property", "0", &["Distinct Property must have an allowed count of 1 or greater: 0 < 1"]),
            ("a", "like", "b", &["Unknown constraint type \"like\""]),
        ] {
            assert_eq!(constraint_errors(left, operator, right), expected, "{left} {operator} {right}");
        }
        for (operator, right, start) in [
            ("regexp", "(", "Regular expression failed to compile: "),
            ("regexp", "(a{1000}){1000}", "Regular expression failed to compile: "),
            ("version", "soon", "Version constraint is invalid: "),
            ("semver", "~> 1", "Semver constraint is invalid: "),
        ] {
            let errors = constraint_errors("a", operator, right);
            assert!(errors.len() == 1 && errors[0].starts_with(start), "{operator} {right}: {errors:?}");
        }
    }

    #[test]
    fn weights_and_percentages_are_range_checked() {
        let affinity = Affinity { l_target: "a".into(), operand: "=".into(), r_target: "b".into(), weight: 0 };
        assert_eq!(check_affinity(&affinity).into_messages(), ["Affinity weight cannot be zero"]);
        assert_eq!(
            check_affinity(&Affinity { weight: 101, ..affinity }).into_messages(),
            ["Affinity weight must be within the range [-100,100]"]
        );
        let target = |value: &str, percent| SpreadTarget { value: value.into(), percent };
        let invalid_spread =
            Spread { attribute: "a".into(), weight: 50, spread_target: vec![target("x", 60), target("x", 70)] };
        assert_eq!(
            check_spread(&invalid_spread).into_messages(),
            [
                "Spread target value \"x\" already defined",
                "Sum of spread target percentages must not be greater than 100%; got 130%",
            ]
        );
    }
}
