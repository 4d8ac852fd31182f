//! Commits node events in batches, because thousands of nodes report at once after a power cut or an upgrade.

use nomadd_model::NodeEvent;
use nomadd_state::{Command, NodeEventEntry, NodeEvents, Response};

use crate::batch::BatchWriter;

/// Writes node events. The `Metadata` of a batch is its number of items.
pub(crate) struct NodeEventWriter;

impl BatchWriter for NodeEventWriter {
    /// The events of one node.
    type Item = Vec<NodeEventEntry>;
    /// The index at which they were committed.
    type Output = u64;
    type Metadata = usize;
    const MAX_IN_FLIGHT: usize = 4;
    /// The size at which a batch is closed, in bytes. Even with one more request of the maximum size, a batch stays far
    /// below the size limit of a Raft log entry.
    const MAX_WEIGHT: usize = 1 << 20;

    fn weight(item: &Self::Item) -> usize {
        item.iter().map(|entry| approximate_size(&entry.event)).sum()
    }

    fn command(&mut self, items: Vec<Self::Item>) -> (Command, usize) {
        let count = items.len();
        (Command::NodeEvents(NodeEvents { events: items.into_iter().flatten().collect() }), count)
    }

    fn outputs(&mut self, index: u64, _: Response, count: usize) -> Vec<u64> {
        vec![index; count]
    }
}

/// The approximate size of an event in the Raft log, in bytes.
fn approximate_size(event: &NodeEvent) -> usize {
    let details: usize = event.details.iter().map(|(key, value)| key.len() + value.len()).sum();
    64 + event.message.len() + event.subsystem.len() + details
}
