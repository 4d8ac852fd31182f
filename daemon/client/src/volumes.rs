//! The node's volumes while the agent runs: a new configuration's take the place of the old ones.
//!
//! Called by the agent when it reads its configuration again.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::HostVolumeInfo;
use nomadd_runtime::TaskKind;

use crate::client::{Client, Inner};
use crate::config::HostVolume;
use crate::fingerprint::{self, FingerprintError, Silent, Volumes};

/// What a new configuration changed of a node's volumes, by name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeNews {
    /// New ones, and those with another folder or other rights.
    pub changed: Vec<String>,
    /// Those that are no longer there.
    pub removed: Vec<String>,
}

impl VolumeNews {
    fn between(old: &BTreeMap<String, HostVolumeInfo>, new: &BTreeMap<String, HostVolumeInfo>) -> Self {
        let changed = new.iter().filter(|(name, volume)| old.get(*name) != Some(volume));
        let removed = old.keys().filter(|name| !new.contains_key(*name));
        Self { changed: changed.map(|(name, _)| name.clone()).collect(), removed: removed.cloned().collect() }
    }
}

impl Client {
    /// Puts the volumes of a new configuration in the place of the old ones: servers learn it at once, new tasks find them,
    /// and tasks that run keep what they have mounted.
    pub async fn reload_host_volumes(&self, volumes: BTreeMap<String, HostVolume>) -> VolumeNews {
        self.0.context.storage.fingerprint_host_plugins().await;
        let before = self.0.context.node();
        let Volumes { mut offered, silent } = fingerprint::volumes(&volumes, &before.host_volumes).await;
        let (mut news, mut reading) = (VolumeNews::default(), 0);
        self.0.context.change_node(|node| {
            // Dynamic host volumes have an ID, and are not part of the configuration.
            for (name, volume) in node.host_volumes.iter().filter(|(_, volume)| !volume.id.is_empty()) {
                offered.entry(name.clone()).or_insert_with(|| volume.clone());
            }
            news = VolumeNews::between(&node.host_volumes, &offered);
            node.host_volumes = offered;
            reading = *self.0.volumes_read.borrow() + 1;
            self.0.volumes_read.send_replace(reading);
        });
        if news != VolumeNews::default() {
            self.0.context.metadata.register_anew();
        }
        self.0.expect_volumes(silent, reading);
        news
    }

    /// See [`Self::reload_host_volumes`].
    pub async fn set_host_volumes(
        &self,
        volumes: BTreeMap<String, HostVolume>,
    ) -> Result<VolumeNews, FingerprintError> {
        Ok(self.reload_host_volumes(volumes).await)
    }
}

impl Inner {
    /// Offers volumes as soon as their file systems answer, unless the configuration was read again since this `reading`.
    pub(crate) fn expect_volumes(self: &Arc<Self>, silent: Vec<Silent>, reading: u64) {
        for silent in silent {
            let inner = Arc::clone(self);
            self.context.runtime.tasks.spawn(TaskKind::Background, async move {
                let mut read = inner.volumes_read.subscribe();
                let volume = tokio::select! {
                    volume = silent.answered() => volume,
                    () = async { drop(read.wait_for(|count| *count != reading).await) } => None,
                };
                let Some(volume) = volume else { return };
                inner.context.change_node(|node| {
                    if *inner.volumes_read.borrow() == reading {
                        node.host_volumes.insert(volume.name.clone(), volume);
                    }
                });
                inner.context.metadata.register_anew();
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_new_and_what_is_gone_is_told_by_name() {
        let volumes = |all: &[(&str, &str)]| -> BTreeMap<String, HostVolumeInfo> {
            let info = |path: &str| HostVolumeInfo { path: path.into(), ..HostVolumeInfo::default() };
            all.iter().map(|(name, path)| ((*name).to_owned(), info(path))).collect()
        };
        let old = volumes(&[("same", "/a"), ("moved", "/b"), ("gone", "/c")]);
        let news = VolumeNews::between(&old, &volumes(&[("same", "/a"), ("moved", "/z"), ("new", "/d")]));
        assert_eq!(news, VolumeNews { changed: vec!["moved".into(), "new".into()], removed: vec!["gone".into()] });
    }
}
