//! The result of applying a command: its response and its changes.

use nomadd_model::{AllocationId, EvaluationId, NodeId, PlanResult, SharedStr, VariableMetadata};
use serde::{Deserialize, Serialize};

use crate::event::Event;
use crate::watch::WatchKey;

/// The outcome of one applied command.
#[derive(Clone, Debug, PartialEq)]
pub struct ApplyResult {
    /// The response for the proposer.
    pub response: Response,
    /// The tables and objects that changed, as the keys that blocking queries watch, possibly with duplicates.
    pub changes: Vec<WatchKey>,
    /// The events for the event stream, in order.
    pub events: Vec<Event>,
    /// The allocations that servers changed or removed, with the nodes to notify. Client updates are not included.
    pub node_notifications: Vec<(NodeId, AllocationId)>,
}

/// The response to a command.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Response {
    /// It was applied.
    Ok {
        /// The index of the change.
        index: u64,
    },
    /// A job was registered, stopped or scaled.
    Job {
        /// The index of the change.
        index: u64,
        /// When the job was first registered.
        create_index: u64,
        /// When its specification last changed.
        job_modify_index: u64,
        /// Its version now.
        version: u64,
        /// Whether this command created a new version.
        changed: bool,
    },
    /// A number of objects were deleted or changed.
    Count {
        /// The index of the change.
        index: u64,
        /// The number of objects.
        count: u64,
    },
    /// The result of each plan, in order.
    Plans(Vec<PlanResult>),
    /// The response to each command of a batch, in order.
    Batch(Vec<Self>),
    /// The command was rejected and changed nothing.
    Refused(Refused),
    /// A variable was written, locked or unlocked.
    Variable(Box<VariableMetadata>),
    /// A periodic job was launched, or a parameterized one dispatched.
    Child {
        /// The index of the change.
        index: u64,
        /// The ID of the child.
        id: SharedStr,
        /// When the child was created; 0 if it is not stored.
        create_index: u64,
        /// The evaluation that this command wrote, if any.
        evaluation_id: EvaluationId,
        /// Whether this command created the child.
        outcome: ChildOutcome,
    },
}

/// The result of a launch or a dispatch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChildOutcome {
    /// The child is new.
    Created,
    /// The scheduled launch time or the idempotency token was used before.
    Duplicate,
    /// `prohibit_overlap` skipped the launch.
    Overlap,
}

impl Response {
    /// The rejection, if the command was rejected.
    pub const fn refused(&self) -> Option<&Refused> {
        match self {
            Self::Refused(reason) => Some(reason),
            _ => None,
        }
    }
}

/// The reason that a command was rejected. The messages follow Nomad's where it has one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Refused {
    /// The caller expected the job not to exist.
    #[error("Enforcing job modify index 0: job already exists")]
    JobExists,
    /// The job's modify index is not the expected one.
    #[error("Enforcing job modify index {expected}: job exists with conflicting job modify index: {found}")]
    JobModified {
        /// The expected index.
        #[serde(rename = "wanted")]
        expected: u64,
        /// The actual index.
        found: u64,
    },
    /// The caller expected the job to exist.
    #[error("Enforcing job modify index {expected}: job does not exist")]
    #[serde(rename = "JobAbsent")]
    JobMissing {
        /// The expected index.
        #[serde(rename = "wanted")]
        expected: u64,
    },
    /// The object does not exist.
    #[error("{kind} {id:?} not found")]
    NotFound {
        /// The kind of object.
        kind: SharedStr,
        /// Its name.
        id: SharedStr,
    },
    /// The job has no such version.
    #[error("job {job:?} at version {version} not found")]
    VersionNotFound {
        /// The job.
        job: SharedStr,
        /// The version.
        version: u64,
    },
    /// Another version has that tag.
    #[error("version tag {name:?} already exists on a different version of job {job:?}")]
    #[serde(rename = "TagTaken")]
    TagExists {
        /// The job.
        job: SharedStr,
        /// The tag.
        name: SharedStr,
    },
    /// The node presented a different secret ID.
    #[error("node secret ID does not match")]
    #[serde(rename = "NodeSecret")]
    NodeSecretMismatch,
    /// A check-and-set failed because the setting has changed.
    #[error("the {kind} has changed: it is at index {found}, not {expected}")]
    #[serde(rename = "Changed")]
    IndexMismatch {
        /// The setting.
        kind: SharedStr,
        /// The expected index.
        #[serde(rename = "wanted")]
        expected: u64,
        /// The actual index.
        found: u64,
    },
    /// The object is in use or built in.
    #[error("{kind} {id:?} cannot be deleted: {reason}")]
    InUse {
        /// The kind of object.
        kind: SharedStr,
        /// Its name.
        id: SharedStr,
        /// Why it cannot be deleted.
        reason: SharedStr,
    },
    /// The object's current state does not allow the operation.
    #[error("{0}")]
    #[serde(rename = "State")]
    InvalidState(SharedStr),
    /// A variable's index differs from the expected one, or another holder has its lock.
    #[error("{0}")]
    Conflict(SharedStr),
    /// A volume cannot be claimed now, and the same claim may succeed later.
    #[error("{0}")]
    #[serde(rename = "Wait")]
    RetryLater(SharedStr),
}
