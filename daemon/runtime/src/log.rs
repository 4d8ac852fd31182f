//! Logging: one line per event in Nomad's format, and a bounded broadcast channel for the `monitor` command.
//!
//! The level can be changed while the agent runs (SIGHUP). `log/file.rs` rotates log files.

mod file;

use std::fmt::Write as _;
use std::io::Write as _;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use nomadd_model::{Time, string_enum};
use nomadd_text::{error_chain, escape_control, is_terminal_control, without_errno};
use tokio::sync::broadcast;
use tracing::field::{Field, Visit};
use tracing::subscriber::Interest;
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};

pub use file::{LogFileError, RotatedFile};

use crate::Clock;

string_enum! {
    /// The log level. Each level includes the ones before it.
    pub enum Level { Error = "ERROR", Warn = "WARN", #[default] Info = "INFO", Debug = "DEBUG", Trace = "TRACE" }
}

impl Level {
    /// Parses a level, ignoring case. Also accepts `warning` and `err`.
    pub fn parse(text: &str) -> Option<Self> {
        match text.to_ascii_uppercase().as_str() {
            "ERROR" | "ERR" => Some(Self::Error),
            "WARN" | "WARNING" => Some(Self::Warn),
            "INFO" => Some(Self::Info),
            "DEBUG" => Some(Self::Debug),
            "TRACE" => Some(Self::Trace),
            _ => None,
        }
    }
    fn from_tracing(level: tracing::Level) -> Self {
        match level {
            tracing::Level::ERROR => Self::Error,
            tracing::Level::WARN => Self::Warn,
            tracing::Level::INFO => Self::Info,
            tracing::Level::DEBUG => Self::Debug,
            tracing::Level::TRACE => Self::Trace,
        }
    }
}

/// Whether a line is text or a JSON object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// `2026-11-21T03:11:00.807Z [INFO]  client: node registered: node_id=…`
    Text,
    /// `{"@level":"info","@message":…,"@module":…,"@timestamp":…, …}`
    Json,
}

/// One log line, in both formats.
#[derive(Clone, Debug)]
pub struct Line {
    /// The level of the event.
    pub level: Level,
    /// The text format, without a trailing newline.
    pub text: Arc<str>,
    /// The JSON format, without a trailing newline.
    pub json: Arc<str>,
}

/// A handle to the process's logger.
#[derive(Clone, Debug)]
pub struct Log {
    level: Arc<AtomicU8>,
    lines: broadcast::Sender<Line>,
}

/// The log outputs other than `monitor`.
#[derive(Debug)]
pub struct Options {
    /// The least important level that is written.
    pub level: Level,
    /// The format for standard error and the file.
    pub format: Format,
    /// Whether to write to standard error.
    pub stderr: bool,
    /// An optional log file.
    pub file: Option<RotatedFile>,
}

impl Log {
    /// Installs the global logger. A second call leaves the first logger in place.
    pub fn install(options: Options, clock: Clock) -> Self {
        let (lines, _) = broadcast::channel(512);
        let log = Self { level: Arc::new(AtomicU8::new(options.level as u8)), lines };
        let layer = LogLayer {
            log: log.clone(),
            clock,
            format: options.format,
            stderr: options.stderr,
            file: options.file.map(Mutex::new),
        };
        // tracing rejects a second subscriber, which happens when tests share a process.
        let _already_installed = tracing::subscriber::set_global_default(tracing_subscriber::registry().with(layer));
        log
    }
    /// Changes the level.
    pub fn set_level(&self, level: Level) {
        self.level.store(level as u8, Ordering::Relaxed);
    }
    /// Subscribes to future lines of all levels, including those below the configured one. A slow receiver gets a lag
    /// error with the number of missed lines.
    pub fn subscribe(&self) -> broadcast::Receiver<Line> {
        self.lines.subscribe()
    }
}

struct LogLayer {
    log: Log,
    clock: Clock,
    format: Format,
    stderr: bool,
    file: Option<Mutex<RotatedFile>>,
}

impl LogLayer {
    /// Whether this call site can ever produce a line. Spans never do, and dependencies log only warnings and errors.
    /// Disabled call sites cost nothing, which matters because openraft traces every message.
    fn is_loggable(metadata: &Metadata<'_>) -> bool {
        metadata.is_event()
            && (is_nomadd_target(metadata) || Level::from_tracing(*metadata.level()) <= dependency_level(metadata))
    }
}

/// The most detailed level logged for a dependency. openraft warns about every failed heartbeat to a dead server,
/// twenty times a second, whereas nomadd reports the dead server once.
fn dependency_level(metadata: &Metadata<'_>) -> Level {
    if metadata.target().starts_with("openraft") { Level::Error } else { Level::Warn }
}

fn is_nomadd_target(metadata: &Metadata<'_>) -> bool {
    metadata.target().starts_with("nomadd")
}

impl<S: Subscriber> Layer<S> for LogLayer {
    fn register_callsite(&self, metadata: &'static Metadata<'static>) -> Interest {
        if Self::is_loggable(metadata) { Interest::always() } else { Interest::never() }
    }
    fn enabled(&self, metadata: &Metadata<'_>, _: Context<'_, S>) -> bool {
        Self::is_loggable(metadata)
    }
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = Level::from_tracing(*event.metadata().level());
        let is_enabled = level as u8 <= self.log.level.load(Ordering::Relaxed);
        let target = event.metadata().target();
        if !is_enabled && self.log.lines.receiver_count() == 0 {
            return;
        }
        let mut fields = Fields::default();
        event.record(&mut fields);
        let module = target.strip_prefix("nomadd_").unwrap_or(target).replace("::", ".");
        let now = self.clock.now();
        let text = text_line(now, level, &module, &fields);
        let mut json = serde_json::Map::new();
        json.insert("@level".into(), level.as_str().to_ascii_lowercase().into());
        json.insert("@message".into(), fields.message.into());
        json.insert("@module".into(), module.into());
        json.insert("@timestamp".into(), format_timestamp(now, 6).into());
        for (name, value) in fields.rest {
            json.insert(name.into(), value.into());
        }
        let line = Line { level, text: text.into(), json: serde_json::Value::Object(json).to_string().into() };
        if is_enabled {
            let formatted = match self.format {
                Format::Text => &line.text,
                Format::Json => &line.json,
            };
            if self.stderr {
                // There is nowhere to report that standard error is closed.
                let _stderr_closed = writeln!(std::io::stderr().lock(), "{formatted}");
            }
            if let Some(file) = &self.file {
                file.lock().unwrap_or_else(PoisonError::into_inner).write_line(formatted, self.clock.now());
            }
        }
        let _no_subscribers = self.log.lines.send(line);
    }
}

/// Formats an event as one line. Control characters are escaped, so that a job or task name can neither forge a line
/// nor control the terminal.
fn text_line(now: Time, level: Level, module: &str, fields: &Fields) -> String {
    let message = escape_control(&fields.message);
    let mut text = format!("{} {:<7} {module}: {message}", format_timestamp(now, 3), format!("[{level}]"));
    for (index, (name, value)) in fields.rest.iter().enumerate() {
        let quoted = value.is_empty() || value.contains([' ', '"', '=']) || value.contains(is_terminal_control);
        let colon = if index == 0 { ":" } else { "" };
        let _infallible =
            if quoted { write!(text, "{colon} {name}={value:?}") } else { write!(text, "{colon} {name}={value}") };
    }
    text
}

/// Formats a timestamp with exactly `digits` fractional digits, so that log lines align.
fn format_timestamp(time: Time, digits: usize) -> String {
    let nanos = time.0.rem_euclid(1_000_000_000);
    let whole_seconds = Time(time.0 - nanos).to_rfc3339();
    let fraction = format!("{nanos:09}");
    format!("{}.{}Z", whole_seconds.trim_end_matches('Z'), &fraction[..digits.min(9)])
}

#[derive(Default)]
struct Fields {
    message: String,
    rest: Vec<(&'static str, String)>,
}
impl Fields {
    fn insert(&mut self, name: &'static str, value: &str) {
        let value = without_errno(value).into_owned();
        if name == "message" { self.message = value } else { self.rest.push((name, value)) }
    }
}
impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.insert(field.name(), value);
    }
    fn record_error(&mut self, field: &Field, value: &(dyn std::error::Error + 'static)) {
        self.insert(field.name(), &error_chain(value));
    }
    fn record_debug(&mut self, field: &Field, value: &dyn std::fmt::Debug) {
        self.insert(field.name(), &format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_have_a_fixed_width() {
        let noon = Time(1_795_262_400_000_000_000);
        assert_eq!(format_timestamp(noon, 3), "2026-11-21T12:00:00.000Z");
        assert_eq!(format_timestamp(Time(noon.0 + 7_000_999), 3), "2026-11-21T12:00:00.007Z");
        assert_eq!(format_timestamp(Time(noon.0 + 120_456_789), 6), "2026-11-21T12:00:00.120456Z");
    }

    #[test]
    fn lines_contain_no_errno_or_control_character() {
        let mut fields = Fields::default();
        fields.insert("message", "task a\nb\x1b[2J failed");
        fields.insert("job", "x\x1b\u{202e}");
        fields.insert("error", &std::io::Error::from_raw_os_error(2).to_string());
        let line = text_line(Time(1_795_262_400_000_000_000), Level::Warn, "client", &fields);
        let expected = r#"client: task a\nb\x1b[2J failed: job="x\u{1b}\u{202e}" error="No such file or directory""#;
        assert_eq!(line, format!("2026-11-21T12:00:00.000Z [WARN]  {expected}"));
    }
}
