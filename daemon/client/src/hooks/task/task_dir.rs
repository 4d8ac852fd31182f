//! Creates the directories of a task.

use std::sync::Arc;

use async_trait::async_trait;
use nomadd_text::error_chain;

use super::identity;
use crate::context::Context;
use crate::hooks::task_files::PRIVATE_TMPFS_MB;
use crate::hooks::{PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook};

struct TaskDirHook(Arc<Context>);

pub(super) fn hook(context: &Arc<Context>) -> Box<dyn TaskHook> {
    Box::new(TaskDirHook(Arc::clone(context)))
}

#[async_trait]
impl TaskHook for TaskDirHook {
    fn name(&self) -> &'static str {
        "task_dir"
    }

    fn is_cancellable(&self) -> bool {
        false
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        if start.reason == PrestartReason::AlreadyRunning {
            return Ok(());
        }
        let (directory, name) = (task.alloc().directory().clone(), task.name().clone());
        let definition = task.definition();
        let has_credentials = definition.vault.is_some()
            || !definition.secrets.is_empty()
            || identity::exposed_identities(&definition).next().is_some();
        let built = self.0.file_io_pool.run(move || {
            directory.create_task_dirs(&name, definition.resources.secrets_mb)?;
            if has_credentials { directory.mount_private_tmpfs(&name, PRIVATE_TMPFS_MB) } else { Ok(()) }
        });
        built.await.map_err(StartFailure::recoverable)?.map_err(|error| StartFailure::recoverable(error_chain(&error)))
    }
}
