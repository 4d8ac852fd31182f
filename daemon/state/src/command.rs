//! The Raft log commands: one variant per operation, and one file per resource.
//!
//! The encoding is MessagePack with field names. Variants are append-only and are never renamed. An added field reads
//! as zero in entries from older releases. An unknown variant is an error and is never skipped.
//!
//! A command set is the set of Raft commands that one release can apply; see `command/set.rs`.

mod acl;
mod allocations;
mod children;
mod decode;
mod deployments;
mod evaluations;
mod jobs;
mod kv;
mod nodes;
mod services;
mod set;
mod settings;
mod variables;
mod volumes;

use serde::{Deserialize, Serialize};

pub use acl::*;
pub use allocations::*;
pub use children::*;
pub use decode::DecodeError;
pub use deployments::*;
pub use evaluations::*;
pub use jobs::*;
pub use kv::*;
pub use nodes::*;
pub use services::*;
pub use set::*;
pub use settings::*;
pub use variables::*;
pub use volumes::*;

/// A change of the replicated state.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Command {
    /// Changes nothing.
    Noop,
    /// Several commands at one index, in order. A rejected one does not stop the rest.
    Batch(Vec<Self>),
    /// Registers a job.
    JobRegister(JobRegister),
    /// Stops a job, or removes it.
    JobDeregister(JobDeregister),
    /// Removes dead jobs (garbage collection).
    JobDelete(JobDelete),
    /// Marks a version as stable or not.
    JobStability(JobStability),
    /// Tags or untags a job version.
    JobVersionTag(JobVersionTagSet),
    /// Changes a group's count, or records a scaling event.
    JobScale(JobScale),
    /// Recomputes all job summaries.
    JobSummariesReconcile,
    /// Registers or updates a node.
    NodeRegister(NodeRegister),
    /// Removes nodes.
    NodeDeregister(NodeDeregister),
    /// Sets the status of a node.
    NodeStatus(NodeStatusSet),
    /// Sets a node's scheduling eligibility.
    NodeEligibility(NodeEligibilitySet),
    /// Starts, changes or ends the drain of a node.
    NodeDrain(NodeDrainSet),
    /// Records node events.
    NodeEvents(NodeEvents),
    /// Writes evaluations.
    EvaluationUpsert(EvaluationUpsert),
    /// Removes evaluations and allocations (garbage collection).
    EvaluationDelete(EvaluationDelete),
    /// Applies allocation updates from clients.
    AllocationClientUpdate(AllocationClientUpdates),
    /// Sets the desired transitions of allocations.
    AllocationDesiredTransition(AllocationDesiredTransitions),
    /// Rechecks and commits scheduler plans.
    PlanResults(PlanResults),
    /// Sets the status of a deployment.
    DeploymentStatus(DeploymentStatusSet),
    /// Promotes the canaries of a deployment.
    DeploymentPromote(DeploymentPromote),
    /// Sets the health of allocations, for an operator or the deployment watcher.
    DeploymentAllocHealth(DeploymentAllocHealth),
    /// Removes deployments (garbage collection).
    DeploymentDelete(DeploymentDelete),
    /// Sets the scheduler configuration.
    SchedulerConfigurationSet(SchedulerConfigurationSet),
    /// Writes namespaces.
    NamespaceUpsert(NamespaceUpsert),
    /// Removes namespaces.
    NamespaceDelete(NamespaceDelete),
    /// Writes node pools.
    NodePoolUpsert(NodePoolUpsert),
    /// Removes node pools.
    NodePoolDelete(NodePoolDelete),
    /// Writes a root key.
    RootKeyUpsert(RootKeyUpsert),
    /// Removes a root key.
    RootKeyDelete(RootKeyDelete),
    /// Sets autopilot's configuration.
    AutopilotConfigurationSet(AutopilotConfigurationSet),
    /// Sets the cluster ID, once.
    ClusterId(ClusterIdSet),
    /// Enables a newer command set.
    CommandSetRaise(CommandSetRaise),
    /// Stores a note. Only upgrade tests use it.
    Rehearsal(Rehearsal),
    /// Removes a service instance.
    ServiceDelete(ServiceDelete),
    /// Writes a variable.
    VariableSet(VariableSet),
    /// Removes a variable.
    VariableDelete(VariableDelete),
    /// Locks a variable.
    VariableLockAcquire(VariableLockAcquire),
    /// Unlocks a variable.
    VariableLockRelease(VariableLockRelease),
    /// Re-encrypts variables, volume secrets and KV values with another root key.
    Reseal(Reseal),
    /// Writes a CSI volume.
    CsiVolumeUpsert(CsiVolumeUpsert),
    /// Closes a CSI volume to claims before its plugin deletes it.
    CsiVolumeDeleting(CsiVolumeDeleting),
    /// Removes a CSI volume.
    CsiVolumeDeregister(CsiVolumeDeregister),
    /// Claims a CSI volume for an allocation.
    CsiClaimTake(CsiClaimTake),
    /// Advances the release of a CSI claim.
    CsiClaimRelease(CsiClaimRelease),
    /// Writes a dynamic host volume.
    HostVolumeUpsert(HostVolumeUpsert),
    /// Closes a host volume to placements before its plugin deletes it.
    HostVolumeDeleting(HostVolumeDeleting),
    /// Removes a dynamic host volume.
    HostVolumeDelete(HostVolumeDelete),
    /// Removes a sticky claim on a host volume.
    StickyClaimDelete(StickyClaimDelete),
    /// Launches a periodic job.
    PeriodicLaunch(PeriodicLaunch),
    /// Dispatches a parameterized job.
    JobDispatch(JobDispatch),
    /// Writes ACL objects.
    AclUpsert(AclUpsert),
    /// Removes ACL objects.
    AclDelete(AclDelete),
    /// Creates the first management token.
    AclBootstrap(AclBootstrap),
    /// Writes a key of the key-value store.
    KvSet(KvSet),
    /// Removes a key, or a tree of keys.
    KvDelete(KvDelete),
}
