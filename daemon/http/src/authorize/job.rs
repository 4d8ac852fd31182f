//! Authorizes job submission beyond the route's capability: the volumes and plugins that the job uses.

use nomadd_acl::{AccessLevel, NamespaceCapability, VolumeCapability};
use nomadd_model::spec::{Job, TaskGroup, VolumeRequest};

use super::{Authorization, denied};
use crate::error::ApiError;
use crate::route::AnyOfCapabilities;

/// The maximum number of names that are checked against a token's rules for one indexed host volume: one whose source
/// contains the allocation index, and so names another volume for each allocation.
const MAX_INDEXED_VOLUMES: i64 = 50_000;

/// Rejects a job that the caller may not submit. Its namespace must be filled in.
pub(crate) fn authorize_job(
    caller: &Authorization,
    job: &Job,
    capabilities: AnyOfCapabilities,
) -> Result<(), ApiError> {
    if caller.acl.is_management() {
        return Ok(());
    }
    let namespace = job.namespace.as_deref().unwrap_or("default");
    caller.require(namespace, capabilities)?;
    for group in job.task_groups.iter().flatten() {
        if group.tasks.iter().flatten().any(|task| task.csi_plugin_config.is_some()) {
            caller.require(namespace, &[NamespaceCapability::CsiRegisterPlugin])?;
        }
        for (name, volume) in group.volumes.iter().flatten() {
            if volume.create.is_some() {
                let needed: AnyOfCapabilities = if volume.is_csi() {
                    &[NamespaceCapability::CsiWriteVolume]
                } else {
                    &[NamespaceCapability::HostVolumeCreate]
                };
                caller.require(namespace, needed)?;
            }
            if volume.is_csi() {
                caller.require(namespace, &[NamespaceCapability::CsiMountVolume])?;
                if !caller.acl.allows_plugin(AccessLevel::Read) {
                    return Err(denied("plugin { policy = \"read\" }"));
                }
            } else {
                authorize_host_volume(caller, group, name, volume)?;
            }
        }
    }
    Ok(())
}

fn authorize_host_volume(
    caller: &Authorization,
    group: &TaskGroup,
    name: &str,
    volume: &VolumeRequest,
) -> Result<(), ApiError> {
    let mut mounts = group.tasks.iter().flatten().flat_map(|task| task.volume_mounts.iter().flatten());
    let propagates = mounts.any(|mount| {
        mount.volume.as_deref() == Some(name) && mount.propagation_mode.as_deref() == Some("bidirectional")
    });
    let needed = if volume.read_only && !propagates {
        VolumeCapability::MountReadOnly
    } else {
        VolumeCapability::MountReadWrite
    };
    let count = if volume.is_per_allocation() && !volume.per_alloc { group.count.unwrap_or(1).max(1) } else { 1 };
    // `job_max_count` may allow more, and a name that is not checked must not be mounted.
    if count > MAX_INDEXED_VOLUMES {
        return Err(denied(format_args!(
            "a management token, for more than {MAX_INDEXED_VOLUMES} indexed host volumes"
        )));
    }
    for index in 0..count.unsigned_abs() {
        // The rule for a `per_alloc` volume names it without its index, as in Nomad.
        let source = if volume.per_alloc { volume.source.to_string() } else { volume.source_for(index).to_string() };
        if !caller.acl.allows_host_volume(&source, needed) {
            return Err(denied(format_args!("the capability {needed} on host volume {source:?}")));
        }
    }
    Ok(())
}
