//! Rejects a task whose kill signal, user or reserved cores this node cannot provide.

use std::sync::Arc;

use async_trait::async_trait;

use crate::allocation::limits::{kill_signal, missing_cores_error};
use crate::allocation::task::{Recoverability, StartStep};
use crate::context::Context;
use crate::hooks::{PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook};

struct ValidateHook(Arc<Context>);

pub(super) fn hook(context: &Arc<Context>) -> Box<dyn TaskHook> {
    Box::new(ValidateHook(Arc::clone(context)))
}

#[async_trait]
impl TaskHook for ValidateHook {
    fn name(&self) -> &'static str {
        "validate"
    }

    fn is_cancellable(&self) -> bool {
        false
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        if start.reason == PrestartReason::AlreadyRunning {
            return Ok(());
        }
        let definition = task.definition();
        kill_signal(&definition)?;
        if let Some(user) = task.user() {
            let (context, driver) = (Arc::clone(&self.0), definition.driver.clone());
            let denied =
                self.0.task_start_pool.run(move || context.config.denies_user(&driver, &user).then_some(user)).await;
            if let Ok(Some(user)) = denied {
                let message = format!(
                    "running as user {user:?} is disallowed for driver {:?} (client.options of the node: user.denylist, user.checked_drivers)",
                    definition.driver
                );
                return Err(StartFailure::new(StartStep::Validation, message, Recoverability::Fatal));
            }
        }
        let assignment = task.alloc().assignment();
        let resources = assignment.allocation.allocated_resources.tasks.get(task.name());
        resources
            .and_then(|task_resources| missing_cores_error(task_resources, &self.0.node()))
            .map_or(Ok(()), |error| Err(StartFailure::fatal(error)))
    }
}
