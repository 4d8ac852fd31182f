//! Applies scaling: changes of a group's count, and scaling events. `tracked_versions` is the number of job versions to
//! retain.

use std::sync::Arc;

use nomadd_model::{ScalingEvent, SharedStr};

use super::{Applier, jobs};
use crate::command::JobScale;
use crate::event::{EventKind, EventSubject};
use crate::key::NamespacedKey;
use crate::response::Response;
use crate::watch::Table;

/// The number of scaling events retained per group.
const MAX_SCALING_EVENTS: usize = 20;

impl Applier<'_> {
    pub(crate) fn job_scale(&mut self, command: JobScale) -> Response {
        let JobScale { namespace, id, group, count, event, evaluation, enforce_index, submit_time, tracked_versions } =
            command;
        let key = NamespacedKey::new(&namespace, &id);
        let Some(job) = self.state.jobs.get(&key).and_then(|record| record.job.clone()) else {
            return jobs::not_found_response("job", &id);
        };
        if let Err(refused) = jobs::check_modify_index(Some(&job), enforce_index) {
            return Response::Refused(refused);
        }
        let Some(position) = job.task_groups.iter().position(|candidate| candidate.name == group) else {
            return jobs::not_found_response("task group", &group);
        };
        let previous_count = job.task_groups[position].count;
        let count = count.filter(|count| *count >= 0);
        let changed = count.is_some_and(|count| count != previous_count);
        if let Some(count) = count.filter(|_| changed) {
            let mut scaled = (*job).clone();
            scaled.task_groups[position].count = count;
            if submit_time != 0 {
                scaled.submit_time = submit_time;
            }
            self.put_derived_version(&key, scaled, &job, tracked_versions);
            self.emit_event(EventKind::JobRegistered, EventSubject::Job(key.clone()));
        }
        let event = ScalingEvent {
            count: if changed { count } else { event.count },
            create_index: self.index,
            eval_id: evaluation.as_ref().map(|evaluation| evaluation.id).or(event.eval_id),
            previous_count,
            time: if event.time == 0 { self.now.unix_nanos() } else { event.time },
            ..event
        };
        self.record_scaling_event(&key, group, event);
        self.upsert_evaluations(evaluation);
        self.job_response(&key, changed)
    }

    fn record_scaling_event(&mut self, key: &NamespacedKey, group: SharedStr, event: ScalingEvent) {
        let Some(record) = self.existing_job_record_mut(key) else { return };
        let events = Arc::make_mut(record.scaling_events.entry(group).or_default());
        events.insert(0, event);
        events.truncate(MAX_SCALING_EVENTS);
        self.mark_table_changed(Table::Scaling);
        self.mark_job_changed(key).job = true;
    }
}
