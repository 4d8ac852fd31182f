//! A directory of small JSON records that survive a power loss, and names that are safe in paths.

use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use nomadd_fs::{Durability, write_atomic};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::error::{Error, run_blocking};

/// Longer names are truncated and get a hash suffix; file systems allow 255 bytes.
const MAX_COMPONENT_BYTES: usize = 200;

/// Turns any text into one path component. Ordinary IDs stay as they are.
pub fn escape_path_component(text: &str) -> String {
    let mut name = String::new();
    for (index, byte) in text.bytes().enumerate() {
        if byte.is_ascii_alphanumeric() || b"-_[]".contains(&byte) || (byte == b'.' && index > 0) {
            name.push(byte.into());
        } else {
            name.push_str(&format!("%{byte:02X}"));
        }
    }
    if name.is_empty() || name.len() > MAX_COMPONENT_BYTES {
        // FNV-1a, because the name must be the same in every release.
        let hash = text
            .bytes()
            .fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3));
        name.truncate(MAX_COMPONENT_BYTES);
        name.push_str(&format!("~{hash:016x}"));
    }
    name
}

/// Creates a directory and its parents, accessible only to the agent's user.
pub(crate) fn create_private_dir(path: &Path) -> Result<(), Error> {
    DirBuilder::new().recursive(true).mode(0o700).create(path).map_err(Error::io("create", path))
}

/// A directory of records. It is created with the first record.
#[derive(Clone, Debug)]
pub(crate) struct RecordStore(pub(crate) PathBuf);

impl RecordStore {
    /// Reads all records. A corrupt one is an error: without it a mounted volume would be reported as released.
    pub(crate) async fn load<T: DeserializeOwned + Send + 'static>(&self) -> Result<Vec<T>, Error> {
        let directory = self.0.clone();
        run_blocking(move || {
            let entries = match fs::read_dir(&directory) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
                entries => entries.map_err(Error::io("read", &directory))?,
            };
            let mut records = Vec::new();
            for entry in entries {
                let path = entry.map_err(Error::io("read", &directory))?.path();
                if path.extension().is_some_and(|extension| extension == "json") {
                    let record = fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?));
                    records.push(record.map_err(Error::io("read the volume record", &path))?);
                }
            }
            Ok(records)
        })
        .await
    }

    pub(crate) async fn get<T: DeserializeOwned + Send + 'static>(&self, key: &str) -> Result<Option<T>, Error> {
        let path = self.path(key);
        run_blocking(move || match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            record => record.map(Some).map_err(Error::io("read the volume record", &path)),
        })
        .await
    }

    pub(crate) async fn put(&self, key: &str, record: impl Serialize + Send + 'static) -> Result<(), Error> {
        let (directory, path) = (self.0.clone(), self.path(key));
        run_blocking(move || {
            create_private_dir(&directory)?;
            let write = || write_atomic(&path, serde_json::to_vec(&record)?, 0o600, Durability::Synced);
            write().map_err(Error::io("write", &path))
        })
        .await
    }

    pub(crate) async fn remove(&self, key: &str) -> Result<(), Error> {
        let (directory, path) = (self.0.clone(), self.path(key));
        run_blocking(move || match fs::remove_file(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| File::open(&directory)?.sync_all()).map_err(Error::io("remove", &path)),
        })
        .await
    }

    fn path(&self, key: &str) -> PathBuf {
        self.0.join(format!("{}.json", escape_path_component(key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_text_becomes_one_distinct_component() {
        assert_eq!(escape_path_component("es-data[0].a"), "es-data[0].a");
        assert_eq!(escape_path_component("../a b%"), "%2E.%2Fa%20b%25");
        assert!(!escape_path_component("").is_empty());
        let [first, second] = ["a", "b"].map(|end| escape_path_component(&("/".repeat(500) + end)));
        assert!(first != second && first.len() < 250);
    }
}
