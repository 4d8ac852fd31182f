//! Streams files and logs of an allocation: whole or only the tail, optionally followed.

use std::io::Write as _;
use std::time::Duration;

use nomadd_api::{ApiError, Client, Frames, Request};
use nomadd_model::StreamFrame;

use crate::failure::Failure;

/// The part of a stream to show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StreamRange {
    /// The whole stream.
    All,
    /// The last lines.
    Lines(usize),
    /// The last bytes.
    Bytes(u64),
}

/// The output stream to write to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Destination {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// Options for showing a stream.
#[derive(Clone, Copy, Debug)]
pub struct StreamOptions {
    /// The part to show.
    pub range: StreamRange,
    /// Whether to follow new data.
    pub follow: bool,
    /// The output stream.
    pub destination: Destination,
}

/// How often `-f` checks whether a task has started or a file exists.
pub const START_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The initial estimate of a line's length, used to size the tail request.
const BYTES_PER_LINE: u64 = 256;
/// The maximum number of bytes that are read to find the last lines.
const MAX_TAIL_BYTES: u64 = 16 << 20;
/// The timeout for receiving the backlog: the part of a followed stream that was written before the request.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(5);

/// Interprets `-tail`, `-n` and `-c`. The last two imply `-tail`.
pub fn parse_range(tail: bool, lines: Option<usize>, bytes: Option<u64>) -> Result<StreamRange, &'static str> {
    match (lines, bytes) {
        (Some(_), Some(_)) => Err("Only one of '-n' and '-c' may be set"),
        (Some(lines), None) => Ok(StreamRange::Lines(lines)),
        (None, Some(bytes)) => Ok(StreamRange::Bytes(bytes)),
        (None, None) if tail => Ok(StreamRange::Lines(10)),
        (None, None) => Ok(StreamRange::All),
    }
}

/// Copies a stream to the output. `request` is a GET of `fs/logs` or `fs/stream`. The outer error is from reading, the
/// inner one from writing.
pub async fn print_stream(
    client: &Client,
    request: Request,
    options: StreamOptions,
) -> Result<Result<(), Failure>, ApiError> {
    let lines = match options.range {
        StreamRange::All => {
            return copy(
                client.frames(with_start_position(request, options.follow, "start", 0)).await?,
                options.destination,
            )
            .await;
        }
        StreamRange::Bytes(bytes) => {
            return copy(
                client.frames(with_start_position(request, options.follow, "end", bytes)).await?,
                options.destination,
            )
            .await;
        }
        StreamRange::Lines(lines) => lines,
    };
    let (tail, tail_bytes) = read_tail(client, &request, lines).await?;
    let tail = tail.data.0;
    if !options.follow {
        return Ok(write_output(options.destination, last_lines(&tail, lines)));
    }
    // Follow from the same offset before the end. The first `tail.len()` bytes are the backlog and the rest is new, so
    // no line is cut or missed between the two requests.
    let mut frames = client.frames(with_start_position(request, true, "end", tail_bytes)).await?;
    let mut received = Vec::new();
    let deadline = tokio::time::Instant::now() + BACKLOG_TIMEOUT;
    while received.len() < tail.len() {
        match tokio::time::timeout_at(deadline, frames.next()).await {
            Ok(next) => match next? {
                Some(frame) => received.extend_from_slice(&frame.data.0),
                None => break,
            },
            Err(_) => break,
        }
    }
    let (backlog, new_data) = received.split_at(tail.len().min(received.len()));
    match write_output(options.destination, last_lines(backlog, lines))
        .and_then(|()| write_output(options.destination, new_data))
    {
        Ok(()) => copy(frames, options.destination).await,
        Err(failure) => Ok(Err(failure)),
    }
}

/// Reads enough of a stream's end to contain `lines` whole lines. Returns it as one frame, with the number of bytes
/// requested.
pub async fn read_tail(client: &Client, request: &Request, lines: usize) -> Result<(StreamFrame, u64), ApiError> {
    let mut tail_bytes = (lines as u64).saturating_mul(BYTES_PER_LINE).clamp(4096, MAX_TAIL_BYTES);
    loop {
        let tail =
            collect(client.frames(with_start_position(request.clone(), false, "end", tail_bytes)).await?).await?;
        let has_enough_lines = count_newlines(&tail.data.0) > lines || (tail.data.0.len() as u64) < tail_bytes;
        if has_enough_lines || tail_bytes >= MAX_TAIL_BYTES {
            return Ok((tail, tail_bytes));
        }
        tail_bytes = tail_bytes.saturating_mul(4).min(MAX_TAIL_BYTES);
    }
}

/// Adds the parameters that start a stream at `offset` bytes from its start or end.
pub fn with_start_position(request: Request, follow: bool, origin: &str, offset: impl ToString) -> Request {
    request.query("follow", follow).query("origin", origin).query("offset", offset)
}

async fn copy(mut frames: Frames, destination: Destination) -> Result<Result<(), Failure>, ApiError> {
    while let Some(frame) = frames.next().await? {
        if let Err(failure) = write_output(destination, &frame.data.0) {
            return Ok(Err(failure));
        }
    }
    Ok(Ok(()))
}

/// Collects the rest of a stream into one frame.
async fn collect(mut frames: Frames) -> Result<StreamFrame, ApiError> {
    let mut merged = StreamFrame::default();
    while let Some(frame) = frames.next().await? {
        merged.data.0.extend_from_slice(&frame.data.0);
        (merged.file, merged.offset) = (frame.file, frame.offset);
    }
    Ok(merged)
}

/// Writes and flushes. The caller should stop if this fails.
pub fn write_output(destination: Destination, bytes: &[u8]) -> Result<(), Failure> {
    let written = match destination {
        Destination::Stdout => {
            let mut out = std::io::stdout().lock();
            out.write_all(bytes).and_then(|()| out.flush())
        }
        Destination::Stderr => std::io::stderr().lock().write_all(bytes),
    };
    written.map_err(|error| Failure::from_write_error(&error))
}

fn count_newlines(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte == b'\n').count()
}

/// Returns the last `lines` lines. A final line without a newline counts.
fn last_lines(bytes: &[u8], lines: usize) -> &[u8] {
    if lines == 0 {
        return &[];
    }
    let body = bytes.strip_suffix(b"\n").unwrap_or(bytes);
    let line_ends = body.iter().enumerate().rev().filter(|(_, byte)| **byte == b'\n');
    line_ends.map(|(index, _)| index + 1).nth(lines - 1).map_or(bytes, |start| &bytes[start..])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_lines_returns_complete_lines() {
        for (text, lines, expected) in [
            ("a\nb\nc\n", 2, "b\nc\n"),
            ("a\nb\nc", 2, "b\nc"),
            ("a\nb\n", 5, "a\nb\n"),
            ("a\n", 1, "a\n"),
            ("a\n", 0, ""),
            ("", 3, ""),
            ("\n\n\n", 1, "\n"),
        ] {
            assert_eq!(last_lines(text.as_bytes(), lines), expected.as_bytes(), "{text:?} {lines}");
        }
    }

    #[test]
    fn line_and_byte_counts_imply_tail_and_are_mutually_exclusive() {
        assert_eq!(parse_range(false, None, None), Ok(StreamRange::All));
        assert_eq!(parse_range(true, None, None), Ok(StreamRange::Lines(10)));
        assert_eq!(parse_range(false, Some(3), None), Ok(StreamRange::Lines(3)));
        assert_eq!(parse_range(true, None, Some(70)), Ok(StreamRange::Bytes(70)));
        assert!(parse_range(true, Some(1), Some(1)).is_err());
    }
}
