//! CNI network configurations: the built-in bridge network, and the operator's files.
//!
//! A file holds a plugin list (`plugins`) or a single plugin (`type`). This module runs no plugins.

use std::fs;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

/// The CNI version used for the bridge network. The reference plugins support it since their release 1.0.
const BRIDGE_CNI_VERSION: &str = "1.0.0";
/// The fully supported CNI versions, in ascending order.
const VERSIONS: [&str; 4] = ["0.3.0", "0.3.1", "0.4.0", "1.0.0"];
/// The size limit of a configuration file, in bytes.
const MAX_FILE_SIZE: u64 = 1 << 20;
/// The maximum number of plugins in one network.
const MAX_PLUGINS: usize = 32;
/// The maximum number of files read from one directory.
const MAX_FILES: usize = 256;
/// The extensions of configuration files.
const EXTENSIONS: [&str; 3] = ["conf", "conflist", "json"];
/// The iptables chain in which operators allow or deny bridge traffic.
pub const ADMIN_CHAIN: &str = "NOMAD-ADMIN";

/// The configuration of a plugin or of a list.
type JsonObject = Map<String, Value>;

/// The bridge that allocations share.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bridge {
    /// The device (`client.bridge_network_name`).
    pub name: String,
    /// The IPv4 subnet, such as `172.26.64.0/20` (`client.bridge_network_subnet`).
    pub subnet: String,
    /// The optional IPv6 subnet (`client.bridge_network_subnet_ipv6`).
    pub subnet6: Option<String>,
    /// Hairpin mode (`client.bridge_network_hairpin_mode`).
    pub hairpin: Hairpin,
    /// Where the `host-local` plugin records address leases. Like the network namespaces, it must not survive a reboot.
    pub ipam_dir: PathBuf,
}

/// Whether an allocation on the bridge can reach itself through a host port.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Hairpin {
    /// Hairpin mode is enabled.
    Enabled,
    /// Hairpin mode is disabled.
    #[default]
    Disabled,
}

impl Default for Bridge {
    fn default() -> Self {
        Self {
            name: "nomad".to_owned(),
            subnet: "172.26.64.0/20".to_owned(),
            subnet6: None,
            hairpin: Hairpin::Disabled,
            ipam_dir: "/var/run/cni".into(),
        }
    }
}

/// A CNI network: an ordered list of plugins.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct CniConfig {
    /// The network's name.
    pub name: String,
    /// The CNI version passed to the plugins.
    pub version: String,
    /// The configuration of each plugin, including its `type`.
    pub plugins: Vec<Map<String, Value>>,
}

/// An error finding or reading a CNI configuration.
#[derive(Debug, thiserror::Error)]
pub enum ConfigurationError {
    /// The directory or a file cannot be read.
    #[error("cannot read {}", path.display())]
    Read {
        /// The path.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// The file is not a valid CNI configuration.
    #[error("{} is not a valid CNI configuration: {reason}", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The reason that it is invalid.
        reason: String,
    },
    /// No file defines the network.
    #[error("no CNI network {name:?} in {}; known: {known}", directory.display())]
    UnknownNetwork {
        /// The network's name.
        name: String,
        /// The directory searched.
        directory: PathBuf,
        /// The networks that were found, or `none`.
        known: String,
    },
}

impl CniConfig {
    /// The built-in bridge network: the `bridge`, `firewall` and `portmap` plugins.
    pub fn bridge(bridge: &Bridge) -> Self {
        let Bridge { name, subnet, subnet6, hairpin, ipam_dir } = bridge;
        let mut ranges = vec![json!([{ "subnet": subnet }])];
        let mut routes = vec![json!({ "dst": "0.0.0.0/0" })];
        if let Some(subnet6) = subnet6 {
            ranges.push(json!([{ "subnet": subnet6 }]));
            routes.push(json!({ "dst": "::/0" }));
        }
        let plugins = json!([
            {
                "type": "bridge", "bridge": name, "ipMasq": true, "isGateway": true, "forceAddress": true,
                "hairpinMode": *hairpin == Hairpin::Enabled,
                "ipam": { "type": "host-local", "dataDir": ipam_dir, "ranges": ranges, "routes": routes },
            },
            { "type": "firewall", "backend": "iptables", "iptablesAdminChainName": ADMIN_CHAIN },
            { "type": "portmap", "capabilities": { "portMappings": true }, "snat": true },
        ]);
        let plugins = plugins.as_array().into_iter().flatten().filter_map(Value::as_object).cloned().collect();
        Self { name: name.clone(), version: BRIDGE_CNI_VERSION.to_owned(), plugins }
    }

    /// Excludes these loopback addresses from port mappings that otherwise apply to all host addresses.
    pub fn exclude_loopback(&mut self, loopback: &[IpAddr]) {
        let ipv4 = loopback.iter().filter_map(|address| match address {
            IpAddr::V4(address) => Some(u32::from(*address)),
            IpAddr::V6(_) => None,
        });
        let mut excluded = Vec::new();
        // A rule can exclude only one range, so use the smallest that covers them all.
        if let (Some(first), Some(last)) = (ipv4.clone().min(), ipv4.max()) {
            excluded.push(("conditionsV4", format!("{}/{}", Ipv4Addr::from(first), (first ^ last).leading_zeros())));
        }
        if loopback.iter().any(IpAddr::is_ipv6) {
            excluded.push(("conditionsV6", "::1".to_owned()));
        }
        for plugin in self.plugins.iter_mut().filter(|plugin| plugin_type(plugin) == "portmap") {
            for (key, range) in &excluded {
                // portmap 1.6.0 rejects conditions that start with `!`, so lead with a match that the plugin makes
                // anyway.
                let conditions = json!(["-m", "addrtype", "--dst-type", "LOCAL", "!", "-d", range]);
                plugin.insert((*key).to_owned(), conditions);
            }
        }
    }

    /// Parses a configuration file: a plugin list or a single plugin.
    pub fn parse(text: &[u8]) -> Result<Self, String> {
        Self::from_json_object(parse_object(&nomadd_text::decode(text).map_err(|error| error.to_string())?)?, |_| {
            Ok(Vec::new())
        })
    }

    /// Builds a configuration and appends the plugins that `extra_plugins` returns for the network's name.
    fn from_json_object(
        root: JsonObject,
        extra_plugins: impl FnOnce(&str) -> Result<Vec<JsonObject>, String>,
    ) -> Result<Self, String> {
        let text = |key: &str| root.get(key).and_then(Value::as_str).unwrap_or_default().to_owned();
        let (name, version) = (text("name"), highest_version(&root).unwrap_or_else(|| text("cniVersion")));
        if name.is_empty() {
            return Err("\"name\" is missing".to_owned());
        }
        // Older versions use a different result format.
        if matches!(version.as_str(), "" | "0.1.0" | "0.2.0") {
            return Err(format!("cniVersion {version:?} is too old: 0.3.0 or later is expected"));
        }
        let is_single = root.contains_key("type") && !root.contains_key("plugins");
        let is_inline_only = is_single || root.get("loadOnlyInlinedPlugins") == Some(&Value::Bool(true));
        let mut plugins: Vec<JsonObject> = match root.get("plugins") {
            Some(Value::Array(plugins)) => {
                plugins.iter().map(|plugin| plugin.as_object().cloned().unwrap_or_default()).collect()
            }
            Some(_) => return Err("\"plugins\" is not a list".to_owned()),
            None if is_single => vec![root],
            None => Vec::new(),
        };
        if !is_inline_only {
            plugins.extend(extra_plugins(&name)?);
        }
        if plugins.is_empty() || plugins.len() > MAX_PLUGINS {
            return Err(format!("it has {} plugins; 1 to {MAX_PLUGINS} are expected", plugins.len()));
        }
        for plugin in &plugins {
            match plugin_type(plugin) {
                "" => return Err("a plugin has no \"type\"".to_owned()),
                kind if kind.contains('/') || kind.starts_with('.') => {
                    return Err(format!("the plugin type {kind:?} is not a plain file name"));
                }
                _ => {}
            }
        }
        Ok(Self { name, version, plugins })
    }
}

/// The highest supported version among `cniVersion` and `cniVersions`, as the specification requires.
fn highest_version(root: &JsonObject) -> Option<String> {
    let versions = root.get("cniVersions").and_then(Value::as_array).into_iter().flatten();
    let offered: Vec<&str> = versions.chain(root.get("cniVersion")).filter_map(Value::as_str).collect();
    VERSIONS.into_iter().rfind(|version| offered.contains(version)).map(str::to_owned)
}

fn read_object(path: &Path) -> Result<JsonObject, ConfigurationError> {
    let malformed = |reason| ConfigurationError::Malformed { path: path.to_owned(), reason };
    let text = nomadd_fs::read_text(path, MAX_FILE_SIZE).map_err(|error| match error.kind {
        nomadd_fs::ReadErrorKind::Io(source) => ConfigurationError::Read { path: path.to_owned(), source },
        other => malformed(other.to_string()),
    })?;
    parse_object(&text).map_err(malformed)
}

fn parse_object(text: &str) -> Result<JsonObject, String> {
    match serde_json::from_str(text).map_err(|error| error.to_string())? {
        Value::Object(object) => Ok(object),
        _ => Err("it is not a JSON object".to_owned()),
    }
}

/// Reads the plugins in `DIRECTORY/NETWORK/*.conf`, in file name order.
fn plugins_in_subdirectory(directory: &Path, network: &str) -> Result<Vec<JsonObject>, String> {
    if network.contains('/') || network.starts_with('.') {
        return Ok(Vec::new());
    }
    let paths = fs::read_dir(directory.join(network)).into_iter().flatten().flatten().map(|entry| entry.path());
    let paths = paths.filter(|path| !nomadd_fs::is_editor_or_os_file(path));
    let mut paths: Vec<PathBuf> =
        paths.filter(|path| path.extension() == Some("conf".as_ref())).take(MAX_FILES).collect();
    paths.sort();
    paths.iter().map(|path| read_object(path).map_err(|error| nomadd_text::error_chain(&error))).collect()
}

/// The name of a plugin's binary.
pub fn plugin_type(plugin: &Map<String, Value>) -> &str {
    plugin.get("type").and_then(Value::as_str).unwrap_or_default()
}

/// Finds a network by name in a configuration directory.
pub fn find(directory: &Path, name: &str) -> Result<CniConfig, ConfigurationError> {
    let (networks, errors) = load_all(directory)?;
    let names: Vec<String> = networks.iter().map(|configuration| configuration.name.clone()).collect();
    match networks.into_iter().find(|configuration| configuration.name == name) {
        Some(configuration) => Ok(configuration),
        // An unreadable file may be the one that defines the network, so report it.
        None => Err(errors.into_iter().next().unwrap_or(ConfigurationError::UnknownNetwork {
            name: name.to_owned(),
            directory: directory.to_owned(),
            known: if names.is_empty() { "none".to_owned() } else { names.join(", ") },
        })),
    }
}

/// Returns the networks of a directory in file name order, and the errors of its invalid files. A missing directory has
/// no networks.
pub fn load_all(directory: &Path) -> Result<(Vec<CniConfig>, Vec<ConfigurationError>), ConfigurationError> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok((Vec::new(), Vec::new())),
        entries => entries.map_err(|source| ConfigurationError::Read { path: directory.to_owned(), source })?,
    };
    let is_config_file = |path: &PathBuf| {
        path.extension()
            .and_then(|extension| extension.to_str())
            .is_some_and(|extension| EXTENSIONS.contains(&extension))
            && !nomadd_fs::is_editor_or_os_file(path)
    };
    let mut paths: Vec<PathBuf> =
        entries.flatten().map(|entry| entry.path()).filter(is_config_file).take(MAX_FILES).collect();
    paths.sort();
    let (mut networks, mut errors) = (Vec::<CniConfig>::new(), Vec::new());
    for path in paths {
        let parsed = read_object(&path).and_then(|root| {
            CniConfig::from_json_object(root, |name| plugins_in_subdirectory(directory, name))
                .map_err(|reason| ConfigurationError::Malformed { path, reason })
        });
        match parsed {
            // As in other CNI runtimes, the first file that defines a name wins.
            Ok(configuration) if networks.iter().any(|existing| existing.name == configuration.name) => {}
            Ok(configuration) => networks.push(configuration),
            Err(file_error) => errors.push(file_error),
        }
    }
    Ok((networks, errors))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bridge_network_has_ipam_firewall_and_portmap() {
        let mut bridge = Bridge { name: "br9".to_owned(), ..Bridge::default() };
        let configuration = CniConfig::bridge(&bridge);
        assert_eq!(
            configuration.plugins.iter().map(plugin_type).collect::<Vec<_>>(),
            ["bridge", "firewall", "portmap"]
        );
        assert_eq!(configuration.plugins[0]["bridge"], "br9");
        assert_eq!(configuration.plugins[0]["ipam"]["ranges"], json!([[{ "subnet": "172.26.64.0/20" }]]));
        assert_eq!(configuration.plugins[0]["hairpinMode"], false);
        bridge.subnet6 = Some("fd00:a::/64".to_owned());
        bridge.hairpin = Hairpin::Enabled;
        let configuration = CniConfig::bridge(&bridge);
        assert_eq!(configuration.plugins[0]["hairpinMode"], true);
        assert_eq!(configuration.plugins[0]["ipam"]["ranges"][1], json!([{ "subnet": "fd00:a::/64" }]));
        assert_eq!(configuration.plugins[0]["ipam"]["routes"][1], json!({ "dst": "::/0" }));
    }

    #[test]
    fn loopback_addresses_in_use_are_not_forwarded() {
        let excluded = |addresses: &[&str]| {
            let mut configuration = CniConfig::bridge(&Bridge::default());
            configuration
                .exclude_loopback(&addresses.iter().map(|address| address.parse().unwrap()).collect::<Vec<IpAddr>>());
            ["conditionsV4", "conditionsV6"].map(|key| configuration.plugins[2].get(key).cloned())
        };
        let excluding = |range: &str| Some(json!(["-m", "addrtype", "--dst-type", "LOCAL", "!", "-d", range]));
        assert_eq!(excluded(&[]), [None, None]);
        assert_eq!(excluded(&["::1", "127.0.0.1"]), [excluding("127.0.0.1/32"), excluding("::1")]);
        assert_eq!(excluded(&["127.0.0.54", "127.0.0.53"]), [excluding("127.0.0.53/30"), None]);
    }

    #[test]
    fn parses_lists_and_single_plugins_and_reports_invalid_files() {
        let single = CniConfig::parse(br#"{"cniVersion":"0.4.0","name":"mine","type":"ptp","mtu":9}"#).unwrap();
        assert_eq!(
            (single.name.as_str(), plugin_type(&single.plugins[0]), &single.plugins[0]["mtu"]),
            ("mine", "ptp", &json!(9))
        );
        let list = br#"{"cniVersion":"1.0.0","name":"two","plugins":[{"type":"a"},{"type":"b"}]}"#;
        assert_eq!(CniConfig::parse(list).unwrap().plugins.len(), 2);
        for (text, expected) in [
            (&b"[]"[..], "not a JSON object"),
            (b"{", "EOF"),
            (br#"{"cniVersion":"1.0.0","plugins":[]}"#, "\"name\" is missing"),
            (br#"{"cniVersion":"0.2.0","name":"x","type":"y"}"#, "too old"),
            (br#"{"cniVersion":"1.0.0","name":"x","plugins":[]}"#, "0 plugins"),
            (br#"{"cniVersion":"1.0.0","name":"x","plugins":[{"mtu":1}]}"#, "no \"type\""),
            (br#"{"cniVersion":"1.0.0","name":"x","type":"../sh"}"#, "not a plain file name"),
        ] {
            let error = CniConfig::parse(text).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    #[test]
    fn highest_common_version_is_used_and_subdirectory_plugins_are_appended() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("mine")).unwrap();
        let write = |name: &str, value: Value| fs::write(directory.path().join(name), value.to_string()).unwrap();
        write("mine/20.conf", json!({"type": "portmap"}));
        write("mine/10.conf", json!({"type": "tuning"}));
        let mut list = json!({"name": "mine", "cniVersion": "0.3.1", "cniVersions": ["9.0.0", "1.0.0", "0.4.0"], "plugins": [{"type": "ptp"}]});
        write("mine.conflist", list.clone());
        let found = find(directory.path(), "mine").unwrap();
        assert_eq!(
            (found.version.as_str(), found.plugins.iter().map(plugin_type).collect()),
            ("1.0.0", vec!["ptp", "tuning", "portmap"])
        );
        list["loadOnlyInlinedPlugins"] = json!(true);
        write("mine.conflist", list);
        assert_eq!(find(directory.path(), "mine").unwrap().plugins.len(), 1);
    }

    #[test]
    fn finds_a_network_by_name_or_lists_the_known_ones() {
        let directory = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| fs::write(directory.path().join(name), text).unwrap();
        write("10-mine.conflist", r#"{"cniVersion":"1.0.0","name":"mine","plugins":[{"type":"ptp"}]}"#);
        write("README", "not one");
        assert_eq!(find(directory.path(), "mine").unwrap().name, "mine");
        let error = find(directory.path(), "other").unwrap_err().to_string();
        assert!(error.contains("\"other\"") && error.contains("mine"), "{error}");
        write("20-torn.conf", "{");
        assert!(matches!(find(directory.path(), "other"), Err(ConfigurationError::Malformed { .. })));
        assert_eq!(load_all(&directory.path().join("nowhere")).unwrap().0, []);
    }

    #[test]
    fn utf16_is_read_and_macos_metadata_files_are_skipped() {
        let directory = tempfile::tempdir().unwrap();
        fs::create_dir(directory.path().join("mine")).unwrap();
        let write = |name: &str, bytes: &[u8]| fs::write(directory.path().join(name), bytes).unwrap();
        let list = "\u{feff}{\"cniVersion\":\"1.0.0\",\r\n\"name\":\"mine\",\"plugins\":[{\"type\":\"ptp\"}]}";
        write("mine.conflist", &list.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>());
        write("._mine.conflist", b"\0\x05\x16\x07");
        write("mine/._10.conf", b"\0\x05\x16\x07");
        let (found, errors) = load_all(directory.path()).unwrap();
        assert_eq!((found.len(), errors.len()), (1, 0), "{errors:?}");
        write("huge.conf", &vec![b' '; 2 << 20]);
        let error = find(directory.path(), "huge").unwrap_err().to_string();
        assert!(error.contains("huge.conf") && error.contains("limit of 1 MiB"), "{error}");
    }
}
