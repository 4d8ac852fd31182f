//! Endpoints that query a storage provider directly: its snapshots and its own list of volumes. Nothing of this is
//! stored.

use nomadd_model::{CSISnapshot, CSISnapshots, CSIVolumeListExternalResponse, SecretMap, VolumeOperation};

use super::{controller, csi, with_decrypted_secrets};
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// The maximum number of snapshots in one request.
const MAX_SNAPSHOTS: usize = 256;

/// Takes snapshots of volumes. The secrets of a request are added to those of its volume.
pub async fn create(
    server: &Server,
    _caller: &Caller,
    namespace: &str,
    requests: Vec<CSISnapshot>,
) -> EndpointResult<CSISnapshots> {
    if !(1..=MAX_SNAPSHOTS).contains(&requests.len()) {
        return Err(EndpointError::bad_request(format!("a request must define 1 to {MAX_SNAPSHOTS} snapshots")));
    }
    let mut prepared = Vec::new();
    for request in requests {
        let state = server.state();
        let mut volume =
            with_decrypted_secrets(server, &state, &*csi::find_volume(&state, namespace, &request.source_volume_id)?)?;
        if !request.plugin_id.is_empty() && request.plugin_id != volume.plugin_id {
            let text =
                format!("volume {:?} belongs to plugin {:?}, not {:?}", volume.id, volume.plugin_id, request.plugin_id);
            return Err(EndpointError::bad_request(text));
        }
        volume.secrets.extend(request.secrets.0.clone());
        // The name is the plugin's idempotency key, so it must differ for each snapshot.
        let name = if request.name.is_empty() {
            format!("{}-{}", volume.id, server.now().unix_nanos())
        } else {
            request.name.clone()
        };
        prepared.push(CSISnapshot {
            name,
            external_source_volume_id: volume.external_id,
            plugin_id: volume.plugin_id,
            secrets: volume.secrets,
            ..request
        });
    }
    let mut snapshots = Vec::new();
    for snapshot in prepared {
        let CSISnapshot { name, plugin_id, source_volume_id, .. } = snapshot.clone();
        let outcome = controller::call(server, &plugin_id, VolumeOperation::CreateSnapshot { snapshot }).await?;
        snapshots.extend(outcome.snapshots.into_iter().map(|created| CSISnapshot {
            name: name.clone(),
            source_volume_id: source_volume_id.clone(),
            ..without_secrets(created, &plugin_id)
        }));
    }
    Ok(CSISnapshots { snapshots, next_token: String::new() })
}

/// Deletes a snapshot at its provider.
pub async fn delete(server: &Server, _caller: &Caller, snapshot: CSISnapshot) -> EndpointResult<()> {
    if snapshot.id.is_empty() {
        return Err(EndpointError::bad_request("missing snapshot ID"));
    }
    let plugin_id = require_plugin(&snapshot.plugin_id)?;
    controller::call(server, &plugin_id, VolumeOperation::DeleteSnapshot { snapshot }).await?;
    Ok(())
}

/// One page of a provider's snapshots.
pub async fn list(
    server: &Server,
    _caller: &Caller,
    plugin_id: &str,
    secrets: SecretMap,
    per_page: i32,
    next_token: &str,
) -> EndpointResult<CSISnapshots> {
    let operation = VolumeOperation::ListSnapshots {
        plugin_id: require_plugin(plugin_id)?,
        secrets,
        per_page,
        next_token: next_token.to_owned(),
    };
    let outcome = controller::call(server, plugin_id, operation).await?;
    let snapshots = outcome.snapshots.into_iter().map(|snapshot| without_secrets(snapshot, plugin_id)).collect();
    Ok(CSISnapshots { snapshots, next_token: outcome.next_token })
}

/// One page of a provider's volumes, registered or not.
pub async fn list_external(
    server: &Server,
    _caller: &Caller,
    plugin_id: &str,
    per_page: i32,
    next_token: &str,
) -> EndpointResult<CSIVolumeListExternalResponse> {
    let operation = VolumeOperation::ListVolumes {
        plugin_id: require_plugin(plugin_id)?,
        per_page,
        next_token: next_token.to_owned(),
    };
    let outcome = controller::call(server, plugin_id, operation).await?;
    Ok(CSIVolumeListExternalResponse { volumes: outcome.volumes, next_token: outcome.next_token })
}

fn require_plugin(plugin_id: &str) -> EndpointResult<String> {
    if plugin_id.is_empty() {
        return Err(EndpointError::bad_request("missing plugin ID"));
    }
    Ok(plugin_id.to_owned())
}

fn without_secrets(snapshot: CSISnapshot, plugin_id: &str) -> CSISnapshot {
    CSISnapshot { plugin_id: plugin_id.to_owned(), secrets: SecretMap::default(), ..snapshot }
}
