//! File access for the API: list, stat, read, stream and logs. The kernel resolves every path beneath the allocation's
//! directory, whatever symlinks a task has created.
//!
//! The caller (`http`) pulls from the readers, so nothing is read ahead of a slow client.

mod confined;
mod follow;
mod info;
mod logs;

use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;

use nomadd_model::{AllocFileInfo, AllocationId, Duration, TaskStatus};
use nomadd_runtime::BlockingPool;
use tokio::sync::mpsc;

use crate::allocation::disk_migration;
use crate::allocation::shared::SharedAllocState;
use crate::client::{self, Client};

pub use follow::FileStream;
pub use logs::LogStream;
pub use nomadd_supervisor::logs::OutputStream;

/// The size of one read, and the maximum size of a frame, which is one message of a file or log stream.
pub const CHUNK_BYTES: usize = 64 << 10;

/// How long a replacement allocation on another node may take to request the files.
const MIGRATION_GRACE: Duration = Duration::from_secs(15);
/// The interval between checks for finished migrations.
const POLL_INTERVAL: std::time::Duration = std::time::Duration::from_millis(200);

/// Why a file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FsError {
    /// The node does not have the allocation.
    #[error("Unknown allocation \"{0}\"")]
    UnknownAllocation(AllocationId),
    /// The allocation never started, and its predecessor (the allocation that it replaces) on another node has the
    /// files.
    #[error("the files are still with allocation \"{0}\"")]
    HeldByPredecessor(AllocationId),
    /// The allocation has no such task.
    #[error("unknown task name {0:?}")]
    UnknownTask(String),
    /// The task has not run yet.
    #[error("task {0:?} not started yet. No logs available")]
    NotStarted(String),
    /// The path does not exist.
    #[error("{operation} {}: no such file or directory", path.display())]
    NotFound {
        /// `open` or `stat`.
        operation: &'static str,
        /// The file.
        path: PathBuf,
    },
    /// The path or a symlink in it leaves the allocation's directory.
    #[error("Path escapes the alloc directory: {0:?}")]
    Escapes(String),
    /// The file is in a secrets directory.
    #[error("Reading secret file prohibited: {0}")]
    Secret(String),
    /// A file was expected, but this is a directory.
    #[error("file {0:?} is a directory")]
    IsDirectory(String),
    /// A directory was expected.
    #[error("file {0:?} is not a directory")]
    NotDirectory(String),
    /// The file is not a regular file.
    #[error("file {path:?} is a {kind}; only regular files can be read")]
    NotRegular {
        /// The file.
        path: String,
        /// The file's type.
        kind: &'static str,
    },
    /// The offset is beyond the end of the file.
    #[error("offset {offset} is not in file {path:?}")]
    InvalidOffset {
        /// The file.
        path: String,
        /// The requested offset.
        offset: i64,
    },
    /// A system call failed.
    #[error("{operation} {}: {source}", path.display())]
    System {
        /// `open`, `stat`, `read`.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The agent is shutting down.
    #[error("the agent is shutting down")]
    ShuttingDown,
}

/// The class of an error, which determines the HTTP status.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FsErrorKind {
    /// 404.
    NotFound,
    /// 400.
    BadRequest,
    /// 403.
    Forbidden,
    /// 500.
    Internal,
}

impl FsError {
    /// The kind of the failure.
    pub fn kind(&self) -> FsErrorKind {
        match self {
            Self::UnknownAllocation(_) | Self::HeldByPredecessor(_) | Self::NotStarted(_) | Self::NotFound { .. } => {
                FsErrorKind::NotFound
            }
            Self::UnknownTask(_)
            | Self::IsDirectory(_)
            | Self::NotDirectory(_)
            | Self::NotRegular { .. }
            | Self::InvalidOffset { .. } => FsErrorKind::BadRequest,
            Self::Escapes(_) | Self::Secret(_) => FsErrorKind::Forbidden,
            Self::System { .. } | Self::ShuttingDown => FsErrorKind::Internal,
        }
    }
}

/// Where an offset counts from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OffsetOrigin {
    /// From the beginning.
    #[default]
    Start,
    /// Back from the end.
    End,
}

/// Whether a reader waits for more data at the end of the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FollowMode {
    /// It stops at the end.
    #[default]
    StopAtEnd,
    /// It waits for more data.
    WaitForData,
}

/// The files of one allocation.
#[derive(Clone, Debug)]
pub struct AllocationFiles {
    shared_state: Arc<SharedAllocState>,
    read_pool: BlockingPool,
}

impl Client {
    /// The files of an allocation, which may be terminal.
    pub fn files(&self, id: AllocationId) -> Result<AllocationFiles, FsError> {
        let shared_state = self.0.shared_alloc(id).map_err(|_| FsError::UnknownAllocation(id))?;
        Ok(AllocationFiles { shared_state, read_pool: self.0.context.read_pool.clone() })
    }

    /// The allocation's ephemeral disk as a tar stream, which ends with an error if it is interrupted. Waits until no
    /// task runs, because a failed allocation can have tasks that still write.
    pub async fn ephemeral_disk_archive(
        &self,
        id: AllocationId,
    ) -> Result<mpsc::Receiver<io::Result<bytes::Bytes>>, FsError> {
        let files = self.files(id)?;
        let predecessor_chain = client::predecessors(&self.0.lock_allocations(), id);
        files.shared_state.runner_inbox.closed().await;
        // If the allocation never started, its predecessor (the allocation that it replaces) has the files.
        let previous_id =
            predecessor_chain.last().map(|(alloc, _)| alloc.lock().assignment.allocation.previous_allocation);
        let remote_id = previous_id.filter(|previous_id| previous_id.is_some());
        let source_alloc = predecessor_chain.into_iter().find(|(alloc, _)| alloc.lock().has_directories);
        let (source_alloc, file_guard) =
            source_alloc.ok_or_else(|| remote_id.map_or(FsError::UnknownAllocation(id), FsError::HeldByPredecessor))?;
        Ok(disk_migration::stream_archive(
            &self.0.context,
            source_alloc.directory.root().to_owned(),
            files.task_names(),
            file_guard,
        ))
    }
}

impl Client {
    /// Waits until no disk migration from this node is running or expected, because they need this agent. A running one
    /// has a *hold* on the files, which prevents their removal.
    pub async fn wait_for_migrations(&self) {
        let is_released = |shared_state: &Arc<SharedAllocState>| {
            let now = self.0.context.runtime.clock.now();
            !shared_state.has_file_holds()
                && !shared_state.lock().has_recently_retained_disk(|disk| disk.migrate, MIGRATION_GRACE, now)
        };
        while !self.0.lock_allocations().values().all(is_released) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

impl AllocationFiles {
    fn task_names(&self) -> Vec<String> {
        let view = self.shared_state.lock();
        let group = view.job_and_group();
        group.map(|(_, group)| group.tasks.iter().map(|task| task.name.to_string()).collect()).unwrap_or_default()
    }
    fn root(&self) -> confined::ConfinedRoot {
        confined::ConfinedRoot::new(self.shared_state.directory.root(), self.task_names())
    }

    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&confined::ConfinedRoot) -> Result<T, FsError> + Send + 'static,
    ) -> Result<T, FsError> {
        let root = self.root();
        self.read_pool.run(move || work(&root)).await.map_err(|_| FsError::ShuttingDown)?
    }

    /// The entries of a directory, sorted by name.
    pub async fn list(&self, path: &str) -> Result<Vec<AllocFileInfo>, FsError> {
        let path = path.to_owned();
        self.run_blocking(move |root| root.list(&path)).await
    }

    /// The metadata of a file.
    pub async fn stat(&self, path: &str) -> Result<AllocFileInfo, FsError> {
        let path = path.to_owned();
        self.run_blocking(move |root| root.stat(&path)).await
    }

    /// Reads a file in chunks from an offset, up to `limit` bytes or to its end.
    pub async fn read(&self, path: &str, offset: i64, limit: Option<u64>) -> Result<FileReader, FsError> {
        let name = path.to_owned();
        let Ok(offset) = u64::try_from(offset) else {
            return Err(FsError::InvalidOffset { path: name, offset });
        };
        let (file, path) = self.run_blocking(move |root| Ok((root.open(&name)?, root.display_path(&name)))).await?;
        Ok(FileReader {
            file: Arc::new(file),
            path,
            offset,
            remaining_bytes: limit.unwrap_or(u64::MAX),
            read_pool: self.read_pool.clone(),
        })
    }

    /// Reads a file in frames from an offset, optionally following it.
    pub async fn stream(
        &self,
        path: &str,
        origin: OffsetOrigin,
        offset: i64,
        follow: FollowMode,
    ) -> Result<FileStream, FsError> {
        let name = path.to_owned();
        let opened = self.run_blocking(move |root| FileStream::open(root, &name, origin, offset)).await?;
        Ok(opened.with_pool_and_mode(self.read_pool.clone(), follow))
    }

    /// Reads a task's output across its rotated files, optionally following it until the task is dead.
    pub async fn logs(
        &self,
        task: &str,
        stream: OutputStream,
        origin: OffsetOrigin,
        offset: i64,
        follow: FollowMode,
    ) -> Result<LogStream, FsError> {
        {
            let view = self.shared_state.lock();
            if view.task(task).is_none() {
                return Err(FsError::UnknownTask(task.to_owned()));
            }
            let never_started = |state: &nomadd_model::TaskState| {
                state.state == TaskStatus::Pending && state.started_at.0 == 0 && state.restarts == 0
            };
            if view.client_state.task_states.get(task).is_none_or(never_started) {
                return Err(FsError::NotStarted(task.to_owned()));
            }
        }
        let root = self.root();
        LogStream::open(root, task, stream, origin, offset, follow, self.clone()).await
    }

    /// Whether a task is dead, so that its logs no longer grow.
    fn is_task_dead(&self, task: &str) -> bool {
        let view = self.shared_state.lock();
        view.terminated_at.is_some()
            || view.client_state.task_states.get(task).is_none_or(|state| state.state == TaskStatus::Dead)
    }
}

/// Reads a file in chunks.
#[derive(Debug)]
pub struct FileReader {
    file: Arc<OwnedFd>,
    path: PathBuf,
    offset: u64,
    remaining_bytes: u64,
    read_pool: BlockingPool,
}

impl FileReader {
    /// The next chunk, or `None` at the end. It is cancel-safe.
    pub async fn next(&mut self) -> Result<Option<Vec<u8>>, FsError> {
        let max_bytes = usize::try_from(self.remaining_bytes).unwrap_or(CHUNK_BYTES).min(CHUNK_BYTES);
        if max_bytes == 0 {
            return Ok(None);
        }
        let bytes = read_at(&self.read_pool, &self.file, &self.path, self.offset, max_bytes).await?;
        self.offset += bytes.len() as u64;
        self.remaining_bytes -= bytes.len() as u64;
        Ok((!bytes.is_empty()).then_some(bytes))
    }
}

/// Reads up to `max_bytes` bytes at an offset; empty at the end of the file.
async fn read_at(
    pool: &BlockingPool,
    file: &Arc<OwnedFd>,
    path: &std::path::Path,
    offset: u64,
    max_bytes: usize,
) -> Result<Vec<u8>, FsError> {
    let (file, path) = (Arc::clone(file), path.to_owned());
    let read = pool.run(move || {
        let mut bytes = vec![0; max_bytes];
        let count = rustix::io::retry_on_intr(|| rustix::io::pread(&*file, &mut bytes, offset))
            .map_err(|error| FsError::System { operation: "read", path, source: error.into() })?;
        bytes.truncate(count);
        Ok(bytes)
    });
    read.await.map_err(|_| FsError::ShuttingDown)?
}
