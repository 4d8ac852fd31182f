//! The number of scheduler workers on this server and the job types they schedule. Both can be changed at run time.
//!
//! Workers are started on demand and never stopped: one whose *slot* (its number, from 0) is not below the count
//! finishes its evaluation and then idles.

use nomadd_model::SharedStr;
use tokio::sync::watch;

use crate::config::Config;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// The same bound as `server.num_schedulers` has.
const MAX_WORKERS: usize = 1024;
const JOB_SCHEDULERS: [&str; 4] = ["service", "batch", "system", "sysbatch"];
/// Nomad's scheduler for garbage collection. Here that is a background loop on the leader, which always runs.
const CORE_SCHEDULER: &str = "_core";

/// The scheduler workers of one server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkerConfig {
    /// How many evaluations this server processes at a time.
    pub count: usize,
    /// The scheduler types that its workers run.
    pub enabled: Vec<String>,
}

impl WorkerConfig {
    pub(crate) fn new(config: &Config) -> Self {
        let mut enabled = config.enabled_schedulers.clone();
        if enabled.is_empty() {
            enabled.extend(JOB_SCHEDULERS.map(str::to_owned));
        }
        if !enabled.iter().any(|name| name == CORE_SCHEDULER) {
            enabled.push(CORE_SCHEDULER.to_owned());
        }
        Self { count: config.num_schedulers, enabled }
    }

    /// Applies Nomad's rules: the list has `_core` and only known names.
    fn try_new(count: i64, enabled: Vec<String>) -> Option<Self> {
        let count = usize::try_from(count).ok().filter(|count| *count <= MAX_WORKERS)?;
        let is_known = |name: &String| name == CORE_SCHEDULER || JOB_SCHEDULERS.contains(&name.as_str());
        let is_valid = enabled.iter().all(is_known) && enabled.iter().any(|name| name == CORE_SCHEDULER);
        is_valid.then_some(Self { count, enabled })
    }

    /// The filter for the broker; empty if every type is enabled.
    fn scheduler_filter(&self) -> Vec<SharedStr> {
        if JOB_SCHEDULERS.iter().all(|kind| self.enabled.iter().any(|name| name == kind)) {
            return Vec::new();
        }
        self.enabled.iter().map(|name| name.as_str().into()).collect()
    }
}

impl Server {
    /// The current settings of this server's scheduler workers.
    pub fn worker_config(&self) -> WorkerConfig {
        self.worker_config_sender().borrow().clone()
    }

    /// Changes the scheduler workers of this server until it restarts.
    pub fn set_worker_config(&self, count: i64, enabled: Vec<String>) -> EndpointResult<WorkerConfig> {
        // Nomad's clients match this text exactly.
        let config =
            WorkerConfig::try_new(count, enabled).ok_or_else(|| EndpointError::bad_request("Invalid request"))?;
        tracing::info!(count = config.count, enabled = ?config.enabled, "scheduler workers reconfigured");
        self.worker_config_sender().send_replace(config.clone());
        Ok(config)
    }
}

/// Calls `spawn` once for each worker slot, as the configured count grows. Never returns.
pub(crate) async fn spawn_workers(server: &Server, spawn: impl Fn(usize)) {
    let mut config = server.worker_config_sender().subscribe();
    let mut started = 0;
    loop {
        let count = config.borrow_and_update().count;
        (started..count).for_each(&spawn);
        started = started.max(count);
        wait_for_change(&mut config).await;
    }
}

/// Waits until `slot` is in use, and returns the broker filter for its worker.
pub(super) async fn wait_until_active(config: &mut watch::Receiver<WorkerConfig>, slot: usize) -> Vec<SharedStr> {
    loop {
        let filter = Some(config.borrow_and_update())
            .filter(|config| slot < config.count)
            .map(|config| config.scheduler_filter());
        match filter {
            Some(filter) => return filter,
            None => wait_for_change(config).await,
        }
    }
}

/// Waits for the next change of the settings.
pub(super) async fn wait_for_change(config: &mut watch::Receiver<WorkerConfig>) {
    if config.changed().await.is_err() {
        std::future::pending::<()>().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(names: &[&str]) -> Vec<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_negative_count_an_unknown_scheduler_and_a_list_without_core_are_invalid() {
        assert!(WorkerConfig::try_new(0, names(&["_core", "system"])).is_some());
        assert_eq!(WorkerConfig::try_new(-1, names(&["_core"])), None);
        assert_eq!(WorkerConfig::try_new(1, names(&["_core", "frogs"])), None);
        assert_eq!(WorkerConfig::try_new(1, names(&["service"])), None);
    }

    #[test]
    fn the_default_enables_five_schedulers_and_needs_no_filter() {
        let config = WorkerConfig::new(&Config::new("unused".into()));
        assert_eq!(config.enabled, ["service", "batch", "system", "sysbatch", "_core"]);
        assert!(config.scheduler_filter().is_empty());
    }
}
