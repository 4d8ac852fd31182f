//! `job logs` by time, from the journals of the hosts that ran the tasks; and task output on a full disk.

use nomadd_api::Request;
use nomadd_tests::lab::{Booted, Lab, on_hosts};
use nomadd_tests::until;
use serde_json::{Value, json};

use super::units::{AGENT, boot, job, register, until_status};

/// A shell function that blocks until the test creates a file.
const AWAIT: &str = "await() { until [ -e /lab/own/$1 ]; do sleep 0.1; done; }";

#[test]
fn job_logs_by_time_come_from_the_journal_of_the_host_that_ran_the_task() {
    on_hosts(by_time);
}

async fn by_time(lab: Lab) {
    let first = boot(&lab, AGENT).await;
    let second = Booted::boot(&lab, "second").await;
    let client = AGENT.replace("server {\n  enabled = true\n}\n", "");
    let servers = format!("client {{\n  servers = [\"{}:4647\"]", first.address());
    second.start_agent(&client.replace("client {", &servers)).await;
    until("both nodes are ready", || async {
        let nodes = first.get("/v1/nodes").await?;
        let ready = nodes.as_array().into_iter().flatten().filter(|node| node["Status"] == "ready").count();
        if ready == 2 { Ok(()) } else { Err(format!("{nodes}; {}", second.agent_log().await)) }
    })
    .await;
    let nodes = first.get("/v1/nodes").await.unwrap();
    let other = nodes.as_array().unwrap().iter().find(|node| node["Address"] == second.address()).unwrap();
    let pin_to_second = |mut job: Value| {
        job["Job"]["Constraints"] = json!([{ "LTarget": "${node.unique.id}", "RTarget": other["ID"], "Operand": "=" }]);
        job
    };
    let ctl = async |arguments: &[&str]| {
        let mut all = vec!["nomadctl", "job", "logs"];
        all.extend(arguments);
        first.run(&all).await
    };

    // A job of the same name in another namespace, whose lines must not appear.
    first.run(&["nomadctl", "namespace", "apply", "other"]).await.ok();
    let mut foreign = pin_to_second(job("web", "batch", &[("t", "echo of another namespace")]));
    foreign["Job"]["Namespace"] = json!("other");
    register(&first, &foreign).await;
    let arrived = async |arguments: &[&str], count: usize| {
        until("the lines are in the journal of the other host", || async {
            let all = ctl(arguments).await;
            if all.out.lines().count() == count { Ok(all.out) } else { Err(all) }
        })
        .await
    };
    // Writes each line after the previous one has arrived, so that their timestamps differ.
    let script = format!("{AWAIT}; echo early; await bad; echo bad >&2; await late; echo late");
    register(&first, &pin_to_second(job("web", "batch", &[("t", &*script)]))).await;
    for (count, next) in [(1, "bad"), (2, "late")] {
        arrived(&["-journal", "web"], count).await;
        std::fs::write(second.path(next), "").unwrap();
    }
    until_status(&first, "web", "complete").await;
    let printed = arrived(&["-journal", "web"], 3).await;
    arrived(&["-journal", "-namespace=other", "web"], 1).await;
    let line = |text: &str| printed.lines().find(|line| line.ends_with(text)).unwrap_or_else(|| panic!("{printed}"));
    assert!(line(" t | early") < line(" t ! bad") && line(" t ! bad") < line(" t | late"), "{printed}");
    let late = line("late").split(' ').next().unwrap().to_owned();

    let texts = async |arguments: &[&str]| {
        let out = ctl(arguments).await.ok();
        out.lines().map(|line| line.rsplit(' ').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    assert_eq!(texts(&[&format!("-since={late}"), "web"]).await, ["late"]);
    assert_eq!(texts(&["-until", &late, "web"]).await, ["early", "bad"]);
    assert_eq!(texts(&["--since", "1h", "--grep", "^(bad|late)$", "web"]).await, ["bad", "late"]);
    assert_eq!(texts(&["-since=1h", "-stderr", "web"]).await, ["bad"]);
    assert_eq!(texts(&["-since=1h", "-n", "1", "web"]).await, ["late"]);
    assert_eq!(texts(&["-journal", "-namespace=other", "web"]).await, ["namespace"]);
    assert!(texts(&["-since=1h", "-task=other", "web"]).await.is_empty());
    let files = ctl(&["-grep", "LATE|(?i)BAD", "web"]).await.ok();
    assert!(files.ends_with(" t ! bad\n") && files.lines().count() == 1, "{files}");

    // New lines are followed until the job finishes.
    let script = format!("{AWAIT}; echo one; await followed; echo two; await read");
    register(&first, &pin_to_second(job("goes-on", "batch", &[("t", &*script)]))).await;
    until_status(&first, "goes-on", "running").await;
    let followed = || std::fs::read_to_string(first.path("followed.out")).unwrap_or_default();
    let drive_task = async {
        until("journalctl follows the log", || async {
            let reader = second.run(&["pgrep", "-f", "journalctl.*--follow"]).await;
            if reader.code == 0 { Ok(()) } else { Err(reader) }
        })
        .await;
        std::fs::write(second.path("followed"), "").unwrap();
        until("both lines are followed", || async {
            if followed().lines().count() == 2 { Ok(()) } else { Err(followed()) }
        })
        .await;
        std::fs::write(second.path("read"), "").unwrap();
    };
    tokio::join!(first.sh("nomadctl job logs -f -since=1h goes-on >/lab/own/followed.out"), drive_task);
    assert!(followed().lines().map(|line| line.rsplit(' ').next().unwrap()).eq(["one", "two"]), "{}", followed());

    // Without its journal, the other host reports that, and where the lines can be found.
    second.sh("systemctl stop systemd-journald.socket systemd-journald-dev-log.socket systemd-journald").await;
    second.sh("rm -f /run/systemd/journal/socket").await;
    let refused = ctl(&["-since=1h", "web"]).await.code(1).err;
    assert!(refused.contains("this host has no journal"), "{refused}");
    assert!(refused.contains("'nomadctl job logs web' shows the log files"), "{refused}");
}

#[test]
fn a_full_disk_removes_old_logs_then_drops_lines_and_emits_an_event() {
    on_hosts(full);
}

async fn full(lab: Lab) {
    let host = Booted::boot(&lab, "host").await;
    host.sh("mkdir /lab/full && mount -t tmpfs -o size=24m tmpfs /lab/full").await;
    host.start_agent(&AGENT.replace("client {", "client {\n  alloc_dir = \"/lab/full\"")).await;
    until("the node is ready", || async {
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
    let allocation = until_status(&host, "floods", "running").await;
    let id = allocation["ID"].as_str().unwrap();
    until("an event reports the lost output while the task runs", || async {
        let found = host.get(&format!("/v1/allocation/{id}")).await?.to_string();
        let reported = found.contains("of output could not be written to the log files so far: the disk is full");
        if reported { Ok(()) } else { Err(found) }
    })
    .await;
    let files = format!("/lab/full/{id}/alloc/logs");
    let left = host.sh(&format!("ls {files}")).await;
    assert!(!left.contains("t.stdout.0\n"), "the oldest file is removed first: {left}");
    let data = format!("/lab/full/{id}/alloc/data");
    host.sh(&format!("touch {data}/enough")).await;
    until("logging resumes with a marker for the lost output", || async {
        let end = host.sh(&format!("rm -f {data}/filler; cat {files}/t.stdout.* | grep -v '^1'; true")).await;
        let marked = end.contains("bytes) of this log could not be written]\n") && end.ends_with("\ngoes on\n");
        if marked { Ok(()) } else { Err(end) }
    })
    .await;
    let _: Value = host.ask(Request::delete("/v1/job/floods")).await.unwrap();
}
