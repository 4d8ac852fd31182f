//! Tasks in containers. The root is a directory with the host's `/usr` bound into it, as for the exec driver. Each
//! task's parent is its executor, a monitor process outside the container. A `TestSupervisor` is one test's directory
//! and supervisor.

mod confined;
mod launcher;

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;

use nomadd_executor::process::kill;
use nomadd_supervisor::container::{
    Access, BpfInstruction, ContainerMountSource, ContainerSpec, ContainerUser, Device, Init, Mount, NamespaceMode,
    Network, NewPrivileges, Propagation, Recursion, RootSwitch, Seccomp,
};
use nomadd_supervisor::{AdoptOutcome, ExecRequest, Limits, LossReason, ProcessSpec, Supervisor, TerminalSize, users};
use tokio::io::AsyncReadExt;
use tokio::time::timeout;

use crate::stop::executor_pid;
use crate::support::{TestSupervisor, is_alive, wait_for_exit, wait_until, with_timeout, write_executable};

/// Returns true and prints a notice if this host cannot create containers.
fn skip_without_containers() -> bool {
    let is_unsupported = nomadd_supervisor::effective_uid() != 0 || !nomadd_supervisor::has_mount_api();
    if is_unsupported {
        eprintln!("SKIPPED: containers need root and Linux 5.12");
    }
    is_unsupported
}

/// Returns the specification of a shell in a root with the host's programs, adjusted by the given closure.
fn container_spec(
    host: &TestSupervisor,
    task: &str,
    script: &str,
    configure: impl FnOnce(&mut ContainerSpec),
) -> ProcessSpec {
    let root = host.temp_dir.join(format!("root-{task}"));
    fs::create_dir_all(&root).unwrap();
    fs::set_permissions(&root, fs::Permissions::from_mode(0o755)).unwrap();
    let mut container = ContainerSpec::new(root);
    for path in ["/bin", "/etc", "/lib", "/lib64", "/sbin", "/usr"].into_iter().filter(|path| Path::new(path).exists())
    {
        container.mounts.push(Mount::bind(path, path, Access::ReadOnly));
    }
    configure(&mut container);
    let mut spec = host.spec(task, script);
    (spec.working_directory, spec.container) = ("/".into(), Some(Box::new(container)));
    spec
}

async fn run_in_container(host: &TestSupervisor, script: &str, configure: impl FnOnce(&mut ContainerSpec)) -> String {
    let status =
        wait_for_exit(&host.supervisor.start(container_spec(host, "web", script, configure)).await.unwrap()).await;
    let (out, err) = (host.stdout("web"), host.log("web", nomadd_supervisor::logs::OutputStream::Stderr));
    fs::remove_dir_all(host.temp_dir.join("logs")).unwrap();
    fs::create_dir(host.temp_dir.join("logs")).unwrap();
    assert!(status.is_success(), "{status:?}\n{out}\n{err}");
    assert!(host.cgroups("web").is_empty());
    out
}

#[tokio::test]
async fn a_container_sees_its_root_and_its_own_processes() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let script = "echo $$; ls /; ls /proc | grep -c '^[0-9]'; grep -c . /proc/net/dev; ls /dev | tr '\\n' ' '; \
        touch /new /etc/x 2>/dev/null; [ -e /etc/x ] || echo read-only; echo y > /dev/null; head -c 3 /dev/zero | wc -c";
    let out = run_in_container(&host, script, |_| ()).await;
    let lines: Vec<_> = out.lines().collect();
    assert_eq!(lines[0], "1", "{out}");
    for name in ["bin", "dev", "etc", "proc", "sys", "usr"] {
        assert!(lines.contains(&name), "{name} in {out}");
    }
    assert!(!lines.contains(&"root") && !lines.contains(&"home"), "{out}");
    let tail = &lines[lines.iter().position(|line| *line == "usr").unwrap() + 1..];
    // The shell, ls and grep.
    assert!(tail[0].parse::<u32>().unwrap() <= 3, "{out}");
    assert_eq!(tail[2], "fd full mqueue null ptmx pts random shm stderr stdin stdout tty urandom zero read-only");
    assert_eq!(&tail[3..], ["3"]);
    assert!(host.temp_dir.join("root-web/new").exists(), "the root is the given directory");
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap();
    assert!(!mounts.contains(&*host.temp_dir.to_string_lossy()), "no container mount is visible on the host");
}

#[tokio::test]
async fn capabilities_user_and_privileges_match_the_spec() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let script = "grep -E '^(Cap(Eff|Bnd|Amb|Inh)|NoNewPrivs|Seccomp):' /proc/self/status; id -u; id -g; id -G";
    let out = run_in_container(&host, script, |_| ()).await;
    let defaults = "CapInh:\t0000000000000000\nCapEff:\t00000000a80405fb\nCapBnd:\t00000000a80405fb\nCapAmb:\t\
        0000000000000000\nNoNewPrivs:\t0\nSeccomp:\t0\n0\n0\n0\n";
    assert_eq!(out, defaults);
    let out = run_in_container(&host, script, |container| {
        container.user = ContainerUser { uid: 1, gid: 2, groups: vec![2, 5], is_dynamic: false };
        container.capabilities = ["CAP_NET_BIND_SERVICE".to_owned(), "CAP_CHOWN".to_owned()].into();
        container.ambient_capabilities = ["CAP_NET_BIND_SERVICE".to_owned()].into();
        container.new_privileges = NewPrivileges::Deny;
        container.seccomp = Seccomp::Default;
    })
    .await;
    let expected = "CapInh:\t0000000000000400\nCapEff:\t0000000000000400\nCapBnd:\t0000000000000401\nCapAmb:\t\
        0000000000000400\nNoNewPrivs:\t1\nSeccomp:\t2\n1\n2\n2 5\n";
    assert_eq!(out, expected);
}

#[tokio::test]
async fn python_and_redis_work_under_the_default_seccomp_filter() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    // Exercise the kernel features that interpreters and databases need: threads, processes, sockets, timers and memory
    // maps.
    let script = r#"
python3 - <<'END'
import asyncio, concurrent.futures, mmap, multiprocessing, os, signal, socket, subprocess, threading, time
def square(x): return x * x
with concurrent.futures.ThreadPoolExecutor(4) as pool: assert sum(pool.map(square, range(9))) == 204
with multiprocessing.get_context("fork").Pool(2) as pool: assert sum(pool.map(square, range(9))) == 204
async def echo():
    server = await asyncio.start_server(lambda r, w: w.close(), "127.0.0.1", 0)
    await asyncio.open_connection(*server.sockets[0].getsockname())
    server.close()
asyncio.run(echo())
mmap.mmap(-1, 4096).write(b"x")
assert subprocess.run(["sh", "-c", "exit 3"]).returncode == 3
os.sched_setaffinity(0, os.sched_getaffinity(0)); signal.setitimer(signal.ITIMER_REAL, 0); time.sleep(0.001)
print("python")
END
redis-server --port 0 --unixsocket /r.sock --save '' --appendonly no > /dev/null &
until redis-cli -s /r.sock ping 2> /dev/null | grep -q PONG; do sleep 0.02; done
redis-cli -s /r.sock set a b; redis-cli -s /r.sock bgsave > /dev/null; redis-cli -s /r.sock get a"#;
    let out = run_in_container(&host, script, |container| {
        container.seccomp = Seccomp::Default;
        container.new_privileges = NewPrivileges::Deny;
        container.namespaces.network = Network::None;
    })
    .await;
    assert_eq!(out, "python\nOK\nb\n");
}

#[tokio::test]
async fn namespaces_can_be_shared_or_have_their_own_hostname_and_sysctls() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let script = "hostname; cat /proc/sys/kernel/shmmni /proc/sys/net/ipv4/ip_forward; \
        cat /proc/sys/net/ipv4/ip_unprivileged_port_start /proc/sys/net/ipv4/ping_group_range; cat /sys/class/net/lo/flags; \
        ls /sys/class/net | wc -l; cat /proc/self/cgroup | grep -c ':/$'";
    let out = run_in_container(&host, script, |container| {
        container.hostname = Some("inside".into());
        container.namespaces.network = Network::None;
        container.sysctl = [("kernel.shmmni".to_owned(), "77".to_owned())].into();
        container.sysctl.insert("net.ipv4.ip_forward".into(), "1".into());
        // The job's value overrides the default.
        container.sysctl.insert("net.ipv4.ping_group_range".into(), "5 6".into());
    })
    .await;
    assert!(out.starts_with("inside\n77\n1\n0\n5\t6\n0x9\n1\n"), "{out}");
    let host_namespace = |name: &str| fs::read_link(format!("/proc/self/ns/{name}")).unwrap().display().to_string();
    let script = "for n in pid ipc uts net mnt; do readlink /proc/self/ns/$n; done";
    let out = run_in_container(&host, script, |container| {
        container.namespaces.pid = NamespaceMode::Host;
        container.namespaces.ipc = NamespaceMode::Host;
        container.namespaces.uts = NamespaceMode::Host;
    })
    .await;
    let lines: Vec<_> = out.lines().collect();
    assert_eq!(lines[..4], ["pid", "ipc", "uts", "net"].map(host_namespace));
    assert_ne!(lines[4], host_namespace("mnt"));
}

#[tokio::test]
async fn mounts_match_the_spec_and_symlinks_cannot_escape_the_root() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let data = host.temp_dir.join("data");
    fs::create_dir_all(data.join("sub")).unwrap();
    fs::write(data.join("file"), "text\n").unwrap();
    let root = host.temp_dir.join("root-web");
    fs::create_dir_all(&root).unwrap();
    // A malicious root whose /var/run links to a host directory.
    let outside = host.temp_dir.join("outside");
    fs::create_dir(&outside).unwrap();
    symlink(&outside, root.join("escape")).unwrap();
    symlink("../../../../../../tmp/up", root.join("up")).unwrap();
    symlink("/etc", data.join("away")).unwrap();
    let script = "cat /a/file; echo x 2>/dev/null > /a/file || echo ro; echo x > /b/new; cat /one; stat -c %a /t; \
        df -k /t | tail -1 | awk '{print $2}'; ls /escape; echo x > /dev/shm/y && df -k /dev/shm | tail -1 | awk '{print $2}'; \
        ls /sys/firmware 2>/dev/null | wc -l; cat /proc/kcore | wc -c; echo 1 2>/dev/null > /proc/sys/vm/swappiness || echo kept";
    let bind = |path: &Path, target: &str, access| Mount::bind(path, target, access);
    let configure = |container: &mut ContainerSpec| {
        container.mounts.push(bind(&data, "/a", Access::ReadOnly));
        container.mounts.push(bind(&data, "/b", Access::ReadWrite));
        container.mounts.push(bind(&data.join("file"), "/one", Access::ReadOnly));
        container.mounts.push(bind(&data, "/escape", Access::ReadWrite));
        let source = ContainerMountSource::Tmpfs { size: Some(1 << 20), mode: 0o1770, uid: 0, gid: 0 };
        container.mounts.push(Mount { source, ..bind(Path::new("/"), "/t", Access::ReadWrite) });
        container.shm_size = 2 << 20;
    };
    // The symlink resolves inside the root, where its target is created. Nothing outside changes.
    let out = run_in_container(&host, script, configure).await;
    assert_eq!(out, "text\nro\ntext\n1770\n1024\naway\nfile\nnew\nsub\n2048\n0\n0\nkept\n");
    assert_eq!(fs::read_dir(&outside).unwrap().count(), 0);
    assert!(root.join(outside.strip_prefix("/").unwrap()).is_dir());
    assert!(data.join("new").exists());
    // A source in the job's own directory cannot escape it.
    let source = ContainerMountSource::BindBeneath { directory: data.clone(), path: "away".into() };
    let mount_beneath = |container: &mut ContainerSpec| {
        container.mounts.push(Mount { source, ..bind(Path::new("/"), "/c", Access::ReadOnly) });
    };
    let error =
        with_timeout(host.supervisor.start(container_spec(&host, "web", "true", mount_beneath))).await.unwrap_err();
    assert!(error.error_chain().contains("data/away at /c"), "{}", error.error_chain());
    assert!(!error.is_recoverable());
}

#[tokio::test]
async fn a_job_can_mount_below_a_masked_path() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    fs::create_dir_all(host.temp_dir.join("root-web/hidden/secret")).unwrap();
    let configure = |container: &mut ContainerSpec| {
        container.masked_paths.push("/hidden".into());
        container.mounts.push(Mount::bind("/usr", "/hidden/usr", Access::ReadOnly));
    };
    let script = "ls /hidden; [ -e /hidden/usr/bin ] && echo there; touch /hidden/new 2>/dev/null || echo read-only";
    assert_eq!(run_in_container(&host, script, configure).await, "usr\nthere\nread-only\n");
}

#[tokio::test]
async fn applies_read_only_root_devices_and_working_directory() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let configure = |container: &mut ContainerSpec| {
        container.root_access = Access::ReadOnly;
        container.devices = vec![Device { host_path: "/dev/zero".into(), target: "/dev/nothing".into() }];
        container.root_switch = RootSwitch::Chroot;
    };
    let script = "pwd; touch x 2>/dev/null || echo ro; head -c 2 /dev/nothing | wc -c";
    let mut spec = container_spec(&host, "web", script, configure);
    spec.working_directory = "/srv/here".into();
    assert!(wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await.is_success());
    assert_eq!(host.stdout("web"), "/srv/here\nro\n2\n");
}

fn run_command(arguments: &[&str]) {
    assert!(std::process::Command::new(arguments[0]).args(&arguments[1..]).status().unwrap().success());
}

#[tokio::test]
async fn later_host_mounts_follow_the_propagation_mode() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let data = host.temp_dir.join("data");
    fs::create_dir_all(data.join("late")).unwrap();
    let (mount_point, host_mount) = (data.to_str().unwrap(), data.join("late"));
    // A shared mount, as on hosts with systemd.
    run_command(&["mount", "--bind", mount_point, mount_point]);
    run_command(&["mount", "--make-shared", mount_point]);
    let configure = |container: &mut ContainerSpec| {
        for (target, propagation) in [("/s", Propagation::HostToTask), ("/p", Propagation::Private)] {
            let source = ContainerMountSource::Bind { path: data.clone(), recursion: Recursion::Recursive };
            container.mounts.push(Mount { propagation, source, ..Mount::bind("/", target, Access::ReadWrite) });
        }
    };
    let script = "while [ ! -e /s/late/come ]; do sleep 0.01; done; ls /p/late | wc -l";
    let handle = host.supervisor.start(container_spec(&host, "web", script, configure)).await.unwrap();
    run_command(&["mount", "-t", "tmpfs", "x", host_mount.to_str().unwrap()]);
    fs::write(host_mount.join("come"), "").unwrap();
    let status = wait_for_exit(&handle).await;
    run_command(&["umount", host_mount.to_str().unwrap()]);
    run_command(&["umount", mount_point]);
    assert!(status.is_success(), "{status:?}");
    assert_eq!(host.stdout("web"), "0\n");
}

#[tokio::test]
async fn later_mounts_of_a_task_without_a_container_follow_the_propagation_mode() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let data = host.temp_dir.join("data");
    fs::create_dir_all(data.join("late")).unwrap();
    fs::create_dir_all(data.join("own")).unwrap();
    let (mount_point, host_mount, task_mount) = (data.to_str().unwrap(), data.join("late"), data.join("own"));
    run_command(&["mount", "--bind", mount_point, mount_point]);
    run_command(&["mount", "--make-shared", mount_point]);
    let script = "while [ ! -e slave/late/come ]; do sleep 0.01; done; ls private/late | wc -l; \
        mount -t tmpfs x shared/own && touch shared/own/seen";
    let mut spec = host.spec("web", script);
    for (name, propagation) in
        [("slave", Propagation::HostToTask), ("private", Propagation::Private), ("shared", Propagation::Bidirectional)]
    {
        spec.mounts.push(Mount { propagation, ..Mount::bind(&data, host.temp_dir.join(name), Access::ReadWrite) });
    }
    let handle = host.supervisor.start(spec).await.unwrap();
    run_command(&["mount", "-t", "tmpfs", "x", host_mount.to_str().unwrap()]);
    fs::write(host_mount.join("come"), "").unwrap();
    let status = wait_for_exit(&handle).await;
    let is_visible_on_host = task_mount.join("seen").exists();
    for path in [host_mount.to_str(), task_mount.to_str(), Some(mount_point)] {
        run_command(&["umount", path.unwrap()]);
    }
    assert!(status.is_success() && is_visible_on_host, "{status:?}");
    assert_eq!(host.stdout("web"), "0\n");
}

#[tokio::test]
async fn program_is_resolved_inside_the_root_and_errors_name_it() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let spec_for = |program: &str| {
        let mut spec =
            container_spec(&host, "web", "echo found", |container| container.search_dirs = vec!["/local".into()]);
        spec.program = program.into();
        spec
    };
    let local = host.temp_dir.join("root-web/local/folder");
    fs::create_dir_all(&local).unwrap();
    symlink("/bin/sh", local.parent().unwrap().join("mine")).unwrap();
    fs::write(local.join("plain"), "x").unwrap();
    write_executable(&local.join("script"), b"#!/no/interpreter\n");
    for program in ["sh", "/bin/sh", "mine"] {
        assert!(
            wait_for_exit(&host.supervisor.start(spec_for(program)).await.unwrap()).await.is_success(),
            "{program}"
        );
    }
    for (program, expected) in [
        ("/no/such", "command \"/no/such\" not found inside the task's root"),
        ("nosuch", "command \"nosuch\" not found inside the task's root; searched PATH=/usr/bin:/bin"),
        ("folder/plain", "/local/folder/plain is not executable: it has no execute permission"),
        ("folder", "/local/folder is not executable: it is a directory"),
        ("folder/script", "/local/folder/script cannot be executed: the interpreter or loader it names does not exist"),
    ] {
        let error = host.start_error(spec_for(program)).await;
        assert_eq!((error.error_chain().as_str(), error.is_recoverable()), (expected, false));
    }
    let mut spec = spec_for("sh");
    spec.container.as_mut().unwrap().root = "/no/such/root".into();
    let error = host.start_error(spec).await;
    assert!(error.error_chain().starts_with("cannot open the root /no/such/root"), "{}", error.error_chain());
}

fn exec_request(argv: &[&str], terminal: Option<TerminalSize>) -> ExecRequest {
    ExecRequest {
        argv: argv.iter().map(|text| (*text).to_owned()).collect(),
        terminal,
        env: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned())]),
        working_directory: "/nowhere/on/the/host".into(),
        user: None,
    }
}

#[tokio::test]
async fn exec_has_the_containers_privileges_before_and_after_an_agent_restart() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let nobody = users::lookup("nobody").unwrap();
    let configure = |container: &mut ContainerSpec| {
        container.user = ContainerUser { uid: nobody.uid, gid: nobody.gid, groups: Vec::new(), is_dynamic: false };
        container.hostname = Some("inside".into());
    };
    let mut spec = container_spec(&host, "web", "echo up; while :; do sleep 0.1; done", configure);
    spec.working_directory = "/work".into();
    let handle = host.supervisor.start(spec).await.unwrap();
    let script = "hostname; pwd; id -u; ls -d /root 2>/dev/null; tr '\\0' ' ' < /proc/1/cmdline; grep CapBnd /proc/self/status; \
        grep -c : /proc/self/cgroup; exit 5";
    let restarted_host = host.restarted();
    let AdoptOutcome::Running(adopted) =
        restarted_host.supervisor.adopt(&TestSupervisor::task_id("web"), &host.state_directory("web")).await.unwrap()
    else {
        panic!("the task should be running");
    };
    for handle in [&handle, &adopted] {
        let mut session = with_timeout(handle.exec(exec_request(&["sh", "-c", script], None))).await.unwrap();
        let mut out = String::new();
        with_timeout(session.stdout.read_to_string(&mut out)).await.unwrap();
        let expected = format!("inside\n/work\n{}\nsh -c echo up", nobody.uid);
        assert!(out.starts_with(&expected), "{out}");
        assert!(out.contains("00000000a80405fb"), "{out}");
        assert_eq!(with_timeout(session.control.wait()).await.exit_code, 5);
    }
    let error = with_timeout(handle.exec(exec_request(&["nosuch"], None))).await.unwrap_err();
    assert!(error.to_string().contains("command \"nosuch\" not found inside"), "{error}");
    // A signal to the session reaches the command, which has a real terminal.
    let size = Some(TerminalSize { rows: 31, columns: 92 });
    let mut session =
        with_timeout(handle.exec(exec_request(&["sh", "-c", "tty && stty size; sleep 1000"], size))).await.unwrap();
    let mut first_output = [0; 19];
    with_timeout(session.stdout.read_exact(&mut first_output)).await.unwrap();
    assert_eq!(&first_output, b"/dev/pts/0\r\n31 92\r\n", "the terminal has a name in the container");
    session.control.signal(libc::SIGTERM).unwrap();
    let exit = with_timeout(session.control.wait()).await;
    assert_eq!(exit.exit_code, 128 + libc::SIGTERM);
    let pid = handle.pid().unwrap();
    with_timeout(adopted.destroy()).await;
    assert!(!is_alive(pid));
}

#[tokio::test]
async fn children_of_an_exec_command_exit_with_its_session() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    if host.skip_without_cgroups() {
        return;
    }
    let handle = host.supervisor.start(container_spec(&host, "web", "exec sleep 1000", |_| ())).await.unwrap();
    let command = ["sh", "-c", "sleep 1000 & echo up; wait"];
    let mut session = with_timeout(handle.exec(exec_request(&command, None))).await.unwrap();
    with_timeout(session.stdout.read_exact(&mut [0; 3])).await.unwrap();
    drop(session);
    wait_until("only the task runs", || host.cgroup_pids("web") == [handle.pid().unwrap()]).await;
    with_timeout(handle.destroy()).await;
}

#[tokio::test]
async fn builtin_init_forwards_signals_and_killing_pid_1_kills_all_processes() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let script = "(sleep 0.01 &); trap 'echo got; exit 4' TERM; echo $$; while :; do sleep 0.02; done";
    let spec = container_spec(&host, "web", script, |container| container.init = Init::Minimal);
    let handle = host.supervisor.start(spec).await.unwrap();
    wait_until("the trap is set", || !host.stdout("web").is_empty()).await;
    handle.stop(libc::SIGTERM, std::time::Duration::from_secs(50)).await.unwrap();
    let status = wait_for_exit(&handle).await;
    assert_eq!((status.exit_code, status.timed_out), (4, false), "{status:?}");
    assert_eq!(host.stdout("web"), "2\ngot\n");
    let handle = host
        .supervisor
        .start(container_spec(&host, "two", "setsid sleep 1000 & exec sleep 1000", |_| ()))
        .await
        .unwrap();
    handle.stop(libc::SIGTERM, std::time::Duration::from_millis(50)).await.unwrap();
    let status = wait_for_exit(&handle).await;
    assert_eq!((status.exit_code, status.signal), (137, 9));
    assert!(host.cgroup_pids("two").is_empty());
}

#[tokio::test]
async fn a_stuck_task_whose_executor_died_is_not_reported_as_exited() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let handle = host.supervisor.start(container_spec(&host, "web", "exec sleep 1000", |_| ())).await.unwrap();
    let pid = handle.pid().unwrap().to_string();
    // A container's PID 1 cannot exit until all its other processes are reaped, and this one's parent is stopped.
    let mut nsenter = std::process::Command::new("nsenter");
    nsenter.args(["-t", &pid, "-p", "sh", "-c", "echo up; exec sleep 1000"]).stdout(std::process::Stdio::piped());
    let mut nsenter_child = nsenter.spawn().unwrap();
    assert_eq!(BufReader::new(nsenter_child.stdout.take().unwrap()).lines().next().unwrap().unwrap(), "up");
    let parent = i32::try_from(nsenter_child.id()).unwrap();
    kill(parent, libc::SIGSTOP).unwrap();
    let stat = format!("/proc/{parent}/stat");
    wait_until("nsenter is stopped", || fs::read_to_string(&stat).unwrap().contains(") T ")).await;
    kill(executor_pid(&host, "web"), libc::SIGKILL).unwrap();
    let (restarted_host, id, state) = (host.restarted(), TestSupervisor::task_id("web"), host.state_directory("web"));
    // Longer than the retries to remove a cgroup take.
    let wait_limit = std::time::Duration::from_secs(6);
    let (wait_result, adopt_result) =
        tokio::join!(timeout(wait_limit, handle.wait()), with_timeout(restarted_host.supervisor.adopt(&id, &state)));
    let is_stuck = matches!(&adopt_result, Ok(AdoptOutcome::Running(adopted)) if adopted.exit_status().is_none());
    kill(parent, libc::SIGCONT).unwrap();
    nsenter_child.wait().unwrap();
    assert!(
        wait_result.is_err() && is_stuck,
        "a stuck task must not count as exited: {wait_result:?} {adopt_result:?}"
    );
    let Ok(AdoptOutcome::Running(adopted)) = adopt_result else {
        panic!("the stuck task should be adopted as running")
    };
    for handle in [handle, adopted] {
        assert_eq!(wait_for_exit(&handle).await.signal, libc::SIGKILL);
    }
    let outcome = with_timeout(restarted_host.supervisor.adopt(&id, &state)).await.unwrap();
    match outcome {
        AdoptOutcome::Lost(LossReason::ExecutorDied) => {}
        // A task whose processes are slow to exit is adopted as running.
        AdoptOutcome::Running(handle) => assert_eq!(wait_for_exit(&handle).await.signal, libc::SIGKILL),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn memory_of_a_container_is_limited_and_counted() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    if host.skip_without_cgroups() {
        return;
    }
    let mut spec = container_spec(&host, "web", "exec perl -e '$x = \"a\" x 100_000_000'", |_| ());
    spec.limits = Limits { memory_bytes: Some(32 << 20), cpu_shares: 100, ..Limits::default() };
    let status = wait_for_exit(&host.supervisor.start(spec).await.unwrap()).await;
    assert!(status.oom_killed && status.exit_code == 137, "{status:?}");
}

#[tokio::test]
async fn a_task_without_a_container_can_have_private_mounts() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let (data, mount_point) = (host.temp_dir.join("data"), host.temp_dir.join("place"));
    fs::create_dir_all(&data).unwrap();
    fs::create_dir_all(&mount_point).unwrap();
    let mut spec = host.spec("web", &format!("echo x > {}/new; sleep 1000", mount_point.display()));
    spec.mounts = vec![Mount::bind(&data, &mount_point, Access::ReadWrite)];
    let handle = host.supervisor.start(spec).await.unwrap();
    wait_until("the task has written the file", || data.join("new").exists()).await;
    assert!(!mount_point.join("new").exists(), "only the task sees the mount");
    let mut session = with_timeout(
        handle.exec(ExecRequest { working_directory: mount_point.clone(), ..exec_request(&["ls"], None) }),
    )
    .await
    .unwrap();
    let mut out = String::new();
    with_timeout(session.stdout.read_to_string(&mut out)).await.unwrap();
    assert_eq!(out, "new\n");
    with_timeout(handle.destroy()).await;
}

/// Not a test: prints benchmark results.
#[tokio::test]
#[ignore = "prints figures"]
async fn bench_containers() {
    let host = TestSupervisor::new();
    let mut start_latencies = Vec::new();
    for number in 0..100 {
        let spec = container_spec(&host, "web", "exec true", |container| container.seccomp = Seccomp::Default);
        let started_at = std::time::Instant::now();
        let handle = host.supervisor.start(spec).await.unwrap();
        start_latencies.push(started_at.elapsed().as_secs_f64() * 1e3);
        wait_for_exit(&handle).await;
        assert!(number < 100);
    }
    start_latencies.sort_by(f64::total_cmp);
    println!(
        "container: start to running, one at a time, p50 {:.2} ms, p99 {:.2} ms",
        start_latencies[50], start_latencies[98]
    );
}
