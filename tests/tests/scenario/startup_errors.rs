//! Agent starts that fail, each with a message that names the cause and the next step.

use std::process::{Command, Output};

use nomadd_tests::Agent;
use nomadd_tests::agent::{binary_path, free_port};
use nomadd_tests::cluster::prepare_server;

fn run_agent(arguments: &[&str]) -> Output {
    Command::new(binary_path("nomadd")).arg("agent").args(arguments).output().unwrap()
}

#[track_caller]
fn assert_start_fails(output: &Output, fragments: &[&str]) {
    let printed = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{printed}");
    for fragment in fragments {
        assert!(printed.contains(fragment), "{fragment:?} is missing: {printed}");
    }
    assert!(!printed.contains("panicked"), "{printed}");
}

#[test]
fn a_port_in_use_is_refused() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("agent.hcl");
    std::fs::write(&file, format!("ports {{\n  http = {port}\n}}\n")).unwrap();
    let output = run_agent(&["-dev", &format!("-config={}", file.display())]);
    assert_start_fails(&output, &[&format!("127.0.0.1:{port}"), "in use", "ports.http"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_data_directory_in_use_is_refused() {
    let agent = Agent::with_persistent_state().await;
    let text = std::fs::read_to_string(agent.path().join("agent.hcl")).unwrap();
    let text = text.replace(&format!("http = {}", agent.port), &format!("http = {}", free_port()));
    let second = agent.write_file("second.hcl", &text);
    let output = run_agent(&[&format!("-config={}", second.display())]);
    let data = agent.path().join("data");
    assert_start_fails(&output, &[&data.display().to_string(), "in use"]);
    // The first agent is unaffected.
    assert_eq!(agent.get("/v1/nodes").await[0]["Status"], "ready");
}

#[test]
fn invalid_configuration_is_rejected_with_its_location() {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("agent.hcl");
    let cases = [
        ("server {\n  enabled = \"perhaps\"\n}\n", vec!["agent.hcl:2", "enabled", "perhaps"]),
        ("audit {\n  enabled = true\n}\n", vec!["audit"]),
        ("ports {\n  http = 99999999\n}\n", vec!["agent.hcl:2", "99999999"]),
    ];
    for (text, fragments) in cases {
        std::fs::write(&file, text).unwrap();
        assert_start_fails(&run_agent(&["-dev", &format!("-config={}", file.display())]), &fragments);
    }
    assert_start_fails(&run_agent(&["-dev", "-config=/no/such/file.hcl"]), &["/no/such/file.hcl"]);
    assert_start_fails(&run_agent(&[]), &["server, client or dev mode"]);
}

#[test]
fn an_unwritable_data_directory_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let regular_file = directory.path().join("file");
    std::fs::write(&regular_file, "").unwrap();
    let (http, rpc) = (free_port(), free_port());
    let file = directory.path().join("agent.hcl");
    let text = format!(
        "data_dir = \"{}/data\"\nbind_addr = \"127.0.0.1\"\nports {{\n  http = {http}\n  rpc = {rpc}\n}}\nserver {{\n  enabled = true\n}}\n",
        regular_file.display()
    );
    std::fs::write(&file, text).unwrap();
    assert_start_fails(
        &run_agent(&[&format!("-config={}", file.display())]),
        &[&regular_file.display().to_string(), "data_dir"],
    );
}

#[test]
fn server_fails_to_start_if_start_join_is_unreachable() {
    let unreachable = format!("127.0.0.1:{}", free_port());
    let agent = prepare_server("alone", 1, &format!("  start_join = [\"{unreachable}\"]\n"));
    let output = run_agent(&[&format!("-config={}", agent.path().join("agent.hcl").display())]);
    assert_start_fails(&output, &["cannot join any server in start_join", &unreachable]);
}
