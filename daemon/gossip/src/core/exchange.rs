//! The TCP exchanges between gossip members: joining, comparing member lists, and confirming the suspicions of foca,
//! the SWIM library.
//!
//! Lists are compared by digest: names are hashed into buckets, and only the entries of buckets that differ are sent. A
//! member's generation increases whenever it restarts or refutes its death. This module does no I/O: `handle/dial.rs`
//! and `handle/listen.rs` carry its messages.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use foca::State as FocaState;
use rand::RngExt as _;

use super::table::{BUCKETS, MemberRecord, bucket};
use super::timers::TimerKind;
use super::{Action, Core, LeaveState, Now};
use crate::identity::MemberIdentity;
use crate::member::Status;
use crate::wire::{MemberEntry, MemberState, Request, Response};

/// The purpose of an exchange.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExchangeReason {
    /// To become a member.
    Join,
    /// To compare lists.
    Sync,
    /// To check whether a failed member is back.
    Reconnect,
    /// To check whether a suspect responds over TCP.
    Confirm,
}

/// The outcome of handling a response.
#[derive(Debug)]
pub enum ExchangeOutcome {
    /// The exchange is complete.
    Done,
    /// Send this follow-up request on the same connection.
    FollowUp(Request),
    /// The peer is this agent itself.
    PeerIsSelf,
    /// Another member has this agent's name.
    Conflict { holder: SocketAddr },
    /// The peer rejected the request.
    Rejected(String),
}

impl Core {
    /// The join request, which carries this member's whole list.
    pub fn join_request(&self) -> Request {
        Request::Join { sender: self.identity.clone(), entries: self.entries(|_| true) }
    }

    /// Handles a request. The caller handles keyring requests itself.
    pub fn handle_request(&mut self, now: Now, request: Request) -> Response {
        let from = request.sender().clone();
        if self.leave_state == LeaveState::Left {
            return Response::Rejected { reason: "this agent has left the pool".into() };
        }
        if !from.is_valid() {
            self.dropped_packets.malformed += 1;
            return Response::Rejected { reason: "invalid name, address or generation".into() };
        }
        if from == self.identity {
            return Response::Entries { entries: vec![self.local_entry()] };
        }
        if from.address == self.identity.address {
            self.dropped_packets.conflict += 1;
            let reason = format!("both agents advertise {}: set `advertise.serf` of one of them", from.address);
            return Response::Rejected { reason };
        }
        if let Some(holder) = self.conflicting_name_holder(&from, &request) {
            self.dropped_packets.conflict += 1;
            self.record_conflict(&from.name, holder, from.address);
            return Response::Conflict { name: from.name.clone(), holder, claimant: from.address };
        }
        if self.member_table.len() >= self.timing.max_members && self.member_table.get(&from.name).is_none() {
            self.dropped_packets.overload += 1;
            return Response::Rejected { reason: format!("the pool has {} members already", self.member_table.len()) };
        }
        match request {
            Request::Join { entries, .. } => {
                self.merge(now, entries, Some(&from));
                Response::Entries { entries: self.entries(|_| true) }
            }
            Request::Digest { buckets, .. } => {
                let local = self.member_table.digest();
                let differing: Vec<u16> = if buckets.len() == BUCKETS {
                    (0..)
                        .zip(local.iter().zip(&buckets))
                        .filter(|(_, (local, remote))| local != remote)
                        .map(|(index, _)| index)
                        .collect()
                } else {
                    (0..).take(BUCKETS).collect()
                };
                let entries = self.entries(|name| differing.iter().any(|index| usize::from(*index) == bucket(name)));
                Response::Differs { buckets: differing, entries }
            }
            Request::Entries { entries, .. } => {
                self.merge(now, entries, Some(&from));
                Response::Entries { entries: vec![self.local_entry()] }
            }
            Request::Keyring { .. } => Response::Rejected { reason: "no keyring here".into() },
        }
    }

    /// A joining member never displaces one of the same name that is alive or leaving. In other exchanges the older
    /// member wins.
    fn conflicting_name_holder(&self, from: &MemberIdentity, request: &Request) -> Option<SocketAddr> {
        let record = self.member_table.get(&from.name)?;
        let is_taken = record.identity.address != from.address && record.status.is_alive_or_leaving();
        match request {
            Request::Join { .. } => is_taken.then_some(record.identity.address),
            _ => self.prior_name_holder(from),
        }
    }

    /// Handles a response.
    pub fn handle_response(
        &mut self,
        now: Now,
        exchange_reason: ExchangeReason,
        response: Response,
    ) -> ExchangeOutcome {
        if self.leave_state == LeaveState::Left {
            return ExchangeOutcome::Done;
        }
        match response {
            Response::Entries { entries } => {
                if let [entry] = &entries[..]
                    && entry.identity == self.identity
                {
                    return ExchangeOutcome::PeerIsSelf;
                }
                self.merge(now, entries, None);
                ExchangeOutcome::Done
            }
            Response::Differs { mut buckets, entries } => {
                buckets.truncate(BUCKETS);
                self.merge(now, entries, None);
                if buckets.is_empty() {
                    return ExchangeOutcome::Done;
                }
                let entries = self.entries(|name| buckets.iter().any(|index| usize::from(*index) == bucket(name)));
                ExchangeOutcome::FollowUp(Request::Entries { sender: self.identity.clone(), entries })
            }
            Response::Conflict { name, holder, claimant: rejected_address }
                if name == self.identity.name && rejected_address == self.identity.address =>
            {
                self.record_conflict(&name, holder, rejected_address);
                ExchangeOutcome::Conflict { holder }
            }
            Response::Conflict { .. } | Response::Keyring { .. } => {
                ExchangeOutcome::Rejected("it sent an unexpected response".into())
            }
            Response::Rejected { reason } => {
                tracing::debug!(?exchange_reason, reason, "a member refused an exchange");
                ExchangeOutcome::Rejected(reason)
            }
        }
    }

    pub(super) fn start_sync(&mut self, now: Now) {
        let peers = self.live_peers();
        if !peers.is_empty() {
            let to = peers[self.rng.random_range(0..peers.len())].address;
            self.actions.push(Action::Exchange { to, reason: ExchangeReason::Sync, request: self.digest_request() });
        }
        let delay = self.jittered(self.timing.sync_interval);
        self.timers.push(now.monotonic + delay, TimerKind::Sync);
    }

    pub(super) fn start_reconnect(&mut self, now: Now) {
        let failed: Vec<_> = self
            .member_table
            .records()
            .filter(|record| record.status == Status::Failed)
            .map(|record| record.identity.address)
            .collect();
        if !failed.is_empty() {
            let to = failed[self.rng.random_range(0..failed.len())];
            self.actions.push(Action::Exchange {
                to,
                reason: ExchangeReason::Reconnect,
                request: self.digest_request(),
            });
        }
        let delay = self.jittered(self.timing.reconnect_interval);
        self.timers.push(now.monotonic + delay, TimerKind::Reconnect);
    }

    /// Contacts a suspect over TCP, so that it can refute the suspicion even if UDP is lost or filtered.
    pub(super) fn confirm_suspicion(&mut self, suspect: MemberIdentity, incarnation: u16) {
        let to = suspect.address;
        let Some(record) = self.member_table.get(&suspect.name) else { return };
        let entry = MemberEntry {
            identity: suspect,
            incarnation,
            state: MemberState::Suspect,
            state_since: record.status_since.0,
            tags_version: record.tags_version,
            tags: BTreeMap::new(),
        };
        let request = Request::Entries { sender: self.identity.clone(), entries: vec![entry] };
        self.actions.push(Action::Exchange { to, reason: ExchangeReason::Confirm, request });
    }

    fn digest_request(&self) -> Request {
        Request::Digest { sender: self.identity.clone(), buckets: self.member_table.digest() }
    }

    /// The other members that are alive or leaving.
    pub fn live_peers(&self) -> Vec<MemberIdentity> {
        let local_name = &self.identity.name;
        let others = self
            .member_table
            .records()
            .filter(|record| record.status.is_alive_or_leaving() && record.identity.name != *local_name);
        others.map(|record| record.identity.clone()).collect()
    }

    pub(super) fn local_entry(&self) -> MemberEntry {
        let local_record = self.member_table.get(&self.identity.name);
        MemberEntry {
            identity: self.identity.clone(),
            incarnation: self.codec.incarnation(),
            state: match self.leave_state {
                LeaveState::Running => MemberState::Alive,
                LeaveState::Leaving => MemberState::Leaving,
                LeaveState::Left => MemberState::Left,
            },
            state_since: local_record.map_or(0, |local_record| local_record.status_since.0),
            tags_version: local_record.map_or((self.identity.generation, 0), |local_record| local_record.tags_version),
            tags: local_record.map(|local_record| local_record.tags.clone()).unwrap_or_default(),
        }
    }

    fn entries(&self, is_included: impl Fn(&str) -> bool) -> Vec<MemberEntry> {
        // One pass over foca's list instead of a search for each name.
        let states: BTreeMap<&MemberIdentity, (u16, FocaState)> =
            self.foca.iter_membership_state().map(|m| (m.id(), (m.incarnation(), m.state()))).collect();
        let entry = |record: &MemberRecord| {
            if record.identity.name == self.identity.name {
                return self.local_entry();
            }
            let (incarnation, state) = states.get(&record.identity).copied().unwrap_or((0, FocaState::Down));
            MemberEntry {
                identity: record.identity.clone(),
                incarnation,
                state: match (record.status, state) {
                    (Status::Alive, FocaState::Suspect) => MemberState::Suspect,
                    (Status::Alive, _) => MemberState::Alive,
                    (Status::Leaving, _) => MemberState::Leaving,
                    (Status::Left, _) => MemberState::Left,
                    (Status::Failed, _) => MemberState::Failed,
                },
                state_since: record.status_since.0,
                tags_version: record.tags_version,
                tags: record.tags.clone(),
            }
        };
        let listed = self.member_table.records().filter(|record| is_included(&record.identity.name)).map(entry);
        let pruned =
            self.member_table.tombstones().filter(|tombstone| is_included(&tombstone.identity.name)).map(|tombstone| {
                MemberEntry {
                    identity: tombstone.identity.clone(),
                    incarnation: 0,
                    state: MemberState::Pruned,
                    state_since: tombstone.pruned_at.0,
                    tags_version: (0, 0),
                    tags: BTreeMap::new(),
                }
            });
        listed.chain(pruned).collect()
    }
}
