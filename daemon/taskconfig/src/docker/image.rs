//! The `config` keys that select a container's image and control its pull.

use std::time::Duration;

use super::keys;
use crate::reference::Reference;
use crate::schema::{ConfigError, ConfigReader};

/// A task's image settings.
#[derive(Clone, PartialEq, Eq)]
pub struct ImageSource {
    /// The image.
    pub reference: Reference,
    /// The user name and password from the task's `auth` block.
    pub task_auth: Option<(String, String)>,
    /// Whether to pull anonymously if the agent's credentials cannot be read.
    pub auth_soft_fail: bool,
    /// Whether to pull or load the image even if it is already stored.
    pub force_pull: bool,
    /// An archive in the task's directory to load instead of pulling.
    pub load: Option<String>,
    /// Whether the registry's certificate is accepted unchecked, by `auth { tls_verify = false }`.
    pub insecure: bool,
    /// The pull timeout.
    pub timeout: Option<Duration>,
}

impl ImageSource {
    /// Reads and checks the keys that concern the image.
    pub fn read(config: &ConfigReader<'_>) -> Result<Self, ConfigError> {
        let name = config.string("image");
        let reference =
            Reference::parse(&name).map_err(|error| config.error("image", &format!("is invalid: {error}")))?;
        let (mut task_auth, mut insecure) = (None, false);
        for auth in config.blocks("auth", &keys::AUTH)? {
            let (user, server) = (auth.string("username"), auth.string("server_address"));
            if !server.is_empty() && !matches_registry(&server, reference.registry()) {
                let reason = format!("is {server:?}, but the image's registry is {:?}", reference.registry());
                return Err(config.error("auth.server_address", &reason));
            }
            insecure = auth.is_false("tls_verify");
            task_auth = (!user.is_empty()).then(|| (user, auth.string("password")));
        }
        let policy = config.string("image_pull_policy");
        let force_pull = match policy.as_str() {
            "" | "missing" => false,
            "always" | "newer" => true,
            other => {
                let reason = format!("is {other:?}; use missing, always or newer");
                return Err(config.error("image_pull_policy", &reason));
            }
        };
        let is_floating_tag = policy.is_empty() && reference.is_latest();
        let load = Some(config.string("load")).filter(|path| !path.is_empty());
        // A stored image with this tag is the registry's, not the archive's. A digest identifies the same image in
        // both.
        let may_differ_from_stored = load.is_some() && reference.digest().is_none();
        Ok(Self {
            task_auth,
            insecure,
            auth_soft_fail: config.is_true("auth_soft_fail"),
            force_pull: force_pull || is_floating_tag || may_differ_from_stored || config.is_true("force_pull"),
            load,
            timeout: config.duration("image_pull_timeout"),
            reference,
        })
    }
}

/// Whether a server's address in `auth` is the registry of an image.
fn matches_registry(server: &str, registry: &str) -> bool {
    let without_scheme = server.strip_prefix("https://").or_else(|| server.strip_prefix("http://")).unwrap_or(server);
    let host = without_scheme.split('/').next().unwrap_or(without_scheme);
    let docker_hub_hosts = ["docker.io", "index.docker.io", "registry-1.docker.io", "hub.docker.com"];
    host.eq_ignore_ascii_case(registry) || (docker_hub_hosts.contains(&host) && docker_hub_hosts.contains(&registry))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::digest::Digest;

    #[test]
    fn a_tagged_archive_is_loaded_even_if_the_tag_is_already_stored() {
        let force_pull = |config: Value| {
            ImageSource::read(&ConfigReader::from_interpolated("docker", &keys::KEYS, &config).unwrap())
                .unwrap()
                .force_pull
        };
        assert!(force_pull(json!({"image": "redis:7", "load": "image.tar"})));
        assert!(!force_pull(json!({"image": "redis:7"})));
        let digest_reference = format!("redis@{}", Digest::compute(b"x"));
        assert!(!force_pull(json!({"image": digest_reference, "load": "image.tar"})));
    }
}
