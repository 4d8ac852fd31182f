//! Sorting the allocations of a group by what has become of them and of their nodes.

use std::sync::Arc;

use nomadd_model::{
    Allocation, AllocationStop, ClientStatus, DesiredStatus, DisconnectRules, Duration, Job, Node, NodeStatus, Time,
};
use nomadd_state::outcome::last_noted;
pub use nomadd_state::outcome::{is_done, is_succeeded, is_terminal, was_cut_off};

use crate::reconcile::{Set, Situation, reason, reschedule};

/// The allocations of a group, sorted.
#[derive(Debug, Default)]
pub struct Classes {
    /// Nothing has happened to them (terminal ones are here too).
    pub untainted: Set,
    /// They shall move.
    pub migrate: Set,
    /// Their node is down or gone.
    pub lost: Set,
    /// Their node is out of contact and they may come back.
    pub disconnecting: Set,
    /// They have come back.
    pub reconnecting: Set,
}

/// Whether the last that servers noted of an allocation's status is that it is unknown.
pub fn needs_reconnect(allocation: &Allocation) -> bool {
    last_noted(allocation).is_some_and(|state| state.value == ClientStatus::Unknown.as_str())
}

/// Whether an allocation was lost or had to move while there was no place for another, had to make room for a more
/// important one, or its client has ended it though it is wanted: the next of its name takes its place, and its files.
pub fn is_left_behind(job: &Job, allocation: &Allocation) -> bool {
    let has_work = !(job.kind.is_batch() && is_done(allocation));
    let is_left = match allocation.desired_status {
        DesiredStatus::Run => allocation.client_status == ClientStatus::Complete && has_work,
        DesiredStatus::Evict => has_work,
        DesiredStatus::Stop => {
            allocation.client_status == ClientStatus::Lost || allocation.desired_transition.migrate == Some(true)
        }
    };
    is_left && allocation.next_allocation.is_none() && allocation.job_create_index == job.create_index
}

/// Whether an allocation has been unknown for as long as it may. It is noted as unknown when the plan is written, a moment
/// after its follow-up was planned: for that one its time is over.
pub fn is_expired(situation: &Situation<'_>, allocation: &Allocation, lost_after: Duration) -> bool {
    let until = unknown_since(allocation).plus(lost_after);
    allocation.client_status == ClientStatus::Unknown
        && (situation.follows_up(allocation) || until <= situation.now.plus(reschedule::WINDOW))
}

/// When an allocation became unknown.
fn unknown_since(allocation: &Allocation) -> Time {
    match last_noted(allocation) {
        Some(state) if state.value == ClientStatus::Unknown.as_str() => state.time,
        _ => Time(allocation.modify_time),
    }
}

/// Whether the client has called an allocation healthy; that stays so when it fails later.
pub fn is_healthy(allocation: &Allocation) -> bool {
    allocation.deployment_status.as_ref().is_some_and(|status| status.healthy == Some(true))
}

/// Whether an allocation does its work, as far as anybody knows.
pub fn serves(allocation: &Allocation) -> bool {
    match allocation.client_status {
        ClientStatus::Running => is_healthy(allocation),
        status => status == ClientStatus::Unknown,
    }
}

/// An unknown allocation whose replacement runs does not count twice.
pub fn is_replaced(allocation: &Allocation) -> bool {
    allocation.client_status == ClientStatus::Unknown && !allocation.next_allocation.is_none()
}

/// Whether nobody hears of an allocation that has served and may do so again, and no other has taken its place.
pub fn is_out_of_reach(situation: &Situation<'_>, allocation: &Allocation) -> bool {
    if !serves(allocation) || is_replaced(allocation) {
        return false;
    }
    // Its node may have gone a moment ago, before any plan has noted it as unknown.
    allocation.client_status == ClientStatus::Unknown
        || (situation.node)(allocation.node_id).is_none_or(|node| node.status != NodeStatus::Ready)
}

/// Whether an update waits for an allocation that has served: its host shuts down, nobody hears of it, or it begins
/// anew after that. Without `lost_after` it may be out of contact for ever: that is not waited for.
pub fn is_waited_for(situation: &Situation<'_>, allocation: &Allocation) -> bool {
    let node = (situation.node)(allocation.node_id);
    let host_stops = node.is_some_and(|node| node.status == NodeStatus::Initializing);
    // One of an older version is updated itself, before any that serves.
    let begins_anew = allocation.client_status == ClientStatus::Pending
        && (host_stops || needs_reconnect(allocation))
        && is_healthy(allocation)
        && situation.is_current(allocation);
    (begins_anew || is_out_of_reach(situation, allocation))
        && (host_stops || situation.disconnect_rules(allocation).lost_after.is_some())
}

/// Says in their clients' place that allocations have ended which were told to stop and whose node went before it could say so. Nobody
/// else would, and a successor that waits for their files would wait for ever.
pub fn bury(situation: &Situation<'_>, allocations: &mut [Arc<Allocation>]) -> Vec<AllocationStop> {
    let is_gone = |found: &Allocation| {
        let node = (situation.node)(found.node_id);
        is_beyond_reach(node.as_deref(), situation.disconnect_rules(found))
    };
    let mut buried = Vec::new();
    for allocation in allocations {
        let stopping = allocation.desired_status.is_terminal() && !allocation.client_status.is_terminal();
        if stopping && is_gone(allocation) {
            Arc::make_mut(allocation).client_status = ClientStatus::Lost;
            buried.push(AllocationStop {
                id: allocation.id,
                desired_status: DesiredStatus::Run,
                desired_description: reason::LOST.into(),
                client_status: Some(ClientStatus::Lost),
                ..AllocationStop::default()
            });
        }
    }
    buried
}

/// Whether the node of an allocation with these rules is gone, or is out of contact and waited for because of others
/// only.
pub fn is_beyond_reach(node: Option<&Node>, rules: DisconnectRules) -> bool {
    node.is_none_or(|node| match node.status {
        NodeStatus::Down => true,
        NodeStatus::Disconnected => rules.lost_after.is_none(),
        NodeStatus::Ready | NodeStatus::Initializing => false,
    })
}

impl Classes {
    /// Sorts the allocations of a group.
    pub fn new(situation: &Situation<'_>, allocations: impl Iterator<Item = Arc<Allocation>>) -> Self {
        let mut classes = Self::default();
        for allocation in allocations {
            let set = classes.set_for(situation, &allocation);
            set.insert(allocation.id, allocation);
        }
        classes
    }

    fn set_for(&mut self, situation: &Situation<'_>, allocation: &Allocation) -> &mut Set {
        let rules = situation.disconnect_rules(allocation);
        let supports = rules.lost_after.is_some();
        let status = allocation.client_status;
        // One that came back and was stopped is decided: another loss of contact must not revive it.
        let is_decided = allocation.desired_status.is_terminal() && status != ClientStatus::Unknown;
        let may_reconnect = match status {
            ClientStatus::Unknown | ClientStatus::Running => true,
            // Where no other took its place it has failed like any: its policy decides, and the next one gets its files.
            ClientStatus::Failed => allocation.next_allocation.is_some(),
            _ => false,
        };
        let reconnect = supports && !is_decided && may_reconnect && needs_reconnect(allocation);
        if reconnect && status == ClientStatus::Failed {
            return &mut self.reconnecting;
        }
        if is_terminal(allocation) && !reconnect {
            return &mut self.untainted;
        }
        let expired = rules.lost_after.is_some_and(|span| is_expired(situation, allocation, span));
        let node = (situation.node)(allocation.node_id);
        let node_status = node.as_ref().map(|node| node.status);
        if expired {
            return &mut self.lost;
        }
        // Where no other may run beside it, one that has yet to begin with another's files may do so unseen.
        let may_begin = !rules.replace && allocation.previous_allocation.is_some();
        // What ended in order with its host, or waits to be restarted, goes on there like what runs.
        let goes_on = status == ClientStatus::Pending && (allocation.has_run() || may_begin);
        let status = if goes_on { ClientStatus::Running } else { status };
        if node_status == Some(NodeStatus::Disconnected) {
            return match status {
                ClientStatus::Unknown => &mut self.untainted,
                ClientStatus::Pending => &mut self.lost,
                // The node may be waited for because of others only.
                _ if !supports && rules.replace => &mut self.lost,
                _ => &mut self.disconnecting,
            };
        }
        // Before its client has spoken after a loss of contact, the next one would take its files for out of reach.
        let is_unheard = status == ClientStatus::Unknown
            && matches!(node_status, Some(NodeStatus::Ready | NodeStatus::Initializing));
        let moves = allocation.desired_transition.migrate == Some(true) && !allocation.desired_status.is_terminal();
        if moves && !is_unheard {
            return &mut self.migrate;
        }
        match node_status {
            Some(NodeStatus::Ready | NodeStatus::Initializing | NodeStatus::Disconnected) => {
                if reconnect && node_status == Some(NodeStatus::Ready) && status == ClientStatus::Running {
                    &mut self.reconnecting
                } else {
                    // An unknown one waits for its client's first word after the reconnect.
                    &mut self.untainted
                }
            }
            None => &mut self.lost,
            Some(NodeStatus::Down) => match (rules.replace, status) {
                (false, ClientStatus::Unknown) => &mut self.untainted,
                (false, ClientStatus::Running) => &mut self.disconnecting,
                _ => &mut self.lost,
            },
        }
    }
}
