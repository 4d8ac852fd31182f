//! The network of an allocation, set up before its first task and torn down after its last. Converts the job's
//! `network` block into a request to `nomadd-network`, and the result into the status for the servers.

mod addresses;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use nomadd_driver::TaskNetwork;
use nomadd_model::spec::DNSConfig;
use nomadd_model::{AllocNetworkStatus, AllocatedResources, Job, NetworkResource, Node, Task, TaskGroup};
use nomadd_network::ports::{ListeningSockets, PortOwner, Protocol};
use nomadd_network::{Mode, NetworkAttachment, PortMapping, Request, RestoredNetwork, chain};
use nomadd_rpc::AssignedAllocation;
use nomadd_runtime::TaskKind;
use nomadd_supervisor::cgroup;
use nomadd_text::error_chain;
use serde_json::Value;

pub use self::addresses::current_resources;
use crate::allocation::shared::job_and_group;
use crate::config::PortBindScope;
use crate::context::Context;
use crate::environment::{Environment, has_own_network, port_map};

/// The drivers whose tasks may have a network of their own in a group that uses the host's.
const CONTAINER_DRIVERS: [&str; 3] = nomadd_driver::docker::DRIVER_NAMES;
/// The length of an allocation ID as text.
const ID_LENGTH: usize = 36;
/// The name of the host network whose addresses a port gets when the job names none.
const DEFAULT_HOST_NETWORK: &str = "default";

/// The network of a group that has to be set up, or for which files have to be written.
pub fn group_network(group: &TaskGroup) -> Option<&NetworkResource> {
    group.networks.first().filter(|network| has_own_network(group) || network.dns.is_some())
}

/// The request to `nomadd-network`; `None` when the group uses the host's network unchanged.
fn build_request(context: &Context, assignment: &AssignedAllocation, environment: &Environment) -> Option<Request> {
    let (job, group) = job_and_group(assignment)?;
    let network = group_network(group)?;
    let allocation = &assignment.allocation;
    let mode = match network.mode.as_str() {
        "" | "host" => Mode::Host,
        "none" => Mode::None,
        "bridge" => Mode::Bridge,
        other => Mode::Cni(other.strip_prefix("cni/").unwrap_or(other).to_owned()),
    };
    let hostname = match environment.interpolate(&network.hostname) {
        name if name.is_empty() && mode != Mode::Host => allocation.id.short(),
        name => name,
    };
    let id = allocation.id.to_string();
    let cni_args = cni_arguments(context, job, group, network, environment, &id);
    Some(Request {
        ports: port_mappings(&current_resources(context, assignment), context.config.network.port_bind_scope),
        dns: network.dns.as_ref().map(|dns| interpolate_dns(dns, environment)),
        id,
        mode,
        cni_args,
        hostname,
    })
}

/// The CNI arguments: those that Nomad passes, and the job's own.
fn cni_arguments(
    context: &Context,
    job: &Job,
    group: &TaskGroup,
    network: &NetworkResource,
    environment: &Environment,
    alloc_id: &str,
) -> String {
    let job_arguments = network.cni.as_ref().and_then(|cni| cni.args.clone()).unwrap_or_default();
    let job_arguments: Vec<_> =
        job_arguments.iter().map(|(name, value)| (name.clone(), environment.interpolate(value))).collect();
    let agent_arguments = [
        ("IgnoreUnknown", "true"),
        ("NOMAD_ALLOC_ID", alloc_id),
        ("NOMAD_GROUP_NAME", &group.name),
        ("NOMAD_JOB_ID", &job.id),
        ("NOMAD_NAMESPACE", &job.namespace),
        ("NOMAD_REGION", &context.config.region),
    ];
    // The job's arguments cannot override the agent's.
    let reserved_names: BTreeSet<&str> = agent_arguments.iter().map(|(name, _)| *name).collect();
    let job_arguments = job_arguments.iter().filter(|(name, _)| !reserved_names.contains(name.as_str()));
    chain::format_cni_args(
        agent_arguments.into_iter().chain(job_arguments.map(|(name, value)| (name.as_str(), value.as_str()))),
    )
}

fn interpolate_dns(dns: &DNSConfig, environment: &Environment) -> DNSConfig {
    let interpolate_all = |texts: &Option<Vec<String>>| {
        texts.as_ref().map(|texts| texts.iter().map(|text| environment.interpolate(text)).collect())
    };
    let DNSConfig { servers, searches, options } = dns;
    DNSConfig {
        servers: interpolate_all(servers),
        searches: interpolate_all(searches),
        options: interpolate_all(options),
    }
}

/// The TCP and UDP mappings of host ports into the namespace.
fn port_mappings(resources: &AllocatedResources, port_bind_scope: PortBindScope) -> Vec<PortMapping> {
    let networks = &resources.shared.networks;
    let has_host_network = |label: &str| {
        let mut ports = networks.iter().flat_map(|network| network.reserved_ports.iter().chain(&network.dynamic_ports));
        ports.any(|port| port.label == label && !matches!(port.host_network.as_str(), "" | DEFAULT_HOST_NETWORK))
    };
    let mut mappings = Vec::new();
    for port in &resources.shared.ports {
        let target_port = if port.to > 0 { port.to } else { port.value };
        let (Ok(host_port), Ok(container_port)) = (u16::try_from(port.value), u16::try_from(target_port)) else {
            continue;
        };
        let binds_all_addresses = port_bind_scope == PortBindScope::AllAddresses && !has_host_network(&port.label);
        let host_ip = if binds_all_addresses { String::new() } else { port.host_ip.to_string() };
        for protocol in ["tcp", "udp"] {
            let (protocol, host_ip) = (protocol.to_owned(), host_ip.clone());
            mappings.push(PortMapping { host_port, container_port, protocol, host_ip });
        }
    }
    mappings
}

/// Sets up the allocation's network, or reuses the one that was set up before the agent restarted.
pub async fn set_up(
    context: &Context,
    assignment: &AssignedAllocation,
    environment: &Environment,
) -> Result<(), String> {
    let Some(request) = build_request(context, assignment, environment) else { return Ok(()) };
    check_hostname_and_dns(&request)?;
    attach(context, assignment, &request, NetworkScope::Group).await.map(drop)
}

/// These values go into `/etc/hosts` and `/etc/resolv.conf`, and may contain meta chosen by the user who dispatches the
/// job.
fn check_hostname_and_dns(request: &Request) -> Result<(), String> {
    let mut dns = request.dns.iter().flat_map(|dns| [&dns.servers, &dns.searches, &dns.options]).flatten().flatten();
    let hostname = &request.hostname;
    if hostname.contains(|c: char| c.is_control() || c.is_whitespace() || c == '#') {
        return Err(format!(
            "hostname {hostname:?} is not a valid DNS name; check the values that are interpolated into it"
        ));
    }
    match dns.find(|text| text.contains(char::is_control)) {
        Some(text) => Err(format!(
            "dns in the network block is {text:?} after interpolation, which contains a control character; check the values that are \
             interpolated into it"
        )),
        None => Ok(()),
    }
}

/// Who uses a network.
#[derive(Clone, Copy)]
enum NetworkScope {
    /// The tasks of the group.
    Group,
    /// A single container.
    Container,
}

/// Reuses the network that was set up before the agent restarted, or creates it if its ports are free.
async fn attach(
    context: &Context,
    assignment: &AssignedAllocation,
    request: &Request,
    scope: NetworkScope,
) -> Result<Arc<NetworkAttachment>, String> {
    let networks = &context.networks;
    // A starting container is alone in its network, so the network can be recreated.
    let is_outdated = matches!(scope, NetworkScope::Container)
        && addresses::are_mappings_outdated(&networks.ports(&request.id), &request.ports, &context.node());
    match networks.restore(&request.id) {
        RestoredNetwork::Intact(attachment) if !is_outdated => return Ok(attachment),
        RestoredNetwork::NotFound => {}
        // The host rebooted or changed its address, or the agent exited during the setup.
        RestoredNetwork::Intact(_) | RestoredNetwork::Broken => networks.detach(&request.id).await?,
    }
    let resources = current_resources(context, assignment);
    close_conflicting_agent_listeners(context, &resources).await;
    let (probed_resources, pool) = match scope {
        NetworkScope::Group => (resources, &context.file_io_pool),
        NetworkScope::Container => (Arc::new(with_mapped_ports(&resources, &request.ports)?), &context.task_start_pool),
    };
    if request.mode != Mode::Host {
        let (allocation, node) = (assignment.allocation.id.to_string(), context.node());
        // Both protocols are mapped.
        let probe = move || port_conflict(&probed_resources, &allocation, &node, &[Protocol::Tcp, Protocol::Udp]);
        if let Ok(Some(conflict)) = pool.run(probe).await {
            return Err(conflict);
        }
    }
    remove_leftover_mappings(context, &request.ports).await?;
    let attachment = networks.attach(request).await.map_err(|error| {
        let reason = error_chain(&error);
        match scope {
            NetworkScope::Group => reason,
            NetworkScope::Container => {
                format!(
                    "the container needs a network of its own: {reason}; set network_mode = \"host\" to run without \
                     one"
                )
            }
        }
    })?;
    tracing::debug!(id = request.id, address = attachment.address, "allocation network set up");
    Ok(attachment)
}

/// Has the agent close its own DNS or service catalog listener if the allocation holds that port.
pub async fn close_conflicting_agent_listeners(context: &Context, resources: &AllocatedResources) {
    let networks = resources.shared.networks.iter().chain(resources.tasks.values().flat_map(|task| &task.networks));
    let network_ports = networks.flat_map(|network| network.reserved_ports.iter().chain(&network.dynamic_ports));
    let numbers = network_ports.map(|port| port.value).chain(resources.shared.ports.iter().map(|port| port.value));
    let ports: Vec<u16> = numbers.filter_map(|number| u16::try_from(number).ok()).collect();
    if !ports.is_empty() {
        context.networks.close_listeners_on(&ports).await;
    }
}

/// Tears down leftover networks that still map these ports.
async fn remove_leftover_mappings(context: &Context, ports: &[PortMapping]) -> Result<(), String> {
    let numbers: BTreeSet<u16> = ports.iter().map(|port| port.host_port).collect();
    for (id, port) in context.networks.pending_teardowns_with_port(&numbers) {
        context.networks.detach(&id).await.map_err(|reason| {
            format!(
                "port {port} is still mapped to the network of allocation {}, which cannot be torn down: {reason}",
                allocation_id_of(&id)
            )
        })?;
    }
    Ok(())
}

/// The ID of the allocation that owns a network. The ID of a container's own network has a suffix.
pub fn allocation_id_of(network_id: &str) -> &str {
    network_id.get(..ID_LENGTH).unwrap_or(network_id)
}

/// Tears down the networks of an allocation and its tasks. Failures are retried in the background, because leftover
/// rules would misroute the next allocation's packets.
pub async fn tear_down(context: &Arc<Context>, allocation: &str) {
    for id in context.networks.ids_with_prefix(allocation) {
        if let Err(reason) = context.networks.detach(&id).await {
            tracing::error!(id, reason, "cannot tear down an allocation's network; retrying");
            let retry_context = Arc::clone(context);
            let retry = async move { retry_context.networks.remove_unused(vec![id]).await };
            context.runtime.tasks.spawn(TaskKind::Background, retry);
        }
    }
}

/// The network of an allocation, when it has one of its own.
pub fn current_attachment(context: &Context, assignment: &AssignedAllocation) -> Option<Arc<NetworkAttachment>> {
    context.networks.active_attachment(&assignment.allocation.id.to_string())
}

/// Sets up a network for one container in a host-network group, at the task's first start. It needs one if its ports
/// have other numbers inside, or if it changes network settings. `config` is the task's interpolated configuration.
pub async fn set_up_container_network(
    context: &Context,
    assignment: &AssignedAllocation,
    task: &Task,
    config: &Value,
    dns: Option<DNSConfig>,
) -> Result<Option<Arc<NetworkAttachment>>, String> {
    let Some((_, group)) = job_and_group(assignment) else { return Ok(None) };
    let Some(ports) = container_ports(group, task, config, &current_resources(context, assignment)) else {
        return Ok(None);
    };
    let id = container_network_id(assignment, group, &task.name);
    let request = Request { id, mode: Mode::Bridge, ports, dns, ..Request::default() };
    attach(context, assignment, &request, NetworkScope::Container).await.map(Some)
}

/// The network that a task's container has for itself, if it is set up.
pub fn current_container_attachment(
    context: &Context,
    assignment: &AssignedAllocation,
    task: &str,
) -> Option<Arc<NetworkAttachment>> {
    match context.networks.restore(&container_network_id(assignment, job_and_group(assignment)?.1, task)) {
        RestoredNetwork::Intact(attachment) => Some(attachment),
        RestoredNetwork::NotFound | RestoredNetwork::Broken => None,
    }
}

/// The task is named by its position, because task names may hold characters that CNI rejects.
fn container_network_id(assignment: &AssignedAllocation, group: &TaskGroup, task: &str) -> String {
    let position = group.tasks.iter().position(|candidate| candidate.name.as_str() == task).unwrap_or_default();
    format!("{}-{position}", assignment.allocation.id)
}

/// The ports mapped into a container's own network; `None` if it can use the host's network.
fn container_ports(
    group: &TaskGroup,
    task: &Task,
    config: &Value,
    resources: &AllocatedResources,
) -> Option<Vec<PortMapping>> {
    let mode = config["network_mode"].as_str().unwrap_or_default();
    if has_own_network(group)
        || !CONTAINER_DRIVERS.contains(&task.driver.as_str())
        || !matches!(mode, "" | "default" | "bridge")
    {
        return None;
    }
    let mapped_ports = port_map(config);
    let container_side =
        |label: &str, to: i64, value: i64| mapped_ports.get(label).copied().unwrap_or(if to > 0 { to } else { value });
    let mut allocated: Vec<(String, i64, i64)> = Vec::new();
    let task_networks = resources.tasks.get(&task.name).into_iter().flat_map(|task_resources| &task_resources.networks);
    for network in task_networks {
        for port in network.reserved_ports.iter().chain(&network.dynamic_ports) {
            allocated.push((network.ip.clone(), port.value, container_side(&port.label, port.to, port.value)));
        }
    }
    let listed_labels: Vec<&str> = config["ports"].as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    for port in &resources.shared.ports {
        if listed_labels.contains(&port.label.as_str()) || mapped_ports.contains_key(port.label.as_str()) {
            allocated.push((port.host_ip.to_string(), port.value, container_side(&port.label, port.to, port.value)));
        }
    }
    if mode != "bridge"
        && !task.can_modify_network()
        && allocated.iter().all(|(_, host_side, container_side)| host_side == container_side)
    {
        return None;
    }
    let mut mappings = Vec::new();
    for (host_ip, host_side, container_side) in allocated {
        let (Ok(host_port), Ok(container_port)) = (u16::try_from(host_side), u16::try_from(container_side)) else {
            continue;
        };
        for protocol in ["tcp", "udp"] {
            let (protocol, host_ip) = (protocol.to_owned(), host_ip.clone());
            mappings.push(PortMapping { host_port, container_port, protocol, host_ip });
        }
    }
    Some(mappings)
}

/// The allocation's resources with only the ports that are mapped into a container's own network. A mapping captures
/// all packets to its port, so such a port cannot be shared.
fn with_mapped_ports(resources: &AllocatedResources, ports: &[PortMapping]) -> Result<AllocatedResources, String> {
    let mut filtered = resources.clone();
    let task_networks = filtered.tasks.values_mut().flat_map(|task| &mut task.networks);
    for network in filtered.shared.networks.iter_mut().chain(task_networks) {
        for port_list in [&mut network.reserved_ports, &mut network.dynamic_ports] {
            port_list.retain(|port| ports.iter().any(|mapping| i64::from(mapping.host_port) == port.value));
        }
        if let Some(port) = network.reserved_ports.iter().find(|port| port.ignore_collision) {
            return Err(format!(
                "port {} (label {:?}) is mapped into the container's own network, so it cannot be shared: remove \
                 ignore_collision from it, or set network_mode = \"host\"",
                port.value, port.label
            ));
        }
    }
    Ok(filtered)
}

/// The network as drivers see it.
pub fn to_task_network(attachment: &NetworkAttachment) -> TaskNetwork {
    let NetworkAttachment { namespace, hostname, file_mounts, interface: _, address, address6, dns: _ } = attachment;
    let hostname = hostname.clone().filter(|_| namespace.is_some());
    let address = if address.is_empty() { address6 } else { address }.clone();
    TaskNetwork { namespace: namespace.clone(), address, hostname, files: file_mounts.clone() }
}

/// The network status that is reported to the servers.
pub fn to_network_status(attachment: &NetworkAttachment) -> Option<AllocNetworkStatus> {
    attachment.namespace.as_ref()?;
    Some(AllocNetworkStatus {
        address: attachment.address.clone(),
        address_i_pv6: attachment.address6.clone(),
        dns: attachment.dns.clone(),
        interface_name: attachment.interface.clone(),
    })
}

/// The delay before a UDP port is checked again, because DNS clients hold such ports only briefly.
const UDP_RECHECK_DELAY: Duration = Duration::from_millis(100);

/// An error message if a process outside the allocation holds one of its ports. Blocks briefly if a UDP port is taken.
pub fn port_conflict(
    resources: &AllocatedResources,
    alloc_id: &str,
    node: &Node,
    protocols: &[Protocol],
) -> Option<String> {
    let found = find_port_holder(resources, alloc_id, protocols)?;
    let (label, ip, number, holder) = match found {
        (.., PortOwner { protocol: Protocol::Udp, .. }) => {
            std::thread::sleep(UDP_RECHECK_DELAY);
            find_port_holder(resources, alloc_id, protocols)?
        }
        found => found,
    };
    Some(format!(
        "port {number} (label {label:?}) on {ip} of node {:?} is taken: {holder}; stop that process, or reserve the \
         port with client.reserved.reserved_ports",
        &*node.name
    ))
}

/// A warning if a port is held for UDP only. In the host's network this does not prevent the start, since TCP is free.
pub fn udp_port_conflict(resources: &AllocatedResources, alloc_id: &str) -> Option<String> {
    find_port_holder(resources, alloc_id, &[Protocol::Udp])?;
    std::thread::sleep(UDP_RECHECK_DELAY);
    let (label, _, number, holder) = find_port_holder(resources, alloc_id, &[Protocol::Udp])?;
    Some(format!("port {number} (label {label:?}) is available for TCP only: {holder}"))
}

/// The first port that another process holds: label, address, number and holder.
fn find_port_holder(
    resources: &AllocatedResources,
    alloc_id: &str,
    protocols: &[Protocol],
) -> Option<(String, IpAddr, u16, PortOwner)> {
    let shared_state = resources.shared.networks.iter();
    let task_networks = resources.tasks.values().flat_map(|task| &task.networks);
    let requested = shared_state.chain(task_networks).flat_map(|network| {
        network.reserved_ports.iter().chain(&network.dynamic_ports).map(|port| (port, network.ip.as_str()))
    });
    let requested: Vec<_> = requested.filter(|(port, _)| !port.ignore_collision && port.value > 0).collect();
    if requested.is_empty() {
        return None;
    }
    let listeners = ListeningSockets::read(protocols);
    requested.into_iter().find_map(|(port, ip)| {
        let allocated = resources.shared.ports.iter().find(|allocated| *allocated.label == *port.label);
        let ip: IpAddr = allocated.map_or(ip, |allocated| &allocated.host_ip).parse().ok()?;
        let number = u16::try_from(port.value).ok()?;
        let is_this_allocation = |holder: &PortOwner| {
            holder.alloc_id == alloc_id
                || holder.process.as_ref().is_some_and(|(pid, _)| cgroup::is_in_allocation(*pid, alloc_id))
        };
        let holder = listeners.find_owner(ip, number).filter(|holder| !is_this_allocation(holder))?;
        Some((port.label.to_string(), ip, number, holder))
    })
}

#[cfg(test)]
mod tests {
    use nomadd_model::{AllocatedTaskResources, Port, PortMapping as AllocatedPort};
    use serde_json::json;

    use super::*;

    #[test]
    fn ports_are_mapped_for_both_protocols_on_their_assigned_address() {
        let mut resources = AllocatedResources::default();
        let port = |label: &str, host_network: &str| Port {
            label: label.to_owned(),
            host_network: host_network.to_owned(),
            ..Port::default()
        };
        resources.shared.networks = vec![NetworkResource {
            dynamic_ports: vec![port("http", ""), port("admin", "private")],
            ..NetworkResource::default()
        }];
        let allocated = |label: &str, host_ip: &str, to| AllocatedPort {
            label: label.into(),
            host_ip: host_ip.into(),
            to,
            value: 80,
        };
        resources.shared.ports = vec![allocated("http", "10.0.0.1", 8080), allocated("admin", "192.168.0.1", 0)];
        let format_mappings = |port_bind_scope| {
            let mappings = port_mappings(&resources, port_bind_scope);
            let text = |port: &PortMapping| {
                format!("{}:{}->{}/{}", port.host_ip, port.host_port, port.container_port, port.protocol)
            };
            mappings.iter().map(text).collect::<Vec<_>>()
        };
        let private = ["192.168.0.1:80->80/tcp", "192.168.0.1:80->80/udp"];
        let all_addresses = [":80->8080/tcp", ":80->8080/udp"];
        assert_eq!(format_mappings(PortBindScope::AllAddresses), [all_addresses, private].concat());
        let assigned_address = ["10.0.0.1:80->8080/tcp", "10.0.0.1:80->8080/udp"];
        assert_eq!(format_mappings(PortBindScope::AssignedAddress), [assigned_address, private].concat());
    }

    #[test]
    fn container_gets_its_own_network_only_for_remapped_ports_or_network_changes() {
        let mut resources = AllocatedResources::default();
        let port = Port { label: "db".to_owned(), value: 23_000, ..Port::default() };
        let network =
            NetworkResource { ip: "10.0.0.1".to_owned(), dynamic_ports: vec![port], ..NetworkResource::default() };
        let task_resources = AllocatedTaskResources { networks: vec![network], ..AllocatedTaskResources::default() };
        resources.tasks.insert("t".into(), task_resources);
        let host_ip = "10.0.0.1".into();
        resources.shared.ports = vec![AllocatedPort { label: "web".into(), host_ip, to: 80, value: 8080 }];
        let ports = |driver: &str, mode: &str, config: Value| {
            let networks = vec![NetworkResource { mode: mode.to_owned(), ..NetworkResource::default() }];
            let group = TaskGroup { networks, ..TaskGroup::default() };
            let config_map = config.as_object().cloned().unwrap_or_default();
            let task = Task { name: "t".into(), driver: driver.into(), config: config_map, ..Task::default() };
            let ports = container_ports(&group, &task, &config, &resources)?;
            let tcp = ports.iter().filter(|port| port.protocol == "tcp");
            Some(tcp.map(|port| format!("{}->{}", port.host_port, port.container_port)).collect::<Vec<_>>().join(" "))
        };
        for (driver, mode, config, expected) in [
            ("docker", "", json!({}), None),
            ("docker", "", json!({ "port_map": [{ "db": 3306 }] }), Some("23000->3306")),
            ("docker", "host", json!({ "port_map": { "db": "3306" } }), Some("23000->3306")),
            ("docker", "", json!({ "ports": ["web"] }), Some("23000->23000 8080->80")),
            ("docker", "", json!({ "network_mode": "bridge" }), Some("23000->23000")),
            ("docker", "", json!({ "port_map": [{ "db": 3306 }], "network_mode": "host" }), None),
            ("docker", "", json!({ "cap_add": ["CAP_NET_ADMIN"] }), Some("23000->23000")),
            ("docker", "", json!({ "cap_add": ["sys_nice"], "sysctl": { "kernel.msgmax": "1" } }), None),
            ("docker", "", json!({ "sysctl": [{ "net.core.somaxconn": "1024" }] }), Some("23000->23000")),
            ("docker", "", json!({ "privileged": true }), Some("23000->23000")),
            ("docker", "", json!({ "privileged": true, "network_mode": "host" }), None),
            ("docker", "bridge", json!({ "port_map": [{ "db": 3306 }] }), None),
            ("raw_exec", "", json!({ "port_map": [{ "db": 3306 }] }), None),
        ] {
            assert_eq!(ports(driver, mode, config.clone()).as_deref(), expected, "{driver} {mode} {config}");
        }
    }

    #[test]
    fn a_port_mapped_into_a_containers_own_network_cannot_be_shared() {
        let port = |value, ignore_collision| Port { value, ignore_collision, ..Port::default() };
        let mut resources = AllocatedResources::default();
        let reserved_ports = vec![port(4646, true), port(53, false)];
        resources.shared.networks = vec![NetworkResource { reserved_ports, ..NetworkResource::default() }];
        let resources_for = |host_port| {
            let (protocol, host_ip) = ("tcp".to_owned(), String::new());
            with_mapped_ports(&resources, &[PortMapping { host_port, container_port: 80, protocol, host_ip }])
        };
        let error = resources_for(4646).unwrap_err();
        assert!(error.starts_with("port 4646 ") && error.contains("remove ignore_collision"), "{error}");
        assert_eq!(resources_for(53).unwrap().shared.networks[0].reserved_ports, [port(53, false)]);
    }

    #[test]
    fn a_port_held_by_another_process_is_reported_with_its_holder() {
        // No other test uses this address, so a released port stays free.
        let socket = std::net::TcpListener::bind("127.0.0.77:0").unwrap();
        let number = i64::from(socket.local_addr().unwrap().port());
        let mut resources = AllocatedResources::default();
        let port = Port { label: "http".to_owned(), value: number, ..Port::default() };
        resources.shared.networks = vec![NetworkResource { reserved_ports: vec![port], ..NetworkResource::default() }];
        let host_ip = "127.0.0.77".into();
        resources.shared.ports = vec![AllocatedPort { label: "http".into(), host_ip, to: 0, value: number }];
        let node = Node { name: "n1".into(), ..Node::default() };
        let port_conflict =
            |resources: &_, protocols: &[_]| port_conflict(resources, "an-allocation", &node, protocols);
        let both_protocols = [Protocol::Tcp, Protocol::Udp];
        let text = port_conflict(&resources, &both_protocols).unwrap();
        for part in [format!("port {number} (label \"http\") on 127.0.0.77"), format!("process {}", std::process::id())]
        {
            assert!(text.contains(&part), "{text}");
        }
        drop(socket);
        let _udp_socket = std::net::UdpSocket::bind(("127.0.0.77", u16::try_from(number).unwrap())).unwrap();
        assert_eq!(port_conflict(&resources, &[Protocol::Tcp]), None);
        let text = port_conflict(&resources, &both_protocols).unwrap();
        assert!(text.contains("for UDP; stop that process"), "{text}");
        let network = &mut resources.shared.networks[0];
        network.reserved_ports[0].ignore_collision = true;
        assert_eq!(port_conflict(&resources, &both_protocols), None);
    }

    #[test]
    fn an_interpolated_hostname_cannot_add_lines_or_names_to_etc_hosts() {
        let check =
            |hostname: &str| check_hostname_and_dns(&Request { hostname: hostname.to_owned(), ..Request::default() });
        for hostname in ["a\n10.99.0.9 other", "a other", "a\tother", "a#b"] {
            assert!(check(hostname).unwrap_err().contains("is not a valid DNS name"), "{hostname:?}");
        }
        assert_eq!(check("web-1.example"), Ok(()));
    }
}
