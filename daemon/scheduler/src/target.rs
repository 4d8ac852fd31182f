//! Targets of constraints, affinities and spreads: `${attr.kernel.name}`, `${meta.rack}`, or a literal.
//!
//! Parsed once per evaluation, resolved per computed node class or per node. Used by feasibility, ranking and `nomadctl
//! job why`.

use nomadd_model::Node;

/// The source of a value.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Target {
    /// A literal string.
    Literal(String),
    /// `${node.unique.id}`
    NodeId,
    /// `${node.unique.name}`
    NodeName,
    /// `${node.datacenter}`
    Datacenter,
    /// `${node.class}`
    NodeClass,
    /// `${node.pool}`
    NodePool,
    /// `${attr.KEY}`
    Attribute(String),
    /// `${meta.KEY}`
    Meta(String),
    /// Any other `${}` reference, which never resolves.
    Unresolvable,
}

impl Target {
    /// Parses a target; text without a leading `${` is a literal.
    pub fn parse(text: &str) -> Self {
        let Some(inner) = text.strip_prefix("${") else { return Self::Literal(text.to_owned()) };
        let inner = inner.strip_suffix('}').unwrap_or(inner);
        match inner {
            "node.unique.id" => Self::NodeId,
            "node.unique.name" => Self::NodeName,
            "node.datacenter" => Self::Datacenter,
            "node.class" => Self::NodeClass,
            "node.pool" => Self::NodePool,
            _ => match (inner.strip_prefix("attr."), inner.strip_prefix("meta.")) {
                (Some(key), _) => Self::Attribute(key.to_owned()),
                (_, Some(key)) => Self::Meta(key.to_owned()),
                _ => Self::Unresolvable,
            },
        }
    }

    /// Whether the value can differ between nodes of one class.
    pub fn varies_within_class(&self) -> bool {
        match self {
            Self::NodeId | Self::NodeName => true,
            Self::Attribute(key) | Self::Meta(key) => key.starts_with("unique."),
            _ => false,
        }
    }

    /// The literal, when it is one.
    pub fn literal(&self) -> Option<&str> {
        match self {
            Self::Literal(text) => Some(text),
            _ => None,
        }
    }

    /// The value on a node, if it has one. `id` is the node's ID as a string, which the caller formats only when it is
    /// needed.
    pub fn resolve<'a>(&'a self, node: &'a Node, id: &'a str) -> Option<&'a str> {
        match self {
            Self::Literal(text) => Some(text),
            Self::NodeId => Some(id),
            Self::NodeName => Some(&node.name),
            Self::Datacenter => Some(&node.datacenter),
            Self::NodeClass => Some(&node.node_class),
            Self::NodePool => Some(&node.node_pool),
            Self::Attribute(key) => node.attributes.get(key.as_str()).map(|value| value.as_str()),
            Self::Meta(key) => node.meta.get(key.as_str()).map(|value| value.as_str()),
            Self::Unresolvable => None,
        }
    }

    /// Suggests the node attribute or metadata key that this target probably misspells, in the form that a job uses. A
    /// different digit is not a typo: `rack1` is not `rack2`.
    pub fn suggest_name(&self, node: &Node) -> Option<String> {
        let (kind, misspelled, existing) = match self {
            Self::Attribute(key) => ("attr", key, &node.attributes),
            Self::Meta(key) => ("meta", key, &node.meta),
            _ => return None,
        };
        let digits = |name: &str| name.bytes().filter(u8::is_ascii_digit).collect::<Vec<_>>();
        let expected_digits = digits(misspelled);
        let candidates = existing.keys().map(|name| name.as_str()).filter(|name| digits(name) == expected_digits);
        let name = nomadd_text::closest_match(misspelled, candidates)?;
        // A short last segment is a different word, not a typo: `cpu.id` does not mean `cpu.os`.
        let [input_segment, suggested_segment] =
            [misspelled.as_str(), name].map(|name| name.rsplit('.').next().unwrap_or_default());
        (input_segment.len() > 4
            || input_segment == suggested_segment
            || nomadd_text::closest_match(input_segment, [suggested_segment]).is_some())
        .then(|| format!("${{{kind}.{name}}}"))
    }
}

/// Whether a target as written escapes the computed node class: its value can differ between nodes of one class.
pub fn escapes_class(text: &str) -> bool {
    ["${unique.", "${node.unique.", "${attr.unique.", "${meta.unique."].iter().any(|prefix| text.starts_with(prefix))
}

/// Whether a datacenter matches one of a job's globs (`*` stands for any text).
pub fn datacenter_matches(pattern: &str, datacenter: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else { return pattern == datacenter };
    let Some(mut remaining) = datacenter.strip_prefix(head) else { return false };
    let mut segments = rest.split('*').peekable();
    while let Some(segment) = segments.next() {
        if segments.peek().is_none() {
            return remaining.ends_with(segment);
        }
        match remaining.find(segment) {
            Some(position) => remaining = remaining.get(position + segment.len()..).unwrap_or_default(),
            None => return false,
        }
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_likely_typos_get_a_suggestion() {
        let mut node = Node::default();
        node.attributes.extend(["kernel.name", "cpu.os"].map(|key| (key.into(), "x".into())));
        node.meta.extend(["rack1", "storage"].map(|key| (key.into(), "x".into())));
        for (input, expected) in [
            ("${attr.kernel.nmae}", Some("${attr.kernel.name}")),
            ("${attr.kernal.name}", Some("${attr.kernel.name}")),
            ("${meta.Storage}", Some("${meta.storage}")),
            ("${attr.storage}", None),
            ("${attr.cpu.id}", None),
            ("${meta.rack2}", None),
            ("kernel.name", None),
        ] {
            assert_eq!(Target::parse(input).suggest_name(&node).as_deref(), expected, "{input}");
        }
    }

    #[test]
    fn globs_match_datacenters() {
        for (pattern, datacenter, expected) in [
            ("*", "dc1", true),
            ("dc1", "dc1", true),
            ("dc1", "dc10", false),
            ("dc*", "dc10", true),
            ("*-west", "us-west", true),
            ("us-*-1", "us-west-1", true),
            ("us-*-1", "us-1", false),
            ("a*b*c", "a-b-b-c", true),
            ("a*b*c", "acb", false),
        ] {
            assert_eq!(datacenter_matches(pattern, datacenter), expected, "{pattern} {datacenter}");
        }
    }
}
