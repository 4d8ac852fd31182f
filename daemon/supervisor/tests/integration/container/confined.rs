//! Container confinement: no extra privileges, and no access to the host, to other tasks, or to the executor (the
//! task's monitor process). A `TestSupervisor` is one test's directory and supervisor.

use std::os::unix::fs::MetadataExt;

use super::*;

#[tokio::test]
async fn default_seccomp_filter_allows_ordinary_programs_and_blocks_privileged_calls() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let script = "perl -e 'print \"works\\n\"'; (sleep 0.01 & wait); unshare -U true 2>/dev/null || echo no user namespace; \
        mount -t tmpfs x /tmp 2>/dev/null || echo no mount; mknod /m b 7 0 && ! head -c 1 /m 2>/dev/null && echo no device";
    let out = run_in_container(&host, script, |container| container.seccomp = Seccomp::Default).await;
    assert_eq!(out, "works\nno user namespace\nno mount\nno device\n");
}

#[tokio::test]
async fn a_custom_seccomp_filter_cannot_prevent_dropping_privileges() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let instruction = |code, jump_true, jump_false, value| BpfInstruction { code, jump_true, jump_false, value };
    // The filter makes both calls return success without effect.
    let program = vec![
        instruction(0x20, 0, 0, 0),
        instruction(0x15, 1, 0, libc::SYS_prctl as u32),
        instruction(0x15, 0, 1, libc::SYS_capset as u32),
        instruction(0x06, 0, 0, libc::SECCOMP_RET_ERRNO),
        instruction(0x06, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let configure = |container: &mut ContainerSpec| container.seccomp = Seccomp::Program(program);
    assert_eq!(
        run_in_container(&host, "grep CapEff /proc/self/status", configure).await,
        "CapEff:\t00000000a80405fb\n"
    );
}

#[tokio::test]
async fn a_custom_seccomp_filter_need_not_allow_the_calls_of_setup_and_init() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let instruction = |code, jump_true, jump_false, value| BpfInstruction { code, jump_true, jump_false, value };
    // A shell that starts no programs does not need these calls.
    let calls = [libc::SYS_close_range, libc::SYS_prctl, libc::SYS_rt_sigtimedwait, libc::SYS_wait4];
    let mut program = vec![instruction(0x20, 0, 0, 0)];
    program.extend((0..).zip(calls).map(|(index, call)| instruction(0x15, 4 - index, 0, call as u32)));
    program.push(instruction(0x06, 0, 0, libc::SECCOMP_RET_ALLOW));
    program.push(instruction(0x06, 0, 0, libc::SECCOMP_RET_ERRNO | libc::EPERM as u32));
    let configure = |container: &mut ContainerSpec| {
        (container.init, container.seccomp) = (Init::Minimal, Seccomp::Program(program));
    };
    // PID 1 has the default filter and keeps only `CAP_KILL`.
    let script = "while :; do while read -r name value; do case $name$value in \
        CapEff:0000000000000020) bounded=yes ;; Seccomp:2) [ \"$bounded\" ] && echo bounded && exit 0 ;; \
        esac; done < /proc/1/status; done";
    assert_eq!(with_timeout(run_in_container(&host, script, configure)).await, "bounded\n");
}

#[tokio::test]
async fn a_setuid_binary_from_another_task_grants_no_privileges() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let shared = host.temp_dir.join("alloc");
    fs::create_dir(&shared).unwrap();
    fs::copy("/usr/bin/id", shared.join("id")).unwrap();
    fs::set_permissions(shared.join("id"), fs::Permissions::from_mode(0o4755)).unwrap();
    let configure = |container: &mut ContainerSpec| {
        container.user = ContainerUser { uid: 1, gid: 1, groups: Vec::new(), is_dynamic: false };
        container.mounts.push(Mount::bind_beneath(&host.temp_dir, &shared, "/alloc"));
    };
    assert_eq!(run_in_container(&host, "/alloc/id -u", configure).await, "1\n");
}

#[tokio::test]
async fn sharing_the_host_cgroup_namespace_leaves_host_mounts_unchanged() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let mounts = || {
        let mount_table = fs::read_to_string("/proc/mounts").unwrap();
        mount_table.lines().filter(|line| line.contains(" cgroup2 ")).map(str::to_owned).collect::<Vec<_>>()
    };
    let before = mounts();
    let configure = |container: &mut ContainerSpec| container.namespaces.cgroup = NamespaceMode::Host;
    let out = run_in_container(&host, "stat -c %d /sys/fs/cgroup", configure).await;
    // A new mount would be a different file system, or on a pure v2 host the same one with changed options.
    assert_eq!(out, format!("{}\n", fs::metadata("/sys/fs/cgroup").unwrap().dev()));
    assert_eq!(mounts(), before);
}

#[tokio::test]
async fn host_device_nodes_are_usable_but_not_modifiable() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let device_directory = host.temp_dir.join("devices");
    fs::create_dir(&device_directory).unwrap();
    let configure = |container: &mut ContainerSpec| {
        container.devices = vec![Device { host_path: device_directory, target: "/dev/folder".into() }];
    };
    let script = "chmod 666 /dev/null 2>/dev/null || echo kept; mknod /dev/folder/x c 1 5 2>/dev/null || echo none";
    assert_eq!(run_in_container(&host, script, configure).await, "kept\nnone\n");
}

#[tokio::test]
async fn mounts_below_a_shared_volume_do_not_reach_the_host() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let data = host.temp_dir.join("data");
    fs::create_dir_all(data.join("below")).unwrap();
    let mount_point = data.to_str().unwrap();
    run_command(&["mount", "--bind", mount_point, mount_point]);
    run_command(&["mount", "--make-shared", mount_point]);
    let configure = |container: &mut ContainerSpec| {
        let shared = Mount::bind(&data, "/data", Access::ReadWrite);
        container.mounts.push(Mount { propagation: Propagation::Bidirectional, ..shared });
        let source = ContainerMountSource::Tmpfs { size: None, mode: 0o755, uid: 0, gid: 0 };
        container.mounts.push(Mount { source, ..Mount::bind("", "/data/below", Access::ReadWrite) });
    };
    let out = run_in_container(&host, "touch /data/below/file; ls /data/below", configure).await;
    let is_visible_on_host = data.join("below/file").exists();
    run_command(&["umount", "-R", mount_point]);
    assert!(out == "file\n" && !is_visible_on_host, "{out}");
}

#[tokio::test]
async fn a_root_whose_proc_is_a_link_is_rejected() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    let root = host.temp_dir.join("root-web");
    fs::create_dir_all(root.join("s")).unwrap();
    symlink("/s/p", root.join("proc")).unwrap();
    symlink("/real", root.join("s/p")).unwrap();
    // With this mounted over the symlink, the /proc masks would miss their targets.
    let mount_over_symlink = |container: &mut ContainerSpec| {
        let source = ContainerMountSource::Tmpfs { size: None, mode: 0o755, uid: 0, gid: 0 };
        container.mounts.push(Mount { source, ..Mount::bind("", "/s", Access::ReadWrite) });
    };
    let error = host.start_error(container_spec(&host, "web", "true", mount_over_symlink)).await.error_chain();
    assert!(error.contains("mount proc at /proc (the root must have a directory there, not a link)"), "{error}");
}

#[tokio::test]
async fn executor_descriptors_cannot_be_used_to_escape_the_root() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    for number in 3..32 {
        let mut spec = container_spec(&host, "web", "pwd; ls", |_| ());
        spec.working_directory = format!("/proc/self/fd/{number}").into();
        let error = host.start_error(spec).await.error_chain();
        assert!(error.contains(&format!("/proc/self/fd/{number}")), "{error}");
    }
}

#[tokio::test]
async fn a_working_directory_in_the_root_of_another_process_is_rejected() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    // In the host's PID namespace, another container's root is reachable through a /proc symlink.
    let other_task = host.supervisor.start(container_spec(&host, "other", "exec sleep 1000", |_| ())).await.unwrap();
    let pid = other_task.pid().unwrap();
    let mut spec = container_spec(&host, "web", "pwd; ls", |container| container.namespaces.pid = NamespaceMode::Host);
    spec.working_directory = format!("/proc/{pid}/root").into();
    let error = host.start_error(spec).await.error_chain();
    other_task.kill().await.unwrap();
    assert!(error.contains("/root"), "{error}");
}

#[tokio::test]
async fn a_container_cannot_write_to_the_binary_that_started_it() {
    if skip_without_containers() {
        return;
    }
    let host = TestSupervisor::new();
    // PID 1 is the built-in init here. Root in the container sees its `exe` link but cannot read it.
    let script = "cat /proc/1/exe > /dev/null 2>&1 || echo hidden; { echo > /proc/1/exe; } 2>/dev/null || echo kept";
    let out = run_in_container(&host, script, |container| container.init = Init::Minimal).await;
    assert!(out.ends_with("kept\n"), "{out}");
    // The binary is also on a read-only mount, even after the process has exited.
    let handle = host.supervisor.start(container_spec(&host, "web", "sleep 1000", |_| ())).await.unwrap();
    let is_exe_read_only = |pid: i32| {
        let path = std::ffi::CString::new(format!("/proc/{pid}/exe")).unwrap();
        // SAFETY: statvfs is plain data for which zero is valid; both pointers are to live values.
        unsafe {
            let mut stat: libc::statvfs = std::mem::zeroed();
            assert_eq!(libc::statvfs(path.as_ptr(), &mut stat), 0);
            stat.f_flag & libc::ST_RDONLY != 0
        }
    };
    assert!(is_exe_read_only(executor_pid(&host, "web")));
    with_timeout(handle.destroy()).await;
    let handle = host.start("plain", "sleep 1000").await;
    assert!(
        !is_exe_read_only(executor_pid(&host, "plain")),
        "without a container, the executor needs no read-only mount"
    );
    with_timeout(handle.destroy()).await;
}
