//! The log lines of a node's life cycle. The leader writes one for each change, after the change is committed.

use nomadd_model::{Node, NodeStatus};

/// Logs that a node registered or reported a new status itself. `old` is `None` for a new node.
pub(crate) fn log_status_change(node: &Node, old: Option<NodeStatus>, new: NodeStatus) {
    if let Some(message) = transition_message(old, new) {
        tracing::info!(node = %node.id, name = %node.name, datacenter = %node.datacenter, "{message}");
    }
}

/// Logs that a node was purged or garbage collected.
pub(crate) fn log_removal(node: &Node, reason: &str) {
    tracing::info!(node = %node.id, name = %node.name, reason, "node removed");
}

fn transition_message(old: Option<NodeStatus>, new: NodeStatus) -> Option<&'static str> {
    match (old, new) {
        (None, _) => Some("node joined"),
        (Some(old), new) if old == new => None,
        (_, NodeStatus::Down) => Some("node left"),
        (Some(NodeStatus::Down | NodeStatus::Disconnected), _) => Some("node rejoined"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn join_leave_and_rejoin_are_each_logged_once() {
        use NodeStatus::{Disconnected, Down, Initializing, Ready};
        let statuses = [Initializing, Ready, Ready, Down, Initializing, Ready];
        let previous_statuses = std::iter::once(None).chain(statuses.map(Some));
        let lines: Vec<_> =
            previous_statuses.zip(statuses).filter_map(|(old, new)| transition_message(old, new)).collect();
        assert_eq!(lines, ["node joined", "node left", "node rejoined"]);
        assert_eq!(transition_message(Some(Disconnected), Ready), Some("node rejoined"));
    }
}
