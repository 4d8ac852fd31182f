//! The endpoint that starts, updates and cancels a node drain. `leader::drain` migrates the allocations.

use nomadd_model::{
    DesiredTransition, DrainMetadata, DrainSpec, DrainStrategy, Eligibility, Node, NodeDrainUpdateResponse, NodeId,
    NodeUpdateDrainRequest, Time,
};
use nomadd_state::{Command, NodeDrainSet};

use super::{commit_node_change, find_node, new_event};
use crate::allocations;
use crate::caller::Caller;
use crate::error::EndpointResult;
use crate::server::Server;

/// The status of a drain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DrainStatus {
    /// The drain is in progress.
    Draining,
    /// All allocations have left the node.
    Complete,
    /// An operator cancelled the drain.
    Canceled,
}

impl DrainStatus {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Draining => "draining",
            Self::Complete => "complete",
            Self::Canceled => "canceled",
        }
    }
}

/// Starts or updates a node's drain, or cancels it if the request has no `DrainSpec`.
pub async fn drain(
    server: &Server,
    caller: &Caller,
    id: NodeId,
    request: NodeUpdateDrainRequest,
) -> EndpointResult<(u64, NodeDrainUpdateResponse)> {
    // As in Nomad, the node ID comes from the path, and the one in the body is ignored.
    let NodeUpdateDrainRequest { drain_spec, mark_eligible, meta, node_id: _ } = request;
    let state = server.state();
    let node = find_node(&state, id)?;
    let now = server.now();
    let strategy = drain_spec.map(|spec| build_strategy(node.drain_strategy.as_ref(), &spec, now));
    let message = match (&node.drain_strategy, &strategy) {
        (None, Some(_)) => Some("Node drain strategy set"),
        (Some(_), Some(_)) => Some("Node drain strategy updated"),
        (Some(_), None) => Some("Node drain disabled"),
        (None, None) => None,
    };
    // The drainer marks only running allocations, so in a forced drain those that are already stopping get `force_stop`
    // here. It makes the client stop their poststop tasks too.
    let is_forced = strategy.as_ref().is_some_and(|strategy| strategy.deadline.0 < 0);
    let force_stop = allocations::force_stop_flag(&state).filter(|_| is_forced);
    let transition = DesiredTransition { force_stop, ..DesiredTransition::default() };
    let force_stop_command = allocations::transition_stopping_allocations(state.allocations_by_node(id), &transition);
    let status = if strategy.is_some() { DrainStatus::Draining } else { DrainStatus::Canceled };
    let last_drain =
        message.map(|_| drain_metadata(node, strategy.as_ref(), status, now)).map(|metadata| DrainMetadata {
            accessor_id: caller.identity(server),
            meta: if meta.is_empty() { metadata.meta.clone() } else { meta },
            ..metadata
        });
    // A node that becomes eligible again may unblock jobs, in particular system jobs.
    let becomes_eligible =
        mark_eligible && strategy.is_none() && node.scheduling_eligibility == Eligibility::Ineligible;
    let event = message.map(|message| new_event(server, "Drain", message));
    let build_command = |evaluations| {
        Command::NodeDrain(NodeDrainSet {
            id,
            strategy,
            mark_eligible,
            expected_strategy: None,
            last_drain,
            event,
            evaluations,
        })
    };
    let (index, eval_ids) = commit_node_change(server, becomes_eligible.then_some(&**node), build_command).await?;
    if let Some(command) = force_stop_command {
        server.commit(command).await?;
    }
    let eval_create_index = if eval_ids.is_empty() { 0 } else { index };
    Ok((index, NodeDrainUpdateResponse { eval_create_index, eval_ids, node_modify_index: index }))
}

/// Builds the drain strategy. An updated drain keeps its start time, but its deadline counts from now.
fn build_strategy(old: Option<&DrainStrategy>, spec: &DrainSpec, now: Time) -> DrainStrategy {
    let DrainSpec { deadline, ignore_system_jobs } = *spec;
    DrainStrategy {
        deadline,
        ignore_system_jobs,
        started_at: old.map_or(now, |old| old.started_at),
        force_deadline: if deadline.0 > 0 { now.plus(deadline) } else { Time::default() },
    }
}

/// The node's `LastDrain` metadata for a drain with this status. Times are whole seconds, as in Nomad.
pub(crate) fn drain_metadata(
    node: &Node,
    strategy: Option<&DrainStrategy>,
    status: DrainStatus,
    now: Time,
) -> DrainMetadata {
    let truncate = |time: Time| Time(time.0 - time.0.rem_euclid(1_000_000_000));
    let ongoing = node.drain_strategy.as_ref().and(node.last_drain.clone());
    let start_time = node.drain_strategy.as_ref().or(strategy).map_or(now, |strategy| strategy.started_at);
    let last =
        ongoing.unwrap_or_else(|| DrainMetadata { started_at: truncate(start_time), ..DrainMetadata::default() });
    DrainMetadata { updated_at: truncate(now), status: status.as_str().to_owned(), ..last }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nomadd_model::Duration;

    fn time_at(seconds: i64) -> Time {
        Time(seconds * 1_000_000_000 + 5)
    }

    #[test]
    fn a_changed_drain_keeps_its_start_time_and_gets_a_new_deadline() {
        let one_minute = DrainSpec { deadline: Duration::from_secs(60), ignore_system_jobs: false };
        let first = build_strategy(None, &one_minute, time_at(100));
        assert_eq!((first.started_at, first.force_deadline), (time_at(100), time_at(160)));
        let second = build_strategy(Some(&first), &one_minute, time_at(130));
        assert_eq!((second.started_at, second.force_deadline), (time_at(100), time_at(190)));
        for deadline in [Duration(0), Duration(-1)] {
            let spec = DrainSpec { deadline, ignore_system_jobs: true };
            assert_eq!(build_strategy(None, &spec, time_at(1)).force_deadline, Time::default(), "{deadline:?}");
        }
    }

    #[test]
    fn drain_metadata_persists_until_the_next_drain_starts() {
        let strategy = DrainStrategy { started_at: time_at(100), ..DrainStrategy::default() };
        let mut node = Node::default();
        let started = drain_metadata(&node, Some(&strategy), DrainStatus::Draining, time_at(100));
        assert_eq!((started.started_at.0, started.status.as_str()), (100_000_000_000, "draining"));
        node.last_drain = Some(DrainMetadata { meta: [("who".into(), "me".into())].into(), ..started });
        node.drain_strategy = Some(strategy);
        let completed = drain_metadata(&node, None, DrainStatus::Complete, time_at(130));
        assert_eq!((completed.started_at.0, completed.updated_at.0), (100_000_000_000, 130_000_000_000));
        assert_eq!((completed.status.as_str(), completed.meta.len()), ("complete", 1));
        node.drain_strategy = None;
        node.last_drain = Some(completed);
        let second_drain = DrainStrategy { started_at: time_at(200), ..DrainStrategy::default() };
        let next = drain_metadata(&node, Some(&second_drain), DrainStatus::Draining, time_at(200));
        assert_eq!((next.started_at.0, next.meta.len()), (200_000_000_000, 0));
    }
}
