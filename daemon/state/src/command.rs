//! Everything that can be written to the log: one variant per wish, one file per family.
//!
//! The encoding is MessagePack with names. Variants are append-only and their names never change; a field that is added
//! is zero when an older release wrote it. A variant that this release does not know is an error, never skipped.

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
    /// Several changes at one index, in order. A refused one does not stop those after it.
    Batch(Vec<Self>),
    /// Registers a job.
    JobRegister(JobRegister),
    /// Stops a job, or removes it.
    JobDeregister(JobDeregister),
    /// Removes dead jobs (garbage collection).
    JobDelete(JobDelete),
    /// Marks a version as stable or not.
    JobStability(JobStability),
    /// Names a version, or takes its name away.
    JobVersionTag(JobVersionTagSet),
    /// Changes the count of a group, or notes an event of a scaler.
    JobScale(JobScale),
    /// Counts the summaries anew.
    JobSummariesReconcile,
    /// Registers a node, or what changed on it.
    NodeRegister(NodeRegister),
    /// Removes nodes.
    NodeDeregister(NodeDeregister),
    /// Sets the status of a node.
    NodeStatus(NodeStatusSet),
    /// Sets whether a node takes allocations.
    NodeEligibility(NodeEligibilitySet),
    /// Starts, changes or ends the drain of a node.
    NodeDrain(NodeDrainSet),
    /// Notes what happened on nodes.
    NodeEvents(NodeEvents),
    /// Writes evaluations.
    EvaluationUpsert(EvaluationUpsert),
    /// Removes evaluations and allocations (garbage collection).
    EvaluationDelete(EvaluationDelete),
    /// What clients say of their allocations.
    AllocationClientUpdate(AllocationClientUpdates),
    /// What servers want to happen to allocations.
    AllocationDesiredTransition(AllocationDesiredTransitions),
    /// What schedulers want, each plan checked once more.
    PlanResults(PlanResults),
    /// A new status of a deployment.
    DeploymentStatus(DeploymentStatusSet),
    /// Promotes the canaries of a deployment.
    DeploymentPromote(DeploymentPromote),
    /// Sets the health of allocations by hand, or by a watcher.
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
    /// Gives the cluster its name, once.
    ClusterId(ClusterIdSet),
    /// Lets the cluster use a newer set of commands.
    CommandSetRaise(CommandSetRaise),
    /// Keeps a note (tests of upgrades).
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
