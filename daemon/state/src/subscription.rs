//! The values that nodes subscribe to, and the watch keys that announce their changes.
//!
//! A `SubscriptionKey` names one such value. A `WatchKey` names a table or an object whose change wakes blocking
//! queries.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use nomadd_model::{
    CatalogNode, Node, NodeId, NodeStatus, Provider, ServiceInstance, ServiceRegistrationStub, SharedStr,
    SubscriptionKey, SubscriptionValue,
};

use crate::key::NamespacedKey;
use crate::state::State;
use crate::table::services::ServiceKey;
use crate::watch::{Table, WatchKey};

/// The tables that a token's permissions are derived from.
const PERMISSION_TABLES: [Table; 3] = [Table::AclTokens, Table::AclRoles, Table::AclPolicies];

impl WatchKey {
    /// The keys of which at least one changes whenever the value of a data key does.
    pub fn for_subscription_key(key: &SubscriptionKey) -> Vec<Self> {
        match key {
            SubscriptionKey::ConsulService { name } => vec![Self::Service(ServiceKey::consul(name))],
            SubscriptionKey::NomadService { namespace, name } => {
                vec![Self::Service(ServiceKey::nomad(namespace, name))]
            }
            SubscriptionKey::ConsulServices | SubscriptionKey::NomadServices { .. } => {
                vec![Self::Table(Table::Services)]
            }
            SubscriptionKey::ConsulCatalog | SubscriptionKey::Node { .. } => {
                vec![Self::Table(Table::Services), Self::Table(Table::Nodes)]
            }
            SubscriptionKey::Nodes => vec![Self::Table(Table::Nodes)],
            SubscriptionKey::Variable { namespace, path } => vec![Self::Variable(NamespacedKey::new(namespace, path))],
            SubscriptionKey::Variables { .. } => vec![Self::Table(Table::Variables)],
            SubscriptionKey::Kv { key } => vec![Self::Kv(key.clone())],
            SubscriptionKey::KvTree { .. } => vec![Self::Table(Table::Kv)],
            SubscriptionKey::Token { .. } => PERMISSION_TABLES.map(Self::Table).into(),
            SubscriptionKey::Workload { allocation, .. } => {
                vec![Self::Table(Table::AclPolicies), Self::Allocation(*allocation)]
            }
        }
    }
}

impl State {
    /// The index of a data key's value. It is at least 1, as Consul's clients require.
    pub fn subscription_index(&self, key: &SubscriptionKey) -> u64 {
        let index = match key {
            SubscriptionKey::ConsulService { name } => self.service_index(&ServiceKey::consul(name)),
            SubscriptionKey::NomadService { namespace, name } => {
                self.service_index(&ServiceKey::nomad(namespace, name))
            }
            SubscriptionKey::ConsulServices | SubscriptionKey::NomadServices { .. } => {
                self.table_index(Table::Services)
            }
            SubscriptionKey::ConsulCatalog | SubscriptionKey::Node { .. } => {
                self.table_index(Table::Services).max(self.table_index(Table::Nodes))
            }
            SubscriptionKey::Nodes => self.table_index(Table::Nodes),
            SubscriptionKey::Variable { namespace, path } => self
                .variable(namespace, path)
                .map_or(self.table_index(Table::Variables), |variable| variable.meta.modify_index),
            SubscriptionKey::Variables { .. } => self.table_index(Table::Variables),
            SubscriptionKey::Kv { key } => self.kv(key).map_or(self.table_index(Table::Kv), |entry| entry.modify_index),
            SubscriptionKey::KvTree { .. } => self.table_index(Table::Kv),
            SubscriptionKey::Token { .. } => {
                PERMISSION_TABLES.into_iter().map(|table| self.table_index(table)).fold(0, u64::max)
            }
            SubscriptionKey::Workload { allocation, .. } => self
                .allocation(*allocation)
                .map_or(self.table_index(Table::Allocations), |allocation| allocation.modify_index)
                .max(self.table_index(Table::AclPolicies)),
        };
        index.max(self.min_table_index()).max(1)
    }

    /// The value of a data key, or `None` for variables, KV and the permissions of tokens and workloads, for which the
    /// server needs its keyring.
    pub fn subscription_value(&self, key: &SubscriptionKey) -> Option<SubscriptionValue> {
        let is_consul = |instance: &ServiceInstance| instance.provider == Provider::Consul;
        let all_nodes = || self.nodes().map(|node| catalog_node(node)).collect();
        let mut value = SubscriptionValue { index: self.subscription_index(key), ..SubscriptionValue::default() };
        match key {
            SubscriptionKey::ConsulService { name } => self.fill_service(&ServiceKey::consul(name), &mut value),
            SubscriptionKey::NomadService { namespace, name } => {
                self.fill_service(&ServiceKey::nomad(namespace, name), &mut value);
            }
            SubscriptionKey::ConsulServices => value.services = self.service_stubs(Provider::Consul, ""),
            SubscriptionKey::NomadServices { namespace } => {
                value.services = self.service_stubs(Provider::Nomad, namespace)
            }
            SubscriptionKey::ConsulCatalog => {
                // Provider consul sorts first.
                value.instances = self.services().take_while(is_consul).map(Arc::new).collect();
                value.nodes = all_nodes();
            }
            SubscriptionKey::Nodes => value.nodes = all_nodes(),
            SubscriptionKey::Node { name } => {
                if let Some(node) = self.find_node_by_id_or_name(name) {
                    value.instances = self.services_by_node(node.id).filter(is_consul).map(Arc::new).collect();
                    value.nodes = vec![catalog_node(node)];
                }
            }
            SubscriptionKey::Variable { .. }
            | SubscriptionKey::Variables { .. }
            | SubscriptionKey::Kv { .. }
            | SubscriptionKey::KvTree { .. }
            | SubscriptionKey::Token { .. }
            | SubscriptionKey::Workload { .. } => return None,
        }
        Some(value)
    }

    /// The services of a provider with the union of their instances' tags. The namespace is empty for provider consul.
    pub fn service_stubs(&self, provider: Provider, namespace: &str) -> Vec<ServiceRegistrationStub> {
        let keys = self.service_keys().filter(|key| key.provider == provider && key.namespace == *namespace);
        keys.map(|key| {
            let tags: BTreeSet<&SharedStr> =
                self.services.rows_by_service(key).flat_map(|row| &row.shared_fields().tags).collect();
            let name = self.services.rows_by_service(key).next().map_or(&key.name, |row| &row.shared_fields().name);
            ServiceRegistrationStub {
                service_name: name.to_string(),
                tags: tags.into_iter().map(ToString::to_string).collect(),
            }
        })
        .collect()
    }

    fn fill_service(&self, key: &ServiceKey, value: &mut SubscriptionValue) {
        value.instances = self.service_instances(key).map(Arc::new).collect();
        let nodes: BTreeSet<NodeId> = value.instances.iter().map(|instance| instance.node_id).collect();
        value.nodes = nodes.into_iter().filter_map(|id| self.node(id)).map(|node| catalog_node(node)).collect();
    }

    /// A reinstalled host has the same name as its dead predecessor, so a live node is preferred.
    fn find_node_by_id_or_name(&self, name: &str) -> Option<&Arc<Node>> {
        name.parse().ok().and_then(|id| self.node(id)).or_else(|| {
            let named = self.nodes().filter(|node| node.name.eq_ignore_ascii_case(name));
            named.max_by_key(|node| (is_alive(node), node.create_index))
        })
    }
}

fn is_alive(node: &Node) -> bool {
    !matches!(node.status, NodeStatus::Down | NodeStatus::Disconnected)
}

/// A node as the Consul-compatible catalog shows it.
pub fn catalog_node(node: &Node) -> CatalogNode {
    let advertised = node.http_addr.parse::<SocketAddr>().ok().map(|address| address.ip());
    let address = match advertised.filter(|address| !address.is_unspecified()) {
        Some(address) => address.to_string().into(),
        None => node.attributes.get("unique.network.ip-address").cloned().unwrap_or_default(),
    };
    CatalogNode {
        id: node.id,
        name: node.name.clone(),
        address,
        datacenter: node.datacenter.clone(),
        meta: node.meta.clone(),
        alive: is_alive(node),
    }
}
