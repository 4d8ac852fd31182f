//! The host's CNI plugins and their versions, which the scheduler needs for groups with their own network.
//!
//! Each plugin takes tens of milliseconds to respond, so the node first registers without them.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{BRIDGE_PLUGINS, Node};
use nomadd_network::fingerprint::{find_plugins, plugin_versions};

use crate::context::Context;
use crate::fingerprint::set_attribute;

/// How often the plugin directories are polled while a CNI plugin that bridge networking needs is missing.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// Fingerprints the plugins and registers the node again. It keeps polling while bridge networking lacks one, which may
/// be installed later or have timed out during the boot.
pub async fn fingerprint(context: Arc<Context>) {
    let mut previous = BTreeMap::new();
    loop {
        let directories = context.config.network.plugin_dirs.clone();
        // The directories may be on an unresponsive file system.
        let Ok(installed) = context.read_pool.run(move || find_plugins(&directories)).await else { return };
        let detected = plugin_versions(&plugins_to_query(&installed, &previous, &context.node())).await;
        if !detected.is_empty() {
            context.change_node(|node| set_versions(node, &detected));
            context.node_meta.request_registration();
        }
        if missing_bridge_plugins(&context.node()).is_empty() {
            return;
        }
        previous = installed;
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn version_attribute(plugin: &str) -> String {
    format!("plugins.cni.version.{plugin}")
}

fn set_versions(node: &mut Node, versions: &BTreeMap<String, String>) {
    for (plugin, version) in versions {
        set_attribute(node, &version_attribute(plugin), version);
    }
}

/// The plugins that bridge networking needs and that have not been detected.
fn missing_bridge_plugins(node: &Node) -> Vec<&'static str> {
    let is_missing = |plugin: &&str| !node.attributes.contains_key(version_attribute(plugin).as_str());
    BRIDGE_PLUGINS.into_iter().filter(is_missing).collect()
}

/// The binaries to query for their version: new ones since the last poll, and bridge plugins that have not responded.
/// Other binaries that did not respond are not plugins.
fn plugins_to_query(
    installed: &BTreeMap<String, PathBuf>,
    previous: &BTreeMap<String, PathBuf>,
    node: &Node,
) -> BTreeMap<String, PathBuf> {
    let missing = missing_bridge_plugins(node);
    let needs_query = |name: &str| !previous.contains_key(name) || missing.contains(&name);
    let unqueried = installed.iter().filter(|(name, _)| needs_query(name));
    unqueried.map(|(name, path)| (name.clone(), path.clone())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_or_slow_plugins_are_queried_until_the_bridge_has_all() {
        let binaries = |names: &str| -> BTreeMap<String, PathBuf> {
            let names = names.split_whitespace();
            names.map(|name| (name.to_owned(), PathBuf::from("/opt/cni/bin").join(name))).collect()
        };
        let (mut node, mut previous) = (Node::default(), BTreeMap::new());
        let (some, all) = ("bridge install portmap", "bridge firewall host-local install loopback portmap");
        for (installed, expected_queries, responding) in [
            ("", "", ""),
            (some, some, "bridge"),
            (some, "portmap", "portmap"),
            (some, "", ""),
            (all, "firewall host-local loopback", "host-local loopback"),
            (all, "firewall", "firewall"),
        ] {
            assert!(!missing_bridge_plugins(&node).is_empty());
            let installed = binaries(installed);
            assert_eq!(plugins_to_query(&installed, &previous, &node), binaries(expected_queries));
            let versions = responding.split_whitespace().map(|name| (name.to_owned(), "1.0.0".to_owned()));
            set_versions(&mut node, &versions.collect());
            previous = installed;
        }
        assert!(missing_bridge_plugins(&node).is_empty(), "{:?}", node.attributes);
    }
}
