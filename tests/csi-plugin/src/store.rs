//! The storage provider that the test CSI plugin simulates: directories, and a state file that the plugin's processes
//! change under a lock.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use nomadd_volume::csi::wire::StringMap;
use serde::{Deserialize, Serialize};
use tonic::Status;

use crate::Options;

pub const DEFAULT_CAPACITY: i64 = 1 << 30;

#[derive(Default, Serialize, Deserialize)]
pub struct State {
    pub nodes: BTreeSet<String>,
    pub volumes: BTreeMap<String, Volume>,
    pub snapshots: BTreeMap<String, Snapshot>,
}

#[derive(Default, Serialize, Deserialize)]
pub struct Volume {
    pub capacity: i64,
    pub topology: Vec<StringMap>,
    /// The nodes to which the volume is attached, each with whether that is read-only.
    pub attachments: BTreeMap<String, bool>,
}

#[derive(Serialize, Deserialize)]
pub struct Snapshot {
    pub source: String,
    pub size: i64,
    pub created: i64,
}

/// The provider's state, locked by this process.
pub struct Store<'a> {
    pub options: &'a Options,
    pub state: State,
    _lock: File,
}

impl<'a> Store<'a> {
    pub fn open(options: &'a Options) -> io::Result<Self> {
        let lock = File::open(&options.root)?;
        lock.lock()?;
        let state = match fs::read(options.root.join("state.json")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => State::default(),
            bytes => serde_json::from_slice(&bytes?)?,
        };
        Ok(Self { options, state, _lock: lock })
    }

    pub fn save(self) -> io::Result<()> {
        let temp_path = self.options.root.join("state.new");
        fs::write(&temp_path, serde_json::to_vec_pretty(&self.state)?)?;
        fs::rename(temp_path, self.options.root.join("state.json"))
    }

    pub fn volume_path(&self, id: &str) -> PathBuf {
        self.options.root.join("volumes").join(nomadd_volume::escape_path_component(id))
    }

    pub fn snapshot_path(&self, id: &str) -> PathBuf {
        self.options.root.join("snapshots").join(nomadd_volume::escape_path_component(id))
    }

    pub fn add_volume(&mut self, id: &str, volume: Volume) -> io::Result<()> {
        fs::create_dir_all(self.volume_path(id))?;
        fs::set_permissions(self.volume_path(id), Permissions::from_mode(self.options.mode))?;
        self.state.volumes.insert(id.to_owned(), volume);
        Ok(())
    }

    pub fn volume(&mut self, id: &str) -> Result<&mut Volume, Status> {
        if self.options.create_unknown_volumes && !self.state.volumes.contains_key(id) {
            self.add_volume(id, Volume { capacity: DEFAULT_CAPACITY, ..Volume::default() })?;
        }
        self.state.volumes.get_mut(id).ok_or_else(|| Status::not_found(format!("there is no volume {id}")))
    }
}

/// Rejects a request in which one of the named fields is missing.
pub fn require_fields(fields: &[(&str, bool)]) -> Result<(), Status> {
    match fields.iter().find(|(_, is_missing)| *is_missing) {
        Some((name, _)) => Err(Status::invalid_argument(format!("{name} is required"))),
        None => Ok(()),
    }
}

pub fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(from)?;
    if metadata.is_dir() {
        fs::create_dir_all(to)?;
        fs::set_permissions(to, metadata.permissions())?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_tree(&from.join(&name), &to.join(&name))?;
        }
    } else if metadata.is_symlink() {
        std::os::unix::fs::symlink(fs::read_link(from)?, to)?;
    } else {
        fs::copy(from, to)?;
    }
    std::os::unix::fs::lchown(to, Some(metadata.uid()), Some(metadata.gid()))
}
