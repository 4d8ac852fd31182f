//! ACL overhead and token revocation latency.

use std::time::Instant;

use nomadd_tests::acl::{ENABLED, Token};
use nomadd_tests::agent::DURABLE;
use nomadd_tests::cluster::{client, server};
use nomadd_tests::load::http::Connection;
use nomadd_tests::{Agent, until};
use serde_json::Value;

use super::load::{read, registrations_of, send};
use super::rows::{Better, row};

const JOBS: usize = 4_000;

/// Reads and registrations with a token of ten policies, against an agent without ACLs, in alternating rounds.
pub async fn overhead() {
    let (open, guarded) = (Agent::durable().await, Agent::start(&[], &format!("{DURABLE}{ENABLED}")).await);
    let rules = |name: String| format!("namespace {name:?} {{ policy = \"write\" }}");
    let policies: Vec<String> =
        (1..10).map(|team| format!("team-{team}-*")).chain(["default".into()]).map(rules).collect();
    let policies: Vec<&str> = policies.iter().map(String::as_str).collect();
    let token = Token::bootstrap(&guarded).await.create(&guarded, "bench", &policies).await;
    let (mut reads, mut writes) = (Vec::new(), Vec::new());
    for round in 0..3 {
        let (without, with) = (rates(&open, "", round).await, rates(&guarded, &token.secret, round).await);
        reads.push(100.0 * with.0 / without.0);
        writes.push(100.0 * with.1 / without.1);
    }
    for (name, samples) in [("reads", reads), ("job registrations", writes)] {
        row(
            &format!("{name} with ACLs, of those without"),
            "%",
            Better::Higher,
            &samples,
            90.0,
            "a token of 10 policies",
        );
    }
}

/// Reads and registrations per second.
async fn rates(agent: &Agent, token: &str, round: usize) -> (f64, f64) {
    let requests = registrations_of(JOBS, &format!("r{round}"), token);
    let started = Instant::now();
    send(agent.port, 16, requests).await;
    let writes = JOBS as f64 / started.elapsed().as_secs_f64();
    let mut connections = Vec::new();
    for _ in 0..32 {
        connections.push(Connection::open(agent.port).await.expect("a connection"));
    }
    (read(connections, "/v1/job/r0-7", token).await.0, writes)
}

/// The time from deleting a token on a server until a stream that it authorised on a client is closed.
pub async fn revocation() {
    let mut servers = [server("s1", 1, "")];
    let mut node = client("c1", &servers);
    for agent in [&mut servers[0], &mut node] {
        let text = std::fs::read_to_string(agent.path().join("agent.hcl")).expect("the configuration");
        agent.file("agent.hcl", &(text + ENABLED));
        agent.restart().await;
    }
    let root = Token::bootstrap(&servers[0]).await;
    let mut samples = Vec::new();
    for _ in 0..5 {
        let token = root.create(&servers[0], "monitor", &["agent { policy = \"read\" }"]).await;
        let mut stream = until("the stream is open", || token.open(&node, "GET", "/v1/agent/monitor", "")).await;
        assert_eq!(stream.status, 200);
        let started = Instant::now();
        root.send(&servers[0], "DELETE", &format!("/v1/acl/token/{}", token.accessor), &Value::Null).await;
        stream.rest().await;
        samples.push(started.elapsed().as_secs_f64());
    }
    row("a deleted token's stream on a client ends", "s", Better::Lower, &samples, 1.0, "one server, one client");
}
