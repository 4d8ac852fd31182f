//! The agent's connection to one executor (a task's monitor process): sends requests, receives responses and publishes
//! the task's exit. Each message is a `KeyValueRecord`, a list of keys and values.
//!
//! Each connection is served by one Tokio task, which sleeps until the socket or a request wakes it. If the socket
//! closes without an exit report, the executor has died. The task's cgroups are then killed from here, and the task
//! counts as exited once no process remains.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nomadd_executor::EXIT_FILE;
use nomadd_executor::cgroup::KillOutcome;
use nomadd_executor::record::{KeyValueRecord, RecordError};
use nomadd_executor::report::{ExitReport, PIDS_EXHAUSTED, STUCK_PROCESSES, StartReport, log_loss_from_record};
use nomadd_executor::{cgroup, process};
use nomadd_model::Time;
use nomadd_runtime::{Backoff, BlockingPool, Clock};
use nomadd_text::without_errno;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::Instant;

use crate::logs::LogLoss;
use crate::process::{ExitStatus, SignalError, TaskWarnings};
use crate::sys;

/// The timeout for an executor's response. It responds immediately unless the log files' disk hangs.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between warnings about an unresponsive executor or stuck processes.
pub const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// A request and its response channel. The connection adds the request ID.
pub struct ExecutorRequest {
    pub record: KeyValueRecord,
    pub response_tx: oneshot::Sender<Result<(), SignalError>>,
}

/// Whether the executor is this process's child.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Parentage {
    /// It is a child, and is reaped here.
    Child,
    /// An earlier agent started it.
    NotChild,
}

/// Reads records from a connection.
pub struct RecordReader {
    read_half: OwnedReadHalf,
    buffer: Vec<u8>,
}

impl RecordReader {
    pub fn new(read_half: OwnedReadHalf) -> Self {
        Self { read_half, buffer: Vec::new() }
    }

    /// Returns the next record, or `None` at end of file. Cancel-safe.
    pub async fn next(&mut self) -> io::Result<Option<KeyValueRecord>> {
        loop {
            let frame = KeyValueRecord::take_frame(&mut self.buffer);
            if let Some(record) = frame.map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))? {
                return Ok(Some(record));
            }
            if self.read_half.read_buf(&mut self.buffer).await? == 0 {
                return Ok(None);
            }
        }
    }
}

/// The connection to an executor that has reported its task as started.
pub struct Connection {
    pub reader: RecordReader,
    pub writer: OwnedWriteHalf,
    pub start_report: StartReport,
    pub state_directory: PathBuf,
    pub parentage: Parentage,
    pub clock: Clock,
    pub blocking_pool: BlockingPool,
}

impl Connection {
    /// Serves requests until the task exits, then publishes its exit status.
    pub async fn run(
        mut self,
        mut requests: mpsc::Receiver<ExecutorRequest>,
        exit: watch::Sender<Option<ExitStatus>>,
        warnings: watch::Sender<TaskWarnings>,
    ) {
        let mut pending = BTreeMap::new();
        let mut next_id = 0_u64;
        let mut requests_open = true;
        let exit_report = loop {
            tokio::select! {
                record = self.reader.next() => match record {
                    Ok(Some(record)) if record.kind() == "exited" => break ExitReport::from_record(&record).ok(),
                    Ok(Some(record)) if record.kind() == "lost" => {
                        if let Ok(log_loss) = log_loss_from_record(&record) {
                            warnings.send_modify(|warnings| warnings.log_loss = log_loss);
                        }
                    }
                    Ok(Some(record)) if record.kind() == STUCK_PROCESSES => {
                        warnings.send_if_modified(|warnings| !std::mem::replace(&mut warnings.has_stuck_processes, true));
                    }
                    Ok(Some(record)) if record.kind() == PIDS_EXHAUSTED => {
                        warnings.send_modify(|warnings| warnings.pids_exhausted = true);
                    }
                    Ok(Some(record)) => dispatch_response(&record, &mut pending),
                    Ok(None) | Err(_) => break None,
                },
                request = requests.recv(), if requests_open => match request {
                    // All handles are dropped, but the executor must still be reaped.
                    None => requests_open = false,
                    Some(ExecutorRequest { mut record, response_tx }) => {
                        next_id += 1;
                        record.push("id", next_id);
                        if self.writer.write_all(&record.encode_frame()).await.is_ok() {
                            pending.insert(next_id, response_tx);
                        }
                    }
                },
            }
        };
        let status = match exit_report {
            Some(exit_report) => exit_status(exit_report),
            None => {
                // Cleanup may take long, and no request is served meanwhile.
                requests.close();
                while requests.try_recv().is_ok() {}
                pending.clear();
                self.exit_after_disconnect().await
            }
        };
        exit.send_replace(Some(status));
        // Pending and later requests fail with `TaskExited`.
        drop(pending);
        drop(requests);
        if self.parentage == Parentage::Child {
            reap(self.start_report.executor_pid).await;
        }
    }

    /// Handles a socket that closed without an exit report: reads the report from the state directory, or else treats
    /// the executor as dead.
    async fn exit_after_disconnect(&self) -> ExitStatus {
        let directory = self.state_directory.clone();
        let recorded = self.blocking_pool.run(move || read_exit_report(&directory).ok().flatten()).await;
        let Some(exit_report) = recorded.ok().flatten() else {
            return kill_without_executor(&self.blocking_pool, &self.clock, &self.start_report).await;
        };
        let mut status = exit_status(exit_report);
        if status.finished_at == Time::default() {
            status.finished_at = self.clock.now();
        }
        status
    }
}

fn dispatch_response(record: &KeyValueRecord, pending: &mut BTreeMap<u64, oneshot::Sender<Result<(), SignalError>>>) {
    let Ok(Some(id)) = record.get("id") else { return };
    let Some(response_tx) = pending.remove(&id) else { return };
    let result = match record.kind().as_str() {
        "ok" => Ok(()),
        _ if record.get_text("ended").is_some() => Err(SignalError::TaskExited),
        _ => Err(SignalError::Refused(without_errno(&record.get_text("message").unwrap_or_default()).into_owned())),
    };
    // The requester may have stopped waiting.
    drop(response_tx.send(result));
}

/// Waits for a child and reaps it. Returns its exit code and its signal or 0.
pub async fn reap(pid: i32) -> Option<(i32, i32)> {
    let pidfd = sys::pidfd_open(pid).and_then(sys::register_async_fd).ok()?;
    loop {
        let mut ready = pidfd.readable().await.ok()?;
        match sys::try_reap(pid) {
            Ok(None) => ready.clear_ready(),
            result => return result.ok().flatten(),
        }
    }
}

/// Converts the executor's exit report.
pub fn exit_status(report: ExitReport) -> ExitStatus {
    let ExitReport {
        exit_code,
        signal,
        oom_kills,
        finished_at,
        memory_peak,
        cpu_ns,
        log_bytes_lost,
        log_lines_lost,
        timed_out,
        error,
    } = report;
    ExitStatus {
        exit_code: if signal > 0 { 128 + signal } else { exit_code },
        signal,
        // A task that survives the OOM kill of one of its processes does not count as OOM-killed.
        oom_killed: oom_kills > 0 && (signal == libc::SIGKILL || exit_code != 0),
        finished_at: Time(finished_at),
        timed_out,
        error,
        memory_peak,
        cpu_ns,
        log_loss: LogLoss { lines: log_lines_lost, bytes: log_bytes_lost },
    }
}

/// Reads the file in which the executor stores its exit report, if it exists.
pub fn read_exit_report(state_directory: &Path) -> io::Result<Option<ExitReport>> {
    read_record(&state_directory.join(EXIT_FILE), ExitReport::from_record)
}

/// Reads a record from a file, if it exists.
pub fn read_record<T>(path: &Path, parse: impl Fn(&KeyValueRecord) -> Result<T, RecordError>) -> io::Result<Option<T>> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let record = KeyValueRecord::decode(&bytes).and_then(|record| parse(&record));
    record.map(Some).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
}

/// Kills the processes of a task whose executor died, waits for them, and returns the task's exit status.
pub async fn kill_without_executor(blocking_pool: &BlockingPool, clock: &Clock, report: &StartReport) -> ExitStatus {
    kill_orphans(blocking_pool, report).await;
    ExitStatus {
        exit_code: 128 + libc::SIGKILL,
        signal: libc::SIGKILL,
        finished_at: clock.now(),
        error: Some("the task's executor died, so the task was killed".to_owned()),
        ..ExitStatus::default()
    }
}

/// Kills a dead executor's processes and waits until none remains. A process blocked in the kernel may resume writing
/// when its disk responds, so the task must not restart before then.
pub async fn kill_orphans(blocking_pool: &BlockingPool, report: &StartReport) {
    let mut backoff = Backoff::new(Duration::from_millis(5), Duration::from_secs(1));
    let mut next_warning = Instant::now() + WARNING_INTERVAL;
    loop {
        let start_report = report.clone();
        let outcome = blocking_pool.run(move || kill_task(&start_report)).await.unwrap_or(KillOutcome::Signalled);
        if outcome == KillOutcome::NoProcesses {
            break;
        }
        if Instant::now() >= next_warning {
            let pid = report.pid;
            if outcome == KillOutcome::PermissionDenied {
                tracing::warn!(pid, "a task left processes of another user, which the agent is not permitted to kill");
                break;
            }
            tracing::warn!(pid, "a killed task has not exited, possibly because its disk hangs; still waiting");
            next_warning = Instant::now() + WARNING_INTERVAL;
        }
        backoff.sleep().await;
    }
    let cgroups = report.cgroups.clone();
    drop(blocking_pool.run(move || cgroup::remove(&cgroups)).await);
}

/// Kills a task's cgroups and its main process (unless the PID was reused) without its executor. Reports whether any
/// process was found.
pub fn kill_task(report: &StartReport) -> KillOutcome {
    let outcome = cgroup::kill(&report.cgroups);
    if !process::is_running(report.pid, report.start_ticks) {
        return outcome;
    }
    drop(process::kill(-report.pid, libc::SIGKILL));
    outcome.max(cgroup::kill_all(vec![report.pid]))
}

/// Signals a task's main process without its executor.
pub fn signal_task(report: &StartReport, signal: i32) {
    if process::is_running(report.pid, report.start_ticks) {
        drop(process::kill(report.pid, signal));
    }
}

/// Connects to the socket in a state directory, whose path may be too long for a socket address.
pub async fn connect(state_directory: &Path) -> io::Result<UnixStream> {
    use std::os::fd::AsRawFd;
    let directory = fs::File::open(state_directory)?;
    UnixStream::connect(format!("/proc/self/fd/{}/{}", directory.as_raw_fd(), nomadd_executor::SOCKET_FILE)).await
}
