//! The fleet: all nodes as dense rows sorted by ID, updated incrementally from one snapshot of the cluster state to the
//! next.
//!
//! Each scheduler worker caches one between evaluations, so an evaluation only pays for the nodes that changed. An
//! evaluation borrows the rows, modifies them, and reverts its changes with `revert`. An ask is the resources that one
//! allocation requests.

use std::collections::HashMap;
use std::sync::Arc;

use nomadd_model::{Eligibility, Node, NodeId, NodeStatus, SharedStr};
use nomadd_state::{NodeChange, NodeRecord, NodeTable, State};

use crate::rank::binpack::{Algorithm, ResourceAmount};
use crate::rank::index::ScoredNode;

/// The node data that the placement loop reads.
#[derive(Debug, Clone, Copy)]
pub struct Row {
    /// The node's resources minus its reserved resources.
    pub capacity: ResourceAmount,
    /// The resources in use, including the current evaluation's changes.
    pub used: ResourceAmount,
    /// The number of allocations.
    pub allocations: u32,
    /// The maximum number of allocations; 0 means no limit.
    pub max_allocations: u32,
    /// The index of its [`Class`].
    pub class: u32,
    /// Ready, eligible and not draining.
    pub ready: bool,
    /// Whether the current evaluation has changed `used`.
    pub changed: bool,
}

impl Row {
    /// The dimension that `ask` would exhaust, if any.
    #[inline]
    pub fn exhausted_dimension(&self, ask: ResourceAmount) -> Option<&'static str> {
        match self.used.exceeded_dimension(ask, self.capacity) {
            None if self.max_allocations > 0 && self.allocations >= self.max_allocations => {
                Some("max allocation exceeded")
            }
            other => other,
        }
    }
}

/// A row's class and its ready and changed flags in four bytes. A scan of all nodes reads little else for most rows.
#[derive(Debug, Clone, Copy)]
pub struct RowFlags(u32);

impl RowFlags {
    fn from_row(row: &Row) -> Self {
        Self(row.class << 2 | u32::from(row.changed) << 1 | u32::from(row.ready))
    }
    /// The class of the row.
    #[inline]
    pub fn class(self) -> usize {
        (self.0 >> 2) as usize
    }
    /// Whether the row is ready.
    #[inline]
    pub fn is_ready(self) -> bool {
        self.0 & 1 == 1
    }
    /// Whether the current evaluation has changed the row's usage.
    #[inline]
    pub fn is_changed(self) -> bool {
        self.0 & 2 == 2
    }
}

/// Nodes that differ only in unique attributes.
#[derive(Debug, Clone)]
pub struct Class {
    /// The computed class, as blocked evaluations name it.
    pub computed: SharedStr,
    /// One of its nodes.
    pub sample_node: Arc<Node>,
    /// The index of its `Node::node_class`, by which metrics are grouped.
    pub node_class: u32,
}

/// All nodes of a state.
#[derive(Debug, Default, Clone)]
pub struct Fleet {
    ids: Vec<NodeId>,
    records: Vec<Arc<NodeRecord>>,
    rows: Vec<Row>,
    /// A compact array of the fields that a full scan reads first.
    flags: Vec<RowFlags>,
    classes: Vec<Class>,
    class_ids: HashMap<String, u32>,
    node_classes: Vec<SharedStr>,
    ready_by_class: Vec<u32>,
    undo_log: Vec<(u32, Row)>,
    /// The node table that the rows were built from.
    table: NodeTable,
    score_caches: Vec<ScoreCache>,
    /// Reusable buffers with one element per node.
    pub buffers: Buffers,
}

/// A pool of buffers. Allocating fleet-sized buffers for each group costs more than filling them.
#[derive(Debug, Default, Clone)]
pub struct Buffers {
    u32_buffers: Vec<Vec<u32>>,
    /// Buffers for the entries of the index that ranks nodes by score.
    pub entries: Vec<Vec<ScoredNode>>,
}

/// The number of resource asks whose scores are cached. A cluster tends to run the same few group sizes.
const MAX_SCORE_CACHES: usize = 4;

/// Cached bin-packing scores of one resource ask on each node, reused by later groups of the same size.
#[derive(Debug, Default, Clone)]
pub struct ScoreCache {
    algorithm: Algorithm,
    ask: ResourceAmount,
    /// The score of each row, or NaN if it is not cached.
    pub scores: Vec<f64>,
}

impl Buffers {
    /// Takes a zeroed buffer from the pool.
    pub fn take(&mut self, length: usize) -> Vec<u32> {
        let mut buffer = self.u32_buffers.pop().unwrap_or_default();
        buffer.clear();
        buffer.resize(length, 0);
        buffer
    }
    /// Returns a buffer to the pool.
    pub fn put(&mut self, buffer: Vec<u32>) {
        if buffer.capacity() > 0 && self.u32_buffers.len() < 8 {
            self.u32_buffers.push(buffer);
        }
    }
}

impl Fleet {
    /// Builds the fleet of a state.
    pub fn new(state: &State) -> Self {
        let mut fleet = Self::default();
        fleet.rebuild(state);
        fleet
    }

    /// Updates the fleet to match a state, which may be newer or older.
    pub fn refresh(&mut self, state: &State) {
        self.revert();
        let previous_table = std::mem::take(&mut self.table);
        for change in state.node_changes(&previous_table) {
            let row = match change {
                NodeChange::Modified(record) => self.find(record.node().id).map(|row| (row as usize, record)),
                NodeChange::AddedOrRemoved => None,
            };
            match row {
                Some((position, record)) => self.update(position, record),
                // Adding or removing a node shifts all later rows.
                None => return self.rebuild(state),
            }
        }
        // Rebuild once too many empty classes have accumulated.
        if self.classes.len() > 2 * self.records.len() + 64 {
            return self.rebuild(state);
        }
        self.table = state.node_table();
    }

    /// Takes the cached scores for an ask, or an empty entry. The caller must put it back afterwards.
    pub fn take_score_cache(&mut self, algorithm: Algorithm, ask: ResourceAmount) -> ScoreCache {
        let cached = self
            .score_caches
            .iter()
            .position(|score_cache| score_cache.algorithm == algorithm && score_cache.ask == ask);
        match cached {
            Some(position) => self.score_caches.remove(position),
            None => {
                let mut scores = if self.score_caches.len() < MAX_SCORE_CACHES {
                    Vec::new()
                } else {
                    self.score_caches.remove(0).scores
                };
                scores.clear();
                scores.resize(self.rows.len(), f64::NAN);
                ScoreCache { algorithm, ask, scores }
            }
        }
    }
    /// Caches scores for the next group with the same ask, evicting the least recently used entry.
    pub fn put_score_cache(&mut self, score_cache: ScoreCache) {
        self.score_caches.push(score_cache);
    }

    fn update(&mut self, position: usize, record: &Arc<NodeRecord>) {
        let (Some(old), Some(cached_record)) = (self.rows.get(position).copied(), self.records.get(position)) else {
            return;
        };
        let same_node = Arc::ptr_eq(cached_record.node(), record.node());
        let row = build_row(record, if same_node { old.class } else { self.class_for_node(record.node()) });
        self.count_ready(old, false);
        self.count_ready(row, true);
        if let (Some(cached_record), Some(cached_row)) = (self.records.get_mut(position), self.rows.get_mut(position)) {
            cached_record.clone_from(record);
            *cached_row = row;
        }
        self.update_flags(position);
        for score in self.score_caches.iter_mut().filter_map(|score_cache| score_cache.scores.get_mut(position)) {
            *score = f64::NAN;
        }
    }

    fn rebuild(&mut self, state: &State) {
        *self = Self { buffers: std::mem::take(&mut self.buffers), table: state.node_table(), ..Self::default() };
        for record in state.node_records() {
            let class = self.class_for_node(record.node());
            let row = build_row(record, class);
            self.count_ready(row, true);
            self.ids.push(record.node().id);
            self.records.push(record.clone());
            self.flags.push(RowFlags::from_row(&row));
            self.rows.push(row);
        }
    }

    fn update_flags(&mut self, position: usize) {
        if let (Some(row_flags), Some(row)) = (self.flags.get_mut(position), self.rows.get(position)) {
            *row_flags = RowFlags::from_row(row);
        }
    }

    fn count_ready(&mut self, row: Row, add: bool) {
        if let Some(count) = self.ready_by_class.get_mut(row.class as usize).filter(|_| row.ready) {
            *count = if add { *count + 1 } else { count.saturating_sub(1) };
        }
    }

    /// The class of a node. Unlike the computed class, this also covers driver health and host volumes.
    fn class_for_node(&mut self, node: &Arc<Node>) -> u32 {
        let computed = match node.computed_class.as_str() {
            "" => SharedStr::from(nomadd_state::class::computed_class(node)),
            _ => node.computed_class.clone(),
        };
        let mut key = format!("{computed}\0{}\0{}\0{}\0", node.datacenter, node.node_pool, node.node_class);
        for (name, _) in node.drivers.iter().filter(|(_, info)| info.detected && info.healthy) {
            key.push_str(name);
            key.push('\0');
        }
        for (name, volume) in &node.host_volumes {
            key.push_str(if volume.read_only { "\u{1}r" } else { "\u{1}w" });
            key.push_str(name);
        }
        for network in &node.node_resources.node_networks {
            key.push('\u{2}');
            key.push_str(&network.mode);
            for address in &network.addresses {
                key.push('\u{3}');
                key.push_str(&address.alias);
            }
        }
        for network in &node.node_resources.networks {
            key.push('\u{4}');
            key.push_str(&network.mode);
        }
        if let Some(existing) = self.class_ids.get(&key) {
            return *existing;
        }
        let id = self.classes.len() as u32;
        self.class_ids.insert(key, id);
        let node_class_index =
            self.node_classes.iter().position(|name| *name == node.node_class).unwrap_or_else(|| {
                self.node_classes.push(node.node_class.clone());
                self.node_classes.len() - 1
            });
        self.classes.push(Class { computed, sample_node: node.clone(), node_class: node_class_index as u32 });
        self.ready_by_class.push(0);
        id
    }

    /// How many nodes there are.
    pub fn len(&self) -> usize {
        self.rows.len()
    }
    /// Whether there is no node.
    pub fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }
    /// The classes seen so far.
    pub fn classes(&self) -> &[Class] {
        &self.classes
    }
    /// The node classes by number.
    pub fn node_classes(&self) -> &[SharedStr] {
        &self.node_classes
    }
    /// How many ready nodes each class has.
    pub fn ready_by_class(&self) -> &[u32] {
        &self.ready_by_class
    }
    /// All rows, sorted by node id.
    pub fn rows(&self) -> &[Row] {
        &self.rows
    }
    /// The flags of all rows, in the same order.
    pub fn flags(&self) -> &[RowFlags] {
        &self.flags
    }
    /// One row.
    #[inline]
    pub fn row(&self, row: u32) -> Option<&Row> {
        self.rows.get(row as usize)
    }
    /// The node of a row.
    #[inline]
    pub fn node(&self, row: u32) -> Option<&Arc<Node>> {
        self.records.get(row as usize).map(|record| record.node())
    }
    /// The row of a node.
    pub fn find(&self, id: NodeId) -> Option<u32> {
        self.ids.binary_search(&id).ok().map(|position| position as u32)
    }

    /// Changes a row's usage for the current evaluation only.
    #[inline]
    pub fn add_usage(&mut self, row: u32, amount: ResourceAmount, allocations: i32) {
        if let Some(node_row) = self.rows.get_mut(row as usize) {
            self.undo_log.push((row, *node_row));
            node_row.changed = true;
            node_row.used = node_row.used.plus(amount);
            node_row.allocations = node_row.allocations.saturating_add_signed(allocations);
            self.update_flags(row as usize);
        }
    }

    /// Reverts the current evaluation's changes.
    pub fn revert(&mut self) {
        while let Some((row, old)) = self.undo_log.pop() {
            if let Some(node_row) = self.rows.get_mut(row as usize) {
                *node_row = old;
            }
            self.update_flags(row as usize);
        }
    }
}

/// Whether a node accepts new allocations.
pub fn is_ready(node: &Node) -> bool {
    node.status == NodeStatus::Ready
        && node.scheduling_eligibility == Eligibility::Eligible
        && !node.drain
        && node.drain_strategy.is_none()
}

/// The resources of a node that are available to allocations.
pub fn capacity(node: &Node) -> ResourceAmount {
    let (total, reserved) = (&node.node_resources, &node.reserved_resources);
    let subtract = |total: i64, reserved: u64| total.saturating_sub(i64::try_from(reserved).unwrap_or(i64::MAX)).max(0);
    ResourceAmount {
        cpu: subtract(total.cpu.cpu_shares, reserved.cpu.cpu_shares),
        memory: subtract(total.memory.memory_mb, reserved.memory.memory_mb),
        disk: subtract(total.disk.disk_mb, reserved.disk.disk_mb),
    }
}

fn build_row(record: &NodeRecord, class: u32) -> Row {
    let (node, usage) = (record.node(), record.usage());
    Row {
        capacity: capacity(node),
        used: ResourceAmount { cpu: usage.cpu_shares, memory: usage.memory_mb, disk: usage.disk_mb },
        allocations: usage.allocations,
        max_allocations: u32::try_from(node.node_max_allocs).unwrap_or(0),
        class,
        ready: is_ready(node),
        changed: false,
    }
}
