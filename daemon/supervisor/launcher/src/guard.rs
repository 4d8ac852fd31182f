//! Keeps libcontainer from killing processes that are not the task's.
//!
//! When creating a container fails, libcontainer kills every process in the cgroup that `cgroupsPath` names, in every
//! hierarchy that it finds. On version 1 an empty path means the caller's own cgroups, which for the freezer is usually the
//! whole host. Two independent checks prevent that: the path must be the task's alone, and libcontainer must find no
//! hierarchy at all (`container.rs` hides them, since the task's cgroups belong to the executor).

use std::fs;
use std::path::{Component, Path, PathBuf};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nomadd_executor::cgroup;
use nomadd_executor::report::{Failed, Stage};
use nomadd_executor::spec::{Cgroup, Owner};

/// The path at which libcontainer detects the cgroup version.
pub const CGROUP_ROOT: &str = "/sys/fs/cgroup";

/// A cgroup, relative to the hierarchy roots, that contains only this launcher.
#[derive(Debug)]
pub struct TaskCgroup(PathBuf);

impl TaskCgroup {
    /// Finds and checks the task's own cgroup. A task without one gets a name that no hierarchy has.
    pub fn find(cgroups: &[Cgroup]) -> Result<Self, Failed> {
        let (roots, launcher) = (hierarchies()?, nix::unistd::getpid().as_raw());
        let Some(task_cgroup) = cgroups.iter().find(|cgroup| cgroup.owner == Owner::Task).map(|it| &it.directory)
        else {
            let name = PathBuf::from(format!("nomadd-launcher-{launcher}"));
            return Self::check(&name, &name, &roots, launcher);
        };
        let relative = roots.iter().filter_map(|root| task_cgroup.strip_prefix(root).ok());
        let path = relative.min_by_key(|path| path.as_os_str().len()).unwrap_or(Path::new(""));
        Self::check(path, Path::new(task_cgroup.file_name().unwrap_or_default()), &roots, launcher)
    }

    /// The value for `cgroupsPath`.
    pub fn path(&self) -> PathBuf {
        Path::new("/").join(&self.0)
    }

    fn check(path: &Path, name: &Path, roots: &[PathBuf], launcher: i32) -> Result<Self, Failed> {
        let is_plain = path.components().all(|part| matches!(part, Component::Normal(_)));
        if !is_plain || path.file_name() != Some(name.as_os_str()) {
            return Err(unsafe_to_create(format!("{path:?} is not the task's own cgroup")));
        }
        for directory in roots.iter().map(|root| root.join(path)) {
            if let Some(pid) = cgroup::processes(&directory).into_iter().find(|pid| *pid != launcher) {
                return Err(unsafe_to_create(format!(
                    "cgroup {} holds the unrelated process {pid}",
                    directory.display()
                )));
            }
        }
        Ok(Self(path.to_owned()))
    }
}

/// Verifies that libcontainer, called from this process, finds no cgroup hierarchy.
pub fn ensure_hierarchies_are_hidden() -> Result<(), Failed> {
    // libcontainer treats a tmpfs there as cgroup v1 and then looks up the hierarchies in the mount table.
    let is_tmpfs = statfs(CGROUP_ROOT).is_ok_and(|found| found.filesystem_type() == TMPFS_MAGIC);
    if is_tmpfs && hierarchies()?.is_empty() {
        return Ok(());
    }
    Err(unsafe_to_create("the host's cgroups are still visible to libcontainer".to_owned()))
}

/// The mount points of all cgroup hierarchies.
fn hierarchies() -> Result<Vec<PathBuf>, Failed> {
    let mounts = fs::read("/proc/self/mounts").map_err(Failed::step("read the mount table"))?;
    let point = |line: &str| match line.split(' ').collect::<Vec<_>>()[..] {
        [_, point, "cgroup" | "cgroup2", ..] => Some(PathBuf::from(point)),
        _ => None,
    };
    Ok(String::from_utf8_lossy(&mounts).lines().filter_map(point).collect())
}

fn unsafe_to_create(reason: String) -> Failed {
    Failed::message(Stage::Launcher, format_args!("it is not safe to create the container: {reason}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_cgroup_that_is_the_tasks_alone_in_every_hierarchy_passes() {
        // Ordinary directories stand in for two hierarchies.
        let top = std::env::temp_dir().join(format!("nomadd-guard-{}", std::process::id()));
        let roots = [top.join("memory"), top.join("freezer")];
        let put = |root: usize, path: &str, pids: &str| {
            fs::create_dir_all(roots[root].join(path)).unwrap();
            fs::write(roots[root].join(path).join("cgroup.procs"), pids).unwrap();
        };
        let check = |path: &str, name: &str| TaskCgroup::check(Path::new(path), Path::new(name), &roots, 7);
        put(0, "slice/web", "7\n");
        put(0, "slice/db", "8\n");
        assert_eq!(check("slice/web", "web").unwrap().path(), Path::new("/slice/web"));
        for (path, name) in [("", ""), ("", "web"), ("/", ""), (".", "."), ("slice", "web"), ("../web", "web")] {
            assert!(check(path, name).unwrap_err().what.contains("not the task's own cgroup"), "{path}");
        }
        assert!(check("slice", "slice").unwrap_err().what.contains("unrelated process 8"));
        put(1, "slice/web/below", "9\n");
        assert!(check("slice/web", "web").unwrap_err().what.contains("unrelated process 9"));
        fs::remove_dir_all(top).unwrap();
    }
}
