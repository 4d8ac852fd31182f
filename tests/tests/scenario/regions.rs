//! Two federated regions: requests are forwarded between them, and their servers stay in separate Raft clusters.

use nomadd_api::Request;
use nomadd_tests::cluster::{prepare_client, prepare_server, try_get};
use nomadd_tests::{Agent, wait_until};
use serde_json::Value;

use super::cluster::join_with_retry;

const JOB: &str = r#"job "there" {
  region = "west"
  group "g" {
    task "t" {
      driver = "raw_exec"
      config {
        command = "/bin/sh"
        args    = ["-c", "echo far away; exec sleep 1000"]
      }
      resources {
        cpu    = 20
        memory = 16
      }
    }
  }
}
"#;

/// Prepends the region to an agent's configuration and starts it.
fn start_in_region(mut agent: Agent, region: &str) -> Agent {
    let file = agent.path().join("agent.hcl");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, format!("region = \"{region}\"\n{text}")).unwrap();
    agent.spawn();
    agent
}

async fn until_leader(agent: &Agent) {
    wait_until("the region has a leader", || async {
        match try_get(agent, "/v1/status/leader").await? {
            Value::String(leader) if !leader.is_empty() => Ok(()),
            other => Err(other.to_string()),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn request_for_another_region_is_forwarded() {
    let west = start_in_region(prepare_server("w1", 1, ""), "west");
    let east = start_in_region(prepare_server("e1", 1, ""), "east");
    until_leader(&west).await;
    until_leader(&east).await;
    let west_client = start_in_region(prepare_client("c1", std::slice::from_ref(&west)), "west");
    wait_until("the client is ready", || async {
        let nodes = try_get(&west, "/v1/nodes").await?;
        if nodes[0]["Status"] == "ready" { Ok(()) } else { Err(nodes.to_string()) }
    })
    .await;

    // An unknown region is an error.
    let error = east.api().call::<Value>(Request::get("/v1/jobs?region=west")).await.unwrap_err().to_string();
    assert!(error.contains("No path to region"), "{error}");

    join_with_retry(&east, &west).await;
    wait_until("both servers list both regions", || async {
        for agent in [&east, &west] {
            let regions = try_get(agent, "/v1/regions").await?;
            if regions != serde_json::json!(["east", "west"]) {
                return Err(regions.to_string());
            }
        }
        Ok(())
    })
    .await;

    // The job's region decides where it goes, whichever agent receives it.
    let file = east.write_file("there.nomad.hcl", JOB);
    east.ctl(&["job", "run", "-detach", file.to_str().unwrap()]).await.expect_ok();
    let stubs = wait_until("the job runs in the west", || async {
        let found = try_get(&east, "/v1/job/there/allocations?region=west").await?;
        if found[0]["ClientStatus"] == "running" { Ok(found) } else { Err(found.to_string()) }
    })
    .await;
    assert_eq!(stubs[0]["NodeName"], "c1");
    assert_eq!(try_get(&east, "/v1/jobs").await.unwrap(), serde_json::json!([]));
    let id = stubs[0]["ID"].as_str().unwrap();
    wait_until("its log is read through the east", || async {
        let log = east.ctl(&["alloc", "logs", "-region", "west", id]).await;
        if log.stdout.contains("far away") { Ok(()) } else { Err(format!("{log:?}")) }
    })
    .await;
    // A client in the west also forwards requests to the east.
    let east_jobs = try_get(&west_client, "/v1/jobs?region=east").await.unwrap();
    assert_eq!(east_jobs, serde_json::json!([]));

    for (agent, name) in [(&east, "e1.east"), (&west, "w1.west")] {
        let servers = try_get(agent, "/v1/operator/raft/configuration").await.unwrap();
        let servers = servers["Servers"].as_array().unwrap();
        assert!(servers.len() == 1 && servers[0]["Node"] == name, "{servers:?}");
    }
    east.ctl(&["job", "stop", "-region", "west", "-detach", "there"]).await.expect_ok();
    wait_until("the allocation in the west is complete", || async {
        let found = try_get(&west, "/v1/job/there/allocations").await?;
        if found[0]["ClientStatus"] == "complete" { Ok(()) } else { Err(found.to_string()) }
    })
    .await;

    // A server that joins one region at startup learns of all regions.
    let join = format!("  start_join = [\"{}\"]\n", west.serf_address());
    let north = start_in_region(prepare_server("n1", 1, &join), "north");
    wait_until("the new server lists all regions", || async {
        let regions = try_get(&north, "/v1/regions").await?;
        if regions == serde_json::json!(["east", "north", "west"]) { Ok(()) } else { Err(regions.to_string()) }
    })
    .await;
}
