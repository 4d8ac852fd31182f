//! Applies periodic launches and dispatches. Their preconditions are checked here, so they hold across leader changes
//! and retries.

use std::sync::Arc;

use nomadd_model::{Evaluation, EvaluationId, EvaluationStatus, Job, SharedStr, Trigger};

use super::{Applier, jobs};
use crate::command::{JobDispatch, PeriodicLaunch};
use crate::event::{EventKind, EventSubject};
use crate::key::NamespacedKey;
use crate::response::{ChildOutcome, Refused, Response};
use crate::table::children::{has_active_schedule, is_dispatchable};

const NANOS_PER_SECOND: i64 = 1_000_000_000;

impl Applier<'_> {
    pub(crate) fn periodic_launch(&mut self, command: PeriodicLaunch) -> Result<Response, Refused> {
        let PeriodicLaunch { namespace, parent: parent_id, time, forced, evaluation_id } = command;
        let parent =
            self.state.job(&namespace, &parent_id).cloned().ok_or_else(|| jobs::not_found_error("job", &parent_id))?;
        let Some(periodic) = &parent.periodic else {
            return Err(Refused::InvalidState("can't force launch non-periodic job".into()));
        };
        let Some(last_launch) = self.state.last_launch(&namespace, &parent_id) else {
            return Err(Refused::InvalidState("can't force run non-tracked job".into()));
        };
        let id = format!("{parent_id}/periodic-{}", time.unix_nanos().div_euclid(NANOS_PER_SECOND));
        let key = NamespacedKey { namespace: parent.namespace.clone(), id: id.into() };
        if !forced {
            if time <= last_launch {
                return Ok(self.child_response(&key, EvaluationId::NONE, ChildOutcome::Duplicate));
            }
            // A skipped launch time is stored too, or the next leader would launch it late.
            self.job_record_mut(&NamespacedKey::new(&namespace, &parent_id)).last_launch = time;
        }
        if let Some(existing) = self.state.job(&key.namespace, &key.id).cloned() {
            // Two launches in one second are the same child. An operator still gets an evaluation to follow.
            let evaluation_id = if forced { evaluation_id } else { EvaluationId::NONE };
            self.upsert_evaluations([new_evaluation(&existing, evaluation_id, Trigger::PeriodicJob)]);
            return Ok(self.child_response(&key, evaluation_id, ChildOutcome::Duplicate));
        }
        if !forced && periodic.prohibit_overlap && self.state.has_live_children(&namespace, &parent_id) {
            return Ok(self.child_response(&key, EvaluationId::NONE, ChildOutcome::Overlap));
        }
        let child = Job { periodic: None, ..self.derive_child(&parent, &key.id) };
        Ok(self.create_child(&key, child, evaluation_id, Trigger::PeriodicJob))
    }

    pub(crate) fn job_dispatch(&mut self, command: JobDispatch) -> Result<Response, Refused> {
        let JobDispatch {
            namespace,
            parent: parent_id,
            parent_modify_index,
            id,
            meta,
            payload,
            priority,
            idempotency_token,
            evaluation_id,
        } = command;
        let parent = self.state.job(&namespace, &parent_id).cloned();
        let parent = parent.ok_or_else(|| Refused::InvalidState("parameterized job not found".into()))?;
        if !is_dispatchable(&parent) {
            return Err(Refused::InvalidState(
                format!("Specified job {parent_id:?} is not a parameterized job").into(),
            ));
        }
        if parent.stop {
            return Err(Refused::InvalidState(format!("Specified job {parent_id:?} is stopped").into()));
        }
        if let Some(existing) = self.state.dispatched_child(&namespace, &parent_id, &idempotency_token) {
            let key = NamespacedKey::new(&existing.namespace, &existing.id);
            return Ok(self.child_response(&key, EvaluationId::NONE, ChildOutcome::Duplicate));
        }
        jobs::check_modify_index(Some(&parent), Some(parent_modify_index).filter(|index| *index != 0))?;
        if id.is_empty() {
            return Err(Refused::InvalidState("a job without an id cannot be dispatched".into()));
        }
        jobs::check_modify_index(self.state.job(&namespace, &id), Some(0))?;
        let key = NamespacedKey::new(&parent.namespace, &id);
        let mut child = Job {
            dispatched: true,
            dispatch_idempotency_token: idempotency_token.to_string(),
            payload,
            priority: if priority > 0 { priority } else { parent.priority },
            ..self.derive_child(&parent, &id)
        };
        child.meta.extend(meta);
        Ok(self.create_child(&key, child, evaluation_id, Trigger::JobRegister))
    }

    /// Restarts the schedule of a job whose new version enables or changes its periodic launches.
    pub(crate) fn restart_periodic_schedule(&mut self, key: &NamespacedKey, old: Option<&Job>, new: &Job) {
        let is_unchanged = old.is_some_and(|old| has_active_schedule(old) && old.periodic == new.periodic);
        if has_active_schedule(new) && !is_unchanged {
            let now = self.now;
            let record = self.job_record_mut(key);
            // The clock may have been set back since the last launch.
            record.last_launch = record.last_launch.max(now);
        }
    }

    fn derive_child(&self, parent: &Job, id: &SharedStr) -> Job {
        Job {
            id: id.clone(),
            name: id.clone(),
            parent_id: parent.id.clone(),
            dispatch_idempotency_token: String::new(),
            status_description: String::new(),
            submit_time: self.now.unix_nanos(),
            ..parent.clone()
        }
    }

    fn create_child(
        &mut self,
        key: &NamespacedKey,
        child: Job,
        evaluation_id: EvaluationId,
        trigger: Trigger,
    ) -> Response {
        // The dispatched child of a periodic job only launches children of its own.
        let evaluation_id = if child.periodic.is_some() { EvaluationId::NONE } else { evaluation_id };
        let evaluation = new_evaluation(&child, evaluation_id, trigger);
        self.put_job(key, Arc::new(child), None, 0);
        self.emit_event(EventKind::JobRegistered, EventSubject::Job(key.clone()));
        self.upsert_evaluations([evaluation]);
        self.child_response(key, evaluation_id, ChildOutcome::Created)
    }

    fn child_response(&self, key: &NamespacedKey, evaluation_id: EvaluationId, outcome: ChildOutcome) -> Response {
        let create_index = self.state.job(&key.namespace, &key.id).map_or(0, |job| job.create_index);
        Response::Child { index: self.index, id: key.id.clone(), create_index, evaluation_id, outcome }
    }
}

/// Builds a pending evaluation for the job. It is not stored if `id` is the nil ID.
fn new_evaluation(job: &Job, id: EvaluationId, trigger: Trigger) -> Evaluation {
    Evaluation {
        id,
        namespace: job.namespace.clone(),
        job_id: job.id.clone(),
        priority: job.priority,
        kind: job.kind.as_str().into(),
        triggered_by: trigger,
        status: EvaluationStatus::Pending,
        ..Evaluation::default()
    }
}
