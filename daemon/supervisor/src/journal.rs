//! Reads back the copy of tasks' output that the host's journal has. The log files are the truth, and their lines have
//! no times: who asks for a time asks the journal.
//!
//! Read by the journal's own program, one process per reader, started without a shell and ended with it. Whatever is
//! asked, only lines with the names of the one job come back; called by `client`.

use std::io;
use std::path::Path;
use std::process::Stdio;

use nomadd_model::{JournalLine, Time};
use serde_json::{Map, Value};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::process::{Child, ChildStdout, Command};

use crate::executor_manager::JOURNAL_SOCKET;
use crate::logs::{self, Stream};
use crate::spec;

/// The program.
const PROGRAM: &str = "journalctl";
/// Where it is looked for.
const SEARCH_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// What is read of each line.
const FIELDS: &str = "--output-fields=MESSAGE,PRIORITY,NOMAD_ALLOC_ID,NOMAD_TASK,_COMM";
/// The longest entry that is read, in bytes of JSON; the executor's are at most 48 KiB of text.
const MAX_ENTRY_BYTES: usize = 1 << 20;
/// How much of the program's complaint is told.
const MAX_STDERR_BYTES: u64 = 400;
/// The priority that the executor gives to lines of standard error; what is graver counts as such, too.
const ERROR: u8 = 3;

/// Which lines.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query {
    /// The job's namespace.
    pub namespace: String,
    /// The job's id.
    pub job: String,
    /// Only of this group.
    pub group: Option<String>,
    /// Only of this task.
    pub task: Option<String>,
    /// Only of this stream.
    pub stream: Option<Stream>,
    /// Not before this time.
    pub since: Option<Time>,
    /// Before this time.
    pub until: Option<Time>,
    /// Whether to wait for more.
    pub end: End,
}

/// What happens when everything that is there was read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum End {
    /// The reader is at its end.
    #[default]
    Ends,
    /// It waits for more.
    Waits,
}

/// Why there are no lines.
#[derive(Debug, thiserror::Error)]
pub enum JournalError {
    /// Another init, or a container.
    #[error("this host has no journal ({JOURNAL_SOCKET} does not exist)")]
    None,
    /// The operator does not want it.
    #[error("the agent does not copy task output to the journal (client.journal is false)")]
    Off,
    /// The program is not there, or the host has no room for it.
    #[error("cannot start {PROGRAM}")]
    Start(#[source] io::Error),
    /// It ended with an error.
    #[error("{PROGRAM} failed: {0}")]
    Failed(String),
    /// Its output broke off.
    #[error("cannot read the output of {PROGRAM}")]
    Read(#[source] io::Error),
}

impl Query {
    /// The program's arguments.
    fn arguments(&self) -> Vec<String> {
        let Self { namespace, job, group, task, stream: _, since, until, end } = self;
        let mut arguments: Vec<String> =
            ["--quiet", "--no-pager", "--all", "--output=json", FIELDS].map(str::to_owned).into();
        // Whole seconds around what is meant, as every release understands them; the rest is done here.
        let seconds = |time: &Time| time.0.div_euclid(1_000_000_000);
        arguments.extend(since.as_ref().map(|since| format!("--since=@{}", seconds(since).max(0))));
        arguments.extend(until.as_ref().map(|until| format!("--until=@{}", (seconds(until) + 1).max(0))));
        if *end == End::Waits {
            arguments.extend(["--follow", "--no-tail"].map(str::to_owned));
        }
        arguments.push("--".to_owned());
        let names = [
            ("NOMAD_NAMESPACE", Some(namespace)),
            ("NOMAD_JOB_ID", Some(job)),
            ("NOMAD_GROUP", group.as_ref()),
            ("NOMAD_TASK", task.as_ref()),
        ];
        // As they were written.
        let matches = names.into_iter().filter_map(|(field, name)| Some(format!("{field}={}", spec::one_line(name?))));
        arguments.extend(matches);
        arguments
    }

    /// Whether a line is wanted that has the names of the job.
    fn wants(&self, line: &JournalLine) -> bool {
        self.since.is_none_or(|since| line.time >= since)
            && self.until.is_none_or(|until| line.time < until)
            && self.stream.is_none_or(|stream| line.kind == stream.as_str())
    }
}

/// The lines of a job, oldest first. The program ends when this is dropped.
#[derive(Debug)]
pub struct Lines {
    query: Query,
    program: Child,
    output: BufReader<ChildStdout>,
    /// What was read of an entry, so that a reader may give up waiting and come again.
    entry: Vec<u8>,
    /// Its length, also when less of it was kept.
    length: usize,
    /// When the last line came.
    last: Time,
}

impl Lines {
    /// Starts to read.
    pub fn open(query: Query) -> Result<Self, JournalError> {
        if !Path::new(JOURNAL_SOCKET).exists() {
            return Err(JournalError::None);
        }
        let mut program = Command::new(PROGRAM)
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
        let output = program.stdout.take().ok_or_else(|| JournalError::Start(io::ErrorKind::BrokenPipe.into()))?;
        Ok(Self { query, program, output: BufReader::new(output), entry: Vec::new(), length: 0, last: Time(0) })
    }

    /// The next line; `None` at the end. May be dropped and asked again without losing any.
    pub async fn next(&mut self) -> Result<Option<JournalLine>, JournalError> {
        while self.read_entry().await.map_err(JournalError::Read)? {
            let (entry, length) = (std::mem::take(&mut self.entry), std::mem::take(&mut self.length));
            if length > MAX_ENTRY_BYTES {
                let text = format!("nomadd: an entry of {length} bytes is too long to show; read it with journalctl");
                return Ok(Some(JournalLine { time: self.last, text, ..JournalLine::default() }));
            }
            if let Some(line) = line(&entry).filter(|line| self.query.wants(line)) {
                self.last = line.time;
                return Ok(Some(line));
            }
        }
        match self.program.wait().await {
            Ok(status) if status.success() => Ok(None),
            Ok(status) => Err(JournalError::Failed(self.read_stderr().await.unwrap_or_else(|| status.to_string()))),
            Err(error) => Err(JournalError::Read(error)),
        }
    }

    /// Reads on to the end of an entry; false at the end of all.
    async fn read_entry(&mut self) -> io::Result<bool> {
        loop {
            let available = self.output.fill_buf().await?;
            if available.is_empty() {
                return Ok(false);
            }
            let end = available.iter().position(|byte| *byte == b'\n');
            let chunk = &available[..end.unwrap_or(available.len())];
            self.length += chunk.len();
            if self.length <= MAX_ENTRY_BYTES {
                self.entry.extend_from_slice(chunk);
            }
            let read = chunk.len() + usize::from(end.is_some());
            self.output.consume(read);
            if end.is_some() {
                return Ok(true);
            }
        }
    }

    /// What the program said before it ended. It says a line or two, which a pipe holds until now.
    async fn read_stderr(&mut self) -> Option<String> {
        let mut text = Vec::new();
        self.program.stderr.take()?.take(MAX_STDERR_BYTES).read_to_end(&mut text).await.ok()?;
        let text = String::from_utf8_lossy(&text).trim().replace('\n', "; ");
        (!text.is_empty()).then_some(text)
    }
}

/// From an entry to a line; `None` for what systemd itself says of a task's unit.
fn line(entry: &[u8]) -> Option<JournalLine> {
    let fields: Map<String, Value> = serde_json::from_slice(entry).ok()?;
    let field = |name: &str| fields.get(name).map(text).unwrap_or_default();
    if field("_COMM") == "systemd" {
        return None;
    }
    let kind = match field("PRIORITY").parse::<u8>() {
        Ok(priority) if priority <= ERROR => Stream::Stderr,
        _ => Stream::Stdout,
    };
    let message = field("MESSAGE");
    let microseconds: i64 = field("__REALTIME_TIMESTAMP").parse().ok()?;
    Some(JournalLine {
        time: Time(microseconds.saturating_mul(1000)),
        alloc_id: field("NOMAD_ALLOC_ID"),
        task: field("NOMAD_TASK"),
        kind: kind.as_str().to_owned(),
        missing: logs::missing_lines(&message).unwrap_or(0),
        text: message,
    })
}

/// A field's text. What is no UTF-8 comes as numbers, a field that an entry has twice as a list.
fn text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => {
            let bytes: Option<Vec<u8>> = items.iter().map(|item| u8::try_from(item.as_u64()?).ok()).collect();
            match bytes {
                Some(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
                None => items.first().map(text).unwrap_or_default(),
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
    fn only_the_jobs_own_fields_are_asked_for_and_nothing_becomes_a_flag() {
        let asked = |query: &Query| query.arguments().join(" ");
        let text = asked(&query());
        assert!(text.ends_with("_COMM -- NOMAD_NAMESPACE=default NOMAD_JOB_ID=a/b c"), "{text}");
        let since = Some(Time(5_900_000_000));
        let other = Query { task: Some("--x".into()), since, until: since, end: End::Waits, ..query() };
        let text = asked(&other);
        assert!(text.contains("--since=@5 --until=@6 --follow --no-tail -- "), "{text}");
        assert!(text.ends_with(" NOMAD_TASK=--x"), "{text}");
    }

    #[test]
    fn entries_become_lines_whatever_their_text_is() {
        let of = |change: Value| {
            let mut entry = json!({"__REALTIME_TIMESTAMP": "1000001", "NOMAD_ALLOC_ID": "i", "NOMAD_TASK": "t", "PRIORITY": "6",
                "_COMM": "nomadd-executor", "MESSAGE": "fine"});
            entry.as_object_mut().unwrap().extend(change.as_object().unwrap().clone());
            line(entry.to_string().as_bytes())
        };
        let expected = JournalLine {
            time: Time(1_000_001_000),
            alloc_id: "i".into(),
            task: "t".into(),
            kind: "stdout".into(),
            text: "fine".into(),
            missing: 0,
        };
        assert_eq!(of(json!({})), Some(expected.clone()));
        let error = JournalLine { kind: "stderr".into(), text: "\u{fffd}a".into(), ..expected };
        assert_eq!(of(json!({"PRIORITY": "3", "MESSAGE": [255, 97]})), Some(error));
        assert_eq!(of(json!({"MESSAGE": ["one", "two"]})).unwrap().text, "one");
        assert_eq!(of(json!({"MESSAGE": null})).unwrap().text, "");
        assert_eq!(of(json!({"MESSAGE": "nomadd: 7 lines only in the file"})).unwrap().missing, 7);
        assert_eq!(of(json!({"_COMM": "systemd"})), None);
        assert_eq!(line(b"{"), None);
    }

    #[test]
    fn times_are_kept_to_the_microsecond_and_the_end_is_not_in_it() {
        let at = |time: i64, kind: &str| JournalLine { time: Time(time), kind: kind.into(), ..JournalLine::default() };
        let query = Query { since: Some(Time(2000)), until: Some(Time(4000)), stream: Some(Stream::Stderr), ..query() };
        let wanted = [1000, 2000, 3000, 4000].map(|time| query.wants(&at(time, "stderr")));
        assert_eq!(wanted, [false, true, true, false]);
        assert!(!query.wants(&at(3000, "stdout")));
    }
}
