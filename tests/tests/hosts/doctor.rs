//! `nomadctl doctor` on a lab host (a test host in Linux namespaces): without an agent, with one, with its port in use,
//! with a world-readable secret.

use nomadd_tests::lab::{Lab, with_lab};
use nomadd_tests::wait_until;
use serde_json::Value;

const AGENT_CONFIG: &str = "data_dir = \"/tmp/data\"\nserver {\n  enabled = true\n}\nclient {\n  enabled = true\n}\n";
const DOCTOR_ARGS: [&str; 2] = ["doctor", "-config=/tmp/agent.hcl"];

#[test]
fn doctor_reports_problems_and_their_remedies() {
    with_lab(doctor);
}

async fn doctor(lab: Lab) {
    let host = lab.add_host("patient");
    // A tmpfs makes the fsync check fast, regardless of other load on the machine.
    host.mount_tmpfs("/tmp/data", 512);
    host.write_file("agent.hcl", AGENT_CONFIG);
    let output = host.ctl(&DOCTOR_ARGS).await.expect_code(0).stdout;
    for expected in [
        "ok       kernel         Linux ",
        "ok       overlayfs      available",
        "ok       seccomp        available",
        "ok       cni            bridge support and the CNI plugins are available",
        "ok       iptables       iptables v",
        "ok       ports          http 0.0.0.0:4646 is free",
        "ok       configuration  /tmp/agent.hcl is valid",
        "ok       fsync          a synced write to /tmp/data takes ",
        "\n0 problems, ",
    ] {
        assert!(output.contains(expected), "no {expected:?} in:\n{output}");
    }
    assert!(!output.contains('\u{1b}'), "colours in a pipe: {output}");

    let pid = host.sh("setsid python3 -m http.server 4646 </dev/null >/dev/null 2>&1 & echo $!");
    wait_until("the port is held", || async {
        let listeners = host.sh("ss -ltnH 'sport = 4646'");
        if listeners.is_empty() { Err("not yet") } else { Ok(()) }
    })
    .await;
    let output = host.ctl(&DOCTOR_ARGS).await.expect_code(1).stdout;
    let in_use_line = format!("problem  ports          http 0.0.0.0:4646 is in use: process {} (python3)", pid.trim());
    assert!(output.contains(&in_use_line) && output.contains("repair: stop that process"), "{output}");
    let json = host.ctl(&[DOCTOR_ARGS[0], DOCTOR_ARGS[1], "-json"]).await.expect_code(1).stdout;
    let response: Value = serde_json::from_str(&json).unwrap();
    let problems: Vec<&Value> =
        response["Findings"].as_array().unwrap().iter().filter(|finding| finding["Verdict"] == "problem").collect();
    assert_eq!((problems.len(), &response["ExitCode"]), (1, &Value::from(1)), "{problems:?}");
    host.sh(&format!("kill {}", pid.trim()));
    wait_until("the port is free", || async {
        let listeners = host.sh("ss -ltnH 'sport = 4646'");
        if listeners.is_empty() { Ok(()) } else { Err(listeners) }
    })
    .await;

    host.start_agent("agent", "-config=/tmp/agent.hcl");
    wait_until("the agent responds", || host.get("/v1/agent/health")).await;
    let output = host.ctl(&DOCTOR_ARGS).await.expect_code(0).stdout;
    for port in ["http 0.0.0.0:4646: the agent, process ", "rpc 0.0.0.0:4647: the agent, process "] {
        assert!(output.contains(port), "no {port:?} in:\n{output}");
    }

    host.write_file(
        "agent.hcl",
        &AGENT_CONFIG.replace("server {", "server {\n  encrypt = \"cg8StVXbQJ0gPvMd9o7yrg==\""),
    );
    host.sh("chmod 644 /tmp/agent.hcl && chmod 755 /tmp");
    let output = host.ctl(&DOCTOR_ARGS).await.expect_code(1).stdout;
    assert!(output.contains("repair: chmod o-rwx /tmp/agent.hcl") && !output.contains("cg8StVXb"), "{output}");
    host.write_file("agent.hcl", "data_dir = 7\n");
    let output = host.ctl(&DOCTOR_ARGS).await.expect_code(1).stdout;
    assert!(output.contains("problem  configuration") && output.contains("agent.hcl:1:"), "{output}");
    let output = host.ctl(&["doctor", "-config=/nowhere"]).await.expect_code(2).stdout;
    assert!(output.contains("unknown  configuration"), "{output}");
}
