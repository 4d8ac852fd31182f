//! Chooses the network of a task: the allocation's, the host's, or a container's own.

use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use nomadd_driver::registry::Support;

use crate::allocation::network;
use crate::context::Context;
use crate::hooks::{PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook};

const RESOLV_CONF: &str = "/etc/resolv.conf";

struct NetworkHook(Arc<Context>);

pub(super) fn hook(context: &Arc<Context>) -> Box<dyn TaskHook> {
    Box::new(NetworkHook(Arc::clone(context)))
}

#[async_trait]
impl TaskHook for NetworkHook {
    fn name(&self) -> &'static str {
        "network"
    }

    fn is_cancellable(&self) -> bool {
        false
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        if start.reason == PrestartReason::AlreadyRunning {
            return Ok(());
        }
        let (context, assignment, definition) = (&self.0, task.alloc().assignment(), task.definition());
        let mut attachment = network::current_attachment(context, &assignment);
        if nomadd_driver::docker::DRIVER_NAMES.contains(&definition.driver.as_str()) {
            let dns = attachment.as_ref().and_then(|attachment| attachment.dns.clone());
            let container_network =
                network::set_up_container_network(context, &assignment, &definition, &task.driver_config(), dns).await;
            attachment = container_network.map_err(StartFailure::recoverable)?.or(attachment);
        }
        start.network = attachment.as_deref().map(network::to_task_network).unwrap_or_default();
        // An isolated task (one with its own root file system) in the host's network resolves through the agent, unless
        // the job has its own DNS settings.
        let is_isolated = context
            .drivers
            .capabilities(&definition.driver)
            .is_some_and(|capabilities| capabilities.host_paths == Support::Unsupported);
        let has_resolver = start.network.files.iter().any(|(_, target)| target == Path::new(RESOLV_CONF));
        if is_isolated
            && !has_resolver
            && start.network.namespace.is_none()
            && let Some(path) = context.networks.host_resolv_conf().await
        {
            start.network.files.push((path, RESOLV_CONF.into()));
        }
        Ok(())
    }
}
