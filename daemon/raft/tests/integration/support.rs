//! Test support: temporary directories, a small configuration, and commands with visible effects.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use nomadd_model::Namespace;
use nomadd_raft::disk::{Faults, FaultyDisk, RealDisk};
use nomadd_raft::{Config, Durability, OpenError, Raft, RecoveryInfo, Server};
use nomadd_runtime::Runtime;
use nomadd_state::{Command, NamespaceUpsert};

static NEXT_DIRECTORY_ID: AtomicU64 = AtomicU64::new(0);

/// A temporary directory that is removed on drop.
pub struct TempDirectory(pub PathBuf);

impl TempDirectory {
    pub fn new() -> Self {
        let unique =
            format!("nomadd-raft-it-{}-{}", std::process::id(), NEXT_DIRECTORY_ID.fetch_add(1, Ordering::Relaxed));
        Self(std::env::temp_dir().join(unique))
    }
    /// The newest file in a subdirectory.
    pub fn newest_file(&self, subdirectory: &str) -> PathBuf {
        let files = std::fs::read_dir(self.0.join(subdirectory)).unwrap();
        files.map(|file| file.unwrap().path()).max().unwrap()
    }
    pub fn file_count(&self, subdirectory: &str) -> usize {
        std::fs::read_dir(self.0.join(subdirectory)).unwrap().count()
    }
}
impl Drop for TempDirectory {
    fn drop(&mut self) {
        let _best_effort = std::fs::remove_dir_all(&self.0);
    }
}

pub fn config(directory: &TempDirectory) -> Config {
    config_at(&directory.0)
}

pub fn config_at(directory: &Path) -> Config {
    let server = Server { name: "test.global".into(), address: "127.0.0.1:4647".into() };
    let mut config = Config::new(directory.to_owned(), server, Durability::Sync, Runtime::with_blocking_threads(2));
    config.limits.min_free_bytes = 0;
    config
}

/// A configuration whose disk fails on demand.
pub fn faulty_config(directory: &TempDirectory) -> (Config, Arc<Faults>) {
    let faults = Arc::new(Faults::default());
    let mut config = config(directory);
    config.disk = Arc::new(FaultyDisk::new(Arc::new(RealDisk::default()), Arc::clone(&faults)));
    (config, faults)
}

/// Opens a data directory, retrying while it is locked. The previous owner releases it asynchronously, and a process
/// forked by a parallel test holds the lock until it execs.
pub async fn open_raft(config: Config) -> Result<(Raft, RecoveryInfo), OpenError> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    loop {
        match Raft::open(config.clone()).await {
            Err(OpenError::InUse { .. }) if Instant::now() < deadline => {
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            opened => return opened,
        }
    }
}

pub fn upsert_namespace(name: &str) -> Command {
    upsert_namespace_with_description(name, "")
}

pub fn upsert_namespace_with_description(name: &str, description: &str) -> Command {
    let namespace = Namespace { name: name.into(), description: description.into(), ..Namespace::default() };
    Command::NamespaceUpsert(NamespaceUpsert { namespaces: vec![namespace] })
}

pub fn has_namespace(raft: &Raft, name: &str) -> bool {
    raft.state().namespace(name).is_some()
}

/// The timeout for every wait, far beyond what a loaded machine needs.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// Polls until a condition holds.
pub async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting for: {description}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}
