//! Validates a task's artifacts, dispatch payload and actions.

use std::collections::BTreeSet;

use nomadd_model::Task;

use crate::problems::Problems;
use crate::template::{escapes_alloc_dir, exceeds_parent_levels};

pub(crate) fn check(task: &Task) -> Problems {
    let mut problems = Problems::default();
    for (number, artifact) in (1..).zip(&task.artifacts) {
        let mut inner = Problems::default();
        if artifact.getter_source.is_empty() {
            inner.push("source must be specified");
        } else if let Err(error) = nomadd_taskconfig::artifact::validate(artifact) {
            inner.push(error.to_string());
        }
        inner.push_if(escapes_alloc_dir(&artifact.relative_dest), "destination escapes allocation directory");
        problems.push_nested(format_args!("Artifact {number} validation failed"), inner);
    }
    if let Some(payload) = &task.dispatch_payload {
        problems.push_if(
            payload.file.is_empty() || exceeds_parent_levels(&payload.file, 0),
            "Dispatch Payload validation failed: file must name a file below the task's local directory",
        );
    }
    let mut names = BTreeSet::new();
    for action in &task.actions {
        let (name, mut inner) = (&action.name, Problems::default());
        inner.push_if(action.command.is_empty(), "command cannot be empty");
        if !(1..=128).contains(&name.len()) || name.contains(|c: char| c.is_whitespace() || c.is_control()) {
            inner.push(format!("invalid name {name:?}: use 1 to 128 characters without white space"));
        }
        problems.push_nested(format_args!("Action {name:?} validation failed"), inner);
        if !names.insert(name) {
            problems.push(format!("Action {name:?} defined multiple times"));
        }
    }
    problems
}
