//! The type configuration for openraft. These types are private; `handle.rs` and `membership.rs` have the public ones.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use nomadd_model::Time;
use nomadd_state::{Command, Response};
use openraft::impls::{BoxedErrorSource, InlineBatch, OneshotResponder};
use openraft::vote::{RaftLeaderId, leader_id_std};
use openraft::{OptionalSend, RaftTypeConfig};

use crate::membership::{Server, ServerId};

/// openraft's type configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RaftTypes;

impl RaftTypeConfig for RaftTypes {
    type D = Proposal;
    type R = Response;
    type NodeId = ServerId;
    type Node = Server;
    type Term = u64;
    type LeaderId = leader_id_std::LeaderId<u64, ServerId>;
    type Vote = openraft::Vote<Self::LeaderId>;
    type Payload = openraft::EntryPayload<Proposal, ServerId, Server>;
    type Entry = openraft::Entry<<Self::LeaderId as RaftLeaderId>::Committed, Self::Payload>;
    type AsyncRuntime = crate::async_runtime::RaftRuntime;
    type Responder<T>
        = OneshotResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

pub(crate) type LogId = openraft::type_config::alias::LogIdOf<RaftTypes>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<RaftTypes>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<RaftTypes>;
pub(crate) type Payload = openraft::EntryPayload<Proposal, ServerId, Server>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<RaftTypes>;
pub(crate) type Membership = openraft::Membership<ServerId, Server>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<RaftTypes>;

/// A command and its timestamp, until the thread that applies entries takes them.
type DecodedCommand = Mutex<Option<(Time, Command)>>;

/// A command in the log. The proposer encodes it once and also keeps the decoded value for its own apply thread.
/// Entries read from disk have only the encoding.
#[derive(Clone)]
pub(crate) struct Proposal {
    /// The timestamp and the command, encoded as they are in the log.
    pub(crate) encoded: Bytes,
    decoded: Option<Arc<DecodedCommand>>,
}

impl Proposal {
    pub(crate) fn new(encoded: Bytes, now: Time, command: Command) -> Self {
        Self { encoded, decoded: Some(Arc::new(Mutex::new(Some((now, command))))) }
    }
    pub(crate) const fn from_encoded(encoded: Bytes) -> Self {
        Self { encoded, decoded: None }
    }
    /// Takes the decoded command. It is available only once, and only in the proposing process.
    pub(crate) fn take_decoded(&self) -> Option<(Time, Command)> {
        self.decoded.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl fmt::Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command of {} bytes", self.encoded.len())
    }
}
impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

/// The id of an entry.
pub(crate) fn log_id(term: u64, index: u64) -> LogId {
    LogId::new_term_index(term, index)
}
