//! The third-party example in `../shared/scenarios/hello`: one server and two clients with separate ports on one lab
//! host (a test host in Linux namespaces), and a docker job with the legacy task-level `network` block. Only the
//! image's registry is replaced.

use nomadd_tests::ctl::parse_table;
use nomadd_tests::image::Registry;
use nomadd_tests::lab::{Lab, with_lab};
use nomadd_tests::{scenarios, wait_until};

/// Installs a fake http-echo that accepts the real one's arguments.
const HTTP_ECHO_SCRIPT: &str = r#"mkdir www; cat > http-echo <<'END'
#!/bin/sh
while [ $# -gt 1 ]; do
  case $1 in -listen) port=${2#*:} ;; -text) echo "$2" > /www/index.html ;; esac
  shift 2
done
echo "[INFO] server is listening on :$port" >&2
httpd -f -vv -p $port -h /www &
trap "kill $!; exit 0" TERM
wait
END
chmod +x http-echo"#;

#[test]
fn hello_runs_with_three_agents_on_one_host() {
    with_lab(hello);
}

async fn hello(lab: Lab) {
    let files = ["server.hcl", "client1.hcl", "client2.hcl", "hello.nomad"];
    let texts = files.map(|name| scenarios::read_scenario(&format!("hello/{name}")));
    let [Some(server), Some(client1), Some(client2), Some(job)] = texts else { return };
    let host = lab.add_host("laptop");
    let registry = Registry::start_in(host.netns_path()).await;
    let image = registry.push("hashicorp/http-echo", HTTP_ECHO_SCRIPT, &["--config.entrypoint", "/http-echo"]);
    let job = job.replace("\"hashicorp/http-echo\"", &format!("\"{image}\""));
    for (agent, text) in [("server1", server), ("client1", client1), ("client2", client2)] {
        host.write_file(&format!("{agent}.hcl"), &text);
        host.start_agent(agent, &format!("-config={agent}.hcl"));
    }
    wait_until("both clients are ready", || async {
        let status_output = host.ctl(&["node", "status"]).await;
        let nodes = status_output.rows("ID");
        let ready = nodes.iter().filter(|row| row["Status"] == "ready").count();
        if ready == 2 { Ok(()) } else { Err(format!("{status_output:?} {}", host.log("client1"))) }
    })
    .await;

    host.write_file("hello.nomad", &job);
    let run_output = host.ctl(&["run", "hello.nomad"]).await;
    let output = format!("{}{}", run_output.stdout, run_output.stderr);
    assert_eq!(run_output.code, 0, "{output}");
    assert!(
        output.contains("mbits") || output.to_lowercase().contains("deprecated"),
        "no warning about the old block: {output}"
    );
    let status_output = host.ctl(&["job", "status", "hello"]).await.expect_ok();
    let rows = parse_table(status_output.split("Allocations\n").last().unwrap(), "ID");
    let id = &rows.iter().find(|row| row["Status"] == "running").unwrap()["ID"];
    let body = wait_until("the service responds", || async {
        let response = host.run(&["curl", "-sS", "http://10.77.0.1:5678/"]).await;
        if response.code == 0 { Ok(response.stdout) } else { Err(response.stderr) }
    })
    .await;
    assert_eq!(body, "hello\n");
    wait_until("addresses, usage and events are shown", || async {
        let status = host.ctl(&["alloc", "status", id]).await.expect_ok();
        let expected = ["Task Resources", "10.77.0.1:5678", "Recent Events", "Downloading image", "Started"];
        let has_usage = status.lines().any(|line| line.contains("iB/128 MiB") && !line.contains(" 0 B/128 MiB"));
        if expected.iter().all(|fragment| status.contains(fragment)) && has_usage { Ok(()) } else { Err(status) }
    })
    .await;
    wait_until("the request is logged", || async {
        let logs = host.ctl(&["alloc", "logs", "-stderr", id]).await.expect_ok();
        let is_logged = logs.starts_with("[INFO] server is listening on :5678\n") && logs.contains("url:/");
        if is_logged { Ok(()) } else { Err(logs) }
    })
    .await;

    host.ctl(&["stop", "hello"]).await.expect_ok();
    wait_until("the port is closed", || async {
        let response = host.run(&["curl", "-sS", "http://10.77.0.1:5678/"]).await;
        if response.code == 0 { Err(response.stdout) } else { Ok(()) }
    })
    .await;
    let status_output = host.ctl(&["job", "status", "hello"]).await.expect_ok();
    assert!(status_output.contains("dead (stopped)"), "{status_output}");
    for client in ["client1", "client2"] {
        wait_until("the container root file systems are removed", || async {
            let remaining =
                host.sh(&format!("ls /tmp/{client}/images/roots; grep /tmp/{client}/images /proc/mounts; true"));
            if remaining.is_empty() { Ok(()) } else { Err(remaining) }
        })
        .await;
    }
}
