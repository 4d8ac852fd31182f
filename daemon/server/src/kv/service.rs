//! KV for the Consul API of any agent. The agent passes its caller's token on, and the token is checked here.

use nomadd_acl::AccessLevel;
use nomadd_model::{KvEntry, KvOperation, KvWrite, SubscriptionKey};
use nomadd_rpc::{CallError, KvReadRequest, KvReadResponse, KvWriteRequest, KvWriteResponse, encode};
use nomadd_state::{State, WatchKey};
use tokio::sync::mpsc;

use crate::acl::resolve;
use crate::error::{EndpointError, EndpointResult};
use crate::server::Server;

/// Applies a write on the leader.
pub(crate) async fn write(server: &Server, request: KvWriteRequest) -> KvWriteResponse {
    let result = async {
        authorize(server, &request.token, &request.write)?;
        super::write(server, request.write).await
    };
    match result.await {
        Ok((index, applied)) => KvWriteResponse { index, applied, error: None },
        Err(error) => KvWriteResponse { error: Some(call_error(error)), ..KvWriteResponse::default() },
    }
}

/// Pushes the entries of a key or a tree that a token may read, until the subscriber disconnects or the token is
/// rejected.
pub(crate) async fn push(server: Server, request: KvReadRequest, updates: mpsc::Sender<Vec<u8>>) {
    let watched_key = request.key.clone();
    let watched_key = if request.recurse {
        SubscriptionKey::KvTree { prefix: watched_key }
    } else {
        SubscriptionKey::Kv { key: watched_key }
    };
    let watcher = server.watch(
        WatchKey::for_subscription_key(&watched_key)
            .into_iter()
            .chain(resolve::watch_keys(&server.state(), &request.token)),
    );
    let mut sent_index_and_count = None;
    loop {
        let state = server.state();
        let index = state.subscription_index(&watched_key);
        let message = read(&server, &state, &request).and_then(|entries| {
            let index_and_count = Some((index, entries.len()));
            let response = (std::mem::replace(&mut sent_index_and_count, index_and_count) != index_and_count)
                .then_some(KvReadResponse { index, entries, error: None });
            let too_large =
                |_| EndpointError::new(413, "the entries are too large for one response: read a longer prefix");
            response.as_ref().map(encode).transpose().map_err(too_large)
        });
        drop(state);
        let (message, is_last) = match message {
            Ok(message) => (message, false),
            Err(error) => {
                (encode(&KvReadResponse { index, entries: Vec::new(), error: Some(call_error(error)) }).ok(), true)
            }
        };
        if let Some(message) = message
            && (updates.send(message).await.is_err() || is_last)
        {
            return;
        }
        tokio::select! {
            () = watcher.changed() => {}
            () = updates.closed() => return,
        }
    }
}

fn read(server: &Server, state: &State, request: &KvReadRequest) -> EndpointResult<Vec<KvEntry>> {
    let acl = resolve::rules_for_secret(server, state, &request.token)?;
    if request.recurse && acl.allows_any_kv() {
        super::list(server, state, &request.key, |key| acl.allows_kv(key, AccessLevel::Read))
    } else if acl.allows_kv(&request.key, AccessLevel::Read) {
        Ok(Vec::from_iter(super::read(server, state, &request.key)?))
    } else {
        Err(denied(AccessLevel::Read, &request.key))
    }
}

fn authorize(server: &Server, token: &str, write: &KvWrite) -> EndpointResult<()> {
    let acl = resolve::rules_for_secret(server, &server.state(), token)?;
    let is_allowed = match write.operation {
        KvOperation::DeleteTree => acl.allows_kv_tree_write(&write.key),
        KvOperation::Set | KvOperation::Delete => acl.allows_kv(&write.key, AccessLevel::Write),
    };
    if is_allowed { Ok(()) } else { Err(denied(AccessLevel::Write, &write.key)) }
}

fn denied(level: AccessLevel, key: &str) -> EndpointError {
    EndpointError::new(403, format!("Permission denied: the token needs a kv rule with policy \"{level}\" for {key:?}"))
}

fn call_error(EndpointError { status, message }: EndpointError) -> CallError {
    CallError { status, message }
}
