//! Task benchmarks for `make bench`: start latency of systemd units and containers, the time that a restarted agent
//! needs to adopt (reattach to) its tasks, memory of the agent and of executors (the per-task monitor processes), and
//! log throughput. They need an idle machine, so they are ignored by default: `cargo test --release --workspace --test
//! hosts -- --ignored --nocapture --test-threads=1 measured_`.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge. `/lab/own` is a host's directory that the test
//! can access too.

use std::time::{Duration, Instant};

use nomadd_api::Request;
use nomadd_tests::image::Registry;
use nomadd_tests::lab::{Lab, SystemdHost, with_lab};
use nomadd_tests::wait::wait_until_with_timeout;
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

use super::units::{boot_with_agent, job, register, wait_for_alloc_status};

const TIMEOUT: Duration = Duration::from_secs(120);
const TASKS: usize = 200;
/// The pipe that each task writes a byte to when it runs.
const STARTED_PIPE: &str = "/lab/own/pipe/started";

/// Capacity for many tasks on any machine. `/lab/own/cni` precedes the real directories of CNI plugins.
const AGENT_CONFIG: &str = r#"server {
  enabled = true
}
client {
  enabled = true
  supervisor = "systemd"
  cpu_total_compute = 20000
  memory_total_mb = 20000
  cni_path = "/lab/own/cni:/opt/cni/bin:/usr/libexec/cni:/usr/lib/cni"
}
plugin "raw_exec" {
  config {
    enabled = true
  }
}
plugin "docker" {
  config {
    volumes {
      enabled = true
    }
  }
}
"#;

/// Wraps the CNI plugin of the same name, and records its run time in nanoseconds.
const TIMING_WRAPPER: &str = r#"#!/bin/sh
export PATH=/opt/cni/bin:/usr/libexec/cni:/usr/lib/cni:$PATH
begun=$(date +%s%N)
"${0##*/}" "$@"
code=$?
[ "$CNI_COMMAND" != ADD ] || echo $(($(date +%s%N) - begun)) >>/lab/own/took
exit $code
"#;

#[test]
#[ignore = "a measurement for an idle machine"]
fn measured_tasks() {
    with_lab(measure_tasks);
}

async fn measure_tasks(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    std::fs::write(host.path("timed"), TIMING_WRAPPER).unwrap();
    let install = "for name in bridge firewall portmap; do install -m 755 /lab/own/timed /lab/own/cni/$name; done";
    host.sh(&format!("mkdir /lab/own/cni /lab/own/pipe && mkfifo -m 666 {STARTED_PIPE} && {install}")).await;
    let registry = Registry::start_in(host.netns_path()).await;
    let image = registry.push("idle:1", "", &[]);

    measure_start_latency(&host, "unit", None, "host").await;
    measure_start_latency(&host, "container, image present, network of the host", Some(&image), "host").await;
    measure_start_latency(&host, "container, image present, bridge", Some(&image), "bridge").await;
    measure_concurrent_starts(&host, "units", None).await;
    measure_concurrent_starts(&host, "containers", Some(&image)).await;
}

#[test]
#[ignore = "a measurement for an idle machine"]
fn measured_logs() {
    with_lab(measure_logs);
}

/// Prints one result as a line of JSON: the median of the samples, and the goal (NaN for none).
pub fn print_result(name: &str, unit: &str, better: &str, mut samples: Vec<f64>, goal: f64) {
    samples.sort_by(f64::total_cmp);
    let value = samples[samples.len() / 2];
    let result =
        json!({ "name": name, "unit": unit, "better": better, "samples": samples, "value": value, "goal": goal });
    println!("\n{result}");
}

/// A job of shells that report their start and keep running, as units or as containers of an image.
fn shell_job(id: &str, count: usize, image: Option<&str>, network: &str) -> Value {
    let mut body = job(id, "service", &[("t", &*format!("echo >{STARTED_PIPE}; exec sleep 100000"))]);
    let group = &mut body["Job"]["TaskGroups"][0];
    (group["Count"], group["Networks"]) = (json!(count), json!([{ "Mode": network }]));
    if let Some(image) = image {
        let task = &mut group["Tasks"][0];
        task["Driver"] = "docker".into();
        task["Config"]["image"] = image.into();
        task["Config"]["volumes"] = json!(["/lab/own/pipe:/lab/own/pipe"]);
    }
    body
}

/// Seconds from PUT until `count` tasks have reported their start.
async fn seconds_to_start(host: &SystemdHost, body: &Value, count: usize) -> f64 {
    let path = host.path("pipe/started");
    let mut pipe = pipe::OpenOptions::new().read_write(true).open_receiver(path).unwrap();
    let started_at = Instant::now();
    register(host, body).await;
    let mut bytes = vec![0; count];
    tokio::time::timeout(TIMEOUT, pipe.read_exact(&mut bytes)).await.unwrap().unwrap();
    started_at.elapsed().as_secs_f64()
}

/// Purges a job, and waits until all its units are removed.
async fn purge(host: &SystemdHost, id: &str) {
    let _response: Value = host.call(Request::delete(format!("/v1/job/{id}")).query("purge", true)).await.unwrap();
    wait_until_with_timeout(TIMEOUT, "all units are removed", || async {
        let remaining = host.task_units().await.len();
        if remaining == 0 { Ok(()) } else { Err(remaining) }
    })
    .await;
}

async fn measure_start_latency(host: &SystemdHost, label: &str, image: Option<&str>, network: &str) {
    // The first jobs wait for driver fingerprinting and for the image pull.
    const WARM_UP_JOBS: usize = 5;
    const JOBS: usize = 30;
    let mut durations = Vec::new();
    for number in 0..WARM_UP_JOBS + JOBS {
        let id = format!("one-{number}");
        durations.push(seconds_to_start(host, &shell_job(&id, 1, image, network), 1).await * 1e3);
        purge(host, &id).await;
    }
    let goal = match (image, network) {
        (None, _) => 40.0,
        (Some(_), "bridge") => {
            let mean_cni_time_command =
                format!("awk '{{ all += $1 }} END {{ print all / 1e6 / {} }}' /lab/own/took", WARM_UP_JOBS + JOBS);
            150.0 + host.sh(&mean_cni_time_command).await.trim().parse::<f64>().unwrap()
        }
        (Some(_), _) => 150.0,
    };
    let name = format!("PUT /v1/jobs to the task's process running, p50: {label}");
    print_result(&name, "ms", "lower", durations.split_off(WARM_UP_JOBS), goal);
}

/// How long the agent idles before its memory is sampled.
const IDLE_PERIOD: Duration = Duration::from_secs(15);

/// Proportional memory of processes in MB: total (`Pss`) or anonymous (`Pss_Anon`).
async fn memory_mb(host: &SystemdHost, pids: &str, field: &str) -> f64 {
    let files: Vec<String> = pids.split_whitespace().map(|pid| format!("/proc/{pid}/smaps_rollup")).collect();
    let sum = format!("awk '/^{field}:/ {{ all += $2 }} END {{ print all * 1024 / 1e6 }}' {}", files.join(" "));
    host.sh(&sum).await.trim().parse().unwrap()
}

async fn measure_concurrent_starts(host: &SystemdHost, label: &str, image: Option<&str>) {
    let [mut start_rates, mut adoption_times, mut agent_memory, mut agent_anon_memory, mut executor_memory] =
        [const { Vec::new() }; 5];
    for _ in 0..3 {
        let seconds = seconds_to_start(host, &shell_job("many", TASKS, image, "host"), TASKS).await;
        start_rates.push(TASKS as f64 / seconds);
        let ids = wait_until_with_timeout(TIMEOUT, "all allocations are running", || async {
            let stubs = host.get("/v1/job/many/allocations").await?;
            let running = stubs.as_array().into_iter().flatten().filter(|stub| stub["ClientStatus"] == "running");
            let ids: Vec<String> = running.filter_map(|stub| Some(stub["ID"].as_str()?.to_owned())).collect();
            if ids.len() == TASKS { Ok(ids) } else { Err(format!("{} run", ids.len())) }
        })
        .await;
        // Memory that only the starts needed is released by then.
        tokio::time::sleep(IDLE_PERIOD).await;
        let agent_pid = host.unit_property("nomadd", "MainPID").await;
        agent_memory.push(memory_mb(host, &agent_pid, "Pss").await);
        agent_anon_memory.push(memory_mb(host, &agent_pid, "Pss_Anon").await);
        let executor_pids = host.sh("systemctl show --value -p MainPID '*.*.*.*.*.service'").await;
        executor_memory.push(memory_mb(host, &executor_pids, "Pss").await / TASKS as f64);

        let pids_before = host.sh("pgrep -x sleep").await;
        let started_at = Instant::now();
        host.sh("systemctl restart nomadd").await;
        for id in &ids {
            wait_until_with_timeout(TIMEOUT, "the task is adopted", || async {
                // Only an adopted task has statistics.
                let stats = host.get(&format!("/v1/client/allocation/{id}/stats")).await?;
                let adopted = stats["Tasks"].as_object().is_some_and(|tasks| tasks.len() == 1);
                if adopted { Ok(()) } else { Err(stats.to_string()) }
            })
            .await;
        }
        adoption_times.push(started_at.elapsed().as_secs_f64());
        assert_eq!(host.sh("pgrep -x sleep").await, pids_before, "a task was restarted");
        purge(host, "many").await;
    }
    let (rate_goal, executor_memory_goal) = if image.is_some() { (25.0, 2.0) } else { (80.0, 1.0) };
    print_result(&format!("{TASKS} {label} started, PUT to the last process"), "1/s", "higher", start_rates, rate_goal);
    print_result(&format!("{TASKS} {label}, systemctl restart to all adopted"), "s", "lower", adoption_times, 1.0);
    print_result(
        &format!("{TASKS} {label}: memory per executor"),
        "MB",
        "lower",
        executor_memory,
        executor_memory_goal,
    );
    print_result(&format!("{TASKS} {label}: memory of the agent"), "MB", "lower", agent_memory, 60.0);
    print_result(
        &format!("{TASKS} {label}: anonymous memory of the agent"),
        "MB",
        "lower",
        agent_anon_memory,
        f64::NAN,
    );
}

async fn measure_logs(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    host.sh(&format!("mkdir /lab/own/pipe && mkfifo -m 666 {STARTED_PIPE}")).await;
    for (id, script, amount, unit, goal) in [
        ("lines", "seq 1 10000000", 10_000_000.0, "lines/s", 100_000.0),
        ("bytes", "head -c 4000000000 /dev/zero", 4000.0, "MB/s", 200.0),
    ] {
        let mut body = job(id, "batch", &[("t", &*format!("{script}; echo >{STARTED_PIPE}"))]);
        let group = &mut body["Job"]["TaskGroups"][0];
        group["EphemeralDisk"]["SizeMB"] = json!(200);
        let task = &mut group["Tasks"][0];
        task["LogConfig"] = json!({ "MaxFiles": 10, "MaxFileSizeMB": 10 });
        // Log files on a tmpfs count as the task's memory.
        task["Resources"]["MemoryMB"] = json!(1000);
        let speed = amount / seconds_to_start(&host, &body, 1).await;
        let events = wait_for_alloc_status(&host, id, "complete").await["TaskStates"]["t"]["Events"].to_string();
        assert!(!events.contains("could not be written"), "{events}");
        print_result(&format!("task log to files and journal: {id}"), unit, "higher", vec![speed], goal);
    }
    // For comparison, journald's own rate on a unit's output, with as many extra fields as a task has and with none.
    let fields = ["NAMESPACE", "JOB_ID", "GROUP", "TASK", "ALLOC_ID", "NODE_ID"];
    let fields = fields.map(|field| format!("-p LogExtraFields=NOMAD_{field}=x")).join(" ");
    for (name, fields) in [("named", &*fields), ("plain", "")] {
        let properties = format!("-p LogRateLimitIntervalSec=0 -p SyslogIdentifier={name} {fields}");
        host.sh(&format!("systemd-run --quiet --wait {properties} sh -c 'seq 300000; sleep 1'")).await;
    }
    for (label, journal_match, goal) in [
        ("lines of a task arriving in the journal", "NOMAD_JOB_ID=lines SYSLOG_IDENTIFIER=t", 50_000.0),
        (
            "lines of a systemd service with the same fields arriving in the journal",
            "SYSLOG_IDENTIFIER=named",
            f64::NAN,
        ),
        (
            "lines of a systemd service without extra fields arriving in the journal",
            "SYSLOG_IDENTIFIER=plain",
            f64::NAN,
        ),
    ] {
        let rate_command = "awk 'NR == 1 { first = $1 } { last = $1 } END { print (NR - 1) / (last - first) }'";
        let journal_command = format!("journalctl --sync && journalctl -q -o short-unix {journal_match}");
        let arrival_rate = host.sh(&format!("{journal_command} | {rate_command}")).await.trim().parse().unwrap();
        print_result(label, "lines/s", "higher", vec![arrival_rate], goal);
    }
}
