//! `mock_driver`: a simulated task for tests and load generation. It runs inside the agent at the cost of one timer.
//! Its configuration sets its run time, exit status, output and response to signals.

use std::time::Duration;

use async_trait::async_trait;
use nomadd_model::Time;
use nomadd_runtime::{Runtime, TaskKind};
use nomadd_supervisor::logs::{OutputStream, Rotation, Writer};
use nomadd_supervisor::{
    ExecError, ExecRequest, ExecSession, ExitStatus, Handle, LogSpec, Process, SignalError, StartError, StatsError,
    TaskHandleId, TaskWarnings, Usage,
};
use nomadd_taskconfig::mock::KEYS;
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::schema::{ConfigError, ConfigReader};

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
    stream: OutputStream,
    text: String,
    repeat: u64,
    interval: Duration,
}

impl MockSpec {
    /// Reads a task's configuration.
    pub fn read(id: TaskHandleId, config: &Value, log: LogSpec) -> Result<Self, ConfigError> {
        let config = ConfigReader::from_interpolated(NAME, &KEYS, config)?;
        let non_empty_text = |key: &str| Some(config.string(key)).filter(|text| !text.is_empty());
        let duration = |key: &str| config.duration(key).unwrap_or_default();
        let read_i32 = |key: &str| {
            let number = config.number(key).unwrap_or(0);
            i32::try_from(number).map_err(|_| config.error(key, &format!("is out of range: {number}")))
        };
        let mut output = Vec::new();
        for stream in [OutputStream::Stdout, OutputStream::Stderr] {
            if let Some(text) = non_empty_text(&format!("{stream}_string")) {
                let repeat = config.number(&format!("{stream}_repeat")).unwrap_or(0);
                let repeat = u64::try_from(repeat).unwrap_or(0);
                output.push(Output { stream, text, repeat, interval: duration(&format!("{stream}_repeat_duration")) });
            }
        }
        let recoverable = config.is_true("start_error_recoverable");
        Ok(Self {
            id,
            log,
            start_error: non_empty_text("start_error").map(|message| (message, recoverable)),
            start_block_for: duration("start_block_for"),
            kill_after: duration("kill_after"),
            plugin_exit_after: config.duration("plugin_exit_after"),
            run_for: duration("run_for"),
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
        let remaining = self.run_for.saturating_sub(elapsed);
        self.run(runtime, started_at, remaining)
    }

    fn run(self, runtime: &Runtime, started_at: Time, run_for: Duration) -> Handle {
        let (exit_tx, exit_rx) = watch::channel(None);
        let (stop_tx, stop_rx) = mpsc::channel(4);
        let mock = MockProcess {
            started_at,
            kill_after: self.kill_after,
            signal_error: self.signal_error.clone(),
            exit: exit_rx,
            stop_tx,
        };
        let clock = runtime.clock.clone();
        let task_runtime = runtime.clone();
        let future = async move {
            let mut status = self.simulate(run_for, stop_rx, &task_runtime).await;
            status.finished_at = clock.now();
            exit_tx.send_replace(Some(status));
        };
        runtime.tasks.spawn(TaskKind::Supervision, future);
        Handle::new(mock)
    }

    async fn simulate(
        &self,
        run_for: Duration,
        mut stop_rx: mpsc::Receiver<StopRequest>,
        runtime: &Runtime,
    ) -> ExitStatus {
        let start = Instant::now();
        let exit_at = start + run_for;
        let plugin_exit_at = self.plugin_exit_after.map(|delay| start + delay);
        let mut pending_stop: Option<(Instant, StopOutcome)> = None;
        let mut stop_rx_closed = false;
        let mut writing = Box::pin(self.write_output(runtime));
        let mut output_done = self.output.is_empty();
        loop {
            tokio::select! {
                // Output is polled first, so that a task with a zero run time still writes it.
                biased;
                () = &mut writing, if !output_done => output_done = true,
                stop = stop_rx.recv(), if !stop_rx_closed => match stop {
                    None => stop_rx_closed = true,
                    Some(StopRequest { delay, outcome }) => {
                        let deadline = Instant::now() + delay;
                        if pending_stop.is_none_or(|(earlier, _)| deadline < earlier) {
                            pending_stop = Some((deadline, outcome));
                        }
                    }
                },
                () = sleep_until(pending_stop.map_or(exit_at, |(deadline, _)| deadline)), if pending_stop.is_some() => {
                    return match pending_stop {
                        Some((_, StopOutcome::Killed)) => ExitStatus { exit_code: 137, signal: 9, ..ExitStatus::default() },
                        _ => self.configured_status(),
                    };
                }
                () = sleep_until(plugin_exit_at.unwrap_or(exit_at)), if plugin_exit_at.is_some() => {
                    let error = Some("plugin has shut down".to_owned());
                    return ExitStatus { exit_code: -1, error, ..ExitStatus::default() };
                }
                () = sleep_until(exit_at) => return self.configured_status(),
            }
        }
    }

    fn configured_status(&self) -> ExitStatus {
        ExitStatus {
            exit_code: self.exit_code,
            signal: self.exit_signal,
            error: self.exit_error.clone(),
            ..ExitStatus::default()
        }
    }

    async fn write_output(&self, runtime: &Runtime) {
        let mut schedule: Vec<(Instant, usize, u64)> =
            (0..self.output.len()).map(|index| (Instant::now(), index, 0)).collect();
        while let Some(next) = (0..schedule.len()).min_by_key(|index| schedule[*index].0) {
            let (deadline, index, count) = schedule[next];
            if count > 0 {
                sleep_until(deadline).await;
            }
            let output = &self.output[index];
            self.append(output, runtime).await;
            if count < output.repeat {
                schedule[next] = (deadline + output.interval, index, count + 1);
            } else {
                schedule.swap_remove(next);
            }
        }
    }

    async fn append(&self, output: &Output, runtime: &Runtime) {
        if self.log.disabled {
            return;
        }
        let (log, stream, text) = (self.log.clone(), output.stream, output.text.clone());
        let written = runtime.blocking_pool.run(move || {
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
struct StopRequest {
    delay: Duration,
    outcome: StopOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum StopOutcome {
    /// The task exits with its configured status.
    Graceful,
    /// The task did not exit in time and is killed.
    Killed,
}

struct MockProcess {
    started_at: Time,
    kill_after: Duration,
    signal_error: Option<String>,
    exit: watch::Receiver<Option<ExitStatus>>,
    stop_tx: mpsc::Sender<StopRequest>,
}

impl MockProcess {
    async fn request_stop(&self, stop: StopRequest) -> Result<(), SignalError> {
        if self.exit.borrow().is_some() {
            return Err(SignalError::TaskExited);
        }
        self.stop_tx.send(stop).await.map_err(|_| SignalError::TaskExited)
    }
}

#[async_trait]
impl Process for MockProcess {
    fn watch_exit(&self) -> watch::Receiver<Option<ExitStatus>> {
        self.exit.clone()
    }

    async fn signal(&self, signal: i32) -> Result<(), SignalError> {
        if self.exit.borrow().is_some() {
            return Err(SignalError::TaskExited);
        }
        match &self.signal_error {
            Some(message) => Err(SignalError::Refused(message.clone())),
            None if signal == libc::SIGKILL => self.kill().await,
            None => Ok(()),
        }
    }

    async fn stop(&self, _signal: i32, timeout: Duration) -> Result<(), SignalError> {
        let stop = if self.kill_after <= timeout {
            StopRequest { delay: self.kill_after, outcome: StopOutcome::Graceful }
        } else {
            StopRequest { delay: timeout, outcome: StopOutcome::Killed }
        };
        self.request_stop(stop).await
    }

    async fn kill(&self) -> Result<(), SignalError> {
        self.request_stop(StopRequest { delay: Duration::ZERO, outcome: StopOutcome::Killed }).await
    }

    async fn stats(&self) -> Result<Usage, StatsError> {
        if self.exit.borrow().is_some() {
            return Err(StatsError::TaskExited);
        }
        Ok(Usage::zero(std::time::Instant::now()))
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

    fn warnings(&self) -> watch::Receiver<TaskWarnings> {
        watch::channel(TaskWarnings::default()).1
    }

    async fn destroy(&self) {
        if self.kill().await.is_ok() {
            let mut exit = self.exit.clone();
            drop(exit.wait_for(Option::is_some).await);
        }
    }
}
