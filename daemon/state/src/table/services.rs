//! Service instances of both providers (`nomad` and `consul`), by name and by allocation.
//!
//! Each instance is stored as a row. The instances of a service differ in little more than their ID and address, so
//! their rows share everything else.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use nomadd_model::{AllocationId, InstanceCheck, NodeId, Provider, ServiceInstance, SharedStr, api_struct};

use crate::state::State;

/// How many rows of the same service are searched for fields to share.
const MAX_SHARING_CANDIDATES: usize = 8;

api_struct! {
    /// Names a service. Provider consul has one catalog for all namespaces and ignores case.
    #[derive(Eq, PartialOrd, Ord, Hash)]
    pub struct ServiceKey {
        pub provider: Provider = "Provider",
        /// Empty for provider consul.
        pub namespace: SharedStr = "Namespace",
        pub name: SharedStr = "Name",
    }
}

impl ServiceKey {
    /// A service of provider nomad.
    pub fn nomad(namespace: &str, name: &str) -> Self {
        Self { provider: Provider::Nomad, namespace: namespace.into(), name: name.into() }
    }

    /// A service of provider consul.
    pub fn consul(name: &str) -> Self {
        Self { provider: Provider::Consul, namespace: SharedStr::default(), name: name.to_ascii_lowercase().into() }
    }

    /// The service that an instance belongs to.
    pub fn for_instance(instance: &ServiceInstance) -> Self {
        match instance.provider {
            Provider::Nomad => Self::nomad(&instance.namespace, &instance.name),
            Provider::Consul => Self::consul(&instance.name),
        }
    }
}

/// The fields that the instances of a service usually have in common.
#[derive(Debug, PartialEq)]
struct SharedFields {
    key: Arc<ServiceKey>,
    /// The fields that [`ServiceRow`] does not store itself; the others are zero here.
    instance: ServiceInstance,
}

/// One stored instance.
#[derive(Debug, PartialEq)]
pub(crate) struct ServiceRow {
    shared_fields: Arc<SharedFields>,
    pub(crate) id: SharedStr,
    pub(crate) alloc_id: AllocationId,
    node_id: NodeId,
    address: SharedStr,
    port: u16,
    checks: Arc<[InstanceCheck]>,
    create_index: u64,
    modify_index: u64,
}

impl ServiceRow {
    pub(crate) fn instance(&self) -> ServiceInstance {
        ServiceInstance {
            id: self.id.clone(),
            alloc_id: self.alloc_id,
            node_id: self.node_id,
            address: self.address.clone(),
            port: self.port,
            checks: self.checks.to_vec(),
            create_index: self.create_index,
            modify_index: self.modify_index,
            ..self.shared_fields().clone()
        }
    }

    pub(crate) fn key(&self) -> &Arc<ServiceKey> {
        &self.shared_fields.key
    }

    /// The fields that it shares with other rows: name, provider, namespace, job, datacenter, tags and `extras` (meta,
    /// tagged addresses and weights).
    pub(crate) fn shared_fields(&self) -> &ServiceInstance {
        &self.shared_fields.instance
    }
}

/// The table of service instances, with its indexes.
#[derive(Clone, Default, PartialEq)]
pub(crate) struct ServiceTable {
    /// Every name that has instances, with the index of its last change.
    pub(crate) names: OrdMap<Arc<ServiceKey>, u64>,
    /// The index at which a name last lost its last instance. It is the index of every name without instances.
    pub(crate) removed_index: u64,
    /// The rows of each allocation, by service and ID. No client can therefore replace another allocation's instance.
    pub(crate) by_allocation: OrdMap<AllocationId, Arc<[Arc<ServiceRow>]>>,
    /// The allocations that have instances of each service.
    pub(crate) by_name: OrdSet<(Arc<ServiceKey>, AllocationId)>,
}

impl ServiceTable {
    /// All rows by service, allocation and ID.
    pub(crate) fn rows(&self) -> impl Iterator<Item = &Arc<ServiceRow>> {
        self.by_name.iter().flat_map(|(key, id)| self.rows_for(key, *id))
    }

    pub(crate) fn rows_by_service<'a>(
        &'a self,
        key: &ServiceKey,
    ) -> impl Iterator<Item = &'a Arc<ServiceRow>> + use<'a> {
        self.names.get_key_value(key).into_iter().flat_map(|(key, _)| {
            let range = (key.clone(), AllocationId::NONE)..=(key.clone(), AllocationId([0xff; 16]));
            self.by_name.range(range).flat_map(|(key, id)| self.rows_for(key, *id))
        })
    }

    pub(crate) fn rows_by_allocation(&self, id: AllocationId) -> &[Arc<ServiceRow>] {
        self.by_allocation.get(&id).map_or(&[], |rows| rows)
    }

    fn rows_for(&self, key: &Arc<ServiceKey>, id: AllocationId) -> &[Arc<ServiceRow>] {
        let rows = self.rows_by_allocation(id);
        &rows[rows.partition_point(|row| row.key() < key)..rows.partition_point(|row| row.key() <= key)]
    }

    /// Stores an instance, replacing the one with the same name, allocation and ID. The caller sets the name's index.
    pub(crate) fn insert(&mut self, instance: ServiceInstance) -> Arc<ServiceKey> {
        let row = Arc::new(self.to_row(instance));
        let (key, id) = (row.key().clone(), row.alloc_id);
        if !self.names.contains_key(&key) {
            self.names.insert(key.clone(), 0);
        }
        let mut rows = self.rows_by_allocation(id).to_vec();
        match rows.binary_search_by(|old| (old.key(), &old.id).cmp(&(&key, &row.id))) {
            Ok(position) => rows[position] = row,
            Err(position) => rows.insert(position, row),
        }
        self.by_allocation.insert(id, rows.into());
        self.by_name.insert((key.clone(), id));
        key
    }

    pub(crate) fn remove(&mut self, row: &Arc<ServiceRow>) {
        let id = row.alloc_id;
        let rest: Vec<_> =
            self.rows_by_allocation(id).iter().filter(|other| !Arc::ptr_eq(other, row)).cloned().collect();
        match rest.is_empty() {
            true => self.by_allocation.remove(&id),
            false => self.by_allocation.insert(id, rest.into()),
        };
        if self.rows_for(row.key(), id).is_empty() {
            self.by_name.remove(&(row.key().clone(), id));
        }
    }

    /// Records a change to a service, and removes its name once it has no instances.
    pub(crate) fn mark_changed(&mut self, key: &ServiceKey, index: u64) {
        if self.rows_by_service(key).next().is_none() {
            self.names.remove(key);
            self.removed_index = index;
        } else if let Some(modify_index) = self.names.get_mut(key) {
            *modify_index = index;
        }
    }

    fn to_row(&self, mut instance: ServiceInstance) -> ServiceRow {
        use std::mem::take;
        let key = ServiceKey::for_instance(&instance);
        let key = self.names.get_key_value(&key).map_or_else(|| Arc::new(key), |(existing, _)| existing.clone());
        let candidates: Vec<_> = self.rows_by_service(&key).take(MAX_SHARING_CANDIDATES).collect();
        let mut checks = take(&mut instance.checks);
        if let Some(first) = candidates.first() {
            for (check, existing) in checks.iter_mut().zip(first.checks.iter()) {
                share_if_equal(&mut check.name, &existing.name);
                share_if_equal(&mut check.kind, &existing.kind);
                share_if_equal(&mut check.output, &existing.output);
            }
            instance
                .tags
                .iter_mut()
                .zip(&first.shared_fields().tags)
                .for_each(|(tag, existing)| share_if_equal(tag, existing));
            share_if_equal(&mut instance.namespace, &first.shared_fields().namespace);
            share_if_equal(&mut instance.job_id, &first.shared_fields().job_id);
            share_if_equal(&mut instance.datacenter, &first.shared_fields().datacenter);
        }
        share_if_equal(&mut instance.name, &key.name);
        instance.tags.shrink_to_fit();
        let same_checks = candidates.iter().find(|row| *row.checks == *checks);
        ServiceRow {
            id: take(&mut instance.id),
            alloc_id: take(&mut instance.alloc_id),
            node_id: take(&mut instance.node_id),
            address: take(&mut instance.address),
            port: take(&mut instance.port),
            checks: same_checks.map_or_else(|| checks.into(), |row| row.checks.clone()),
            create_index: take(&mut instance.create_index),
            modify_index: take(&mut instance.modify_index),
            shared_fields: match candidates.iter().find(|row| *row.shared_fields() == instance) {
                Some(row) => row.shared_fields.clone(),
                None => Arc::new(SharedFields { key, instance }),
            },
        }
    }
}

fn share_if_equal(text: &mut SharedStr, existing: &SharedStr) {
    if text == existing {
        *text = existing.clone();
    }
}

impl State {
    /// The instances of a service, by allocation and ID.
    pub fn service_instances<'a>(&'a self, key: &ServiceKey) -> impl Iterator<Item = ServiceInstance> + use<'a> {
        self.services.rows_by_service(key).map(|row| row.instance())
    }
    /// An index that rises with every change of a service's instances or of their nodes, removals included.
    pub fn service_index(&self, key: &ServiceKey) -> u64 {
        let modify_index = self.services.names.get(key).copied().unwrap_or(self.services.removed_index);
        modify_index.max(self.min_table_index())
    }
    /// All services that have instances, by provider, namespace and name.
    pub fn service_keys(&self) -> impl Iterator<Item = &ServiceKey> {
        self.services.names.keys().map(|key| &**key)
    }
    /// All instances, in the order of their services.
    pub fn services(&self) -> impl Iterator<Item = ServiceInstance> {
        self.services.rows().map(|row| row.instance())
    }
    /// The instances of both providers whose job is in a namespace.
    pub fn services_in_namespace(&self, namespace: &str) -> impl Iterator<Item = ServiceInstance> {
        self.services.rows().filter(move |row| row.shared_fields().namespace == *namespace).map(|row| row.instance())
    }
    /// The instances of an allocation.
    pub fn services_by_allocation(&self, id: AllocationId) -> impl Iterator<Item = ServiceInstance> {
        self.services.rows_by_allocation(id).iter().map(|row| row.instance())
    }
    /// The instances on a node.
    pub fn services_by_node(&self, node: NodeId) -> impl Iterator<Item = ServiceInstance> {
        self.allocations_by_node(node).flat_map(|allocation| self.services_by_allocation(allocation.id))
    }
    /// How many instances there are.
    pub fn service_count(&self) -> usize {
        self.services.by_allocation.values().map(|rows| rows.len()).sum()
    }
}
