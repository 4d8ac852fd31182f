//! Namespaces and node pools through the CLI: files, flags, errors, and visibility across namespaces.

use nomadd_api::Request;
use nomadd_tests::{Agent, ctl};

use super::jobs;

const TEAM_B_SPEC: &str = "name        = \"team-b\"\ndescription = \"team b\"\n\nmeta {\n  owner = \"bob\"\n}\n\ncapabilities {\n  enabled_task_drivers  = [\"raw_exec\"]\n  disabled_task_drivers = [\"docker\"]\n}\n";

#[tokio::test(flavor = "multi_thread")]
async fn a_namespace_is_applied_used_and_deleted_when_it_is_empty() {
    let agent = Agent::dev().await;
    agent.write_file("team-b.hcl", TEAM_B_SPEC);
    let applied = agent.ctl(&["namespace", "apply", "team-b.hcl"]).await.expect_ok();
    assert_eq!(applied, "Successfully applied namespace \"team-b\"!\n");
    agent.ctl(&["namespace", "apply", "-description", "team a", "team-a"]).await.expect_ok();
    let listed = agent.ctl(&["namespace", "list"]).await.expect_ok();
    assert_eq!(listed, "Name     Description\ndefault  Default shared namespace\nteam-a   team a\nteam-b   team b\n");
    let status = agent.ctl(&["namespace", "status", "team-b"]).await.expect_ok();
    assert_eq!(ctl::value_for_key(&status, "Enabled Drivers"), "raw_exec");
    assert_eq!(ctl::value_for_key(&status, "owner"), "bob");
    let bad = agent.ctl(&["namespace", "apply", "team c!"]).await.expect_code(1).stderr;
    assert!(bad.contains("* invalid name \"team c!\". Must match regex ^[a-zA-Z0-9-]{1,128}$"), "{bad}");

    // From standard input, as JSON of the API.
    let json = r#"{"Name": "team-c", "Description": "by pipe"}"#;
    ctl::ctl_with_input(&agent.address(), &["namespace", "apply", "-json", "-"], agent.path(), json).await.expect_ok();
    assert!(agent.ctl(&["namespace", "inspect", "team-c"]).await.expect_ok().contains("by pipe"));
    agent.ctl(&["namespace", "delete", "team-c"]).await.expect_ok();

    agent.write_file("svc.nomad.hcl", &jobs::service_hcl("svc", 1, "", "exec sleep 1000"));
    let payload = agent.ctl(&["job", "run", "-output", "svc.nomad.hcl"]).await.expect_ok();
    let mut payload: serde_json::Value = serde_json::from_str(&payload).unwrap();
    payload["Namespace"] = "nowhere".into();
    payload["Job"]["Namespace"] = "team-a".into();
    for path in ["/v1/jobs", "/v1/job/svc/plan"] {
        let refused = agent.api().bytes(Request::put(path).json(&payload).unwrap()).await.unwrap_err().to_string();
        assert!(refused.contains("nonexistent namespace \"nowhere\""), "{path}: {refused}");
    }
    agent.ctl(&["job", "run", "-namespace=team-a", "svc.nomad.hcl"]).await.expect_ok();
    let not_found = agent.ctl(&["job", "status", "svc"]).await.expect_code(1).stderr;
    assert_eq!(not_found, "No job(s) with prefix or ID \"svc\" found\n");
    let all_jobs = agent.ctl(&["job", "status", "-namespace=*"]).await.expect_ok();
    assert_eq!(ctl::parse_table(&all_jobs, "ID")[0]["Namespace"], "team-a");
    for (path, query_field) in [("/v1/search", "Prefix"), ("/v1/search/fuzzy", "Text")] {
        let body = serde_json::json!({ query_field: "svc", "Context": "jobs", "Namespace": "team-a" });
        let request = Request::put(path).json(&body).unwrap();
        let found = agent.api().call::<serde_json::Value>(request).await.unwrap().value;
        assert_eq!(found["Matches"]["jobs"].as_array().map(Vec::len), Some(1), "{path}: {found}");
    }
    for path in ["/v1/jobs", "/v1/allocations", "/v1/evaluations", "/v1/deployments"] {
        let is_non_empty = |list: &serde_json::Value| list.as_array().is_some_and(|list| !list.is_empty());
        assert!(!is_non_empty(&agent.get(path).await), "{path} shows another namespace");
        assert!(is_non_empty(&agent.get(&format!("{path}?namespace=team-a")).await), "{path}");
        assert!(is_non_empty(&agent.get(&format!("{path}?namespace=*")).await), "{path}");
    }
    let docker = jobs::service_hcl("docker", 1, "", "true").replace("raw_exec", "docker");
    agent.write_file("docker.nomad.hcl", &docker);
    let refused = agent.ctl(&["job", "run", "-namespace=team-b", "docker.nomad.hcl"]).await.expect_code(1).stderr;
    assert!(refused.contains("* used task driver \"docker\" is not allowed in namespace \"team-b\""), "{refused}");

    let in_use = agent.ctl(&["namespace", "delete", "team-a"]).await.expect_code(1).stderr;
    assert!(in_use.contains("2 errors occurred:"), "{in_use}");
    assert!(in_use.contains("* namespace \"team-a\" has non-terminal jobs in regions: [global]"), "{in_use}");
    assert!(in_use.contains("* namespace \"team-a\" has non-terminal allocations in regions: [global]"), "{in_use}");
    agent.ctl(&["job", "stop", "-namespace=team-a", "-purge", "svc"]).await.expect_ok();
    nomadd_tests::wait::wait_until("the namespace can be deleted", || async {
        let deleted = agent.ctl(&["namespace", "delete", "team-a"]).await;
        if deleted.code == 0 { Ok(()) } else { Err(deleted.stderr) }
    })
    .await;
    let default_error = agent.ctl(&["namespace", "delete", "default"]).await.expect_code(1).stderr;
    assert_eq!(default_error, "Error deleting namespace: can not delete default namespace\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn namespace_sets_the_default_and_allowed_node_pools() {
    let agent = Agent::dev().await;
    let pool = |name: &str| format!("node_pool \"{name}\" {{\n  description = \"{name} nodes\"\n}}\n");
    for name in ["gpu", "arm"] {
        agent.write_file("pool.hcl", &pool(name));
        agent.ctl(&["node", "pool", "apply", "pool.hcl"]).await.expect_ok();
    }
    let rules = "name = \"ml\"\nnode_pool_config {\n  default = \"gpu\"\n  allowed = [\"gpu\"]\n}\n";
    agent.write_file("ml.hcl", rules);
    agent.ctl(&["namespace", "apply", "ml.hcl"]).await.expect_ok();
    let job = jobs::service_hcl("train", 1, "", "exec sleep 1000");
    agent.write_file("train.nomad.hcl", &job);
    agent.ctl(&["job", "run", "-detach", "-namespace=ml", "train.nomad.hcl"]).await.expect_ok();
    let stored = agent.get("/v1/job/train?namespace=ml").await;
    assert_eq!(stored["NodePool"], "gpu", "the namespace's default");
    let in_arm = job.replacen("type =", "node_pool = \"arm\"\n  type =", 1);
    agent.write_file("arm.nomad.hcl", &in_arm);
    let refused = agent.ctl(&["job", "run", "-namespace=ml", "arm.nomad.hcl"]).await.expect_code(1).stderr;
    assert!(refused.contains("* node pool \"arm\" is not allowed in namespace \"ml\""), "{refused}");
    agent.ctl(&["job", "run", "-detach", "arm.nomad.hcl"]).await.expect_ok();
}

#[tokio::test(flavor = "multi_thread")]
async fn node_pool_is_created_by_its_first_node_and_not_deletable_while_in_use() {
    let configuration = "client {\n  node_pool = \"edge\"\n}\n";
    let agent = Agent::start(&["-dev"], configuration).await;
    agent.wait_until_node_ready().await;
    let listed = agent.ctl(&["node", "pool", "list"]).await.expect_ok();
    assert_eq!(
        listed,
        "Name     Description\nall      Node pool with all nodes in the cluster.\ndefault  Default node pool.\nedge     <none>\n"
    );
    let nodes = agent.ctl(&["node", "pool", "nodes", "edge"]).await.expect_ok();
    assert_eq!(ctl::parse_table(&nodes, "ID")[0]["Status"], "ready");
    assert_eq!(agent.ctl(&["node", "pool", "nodes", "default"]).await.expect_ok(), "No nodes\n");
    let in_use = agent.ctl(&["node", "pool", "delete", "edge"]).await.expect_code(1).stderr;
    assert!(in_use.contains("* node pool \"edge\" has nodes in regions: [global]"), "{in_use}");
    let built_in = agent.ctl(&["node", "pool", "delete", "all"]).await.expect_code(1).stderr;
    assert!(built_in.contains(": deleting node pool \"all\" is not allowed"), "{built_in}");
    let unknown = agent.ctl(&["node", "pool", "info", "nope"]).await.expect_code(1).stderr;
    assert_eq!(unknown, "Node pool \"nope\" not found\n");

    let written = agent.ctl(&["node", "pool", "init"]).await.expect_ok();
    assert_eq!(written, "Example node pool specification written to pool.nomad.hcl\n");
    assert_eq!(
        agent.ctl(&["node", "pool", "apply", "pool.nomad.hcl"]).await.expect_ok(),
        "Successfully applied node pool \"example\"!\n"
    );
    let info = agent.ctl(&["node", "pool", "info", "example"]).await.expect_ok();
    assert_eq!(ctl::value_for_key(&info, "Scheduler Algorithm"), "spread");
    assert_eq!(ctl::value_for_key(&info, "Node Identity TTL"), "24h0m0s");

    // A job of the pool runs on its node; one of a pool without nodes waits.
    let job = |name: &str, pool: &str| {
        jobs::service_hcl(name, 1, "", "exec sleep 1000").replacen(
            "type =",
            &format!("node_pool = \"{pool}\"\n  type ="),
            1,
        )
    };
    agent.write_file("here.nomad.hcl", &job("here", "edge"));
    agent.ctl(&["job", "run", "here.nomad.hcl"]).await.expect_ok();
    agent.write_file("waits.nomad.hcl", &job("waits", "example"));
    agent.ctl(&["job", "run", "-detach", "waits.nomad.hcl"]).await.expect_ok();
    let pool_jobs = agent.ctl(&["node", "pool", "jobs", "example"]).await.expect_ok();
    assert_eq!(ctl::parse_table(&pool_jobs, "ID")[0]["ID"], "waits");
    let in_use = agent.ctl(&["node", "pool", "delete", "example"]).await.expect_code(1).stderr;
    assert!(in_use.contains("* node pool \"example\" has non-terminal jobs in regions: [global]"), "{in_use}");
    agent.write_file("nowhere.nomad.hcl", &job("nowhere", "missing"));
    let refused = agent.ctl(&["job", "run", "nowhere.nomad.hcl"]).await.expect_code(1).stderr;
    assert!(refused.contains("* job \"nowhere\" is in nonexistent node pool \"missing\""), "{refused}");
}
