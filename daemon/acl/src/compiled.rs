//! The merged rules of all policies of a token, and the permission checks on them.
//!
//! A rule's label is the name or glob of its block, as in `namespace "prod-*"`. Rules with the same label are merged,
//! and `deny` among them wins. Then one label applies: the exact name, or else the matching glob with the most literal
//! characters. Rules with different labels are never merged.

use std::collections::{BTreeMap, BTreeSet};

use nomadd_model::{Grant, Workload, glob};

use crate::capability::{
    AccessLevel, CapabilityKind, NamespaceCapability, OperatorCapability, PoolCapability, VariableCapability,
    VolumeCapability,
};
use crate::policy::{Policy, Rule};

/// The merged rules of one label.
#[derive(Clone, Debug)]
struct MergedRule<C> {
    capabilities: BTreeSet<C>,
    deny: bool,
}

impl<C> Default for MergedRule<C> {
    fn default() -> Self {
        Self { capabilities: BTreeSet::new(), deny: false }
    }
}

impl<C: CapabilityKind> MergedRule<C> {
    fn add(&mut self, rule: &Rule<C>) {
        self.deny |= rule.deny;
        for capability in &rule.capabilities {
            self.capabilities.insert(*capability);
            self.capabilities.extend(capability.implied());
        }
    }
    fn has(&self, capability: C) -> bool {
        !self.deny && self.capabilities.contains(&capability)
    }
    fn has_any(&self) -> bool {
        !self.deny && !self.capabilities.is_empty()
    }
}

type ByLabel<C> = BTreeMap<String, MergedRule<C>>;

fn merge<C: CapabilityKind>(merged: &mut ByLabel<C>, rule: &Rule<C>) {
    merged.entry(rule.label.clone()).or_default().add(rule);
}

fn literal_count(pattern: &str) -> usize {
    pattern.bytes().filter(|byte| *byte != b'*').count()
}

fn best_match<'a, C>(rules: &'a ByLabel<C>, name: &str) -> Option<&'a MergedRule<C>> {
    rules.get(name).or_else(|| {
        let matching = rules.iter().filter(|(pattern, _)| glob(pattern, name));
        matching.max_by_key(|(pattern, _)| literal_count(pattern)).map(|(_, rule)| rule)
    })
}

/// The permissions of a caller. The default allows nothing.
#[derive(Clone, Debug, Default)]
pub struct Acl {
    management: bool,
    workload: Option<Workload>,
    namespaces: ByLabel<NamespaceCapability>,
    /// Keyed by namespace glob, then by path glob.
    variables: BTreeMap<String, ByLabel<VariableCapability>>,
    node_pools: ByLabel<PoolCapability>,
    host_volumes: ByLabel<VolumeCapability>,
    kv: ByLabel<AccessLevel>,
    agent: MergedRule<AccessLevel>,
    node: MergedRule<AccessLevel>,
    plugin: MergedRule<AccessLevel>,
    operator: MergedRule<AccessLevel>,
    operator_capabilities: MergedRule<OperatorCapability>,
}

impl Acl {
    /// Allows everything: a management token, or any caller while ACLs are off.
    pub fn management() -> Self {
        Self { management: true, ..Self::default() }
    }

    /// Merges the policies of a grant, which is what a token or workload identity resolves to. A grant with a
    /// `refusal`, the reason why the token is rejected, allows nothing. The caller must check the grant's expiry.
    pub fn compile(grant: &Grant) -> Self {
        if grant.refusal.is_some() {
            return Self::default();
        }
        if grant.management {
            return Self::management();
        }
        let mut acl = Self { workload: grant.workload.clone(), ..Self::default() };
        for stored in &grant.policies {
            // Leaving out a policy that this release cannot read could drop a `deny`.
            let Ok(policy) = Policy::parse(&stored.rules) else { return Self::default() };
            acl.add(&policy);
        }
        acl
    }

    fn add(&mut self, policy: &Policy) {
        for namespace in &policy.namespaces {
            merge(&mut self.namespaces, &namespace.rule);
            for path in &namespace.variables {
                merge(self.variables.entry(namespace.rule.label.clone()).or_default(), path);
            }
        }
        policy.node_pools.iter().for_each(|rule| merge(&mut self.node_pools, rule));
        policy.host_volumes.iter().for_each(|rule| merge(&mut self.host_volumes, rule));
        policy.kv.iter().for_each(|rule| merge(&mut self.kv, rule));
        policy.agent.iter().for_each(|rule| self.agent.add(rule));
        policy.node.iter().for_each(|rule| self.node.add(rule));
        policy.plugin.iter().for_each(|rule| self.plugin.add(rule));
        for rule in &policy.operator {
            self.operator_capabilities.add(rule);
            self.operator.deny |= rule.deny;
            self.operator.capabilities.extend(AccessLevel::from_policy(&rule.policy));
        }
    }

    /// Whether everything is allowed.
    pub fn is_management(&self) -> bool {
        self.management
    }

    /// The workload, if the caller is a workload identity.
    pub fn workload(&self) -> Option<&Workload> {
        self.workload.as_ref()
    }

    /// Whether the caller has a capability in a namespace.
    pub fn allows_namespace(&self, namespace: &str, capability: NamespaceCapability) -> bool {
        self.management || best_match(&self.namespaces, namespace).is_some_and(|rule| rule.has(capability))
    }

    /// Whether any rule grants the capability, so that a list over all namespaces may be non-empty.
    pub fn allows_in_any_namespace(&self, capability: NamespaceCapability) -> bool {
        self.management || self.namespaces.values().any(|rule| rule.has(capability))
    }

    /// Whether the caller may see a namespace: it has a capability there, or a rule for its variables.
    pub fn is_namespace_visible(&self, namespace: &str) -> bool {
        match best_match(&self.namespaces, namespace) {
            Some(rule) if rule.deny => false,
            rule => rule.is_some_and(MergedRule::has_any) || self.allows_any_variable(namespace),
        }
    }

    /// Whether the caller may read the services of a namespace. Every workload may, in every namespace.
    pub fn allows_services(&self, namespace: &str) -> bool {
        self.workload.is_some() || self.allows_namespace(namespace, NamespaceCapability::ReadJob)
    }

    /// Whether the caller has a capability on a variable. An exact rule comes first, then a workload's own paths, then
    /// globs.
    pub fn allows_variable(&self, namespace: &str, path: &str, capability: VariableCapability) -> bool {
        if self.management {
            return true;
        }
        if let Some(rule) = self.variables.get(namespace).and_then(|paths| paths.get(path)) {
            return rule.has(capability);
        }
        if capability <= VariableCapability::Read && self.is_workload_variable(namespace, path) {
            return true;
        }
        let in_namespace = self.variables.iter().filter(|(pattern, _)| glob(pattern, namespace));
        let rules = in_namespace.flat_map(|(namespace_pattern, paths)| {
            let matching = paths.iter().filter(|(pattern, _)| glob(pattern, path));
            matching.map(|(pattern, rule)| (literal_count(namespace_pattern) + literal_count(pattern), rule))
        });
        rules.max_by_key(|(literals, _)| *literals).is_some_and(|(_, rule)| rule.has(capability))
    }

    /// Whether the caller may list any variable of the namespace; `*` means any namespace.
    pub fn allows_any_variable(&self, namespace: &str) -> bool {
        self.management
            || self.workload.as_ref().is_some_and(|workload| namespace == "*" || workload.namespace == namespace)
            || self.variable_rules(namespace).any(MergedRule::has_any)
    }

    /// Whether some rule lets the caller write a variable of the namespace; `*` stands for any namespace.
    pub fn allows_writing_any_variable(&self, namespace: &str) -> bool {
        self.management || self.variable_rules(namespace).any(|rule| rule.has(VariableCapability::Write))
    }

    fn variable_rules(&self, namespace: &str) -> impl Iterator<Item = &MergedRule<VariableCapability>> {
        let rules = self.variables.iter().filter(move |(pattern, _)| namespace == "*" || glob(pattern, namespace));
        rules.flat_map(|(_, paths)| paths.values())
    }

    /// Whether the path is `nomad/jobs`, alone or followed by the workload's job, group and task.
    fn is_workload_variable(&self, namespace: &str, path: &str) -> bool {
        let Some(workload) = self.workload.as_ref().filter(|workload| workload.namespace == namespace) else {
            return false;
        };
        let Some(mut rest) = path.strip_prefix("nomad/jobs") else { return false };
        for name in [&workload.job_id, &workload.group, &workload.task] {
            match rest.strip_prefix('/').and_then(|rest| rest.strip_prefix(&**name)) {
                Some(after) if !name.is_empty() => rest = after,
                _ => break,
            }
        }
        rest.is_empty()
    }

    /// Whether the caller has a level on a key of the KV store.
    pub fn allows_kv(&self, key: &str, level: AccessLevel) -> bool {
        self.management || best_match(&self.kv, key).is_some_and(|rule| rule.has(level))
    }

    /// Whether the caller may write every key with a prefix, existing or not: one glob grants them all, and no more
    /// specific rule excludes one.
    pub fn allows_kv_tree_write(&self, prefix: &str) -> bool {
        let covering = self.kv.iter().filter(|(pattern, _)| pattern.ends_with('*') && glob(pattern, prefix));
        let Some((pattern, covering_rule)) = covering.max_by_key(|(pattern, _)| literal_count(pattern)) else {
            return self.management;
        };
        let may_override = |other: &str| match other.split_once('*') {
            None => other.starts_with(prefix),
            Some((literal_prefix, _)) => {
                literal_count(other) >= literal_count(pattern)
                    && (literal_prefix.starts_with(prefix) || prefix.starts_with(literal_prefix))
            }
        };
        covering_rule.has(AccessLevel::Write)
            && self.kv.iter().all(|(other, rule)| rule.has(AccessLevel::Write) || !may_override(other))
    }

    /// Whether some `kv` rule grants anything.
    pub fn allows_any_kv(&self) -> bool {
        self.management || self.kv.values().any(MergedRule::has_any)
    }

    /// Whether the caller has a capability on a node pool.
    pub fn allows_node_pool(&self, pool: &str, capability: PoolCapability) -> bool {
        self.management || best_match(&self.node_pools, pool).is_some_and(|rule| rule.has(capability))
    }

    /// Whether some `node_pool` rule grants anything.
    pub fn allows_any_node_pool(&self) -> bool {
        self.management || self.node_pools.values().any(MergedRule::has_any)
    }

    /// Whether a job of the caller may mount a host volume.
    pub fn allows_host_volume(&self, name: &str, capability: VolumeCapability) -> bool {
        self.management || best_match(&self.host_volumes, name).is_some_and(|rule| rule.has(capability))
    }

    /// Whether the `node` rule grants a level.
    pub fn allows_node(&self, level: AccessLevel) -> bool {
        self.management || self.node.has(level)
    }

    /// Whether the `agent` rule grants a level.
    pub fn allows_agent(&self, level: AccessLevel) -> bool {
        self.management || self.agent.has(level)
    }

    /// Whether the `plugin` rule grants a level.
    pub fn allows_plugin(&self, level: AccessLevel) -> bool {
        self.management || self.plugin.has(level)
    }

    /// Whether the `policy` of the `operator` rule grants a level.
    pub fn allows_operator(&self, level: AccessLevel) -> bool {
        self.management || self.operator.has(level)
    }

    /// Whether the `operator` rule grants a capability.
    pub fn allows_operator_capability(&self, capability: OperatorCapability) -> bool {
        self.management || self.operator_capabilities.has(capability)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use nomadd_model::{AclPolicy, TokenRefusal};

    use super::NamespaceCapability::{ListJobs, PurgeJob, ReadJob, SubmitJob};
    use super::VariableCapability::{List, Read, Write};
    use super::*;

    fn grant(policies: &[&str]) -> Grant {
        let policy = |rules: &&str| Arc::new(AclPolicy { rules: (*rules).into(), ..AclPolicy::default() });
        Grant { policies: policies.iter().map(policy).collect(), ..Grant::default() }
    }

    fn namespace(label: &str, policy: &str) -> String {
        format!("namespace {label:?} {{ policy = {policy:?} }}\n")
    }

    #[test]
    fn only_the_best_matching_label_applies_and_deny_wins_within_it() {
        let first = namespace("*", "write") + &namespace("prod-*", "read") + &namespace("prod-db", "write");
        let acl = Acl::compile(&grant(&[&first, &namespace("prod-db", "deny")]));
        assert!(acl.allows_namespace("dev", SubmitJob) && acl.allows_namespace("dev", PurgeJob));
        assert!(acl.allows_namespace("prod-web", ReadJob) && !acl.allows_namespace("prod-web", SubmitJob));
        assert!(!acl.allows_namespace("prod-db", ListJobs) && !acl.is_namespace_visible("prod-db"));
        assert!(!acl.allows_variable("dev", "a", Read) && !acl.allows_node(AccessLevel::Read));
    }

    #[test]
    fn a_refused_grant_or_an_unreadable_policy_allows_nothing() {
        let allow_all = namespace("*", "write");
        let refused = Grant { refusal: Some(TokenRefusal::Expired), management: true, ..grant(&[&allow_all]) };
        for grant in [refused, grant(&[&allow_all, "future { policy = \"deny\" }"])] {
            assert!(!Acl::compile(&grant).allows_namespace("default", ReadJob));
        }
    }

    #[test]
    fn a_workload_reads_exactly_its_own_variables() {
        let workload = Workload {
            namespace: "default".into(),
            job_id: "web".into(),
            group: "g".into(),
            task: "t".into(),
            ..Workload::default()
        };
        let attached = "namespace \"default\" {\n variables {\n path \"shared/*\" { capabilities = [\"read\"] }\n path \"shared/root*\" { capabilities = [\"deny\"] }\n }\n}";
        let acl = Acl::compile(&Grant { workload: Some(workload), ..grant(&[attached]) });
        for path in ["nomad/jobs", "nomad/jobs/web", "nomad/jobs/web/g", "nomad/jobs/web/g/t", "shared/a/b"] {
            assert!(acl.allows_variable("default", path, Read) && acl.allows_variable("default", path, List), "{path}");
            assert!(
                !acl.allows_variable("default", path, Write) && !acl.allows_variable("other", path, Read),
                "{path}"
            );
        }
        for path in ["nomad/jobs/web2", "nomad/jobs/web/h", "nomad/jobs/web/g/t/x", "nomad/jobs/g", "shared/root"] {
            assert!(!acl.allows_variable("default", path, Read), "{path}");
        }
    }

    #[test]
    fn kv_tree_write_requires_write_on_every_key_below_the_prefix() {
        let acl = Acl::compile(&grant(&["kv \"app/*\" { policy = \"write\" }\nkv \"app/db/*\" { policy = \"read\" }"]));
        assert!(acl.allows_kv("app/db/host", AccessLevel::Read) && !acl.allows_kv("app/db/host", AccessLevel::Write));
        assert!(acl.allows_kv_tree_write("app/web/"));
        assert!(["", "app", "app/", "app/d", "app/db/x"].iter().all(|prefix| !acl.allows_kv_tree_write(prefix)));
    }
}
