//! Reloads the configuration on SIGHUP. The log level, TLS certificates and settings, and host volumes change at once.
//! Other changed keys are logged, because they need a restart.

use nomadd_client::Client;
use nomadd_config::{Config, RawConfig, Tls};
use nomadd_runtime::log::{Level, Log};

use crate::agent;
use crate::cli::AgentOptions;
use crate::network::TransportSecurity;
use crate::{component_config, config_check, interfaces};

/// The reloadable keys. A block includes all its keys.
const RELOADABLE_KEYS: [&str; 7] = [
    "log_level",
    "tls.ca_file",
    "tls.cert_file",
    "tls.key_file",
    "tls.tls_cipher_suites",
    "tls.tls_min_version",
    "client.host_volume",
];

/// The state needed to reload the configuration.
pub struct Reloader {
    /// The files and flags to load.
    pub options: AgentOptions,
    /// The merged keys and values at start-up, before decoding.
    pub initial_raw_config: RawConfig,
    /// The configuration in use.
    pub config: Config,
    /// The agent's log.
    pub log: Log,
    /// The TLS settings.
    pub security: TransportSecurity,
    /// The client, if there is one.
    pub client: Option<Client>,
}

impl Reloader {
    /// Reloads the configuration. An invalid part is logged and keeps its old value.
    pub async fn run(&self) {
        agent::print_line(format_args!("==> Reloading configuration..."));
        let loaded = match agent::load_config(&self.options, &interfaces::read()) {
            Ok(loaded) => loaded,
            Err(problems) => {
                return tracing::error!("cannot reload the configuration; keeping the old one: {problems}");
            }
        };
        match config_check::check(&loaded) {
            Ok(warnings) => warnings.iter().for_each(|warning| tracing::warn!("configuration: {warning}")),
            Err(problem) => tracing::warn!("configuration: the agent would not start with it: {problem}"),
        }
        let new = loaded.config;
        // Enabling or disabling TLS needs a restart.
        let tls = Tls { http: self.config.tls.http, rpc: self.config.tls.rpc, ..new.tls };
        if let Err(error) = self.security.reload(&tls) {
            tracing::error!("cannot reload the certificates; keeping the old ones: {error:#}");
        }
        if let Some(client) = &self.client {
            let diff = client.reload_host_volumes(component_config::host_volumes(&new.client)).await;
            if !diff.changed.is_empty() {
                tracing::info!("host volumes added or changed: {}", diff.changed.join(", "));
            }
            if !diff.removed.is_empty() {
                tracing::info!("host volumes removed; running tasks keep their mounts: {}", diff.removed.join(", "));
            }
        }
        let level = Level::parse(&new.log.level).unwrap_or_default();
        self.log.set_level(level);
        // A server that started with a key has written its keyring.
        let has_keyring = !self.config.server.encrypt.0.is_empty();
        let pending_restart = keys_needing_restart(self.initial_raw_config.differences(&loaded.raw), has_keyring);
        if !pending_restart.is_empty() {
            tracing::warn!("these keys have changed and need a restart of the agent: {}", pending_restart.join(", "));
        }
        tracing::info!(%level, "configuration reloaded");
    }
}

/// The changed keys that need a restart. `server.encrypt` is excluded if there is a gossip keyring, which overrides it
/// even after a restart.
fn keys_needing_restart(mut changed: Vec<String>, has_keyring: bool) -> Vec<String> {
    let is_reloadable = |key: &str| {
        RELOADABLE_KEYS
            .iter()
            .any(|reloadable| key.strip_prefix(reloadable).is_some_and(|rest| rest.is_empty() || rest.starts_with('.')))
    };
    changed.retain(|key| !(is_reloadable(key) || has_keyring && key == "server.encrypt"));
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_keys_that_are_not_reloadable_need_a_restart() {
        let changed = ["log_level", "log_json", "client.host_volume.data.path", "client.host_volumes_dir", "tls.rpc"];
        let pending_restart = keys_needing_restart(changed.map(str::to_owned).to_vec(), false);
        assert_eq!(pending_restart, ["log_json", "client.host_volumes_dir", "tls.rpc"]);
    }

    #[test]
    fn the_gossip_key_needs_a_restart_only_without_a_keyring() {
        let changed = vec!["server.encrypt".to_owned()];
        assert_eq!(keys_needing_restart(changed.clone(), false), ["server.encrypt"]);
        assert!(keys_needing_restart(changed, true).is_empty());
    }
}
