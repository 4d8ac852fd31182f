//! Ground truth for assertions about a lab (test hosts in Linux namespaces on a private bridge): the machine's
//! processes, and the start records that tasks write to the directory that all hosts share.

use std::collections::BTreeMap;
use std::path::Path;

use crate::process;

/// The sorted IDs and names of a job's allocations whose task runs on any lab host. One that runs twice is listed
/// twice.
pub fn running_allocations(lab_id: &str, job: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    for pid in process::pids_with_environment(lab_id) {
        let env_var = |name| process::env_var(pid, name);
        if env_var("LAB").as_deref() != Some(lab_id) || env_var("NOMAD_JOB_ID").as_deref() != Some(job) {
            continue;
        }
        // Skip the task's own children, and zombies.
        let is_child =
            process::parent(pid).is_some_and(|parent| process::env_var(parent, "LAB").as_deref() == Some(lab_id));
        if !is_child && process::is_running(pid) {
            found.extend(env_var("NOMAD_ALLOC_ID").zip(env_var("NOMAD_ALLOC_NAME")));
        }
    }
    found.sort();
    found
}

/// The starts that tasks recorded: allocation ID, allocation name, host.
#[derive(Clone, Debug, Default)]
pub struct TaskStartLog(Vec<(String, String, String)>);

impl TaskStartLog {
    /// Reads the records.
    pub fn read(shared_dir: &Path) -> Self {
        let text = std::fs::read_to_string(shared_dir.join("starts")).unwrap_or_default();
        let parse_line = |line: &str| {
            let mut fields = line.split(' ').map(str::to_owned);
            Some((fields.next()?, fields.next()?, fields.next()?))
        };
        Self(text.lines().filter_map(parse_line).collect())
    }
    /// The allocations that were started.
    pub fn ids(&self) -> impl Iterator<Item = &str> {
        self.0.iter().map(|(id, ..)| id.as_str()).filter(|id| id.len() == 36)
    }
    /// How often a task of a job was started.
    pub fn count_for(&self, job: &str) -> usize {
        self.hosts_for(job).len()
    }
    /// The hosts on which a job's tasks were started, in chronological order.
    pub fn hosts_for(&self, job: &str) -> Vec<&str> {
        let prefix = format!("{job}.");
        self.0.iter().filter(|(_, name, _)| name.starts_with(&prefix)).map(|(.., host)| host.as_str()).collect()
    }
    /// Panics if an allocation was started more than once.
    #[track_caller]
    pub fn assert_no_duplicates(&self) {
        let mut hosts_by_id: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (id, name, host) in &self.0 {
            hosts_by_id.entry(id).or_default().push(host);
            assert!(
                hosts_by_id[id.as_str()].len() == 1,
                "{name} ({id}) was started more than once: {:?}",
                hosts_by_id[id.as_str()]
            );
        }
    }
}
