//! Nodes, instances and checks in the shapes of Consul's JSON.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use nomadd_model::{CatalogNode, CheckState, InstanceCheck, NodeId, SharedStr};
use serde::Serialize;

use crate::catalog::InstanceWithNode;

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Node<'a> {
    #[serde(rename = "ID")]
    id: NodeId,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: BTreeMap<&'a str, &'a str>,
    meta: &'a BTreeMap<SharedStr, SharedStr>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Service<'a> {
    #[serde(rename = "ID")]
    id: &'a str,
    service: &'a str,
    tags: &'a [SharedStr],
    address: &'a str,
    port: u16,
    meta: BTreeMap<&'a str, &'a str>,
    tagged_addresses: BTreeMap<&'a str, TaggedAddress>,
    weights: Weights,
    enable_tag_override: bool,
    create_index: u64,
    modify_index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct TaggedAddress {
    address: String,
    port: u16,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Weights {
    passing: i64,
    warning: i64,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Check<'a> {
    node: &'a str,
    #[serde(rename = "CheckID")]
    check_id: String,
    name: &'a str,
    pub status: CheckState,
    notes: &'a str,
    output: &'a str,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [SharedStr],
    #[serde(rename = "Type")]
    kind: &'a str,
}

/// An entry of `/v1/health/service/NAME`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceEntry<'a> {
    node: Node<'a>,
    service: Service<'a>,
    checks: Vec<Check<'a>>,
}

/// An entry of `/v1/catalog/service/NAME`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct CatalogService<'a> {
    #[serde(rename = "ID")]
    id: NodeId,
    node: &'a str,
    address: &'a str,
    datacenter: &'a str,
    tagged_addresses: BTreeMap<&'a str, &'a str>,
    node_meta: &'a BTreeMap<SharedStr, SharedStr>,
    #[serde(rename = "ServiceID")]
    service_id: &'a str,
    service_name: &'a str,
    service_tags: &'a [SharedStr],
    service_address: &'a str,
    service_port: u16,
    service_meta: BTreeMap<&'a str, &'a str>,
    service_tagged_addresses: BTreeMap<&'a str, TaggedAddress>,
    service_weights: Weights,
    service_enable_tag_override: bool,
    create_index: u64,
    modify_index: u64,
}

/// The response of `/v1/catalog/node/NAME`.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeServices<'a> {
    node: Node<'a>,
    services: BTreeMap<&'a str, Service<'a>>,
}

impl<'a> Node<'a> {
    pub fn new(node: &'a CatalogNode) -> Self {
        let CatalogNode { id, name, address, datacenter, meta, alive: _ } = node;
        let tagged_addresses = [("lan", address.as_str()), ("wan", address.as_str())].into();
        Self { id: *id, node: name, address, datacenter, tagged_addresses, meta }
    }
}

impl<'a> Service<'a> {
    pub fn new(entry: InstanceWithNode<'a>) -> Self {
        let instance = entry.instance;
        let extras = || instance.extras.iter();
        let meta = extras().flat_map(|extras| &extras.meta).map(|(key, value)| (key.as_str(), value.as_str()));
        let tagged = extras().flat_map(|extras| &extras.tagged_addresses).map(|(name, text)| {
            let (address, port) = match text.parse::<SocketAddr>() {
                Ok(socket) => (socket.ip().to_string(), socket.port()),
                Err(_) => (text.clone(), instance.port),
            };
            (name.as_str(), TaggedAddress { address, port })
        });
        let (passing, warning) = entry.weights();
        Self {
            id: &instance.id,
            service: &instance.name,
            tags: &instance.tags,
            address: &instance.address,
            port: instance.port,
            meta: meta.chain([("external-source", "nomad")]).collect(),
            tagged_addresses: tagged.collect(),
            weights: Weights { passing, warning },
            enable_tag_override: false,
            create_index: instance.create_index,
            modify_index: instance.modify_index,
        }
    }
}

impl<'a> Check<'a> {
    /// The check by which Consul's clients learn that a node is down.
    pub fn for_node(node: &'a CatalogNode) -> Self {
        let (status, output) = match node.alive {
            true => (CheckState::Passing, "The node sends heartbeats"),
            false => (CheckState::Critical, "The node is down or disconnected"),
        };
        Self {
            node: &node.name,
            check_id: "serfHealth".to_owned(),
            name: "Serf Health Status",
            status,
            notes: "",
            output,
            service_id: "",
            service_name: "",
            service_tags: &[],
            kind: "",
        }
    }

    pub fn for_instance(InstanceWithNode { instance, node }: InstanceWithNode<'a>) -> impl Iterator<Item = Self> {
        instance.checks.iter().zip(1..).map(move |(InstanceCheck { name, kind, state, output }, number): (_, usize)| {
            Self {
                node: &node.name,
                check_id: format!("service:{}:{number}", instance.id),
                name,
                status: *state,
                notes: "",
                output,
                service_id: &instance.id,
                service_name: &instance.name,
                service_tags: &instance.tags,
                kind,
            }
        })
    }
}

impl<'a> ServiceEntry<'a> {
    pub fn new(entry: InstanceWithNode<'a>) -> Self {
        let checks = [Check::for_node(entry.node)].into_iter().chain(Check::for_instance(entry)).collect();
        Self { node: Node::new(entry.node), service: Service::new(entry), checks }
    }
}

impl<'a> CatalogService<'a> {
    pub fn new(entry: InstanceWithNode<'a>) -> Self {
        let Node { id, node, address, datacenter, tagged_addresses, meta } = Node::new(entry.node);
        let service = Service::new(entry);
        Self {
            id,
            node,
            address,
            datacenter,
            tagged_addresses,
            node_meta: meta,
            service_id: service.id,
            service_name: service.service,
            service_tags: service.tags,
            service_address: service.address,
            service_port: service.port,
            service_meta: service.meta,
            service_tagged_addresses: service.tagged_addresses,
            service_weights: service.weights,
            service_enable_tag_override: service.enable_tag_override,
            create_index: service.create_index,
            modify_index: service.modify_index,
        }
    }
}

impl<'a> NodeServices<'a> {
    pub fn new(node: &'a CatalogNode, services: Vec<Service<'a>>) -> Self {
        Self { node: Node::new(node), services: services.into_iter().map(|service| (service.id, service)).collect() }
    }
}
