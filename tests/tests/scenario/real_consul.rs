//! An agent with `consul { address }` against a real Consul: registration, checks, templates, and an outage.

use std::process::Stdio;

use nomadd_tests::agent::free_port;
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};
use tokio::process::{Child, Command};

use super::containers::{run_job, until_allocation_status};
use super::identity::support::{
    IDLE_SCRIPT, curl, job, read_task_file, restartable_agent_config, template, until_file,
};

/// Starts an empty Consul. Returns `None` if it is not installed.
fn start_consul(port: u16) -> Option<Child> {
    let settings = format!(
        "disable_update_check = true\nports {{ http = {port}, dns = -1, grpc = -1, serf_wan = -1, serf_lan = {}, server = {} }}",
        free_port(),
        free_port()
    );
    let mut command = Command::new("consul");
    command.args(["agent", "-dev", "-bind", "127.0.0.1", "-node", "site", "-datacenter", "east", "-hcl", &settings]);
    command.stdout(Stdio::null()).kill_on_drop(true).spawn().ok()
}

async fn put_to_consul(port: u16, path: &str, body: &str) {
    wait_until(path, || async {
        let (status, body) = curl(&["-X", "PUT", "-d", body, &format!("http://127.0.0.1:{port}/v1/{path}")]).await;
        if status == 200 { Ok(()) } else { Err(body) }
    })
    .await;
}

/// Waits until this many instances of `web` pass their checks, and returns them.
async fn until_passing(port: u16, count: usize) -> Value {
    wait_until("the expected number of instances pass in Consul", || async {
        let (_, body) = curl(&[&format!("http://127.0.0.1:{port}/v1/health/service/web?passing")]).await;
        let found: Value = serde_json::from_str(&body).unwrap_or_default();
        if found.as_array().is_some_and(|instances| instances.len() == count) { Ok(found) } else { Err(body) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: needs consul"]
async fn services_and_templates_use_an_external_consul_and_survive_its_outage() {
    let port = free_port();
    let Some(mut process) = start_consul(port) else { return nomadd_testkit::skip("consul is not installed") };
    put_to_consul(port, "kv/app/color", "red").await;
    put_to_consul(
        port,
        "agent/service/register",
        &json!({"Name": "db", "Address": "10.1.1.1", "Port": 5432}).to_string(),
    )
    .await;
    let mut agent =
        Agent::start(&[], &restartable_agent_config("", &format!("consul {{\n address = \"127.0.0.1:{port}\"\n}}")))
            .await;
    agent.wait_until_node_ready().await;

    let check = |extra: &str| format!("check {{\n interval = \"1s\"\n timeout = \"5s\"\n{extra}\n}}\n");
    let checks = [
        check("name = \"open\"\ntype = \"tcp\""),
        check("name = \"api\"\ntype = \"http\"\npath = \"/v1/agent/self\""),
        check(
            "name = \"well\"\ntask = \"t\"\ntype = \"script\"\ncommand = \"/bin/sh\"\nargs = [\"-c\", \"test ! -e local/sick || exit 2\"]",
        ),
    ];
    let service = format!(
        "service {{\n name = \"web\"\n tags = [\"a\"]\n address = \"127.0.0.1\"\n port = \"{}\"\n{}}}\n",
        agent.port,
        checks.concat()
    );
    let data = r#"{{ key "app/color" }} {{ range tree "app@east" }}{{ .Key }}{{ end }} {{ keyOrDefault "no" "-" }} {{ (node).Node.Node }}
        {{- range service "db" }} {{ .Address }}:{{ .Port }}{{ end }}{{ range services }} {{ .Name }}{{ end }} {{ datacenters }}"#;
    run_job(
        &agent,
        "app",
        &job("app", IDLE_SCRIPT, &template("local/a", data, "change_mode = \"noop\"")).replacen(
            "task ",
            &(service + "task "),
            1,
        ),
    )
    .await;
    let allocation = until_allocation_status(&agent, "app", "running").await;
    until_file(&agent, &allocation, "local/a", |text| text == "red color - site 10.1.1.1:5432 consul db web [east]")
        .await;
    let found = until_passing(port, 1).await;
    assert_eq!((&found[0]["Service"]["Tags"], found[0]["Checks"].as_array().unwrap().len()), (&json!(["a"]), 4));
    let unhealthy_marker =
        agent.path().join("data/alloc").join(allocation["ID"].as_str().unwrap()).join("t/local/sick");
    std::fs::write(&unhealthy_marker, "").unwrap();
    until_passing(port, 0).await;
    std::fs::remove_file(unhealthy_marker).unwrap();
    let registered = until_passing(port, 1).await;

    // A restart of the agent leaves the registration as it is.
    agent.kill();
    agent.restart().await;
    put_to_consul(port, "kv/app/color", "blue").await;
    let rendered = until_file(&agent, &allocation, "local/a", |text| text.starts_with("blue")).await;
    assert_eq!(until_passing(port, 1).await[0]["Service"]["CreateIndex"], registered[0]["Service"]["CreateIndex"]);

    process.kill().await.unwrap();
    wait_until("the outage is logged", || async {
        agent.log().contains("cannot read from Consul").then_some(()).ok_or("not yet")
    })
    .await;
    assert_eq!(read_task_file(&agent, &allocation, "local/a"), rendered);
    let _process = start_consul(port).unwrap();
    until_passing(port, 1).await;
    assert_eq!(agent.allocations("app").await[0]["TaskStates"]["t"]["Restarts"], 0);
    agent.ctl_with_retry(&["job", "stop", "-detach", "app"]).await;
    wait_until("the service is deregistered", || async {
        let (_, body) = curl(&[&format!("http://127.0.0.1:{port}/v1/agent/services")]).await;
        if body.trim() == "{}" { Ok(()) } else { Err(body) }
    })
    .await;
}
