//! Reads one log of a task line by line, across its rotated files. After an error, the log is reopened at the position
//! that was reached.

use std::cmp::Ordering;
use std::collections::VecDeque;

use nomadd_api::{ApiError, Client, Frames, Request};
use nomadd_model::{AllocFileInfo, StreamFrame};

use super::tail::Tail;
use super::{LineSource, TaskLog};
use crate::command::alloc::stream;
use crate::failure::format_error_chain;

/// Longer lines are split.
const MAX_LINE_BYTES: usize = 1 << 20;

/// A resumable reader of one log.
#[derive(Debug)]
pub struct LogReader {
    client: Client,
    log: TaskLog,
    follow: bool,
    /// The number of existing lines to show, or `None` for all.
    tail_lines: Option<usize>,
    frames: Option<Frames>,
    /// The last file that was read. `offset` is the position in it.
    file: String,
    offset: i64,
    lines: VecDeque<String>,
    /// The start of a line whose newline has not arrived yet.
    partial_line: Vec<u8>,
    is_eof: bool,
}

impl LineSource for LogReader {
    async fn read_line(&mut self) -> Result<Option<String>, String> {
        let line = self.next_line().await;
        let prefix = &self.log.line_prefix;
        line.map(|line| line.map(|line| format!("{prefix} {line}")))
            .map_err(|error| format!("{prefix} ({})", format_error_chain(&error)))
    }
}

impl LogReader {
    pub fn new(client: Client, log: TaskLog, tail_lines: Option<usize>, follow: bool) -> Self {
        let (frames, file, offset) = (None, String::new(), 0);
        let (lines, partial_line, is_eof) = (VecDeque::new(), Vec::new(), false);
        Self { client, log, follow, tail_lines, frames, file, offset, lines, partial_line, is_eof }
    }

    async fn next_line(&mut self) -> Result<Option<String>, ApiError> {
        while self.lines.is_empty() && !self.is_eof {
            self.fill_buffer().await?;
        }
        Ok(self.lines.pop_front())
    }

    async fn fill_buffer(&mut self) -> Result<(), ApiError> {
        if let Some(count) = self.tail_lines {
            self.lines = self.read_tail(count).await?;
            self.tail_lines = None;
            self.is_eof = !self.follow;
            return Ok(());
        }
        // An error drops the stream, so that the next call reopens it.
        let mut frames = match self.frames.take() {
            Some(frames) => frames,
            None => self.open().await?,
        };
        match frames.next().await? {
            Some(frame) => {
                let lines = self.consume_frame(frame);
                self.lines.extend(lines);
                self.frames = Some(frames);
            }
            None => {
                let rest = self.take_partial_line();
                self.lines.extend(rest);
                self.is_eof = true;
            }
        }
        Ok(())
    }

    /// Reads the last `count` existing lines.
    async fn read_tail(&mut self, count: usize) -> Result<VecDeque<String>, ApiError> {
        let mut tail = Tail::new(Some(count));
        self.partial_line.clear();
        if self.log.grep.is_none() {
            let (last_frame, _) = stream::read_tail(&self.client, &self.request(), count).await?;
            tail.extend(self.consume_frame(last_frame));
        } else {
            // The pattern is applied locally, so the last matching lines may be anywhere in the log.
            let mut frames = self.client.frames(stream::with_start_position(self.request(), false, "start", 0)).await?;
            while let Some(frame) = frames.next().await? {
                tail.extend(self.consume_frame(frame));
            }
        }
        if !self.follow {
            tail.extend(self.take_partial_line());
        }
        Ok(tail.flush().into())
    }

    async fn open(&self) -> Result<Frames, ApiError> {
        let offset = match self.file.rsplit_once('/') {
            None => 0,
            Some((directory, file)) => {
                let request =
                    Request::get(format!("/v1/client/fs/ls/{}", self.log.allocation)).query("path", directory);
                let files = self.client.call::<Option<Vec<AllocFileInfo>>>(request).await?.value.unwrap_or_default();
                resume_offset(&files, file, self.offset)
            }
        };
        self.client.frames(stream::with_start_position(self.request(), self.follow, "start", offset)).await
    }

    fn request(&self) -> Request {
        Request::get(format!("/v1/client/fs/logs/{}", self.log.allocation))
            .query("task", &self.log.task)
            .query("type", self.log.log_type)
    }

    /// Consumes a frame and returns the matching lines that it completes.
    fn consume_frame(&mut self, frame: StreamFrame) -> Vec<String> {
        (self.file, self.offset) = (frame.file, frame.offset);
        let previous_len = self.partial_line.len();
        self.partial_line.extend_from_slice(&frame.data.0);
        match frame.data.0.iter().rposition(|byte| *byte == b'\n') {
            None if self.partial_line.len() < MAX_LINE_BYTES => Vec::new(),
            None => self.take_partial_line().into_iter().collect(),
            Some(end) => {
                let rest = self.partial_line.split_off(previous_len + end + 1);
                let mut complete_lines = std::mem::replace(&mut self.partial_line, rest);
                complete_lines.pop();
                let lines =
                    complete_lines.split(|byte| *byte == b'\n').map(|line| String::from_utf8_lossy(line).into_owned());
                lines.filter(|line| self.log.matches_pattern(line)).collect()
            }
        }
    }

    /// Takes the partial line.
    fn take_partial_line(&mut self) -> Option<String> {
        let partial_line = std::mem::take(&mut self.partial_line);
        let line = (!partial_line.is_empty()).then(|| String::from_utf8_lossy(&partial_line).into_owned());
        line.filter(|line| self.log.matches_pattern(line))
    }
}

/// Converts a position in one rotated file into an offset in the whole log, given the files that exist now.
fn resume_offset(files: &[AllocFileInfo], file: &str, offset: i64) -> i64 {
    let Some((log, current_index)) = split_rotation_index(file) else { return 0 };
    let rotated = files.iter().filter_map(|info| Some((split_rotation_index(&info.name)?, info.size)));
    let bytes_read =
        rotated.filter(|((name, _), _)| *name == log).map(|((_, number), size)| match number.cmp(&current_index) {
            Ordering::Less => size,
            Ordering::Equal => offset,
            Ordering::Greater => 0,
        });
    bytes_read.sum()
}

/// Splits a file name into the log's name and its rotation index.
fn split_rotation_index(file: &str) -> Option<(&str, u64)> {
    let (log, number) = file.rsplit_once('.')?;
    Some((log, number.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_resumes_at_the_right_offset_after_rotation() {
        let file = |name: &str| AllocFileInfo { name: name.into(), size: 100, ..AllocFileInfo::default() };
        let files = ["t.stderr.1", "t.stdout.3", "t.stdout.4", "t.stdout.10"].map(file);
        for (current_file, expected) in
            [("t.stdout.10", 207), ("t.stdout.4", 107), ("t.stdout.3", 7), ("t.stdout.2", 0)]
        {
            assert_eq!(resume_offset(&files, current_file, 7), expected, "{current_file}");
        }
    }
}
