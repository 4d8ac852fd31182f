//! A parsed policy in the form of the API's `RulesJSON`.

use std::fmt::Display;

use serde_json::{Value, json};

use crate::policy::{NamespaceRule, Policy, Rule};

impl Policy {
    /// The value of `RulesJSON`; `raw` is the text that was parsed.
    pub fn to_json(&self, raw: &str) -> Value {
        let mut value = json!({
            "Agent": self.agent.last().map(policy_only_rule_json),
            "ExtraKeysHCL": null,
            "HostVolumes": list_or_null(&self.host_volumes, named_rule_json),
            "Namespaces": list_or_null(&self.namespaces, namespace_rule_json),
            "Node": self.node.last().map(policy_only_rule_json),
            "NodePools": list_or_null(&self.node_pools, named_rule_json),
            "Operator": self.operator.last().map(unnamed_rule_json),
            "Plugin": self.plugin.last().map(policy_only_rule_json),
            "Quota": self.quota.last().map(policy_only_rule_json),
            "Raw": raw,
            "Sentinel": self.sentinel.last().map(unnamed_rule_json),
        });
        if !self.kv.is_empty() {
            value["KV"] = list_or_null(&self.kv, |rule| json!({ "Name": rule.label, "Policy": rule.policy }));
        }
        value
    }
}

fn list_or_null<T>(rules: &[T], to_json: impl Fn(&T) -> Value) -> Value {
    if rules.is_empty() { Value::Null } else { rules.iter().map(to_json).collect() }
}

fn capability_names<C: Display>(rule: &Rule<C>) -> Vec<String> {
    rule.capabilities.iter().map(ToString::to_string).chain(rule.deny.then(|| "deny".to_owned())).collect()
}

fn policy_only_rule_json<C>(rule: &Rule<C>) -> Value {
    json!({ "Policy": rule.policy })
}

fn unnamed_rule_json<C: Display>(rule: &Rule<C>) -> Value {
    json!({ "Capabilities": capability_names(rule), "Policy": rule.policy })
}

fn named_rule_json<C: Display>(rule: &Rule<C>) -> Value {
    json!({ "Capabilities": capability_names(rule), "Name": rule.label, "Policy": rule.policy })
}

fn namespace_rule_json(NamespaceRule { rule, variables }: &NamespaceRule) -> Value {
    let paths =
        list_or_null(variables, |path| json!({ "Capabilities": capability_names(path), "PathSpec": path.label }));
    let mut value = named_rule_json(rule);
    value["Variables"] = if paths.is_null() { Value::Null } else { json!({ "Paths": paths }) };
    value
}
