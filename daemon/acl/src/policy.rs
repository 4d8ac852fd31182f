//! Parses the rules of one policy, in HCL or JSON. Unknown keys and values are rejected with their line and column.

use std::collections::BTreeMap;

use nomadd_hcl::data::{self, Entry, Node, Position};

use crate::capability::{
    Capability, Kind, Level, OperatorCapability, PoolCapability, SentinelCapability, VariableCapability,
    VolumeCapability,
};

/// The maximum size of a policy's rules, in bytes.
pub const MAX_POLICY_BYTES: usize = data::MAX_FILE_BYTES;
const BLOCKS: &str = "namespace, node_pool, host_volume, kv, agent, node, operator, plugin, quota, sentinel";

type Block = BTreeMap<String, Entry>;
/// A block with its label and its position.
type Labelled<'a> = (Option<&'a str>, &'a Position, &'a Block);

/// An error in a policy's rules.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Failed to parse ACL Policy: {}{message}", position(*.line, *.column))]
pub struct PolicyError {
    /// The line, starting at 1; 0 if unknown.
    pub line: usize,
    /// The column, starting at 1.
    pub column: usize,
    /// What is wrong, and what is expected.
    pub message: String,
}

fn position(line: usize, column: usize) -> String {
    if line == 0 { String::new() } else { format!("line {line}, column {column}: ") }
}

fn error(position: &Position, message: String) -> PolicyError {
    PolicyError { line: position.line, column: position.column, message }
}

/// One block of a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Rule<C> {
    /// The glob that selects names; empty for a block without a label.
    pub label: String,
    /// The value of `policy`, if there is one.
    pub policy: String,
    /// The listed capabilities, followed by those that `policy` expands to.
    pub capabilities: Vec<C>,
    pub deny: bool,
}

/// A `namespace` block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NamespaceRule {
    pub rule: Rule<Capability>,
    pub variables: Vec<Rule<VariableCapability>>,
}

/// The parsed rules of a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    pub(crate) namespaces: Vec<NamespaceRule>,
    pub(crate) node_pools: Vec<Rule<PoolCapability>>,
    pub(crate) host_volumes: Vec<Rule<VolumeCapability>>,
    pub(crate) kv: Vec<Rule<Level>>,
    pub(crate) agent: Vec<Rule<Level>>,
    pub(crate) node: Vec<Rule<Level>>,
    pub(crate) plugin: Vec<Rule<Level>>,
    pub(crate) quota: Vec<Rule<Level>>,
    pub(crate) operator: Vec<Rule<OperatorCapability>>,
    pub(crate) sentinel: Vec<Rule<SentinelCapability>>,
}

impl Policy {
    /// Parses rules. As in Nomad, the empty string is an empty policy, and any other text without a rule is rejected.
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let root = data::parse("policy", text).map_err(|problem| error(&problem.position, problem.message))?;
        let mut policy = Self::default();
        for (name, entry) in &root {
            match name.as_str() {
                "namespace" => policy.namespaces = namespaces(entry)?,
                "node_pool" => policy.node_pools = named_rules(name, entry)?,
                "host_volume" => policy.host_volumes = named_rules(name, entry)?,
                "kv" => policy.kv = path_rules(name, entry)?,
                "agent" => policy.agent = read_or_write(name, entry)?,
                "node" => policy.node = read_or_write(name, entry)?,
                "quota" => policy.quota = read_or_write(name, entry)?,
                "plugin" => policy.plugin = plain_rules(name, entry)?,
                "operator" => policy.operator = plain_rules(name, entry)?,
                "sentinel" => policy.sentinel = plain_rules(name, entry)?,
                _ => return Err(error(&entry.position, format!("unknown block {name:?}; the blocks are {BLOCKS}"))),
            }
        }
        if policy == Self::default() {
            return Err(error(&Position::default(), format!("the policy has no rules; its blocks can be {BLOCKS}")));
        }
        Ok(policy)
    }
}

/// The blocks of an entry: one, or each of a repeated block.
fn blocks<'a>(name: &str, entry: &'a Entry) -> Result<Vec<(&'a Position, &'a Block)>, PolicyError> {
    match &entry.node {
        Node::Block(block) => Ok(vec![(&entry.position, block)]),
        Node::List(entries) => {
            Ok(entries.iter().map(|entry| blocks(name, entry)).collect::<Result<Vec<_>, _>>()?.concat())
        }
        other => Err(error(&entry.position, format!("{name} must be a block, not {}", other.word()))),
    }
}

/// The blocks of an entry with their labels. A block that has `policy` or `capabilities` itself has no label.
fn labelled<'a>(name: &str, entry: &'a Entry) -> Result<Vec<Labelled<'a>>, PolicyError> {
    let mut found = Vec::new();
    for (position, outer) in blocks(name, entry)? {
        let has_paths = |entry: &Entry| matches!(&entry.node, Node::Block(block) if block.contains_key("path"));
        if outer.values().any(|entry| blocks(name, entry).is_err()) || outer.get("variables").is_some_and(has_paths) {
            found.push((None, position, outer));
            continue;
        }
        for (label, inner) in outer {
            found.extend(
                blocks(name, inner)?.into_iter().map(|(position, block)| (Some(label.as_str()), position, block)),
            );
        }
    }
    Ok(found)
}

fn namespaces(entry: &Entry) -> Result<Vec<NamespaceRule>, PolicyError> {
    let mut rules = Vec::new();
    for (label, position, block) in labelled("namespace", entry)? {
        let label = valid_name("namespace", label.unwrap_or("default"), position)?;
        let mut variables = Vec::new();
        if let Some(entry) = block.get("variables") {
            for (key, paths) in blocks("variables", entry)?.into_iter().flat_map(|(_, block)| block) {
                if key != "path" {
                    return Err(error(
                        &paths.position,
                        format!("unknown key {key:?} in variables; it has path blocks"),
                    ));
                }
                variables.extend(path_rules(key, paths)?);
            }
            if variables.is_empty() {
                return Err(error(&entry.position, "the variables block needs at least one path block".into()));
            }
        }
        rules.push(NamespaceRule { rule: rule("namespace", label, block)?, variables });
    }
    Ok(rules)
}

fn valid_name<'a>(name: &str, label: &'a str, position: &Position) -> Result<&'a str, PolicyError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'*');
    if (1..=128).contains(&label.len()) && label.bytes().all(is_allowed) {
        return Ok(label);
    }
    Err(error(
        position,
        format!("invalid {name} name {label:?}: use 1 to 128 letters, digits, dashes, underscores, dots and *"),
    ))
}

fn missing_label(name: &str, position: &Position) -> PolicyError {
    error(position, format!("{name} needs a label, as in {name} \"*\" {{ … }}"))
}

fn named_rules<C: Kind>(name: &str, entry: &Entry) -> Result<Vec<Rule<C>>, PolicyError> {
    let parse = |(label, position, block): (Option<&str>, &Position, &Block)| {
        rule(name, valid_name(name, label.ok_or_else(|| missing_label(name, position))?, position)?, block)
    };
    labelled(name, entry)?.into_iter().map(parse).collect()
}

fn path_rules<C: Kind>(name: &str, entry: &Entry) -> Result<Vec<Rule<C>>, PolicyError> {
    let parse = |(label, position, block): (Option<&str>, &Position, &Block)| match label {
        None | Some("") => Err(missing_label(name, position)),
        Some(path) if path.starts_with('/') => {
            Err(error(position, format!("{name} {path:?} must not start with a slash")))
        }
        Some(path) => rule(name, path, block),
    };
    labelled(name, entry)?.into_iter().map(parse).collect()
}

fn plain_rules<C: Kind>(name: &str, entry: &Entry) -> Result<Vec<Rule<C>>, PolicyError> {
    blocks(name, entry)?.into_iter().map(|(_, block)| rule(name, "", block)).collect()
}

fn read_or_write(name: &str, entry: &Entry) -> Result<Vec<Rule<Level>>, PolicyError> {
    let rules: Vec<Rule<Level>> = plain_rules(name, entry)?;
    if rules.iter().any(|rule| matches!(rule.policy.as_str(), "" | "list")) {
        return Err(error(&entry.position, format!("the policy of {name} must be one of deny, read, write")));
    }
    Ok(rules)
}

fn rule<C: Kind>(name: &str, label: &str, block: &Block) -> Result<Rule<C>, PolicyError> {
    let mut rule = Rule { label: label.to_owned(), policy: String::new(), capabilities: Vec::new(), deny: false };
    for (key, entry) in block {
        match (key.as_str(), &entry.node) {
            ("variables", _) if name == "namespace" => {}
            ("policy", Node::Text(policy)) if !C::POLICIES.is_empty() => {
                if policy == "deny" {
                    rule.deny = true;
                } else if C::POLICIES.contains(&policy.as_str()) {
                    rule.capabilities.extend(C::of_policy(policy));
                } else {
                    let known = C::POLICIES.join(", ");
                    return Err(error(
                        &entry.position,
                        format!("invalid {name} policy {policy:?}; use one of deny, {known}"),
                    ));
                }
                rule.policy.clone_from(policy);
            }
            ("capabilities", Node::List(entries)) if !C::NAMED.is_empty() => {
                for entry in entries {
                    match capability(name, entry)? {
                        Some(capability) => rule.capabilities.push(capability),
                        None => rule.deny = true,
                    }
                }
            }
            _ => {
                let keys = match (C::POLICIES.is_empty(), C::NAMED.is_empty()) {
                    (true, _) => "capabilities = […]",
                    (_, true) => "policy = \"…\"",
                    _ => "policy = \"…\" and capabilities = […]",
                };
                let found = entry.node.word();
                return Err(error(
                    &entry.position,
                    format!("unexpected {key:?} ({found}) in {name}, which takes {keys}"),
                ));
            }
        }
    }
    Ok(rule)
}

/// One element of `capabilities`; `None` is `deny`.
fn capability<C: Kind>(name: &str, entry: &Entry) -> Result<Option<C>, PolicyError> {
    match &entry.node {
        Node::Text(text) if text == "deny" => return Ok(None),
        Node::Text(text) => {
            if let Ok(capability) = text.parse() {
                return Ok(Some(capability));
            }
        }
        _ => {}
    }
    let known: Vec<String> = C::NAMED.iter().map(ToString::to_string).collect();
    let shown = entry.node.shown();
    Err(error(&entry.position, format!("invalid {name} capability {shown}; use one of deny, {}", known.join(", "))))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hcl_and_json_give_the_same_rules_however_the_file_was_saved() {
        let hcl = "namespace \"a\" {\n policy = \"read\"\n variables {\n path \"x/*\" {\n capabilities = [\"read\"]\n }\n }\n}\nnode {\n policy = \"write\"\n}\n";
        let json = r#"{"namespace": {"a": {"policy": "read", "variables": {"path": {"x/*": {"capabilities": ["read"]}}}}}, "node": {"policy": "write"}}"#;
        let expected = Policy::parse(hcl).unwrap();
        assert_eq!(expected.namespaces[0].variables[0].label, "x/*");
        for text in [json.to_owned(), hcl.replace('\n', "\r\n"), format!("\u{feff}{hcl}")] {
            assert_eq!(Policy::parse(&text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn empty_rules_are_a_policy_that_grants_nothing() {
        assert_eq!(Policy::parse("").unwrap(), Policy::default());
    }

    #[test]
    fn a_namespace_block_without_a_label_is_for_the_default_namespace() {
        let policy = Policy::parse("namespace { policy = \"read\" }").unwrap();
        assert_eq!(policy.namespaces[0].rule.label, "default");
    }

    #[test]
    fn errors_name_the_place_and_the_cause() {
        for (text, line, cause) in [
            ("node {\n policy = \"reed\"\n}", 2, "\"reed\""),
            ("\nnamespaces \"a\" {}", 2, "unknown block"),
            ("namespace \"a\" {\n\n capabilities = [\"fly\"]\n}", 3, "\"fly\""),
            ("namespace \"a\" {\n polcy = \"read\"\n}", 2, "\"polcy\""),
            ("kv \"/a\" { policy = \"read\" }", 1, "slash"),
            ("node_pool { policy = \"read\" }", 1, "label"),
            ("node {\n policy = \n}", 3, ""),
            ("# nothing", 0, "no rules"),
        ] {
            let error = Policy::parse(text).unwrap_err();
            assert!(error.line.abs_diff(line) <= usize::from(cause.is_empty()), "{text}: {error}");
            assert!(error.message.contains(cause), "{text}: {error}");
        }
    }
}
