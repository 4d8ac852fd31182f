//! Looks up this host's processes in /proc: liveness, environment, parents and children.

use std::path::Path;

/// Whether a process with this id runs (a zombie does not).
pub fn is_running(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // The state follows the name, which is in parentheses and may hold anything.
    stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with(['Z', 'X']))
}

/// The ids of all processes.
pub fn all_pids() -> Vec<u32> {
    let entries = std::fs::read_dir("/proc").expect("/proc is readable").flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// Processes whose environment contains a text, such as the path of an allocation.
pub fn pids_with_environment(text: &str) -> Vec<u32> {
    let contains = |pid: &u32| file_contains(Path::new(&format!("/proc/{pid}/environ")), text.as_bytes());
    all_pids().into_iter().filter(|pid| *pid != std::process::id()).filter(contains).collect()
}

/// Processes that have a file or directory below `directory` open.
pub fn pids_with_open_file(directory: &Path) -> Vec<u32> {
    let has_open_file = |pid: &u32| {
        let descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        descriptors.filter_map(|entry| std::fs::read_link(entry.path()).ok()).any(|path| path.starts_with(directory))
    };
    all_pids().into_iter().filter(|pid| *pid != std::process::id()).filter(has_open_file).collect()
}

/// Whether a file contains these bytes.
pub fn file_contains(path: &Path, needle: &[u8]) -> bool {
    let bytes = std::fs::read(path).unwrap_or_default();
    !needle.is_empty() && bytes.windows(needle.len()).any(|window| window == needle)
}

/// The live children of a process.
pub fn children(parent: u32) -> Vec<u32> {
    all_pids().into_iter().filter(|pid| self::parent(*pid) == Some(parent)).collect()
}

/// The value of a variable in a process's environment.
pub fn env_var(pid: u32, name: &str) -> Option<String> {
    let bytes = std::fs::read(format!("/proc/{pid}/environ")).ok()?;
    let entries = bytes.split(|byte| *byte == 0).map(String::from_utf8_lossy);
    entries.into_iter().find_map(|entry| entry.strip_prefix(name)?.strip_prefix('=').map(str::to_owned))
}

/// The parent of a process.
pub fn parent(pid: u32) -> Option<u32> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(')')?.1.split_whitespace().nth(1)?.parse().ok()
}
