//! The allocation stop endpoint, and forced stops. Restart, signal and exec are handled by the client.
//!
//! A `CommandSet` is a version of the Raft commands, enabled once all servers support it (`leader::feature_gate`).

use std::sync::Arc;

use nomadd_model::{AllocStopResponse, Allocation, AllocationId, DesiredTransition, Trigger};
use nomadd_state::{AllocationDesiredTransitions, AllocationTransition, Command, CommandSet, State};

use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::evaluation;
use crate::server::Server;

/// The parameters of a request to stop an allocation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StopOptions {
    /// The client skips the shutdown delay.
    pub no_shutdown_delay: bool,
    /// The allocation is marked for rescheduling.
    pub reschedule: bool,
}

/// Stops an allocation; the scheduler places it again.
pub async fn stop(
    server: &Server,
    _caller: &Caller,
    id: AllocationId,
    options: StopOptions,
) -> EndpointResult<(u64, AllocStopResponse)> {
    let state = server.state();
    let allocation = state.allocation(id).ok_or_else(|| EndpointError::not_found("allocation not found"))?;
    // An allocation of a purged job may still be stopping, and its shutdown delay can be skipped.
    let allocation_job = state.job_for_allocation(allocation);
    let job = state.job(&allocation.namespace, &allocation.job_id).or(allocation_job);
    let job = job.ok_or_else(|| EndpointError::not_found("job not found"))?;
    let mut eval = evaluation::new_for_job(job, Trigger::AllocStop, evaluation::new_id(&server.runtime().random));
    if let Some(allocation_job) = allocation_job {
        eval.priority = allocation_job.priority;
    }
    let eval_id = eval.id;
    let transition = DesiredTransition {
        migrate: Some(true),
        no_shutdown_delay: options.no_shutdown_delay.then_some(true),
        force_stop: force_stop_flag(&state).filter(|_| options.no_shutdown_delay && is_stopping(allocation)),
        reschedule: options.reschedule.then_some(true),
        ..DesiredTransition::default()
    };
    let command = AllocationDesiredTransitions {
        transitions: vec![AllocationTransition { id, transition }],
        evaluations: vec![eval],
    };
    let index = server.commit(Command::AllocationDesiredTransition(command)).await?.index;
    Ok((index, AllocStopResponse { eval_id }))
}

/// The value of `force_stop`, which makes the client stop poststop tasks too, after their `kill_timeout`. It stays
/// unset while a server of an earlier release could not apply it.
pub(crate) fn force_stop_flag(state: &State) -> Option<bool> {
    (state.command_set() >= CommandSet::SECOND).then_some(true)
}

/// Whether servers have stopped an allocation, or are about to, and its client has not finished.
fn is_stopping(allocation: &Allocation) -> bool {
    (allocation.desired_status.is_terminal() || allocation.desired_transition.migrate == Some(true))
        && !allocation.client_status.is_terminal()
}

/// Applies `transition` to those of `allocations` that are stopping; `None` if that changes nothing.
pub(crate) fn transition_stopping_allocations<'a>(
    allocations: impl Iterator<Item = &'a Arc<Allocation>>,
    transition: &DesiredTransition,
) -> Option<Command> {
    let transitions: Vec<_> = allocations
        .filter(|allocation| is_stopping(allocation))
        .map(|allocation| AllocationTransition { id: allocation.id, transition: transition.clone() })
        .collect();
    if transitions.is_empty() || *transition == DesiredTransition::default() {
        return None;
    }
    Some(Command::AllocationDesiredTransition(AllocationDesiredTransitions { transitions, evaluations: Vec::new() }))
}
