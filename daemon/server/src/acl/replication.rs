//! Replicates ACL objects from the authoritative region. One of its servers pushes the whole set after each change, and
//! the leader of each other region commits the difference. A partitioned region keeps its last copy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{AclAuthMethod, AclBindingRule, AclPolicy, AclRole, AclToken};
use nomadd_rpc::{AclReplica, AclReplicateRequest, Method, RpcError, encode};
use nomadd_runtime::{Backoff, TaskKind};
use nomadd_state::{AclDelete, AclUpsert, Command, State, Table, WatchKey};
use tokio::sync::mpsc;

use super::{lock_acl_writes, remote_authoritative_region, require_acls_enabled};
use crate::remote::to_rpc_error;
use crate::server::Server;

const TABLES: [Table; 5] =
    [Table::AclPolicies, Table::AclRoles, Table::AclTokens, Table::AclAuthMethods, Table::AclBindingRules];

const MIN_BACKOFF: Duration = Duration::from_millis(125);
const MAX_BACKOFF: Duration = Duration::from_secs(5);
/// The minimum time between two pushes, so that a burst of writes is sent once.
const PUSH_INTERVAL: Duration = Duration::from_millis(50);
/// How often a pushing server checks that it is still in contact with its leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum number of objects in one Raft log entry. Policies can be large, so each is written alone.
const MAX_OBJECTS_PER_ENTRY: usize = 256;

/// Serves [`Method::AclReplicate`].
pub(crate) async fn serve(
    server: &Server,
    request: AclReplicateRequest,
    updates: mpsc::Sender<Vec<u8>>,
) -> Result<(), RpcError> {
    require_acls_enabled(server).map_err(to_rpc_error)?;
    server.wait_for_read_index().await?;
    if !server.resolve_token(&request.token).management {
        return Err(RpcError::Refused(
            "Permission denied: set acl.replication_token to a management token of the authoritative region".to_owned(),
        ));
    }
    server.runtime().tasks.spawn(TaskKind::ClientStream, push(server.clone(), request, updates));
    Ok(())
}

async fn push(server: Server, request: AclReplicateRequest, updates: mpsc::Sender<Vec<u8>>) {
    let watcher = server.watch(TABLES.map(WatchKey::Table));
    let mut last_sent = None;
    // A partitioned server ends the stream, so that the subscriber moves to one that sees deleted tokens and policies.
    while server.resolve_token(&request.token).management && server.raft().has_leader() {
        let replica = replica_from_state(&server.state());
        if last_sent.as_ref() != Some(&replica) {
            let message = encode(&replica).inspect_err(|error| tracing::error!(%error, "ACLs cannot be replicated"));
            let Ok(message) = message else { return };
            if updates.send(message).await.is_err() {
                return;
            }
            last_sent = Some(replica);
        }
        tokio::time::sleep(PUSH_INTERVAL).await;
        tokio::select! {
            () = watcher.changed() => {}
            () = tokio::time::sleep(LEADER_CHECK_INTERVAL) => {}
            () = updates.closed() => return,
        }
    }
}

/// The loop of a leader outside the authoritative region.
pub(crate) async fn replication_loop(server: Server) {
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF).with_jitter(&server.runtime().random, 1.0);
    loop {
        if let Err(error) = replicate_once(&server, &mut backoff).await {
            let region = remote_authoritative_region(&server).unwrap_or_default();
            tracing::warn!(%error, region, "failed to replicate ACLs from the authoritative region; retrying");
        }
        backoff.sleep().await;
    }
}

async fn replicate_once(server: &Server, backoff: &mut Backoff) -> Result<(), RpcError> {
    let sources = server
        .cluster()
        .zip(remote_authoritative_region(server))
        .map(|(cluster, region)| cluster.alive_servers_in(region));
    let sources = sources.filter(|sources| !sources.is_empty()).ok_or(RpcError::Unreachable)?;
    let source = &sources[(server.runtime().random.next_u64() % sources.len() as u64) as usize];
    let request = AclReplicateRequest { token: server.config().acl.replication_token.clone() };
    let mut state_replaced = server.watch_state_replaced();
    let connection =
        server.config().dialer.as_ref().ok_or(RpcError::Unreachable)?.dial_region(&source.rpc_address, &source.region);
    let mut updates = connection.subscribe(Method::AclReplicate, encode(&request)?).await?;
    loop {
        let replica = tokio::select! {
            replica = updates.next::<AclReplica>() => replica,
            // A restored snapshot may bring back deleted objects, so resubscribe and compare again.
            _ = state_replaced.changed() => None,
        };
        let Some(replica) = replica.transpose()? else { break };
        let (_guard, state) = lock_acl_writes(server).await.map_err(to_rpc_error)?;
        for command in diff_commands(&state, &replica) {
            server.commit(command).await.map_err(to_rpc_error)?;
        }
        backoff.reset();
    }
    updates.end_error().map_or(Ok(()), |error| Err(RpcError::Refused(error.to_string())))
}

fn replica_from_state(state: &State) -> AclReplica {
    AclReplica {
        policies: state.acl_policies().cloned().collect(),
        roles: state.acl_roles().cloned().collect(),
        tokens: state.acl_tokens().filter(|token| token.global).cloned().collect(),
        auth_methods: state.acl_auth_methods().cloned().collect(),
        binding_rules: state.acl_binding_rules().cloned().collect(),
    }
}

/// The commands that make a state equal to a replica (the authoritative region's global ACL objects). Deletions come
/// first, and a policy precedes the objects that link to it.
fn diff_commands(state: &State, remote: &AclReplica) -> Vec<Command> {
    let local = replica_from_state(state);
    let mut deleted = AclDelete::default();
    let mut upserts = Vec::new();
    macro_rules! compare {
        ($table:ident, $kind:ident, $key:ident, $chunk:expr) => {
            let unindexed = |object: &Arc<$kind>| $kind { create_index: 0, modify_index: 0, ..$kind::clone(object) };
            let mut stale: BTreeMap<_, _> = local.$table.iter().map(|object| (&object.$key, object)).collect();
            let mut changed: Vec<_> = remote.$table.iter().map(unindexed).collect();
            changed.retain(|object| stale.remove(&object.$key).map(unindexed).as_ref() != Some(object));
            deleted.$table.extend(stale.into_keys().cloned());
            upserts.extend(
                changed.chunks($chunk).map(|chunk| AclUpsert { $table: chunk.to_vec(), ..AclUpsert::default() }),
            );
        };
    }
    compare!(policies, AclPolicy, name, 1);
    compare!(roles, AclRole, id, MAX_OBJECTS_PER_ENTRY);
    compare!(tokens, AclToken, accessor_id, MAX_OBJECTS_PER_ENTRY);
    compare!(auth_methods, AclAuthMethod, name, 1);
    compare!(binding_rules, AclBindingRule, id, MAX_OBJECTS_PER_ENTRY);
    let deleted = Some(deleted).filter(|deleted| *deleted != AclDelete::default());
    deleted.map(Command::AclDelete).into_iter().chain(upserts.into_iter().map(Command::AclUpsert)).collect()
}

#[cfg(test)]
mod tests {
    use nomadd_model::{Redacted, Time};

    use super::*;

    fn token(name: &str, global: bool) -> AclToken {
        AclToken { accessor_id: name.into(), secret_id: Redacted(format!("of-{name}")), global, ..AclToken::default() }
    }

    fn state_with(index: u64, rules: &str, tokens: Vec<AclToken>) -> State {
        let policies = vec![AclPolicy { name: "p".into(), rules: rules.into(), ..AclPolicy::default() }];
        let mut state = State::new();
        state.apply(index, Time(1), Command::AclUpsert(AclUpsert { policies, tokens, ..AclUpsert::default() }));
        state
    }

    #[test]
    fn region_replicates_global_objects_and_keeps_its_local_tokens() {
        let remote = replica_from_state(&state_with(50, "new", vec![token("added", true), token("theirs", false)]));
        let mut state = state_with(2, "old", vec![token("revoked", true), token("ours", false)]);
        for (index, command) in (3..).zip(diff_commands(&state, &remote)) {
            state.apply(index, Time(1), command);
        }
        assert_eq!(state.acl_tokens().map(|token| &*token.accessor_id).collect::<Vec<_>>(), ["added", "ours"]);
        assert_eq!(state.acl_policy("p").unwrap().rules, "new");
        assert_eq!(diff_commands(&state, &remote), [], "the other region's indexes are ignored");
    }
}
