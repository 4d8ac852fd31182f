//! Places up to a million allocations with three durable servers and simulated nodes. Measures speed and cost, and
//! checks that every server still has all allocations after SIGKILL.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use serde_json::{Value, json};

use super::cost::Cost;
use super::http::{Connection, request};
use super::simulated::Simulated;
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
    pub count: usize,
    /// The timeout of each phase.
    pub limit: Duration,
}

/// How many allocations fit on a simulated node.
const PER_NODE: usize = 250;

impl Scale {
    /// Overrides this scale from the environment: `NODES`, `JOBS`, `COUNT`, and `LIMIT` in seconds.
    pub fn from_environment(self) -> Self {
        let number = |name: &str, default: usize| match std::env::var(name) {
            Ok(text) if !text.is_empty() => text.parse().expect("NODES, JOBS, COUNT and LIMIT are numbers"),
            _ => default,
        };
        Self {
            nodes: number("NODES", self.nodes),
            jobs: number("JOBS", self.jobs),
            count: number("COUNT", self.count),
            limit: Duration::from_secs(number("LIMIT", self.limit.as_secs() as usize) as u64),
        }
    }
    /// How many allocations there will be.
    pub fn allocations(&self) -> usize {
        self.jobs * self.count
    }
}

/// The results of a run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// Running allocations at the end of the run.
    pub allocations: usize,
    /// From the first registration until the last allocation is running.
    pub seconds: f64,
    /// From the first registration to the last placement.
    pub placed_seconds: f64,
    /// Memory growth per allocation, of the server that grew most.
    pub rss_bytes_per_allocation: f64,
    /// Running allocations as each server counts them, before SIGKILL.
    pub counted: Vec<usize>,
    /// The same after SIGKILL and restart.
    pub recounted: Vec<usize>,
    /// The same after a snapshot was saved and restored.
    pub restored: Vec<usize>,
    /// The number of leader changes under load.
    pub elections: u64,
}

impl std::fmt::Display for Outcome {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { allocations, seconds, placed_seconds, rss_bytes_per_allocation, recounted, .. } = self;
        // Report the minimum, since no server may lack an allocation.
        let recounted = recounted.iter().min().copied().unwrap_or(0);
        write!(
            f,
            "c1m allocations={allocations} seconds={seconds:.1} placed_seconds={placed_seconds:.1} \
             rss_bytes_per_allocation={rss_bytes_per_allocation:.0} recounted={recounted}"
        )
    }
}

/// Runs the load test and reports its progress through the callback.
pub async fn run(scale: Scale, report: impl Fn(&str)) -> Outcome {
    let wanted = scale.allocations();
    assert!(scale.nodes * PER_NODE >= wanted, "{} nodes have no capacity for {wanted} allocations", scale.nodes);
    let mut cluster = Cluster::form(3, 0).await;
    let leader = cluster.leader().await;
    let rpc: Vec<String> = cluster.servers.iter().map(Agent::rpc_address).collect();
    let nodes = Simulated::start(scale.nodes, &rpc);
    let started_at = Instant::now();
    let subscribed = nodes.until_count("subscribed", scale.nodes as u64, scale.limit).await;
    assert!(subscribed, "the nodes are not registered in time: {}", nodes.counts());
    report(&format!(
        "{} simulated nodes registered and subscribed in {:.1} s; they share connections and do not gossip",
        scale.nodes,
        started_at.elapsed().as_secs_f64()
    ));

    let pids: Vec<u32> = cluster.servers.iter().map(Agent::pid).collect();
    let before: Vec<Cost> = pids.iter().chain([&nodes.pid()]).map(|pid| Cost::of(*pid)).collect();
    let (term, syncs) = (term(&cluster.servers[leader]).await, syncs(&cluster.servers).await);
    let started = Instant::now();
    let registering = tokio::spawn(register(cluster.servers[leader].host.clone(), cluster.servers[leader].port, scale));
    let mut outcome = Outcome::default();
    let (mut last, mut last_report, mut next_poll) = ((0, 0), 0.0, Duration::ZERO);
    let poll_interval = if wanted > 20_000 { Duration::from_secs(1) } else { Duration::from_millis(100) };
    loop {
        next_poll = (next_poll + poll_interval).max(started.elapsed());
        tokio::time::sleep(next_poll.saturating_sub(started.elapsed())).await;
        let Ok((placed, running)) = counts(&cluster.servers[leader]).await else { continue };
        let now = started.elapsed().as_secs_f64();
        if outcome.placed_seconds == 0.0 && placed >= wanted {
            outcome.placed_seconds = now;
        }
        if now - last_report >= 1.0 || running >= wanted {
            let rate = |current: usize, previous: usize| {
                (current.saturating_sub(previous)) as f64 / (now - last_report).max(0.001)
            };
            report(&format!(
                "{now:6.1} s  placed {placed:8} ({:7.0}/s)  running {running:8} ({:7.0}/s)  pushed {:8}",
                rate(placed, last.0),
                rate(running, last.1),
                nodes.count("assigned"),
            ));
            (last, last_report) = ((placed, running), now);
        }
        if running >= wanted || started.elapsed() > scale.limit {
            outcome.allocations = running;
            outcome.seconds = now;
            break;
        }
    }
    registering.abort();
    if let Ok(Err(error)) = registering.await {
        report(&format!("jobs were not registered: {error}"));
    }

    let used: Vec<Cost> =
        pids.iter().chain([&nodes.pid()]).zip(&before).map(|(pid, before)| Cost::of(*pid).since(before)).collect();
    let allocation_count = outcome.allocations.max(1) as u64;
    for (index, cost) in used.iter().enumerate() {
        let label = match index {
            3 => "simulated nodes".to_owned(),
            _ if index == leader => format!("server {} (leader)", index + 1),
            _ => format!("server {}", index + 1),
        };
        report(&format!(
            "{label}: {:.1} CPU-µs per allocation ({}); memory +{:.0} MB, {} bytes per allocation; {:.0} MB written",
            cost.cpu() as f64 / 1e3 / allocation_count as f64,
            cost.per(allocation_count),
            cost.resident as f64 / 1e6,
            cost.resident / allocation_count,
            cost.written as f64 / 1e6,
        ));
    }
    let all: u64 = used.iter().map(Cost::cpu).sum();
    report(&format!("all processes: {:.1} CPU-µs per allocation", all as f64 / 1e3 / allocation_count as f64));
    let largest = used[..3].iter().map(|cost| cost.resident).max().unwrap_or(0);
    outcome.rss_bytes_per_allocation = largest as f64 / allocation_count as f64;
    let leader_now = cluster.leader().await;
    outcome.elections = self::term(&cluster.servers[leader_now]).await.saturating_sub(term);
    let synced: Vec<String> =
        self::syncs(&cluster.servers).await.iter().zip(&syncs).map(|(now, then)| (now - then).to_string()).collect();
    report(&format!("fdatasyncs of the log: {}; elections: {}", synced.join(", "), outcome.elections));
    report(&format!("simulated nodes: {}", nodes.counts()));

    outcome.counted = count_all(&cluster, outcome.allocations, scale.limit).await;
    report(&format!("running, as each server counts (stale): {:?}", outcome.counted));
    for server in &mut cluster.servers {
        server.kill();
    }
    let killed = Instant::now();
    for server in &mut cluster.servers {
        server.spawn();
    }
    outcome.recounted = count_all(&cluster, outcome.allocations, scale.limit).await;
    report(&format!(
        "running, after SIGKILL of all three and restart, {:.1} s later: {:?}",
        killed.elapsed().as_secs_f64(),
        outcome.recounted
    ));
    let waited = Instant::now();
    until_idle(&nodes, &pids_of(&cluster), scale.limit).await;
    report(&format!("the nodes have resynchronised their allocations {:.1} s after that", waited.elapsed().as_secs_f64()));
    let leader = cluster.leader().await;
    restart_one(&mut cluster.servers[(leader + 1) % 3], &report).await;
    until_idle(&nodes, &pids_of(&cluster), scale.limit).await;
    snapshot(&cluster.servers[leader], &report).await;
    outcome.restored = count_all(&cluster, outcome.allocations, scale.limit).await;
    report(&format!("running, after the snapshot was restored: {:?}", outcome.restored));
    outcome
}

fn pids_of(cluster: &Cluster) -> Vec<u32> {
    cluster.servers.iter().map(Agent::pid).collect()
}

/// Waits until nothing is sent to the nodes and the servers are nearly idle.
async fn until_idle(nodes: &Simulated, pids: &[u32], limit: Duration) {
    const POLL_INTERVAL: Duration = Duration::from_secs(2);
    let started_at = Instant::now();
    let now = || (nodes.count("bytes"), pids.iter().map(|pid| Cost::of(*pid).cpu()).sum::<u64>());
    let mut before = now();
    while started_at.elapsed() < limit {
        tokio::time::sleep(POLL_INTERVAL).await;
        let after = now();
        if after.0 == before.0 && Duration::from_nanos(after.1 - before.1) < POLL_INTERVAL / 5 {
            return;
        }
        before = after;
    }
}

/// Kills a follower and measures how long it takes to recover all allocations.
async fn restart_one(server: &mut Agent, report: impl Fn(&str)) {
    let previous = counts(server).await.map_or(0, |(_, running)| running);
    server.kill();
    let started_at = Instant::now();
    server.spawn();
    while !matches!(counts(server).await, Ok((_, running)) if running >= previous)
        && started_at.elapsed() < Duration::from_secs(120)
    {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    report(&format!(
        "one server, killed and restarted, has all {previous} after {:.1} s",
        started_at.elapsed().as_secs_f64()
    ));
}

/// Saves and restores a snapshot, and measures the longest read in the meantime.
async fn snapshot(server: &Agent, report: impl Fn(&str)) {
    let file = server.path().join("c1m.snap").display().to_string();
    for action in ["save", "restore"] {
        let reading = tokio::spawn(keep_reading(server.host.clone(), server.port));
        LONGEST_READ.store(0, Ordering::Relaxed);
        let started_at = Instant::now();
        let output = server.ctl(&["operator", "snapshot", action, &file]).await;
        let took = started_at.elapsed().as_secs_f64();
        reading.abort();
        let size = std::fs::metadata(&file).map_or(0, |metadata| metadata.len());
        report(&format!(
            "snapshot {action}: {took:.1} s, {:.0} MB, {}; the longest read meanwhile {:.0} ms",
            size as f64 / 1e6,
            if output.code == 0 { "succeeded" } else { &output.err },
            LONGEST_READ.load(Ordering::Relaxed) as f64 / 1e3,
        ));
    }
}

/// Reads in a loop and records the longest latency, until a read fails.
async fn keep_reading(host: String, port: u16) -> Option<()> {
    let mut connection = Connection::open_at(&host, port).await.ok()?;
    let bytes = request("GET", "/v1/job/c1m-0?stale=true", b"");
    loop {
        let sent_at = Instant::now();
        connection.send(&bytes).await.ok()?;
        LONGEST_READ.fetch_max(sent_at.elapsed().as_micros() as usize, Ordering::Relaxed);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// The longest read of `keep_reading`, in microseconds.
static LONGEST_READ: AtomicUsize = AtomicUsize::new(0);

/// Registers the jobs over a few persistent connections.
async fn register(host: String, port: u16, scale: Scale) -> Result<(), String> {
    let next = Arc::new(AtomicUsize::new(0));
    let mut all = tokio::task::JoinSet::new();
    for _ in 0..4 {
        let (next, host) = (Arc::clone(&next), host.clone());
        all.spawn(async move {
            let mut connection = Connection::open_at(&host, port).await.map_err(|error| error.to_string())?;
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= scale.jobs {
                    return Ok(());
                }
                let bytes = request("PUT", "/v1/jobs", job(number, scale.count).to_string().as_bytes());
                loop {
                    let reply = connection.send(&bytes).await.map_err(|error| error.to_string())?;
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
    while let Some(ended) = all.join_next().await {
        ended.map_err(|error| error.to_string())??;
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
async fn counts(server: &Agent) -> Result<(usize, usize), String> {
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
async fn count_all(cluster: &Cluster, wanted: usize, limit: Duration) -> Vec<usize> {
    let started_at = Instant::now();
    let mut found = vec![0; cluster.servers.len()];
    while started_at.elapsed() < limit {
        for (index, server) in cluster.servers.iter().enumerate() {
            if found[index] < wanted
                && let Ok((_, running)) = counts(server).await
            {
                found[index] = running;
            }
        }
        if found.iter().all(|count| *count >= wanted) {
            break;
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    found
}

/// The Raft term.
pub async fn term(server: &Agent) -> u64 {
    let health = try_get(server, "/v1/operator/autopilot/health?stale=true").await.unwrap_or_default();
    health["Servers"].as_array().into_iter().flatten().filter_map(|one| one["LastTerm"].as_u64()).max().unwrap_or(0)
}

/// How often each server has synced its log.
async fn syncs(servers: &[Agent]) -> Vec<u64> {
    let mut all = Vec::new();
    for server in servers {
        let metrics = try_get(server, "/v1/metrics").await.unwrap_or_default();
        let counters = metrics["Counters"].as_array().into_iter().flatten();
        let found = counters.filter(|one| one["Name"] == "nomad.raft.log.sync").filter_map(|one| one["Sum"].as_f64());
        all.push(found.sum::<f64>() as u64);
    }
    all
}
