//! The controller service of the test CSI plugin.

use nomadd_volume::csi::wire::{self, Empty, StringMap, Topology, access_mode};
use nomadd_volume::mount::remove_tree;
use tonic::Status;

use crate::store::{DEFAULT_CAPACITY, Snapshot, Store, Volume, copy_tree, require_fields};

type RpcResult<T> = Result<T, Status>;

pub fn create(store: &mut Store<'_>, request: wire::CreateVolumeRequest) -> RpcResult<wire::CreateVolumeResponse> {
    require_fields(&[
        ("name", request.name.is_empty()),
        ("volume_capabilities", request.volume_capabilities.is_empty()),
    ])?;
    store.options.authenticate(&request.secrets)?;
    if let Some(reason) = unsupported_reason(&request.volume_capabilities) {
        return Err(Status::invalid_argument(reason));
    }
    let id = format!("vol-{}", request.name);
    let range = request.capacity_range.unwrap_or_default();
    let limit = if range.limit_bytes > 0 { range.limit_bytes } else { i64::MAX };
    if let Some(existing) = store.state.volumes.get(&id) {
        if !(range.required_bytes..=limit).contains(&existing.capacity) {
            return Err(Status::already_exists(format!("{id} exists with another capacity")));
        }
    } else {
        let source = request.volume_content_source.clone().unwrap_or_default();
        if let Some(snapshot) = source.snapshot {
            if !store.state.snapshots.contains_key(&snapshot.id) {
                return Err(Status::not_found(format!("there is no snapshot {}", snapshot.id)));
            }
            copy_tree(&store.snapshot_path(&snapshot.id), &store.volume_path(&id))?;
        } else if let Some(volume) = source.volume {
            store.volume(&volume.id)?;
            copy_tree(&store.volume_path(&volume.id), &store.volume_path(&id))?;
        }
        let capacity = if range.required_bytes > 0 { range.required_bytes } else { DEFAULT_CAPACITY.min(limit) };
        let requirements = request.accessibility_requirements.unwrap_or_default();
        let candidates =
            requirements.preferred.into_iter().chain(requirements.requisite).chain(store.options.topology());
        let topology = candidates.take(1).map(|candidate| candidate.segments).collect();
        store.add_volume(&id, Volume { capacity, topology, ..Volume::default() })?;
    }
    let volume =
        wire::Volume { content_source: request.volume_content_source, ..to_wire_volume(&id, store.volume(&id)?) };
    Ok(wire::CreateVolumeResponse { volume: Some(volume) })
}

pub fn delete(store: &mut Store<'_>, request: wire::DeleteRequest) -> RpcResult<Empty> {
    require_fields(&[("volume_id", request.id.is_empty())])?;
    store.options.authenticate(&request.secrets)?;
    if store.state.volumes.remove(&request.id).is_some_and(|volume| !volume.attachments.is_empty()) {
        return Err(Status::failed_precondition(format!("{} is attached to a node", request.id)));
    }
    remove_tree(&store.volume_path(&request.id))?;
    Ok(Empty {})
}

pub fn publish(
    store: &mut Store<'_>,
    request: wire::ControllerPublishRequest,
) -> RpcResult<wire::ControllerPublishResponse> {
    let wire::ControllerPublishRequest { volume_id, node_id, volume_capability, readonly, secrets, .. } = request;
    require_fields(&[
        ("volume_id", volume_id.is_empty()),
        ("node_id", node_id.is_empty()),
        ("volume_capability", volume_capability.is_none()),
    ])?;
    store.options.authenticate(&secrets)?;
    if !store.state.nodes.contains(&node_id) {
        return Err(Status::not_found(format!("there is no node {node_id}")));
    }
    let volume = store.volume(&volume_id)?;
    let mode = volume_capability.and_then(|capability| capability.access_mode).unwrap_or_default().value;
    let is_multi_node = (access_mode::MULTI_NODE_READER_ONLY..=access_mode::MULTI_NODE_MULTI_WRITER).contains(&mode);
    if !is_multi_node && let Some(other) = volume.attachments.keys().find(|other| **other != node_id) {
        return Err(Status::failed_precondition(format!("{volume_id} is attached to the node {other}")));
    }
    volume.attachments.insert(node_id.clone(), readonly);
    Ok(wire::ControllerPublishResponse { publish_context: StringMap::from([("attached-to".to_owned(), node_id)]) })
}

pub fn unpublish(store: &mut Store<'_>, request: wire::ControllerUnpublishRequest) -> RpcResult<Empty> {
    require_fields(&[("volume_id", request.volume_id.is_empty())])?;
    store.options.authenticate(&request.secrets)?;
    if let Some(volume) = store.state.volumes.get_mut(&request.volume_id) {
        volume.attachments.retain(|node, _| !request.node_id.is_empty() && *node != request.node_id);
    }
    Ok(Empty {})
}

pub fn validate(store: &mut Store<'_>, request: wire::ValidateRequest) -> RpcResult<wire::ValidateResponse> {
    let wire::ValidateRequest { volume_id, volume_context, volume_capabilities, parameters, secrets } = request;
    require_fields(&[("volume_id", volume_id.is_empty()), ("volume_capabilities", volume_capabilities.is_empty())])?;
    store.options.authenticate(&secrets)?;
    store.volume(&volume_id)?;
    Ok(match unsupported_reason(&volume_capabilities) {
        Some(reason) => wire::ValidateResponse { confirmed: None, message: reason.to_owned() },
        None => wire::ValidateResponse {
            confirmed: Some(wire::Confirmed { volume_context, volume_capabilities, parameters }),
            message: String::new(),
        },
    })
}

pub fn list(store: &mut Store<'_>, request: wire::ListVolumesRequest) -> RpcResult<wire::ListVolumesResponse> {
    let entries = store.state.volumes.iter().map(|(id, volume)| wire::VolumeEntry {
        volume: Some(to_wire_volume(id, volume)),
        status: Some(wire::VolumeStatus { published_node_ids: volume.attachments.keys().cloned().collect() }),
    });
    let (entries, next_token) = paginate(entries.collect(), &request.starting_token, request.max_entries)?;
    Ok(wire::ListVolumesResponse { entries, next_token })
}

pub fn expand(store: &mut Store<'_>, request: wire::ControllerExpandRequest) -> RpcResult<wire::ExpandResponse> {
    require_fields(&[
        ("volume_id", request.volume_id.is_empty()),
        ("capacity_range", request.capacity_range.is_none()),
    ])?;
    store.options.authenticate(&request.secrets)?;
    let volume = store.volume(&request.volume_id)?;
    volume.capacity = volume.capacity.max(request.capacity_range.unwrap_or_default().required_bytes);
    Ok(wire::ExpandResponse { capacity_bytes: volume.capacity, node_expansion_required: true })
}

pub fn create_snapshot(store: &mut Store<'_>, request: wire::CreateSnapshotRequest) -> RpcResult<wire::SnapshotEntry> {
    let source = request.source_volume_id;
    require_fields(&[("source_volume_id", source.is_empty()), ("name", request.name.is_empty())])?;
    store.options.authenticate(&request.secrets)?;
    let id = format!("snap-{}", request.name);
    match store.state.snapshots.get(&id) {
        Some(existing) if existing.source == source => return Ok(to_wire_snapshot(&id, existing)),
        Some(_) => return Err(Status::already_exists(format!("{id} is a snapshot of another volume"))),
        None => {}
    }
    let size = store.volume(&source)?.capacity;
    copy_tree(&store.volume_path(&source), &store.snapshot_path(&id))?;
    let created = std::time::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs().cast_signed();
    let snapshot = Snapshot { source, size, created };
    let entry = to_wire_snapshot(&id, &snapshot);
    store.state.snapshots.insert(id, snapshot);
    Ok(entry)
}

pub fn delete_snapshot(store: &mut Store<'_>, request: wire::DeleteRequest) -> RpcResult<Empty> {
    require_fields(&[("snapshot_id", request.id.is_empty())])?;
    store.options.authenticate(&request.secrets)?;
    store.state.snapshots.remove(&request.id);
    remove_tree(&store.snapshot_path(&request.id))?;
    Ok(Empty {})
}

pub fn list_snapshots(
    store: &mut Store<'_>,
    request: wire::ListSnapshotsRequest,
) -> RpcResult<wire::ListSnapshotsResponse> {
    store.options.authenticate(&request.secrets)?;
    let matches = |filter: &str, value: &str| filter.is_empty() || filter == value;
    let entries = (store.state.snapshots.iter())
        .filter(|(id, candidate)| {
            matches(&request.snapshot_id, id) && matches(&request.source_volume_id, &candidate.source)
        })
        .map(|(id, snapshot)| to_wire_snapshot(id, snapshot));
    let (entries, next_token) = paginate(entries.collect(), &request.starting_token, request.max_entries)?;
    Ok(wire::ListSnapshotsResponse { entries, next_token })
}

fn unsupported_reason(capabilities: &[wire::VolumeCapability]) -> Option<&'static str> {
    capabilities
        .iter()
        .any(|capability| capability.mount.is_none())
        .then_some("only file systems are supported, not block devices")
}

fn to_wire_volume(id: &str, volume: &Volume) -> wire::Volume {
    let accessible_topology = volume.topology.iter().map(|segments| Topology { segments: segments.clone() }).collect();
    wire::Volume { capacity_bytes: volume.capacity, volume_id: id.to_owned(), accessible_topology, ..<_>::default() }
}

fn to_wire_snapshot(id: &str, snapshot: &Snapshot) -> wire::SnapshotEntry {
    let snapshot = wire::Snapshot {
        size_bytes: snapshot.size,
        snapshot_id: id.to_owned(),
        source_volume_id: snapshot.source.clone(),
        creation_time: Some(wire::Timestamp { seconds: snapshot.created, nanos: 0 }),
        ready_to_use: true,
    };
    wire::SnapshotEntry { snapshot: Some(snapshot) }
}

/// One page of a list, and the token of the next, which is an offset.
fn paginate<T>(mut entries: Vec<T>, token: &str, max_entries: i32) -> RpcResult<(Vec<T>, String)> {
    let start = if token.is_empty() { Some(0) } else { token.parse().ok().filter(|start| *start <= entries.len()) };
    let start = start.ok_or_else(|| Status::aborted("the starting token is not valid"))?;
    let size = usize::try_from(max_entries).ok().filter(|size| *size > 0).unwrap_or(entries.len());
    let end = entries.len().min(start + size);
    let next = if end < entries.len() { end.to_string() } else { String::new() };
    Ok((entries.drain(start..end).collect(), next))
}
