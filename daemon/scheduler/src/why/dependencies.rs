//! Explains the `depends_on` blocks that keep a group from being placed. `DependencyGates` holds the state of each
//! block.

use nomadd_model::{DependencyState, DependencyStatus, Job, TaskGroup};
use nomadd_state::{DependencyGates, State};

use super::{Explanation, format_command};

pub(super) fn explain(
    state: &State,
    job: &Job,
    group: &TaskGroup,
    gates: &DependencyGates,
    explanation: &mut Explanation,
) {
    let applies = |status: &&DependencyStatus| status.group.is_empty() || status.group == group.name;
    for status in gates.statuses.iter().filter(applies).filter(|status| status.state != DependencyState::Met) {
        let DependencyStatus { name, condition, description, is_group, .. } = status;
        let kind = if *is_group { "group" } else { "job" };
        explanation.reasons.push(match status.state {
            DependencyState::Failed => format!("it depends on {kind} {name:?}, which has failed: {description}"),
            _ => format!("it waits for {kind} {name:?} to be {condition}: {description}"),
        });
        let suggestion = match state.job(&job.namespace, name) {
            _ if *is_group && status.state == DependencyState::Failed => {
                let retry = format_command("job eval -force-reschedule", &job.namespace, &job.id);
                format!("retry the failed step with {retry}, or fix the job and run it again")
            }
            _ if *is_group => continue,
            None => format!("run job {name:?} in namespace {:?}, or correct the name in depends_on", job.namespace),
            Some(other) if other.stop => format!("start it with {}", format_command("job start", &job.namespace, name)),
            Some(_) => format!("see {}", format_command("job why", &job.namespace, name)),
        };
        explanation.suggestions.push(suggestion);
    }
}
