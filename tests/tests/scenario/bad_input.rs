//! Invalid and abusive requests: each gets a specific error and changes nothing.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use nomadd_tests::Agent;

use super::jobs;

/// Sends a request on a connection and returns the response head and the start of its body.
fn exchange(stream: &mut TcpStream, request: &[u8]) -> String {
    stream.write_all(request).unwrap();
    let mut response = [0; 4096];
    let length = stream.read(&mut response).unwrap();
    String::from_utf8_lossy(&response[..length]).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_over_the_limit_are_rejected_with_a_message() {
    let agent = Agent::start(&["-dev"], "limits {\n  http_max_conns_per_client = 3\n}\n").await;
    let connections: Vec<TcpStream> = (0..30).map(|_| TcpStream::connect(("127.0.0.1", agent.port)).unwrap()).collect();
    // Which three are served is unspecified, since simultaneous connections are handled concurrently.
    let is_rejected = |stream: &&TcpStream| {
        let mut head = [0; 512];
        stream.set_nonblocking(true).unwrap();
        let length = stream.peek(&mut head).unwrap_or(0);
        let response = String::from_utf8_lossy(&head[..length]);
        response.starts_with("HTTP/1.1 429") && response.contains("http_max_conns_per_client")
    };
    nomadd_tests::wait_until("all but three are rejected", || async {
        let count = connections.iter().filter(is_rejected).count();
        if count >= 27 { Ok(()) } else { Err(count) }
    })
    .await;
    drop(connections);
    nomadd_tests::wait_until("new connections are served again", || async {
        let mut stream = TcpStream::connect(("127.0.0.1", agent.port)).unwrap();
        let response = exchange(&mut stream, b"GET /v1/status/leader HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n");
        if response.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(response) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_requests_get_an_error_and_change_nothing() {
    let agent = Agent::dev().await;
    let before = agent.get("/v1/jobs").await;
    let deep = "[".repeat(100_000);
    let long = format!(r#"{{"Canonicalize": true, "JobHCL": "job \"{}\" {{\n}}"}}"#, "x".repeat(1100));
    for (method, path, body, status, fragment) in [
        ("PUT", "/v1/jobs", "{", 400, "unexpected EOF"),
        ("PUT", "/v1/jobs", "{\"Job\":5}", 400, "expected an object"),
        ("PUT", "/v1/jobs", deep.as_str(), 400, "expected an object"),
        ("PUT", "/v1/jobs", "{\"Job\":{\"ID\":\"a\",\"Priority\":1e400}}", 400, "Priority"),
        ("POST", "/v1/jobs/parse", "{\"JobHCL\":\"a{a{a\"}", 400, "input.hcl:1"),
        ("POST", "/v1/jobs/parse", long.as_str(), 400, "the limit for a name is 1024"),
        ("GET", "/v1/jobs?filter=ID+matches+%22(%22", "", 400, "unclosed group"),
        ("GET", "/v1/jobs?next_token=%ff", "", 400, "not UTF-8"),
        ("GET", "/v1/evaluations?per_page=1&next_token=x", "", 400, "invalid next_token"),
        ("GET", "/v1/jobs?index=-1", "", 400, "Invalid index"),
        ("GET", "/v1/allocation/zz", "", 500, "UUID must be 36 characters"),
        ("BREW", "/v1/jobs", "", 405, "Invalid method"),
        ("PUT", "/v1/operator/snapshot", "no snapshot", 400, "not a snapshot"),
    ] {
        let mut stream = TcpStream::connect(("127.0.0.1", agent.port)).unwrap();
        let head = format!(
            "{method} {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all(format!("{head}{body}").as_bytes()).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(
            response.starts_with(&format!("HTTP/1.1 {status} ")) && response.contains(fragment),
            "{method} {path}: {response}"
        );
    }
    assert_eq!(agent.get("/v1/jobs").await, before);
    assert!(!agent.log().contains("panicked"), "{}", agent.log());
}

#[tokio::test(flavor = "multi_thread")]
async fn driver_config_errors_point_into_the_job_file() {
    let agent = Agent::dev().await;
    let job = jobs::batch_hcl("wrong", 1, "exit 0");
    for (valid, misspelled) in [("command", "comand"), ("raw_exec", "rawexec")] {
        let text = job.replace(valid, misspelled);
        agent.write_file("wrong.nomad.hcl", &text);
        let line = text.lines().position(|line| line.contains(misspelled)).unwrap() + 1;
        let (location, hint) = (format!("\nwrong.nomad.hcl:{line},"), format!("did you mean {valid:?}?\n  {line} | "));
        for (command, code) in [("validate", 1), ("plan", 255), ("run", 1)] {
            let refused = agent.ctl(&["job", command, "wrong.nomad.hcl"]).await.expect_code(code);
            assert!(refused.stderr.contains(&location) && refused.stderr.contains(&hint), "{command}: {refused:?}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn fs_api_rejects_escaping_symlinks_and_fifos() {
    let agent = Agent::dev().await;
    let script = "cd $NOMAD_ALLOC_DIR; mkfifo pipe; ln -s /etc/passwd link; ln -s / root; touch done; exec sleep 600";
    agent.write_file("esc.nomad.hcl", &jobs::job_hcl("esc", "service", 1, "", script));
    agent.ctl(&["job", "run", "-detach", "esc.nomad.hcl"]).await.expect_ok();
    let allocations = agent
        .wait_for_allocations("esc", "the task runs", |allocations| {
            allocations.iter().any(|allocation| allocation["ClientStatus"] == "running")
        })
        .await;
    let id = allocations[0]["ID"].as_str().unwrap();
    nomadd_tests::wait_until("the task has created the files", || async {
        let listed = agent.ctl(&["alloc", "fs", id, "alloc/"]).await;
        if listed.stdout.contains("done") { Ok(()) } else { Err(listed) }
    })
    .await;
    for (path, fragment) in [
        ("alloc/pipe", "FIFO"),
        ("alloc/link", "escapes the alloc directory"),
        ("alloc/root/etc/passwd", "escapes the alloc directory"),
        ("../../../etc/passwd", "escapes the alloc directory"),
    ] {
        let refused = agent.ctl(&["alloc", "fs", id, path]).await.expect_code(1);
        assert!(refused.stderr.contains(fragment) && !refused.stdout.contains("root:"), "{path}: {refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn job_id_ending_like_an_api_path_can_be_read_and_stopped() {
    let agent = Agent::dev().await;
    for id in ["a/summary", "a/allocations", "a/periodic/force", "a/versions/1/tag"] {
        agent.write_file("job.nomad.hcl", &jobs::service_hcl(id, 0, "", "exit 0"));
        agent.ctl(&["job", "run", "-detach", "job.nomad.hcl"]).await.expect_ok();
        let path = format!("/v1/job/{}", nomadd_api::encode_path_segment(id));
        assert_eq!(agent.get(&path).await["ID"], id);
        assert_eq!(agent.get(&format!("{path}/summary")).await["JobID"], id);
        agent.ctl(&["job", "stop", "-detach", id]).await.expect_ok();
        assert_eq!(agent.get(&path).await["Stop"], true);
    }
}

#[test]
fn unbounded_configuration_file_is_rejected() {
    let mut validate = std::process::Command::new(nomadd_tests::agent::binary_path("nomadd"));
    let output = validate.args(["config", "validate", "/dev/zero"]).output().unwrap();
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(
        output.status.code() == Some(1) && printed.contains("/dev/zero") && printed.contains("larger than"),
        "{printed}"
    );
}
