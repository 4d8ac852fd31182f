//! Nomad's client-side defaults for omitted fields: those that its API client applies.
//!
//! `job run`, `job plan` and `/v1/jobs/parse` (with `Canonicalize`) call `Job::fill_defaults` before a server sees the
//! job. It never fails, never overrides a given value, and is idempotent.

mod group;
mod service;
mod task;

use crate::enums::JobType;
use crate::spec::{
    Affinity, Job, Multiregion, MultiregionRegion, MultiregionStrategy, PeriodicConfig, Spread, UpdateStrategy,
};
use crate::value::Duration;

/// The maximum length of a name in a job, in bytes, which is far above any realistic name.
const MAX_NAME_BYTES: usize = 1024;

/// A job with a name that is too long.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{prefix:?}… in the job is {length} bytes long; the limit for a name is {MAX_NAME_BYTES}")]
pub struct NameTooLong {
    /// The start of the name.
    pub prefix: String,
    /// Its length in bytes.
    pub length: usize,
}

/// Fills an absent value.
fn set_default<T>(slot: &mut Option<T>, value: T) {
    if slot.is_none() {
        *slot = Some(value);
    }
}

/// Fills an empty string.
fn set_default_if_empty(slot: &mut String, value: &str) {
    if slot.is_empty() {
        value.clone_into(slot);
    }
}

/// Overrides a value with `overrides`, if that is set.
fn override_with<T: Clone>(slot: &mut Option<T>, overrides: &Option<T>) {
    if overrides.is_some() {
        slot.clone_from(overrides);
    }
}

impl Job {
    /// Rejects overlong names and other strings that `canonicalize` (the server's conversion of a submitted job into a
    /// stored one) copies into every nested block, because the copies could exhaust memory. Call this on untrusted jobs
    /// before filling in defaults.
    pub fn check_names(&self) -> Result<(), NameTooLong> {
        let groups = || self.task_groups.iter().flatten();
        let tasks = || groups().flat_map(|group| group.tasks.iter().flatten());
        let services = groups().map(|group| &group.services).chain(tasks().map(|task| &task.services));
        let job_names = [
            self.id.as_deref(),
            self.name.as_deref(),
            self.namespace.as_deref(),
            self.consul_namespace.as_deref(),
            self.update.as_ref().and_then(|update| update.health_check.as_deref()),
            self.reschedule.as_ref().and_then(|reschedule| reschedule.delay_function.as_deref()),
            self.migrate.as_ref().and_then(|migrate| migrate.health_check.as_deref()),
        ];
        let group_names = groups().flat_map(|group| {
            let mode = group.restart_policy.as_ref().and_then(|restart| restart.mode.as_deref());
            [group.name.as_deref(), mode, group.consul.as_ref().map(|consul| consul.namespace.as_str())]
        });
        let task_names = tasks()
            .flat_map(|task| [Some(task.name.as_str()), task.consul.as_ref().map(|consul| consul.namespace.as_str())]);
        let service_names = services.flatten().flatten().flat_map(|service| {
            [&service.name, &service.task_name, &service.on_update].map(|text| Some(text.as_str()))
        });
        let mut names = job_names.into_iter().chain(group_names).chain(task_names).chain(service_names).flatten();
        match names.find(|name| name.len() > MAX_NAME_BYTES) {
            Some(name) => Err(NameTooLong { prefix: name.chars().take(32).collect(), length: name.len() }),
            None => Ok(()),
        }
    }

    /// Fills in Nomad's client-side defaults, in place; idempotent.
    pub fn fill_defaults(&mut self) {
        set_default(&mut self.id, String::new());
        let id = self.id.clone().unwrap_or_default();
        set_default(&mut self.name, id);
        for text in [
            &mut self.parent_id,
            &mut self.node_pool,
            &mut self.consul_namespace,
            &mut self.vault_namespace,
            &mut self.nomad_token_id,
            &mut self.status,
            &mut self.status_description,
        ] {
            set_default(text, String::new());
        }
        for flag in [&mut self.stop, &mut self.all_at_once, &mut self.stable] {
            set_default(flag, false);
        }
        for number in [&mut self.version, &mut self.create_index, &mut self.modify_index, &mut self.job_modify_index] {
            set_default(number, 0);
        }
        set_default(&mut self.namespace, "default".into());
        set_default(&mut self.priority, 50);
        set_default(&mut self.region, "global".into());
        set_default(&mut self.kind, JobType::Service.as_str().into());
        // An invalid job type is rejected later. As in Nomad, it gets the batch defaults here.
        let job_type = self.kind.as_deref().unwrap_or_default().parse().unwrap_or(JobType::Batch);
        if let Some(periodic) = &mut self.periodic {
            periodic.fill_defaults();
        }
        match &mut self.update {
            Some(update) => update.fill_defaults(),
            None if matches!(job_type, JobType::Service | JobType::System) => {
                let mut update = UpdateStrategy::default();
                update.fill_defaults();
                self.update = Some(update);
            }
            None => {}
        }
        if let Some(multiregion) = &mut self.multiregion {
            multiregion.fill_defaults();
        }
        let mut groups = self.task_groups.take();
        for group in groups.iter_mut().flatten() {
            group.fill_defaults(self, job_type);
        }
        self.task_groups = groups;
        for spread in self.spreads.iter_mut().flatten() {
            spread.fill_defaults();
        }
        for affinity in self.affinities.iter_mut().flatten() {
            affinity.fill_defaults();
        }
    }
}

impl PeriodicConfig {
    fn fill_defaults(&mut self) {
        set_default(&mut self.enabled, true);
        set_default(&mut self.spec, String::new());
        set_default(&mut self.specs, Vec::new());
        set_default(&mut self.spec_type, "cron".into());
        set_default(&mut self.prohibit_overlap, false);
        set_default(&mut self.time_zone, "UTC".into());
        if let Some(zone) = &mut self.time_zone {
            set_default_if_empty(zone, "UTC");
        }
    }
}

impl UpdateStrategy {
    pub(super) fn fill_defaults(&mut self) {
        set_default(&mut self.max_parallel, 1);
        set_default(&mut self.stagger, Duration::from_secs(30));
        set_default(&mut self.health_check, "checks".into());
        set_default(&mut self.min_healthy_time, Duration::from_secs(10));
        set_default(&mut self.healthy_deadline, Duration::from_secs(300));
        set_default(&mut self.progress_deadline, Duration::from_secs(600));
        set_default(&mut self.canary, 0);
        set_default(&mut self.auto_revert, false);
        set_default(&mut self.auto_promote, false);
    }

    /// Whether every field is zero, which is how servers show a job without an update block.
    pub(super) fn is_empty(&self) -> bool {
        let Self {
            stagger,
            max_parallel,
            health_check,
            min_healthy_time,
            healthy_deadline,
            progress_deadline,
            canary,
            auto_revert,
            auto_promote,
        } = self;
        [stagger, min_healthy_time, healthy_deadline, progress_deadline]
            .into_iter()
            .all(|duration| duration.unwrap_or_default().0 == 0)
            && [max_parallel, canary].into_iter().all(|number| number.unwrap_or_default() == 0)
            && [auto_revert, auto_promote].into_iter().all(|flag| !flag.unwrap_or_default())
            && health_check.as_deref().unwrap_or_default().is_empty()
    }

    /// Overrides these fields with those that `overrides` sets.
    fn merge(&mut self, overrides: &Self) {
        let Self {
            stagger,
            max_parallel,
            health_check,
            min_healthy_time,
            healthy_deadline,
            progress_deadline,
            canary,
            auto_revert,
            auto_promote,
        } = overrides;
        override_with(&mut self.stagger, stagger);
        override_with(&mut self.max_parallel, max_parallel);
        override_with(&mut self.health_check, health_check);
        override_with(&mut self.min_healthy_time, min_healthy_time);
        override_with(&mut self.healthy_deadline, healthy_deadline);
        override_with(&mut self.progress_deadline, progress_deadline);
        override_with(&mut self.canary, canary);
        override_with(&mut self.auto_revert, auto_revert);
        override_with(&mut self.auto_promote, auto_promote);
    }
}

impl Multiregion {
    fn fill_defaults(&mut self) {
        let MultiregionStrategy { max_parallel, on_failure } = self.strategy.get_or_insert_default();
        set_default(max_parallel, 0);
        set_default(on_failure, String::new());
        for MultiregionRegion { count, datacenters, meta, .. } in self.regions.get_or_insert_default() {
            set_default(count, 1);
            set_default(datacenters, Vec::new());
            set_default(meta, Default::default());
        }
    }
}

impl Spread {
    fn fill_defaults(&mut self) {
        set_default(&mut self.weight, 50);
    }
}

impl Affinity {
    fn fill_defaults(&mut self) {
        set_default(&mut self.weight, 50);
    }
}
