//! Dynamic host volumes, and the claims that bind groups to sticky ones.

use nomadd_model::{HostVolume, HostVolumeRequest, HostVolumeStub, TaskGroupHostVolumeClaim};

use crate::list::true_or_empty;
use crate::{ApiError, ApiResponse, Client, Request, encode_path_segment};

impl Client {
    /// Lists host volumes: those of a node and of a node pool. Either may be empty.
    pub async fn host_volumes(&self, node_id: &str, node_pool: &str) -> Result<Vec<HostVolumeStub>, ApiError> {
        let request = Request::get("/v1/volumes").query("type", "host");
        Ok(self.list(request.query("node_id", node_id).query("node_pool", node_pool)).await?.value)
    }

    /// Reads a host volume once it has changed after `index`; 0 does not wait.
    pub async fn host_volume(&self, id: &str, index: u64) -> Result<ApiResponse<HostVolume>, ApiError> {
        let request = Request::get(format!("/v1/volume/host/{}", encode_path_segment(id)));
        self.call(if index > 0 { request.query("index", index).query("wait", "5s") } else { request }).await
    }

    /// Has a plugin create or update a host volume.
    pub async fn create_host_volume(&self, volume: HostVolume) -> Result<HostVolumeRequest, ApiError> {
        self.put_host_volume(volume, "/v1/volume/host/create").await
    }

    /// Registers an existing directory of a node as a host volume.
    pub async fn register_host_volume(&self, volume: HostVolume) -> Result<HostVolumeRequest, ApiError> {
        self.put_host_volume(volume, "/v1/volume/host/register").await
    }

    async fn put_host_volume(&self, volume: HostVolume, path: &str) -> Result<HostVolumeRequest, ApiError> {
        let request = Request::put(path).query("namespace", &volume.namespace);
        self.fetch_value(request.json(&HostVolumeRequest { volume: Some(volume), warnings: String::new() })?).await
    }

    /// Deletes a host volume. `force` removes it from the cluster state even if its node is gone.
    pub async fn delete_host_volume(&self, id: &str, force: bool) -> Result<(), ApiError> {
        let request = Request::delete(format!("/v1/volume/host/{}/delete", encode_path_segment(id)));
        self.send_ignoring_body(request.query("force", true_or_empty(force))).await
    }

    /// Lists the claims on sticky host volumes.
    pub async fn host_volume_claims(&self) -> Result<Vec<TaskGroupHostVolumeClaim>, ApiError> {
        Ok(self.list(Request::get("/v1/volumes/claims")).await?.value)
    }

    /// Deletes a claim on a sticky host volume, so that the group may be placed on another volume.
    pub async fn delete_host_volume_claim(&self, id: &str) -> Result<(), ApiError> {
        self.send_ignoring_body(Request::delete(format!("/v1/volumes/claim/{}", encode_path_segment(id)))).await
    }
}
