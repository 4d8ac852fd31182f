//! The service catalog: instances of both providers (Consul and Nomad) with their health, and the nodes that run them.

use std::collections::BTreeMap;

use crate::registration::ServiceRegistration;
use crate::value::{AllocationId, NodeId, SharedStr};
use crate::{api_struct, string_enum};

/// The maximum size of the check output that a client reports to the servers, in bytes.
pub const MAX_REPORTED_CHECK_OUTPUT: usize = 256;

string_enum! {
    /// The discovery provider of a service.
    pub enum Provider { #[default] Consul = "consul", Nomad = "nomad" }

    /// The state of a check, from best to worst. A check that has not run yet is critical.
    pub enum CheckState { Passing = "passing", Warning = "warning", #[default] Critical = "critical" }
}

api_struct! {
    /// One instance of a service, as the servers store it.
    pub struct ServiceInstance {
        pub id: SharedStr = "ID",
        pub name: SharedStr = "ServiceName",
        pub provider: Provider = "Provider",
        pub namespace: SharedStr = "Namespace",
        pub job_id: SharedStr = "JobID",
        pub alloc_id: AllocationId = "AllocID",
        pub node_id: NodeId = "NodeID",
        pub datacenter: SharedStr = "Datacenter",
        pub address: SharedStr = "Address",
        pub port: u16 = "Port",
        pub tags: Vec<SharedStr> = "Tags",
        /// Absent when the service has no meta, tagged addresses or weights.
        pub extras: Option<Box<ServiceExtras>> = "Extras" [omit_empty],
        pub checks: Vec<InstanceCheck> = "Checks",
        pub create_index: u64 = "CreateIndex",
        pub modify_index: u64 = "ModifyIndex",
    }

    /// The parts of an instance that most services do not set.
    pub struct ServiceExtras {
        pub meta: BTreeMap<String, String> = "Meta",
        /// Values are `IP` or `IP:PORT`.
        pub tagged_addresses: BTreeMap<String, String> = "TaggedAddresses",
        pub weights: Option<crate::spec::ServiceWeights> = "Weights",
    }

    /// The last reported state of one check of an instance.
    pub struct InstanceCheck {
        pub name: SharedStr = "Name",
        pub kind: SharedStr = "Type",
        pub state: CheckState = "Status",
        /// The output at the last change of state, at most [`MAX_REPORTED_CHECK_OUTPUT`] bytes.
        pub output: SharedStr = "Output",
    }

    /// A node as the catalog shows it.
    pub struct CatalogNode {
        pub id: NodeId = "ID",
        pub name: SharedStr = "Name",
        /// The IP address that the node advertises, without a port.
        pub address: SharedStr = "Address",
        pub datacenter: SharedStr = "Datacenter",
        pub meta: BTreeMap<SharedStr, SharedStr> = "Meta",
        /// False while the node is down or disconnected; its instances then count as critical.
        pub alive: bool = "Alive",
    }

    /// An entry of `/v1/service/NAME?provider=…`: Nomad's registration, plus fields that Nomad does not store.
    pub struct ServiceDetail {
        pub address: SharedStr = "Address",
        pub alloc_id: AllocationId = "AllocID",
        pub checks: Vec<InstanceCheck> = "Checks" [never_null],
        pub create_index: u64 = "CreateIndex",
        pub datacenter: SharedStr = "Datacenter",
        pub extras: Option<Box<ServiceExtras>> = "Extras" [omit_empty],
        pub id: SharedStr = "ID",
        pub job_id: SharedStr = "JobID",
        pub meta: BTreeMap<String, String> = "Meta" [never_null],
        pub modify_index: u64 = "ModifyIndex",
        pub namespace: SharedStr = "Namespace",
        pub node_id: NodeId = "NodeID",
        pub port: u16 = "Port",
        pub provider: Provider = "Provider",
        pub name: SharedStr = "ServiceName",
        pub status: CheckState = "Status",
        pub tags: Vec<SharedStr> = "Tags" [never_null],
    }
}

impl ServiceInstance {
    /// The worst state of its checks; an instance without checks passes.
    pub fn state(&self) -> CheckState {
        self.checks.iter().map(|check| check.state).max().unwrap_or(CheckState::Passing)
    }

    /// The instance as Nomad's API shows it.
    pub fn to_registration(&self) -> ServiceRegistration {
        ServiceRegistration {
            address: self.address.to_string(),
            alloc_id: self.alloc_id,
            create_index: self.create_index,
            datacenter: self.datacenter.to_string(),
            id: self.id.to_string(),
            job_id: self.job_id.to_string(),
            modify_index: self.modify_index,
            namespace: self.namespace.to_string(),
            node_id: self.node_id,
            port: self.port.into(),
            service_name: self.name.to_string(),
            tags: self.tags.iter().map(ToString::to_string).collect(),
        }
    }

    /// The instance with its provider and health. It is critical while its node is not alive.
    pub fn to_detail(&self, node_alive: bool) -> ServiceDetail {
        let status = if node_alive { self.state() } else { CheckState::Critical };
        let meta = self.extras.as_ref().map(|extras| extras.meta.clone()).unwrap_or_default();
        let Self {
            id,
            name,
            provider,
            namespace,
            job_id,
            alloc_id,
            node_id,
            datacenter,
            address,
            port,
            tags,
            extras,
            checks,
            create_index,
            modify_index,
        } = self.clone();
        ServiceDetail {
            address,
            alloc_id,
            checks,
            create_index,
            datacenter,
            extras,
            id,
            job_id,
            meta,
            modify_index,
            namespace,
            node_id,
            port,
            provider,
            name,
            status,
            tags,
        }
    }

    /// The bytes whose SHA-256 ranks this instance for `choose=N|KEY`; the lowest hashes are chosen.
    pub fn choose_hash_input(&self, key: &str) -> Vec<u8> {
        let mut bytes = u64::from(self.port).to_be_bytes().to_vec();
        let alloc_id = self.alloc_id.to_string();
        let fields = [alloc_id.as_str(), &self.id, &self.namespace, &self.address, &self.name];
        for part in fields.into_iter().chain(self.tags.iter().map(SharedStr::as_str)).chain([key]) {
            bytes.extend_from_slice(part.as_bytes());
        }
        bytes
    }
}
