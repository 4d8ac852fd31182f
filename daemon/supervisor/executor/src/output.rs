//! One stream of the task: the pipe or terminal it writes to and the log files that the bytes go to.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nomadd_executor::logs::{Loss, Stream, Writer};

use crate::journal::Journal;

/// A pipe of this size rides out a pause of the disk.
pub const PIPE_BYTES: i32 = 256 << 10;

/// A stream that is being read.
pub struct Output {
    source: File,
    stream: Stream,
    log: Option<Writer>,
}

/// Whether more may come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flow {
    /// All that was there is written.
    Drained,
    /// There may be more at once.
    More,
    /// Every writer is gone.
    Ended,
}

impl Output {
    /// Joins our end, whose reads must not block, to its log; without one all is thrown away.
    pub fn new(source: impl Into<OwnedFd>, stream: Stream, log: Option<Writer>) -> Self {
        Self { source: File::from(source.into()), stream, log }
    }

    /// Writes one buffer's worth of what the task wrote: to the files, then to the journal.
    pub fn pump(&mut self, buffer: &mut [u8], journal: Option<&mut Journal>) -> Flow {
        match self.source.read(buffer) {
            Ok(count) if count > 0 => {
                if let Some(log) = &mut self.log {
                    log.write(&buffer[..count]);
                }
                if let Some(journal) = journal {
                    journal.write(self.stream, &buffer[..count]);
                }
                if count == buffer.len() { Flow::More } else { Flow::Drained }
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => Flow::More,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Flow::Drained,
            // A terminal says its end as an error.
            Ok(_) | Err(_) => {
                if let Some(journal) = journal {
                    journal.end(self.stream);
                }
                Flow::Ended
            }
        }
    }

    /// The log, while it does not yet say what it lacks.
    pub fn unmarked(&mut self) -> Option<&mut Writer> {
        self.log.as_mut().filter(|log| log.is_unmarked())
    }

    /// What could not be written so far.
    pub fn lost(&self) -> Loss {
        self.log.as_ref().map(Writer::lost).unwrap_or_default()
    }
}

impl AsFd for Output {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.source.as_fd()
    }
}
