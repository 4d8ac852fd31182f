//! Job version history: retention, stability and tags.
//!
//! A job's record is everything stored under its ID. The tracked versions are those in its history, as in Nomad's
//! `job_tracked_versions`. A pin counts the allocations that refer to a version, and keeps it once it has left the
//! history.

use std::sync::Arc;

use nomadd_model::Job;

use super::Applier;
use crate::command::{JobStability, JobVersionTagSet};
use crate::event::{EventKind, EventSubject};
use crate::key::NamespacedKey;
use crate::response::{Refused, Response};
use crate::table::jobs::JobRecord;

/// The default number of versions to retain.
const DEFAULT_TRACKED_VERSIONS: usize = 6;

/// Makes a job the current version of its record, and trims the history. If `tracked_versions` is 0, the limit is
/// unchanged.
pub(crate) fn push_current_version(record: &mut JobRecord, job: Job, tracked_versions: u64) {
    let job = Arc::new(job);
    record.versions.insert(0, job.clone());
    record.job = Some(job);
    if tracked_versions > 0 {
        record.tracked_versions = tracked_versions;
    }
    trim_history(record);
}

/// Drops the oldest untagged versions beyond the limit. The newest stable version is skipped, so that there is always
/// one to revert to.
fn trim_history(record: &mut JobRecord) {
    let limit = match record.tracked_versions {
        0 => DEFAULT_TRACKED_VERSIONS,
        tracked => usize::try_from(tracked).unwrap_or(usize::MAX),
    };
    loop {
        let untagged: Vec<usize> =
            (0..record.versions.len()).filter(|position| record.versions[*position].version_tag.is_none()).collect();
        if untagged.len() <= limit {
            return;
        }
        let newest_stable = record.versions.iter().position(|job| job.stable);
        let mut oldest_first = untagged.into_iter().rev().filter(|position| *position > 0);
        let Some(oldest) = oldest_first.next() else { return };
        let victim = if newest_stable == Some(oldest) { oldest_first.next().unwrap_or(oldest) } else { oldest };
        remove_from_history(record, victim);
    }
}

/// Removes a version from the history; allocations that refer to it keep it readable.
fn remove_from_history(record: &mut JobRecord, position: usize) {
    let job = record.versions.remove(position);
    record.submissions.remove(&job.version);
    if let Some(pin) = record.pins.get_mut(&(job.create_index, job.version)) {
        pin.job = Some(job);
    }
}

/// Removes every version from the history (the job is purged).
pub(crate) fn clear_history(record: &mut JobRecord) {
    while !record.versions.is_empty() {
        remove_from_history(record, 0);
    }
}

/// Records that an allocation refers to a version.
pub(crate) fn pin_job_version(record: &mut JobRecord, create_index: u64, version: u64) {
    add_version_pins(record, create_index, version, 1);
}

/// Records that `count` allocations refer to a version.
pub(crate) fn add_version_pins(record: &mut JobRecord, create_index: u64, version: u64, count: u32) {
    let pin = record.pins.entry((create_index, version)).or_default();
    pin.allocation_count = pin.allocation_count.saturating_add(count);
}

/// Records that an allocation no longer refers to a version.
pub(crate) fn unpin_job_version(record: &mut JobRecord, create_index: u64, version: u64) {
    let Some(pin) = record.pins.get_mut(&(create_index, version)) else { return };
    pin.allocation_count = pin.allocation_count.saturating_sub(1);
    if pin.allocation_count == 0 {
        record.pins.remove(&(create_index, version));
    }
}

impl Applier<'_> {
    pub(crate) fn job_stability(&mut self, command: &JobStability) -> Response {
        let key = NamespacedKey::new(&command.namespace, &command.id);
        if self.set_stable(&key, None, command.version, command.stable) {
            self.emit_event(EventKind::JobRegistered, EventSubject::Job(key));
            return self.ok_response();
        }
        Response::Refused(Refused::VersionNotFound { job: command.id.clone(), version: command.version })
    }

    /// Sets the stability of a tracked version, and returns whether the version exists.
    pub(crate) fn set_stable(
        &mut self,
        key: &NamespacedKey,
        create_index: Option<u64>,
        version: u64,
        stable: bool,
    ) -> bool {
        self.update_version(
            key,
            |job| job.version == version && create_index.is_none_or(|index| index == job.create_index),
            |job| job.stable = stable,
        )
    }

    pub(crate) fn job_version_tag(&mut self, command: JobVersionTagSet) -> Response {
        let JobVersionTagSet { namespace, id, version, tag, name } = command;
        let key = NamespacedKey::new(&namespace, &id);
        let Some(record) = self.state.jobs.get(&key) else {
            return Response::Refused(Refused::NotFound { kind: "job".into(), id });
        };
        let tagged_version = |name: &str| {
            record
                .versions
                .iter()
                .find(|job| job.version_tag.as_ref().is_some_and(|tag| tag.name == name))
                .map(|job| job.version)
        };
        let found = match tag {
            Some(mut tag) => {
                if tagged_version(&tag.name).is_some_and(|tagged| tagged != version) {
                    return Response::Refused(Refused::TagExists { job: id, name: tag.name.into() });
                }
                if tag.tagged_time == 0 {
                    tag.tagged_time = self.now.unix_nanos();
                }
                self.update_version(&key, |job| job.version == version, |job| job.version_tag = Some(tag))
            }
            None => {
                let Some(version) = tagged_version(&name) else {
                    return Response::Refused(Refused::NotFound { kind: "version tag".into(), id: name });
                };
                let found = self.update_version(&key, |job| job.version == version, |job| job.version_tag = None);
                if let Some(record) = self.existing_job_record_mut(&key) {
                    trim_history(record);
                }
                found
            }
        };
        if found { self.ok_response() } else { Response::Refused(Refused::VersionNotFound { job: id, version }) }
    }

    /// Modifies a tracked version, and returns whether it exists.
    fn update_version(
        &mut self,
        key: &NamespacedKey,
        predicate: impl Fn(&Job) -> bool,
        change: impl FnOnce(&mut Job),
    ) -> bool {
        let index = self.index;
        let Some(record) = self.existing_job_record_mut(key) else { return false };
        let Some(position) = record.versions.iter().position(|job| predicate(job)) else { return false };
        if position == 0 {
            // The current version is stored both in the list and as the record's job.
            self.update_current_version(key, |job| {
                change(job);
                job.modify_index = index;
            });
        } else {
            let job = Arc::make_mut(&mut record.versions[position]);
            change(job);
            job.modify_index = index;
        }
        self.mark_job_changed(key).job = true;
        true
    }
}
