//! Signals processes by ID and detects PID reuse.

use std::fs;
use std::io;

/// Sends a signal to a process, or with a negative number to a process group.
pub fn kill(pid: i32, signal: i32) -> io::Result<()> {
    // SAFETY: integers only.
    if unsafe { libc::kill(pid, signal) } < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Returns a process's start time in clock ticks since boot. With its ID, this identifies the process within one boot.
pub fn start_ticks(pid: i32) -> io::Result<u64> {
    stat(pid).map(|stat| stat.start_ticks)
}

/// Returns whether the process with this ID and start time is running. A zombie is not.
pub fn is_running(pid: i32, start_ticks: u64) -> bool {
    stat(pid).is_ok_and(|stat| stat.start_ticks == start_ticks && stat.is_running())
}

/// Like [`is_running`], but returns true if the state cannot be read, for example with too many open files.
pub fn may_be_running(pid: i32, start_ticks: u64) -> bool {
    match stat(pid) {
        Ok(stat) => stat.start_ticks == start_ticks && stat.is_running(),
        Err(error) => error.raw_os_error().is_some_and(|code| !matches!(code, libc::ENOENT | libc::ESRCH)),
    }
}

/// Lists this process's direct children. The task's orphans are reparented here, one generation at a time.
pub fn child_pids() -> Vec<i32> {
    let own_pid = std::process::id();
    if let Ok(text) = fs::read_to_string(format!("/proc/self/task/{own_pid}/children")) {
        return text.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).filter(|pid| *pid > 1).collect();
    }
    // The kernel lacks the `children` file, so check the parent of every process.
    let Ok(processes) = fs::read_dir("/proc") else { return Vec::new() };
    let pids = processes.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse::<i32>().ok());
    pids.filter(|pid| {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let parent = stat.rsplit_once(')').and_then(|(_, rest)| rest.split_ascii_whitespace().nth(1)?.parse().ok());
        parent == Some(own_pid)
    })
    .collect()
}

/// Fields of `/proc/PID/stat`.
struct Stat {
    /// The state of the main thread.
    state: char,
    threads: u64,
    start_ticks: u64,
}

impl Stat {
    fn parse(text: &str) -> Option<Self> {
        // The command name can contain any character, so count fields from its closing parenthesis.
        let mut fields = text.rsplit_once(')')?.1.split_ascii_whitespace();
        let state = fields.next()?.chars().next()?;
        let threads = fields.nth(16)?.parse().ok()?;
        let start_ticks = fields.nth(1)?.parse().ok()?;
        Some(Self { state, threads, start_ticks })
    }

    fn is_running(&self) -> bool {
        // Another thread of a killed process may still be blocked in the kernel, for example on a disk write.
        self.threads > 1 || !matches!(self.state, 'Z' | 'X')
    }
}

fn stat(pid: i32) -> io::Result<Stat> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    Stat::parse(&text).ok_or_else(|| io::Error::from(io::ErrorKind::InvalidData))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_zombie_is_not_running() {
        let mut child = std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let pid = child.id() as i32;
        let ticks = start_ticks(pid).unwrap();
        assert!(is_running(pid, ticks) && !is_running(pid, ticks + 1));
        assert!(may_be_running(pid, ticks) && !may_be_running(pid, ticks + 1));
        drop(child.stdin.take());
        while is_running(pid, ticks) {
            std::thread::yield_now();
        }
        assert_eq!(start_ticks(pid).unwrap(), ticks, "the zombie still has its start time");
        child.wait().unwrap();
        assert!(start_ticks(pid).is_err() && !may_be_running(pid, ticks));
    }

    #[test]
    fn a_process_is_running_while_any_thread_is() {
        for (state, threads, expected_running) in [('D', 1, true), ('Z', 1, false), ('Z', 2, true), ('X', 0, false)] {
            let text = format!("7 (a) b) {state} 1 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 99 0");
            let stat = Stat::parse(&text).unwrap();
            assert_eq!((stat.is_running(), stat.start_ticks), (expected_running, 99), "{text}");
        }
    }
}
