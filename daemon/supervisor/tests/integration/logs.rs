//! The task's output in its rotated files.

use std::fs;

use nomadd_supervisor::Supervisor;
use nomadd_supervisor::logs::{OutputStream, list};

use crate::support::{TestSupervisor, wait_for_exit};

#[tokio::test]
async fn stdout_and_stderr_are_written_to_separate_files() {
    let host = TestSupervisor::new();
    wait_for_exit(&host.start("web", "echo out; echo err >&2; printf unfinished").await).await;
    assert_eq!(host.stdout("web"), "out\nunfinished");
    assert_eq!(host.log("web", OutputStream::Stderr), "err\n");
}

#[tokio::test]
async fn no_byte_is_lost_over_many_lines_and_files() {
    let host = TestSupervisor::new();
    let mut spec = host.spec("web", "seq 1 200000");
    spec.log.max_files = 1000;
    spec.log.max_file_size_bytes = 10_000;
    wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await;
    let files = list(&host.temp_dir.join("logs"), "web", OutputStream::Stdout).unwrap();
    assert!(files.len() > 100);
    assert!(files.iter().all(|file| file.size <= 10_000));
    assert!(files.iter().all(|file| fs::read(&file.path).unwrap().ends_with(b"\n")), "no line is split across files");
    let expected: String = (1..=200_000).map(|number| format!("{number}\n")).collect();
    assert!(host.stdout("web") == expected);
}

#[tokio::test]
async fn only_the_newest_files_are_kept() {
    let host = TestSupervisor::new();
    let mut spec = host.spec("web", "seq 1 10000");
    spec.log.max_files = 3;
    spec.log.max_file_size_bytes = 1000;
    wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await;
    let files = list(&host.temp_dir.join("logs"), "web", OutputStream::Stdout).unwrap();
    assert_eq!(files.len(), 3);
    assert!(host.stdout("web").ends_with("9999\n10000\n"));
}

#[tokio::test]
async fn a_restart_appends_to_the_newest_file() {
    let host = TestSupervisor::new();
    for run in ["one", "two"] {
        wait_for_exit(&host.start("web", &format!("echo {run}")).await).await;
    }
    assert_eq!(list(&host.temp_dir.join("logs"), "web", OutputStream::Stdout).unwrap().len(), 1);
    assert_eq!(host.stdout("web"), "one\ntwo\n");
}

#[tokio::test]
async fn disabled_logs_leave_no_file() {
    let host = TestSupervisor::new();
    let mut spec = host.spec("web", "seq 1 100000");
    spec.log.disabled = true;
    assert!(wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await.is_success());
    assert!(fs::read_dir(host.temp_dir.join("logs")).unwrap().next().is_none());
}

#[tokio::test]
async fn task_survives_removal_of_its_log_directory_and_the_loss_is_counted() {
    let host = TestSupervisor::new();
    let script = format!("rm -r {0}/logs; seq 1 100000; exit 3", host.temp_dir.display());
    let mut spec = host.spec("web", &script);
    spec.log.max_file_size_bytes = 1000;
    let status = wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await;
    assert_eq!(status.exit_code, 3);
    assert!(status.log_loss.bytes > 500_000 && status.log_loss.lines > 90_000, "{status:?}");
}

/// A tiny file system for logs, unmounted on drop.
struct SmallDisk(std::path::PathBuf);

impl SmallDisk {
    fn mount(mount_point: &std::path::Path, kilobytes: u32) -> Option<Self> {
        let options = format!("size={kilobytes}k");
        let mount_status = std::process::Command::new("mount")
            .args(["-t", "tmpfs", "-o", &options, "tmpfs"])
            .arg(mount_point)
            .status();
        if !mount_status.is_ok_and(|status| status.success()) {
            eprintln!("SKIPPED: cannot mount a tmpfs on this host");
            return None;
        }
        Some(Self(mount_point.to_owned()))
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        drop(std::process::Command::new("umount").arg("-l").arg(&self.0).status());
    }
}

#[tokio::test]
async fn full_disk_removes_the_oldest_rotated_files_without_losing_lines() {
    let host = TestSupervisor::new();
    let logs = host.temp_dir.join("logs");
    let Some(_disk) = SmallDisk::mount(&logs, 400) else { return };
    let mut spec = host.spec("web", "echo first >&2; seq 1 200000");
    (spec.log.max_files, spec.log.max_file_size_bytes) = (100, 50_000);
    let status = wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await;
    assert_eq!(status.log_loss.bytes, 0, "{status:?}");
    let text = host.stdout("web");
    let numbers: Vec<u32> = text.lines().map(|line| line.parse().unwrap()).collect();
    assert!(numbers.len() > 20_000 && numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "{}", numbers.len());
    assert_eq!(numbers.last(), Some(&200_000));
    assert_eq!(host.log("web", OutputStream::Stderr), "first\n", "the current file is never removed");
}

#[tokio::test]
async fn full_disk_without_rotated_files_drops_and_counts_whole_lines() {
    let host = TestSupervisor::new();
    let logs = host.temp_dir.join("logs");
    let Some(_disk) = SmallDisk::mount(&logs, 400) else { return };
    let filler = logs.join("filler");
    // All lines fit once the filler is removed, which may happen while they are written.
    let script = format!(
        "echo begins; until grep -q begins {1}/web.stdout.0; do sleep 0.01; done; cat /dev/zero >{0} 2>/dev/null; seq 100000 119999; while [ -e {0} ]; do sleep 0.01; done; echo ends",
        filler.display(),
        logs.display()
    );
    let handle = host.start("web", &script).await;
    let mut warnings = handle.warnings();
    crate::support::with_timeout(warnings.changed()).await.unwrap();
    assert!(warnings.borrow().log_loss.lines > 0);
    // Free the space first: unlinking hides the name, which the task polls, before it releases the pages.
    fs::write(&filler, "").unwrap();
    fs::remove_file(&filler).unwrap();
    let status = wait_for_exit(&handle).await;
    let text = host.stdout("web");
    let head_and_tail =
        (text.get(..60).unwrap_or(&text), text.get(text.len().saturating_sub(200)..).unwrap_or_default());
    assert!(
        text.starts_with("begins\n") && text.ends_with("\nends\n"),
        "logging resumes: {head_and_tail:?}, {status:?}"
    );
    let logged = text.lines().filter(|line| line.len() == 6 && line.parse::<u32>().is_ok()).count() as u64;
    let markers = text.lines().filter_map(|line| line.strip_prefix("[nomadd: ")?.split_once(" lines ("));
    let lost: u64 = markers.map(|(lines, _)| lines.parse::<u64>().unwrap()).sum();
    let other_lines: Vec<&str> = text.lines().filter(|line| line.len() != 6).collect();
    assert!(lost > 0 && logged + lost == 20_000, "{logged} logged, {lost} lost, other lines: {other_lines:?}");
    assert_eq!(status.log_loss.lines, lost);
}
