//! Service instances are replaced per allocation, and removed when the allocation becomes terminal.
//!
//! A row is the stored form of one instance; `shared_fields` gives the fields that it shares with other rows.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use nomadd_model::{Allocation, AllocationId, Node, NodeId, ServiceInstance};

use super::{Applier, jobs};
use crate::command::ServiceDelete;
use crate::event::{EventKind, EventPayload, EventSubject};
use crate::response::Response;
use crate::subscription::catalog_node;
use crate::table::services::{ServiceKey, ServiceRow};
use crate::watch::{Table, WatchKey};

impl Applier<'_> {
    /// Replaces the instances of an allocation. Unchanged ones keep their indexes and notify no watcher.
    pub(crate) fn replace_services(&mut self, allocation: &Allocation, instances: Vec<ServiceInstance>) {
        let datacenter = self.state.node(allocation.node_id).map(|node| node.datacenter.clone());
        let mut desired = BTreeMap::new();
        for mut instance in instances {
            // The owner fields come from the servers' state, whatever the client sent.
            instance.alloc_id = allocation.id;
            instance.node_id = allocation.node_id;
            instance.namespace = allocation.namespace.clone();
            instance.job_id = allocation.job_id.clone();
            instance.datacenter = datacenter.clone().unwrap_or(instance.datacenter);
            (instance.create_index, instance.modify_index) = (self.index, self.index);
            desired.insert((ServiceKey::for_instance(&instance), instance.id.clone()), instance);
        }
        let old = self.state.services.rows_by_allocation(allocation.id).to_vec();
        for row in old {
            let instance_key = ((**row.key()).clone(), row.id.clone());
            let Some(instance) = desired.get_mut(&instance_key) else {
                self.deregister_service(&row);
                continue;
            };
            let before = ServiceInstance { modify_index: self.index, ..row.instance() };
            instance.create_index = before.create_index;
            if *instance == before {
                desired.remove(&instance_key);
            }
        }
        for instance in desired.into_values() {
            let key = self.state.services.insert(instance.clone());
            self.service_changed(&key);
            self.service_event(EventKind::ServiceRegistration, instance);
        }
    }

    /// Removes all instances of an allocation.
    pub(crate) fn remove_allocation_services(&mut self, id: AllocationId) {
        let Some(rows) = self.state.services.by_allocation.get(&id).cloned() else { return };
        rows.iter().for_each(|row| self.deregister_service(row));
    }

    pub(crate) fn service_delete(&mut self, command: &ServiceDelete) -> Response {
        let ServiceDelete { namespace, name, id } = command;
        let keys = [ServiceKey::nomad(namespace, name), ServiceKey::consul(name)];
        let found = keys
            .iter()
            .flat_map(|key| self.state.services.rows_by_service(key))
            .find(|row| row.id == *id && row.shared_fields().namespace == *namespace)
            .cloned();
        let Some(row) = found else { return jobs::not_found_response("service registration", id) };
        self.deregister_service(&row);
        self.ok_response()
    }

    /// Watchers of a service also receive its nodes and their liveness, so a node's services count as changed when the
    /// Consul-compatible catalog's view of the node changes.
    pub(crate) fn update_catalog_node(&mut self, id: NodeId, before: Option<&Node>) {
        if self.state.services.names.is_empty()
            || before.map(catalog_node) == self.state.node(id).map(|node| catalog_node(node))
        {
            return;
        }
        let state = &*self.state;
        let rows =
            state.allocations_by_node(id).flat_map(|allocation| state.services.rows_by_allocation(allocation.id));
        let keys: BTreeSet<_> = rows.map(|row| row.key().clone()).collect();
        keys.iter().for_each(|key| self.service_changed(key));
    }

    fn deregister_service(&mut self, row: &Arc<ServiceRow>) {
        self.state.services.remove(row);
        self.service_changed(row.key());
        self.service_event(EventKind::ServiceDeregistration, row.instance());
    }

    fn service_changed(&mut self, key: &ServiceKey) {
        self.state.services.mark_changed(key, self.index);
        self.mark_changed(Table::Services, WatchKey::Service(key.clone()));
    }

    fn service_event(&mut self, kind: EventKind, instance: ServiceInstance) {
        self.emit_event_with_payload(
            kind,
            EventSubject::Service(instance.id.clone()),
            EventPayload::Service(Arc::new(instance)),
        );
    }
}
