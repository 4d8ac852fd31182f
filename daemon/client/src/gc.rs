//! Garbage collection: removes terminal allocations, oldest first, when disk space or inodes are low, when there are
//! too many, or on request. It also removes orphaned allocation directories.
//!
//! Until the servers know that an allocation is terminal, only its files are removed. That must not wait, because the
//! servers may share the full disk.

use std::path::Path;
use std::sync::Arc;

use nomadd_model::{AllocationId, ClientStatus, Duration, EphemeralDisk, Time};
use nomadd_text::error_chain;

use crate::allocation::runner;
use crate::allocation::shared::{LockedAllocState, RequestError, SharedAllocState};
use crate::client::{Client, ClientInner};
use crate::config::GcConfig;
use crate::context::Context;
use crate::directory::{AllocationDirectory, TRASH_DIR};
use crate::stats;

/// How long files are kept after the replacement is due, since it may wait for capacity.
const REPLACEMENT_GRACE: Duration = Duration::from_secs(600);

/// The servers get this many collection intervals, but at most `MAX_ORPHAN_GRACE`, to tell the node which allocations
/// it has before orphaned directories are removed.
const ORPHAN_GRACE_INTERVALS: u32 = 10;
const MAX_ORPHAN_GRACE: std::time::Duration = std::time::Duration::from_secs(600);

/// The usage that decides whether to collect.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct GcUsage {
    /// Percent of the disk in use.
    pub disk_percent: f64,
    /// Percent of the inodes in use.
    pub inodes_percent: f64,
    /// The number of allocations, including terminal ones.
    pub allocations: usize,
}

/// Why allocations are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GcReason {
    /// Disk space is low.
    Disk,
    /// Inodes are low.
    Inodes,
    /// There are too many allocations.
    Count,
}

/// The reason to collect the oldest terminal allocation, if there is one.
pub fn gc_reason(config: &GcConfig, usage: GcUsage) -> Option<GcReason> {
    if usage.disk_percent >= config.disk_usage_threshold {
        Some(GcReason::Disk)
    } else if usage.inodes_percent >= config.inode_usage_threshold {
        Some(GcReason::Inodes)
    } else if usage.allocations > config.max_allocs {
        Some(GcReason::Count)
    } else {
        None
    }
}

/// Whether an allocation's files are kept for its replacement. The reschedule delay grows with each failure.
fn is_needed_by_replacement(view: &LockedAllocState, now: Time) -> bool {
    let policy = view.job_and_group().and_then(|(_, group)| group.reschedule_policy.as_ref());
    let policy = policy.filter(|_| view.client_state.client_status == ClientStatus::Failed);
    let reschedule_delay = policy.map_or(Duration(0), |policy| policy.delay.max(policy.max_delay));
    view.has_recently_retained_disk(
        EphemeralDisk::is_sticky_or_migrated,
        Duration(REPLACEMENT_GRACE.0.saturating_add(reschedule_delay.0)),
        now,
    )
}

/// Like `is_needed_by_replacement`, before the servers know that the allocation is terminal. Until then no replacement
/// can be placed, so there is no time limit.
fn will_be_needed_by_replacement(view: &LockedAllocState) -> bool {
    view.job_and_group().is_some_and(|(_, group)| group.ephemeral_disk.is_sticky_or_migrated())
}

/// Runs garbage collection at its interval.
pub async fn gc_loop(inner: Arc<ClientInner>) {
    let interval = inner.context.config.gc.interval.to_std().max(std::time::Duration::from_millis(100));
    loop {
        tokio::time::sleep(interval).await;
        collect(&inner).await;
        if inner.server_contact.connected_duration() >= (interval * ORPHAN_GRACE_INTERVALS).min(MAX_ORPHAN_GRACE) {
            remove_orphans_and_images(&inner).await;
        }
    }
}

async fn collect(inner: &Arc<ClientInner>) {
    loop {
        let allocation_count = inner.lock_allocations().len();
        let alloc_dir = inner.context.config.alloc_dir.clone();
        let disk = inner.context.file_io_pool.run(move || stats::disk_stats(&alloc_dir, "", "")).await.ok().flatten();
        let disk = disk.unwrap_or_default();
        let usage = GcUsage {
            disk_percent: disk.used_percent,
            inodes_percent: disk.inodes_used_percent,
            allocations: allocation_count,
        };
        let Some(reason) = gc_reason(&inner.context.config.gc, usage) else { return };
        let collectable = inner.collectable_allocations();
        if !collectable.is_empty() {
            tracing::info!(?reason, "garbage collecting terminal allocations");
            let parallel = inner.context.config.gc.parallel_destroys.max(1);
            inner.remove_all(collectable.into_iter().take(parallel)).await;
        } else if reason == GcReason::Count || !inner.remove_oldest_files().await {
            tracing::debug!(?reason, "nothing to garbage collect: no allocation is terminal");
            return;
        }
    }
}

/// Removes only the files of a terminal allocation, and returns whether that succeeded.
async fn remove_files(context: &Context, shared_state: &SharedAllocState) -> bool {
    let _exclusive = shared_state.lock_files().await;
    let directory = shared_state.directory.clone();
    let destroyed = context.dir_removal_pool.run(move || directory.destroy().map_err(|error| error_chain(&error)));
    match destroyed.await {
        Ok(Ok(())) => {
            tracing::info!(id = %shared_state.id, "removed the files of a terminal allocation that is not reported to the servers yet");
            true
        }
        Ok(Err(error)) => {
            tracing::error!(id = %shared_state.id, error, "cannot remove an allocation's files");
            false
        }
        // The agent is shutting down.
        Err(_) => false,
    }
}

/// Removes orphaned allocation directories and unused images, once the servers have had time to tell the node which
/// allocations it has. After a boot, tasks restart only when the servers are back, and the image registry may be
/// unavailable then.
async fn remove_orphans_and_images(inner: &Arc<ClientInner>) {
    let pool_inner = Arc::clone(inner);
    let remove = move || {
        sweep_orphans(&pool_inner);
        pool_inner.context.drivers.collect_expired_images();
    };
    // This shares the threads of incoming disk migrations. At a shutdown it is cancelled, and it is finished after the
    // agent's next start.
    drop(inner.context.migration_and_gc_pool.run(remove).await);
}

/// Removes the directories of allocations whose state was lost in a power failure, or whose removal failed earlier.
fn sweep_orphans(inner: &ClientInner) {
    let alloc_dir = &inner.context.config.alloc_dir;
    for id in allocation_ids_in(alloc_dir) {
        let directory = AllocationDirectory::new(alloc_dir, id);
        // A directory older than this node's state belongs to another program, such as a Nomad that used this data
        // directory.
        let created_by_this_node = inner.context.store.is_older_than(directory.root());
        // An allocation that is assigned now waits for the lock, and then recreates its directory.
        let allocations = inner.lock_allocations();
        if created_by_this_node && !allocations.contains_key(&id) && !inner.context.store.contains(id) {
            match directory.move_to_trash() {
                Ok(()) => tracing::info!(%id, "removing an orphaned allocation directory"),
                Err(error) => tracing::warn!(%id, %error, "cannot move an orphaned allocation directory"),
            }
        }
    }
    let trash = alloc_dir.join(TRASH_DIR);
    for id in allocation_ids_in(&trash) {
        if let Err(error) = AllocationDirectory::new(&trash, id).destroy() {
            tracing::warn!(%id, %error, "cannot remove an orphaned allocation directory");
        }
    }
}

/// The allocations that have a directory. Blocking.
fn allocation_ids_in(alloc_dir: &Path) -> Vec<AllocationId> {
    let entries = std::fs::read_dir(alloc_dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

impl ClientInner {
    /// The allocations that may be collected, oldest first. One that the servers do not know to be terminal is
    /// excluded, or they would run it again. So is one whose files are in use or needed by its replacement.
    fn collectable_allocations(&self) -> Vec<(Time, Arc<SharedAllocState>)> {
        let now = self.context.runtime.clock.now();
        self.terminal_allocations(|shared_state| {
            !self.context.updates.has_pending(shared_state.id) && !is_needed_by_replacement(&shared_state.lock(), now)
        })
    }

    /// Terminal allocations that are not reported yet and whose files no replacement needs.
    fn unreported_allocations(&self) -> Vec<(Time, Arc<SharedAllocState>)> {
        self.terminal_allocations(|shared_state| {
            let is_unreported = self.context.updates.has_pending(shared_state.id);
            is_unreported
                && !will_be_needed_by_replacement(&shared_state.lock())
                && shared_state.directory.root().exists()
        })
    }

    /// The terminal allocations that match `predicate` and have no *hold* (a guard against removal) on their files,
    /// oldest first.
    fn terminal_allocations(
        &self,
        predicate: impl Fn(&SharedAllocState) -> bool,
    ) -> Vec<(Time, Arc<SharedAllocState>)> {
        let allocations: Vec<Arc<SharedAllocState>> = self.lock_allocations().values().cloned().collect();
        let matching = allocations.into_iter().filter_map(|shared_state| {
            let terminated_at = shared_state.lock().terminated_at?;
            (!shared_state.has_file_holds() && predicate(&shared_state)).then_some((terminated_at, shared_state))
        });
        let mut matching: Vec<_> = matching.collect();
        matching.sort_by_key(|(terminated_at, shared_state)| (*terminated_at, shared_state.id));
        matching
    }

    /// Removes the files of the oldest unreported allocation, and returns whether there was one. Its state stays, so
    /// that it is still reported and does not run again.
    async fn remove_oldest_files(&self) -> bool {
        for (_, shared_state) in self.unreported_allocations() {
            if remove_files(&self.context, &shared_state).await {
                return true;
            }
        }
        false
    }

    /// Removes terminal allocations concurrently.
    async fn remove_all(&self, allocs: impl Iterator<Item = (Time, Arc<SharedAllocState>)>) {
        let mut removals = Vec::new();
        for (_, shared_state) in allocs {
            self.lock_allocations().remove(&shared_state.id);
            let context = Arc::clone(&self.context);
            let removal = async move { runner::remove_allocation(&context, &shared_state).await };
            removals.push(self.context.runtime.tasks.spawn(nomadd_runtime::TaskKind::Background, removal));
        }
        for removal in removals {
            // The next collection repeats a removal that a shutdown interrupted.
            drop(removal.await);
        }
    }
}

impl Client {
    /// Removes all terminal allocations and unused images.
    pub async fn collect_garbage(&self) {
        let parallel = self.0.context.config.gc.parallel_destroys.max(1);
        loop {
            let collectable_allocs = self.0.collectable_allocations();
            if collectable_allocs.is_empty() {
                break;
            }
            self.0.remove_all(collectable_allocs.into_iter().take(parallel)).await;
        }
        while self.0.remove_oldest_files().await {}
        let has_unstarted_task =
            self.0.lock_allocations().values().any(|shared_state| shared_state.lock().has_unstarted_task());
        if has_unstarted_task {
            // The task may need one of the images, and could not pull it again on a full disk.
            tracing::info!("skipping image garbage collection: a task has not started yet");
            return;
        }
        let context = Arc::clone(&self.0.context);
        // This fails only when the agent is shutting down.
        drop(self.0.context.migration_and_gc_pool.run(move || context.drivers.collect_all_unused_images()).await);
    }

    /// Removes one terminal allocation.
    pub async fn collect_allocation(&self, id: AllocationId) -> Result<(), RequestError> {
        let shared_state = self.0.shared_alloc(id)?;
        let Some(terminated_at) = shared_state.lock().terminated_at else { return Err(RequestError::StillRunning(id)) };
        if !self.0.context.updates.has_pending(id) {
            self.0.remove_all(std::iter::once((terminated_at, shared_state))).await;
            return Ok(());
        }
        let files_needed = shared_state.has_file_holds() || will_be_needed_by_replacement(&shared_state.lock());
        if files_needed {
            return Err(RequestError::TerminalStateNotReported(id));
        }
        // Keep the state, or the servers would run it again.
        remove_files(&self.0.context, &shared_state).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nomadd_model::{Allocation, Job, ReschedulePolicy, SmallMap, TaskGroup};
    use nomadd_rpc::{AllocationUpdate, AssignedAllocation};

    use super::*;

    #[test]
    fn failed_allocation_keeps_its_files_until_the_replacement_is_due() {
        let mut group = TaskGroup { name: "g".into(), ..TaskGroup::default() };
        group.ephemeral_disk.sticky = true;
        group.reschedule_policy =
            Some(ReschedulePolicy { max_delay: Duration::from_secs(3600), ..ReschedulePolicy::default() });
        let allocation = Allocation { task_group: "g".into(), ..Allocation::default() };
        let job = Job { task_groups: vec![group], ..Job::default() };
        let mut view = LockedAllocState {
            assignment: Arc::new(AssignedAllocation { allocation, job: Some(Arc::new(job)) }),
            client_state: AllocationUpdate { client_status: ClientStatus::Failed, ..AllocationUpdate::default() },
            running: SmallMap::new(),
            terminated_at: Some(Time(0)),
            has_directories: true,
        };
        let retained = |view: &LockedAllocState| {
            [599, 601, 4199, 4201].map(|age| is_needed_by_replacement(view, Time(0).plus(Duration::from_secs(age))))
        };
        assert_eq!(retained(&view), [true, true, true, false]);
        view.client_state.client_status = ClientStatus::Complete;
        assert_eq!(retained(&view), [true, false, false, false]);
    }

    #[test]
    fn allocations_are_collected_when_a_threshold_is_exceeded() {
        let config = GcConfig { max_allocs: 10, ..GcConfig::default() };
        let reason_for = |disk_percent, inodes_percent, allocations| {
            gc_reason(&config, GcUsage { disk_percent, inodes_percent, allocations })
        };
        assert_eq!(reason_for(10.0, 10.0, 10), None);
        assert_eq!(reason_for(80.0, 10.0, 1), Some(GcReason::Disk));
        assert_eq!(reason_for(10.0, 70.0, 1), Some(GcReason::Inodes));
        assert_eq!(reason_for(10.0, 10.0, 11), Some(GcReason::Count));
    }
}
