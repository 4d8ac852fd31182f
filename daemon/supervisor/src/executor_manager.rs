//! Manages executors, the monitor processes of tasks: their specification, the start handshake, task handles, and
//! adoption from state directories after an agent restart.
//!
//! There are two supervisors: `direct` spawns executors itself and `systemd` starts them as units. Everything else is
//! here, so either supervisor can adopt the other's tasks.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::net::UnixStream as StdStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nomadd_executor::report::{StartFailure, StartReport, StartStage};
use nomadd_executor::spec::{Cgroup, CgroupCreator, Command, JournalSpec, LogFiles, TaskSpec, UnitSpec};
use nomadd_executor::{EXIT_FILE, LAUNCHER_NAME, READ_ONLY_REEXEC_ARGV0, STATE_FILE, cgroup, process};
use nomadd_runtime::{Backoff, BlockingPool, Runtime, TaskKind};
use tokio::io::AsyncWriteExt;
use tokio::net::UnixStream;
use tokio::net::unix::OwnedWriteHalf;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use crate::cgroup::CgroupPlan;
use crate::connection::{
    self, Connection, ExecutorRequest, Parentage, RESPONSE_TIMEOUT, RecordReader, WARNING_INTERVAL,
};
use crate::direct::{JournalMode, SetupError, SupervisorConfig};
use crate::handle::ExecutorProcess;
use crate::process::{AdoptError, AdoptOutcome, ExitStatus, Handle, LossReason, TaskWarnings};
use crate::spec::{self, ProcessSpec, Rlimit, TaskHandleId};
use crate::start::StartError;
use crate::{container, locate, sys, users};

/// The number of threads for the blocking part of starts, which takes about a millisecond.
const START_THREADS: usize = 8;
/// The number of exec sessions that can start concurrently.
const EXEC_THREADS: usize = 32;
/// How long a dead executor's processes may take to exit before the task is adopted as still running. It exceeds the
/// time spent on removing a cgroup.
const ORPHANS_TIMEOUT: Duration = Duration::from_secs(5);

/// How long unreadable state files are retried, unless the cause is a lack of kernel resources. A broken disk does not
/// recover, and its task would count as running forever.
const UNREADABLE_TIMEOUT: Duration = Duration::from_secs(600);

/// The journal's native socket.
pub const JOURNAL_SOCKET: &str = "/run/systemd/journal/socket";

/// The state shared by both supervisors.
pub struct ExecutorManager {
    /// The executor's binary.
    pub executor: PathBuf,
    boot_id: String,
    journal: JournalMode,
    rlimits: Vec<Rlimit>,
    /// The clock, random source and async task registry.
    pub runtime: Runtime,
    /// Threads for blocking work. They are separate from the runtime's, so that starts do not wait for the scheduler.
    pub blocking_pool: BlockingPool,
    /// Separate threads for exec sessions, so that one blocked on an unresponsive directory does not delay task starts.
    exec_pool: BlockingPool,
}

/// Host information that every executor receives.
pub struct HostInfo {
    executor: PathBuf,
    boot_id: String,
    journal: JournalMode,
}

/// The task's cgroups, grouped by their creator.
pub struct TaskCgroups {
    /// The cgroups that the agent creates or the job names.
    pub plan: CgroupPlan,
    /// The executor's systemd unit.
    pub unit: Option<UnitSpec>,
}

/// The result of probing a state directory.
pub enum ProbeResult {
    /// The task is running.
    Running(Handle),
    /// It has exited.
    Exited(ExitStatus),
    /// It was started, and its executor does not respond.
    Unresponsive(StartReport),
    /// It was never started.
    NotStarted,
}

impl ExecutorManager {
    /// Finds the executor, and warns if the launcher (the helper program that creates containers) is missing.
    pub fn new(config: &SupervisorConfig, runtime: Runtime) -> Result<Self, SetupError> {
        let executor = locate::find_executor(config.executor.as_deref()).map_err(SetupError::NoExecutor)?;
        if let Err(searched) = locate::find_launcher(&executor) {
            let reason = nomadd_runtime::helper_binary::not_found_message(LAUNCHER_NAME, &searched);
            tracing::warn!("containers, the exec and java drivers and volumes will not work: {reason}");
        }
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").map_err(SetupError::BootId)?;
        let (boot_id, rlimits) = (boot_id.trim().to_owned(), config.rlimits.clone());
        let (blocking_pool, exec_pool) =
            (BlockingPool::with_threads(START_THREADS), BlockingPool::with_threads(EXEC_THREADS));
        Ok(Self { executor, boot_id, journal: config.journal, rlimits, runtime, blocking_pool, exec_pool })
    }

    /// Adds the resource limits that the task did not set itself.
    pub fn add_default_rlimits(&self, spec: &mut ProcessSpec) {
        let configured: BTreeSet<u32> = spec.rlimits.iter().map(|limit| limit.resource).collect();
        spec.rlimits.extend(self.rlimits.iter().filter(|limit| !configured.contains(&limit.resource)));
    }

    /// Encodes the executor's specification as a frame, and creates the state directory and the task's own cgroups.
    /// Blocking.
    pub fn prepare_spec_frame(
        host_info: HostInfo,
        cgroups: TaskCgroups,
        spec: &ProcessSpec,
    ) -> Result<Vec<u8>, StartError> {
        if spec.container.is_some() || !spec.mounts.is_empty() {
            locate::find_launcher(&host_info.executor).map_err(StartError::NoLauncher)?;
        }
        let user = spec.user.as_deref().map(users::lookup).transpose()?;
        // An agent that is not root may still name its own user.
        let user = user.filter(|user| sys::effective_uid() == 0 || user.uid != sys::effective_uid());
        let state_error = |source| StartError::StateDirectory { directory: spec.state_directory.clone(), source };
        DirBuilder::new().recursive(true).mode(0o700).create(&spec.state_directory).map_err(state_error)?;
        container::persist_namespaces(spec).map_err(state_error)?;
        let logs = if spec.log.disabled {
            None
        } else {
            Some(LogFiles {
                directory: spec.log.directory.clone(),
                task: spec.log.task.clone(),
                max_files: spec.log.max_files,
                max_file_size: spec.log.max_file_size_bytes,
            })
        };
        let journal = (host_info.journal == JournalMode::FilesAndJournal).then(|| JournalSpec {
            socket: JOURNAL_SOCKET.into(),
            identifier: spec::to_single_line(&spec.id.task),
            // A unit sets these fields itself, also for messages that the task sends to the journal directly.
            fields: if cgroups.unit.is_some() { Vec::new() } else { spec.labels.journal_fields(&spec.id) },
        });
        cgroups.plan.create(&spec.limits)?;
        let task = TaskSpec {
            state_directory: spec.state_directory.clone(),
            command: Command {
                program: spec.program.clone(),
                argv: spec.argv.clone(),
                env: spec.env.iter().map(|(name, value)| format!("{name}={value}").into()).collect(),
                working_directory: spec.working_directory.clone(),
                user: user.map(|user| user.credentials()),
                oom_score_adj: spec.oom_score_adj,
                umask: spec.umask,
                rlimits: spec.rlimits.iter().map(|limit| (limit.resource, limit.soft, limit.hard)).collect(),
                network_namespace: spec.network_namespace.clone(),
                nice: spec.limits.nice,
            },
            container: spec.container.clone(),
            mounts: spec.mounts.clone(),
            cgroups: cgroups.plan.cgroups,
            cgroup_creator: CgroupCreator::Agent,
            unit: cgroups.unit,
            logs,
            journal,
            kill_signal: spec.kill_signal,
            kill_timeout_ms: u64::try_from(spec.kill_timeout.as_millis()).unwrap_or(u64::MAX),
            boot_id: host_info.boot_id,
        };
        Ok(task.to_record().encode_frame())
    }

    /// Returns the host information for executors.
    pub fn host_info(&self) -> HostInfo {
        HostInfo { executor: self.executor.clone(), boot_id: self.boot_id.clone(), journal: self.journal }
    }

    /// Sends the specification and waits for the executor's response. Returns `None` if it exits without one.
    pub async fn send_spec(
        &self,
        socket: StdStream,
        frame: &[u8],
        spec: &ProcessSpec,
        parentage: Parentage,
    ) -> Result<Option<Handle>, StartError> {
        let executor_error = |source| StartError::Executor { executor: self.executor.clone(), source };
        let (read_half, mut writer) = UnixStream::from_std(socket).map_err(executor_error)?.into_split();
        let mut reader = RecordReader::new(read_half);
        // The executor also responds if it cannot read the whole frame.
        drop(writer.write_all(frame).await);
        let Some(record) = reader.next().await.map_err(executor_error)? else { return Ok(None) };
        if record.kind() == "started" {
            let start_report =
                StartReport::from_record(&record).map_err(|error| StartError::Refused(error.to_string()))?;
            return Ok(Some(self.attach(reader, writer, start_report, spec.state_directory.clone(), parentage)));
        }
        let failure = StartFailure::from_record(&record).unwrap_or_else(|error| StartFailure {
            stage: StartStage::Spec,
            errno: 0,
            context: error.to_string(),
        });
        Err(StartError::from_report(failure, spec))
    }

    /// Removes the cgroups that were created for a task that then did not start.
    pub async fn remove_planned_cgroups(&self, plan: CgroupPlan) {
        drop(self.blocking_pool.run(move || cgroup::remove(&plan.cgroups)).await);
    }

    /// Returns the error for an executor that exited without a response.
    pub fn unexpected_exit_error(&self) -> StartError {
        StartError::Executor { executor: self.executor.clone(), source: io::ErrorKind::UnexpectedEof.into() }
    }

    fn attach(
        &self,
        reader: RecordReader,
        writer: OwnedWriteHalf,
        start_report: StartReport,
        state_directory: PathBuf,
        parentage: Parentage,
    ) -> Handle {
        let (requests, request_rx) = mpsc::channel(16);
        let ((exit_tx, exit_rx), (warnings_tx, warnings_rx)) =
            (watch::channel(None), watch::channel(TaskWarnings::default()));
        let handle = self.new_handle(start_report.clone(), state_directory.clone(), requests, (exit_rx, warnings_rx));
        let (clock, blocking_pool) = (self.runtime.clock.clone(), self.blocking_pool.clone());
        let connection = Connection { reader, writer, start_report, state_directory, parentage, clock, blocking_pool };
        self.runtime.tasks.spawn(TaskKind::Supervision, connection.run(request_rx, exit_tx, warnings_tx));
        handle
    }

    fn new_handle(
        &self,
        start_report: StartReport,
        state_directory: PathBuf,
        requests: mpsc::Sender<ExecutorRequest>,
        receivers: (watch::Receiver<Option<ExitStatus>>, watch::Receiver<TaskWarnings>),
    ) -> Handle {
        let (executor, runtime) = (self.executor.clone(), self.runtime.clone());
        let pools = (self.blocking_pool.clone(), self.exec_pool.clone());
        Handle::new(ExecutorProcess::new(start_report, state_directory, requests, receivers, executor, runtime, pools))
    }

    /// Probes a state directory once.
    pub async fn probe(&self, state_directory: &Path) -> Result<ProbeResult, AdoptError> {
        if let Ok(stream) = connection::connect(state_directory).await {
            let (read_half, writer) = stream.into_split();
            let mut reader = RecordReader::new(read_half);
            if let Ok(Ok(Some(record))) = timeout(RESPONSE_TIMEOUT, reader.next()).await {
                let path = state_directory.join(nomadd_executor::SOCKET_FILE);
                let start_report =
                    StartReport::from_record(&record).map_err(|source| AdoptError::NewerVersion { path, source })?;
                let state_directory = state_directory.to_owned();
                return Ok(ProbeResult::Running(self.attach(
                    reader,
                    writer,
                    start_report,
                    state_directory,
                    Parentage::NotChild,
                )));
            }
        }
        let directory = state_directory.to_owned();
        let read_files = move || {
            let state_path = |name: &str| directory.join(name);
            let read_error = |path: PathBuf| |source| AdoptError::Read { path, source };
            if let Some(exit_report) =
                connection::read_exit_report(&directory).map_err(read_error(state_path(EXIT_FILE)))?
            {
                return Ok(ProbeResult::Exited(connection::exit_status(exit_report)));
            }
            let path = state_path(STATE_FILE);
            let start_report = connection::read_record(&path, StartReport::from_record).map_err(read_error(path))?;
            Ok(start_report.map_or(ProbeResult::NotStarted, ProbeResult::Unresponsive))
        };
        self.blocking_pool.run(read_files).await.map_err(|_| AdoptError::ShuttingDown)?
    }

    /// Retries the probe while the files cannot be read, for example with too many open files. Such an error reveals
    /// nothing about the task, and giving up would get it killed.
    async fn probe_with_retry(&self, state_directory: &Path) -> Result<ProbeResult, AdoptError> {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        let mut next_warning = Instant::now();
        let deadline = Instant::now() + UNREADABLE_TIMEOUT;
        let is_transient = |error: &io::Error| match error.raw_os_error() {
            // The file was read but is malformed.
            None => false,
            Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM) => true,
            Some(_) => Instant::now() < deadline,
        };
        loop {
            let (path, error) = match self.probe(state_directory).await {
                Err(AdoptError::Read { path, source }) if is_transient(&source) => (path, source),
                result => return result,
            };
            if Instant::now() >= next_warning {
                tracing::warn!(%error, path = %path.display(), "cannot read a task's state; retrying");
                next_warning = Instant::now() + WARNING_INTERVAL;
            }
            backoff.sleep().await;
        }
    }

    /// Probes until the task's state is known, and kills the processes of a dead executor.
    pub async fn adopt(&self, state_directory: &Path) -> Result<AdoptOutcome, AdoptError> {
        let mut next_warning = Instant::now() + RESPONSE_TIMEOUT;
        loop {
            match self.probe_with_retry(state_directory).await? {
                ProbeResult::Running(handle) => return Ok(AdoptOutcome::Running(handle)),
                ProbeResult::Exited(status) => return Ok(AdoptOutcome::Exited(status)),
                ProbeResult::NotStarted => return Ok(AdoptOutcome::Lost(LossReason::NeverStarted)),
                ProbeResult::Unresponsive(start_report) if start_report.boot_id != self.boot_id => {
                    return Ok(AdoptOutcome::Lost(LossReason::Rebooted));
                }
                ProbeResult::Unresponsive(start_report) => {
                    // The executor may have closed its socket just before exiting, in which case the exit file exists.
                    // Or it may be blocked on a disk while the task keeps running, and nothing else can supervise the
                    // task.
                    if process::may_be_running(start_report.executor_pid, start_report.executor_start_ticks) {
                        sleep(Duration::from_millis(20)).await;
                        if Instant::now() >= next_warning {
                            let (pid, dir) = (start_report.executor_pid, state_directory.display());
                            tracing::warn!(pid, %dir, "a task's executor does not respond; still waiting");
                            next_warning = Instant::now() + WARNING_INTERVAL;
                        }
                        continue;
                    }
                    match self.probe_with_retry(state_directory).await {
                        Ok(ProbeResult::Exited(status)) => return Ok(AdoptOutcome::Exited(status)),
                        Ok(ProbeResult::Running(handle)) => return Ok(AdoptOutcome::Running(handle)),
                        _ => {}
                    }
                    return Ok(self.kill_orphans(start_report, state_directory.to_owned()).await);
                }
            }
        }
    }

    /// Kills the processes of a dead executor. While any is stuck in the kernel, the task is adopted as running, so
    /// that it does not restart and the allocation's other tasks need not wait.
    async fn kill_orphans(&self, start_report: StartReport, state_directory: PathBuf) -> AdoptOutcome {
        let (exit_tx, mut exit_rx) = watch::channel(None);
        let (pool, clock, orphan_report) =
            (self.blocking_pool.clone(), self.runtime.clock.clone(), start_report.clone());
        self.runtime.tasks.spawn(TaskKind::Supervision, async move {
            let status = connection::kill_without_executor(&pool, &clock, &orphan_report).await;
            exit_tx.send_replace(Some(status));
        });
        let has_exited =
            timeout(ORPHANS_TIMEOUT, exit_rx.wait_for(Option::is_some)).await.is_ok_and(|result| result.is_ok());
        if has_exited {
            return AdoptOutcome::Lost(LossReason::ExecutorDied);
        }
        // With the receiver dropped, every request fails with `TaskExited`.
        let (requests, _) = mpsc::channel(1);
        AdoptOutcome::Running(self.new_handle(
            start_report,
            state_directory,
            requests,
            (exit_rx, watch::channel(TaskWarnings::default()).1),
        ))
    }

    /// Stops a task without its executor: signals it, kills it after `kill_timeout`, and waits until no process
    /// remains.
    pub async fn stop_without_executor(&self, state_directory: &Path, signal: Option<i32>, kill_timeout: Duration) {
        let path = state_directory.join(STATE_FILE);
        let read_result =
            self.blocking_pool.run(move || connection::read_record(&path, StartReport::from_record)).await;
        let Ok(Ok(Some(start_report))) = read_result else { return };
        if start_report.boot_id != self.boot_id {
            return;
        }
        if let Some(signal) = signal {
            connection::signal_task(&start_report, signal);
        }
        let exited = async {
            while process::is_running(start_report.pid, start_report.start_ticks) {
                sleep(Duration::from_millis(20)).await;
            }
        };
        drop(timeout(kill_timeout, exited).await);
        connection::kill_orphans(&self.blocking_pool, &start_report).await;
    }

    /// Kills a task, through its executor if possible, because that also reaches processes without a cgroup.
    pub async fn kill_task(&self, state_directory: &Path) {
        match self.probe(state_directory).await {
            Ok(ProbeResult::Running(handle)) => handle.destroy().await,
            Ok(ProbeResult::Unresponsive(start_report)) if start_report.boot_id == self.boot_id => {
                let kill = self.blocking_pool.run(move || {
                    connection::kill_task(&start_report);
                    cgroup::remove(&start_report.cgroups);
                });
                drop(kill.await);
            }
            _ => {}
        }
    }

    /// Kills and removes these cgroups, and removes the state directory.
    pub async fn remove_task_state(&self, id: &TaskHandleId, cgroups: Vec<Cgroup>, state_directory: &Path) {
        let state_directory = state_directory.to_owned();
        let removal = self.blocking_pool.run(move || {
            if cgroups.iter().any(|cgroup| cgroup.directory.exists()) {
                cgroup::kill(&cgroups);
                cgroup::remove(&cgroups);
            }
            // An executor whose agent is gone may still write there before it exits.
            for _ in 0..100 {
                match fs::remove_dir_all(&state_directory) {
                    Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => {
                        std::thread::sleep(Duration::from_millis(10));
                    }
                    Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                    _ => return Ok(()),
                }
            }
            Err(io::ErrorKind::DirectoryNotEmpty.into())
        });
        if let Ok(Err(error)) = removal.await {
            tracing::warn!(%id, %error, "cannot remove the executor's files of a removed task");
        }
    }
}

/// Returns the executor's `argv[0]`. For a container, the name makes it first re-execute itself from a read-only mount.
pub fn executor_name(spec: &ProcessSpec) -> &'static str {
    if spec.container.is_some() { READ_ONLY_REEXEC_ARGV0 } else { "nomadd-executor" }
}

/// Creates an executor's connection. Returns the agent's non-blocking end and the executor's end.
pub fn control_sockets() -> io::Result<(StdStream, OwnedFd)> {
    let (agent_socket, executor_socket) = StdStream::pair()?;
    agent_socket.set_nonblocking(true)?;
    Ok((agent_socket, executor_socket.into()))
}
