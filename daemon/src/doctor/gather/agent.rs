//! Facts that depend on the agent's configuration: ports and their owners, directories, and exposed secrets.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use nomadd_config::Config;
use nomadd_network::ports::{ListeningSockets, Protocol};

use crate::data_dir::DataDirs;
use crate::doctor::facts::{OpenFileLimit, Port, PortOwner};

/// The agent's process name.
const AGENT_PROCESS_NAME: &str = "nomadd";

/// The agent's ports, and its PID if it is running.
pub fn ports(config: &Config) -> (Vec<Port>, Option<u32>) {
    let mut pid = None;
    let mut check = |name: &str, addresses: &[SocketAddr], protocols: &[Protocol]| -> Vec<Port> {
        let listeners = ListeningSockets::read(protocols);
        let probe_port = |address: &SocketAddr| {
            let owner = listeners.find_owner(address.ip(), address.port()).map(|owner| {
                let agent_process = owner.process.as_ref().filter(|(_, program)| program == AGENT_PROCESS_NAME);
                pid = pid.or(agent_process.map(|(id, _)| *id));
                PortOwner {
                    description: owner.to_string(),
                    is_agent: owner.process.as_ref().map(|_| agent_process.is_some()),
                }
            });
            Port { name: name.to_owned(), address: address.to_string(), owner }
        };
        addresses.iter().map(probe_port).collect()
    };
    let mut ports = check("http", &config.http_addresses, &[Protocol::Tcp]);
    if config.server.enabled {
        ports.extend(check("rpc", &config.rpc_addresses, &[Protocol::Tcp]));
        ports.extend(check("serf", &config.serf_addresses, &[Protocol::Tcp, Protocol::Udp]));
    }
    (ports, pid)
}

/// The paths searched for the executor (the per-task monitor program), if it was not found.
pub fn executor_search_paths() -> Vec<PathBuf> {
    let configured = std::env::var_os("NOMADD_EXECUTOR").map(PathBuf::from);
    nomadd_runtime::helper_binary::find("nomadd-executor", configured).err().unwrap_or_default()
}

/// A message for each missing container or artifact helper binary.
pub fn missing_helpers() -> Vec<String> {
    let find =
        |name, variable| nomadd_runtime::helper_binary::find(name, std::env::var_os(variable).map(PathBuf::from));
    // The launcher, which creates containers, is in the executor's directory. A missing executor is reported
    // separately.
    let executor = find("nomadd-executor", "NOMADD_EXECUTOR").ok();
    let launcher = executor.and_then(|executor| nomadd_supervisor::launcher_program(&executor).err());
    // This binary contains the image helper, which downloads images and artifacts, so it can be missing only if the
    // environment names another one.
    let image = std::env::var_os("NOMADD_IMAGE").and_then(|_| find("nomadd-image", "NOMADD_IMAGE").err());
    let helpers = [("nomadd-launcher", launcher), ("nomadd-image", image)];
    helpers
        .into_iter()
        .filter_map(|(name, search_paths)| Some(nomadd_runtime::helper_binary::not_found_message(name, &search_paths?)))
        .collect()
}

/// The non-loopback addresses at which the API requires neither a token nor a client certificate.
pub fn unprotected_api_addresses(config: &Config) -> Vec<String> {
    let is_protected = config.acl.enabled || (config.tls.http && config.tls.verify_https_client);
    let unprotected =
        config.http_addresses.iter().filter(|address| !is_protected && !address.ip().to_canonical().is_loopback());
    unprotected.map(ToString::to_string).collect()
}

/// The open file limit of a process, or of this process if `pid` is `None`.
pub fn open_file_limit(pid: Option<u32>) -> OpenFileLimit {
    let process = pid.map_or_else(|| "self".to_owned(), |pid| pid.to_string());
    let text = fs::read_to_string(format!("/proc/{process}/limits")).unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap_or_default();
    let soft = line.split_ascii_whitespace().next().unwrap_or_default();
    let soft = if soft == "unlimited" { u64::MAX } else { soft.parse().unwrap_or(0) };
    OpenFileLimit { soft, is_agent_limit: pid.is_some() && soft > 0 }
}

/// The directories that the agent writes to.
pub fn dirs(config: &Config) -> BTreeSet<PathBuf> {
    let configured = [
        config.data_dir.clone(),
        config.server.data_dir.clone().filter(|_| config.server.enabled),
        config.client.state_dir.clone().filter(|_| config.client.enabled),
        config.client.alloc_dir.clone().filter(|_| config.client.enabled),
    ];
    configured.into_iter().flatten().collect()
}

/// The directories that only the agent writes to. Files of tasks, images and mounts can have any timestamps.
pub fn state_dirs(config: &Config) -> [PathBuf; 2] {
    let dirs = DataDirs::with_root(config.data_dir.as_deref().unwrap_or(Path::new("/")), config);
    [dirs.server, dirs.client_state.join("allocations")]
}

/// Files with secrets that every user may read.
pub fn exposed_secrets(config: &Config, files: &[PathBuf]) -> Vec<(PathBuf, String)> {
    let mut exposed = Vec::new();
    let is_world_readable = |path: &Path| {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let mode = fs::metadata(&path).map(|metadata| metadata.permissions().mode()).unwrap_or(0);
        // A directory without execute permission for others protects its files.
        let is_reachable = path
            .ancestors()
            .skip(1)
            .all(|directory| fs::metadata(directory).is_ok_and(|metadata| metadata.permissions().mode() & 0o001 != 0));
        mode & 0o004 != 0 && is_reachable
    };
    if let Some(key) = config.tls.key_file.as_ref().filter(|path| is_world_readable(path)) {
        exposed.push((key.clone(), "the TLS private key".to_owned()));
    }
    if !config.server.encrypt.0.is_empty() {
        let sources = nomadd_config::read_config_files(files).unwrap_or_default();
        // Search the text, because the configuration does not record which file set a key.
        let with_key = sources.iter().filter(|source| source.text.contains(&config.server.encrypt.0));
        let readable = with_key.map(|source| PathBuf::from(&source.name)).filter(|path| is_world_readable(path));
        exposed.extend(readable.map(|path| (path, "the gossip key (server.encrypt)".to_owned())));
    }
    exposed
}

/// Configured directories that do not exist.
pub fn missing_dirs(config: &Config) -> Vec<(String, PathBuf)> {
    let volumes = config.client.host_volumes.iter().filter(|_| config.client.enabled);
    let missing = volumes.filter(|(_, volume)| !volume.path.exists());
    missing.map(|(name, volume)| (format!("host_volume {name:?}"), volume.path.clone())).collect()
}

#[cfg(test)]
mod tests {
    use nomadd_config::{Interfaces, Mode};

    use super::*;

    #[test]
    fn non_loopback_api_is_unprotected_without_acls_or_client_certificates() {
        let flags = ["data_dir = \"/data\"\nbind_addr = \"127.0.0.1\"\nclient {\n  enabled = true\n}\n".to_owned()];
        let mut config = nomadd_config::load(Mode::Normal, &[], &flags, &Interfaces::default()).unwrap().config;
        assert!(unprotected_api_addresses(&config).is_empty());
        config.http_addresses.push("0.0.0.0:4646".parse().unwrap());
        config.tls.http = true;
        assert_eq!(unprotected_api_addresses(&config), ["0.0.0.0:4646"], "TLS alone admits everyone");
        config.tls.verify_https_client = true;
        assert!(unprotected_api_addresses(&config).is_empty());
        (config.tls.http, config.acl.enabled) = (false, true);
        assert!(unprotected_api_addresses(&config).is_empty());
    }

    #[test]
    fn the_clock_check_ignores_files_of_tasks_and_images() {
        let flags = ["data_dir = \"/data\"\nclient {\n  enabled = true\n}\n".to_owned()];
        let config = nomadd_config::load(Mode::Normal, &[], &flags, &Interfaces::default()).unwrap().config;
        assert_eq!(state_dirs(&config), ["/data/server", "/data/client/allocations"].map(PathBuf::from));
    }
}
