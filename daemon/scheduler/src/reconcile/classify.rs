//! Classifies a group's allocations by their own status and that of their nodes.

use std::sync::Arc;

use nomadd_model::{
    Allocation, AllocationStop, ClientStatus, DesiredStatus, DisconnectRules, Duration, Job, Node, NodeStatus, Time,
};
use nomadd_state::outcome::last_recorded_status;
pub use nomadd_state::outcome::{has_completed, has_successor, is_terminal, was_killed_by_client};

use crate::reconcile::{AllocationSet, ReconcileContext, reason, reschedule};

/// The allocations of a group, by class.
#[derive(Debug, Default)]
pub struct AllocationsByClass {
    /// Allocations on healthy nodes, including terminal ones.
    pub untainted: AllocationSet,
    /// Allocations that are marked for migration.
    pub migrate: AllocationSet,
    /// Allocations whose node is down or removed.
    pub lost: AllocationSet,
    /// Allocations whose node is disconnected and may reconnect.
    pub disconnecting: AllocationSet,
    /// Allocations whose node has reconnected.
    pub reconnecting: AllocationSet,
}

/// Whether the last client status that servers recorded for an allocation is `unknown`.
pub fn needs_reconnect(allocation: &Allocation) -> bool {
    last_recorded_status(allocation).is_some_and(|state| state.value == ClientStatus::Unknown.as_str())
}

/// Whether an allocation stopped without a replacement: it was lost or migrated while no node had capacity, it was
/// preempted, or its client stopped it although it should run. The next allocation with its name succeeds it and
/// inherits its ephemeral disk.
pub fn awaits_successor(job: &Job, allocation: &Allocation) -> bool {
    let has_work_left = !(job.kind.is_batch() && has_completed(allocation));
    let is_unreplaced = match allocation.desired_status {
        DesiredStatus::Run => allocation.client_status == ClientStatus::Complete && has_work_left,
        DesiredStatus::Evict => has_work_left,
        DesiredStatus::Stop => {
            allocation.client_status == ClientStatus::Lost || allocation.desired_transition.migrate == Some(true)
        }
    };
    is_unreplaced && allocation.next_allocation.is_none() && allocation.job_create_index == job.create_index
}

/// Whether an allocation has been unknown for `lost_after`. The status is recorded slightly after its follow-up
/// evaluation is planned, so that evaluation always treats it as expired.
pub fn is_expired(cx: &ReconcileContext<'_>, allocation: &Allocation, lost_after: Duration) -> bool {
    let expires_at = unknown_since(allocation).plus(lost_after);
    allocation.client_status == ClientStatus::Unknown
        && (cx.is_followup_for(allocation) || expires_at <= cx.now.plus(reschedule::IMMEDIATE_RESCHEDULE_WINDOW))
}

/// When an allocation became unknown.
fn unknown_since(allocation: &Allocation) -> Time {
    match last_recorded_status(allocation) {
        Some(state) if state.value == ClientStatus::Unknown.as_str() => state.time,
        _ => Time(allocation.modify_time),
    }
}

/// Whether the client reported an allocation healthy. This remains true if it fails later.
pub fn is_healthy(allocation: &Allocation) -> bool {
    allocation.deployment_status.as_ref().is_some_and(|status| status.healthy == Some(true))
}

/// Whether an allocation is running and healthy, or may still be because its status is unknown.
pub fn is_healthy_or_unknown(allocation: &Allocation) -> bool {
    match allocation.client_status {
        ClientStatus::Running => is_healthy(allocation),
        status => status == ClientStatus::Unknown,
    }
}

/// Whether an unknown allocation has a replacement, so that the two must count as one.
pub fn is_unknown_with_replacement(allocation: &Allocation) -> bool {
    allocation.client_status == ClientStatus::Unknown && !allocation.next_allocation.is_none()
}

/// Whether an allocation was serving, is now unreachable but may return, and has no replacement.
pub fn is_unreachable(cx: &ReconcileContext<'_>, allocation: &Allocation) -> bool {
    if !is_healthy_or_unknown(allocation) || is_unknown_with_replacement(allocation) {
        return false;
    }
    // Its node may have disconnected just now, before any plan marked the allocation unknown.
    allocation.client_status == ClientStatus::Unknown
        || (cx.node_by_id)(allocation.node_id).is_none_or(|node| node.status != NodeStatus::Ready)
}

/// Whether an update must wait for an allocation that was serving, because its host is shutting down, it is
/// unreachable, or it is restarting after either. Without `lost_after` it could be unreachable forever, so the update
/// does not wait.
pub fn counts_against_max_parallel(cx: &ReconcileContext<'_>, allocation: &Allocation) -> bool {
    let node = (cx.node_by_id)(allocation.node_id);
    let host_shutting_down = node.is_some_and(|node| node.status == NodeStatus::Initializing);
    // An allocation of an older version is itself updated, before any that is serving.
    let is_restarting = allocation.client_status == ClientStatus::Pending
        && (host_shutting_down || needs_reconnect(allocation))
        && is_healthy(allocation)
        && cx.runs_current_version(allocation);
    (is_restarting || is_unreachable(cx, allocation))
        && (host_shutting_down || cx.disconnect_rules(allocation).lost_after.is_some())
}

/// Sets a terminal client status on stopped allocations whose node went away before reporting one. Otherwise a
/// successor that waits for their ephemeral disk would wait forever.
pub fn mark_stopped_as_lost(cx: &ReconcileContext<'_>, allocations: &mut [Arc<Allocation>]) -> Vec<AllocationStop> {
    let is_gone = |candidate: &Allocation| {
        let node = (cx.node_by_id)(candidate.node_id);
        is_node_gone(node.as_deref(), cx.disconnect_rules(candidate))
    };
    let mut stops = Vec::new();
    for allocation in allocations {
        let stopping = allocation.desired_status.is_terminal() && !allocation.client_status.is_terminal();
        if stopping && is_gone(allocation) {
            Arc::make_mut(allocation).client_status = ClientStatus::Lost;
            stops.push(AllocationStop {
                id: allocation.id,
                desired_status: DesiredStatus::Run,
                desired_description: reason::LOST.into(),
                client_status: Some(ClientStatus::Lost),
                ..AllocationStop::default()
            });
        }
    }
    stops
}

/// Whether an allocation with these rules must be treated as lost: its node is down or removed, or is `disconnected`
/// only because other allocations on it set `lost_after`.
pub fn is_node_gone(node: Option<&Node>, rules: DisconnectRules) -> bool {
    node.is_none_or(|node| match node.status {
        NodeStatus::Down => true,
        NodeStatus::Disconnected => rules.lost_after.is_none(),
        NodeStatus::Ready | NodeStatus::Initializing => false,
    })
}

impl AllocationsByClass {
    /// Classifies the allocations of a group.
    pub fn new(cx: &ReconcileContext<'_>, allocations: impl Iterator<Item = Arc<Allocation>>) -> Self {
        let mut classes = Self::default();
        for allocation in allocations {
            let set = classes.set_for(cx, &allocation);
            set.insert(allocation.id, allocation);
        }
        classes
    }

    fn set_for(&mut self, cx: &ReconcileContext<'_>, allocation: &Allocation) -> &mut AllocationSet {
        let rules = cx.disconnect_rules(allocation);
        let supports_disconnect = rules.lost_after.is_some();
        let status = allocation.client_status;
        // An allocation that reconnected and was stopped stays stopped. Another disconnect must not revive it.
        let is_stopped = allocation.desired_status.is_terminal() && status != ClientStatus::Unknown;
        let may_reconnect = match status {
            ClientStatus::Unknown | ClientStatus::Running => true,
            // Without a replacement this is an ordinary failure: the reschedule policy applies, and the successor
            // inherits its disk.
            ClientStatus::Failed => allocation.next_allocation.is_some(),
            _ => false,
        };
        let reconnect = supports_disconnect && !is_stopped && may_reconnect && needs_reconnect(allocation);
        if reconnect && status == ClientStatus::Failed {
            return &mut self.reconnecting;
        }
        if is_terminal(allocation) && !reconnect {
            return &mut self.untainted;
        }
        let expired = rules.lost_after.is_some_and(|lost_after| is_expired(cx, allocation, lost_after));
        let node = (cx.node_by_id)(allocation.node_id);
        let node_status = node.as_ref().map(|node| node.status);
        if expired {
            return &mut self.lost;
        }
        // If no replacement may run alongside it, a pending allocation that inherits a disk must be assumed to start
        // while disconnected.
        let may_start = !rules.replace && allocation.previous_allocation.is_some();
        // An allocation that a host shutdown stopped, or that is waiting to restart, resumes on its node like a running
        // one.
        let resumes = status == ClientStatus::Pending && (allocation.has_run() || may_start);
        let status = if resumes { ClientStatus::Running } else { status };
        if node_status == Some(NodeStatus::Disconnected) {
            return match status {
                ClientStatus::Unknown => &mut self.untainted,
                ClientStatus::Pending => &mut self.lost,
                // The node may be `disconnected` only because of other allocations.
                _ if !supports_disconnect && rules.replace => &mut self.lost,
                _ => &mut self.disconnecting,
            };
        }
        // Until its client reports after the reconnect, a successor would consider its disk unreachable.
        let awaits_client_update = status == ClientStatus::Unknown
            && matches!(node_status, Some(NodeStatus::Ready | NodeStatus::Initializing));
        let should_migrate =
            allocation.desired_transition.migrate == Some(true) && !allocation.desired_status.is_terminal();
        if should_migrate && !awaits_client_update {
            return &mut self.migrate;
        }
        match node_status {
            Some(NodeStatus::Ready | NodeStatus::Initializing | NodeStatus::Disconnected) => {
                if reconnect && node_status == Some(NodeStatus::Ready) && status == ClientStatus::Running {
                    &mut self.reconnecting
                } else {
                    // An unknown allocation waits for its client's first update after the reconnect.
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
