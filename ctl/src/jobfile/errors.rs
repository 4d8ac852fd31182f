//! Adds source locations to the servers' validation errors, which know only the parsed job.
//!
//! The errors are nested lists in Nomad's format. `nomadd_admission` writes the headings and the drivers write the
//! messages.

use nomadd_api::ApiError;
use nomadd_jobspec::{Source, TaskError, locate_task_errors};

use super::JobFile;
use crate::failure::Failure;

impl JobFile {
    /// Formats a failed request for this job, with source locations.
    pub fn submit_failure(&self, action: &str, error: &ApiError) -> Failure {
        let Failure { code, message } = Failure::from_api_error(action, error);
        let locations =
            if let ApiError::Status { body, .. } = error { self.error_locations(body) } else { String::new() };
        Failure { code, message: message + &locations }
    }

    /// Formats the source location of each task error on its own line. The result may be empty.
    pub fn error_locations(&self, errors: &str) -> String {
        let (Some(name), Some(submission)) = (&self.name, &self.submission) else { return String::new() };
        let groups = self.job.task_groups.as_deref().unwrap_or_default();
        let task_errors =
            parse_task_errors(errors, |name| groups.iter().any(|group| group.name.as_deref() == Some(name)));
        let located = locate_task_errors(Source { name, text: &submission.source }, &task_errors);
        located.0.iter().map(|error| format!("\n{error}")).collect()
    }
}

/// Extracts the errors about task drivers and their configuration. Headings are not indented, and that of a group's
/// network looks like that of a group, so `is_group` tells them apart.
fn parse_task_errors<'a>(errors: &'a str, is_group: impl Fn(&str) -> bool) -> Vec<TaskError<'a>> {
    let (mut group, mut task) = ("", "");
    let mut task_errors = Vec::new();
    for message in errors.lines().map(|line| line.trim_start_matches("\t* ")) {
        let heading = message.split_once(" validation failed: ").map_or("", |(heading, _)| heading);
        if let Some(name) = heading.strip_prefix("Task group ") {
            group = if is_group(name) { name } else { group };
        } else if let Some(name) = heading.strip_prefix("Task ") {
            task = name;
        } else if let Some(path) = key_path(message) {
            task_errors.push(TaskError { group, task, path, message });
        }
    }
    task_errors
}

/// Returns the key path, relative to the task, that a driver's error refers to.
fn key_path(text: &str) -> Option<Vec<&str>> {
    if text.starts_with("driver \"") {
        return Some(vec!["driver"]);
    }
    let (key, _) = text.strip_prefix("config key \"")?.split_once('"')?;
    Some(std::iter::once("config").chain(key.split('.')).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn driver_errors_are_found_among_other_errors() {
        let errors = "2 errors occurred:\n\t* Task group a validation failed: 2 errors occurred:\n\
            \t* Task group network validation failed: 1 error occurred:\n\t* a port is wrong\n\n\n\
            \t* Task t validation failed: 2 errors occurred:\n\
            \t* config key \"mount.syze\" of driver \"docker\" is not known; did you mean \"size\"?\n\
            \t* minimum CPU value is 1; got 0\n\n\n\n\n\
            \t* Task group b validation failed: 1 error occurred:\n\t* Task u validation failed: 1 error occurred:\n\
            \t* driver \"dokcer\" is not known; did you mean \"docker\"?\n\n\n\n\n\n";
        let found = parse_task_errors(errors, |name| ["a", "b"].contains(&name));
        let locations: Vec<_> = found.iter().map(|error| (error.group, error.task, error.path.join("."))).collect();
        assert_eq!(locations, [("a", "t", "config.mount.syze".to_owned()), ("b", "u", "driver".to_owned())]);
        assert_eq!(found[1].message, "driver \"dokcer\" is not known; did you mean \"docker\"?");
    }
}
