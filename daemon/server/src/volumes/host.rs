//! Dynamic host volumes: placement on a node, create, register, update and delete.
//!
//! A new volume is stored without a path before its node is called. That reserves its name and fixes its ID, so a
//! request that is repeated after a crash finishes the same volume.

use nomadd_model::{Feature, HostVolume, Node, NodeId, NodeStatus, ObjectId, VolumeOperation};
use nomadd_scheduler::constraint;
use nomadd_scheduler::target::Target;
use nomadd_state::{
    Command, HostVolumeDelete, HostVolumeDeleting, HostVolumeUpsert, NamespacedKey, State, StickyClaimDelete,
};
use tokio::sync::OwnedMutexGuard;

use super::{NodeConfirmation, VolumeResult, commit, dispatch, permanent_error, validate, volume_key};
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::operator::run_to_completion;
use crate::server::Server;

/// The plugin that every client has.
const DEFAULT_PLUGIN: &str = "mkdir";

/// Creates a volume through its plugin on a feasible node; with an ID, updates that volume.
pub async fn create(server: &Server, _caller: &Caller, volume: HostVolume) -> EndpointResult<(u64, HostVolume)> {
    create_or_update(server, prepare_for_create(volume)).await
}

/// Registers a directory that already exists on a node as a volume; with an ID, updates that volume.
pub async fn register(server: &Server, _caller: &Caller, volume: HostVolume) -> EndpointResult<(u64, HostVolume)> {
    if volume.node_id.is_empty() && volume.id.is_empty() {
        return Err(EndpointError::bad_request("cannot register volume: node ID is required"));
    }
    if !volume.host_path.starts_with('/') {
        return Err(EndpointError::bad_request("cannot register volume: an absolute host path is required"));
    }
    create_or_update(server, HostVolume { plugin_id: String::new(), ..volume }).await
}

/// Deletes a volume that no allocation uses. If the node's confirmation is skipped, the record is removed
/// even if the node cannot delete the volume.
pub async fn delete(
    server: &Server,
    _caller: &Caller,
    namespace: &str,
    id: &str,
    confirmation: NodeConfirmation,
) -> EndpointResult<u64> {
    let volume = find_volume(&server.state(), namespace, id)?;
    let task_server = server.clone();
    run_to_completion(server, async move {
        let _lock = lock_volume(&task_server, &volume).await;
        // A creation may have finished while this waited for the lock.
        let volume = find_volume(&task_server.state(), &volume.namespace, &volume.id)?;
        mark_deleting(&task_server, &volume, true).await?;
        if let Err(error) = delete_on_node(&task_server, &volume).await
            && confirmation == NodeConfirmation::Required
        {
            mark_deleting(&task_server, &volume, false).await?;
            return Err(EndpointError::server_error(format!(
                "{error}; to remove only the volume's record, repeat with -force"
            )));
        }
        Ok(remove(&task_server, &volume).await?)
    })
    .await
}

/// Deletes a group's claim on a sticky volume.
pub async fn delete_claim(server: &Server, _caller: &Caller, namespace: &str, id: &str) -> EndpointResult<u64> {
    if !server.state().sticky_claims().any(|claim| claim.namespace == namespace && claim.id == id) {
        return Err(EndpointError::not_found(format!("task group volume claim not found: {id}")));
    }
    let delete = StickyClaimDelete { namespace: namespace.into(), id: id.into() };
    Ok(server.commit(Command::StickyClaimDelete(delete)).await?.index)
}

/// Returns the volume that a job's `volume` block defines in its `create` block (not in Nomad) on a node, and creates
/// it if it is missing.
pub(super) async fn ensure_volume(server: &Server, node: NodeId, volume: HostVolume) -> VolumeResult<HostVolume> {
    let volume = validate::check_host_volume(&server.state(), prepare_for_create(volume)).map_err(permanent_error)?;
    let _lock = lock_volume(server, &volume).await;
    let stored = server.state().host_volume_on_node(node, &volume.name).cloned();
    match stored {
        Some(stored) if stored.volume.namespace != volume.namespace => {
            return Err(permanent_error(format!(
                "host volume {:?} on this node belongs to another namespace",
                volume.name
            )));
        }
        Some(stored) if stored.deleting => {
            return Err(super::retryable_error(format!("host volume {:?} is being deleted", volume.name)));
        }
        Some(stored) if !stored.volume.host_path.is_empty() => {
            // The node sends this request because it does not have the volume, as after the loss of its state.
            dispatch::run_on_node(server, node, operation_for(&stored.volume)).await?;
            return Ok(stored.volume.clone());
        }
        _ => {}
    }
    Ok(provision(server, volume).await?.1)
}

/// Finishes a deletion that an earlier leader marked. If the node fails, the volume stays and the operator can retry.
pub(super) async fn resume_deletion(server: &Server, key: &NamespacedKey) -> VolumeResult<()> {
    let find_deleting =
        || server.state().host_volume(&key.namespace, &key.id).filter(|stored| stored.deleting).cloned();
    let Some(stored) = find_deleting() else { return Ok(()) };
    let _lock = lock_volume(server, &stored.volume).await;
    let Some(stored) = find_deleting() else { return Ok(()) };
    match delete_on_node(server, &stored.volume).await {
        Ok(()) => remove(server, &stored.volume).await.map(drop),
        Err(error) if error.retryable => Err(error),
        Err(error) => {
            tracing::warn!(volume = %key.id, %error, "an interrupted deletion failed; the volume stays");
            mark_deleting(server, &stored.volume, false).await.map(drop)
        }
    }
}

fn prepare_for_create(volume: HostVolume) -> HostVolume {
    let plugin_id = if volume.plugin_id.is_empty() { DEFAULT_PLUGIN.to_owned() } else { volume.plugin_id.clone() };
    HostVolume { plugin_id, host_path: String::new(), capacity_bytes: 0, ..volume }
}

async fn create_or_update(server: &Server, volume: HostVolume) -> EndpointResult<(u64, HostVolume)> {
    let state = server.state();
    let mut volume = validate::check_host_volume(&state, volume)?;
    if volume.id.is_empty() {
        volume.node_id = select_node(&state, &volume)?.to_string();
    } else {
        let old = find_volume(&state, &volume.namespace, &volume.id)?;
        prepare_update(&mut volume, &old)?;
    }
    drop(state);
    let task_server = server.clone();
    run_to_completion(server, async move {
        let _lock = lock_volume(&task_server, &volume).await;
        Ok(provision(&task_server, volume).await?)
    })
    .await
}

/// Checks an update, and completes it from the stored volume.
fn prepare_update(volume: &mut HostVolume, old: &HostVolume) -> EndpointResult<()> {
    let reject =
        |text: &str| Err(EndpointError::bad_request(format!("validating volume {:?} update failed: {text}", old.id)));
    if !volume.node_id.is_empty() && volume.node_id != old.node_id {
        return reject("node ID cannot be updated");
    }
    if volume.name != old.name || volume.plugin_id != old.plugin_id {
        return reject("name and plugin cannot be updated");
    }
    if !volume.node_pool.is_empty() && volume.node_pool != old.node_pool {
        return reject("node pool cannot be updated");
    }
    if (1..old.capacity_bytes).contains(&volume.requested_capacity_max_bytes) {
        return reject("capacity_max is less than the volume's capacity, and volumes cannot shrink");
    }
    volume.node_id.clone_from(&old.node_id);
    Ok(())
}

/// The first node that is ready, has the plugin, meets pool and constraints, and has no volume of that name.
fn select_node(state: &State, volume: &HostVolume) -> EndpointResult<NodeId> {
    let is_requested = |node: &Node| volume.node_id.is_empty() || volume.node_id == node.id.to_string();
    let (mut existing_count, mut infeasible_count) = (0, 0);
    for node in state.nodes().filter(|node| is_requested(node)) {
        let stored = state.host_volume_on_node(node.id, &volume.name);
        if stored.is_some_and(|stored| is_unfinished_attempt(&stored.volume, volume)) && is_feasible(node, volume) {
            return Ok(node.id);
        } else if stored.is_some() || node.host_volumes.contains_key(&volume.name) {
            existing_count += 1;
        } else if is_feasible(node, volume) {
            return Ok(node.id);
        } else {
            infeasible_count += 1;
        }
    }
    if !volume.node_id.is_empty() && existing_count + infeasible_count == 0 {
        return Err(EndpointError::server_error(format!(
            "could not place volume {:?}: no such node {}",
            volume.name, volume.node_id
        )));
    }
    Err(EndpointError::server_error(format!(
        "could not place volume {:?}: no node meets constraints: {existing_count} nodes had existing volume, 0 nodes filtered by node pool governance, {infeasible_count} nodes were infeasible",
        volume.name
    )))
}

fn is_feasible(node: &Node, volume: &HostVolume) -> bool {
    let id = node.id.to_string();
    let plugin_attribute = format!("plugins.host_volume.{}.version", volume.plugin_id);
    let is_schedulable = !node.drain && node.scheduling_eligibility == nomadd_model::Eligibility::Eligible;
    node.status == NodeStatus::Ready
        && (is_schedulable || volume.node_id == id)
        && node.has_feature(Feature::DynamicHostVolumes)
        && (volume.plugin_id.is_empty() || node.attributes.contains_key(plugin_attribute.as_str()))
        && (matches!(volume.node_pool.as_str(), "" | "all") || *node.node_pool == *volume.node_pool)
        && volume.constraints.iter().all(|required| {
            let (left, right) = (Target::parse(&required.l_target), Target::parse(&required.r_target));
            constraint::check(&required.operand, left.resolve(node, &id), right.resolve(node, &id))
        })
}

/// Whether a stored volume is an earlier attempt at this request.
fn is_unfinished_attempt(stored: &HostVolume, request: &HostVolume) -> bool {
    stored.host_path.is_empty() && stored.namespace == request.namespace && stored.plugin_id == request.plugin_id
}

/// Stores a volume, creates it on its node, and stores the result. The caller holds its lock.
async fn provision(server: &Server, mut volume: HostVolume) -> VolumeResult<(u64, HostVolume)> {
    let state = server.state();
    let node = volume_node(&state, &volume)?;
    let (node_id, is_new) = (node.id, volume.id.is_empty());
    volume.node_pool = node.node_pool.to_string();
    let existing = if is_new {
        state.host_volume_on_node(node_id, &volume.name).filter(|stored| is_unfinished_attempt(&stored.volume, &volume))
    } else {
        Some(
            state
                .host_volume(&volume.namespace, &volume.id)
                .ok_or_else(|| permanent_error("the volume was deleted"))?,
        )
    };
    if !is_new && existing.is_some_and(|old| state.host_volume_users(old).next().is_some()) {
        return Err(permanent_error(format!("cannot update volume {}: it is in use by allocations", volume.id)));
    }
    let existing = existing.map(|stored| stored.volume.clone());
    drop(state);
    match &existing {
        Some(existing) => volume.id.clone_from(&existing.id),
        None => {
            volume.id = ObjectId::from_random(server.runtime().random.id()).to_string();
            upsert(server, HostVolume { host_path: String::new(), ..volume.clone() }, Some(0)).await?;
        }
    }
    match dispatch::run_on_node(server, node_id, operation_for(&volume)).await {
        Ok(_) if volume.plugin_id.is_empty() => {}
        Ok(created) => (volume.host_path, volume.capacity_bytes) = (created.host_path, created.capacity),
        Err(error) => {
            // After a retryable error the node may have created the volume, so its record stays.
            if existing.is_none()
                && !error.retryable
                && let Err(error) = remove(server, &volume).await
            {
                tracing::debug!(%error, "the record of a volume that was not created stays pending");
            }
            return Err(error);
        }
    }
    let index = upsert(server, volume.clone(), None).await?;
    let state = server.state();
    Ok((
        index,
        state.host_volume(&volume.namespace, &volume.id).map_or(volume, |stored| state.host_volume_view(stored)),
    ))
}

/// A registered volume has no plugin.
fn operation_for(volume: &HostVolume) -> VolumeOperation {
    let volume = volume.clone();
    if volume.plugin_id.is_empty() {
        VolumeOperation::HostRegister { volume }
    } else {
        VolumeOperation::HostCreate { volume }
    }
}

async fn delete_on_node(server: &Server, volume: &HostVolume) -> VolumeResult<()> {
    let node = volume_node(&server.state(), volume)?.id;
    dispatch::run_on_node(server, node, VolumeOperation::HostDelete { volume: volume.clone() }).await.map(drop)
}

fn volume_node<'a>(state: &'a State, volume: &HostVolume) -> VolumeResult<&'a Node> {
    match volume.node_id.parse().ok().and_then(|id| state.node(id)) {
        Some(node) if node.status == NodeStatus::Down => Err(permanent_error(format!("node {} is down", node.id))),
        Some(node) => Ok(node),
        None => Err(permanent_error(format!("node {} no longer exists", volume.node_id))),
    }
}

fn find_volume(state: &State, namespace: &str, id: &str) -> EndpointResult<HostVolume> {
    let stored = state.host_volume(namespace, id);
    stored.map(|stored| stored.volume.clone()).ok_or_else(|| EndpointError::not_found(format!("no such volume: {id}")))
}

async fn lock_volume(server: &Server, volume: &HostVolume) -> OwnedMutexGuard<()> {
    server.volumes().host_volume_locks.lock((volume_key(&volume.namespace, &volume.name), volume.node_id.clone())).await
}

async fn upsert(server: &Server, volume: HostVolume, check_index: Option<u64>) -> VolumeResult<u64> {
    commit(server, Command::HostVolumeUpsert(HostVolumeUpsert { volume, check_index })).await
}

async fn mark_deleting(server: &Server, volume: &HostVolume, deleting: bool) -> VolumeResult<u64> {
    let NamespacedKey { namespace, id } = volume_key(&volume.namespace, &volume.id);
    commit(server, Command::HostVolumeDeleting(HostVolumeDeleting { namespace, id, deleting })).await
}

async fn remove(server: &Server, volume: &HostVolume) -> VolumeResult<u64> {
    let NamespacedKey { namespace, id } = volume_key(&volume.namespace, &volume.id);
    commit(server, Command::HostVolumeDelete(HostVolumeDelete { namespace, id })).await
}
