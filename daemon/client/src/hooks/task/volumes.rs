//! Turns the `volume_mount` blocks of a task into mounts.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use nomadd_driver::TaskVolume;
use nomadd_model::{HostVolumeInfo, Task, TaskGroup, VolumeMount};
use nomadd_supervisor::container::{Access, Propagation};

use crate::allocation::shared::group_of;
use crate::allocation::task::{Retry, StartFailure, Step};
use crate::environment::Environment;
use crate::hooks::{TaskHandle, TaskHook, TaskOrigin, TaskStart};
use crate::storage::Storage;

struct VolumesHook;

pub(super) fn hook(task: &Task, _storage: &Arc<Storage>) -> Option<Box<dyn TaskHook>> {
    (!task.volume_mounts.is_empty()).then(|| Box::new(VolumesHook) as _)
}

#[async_trait]
impl TaskHook for VolumesHook {
    fn name(&self) -> &'static str {
        "volumes"
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut TaskStart) -> Result<(), StartFailure> {
        let assigned = task.alloc().assigned();
        let Some((_, group)) = group_of(&assigned).filter(|_| start.origin == TaskOrigin::Start) else { return Ok(()) };
        let (node, name) = (task.alloc().node(), &assigned.allocation.name);
        start.mounts.extend(of_task(&task.definition(), group, name, &node.host_volumes, &task.environment())?);
        Ok(())
    }
}

/// The volumes of a task, or which one cannot be had.
fn of_task(
    task: &Task,
    group: &TaskGroup,
    allocation: &str,
    host: &BTreeMap<String, HostVolumeInfo>,
    environment: &Environment,
) -> Result<Vec<TaskVolume>, StartFailure> {
    let failure = |message: String, retry| StartFailure { step: Step::Setup, message, retry };
    let never = |message: String| failure(message, Retry::Useless);
    let mount = |mount: &VolumeMount| {
        let VolumeMount { destination, propagation_mode, read_only, se_linux_label: _, volume } = mount;
        let asked = group.volumes.get(volume).ok_or_else(|| never(format!("the group has no volume {volume:?}")))?;
        let source =
            if asked.per_alloc { format!("{}{}", asked.source, number(allocation)) } else { asked.source.clone() };
        let found = host.get(&source).ok_or_else(|| {
            let message = format!(
                "volume {volume:?}: this node offers no host_volume {source:?}: its configuration has none, or the file system \
                 does not answer, which the agent's log says"
            );
            failure(message, Retry::Useful)
        })?;
        let mode = environment.interpolate(propagation_mode);
        let propagation = Propagation::from_word(&mode)
            .ok_or_else(|| never(format!("volume {volume:?}: the propagation_mode {mode:?} is not known")))?;
        if found.read_only && !asked.read_only && !read_only {
            return Err(never(format!("volume {volume:?}: the host_volume {source:?} is read-only on this node")));
        }
        let read_only = *read_only || asked.read_only || found.read_only;
        Ok(TaskVolume {
            name: volume.clone(),
            source: found.path.as_str().into(),
            destination: environment.interpolate(destination).into(),
            access: if read_only { Access::ReadOnly } else { Access::ReadWrite },
            propagation,
        })
    };
    task.volume_mounts.iter().map(mount).collect()
}

/// The number of an allocation with its brackets, from the end of its name `job.group[3]`.
fn number(allocation: &str) -> &str {
    allocation.rfind('[').map_or("", |at| &allocation[at..])
}

#[cfg(test)]
mod tests {
    use nomadd_model::spec::VolumeRequest;

    use super::*;

    fn mounts(
        change: impl Fn(&mut VolumeRequest, &mut VolumeMount, &mut HostVolumeInfo),
    ) -> Result<Vec<TaskVolume>, StartFailure> {
        let mut asked = VolumeRequest { kind: "host".into(), source: "data".into(), ..VolumeRequest::default() };
        let mut mount = VolumeMount { volume: "v".into(), destination: "/d".into(), ..VolumeMount::default() };
        let mut found = HostVolumeInfo { path: "/srv/data".into(), ..HostVolumeInfo::default() };
        change(&mut asked, &mut mount, &mut found);
        let mut group = TaskGroup::default();
        group.volumes.insert("v".into(), asked);
        let task = Task { volume_mounts: vec![mount], ..Task::default() };
        let host = BTreeMap::from([("data".to_owned(), found.clone()), ("data[7]".to_owned(), found)]);
        of_task(&task, &group, "j.g[7]", &host, &Environment::default())
    }

    #[test]
    fn a_volume_is_read_only_if_anyone_says_so() {
        let access = |change: fn(&mut VolumeRequest, &mut VolumeMount, &mut HostVolumeInfo)| {
            mounts(change).map(|it| it[0].access)
        };
        assert_eq!(access(|_, _, _| ()), Ok(Access::ReadWrite));
        assert_eq!(access(|asked, _, _| asked.read_only = true), Ok(Access::ReadOnly));
        assert_eq!(access(|_, mount, _| mount.read_only = true), Ok(Access::ReadOnly));
        assert_eq!(access(|asked, _, found| (asked.read_only, found.read_only) = (true, true)), Ok(Access::ReadOnly));
        let error = access(|_, _, found| found.read_only = true).unwrap_err();
        assert!(error.message.contains("is read-only on this node"), "{error:?}");
    }

    #[test]
    fn a_volume_per_allocation_is_the_one_of_its_number() {
        assert!(mounts(|asked, _, _| asked.per_alloc = true).is_ok());
        let error = mounts(|asked, _, _| (asked.source, asked.per_alloc) = ("x".into(), true)).unwrap_err();
        assert!(error.message.starts_with("volume \"v\": this node offers no host_volume \"x[7]\""), "{error:?}");
        assert_eq!(error.retry, Retry::Useful, "its file system may answer later");
    }

    #[test]
    fn what_is_not_there_is_named() {
        let message =
            |change: fn(&mut VolumeRequest, &mut VolumeMount, &mut HostVolumeInfo)| mounts(change).unwrap_err().message;
        assert!(message(|_, mount, _| mount.volume = "w".into()).contains("no volume \"w\""));
        assert!(message(|_, mount, _| mount.propagation_mode = "shared".into()).contains("\"shared\""));
    }
}
