//! Formats the state of a job's dependencies: its `depends_on` blocks, which make the job or a group wait for another
//! job or group.

use nomadd_model::{DependencyState, DependencyStatus};

use crate::table::Table;
use crate::text::printable;

fn format_target(dependency: &DependencyStatus) -> String {
    format!("{} {:?}", if dependency.is_group { "group" } else { "job" }, &*dependency.name)
}

/// One row per `depends_on` block.
pub fn table(dependencies: &[DependencyStatus]) -> String {
    let mut table = Table::new(&["Task Group", "Depends On", "Condition", "State", "Description"]);
    for dependency in dependencies {
        let group = if dependency.group.is_empty() { "<all>" } else { &*dependency.group };
        let (condition, state) = (dependency.condition.as_str(), dependency.state.as_str());
        table.add_row([group, &format_target(dependency), condition, state, &dependency.description]);
    }
    table.render()
}

/// Returns one message for each dependency that is not met.
pub fn unmet_messages(dependencies: &[DependencyStatus]) -> Vec<String> {
    let message = |dependency: &DependencyStatus| {
        let dependent = match &*dependency.group {
            "" => "The job".to_owned(),
            group => format!("Task Group {group:?}"),
        };
        let verb = match dependency.state {
            DependencyState::Met => return None,
            DependencyState::Waiting => "waits for",
            DependencyState::Failed => "will not run: it needs",
        };
        let (condition, description) = (dependency.condition.as_str(), printable(&dependency.description));
        Some(format!("{dependent} {verb} {} to be {condition}: {description}", format_target(dependency)))
    };
    dependencies.iter().filter_map(message).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unmet_messages_name_the_dependent_and_the_dependency() {
        let dependencies: Vec<DependencyStatus> = serde_json::from_value(serde_json::json!([
            {"Name": "db", "Condition": "healthy", "State": "waiting", "Description": "0 of 1 are healthy"},
            {"Group": "b", "Name": "a", "IsGroup": true, "Condition": "complete", "State": "met"},
            {"Group": "c", "Name": "b", "IsGroup": true, "Condition": "complete", "State": "failed", "Description": "it failed"},
        ]))
        .unwrap();
        let expected = [
            "The job waits for job \"db\" to be healthy: 0 of 1 are healthy",
            "Task Group \"c\" will not run: it needs group \"b\" to be complete: it failed",
        ];
        assert_eq!(unmet_messages(&dependencies), expected);
        assert!(table(&dependencies).contains("<all>       job \"db\"    healthy    waiting  0 of 1 are healthy"));
    }
}
