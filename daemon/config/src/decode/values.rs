//! Checks for values that have the right type but cannot work as intended.
//!
//! A value is an error if the agent cannot start or register with it. If the agent can run, it is a warning, so that
//! an upgrade never stops an agent that ran before.

use std::net::{IpAddr, SocketAddr};
use std::path::{Component, Path};

use nomadd_model::Duration;

use super::{Block, Decoder};
use crate::agent::{Config, Mode};
use crate::files;

/// Keys that accept a relative path. The other path keys reject one.
const PATH_KEYS: [&str; 9] = [
    "plugin_dir",
    "log_file",
    "server.data_dir",
    "client.state_dir",
    "client.alloc_dir",
    "client.cni_config_dir",
    "tls.ca_file",
    "tls.cert_file",
    "tls.key_file",
];

/// Intervals at which zero would cause a busy loop.
const INTERVAL_KEYS: [&str; 6] = [
    "client.gc_interval",
    "client.server_join.retry_interval",
    "server.job_gc_interval",
    "server.min_heartbeat_ttl",
    "server.retry_interval",
    "server.server_join.retry_interval",
];

/// Durations for which zero has a meaning and a negative value has none.
const NON_NEGATIVE_DURATION_KEYS: [&str; 12] = [
    "autopilot.last_contact_threshold",
    "autopilot.server_stabilization_time",
    "client.drain_on_shutdown.deadline",
    "client.max_kill_timeout",
    "log_rotate_duration",
    "server.batch_eval_gc_threshold",
    "server.deployment_gc_threshold",
    "server.eval_gc_threshold",
    "server.failover_heartbeat_ttl",
    "server.heartbeat_grace",
    "server.job_gc_threshold",
    "server.node_gc_threshold",
];

const JOIN_KEYS: [&str; 7] = [
    "client.servers",
    "client.server_join.retry_join",
    "client.server_join.start_join",
    "server.retry_join",
    "server.start_join",
    "server.server_join.retry_join",
    "server.server_join.start_join",
];

impl Decoder {
    pub(super) fn check_values(&mut self, root: Block<'_>, config: &Config) {
        self.check_paths(root);
        self.check_durations(root);
        self.check_peer_addresses(root);
        if config.server.enabled && config.mode == Mode::Normal {
            self.check_listeners(root.block("ports"), config);
        }
        if root.block("server").number("max_heartbeats_per_second").is_some_and(|rate| rate <= 0.0) {
            let message = "\"server.max_heartbeats_per_second\" must be positive; the default, 50, is used";
            self.warn(root.block("server").position("max_heartbeats_per_second"), message.to_owned());
        }
        if config.client.enabled {
            self.check_node(root.block("client"));
            self.check_capacity(root.block("client"));
            self.check_host_networks(root.block("client"));
        }
    }

    fn check_paths(&mut self, root: Block<'_>) {
        let mut keys: Vec<(String, Block<'_>, &str)> = Vec::new();
        for path in PATH_KEYS {
            let (block, key) = root.parent_block_and_key(path);
            keys.push((path.to_owned(), block, key));
        }
        for service in ["consul", "vault"] {
            for (_, block) in root.labeled_blocks(service) {
                let names = ["ca_file", "ca_path", "cert_file", "key_file"];
                keys.extend(names.map(|key| (format!("{service}.{key}"), block, key)));
            }
        }
        let client = root.block("client");
        let cni_paths = client.text("cni_path").unwrap_or_default().split(':');
        let values = keys.iter().filter_map(|(name, block, key)| Some((name.as_str(), *block, *key, block.text(key)?)));
        for (name, block, key, value) in
            values.chain(cni_paths.map(|path| ("client.cni_path", client, "cni_path", path)))
        {
            if value.is_empty() || Path::new(value).is_absolute() {
                continue;
            }
            let resolved = files::absolute(Path::new(value));
            let message = format!(
                "{name:?} has the relative path {value:?}, which resolves to {resolved:?} here and to another path if \
                 the agent starts in another directory; use an absolute path"
            );
            self.warn(block.position(key), message);
        }
    }

    fn check_durations(&mut self, root: Block<'_>) {
        let rules = [
            (&INTERVAL_KEYS[..], Duration(1), "must be positive"),
            (&NON_NEGATIVE_DURATION_KEYS[..], Duration(0), "must not be negative"),
        ];
        for (paths, min, rule) in rules {
            for path in paths {
                let (block, key) = root.parent_block_and_key(path);
                let value = block.duration(key, min);
                if value < min {
                    self.warn(
                        block.position(key),
                        format!("{path:?} {rule}, but is {value}; remove it to use the default"),
                    );
                }
            }
        }
    }

    fn check_peer_addresses(&mut self, root: Block<'_>) {
        for path in JOIN_KEYS {
            let (block, key) = root.parent_block_and_key(path);
            for (index, text) in block.strings(key).iter().enumerate() {
                let is_command_or_auto_join =
                    text.starts_with("exec:") || text.starts_with("exec=") || text.contains("provider=");
                // The entry is not quoted, because a URL may contain a password.
                if !is_command_or_auto_join && !is_host_and_port(text) {
                    let message = format!(
                        "entry {} of {path:?} can never be reached; each entry must be one HOST or HOST:PORT, without \
                         a scheme or template",
                        index + 1
                    );
                    self.warn(block.position(key), message);
                }
            }
        }
        let advertise = root.block("advertise");
        for key in ["http", "rpc", "serf"] {
            let Some(text) = advertise.text(key).filter(|text| !text.is_empty() && !text.contains("{{")) else {
                continue;
            };
            let ip = text.parse::<SocketAddr>().map(|address| address.ip()).or_else(|_| text.parse::<IpAddr>());
            if ip.is_ok_and(|ip| ip.is_unspecified()) || !text.split_whitespace().all(is_host_and_port) {
                let message = format!(
                    "other agents cannot reach \"advertise.{key}\" = {text:?}; use HOST or HOST:PORT of this host"
                );
                self.warn(advertise.position(key), message);
            }
        }
    }

    fn check_listeners(&mut self, ports: Block<'_>, config: &Config) {
        let serf = config.serf_addresses.get(..1).unwrap_or_default();
        let listeners = [("http", &config.http_addresses[..]), ("rpc", &config.rpc_addresses[..]), ("serf", serf)];
        for (index, (first, addresses)) in listeners.iter().enumerate() {
            for (second, other_addresses) in &listeners[index + 1..] {
                let Some(conflict) =
                    addresses.iter().find(|a| other_addresses.iter().any(|b| addresses_overlap(**a, *b)))
                else {
                    continue;
                };
                let key = if ports.entry(second).is_some() { second } else { first };
                let message = format!(
                    "\"ports.{first}\" and \"ports.{second}\" are both {}; give each listener its own port",
                    conflict.port()
                );
                self.error(ports.position(key), message);
            }
        }
    }

    fn check_node(&mut self, client: Block<'_>) {
        for path in ["reservable_cores", "reserved.cores"] {
            let (block, key) = client.parent_block_and_key(path);
            if let Some(text) = block.text(key).filter(|text| !is_core_list(text)) {
                let message = format!("\"client.{path}\" must be a list of cores such as \"0-2,7\", not {text:?}");
                self.error(block.position(key), message);
            }
        }
        let pool = client.text("node_pool").unwrap_or_default();
        let is_valid_name =
            pool.len() <= 128 && pool.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        if !is_valid_name || pool == "all" {
            let message = format!(
                "a node cannot register in \"client.node_pool\" = {pool:?}; use a name other than \"all\" with up to \
                 128 letters, digits, dashes and underscores"
            );
            self.error(client.position("node_pool"), message);
        }
        let is_valid = |path: &&String| {
            let path = Path::new(path);
            path.is_absolute() && path.components().all(|part| part != Component::ParentDir)
        };
        for (source, target) in &client.string_map("chroot_env") {
            if let Some(path) = [source, target].into_iter().find(|path| !is_valid(path)) {
                let message = format!("\"client.chroot_env\": {path:?} must be an absolute path without \"..\"");
                self.error(client.block("chroot_env").position(source), message);
            }
        }
    }

    fn check_capacity(&mut self, client: Block<'_>) {
        let reserved = client.block("reserved");
        for (key, total_key) in [("cpu", "cpu_total_compute"), ("memory", "memory_total_mb"), ("disk", "disk_total_mb")]
        {
            if let (Some(amount), Some(total)) = (reserved.number(key), client.number(total_key))
                && total > 0.0
                && amount >= total
            {
                let message = format!(
                    "\"client.reserved.{key}\" ({amount}) leaves nothing of \"client.{total_key}\" ({total}), so no \
                     allocation fits on this node"
                );
                self.warn(reserved.position(key), message);
            }
        }
        for key in ["gc_disk_usage_threshold", "gc_inode_usage_threshold"] {
            if let Some(percent) = client.number(key).filter(|percent| !(0.0..=100.0).contains(percent)) {
                let effect = if percent < 0.0 { "always" } else { "never" };
                let message = format!("\"client.{key}\" is a percentage, so {percent} is {effect} reached");
                self.warn(client.position(key), message);
            }
        }
    }

    fn check_host_networks(&mut self, client: Block<'_>) {
        for (name, network) in client.labeled_blocks("host_network") {
            let cidr = network.text("cidr").unwrap_or_default();
            if cidr.is_empty() && network.text("interface").is_none_or(str::is_empty) {
                let message = format!("host_network {name:?} matches no address; set \"cidr\" or \"interface\"");
                self.warn(client.block("host_network").position(name), message);
            }
            if let Some(range) = cidr.split(',').map(str::trim).find(|range| !range.is_empty() && !is_cidr(range)) {
                let message = format!(
                    "host_network {name:?}: \"cidr\" {range:?} matches no address; use a range such as \"10.0.0.0/8\""
                );
                self.warn(network.position("cidr"), message);
            }
        }
    }
}

/// Port 0 never overlaps, because the kernel picks a free port for it.
fn addresses_overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let covers = |wildcard: SocketAddr, other: SocketAddr| {
        wildcard.ip().is_unspecified() && wildcard.is_ipv4() == other.is_ipv4()
    };
    a.port() != 0 && a.port() == b.port() && (a.ip() == b.ip() || covers(a, b) || covers(b, a))
}

fn is_host_and_port(text: &str) -> bool {
    if text.parse::<SocketAddr>().is_ok() || text.trim_matches(['[', ']']).parse::<IpAddr>().is_ok() {
        return true;
    }
    let (host, port) = text.split_once(':').unwrap_or((text, "1"));
    let is_valid_name = !host.is_empty() && host.chars().all(|c| c.is_alphanumeric() || matches!(c, '.' | '-' | '_'));
    is_valid_name && port.parse::<u16>().is_ok()
}

fn is_core_list(text: &str) -> bool {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).all(|part| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        matches!((first.parse::<u16>(), last.parse::<u16>()), (Ok(first), Ok(last)) if first <= last)
    })
}

/// A single address counts as a range.
fn is_cidr(text: &str) -> bool {
    let (address, length) = text.split_once('/').unwrap_or((text, "0"));
    address.parse::<IpAddr>().is_ok() && length.parse::<u32>().is_ok()
}
