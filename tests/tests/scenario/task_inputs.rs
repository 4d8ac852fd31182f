//! Inputs that are written once before a task starts: the payload and meta of a dispatch, and artifacts.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use nomadd_api::Request;
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

use super::containers::{run_job, task_events, until_allocation_status};
use super::identity::support::{IDLE_SCRIPT, job, template, until_event, until_file};

/// Serves `/hello`, and any other path at ten bytes a second. Returns its address and the number of its requests.
async fn web_server() -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, requests) = (format!("http://{}", listener.local_addr().unwrap()), Arc::new(AtomicUsize::new(0)));
    let counter = Arc::clone(&requests);
    tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            let mut request = [0; 2048];
            let length = connection.read(&mut request).await.unwrap();
            counter.fetch_add(1, Ordering::SeqCst);
            let size = if request[..length].starts_with(b"GET /hello") { 5 } else { 1_000_000 };
            let response = format!("HTTP/1.1 200 OK\r\nContent-Length: {size}\r\nConnection: close\r\n\r\nhello");
            connection.write_all(response.as_bytes()).await.unwrap();
            tokio::spawn(async move {
                while size > 5 && connection.write_all(b".").await.is_ok() {
                    tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                }
            });
        }
    });
    (address, requests)
}

fn parameterized(name: &str, script: &str, blocks: &str) -> String {
    let head = "type = \"batch\"\n parameterized {\n meta_optional = [\"who\"]\n }\n group ";
    job(name, script, blocks).replacen("group ", head, 1)
}

/// Dispatches a job with the payload "data", and returns the allocation once it has a status.
async fn dispatch(agent: &Agent, name: &str, meta_value: &str, status: &str) -> Value {
    let request = Request::post(format!("/v1/job/{name}/dispatch"))
        .json(&json!({"Payload": "ZGF0YQ==", "Meta": {"who": meta_value}}));
    let response: Value = agent.api().call(request.unwrap()).await.unwrap().value;
    until_allocation_status(agent, response["DispatchedJobID"].as_str().unwrap(), status).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_payload_and_artifacts_are_written_once_also_across_an_agent_restart() {
    let (mut agent, (address, requests)) = (Agent::with_persistent_state().await, web_server().await);
    let blocks = format!(
        "dispatch_payload {{\n file = \"in/put\"\n}}\nartifact {{\n source = \"{address}/${{NOMAD_META_who}}\"\n destination = \"${{NOMAD_TASK_DIR}}/files\"\n}}"
    );
    let script = format!(
        "echo $NOMAD_JOB_PARENT_ID $(cat local/in/put local/files/hello) >> local/starts; echo edited > local/in/put; {IDLE_SCRIPT}"
    );
    run_job(&agent, "work", &parameterized("work", &script, &blocks)).await;
    let allocation = dispatch(&agent, "work", "hello", "running").await;
    assert!(task_events(&allocation).contains("Client is downloading artifacts"));
    until_file(&agent, &allocation, "local/in/put", |text| text == "edited\n").await;

    agent.kill();
    agent.restart().await;
    agent.ctl_with_retry(&["alloc", "restart", allocation["ID"].as_str().unwrap()]).await;
    until_file(&agent, &allocation, "local/starts", |text| text == "work datahello\nwork edited hello\n").await;
    assert_eq!(requests.load(Ordering::SeqCst), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn endless_download_reports_progress_and_is_cancelled_by_job_stop() {
    let (agent, (address, _)) = (Agent::with_persistent_state().await, web_server().await);
    run_job(&agent, "app", &job("app", IDLE_SCRIPT, &format!("artifact {{\n source = \"{address}/endless\"\n}}")))
        .await;
    let allocation = until_event(&agent, "app", &format!("Downloading {address}/endless: ")).await;
    agent.ctl(&["job", "stop", "-detach", "app"]).await.expect_ok();
    until_allocation_status(&agent, "app", "complete").await;
    let directory = agent.path().join("data/alloc").join(allocation["ID"].as_str().unwrap());
    wait_until("the partial download is removed", || async {
        let entries =
            std::fs::read_dir(&directory).unwrap().chain(std::fs::read_dir(directory.join("t/local")).unwrap());
        let names: Vec<_> = entries.map(|entry| entry.unwrap().file_name()).collect();
        if names.len() == 2 { Ok(()) } else { Err(names) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_newline_in_meta_reaches_no_path_env_file_or_resolver_file() {
    let agent = Agent::dev().await;
    let with_template =
        |name, destination, data, extra| parameterized(name, "true", &template(destination, data, extra));
    let network = "network {\n dns {\n searches = [\"${NOMAD_META_who}\"]\n }\n}\n task ";
    for (name, text, expected) in [
        ("path", with_template("path", "local/${NOMAD_META_who}", "x", ""), "destination path has a newline"),
        (
            "env",
            with_template("env", "local/env", r#"WHO={{ env "NOMAD_META_who" }}"#, "env = true"),
            "would add variables",
        ),
        ("dns", parameterized("dns", "true", "").replacen("task ", network, 1), "dns in the network block"),
    ] {
        run_job(&agent, name, &text).await;
        let events = task_events(&dispatch(&agent, name, "a\nB=c", "failed").await);
        assert!(events.contains(expected), "{events}");
        dispatch(&agent, name, "plain", "complete").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restarting_all_tasks_deregisters_group_services_until_they_exit() {
    let agent = Agent::with_persistent_state().await;
    let script = "trap 'until test -e local/go; do sleep 0.05; done; exit' INT; echo >> local/starts; while :; do sleep 0.05; done";
    let service = "service {\n name = \"web\"\n provider = \"nomad\"\n }\n task ";
    run_job(&agent, "app", &job("app", script, "").replacen("task ", service, 1).replace("\"1s\"", "\"30s\"")).await;
    let allocation = until_allocation_status(&agent, "app", "running").await;
    let until_instances = async |count: usize| {
        let instances = || async {
            Some(agent.get("/v1/service/web").await)
                .filter(|registrations| registrations.as_array().unwrap().len() == count)
                .ok_or(count)
        };
        wait_until("the service has the expected number of instances", instances).await
    };
    until_instances(1).await;
    until_file(&agent, &allocation, "local/starts", |text| text == "\n").await;
    let id = allocation["ID"].as_str().unwrap();
    let mut restart = agent.spawn_ctl("restart", &["alloc", "restart", "-all-tasks", id]);
    until_instances(0).await;
    std::fs::write(agent.path().join("data/alloc").join(id).join("t/local/go"), "").unwrap();
    assert!(restart.wait_for_exit().await.success());
    until_instances(1).await;
    until_file(&agent, &allocation, "local/starts", |text| text == "\n\n").await;
}
