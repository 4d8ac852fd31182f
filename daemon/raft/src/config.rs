//! The configuration of a Raft node.

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nomadd_runtime::Runtime;
use nomadd_state::CommandSet;

use crate::disk::{Disk, Durability, RealDisk};
use crate::membership::{Server, ServerId};
use crate::peers::Peers;

/// Bounds and policies; the defaults are Nomad's where Nomad has them.
#[derive(Clone, Debug)]
pub struct Limits {
    /// Writes are rejected while the data directory's file system has fewer free bytes than this.
    pub min_free_bytes: u64,
    /// The size limit of one command, in bytes.
    pub max_entry_bytes: u64,
    /// The maximum bytes of commands in flight. Further commands wait, then fail as busy.
    pub max_in_flight_bytes: usize,
    /// How long a command waits for capacity before it fails as busy.
    pub queue_timeout: Duration,
    /// The number of new entries that triggers a snapshot (`raft_snapshot_threshold`).
    pub snapshot_threshold: u64,
    /// How often the threshold is checked (`raft_snapshot_interval`). An idle server checks sooner.
    pub snapshot_interval: Duration,
    /// A snapshot is taken at once after this many bytes of entries, or after eight times the compressed size of the
    /// last snapshot if that is more. On an idle server this many bytes always suffice.
    pub snapshot_bytes: u64,
    /// How many entries before the snapshot stay in the log (`raft_trailing_logs`).
    pub trailing_logs: u64,
    /// The size at which a log segment is closed, in bytes (at most 1 GiB).
    pub segment_bytes: u64,
    /// The size limit of a restored snapshot, in bytes.
    pub max_restore_bytes: u64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            min_free_bytes: 256 << 20,
            max_entry_bytes: 32 << 20,
            max_in_flight_bytes: 64 << 20,
            queue_timeout: Duration::from_secs(2),
            snapshot_threshold: 8192,
            snapshot_interval: Duration::from_secs(120),
            snapshot_bytes: 64 << 20,
            trailing_logs: 10_240,
            segment_bytes: 16 << 20,
            max_restore_bytes: 16 << 30,
        }
    }
}

/// How a server with an empty data directory starts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bootstrap {
    /// It bootstraps a single-server cluster at once.
    #[default]
    SingleServer,
    /// It waits for `Raft::bootstrap`, or for a leader to add it.
    Wait,
}

/// The heartbeat and election timeouts. A follower waits for `election.end` after its last contact with the leader,
/// then for a random time within `election`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timing {
    /// The leader's heartbeat interval.
    pub heartbeat: Duration,
    /// The range of the election timeout.
    pub election: Range<Duration>,
}

impl Default for Timing {
    fn default() -> Self {
        Self { heartbeat: Duration::from_millis(50), election: Duration::from_millis(150)..Duration::from_millis(300) }
    }
}

/// The settings for opening a Raft node.
#[derive(Clone, Debug)]
pub struct Config {
    /// The directory of the Raft log and snapshots (`DATA_DIR/server/raft`). It is created if missing.
    pub directory: PathBuf,
    /// The server id for a new directory. An existing directory keeps its own.
    pub initial_id: ServerId,
    /// Name and RPC address of this server, for the cluster's configuration.
    pub server: Server,
    /// The connections to other servers. `None` for a server without networking.
    pub peers: Option<Arc<dyn Peers>>,
    /// How to start with an empty directory.
    pub bootstrap: Bootstrap,
    /// The heartbeat and election timeouts.
    pub timing: Timing,
    /// Bounds and policies.
    pub limits: Limits,
    /// The newest command set (a numbered group of Raft commands) that this server can apply. Upgrade tests set it
    /// below or above `CommandSet::CURRENT` to simulate other releases.
    pub command_set: CommandSet,
    /// The disk.
    pub disk: Arc<dyn Disk>,
    /// The clock, task spawner and blocking pool.
    pub runtime: Runtime,
}

impl Config {
    /// The default configuration for a directory on the real disk.
    pub fn new(directory: PathBuf, server: Server, durability: Durability, runtime: Runtime) -> Self {
        let initial_id = ServerId(nomadd_model::NodeId::from_random(runtime.random.id()));
        let disk = Arc::new(RealDisk { durability });
        Self {
            directory,
            initial_id,
            server,
            peers: None,
            bootstrap: Bootstrap::default(),
            timing: Timing::default(),
            limits: Limits::default(),
            command_set: CommandSet::CURRENT,
            disk,
            runtime,
        }
    }
}
