//! The address and port of a service or check under each `address_mode`. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use nomadd_model::{AllocatedResources, SharedStr};

/// The addresses of a network namespace. A missing one is empty.
#[derive(Clone, Debug, Default)]
pub struct NamespaceAddresses {
    /// IPv4.
    pub v4: String,
    /// IPv6.
    pub v6: String,
}

/// Everything that determines the addresses of a group's or task's services.
#[derive(Clone, Debug, Default)]
pub struct AddressSources {
    /// The ports of the allocation, with the host's current addresses.
    pub resources: Arc<AllocatedResources>,
    /// The task, whose own `network` block may define ports too.
    pub task: Option<SharedStr>,
    /// The network of the allocation, if it has its own.
    pub alloc: Option<NamespaceAddresses>,
    /// The network of the task's container, if it has its own.
    pub container: Option<NamespaceAddresses>,
    /// The driver's `port_map`.
    pub port_map: BTreeMap<String, i64>,
}

/// Why a service or check has no address.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AddressError {
    /// The port is neither a label nor a number.
    #[error("port {0:?} is neither a port label of the network block nor a number up to 65535")]
    InvalidPort(String),
    /// The allocation has no address of its own.
    #[error(
        "address_mode {0:?} needs such an address in the group's own network; set the network's mode to \"bridge\""
    )]
    NoAllocAddress(String),
    /// The mode is not known.
    #[error("address_mode {0:?} is not one of auto, host, alloc, alloc_ipv6 and driver")]
    UnknownMode(String),
}

/// A port of a `network` block.
struct Port<'a> {
    host_ip: &'a str,
    host_port: i64,
    to: i64,
}

impl AddressSources {
    /// The address and port to advertise or to check. `address` is the service's own, which only the mode `auto` uses.
    pub fn resolve(&self, mode: &str, address: &str, label: &str) -> Result<(String, u16), AddressError> {
        let port = self.port(label);
        let invalid = || AddressError::InvalidPort(label.to_owned());
        let port_number = |labelled: Option<i64>| match labelled {
            Some(number) => u16::try_from(number).map_err(|_| invalid()),
            None if label.is_empty() => Ok(0),
            None => label.parse().map_err(|_| invalid()),
        };
        let host_port = port.as_ref().map(|port| port.host_port);
        let inner_port = port.as_ref().map(|port| if port.to > 0 { port.to } else { port.host_port });
        let host_address = || Ok((self.host_ip(port.as_ref(), label).to_owned(), port_number(host_port)?));
        match mode {
            "" | "auto" if !address.is_empty() => Ok((address.to_owned(), port_number(host_port)?)),
            "" | "auto" | "host" => host_address(),
            "alloc" | "alloc_ipv6" => {
                let ip = self
                    .alloc
                    .as_ref()
                    .map(|namespace| if mode == "alloc" { namespace.preferred() } else { &namespace.v6 });
                let ip = ip.filter(|ip| !ip.is_empty()).ok_or_else(|| AddressError::NoAllocAddress(mode.to_owned()))?;
                Ok((ip.to_owned(), port_number(inner_port)?))
            }
            "driver" => match self.container.as_ref().or(self.alloc.as_ref()) {
                Some(namespace) => Ok((
                    namespace.preferred().to_owned(),
                    port_number(self.port_map.get(label).copied().or(inner_port))?,
                )),
                // A task in the host's network has the host's address.
                None => host_address(),
            },
            _ => Err(AddressError::UnknownMode(mode.to_owned())),
        }
    }

    fn port(&self, label: &str) -> Option<Port<'_>> {
        let task_resources = self.task.as_ref().and_then(|task| self.resources.tasks.get(task));
        let task_port =
            task_resources.into_iter().flat_map(|task_resources| &task_resources.networks).find_map(|network| {
                let port =
                    network.reserved_ports.iter().chain(&network.dynamic_ports).find(|port| port.label == label)?;
                Some(Port { host_ip: &network.ip, host_port: port.value, to: port.to })
            });
        task_port.or_else(|| {
            let port = self.resources.shared.ports.iter().find(|port| port.label.as_str() == label)?;
            Some(Port { host_ip: &port.host_ip, host_port: port.value, to: port.to })
        })
    }

    /// A numeric port has no address, and the service catalog then uses the node's.
    fn host_ip<'a>(&'a self, port: Option<&Port<'a>>, label: &str) -> &'a str {
        match (port, self.resources.shared.networks.as_slice()) {
            (Some(port), _) => port.host_ip,
            (None, [network]) if label.is_empty() => &network.ip,
            (None, _) => "",
        }
    }
}

impl NamespaceAddresses {
    fn preferred(&self) -> &str {
        if self.v4.is_empty() { &self.v6 } else { &self.v4 }
    }
}

#[cfg(test)]
mod tests {
    use nomadd_model::PortMapping;

    use super::*;

    fn host_network_addresses() -> AddressSources {
        let mut resources = AllocatedResources::default();
        let port = PortMapping { host_ip: "10.0.0.1".into(), label: "http".into(), to: 80, value: 2080 };
        resources.shared.ports = [port].into_iter().collect();
        AddressSources { resources: Arc::new(resources), ..AddressSources::default() }
    }

    #[test]
    fn each_address_mode_picks_its_address_and_port() {
        let alloc = Some(NamespaceAddresses { v4: "172.26.64.2".into(), v6: "fd00::2".into() });
        let bridged = AddressSources { alloc, ..host_network_addresses() };
        for (mode, address, label, expected) in [
            ("auto", "", "http", ("10.0.0.1", 2080)),
            ("auto", "example.org", "http", ("example.org", 2080)),
            ("auto", "example.org", "443", ("example.org", 443)),
            ("host", "", "8080", ("", 8080)),
            ("host", "", "", ("", 0)),
            ("alloc", "", "http", ("172.26.64.2", 80)),
            ("alloc_ipv6", "", "81", ("fd00::2", 81)),
            ("driver", "", "http", ("172.26.64.2", 80)),
        ] {
            assert_eq!(
                bridged.resolve(mode, address, label),
                Ok((expected.0.to_owned(), expected.1)),
                "{mode} {label}"
            );
        }
        assert_eq!(host_network_addresses().resolve("driver", "", "http"), Ok(("10.0.0.1".to_owned(), 2080)));
    }

    #[test]
    fn an_unknown_port_or_a_missing_network_is_an_error() {
        assert_eq!(host_network_addresses().resolve("host", "", "web"), Err(AddressError::InvalidPort("web".into())));
        assert_eq!(
            host_network_addresses().resolve("host", "", "70000"),
            Err(AddressError::InvalidPort("70000".into()))
        );
        assert_eq!(
            host_network_addresses().resolve("alloc", "", "http"),
            Err(AddressError::NoAllocAddress("alloc".into()))
        );
    }
}
