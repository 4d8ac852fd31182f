//! The CSI plugins that run on this node.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::CSIInfo;
use tokio::sync::{OwnedMutexGuard, watch};

use crate::csi::CsiClient;
use crate::error::Error;
use crate::lock::KeyedLock;

/// How long an operation waits for its plugin, which may be restarting.
const PLUGIN_WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The service of a plugin that a call needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PluginRole {
    /// The controller service.
    Controller,
    /// The node service.
    Node,
}

impl std::fmt::Display for PluginRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if *self == Self::Node { "node" } else { "controller" })
    }
}

/// A running instance of a plugin.
#[derive(Clone, Debug)]
pub struct Plugin {
    /// The client for its socket.
    pub client: CsiClient,
    /// Its last fingerprint.
    pub info: CSIInfo,
    /// Its directory for staging and publishing, as a path inside the plugin's task.
    pub base_dir: PathBuf,
    /// Orders the instances of one plugin, which briefly overlap during an update. Calls go to the highest generation.
    pub generation: u64,
}

impl Plugin {
    fn serves(&self, role: PluginRole) -> bool {
        if role == PluginRole::Node { self.info.node_info.is_some() } else { self.info.controller_info.is_some() }
    }
}

/// The running plugin instances, by a caller-chosen key.
#[derive(Debug, Default)]
pub struct PluginRegistry {
    instances: watch::Sender<BTreeMap<String, Arc<Plugin>>>,
    controller_locks: KeyedLock,
}

impl PluginRegistry {
    /// Adds or replaces an instance.
    pub fn insert(&self, key: &str, plugin: Plugin) {
        self.instances.send_modify(|by_key| drop(by_key.insert(key.to_owned(), Arc::new(plugin))));
    }

    /// Removes an instance.
    pub fn remove(&self, key: &str) {
        self.instances.send_modify(|by_key| drop(by_key.remove(key)));
    }

    /// The instances that the node advertises for a role, by plugin ID. They are the ones that receive calls.
    pub fn advertised(&self, role: PluginRole) -> BTreeMap<String, CSIInfo> {
        let mut plugins: Vec<_> =
            self.instances.borrow().values().filter(|instance| instance.serves(role)).cloned().collect();
        plugins.sort_by_key(|instance| (instance.info.healthy, instance.generation));
        let entry = |plugin: Arc<Plugin>| {
            let mut info = plugin.info.clone();
            match role {
                PluginRole::Controller => info.node_info = None,
                PluginRole::Node => info.controller_info = None,
            }
            (info.plugin_id.clone(), info)
        };
        plugins.into_iter().map(entry).collect()
    }

    /// The newest instance of a plugin, a healthy one if there is any.
    pub async fn get(&self, id: &str, role: PluginRole) -> Result<Arc<Plugin>, Error> {
        let best = |by_key: &BTreeMap<String, Arc<Plugin>>| {
            let instances = by_key.values().filter(|instance| instance.info.plugin_id == id && instance.serves(role));
            instances.max_by_key(|instance| (instance.info.healthy, instance.generation)).cloned()
        };
        let mut instances = self.instances.subscribe();
        let healthy = instances.wait_for(|by_key| best(by_key).is_some_and(|instance| instance.info.healthy));
        drop(tokio::time::timeout(PLUGIN_WAIT_TIMEOUT, healthy).await);
        best(&self.instances.borrow()).ok_or_else(|| Error::NoPlugin { id: id.to_owned(), role })
    }

    /// Serialises those calls to a controller that storage providers cannot run concurrently.
    pub(super) async fn lock_controller(&self, id: &str) -> OwnedMutexGuard<()> {
        self.controller_locks.lock(id).await
    }
}
