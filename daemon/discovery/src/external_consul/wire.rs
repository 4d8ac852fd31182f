//! Consul's JSON, and its translation into nomadd's service catalog types. It does no I/O.

use std::collections::{BTreeMap, HashSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use nomadd_model::spec::ServiceWeights;
use nomadd_model::{
    CatalogNode, CheckState, InstanceCheck, NodeId, Provider, ServiceExtras, ServiceInstance, ServiceRegistrationStub,
    SharedStr, SubscriptionValue, api_struct,
};
use sha2::{Digest as _, Sha256};

api_struct! {
    /// An entry of `/v1/health/service/NAME`.
    pub struct HealthEntry {
        pub node: Node = "Node",
        pub service: Service = "Service",
        pub checks: Vec<Check> = "Checks",
    }

    /// The body of `/v1/catalog/node/NAME`.
    pub struct NodeServices {
        pub node: Option<Node> = "Node",
        pub services: BTreeMap<String, Service> = "Services",
    }

    /// A node of the catalog.
    pub struct Node {
        pub id: String = "ID",
        pub name: SharedStr = "Node",
        pub address: SharedStr = "Address",
        pub datacenter: SharedStr = "Datacenter",
        pub meta: BTreeMap<SharedStr, SharedStr> = "Meta",
    }

    /// An instance of a service.
    pub struct Service {
        pub id: SharedStr = "ID",
        pub name: SharedStr = "Service",
        pub tags: Vec<SharedStr> = "Tags",
        pub address: SharedStr = "Address",
        pub port: u16 = "Port",
        pub meta: BTreeMap<String, String> = "Meta",
        pub tagged_addresses: BTreeMap<String, Address> = "TaggedAddresses",
        pub weights: Option<ServiceWeights> = "Weights",
    }

    /// A tagged address of a service.
    pub struct Address {
        pub address: String = "Address",
        pub port: u16 = "Port",
    }

    /// A check of an instance, or of its node.
    pub struct Check {
        pub name: SharedStr = "Name",
        pub kind: SharedStr = "Type",
        pub status: String = "Status",
        pub output: SharedStr = "Output",
        pub service_id: SharedStr = "ServiceID",
    }
}

impl Node {
    /// The node's checks are listed with each instance, so it always counts as alive. External nodes have no ID of
    /// their own.
    pub fn into_catalog_node(self) -> CatalogNode {
        let Self { id, name, address, datacenter, meta } = self;
        let derived =
            || NodeId::from_random(Sha256::digest(name.as_bytes()).first_chunk().copied().unwrap_or_default());
        let id = id.parse().ok().filter(|id| *id != NodeId::default()).unwrap_or_else(derived);
        CatalogNode { id, name, address, datacenter, meta, alive: true }
    }
}

impl Service {
    fn into_instance(self, node: &CatalogNode, checks: Vec<Check>) -> Arc<ServiceInstance> {
        let Self { id, name, tags, address, port, meta, tagged_addresses, weights } = self;
        let tagged_addresses =
            tagged_addresses.into_iter().map(|(tag, address)| (tag, address.into_string())).collect();
        let check = |Check { name, kind, status, output, service_id: _ }| InstanceCheck {
            name,
            kind,
            state: status.parse().unwrap_or(CheckState::Critical),
            output,
        };
        Arc::new(ServiceInstance {
            id,
            name,
            provider: Provider::Consul,
            node_id: node.id,
            datacenter: node.datacenter.clone(),
            address,
            port,
            tags,
            extras: Some(Box::new(ServiceExtras { meta, tagged_addresses, weights })),
            checks: checks.into_iter().map(check).collect(),
            ..ServiceInstance::default()
        })
    }
}

impl Address {
    /// Parses `IP` or `IP:PORT`.
    pub fn parse(text: &str) -> Self {
        match text.parse::<SocketAddr>() {
            Ok(socket) => Self { address: socket.ip().to_string(), port: socket.port() },
            Err(_) => Self { address: text.to_owned(), port: 0 },
        }
    }

    fn into_string(self) -> String {
        let ip = self.address.parse::<IpAddr>().ok().filter(|_| self.port != 0);
        ip.map_or(self.address, |ip| SocketAddr::new(ip, self.port).to_string())
    }
}

pub fn convert_instances(entries: Vec<HealthEntry>) -> SubscriptionValue {
    let (mut value, mut seen) = (SubscriptionValue::default(), HashSet::new());
    for HealthEntry { node, service, checks } in entries {
        let node = node.into_catalog_node();
        value.instances.push(service.into_instance(&node, checks));
        if seen.insert(node.id) {
            value.nodes.push(node);
        }
    }
    value
}

pub fn convert_node_services(NodeServices { node, services }: NodeServices) -> SubscriptionValue {
    let Some(node) = node.map(Node::into_catalog_node) else { return SubscriptionValue::default() };
    let instances = services.into_values().map(|service| service.into_instance(&node, Vec::new())).collect();
    SubscriptionValue { instances, nodes: vec![node], ..SubscriptionValue::default() }
}

pub fn convert_services(tags_by_service: BTreeMap<String, Option<Vec<String>>>) -> SubscriptionValue {
    let stub = |(name, tags): (String, Option<Vec<String>>)| {
        // Consul lists the tags in a different order each time.
        let mut tags = tags.unwrap_or_default();
        tags.sort_unstable();
        ServiceRegistrationStub { service_name: name, tags }
    };
    SubscriptionValue { services: tags_by_service.into_iter().map(stub).collect(), ..SubscriptionValue::default() }
}
