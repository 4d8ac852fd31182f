//! The template functions `service`, `services`, `node`, `nodes` and `datacenters`, which read the catalog of services
//! with `provider = "consul"`.
//!
//! nomadd's built-in catalog is region-wide, and `@dc` narrows a query to the nodes of that datacenter. With a real
//! Consul, `@dc` instead becomes part of the name under which the agent subscribes to the data.

use std::collections::{BTreeSet, HashMap};

use nomadd_model::{CatalogNode, CheckState, ServiceInstance, SharedStr, SubscriptionKey};

use super::{service_list_value, sorted_tags, split_at_first, tag_and_name};
use crate::error::{CallResult, fail};
use crate::functions::Call;
use crate::value::{MapKind, Value};

const STATES: [&str; 5] = ["passing", "warning", "critical", "maintenance", "any"];

/// `service "[tag.]name[?ns=x][@dc][~near][|states]" ["states"]`. There are no round-trip times, so `~near` keeps the order.
pub(super) fn service(call: &Call<'_>) -> CallResult {
    let (query, inline_states) = split_at_first(call.str(0)?, '|');
    let requested_states = inline_states.split(',').chain(call.str_or(1, "")?.split(','));
    let mut states: BTreeSet<&str> = requested_states.map(str::trim).filter(|state| !state.is_empty()).collect();
    if let Some(unknown) = states.iter().find(|state| !STATES.contains(state)) {
        fail!("invalid filter {unknown:?}: use {}", STATES.join(", "));
    }
    if states.is_empty() {
        states.insert("passing");
    }
    let (service, datacenter) = split_at_first(split_at_first(query, '~').0, '@');
    let (service, parameters) = split_at_first(service, '?');
    check_parameters(parameters)?;
    let (tag, name) = tag_and_name(service)?;

    let dependency_name = format!("health.service({query}|{})", Vec::from_iter(states.iter().copied()).join(","));
    let key = SubscriptionKey::ConsulService { name: subscription_name(call, &name.to_ascii_lowercase(), datacenter) };
    let Some(value) = call.render_pass.read(key, &dependency_name) else { return Ok(Value::list::<Value>([])) };
    let nodes: HashMap<_, _> = value.nodes.iter().map(|node| (node.id, node)).collect();
    let mut found: Vec<_> = value
        .instances
        .iter()
        .filter_map(|instance| Some((&**instance, *nodes.get(&instance.node_id)?)))
        .filter(|(instance, node)| {
            (states.contains("any") || states.contains(instance_status(instance, node)))
                && tag.is_none_or(|tag| instance.tags.iter().any(|candidate| candidate.eq_ignore_ascii_case(tag)))
                && matches_datacenter(call, datacenter, node)
        })
        .collect();
    found.sort_by_key(|(instance, node)| (&node.name, &instance.id));
    Ok(Value::list(found.into_iter().map(|(instance, node)| health_service(instance, node))))
}

pub(super) fn services(call: &Call<'_>) -> CallResult {
    let (query, datacenter) = split_at_first(call.str_or(0, "")?, '@');
    check_parameters(split_at_first(query, '?').1)?;
    check_local_datacenter(call, datacenter)?;
    Ok(service_list_value(call.render_pass.read(SubscriptionKey::ConsulServices, "catalog.services")))
}

pub(super) fn nodes(call: &Call<'_>) -> CallResult {
    let datacenter = split_at_first(split_at_first(call.str_or(0, "")?, '~').0, '@').1;
    check_local_datacenter(call, datacenter)?;
    let all_nodes =
        call.render_pass.read(SubscriptionKey::Nodes, "catalog.nodes").into_iter().flat_map(|value| &value.nodes);
    let mut nodes: Vec<_> = all_nodes.filter(|node| matches_datacenter(call, datacenter, node)).collect();
    nodes.sort_by_key(|node| (&node.name, &node.address));
    Ok(Value::list(nodes.into_iter().map(node_record)))
}

pub(super) fn node(call: &Call<'_>) -> CallResult {
    let (requested_name, datacenter) = split_at_first(call.str_or(0, "")?, '@');
    // A real Consul treats an empty name as the node of its own agent.
    let has_consul = call.render_pass.request.has_consul;
    let name =
        if requested_name.is_empty() && !has_consul { &call.render_pass.request.node_id } else { requested_name };
    if name.is_empty() && !has_consul {
        fail!("there is no local node outside of a task: give the name of a node");
    }
    let value = call.render_pass.read(
        SubscriptionKey::Node { name: subscription_name(call, name, datacenter) },
        &format!("catalog.node({requested_name})"),
    );
    let mut instances: Vec<_> = value.iter().flat_map(|value| &value.instances).collect();
    instances.sort_by_key(|instance| (&instance.name, &instance.id));
    let services = instances.into_iter().map(|instance| {
        let fields = vec![
            ("ID", instance.id.as_str().into()),
            ("Service", instance.name.as_str().into()),
            ("Tags", sorted_tags(instance.tags.iter().map(SharedStr::as_str))),
            ("Meta", service_meta(instance)),
            ("Port", instance.port.into()),
            ("Address", instance.address.as_str().into()),
            ("EnableTagOverride", false.into()),
        ];
        Value::record("CatalogNodeService", fields)
    });
    let node = value.and_then(|value| value.nodes.first()).map_or(Value::Nil, node_record);
    Ok(Value::record("CatalogNode", vec![("Node", node), ("Services", Value::list(services))]))
}

pub(super) fn datacenters(call: &Call<'_>) -> CallResult {
    let nodes =
        call.render_pass.read(SubscriptionKey::Nodes, "catalog.datacenters").into_iter().flat_map(|value| &value.nodes);
    Ok(Value::list(nodes.map(|node| node.datacenter.as_str()).collect::<BTreeSet<_>>()))
}

/// The name to subscribe to: `NAME@DC` if the query goes to a real Consul and names a datacenter.
pub(super) fn subscription_name(call: &Call<'_>, name: &str, datacenter: &str) -> SharedStr {
    if call.render_pass.request.has_consul && !datacenter.is_empty() {
        format!("{name}@{datacenter}").into()
    } else {
        name.into()
    }
}

fn check_local_datacenter(call: &Call<'_>, datacenter: &str) -> CallResult<()> {
    if call.render_pass.request.has_consul && !datacenter.is_empty() {
        fail!("only the datacenter of the node's Consul agent can be listed: remove @{datacenter}");
    }
    Ok(())
}

pub(super) fn check_parameters(parameters: &str) -> CallResult<()> {
    match parameters.split('&').find(|parameter| !matches!(*parameter, "" | "ns=default" | "partition=default")) {
        Some(parameter) => {
            fail!("{parameter:?} is not supported: templates cannot read Consul's namespaces, partitions or peers")
        }
        None => Ok(()),
    }
}

fn matches_datacenter(call: &Call<'_>, datacenter: &str, node: &CatalogNode) -> bool {
    ["", node.datacenter.as_str(), &call.render_pass.request.region].contains(&datacenter)
}

fn instance_status(instance: &ServiceInstance, node: &CatalogNode) -> &'static str {
    state_name(if node.alive { instance.state() } else { CheckState::Critical })
}

fn state_name(state: CheckState) -> &'static str {
    match state {
        CheckState::Passing => "passing",
        CheckState::Warning => "warning",
        CheckState::Critical => "critical",
    }
}

fn service_meta(instance: &ServiceInstance) -> Value {
    Value::map(MapKind::Strings, instance.extras.iter().flat_map(|extras| &extras.meta))
}

fn node_meta(node: &CatalogNode) -> Value {
    Value::map(MapKind::Strings, node.meta.iter().map(|(key, value)| (key.as_str(), value.as_str())))
}

fn node_addresses(node: &CatalogNode) -> Value {
    let by_family = if node.address.contains(':') { ["lan_ipv6", "wan_ipv6"] } else { ["lan_ipv4", "wan_ipv4"] };
    Value::map(MapKind::Strings, ["lan", "wan"].into_iter().chain(by_family).map(|tag| (tag, node.address.as_str())))
}

fn node_record(node: &CatalogNode) -> Value {
    let fields = vec![
        ("ID", node.id.to_string().into()),
        ("Node", node.name.as_str().into()),
        ("Address", node.address.as_str().into()),
        ("Datacenter", node.datacenter.as_str().into()),
        ("TaggedAddresses", node_addresses(node)),
        ("Meta", node_meta(node)),
    ];
    Value::record("Node", fields)
}

fn tagged_address(address: &str) -> Value {
    let socket = address.parse::<std::net::SocketAddr>();
    let (host, port) = socket.map_or((address.to_owned(), 0), |socket| (socket.ip().to_string(), socket.port()));
    Value::record("ServiceAddress", vec![("Address", host.into()), ("Port", port.into())])
}

fn health_service(instance: &ServiceInstance, node: &CatalogNode) -> Value {
    let extras = instance.extras.as_deref();
    let tagged =
        extras.iter().flat_map(|extras| &extras.tagged_addresses).map(|(tag, text)| (tag, tagged_address(text)));
    let (passing, warning) =
        extras.and_then(|extras| extras.weights.as_ref()).map_or((1, 1), |w| (w.passing, w.warning));
    let checks = instance.checks.iter().map(|check| {
        let fields = vec![
            ("Node", node.name.as_str().into()),
            ("Name", check.name.as_str().into()),
            ("Status", state_name(check.state).into()),
            ("Output", check.output.as_str().into()),
            ("ServiceID", instance.id.as_str().into()),
            ("ServiceName", instance.name.as_str().into()),
            ("Type", check.kind.as_str().into()),
        ];
        Value::record("HealthCheck", fields)
    });
    let address = if instance.address.is_empty() { &node.address } else { &instance.address };
    let fields = vec![
        ("Node", node.name.as_str().into()),
        ("NodeID", node.id.to_string().into()),
        ("NodeAddress", node.address.as_str().into()),
        ("NodeTaggedAddresses", node_addresses(node)),
        ("NodeMeta", node_meta(node)),
        ("ServiceMeta", service_meta(instance)),
        ("Address", address.as_str().into()),
        ("ServiceTaggedAddresses", Value::map(MapKind::Any, tagged)),
        ("ID", instance.id.as_str().into()),
        ("Name", instance.name.as_str().into()),
        ("Tags", sorted_tags(instance.tags.iter().map(SharedStr::as_str))),
        ("Checks", Value::list(checks)),
        ("Status", instance_status(instance, node).into()),
        ("Port", instance.port.into()),
        ("Weights", Value::record("AgentWeights", vec![("Passing", passing.into()), ("Warning", warning.into())])),
    ];
    Value::record("HealthService", fields)
}
