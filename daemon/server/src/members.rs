//! Endpoints for the servers' gossip pool: members, join, force-leave and the gossip keyring.

pub mod hosts;
pub(crate) mod witnesses;

use std::collections::BTreeMap;

use nomadd_gossip::hosts::HOST_POOL_ADDRESS_TAG;
use nomadd_gossip::{Gossip, GossipKey, KeyringError, KeyringReport, Member, Prune};
use nomadd_model::AgentMember;

use crate::caller::Caller;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// A change of the gossip keyring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyringChange {
    /// Every server accepts messages encrypted with the key.
    Install,
    /// Every server encrypts with the key.
    Use,
    /// Every server removes the key.
    Remove,
}

/// The combined responses of the servers to a keyring request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyringResponse {
    /// Error messages by server.
    pub messages: BTreeMap<String, String>,
    /// The number of servers that have each key, by the key in base64.
    pub keys: BTreeMap<String, usize>,
    /// The number of servers that encrypt with each key.
    pub primary_keys: BTreeMap<String, usize>,
    /// The number of servers.
    pub server_count: usize,
}

fn gossip(server: &Server) -> EndpointResult<&Gossip> {
    let no_gossip = || EndpointError::server_error("this agent has no gossip, because it runs with -dev");
    server.cluster().map(super::cluster::Cluster::gossip).ok_or_else(no_gossip)
}

/// Lists the servers in gossip; `None` if this agent has no gossip.
pub fn list(server: &Server) -> Option<Vec<AgentMember>> {
    let mut members: Vec<AgentMember> = gossip(server).ok()?.members().iter().map(to_api).collect();
    members.sort_by(|a, b| a.name.cmp(&b.name));
    Some(members)
}

fn to_api(member: &Member) -> AgentMember {
    let tags = member.tags.iter().filter(|(key, _)| ***key != *HOST_POOL_ADDRESS_TAG);
    AgentMember {
        name: member.name.to_string(),
        addr: member.address.ip().to_string(),
        port: u64::from(member.address.port()),
        tags: tags.map(|(key, value)| (key.to_string(), value.to_string())).collect(),
        status: member.reported_status().as_str().to_owned(),
        protocol_min: 1,
        protocol_max: 5,
        protocol_cur: 2,
        delegate_min: 2,
        delegate_max: 5,
        delegate_cur: 4,
    }
}

/// Joins the servers at these gossip addresses, each `HOST` or `HOST:PORT`. Returns how many responded, and the errors
/// of the others.
pub async fn join(server: &Server, _caller: &Caller, addresses: &[String]) -> EndpointResult<(usize, Vec<String>)> {
    let report = match gossip(server) {
        Ok(gossip) => gossip.join(addresses).await,
        // As in Nomad, a join that fails is reported in the response, not as a failed request.
        Err(error) => return Ok((0, vec![error.to_string()])),
    };
    let errors: Vec<String> = report.errors.into_iter().map(|(_, error)| error.to_string()).collect();
    if let Some(cluster) = server.cluster() {
        cluster.record_join_failure(errors.first().cloned());
    }
    Ok((report.joined, errors))
}

/// Forces a server to leave, and with `prune` removes it from the member list. As in Nomad, an unknown name is not an
/// error.
pub async fn force_leave(server: &Server, _caller: &Caller, name: &str, prune: bool) -> EndpointResult<()> {
    let gossip = gossip(server)?;
    let region = &server.config().region;
    let qualified_name = format!("{name}.{region}");
    let found = gossip.members().into_iter().find(|member| *member.name == *name || *member.name == *qualified_name);
    let Some(member) = found else { return Ok(()) };
    let prune = if prune { Prune::Remove } else { Prune::Keep };
    gossip.force_leave(&member.name, prune).await.map_err(|error| EndpointError::bad_request(error.to_string()))
}

/// Lists the gossip keys of all servers.
pub async fn list_keys(server: &Server, _caller: &Caller) -> EndpointResult<KeyringResponse> {
    response_from_report(gossip(server)?.keyring_list().await)
}

/// Changes the gossip keyring on every server.
pub async fn change_keys(
    server: &Server,
    _caller: &Caller,
    change: KeyringChange,
    key: &str,
) -> EndpointResult<KeyringResponse> {
    let gossip = gossip(server)?;
    GossipKey::from_base64(key).map_err(|error| EndpointError::bad_request(error.to_string()))?;
    let report = match change {
        KeyringChange::Install => gossip.keyring_install(key).await,
        KeyringChange::Use => gossip.keyring_use(key).await,
        KeyringChange::Remove => gossip.keyring_remove(key).await,
    };
    let response = response_from_report(report)?;
    match response.messages.iter().next() {
        Some((name, reason)) => Err(EndpointError::server_error(format!(
            "{} of {} servers failed; {name}: {reason}",
            response.messages.len(),
            response.server_count
        ))),
        None => Ok(response),
    }
}

fn response_from_report(report: Result<KeyringReport, KeyringError>) -> EndpointResult<KeyringResponse> {
    let report = report.map_err(|error| EndpointError::server_error(error.to_string()))?;
    let encode =
        |keys: BTreeMap<GossipKey, usize>| keys.into_iter().map(|(key, count)| (key.to_base64(), count)).collect();
    Ok(KeyringResponse {
        messages: report.errors.into_iter().map(|(name, text)| (name.to_string(), text)).collect(),
        keys: encode(report.keys),
        primary_keys: encode(report.primary_keys),
        server_count: report.member_count,
    })
}
