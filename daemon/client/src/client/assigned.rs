//! What servers assign to this node: allocations begin, change and go.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use nomadd_model::{AllocDeploymentStatus, Allocation, AllocationId, ClientStatus, Time};
use nomadd_rpc::{AllocationUpdate, AssignedAllocation, KnownAllocation, NodeAllocations};
use nomadd_runtime::TaskKind;

use super::Inner;
use super::job_table::attach_jobs;
use crate::allocation::remote::LONGEST_LINE;
use crate::allocation::runner::{self, Before, Crowd, Origin, Previous, Runner};
use crate::allocation::shared::{Hold, Message, Occasion, Shared, group_of, is_canary};
use crate::updates::Urgency;

/// Of so many allocations servers are told that they are here: a request has room for twice as many. They send the others again.
const MOST_KNOWN: usize = 4096;

impl Inner {
    /// What a server need not send that has it alike.
    pub fn known(&self) -> Vec<KnownAllocation> {
        let all: Vec<Arc<Shared>> = self.lock().values().take(MOST_KNOWN).cloned().collect();
        let known = all.iter().map(|shared| {
            let view = shared.lock();
            KnownAllocation::of(&view.assigned.allocation, view.said.client_status)
        });
        known.collect()
    }

    /// An allocation as a server would send it that has it alike.
    fn alike(&self, id: AllocationId) -> Option<AssignedAllocation> {
        let shared = self.shared(id).ok()?;
        let view = shared.lock();
        let mut assigned = AssignedAllocation::clone(&view.assigned);
        assigned.allocation.client_status = view.said.client_status;
        if let Some(health) = &view.said.deployment_status {
            let canary = is_canary(&assigned);
            assigned.allocation.deployment_status = Some(AllocDeploymentStatus { canary, ..health.clone() });
        }
        Some(assigned)
    }

    /// Takes what a server says of this node's allocations.
    pub fn apply(self: &Arc<Self>, message: NodeAllocations) {
        let NodeAllocations { index, full, mut changed, removed, jobs, same, founded } = message;
        attach_jobs(&jobs, &mut changed);
        changed.extend(same.into_iter().filter_map(|id| self.alike(id)));
        let mut gone = removed;
        if full {
            gone.extend(self.unlisted(&changed, index, founded));
        }
        let occasion = if full { Occasion::Resync } else { Occasion::Change };
        // Those that are here come first: one that begins waits for those that end.
        let (here, mut new): (Vec<_>, Vec<_>) = {
            let known = self.lock();
            changed.into_iter().partition(|assigned| known.contains_key(&assigned.allocation.id))
        };
        // One that takes over the files of another comes after that.
        new.sort_by_key(|assigned| assigned.allocation.create_index);
        // New ones wait for the end of these, too. Their files go last: a new one may still take them over.
        gone.iter().filter_map(|id| self.shared(*id).ok()).for_each(|shared| shared.forget());
        for assigned in here.into_iter().chain(new) {
            self.assign(assigned, occasion);
        }
        for id in gone {
            self.remove(id);
        }
    }

    /// The allocations that a server at `index` no longer `has`. What is newer than its state stays, unless that has something older of
    /// this node: new servers have only what came later, and may still get the state of those before them. While they have nothing of
    /// this node, all stays that is older than their cluster. Servers that were given a backup say the highest index there is.
    fn unlisted(&self, has: &[AssignedAllocation], index: u64, founded: Time) -> Vec<AllocationId> {
        let listed: BTreeSet<AllocationId> = has.iter().map(|assigned| assigned.allocation.id).collect();
        let oldest = has.iter().map(|assigned| assigned.allocation.create_time).min();
        let all: Vec<Arc<Shared>> = self.lock().values().cloned().collect();
        let mut gone = Vec::new();
        for shared in all.into_iter().filter(|shared| !listed.contains(&shared.id)) {
            let assigned = Arc::clone(&shared.lock().assigned);
            let (created, time) = (assigned.allocation.create_index, assigned.allocation.create_time);
            let is_foreign = has.is_empty() && time < founded.0;
            let is_known = created <= index && !is_foreign;
            if is_known || oldest.is_some_and(|oldest| oldest < time) {
                gone.push(shared.id);
            } else {
                tracing::warn!(id = %shared.id, index, created, "servers that are new do not list an allocation; it goes on");
            }
        }
        gone
    }

    fn assign(self: &Arc<Self>, mut assigned: AssignedAllocation, occasion: Occasion) {
        let id = assigned.allocation.id;
        let previous = assigned.allocation.previous_allocation;
        if let Some(before) = self.unbegun().get(&previous) {
            assigned.allocation.previous_allocation = *before;
        }
        let known = self.lock().get(&id).cloned();
        if let Some(shared) = known {
            if occasion == Occasion::Resync && !assigned.allocation.client_status.is_terminal() {
                self.remind(&shared);
            }
            shared.assign(assigned, occasion);
            return;
        }
        if assigned.allocation.client_status.is_terminal() || self.host_stops.load(Ordering::Acquire) {
            self.pass_over(&assigned.allocation);
            return;
        }
        // One that was to take files over does so even now, or shows the next one where they still are. That one waits for this one only,
        // which is not over before the one that has the volumes, or the room: servers give others that of this one then.
        let waits = || {
            let before = self.before(&assigned);
            let ends = before.ends.iter().any(|one| !one.runner.is_closed());
            ends || before.files.is_some() || before.elsewhere.is_some()
        };
        if assigned.allocation.desired_status.is_terminal() && !waits() {
            // It never began here: it is over at once.
            let update = AllocationUpdate {
                id,
                client_status: ClientStatus::Complete,
                client_description: "All tasks have completed".into(),
                time: self.context.runtime.clock.now(),
                ..AllocationUpdate::default()
            };
            self.context.updates.put(update, Urgency::Now);
            return;
        }
        let before = self.before(&assigned);
        self.run(assigned, Origin::Fresh(before));
    }

    /// Notes of an allocation that was lost with this host before it began, and of which nothing is kept here, that the
    /// files are still with the one before it: there the next one finds them.
    fn pass_over(&self, lost: &Allocation) {
        if lost.client_status != ClientStatus::Lost || lost.has_run() {
            return;
        }
        let Ok(before) = self.shared(lost.previous_allocation) else { return };
        // Who takes files over moves them.
        let has_files = before.directory.shared().join("data").is_dir();
        let mut unbegun = self.unbegun();
        if has_files && unbegun.len() < MOST_KNOWN {
            unbegun.insert(lost.id, before.id);
        }
    }

    /// Says once more how an allocation ended: servers that do not know it have lost what they were told, as with a state that
    /// was restored. One that is not over speaks for itself.
    fn remind(&self, shared: &Shared) {
        let said = {
            let view = shared.lock();
            view.over.is_some().then(|| view.said.clone())
        };
        if let Some(said) = said {
            let time = self.context.runtime.clock.now();
            self.context.updates.put(AllocationUpdate { time, ..said }, Urgency::Now);
        }
    }

    /// Begins (or goes on) to run an allocation.
    pub(crate) fn run(self: &Arc<Self>, assigned: AssignedAllocation, origin: Origin) {
        let id = assigned.allocation.id;
        match Runner::new(Arc::clone(&self.context), assigned, &origin) {
            Ok((runner, shared)) => {
                self.lock().insert(id, shared);
                self.context.runtime.tasks.spawn(TaskKind::AllocationRunner, runner.run(origin));
            }
            Err(error) => {
                tracing::error!(%id, %error, "cannot add an allocation");
                let now = self.context.runtime.clock.now();
                self.context.updates.put(runner::refusal(id, &error.to_string(), now), Urgency::Now);
            }
        }
    }

    /// What a new allocation waits for.
    fn before(&self, assigned: &AssignedAllocation) -> Before {
        let Some((_, group)) = group_of(assigned) else { return Before::default() };
        let (new, disk) = (&assigned.allocation, &group.ephemeral_disk);
        let previous = new.previous_allocation;
        let all = self.lock();
        let has_volumes = runner::has_volumes(group);
        let is_in_the_way = |other: &&Arc<Shared>| {
            let old = Arc::clone(&other.lock().assigned);
            let share_volumes = has_volumes && group_of(&old).is_some_and(|(_, group)| runner::has_volumes(group));
            runner::is_in_the_way(&old.allocation, new, share_volumes)
        };
        let ends = all.values().chain(&*self.forgotten()).filter(is_in_the_way).cloned().collect();
        let (node, held) = (self.context.node(), &new.allocated_resources);
        let crowd = Crowd::around(&node, held, all.values().chain(&*self.forgotten()));
        let replaces = previous.is_some() && previous != new.id;
        // One that is here is among those that end.
        let is_elsewhere = replaces && has_volumes && !all.contains_key(&previous);
        let keeps = disk.is_kept() && replaces;
        let files = keeps.then(|| {
            let here = line(&all, previous);
            if here.is_empty() { Previous::Elsewhere(previous) } else { Previous::Here(here) }
        });
        Before { ends, crowd, elsewhere: is_elsewhere.then_some(previous), files }
    }

    /// Ends an allocation that servers no longer have, and removes its files.
    fn remove(self: &Arc<Self>, id: AllocationId) {
        self.unbegun().remove(&id);
        let Some(shared) = self.lock().remove(&id) else { return };
        let mut forgotten = self.forgotten();
        forgotten.push(Arc::clone(&shared));
        forgotten.retain(|one| !one.runner.is_closed());
        drop(forgotten);
        self.context.updates.forget(id);
        let context = Arc::clone(&self.context);
        // A runner that is busy must not hold up the others.
        self.context.runtime.tasks.spawn(TaskKind::Background, async move {
            if shared.runner.send(Message::Remove).await.is_err() {
                runner::remove(&context, &shared).await;
            }
        });
    }
}

/// An allocation of this node and those before it, the newest first, as far as their files can be kept where they are.
pub(crate) fn line(all: &BTreeMap<AllocationId, Arc<Shared>>, newest: AllocationId) -> Vec<(Arc<Shared>, Hold)> {
    let line = std::iter::successors(all.get(&newest), |one| {
        let previous = one.lock().assigned.allocation.previous_allocation;
        all.get(&previous)
    });
    line.take(LONGEST_LINE).map_while(|one| Some((Arc::clone(one), one.hold()?))).collect()
}
