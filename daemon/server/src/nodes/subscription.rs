//! Pushes a node its allocations: all of them first (a *full* message), then the server-side changes. Allocations that
//! the node already has unchanged are sent as IDs.
//!
//! There is one async task per subscription, woken through its `inbox` of changed allocation IDs. A client's own
//! updates are not sent back to it. The `jobs` module encodes the jobs.

pub(crate) mod jobs;

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{Allocation, AllocationId, Bytes, ClientStatus, Job, NodeId, SharedStr};
use nomadd_rpc::{AssignedAllocation, CodecError, KnownAllocation, NodeAllocations, encode};
use nomadd_state::State;
use tokio::sync::mpsc;

use super::duplicate_id;
use super::inbox::{Changes, Inbox};
use crate::server::Server;

/// This many allocations always fit into one message. Above it, the initial message sends finished allocations as IDs.
const MAX_ALLOCATIONS_PER_MESSAGE: usize = 4096;
/// Jobs that exceed this size together are split over several messages.
const MAX_JOB_BYTES_PER_MESSAGE: usize = 16 << 20;

/// The version of an allocation that was last sent to the node. The default means that none was sent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct SentVersion {
    modify_index: u64,
    job_create_index: u64,
    job_version: u64,
}

impl SentVersion {
    fn from_allocation(allocation: &Allocation) -> Self {
        Self {
            modify_index: allocation.alloc_modify_index,
            job_create_index: allocation.job_create_index,
            job_version: allocation.job_version,
        }
    }
}

/// The subscription of one node.
struct Subscriber<'s> {
    server: &'s Server,
    node_id: NodeId,
    /// The address of the agent's HTTP API.
    address: SharedStr,
    deduplicate_jobs: bool,
    sent: BTreeMap<AllocationId, SentVersion>,
    /// Whether the last message was truncated.
    is_truncated: bool,
}

/// Pushes until the node disconnects, another agent registers as the node, or the state is replaced. `deduplicate_jobs`
/// selects the message form without placement metrics and repeated jobs, and `known` lists the allocations that the
/// node has.
pub(super) async fn push_allocations(
    server: Server,
    node_id: NodeId,
    address: SharedStr,
    deduplicate_jobs: bool,
    known: Vec<KnownAllocation>,
    updates: mpsc::Sender<Vec<u8>>,
) {
    let inbox = server.inboxes().open(node_id);
    let subscriber =
        Subscriber { server: &server, node_id, address, deduplicate_jobs, sent: BTreeMap::new(), is_truncated: false };
    if let Err(error) = subscriber.run(known, &inbox, updates).await {
        tracing::error!(node = %node_id, %error, "failed to send a node its allocations");
    }
    server.inboxes().close(node_id, &inbox);
}

impl Subscriber<'_> {
    async fn run(
        mut self,
        known: Vec<KnownAllocation>,
        inbox: &Inbox,
        updates: mpsc::Sender<Vec<u8>>,
    ) -> Result<(), CodecError> {
        let mut message = self.initial_message(known).await?;
        loop {
            // Check this even without changes. The superseded agent resubscribes, is rejected, and closes its control
            // stream (the RPC stream over which servers send requests to a node), which would otherwise make it look
            // connected when another agent registers.
            if self.is_superseded() {
                return Ok(());
            }
            if let Some(message) = message.take()
                && updates.send(message).await.is_err()
            {
                return Ok(());
            }
            if !self.is_truncated {
                tokio::select! {
                    () = inbox.wait_for_change() => {}
                    () = updates.closed() => return Ok(()),
                }
                let coalesce_delay = self.server.inboxes().coalesce_delay(self.server.now());
                if !coalesce_delay.is_zero() {
                    tokio::time::sleep(coalesce_delay).await;
                }
            }
            // Take the changes before reading the state, so that the state contains them all.
            let changes = inbox.take();
            if changes.state_replaced {
                // The restored state may lack the node's latest updates, which a new subscription detects.
                return Ok(());
            }
            message =
                if self.is_truncated || changes.needs_rescan { self.rescan().await? } else { self.delta(changes)? };
        }
    }

    /// Whether another agent has registered as this node.
    fn is_superseded(&self) -> bool {
        duplicate_id::is_other_agent(&self.server.state(), self.node_id, &self.address)
    }

    /// Starts a message. Nodes keep allocations that are newer than a full message's index, because new servers may
    /// still restore a backup that has them. After a restore there is nothing to wait for, so the index is the maximum.
    /// A restore can be detected only if the backup's index was not below the Raft log's.
    fn new_message(state: &State, full: bool) -> NodeAllocations {
        // Only a restored backup has indexes beyond those of the Raft log.
        let is_restored = state.to_state_index(0) > 0;
        let index = if full && is_restored { u64::MAX } else { state.index() };
        NodeAllocations { index, full, cluster_created_at: state.cluster_create_time(), ..NodeAllocations::default() }
    }

    /// Encodes the initial message with all allocations of the node. Terminal allocations that the node does not list
    /// are sent as IDs: it ignores those that it no longer has, and a day of short jobs would exceed one message. The
    /// oldest is sent in full, to show how far back this state goes.
    async fn initial_message(&mut self, known: Vec<KnownAllocation>) -> Result<Option<Vec<u8>>, CodecError> {
        let known: BTreeMap<AllocationId, KnownAllocation> = known.into_iter().map(|known| (known.id, known)).collect();
        let _permit = self.server.inboxes().acquire_scan_permit().await;
        let state = &*self.server.state();
        let mut message = Self::new_message(state, true);
        let mut jobs = Vec::new();
        // An earlier release lists no allocations, and removes those that it is not sent.
        let may_skip_terminal =
            !known.is_empty() || state.allocations_by_node(self.node_id).count() > MAX_ALLOCATIONS_PER_MESSAGE;
        let oldest = state
            .allocations_by_node(self.node_id)
            .min_by_key(|candidate| candidate.create_time)
            .map(|candidate| candidate.id);
        for allocation in state.allocations_by_node(self.node_id) {
            let current = KnownAllocation::new(allocation, allocation.client_status);
            let is_finished = matches!(current.client_status, ClientStatus::Complete | ClientStatus::Failed);
            let is_skipped = may_skip_terminal && is_finished && Some(allocation.id) != oldest;
            let matches_known = |known: &KnownAllocation| *known == current && !awaits_health(state, allocation);
            let is_unchanged = known.get(&allocation.id).map_or(is_skipped, matches_known);
            let previous = is_unchanged.then(|| SentVersion::from_allocation(allocation));
            self.add_allocation(state, allocation, previous, &mut message, &mut jobs);
        }
        self.encode_message(message, jobs)
    }

    /// Scans all allocations of the node, and encodes those that it lacks. After a truncated message, this one lists
    /// all of them too.
    async fn rescan(&mut self) -> Result<Option<Vec<u8>>, CodecError> {
        let _permit = self.server.inboxes().acquire_scan_permit().await;
        let state = &*self.server.state();
        let mut message = Self::new_message(state, std::mem::take(&mut self.is_truncated));
        let mut jobs = Vec::new();
        let mut not_in_state = std::mem::take(&mut self.sent);
        for allocation in state.allocations_by_node(self.node_id) {
            let previous = not_in_state.remove(&allocation.id);
            self.add_allocation(state, allocation, previous, &mut message, &mut jobs);
        }
        message.removed.extend(not_in_state.into_keys());
        self.encode_message(message, jobs)
    }

    /// Encodes those of the changed allocations that the node lacks.
    fn delta(&mut self, changes: Changes) -> Result<Option<Vec<u8>>, CodecError> {
        let state = &*self.server.state();
        let mut message = Self::new_message(state, false);
        let mut jobs = Vec::new();
        for id in changes.ids {
            let previous = self.sent.remove(&id);
            match state.allocation(id).filter(|allocation| allocation.node_id == self.node_id) {
                Some(allocation) => self.add_allocation(state, allocation, previous, &mut message, &mut jobs),
                None if previous.is_some() => message.removed.push(id),
                None => {}
            }
        }
        self.encode_message(message, jobs)
    }

    /// Adds an allocation to a message, unless the node already has this version.
    fn add_allocation(
        &mut self,
        state: &State,
        allocation: &Allocation,
        previous: Option<SentVersion>,
        message: &mut NodeAllocations,
        jobs: &mut Vec<Arc<Job>>,
    ) {
        let current = SentVersion::from_allocation(allocation);
        self.sent.insert(allocation.id, current);
        if previous.is_some_and(|previous| previous.modify_index == current.modify_index) {
            message.unchanged.extend(message.full.then_some(allocation.id));
            return;
        }
        let job = state.job_for_allocation(allocation);
        let mut assignment = AssignedAllocation { allocation: allocation.clone(), job: None };
        if self.deduplicate_jobs {
            assignment.allocation.metrics = None;
            let has_job = previous.is_some_and(|previous| {
                (previous.job_create_index, previous.job_version) == (current.job_create_index, current.job_version)
            });
            jobs.extend(job.filter(|_| !has_job).cloned());
        } else {
            assignment.job = job.cloned();
        }
        message.changed.push(assignment);
    }

    /// Adds the jobs and encodes the message; `None` if it is empty. Allocations that do not fit go into the next
    /// message.
    fn encode_message(
        &mut self,
        mut message: NodeAllocations,
        mut jobs: Vec<Arc<Job>>,
    ) -> Result<Option<Vec<u8>>, CodecError> {
        if !message.full && message.changed.is_empty() && message.removed.is_empty() {
            return Ok(None);
        }
        let address_of = |job: &Arc<Job>| Arc::as_ptr(job);
        jobs.sort_unstable_by_key(address_of);
        jobs.dedup_by_key(|job| address_of(job));
        let encode_job = |job: Arc<Job>| {
            let allocations = message
                .changed
                .iter()
                .map(|assignment| &assignment.allocation)
                .filter(|allocation| allocation.belongs_to_job_version(&job));
            let encoded = self
                .server
                .inboxes()
                .encoded_jobs()
                .encode_with_groups(&job, allocations.map(|allocation| &allocation.task_group))?;
            Ok((encoded, job))
        };
        let mut jobs = jobs.into_iter().map(encode_job).collect::<Result<Vec<(Bytes, Arc<Job>)>, CodecError>>()?;
        while message.changed.len() > 1
            && jobs.iter().map(|(encoded, _)| encoded.0.len()).sum::<usize>() > MAX_JOB_BYTES_PER_MESSAGE
        {
            self.defer_newer_half(&mut message);
            jobs.retain(|(_, job)| {
                message.changed.iter().any(|assignment| assignment.allocation.belongs_to_job_version(job))
            });
        }
        message.jobs = jobs.into_iter().map(|(encoded, _)| encoded).collect();
        encode(&message).map(Some)
    }

    /// Defers the newer half of the allocations to the next message, because a starting allocation waits for older ones
    /// to stop.
    fn defer_newer_half(&mut self, message: &mut NodeAllocations) {
        message.changed.sort_by_key(|assignment| assignment.allocation.create_index);
        for deferred in message.changed.split_off(message.changed.len() / 2) {
            let id = deferred.allocation.id;
            self.sent.insert(id, SentVersion::default());
            // A node removes every allocation that a full message does not list.
            message.unchanged.extend(message.full.then_some(id));
        }
        self.is_truncated = true;
    }
}

/// Whether a deployment waits for an allocation's health. The node may have reported it before a backup was restored,
/// and reports it again when it sees that servers lack it.
fn awaits_health(state: &State, allocation: &Allocation) -> bool {
    let has_health = allocation.deployment_status.as_ref().is_some_and(|status| status.healthy.is_some());
    !has_health && state.deployment(allocation.deployment_id).is_some_and(|deployment| deployment.status.is_active())
}
