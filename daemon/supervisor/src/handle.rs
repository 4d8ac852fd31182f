//! The handle of a task with an executor. Signals and stops use the executor's socket; statistics and exec sessions do
//! not.

use std::fs;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use async_trait::async_trait;
use nomadd_executor::cgroup;
use nomadd_executor::record::Record;
use nomadd_executor::report::Started;
use nomadd_model::Time;
use nomadd_runtime::{Pool, Runtime};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use crate::connection::{RESPONSE_TIMEOUT, Request, kill_task, signal_task};
use crate::exec::{self, ExecError, ExecRequest, ExecSession};
use crate::process::{ExitStatus, Process, SignalError, TaskConditions};
use crate::usage::{self, StatsError, Usage};

pub struct Running {
    started: Started,
    state_directory: PathBuf,
    requests: mpsc::Sender<Request>,
    exit: watch::Receiver<Option<ExitStatus>>,
    conditions: watch::Receiver<TaskConditions>,
    executor: PathBuf,
    runtime: Runtime,
    pool: Pool,
    execs: Pool,
}

impl Running {
    pub fn new(
        started: Started,
        state_directory: PathBuf,
        requests: mpsc::Sender<Request>,
        (exit, conditions): (watch::Receiver<Option<ExitStatus>>, watch::Receiver<TaskConditions>),
        executor: PathBuf,
        runtime: Runtime,
        (pool, execs): (Pool, Pool),
    ) -> Self {
        Self { started, state_directory, requests, exit, conditions, executor, runtime, pool, execs }
    }

    fn has_exited(&self) -> bool {
        self.exit.borrow().is_some()
    }

    async fn request(&self, record: Record) -> Result<(), SignalError> {
        let (answer, reply) = oneshot::channel();
        self.requests.send(Request { record, answer }).await.map_err(|_| SignalError::Ended)?;
        match timeout(RESPONSE_TIMEOUT, reply).await {
            Ok(Ok(result)) => result.map_err(|error| if self.has_exited() { SignalError::Ended } else { error }),
            Ok(Err(_)) => Err(SignalError::Ended),
            Err(_) => Err(SignalError::NoAnswer),
        }
    }

    fn directories(&self) -> Vec<PathBuf> {
        self.started.cgroups.iter().map(|cgroup| cgroup.directory.clone()).collect()
    }
}

#[async_trait]
impl Process for Running {
    fn exit(&self) -> watch::Receiver<Option<ExitStatus>> {
        self.exit.clone()
    }

    async fn signal(&self, signal: i32) -> Result<(), SignalError> {
        let mut record = Record::new("signal");
        record.push("signal", signal);
        self.request(record).await
    }

    async fn stop(&self, signal: i32, timeout: Duration) -> Result<(), SignalError> {
        // Probe with signal 0 first. A stop queued at a blocked executor would later signal the task a second time,
        // which makes some programs, such as Redis, exit without saving.
        if self.signal(0).await == Err(SignalError::NoAnswer) {
            let started = self.started.clone();
            drop(self.pool.run(move || signal_task(&started, signal)).await);
            return Err(SignalError::NoAnswer);
        }
        let mut record = Record::new("stop");
        record.push("signal", signal);
        record.push("timeout_ms", u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX));
        match self.request(record).await {
            // The executor just responded, so it will handle the stop and its deadline when it resumes.
            Err(SignalError::NoAnswer) => Ok(()),
            answer => answer,
        }
    }

    async fn kill(&self) -> Result<(), SignalError> {
        let answer = self.request(Record::new("kill")).await;
        if answer == Err(SignalError::NoAnswer) {
            // The executor is blocked on the log disk and reports the exit when that recovers. Kill the task directly
            // meanwhile.
            let started = self.started.clone();
            drop(self.pool.run(move || kill_task(&started)).await);
        }
        answer
    }

    async fn stats(&self) -> Result<Usage, StatsError> {
        if self.has_exited() {
            return Err(StatsError::Ended);
        }
        let (directories, pid) = (self.directories(), self.started.pid);
        let read = self.pool.run(move || usage::read(&directories, pid, std::time::Instant::now())).await;
        read.map_err(|_| StatsError::ShuttingDown)
    }

    async fn exec(&self, request: ExecRequest) -> Result<ExecSession, ExecError> {
        if self.has_exited() {
            return Err(ExecError::Ended);
        }
        let directories_to_join = cgroup::leaf_directories(&self.started.cgroups);
        let task = exec::Task {
            cgroups: directories_to_join,
            started: self.started.clone(),
            state: self.state_directory.clone(),
        };
        exec::start(self.executor.clone(), task, request, &self.runtime, &self.execs).await
    }

    fn started_at(&self) -> Time {
        Time(self.started.started_at)
    }

    fn pid(&self) -> Option<i32> {
        Some(self.started.pid)
    }

    fn conditions(&self) -> watch::Receiver<TaskConditions> {
        self.conditions.clone()
    }

    async fn destroy(&self) {
        if !self.has_exited() && self.kill().await.is_ok() {
            let mut exit = self.exit.clone();
            drop(exit.wait_for(Option::is_some).await);
        }
        let (cgroups, directory) = (self.started.cgroups.clone(), self.state_directory.clone());
        let removed = self.pool.run(move || {
            cgroup::remove(&cgroups);
            match fs::remove_dir_all(&directory) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
                _ => Ok(()),
            }
        });
        if let Ok(Err(error)) = removed.await {
            tracing::warn!(directory = %self.state_directory.display(), %error, "cannot remove an executor's files");
        }
    }
}
