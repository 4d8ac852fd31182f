//! Subscriptions to services, nodes and variables: the data behind templates, DNS and the catalog API.

use nomadd_model::{DataKey, DataValue, Variable, VariableMetadata};
use nomadd_raft::Watcher;
use nomadd_state::{State, Table, WatchKey};
use ring::digest::{SHA256, digest};
use tokio::sync::mpsc;

use crate::error::Answer;
use crate::server::Server;
use crate::variables;

/// Follows the value of one key in this server's state.
#[derive(Debug)]
pub struct Subscription {
    server: Server,
    key: DataKey,
    watcher: Watcher,
    /// The key's index at the last read.
    index: Option<u64>,
    /// The hash of the last value, without its index. A copy of the value would cost too much with many subscribers.
    sent: Option<Vec<u8>>,
}

impl Subscription {
    /// Subscribes to a key.
    pub fn new(server: Server, key: DataKey) -> Self {
        let mut keys = WatchKey::of_data(&key);
        if matches!(key, DataKey::Variable { .. }) {
            // A variable becomes readable when its key arrives.
            keys.push(WatchKey::Table(Table::RootKeys));
        }
        Self { watcher: server.watch(keys), server, key, index: None, sent: None }
    }

    /// The current value at the first call, and then each value that differs from the one before. A variable that cannot be
    /// decrypted is not reported as missing: the subscriber keeps what it has. Cancel-safe.
    pub async fn next(&mut self) -> DataValue {
        loop {
            match self.read_change() {
                Ok(Some(value)) => return value,
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, "a subscription waits for a root key"),
            }
            self.watcher.changed().await;
        }
    }

    fn read_change(&mut self) -> Answer<Option<DataValue>> {
        let state = self.server.state();
        let index = state.data_index(&self.key);
        if self.index == Some(index) {
            return Ok(None);
        }
        let value = DataValue { index: 0, ..self.read(&state)? };
        self.index = Some(index);
        let hash = rmp_serde::to_vec(&value).ok().map(|bytes| digest(&SHA256, &bytes).as_ref().to_vec());
        if hash.is_some() && hash == self.sent {
            return Ok(None);
        }
        self.sent = hash;
        Ok(Some(DataValue { index, ..value }))
    }

    /// Locks are left out, because the ID of a lock is its holder's credential.
    fn read(&self, state: &State) -> Answer<DataValue> {
        Ok(match &self.key {
            DataKey::Variable { namespace, path } => {
                let variable = variables::decrypted(&self.server, state, namespace, path)?;
                DataValue { variable: variable.map(|found| Variable { lock: None, ..found }), ..DataValue::default() }
            }
            DataKey::Variables { namespace, prefix } => {
                let found = state.variables_by_prefix(namespace, prefix);
                let variables = found.map(|stored| VariableMetadata { lock: None, ..stored.meta.clone() }).collect();
                DataValue { variables, ..DataValue::default() }
            }
            key => state.data(key).unwrap_or_default(),
        })
    }
}

/// Pushes a key's values to a node until the node goes away. A slow node skips values and gets the newest.
pub(crate) async fn push(mut subscription: Subscription, updates: mpsc::Sender<Vec<u8>>) {
    while let Ok(slot) = updates.reserve().await {
        let value = tokio::select! {
            value = subscription.next() => value,
            () = updates.closed() => return,
        };
        match nomadd_rpc::encode(&value) {
            Ok(message) => slot.send(message),
            Err(error) => tracing::error!(key = ?subscription.key, %error, "a value cannot be sent to a node"),
        }
    }
}
