//! Runs job admission with the cluster state and server configuration that it needs.

use nomadd_admission::{
    AdmissionContext, AdmissionError, AdmittedJob, ClusterLookup, DriverValidator, Limits, VaultCluster,
};
use nomadd_model::{Namespace, Node, NodePool, spec};
use nomadd_state::State;
use serde_json::{Map, Value};

use super::{attribute_warnings, periodic};
use crate::config::{DriverConfigCheck, IdentityConfig};
use crate::server::Server;

struct StateClusterLookup<'a>(&'a State, &'a IdentityConfig);

impl ClusterLookup for StateClusterLookup<'_> {
    fn namespace(&self, name: &str) -> Option<&Namespace> {
        self.0.namespace(name).map(AsRef::as_ref)
    }
    fn node_pool(&self, name: &str) -> Option<&NodePool> {
        self.0.node_pool(name).map(AsRef::as_ref)
    }
    fn nodes(&self) -> Vec<&Node> {
        self.0.nodes().map(|node| &**node).collect()
    }
    fn vault(&self, cluster: &str) -> Option<VaultCluster> {
        let configured = self.1.vaults.get(cluster)?;
        let identity = spec::WorkloadIdentity {
            audience: Some(configured.audience.clone()),
            ttl: configured.ttl,
            env: configured.env,
            file: configured.file,
            ..spec::WorkloadIdentity::default()
        };
        Some(VaultCluster { default_identity: Some(identity) })
    }
}

struct SchemaValidator<'a>(&'a DriverConfigCheck);

impl DriverValidator for SchemaValidator<'_> {
    fn check(&self, driver: &str, config: &Map<String, Value>) -> Vec<String> {
        (self.0)(driver, &Value::Object(config.clone())).err().into_iter().collect()
    }
}

/// Admits a submitted job against the current state.
pub(super) fn admit(
    server: &Server,
    state: &State,
    submitted: spec::Job,
    namespace: &str,
) -> Result<AdmittedJob, AdmissionError> {
    let config = server.config();
    let namespace = if namespace.is_empty() { "default" } else { namespace };
    let job_namespace = submitted.namespace.as_deref().filter(|name| !name.is_empty()).unwrap_or(namespace);
    let existing = submitted.id.as_deref().and_then(|id| state.job(job_namespace, id));
    let context = AdmissionContext {
        region: &config.region,
        namespace,
        limits: Limits {
            default_priority: config.job_default_priority,
            max_priority: config.job_max_priority,
            max_count: config.max_job_count(),
        },
        scheduler: state.scheduler_configuration(),
        cluster_lookup: &StateClusterLookup(state, &config.identity),
        drivers: &SchemaValidator(&config.driver_config_check),
        existing_job: existing.map(AsRef::as_ref),
        now: server.now(),
    };
    let mut admitted = nomadd_admission::admit(submitted, &context)?;
    let cycle = state.dependency_cycle(&admitted.job).map(|cycle| Err(cycle.to_string()));
    match cycle.unwrap_or_else(|| periodic::check_schedule(&admitted.job, context.existing_job, context.now)) {
        Ok(warnings) => admitted.warnings.extend(warnings),
        Err(error) => return Err(AdmissionError { errors: vec![error], warnings: admitted.warnings }),
    }
    admitted.warnings.extend(attribute_warnings::warnings(state, &admitted.job));
    Ok(admitted)
}
