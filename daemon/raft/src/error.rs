//! What goes wrong, for those above: at opening, at proposing, with snapshots. Each says what to do.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use nomadd_state::CommandSet;

use crate::folder::begin_anew;
use crate::log::LogError;
use crate::membership::{Server, ServerId};
use crate::space::Size;

/// Why the room does not open.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The file system failed.
    #[error("cannot {what} {path}")]
    Io {
        /// What was tried.
        what: &'static str,
        /// Where.
        path: PathBuf,
        /// Why it failed.
        source: io::Error,
    },
    /// Another process has it.
    #[error("data directory {path} is in use by pid {pid}: stop that process, or give this agent another data_dir")]
    InUse {
        /// The folder.
        path: PathBuf,
        /// The process that holds the lock.
        pid: String,
    },
    /// Another release made it.
    #[error(
        "data directory {path} has format {found}, this release reads format {known}: run the release that wrote \
         it, or give this agent another data_dir"
    )]
    Version {
        /// The folder.
        path: PathBuf,
        /// What it says.
        found: u64,
        /// What this release reads.
        known: u64,
    },
    /// The version file is not one.
    #[error("{path} is damaged: {reason}; restore it from a backup of this server's data directory")]
    Folder {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// The log cannot be read.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The newest snapshot cannot be read.
    #[error("snapshot {path} cannot be used: {next}")]
    Snapshot {
        /// The file.
        path: PathBuf,
        /// What to do.
        next: String,
        /// What is wrong with it.
        source: SnapshotError,
    },
    /// Entries between snapshot and log are gone.
    #[error(
        "the log begins at entry {first}, but the newest snapshot in {path} ends at {index}: put the newer snapshot back; or, {}",
        begin_anew(path)
    )]
    Gap {
        /// The folder of the snapshots.
        path: PathBuf,
        /// The first entry of the log.
        first: u64,
        /// The last entry of the snapshot; 0 when there is none.
        index: u64,
    },
    /// Acknowledged entries are gone.
    #[error(
        "the log on the disk ends at entry {found}, but entry {applied} was acknowledged: the disk lost synced data; {}",
        begin_anew(log)
    )]
    Lost {
        /// The folder of the log.
        log: PathBuf,
        /// The last entry found.
        found: u64,
        /// The last entry applied.
        applied: u64,
    },
    /// The log of a server that was a member is empty.
    #[error(
        "the log in {path} is empty, but this server had entries: the disk was lost; restore the directory from a \
         backup of this server, or remove all of {path} to start with empty state"
    )]
    Emptied {
        /// The folder.
        path: PathBuf,
    },
    /// The operator's list of servers cannot be used.
    #[error("{path} cannot be used: {reason}")]
    Peers {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        reason: String,
    },
    /// An entry cannot be applied.
    #[error("{0}")]
    Halted(Arc<str>),
    /// openraft did not start.
    #[error("cannot start Raft: {}", nomadd_text::without_errno(.0))]
    Start(String),
}

/// Why the servers of the cluster are not changed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum MembershipError {
    /// Another server leads, or none.
    #[error("this server is not the leader{}", leader.as_ref().map_or_else(|| ", and none is known: try again".to_owned(), |leader| format!(": ask {} at {}", leader.server.name, leader.server.address)))]
    NotLeader {
        /// The leader, when known.
        leader: Option<Leader>,
    },
    /// A change is under way.
    #[error("another membership change is in progress: try again in a moment")]
    Busy,
    /// A cluster exists already, with other servers.
    #[error(
        "this server is already in a cluster with {servers} and cannot bootstrap another; does bootstrap_expect \
         differ between servers?"
    )]
    Bootstrapped {
        /// Its servers.
        servers: String,
    },
    /// The list does not name this server, or names one twice.
    #[error("cannot bootstrap a cluster with these servers: {reason}")]
    List {
        /// What is wrong with it.
        reason: String,
    },
    /// Nobody has that id.
    #[error("no server of this cluster has the id {id}")]
    Unknown {
        /// The id.
        id: ServerId,
    },
    /// A member has that name or address under another id.
    #[error(
        "{} at {} has the id {found}, but this cluster knows {} at {} as {known}: its disk was lost or another server took its place; remove the old one first (operator raft remove-peer -peer-id {known})", newcomer.name, newcomer.address, member.name, member.address
    )]
    Known {
        /// The newcomer.
        newcomer: Box<Server>,
        /// Its id.
        found: ServerId,
        /// The member.
        member: Box<Server>,
        /// The member's id.
        known: ServerId,
    },
    /// The same id is alive at two addresses.
    #[error(
        "the servers at {first} and {second} both have the id {id}: a data directory was copied; stop one of the \
         two, clear the raft directory of the copy, and let it join as a new server"
    )]
    Cloned {
        /// The id.
        id: ServerId,
        /// One address.
        first: String,
        /// The other.
        second: String,
    },
    /// Another server answers there.
    #[error("the server at {address} is {found}, not {id}")]
    Stranger {
        /// Where.
        address: String,
        /// Who answers.
        found: ServerId,
        /// Who was expected.
        id: ServerId,
    },
    /// The server takes no part.
    #[error("server {name} is excluded from Raft: {reason}")]
    Refused {
        /// Its name.
        name: String,
        /// Its reason.
        reason: String,
    },
    /// It cannot be reached.
    #[error("server {name} at {address} cannot be reached: {reason}")]
    Unreachable {
        /// Its name.
        name: String,
        /// Its address.
        address: String,
        /// Why.
        reason: String,
    },
    /// The cluster would be without a voter.
    #[error("{id} is the only voter: a cluster needs at least one")]
    LastVoter {
        /// The id.
        id: ServerId,
    },
    /// Those that are left would have no majority.
    #[error(
        "{name} is needed for quorum while the leader cannot reach {silent}: first remove the servers that will not \
         return (operator raft remove-peer), or wait until they are back"
    )]
    Needed {
        /// The name of the one that was to go.
        name: String,
        /// The names of the voters that are not heard.
        silent: String,
    },
    /// Leadership did not move.
    #[error("the leadership transfer to {to} timed out: {reason}")]
    NotMoved {
        /// To whom, by name.
        to: String,
        /// What is known.
        reason: &'static str,
    },
    /// It may or may not have happened.
    #[error("leadership was lost; the membership change may have been committed, so check before retrying")]
    Uncertain,
    /// It cannot be written.
    #[error(transparent)]
    Refuse(#[from] ProposeError),
}

/// Where the leader is.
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
    /// Another server leads, or none.
    #[error("this server is not the leader{}", leader.as_ref().map_or_else(|| ", and none is known: try again".to_owned(), |leader| format!(": ask {} at {}", leader.server.name, leader.server.address)))]
    NotLeader {
        /// The leader, when known.
        leader: Option<Leader>,
    },
    /// This server leads, but no majority has answered it for a moment.
    #[error("the leader briefly lost contact with a quorum of servers, and nothing was written: try again")]
    NoMajority,
    /// Too little room.
    #[error(
        "no space to write to {path}: {free} free, {needed} needed; free some space on that file system, and writes \
         resume automatically"
    )]
    DiskFull {
        /// The data folder.
        path: PathBuf,
        /// What is free.
        free: Size,
        /// What must be.
        needed: Size,
    },
    /// The log cannot be written; the room is being opened again.
    #[error(
        "the log cannot be written ({}): this write may or may not have been committed; reads continue, and writes resume when the disk recovers",
        nomadd_text::without_errno(reason)
    )]
    Storage {
        /// What failed.
        reason: Arc<str>,
    },
    /// Leadership changed under way.
    #[error("leadership was lost; the write may have been committed, so check before retrying")]
    Uncertain,
    /// The command is too large for one entry.
    #[error("the command is {size}, but a log entry can hold at most {most}: split it")]
    TooLarge {
        /// Its size.
        size: Size,
        /// The limit.
        most: Size,
    },
    /// Not all servers can apply the command yet.
    #[error(
        "this needs command set {needed}, and the cluster uses set {used} until every server runs a release that knows set {needed}"
    )]
    NotYet {
        /// The set that the command is of.
        needed: CommandSet,
        /// The set that the cluster may use.
        used: CommandSet,
    },
    /// Too many writes are under way.
    #[error("too many writes are waiting for the disk: try again in a moment")]
    Busy,
    /// The command has no stored form.
    #[error("the command cannot be encoded: {reason}")]
    Encode {
        /// Why not.
        reason: Arc<str>,
    },
    /// The room was shut down.
    #[error("this server is shutting down: use another server, or try again when it is back")]
    Stopped,
}

/// Why a snapshot cannot be written, read or restored.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// Reading or writing failed.
    #[error("cannot {what}")]
    Io {
        /// What was tried.
        what: &'static str,
        /// Why it failed.
        source: io::Error,
    },
    /// It is not a snapshot.
    #[error("this is not a snapshot of nomadd: its header is not recognized")]
    Foreign,
    /// Another release made it.
    #[error("the snapshot has format {found}, this release reads {known}: use the release that wrote it")]
    Version {
        /// What it says.
        found: u8,
        /// What this release reads.
        known: u8,
    },
    /// A newer release made it.
    #[error(
        "the snapshot comes from a cluster that uses command set {found}, and only sets up to {known} can be used \
         here: run the release that wrote it on every server"
    )]
    Newer {
        /// The set that the cluster of the snapshot uses.
        found: CommandSet,
        /// The newest set that can be used.
        known: CommandSet,
    },
    /// It is damaged or cut.
    #[error("the snapshot is damaged: {0}")]
    Damaged(String),
    /// It is too large.
    #[error("the snapshot is larger than {0}")]
    TooLarge(Size),
    /// The tables in it cannot be read.
    #[error("the tables of the snapshot cannot be read")]
    State(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The caller's check of its content failed.
    #[error("{0}")]
    Rejected(String),
    /// Another one is being restored.
    #[error("a snapshot is being restored: try again when the restore has finished")]
    Restoring,
    /// This server cannot take it now.
    #[error(transparent)]
    Refused(#[from] ProposeError),
    /// The room did not start with it.
    #[error("the restored state could not be started: {0}")]
    Start(String),
}
