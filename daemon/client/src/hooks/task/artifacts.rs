//! Downloads the artifacts of a task before its first start. A download that has succeeded is not repeated.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use futures_util::{StreamExt as _, stream};
use nomadd_driver::artifact::{self, Artifact};
use nomadd_model::{Task, TaskArtifact, TaskEvent, TaskEventKind};

use crate::allocation::task::{Recoverability, StartStep};
use crate::context::Context;
use crate::hooks::{PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook, task_files};

const MAX_PARALLEL_DOWNLOADS: usize = 3;
const BOOT_ID_PATH: &str = "/proc/sys/kernel/random/boot_id";

/// The downloaded artifacts by their index in the task. One in the `secrets` tmpfs is lost at a reboot, so its value is
/// the boot ID.
type DownloadedArtifacts = BTreeMap<usize, Option<String>>;

struct ArtifactsHook(Arc<Context>);

pub(super) fn hook(context: &Arc<Context>, task: &Task) -> Option<Box<dyn TaskHook>> {
    (!task.artifacts.is_empty()).then(|| Box::new(ArtifactsHook(Arc::clone(context))) as _)
}

#[async_trait]
impl TaskHook for ArtifactsHook {
    fn name(&self) -> &'static str {
        "artifacts"
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        if start.reason == PrestartReason::AlreadyRunning {
            return Ok(());
        }
        let current_boot_id = std::fs::read_to_string(BOOT_ID_PATH).unwrap_or_default();
        let mut downloaded: DownloadedArtifacts = task.load_state().await.ok().flatten().unwrap_or_default();
        downloaded.retain(|_, boot_id| boot_id.as_ref().is_none_or(|boot_id| *boot_id == current_boot_id));
        let artifact_blocks = task.definition().artifacts.into_iter().enumerate();
        let missing: Vec<_> = artifact_blocks.filter(|(index, _)| !downloaded.contains_key(index)).collect();
        if missing.is_empty() {
            return Ok(());
        }
        task.emit_event(TaskEvent::new(TaskEventKind::DownloadingArtifacts, task.alloc().runtime().clock.now())).await;
        let context = &*self.0;
        let downloads = stream::iter(missing).map(|(index, block)| async move {
            let artifact = resolve(task, block).await?;
            download(context, task, &artifact).await?;
            Ok::<_, StartFailure>((index, artifact.root.join(&artifact.destination)))
        });
        let mut downloads = downloads.buffer_unordered(MAX_PARALLEL_DOWNLOADS);
        while let Some((index, path)) = downloads.next().await.transpose()? {
            downloaded.insert(index, path.starts_with(task.directory().secrets).then(|| current_boot_id.clone()));
            task.save_state(downloaded.clone()).await.map_err(StartFailure::recoverable)?;
        }
        Ok(())
    }
}

async fn resolve(task: &TaskHandle, block: TaskArtifact) -> Result<Artifact, StartFailure> {
    let TaskArtifact {
        chown,
        getter_headers,
        getter_insecure,
        getter_mode,
        getter_options,
        getter_source,
        relative_dest,
    } = block;
    let (environment, sandbox) = (task.environment(), task_files::allocation_sandbox(task));
    let interpolate_values = |map: BTreeMap<String, String>| {
        map.into_iter().map(|(name, value)| (name, environment.interpolate(&value))).collect()
    };
    let invalid = |problem: &dyn std::fmt::Display| {
        StartFailure::new(
            StartStep::Artifact,
            format!("artifact with destination {relative_dest:?}: {problem}"),
            Recoverability::Fatal,
        )
    };
    let destination =
        sandbox.resolve_destination(&task_files::environment_with_host_paths(task).interpolate(&relative_dest));
    let destination = destination.map_err(|error| invalid(&error))?;
    let owner = task_files::user_ids(task, task.user().filter(|_| chown)).await;
    Ok(Artifact {
        source: environment.interpolate(&getter_source),
        options: interpolate_values(getter_options),
        headers: interpolate_values(getter_headers),
        mode: getter_mode,
        insecure: getter_insecure,
        root: sandbox.alloc_dir,
        destination,
        owner: owner.map_err(|error| invalid(&format!("chown: {error}")))?,
    })
}

async fn download(context: &Context, task: &TaskHandle, artifact: &Artifact) -> Result<(), StartFailure> {
    let source = artifact.display_source();
    let report_progress = |download_progress| {
        task.try_emit(TaskEventKind::HookMessage, format!("Downloading {source}: {download_progress}"))
    };
    artifact::fetch(artifact, &context.config.artifact, report_progress).await.map_err(|error| {
        let recoverability = if error.recoverable { Recoverability::Recoverable } else { Recoverability::Fatal };
        StartFailure::new(StartStep::Artifact, error, recoverability)
    })
}
