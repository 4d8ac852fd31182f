//! The RSA keys that sign workload identities. Each belongs to a root key and is encrypted with it.
//!
//! Generating one is slow, so the leader does it in the background, and only in a cluster that uses identities. After a
//! rotation the previous key signs until the new one is ready.
//!
//! A `CommandSet` is a version of the Raft commands, enabled once all servers support it (`leader::feature_gate`).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use nomadd_auth::signing;
use nomadd_model::Bytes;
use nomadd_rpc::connection::call;
use nomadd_rpc::{Acknowledged, Method};
use nomadd_state::{CommandSet, RootKey, State, Table, WatchKey};
use tokio::sync::Notify;

use super::cipher::{seal, unseal};
use super::{EncryptionContext, active_key, manage, unwrap_key};
use crate::error::{EndpointError, EndpointResult};
use crate::peers::with_timeout;
use crate::server::Server;

/// How long a caller waits for the first key; less than the deadline of an RPC.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Records whether a signing key was requested from this server.
#[derive(Debug, Default)]
pub(crate) struct SigningKeyDemand {
    is_set: AtomicBool,
    wake: Notify,
}

impl SigningKeyDemand {
    pub(crate) fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.wake.notify_one();
    }
}

/// The root keys that have a signing key.
pub(crate) fn root_keys_with_rsa_key(state: &State) -> impl Iterator<Item = &Arc<RootKey>> {
    state.root_keys().filter(|key| !key.rsa_public_key.0.is_empty())
}

/// The signing key's `kid` (key ID) in the JWKS. The root key's own ID names its Ed25519 key there.
pub(crate) fn key_id(key: &RootKey) -> String {
    format!("{}-rs256", key.meta.key_id)
}

/// The newest key that this server can decrypt, with its `kid`.
pub(crate) async fn newest_key(server: &Server) -> EndpointResult<(String, Vec<u8>)> {
    wait_for_key(server, |state| {
        let decrypt = |key: &Arc<RootKey>| {
            let private = unseal(
                &unwrap_key(server.keystore(), key).ok()?,
                EncryptionContext::SigningKey,
                &key.rsa_private_key.0,
            )?;
            Some((key.meta.create_index, key_id(key), private))
        };
        root_keys_with_rsa_key(state).filter_map(decrypt).max().map(|(_, id, private)| (id, private))
    })
    .await
}

/// Waits until the cluster has a key.
pub(crate) async fn wait_until_ready(server: &Server) -> EndpointResult<()> {
    wait_for_key(server, |state| root_keys_with_rsa_key(state).next().map(drop)).await
}

async fn wait_for_key<T>(server: &Server, find: impl Fn(&State) -> Option<T>) -> EndpointResult<T> {
    let watcher = server.watch([WatchKey::Table(Table::RootKeys)]);
    let found = async {
        loop {
            if let Some(found) = find(&server.state()) {
                return Ok(found);
            }
            request_key(server).await?;
            // The leader may change before it has generated the key, so the request is repeated.
            let _elapsed = tokio::time::timeout(RETRY_INTERVAL, watcher.changed()).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, found).await.unwrap_or_else(|_| Err(not_ready("it is still being generated")))
}

async fn request_key(server: &Server) -> EndpointResult<()> {
    server.await_command_set(CommandSet::SECOND).await;
    if server.state().command_set() < CommandSet::SECOND {
        return Err(not_ready("not all servers are upgraded"));
    }
    if server.is_leader() {
        server.signing_key_demand().set();
        return Ok(());
    }
    let rpc = async { call(&*server.leader_connection()?, Method::SigningKeyEnsure, &Acknowledged::default()).await };
    with_timeout(RETRY_INTERVAL, rpc).await.map(|_: Acknowledged| ()).map_err(|error| not_ready(&error.to_string()))
}

fn not_ready(reason: &str) -> EndpointError {
    EndpointError::new(503, format!("there is no key for workload identities yet: {reason}"))
}

/// The leader's loop: gives the active root key a signing key when one is needed.
pub(crate) async fn run(server: Server) {
    let watcher = server.watch([WatchKey::Table(Table::RootKeys)]);
    loop {
        if !is_needed(&server, &server.state()) {
            tokio::select! {
                () = watcher.changed() => {}
                () = server.signing_key_demand().wake.notified() => {}
            }
        } else if server.state().command_set() < CommandSet::SECOND {
            tokio::time::sleep(RETRY_INTERVAL).await;
        } else if let Err(error) = generate(&server).await {
            tracing::warn!(%error, "failed to generate the signing key for workload identities; retrying");
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
}

fn is_needed(server: &Server, state: &State) -> bool {
    let config = &server.config().identity;
    let is_used = server.signing_key_demand().is_set.load(Ordering::Acquire)
        || !config.oidc_issuer.is_empty()
        || !config.vaults.is_empty()
        || root_keys_with_rsa_key(state).next().is_some();
    is_used
        && active_key(state)
            .is_some_and(|key| key.rsa_public_key.0.is_empty() && unwrap_key(server.keystore(), key).is_ok())
}

async fn generate(server: &Server) -> EndpointResult<()> {
    let to_error = |error: &dyn std::fmt::Display| EndpointError::server_error(error.to_string());
    let pair = server.runtime().blocking_pool.run(signing::generate).await.map_err(|error| to_error(&error))?;
    let pair = pair.map_err(|error| to_error(&error))?;
    let _lock = server.peers().keyring_lock.lock().await;
    let state = server.state();
    let Some(key) = active_key(&state).filter(|key| key.rsa_public_key.0.is_empty()) else { return Ok(()) };
    let root = unwrap_key(server.keystore(), key).map_err(|reason| to_error(&reason))?;
    let sealed =
        seal(&root, EncryptionContext::SigningKey, pair.private).ok_or_else(|| to_error(&"it cannot be encrypted"))?;
    let key = RootKey { rsa_public_key: Bytes(pair.public), rsa_private_key: Bytes(sealed), ..key.clone() };
    manage::upsert(server, vec![key]).await.map(drop)
}

/// How many live allocations may hold an identity that a key signed: those with identities that started before a newer
/// key took over.
pub(super) fn count_signed_allocations(state: &State, key: &RootKey) -> usize {
    if key.rsa_public_key.0.is_empty() {
        return 0;
    }
    let newer = root_keys_with_rsa_key(state).filter(|other| other.meta.create_index > key.meta.create_index);
    let replaced_at = newer.map(|other| other.meta.modify_index).min().unwrap_or(u64::MAX);
    let live = state
        .allocations()
        .filter(|allocation| !allocation.client_status.is_terminal() && allocation.create_index < replaced_at);
    live.filter_map(|allocation| state.job_for_allocation(allocation)?.group(&allocation.task_group))
        .filter(|group| {
            let is_exposed = |identity: &nomadd_model::spec::WorkloadIdentity| identity.env || identity.file;
            group.tasks.iter().any(|task| !task.identities.is_empty() || task.identity.as_ref().is_some_and(is_exposed))
        })
        .count()
}
