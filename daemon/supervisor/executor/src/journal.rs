//! Copies the task's output to the systemd journal, one datagram per line, in the journal's native protocol. The log
//! files are authoritative, so nothing here blocks while the task runs. Lines that the journal does not accept within
//! 100 ms, or that overflow the queue, are dropped, and their count is reported to the journal.
//!
//! One datagram per line is expensive, but systemd 253 and later keep only the first entry of a datagram, and the
//! journal's stream socket drops empty lines and trailing whitespace.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixDatagram;
use std::time::{Duration, Instant};

use nomadd_executor::logs::{self, OutputStream};
use nomadd_executor::newline::first_newline;
use nomadd_executor::spec::JournalSpec;
use nomadd_executor::sys;

/// How long a line waits for the journal.
const SEND_TIMEOUT: Duration = Duration::from_millis(100);
/// The time allowed for flushing queued lines after the task has exited.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
/// The queue limit in bytes: 100 ms of output at 100,000 lines of 100 bytes per second.
const MAX_QUEUED_BYTES: usize = 1 << 20;
/// The journal's own line length limit. Longer lines are split.
const MAX_LINE_BYTES: usize = 48 << 10;
/// How many datagrams one system call sends.
const BATCH_SIZE: usize = 64;
/// The delay before reconnecting to a journal that refused a connection.
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// The journal writer for both streams of a task.
pub struct Journal {
    spec: JournalSpec,
    socket: Option<UnixDatagram>,
    /// The earliest time for the next connection attempt.
    reconnect_at: Option<Instant>,
    /// The fields that precede each line, by stream.
    prefixes: [Vec<u8>; 2],
    /// The unterminated last line, by stream.
    partial_lines: [Vec<u8>; 2],
    /// The queued lines, each encoded as stream, length and bytes.
    queue: Vec<u8>,
    /// How much of `queue` was sent.
    sent_bytes: usize,
    blocked_since: Option<Instant>,
    dropped_lines: u64,
}

impl Journal {
    /// Connects to the journal. Returns `None` on a host without one.
    pub fn try_connect(spec: &JournalSpec) -> Option<Self> {
        let socket = connect(spec).ok()?;
        let prefix = |priority: u8| {
            let mut prefix = format!("PRIORITY={priority}\nSYSLOG_IDENTIFIER={}\n", spec.identifier).into_bytes();
            for field in &spec.fields {
                prefix.extend_from_slice(field);
                prefix.push(b'\n');
            }
            prefix.extend_from_slice(b"MESSAGE=");
            prefix
        };
        Some(Self {
            spec: spec.clone(),
            socket: Some(socket),
            reconnect_at: None,
            // The syslog priorities `info` and `err`.
            prefixes: [prefix(6), prefix(3)],
            partial_lines: [Vec::new(), Vec::new()],
            queue: Vec::new(),
            sent_bytes: 0,
            blocked_since: None,
            dropped_lines: 0,
        })
    }

    /// Queues the task's output.
    pub fn write(&mut self, stream: OutputStream, mut data: &[u8]) {
        let stream_index = index_of_stream(stream);
        while !data.is_empty() {
            let end = first_newline(data);
            let (line, rest) = match end {
                Some(end) => (&data[..end], &data[end + 1..]),
                None => (data, &[][..]),
            };
            let available = MAX_LINE_BYTES - self.partial_lines[stream_index].len();
            if line.len() > available {
                self.partial_lines[stream_index].extend_from_slice(&line[..available]);
                self.enqueue_partial_line(stream_index);
                data = &data[available..];
                continue;
            }
            if end.is_none() {
                self.partial_lines[stream_index].extend_from_slice(line);
            } else if self.partial_lines[stream_index].is_empty() {
                self.enqueue(stream_index, line);
            } else {
                self.partial_lines[stream_index].extend_from_slice(line);
                self.enqueue_partial_line(stream_index);
            }
            data = rest;
        }
        self.send();
    }

    /// Ends a stream and queues its unterminated last line.
    pub fn end_stream(&mut self, stream: OutputStream) {
        let stream_index = index_of_stream(stream);
        if !self.partial_lines[stream_index].is_empty() {
            self.enqueue_partial_line(stream_index);
            self.send();
        }
    }

    /// Returns the descriptor and timeout to poll if lines or a report of dropped lines are pending. Sending cannot
    /// wait for more output, which may never come.
    pub fn poll_interest(&self) -> Option<(BorrowedFd<'_>, Duration)> {
        let timeout = match self.blocked_since {
            Some(blocked_since) => SEND_TIMEOUT.saturating_sub(blocked_since.elapsed()),
            None if self.dropped_lines > 0 => RECONNECT_DELAY,
            None => return None,
        };
        Some((self.socket.as_ref()?.as_fd(), timeout))
    }

    /// Sends queued lines and drops those that have timed out.
    pub fn send(&mut self) {
        if self.sent_bytes < self.queue.len()
            && let Err(error) = self.send_queued()
            && error.kind() != io::ErrorKind::WouldBlock
        {
            self.disconnect();
        }
        if self.socket.is_none() && self.reconnect_at.is_some_and(|reconnect_at| reconnect_at <= Instant::now()) {
            self.socket = connect(&self.spec).ok();
            self.reconnect_at = self.socket.is_none().then(|| Instant::now() + RECONNECT_DELAY);
        }
        if self.sent_bytes == self.queue.len() {
            (self.sent_bytes, self.blocked_since) = (0, None);
            self.queue.clear();
            // Release the memory of a burst, since the task may run for years.
            if self.queue.capacity() > MAX_LINE_BYTES {
                self.queue = Vec::new();
            }
            self.report_dropped();
        } else if self.blocked_since.get_or_insert_with(Instant::now).elapsed() >= SEND_TIMEOUT || self.socket.is_none()
        {
            self.drop_queued();
        }
    }

    /// Flushes the queue after the task's exit has been reported, and waits until the journal has read it. The journal
    /// resolves the sender's systemd unit only on reading, which fails once this process is gone.
    pub fn finish(&mut self) {
        for stream in [OutputStream::Stdout, OutputStream::Stderr] {
            self.end_stream(stream);
        }
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        while let Some((socket, timeout)) = self.poll_interest() {
            if Instant::now() >= deadline {
                break;
            }
            drop(sys::wait_writable(socket, timeout.max(Duration::from_millis(1))));
            self.send();
        }
        self.drop_queued();
        self.report_dropped();
        // Allow extra time for the report of dropped lines, because a busy journal does not accept it at once either.
        let report_deadline = deadline + FLUSH_TIMEOUT;
        while let Some((socket, timeout)) = self.poll_interest()
            && Instant::now() < report_deadline
        {
            drop(sys::wait_writable(socket, timeout));
            self.report_dropped();
        }
        if let Some(socket) = &self.socket {
            wait_for_reader(socket, report_deadline);
        }
    }

    fn enqueue_partial_line(&mut self, stream_index: usize) {
        let line = std::mem::take(&mut self.partial_lines[stream_index]);
        self.enqueue(stream_index, &line);
    }

    /// Appends a line to the queue.
    fn enqueue(&mut self, stream_index: usize, line: &[u8]) {
        // Compact in large steps, because moving the queue costs about as much as sending a line.
        if self.queue.len() + line.len() > MAX_QUEUED_BYTES && self.sent_bytes >= MAX_QUEUED_BYTES / 8 {
            self.queue.drain(..self.sent_bytes);
            self.sent_bytes = 0;
        }
        if self.queue.len() + line.len() > MAX_QUEUED_BYTES {
            self.dropped_lines += 1;
            return;
        }
        self.queue.push(stream_index as u8);
        self.queue.extend_from_slice(&(line.len() as u32).to_ne_bytes());
        self.queue.extend_from_slice(line);
    }

    fn send_queued(&mut self) -> io::Result<()> {
        // Returning an error would restart the reconnect delay with every line.
        let Some(socket) = &self.socket else { return Ok(()) };
        loop {
            let lines = QueuedLines(&self.queue[self.sent_bytes..]).take(BATCH_SIZE);
            let messages: Vec<[&[u8]; 3]> =
                lines.map(|(stream_index, line)| [&*self.prefixes[stream_index], line, &b"\n"[..]]).collect();
            if messages.is_empty() {
                return Ok(());
            }
            let count = sys::send_datagrams(socket, &messages)?;
            self.blocked_since = None;
            self.sent_bytes += messages[..count].iter().map(|[_, line, _]| HEADER_BYTES + line.len()).sum::<usize>();
        }
    }

    /// Drops the connection to a journal that has restarted or stopped.
    fn disconnect(&mut self) {
        self.socket = None;
        self.reconnect_at = Some(Instant::now() + RECONNECT_DELAY);
    }

    fn drop_queued(&mut self) {
        self.dropped_lines += QueuedLines(&self.queue[self.sent_bytes..]).count() as u64;
        self.queue = Vec::new();
        (self.sent_bytes, self.blocked_since) = (0, None);
    }

    /// Reports the number of dropped lines to the journal.
    fn report_dropped(&mut self) {
        let Some(socket) = self.socket.as_ref().filter(|_| self.dropped_lines > 0) else { return };
        let text = logs::dropped_lines_message(self.dropped_lines);
        let message = [&*self.prefixes[1], text.as_bytes(), &b"\n"[..]];
        match sys::send_datagrams(socket, &[message]) {
            Ok(0) => {}
            Ok(_) => self.dropped_lines = 0,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => self.disconnect(),
        }
    }
}

/// The size of a queued line's header.
const HEADER_BYTES: usize = 5;

/// An iterator over queued lines.
struct QueuedLines<'a>(&'a [u8]);

impl<'a> Iterator for QueuedLines<'a> {
    type Item = (usize, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let (header, rest) = self.0.split_first_chunk::<HEADER_BYTES>()?;
        let [stream_index, a, b, c, d] = *header;
        let (line, rest) = rest.split_at_checked(u32::from_ne_bytes([a, b, c, d]) as usize)?;
        self.0 = rest;
        Some((usize::from(stream_index), line))
    }
}

fn index_of_stream(stream: OutputStream) -> usize {
    match stream {
        OutputStream::Stdout => 0,
        OutputStream::Stderr => 1,
    }
}

/// Waits until the journal has processed everything sent. It handles datagrams in order and ignores empty ones, so an
/// empty datagram serves as a barrier.
fn wait_for_reader(socket: &UnixDatagram, deadline: Instant) {
    let mut is_barrier_sent = false;
    // There is no notification for an empty send queue, so poll.
    let mut backoff = Duration::from_micros(100);
    while Instant::now() < deadline {
        if !is_barrier_sent {
            is_barrier_sent = match socket.send(&[]) {
                Ok(_) => true,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => false,
                Err(_) => return,
            };
        } else if !sys::unread_bytes(socket).is_ok_and(|bytes| bytes > 0) {
            return;
        }
        std::thread::sleep(backoff);
        backoff = (backoff * 2).min(Duration::from_millis(20));
    }
}

fn connect(spec: &JournalSpec) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(true)?;
    socket.connect(&spec.socket)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::Range;
    use std::path::PathBuf;

    struct Receiver(UnixDatagram, PathBuf);
    impl Receiver {
        fn new(name: &str) -> (Self, Journal) {
            let path = std::env::temp_dir().join(format!("nomadd-journal-{}-{name}", std::process::id()));
            let socket = UnixDatagram::bind(&path).unwrap();
            socket.set_nonblocking(true).unwrap();
            let spec = JournalSpec { socket: path.clone(), identifier: "t".into(), fields: vec![b"F=1".to_vec()] };
            (Self(socket, path), Journal::try_connect(&spec).unwrap())
        }
        fn next(&self) -> Option<String> {
            let mut buffer = vec![0; 2 * MAX_LINE_BYTES];
            let length = self.0.recv(&mut buffer).ok()?;
            Some(String::from_utf8(buffer[..length].to_vec()).unwrap())
        }
        /// Flushes the journal while reading from it slowly.
        fn finish(&self, journal: &mut Journal) -> Vec<String> {
            std::thread::scope(|scope| {
                let reader = scope.spawn(|| {
                    let datagrams = std::iter::from_fn(|| {
                        std::thread::sleep(Duration::from_millis(20));
                        Some(self.next().unwrap_or_else(|| "nothing yet".to_owned()))
                    });
                    datagrams
                        .take_while(|datagram| !datagram.is_empty())
                        .filter(|datagram| datagram != "nothing yet")
                        .collect()
                });
                journal.finish();
                assert_eq!(self.next(), None, "finish returns only after the journal has read everything");
                reader.join().unwrap()
            })
        }
        fn messages(&self) -> Vec<String> {
            let text = |datagram: String| datagram.split_once("MESSAGE=").unwrap().1.trim_end_matches('\n').to_owned();
            std::iter::from_fn(|| self.next().map(text)).collect()
        }
    }
    impl Drop for Receiver {
        fn drop(&mut self) {
            drop(std::fs::remove_file(&self.1));
        }
    }

    #[test]
    fn sends_complete_lines_with_fields_and_stream_priority() {
        let (receiver, mut journal) = Receiver::new("fields");
        journal.write(OutputStream::Stdout, b"one\ntw");
        journal.write(OutputStream::Stderr, b"bad\n");
        journal.write(OutputStream::Stdout, b"o\nend");
        assert_eq!(receiver.next().unwrap(), "PRIORITY=6\nSYSLOG_IDENTIFIER=t\nF=1\nMESSAGE=one\n");
        assert_eq!(receiver.next().unwrap(), "PRIORITY=3\nSYSLOG_IDENTIFIER=t\nF=1\nMESSAGE=bad\n");
        assert_eq!(receiver.messages(), ["two"]);
        journal.write(OutputStream::Stderr, b"more\n");
        let last = [
            "PRIORITY=3\nSYSLOG_IDENTIFIER=t\nF=1\nMESSAGE=more\n",
            "PRIORITY=6\nSYSLOG_IDENTIFIER=t\nF=1\nMESSAGE=end\n",
        ];
        assert_eq!(receiver.finish(&mut journal), last);
    }

    #[test]
    fn splits_overlong_lines() {
        let (receiver, mut journal) = Receiver::new("long");
        let line = "x".repeat(MAX_LINE_BYTES + 10);
        journal.write(OutputStream::Stdout, format!("a\n{line}\nb\n").as_bytes());
        let lengths: Vec<usize> = receiver.messages().iter().map(String::len).collect();
        assert_eq!(lengths, [1, MAX_LINE_BYTES, 10, 1]);
    }

    #[test]
    fn a_stalled_journal_does_not_block_and_gets_a_count_of_dropped_lines() {
        let (receiver, mut journal) = Receiver::new("full");
        let lines = "0123456789\n".repeat(10_000);
        let (started_at, mut written) = (Instant::now(), 0);
        while journal.dropped_lines == 0 {
            journal.write(OutputStream::Stdout, lines.as_bytes());
            written += 10_000;
            assert!(started_at.elapsed() < Duration::from_secs(60), "no line was dropped");
        }
        journal.drop_queued();
        let dropped = journal.dropped_lines;
        assert!(journal.poll_interest().is_some(), "the drop report is pending without further output");
        let mut received = receiver.messages();
        journal.send();
        received.extend(receiver.messages());
        assert_eq!(received.pop().unwrap(), format!("nomadd: {dropped} lines only in the file"));
        assert_eq!(received.len() as u64 + dropped, written);
        assert_eq!(journal.dropped_lines, 0);
    }

    #[test]
    fn sent_lines_free_space_in_the_queue() {
        let (receiver, mut journal) = Receiver::new("room");
        let lines = |numbers: Range<usize>| numbers.map(|number| format!("{number:01000}")).collect::<Vec<_>>();
        let text = |numbers| lines(numbers).join("\n") + "\n";
        let mut received = Vec::new();
        // This almost fills the queue.
        journal.write(OutputStream::Stdout, text(0..1000).as_bytes());
        while received.len() < 140 {
            received.extend(receiver.messages());
            journal.send();
        }
        received.extend(receiver.messages());
        journal.write(OutputStream::Stdout, text(1000..1150).as_bytes());
        while journal.poll_interest().is_some() {
            received.extend(receiver.messages());
            journal.send();
        }
        received.extend(receiver.messages());
        assert!(received == lines(0..1150), "received {} lines", received.len());
    }

    #[test]
    fn reconnects_to_a_restarted_journal_during_continuous_output() {
        let (receiver, mut journal) = Receiver::new("back");
        let path = receiver.1.clone();
        drop(receiver);
        journal.write(OutputStream::Stdout, b"one\n");
        let receiver = Receiver(UnixDatagram::bind(&path).unwrap(), path);
        receiver.0.set_nonblocking(true).unwrap();
        // Skip the reconnect delay.
        journal.reconnect_at = Some(Instant::now());
        journal.write(OutputStream::Stdout, b"two\n");
        journal.send();
        assert_eq!(receiver.messages(), ["two", "nomadd: 1 lines only in the file"]);
    }

    #[test]
    fn a_stopped_journal_is_tolerated() {
        let (receiver, mut journal) = Receiver::new("gone");
        drop(receiver);
        journal.write(OutputStream::Stdout, b"one\ntwo\n");
        assert!(journal.poll_interest().is_none());
        assert_eq!(journal.dropped_lines, 2);
        journal.finish();
    }
}
