//! Server diagnostics with the real binaries: why a cluster has no leader, and the log lines of a node's life cycle.

use nomadd_tests::cluster::{prepare_server, try_get};
use nomadd_tests::{Agent, wait_until};

use super::cluster::join_with_retry;

/// Starts a server that expects two servers in `region`.
fn start_server_in(region: &str, name: &str) -> Agent {
    let mut agent = prepare_server(name, 2, "");
    let file = agent.path().join("agent.hcl");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("region = \"{region}\"\n{text}")).unwrap();
    agent.spawn();
    agent
}

async fn wait_for_log(agent: &Agent, text: &str) {
    wait_until(text, || async { if agent.log().contains(text) { Ok(()) } else { Err(agent.log()) } }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_of_different_regions_name_the_regions_as_the_cause() {
    let (north, south) = (start_server_in("north", "a"), start_server_in("south", "b"));
    join_with_retry(&north, &south).await;
    wait_for_log(&north, "servers of other regions do not count: b.south").await;
    wait_for_log(&south, "servers of other regions do not count: a.north").await;
    let error = try_get(&north, "/v1/status/leader").await.unwrap_err();
    assert!(error.contains("No cluster leader") && error.contains("other regions"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_joins_is_logged_once() {
    let agent = Agent::dev().await;
    agent.wait_until_node_ready().await;
    wait_for_log(&agent, "node joined").await;
    assert_eq!(agent.log().matches("node joined").count(), 1, "{}", agent.log());
}
