//! Tests `job logs` against a mock agent whose responses are interrupted, rejected or longer than expected.

#![expect(clippy::unwrap_used, reason = "a test should fail if it cannot start the binary or the mock agent")]

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output};
use std::sync::{Arc, OnceLock};

use base64::Engine as _;
use serde_json::json;

const ID: &str = "11111111-1111-1111-1111-111111111111";

/// A response of the mock agent.
enum MockResponse {
    Complete(String),
    /// The connection is closed after this partial body.
    Truncated(String),
    NotFound,
    /// The host has no systemd journal.
    NoJournal,
}

/// Serves a job named "web" until the test ends. The closures supply its status, its allocations at an index, and all
/// other responses.
fn start_mock_agent(
    status: impl Fn() -> &'static str + Send + Sync + 'static,
    allocations: impl Fn(u64) -> &'static [&'static str] + Send + Sync + 'static,
    other_response: impl Fn(&str) -> MockResponse + Send + Sync + 'static,
) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let respond = move |target: &str| {
        if target.starts_with("/v1/jobs?") {
            let job = json!([{ "ID": "web", "Name": "web", "Namespace": "default", "Status": status() }]);
            return (0, MockResponse::Complete(job.to_string()));
        }
        if !target.starts_with("/v1/job/web/allocations") {
            return (0, other_response(target));
        }
        let index = query_parameter(target, "index").parse().unwrap_or(0);
        let stub = |status: &&str| {
            let state = json!({ "State": "running", "StartedAt": "2026-01-01T00:00:00Z" });
            json!({ "ID": ID, "TaskGroup": "g", "ClientStatus": status, "TaskStates": { "t": state } })
        };
        let stubs: Vec<_> = allocations(index).iter().map(stub).collect();
        (index + 1, MockResponse::Complete(json!(stubs).to_string()))
    };
    let respond = Arc::new(respond);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let respond = Arc::clone(&respond);
            std::thread::spawn(move || serve(stream, &*respond));
        }
    });
    address
}

fn serve(mut stream: TcpStream, respond: &dyn Fn(&str) -> (u64, MockResponse)) -> Option<()> {
    let mut lines = BufReader::new(stream.try_clone().ok()?).lines();
    let request = lines.next()?.ok()?;
    while !lines.next()?.ok()?.is_empty() {}
    let (index, response) = respond(request.split(' ').nth(1)?);
    let (status, body, missing_bytes) = match response {
        MockResponse::Complete(body) => ("200 OK", body, 0),
        MockResponse::Truncated(body) => ("200 OK", body, 1),
        MockResponse::NotFound => ("404 Not Found", "No path to node".to_owned(), 0),
        MockResponse::NoJournal => ("501 Not Implemented", "this host has no journal".to_owned(), 0),
    };
    let length = body.len() + missing_bytes;
    let head = format!("HTTP/1.1 {status}\r\nX-Nomad-Index: {index}\r\nContent-Length: {length}\r\nConnection: close");
    write!(stream, "{head}\r\n\r\n{body}").ok()
}

fn query_parameter<'a>(target: &'a str, name: &str) -> &'a str {
    let pairs =
        target.split_once('?').map_or("", |(_, query)| query).split('&').filter_map(|pair| pair.split_once('='));
    pairs.filter(|(key, _)| *key == name).map(|(_, value)| value).next_back().unwrap_or_default()
}

fn log_frame(file: u32, offset: usize, text: &str) -> String {
    let data = base64::engine::general_purpose::STANDARD.encode(text);
    json!({ "File": format!("alloc/logs/t.stdout.{file}"), "Offset": offset, "Data": data }).to_string()
}

fn run_job_logs(address: &str, arguments: &[&str]) -> (Output, Vec<String>) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nomadctl"));
    command.args(["job", "logs", "-stdout"]).args(arguments).arg("web").env_clear().env("NOMAD_ADDR", address);
    let output = command.output().unwrap();
    let text = String::from_utf8(output.stdout.clone()).unwrap();
    let lines = text.lines().filter_map(|line| line.split_once(" t | ")).map(|(_, line)| line.to_owned());
    (output, lines.collect())
}

#[test]
fn follow_waits_for_the_first_allocation_and_resumes_after_a_dropped_connection() {
    static LOG_WAS_READ: OnceLock<()> = OnceLock::new();
    let allocations = |index| match index {
        0 => &[][..],
        1 => &["running"],
        _ => {
            LOG_WAS_READ.wait();
            &["complete"]
        }
    };
    let status = || if LOG_WAS_READ.get().is_some() { "dead" } else { "running" };
    let address = start_mock_agent(status, allocations, |target| {
        if target.starts_with("/v1/client/fs/ls/") {
            let files = [("t.stdout.3", 100), ("t.stdout.4", 20), ("t.stderr.0", 9)];
            let files = files.map(|(name, size)| json!({ "Name": name, "Size": size }));
            return MockResponse::Complete(json!(files).to_string());
        }
        match query_parameter(target, "offset") {
            "0" => MockResponse::Truncated(log_frame(4, 6, "one\ntw")),
            "106" => {
                let _once = LOG_WAS_READ.set(());
                MockResponse::Complete(log_frame(4, 14, "o\nthree\n"))
            }
            _ => MockResponse::NotFound,
        }
    });
    let (output, lines) = run_job_logs(&address, &["-f"]);
    assert_eq!(lines, ["one", "two", "three"], "{output:?}");
    assert!(output.status.success(), "{output:?}");
}

#[test]
fn tail_prints_complete_lines_regardless_of_length() {
    let lines: Vec<String> = (0..9).map(|number| format!("{number}{}", "x".repeat(3000))).collect();
    let text = lines.join("\n") + "\n";
    let address = start_mock_agent(
        || "dead",
        |_| &["complete"],
        move |target| {
            let window: usize = query_parameter(target, "offset").parse().unwrap();
            MockResponse::Complete(log_frame(0, text.len(), &text[text.len().saturating_sub(window)..]))
        },
    );
    assert_eq!(run_job_logs(&address, &["-n", "4"]).1, lines[5..]);
    assert_eq!(run_job_logs(&address, &["-n", "99"]).1, lines);
}

#[test]
fn unreadable_logs_exit_with_an_error() {
    let address = start_mock_agent(|| "running", |_| &["running"], |_| MockResponse::NotFound);
    let (output, lines) = run_job_logs(&address, &["-grep", "ERROR"]);
    let stderr = String::from_utf8(output.stderr).unwrap();
    assert_eq!((output.status.code(), lines.len()), (Some(1), 0), "{stderr}");
    assert!(stderr.contains("No path to node") && stderr.contains("1 of 1 logs could not be read"), "{stderr}");
}

#[test]
fn follow_fails_for_a_dead_job_without_allocations() {
    let address = start_mock_agent(|| "dead", |_| &[], |_| MockResponse::NotFound);
    let (output, _) = run_job_logs(&address, &["-f"]);
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn logs_of_garbage_collected_allocations_come_from_the_systemd_journal() {
    let nodes = ["2", "3", "4", "5"].map(|digit| {
        let datacenter = if digit == "5" { "elsewhere" } else { "dc1" };
        let id = ID.replace('1', digit);
        json!({ "ID": id, "Name": digit, "Datacenter": datacenter, "NodePool": "default", "Status": "ready" })
    });
    let address = start_mock_agent(
        || "dead",
        |_| &[],
        move |target| match (target.split('?').next(), query_parameter(target, "node_id").get(..1)) {
            (Some("/v1/nodes"), _) => MockResponse::Complete(json!(nodes).to_string()),
            (Some("/v1/job/web"), _) => MockResponse::Complete(
                json!({ "ID": "web", "Datacenters": ["dc*"], "NodePool": "default" }).to_string(),
            ),
            (_, Some("3")) => MockResponse::NotFound,
            (_, Some("4")) => MockResponse::NoJournal,
            (_, node) => {
                let text = format!("crashed on {}", node.unwrap_or_default());
                let time = "2026-01-01T00:00:00Z";
                let line = json!({ "Time": time, "AllocID": ID, "Task": "t", "Type": "stdout", "Text": text });
                MockResponse::Complete(format!("{line}\n"))
            }
        },
    );
    for arguments in [&["-since=1h"][..], &["-since=1h", "-f"]] {
        let (output, lines) = run_job_logs(&address, arguments);
        let stderr = String::from_utf8(output.stderr).unwrap();
        assert_eq!((output.status.code(), lines), (Some(0), vec!["crashed on 2".to_owned()]), "{stderr}");
        assert!(
            stderr.starts_with("3: ") && stderr.lines().count() == 1,
            "a node without a journal is not reported: {stderr}"
        );
    }
}
