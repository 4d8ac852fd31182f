//! Implements openraft's network traits over `nomadd_rpc`.
//!
//! Appends are pipelined: each carries the id of its pipeline (`stream`) and its position there (`sequence`). Calls can
//! overtake each other, so the receiver reorders them (`rpc_handler/order.rs`). If a peer reports that this server is
//! excluded from Raft (it was removed, or its data was lost or copied), the reason is recorded for the operator.

mod snapshot;

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use nomadd_rpc::{Connection, Method, RpcError, encode};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError, StreamAppendResult,
    TransferLeaderError, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::{SnapshotOf, VoteOf};
use openraft::{EntryPayload, OptionalSend};
use serde::de::DeserializeOwned;

use crate::membership::{Server, ServerId};
use crate::shared::NodeShared;
use crate::snapshots::SnapshotFile;
use crate::types::{LogId, RaftTypes, Vote};
use crate::wire::{
    self, AppendHeader, AppendResponse, ControlMessage, ControlResponse, RejectReason, Rejection, Reply,
    WireVoteRequest, WireVoteResponse,
};

/// The number of appends in flight to one server. More would give smaller batches, not more throughput.
const MAX_APPENDS_IN_FLIGHT: usize = 4;
/// The timeout of an append. Heartbeats have openraft's own, shorter timeout.
const APPEND_TIMEOUT: Duration = Duration::from_secs(3);
/// Extra time per MiB of an append. A large entry is sent in one message, and would otherwise never arrive over a slow
/// link.
const APPEND_TIMEOUT_PER_MIB: Duration = Duration::from_secs(1);

/// Connects to the other servers of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct Network(pub(crate) Arc<NodeShared>);

/// The client for one other server.
#[derive(Clone, Debug)]
pub(crate) struct Peer {
    shared: Arc<NodeShared>,
    id: ServerId,
    /// The address when openraft created this client. Unless `has_fixed_address` is set, the latest address is looked
    /// up for each request.
    server: Server,
    has_fixed_address: bool,
}

/// A failed request to another server.
#[derive(Debug, thiserror::Error)]
pub(crate) enum PeerError {
    /// This server has no networking.
    #[error("server {id} at {address} cannot be reached: this server has no networking")]
    NoNetwork {
        /// The peer's id.
        id: ServerId,
        /// The peer's address.
        address: String,
    },
    /// The call failed.
    #[error("cannot reach server {name} ({id})")]
    Rpc {
        /// The peer's id.
        id: ServerId,
        /// Its name.
        name: String,
        /// The RPC error.
        source: RpcError,
    },
    /// The request timed out.
    #[error("server {name} ({id}) did not respond in time")]
    TimedOut {
        /// The peer's id.
        id: ServerId,
        /// Its name.
        name: String,
    },
    /// The peer rejected the request.
    #[error("server {name} ({id}) refuses: {reason}")]
    Rejected {
        /// The peer's id.
        id: ServerId,
        /// Its name.
        name: String,
        /// The peer's reason.
        reason: String,
    },
    /// The peer's log has lost entries that it had acknowledged.
    #[error(
        "server {name} ({id}) has lost log entries that it had acknowledged: its disk was lost or replaced by an \
         old copy; remove it from the cluster (operator raft remove-peer), stop its agent, move DATA_DIR/server/raft \
         away there, and start it with the address of another server in server_join: it joins as a new server"
    )]
    LogReverted {
        /// The peer's id.
        id: ServerId,
        /// Its name.
        name: String,
    },
}

impl PeerError {
    fn to_openraft_error(&self) -> RPCError<RaftTypes> {
        match self {
            Self::Rpc { source, .. } if source.may_have_taken_effect() => RPCError::Network(NetworkError::new(self)),
            Self::TimedOut { .. } => RPCError::Network(NetworkError::new(self)),
            _ => RPCError::Unreachable(Unreachable::new(self)),
        }
    }
}

impl Peer {
    pub(crate) fn new(shared: Arc<NodeShared>, id: ServerId, server: Server) -> Self {
        Self { shared, id, server, has_fixed_address: false }
    }
    /// A client for the server at exactly this address, regardless of the membership.
    pub(crate) fn with_fixed_address(shared: Arc<NodeShared>, id: ServerId, server: &Server) -> Self {
        Self { shared, id, server: server.clone(), has_fixed_address: true }
    }

    fn server(&self) -> Server {
        if self.has_fixed_address {
            return self.server.clone();
        }
        self.shared.server(self.id).unwrap_or_else(|| self.server.clone())
    }

    fn connection(&self, is_for_snapshots: bool) -> Result<Arc<dyn Connection>, PeerError> {
        let server = self.server();
        match &self.shared.peers {
            Some(peers) => Ok(peers.connection(&server, is_for_snapshots)),
            None => Err(PeerError::NoNetwork { id: self.id, address: server.address }),
        }
    }

    /// Sends a request. If the response excludes this server, records that.
    async fn request<A: DeserializeOwned>(
        &self,
        method: Method,
        request: Vec<u8>,
        timeout: Duration,
    ) -> Result<A, PeerError> {
        let (id, name) = (self.id, || self.server().name);
        let connection = self.connection(method == Method::RaftSnapshot)?;
        let response = tokio::time::timeout(timeout, connection.call(method, request)).await;
        let rpc_error = |source| PeerError::Rpc { id, name: name(), source };
        let response = response.map_err(|_| PeerError::TimedOut { id, name: name() })?.map_err(rpc_error)?;
        match nomadd_rpc::decode::<Reply<A>>(&response).map_err(|error| rpc_error(error.into()))? {
            Reply::Accepted(response) => Ok(response),
            Reply::Rejected(Rejection { reason, message }) => {
                if matches!(reason, RejectReason::Removed | RejectReason::LostLog | RejectReason::DuplicateId) {
                    self.shared.exclude(reason, &message);
                }
                Err(PeerError::Rejected { id, name: name(), reason: message })
            }
        }
    }

    /// Sends one append request.
    async fn append(
        &self,
        (stream, sequence): (u64, u64),
        request: AppendEntriesRequest<RaftTypes>,
    ) -> Result<StreamAppendResult<RaftTypes>, RPCError<RaftTypes>> {
        let AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
        let term = vote.leader_id.term;
        let acknowledged = self.shared.acknowledged(self.id, term);
        let last_log_id = entries.last().map_or(prev_log_id, |entry| Some(entry.log_id));
        let header = AppendHeader {
            header: self.shared.request_header(self.id),
            stream,
            sequence,
            vote: (&vote).into(),
            prev_log_id: wire::to_wire_log_id(prev_log_id),
            leader_commit: wire::to_wire_log_id(leader_commit),
        };
        let request = wire::write_append(&header, &entries);
        drop(entries);
        let rpc_error = |source| PeerError::Rpc { id: self.id, name: self.server().name, source }.to_openraft_error();
        let request = request.map_err(rpc_error)?;
        let timeout = APPEND_TIMEOUT + APPEND_TIMEOUT_PER_MIB * (request.len() >> 20) as u32;
        let response = self.request(Method::RaftAppend, request, timeout).await;
        match response.map_err(|error| error.to_openraft_error())? {
            AppendResponse::Success => {
                self.shared.record_acknowledged(self.id, term, last_log_id);
                Ok(Ok(last_log_id))
            }
            AppendResponse::Conflict => {
                let Some(previous) = prev_log_id else {
                    // Nothing comes before the first entry, so nothing can conflict with it.
                    return Err(rpc_error(RpcError::Refused("it reported a conflict before the first entry".into())));
                };
                if Some(previous) <= acknowledged {
                    let error = PeerError::LogReverted { id: self.id, name: self.server().name };
                    tracing::error!(%error, "excluding a server from Raft");
                    let text = "this server's log has lost entries that it had acknowledged: its disk was lost, or its \
                         data directory was replaced by an old copy; remove it from the cluster (operator raft \
                         remove-peer), stop its agent, move DATA_DIR/server/raft away, and start it with the address \
                         of another server in server_join: it joins as a new server";
                    self.notify_excluded(Rejection { reason: RejectReason::LostLog, message: text.to_owned() }).await;
                    return Err(error.to_openraft_error());
                }
                if sequence > 0 || Some(previous) <= self.shared.acknowledged(self.id, term) {
                    // This append overtook its predecessors. Reporting a conflict would resend large entries that are
                    // still in flight. A real conflict shows up in the first append of the next stream.
                    let timed_out = PeerError::TimedOut { id: self.id, name: self.server().name };
                    return Err(timed_out.to_openraft_error());
                }
                Ok(Err(StreamAppendError::Conflict(previous)))
            }
            AppendResponse::HigherVote(vote) => Ok(Err(StreamAppendError::HigherVote(vote.into()))),
        }
    }

    async fn request_vote(
        &self,
        method: Method,
        request: VoteRequest<RaftTypes>,
        timeout: Duration,
    ) -> Result<VoteResponse<RaftTypes>, RPCError<RaftTypes>> {
        let wire_request = WireVoteRequest {
            header: self.shared.request_header(self.id),
            vote: (&request.vote).into(),
            last_log_id: wire::to_wire_log_id(request.last_log_id),
            is_leadership_transfer: request.leadership_transfer,
        };
        let rpc_error = |source| PeerError::Rpc { id: self.id, name: self.server().name, source }.to_openraft_error();
        let request = encode(&wire_request).map_err(|error| rpc_error(error.into()))?;
        let response: WireVoteResponse =
            self.request(method, request, timeout).await.map_err(|error| error.to_openraft_error())?;
        let vote: Vote = response.vote.into();
        Ok(VoteResponse::new(vote, wire::from_wire_log_id(response.last_log_id), response.granted))
    }

    /// Sends a control message and returns the response.
    pub(crate) async fn send_control(
        &self,
        message: &ControlMessage,
        timeout: Duration,
    ) -> Result<ControlResponse, PeerError> {
        let rpc_error = |source| PeerError::Rpc { id: self.id, name: self.server().name, source };
        let request = encode(message).map_err(|error| rpc_error(error.into()))?;
        self.request(Method::RaftControl, request, timeout).await
    }

    /// Notifies a server that it is excluded, on a best-effort basis.
    pub(crate) async fn notify_excluded(&self, rejection: Rejection) {
        let message = ControlMessage::Exclude { header: self.shared.request_header(self.id), rejection };
        if let Err(error) = self.send_control(&message, Duration::from_secs(2)).await {
            tracing::debug!(error = &error as &dyn std::error::Error, "cannot notify a server that it is excluded");
        }
    }
}

impl RaftNetworkFactory<RaftTypes> for Network {
    type Network = Peer;
    async fn new_client(&mut self, id: ServerId, server: &Server) -> Peer {
        Peer::new(Arc::clone(&self.0), id, server.clone())
    }
}

impl RaftNetworkV2<RaftTypes> for Peer {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<RaftTypes>,
        _option: RPCOption,
    ) -> Result<AppendEntriesResponse<RaftTypes>, RPCError<RaftTypes>> {
        self.append((0, 0), request).await.map(AppendEntriesResponse::from)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<RaftTypes>, RPCError<RaftTypes>>>, RPCError<RaftTypes>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<RaftTypes>> + OptionalSend + Unpin + 'static,
    {
        let stream = self.shared.stream_counter.fetch_add(1, Ordering::Relaxed) + 1;
        let peer = &*self;
        let responses = input
            .enumerate()
            .map(move |(sequence, request)| peer.append((stream, sequence as u64), request))
            .buffered(MAX_APPENDS_IN_FLIGHT);
        let responses: BoxStream<'s, _> = Box::pin(responses);
        Box::pin(std::future::ready(Ok(responses)))
    }

    async fn vote(
        &mut self,
        request: VoteRequest<RaftTypes>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftTypes>, RPCError<RaftTypes>> {
        self.request_vote(Method::RaftVote, request, option.hard_ttl()).await
    }
    async fn pre_vote(
        &mut self,
        request: VoteRequest<RaftTypes>,
        option: RPCOption,
    ) -> Result<VoteResponse<RaftTypes>, RPCError<RaftTypes>> {
        self.request_vote(Method::RaftPreVote, request, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<RaftTypes>,
        snapshot: SnapshotOf<RaftTypes, SnapshotFile>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<RaftTypes>, StreamingError<RaftTypes>> {
        tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = snapshot::send(self, vote, snapshot.snapshot) => sent,
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<RaftTypes>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<RaftTypes>, RPCError<RaftTypes>> {
        let message = ControlMessage::TransferLeader {
            header: self.shared.request_header(self.id),
            vote: request.from_leader().into(),
            to: *request.to_node_id(),
            last_log_id: wire::to_wire_log_id(request.last_log_id().copied()),
        };
        let response =
            self.send_control(&message, option.hard_ttl()).await.map_err(|error| error.to_openraft_error())?;
        Ok(match response.transfer_error {
            None => Ok(()),
            Some(reason) => {
                tracing::warn!(%reason, server = %response.name, "the leadership transfer failed");
                let actual: Option<LogId> = wire::from_wire_log_id(response.last_log_id);
                Err(TransferLeaderError::LogNotFlushed { expected: request.last_log_id().copied(), actual })
            }
        })
    }

    fn backoff(&self) -> Option<Backoff> {
        Some(Backoff::new(nomadd_runtime::Backoff::new(Duration::from_millis(20), Duration::from_millis(400))))
    }
}

/// The approximate size of an entry on the wire, in bytes.
pub(crate) fn wire_size(payload: &EntryPayload<crate::types::Proposal, ServerId, Server>) -> u64 {
    match payload {
        EntryPayload::Normal(proposal) => proposal.encoded.len() as u64 + 32,
        _ => 512,
    }
}
