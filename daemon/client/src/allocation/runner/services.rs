//! Connects the allocation's service registry to the health evaluation, to servers and to the disk.
//!
//! The *owner* of a service is the task that declares it, or `None` for the group.

use nomadd_model::ServiceInstance;
use nomadd_text::error_chain;

use super::AllocRunner;
use crate::allocation::rules::LifecycleRole;
use crate::services::registry::SavedChecks;
use crate::services::spec::{self, ServiceOwner};
use crate::store::HookKey;

/// The state of the registry that was last reported and persisted.
#[derive(Debug, Default)]
pub(super) struct ServicesSync {
    reported_revision: u64,
    /// `None` if the servers' state is unknown.
    reported_instances: Option<Vec<ServiceInstance>>,
    saved_revision: u64,
    saved_checks: SavedChecks,
}

impl ServicesSync {
    /// Makes the next report include the services, if there ever were any.
    pub(super) fn resend(&mut self) {
        (self.reported_revision, self.reported_instances) = (0, None);
    }
}

impl AllocRunner {
    fn checks_key(&self) -> HookKey {
        HookKey { allocation: self.shared_state.id, task: None, hook: "checks" }
    }

    /// Loads the saved checks. Servers keep the services they have until those that are still running have registered
    /// again.
    pub(super) async fn restore_services(&mut self) {
        let owners = spec::service_owners(&self.assignment);
        if owners.is_empty() {
            return;
        }
        let (store, key) = (self.context.store.clone(), self.checks_key());
        match self.context.file_io_pool.run(move || store.hook_state(&key)).await {
            Ok(Ok(saved)) => self.services.saved_checks = saved.unwrap_or_default(),
            Ok(Err(error)) => {
                tracing::warn!(id = %self.shared_state.id, error = error_chain(&error), "cannot read the saved checks")
            }
            Err(_shutting_down) => {}
        }
        self.shared_state.services().restore(self.services.saved_checks.clone(), owners);
    }

    /// After the agent has reattached to the running tasks, only those have yet to register.
    pub(super) fn finish_restoring_services(&self) {
        for owner in spec::service_owners(&self.assignment) {
            if owner.as_ref().is_none_or(|task| !self.shared_state.lock().running.contains_key(task)) {
                self.shared_state.services().skip_restore(&owner);
            }
        }
    }

    /// The whole set of instances, if it differs from what servers were last sent.
    pub(super) fn changed_services(&mut self) -> Option<Vec<ServiceInstance>> {
        let registry = self.shared_state.services();
        if registry.revision() == self.services.reported_revision {
            return None;
        }
        let instances = registry.instances()?;
        self.services.reported_revision = registry.revision();
        self.context.services_changed.notify_one();
        let previous = self.services.reported_instances.replace(instances.clone());
        (previous.as_ref() != Some(&instances)).then_some(instances)
    }

    /// Saves the state of the checks if it has changed. A write that fails is repeated with the next change.
    pub(super) async fn persist_checks(&mut self) {
        let (revision, saved) = {
            let registry = self.shared_state.services();
            (registry.revision(), (registry.revision() != self.services.saved_revision).then(|| registry.to_saved()))
        };
        let Some(saved) = saved.flatten() else { return };
        self.services.saved_revision = revision;
        if saved == self.services.saved_checks {
            return;
        }
        let (store, key, state) = (self.context.store.clone(), self.checks_key(), saved.clone());
        match self.context.file_io_pool.run(move || store.put_hook_state(&key, &state)).await {
            Ok(Ok(())) => self.services.saved_checks = saved,
            Ok(Err(error)) => {
                tracing::warn!(id = %self.shared_state.id, error = error_chain(&error), "cannot save the checks")
            }
            Err(_shutting_down) => {}
        }
    }

    /// The services whose checks keep the allocation from being healthy, including those that are yet to be registered.
    pub(super) fn unhealthy_services(&self) -> Vec<String> {
        let affects_health = |owner: &ServiceOwner| {
            let task = owner.as_ref().and_then(|task| self.state_machine.tasks().get(task));
            task.is_none_or(|task| !task.is_dead() && task.rules().role != LifecycleRole::Poststop)
        };
        let registry = self.shared_state.services();
        let unhealthy = |owner: ServiceOwner| {
            registry.unhealthy_services(&owner, self.assignment.allocation.job_version).unwrap_or_else(|| {
                let blocks = spec::service_blocks(&self.assignment, &owner).iter();
                let with_checks = blocks.filter(|service| !service.checks.is_empty());
                with_checks.map(|service| service.name.clone()).collect()
            })
        };
        spec::service_owners(&self.assignment).into_iter().filter(affects_health).flat_map(unhealthy).collect()
    }
}
