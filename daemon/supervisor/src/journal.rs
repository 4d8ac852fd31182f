//! Reads task output back from the systemd journal. The log files are authoritative but have no timestamps, so queries
//! by time use the journal.
//!
//! Each reader runs one `journalctl` process, started without a shell and killed with the reader. A query only ever
//! returns lines of one job. The `nomadd_client` crate calls this module.

use std::io;
use std::path::Path;
use std::process::Stdio;

use nomadd_model::{JournalLine, Time};
use serde_json::{Map, Value};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStdout, Command};

use crate::executor_manager::JOURNAL_SOCKET;
use crate::logs::{self, OutputStream};
use crate::spec;

/// The journal's query program.
const JOURNALCTL: &str = "journalctl";
/// The directories searched for it.
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The fields read from each entry.
const FIELDS: &str = "--output-fields=MESSAGE,PRIORITY,NOMAD_ALLOC_ID,NOMAD_TASK,_COMM";
/// The size limit of an entry, in bytes of JSON. Entries from the executor (the monitor process that copies a task's
/// output) have at most 48 KiB of text.
const MAX_ENTRY_BYTES: usize = 1 << 20;
/// The number of bytes reported from the program's standard error.
const MAX_STDERR_BYTES: u64 = 400;
/// The executor's priority for stderr lines. More severe priorities also count as stderr.
const STDERR_PRIORITY: u8 = 3;

/// A selection of journal lines.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query {
    /// The job's namespace.
    pub namespace: String,
    /// The job's id.
    pub job: String,
    /// Only lines of this group.
    pub group: Option<String>,
    /// Only lines of this task.
    pub task: Option<String>,
    /// Only lines of this output stream: stdout or stderr.
    pub stream: Option<OutputStream>,
    /// The inclusive start time.
    pub since: Option<Time>,
    /// The exclusive end time.
    pub until: Option<Time>,
    /// Whether to follow the journal.
    pub follow: FollowMode,
}

/// The behaviour at the end of the journal.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FollowMode {
    /// Stop reading.
    #[default]
    StopAtEnd,
    /// Wait for more lines.
    Follow,
}

/// An error in reading the journal.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// The host has no journal, as with another init system or in a container.
    #[error("this host has no journal ({JOURNAL_SOCKET} does not exist)")]
    Unavailable,
    /// The journal copy is disabled in the configuration.
    #[error("the agent does not copy task output to the journal (client.journal is false)")]
    Disabled,
    /// `journalctl` is missing or cannot be started.
    #[error("cannot start {JOURNALCTL}")]
    Start(#[source] io::Error),
    /// `journalctl` failed.
    #[error("{JOURNALCTL} failed: {0}")]
    Failed(String),
    /// Its output could not be read.
    #[error("cannot read the output of {JOURNALCTL}")]
    Read(#[source] io::Error),
}

impl Query {
    /// The program's arguments.
    fn arguments(&self) -> Vec<String> {
        let Self { namespace, job, group, task, stream: _, since, until, follow } = self;
        let mut arguments: Vec<String> =
            ["--quiet", "--no-pager", "--all", "--output=json", FIELDS].map(str::to_owned).into();
        // Round outward to whole seconds, which every systemd version accepts. `matches` filters exactly.
        let seconds = |time: &Time| time.0.div_euclid(1_000_000_000);
        arguments.extend(since.as_ref().map(|since| format!("--since=@{}", seconds(since).max(0))));
        arguments.extend(until.as_ref().map(|until| format!("--until=@{}", (seconds(until) + 1).max(0))));
        if *follow == FollowMode::Follow {
            arguments.extend(["--follow", "--no-tail"].map(str::to_owned));
        }
        arguments.push("--".to_owned());
        let fields = [
            ("NOMAD_NAMESPACE", Some(namespace)),
            ("NOMAD_JOB_ID", Some(job)),
            ("NOMAD_GROUP", group.as_ref()),
            ("NOMAD_TASK", task.as_ref()),
        ];
        // Match the names in the form in which they were logged.
        let field_matches =
            fields.into_iter().filter_map(|(field, name)| Some(format!("{field}={}", spec::to_single_line(name?))));
        arguments.extend(field_matches);
        arguments
    }

    /// Returns whether a line of the job matches the rest of the query.
    fn matches(&self, line: &JournalLine) -> bool {
        self.since.is_none_or(|since| line.time >= since)
            && self.until.is_none_or(|until| line.time < until)
            && self.stream.is_none_or(|stream| line.kind == stream.as_str())
    }
}

/// The lines of a job, oldest first. Dropping this kills `journalctl`.
#[derive(Debug)]
pub struct JournalReader {
    query: Query,
    child: Child,
    output: BufReader<ChildStdout>,
    /// The partly read entry, kept so that reading is cancel-safe.
    entry: Vec<u8>,
    /// The entry's full length, even if it was truncated.
    entry_length: usize,
    /// The time of the last line.
    last_time: Time,
}

impl JournalReader {
    /// Starts reading.
    pub fn open(query: Query) -> Result<Self, JournalError> {
        if !Path::new(JOURNAL_SOCKET).exists() {
            return Err(JournalError::Unavailable);
        }
        let mut child = Command::new(JOURNALCTL)
            .args(query.arguments())
            .env_clear()
            .envs([("PATH", SEARCH_PATH), ("LC_ALL", "C.UTF-8")])
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(JournalError::Start)?;
        let output = child.stdout.take().ok_or_else(|| JournalError::Start(io::ErrorKind::BrokenPipe.into()))?;
        Ok(Self {
            query,
            child,
            output: BufReader::new(output),
            entry: Vec::new(),
            entry_length: 0,
            last_time: Time(0),
        })
    }

    /// Returns the next line, or `None` at the end. Cancel-safe.
    pub async fn next(&mut self) -> Result<Option<JournalLine>, JournalError> {
        while self.read_entry().await.map_err(JournalError::Read)? {
            let (entry, length) = (std::mem::take(&mut self.entry), std::mem::take(&mut self.entry_length));
            if length > MAX_ENTRY_BYTES {
                let text = format!("nomadd: an entry of {length} bytes is too long to show; read it with journalctl");
                return Ok(Some(JournalLine { time: self.last_time, text, ..JournalLine::default() }));
            }
            if let Some(line) = parse_entry(&entry).filter(|line| self.query.matches(line)) {
                self.last_time = line.time;
                return Ok(Some(line));
            }
        }
        match self.child.wait().await {
            Ok(status) if status.success() => Ok(None),
            Ok(status) => Err(JournalError::Failed(self.read_stderr().await.unwrap_or_else(|| status.to_string()))),
            Err(error) => Err(JournalError::Read(error)),
        }
    }

    /// Reads to the end of an entry. Returns false at end of file.
    async fn read_entry(&mut self) -> io::Result<bool> {
        loop {
            let available = self.output.fill_buf().await?;
            if available.is_empty() {
                return Ok(false);
            }
            let end = available.iter().position(|byte| *byte == b'\n');
            let chunk = &available[..end.unwrap_or(available.len())];
            self.entry_length += chunk.len();
            if self.entry_length <= MAX_ENTRY_BYTES {
                self.entry.extend_from_slice(chunk);
            }
            let consumed = chunk.len() + usize::from(end.is_some());
            self.output.consume(consumed);
            if end.is_some() {
                return Ok(true);
            }
        }
    }

    /// Reads the program's standard error after it has exited. It writes a line or two, which fit in the pipe.
    async fn read_stderr(&mut self) -> Option<String> {
        let mut text = Vec::new();
        self.child.stderr.take()?.take(MAX_STDERR_BYTES).read_to_end(&mut text).await.ok()?;
        let text = String::from_utf8_lossy(&text).trim().replace('\n', "; ");
        (!text.is_empty()).then_some(text)
    }
}

/// Converts an entry to a line. Returns `None` for systemd's own messages about the task's unit. If the entry reports
/// lines that were not copied to the journal, `missing` is their number.
fn parse_entry(entry: &[u8]) -> Option<JournalLine> {
    let fields: Map<String, Value> = serde_json::from_slice(entry).ok()?;
    let field = |name: &str| fields.get(name).map(field_text).unwrap_or_default();
    if field("_COMM") == "systemd" {
        return None;
    }
    let kind = match field("PRIORITY").parse::<u8>() {
        Ok(priority) if priority <= STDERR_PRIORITY => OutputStream::Stderr,
        _ => OutputStream::Stdout,
    };
    let message = field("MESSAGE");
    let microseconds: i64 = field("__REALTIME_TIMESTAMP").parse().ok()?;
    Some(JournalLine {
        time: Time(microseconds.saturating_mul(1000)),
        alloc_id: field("NOMAD_ALLOC_ID"),
        task: field("NOMAD_TASK"),
        kind: kind.as_str().to_owned(),
        missing: logs::parse_dropped_lines(&message).unwrap_or(0),
        text: message,
    })
}

/// Returns a field's text. The journal encodes invalid UTF-8 as numbers and a repeated field as a list.
fn field_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            let bytes: Option<Vec<u8>> = items.iter().map(|item| u8::try_from(item.as_u64()?).ok()).collect();
            match bytes {
                Some(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
                None => items.first().map(field_text).unwrap_or_default(),
            }
        }
        _ => String::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn query() -> Query {
        Query { namespace: "default".into(), job: "a/b\nc".into(), ..Query::default() }
    }

    #[test]
    fn arguments_filter_by_job_and_names_cannot_inject_flags() {
        let arguments_text = |query: &Query| query.arguments().join(" ");
        let text = arguments_text(&query());
        assert!(text.ends_with("_COMM -- NOMAD_NAMESPACE=default NOMAD_JOB_ID=a/b c"), "{text}");
        let since = Some(Time(5_900_000_000));
        let follow_query =
            Query { task: Some("--x".into()), since, until: since, follow: FollowMode::Follow, ..query() };
        let text = arguments_text(&follow_query);
        assert!(text.contains("--since=@5 --until=@6 --follow --no-tail -- "), "{text}");
        assert!(text.ends_with(" NOMAD_TASK=--x"), "{text}");
    }

    #[test]
    fn parses_entries_with_any_message_encoding() {
        let parse_with = |overrides: Value| {
            let mut entry = json!({"__REALTIME_TIMESTAMP": "1000001", "NOMAD_ALLOC_ID": "i", "NOMAD_TASK": "t", "PRIORITY": "6",
                "_COMM": "nomadd-executor", "MESSAGE": "fine"});
            entry.as_object_mut().unwrap().extend(overrides.as_object().unwrap().clone());
            parse_entry(entry.to_string().as_bytes())
        };
        let expected = JournalLine {
            time: Time(1_000_001_000),
            alloc_id: "i".into(),
            task: "t".into(),
            kind: "stdout".into(),
            text: "fine".into(),
            missing: 0,
        };
        assert_eq!(parse_with(json!({})), Some(expected.clone()));
        let stderr_line = JournalLine { kind: "stderr".into(), text: "\u{fffd}a".into(), ..expected };
        assert_eq!(parse_with(json!({"PRIORITY": "3", "MESSAGE": [255, 97]})), Some(stderr_line));
        assert_eq!(parse_with(json!({"MESSAGE": ["one", "two"]})).unwrap().text, "one");
        assert_eq!(parse_with(json!({"MESSAGE": null})).unwrap().text, "");
        assert_eq!(parse_with(json!({"MESSAGE": "nomadd: 7 lines only in the file"})).unwrap().missing, 7);
        assert_eq!(parse_with(json!({"_COMM": "systemd"})), None);
        assert_eq!(parse_entry(b"{"), None);
    }

    #[test]
    fn time_range_is_exact_and_excludes_its_end() {
        let line_at =
            |time: i64, kind: &str| JournalLine { time: Time(time), kind: kind.into(), ..JournalLine::default() };
        let query =
            Query { since: Some(Time(2000)), until: Some(Time(4000)), stream: Some(OutputStream::Stderr), ..query() };
        let matched = [1000, 2000, 3000, 4000].map(|time| query.matches(&line_at(time, "stderr")));
        assert_eq!(matched, [false, true, true, false]);
        assert!(!query.matches(&line_at(3000, "stdout")));
    }
}
