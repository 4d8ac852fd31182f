//! Constraint operators: evaluation and validation of `left operator right`.
//!
//! The right side is parsed once (`Predicate::parse`) and then checked against many nodes. The `target` module resolves
//! the values. `distinct_hosts` and `distinct_property` depend on allocations and are in `feasible::distinct`.

use std::cmp::Ordering;

use regex::Regex;

use crate::constraint::version::{Requirements, Version};

pub mod version;

/// An invalid constraint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConstraintError {
    /// The operator is unknown.
    #[error("unknown constraint operator {0:?}")]
    UnknownOperator(String),
    /// The operator is missing.
    #[error("missing constraint operand")]
    MissingOperator,
    /// The operator needs a right side, and none is given.
    #[error("operator {0:?} requires an RTarget")]
    MissingRight(String),
    /// The operator needs an attribute, and none is given.
    #[error("no LTarget provided but is required by constraint")]
    MissingLeft,
    /// The right side is not a valid regular expression.
    #[error("regular expression failed to compile: {0}")]
    Regexp(String),
    /// The right side is not a list of version requirements.
    #[error("version constraint is invalid: {0}")]
    Version(#[from] version::VersionError),
    /// The limit of `distinct_property` is not a number of at least 1.
    #[error("distinct_property must have an allowed count of 1 or greater: {0}")]
    DistinctCount(String),
    /// The value of `distinct_hosts` is not a boolean.
    #[error("distinct_hosts takes true or false, not {0:?}")]
    DistinctHosts(String),
}

/// An operator with its right side, parsed.
#[derive(Debug, Clone)]
pub enum Predicate {
    /// String equality.
    Equal,
    /// String inequality. A missing side counts as the empty string.
    NotEqual,
    /// Compares as integers if possible, then as floats, and otherwise as bytes.
    Order(Comparison),
    /// Version requirements; `None` when the right side is only known per node or does not parse.
    Version {
        /// SemVer 2.0 precedence (`semver`) instead of the looser rules of the `version` operator.
        strict: bool,
        /// The parsed right side.
        requirements: Option<Requirements>,
        /// Whether the left side is a kernel version; see [`Version::parse_node_value`].
        is_kernel: bool,
    },
    /// An unanchored search; `None` when the right side is only known per node or does not compile.
    Regexp(Option<Regex>),
    /// Every item on the right is on the left.
    ContainsAll,
    /// Some item on the right is on the left.
    ContainsAny,
    /// The left side exists.
    IsSet,
    /// The left side does not exist.
    IsNotSet,
    /// Never true.
    Unknown,
}

/// An ordering operator.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Comparison {
    /// `<`
    Less,
    /// `<=`
    LessOrEqual,
    /// `>`
    Greater,
    /// `>=`
    GreaterOrEqual,
}

impl Comparison {
    /// Whether an ordering satisfies it.
    pub const fn matches(self, ordering: Ordering) -> bool {
        match self {
            Self::Less => ordering.is_lt(),
            Self::LessOrEqual => ordering.is_le(),
            Self::Greater => ordering.is_gt(),
            Self::GreaterOrEqual => ordering.is_ge(),
        }
    }
}

impl Predicate {
    /// Parses an operator. Pass `right` if it is a literal, so that it is parsed only once.
    pub fn parse(operator: &str, right: Option<&str>) -> Self {
        match operator {
            "=" | "==" | "is" => Self::Equal,
            "!=" | "not" => Self::NotEqual,
            "<" => Self::Order(Comparison::Less),
            "<=" => Self::Order(Comparison::LessOrEqual),
            ">" => Self::Order(Comparison::Greater),
            ">=" => Self::Order(Comparison::GreaterOrEqual),
            "version" | "semver" => {
                let strict = operator == "semver";
                let requirements = right.and_then(|right| Requirements::parse(right, strict).ok());
                Self::Version { strict, requirements, is_kernel: false }
            }
            "regexp" => Self::Regexp(right.and_then(|right| Regex::new(right).ok())),
            "set_contains" | "set_contains_all" => Self::ContainsAll,
            "set_contains_any" => Self::ContainsAny,
            "is_set" => Self::IsSet,
            "is_not_set" => Self::IsNotSet,
            _ => Self::Unknown,
        }
    }

    /// Adapts the predicate to the attribute on its left side, as the job names it.
    #[must_use]
    pub fn for_attribute(mut self, name: &str) -> Self {
        if let Self::Version { is_kernel, .. } = &mut self {
            *is_kernel = name.contains("kernel");
        }
        self
    }

    /// Why a node's value cannot be compared in the way that the operator suggests, as a clause that follows the value.
    pub fn incomparable_reason(&self, left: &str, right: &str) -> Option<&'static str> {
        match self {
            Self::Version { strict, is_kernel, .. } => match Version::parse_node_value(left, *is_kernel) {
                None => Some("is not a version, so it never matches"),
                Some(version) if !strict && version.is_prerelease() && !self.compare(left, right) => {
                    Some("is a pre-release; the operator \"semver\" compares those, \"version\" does not")
                }
                Some(_) => None,
            },
            Self::Order(_) if right.parse::<f64>().is_ok() && left.parse::<f64>().is_err() => {
                Some("is not a number, so it is compared as text; use the operator \"version\" for versions")
            }
            _ => None,
        }
    }

    /// Whether `left` and `right` satisfy the predicate. `None` is a missing attribute.
    pub fn matches(&self, left: Option<&str>, right: Option<&str>) -> bool {
        match self {
            Self::IsSet => left.is_some(),
            Self::IsNotSet => left.is_none(),
            Self::NotEqual => left.unwrap_or_default() != right.unwrap_or_default(),
            Self::Unknown => false,
            _ => match (left, right) {
                (Some(left), Some(right)) => self.compare(left, right),
                _ => false,
            },
        }
    }

    fn compare(&self, left: &str, right: &str) -> bool {
        match self {
            Self::Equal => left == right,
            Self::Order(comparison) => comparison.matches(compare_values(left, right)),
            Self::Version { strict, requirements, is_kernel } => {
                let Some(version) = Version::parse_node_value(left, *is_kernel) else { return false };
                match requirements {
                    Some(requirements) => requirements.matches(&version),
                    None => Requirements::parse(right, *strict).is_ok_and(|parsed| parsed.matches(&version)),
                }
            }
            Self::Regexp(Some(regex)) => regex.is_match(left),
            Self::Regexp(None) => Regex::new(right).is_ok_and(|regex| regex.is_match(left)),
            Self::ContainsAll => items(right).all(|required| items(left).any(|item| item == required)),
            Self::ContainsAny => items(right).any(|required| items(left).any(|item| item == required)),
            Self::NotEqual | Self::IsSet | Self::IsNotSet | Self::Unknown => false,
        }
    }
}

/// Whether `left operator right` holds. `None` is a missing attribute.
pub fn check(operator: &str, left: Option<&str>, right: Option<&str>) -> bool {
    Predicate::parse(operator, None).matches(left, right)
}

/// Checks that a constraint is well-formed.
pub fn validate(operator: &str, left: &str, right: &str) -> Result<(), ConstraintError> {
    let interpolated = right.starts_with("${");
    let needs_right = || match right {
        "" => Err(ConstraintError::MissingRight(operator.to_owned())),
        _ => Ok(()),
    };
    let needs_left = || match left {
        "" => Err(ConstraintError::MissingLeft),
        _ => Ok(()),
    };
    match operator {
        "" => Err(ConstraintError::MissingOperator),
        "distinct_hosts" => match right {
            "" | "true" | "false" | "1" | "0" | "t" | "f" | "T" | "F" | "TRUE" | "FALSE" | "True" | "False" => Ok(()),
            other => Err(ConstraintError::DistinctHosts(other.to_owned())),
        },
        "distinct_property" => {
            needs_left()?;
            match right.parse::<u64>() {
                Ok(1..) => Ok(()),
                _ if right.is_empty() => Ok(()),
                _ => Err(ConstraintError::DistinctCount(right.to_owned())),
            }
        }
        "is_set" | "is_not_set" => match right {
            "" => needs_left(),
            _ => Err(ConstraintError::UnknownOperator(format!("{operator} {right}"))),
        },
        "regexp" => {
            needs_left()?;
            needs_right()?;
            match Regex::new(right) {
                Err(source) if !interpolated => Err(ConstraintError::Regexp(last_line(&source.to_string()))),
                _ => Ok(()),
            }
        }
        "version" | "semver" => {
            needs_left()?;
            needs_right()?;
            match interpolated {
                true => Ok(()),
                false => Ok(Requirements::parse(right, operator == "semver").map(|_| ())?),
            }
        }
        "set_contains" | "set_contains_all" | "set_contains_any" => needs_left().and_then(|()| needs_right()),
        "=" | "==" | "is" | "!=" | "not" | "<" | "<=" | ">" | ">=" => {
            needs_left()?;
            match operator {
                "<" | "<=" | ">" | ">=" => needs_right(),
                _ => Ok(()),
            }
        }
        other => Err(ConstraintError::UnknownOperator(other.to_owned())),
    }
}

/// Returns the last line of a multi-line regex error, which states the cause.
fn last_line(text: &str) -> String {
    text.lines().last().unwrap_or_default().trim_start_matches("error: ").to_owned()
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim)
}

/// Compares as integers if both sides are integers, then as floats, and otherwise as bytes.
fn compare_values(left: &str, right: &str) -> Ordering {
    if let (Ok(left), Ok(right)) = (left.parse::<i64>(), right.parse::<i64>()) {
        return left.cmp(&right);
    }
    if let (Ok(left), Ok(right)) = (left.parse::<f64>(), right.parse::<f64>()) {
        return left.partial_cmp(&right).unwrap_or(Ordering::Equal);
    }
    left.as_bytes().cmp(right.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_operator_compares_as_in_nomad() {
        for (left, operator, right, expected) in [
            ("linux", "=", "linux", true),
            ("linux", "==", "linux ", false),
            ("linux", "is", "windows", false),
            ("linux", "!=", "windows", true),
            ("linux", "not", "linux", false),
            ("10", ">", "9", true),
            ("10", "<", "9", false),
            ("1.5", ">=", "1.25", true),
            ("abc", "<", "abd", true),
            ("5.10.0", "version", ">= 5.4, < 6", true),
            ("v5.10", "version", "~> 5.9", true),
            ("6.0", "version", "~> 5.9", false),
            ("1.8.0-beta", "version", ">= 1.8.0", false),
            ("1.8.0-beta", "version", ">= 1.7.0", false),
            ("1.8.0-beta.2", "version", ">= 1.8.0-beta.1", true),
            ("1.8.0-beta", "semver", ">= 1.7.0", true),
            ("1.8.0-beta", "semver", ">= 1.8.0", false),
            ("1.8.0+ent", "semver", ">= 1.8.0", true),
            ("no version", "version", "> 1", false),
            ("x86_64", "regexp", "^x86", true),
            ("amd64", "regexp", "d6", true),
            ("amd64", "regexp", "(", false),
            ("a, b,c", "set_contains", "c,a", true),
            ("a,b", "set_contains_all", "a,c", false),
            ("a,b", "set_contains_any", "c, b", true),
            ("a", "is_set", "", true),
            ("a", "is_not_set", "", false),
            ("a", "resembles", "a", false),
        ] {
            assert_eq!(check(operator, Some(left), Some(right)), expected, "{left} {operator} {right}");
        }
    }

    #[test]
    fn distribution_kernels_compare_as_their_release() {
        let kernels = [
            "6.1.0-18-amd64",
            "5.15.0-105-generic",
            "6.8.9-300.fc40.x86_64",
            "5.14.0-427.13.1.el9_4.x86_64",
            "5.15.153.1-microsoft-standard-WSL2",
            "6.9.1-arch1-1",
            "6.1.21-v8+",
            "6.6.31+rpt-rpi-v8",
        ];
        let is_match = |left, operator, right| {
            Predicate::parse(operator, Some(right))
                .for_attribute("${attr.kernel.version}")
                .matches(Some(left), Some(right))
        };
        for (kernel, operator) in kernels.into_iter().flat_map(|kernel| [(kernel, "version"), (kernel, "semver")]) {
            assert!(is_match(kernel, operator, ">= 4.19.0, < 7"), "{kernel} {operator}");
            assert!(!is_match(kernel, operator, ">= 6.10"), "{kernel} {operator}");
        }
        assert!(is_match("6.1.0-18-amd64", "semver", ">= 6.1.0") && is_match("6.1.0-18-amd64", "version", "~> 6.1"));
        assert!(is_match("5.15.0-105-generic", "version", ">= 5.15.0-99"));
        assert!(!is_match("5.15.0-99-generic", "semver", ">= 5.15.0-105"));
        assert!(!is_match("6.9.0-rc3", "semver", ">= 6.9.0"));
        assert!(check("version", Some("6.8.9-300.fc40.x86_64"), Some(">= 4.19")), "regardless of the attribute name");
        assert!(!check("semver", Some("1.0.0-0.3.7"), Some(">= 1.0.0")), "a numeric suffix is still a pre-release");
    }

    #[test]
    fn missing_attribute_matches_only_negative_operators() {
        for (operator, expected) in [
            ("=", false),
            ("!=", true),
            ("<", false),
            ("version", false),
            ("regexp", false),
            ("is_set", false),
            ("is_not_set", true),
        ] {
            assert_eq!(check(operator, None, Some("1")), expected, "{operator}");
        }
        assert!(!check("!=", None, None), "two missing values are equal");
    }

    #[test]
    fn validation_errors_name_the_problem() {
        for (operator, left, right, message) in [
            ("regexp", "${attr.x}", "(", "regular expression failed to compile: unclosed group"),
            ("version", "${attr.x}", "soon", "version constraint is invalid: malformed constraint \"soon\""),
            (
                "semver",
                "${attr.x}",
                "~> 1.2",
                "version constraint is invalid: operator ~> is not allowed in semver constraint \"~> 1.2\"",
            ),
            ("like", "a", "b", "unknown constraint operator \"like\""),
            (
                "distinct_property",
                "${meta.rack}",
                "0",
                "distinct_property must have an allowed count of 1 or greater: 0",
            ),
            ("distinct_property", "", "", "no LTarget provided but is required by constraint"),
            ("<", "${attr.x}", "", "operator \"<\" requires an RTarget"),
            ("", "a", "b", "missing constraint operand"),
        ] {
            assert_eq!(validate(operator, left, right).unwrap_err().to_string(), message);
        }
        assert_eq!(validate("distinct_hosts", "", "true"), Ok(()));
        assert_eq!(validate("=", "${attr.x}", ""), Ok(()));
    }
}
