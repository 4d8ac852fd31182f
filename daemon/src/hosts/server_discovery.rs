//! Finds servers through other members of the host pool (the gossip group of all agents) while none of the known ones
//! responds.
//!
//! This lets a client join by the address of another client, and find the cluster after all servers were replaced at
//! once. `locate` asks a member for the servers' signed records of their addresses.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use nomadd_client::servers::ServerList;
use nomadd_gossip::hosts::locate;

use super::{DEFAULT_PORT, MembershipState};
use crate::join;

/// How often the member list is checked while no server responds.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Members are queried directly after 1, 2, 4 and more polls, up to this many.
const MAX_POLLS_BETWEEN_QUERIES: u32 = 16;
/// How many members are queried at a time.
const MAX_MEMBERS_PER_QUERY: usize = 32;

pub(super) async fn run(membership: Arc<MembershipState>, servers: ServerList, region: String) {
    let mut reachable = servers.watch_responding();
    // These addresses have responded as servers, so they are RPC ports and would log the query as garbage.
    let mut rpc_addresses = BTreeSet::new();
    let mut has_warned = false;
    loop {
        let (mut polls, mut next_query) = (0, 1);
        loop {
            if tokio::time::timeout(POLL_INTERVAL, reachable.wait_for(|is_reachable| *is_reachable)).await.is_ok() {
                break;
            }
            let mut found: BTreeSet<String> = membership.pool.servers().into_iter().map(|record| record.rpc).collect();
            polls += 1;
            if polls >= next_query {
                (polls, next_query) = (0, (next_query * 2).min(MAX_POLLS_BETWEEN_QUERIES));
                let (trusted, any_advertised) = query_members(&membership, &region, &rpc_addresses).await;
                if trusted.is_empty() && any_advertised && !std::mem::replace(&mut has_warned, true) {
                    tracing::warn!(
                        "other hosts advertise servers that this node's cluster has not signed, or servers of \
                         another region; if they are the right ones, put one of them in client.servers"
                    );
                }
                found.extend(trusted);
            }
            if !*reachable.borrow() {
                servers.add_discovered(found.into_iter().collect());
            }
        }
        rpc_addresses.extend(servers.current());
        if reachable.wait_for(|is_reachable| !*is_reachable).await.is_err() {
            return;
        }
    }
}

/// Queries the configured and saved members. Returns the trusted servers that they advertise, and whether they
/// advertised any at all.
async fn query_members(
    membership: &MembershipState,
    region: &str,
    rpc_addresses: &BTreeSet<String>,
) -> (Vec<String>, bool) {
    let saved = membership.store.saved();
    let mut addresses = join::resolve_addresses(&saved.join_addresses, DEFAULT_PORT).await.unwrap_or_default();
    addresses.retain(|address| !rpc_addresses.contains(address));
    addresses.extend(saved.peers.iter().map(ToString::to_string));
    let responses = join_all(addresses.iter().take(MAX_MEMBERS_PER_QUERY).map(|address| locate(address))).await;
    let non_empty_responses: Vec<_> = responses.into_iter().flatten().filter(|response| !response.is_empty()).collect();
    let any_advertised = !non_empty_responses.is_empty();
    let verify_keys = saved.credentials.map(|credentials| credentials.verify_keys).unwrap_or_default();
    (
        non_empty_responses.into_iter().flat_map(|response| response.trusted_addresses(region, &verify_keys)).collect(),
        any_advertised,
    )
}
