//! Mutual exclusion in the deterministic cluster simulation: contenders compete for a variable lock and for a
//! single-writer CSI volume.
//!
//! The invariant is checked from the outside. A contender holds the resource from the moment that the grant is
//! acknowledged until it releases it, and no two may hold it at once, whichever servers granted it.
//!
//! A `Mutant` is a deliberate defect that this check must detect. An incarnation is one run of a server, from start to
//! crash.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nomadd_model::{CSIVolume, CSIVolumeCapability, VariableLock};
use nomadd_state::{
    Command, CsiClaimRelease, CsiClaimTake, CsiVolumeUpsert, ReleaseStep, State, VariableLockAcquire,
    VariableLockRelease,
};

use super::mutant::Mutant;
use super::random::Random;
use super::workload::Workload;

/// The CSI plugin that every node advertises.
pub const CSI_PLUGIN_ID: &str = "plugin";
const NAMESPACE: &str = "default";
const RESOURCE_NAME: &str = "contended";
const CONTENDERS: usize = 2;
const TIMEOUT: Duration = Duration::from_secs(2);

/// The contended resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Resource {
    Lock,
    Volume,
}

/// A ticket is a lock's ID or an allocation's ID. Each is used once, so a late release cannot end a later grant.
#[derive(Default)]
struct Tickets {
    used: BTreeSet<String>,
    /// Being requested, or held.
    active: BTreeSet<String>,
    holder: Option<String>,
}

struct Contest {
    resource: Resource,
    workload: Arc<Workload>,
    random: Random,
    tickets: Mutex<Tickets>,
}

/// Starts the contenders of both resources.
pub fn start(workload: &Arc<Workload>, random: &Random) {
    for resource in [Resource::Lock, Resource::Volume] {
        let contest = Arc::new(Contest {
            resource,
            workload: Arc::clone(workload),
            random: random.clone(),
            tickets: Mutex::default(),
        });
        for _ in 0..CONTENDERS {
            tokio::spawn(Arc::clone(&contest).contend());
        }
        tokio::spawn(contest.release_abandoned());
    }
}

impl Contest {
    async fn contend(self: Arc<Self>) {
        while !self.workload.is_stopped() {
            tokio::time::sleep(self.random.duration_between_ms(50, 400)).await;
            let Some(state) = self.workload.leader().map(|(_, leader)| leader.server.state()) else { continue };
            if self.resource == Resource::Volume && state.csi_volume(NAMESPACE, RESOURCE_NAME).is_none() {
                self.propose(register_volume()).await;
                continue;
            }
            let Some((ticket, mut request)) = self.acquire_command(&state) else { continue };
            let (mutant, counter) = match self.resource {
                Resource::Lock => (Mutant::NoLockCheck, "locks granted"),
                Resource::Volume => (Mutant::NoClaimCheck, "claims granted"),
            };
            if self.workload.mutant == Some(mutant) {
                let releases = self.grants(&state).into_iter().map(|(_, release)| release);
                request = Command::Batch(releases.chain([request]).collect());
            }
            drop(state);
            if self.propose(request).await {
                self.workload.increment_counter(counter);
                self.workload.trace.log(format!("{ticket} holds the {:?}", self.resource));
                if let Some(previous_holder) = self.tickets.lock().unwrap().holder.replace(ticket.clone()) {
                    self.workload
                        .violations
                        .lock()
                        .unwrap()
                        .push(format!("{previous_holder} and {ticket} both hold the {:?}", self.resource));
                }
                tokio::time::sleep(self.random.duration_between_ms(50, 600)).await;
                self.tickets.lock().unwrap().holder = None;
            }
            self.tickets.lock().unwrap().active.remove(&ticket);
        }
    }

    /// Releases grants that their holder has given up, or that were committed after their contender timed out.
    async fn release_abandoned(self: Arc<Self>) {
        loop {
            tokio::time::sleep(self.random.duration_between_ms(50, 150)).await;
            let grants = self.workload.leader().map(|(_, leader)| self.grants(&leader.server.state()));
            for (ticket, release) in grants.unwrap_or_default() {
                if !self.tickets.lock().unwrap().active.contains(&ticket) {
                    self.propose(release).await;
                }
            }
        }
    }

    /// A new ticket, and the command that acquires the resource with it.
    fn acquire_command(&self, state: &State) -> Option<(String, Command)> {
        let mut tickets = self.tickets.lock().unwrap();
        let (namespace, name) = (NAMESPACE.into(), RESOURCE_NAME.into());
        let (ticket, command) = match self.resource {
            Resource::Lock => {
                let id = format!("lock-{}", tickets.used.len());
                // The lock outlasts the simulation, so that no holder loses it by expiry.
                let lock = VariableLock { id: id.clone(), ttl: "24h".into(), lock_delay: "15s".into() };
                (id, Command::VariableLockAcquire(VariableLockAcquire { namespace, path: name, items: None, lock }))
            }
            Resource::Volume => {
                let running = state.allocations().filter(|alloc| !alloc.client_status.is_terminal());
                let alloc_id = running.map(|alloc| alloc.id).find(|id| !tickets.used.contains(&id.to_string()))?;
                let claim = CsiClaimTake { namespace, volume_id: name, alloc_id, ..CsiClaimTake::default() };
                (alloc_id.to_string(), Command::CsiClaimTake(claim))
            }
        };
        tickets.used.insert(ticket.clone());
        tickets.active.insert(ticket.clone());
        Some((ticket, command))
    }

    /// The tickets that hold the resource according to a state, each with the command that releases it.
    fn grants(&self, state: &State) -> Vec<(String, Command)> {
        match self.resource {
            Resource::Lock => Vec::from_iter(state.variable_locks().filter_map(|variable| {
                let id = variable.meta.lock.as_ref()?.id.clone();
                let release = VariableLockRelease {
                    namespace: NAMESPACE.into(),
                    path: RESOURCE_NAME.into(),
                    lock_id: (&id).into(),
                };
                Some((id, Command::VariableLockRelease(release)))
            })),
            Resource::Volume => Vec::from_iter(state.csi_claims().map(|(_, claim)| {
                let release = CsiClaimRelease {
                    namespace: NAMESPACE.into(),
                    volume_id: RESOURCE_NAME.into(),
                    alloc_id: claim.alloc_id,
                    step: ReleaseStep::NodeUnpublished,
                    ..CsiClaimRelease::default()
                };
                (claim.alloc_id.to_string(), Command::CsiClaimRelease(release))
            })),
        }
    }

    /// Proposes a command, and returns whether a leader acknowledged it as successful.
    async fn propose(&self, command: Command) -> bool {
        let Some((_, leader)) = self.workload.leader() else { return false };
        let Ok(Ok(committed)) = tokio::time::timeout(TIMEOUT, leader.raft.propose(command)).await else { return false };
        let response = match &committed.response {
            nomadd_state::Response::Batch(responses) => responses.last(),
            response => Some(response),
        };
        leader.incarnation.is_alive() && response.is_some_and(|response| response.refused().is_none())
    }
}

fn register_volume() -> Command {
    let capability =
        CSIVolumeCapability { access_mode: "single-node-writer".into(), attachment_mode: "file-system".into() };
    let volume = CSIVolume {
        id: RESOURCE_NAME.into(),
        namespace: NAMESPACE.into(),
        plugin_id: CSI_PLUGIN_ID.into(),
        requested_capabilities: vec![capability],
        ..CSIVolume::default()
    };
    Command::CsiVolumeUpsert(CsiVolumeUpsert { volume, secrets: None, check_index: Some(0) })
}
