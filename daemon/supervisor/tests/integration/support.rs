//! Test fixtures: a directory, a supervisor with its own parent cgroup, and specifications of shell tasks.

use std::collections::BTreeMap;
use std::fs;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use nomadd_executor::cgroup;
use nomadd_executor::spec::{Cgroup, CgroupOwner};
use nomadd_runtime::Runtime;
use nomadd_supervisor::{
    DirectSupervisor, ExitStatus, Handle, Limits, LogSpec, ProcessSpec, StartError, Supervisor, SupervisorConfig,
    TaskHandleId, TaskLabels,
};

/// A timeout that no passing test reaches.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Builds the executor (a task's monitor process) and the launcher (which creates containers) once, because cargo does
/// not build other packages' binaries for tests.
pub fn executor_path() -> PathBuf {
    static EXECUTOR_PATH: OnceLock<PathBuf> = OnceLock::new();
    let build = || {
        if let Some(explicit_path) = std::env::var_os("NOMADD_EXECUTOR") {
            return PathBuf::from(explicit_path);
        }
        let program = std::env::current_exe().unwrap();
        let target_dir = program.parent().unwrap().parent().unwrap();
        // Under the `ci` profile, `make test` has already built the binary, and other tests are using it.
        if !target_dir.ends_with("ci") {
            let mut cargo = Command::new(env!("CARGO"));
            cargo.args(["build", "--quiet", "--bins", "--package", "nomadd-executor", "--package", "nomadd-launcher"]);
            if !cfg!(debug_assertions) {
                cargo.arg("--release");
            }
            assert!(cargo.current_dir(env!("CARGO_MANIFEST_DIR")).status().unwrap().success());
        }
        let path = target_dir.join("nomadd-executor");
        assert!(path.is_file(), "no {}", path.display());
        path
    };
    EXECUTOR_PATH.get_or_init(build).clone()
}

/// One test's directory and supervisor, cleaned up on drop.
pub struct TestSupervisor {
    pub temp_dir: PathBuf,
    pub cgroup_parent: String,
    pub supervisor: DirectSupervisor,
    cleanup_on_drop: bool,
}

impl TestSupervisor {
    pub fn new() -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(0);
        let name = format!("nomadd-test-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
        let mut host = Self::open(std::env::temp_dir().join(&name), &name);
        host.cleanup_on_drop = true;
        host
    }

    /// Opens the same directory and cgroup as another agent would.
    pub fn open(temp_dir: PathBuf, cgroup_parent: &str) -> Self {
        fs::create_dir_all(temp_dir.join("logs")).unwrap();
        let config = SupervisorConfig {
            cgroup_parent: cgroup_parent.to_owned(),
            executor: Some(executor_path()),
            ..SupervisorConfig::default()
        };
        let supervisor = DirectSupervisor::new(&config, Runtime::with_blocking_threads(2)).unwrap();
        Self { temp_dir, cgroup_parent: cgroup_parent.to_owned(), supervisor, cleanup_on_drop: false }
    }

    /// Simulates an agent restart.
    pub fn restarted(&self) -> Self {
        Self::open(self.temp_dir.clone(), &self.cgroup_parent)
    }

    pub fn task_id(task: &str) -> TaskHandleId {
        TaskHandleId::new("0a1b2c3d-1111-2222-3333-444455556666", task)
    }

    pub fn state_directory(&self, task: &str) -> PathBuf {
        self.temp_dir.join("state").join(task)
    }

    pub fn spec(&self, task: &str, script: &str) -> ProcessSpec {
        ProcessSpec {
            id: Self::task_id(task),
            labels: TaskLabels::default(),
            program: "/bin/sh".into(),
            argv: vec!["sh".into(), "-c".into(), script.into()],
            env: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
            user: None,
            working_directory: self.temp_dir.clone(),
            container: None,
            mounts: Vec::new(),
            log: LogSpec {
                directory: self.temp_dir.join("logs"),
                task: task.to_owned(),
                max_files: 10,
                max_file_size_bytes: 10 << 20,
                disabled: false,
            },
            limits: Limits { cpu_shares: 100, ..Limits::default() },
            cgroup_override: None,
            oom_score_adj: 0,
            rlimits: Vec::new(),
            network_namespace: None,
            umask: 0o022,
            state_directory: self.state_directory(task),
            kill_signal: 2,
            kill_timeout: TIMEOUT,
        }
    }

    pub async fn start(&self, task: &str, script: &str) -> Handle {
        self.supervisor.start(self.spec(task, script)).await.unwrap()
    }

    pub async fn start_error(&self, spec: ProcessSpec) -> StartError {
        let error = with_timeout(self.supervisor.start(spec.clone())).await.unwrap_err();
        assert!(self.cgroups(&spec.id.task).is_empty(), "a failed start leaves no cgroup");
        error
    }

    /// Returns the content of a task's stdout or stderr from all its log files.
    pub fn log(&self, task: &str, stream: nomadd_supervisor::logs::OutputStream) -> String {
        let files = nomadd_supervisor::logs::list(&self.temp_dir.join("logs"), task, stream).unwrap();
        files.iter().map(|file| fs::read_to_string(&file.path).unwrap()).collect()
    }

    pub fn stdout(&self, task: &str) -> String {
        self.log(task, nomadd_supervisor::logs::OutputStream::Stdout)
    }

    /// Returns true and prints a notice if cgroups are unavailable.
    pub fn skip_without_cgroups(&self) -> bool {
        let is_unavailable = self.supervisor.cgroup_version() == 0;
        if is_unavailable {
            eprintln!("SKIPPED: cannot create cgroups on this host");
        }
        is_unavailable
    }

    /// The cgroup directories of a task that exist.
    pub fn cgroups(&self, task: &str) -> Vec<PathBuf> {
        let name = Path::new(&self.cgroup_parent).join(Self::task_id(task).cgroup_name());
        self.hierarchy_roots().into_iter().map(|root| root.join(&name)).filter(|path| path.is_dir()).collect()
    }

    /// Lists the processes in the task's cgroups.
    pub fn cgroup_pids(&self, task: &str) -> Vec<i32> {
        let mut pids: Vec<i32> = self
            .cgroups(task)
            .iter()
            .flat_map(|path| parse_numbers(&fs::read_to_string(path.join("cgroup.procs")).unwrap_or_default()))
            .collect();
        pids.sort_unstable();
        pids.dedup();
        pids
    }

    fn hierarchy_roots(&self) -> Vec<PathBuf> {
        let hierarchies = nomadd_supervisor::cgroup::Hierarchies::detect();
        hierarchies.roots().map(Path::to_owned).collect()
    }
}

impl Drop for TestSupervisor {
    fn drop(&mut self) {
        if !self.cleanup_on_drop {
            return;
        }
        // A failed test leaves its tasks running.
        let task_cgroup = |directory| Cgroup { directory, owner: CgroupOwner::Task, settings: Vec::new() };
        for root in self.hierarchy_roots() {
            let parent = root.join(&self.cgroup_parent);
            let tasks = fs::read_dir(&parent).into_iter().flatten().flatten().map(|entry| entry.path());
            cgroup::remove(&tasks.filter(|path| path.is_dir()).map(task_cgroup).collect::<Vec<_>>());
            drop(fs::remove_dir(parent));
        }
        drop(fs::remove_dir_all(&self.temp_dir));
    }
}

/// Creates an executable. A child process writes it, because a process forked by another test could inherit the write
/// descriptor and make execution fail with `ETXTBSY`.
pub fn write_executable(path: &Path, content: &[u8]) {
    let temp_file = path.with_extension("draft");
    fs::write(&temp_file, content).unwrap();
    assert!(Command::new("install").args(["-m", "755"]).arg(&temp_file).arg(path).status().unwrap().success());
}

pub fn parse_numbers(text: &str) -> Vec<i32> {
    text.split_whitespace().filter_map(|number| number.parse().ok()).collect()
}

pub async fn with_timeout<T>(future: impl Future<Output = T>) -> T {
    tokio::time::timeout(TIMEOUT, future).await.expect("timed out")
}

pub async fn wait_for_exit(handle: &Handle) -> ExitStatus {
    with_timeout(handle.wait()).await
}

/// Polls until the condition holds.
pub async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < TIMEOUT, "timed out waiting until {description}");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Returns whether a process is running and not a zombie.
pub fn is_alive(pid: i32) -> bool {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
}
