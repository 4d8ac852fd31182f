//! What is done to a task's cgroups: make with their settings, join, kill all within, read what was used, remove.
//!
//! The executor does it for its task; the supervisor kills and removes what an executor that died left behind. Which
//! hierarchies and values these are the supervisor decides (`nomadd-supervisor`, `cgroup.rs`).

use std::fs::{self, File, OpenOptions};
use std::io::{self, Read as _, Seek as _, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::process;
use crate::report::{Failed, Stage};
use crate::spec::{Cgroup, Need, Owner};

/// Makes the task's own cgroups and writes their settings. What an earlier run left of the same name is killed first:
/// its memory counters and processes are not this run's.
pub fn make(cgroups: &[Cgroup]) -> Result<(), Failed> {
    for cgroup in cgroups {
        let directory = &cgroup.directory;
        if cgroup.owner == Owner::Task {
            match fs::create_dir(directory) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    // What was killed may need seconds to end, and the executor of the earlier run kills all that is in there.
                    for _ in 0..3 {
                        remove(std::slice::from_ref(cgroup));
                        match fs::create_dir(directory) {
                            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
                                return Err(Failed::path(Stage::Cgroup, &error, directory));
                            }
                            // What is in there cannot be killed.
                            Err(_) => break,
                            Ok(()) => std::thread::sleep(Duration::from_millis(5)),
                        }
                        // That executor may be about to remove the same path.
                        if directory.exists() {
                            break;
                        }
                    }
                }
                Err(error) => return Err(Failed::path(Stage::Cgroup, &error, directory)),
                Ok(()) => {}
            }
        }
        for (file, value, need) in &cgroup.settings {
            let path = directory.join(file);
            let result = write(&path, value);
            if let (Err(error), Need::Required) = (result, need) {
                return Err(Failed::system(Stage::Cgroup, &error, format_args!("{} = {value}", path.display())));
            }
        }
    }
    Ok(())
}

/// Which cgroups a task's own are, beyond their paths: a later run of the same task removes them and makes its own there.
#[derive(Debug, Default)]
pub struct Identity(Vec<(PathBuf, u64)>);

impl Identity {
    /// Of what has just been made.
    pub fn of(cgroups: &[Cgroup]) -> Self {
        let inode = |cgroup: &Cgroup| Some((cgroup.directory.clone(), inode(&cgroup.directory)?));
        Self(owned(cgroups).filter_map(inode).collect())
    }

    /// Leaves out what is another run's by now, or gone.
    pub fn retain(&self, cgroups: &mut Vec<Cgroup>) {
        cgroups.retain(|cgroup| cgroup.owner != Owner::Task || self.is_same(&cgroup.directory));
    }

    /// As `remove`, but nothing that another run has made meanwhile.
    pub fn remove(&self, cgroups: &[Cgroup]) {
        remove_while(cgroups, |directory| self.is_same(directory));
    }

    fn is_same(&self, directory: &Path) -> bool {
        let known = self.0.iter().find(|(path, _)| path == directory);
        known.is_some_and(|(path, known)| inode(path) == Some(*known))
    }
}

fn inode(directory: &Path) -> Option<u64> {
    fs::metadata(directory).ok().map(|metadata| metadata.ino())
}

/// The version 2 cgroup, for a child to be born in, with a descriptor of it.
pub fn clone_target(cgroups: &[Cgroup]) -> Option<(&Path, OwnedFd)> {
    let mut joined = cgroups.iter().filter(|cgroup| cgroup.owner != Owner::Unit);
    let cgroup = joined.find(|cgroup| cgroup.directory.join("cgroup.events").exists())?;
    let descriptor = File::open(&cgroup.directory).ok()?;
    Some((&cgroup.directory, OwnedFd::from(descriptor)))
}

/// Where a process joins the task: each of its cgroups, but none that another of them is in.
pub fn places(cgroups: &[Cgroup]) -> Vec<PathBuf> {
    let within = |outer: &Path| cgroups.iter().any(|inner| inner.directory.parent() == Some(outer));
    cgroups.iter().map(|cgroup| &cgroup.directory).filter(|directory| !within(directory)).cloned().collect()
}

/// Moves the calling process, which must have one thread, into each cgroup.
///
/// On version 1 by the file `tasks`: moving oneself as a thread needs no lock against all forks of the host, which
/// `cgroup.procs` takes and for which it waits ten milliseconds and more (measured on 6.18, two loaded cores).
pub fn join<'a>(directories: impl Iterator<Item = &'a Path>) -> Result<(), Failed> {
    for directory in directories {
        let mut path = directory.join("tasks");
        let mut result = write(&path, "0");
        if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound) {
            path = directory.join("cgroup.procs");
            result = write(&path, "0");
        }
        result.map_err(|error| Failed::path(Stage::Cgroup, &error, path))?;
    }
    Ok(())
}

/// Joins the cgroups of the task whose main process is `pid`.
///
/// A container that runs systemd or Docker moves into a child cgroup and enables controllers. Version 2 then allows no
/// process in the parent, so the cgroup of the main process is joined instead.
pub fn join_task(directories: &[PathBuf], pid: i32) -> Result<(), Failed> {
    for directory in directories {
        match join([directory.as_path()].into_iter()) {
            Err(failed) if failed.errno == libc::EBUSY => {
                let nested = tree(directory).into_iter().find(|below| members(below).contains(&pid)).ok_or(failed)?;
                join([nested.as_path()].into_iter())?;
            }
            joined => joined?,
        }
    }
    Ok(())
}

/// The processes in a cgroup and in those below it.
pub fn processes(directory: &Path) -> Vec<i32> {
    tree(directory).iter().flat_map(|directory| members(directory)).collect()
}

/// Process limits that are raised while a container is created, which takes more processes than the task may need.
pub struct RaisedLimits(Vec<(PathBuf, u64)>);

impl RaisedLimits {
    /// Raises the limits of the task and of its unit that are below `needed`.
    pub fn to(needed: u64, cgroups: &[Cgroup]) -> Self {
        let files = cgroups.iter().filter(|it| it.owner != Owner::Others).map(|it| it.directory.join("pids.max"));
        let raise = |file: PathBuf| {
            let limit = fs::read_to_string(&file).ok()?.trim().parse().ok().filter(|limit| *limit < needed)?;
            write(&file, &needed.to_string()).ok().map(|()| (file, limit))
        };
        Self(files.filter_map(raise).collect())
    }

    /// Puts the limits back.
    pub fn restore(self) -> Result<(), Failed> {
        for (file, limit) in self.0 {
            write(&file, &limit.to_string()).map_err(|error| Failed::path(Stage::Cgroup, &error, file))?;
        }
        Ok(())
    }
}

/// Kills every process in the task's own cgroups; says what was there.
pub fn kill(cgroups: &[Cgroup]) -> Found {
    let mut found = Found::None;
    for cgroup in owned(cgroups) {
        let pids = processes(&cgroup.directory);
        if pids.is_empty() {
            continue;
        }
        let killed = match write(&cgroup.directory.join("cgroup.kill"), "1") {
            Ok(()) => Found::Some,
            Err(_) => kill_all(pids),
        };
        found = found.max(killed);
    }
    found
}

/// Kills processes one by one; says what they were.
pub fn kill_all(pids: Vec<i32>) -> Found {
    let kill = |pid| match process::kill(pid, libc::SIGKILL) {
        Err(error) if error.raw_os_error() == Some(libc::EPERM) => Found::Others,
        _ => Found::Some,
    };
    pids.into_iter().map(kill).max().unwrap_or(Found::None)
}

/// Where the kernel counts what it refused to start because the task has as many processes as it may; `None` where nothing limits them.
pub fn pids_events(cgroups: &[Cgroup]) -> Option<File> {
    let mut own = cgroups.iter().filter(|cgroup| cgroup.owner != Owner::Others);
    own.find_map(|cgroup| File::open(cgroup.directory.join("pids.events")).ok())
}

/// Whether the kernel has refused anything. Reading it makes the file quiet until the next time.
pub fn has_hit_limit(mut pids_events: &File) -> io::Result<bool> {
    let mut text = String::new();
    pids_events.rewind()?;
    pids_events.read_to_string(&mut text)?;
    Ok(text.lines().any(|line| line.strip_prefix("max ").is_some_and(|count| count.trim() != "0")))
}

/// What a search for processes found.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Found {
    /// Nothing.
    None,
    /// Only such as we may not kill: they have become another user's, as by sudo.
    Others,
    /// Something that ends.
    Some,
}

/// What the cgroups' counters say at the end.
#[derive(Debug, Default)]
pub struct Totals {
    /// Processes that the kernel killed for memory.
    pub oom_kills: u64,
    /// The most memory used, in bytes; 0 if not counted.
    pub memory_peak: u64,
    /// Processor time; `None` if not counted.
    pub cpu: Option<Duration>,
}

/// Reads the counters, of the task's own cgroups and its unit's only: others' count others too.
pub fn totals(cgroups: &[Cgroup]) -> Totals {
    let mut totals = Totals::default();
    for cgroup in cgroups.iter().filter(|cgroup| cgroup.owner != Owner::Others) {
        let read = |file: &str| fs::read_to_string(cgroup.directory.join(file)).ok();
        let number = |file: &str| read(file).and_then(|text| text.trim().parse::<u64>().ok());
        let field = |file: &str, key: &str| {
            let text = read(file)?;
            text.lines().find_map(|line| line.strip_prefix(key)?.trim().parse::<u64>().ok())
        };
        // v2, else v1.
        if let Some(kills) = field("memory.events", "oom_kill ").or_else(|| field("memory.oom_control", "oom_kill ")) {
            totals.oom_kills = kills;
        }
        if let Some(peak) = number("memory.peak").or_else(|| number("memory.max_usage_in_bytes")) {
            totals.memory_peak = peak;
        }
        let cpu = field("cpu.stat", "usage_usec ").map(Duration::from_micros);
        if let Some(cpu) = cpu.or_else(|| number("cpuacct.usage").map(Duration::from_nanos)) {
            // The task's own comes first; the unit's has the executor's in it.
            totals.cpu.get_or_insert(cpu);
        }
    }
    totals
}

/// Kills what is in the task's own cgroups and removes them, with a bounded wait; what stays the daemon removes later.
pub fn remove(cgroups: &[Cgroup]) {
    remove_while(cgroups, |_| true);
}

fn remove_while(cgroups: &[Cgroup], is_own: impl Fn(&Path) -> bool) {
    // The kernel keeps a cgroup for as long as a killed process of several gigabytes takes to end.
    for attempt in 0..200 {
        let mut left: Vec<Cgroup> = owned(cgroups).filter(|cgroup| is_own(&cgroup.directory)).cloned().collect();
        left.retain(|cgroup| {
            remove_tree(&cgroup.directory).is_err_and(|error| error.kind() != io::ErrorKind::NotFound)
        });
        if left.is_empty() {
            return;
        }
        kill(&left);
        std::thread::sleep(Duration::from_millis(1 + attempt / 5));
    }
}

fn owned(cgroups: &[Cgroup]) -> impl Iterator<Item = &Cgroup> {
    cgroups.iter().filter(|cgroup| cgroup.owner == Owner::Task)
}

/// A cgroup and those that the task has made below it, each before what is in it.
fn tree(directory: &Path) -> Vec<PathBuf> {
    let mut found = vec![directory.to_owned()];
    let mut next = 0;
    while let Some(above) = found.get(next) {
        let entries = fs::read_dir(above).into_iter().flatten().flatten();
        let below = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
        let below: Vec<PathBuf> = below.map(|entry| entry.path()).collect();
        found.extend(below);
        next += 1;
    }
    found
}

/// Removes a cgroup after all that are below it.
fn remove_tree(directory: &Path) -> io::Result<()> {
    let mut removed = Ok(());
    for next in tree(directory).iter().rev() {
        // If one of them is left, the last step says so.
        removed = fs::remove_dir(next);
    }
    removed
}

fn members(directory: &Path) -> Vec<i32> {
    let text = fs::read_to_string(directory.join("cgroup.procs")).unwrap_or_default();
    text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 0).collect()
}

fn write(path: &Path, value: &str) -> io::Result<()> {
    OpenOptions::new().write(true).open(path)?.write_all(value.as_bytes())
}
