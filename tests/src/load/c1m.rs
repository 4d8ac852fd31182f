//! The c1m ("one million containers") load test: places up to a million allocations with three servers that write their
//! state to disk, and simulated nodes. Measures speed and cost, and checks that every server still has all allocations
//! after SIGKILL.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::http::{Connection, encode_request};
use super::simulated::SimulatedNodes;
use super::usage::ProcessUsage;
use crate::agent::Agent;
use crate::cluster::{Cluster, try_get};

/// The size of the test.
#[derive(Clone, Copy, Debug)]
pub struct Scale {
    /// Simulated nodes.
    pub nodes: usize,
    /// The number of jobs, alternately service and batch.
    pub jobs: usize,
    /// Allocations of each job.
    pub allocations_per_job: usize,
    /// The timeout of each phase.
    pub timeout: Duration,
}

/// How many allocations fit on a simulated node.
const ALLOCATIONS_PER_NODE: usize = 250;

impl Scale {
    /// Overrides this scale from the environment: `NODES`, `JOBS`, `COUNT`, and `LIMIT` in seconds.
    pub fn with_env_overrides(self) -> Self {
        let number = |name: &str, default: usize| match std::env::var(name) {
            Ok(text) if !text.is_empty() => text.parse().expect("NODES, JOBS, COUNT and LIMIT are numbers"),
            _ => default,
        };
        Self {
            nodes: number("NODES", self.nodes),
            jobs: number("JOBS", self.jobs),
            allocations_per_job: number("COUNT", self.allocations_per_job),
            timeout: Duration::from_secs(number("LIMIT", self.timeout.as_secs() as usize) as u64),
        }
    }
    /// How many allocations there will be.
    pub fn allocations(&self) -> usize {
        self.jobs * self.allocations_per_job
    }
}

/// The results of a run.
#[derive(Clone, Debug, Default)]
pub struct RunResult {
    /// Running allocations at the end of the run.
    pub allocations: usize,
    /// From the first registration until the last allocation is running.
    pub running_seconds: f64,
    /// From the first registration to the last placement.
    pub placed_seconds: f64,
    /// Memory growth per allocation, of the server that grew most.
    pub rss_bytes_per_allocation: f64,
    /// Running allocations as each server counts them, before SIGKILL.
    pub running_before_kill: Vec<usize>,
    /// The same after SIGKILL and restart.
    pub running_after_restart: Vec<usize>,
    /// The same after a snapshot was saved and restored.
    pub running_after_restore: Vec<usize>,
    /// The number of leader changes under load.
    pub elections: u64,
}

impl std::fmt::Display for RunResult {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            allocations, running_seconds, placed_seconds, rss_bytes_per_allocation, running_after_restart, ..
        } = self;
        // Report the minimum, since no server may lack an allocation.
        let running_after_restart = running_after_restart.iter().min().copied().unwrap_or(0);
        write!(
            f,
            "c1m allocations={allocations} seconds={running_seconds:.1} placed_seconds={placed_seconds:.1} \
             rss_bytes_per_allocation={rss_bytes_per_allocation:.0} recounted={running_after_restart}"
        )
    }
}

/// Runs the load test and reports its progress through the callback.
pub async fn run(scale: Scale, report: impl Fn(&str)) -> RunResult {
    let expected = scale.allocations();
    assert!(
        scale.nodes * ALLOCATIONS_PER_NODE >= expected,
        "{} nodes have no capacity for {expected} allocations",
        scale.nodes
    );
    let mut cluster = Cluster::form(3, 0).await;
    let leader = cluster.leader().await;
    let rpc_addresses: Vec<String> = cluster.servers.iter().map(Agent::rpc_address).collect();
    let nodes = SimulatedNodes::start(scale.nodes, &rpc_addresses);
    let subscribe_started_at = Instant::now();
    let subscribed = nodes.wait_for_count("subscribed", scale.nodes as u64, scale.timeout).await;
    assert!(subscribed, "the nodes are not registered in time: {}", nodes.counts());
    report(&format!(
        "{} simulated nodes registered and subscribed in {:.1} s; they share connections and do not gossip",
        scale.nodes,
        subscribe_started_at.elapsed().as_secs_f64()
    ));

    let pids: Vec<u32> = cluster.servers.iter().map(Agent::pid).collect();
    let before: Vec<ProcessUsage> = pids.iter().chain([&nodes.pid()]).map(|pid| ProcessUsage::sample(*pid)).collect();
    let (initial_term, initial_sync_counts) =
        (raft_term(&cluster.servers[leader]).await, log_sync_counts(&cluster.servers).await);
    let load_started_at = Instant::now();
    let registration =
        tokio::spawn(register_jobs(cluster.servers[leader].host.clone(), cluster.servers[leader].port, scale));
    let mut outcome = RunResult::default();
    let (mut last_counts, mut last_report, mut next_poll) = ((0, 0), 0.0, Duration::ZERO);
    let poll_interval = if expected > 20_000 { Duration::from_secs(1) } else { Duration::from_millis(100) };
    loop {
        next_poll = (next_poll + poll_interval).max(load_started_at.elapsed());
        tokio::time::sleep(next_poll.saturating_sub(load_started_at.elapsed())).await;
        let Ok((placed, running)) = allocation_counts(&cluster.servers[leader]).await else { continue };
        let now = load_started_at.elapsed().as_secs_f64();
        if outcome.placed_seconds == 0.0 && placed >= expected {
            outcome.placed_seconds = now;
        }
        if now - last_report >= 1.0 || running >= expected {
            let rate = |current: usize, previous: usize| {
                (current.saturating_sub(previous)) as f64 / (now - last_report).max(0.001)
            };
            report(&format!(
                "{now:6.1} s  placed {placed:8} ({:7.0}/s)  running {running:8} ({:7.0}/s)  pushed {:8}",
                rate(placed, last_counts.0),
                rate(running, last_counts.1),
                nodes.count("assigned"),
            ));
            (last_counts, last_report) = ((placed, running), now);
        }
        if running >= expected || load_started_at.elapsed() > scale.timeout {
            outcome.allocations = running;
            outcome.running_seconds = now;
            break;
        }
    }
    registration.abort();
    if let Ok(Err(error)) = registration.await {
        report(&format!("jobs were not registered: {error}"));
    }

    let costs: Vec<ProcessUsage> = pids
        .iter()
        .chain([&nodes.pid()])
        .zip(&before)
        .map(|(pid, before)| ProcessUsage::sample(*pid).since(before))
        .collect();
    let allocation_count = outcome.allocations.max(1) as u64;
    for (index, cost) in costs.iter().enumerate() {
        let label = match index {
            3 => "simulated nodes".to_owned(),
            _ if index == leader => format!("server {} (leader)", index + 1),
            _ => format!("server {}", index + 1),
        };
        report(&format!(
            "{label}: {:.1} CPU-µs per allocation ({}); memory +{:.0} MB, {} bytes per allocation; {:.0} MB written",
            cost.cpu_nanoseconds() as f64 / 1e3 / allocation_count as f64,
            cost.cpu_breakdown(allocation_count),
            cost.resident_bytes as f64 / 1e6,
            cost.resident_bytes / allocation_count,
            cost.written_bytes as f64 / 1e6,
        ));
    }
    let total_cpu: u64 = costs.iter().map(ProcessUsage::cpu_nanoseconds).sum();
    report(&format!("all processes: {:.1} CPU-µs per allocation", total_cpu as f64 / 1e3 / allocation_count as f64));
    let max_rss_growth = costs[..3].iter().map(|cost| cost.resident_bytes).max().unwrap_or(0);
    outcome.rss_bytes_per_allocation = max_rss_growth as f64 / allocation_count as f64;
    let current_leader = cluster.leader().await;
    outcome.elections = raft_term(&cluster.servers[current_leader]).await.saturating_sub(initial_term);
    let sync_deltas: Vec<String> = log_sync_counts(&cluster.servers)
        .await
        .iter()
        .zip(&initial_sync_counts)
        .map(|(now, earlier)| (now - earlier).to_string())
        .collect();
    report(&format!("fdatasyncs of the log: {}; elections: {}", sync_deltas.join(", "), outcome.elections));
    report(&format!("simulated nodes: {}", nodes.counts()));

    outcome.running_before_kill = running_per_server(&cluster, outcome.allocations, scale.timeout).await;
    report(&format!("running, as each server counts (stale): {:?}", outcome.running_before_kill));
    for server in &mut cluster.servers {
        server.kill();
    }
    let killed_at = Instant::now();
    for server in &mut cluster.servers {
        server.spawn();
    }
    outcome.running_after_restart = running_per_server(&cluster, outcome.allocations, scale.timeout).await;
    report(&format!(
        "running, after SIGKILL of all three and restart, {:.1} s later: {:?}",
        killed_at.elapsed().as_secs_f64(),
        outcome.running_after_restart
    ));
    let wait_started = Instant::now();
    wait_until_idle(&nodes, &server_pids(&cluster), scale.timeout).await;
    report(&format!(
        "the nodes have resynchronised their allocations {:.1} s after that",
        wait_started.elapsed().as_secs_f64()
    ));
    let leader = cluster.leader().await;
    measure_follower_restart(&mut cluster.servers[(leader + 1) % 3], &report).await;
    wait_until_idle(&nodes, &server_pids(&cluster), scale.timeout).await;
    measure_snapshot(&cluster.servers[leader], &report).await;
    outcome.running_after_restore = running_per_server(&cluster, outcome.allocations, scale.timeout).await;
    report(&format!("running, after the snapshot was restored: {:?}", outcome.running_after_restore));
    outcome
}

fn server_pids(cluster: &Cluster) -> Vec<u32> {
    cluster.servers.iter().map(Agent::pid).collect()
}

/// Waits until nothing is sent to the nodes and the servers are nearly idle.
async fn wait_until_idle(nodes: &SimulatedNodes, pids: &[u32], timeout: Duration) {
    const POLL_INTERVAL: Duration = Duration::from_secs(2);
    let started_at = Instant::now();
    let sample =
        || (nodes.count("bytes"), pids.iter().map(|pid| ProcessUsage::sample(*pid).cpu_nanoseconds()).sum::<u64>());
    let mut before = sample();
    while started_at.elapsed() < timeout {
        tokio::time::sleep(POLL_INTERVAL).await;
        let after = sample();
        if after.0 == before.0 && Duration::from_nanos(after.1 - before.1) < POLL_INTERVAL / 5 {
            return;
        }
        before = after;
    }
}

/// Kills a follower and measures how long it takes to recover all allocations.
async fn measure_follower_restart(server: &mut Agent, report: impl Fn(&str)) {
    let running_before = allocation_counts(server).await.map_or(0, |(_, running)| running);
    server.kill();
    let started_at = Instant::now();
    server.spawn();
    while !matches!(allocation_counts(server).await, Ok((_, running)) if running >= running_before)
        && started_at.elapsed() < Duration::from_secs(120)
    {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    report(&format!(
        "one server, killed and restarted, has all {running_before} after {:.1} s",
        started_at.elapsed().as_secs_f64()
    ));
}

/// Saves and restores a snapshot, and measures the longest read in the meantime.
async fn measure_snapshot(server: &Agent, report: impl Fn(&str)) {
    let file = server.path().join("c1m.snap").display().to_string();
    for action in ["save", "restore"] {
        let reader = tokio::spawn(read_loop(server.host.clone(), server.port));
        MAX_READ_MICROS.store(0, Ordering::Relaxed);
        let started_at = Instant::now();
        let output = server.ctl(&["operator", "snapshot", action, &file]).await;
        let seconds = started_at.elapsed().as_secs_f64();
        reader.abort();
        let size = std::fs::metadata(&file).map_or(0, |metadata| metadata.len());
        report(&format!(
            "snapshot {action}: {seconds:.1} s, {:.0} MB, {}; the longest read meanwhile {:.0} ms",
            size as f64 / 1e6,
            if output.code == 0 { "succeeded" } else { &output.stderr },
            MAX_READ_MICROS.load(Ordering::Relaxed) as f64 / 1e3,
        ));
    }
}

/// Reads in a loop and records the longest latency, until a read fails.
async fn read_loop(host: String, port: u16) -> Option<()> {
    let mut connection = Connection::open_at(&host, port).await.ok()?;
    let request = encode_request("GET", "/v1/job/c1m-0?stale=true", b"");
    loop {
        let sent_at = Instant::now();
        connection.send(&request).await.ok()?;
        MAX_READ_MICROS.fetch_max(sent_at.elapsed().as_micros() as usize, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The longest read of `read_loop`, in microseconds.
static MAX_READ_MICROS: AtomicUsize = AtomicUsize::new(0);

/// Registers the jobs over a few persistent connections.
async fn register_jobs(host: String, port: u16, scale: Scale) -> Result<(), String> {
    let next = Arc::new(AtomicUsize::new(0));
    let mut senders = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let (next, host) = (Arc::clone(&next), host.clone());
        senders.spawn(async move {
            let mut connection = Connection::open_at(&host, port).await.map_err(|error| error.to_string())?;
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= scale.jobs {
                    return Ok(());
                }
                let request =
                    encode_request("PUT", "/v1/jobs", job(number, scale.allocations_per_job).to_string().as_bytes());
                loop {
                    let reply = connection.send(&request).await.map_err(|error| error.to_string())?;
                    if reply.status == 200 {
                        break;
                    }
                    // Retry during an election or when rate-limited; registration is idempotent.
                    if !matches!(reply.status, 429 | 500 | 503) {
                        return Err(String::from_utf8_lossy(&reply.body).into_owned());
                    }
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            }
        });
    }
    while let Some(result) = senders.join_next().await {
        result.map_err(|error| error.to_string())??;
    }
    Ok(())
}

fn job(number: usize, count: usize) -> Value {
    let name = format!("c1m-{number}");
    let kind = if number.is_multiple_of(2) { "service" } else { "batch" };
    json!({"Job": {"ID": name, "Name": name, "Type": kind, "Datacenters": ["*"], "TaskGroups": [{
        "Name": "g", "Count": count, "EphemeralDisk": {"SizeMB": 10}, "Tasks": [{
            "Name": "t", "Driver": "raw_exec", "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 5},
            "Config": {"command": "/bin/sleep", "args": ["1000000"]}, "Resources": {"CPU": 20, "MemoryMB": 32}}]}]}})
}

/// How many allocations are placed, and how many run, by the summaries of the jobs.
async fn allocation_counts(server: &Agent) -> Result<(usize, usize), String> {
    let jobs = try_get(server, "/v1/jobs?stale=true").await?;
    let (mut placed, mut running) = (0, 0);
    for job in jobs.as_array().into_iter().flatten() {
        for group in job["JobSummary"]["Summary"].as_object().into_iter().flat_map(|groups| groups.values()) {
            let count = |name: &str| group[name].as_u64().unwrap_or(0) as usize;
            running += count("Running");
            placed += count("Running") + count("Starting") + count("Complete") + count("Failed") + count("Lost");
        }
    }
    Ok((placed, running))
}

/// Polls each server's running allocations until all have the expected number or the timeout expires.
async fn running_per_server(cluster: &Cluster, expected: usize, timeout: Duration) -> Vec<usize> {
    let started_at = Instant::now();
    let mut counts = vec![0; cluster.servers.len()];
    while started_at.elapsed() < timeout {
        for (index, server) in cluster.servers.iter().enumerate() {
            if counts[index] < expected
                && let Ok((_, running)) = allocation_counts(server).await
            {
                counts[index] = running;
            }
        }
        if counts.iter().all(|count| *count >= expected) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    counts
}

/// The Raft term.
pub async fn raft_term(server: &Agent) -> u64 {
    let health = try_get(server, "/v1/operator/autopilot/health?stale=true").await.unwrap_or_default();
    health["Servers"].as_array().into_iter().flatten().filter_map(|entry| entry["LastTerm"].as_u64()).max().unwrap_or(0)
}

/// How often each server has synced its Raft log to disk.
async fn log_sync_counts(servers: &[Agent]) -> Vec<u64> {
    let mut totals = Vec::new();
    for server in servers {
        let metrics = try_get(server, "/v1/metrics").await.unwrap_or_default();
        let counters = metrics["Counters"].as_array().into_iter().flatten();
        let found = counters
            .filter(|counter| counter["Name"] == "nomad.raft.log.sync")
            .filter_map(|counter| counter["Sum"].as_f64());
        totals.push(found.sum::<f64>() as u64);
    }
    totals
}
