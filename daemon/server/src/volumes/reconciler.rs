//! The leader loop that releases the CSI volume claims of terminal allocations, and finishes volume deletions that an
//! earlier leader started.
//!
//! `decide` is a pure function of the state and the time. Each work item runs in its own async task, so a plugin that
//! hangs delays only its own volumes.

use std::collections::BTreeMap;
use std::time::Duration;

use nomadd_model::{SecretMap, Time};
use nomadd_runtime::{Backoff, TaskKind};
use nomadd_state::{NamespacedKey, ReleaseAction, State, Table, WatchKey};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::release::{self, ClaimKey};
use super::{VolumeResult, csi, host, volume_key};
use crate::server::Server;

const MIN_BACKOFF: Duration = Duration::from_millis(250);
const MAX_BACKOFF: Duration = Duration::from_secs(15);
/// Deadlines use the wall clock, which may jump, so the loop wakes at least this often.
const MAX_SLEEP: Duration = Duration::from_secs(10);
/// Changes are gathered for this long, since each pass reads every claim.
const DEBOUNCE: Duration = Duration::from_millis(20);

/// An unfinished volume operation.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum WorkItem {
    Release(ClaimKey),
    DeleteCsiVolume(NamespacedKey),
    DeleteHostVolume(NamespacedKey),
}

/// The work that can be done now, and when more becomes due.
fn decide(state: &State, now: Time) -> (Vec<WorkItem>, Option<Time>) {
    let (mut work, mut next) = (Vec::new(), None);
    for stored in state.csi_volumes() {
        let key = || volume_key(&stored.volume.namespace, &stored.volume.id);
        work.extend(stored.deleting.then(|| WorkItem::DeleteCsiVolume(key())));
        for claim in &stored.claims {
            match state.next_release_action(stored, claim, now) {
                ReleaseAction::Keep | ReleaseAction::WaitForOperator => {}
                ReleaseAction::WaitUntil(time) => next = Some(next.map_or(time, |next: Time| next.min(time))),
                ReleaseAction::Commit(_) | ReleaseAction::UnpublishNode | ReleaseAction::DetachController => {
                    work.push(WorkItem::Release(ClaimKey { volume: key(), alloc_id: claim.alloc_id }));
                }
            }
        }
    }
    let deleting = state.host_volumes().filter(|stored| stored.deleting);
    work.extend(
        deleting.map(|stored| WorkItem::DeleteHostVolume(volume_key(&stored.volume.namespace, &stored.volume.id))),
    );
    (work, next)
}

pub(crate) async fn run(server: Server) {
    let volumes = server.watch([Table::CsiVolumes, Table::HostVolumes].map(WatchKey::Table));
    let claim_holders = server.watch([Table::Nodes, Table::Allocations].map(WatchKey::Table));
    let (finished_tx, mut finished_rx) = mpsc::channel(64);
    let mut running: BTreeMap<WorkItem, JoinHandle<Option<()>>> = BTreeMap::new();
    loop {
        // A task that has panicked has not reported its end.
        running.retain(|_, task| !task.is_finished());
        let state = server.state();
        let (due, next) = decide(&state, server.now());
        let has_claims = state.csi_claims().next().is_some();
        drop(state);
        for work in due {
            running.entry(work).or_insert_with_key(|work| {
                server
                    .leader_tasks()
                    .spawn(TaskKind::LeaderLoop, run_with_retries(server.clone(), work.clone(), finished_tx.clone()))
            });
        }
        let sleep_time = next.map_or(MAX_SLEEP, |next| next.since(server.now()).to_std().min(MAX_SLEEP));
        tokio::select! {
            () = volumes.changed() => {}
            () = claim_holders.changed(), if has_claims => {}
            () = tokio::time::sleep(sleep_time), if has_claims || !running.is_empty() => {}
            Some(work) = finished_rx.recv() => drop(running.remove(&work)),
        }
        tokio::time::sleep(DEBOUNCE).await;
        while let Ok(work) = finished_rx.try_recv() {
            running.remove(&work);
        }
    }
}

/// Retries a work item with backoff until it succeeds or cannot proceed.
async fn run_with_retries(server: Server, work: WorkItem, finished_tx: mpsc::Sender<WorkItem>) {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(&server.runtime().random, 0.25);
    let mut last_error = None;
    while let Err(error) = attempt(&server, &work).await {
        if last_error.as_ref() != Some(&error) {
            tracing::warn!(?work, %error, "a volume operation failed; retrying");
            last_error = Some(error);
        }
        backoff.sleep().await;
    }
    let _loop_ended = finished_tx.send(work).await;
}

async fn attempt(server: &Server, work: &WorkItem) -> VolumeResult<()> {
    match work {
        WorkItem::Release(claim) => release::run_possible_steps(server, claim).await.map(drop),
        WorkItem::DeleteCsiVolume(key) => {
            let _lock = server.volumes().csi_volume_locks.lock(key.clone()).await;
            match csi::finish_deletion(server, key, SecretMap::default()).await {
                // The request's secrets were lost with the earlier leader, so the operator has to retry.
                Err(error) if !error.retryable => {
                    tracing::warn!(volume = %key.id, %error, "an interrupted deletion failed; the volume stays");
                    csi::mark_deleting(server, key, false).await.map(drop)
                }
                other => other.map(drop),
            }
        }
        WorkItem::DeleteHostVolume(key) => host::resume_deletion(server, key).await,
    }
}
