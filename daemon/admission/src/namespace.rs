//! Validates a job's region, namespace and node pool, and enforces the namespace's restrictions.

use nomadd_model::{CONTAINER_DRIVERS, Job, Namespace, NamespaceNodePoolConfiguration, glob};

use crate::AdmissionContext;
use crate::problems::Problems;

/// Checks the job's region, namespace and node pool, and the namespace's restrictions.
pub(crate) fn check(job: &Job, context: &AdmissionContext<'_>) -> Problems {
    let mut problems = Problems::default();
    if *job.region != *context.region {
        problems.push(format!("No path to region {:?}: this server is in region {:?}", job.region, context.region));
    }
    match context.cluster_lookup.namespace(&job.namespace) {
        None => problems.push(format!("job {:?} is in nonexistent namespace {:?}", job.id, job.namespace)),
        Some(namespace) => problems.extend(check_namespace_restrictions(job, namespace)),
    }
    if context.cluster_lookup.node_pool(&job.node_pool).is_none() {
        problems.push(format!("job {:?} is in nonexistent node pool {:?}", job.id, job.node_pool));
    }
    problems
}

/// Checks the job against its namespace's restrictions.
fn check_namespace_restrictions(job: &Job, namespace: &Namespace) -> Problems {
    let mut problems = Problems::default();
    if let Some(capabilities) = &namespace.capabilities {
        let drivers = job.task_groups.iter().flat_map(|group| &group.tasks).map(|task| task.driver.as_str());
        let (enabled, mut disabled) = (&capabilities.enabled_task_drivers, capabilities.disabled_task_drivers.clone());
        // Disabling `docker` also disables the other names of the container driver.
        if disabled.iter().any(|name| name == "docker") {
            disabled.extend(CONTAINER_DRIVERS.map(str::to_owned).into_iter().filter(|name| !enabled.contains(name)));
        }
        problems.extend(check_allow_lists("task driver", drivers, enabled, &disabled, job));
        let modes = job.task_groups.iter().flat_map(|group| {
            let network_modes = group.networks.iter().map(|network| network.mode.as_str());
            // A group without a network shares the host's.
            network_modes
                .chain(group.networks.is_empty().then_some("host"))
                .map(|mode| if mode.is_empty() { "host" } else { mode })
        });
        let (enabled, disabled) = (&capabilities.enabled_network_modes, &capabilities.disabled_network_modes);
        problems.extend(check_allow_lists("group network mode", modes, enabled, disabled, job));
    }
    if let Some(pools) = &namespace.node_pool_configuration
        && !is_pool_allowed(&job.node_pool, pools)
    {
        problems.push(format!("node pool {:?} is not allowed in namespace {:?}", job.node_pool, namespace.name));
    }
    problems
}

/// Reports, in Nomad's wording, the values that are used but not allowed.
fn check_allow_lists<'a>(
    kind: &str,
    used: impl Iterator<Item = &'a str>,
    enabled: &[String],
    disabled: &[String],
    job: &Job,
) -> Problems {
    let mut problems = Problems::default();
    let contains = |list: &[String], value: &str| list.iter().any(|name| name == value);
    let mut rejected: Vec<&str> =
        used.filter(|value| contains(disabled, value) || (!enabled.is_empty() && !contains(enabled, value))).collect();
    rejected.sort_unstable();
    rejected.dedup();
    match rejected.as_slice() {
        [] => {}
        [value] => problems.push(format!("used {kind} {value:?} is not allowed in namespace {:?}", job.namespace)),
        values => {
            let values: Vec<String> = values.iter().map(|value| format!("{value:?}")).collect();
            problems.push(format!(
                "used {kind}s [{}] are not allowed in namespace {:?}",
                values.join(" "),
                job.namespace
            ));
        }
    }
    problems
}

/// Whether a namespace allows a node pool. Its default pool is always allowed; an empty allow list permits only that
/// one.
fn is_pool_allowed(pool: &str, configuration: &NamespaceNodePoolConfiguration) -> bool {
    let NamespaceNodePoolConfiguration { allowed, default, denied } = configuration;
    let default = if default.is_empty() { "default" } else { default };
    if pool == default {
        return true;
    }
    match allowed {
        Some(allowed) => allowed.iter().any(|pattern| glob(pattern, pool)),
        None => !denied.iter().any(|pattern| glob(pattern, pool)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_pool_of_a_namespace_is_always_allowed() {
        let rules = |default: &str, allowed: Option<&[&str]>, denied: &[&str]| NamespaceNodePoolConfiguration {
            default: default.into(),
            allowed: allowed.map(|list| list.iter().map(ToString::to_string).collect()),
            denied: denied.iter().map(ToString::to_string).collect(),
        };
        for (rules, pool, expected) in [
            (rules("", None, &[]), "gpu", true),
            (rules("gpu", Some(&[]), &[]), "gpu", true),
            (rules("gpu", Some(&[]), &[]), "default", false),
            (rules("", Some(&["g*"]), &[]), "gpu", true),
            (rules("", Some(&["g*"]), &[]), "arm", false),
            (rules("", Some(&["g*"]), &[]), "default", true),
            (rules("", None, &["a*"]), "arm", false),
            (rules("", None, &["a*"]), "gpu", true),
        ] {
            assert_eq!(is_pool_allowed(pool, &rules), expected, "{rules:?} {pool}");
        }
    }
}
