//! The direct supervisor, which runs tasks without systemd and manages cgroups itself. It starts one executor (a
//! monitor process) per task and adopts those of an earlier agent.
//!
//! The executor is a small separate binary instead of a re-exec of nomadd. Before `main`, a 42 MB Rust program costs
//! 1.42 MB and 1.2 ms, because its relocations dirty that many pages. The executor costs 0.17 MB and 0.4 ms, half of it
//! in the dynamic loader, and 0.24 MB when its task writes logs. (PSS from smaps_rollup, 20 processes at a time, 2
//! cores, Linux 6.18.) `tests/integration/bench.rs` repeats the measurement.

use std::io;
use std::os::unix::net::UnixStream as StdStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use async_trait::async_trait;
use nomadd_executor::spec::{Cgroup, CgroupOwner};
use nomadd_runtime::{Runtime, TaskKind};

use crate::cgroup::{CgroupPlan, Cgroups, Controller, EnforcedLimits, Hierarchies};
use crate::connection::{self, Parentage};
use crate::executor_manager::{self, ExecutorManager};
use crate::process::{AdoptError, AdoptOutcome, Handle, LossReason, Supervisor};
use crate::spec::{ProcessSpec, Rlimit, TaskHandleId};
use crate::start::StartError;
use crate::sys;

/// The supervisor's configuration.
#[derive(Debug, Clone)]
pub struct SupervisorConfig {
    /// The tasks' parent cgroup, relative to the hierarchy roots (`client.cgroup_parent`).
    pub cgroup_parent: String,
    /// The executor's binary; `None` finds it in this binary's directory or through `NOMADD_EXECUTOR`.
    pub executor: Option<PathBuf>,
    /// The default resource limits of tasks: the agent's original limits, if it has raised its own.
    pub rlimits: Vec<Rlimit>,
    /// Whether task output is copied to the systemd journal.
    pub journal: JournalMode,
}

/// Whether task output is copied to the systemd journal. The log files are authoritative either way.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum JournalMode {
    /// Copy output on hosts that have a journal.
    #[default]
    FilesAndJournal,
    /// Write only the log files.
    FilesOnly,
}

impl Default for SupervisorConfig {
    fn default() -> Self {
        Self {
            cgroup_parent: "nomad.slice".to_owned(),
            executor: None,
            rlimits: Vec::new(),
            journal: JournalMode::default(),
        }
    }
}

/// An error in setting up a supervisor.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// The executor's binary is missing.
    #[error("{}; set NOMADD_EXECUTOR to use another path", nomadd_runtime::helper_binary::not_found_message("nomadd-executor", .0))]
    NoExecutor(Vec<PathBuf>),
    /// The boot ID cannot be read.
    #[error("cannot read /proc/sys/kernel/random/boot_id")]
    BootId(#[source] io::Error),
}

/// The direct supervisor. Share it through an `Arc`.
pub struct DirectSupervisor {
    executors: ExecutorManager,
    cgroups: Cgroups,
    /// The process limit of tasks that set none.
    default_pids_limit: Option<u64>,
}

/// Returns a fraction of the kernel's limit, as systemd does for units, so that a fork bomb does not starve other
/// tasks.
fn default_pids_limit() -> Option<u64> {
    const PERCENT: u64 = 15;
    let read = |name: &str| std::fs::read_to_string(format!("/proc/sys/kernel/{name}")).ok()?.trim().parse().ok();
    let kernel_limit: Option<u64> = ["pid_max", "threads-max"].into_iter().filter_map(read).min();
    kernel_limit.map(|kernel_limit| (kernel_limit * PERCENT / 100).max(1))
}

impl DirectSupervisor {
    /// Finds the executor and prepares the parent cgroups.
    pub fn new(config: &SupervisorConfig, runtime: Runtime) -> Result<Self, SetupError> {
        let executors = ExecutorManager::new(config, runtime)?;
        let cgroups = Cgroups::prepare(Hierarchies::detect(), &resolve_parent_cgroup(config));
        for (controller, reason) in cgroups.enforced_limits().missing() {
            tracing::warn!(%controller, reason, "limits of this cgroup controller are not enforced on this host");
        }
        Ok(Self { executors, cgroups, default_pids_limit: default_pids_limit() })
    }

    /// The cgroup version that limits memory: 1, 2, or 0 for none.
    pub fn cgroup_version(&self) -> u32 {
        self.cgroups.version()
    }

    /// The parent of all tasks' cgroups, relative to the hierarchies' roots: `NOMAD_PARENT_CGROUP`.
    pub fn parent_cgroup(&self) -> &Path {
        self.cgroups.parent()
    }

    async fn start_in_cgroups(&self, plan: CgroupPlan, spec: ProcessSpec) -> Result<Handle, StartError> {
        let (executor, host_info) = (self.executors.executor.clone(), self.executors.host_info());
        let spawn = self.executors.blocking_pool.run(move || {
            let spec_frame = ExecutorManager::prepare_spec_frame(
                host_info,
                executor_manager::TaskCgroups { plan, unit: None },
                &spec,
            )?;
            spawn_executor(&executor, &spec).map(|(pid, socket)| (pid, socket, spec_frame, spec))
        });
        let (executor_pid, socket, spec_frame, spec) = spawn.await.map_err(|_| StartError::ShuttingDown)??;
        match self.executors.send_spec(socket, &spec_frame, &spec, Parentage::Child).await {
            Ok(Some(handle)) => Ok(handle),
            failure => {
                let async_tasks = &self.executors.runtime.tasks;
                async_tasks.spawn(TaskKind::Supervision, async move { connection::reap(executor_pid).await });
                Err(failure.err().unwrap_or_else(|| self.executors.unexpected_exit_error()))
            }
        }
    }
}

#[async_trait]
impl Supervisor for DirectSupervisor {
    async fn start(&self, mut spec: ProcessSpec) -> Result<Handle, StartError> {
        self.executors.add_default_rlimits(&mut spec);
        if spec.cgroup_override.is_none() && self.cgroups.enforced_limits().enforces(Controller::Pids) {
            spec.limits.pids = spec.limits.pids.or(self.default_pids_limit);
        }
        let plan = self.cgroups.plan(&spec.id, &spec.limits, spec.cgroup_override.as_ref())?;
        let result = self.start_in_cgroups(plan.clone(), spec).await;
        if result.is_err() {
            self.executors.remove_planned_cgroups(plan).await;
        }
        result
    }

    async fn adopt(&self, id: &TaskHandleId, state_directory: &Path) -> Result<AdoptOutcome, AdoptError> {
        let outcome = self.executors.adopt(state_directory).await?;
        if matches!(outcome, AdoptOutcome::Lost(LossReason::NeverStarted)) {
            self.remove_leftovers(id, state_directory).await;
        }
        Ok(outcome)
    }

    async fn stop_without_executor(&self, state_directory: &Path, signal: Option<i32>, timeout: Duration) {
        self.executors.stop_without_executor(state_directory, signal, timeout).await;
    }

    async fn remove_leftovers(&self, id: &TaskHandleId, state_directory: &Path) {
        self.executors.kill_task(state_directory).await;
        let task_cgroup = |directory| Cgroup { directory, owner: CgroupOwner::Task, settings: Vec::new() };
        let cgroups: Vec<_> = self.cgroups.directories(id).into_iter().map(task_cgroup).collect();
        self.executors.remove_task_state(id, cgroups, state_directory).await;
    }

    fn enforced_limits(&self) -> &EnforcedLimits {
        self.cgroups.enforced_limits()
    }
}

/// Returns the tasks' parent cgroup. A non-root agent may use its own delegated cgroup.
fn resolve_parent_cgroup(config: &SupervisorConfig) -> String {
    let text = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    match text.lines().find_map(|line| line.strip_prefix("0::/")) {
        Some(agent_cgroup) if sys::effective_uid() != 0 => {
            format!("{agent_cgroup}/{}", config.cgroup_parent.trim_matches('/'))
        }
        _ => config.cgroup_parent.clone(),
    }
}

/// The blocking part of a start: spawns the executor as a child process.
fn spawn_executor(executor: &Path, spec: &ProcessSpec) -> Result<(i32, StdStream), StartError> {
    let spawn_error = |source| StartError::Executor { executor: executor.to_owned(), source };
    let (agent_socket, executor_socket) = executor_manager::control_sockets().map_err(spawn_error)?;
    let arguments = [executor_manager::executor_name(spec), &spec.id.to_string()];
    let pid = sys::spawn(executor, &arguments, &[None, None, None, Some(&executor_socket)]).map_err(spawn_error)?;
    Ok((pid, agent_socket))
}
