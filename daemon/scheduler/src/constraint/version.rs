//! Versions and version requirements, with the loose rules of the `version` operator and the SemVer 2.0 rules of
//! `semver`.

use std::cmp::Ordering;

/// An invalid list of version requirements.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum VersionError {
    /// Not an operator and a version.
    #[error("malformed constraint {0:?}")]
    Malformed(String),
    /// `~>` is only allowed with the `version` operator.
    #[error("operator ~> is not allowed in semver constraint {0:?}")]
    PessimisticInSemver(String),
}

/// A version: numbers, a pre-release, and build metadata that is not compared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    segments: Vec<u64>,
    /// How many segments were written; `1.2` stands for 1.2.0.
    explicit_segments: usize,
    prerelease: String,
    /// Whether `prerelease` is a distribution's package release (`18-amd64`), which does not sort before the version
    /// itself.
    has_distro_suffix: bool,
}

impl Version {
    /// Reads `1`, `1.2`, `v1.2.3`, `1.2.3-beta.1+build`.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let text = text.strip_prefix('v').unwrap_or(text);
        let (text, metadata) = text.split_once('+').map_or((text, None), |(text, metadata)| (text, Some(metadata)));
        if metadata.is_some_and(|metadata| !is_semver_identifier_list(metadata)) {
            return None;
        }
        let numbers_end = text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len());
        let (numbers, rest) = text.split_at(numbers_end);
        // `1.2beta` is a pre-release too, but a trailing dash is invalid.
        let prerelease = rest.strip_prefix('-').unwrap_or(rest);
        if rest.starts_with('-') && prerelease.is_empty()
            || !prerelease.is_empty() && !is_semver_identifier_list(prerelease)
        {
            return None;
        }
        let mut segments = Vec::with_capacity(3);
        for number in numbers.split('.') {
            segments.push(number.parse().ok()?);
        }
        let explicit_segments = segments.len();
        while segments.len() < 3 {
            segments.push(0);
        }
        Some(Self { segments, explicit_segments, prerelease: prerelease.to_owned(), has_distro_suffix: false })
    }

    /// Parses a node's value, which may carry a distribution's suffix: `6.1.0-18-amd64`, `6.8.9-300.fc40.x86_64`.
    ///
    /// A suffix counts as a distribution's if it is not valid SemVer, or if it starts with a digit and contains a
    /// letter. For a kernel (`is_kernel`), every suffix but `rc` does.
    pub fn parse_node_value(text: &str, is_kernel: bool) -> Option<Self> {
        let Some(version) = Self::parse(text) else { return Self::parse_with_distro_suffix(text) };
        let suffix = version.prerelease.as_str();
        let looks_like_distro_suffix =
            suffix.starts_with(|c: char| c.is_ascii_digit()) && suffix.contains(|c: char| c.is_ascii_alphabetic());
        let has_distro_suffix =
            looks_like_distro_suffix || is_kernel && !suffix.is_empty() && !suffix.starts_with("rc");
        Some(Self { has_distro_suffix, ..version })
    }

    /// Parses at least two numbers and a suffix that SemVer does not allow.
    fn parse_with_distro_suffix(text: &str) -> Option<Self> {
        let (numbers, suffix) = text.trim().split_once(['-', '+', '_'])?;
        let version =
            Self::parse(numbers).filter(|version| version.explicit_segments > 1 && version.prerelease.is_empty())?;
        let is_suffix = suffix.chars().all(|c| c.is_ascii_alphanumeric() || "._-+~".contains(c));
        is_suffix.then(|| Self {
            prerelease: suffix.to_owned(),
            has_distro_suffix: !suffix.starts_with("rc"),
            ..version
        })
    }

    /// Whether this is a pre-release, which the `version` operator matches only against pre-releases of the same
    /// version.
    pub fn is_prerelease(&self) -> bool {
        !self.prerelease.is_empty() && !self.has_distro_suffix
    }

    /// Orders a version with a distribution's suffix against a requirement. The suffix counts only as far as the
    /// requirement spells it out.
    fn compare_with_distro_suffix(&self, required: &Self) -> Ordering {
        self.compare_segments(required).then_with(|| {
            if ["rc", "alpha", "beta"].iter().any(|prefix| required.prerelease.starts_with(prefix)) {
                return Ordering::Greater;
            }
            let mut actual = suffix_parts(&self.prerelease);
            let mut orderings = suffix_parts(&required.prerelease)
                .map(|part| actual.next().map_or(Ordering::Less, |actual| compare_prereleases(actual, part)));
            orderings.find(|ordering| ordering.is_ne()).unwrap_or(Ordering::Equal)
        })
    }

    fn segment(&self, position: usize) -> u64 {
        self.segments.get(position).copied().unwrap_or(0)
    }

    fn compare_segments(&self, other: &Self) -> Ordering {
        let longest = self.segments.len().max(other.segments.len());
        (0..longest)
            .map(|position| self.segment(position).cmp(&other.segment(position)))
            .find(|o| o.is_ne())
            .unwrap_or(Ordering::Equal)
    }
}

impl PartialOrd for Version {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl Ord for Version {
    fn cmp(&self, other: &Self) -> Ordering {
        self.compare_segments(other).then_with(|| match (self.prerelease.is_empty(), other.prerelease.is_empty()) {
            (true, true) => Ordering::Equal,
            (true, false) => Ordering::Greater,
            (false, true) => Ordering::Less,
            (false, false) => compare_prereleases(&self.prerelease, &other.prerelease),
        })
    }
}

fn suffix_parts(suffix: &str) -> impl Iterator<Item = &str> {
    suffix.split(|c: char| !c.is_ascii_alphanumeric()).filter(|part| !part.is_empty())
}

fn is_semver_identifier_list(text: &str) -> bool {
    text.split('.')
        .all(|part| !part.is_empty() && part.bytes().all(|c| c.is_ascii_alphanumeric() || c == b'-' || c == b'~'))
}

/// SemVer 2.0, section 11: numeric identifiers compare by value and sort before alphanumeric ones. If one list is a
/// prefix of the other, the longer one is greater.
fn compare_prereleases(left: &str, right: &str) -> Ordering {
    let (mut left, mut right) = (left.split('.'), right.split('.'));
    loop {
        let ordering = match (left.next(), right.next()) {
            (None, None) => return Ordering::Equal,
            (None, Some(_)) => return Ordering::Less,
            (Some(_), None) => return Ordering::Greater,
            (Some(left), Some(right)) => match (left.parse::<u64>(), right.parse::<u64>()) {
                (Ok(left), Ok(right)) => left.cmp(&right),
                (Ok(_), Err(_)) => Ordering::Less,
                (Err(_), Ok(_)) => Ordering::Greater,
                (Err(_), Err(_)) => left.cmp(right),
            },
        };
        if ordering.is_ne() {
            return ordering;
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operator {
    Equal,
    NotEqual,
    Greater,
    Less,
    GreaterOrEqual,
    LessOrEqual,
    Pessimistic,
}

/// A comma-separated list of requirements; all must hold.
#[derive(Debug, Clone)]
pub struct Requirements {
    requirements: Vec<(Operator, Version)>,
    strict: bool,
}

impl Requirements {
    /// Parses `>= 1.2, < 2`; `strict` is the `semver` operator.
    pub fn parse(text: &str, strict: bool) -> Result<Self, VersionError> {
        let mut requirements = Vec::new();
        for part in text.split(',') {
            let part = part.trim();
            let operator_end = part.find(|c: char| !matches!(c, '=' | '!' | '<' | '>' | '~')).unwrap_or(part.len());
            let operator = match part.get(..operator_end).unwrap_or_default() {
                "" | "=" => Operator::Equal,
                "!=" => Operator::NotEqual,
                ">" => Operator::Greater,
                "<" => Operator::Less,
                ">=" => Operator::GreaterOrEqual,
                "<=" => Operator::LessOrEqual,
                "~>" if strict => return Err(VersionError::PessimisticInSemver(part.to_owned())),
                "~>" => Operator::Pessimistic,
                _ => return Err(VersionError::Malformed(part.to_owned())),
            };
            let version = part.get(operator_end..).unwrap_or_default();
            let version = Version::parse(version).or_else(|| Version::parse_with_distro_suffix(version));
            requirements.push((operator, version.ok_or_else(|| VersionError::Malformed(part.to_owned()))?));
        }
        Ok(Self { requirements, strict })
    }

    /// Whether a version satisfies all of them.
    pub fn matches(&self, version: &Version) -> bool {
        self.requirements.iter().all(|(operator, required)| self.satisfies(*operator, version, required))
    }

    fn satisfies(&self, operator: Operator, version: &Version, required: &Version) -> bool {
        let ordering = if version.has_distro_suffix {
            version.compare_with_distro_suffix(required)
        } else {
            version.cmp(required)
        };
        match operator {
            Operator::Equal => return ordering.is_eq(),
            Operator::NotEqual => return ordering.is_ne(),
            _ => {}
        }
        // Under the loose rules, a pre-release only satisfies a requirement that names a pre-release of the same
        // version.
        let (is_prerelease, requires_prerelease) =
            (version.is_prerelease(), !version.has_distro_suffix && !required.prerelease.is_empty());
        let bases_differ = version.compare_segments(required).is_ne();
        if !self.strict
            && (is_prerelease && (!requires_prerelease || bases_differ)
                || operator == Operator::Pessimistic && !is_prerelease && requires_prerelease)
        {
            return false;
        }
        match operator {
            Operator::Greater => ordering.is_gt(),
            Operator::Less => ordering.is_lt(),
            Operator::GreaterOrEqual => ordering.is_ge(),
            Operator::LessOrEqual => ordering.is_le(),
            Operator::Pessimistic => {
                // All written segments but the last are fixed; the last one and what follows may grow.
                let fixed = required.explicit_segments.saturating_sub(1);
                ordering.is_ge() && (0..fixed).all(|position| version.segment(position) == required.segment(position))
            }
            Operator::Equal | Operator::NotEqual => false,
        }
    }
}
