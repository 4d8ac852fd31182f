//! SIGHUP: reads the configuration again. The log level, certificates and rules of TLS, and the volumes of the host change
//! while the agent runs; what else differs is named, for it needs a restart.

use nomadd_client::Client;
use nomadd_config::{Config, Tls, Written};
use nomadd_runtime::log::{Level, Log};

use crate::agent;
use crate::cli::Options;
use crate::network::Security;
use crate::{config_check, describe, interfaces};

/// The keys that are read again; of a block all of its keys.
const READ_AGAIN: [&str; 7] = [
    "log_level",
    "tls.ca_file",
    "tls.cert_file",
    "tls.key_file",
    "tls.tls_cipher_suites",
    "tls.tls_min_version",
    "client.host_volume",
];

/// What a running agent needs to read its configuration again.
pub struct Reload {
    /// Where it comes from.
    pub options: Options,
    /// What stood there when the agent started.
    pub written: Written,
    /// What the agent runs with.
    pub config: Config,
    /// Its log.
    pub log: Log,
    /// Its certificates.
    pub security: Security,
    /// Its client half.
    pub client: Option<Client>,
}

impl Reload {
    /// Reads the files again. What cannot be used is told, and that part stays as it was.
    pub async fn run(&self) {
        agent::say(format_args!("==> Reloading configuration..."));
        let loaded = match agent::configure(&self.options, &interfaces::read()) {
            Ok(loaded) => loaded,
            Err(problems) => {
                return tracing::error!("configuration not reloaded, the old one stays: {problems}");
            }
        };
        match config_check::check(&loaded) {
            Ok(warnings) => warnings.iter().for_each(|warning| tracing::warn!("configuration: {warning}")),
            Err(problem) => tracing::warn!("configuration: the agent would not start with it: {problem}"),
        }
        let new = loaded.config;
        // Whether TLS is spoken at all is one of the things that need a restart.
        let tls = Tls { http: self.config.tls.http, rpc: self.config.tls.rpc, ..new.tls };
        if let Err(error) = self.security.reload(&tls) {
            tracing::error!("the certificates were not read again, the old ones stay: {error:#}");
        }
        if let Some(client) = &self.client {
            let diff = client.reload_host_volumes(describe::host_volumes(&new.client)).await;
            if !diff.changed.is_empty() {
                tracing::info!("host volumes are there now: {}", diff.changed.join(", "));
            }
            if !diff.removed.is_empty() {
                tracing::info!("host volumes are gone; tasks that run keep them: {}", diff.removed.join(", "));
            }
        }
        let level = Level::parse(&new.log.level).unwrap_or_default();
        self.log.set_level(level);
        // A server that began with a key has written its keyring.
        let has_keyring = !self.config.server.encrypt.0.is_empty();
        let waiting = needing_restart(self.written.differences(&loaded.written), has_keyring);
        if !waiting.is_empty() {
            tracing::warn!("these keys have changed and need a restart of the agent: {}", waiting.join(", "));
        }
        tracing::info!(%level, "configuration reloaded");
    }
}

/// The changed keys that a restart would bring into force. The keyring of gossip rules over `server.encrypt` after one, too.
fn needing_restart(mut changed: Vec<String>, has_keyring: bool) -> Vec<String> {
    let is_read = |key: &str| {
        READ_AGAIN
            .iter()
            .any(|read| key.strip_prefix(read).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')))
    };
    changed.retain(|key| !(is_read(key) || has_keyring && key == "server.encrypt"));
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_is_not_read_again_needs_a_restart() {
        let changed = ["log_level", "log_json", "client.host_volume.data.path", "client.host_volumes_dir", "tls.rpc"];
        let waiting = needing_restart(changed.map(str::to_owned).to_vec(), false);
        assert_eq!(waiting, ["log_json", "client.host_volumes_dir", "tls.rpc"]);
    }

    #[test]
    fn the_key_of_gossip_needs_a_restart_only_without_a_keyring() {
        let changed = vec!["server.encrypt".to_owned()];
        assert_eq!(needing_restart(changed.clone(), false), ["server.encrypt"]);
        assert!(needing_restart(changed, true).is_empty());
    }
}
