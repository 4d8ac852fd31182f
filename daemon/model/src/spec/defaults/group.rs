//! Defaults of a group, and the update, reschedule and migrate blocks that it inherits from its job.

use super::{override_with, set_default, set_default_if_empty};
use crate::enums::JobType;
use crate::spec::{
    Consul, DisconnectStrategy, EphemeralDisk, Job, MigrateStrategy, ReschedulePolicy, RestartPolicy, ScalingPolicy,
    TaskGroup,
};
use crate::value::Duration;

impl TaskGroup {
    pub(super) fn fill_defaults(&mut self, job: &Job, job_type: JobType) {
        set_default(&mut self.name, String::new());
        let scaling_min = self.scaling.as_ref().and_then(|scaling| scaling.min);
        set_default(&mut self.count, scaling_min.unwrap_or(1));
        if let Some(scaling) = &mut self.scaling {
            scaling.fill_defaults(self.count.unwrap_or(1));
        }
        self.ephemeral_disk.get_or_insert_default().fill_defaults();
        if let Some(consul) = &mut self.consul {
            if let Some(namespace) = &job.consul_namespace {
                set_default_if_empty(&mut consul.namespace, namespace);
            }
            consul.fill_defaults();
        }
        match (&job.update, &self.update) {
            (Some(job_level), Some(group_level)) => {
                let mut update = job_level.clone();
                update.merge(group_level);
                self.update = Some(update);
            }
            (Some(job_level), None) if !job_level.is_empty() => self.update = Some(job_level.clone()),
            _ => {}
        }
        if let Some(update) = &mut self.update {
            update.fill_defaults();
        }
        if let Some(job_level) = &job.reschedule {
            let mut reschedule = job_level.clone();
            if let Some(group_level) = &self.reschedule_policy {
                reschedule.merge(group_level);
            }
            self.reschedule_policy = Some(reschedule);
        }
        if self.reschedule_policy.is_none() && !job_type.is_system() {
            self.reschedule_policy = Some(ReschedulePolicy::default());
        }
        if let Some(reschedule) = &mut self.reschedule_policy {
            reschedule.fill_defaults(job_type);
        }
        if let Some(job_level) = &job.migrate {
            let mut migrate = job_level.clone();
            if let Some(group_level) = &self.migrate {
                migrate.merge(group_level);
            }
            self.migrate = Some(migrate);
        }
        if self.migrate.is_none() && job_type == JobType::Service {
            self.migrate = Some(MigrateStrategy::default());
        }
        if let Some(migrate) = &mut self.migrate {
            migrate.fill_defaults();
        }
        self.restart_policy.get_or_insert_default().fill_defaults(job_type);
        if let Some(disconnect) = &mut self.disconnect {
            disconnect.fill_defaults();
        }
        let mut tasks = self.tasks.take();
        for task in tasks.iter_mut().flatten() {
            task.fill_defaults(self, job);
        }
        self.tasks = tasks;
        for spread in self.spreads.iter_mut().flatten() {
            spread.fill_defaults();
        }
        for affinity in self.affinities.iter_mut().flatten() {
            affinity.fill_defaults();
        }
        let name = self.name.clone().unwrap_or_default();
        for service in self.services.iter_mut().flatten() {
            service.fill_defaults(job, &name, None);
        }
    }
}

impl RestartPolicy {
    fn fill_defaults(&mut self, job_type: JobType) {
        let (attempts, interval) = if job_type.is_batch() { (3, 24 * 3600) } else { (2, 30 * 60) };
        set_default(&mut self.interval, Duration::from_secs(interval));
        set_default(&mut self.attempts, attempts);
        set_default(&mut self.delay, Duration::from_secs(15));
        set_default(&mut self.mode, "fail".into());
        set_default(&mut self.render_templates, false);
    }

    /// Overrides these fields with those that `overrides` sets.
    pub(super) fn merge(&mut self, overrides: &Self) {
        let Self { interval, attempts, delay, mode, render_templates } = overrides;
        override_with(&mut self.interval, interval);
        override_with(&mut self.attempts, attempts);
        override_with(&mut self.delay, delay);
        override_with(&mut self.mode, mode);
        override_with(&mut self.render_templates, render_templates);
    }
}

impl ReschedulePolicy {
    fn fill_defaults(&mut self, job_type: JobType) {
        let (attempts, interval, delay, function, max_delay, unlimited) = match job_type {
            JobType::Service => (0, 0, 30, "exponential", 3600, true),
            JobType::Batch => (1, 24 * 3600, 5, "constant", 0, false),
            // Servers reject this block for system jobs. Nomad's API client fills in zeros.
            JobType::System | JobType::SystemBatch => (0, 0, 0, "", 0, false),
        };
        set_default(&mut self.attempts, attempts);
        set_default(&mut self.interval, Duration::from_secs(interval));
        set_default(&mut self.delay, Duration::from_secs(delay));
        set_default(&mut self.delay_function, function.into());
        set_default(&mut self.max_delay, Duration::from_secs(max_delay));
        set_default(&mut self.unlimited, unlimited);
    }

    fn merge(&mut self, overrides: &Self) {
        let Self { attempts, interval, delay, delay_function, max_delay, unlimited } = overrides;
        override_with(&mut self.attempts, attempts);
        override_with(&mut self.interval, interval);
        override_with(&mut self.delay, delay);
        override_with(&mut self.delay_function, delay_function);
        override_with(&mut self.max_delay, max_delay);
        override_with(&mut self.unlimited, unlimited);
    }
}

impl MigrateStrategy {
    fn fill_defaults(&mut self) {
        set_default(&mut self.max_parallel, 1);
        set_default(&mut self.health_check, "checks".into());
        set_default(&mut self.min_healthy_time, Duration::from_secs(10));
        set_default(&mut self.healthy_deadline, Duration::from_secs(300));
    }

    fn merge(&mut self, overrides: &Self) {
        let Self { max_parallel, health_check, min_healthy_time, healthy_deadline } = overrides;
        override_with(&mut self.max_parallel, max_parallel);
        override_with(&mut self.health_check, health_check);
        override_with(&mut self.min_healthy_time, min_healthy_time);
        override_with(&mut self.healthy_deadline, healthy_deadline);
    }
}

impl EphemeralDisk {
    fn fill_defaults(&mut self) {
        set_default(&mut self.sticky, false);
        set_default(&mut self.migrate, false);
        set_default(&mut self.size_mb, 300);
    }
}

impl DisconnectStrategy {
    fn fill_defaults(&mut self) {
        set_default(&mut self.replace, true);
        set_default(&mut self.reconcile, "best_score".into());
    }
}

impl ScalingPolicy {
    fn fill_defaults(&mut self, count: i64) {
        set_default(&mut self.enabled, true);
        set_default(&mut self.min, count);
    }
}

impl Consul {
    pub(super) fn fill_defaults(&mut self) {
        set_default_if_empty(&mut self.cluster, "default");
    }
}
