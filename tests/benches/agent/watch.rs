//! 10,000 blocking queries: on distinct jobs (memory, effect on writes), and on one list (cost of one change).

use std::time::{Duration, Instant};

use nomadd_tests::Agent;
use nomadd_tests::agent::DURABLE;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::load::register;
use super::rows::{Better, row};
use super::size::{cpu_nanoseconds, resident};
use nomadd_tests::load::http::Connection;

const WATCHERS: usize = 10_000;
const WRITES: usize = 20_000;
const ROUNDS: usize = 5;
/// By then an agent has written its snapshot and released the memory that it used for it.
const AT_REST: Duration = Duration::from_secs(25);
const LIMITS: &str = "limits {\n  http_max_conns_per_client = 0\n}\n";

/// Blocking queries on 10,000 distinct jobs: memory of each, and the concurrent write rate.
pub async fn distinct() {
    let agent = Agent::start(&[], &format!("{DURABLE}{LIMITS}")).await;
    agent.node_ready().await;
    register(agent.port, 16, WATCHERS, "watched").await;
    // A warm-up round, so that the measured rounds are comparable.
    register(agent.port, 16, WRITES, "warm").await;
    // Memory is sampled once, on an idle agent: between write rounds it varies by more than all queries use.
    tokio::time::sleep(AT_REST).await;
    let watched = |number| format!("/v1/job/watched-{number}");
    let before = resident(agent.pid());
    let waiting = wait_for_all(agent.port, watched).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    let cost = (resident(agent.pid()) - before).max(0.0) * 1e6 / WATCHERS as f64 / 1024.0;
    drop(waiting);
    tokio::time::sleep(Duration::from_secs(3)).await;
    // Each round is compared with a round without watchers before and after it, because more jobs make writes slower.
    let mut baseline = rate(agent.port, "alone").await;
    let mut ratios = Vec::new();
    for round in 0..ROUNDS {
        let waiting = wait_for_all(agent.port, watched).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let with_watchers = rate(agent.port, &format!("beside{round}")).await;
        drop(waiting);
        tokio::time::sleep(Duration::from_secs(3)).await;
        let after = rate(agent.port, &format!("alone{round}")).await;
        ratios.push(200.0 * with_watchers / (baseline + after));
        baseline = after;
    }
    let load = "10,000 connections, each a blocking query on its own job; 20,000 durable registrations over 16 others";
    row("write rate with 10,000 blocking queries", "% of without", Better::Higher, &ratios, 95.0, load);
    row("a blocking query: resident memory of the agent", "KiB", Better::Lower, &[cost], 8.0, load);
}

/// 10,000 queries on one list of 100 jobs: time and agent CPU from one write to the last response.
pub async fn one_list() {
    let agent = Agent::start(&[], &format!("{DURABLE}{LIMITS}")).await;
    agent.node_ready().await;
    register(agent.port, 8, 100, "listed").await;
    let (mut times, mut costs) = (Vec::new(), Vec::new());
    for round in 0..3 {
        let waiting = wait_for_all(agent.port, |_| "/v1/jobs".to_owned()).await;
        let (cpu, started) = (cpu_nanoseconds(agent.pid()), Instant::now());
        register(agent.port, 1, 1, &format!("change{round}")).await;
        for mut socket in waiting {
            let mut first = [0; 16];
            socket.read_exact(&mut first).await.expect("a response");
            assert_eq!(&first[..12], b"HTTP/1.1 200");
        }
        times.push(started.elapsed().as_secs_f64() * 1e3);
        costs.push((cpu_nanoseconds(agent.pid()) - cpu) as f64 / 1e3 / WATCHERS as f64);
    }
    let load = "10,000 connections wait for /v1/jobs with 100 jobs, one job is registered";
    row("10,000 watchers of one list: change to last response", "ms", Better::Lower, &times, 2000.0, load);
    row("10,000 watchers of one list: CPU of the agent per response", "µs", Better::Lower, &costs, 100.0, load);
}

async fn rate(port: u16, prefix: &str) -> f64 {
    let started = Instant::now();
    register(port, 16, WRITES, prefix).await;
    WRITES as f64 / started.elapsed().as_secs_f64()
}

/// Opens one connection per blocking query at the current index; returns when all are likely to be blocked.
async fn wait_for_all(port: u16, path: impl Fn(usize) -> String) -> Vec<TcpStream> {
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
