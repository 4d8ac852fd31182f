//! Watch keys: what applying a Raft command changed, in the form that blocking queries wait for.
//!
//! A command set is the set of Raft commands that one release can apply; see `command/set.rs`.

use nomadd_model::{AllocationId, DeploymentId, EvaluationId, NodeId, SharedStr};

use crate::key::NamespacedKey;
use crate::table::services::ServiceKey;

/// A table; each has an index of its last change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Table {
    /// Jobs and their versions.
    Jobs,
    /// Summaries of jobs.
    JobSummaries,
    /// Scaling events and policies.
    Scaling,
    /// Nodes.
    Nodes,
    /// Allocations.
    Allocations,
    /// Evaluations.
    Evaluations,
    /// Deployments.
    Deployments,
    /// Namespaces.
    Namespaces,
    /// Node pools.
    NodePools,
    /// The scheduler configuration.
    SchedulerConfiguration,
    /// Root keys, whose private parts are encrypted.
    RootKeys,
    /// The cluster ID.
    Cluster,
    /// Service instances.
    Services,
    /// Variables.
    Variables,
    /// CSI volumes and their claims.
    CsiVolumes,
    /// Dynamic host volumes.
    HostVolumes,
    /// Sticky claims on host volumes.
    StickyClaims,
    /// ACL policies.
    AclPolicies,
    /// ACL roles.
    AclRoles,
    /// ACL tokens.
    AclTokens,
    /// ACL auth methods.
    AclAuthMethods,
    /// ACL binding rules.
    AclBindingRules,
    /// One-time tokens.
    OneTimeTokens,
    /// The key-value store.
    Kv,
}

impl Table {
    /// Every table, in order.
    pub const ALL: [Self; 24] = [
        Self::Jobs,
        Self::JobSummaries,
        Self::Scaling,
        Self::Nodes,
        Self::Allocations,
        Self::Evaluations,
        Self::Deployments,
        Self::Namespaces,
        Self::NodePools,
        Self::SchedulerConfiguration,
        Self::RootKeys,
        Self::Cluster,
        Self::Services,
        Self::Variables,
        Self::CsiVolumes,
        Self::HostVolumes,
        Self::StickyClaims,
        Self::AclPolicies,
        Self::AclRoles,
        Self::AclTokens,
        Self::AclAuthMethods,
        Self::AclBindingRules,
        Self::OneTimeTokens,
        Self::Kv,
    ];

    /// The number of tables in the first command set.
    pub(crate) const FIRST_COMMAND_SET_TABLES: usize = 12;

    /// The name of the table; snapshots refer to it.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Jobs => "jobs",
            Self::JobSummaries => "job_summary",
            Self::Scaling => "scaling",
            Self::Nodes => "nodes",
            Self::Allocations => "allocs",
            Self::Evaluations => "evals",
            Self::Deployments => "deployment",
            Self::Namespaces => "namespaces",
            Self::NodePools => "node_pools",
            Self::SchedulerConfiguration => "scheduler_config",
            Self::RootKeys => "root_keys",
            Self::Cluster => "cluster_meta",
            Self::Services => "service_registrations",
            Self::Variables => "variables",
            Self::CsiVolumes => "csi_volumes",
            Self::HostVolumes => "host_volumes",
            Self::StickyClaims => "task_group_host_volume_claims",
            Self::AclPolicies => "acl_policy",
            Self::AclRoles => "acl_roles",
            Self::AclTokens => "acl_token",
            Self::AclAuthMethods => "acl_auth_methods",
            Self::AclBindingRules => "acl_binding_rules",
            Self::OneTimeTokens => "one_time_token",
            Self::Kv => "kv",
        }
    }
}

/// A table or object that changed.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum WatchKey {
    /// Any row of a table.
    Table(Table),
    /// A job: its definition, status, versions.
    Job(NamespacedKey),
    /// The allocations of a job.
    JobAllocations(NamespacedKey),
    /// The evaluations of a job.
    JobEvaluations(NamespacedKey),
    /// The deployments of a job.
    JobDeployments(NamespacedKey),
    /// The summary of a job.
    JobSummary(NamespacedKey),
    /// A node.
    Node(NodeId),
    /// The allocations of a node.
    NodeAllocations(NodeId),
    /// An allocation.
    Allocation(AllocationId),
    /// An evaluation.
    Evaluation(EvaluationId),
    /// A deployment.
    Deployment(DeploymentId),
    /// The instances of a service, or the nodes that run them.
    Service(ServiceKey),
    /// A variable, by namespace and path.
    Variable(NamespacedKey),
    /// A key of the key-value store.
    Kv(SharedStr),
}
