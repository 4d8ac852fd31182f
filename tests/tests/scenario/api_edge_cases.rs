//! The HTTP API responds as Nomad does in edge cases, and the agent binary logs requests and cleans up after `-dev`.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use nomadd_tests::{Agent, process, wait_until};
use serde_json::{Value, json};

const UNKNOWN_ID: &str = "ffffffff-aaaa-bbbb-cccc-dddddddddddd";

struct Response {
    status: u16,
    head: String,
    body: String,
}

impl Response {
    fn header(&self, name: &str) -> Option<&str> {
        let mut headers = self.head.lines().filter_map(|line| line.split_once(':'));
        headers.find(|(key, _)| key.eq_ignore_ascii_case(name)).map(|(_, value)| value.trim())
    }

    fn json(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.body);
        serde_json::from_str(&self.body).unwrap()
    }
}

/// Sends an HTTP/1.0 request, so that the response is not chunked. `Null` sends no body.
fn send(agent: &Agent, method: &str, path: &str, body: &Value) -> Response {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let mut stream = TcpStream::connect(("127.0.0.1", agent.port)).unwrap();
    let request = format!("{method} {path} HTTP/1.0\r\nHost: x\r\nContent-Length: {}\r\n\r\n{body}", body.len());
    stream.write_all(request.as_bytes()).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    Response { status: head[9..12].parse().unwrap(), head: head.to_owned(), body: body.to_owned() }
}

fn get(agent: &Agent, path: &str) -> Response {
    send(agent, "GET", path, &Value::Null)
}

fn register_sleeper(agent: &Agent, id: &str, count: u32) {
    let task = json!({ "Name": "t", "Driver": "raw_exec", "Config": { "command": "/bin/sleep", "args": ["600"] } });
    let job = json!({ "ID": id, "Name": "sleeper", "TaskGroups": [{ "Name": "g", "Count": count, "Tasks": [task] }] });
    send(agent, "PUT", "/v1/jobs", &json!({ "Job": job })).json();
}

async fn wait_until_running(agent: &Agent, job: &str) -> String {
    let is_running =
        |allocations: &[Value]| allocations.first().is_some_and(|first| first["ClientStatus"] == "running");
    agent.wait_for_allocations(job, "the task runs", is_running).await[0]["ID"].as_str().unwrap().to_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn responses_for_empty_tables_and_unknown_ids_match_nomad() {
    let agent = Agent::dev().await;
    for path in ["jobs", "evaluations", "allocations", "deployments", "job/x/allocations"] {
        assert_eq!(get(&agent, &format!("/v1/{path}")).header("X-Nomad-Index"), Some("0"), "{path}");
    }
    for path in ["services", "vars", "scaling/policies"] {
        assert_eq!(get(&agent, &format!("/v1/{path}")).header("X-Nomad-Index"), Some("1"), "{path}");
    }
    for (path, status, body) in [
        ("node/pool/a%2Fb", 404, "node pool not found"),
        ("scaling/policy/example", 404, "policy not found"),
        ("scaling/policy/", 404, "policy not found"),
        ("node/nope/allocations", 200, "[]"),
    ] {
        let response = get(&agent, &format!("/v1/{path}"));
        assert_eq!((response.status, response.body.as_str()), (status, body), "{path}");
    }
    let joined = send(&agent, "PUT", "/v1/agent/join?address=127.0.0.1:1", &Value::Null).json();
    assert!(joined["num_joined"] == 0 && joined["error"] != "", "{joined}");

    let node = agent.get("/v1/nodes").await[0]["ID"].as_str().unwrap().to_owned();
    let evaluated = send(&agent, "PUT", &format!("/v1/node/{node}/evaluate"), &Value::Null).json();
    assert_eq!(evaluated["LeaderRPCAddr"], agent.rpc_address());
    assert_eq!(agent.get("/v1/agent/self").await["stats"]["serf"]["failed"], "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn scheduler_workers_can_be_read_and_set() {
    let agent = Agent::dev().await;
    let path = "/v1/agent/schedulers/config";
    assert_eq!(agent.get(path).await["enabled_schedulers"].as_array().unwrap().len(), 5);
    let set = |count: i64| {
        send(&agent, "PUT", path, &json!({ "num_schedulers": count, "enabled_schedulers": ["_core", "batch"] }))
    };
    assert_eq!(set(1).json()["num_schedulers"], 1);
    let workers = agent.get("/v1/agent/schedulers").await;
    assert_eq!(workers["schedulers"].as_array().unwrap().len(), 1);
    assert_eq!(workers["schedulers"][0]["enabled_schedulers"], json!(["_core", "batch"]));
    let rejected = set(-1);
    assert!(rejected.status == 400 && rejected.body.starts_with("Invalid request"), "{}", rejected.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_without_a_client_reports_an_unknown_allocation() {
    let agent = Agent::start(&[], "bind_addr = \"127.0.0.1\"\nserver {\n  enabled = true\n}\n").await;
    for path in [format!("fs/ls/{UNKNOWN_ID}"), format!("allocation/{UNKNOWN_ID}/stats")] {
        let response = get(&agent, &format!("/v1/client/{path}"));
        assert_eq!((response.status, response.body), (404, format!("Unknown allocation \"{UNKNOWN_ID}\"")));
    }
    assert_eq!(get(&agent, "/v1/client/stats").status, 400);
}

#[tokio::test(flavor = "multi_thread")]
async fn paging_reaches_jobs_whose_ids_do_not_fit_in_a_header() {
    let agent = Agent::dev().await;
    let ids = ["page-a", "page-b\u{1b}[0m", "page-c\u{e9}", "page-d"];
    for id in ids {
        register_sleeper(&agent, id, 0);
    }
    let (mut listed, mut token) = (Vec::new(), Some(String::new()));
    while let Some(next) = token.filter(|_| listed.len() <= ids.len()) {
        let page = get(&agent, &format!("/v1/jobs?per_page=1&next_token={next}"));
        listed.push(page.json()[0]["ID"].as_str().unwrap().to_owned());
        token = page.header("X-Nomad-NextToken").map(str::to_owned);
    }
    assert_eq!(listed, ids);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_request_is_logged_without_its_secrets() {
    let agent = Agent::dev().await;
    get(&agent, "/v1/jobs?prefix=logged&ott=one-time-secret").json();
    let line = wait_until("the request is logged", || async {
        agent.log().lines().find(|line| line.contains("prefix=logged")).map(str::to_owned).ok_or("not yet")
    })
    .await;
    assert!(line.contains("[DEBUG] http: request complete") && line.contains("method=GET"), "{line}");
    assert!(!agent.log().contains("one-time-secret"));
}

#[tokio::test(flavor = "multi_thread")]
async fn streaming_a_missing_file_returns_400_and_stop_can_reschedule() {
    let agent = Agent::dev().await;
    register_sleeper(&agent, "sleeper", 1);
    let id = wait_until_running(&agent, "sleeper").await;
    let missing = get(&agent, &format!("/v1/client/fs/stream/{id}?path=/t/nope"));
    assert!(missing.status == 400 && !missing.body.contains("os error"), "{} {}", missing.status, missing.body);
    send(&agent, "POST", &format!("/v1/allocation/{id}/stop?reschedule=true"), &Value::Null).json();
    assert_eq!(agent.get(&format!("/v1/allocation/{id}")).await["DesiredTransition"]["Reschedule"], true);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_development_agent_with_a_data_directory_leaves_no_tasks_or_mounts() {
    let data = tempfile::tempdir().unwrap();
    let directory = data.path().to_str().unwrap();
    let mut agent = Agent::start(&["-dev", "-data-dir", directory], "").await;
    agent.wait_until_node_ready().await;
    register_sleeper(&agent, "sleeper", 1);
    wait_until_running(&agent, "sleeper").await;
    assert!(!process::pids_with_environment(directory).is_empty());
    agent.interrupt();
    wait_until("the task has exited", || async {
        let remaining = process::pids_with_environment(directory);
        if remaining.is_empty() { Ok(()) } else { Err(remaining) }
    })
    .await;
    assert!(!std::fs::read_to_string("/proc/self/mountinfo").unwrap().contains(directory));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_configured_job_max_count_is_enforced() {
    let agent = Agent::start(&["-dev"], "server {\n  job_max_count = 2\n}\n").await;
    agent.wait_until_node_ready().await;
    let task = json!({ "Name": "t", "Driver": "raw_exec", "Config": { "command": "/bin/true" } });
    let job = json!({ "ID": "many", "TaskGroups": [{ "Name": "g", "Count": 3, "Tasks": [task] }] });
    let rejected = send(&agent, "PUT", "/v1/jobs", &json!({ "Job": job }));
    assert!(rejected.body.contains("job_max_count: 3 > 2"), "{}", rejected.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn parse_error_names_the_variables_file() {
    let agent = Agent::dev().await;
    let body = json!({ "JobHCL": "variable \"a\" {}\njob \"j\" {}\n", "Variables": "a = = 1\n" });
    let rejected = send(&agent, "POST", "/v1/jobs/parse", &body);
    assert!(rejected.status == 400 && rejected.body.contains("input.vars.hcl:1,"), "{}", rejected.body);
}

#[tokio::test(flavor = "multi_thread")]
async fn host_volumes_are_found_by_name_prefix_and_filtered_on_all_their_fields() {
    let agent = Agent::dev().await;
    let volume = json!({ "Volume": { "Name": "uploads", "PluginID": "mkdir" } });
    send(&agent, "PUT", "/v1/volume/host/create", &volume).json();
    for (query, count) in [("prefix=upl", 1), ("prefix=x", 0), ("filter=HostPath+is+not+empty", 1)] {
        let listed = get(&agent, &format!("/v1/volumes?type=host&{query}")).json();
        assert_eq!(listed.as_array().unwrap().len(), count, "{query}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deployment_request_must_not_name_another_deployment() {
    let agent = Agent::dev().await;
    let mismatched_body = json!({ "DeploymentID": "00000000-aaaa-bbbb-cccc-dddddddddddd", "Pause": true });
    let rejected = send(&agent, "PUT", &format!("/v1/deployment/pause/{UNKNOWN_ID}"), &mismatched_body);
    assert_eq!((rejected.status, rejected.body.as_str()), (400, "Deployment ID does not match"));
}
