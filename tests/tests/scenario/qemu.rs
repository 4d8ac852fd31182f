//! The qemu driver, with a one-sector guest that prints a greeting on its serial port, and with a Linux guest.

use nomadd_tests::vm::{Initrd, Kernel};
use nomadd_tests::{Agent, wait_until};
use serde_json::{Value, json};

/// A disk whose boot sector writes a greeting to the first serial port and halts.
fn boot_image() -> Vec<u8> {
    // xor ax,ax; mov ds,ax; mov si,greeting; mov dx,0x3f8; next: lodsb; test al,al; jz sleep; out dx,al; jmp next;
    // sleep: hlt; jmp sleep
    let code = [
        0x31, 0xc0, 0x8e, 0xd8, 0xbe, 0x15, 0x7c, 0xba, 0xf8, 0x03, 0xac, 0x84, 0xc0, 0x74, 0x03, 0xee, 0xeb, 0xf8,
        0xf4, 0xeb, 0xfd,
    ];
    let mut sector = [&code[..], b"the guest is up\r\n\0"].concat();
    sector.resize(510, 0);
    sector.extend([0x55, 0xaa]);
    sector.resize(64 << 10, 0);
    sector
}

async fn skip_without_qemu(agent: &Agent) -> bool {
    let missing = agent.get("/v1/nodes").await[0]["Drivers"]["qemu"]["Detected"] != true;
    if missing {
        eprintln!("SKIPPED: qemu-system-x86_64 is not installed (package qemu-system-x86)");
    }
    missing
}

#[tokio::test(flavor = "multi_thread")]
async fn vm_boots_its_image_forwards_ports_and_honours_graceful_shutdown() {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("guest.img"), boot_image()).unwrap();
    let image_dir = directory.path().display();
    let agent = Agent::start(
        &["-dev"],
        &format!("plugin \"qemu\" {{\n  config {{\n    image_paths = [\"{image_dir}\"]\n  }}\n}}\n"),
    )
    .await;
    agent.wait_until_node_ready().await;
    if skip_without_qemu(&agent).await {
        return;
    }
    let job = |name: &str, config: Value, timeout: u64| {
        json!({"Job": {"ID": name, "Name": name, "Type": "service", "Datacenters": ["*"], "TaskGroups": [{
            "Name": "g", "Count": 1, "EphemeralDisk": {"SizeMB": 10}, "Update": {"MinHealthyTime": 1},
            "RestartPolicy": {"Attempts": 0, "Mode": "fail"}, "ReschedulePolicy": {"Attempts": 0, "Unlimited": false},
            "Networks": [{"DynamicPorts": [{"Label": "in"}]}],
            "Tasks": [{"Name": "t", "Driver": "qemu", "Config": config, "KillTimeout": timeout,
                "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 2}, "Resources": {"CPU": 10, "MemoryMB": 32}}]}]}})
    };
    let image = directory.path().join("guest.img").display().to_string();
    // This guest ignores its power button, so only a graceful shutdown waits for it.
    let case = |name: &'static str, graceful: bool, timeout: u64| {
        let config = json!({"image_path": image, "accelerator": "tcg", "graceful_shutdown": graceful,
            "args": ["-display", "none"], "port_map": {"in": 22}});
        (graceful, name, job(name, config, timeout).to_string())
    };
    for (graceful, name, text) in [case("orderly", true, 1_500_000_000), case("abrupt", false, 25_000_000_000)] {
        let file = format!("{name}.json");
        agent.write_file(&file, &text);
        agent.ctl(&["job", "run", "-detach", "-json", &file]).await.expect_ok();
        let is_running =
            |allocations: &[Value]| allocations.iter().any(|allocation| allocation["ClientStatus"] == "running");
        let allocations = agent.wait_for_allocations(name, "the task runs", is_running).await;
        let id = allocations[0]["ID"].as_str().unwrap().to_owned();
        wait_until("the guest prints its greeting", || async {
            let logs = agent.ctl(&["alloc", "logs", &id]).await;
            if logs.stdout.contains("the guest is up") { Ok(()) } else { Err(logs) }
        })
        .await;
        let port = &allocations[0]["AllocatedResources"]["Shared"]["Ports"][0]["Value"];
        let address = format!("127.0.0.1:{port}");
        wait_until("the host port is forwarded to the guest", || async {
            tokio::net::TcpStream::connect(&address).await.map(drop).map_err(|error| error.to_string())
        })
        .await;
        agent.ctl(&["job", "stop", "-detach", name]).await.expect_ok();
        let is_complete =
            |allocations: &[Value]| allocations.iter().all(|allocation| allocation["ClientStatus"] == "complete");
        let allocations = agent.wait_for_allocations(name, "the allocation is complete", is_complete).await;
        let events = allocations[0]["TaskStates"]["t"]["Events"].as_array().unwrap();
        let terminated = events.iter().find(|event| event["Type"] == "Terminated").unwrap();
        let waited = terminated["DisplayMessage"].as_str().unwrap().contains("did not exit within its kill_timeout");
        assert_eq!(waited, graceful, "{name}: {terminated}");
    }
    agent.write_file("bad.json", &job("bad", json!({"image_path": "/etc/passwd"}), 1_500_000_000).to_string());
    agent.ctl(&["job", "run", "-detach", "-json", "bad.json"]).await.expect_ok();
    let has_failed =
        |allocations: &[Value]| allocations.iter().any(|allocation| allocation["ClientStatus"] == "failed");
    let allocations = agent.wait_for_allocations("bad", "the allocation has failed", has_failed).await;
    assert!(
        allocations[0]["TaskStates"]
            .to_string()
            .contains("outside the task directory, the shared alloc directory and the agent's image_paths"),
        "{allocations:?}"
    );
}

/// A guest with a QEMU guest agent: it prints the devices that it finds, and powers off on request. Debian's cloud
/// kernel has no driver for shared directories, so only their devices are visible.
const GUEST_SCRIPT: &str = r#"
insmod /modules/virtio_console.ko
grep -q 0x0009 /sys/bus/virtio/devices/*/device && echo "there is a shared folder"
exec 3<>"$(echo /dev/vport*p1)"
echo "the agent listens"
while :; do
  read -r line <&3 || sleep 0.1
  case $line in
    *guest-ping*) echo '{"return": {}}' >&3 ;;
    *guest-shutdown*) echo "the agent shuts down"; poweroff -f ;;
  esac
  line=
done
"#;

#[tokio::test(flavor = "multi_thread")]
async fn vm_gets_volumes_and_is_shut_down_by_its_guest_agent() {
    let directory = tempfile::tempdir().unwrap();
    let image_dir = directory.path().display();
    std::fs::write(directory.path().join("guest.img"), boot_image()).unwrap();
    let text = format!(
        "client {{\n  host_volume \"data\" {{\n    path = \"{image_dir}\"\n  }}\n}}\nplugin \"qemu\" {{\n  config {{\n    \
         image_paths = [\"{image_dir}\"]\n  }}\n}}\n"
    );
    let agent = Agent::start(&["-dev"], &text).await;
    agent.wait_until_node_ready().await;
    if skip_without_qemu(&agent).await {
        return;
    }
    let kernel = Kernel::find();
    let mut initrd = Initrd::new(&kernel, GUEST_SCRIPT);
    initrd.add_module(&kernel, "virtio_console");
    let initrd_file = directory.path().join("initrd");
    initrd.write(&initrd_file);
    let config = json!({"image_path": directory.path().join("guest.img"), "accelerator": "tcg", "guest_agent": true,
        "args": ["-kernel", kernel.image(), "-initrd", initrd_file, "-no-reboot",
            "-append", "console=ttyS0 quiet panic=-1 tsc=reliable no_timer_check"]});
    let job = json!({"Job": {"ID": "agent", "Name": "agent", "Type": "service", "Datacenters": ["*"], "TaskGroups": [{
        "Name": "g", "Count": 1, "EphemeralDisk": {"SizeMB": 10}, "Update": {"MinHealthyTime": 1},
        "Volumes": {"d": {"Name": "d", "Type": "host", "Source": "data"}},
        "Tasks": [{"Name": "t", "Driver": "qemu", "Config": config, "KillTimeout": 25_000_000_000_u64,
            "VolumeMounts": [{"Volume": "d", "Destination": "data"}],
            "LogConfig": {"MaxFiles": 1, "MaxFileSizeMB": 2}, "Resources": {"CPU": 10, "MemoryMB": 256}}]}]}});
    agent.write_file("agent.json", &job.to_string());
    agent.ctl(&["job", "run", "-detach", "-json", "agent.json"]).await.expect_ok();
    let is_running =
        |allocations: &[Value]| allocations.iter().any(|allocation| allocation["ClientStatus"] == "running");
    let id =
        agent.wait_for_allocations("agent", "the task runs", is_running).await[0]["ID"].as_str().unwrap().to_owned();
    wait_until("the guest's agent listens", || async {
        let logs = agent.ctl(&["alloc", "logs", &id]).await;
        let found = logs.stdout.contains("there is a shared folder") && logs.stdout.contains("the agent listens");
        if found { Ok(()) } else { Err(logs) }
    })
    .await;
    agent.ctl(&["job", "stop", "-detach", "agent"]).await.expect_ok();
    let is_complete =
        |allocations: &[Value]| allocations.iter().all(|allocation| allocation["ClientStatus"] == "complete");
    let allocations = agent.wait_for_allocations("agent", "the allocation is complete", is_complete).await;
    let events = allocations[0]["TaskStates"]["t"]["Events"].as_array().unwrap();
    let terminated = events.iter().find(|event| event["Type"] == "Terminated").unwrap();
    assert_eq!(terminated["ExitCode"], 0, "{terminated}");
    let logs = agent.ctl(&["alloc", "logs", &id]).await;
    assert!(logs.stdout.contains("the agent shuts down"), "{logs:?}");
}
