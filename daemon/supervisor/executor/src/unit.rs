//! Support for an executor (the per-task monitor process) that runs as a systemd unit. It gets its connection to the
//! agent on standard input and discovers its own cgroups. Used by `main.rs` and `run.rs`.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use nomadd_executor::DELEGATED_CONTROLLERS;
use nomadd_executor::report::{StartFailure, StartStage};
use nomadd_executor::spec::{Cgroup, CgroupOwner, Setting, SettingRequirement, TaskSpec, UnitHierarchy, UnitSpec};

/// The task's cgroup below the unit's, which can be killed without killing the executor.
const TASK_CGROUP: &str = "task";
/// The executor's cgroup below the unit's.
const EXECUTOR_CGROUP: &str = "executor";

/// Adds the unit's cgroups to the task's. The task's private cgroup comes first.
pub fn resolve_cgroups(spec: &mut TaskSpec) -> Result<(), StartFailure> {
    let Some(unit) = &spec.unit else { return Ok(()) };
    let proc_file = "/proc/self/cgroup";
    let text = fs::read_to_string(proc_file)
        .map_err(|error| StartFailure::from_io_at_path(StartStage::Cgroup, &error, proc_file))?;
    let mut found = find_unit_cgroups(unit, &text).ok_or_else(|| StartFailure {
        stage: StartStage::Cgroup,
        errno: libc::ENOENT,
        context: format!("of unit {}: the executor is not in it", unit.name),
    })?;
    if let [task, unit_cgroup, ..] = &mut found[..] {
        // The unit's limits still apply if delegation fails.
        task.settings = delegate_controllers(&unit_cgroup.directory).unwrap_or_default();
    }
    spec.cgroups.splice(0..0, found);
    Ok(())
}

/// On cgroup v2, delegates the unit's controllers to the task's cgroup and returns the limits to repeat there. Programs
/// read their limits from their own cgroup: a JVM sizes its heap by the host's memory unless it finds both the memory
/// and the cpu controller there.
fn delegate_controllers(unit: &Path) -> io::Result<Vec<Setting>> {
    let available = fs::read_to_string(unit.join("cgroup.controllers"))?;
    let is_available = |name: &&str| available.split_ascii_whitespace().any(|controller| controller == *name);
    if !is_available(&"memory") {
        return Ok(Vec::new());
    }
    // Only a cgroup without processes can delegate controllers.
    let executor_cgroup = unit.join(EXECUTOR_CGROUP);
    fs::create_dir(&executor_cgroup)?;
    fs::write(executor_cgroup.join("cgroup.procs"), "0")?;
    let controllers: Vec<_> =
        DELEGATED_CONTROLLERS.into_iter().filter(is_available).map(|name| format!("+{name}")).collect();
    let subtree_control = unit.join("cgroup.subtree_control");
    if fs::write(&subtree_control, controllers.join(" ")).is_err() {
        // Enable them one by one, so that one rejection does not affect the others.
        controllers.iter().for_each(|controller| drop(fs::write(&subtree_control, controller)));
    }
    let read_setting = |file: &str| {
        let text = fs::read_to_string(unit.join(file)).ok()?;
        let value = match text.trim().parse::<u64>() {
            // The unit's limit counts the executor, too.
            Ok(limit) if file == "pids.max" => limit.saturating_sub(1).to_string(),
            _ => text.trim().to_owned(),
        };
        Some((file.to_owned(), value, SettingRequirement::Optional))
    };
    Ok(["memory.max", "memory.swap.max", "memory.low", "cpu.max", "pids.max"]
        .into_iter()
        .filter_map(read_setting)
        .collect())
}

/// Finds a unit's cgroups in `/proc/self/cgroup`, skipping v1 controllers that systemd does not use for it. Returns
/// `None` if the first hierarchy, which is used to find processes, has none.
fn find_unit_cgroups(unit: &UnitSpec, text: &str) -> Option<Vec<Cgroup>> {
    let mut found = Vec::new();
    for UnitHierarchy { controller, root, settings } in &unit.hierarchies {
        let Some(directory) = unit_cgroup_path(text, controller, &unit.name).map(|path| root.join(path)) else {
            // A required setting could not be applied.
            if found.is_empty()
                || settings.iter().any(|(_, _, requirement)| *requirement == SettingRequirement::Required)
            {
                return None;
            }
            continue;
        };
        if found.is_empty() {
            found.push(Cgroup {
                directory: directory.join(TASK_CGROUP),
                owner: CgroupOwner::Task,
                settings: Vec::new(),
            });
        }
        found.push(Cgroup { directory, owner: CgroupOwner::Unit, settings: settings.clone() });
    }
    (!found.is_empty()).then_some(found)
}

/// Returns the cgroup path in one hierarchy, relative to its root, if it belongs to the unit.
fn unit_cgroup_path(text: &str, controller: &str, unit: &str) -> Option<PathBuf> {
    let path = text.lines().find_map(|line| {
        let (_, rest) = line.split_once(':')?;
        let (controllers, path) = rest.split_once(':')?;
        controllers.split(',').any(|name_in_list| name_in_list == controller).then_some(path)
    })?;
    let path = Path::new(path);
    let name = path.file_name()?.to_str()?;
    // systemd prefixes an underscore to names that start with one or that could clash with a kernel file (`memory.x`).
    let is_unit = name == unit || name.strip_prefix('_') == Some(unit);
    is_unit.then(|| path.strip_prefix("/").ok().map(Path::to_owned)).flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "9:name=systemd:/nomad.slice/x.service\n8:pids:/nomad.slice/x.service\n4:memory:/nomad.slice/x.service\n\
        2:cpu,cpuacct:/\n0::/nomad.slice/x.service\n";

    fn directories(controllers: &[&str], text: &str) -> Option<Vec<String>> {
        let hierarchies = controllers.iter().map(|controller| UnitHierarchy {
            controller: (*controller).to_owned(),
            root: format!("/c/{controller}").into(),
            settings: Vec::new(),
        });
        let unit = UnitSpec { name: "x.service".into(), hierarchies: hierarchies.collect() };
        let found = find_unit_cgroups(&unit, text)?;
        Some(found.iter().map(|cgroup| format!("{:?} {}", cgroup.owner, cgroup.directory.display())).collect())
    }

    #[test]
    fn finds_the_cgroups_whose_path_ends_in_the_unit_name() {
        let found = directories(&["", "memory", "cpu"], HYBRID).unwrap();
        let expected = [
            "Task /c/nomad.slice/x.service/task",
            "Unit /c/nomad.slice/x.service",
            "Unit /c/memory/nomad.slice/x.service",
        ];
        assert_eq!(found.iter().map(|line| line.replace("/c//", "/c/")).collect::<Vec<_>>(), expected);
    }

    #[test]
    fn finds_a_unit_whose_name_systemd_escaped_with_an_underscore() {
        assert_eq!(directories(&[""], "0::/nomad.slice/_x.service\n").map(|found| found.len()), Some(2));
        assert_eq!(directories(&[""], "0::/nomad.slice/yx.service\n"), None);
    }

    #[test]
    fn unit_limits_are_repeated_in_the_task_cgroup() {
        let unit = std::env::temp_dir().join(format!("nomadd-unit-{}", std::process::id()));
        fs::create_dir(&unit).unwrap();
        let files = [("cgroup.controllers", "cpu memory pids\n"), ("memory.max", "33554432\n"), ("memory.low", "0\n")];
        for (file, text) in files.into_iter().chain([("cpu.max", "50000 100000\n"), ("pids.max", "10\n")]) {
            fs::write(unit.join(file), text).unwrap();
        }
        let expected =
            [("memory.max", "33554432"), ("memory.low", "0"), ("cpu.max", "50000 100000"), ("pids.max", "9")];
        let expected = expected.map(|(file, value)| (file.to_owned(), value.to_owned(), SettingRequirement::Optional));
        assert_eq!(delegate_controllers(&unit).unwrap(), expected);
        let written = |file: &str| fs::read_to_string(unit.join(file)).unwrap();
        assert_eq!([written("executor/cgroup.procs"), written("cgroup.subtree_control")], ["0", "+cpu +memory +pids"]);
        fs::write(unit.join("cgroup.controllers"), "hugetlb\n").unwrap();
        assert!(delegate_controllers(&unit).unwrap().is_empty(), "the memory controller is on cgroup v1");
        fs::remove_dir_all(unit).unwrap();
    }

    #[test]
    fn an_executor_outside_its_unit_does_not_start_the_task() {
        assert_eq!(directories(&["", "memory"], "0::/system.slice/other.service\n"), None);
        assert_eq!(directories(&["name=systemd"], "0::/nomad.slice/x.service\n"), None);
    }
}
