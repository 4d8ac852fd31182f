//! Prints timings: `cargo test -p nomadd-client --test client -- --ignored measure --nocapture`. Nothing is asserted,
//! because the figures depend on the machine. To *adopt* a task is to reattach to it after an agent restart.

use std::time::{Duration, Instant};

use crate::support::{FakeServer, TempDir, TestAgent, allocation, script_task};
use nomadd_model::{ClientStatus, JobType};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "prints figures"]
async fn start_adopt_and_stop_latency() {
    let (server, dir) = (FakeServer::new(), TempDir::new());
    let started = Instant::now();
    let agent = TestAgent::start(&server, &dir).await;
    println!("start to registered: {:?}", started.elapsed());
    let mut latencies = Vec::new();
    for _ in 0..50 {
        let started = Instant::now();
        let id = server.assign(allocation(JobType::Service, vec![script_task("t", "exec sleep 1000")]));
        server.wait_for_status(id, ClientStatus::Running).await;
        latencies.push(started.elapsed());
    }
    latencies.sort();
    println!("assigned to reported running: p50 {:?}, p90 {:?}, max {:?}", latencies[25], latencies[45], latencies[49]);
    let started = Instant::now();
    agent.crash().await;
    let exit_duration = started.elapsed();
    let started = Instant::now();
    let agent = TestAgent::start(&server, &dir).await;
    println!("agent with 50 tasks exited in {exit_duration:?}, tasks adopted after {:?}", started.elapsed());
    for id in agent.client.allocations() {
        server.stop(id);
    }
    let mut changes = server.changes();
    let started = Instant::now();
    while server.count_with_status(ClientStatus::Complete) < 50 {
        changes.changed().await.unwrap_or_default();
    }
    println!("50 tasks stopped in {:?}", started.elapsed());
    let cpu_before = cpu_time();
    tokio::time::sleep(Duration::from_secs(2)).await;
    println!("idle: {:.2} % of a core", (cpu_time() - cpu_before).as_secs_f64() / 2.0 * 100.0);
    agent.crash().await;
}

/// The CPU time of this process.
fn cpu_time() -> Duration {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split_ascii_whitespace().collect();
    let ticks: u64 = fields[11..13].iter().filter_map(|field| field.parse::<u64>().ok()).sum();
    Duration::from_millis(ticks * 10)
}
