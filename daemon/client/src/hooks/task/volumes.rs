//! Turns the `volume_mount` blocks of a task into mounts of static, dynamic and CSI volumes.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use nomadd_driver::TaskVolume;
use nomadd_model::{HostVolumeInfo, Task, TaskGroup, VolumeMount};
use nomadd_supervisor::container::{Access, Propagation};

use crate::allocation::shared::job_and_group;
use crate::environment::Environment;
use crate::hooks::{MountedVolume, PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook};
use crate::storage::{Storage, alloc_index};

struct VolumesHook(Arc<Storage>);

pub(super) fn hook(task: &Task, storage: &Arc<Storage>) -> Option<Box<dyn TaskHook>> {
    (!task.volume_mounts.is_empty()).then(|| Box::new(VolumesHook(Arc::clone(storage))) as _)
}

#[async_trait]
impl TaskHook for VolumesHook {
    fn name(&self) -> &'static str {
        "volumes"
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        let (alloc, assignment) = (task.alloc(), task.alloc().assignment());
        let Some((_, group)) = job_and_group(&assignment).filter(|_| start.reason == PrestartReason::Start) else {
            return Ok(());
        };
        let (definition, environment) = (task.definition(), task.environment());
        let csi = mounted_csi_volumes(task, &definition).await?;
        let resolve = || {
            resolve_mounts(
                &definition,
                group,
                &assignment.allocation.name,
                &alloc.node().host_volumes,
                &csi,
                &environment,
            )
        };
        let mut mounts = resolve();
        if mounts.is_err() {
            // After a reboot, the plugin of a dynamic volume may still be restoring it.
            self.0.wait_for_host_volumes().await;
            mounts = resolve();
        }
        start.mounts.extend(mounts?);
        Ok(())
    }
}

/// The task's CSI volumes that are mounted now, by the label of their `volume` block. Without its mount a task would
/// write to the node's own disk.
async fn mounted_csi_volumes(
    task: &TaskHandle,
    definition: &Task,
) -> Result<BTreeMap<String, MountedVolume>, StartFailure> {
    let mut volumes = BTreeMap::new();
    for VolumeMount { volume: label, .. } in &definition.volume_mounts {
        let Some(volume) = task.alloc().volume(label) else { continue };
        let path = volume.path.clone();
        match task.alloc().file_io_pool().run(move || nomadd_volume::mount::is_mount_point(&path)).await {
            Ok(Ok(true)) => drop(volumes.insert(label.clone(), volume)),
            Ok(Ok(false)) => {}
            Ok(Err(error)) => return Err(StartFailure::recoverable(format!("volume {label:?}: {error}"))),
            Err(error) => return Err(StartFailure::recoverable(format!("volume {label:?}: {error}"))),
        }
    }
    Ok(volumes)
}

/// The mounts of a task, or an error that names the unavailable volume.
fn resolve_mounts(
    task: &Task,
    group: &TaskGroup,
    alloc_name: &str,
    host_volumes: &BTreeMap<String, HostVolumeInfo>,
    csi: &BTreeMap<String, MountedVolume>,
    environment: &Environment,
) -> Result<Vec<TaskVolume>, StartFailure> {
    let fatal = |message: String| StartFailure::fatal(message);
    let mount = |mount: &VolumeMount| {
        let VolumeMount { destination, propagation_mode, read_only, se_linux_label: _, volume } = mount;
        let request = group.volumes.get(volume).ok_or_else(|| fatal(format!("the group has no volume {volume:?}")))?;
        let source = request.source_for(alloc_index(alloc_name));
        let resolved = if request.is_csi() {
            let unmounted = || fatal(format!("volume {volume:?}: the CSI volume {source:?} is no longer mounted"));
            csi.get(volume).cloned().ok_or_else(unmounted)?
        } else {
            let resolved = host_volumes.get(&source).ok_or_else(|| {
                StartFailure::recoverable(format!(
                    "volume {volume:?}: this node offers no host_volume {source:?}: it is not configured, its path \
                     is missing, or its file system does not respond; see the agent's log"
                ))
            })?;
            MountedVolume { path: resolved.path.as_str().into(), read_only: resolved.read_only }
        };
        let mode = environment.interpolate(propagation_mode);
        let propagation = Propagation::from_mode(&mode)
            .ok_or_else(|| fatal(format!("volume {volume:?}: the propagation_mode {mode:?} is not known")))?;
        if resolved.read_only && !request.read_only && !read_only {
            return Err(fatal(format!("volume {volume:?}: the host_volume {source:?} is read-only on this node")));
        }
        let read_only = *read_only || request.read_only || resolved.read_only;
        Ok(TaskVolume {
            name: volume.clone(),
            source: resolved.path,
            destination: environment.interpolate(destination).into(),
            access: if read_only { Access::ReadOnly } else { Access::ReadWrite },
            propagation,
        })
    };
    task.volume_mounts.iter().map(mount).collect()
}

#[cfg(test)]
mod tests {
    use nomadd_model::spec::VolumeRequest;

    use super::*;
    use crate::allocation::task::Recoverability;

    fn mounts(
        change: impl Fn(&mut VolumeRequest, &mut VolumeMount, &mut HostVolumeInfo),
    ) -> Result<Vec<TaskVolume>, StartFailure> {
        let mut request = VolumeRequest { kind: "host".into(), source: "data".into(), ..VolumeRequest::default() };
        let mut mount = VolumeMount { volume: "v".into(), destination: "/d".into(), ..VolumeMount::default() };
        let mut host_volume = HostVolumeInfo { path: "/srv/data".into(), ..HostVolumeInfo::default() };
        change(&mut request, &mut mount, &mut host_volume);
        let mut group = TaskGroup::default();
        group.volumes.insert("v".into(), request);
        let task = Task { volume_mounts: vec![mount], ..Task::default() };
        let host = BTreeMap::from([("data".to_owned(), host_volume.clone()), ("data[7]".to_owned(), host_volume)]);
        let csi = BTreeMap::from([("v".to_owned(), MountedVolume { path: "/csi/v".into(), read_only: false })]);
        resolve_mounts(&task, &group, "j.g[7]", &host, &csi, &Environment::default())
    }

    #[test]
    fn mount_is_read_only_if_request_mount_or_host_volume_is() {
        let access = |change: fn(&mut VolumeRequest, &mut VolumeMount, &mut HostVolumeInfo)| {
            mounts(change).map(|resolved| resolved[0].access)
        };
        assert_eq!(access(|_, _, _| ()), Ok(Access::ReadWrite));
        assert_eq!(access(|request, _, _| request.read_only = true), Ok(Access::ReadOnly));
        assert_eq!(access(|_, mount, _| mount.read_only = true), Ok(Access::ReadOnly));
        assert_eq!(
            access(|request, _, host_volume| (request.read_only, host_volume.read_only) = (true, true)),
            Ok(Access::ReadOnly)
        );
        let error = access(|_, _, host_volume| host_volume.read_only = true).unwrap_err();
        assert!(error.message.contains("is read-only on this node"), "{error:?}");
    }

    #[test]
    fn per_alloc_volume_is_selected_by_allocation_index() {
        assert!(mounts(|request, _, _| request.per_alloc = true).is_ok());
        let error = mounts(|request, _, _| (request.source, request.per_alloc) = ("x".into(), true)).unwrap_err();
        assert!(error.message.starts_with("volume \"v\": this node offers no host_volume \"x[7]\""), "{error:?}");
        assert_eq!(error.recoverability, Recoverability::Recoverable, "its file system may respond later");
    }

    #[test]
    fn the_index_is_interpolated_and_a_csi_volume_is_found_by_its_label() {
        assert!(mounts(|request, _, _| request.source = "data[${NOMAD_ALLOC_INDEX}]".into()).is_ok());
        assert_eq!(mounts(|request, _, _| request.kind = "csi".into()).unwrap()[0].source.to_str(), Some("/csi/v"));
    }

    #[test]
    fn a_missing_volume_is_named_in_the_error() {
        let message =
            |change: fn(&mut VolumeRequest, &mut VolumeMount, &mut HostVolumeInfo)| mounts(change).unwrap_err().message;
        assert!(message(|_, mount, _| mount.volume = "w".into()).contains("no volume \"w\""));
        assert!(message(|_, mount, _| mount.propagation_mode = "shared".into()).contains("\"shared\""));
    }
}
