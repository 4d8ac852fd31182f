//! Reads the drivers' settings from `plugin` blocks and `client.options`.

use std::collections::BTreeSet;

use anyhow::Context as _;
use nomadd_config::Config;
use nomadd_driver::DriverConfig;
use nomadd_driver::registry::{Selection, Switch};
use serde_json::Value;

/// The `plugin` block names of the container driver, which replaces both of Nomad's.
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
    drivers.selection = Selection {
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
    if let (Some(one), Some(other)) = (container_plugins.next(), container_plugins.next()) {
        anyhow::bail!(
            "plugin {one:?} and plugin {other:?} configure the same driver, which runs all containers; merge them \
             into one plugin \"docker\" block"
        );
    }
    for (driver, settings) in &config.plugins {
        if CONTAINER_PLUGINS.contains(&driver.as_str()) {
            let (docker, without_effect) = nomadd_driver::DockerConfig::read(driver, settings)?;
            drivers.docker = docker;
            warnings.extend(without_effect);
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
            let flag = || value.as_bool().with_context(|| format!("{location} must be true or false, not {value}"));
            let text = || {
                value.as_str().map(str::to_owned).with_context(|| format!("{location} must be a string, not {value}"))
            };
            let texts = || {
                let names = value.as_array().map(|list| list.iter().map(|name| name.as_str().map(str::to_owned)));
                names
                    .and_then(Iterator::collect::<Option<Vec<String>>>)
                    .with_context(|| format!("{location} must be a list of strings, not {value}"))
            };
            match (driver.as_str(), key.as_str()) {
                ("raw_exec", "enabled") => drivers.raw_exec.enabled = flag()?,
                ("raw_exec", "denied_host_uids") => drivers.raw_exec.denied_host_uids = text()?,
                ("raw_exec", "denied_host_gids") => drivers.raw_exec.denied_host_gids = text()?,
                ("raw_exec", "denied_envvars") => drivers.raw_exec.denied_envvars = texts()?,
                ("exec", "no_pivot_root") => drivers.exec.no_pivot_root = flag()?,
                ("exec", "denied_host_uids") => drivers.exec.denied_host_uids = text()?,
                ("exec", "denied_host_gids") => drivers.exec.denied_host_gids = text()?,
                ("exec" | "java", "default_pid_mode" | "default_ipc_mode" | "allow_caps") => {
                    let isolation = if driver == "exec" { &mut drivers.exec } else { &mut drivers.java };
                    match key.as_str() {
                        "default_pid_mode" => isolation.default_pid_mode = text()?,
                        "default_ipc_mode" => isolation.default_ipc_mode = text()?,
                        _ => isolation.allow_caps = Some(texts()?),
                    }
                }
                ("exec", _) => anyhow::bail!(
                    "{location} is unknown; no_pivot_root, default_pid_mode, default_ipc_mode, allow_caps, \
                     denied_host_uids and denied_host_gids are known"
                ),
                ("qemu", "image_paths") => drivers.qemu.image_paths = texts()?,
                ("qemu", "args_allowlist") => drivers.qemu.args_allowlist = texts()?,
                ("qemu", "emulators_allowlist") => drivers.qemu.emulators_allowlist = texts()?,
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
                ("mock_driver", "enabled") => drivers.mock_driver = if flag()? { Switch::On } else { Switch::Off },
                _ => warnings.push(format!("{location} is unknown and has no effect")),
            }
        }
    }
    Ok(warnings)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::component_config::tests::loaded;

    #[test]
    fn the_allowlist_and_denylist_select_drivers() {
        let text = r#"
            client { options { "driver.allowlist" = "raw_exec, mock_driver", "driver.denylist" = "mock_driver" } }
            plugin "raw_exec" { config { enabled = true } }
            plugin "mock_driver" { config { enabled = true } }
        "#;
        let mut drivers = DriverConfig::default();
        apply(&loaded(text).config, &mut drivers).unwrap();
        let registry = nomadd_driver::Registry::new(&drivers).unwrap();
        assert_eq!(registry.available(), ["raw_exec"]);
        let detected = registry.fingerprint().into_iter().filter(|(_, driver)| driver.detected);
        assert_eq!(detected.map(|(name, _)| name).collect::<Vec<_>>(), ["raw_exec"]);
    }

    #[test]
    fn a_key_without_effect_draws_a_warning() {
        let config = loaded(r#"plugin "raw_exec" { config { no_cgroups = true } }"#).config;
        let warnings = apply(&config, &mut DriverConfig::default()).unwrap();
        assert!(warnings.len() == 1 && warnings[0].contains("\"no_cgroups\" has no effect"), "{warnings:?}");
    }
}
