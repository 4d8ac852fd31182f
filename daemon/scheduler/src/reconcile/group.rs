//! Reconciles one group.
//!
//! The steps run in Nomad's order, because the counts that `job plan` prints depend on it. The update budget is the
//! number of allocations that `max_parallel` still allows to be replaced now. The baseline is the earlier job version
//! that keeps the group at its count while canaries await promotion. `is_unknown_with_replacement` holds only for a
//! disconnected (`unknown`) allocation that has a replacement; the two count as one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{Allocation, ClientStatus, DesiredStatus, EvaluationId, NodeStatus, Task, TaskGroup, Time};

use crate::reconcile::canary::{self, AllocationsByRole, BaselineVersion, is_canary};
use crate::reconcile::classify::{
    AllocationsByClass, awaits_successor, counts_against_max_parallel, has_completed, has_successor, is_healthy,
    is_healthy_or_unknown, is_terminal, is_unknown_with_replacement, is_unreachable,
};
use crate::reconcile::deployment::{self, update_strategy};
use crate::reconcile::names::{NameIndexes, allocation_name_index};
use crate::reconcile::reschedule;
use crate::reconcile::{
    AllocationChange, AllocationSet, FollowUp, FollowUpKind, GroupResult, PendingPlacement, ReconcileContext,
    UpdateKind, reason, reconnect,
};

/// Reconciles the allocations of one group. `group` is `None` if the job no longer has it or is stopped.
/// `decide_update` chooses how an allocation is updated, and `new_id` generates evaluation IDs.
pub fn reconcile(
    cx: &ReconcileContext<'_>,
    group: Option<&TaskGroup>,
    allocations: Vec<Arc<Allocation>>,
    decide_update: &mut dyn FnMut(&Allocation) -> UpdateKind,
    new_id: &mut dyn FnMut() -> EvaluationId,
) -> GroupResult {
    let mut result = GroupResult::default();
    let Some(group) = group.filter(|_| !cx.is_stopped()) else {
        stop_all(cx, allocations, &mut result);
        result.complete = true;
        return result;
    };
    Reconciler { cx, group, result: &mut result, decide_update, new_id }.run(allocations);
    result
}

fn stop_all(cx: &ReconcileContext<'_>, allocations: Vec<Arc<Allocation>>, result: &mut GroupResult) {
    let initial_changes = result.changes.len();
    let classes = AllocationsByClass::new(cx, allocations.into_iter());
    let AllocationsByClass { untainted, migrate, lost, disconnecting, reconnecting } = classes;
    for allocation in lost.values() {
        result.stop(allocation, reason::LOST, Some(ClientStatus::Lost));
    }
    for set in [&untainted, &migrate, &disconnecting, &reconnecting] {
        for allocation in set.values().filter(|allocation| !is_terminal(allocation)) {
            result.stop(allocation, reason::NOT_NEEDED, None);
        }
    }
    result.desired_updates.stop += (result.changes.len() - initial_changes) as u64;
}

struct Reconciler<'a, 'b> {
    cx: &'b ReconcileContext<'a>,
    group: &'b TaskGroup,
    result: &'b mut GroupResult,
    decide_update: &'b mut dyn FnMut(&Allocation) -> UpdateKind,
    new_id: &'b mut dyn FnMut() -> EvaluationId,
}

/// The allocations to reschedule, now or later.
#[derive(Default)]
struct Rescheduled {
    now: AllocationSet,
    later: Vec<(Time, Arc<Allocation>)>,
}

/// Allocations partitioned by their own status and that of their nodes.
struct Partition {
    untainted: AllocationSet,
    migrate: AllocationSet,
    lost: AllocationSet,
    rescheduled: Rescheduled,
    /// A client may still be stopping a lost allocation, so nothing is placed yet.
    waits_for_client_stop: bool,
}

impl Partition {
    /// The name indexes in use. A disconnected allocation that was replaced has released its index, even if the
    /// replacement is gone.
    fn name_indexes(&self) -> NameIndexes {
        let named = self
            .untainted
            .values()
            .chain(self.lost.values())
            .filter(|allocation| !is_unknown_with_replacement(allocation));
        NameIndexes::new(named.chain(self.migrate.values()).chain(self.rescheduled.now.values()))
    }
}

impl Reconciler<'_, '_> {
    fn desired_count(&self) -> usize {
        usize::try_from(self.group.count).unwrap_or(0)
    }

    fn run(&mut self, allocations: Vec<Arc<Allocation>>) {
        let has_current_version = allocations.iter().any(|allocation| self.cx.runs_current_version(allocation));
        let (finished_old_batch, allocations): (Vec<_>, Vec<_>) = allocations.into_iter().partition(|allocation| {
            // A batch allocation that finished under an older version does not count for this one.
            self.cx.is_batch_job && !self.cx.runs_current_version(allocation) && is_terminal(allocation)
        });
        self.result.desired_updates.ignore += finished_old_batch.len() as u64;
        let AllocationsByRole { canaries, abandoned, regular } = AllocationsByRole::new(self.cx, allocations);
        self.stop_abandoned(abandoned);
        let baseline = BaselineVersion::from_allocations(self.cx, &regular);
        let mut predecessors = self.unreplaced_by_index(&regular);

        let mut partitioned = self.partition_allocations(regular);
        self.stop_superseded(&mut partitioned.untainted);
        let mut name_indexes = partitioned.name_indexes();
        self.stop_surplus(
            &mut partitioned.untainted,
            &mut partitioned.migrate,
            &mut partitioned.rescheduled.now,
            &mut name_indexes,
        );
        let destructive = self.apply_updates(&partitioned.untainted);

        let desired_canaries = canary::desired_count(self.cx, self.group, &destructive);
        let canarying = desired_canaries > 0;
        let can_progress = !deployment::blocks_progress(self.cx) && !canarying;
        let mut update_budget =
            self.remaining_update_budget(&partitioned.untainted, &destructive, &partitioned.migrate, canarying);
        let mut placements = self.missing_placements(&partitioned, self.desired_count(), |missing| {
            name_indexes.take_next(missing, self.desired_count() as u64)
        });
        let Partition { untainted, migrate, rescheduled, .. } = partitioned;
        for placement in placements.iter_mut().filter(|placement| placement.previous.is_none()) {
            placement.previous = predecessors.remove(&placement.index);
        }
        let (place_count, update_count) = (placements.len(), destructive.len() + self.result.in_place.len());
        // The deployment does not wait for a disconnected allocation that has a replacement.
        let in_place_with_replacement =
            self.result.in_place.iter().filter(|allocation| is_unknown_with_replacement(allocation)).count();
        let remaining = place_count + update_count + migrate.len() + rescheduled.now.len() + rescheduled.later.len();
        self.result.desired_updates.reschedule_now = rescheduled.now.len() as u64;
        self.result.desired_updates.reschedule_later = rescheduled.later.len() as u64;
        update_budget = self.accept_placements(placements, &rescheduled.now, can_progress, update_budget);
        let mut update_order: Vec<_> = destructive.values().cloned().collect();
        // Replace broken allocations first, so that recovery from a bad version does not start with the only working
        // one. Replace unreachable ones last, because they may still be running alongside their replacements.
        update_order.sort_by_cached_key(|allocation| {
            (is_healthy_or_unknown(allocation), is_unreachable(self.cx, allocation), allocation_name_index(allocation))
        });
        let update_now = if can_progress { update_budget.min(update_order.len()) } else { 0 };
        self.result.desired_updates.ignore += (update_order.len() - update_now) as u64;
        self.result.desired_updates.destructive_update += update_now as u64;
        for allocation in update_order.into_iter().take(update_now) {
            self.result.destructive.push(PendingPlacement {
                index: allocation_name_index(&allocation),
                previous: Some(allocation),
                reschedule: false,
                stops_previous: Some(reason::UPDATING),
                canary: false,
            });
        }
        self.migrate(migrate);
        if canarying {
            self.result.baseline_placements = baseline.zip(Some(std::mem::take(&mut self.result.place)));
            self.place_canaries(canaries, desired_canaries, &destructive);
        }
        self.add_to_deployment(
            has_current_version,
            place_count + update_count - in_place_with_replacement,
            update_count > 0,
            desired_canaries,
        );
        self.result.complete = remaining == 0 && self.is_deployed(&untainted);
    }

    /// Partitions allocations, and records the consequences of failures and lost nodes.
    fn partition_allocations(&mut self, allocations: Vec<Arc<Allocation>>) -> Partition {
        let waits_for_client_stop = self.waits_for_clients(&allocations);
        let AllocationsByClass { untainted, migrate, lost, disconnecting, reconnecting } =
            AllocationsByClass::new(self.cx, allocations.into_iter());
        let mut rescheduled = Rescheduled::default();
        let mut untainted = self.partition_failed(untainted, false, &mut rescheduled);
        reconnect::reconcile(self.cx, reconnecting, &mut untainted, self.result);
        // A replacement of a reconnected allocation that was itself due for rescheduling stays in `rescheduled`, until
        // `stop_surplus` stops it.
        self.disconnect(disconnecting, &mut untainted, &mut rescheduled);
        self.schedule_delayed_reschedules(&rescheduled.later);
        let delayed = self.stop_lost(&lost);
        Partition { untainted, migrate, lost, rescheduled, waits_for_client_stop: waits_for_client_stop || delayed }
    }

    /// Maintains the desired number of canaries. They fail, migrate and get lost like other allocations, and their
    /// replacements are canaries.
    fn place_canaries(&mut self, canaries: Vec<Arc<Allocation>>, desired: usize, destructive: &AllocationSet) {
        let partitioned = self.partition_allocations(canaries);
        self.result.desired_updates.ignore += partitioned.untainted.len() as u64;
        let placements = self.missing_placements(&partitioned, desired, |missing| {
            canary::pick_indexes(destructive, partitioned.name_indexes().into(), missing)
        });
        if !deployment::blocks_progress(self.cx) {
            self.result.desired_updates.canary += placements.len() as u64;
            self.result.desired_updates.stop +=
                placements.iter().filter(|pending| pending.stops_previous.is_some()).count() as u64;
            self.result
                .place
                .extend(placements.into_iter().map(|pending| PendingPlacement { canary: true, ..pending }));
            self.migrate(partitioned.migrate);
        } else {
            self.result.desired_updates.stop += partitioned.migrate.len() as u64;
            partitioned.migrate.values().for_each(|allocation| self.result.stop(allocation, reason::MIGRATING, None));
        }
    }

    /// Stops canaries that will never be promoted. A failed one is stopped too, or garbage collection would wait for
    /// its replacement.
    fn stop_abandoned(&mut self, abandoned: Vec<Arc<Allocation>>) {
        let (failed, others): (Vec<_>, Vec<_>) =
            abandoned.into_iter().partition(|canary| canary.client_status == ClientStatus::Failed);
        for allocation in failed.iter().filter(|canary| !canary.desired_status.is_terminal()) {
            self.result.stop(allocation, reason::NOT_NEEDED, None);
        }
        stop_all(self.cx, others, self.result);
    }

    /// Stops the old allocations whose names promoted canaries have taken over.
    fn stop_superseded(&mut self, untainted: &mut AllocationSet) {
        for id in canary::superseded(self.cx, &self.group.name, untainted) {
            let Some(allocation) = untainted.remove(&id) else { continue };
            self.result.stop(&allocation, reason::NOT_NEEDED, None);
            self.result.desired_updates.stop += 1;
        }
    }

    /// Whether the deployment has no allocation left to wait for in this group. Its healthy count includes allocations
    /// that are gone, which must not mask a present one that is not healthy.
    fn is_deployed(&self, untainted: &AllocationSet) -> bool {
        let Some(current) = self.cx.deployment else { return true };
        let is_pending = |allocation: &Arc<Allocation>| {
            allocation.deployment_id == current.id
                && !is_unknown_with_replacement(allocation)
                && !is_healthy(allocation)
        };
        deployment::is_healthy(current, &self.group.name) && !untainted.values().any(is_pending)
    }

    /// Whether a client may still be stopping a lost allocation of this group; until then nothing is placed.
    fn waits_for_clients(&self, allocations: &[Arc<Allocation>]) -> bool {
        allocations.iter().any(|allocation| {
            allocation.client_status == ClientStatus::Lost
                && allocation.next_allocation.is_none()
                && self.cx.has_pending_followup(allocation)
        })
    }

    /// The time for the follow-up evaluation of a lost allocation whose client stops it by itself
    /// (`stop_on_client_after`). It includes a margin, because follow-ups count as due slightly early.
    fn client_stop_time(&self, allocation: &Allocation) -> Option<Time> {
        // The client follows the version that the allocation runs, not the current one.
        let running_job = (self.cx.job_for_allocation)(allocation)?;
        let group = running_job.group(&allocation.task_group)?;
        let stop_after = group.disconnect_rules().stop_after?;
        let stop_start = self.cx.now.plus(stop_after).plus(group.shutdown_delay.unwrap_or_default());
        // Tasks stop in phases: the leader, then the other tasks, then the sidecars.
        let phase_of = |task: &Task| match &task.lifecycle {
            _ if task.leader => 0,
            Some(lifecycle) if lifecycle.sidecar => 2,
            _ => 1,
        };
        let phase_end = (0..3).fold(stop_start, |phase_end, phase| {
            let tasks = group.tasks.iter().filter(|task| phase_of(task) == phase);
            tasks.map(|task| phase_end.plus(task.shutdown_delay).plus(task.kill_timeout)).max().unwrap_or(phase_end)
        });
        Some(phase_end.plus(reschedule::IMMEDIATE_RESCHEDULE_WINDOW))
    }

    /// The allocations that stopped without a replacement, by name index.
    fn unreplaced_by_index(&self, allocations: &[Arc<Allocation>]) -> BTreeMap<u64, Arc<Allocation>> {
        let is_unreplaced =
            |allocation: &&Arc<Allocation>| self.cx.job.is_some_and(|job| awaits_successor(job, allocation));
        let mut unreplaced: Vec<_> = allocations.iter().filter(is_unreplaced).collect();
        unreplaced.sort_by_key(|allocation| allocation.create_index);
        unreplaced.into_iter().map(|allocation| (allocation_name_index(allocation), allocation.clone())).collect()
    }

    /// Moves failed allocations into `rescheduled`, as due now or later, and returns the rest.
    fn partition_failed(
        &self,
        set: AllocationSet,
        disconnecting: bool,
        rescheduled: &mut Rescheduled,
    ) -> AllocationSet {
        let mut remaining = AllocationSet::new();
        for (id, allocation) in set {
            // A terminal allocation that has a successor needs nothing more.
            if has_successor(&allocation) && is_terminal(&allocation) {
                continue;
            }
            let disconnecting = disconnecting || self.lacks_replacement(&allocation);
            if !disconnecting {
                match self.disposition(&allocation) {
                    Disposition::Counted => {
                        remaining.insert(id, allocation);
                        continue;
                    }
                    Disposition::Ignored => continue,
                    Disposition::RescheduleCandidate => {}
                }
            }
            match self.reschedule_time(&allocation, disconnecting) {
                Some((true, _)) => {
                    rescheduled.now.insert(id, allocation);
                }
                Some((false, due_at)) => {
                    if !self.cx.has_pending_followup(&allocation) {
                        rescheduled.later.push((due_at, allocation.clone()));
                    }
                    remaining.insert(id, allocation);
                }
                None => {
                    remaining.insert(id, allocation);
                }
            }
        }
        remaining
    }

    /// Whether an allocation disconnected while no node had capacity for a replacement. It stays due until one is
    /// placed.
    fn lacks_replacement(&self, allocation: &Allocation) -> bool {
        allocation.client_status == ClientStatus::Unknown
            && allocation.desired_status == DesiredStatus::Run
            && allocation.next_allocation.is_none()
            && (self.cx.node_by_id)(allocation.node_id).is_some_and(|node| node.status == NodeStatus::Disconnected)
    }

    fn disposition(&self, allocation: &Allocation) -> Disposition {
        let last_reschedule_failed =
            allocation.reschedule_tracker.as_ref().is_some_and(|tracker| tracker.last_reschedule == "no placement");
        if self.cx.is_batch_job {
            return match (allocation.desired_status, allocation.client_status) {
                (DesiredStatus::Stop | DesiredStatus::Evict, _) if has_completed(allocation) => Disposition::Counted,
                (DesiredStatus::Stop, _) if last_reschedule_failed => Disposition::RescheduleCandidate,
                (DesiredStatus::Stop | DesiredStatus::Evict, _) => Disposition::Ignored,
                (DesiredStatus::Run, ClientStatus::Failed) => Disposition::RescheduleCandidate,
                (DesiredStatus::Run, ClientStatus::Lost) => Disposition::Ignored,
                (DesiredStatus::Run, ClientStatus::Complete) if !has_completed(allocation) => Disposition::Ignored,
                (DesiredStatus::Run, _) => Disposition::Counted,
            };
        }
        match (allocation.desired_status, allocation.client_status) {
            (DesiredStatus::Stop, _) if last_reschedule_failed => Disposition::RescheduleCandidate,
            (DesiredStatus::Stop | DesiredStatus::Evict, _) => Disposition::Ignored,
            (DesiredStatus::Run, ClientStatus::Complete | ClientStatus::Lost) => Disposition::Ignored,
            (DesiredStatus::Run, _) => Disposition::RescheduleCandidate,
        }
    }

    /// Whether a failed or disconnecting allocation is due now, and its due time. `None` if it is not rescheduled.
    fn reschedule_time(&self, allocation: &Allocation, disconnecting: bool) -> Option<(bool, Time)> {
        let transition = &allocation.desired_transition;
        let is_marked_for_reschedule = [transition.reschedule, transition.force_reschedule].contains(&Some(true));
        // A deployment controls its allocations until they are healthy, and marks those that may be rescheduled.
        let awaits_health = self.cx.deployment.is_some_and(|deployment| {
            allocation.deployment_id == deployment.id && deployment.status.is_active() && !is_healthy(allocation)
        });
        if awaits_health && !is_marked_for_reschedule && !disconnecting {
            return None;
        }
        let now = self.cx.now;
        if transition.force_reschedule == Some(true) {
            return Some((true, now));
        }
        if disconnecting {
            return self.cx.disconnect_rules(allocation).replace.then_some((true, now));
        }
        if !reschedule::is_candidate(allocation) {
            return None;
        }
        let running_job = (self.cx.job_for_allocation)(allocation);
        let policy = reschedule::policy(running_job.as_deref(), allocation);
        // Clamp the failure time to now: the client's clock may be ahead, or this clock may have been set back.
        let failed_at = reschedule::failed_at(allocation).min(now);
        let due_at = reschedule::next_reschedule_time(policy, allocation, failed_at)?;
        Some((
            self.cx.is_followup_for(allocation) || due_at <= now.plus(reschedule::IMMEDIATE_RESCHEDULE_WINDOW),
            due_at,
        ))
    }

    /// Marks allocations as unknown, and schedules a follow-up for when they expire.
    fn disconnect(
        &mut self,
        disconnecting: AllocationSet,
        untainted: &mut AllocationSet,
        rescheduled: &mut Rescheduled,
    ) {
        self.result.desired_updates.disconnect += disconnecting.len() as u64;
        for allocation in disconnecting.values() {
            let followup_eval_id = match self.cx.disconnect_rules(allocation).lost_after {
                Some(lost_after) => self.schedule_follow_up(self.cx.now.plus(lost_after), FollowUpKind::Disconnect),
                None => EvaluationId::NONE,
            };
            self.result.changes.push(AllocationChange {
                allocation: allocation.clone(),
                stop: false,
                description: reason::UNKNOWN,
                client_status: Some(ClientStatus::Unknown),
                followup_eval_id,
            });
        }
        let remaining = self.partition_failed(disconnecting, true, rescheduled);
        untainted.extend(remaining);
    }

    /// Schedules a follow-up evaluation. Those due at about the same time are merged.
    fn schedule_follow_up(&mut self, due_at: Time, kind: FollowUpKind) -> EvaluationId {
        let existing = self.result.follow_ups.iter().find(|follow_up| {
            follow_up.kind == kind
                && due_at >= follow_up.due_at
                && due_at.since(follow_up.due_at) < reschedule::FOLLOW_UP_MERGE_WINDOW
        });
        if let Some(follow_up) = existing {
            return follow_up.id;
        }
        let id = (self.new_id)();
        self.result.follow_ups.push(FollowUp { id, due_at, kind });
        id
    }

    fn schedule_delayed_reschedules(&mut self, later: &[(Time, Arc<Allocation>)]) {
        let mut later = later.to_vec();
        later.sort_by_key(|(due_at, allocation)| (*due_at, allocation.id));
        for (due_at, allocation) in later {
            let followup_eval_id = self.schedule_follow_up(due_at, FollowUpKind::Reschedule);
            self.result.changes.push(AllocationChange {
                allocation,
                stop: false,
                description: "",
                client_status: None,
                followup_eval_id,
            });
        }
    }

    /// Stops lost allocations. Returns whether replacements must wait until the clients have stopped them.
    fn stop_lost(&mut self, lost: &AllocationSet) -> bool {
        // The group waits for the last of them.
        let stopped_at = lost.values().filter_map(|allocation| self.client_stop_time(allocation)).max();
        let followup_eval_id =
            stopped_at.map_or(EvaluationId::NONE, |due_at| self.schedule_follow_up(due_at, FollowUpKind::ClientStop));
        for allocation in lost.values() {
            self.result.changes.push(AllocationChange {
                allocation: allocation.clone(),
                stop: true,
                description: reason::LOST,
                client_status: Some(ClientStatus::Lost),
                followup_eval_id,
            });
        }
        self.result.desired_updates.stop += lost.len() as u64;
        stopped_at.is_some()
    }

    /// Stops allocations above the count: failed ones first, then migrating ones, then disconnected ones, then the
    /// highest indexes. With per-allocation volumes, the highest indexes always go first, so that the data of lower
    /// ones is not orphaned.
    fn stop_surplus(
        &mut self,
        untainted: &mut AllocationSet,
        migrate: &mut AllocationSet,
        due: &mut AllocationSet,
        name_indexes: &mut NameIndexes,
    ) {
        let counted = untainted.values().filter(|allocation| !is_unknown_with_replacement(allocation)).count()
            + migrate.len()
            + due.len();
        let mut surplus = counted.saturating_sub(self.desired_count());
        if self.desired_count() == 0 {
            surplus = untainted.len() + migrate.len() + due.len();
        }
        if surplus == 0 {
            return;
        }
        let is_failed = |candidate: &Allocation| {
            candidate.client_status == ClientStatus::Failed && !candidate.desired_status.is_terminal()
        };
        // First stop the replacement of a reconnected allocation. Otherwise its index would be duplicated and another
        // one missing.
        let running =
            untainted.values().filter(|candidate| !is_terminal(candidate) && !is_unknown_with_replacement(candidate));
        let running_indexes: BTreeSet<_> = running.map(|candidate| allocation_name_index(candidate)).collect();
        let is_duplicate = |candidate: &Allocation| running_indexes.contains(&allocation_name_index(candidate));
        for set in [&mut *due, &mut *migrate] {
            surplus -= self.stop_matching(set, name_indexes, surplus, is_duplicate);
        }
        surplus -= self.stop_matching(untainted, name_indexes, surplus, |candidate| {
            is_failed(candidate) && is_duplicate(candidate)
        });
        if self.group.volumes.values().any(|volume| volume.per_alloc) {
            surplus -= self.stop_highest(untainted, migrate, due, name_indexes, surplus);
        }
        surplus -= self.stop_matching(due, name_indexes, surplus, |_| true);
        let highest = NameIndexes::new(migrate.values()).take_highest(surplus);
        surplus -= self.stop_matching(migrate, name_indexes, surplus, |allocation| {
            highest.contains(&allocation_name_index(allocation))
        });
        // Failed allocations that await rescheduling count too, and are dropped before any running one.
        let mut stoppable: AllocationSet = untainted
            .iter()
            .filter(|(_, candidate)| !is_terminal(candidate) || is_failed(candidate))
            .filter(|(_, candidate)| self.desired_count() == 0 || !is_unknown_with_replacement(candidate))
            .map(|(id, candidate)| (*id, candidate.clone()))
            .collect();
        let stoppable_ids: BTreeSet<_> = stoppable.keys().copied().collect();
        surplus -= self.stop_matching(&mut stoppable, name_indexes, surplus, is_failed);
        // Each index of a batch job is a distinct part of its work.
        let is_batch = self.cx.is_batch_job;
        let is_disconnected = |candidate: &Allocation| candidate.client_status == ClientStatus::Unknown && !is_batch;
        surplus -= self.stop_matching(&mut stoppable, name_indexes, surplus, is_disconnected);
        let highest = NameIndexes::new(untainted.values()).take_highest(surplus);
        surplus -= self.stop_matching(&mut stoppable, name_indexes, surplus, |allocation| {
            highest.contains(&allocation_name_index(allocation))
        });
        // Names can be duplicated, in which case any allocation is stopped.
        self.stop_matching(&mut stoppable, name_indexes, surplus, |_| true);
        for id in stoppable_ids.iter().filter(|id| !stoppable.contains_key(id)) {
            untainted.remove(id);
        }
    }

    fn stop_highest(
        &mut self,
        untainted: &mut AllocationSet,
        migrate: &mut AllocationSet,
        due: &mut AllocationSet,
        name_indexes: &mut NameIndexes,
        limit: usize,
    ) -> usize {
        let candidates = untainted.values().chain(migrate.values()).chain(due.values());
        let highest = NameIndexes::new(candidates).take_highest(limit);
        let should_stop = |allocation: &Allocation| {
            let has_finished =
                allocation.client_status.is_terminal() && allocation.client_status != ClientStatus::Failed;
            highest.contains(&allocation_name_index(allocation))
                && !has_finished
                && !allocation.desired_status.is_terminal()
                && !is_unknown_with_replacement(allocation)
        };
        let mut remaining = limit;
        for set in [due, migrate, untainted] {
            remaining -= self.stop_matching(set, name_indexes, remaining, should_stop);
        }
        limit - remaining
    }

    fn stop_matching(
        &mut self,
        set: &mut AllocationSet,
        name_indexes: &mut NameIndexes,
        limit: usize,
        predicate: impl Fn(&Allocation) -> bool,
    ) -> usize {
        let mut selected: Vec<_> = set.values().filter(|allocation| predicate(allocation)).cloned().collect();
        selected.sort_by_key(|allocation| std::cmp::Reverse(allocation_name_index(allocation)));
        selected.truncate(limit);
        for allocation in &selected {
            set.remove(&allocation.id);
            name_indexes.free(allocation_name_index(allocation));
            self.result.stop(allocation, reason::NOT_NEEDED, None);
        }
        self.result.desired_updates.stop += selected.len() as u64;
        selected.len()
    }

    /// Applies the new version in place where possible, and returns the allocations to replace.
    fn apply_updates(&mut self, untainted: &AllocationSet) -> AllocationSet {
        let mut destructive = AllocationSet::new();
        for (id, allocation) in untainted {
            match (self.decide_update)(allocation) {
                UpdateKind::Ignore => self.result.desired_updates.ignore += 1,
                UpdateKind::InPlace => {
                    self.result.desired_updates.in_place_update += 1;
                    self.result.in_place.push(allocation.clone());
                }
                // Its replacement is updated instead. This one is stopped if it reconnects.
                UpdateKind::Destructive if is_unknown_with_replacement(allocation) => {
                    self.result.desired_updates.ignore += 1
                }
                UpdateKind::Destructive => {
                    destructive.insert(*id, allocation.clone());
                }
            }
        }
        destructive
    }

    /// How many allocations may be replaced now. These count as unavailable too: migrating ones, unreachable ones,
    /// those updated in place that are not serving yet, and failed ones of a newer version that will be rescheduled
    /// later.
    fn remaining_update_budget(
        &self,
        untainted: &AllocationSet,
        destructive: &AllocationSet,
        migrate: &AllocationSet,
        canarying: bool,
    ) -> usize {
        let Some(update) = update_strategy(self.group).filter(|_| !destructive.is_empty()) else {
            return self.desired_count();
        };
        let starting = self.result.in_place.iter().filter(|allocation| !is_healthy_or_unknown(allocation)).count();
        // A failed allocation that is no newer than those to replace is not part of the update, and its reschedule
        // delay may be long.
        let version = |allocation: &Arc<Allocation>| (allocation.job_create_index, allocation.job_version);
        let newest = destructive.values().map(version).max();
        let awaits_reschedule = |allocation: &&Arc<Allocation>| {
            allocation.client_status == ClientStatus::Failed
                && Some(version(allocation)) > newest
                && self.reschedule_time(allocation, false).is_some()
        };
        // The deployment already counts its own allocations that are not yet healthy.
        let is_health_undecided = |allocation: &Allocation| {
            self.cx.deployment.is_some_and(|current| current.id == allocation.deployment_id) && !is_healthy(allocation)
        };
        let is_unavailable = |allocation: &&Arc<Allocation>| {
            counts_against_max_parallel(self.cx, allocation) && !is_health_undecided(allocation)
        };
        let unavailable = migrate.len()
            + starting
            + untainted
                .values()
                .filter(|allocation| awaits_reschedule(allocation) || is_unavailable(allocation))
                .count();
        // Replacing a broken allocation does not reduce availability.
        let not_serving = destructive.values().filter(|allocation| !is_healthy_or_unknown(allocation)).count();
        let max_parallel = usize::try_from(update.max_parallel).unwrap_or(0);
        let update_budget = max_parallel.saturating_sub(unavailable).max(max_parallel.min(not_serving));
        let Some(deployment) = self.cx.deployment else { return update_budget };
        if deployment::blocks_progress(self.cx) || canarying {
            return 0;
        }
        deployment::remaining_parallel_updates(deployment, untainted.values(), update_budget)
    }

    /// The missing allocations, in placement order.
    fn missing_placements(
        &self,
        partitioned: &Partition,
        count: usize,
        new_indexes: impl FnOnce(usize) -> Vec<u64>,
    ) -> Vec<PendingPlacement> {
        let Partition { untainted, migrate, lost, rescheduled: Rescheduled { now: due, .. }, waits_for_client_stop } =
            partitioned;
        if *waits_for_client_stop {
            return Vec::new();
        }
        let mut placements: Vec<PendingPlacement> = sorted_by_index(due)
            .into_iter()
            .map(|allocation| PendingPlacement {
                index: allocation_name_index(&allocation),
                reschedule: true,
                stops_previous: (!needs_no_stop(&allocation)).then_some(reason::RESCHEDULED),
                canary: is_canary(&allocation),
                previous: Some(allocation),
            })
            .collect();
        let mut existing = untainted.values().filter(|allocation| !is_unknown_with_replacement(allocation)).count()
            + migrate.len()
            + due.len();
        for allocation in
            sorted_by_index(lost).into_iter().filter(|allocation| !is_unknown_with_replacement(allocation))
        {
            if existing >= count {
                break;
            }
            existing += 1;
            placements.push(PendingPlacement {
                index: allocation_name_index(&allocation),
                reschedule: false,
                stops_previous: None,
                canary: is_canary(&allocation),
                previous: Some(allocation),
            });
        }
        for index in new_indexes(count.saturating_sub(existing)) {
            placements.push(PendingPlacement {
                index,
                previous: None,
                reschedule: false,
                stops_previous: None,
                canary: false,
            });
        }
        placements
    }

    /// Accepts the placements that the deployment allows, and returns the remaining update budget.
    fn accept_placements(
        &mut self,
        placements: Vec<PendingPlacement>,
        due: &AllocationSet,
        can_progress: bool,
        update_budget: usize,
    ) -> usize {
        let desired = &mut self.result.desired_updates;
        if can_progress {
            desired.place += placements.len() as u64;
            let failed = due.values().filter(|allocation| allocation.client_status == ClientStatus::Failed).count();
            desired.stop += failed as u64;
            let remaining = update_budget.saturating_sub(placements.len());
            self.result.place.extend(placements);
            return remaining;
        }
        // An allocation that was running and is gone is still replaced, unless it caused the deployment to fail.
        let current = self.cx.deployment;
        for pending in placements {
            let allowed = match &pending.previous {
                Some(previous) => {
                    !pending.reschedule || !deployment::never_healthy_in_failed_deployment(current, previous)
                }
                // It could not be placed earlier, or its predecessor was garbage collected.
                None => deployment::allows_new_placements(current, &self.group.name),
            };
            if allowed {
                desired.place += 1;
                desired.stop += u64::from(pending.stops_previous.is_some());
                self.result.place.push(pending);
            }
        }
        update_budget
    }

    fn migrate(&mut self, migrate: AllocationSet) {
        self.result.desired_updates.migrate += migrate.len() as u64;
        for allocation in sorted_by_index(&migrate) {
            self.result.stop(&allocation, reason::MIGRATING, None);
            if allocation.desired_transition.migrate_disable_placement == Some(true) {
                continue;
            }
            self.result.place.push(PendingPlacement {
                index: allocation_name_index(&allocation),
                reschedule: false,
                stops_previous: None,
                canary: is_canary(&allocation),
                previous: Some(allocation),
            });
        }
    }

    /// Adds the group to a new deployment, if this version needs one.
    fn add_to_deployment(&mut self, has_current_version: bool, total: usize, has_updates: bool, canaries: usize) {
        if self.cx.is_batch_job || has_current_version && !has_updates || total == 0 {
            return;
        }
        let Some(update) = update_strategy(self.group) else { return };
        if !self.cx.version_had_deployment(&self.group.name) {
            self.result.deployment = Some(deployment::initial_group_state(update, total as i64, canaries as i64));
        }
    }
}

/// The disposition of an allocation on a healthy node.
enum Disposition {
    /// It counts towards the group's count.
    Counted,
    /// It does not count.
    Ignored,
    /// It may need rescheduling.
    RescheduleCandidate,
}

/// A disconnecting allocation continues as unknown. Only a failed one is stopped when it is replaced.
fn needs_no_stop(allocation: &Allocation) -> bool {
    allocation.client_status != ClientStatus::Failed && allocation.desired_transition.force_reschedule != Some(true)
}

fn sorted_by_index(set: &AllocationSet) -> Vec<Arc<Allocation>> {
    let mut sorted: Vec<_> = set.values().cloned().collect();
    sorted.sort_by_key(|allocation| (allocation_name_index(allocation), allocation.id));
    sorted
}
