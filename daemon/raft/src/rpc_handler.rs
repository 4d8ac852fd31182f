//! Handles Raft RPCs from other servers: appends, votes, snapshots and control messages.
//!
//! Servers that must be excluded (take no part in Raft) are rejected here with an explanation: one that was removed,
//! one that lost its log, or one that duplicates another's id. openraft sees only the requests that pass. The handlers
//! run on the agent's runtime, called by its RPC service.
//!
//! `Core` is the running openraft instance with its log. An `instance` number is random and identifies one run of a
//! server process. A `stream` is one pipeline of appends.

mod incoming;
mod order;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::BoxFuture;
use nomadd_rpc::{Method, RpcError, encode};
use openraft::async_runtime::WatchReceiver as _;
use openraft::errors::Fatal;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest};
use openraft::{Instant as _, ServerState};
use serde::Serialize;
use tokio::time::Instant;

pub(crate) use incoming::IncomingSnapshot;
pub(crate) use order::AppendOrder;

use crate::handle::Raft;
use crate::membership::{ServerId, is_sole_voter};
use crate::shared::{Core, NodeShared};
use crate::types::{RaftTypes, Vote};
use crate::wire::{
    self, AppendResponse, ControlMessage, ControlResponse, Header, RejectReason, Rejection, Reply, SnapshotChunk,
    WireVoteRequest, WireVoteResponse,
};

/// A server that was in contact within this time counts as alive.
const LIVENESS_WINDOW: Duration = Duration::from_secs(3);
/// The error for a server whose directory was copied while it was the only server, and restored after others joined.
const STALE_COPY_MESSAGE: &str = "this server's data directory is an old copy from before other servers joined it, and they have continued \
     without it: stop its agent, move DATA_DIR/server away, and start it with the configuration of the others; it \
     then joins as a new server";

/// Tracks which process uses each server id, to detect copied data directories.
#[derive(Debug, Default)]
pub(crate) struct SenderTracker(Mutex<HashMap<ServerId, Claimants>>);

/// The processes that claim one server id.
#[derive(Debug, Default)]
struct Claimants {
    /// The process that was last accepted for this id.
    last_accepted: Option<Sender>,
    /// The instance number of a competing process, and when it was first seen.
    competitor: Option<(u64, Instant)>,
}

#[derive(Debug)]
struct Sender {
    instance: u64,
    address: String,
    last_seen: Instant,
}

fn reject<T>(reason: RejectReason, text: impl Into<String>) -> Reply<T> {
    Reply::Rejected(Rejection { reason, message: text.into() })
}
fn stopped_reply<T>(error: impl std::fmt::Display) -> Reply<T> {
    reject(RejectReason::Unavailable, format!("Raft has stopped there: {error}"))
}
fn encode_reply<T: Serialize>(reply: &Reply<T>) -> Result<Vec<u8>, RpcError> {
    Ok(encode(reply)?)
}

impl Raft {
    /// Handles a `Raft*` method from another server. Returns an error only for a malformed request.
    pub fn handle_rpc<'a>(&'a self, method: Method, request: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, RpcError>> {
        Box::pin(self.dispatch(method, request))
    }

    async fn dispatch(&self, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
        let shared = self.shared();
        match method {
            Method::RaftAppend => {
                let decoded = wire::decode_append(request);
                let (append_header, entries) =
                    decoded.map_err(|reason| RpcError::Refused(format!("invalid append request: {reason}")))?;
                let core = match admit::<AppendResponse>(shared, &append_header.header, RequestKind::Append) {
                    Ok(core) => core,
                    Err(rejection) => return encode_reply(&rejection),
                };
                let request = AppendEntriesRequest {
                    vote: append_header.vote.into(),
                    prev_log_id: wire::from_wire_log_id(append_header.prev_log_id),
                    entries,
                    leader_commit: wire::from_wire_log_id(append_header.leader_commit),
                };
                let arrived_at = Instant::now();
                let order_guard = shared
                    .append_order
                    .wait_for_predecessors(append_header.header.instance, append_header.stream, append_header.sequence)
                    .await;
                let mut response = std::pin::pin!(core.raft.append_entries(request));
                // The first poll submits the append, so the next one may follow before this one is durable.
                let immediate = std::future::poll_fn(|context| {
                    Poll::Ready(match response.as_mut().poll(context) {
                        Poll::Ready(response) => Some(response),
                        Poll::Pending => None,
                    })
                });
                let immediate = immediate.await;
                drop(order_guard);
                let response = match immediate {
                    Some(response) => response,
                    None => response.await,
                };
                if let Ok(
                    AppendEntriesResponse::Success
                    | AppendEntriesResponse::PartialSuccess(_)
                    | AppendEntriesResponse::Conflict,
                ) = response
                {
                    shared.record_leader_contact(arrived_at);
                }
                encode_reply(&match response {
                    Ok(AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_)) => {
                        Reply::Accepted(AppendResponse::Success)
                    }
                    Ok(AppendEntriesResponse::Conflict) => Reply::Accepted(AppendResponse::Conflict),
                    Ok(AppendEntriesResponse::HigherVote(vote)) => {
                        Reply::Accepted(AppendResponse::HigherVote((&vote).into()))
                    }
                    Err(error) => stopped_reply(error),
                })
            }
            Method::RaftVote | Method::RaftPreVote => {
                let wire_request: WireVoteRequest = wire::decode_message(request)?;
                encode_reply(&handle_vote(shared, method, wire_request).await)
            }
            Method::RaftSnapshot => {
                let wire_request: SnapshotChunk = wire::decode_message(request)?;
                let core = match admit::<wire::SnapshotChunkResponse>(shared, &wire_request.header, RequestKind::Append)
                {
                    Ok(core) => core,
                    Err(rejection) => return encode_reply(&rejection),
                };
                encode_reply(&incoming::receive_chunk(shared, &core, wire_request).await)
            }
            Method::RaftControl => encode_reply(&handle_control(shared, wire::decode_message(request)?).await),
            other => Err(RpcError::Refused(format!("{other} is not a Raft method"))),
        }
    }
}

/// The kind of an incoming request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RequestKind {
    Append,
    Vote,
}

/// Checks a request's sender and recipient, and returns the running Raft instance.
fn admit<T>(shared: &NodeShared, header: &Header, request_kind: RequestKind) -> Result<Arc<Core>, Reply<T>> {
    if header.to != shared.id {
        let text = format!("this is server {} ({}), not {}", shared.local_server.name, shared.id, header.to);
        return Err(reject(RejectReason::WrongServer, text));
    }
    let Some(core) = shared.core.load_full() else {
        return Err(reject(RejectReason::Unavailable, shared.unavailable_reason.load().to_string()));
    };
    match shared.exclusion_reason() {
        // A leader that replicates to this server has added it again.
        Some((RejectReason::Removed, _)) if request_kind == RequestKind::Append => shared.clear_removal(),
        Some((_, text)) => return Err(reject(RejectReason::Unavailable, format!("it is excluded from Raft: {text}"))),
        None if request_kind == RequestKind::Append && is_stale_sole_leader(shared, &core, header) => {
            shared.exclude(RejectReason::LostLog, STALE_COPY_MESSAGE);
            return Err(reject(RejectReason::Unavailable, format!("it is excluded from Raft: {STALE_COPY_MESSAGE}")));
        }
        None => {}
    }
    if let Some(rejection) = id_conflict(shared, &core, header) {
        if rejection.reason == RejectReason::DuplicateId {
            tracing::error!(server = %header.from, address = %header.address, "two processes have the same server id");
        }
        return Err(Reply::Rejected(rejection));
    }
    Ok(core)
}

/// Whether this server leads as the only voter while another leader with a newer membership replicates to it. Only this
/// server could have added other voters, so it has lost that part of its log, and its later writes must not mix with
/// theirs.
fn is_stale_sole_leader(shared: &NodeShared, core: &Core, header: &Header) -> bool {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let latest_membership = &metrics.membership_config;
    metrics.state == ServerState::Leader
        && is_sole_voter(latest_membership.membership(), shared.id)
        && header.membership_index > latest_membership.log_id().map(|id| id.index)
}

/// Whether the sender is a member but has an older membership than is committed here. A real leader knows all committed
/// entries.
fn sender_has_stale_copy(core: &Core, header: &Header) -> bool {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let committed = &metrics.committed_membership_config;
    let committed_index = committed.log_id().map_or(0, |id| id.index);
    committed.membership().get_node(&header.from).is_some()
        && header.membership_index.is_some_and(|sender_index| sender_index < committed_index)
}

/// Rejects the sender if another process has a better claim to its id. A recent contact from another address may be the
/// same server before it moved, so it counts as a duplicate only once the old address is heard from again.
fn id_conflict(shared: &NodeShared, core: &Core, header: &Header) -> Option<Rejection> {
    let servers = shared.servers.load();
    let member = servers.get(&header.from)?;
    let mut senders = shared.senders.0.lock().unwrap_or_else(PoisonError::into_inner);
    let claimants = senders.entry(header.from).or_default();
    let is_other_process = |last_accepted: &&Sender| {
        last_accepted.instance != header.instance
            && last_accepted.address != header.address
            && last_accepted.address == member.address
    };
    let since_request = claimants
        .last_accepted
        .as_ref()
        .filter(is_other_process)
        .map(|last_accepted| last_accepted.last_seen.elapsed());
    // A leader also hears from followers through their responses, at the membership's address or the one discovered
    // since.
    let is_discovered = || shared.server(header.from).is_some_and(|found| found.address == header.address);
    let since_response = if member.address == header.address || is_discovered() {
        None
    } else {
        let metrics = core.raft.metrics();
        let metrics = metrics.borrow_watched();
        let contact = metrics.heartbeat.as_ref().and_then(|heartbeats| heartbeats.get(&header.from).copied().flatten());
        contact.map(|instant| instant.into_inner().elapsed())
    };
    let Some(since_contact) =
        since_request.into_iter().chain(since_response).min().filter(|since_contact| *since_contact < LIVENESS_WINDOW)
    else {
        claimants.last_accepted =
            Some(Sender { instance: header.instance, address: header.address.clone(), last_seen: Instant::now() });
        return None;
    };
    let competitor_first_seen = match claimants.competitor {
        Some((instance, competitor_first_seen)) if instance == header.instance => competitor_first_seen,
        _ => claimants.competitor.insert((header.instance, Instant::now())).1,
    };
    let (id, sender_address, known_address) = (header.from, &header.address, &member.address);
    let (reason, message) = if since_contact < competitor_first_seen.elapsed() {
        let message = format!(
            "this server at {sender_address} has the same id {id} as a server at {known_address}: its data directory \
             was copied; stop one of the two, clear the raft directory of the copy, and let it join as a new server"
        );
        (RejectReason::DuplicateId, message)
    } else {
        (
            RejectReason::Unavailable,
            format!(
                "server {id} was at {known_address} a moment ago: it is accepted at {sender_address} once the old \
                 address stops responding"
            ),
        )
    };
    Some(Rejection { reason, message })
}

/// Returns an explanation if the sender was removed by a membership newer than the one it knows.
fn removal_reason(shared: &NodeShared, core: &Core, header: &Header) -> Option<String> {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let committed = &metrics.committed_membership_config;
    let committed_index = committed.log_id().as_ref().map_or(0, |id| id.index);
    let is_member = |id| {
        committed.membership().get_node(&id).is_some() || metrics.membership_config.membership().get_node(&id).is_some()
    };
    if header.membership_index.is_none_or(|sender_index| committed_index <= sender_index)
        || !is_member(shared.id)
        || is_member(header.from)
    {
        return None;
    }
    Some(format!(
        "this server ({}, {}) was removed from the cluster at log entry {committed_index}: it can join again with its current data",
        header.name, header.from
    ))
}

async fn handle_vote(shared: &NodeShared, method: Method, wire_request: WireVoteRequest) -> Reply<WireVoteResponse> {
    let core = match admit(shared, &wire_request.header, RequestKind::Vote) {
        Ok(core) => core,
        Err(rejection) => return rejection,
    };
    if let Some(text) = removal_reason(shared, &core, &wire_request.header) {
        return reject(RejectReason::Removed, text);
    }
    let last_log_id = wire::from_wire_log_id(wire_request.last_log_id);
    // In a cluster's first election every log but the candidate's is empty. Later, an empty log was lost or belongs to
    // a new server, and neither may decide what was committed.
    if core.log.is_empty() && last_log_id.is_some_and(|last_log_id| last_log_id.index > 1) {
        return reject(
            RejectReason::Unavailable,
            "its log is empty, so it does not vote until the leader has replicated to it",
        );
    }
    let request = VoteRequest {
        vote: wire_request.vote.into(),
        last_log_id,
        leadership_transfer: wire_request.is_leadership_transfer,
    };
    let response =
        if method == Method::RaftVote { core.raft.vote(request).await } else { core.raft.pre_vote(request).await };
    match response {
        Ok(response) => Reply::Accepted(WireVoteResponse {
            vote: (&response.vote).into(),
            granted: response.vote_granted,
            last_log_id: wire::to_wire_log_id(response.last_log_id),
        }),
        Err(error) => stopped_reply(error),
    }
}

async fn handle_control(shared: &NodeShared, message: ControlMessage) -> Reply<ControlResponse> {
    let core = shared.core.load_full();
    let mut response = ControlResponse {
        id: shared.id,
        name: shared.local_server.name.clone(),
        instance: shared.instance,
        last_log_id: wire::to_wire_log_id(core.as_ref().and_then(|core| core.log.last())),
        // A removed server may rejoin with its data. One whose directory was lost or copied may not.
        exclusion: shared
            .exclusion_reason()
            .filter(|(reason, _)| *reason != RejectReason::Removed)
            .map(|(_, text)| text.to_string()),
        transfer_error: None,
    };
    match message {
        ControlMessage::Identify { header } => {
            if core.is_some_and(|core| sender_has_stale_copy(&core, &header)) {
                let stale_copy_message = || {
                    format!("{} has an old copy of its data directory, from before other servers joined", header.name)
                };
                response.exclusion.get_or_insert_with(stale_copy_message);
            }
        }
        ControlMessage::Exclude { header, rejection } => {
            if header.to != shared.id {
                return reject(
                    RejectReason::WrongServer,
                    format!("this is server {} ({})", shared.local_server.name, shared.id),
                );
            }
            if matches!(rejection.reason, RejectReason::Removed | RejectReason::LostLog | RejectReason::DuplicateId) {
                shared.exclude(rejection.reason, &rejection.message);
            }
        }
        ControlMessage::TransferLeader { header, vote, to, last_log_id } => {
            let core = match admit(shared, &header, RequestKind::Vote) {
                Ok(core) => core,
                Err(rejection) => return rejection,
            };
            let vote: Vote = vote.into();
            let request: TransferLeaderRequest<RaftTypes> =
                TransferLeaderRequest::new(vote, to, wire::from_wire_log_id(last_log_id));
            let handled: Result<_, Fatal<RaftTypes>> = core.raft.handle_transfer_leader(request).await;
            match handled {
                Ok(Ok(())) => {}
                Ok(Err(error)) => response.transfer_error = Some(error.to_string()),
                Err(error) => return stopped_reply(error),
            }
        }
    }
    Reply::Accepted(response)
}

/// Whether openraft currently considers this server the leader.
pub(crate) fn is_leader(core: &Core) -> bool {
    core.raft.server_metrics().borrow_watched().state == ServerState::Leader
}
