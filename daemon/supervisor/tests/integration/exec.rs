//! Exec sessions.

use std::collections::BTreeMap;
use std::path::PathBuf;

use nomadd_supervisor::{ExecRequest, ExecSession, Handle, Rlimit, Supervisor, TerminalSize};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::support::{TestSupervisor, is_alive, wait_for_exit, wait_until, with_timeout};

fn exec_request(host: &TestSupervisor, script: &str, terminal: Option<TerminalSize>) -> ExecRequest {
    ExecRequest {
        argv: ["sh", "-c", script].map(str::to_owned).to_vec(),
        terminal,
        env: BTreeMap::from([("PATH".to_owned(), "/usr/bin:/bin".to_owned()), ("A".to_owned(), "b".to_owned())]),
        working_directory: host.temp_dir.clone(),
        user: None,
    }
}

async fn exec(host: &TestSupervisor, handle: &Handle, script: &str, terminal: Option<TerminalSize>) -> ExecSession {
    with_timeout(handle.exec(exec_request(host, script, terminal))).await.unwrap()
}

async fn read_all(mut stream: nomadd_supervisor::exec::ExecOutput) -> String {
    let mut bytes = Vec::new();
    with_timeout(stream.read_to_end(&mut bytes)).await.unwrap();
    String::from_utf8(bytes).unwrap()
}

const TERMINAL_SIZE: TerminalSize = TerminalSize { rows: 30, columns: 91 };

#[tokio::test]
async fn piped_session_has_three_streams_and_an_exit_code() {
    let host = TestSupervisor::new();
    let task = host.start("web", "sleep 1000").await;
    let mut session = exec(&host, &task, "cat; echo $A >&2; pwd; ls /proc/self/fd | wc -l; exit 3", None).await;
    session.stdin.write_all(b"hello\n").await.unwrap();
    drop(session.stdin);
    assert_eq!(read_all(session.stdout).await, format!("hello\n{}\n4\n", host.temp_dir.display()));
    assert_eq!(read_all(session.stderr).await, "b\n");
    assert_eq!(with_timeout(session.control.wait()).await.exit_code, 3);
    assert!(task.exit_status().is_none());
    task.destroy().await;
}

#[tokio::test]
async fn command_inherits_the_tasks_nofile_limit() {
    let host = TestSupervisor::new();
    let mut spec = host.spec("web", "exec sleep 1000");
    spec.rlimits = vec![Rlimit { resource: libc::RLIMIT_NOFILE, soft: 100, hard: 200 }];
    let task = host.supervisor.start(spec).await.unwrap();
    let session = exec(&host, &task, "ulimit -n", None).await;
    assert_eq!(read_all(session.stdout).await, "100\n");
    task.destroy().await;
}

#[tokio::test]
async fn command_joins_the_tasks_cgroups_and_is_killed_with_it() {
    let host = TestSupervisor::new();
    if host.skip_without_cgroups() {
        return;
    }
    let task = host.start("web", "sleep 1000").await;
    for terminal in [None, Some(TERMINAL_SIZE)] {
        let session = exec(&host, &task, "while :; do sleep 0.01; done", terminal).await;
        let process_count =
            |cgroup: &PathBuf| std::fs::read_to_string(cgroup.join("cgroup.procs")).unwrap().lines().count();
        wait_until("the command is in each cgroup", || {
            host.cgroups("web").iter().all(|cgroup| process_count(cgroup) >= 2)
        })
        .await;
        session.control.signal(libc::SIGTERM).unwrap();
        assert_eq!(with_timeout(session.control.wait()).await.exit_code, 143);
    }
    let session = exec(&host, &task, "sleep 1000", None).await;
    task.kill().await.unwrap();
    assert_eq!(with_timeout(session.control.wait()).await.signal, 9);
    wait_for_exit(&task).await;
    with_timeout(task.destroy()).await;
    assert!(host.cgroups("web").is_empty());
}

#[tokio::test]
async fn terminal_session_supports_resize_and_end_of_input() {
    let host = TestSupervisor::new();
    let task = host.start("web", "sleep 1000").await;
    let script = "stty size; [ -t 0 ] && [ -t 1 ] && [ -t 2 ] && tty >/dev/tty; read x; stty size; cat; exit 8";
    let mut session = exec(&host, &task, script, Some(TERMINAL_SIZE)).await;
    let mut output = String::new();
    let mut chunk = [0; 256];
    while output.matches('\n').count() < 2 {
        let count = with_timeout(session.stdout.read(&mut chunk)).await.unwrap();
        output.push_str(std::str::from_utf8(&chunk[..count]).unwrap());
    }
    assert!(output.starts_with("30 91\r\n/dev/pts/"), "{output:?}");
    session.control.resize(TerminalSize { rows: 5, columns: 6 }).unwrap();
    session.stdin.write_all(b"x\n").await.unwrap();
    session.stdin.shutdown().await.unwrap();
    let rest = read_all(session.stdout).await;
    assert!(rest.contains("5 6\r\n"), "{rest:?}");
    assert_eq!(read_all(session.stderr).await, "");
    assert_eq!(with_timeout(session.control.wait()).await.exit_code, 8);
    task.destroy().await;
}

#[tokio::test]
async fn dropping_a_session_kills_its_command() {
    let host = TestSupervisor::new();
    let task = host.start("web", "sleep 1000").await;
    let mut session = exec(&host, &task, "echo $$; sleep 1000", None).await;
    let mut line = [0; 16];
    let count = with_timeout(session.stdout.read(&mut line)).await.unwrap();
    let pid = crate::support::parse_numbers(std::str::from_utf8(&line[..count]).unwrap())[0];
    drop(session);
    wait_until("the command has exited", || !is_alive(pid)).await;
    task.destroy().await;
}

#[tokio::test]
async fn a_command_whose_start_was_cancelled_is_reaped() {
    let host = TestSupervisor::new();
    let task = host.start("web", "sleep 1000").await;
    let program = host.temp_dir.join("unwanted-exec");
    std::os::unix::fs::symlink("/bin/sh", &program).unwrap();
    for _ in 0..4 {
        let mut request = exec_request(&host, "true", None);
        request.argv[0] = program.display().to_string();
        let mut start = Box::pin(task.exec(request));
        let mut context = std::task::Context::from_waker(std::task::Waker::noop());
        assert!(start.as_mut().poll(&mut context).is_pending());
    }
    // This session starts after the cancelled ones, which gives them time to spawn.
    let session = exec(&host, &task, "sleep 0.01", None).await;
    with_timeout(session.control.wait()).await;
    let has_leftovers = || {
        let processes = std::fs::read_dir("/proc").unwrap().flatten();
        let mut stats = processes.filter_map(|process| std::fs::read_to_string(process.path().join("stat")).ok());
        stats.any(|stat| stat.contains("(unwanted-exec)"))
    };
    wait_until("the cancelled commands are reaped", || !has_leftovers()).await;
    task.destroy().await;
}

#[tokio::test]
async fn a_command_that_cannot_run_is_reported() {
    let host = TestSupervisor::new();
    let task = host.start("web", "sleep 1000").await;
    let exec_error = async |configure: &dyn Fn(&mut ExecRequest)| {
        let mut request = exec_request(&host, "true", None);
        configure(&mut request);
        with_timeout(task.exec(request)).await.unwrap_err().to_string()
    };
    let text = exec_error(&|request| request.argv[0] = "nope".into()).await;
    assert_eq!(text, "command \"nope\" not found; searched PATH=/usr/bin:/bin");
    assert_eq!(exec_error(&|request| request.argv.clear()).await, "the command is empty");
    let text = exec_error(&|request| request.user = Some("nobody-at-all".into())).await;
    assert_eq!(text, "user \"nobody-at-all\" does not exist on this host");
    let text = exec_error(&|request| request.working_directory = "/no/such".into()).await;
    assert_eq!(text, "cannot start the command: cannot enter /no/such");
    task.destroy().await;
    assert!(matches!(
        task.exec(exec_request(&host, "true", None)).await,
        Err(nomadd_supervisor::ExecError::TaskExited)
    ));
}
