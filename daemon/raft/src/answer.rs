//! What other servers ask of this one: appends, votes, snapshots, and words about who takes part.
//!
//! Who must not take part is told so here, with a sentence: a server that was removed, one whose log was lost, one of two with
//! the same id. openraft sees only what passed. Called by the agent's RPC service, on its runtime.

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

pub(crate) use incoming::Incoming;
pub(crate) use order::Order;

use crate::handle::Raft;
use crate::membership::{ServerId, only_voter};
use crate::shared::{Core, Shared};
use crate::types::{Types, Vote};
use crate::wire::{self, AppendAnswer, Head, Refusal, Reply, SnapshotAsk, VoteAnswer, VoteAsk, Why, Word, WordAnswer};

/// A server that was heard so lately is alive.
const ALIVE: Duration = Duration::from_secs(3);
/// What a server is told that was alone when its folder was copied, and was not afterwards.
const OLD_COPY: &str = "this server's data directory is an old copy from before other servers joined it, and they have continued \
     without it: stop its agent, move DATA_DIR/server away, and start it with the configuration of the others; it \
     then joins as a new server";

/// Who was heard under which id.
#[derive(Debug, Default)]
pub(crate) struct Heard(Mutex<HashMap<ServerId, Speakers>>);

/// The processes that speak under one id.
#[derive(Debug, Default)]
struct Speakers {
    /// Who was taken for the server last.
    last: Option<Sender>,
    /// The instance of another one, and when it was first heard.
    rival: Option<(u64, Instant)>,
}

#[derive(Debug)]
struct Sender {
    instance: u64,
    address: String,
    at: Instant,
}

fn no<T>(why: Why, text: impl Into<String>) -> Reply<T> {
    Reply::No(Refusal { why, text: text.into() })
}
fn ended<T>(error: impl std::fmt::Display) -> Reply<T> {
    no(Why::Away, format!("Raft has stopped there: {error}"))
}
fn packed<T: Serialize>(reply: &Reply<T>) -> Result<Vec<u8>, RpcError> {
    Ok(encode(reply)?)
}

impl Raft {
    /// Answers a call of another server; only for the methods that begin with `Raft`. Errors: a request that is none.
    pub fn answer<'a>(&'a self, method: Method, request: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, RpcError>> {
        Box::pin(self.answered(method, request))
    }

    async fn answered(&self, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
        let shared = self.shared();
        match method {
            Method::RaftAppend => {
                let read = wire::read_append(request);
                let (head, entries) =
                    read.map_err(|reason| RpcError::Refused(format!("invalid append request: {reason}")))?;
                let core = match admit::<AppendAnswer>(shared, &head.head, Taking::Append) {
                    Ok(core) => core,
                    Err(refusal) => return packed(&refusal),
                };
                let request = AppendEntriesRequest {
                    vote: head.vote.into(),
                    prev_log_id: wire::plain_id(head.previous),
                    entries,
                    leader_commit: wire::plain_id(head.committed),
                };
                let arrived = Instant::now();
                let turn = shared.order.turn(head.head.instance, head.stream, head.place).await;
                let mut answer = std::pin::pin!(core.raft.append_entries(request));
                // The first poll hands it over; the next append may follow before this one is on the disk.
                let at_once = std::future::poll_fn(|context| {
                    Poll::Ready(match answer.as_mut().poll(context) {
                        Poll::Ready(answer) => Some(answer),
                        Poll::Pending => None,
                    })
                });
                let at_once = at_once.await;
                drop(turn);
                let answer = match at_once {
                    Some(answer) => answer,
                    None => answer.await,
                };
                if let Ok(
                    AppendEntriesResponse::Success
                    | AppendEntriesResponse::PartialSuccess(_)
                    | AppendEntriesResponse::Conflict,
                ) = answer
                {
                    shared.note_contact(arrived);
                }
                packed(&match answer {
                    Ok(AppendEntriesResponse::Success | AppendEntriesResponse::PartialSuccess(_)) => {
                        Reply::Yes(AppendAnswer::Done)
                    }
                    Ok(AppendEntriesResponse::Conflict) => Reply::Yes(AppendAnswer::Conflict),
                    Ok(AppendEntriesResponse::HigherVote(vote)) => Reply::Yes(AppendAnswer::Newer((&vote).into())),
                    Err(error) => ended(error),
                })
            }
            Method::RaftVote | Method::RaftPreVote => {
                let ask: VoteAsk = wire::read(request)?;
                packed(&vote(shared, method, ask).await)
            }
            Method::RaftSnapshot => {
                let ask: SnapshotAsk = wire::read(request)?;
                let core = match admit::<wire::SnapshotAnswer>(shared, &ask.head, Taking::Append) {
                    Ok(core) => core,
                    Err(refusal) => return packed(&refusal),
                };
                packed(&incoming::piece(shared, &core, ask).await)
            }
            Method::RaftTransfer => packed(&word(shared, wire::read(request)?).await),
            other => Err(RpcError::Refused(format!("{other} is not a Raft method"))),
        }
    }
}

/// What is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Taking {
    Append,
    Vote,
}

/// Whether a request may pass; the running consensus if so.
fn admit<T>(shared: &Shared, head: &Head, taking: Taking) -> Result<Arc<Core>, Reply<T>> {
    if head.to != shared.id {
        let text = format!("this is server {} ({}), not {}", shared.me.name, shared.id, head.to);
        return Err(no(Why::Stranger, text));
    }
    let Some(core) = shared.core.load_full() else {
        return Err(no(Why::Away, shared.trouble.load().to_string()));
    };
    match shared.refusal() {
        // A leader that appends to it has it among its members again.
        Some((Why::Removed, _)) if taking == Taking::Append => shared.wanted_again(),
        Some((_, text)) => return Err(no(Why::Away, format!("it is excluded from Raft: {text}"))),
        None if taking == Taking::Append && is_outlived(shared, &core, head) => {
            shared.refuse(Why::Lost, OLD_COPY);
            return Err(no(Why::Away, format!("it is excluded from Raft: {OLD_COPY}")));
        }
        None => {}
    }
    if let Some(refusal) = contested(shared, &core, head) {
        if refusal.why == Why::Cloned {
            tracing::error!(server = %head.from, address = %head.address, "two processes have the same server id");
        }
        return Err(Reply::No(refusal));
    }
    Ok(core)
}

/// Whether this server leads as the only voter, and another one leads it by newer members. Only it could have made others vote, so it has
/// forgotten that: what it has written since must not meet what they have.
fn is_outlived(shared: &Shared, core: &Core, head: &Head) -> bool {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let newest = &metrics.membership_config;
    metrics.state == ServerState::Leader
        && only_voter(newest.membership(), shared.id)
        && head.membership > newest.log_id().map(|id| id.index)
}

/// Whether the sender knows less of the servers than is committed here, though it is one of them. A leader knows all of that.
fn has_old_copy(core: &Core, head: &Head) -> bool {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let committed = &metrics.committed_membership_config;
    let at = committed.log_id().map_or(0, |id| id.index);
    committed.membership().get_node(&head.from).is_some() && head.membership.is_some_and(|known| known < at)
}

/// Why the sender is not taken for the server whose id it has: another process has a better claim to it. One that was heard a moment
/// ago may be the sender itself before it moved; only when it is heard again there are two.
fn contested(shared: &Shared, core: &Core, head: &Head) -> Option<Refusal> {
    let servers = shared.servers.load();
    let known = servers.get(&head.from)?;
    let mut heard = shared.heard.0.lock().unwrap_or_else(PoisonError::into_inner);
    let speakers = heard.entry(head.from).or_default();
    let is_other = |last: &&Sender| {
        last.instance != head.instance && last.address != head.address && last.address == known.address
    };
    let spoke = speakers.last.as_ref().filter(is_other).map(|last| last.at.elapsed());
    // A leader hears its followers by their answers, at the address that the membership names or where they were found since.
    let is_found = || shared.server(head.from).is_some_and(|found| found.address == head.address);
    let answered = if known.address == head.address || is_found() {
        None
    } else {
        let metrics = core.raft.metrics();
        let metrics = metrics.borrow_watched();
        let contact = metrics.heartbeat.as_ref().and_then(|all| all.get(&head.from).copied().flatten());
        contact.map(|at| at.into_inner().elapsed())
    };
    let Some(silent) = spoke.into_iter().chain(answered).min().filter(|silent| *silent < ALIVE) else {
        speakers.last = Some(Sender { instance: head.instance, address: head.address.clone(), at: Instant::now() });
        return None;
    };
    let first = match speakers.rival {
        Some((instance, first)) if instance == head.instance => first,
        _ => speakers.rival.insert((head.instance, Instant::now())).1,
    };
    let (id, here, there) = (head.from, &head.address, &known.address);
    let (why, text) = if silent < first.elapsed() {
        let text = format!(
            "this server at {here} has the same id {id} as a server at {there}: its data directory was copied; stop \
             one of the two, clear the raft directory of the copy, and let it join as a new server"
        );
        (Why::Cloned, text)
    } else {
        (
            Why::Away,
            format!(
                "server {id} was at {there} a moment ago: it is accepted at {here} once the old address stops responding"
            ),
        )
    };
    Some(Refusal { why, text })
}

/// Whether the sender was removed: newer members than it knows, and it is none of them.
fn removed(shared: &Shared, core: &Core, head: &Head) -> Option<String> {
    let metrics = core.raft.metrics();
    let metrics = metrics.borrow_watched();
    let committed = &metrics.committed_membership_config;
    let at = committed.log_id().as_ref().map_or(0, |id| id.index);
    let member = |id| {
        committed.membership().get_node(&id).is_some() || metrics.membership_config.membership().get_node(&id).is_some()
    };
    if head.membership.is_none_or(|known| at <= known) || !member(shared.id) || member(head.from) {
        return None;
    }
    Some(format!(
        "this server ({}, {}) was removed from the cluster at log entry {at}: it can join again with its current data",
        head.name, head.from
    ))
}

async fn vote(shared: &Shared, method: Method, ask: VoteAsk) -> Reply<VoteAnswer> {
    let core = match admit(shared, &ask.head, Taking::Vote) {
        Ok(core) => core,
        Err(refusal) => return refusal,
    };
    if let Some(text) = removed(shared, &core, &ask.head) {
        return no(Why::Removed, text);
    }
    let last = wire::plain_id(ask.last);
    // At the first election of a cluster every log but the candidate's is empty. Later an empty log is one that was lost, or
    // that of a newcomer: neither may decide what was committed.
    if core.log.is_empty() && last.is_some_and(|last| last.index > 1) {
        return no(Why::Away, "its log is empty, so it does not vote until the leader has replicated to it");
    }
    let request = VoteRequest { vote: ask.vote.into(), last_log_id: last, leadership_transfer: ask.transfer };
    let answer =
        if method == Method::RaftVote { core.raft.vote(request).await } else { core.raft.pre_vote(request).await };
    match answer {
        Ok(answer) => Reply::Yes(VoteAnswer {
            vote: (&answer.vote).into(),
            granted: answer.vote_granted,
            last: wire::wire_id(answer.last_log_id),
        }),
        Err(error) => ended(error),
    }
}

async fn word(shared: &Shared, word: Word) -> Reply<WordAnswer> {
    let core = shared.core.load_full();
    let mut answer = WordAnswer {
        id: shared.id,
        name: shared.me.name.clone(),
        instance: shared.instance,
        last: wire::wire_id(core.as_ref().and_then(|core| core.log.last())),
        // One that was removed may be taken in again with what it has; one that lost or shares its folder may not.
        refused: shared.refusal().filter(|(why, _)| *why != Why::Removed).map(|(_, text)| text.to_string()),
        reason: None,
    };
    match word {
        Word::Who { head } => {
            if core.is_some_and(|core| has_old_copy(&core, &head)) {
                let old =
                    || format!("{} has an old copy of its data directory, from before other servers joined", head.name);
                answer.refused.get_or_insert_with(old);
            }
        }
        Word::Out { head, refusal } => {
            if head.to != shared.id {
                return no(Why::Stranger, format!("this is server {} ({})", shared.me.name, shared.id));
            }
            if matches!(refusal.why, Why::Removed | Why::Lost | Why::Cloned) {
                shared.refuse(refusal.why, &refusal.text);
            }
        }
        Word::Lead { head, vote, to, last } => {
            let core = match admit(shared, &head, Taking::Vote) {
                Ok(core) => core,
                Err(refusal) => return refusal,
            };
            let vote: Vote = vote.into();
            let request: TransferLeaderRequest<Types> = TransferLeaderRequest::new(vote, to, wire::plain_id(last));
            let handled: Result<_, Fatal<Types>> = core.raft.handle_transfer_leader(request).await;
            match handled {
                Ok(Ok(())) => {}
                Ok(Err(error)) => answer.reason = Some(error.to_string()),
                Err(error) => return ended(error),
            }
        }
    }
    Reply::Yes(answer)
}

/// Whether this server leads at the moment, as openraft sees it.
pub(crate) fn leads(core: &Core) -> bool {
    core.raft.server_metrics().borrow_watched().state == ServerState::Leader
}
