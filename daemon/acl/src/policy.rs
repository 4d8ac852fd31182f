//! Parses the rules of one policy, in HCL or JSON. Unknown keys and values are rejected with their line and column.
//!
//! `nomadd_hcl::data` parses both syntaxes into one syntax tree, whose values are `Node`s.

use std::collections::BTreeMap;

use nomadd_hcl::data::{self, Entry, Node, Position};

use crate::capability::{
    AccessLevel, CapabilityKind, NamespaceCapability, OperatorCapability, PoolCapability, SentinelCapability,
    VariableCapability, VolumeCapability,
};

/// The maximum size of a policy's rules, in bytes.
pub const MAX_POLICY_BYTES: usize = data::MAX_FILE_BYTES;
const BLOCK_NAMES: &str = "namespace, node_pool, host_volume, kv, agent, node, operator, plugin, quota, sentinel";

type Block = BTreeMap<String, Entry>;
/// A block with its label and its position.
type LabelledBlock<'a> = (Option<&'a str>, &'a Position, &'a Block);

/// An error in a policy's rules.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("Failed to parse ACL Policy: {}{message}", position_prefix(*.line, *.column))]
pub struct PolicyError {
    /// The line, starting at 1; 0 if unknown.
    pub line: usize,
    /// The column, starting at 1.
    pub column: usize,
    /// What is wrong, and what is expected.
    pub message: String,
}

fn position_prefix(line: usize, column: usize) -> String {
    if line == 0 { String::new() } else { format!("line {line}, column {column}: ") }
}

fn error_at(position: &Position, message: String) -> PolicyError {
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
    pub rule: Rule<NamespaceCapability>,
    pub variables: Vec<Rule<VariableCapability>>,
}

/// The parsed rules of a policy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    pub(crate) namespaces: Vec<NamespaceRule>,
    pub(crate) node_pools: Vec<Rule<PoolCapability>>,
    pub(crate) host_volumes: Vec<Rule<VolumeCapability>>,
    pub(crate) kv: Vec<Rule<AccessLevel>>,
    pub(crate) agent: Vec<Rule<AccessLevel>>,
    pub(crate) node: Vec<Rule<AccessLevel>>,
    pub(crate) plugin: Vec<Rule<AccessLevel>>,
    pub(crate) quota: Vec<Rule<AccessLevel>>,
    pub(crate) operator: Vec<Rule<OperatorCapability>>,
    pub(crate) sentinel: Vec<Rule<SentinelCapability>>,
}

impl Policy {
    /// Parses rules. As in Nomad, the empty string is an empty policy, and any other text without a rule is rejected.
    pub fn parse(text: &str) -> Result<Self, PolicyError> {
        if text.is_empty() {
            return Ok(Self::default());
        }
        let root = data::parse("policy", text).map_err(|problem| error_at(&problem.position, problem.message))?;
        let mut policy = Self::default();
        for (name, entry) in &root {
            match name.as_str() {
                "namespace" => policy.namespaces = parse_namespace_rules(entry)?,
                "node_pool" => policy.node_pools = parse_named_rules(name, entry)?,
                "host_volume" => policy.host_volumes = parse_named_rules(name, entry)?,
                "kv" => policy.kv = parse_path_rules(name, entry)?,
                "agent" => policy.agent = parse_read_write_rules(name, entry)?,
                "node" => policy.node = parse_read_write_rules(name, entry)?,
                "quota" => policy.quota = parse_read_write_rules(name, entry)?,
                "plugin" => policy.plugin = parse_unlabelled_rules(name, entry)?,
                "operator" => policy.operator = parse_unlabelled_rules(name, entry)?,
                "sentinel" => policy.sentinel = parse_unlabelled_rules(name, entry)?,
                _ => {
                    return Err(error_at(
                        &entry.position,
                        format!("unknown block {name:?}; the blocks are {BLOCK_NAMES}"),
                    ));
                }
            }
        }
        if policy == Self::default() {
            return Err(error_at(
                &Position::default(),
                format!("the policy has no rules; its blocks can be {BLOCK_NAMES}"),
            ));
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
        other => Err(error_at(&entry.position, format!("{name} must be a block, not {}", other.type_name()))),
    }
}

/// The blocks of an entry with their labels. A block that has `policy` or `capabilities` itself has no label.
fn labelled_blocks<'a>(name: &str, entry: &'a Entry) -> Result<Vec<LabelledBlock<'a>>, PolicyError> {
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

fn parse_namespace_rules(entry: &Entry) -> Result<Vec<NamespaceRule>, PolicyError> {
    let mut rules = Vec::new();
    for (label, position, block) in labelled_blocks("namespace", entry)? {
        let label = validate_name("namespace", label.unwrap_or("default"), position)?;
        let mut variables = Vec::new();
        if let Some(entry) = block.get("variables") {
            for (key, paths) in blocks("variables", entry)?.into_iter().flat_map(|(_, block)| block) {
                if key != "path" {
                    return Err(error_at(
                        &paths.position,
                        format!("unknown key {key:?} in variables; it has path blocks"),
                    ));
                }
                variables.extend(parse_path_rules(key, paths)?);
            }
            if variables.is_empty() {
                return Err(error_at(&entry.position, "the variables block needs at least one path block".into()));
            }
        }
        rules.push(NamespaceRule { rule: parse_rule("namespace", label, block)?, variables });
    }
    Ok(rules)
}

fn validate_name<'a>(block_name: &str, label: &'a str, position: &Position) -> Result<&'a str, PolicyError> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.' | b'*');
    if (1..=128).contains(&label.len()) && label.bytes().all(is_allowed) {
        return Ok(label);
    }
    Err(error_at(
        position,
        format!("invalid {block_name} name {label:?}: use 1 to 128 letters, digits, dashes, underscores, dots and *"),
    ))
}

fn missing_label_error(name: &str, position: &Position) -> PolicyError {
    error_at(position, format!("{name} needs a label, as in {name} \"*\" {{ … }}"))
}

fn parse_named_rules<C: CapabilityKind>(name: &str, entry: &Entry) -> Result<Vec<Rule<C>>, PolicyError> {
    let parse = |(label, position, block): (Option<&str>, &Position, &Block)| {
        parse_rule(
            name,
            validate_name(name, label.ok_or_else(|| missing_label_error(name, position))?, position)?,
            block,
        )
    };
    labelled_blocks(name, entry)?.into_iter().map(parse).collect()
}

fn parse_path_rules<C: CapabilityKind>(name: &str, entry: &Entry) -> Result<Vec<Rule<C>>, PolicyError> {
    let parse = |(label, position, block): (Option<&str>, &Position, &Block)| match label {
        None | Some("") => Err(missing_label_error(name, position)),
        Some(path) if path.starts_with('/') => {
            Err(error_at(position, format!("{name} {path:?} must not start with a slash")))
        }
        Some(path) => parse_rule(name, path, block),
    };
    labelled_blocks(name, entry)?.into_iter().map(parse).collect()
}

fn parse_unlabelled_rules<C: CapabilityKind>(name: &str, entry: &Entry) -> Result<Vec<Rule<C>>, PolicyError> {
    blocks(name, entry)?.into_iter().map(|(_, block)| parse_rule(name, "", block)).collect()
}

fn parse_read_write_rules(name: &str, entry: &Entry) -> Result<Vec<Rule<AccessLevel>>, PolicyError> {
    let rules: Vec<Rule<AccessLevel>> = parse_unlabelled_rules(name, entry)?;
    if rules.iter().any(|rule| matches!(rule.policy.as_str(), "" | "list")) {
        return Err(error_at(&entry.position, format!("the policy of {name} must be one of deny, read, write")));
    }
    Ok(rules)
}

fn parse_rule<C: CapabilityKind>(name: &str, label: &str, block: &Block) -> Result<Rule<C>, PolicyError> {
    let mut rule = Rule { label: label.to_owned(), policy: String::new(), capabilities: Vec::new(), deny: false };
    for (key, entry) in block {
        match (key.as_str(), &entry.node) {
            ("variables", _) if name == "namespace" => {}
            ("policy", Node::Text(policy)) if !C::POLICIES.is_empty() => {
                if policy == "deny" {
                    rule.deny = true;
                } else if C::POLICIES.contains(&policy.as_str()) {
                    rule.capabilities.extend(C::from_policy(policy));
                } else {
                    let valid_values = C::POLICIES.join(", ");
                    return Err(error_at(
                        &entry.position,
                        format!("invalid {name} policy {policy:?}; use one of deny, {valid_values}"),
                    ));
                }
                rule.policy.clone_from(policy);
            }
            ("capabilities", Node::List(entries)) if !C::CAPABILITIES.is_empty() => {
                for entry in entries {
                    match parse_capability(name, entry)? {
                        Some(capability) => rule.capabilities.push(capability),
                        None => rule.deny = true,
                    }
                }
            }
            _ => {
                let keys = match (C::POLICIES.is_empty(), C::CAPABILITIES.is_empty()) {
                    (true, _) => "capabilities = […]",
                    (_, true) => "policy = \"…\"",
                    _ => "policy = \"…\" and capabilities = […]",
                };
                let found = entry.node.type_name();
                return Err(error_at(
                    &entry.position,
                    format!("unexpected {key:?} ({found}) in {name}, which takes {keys}"),
                ));
            }
        }
    }
    Ok(rule)
}

/// One element of `capabilities`; `None` is `deny`.
fn parse_capability<C: CapabilityKind>(name: &str, entry: &Entry) -> Result<Option<C>, PolicyError> {
    match &entry.node {
        Node::Text(text) if text == "deny" => return Ok(None),
        Node::Text(text) => {
            if let Ok(capability) = text.parse() {
                return Ok(Some(capability));
            }
        }
        _ => {}
    }
    let valid_values: Vec<String> = C::CAPABILITIES.iter().map(ToString::to_string).collect();
    let actual = entry.node.describe();
    Err(error_at(
        &entry.position,
        format!("invalid {name} capability {actual}; use one of deny, {}", valid_values.join(", ")),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hcl_json_crlf_and_bom_parse_to_the_same_rules() {
        let hcl = "namespace \"a\" {\n policy = \"read\"\n variables {\n path \"x/*\" {\n capabilities = [\"read\"]\n }\n }\n}\nnode {\n policy = \"write\"\n}\n";
        let json = r#"{"namespace": {"a": {"policy": "read", "variables": {"path": {"x/*": {"capabilities": ["read"]}}}}}, "node": {"policy": "write"}}"#;
        let expected = Policy::parse(hcl).unwrap();
        assert_eq!(expected.namespaces[0].variables[0].label, "x/*");
        for text in [json.to_owned(), hcl.replace('\n', "\r\n"), format!("\u{feff}{hcl}")] {
            assert_eq!(Policy::parse(&text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn empty_text_is_an_empty_policy() {
        assert_eq!(Policy::parse("").unwrap(), Policy::default());
    }

    #[test]
    fn a_namespace_block_without_a_label_is_for_the_default_namespace() {
        let policy = Policy::parse("namespace { policy = \"read\" }").unwrap();
        assert_eq!(policy.namespaces[0].rule.label, "default");
    }

    #[test]
    fn errors_report_the_line_and_the_cause() {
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
