//! Renders the templates of a task before it starts, and keeps them current while it runs.
//!
//! Nothing is written between `prestart` and `poststart`, when it is unknown what the new process has read. A change in
//! that window is rendered after the start and triggers its `change_mode`.

mod block;
mod change_mode;
mod error;
mod instance;
mod renderer;
mod watcher;

use std::sync::Arc;

use async_trait::async_trait;
use nomadd_model::Task;
use tokio::sync::Mutex;

use self::watcher::Watcher;
use super::vault::VaultSession;
use crate::context::Context;
use crate::hooks::{BackgroundTask, PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook};

pub(super) fn hook(context: &Arc<Context>, task: &Task, vault: Option<VaultSession>) -> Option<Box<dyn TaskHook>> {
    if task.templates.is_empty() {
        return None;
    }
    Some(Box::new(TemplateHook { context: Arc::clone(context), vault, watcher: None, background_watch: None }))
}

struct TemplateHook {
    context: Arc<Context>,
    vault: Option<VaultSession>,
    /// Lives across restarts, so that its subscriptions keep their data while no server responds.
    watcher: Option<Arc<Mutex<Watcher>>>,
    /// Holds the watcher's lock from `poststart` to `pre_kill` or the next `prestart`.
    background_watch: Option<BackgroundTask>,
}

#[async_trait]
impl TaskHook for TemplateHook {
    fn name(&self) -> &'static str {
        "template"
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        self.background_watch = None;
        let watcher = match &self.watcher {
            Some(watcher) => watcher,
            None => {
                self.watcher.insert(Arc::new(Mutex::new(Watcher::new(task, &self.context, self.vault.clone()).await?)))
            }
        };
        let mut watcher = watcher.lock().await;
        match start.reason {
            PrestartReason::Start => watcher.prepare_start().await?,
            PrestartReason::AlreadyRunning => watcher.resume_for_running_task().await,
        }
        Ok(())
    }

    async fn poststart(&mut self, task: &TaskHandle) {
        let Some(watcher) = self.watcher.clone() else { return };
        self.background_watch = Some(task.alloc().spawn(async move { watcher.lock().await.watch().await }));
    }

    /// A script that dies with the task must not count as a failure, and a task that is stopping needs no restart.
    async fn pre_kill(&mut self, _task: &TaskHandle) {
        self.background_watch = None;
    }

    async fn stop(&mut self, _task: &TaskHandle) {
        self.background_watch = None;
        self.watcher = None;
    }
}
