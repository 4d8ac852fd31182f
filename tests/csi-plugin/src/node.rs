//! The node service of the test CSI plugin. It rejects out-of-order calls, so that tests detect them.

use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use nomadd_volume::csi::wire::{self, Empty};
use nomadd_volume::mount;
use tonic::Status;

use crate::store::{Store, require_fields};

pub fn stage(store: &mut Store<'_>, request: wire::NodeStageRequest) -> Result<Empty, Status> {
    let (id, staging) = (&request.volume_id, Path::new(&request.staging_target_path));
    require_fields(&[
        ("volume_id", id.is_empty()),
        ("staging_target_path", request.staging_target_path.is_empty()),
        ("volume_capability", request.volume_capability.is_none()),
    ])?;
    let options = store.options;
    options.authenticate(&request.secrets)?;
    let is_attached = store.volume(id)?.attachments.contains_key(&options.node_id);
    if options.supports_attach && !(is_attached && request.publish_context.get("attached-to") == Some(&options.node_id))
    {
        return Err(Status::failed_precondition(format!("{id} is not attached to the node {}", options.node_id)));
    }
    if !mount::is_mount_point(staging)? {
        mount::bind(&store.volume_path(id), staging)?;
    }
    Ok(Empty {})
}

pub fn unstage(_: &mut Store<'_>, request: wire::NodeUnmountRequest) -> Result<Empty, Status> {
    require_fields(&[("volume_id", request.volume_id.is_empty()), ("staging_target_path", request.path.is_empty())])?;
    unmount(Path::new(&request.path))
}

pub fn publish(store: &mut Store<'_>, request: wire::NodePublishRequest) -> Result<Empty, Status> {
    let (staging, target) = (Path::new(&request.staging_target_path), Path::new(&request.target_path));
    require_fields(&[
        ("volume_id", request.volume_id.is_empty()),
        ("target_path", request.target_path.is_empty()),
        ("volume_capability", request.volume_capability.is_none()),
    ])?;
    store.options.authenticate(&request.secrets)?;
    store.volume(&request.volume_id)?;
    if !mount::is_mount_point(staging)? {
        return Err(Status::failed_precondition(format!("nothing is staged at {}", staging.display())));
    }
    if !mount::is_mount_point(target)? {
        if !target.is_dir() {
            fs::create_dir(target)?;
        }
        mount::bind(staging, target)?;
    }
    if request.readonly {
        mount::make_read_only(target)?;
    }
    Ok(Empty {})
}

pub fn unpublish(_: &mut Store<'_>, request: wire::NodeUnmountRequest) -> Result<Empty, Status> {
    require_fields(&[("volume_id", request.volume_id.is_empty()), ("target_path", request.path.is_empty())])?;
    unmount(Path::new(&request.path))?;
    match fs::remove_dir(&request.path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
        _ => Ok(Empty {}),
    }
}

pub fn expand(store: &mut Store<'_>, request: wire::NodeExpandRequest) -> Result<wire::ExpandResponse, Status> {
    require_fields(&[("volume_id", request.volume_id.is_empty()), ("volume_path", request.volume_path.is_empty())])?;
    let capacity_bytes = store.volume(&request.volume_id)?.capacity;
    if !mount::is_mount_point(Path::new(&request.volume_path))? {
        return Err(Status::not_found(format!("nothing is published at {}", request.volume_path)));
    }
    Ok(wire::ExpandResponse { capacity_bytes, node_expansion_required: false })
}

fn unmount(path: &Path) -> Result<Empty, Status> {
    if mount::is_mount_point(path)? {
        mount::unmount(path)?;
    }
    Ok(Empty {})
}
