//! One group: from its allocations to what has to happen.
//!
//! The order of steps is Nomad's, because the counts that `job plan` prints depend on it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{Allocation, ClientStatus, DesiredStatus, EvaluationId, NodeStatus, Task, TaskGroup, Time};

use crate::reconcile::canary::{self, Baseline, Roles, is_canary};
use crate::reconcile::classify::{
    Classes, is_done, is_healthy, is_left_behind, is_out_of_reach, is_replaced, is_succeeded, is_terminal,
    is_waited_for, serves,
};
use crate::reconcile::deployment::{self, strategy};
use crate::reconcile::names::{Names, index_of};
use crate::reconcile::reschedule;
use crate::reconcile::{Change, GroupResult, Later, LaterKind, Place, Set, Situation, Update, reason, reconnect};

/// Reconciles the allocations of one group. `group` is `None` when the job no longer has it (or is to stop).
/// `decide` says what the new version means for an allocation; `new_id` makes ids of evaluations.
pub fn reconcile(
    situation: &Situation<'_>,
    group: Option<&TaskGroup>,
    allocations: Vec<Arc<Allocation>>,
    decide: &mut dyn FnMut(&Allocation) -> Update,
    new_id: &mut dyn FnMut() -> EvaluationId,
) -> GroupResult {
    let mut result = GroupResult::default();
    let Some(group) = group.filter(|_| !situation.is_stopped()) else {
        stop_all(situation, allocations, &mut result);
        result.complete = true;
        return result;
    };
    Reconciler { situation, group, result: &mut result, decide, new_id }.run(allocations);
    result
}

fn stop_all(situation: &Situation<'_>, allocations: Vec<Arc<Allocation>>, result: &mut GroupResult) {
    let before = result.changes.len();
    let classes = Classes::new(situation, allocations.into_iter());
    let Classes { untainted, migrate, lost, disconnecting, reconnecting } = classes;
    for allocation in lost.values() {
        result.stop(allocation, reason::LOST, Some(ClientStatus::Lost));
    }
    for set in [&untainted, &migrate, &disconnecting, &reconnecting] {
        for allocation in set.values().filter(|allocation| !is_terminal(allocation)) {
            result.stop(allocation, reason::NOT_NEEDED, None);
        }
    }
    result.desired.stop += (result.changes.len() - before) as u64;
}

struct Reconciler<'a, 'b> {
    situation: &'b Situation<'a>,
    group: &'b TaskGroup,
    result: &'b mut GroupResult,
    decide: &'b mut dyn FnMut(&Allocation) -> Update,
    new_id: &'b mut dyn FnMut() -> EvaluationId,
}

/// What has to be placed again, now or later.
#[derive(Default)]
struct Rescheduled {
    now: Set,
    later: Vec<(Time, Arc<Allocation>)>,
}

/// Allocations by what has become of them and of their nodes.
struct Sorted {
    untainted: Set,
    migrate: Set,
    lost: Set,
    rescheduled: Rescheduled,
    /// A client may still be stopping a lost allocation, so nothing is placed yet.
    waits: bool,
}

impl Sorted {
    /// The indexes in use. An allocation that is out of contact and was replaced has given its index away, even if its replacement is
    /// gone.
    fn names(&self) -> Names {
        let named = self.untainted.values().chain(self.lost.values()).filter(|allocation| !is_replaced(allocation));
        Names::new(named.chain(self.migrate.values()).chain(self.rescheduled.now.values()))
    }
}

impl Reconciler<'_, '_> {
    fn count(&self) -> usize {
        usize::try_from(self.group.count).unwrap_or(0)
    }

    fn run(&mut self, allocations: Vec<Arc<Allocation>>) {
        let had_version = allocations.iter().any(|allocation| self.situation.is_current(allocation));
        let (old, allocations): (Vec<_>, Vec<_>) = allocations.into_iter().partition(|allocation| {
            // A batch that ended under an older version says nothing about this one.
            self.situation.batch && !self.situation.is_current(allocation) && is_terminal(allocation)
        });
        self.result.desired.ignore += old.len() as u64;
        let Roles { canaries, abandoned, regular } = Roles::new(self.situation, allocations);
        self.stop_abandoned(abandoned);
        let baseline = Baseline::of(self.situation, &regular);
        let mut left_behind = self.left_behind(&regular);

        let mut sorted = self.sort(regular);
        self.stop_superseded(&mut sorted.untainted);
        let mut names = sorted.names();
        self.stop_surplus(&mut sorted.untainted, &mut sorted.migrate, &mut sorted.rescheduled.now, &mut names);
        let destructive = self.update(&sorted.untainted);

        let wanted_canaries = canary::wanted(self.situation, self.group, &destructive);
        let canarying = wanted_canaries > 0;
        let ready = !deployment::holds_back(self.situation) && !canarying;
        let mut room = self.room_for_updates(&sorted.untainted, &destructive, &sorted.migrate, canarying);
        let mut place = self.placements(&sorted, self.count(), |missing| names.next(missing, self.count() as u64));
        let Sorted { untainted, migrate, rescheduled, .. } = sorted;
        for new in place.iter_mut().filter(|one| one.previous.is_none()) {
            new.previous = left_behind.remove(&new.index);
        }
        let (place_count, update_count) = (place.len(), destructive.len() + self.result.in_place.len());
        // What is out of contact is not waited for once another runs in its place.
        let unawaited = self.result.in_place.iter().filter(|one| is_replaced(one)).count();
        let left = place_count + update_count + migrate.len() + rescheduled.now.len() + rescheduled.later.len();
        self.result.desired.reschedule_now = rescheduled.now.len() as u64;
        self.result.desired.reschedule_later = rescheduled.later.len() as u64;
        room = self.take_placements(place, &rescheduled.now, ready, room);
        let mut in_turn: Vec<_> = destructive.values().cloned().collect();
        // What does not work goes first: the way out of a bad version must not begin with the only one that does.
        // What is out of reach goes last: it may still run, and would do so beside the new one.
        in_turn.sort_by_cached_key(|one| (serves(one), is_out_of_reach(self.situation, one), index_of(one)));
        let now = if ready { room.min(in_turn.len()) } else { 0 };
        self.result.desired.ignore += (in_turn.len() - now) as u64;
        self.result.desired.destructive_update += now as u64;
        for allocation in in_turn.into_iter().take(now) {
            self.result.destructive.push(Place {
                index: index_of(&allocation),
                previous: Some(allocation),
                reschedule: false,
                stops_previous: Some(reason::UPDATING),
                canary: false,
            });
        }
        self.migrate(migrate);
        if canarying {
            self.result.baseline = baseline.zip(Some(std::mem::take(&mut self.result.place)));
            self.place_canaries(canaries, wanted_canaries, &destructive);
        }
        self.deploy(had_version, place_count + update_count - unawaited, update_count > 0, wanted_canaries);
        self.result.complete = left == 0 && self.is_deployed(&untainted);
    }

    /// Sorts allocations, and records what follows from their failure or from the loss of their nodes.
    fn sort(&mut self, allocations: Vec<Arc<Allocation>>) -> Sorted {
        let waits = self.waits_for_clients(&allocations);
        let Classes { untainted, migrate, lost, disconnecting, reconnecting } =
            Classes::new(self.situation, allocations.into_iter());
        let mut rescheduled = Rescheduled::default();
        let mut untainted = self.sort_failed(untainted, false, &mut rescheduled);
        reconnect::reconcile(self.situation, reconnecting, &mut untainted, self.result);
        // A replacement that lost against its original may have been about to be placed again itself.
        self.disconnect(disconnecting, &mut untainted, &mut rescheduled);
        self.plan_later(&rescheduled.later);
        let delayed = self.lose(&lost);
        Sorted { untainted, migrate, lost, rescheduled, waits: waits || delayed }
    }

    /// Keeps the wanted number of canaries. They fail, move and get lost like other allocations, and their replacements are canaries.
    fn place_canaries(&mut self, canaries: Vec<Arc<Allocation>>, wanted: usize, destructive: &Set) {
        let sorted = self.sort(canaries);
        self.result.desired.ignore += sorted.untainted.len() as u64;
        let place =
            self.placements(&sorted, wanted, |missing| canary::indexes(destructive, sorted.names().into(), missing));
        if !deployment::holds_back(self.situation) {
            self.result.desired.canary += place.len() as u64;
            self.result.desired.stop += place.iter().filter(|one| one.stops_previous.is_some()).count() as u64;
            self.result.place.extend(place.into_iter().map(|one| Place { canary: true, ..one }));
            self.migrate(sorted.migrate);
        } else {
            self.result.desired.stop += sorted.migrate.len() as u64;
            sorted.migrate.values().for_each(|one| self.result.stop(one, reason::MIGRATING, None));
        }
    }

    /// Stops canaries that will never be promoted. A failed one is stopped too, or garbage collection would wait for its replacement.
    fn stop_abandoned(&mut self, abandoned: Vec<Arc<Allocation>>) {
        let (failed, others): (Vec<_>, Vec<_>) =
            abandoned.into_iter().partition(|one| one.client_status == ClientStatus::Failed);
        for allocation in failed.iter().filter(|one| !one.desired_status.is_terminal()) {
            self.result.stop(allocation, reason::NOT_NEEDED, None);
        }
        stop_all(self.situation, others, self.result);
    }

    /// Stops the old allocations whose names promoted canaries have taken over.
    fn stop_superseded(&mut self, untainted: &mut Set) {
        for id in canary::superseded(self.situation, &self.group.name, untainted) {
            let Some(allocation) = untainted.remove(&id) else { continue };
            self.result.stop(&allocation, reason::NOT_NEEDED, None);
            self.result.desired.stop += 1;
        }
    }

    /// Whether the deployment waits for nobody here. Its counts keep who was healthy and is gone, and must not hide one that is there
    /// and is not healthy.
    fn is_deployed(&self, untainted: &Set) -> bool {
        let Some(found) = self.situation.deployment else { return true };
        let waits = |one: &Arc<Allocation>| one.deployment_id == found.id && !is_replaced(one) && !is_healthy(one);
        deployment::is_healthy(found, &self.group.name) && !untainted.values().any(waits)
    }

    /// Whether a client may still be stopping a lost allocation of this group; until then nothing is placed.
    fn waits_for_clients(&self, allocations: &[Arc<Allocation>]) -> bool {
        allocations.iter().any(|allocation| {
            allocation.client_status == ClientStatus::Lost
                && allocation.next_allocation.is_none()
                && self.situation.is_followed_up(allocation)
        })
    }

    /// When the client of an allocation that is lost now has stopped it by itself, if it does so, and the follow-up is
    /// due: that counts as much earlier as is added here.
    fn stopped_at(&self, allocation: &Allocation) -> Option<Time> {
        // Its client goes by this version, whatever is wanted now.
        let made_from = (self.situation.job_of)(allocation)?;
        let group = made_from.group(&allocation.task_group)?;
        let stop_after = group.disconnect_rules().stop_after?;
        let begins = self.situation.now.plus(stop_after).plus(group.shutdown_delay.unwrap_or_default());
        // One after the other: the leader, the other tasks, the sidecars.
        let turn = |task: &Task| match &task.lifecycle {
            _ if task.leader => 0,
            Some(lifecycle) if lifecycle.sidecar => 2,
            _ => 1,
        };
        let ended = (0..3).fold(begins, |ended, number| {
            let tasks = group.tasks.iter().filter(|task| turn(task) == number);
            tasks.map(|task| ended.plus(task.shutdown_delay).plus(task.kill_timeout)).max().unwrap_or(ended)
        });
        Some(ended.plus(reschedule::WINDOW))
    }

    /// What was left behind, by the number in its name.
    fn left_behind(&self, allocations: &[Arc<Allocation>]) -> BTreeMap<u64, Arc<Allocation>> {
        let is_left = |found: &&Arc<Allocation>| self.situation.job.is_some_and(|job| is_left_behind(job, found));
        let mut left: Vec<_> = allocations.iter().filter(is_left).collect();
        left.sort_by_key(|found| found.create_index);
        left.into_iter().map(|found| (index_of(found), found.clone())).collect()
    }

    /// Sorts out what failed: what is due now, what later; the rest stays.
    fn sort_failed(&self, set: Set, disconnecting: bool, rescheduled: &mut Rescheduled) -> Set {
        let mut stay = Set::new();
        for (id, allocation) in set {
            // What has a successor is done with.
            if is_succeeded(&allocation) && is_terminal(&allocation) {
                continue;
            }
            let disconnecting = disconnecting || self.lacks_replacement(&allocation);
            if !disconnecting {
                match self.standing(&allocation) {
                    Standing::Stays => {
                        stay.insert(id, allocation);
                        continue;
                    }
                    Standing::Gone => continue,
                    Standing::Failed => {}
                }
            }
            match self.due(&allocation, disconnecting) {
                Some((true, _)) => {
                    rescheduled.now.insert(id, allocation);
                }
                Some((false, at)) => {
                    if !self.situation.is_followed_up(&allocation) {
                        rescheduled.later.push((at, allocation.clone()));
                    }
                    stay.insert(id, allocation);
                }
                None => {
                    stay.insert(id, allocation);
                }
            }
        }
        stay
    }

    /// Whether an allocation went out of contact while there was no place for another: that is due until there is one.
    fn lacks_replacement(&self, allocation: &Allocation) -> bool {
        allocation.client_status == ClientStatus::Unknown
            && allocation.desired_status == DesiredStatus::Run
            && allocation.next_allocation.is_none()
            && (self.situation.node)(allocation.node_id).is_some_and(|node| node.status == NodeStatus::Disconnected)
    }

    fn standing(&self, allocation: &Allocation) -> Standing {
        let failed_before =
            allocation.reschedule_tracker.as_ref().is_some_and(|tracker| tracker.last_reschedule == "no placement");
        if self.situation.batch {
            return match (allocation.desired_status, allocation.client_status) {
                (DesiredStatus::Stop | DesiredStatus::Evict, _) if is_done(allocation) => Standing::Stays,
                (DesiredStatus::Stop, _) if failed_before => Standing::Failed,
                (DesiredStatus::Stop | DesiredStatus::Evict, _) => Standing::Gone,
                (DesiredStatus::Run, ClientStatus::Failed) => Standing::Failed,
                (DesiredStatus::Run, ClientStatus::Lost) => Standing::Gone,
                (DesiredStatus::Run, ClientStatus::Complete) if !is_done(allocation) => Standing::Gone,
                (DesiredStatus::Run, _) => Standing::Stays,
            };
        }
        match (allocation.desired_status, allocation.client_status) {
            (DesiredStatus::Stop, _) if failed_before => Standing::Failed,
            (DesiredStatus::Stop | DesiredStatus::Evict, _) => Standing::Gone,
            (DesiredStatus::Run, ClientStatus::Complete | ClientStatus::Lost) => Standing::Gone,
            (DesiredStatus::Run, _) => Standing::Failed,
        }
    }

    /// Whether a failed (or disconnecting) allocation is due, and when; `None` when it is left alone.
    fn due(&self, allocation: &Allocation, disconnecting: bool) -> Option<(bool, Time)> {
        let transition = &allocation.desired_transition;
        let marked = [transition.reschedule, transition.force_reschedule].contains(&Some(true));
        // A deployment judges its own allocations until they are healthy; it marks those that may be placed again.
        let judged = self.situation.deployment.is_some_and(|deployment| {
            allocation.deployment_id == deployment.id && deployment.status.is_active() && !is_healthy(allocation)
        });
        if judged && !marked && !disconnecting {
            return None;
        }
        let now = self.situation.now;
        if transition.force_reschedule == Some(true) {
            return Some((true, now));
        }
        if disconnecting {
            return self.situation.disconnect_rules(allocation).replace.then_some((true, now));
        }
        if !reschedule::is_candidate(allocation) {
            return None;
        }
        let made_from = (self.situation.job_of)(allocation);
        let policy = reschedule::policy(made_from.as_deref(), allocation);
        // Its client's clock may be ahead, or this one was set back since: no failure lies in the future.
        let failed = reschedule::failed_at(allocation).min(now);
        let at = reschedule::due(policy, allocation, failed)?;
        Some((self.situation.follows_up(allocation) || at <= now.plus(reschedule::WINDOW), at))
    }

    /// Marks allocations as unknown and asks to look again when they expire.
    fn disconnect(&mut self, disconnecting: Set, untainted: &mut Set, rescheduled: &mut Rescheduled) {
        self.result.desired.disconnect += disconnecting.len() as u64;
        for allocation in disconnecting.values() {
            let followup = match self.situation.disconnect_rules(allocation).lost_after {
                Some(span) => self.later(self.situation.now.plus(span), LaterKind::Disconnect),
                None => EvaluationId::NONE,
            };
            self.result.changes.push(Change {
                allocation: allocation.clone(),
                stop: false,
                description: reason::UNKNOWN,
                client_status: Some(ClientStatus::Unknown),
                followup,
            });
        }
        let stay = self.sort_failed(disconnecting, true, rescheduled);
        untainted.extend(stay);
    }

    /// An evaluation for later; what is due at about the same time shares one.
    fn later(&mut self, at: Time, kind: LaterKind) -> EvaluationId {
        let known = self
            .result
            .later
            .iter()
            .find(|later| later.kind == kind && at >= later.at && at.since(later.at) < reschedule::BATCH);
        if let Some(later) = known {
            return later.id;
        }
        let id = (self.new_id)();
        self.result.later.push(Later { id, at, kind });
        id
    }

    fn plan_later(&mut self, later: &[(Time, Arc<Allocation>)]) {
        let mut later = later.to_vec();
        later.sort_by_key(|(at, allocation)| (*at, allocation.id));
        for (at, allocation) in later {
            let followup = self.later(at, LaterKind::Reschedule);
            self.result.changes.push(Change {
                allocation,
                stop: false,
                description: "",
                client_status: None,
                followup,
            });
        }
    }

    /// Stops what is lost; answers whether replacements have to wait for clients to have stopped it.
    fn lose(&mut self, lost: &Set) -> bool {
        // The group waits for the last of them.
        let stopped_at = lost.values().filter_map(|allocation| self.stopped_at(allocation)).max();
        let followup = stopped_at.map_or(EvaluationId::NONE, |at| self.later(at, LaterKind::ClientStop));
        for allocation in lost.values() {
            self.result.changes.push(Change {
                allocation: allocation.clone(),
                stop: true,
                description: reason::LOST,
                client_status: Some(ClientStatus::Lost),
                followup,
            });
        }
        self.result.desired.stop += lost.len() as u64;
        stopped_at.is_some()
    }

    /// Stops what is more than the count: what failed first, then migrating ones, then those out of contact, then the
    /// highest names. Where each has a volume of its own, the highest names go whatever has become of the others, whose
    /// data would be left behind.
    fn stop_surplus(&mut self, untainted: &mut Set, migrate: &mut Set, due: &mut Set, names: &mut Names) {
        let counted =
            untainted.values().filter(|allocation| !is_replaced(allocation)).count() + migrate.len() + due.len();
        let mut surplus = counted.saturating_sub(self.count());
        if self.count() == 0 {
            surplus = untainted.len() + migrate.len() + due.len();
        }
        if surplus == 0 {
            return;
        }
        let failed =
            |found: &Allocation| found.client_status == ClientStatus::Failed && !found.desired_status.is_terminal();
        // What took the place of one that is back goes first: else that number is there twice, and another is missing.
        let stays = untainted.values().filter(|found| !is_terminal(found) && !is_replaced(found));
        let held: BTreeSet<_> = stays.map(|found| index_of(found)).collect();
        let is_back = |found: &Allocation| held.contains(&index_of(found));
        for set in [&mut *due, &mut *migrate] {
            surplus -= self.stop_by(set, names, surplus, is_back);
        }
        surplus -= self.stop_by(untainted, names, surplus, |found| failed(found) && is_back(found));
        if self.group.volumes.values().any(|volume| volume.per_alloc) {
            surplus -= self.stop_highest(untainted, migrate, due, names, surplus);
        }
        surplus -= self.stop_by(due, names, surplus, |_| true);
        let highest = Names::new(migrate.values()).take_highest(surplus);
        surplus -= self.stop_by(migrate, names, surplus, |allocation| highest.contains(&index_of(allocation)));
        // What failed and waits to be placed again counts too, and is given up before anything that runs.
        let mut stoppable: Set = untainted
            .iter()
            .filter(|(_, found)| !is_terminal(found) || failed(found))
            .filter(|(_, found)| self.count() == 0 || !is_replaced(found))
            .map(|(id, found)| (*id, found.clone()))
            .collect();
        let before: BTreeSet<_> = stoppable.keys().copied().collect();
        surplus -= self.stop_by(&mut stoppable, names, surplus, failed);
        // Each number of a batch is a part of its work.
        let is_batch = self.situation.batch;
        let is_away = |found: &Allocation| found.client_status == ClientStatus::Unknown && !is_batch;
        surplus -= self.stop_by(&mut stoppable, names, surplus, is_away);
        let highest = Names::new(untainted.values()).take_highest(surplus);
        surplus -= self.stop_by(&mut stoppable, names, surplus, |allocation| highest.contains(&index_of(allocation)));
        // Names can be there twice; then any goes.
        self.stop_by(&mut stoppable, names, surplus, |_| true);
        for id in before.iter().filter(|id| !stoppable.contains_key(id)) {
            untainted.remove(id);
        }
    }

    fn stop_highest(
        &mut self,
        untainted: &mut Set,
        migrate: &mut Set,
        due: &mut Set,
        names: &mut Names,
        most: usize,
    ) -> usize {
        let all = untainted.values().chain(migrate.values()).chain(due.values());
        let highest = Names::new(all).take_highest(most);
        let goes = |found: &Allocation| {
            let is_over = found.client_status.is_terminal() && found.client_status != ClientStatus::Failed;
            highest.contains(&index_of(found)) && !is_over && !found.desired_status.is_terminal() && !is_replaced(found)
        };
        let mut left = most;
        for set in [due, migrate, untainted] {
            left -= self.stop_by(set, names, left, goes);
        }
        most - left
    }

    fn stop_by(&mut self, set: &mut Set, names: &mut Names, most: usize, which: impl Fn(&Allocation) -> bool) -> usize {
        let mut chosen: Vec<_> = set.values().filter(|allocation| which(allocation)).cloned().collect();
        chosen.sort_by_key(|allocation| std::cmp::Reverse(index_of(allocation)));
        chosen.truncate(most);
        for allocation in &chosen {
            set.remove(&allocation.id);
            names.free(index_of(allocation));
            self.result.stop(allocation, reason::NOT_NEEDED, None);
        }
        self.result.desired.stop += chosen.len() as u64;
        chosen.len()
    }

    /// Sorts out what the new version means; answers what has to be replaced.
    fn update(&mut self, untainted: &Set) -> Set {
        let mut destructive = Set::new();
        for (id, allocation) in untainted {
            match (self.decide)(allocation) {
                Update::Ignore => self.result.desired.ignore += 1,
                Update::InPlace => {
                    self.result.desired.in_place_update += 1;
                    self.result.in_place.push(allocation.clone());
                }
                // Its replacement is updated; itself it has to go should it come back.
                Update::Destructive if is_replaced(allocation) => self.result.desired.ignore += 1,
                Update::Destructive => {
                    destructive.insert(*id, allocation.clone());
                }
            }
        }
        destructive
    }

    /// How many allocations may be replaced now. Those count as away, too, that move, that are out of reach, that go on
    /// in place and do not serve yet, and that are of a newer version, have failed and are placed again later.
    fn room_for_updates(&self, untainted: &Set, destructive: &Set, migrate: &Set, canarying: bool) -> usize {
        let Some(update) = strategy(self.group).filter(|_| !destructive.is_empty()) else { return self.count() };
        let starting = self.result.in_place.iter().filter(|one| !serves(one)).count();
        // What failed and is no newer than what is to be replaced is no part of the update, and its delay may be long.
        let version = |one: &Arc<Allocation>| (one.job_create_index, one.job_version);
        let newest = destructive.values().map(version).max();
        let is_put_off = |one: &&Arc<Allocation>| {
            one.client_status == ClientStatus::Failed && Some(version(one)) > newest && self.due(one, false).is_some()
        };
        // What the deployment has not found healthy it counts by itself.
        let is_unjudged = |one: &Allocation| {
            self.situation.deployment.is_some_and(|found| found.id == one.deployment_id) && !is_healthy(one)
        };
        let is_away = |one: &&Arc<Allocation>| is_waited_for(self.situation, one) && !is_unjudged(one);
        let away = migrate.len() + starting + untainted.values().filter(|one| is_put_off(one) || is_away(one)).count();
        // To replace what does not work takes nothing away.
        let idle = destructive.values().filter(|one| !serves(one)).count();
        let parallel = usize::try_from(update.max_parallel).unwrap_or(0);
        let room = parallel.saturating_sub(away).max(parallel.min(idle));
        let Some(deployment) = self.situation.deployment else { return room };
        if deployment::holds_back(self.situation) || canarying {
            return 0;
        }
        deployment::room(deployment, untainted.values(), room)
    }

    /// What is missing, in the order in which it is placed.
    fn placements(&self, sorted: &Sorted, count: usize, new_indexes: impl FnOnce(usize) -> Vec<u64>) -> Vec<Place> {
        let Sorted { untainted, migrate, lost, rescheduled: Rescheduled { now: due, .. }, waits } = sorted;
        if *waits {
            return Vec::new();
        }
        let mut place: Vec<Place> = by_index(due)
            .into_iter()
            .map(|allocation| Place {
                index: index_of(&allocation),
                reschedule: true,
                stops_previous: (!needs_no_stop(&allocation)).then_some(reason::RESCHEDULED),
                canary: is_canary(&allocation),
                previous: Some(allocation),
            })
            .collect();
        let mut existing =
            untainted.values().filter(|allocation| !is_replaced(allocation)).count() + migrate.len() + due.len();
        for allocation in by_index(lost).into_iter().filter(|allocation| !is_replaced(allocation)) {
            if existing >= count {
                break;
            }
            existing += 1;
            place.push(Place {
                index: index_of(&allocation),
                reschedule: false,
                stops_previous: None,
                canary: is_canary(&allocation),
                previous: Some(allocation),
            });
        }
        for index in new_indexes(count.saturating_sub(existing)) {
            place.push(Place { index, previous: None, reschedule: false, stops_previous: None, canary: false });
        }
        place
    }

    /// Takes the placements that the deployment allows; answers the room that is left for updates.
    fn take_placements(&mut self, place: Vec<Place>, due: &Set, ready: bool, room: usize) -> usize {
        let desired = &mut self.result.desired;
        if ready {
            desired.place += place.len() as u64;
            let failed = due.values().filter(|allocation| allocation.client_status == ClientStatus::Failed).count();
            desired.stop += failed as u64;
            let left = room.saturating_sub(place.len());
            self.result.place.extend(place);
            return left;
        }
        // What was running and is gone is replaced even so, unless the deployment has failed with it.
        let current = self.situation.deployment;
        for one in place {
            let allowed = match &one.previous {
                Some(previous) => !one.reschedule || !deployment::has_failed_with(current, previous),
                // It found no room before, or servers have forgotten what was there.
                None => deployment::lets_add(current, &self.group.name),
            };
            if allowed {
                desired.place += 1;
                desired.stop += u64::from(one.stops_previous.is_some());
                self.result.place.push(one);
            }
        }
        room
    }

    fn migrate(&mut self, migrate: Set) {
        self.result.desired.migrate += migrate.len() as u64;
        for allocation in by_index(&migrate) {
            self.result.stop(&allocation, reason::MIGRATING, None);
            if allocation.desired_transition.migrate_disable_placement == Some(true) {
                continue;
            }
            self.result.place.push(Place {
                index: index_of(&allocation),
                reschedule: false,
                stops_previous: None,
                canary: is_canary(&allocation),
                previous: Some(allocation),
            });
        }
    }

    /// The group's part of a new deployment, when this version needs one.
    fn deploy(&mut self, had_version: bool, total: usize, updates: bool, canaries: usize) {
        if self.situation.batch || had_version && !updates || total == 0 {
            return;
        }
        let Some(update) = strategy(self.group) else { return };
        if !self.situation.was_deployed(&self.group.name) {
            self.result.deployment = Some(deployment::state_for(update, total as i64, canaries as i64));
        }
    }
}

/// How an allocation whose node is fine stands.
enum Standing {
    /// It counts.
    Stays,
    /// It does not.
    Gone,
    /// It may be due to be placed again.
    Failed,
}

/// A disconnecting allocation goes on as unknown; only a failed one is stopped with its replacement.
fn needs_no_stop(allocation: &Allocation) -> bool {
    allocation.client_status != ClientStatus::Failed && allocation.desired_transition.force_reschedule != Some(true)
}

fn by_index(set: &Set) -> Vec<Arc<Allocation>> {
    let mut all: Vec<_> = set.values().cloned().collect();
    all.sort_by_key(|allocation| (index_of(allocation), allocation.id));
    all
}
