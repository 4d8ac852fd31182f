//! Node operations: draining, cancelling a drain, and metadata that constraints see.

use nomadd_tests::agent::PERSISTENT_STATE_CONFIG;
use nomadd_tests::ctl::value_for_key;
use nomadd_tests::{Agent, Cluster};
use serde_json::Value;

use super::jobs;

const SLEEP: &str = "exec sleep 3600";
const MIGRATE: &str = "migrate {\n  max_parallel = 1\n  min_healthy_time = \"0s\"\n}\n";

async fn local_node(agent: &Agent) -> Value {
    let id = agent.get("/v1/nodes").await[0]["ID"].as_str().unwrap().to_owned();
    agent.get(&format!("/v1/node/{id}")).await
}

fn count_running(allocations: &[Value]) -> usize {
    allocations.iter().filter(|allocation| allocation["ClientStatus"] == "running").count()
}

#[tokio::test(flavor = "multi_thread")]
async fn drain_migrates_what_it_can_and_stops_the_rest_at_its_deadline() {
    let agent = Agent::dev().await;
    agent.write_file("web.nomad.hcl", &jobs::service_hcl("web", 2, MIGRATE, SLEEP));
    agent.ctl(&["job", "run", "web.nomad.hcl"]).await.expect_ok();
    let node = local_node(&agent).await["ID"].as_str().unwrap().to_owned();

    let mut monitor =
        agent.spawn_ctl("drain", &["node", "drain", "-enable", "-deadline=1h", "-m", "new kernel", "-self", "-yes"]);
    monitor.wait_for_output("Ctrl-C to stop monitoring: will not cancel the node drain").await;
    monitor.wait_for_output(&format!("Node {node:?} drain strategy set")).await;
    let status = agent.ctl(&["node", "status", &node]).await.expect_ok();
    assert!(value_for_key(&status, "Drain").starts_with("true; "), "{status}");
    assert_eq!(value_for_key(&status, "Eligibility"), "ineligible");
    // One allocation may migrate at a time, and no node is available for its replacement.
    let allocations = agent
        .wait_for_allocations("web", "one allocation has stopped", |allocations| count_running(allocations) == 1)
        .await;
    assert_eq!(allocations.len(), 2, "{allocations:?}");
    nomadd_tests::wait_until("the replacement finds no node", || async {
        let job_status = agent.ctl(&["job", "status", "web"]).await.expect_ok();
        if job_status.contains("Placement Failure") { Ok(()) } else { Err(job_status) }
    })
    .await;
    // The state before the deadline has been checked, so bring the deadline forward.
    let short_deadline = ["node", "drain", "-enable", "-deadline=1ms", "-m", "new kernel", "-self", "-yes", "-detach"];
    agent.ctl(&short_deadline).await.expect_ok();
    assert!(monitor.wait_for_exit().await.success());
    let reported = monitor.stdout();
    for fragment in [
        "marked for migration",
        "draining",
        "status running -> complete",
        &format!("Drain complete for node {node}"),
        &format!("All allocations on node {node:?} have stopped"),
    ] {
        assert!(reported.contains(fragment), "{fragment:?} is missing:\n{reported}");
    }
    agent
        .wait_for_allocations("web", "both allocations have stopped", |allocations| count_running(allocations) == 0)
        .await;

    let drained = local_node(&agent).await;
    assert_eq!((&drained["Drain"], &drained["SchedulingEligibility"]), (&false.into(), &"ineligible".into()));
    assert_eq!(
        (&drained["LastDrain"]["Status"], &drained["LastDrain"]["Meta"]["message"]),
        (&"complete".into(), &"new kernel".into())
    );
    let last = drained["Events"].as_array().unwrap().last().unwrap();
    assert_eq!((&last["Subsystem"], &last["Message"]), (&"Drain".into(), &"Node drain complete".into()));
    assert_eq!(last["Details"]["deadline_reached"], "true");
    let status = agent.ctl(&["node", "status", &node]).await.expect_ok();
    assert_eq!(value_for_key(&status, "Drain"), "false");
    assert!(status.contains("Node drain strategy set"), "{status}");

    let unset = agent.ctl(&["node", "drain", "-disable", "-yes", &node[..8]]).await.expect_ok();
    assert_eq!(unset.trim_end(), format!("Node {node:?} drain strategy unset"));
    agent
        .wait_for_allocations("web", "both allocations run again", |allocations| count_running(allocations) == 2)
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_waits_for_batch_jobs_leaves_system_jobs_and_can_be_cancelled() {
    let agent = Agent::dev().await;
    agent.write_file("sums.nomad.hcl", &jobs::batch_hcl("sums", 1, SLEEP));
    agent.write_file("agent.nomad.hcl", &jobs::job_hcl("agent", "system", 1, "", SLEEP));
    for file in ["sums.nomad.hcl", "agent.nomad.hcl"] {
        agent.ctl(&["job", "run", file]).await.expect_ok();
    }
    for job in ["sums", "agent"] {
        agent.wait_for_allocations(job, "the task runs", |allocations| count_running(allocations) == 1).await;
    }
    let node = local_node(&agent).await["ID"].as_str().unwrap().to_owned();
    let set =
        agent.ctl(&["node", "drain", "-enable", "-no-deadline", "-ignore-system", "-detach", &node]).await.expect_ok();
    assert_eq!(set.trim_end(), format!("Node {node:?} drain strategy set"), "a full ID needs no confirmation");
    let status = agent.ctl(&["node", "status", "-self"]).await.expect_ok();
    assert_eq!(value_for_key(&status, "Drain"), "true; no deadline; ignoring system jobs");
    let refused = agent.ctl(&["node", "eligibility", "-enable", "-self"]).await.expect_code(1);
    assert!(refused.stderr.contains("while it is draining"), "{}", refused.stderr);
    assert_eq!(count_running(&agent.allocations("sums").await), 1, "a batch job is left to finish");
    agent.ctl(&["node", "drain", "-disable", "-keep-ineligible", "-yes", "-m", "not today", "-self"]).await.expect_ok();
    let cancelled = local_node(&agent).await;
    assert_eq!(
        (&cancelled["LastDrain"]["Status"], &cancelled["SchedulingEligibility"]),
        (&"canceled".into(), &"ineligible".into())
    );
    assert_eq!(cancelled["LastDrain"]["Meta"]["cancel_message"], "not today");
    let no_drain = agent.ctl(&["node", "drain", "-monitor", "-self"]).await.expect_code(0);
    assert_eq!(no_drain.stderr.trim_end(), "No drain strategy set");

    agent.ctl(&["node", "drain", "-enable", "-force", "-ignore-system", "-yes", "-self"]).await.expect_ok();
    agent.wait_for_allocations("sums", "the batch job is stopped", |allocations| count_running(allocations) == 0).await;
    assert_eq!(count_running(&agent.allocations("agent").await), 1, "the system job stays");
    let prompt = agent.ctl(&["node", "drain", "-enable", &node[..8]]).await.expect_code(1);
    assert!(prompt.stdout.starts_with(&format!("Are you sure you want to enable drain mode for node {node:?}? [y/N]")));
}

#[tokio::test(flavor = "multi_thread")]
async fn dynamic_node_meta_affects_constraints_and_survives_a_restart() {
    let configuration = PERSISTENT_STATE_CONFIG.replace("client {\n", "client {\n  meta {\n    rack = \"r1\"\n  }\n");
    let mut agent = Agent::start(&[], &configuration).await;
    agent.wait_until_node_ready().await;
    let gold = "constraint {\n  attribute = \"${meta.tier}\"\n  value = \"gold\"\n}\n";
    agent.write_file("gold.nomad.hcl", &jobs::service_hcl("gold", 1, gold, SLEEP));
    agent.ctl(&["job", "run", "-detach", "gold.nomad.hcl"]).await.expect_ok();
    assert_eq!(agent.allocations("gold").await.len(), 0);
    agent.ctl(&["node", "meta", "apply", "tier=gold", "rack=r9"]).await.expect_ok();
    agent.wait_for_allocations("gold", "the constraint holds now", |allocations| count_running(allocations) == 1).await;

    agent.kill();
    agent.restart().await;
    agent.wait_until_node_ready().await;
    let node = local_node(&agent).await;
    assert_eq!((&node["Meta"]["tier"], &node["Meta"]["rack"]), (&"gold".into(), &"r9".into()));
    agent.ctl(&["node", "meta", "apply", "-unset", "rack"]).await.expect_ok();
    let read: Value = serde_json::from_str(&agent.ctl(&["node", "meta", "read", "-json"]).await.expect_ok()).unwrap();
    assert_eq!(
        read,
        serde_json::json!({
            "Dynamic": { "rack": null, "tier": "gold" }, "Meta": { "tier": "gold" }, "Static": { "rack": "r1" }
        })
    );
    let output = agent.ctl(&["node", "meta", "read"]).await.expect_ok();
    assert_eq!(
        output.trim_end(),
        "All Meta\ntier = gold\n\nDynamic Meta\nrack = <unset>\ntier = gold\n\nStatic Meta\nrack = r1"
    );
    let refused = agent.ctl(&["node", "meta", "apply", "1a=x"]).await.expect_code(1);
    assert!(
        refused.stderr.contains("\"1a\" is invalid; metadata keys must be valid dotted hcl identifiers"),
        "{}",
        refused.stderr
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn node_status_supports_all_listing_flags() {
    let cluster = Cluster::form(1, 2).await;
    let (server, client) = (&cluster.servers[0], &cluster.clients[0]);
    let status = async |agent: &Agent, args: &[&str]| agent.ctl(&[&["node", "status"], args].concat()).await;
    let wide = status(server, &["-os", "-allocs"]).await.rows("ID");
    assert_eq!(wide.len(), 2);
    assert!(wide.iter().all(|row| row["OS"] != "<none>" && row["Running Allocs"] == "0"), "{wide:?}");
    let verbose = status(server, &["-verbose"]).await.rows("ID");
    assert!(verbose.iter().all(|row| row["ID"].len() == 36 && row["Address"].starts_with("127.")), "{verbose:?}");
    for (args, count) in [(&["-quiet"][..], 2), (&["-quiet", "-per-page", "1"], 1)] {
        let ids = status(server, args).await.expect_ok();
        assert!(ids.lines().count() == count && ids.lines().all(|id| id.len() == 36), "{ids}");
    }
    assert_eq!(status(server, &["-filter", "Status == \"ready\""]).await.rows("ID").len(), 2);
    let down = status(server, &["-filter", "Status == \"down\""]).await.expect_ok();
    assert_eq!(down.trim_end(), "No nodes match the filter");

    let first = status(server, &["-per-page", "1"]).await;
    assert!(first.stdout.contains("Results have been paginated"), "{first:?}");
    let token = first.stdout.split_whitespace().last().unwrap();
    let second = status(server, &["-per-page", "1", "-page-token", token]).await;
    let rows = [&first, &second].map(|page| page.rows("ID"));
    assert!(rows.iter().all(|page| page.len() == 1) && rows[0] != rows[1], "{rows:?}");

    let refused = status(server, &["-self"]).await.expect_code(1);
    assert!(refused.stderr.contains("Nomad not running in client mode"), "{refused:?}");
    let full = status(client, &["-self", "-stats"]).await.expect_ok();
    for fragment in ["Host Resource Utilization", "CPU Stats", "Memory Stats"] {
        assert!(full.contains(fragment), "{fragment:?} is missing:\n{full}");
    }
    let short = status(client, &["-self", "-short"]).await.expect_ok();
    assert!(value_for_key(&short, "Name") == "c1" && !short.contains("Host Resource Utilization"), "{short}");
}
