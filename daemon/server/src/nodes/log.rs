//! The log lines of a node's life cycle. The leader writes one for each change, after the change is committed.

use nomadd_model::{Node, NodeStatus};

/// Logs that a node registered or reported a new status itself. `old` is `None` for a new node.
pub(crate) fn status_reported(node: &Node, old: Option<NodeStatus>, new: NodeStatus) {
    if let Some(message) = message(old, new) {
        tracing::info!(node = %node.id, name = %node.name, datacenter = %node.datacenter, "{message}");
    }
}

/// Logs that a node was purged or garbage collected.
pub(crate) fn removed(node: &Node, reason: &str) {
    tracing::info!(node = %node.id, name = %node.name, reason, "node removed");
}

fn message(old: Option<NodeStatus>, new: NodeStatus) -> Option<&'static str> {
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
    fn joining_leaving_and_rejoining_are_one_line_each() {
        use NodeStatus::{Disconnected, Down, Initializing, Ready};
        let life = [Initializing, Ready, Ready, Down, Initializing, Ready];
        let before = std::iter::once(None).chain(life.map(Some));
        let lines: Vec<_> = before.zip(life).filter_map(|(old, new)| message(old, new)).collect();
        assert_eq!(lines, ["node joined", "node left", "node rejoined"]);
        assert_eq!(message(Some(Disconnected), Ready), Some("node rejoined"));
    }
}
