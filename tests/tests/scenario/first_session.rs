//! A Nomad user's first session, command by command, with Debian's redis-server.

use nomadd_tests::ctl::{parse_table, value_for_key};
use nomadd_tests::{Agent, wait_until};
use serde_json::Value;

#[tokio::test(flavor = "multi_thread")]
async fn first_session_commands_succeed() {
    let agent = Agent::dev().await;

    let nodes = parse_table(&agent.ctl(&["node", "status"]).await.expect_ok(), "ID");
    assert_eq!(nodes.len(), 1);
    assert_eq!((nodes[0]["Status"].as_str(), nodes[0]["Eligibility"].as_str()), ("ready", "eligible"));
    let members = parse_table(&agent.ctl(&["server", "members"]).await.expect_ok(), "Name");
    assert_eq!((members[0]["Status"].as_str(), members[0]["Leader"].as_str()), ("alive", "true"));
    assert_eq!(agent.ctl(&["job", "status"]).await.expect_ok().trim(), "No running jobs");

    let written = agent.ctl(&["job", "init", "-short"]).await.expect_ok();
    assert_eq!(written.trim(), "Example job file written to example.nomad.hcl");
    let repeated = agent.ctl(&["job", "init"]).await.expect_code(1);
    assert!(repeated.stderr.contains("already exists"), "{}", repeated.stderr);
    let file = agent.path().join("example.nomad.hcl");
    let text = std::fs::read_to_string(&file).unwrap();
    assert!(text.contains("redis-server"), "the example must run a binary that this host has:\n{text}");
    // The default `min_healthy_time` of 10 s would only slow the test down.
    let text = text.replacen("  group", "  update {\n    min_healthy_time = \"0s\"\n  }\n\n  group", 1);
    std::fs::write(&file, &text).unwrap();
    agent.ctl(&["job", "validate", "example.nomad.hcl"]).await.expect_ok();

    let run = agent.ctl(&["job", "run", "example.nomad.hcl"]).await.expect_ok();
    assert!(run.contains("Monitoring evaluation") && run.contains("finished with status \"complete\""), "{run}");
    assert!(run.contains("Deployment completed successfully"), "{run}");
    let status = agent.ctl(&["job", "status", "example"]).await.expect_ok();
    assert_eq!(value_for_key(&status, "Status"), "running");
    assert_eq!(parse_table(&status, "Task Group")[0]["Running"], "1");

    std::fs::write(&file, text.replace("count = 1", "count = 3")).unwrap();
    let plan = agent.ctl(&["job", "plan", "example.nomad.hcl"]).await.expect_code(1).stdout;
    assert!(
        plan.contains("(2 create, 1 in-place update)") && plan.contains("\"1\" => \"3\" (forces create)"),
        "{plan}"
    );
    assert!(plan.contains("- All tasks successfully allocated."), "{plan}");
    let index = value_for_key(&plan, "Job Modify Index");
    let run = agent.ctl(&["job", "run", "-check-index", &index, "example.nomad.hcl"]).await.expect_ok();
    assert_eq!(run.matches(" created: node").count(), 2, "{run}");
    let outdated = agent.ctl(&["job", "run", "-check-index", &index, "example.nomad.hcl"]).await.expect_code(1);
    assert!(
        outdated
            .stderr
            .contains(&format!("Enforcing job modify index {index}: job exists with conflicting job modify index"))
    );
    assert!(outdated.stderr.contains("Job not updated"), "{}", outdated.stderr);

    let status = agent.ctl(&["job", "status", "example"]).await.expect_ok();
    let allocations = parse_table(&status, "ID        Node ID");
    assert_eq!(allocations.iter().filter(|row| row["Status"] == "running").count(), 3, "{status}");
    let id = allocations[0]["ID"].clone();
    inspect(&agent, &id).await;

    let ports: Vec<u16> = agent.allocations("example").await.iter().map(allocated_port).collect();
    // They count as healthy as soon as they run, which is before they listen.
    wait_until("three redis-servers accept connections", || async {
        if ports.iter().filter(|port| accepts_connections(**port)).count() == 3 { Ok(()) } else { Err(ports.clone()) }
    })
    .await;
    agent.ctl(&["job", "stop", "example"]).await.expect_ok();
    wait_until("the job is dead", || async {
        let status = agent.ctl(&["job", "status", "example"]).await.expect_ok();
        if value_for_key(&status, "Status") == "dead (stopped)"
            && parse_table(&status, "Task Group")[0]["Running"] == "0"
        {
            Ok(())
        } else {
            Err(status)
        }
    })
    .await;
    assert!(!ports.iter().any(|port| accepts_connections(*port)), "a redis-server is still listening");
    agent.ctl(&["job", "stop", "-purge", "example"]).await.expect_ok();
    let purged = agent.ctl(&["job", "status", "example"]).await.expect_code(1);
    assert!(purged.stderr.contains("No job(s) with prefix or ID \"example\" found"), "{}", purged.stderr);
}

/// Inspects one allocation: status, followed logs, and exec.
async fn inspect(agent: &Agent, id: &str) {
    let status = agent.ctl(&["alloc", "status", id]).await.expect_ok();
    assert_eq!(value_for_key(&status, "Client Status"), "running");
    assert_eq!(value_for_key(&status, "Deployment Health"), "healthy");
    assert!(status.contains("Task \"redis\" is \"running\"") && status.contains("Task started by client"), "{status}");
    let address = parse_table(&status, "Label")[0]["Address"].clone();
    assert!(address.contains(':'), "{status}");

    let mut logs = agent.spawn_ctl("logs", &["alloc", "logs", "-f", id]);
    logs.wait_for_output("Ready to accept connections").await;
    let port = address.rsplit(':').next().unwrap();
    let pong =
        agent.ctl(&["alloc", "exec", "-i=false", "-t=false", id, "redis-cli", "-p", port, "ping"]).await.expect_ok();
    assert_eq!(pong.trim(), "PONG");
    let in_shell = ["alloc", "exec", "-i=false", "-t=false", id, "/bin/sh", "-c", "echo $NOMAD_TASK_NAME; exit 3"];
    assert_eq!(agent.ctl(&in_shell).await.expect_code(3).stdout.trim(), "redis");
    // A process that a shell leaves behind keeps the terminal open, but must not block the CLI.
    let leaves_process_behind = "trap '' HUP; sleep 1000 & echo left; exit 4";
    let with_tty = ["alloc", "exec", "-i=false", "-t=true", id, "/bin/sh", "-c", leaves_process_behind];
    assert_eq!(agent.ctl(&with_tty).await.expect_code(4).stdout.trim(), "left");

    // Later output is shown, and Ctrl-C exits with success.
    agent
        .ctl(&[
            "alloc",
            "exec",
            "-i=false",
            "-t=false",
            id,
            "redis-cli",
            "-p",
            port,
            "config",
            "set",
            "loglevel",
            "debug",
        ])
        .await
        .expect_ok();
    logs.wait_for_output("Client closed connection").await;
    logs.interrupt();
    assert_eq!(logs.wait_for_exit().await.code(), Some(0));
}

/// An allocation's first port.
fn allocated_port(allocation: &Value) -> u16 {
    let value = &allocation["AllocatedResources"]["Shared"]["Ports"][0]["Value"];
    value.as_u64().and_then(|port| port.try_into().ok()).unwrap_or_else(|| panic!("no port: {allocation}"))
}

fn accepts_connections(port: u16) -> bool {
    std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
}
