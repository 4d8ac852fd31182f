//! Image references: registry, repository, tag and digest.
//!
//! Parsing is pure and follows Docker's defaults: the registry `docker.io`, the prefix `library/` there, and the tag
//! `latest`.

use std::fmt;

use crate::digest::Digest;

/// The default registry.
const DEFAULT_REGISTRY: &str = "docker.io";
/// The repository prefix of Docker Hub's official images.
const OFFICIAL_PREFIX: &str = "library/";
/// The default tag.
pub const LATEST: &str = "latest";
/// The longest name, in bytes.
const MAX_BYTES: usize = 1024;

/// The full name of an image.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Reference {
    registry: String,
    repository: String,
    tag: Option<String>,
    digest: Option<Digest>,
}

/// An invalid image reference.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a valid image reference: {reason}")]
pub struct ReferenceError {
    /// The input, truncated if it is long.
    pub text: String,
    /// The reason that it is invalid.
    pub reason: &'static str,
}

impl Reference {
    /// Parses a reference such as `redis:7`, `ghcr.io/owner/name@sha256:…` or `127.0.0.1:5000/x`. Like Nomad, ignores a
    /// leading `https://` or `docker://`.
    pub fn parse(text: &str) -> Result<Self, ReferenceError> {
        let invalid = |reason| ReferenceError { text: text.chars().take(120).collect(), reason };
        let rest = text.trim();
        let rest = rest.strip_prefix("https://").or_else(|| rest.strip_prefix("docker://")).unwrap_or(rest);
        if rest.is_empty() {
            return Err(invalid("it is empty"));
        }
        if rest.len() > MAX_BYTES {
            return Err(invalid("it is longer than 1024 bytes"));
        }
        let (rest, digest) = match rest.split_once('@') {
            Some((rest, digest)) => {
                let digest =
                    Digest::parse(digest).map_err(|_| invalid("a digest is sha256: and 64 hexadecimal digits"))?;
                (rest, Some(digest))
            }
            None => (rest, None),
        };
        let (registry, path) = match rest.split_once('/') {
            Some((first, path)) if is_host(first) => (first.to_ascii_lowercase(), path),
            _ => (DEFAULT_REGISTRY.to_owned(), rest),
        };
        let (path, tag) = match path.rsplit_once(':') {
            Some((path, tag)) if is_tag(tag) => (path, Some(tag.to_owned())),
            Some(_) => return Err(invalid("a tag is up to 128 letters, digits, '.', '_' and '-'")),
            None => (path, None),
        };
        if !is_registry(&registry) {
            return Err(invalid("its registry is not HOST or HOST:PORT"));
        }
        if path.chars().any(|character| character.is_ascii_uppercase()) {
            return Err(invalid("its repository must be in lower case"));
        }
        if !path.split('/').all(is_component) {
            return Err(invalid(
                "a repository consists of a-z, 0-9, '.', '_' and '-', with '/' between its components",
            ));
        }
        let registry = match registry.as_str() {
            "index.docker.io" | "registry-1.docker.io" => DEFAULT_REGISTRY.to_owned(),
            _ => registry,
        };
        let repository = match path.contains('/') || registry != DEFAULT_REGISTRY {
            true => path.to_owned(),
            false => format!("{OFFICIAL_PREFIX}{path}"),
        };
        // The default tag applies only without a digest.
        let tag = if digest.is_some() { tag } else { Some(tag.unwrap_or_else(|| LATEST.to_owned())) };
        Ok(Self { registry, repository, tag, digest })
    }

    /// `HOST` or `HOST:PORT`.
    pub fn registry(&self) -> &str {
        &self.registry
    }

    /// The path in the registry.
    pub fn repository(&self) -> &str {
        &self.repository
    }

    /// The tag, if there is one.
    pub fn tag(&self) -> Option<&str> {
        self.tag.as_deref()
    }

    /// The digest, if there is one. It takes precedence over the tag.
    pub fn digest(&self) -> Option<&Digest> {
        self.digest.as_ref()
    }

    /// Returns whether the tag is `latest`, which is expected to move.
    pub fn is_latest(&self) -> bool {
        self.digest.is_none() && self.tag.as_deref() == Some(LATEST)
    }

    /// Returns a reference to the image with this digest in the same repository.
    pub fn with_digest(&self, digest: Digest) -> Self {
        Self { tag: None, digest: Some(digest), ..self.clone() }
    }

    /// Returns the short form without default parts, which Docker calls the familiar name.
    pub fn familiar_name(&self) -> String {
        let repository = match self.registry == DEFAULT_REGISTRY {
            true => self.repository.strip_prefix(OFFICIAL_PREFIX).unwrap_or(&self.repository).to_owned(),
            false => format!("{}/{}", self.registry, self.repository),
        };
        format!("{repository}{}", self.tag_and_digest())
    }

    fn tag_and_digest(&self) -> String {
        let tag = self.tag.as_ref().map(|tag| format!(":{tag}"));
        let digest = self.digest.as_ref().map(|digest| format!("@{digest}"));
        tag.into_iter().chain(digest).collect()
    }
}

/// The full name.
impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}{}", self.registry, self.repository, self.tag_and_digest())
    }
}

/// Whether the part before the first `/` is a host: it has a dot, a port, or is `localhost`.
fn is_host(text: &str) -> bool {
    text.contains(['.', ':']) || text.eq_ignore_ascii_case("localhost")
}

fn is_registry(text: &str) -> bool {
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => match rest.split_once(']') {
            Some((inner, "")) => (inner, None),
            Some((inner, port)) => (inner, port.strip_prefix(':')),
            None => return false,
        },
        None => match text.split_once(':') {
            Some((host, port)) => (host, Some(port)),
            None => (text, None),
        },
    };
    if text.starts_with('[') {
        if host.parse::<std::net::Ipv6Addr>().is_err() || !(text.ends_with(']') || port.is_some()) {
            return false;
        }
    } else {
        let is_valid_label = |label: &str| {
            !label.is_empty()
                && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
                && !label.starts_with('-')
                && !label.ends_with('-')
        };
        if !host.split('.').all(is_valid_label) {
            return false;
        }
    }
    port.is_none_or(|port| port.bytes().all(|byte| byte.is_ascii_digit()) && port.parse::<u16>().is_ok())
}

fn is_tag(text: &str) -> bool {
    let is_valid_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'.' | b'-');
    (1..=128).contains(&text.len()) && text.bytes().all(is_valid_byte) && !text.starts_with(['.', '-'])
}

fn is_component(text: &str) -> bool {
    let is_valid_byte =
        |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || matches!(byte, b'_' | b'.' | b'-');
    let is_valid_edge = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    text.bytes().all(is_valid_byte)
        && is_valid_edge(text.bytes().next())
        && is_valid_edge(text.bytes().next_back())
        && !text.contains("..")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, full: &str, familiar: &str) {
        let reference = Reference::parse(text).unwrap();
        assert_eq!((reference.to_string().as_str(), reference.familiar_name().as_str()), (full, familiar));
        assert_eq!(Reference::parse(full).unwrap(), reference, "the full name round-trips");
    }

    #[test]
    fn omitted_parts_of_a_reference_get_their_defaults() {
        check("redis", "docker.io/library/redis:latest", "redis:latest");
        check("redis:7", "docker.io/library/redis:7", "redis:7");
        check("hashicorp/http-echo", "docker.io/hashicorp/http-echo:latest", "hashicorp/http-echo:latest");
        check("https://index.docker.io/library/redis:7", "docker.io/library/redis:7", "redis:7");
        check("localhost/x", "localhost/x:latest", "localhost/x:latest");
        check("127.0.0.1:5000/a/b_c:v1.2", "127.0.0.1:5000/a/b_c:v1.2", "127.0.0.1:5000/a/b_c:v1.2");
        check("[::1]:5000/a", "[::1]:5000/a:latest", "[::1]:5000/a:latest");
        let digest = format!("sha256:{}", "0a".repeat(32));
        let (full, familiar) = (format!("docker.io/library/redis@{digest}"), format!("redis@{digest}"));
        check(&format!("redis@{digest}"), &full, &familiar);
        assert!(!Reference::parse(&full).unwrap().is_latest());
        assert!(Reference::parse("redis").unwrap().is_latest() && !Reference::parse("redis:7").unwrap().is_latest());
    }

    #[test]
    fn an_invalid_reference_is_rejected_with_the_reason() {
        let check = |text: &str, reason: &str| {
            let error = Reference::parse(text).unwrap_err().to_string();
            assert!(error.contains(reason), "{text}: {error}");
        };
        check("", "it is empty");
        check("Redis", "must be in lower case");
        check("a b", "a repository consists of");
        check("redis:", "a tag is up to");
        check("redis:a b", "a tag is up to");
        check("redis@sha256:12", "a digest is sha256:");
        check("a.b:x/y", "its registry is not HOST");
        check("-a.b/y", "its registry is not HOST");
        check("[::1/y", "its registry is not HOST");
        check("a/../b", "a repository consists of");
        check("a//b", "a repository consists of");
        check("${image}", "a repository consists of");
        check(&"a".repeat(2000), "longer than 1024");
    }
}
