//! Resolves the `service` blocks of a group or task into instances and checks: interpolation, addresses, canary tags
//! and metadata. It does no I/O.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use nomadd_model::{Node, Provider, Service, ServiceCheck, ServiceExtras, ServiceInstance, SharedStr};
use nomadd_rpc::AssignedAllocation;
use sha2::{Digest as _, Sha256};

use crate::allocation::assignment::{find_task, is_canary, job_and_group};
use crate::checks::spec::{CheckSpec, Endpoint, HttpProbe, OnUpdate, Probe, RestartRule, Thresholds, Tls};
use crate::environment::Environment;
use crate::services::address::{AddressError, AddressSources};

/// The shortest interval and timeout of a check. Servers accept none below a second.
const MIN_PERIOD: std::time::Duration = std::time::Duration::from_millis(10);

/// The owner of services: a task, or `None` for the group.
pub type ServiceOwner = Option<SharedStr>;

/// A service, resolved.
#[derive(Clone, Debug, PartialEq)]
pub struct ServiceSpec {
    /// The instance, without the state of its checks.
    pub instance: ServiceInstance,
    /// Its checks.
    pub checks: Vec<CheckSpec>,
    /// Whether others may change its tags in an external Consul.
    pub enable_tag_override: bool,
}

/// Why a service cannot be registered.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ServiceError {
    /// The service has no address.
    #[error("service {0:?}: {1}")]
    Address(String, AddressError),
    /// Interpolation put a control character into a value that templates and DNS pass on.
    #[error(
        "service {0:?}: its name or address contains a control character; check the values that are interpolated into it"
    )]
    ControlCharacter(String),
    /// A check cannot run.
    #[error("check {check:?} of service {service:?}: {problem}")]
    Check {
        /// The service's name.
        service: String,
        /// The check's name.
        check: String,
        /// What is wrong with it.
        problem: CheckError,
    },
}

/// Why a check cannot run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// It has no address.
    #[error(transparent)]
    Address(#[from] AddressError),
    /// It has no port.
    #[error("it needs a port, and neither the check nor its service has one")]
    NoPort,
    /// A script of a group has no task to run in.
    #[error("a script check of a group needs `task` to name one of the group's tasks")]
    NoTask,
    /// Its type is not known.
    #[error("the type {0:?} is not one of tcp, http, grpc and script")]
    UnknownType(String),
}

/// A group or task whose services are resolved.
pub struct Workload<'a> {
    /// The allocation and its job.
    pub assignment: &'a AssignedAllocation,
    /// The node.
    pub node: &'a Node,
    /// The task or the group.
    pub owner: &'a ServiceOwner,
    /// The environment for interpolation.
    pub environment: &'a Environment,
    /// Its addresses and ports.
    pub addresses: &'a AddressSources,
}

/// The `service` blocks of a task or of the group.
pub fn service_blocks<'a>(assignment: &'a AssignedAllocation, owner: &ServiceOwner) -> &'a [Service] {
    let services = match owner {
        Some(task) => find_task(assignment, task).map(|task| task.services.as_slice()),
        None => job_and_group(assignment).map(|(_, group)| group.services.as_slice()),
    };
    services.unwrap_or_default()
}

/// The group and those of its tasks that have services.
pub fn service_owners(assignment: &AssignedAllocation) -> Vec<ServiceOwner> {
    let tasks = job_and_group(assignment).into_iter().flat_map(|(_, group)| &group.tasks);
    let candidates = [None].into_iter().chain(tasks.map(|task| Some(task.name.clone())));
    candidates.filter(|owner| !service_blocks(assignment, owner).is_empty()).collect()
}

impl Workload<'_> {
    /// The services that can be registered, and the errors of the others.
    pub fn resolve(&self) -> (Vec<ServiceSpec>, Vec<ServiceError>) {
        let (mut services, mut errors) = (Vec::new(), Vec::new());
        let mut seen = BTreeMap::<SharedStr, usize>::new();
        for block in service_blocks(self.assignment, self.owner) {
            let resolved = self.resolve_instance(block).and_then(|mut instance| {
                // Services may share a name and a port and differ in their tags.
                let count = seen.entry(instance.id.clone()).and_modify(|count| *count += 1).or_insert(1);
                if *count > 1 {
                    instance.id = format!("{}-{count}", instance.id).into();
                }
                Ok(ServiceSpec {
                    checks: self.resolve_checks(block, &instance)?,
                    instance,
                    enable_tag_override: block.enable_tag_override,
                })
            });
            match resolved {
                Ok(service) => services.push(service),
                Err(error) => errors.push(error),
            }
        }
        (services, errors)
    }

    fn interpolate(&self, text: &str) -> String {
        self.environment.interpolate(text)
    }

    fn interpolate_map(&self, map: &BTreeMap<String, String>) -> BTreeMap<String, String> {
        map.iter().map(|(key, value)| (self.interpolate(key), self.interpolate(value))).collect()
    }

    fn resolve_instance(&self, service: &Service) -> Result<ServiceInstance, ServiceError> {
        let allocation = &self.assignment.allocation;
        let (name, label) = (self.interpolate(&service.name), self.interpolate(&service.port_label));
        let address = self.addresses.resolve(&service.address_mode, &self.interpolate(&service.address), &label);
        let (address, port) = address.map_err(|error| ServiceError::Address(name.clone(), error))?;
        if name.contains(char::is_control) || address.contains(char::is_control) {
            return Err(ServiceError::ControlCharacter(name));
        }
        let canary = is_canary(self.assignment);
        let tags = if canary && !service.canary_tags.is_empty() { &service.canary_tags } else { &service.tags };
        let meta = if canary && !service.canary_meta.is_empty() { &service.canary_meta } else { &service.meta };
        let extras = ServiceExtras {
            meta: self.interpolate_map(meta),
            tagged_addresses: self.interpolate_map(&service.tagged_addresses),
            weights: service.weights.clone().filter(|weights| (weights.passing, weights.warning) != (1, 1)),
        };
        let owner =
            self.owner.as_ref().map_or_else(|| format!("group-{}", allocation.task_group), SharedStr::to_string);
        Ok(ServiceInstance {
            id: format!("_nomad-task-{}-{owner}-{name}-{label}", allocation.id).into(),
            name: name.into(),
            provider: if service.provider == Provider::Nomad.as_str() { Provider::Nomad } else { Provider::Consul },
            namespace: allocation.namespace.clone(),
            job_id: allocation.job_id.clone(),
            alloc_id: allocation.id,
            node_id: self.node.id,
            datacenter: self.node.datacenter.clone(),
            address: address.into(),
            port,
            tags: tags.iter().map(|tag| self.interpolate(tag).into()).collect(),
            extras: (extras != ServiceExtras::default()).then(|| Box::new(extras)),
            checks: Vec::new(),
            create_index: 0,
            modify_index: 0,
        })
    }

    fn resolve_checks(&self, service: &Service, instance: &ServiceInstance) -> Result<Vec<CheckSpec>, ServiceError> {
        let mut seen = BTreeMap::<String, usize>::new();
        let resolve_check = |check: &ServiceCheck| {
            let name = match self.interpolate(&check.name) {
                name if name.is_empty() => format!("service: {:?} check", instance.name.as_str()),
                name => name,
            };
            let probe = self.resolve_probe(service, check).map_err(|problem| ServiceError::Check {
                service: instance.name.to_string(),
                check: name.clone(),
                problem,
            })?;
            let check_key = [instance.id.as_str(), &name, &check.kind, &check.port_label, &check.path, &check.command];
            let check_key = check_key.join("\n");
            let count = seen.entry(check_key.clone()).and_modify(|count| *count += 1).or_insert(1);
            let id = sha256_hex(&format!("{check_key}\n{count}"));
            Ok(self.check_spec(service, check, instance.provider, (id, name), probe))
        };
        service.checks.iter().map(resolve_check).collect()
    }

    fn check_spec(
        &self,
        service: &Service,
        check: &ServiceCheck,
        provider: Provider,
        (id, name): (String, String),
        probe: Probe,
    ) -> CheckSpec {
        let count = |value: i64| u32::try_from(value).unwrap_or(0);
        let has_thresholds = provider == Provider::Consul && !matches!(probe, Probe::Script { .. });
        let thresholds = Thresholds {
            passing: count(check.success_before_passing),
            warning: count(check.failures_before_warning),
            critical: count(check.failures_before_critical),
        };
        let restart = check.check_restart.as_ref().filter(|rule| rule.limit > 0);
        let initial_state =
            self.interpolate(&check.initial_status).parse().ok().filter(|_| provider == Provider::Consul);
        CheckSpec {
            id,
            name,
            provider,
            probe,
            interval: check.interval.to_std().max(MIN_PERIOD),
            timeout: check.timeout.to_std().max(MIN_PERIOD),
            initial_state,
            thresholds: if has_thresholds { thresholds } else { Thresholds::default() },
            on_update: match non_empty_or(&check.on_update, &service.on_update) {
                "ignore" => OnUpdate::Ignore,
                "ignore_warnings" => OnUpdate::IgnoreWarnings,
                _ => OnUpdate::RequireHealthy,
            },
            restart: restart.map(|rule| RestartRule {
                limit: count(rule.limit),
                grace: rule.grace.to_std(),
                ignore_warnings: rule.ignore_warnings,
            }),
        }
    }

    fn resolve_probe(&self, service: &Service, check: &ServiceCheck) -> Result<Probe, CheckError> {
        let tls = Tls { server_name: self.interpolate(&check.tls_server_name), skip_verify: check.tls_skip_verify };
        match self.interpolate(&check.kind).to_ascii_lowercase().as_str() {
            "tcp" => Ok(Probe::Tcp(self.resolve_endpoint(service, check)?)),
            "http" => {
                let headers = check.header.iter().flat_map(|(name, values)| {
                    values.iter().map(move |value| (self.interpolate(name), self.interpolate(value)))
                });
                Ok(Probe::Http(HttpProbe {
                    endpoint: self.resolve_endpoint(service, check)?,
                    https: self.interpolate(&check.protocol).eq_ignore_ascii_case("https"),
                    tls,
                    method: self.interpolate(non_empty_or(&check.method, "GET")),
                    path: self.interpolate(&check.path),
                    headers: headers.collect(),
                    body: check.body.clone(),
                }))
            }
            "grpc" => Ok(Probe::Grpc {
                endpoint: self.resolve_endpoint(service, check)?,
                tls: check.grpc_use_tls.then_some(tls),
                service: self.interpolate(&check.grpc_service),
            }),
            "script" => {
                let argv = [&check.command].into_iter().chain(&check.args);
                let task = self.script_task(non_empty_or(&check.task_name, &service.task_name));
                Ok(Probe::Script { task: task.ok_or(CheckError::NoTask)?, argv: argv.cloned().collect() })
            }
            other => Err(CheckError::UnknownType(other.to_owned())),
        }
    }

    /// A check does not inherit the address mode of its service, only the service's address and port label.
    fn resolve_endpoint(&self, service: &Service, check: &ServiceCheck) -> Result<Endpoint, CheckError> {
        let label = self.interpolate(non_empty_or(&check.port_label, &service.port_label));
        let (host, port) = self.addresses.resolve(&check.address_mode, &self.interpolate(&service.address), &label)?;
        if port == 0 {
            return Err(CheckError::NoPort);
        }
        Ok(Endpoint { host: non_empty_or(&host, "127.0.0.1").to_owned(), port })
    }

    fn script_task(&self, task_name: &str) -> Option<SharedStr> {
        match (self.owner, job_and_group(self.assignment)?.1.tasks.as_slice()) {
            (Some(task), _) => Some(task.clone()),
            (None, [only]) if task_name.is_empty() => Some(only.name.clone()),
            (None, _) => find_task(self.assignment, task_name).map(|task| task.name.clone()),
        }
    }
}

fn non_empty_or<'a>(text: &'a str, fallback: &'a str) -> &'a str {
    if text.is_empty() { fallback } else { text }
}

/// The SHA-256 of a text in hexadecimal digits.
pub fn sha256_hex(text: &str) -> String {
    Sha256::digest(text).iter().fold(String::new(), |mut hex, byte| {
        // Writing to a string cannot fail.
        let _infallible = write!(hex, "{byte:02x}");
        hex
    })
}
