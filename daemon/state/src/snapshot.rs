//! State snapshots as a stream of frames. Writing does not block other writers, and reading is all or nothing.
//!
//! A frame is a format byte, a type byte, the length (u32, little endian), a CRC32C of the frame, and MessagePack with
//! field names. Allocations follow their job. Shared resources and metrics are written once. Memory use is bounded by
//! the size of one job.
//!
//! A command set is the set of Raft commands that one release can apply; see `command/set.rs`.

mod frame;
mod read;
mod value;
mod write;

pub use frame::SnapshotError;
pub use read::read;
pub use write::write;

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{
    Allocation, AutopilotConfiguration, Job, JobSubmission, JobSummary, Node, ScalingEvent, SchedulerConfiguration,
    SecretId, SharedStr, Time, api_struct,
};

use crate::command::ClusterIdSet;
use crate::key::NamespacedKey;
use crate::table::services::ServiceKey;

api_struct! {
    /// The first frame. `index_offset` is how far state indexes are ahead of Raft log indexes, `rehearsal_note` is a
    /// string that only upgrade tests write, `command_set_2_index` is the index at which command set 2 was enabled, and
    /// `service_removed_index` is the latest index at which a service lost its last instance.
    pub struct Header {
        pub marker: SharedStr = "Kind",
        pub index: u64 = "Index",
        pub index_offset: u64 = "Ahead",
        pub table_indexes: BTreeMap<SharedStr, u64> = "TableIndexes",
        pub next_record_id: u64 = "NextNumber",
        pub scheduler_configuration: SchedulerConfiguration = "SchedulerConfiguration",
        pub cluster: Option<ClusterIdSet> = "Cluster",
        pub autopilot: Option<AutopilotConfiguration> = "Autopilot",
        /// The command set that the cluster may use; 0 means the first.
        pub command_set: u32 = "CommandSet",
        pub rehearsal_note: SharedStr = "Rehearsal",
        pub command_set_2_index: u64 = "SecondSetIndex",
        pub service_removed_index: u64 = "ServiceRemovedIndex",
        pub acl_bootstrap_index: u64 = "ACLBootstrapIndex",
    }

    /// The last frame, with the number of frames before it.
    pub struct Trailer {
        pub frames: u64 = "Frames",
    }

    /// A node with the fields that the API does not expose. `generation` is the index of the last change that affects
    /// whether an allocation fits, and `last_alloc_update_sequence` numbers its newest batch of allocation updates.
    pub struct StoredNode {
        pub node: Arc<Node> = "Node",
        pub secret: SecretId = "Secret",
        pub generation: u64 = "Generation",
        pub last_alloc_update_sequence: u64 = "Reported",
    }

    /// The index of a service's last change. It follows the instances of the service.
    pub struct StoredServiceName {
        pub key: ServiceKey = "Key",
        pub index: u64 = "Index",
    }

    /// A job record. Its counts are recomputed from the frames that follow. `pinned` holds the versions that are kept
    /// only because allocations refer to them, `tracked_versions` is the number of versions to retain, and
    /// `was_ever_scheduled` says that the job has ever had an evaluation or allocation.
    pub struct StoredJob {
        pub key: NamespacedKey = "Key",
        pub record_id: u64 = "Number",
        pub purged: bool = "Purged",
        pub versions: Vec<Arc<Job>> = "Versions",
        pub pinned: Vec<Arc<Job>> = "Pinned",
        pub summary: Option<Arc<JobSummary>> = "Summary",
        pub submissions: BTreeMap<u64, Arc<JobSubmission>> = "Submissions",
        pub scaling: BTreeMap<SharedStr, Arc<Vec<ScalingEvent>>> = "Scaling",
        pub was_ever_scheduled: bool = "HasHistory",
        pub last_plan_index: u64 = "LastPlanIndex",
        pub tracked_versions: u64 = "TrackedVersions",
        pub last_launch: Time = "LastLaunch",
        pub dependency_failed_groups: Vec<SharedStr> = "FailedGroups",
    }

    /// An allocation of the preceding job. Shared parts are referenced by a 1-based position; 0 means none. `released`
    /// says that it holds no resources although it is not terminal.
    pub struct StoredAllocation {
        pub allocation: Allocation = "Allocation",
        pub resources_position: u64 = "Resources",
        pub metrics_position: u64 = "Metrics",
        pub released: bool = "Released",
    }
}

/// The marker in the header frame.
pub(crate) const HEADER_MARKER: &str = "nomadd state";

#[cfg(test)]
mod tests {
    use nomadd_model::Time;

    use super::*;
    use crate::State;
    use crate::command::{Command, NodeRegister, RootKeyUpsert};
    use crate::root_key::{RootKey, WrappedRootKey};

    fn encode(state: &State) -> Vec<u8> {
        let mut bytes = Vec::new();
        write(state, &mut bytes).unwrap();
        bytes
    }

    fn small_state() -> State {
        let mut state = State::new();
        let node = Arc::new(Node { id: nomadd_model::NodeId([7; 16]), name: "n".into(), ..Node::default() });
        let secret = SecretId([9; 16]);
        state.apply(5, Time(1), Command::NodeRegister(NodeRegister { node, secret, ..NodeRegister::default() }));
        let mut key =
            RootKey { wrapped_keys: vec![WrappedRootKey::new("s1".into(), vec![1], vec![2])], ..RootKey::default() };
        key.meta.key_id = nomadd_model::KeyId([3; 16]);
        state.apply(6, Time(2), Command::RootKeyUpsert(RootKeyUpsert { key }));
        state
    }

    #[test]
    fn frames_round_trip() {
        let state = small_state();
        assert_eq!(read(encode(&state).as_slice()).unwrap(), state);
        assert_eq!(read(encode(&State::new()).as_slice()).unwrap(), State::new());
    }

    #[test]
    fn frames_decoded_in_parallel_are_applied_in_order() {
        let mut state = small_state();
        for number in 0..40_u8 {
            let name: SharedStr = format!("{number}").repeat(100_000).into();
            let node = Arc::new(Node { id: nomadd_model::NodeId([number; 16]), name, ..Node::default() });
            state.apply(
                7 + u64::from(number),
                Time(3),
                Command::NodeRegister(NodeRegister { node, ..NodeRegister::default() }),
            );
        }
        let mut bytes = encode(&state);
        assert_eq!(read(bytes.as_slice()).unwrap(), state);
        let middle = bytes.len() / 2;
        assert!(matches!(read(&bytes[..middle]), Err(SnapshotError::Truncated { .. })));
        bytes[middle] ^= 1;
        assert!(matches!(read(bytes.as_slice()), Err(SnapshotError::Checksum { .. })));
    }

    #[test]
    fn rejects_truncation_at_any_offset() {
        let bytes = encode(&small_state());
        for end in 0..bytes.len() {
            let error = read(&bytes[..end]).unwrap_err();
            assert!(matches!(error, SnapshotError::Truncated { .. }), "{end}: {error}");
        }
        let mut longer = bytes;
        longer.push(1);
        assert!(matches!(read(longer.as_slice()), Err(SnapshotError::TrailingData)));
    }

    #[test]
    fn detects_a_flipped_bit_at_any_offset() {
        let valid = encode(&small_state());
        for offset in 0..valid.len() {
            let mut corrupt = valid.clone();
            corrupt[offset] ^= 1 << (offset % 8);
            assert!(read(corrupt.as_slice()).is_err(), "{offset}");
        }
    }

    #[test]
    fn rejects_unknown_formats_and_oversized_frames() {
        let mut bytes = encode(&small_state());
        bytes[0] = 9;
        assert!(matches!(read(bytes.as_slice()), Err(SnapshotError::UnknownVersion { found: 9, .. })));
        bytes[0] = 1;
        bytes[2..6].copy_from_slice(&u32::MAX.to_le_bytes());
        assert!(matches!(read(bytes.as_slice()), Err(SnapshotError::Oversized { .. })));
        assert!(matches!(read(b"PK\x03\x04 some archive".as_slice()), Err(SnapshotError::UnknownVersion { .. })));
    }
}
