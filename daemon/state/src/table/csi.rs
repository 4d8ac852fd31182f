//! CSI volumes with their claims. Plugins are not stored: the `view` module computes them from nodes and jobs.

use std::sync::Arc;

use nomadd_model::{CSIInfo, CSIVolume, Node, NodeId, NodeStatus, api_struct};

use super::rows_by_id_prefix;
use crate::ciphertext::Ciphertext;
use crate::claim::StoredClaim;
use crate::key::{NamespacedKey, NamespacedKeyRef};
use crate::response::Refused;
use crate::state::State;

api_struct! {
    /// A CSI volume as it is stored.
    pub struct StoredCsiVolume {
        /// The specification, without secrets and without anything that is computed.
        pub volume: CSIVolume = "Volume",
        pub secrets: Option<Ciphertext> = "Secrets",
        /// Its plugin is deleting it, so it accepts no claim.
        pub deleting: bool = "Deleting",
        /// The oldest comes first.
        pub claims: Vec<StoredClaim> = "Claims",
    }
}

impl StoredCsiVolume {
    pub(crate) fn key(&self) -> NamespacedKey {
        NamespacedKey { namespace: (&self.volume.namespace).into(), id: (&self.volume.id).into() }
    }
}

impl State {
    /// A CSI volume.
    pub fn csi_volume(&self, namespace: &str, id: &str) -> Option<&Arc<StoredCsiVolume>> {
        self.csi_volumes.get(&NamespacedKeyRef(namespace, id))
    }
    /// All CSI volumes by namespace and ID.
    pub fn csi_volumes(&self) -> impl DoubleEndedIterator<Item = &Arc<StoredCsiVolume>> {
        self.csi_volumes.values()
    }
    /// The CSI volumes of a namespace whose ID starts with a prefix.
    pub fn csi_volumes_by_prefix(&self, namespace: &str, prefix: &str) -> impl Iterator<Item = &Arc<StoredCsiVolume>> {
        rows_by_id_prefix(&self.csi_volumes, namespace, prefix)
    }
    /// All claims with their volumes.
    pub fn csi_claims(&self) -> impl Iterator<Item = (&Arc<StoredCsiVolume>, &StoredClaim)> {
        self.csi_volumes().flat_map(|volume| volume.claims.iter().map(move |claim| (volume, claim)))
    }
    /// The CSI volumes that are claimed from a node.
    pub fn csi_volumes_on_node(&self, node: NodeId) -> impl Iterator<Item = &Arc<StoredCsiVolume>> {
        let from_node = self.csi_volumes_by_node.range((node, NamespacedKey::default())..);
        from_node
            .take_while(move |(entry_node, _)| *entry_node == node)
            .filter_map(|(_, key)| self.csi_volumes.get(key))
    }
    /// The healthy controllers of a plugin on ready nodes, by node ID.
    pub fn csi_controllers(&self, plugin: &str) -> impl Iterator<Item = (&Arc<Node>, &CSIInfo)> {
        let ready = self.nodes().filter(|node| node.status == NodeStatus::Ready);
        ready.filter_map(move |node| Some((node, node.csi_controller_plugins.get(plugin).filter(|info| info.healthy)?)))
    }

    pub(crate) fn insert_csi_volume(&mut self, stored: StoredCsiVolume) {
        let key = stored.key();
        self.csi_volumes_by_node.extend(stored.claims.iter().map(|claim| (claim.node_id, key.clone())));
        self.csi_volumes.insert(key, Arc::new(stored));
    }

    /// Checks that a specification may be registered. Fields that the plugin derived from the first specification
    /// cannot change.
    pub fn check_csi_volume(&self, new: &CSIVolume) -> Result<(), Refused> {
        let id = &new.id;
        let reject = |text: String| Err(Refused::InvalidState(text.into()));
        if id.is_empty() || new.plugin_id.is_empty() || new.requested_capabilities.is_empty() {
            return reject(format!("CSI volume {id:?} needs an ID, a plugin ID and at least one capability"));
        }
        let Some(stored) = self.csi_volume(&new.namespace, id) else { return Ok(()) };
        if stored.deleting {
            return reject(format!("CSI volume {id:?} is being deleted; finish with `nomadctl volume delete {id}`"));
        }
        let old = &stored.volume;
        let immutable = [
            ("name", !new.name.is_empty() && new.name != old.name),
            ("external ID", !new.external_id.is_empty() && new.external_id != old.external_id),
            ("plugin ID", new.plugin_id != old.plugin_id),
            ("parameters", new.parameters != old.parameters),
            ("topology request", new.requested_topologies != old.requested_topologies),
            ("snapshot ID", new.snapshot_id != old.snapshot_id),
            ("clone ID", new.clone_id != old.clone_id),
        ];
        if let Some((field, _)) = immutable.into_iter().find(|(_, differs)| *differs) {
            return reject(format!("the {field} of CSI volume {id:?} cannot be updated"));
        }
        let affects_claims = new.mount_options != old.mount_options
            || old.requested_capabilities.iter().any(|capability| !new.requested_capabilities.contains(capability));
        if affects_claims && !stored.claims.is_empty() {
            return reject(format!(
                "CSI volume {id:?} is in use, so its mount options cannot change and no capability can be removed"
            ));
        }
        Ok(())
    }
}
