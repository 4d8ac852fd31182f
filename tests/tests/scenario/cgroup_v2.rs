//! Resource limits on cgroup v2, whichever version this host has: uses a virtual machine whose init only starts the
//! agent.

use std::time::Duration;

use nomadd_api::Request;
use nomadd_tests::agent::{binary_path, free_port};
use nomadd_tests::vm::{Disk, Initrd, Kernel, OnReboot, Vm, VmConfig, api_client, can_run_vms};
use nomadd_tests::wait::wait_until_with_timeout;
use serde_json::{Value, json};

/// The timeout of each step on an emulated machine on a busy host.
const TIMEOUT: Duration = Duration::from_secs(240);

const AGENT_CONFIG: &str = "data_dir = \"/data/nomadd\"\nbind_addr = \"10.0.2.15\"\nserver {\n  enabled = true\n}\n\
    client {\n  enabled = true\n}\nplugin \"raw_exec\" {\n  config {\n    enabled = true\n  }\n}\n\
    plugin \"exec\" {\n  config {\n    no_pivot_root = true\n  }\n}\n";

const INIT_SCRIPT: &str = "mkdir /data /run
mount -t ext4 /dev/vda /data
mount -t cgroup2 cgroup2 /sys/fs/cgroup
nomadd agent -config=/etc/agent.hcl
echo \"the agent ended with $?\"
sleep 1000000";

/// Prints the kernel's view of the task and its cgroup.
const TASK_SCRIPT: &str = "of=/sys/fs/cgroup$(cut -d: -f3 /proc/self/cgroup)
for file in cpu.max io.max pids.max memory.max memory.swap.max; do echo $file $(cat $of/$file); done
echo nice $(cut -d' ' -f19 /proc/self/stat), files $(ulimit -Sn) $(ulimit -Hn)";

#[tokio::test(flavor = "multi_thread")]
async fn all_task_limits_are_applied_on_cgroup_v2() {
    if !can_run_vms() {
        return;
    }
    let (directory, kernel, port) = (tempfile::tempdir().unwrap(), Kernel::find(), free_port());
    let mut initrd = Initrd::new(&kernel, INIT_SCRIPT);
    initrd.add_binary("bin/nomadd", &binary_path("nomadd"));
    initrd.add_binary("bin/nomadd-executor", &binary_path("nomadd-executor"));
    initrd.add_binary("bin/nomadd-launcher", &binary_path("nomadd-launcher"));
    initrd.add_file("etc/passwd", b"root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n");
    initrd.add_file("etc/group", b"root:x:0:\nnogroup:x:65534:\n");
    initrd.add_file("etc/agent.hcl", AGENT_CONFIG.as_bytes());
    let archive = directory.path().join("initrd");
    initrd.write(&archive);
    let disk = Disk::ext4(640, directory.path());
    let vm_config = VmConfig {
        kernel: kernel.image(),
        initrd: archive,
        kernel_args: String::new(),
        memory_mib: 768,
        disk_sockets: vec![disk.attach(directory.path())],
        disk_images: Vec::new(),
        processors: 1,
        on_reboot: OnReboot::PowerOff,
        port_forwards: vec![(port, 4646)],
    };
    let machine = Vm::boot(&vm_config, &directory.path().join("console"));
    let call_api = async |request: Request| {
        let result = tokio::time::timeout(Duration::from_secs(20), api_client(port).call::<Value>(request)).await;
        result.map_err(|_| "no response".to_owned())?.map(|response| response.value).map_err(|error| error.to_string())
    };
    let node = wait_until_with_timeout(TIMEOUT, "the node is ready", || async {
        let nodes = call_api(Request::get("/v1/nodes")).await.map_err(|error| (error, machine.console_tail()))?;
        if nodes[0]["Status"] == "ready" {
            Ok(nodes[0]["ID"].clone())
        } else {
            Err((nodes.to_string(), machine.console_tail()))
        }
    })
    .await;
    let node = wait_until_with_timeout(TIMEOUT, "the node can be read", || async {
        let detail = call_api(Request::get(format!("/v1/node/{}", node.as_str().unwrap()))).await?;
        if detail["ID"] == node { Ok(detail) } else { Err(detail.to_string()) }
    })
    .await;
    assert_eq!(node["Attributes"]["os.cgroups.version"], "2", "{node}");
    assert_eq!(node["Attributes"]["nomadd.not_enforced"], Value::Null, "{node}");
    let cpu = &node["NodeResources"]["Cpu"];
    let mhz_per_core = cpu["CpuShares"].as_u64().unwrap() / cpu["TotalCpuCores"].as_u64().unwrap();

    let config = json!({
        "command": "/bin/sh", "args": ["-c", TASK_SCRIPT], "cpu_hard_limit": true, "pids_limit": 30, "nice": 4,
        "ulimit": { "nofile": "100:200" }, "io_weight": 50,
        "io_write_bandwidth_max": { "/data": "5M" }, "io_read_iops_max": { "/dev/vda": 900 },
    });
    let run_task = async |driver: &str, config: &Value| {
        let job = json!({ "Job": {
            "ID": driver, "Name": driver, "Type": "batch", "Datacenters": ["*"],
            "TaskGroups": [{
                "Name": "g", "Count": 1, "EphemeralDisk": { "SizeMB": 10 },
                "Tasks": [{ "Name": "t", "Driver": driver, "Config": config, "Resources": { "CPU": 100, "MemoryMB": 32 },
                    "LogConfig": { "MaxFiles": 1, "MaxFileSizeMB": 1 } }],
            }],
        } });
        wait_until_with_timeout(TIMEOUT, "the job is registered", || async {
            let registered = call_api(Request::put("/v1/jobs").json(&job).unwrap()).await?;
            if registered["EvalID"].is_string() { Ok(()) } else { Err(registered.to_string()) }
        })
        .await;
        let id = wait_until_with_timeout(TIMEOUT, "the task is complete", || async {
            let stubs = call_api(Request::get(format!("/v1/job/{driver}/allocations"))).await?;
            assert_ne!(stubs[0]["ClientStatus"], "failed", "{}", stubs[0]["TaskStates"]);
            if stubs[0]["ClientStatus"] == "complete" { Ok(stubs[0]["ID"].clone()) } else { Err(stubs.to_string()) }
        })
        .await;
        let logs = Request::get(format!("/v1/client/fs/logs/{}", id.as_str().unwrap()));
        let mut lines =
            api_client(port).lines(logs.query("task", "t").query("type", "stdout").query("plain", true)).await.unwrap();
        let mut output = Vec::new();
        while let Some(line) = lines.next().await.unwrap() {
            output.push(line);
        }
        output
    };
    let output = run_task("raw_exec", &config).await;
    let quota = (100 * 1_000_000 / mhz_per_core / 10).max(1000);
    assert_eq!(output[0], format!("cpu.max {quota} 100000"));
    assert!(output[1].contains("riops=900") && output[1].contains("wbps=5000000"), "{output:?}");
    let rest = ["pids.max 30", "memory.max 33554432", "memory.swap.max 0", "nice 4, files 100 200"];
    assert_eq!(output[2..], rest);
    // A container has the same limits at the root of its own cgroup namespace. The machine's root is its ramdisk.
    assert_eq!(run_task("exec", &config).await, output);
}
