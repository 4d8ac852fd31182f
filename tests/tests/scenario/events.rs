//! The event stream: the events of a job's life cycle, resuming at an index, and dropping a subscriber that does not
//! read.

use nomadd_api::Request;
use nomadd_tests::Agent;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::jobs;

async fn put(agent: &Agent, path: &str, body: &Value) {
    let request = Request::put(path).json(body).unwrap();
    agent.api().bytes(request).await.unwrap();
}

/// Returns the next line that contains events, skipping heartbeats.
async fn next_batch(lines: &mut nomadd_api::Lines) -> Value {
    loop {
        let line = lines.next().await.unwrap().unwrap();
        let value: Value = serde_json::from_str(&line).unwrap();
        if value["Events"].is_array() {
            return value;
        }
        assert_eq!(value, json!({}), "only heartbeats have no events");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_events_arrive_in_order_and_the_stream_resumes_at_an_index() {
    let agent = Agent::dev().await;
    let mut lines =
        agent.api().lines(Request::get("/v1/event/stream?topic=Job:web&topic=Allocation:web")).await.unwrap();
    agent.write_file("web.nomad.hcl", &jobs::service_hcl("web", 1, "", "exec sleep 1000"));
    agent.ctl(&["job", "run", "web.nomad.hcl"]).await.expect_ok();
    agent.ctl(&["job", "stop", "-purge", "web"]).await.expect_ok();
    let (mut seen, mut last_index, mut resume_index) = (Vec::new(), 0, 0);
    while !seen.contains(&"Job JobDeregistered".to_owned()) {
        let batch = next_batch(&mut lines).await;
        let index = batch["Index"].as_u64().unwrap();
        assert!(index > last_index, "{index} after {last_index}");
        last_index = index;
        for event in batch["Events"].as_array().unwrap() {
            assert_eq!(event["Namespace"], "default");
            seen.push(format!("{} {}", event["Topic"].as_str().unwrap(), event["Type"].as_str().unwrap()));
            if event["Type"] == "JobDeregistered" && event["Topic"] == "Job" {
                assert_eq!(event["Payload"]["Deleted"], true);
                assert_eq!(event["Payload"]["Job"]["ID"], "web");
            }
            if event["Type"] == "PlanResult" && event["Topic"] == "Allocation" && resume_index == 0 {
                resume_index = index;
                assert!(event["Payload"]["Allocation"].get("Job").is_none(), "the payload omits the job");
            }
        }
    }
    let position_of =
        |name: &str| seen.iter().position(|other| other == name).unwrap_or_else(|| panic!("{name}: {seen:?}"));
    assert!(position_of("Job JobRegistered") < position_of("Allocation PlanResult"), "{seen:?}");
    assert!(position_of("Allocation PlanResult") < position_of("Allocation AllocationUpdated"), "{seen:?}");

    let path = format!("/v1/event/stream?topic=Allocation:web&index={resume_index}");
    let mut resumed = agent.api().lines(Request::get(path)).await.unwrap();
    let first = next_batch(&mut resumed).await;
    assert_eq!(
        (first["Index"].as_u64(), first["Events"][0]["Type"].as_str()),
        (Some(resume_index), Some("PlanResult"))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn stream_is_filtered_by_namespace_unless_it_is_the_wildcard() {
    let agent = Agent::dev().await;
    put(&agent, "/v1/namespace", &json!({"Name": "team"})).await;
    let team = agent.spawn_ctl("team", &["event", "stream", "-namespace=team", "-topic=Job"]);
    let all_namespaces = agent.spawn_ctl("all", &["event", "stream", "-namespace=*", "-topic=Job", "-json"]);
    for (name, namespace) in [("one", "default"), ("two", "team")] {
        agent.write_file("x.nomad.hcl", &jobs::service_hcl(name, 1, "", "exec sleep 1000"));
        agent.ctl(&["job", "run", "-detach", &format!("-namespace={namespace}"), "x.nomad.hcl"]).await.expect_ok();
    }
    team.wait_for_output("team/two").await;
    all_namespaces.wait_for_output("\"Key\":\"two\"").await;
    assert!(!team.stdout().contains("default/one"), "{}", team.stdout());
    assert!(all_namespaces.stdout().contains("\"Key\":\"one\""), "{}", all_namespaces.stdout());
    let invalid_topic = agent.api().bytes(Request::get("/v1/event/stream?topic=Job:")).await.unwrap_err().to_string();
    assert!(invalid_topic.contains("400") && invalid_topic.contains("Invalid topic query"), "{invalid_topic}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_subscriber_is_dropped_with_the_reason() {
    let agent = Agent::dev().await;
    let mut socket = tokio::net::TcpStream::connect(("127.0.0.1", agent.port)).await.unwrap();
    socket
        .write_all(b"GET /v1/event/stream?topic=NodePool HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")
        .await
        .unwrap();
    // Large events fill the socket buffers quickly, and there are more of them than the server retains.
    let writers: Vec<_> =
        (0..16).map(|writer| tokio::spawn(write_node_pool_repeatedly(agent.port, writer, 1100))).collect();
    for writer in writers {
        writer.await.unwrap();
    }
    let mut text = Vec::new();
    socket.read_to_end(&mut text).await.unwrap();
    let text = String::from_utf8_lossy(&text);
    let last = text.lines().rev().find(|line| line.starts_with('{')).unwrap();
    let reported: Value = serde_json::from_str(last).unwrap();
    assert!(reported["Error"].as_str().is_some_and(|error| error.contains("it read too slowly")), "{last:.200}");
}

/// Writes a node pool repeatedly over one connection.
async fn write_node_pool_repeatedly(port: u16, writer: usize, count: usize) {
    let pool = json!({"Name": format!("pool-{writer}"), "Meta": {"text": "x".repeat(4000)}}).to_string();
    let request = format!("PUT /v1/node/pools HTTP/1.1\r\nHost: x\r\nContent-Length: {}\r\n\r\n{pool}", pool.len());
    let mut socket = tokio::net::TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    let mut response = Vec::new();
    for _ in 0..count {
        socket.write_all(request.as_bytes()).await.unwrap();
        response.clear();
        while !response.ends_with(b"\r\n\r\n") {
            assert!(socket.read_buf(&mut response).await.unwrap() > 0, "the agent closed the connection");
        }
        assert!(response.starts_with(b"HTTP/1.1 200"), "{}", String::from_utf8_lossy(&response));
    }
}
