//! CSI volume endpoints: register, create, expand, deregister, delete and detach.

use std::sync::Arc;

use nomadd_model::{CSIVolume, NodeId, SecretMap, VolumeOperation};
use nomadd_state::{
    ClaimPhase, Command, CsiVolumeDeleting, CsiVolumeDeregister, CsiVolumeUpsert, NamespacedKey, State, StoredCsiVolume,
};

use super::release::{self, ClaimKey};
use super::{
    NodeConfirmation, VolumeResult, commit, controller, dispatch, permanent_error, retryable_error, validate,
    volume_key, with_decrypted_secrets,
};
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::keyring::{self, EncryptionContext};
use crate::operator::run_to_completion;
use crate::server::Server;

/// The maximum number of volumes in one request.
const MAX_VOLUMES: usize = 256;

/// Where the storage of a new volume comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// It exists at the provider.
    Register,
    /// The plugin creates it.
    Create,
}

/// A volume as the API shows it: with counts and claims, and without secrets.
pub fn read(_: &Server, state: &State, namespace: &str, id: &str) -> EndpointResult<Option<CSIVolume>> {
    Ok(state.csi_volume(namespace, id).map(|stored| state.csi_volume_view(stored)))
}

/// Registers volumes that exist at their provider, or updates them.
pub async fn register(server: &Server, caller: &Caller, volumes: Vec<CSIVolume>) -> EndpointResult<u64> {
    Ok(create_or_update_all(server, caller, volumes, Origin::Register).await?.0)
}

/// Creates volumes through their plugins, or updates them.
pub async fn create(
    server: &Server,
    caller: &Caller,
    volumes: Vec<CSIVolume>,
) -> EndpointResult<(u64, Vec<CSIVolume>)> {
    create_or_update_all(server, caller, volumes, Origin::Create).await
}

/// Removes a volume from the state and leaves its data alone.
pub async fn deregister(
    server: &Server,
    _caller: &Caller,
    namespace: &str,
    id: &str,
    confirmation: NodeConfirmation,
) -> EndpointResult<u64> {
    find_volume(&server.state(), namespace, id)?;
    let deregister = CsiVolumeDeregister {
        namespace: namespace.into(),
        id: id.into(),
        force: confirmation == NodeConfirmation::Skipped,
    };
    Ok(server.commit(Command::CsiVolumeDeregister(deregister)).await?.index)
}

/// Deletes a volume and its data. It is first marked in the state, which fails while it has claims and blocks new ones.
pub async fn delete(
    server: &Server,
    _caller: &Caller,
    namespace: &str,
    id: &str,
    secrets: SecretMap,
) -> EndpointResult<u64> {
    let (key, task_server) = (volume_key(namespace, id), server.clone());
    run_to_completion(server, async move {
        let _lock = task_server.volumes().csi_volume_locks.lock(key.clone()).await;
        find_volume(&task_server.state(), &key.namespace, &key.id)?;
        mark_deleting(&task_server, &key, true).await?;
        let deleted = finish_deletion(&task_server, &key, secrets).await;
        if deleted.is_err() {
            mark_deleting(&task_server, &key, false).await?;
        }
        deleted.map_err(|error| {
            let hint =
                if error.retryable { "; the plugin may have deleted the data, so repeat the command" } else { "" };
            EndpointError::server_error(format!("{error}{hint}"))
        })
    })
    .await
}

/// Releases the claims of a node's terminal allocations, with or without waiting for the node to confirm.
pub async fn detach(
    server: &Server,
    _caller: &Caller,
    namespace: &str,
    id: &str,
    node: NodeId,
    confirmation: NodeConfirmation,
) -> EndpointResult<u64> {
    let state = server.state();
    let stored = find_volume(&state, namespace, id)?;
    let mut claims: Vec<_> = stored.claims.iter().filter(|claim| claim.node_id == node).collect();
    // The claim of a running allocation ends the request with an error, so it comes last.
    claims.sort_by_key(|claim| !state.is_claim_terminal(claim));
    drop(state);
    let claims = claims.into_iter();
    let claims: Vec<_> =
        claims.map(|claim| ClaimKey { volume: volume_key(namespace, id), alloc_id: claim.alloc_id }).collect();
    let task_server = server.clone();
    run_to_completion(server, async move {
        for claim in claims {
            release::release_for_detach(&task_server, &claim, confirmation).await?;
        }
        Ok(task_server.state().index())
    })
    .await
}

/// Plugins are computed from the nodes and jobs that run them, so one that exists is in use, and an unused one is
/// already gone.
pub async fn delete_plugin(server: &Server, _caller: &Caller, id: &str) -> EndpointResult<u64> {
    let index = server.read_barrier().await?;
    if server.state().csi_plugin(id).is_some() {
        return Err(EndpointError::server_error(format!(
            "plugin in use: it disappears when the jobs that run {id:?} are stopped"
        )));
    }
    Ok(index)
}

pub(super) fn find_volume(state: &State, namespace: &str, id: &str) -> EndpointResult<Arc<StoredCsiVolume>> {
    state.csi_volume(namespace, id).cloned().ok_or_else(|| EndpointError::not_found(format!("volume not found: {id}")))
}

async fn create_or_update_all(
    server: &Server,
    _caller: &Caller,
    volumes: Vec<CSIVolume>,
    origin: Origin,
) -> EndpointResult<(u64, Vec<CSIVolume>)> {
    if !(1..=MAX_VOLUMES).contains(&volumes.len()) {
        return Err(EndpointError::bad_request(format!("a request must define 1 to {MAX_VOLUMES} volumes")));
    }
    let volumes = volumes
        .into_iter()
        .map(|volume| validate::check_csi_volume(&server.state(), volume))
        .collect::<EndpointResult<Vec<_>>>()?;
    let task_server = server.clone();
    run_to_completion(server, async move {
        let (mut index, mut api_volumes) = (0, Vec::new());
        for volume in volumes {
            let key = volume_key(&volume.namespace, &volume.id);
            let _lock = task_server.volumes().csi_volume_locks.lock(key.clone()).await;
            index = create_or_update(&task_server, volume, origin).await?;
            api_volumes.extend(read(&task_server, &task_server.state(), &key.namespace, &key.id)?);
        }
        Ok((index, api_volumes))
    })
    .await
}

/// Creates, registers or updates one validated volume. The caller holds its lock.
pub(super) async fn create_or_update(server: &Server, mut volume: CSIVolume, origin: Origin) -> VolumeResult<u64> {
    let state = server.state();
    let old = state.csi_volume(&volume.namespace, &volume.id).cloned();
    let plugin = controller::find_plugin(&state, &volume.plugin_id)?;
    let has_controller = controller::is_required(&plugin);
    (volume.provider, volume.provider_version) = (plugin.provider, plugin.version);
    if volume.name.is_empty() {
        volume.name = old.as_ref().map_or(&volume.id, |old| &old.volume.name).clone();
    }
    match &old {
        Some(old) => inherit_provider_fields(&mut volume, &old.volume)?,
        None if origin == Origin::Register && volume.external_id.is_empty() => {
            return Err(permanent_error(
                "missing external_id: register needs the ID that the storage provider gave the volume",
            ));
        }
        None => volume.topologies = volume.requested_topologies.clone().unwrap_or_default().required,
    }
    state.check_csi_volume(&volume).map_err(permanent_error)?;
    drop(state);
    // Encrypted first: if this failed after the plugin's call, its volume would be left without a record.
    let encryption_context = EncryptionContext::CsiVolume { namespace: &volume.namespace, id: &volume.id };
    let secrets = if volume.secrets.is_empty() {
        None
    } else {
        Some(keyring::encrypt(server, encryption_context, &volume.secrets).await.map_err(retryable_error)?)
    };
    let plugin_id = volume.plugin_id.clone();
    if old.is_none() && origin == Origin::Create {
        let created = controller::call(server, &plugin_id, VolumeOperation::Create { volume: volume.clone() }).await?;
        (volume.external_id, volume.capacity) = (created.external_id, created.capacity);
        volume.context.extend(created.context);
        volume.topologies = created.topologies;
    } else if has_controller {
        controller::call(server, &plugin_id, VolumeOperation::Validate { volume: volume.clone() }).await?;
    }
    if let Some(old) = old.as_ref().filter(|old| needs_expansion(&old.volume, &volume)) {
        volume.capacity = expand(server, &volume, old).await?;
    }
    volume.secrets = SecretMap::default();
    commit(
        server,
        Command::CsiVolumeUpsert(CsiVolumeUpsert { volume, secrets, check_index: old.is_none().then_some(0) }),
    )
    .await
}

/// An update keeps the fields that the provider has set.
fn inherit_provider_fields(volume: &mut CSIVolume, old: &CSIVolume) -> VolumeResult<()> {
    if (1..old.capacity).contains(&volume.requested_capacity_max) {
        return Err(permanent_error(format!(
            "capacity_max ({} bytes) is less than the volume's capacity ({} bytes), and volumes cannot shrink",
            volume.requested_capacity_max, old.capacity
        )));
    }
    if volume.external_id.is_empty() {
        volume.external_id.clone_from(&old.external_id);
    }
    if volume.context.is_empty() {
        volume.context.clone_from(&old.context);
    }
    volume.topologies.clone_from(&old.topologies);
    volume.capacity = old.capacity;
    Ok(())
}

/// The capacity of a registered volume is unknown, so its earlier minimum is used instead.
fn needs_expansion(old: &CSIVolume, new: &CSIVolume) -> bool {
    new.requested_capacity_min > if old.capacity > 0 { old.capacity } else { old.requested_capacity_min }
}

/// Expands a volume, also on the nodes that have it published. The caller stores the capacity only if all of that
/// succeeds, so repeating the request repeats every step.
async fn expand(server: &Server, volume: &CSIVolume, old: &StoredCsiVolume) -> VolumeResult<i64> {
    let expanded =
        controller::call(server, &volume.plugin_id, VolumeOperation::Expand { volume: volume.clone() }).await?;
    let volume = CSIVolume { capacity: expanded.capacity, ..volume.clone() };
    for claim in old.claims.iter().filter(|claim| expanded.node_expansion_required && claim.phase == ClaimPhase::Taken)
    {
        let usage = release::volume_usage(claim, &volume);
        let operation = VolumeOperation::NodeExpand { volume: volume.clone(), alloc_id: claim.alloc_id, usage };
        dispatch::run_on_node(server, claim.node_id, operation).await?;
    }
    Ok(expanded.capacity)
}

pub(super) async fn mark_deleting(server: &Server, key: &NamespacedKey, deleting: bool) -> VolumeResult<u64> {
    let NamespacedKey { namespace, id } = key.clone();
    commit(server, Command::CsiVolumeDeleting(CsiVolumeDeleting { namespace, id, deleting })).await
}

/// Deletes a volume that is marked for deletion, and does nothing to one that is not. The caller holds its lock.
pub(super) async fn finish_deletion(server: &Server, key: &NamespacedKey, secrets: SecretMap) -> VolumeResult<u64> {
    let state = server.state();
    let Some(stored) = state.csi_volume(&key.namespace, &key.id).filter(|stored| stored.deleting) else {
        return Ok(state.index());
    };
    let mut volume = with_decrypted_secrets(server, &state, stored)?;
    drop(state);
    volume.secrets.extend(secrets.0);
    controller::call(server, &volume.plugin_id.clone(), VolumeOperation::Delete { volume }).await?;
    let NamespacedKey { namespace, id } = key.clone();
    commit(server, Command::CsiVolumeDeregister(CsiVolumeDeregister { namespace, id, force: false })).await
}
