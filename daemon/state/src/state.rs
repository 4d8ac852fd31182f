//! The whole replicated state. A clone is cheap and immutable, and serves as a reader's snapshot.
//!
//! Tables are persistent maps of shared values, described in `table/`. Only `apply/` and `snapshot/` write to them.
//!
//! A command set is the set of Raft commands that one release can apply; see `command/set.rs`. `rehearsal_note` is a
//! string that only tests of rolling upgrades write.

use imbl::{OrdMap, OrdSet};
use std::sync::Arc;

use nomadd_model::{
    Allocation, AllocationId, AutopilotConfiguration, Deployment, DeploymentId, Evaluation, EvaluationId, Job, KeyId,
    Namespace, NodeId, NodePool, SchedulerConfiguration, SharedStr, TaskGroupHostVolumeClaim,
};

use crate::command::{ClusterIdSet, CommandSet};
use crate::key::NamespacedKey;
use crate::root_key::RootKey;
use crate::table::acl::AclTables;
use crate::table::children::{DispatchTokenKey, dispatch_token_key};
use crate::table::csi::StoredCsiVolume;
use crate::table::host_volumes::{StickyClaimKey, StoredHostVolume};
use crate::table::jobs::JobRecord;
use crate::table::kv::StoredKv;
use crate::table::nodes::NodeRecord;
use crate::table::services::ServiceTable;
use crate::table::variables::StoredVariable;
use crate::watch::Table;

/// The replicated state as of one index of the Raft log.
#[derive(Clone, PartialEq)]
pub struct State {
    pub(crate) index: u64,
    /// The offset of state indexes from Raft log indexes. A restored state may have higher indexes than the log.
    pub(crate) index_offset: u64,
    pub(crate) table_indexes: [u64; Table::ALL.len()],
    /// The ID that the next job record gets. Secondary indexes refer to jobs by record ID.
    pub(crate) next_record_id: u64,
    pub(crate) jobs: OrdMap<NamespacedKey, Arc<JobRecord>>,
    pub(crate) child_jobs: OrdSet<(NamespacedKey, NamespacedKey)>,
    pub(crate) dispatch_tokens: OrdSet<DispatchTokenKey>,
    /// A job, and an unfinished job that depends on it.
    pub(crate) dependents: OrdSet<(NamespacedKey, NamespacedKey)>,
    pub(crate) nodes: OrdMap<NodeId, Arc<NodeRecord>>,
    /// The sequence number of each node's newest batch of allocation updates. It is separate from the node records
    /// because it changes often and must not wake node watchers.
    pub(crate) allocation_update_sequences: OrdMap<NodeId, u64>,
    pub(crate) allocations: OrdMap<AllocationId, Arc<Allocation>>,
    pub(crate) allocations_by_job: OrdSet<(u64, AllocationId)>,
    /// One set per node, so that a plan for a thousand nodes copies a few small leaves rather than paths through a tree
    /// of a million entries.
    pub(crate) allocations_by_node: OrdMap<NodeId, OrdSet<AllocationId>>,
    pub(crate) allocations_by_evaluation: OrdSet<(EvaluationId, AllocationId)>,
    pub(crate) allocations_by_deployment: OrdSet<(DeploymentId, AllocationId)>,
    /// Non-terminal allocations that hold no resources, because these were reassigned to a successor or were released
    /// while the allocation was terminal.
    pub(crate) released_allocations: OrdSet<AllocationId>,
    pub(crate) evaluations: OrdMap<EvaluationId, Arc<Evaluation>>,
    pub(crate) evaluations_by_job: OrdSet<(u64, EvaluationId)>,
    pub(crate) deployments: OrdMap<DeploymentId, Arc<Deployment>>,
    pub(crate) deployments_by_job: OrdSet<(u64, u64, DeploymentId)>,
    pub(crate) namespaces: OrdMap<SharedStr, Arc<Namespace>>,
    pub(crate) node_pools: OrdMap<SharedStr, Arc<NodePool>>,
    pub(crate) scheduler_configuration: Arc<SchedulerConfiguration>,
    pub(crate) autopilot_configuration: Option<Arc<AutopilotConfiguration>>,
    pub(crate) root_keys: OrdMap<KeyId, Arc<RootKey>>,
    pub(crate) cluster_identity: Option<Arc<ClusterIdSet>>,
    pub(crate) command_set: CommandSet,
    /// The index at which the cluster reached the second command set.
    pub(crate) command_set_2_index: u64,
    pub(crate) rehearsal_note: SharedStr,
    pub(crate) services: ServiceTable,
    pub(crate) variables: OrdMap<NamespacedKey, Arc<StoredVariable>>,
    pub(crate) locked_variables: OrdSet<NamespacedKey>,
    pub(crate) csi_volumes: OrdMap<NamespacedKey, Arc<StoredCsiVolume>>,
    /// The volumes that have a claim from each node.
    pub(crate) csi_volumes_by_node: OrdSet<(NodeId, NamespacedKey)>,
    pub(crate) host_volumes: OrdMap<NamespacedKey, Arc<StoredHostVolume>>,
    pub(crate) host_volumes_by_name: OrdMap<(SharedStr, NodeId), NamespacedKey>,
    pub(crate) sticky_claims: OrdMap<StickyClaimKey, Arc<TaskGroupHostVolumeClaim>>,
    pub(crate) acl: AclTables,
    pub(crate) kv: OrdMap<SharedStr, Arc<StoredKv>>,
}

impl State {
    /// The state before the first entry of the Raft log: the built-in namespace and node pools, Nomad's scheduler
    /// settings.
    pub fn new() -> Self {
        let mut state = Self {
            index: 0,
            index_offset: 0,
            table_indexes: [0; Table::ALL.len()],
            next_record_id: 1,
            jobs: OrdMap::new(),
            child_jobs: OrdSet::new(),
            dispatch_tokens: OrdSet::new(),
            dependents: OrdSet::new(),
            nodes: OrdMap::new(),
            allocations: OrdMap::new(),
            allocation_update_sequences: OrdMap::new(),
            allocations_by_job: OrdSet::new(),
            allocations_by_node: OrdMap::new(),
            allocations_by_evaluation: OrdSet::new(),
            allocations_by_deployment: OrdSet::new(),
            released_allocations: OrdSet::new(),
            evaluations: OrdMap::new(),
            evaluations_by_job: OrdSet::new(),
            deployments: OrdMap::new(),
            deployments_by_job: OrdSet::new(),
            namespaces: OrdMap::new(),
            node_pools: OrdMap::new(),
            scheduler_configuration: Arc::default(),
            autopilot_configuration: None,
            root_keys: OrdMap::new(),
            cluster_identity: None,
            command_set: CommandSet::FIRST,
            command_set_2_index: 0,
            rehearsal_note: SharedStr::default(),
            services: ServiceTable::default(),
            variables: OrdMap::new(),
            locked_variables: OrdSet::new(),
            csi_volumes: OrdMap::new(),
            csi_volumes_by_node: OrdSet::new(),
            host_volumes: OrdMap::new(),
            host_volumes_by_name: OrdMap::new(),
            sticky_claims: OrdMap::new(),
            acl: AclTables::default(),
            kv: OrdMap::new(),
        };
        state.add_defaults();
        state
    }

    /// Adds a job's current version to the indexes that are derived from it.
    pub(crate) fn index_job(&mut self, job: &Job) {
        self.dependents.extend(crate::dependency::dependency_edges(job));
        self.dispatch_tokens.extend(dispatch_token_key(job));
    }

    /// The index of the last applied entry.
    pub const fn index(&self) -> u64 {
        self.index
    }

    /// Converts a Raft log index to the state index that the API shows.
    pub const fn to_state_index(&self, log_index: u64) -> u64 {
        log_index + self.index_offset
    }

    /// The index of the last change of a table.
    pub fn table_index(&self, table: Table) -> u64 {
        let (index, min_index) = (self.table_indexes[table as usize], self.min_table_index());
        index.max(min_index)
    }

    /// A lower bound for all table indexes: the index of the last snapshot restore. It matters for tables that are
    /// written only once.
    pub fn min_table_index(&self) -> u64 {
        self.table_indexes.into_iter().take(Table::FIRST_COMMAND_SET_TABLES).min().unwrap_or(0)
    }

    /// Replaces another state at a log entry. Indexes continue above those of both states, so every watcher of the old
    /// state sees the restored one as a change.
    pub fn restore_at(&mut self, log_index: u64, replaced: &Self) {
        self.index = replaced.to_state_index(log_index).max(self.index + 1);
        self.index_offset = self.index - log_index;
        // Tables of later command sets are covered by `min_table_index`, so that a snapshot of the first command set
        // never lists them.
        self.table_indexes[..Table::FIRST_COMMAND_SET_TABLES].fill(self.index);
    }
}

impl Default for State {
    fn default() -> Self {
        Self::new()
    }
}

impl std::fmt::Debug for State {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("State")
            .field("index", &self.index)
            .field("jobs", &self.jobs.len())
            .field("nodes", &self.nodes.len())
            .field("allocations", &self.allocations.len())
            .finish_non_exhaustive()
    }
}
