//! The launcher: cleanup after its failure or death, and guarantees that libcontainer must not break.

use std::process::Command;
use std::time::Duration;

use nomadd_runtime::Runtime;
use nomadd_supervisor::{Config, Controller, Direct};

use super::*;
use crate::support::executor;

/// Finds the launcher among the processes of a starting task.
fn launcher_of(host: &Host) -> Option<i32> {
    let is_launcher = |pid: &i32| {
        let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        // Its children have the same arguments, and names of their own.
        read("cmdline").starts_with("nomadd-launcher") && !read("comm").starts_with("youki")
    };
    host.members("web").into_iter().find(is_launcher)
}

fn assert_nothing_is_left(host: &Host, processes: &[i32]) {
    assert!(host.cgroups("web").is_empty());
    assert!(processes.iter().all(|pid| !alive(*pid)), "{processes:?}");
    assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(&format!("{}/", host.temp_dir.display())));
}

#[tokio::test]
async fn a_launcher_that_is_killed_half_way_leaves_nothing_and_is_named() {
    let host = Host::new();
    if skip() || host.skip_without_cgroups() {
        return;
    }
    // The launcher blocks on opening this FIFO after it has mounted the volumes and the root.
    let fifo = host.temp_dir.join("namespace");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let spec = spec(&host, "web", "true", |container| container.namespaces.ipc = Share::Path(fifo));
    let killer = async {
        let has_root =
            |pid| fs::read_to_string(format!("/proc/{pid}/mountinfo")).is_ok_and(|it| it.contains("root-web"));
        wait_until("the root is mounted", || launcher_of(&host).is_some_and(has_root)).await;
        let pid = launcher_of(&host).unwrap();
        kill(pid, libc::SIGKILL).unwrap();
        pid
    };
    let (error, pid) = tokio::join!(host.start_error(spec), killer);
    assert_eq!(error.chain(), "nomadd-launcher failed: it was killed by signal 9");
    assert!(error.is_recoverable());
    assert_nothing_is_left(&host, &[pid]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_launcher_that_is_killed_after_it_has_forked_takes_the_container_along() {
    let host = Host::new();
    if skip() || host.skip_without_cgroups() {
        return;
    }
    let deadline = std::time::Instant::now() + crate::support::TIMEOUT;
    // The window lasts only milliseconds, so repeat the start until it is hit.
    loop {
        assert!(std::time::Instant::now() < deadline, "no launcher was caught with a child");
        let done = std::sync::atomic::AtomicBool::new(false);
        let (started, seen) = std::thread::scope(|scope| {
            let killer = scope.spawn(|| {
                while !done.load(std::sync::atomic::Ordering::Relaxed) {
                    if let (members @ [_, _, ..], Some(pid)) = (&host.members("web")[..], launcher_of(&host)) {
                        drop(kill(pid, libc::SIGKILL));
                        return members.to_vec();
                    }
                }
                Vec::new()
            });
            let start = with_timeout(host.direct.start(spec(&host, "web", "exec sleep 1000", |_| ())));
            let started = tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(start));
            done.store(true, std::sync::atomic::Ordering::Relaxed);
            (started, killer.join().unwrap())
        });
        match started {
            Ok(handle) => with_timeout(handle.destroy()).await,
            Err(error) => {
                assert_eq!(error.chain(), "nomadd-launcher failed: it was killed by signal 9");
                return assert_nothing_is_left(&host, &seen);
            }
        }
    }
}

#[tokio::test]
async fn a_failure_in_libcontainer_names_its_cause_and_spares_other_tasks() {
    if skip() {
        return;
    }
    let host = Host::new();
    let other = host.direct.start(spec(&host, "other", "exec sleep 1000", |_| ())).await.unwrap();
    for (name, value) in [("kernel.shmmni", "many"), ("vm.no_such_setting", "1")] {
        let change = |container: &mut ContainerSpec| container.sysctl = [(name.to_owned(), value.to_owned())].into();
        let error = host.start_error(spec(&host, "web", "true", change)).await;
        assert!(error.chain().starts_with("cannot create the container: ") && error.chain().contains(name), "{error}");
        assert!(!error.is_recoverable());
        assert_nothing_is_left(&host, &[]);
    }
    assert!(alive(other.pid().unwrap()));
    with_timeout(other.destroy()).await;
}

#[tokio::test]
async fn without_the_launcher_only_tasks_that_need_it_fail() {
    if skip() {
        return;
    }
    let host = Host::new();
    let lone_executor = host.temp_dir.join("nomadd-executor");
    program(&lone_executor, &fs::read(executor()).unwrap());
    let config = Config { cgroup_parent: host.parent.clone(), executor: Some(lone_executor), ..Config::default() };
    let direct = Direct::new(&config, Runtime::real(2)).unwrap();
    assert!(wait_for_exit(&direct.start(host.spec("plain", "true")).await.unwrap()).await.is_success());
    let error = direct.start(spec(&host, "web", "true", |_| ())).await.unwrap_err().chain();
    assert!(error.contains("nomadd-launcher is missing") && error.contains("cargo install"), "{error}");
}

#[tokio::test]
async fn a_container_may_be_limited_to_one_process_and_reads_its_limits_but_cannot_change_them() {
    let host = Host::new();
    if skip() || !host.direct.enforcement().enforces(Controller::Pids) {
        return;
    }
    let script = "cd /sys/fs/cgroup; [ -e pids.max ] || cd pids; read -r most < pids.max; echo $most; \
        { echo 99 > pids.max; } 2>/dev/null || echo kept";
    let mut spec = spec(&host, "web", script, |_| ());
    spec.limits.pids = Some(1);
    let handle = host.direct.start(spec).await.unwrap();
    assert!(wait_for_exit(&handle).await.is_success() && !handle.conditions().borrow().pids_exhausted);
    assert_eq!(host.stdout("web"), "1\nkept\n");
}

#[tokio::test]
async fn output_that_is_discarded_can_be_written() {
    if skip() {
        return;
    }
    let host = Host::new();
    let mut spec = spec(&host, "web", "echo out && echo err >&2", |_| ());
    spec.log.disabled = true;
    assert!(wait_for_exit(&host.direct.start(spec).await.unwrap()).await.is_success());
}

#[tokio::test]
async fn nothing_is_written_into_a_directory_of_the_host_that_stands_for_dev() {
    if skip() {
        return;
    }
    let host = Host::new();
    let outside = host.temp_dir.join("outside");
    fs::create_dir(&outside).unwrap();
    let bound = |container: &mut ContainerSpec| container.mounts.push(Mount::bind(&outside, "/dev", Access::ReadWrite));
    assert_eq!(run(&host, "ls /dev", bound).await, "");
    fs::remove_dir(host.temp_dir.join("root-web/dev")).unwrap();
    symlink(&outside, host.temp_dir.join("root-web/dev")).unwrap();
    let error = host.start_error(spec(&host, "web", "true", |_| ())).await.chain();
    assert!(error.contains("at /dev (the root must have a directory there, not a link)"), "{error}");
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
}

#[tokio::test]
async fn a_node_that_a_container_makes_in_dev_does_not_open() {
    if skip() {
        return;
    }
    let host = Host::new();
    let script = "for at in /dev /dev/shm; do mknod $at/z c 1 5 && ! head -c 1 $at/z 2>/dev/null && echo closed; done";
    assert_eq!(run(&host, script, |_| ()).await, "closed\nclosed\n");
}

#[tokio::test]
async fn mounts_below_a_volume_stay_on_the_host_and_are_read_only_with_it() {
    if skip() {
        return;
    }
    let host = Host::new();
    let data = host.temp_dir.join("data");
    let (submount, task_mount) = (data.join("below"), data.join("own"));
    [&submount, &task_mount].into_iter().for_each(|path| fs::create_dir_all(path).unwrap());
    let mount_point = data.to_str().unwrap();
    mount(&["mount", "--bind", mount_point, mount_point]);
    mount(&["mount", "--make-shared", mount_point]);
    mount(&["mount", "-t", "tmpfs", "x", submount.to_str().unwrap()]);
    fs::write(submount.join("file"), "").unwrap();
    let change = |container: &mut ContainerSpec| {
        container.capabilities.insert("CAP_SYS_ADMIN".into());
        container.mounts.push(Mount::bind(&data, "/ro", Access::ReadOnly));
        let shared = Mount::bind(&data, "/shared", Access::ReadWrite);
        container.mounts.push(Mount { propagation: Propagation::Bidirectional, ..shared });
    };
    let script =
        "rm /ro/below/file 2>/dev/null || echo read-only; mount -t tmpfs x /shared/own && touch /shared/own/seen";
    let out = timeout(Duration::from_secs(60), run(&host, script, change)).await;
    let found = [submount.join("file").exists(), task_mount.join("seen").exists()];
    mount(&["umount", "-R", mount_point]);
    assert_eq!((out.unwrap().as_str(), found), ("read-only\n", [true, true]));
}

#[tokio::test]
async fn a_volume_is_rejected_where_the_launcher_keeps_the_others() {
    if skip() {
        return;
    }
    let host = Host::new();
    let change =
        |container: &mut ContainerSpec| container.mounts.push(Mount::bind("/usr", "/proc/fs/x", Access::ReadOnly));
    let error = host.start_error(spec(&host, "web", "true", change)).await.chain();
    assert!(error.contains("mount /usr at /proc/fs/x"), "{error}");
}
