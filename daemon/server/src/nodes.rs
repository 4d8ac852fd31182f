//! Nodes: the RPCs that clients make, and the operator's node endpoints.
//!
//! - `service` dispatches the clients' RPCs; `registration` handles registrations and heartbeats.
//! - `updates` and `event_batch` commit allocation updates and node events.
//! - `subscription` pushes a node its allocations, and `inbox` tracks which of them changed.
//! - `keepalive` and `probe` detect failed nodes; `duplicate_id` rejects an agent that has a copy of another's node ID.
//! - `drain` starts and cancels drains.

pub(crate) mod drain;
mod duplicate_id;
pub(crate) mod event_batch;
pub(crate) mod inbox;
pub(crate) mod keepalive;
pub(crate) mod log;
pub(crate) mod probe;
pub(crate) mod registration;
mod service;
mod subscription;
pub(crate) mod updates;

use nomadd_model::{
    Eligibility, Evaluation, EvaluationId, Node, NodeEligibilityUpdateResponse, NodeEvent, NodeId, NodePurgeResponse,
};
use nomadd_state::{Command, EvaluationUpsert, NamespacedKey, NodeDeregister, NodeEligibilitySet};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;

use crate::broker::job_key;
use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::evaluation;
use crate::server::Server;

pub use drain::drain;
pub use service::NodeService;

/// Sets whether a node accepts allocations: `eligible` or `ineligible`.
pub async fn set_eligibility(
    server: &Server,
    _caller: &Caller,
    id: NodeId,
    eligibility: &str,
) -> EndpointResult<(u64, NodeEligibilityUpdateResponse)> {
    let requested: Eligibility = eligibility
        .parse()
        .map_err(|_| EndpointError::bad_request(format!("invalid scheduling eligibility {eligibility:?}")))?;
    let state = server.state();
    let node = find_node(&state, id)?;
    if requested == Eligibility::Eligible && node.drain {
        return Err(EndpointError::server_error(
            "can not set node's scheduling eligibility to eligible while it is draining",
        ));
    }
    if node.scheduling_eligibility == requested {
        return Ok((state.index(), NodeEligibilityUpdateResponse::default()));
    }
    let message = match requested {
        Eligibility::Eligible => "Node marked as eligible for scheduling",
        Eligibility::Ineligible => "Node marked as ineligible for scheduling",
    };
    let event = Some(new_event(server, "Cluster", message));
    let affected_node = (requested == Eligibility::Eligible).then_some(&**node);
    let build_command =
        |evaluations| Command::NodeEligibility(NodeEligibilitySet { id, eligibility: requested, event, evaluations });
    let (index, ids) = commit_node_change(server, affected_node, build_command).await?;
    let eval_create_index = if ids.is_empty() { 0 } else { index };
    Ok((index, NodeEligibilityUpdateResponse { eval_create_index, eval_ids: ids, node_modify_index: index }))
}

/// Evaluates every job that a node affects.
pub async fn evaluate(server: &Server, _caller: &Caller, id: NodeId) -> EndpointResult<(u64, NodePurgeResponse)> {
    let state = server.state();
    let node = find_node(&state, id)?;
    let evaluations = evaluation::new_for_node(&state, node, &server.runtime().random);
    let eval_ids = evaluation_ids(&evaluations);
    let node_modify_index = node.modify_index;
    if evaluations.is_empty() {
        return Ok((state.index(), NodePurgeResponse { node_modify_index, ..NodePurgeResponse::default() }));
    }
    let index = server.commit(Command::EvaluationUpsert(EvaluationUpsert { evaluations })).await?.index;
    Ok((index, NodePurgeResponse { eval_create_index: index, eval_ids, node_modify_index }))
}

/// The fields of Nomad's `NodeUpdateResponse` that describe the cluster, which it also returns for a node evaluation.
pub fn cluster_info(server: &Server) -> Map<String, Value> {
    let config = server.config();
    let describe = |member: nomadd_raft::Member| json!({ "Datacenter": config.datacenter, "RPCAdvertiseAddr": member.server.address });
    let servers: Vec<Value> = server.raft().configuration().members.into_iter().map(describe).collect();
    let fields = [
        ("HeartbeatTTL", json!(0)),
        ("KnownLeader", json!(false)),
        ("LastContact", json!(0)),
        ("LeaderRPCAddr", json!(crate::status::leader(server))),
        ("NextToken", json!("")),
        ("NumNodes", json!(server.state().nodes().count())),
        ("SchedulingEligibility", json!("")),
        ("Servers", Value::Array(servers)),
        ("SignedIdentity", Value::Null),
    ];
    fields.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
}

/// Removes a node. Its allocations are rescheduled.
pub async fn purge(server: &Server, _caller: &Caller, id: NodeId) -> EndpointResult<(u64, NodePurgeResponse)> {
    let state = server.state();
    let node = state.node(id).ok_or_else(|| EndpointError::server_error("node not found"))?;
    let build_command = |evaluations| Command::NodeDeregister(NodeDeregister { ids: vec![id], evaluations });
    let (index, eval_ids) = commit_node_change(server, Some(&**node), build_command).await?;
    server.liveness().forget(id);
    log::log_removal(node, "purged");
    let eval_create_index = if eval_ids.is_empty() { 0 } else { index };
    Ok((index, NodePurgeResponse { eval_create_index, eval_ids, node_modify_index: index }))
}

/// Commits a node change, with evaluations of the jobs that `affected_node` affects. Jobs that were placed on the node
/// during the commit are evaluated afterwards, because nothing else would notice allocations on a node that is gone.
/// Returns the index, and the evaluations that were committed with the change.
pub(crate) async fn commit_node_change(
    server: &Server,
    affected_node: Option<&Node>,
    build_command: impl FnOnce(Vec<Evaluation>) -> Command,
) -> EndpointResult<(u64, Vec<EvaluationId>)> {
    let build_evaluations = || match affected_node {
        Some(node) => evaluation::new_for_node(&server.state(), node, &server.runtime().random),
        None => Vec::new(),
    };
    let evaluations = build_evaluations();
    let (ids, evaluated_jobs) =
        (evaluation_ids(&evaluations), evaluations.iter().map(job_key).collect::<BTreeSet<NamespacedKey>>());
    let index = server.commit(build_command(evaluations)).await?.index;
    let mut additional = build_evaluations();
    additional.retain(|evaluation| !evaluated_jobs.contains(&job_key(evaluation)));
    if !additional.is_empty() {
        server.evaluation_write_queue().write(additional).await?;
    }
    Ok((index, ids))
}

pub(crate) fn new_event(server: &Server, subsystem: &str, message: &str) -> NodeEvent {
    NodeEvent { message: message.into(), subsystem: subsystem.into(), timestamp: server.now(), ..NodeEvent::default() }
}

fn find_node(state: &nomadd_state::State, id: NodeId) -> EndpointResult<&Arc<Node>> {
    state.node(id).ok_or_else(|| EndpointError::not_found("node not found"))
}

fn evaluation_ids(evaluations: &[Evaluation]) -> Vec<EvaluationId> {
    evaluations.iter().map(|evaluation| evaluation.id).collect()
}
