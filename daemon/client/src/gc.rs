//! Removes allocations that are over: the oldest first, when the disk or its inodes are short or there are too many, and
//! when a person asks. Running ones are never touched. And removes files of allocations that nobody knows.
//!
//! Before servers know that an allocation is over, only its files go: the disk that they fill may be what servers need.

use std::path::Path;
use std::sync::Arc;

use nomadd_model::{AllocationId, ClientStatus, Duration, EphemeralDisk, Time};
use nomadd_text::error_chain;

use crate::allocation::runner;
use crate::allocation::shared::{RequestError, Shared, View};
use crate::client::{Client, Inner};
use crate::config::GcConfig;
use crate::context::Context;
use crate::directory::{AllocationDirectory, STRAYS};
use crate::stats;

/// How long files stay for the allocation that replaces theirs, once that is due: it comes when there is room for it.
const FOR_REPLACEMENT: Duration = Duration::from_secs(600);

/// For so many intervals servers have had the time to say what they still want, or for so long where those are long.
const ROUNDS: u32 = 10;
const LONGEST_ROUNDS: std::time::Duration = std::time::Duration::from_secs(600);

/// How full the node is.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Fullness {
    /// Percent of the disk in use.
    pub disk: f64,
    /// Percent of the inodes in use.
    pub inodes: f64,
    /// Allocations on the node, running and over.
    pub allocations: usize,
}

/// Why allocations are removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// The disk is short.
    Disk,
    /// The inodes are short.
    Inodes,
    /// There are too many.
    Count,
}

/// Whether the oldest allocation that is over has to go, and why.
pub fn decide(config: &GcConfig, full: Fullness) -> Option<Reason> {
    if full.disk >= config.disk_usage_threshold {
        Some(Reason::Disk)
    } else if full.inodes >= config.inode_usage_threshold {
        Some(Reason::Inodes)
    } else if full.allocations > config.max_allocs {
        Some(Reason::Count)
    } else {
        None
    }
}

/// Whether the files of an allocation stay for the one that replaces it. What fails again and again is replaced ever later.
fn is_awaited(view: &View, now: Time) -> bool {
    let policy = view.group().and_then(|(_, group)| group.reschedule_policy.as_ref());
    let policy = policy.filter(|_| view.said.client_status == ClientStatus::Failed);
    let due = policy.map_or(Duration(0), |policy| policy.delay.max(policy.max_delay));
    view.leaves(EphemeralDisk::is_kept, Duration(FOR_REPLACEMENT.0.saturating_add(due.0)), now)
}

/// The same before servers know that the allocation is over: however long that takes, nothing replaces it until then.
fn will_be_awaited(view: &View) -> bool {
    view.group().is_some_and(|(_, group)| group.ephemeral_disk.is_kept())
}

/// Looks at regular intervals.
pub async fn keep_collecting(inner: Arc<Inner>) {
    let interval = inner.context.config.gc.interval.to_std().max(std::time::Duration::from_millis(100));
    loop {
        tokio::time::sleep(interval).await;
        collect(&inner).await;
        if inner.contact.lasted() >= (interval * ROUNDS).min(LONGEST_ROUNDS) {
            remove_unwanted(&inner).await;
        }
    }
}

async fn collect(inner: &Arc<Inner>) {
    loop {
        let allocations = inner.lock().len();
        let alloc_dir = inner.context.config.alloc_dir.clone();
        let disk = inner.context.pool.run(move || stats::disk(&alloc_dir, "", "")).await.ok().flatten();
        let disk = disk.unwrap_or_default();
        let full = Fullness { disk: disk.used_percent, inodes: disk.inodes_used_percent, allocations };
        let Some(reason) = decide(&inner.context.config.gc, full) else { return };
        let over = inner.over();
        if !over.is_empty() {
            tracing::info!(?reason, "removing allocations that are over");
            let parallel = inner.context.config.gc.parallel.max(1);
            inner.remove_all(over.into_iter().take(parallel)).await;
        } else if reason == Reason::Count || !inner.clear_oldest().await {
            tracing::debug!(?reason, "nothing to remove: no allocation is over");
            return;
        }
    }
}

/// Removes the files of an allocation that is over, and nothing else of it; says whether they have gone.
async fn clear(context: &Context, shared: &Shared) -> bool {
    let _alone = shared.alone().await;
    let directory = shared.directory.clone();
    let destroyed = context.removals.run(move || directory.destroy().map_err(|error| error_chain(&error)));
    match destroyed.await {
        Ok(Ok(())) => {
            tracing::info!(id = %shared.id, "removed the files of an allocation; servers do not know yet that it is over");
            true
        }
        Ok(Err(error)) => {
            tracing::error!(id = %shared.id, error, "cannot remove an allocation's files");
            false
        }
        // The pool ends with the agent.
        Err(_) => false,
    }
}

/// Removes what servers, which have had the time to say so, do not want any more: files of allocations that nobody knows, and old
/// images. After a boot tasks begin again only when servers are back, and then there may be no registry to have an image from.
async fn remove_unwanted(inner: &Arc<Inner>) {
    let of_pool = Arc::clone(inner);
    let remove = move || {
        sweep_strays(&of_pool);
        of_pool.context.drivers.collect_old_images();
    };
    // The pool ends with the agent; the next one finds what is left.
    drop(inner.context.transfers.run(remove).await);
}

/// Removes the files of allocations whose state was torn by a loss of power, or that could not be removed before.
fn sweep_strays(inner: &Inner) {
    let alloc_dir = &inner.context.config.alloc_dir;
    for id in ids_in(alloc_dir) {
        let directory = AllocationDirectory::new(alloc_dir, id);
        // What is older than this node's state another program has made, such as a Nomad whose folder this was.
        let is_own = inner.context.store.is_older_than(directory.root());
        // One that is assigned now waits for the lock, and makes its directory anew.
        let known = inner.lock();
        if is_own && !known.contains_key(&id) && !inner.context.store.has(id) {
            match directory.set_aside() {
                Ok(()) => tracing::info!(%id, "removing the files of an allocation that nobody knows"),
                Err(error) => tracing::warn!(%id, %error, "cannot move the files of an allocation that nobody knows"),
            }
        }
    }
    let strays = alloc_dir.join(STRAYS);
    for id in ids_in(&strays) {
        if let Err(error) = AllocationDirectory::new(&strays, id).destroy() {
            tracing::warn!(%id, %error, "cannot remove the files of an allocation that nobody knows");
        }
    }
}

/// The allocations that have a directory. Blocking.
fn ids_in(alloc_dir: &Path) -> Vec<AllocationId> {
    let entries = std::fs::read_dir(alloc_dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

impl Inner {
    /// The allocations that are over, the oldest first. Before servers know that one is, it stays: they would have it run again.
    /// And so does one whose files somebody needs, or may soon.
    fn over(&self) -> Vec<(Time, Arc<Shared>)> {
        let now = self.context.runtime.clock.now();
        self.ended(|shared| !self.context.updates.waits(shared.id) && !is_awaited(&shared.lock(), now))
    }

    /// Those that are over while servers do not know it, and have files that nobody will need.
    fn untold(&self) -> Vec<(Time, Arc<Shared>)> {
        self.ended(|shared| {
            let is_untold = self.context.updates.waits(shared.id);
            is_untold && !will_be_awaited(&shared.lock()) && shared.directory.root().exists()
        })
    }

    /// The allocations that are over for good and `wanted`, the oldest first, but for those whose files somebody uses.
    fn ended(&self, wanted: impl Fn(&Shared) -> bool) -> Vec<(Time, Arc<Shared>)> {
        let all: Vec<Arc<Shared>> = self.lock().values().cloned().collect();
        let over = all.into_iter().filter_map(|shared| {
            let over = shared.lock().over?;
            (!shared.is_held() && wanted(&shared)).then_some((over, shared))
        });
        let mut over: Vec<_> = over.collect();
        over.sort_by_key(|(over, shared)| (*over, shared.id));
        over
    }

    /// Removes the files of the oldest allocation of whose end servers have still to hear; says whether there was one. What else
    /// is kept of it stays: so it does not begin again, and they do hear.
    async fn clear_oldest(&self) -> bool {
        for (_, shared) in self.untold() {
            if clear(&self.context, &shared).await {
                return true;
            }
        }
        false
    }

    /// Removes the files of allocations that are over, at the same time.
    async fn remove_all(&self, over: impl Iterator<Item = (Time, Arc<Shared>)>) {
        let mut removals = Vec::new();
        for (_, shared) in over {
            self.lock().remove(&shared.id);
            let context = Arc::clone(&self.context);
            let removal = async move { runner::remove(&context, &shared).await };
            removals.push(self.context.runtime.tasks.spawn(nomadd_runtime::TaskKind::Background, removal));
        }
        for removal in removals {
            // A removal that was cut off by the shutdown is made up for by the next one.
            drop(removal.await);
        }
    }
}

impl Client {
    /// Removes every allocation that is over, and the images that nothing uses.
    pub async fn collect_garbage(&self) {
        let parallel = self.0.context.config.gc.parallel.max(1);
        loop {
            let over = self.0.over();
            if over.is_empty() {
                break;
            }
            self.0.remove_all(over.into_iter().take(parallel)).await;
        }
        while self.0.clear_oldest().await {}
        let waits = self.0.lock().values().any(|shared| shared.lock().has_waiting());
        if waits {
            // It may need one of them, and a full disk has no room to pull that again.
            tracing::info!("images stay that nothing uses: a task has still to begin");
            return;
        }
        let context = Arc::clone(&self.0.context);
        // The pool ends with the agent.
        drop(self.0.context.transfers.run(move || context.drivers.collect_garbage()).await);
    }

    /// Removes an allocation that is over.
    pub async fn collect(&self, id: AllocationId) -> Result<(), RequestError> {
        let shared = self.0.shared(id)?;
        let Some(over) = shared.lock().over else { return Err(RequestError::StillRuns(id)) };
        if !self.0.context.updates.waits(id) {
            self.0.remove_all(std::iter::once((over, shared))).await;
            return Ok(());
        }
        let stays = shared.is_held() || will_be_awaited(&shared.lock());
        if stays {
            return Err(RequestError::Untold(id));
        }
        // Servers would have it run again if nothing was left of it.
        clear(&self.0.context, &shared).await;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use nomadd_model::{Allocation, Job, ReschedulePolicy, SmallMap, TaskGroup};
    use nomadd_rpc::{AllocationUpdate, AssignedAllocation};

    use super::*;

    #[test]
    fn the_files_of_a_failed_allocation_stay_until_its_replacement_is_due_and_has_room() {
        let mut group = TaskGroup { name: "g".into(), ..TaskGroup::default() };
        group.ephemeral_disk.sticky = true;
        group.reschedule_policy =
            Some(ReschedulePolicy { max_delay: Duration::from_secs(3600), ..ReschedulePolicy::default() });
        let allocation = Allocation { task_group: "g".into(), ..Allocation::default() };
        let job = Job { task_groups: vec![group], ..Job::default() };
        let mut view = View {
            assigned: Arc::new(AssignedAllocation { allocation, job: Some(Arc::new(job)) }),
            said: AllocationUpdate { client_status: ClientStatus::Failed, ..AllocationUpdate::default() },
            running: SmallMap::new(),
            over: Some(Time(0)),
            built: true,
        };
        let stays =
            |view: &View| [599, 601, 4199, 4201].map(|age| is_awaited(view, Time(0).plus(Duration::from_secs(age))));
        assert_eq!(stays(&view), [true, true, true, false]);
        view.said.client_status = ClientStatus::Complete;
        assert_eq!(stays(&view), [true, false, false, false]);
    }

    #[test]
    fn allocations_go_when_something_is_short() {
        let config = GcConfig { max_allocs: 10, ..GcConfig::default() };
        let full = |disk, inodes, allocations| decide(&config, Fullness { disk, inodes, allocations });
        assert_eq!(full(10.0, 10.0, 10), None);
        assert_eq!(full(80.0, 10.0, 1), Some(Reason::Disk));
        assert_eq!(full(10.0, 70.0, 1), Some(Reason::Inodes));
        assert_eq!(full(10.0, 10.0, 11), Some(Reason::Count));
    }
}
