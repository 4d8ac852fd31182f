//! The state of a task and its events.
//!
//! An event is stored as a kind, a time and details. The legacy fields and the display message are generated when the
//! API serializes it, which keeps a million allocations small.

use serde::de::{Deserialize, Deserializer};
use serde::ser::{Serialize, SerializeMap, Serializer};

use crate::api_struct;
use crate::enums::{TaskEventKind, TaskStatus};
use crate::field::{EmptyString, Field};
use crate::small_map::SmallMap;
use crate::value::{Duration, SharedStr, Time};

api_struct! {
    /// The state of a task, with its last ten events.
    pub struct TaskState {
        pub events: Vec<TaskEvent> = "Events",
        pub failed: bool = "Failed",
        pub finished_at: Time = "FinishedAt",
        pub last_restart: Time = "LastRestart",
        /// Always empty: task pausing is a Nomad Enterprise feature, but API clients expect the field.
        pub paused: EmptyString = "Paused",
        pub restarts: u64 = "Restarts",
        pub started_at: Time = "StartedAt",
        pub state: TaskStatus = "State",
    }

    /// The stored form of an event.
    pub struct StoredTaskEvent {
        pub kind: TaskEventKind = "Type",
        pub time: Time = "Time",
        pub details: SmallMap<SharedStr, SharedStr> = "Details",
    }

    /// The API's form of an event, with the fields that old clients read.
    pub struct TaskEventView {
        pub details: SmallMap<SharedStr, SharedStr> = "Details" [never_null],
        pub disk_limit: i64 = "DiskLimit",
        pub display_message: String = "DisplayMessage",
        pub download_error: SharedStr = "DownloadError",
        pub driver_error: SharedStr = "DriverError",
        pub driver_message: SharedStr = "DriverMessage",
        pub exit_code: i64 = "ExitCode",
        pub failed_sibling: SharedStr = "FailedSibling",
        pub fails_task: bool = "FailsTask",
        pub generic_source: SharedStr = "GenericSource",
        pub kill_error: SharedStr = "KillError",
        pub kill_reason: SharedStr = "KillReason",
        pub kill_timeout: Duration = "KillTimeout",
        pub message: SharedStr = "Message",
        pub restart_reason: SharedStr = "RestartReason",
        pub setup_error: SharedStr = "SetupError",
        pub signal: i64 = "Signal",
        pub start_delay: i64 = "StartDelay",
        pub task_signal: SharedStr = "TaskSignal",
        pub task_signal_reason: SharedStr = "TaskSignalReason",
        pub time: i64 = "Time",
        pub kind: TaskEventKind = "Type",
        pub validation_error: SharedStr = "ValidationError",
        pub vault_error: SharedStr = "VaultError",
    }
}

/// A task event. `details` uses Nomad's keys, such as `exit_code`, `restart_reason` and `start_delay`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct TaskEvent {
    /// The event type.
    pub kind: TaskEventKind,
    /// When it occurred.
    pub time: Time,
    details: Option<Box<SmallMap<SharedStr, SharedStr>>>,
}

/// The keys of `TaskEvent::details`, as Nomad names them.
pub mod detail {
    /// The exit code of the task, a number.
    pub const EXIT_CODE: &str = "exit_code";
    /// The signal that terminated the task, a number.
    pub const SIGNAL: &str = "signal";
    /// The driver's message about the exit.
    pub const EXIT_MESSAGE: &str = "exit_message";
    /// `true` or `false`.
    pub const OOM_KILLED: &str = "oom_killed";
    /// The delay before a restart, in nanoseconds.
    pub const START_DELAY: &str = "start_delay";
    /// The reason that the task is or is not restarted.
    pub const RESTART_REASON: &str = "restart_reason";
    /// `true` if this event fails the task.
    pub const FAILS_TASK: &str = "fails_task";
    /// The task setup error.
    pub const SETUP_ERROR: &str = "setup_error";
    /// The driver's error from starting the task.
    pub const DRIVER_ERROR: &str = "driver_error";
    /// A message from the driver.
    pub const DRIVER_MESSAGE: &str = "driver_message";
    /// A free-form message.
    pub const MESSAGE: &str = "message";
    /// The reason that the task is killed.
    pub const KILL_REASON: &str = "kill_reason";
    /// The time before SIGKILL, in nanoseconds.
    pub const KILL_TIMEOUT: &str = "kill_timeout";
    /// The error from killing the task.
    pub const KILL_ERROR: &str = "kill_error";
    /// The validation error.
    pub const VALIDATION_ERROR: &str = "validation_error";
    /// The artifact download error.
    pub const DOWNLOAD_ERROR: &str = "download_error";
    /// The sibling that failed.
    pub const FAILED_SIBLING: &str = "failed_sibling";
    /// The signal that is sent to the task, by name.
    pub const TASK_SIGNAL: &str = "task_signal";
    /// The reason that the signal is sent.
    pub const TASK_SIGNAL_REASON: &str = "task_signal_reason";
    /// A delay, in nanoseconds.
    pub const DELAY: &str = "delay";
}

impl TaskEvent {
    /// An event without details.
    pub fn new(kind: TaskEventKind, time: Time) -> Self {
        Self { kind, time, details: None }
    }
    /// Adds a detail; an empty value adds nothing.
    #[must_use]
    pub fn with_detail(mut self, key: &str, value: impl ToString) -> Self {
        let value = value.to_string();
        if !value.is_empty() {
            self.details.get_or_insert_default().insert(SharedStr::from(key), SharedStr::from(value));
        }
        self
    }
    /// A detail, or "".
    pub fn detail(&self, key: &str) -> &str {
        self.details.as_ref().and_then(|details| details.get(key)).map_or("", SharedStr::as_str)
    }
    /// All details.
    pub fn details(&self) -> impl Iterator<Item = (&SharedStr, &SharedStr)> {
        self.details.iter().flat_map(|details| details.iter())
    }
    fn numeric_detail(&self, key: &str) -> i64 {
        self.detail(key).parse().unwrap_or_default()
    }

    /// The message shown to users.
    pub fn display_message(&self) -> String {
        use TaskEventKind as Kind;
        let detail_or = |key: &str, fallback: &str| match self.detail(key) {
            "" => fallback.to_owned(),
            text => text.to_owned(),
        };
        let duration = |key: &str| Duration(self.numeric_detail(key)).to_string();
        match self.kind {
            Kind::Received => "Task received by client".into(),
            Kind::Started => "Task started by client".into(),
            Kind::SetupFailure => detail_or(detail::SETUP_ERROR, "Task setup failed"),
            Kind::FailedValidation => detail_or(detail::VALIDATION_ERROR, "Validation of task failed"),
            Kind::DriverFailure => detail_or(detail::DRIVER_ERROR, "Failed to start task"),
            Kind::DriverMessage => self.detail(detail::DRIVER_MESSAGE).to_owned(),
            Kind::DownloadingArtifacts => "Client is downloading artifacts".into(),
            Kind::ArtifactDownloadFailed => detail_or(detail::DOWNLOAD_ERROR, "Failed to download artifacts"),
            Kind::Terminated => {
                let mut text = format!("Exit Code: {}", self.numeric_detail(detail::EXIT_CODE));
                if self.numeric_detail(detail::SIGNAL) != 0 {
                    text.push_str(&format!(", Signal: {}", self.numeric_detail(detail::SIGNAL)));
                }
                if !self.detail(detail::EXIT_MESSAGE).is_empty() {
                    text.push_str(&format!(", Exit Message: {:?}", self.detail(detail::EXIT_MESSAGE)));
                }
                text
            }
            Kind::Restarting => {
                let restarting = format!("Task restarting in {}", duration(detail::START_DELAY));
                match self.detail(detail::RESTART_REASON) {
                    "" | "Restart within policy" => restarting,
                    reason => format!("{reason} - {restarting}"),
                }
            }
            Kind::NotRestarting => detail_or(detail::RESTART_REASON, "Task exceeded restart policy"),
            Kind::RestartSignal => detail_or(detail::RESTART_REASON, "Task signaled to restart"),
            Kind::Signaling => match (self.detail(detail::TASK_SIGNAL), self.detail(detail::TASK_SIGNAL_REASON)) {
                ("", "") => "Task being sent a signal".into(),
                (signal, "") => format!("Task being sent signal {signal}"),
                ("", reason) => reason.to_owned(),
                (signal, reason) => format!("Task being sent signal {signal}: {reason}"),
            },
            Kind::Killing => match (self.detail(detail::KILL_REASON), self.numeric_detail(detail::KILL_TIMEOUT)) {
                ("", 0) => "Sent interrupt".into(),
                ("", timeout) => format!("Sent interrupt. Waiting {} before force killing", Duration(timeout)),
                (reason, _) => reason.to_owned(),
            },
            Kind::Killed => detail_or(detail::KILL_ERROR, "Task successfully killed"),
            Kind::SiblingFailed => match self.detail(detail::FAILED_SIBLING) {
                "" => "Task's sibling failed".into(),
                name => format!("Task's sibling {name:?} failed"),
            },
            Kind::LeaderDead => "Leader Task in Group dead".into(),
            Kind::MainDead => "Main tasks in the group died".into(),
            Kind::ShutdownDelay => {
                format!("Waiting for shutdown_delay of {} before killing the task.", duration(detail::DELAY))
            }
            Kind::SkippedShutdownDelay => {
                format!("Skipping shutdown_delay of {} before killing the task.", duration(detail::DELAY))
            }
            Kind::ClientReconnected => "Client reconnected".into(),
            _ => self.detail(detail::MESSAGE).to_owned(),
        }
    }

    fn to_view(&self) -> TaskEventView {
        let text = |key: &str| SharedStr::from(self.detail(key));
        TaskEventView {
            details: self.details.as_deref().cloned().unwrap_or_default(),
            disk_limit: 0,
            display_message: self.display_message(),
            download_error: text(detail::DOWNLOAD_ERROR),
            driver_error: text(detail::DRIVER_ERROR),
            driver_message: text(detail::DRIVER_MESSAGE),
            exit_code: self.numeric_detail(detail::EXIT_CODE),
            failed_sibling: text(detail::FAILED_SIBLING),
            fails_task: self.detail(detail::FAILS_TASK) == "true",
            generic_source: SharedStr::default(),
            kill_error: text(detail::KILL_ERROR),
            kill_reason: text(detail::KILL_REASON),
            kill_timeout: Duration(self.numeric_detail(detail::KILL_TIMEOUT)),
            message: text(detail::MESSAGE),
            restart_reason: text(detail::RESTART_REASON),
            setup_error: text(detail::SETUP_ERROR),
            signal: self.numeric_detail(detail::SIGNAL),
            start_delay: self.numeric_detail(detail::START_DELAY),
            task_signal: text(detail::TASK_SIGNAL),
            task_signal_reason: text(detail::TASK_SIGNAL_REASON),
            time: self.time.unix_nanos(),
            kind: self.kind,
            validation_error: text(detail::VALIDATION_ERROR),
            vault_error: SharedStr::default(),
        }
    }
}

impl Serialize for TaskEvent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if serializer.is_human_readable() {
            return self.to_view().serialize(serializer);
        }
        let mut map = serializer.serialize_map(Some(2 + usize::from(self.details.is_some())))?;
        map.serialize_entry("Type", &self.kind)?;
        map.serialize_entry("Time", &self.time)?;
        if let Some(details) = &self.details {
            map.serialize_entry("Details", details)?;
        }
        map.end()
    }
}

impl<'de> Deserialize<'de> for TaskEvent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (kind, time, details) = if deserializer.is_human_readable() {
            let view = TaskEventView::deserialize(deserializer)?;
            (view.kind, Time(view.time), view.details)
        } else {
            let stored = StoredTaskEvent::deserialize(deserializer)?;
            (stored.kind, stored.time, stored.details)
        };
        Ok(Self { kind, time, details: (!details.is_empty()).then(|| Box::new(details)) })
    }
}

impl Field for TaskEvent {
    fn is_zero(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_is_compact_when_stored_and_complete_in_the_api() {
        let event = TaskEvent::new(TaskEventKind::Terminated, Time(5))
            .with_detail(detail::EXIT_CODE, 3)
            .with_detail(detail::SIGNAL, 0);
        let json = serde_json::to_value(&event).unwrap();
        assert_eq!(json["DisplayMessage"], "Exit Code: 3");
        assert_eq!(json["ExitCode"], 3);
        assert_eq!(json["Details"]["signal"], "0");
        assert_eq!(serde_json::from_value::<TaskEvent>(json).unwrap(), event);
        let stored = rmp_serde::to_vec(&event).unwrap();
        assert!(stored.len() < 70, "{} bytes", stored.len());
        assert_eq!(rmp_serde::from_slice::<TaskEvent>(&stored).unwrap(), event);
    }
}
