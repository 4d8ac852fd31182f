//! A task's log files (`<task>.<stream>.N`): naming, listing and rotation.
//!
//! The executor (the per-task monitor process) and the mock driver write them, and the client reads and follows them. A
//! full file is rotated at a line boundary where possible. A restarted task appends to the newest file.

use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::newline::{first_newline, last_newline};

/// One of the two streams of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum OutputStream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

impl OutputStream {
    /// Returns the stream's name in file names and in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Stdout => "stdout",
            Self::Stderr => "stderr",
        }
    }
}

impl fmt::Display for OutputStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// One file of a stream.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogFile {
    /// The number at the end of its name; newer files have higher ones.
    pub index: u64,
    /// The file's path.
    pub path: PathBuf,
    /// Its length in bytes when it was listed.
    pub size: u64,
}

/// The name of a log file: `redis.stdout.0`.
pub fn file_name(task: &str, stream: OutputStream, index: u64) -> String {
    format!("{task}.{stream}.{index}")
}

/// The number of a log file of this task and stream; `None` for any other name.
pub fn parse_index(name: &str, task: &str, stream: OutputStream) -> Option<u64> {
    let index = name.strip_prefix(task)?.strip_prefix('.')?.strip_prefix(stream.as_str())?.strip_prefix('.')?;
    let is_plain_decimal = index.bytes().all(|byte| byte.is_ascii_digit()) && (index == "0" || !index.starts_with('0'));
    if is_plain_decimal { index.parse().ok() } else { None }
}

/// The regular log files of a stream, oldest first; a missing directory has none.
pub fn list(directory: &Path, task: &str, stream: OutputStream) -> io::Result<Vec<LogFile>> {
    let entries = match fs::read_dir(directory) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let Some(index) = entry.file_name().to_str().and_then(|name| parse_index(name, task, stream)) else { continue };
        match entry.metadata() {
            Ok(metadata) if metadata.is_file() => {
                files.push(LogFile { index, path: entry.path(), size: metadata.len() });
            }
            Ok(_) => {}
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => return Err(error),
        }
    }
    files.sort_by_key(|file| file.index);
    Ok(files)
}

/// Returns the message that tells the systemd journal how many lines are only in the log file and were not copied to
/// it.
pub fn dropped_lines_message(lines: u64) -> String {
    format!("nomadd: {lines} lines only in the file")
}

/// Parses the count from a message about dropped lines. Returns `None` for any other text.
pub fn parse_dropped_lines(text: &str) -> Option<u64> {
    text.strip_prefix("nomadd: ")?.strip_suffix(" lines only in the file")?.parse().ok()
}

/// How a stream's files rotate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rotation {
    /// How many files are kept, at least 1.
    pub max_files: u64,
    /// The length of a full file in bytes, at least 1.
    pub max_file_size: u64,
}

/// Output that could not be logged because the disk was full or the directory was gone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LogLoss {
    /// The number of lines, including truncated ones.
    pub lines: u64,
    /// The number of bytes.
    pub bytes: u64,
}

impl std::ops::AddAssign for LogLoss {
    fn add_assign(&mut self, other: Self) {
        self.lines += other.lines;
        self.bytes += other.bytes;
    }
}

impl fmt::Display for LogLoss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} lines ({} bytes)", self.lines, self.bytes)
    }
}

/// The maximum number of bytes discarded from a line whose start was lost.
const MAX_DISCARD_BYTES: u64 = 64 << 10;
/// How many bytes a file may grow beyond its size limit to avoid splitting its last line.
const MAX_OVERSHOOT_BYTES: u64 = 64 << 10;

/// The log directory, held open because a task can write to its parent and replace it with a symlink.
#[derive(Debug)]
struct LogDirectory(File);

impl LogDirectory {
    fn open(path: &Path) -> io::Result<Self> {
        let flags = libc::O_DIRECTORY | libc::O_NOFOLLOW | libc::O_CLOEXEC;
        OpenOptions::new().read(true).custom_flags(flags).open(path).map(Self)
    }
    /// Returns a /proc path to the directory that a task cannot redirect.
    fn path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.0.as_raw_fd()))
    }
}

/// The writer of one stream's files. A write error never fails the task; lost output is counted and marked in the log.
#[derive(Debug)]
pub struct Writer {
    directory: PathBuf,
    task: String,
    stream: OutputStream,
    rotation: Rotation,
    file: File,
    index: u64,
    size: u64,
    at_line_start: bool,
    /// The offset of the last line in the file, if known.
    line_start_offset: u64,
    /// What was lost since the last successful write, not yet marked in the log.
    unmarked_loss: LogLoss,
    total_loss: LogLoss,
    /// How many bytes of the current line were lost, if its remainder must be discarded too.
    partial_line_lost_bytes: Option<u64>,
}

impl Writer {
    /// Opens the stream's newest file for appending, or creates file 0.
    pub fn open(directory: &Path, task: &str, stream: OutputStream, rotation: Rotation) -> io::Result<Self> {
        let rotation = Rotation { max_files: rotation.max_files.max(1), max_file_size: rotation.max_file_size.max(1) };
        let log_directory = LogDirectory::open(directory)?;
        let files = list(&log_directory.path(), task, stream)?;
        let index = files.last().map_or(0, |file| file.index);
        let mut file = open_log(&log_directory.path().join(file_name(task, stream, index)))?;
        let size = file.metadata()?.len();
        let at_line_start = size == 0 || last_byte(&mut file)? == b'\n';
        let writer = Self {
            directory: directory.to_owned(),
            task: task.to_owned(),
            stream,
            rotation,
            file,
            index,
            size,
            at_line_start,
            line_start_offset: if at_line_start { size } else { 0 },
            unmarked_loss: LogLoss::default(),
            total_loss: LogLoss::default(),
            partial_line_lost_bytes: None,
        };
        for old in files.iter().filter(|file| file.index + rotation.max_files <= index) {
            drop(fs::remove_file(&old.path));
        }
        Ok(writer)
    }

    /// Appends bytes, rotating between lines where possible.
    pub fn write(&mut self, mut data: &[u8]) {
        if self.partial_line_lost_bytes.is_some_and(|discarded| discarded < MAX_DISCARD_BYTES) {
            let end = first_newline(data).map_or(data.len(), |newline| newline + 1);
            self.record_loss(&data[..end]);
            data = &data[end..];
        } else {
            // Do not discard output without newlines, such as a progress bar, forever.
            self.partial_line_lost_bytes = None;
        }
        while !data.is_empty() {
            let available =
                usize::try_from(self.rotation.max_file_size.saturating_sub(self.size)).unwrap_or(usize::MAX);
            if data.len() <= available {
                return self.write_or_discard(data);
            }
            let split_at = match last_newline(&data[..available]) {
                Some(newline) => newline + 1,
                None if self.at_line_start && self.size > 0 => 0,
                None if self.line_start_offset > 0 => match self.rest_of_line(data) {
                    Some(end) => end,
                    None => return self.write_or_discard(data),
                },
                None => available,
            };
            self.write_or_discard(&data[..split_at]);
            data = &data[split_at..];
            if self.rotate().is_err() {
                // Rotation failed, so these bytes are lost. The next write retries.
                return self.record_loss(data);
            }
        }
    }

    /// For a file that filled up mid-line, returns how much of `data` still belongs in it. `None` means all of it, and
    /// possibly more.
    fn rest_of_line(&self, data: &[u8]) -> Option<usize> {
        let max = (self.rotation.max_file_size + MAX_OVERSHOOT_BYTES).saturating_sub(self.size);
        let max = usize::try_from(max).unwrap_or(usize::MAX);
        let end = first_newline(&data[..max.min(data.len())]).map(|newline| newline + 1);
        end.or((data.len() >= max).then_some(max))
    }

    /// Returns the stream.
    pub fn stream(&self) -> OutputStream {
        self.stream
    }

    /// Returns the amount of lost output.
    pub fn total_loss(&self) -> LogLoss {
        self.total_loss
    }

    fn record_loss(&mut self, data: &[u8]) {
        if data.is_empty() {
            return;
        }
        let lines = data.iter().filter(|byte| **byte == b'\n').count() as u64;
        // A partial line is counted later, when its end is discarded.
        let loss = LogLoss { lines, bytes: data.len() as u64 };
        self.total_loss += loss;
        self.unmarked_loss += loss;
        self.partial_line_lost_bytes = match last_newline(data) {
            Some(newline) if newline + 1 == data.len() => None,
            Some(newline) => Some((data.len() - newline - 1) as u64),
            None => Some(self.partial_line_lost_bytes.unwrap_or_default() + data.len() as u64),
        };
    }

    /// Returns whether a loss has not been marked in the log yet.
    pub fn has_unmarked_loss(&self) -> bool {
        self.unmarked_loss != LogLoss::default()
    }

    /// Writes the loss marker if there is space again.
    pub fn write_loss_marker(&mut self) {
        if self.has_unmarked_loss() {
            let newline = if self.at_line_start { "" } else { "\n" };
            let marker = format!("{newline}[nomadd: {} of this log could not be written]\n", self.unmarked_loss);
            if self.append(marker.as_bytes()).1.is_ok() {
                self.unmarked_loss = LogLoss::default();
            }
        }
    }

    fn write_or_discard(&mut self, data: &[u8]) {
        self.write_loss_marker();
        if self.has_unmarked_loss() {
            // Without a marker, output after the gap would look like a continuation of the output before it.
            return self.record_loss(data);
        }
        let (written, result) = self.append(data);
        if result.is_err() {
            self.record_loss(&data[written..]);
        }
    }

    fn append(&mut self, data: &[u8]) -> (usize, io::Result<()>) {
        let mut written = 0;
        while written < data.len() {
            match self.file.write(&data[written..]) {
                Ok(0) => return (written, Err(io::ErrorKind::WriteZero.into())),
                Ok(count) => {
                    if let Some(newline) = last_newline(&data[written..written + count]) {
                        self.line_start_offset = self.size + newline as u64 + 1;
                    }
                    written += count;
                    self.size += count as u64;
                    self.at_line_start = data[written - 1] == b'\n';
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) if is_disk_full(&error) && self.remove_oldest() => {}
                Err(error) => return (written, Err(error)),
            }
        }
        (written, Ok(()))
    }

    fn rotate(&mut self) -> io::Result<()> {
        let index = self.index + 1;
        let log_directory = LogDirectory::open(&self.directory)?;
        let path = log_directory.path().join(file_name(&self.task, self.stream, index));
        self.file = loop {
            match open_log(&path) {
                Err(error) if is_disk_full(&error) && self.remove_oldest() => {}
                opened => break opened?,
            }
        };
        self.index = index;
        self.size = self.file.metadata()?.len();
        self.at_line_start = true;
        self.line_start_offset = self.size;
        if let Some(old) = index.checked_sub(self.rotation.max_files) {
            drop(fs::remove_file(log_directory.path().join(file_name(&self.task, self.stream, old))));
        }
        Ok(())
    }

    /// Frees space by removing the task's oldest rotated file of either stream. Returns false if there is none.
    fn remove_oldest(&self) -> bool {
        let Ok(log_directory) = LogDirectory::open(&self.directory) else { return false };
        let rotated = [OutputStream::Stdout, OutputStream::Stderr].into_iter().flat_map(|stream| {
            let mut files = list(&log_directory.path(), &self.task, stream).unwrap_or_default();
            files.pop();
            files
        });
        let modified_at = |file: &LogFile| fs::metadata(&file.path).and_then(|metadata| metadata.modified()).ok();
        rotated.min_by_key(modified_at).is_some_and(|oldest| fs::remove_file(oldest.path).is_ok())
    }
}

/// Returns whether the disk is full or the quota is exceeded.
fn is_disk_full(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT))
}

/// Opens a log file for appending. Tasks can write to the directory, so a symlink, FIFO or hard link at the path is
/// replaced instead of opened.
fn open_log(path: &Path) -> io::Result<File> {
    let create = || OpenOptions::new().append(true).read(true).mode(0o644).create_new(true).open(path);
    match create() {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => return created,
    }
    // Check the file type first, because merely opening a device can have effects, such as arming a watchdog.
    if let Ok(path_fd) = OpenOptions::new().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(path) {
        let metadata = path_fd.metadata()?;
        if metadata.is_file() && metadata.nlink() == 1 {
            return OpenOptions::new().append(true).read(true).open(format!("/proc/self/fd/{}", path_fd.as_raw_fd()));
        }
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    create()
}

fn last_byte(file: &mut File) -> io::Result<u8> {
    let mut last = [0];
    file.seek(SeekFrom::End(-1))?;
    file.read_exact(&mut last)?;
    Ok(last[0])
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicU32, Ordering};

    struct TempDir(PathBuf);
    impl TempDir {
        fn new() -> Self {
            static NEXT: AtomicU32 = AtomicU32::new(0);
            let name = format!("nomadd-logs-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
            let path = std::env::temp_dir().join(name);
            fs::create_dir_all(&path).unwrap();
            Self(path)
        }
        fn files(&self) -> Vec<(u64, String)> {
            let files = list(&self.0, "web", OutputStream::Stdout).unwrap();
            files.iter().map(|file| (file.index, fs::read_to_string(&file.path).unwrap())).collect()
        }
    }
    impl Drop for TempDir {
        fn drop(&mut self) {
            drop(fs::remove_dir_all(&self.0));
        }
    }

    fn writer(log_directory: &TempDir, max_files: u64, max_file_size: u64) -> Writer {
        Writer::open(&log_directory.0, "web", OutputStream::Stdout, Rotation { max_files, max_file_size }).unwrap()
    }
    fn files(expected: &[(u64, &str)]) -> Vec<(u64, String)> {
        expected.iter().map(|(index, text)| (*index, (*text).to_owned())).collect()
    }

    #[test]
    fn parse_index_accepts_only_the_streams_prefix_and_a_plain_decimal_number() {
        assert_eq!(parse_index("web.stdout.12", "web", OutputStream::Stdout), Some(12));
        for invalid_name in
            ["web.stdout.", "web.stdout.01", "web.stdout.+1", "web.stderr.1", "web2.stdout.1", ".web.stdout.fifo"]
        {
            assert_eq!(parse_index(invalid_name, "web", OutputStream::Stdout), None, "{invalid_name}");
        }
    }

    #[test]
    fn dropped_lines_message_round_trips() {
        assert_eq!(parse_dropped_lines(&dropped_lines_message(17)), Some(17));
        assert_eq!(parse_dropped_lines("nomadd: many lines only in the file"), None);
    }

    #[test]
    fn rotates_at_line_boundaries_and_removes_the_oldest_files() {
        let log_directory = TempDir::new();
        let mut log = writer(&log_directory, 2, 8);
        log.write(b"one\ntwo\nthree\nfour\n");
        assert_eq!(log_directory.files(), files(&[(1, "three\n"), (2, "four\n")]));
    }

    #[test]
    fn a_line_longer_than_a_file_is_split() {
        let log_directory = TempDir::new();
        let mut log = writer(&log_directory, 9, 4);
        log.write(b"ab\ncdefghij\nk");
        assert_eq!(log_directory.files(), files(&[(0, "ab\n"), (1, "cdef"), (2, "ghij"), (3, "\nk")]));
    }

    #[test]
    fn a_line_written_in_chunks_is_not_split_at_the_end_of_a_full_file() {
        let log_directory = TempDir::new();
        let mut log = writer(&log_directory, 9, 8);
        for chunk in ["one\ntw", "o and a half", "\nthree\n"] {
            log.write(chunk.as_bytes());
        }
        assert_eq!(log_directory.files(), files(&[(0, "one\ntwo and a half\n"), (1, "three\n")]));
        log.write(b"x");
        let endless = vec![b'y'; 100 << 10];
        log.write(&endless);
        let sizes: Vec<usize> = log_directory.files().iter().map(|(_, text)| text.len()).collect();
        assert!(sizes.iter().all(|size| *size <= 8 + (64 << 10)), "{sizes:?}");
    }

    #[test]
    fn a_symlink_replacing_the_log_directory_is_not_followed() {
        let (parent, link_target) = (TempDir::new(), TempDir::new());
        let logs = parent.0.join("logs");
        fs::create_dir(&logs).unwrap();
        let mut log =
            Writer::open(&logs, "web", OutputStream::Stdout, Rotation { max_files: 2, max_file_size: 4 }).unwrap();
        fs::rename(&logs, parent.0.join("old")).unwrap();
        std::os::unix::fs::symlink(&link_target.0, &logs).unwrap();
        log.write(b"one\ntwo\nthree\n");
        assert_eq!(fs::read_dir(&link_target.0).unwrap().count(), 0);
        assert_eq!(log.total_loss().lines, 2);
        assert!(Writer::open(&logs, "web", OutputStream::Stdout, Rotation { max_files: 2, max_file_size: 4 }).is_err());
    }

    #[test]
    fn a_restart_appends_to_the_newest_file() {
        let log_directory = TempDir::new();
        writer(&log_directory, 5, 8).write(b"one\ntwo\nthree\n");
        writer(&log_directory, 5, 8).write(b"x\ny\n");
        assert_eq!(log_directory.files(), files(&[(0, "one\ntwo\n"), (1, "three\nx\n"), (2, "y\n")]));
        writer(&log_directory, 1, 8).write(b"z\n");
        assert_eq!(log_directory.files(), files(&[(2, "y\nz\n")]));
    }

    #[test]
    fn a_link_at_a_log_path_is_replaced_and_not_followed() {
        let log_directory = TempDir::new();
        let secret = log_directory.0.join("secret");
        fs::write(&secret, "keep").unwrap();
        std::os::unix::fs::symlink(&secret, log_directory.0.join("web.stdout.0")).unwrap();
        writer(&log_directory, 5, 8).write(b"one\ntwo\n");
        fs::hard_link(&secret, log_directory.0.join("web.stdout.1")).unwrap();
        writer(&log_directory, 5, 8).write(b"three\n");
        assert_eq!(fs::read_to_string(&secret).unwrap(), "keep");
        assert_eq!(log_directory.files(), files(&[(0, "one\ntwo\n"), (1, "three\n")]));
    }

    #[test]
    fn output_lost_to_a_removed_directory_is_counted_and_marked() {
        let log_directory = TempDir::new();
        let mut log = writer(&log_directory, 5, 4);
        fs::remove_dir_all(&log_directory.0).unwrap();
        log.write(b"one\ntwo\n");
        assert_eq!(log.total_loss(), LogLoss { lines: 1, bytes: 4 });
        fs::create_dir_all(&log_directory.0).unwrap();
        log.rotation.max_file_size = 100;
        log.rotate().unwrap();
        let marker = "[nomadd: 1 lines (4 bytes) of this log could not be written]\n";
        log.write_loss_marker();
        assert_eq!(log_directory.files(), files(&[(1, marker)]), "the marker is written without further output");
        log.write(b"x\n");
        assert_eq!(log_directory.files(), files(&[(1, &format!("{marker}x\n"))]));
    }
}
