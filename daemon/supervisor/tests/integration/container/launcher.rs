//! Tests of the launcher, the helper program that creates containers: cleanup after its failure or death, and
//! guarantees that libcontainer must not break. It is installed next to the executor, the program that monitors each
//! task.

use std::process::Command;
use std::time::Duration;

use nomadd_runtime::Runtime;
use nomadd_supervisor::{Controller, DirectSupervisor, SupervisorConfig};

use super::*;
use crate::support::executor_path;

/// Finds the launcher among the processes of a starting task.
fn find_launcher_pid(host: &TestSupervisor) -> Option<i32> {
    let is_launcher = |pid: &i32| {
        let read = |file: &str| fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        // The launcher's children have the same command line but a different `comm`.
        read("cmdline").starts_with("nomadd-launcher") && !read("comm").starts_with("youki")
    };
    host.cgroup_pids("web").into_iter().find(is_launcher)
}

fn assert_cleaned_up(host: &TestSupervisor, processes: &[i32]) {
    assert!(host.cgroups("web").is_empty());
    assert!(processes.iter().all(|pid| !is_alive(*pid)), "{processes:?}");
    assert!(!fs::read_to_string("/proc/self/mountinfo").unwrap().contains(&format!("{}/", host.temp_dir.display())));
}

#[tokio::test]
async fn launcher_killed_during_setup_is_reported_and_cleaned_up() {
    let host = TestSupervisor::new();
    if skip_without_containers() || host.skip_without_cgroups() {
        return;
    }
    // The launcher blocks on opening this FIFO after it has mounted the volumes and the root.
    let fifo = host.temp_dir.join("namespace");
    assert!(Command::new("mkfifo").arg(&fifo).status().unwrap().success());
    let spec = container_spec(&host, "web", "true", |container| container.namespaces.ipc = NamespaceMode::Path(fifo));
    let killer = async {
        let has_root = |pid| {
            fs::read_to_string(format!("/proc/{pid}/mountinfo")).is_ok_and(|mountinfo| mountinfo.contains("root-web"))
        };
        wait_until("the root is mounted", || find_launcher_pid(&host).is_some_and(has_root)).await;
        let pid = find_launcher_pid(&host).unwrap();
        kill(pid, libc::SIGKILL).unwrap();
        pid
    };
    let (error, pid) = tokio::join!(host.start_error(spec), killer);
    assert_eq!(error.error_chain(), "nomadd-launcher failed: it was killed by signal 9");
    assert!(error.is_recoverable());
    assert_cleaned_up(&host, &[pid]);
}

#[tokio::test(flavor = "multi_thread")]
async fn launcher_killed_after_forking_leaves_no_container_process() {
    let host = TestSupervisor::new();
    if skip_without_containers() || host.skip_without_cgroups() {
        return;
    }
    let deadline = std::time::Instant::now() + crate::support::TIMEOUT;
    // The window lasts only milliseconds, so repeat the start until it is hit.
    loop {
        assert!(std::time::Instant::now() < deadline, "no launcher was caught with a child");
        let done = std::sync::atomic::AtomicBool::new(false);
        let (start_result, members_at_kill) = std::thread::scope(|scope| {
            let killer = scope.spawn(|| {
                while !done.load(std::sync::atomic::Ordering::Relaxed) {
                    if let (members @ [_, _, ..], Some(pid)) = (&host.cgroup_pids("web")[..], find_launcher_pid(&host))
                    {
                        drop(kill(pid, libc::SIGKILL));
                        return members.to_vec();
                    }
                }
                Vec::new()
            });
            let start = with_timeout(host.supervisor.start(container_spec(&host, "web", "exec sleep 1000", |_| ())));
            let start_result = tokio::task::block_in_place(|| tokio::runtime::Handle::current().block_on(start));
            done.store(true, std::sync::atomic::Ordering::Relaxed);
            (start_result, killer.join().unwrap())
        });
        match start_result {
            Ok(handle) => with_timeout(handle.destroy()).await,
            Err(error) => {
                assert_eq!(error.error_chain(), "nomadd-launcher failed: it was killed by signal 9");
                return assert_cleaned_up(&host, &members_at_kill);
            }
        }
    }
}

#[tokio::test]
async fn libcontainer_failure_reports_its_cause_and_leaves_other_tasks_running() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let other_task = host.supervisor.start(container_spec(&host, "other", "exec sleep 1000", |_| ())).await.unwrap();
    for (name, value) in [("kernel.shmmni", "many"), ("vm.no_such_setting", "1")] {
        let configure = |container: &mut ContainerSpec| container.sysctl = [(name.to_owned(), value.to_owned())].into();
        let error = host.start_error(container_spec(&host, "web", "true", configure)).await;
        assert!(
            error.error_chain().starts_with("cannot create the container: ") && error.error_chain().contains(name),
            "{error}"
        );
        assert!(!error.is_recoverable());
        assert_cleaned_up(&host, &[]);
    }
    assert!(is_alive(other_task.pid().unwrap()));
    with_timeout(other_task.destroy()).await;
}

#[tokio::test]
async fn without_the_launcher_only_tasks_that_need_it_fail() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let executor_without_launcher = host.temp_dir.join("nomadd-executor");
    write_executable(&executor_without_launcher, &fs::read(executor_path()).unwrap());
    let config = SupervisorConfig {
        cgroup_parent: host.cgroup_parent.clone(),
        executor: Some(executor_without_launcher),
        ..SupervisorConfig::default()
    };
    let direct = DirectSupervisor::new(&config, Runtime::with_blocking_threads(2)).unwrap();
    assert!(wait_for_exit(&direct.start(host.spec("plain", "true")).await.unwrap()).await.is_success());
    let error = direct.start(container_spec(&host, "web", "true", |_| ())).await.unwrap_err().error_chain();
    assert!(error.contains("nomadd-launcher is missing") && error.contains("cargo install"), "{error}");
}

#[tokio::test]
async fn pids_limit_of_one_is_readable_but_not_writable_in_the_container() {
    let host = TestSupervisor::new();
    if skip_without_containers() || !host.supervisor.enforced_limits().enforces(Controller::Pids) {
        return;
    }
    let script = "cd /sys/fs/cgroup; [ -e pids.max ] || cd pids; read -r most < pids.max; echo $most; \
        { echo 99 > pids.max; } 2>/dev/null || echo kept";
    let mut spec = container_spec(&host, "web", script, |_| ());
    spec.limits.pids = Some(1);
    let handle = host.supervisor.start(spec).await.unwrap();
    assert!(wait_for_exit(&handle).await.is_success() && !handle.warnings().borrow().pids_exhausted);
    assert_eq!(host.stdout("web"), "1\nkept\n");
}

#[tokio::test]
async fn writes_succeed_when_logging_is_disabled() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let mut spec = container_spec(&host, "web", "echo out && echo err >&2", |_| ());
    spec.log.disabled = true;
    assert!(wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await.is_success());
}

#[tokio::test]
async fn a_host_directory_used_as_dev_is_not_modified() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let outside = host.temp_dir.join("outside");
    fs::create_dir(&outside).unwrap();
    let bind_dev =
        |container: &mut ContainerSpec| container.mounts.push(Mount::bind(&outside, "/dev", Access::ReadWrite));
    assert_eq!(run_in_container(&host, "ls /dev", bind_dev).await, "");
    fs::remove_dir(host.temp_dir.join("root-web/dev")).unwrap();
    symlink(&outside, host.temp_dir.join("root-web/dev")).unwrap();
    let error = host.start_error(container_spec(&host, "web", "true", |_| ())).await.error_chain();
    assert!(error.contains("at /dev (the root must have a directory there, not a link)"), "{error}");
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
}

#[tokio::test]
async fn device_nodes_created_by_the_container_cannot_be_opened() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let script = "for at in /dev /dev/shm; do mknod $at/z c 1 5 && ! head -c 1 $at/z 2>/dev/null && echo closed; done";
    assert_eq!(run_in_container(&host, script, |_| ()).await, "closed\nclosed\n");
}

#[tokio::test]
async fn submounts_of_a_volume_survive_on_the_host_and_inherit_read_only() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let data = host.temp_dir.join("data");
    let (submount, task_mount) = (data.join("below"), data.join("own"));
    [&submount, &task_mount].into_iter().for_each(|path| fs::create_dir_all(path).unwrap());
    let mount_point = data.to_str().unwrap();
    run_command(&["mount", "--bind", mount_point, mount_point]);
    run_command(&["mount", "--make-shared", mount_point]);
    run_command(&["mount", "-t", "tmpfs", "x", submount.to_str().unwrap()]);
    fs::write(submount.join("file"), "").unwrap();
    let configure = |container: &mut ContainerSpec| {
        container.capabilities.insert("CAP_SYS_ADMIN".into());
        container.mounts.push(Mount::bind(&data, "/ro", Access::ReadOnly));
        let shared = Mount::bind(&data, "/shared", Access::ReadWrite);
        container.mounts.push(Mount { propagation: Propagation::Bidirectional, ..shared });
    };
    let script =
        "rm /ro/below/file 2>/dev/null || echo read-only; mount -t tmpfs x /shared/own && touch /shared/own/seen";
    let out = timeout(Duration::from_secs(60), run_in_container(&host, script, configure)).await;
    let files_exist = [submount.join("file").exists(), task_mount.join("seen").exists()];
    run_command(&["umount", "-R", mount_point]);
    assert_eq!((out.unwrap().as_str(), files_exist), ("read-only\n", [true, true]));
}

#[tokio::test]
async fn rejects_a_volume_target_in_the_launchers_temporary_mount_directory() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let configure =
        |container: &mut ContainerSpec| container.mounts.push(Mount::bind("/usr", "/proc/fs/x", Access::ReadOnly));
    let error = host.start_error(container_spec(&host, "web", "true", configure)).await.error_chain();
    assert!(error.contains("mount /usr at /proc/fs/x"), "{error}");
}
