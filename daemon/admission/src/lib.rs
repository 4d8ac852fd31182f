//! Admission: validates a submitted job and converts it to its canonical form, in which all defaults are filled in.
//!
//! This crate handles validation, server-side defaults, implied constraints, warnings, and the rejection of unsupported
//! features. It is pure: it takes a job and facts about the cluster, and returns a canonical job or a list of errors.
//! It is separate from the server so that `job validate` can run it offline, without depending on Raft and networking.

mod batch;
mod constraint;
mod dependency;
mod group;
mod identity;
mod implied;
mod job;
mod namespace;
mod network;
mod operand;
mod policy;
mod problems;
mod service;
mod task;
mod task_inputs;
mod template;
mod unsupported;
mod volume;
mod warning;

use std::collections::BTreeMap;

use nomadd_model::canonicalize::{CanonicalizeError, JobDefaults, canonicalize};
use nomadd_model::{
    Job, JobStatus, JobType, Namespace, Node, NodePool, ObjectId, ScalingPolicy, SchedulerConfiguration, Time, spec,
};
use serde_json::{Map, Value};

pub use identity::VaultCluster;
pub use nomadd_model::glob;
pub use problems::{format_errors, warning_text};

use problems::Problems;

/// The cluster facts that admission needs.
#[derive(Clone, Copy)]
pub struct AdmissionContext<'a> {
    /// The region of the server.
    pub region: &'a str,
    /// The namespace of the request, for a job that names none.
    pub namespace: &'a str,
    /// The limits on priority and count.
    pub limits: Limits,
    /// The cluster's scheduler configuration.
    pub scheduler: &'a SchedulerConfiguration,
    /// Looks up namespaces, node pools, Vault clusters and nodes.
    pub cluster_lookup: &'a dyn ClusterLookup,
    /// Validates driver configurations.
    pub drivers: &'a dyn DriverValidator,
    /// The currently registered job with this namespace and ID.
    pub existing_job: Option<&'a Job>,
    /// The submission time.
    pub now: Time,
}

/// The cluster's limits on jobs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The priority of a job that names none.
    pub default_priority: i64,
    /// The highest priority.
    pub max_priority: i64,
    /// The maximum total count of a job's groups; 0 means no limit.
    pub max_count: i64,
}

impl Default for Limits {
    /// Nomad's defaults: priority 50 of at most 100, and 50,000 allocations.
    fn default() -> Self {
        Self { default_priority: 50, max_priority: 100, max_count: 50_000 }
    }
}

/// Looks up the cluster objects that a job refers to.
pub trait ClusterLookup {
    /// The namespace of that name.
    fn namespace(&self, name: &str) -> Option<&Namespace>;
    /// The node pool of that name.
    fn node_pool(&self, name: &str) -> Option<&NodePool>;
    /// The Vault cluster of that name, if it is enabled. Without a server, every cluster is assumed to be.
    fn vault(&self, _cluster: &str) -> Option<VaultCluster> {
        Some(VaultCluster::default())
    }
    /// The cluster's nodes, for warnings that depend on their attributes. Without a server there are none.
    fn nodes(&self) -> Vec<&Node> {
        Vec::new()
    }
}

/// Checks the `config` block of tasks.
pub trait DriverValidator {
    /// Returns one message per error in a configuration. An unknown driver passes, because a node may have it, unless
    /// its name looks misspelt.
    fn check(&self, driver: &str, config: &Map<String, Value>) -> Vec<String>;
}

/// Accepts every driver configuration.
pub struct NoopDriverValidator;

impl DriverValidator for NoopDriverValidator {
    fn check(&self, _driver: &str, _config: &Map<String, Value>) -> Vec<String> {
        Vec::new()
    }
}

/// Validates the configurations of the built-in drivers.
pub struct BuiltinDriverValidator;

impl DriverValidator for BuiltinDriverValidator {
    fn check(&self, driver: &str, config: &Map<String, Value>) -> Vec<String> {
        nomadd_taskconfig::check(driver, &Value::Object(config.clone())).err().iter().map(ToString::to_string).collect()
    }
}

/// An accepted job.
#[derive(Clone, Debug, PartialEq)]
pub struct AdmittedJob {
    /// The canonical job, with implied constraints. The state store fills in its indexes, version and status.
    pub job: Job,
    /// The warnings, which `warning_text` formats.
    pub warnings: Vec<String>,
}

/// A rejected job. Displays as Nomad's multi-error list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AdmissionError {
    /// One message per error. Those of groups and tasks contain nested lists.
    pub errors: Vec<String>,
    /// The warnings found alongside the errors.
    pub warnings: Vec<String>,
}

impl std::fmt::Display for AdmissionError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&format_errors(&self.errors))
    }
}
impl std::error::Error for AdmissionError {}

/// Admits a submitted job, or returns all of its errors.
pub fn admit(submitted: spec::Job, context: &AdmissionContext<'_>) -> Result<AdmittedJob, AdmissionError> {
    if let Err(error) = submitted.check_names() {
        return Err(AdmissionError { errors: vec![error.to_string()], warnings: Vec::new() });
    }
    let (mut job, unknown_type) = canonicalize_job(submitted, context);
    if let Err(error) = constraint::check_regexp_size(&job) {
        return Err(AdmissionError { errors: vec![error], warnings: Vec::new() });
    }
    let mut problems = Problems::default();
    problems.extend(job::check(&job, unknown_type.as_deref(), context));
    problems.extend(unsupported::check(&job));
    let warnings = warning::warnings(&job, context);
    let errors = problems.into_messages();
    if !errors.is_empty() {
        return Err(AdmissionError { errors, warnings });
    }
    identity::add_vault_identities(&mut job, context);
    implied::add_constraints(&mut job);
    reset_server_fields(&mut job, context);
    Ok(AdmittedJob { job, warnings })
}

/// Canonicalizes a job. If its type is invalid, returns that type and treats the job as a batch job, so that the rest
/// can still be checked.
fn canonicalize_job(submitted: spec::Job, context: &AdmissionContext<'_>) -> (Job, Option<String>) {
    let namespace = submitted.namespace.as_deref().filter(|name| !name.is_empty()).unwrap_or(context.namespace);
    let node_pool = context
        .cluster_lookup
        .namespace(namespace)
        .and_then(|namespace| namespace.node_pool_configuration.as_ref())
        .map(|pools| pools.default.as_str())
        .filter(|pool| !pool.is_empty())
        .unwrap_or("default");
    let defaults = JobDefaults {
        region: context.region.into(),
        namespace: context.namespace.into(),
        node_pool: node_pool.into(),
        priority: context.limits.default_priority,
    };
    let has_unknown_type = submitted.kind.as_deref().is_some_and(|kind| kind.parse::<JobType>().is_err());
    let fallback = has_unknown_type.then(|| spec::Job { kind: Some("batch".into()), ..submitted.clone() });
    match canonicalize(submitted, &defaults) {
        Ok(job) => (job, None),
        Err(CanonicalizeError::JobType(kind)) => {
            (canonicalize(fallback.unwrap_or_default(), &defaults).unwrap_or_default(), Some(kind))
        }
    }
}

/// Resets the fields that only the server may set, and preserves the IDs of scaling policies.
fn reset_server_fields(job: &mut Job, context: &AdmissionContext<'_>) {
    job.submit_time = context.now.unix_nanos();
    job.status = JobStatus::Pending;
    job.status_description.clear();
    job.stable = false;
    // A child job's workload identity names its parent job, so the submitter must not choose the parent.
    job.parent_id = context.existing_job.map(|existing| existing.parent_id.clone()).unwrap_or_default();
    job.version = 0;
    job.version_tag = None;
    job.create_index = 0;
    job.modify_index = 0;
    job.job_modify_index = 0;
    let old_groups = context.existing_job.into_iter().flat_map(|existing| &existing.task_groups);
    let old_groups: BTreeMap<_, _> = old_groups.map(|group| (&group.name, group)).collect();
    for group in &mut job.task_groups {
        let old = old_groups.get(&group.name);
        if let Some(policy) = &mut group.scaling {
            preserve_policy_id(policy, old.and_then(|old| old.scaling.as_ref()));
        }
        for task in group.tasks.iter_mut().filter(|task| !task.scaling_policies.is_empty()) {
            let old = old.and_then(|old| old.task(&task.name));
            for policy in &mut task.scaling_policies {
                let old = old.and_then(|old| old.scaling_policies.iter().find(|old| old.kind == policy.kind));
                preserve_policy_id(policy, old);
            }
        }
    }
}

/// Gives a policy its existing ID. A submitted ID is ignored, because it may belong to the job that this one was copied
/// from.
fn preserve_policy_id(policy: &mut ScalingPolicy, old: Option<&ScalingPolicy>) {
    policy.id = old.map_or(ObjectId::NONE, |old| old.id);
    policy.create_index = old.map_or(0, |old| old.create_index);
    policy.modify_index = old.map_or(0, |old| old.modify_index);
}
