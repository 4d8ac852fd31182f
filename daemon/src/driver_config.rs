//! Reads the drivers' settings from `plugin` blocks and `client.options`.

use std::collections::BTreeSet;

use anyhow::Context as _;
use nomadd_config::Config;
use nomadd_driver::DriverConfig;
use nomadd_driver::registry::{DriverFilter, DriverState};
use serde_json::Value;

/// The `plugin` block names of the container driver, which replaces Nomad's docker and podman drivers.
const CONTAINER_PLUGINS: [&str; 4] = ["docker", "oci", "podman", "nomad-driver-podman"];
/// The `plugin` block names of the other drivers.
const PROCESS_PLUGINS: [&str; 5] = ["raw_exec", "exec", "java", "qemu", "mock_driver"];

/// Applies the `plugin` blocks and legacy options such as `driver.raw_exec.enable` to `drivers`. Returns a warning for
/// each setting without effect.
pub fn apply(config: &Config, drivers: &mut DriverConfig) -> anyhow::Result<Vec<String>> {
    let mut warnings = Vec::new();
    let option_list = |names: [&str; 2]| -> BTreeSet<String> {
        let list = names.iter().find_map(|name| config.client.options.get(*name)).map_or("", String::as_str);
        list.split(',').map(str::trim).filter(|name| !name.is_empty()).map(str::to_owned).collect()
    };
    drivers.filter = DriverFilter {
        allowed: option_list(["driver.allowlist", "driver.whitelist"]),
        denied: option_list(["driver.denylist", "driver.blacklist"]),
    };
    if config.client.options.get("driver.raw_exec.enable").is_some_and(|value| value == "1" || value == "true") {
        drivers.raw_exec.enabled = true;
    }
    for isolation in [&mut drivers.exec, &mut drivers.java] {
        isolation.chroot_env.clone_from(&config.client.chroot_env);
    }
    let mut container_plugins = config.plugins.keys().filter(|name| CONTAINER_PLUGINS.contains(&name.as_str()));
    if let (Some(first), Some(second)) = (container_plugins.next(), container_plugins.next()) {
        anyhow::bail!(
            "plugin {first:?} and plugin {second:?} configure the same driver, which runs all containers; merge them \
             into one plugin \"docker\" block"
        );
    }
    for (driver, settings) in &config.plugins {
        if CONTAINER_PLUGINS.contains(&driver.as_str()) {
            let (docker, docker_warnings) = nomadd_driver::DockerConfig::read(driver, settings)?;
            drivers.docker = docker;
            warnings.extend(docker_warnings);
            continue;
        }
        if !PROCESS_PLUGINS.contains(&driver.as_str()) {
            warnings.push(format!(
                "plugin {driver:?}: this agent has no such driver or device, so the block has no effect"
            ));
            continue;
        }
        let Value::Object(settings) = settings else { continue };
        for (key, value) in settings {
            let location = format!("plugin {driver:?}: config key {key:?}");
            let as_bool = || value.as_bool().with_context(|| format!("{location} must be true or false, not {value}"));
            let as_string = || {
                value.as_str().map(str::to_owned).with_context(|| format!("{location} must be a string, not {value}"))
            };
            let as_strings = || {
                let names = value.as_array().map(|list| list.iter().map(|name| name.as_str().map(str::to_owned)));
                names
                    .and_then(Iterator::collect::<Option<Vec<String>>>)
                    .with_context(|| format!("{location} must be a list of strings, not {value}"))
            };
            match (driver.as_str(), key.as_str()) {
                ("raw_exec", "enabled") => drivers.raw_exec.enabled = as_bool()?,
                ("raw_exec", "denied_host_uids") => drivers.raw_exec.denied_host_uids = as_string()?,
                ("raw_exec", "denied_host_gids") => drivers.raw_exec.denied_host_gids = as_string()?,
                ("raw_exec", "denied_envvars") => drivers.raw_exec.denied_envvars = as_strings()?,
                ("exec", "no_pivot_root") => drivers.exec.no_pivot_root = as_bool()?,
                ("exec", "denied_host_uids") => drivers.exec.denied_host_uids = as_string()?,
                ("exec", "denied_host_gids") => drivers.exec.denied_host_gids = as_string()?,
                ("exec" | "java", "default_pid_mode" | "default_ipc_mode" | "allow_caps") => {
                    let isolation = if driver == "exec" { &mut drivers.exec } else { &mut drivers.java };
                    match key.as_str() {
                        "default_pid_mode" => isolation.default_pid_mode = as_string()?,
                        "default_ipc_mode" => isolation.default_ipc_mode = as_string()?,
                        _ => isolation.allow_caps = Some(as_strings()?),
                    }
                }
                ("exec", _) => anyhow::bail!(
                    "{location} is unknown; no_pivot_root, default_pid_mode, default_ipc_mode, allow_caps, \
                     denied_host_uids and denied_host_gids are known"
                ),
                ("qemu", "image_paths") => drivers.qemu.image_paths = as_strings()?,
                ("qemu", "args_allowlist") => drivers.qemu.args_allowlist = as_strings()?,
                ("qemu", "emulators_allowlist") => drivers.qemu.emulators_allowlist = as_strings()?,
                ("qemu", _) => {
                    anyhow::bail!(
                        "{location} is unknown; image_paths, args_allowlist and emulators_allowlist are known"
                    )
                }
                ("java", _) => {
                    anyhow::bail!("{location} is unknown; default_pid_mode, default_ipc_mode and allow_caps are known")
                }
                ("raw_exec", "no_cgroups") => {
                    warnings.push(format!("{location} has no effect: tasks use cgroups wherever the host has them"));
                }
                ("raw_exec", _) => anyhow::bail!(
                    "{location} is unknown; enabled, denied_host_uids, denied_host_gids and denied_envvars are known"
                ),
                ("mock_driver", "enabled") => {
                    drivers.mock_driver = if as_bool()? { DriverState::Enabled } else { DriverState::Disabled }
                }
                _ => warnings.push(format!("{location} is unknown and has no effect")),
            }
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::component_config::tests::load_client_config;

    #[test]
    fn the_allowlist_and_denylist_select_drivers() {
        let text = r#"
            client { options { "driver.allowlist" = "raw_exec, mock_driver", "driver.denylist" = "mock_driver" } }
            plugin "raw_exec" { config { enabled = true } }
            plugin "mock_driver" { config { enabled = true } }
        "#;
        let mut drivers = DriverConfig::default();
        apply(&load_client_config(text).config, &mut drivers).unwrap();
        let registry = nomadd_driver::DriverRegistry::new(&drivers).unwrap();
        assert_eq!(registry.available(), ["raw_exec"]);
        let detected = registry.fingerprint().into_iter().filter(|(_, driver)| driver.detected);
        assert_eq!(detected.map(|(name, _)| name).collect::<Vec<_>>(), ["raw_exec"]);
    }

    #[test]
    fn warns_about_a_key_without_effect() {
        let config = load_client_config(r#"plugin "raw_exec" { config { no_cgroups = true } }"#).config;
        let warnings = apply(&config, &mut DriverConfig::default()).unwrap();
        assert!(warnings.len() == 1 && warnings[0].contains("\"no_cgroups\" has no effect"), "{warnings:?}");
    }
}
