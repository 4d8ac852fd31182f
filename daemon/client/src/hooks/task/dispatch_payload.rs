//! Writes the payload of a dispatched job to a file in the task's `local` directory, once.

use std::path::Path;

use async_trait::async_trait;
use nomadd_model::Task;

use crate::hooks::files::{Permissions, normalize_path};
use crate::hooks::{PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook, task_files};

/// A payload may be a script.
const PERMISSIONS: Permissions = Permissions { mode: 0o755, uid: None, gid: None };

struct DispatchPayloadHook {
    file: String,
}

pub(super) fn hook(task: &Task) -> Option<Box<dyn TaskHook>> {
    Some(Box::new(DispatchPayloadHook { file: task.dispatch_payload.as_ref()?.file.clone() }))
}

#[async_trait]
impl TaskHook for DispatchPayloadHook {
    fn name(&self) -> &'static str {
        "dispatch_payload"
    }

    fn is_cancellable(&self) -> bool {
        false
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        let payload = task.alloc().assignment().job.as_ref().map(|job| job.payload.0.clone()).unwrap_or_default();
        if start.reason == PrestartReason::AlreadyRunning
            || payload.is_empty()
            || matches!(task.load_state().await, Ok(Some(true)))
        {
            return Ok(());
        }
        let path = normalize_path(&Path::new("local").join(self.file.trim_start_matches('/')));
        if !path.parent().is_some_and(|parent| parent.starts_with("local")) {
            return Err(StartFailure::fatal(format!("dispatch_payload: {:?} is not a file below local/", self.file)));
        }
        let written = task_files::write(task, &path, payload, PERMISSIONS).await;
        written.map_err(|error| StartFailure::recoverable(format!("cannot write the payload to {path:?}: {error}")))?;
        task.save_state(true).await.map_err(StartFailure::recoverable)
    }
}
