//! The key-value store behind Consul's KV API. Values are encrypted before they enter the Raft log; keys and flags are
//! not.

pub(crate) mod service;

use nomadd_model::{Bytes, KvEntry, KvOperation, KvWrite, MAX_KV_KEY_BYTES, MAX_KV_VALUE_BYTES, Redacted};
use nomadd_state::{Command, KvDelete, KvSet, Refused, State, StoredKv};

use crate::error::{EndpointError, EndpointResult};
use crate::keyring::{self, EncryptionContext};
use crate::server::Server;

/// Reads one entry.
pub fn read(server: &Server, state: &State, key: &str) -> EndpointResult<Option<KvEntry>> {
    state.kv(key).map(|stored| decrypt_entry(server, state, stored)).transpose()
}

/// Reads the entries whose key starts with a prefix and is visible, in order.
pub fn list(
    server: &Server,
    state: &State,
    prefix: &str,
    is_visible: impl Fn(&str) -> bool,
) -> EndpointResult<Vec<KvEntry>> {
    let found = state.kv_by_prefix(prefix).filter(|stored| is_visible(&stored.key));
    found.map(|stored| decrypt_entry(server, state, stored)).collect()
}

/// Applies a write. The flag is false if its check-and-set index did not match.
pub async fn write(server: &Server, write: KvWrite) -> EndpointResult<(u64, bool)> {
    validate(&write)?;
    let KvWrite { operation, key, flags, value, cas: check_index } = write;
    let command = match operation {
        KvOperation::Set => {
            let value = keyring::encrypt_bytes(server, EncryptionContext::Kv { key: &key }, value.0.0).await?;
            Command::KvSet(KvSet { key, flags, value, check_index })
        }
        KvOperation::Delete => Command::KvDelete(KvDelete { key, recurse: false, check_index }),
        KvOperation::DeleteTree => Command::KvDelete(KvDelete { key, recurse: true, check_index }),
    };
    let committed = server.propose(command).await?;
    match committed.response.refused() {
        None => Ok((committed.index, true)),
        Some(Refused::Conflict(_)) => Ok((committed.index, false)),
        Some(refused) => Err(refused.clone().into()),
    }
}

fn validate(write: &KvWrite) -> EndpointResult<()> {
    let KvWrite { operation, key, value, cas, .. } = write;
    let size = value.0.0.len();
    let problem = match operation {
        _ if size > MAX_KV_VALUE_BYTES => {
            let message = format!("Request body({size} bytes) too large, max size: {MAX_KV_VALUE_BYTES} bytes");
            return Err(EndpointError::new(413, message));
        }
        _ if key.len() > MAX_KV_KEY_BYTES => {
            format!("the key has {} bytes, and at most {MAX_KV_KEY_BYTES} are allowed", key.len())
        }
        KvOperation::DeleteTree if cas.is_some() => "Conflicting flags: cas and recurse".to_owned(),
        KvOperation::Set | KvOperation::Delete if key.is_empty() => "Missing key name".to_owned(),
        KvOperation::Set if key.starts_with('/') => "a key must not begin with '/'".to_owned(),
        KvOperation::Set if key.contains(char::is_control) => "a key must not contain control characters".to_owned(),
        _ => return Ok(()),
    };
    Err(EndpointError::bad_request(problem))
}

fn decrypt_entry(server: &Server, state: &State, stored: &StoredKv) -> EndpointResult<KvEntry> {
    let StoredKv { key, flags, value, create_index, modify_index } = stored;
    Ok(KvEntry {
        lock_index: 0,
        key: key.clone(),
        flags: *flags,
        value: Redacted(Bytes(keyring::decrypt_bytes(server, state, EncryptionContext::Kv { key }, value)?)),
        create_index: *create_index,
        modify_index: *modify_index,
    })
}
