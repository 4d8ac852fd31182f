//! A parsed policy in the form of the API's `RulesJSON`.

use std::fmt::Display;

use serde_json::{Value, json};

use crate::policy::{NamespaceRule, Policy, Rule};

impl Policy {
    /// The value of `RulesJSON`; `raw` is the text that was parsed.
    pub fn to_json(&self, raw: &str) -> Value {
        let mut value = json!({
            "Agent": self.agent.last().map(level),
            "ExtraKeysHCL": null,
            "HostVolumes": list(&self.host_volumes, named),
            "Namespaces": list(&self.namespaces, namespace),
            "Node": self.node.last().map(level),
            "NodePools": list(&self.node_pools, named),
            "Operator": self.operator.last().map(unnamed),
            "Plugin": self.plugin.last().map(level),
            "Quota": self.quota.last().map(level),
            "Raw": raw,
            "Sentinel": self.sentinel.last().map(unnamed),
        });
        if !self.kv.is_empty() {
            value["KV"] = list(&self.kv, |rule| json!({ "Name": rule.label, "Policy": rule.policy }));
        }
        value
    }
}

fn list<T>(rules: &[T], each: impl Fn(&T) -> Value) -> Value {
    if rules.is_empty() { Value::Null } else { rules.iter().map(each).collect() }
}

fn capabilities<C: Display>(rule: &Rule<C>) -> Vec<String> {
    rule.capabilities.iter().map(ToString::to_string).chain(rule.deny.then(|| "deny".to_owned())).collect()
}

fn level<C>(rule: &Rule<C>) -> Value {
    json!({ "Policy": rule.policy })
}

fn unnamed<C: Display>(rule: &Rule<C>) -> Value {
    json!({ "Capabilities": capabilities(rule), "Policy": rule.policy })
}

fn named<C: Display>(rule: &Rule<C>) -> Value {
    json!({ "Capabilities": capabilities(rule), "Name": rule.label, "Policy": rule.policy })
}

fn namespace(NamespaceRule { rule, variables }: &NamespaceRule) -> Value {
    let paths = list(variables, |path| json!({ "Capabilities": capabilities(path), "PathSpec": path.label }));
    let mut value = named(rule);
    value["Variables"] = if paths.is_null() { Value::Null } else { json!({ "Paths": paths }) };
    value
}
