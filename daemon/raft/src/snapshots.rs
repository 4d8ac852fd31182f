//! The snapshot directory. Snapshots are written atomically, the newest two are retained, and temporary files are
//! removed at startup.

use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use nomadd_model::Time;
use nomadd_state::{CommandSet, State};

use crate::archive::{self, SnapshotHeader};
use crate::data_dir::recovery_advice;
use crate::disk::{Disk, DiskFile, OpenMode};
use crate::error::{OpenError, SnapshotError};
use crate::fsm::AppliedState;
use crate::types::{LogId, SnapshotMeta, StoredMembership, log_id};

/// The previous snapshot is retained as a fallback in case the newest is corrupt.
const MAX_RETAINED: usize = 2;

/// A snapshot in the data directory.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotFile {
    pub(crate) meta: SnapshotMeta,
    pub(crate) path: PathBuf,
    pub(crate) size: u64,
}

impl SnapshotFile {
    pub(crate) fn index(&self) -> u64 {
        self.meta.last_log_id.map_or(0, |id| id.index)
    }
}

/// The snapshot directory.
#[derive(Debug)]
pub(crate) struct Snapshots {
    disk: Arc<dyn Disk>,
    directory: PathBuf,
    command_set: CommandSet,
    /// The retained snapshots, oldest first.
    retained: Mutex<Vec<SnapshotFile>>,
}

/// Builds the header for a snapshot of the applied state.
pub(crate) fn header(applied: &AppliedState, created: Time) -> SnapshotHeader {
    SnapshotHeader {
        index: applied.last_log_id.map_or(0, |id| id.index),
        term: applied.last_log_id.map_or(0, |id| id.leader_id.term),
        created,
        release: env!("CARGO_PKG_VERSION").to_owned(),
        empty: applied.last_log_id.is_none(),
        membership_index_and_term: applied.membership.log_id().map(|id| (id.index, id.leader_id.term)),
        servers: applied.membership.membership().into(),
    }
}

/// Converts a header into openraft's metadata.
fn meta_from_header(header: &SnapshotHeader) -> Result<SnapshotMeta, SnapshotError> {
    let membership = header.servers.clone().into_membership().map_err(SnapshotError::Damaged)?;
    let membership_log_id: Option<LogId> = header.membership_index_and_term.map(|(index, term)| log_id(term, index));
    Ok(SnapshotMeta {
        last_log_id: (!header.empty).then(|| log_id(header.term, header.index)),
        last_membership: StoredMembership::new(membership_log_id, membership),
    })
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io { operation, path: path.to_owned(), source }
}

impl Snapshots {
    /// Opens the directory and reads the newest snapshot, if there is one.
    pub(crate) fn open(
        disk: Arc<dyn Disk>,
        directory: &Path,
        command_set: CommandSet,
    ) -> Result<(Self, Option<AppliedState>), OpenError> {
        disk.create_directory(directory).map_err(io_error("create", directory))?;
        let mut names = Vec::new();
        for name in disk.list(directory).map_err(io_error("read", directory))? {
            let path = directory.join(&name);
            if name.ends_with(".tmp") {
                disk.remove(&path).map_err(io_error("remove", &path))?;
            } else if name.ends_with(".snapshot") {
                names.push(name);
            }
        }
        // Names start with the zero-padded index, so they sort in snapshot order.
        let mut retained = Vec::new();
        let (mut intact_older_name, mut newest) = (None, None);
        let count = names.len();
        for (index, name) in names.iter().enumerate() {
            let path = directory.join(name);
            let to_open_error = |source| {
                let advice = match intact_older_name {
                    Some(older) => format!("remove it, and the server starts from {older}"),
                    None => format!("replace it with an intact copy; or, {}", recovery_advice(directory)),
                };
                OpenError::Snapshot { path: path.clone(), advice, source }
            };
            let file = disk.open(&path, OpenMode::Read).map_err(io_error("open", &path))?;
            let size = file.length().map_err(io_error("read", &path))?;
            let mut reader = FileReader::new(file);
            if index + 1 == count {
                let (header, state) = archive::read(&mut reader, u64::MAX, command_set).map_err(to_open_error)?;
                let meta = meta_from_header(&header).map_err(to_open_error)?;
                newest = Some(AppliedState {
                    state: Arc::new(state),
                    last_log_id: meta.last_log_id,
                    membership: meta.last_membership.clone(),
                    restoring: false,
                });
                retained.push(SnapshotFile { meta, path: path.clone(), size });
            } else {
                let meta = match archive::read_header(&mut reader).and_then(|header| meta_from_header(&header)) {
                    Ok(meta) => {
                        intact_older_name = Some(name);
                        meta
                    }
                    Err(error) => {
                        tracing::warn!(
                            error = &error as &dyn std::error::Error,
                            path = %path.display(),
                            "an older snapshot is damaged: the next snapshot will replace it"
                        );
                        // Until then it counts as index 0, so the log is not compacted.
                        SnapshotMeta { last_log_id: None, last_membership: StoredMembership::default() }
                    }
                };
                retained.push(SnapshotFile { meta, path: path.clone(), size });
            }
        }
        Ok((Self { disk, directory: directory.to_owned(), command_set, retained: Mutex::new(retained) }, newest))
    }

    pub(crate) fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }
    /// The newest command set (a numbered group of Raft commands) that this server can apply.
    pub(crate) const fn command_set(&self) -> CommandSet {
        self.command_set
    }
    fn retained(&self) -> MutexGuard<'_, Vec<SnapshotFile>> {
        self.retained.lock().unwrap_or_else(PoisonError::into_inner)
    }
    pub(crate) fn newest(&self) -> Option<SnapshotFile> {
        self.retained().last().cloned()
    }
    /// The oldest retained snapshot needs the log entries above this index.
    pub(crate) fn oldest_index(&self) -> u64 {
        self.retained().first().map_or(0, SnapshotFile::index)
    }

    /// Writes a snapshot of the applied state, or returns the newest one if it is already up to date.
    pub(crate) fn write(&self, applied: &AppliedState, created: Time) -> Result<SnapshotFile, SnapshotError> {
        if let Some(newest) = self.newest().filter(|newest| newest.meta.last_log_id >= applied.last_log_id) {
            return Ok(newest);
        }
        self.write_new(applied, created)
    }

    /// Writes a snapshot even if an equally new one exists, and deletes all others.
    pub(crate) fn rewrite(&self, applied: &AppliedState, created: Time) -> Result<SnapshotFile, SnapshotError> {
        let file = self.write_new(applied, created)?;
        self.keep_only_newest();
        Ok(file)
    }

    fn write_new(&self, applied: &AppliedState, created: Time) -> Result<SnapshotFile, SnapshotError> {
        if applied.restoring {
            return Err(SnapshotError::Restoring);
        }
        let header = header(applied, created);
        let path = self.directory.join(format!("{:020}-{}.snapshot", header.index, header.term));
        let temporary = path.with_extension("tmp");
        let size = match self.write_temporary(&temporary, &applied.state, &header) {
            Ok(size) => size,
            Err(error) => {
                // Remove the partial file to free its space.
                let _best_effort = self.disk.remove(&temporary);
                return Err(error);
            }
        };
        let renamed = self.disk.rename(&temporary, &path).and_then(|()| self.disk.sync_directory(&self.directory));
        if let Err(source) = renamed {
            // The caller gets an error, so the next start must not use this file: it may hold a restored state.
            if !self.retained().iter().any(|existing| existing.path == path) {
                let _best_effort = self.disk.remove(&path).and_then(|()| self.disk.sync_directory(&self.directory));
            }
            return Err(SnapshotError::Io { operation: "rename the snapshot into place", source });
        }
        let file = SnapshotFile { meta: meta_from_header(&header)?, path, size };
        let mut retained = self.retained();
        retained.retain(|existing| existing.path != file.path);
        retained.push(file.clone());
        // Concurrent snapshots can finish out of order.
        retained.sort_by_key(|existing| existing.meta.last_log_id);
        while retained.len() > MAX_RETAINED {
            let old = retained.remove(0);
            if let Err(error) = self.disk.remove(&old.path) {
                tracing::warn!(%error, path = %old.path.display(), "cannot remove an old snapshot");
            }
        }
        Ok(file)
    }

    /// Reads the state of a snapshot.
    pub(crate) fn read(&self, file: &SnapshotFile) -> Result<State, SnapshotError> {
        let io_error = |source| SnapshotError::Io { operation: "open the snapshot", source };
        let mut reader = FileReader::new(self.disk.open(&file.path, OpenMode::Read).map_err(io_error)?);
        archive::read(&mut reader, u64::MAX, self.command_set).map(|(_, state)| state)
    }

    /// Renames a snapshot received from the leader into place and deletes the older ones, since the Raft log no longer
    /// has the entries that follow them. A snapshot that is already in place is returned as is.
    pub(crate) fn move_into_place(&self, file: &SnapshotFile) -> Result<SnapshotFile, SnapshotError> {
        if file.path.extension().is_none_or(|extension| extension != "tmp") {
            return Ok(file.clone());
        }
        let term = file.meta.last_log_id.map_or(0, |id| id.leader_id.term);
        let path = self.directory.join(format!("{:020}-{term}.snapshot", file.index()));
        let io_error = |source| SnapshotError::Io { operation: "rename the leader's snapshot into place", source };
        self.disk.rename(&file.path, &path).map_err(io_error)?;
        self.disk.sync_directory(&self.directory).map_err(io_error)?;
        let moved = SnapshotFile { path, ..file.clone() };
        let mut retained = self.retained();
        retained.retain(|existing| existing.path != moved.path);
        retained.push(moved.clone());
        drop(retained);
        self.keep_only_newest();
        Ok(moved)
    }

    /// Deletes all snapshots but the newest, because the Raft log no longer has the entries that follow them.
    pub(crate) fn keep_only_newest(&self) {
        let mut retained = self.retained();
        let excess = retained.len().saturating_sub(1);
        for old in retained.drain(..excess) {
            if let Err(error) = self.disk.remove(&old.path) {
                tracing::warn!(%error, path = %old.path.display(), "cannot remove an old snapshot");
            }
        }
    }

    fn write_temporary(&self, path: &Path, state: &State, header: &SnapshotHeader) -> Result<u64, SnapshotError> {
        let io_error = |source| SnapshotError::Io { operation: "write the snapshot", source };
        let file = self.disk.open(path, OpenMode::Create).map_err(io_error)?;
        let mut writer = io::BufWriter::with_capacity(1 << 20, FileWriter { file: Arc::clone(&file), offset: 0 });
        let size = archive::write(state, header, &mut writer)?;
        writer.flush().map_err(io_error)?;
        file.sync().map_err(io_error)?;
        Ok(size)
    }
}

/// Verifies a snapshot and returns its openraft metadata.
pub(crate) fn verify(file: Arc<dyn DiskFile>) -> Result<SnapshotMeta, SnapshotError> {
    meta_from_header(&archive::inspect(FileReader::new(file))?.header)
}

struct FileWriter {
    file: Arc<dyn DiskFile>,
    offset: u64,
}
impl Write for FileWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write_at(bytes, self.offset)?;
        self.offset += bytes.len() as u64;
        Ok(bytes.len())
    }
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A buffered reader over a [`DiskFile`].
pub(crate) struct FileReader {
    file: Arc<dyn DiskFile>,
    offset: u64,
    buffer: Vec<u8>,
    consumed: usize,
}
impl FileReader {
    pub(crate) const fn new(file: Arc<dyn DiskFile>) -> Self {
        Self { file, offset: 0, buffer: Vec::new(), consumed: 0 }
    }
}
impl Read for FileReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.consumed == self.buffer.len() {
            self.buffer.resize(1 << 20, 0);
            let read = self.file.read_at(&mut self.buffer, self.offset)?;
            self.buffer.truncate(read);
            self.offset += read as u64;
            self.consumed = 0;
        }
        let count = buf.len().min(self.buffer.len() - self.consumed);
        buf[..count].copy_from_slice(&self.buffer[self.consumed..self.consumed + count]);
        self.consumed += count;
        Ok(count)
    }
}
