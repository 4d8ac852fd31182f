//! CPU, memory, I/O and process limits of tasks, as the kernel of a systemd host reports them.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge. `/lab/own` is a host's directory that survives
//! reboots.

use nomadd_api::Request;
use nomadd_tests::lab::{Lab, SystemdHost, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

use super::units::{AGENT_CONFIG, boot_with_agent, job, last_event, register, wait_for_alloc_status, wait_for_unit};

#[test]
fn task_config_limits_are_applied_to_its_unit() {
    with_lab(unit_limits);
}

async fn unit_limits(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    let mut body = job("held", "service", &[("t", "echo $(nice) $(ulimit -Sn) $(ulimit -Hn); exec sleep 1000")]);
    let config = &mut body["Job"]["TaskGroups"][0]["Tasks"][0]["Config"];
    for (key, value) in [
        ("cpu_hard_limit", json!(true)),
        ("nice", json!(7)),
        ("pids_limit", json!(20)),
        ("ulimit", json!({ "nofile": "100:200" })),
        ("io_weight", json!(50)),
        ("io_write_bandwidth_max", json!({ "/lab/own": "5M" })),
        ("io_read_iops_max", json!({ "/lab/own": 900 })),
    ] {
        config[key] = value;
    }
    register(&host, &body).await;
    let allocation = wait_for_alloc_status(&host, "held", "running").await;
    let unit = wait_for_unit(&host, &allocation, "t").await;
    let node = host.get(&format!("/v1/node/{}", allocation["NodeID"].as_str().unwrap())).await.unwrap();
    let mhz_per_core = node["NodeResources"]["Cpu"]["CpuShares"].as_u64().unwrap()
        / node["NodeResources"]["Cpu"]["TotalCpuCores"].as_u64().unwrap();
    let quota = 50 * 1_000_000 / mhz_per_core;
    let path = host.unit_property(&unit, "ControlGroup").await;
    let read_cgroup_file = async |v1: &str, v2: &str| {
        let line = format!(
            "cat /sys/fs/cgroup/{}{path}/{} 2>/dev/null || cat /sys/fs/cgroup{path}/{v2}",
            v1_controller(v1),
            v1
        );
        host.sh(&line).await.trim().to_owned()
    };
    let cpu_max = read_cgroup_file("cpu.cfs_quota_us", "cpu.max").await;
    assert_eq!(cpu_max.split(' ').next(), Some(&*(quota / 10).max(1000).to_string()), "{quota} us a second");
    assert_eq!(
        read_cgroup_file("pids.max", "pids.max").await,
        "21",
        "the limit plus one for the task's monitor process"
    );
    let write_limit = read_cgroup_file("blkio.throttle.write_bps_device", "io.max").await;
    assert!(write_limit.contains("5000000"), "{write_limit}");
    let read_limit = read_cgroup_file("blkio.throttle.read_iops_device", "io.max").await;
    assert!(read_limit.contains("900"), "{read_limit}");
    wait_until("the task prints its nice value and ulimits", || async {
        let output = host.sh("cat $(find /lab/own/data -path '*/alloc/logs/t.stdout.0') /dev/null").await;
        if output.trim() == "7 100 200" { Ok(()) } else { Err(output) }
    })
    .await;
    // Few hosts have an I/O scheduler with weights; the others report that the limit is not enforced.
    let schedulers = host.sh("cat /sys/block/*/queue/scheduler /dev/null").await;
    if !schedulers.contains("[bfq]")
        && !host.sh("cat /sys/fs/cgroup/io.cost.qos 2>/dev/null; true").await.contains("enable=1")
    {
        let reported = last_event(&allocation, "t", "Not Enforced")["DisplayMessage"].to_string();
        assert!(reported.contains("not enforced: io_weight"), "{reported}");
    }
}

#[test]
fn task_is_pinned_to_reserved_cores_and_limited_by_memory_max() {
    with_lab(reserved_cores);
}

async fn reserved_cores(lab: Lab) {
    let server_block = "enabled = true\n  default_scheduler_config {\n    memory_oversubscription_enabled = true\n  }";
    let host = boot_with_agent(&lab, &AGENT_CONFIG.replacen("enabled = true", server_block, 1)).await;
    let mut body = job("alone", "service", &[("t", "grep Cpus_allowed_list /proc/self/status; exec sleep 1000")]);
    body["Job"]["TaskGroups"][0]["Tasks"][0]["Resources"] = json!({ "Cores": 1, "MemoryMB": 32, "MemoryMaxMB": 48 });
    register(&host, &body).await;
    let allocation = wait_for_alloc_status(&host, "alone", "running").await;
    let full_allocation = host.get(&format!("/v1/allocation/{}", allocation["ID"].as_str().unwrap())).await.unwrap();
    let core = full_allocation["AllocatedResources"]["Tasks"]["t"]["Cpu"]["ReservedCores"][0].as_u64().unwrap();
    wait_until("the task prints its allowed CPUs", || async {
        let output = host.sh("cat $(find /lab/own/data -path '*/alloc/logs/t.stdout.0') /dev/null").await;
        if output == format!("Cpus_allowed_list:\t{core}\n") { Ok(()) } else { Err(output) }
    })
    .await;
    let unit = wait_for_unit(&host, &allocation, "t").await;
    assert_eq!(host.unit_property(&unit, "MemoryMax").await, (48 << 20).to_string());
}

#[test]
fn implicitly_created_slice_gets_the_allocations_cpu_weight() {
    with_lab(slice_weight);
}

async fn slice_weight(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    let (allocation, slice) = run_two_tasks(&host).await;
    let id = allocation["ID"].as_str().unwrap();
    // Simulate a slice that systemd created implicitly, as it does before version 252.
    host.sh(&format!("systemctl set-property --runtime {slice} CPUWeight=100")).await;
    let restart = Request::put(format!("/v1/client/allocation/{id}/restart")).json(&json!({ "TaskName": "one" }));
    let _: Value = host.call(restart.unwrap()).await.unwrap();
    wait_until("the slice has the combined weight of both tasks", || async {
        let weight = host.unit_property(&slice, "CPUWeight").await;
        if weight == "9" { Ok(()) } else { Err(weight) }
    })
    .await;
}

/// An allocation whose tasks `one` and `other` both run, and its slice.
async fn run_two_tasks(host: &SystemdHost) -> (Value, String) {
    register(host, &job("pair", "service", &[("one", "exec sleep 1000"), ("other", "exec sleep 1000")])).await;
    let allocation = wait_for_alloc_status(host, "pair", "running").await;
    let path = format!("/v1/allocation/{}", allocation["ID"].as_str().unwrap());
    wait_until("both tasks run", || async {
        let found = host.get(&path).await?;
        let states = &found["TaskStates"];
        let both_running = ["one", "other"].iter().all(|task| states[task]["State"] == "running");
        if both_running { Ok(()) } else { Err(states.to_string()) }
    })
    .await;
    let slice = host.unit_property(&wait_for_unit(host, &allocation, "other").await, "Slice").await;
    (allocation, slice)
}

#[test]
fn slice_weight_survives_cleanup_of_one_task() {
    with_lab(slice_weight_after_cleanup);
}

async fn slice_weight_after_cleanup(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    let (allocation, slice) = run_two_tasks(&host).await;
    // Where systemd before 252 stores the weight.
    let drop_in_dir = format!("/run/systemd/system.control/{slice}.d");
    host.sh(&format!("mkdir -p {drop_in_dir} && printf '[Slice]\\nCPUWeight=9\\n' >{drop_in_dir}/50-CPUWeight.conf"))
        .await;
    let [one, other] =
        [wait_for_unit(&host, &allocation, "one").await, wait_for_unit(&host, &allocation, "other").await];
    host.sh(&format!("systemctl stop nomadd && systemctl kill -s KILL --kill-whom=main {one}")).await;
    wait_until("one task's unit is gone", || async {
        let units = host.task_units().await;
        if units == [other.clone()] { Ok(()) } else { Err(units) }
    })
    .await;
    host.sh("systemctl start nomadd").await;
    // The task runs again only after its leftovers were removed.
    wait_for_unit(&host, &allocation, "one").await;
    host.run(&["ls", &drop_in_dir]).await.expect_ok();

    let _: Value = host.call(Request::delete("/v1/job/pair")).await.unwrap();
    wait_until("the drop-in is removed with the allocation", || async {
        let _: Value = host.call(Request::put("/v1/client/gc")).await?;
        let listing = host.run(&["ls", &drop_in_dir]).await;
        if listing.code == 0 { Err(listing.stdout) } else { Ok(()) }
    })
    .await;
}

/// The cgroup v1 controller of an interface file.
fn v1_controller(file: &str) -> &str {
    file.split('.').next().unwrap_or_default()
}
