//! Tests of file access, logs, statistics, exec, disk migration and garbage collection, including escape attempts.

use std::ffi::CString;
use std::fs;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use crate::support::{
    FakeServer, TempDir, TestAgent, allocation, allocation_with, event_messages, http_response, script_task, wait_until,
};
use nomadd_client::fs::{FollowMode, FsError, OffsetOrigin};
use nomadd_model::{AllocationId, ClientStatus, JobType};
use nomadd_rpc::AssignedAllocation;
use nomadd_supervisor::logs::OutputStream;
use rustix::fs::{IFlags, ioctl_getflags, ioctl_setflags};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use tokio::io::AsyncReadExt as _;

async fn start_sleeping_task(
    name: &str,
    setup: &str,
) -> (std::sync::Arc<FakeServer>, TempDir, TestAgent, AllocationId) {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let id = server.assign(allocation(JobType::Service, vec![script_task(name, &format!("{setup}; exec sleep 1000"))]));
    server.wait_for_status(id, ClientStatus::Running).await;
    (server, dir, agent, id)
}

async fn stop_and_clean_up(server: &FakeServer, id: AllocationId, agent: TestAgent) {
    server.stop(id);
    server.wait_for_status(id, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn list_stat_and_read_return_files() {
    let (server, dir, agent, id) = start_sleeping_task("web", "echo 0123456789; echo '{}' > local/x.json").await;
    let path = dir.path().join(format!("alloc/{id}/web/local/x.json"));
    wait_until("the task to write its file", || fs::read(&path).is_ok_and(|bytes| !bytes.is_empty())).await;
    // Output passes through the executor, the task's monitor process, before it reaches the log.
    let log = dir.path().join(format!("alloc/{id}/alloc/logs/web.stdout.0"));
    wait_until("the output to reach the log", || fs::read(&log).is_ok_and(|bytes| bytes.len() > 10)).await;
    let files = agent.client.files(id).unwrap();
    let names = |entries: Vec<nomadd_model::AllocFileInfo>| {
        entries.into_iter().map(|entry| format!("{} {}", entry.file_mode, entry.name)).collect::<Vec<_>>()
    };
    assert_eq!(names(files.list("/").await.unwrap()), ["dtrwxrwxrwx alloc", "drwxr-xr-x web"]);
    let task_entries = names(files.list("web").await.unwrap());
    assert_eq!(task_entries, ["drwxr-xr-x local", "drwx------ private", "drwx------ secrets", "dtrwxrwxrwx tmp"]);
    let stat = files.stat("web/local/x.json").await.unwrap();
    assert_eq!((stat.name.as_str(), stat.size, stat.content_type.as_str()), ("x.json", 3, "application/json"));
    assert_eq!(files.stat("alloc/logs/").await.unwrap().content_type, "application/octet-stream");
    let mut reader = files.read("/alloc/logs/web.stdout.0", 2, Some(4)).await.unwrap();
    assert_eq!(reader.next().await.unwrap().unwrap(), b"2345");
    assert!(reader.next().await.unwrap().is_none());
    let missing = files.stat("alloc/nope").await.unwrap_err().to_string();
    assert_eq!(
        missing,
        format!("stat {}: no such file or directory", dir.path().join(format!("alloc/{id}/alloc/nope")).display())
    );
    assert!(matches!(files.list("alloc/logs/web.stdout.0").await, Err(FsError::NotDirectory(_))));
    assert!(matches!(files.read("alloc", 0, None).await, Err(FsError::IsDirectory(_))));
    assert!(matches!(agent.client.files(AllocationId::NONE), Err(FsError::UnknownAllocation(_))));
    stop_and_clean_up(&server, id, agent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn paths_cannot_escape_the_allocation_directory() {
    let (server, dir, agent, id) = start_sleeping_task("web", "true").await;
    let root = dir.path().join(format!("alloc/{id}"));
    let local = root.join("web/local");
    symlink("/etc/passwd", local.join("passwd")).unwrap();
    symlink("/etc", local.join("etc")).unwrap();
    symlink("../../../../../../etc/passwd", local.join("up")).unwrap();
    symlink("../../alloc/data/inner", local.join("inner")).unwrap();
    symlink("/proc/self/root/etc/passwd", local.join("magic")).unwrap();
    symlink("loop", local.join("loop")).unwrap();
    symlink("../secrets/token", local.join("token")).unwrap();
    fs::write(root.join("alloc/data/inner"), "inside").unwrap();
    fs::write(root.join("web/secrets/token"), "secret").unwrap();
    assert!(std::process::Command::new("mkfifo").arg(local.join("fifo")).status().unwrap().success());
    let files = agent.client.files(id).unwrap();
    for path in [
        "../../../../etc/passwd",
        "web/../../../../etc/passwd",
        "web/local/passwd",
        "web/local/etc/passwd",
        "web/local/up",
        "web/local/magic",
        "web/local/loop",
    ] {
        let error = files.read(path, 0, None).await.unwrap_err();
        assert!(matches!(error, FsError::Escapes(_)), "{path}: {error}");
        let error = files.stat(path).await.unwrap_err();
        assert!(matches!(error, FsError::Escapes(_)), "{path}: {error}");
        assert!(files.stream(path, OffsetOrigin::Start, 0, FollowMode::StopAtEnd).await.is_err(), "{path}");
    }
    assert!(matches!(files.list("web/local/etc").await, Err(FsError::Escapes(_))));
    let error = files.read("web/local/fifo", 0, None).await.unwrap_err();
    assert_eq!(error.to_string(), "file \"web/local/fifo\" is a FIFO; only regular files can be read");
    for path in ["web/secrets/token", "web/local/token", "web/local/../secrets/token"] {
        let error = files.read(path, 0, None).await.unwrap_err();
        assert_eq!(error.to_string(), format!("Reading secret file prohibited: {path}"));
    }
    let mut reader = files.read("web/local/inner", 0, None).await.unwrap();
    assert_eq!(reader.next().await.unwrap().unwrap(), b"inside");
    // A task that replaces its log directory cannot expose other files.
    fs::rename(root.join("alloc/logs"), root.join("alloc/old")).unwrap();
    symlink("/var/log", root.join("alloc/logs")).unwrap();
    assert!(files.logs("web", OutputStream::Stdout, OffsetOrigin::Start, 0, FollowMode::StopAtEnd).await.is_err());
    stop_and_clean_up(&server, id, agent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_are_followed_across_rotation_until_the_task_exits() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let trigger = dir.path().join("go");
    let lines = "i=0; while test $i -lt 30000; do echo \"$i xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx\"; i=$((i+1)); done";
    let command = format!("echo begin; until test -e {}; do sleep 0.01; done; {lines}", trigger.display());
    let mut task = script_task("t", &command);
    task.log_config.max_files = 10;
    let id = server.assign(allocation(JobType::Batch, vec![task]));
    server.wait_for_status(id, ClientStatus::Running).await;
    let files = agent.client.files(id).unwrap();
    let mut logs =
        files.logs("t", OutputStream::Stdout, OffsetOrigin::Start, 0, FollowMode::WaitForData).await.unwrap();
    let first = logs.next().await.unwrap().unwrap();
    assert_eq!((first.data.0.as_slice(), first.offset), (&b"begin\n"[..], 6));
    assert_eq!(first.file, "alloc/logs/t.stdout.0");
    fs::write(&trigger, "").unwrap();
    let (mut output, mut names) = (Vec::new(), std::collections::BTreeSet::new());
    while let Some(frame) = logs.next().await.unwrap() {
        output.extend(frame.data.0);
        names.insert(frame.file);
    }
    let text = String::from_utf8(output).unwrap();
    assert_eq!(text.lines().count(), 30_000);
    assert!(text.lines().enumerate().all(|(number, line)| line.starts_with(&format!("{number} "))));
    assert!(names.len() > 1, "{names:?}");
    let mut tail = files.logs("t", OutputStream::Stdout, OffsetOrigin::End, 10, FollowMode::StopAtEnd).await.unwrap();
    assert_eq!(tail.next().await.unwrap().unwrap().data.0, b"xxxxxxxxx\n");
    assert!(tail.next().await.unwrap().is_none());
    let unknown =
        files.logs("nope", OutputStream::Stdout, OffsetOrigin::Start, 0, FollowMode::StopAtEnd).await.unwrap_err();
    assert_eq!(unknown.to_string(), "unknown task name \"nope\"");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_followed_file_reports_growth_truncation_and_deletion() {
    let (server, dir, agent, id) = start_sleeping_task("web", "true").await;
    let path = dir.path().join(format!("alloc/{id}/alloc/data/f"));
    fs::write(&path, "0123456789").unwrap();
    let files = agent.client.files(id).unwrap();
    let mut stream = files.stream("alloc/data/f", OffsetOrigin::End, 3, FollowMode::WaitForData).await.unwrap();
    let frame = stream.next().await.unwrap().unwrap();
    assert_eq!((frame.data.0.as_slice(), frame.offset), (&b"789"[..], 10));
    fs::write(&path, "ab").unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap().file_event, "file truncated");
    assert_eq!(stream.next().await.unwrap().unwrap().data.0, b"ab");
    fs::remove_file(&path).unwrap();
    assert_eq!(stream.next().await.unwrap().unwrap().file_event, "file deleted");
    assert!(stream.next().await.unwrap().is_none());
    stop_and_clean_up(&server, id, agent).await;
}

/// A mounted file system that blocks every request until it is dropped.
struct HungMount {
    fuse_device: Option<fs::File>,
    mount_point: PathBuf,
}

impl HungMount {
    /// `None` if mounting is not possible here.
    fn mount(mount_point: PathBuf) -> Option<Self> {
        fs::create_dir(&mount_point).unwrap();
        let fuse_device = fs::File::options().read(true).write(true).open("/dev/fuse").ok()?;
        let options = format!("fd={},rootmode=40000,user_id=0,group_id=0", fuse_device.as_raw_fd());
        let options = CString::new(options).unwrap();
        mount("silent", &mount_point, "fuse", MountFlags::empty(), Some(options.as_c_str())).ok()?;
        Some(Self { fuse_device: Some(fuse_device), mount_point })
    }
}

impl Drop for HungMount {
    fn drop(&mut self) {
        // Close the FUSE device first, so that blocked requests fail.
        drop(self.fuse_device.take());
        let _ = unmount(&self.mount_point, UnmountFlags::DETACH);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unresponsive_file_system_blocks_only_its_users() {
    let (server, dir, agent, id) = start_sleeping_task("web", "true").await;
    let Some(hung_mount) = HungMount::mount(dir.path().join(format!("alloc/{id}/web/local/silent"))) else {
        eprintln!("SKIPPED: nothing can be mounted here");
        return stop_and_clean_up(&server, id, agent).await;
    };
    let assert_another_task_runs = async || {
        let id = server.assign(allocation(JobType::Batch, vec![script_task("t", "true")]));
        server.wait_for_status(id, ClientStatus::Complete).await;
    };
    let mut blocked_task = script_task("t", "");
    blocked_task
        .config
        .insert("command".to_owned(), hung_mount.mount_point.join("program").display().to_string().into());
    let starting = [(); 8].map(|()| server.assign(allocation(JobType::Batch, vec![blocked_task.clone()])));
    for id in starting {
        let setup_message = "Building Task Directory".to_owned();
        server
            .wait_for_update(id, "the task setup event", |update| event_messages(update, "t").contains(&setup_message))
            .await;
    }
    assert_another_task_runs().await;
    let files = agent.client.files(id).unwrap();
    for _ in 0..8 {
        let short_timeout = std::time::Duration::from_millis(50);
        assert!(tokio::time::timeout(short_timeout, files.stat("web/local/silent/x")).await.is_err());
    }
    assert_another_task_runs().await;
    drop(hung_mount);
    stop_and_clean_up(&server, id, agent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn exec_and_stats_work_after_an_agent_crash() {
    let (server, dir, agent, id) = start_sleeping_task("web", "true").await;
    agent.crash().await;
    let agent = TestAgent::start(&server, &dir).await;
    let argv = ["sh", "-c", "echo $NOMAD_TASK_NAME; pwd; exit 3"].map(str::to_owned).to_vec();
    let mut session = agent.client.exec(id, "web", argv.clone(), None).await.unwrap();
    let mut out = String::new();
    session.stdout.read_to_string(&mut out).await.unwrap();
    assert_eq!(out, format!("web\n{}\n", dir.path().join(format!("alloc/{id}/web")).display()));
    assert_eq!(session.control.wait().await.exit_code, 3);
    let error = agent.client.exec(id, "nope", argv.clone(), None).await.unwrap_err();
    assert_eq!(error.to_string(), "task not found");
    let stats = agent.client.allocation_stats(id, None).await.unwrap();
    assert!(stats.tasks["web"].resource_usage.as_ref().unwrap().memory_stats.as_ref().unwrap().rss > 0);
    assert!(!stats.tasks["web"].pids.is_empty());
    let host = agent.client.host_stats().await;
    assert!(host.memory.unwrap().total > 0 && !host.cpu.is_empty() && host.alloc_dir_stats.unwrap().size > 0);
    server.stop(id);
    server.wait_for_status(id, ClientStatus::Complete).await;
    let error = agent.client.exec(id, "web", argv, None).await.unwrap_err();
    assert_eq!(error.to_string(), "task \"web\" is not running.");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn restart_and_signal_reach_tasks_and_report_errors() {
    let (server, dir, agent, id) =
        start_sleeping_task("web", "trap 'echo usr1' USR1; echo ready; while :; do sleep 0.02; done").await;
    let log = dir.path().join(format!("alloc/{id}/alloc/logs/web.stdout.0"));
    wait_until("the signal trap to be installed", || fs::read_to_string(&log).is_ok_and(|text| text == "ready\n"))
        .await;
    agent.client.signal(id, None, "SIGUSR1").await.unwrap();
    wait_until("the task to handle the signal", || fs::read_to_string(&log).is_ok_and(|text| text == "ready\nusr1\n"))
        .await;
    let error = agent.client.signal(id, Some("web"), "SIGNOPE").await.unwrap_err().to_string();
    assert!(error.starts_with("1 error occurred:\n\t* Failed to signal task: web, err: "), "{error}");
    let error = agent.client.restart(id, Some("nope")).await.unwrap_err().to_string();
    assert_eq!(error, "Could not find task \"nope\" in the allocation");
    agent.client.restart(id, Some("web")).await.unwrap();
    let restarted = |update: &nomadd_rpc::AllocationUpdate| {
        update.task_states["web"].restarts == 1 && update.client_status == ClientStatus::Running
    };
    server.wait_for_update(id, "the restart", restarted).await;
    server.stop(id);
    server.wait_for_status(id, ClientStatus::Complete).await;
    let error = agent.client.restart(id, None).await.unwrap_err().to_string();
    assert_eq!(error, "restart of an alloc that should not run");
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn gc_skips_files_needed_by_a_migration_or_replacement() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let writer = script_task("t", "head -c 3000000 /dev/zero > $NOMAD_ALLOC_DIR/data/large");
    let migrating = server.assign(allocation(JobType::Batch, vec![writer.clone()]));
    let sticky =
        server.assign(allocation_with(JobType::Batch, vec![writer], |group, _| group.ephemeral_disk.sticky = true));
    server.wait_for_status(migrating, ClientStatus::Complete).await;
    server.wait_for_status(sticky, ClientStatus::Complete).await;
    let mut chunks = agent.client.ephemeral_disk_archive(migrating).await.unwrap();
    let other = server.assign(allocation(JobType::Batch, vec![script_task("t", "true")]));
    server.wait_for_status(other, ClientStatus::Complete).await;
    let exists = |id| dir.path().join(format!("alloc/{id}")).exists();
    let collect_until_removed = async |id| {
        while exists(id) {
            agent.client.collect_garbage().await;
            tokio::task::yield_now().await;
        }
    };
    collect_until_removed(other).await;
    assert!(exists(migrating) && exists(sticky));
    let short_timeout = std::time::Duration::from_millis(50);
    assert!(
        tokio::time::timeout(short_timeout, agent.client.wait_for_migrations()).await.is_err(),
        "a stopping agent waits for the migration"
    );
    let mut bytes = 0;
    while let Some(chunk) = chunks.recv().await {
        bytes += chunk.unwrap().len();
    }
    assert!(bytes > 3_000_000);
    agent.client.wait_for_migrations().await;
    collect_until_removed(migrating).await;
    assert!(exists(sticky));
    agent.crash().await;
}

/// The disk snapshot (a tar archive) that another node sends for an allocation with one file.
fn snapshot_response() -> Vec<u8> {
    let mut header = tar::Header::new_gnu();
    header.set_mode(0o644);
    header.set_size(5);
    let mut archive = tar::Builder::new(Vec::new());
    archive.append_data(&mut header, "alloc/data/kept", &b"kept\n"[..]).unwrap();
    http_response(&archive.into_inner().unwrap())
}

/// An allocation that takes over the files of another one, and fails without them.
fn successor_of(previous: AllocationId) -> AssignedAllocation {
    allocation_with(
        JobType::Batch,
        vec![script_task("t", "grep kept $NOMAD_ALLOC_DIR/data/kept")],
        |group, allocation| {
            (group.ephemeral_disk.migrate, group.ephemeral_disk.size_mb) = (true, 10);
            allocation.previous_allocation = previous;
        },
    )
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupted_migration_is_retried() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let full_response = snapshot_response();
    server.set_snapshot_responses(vec![full_response[..full_response.len() / 2].to_vec(), full_response]);
    let id = server.assign(successor_of(AllocationId([7; 16])));
    server.wait_for_status(id, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn migration_skips_a_predecessor_stopped_before_it_got_the_files() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let first = server.assign(successor_of(AllocationId([7; 16])));
    server.stop(first);
    server.wait_for_status(first, ClientStatus::Complete).await;
    server.set_snapshot_responses(vec![snapshot_response()]);
    let second = server.assign(successor_of(first));
    server.wait_for_status(second, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_follows_the_redirect_to_an_earlier_allocation() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let predecessor = AllocationId([7; 16]);
    let first = server.assign(successor_of(predecessor));
    server.stop(first);
    server.wait_for_status(first, ClientStatus::Complete).await;
    let result = agent.client.ephemeral_disk_archive(first).await;
    assert!(matches!(result, Err(FsError::HeldByPredecessor(found)) if found == predecessor), "{result:?}");
    // The other node redirects too. The response is queued twice, because the first allocation's request may still
    // consume one.
    let location = format!("/v1/client/allocation/{predecessor}/snapshot");
    let redirect = format!("HTTP/1.1 307 Temporary Redirect\r\nlocation: {location}\r\ncontent-length: 0\r\n\r\n");
    server.set_snapshot_responses(vec![redirect.clone().into_bytes(), redirect.into_bytes(), snapshot_response()]);
    let second = server.assign(successor_of(AllocationId([8; 16])));
    server.wait_for_status(second, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn migration_works_when_the_node_was_lost_before_it_received_the_successor() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let [predecessor, lost] = [7, 8].map(|number| AllocationId([number; 16]));
    server.set_lost_peer_allocation(lost, predecessor);
    let not_found =
        |text: &str| format!("HTTP/1.1 404 Not Found\r\ncontent-length: {}\r\n\r\n{text}", text.len()).into_bytes();
    // At first the node is still unreachable.
    server.set_snapshot_responses(vec![
        not_found("No path to node: 7"),
        not_found("Unknown allocation"),
        snapshot_response(),
    ]);
    let id = server.assign(successor_of(lost));
    server.wait_for_status(id, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn migration_skips_predecessors_lost_in_a_power_failure() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let writer = script_task("t", "echo kept > $NOMAD_ALLOC_DIR/data/kept");
    let first = server.assign(allocation(JobType::Batch, vec![writer]));
    server.wait_for_status(first, ClientStatus::Complete).await;
    // Two consecutive allocations without local state.
    let last = (0..2).fold(first, |previous, _| {
        let mut lost = successor_of(previous);
        lost.allocation.client_status = ClientStatus::Lost;
        server.assign(lost)
    });
    let next = server.assign(successor_of(last));
    server.wait_for_status(next, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn migration_skips_a_predecessor_that_failed_to_take_the_files() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    // A file blocks its directory, or a subdirectory after an earlier agent created the rest.
    for subpath in ["", "/alloc/logs"] {
        let writer = script_task("t", "echo kept > $NOMAD_ALLOC_DIR/data/kept");
        let first = server.assign(allocation(JobType::Batch, vec![writer]));
        server.wait_for_status(first, ClientStatus::Complete).await;
        let second = successor_of(first);
        let blocker = dir.path().join(format!("alloc/{}{subpath}", second.allocation.id));
        fs::create_dir_all(blocker.parent().unwrap()).unwrap();
        fs::write(blocker, "").unwrap();
        let second = server.assign(second);
        server.wait_for_status(second, ClientStatus::Failed).await;
        let third = server.assign(successor_of(second));
        server.wait_for_status(third, ClientStatus::Complete).await;
    }
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_successor_waits_for_disk_space_and_keeps_the_files() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let disk = dir.path().join("alloc");
    fs::create_dir(&disk).unwrap();
    if let Err(error) = mount("tmpfs", &disk, "tmpfs", MountFlags::empty(), Some(c"nr_inodes=100,mode=711")) {
        return eprintln!("SKIPPED: nothing can be mounted here: {error}");
    }
    let agent = TestAgent::start(&server, &dir).await;
    let writer = script_task("t", "echo kept > $NOMAD_ALLOC_DIR/data/kept");
    let first = server.assign(allocation(JobType::Batch, vec![writer]));
    server.wait_for_status(first, ClientStatus::Complete).await;
    let paths = (0..).map(|number| disk.join(format!("full.{number}")));
    let filler_files: Vec<PathBuf> = paths.take_while(|path| fs::write(path, "").is_ok()).collect();
    let second = server.assign(successor_of(first));
    let is_waiting_event = |text: &String| text.starts_with("Waiting for free disk space");
    server
        .wait_for_update(second, "the waiting event", |update| event_messages(update, "t").iter().any(is_waiting_event))
        .await;
    // The servers garbage collect it after an hour.
    server.remove(first);
    filler_files.iter().for_each(|path| fs::remove_file(path).unwrap());
    server.wait_for_status(second, ClientStatus::Complete).await;
    agent.crash().await;
    unmount(&disk, UnmountFlags::DETACH).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn files_of_an_allocation_with_corrupt_state_reach_its_successor() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let writer = script_task("t", "echo kept > $NOMAD_ALLOC_DIR/data/kept");
    let first = server.assign(allocation(JobType::Batch, vec![writer]));
    server.wait_for_status(first, ClientStatus::Complete).await;
    agent.crash().await;
    server.remove_without_notifying(first);
    fs::write(dir.path().join(format!("client/allocations/{first}/allocation")), "").unwrap();
    let agent = TestAgent::start(&server, &dir).await;
    let second = server.assign(successor_of(first));
    server.wait_for_status(second, ClientStatus::Complete).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn terminal_allocations_are_collected_above_the_limit_or_on_request() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let low_limit = |config: &mut nomadd_client::ClientConfig| {
        config.gc.max_allocs = 1;
        config.gc.interval = nomadd_model::Duration::from_millis(100);
    };
    let agent = TestAgent::start_with(&server, &dir, low_limit).await;
    let running = server.assign(allocation(JobType::Service, vec![script_task("web", "exec sleep 1000")]));
    server.wait_for_status(running, ClientStatus::Running).await;
    let finished = server.assign(allocation(JobType::Batch, vec![script_task("t", "true")]));
    server.wait_for_status(finished, ClientStatus::Complete).await;
    wait_until("the files to be removed", || !dir.path().join(format!("alloc/{finished}")).exists()).await;
    assert_eq!(agent.client.allocations(), [running]);
    let error = agent.client.collect_allocation(running).await.unwrap_err().to_string();
    assert!(error.contains("still running"), "{error}");
    agent.client.collect_garbage().await;
    assert_eq!(agent.client.allocations(), [running]);
    stop_and_clean_up(&server, running, agent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn orphaned_directories_are_removed_after_the_grace_period() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let (orphan, unrelated_dir) =
        (dir.path().join(format!("alloc/{}", AllocationId([9; 16]))), dir.path().join("alloc/notes"));
    let older = dir.path().join(format!("alloc/{}", AllocationId([8; 16])));
    fs::create_dir_all(&older).unwrap();
    let frequent_gc = |config: &mut nomadd_client::ClientConfig| {
        config.gc.interval = nomadd_model::Duration::from_millis(100);
    };
    let agent = TestAgent::start_with(&server, &dir, frequent_gc).await;
    fs::create_dir_all(orphan.join("web/local")).unwrap();
    fs::create_dir(&unrelated_dir).unwrap();
    let id = server.assign(allocation(JobType::Service, vec![script_task("web", "exec sleep 1000")]));
    server.wait_for_status(id, ClientStatus::Running).await;
    wait_until("the files to be removed", || !orphan.exists()).await;
    assert!(older.exists(), "a directory older than the node's state is kept");
    assert!(unrelated_dir.exists() && dir.path().join(format!("alloc/{id}")).exists());
    stop_and_clean_up(&server, id, agent).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn unused_images_stay_until_the_grace_period_has_passed() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let frequent_gc = |config: &mut nomadd_client::ClientConfig| {
        config.gc.interval = nomadd_model::Duration::from_millis(100);
    };
    let agent = TestAgent::start_with(&server, &dir, frequent_gc).await;
    if !agent.client.node().drivers["docker"].detected {
        eprintln!("SKIPPED: the docker driver is not available");
        return agent.crash().await;
    }
    let orphan = dir.path().join(format!("alloc/{}", AllocationId([9; 16])));
    let layer = dir.path().join("images/layers/old");
    fs::create_dir(&orphan).unwrap();
    fs::create_dir(&layer).unwrap();
    wait_until("the image to be removed", || !layer.exists()).await;
    wait_until("the orphaned directory to be removed", || !orphan.exists()).await;
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forced_collection_keeps_images_while_a_task_waits_to_start() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    if !agent.client.node().drivers["docker"].detected {
        eprintln!("SKIPPED: the docker driver is not available");
        return agent.crash().await;
    }
    let layer = dir.path().join("images/layers/old");
    fs::create_dir(&layer).unwrap();
    let id = server.assign(allocation_with(JobType::Service, vec![script_task("t", "exit 1")], |group, _| {
        (group.restart_policy.attempts, group.restart_policy.delay) = (1, nomadd_model::Duration::from_secs(3600));
    }));
    server.wait_for_update(id, "the restart delay", |update| update.task_states["t"].restarts == 1).await;
    agent.client.collect_garbage().await;
    assert!(layer.exists());
    server.stop(id);
    server.wait_for_update(id, "a terminal status", |update| update.client_status.is_terminal()).await;
    while layer.exists() {
        agent.client.collect_garbage().await;
        tokio::task::yield_now().await;
    }
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn startup_removes_only_this_agents_leftover_container_roots() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let agent = TestAgent::start(&server, &dir).await;
    let detected = agent.client.node().drivers["docker"].detected;
    agent.crash().await;
    if !detected {
        return eprintln!("SKIPPED: the docker driver is not available");
    }
    let [unknown, corrupt, of_other_agent] = [7, 8, 9].map(|byte| AllocationId([byte; 16]));
    let roots = [unknown, corrupt, of_other_agent].map(|id| dir.path().join(format!("images/roots/{id}.web")));
    roots.iter().for_each(|root| fs::create_dir(root).unwrap());
    fs::create_dir_all(dir.path().join(format!("client/allocations/{corrupt}/tasks/web"))).unwrap();
    fs::create_dir_all(dir.path().join(format!("alloc-of-another/{of_other_agent}"))).unwrap();
    let agent = TestAgent::start(&server, &dir).await;
    assert_eq!(roots.map(|root| root.exists()), [false, false, true]);
    agent.crash().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_removal_is_retried() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let zero_limit = |config: &mut nomadd_client::ClientConfig| {
        config.gc.max_allocs = 0;
        config.gc.interval = nomadd_model::Duration::from_millis(100);
    };
    let agent = TestAgent::start_with(&server, &dir, zero_limit).await;
    let task = script_task("web", "touch local/held; exec sleep 1000");
    let id = server.assign(allocation(JobType::Service, vec![task]));
    server.wait_for_status(id, ClientStatus::Running).await;
    let data_trash_and_state_dirs =
        ["alloc", "alloc/strays", "client/allocations"].map(|parent| dir.path().join(format!("{parent}/{id}")));
    let path = data_trash_and_state_dirs[0].join("web/local/held");
    wait_until("the task to write its file", || path.exists()).await;
    let immutable_file = fs::File::open(path).unwrap();
    let make_immutable = |flags: IFlags| ioctl_setflags(&immutable_file, flags | IFlags::IMMUTABLE).map(|()| flags);
    let Ok(flags) = ioctl_getflags(&immutable_file).and_then(make_immutable) else {
        eprintln!("SKIPPED: the file system does not support immutable files");
        return stop_and_clean_up(&server, id, agent).await;
    };
    server.stop(id);
    wait_until("the removal attempt", || !data_trash_and_state_dirs[2].exists()).await;
    assert!(!data_trash_and_state_dirs[0].exists(), "a successor would mistake the remainder for the complete data");
    ioctl_setflags(&immutable_file, flags).unwrap();
    wait_until("the files to be removed", || !data_trash_and_state_dirs.iter().any(|directory| directory.exists()))
        .await;
    agent.crash().await;
}
