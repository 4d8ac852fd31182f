//! Finds out why the agent is being stopped: a host shutdown, a restart as during an upgrade, or a plain stop.
//!
//! It asks systemd for its job queue. A job for `shutdown.target` exists during the whole of a poweroff, reboot, halt
//! or kexec, and never during a stop, restart or upgrade of the agent. Other init systems offer nothing similar, so
//! there every stop is a plain one.

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use tokio::process::Command;

use crate::sd_notify;

/// The timeout of the query. systemd may be busy stopping hundreds of units, and without its response tasks are killed
/// in an arbitrary order.
const QUERY_TIMEOUT: Duration = Duration::from_secs(20);
/// How much time the rest of the shutdown gets after the query.
const REMAINING_STOP_TIME: Duration = Duration::from_secs(30);
/// The assumption if systemd does not respond: tasks keep running, and `drain_on_shutdown` applies.
const FALLBACK_MESSAGE: &str = "assuming a plain stop, not a host shutdown or a restart";
/// This directory exists if systemd booted the host (sd_booted(3)).
const SYSTEMD_RUNTIME_DIR: &str = "/run/systemd/system";
/// The systemctl options that select the system's and the user's service manager.
const SYSTEM_MANAGER: &str = "--system";
const USER_MANAGER: &str = "--user";

/// Whether the host is shutting down.
pub async fn is_host_shutdown() -> bool {
    has_job(&list_jobs(SYSTEM_MANAGER, "shutdown.target").await, "shutdown.target", "start")
}

/// Whether the agent is being restarted.
pub async fn is_restart() -> bool {
    let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    match current_unit(&cgroups) {
        Some((manager, unit)) => has_job(&list_jobs(manager, unit).await, unit, "restart"),
        None => false,
    }
}

/// The service manager's queued jobs for a unit, one per line; empty if it is not running or does not respond.
async fn list_jobs(manager: &str, unit: &str) -> String {
    if !Path::new(SYSTEMD_RUNTIME_DIR).is_dir() {
        return String::new();
    }
    sd_notify::notify(&format!("EXTEND_TIMEOUT_USEC={}", (QUERY_TIMEOUT + REMAINING_STOP_TIME).as_micros()));
    // As root, systemctl uses systemd's private socket, which works after D-Bus has stopped.
    let mut command = Command::new("systemctl");
    command.args([manager, "list-jobs", "--plain", "--no-legend", "--no-pager", unit]);
    command.stdin(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
    match tokio::time::timeout(QUERY_TIMEOUT, command.output()).await {
        Ok(Ok(output)) => return String::from_utf8_lossy(&output.stdout).into_owned(),
        Ok(Err(error)) => {
            tracing::warn!(%error, unit, "cannot query systemd for why the agent is being stopped (systemctl): {FALLBACK_MESSAGE}");
        }
        Err(_) => tracing::warn!(unit, "systemd did not report why the agent is being stopped: {FALLBACK_MESSAGE}"),
    }
    String::new()
}

/// Searches lines such as `1234 shutdown.target start waiting`.
fn has_job(jobs: &str, unit: &str, kind: &str) -> bool {
    jobs.lines().any(|line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        matches!(fields[..], [_, job_unit, job_kind, ..] if job_unit == unit && job_kind == kind)
    })
}

/// The service manager option and the service name, from the lines of `/proc/self/cgroup`.
fn current_unit(cgroups: &str) -> Option<(&'static str, &str)> {
    cgroups.lines().find_map(|line| {
        let (parent, unit) = line.rsplit_once('/')?;
        // A user's manager is itself a service, `user@1000.service`, with its units below it.
        let manager = if parent.contains("/user@") { USER_MANAGER } else { SYSTEM_MANAGER };
        (unit.ends_with(".service") && !unit.starts_with("user@")).then_some((manager, unit))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_job_for_shutdown_target_means_a_host_shutdown() {
        let is_shutdown = |jobs: &str| has_job(jobs, "shutdown.target", "start");
        assert!(is_shutdown("2093 shutdown.target start waiting\n"));
        assert!(!is_shutdown("2093 shutdown.target stop waiting\n"));
        assert!(!is_shutdown("No jobs running.\n") && !is_shutdown(""));
    }

    #[test]
    fn a_restart_job_means_a_restart() {
        let unit = current_unit("5:memory:/system.slice/nomadd.service\n0::/system.slice/nomadd.service\n");
        assert_eq!(unit, Some((SYSTEM_MANAGER, "nomadd.service")));
        assert!(has_job("17 nomadd.service restart running\n", "nomadd.service", "restart"));
        assert!(!has_job("17 nomadd.service stop running\n", "nomadd.service", "restart"));
        assert_eq!(current_unit("0::/user.slice/user-0.slice/session-1.scope\n"), None);
    }

    #[test]
    fn a_non_root_agent_queries_the_user_manager() {
        let manager = "/user.slice/user-1000.slice/user@1000.service";
        let cgroups = format!("5:pids:{manager}\n1:name=systemd:{manager}/app.slice/nomadd.service\n");
        assert_eq!(current_unit(&cgroups), Some((USER_MANAGER, "nomadd.service")));
    }
}
