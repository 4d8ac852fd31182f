//! Support for this crate's unit tests.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

/// A temporary directory that is removed on drop.
#[derive(Debug)]
pub(crate) struct TempDir(pub(crate) PathBuf);

static NEXT_DIRECTORY_ID: AtomicU64 = AtomicU64::new(0);

impl TempDir {
    pub(crate) fn new(name: &str) -> Self {
        let unique =
            format!("nomadd-raft-{name}-{}-{}", std::process::id(), NEXT_DIRECTORY_ID.fetch_add(1, Ordering::Relaxed));
        let path = std::env::temp_dir().join(unique);
        std::fs::create_dir_all(&path).unwrap();
        Self(path)
    }
}
impl Drop for TempDir {
    fn drop(&mut self) {
        let _best_effort = std::fs::remove_dir_all(&self.0);
    }
}
