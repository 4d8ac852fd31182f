//! Operations on a task's cgroups: create, configure, join, kill, read usage and remove.
//!
//! The executor (the per-task monitor process) performs them for its task. The supervisor (the part of the agent that
//! starts executors) cleans up after an executor that died, and chooses the hierarchies and values
//! (`nomadd-supervisor`, `cgroup.rs`). "Unit" means the systemd unit that holds the executor and its task.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::process;
use crate::report::{StartFailure, StartStage};
use crate::spec::{Cgroup, CgroupOwner, SettingRequirement};

/// Creates the task's own cgroups and writes their settings. Cgroups of the same name from an earlier run are killed
/// and removed first, so that their processes and memory counters do not carry over.
pub fn create(cgroups: &[Cgroup]) -> Result<(), StartFailure> {
    for cgroup in cgroups {
        let directory = &cgroup.directory;
        if cgroup.owner == CgroupOwner::Task {
            match fs::create_dir(directory) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    // Killed processes may take seconds to exit, and the earlier run's executor kills everything in the
                    // cgroup.
                    for _ in 0..3 {
                        remove(std::slice::from_ref(cgroup));
                        match fs::create_dir(directory) {
                            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                                return Err(StartFailure::from_io_at_path(StartStage::Cgroup, &error, directory));
                            }
                            // The remaining processes cannot be killed.
                            Err(_) => break,
                            Ok(()) => std::thread::sleep(Duration::from_millis(5)),
                        }
                        // The earlier executor may be removing the same path concurrently.
                        if directory.exists() {
                            break;
                        }
                    }
                }
                Err(error) => return Err(StartFailure::from_io_at_path(StartStage::Cgroup, &error, directory)),
                Ok(()) => {}
            }
        }
        for (file, value, requirement) in &cgroup.settings {
            let path = directory.join(file);
            let result = write(&path, value);
            if let (Err(error), SettingRequirement::Required) = (result, requirement) {
                return Err(StartFailure::from_io(
                    StartStage::Cgroup,
                    &error,
                    format_args!("{} = {value}", path.display()),
                ));
            }
        }
    }
    Ok(())
}

/// The inode numbers of a task's cgroups. A path is not enough, because a later run of the task recreates its cgroups
/// there.
#[derive(Debug, Default)]
pub struct CgroupIdentity(Vec<(PathBuf, u64)>);

impl CgroupIdentity {
    /// Records the identity of newly created cgroups.
    pub fn capture(cgroups: &[Cgroup]) -> Self {
        let path_and_inode = |cgroup: &Cgroup| Some((cgroup.directory.clone(), inode(&cgroup.directory)?));
        Self(task_owned(cgroups).filter_map(path_and_inode).collect())
    }

    /// Drops the cgroups that are gone or now belong to another run.
    pub fn retain(&self, cgroups: &mut Vec<Cgroup>) {
        cgroups.retain(|cgroup| cgroup.owner != CgroupOwner::Task || self.is_same(&cgroup.directory));
    }

    /// Like `remove`, but skips cgroups that another run has recreated.
    pub fn remove(&self, cgroups: &[Cgroup]) {
        remove_while(cgroups, |directory| self.is_same(directory));
    }

    fn is_same(&self, directory: &Path) -> bool {
        let recorded = self.0.iter().find(|(path, _)| path == directory);
        recorded.is_some_and(|(path, recorded_inode)| inode(path) == Some(*recorded_inode))
    }
}

fn inode(directory: &Path) -> Option<u64> {
    fs::metadata(directory).ok().map(|metadata| metadata.ino())
}

/// Returns the path and a descriptor of the v2 cgroup to clone a child into.
pub fn cgroup_to_clone_into(cgroups: &[Cgroup]) -> Option<(&Path, OwnedFd)> {
    let mut joinable = cgroups.iter().filter(|cgroup| cgroup.owner != CgroupOwner::Unit);
    let cgroup = joinable.find(|cgroup| cgroup.directory.join("cgroup.events").exists())?;
    let descriptor = File::open(&cgroup.directory).ok()?;
    Some((&cgroup.directory, OwnedFd::from(descriptor)))
}

/// Returns the cgroups that a process must join, omitting any that is an ancestor of another.
pub fn leaf_directories(cgroups: &[Cgroup]) -> Vec<PathBuf> {
    let has_child = |parent: &Path| cgroups.iter().any(|candidate| candidate.directory.parent() == Some(parent));
    cgroups.iter().map(|cgroup| &cgroup.directory).filter(|directory| !has_child(directory)).cloned().collect()
}

/// Moves the calling process, which must be single-threaded, into each cgroup.
///
/// On cgroup v1 this writes to `tasks`. Writing to `cgroup.procs` takes a lock against all forks on the host, which
/// costs 10 ms or more (measured on Linux 6.18 with two loaded cores).
pub fn join<'a>(directories: impl Iterator<Item = &'a Path>) -> Result<(), StartFailure> {
    for directory in directories {
        let mut path = directory.join("tasks");
        let mut result = write(&path, "0");
        if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            path = directory.join("cgroup.procs");
            result = write(&path, "0");
        }
        result.map_err(|error| StartFailure::from_io_at_path(StartStage::Cgroup, &error, path))?;
    }
    Ok(())
}

/// Joins the cgroups of the task whose main process is `pid`.
///
/// A container that runs systemd or Docker moves into a child cgroup and enables controllers. Version 2 then allows no
/// process in the parent, so the cgroup of the main process is joined instead.
pub fn join_task(directories: &[PathBuf], pid: i32) -> Result<(), StartFailure> {
    for directory in directories {
        match join([directory.as_path()].into_iter()) {
            Err(error) if error.errno == libc::EBUSY => {
                let nested = list_tree(directory)
                    .into_iter()
                    .find(|descendant| direct_pids(descendant).contains(&pid))
                    .ok_or(error)?;
                join([nested.as_path()].into_iter())?;
            }
            result => result?,
        }
    }
    Ok(())
}

/// Lists the processes in a cgroup and its descendants.
pub fn processes(directory: &Path) -> Vec<i32> {
    list_tree(directory).iter().flat_map(|directory| direct_pids(directory)).collect()
}

/// Process limits that are raised during container creation, which can need more processes than the task is allowed.
pub struct RaisedPidsLimits(Vec<(PathBuf, u64)>);

impl RaisedPidsLimits {
    /// Raises the limits of the task and of its unit that are below `needed`.
    pub fn raise_to(needed: u64, cgroups: &[Cgroup]) -> Self {
        let files = cgroups
            .iter()
            .filter(|cgroup| cgroup.owner != CgroupOwner::Shared)
            .map(|cgroup| cgroup.directory.join("pids.max"));
        let raise = |file: PathBuf| {
            let limit = fs::read_to_string(&file).ok()?.trim().parse().ok().filter(|limit| *limit < needed)?;
            write(&file, &needed.to_string()).ok().map(|()| (file, limit))
        };
        Self(files.filter_map(raise).collect())
    }

    /// Restores the original limits.
    pub fn restore(self) -> Result<(), StartFailure> {
        for (file, limit) in self.0 {
            write(&file, &limit.to_string())
                .map_err(|error| StartFailure::from_io_at_path(StartStage::Cgroup, &error, file))?;
        }
        Ok(())
    }
}

/// Kills every process in the task's own cgroups and reports whether there were any.
pub fn kill(cgroups: &[Cgroup]) -> KillOutcome {
    let mut outcome = KillOutcome::NoProcesses;
    for cgroup in task_owned(cgroups) {
        let pids = processes(&cgroup.directory);
        if pids.is_empty() {
            continue;
        }
        let killed = match write(&cgroup.directory.join("cgroup.kill"), "1") {
            Ok(()) => KillOutcome::Signalled,
            Err(_) => kill_all(pids),
        };
        outcome = outcome.max(killed);
    }
    outcome
}

/// Kills the given processes and reports whether there were any.
pub fn kill_all(pids: Vec<i32>) -> KillOutcome {
    let kill = |pid| match process::kill(pid, libc::SIGKILL) {
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => KillOutcome::PermissionDenied,
        _ => KillOutcome::Signalled,
    };
    pids.into_iter().map(kill).max().unwrap_or(KillOutcome::NoProcesses)
}

/// Opens `pids.events`, which counts forks denied by the task's process limit. Returns `None` without such a limit.
pub fn pids_events(cgroups: &[Cgroup]) -> Option<File> {
    let mut task_cgroups = cgroups.iter().filter(|cgroup| cgroup.owner != CgroupOwner::Shared);
    task_cgroups.find_map(|cgroup| File::open(cgroup.directory.join("pids.events")).ok())
}

/// Returns whether the kernel has denied a fork. Reading the file also resets its poll notification.
pub fn has_hit_pids_limit(mut pids_events: &File) -> io::Result<bool> {
    let mut text = String::new();
    pids_events.rewind()?;
    pids_events.read_to_string(&mut text)?;
    Ok(text.lines().any(|line| line.strip_prefix("max ").is_some_and(|count| count.trim() != "0")))
}

/// The result of trying to kill a set of processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum KillOutcome {
    /// No processes.
    NoProcesses,
    /// Only processes that the executor may not kill because they changed user, for example through sudo.
    PermissionDenied,
    /// Processes that are being killed.
    Signalled,
}

/// The final values of the cgroups' counters.
#[derive(Debug, Default)]
pub struct UsageTotals {
    /// The number of processes killed by the OOM killer.
    pub oom_kills: u64,
    /// The peak memory use in bytes, or 0 if it is not measured.
    pub memory_peak: u64,
    /// The CPU time, if it is measured.
    pub cpu: Option<Duration>,
}

/// Reads the counters of the task's own cgroups and its unit's. Shared cgroups are skipped, because they include other
/// processes.
pub fn read_totals(cgroups: &[Cgroup]) -> UsageTotals {
    let mut totals = UsageTotals::default();
    for cgroup in cgroups.iter().filter(|cgroup| cgroup.owner != CgroupOwner::Shared) {
        let read = |file: &str| fs::read_to_string(cgroup.directory.join(file)).ok();
        let number = |file: &str| read(file).and_then(|text| text.trim().parse::<u64>().ok());
        let field = |file: &str, key: &str| {
            let text = read(file)?;
            text.lines().find_map(|line| line.strip_prefix(key)?.trim().parse::<u64>().ok())
        };
        // Try cgroup v2, then v1.
        if let Some(kills) = field("memory.events", "oom_kill ").or_else(|| field("memory.oom_control", "oom_kill ")) {
            totals.oom_kills = kills;
        }
        if let Some(peak) = number("memory.peak").or_else(|| number("memory.max_usage_in_bytes")) {
            totals.memory_peak = peak;
        }
        let cpu = field("cpu.stat", "usage_usec ").map(Duration::from_micros);
        if let Some(cpu) = cpu.or_else(|| number("cpuacct.usage").map(Duration::from_nanos)) {
            // Prefer the task's own cgroup, because the unit's includes the executor.
            totals.cpu.get_or_insert(cpu);
        }
    }
    totals
}

/// Kills and removes the task's own cgroups, with a bounded wait. The agent removes any leftovers later.
pub fn remove(cgroups: &[Cgroup]) {
    remove_while(cgroups, |_| true);
}

fn remove_while(cgroups: &[Cgroup], is_current_run: impl Fn(&Path) -> bool) {
    // A cgroup stays busy while a killed process frees gigabytes of memory.
    for attempt in 0..200 {
        let mut remaining: Vec<Cgroup> =
            task_owned(cgroups).filter(|cgroup| is_current_run(&cgroup.directory)).cloned().collect();
        remaining.retain(|cgroup| {
            remove_tree(&cgroup.directory).is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
        });
        if remaining.is_empty() {
            return;
        }
        kill(&remaining);
        std::thread::sleep(Duration::from_millis(1 + attempt / 5));
    }
}

fn task_owned(cgroups: &[Cgroup]) -> impl Iterator<Item = &Cgroup> {
    cgroups.iter().filter(|cgroup| cgroup.owner == CgroupOwner::Task)
}

/// Lists a cgroup and its descendants, parents first.
fn list_tree(directory: &Path) -> Vec<PathBuf> {
    let mut found = vec![directory.to_owned()];
    let mut next = 0;
    while let Some(parent) = found.get(next) {
        let entries = fs::read_dir(parent).into_iter().flatten().flatten();
        let children = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let children: Vec<PathBuf> = children.map(|entry| entry.path()).collect();
        found.extend(children);
        next += 1;
    }
    found
}

/// Removes a cgroup and its descendants, children first.
fn remove_tree(directory: &Path) -> io::Result<()> {
    let mut result = Ok(());
    for descendant in list_tree(directory).iter().rev() {
        // If a descendant remains, removing the top cgroup fails and reports it.
        result = fs::remove_dir(descendant);
    }
    result
}

fn direct_pids(directory: &Path) -> Vec<i32> {
    let text = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).collect()
}

fn write(path: &Path, value: &str) -> io::Result<()> {
    OpenOptions::new().write(true).open(path)?.write_all(value.as_bytes())
}
