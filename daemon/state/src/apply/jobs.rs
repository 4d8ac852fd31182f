//! Applies job registration, deregistration and garbage collection.
//!
//! A job's record is everything stored under its ID. The tracked versions are those in its history, as in Nomad's
//! `job_tracked_versions`. A command set is the set of Raft commands that one release can apply; see `command/set.rs`.

use std::sync::Arc;

use nomadd_model::update::specification_changed;
use nomadd_model::{AllocationId, Job, JobStatus, SharedStr, Time};

use super::{Applier, summaries, versions};
use crate::command::{CommandSet, JobDelete, JobDeregister, JobRegister};
use crate::event::{EventKind, EventSubject};
use crate::key::NamespacedKey;
use crate::response::{Refused, Response};
use crate::watch::{Table, WatchKey};

/// Checks the job modify index that a caller expects.
pub(crate) fn check_modify_index(job: Option<&Arc<Job>>, expected: Option<u64>) -> Result<(), Refused> {
    match (expected, job) {
        (None, _) | (Some(0), None) => Ok(()),
        (Some(0), Some(_)) => Err(Refused::JobExists),
        (Some(expected), None) => Err(Refused::JobMissing { expected }),
        (Some(expected), Some(job)) if job.job_modify_index == expected => Ok(()),
        (Some(expected), Some(job)) => Err(Refused::JobModified { expected, found: job.job_modify_index }),
    }
}

pub(crate) fn not_found_response(kind: &str, id: &SharedStr) -> Response {
    Response::Refused(not_found_error(kind, id))
}

pub(crate) fn not_found_error(kind: &str, id: &str) -> Refused {
    Refused::NotFound { kind: kind.into(), id: id.into() }
}

impl Applier<'_> {
    pub(crate) fn job_register(&mut self, command: JobRegister) -> Response {
        let JobRegister { job, submission, evaluation, enforce_index, tracked_versions } = command;
        let key = NamespacedKey::new(&job.namespace, &job.id);
        if job.id.is_empty() {
            return Response::Refused(Refused::InvalidState("a job without an id cannot be registered".into()));
        }
        if !self.state.namespaces.contains_key(&job.namespace) {
            return not_found_response("namespace", &job.namespace);
        }
        if !job.node_pool.is_empty() && !self.state.node_pools.contains_key(&job.node_pool) {
            return not_found_response("node pool", &job.node_pool);
        }
        let existing = self.state.jobs.get(&key).and_then(|record| record.job.clone());
        if let Err(refused) = check_modify_index(existing.as_ref(), enforce_index) {
            return Response::Refused(refused);
        }
        let changed = existing.as_ref().is_none_or(|existing| specification_changed(existing, &job));
        if changed {
            if let Some(refused) = self.state.dependency_cycle(&job) {
                return Response::Refused(refused);
            }
            self.put_job(&key, job, existing.as_ref(), tracked_versions);
            if let (Some(submission), Some(record)) = (submission, self.existing_job_record_mut(&key)) {
                let version = record.job.as_ref().map_or(0, |job| job.version);
                record.submissions.insert(version, Arc::new(submission));
            }
            self.emit_event(EventKind::JobRegistered, EventSubject::Job(key.clone()));
        }
        self.upsert_evaluations(evaluation);
        self.job_response(&key, changed)
    }

    /// Writes a new version of a job, or the first.
    pub(crate) fn put_job(
        &mut self,
        key: &NamespacedKey,
        job: Arc<Job>,
        existing: Option<&Arc<Job>>,
        tracked_versions: u64,
    ) {
        let index = self.index;
        let mut job = Arc::unwrap_or_clone(job);
        job.create_index = existing.map_or(index, |job| job.create_index);
        job.modify_index = index;
        job.job_modify_index = index;
        job.version = existing.map_or(0, |job| job.version.saturating_add(1));
        job.status = existing.map_or(JobStatus::Pending, |job| job.status);
        job.stable = false;
        job.version_tag = None;
        // Everything that refers to the job shares these strings.
        job.namespace = key.namespace.clone();
        job.id = key.id.clone();
        let (status, parent) = (job.status, job.parent_id.clone());
        existing.iter().for_each(|old| self.unindex_job(old));
        self.state.index_job(&job);
        self.restart_periodic_schedule(key, existing.map(AsRef::as_ref), &job);
        // Children outlive a purge of their parent, and `prohibit_overlap` relies on their counts.
        let inherited_counts =
            (existing.is_none() && crate::is_parent_job(&job)).then(|| self.state.count_children(key));
        let record = self.job_record_mut(key);
        record.dependency_failed_groups.clear();
        match &mut record.summary {
            Some(summary) if existing.is_some() => summaries::add_groups(Arc::make_mut(summary), &job, index),
            summary => *summary = Some(Arc::new(summaries::empty_summary(&job, index))),
        }
        if let Some((summary, children)) = record.summary.as_mut().zip(inherited_counts) {
            Arc::make_mut(summary).children = Some(children);
        }
        if existing.is_none() {
            record.was_ever_scheduled = false;
            record.submissions.clear();
            record.scaling_events.clear();
        }
        versions::push_current_version(record, job, tracked_versions);
        self.change_parent(key, status, existing.map_or("", |job| job.parent_id.as_str()), &parent);
        let touched = self.mark_job_changed(key);
        touched.job = true;
        touched.summary = true;
    }

    /// Writes a version that the server derives from the current one by a stop or a scale. It inherits that version's
    /// submission (its source text), except under the first command set, whose servers would not store it.
    pub(crate) fn put_derived_version(
        &mut self,
        key: &NamespacedKey,
        job: Job,
        current: &Arc<Job>,
        tracked_versions: u64,
    ) {
        // Read first: writing the new version may drop the current one from the history.
        let source = self.state.job_submission(&key.namespace, &key.id, current.version).cloned();
        let source = source.filter(|_| self.state.command_set >= CommandSet::SECOND);
        self.put_job(key, Arc::new(job), Some(current), tracked_versions);
        if let (Some(source), Some(record)) = (source, self.existing_job_record_mut(key)) {
            record.submissions.insert(current.version.saturating_add(1), source);
        }
    }

    /// Moves a job from one parent to another. An empty ID means no parent.
    fn change_parent(&mut self, key: &NamespacedKey, status: JobStatus, old_parent: &str, new_parent: &str) {
        if old_parent == new_parent {
            return;
        }
        let entry_for =
            |parent: &str| (NamespacedKey { namespace: key.namespace.clone(), id: parent.into() }, key.clone());
        if !old_parent.is_empty() {
            let index_entry = entry_for(old_parent);
            self.state.child_jobs.remove(&index_entry);
            self.update_child_counts(&index_entry.0, Some(status), None);
        }
        if !new_parent.is_empty() {
            let index_entry = entry_for(new_parent);
            self.update_child_counts(&index_entry.0, None, Some(status));
            self.state.child_jobs.insert(index_entry);
        }
    }

    /// Builds the response for a job. Its status may still change at the end of the command.
    pub(crate) fn job_response(&self, key: &NamespacedKey, changed: bool) -> Response {
        let job = self.state.jobs.get(key).and_then(|record| record.job.as_ref());
        Response::Job {
            index: self.index,
            create_index: job.map_or(0, |job| job.create_index),
            job_modify_index: job.map_or(self.index, |job| job.job_modify_index),
            version: job.map_or(0, |job| job.version),
            changed,
        }
    }

    pub(crate) fn job_deregister(&mut self, command: JobDeregister) -> Response {
        let JobDeregister { namespace, id, purge, submit_time, evaluation, no_shutdown_delay } = command;
        let key = NamespacedKey::new(&namespace, &id);
        let Some(job) = self.state.jobs.get(&key).and_then(|record| record.job.clone()) else {
            return not_found_response("job", &id);
        };
        if no_shutdown_delay {
            let force_stop = purge && self.state.command_set >= CommandSet::SECOND;
            self.skip_shutdown_delay(&key, force_stop.then_some(true));
        }
        let changed = purge || !job.stop;
        if purge {
            self.remove_job(&key);
            self.emit_event(EventKind::JobDeregistered, EventSubject::DeletedJob(job));
        } else if changed {
            let mut stopped = (*job).clone();
            stopped.stop = true;
            if submit_time != 0 {
                stopped.submit_time = submit_time;
            }
            self.put_derived_version(&key, stopped, &job, 0);
            self.emit_event(EventKind::JobDeregistered, EventSubject::Job(key.clone()));
        }
        self.upsert_evaluations(evaluation);
        self.job_response(&key, changed)
    }

    /// Sets `no_shutdown_delay` on every allocation that is not client-terminal, including those that are already
    /// stopping.
    fn skip_shutdown_delay(&mut self, key: &NamespacedKey, force_stop: Option<bool>) {
        let live: Vec<AllocationId> = self
            .state
            .allocations_by_job(&key.namespace, &key.id)
            .filter(|allocation| !allocation.client_status.is_terminal())
            .map(|allocation| allocation.id)
            .collect();
        for id in live {
            let index = self.index;
            self.update_allocation(id, None, |allocation| {
                let transition = &mut allocation.desired_transition;
                transition.no_shutdown_delay = Some(true);
                transition.force_stop = force_stop.or(transition.force_stop);
                allocation.modify_index = index;
                allocation.alloc_modify_index = index;
            });
        }
    }

    /// Removes a job with its versions, summary, submissions and scaling events. Its allocations, evaluations and
    /// deployments remain until garbage collection.
    fn remove_job(&mut self, key: &NamespacedKey) {
        let Some(record) = self.existing_job_record_mut(key) else { return };
        let Some(job) = record.job.take() else { return };
        versions::clear_history(record);
        record.summary = None;
        record.submissions.clear();
        record.scaling_events.clear();
        record.was_ever_scheduled = false;
        record.last_plan_index = 0;
        record.last_launch = Time::default();
        record.dependency_failed_groups.clear();
        self.unindex_job(&job);
        self.change_parent(key, job.status, &job.parent_id, "");
        if !job.parent_id.is_empty() {
            // As in Nomad, the parent keeps counting a removed child as dead.
            self.update_child_counts(&NamespacedKey::new(&key.namespace, &job.parent_id), None, Some(JobStatus::Dead));
        }
        self.drop_sticky_claims(key);
        let touched = self.mark_job_changed(key);
        touched.job = true;
        touched.summary = true;
        self.mark_table_changed(Table::Scaling);
    }

    pub(crate) fn job_delete(&mut self, command: JobDelete) -> Response {
        let mut count = 0;
        for deletion in command.jobs {
            let Some(record) = self.state.jobs.get(&deletion.key) else { continue };
            let Some(job) = record.job.clone() else { continue };
            let is_unchanged = deletion.modify_index == 0 || deletion.modify_index == job.modify_index;
            let in_use = record.live_allocations > 0 || record.live_evaluations > 0;
            if !is_unchanged || in_use || !super::job_is_finished(&job) || self.state.is_depended_on(&job) {
                continue;
            }
            self.remove_job(&deletion.key);
            self.emit_event(EventKind::JobBatchDeregistered, EventSubject::DeletedJob(job));
            count += 1;
        }
        Response::Count { index: self.index, count }
    }

    /// Notifies the watchers of one key and of its table.
    pub(crate) fn mark_changed(&mut self, table: Table, key: WatchKey) {
        self.mark_table_changed(table);
        self.mark_key_changed(key);
    }
}
