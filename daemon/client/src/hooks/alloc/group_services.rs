//! Registers the services of a group and runs their checks, from before the first task until the allocation starts
//! stopping.

use async_trait::async_trait;

use crate::hooks::alloc::SetupError;
use crate::hooks::{AllocHandle, AllocHook, PostrunReason, PrerunReason};
use crate::services::registration::Registration;
use crate::services::registry::RegistrationOrigin;

struct GroupServicesHook {
    registration: Registration,
    /// Whether `prerun` has succeeded and the allocation is neither stopping nor restarting.
    is_active: bool,
}

/// Every group has this hook, because an in-place update may add its first service.
pub(super) fn hook() -> Box<dyn AllocHook> {
    Box::new(GroupServicesHook { registration: Registration::new(None), is_active: false })
}

#[async_trait]
impl AllocHook for GroupServicesHook {
    fn name(&self) -> &'static str {
        "group_services"
    }

    fn is_cancellable(&self) -> bool {
        false
    }

    async fn prerun(&mut self, alloc: &AllocHandle, prerun_reason: PrerunReason) -> Result<(), SetupError> {
        if prerun_reason == PrerunReason::Fresh {
            self.registration.validate(alloc)?;
        }
        let registration_origin = if prerun_reason == PrerunReason::Restored {
            RegistrationOrigin::AlreadyRunning
        } else {
            RegistrationOrigin::Started
        };
        self.registration.register(alloc, registration_origin);
        self.is_active = true;
        Ok(())
    }

    async fn update(&mut self, alloc: &AllocHandle) {
        if self.is_active {
            self.registration.register(alloc, RegistrationOrigin::Started);
        }
    }

    async fn pre_restart(&mut self, alloc: &AllocHandle) {
        self.pre_kill(alloc).await;
    }

    async fn post_restart(&mut self, alloc: &AllocHandle) {
        self.is_active = true;
        self.registration.register(alloc, RegistrationOrigin::Started);
    }

    async fn pre_kill(&mut self, alloc: &AllocHandle) {
        self.is_active = false;
        self.registration.deregister(alloc);
    }

    async fn postrun(&mut self, alloc: &AllocHandle, _: PostrunReason) {
        self.pre_kill(alloc).await;
    }
}
