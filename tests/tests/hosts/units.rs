//! Tasks as systemd units, on a host booted with systemd, with the agent as the packages install it. The main process
//! of a task's unit is its executor, the per-task monitor process.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge. `/lab/own` is a host's directory that the test
//! can access too.

use std::collections::BTreeMap;

use nomadd_api::Request;
use nomadd_tests::lab::{Lab, SystemdHost, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

pub const AGENT_CONFIG: &str = "server {\n  enabled = true\n}\nclient {\n  enabled = true\n  supervisor = \"systemd\"\n}\n\
    plugin \"raw_exec\" {\n  config {\n    enabled = true\n  }\n}\n";

/// A job with one group of these tasks, each a shell script.
pub fn job(id: &str, job_type: &str, tasks: &[(&str, &str)]) -> Value {
    let task = |(name, script): &(&str, &str)| {
        json!({
            "Name": name, "Driver": "raw_exec", "KillTimeout": 1_000_000_000_u64,
            "Config": { "command": "/bin/sh", "args": ["-c", script] },
            "Resources": { "CPU": 50, "MemoryMB": 32 },
            "LogConfig": { "MaxFiles": 1, "MaxFileSizeMB": 1 },
        })
    };
    json!({ "Job": {
        "ID": id, "Name": id, "Type": job_type, "Datacenters": ["*"],
        "TaskGroups": [{
            "Name": "g", "Count": 1,
            "RestartPolicy": { "Attempts": 0, "Mode": "fail", "Interval": 60_000_000_000_u64, "Delay": 1_000_000_000 },
            "ReschedulePolicy": { "Attempts": 0, "Unlimited": false },
            "EphemeralDisk": { "SizeMB": 10 },
            "Tasks": tasks.iter().map(task).collect::<Vec<_>>(),
        }],
    } })
}

/// Percent-encodes a URL path segment.
fn percent_encode(text: &str) -> String {
    let is_unreserved = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
    text.bytes()
        .map(|byte| if is_unreserved(&byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") })
        .collect()
}

pub async fn boot_with_agent(lab: &Lab, agent_config: &str) -> SystemdHost {
    let host = SystemdHost::boot(lab, "host").await;
    host.start_agent(agent_config).await;
    wait_until("the node is ready", || async {
        let nodes = host.get("/v1/nodes").await?;
        if nodes[0]["Status"] == "ready" { Ok(()) } else { Err(format!("{nodes}; {}", host.agent_log().await)) }
    })
    .await;
    host
}

pub async fn register(host: &SystemdHost, job: &Value) {
    let response: Value = host.call(Request::put("/v1/jobs").json(job).unwrap()).await.unwrap();
    assert!(response["EvalID"].as_str().is_some_and(|id| !id.is_empty()), "{response}");
}

/// Waits until the only allocation of a job has this status, and returns it.
pub async fn wait_for_alloc_status(host: &SystemdHost, job_id: &str, status: &str) -> Value {
    wait_until(&format!("{job_id} is {status}"), || async {
        let stubs = host.get(&format!("/v1/job/{}/allocations", percent_encode(job_id))).await?;
        match stubs.as_array().and_then(|stubs| stubs.iter().find(|stub| stub["ClientStatus"] == status)) {
            Some(stub) => Ok(stub.clone()),
            None => Err(format!("{stubs}; {}", host.agent_log().await)),
        }
    })
    .await
}

/// A task's most recent event of this type.
pub fn last_event<'a>(allocation: &'a Value, task: &str, kind: &str) -> &'a Value {
    let events = allocation["TaskStates"][task]["Events"].as_array().unwrap();
    events.iter().rev().find(|event| event["Type"] == kind).unwrap_or_else(|| panic!("no {kind}: {allocation}"))
}

/// The first twelve digits of an allocation's id.
fn short_id(allocation: &Value) -> String {
    allocation["ID"].as_str().unwrap().chars().filter(char::is_ascii_alphanumeric).take(12).collect()
}

/// Waits until a task has exactly one unit, and returns its name. An allocation is running as soon as one of its tasks
/// is.
pub async fn wait_for_unit(host: &SystemdHost, allocation: &Value, task: &str) -> String {
    let id_prefix = short_id(allocation);
    wait_until("a task has its unit", || async {
        let mut found = Vec::new();
        for unit in host.task_units().await {
            let fields = host.unit_property(&unit, "LogExtraFields").await;
            if unit.contains(&id_prefix) && fields.split(' ').any(|field| field == format!("NOMAD_TASK={task}")) {
                found.push(unit);
            }
        }
        match found.as_slice() {
            [unit] => Ok(unit.clone()),
            _ => Err(format!("units of {task} in {id_prefix}: {found:?}")),
        }
    })
    .await
}

#[test]
fn a_task_is_a_unit_with_its_limits_and_its_exit_is_reported() {
    with_lab(limits_and_exits);
}

async fn limits_and_exits(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    register(&host, &job("web", "service", &[("server", "exec sleep 100000")])).await;
    let allocation = wait_for_alloc_status(&host, "web", "running").await;
    let unit = wait_for_unit(&host, &allocation, "server").await;
    assert_eq!(unit, format!("web.g.server.{}.0.service", short_id(&allocation)));
    let slice = format!("nomad-{}.slice", short_id(&allocation));
    assert_eq!(host.unit_property(&unit, "Slice").await, slice);
    // The slice's weight follows its tasks' CPU: 1024 MHz is a weight of 100.
    assert_eq!(host.unit_property(&slice, "CPUWeight").await, "4");
    assert_eq!(host.unit_property(&unit, "MemoryMax").await, (32 << 20).to_string());
    let description = host.unit_property(&unit, "Description").await;
    assert!(description.contains("task server of web.g") && description.contains(allocation["ID"].as_str().unwrap()));
    // The limits as the kernel reports them for the process.
    let path = host.unit_property(&unit, "ControlGroup").await;
    let read_limit_command = format!(
        "cat /sys/fs/cgroup/memory{path}/memory.limit_in_bytes 2>/dev/null || cat /sys/fs/cgroup{path}/memory.max"
    );
    assert_eq!(host.sh(&read_limit_command).await.trim(), (32 << 20).to_string());
    let first_pid = format!("$(cat $(find /sys/fs/cgroup -path '*{path}/task/cgroup.procs') | head -n1)");
    let inspect_command = format!("pid={first_pid}; tr '\\0' ' ' </proc/$pid/cmdline; cat /proc/$pid/cgroup; true");
    let process_info = wait_until("the shell has exec'd the command", || async {
        let output = host.sh(&inspect_command).await;
        if output.starts_with("sleep 100000") { Ok(output) } else { Err(output) }
    })
    .await;
    let memory_cgroup = process_info.lines().find(|line| line.contains(":memory:")).map_or(&*process_info, |line| line);
    assert!(memory_cgroup.contains(&unit), "the task is not in its unit: {process_info}");
    // Neither the command nor the environment is in the unit.
    let unit_properties = host.sh(&format!("systemctl show {unit}; systemctl cat {unit}")).await;
    assert!(
        !unit_properties.contains("sleep 100000") && !unit_properties.contains("NOMAD_ALLOC_DIR"),
        "{unit_properties}"
    );

    let exits = [
        ("seven", "exit 7", 7, 0, false),
        ("killed", "kill -KILL $$", 137, 9, false),
        ("oom", "head -c 200M /dev/zero | tail", 137, 9, true),
    ];
    for (id, script, ..) in exits {
        register(&host, &job(id, "batch", &[("t", script)])).await;
    }
    for (id, _, code, signal, out_of_memory) in exits {
        let allocation = wait_for_alloc_status(&host, id, "failed").await;
        let details = &last_event(&allocation, "t", "Terminated")["Details"];
        let reported = (details["exit_code"].as_str(), details["oom_killed"].as_str());
        let oom = out_of_memory.to_string();
        // A shell exits with 137 when the kernel kills its child.
        assert_eq!(reported, (Some(&*code.to_string()), Some(&*oom)), "{id}: {details}");
        if id == "killed" {
            assert_eq!(details["signal"], signal.to_string(), "{details}");
        }
    }

    // Far more concurrent starts than D-Bus calls may be in flight.
    let mut many = job("many", "batch", &[("t", "true")]);
    many["Job"]["TaskGroups"][0]["Count"] = json!(150);
    many["Job"]["TaskGroups"][0]["Tasks"][0]["Resources"] = json!({ "CPU": 1, "MemoryMB": 10 });
    register(&host, &many).await;
    wait_until("all allocations are complete", || async {
        let allocations = host.get("/v1/job/many/allocations").await?;
        let count = |status: &str| {
            allocations.as_array().into_iter().flatten().filter(|stub| stub["ClientStatus"] == status).count()
        };
        assert_eq!(count("failed"), 0, "{allocations}");
        if count("complete") == 150 { Ok(()) } else { Err(format!("{} complete", count("complete"))) }
    })
    .await;

    // The task ignores its signal, so it is killed after its timeout, and its unit and slice are removed.
    let script = "trap '' INT TERM; touch /lab/own/ignores; while :; do sleep 1; done";
    register(&host, &job("stubborn", "service", &[("t", script)])).await;
    let stubborn = wait_for_alloc_status(&host, "stubborn", "running").await;
    wait_until("the task ignores signals", || async {
        if host.path("ignores").exists() { Ok(()) } else { Err("not yet") }
    })
    .await;
    let id = stubborn["ID"].as_str().unwrap();
    let _: Value = host.call(Request::delete("/v1/job/stubborn")).await.unwrap();
    wait_until("the stubborn task is killed", || async {
        let allocation = host.get(&format!("/v1/allocation/{id}")).await?;
        let state = &allocation["TaskStates"]["t"];
        if state["State"] != "dead" {
            return Err(state.to_string());
        }
        let details = &last_event(&allocation, "t", "Terminated")["Details"];
        assert_eq!(details["signal"], "9");
        assert_eq!(details["exit_message"], "killed: it did not exit within its kill_timeout");
        Ok(())
    })
    .await;
    wait_until("only the unit and the slice of web are left", || async {
        let slices = host.sh("systemctl list-units --all --plain --no-legend 'nomad-*.slice'").await;
        let units = host.task_units().await;
        if units == [unit.clone()] && slices.lines().count() == 1 { Ok(()) } else { Err((units, slices)) }
    })
    .await;
}

#[test]
fn exec_task_runs_as_an_isolated_unit_and_outlives_the_agent() {
    with_lab(isolated_task);
}

async fn isolated_task(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    let script = "trap 'exit 3' USR1; echo up $$ $(id -un) $(ls -d /root /home 2>/dev/null) \
        $(cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/memory/memory.limit_in_bytes 2>/dev/null); \
        while :; do sleep 0.1; done";
    let mut exec_job = job("inside", "service", &[("t", script)]);
    exec_job["Job"]["TaskGroups"][0]["Tasks"][0]["Driver"] = json!("exec");
    register(&host, &exec_job).await;
    let allocation = wait_for_alloc_status(&host, "inside", "running").await;
    let unit = wait_for_unit(&host, &allocation, "t").await;
    let path = host.unit_property(&unit, "ControlGroup").await;
    wait_until("the task prints its PID, user and memory limit", || async {
        let output = host.sh("cat $(find /lab/own/data -path '*/alloc/logs/t.stdout.0') /dev/null").await;
        if output.trim() == format!("up 1 nobody {}", 32 << 20) { Ok(()) } else { Err(output) }
    })
    .await;
    let list_pids = format!("cat $(find /sys/fs/cgroup -path '*{path}/task/cgroup.procs')");
    let pids = host.sh(&list_pids).await;
    let pid = pids.split_whitespace().next().unwrap().to_owned();
    let read_limit_command =
        "cat /sys/fs/cgroup/memory{}/memory.limit_in_bytes 2>/dev/null || cat /sys/fs/cgroup{}/memory.max";
    assert_eq!(host.sh(&read_limit_command.replace("{}", &path)).await.trim(), (32 << 20).to_string());
    host.kill_and_restart_agent().await;
    wait_for_alloc_status(&host, "inside", "running").await;
    assert!(host.sh(&list_pids).await.split_whitespace().any(|candidate| candidate == pid), "the task keeps its PID");
    host.sh(&format!("kill -USR1 {pid}")).await;
    wait_until("its exit is reported", || async {
        let id = allocation["ID"].as_str().unwrap();
        let allocation = host.get(&format!("/v1/allocation/{id}")).await?;
        let state = &allocation["TaskStates"]["t"];
        if state["State"] != "dead" {
            return Err(state.to_string());
        }
        assert_eq!(last_event(&allocation, "t", "Terminated")["Details"]["exit_code"], "3");
        Ok(())
    })
    .await;
}

#[test]
fn unit_names_of_invalid_or_similar_ids_do_not_collide() {
    with_lab(unit_names);
}

async fn unit_names(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    let long = "x".repeat(300);
    let ids = ["web", "web-api", "web_api", "a/b", "größe-ж", "memory", "ж", &long];
    for id in ids {
        register(&host, &job(id, "service", &[("a-b", "exec sleep 1000"), ("a_b", "exec sleep 1000")])).await;
    }
    let mut units = BTreeMap::new();
    for id in ids {
        let allocation = wait_for_alloc_status(&host, id, "running").await;
        for task in ["a-b", "a_b"] {
            let unit = wait_for_unit(&host, &allocation, task).await;
            let description = host.unit_property(&unit, "Description").await;
            assert!(description.contains(&format!("task {task} of {id}.g,")), "{description}");
            assert!(units.insert(unit, (id, task)).is_none());
        }
    }
    assert_eq!(units.len(), 2 * ids.len());
    for id in ids {
        let _: Value = host.call(Request::delete(format!("/v1/job/{}", percent_encode(id)))).await.unwrap();
    }
    wait_until("all units are removed", || async {
        let units = host.task_units().await;
        if units.is_empty() { Ok(()) } else { Err(units) }
    })
    .await;
}

#[test]
fn tasks_survive_agent_dbus_and_systemd_restarts_and_only_orphans_are_removed() {
    with_lab(restarts);
}

async fn restarts(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    let script = "trap 'exit 3' USR1; echo $$ >>/lab/own/pids; while :; do sleep 0.1; done";
    register(&host, &job("stays", "service", &[("t", script)])).await;
    let allocation = wait_for_alloc_status(&host, "stays", "running").await;
    let unit = wait_for_unit(&host, &allocation, "t").await;
    let node_id = allocation["NodeID"].as_str().unwrap();
    let fields = |node_id: &str, allocation: &str| {
        let fields = [format!("NODE_ID={node_id}"), format!("ALLOC_ID={allocation}"), "TASK=t".to_owned()];
        fields.map(|field| format!("-p LogExtraFields=NOMAD_{field}")).join(" ")
    };
    // One orphan of this node, and two units that belong to others.
    let orphan_fields = fields(node_id, "00000000-1111-2222-3333-444444444444");
    let foreign_fields = fields("11111111-1111-2222-3333-444444444444", "00000000-1111-2222-3333-444444444444");
    let (orphan, foreign, unlabelled) = ("j.g.t.aaaaaaaaaaaa.0", "j.g.t.bbbbbbbbbbbb.0", "j.g.t.cccccccccccc.0");
    for (name, fields) in [(orphan, &*orphan_fields), (foreign, &*foreign_fields), (unlabelled, "")] {
        host.sh(&format!("systemd-run --slice nomad.slice --unit {name}.service {fields} sleep 10000")).await;
    }
    host.kill_and_restart_agent().await;
    wait_for_alloc_status(&host, "stays", "running").await;
    wait_until("the orphaned unit is removed", || async {
        let units = host.task_units().await;
        let mut expected = vec![format!("{foreign}.service"), format!("{unlabelled}.service"), unit.clone()];
        expected.sort();
        if units == expected { Ok(()) } else { Err(units) }
    })
    .await;

    // Isolating another target stops every unit that it does not want, including the agent.
    let create_target_command =
        "printf '[Unit]\\nRequires=basic.target\\nAllowIsolate=yes\\n' >/run/systemd/system/quiet.target";
    host.sh(&format!("{create_target_command} && systemctl daemon-reload && systemctl isolate quiet.target")).await;
    assert!(host.task_units().await.contains(&unit), "the task's unit was stopped");
    host.sh("systemctl start nomadd").await;
    wait_for_alloc_status(&host, "stays", "running").await;

    host.sh("systemctl daemon-reexec").await;
    host.sh("systemctl restart dbus.service").await;
    register(&host, &job("after", "batch", &[("t", "true")])).await;
    wait_for_alloc_status(&host, "after", "complete").await;
    host.sh("systemctl restart dbus.service && systemctl daemon-reexec").await;
    register(&host, &job("again", "batch", &[("t", "true")])).await;
    wait_for_alloc_status(&host, "again", "complete").await;

    // The process never changed, and the agent still supervises it.
    let pids = std::fs::read_to_string(host.path("pids")).unwrap();
    assert_eq!(pids.lines().count(), 1, "the task was started once: {pids}");
    let id = allocation["ID"].as_str().unwrap();
    let signal = Request::put(format!("/v1/client/allocation/{id}/signal")).json(&json!({ "Signal": "SIGUSR1" }));
    let _: Value = host.call(signal.unwrap()).await.unwrap();
    let failed = wait_for_alloc_status(&host, "stays", "failed").await;
    assert_eq!(last_event(&failed, "t", "Terminated")["Details"]["exit_code"], "3");
}

#[test]
fn agent_with_a_new_state_dir_logs_units_that_it_does_not_know() {
    with_lab(new_state_dir);
}

async fn new_state_dir(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    register(&host, &job("web", "service", &[("t", "exec sleep 10000")])).await;
    let allocation = wait_for_alloc_status(&host, "web", "running").await;
    let unit = wait_for_unit(&host, &allocation, "t").await;
    host.sh("systemctl stop nomadd").await;
    host.start_agent(&AGENT_CONFIG.replace("client {\n", "client {\n  state_dir = \"/lab/own/new\"\n")).await;
    wait_until("the log explains how to stop the unit", || async {
        let log = host.agent_log().await;
        if log.contains(&format!("systemctl stop {unit}")) { Ok(()) } else { Err(log) }
    })
    .await;
    assert_eq!(host.unit_property(&unit, "ActiveState").await, "active", "the unit may belong to another agent");
}

#[test]
fn executor_crash_kills_its_task_and_is_reported() {
    with_lab(executor_crash);
}

async fn executor_crash(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    register(&host, &job("web", "service", &[("t", "setsid sleep 10000 & exec sleep 10000")])).await;
    let allocation = wait_for_alloc_status(&host, "web", "running").await;
    let unit = wait_for_unit(&host, &allocation, "t").await;
    host.sh(&format!("systemctl kill -s KILL --kill-whom=main {unit}")).await;
    let failed = wait_for_alloc_status(&host, "web", "failed").await;
    let details = &last_event(&failed, "t", "Terminated")["Details"];
    assert_eq!(details["exit_message"], "the task's executor died, so the task was killed", "{details}");
    wait_until("the task's processes and unit are removed", || async {
        let remaining = (host.sh("pgrep -x sleep; true").await, host.task_units().await);
        if remaining.0.is_empty() && remaining.1.is_empty() { Ok(()) } else { Err(remaining) }
    })
    .await;
}

#[test]
fn watchdog_restarts_a_hung_agent_and_tasks_keep_running() {
    with_lab(watchdog);
}

async fn watchdog(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    let script = "echo $$ >>/lab/own/pids; exec sleep 10000";
    register(&host, &job("stays", "service", &[("t", script)])).await;
    wait_for_alloc_status(&host, "stays", "running").await;
    let directory = "/run/systemd/system/nomadd.service.d";
    let short_watchdog =
        format!("mkdir {directory} && printf '[Service]\\nWatchdogSec=10\\n' >{directory}/sooner.conf");
    host.sh(&format!("{short_watchdog} && systemctl daemon-reload && systemctl restart nomadd")).await;
    let old_pid = host.unit_property("nomadd", "MainPID").await;
    host.sh("systemctl kill -s STOP --kill-whom=main nomadd").await;
    wait_until("systemd has restarted the agent", || async {
        let (state, pid) =
            (host.unit_property("nomadd", "ActiveState").await, host.unit_property("nomadd", "MainPID").await);
        if state == "active" && pid != old_pid && pid != "0" { Ok(()) } else { Err((state, pid)) }
    })
    .await;
    wait_for_alloc_status(&host, "stays", "running").await;
    let pids = std::fs::read_to_string(host.path("pids")).unwrap();
    assert_eq!(pids.lines().count(), 1, "the task was started once: {pids}");
}

#[test]
fn reload_changes_the_log_level() {
    with_lab(reload_log_level);
}

async fn reload_log_level(lab: Lab) {
    let host = boot_with_agent(&lab, &format!("log_level = \"ERROR\"\n{AGENT_CONFIG}")).await;
    let file = host.path("agent.hcl");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("ERROR", "INFO")).unwrap();
    let before = host.agent_log().await;
    assert!(!before.contains("[INFO]"), "{before}");
    host.sh("systemctl reload nomadd").await;
    wait_until("INFO messages are logged", || async {
        let log = host.agent_log().await;
        if log.contains("[INFO]") && log.contains("configuration reloaded") { Ok(()) } else { Err(log) }
    })
    .await;
}

#[test]
fn dbus_outage_is_reported_and_tasks_keep_running() {
    with_lab(no_bus);
}

async fn no_bus(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    register(&host, &job("stays", "service", &[("t", "exec sleep 10000")])).await;
    wait_for_alloc_status(&host, "stays", "running").await;
    host.sh("systemctl stop dbus.socket dbus.service").await;
    register(&host, &job("cannot", "batch", &[("t", "true")])).await;
    let allocation = wait_for_alloc_status(&host, "cannot", "failed").await;
    let text = last_event(&allocation, "t", "Driver Failure")["DisplayMessage"].to_string();
    assert!(text.contains("cannot start the task as systemd unit cannot.g.t."), "{text}");
    assert!(text.contains("D-Bus or systemd does not respond"), "{text}");
    wait_for_alloc_status(&host, "stays", "running").await;
    host.sh("systemctl start dbus.socket").await;
    register(&host, &job("can", "batch", &[("t", "true")])).await;
    wait_for_alloc_status(&host, "can", "complete").await;
    let task_files = host.sh("ls /lab/own/data/client/allocations/*/tasks 2>/dev/null; true").await;
    assert!(!task_files.contains("executor.sock"), "{task_files}");
}

#[test]
fn tasks_run_without_units_when_dbus_cannot_pass_sockets() {
    with_lab(no_fd_passing);
}

async fn no_fd_passing(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    register(&host, &job("before", "service", &[("t", "exec sleep 10000")])).await;
    let allocation = wait_for_alloc_status(&host, "before", "running").await;
    let unit = wait_for_unit(&host, &allocation, "t").await;
    host.sh("systemctl stop nomadd").await;
    // This blocks passing file descriptors over the bus, as SELinux may.
    let limit = "<busconfig><limit name=\"max_message_unix_fds\">0</limit></busconfig>";
    host.sh(&format!("echo '{limit}' >/etc/dbus-1/system-local.conf && systemctl reload dbus.service")).await;
    host.start_agent(&AGENT_CONFIG.replace("  supervisor = \"systemd\"\n", "")).await;
    wait_for_alloc_status(&host, "before", "running").await;
    register(&host, &job("after", "service", &[("t", "exec sleep 10000")])).await;
    wait_for_alloc_status(&host, "after", "running").await;
    assert_eq!(host.task_units().await, [unit]);
    wait_until("the log reports the reason", || async {
        let log = host.agent_log().await;
        if log.contains("D-Bus cannot pass a socket to systemd") { Ok(()) } else { Err(log) }
    })
    .await;
}

#[test]
fn agent_refuses_to_start_in_a_private_mount_namespace() {
    with_lab(private_mounts);
}

async fn private_mounts(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    let directory = "/run/systemd/system/nomadd.service.d";
    let harden = format!("mkdir {directory} && printf '[Service]\\nProtectSystem=yes\\n' >{directory}/harden.conf");
    // systemd keeps retrying the start.
    host.sh(&format!("{harden} && systemctl daemon-reload && systemctl restart --no-block nomadd")).await;
    wait_until("the log names the private mount namespace", || async {
        let log = host.agent_log().await;
        if log.contains("nomadd.service has a private mount namespace") { Ok(()) } else { Err(log) }
    })
    .await;
    host.sh(&format!("rm {directory}/harden.conf && systemctl daemon-reload && systemctl restart nomadd")).await;
}

#[test]
fn task_output_is_copied_to_the_journal_with_job_fields() {
    with_lab(journal);
}

async fn journal(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    let script = "echo fine; echo broken >&2; printf 'the end'";
    register(&host, &job("web", "batch", &[("t", script)])).await;
    let allocation = wait_for_alloc_status(&host, "web", "complete").await;
    let lines = wait_until("the lines arrive", || async {
        let printed = host.run(&["journalctl", "-o", "json", "--no-pager", "NOMAD_JOB_ID=web"]).await.stdout;
        let lines: Vec<Value> = printed.lines().filter_map(|line| serde_json::from_str(line).ok()).collect();
        let entry_with = |text: &str| lines.iter().find(|line| line["MESSAGE"] == text).cloned();
        let entries = ["fine", "broken", "the end"].map(entry_with);
        if entries.iter().all(Option::is_some) { Ok(entries.map(Option::unwrap)) } else { Err(printed) }
    })
    .await;
    let [fine, broken, ..] = &lines;
    assert_eq!((&fine["PRIORITY"], &broken["PRIORITY"]), (&json!("6"), &json!("3")));
    assert_eq!(fine["SYSLOG_IDENTIFIER"], "t");
    for line in &lines {
        let expected = [
            ("NOMAD_NAMESPACE", json!("default")),
            ("NOMAD_GROUP", json!("g")),
            ("NOMAD_TASK", json!("t")),
            ("NOMAD_ALLOC_ID", allocation["ID"].clone()),
            ("NOMAD_NODE_ID", allocation["NodeID"].clone()),
        ];
        for (field, value) in expected {
            assert_eq!(line[field], value, "{field}: {line}");
        }
    }

    // Output that the job excludes from log files is not in the journal either. Each line of a burst is either in the
    // journal or reported there as being only in the log file.
    let mut unlogged = job("silent", "batch", &[("t", "echo secret")]);
    unlogged["Job"]["TaskGroups"][0]["Tasks"][0]["LogConfig"]["Disabled"] = json!(true);
    register(&host, &unlogged).await;
    register(&host, &job("flood", "batch", &[("t", "seq 1 50000")])).await;
    wait_for_alloc_status(&host, "silent", "complete").await;
    wait_for_alloc_status(&host, "flood", "complete").await;
    let logged = host.run(&["journalctl", "-o", "cat", "--no-pager", "NOMAD_JOB_ID=silent"]).await.stdout;
    assert!(!logged.contains("secret"), "{logged}");
    wait_until("every line is in the journal or reported as only in the file", || async {
        let printed = host.run(&["journalctl", "-o", "cat", "--no-pager", "NOMAD_JOB_ID=flood", "SYSLOG_IDENTIFIER=t"]);
        let printed = printed.await.stdout;
        let parse_skipped_count =
            |line: &str| line.strip_prefix("nomadd: ")?.strip_suffix(" lines only in the file")?.parse::<usize>().ok();
        let skipped: usize = printed.lines().filter_map(parse_skipped_count).sum();
        let in_journal = printed.lines().filter(|line| line.parse::<u32>().is_ok()).count();
        if in_journal + skipped == 50_000 { Ok(()) } else { Err((in_journal, skipped)) }
    })
    .await;
}

#[test]
fn a_foreign_unit_with_the_same_name_is_left_alone_and_reported() {
    with_lab(unit_name_conflict);
}

async fn unit_name_conflict(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    let mut body = job("web", "service", &[("t", "exec sleep 10000")]);
    body["Job"]["TaskGroups"][0]["RestartPolicy"] =
        json!({ "Attempts": 9, "Mode": "fail", "Interval": 600_000_000_000_u64, "Delay": 1_000_000 });
    register(&host, &body).await;
    let allocation = wait_for_alloc_status(&host, "web", "running").await;
    let (id, id_prefix) = (allocation["ID"].as_str().unwrap().to_owned(), short_id(&allocation));
    let restart_path = format!("/v1/client/allocation/{id}/restart");
    let restart = || Request::put(restart_path.clone()).json(&json!({})).unwrap();

    // Another unit has the next name, so the task uses its fallback name.
    let unit_name = |attempt: u32| format!("web.g.t.{id_prefix}.{attempt}.service");
    host.sh(&format!("systemd-run --unit {} sleep 10000", unit_name(1))).await;
    let _: Value = host.call(restart()).await.unwrap();
    let fallback_unit = wait_until("the task runs under its fallback name", || async {
        let units = host.task_units().await;
        let fallback_unit = units.iter().find(|unit| unit.starts_with("web.g.t_") && unit.ends_with(".1.service"));
        fallback_unit.cloned().ok_or(units)
    })
    .await;
    wait_until("the API reports the task as running", || async {
        let found = host.get(&format!("/v1/allocation/{id}")).await?;
        let state = &found["TaskStates"]["t"];
        if state["State"] == "running" && state["Restarts"] == 1 { Ok(()) } else { Err(state.to_string()) }
    })
    .await;

    // With both names taken the event names the conflict, and the next attempt has a new name.
    let taken_names = [unit_name(2), fallback_unit.replace(".1.service", ".2.service")];
    for unit in &taken_names {
        host.sh(&format!("systemd-run --unit {unit} sleep 10000")).await;
    }
    let _: Value = host.call(restart()).await.unwrap();
    wait_until("the third attempt runs", || async {
        let units = host.task_units().await;
        if units.contains(&unit_name(3)) { Ok(()) } else { Err(units) }
    })
    .await;
    wait_until("an event names the conflicting unit", || async {
        let found = host.get(&format!("/v1/allocation/{id}")).await?.to_string();
        let expected = format!("systemd unit {} exists and belongs to another task", unit_name(2));
        if found.contains(&expected) { Ok(()) } else { Err(found) }
    })
    .await;
    for unit in taken_names.iter().chain([&unit_name(1)]) {
        assert_eq!(host.unit_property(unit, "ActiveState").await, "active", "the foreign unit {unit} keeps running");
    }
}
