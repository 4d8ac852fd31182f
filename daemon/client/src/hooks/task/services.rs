//! Registers the services of a task and runs their checks, from each start until the task is killed or exits.

use async_trait::async_trait;
use nomadd_model::Task;

use crate::hooks::{PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook};
use crate::services::registration::Registration;
use crate::services::registry::RegistrationOrigin;

struct ServicesHook {
    registration: Registration,
    registration_origin: RegistrationOrigin,
}

/// Every task has this hook, because an in-place update may add its first service.
pub(super) fn hook(task: &Task) -> Box<dyn TaskHook> {
    Box::new(ServicesHook {
        registration: Registration::new(Some(task.name.clone())),
        registration_origin: RegistrationOrigin::Started,
    })
}

#[async_trait]
impl TaskHook for ServicesHook {
    fn name(&self) -> &'static str {
        "services"
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        if start.reason == PrestartReason::AlreadyRunning {
            self.registration_origin = RegistrationOrigin::AlreadyRunning;
            return Ok(());
        }
        self.registration_origin = RegistrationOrigin::Started;
        self.registration.validate(task.alloc()).map_err(StartFailure::fatal)
    }

    async fn poststart(&mut self, task: &TaskHandle) {
        self.registration.register(task.alloc(), self.registration_origin);
    }

    async fn update(&mut self, task: &TaskHandle) {
        self.registration.register(task.alloc(), RegistrationOrigin::Started);
    }

    async fn pre_kill(&mut self, task: &TaskHandle) {
        self.registration.deregister(task.alloc());
    }

    async fn exited(&mut self, task: &TaskHandle) {
        self.registration.deregister(task.alloc());
    }
}
