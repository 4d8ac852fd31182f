//! Explains failing checks, and templates that wait for data.

use nomadd_model::{Allocation, CheckState, TaskEventKind, TaskState};
use nomadd_state::State;

use super::format_command;

/// The checks of an allocation that do not pass, each with the output that its client reported.
pub(super) fn failing_checks(state: &State, allocation: &Allocation) -> Vec<(String, Option<String>)> {
    let mut failing = Vec::new();
    for instance in state.services_by_allocation(allocation.id) {
        for check in instance.checks.iter().filter(|check| check.state != CheckState::Passing) {
            let verdict = match check.output.trim() {
                "" => "has not passed yet".to_owned(),
                output => format!("is {}: {output:?}", check.state),
            };
            let help = format!("see {}", format_command("alloc checks", &allocation.namespace, &allocation.id.short()));
            failing.push((format!(": check {:?} of service {} {verdict}", check.name, instance.name), Some(help)));
        }
    }
    failing
}

/// What a task's templates are waiting for, if its last event reports missing data.
pub(super) fn template_wait(namespace: &str, name: &str, task: &TaskState) -> Option<(String, Option<String>)> {
    let message = task.events.last().filter(|event| event.kind == TaskEventKind::Template)?.display_message();
    let keys = message.strip_prefix("Missing: ")?;
    let help = match keys.contains("var") {
        true => format!("write the missing variable with {}", format_command("var put", namespace, "PATH KEY=VALUE")),
        false => "the task starts as soon as its templates have that data".to_owned(),
    };
    Some((format!(": task {name} waits for the data of a template: {keys}"), Some(help)))
}
