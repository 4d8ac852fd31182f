//! Services, templates and DNS: propagation latency of changes, and the cost of idle checks.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use nomadd_api::Request;
use nomadd_tests::agent::free_port;
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, UdpSocket};

use super::report::{GoalDirection, print_latency_results, print_result};
use super::tasks::shell_job;

async fn put(agent: &Agent, path: &str, body: &Value) {
    agent.api().send(Request::put(path).json(body).expect("the body serialises")).await.expect("the request succeeds");
}

async fn start_agent(extra_config: &str) -> Agent {
    let client = "client {\n  cpu_total_compute = 1000000\n  memory_total_mb = 1000000\n}\n";
    let agent = Agent::start(&["-dev"], &format!("{client}{extra_config}")).await;
    agent.wait_until_node_ready().await;
    agent
}

async fn run_job(agent: &Agent, job: &Value, count: usize) -> Vec<Value> {
    put(agent, "/v1/jobs", job).await;
    let running = |items: &[Value]| items.iter().filter(|item| item["ClientStatus"] == "running").count() == count;
    agent.wait_for_allocations(job["Job"]["ID"].as_str().expect("an ID"), "all allocations are running", running).await
}

fn variable_template() -> Value {
    json!([{
        "EmbeddedTmpl": "{{ with nomadVar \"bench\" }}{{ .value }}{{ end }}", "DestPath": "local/value",
        "ChangeMode": "noop", "Splay": 0, "Wait": {"Min": 0, "Max": 0},
    }])
}

/// Latency from a variable change until the template is re-rendered, for one task and for 200.
pub async fn template_render_latency() {
    for (count, rounds, goal) in [(1, 100, 5.0), (200, 10, 200.0)] {
        let agent = start_agent("").await;
        let paths = agent.path().join("paths");
        put(&agent, "/v1/var/bench", &json!({"Items": {"value": "first"}})).await;
        let script = format!("echo $NOMAD_TASK_DIR/value >> {}; exec sleep 1000", paths.display());
        let mut job = shell_job("reader", "service", count, &script);
        job["Job"]["TaskGroups"][0]["Tasks"][0]["Templates"] = variable_template();
        run_job(&agent, &job, count).await;
        let files: Vec<PathBuf> = wait_until("every task has reported its file path", || async {
            let text = std::fs::read_to_string(&paths).unwrap_or_default();
            if text.lines().count() == count { Ok(text.lines().map(PathBuf::from).collect()) } else { Err(text) }
        })
        .await;
        let mut samples = Vec::new();
        for round in 0..rounds {
            let (value, start) = (round.to_string(), Instant::now());
            put(&agent, "/v1/var/bench", &json!({"Items": {"value": value}})).await;
            for file in &files {
                while std::fs::read_to_string(file).ok().as_ref() != Some(&value) {
                    assert!(start.elapsed() < Duration::from_secs(60), "{} is not rewritten", file.display());
                    std::thread::sleep(Duration::from_micros(200));
                }
            }
            samples.push(start.elapsed().as_secs_f64() * 1000.0);
        }
        let name = format!("PUT /v1/var to the rewritten files of {count} tasks");
        print_result(&name, "ms", GoalDirection::Lower, &samples, goal, &format!("{rounds} changes; wait and splay 0"));
    }
}

/// Latency from PUT /v1/jobs until the process of a task with a service and a template runs.
pub async fn templated_task_latency() {
    let agent = start_agent("").await;
    put(&agent, "/v1/var/bench", &json!({"Items": {"value": "first"}})).await;
    let mut samples = Vec::new();
    for number in 0..60 {
        let (name, marker) = (format!("quick-{number}"), agent.path().join(format!("started-{number}")));
        let mut job = shell_job(&name, "service", 1, &format!("echo > {}; exec sleep 1000", marker.display()));
        job["Job"]["TaskGroups"][0]["Tasks"][0]["Templates"] = variable_template();
        job["Job"]["TaskGroups"][0]["Services"] = json!([{"Name": name}]);
        let start = Instant::now();
        put(&agent, "/v1/jobs", &job).await;
        while !marker.exists() {
            assert!(start.elapsed() < Duration::from_secs(60), "{name} does not start");
            std::thread::sleep(Duration::from_micros(200));
        }
        samples.push(start.elapsed().as_secs_f64() * 1000.0);
        agent.ctl(&["job", "stop", "-purge", &name]).await.expect_ok();
    }
    print_latency_results(
        "PUT /v1/jobs to the process running, with a service and a template",
        &samples[10..],
        25.0,
        "50 jobs",
    );
}

/// DNS answers per second for a service with ten instances.
pub async fn dns_throughput() {
    const QUERIES_IN_FLIGHT: usize = 32;
    let port = free_port();
    let agent = start_agent(&format!(
        "discovery {{\n  dns_address = \"127.0.0.1:{port}\"\n  consul_api_address = \"off\"\n  task_dns = false\n  systemd_resolved = false\n}}\n"
    ))
    .await;
    let mut job = shell_job("web", "service", 10, "exec sleep 1000");
    job["Job"]["TaskGroups"][0]["Services"] = json!([{"Name": "web", "Address": "127.0.1.1${NOMAD_ALLOC_INDEX}"}]);
    run_job(&agent, &job, 10).await;
    let query = b"\0\x01\x01\0\0\x01\0\0\0\0\0\0\x03web\x07service\x06consul\0\0\x01\0\x01";
    let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a socket");
    socket.connect(("127.0.0.1", port)).await.expect("loopback");
    let (mut samples, mut packet) = (Vec::new(), [0; 512]);
    for _ in 0..5 {
        let (start, mut answers) = (Instant::now(), 0u32);
        while start.elapsed() < Duration::from_secs(1) {
            for _ in 0..QUERIES_IN_FLIGHT {
                socket.send(query).await.expect("the query is sent");
            }
            for _ in 0..QUERIES_IN_FLIGHT {
                let received = tokio::time::timeout(Duration::from_secs(1), socket.recv(&mut packet)).await;
                received.expect("an answer in time").expect("a response");
                // Only answers with records count.
                answers += u32::from(packet[7] > 0);
            }
        }
        samples.push(f64::from(answers) / start.elapsed().as_secs_f64());
    }
    print_result(
        "DNS answers for a service of 10 instances",
        "/s",
        GoalDirection::Higher,
        &samples,
        50_000.0,
        "UDP, 32 in flight",
    );
}

/// The CPU use and Raft writes of 2,000 HTTP checks whose status does not change.
pub async fn idle_check_cost() {
    let agent = start_agent("").await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let port = listener.local_addr().expect("its address").port().to_string();
    let check_server = tokio::spawn(async move {
        while let Ok((mut connection, _)) = listener.accept().await {
            tokio::spawn(async move {
                if connection.read(&mut [0; 1024]).await.is_ok() {
                    drop(
                        connection
                            .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
                            .await,
                    );
                }
            });
        }
    });
    let check = |number| json!({"Name": format!("c{number}"), "Type": "http", "Path": "/", "Interval": 10_000_000_000u64, "Timeout": 2_000_000_000});
    let mut job = shell_job("checked", "batch", 100, "exec sleep 1000");
    let checks: Vec<Value> = (0..20).map(check).collect();
    job["Job"]["TaskGroups"][0]["Services"] =
        json!([{"Name": "checked", "Address": "127.0.0.1", "PortLabel": port, "Checks": checks}]);
    run_job(&agent, &job, 100).await;
    let instances = || agent.get("/v1/service/checked?provider=consul");
    wait_until("all checks pass", || async {
        let passing = instances()
            .await
            .as_array()
            .map_or(0, |items| items.iter().filter(|item| item["Status"] == "passing").count());
        if passing == 100 { Ok(()) } else { Err(passing) }
    })
    .await;
    let cpu_ticks = || {
        let stat = std::fs::read_to_string(format!("/proc/{}/stat", agent.pid())).expect("the agent runs");
        stat.split(' ').skip(13).take(2).map(|field| field.parse::<f64>().expect("a number")).sum::<f64>()
    };
    let applied_index = async || {
        let agent_self = agent.get("/v1/agent/self").await;
        agent_self["stats"]["raft"]["applied_index"]
            .as_str()
            .and_then(|index| index.parse::<f64>().ok())
            .expect("an index")
    };
    let (first_index, first_ticks) = (applied_index().await, cpu_ticks());
    tokio::time::sleep(Duration::from_secs(20)).await;
    // A tick is a hundredth of a second, so ticks per second are percent of a core.
    let workload = "100 allocations with 20 checks each, for 20 s";
    print_result(
        "CPU of 2,000 http checks every 10 s",
        "% of a core",
        GoalDirection::Lower,
        &[(cpu_ticks() - first_ticks) / 20.0],
        10.0,
        workload,
    );
    print_result(
        "Raft writes while no check changes",
        "entries",
        GoalDirection::Lower,
        &[applied_index().await - first_index],
        0.0,
        workload,
    );
    check_server.abort();
}
