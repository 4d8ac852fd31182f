//! Streams one file in frames (the chunks of Nomad's file streaming API), optionally following appends, truncation and
//! deletion.

use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use nomadd_model::{Bytes, StreamFrame};
use nomadd_runtime::BlockingPool;

use crate::fs::confined::ConfinedRoot;
use crate::fs::{CHUNK_BYTES, FollowMode, FsError, OffsetOrigin, read_at};

/// The delay between polls of a file that does not grow. It starts short, so that new lines appear promptly.
#[derive(Debug)]
pub(super) struct PollBackoff(Duration);

impl PollBackoff {
    const MIN: Duration = Duration::from_millis(10);
    const MAX: Duration = Duration::from_millis(250);

    pub(super) fn new() -> Self {
        Self(Self::MIN)
    }
    pub(super) fn reset(&mut self) {
        self.0 = Self::MIN;
    }
    pub(super) async fn wait(&mut self) {
        tokio::time::sleep(self.0).await;
        self.0 = (self.0 * 3 / 2).min(Self::MAX);
    }
}

/// A file that is read in frames.
#[derive(Debug)]
pub struct FileStream {
    file: Arc<OwnedFd>,
    name: String,
    path: PathBuf,
    offset: u64,
    follow: FollowMode,
    backoff: PollBackoff,
    thread_pool: Option<BlockingPool>,
    finished: bool,
}

/// Converts an origin and offset to a position in `size` bytes.
pub(super) fn resolve_offset(origin: OffsetOrigin, offset: i64, size: u64) -> u64 {
    let offset = u64::try_from(offset).unwrap_or(0);
    match origin {
        OffsetOrigin::Start => offset.min(size),
        OffsetOrigin::End => size.saturating_sub(offset),
    }
}

/// The size of an open file, and whether it is still linked.
pub(super) fn size_and_is_linked(file: &OwnedFd) -> (u64, bool) {
    match rustix::fs::fstat(file) {
        Ok(stat) => (u64::try_from(stat.st_size).unwrap_or(0), stat.st_nlink > 0),
        Err(_) => (0, false),
    }
}

impl FileStream {
    pub(super) fn open(root: &ConfinedRoot, name: &str, origin: OffsetOrigin, offset: i64) -> Result<Self, FsError> {
        if offset < 0 {
            return Err(FsError::InvalidOffset { path: name.to_owned(), offset });
        }
        let file = root.open(name)?;
        let (size, _) = size_and_is_linked(&file);
        Ok(Self {
            file: Arc::new(file),
            name: name.to_owned(),
            path: root.display_path(name),
            offset: resolve_offset(origin, offset, size),
            follow: FollowMode::StopAtEnd,
            backoff: PollBackoff::new(),
            thread_pool: None,
            finished: false,
        })
    }

    pub(super) fn with_pool_and_mode(mut self, pool: BlockingPool, follow: FollowMode) -> Self {
        (self.thread_pool, self.follow) = (Some(pool), follow);
        self
    }

    fn event_frame(&self, event: &str) -> StreamFrame {
        let offset = i64::try_from(self.offset).unwrap_or(i64::MAX);
        StreamFrame { data: Bytes::default(), file: self.name.clone(), file_event: event.to_owned(), offset }
    }

    /// The next frame, or `None` at the end. It is cancel-safe.
    pub async fn next(&mut self) -> Result<Option<StreamFrame>, FsError> {
        let Some(pool) = self.thread_pool.clone().filter(|_| !self.finished) else { return Ok(None) };
        loop {
            let bytes = read_at(&pool, &self.file, &self.path, self.offset, CHUNK_BYTES).await?;
            if !bytes.is_empty() {
                self.backoff.reset();
                self.offset += bytes.len() as u64;
                let frame = self.event_frame("");
                return Ok(Some(StreamFrame { data: Bytes(bytes), ..frame }));
            }
            if self.follow == FollowMode::StopAtEnd {
                self.finished = true;
                return Ok(None);
            }
            let (size, is_linked) = size_and_is_linked(&self.file);
            if size < self.offset {
                self.offset = 0;
                return Ok(Some(self.event_frame("file truncated")));
            }
            if !is_linked {
                self.finished = true;
                return Ok(Some(self.event_frame("file deleted")));
            }
            self.backoff.wait().await;
        }
    }
}
