//! Checks that no other process has bound the ports of a task in the host's network.

use std::sync::Arc;

use async_trait::async_trait;
use nomadd_network::ports::Protocol;

use crate::allocation::network;
use crate::allocation::shared::job_and_group;
use crate::context::Context;
use crate::environment::has_own_network;
use crate::hooks::{PrestartOutput, PrestartReason, StartFailure, TaskHandle, TaskHook};

struct PortsHook(Arc<Context>);

pub(super) fn hook(context: &Arc<Context>) -> Box<dyn TaskHook> {
    Box::new(PortsHook(Arc::clone(context)))
}

#[async_trait]
impl TaskHook for PortsHook {
    fn name(&self) -> &'static str {
        "ports"
    }

    fn is_cancellable(&self) -> bool {
        false
    }

    async fn prestart(&mut self, task: &TaskHandle, start: &mut PrestartOutput) -> Result<(), StartFailure> {
        if start.reason == PrestartReason::AlreadyRunning {
            return Ok(());
        }
        let (context, assignment) = (&self.0, task.alloc().assignment());
        if network::current_attachment(context, &assignment).is_some_and(|attachment| attachment.namespace.is_some()) {
            return Ok(());
        }
        if job_and_group(&assignment).is_some_and(|(_, group)| has_own_network(group)) {
            return Err(StartFailure::recoverable("the network of the allocation is not set up"));
        }
        let (resources, node, id) =
            (network::current_resources(context, &assignment), context.node(), task.alloc().id().to_string());
        network::close_conflicting_agent_listeners(context, &resources).await;
        let probe = move || {
            (
                network::port_conflict(&resources, &id, &node, &[Protocol::Tcp]),
                network::udp_port_conflict(&resources, &id),
            )
        };
        match context.task_start_pool.run(probe).await {
            // A sibling task may have bound the port, since a process started through `su` or `docker run` cannot be
            // traced to its allocation.
            Ok((Some(tcp_conflict), _)) if !task.alloc().has_running_tasks() => {
                return Err(StartFailure::recoverable(tcp_conflict));
            }
            Ok((_, udp_warning)) => start.warnings.extend(udp_warning),
            Err(_shutting_down) => {}
        }
        Ok(())
    }
}
