//! Applies evaluation upserts and deletions.

use std::sync::Arc;

use nomadd_model::{Evaluation, EvaluationId, EvaluationStatus};

use super::Applier;
use crate::command::EvaluationDelete;
use crate::event::{EventKind, EventSubject};
use crate::key::NamespacedKey;
use crate::response::Response;
use crate::watch::WatchKey;

impl Applier<'_> {
    /// Upserts the evaluations attached to a command.
    pub(crate) fn upsert_evaluations(&mut self, evaluations: impl IntoIterator<Item = Evaluation>) {
        for evaluation in evaluations {
            let key = NamespacedKey::new(&evaluation.namespace, &evaluation.job_id);
            let all_placed = evaluation.status == EvaluationStatus::Complete && evaluation.failed_tg_allocs.is_empty();
            let id = evaluation.id;
            if evaluation.status == EvaluationStatus::Blocked && !evaluation.waiting_groups.is_empty() {
                self.cancel_earlier_waiting_evaluations(&evaluation);
            }
            self.put_evaluation(evaluation);
            if all_placed {
                self.cancel_blocked(&key, id);
            }
        }
    }

    pub(crate) fn put_evaluation(&mut self, mut new: Evaluation) {
        if new.id.is_none() {
            return;
        }
        let id = new.id;
        let old = self.state.evaluations.get(&id).cloned();
        let key = match &old {
            // An evaluation never moves to another job.
            Some(old) => NamespacedKey::new(&old.namespace, &old.job_id),
            None => NamespacedKey::new(&new.namespace, &new.job_id),
        };
        new.namespace = key.namespace.clone();
        new.job_id = key.id.clone();
        let nanos = self.now.unix_nanos();
        new.create_index = old.as_ref().map_or(self.index, |old| old.create_index);
        new.modify_index = self.index;
        if new.create_time == 0 {
            new.create_time = old.as_ref().map_or(nanos, |old| old.create_time);
        }
        new.modify_time = nanos;
        let record = self.job_record_mut(&key);
        if new.job_modify_index == 0 {
            new.job_modify_index = record.job.as_ref().map_or(0, |job| job.job_modify_index);
        }
        let record_id = record.record_id;
        let is_live = |evaluation: &Evaluation| !evaluation.status.is_terminal();
        let is_blocked = |evaluation: &Evaluation| evaluation.status == EvaluationStatus::Blocked;
        record.evaluation_count += u32::from(old.is_none());
        record.was_ever_scheduled = true;
        adjust_count(&mut record.live_evaluations, old.as_deref().is_some_and(is_live), is_live(&new));
        adjust_count(&mut record.blocked_evaluations, old.as_deref().is_some_and(is_blocked), is_blocked(&new));
        if old.is_none() {
            self.state.evaluations_by_job.insert((record_id, id));
        }
        self.update_queued_counts(&key, &new);
        self.record_failed_groups(&key, &new);
        self.state.evaluations.insert(id, Arc::new(new));
        self.mark_job_changed(&key).evaluations = true;
        self.mark_key_changed(WatchKey::Evaluation(id));
        self.emit_event(EventKind::EvaluationUpdated, EventSubject::Evaluation(id));
    }

    /// Cancels a job's blocked evaluations after another evaluation has placed everything.
    fn cancel_blocked(&mut self, key: &NamespacedKey, successful_id: EvaluationId) {
        if self.state.jobs.get(key).is_none_or(|record| record.blocked_evaluations == 0) {
            return;
        }
        let blocked: Vec<Arc<Evaluation>> = self
            .state
            .evaluations_by_job(&key.namespace, &key.id)
            .filter(|evaluation| evaluation.status == EvaluationStatus::Blocked && evaluation.id != successful_id)
            .cloned()
            .collect();
        for evaluation in blocked {
            let mut evaluation = Arc::unwrap_or_clone(evaluation);
            evaluation.status = EvaluationStatus::Canceled;
            evaluation.status_description = format!("evaluation \"{successful_id}\" successful").into();
            self.put_evaluation(evaluation);
        }
    }

    pub(crate) fn evaluation_delete(&mut self, command: &EvaluationDelete) -> Response {
        let mut count = 0;
        for id in &command.evaluations {
            let Some(old) = self.state.evaluations.remove(id) else { continue };
            let key = NamespacedKey::new(&old.namespace, &old.job_id);
            let record = self.job_record_mut(&key);
            record.evaluation_count = record.evaluation_count.saturating_sub(1);
            adjust_count(&mut record.live_evaluations, !old.status.is_terminal(), false);
            adjust_count(&mut record.blocked_evaluations, old.status == EvaluationStatus::Blocked, false);
            let record_id = record.record_id;
            self.state.evaluations_by_job.remove(&(record_id, *id));
            self.mark_job_changed(&key).evaluations = true;
            self.mark_key_changed(WatchKey::Evaluation(*id));
            count += 1;
        }
        for id in &command.allocations {
            count += u64::from(self.remove_allocation(*id));
        }
        Response::Count { index: self.index, count }
    }
}

/// Adjusts a count when one item's predicate changes from `before` to `after`.
pub(crate) fn adjust_count(count: &mut u32, before: bool, after: bool) {
    match (before, after) {
        (false, true) => *count = count.saturating_add(1),
        (true, false) => *count = count.saturating_sub(1),
        _ => {}
    }
}
