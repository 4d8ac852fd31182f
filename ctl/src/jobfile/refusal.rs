//! What servers say against the tasks of a job, with its places in the job file: they have only the job.
//!
//! They answer Nomad's nested lists of sentences. The headings are `nomadd_admission`'s, the sentences the drivers' own.

use nomadd_api::ApiError;
use nomadd_jobspec::{Fault, Source, locate};

use super::JobFile;
use crate::failure::Failure;

impl JobFile {
    /// A failed request with this job.
    pub fn refused(&self, doing: &str, error: &ApiError) -> Failure {
        let Failure { code, message } = Failure::request(doing, error);
        let places = if let ApiError::Status { body, .. } = error { self.places(body) } else { String::new() };
        Failure { code, message: message + &places }
    }

    /// The places of what is said against tasks, on lines of their own; empty where there are none.
    pub fn places(&self, said: &str) -> String {
        let (Some(name), Some(submission)) = (&self.name, &self.submission) else { return String::new() };
        let groups = self.job.task_groups.as_deref().unwrap_or_default();
        let faults = faults(said, |name| groups.iter().any(|group| group.name.as_deref() == Some(name)));
        let located = locate(Source { name, text: &submission.source }, &faults);
        located.0.iter().map(|fault| format!("\n{fault}")).collect()
    }
}

/// What a list says against the drivers of tasks and their configurations. Its headings are not indented, and that of a
/// group's network reads like that of a group.
fn faults<'a>(said: &'a str, is_group: impl Fn(&str) -> bool) -> Vec<Fault<'a>> {
    let (mut group, mut task) = ("", "");
    let mut faults = Vec::new();
    for text in said.lines().map(|line| line.trim_start_matches("\t* ")) {
        let heading = text.split_once(" validation failed: ").map_or("", |(heading, _)| heading);
        if let Some(name) = heading.strip_prefix("Task group ") {
            group = if is_group(name) { name } else { group };
        } else if let Some(name) = heading.strip_prefix("Task ") {
            task = name;
        } else if let Some(path) = path(text) {
            faults.push(Fault { group, task, path, text });
        }
    }
    faults
}

/// The names on the way from a task to what a driver's sentence is about.
fn path(text: &str) -> Option<Vec<&str>> {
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
    fn what_is_said_of_drivers_is_found_among_other_errors() {
        let said = "2 errors occurred:\n\t* Task group a validation failed: 2 errors occurred:\n\
            \t* Task group network validation failed: 1 error occurred:\n\t* a port is wrong\n\n\n\
            \t* Task t validation failed: 2 errors occurred:\n\
            \t* config key \"mount.syze\" of driver \"docker\" is not known; did you mean \"size\"?\n\
            \t* minimum CPU value is 1; got 0\n\n\n\n\n\
            \t* Task group b validation failed: 1 error occurred:\n\t* Task u validation failed: 1 error occurred:\n\
            \t* driver \"dokcer\" is not known; did you mean \"docker\"?\n\n\n\n\n\n";
        let found = faults(said, |name| ["a", "b"].contains(&name));
        let places: Vec<_> = found.iter().map(|fault| (fault.group, fault.task, fault.path.join("."))).collect();
        assert_eq!(places, [("a", "t", "config.mount.syze".to_owned()), ("b", "u", "driver".to_owned())]);
        assert_eq!(found[1].text, "driver \"dokcer\" is not known; did you mean \"docker\"?");
    }
}
