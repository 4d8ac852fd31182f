//! The staging directory in which an artifact is assembled. It is inside the allocation directory, so the result can be
//! renamed into place and leftovers are removed with the allocation.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use nomadd_oci::store::remove_tree;

const STAGING_PREFIX: &str = ".artifact-";

/// A locked directory that is removed when dropped.
pub struct StagingDir {
    path: PathBuf,
    _lock: File,
}

impl StagingDir {
    /// Creates a staging directory in `root`, the allocation directory, and removes those left by killed download
    /// processes.
    pub fn new(root: &Path) -> io::Result<Self> {
        // Locking the root ensures that no other process is between creating its directory and locking it.
        let root_lock = File::open(root)?;
        root_lock.lock()?;
        for entry in fs::read_dir(root)? {
            let entry = entry?;
            let name = entry.file_name();
            let is_staging = name
                .to_str()
                .and_then(|name| name.strip_prefix(STAGING_PREFIX))
                .is_some_and(|id| id.parse::<u32>().is_ok());
            if is_staging && File::open(entry.path()).is_ok_and(|directory| directory.try_lock().is_ok()) {
                remove_tree(&entry.path())?;
            }
        }
        let path = fs::canonicalize(root)?.join(format!("{STAGING_PREFIX}{}", std::process::id()));
        fs::DirBuilder::new().mode(0o700).create(&path)?;
        let lock = File::open(&path)?;
        lock.lock()?;
        Ok(Self { path, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for StagingDir {
    fn drop(&mut self) {
        // Leftovers are removed with the next artifact or with the allocation.
        drop(remove_tree(&self.path));
    }
}
