//! `job logs` with time filters, served from the journals of the hosts that ran the tasks; and task output on a full
//! disk.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge. `/lab/own` is a host's directory that the test
//! can access too.

use nomadd_api::Request;
use nomadd_tests::lab::{Lab, SystemdHost, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

use super::units::{AGENT_CONFIG, boot_with_agent, job, register, wait_for_alloc_status};

/// A shell function that blocks until the test creates a file.
const AWAIT_FUNCTION: &str = "await() { until [ -e /lab/own/$1 ]; do sleep 0.1; done; }";

#[test]
fn job_logs_by_time_come_from_the_journal_of_the_host_that_ran_the_task() {
    with_lab(logs_by_time);
}

async fn logs_by_time(lab: Lab) {
    let first = boot_with_agent(&lab, AGENT_CONFIG).await;
    let second = SystemdHost::boot(&lab, "second").await;
    let client = AGENT_CONFIG.replace("server {\n  enabled = true\n}\n", "");
    let servers = format!("client {{\n  servers = [\"{}:4647\"]", first.address());
    second.start_agent(&client.replace("client {", &servers)).await;
    wait_until("both nodes are ready", || async {
        let nodes = first.get("/v1/nodes").await?;
        let ready = nodes.as_array().into_iter().flatten().filter(|node| node["Status"] == "ready").count();
        if ready == 2 { Ok(()) } else { Err(format!("{nodes}; {}", second.agent_log().await)) }
    })
    .await;
    let nodes = first.get("/v1/nodes").await.unwrap();
    let second_node = nodes.as_array().unwrap().iter().find(|node| node["Address"] == second.address()).unwrap();
    let constrain_to_second = |mut job: Value| {
        job["Job"]["Constraints"] =
            json!([{ "LTarget": "${node.unique.id}", "RTarget": second_node["ID"], "Operand": "=" }]);
        job
    };
    let job_logs = async |arguments: &[&str]| {
        let mut command = vec!["nomadctl", "job", "logs"];
        command.extend(arguments);
        first.run(&command).await
    };

    // A job of the same name in another namespace, whose lines must not appear.
    first.run(&["nomadctl", "namespace", "apply", "other"]).await.expect_ok();
    let mut other_namespace_job = constrain_to_second(job("web", "batch", &[("t", "echo of another namespace")]));
    other_namespace_job["Job"]["Namespace"] = json!("other");
    register(&first, &other_namespace_job).await;
    let wait_for_lines = async |arguments: &[&str], count: usize| {
        wait_until("the lines are in the journal of the other host", || async {
            let command = job_logs(arguments).await;
            if command.stdout.lines().count() == count { Ok(command.stdout) } else { Err(command) }
        })
        .await
    };
    // Writes each line after the previous one has arrived, so that their timestamps differ.
    let script = format!("{AWAIT_FUNCTION}; echo early; await bad; echo bad >&2; await late; echo late");
    register(&first, &constrain_to_second(job("web", "batch", &[("t", &*script)]))).await;
    for (count, next) in [(1, "bad"), (2, "late")] {
        wait_for_lines(&["-journal", "web"], count).await;
        std::fs::write(second.path(next), "").unwrap();
    }
    wait_for_alloc_status(&first, "web", "complete").await;
    let output = wait_for_lines(&["-journal", "web"], 3).await;
    wait_for_lines(&["-journal", "-namespace=other", "web"], 1).await;
    let line = |text: &str| output.lines().find(|line| line.ends_with(text)).unwrap_or_else(|| panic!("{output}"));
    assert!(line(" t | early") < line(" t ! bad") && line(" t ! bad") < line(" t | late"), "{output}");
    let late_timestamp = line("late").split(' ').next().unwrap().to_owned();

    let messages = async |arguments: &[&str]| {
        let out = job_logs(arguments).await.expect_ok();
        out.lines().map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(messages(&[&format!("-since={late_timestamp}"), "web"]).await, ["late"]);
    assert_eq!(messages(&["-until", &late_timestamp, "web"]).await, ["early", "bad"]);
    assert_eq!(messages(&["--since", "1h", "--grep", "^(bad|late)$", "web"]).await, ["bad", "late"]);
    assert_eq!(messages(&["-since=1h", "-stderr", "web"]).await, ["bad"]);
    assert_eq!(messages(&["-since=1h", "-n", "1", "web"]).await, ["late"]);
    assert_eq!(messages(&["-journal", "-namespace=other", "web"]).await, ["namespace"]);
    assert!(messages(&["-since=1h", "-task=other", "web"]).await.is_empty());
    let log_file_output = job_logs(&["-grep", "LATE|(?i)BAD", "web"]).await.expect_ok();
    assert!(log_file_output.ends_with(" t ! bad\n") && log_file_output.lines().count() == 1, "{log_file_output}");

    // New lines are followed until the job finishes.
    let script = format!("{AWAIT_FUNCTION}; echo one; await followed; echo two; await read");
    register(&first, &constrain_to_second(job("goes-on", "batch", &[("t", &*script)]))).await;
    wait_for_alloc_status(&first, "goes-on", "running").await;
    let followed_output = || std::fs::read_to_string(first.path("followed.out")).unwrap_or_default();
    let drive_task = async {
        wait_until("journalctl follows the log", || async {
            let reader = second.run(&["pgrep", "-f", "journalctl.*--follow"]).await;
            if reader.code == 0 { Ok(()) } else { Err(reader) }
        })
        .await;
        std::fs::write(second.path("followed"), "").unwrap();
        wait_until("both lines are followed", || async {
            if followed_output().lines().count() == 2 { Ok(()) } else { Err(followed_output()) }
        })
        .await;
        std::fs::write(second.path("read"), "").unwrap();
    };
    tokio::join!(first.sh("nomadctl job logs -f -since=1h goes-on >/lab/own/followed.out"), drive_task);
    assert!(
        followed_output().lines().map(|line| line.rsplit(' ').next().unwrap()).eq(["one", "two"]),
        "{}",
        followed_output()
    );

    // Without its journal, the other host reports that, and where the lines can be found.
    second.sh("systemctl stop systemd-journald.socket systemd-journald-dev-log.socket systemd-journald").await;
    second.sh("rm -f /run/systemd/journal/socket").await;
    let error = job_logs(&["-since=1h", "web"]).await.expect_code(1).stderr;
    assert!(error.contains("this host has no journal"), "{error}");
    assert!(error.contains("'nomadctl job logs web' shows the log files"), "{error}");
}

#[test]
fn a_full_disk_removes_old_logs_then_drops_lines_and_emits_an_event() {
    with_lab(full_disk);
}

async fn full_disk(lab: Lab) {
    let host = SystemdHost::boot(&lab, "host").await;
    host.sh("mkdir /lab/full && mount -t tmpfs -o size=24m tmpfs /lab/full").await;
    host.start_agent(&AGENT_CONFIG.replace("client {", "client {\n  alloc_dir = \"/lab/full\"")).await;
    wait_until("the node is ready", || async {
        let nodes = host.get("/v1/nodes").await?;
        if nodes[0]["Status"] == "ready" { Ok(()) } else { Err(host.agent_log().await) }
    })
    .await;
    // A few files of a megabyte; then the task fills the disk, including the space that rotation frees.
    let script = "seq 1000000 1500000; cd $NOMAD_ALLOC_DIR/data\n\
        (until [ -e enough ]; do cat /dev/zero >>filler; done) 2>/dev/null &\n\
        until [ -e enough ]; do seq 1000000 1010000; done; wait\n\
        while [ -e filler ]; do sleep 0.1; done; while sleep 0.1; do echo goes on; done";
    let mut body = job("floods", "service", &[("t", script)]);
    let task = &mut body["Job"]["TaskGroups"][0]["Tasks"][0];
    task["LogConfig"] = json!({ "MaxFiles": 9, "MaxFileSizeMB": 1 });
    // The disk is a tmpfs, so writes count as the task's memory.
    task["Resources"] = json!({ "CPU": 50, "MemoryMB": 200 });
    register(&host, &body).await;
    let allocation = wait_for_alloc_status(&host, "floods", "running").await;
    let id = allocation["ID"].as_str().unwrap();
    wait_until("an event reports the lost output while the task runs", || async {
        let found = host.get(&format!("/v1/allocation/{id}")).await?.to_string();
        let reported = found.contains("of output could not be written to the log files so far: the disk is full");
        if reported { Ok(()) } else { Err(found) }
    })
    .await;
    let log_dir = format!("/lab/full/{id}/alloc/logs");
    let remaining = host.sh(&format!("ls {log_dir}")).await;
    assert!(!remaining.contains("t.stdout.0\n"), "the oldest file is removed first: {remaining}");
    let data_dir = format!("/lab/full/{id}/alloc/data");
    host.sh(&format!("touch {data_dir}/enough")).await;
    wait_until("logging resumes with a marker for the lost output", || async {
        let log_tail =
            host.sh(&format!("rm -f {data_dir}/filler; cat {log_dir}/t.stdout.* | grep -v '^1'; true")).await;
        let has_marker =
            log_tail.contains("bytes) of this log could not be written]\n") && log_tail.ends_with("\ngoes on\n");
        if has_marker { Ok(()) } else { Err(log_tail) }
    })
    .await;
    let _: Value = host.call(Request::delete("/v1/job/floods")).await.unwrap();
}
