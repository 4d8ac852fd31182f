//! One output stream of the task: its pipe or terminal, and its log files.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use nomadd_executor::logs::{LogLoss, OutputStream, Writer};

use crate::journal::Journal;

/// The pipe's capacity, which absorbs short disk stalls.
pub const PIPE_BYTES: i32 = 256 << 10;

/// A stream that is being read.
pub struct Output {
    source: File,
    stream: OutputStream,
    log: Option<Writer>,
}

/// The state of a stream after a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadState {
    /// No more data is available for now.
    Drained,
    /// More data may be available immediately.
    Readable,
    /// All writers have closed the stream.
    Closed,
}

impl Output {
    /// Connects a non-blocking source to its log. Without a log, the output is discarded.
    pub fn new(source: impl Into<OwnedFd>, stream: OutputStream, log: Option<Writer>) -> Self {
        Self { source: File::from(source.into()), stream, log }
    }

    /// Copies one buffer of output to the log files and then to the systemd journal.
    pub fn pump(&mut self, buffer: &mut [u8], journal: Option<&mut Journal>) -> ReadState {
        match self.source.read(buffer) {
            Ok(count) if count > 0 => {
                if let Some(log) = &mut self.log {
                    log.write(&buffer[..count]);
                }
                if let Some(journal) = journal {
                    journal.write(self.stream, &buffer[..count]);
                }
                if count == buffer.len() { ReadState::Readable } else { ReadState::Drained }
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => ReadState::Readable,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => ReadState::Drained,
            // A terminal reports end of file as an error.
            Ok(_) | Err(_) => {
                if let Some(journal) = journal {
                    journal.end_stream(self.stream);
                }
                ReadState::Closed
            }
        }
    }

    /// Returns the log writer if it has lost output and has not yet written a marker for it.
    pub fn log_with_unmarked_loss(&mut self) -> Option<&mut Writer> {
        self.log.as_mut().filter(|log| log.has_unmarked_loss())
    }

    /// Returns the amount of output lost so far.
    pub fn total_loss(&self) -> LogLoss {
        self.log.as_ref().map(Writer::total_loss).unwrap_or_default()
    }
}

impl AsFd for Output {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.source.as_fd()
    }
}
