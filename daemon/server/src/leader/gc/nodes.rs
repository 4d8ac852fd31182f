//! Garbage collection of nodes that have been down for long enough and have no live allocations.

use nomadd_model::NodeStatus;
use nomadd_state::{Command, NodeDeregister, State};

use super::{Cutoffs, MAX_DELETES_PER_COMMAND};

pub(super) fn find(state: &State, cutoffs: &Cutoffs) -> Vec<Command> {
    // A node's status timestamp is in seconds.
    let cutoff = cutoffs.nodes.0 / 1_000_000_000;
    let collectable = state.nodes().filter(|node| {
        node.status == NodeStatus::Down
            && node.status_updated_at <= cutoff
            && state
                .allocations_by_node(node.id)
                .all(|allocation| allocation.client_status.is_terminal() || allocation.desired_status.is_terminal())
    });
    let ids: Vec<_> = collectable.map(|node| node.id).collect();
    ids.chunks(MAX_DELETES_PER_COMMAND)
        .map(|chunk| Command::NodeDeregister(NodeDeregister { ids: chunk.to_vec(), ..NodeDeregister::default() }))
        .collect()
}
