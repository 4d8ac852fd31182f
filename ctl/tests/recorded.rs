//! Tests the binary against a mock agent that replays responses recorded from Nomad.
//!
//! The recordings are outside the repository. Without them the tests are skipped, unless CI=true.

#![expect(clippy::unwrap_used, reason = "a test should fail if it cannot read its files or start the binary")]

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, PipeWriter, Read as _, Seek as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

/// Status line and body by method and target.
type Responses = BTreeMap<String, (String, String)>;

/// Loads the recorded exchanges, and adds one list response that was not recorded.
fn recorded_responses() -> Option<Responses> {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../shared/peer/http");
    if !directory.is_dir() {
        assert!(std::env::var("CI").as_deref() != Ok("true"), "{} is required with CI=true", directory.display());
        println!("skipped: there are no recordings at {}", directory.display());
        return None;
    }
    let mut responses = Responses::new();
    let mut files: Vec<PathBuf> = Vec::new();
    for resource in ["job", "jobs", "deployments", "evaluations", "allocations"] {
        files.extend(std::fs::read_dir(directory.join(resource)).unwrap().map(|entry| entry.unwrap().path()));
    }
    files.sort();
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        if text.starts_with("# cut after") {
            // A truncated recording is not valid JSON.
            continue;
        }
        let (request_text, response_text) = text.split_once("\n\nHTTP/1.1 ").unwrap_or_default();
        let request = request_text.lines().find(|line| !line.starts_with('#')).unwrap_or_default();
        let (head, body) = response_text.split_once("\n\n").unwrap_or((response_text, ""));
        let status = head.lines().next().unwrap_or_default().to_owned();
        responses.insert(request.to_owned(), (status, body.to_owned()));
    }
    let web = r#"[{"ID": "web", "Name": "web", "Namespace": "default", "Type": "service", "Status": "running"}]"#;
    responses.insert("GET /v1/jobs?prefix=web".to_owned(), ("200 OK".to_owned(), web.to_owned()));
    Some(responses)
}

/// Serves the responses until the test ends, and returns the address.
fn serve(responses: Responses) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let responses = Arc::new(responses);
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let responses = Arc::clone(&responses);
            std::thread::spawn(move || respond(stream, &responses));
        }
    });
    address
}

/// Like `serve`, but drops the first attempt of each read, as a restarting agent would.
fn serve_dropping_first_attempts(responses: Responses) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let mut dropped = BTreeSet::new();
        for stream in listener.incoming().flatten() {
            let mut head = [0; 256];
            let length = stream.peek(&mut head).unwrap();
            let line = String::from_utf8_lossy(&head[..length]).lines().next().unwrap_or_default().to_owned();
            if !line.starts_with("GET /v1/") || !dropped.insert(line) {
                respond(stream, &responses);
            }
        }
    });
    address
}

fn respond(stream: TcpStream, responses: &Responses) -> Option<()> {
    let mut reader = BufReader::new(stream.try_clone().ok()?);
    let mut request = String::new();
    reader.read_line(&mut request).ok()?;
    let mut length = 0;
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        if line.trim().is_empty() {
            break;
        }
        if let Some(text) = line.to_lowercase().strip_prefix("content-length:") {
            length = text.trim().parse().ok()?;
        }
    }
    reader.take(length).read_to_end(&mut Vec::new()).ok()?;
    // nomadctl adds the namespace of a resolved job, which the recordings lack.
    let target =
        request.trim().strip_suffix(" HTTP/1.1")?.replace("&namespace=default", "").replace("?namespace=default", "");
    let without_query = target.split('?').next()?;
    let found = responses.get(&target).or_else(|| responses.get(without_query).filter(|_| !target.contains("prefix=")));
    let missing = ("404 Not Found".to_owned(), format!("not recorded: {target}"));
    let (status, body) = found.unwrap_or(&missing);
    let mut stream = stream;
    write!(stream, "HTTP/1.1 {status}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{body}", body.len()).ok()
}

/// Standard output, standard error and exit code.
fn run(address: &str, args: &[&str]) -> (String, String, i32) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_nomadctl"));
    let output = command.args(args).env_clear().env("NOMAD_ADDR", address).env("TZ", "UTC").output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8(bytes).unwrap();
    (text(output.stdout), text(output.stderr), output.status.code().unwrap())
}

/// Runs a command, and returns the request that the agent received and the standard error.
fn capture_request(args: &[&str], credentials: &str, input: Stdio) -> (String, String) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("http://{}", listener.local_addr().unwrap());
    let server = std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut reader = BufReader::new(stream.try_clone().unwrap());
        let mut request = String::new();
        while !request.ends_with("\r\n\r\n") {
            assert_ne!(reader.read_line(&mut request).unwrap(), 0, "{request}");
        }
        let lowercase_head = request.to_lowercase();
        let length = lowercase_head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse::<u64>().ok());
        reader.take(length.unwrap_or(0)).read_to_string(&mut request).unwrap();
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}").unwrap();
        request
    });
    let mut command = Command::new(env!("CARGO_BIN_EXE_nomadctl"));
    command.args(args).env_clear().env("NOMAD_ADDR", address).env("NOMAD_HTTP_AUTH", credentials);
    let output = command.stdin(input).output().unwrap();
    assert!(output.status.success(), "{args:?}");
    (server.join().unwrap(), String::from_utf8(output.stderr).unwrap())
}

/// Returns a pipe that contains `text`, and its write end. A reader blocks until that is dropped.
fn pipe(text: &str) -> (Stdio, PipeWriter) {
    let (reader, mut writer) = std::io::pipe().unwrap();
    writer.write_all(text.as_bytes()).unwrap();
    (reader.into(), writer)
}

#[test]
fn operator_api_reads_stdin_only_when_it_is_the_request_body() {
    let text = "{\"Prefix\": \"web\"}";
    let assert_posted = |args: &[&str], input: Stdio| {
        let (request, _) = capture_request(&[&["operator", "api"][..], args].concat(), "", input);
        assert!(request.starts_with("POST /v1/search HTTP/1.1"), "{request}");
        assert!(request.ends_with(&format!("\r\n\r\n{text}")), "{request}");
    };
    // The write end is dropped.
    let closed_pipe = || pipe(text).0;
    assert_posted(&["-X", "POST", "/v1/search"], closed_pipe());
    assert_posted(&["-d", "-", "/v1/search"], closed_pipe());
    let mut file = tempfile::tempfile().unwrap();
    file.write_all(text.as_bytes()).unwrap();
    file.rewind().unwrap();
    assert_posted(&["/v1/search"], file.try_clone().unwrap().into());
    let mut writers = Vec::new();
    let mut open_pipe = |text: &str| {
        let (reader, writer) = pipe(text);
        writers.push(writer);
        reader
    };
    let unread_warning = "The piped input was not read: add -d - to send it.\n";
    for (args, input, expected_stderr) in [
        // The file has been partly read.
        (&["operator", "api", "jobs"][..], Stdio::from(file), ""),
        (&["operator", "api", "jobs"], open_pipe("the ids of a loop\n"), unread_warning),
        (&["operator", "api", "jobs"], open_pipe(""), ""),
        (&["operator", "api", "-X", "GET", "jobs"], open_pipe("x"), ""),
    ] {
        let (get_request, stderr) = capture_request(args, "", input);
        assert!(get_request.starts_with("GET /v1/jobs HTTP/1.1") && get_request.ends_with("\r\n\r\n"), "{get_request}");
        assert_eq!(stderr, expected_stderr, "{args:?}");
    }
}

#[test]
fn failed_output_write_exits_with_an_error() {
    let address = serve(Responses::new());
    // One command writes raw bytes, and the other prints lines.
    for args in [&["operator", "api", "jobs"][..], &["version"]] {
        let run_with_stdout = |output: Stdio| {
            let mut command = Command::new(env!("CARGO_BIN_EXE_nomadctl"));
            command.args(args).env_clear().env("NOMAD_ADDR", &address).stdout(output);
            let result = command.output().unwrap();
            (result.status.code(), String::from_utf8(result.stderr).unwrap())
        };
        // A full disk.
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
        let (code, stderr) = run_with_stdout(full.into());
        assert!(code == Some(1) && stderr.starts_with("Error writing the output: No space left"), "{code:?} {stderr}");
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        assert_eq!(run_with_stdout(writer.into()), (Some(141), String::new()), "{args:?}");
    }
}

/// Builds one mock response.
fn mock_response(request: &str, status: &str, body: &str) -> (String, (String, String)) {
    (request.to_owned(), (status.to_owned(), body.to_owned()))
}

/// A job file that is served over HTTP.
fn remote_job_file() -> (String, (String, String)) {
    let text = "job \"far\" {\n  group \"g\" {\n    task \"t\" {\n      driver = \"raw_exec\"\n    }\n  }\n}\n";
    mock_response("GET /jobs/far.nomad.hcl", "200 OK", text)
}

#[test]
fn job_file_is_read_from_a_url() {
    let address = serve([remote_job_file()].into());
    let (out, err, code) = run(&address, &["job", "run", "-output", &format!("{address}/jobs/far.nomad.hcl")]);
    assert!(code == 0 && out.contains("\"far\""), "{out}{err}");
    let (_, err, code) = run(&address, &["job", "plan", &format!("{address}/none.hcl")]);
    assert!(code == 255 && err.contains("the server responded with 404 Not Found"), "{err}");
}

#[test]
fn an_outdated_check_index_suggests_job_plan() {
    let reason = "Enforcing job modify index 7: job exists with conflicting job modify index: 9";
    let address = serve([remote_job_file(), mock_response("PUT /v1/jobs", "500 Internal Server Error", reason)].into());
    let file = format!("{address}/jobs/far.nomad.hcl");
    let (_, err, code) = run(&address, &["job", "run", "-check-index", "7", &file]);
    let advice = "Run 'nomadctl job plan' again to get the current index";
    assert!(code == 1 && err.ends_with(&format!("{reason}\nJob not updated\n{advice}\n")), "{err}");
}

#[test]
fn waiting_for_a_batch_job_uses_a_blocking_query_on_the_job() {
    let id = "0ccb9ee9-dae0-4f3c-8a51-1f6b7a1f0c11";
    let status_with_index = |index: u64| format!("200 OK\r\nX-Nomad-Index: {index}");
    // The allocation has failed and will not change again. Only the job still changes.
    let responses = [
        remote_job_file(),
        mock_response("PUT /v1/jobs", "200 OK", &format!("{{\"EvalID\": \"{id}\"}}")),
        mock_response(&format!("GET /v1/evaluation/{id}"), "200 OK", r#"{"Status": "complete"}"#),
        mock_response(&format!("GET /v1/evaluation/{id}/allocations"), "200 OK", "[]"),
        mock_response("GET /v1/job/far/allocations", &status_with_index(6), r#"[{"ClientStatus": "failed"}]"#),
        mock_response("GET /v1/job/far", &status_with_index(7), r#"{"Type": "batch", "Status": "pending"}"#),
        mock_response("GET /v1/job/far/allocations?index=6&wait=10s", "400 Bad Request", "of its allocations"),
        mock_response("GET /v1/job/far?index=7&wait=10s", "400 Bad Request", "of the job"),
    ];
    let address = serve(responses.into());
    let (_, err, _) = run(&address, &["job", "run", "-wait", &format!("{address}/jobs/far.nomad.hcl")]);
    assert!(err.contains(": of the job"), "{err}");
}

#[test]
fn wait_reports_that_an_unchanged_finished_batch_job_did_not_run() {
    let id = "0ccb9ee9-dae0-4f3c-8a51-1f6b7a1f0c11";
    let register_body = format!("{{\"EvalID\": \"{id}\", \"EvalCreateIndex\": 9, \"JobModifyIndex\": 5}}");
    for (status, outcome) in [("complete", "succeeded"), ("failed", "failed")] {
        let list_body = format!("[{{\"ClientStatus\": \"{status}\", \"CreateIndex\": 6}}]");
        let responses = [
            remote_job_file(),
            mock_response("PUT /v1/jobs", "200 OK", &register_body),
            mock_response(&format!("GET /v1/evaluation/{id}"), "200 OK", r#"{"Status": "complete"}"#),
            mock_response(&format!("GET /v1/evaluation/{id}/allocations"), "200 OK", "[]"),
            mock_response("GET /v1/job/far/allocations", "200 OK", &list_body),
            mock_response("GET /v1/job/far", "200 OK", r#"{"Type": "batch", "Status": "dead", "JobModifyIndex": 5}"#),
        ];
        let address = serve(responses.into());
        let (out, err, code) = run(&address, &["job", "run", "-wait", &format!("{address}/jobs/far.nomad.hcl")]);
        let expected = format!("Nothing ran: job \"far\" was registered without a change, and had {outcome} before\n");
        assert!(code == 125 && err.contains(&expected) && !out.contains(outcome), "{code}\n{out}\n{err}");
    }
}

#[test]
fn job_run_keeps_monitoring_across_an_agent_restart() {
    let id = "0ccb9ee9-dae0-4f3c-8a51-1f6b7a1f0c11";
    let register_body = format!("{{\"EvalID\": \"{id}\", \"EvalCreateIndex\": 9, \"JobModifyIndex\": 9}}");
    let responses = [
        mock_response("PUT /v1/jobs", "200 OK", &register_body),
        mock_response(&format!("GET /v1/evaluation/{id}"), "200 OK", r#"{"Status": "complete"}"#),
        mock_response(&format!("GET /v1/evaluation/{id}/allocations"), "200 OK", "[]"),
        mock_response("GET /v1/job/far/allocations", "200 OK", r#"[{"ClientStatus": "complete", "CreateIndex": 10}]"#),
        mock_response("GET /v1/job/far", "200 OK", r#"{"Type": "batch", "Status": "dead", "JobModifyIndex": 9}"#),
        remote_job_file(),
    ];
    let address = serve_dropping_first_attempts(responses.into());
    let (out, err, code) = run(&address, &["job", "run", "-wait", &format!("{address}/jobs/far.nomad.hcl")]);
    assert!(code == 0 && out.contains("Job \"far\" succeeded"), "{code}\n{out}\n{err}");
    // Two retries while the evaluation is monitored, and two while waiting for the outcome.
    let count_in_stderr = |text: &str| err.matches(text).count();
    assert_eq!(
        (count_in_stderr("; retrying for up to 10 minutes\n"), count_in_stderr("The agent is responding again\n")),
        (4, 4),
        "{err}"
    );
}

/// Mock responses for a single allocation, `0ccb9ee9`, with a single task.
fn allocation_responses() -> [(String, (String, String)); 2] {
    let id = "0ccb9ee9-dae0-4f3c-8a51-1f6b7a1f0c11";
    let list_body = format!("[{{\"ID\": \"{id}\", \"Namespace\": \"default\"}}]");
    let tasks = r#"{"TaskGroup": "g", "Job": {"TaskGroups": [{"Name": "g", "Tasks": [{"Name": "main"}]}]}}"#;
    let list_response = mock_response("GET /v1/allocations?prefix=0ccb9ee9", "200 OK", &list_body);
    [list_response, mock_response(&format!("GET /v1/allocation/{id}"), "200 OK", tasks)]
}

#[test]
fn exec_in_an_unknown_task_lists_the_tasks() {
    let address = serve(allocation_responses().into());
    let (_, err, code) = run(&address, &["alloc", "exec", "-task", "nope", "0ccb9ee9", "/bin/true"]);
    assert_eq!((err.as_str(), code), ("Could not find task named: nope, found:\n  * main\n", 1));
}

#[test]
fn exec_requests_no_tty_if_stdout_is_a_pipe() {
    let mut responses = Responses::from(allocation_responses());
    let path = "/v1/client/allocation/0ccb9ee9-dae0-4f3c-8a51-1f6b7a1f0c11/exec";
    let request_line = format!("GET {path}?task=main&command=%5B%22id%22%5D&tty=false");
    responses.extend([mock_response(&request_line, "409 Conflict", "")]);
    let terminal = std::fs::OpenOptions::new().read(true).write(true).open("/dev/ptmx").unwrap();
    let mut command = Command::new(env!("CARGO_BIN_EXE_nomadctl"));
    command.args(["alloc", "exec", "0ccb9ee9", "id"]).env_clear().env("NOMAD_ADDR", serve(responses)).stdin(terminal);
    let stderr = String::from_utf8(command.output().unwrap().stderr).unwrap();
    assert!(stderr.contains("response code: 409"), "{stderr}");
}

#[test]
fn template_output_lists_allocations_and_nodes_newest_first() {
    // Servers list them by ID.
    let list_body = r#"[{"ID": "a", "CreateIndex": 7}, {"ID": "b", "CreateIndex": 12}, {"ID": "c", "CreateIndex": 9}]"#;
    let responses = [
        mock_response("GET /v1/jobs?prefix=web", "200 OK", r#"[{"ID": "web"}]"#),
        mock_response("GET /v1/nodes", "200 OK", list_body),
        mock_response("GET /v1/allocations", "200 OK", list_body),
        mock_response("GET /v1/job/web/allocations", "200 OK", list_body),
        mock_response("GET /v1/job/web/summary", "200 OK", "null"),
        mock_response("GET /v1/job/web/evaluations", "200 OK", "null"),
        mock_response("GET /v1/job/web/deployment", "200 OK", "null"),
    ];
    let address = serve(responses.into());
    for args in [
        &["node", "status", "-t", "{{range .}}{{.ID}}{{end}}"][..],
        &["alloc", "status", "-t", "{{range .}}{{.ID}}{{end}}"],
        &["job", "allocs", "-t", "{{range .}}{{.ID}}{{end}}", "web"],
        &["job", "status", "-t", "{{range .}}{{range .Allocations}}{{.ID}}{{end}}{{end}}", "web"],
    ] {
        assert_eq!(run(&address, args), ("bca\n".to_owned(), String::new(), 0), "{args:?}");
    }
}

#[test]
fn server_members_tags_the_leader_and_skips_regions_without_live_servers() {
    let member = |name: &str, status: &str, region: &str, host: &str| {
        let tags = format!(r#"{{"region": "{region}", "rpc_addr": "{host}", "port": "4647"}}"#);
        format!(r#"{{"Name": "{name}", "Addr": "{host}", "Status": "{status}", "Tags": {tags}}}"#)
    };
    let members = [
        member("b", "alive", "global", "10.0.0.2"),
        member("a", "alive", "global", "10.0.0.1"),
        member("old", "left", "east", "10.0.1.1"),
    ];
    let responses = [
        mock_response("GET /v1/agent/members", "200 OK", &format!("{{\"Members\": [{}]}}", members.join(", "))),
        mock_response("GET /v1/status/leader?region=global", "200 OK", "\"10.0.0.2:4647\""),
    ];
    let address = serve(responses.into());
    let output = run(&address, &["server", "members", "-t", "{{range .}}{{.Name}}={{.Tags.Leader}} {{end}}"]);
    assert_eq!(output, ("old=false a=false b=true \n".to_owned(), String::new(), 0));
    let (out, err, code) = run(&address, &["server", "members"]);
    assert!(code == 0 && err.is_empty() && out.contains("old"), "{out}{err}");
}

#[test]
fn agent_info_templates_use_go_field_names() {
    let agent_self = r#"{"config": {}, "member": {"Name": "a.global"}, "stats": {"nomad": {"leader": "true"}}}"#;
    let address = serve([mock_response("GET /v1/agent/self", "200 OK", agent_self)].into());
    let output = run(&address, &["agent-info", "-t", "{{.Member.Name}} {{.Stats.nomad.leader}}"]);
    assert_eq!(output, ("a.global true\n".to_owned(), String::new(), 0));
    assert!(run(&address, &["agent-info", "-json"]).0.contains("\"stats\""));
}

#[test]
fn without_a_leader_list_peers_suggests_stale() {
    let no_leader =
        mock_response("GET /v1/operator/raft/configuration", "500 Internal Server Error", "No cluster leader");
    let (_, err, code) = run(&serve([no_leader].into()), &["operator", "raft", "list-peers"]);
    assert!(code == 1 && err.ends_with(": No cluster leader\nUse -stale to let any server respond\n"), "{err}");
}

#[test]
fn basic_auth_credentials_are_sent_from_the_environment() {
    let (request, _) = capture_request(&["operator", "api", "/v1/jobs"], "Aladdin:open sesame", Stdio::null());
    assert!(request.contains("authorization: Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ==\r\n"), "{request}");
}

#[test]
fn job_read_commands_format_recorded_responses() {
    let Some(responses) = recorded_responses() else { return };
    let address = serve(responses);
    for (args, parts) in [
        (
            &["job", "status", "web"][..],
            &["ID            = web\n", "\nSummary\nTask Group  Queued", "\nAllocations\nID        Node ID"][..],
        ),
        (&["job", "status", "-evals", "-verbose", "web"], &["\nEvaluations\nID", "Node Name"]),
        (&["job", "status", "-json", "web"], &["\"Allocations\"", "\"LatestDeployment\"", "\"Summary\""]),
        (&["job", "history", "-p", "web"], &["Diff        = \n+/- Job: \"web\"\n+/- Task Group: \"g\""]),
        (&["job", "allocs", "web"], &["Task Group  Version  Desired  Status"]),
        (&["job", "deployments", "web"], &["Job ID  Job Version  Status"]),
        (&["job", "deployments", "-latest", "web"], &["Deployed\nTask Group"]),
        (&["job", "inspect", "web"], &["{\n    \"Job\": {\n", "\"ID\": \"web\""]),
        (&["job", "inspect", "-json", "web"], &["\n    \"ID\": \"web\""]),
        (&["job", "inspect", "-t", "{{.ID}} {{len .TaskGroups}}", "web"], &["web 1\n"]),
        (&["job", "scaling-events", "-verbose", "web"], &["Task Group  Count  PrevCount  Error  Message"]),
        (&["status", "-o", "name"], &["\n"]),
    ] {
        let (out, err, code) = run(&address, args);
        assert_eq!(code, 0, "{args:?}: {err}");
        for part in parts {
            assert!(out.contains(part), "{args:?} lacks {part:?}:\n{out}");
        }
    }
}

#[test]
fn an_ambiguous_prefix_lists_the_matches() {
    let Some(responses) = recorded_responses() else { return };
    let address = serve(responses);
    let (out, err, code) = run(&address, &["job", "stop", "api"]);
    let expected = "\
Prefix \"api\" matched multiple jobs

ID       Type     Priority  Status   Submit Date
api-one  service  50        running  2026-11-21T03:10:59Z
";
    assert!(err.starts_with(expected) && out.is_empty(), "{err}");
    assert_eq!(code, 1);
    let (_, err, code) = run(&address, &["job", "inspect", "zzz"]);
    assert_eq!((err.as_str(), code), ("No job(s) with prefix or ID \"zzz\" found\n", 1));
}

#[test]
fn joining_zero_servers_is_an_error() {
    let run_join = |count: u64| {
        let body = format!("{{\"num_joined\": {count}, \"error\": \"\", \"warning\": \"\"}}");
        let address = serve([("PUT /v1/agent/join".to_owned(), ("200 OK".to_owned(), body))].into());
        run(&address, &["server", "join", "10.0.0.1"])
    };
    assert_eq!(run_join(2), ("Joined 2 servers successfully\n".to_owned(), String::new(), 0));
    let (out, err, code) = run_join(0);
    assert!(out.is_empty() && err.starts_with("Error joining: the address is this agent's own") && code == 1, "{err}");
}
