//! Benchmarks of task starts, logging, and the memory of each task's monitor process (the executor). Run them on demand
//! in release mode:
//! `cargo test -p nomadd-supervisor --release --test integration -- --ignored --nocapture bench`.
//! They assert no timing, because it depends on the machine's load.

use std::fs;
use std::time::Instant;

use nomadd_runtime::Runtime;
use nomadd_supervisor::{AdoptOutcome, Limits, Supervisor, SupervisorConfig, Systemd};

use crate::start::join_all;
use crate::stop::executor_pid;
use crate::support::{TestSupervisor, executor_path, wait_for_exit};

fn print_result(name: &str, value: f64, unit: &str) {
    println!("{name:<60} {value:>12.2} {unit}");
}

/// PSS and private dirty memory of a process, in KiB.
fn memory_kib(pid: i32) -> (f64, f64) {
    let text = fs::read_to_string(format!("/proc/{pid}/smaps_rollup")).unwrap();
    let field = |key: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(key)).unwrap();
        line.split_whitespace().next().unwrap().parse().unwrap()
    };
    (field("Pss:"), field("Private_Dirty:"))
}

/// Benchmarks tasks that run as systemd units. Run it as root on a host booted with systemd.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "prints figures, and needs a host booted with systemd"]
async fn bench_units() {
    let host = TestSupervisor::new();
    let config = SupervisorConfig { executor: Some(executor_path()), ..SupervisorConfig::default() };
    let systemd = Systemd::connect(&config, Runtime::with_blocking_threads(2)).await.unwrap();
    let limits = Limits { memory_bytes: Some(64 << 20), cpu_shares: 100, ..Limits::default() };
    let spec = |task: &str, script: &str| {
        let mut spec = host.spec(task, script);
        spec.limits = limits.clone();
        spec
    };
    let mut start_latencies = Vec::new();
    for number in 0..200 {
        let started_at = Instant::now();
        let handle = systemd.start(spec(&format!("s{number}"), "exec true")).await.unwrap();
        start_latencies.push(started_at.elapsed().as_secs_f64() * 1e3);
        wait_for_exit(&handle).await;
        handle.destroy().await;
    }
    start_latencies.sort_by(f64::total_cmp);
    print_result("unit: start to running, one at a time, p50", start_latencies[100], "ms");
    print_result("unit: start to running, one at a time, p99", start_latencies[197], "ms");

    let started_at = Instant::now();
    let specs = (0..200).map(|number| spec(&format!("m{number}"), "echo x; exec sleep 1000"));
    let handles = join_all(specs.map(|spec| async { systemd.start(spec).await.unwrap() })).await;
    print_result("unit: 200 tasks started at once", 200.0 / started_at.elapsed().as_secs_f64(), "1/s");
    let memory_samples: Vec<_> =
        (0..200).map(|number| memory_kib(executor_pid(&host, &format!("m{number}")))).collect();
    print_result(
        "unit: executor, PSS, mean of 200",
        memory_samples.iter().map(|sample| sample.0).sum::<f64>() / 200.0,
        "KiB",
    );
    let started_at = Instant::now();
    let restarted_supervisor = Systemd::connect(&config, Runtime::with_blocking_threads(2)).await.unwrap();
    for number in 0..200 {
        let task = format!("m{number}");
        let adopted =
            restarted_supervisor.adopt(&TestSupervisor::task_id(&task), &host.state_directory(&task)).await.unwrap();
        assert!(matches!(adopted, AdoptOutcome::Running(_)));
    }
    print_result(
        "unit: 200 running tasks adopted by a restarted agent",
        started_at.elapsed().as_secs_f64() * 1e3,
        "ms",
    );
    let started_at = Instant::now();
    join_all(handles.iter().map(|handle| handle.destroy())).await;
    print_result("unit: 200 running tasks destroyed", started_at.elapsed().as_secs_f64() * 1e3, "ms");

    // No memory limit is set, because log files on a tmpfs would count against it.
    for (task, script, amount, unit) in [
        ("lines", "exec seq 1 3000000", 3.0, "M lines/s"),
        ("bytes", "exec head -c 2000000000 /dev/zero", 2000.0, "MB/s"),
    ] {
        let started_at = Instant::now();
        let handle = systemd.start(host.spec(task, script)).await.unwrap();
        assert!(wait_for_exit(&handle).await.is_success());
        print_result(
            &format!("unit: log to files and journal, {task}"),
            amount / started_at.elapsed().as_secs_f64(),
            unit,
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "prints figures"]
async fn bench() {
    let host = TestSupervisor::new();
    let limits = Limits { memory_bytes: Some(64 << 20), cpu_shares: 100, ..Limits::default() };
    let spec = |task: &str, script: &str| {
        let mut spec = host.spec(task, script);
        spec.limits = limits.clone();
        spec
    };

    let mut start_latencies = Vec::new();
    for number in 0..300 {
        let started_at = Instant::now();
        let handle = host.supervisor.start(spec(&format!("s{number}"), "exec true")).await.unwrap();
        start_latencies.push(started_at.elapsed().as_secs_f64() * 1e3);
        wait_for_exit(&handle).await;
    }
    start_latencies.sort_by(f64::total_cmp);
    print_result("start to running, one at a time, p50", start_latencies[150], "ms");
    print_result("start to running, one at a time, p99", start_latencies[297], "ms");

    let started_at = Instant::now();
    let runs = (0..200).map(|number| {
        let mut spec = spec(&format!("b{number}"), "");
        (spec.program, spec.argv) = ("/bin/true".into(), vec!["true".into()]);
        async {
            let handle = host.supervisor.start(spec).await.unwrap();
            wait_for_exit(&handle).await
        }
    });
    assert!(join_all(runs).await.iter().all(|status| status.is_success()));
    print_result("200 x /bin/true, all started and exited", started_at.elapsed().as_secs_f64() * 1e3, "ms");

    let mut handles = Vec::new();
    for number in 0..100 {
        handles.push(host.supervisor.start(spec(&format!("m{number}"), "echo x; exec sleep 1000")).await.unwrap());
    }
    let memory_samples: Vec<_> =
        (0..100).map(|number| memory_kib(executor_pid(&host, &format!("m{number}")))).collect();
    print_result(
        "executor of a running task, PSS, mean of 100",
        memory_samples.iter().map(|sample| sample.0).sum::<f64>() / 100.0,
        "KiB",
    );
    print_result(
        "executor of a running task, private dirty",
        memory_samples.iter().map(|sample| sample.1).sum::<f64>() / 100.0,
        "KiB",
    );
    let started_at = Instant::now();
    for handle in &handles {
        handle.stats().await.unwrap();
    }
    print_result("one usage sample", started_at.elapsed().as_secs_f64() * 1e6 / 100.0, "us");
    let started_at = Instant::now();
    join_all(handles.iter().map(|handle| handle.destroy())).await;
    print_result("100 running tasks destroyed", started_at.elapsed().as_secs_f64() * 1e3, "ms");

    let (lines, script) = (20_000_000.0, "exec seq 1 20000000");
    let started_at = Instant::now();
    let handle = host.supervisor.start(spec("lines", script)).await.unwrap();
    let status = wait_for_exit(&handle).await;
    let seconds = started_at.elapsed().as_secs_f64();
    assert_eq!(status.log_loss.bytes, 0);
    print_result("log, lines of 8 bytes (bound by the task, seq)", lines / seconds / 1e6, "M lines/s");
    let started_at = Instant::now();
    let handle = host.supervisor.start(spec("bytes", "exec head -c 4000000000 /dev/zero")).await.unwrap();
    wait_for_exit(&handle).await;
    print_result("log, bytes in 10 MB files, 10 kept", 4000.0 / started_at.elapsed().as_secs_f64(), "MB/s");
}
