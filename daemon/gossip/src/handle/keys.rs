//! Keyring commands for a whole gossip pool, sent to each member over TCP.
//!
//! The operator rotates a key in three steps: install, use, and remove the old key. Each step reports the members that
//! did not respond. No member starts using a key until all present (alive or leaving) members have it. The member list
//! comes from the core, the pool's protocol state machine.

use std::sync::Arc;

use futures_util::StreamExt as _;

use super::{PoolState, dial};
use crate::error::{JoinError, KeyringError};
use crate::identity::MemberIdentity;
use crate::key::GossipKey;
use crate::keyring::Keyring;
use crate::member::KeyringReport;
use crate::wire::{KeyOperation, Request, Response, WireKey};

/// The maximum number of concurrent requests.
const MAX_CONCURRENT: usize = 16;

/// Runs an operation on every present member, including this one.
pub async fn run_on_all_members(
    shared: &Arc<PoolState>,
    operation: KeyOperation,
) -> Result<KeyringReport, KeyringError> {
    let keyring = shared.keyring.clone().ok_or(KeyringError::NoKeyring)?;
    validate(&keyring, &operation)?;
    let (sender, peers) =
        shared.with_core(|core, _| (core.identity().clone(), core.live_peers())).await.ok_or(KeyringError::Stopped)?;
    if let KeyOperation::Use { key } = &operation {
        let key = GossipKey::from_base64(&key.0)?;
        for (peer, result) in send_to_members(shared, &sender, peers.clone(), &KeyOperation::List {}).await {
            if let Some(reason) = missing_key_reason(&key, result) {
                return Err(KeyringError::WouldIsolateMember { member: peer.name, reason });
            }
        }
    }
    let mut report = KeyringReport { member_count: peers.len() + 1, ..KeyringReport::default() };
    // This member switches last, so that members that have not switched yet can decrypt all its requests.
    let apply_locally_last = matches!(operation, KeyOperation::Use { .. });
    if !apply_locally_last {
        add_to_report(&mut report, &sender, apply(shared, keyring.clone(), operation.clone()).await);
    }
    for (peer, result) in send_to_members(shared, &sender, peers, &operation).await {
        match result {
            Ok(response) => add_to_report(&mut report, &peer, response),
            Err(error) => {
                report.errors.insert(peer.name, error.to_string());
            }
        }
    }
    if apply_locally_last {
        add_to_report(&mut report, &sender, apply(shared, keyring, operation).await);
    }
    Ok(report)
}

/// Sends an operation to other members and collects their responses.
async fn send_to_members(
    shared: &Arc<PoolState>,
    sender: &MemberIdentity,
    peers: Vec<MemberIdentity>,
    operation: &KeyOperation,
) -> Vec<(MemberIdentity, Result<Response, JoinError>)> {
    futures_util::stream::iter(peers)
        .map(|peer| {
            let request = Request::Keyring { sender: sender.clone(), operation: operation.clone() };
            async move {
                let result = dial::request_once(shared, peer.address, &request).await;
                (peer, result)
            }
        })
        .buffer_unordered(MAX_CONCURRENT)
        .collect()
        .await
}

/// Given a member's response to `List`, explains why it might not be able to decrypt `key`.
fn missing_key_reason(key: &GossipKey, result: Result<Response, JoinError>) -> Option<String> {
    match result {
        Ok(Response::Keyring { keys, error: None }) => {
            let has_key = keys
                .iter()
                .filter_map(|installed| GossipKey::from_base64(&installed.0).ok())
                .any(|installed| installed == *key);
            (!has_key).then(|| "it does not have the key: install it first".to_owned())
        }
        Ok(Response::Keyring { error: Some(reason), .. } | Response::Rejected { reason }) => Some(reason),
        Ok(_) => Some("it sent an unexpected response".to_owned()),
        Err(error) => Some(error.to_string()),
    }
}

/// Handles a keyring request from another member. The host pool, which all agents join, rejects it: the servers manage
/// that pool's keys.
pub async fn handle_request(shared: &Arc<PoolState>, sender: &MemberIdentity, operation: KeyOperation) -> Response {
    let Some(keyring) = shared.keyring.clone() else {
        return Response::Keyring { keys: Vec::new(), error: Some(KeyringError::NoKeyring.to_string()) };
    };
    if keyring.is_managed_by_servers() {
        let error = "the keys of the host pool follow those of the servers".to_owned();
        return Response::Keyring { keys: Vec::new(), error: Some(error) };
    }
    if !matches!(operation, KeyOperation::List {}) {
        let action = match operation {
            KeyOperation::List {} => "list",
            KeyOperation::Install { .. } => "install",
            KeyOperation::Use { .. } => "use",
            KeyOperation::Remove { .. } => "remove",
        };
        tracing::info!(from = %sender.name, action, "changing the gossip keyring");
    }
    apply(shared, keyring, operation).await
}

/// Validates an operation locally before it is sent to other members.
fn validate(keyring: &Keyring, operation: &KeyOperation) -> Result<(), KeyringError> {
    let keys = keyring.keys();
    match operation {
        KeyOperation::List {} => {}
        KeyOperation::Install { key } => {
            GossipKey::from_base64(&key.0)?;
        }
        KeyOperation::Use { key } => {
            if !keys.contains(&GossipKey::from_base64(&key.0)?) {
                return Err(KeyringError::UnknownKey);
            }
        }
        KeyOperation::Remove { key } => {
            if keys.first() == Some(&GossipKey::from_base64(&key.0)?) {
                return Err(KeyringError::RemovingPrimary);
            }
        }
    }
    Ok(())
}

/// Applies an operation to the local keyring, on the blocking pool because it writes a file.
async fn apply(shared: &Arc<PoolState>, keyring: Keyring, operation: KeyOperation) -> Response {
    let work = move || {
        let result = match &operation {
            KeyOperation::List {} => Ok(()),
            KeyOperation::Install { key } => {
                GossipKey::from_base64(&key.0).map_err(KeyringError::from).and_then(|key| keyring.install(key))
            }
            KeyOperation::Use { key } => {
                GossipKey::from_base64(&key.0).map_err(KeyringError::from).and_then(|key| keyring.use_key(&key))
            }
            KeyOperation::Remove { key } => {
                GossipKey::from_base64(&key.0).map_err(KeyringError::from).and_then(|key| keyring.remove(&key))
            }
        };
        let keys = keyring.keys().iter().map(WireKey::from).collect();
        Response::Keyring { keys, error: result.err().map(|error| nomadd_text::error_chain(&error)) }
    };
    shared
        .runtime
        .blocking_pool
        .run(work)
        .await
        .unwrap_or_else(|error| Response::Rejected { reason: error.to_string() })
}

fn add_to_report(report: &mut KeyringReport, member: &MemberIdentity, response: Response) {
    match response {
        Response::Keyring { keys, error } => {
            report.response_count += 1;
            if let Some(error) = error {
                report.errors.insert(member.name.clone(), error);
            }
            for (index, key) in keys.iter().filter_map(|key| GossipKey::from_base64(&key.0).ok()).enumerate() {
                if index == 0 {
                    *report.primary_keys.entry(key.clone()).or_default() += 1;
                }
                *report.keys.entry(key).or_default() += 1;
            }
        }
        Response::Rejected { reason } => {
            report.errors.insert(member.name.clone(), reason);
        }
        _ => {
            report.errors.insert(member.name.clone(), "it sent an unexpected response".into());
        }
    }
}
