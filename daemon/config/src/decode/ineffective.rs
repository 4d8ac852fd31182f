//! Warns about keys that have no effect because of their value or because of other keys.

use super::{Block, Decoder};
use crate::agent::Config;

/// The entries of `client.options` that the client reads.
const CLIENT_OPTIONS: [&str; 14] = [
    "driver.allowlist",
    "driver.blacklist",
    "driver.denylist",
    "driver.raw_exec.enable",
    "driver.whitelist",
    "env.blacklist",
    "env.denylist",
    "fingerprint.allowlist",
    "fingerprint.blacklist",
    "fingerprint.denylist",
    "fingerprint.whitelist",
    "user.blacklist",
    "user.checked_drivers",
    "user.denylist",
];

/// Boolean keys for which nomadd always behaves as if they were `true`.
const ALWAYS_TRUE: [(&str, &str); 5] = [
    ("client.cpu_disable_dmidecode", "dmidecode is never run"),
    ("client.no_host_uuid", "a node ID is always random"),
    ("disable_anonymous_signature", "nomadd never checks for updates"),
    ("disable_update_check", "nomadd never checks for updates"),
    ("telemetry.prometheus_metrics", "/v1/metrics?format=prometheus is always served"),
];

impl Decoder {
    pub(super) fn warn_about_ineffective_keys(&mut self, root: Block<'_>, config: &Config) {
        for (path, reason) in ALWAYS_TRUE {
            let (block, key) = root.parent_block_and_key(path);
            if !block.bool_or(key, true) {
                self.warn(block.position(key), format!("{path:?} = false has no effect: {reason}"));
            }
        }
        self.check_disabled_blocks(root, config);
        self.check_dependent_keys(root, config);
        self.check_client_options(root.block("client").block("options"));
    }

    /// A block with settings but without its `enabled` key is probably a mistake. `enabled = false` is deliberate.
    fn check_disabled_blocks(&mut self, root: Block<'_>, config: &Config) {
        // A configuration that enables neither server nor client is partial, and another file may enable the block.
        if !config.server.enabled && !config.client.enabled {
            return;
        }
        let roles = [("server", config.server.enabled), ("client", config.client.enabled), ("acl", config.acl.enabled)];
        let disabled = roles.into_iter().filter(|(_, enabled)| !enabled).map(|(name, _)| (name, root.block(name)));
        for (name, block) in disabled.chain(root.labeled_blocks("vault").map(|(_, block)| ("vault", block))) {
            if block.entry("enabled").is_none() && block.keys().next().is_some() {
                let message = format!("the {name:?} block has no effect on this agent without enabled = true");
                self.warn(root.position(name), message);
            }
        }
        if !config.server.enabled && root.entry("autopilot").is_some() {
            self.warn(root.position("autopilot"), "the \"autopilot\" block has no effect on a client".to_owned());
        }
    }

    fn check_dependent_keys(&mut self, root: Block<'_>, config: &Config) {
        let (client, tls, discovery) = (root.block("client"), &config.tls, &config.discovery);
        let is_true = |key: &str| root.block("discovery").bool_or(key, false);
        let rules: [(bool, &[&str], &str); 9] = [
            (
                config.log.file.is_none(),
                &["log_rotate_duration", "log_rotate_bytes", "log_rotate_max_files"],
                "without \"log_file\"",
            ),
            (
                !tls.http && !tls.rpc,
                &["tls.ca_file", "tls.cert_file", "tls.key_file", "tls.tls_cipher_suites", "tls.tls_min_version"],
                "without \"tls.http\" or \"tls.rpc\"; traffic is not encrypted",
            ),
            (tls.rpc_upgrade_mode && !tls.rpc, &["tls.rpc_upgrade_mode"], "without \"tls.rpc\""),
            (
                config.server.authoritative_region.is_empty() && !config.acl.replication_token.0.is_empty(),
                &["acl.replication_token"],
                "without \"server.authoritative_region\"",
            ),
            (
                !config.client.reserved.cores.is_empty(),
                &["client.reserved.cpu"],
                "together with \"client.reserved.cores\"",
            ),
            (
                client.block("template").entry("function_denylist").is_some(),
                &["client.template.function_blacklist"],
                "together with \"function_denylist\"; merge the lists",
            ),
            (is_true("task_dns") && !discovery.task_dns, &["discovery.task_dns"], "while DNS is off"),
            (
                is_true("systemd_resolved") && !discovery.systemd_resolved,
                &["discovery.systemd_resolved"],
                "while DNS is off",
            ),
            (
                discovery.consul_kv_writes && discovery.consul_api.is_none(),
                &["discovery.consul_kv_writes"],
                "while the Consul API is off",
            ),
        ];
        for (_, paths, reason) in rules.into_iter().filter(|(applies, ..)| *applies) {
            for path in paths {
                let (block, key) = root.parent_block_and_key(path);
                if block.entry(key).is_some() {
                    self.warn(block.position(key), format!("{path:?} has no effect {reason}"));
                }
            }
        }
        if config.consul.is_none() {
            let consul = root.block("consul").block("default");
            let keys = ["token", "auth", "timeout", "ssl", "verify_ssl", "ca_file", "cert_file", "key_file"];
            for key in keys.into_iter().filter(|key| consul.entry(key).is_some()) {
                self.warn(consul.position(key), format!("\"consul.{key}\" has no effect without \"consul.address\""));
            }
        }
        for name in root.block("consul").keys().filter(|name| *name != "default") {
            let message =
                format!("the consul block named {name:?} has no effect: only the cluster \"default\" is used");
            self.warn(root.block("consul").position(name), message);
        }
    }

    fn check_client_options(&mut self, options: Block<'_>) {
        for name in options.keys().filter(|name| !CLIENT_OPTIONS.contains(name)) {
            let hint = match nomadd_text::closest_match(name, CLIENT_OPTIONS) {
                Some(suggestion) => format!("; did you mean {suggestion:?}?"),
                None if name.starts_with("docker.") => "; configure the driver in plugin \"docker\"".to_owned(),
                None => String::new(),
            };
            self.warn(options.position(name), format!("the client option {name:?} has no effect{hint}"));
        }
        let key = "driver.raw_exec.enable";
        if let Some(value) = options.text(key).filter(|value| !matches!(*value, "1" | "true" | "0" | "false")) {
            let message = format!("the client option {key:?} = {value:?} has no effect; use \"true\" or \"1\"");
            self.warn(options.position(key), message);
        }
    }
}
