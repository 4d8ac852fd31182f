//! Nodes, with their capacity, usage and secret ID.

use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use nomadd_model::{Node, NodeId, SecretId};

use super::id_range;
use crate::state::State;
use crate::usage::{Capacity, NodeUsage};

/// The stored record of a node. Every change creates a new record, so pointer equality shows whether a cached one is
/// current.
#[derive(Clone, Debug, Default)]
pub struct NodeRecord {
    pub(crate) node: Arc<Node>,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) usage: NodeUsage,
    pub(crate) secret: SecretId,
    /// The node's generation: the Raft index of the last change that affects whether an allocation fits.
    pub(crate) generation: u64,
}

/// Compares pointers first, because tables are often diffed against earlier ones.
impl PartialEq for NodeRecord {
    fn eq(&self, other: &Self) -> bool {
        if std::ptr::eq(self, other) {
            return true;
        }
        let Self { node, capacity, usage, secret, generation } = self;
        *generation == other.generation
            && *usage == other.usage
            && *secret == other.secret
            && (Arc::ptr_eq(node, &other.node) || *node == other.node)
            && (Arc::ptr_eq(capacity, &other.capacity) || *capacity == other.capacity)
    }
}

/// A snapshot of the node table, for `State::node_changes`.
#[derive(Clone, Debug, Default)]
pub struct NodeTable(OrdMap<NodeId, Arc<NodeRecord>>);

/// How a node differs from an earlier state.
#[derive(Clone, Copy, Debug)]
pub enum NodeChange<'a> {
    /// It was modified.
    Modified(&'a Arc<NodeRecord>),
    /// It was added or removed.
    AddedOrRemoved,
}

impl NodeRecord {
    /// The node.
    pub fn node(&self) -> &Arc<Node> {
        &self.node
    }
    /// The resources that allocations hold on it.
    pub fn usage(&self) -> &NodeUsage {
        &self.usage
    }
}

impl State {
    /// A node.
    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.nodes.get(&id).map(|record| &record.node)
    }
    /// All nodes by id.
    pub fn nodes(&self) -> impl DoubleEndedIterator<Item = &Arc<Node>> {
        self.nodes.values().map(|record| &record.node)
    }
    /// The nodes as they are now.
    pub fn node_table(&self) -> NodeTable {
        NodeTable(self.nodes.clone())
    }
    /// The changes since an earlier snapshot, by ID. The cost is proportional to the number of changes, not of nodes.
    pub fn node_changes<'a>(&'a self, since: &'a NodeTable) -> impl Iterator<Item = NodeChange<'a>> {
        since.0.diff(&self.nodes).map(|difference| match difference {
            DiffItem::Update { new: (_, record), .. } => NodeChange::Modified(record),
            DiffItem::Add(..) | DiffItem::Remove(..) => NodeChange::AddedOrRemoved,
        })
    }
    /// All node records by ID.
    pub fn node_records(&self) -> impl DoubleEndedIterator<Item = &Arc<NodeRecord>> {
        self.nodes.values()
    }
    /// How many nodes there are.
    pub fn node_count(&self) -> usize {
        self.nodes.len()
    }
    /// The nodes whose ID starts with a hexadecimal prefix, by ID.
    pub fn nodes_by_prefix(&self, prefix: &str) -> impl DoubleEndedIterator<Item = &Arc<Node>> {
        id_range(prefix)
            .into_iter()
            .flat_map(|(low, high)| self.nodes.range(NodeId(low)..=NodeId(high)))
            .map(|(_, record)| &record.node)
    }
    /// The resources that allocations hold on a node.
    pub fn node_usage(&self, id: NodeId) -> Option<&NodeUsage> {
        self.nodes.get(&id).map(|record| &record.usage)
    }
    /// The resources of a node that are available to allocations.
    pub fn node_capacity(&self, id: NodeId) -> Option<&Arc<Capacity>> {
        self.nodes.get(&id).map(|record| &record.capacity)
    }
    /// A node's generation: the Raft index of the last change that affects whether an allocation fits on it.
    pub fn node_generation(&self, id: NodeId) -> Option<u64> {
        self.nodes.get(&id).map(|record| record.generation)
    }
    /// The sequence number of a node's newest batch of allocation updates, or 0 before the first numbered one.
    pub fn last_update_sequence(&self, id: NodeId) -> u64 {
        self.allocation_update_sequences.get(&id).copied().unwrap_or(0)
    }
    /// A node's secret ID.
    pub fn node_secret(&self, id: NodeId) -> Option<SecretId> {
        self.nodes.get(&id).map(|record| record.secret)
    }
}
