//! Cluster-wide settings: scheduler configuration, namespaces, node pools, root keys and the cluster ID.
//!
//! A command set is the set of Raft commands that one release can apply; see `command/set.rs`.

use std::sync::Arc;

use nomadd_model::{
    AutopilotConfiguration, Duration, Job, KeyId, Namespace, NodePool, PreemptionConfig, SchedulerConfiguration,
    SharedStr, Time,
};

use crate::command::CommandSet;
use crate::root_key::RootKey;
use crate::state::State;

/// The built-in namespace.
pub(crate) const DEFAULT_NAMESPACE: &str = "default";
/// The built-in node pools. The second contains every node.
pub(crate) const BUILT_IN_POOLS: [(&str, &str); 2] =
    [("default", "Default node pool."), ("all", "Node pool with all nodes in the cluster.")];
/// The default lifetime of node identities in a pool: 24 hours, as in Nomad.
pub(crate) const NODE_IDENTITY_TTL: Duration = Duration::from_secs(24 * 3600);

impl State {
    pub(crate) fn add_defaults(&mut self) {
        let namespace = Namespace {
            name: DEFAULT_NAMESPACE.to_owned(),
            description: "Default shared namespace".to_owned(),
            create_index: 1,
            modify_index: 1,
            ..Namespace::default()
        };
        self.namespaces.insert(DEFAULT_NAMESPACE.into(), Arc::new(namespace));
        for (name, description) in BUILT_IN_POOLS {
            let pool = NodePool {
                name: name.to_owned(),
                description: description.to_owned(),
                create_index: 1,
                modify_index: 1,
                node_identity_ttl: NODE_IDENTITY_TTL,
                ..NodePool::default()
            };
            self.node_pools.insert(name.into(), Arc::new(pool));
        }
        self.scheduler_configuration = Arc::new(SchedulerConfiguration {
            scheduler_algorithm: "binpack".to_owned(),
            preemption_config: PreemptionConfig { system_scheduler_enabled: true, ..PreemptionConfig::default() },
            ..SchedulerConfiguration::default()
        });
    }

    /// The scheduler configuration.
    pub fn scheduler_configuration(&self) -> &SchedulerConfiguration {
        &self.scheduler_configuration
    }
    /// The autopilot configuration, once the first leader has written it.
    pub fn autopilot_configuration(&self) -> Option<&AutopilotConfiguration> {
        self.autopilot_configuration.as_deref()
    }
    /// Whether memory oversubscription is enabled in a node pool. The pool's setting overrides the cluster's.
    pub fn memory_oversubscription(&self, pool: &str) -> bool {
        let pool_config = self.node_pool(pool).and_then(|pool| pool.scheduler_configuration.as_ref());
        pool_config
            .and_then(|configuration| configuration.memory_oversubscription_enabled)
            .unwrap_or(self.scheduler_configuration.memory_oversubscription_enabled)
    }
    /// A namespace.
    pub fn namespace(&self, name: &str) -> Option<&Arc<Namespace>> {
        self.namespaces.get(name)
    }
    /// All namespaces by name.
    pub fn namespaces(&self) -> impl DoubleEndedIterator<Item = &Arc<Namespace>> {
        self.namespaces.values()
    }
    /// A node pool.
    pub fn node_pool(&self, name: &str) -> Option<&Arc<NodePool>> {
        self.node_pools.get(name)
    }
    /// All node pools by name.
    pub fn node_pools(&self) -> impl DoubleEndedIterator<Item = &Arc<NodePool>> {
        self.node_pools.values()
    }
    /// All root keys by id.
    pub fn root_keys(&self) -> impl DoubleEndedIterator<Item = &Arc<RootKey>> {
        self.root_keys.values()
    }
    /// A root key.
    pub fn root_key(&self, id: KeyId) -> Option<&Arc<RootKey>> {
        self.root_keys.get(&id)
    }
    /// The cluster ID, once it is set.
    pub fn cluster_id(&self) -> Option<&SharedStr> {
        self.cluster_identity.as_ref().map(|cluster| &cluster.id)
    }
    /// When the cluster ID was set, or zero before that.
    pub fn cluster_create_time(&self) -> Time {
        Time(self.cluster_identity.as_ref().map_or(0, |cluster| cluster.create_time))
    }
    /// The newest set of commands that the cluster may use: every server can apply it.
    pub const fn command_set(&self) -> CommandSet {
        self.command_set
    }
    /// Whether a job version may only run on nodes that advertise the features it uses. Versions from before the
    /// cluster reached the second command set were admitted for clients that advertise none.
    pub fn requires_features(&self, job: &Job) -> bool {
        // A version that is only being planned has no index yet.
        let predates_second_set = (1..self.command_set_2_index).contains(&job.job_modify_index);
        self.command_set >= CommandSet::SECOND && !predates_second_set
    }
    /// The note of the last `Rehearsal` command, which exists only for upgrade tests.
    pub const fn rehearsal_note(&self) -> &SharedStr {
        &self.rehearsal_note
    }
}
