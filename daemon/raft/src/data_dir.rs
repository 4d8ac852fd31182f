//! The Raft data directory: its lock, format version and server id.
//!
//! ```text
//!     version.json    {"format":1,"server":"UUID"}; written first
//!     member          created with the first log entry; an empty log next to it means data loss
//!     peers.json      written by the operator to recover from quorum loss (recovery.rs)
//!     recovered.json  the membership from the last recovery
//!     lock            locked with flock by the running agent; contains its pid
//!     log/            log segments (log/segments.rs)
//!     snapshots/      snapshots (snapshots.rs)
//! ```

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use rustix::fs::FlockOperation;
use serde::{Deserialize, Serialize};

use crate::disk::{Disk, OpenMode, read_all, write_atomic};
use crate::error::OpenError;
use crate::membership::ServerId;

/// The directory format that this release writes and reads.
pub const FORMAT: u64 = 1;

const MEMBER_FILE: &str = "member";

#[derive(Serialize, Deserialize)]
struct VersionFile {
    format: u64,
    #[serde(default)]
    server: ServerId,
}

/// How exclusive use of the directory is ensured.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LockMode {
    /// With a file lock.
    Flock,
    /// By the caller: for the deterministic cluster tests, whose disk may be simulated.
    Unlocked,
}

/// An open data directory. Dropping it releases the lock.
#[derive(Debug)]
pub(crate) struct DataDir {
    pub(crate) log: PathBuf,
    pub(crate) snapshots: PathBuf,
    /// The id of the server that owns it.
    pub(crate) server_id: ServerId,
    path: PathBuf,
    log_held_entries: bool,
    _lock: Option<File>,
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io { operation, path: path.to_owned(), source }
}

impl DataDir {
    /// Opens a data directory, or creates one with the server id `initial_id`.
    pub(crate) fn open(
        disk: &dyn Disk,
        path: &Path,
        initial_id: ServerId,
        lock_mode: LockMode,
    ) -> Result<Self, OpenError> {
        disk.create_directory(path).map_err(io_error("create data directory", path))?;
        let lock = (lock_mode == LockMode::Flock).then(|| lock_directory(path)).transpose()?;
        let version_path = path.join("version.json");
        let names = disk.list(path).map_err(io_error("read data directory", path))?;
        let server_id = if names.iter().any(|name| name == "version.json") {
            let file = disk.open(&version_path, OpenMode::Read).map_err(io_error("open", &version_path))?;
            let bytes = read_all(&*file).map_err(io_error("read", &version_path))?;
            let damaged = |reason: String| OpenError::InvalidVersionFile { path: version_path.clone(), reason };
            let content: serde_json::Value =
                serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
            let format = content.get("format").and_then(serde_json::Value::as_u64);
            match format {
                None => return Err(damaged("it has no format field".to_owned())),
                Some(FORMAT) => {}
                Some(found) => {
                    return Err(OpenError::UnsupportedFormat { path: path.to_owned(), found, supported: FORMAT });
                }
            }
            let content: VersionFile = serde_json::from_value(content).map_err(|error| damaged(error.to_string()))?;
            content.server
        } else {
            if names.iter().any(|name| name == "log" || name == "snapshots") {
                let reason = "it is missing, but the log or snapshots exist".to_owned();
                return Err(OpenError::InvalidVersionFile { path: version_path, reason });
            }
            let content = VersionFile { format: FORMAT, server: initial_id };
            let bytes = serde_json::to_vec(&content).map_err(|error| OpenError::InvalidVersionFile {
                path: version_path.clone(),
                reason: error.to_string(),
            })?;
            write_atomic(disk, &version_path, &bytes).map_err(io_error("write", &version_path))?;
            initial_id
        };
        let log_held_entries = names.iter().any(|name| name == MEMBER_FILE);
        let (log, snapshots) = (path.join("log"), path.join("snapshots"));
        Ok(Self { log, snapshots, server_id, path: path.to_owned(), log_held_entries, _lock: lock })
    }

    /// The directory's path.
    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
    /// Whether its log ever held an entry.
    pub(crate) const fn log_held_entries(&self) -> bool {
        self.log_held_entries
    }
    /// Records that the log has held an entry.
    pub(crate) fn mark_log_held_entries(&mut self, disk: &dyn Disk) -> io::Result<()> {
        if !self.log_held_entries {
            write_atomic(disk, &self.path.join(MEMBER_FILE), b"the log of this directory held entries\n")?;
            self.log_held_entries = true;
        }
        Ok(())
    }
}

/// The advice for a server whose Raft data is unusable. `path` is its log or snapshot directory, or a file in one.
///
/// It warns against restoring a snapshot while other servers have the state, because that would roll all of them back.
pub(crate) fn recovery_advice(path: &Path) -> String {
    let is_raft_subdirectory = |directory: &&Path| directory.ends_with("log") || directory.ends_with("snapshots");
    let raft_directory = path.ancestors().find(is_raft_subdirectory).and_then(Path::parent).unwrap_or(path);
    format!(
        "if the other servers have a leader, stop this agent, move {} away and start it again with the address of \
         one of them in server_join: it joins as a new server and replicates their state; restore a snapshot only if \
         this was the only server, because a restore replaces the state of all servers",
        raft_directory.display()
    )
}

/// Locks the directory. The lock bypasses [`Disk`], so that the kernel releases it when the process exits.
fn lock_directory(directory: &Path) -> Result<File, OpenError> {
    let path = directory.join("lock");
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false).mode(0o600);
    let mut file = options.open(&path).map_err(io_error("open", &path))?;
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut pid = String::new();
            // The other process may still be writing its pid, which is then reported as unknown.
            let _ignored = (&file).take(20).read_to_string(&mut pid);
            let pid = if pid.trim().is_empty() { "unknown".to_owned() } else { pid.trim().to_owned() };
            return Err(OpenError::InUse { path: directory.to_owned(), pid });
        }
        Err(error) => return Err(io_error("lock", &path)(error.into())),
    }
    let result = file.set_len(0).and_then(|()| writeln!(file, "{}", std::process::id()));
    result.map_err(io_error("write", &path))?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::RealDisk;
    use crate::testing::TempDir;

    #[test]
    fn data_dir_keeps_its_id_and_rejects_a_second_process_or_another_format() {
        let scratch = TempDir::new("data-dir");
        let disk = RealDisk::default();
        let (first, second) = (ServerId(nomadd_model::NodeId([1; 16])), ServerId(nomadd_model::NodeId([2; 16])));
        let directory = DataDir::open(&disk, &scratch.0, first, LockMode::Flock).unwrap();
        let error = DataDir::open(&disk, &scratch.0, second, LockMode::Flock).unwrap_err().to_string();
        assert!(error.contains(&format!("is in use by pid {}", std::process::id())), "{error}");
        drop(directory);
        assert_eq!(DataDir::open(&disk, &scratch.0, second, LockMode::Flock).unwrap().server_id, first);
        std::fs::write(scratch.0.join("version.json"), br#"{"format":2,"server":"x"}"#).unwrap();
        let error = DataDir::open(&disk, &scratch.0, first, LockMode::Flock).unwrap_err().to_string();
        assert!(error.contains("has format 2, this release reads format 1"), "{error}");
        std::fs::write(scratch.0.join("version.json"), b"{").unwrap();
        assert!(
            DataDir::open(&disk, &scratch.0, first, LockMode::Flock)
                .unwrap_err()
                .to_string()
                .contains("version.json is damaged")
        );
        std::fs::remove_file(scratch.0.join("version.json")).unwrap();
        std::fs::create_dir(scratch.0.join("log")).unwrap();
        assert!(DataDir::open(&disk, &scratch.0, first, LockMode::Flock).unwrap_err().to_string().contains("missing"));
    }
}
