//! The registered services of one allocation and the state of their checks, by owner: the group or one of its tasks. It
//! does no I/O.
//!
//! Its revision increases only when data that servers store changes, so a check that keeps its state causes no report
//! and no write.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{
    AllocCheckStatus, CheckState, InstanceCheck, MAX_REPORTED_CHECK_OUTPUT, Provider, ServiceInstance, SharedStr, Time,
    api_struct,
};

use crate::checks::spec::{CheckResult, CheckSpec, OnUpdate};
use crate::services::spec::{ServiceOwner, ServiceSpec};

api_struct! {
    /// The checks of an allocation as they are saved, so that a restart of the agent does not change their health.
    pub struct SavedChecks {
        pub states: BTreeMap<String, SavedCheck> = "States",
        /// The checks that were added to a running task and have never passed. They trigger no restart.
        pub never_passed: Vec<String> = "Unproven",
    }

    /// The state of one check.
    pub struct SavedCheck {
        /// Absent while the check is pending.
        pub state: Option<CheckState> = "State",
        /// The output at the last change of state.
        pub output: SharedStr = "Output",
    }
}

/// Whether a registration is for processes that this agent has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistrationOrigin {
    /// This agent started them, and new checks begin in their initial state.
    Started,
    /// They were running before, and checks continue in their saved state.
    AlreadyRunning,
}

#[derive(Debug)]
struct OwnerServices {
    job_version: u64,
    services: Vec<ServiceSpec>,
}

#[derive(Debug, Default)]
struct CheckEntry {
    saved: SavedCheck,
    latest: Option<(CheckResult, Time)>,
}

/// The services and checks of an allocation.
#[derive(Debug, Default)]
pub struct ServiceRegistry {
    owners: BTreeMap<ServiceOwner, OwnerServices>,
    checks: BTreeMap<String, CheckEntry>,
    never_passed: BTreeSet<String>,
    /// The states that an earlier agent saved, until their checks are registered again.
    saved_checks: BTreeMap<String, SavedCheck>,
    /// Owners whose services the servers still have, and which have not registered with this agent yet.
    awaited_owners: BTreeSet<ServiceOwner>,
    revision: u64,
}

impl ServiceRegistry {
    /// Increases with each change that must be reported or persisted.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Loads the state that an earlier agent saved. Nothing is reported until each of `owners` is registered or
    /// removed.
    pub fn restore(&mut self, saved: SavedChecks, owners: Vec<ServiceOwner>) {
        (self.saved_checks, self.never_passed) = (saved.states, saved.never_passed.into_iter().collect());
        self.awaited_owners = owners.into_iter().collect();
        self.revision += 1;
    }

    /// The state to persist; `None` while services are being restored.
    pub fn to_saved(&self) -> Option<SavedChecks> {
        self.awaited_owners.is_empty().then(|| SavedChecks {
            states: self.checks.iter().map(|(id, check)| (id.clone(), check.saved.clone())).collect(),
            never_passed: self.never_passed.iter().cloned().collect(),
        })
    }

    /// Replaces the services of an owner in one step. A check that stays keeps its state.
    pub fn register(
        &mut self,
        owner: &ServiceOwner,
        job_version: u64,
        services: Vec<ServiceSpec>,
        origin: RegistrationOrigin,
    ) {
        let mut previous = self.take_checks(owner);
        for spec in services.iter().flat_map(|service| &service.checks) {
            let restored = self.saved_checks.remove(&spec.id).filter(|_| origin == RegistrationOrigin::AlreadyRunning);
            let existing = previous.remove(&spec.id).or(restored.map(|saved| CheckEntry { saved, latest: None }));
            if existing.is_none() && origin == RegistrationOrigin::AlreadyRunning {
                // The task was started by a release that ran no checks, and an upgrade must not restart it.
                self.never_passed.insert(spec.id.clone());
            }
            let initial = || CheckEntry {
                saved: SavedCheck { state: spec.initial_state, output: SharedStr::default() },
                latest: None,
            };
            self.checks.insert(spec.id.clone(), existing.unwrap_or_else(initial));
        }
        self.owners.insert(owner.clone(), OwnerServices { job_version, services });
        self.awaited_owners.remove(owner);
        self.revision += 1;
    }

    /// Removes the services of an owner, and returns whether that changed anything.
    pub fn deregister(&mut self, owner: &ServiceOwner) -> bool {
        let changed = self.awaited_owners.remove(owner) | self.owners.contains_key(owner);
        self.take_checks(owner);
        self.revision += u64::from(changed);
        changed
    }

    /// Stops waiting for an owner that has nothing to restore.
    pub fn skip_restore(&mut self, owner: &ServiceOwner) {
        self.revision += u64::from(self.awaited_owners.remove(owner));
    }

    fn take_checks(&mut self, owner: &ServiceOwner) -> BTreeMap<String, CheckEntry> {
        let services = self.owners.remove(owner).into_iter().flat_map(|registered| registered.services);
        services.flat_map(|service| service.checks).filter_map(|spec| self.checks.remove_entry(&spec.id)).collect()
    }

    /// The state of a check; `None` while it is pending.
    pub fn state(&self, id: &str) -> Option<CheckState> {
        self.checks.get(id)?.saved.state
    }

    /// Whether a failure of the check may restart its task.
    pub fn may_restart(&self, id: &str) -> bool {
        self.checks.contains_key(id) && !self.never_passed.contains(id)
    }

    /// Records a result, with the new state if it reaches a threshold. Returns whether the revision increased.
    pub fn record(&mut self, id: &str, state: Option<CheckState>, result: CheckResult, now: Time) -> bool {
        let Some(check) = self.checks.get_mut(id) else { return false };
        // A check that fails from the start keeps its state, but operators need its output.
        let lacks_output = check.saved.output.is_empty() && !result.output.is_empty();
        let mut changed = state.is_some() && (state != check.saved.state || lacks_output);
        if changed {
            let output = &result.output[..result.output.floor_char_boundary(MAX_REPORTED_CHECK_OUTPUT)];
            check.saved = SavedCheck { state, output: output.into() };
        }
        changed |= result.state == CheckState::Passing && self.never_passed.remove(id);
        check.latest = Some((result, now));
        self.revision += u64::from(changed);
        changed
    }

    /// The registered services, in the order of [`Self::instances`].
    pub fn specs(&self) -> impl Iterator<Item = &ServiceSpec> {
        self.owners.values().flat_map(|registered| &registered.services)
    }

    /// The instances as servers store them; `None` while services are being restored.
    pub fn instances(&self) -> Option<Vec<ServiceInstance>> {
        let check = |spec: &CheckSpec| {
            let SavedCheck { state, output } =
                self.checks.get(&spec.id).map(|entry| entry.saved.clone()).unwrap_or_default();
            let (name, kind) = (spec.name.as_str().into(), spec.probe.kind().into());
            InstanceCheck { name, kind, state: state.unwrap_or(CheckState::Critical), output }
        };
        let instance = |service: &ServiceSpec| ServiceInstance {
            checks: service.checks.iter().map(check).collect(),
            ..service.instance.clone()
        };
        self.awaited_owners.is_empty().then(|| self.specs().map(instance).collect())
    }

    /// The services of an owner whose checks keep the allocation from being healthy; `None` until that version of the
    /// job is registered.
    pub fn unhealthy_services(&self, owner: &ServiceOwner, job_version: u64) -> Option<Vec<String>> {
        let registered = self.owners.get(owner).filter(|registered| registered.job_version == job_version)?;
        let is_healthy = |spec: &CheckSpec| match (self.state(&spec.id), spec.on_update) {
            (Some(CheckState::Passing), _) | (Some(CheckState::Warning), OnUpdate::IgnoreWarnings) => true,
            (state, OnUpdate::Ignore) => state.is_some() || spec.provider == Provider::Consul,
            _ => false,
        };
        let unhealthy = registered.services.iter().filter(|service| !service.checks.iter().all(is_healthy));
        Some(unhealthy.map(|service| service.instance.name.to_string()).collect())
    }

    /// The latest result of each check by its ID.
    pub fn statuses(&self, alloc_name: &str) -> BTreeMap<String, AllocCheckStatus> {
        let mut statuses = BTreeMap::new();
        for (owner, registered) in &self.owners {
            for service in &registered.services {
                for spec in &service.checks {
                    let Some(check) = self.checks.get(&spec.id) else { continue };
                    let status = AllocCheckStatus {
                        group: alloc_name.to_owned(),
                        service: service.instance.name.to_string(),
                        task: owner.as_ref().map(SharedStr::to_string).unwrap_or_default(),
                        ..check.status(spec)
                    };
                    statuses.insert(spec.id.clone(), status);
                }
            }
        }
        statuses
    }
}

impl CheckEntry {
    fn status(&self, spec: &CheckSpec) -> AllocCheckStatus {
        let status = match self.saved.state {
            None => "pending",
            Some(CheckState::Passing) => "success",
            Some(CheckState::Warning) => "warning",
            Some(CheckState::Critical) => "failure",
        };
        let output = match &self.latest {
            Some((result, _)) => result.output.clone(),
            None if self.saved.output.is_empty() => "nomad: waiting to run".to_owned(),
            None => self.saved.output.to_string(),
        };
        AllocCheckStatus {
            id: spec.id.clone(),
            check: spec.name.clone(),
            mode: if spec.on_update == OnUpdate::Ignore { "readiness" } else { "healthiness" }.to_owned(),
            status: status.to_owned(),
            output,
            status_code: self.latest.as_ref().map_or(0, |(result, _)| result.status_code.into()),
            timestamp: self.latest.as_ref().map_or(0, |(_, time)| time.0 / 1_000_000_000),
            ..AllocCheckStatus::default()
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::checks::spec::{Endpoint, Probe, Thresholds};

    fn service(on_update: OnUpdate) -> Vec<ServiceSpec> {
        let check = CheckSpec {
            id: "c".into(),
            name: "alive".into(),
            provider: Provider::Nomad,
            probe: Probe::Tcp(Endpoint { host: "127.0.0.1".into(), port: 1 }),
            interval: Duration::from_secs(1),
            timeout: Duration::from_secs(1),
            initial_state: None,
            thresholds: Thresholds::default(),
            on_update,
            restart: None,
        };
        let instance = ServiceInstance { name: "web".into(), ..ServiceInstance::default() };
        vec![ServiceSpec { enable_tag_override: false, instance, checks: vec![check] }]
    }

    fn record(registry: &mut ServiceRegistry, state: CheckState, output: &str) -> bool {
        registry.record("c", Some(state), CheckResult::new(state, output), Time(0))
    }

    #[test]
    fn only_a_change_of_state_is_reported() {
        let mut registry = ServiceRegistry::default();
        registry.register(&None, 0, service(OnUpdate::RequireHealthy), RegistrationOrigin::Started);
        assert!(record(&mut registry, CheckState::Critical, &"é".repeat(1000)));
        assert!(registry.instances().unwrap()[0].checks[0].output.len() <= MAX_REPORTED_CHECK_OUTPUT);
        assert!(!record(&mut registry, CheckState::Critical, "another output"));
        assert!(record(&mut registry, CheckState::Passing, "ok"));
        assert!(!record(&mut registry, CheckState::Passing, "still ok"));
        assert_eq!(registry.statuses("job.group[0]")["c"].output, "still ok");
    }

    #[test]
    fn on_update_determines_which_states_are_healthy() {
        let states = [None, Some(CheckState::Critical), Some(CheckState::Warning), Some(CheckState::Passing)];
        for (on_update, expected) in [
            (OnUpdate::RequireHealthy, [false, false, false, true]),
            (OnUpdate::IgnoreWarnings, [false, false, true, true]),
            (OnUpdate::Ignore, [false, true, true, true]),
        ] {
            let mut registry = ServiceRegistry::default();
            registry.register(&None, 3, service(on_update), RegistrationOrigin::Started);
            let healthy = states.map(|state| {
                state.map(|state| record(&mut registry, state, ""));
                registry.unhealthy_services(&None, 3).unwrap().is_empty()
            });
            assert_eq!(healthy, expected, "{on_update:?}");
            assert_eq!(registry.unhealthy_services(&None, 4), None, "the new version is not registered yet");
        }
    }

    #[test]
    fn adopted_check_without_saved_state_triggers_no_restart_until_it_passes() {
        let adopt = |saved| {
            let mut registry = ServiceRegistry::default();
            registry.restore(saved, vec![None]);
            assert_eq!(registry.instances(), None);
            registry.register(&None, 0, service(OnUpdate::RequireHealthy), RegistrationOrigin::AlreadyRunning);
            registry
        };
        let mut upgraded = adopt(SavedChecks::default());
        record(&mut upgraded, CheckState::Critical, "refused");
        assert!(!upgraded.may_restart("c"));
        let mut restarted = adopt(upgraded.to_saved().unwrap());
        assert!(!restarted.may_restart("c"));
        record(&mut restarted, CheckState::Passing, "ok");
        let restarted_again = adopt(restarted.to_saved().unwrap());
        assert!(restarted_again.may_restart("c"));
        assert_eq!(restarted_again.state("c"), Some(CheckState::Passing));
    }
}
