//! Garbage collection of terminal objects, with one file per kind of object.
//!
//! It runs periodically, and on demand for `system gc`, which ignores the age thresholds.

mod deployments;
mod evaluations;
mod jobs;
mod nodes;

use nomadd_model::{Duration, Time};
use nomadd_state::{Command, State};

use crate::acl;
use crate::config::GcConfig;
use crate::error::EndpointResult;
use crate::server::Server;

/// The maximum number of objects deleted in one Raft log entry.
const MAX_DELETES_PER_COMMAND: usize = 2048;

/// For each kind of object, the time before which it must have last changed to be collected.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Cutoffs {
    pub(crate) now: Time,
    pub(crate) evaluations: Time,
    pub(crate) batch_evaluations: Time,
    pub(crate) jobs: Time,
    pub(crate) deployments: Time,
    pub(crate) nodes: Time,
}

/// The age that objects must have to be collected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AgePolicy {
    /// The configured thresholds.
    Configured,
    /// Any age.
    Any,
}

impl Cutoffs {
    fn new(config: &GcConfig, age_policy: AgePolicy, now: Time) -> Self {
        let cutoff = |age: Duration| match age_policy {
            AgePolicy::Configured => Time(now.0.saturating_sub(age.0)),
            // This includes objects whose timestamps come from a clock that was ahead.
            AgePolicy::Any => Time(i64::MAX),
        };
        Self {
            now,
            evaluations: cutoff(config.evaluation_age),
            batch_evaluations: cutoff(config.batch_evaluation_age),
            jobs: cutoff(config.job_age),
            deployments: cutoff(config.deployment_age),
            nodes: cutoff(config.node_age),
        }
    }
}

/// Collects garbage periodically. Never returns.
pub(super) async fn run_periodically(server: Server) {
    let config = server.config().gc;
    let (mut until_job_gc, mut until_other_gc) = (config.job_interval, config.interval);
    loop {
        let wait = until_job_gc.min(until_other_gc).max(Duration::from_millis(100));
        tokio::time::sleep(wait.to_std()).await;
        until_job_gc = Duration(until_job_gc.0 - wait.0);
        until_other_gc = Duration(until_other_gc.0 - wait.0);
        let (collect_jobs, collect_others) = (until_job_gc.0 <= 0, until_other_gc.0 <= 0);
        if collect_jobs {
            until_job_gc = config.job_interval;
        }
        if collect_others {
            until_other_gc = config.interval;
        }
        if let Err(error) = collect_selected(&server, AgePolicy::Configured, collect_jobs, collect_others).await {
            tracing::warn!(%error, "garbage collection failed; retrying at the next interval");
        }
    }
}

/// Collects everything once.
pub(crate) async fn collect_all_garbage(server: &Server, age_policy: AgePolicy) -> EndpointResult<()> {
    collect_selected(server, age_policy, true, true).await
}

async fn collect_selected(
    server: &Server,
    age_policy: AgePolicy,
    collect_jobs: bool,
    collect_others: bool,
) -> EndpointResult<()> {
    let cutoffs = Cutoffs::new(&server.config().gc, age_policy, server.runtime().clock.now());
    type Find = fn(&State, &Cutoffs) -> Vec<Command>;
    type Recheck = fn(&State, Command) -> Command;
    let no_recheck: Recheck = |_, command| command;
    // Jobs come first, because their evaluations are deleted with them. Nodes come last, because they must be empty.
    let steps: [(bool, Find, Recheck); 4] = [
        (collect_jobs, jobs::find, jobs::retain_objects_of_deleted_jobs),
        (collect_others, evaluations::find, no_recheck),
        (collect_others, deployments::find, no_recheck),
        (collect_others, nodes::find, no_recheck),
    ];
    for (_, find, recheck) in steps.into_iter().filter(|(is_selected, ..)| *is_selected) {
        let state = server.state();
        let commands = server.runtime().blocking_pool.run(move || find(&state, &cutoffs)).await;
        for command in commands.map_err(|error| crate::error::EndpointError::server_error(error.to_string()))? {
            let state_before = server.state();
            let command = recheck(&state_before, command);
            let nodes: Vec<_> = match &command {
                Command::NodeDeregister(removal) => {
                    removal.ids.iter().filter_map(|id| state_before.node(*id).cloned()).collect()
                }
                _ => Vec::new(),
            };
            drop(state_before);
            server.commit(command).await?;
            for node in nodes.iter().filter(|node| server.state().node(node.id).is_none()) {
                crate::nodes::log::log_removal(node, "garbage collected");
            }
        }
    }
    if collect_others {
        let age = if age_policy == AgePolicy::Any { 0 } else { server.config().acl.token_gc_age.0 };
        let (cutoff, is_authoritative) =
            (Time(cutoffs.now.0.saturating_sub(age)), acl::remote_authoritative_region(server).is_none());
        for command in acl::expiry::expired_token_deletions(&server.state(), cutoff, cutoffs.now, is_authoritative) {
            server.commit(command).await?;
        }
    }
    Ok(())
}
