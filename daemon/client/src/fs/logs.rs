//! Streams a task's output across its rotated files, optionally until the task is dead.

use std::os::fd::{AsRawFd as _, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nomadd_model::{Bytes, StreamFrame};
use nomadd_supervisor::logs::{self, LogFile, OutputStream};

use crate::fs::confined::ConfinedRoot;
use crate::fs::follow::{PollBackoff, resolve_offset};
use crate::fs::{AllocationFiles, CHUNK_BYTES, FollowMode, FsError, OffsetOrigin, read_at};

const LOG_DIR: &str = "alloc/logs";

/// The output of a task in frames, the messages of the logs API.
#[derive(Debug)]
pub struct LogStream {
    root: ConfinedRoot,
    task: String,
    stream: OutputStream,
    follow: FollowMode,
    allocation_files: AllocationFiles,
    current: Option<CurrentFile>,
    /// The index of the file to open next, while none is open.
    next_index: u64,
    start_offset: u64,
    backoff: PollBackoff,
}

#[derive(Debug)]
struct CurrentFile {
    file: Arc<OwnedFd>,
    path: PathBuf,
    name: String,
    index: u64,
    offset: u64,
    /// A newer file existed before this one's end was reached, so it no longer grows.
    is_rotated: bool,
}

/// The log files of a task's stdout or stderr, looked up in a directory that was resolved beneath the allocation's.
fn list_log_files(root: &ConfinedRoot, task: &str, stream: OutputStream) -> Result<Vec<LogFile>, FsError> {
    let directory = match root.open_directory(LOG_DIR) {
        Ok(directory) => directory,
        Err(FsError::NotFound { .. }) => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let path = format!("/proc/self/fd/{}", directory.as_raw_fd());
    logs::list(Path::new(&path), task, stream).map_err(|source| FsError::System {
        operation: "read",
        path: root.display_path(LOG_DIR),
        source,
    })
}

/// Converts an offset across all files to a file index and a position in it.
fn locate(files: &[LogFile], origin: OffsetOrigin, offset: i64) -> (u64, u64) {
    let total = files.iter().map(|file| file.size).sum();
    let mut rest = resolve_offset(origin, offset, total);
    for file in files {
        if rest < file.size {
            return (file.index, rest);
        }
        rest -= file.size;
    }
    // The offset is beyond all files: use the end of the newest.
    files.last().map_or((0, 0), |file| (file.index, file.size))
}

impl LogStream {
    pub(super) async fn open(
        root: ConfinedRoot,
        task: &str,
        stream: OutputStream,
        origin: OffsetOrigin,
        offset: i64,
        follow: FollowMode,
        allocation_files: AllocationFiles,
    ) -> Result<Self, FsError> {
        let name = task.to_owned();
        let log_files = allocation_files.run_blocking(move |root| list_log_files(root, &name, stream)).await?;
        let (next_index, start_offset) = locate(&log_files, origin, offset);
        let (task, current, backoff) = (task.to_owned(), None, PollBackoff::new());
        Ok(Self { root, task, stream, follow, allocation_files, current, next_index, start_offset, backoff })
    }

    /// The next frame, or `None` at the end. It is cancel-safe.
    pub async fn next(&mut self) -> Result<Option<StreamFrame>, FsError> {
        loop {
            // Check before reading, so that output written just before the exit is not missed.
            let is_finished = self.follow == FollowMode::StopAtEnd || self.allocation_files.is_task_dead(&self.task);
            if self.current.is_none() {
                self.current = self.open_from(self.next_index).await?;
            }
            if let Some(current) = &mut self.current {
                let pool = &self.allocation_files.read_pool;
                let bytes = read_at(pool, &current.file, &current.path, current.offset, CHUNK_BYTES).await?;
                if !bytes.is_empty() {
                    self.backoff.reset();
                    current.offset += bytes.len() as u64;
                    return Ok(Some(StreamFrame {
                        data: Bytes(bytes),
                        file: current.name.clone(),
                        file_event: String::new(),
                        offset: i64::try_from(current.offset).unwrap_or(i64::MAX),
                    }));
                }
                if current.is_rotated {
                    (self.next_index, self.start_offset) = (current.index + 1, 0);
                    self.current = None;
                    continue;
                }
                let has_newer = self.has_file_newer_than(current_index(self.current.as_ref())).await?;
                if let Some(current) = &mut self.current
                    && has_newer
                {
                    current.is_rotated = true;
                    continue;
                }
            }
            if is_finished {
                return Ok(None);
            }
            self.backoff.wait().await;
        }
    }

    async fn has_file_newer_than(&self, index: u64) -> Result<bool, FsError> {
        let (task, stream) = (self.task.clone(), self.stream);
        self.allocation_files
            .run_blocking(move |root| {
                Ok(list_log_files(root, &task, stream)?.last().is_some_and(|newest| newest.index > index))
            })
            .await
    }

    /// Opens the oldest file with at least this index, skipping files that rotation has deleted.
    async fn open_from(&self, min_index: u64) -> Result<Option<CurrentFile>, FsError> {
        let (task, stream, start_offset) = (self.task.clone(), self.stream, self.start_offset);
        let root = self.root.clone();
        let opened = self.allocation_files.read_pool.run(move || {
            for file in list_log_files(&root, &task, stream)?.iter().filter(|file| file.index >= min_index) {
                let name = format!("{LOG_DIR}/{}", logs::file_name(&task, stream, file.index));
                match root.open(&name) {
                    Ok(opened) => {
                        let offset = if file.index == min_index { start_offset } else { 0 };
                        let (file, path, index) = (Arc::new(opened), root.display_path(&name), file.index);
                        return Ok(Some(CurrentFile { file, path, name, index, offset, is_rotated: false }));
                    }
                    Err(FsError::NotFound { .. }) => {}
                    Err(error) => return Err(error),
                }
            }
            Ok(None)
        });
        opened.await.map_err(|_| FsError::ShuttingDown)?
    }
}

fn current_index(current: Option<&CurrentFile>) -> u64 {
    current.map_or(0, |current| current.index)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offset_spans_all_rotated_files() {
        let file = |index, size| LogFile { index, path: PathBuf::new(), size };
        let files = [file(3, 10), file(4, 10), file(5, 5)];
        for (origin, offset, expected) in [
            (OffsetOrigin::Start, 0, (3, 0)),
            (OffsetOrigin::Start, 12, (4, 2)),
            (OffsetOrigin::Start, 99, (5, 5)),
            (OffsetOrigin::End, 3, (5, 2)),
            (OffsetOrigin::End, 7, (4, 8)),
            (OffsetOrigin::End, 99, (3, 0)),
            (OffsetOrigin::End, 0, (5, 5)),
        ] {
            assert_eq!(locate(&files, origin, offset), expected, "{origin:?} {offset}");
        }
        assert_eq!(locate(&[], OffsetOrigin::End, 5), (0, 0));
    }
}
