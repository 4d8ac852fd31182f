//! Runs a network's CNI plugins in order, passing each the previous result. Teardown runs them in reverse.

use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use crate::configuration::{CniConfig, plugin_type};
use crate::namespace;
use crate::plugin::{self, PluginEnv, PluginError, PortMapping};

/// The name of the interface inside a network namespace.
pub const INTERFACE: &str = "eth0";

/// The per-allocation arguments of a CNI call.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RuntimeConf {
    /// The container ID (`CNI_CONTAINERID`).
    pub id: String,
    /// The path of the network namespace.
    pub namespace: PathBuf,
    /// The host ports to forward into the namespace.
    pub ports: Vec<PortMapping>,
    /// `CNI_ARGS`, as `KEY=VALUE;…`.
    #[serde(rename = "arguments")]
    pub cni_args: String,
}

/// Runs plugins, with the configured search path and timeout.
#[derive(Clone, Debug)]
pub struct PluginRunner {
    /// The directories searched.
    pub directories: Vec<PathBuf>,
    /// The timeout of one call.
    pub timeout: Duration,
}

impl PluginRunner {
    /// Checks that all plugins of a network are installed.
    pub fn check_installed(&self, configuration: &CniConfig) -> Result<(), PluginError> {
        configuration
            .plugins
            .iter()
            .try_for_each(|plugin| plugin::find(&self.directories, plugin_type(plugin)).map(drop))
    }

    /// Runs `ADD` on one plugin with the previous result and returns the new result. The caller must persist it at
    /// once, because the earlier plugins need it for `DEL`.
    pub async fn add(
        &self,
        configuration: &CniConfig,
        plugin: &Map<String, Value>,
        runtime_conf: &RuntimeConf,
        previous_result: &Value,
    ) -> Result<Value, PluginError> {
        let binary = plugin::find(&self.directories, plugin_type(plugin))?;
        let input = plugin_input(configuration, plugin, runtime_conf, previous_result);
        let stdout_bytes = self.call(&binary, "ADD", runtime_conf, &runtime_conf.namespace, &input).await?;
        // A plugin at the end of a chain may print nothing, which keeps the previous result.
        if stdout_bytes.iter().all(u8::is_ascii_whitespace) {
            return Ok(previous_result.clone());
        }
        serde_json::from_slice(&stdout_bytes).map_err(|error| PluginError::InvalidResult {
            name: plugin_type(plugin).to_owned(),
            reason: error.to_string(),
        })
    }

    /// Runs `DEL` on all plugins, continuing past failures, and returns the first error. `result` is the last
    /// successful `ADD` result.
    pub async fn del(
        &self,
        configuration: &CniConfig,
        runtime_conf: &RuntimeConf,
        result: &Value,
    ) -> Result<(), PluginError> {
        // Plugins clean up the host side even without the namespace. By then, for example after a reboot, its addresses
        // may belong to other allocations, so omit the result: some plugins remove rules by address.
        let (namespace, result) = match namespace::is_namespace(&runtime_conf.namespace) {
            true => (runtime_conf.namespace.as_path(), result),
            false => (Path::new(""), &Value::Null),
        };
        let mut first_error = Ok(());
        for plugin in configuration.plugins.iter().rev() {
            let outcome = match plugin::find(&self.directories, plugin_type(plugin)) {
                Ok(binary) => {
                    let input = plugin_input(configuration, plugin, runtime_conf, result);
                    self.call(&binary, "DEL", runtime_conf, namespace, &input).await.map(drop)
                }
                Err(error) => Err(error),
            };
            first_error = first_error.and(outcome);
        }
        first_error
    }

    async fn call(
        &self,
        binary: &Path,
        command: &str,
        runtime_conf: &RuntimeConf,
        namespace: &Path,
        input: &Value,
    ) -> Result<Vec<u8>, PluginError> {
        let cni_path = plugin::search_path(&self.directories);
        let env = PluginEnv {
            command,
            container_id: &runtime_conf.id,
            namespace,
            interface: INTERFACE,
            cni_args: &runtime_conf.cni_args,
            cni_path: &cni_path,
        };
        plugin::call(binary, &env, input, self.timeout).await
    }
}

/// Builds the JSON input of one plugin.
fn plugin_input(
    configuration: &CniConfig,
    plugin: &Map<String, Value>,
    runtime_conf: &RuntimeConf,
    previous_result: &Value,
) -> Value {
    let mut input = plugin.clone();
    input.insert("cniVersion".to_owned(), json!(configuration.version));
    input.insert("name".to_owned(), json!(configuration.name));
    let mut runtime_config = Map::new();
    if plugin.get("capabilities").is_some_and(|capabilities| capabilities["portMappings"] == true)
        && !runtime_conf.ports.is_empty()
    {
        runtime_config.insert("portMappings".to_owned(), json!(runtime_conf.ports));
    }
    if !runtime_config.is_empty() {
        input.insert("runtimeConfig".to_owned(), Value::Object(runtime_config));
    }
    if !previous_result.is_null() {
        input.insert("prevResult".to_owned(), previous_result.clone());
    }
    Value::Object(input)
}

/// Formats `CNI_ARGS`. Separators inside a name or value are replaced by `_`.
pub fn format_cni_args<'a>(pairs: impl IntoIterator<Item = (&'a str, &'a str)>) -> String {
    let sanitize = |text: &str| text.replace([';', '=', '\0', '\n'], "_");
    let entries = pairs.into_iter().map(|(name, value)| {
        let (safe_name, safe_value) = (sanitize(name), sanitize(value));
        if safe_name != name || safe_value != value {
            tracing::warn!(argument = name, "CNI_ARGS cannot carry `;`, `=` or a line break; replaced by `_`");
        }
        format!("{safe_name}={safe_value}")
    });
    entries.collect::<Vec<_>>().join(";")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::configuration::Bridge;

    #[test]
    fn only_plugins_with_the_port_mappings_capability_get_ports() {
        let configuration = CniConfig::bridge(&Bridge::default());
        let port =
            PortMapping { host_port: 80, container_port: 8080, protocol: "tcp".to_owned(), host_ip: String::new() };
        let runtime_conf = RuntimeConf { id: "a".to_owned(), ports: vec![port], ..RuntimeConf::default() };
        let input_for = |index: usize| {
            plugin_input(&configuration, &configuration.plugins[index], &runtime_conf, &json!({ "ips": [] }))
        };
        assert!(input_for(0)["runtimeConfig"].is_null());
        let ports = &input_for(2)["runtimeConfig"]["portMappings"];
        assert_eq!(*ports, json!([{ "hostPort": 80, "containerPort": 8080, "protocol": "tcp" }]));
        assert_eq!((&input_for(2)["name"], &input_for(2)["cniVersion"]), (&json!("nomad"), &json!("1.0.0")));
        assert_eq!(input_for(1)["prevResult"], json!({ "ips": [] }));
    }

    #[test]
    fn separators_in_cni_args_are_replaced() {
        assert_eq!(format_cni_args([("A", "b"), ("JOB", "x;IP=10.0.0.1")]), "A=b;JOB=x_IP_10.0.0.1");
    }
}
