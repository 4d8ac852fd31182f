//! Applies a plan's changes to existing allocations: stops, lost and unknown statuses, evictions and in-place updates.

use nomadd_model::{AllocState, AllocationPreemption, AllocationStop, DesiredStatus, InPlaceUpdate, Job};

use super::Applier;
use crate::event::{EventKind, EventSubject};
use crate::usage::ComparableResources;

/// The number of status changes retained per allocation. A node with a poor connection can disconnect thousands of
/// times a year, and only the latest changes are read.
const MAX_ALLOC_STATES: usize = 10;

impl Applier<'_> {
    pub(crate) fn stop_allocation(&mut self, stop: &AllocationStop) {
        let (index, now) = (self.index, self.now);
        let changed = self.update_allocation(stop.id, None, |allocation| {
            if stop.desired_status.is_terminal() {
                allocation.desired_status = stop.desired_status;
            }
            if !stop.desired_description.is_empty() {
                allocation.desired_description = stop.desired_description.clone();
            }
            // A terminal status that the client reported while the plan was being computed takes precedence.
            if let Some(status) = stop.client_status.filter(|_| !allocation.client_status.is_terminal()) {
                let excess = (allocation.alloc_states.len() + 1).saturating_sub(MAX_ALLOC_STATES);
                allocation.alloc_states.drain(..excess);
                allocation.alloc_states.push(AllocState {
                    field: "client_status".to_owned(),
                    time: now,
                    value: status.to_string(),
                });
                allocation.client_status = status;
            }
            if stop.followup_eval_id.is_some() {
                allocation.followup_eval_id = stop.followup_eval_id;
            }
            if stop.rescheduled
                && let Some(tracker) = &mut allocation.reschedule_tracker
            {
                tracker.last_reschedule = "ok".to_owned();
            }
            allocation.modify_index = index;
            allocation.alloc_modify_index = index;
            allocation.modify_time = now.unix_nanos();
        });
        if changed {
            self.emit_event(EventKind::PlanResult, EventSubject::Allocation(stop.id));
        }
    }

    pub(crate) fn preempt_allocation(&mut self, preemption: &AllocationPreemption) {
        let (index, now) = (self.index, self.now);
        let changed = self.update_allocation(preemption.id, None, |allocation| {
            allocation.desired_status = DesiredStatus::Evict;
            allocation.desired_description = format!("Preempted by alloc ID {}", preemption.by).into();
            allocation.preempted_by_allocation = preemption.by;
            allocation.modify_index = index;
            allocation.alloc_modify_index = index;
            allocation.modify_time = now.unix_nanos();
        });
        if changed {
            self.emit_event(EventKind::PlanResult, EventSubject::Allocation(preemption.id));
        }
    }

    /// Moves the allocation to this version of its job. `footprint` is the total of its new resources, if the update
    /// has any.
    pub(crate) fn update_in_place(
        &mut self,
        update: &InPlaceUpdate,
        footprint: Option<&ComparableResources>,
        job: &Job,
        eval_id: nomadd_model::EvaluationId,
    ) {
        let Some(old) = self.state.allocations.get(&update.id).cloned() else { return };
        let mut new = (*old).clone();
        new.job_version = job.version;
        new.job_create_index = job.create_index;
        new.eval_id = eval_id;
        if let Some(resources) = &update.resources {
            new.allocated_resources = resources.clone();
        }
        if update.metrics.is_some() {
            new.metrics = update.metrics.clone();
        }
        if new.deployment_id != update.deployment_id {
            new.deployment_id = update.deployment_id;
            // The new deployment determines its health again.
            new.deployment_status = None;
        }
        new.modify_index = self.index;
        new.alloc_modify_index = self.index;
        new.modify_time = self.now.unix_nanos();
        self.update_health_counts(Some(&old), &new);
        self.put_allocation(Some(old), new, footprint);
        self.emit_event(EventKind::PlanResult, EventSubject::Allocation(update.id));
    }
}
