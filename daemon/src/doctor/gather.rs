//! Collects facts about the host. Slow probes have timeouts, and nothing here evaluates the results.
//!
//! The executor is the per-task monitor program; the helpers are the programs that create containers and download
//! images.

mod agent;
mod disk;
mod host;
mod netfilter;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use nomadd_config::{Config, Mode};
use nomadd_runtime::Runtime;

use crate::agent::require_role;
use crate::doctor::facts::{ConfigStatus, Facts};
use crate::network::TransportSecurity;
use crate::{config_check, interfaces};

/// The configuration to assume if there is none: the packages' ports and directories.
const DEFAULTS: &str = "data_dir = \"/var/lib/nomadd\"\nbind_addr = \"127.0.0.1\"\nserver {\n  enabled = true\n}\nclient {\n  enabled = true\n}\n";

/// Collects all facts; `files` are the agent's configuration.
pub fn collect_facts(files: &[PathBuf]) -> Facts {
    let (config, config_status) = load_config(files);
    let network = config.as_ref().map(|config| config.client.network.clone());
    let cni_plugin_dirs = network.as_ref().map(|network| network.cni_path.clone()).unwrap_or_default();
    let mut facts = Facts {
        distro_family: host::distro_family(),
        is_root: rustix::process::geteuid().is_root(),
        kernel_release: host::kernel_release(),
        has_overlay: host::has_overlay(),
        has_seccomp: Path::new("/proc/sys/kernel/seccomp/actions_avail").exists(),
        has_bridge: nomadd_network::fingerprint::supports_bridges(),
        cgroups: host::cgroups(),
        init_process: host::init_process_name(),
        system_bus: host::probe_system_bus(),
        missing_cni_plugins: host::missing_cni_plugins(&cni_plugin_dirs),
        cni_plugin_dirs,
        iptables: host::iptables_version(),
        missing_modules: netfilter::missing_modules(),
        firewalld: network
            .as_ref()
            .and_then(|network| netfilter::firewalld(&network.bridge_name, &network.bridge_subnet)),
        lacks_nft: nomadd_network::firewall::find_firewall_tool("nft").is_err(),
        unprotected_api_addresses: config.as_ref().map(agent::unprotected_api_addresses).unwrap_or_default(),
        missing_helpers: agent::missing_helpers(),
        clock_synchronized: host::is_clock_synchronized(),
        future_mtime_seconds: 0,
        disks: BTreeMap::new(),
        ports: Vec::new(),
        open_files: agent::open_file_limit(None),
        config_status,
        executor_search_paths: agent::executor_search_paths(),
        exposed_secrets: Vec::new(),
        missing_dirs: Vec::new(),
    };
    if let Some(config) = &config {
        let (ports, pid) = agent::ports(config);
        facts.ports = ports;
        facts.open_files = agent::open_file_limit(pid);
        facts.exposed_secrets = agent::exposed_secrets(config, files);
        facts.missing_dirs = agent::missing_dirs(config);
        facts.future_mtime_seconds = agent::state_dirs(config)
            .iter()
            .map(|directory| disk::seconds_in_future(directory))
            .max()
            .unwrap_or_default();
        facts.disks =
            agent::dirs(config).into_iter().map(|directory| (directory.clone(), disk::inspect(&directory))).collect();
    }
    facts
}

/// Loads the configuration, falling back to the defaults, and reports the result.
fn load_config(files: &[PathBuf]) -> (Option<Config>, ConfigStatus) {
    let interfaces = interfaces::read();
    let fallback = || {
        let flags = [DEFAULTS.to_owned()];
        nomadd_config::load(Mode::Normal, &[], &flags, &interfaces).ok().map(|loaded| loaded.config)
    };
    if files.is_empty() {
        return (fallback(), ConfigStatus::None);
    }
    if let Some(path) = files.iter().find(|path| path.try_exists().is_ok_and(|exists| !exists)) {
        return (fallback(), ConfigStatus::NotFound(path.clone()));
    }
    let sources = match nomadd_config::read_config_files(files) {
        Ok(sources) => sources,
        Err(problem) => return (fallback(), ConfigStatus::Unreadable(problem.to_string())),
    };
    let loaded = nomadd_config::load(Mode::Normal, &sources, &[], &interfaces);
    let checked = loaded.map_err(|problems| problems.to_string()).and_then(require_role).and_then(|loaded| {
        let warnings = config_check::check(&loaded)?;
        Ok((loaded.config, warnings))
    });
    let (config, warnings) = match checked {
        Ok(checked) => checked,
        Err(problems) => return (fallback(), ConfigStatus::Invalid(problems)),
    };
    let configuration = match TransportSecurity::new(&config, &Runtime::with_blocking_threads(1))
        .map_err(|error| nomadd_text::error_chain(&*error))
    {
        Ok(_) => ConfigStatus::Valid { paths: files.to_vec(), warnings },
        Err(problem) if rustix::process::geteuid().is_root() => ConfigStatus::Invalid(problem),
        // Private keys are usually readable only by root.
        Err(problem) => ConfigStatus::Unreadable(problem),
    };
    (Some(config), configuration)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_path_is_not_reported_as_unreadable() {
        let (_, configuration) = load_config(&["/nowhere".into()]);
        assert!(matches!(configuration, ConfigStatus::NotFound(_)), "{configuration:?}");
    }

    #[test]
    fn missing_certificates_make_the_configuration_invalid() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("agent.hcl");
        let is_valid = |tls: &str| {
            std::fs::write(&file, format!("{DEFAULTS}{tls}")).unwrap();
            matches!(load_config(std::slice::from_ref(&file)).1, ConfigStatus::Valid { .. })
        };
        assert!(is_valid(""));
        assert!(!is_valid(
            "tls { http = true, ca_file = \"/no/ca\", cert_file = \"/no/cert\", key_file = \"/no/key\" }"
        ));
    }
}
