//! CSI plugins, volumes and snapshots.

use nomadd_model::{
    CSIPlugin, CSIPluginListStub, CSISnapshot, CSISnapshots, CSIVolume, CSIVolumeListExternalResponse,
    CSIVolumeListStub, CSIVolumesRequest, SecretMap,
};

use crate::list::true_or_empty;
use crate::{ApiError, Client, ListOptions, Request, encode_path_segment};

const SNAPSHOTS_PATH: &str = "/v1/volumes/snapshot";

fn volume_path(id: &str, operation: &str) -> String {
    format!("/v1/volume/csi/{}{operation}", encode_path_segment(id))
}

/// Secrets go in a header, because URLs are logged.
fn with_secrets(request: Request, secrets: &SecretMap) -> Request {
    if secrets.is_empty() {
        return request;
    }
    let pairs: Vec<String> = secrets.iter().map(|(key, value)| format!("{key}={value}")).collect();
    request.header("X-Nomad-CSI-Secrets", &pairs.join(","))
}

impl Client {
    /// Lists the CSI plugins.
    pub async fn csi_plugins(&self) -> Result<Vec<CSIPluginListStub>, ApiError> {
        Ok(self.list(Request::get("/v1/plugins").query("type", "csi")).await?.value)
    }

    /// Reads a CSI plugin.
    pub async fn csi_plugin(&self, id: &str) -> Result<CSIPlugin, ApiError> {
        self.fetch_value(Request::get(format!("/v1/plugin/csi/{}", encode_path_segment(id)))).await
    }

    /// Lists CSI volumes: those whose ID begins with `prefix` and that are in use on a node. Either may be empty.
    pub async fn csi_volumes(&self, prefix: &str, node_id: &str) -> Result<Vec<CSIVolumeListStub>, ApiError> {
        let request =
            Request::get("/v1/volumes").query("type", "csi").query("prefix", prefix).query("node_id", node_id);
        Ok(self.list(request).await?.value)
    }

    /// Lists the volumes that a plugin's storage provider has, registered or not.
    pub async fn external_csi_volumes(
        &self,
        plugin_id: &str,
        options: &ListOptions,
    ) -> Result<CSIVolumeListExternalResponse, ApiError> {
        self.fetch_value(options.apply(Request::get("/v1/volumes/external").query("plugin_id", plugin_id))).await
    }

    /// Reads a CSI volume.
    pub async fn csi_volume(&self, id: &str) -> Result<CSIVolume, ApiError> {
        self.fetch_value(Request::get(volume_path(id, ""))).await
    }

    /// Registers a volume that exists at its storage provider, or updates its registration.
    pub async fn register_csi_volume(&self, volume: CSIVolume) -> Result<CSIVolumesRequest, ApiError> {
        self.put_csi_volume(volume, "").await
    }

    /// Has the plugin create or expand a volume, and registers it.
    pub async fn create_csi_volume(&self, volume: CSIVolume) -> Result<CSIVolumesRequest, ApiError> {
        self.put_csi_volume(volume, "/create").await
    }

    async fn put_csi_volume(&self, volume: CSIVolume, operation: &str) -> Result<CSIVolumesRequest, ApiError> {
        let request = Request::put(volume_path(&volume.id, operation)).query("namespace", &volume.namespace);
        self.fetch_value(request.json(&CSIVolumesRequest { volumes: vec![volume], warnings: String::new() })?).await
    }

    /// Removes a volume's registration and keeps its data. `force` also drops the claims of terminal allocations.
    pub async fn deregister_csi_volume(&self, id: &str, force: bool) -> Result<(), ApiError> {
        self.send_ignoring_body(Request::delete(volume_path(id, "")).query("force", true_or_empty(force))).await
    }

    /// Deletes a volume with its data.
    pub async fn delete_csi_volume(&self, id: &str, secrets: &SecretMap) -> Result<(), ApiError> {
        self.send_ignoring_body(with_secrets(Request::delete(volume_path(id, "/delete")), secrets)).await
    }

    /// Releases the claims that a node's terminal allocations have on a volume. `force` does not wait for the node to
    /// confirm that it has unmounted the volume.
    pub async fn detach_csi_volume(&self, id: &str, node_id: &str, force: bool) -> Result<(), ApiError> {
        self.send_ignoring_body(
            Request::delete(volume_path(id, "/detach")).query("node", node_id).query("force", true_or_empty(force)),
        )
        .await
    }

    /// Takes a snapshot of a volume.
    pub async fn create_csi_snapshot(&self, snapshot: CSISnapshot) -> Result<CSISnapshots, ApiError> {
        let body = CSISnapshots { snapshots: vec![snapshot], next_token: String::new() };
        self.fetch_value(Request::put(SNAPSHOTS_PATH).json(&body)?).await
    }

    /// Lists the snapshots of a plugin's storage provider.
    pub async fn csi_snapshots(
        &self,
        plugin_id: &str,
        secrets: &SecretMap,
        options: &ListOptions,
    ) -> Result<CSISnapshots, ApiError> {
        self.fetch_value(with_secrets(
            options.apply(Request::get(SNAPSHOTS_PATH).query("plugin_id", plugin_id)),
            secrets,
        ))
        .await
    }

    /// Deletes a snapshot.
    pub async fn delete_csi_snapshot(&self, plugin_id: &str, id: &str, secrets: &SecretMap) -> Result<(), ApiError> {
        let request = Request::delete(SNAPSHOTS_PATH).query("plugin_id", plugin_id).query("snapshot_id", id);
        self.send_ignoring_body(with_secrets(request, secrets)).await
    }
}
