//! Reloads the static host volumes. A pending volume, which is missing or whose file system has not responded, is
//! advertised to the servers when it becomes available.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::HostVolumeInfo;
use nomadd_runtime::TaskKind;

use crate::client::{Client, ClientInner};
use crate::config::HostVolume;
use crate::fingerprint::{self, PendingVolume, ProbedVolumes};

/// The names of the volumes that a reload changed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeDiff {
    /// New volumes, and those with another path or access mode.
    pub changed: Vec<String>,
    /// Volumes that are no longer offered.
    pub removed: Vec<String>,
}

impl VolumeDiff {
    fn between(old: &BTreeMap<String, HostVolumeInfo>, new: &BTreeMap<String, HostVolumeInfo>) -> Self {
        let changed = new.iter().filter(|(name, volume)| old.get(*name) != Some(volume));
        let removed = old.keys().filter(|name| !new.contains_key(*name));
        Self { changed: changed.map(|(name, _)| name.clone()).collect(), removed: removed.cloned().collect() }
    }
}

impl Client {
    /// Replaces the static host volumes. The servers are updated at once and new tasks use the new volumes; running
    /// tasks keep their mounts.
    pub async fn reload_host_volumes(&self, volumes: BTreeMap<String, HostVolume>) -> VolumeDiff {
        self.0.context.storage.fingerprint_host_volume_plugins().await;
        let previous_node = self.0.context.node();
        let ProbedVolumes { mut available, pending } =
            fingerprint::volumes(&volumes, &previous_node.host_volumes).await;
        let (mut diff, mut reload_count) = (VolumeDiff::default(), 0);
        self.0.context.change_node(|node| {
            // Dynamic host volumes have an ID, and are not part of the configuration.
            for (name, volume) in node.host_volumes.iter().filter(|(_, volume)| !volume.id.is_empty()) {
                available.entry(name.clone()).or_insert_with(|| volume.clone());
            }
            diff = VolumeDiff::between(&node.host_volumes, &available);
            node.host_volumes = available;
            reload_count = *self.0.volume_reloads.borrow() + 1;
            self.0.volume_reloads.send_replace(reload_count);
        });
        if diff != VolumeDiff::default() {
            self.0.context.node_meta.request_registration();
        }
        self.0.offer_pending_volumes(pending, reload_count);
        diff
    }
}

impl ClientInner {
    /// Offers each pending volume once it is available, unless the configuration was reloaded since `reload_count`.
    pub(crate) fn offer_pending_volumes(self: &Arc<Self>, pending: Vec<PendingVolume>, reload_count: u64) {
        for pending_volume in pending {
            let inner = Arc::clone(self);
            self.context.runtime.tasks.spawn(TaskKind::Background, async move {
                let mut reloads = inner.volume_reloads.subscribe();
                let volume = tokio::select! {
                    volume = pending_volume.wait_available() => volume,
                    () = async { drop(reloads.wait_for(|count| *count != reload_count).await) } => None,
                };
                let Some(volume) = volume else { return };
                inner.context.change_node(|node| {
                    if *inner.volume_reloads.borrow() == reload_count {
                        node.host_volumes.insert(volume.name.clone(), volume);
                    }
                });
                inner.context.node_meta.request_registration();
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_diff_names_changed_and_removed_volumes() {
        let volumes = |entries: &[(&str, &str)]| -> BTreeMap<String, HostVolumeInfo> {
            let info = |path: &str| HostVolumeInfo { path: path.into(), ..HostVolumeInfo::default() };
            entries.iter().map(|(name, path)| ((*name).to_owned(), info(path))).collect()
        };
        let old = volumes(&[("same", "/a"), ("moved", "/b"), ("gone", "/c")]);
        let diff = VolumeDiff::between(&old, &volumes(&[("same", "/a"), ("moved", "/z"), ("new", "/d")]));
        assert_eq!(diff, VolumeDiff { changed: vec!["moved".into(), "new".into()], removed: vec!["gone".into()] });
    }
}
