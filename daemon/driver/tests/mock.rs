//! Tests of the mock driver under Tokio's paused clock, and of the driver registry's dispatch.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nomadd_driver::registry::{DriverState, Support};
use nomadd_driver::{
    DriverConfig, DriverRegistry, KillSignalOrigin, LaunchSpec, MockSpec, RawExecConfig, TaskContext, TaskNetwork,
};
use nomadd_runtime::Runtime;
use nomadd_supervisor::logs::{OutputStream, list};
use nomadd_supervisor::{ExitStatus, Handle, Limits, LogSpec, SignalError, StartError, TaskHandleId, TaskLabels};
use serde_json::{Value, json};
use tokio::time::Instant;

fn log_spec(directory: &Path) -> LogSpec {
    LogSpec {
        directory: directory.to_owned(),
        task: "web".to_owned(),
        max_files: 3,
        max_file_size_bytes: 1 << 20,
        disabled: false,
    }
}

fn spec(config: Value) -> MockSpec {
    MockSpec::read(TaskHandleId::new("a", "web"), &config, log_spec(Path::new("/no/such"))).unwrap()
}

async fn start(config: Value) -> Handle {
    spec(config).start(&Runtime::simulated(1)).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn task_exits_with_the_configured_status_after_run_for() {
    let start_time = Instant::now();
    let handle = start(json!({"run_for": "90s", "exit_code": 3, "exit_err_msg": "oh"})).await;
    let status = handle.wait().await;
    assert_eq!(start_time.elapsed().as_secs(), 90);
    assert_eq!((status.exit_code, status.error.as_deref()), (3, Some("oh")));
    assert_eq!(handle.signal(1).await, Err(SignalError::TaskExited));
    assert!(start(json!({})).await.wait().await.is_success());
}

#[tokio::test(start_paused = true)]
async fn start_blocks_and_fails_as_configured() {
    let start_time = Instant::now();
    let config = json!({"start_block_for": "5s", "start_error": "no luck", "start_error_recoverable": true});
    let error = spec(config).start(&Runtime::simulated(1)).await.unwrap_err();
    assert_eq!(start_time.elapsed().as_secs(), 5);
    assert_eq!((error.to_string().as_str(), error.is_recoverable()), ("no luck", true));
    let error = spec(json!({"start_error": "never"})).start(&Runtime::simulated(1)).await.unwrap_err();
    assert!(matches!(error, StartError::Driver { recoverable: false, .. }));
}

#[tokio::test(start_paused = true)]
async fn stop_takes_kill_after_or_times_out_into_a_kill() {
    let start_time = Instant::now();
    let handle = start(json!({"run_for": "1h", "kill_after": "3s", "exit_code": 2})).await;
    handle.stop(2, Duration::from_secs(5)).await.unwrap();
    assert_eq!(handle.wait().await.exit_code, 2);
    assert_eq!(start_time.elapsed().as_secs(), 3);
    let handle = start(json!({"run_for": "1h", "kill_after": "30s"})).await;
    handle.stop(2, Duration::from_secs(5)).await.unwrap();
    let ExitStatus { exit_code, signal, .. } = handle.wait().await;
    assert_eq!((exit_code, signal, start_time.elapsed().as_secs()), (137, 9, 8));
}

#[tokio::test(start_paused = true)]
async fn signals_honor_signal_error_and_kill_always_works() {
    let handle = start(json!({"run_for": "1h", "signal_error": "not now"})).await;
    assert_eq!(handle.signal(1).await, Err(SignalError::Refused("not now".into())));
    handle.kill().await.unwrap();
    assert_eq!(handle.wait().await.signal, 9);
    let handle = start(json!({"run_for": "1h"})).await;
    handle.signal_by_name("SIGHUP").await.unwrap();
    assert!(handle.exit_status().is_none());
    handle.destroy().await;
    assert!(handle.exit_status().is_some());
}

#[tokio::test(start_paused = true)]
async fn a_resumed_task_runs_for_the_remaining_time() {
    let runtime = Runtime::simulated(1);
    let started_at = runtime.clock.now();
    runtime.clock.advance(nomadd_model::Duration::from_secs(50));
    let start_time = Instant::now();
    let handle = spec(json!({"run_for": "60s", "exit_code": 1})).resume(&runtime, started_at);
    assert_eq!(handle.wait().await.exit_code, 1);
    assert_eq!(start_time.elapsed().as_secs(), 10);
}

#[tokio::test(start_paused = true)]
async fn output_is_written_and_repeated_into_the_log_files() {
    let dir = std::env::temp_dir().join(format!("nomadd-mock-{}", std::process::id()));
    std::fs::create_dir_all(&dir).unwrap();
    let config = json!({
        "run_for": "10s", "stdout_string": "tick\n", "stdout_repeat": 3, "stdout_repeat_duration": "2s",
        "stderr_string": "once",
    });
    let spec = MockSpec::read(TaskHandleId::new("a", "web"), &config, log_spec(&dir)).unwrap();
    spec.start(&Runtime::simulated(1)).await.unwrap().wait().await;
    let read = |stream| std::fs::read_to_string(&list(&dir, "web", stream).unwrap()[0].path).unwrap();
    assert_eq!(read(OutputStream::Stdout), "tick\n".repeat(4));
    assert_eq!(read(OutputStream::Stderr), "once");
    std::fs::remove_dir_all(&dir).unwrap();
}

#[tokio::test(start_paused = true)]
async fn ten_thousand_mock_tasks_run_at_once() {
    let runtime = Runtime::simulated(1);
    let mut handles = Vec::new();
    for number in 0..10_000 {
        let spec = spec(json!({"run_for": "60s", "exit_code": number % 7}));
        handles.push(spec.start(&runtime).await.unwrap());
    }
    for (number, handle) in handles.iter().enumerate() {
        assert_eq!(handle.wait().await.exit_code, number as i32 % 7);
    }
}

#[test]
fn registry_prepares_known_drivers_and_rejects_unknown_ones() {
    let raw_exec = RawExecConfig { enabled: true, ..RawExecConfig::default() };
    let registry =
        DriverRegistry::new(&DriverConfig { raw_exec, mock_driver: DriverState::Enabled, ..DriverConfig::default() })
            .unwrap();
    let context = |config: Value| TaskContext {
        id: TaskHandleId::new("a", "web"),
        labels: TaskLabels::default(),
        config,
        env: BTreeMap::new(),
        user: None,
        task_directory: PathBuf::from("/tmp"),
        shared_directory: PathBuf::from("/tmp"),
        volumes: Vec::new(),
        image: None,
        network: TaskNetwork::default(),
        limits: Limits::default(),
        log: log_spec(Path::new("/tmp")),
        state_directory: PathBuf::from("/tmp/state"),
        kill_signal: 2,
        kill_signal_origin: KillSignalOrigin::Driver,
        kill_timeout: Duration::from_secs(5),
    };
    let launch = registry.prepare("raw_exec", context(json!({"command": "sh"}))).unwrap();
    assert!(matches!(launch, LaunchSpec::Process(_)));
    assert!(matches!(registry.prepare("mock_driver", context(json!({}))).unwrap(), LaunchSpec::Mock(_)));
    let error = registry.prepare("rawexec", context(json!({}))).unwrap_err().to_string();
    assert_eq!(error, "driver \"rawexec\" is not available on this node; did you mean \"raw_exec\"?");
    assert_eq!(registry.capabilities("raw_exec").unwrap().exec, Support::Supported);
    assert_eq!(registry.capabilities("docker"), None);
}
