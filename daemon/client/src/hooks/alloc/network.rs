//! Sets up the network that the tasks of an allocation share, and tears down all networks of the allocation.

use std::sync::Arc;

use async_trait::async_trait;

use crate::allocation::network;
use crate::allocation::shared::job_and_group;
use crate::context::Context;
use crate::hooks::alloc::SetupError;
use crate::hooks::{AllocHandle, AllocHook, PostrunReason, PrerunReason};

struct NetworkHook(Arc<Context>);

pub(super) fn hook(context: &Arc<Context>) -> Box<dyn AllocHook> {
    Box::new(NetworkHook(Arc::clone(context)))
}

#[async_trait]
impl AllocHook for NetworkHook {
    fn name(&self) -> &'static str {
        "network"
    }

    /// A CNI plugin that is interrupted leaves rules behind. Each call of one has a timeout instead.
    fn is_cancellable(&self) -> bool {
        false
    }

    async fn prerun(&mut self, alloc: &AllocHandle, _: PrerunReason) -> Result<(), SetupError> {
        let assignment = alloc.assignment();
        let group =
            job_and_group(&assignment).map(|(_, group)| group).filter(|group| network::group_network(group).is_some());
        let Some(first_task) = group.and_then(|group| group.tasks.first()) else { return Ok(()) };
        // Task references in the network block resolve to the first task.
        let environment = alloc.task(&first_task.name).base_environment();
        Ok(network::set_up(&self.0, &assignment, &environment).await?)
    }

    async fn postrun(&mut self, alloc: &AllocHandle, _: PostrunReason) {
        self.destroy(alloc).await;
    }

    async fn destroy(&mut self, alloc: &AllocHandle) {
        network::tear_down(&self.0, &alloc.id().to_string()).await;
    }
}
