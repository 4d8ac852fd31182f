//! Keeps the services of one group or task registered, and their checks running.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::TaskEventKind;

use crate::checks::runner;
use crate::checks::spec::CheckSpec;
use crate::hooks::handle::{AllocHandle, BackgroundTask};
use crate::services::registry::RegistrationOrigin;
use crate::services::spec::{self, ServiceError, ServiceOwner, ServiceSpec, Workload};

/// The registration of the services of one owner: a group or a task. Dropping it stops the checks and leaves the
/// services registered.
#[derive(Debug)]
pub struct Registration {
    owner: ServiceOwner,
    checks: BTreeMap<String, (Arc<CheckSpec>, BackgroundTask)>,
}

impl Registration {
    /// Creates an empty registration.
    pub fn new(owner: ServiceOwner) -> Self {
        Self { owner, checks: BTreeMap::new() }
    }

    /// Fails if a service cannot be registered.
    pub fn validate(&self, alloc: &AllocHandle) -> Result<(), ServiceError> {
        self.resolve(alloc).2.into_iter().next().map_or(Ok(()), Err)
    }

    /// Registers the services of the job's current version, replacing the previous ones. A check that has not changed
    /// keeps running. A service that cannot be registered is skipped and reported in an event.
    pub fn register(&mut self, alloc: &AllocHandle, origin: RegistrationOrigin) {
        let (job_version, services, errors) = self.resolve(alloc);
        for error in errors {
            alloc.try_emit(self.owner.clone(), TaskEventKind::HookFailed, format!("Not registered: {error}"));
        }
        if spec::service_blocks(&alloc.assignment(), &self.owner).is_empty() {
            return self.deregister(alloc);
        }
        let specs: Vec<CheckSpec> = services.iter().flat_map(|service| service.checks.clone()).collect();
        alloc.services().register(&self.owner, job_version, services, origin);
        let mut previous = std::mem::take(&mut self.checks);
        for spec in specs {
            let running = previous.remove(&spec.id).filter(|(running, _)| **running == spec).unwrap_or_else(|| {
                let spec = Arc::new(spec);
                let work = runner::run(alloc.clone(), self.owner.clone(), Arc::clone(&spec));
                (spec, alloc.spawn(work))
            });
            self.checks.insert(running.0.id.clone(), running);
        }
        alloc.services_changed();
    }

    /// Stops the checks and removes the services.
    pub fn deregister(&mut self, alloc: &AllocHandle) {
        self.checks.clear();
        if alloc.services().deregister(&self.owner) {
            alloc.services_changed();
        }
    }

    fn resolve(&self, alloc: &AllocHandle) -> (u64, Vec<ServiceSpec>, Vec<ServiceError>) {
        let assignment = alloc.assignment();
        let job_version = assignment.allocation.job_version;
        if spec::service_blocks(&assignment, &self.owner).is_empty() {
            return (job_version, Vec::new(), Vec::new());
        }
        let environment =
            self.owner.as_ref().map_or_else(|| alloc.environment(), |task| alloc.task(task).environment());
        let (node, addresses) = (alloc.node(), alloc.addresses(&self.owner));
        let (owner, environment, addresses) = (&self.owner, &environment, &addresses);
        let (services, errors) =
            Workload { assignment: &assignment, node: &node, owner, environment, addresses }.resolve();
        (job_version, services, errors)
    }
}
