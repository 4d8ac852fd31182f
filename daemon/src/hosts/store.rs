//! The persisted state of the host pool (the gossip group of all agents), with which a restarted client can rejoin it
//! and find the servers without their help.

use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

use nomadd_config::Config;
use nomadd_fs::Durability;
use nomadd_gossip::hosts::{HostGossipPool, PoolCredentials};
use nomadd_runtime::Runtime;
use serde::{Deserialize, Serialize};

use crate::data_dir::{DataDirs, MAX_STATE_FILE_BYTES};

/// The maximum number of peers to persist.
const MAX_PEERS: usize = 16;

/// The file's content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PersistedPool {
    /// The bound port.
    pub port: u16,
    /// The client's join addresses as configured. Once they change, the credentials and peers may belong to another
    /// cluster and are dropped.
    #[serde(rename = "configured")]
    pub join_addresses: Vec<String>,
    /// The credentials of a client. A server issues its own.
    pub credentials: Option<PoolCredentials>,
    /// Members to rejoin.
    pub peers: Vec<SocketAddr>,
}

/// The file `hosts.json`, which only its owner can read.
pub struct MembershipStore {
    path: PathBuf,
    is_server: bool,
    saved: Mutex<PersistedPool>,
}

impl MembershipStore {
    /// Loads the file. A missing or corrupt file is treated as a first start.
    pub fn open(config: &Config, dirs: &DataDirs) -> Self {
        let (client, is_server) = (&config.client, config.server.enabled);
        let path = if is_server { &dirs.server } else { &dirs.client_state }.join("hosts.json");
        let join_addresses = [&client.servers[..], &client.join.start, &client.join.retry].concat();
        let loaded = nomadd_fs::read_bytes(&path, MAX_STATE_FILE_BYTES)
            .ok()
            .and_then(|bytes| serde_json::from_slice::<PersistedPool>(&bytes).ok());
        let mut saved = loaded.unwrap_or_default();
        if saved.join_addresses != join_addresses {
            saved = PersistedPool { port: saved.port, join_addresses, ..PersistedPool::default() };
        }
        Self { path, is_server, saved: Mutex::new(saved) }
    }

    /// The state that was last loaded or saved.
    pub fn saved(&self) -> PersistedPool {
        self.saved.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Writes the file on the runtime's thread pool, if its content has changed. Seeds (the members that a server
    /// suggests joining) are included because a client that cannot gossip has no other peers.
    pub async fn save(&self, pool: &HostGossipPool, seeds: &[SocketAddr], runtime: &Runtime) {
        let before = self.saved();
        let mut saved = PersistedPool { port: pool.address().port(), ..before.clone() };
        if !self.is_server && pool.gossip().is_some() {
            saved.credentials = Some(pool.credentials());
            saved.peers = pool.peers(MAX_PEERS);
            let others = seeds.iter().filter(|seed| **seed != pool.address() && !saved.peers.contains(seed));
            saved.peers.extend(others.copied().collect::<Vec<_>>());
            saved.peers.truncate(MAX_PEERS);
        }
        if saved == before {
            return;
        }
        saved.clone_into(&mut self.saved.lock().unwrap_or_else(PoisonError::into_inner));
        let path = self.path.clone();
        if let Ok(Err(error)) = runtime.blocking_pool.run(move || write(&path, &saved)).await {
            tracing::debug!(%error, path = %self.path.display(), "cannot save the members of the host pool");
        }
    }
}

fn write(path: &Path, saved: &PersistedPool) -> io::Result<()> {
    nomadd_fs::write_atomic(path, serde_json::to_vec(saved)?, 0o600, Durability::Unsynced)
}
