//! The errors of opening, proposing, membership changes and snapshots. Each message says what to do.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nomadd_state::CommandSet;

use crate::data_dir::recovery_advice;
use crate::disk_space::ByteSize;
use crate::log::LogError;
use crate::membership::{Server, ServerId};

/// An error opening a Raft node.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The file system failed.
    #[error("cannot {operation} {path}")]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The path.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// Another process has locked the data directory.
    #[error("data directory {path} is in use by pid {pid}: stop that process, or give this agent another data_dir")]
    InUse {
        /// The data directory.
        path: PathBuf,
        /// The process that holds the lock.
        pid: String,
    },
    /// The data directory has another release's format.
    #[error(
        "data directory {path} has format {found}, this release reads format {supported}: run the release that wrote \
         it, or give this agent another data_dir"
    )]
    UnsupportedFormat {
        /// The data directory.
        path: PathBuf,
        /// The format found.
        found: u64,
        /// The format that this release reads.
        supported: u64,
    },
    /// `version.json`, which holds the data directory's format and the server id, is missing or invalid.
    #[error("{path} is damaged: {reason}; restore it from a backup of this server's data directory")]
    InvalidVersionFile {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The newest snapshot cannot be read.
    #[error("snapshot {path} cannot be used: {advice}")]
    Snapshot {
        /// The file.
        path: PathBuf,
        /// What to do.
        advice: String,
        /// What is wrong with it.
        source: SnapshotError,
    },
    /// Entries between snapshot and log are gone.
    #[error(
        "the log begins at entry {first_log_index}, but the newest snapshot in {path} ends at {snapshot_index}: put the newer snapshot back; or, {}",
        recovery_advice(path)
    )]
    LogGap {
        /// The snapshot directory.
        path: PathBuf,
        /// The first entry of the log.
        first_log_index: u64,
        /// The last entry of the snapshot; 0 when there is none.
        snapshot_index: u64,
    },
    /// Acknowledged entries are gone.
    #[error(
        "the log on the disk ends at entry {found}, but entry {acknowledged} was acknowledged: the disk lost synced data; {}",
        recovery_advice(log)
    )]
    EntriesLost {
        /// The log directory.
        log: PathBuf,
        /// The last entry found.
        found: u64,
        /// The last entry acknowledged.
        acknowledged: u64,
    },
    /// The log of a server that was a member is empty.
    #[error(
        "the log in {path} is empty, but this server had entries: the disk was lost; restore the directory from a \
         backup of this server, or remove all of {path} to start with empty state"
    )]
    LogLost {
        /// The data directory.
        path: PathBuf,
    },
    /// `peers.json` or `recovered.json` is invalid.
    #[error("{path} cannot be used: {reason}")]
    InvalidPeersFile {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// A log entry cannot be applied, so the state machine has stopped.
    #[error("{0}")]
    Halted(Arc<str>),
    /// openraft did not start.
    #[error("cannot start Raft: {}", nomadd_text::without_errno(.0))]
    Start(String),
}

/// An error changing the Raft membership.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MembershipError {
    /// This server is not the leader.
    #[error("this server is not the leader{}", leader.as_ref().map_or_else(|| ", and none is known: try again".to_owned(), |leader| format!(": ask {} at {}", leader.server.name, leader.server.address)))]
    NotLeader {
        /// The leader, when known.
        leader: Option<Leader>,
    },
    /// Another change is in progress.
    #[error("another membership change is in progress: try again in a moment")]
    Busy,
    /// This server already belongs to a cluster with other servers.
    #[error(
        "this server is already in a cluster with {servers} and cannot bootstrap another; does bootstrap_expect \
         differ between servers?"
    )]
    AlreadyBootstrapped {
        /// Its servers.
        servers: String,
    },
    /// The list does not name this server, or names one twice.
    #[error("cannot bootstrap a cluster with these servers: {reason}")]
    InvalidServerList {
        /// What is wrong with it.
        reason: String,
    },
    /// No member has this id.
    #[error("no server of this cluster has the id {id}")]
    UnknownServer {
        /// The id.
        id: ServerId,
    },
    /// A member has that name or address under another id.
    #[error(
        "{} at {} has the id {joining_id}, but this cluster knows {} at {} as {member_id}: its disk was lost or another server took its place; remove the old one first (operator raft remove-peer -peer-id {member_id})", joining.name, joining.address, member.name, member.address
    )]
    IdConflict {
        /// The joining server.
        joining: Box<Server>,
        /// Its id.
        joining_id: ServerId,
        /// The member.
        member: Box<Server>,
        /// The member's id.
        member_id: ServerId,
    },
    /// Two live servers have the same id.
    #[error(
        "the servers at {first} and {second} both have the id {id}: a data directory was copied; stop one of the \
         two, clear the raft directory of the copy, and let it join as a new server"
    )]
    DuplicateId {
        /// The id.
        id: ServerId,
        /// The first server's address.
        first: String,
        /// The second server's address.
        second: String,
    },
    /// A different server responds at the address.
    #[error("the server at {address} is {found}, not {expected}")]
    WrongServer {
        /// The address.
        address: String,
        /// The id of the server that responded.
        found: ServerId,
        /// The expected id.
        expected: ServerId,
    },
    /// The server takes no part in Raft, for example because its data was lost or copied.
    #[error("server {name} is excluded from Raft: {reason}")]
    Excluded {
        /// Its name.
        name: String,
        /// The reason that the server gave.
        reason: String,
    },
    /// It cannot be reached.
    #[error("server {name} at {address} cannot be reached: {reason}")]
    Unreachable {
        /// Its name.
        name: String,
        /// Its address.
        address: String,
        /// The connection error.
        reason: String,
    },
    /// The change would leave no voter.
    #[error("{id} is the only voter: a cluster needs at least one")]
    LastVoter {
        /// The id.
        id: ServerId,
    },
    /// The remaining voters would have no quorum.
    #[error(
        "{name} is needed for quorum while the leader cannot reach {unreachable}: first remove the servers that will not \
         return (operator raft remove-peer), or wait until they are back"
    )]
    QuorumRequired {
        /// The name of the server to remove.
        name: String,
        /// The names of the unreachable voters.
        unreachable: String,
    },
    /// A leadership transfer failed.
    #[error("the leadership transfer to {to} timed out: {reason}")]
    TransferFailed {
        /// The name of the intended leader.
        to: String,
        /// The likely cause.
        reason: &'static str,
    },
    /// Leadership was lost, so the change may or may not have been committed.
    #[error("leadership was lost; the membership change may have been committed, so check before retrying")]
    Uncertain,
    /// The change cannot be written to the log.
    #[error(transparent)]
    Propose(#[from] ProposeError),
}

/// The leader's id and address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Leader {
    /// Its id.
    pub id: ServerId,
    /// Its name and address, when known.
    pub server: Server,
}

/// Why a command was not written.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ProposeError {
    /// This server is not the leader.
    #[error("this server is not the leader{}", leader.as_ref().map_or_else(|| ", and none is known: try again".to_owned(), |leader| format!(": ask {} at {}", leader.server.name, leader.server.address)))]
    NotLeader {
        /// The leader, when known.
        leader: Option<Leader>,
    },
    /// This server is the leader, but has briefly lost contact with a quorum.
    #[error("the leader briefly lost contact with a quorum of servers, and nothing was written: try again")]
    NoQuorum,
    /// The disk has too little free space.
    #[error(
        "no space to write to {path}: {free} free, {needed} needed; free some space on that file system, and writes \
         resume automatically"
    )]
    DiskFull {
        /// The data directory.
        path: PathBuf,
        /// The free space.
        free: ByteSize,
        /// The required free space.
        needed: ByteSize,
    },
    /// The log cannot be written and is being reopened.
    #[error(
        "the log cannot be written ({}): this write may or may not have been committed; reads continue, and writes resume when the disk recovers",
        nomadd_text::without_errno(reason)
    )]
    Storage {
        /// What failed.
        reason: Arc<str>,
    },
    /// Leadership was lost, so the write may or may not have been committed.
    #[error("leadership was lost; the write may have been committed, so check before retrying")]
    Uncertain,
    /// The command is too large for one entry.
    #[error("the command is {size}, but a log entry can hold at most {max}: split it")]
    TooLarge {
        /// Its size.
        size: ByteSize,
        /// The limit.
        max: ByteSize,
    },
    /// Not all servers support the command's command set (a numbered group of Raft commands) yet.
    #[error(
        "this needs command set {needed}, and the cluster uses set {enabled} until every server runs a release that knows set {needed}"
    )]
    CommandSetNotEnabled {
        /// The command set that the command belongs to.
        needed: CommandSet,
        /// The set that the cluster may use.
        enabled: CommandSet,
    },
    /// Too many writes are in flight.
    #[error("too many writes are waiting for the disk: try again in a moment")]
    Busy,
    /// The command cannot be serialized.
    #[error("the command cannot be encoded: {reason}")]
    Encode {
        /// The encoder's error.
        reason: Arc<str>,
    },
    /// Raft has been shut down.
    #[error("this server is shutting down: use another server, or try again when it is back")]
    Stopped,
}

/// Why a snapshot cannot be written, read or restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// Reading or writing failed.
    #[error("cannot {operation}")]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// Why it failed.
        source: io::Error,
    },
    /// It is not a snapshot.
    #[error("this is not a snapshot of nomadd: its header is not recognized")]
    NotASnapshot,
    /// The snapshot has another release's format.
    #[error("the snapshot has format {found}, this release reads {supported}: use the release that wrote it")]
    UnsupportedFormat {
        /// The format found.
        found: u8,
        /// The format that this release reads.
        supported: u8,
    },
    /// The snapshot needs a newer command set.
    #[error(
        "the snapshot comes from a cluster that uses command set {found}, and only sets up to {supported} can be used \
         here: run the release that wrote it on every server"
    )]
    UnsupportedCommandSet {
        /// The set that the cluster of the snapshot uses.
        found: CommandSet,
        /// The newest set that can be used.
        supported: CommandSet,
    },
    /// It is corrupt or truncated.
    #[error("the snapshot is damaged: {0}")]
    Damaged(String),
    /// It is too large.
    #[error("the snapshot is larger than {0}")]
    TooLarge(ByteSize),
    /// The state store's tables in it cannot be read.
    #[error("the tables of the snapshot cannot be read")]
    State(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The caller's check of its content failed.
    #[error("{0}")]
    Rejected(String),
    /// Another snapshot is being restored.
    #[error("a snapshot is being restored: try again when the restore has finished")]
    Restoring,
    /// This server cannot accept a restore now.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Raft could not restart with the restored state.
    #[error("the restored state could not be started: {0}")]
    Start(String),
    /// The thread that writes or decodes the snapshot did not finish, as during a shutdown.
    #[error("the snapshot operation was interrupted: {0}")]
    Interrupted(String),
}
