//! Checks of a loaded configuration that need other crates, for start-up and `config validate`.

use std::os::unix::fs::PermissionsExt as _;

use nomadd_config::{Config, LoadedConfig};
use nomadd_discovery::external_consul::{HttpClient, SetupError};
use nomadd_driver::{DriverConfig, DriverRegistry};
use nomadd_gossip::GossipKey;
use nomadd_runtime::Runtime;
use nomadd_text::error_chain;

use crate::network::TransportSecurity;
use crate::{driver_config, integrations};

const STARTUP_BLOCKED_NOTE: &str = "the agent does not start until this is fixed";

/// A warning for each Nomad plugin binary in `plugin_dir`.
fn unloadable_plugin_warnings(config: &Config) -> Vec<String> {
    let Some(directory) = &config.plugin_dir else { return Vec::new() };
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let is_executable = |entry: &std::fs::DirEntry| {
        entry.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
    };
    let message = |entry: std::fs::DirEntry| {
        let path = entry.path();
        format!("{} is a Nomad plugin, which this agent cannot load; it is ignored", path.display())
    };
    entries.filter(is_executable).map(message).collect()
}

/// Checks the driver blocks and the gossip key, which the configuration loader cannot check. Returns all warnings.
pub fn check(loaded: &LoadedConfig) -> Result<Vec<String>, String> {
    let server = &loaded.config.server;
    if server.enabled && !server.encrypt.0.is_empty() {
        GossipKey::from_base64(&server.encrypt.0).map_err(|error| error.to_string())?;
    }
    let mut warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    warnings.extend(
        driver_config::apply(&loaded.config, &mut DriverConfig::default()).map_err(|error| error_chain(&*error))?,
    );
    warnings.extend(unloadable_plugin_warnings(&loaded.config));
    warnings.extend(ineffective_drain_warning(&loaded.config));
    warnings.extend(invalid_response_headers(&loaded.config));
    Ok(warnings)
}

/// Like [`check`], plus the checks that an agent otherwise makes while starting: builds the drivers and reads the
/// certificates.
///
/// Values that work on no host are errors. Missing files are warnings, because the configuration may be meant for
/// another host or be checked by a user who cannot read them.
pub fn check_without_starting(loaded: &LoadedConfig) -> Result<Vec<String>, String> {
    let (config, mut warnings) = (&loaded.config, check(loaded)?);
    let mut endpoints =
        Vec::from_iter(integrations::consul_config(config).map(|consul| ("consul".to_owned(), consul.endpoint)));
    if config.client.enabled {
        let mut drivers = DriverConfig::default();
        driver_config::apply(config, &mut drivers).map_err(|error| error_chain(&*error))?;
        DriverRegistry::new(&drivers).map_err(|error| error_chain(&error))?;
        let vaults = integrations::vault_configs(config).into_iter();
        endpoints.extend(vaults.map(|vault| (format!("vault {:?}", vault.name), vault.endpoint)));
        let missing =
            config.client.host_volumes.iter().filter(|(_, volume)| matches!(volume.path.try_exists(), Ok(false)));
        warnings.extend(missing.map(|(name, volume)| {
            format!(
                "host_volume {name:?}: {} does not exist; the volume is not offered until it does",
                volume.path.display()
            )
        }));
    }
    for (block, endpoint) in endpoints {
        match HttpClient::new(&endpoint) {
            Ok(_) => {}
            Err(error @ SetupError::File { .. }) => warnings.push(format!("{block}: {error}; {STARTUP_BLOCKED_NOTE}")),
            Err(error) => return Err(format!("{block}: {error}")),
        }
    }
    if let Err(error) = TransportSecurity::new(config, &Runtime::with_blocking_threads(1)) {
        warnings.push(format!("{}; {STARTUP_BLOCKED_NOTE}", error_chain(&*error)));
    }
    Ok(warnings)
}

/// A warning for each configured response header that HTTP cannot carry.
fn invalid_response_headers(config: &Config) -> Vec<String> {
    let invalid = config.response_headers.iter().filter(|(name, value)| !nomadd_http::is_valid_header(name, value));
    let warning = |(name, _)| {
        format!(
            "http_api_response_headers: {name:?} is not sent: its name or value has a character that HTTP does not allow"
        )
    };
    invalid.map(warning).collect()
}

/// A warning if stopping the service would not trigger `drain_on_shutdown`.
fn ineffective_drain_warning(config: &Config) -> Option<String> {
    (config.client.enabled && config.client.drain_on_shutdown.is_some() && !config.leave_on_interrupt).then(|| {
        "client.drain_on_shutdown has no effect on `systemctl stop nomadd` without leave_on_interrupt = true".to_owned()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::component_config::tests::load_client_config;

    #[test]
    fn unknown_plugins_cause_a_warning() {
        let text =
            "plugin \"nvidia\" {\n}\nplugin \"docker\" {\n  config {\n    infra_image = \"x\"\n  }\n}\nnam = \"x\"\n";
        let warnings = check(&load_client_config(text)).unwrap();
        for expected in
            ["unknown key \"nam\"", "\"infra_image\" has no effect", "plugin \"nvidia\": this agent has no such driver"]
        {
            assert!(warnings.iter().any(|warning| warning.contains(expected)), "{expected:?} is not in {warnings:?}");
        }
        check(&load_client_config("plugin \"qemu\" {\n  config {\n    image = \"x\"\n  }\n}\n")).unwrap_err();
    }

    #[test]
    fn a_drain_that_no_signal_triggers_causes_a_warning() {
        let drain_config = "client {\n  drain_on_shutdown {\n    deadline = \"5m\"\n  }\n}\n";
        let is_reported = |text: &str| {
            let warnings = check(&load_client_config(text)).unwrap();
            warnings.iter().any(|warning| warning.contains("client.drain_on_shutdown has no effect"))
        };
        assert!(is_reported(drain_config) && !is_reported(""));
        assert!(!is_reported(&format!("leave_on_interrupt = true\n{drain_config}")));
        assert!(is_reported(&format!("leave_on_terminate = true\n{drain_config}")), "systemd sends the other signal");
    }

    #[test]
    fn an_invalid_gossip_key_is_rejected_without_leaking_it() {
        let check_key = |key: &str| {
            check(&load_client_config(&format!("server {{\n  enabled = true\n  encrypt = \"{key}\"\n}}\n")))
        };
        let error = check_key("c2hvcnQ=").unwrap_err();
        assert!(error.contains("`encrypt`) has 5 bytes") && !error.contains("c2hvcnQ"), "{error}");
        check_key("cg8StVXbQJ0gPvMd9o7yrg==").unwrap();
    }

    #[test]
    fn driver_values_that_stop_the_client_are_errors() {
        let text = "plugin \"raw_exec\" {\n  config {\n    denied_host_uids = \"root\"\n  }\n}\n";
        let error = check_without_starting(&load_client_config(text)).unwrap_err();
        assert!(error.contains("raw_exec") && error.contains("denied_host_uids"), "{error}");
    }

    #[test]
    fn missing_files_and_invalid_headers_are_warnings() {
        let text = r#"
            client { host_volume "share" { path = "/nowhere/share" } }
            tls { http = true, ca_file = "/nowhere/ca", cert_file = "/nowhere/cert", key_file = "/nowhere/key" }
            http_api_response_headers { "X Frame" = "deny" }
        "#;
        let warnings = check_without_starting(&load_client_config(text)).unwrap().join("\n");
        for expected in ["/nowhere/share does not exist", "the tls block", "\"X Frame\" is not sent"] {
            assert!(warnings.contains(expected), "{expected:?} is not in {warnings}");
        }
        assert!(!warnings.contains("os error"), "{warnings}");
    }
}
