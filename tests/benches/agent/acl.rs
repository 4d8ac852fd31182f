//! ACL overhead and token revocation latency.

use std::time::Instant;

use nomadd_tests::acl::{ACL_ENABLED, Token};
use nomadd_tests::agent::PERSISTENT_STATE_CONFIG;
use nomadd_tests::cluster::{prepare_client, prepare_server};
use nomadd_tests::load::http::Connection;
use nomadd_tests::{Agent, wait_until};
use serde_json::Value;

use super::report::{GoalDirection, print_result};
use super::throughput::{measure_reads, registration_requests, send_all};

const JOBS: usize = 4_000;

/// Compares read and registration rates using a token with ten policies against those of an agent without ACLs, in
/// alternating rounds.
pub async fn overhead() {
    let (without_acl, with_acl) = (
        Agent::with_persistent_state().await,
        Agent::start(&[], &format!("{PERSISTENT_STATE_CONFIG}{ACL_ENABLED}")).await,
    );
    let rules = |name: String| format!("namespace {name:?} {{ policy = \"write\" }}");
    let policies: Vec<String> =
        (1..10).map(|team| format!("team-{team}-*")).chain(["default".into()]).map(rules).collect();
    let policies: Vec<&str> = policies.iter().map(String::as_str).collect();
    let token = Token::bootstrap(&with_acl).await.create(&with_acl, "bench", &policies).await;
    let (mut reads, mut writes) = (Vec::new(), Vec::new());
    for round in 0..3 {
        let (baseline_rates, acl_rates) =
            (measure_rates(&without_acl, "", round).await, measure_rates(&with_acl, &token.secret, round).await);
        reads.push(100.0 * acl_rates.0 / baseline_rates.0);
        writes.push(100.0 * acl_rates.1 / baseline_rates.1);
    }
    for (name, samples) in [("reads", reads), ("job registrations", writes)] {
        print_result(
            &format!("{name} with ACLs, of those without"),
            "%",
            GoalDirection::Higher,
            &samples,
            90.0,
            "a token of 10 policies",
        );
    }
}

/// Reads and registrations per second.
async fn measure_rates(agent: &Agent, token: &str, round: usize) -> (f64, f64) {
    let requests = registration_requests(JOBS, &format!("r{round}"), token);
    let started = Instant::now();
    send_all(agent.port, 16, requests).await;
    let writes = JOBS as f64 / started.elapsed().as_secs_f64();
    let mut connections = Vec::new();
    for _ in 0..32 {
        connections.push(Connection::open(agent.port).await.expect("a connection"));
    }
    (measure_reads(connections, "/v1/job/r0-7", token).await.0, writes)
}

/// The time from deleting a token on a server until a streaming HTTP response that it authorised on a client is closed.
pub async fn revocation() {
    let mut servers = [prepare_server("s1", 1, "")];
    let mut node = prepare_client("c1", &servers);
    for agent in [&mut servers[0], &mut node] {
        let text = std::fs::read_to_string(agent.path().join("agent.hcl")).expect("the configuration");
        agent.write_file("agent.hcl", &(text + ACL_ENABLED));
        agent.restart().await;
    }
    let management_token = Token::bootstrap(&servers[0]).await;
    let mut samples = Vec::new();
    for _ in 0..5 {
        let token = management_token.create(&servers[0], "monitor", &["agent { policy = \"read\" }"]).await;
        let mut stream =
            wait_until("the stream is open", || token.open_stream(&node, "GET", "/v1/agent/monitor", "")).await;
        assert_eq!(stream.status, 200);
        let started = Instant::now();
        management_token.send(&servers[0], "DELETE", &format!("/v1/acl/token/{}", token.accessor), &Value::Null).await;
        stream.read_to_end().await;
        samples.push(started.elapsed().as_secs_f64());
    }
    print_result(
        "a deleted token's stream on a client ends",
        "s",
        GoalDirection::Lower,
        &samples,
        1.0,
        "one server, one client",
    );
}
