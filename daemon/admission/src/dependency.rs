//! Validates the `depends_on` blocks of one job. Cycles between jobs are rejected by the state store.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{Dependency, DependencyCondition, Job, MAX_DEPENDENCIES};

use crate::problems::Problems;

pub(crate) fn check(job: &Job) -> Problems {
    let mut problems = check_blocks(&job.depends_on, "the job");
    problems.push_if(
        job.depends_on.iter().any(|dependency| dependency.name == job.id),
        "depends_on: the job depends on itself",
    );
    let mut graph: BTreeMap<&str, Vec<&str>> =
        job.task_groups.iter().map(|group| (group.name.as_str(), Vec::new())).collect();
    for group in &job.task_groups {
        problems.extend(check_blocks(&group.depends_on, &format!("group {:?}", group.name)));
        for Dependency { name, condition } in &group.depends_on {
            if !graph.contains_key(name.as_str()) {
                if *name == job.id {
                    problems.push(format!("depends_on: group {:?} depends on its own job", group.name));
                }
                continue;
            }
            graph.entry(&group.name).or_default().push(name);
            if *condition == DependencyCondition::Complete && !job.kind.is_batch() {
                problems.push(format!(
                    "depends_on {name:?} of group {:?}: the groups of a {} job never complete; use the condition running or healthy",
                    group.name, job.kind
                ));
            }
        }
    }
    if let Some(cycle) = find_cycle(&graph) {
        problems
            .push(format!("depends_on: the groups form a cycle, {}; remove one of these blocks", cycle.join(" -> ")));
    }
    problems
}

fn check_blocks(dependencies: &[Dependency], owner: &str) -> Problems {
    let mut problems = Problems::default();
    if dependencies.len() > MAX_DEPENDENCIES {
        problems.push(format!(
            "{owner} has {} depends_on blocks; at most {MAX_DEPENDENCIES} are allowed",
            dependencies.len()
        ));
        return problems;
    }
    let mut seen = BTreeSet::new();
    for Dependency { name, .. } in dependencies {
        if name.is_empty() {
            problems.push(format!("depends_on of {owner} needs the name of a job or group"));
        } else if !seen.insert(name) {
            problems.push(format!("{owner} has depends_on {name:?} twice; keep one"));
        }
    }
    problems
}

/// Finds a cycle, and returns it with its first group repeated at the end. The depth-first search is iterative, because
/// a job may have thousands of groups.
fn find_cycle<'a>(graph: &BTreeMap<&'a str, Vec<&'a str>>) -> Option<Vec<&'a str>> {
    let (mut visited, mut finished) = (BTreeSet::new(), BTreeSet::new());
    for (&start, edges) in graph {
        if !visited.insert(start) {
            continue;
        }
        let mut path = vec![(start, edges.iter())];
        while let Some((name, edges)) = path.last_mut() {
            match edges.next() {
                None => {
                    finished.insert(*name);
                    path.pop();
                }
                Some(&next) if visited.insert(next) => path.push((next, graph.get(next)?.iter())),
                Some(next) if finished.contains(next) => {}
                Some(&next) => {
                    return Some(
                        path.iter().map(|(name, _)| *name).skip_while(|name| *name != next).chain([next]).collect(),
                    );
                }
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn find_cycle_accepts_a_diamond_and_returns_only_the_cycle() {
        let mut graph = BTreeMap::from([("a", vec!["b", "c"]), ("b", vec!["d"]), ("c", vec!["d"]), ("d", vec![])]);
        assert_eq!(find_cycle(&graph), None);
        graph.insert("d", vec!["b"]);
        assert_eq!(find_cycle(&graph), Some(vec!["b", "d", "b"]));
        assert_eq!(find_cycle(&BTreeMap::from([("a", vec!["a"])])), Some(vec!["a", "a"]));
    }
}
