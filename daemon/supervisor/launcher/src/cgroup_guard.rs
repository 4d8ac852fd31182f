//! Keeps libcontainer from killing processes that are not the task's.
//!
//! When creating a container fails, libcontainer kills every process in the cgroup that `cgroupsPath` names, in every
//! hierarchy that it finds. On version 1 an empty path means the caller's own cgroups, which for the freezer is usually
//! the whole host. Two independent checks prevent that: the path must be the task's alone, and libcontainer must find
//! no hierarchy at all (`container.rs` hides them, since the task's cgroups belong to the executor, its monitor
//! process).

use std::fs;
use std::path::{Component, Path, PathBuf};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nomadd_executor::cgroup;
use nomadd_executor::report::{StartFailure, StartStage};
use nomadd_executor::spec::{Cgroup, CgroupOwner};

/// The path at which libcontainer detects the cgroup version.
pub const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// A cgroup, relative to the hierarchy roots, that contains only this process, the launcher.
#[derive(Debug)]
pub struct TaskCgroup(PathBuf);

impl TaskCgroup {
    /// Finds and checks the task's own cgroup. A task without one gets a name that no hierarchy has.
    pub fn find(cgroups: &[Cgroup]) -> Result<Self, StartFailure> {
        let (roots, launcher_pid) = (hierarchy_mount_points()?, nix::unistd::getpid().as_raw());
        let Some(task_cgroup) =
            cgroups.iter().find(|cgroup| cgroup.owner == CgroupOwner::Task).map(|entry| &entry.directory)
        else {
            let name = PathBuf::from(format!("nomadd-launcher-{launcher_pid}"));
            return Self::check(&name, &name, &roots, launcher_pid);
        };
        let relative = roots.iter().filter_map(|root| task_cgroup.strip_prefix(root).ok());
        let path = relative.min_by_key(|path| path.as_os_str().len()).unwrap_or(Path::new(""));
        Self::check(path, Path::new(task_cgroup.file_name().unwrap_or_default()), &roots, launcher_pid)
    }

    /// The value for `cgroupsPath`.
    pub fn path(&self) -> PathBuf {
        Path::new("/").join(&self.0)
    }

    fn check(path: &Path, name: &Path, roots: &[PathBuf], launcher_pid: i32) -> Result<Self, StartFailure> {
        let is_normalized = path.components().all(|part| matches!(part, Component::Normal(_)));
        if !is_normalized || path.file_name() != Some(name.as_os_str()) {
            return Err(safety_check_error(format!("{path:?} is not the task's own cgroup")));
        }
        for directory in roots.iter().map(|root| root.join(path)) {
            if let Some(pid) = cgroup::processes(&directory).into_iter().find(|pid| *pid != launcher_pid) {
                return Err(safety_check_error(format!(
                    "cgroup {} holds the unrelated process {pid}",
                    directory.display()
                )));
            }
        }
        Ok(Self(path.to_owned()))
    }
}

/// Verifies that libcontainer, called from this process, finds no cgroup hierarchy.
pub fn ensure_hierarchies_are_hidden() -> Result<(), StartFailure> {
    // libcontainer treats a tmpfs there as cgroup v1 and then looks up the hierarchies in the mount table.
    let is_tmpfs = statfs(CGROUP_ROOT).is_ok_and(|stat| stat.filesystem_type() == TMPFS_MAGIC);
    if is_tmpfs && hierarchy_mount_points()?.is_empty() {
        return Ok(());
    }
    Err(safety_check_error("the host's cgroups are still visible to libcontainer".to_owned()))
}

/// The mount points of all cgroup hierarchies.
fn hierarchy_mount_points() -> Result<Vec<PathBuf>, StartFailure> {
    let mounts = fs::read("/proc/self/mounts").map_err(StartFailure::in_container_step("read the mount table"))?;
    let mount_point = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, mount_point, "cgroup" | "cgroup2", ..] => Some(PathBuf::from(mount_point)),
        _ => None,
    };
    Ok(String::from_utf8_lossy(&mounts).lines().filter_map(mount_point).collect())
}

fn safety_check_error(reason: String) -> StartFailure {
    StartFailure::from_message(StartStage::Launcher, format_args!("it is not safe to create the container: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_a_cgroup_exclusive_to_the_task_in_every_hierarchy() {
        // Ordinary directories stand in for two hierarchies.
        let temp_dir = std::env::temp_dir().join(format!("nomadd-guard-{}", std::process::id()));
        let roots = [temp_dir.join("memory"), temp_dir.join("freezer")];
        let write_pids = |root: usize, path: &str, pids: &str| {
            fs::create_dir_all(roots[root].join(path)).unwrap();
            fs::write(roots[root].join(path).join("cgroup.procs"), pids).unwrap();
        };
        let check = |path: &str, name: &str| TaskCgroup::check(Path::new(path), Path::new(name), &roots, 7);
        write_pids(0, "slice/web", "7\n");
        write_pids(0, "slice/db", "8\n");
        assert_eq!(check("slice/web", "web").unwrap().path(), Path::new("/slice/web"));
        for (path, name) in [("", ""), ("", "web"), ("/", ""), (".", "."), ("slice", "web"), ("../web", "web")] {
            assert!(check(path, name).unwrap_err().context.contains("not the task's own cgroup"), "{path}");
        }
        assert!(check("slice", "slice").unwrap_err().context.contains("unrelated process 8"));
        write_pids(1, "slice/web/below", "9\n");
        assert!(check("slice/web", "web").unwrap_err().context.contains("unrelated process 9"));
        fs::remove_dir_all(temp_dir).unwrap();
    }
}
