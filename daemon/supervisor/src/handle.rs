//! The handle of a task with an executor (its monitor process). Signals and stops use the executor's socket, where each
//! message is a `KeyValueRecord` of keys and values; statistics and exec sessions do not.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use nomadd_executor::cgroup;
use nomadd_executor::record::KeyValueRecord;
use nomadd_executor::report::StartReport;
use nomadd_model::Time;
use nomadd_runtime::{BlockingPool, Runtime};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::connection::{ExecutorRequest, RESPONSE_TIMEOUT, kill_task, signal_task};
use crate::exec::{self, ExecError, ExecRequest, ExecSession};
use crate::process::{ExitStatus, Process, SignalError, TaskWarnings};
use crate::usage::{self, StatsError, Usage};

pub struct ExecutorProcess {
    start_report: StartReport,
    state_directory: PathBuf,
    requests: mpsc::Sender<ExecutorRequest>,
    exit: watch::Receiver<Option<ExitStatus>>,
    warnings: watch::Receiver<TaskWarnings>,
    executor_path: PathBuf,
    runtime: Runtime,
    blocking_pool: BlockingPool,
    exec_pool: BlockingPool,
}

impl ExecutorProcess {
    pub fn new(
        start_report: StartReport,
        state_directory: PathBuf,
        requests: mpsc::Sender<ExecutorRequest>,
        (exit, warnings): (watch::Receiver<Option<ExitStatus>>, watch::Receiver<TaskWarnings>),
        executor_path: PathBuf,
        runtime: Runtime,
        (blocking_pool, exec_pool): (BlockingPool, BlockingPool),
    ) -> Self {
        Self {
            start_report,
            state_directory,
            requests,
            exit,
            warnings,
            executor_path,
            runtime,
            blocking_pool,
            exec_pool,
        }
    }

    fn has_exited(&self) -> bool {
        self.exit.borrow().is_some()
    }

    async fn request(&self, record: KeyValueRecord) -> Result<(), SignalError> {
        let (response_tx, response_rx) = oneshot::channel();
        self.requests.send(ExecutorRequest { record, response_tx }).await.map_err(|_| SignalError::TaskExited)?;
        match timeout(RESPONSE_TIMEOUT, response_rx).await {
            Ok(Ok(result)) => result.map_err(|error| if self.has_exited() { SignalError::TaskExited } else { error }),
            Ok(Err(_)) => Err(SignalError::TaskExited),
            Err(_) => Err(SignalError::NoResponse),
        }
    }

    fn cgroup_directories(&self) -> Vec<PathBuf> {
        self.start_report.cgroups.iter().map(|cgroup| cgroup.directory.clone()).collect()
    }
}

#[async_trait]
impl Process for ExecutorProcess {
    fn watch_exit(&self) -> watch::Receiver<Option<ExitStatus>> {
        self.exit.clone()
    }

    async fn signal(&self, signal: i32) -> Result<(), SignalError> {
        let mut record = KeyValueRecord::new("signal");
        record.push("signal", signal);
        self.request(record).await
    }

    async fn stop(&self, signal: i32, timeout: Duration) -> Result<(), SignalError> {
        // Probe with signal 0 first. A stop queued at a blocked executor would later signal the task a second time,
        // which makes some programs, such as Redis, exit without saving.
        if self.signal(0).await == Err(SignalError::NoResponse) {
            let start_report = self.start_report.clone();
            drop(self.blocking_pool.run(move || signal_task(&start_report, signal)).await);
            return Err(SignalError::NoResponse);
        }
        let mut record = KeyValueRecord::new("stop");
        record.push("signal", signal);
        record.push("timeout_ms", u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        match self.request(record).await {
            // The executor responded to the probe, so it will handle the stop and enforce its timeout when it resumes.
            Err(SignalError::NoResponse) => Ok(()),
            result => result,
        }
    }

    async fn kill(&self) -> Result<(), SignalError> {
        let result = self.request(KeyValueRecord::new("kill")).await;
        if result == Err(SignalError::NoResponse) {
            // The executor is blocked on the log disk and reports the exit when that recovers. Kill the task directly
            // meanwhile.
            let start_report = self.start_report.clone();
            drop(self.blocking_pool.run(move || kill_task(&start_report)).await);
        }
        result
    }

    async fn stats(&self) -> Result<Usage, StatsError> {
        if self.has_exited() {
            return Err(StatsError::TaskExited);
        }
        let (directories, pid) = (self.cgroup_directories(), self.start_report.pid);
        let result = self.blocking_pool.run(move || usage::read(&directories, pid, std::time::Instant::now())).await;
        result.map_err(|_| StatsError::ShuttingDown)
    }

    async fn exec(&self, request: ExecRequest) -> Result<ExecSession, ExecError> {
        if self.has_exited() {
            return Err(ExecError::TaskExited);
        }
        let directories_to_join = cgroup::leaf_directories(&self.start_report.cgroups);
        let task = exec::TargetTask {
            cgroups: directories_to_join,
            start_report: self.start_report.clone(),
            state_directory: self.state_directory.clone(),
        };
        exec::start(self.executor_path.clone(), task, request, &self.runtime, &self.exec_pool).await
    }

    fn started_at(&self) -> Time {
        Time(self.start_report.started_at)
    }

    fn pid(&self) -> Option<i32> {
        Some(self.start_report.pid)
    }

    fn warnings(&self) -> watch::Receiver<TaskWarnings> {
        self.warnings.clone()
    }

    async fn destroy(&self) {
        if !self.has_exited() && self.kill().await.is_ok() {
            let mut exit = self.exit.clone();
            drop(exit.wait_for(Option::is_some).await);
        }
        let (cgroups, directory) = (self.start_report.cgroups.clone(), self.state_directory.clone());
        let removal = self.blocking_pool.run(move || {
            cgroup::remove(&cgroups);
            match fs::remove_dir_all(&directory) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            }
        });
        if let Ok(Err(error)) = removal.await {
            tracing::warn!(directory = %self.state_directory.display(), %error, "cannot remove an executor's files");
        }
    }
}
