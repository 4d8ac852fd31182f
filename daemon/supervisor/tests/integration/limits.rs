//! Resource limits apply to the task but not to its executor (the process that monitors it).

use std::fs;

use nomadd_supervisor::{CgroupOverride, Controller, DiskLimit, DiskLimitKind, Handle, Limits, Supervisor};

use crate::stop::executor_pid;
use crate::support::{TestSupervisor, is_alive, wait_for_exit, wait_until};

/// Returns true and prints a notice if the host lacks the controller.
fn skip_without_controller(host: &TestSupervisor, controller: Controller) -> bool {
    let missing = host.supervisor.enforced_limits().missing().find(|(candidate, _)| *candidate == controller);
    if let Some((_, reason)) = missing {
        eprintln!("SKIPPED: {reason}");
    }
    missing.is_some()
}

/// Whether this process has CAP_SYS_RESOURCE, which containers often lack.
fn can_lower_oom_score() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:")).unwrap();
    u64::from_str_radix(effective.trim(), 16).unwrap() & 1 << 24 != 0
}

async fn start_with_limits(host: &TestSupervisor, script: &str, limits: Limits) -> Handle {
    let mut spec = host.spec("web", script);
    spec.limits = limits;
    host.supervisor.start(spec).await.unwrap()
}

fn memory_limits(bytes: u64) -> Limits {
    Limits { memory_bytes: Some(bytes), cpu_shares: 100, ..Limits::default() }
}

#[tokio::test]
async fn a_task_above_its_memory_limit_is_reported_as_oom_killed() {
    let host = TestSupervisor::new();
    if skip_without_controller(&host, Controller::Memory) {
        return;
    }
    let handle = start_with_limits(
        &host,
        "echo before; x=$(head -c 100000000 /dev/zero | tr '\\0' x); echo after",
        memory_limits(32 << 20),
    )
    .await;
    let executor = executor_pid(&host, "web");
    assert!(!host.cgroup_pids("web").contains(&executor), "the executor is outside the task's cgroups");
    let score = fs::read_to_string(format!("/proc/{executor}/oom_score_adj")).unwrap();
    assert!(score.trim().parse::<i32>().unwrap() < 0 || !can_lower_oom_score());
    let status = wait_for_exit(&handle).await;
    assert!(status.oom_killed && !status.is_success(), "{status:?}");
    assert!(status.memory_peak > 16 << 20 && status.memory_peak <= 32 << 20, "{status:?}");
    assert_eq!(host.stdout("web"), "before\n");
}

#[tokio::test]
async fn a_task_that_survives_an_oom_kill_of_a_child_is_not_reported_as_oom_killed() {
    let host = TestSupervisor::new();
    if skip_without_controller(&host, Controller::Memory) {
        return;
    }
    let script = "sh -c 'x=$(head -c 100000000 /dev/zero | tr \"\\0\" x)'; echo went on; exit 0";
    let status = wait_for_exit(&start_with_limits(&host, script, memory_limits(32 << 20)).await).await;
    assert!(status.is_success() && !status.oom_killed, "{status:?}");
    assert_eq!(host.stdout("web"), "went on\n");
}

#[tokio::test]
async fn an_oom_kill_before_a_stop_is_not_reported_as_the_cause() {
    let host = TestSupervisor::new();
    if skip_without_controller(&host, Controller::Memory) {
        return;
    }
    let script = "trap 'exit 3' INT; sh -c 'x=$(head -c 100000000 /dev/zero | tr \"\\0\" x)'; echo went on\n\
        while :; do sleep 0.01; done";
    let handle = start_with_limits(&host, script, memory_limits(32 << 20)).await;
    wait_until("the child is OOM-killed", || host.stdout("web") == "went on\n").await;
    handle.stop(2, std::time::Duration::from_secs(1000)).await.unwrap();
    let status = wait_for_exit(&handle).await;
    assert_eq!((status.exit_code, status.oom_killed), (3, false), "{status:?}");
}

#[tokio::test]
async fn memory_max_is_the_hard_limit_where_it_is_set() {
    let host = TestSupervisor::new();
    if skip_without_controller(&host, Controller::Memory) {
        return;
    }
    let limits = Limits { memory_max_bytes: Some(512 << 20), ..memory_limits(16 << 20) };
    let script = "x=$(head -c 60000000 /dev/zero | tr '\\0' x); echo ${#x}";
    assert!(wait_for_exit(&start_with_limits(&host, script, limits).await).await.is_success());
    assert_eq!(host.stdout("web"), "60000000\n");
}

#[tokio::test]
async fn pids_limit_is_enforced_and_reported() {
    let host = TestSupervisor::new();
    if skip_without_controller(&host, Controller::Pids) {
        return;
    }
    let script = "for i in 1 2 3 4 5 6 7 8 9; do sleep 1000 & done; echo unreachable";
    let handle = start_with_limits(&host, script, Limits { pids: Some(5), ..Limits::default() }).await;
    let mut warnings = handle.warnings();
    crate::support::with_timeout(warnings.wait_for(|warnings| warnings.pids_exhausted)).await.unwrap();
    let status = wait_for_exit(&handle).await;
    assert!(!status.is_success());
    assert_eq!(host.stdout("web"), "");
}

#[tokio::test]
async fn a_task_runs_only_on_its_cores() {
    let host = TestSupervisor::new();
    if skip_without_controller(&host, Controller::Cpuset) {
        return;
    }
    let limits = Limits { cores: Some("0".into()), ..Limits::default() };
    wait_for_exit(&start_with_limits(&host, "grep Cpus_allowed_list /proc/self/status", limits).await).await;
    assert_eq!(host.stdout("web"), "Cpus_allowed_list:\t0\n");
}

#[tokio::test]
async fn cpu_quota_and_niceness_are_applied() {
    let host = TestSupervisor::new();
    if skip_without_controller(&host, Controller::Cpu) {
        return;
    }
    let limits = Limits { cpu_shares: 100, cpu_quota: Some(250_000), nice: 4, ..Limits::default() };
    let handle = start_with_limits(&host, "nice; exec sleep 1000", limits).await;
    let quotas = host.cgroups("web").into_iter().filter_map(|directory| {
        let read_file = |name: &str| fs::read_to_string(directory.join(name)).ok();
        read_file("cpu.max")
            .or_else(|| Some(format!("{} {}", read_file("cpu.cfs_quota_us")?.trim(), read_file("cpu.cfs_period_us")?)))
    });
    assert_eq!(quotas.collect::<Vec<_>>(), ["25000 100000\n"]);
    wait_until("the task has printed its niceness", || host.stdout("web") == "4\n").await;
    handle.destroy().await;
}

#[tokio::test]
async fn disk_io_limits_are_applied() {
    let host = TestSupervisor::new();
    if skip_without_controller(&host, Controller::Io) {
        return;
    }
    let path = std::path::PathBuf::from("/");
    let disk = match nomadd_supervisor::disk_for_path(&path) {
        Ok(disk) => disk,
        Err(error) => return eprintln!("SKIPPED: / is not on a disk: {error}"),
    };
    let kinds = [(DiskLimitKind::WriteBytes, 5_000_000), (DiskLimitKind::ReadOps, 900)];
    let io = kinds.map(|(kind, max)| DiskLimit { path: path.clone(), disk, kind, max }).into();
    let handle =
        start_with_limits(&host, "exec sleep 1000", Limits { io, io_weight: Some(50), ..Limits::default() }).await;
    let files = ["io.max", "blkio.throttle.write_bps_device", "blkio.throttle.read_iops_device"];
    let paths = host.cgroups("web").into_iter().flat_map(|directory| files.map(|file| directory.join(file)));
    let text: String = paths.filter_map(|path| fs::read_to_string(path).ok()).collect();
    let (major, minor) = disk;
    assert!(text.contains(&format!("{major}:{minor} ")) && text.contains("5000000") && text.contains("900"), "{text}");
    handle.destroy().await;
}

#[tokio::test]
async fn cpu_shares_are_written_and_usage_is_read() {
    let host = TestSupervisor::new();
    if skip_without_controller(&host, Controller::Cpu) || skip_without_controller(&host, Controller::Memory) {
        return;
    }
    let script = "x=$(head -c 5000000 /dev/zero | tr '\\0' x); i=0; while [ $i -lt 100000 ]; do i=$((i+1)); done; echo done; sleep 1000";
    let handle = start_with_limits(&host, script, memory_limits(64 << 20)).await;
    let values: Vec<_> = host
        .cgroups("web")
        .iter()
        .flat_map(|path| ["cpu.shares", "cpu.weight"].map(|file| fs::read_to_string(path.join(file)).ok()))
        .flatten()
        .collect();
    assert_eq!(values.len(), 1);
    assert_ne!(values[0].trim(), "1024");
    wait_until("the task has used CPU and memory", || host.stdout("web") == "done\n").await;
    let usage = handle.stats().await.unwrap();
    assert!(usage.cpu_total_ns > 1_000_000 && usage.cpu_total_ns >= usage.cpu_user_ns, "{usage:?}");
    assert!(usage.rss > 4_000_000 && usage.memory_total >= usage.rss && usage.memory_peak >= usage.rss, "{usage:?}");
    assert!(usage.pids.contains(&handle.pid().unwrap()));
    assert_eq!(usage.measured_controllers, [Controller::Cpu, Controller::Memory]);
    handle.destroy().await;
}

#[tokio::test]
async fn a_new_run_replaces_the_cgroups_of_an_earlier_run() {
    let host = TestSupervisor::new();
    if skip_without_controller(&host, Controller::Memory) {
        return;
    }
    let first = host.start("web", "setsid sleep 1000 & sleep 1000").await;
    let member_pids = host.cgroup_pids("web");
    let mut spec = host.spec("web", "echo fresh");
    spec.state_directory = host.state_directory("second");
    let status = wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await;
    assert!(status.is_success(), "{status:?}");
    assert_eq!(wait_for_exit(&first).await.signal, 9);
    wait_until("the earlier run's processes have exited", || member_pids.iter().all(|pid| !is_alive(*pid))).await;
}

#[tokio::test]
async fn task_joins_an_override_cgroup_without_removing_it() {
    let host = TestSupervisor::new();
    if host.skip_without_cgroups() {
        return;
    }
    let Some(root) = nomadd_supervisor::cgroup::Hierarchies::detect().unified else {
        eprintln!("SKIPPED: this host has no version 2 hierarchy");
        return;
    };
    let mut spec = host.spec("web", "cat /proc/self/cgroup; setsid sleep 1000 &");
    spec.cgroup_override = Some(CgroupOverride::V2(host.cgroup_parent.clone()));
    let handle = host.supervisor.start(spec).await.unwrap();
    assert!(wait_for_exit(&handle).await.is_success());
    assert!(host.stdout("web").contains(&format!("0::/{}\n", host.cgroup_parent)), "{}", host.stdout("web"));
    let directory = root.join(&host.cgroup_parent);
    let is_empty = || fs::read_to_string(directory.join("cgroup.procs")).unwrap().is_empty();
    wait_until("the task's children have exited", is_empty).await;
    let mut spec = host.spec("web", "true");
    spec.cgroup_override = Some(CgroupOverride::V2("../..".into()));
    let expected = "cannot apply the task's resource limits: cgroup \"../..\" of the task's configuration is outside the hierarchy";
    assert_eq!(host.start_error(spec).await.error_chain(), expected);
}

#[tokio::test]
async fn unenforced_note_lists_the_missing_controllers() {
    let host = TestSupervisor::new();
    let limits = Limits { cores: Some("0".into()), pids: Some(1), ..memory_limits(1) };
    let missing: Vec<_> = host
        .supervisor
        .enforced_limits()
        .missing()
        .filter(|(controller, _)| *controller != Controller::Io)
        .map(|(controller, _)| controller.to_string())
        .collect();
    let expected = if missing.is_empty() { None } else { Some(format!("not enforced: {}", missing.join(", "))) };
    assert_eq!(host.supervisor.enforced_limits().unenforced_note(&limits), expected);
}
