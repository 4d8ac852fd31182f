//! `mock_driver`: a simulated task for tests and load generation. It runs inside the agent at the cost of one timer.
//! Its configuration sets its run time, exit status, output and response to signals.

use std::time::Duration;

use async_trait::async_trait;
use nomadd_model::Time;
use nomadd_runtime::{Runtime, TaskKind};
use nomadd_supervisor::logs::{Rotation, Stream, Writer};
use nomadd_supervisor::{
    ExecError, ExecRequest, ExecSession, ExitStatus, Handle, LogSpec, Process, SignalError, StartError, StatsError,
    TaskConditions, TaskHandleId, Usage,
};
use nomadd_taskconfig::mock::KEYS;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::schema::{ConfigError, Reader};

/// The driver's name.
pub const NAME: &str = "mock_driver";

/// The parsed configuration of a mock task.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MockSpec {
    id: TaskHandleId,
    log: LogSpec,
    start_error: Option<(String, bool)>,
    start_block_for: Duration,
    kill_after: Duration,
    plugin_exit_after: Option<Duration>,
    run_for: Duration,
    exit_code: i32,
    exit_signal: i32,
    exit_error: Option<String>,
    signal_error: Option<String>,
    output: Vec<Output>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
struct Output {
    stream: Stream,
    text: String,
    repeat: u64,
    every: Duration,
}

impl MockSpec {
    /// Reads a task's configuration.
    pub fn read(id: TaskHandleId, config: &Value, log: LogSpec) -> Result<Self, ConfigError> {
        let config = Reader::interpolated(NAME, &KEYS, config)?;
        let non_empty_text = |key: &str| Some(config.text(key)).filter(|text| !text.is_empty());
        let time = |key: &str| config.time(key).unwrap_or_default();
        let read_i32 = |key: &str| {
            let number = config.number(key).unwrap_or(0);
            i32::try_from(number).map_err(|_| config.error(key, &format!("is out of range: {number}")))
        };
        let mut output = Vec::new();
        for stream in [Stream::Stdout, Stream::Stderr] {
            if let Some(text) = non_empty_text(&format!("{stream}_string")) {
                let repeat = config.number(&format!("{stream}_repeat")).unwrap_or(0);
                let repeat = u64::try_from(repeat).unwrap_or(0);
                output.push(Output { stream, text, repeat, every: time(&format!("{stream}_repeat_duration")) });
            }
        }
        let recoverable = config.is_true("start_error_recoverable");
        Ok(Self {
            id,
            log,
            start_error: non_empty_text("start_error").map(|message| (message, recoverable)),
            start_block_for: time("start_block_for"),
            kill_after: time("kill_after"),
            plugin_exit_after: config.time("plugin_exit_after"),
            run_for: time("run_for"),
            exit_code: read_i32("exit_code")?,
            exit_signal: read_i32("exit_signal")?,
            exit_error: non_empty_text("exit_err_msg"),
            signal_error: non_empty_text("signal_error"),
            output,
        })
    }

    /// Starts the task, after the configured delay or with the configured error.
    pub async fn start(self, runtime: &Runtime) -> Result<Handle, StartError> {
        if !self.start_block_for.is_zero() {
            sleep(self.start_block_for).await;
        }
        if let Some((message, recoverable)) = &self.start_error {
            return Err(StartError::Driver { message: message.clone(), recoverable: *recoverable });
        }
        let started_at = runtime.clock.now();
        let run_for = self.run_for;
        Ok(self.run(runtime, started_at, run_for))
    }

    /// Resumes the task after an agent restart. It runs for the remaining time, if any, and does not repeat its output.
    pub fn resume(mut self, runtime: &Runtime, started_at: Time) -> Handle {
        let elapsed = runtime.clock.now().since(started_at).to_std();
        self.output.clear();
        let rest = self.run_for.saturating_sub(elapsed);
        self.run(runtime, started_at, rest)
    }

    fn run(self, runtime: &Runtime, started_at: Time, run_for: Duration) -> Handle {
        let (exit, ended) = watch::channel(None);
        let (stops, inbox) = mpsc::channel(4);
        let mock = Mock {
            started_at,
            kill_after: self.kill_after,
            signal_error: self.signal_error.clone(),
            exit: ended,
            stops,
        };
        let clock = runtime.clock.clone();
        let writing = runtime.clone();
        let future = async move {
            let mut status = self.simulate(run_for, inbox, &writing).await;
            status.finished_at = clock.now();
            exit.send_replace(Some(status));
        };
        runtime.tasks.spawn(TaskKind::Supervision, future);
        Handle::new(mock)
    }

    async fn simulate(&self, run_for: Duration, mut stops: mpsc::Receiver<Stop>, runtime: &Runtime) -> ExitStatus {
        let start = Instant::now();
        let end = start + run_for;
        let plugin_end = self.plugin_exit_after.map(|after| start + after);
        let mut killed_at: Option<(Instant, StopOutcome)> = None;
        let mut stopped = false;
        let mut writing = Box::pin(self.write(runtime));
        let mut wrote = self.output.is_empty();
        loop {
            tokio::select! {
                // Output is polled first, so that a task with a zero run time still writes it.
                biased;
                () = &mut writing, if !wrote => wrote = true,
                stop = stops.recv(), if !stopped => match stop {
                    None => stopped = true,
                    Some(Stop { after, how }) => {
                        let at = Instant::now() + after;
                        if killed_at.is_none_or(|(earlier, _)| at < earlier) {
                            killed_at = Some((at, how));
                        }
                    }
                },
                () = sleep_until(killed_at.map_or(end, |(at, _)| at)), if killed_at.is_some() => {
                    return match killed_at {
                        Some((_, StopOutcome::Killed)) => ExitStatus { exit_code: 137, signal: 9, ..ExitStatus::default() },
                        _ => self.end(),
                    };
                }
                () = sleep_until(plugin_end.unwrap_or(end)), if plugin_end.is_some() => {
                    let error = Some("plugin has shut down".to_owned());
                    return ExitStatus { exit_code: -1, error, ..ExitStatus::default() };
                }
                () = sleep_until(end) => return self.end(),
            }
        }
    }

    fn end(&self) -> ExitStatus {
        ExitStatus {
            exit_code: self.exit_code,
            signal: self.exit_signal,
            error: self.exit_error.clone(),
            ..ExitStatus::default()
        }
    }

    async fn write(&self, runtime: &Runtime) {
        let mut due: Vec<(Instant, usize, u64)> =
            (0..self.output.len()).map(|index| (Instant::now(), index, 0)).collect();
        while let Some(next) = (0..due.len()).min_by_key(|index| due[*index].0) {
            let (at, index, count) = due[next];
            if count > 0 {
                sleep_until(at).await;
            }
            let output = &self.output[index];
            self.append(output, runtime).await;
            if count < output.repeat {
                due[next] = (at + output.every, index, count + 1);
            } else {
                due.swap_remove(next);
            }
        }
    }

    async fn append(&self, output: &Output, runtime: &Runtime) {
        if self.log.disabled {
            return;
        }
        let (log, stream, text) = (self.log.clone(), output.stream, output.text.clone());
        let written = runtime.pool.run(move || {
            let rotation = Rotation { max_files: log.max_files, max_file_size: log.max_file_size_bytes };
            // Reopened for each write, so that thousands of tasks do not hold thousands of descriptors.
            if let Ok(mut writer) = Writer::open(&log.directory, &log.task, stream, rotation) {
                writer.write(text.as_bytes());
            }
        });
        drop(written.await);
    }
}

#[derive(Debug, Clone, Copy)]
struct Stop {
    after: Duration,
    how: StopOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopOutcome {
    /// The task exits with its configured status.
    Graceful,
    /// The task did not exit in time and is killed.
    Killed,
}

struct Mock {
    started_at: Time,
    kill_after: Duration,
    signal_error: Option<String>,
    exit: watch::Receiver<Option<ExitStatus>>,
    stops: mpsc::Sender<Stop>,
}

impl Mock {
    async fn end(&self, stop: Stop) -> Result<(), SignalError> {
        if self.exit.borrow().is_some() {
            return Err(SignalError::Ended);
        }
        self.stops.send(stop).await.map_err(|_| SignalError::Ended)
    }
}

#[async_trait]
impl Process for Mock {
    fn exit(&self) -> watch::Receiver<Option<ExitStatus>> {
        self.exit.clone()
    }

    async fn signal(&self, signal: i32) -> Result<(), SignalError> {
        if self.exit.borrow().is_some() {
            return Err(SignalError::Ended);
        }
        match &self.signal_error {
            Some(message) => Err(SignalError::Refused(message.clone())),
            None if signal == libc::SIGKILL => self.kill().await,
            None => Ok(()),
        }
    }

    async fn stop(&self, _signal: i32, timeout: Duration) -> Result<(), SignalError> {
        let stop = if self.kill_after <= timeout {
            Stop { after: self.kill_after, how: StopOutcome::Graceful }
        } else {
            Stop { after: timeout, how: StopOutcome::Killed }
        };
        self.end(stop).await
    }

    async fn kill(&self) -> Result<(), SignalError> {
        self.end(Stop { after: Duration::ZERO, how: StopOutcome::Killed }).await
    }

    async fn stats(&self) -> Result<Usage, StatsError> {
        if self.exit.borrow().is_some() {
            return Err(StatsError::Ended);
        }
        Ok(Usage::none(std::time::Instant::now()))
    }

    async fn exec(&self, _request: ExecRequest) -> Result<ExecSession, ExecError> {
        Err(ExecError::Unsupported)
    }

    fn started_at(&self) -> Time {
        self.started_at
    }

    fn pid(&self) -> Option<i32> {
        None
    }

    fn conditions(&self) -> watch::Receiver<TaskConditions> {
        watch::channel(TaskConditions::default()).1
    }

    async fn destroy(&self) {
        if self.kill().await.is_ok() {
            let mut exit = self.exit.clone();
            drop(exit.wait_for(Option::is_some).await);
        }
    }
}
