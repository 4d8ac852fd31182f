//! The server's part in the host pool, the gossip pool that clients and servers share: it issues the pool's credentials
//! to registered nodes, and lists the known hosts. A node that subscribes also serves as a *witness*: it probes
//! unresponsive hosts for the servers.
//!
//! Any server responds from its own state, even without a leader. Servers trust no message from that pool.

use std::net::SocketAddr;
use std::time::Duration;

use nomadd_gossip::hosts::{
    ADDRESS_ATTRIBUTE, HOST_POOL_ADDRESS_TAG, NodeCredentials, PoolCredentials, ServerPush, ServerRecord,
    WitnessReport, role_name, status_name,
};
use nomadd_gossip::{Keyring, Member, Status};
use nomadd_model::{Bytes, Host, Node, NodeId, NodeStatus, SecretId};
use nomadd_rpc::{Acknowledged, Method, RpcError, decode, encode};
use nomadd_runtime::TaskKind;
use ring::signature::{Ed25519KeyPair, KeyPair as _};
use tokio::sync::mpsc;

use super::witnesses;
use crate::keyring;
use crate::server::Server;

/// How often a node is sent fresh seeds (addresses to join), which lets a split pool merge again.
const RESEED_INTERVAL: Duration = Duration::from_secs(60);
/// The maximum number of servers, and of nodes, among the seeds.
const MAX_SEEDS_PER_ROLE: usize = 4;

/// Recomputes the credentials from the keyring and the root keys, and sends changes to the subscribed nodes.
pub fn refresh_credentials(server: &Server) -> PoolCredentials {
    let gossip = server.cluster().map(|cluster| cluster.gossip());
    let keys = gossip.and_then(|gossip| gossip.keyring()).map(Keyring::keys).unwrap_or_default();
    // All servers derive the same key pair from the active root key, so it survives the loss of any server. It signs
    // each server's `ServerRecord`, a statement of its addresses.
    let key_pair = keyring::derive_secret(server, b"host pool server records")
        .and_then(|seed| Ed25519KeyPair::from_seed_unchecked(&seed).ok());
    let verify_keys = key_pair.iter().map(|key_pair| Bytes(key_pair.public_key().as_ref().to_vec())).collect();
    let (config, id) = (server.config(), server.raft().id().to_string());
    let record = gossip.and_then(|gossip| host_pool_address(&gossip.local_member())).and_then(|address| {
        let sign = |message: &[u8]| Some(key_pair.as_ref()?.sign(message).as_ref().to_vec());
        ServerRecord::signed(&config.region, &id, address, &config.rpc_address, sign)
    });
    let credentials = PoolCredentials::derive(&keys, verify_keys, record);
    server.witnesses().credentials.send_if_modified(|current| {
        let changed = current.as_ref() != Some(&credentials);
        *current = Some(credentials.clone());
        changed
    });
    credentials
}

/// A few members of the host pool: servers first, then nodes, since a firewall may block gossip between servers and
/// nodes.
pub fn seeds(server: &Server) -> Vec<SocketAddr> {
    let servers = servers_of_region(server).into_iter().filter(|member| member.status == Status::Alive);
    let mut seeds: Vec<SocketAddr> =
        servers.filter_map(|member| host_pool_address(&member)).take(MAX_SEEDS_PER_ROLE).collect();
    let state = server.state();
    let start = server.runtime().random.next_u64() as usize % state.nodes().count().max(1);
    let nodes = state.nodes().skip(start).chain(state.nodes().take(start));
    let addresses = nodes.filter(|node| !is_lost(node)).filter_map(|node| node_address(node));
    let nodes: Vec<SocketAddr> =
        addresses.filter(|address| !seeds.contains(address)).take(MAX_SEEDS_PER_ROLE).collect();
    seeds.extend(nodes);
    seeds
}

/// The servers and the nodes of the region, which includes those that do not gossip.
pub fn list(server: &Server) -> Vec<Host> {
    let suffix = format!(".{}", server.config().region);
    let server_host = |member: Member| {
        let tag = |name: &str| member.tags.get(name).map(ToString::to_string).unwrap_or_default();
        Host {
            id: tag("id"),
            name: member.name.strip_suffix(&suffix).unwrap_or(&member.name).to_owned(),
            address: tag(HOST_POOL_ADDRESS_TAG),
            role: role_name(true, false).to_owned(),
            status: status_name(member.status).to_owned(),
            datacenter: tag("dc"),
            version: tag("nomadd"),
        }
    };
    let mut servers: Vec<Host> = servers_of_region(server).into_iter().map(server_host).collect();
    let mut hosts = Vec::new();
    for node in server.state().nodes() {
        let attribute = |name: &str| node.attributes.get(name).map(ToString::to_string).unwrap_or_default();
        let address = attribute(ADDRESS_ATTRIBUTE);
        match servers.iter().position(|host| *host.name == *node.name && host.address == address) {
            Some(position) => {
                let role = role_name(true, true).to_owned();
                hosts.push(Host { id: node.id.to_string(), role, ..servers.swap_remove(position) });
            }
            None => hosts.push(Host {
                id: node.id.to_string(),
                name: node.name.to_string(),
                address,
                role: role_name(false, true).to_owned(),
                status: status_name(if is_lost(node) { Status::Failed } else { Status::Alive }).to_owned(),
                datacenter: node.datacenter.to_string(),
                version: attribute("nomadd.version"),
            }),
        }
    }
    hosts.append(&mut servers);
    hosts
}

/// The address in the host pool that a node has registered.
pub(crate) fn node_address(node: &Node) -> Option<SocketAddr> {
    node.attributes.get(ADDRESS_ATTRIBUTE)?.parse().ok()
}

/// Handles `NodeWitness`, `NodeHosts` and `WitnessRelay`.
pub(crate) async fn handle_call(server: &Server, method: Method, request: &[u8]) -> Result<Vec<u8>, RpcError> {
    match method {
        Method::NodeWitness => {
            let WitnessReport { credentials, id, result } = decode(request)?;
            server.witnesses().report(authenticate(server, credentials)?, id, result);
            Ok(encode(&Acknowledged::default())?)
        }
        Method::NodeHosts => {
            authenticate(server, decode(request)?)?;
            Ok(encode(&list(server))?)
        }
        Method::WitnessRelay => Ok(encode(&witnesses::query_local_witnesses(server, &decode(request)?).await)?),
        other => Err(RpcError::Refused(format!("{other} is not a host pool method"))),
    }
}

/// Serves `NodeGossip`: sends the node its credentials, and keeps it as a witness until the stream ends.
pub(crate) fn subscribe(server: &Server, request: &[u8], updates: mpsc::Sender<Vec<u8>>) -> Result<(), RpcError> {
    let node = authenticate(server, decode(request)?)?;
    let mut changes = server.witnesses().credentials.subscribe();
    server.witnesses().add(node, updates.clone());
    let server = server.clone();
    server.clone().runtime().tasks.spawn(TaskKind::ClientStream, async move {
        loop {
            let credentials = changes.borrow_and_update().clone();
            if let Some(Ok(push)) =
                credentials.map(|credentials| encode(&ServerPush::Pool { credentials, seeds: seeds(&server) }))
            {
                // A failure means that the stream has closed, which is handled below.
                drop(updates.send(push).await);
            }
            tokio::select! {
                () = updates.closed() => break,
                _ = changes.changed() => {}
                () = tokio::time::sleep(RESEED_INTERVAL + server.runtime().random.jitter(RESEED_INTERVAL)) => {}
            }
            // A purged node must not learn the next keys.
            if server.state().node(node).is_none() {
                break;
            }
        }
        server.witnesses().remove(node, &updates);
    });
    Ok(())
}

fn authenticate(server: &Server, NodeCredentials { node, secret }: NodeCredentials) -> Result<NodeId, RpcError> {
    match server.state().node_secret(node) {
        Some(stored) if stored == SecretId(secret) => Ok(node),
        Some(_) => Err(RpcError::Refused(format!("the secret of node {node} does not match"))),
        // This server may not have applied the registration yet.
        None => Err(RpcError::Busy),
    }
}

fn servers_of_region(server: &Server) -> Vec<Member> {
    let mut members = server.cluster().map(|cluster| cluster.gossip().members()).unwrap_or_default();
    members.retain(|member| member.tags.get("region") == Some(&server.config().region));
    members
}

fn host_pool_address(member: &Member) -> Option<SocketAddr> {
    member.tags.get(HOST_POOL_ADDRESS_TAG)?.parse().ok()
}

fn is_lost(node: &Node) -> bool {
    matches!(node.status, NodeStatus::Down | NodeStatus::Disconnected)
}
