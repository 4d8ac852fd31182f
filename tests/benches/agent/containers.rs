//! Container start latency, and the memory overhead of a running container.
//!
//! The executor is the per-task monitor process; the launcher is the helper program that creates the container.

use std::time::Instant;

use nomadd_tests::image::Registry;
use nomadd_tests::load::http::{Connection, encode_request};
use nomadd_tests::{Agent, process, wait_until};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;

use super::footprint::pss_megabytes;
use super::report::{GoalDirection, print_latency_results, print_result};
use super::tasks::shell_job;

const JOBS: usize = 70;
/// The first jobs pull the image and warm caches up, and are not counted.
const WARMUP_JOBS: usize = 10;
/// How many containers run while memory is measured.
const RUNNING_CONTAINERS: usize = 20;

/// Latency from PUT /v1/jobs until the container's process runs; then the PSS of each container's executor.
pub async fn startup_latency_and_memory() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let volume = format!("client {{\n  host_volume \"pipes\" {{\n    path = {:?}\n  }}\n}}\n", directory.path());
    let agent = Agent::start(&["-dev"], &volume).await;
    agent.wait_until_node_ready().await;
    let registry = Registry::start().await;
    let image = registry.push("bench:1", "", &[]);
    let path = directory.path().join("started");
    let mkfifo = std::process::Command::new("mkfifo").arg("-m666").arg(&path).status();
    assert!(mkfifo.is_ok_and(|status| status.success()), "mkfifo failed");
    let mut start_pipe = pipe::OpenOptions::new().read_write(true).open_receiver(&path).expect("the pipe opens");
    let mut connection = Connection::open(agent.port).await.expect("a connection");
    let mut samples = Vec::new();
    for number in 0..JOBS {
        let name = format!("container-{number}");
        let request = encode_request("PUT", "/v1/jobs", container_job(&name, &image).to_string().as_bytes());
        let start = Instant::now();
        let reply = connection.send(&request).await.expect("a response");
        assert_eq!(reply.status, 200, "{}", String::from_utf8_lossy(&reply.body));
        start_pipe.read_u8().await.expect("the task writes");
        if number >= WARMUP_JOBS {
            samples.push(start.elapsed().as_secs_f64() * 1000.0);
        }
        // The first job stays, so that the image is never collected.
        if (1..=JOBS - RUNNING_CONTAINERS).contains(&number) {
            let purge = encode_request("DELETE", &format!("/v1/job/{name}?purge=true"), b"");
            connection.send(&purge).await.expect("a response");
        }
    }
    let workload = format!("{} jobs one after the other; image present, host network, one volume", JOBS - WARMUP_JOBS);
    print_latency_results("PUT /v1/jobs to the container running", &samples, 80.0, &workload);
    let executors = wait_until("the purged containers have exited", || async {
        let children = process::children(agent.pid());
        if children.len() == RUNNING_CONTAINERS { Ok(children) } else { Err(children) }
    })
    .await;
    let sizes: Vec<f64> = executors.into_iter().map(pss_megabytes).collect();
    let workload = format!("{RUNNING_CONTAINERS} containers; the executor, since the launcher has exited");
    print_result("memory overhead per container (PSS)", "MB", GoalDirection::Lower, &sizes, 1.0, &workload);
}

fn container_job(name: &str, image: &str) -> Value {
    let mut job = shell_job(name, "service", 1, "trap 'exit 0' TERM INT; echo > /pipes/started; sleep 1000 & wait");
    let group = &mut job["Job"]["TaskGroups"][0];
    group["Volumes"] = json!({"p": {"Name": "p", "Type": "host", "Source": "pipes"}});
    let task = &mut group["Tasks"][0];
    task["Driver"] = "docker".into();
    task["Config"]["image"] = image.into();
    task["Config"]["network_mode"] = "host".into();
    task["VolumeMounts"] = json!([{"Volume": "p", "Destination": "/pipes"}]);
    job
}
