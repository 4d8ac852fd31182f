//! Creates the directories of a task.

use std::sync::Arc;

use async_trait::async_trait;

use crate::context::Context;
use crate::error_chain::chain;
use crate::hooks::{StartFailure, TaskHandle, TaskHook, TaskOrigin, TaskStart};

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

    async fn prestart(&mut self, task: &TaskHandle, start: &mut TaskStart) -> Result<(), StartFailure> {
        if start.origin == TaskOrigin::Adopted {
            return Ok(());
        }
        let (directory, name) = (task.alloc().directory().clone(), task.name().clone());
        let secrets_mb = task.definition().resources.secrets_mb;
        let built = self.0.pool.run(move || directory.build_task(&name, secrets_mb)).await;
        built.map_err(StartFailure::recoverable)?.map(drop).map_err(|error| StartFailure::recoverable(chain(&error)))
    }
}
