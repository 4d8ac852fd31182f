//! ACLs on the HTTP API: what lists, bodies and streams disclose to each token. `root` is the bootstrap management
//! token.

mod routes;

use nomadd_tests::acl::{ACL_ENABLED, Token};
use nomadd_tests::cluster::{prepare_client, prepare_server};
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};

fn job(id: &str, namespace: &str) -> Value {
    json!({"ID": id, "Namespace": namespace, "TaskGroups": [{
        "Name": "g", "Count": 1, "Scaling": {"Min": 0, "Max": 2}, "Services": [{"Name": id, "Provider": "nomad"}],
        "Tasks": [{"Name": "t", "Driver": "raw_exec", "Config": {"command": "/bin/sleep", "args": ["1000"]},
            "Resources": {"CPU": 10, "MemoryMB": 16}}],
    }]})
}

/// Runs the job `NAME-job` in a new namespace `NAME`, and returns its allocation.
async fn run_in_namespace(agent: &Agent, root: &Token, name: &str) -> Value {
    root.put(agent, "/v1/namespace", &json!({"Name": name})).await;
    root.put(agent, &format!("/v1/var/{name}-var?namespace={name}"), &json!({"Items": {"a": "b"}})).await;
    root.put(agent, "/v1/jobs", &json!({"Job": job(&format!("{name}-job"), name)})).await;
    wait_until("the task runs", || async {
        let allocation = root.get(agent, &format!("/v1/allocations?namespace={name}")).await[0].clone();
        if allocation["ClientStatus"] == "running" { Ok(allocation) } else { Err(allocation) }
    })
    .await
}

/// Every capability in one namespace, and none elsewhere.
fn owner_policy(namespace: &str) -> String {
    let capabilities = json!(nomadd_acl::NamespaceCapability::ALL);
    let variables = "variables {\n path \"*\" { capabilities = [\"read\", \"write\", \"destroy\"] }\n}";
    format!("namespace {namespace:?} {{\n capabilities = {capabilities}\n {variables}\n}}\n")
}

async fn assert_denied(agent: &Agent, token: &Token, method: &str, path: &str, body: Value) -> String {
    let reply = token.send(agent, method, path, &body).await;
    let text = String::from_utf8(reply.body).unwrap();
    assert!(reply.status == 403 && text.starts_with("Permission denied"), "{path}: {} {text}", reply.status);
    text
}

#[tokio::test(flavor = "multi_thread")]
async fn a_caller_without_a_variables_rule_lists_no_variables() {
    let agent = Agent::start(&["-dev"], ACL_ENABLED).await;
    let root = Token::bootstrap(&agent).await;
    root.put(&agent, "/v1/var/app", &json!({"Items": {"a": "b"}})).await;
    assert_eq!(root.get(&agent, "/v1/vars").await[0]["Path"], "app");
    let reader = root.create(&agent, "reader", &["node { policy = \"read\" }"]).await;
    for token in [reader, Token::default()] {
        assert_eq!(token.get(&agent, "/v1/vars").await, json!([]));
        assert_denied(&agent, &token, "GET", "/v1/var/app", Value::Null).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_finds_nothing_of_another_namespace() {
    let agent = Agent::start(&["-dev"], ACL_ENABLED).await;
    let root = Token::bootstrap(&agent).await;
    let rules = owner_policy("*")
        + "namespace \"hidden\" {\n policy = \"deny\"\n variables {\n path \"*\" { capabilities = [\"deny\"] }\n }\n}\nnode { policy = \"read\" }";
    let token = root.create(&agent, "mine", &[&rules]).await;
    let mut events = token.open_stream(&agent, "GET", "/v1/event/stream?namespace=*", "").await.unwrap();
    let hidden = run_in_namespace(&agent, &root, "hidden").await;
    run_in_namespace(&agent, &root, "mine").await;
    assert!(!events.read_until("mine-job").await.contains("hidden"));

    let node_allocations = format!("node/{}/allocations", hidden["NodeID"].as_str().unwrap());
    for list in [
        "jobs",
        "jobs/statuses",
        "allocations",
        "evaluations",
        "deployments",
        "services",
        "vars",
        "namespaces",
        "scaling/policies",
        &node_allocations,
    ] {
        // The management token goes first, so its response is in the cache.
        let path = format!("/v1/{list}?namespace=*");
        assert!(root.get(&agent, &path).await.to_string().contains("hidden"), "{list}");
        let visible = token.get(&agent, &path).await.to_string();
        assert!(visible.contains("mine") && !visible.contains("hidden"), "{list}: {visible}");
    }
    let (id, all_namespaces) = (hidden["ID"].as_str().unwrap(), "?namespace=*");
    assert_eq!(token.get(&agent, &format!("/v1/allocations{all_namespaces}&prefix={}", &id[..8])).await, json!([]));
    for (path, body) in [
        ("search", json!({"Prefix": &id[..8], "Context": "allocs"})),
        ("search", json!({"Prefix": "hid", "Context": "all"})),
        ("search/fuzzy", json!({"Text": "hidden", "Context": "all"})),
        ("jobs/statuses", json!({"Jobs": [{"Namespace": "hidden", "ID": "hidden-job"}]})),
    ] {
        let path = format!("/v1/{path}{all_namespaces}");
        let leaks = |found: Value| found.to_string().contains("hidden") || found.to_string().contains(id);
        assert!(leaks(root.put(&agent, &path, &body).await) && !leaks(token.put(&agent, &path, &body).await), "{body}");
    }

    // The namespace that a write goes to is the one that is checked, wherever the request names it.
    for (path, body) in [
        ("/v1/jobs", json!({"Job": job("x", "hidden")})),
        ("/v1/jobs", json!({"Job": job("x", "mine"), "Namespace": "hidden"})),
        ("/v1/jobs?namespace=hidden", json!({"Job": job("x", "mine")})),
        ("/v1/job/hidden-job/revert", json!({"JobID": "hidden-job", "Namespace": "hidden"})),
        ("/v1/var/x", json!({"Namespace": "hidden", "Items": {"a": "b"}})),
        ("/v1/volume/host/create?namespace=mine", json!({"Volume": {"Name": "v", "Namespace": "hidden"}})),
        (&format!("/v1/allocation/{id}/stop?namespace=mine"), Value::Null),
    ] {
        assert!(assert_denied(&agent, &token, "PUT", path, body).await.contains("\"hidden\""), "{path}");
    }
    assert_denied(&agent, &token, "GET", "/v1/client/journal?job=hidden-job&namespace=*", Value::Null).await;

    let mut with_volume = job("x", "mine");
    with_volume["TaskGroups"][0]["Volumes"] = json!({"v": {"Name": "v", "Type": "host", "Source": "data"}});
    let text = assert_denied(&agent, &token, "PUT", "/v1/jobs", json!({"Job": with_volume})).await;
    assert!(text.contains("mount-readwrite"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn deleted_token_is_rejected_on_servers_and_clients_and_its_streams_close() {
    let mut servers = [prepare_server("s1", 1, "")];
    let mut node = prepare_client("c1", &servers);
    for agent in [&mut servers[0], &mut node] {
        agent
            .write_file("agent.hcl", &(std::fs::read_to_string(agent.path().join("agent.hcl")).unwrap() + ACL_ENABLED));
        agent.restart().await;
    }
    let root = Token::bootstrap(&servers[0]).await;
    let allocation = run_in_namespace(&node, &root, "mine").await;
    let id = allocation["ID"].as_str().unwrap();
    let writer = root.create(&node, "writer", &["namespace \"mine\" { policy = \"write\" }"]).await;
    let exec = format!("/v1/client/allocation/{id}/exec?task=t&command=%5B%22true%22%5D");
    assert!(assert_denied(&node, &writer, "GET", &exec, Value::Null).await.contains("alloc-node-exec"));

    let token = root.create(&node, "owner", &[&owner_policy("mine")]).await;
    let logs = format!("/v1/client/fs/logs/{id}?task=t&type=stdout&follow=true");
    let mut streams = Vec::new();
    for agent in [&servers[0], &node] {
        assert_denied(agent, &Token::default(), "GET", &logs, Value::Null).await;
        for path in [logs.as_str(), "/v1/event/stream?namespace=mine"] {
            streams.push(token.open_stream(agent, "GET", path, "").await.unwrap());
        }
    }
    assert!(streams.iter().all(|stream| stream.status == 200 && stream.is_chunked));
    let command =
        ["alloc", "exec", "-namespace=mine", "-token", &token.secret, id, "/bin/sh", "-c", "echo in; exec sleep 1000"];
    let mut session = node.spawn_ctl("exec", &command);
    session.wait_for_output("in").await;

    root.send(&servers[0], "DELETE", &format!("/v1/acl/token/{}", token.accessor), &Value::Null).await;
    for stream in &mut streams {
        stream.read_to_end().await;
    }
    assert!(!session.wait_for_exit().await.success());
    for agent in [&servers[0], &node] {
        assert_denied(agent, &token, "GET", &logs, Value::Null).await;
        assert!(![&token.secret, &root.secret].iter().any(|secret| agent.log().contains(*secret)));
    }
}
