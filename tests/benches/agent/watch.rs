//! 10,000 blocking queries (watchers): on distinct jobs (memory, effect on writes), and on one list (cost of one
//! change).

use std::time::{Duration, Instant};

use nomadd_tests::Agent;
use nomadd_tests::agent::PERSISTENT_STATE_CONFIG;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::footprint::{cpu_nanoseconds, rss_megabytes};
use super::report::{GoalDirection, print_result};
use super::throughput::register_jobs;
use nomadd_tests::load::http::Connection;

const WATCHERS: usize = 10_000;
const WRITES: usize = 20_000;
const ROUNDS: usize = 5;
/// After this long, the agent has written its snapshot and released the memory that it used for it.
const SETTLE_TIME: Duration = Duration::from_secs(25);
const NO_CONNECTION_LIMIT: &str = "limits {\n  http_max_conns_per_client = 0\n}\n";

/// Blocking queries on 10,000 distinct jobs: memory of each, and the concurrent write rate.
pub async fn distinct_job_watchers() {
    let agent = Agent::start(&[], &format!("{PERSISTENT_STATE_CONFIG}{NO_CONNECTION_LIMIT}")).await;
    agent.wait_until_node_ready().await;
    register_jobs(agent.port, 16, WATCHERS, "watched").await;
    // A warm-up round, so that the measured rounds are comparable.
    register_jobs(agent.port, 16, WRITES, "warm").await;
    // Memory is sampled once, on an idle agent: between write rounds it varies by more than all queries use.
    tokio::time::sleep(SETTLE_TIME).await;
    let job_path = |number| format!("/v1/job/watched-{number}");
    let rss_before = rss_megabytes(agent.pid());
    let watchers = open_watchers(agent.port, job_path).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let kib_per_watcher = (rss_megabytes(agent.pid()) - rss_before).max(0.0) * 1e6 / WATCHERS as f64 / 1024.0;
    drop(watchers);
    tokio::time::sleep(Duration::from_secs(3)).await;
    // Each round is compared with a round without watchers before and after it, because more jobs make writes slower.
    let mut baseline = write_rate(agent.port, "alone").await;
    let mut ratios = Vec::new();
    for round in 0..ROUNDS {
        let watchers = open_watchers(agent.port, job_path).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let with_watchers = write_rate(agent.port, &format!("beside{round}")).await;
        drop(watchers);
        tokio::time::sleep(Duration::from_secs(3)).await;
        let next_baseline = write_rate(agent.port, &format!("alone{round}")).await;
        ratios.push(200.0 * with_watchers / (baseline + next_baseline));
        baseline = next_baseline;
    }
    let workload =
        "10,000 connections, each a blocking query on its own job; 20,000 durable registrations over 16 others";
    print_result(
        "write rate with 10,000 blocking queries",
        "% of without",
        GoalDirection::Higher,
        &ratios,
        95.0,
        workload,
    );
    print_result(
        "a blocking query: resident memory of the agent",
        "KiB",
        GoalDirection::Lower,
        &[kib_per_watcher],
        8.0,
        workload,
    );
}

/// 10,000 queries on one list of 100 jobs: time and agent CPU from one write to the last response.
pub async fn list_watchers() {
    let agent = Agent::start(&[], &format!("{PERSISTENT_STATE_CONFIG}{NO_CONNECTION_LIMIT}")).await;
    agent.wait_until_node_ready().await;
    register_jobs(agent.port, 8, 100, "listed").await;
    let (mut times, mut cpu_micros_per_response) = (Vec::new(), Vec::new());
    for round in 0..3 {
        let watchers = open_watchers(agent.port, |_| "/v1/jobs".to_owned()).await;
        let (cpu_before, started) = (cpu_nanoseconds(agent.pid()), Instant::now());
        register_jobs(agent.port, 1, 1, &format!("change{round}")).await;
        for mut socket in watchers {
            let mut status_line = [0; 16];
            socket.read_exact(&mut status_line).await.expect("a response");
            assert_eq!(&status_line[..12], b"HTTP/1.1 200");
        }
        times.push(started.elapsed().as_secs_f64() * 1e3);
        cpu_micros_per_response.push((cpu_nanoseconds(agent.pid()) - cpu_before) as f64 / 1e3 / WATCHERS as f64);
    }
    let workload = "10,000 connections wait for /v1/jobs with 100 jobs, one job is registered";
    print_result(
        "10,000 watchers of one list: change to last response",
        "ms",
        GoalDirection::Lower,
        &times,
        2000.0,
        workload,
    );
    print_result(
        "10,000 watchers of one list: CPU of the agent per response",
        "µs",
        GoalDirection::Lower,
        &cpu_micros_per_response,
        100.0,
        workload,
    );
}

async fn write_rate(port: u16, prefix: &str) -> f64 {
    let started = Instant::now();
    register_jobs(port, 16, WRITES, prefix).await;
    WRITES as f64 / started.elapsed().as_secs_f64()
}

/// Opens one connection per blocking query at the current index; returns when all are likely to be blocked.
async fn open_watchers(port: u16, path: impl Fn(usize) -> String) -> Vec<TcpStream> {
    let index = Connection::open(port).await.expect("a connection").get("/v1/jobs").await.index;
    let mut sockets = Vec::with_capacity(WATCHERS);
    for number in 0..WATCHERS {
        let mut socket = TcpStream::connect(("127.0.0.1", port)).await.expect("a connection");
        let request = format!("GET {}?index={index}&wait=280s HTTP/1.1\r\nHost: localhost\r\n\r\n", path(number));
        socket.write_all(request.as_bytes()).await.expect("the request is sent");
        sockets.push(socket);
    }
    tokio::time::sleep(Duration::from_secs(1)).await;
    sockets
}
