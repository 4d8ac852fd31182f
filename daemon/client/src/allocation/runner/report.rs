//! Publishes an allocation's state to the API, and reports changes to the servers.

use nomadd_model::{AllocNetworkStatus, AllocationId, ClientStatus, TaskStatus, Time};
use nomadd_rpc::AllocationUpdate;

use super::AllocRunner;
use crate::allocation::network;
use crate::allocation::shared::job_and_group;
use crate::environment::has_own_network;
use crate::updates::Urgency;

impl AllocRunner {
    /// Updates the state that other parts of the client read.
    pub(super) fn publish_state(&mut self) {
        let (client_status, description) = self.state_machine.status();
        let client_state = AllocationUpdate {
            id: self.shared_state.id,
            client_status,
            client_description: description.into(),
            task_states: self.state_machine.task_states(),
            deployment_status: self.state_machine.health().cloned(),
            network_status: self.network_status(),
            services: None,
            time: Time(0),
        };
        self.shared_state.lock().client_state = client_state;
    }

    /// Queues an update if the state has changed. An allocation that a host shutdown suspended reports nothing, because
    /// the servers may have a newer status.
    pub(super) fn report_to_servers(&mut self) {
        if self.state_machine.is_suspended() && self.last_reported.is_none() {
            return;
        }
        let update = self.shared_state.lock().client_state.clone();
        let status = update.client_status;
        let services = self.changed_services();
        let urgency = match &self.last_reported {
            _ if services.is_some() => Urgency::Immediate,
            Some(reported) if *reported == update => return,
            Some(reported) if is_equivalent_for_scheduling(reported, &update) => Urgency::Batched,
            None if status == ClientStatus::Pending && self.status_on_servers() == status => Urgency::Batched,
            _ => Urgency::Immediate,
        };
        let time = self.context.runtime.clock.now();
        self.context.updates.enqueue(AllocationUpdate { time, services, ..update.clone() }, urgency);
        self.last_reported = Some(update);
    }

    /// The status of the allocation's own network while it exists. In the host's network it is empty, as in Nomad.
    pub(super) fn network_status(&self) -> Option<AllocNetworkStatus> {
        let namespace_status = network::current_attachment(&self.context, &self.assignment)
            .as_deref()
            .and_then(network::to_network_status);
        let uses_host_network = job_and_group(&self.assignment).is_some_and(|(_, group)| !has_own_network(group));
        namespace_status.or_else(|| uses_host_network.then(AllocNetworkStatus::default))
    }

    /// The client status that the servers had when they last sent the allocation.
    pub(super) fn status_on_servers(&self) -> ClientStatus {
        self.assignment.allocation.client_status
    }
}

/// The update for an allocation that cannot be added.
pub fn failure_update(id: AllocationId, error: &str, time: Time) -> AllocationUpdate {
    AllocationUpdate {
        id,
        client_status: ClientStatus::Failed,
        client_description: format!("Unable to add allocation due to error: {error}").into(),
        time,
        ..AllocationUpdate::default()
    }
}

/// Whether two updates differ only in ways that the servers do not act on.
fn is_equivalent_for_scheduling(earlier: &AllocationUpdate, later: &AllocationUpdate) -> bool {
    let health = |update: &AllocationUpdate| update.deployment_status.as_ref().and_then(|status| status.healthy);
    let running_count = |update: &AllocationUpdate| {
        update.task_states.values().filter(|state| state.state == TaskStatus::Running).count()
    };
    earlier.client_status == later.client_status
        && earlier.client_description == later.client_description
        && health(earlier) == health(later)
        && running_count(earlier) == running_count(later)
}
