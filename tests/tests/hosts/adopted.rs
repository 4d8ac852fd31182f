//! Tasks of every driver that a restarted agent has adopted (reattached to): exec with a terminal, signals, statistics,
//! restarts and OOM kills work as before.
//!
//! Runs in a lab: test hosts in Linux namespaces on a private bridge.

use nomadd_tests::image::Registry;
use nomadd_tests::lab::{Lab, with_lab};
use nomadd_tests::wait_until;
use serde_json::{Value, json};

use super::units::{boot_with_agent, job, register, wait_for_alloc_status};

const AGENT_CONFIG: &str = r#"server {
  enabled = true
}
client {
  enabled = true
  supervisor = "systemd"
  host_volume "files" {
    path = "/srv"
  }
}
plugin "raw_exec" {
  config {
    enabled = true
  }
}
plugin "qemu" {
  config {
    image_paths = ["/srv"]
  }
}
"#;

/// Allocates memory without bound once a trigger file appears.
const MEMORY_HOG: &str = "trap 'echo signalled' USR1\nuntil [ -e $NOMAD_TASK_DIR/eat ]; do sleep 0.1; done\n\
    x=0123456789abcdef; while :; do x=$x$x; done";

/// Creates a JAR whose main class is part of every JRE.
const MAKE_JAR_SCRIPT: &str = "import zipfile\nwith zipfile.ZipFile('/srv/waits.jar', 'w') as archive:\n    \
    archive.writestr('META-INF/MANIFEST.MF', 'Manifest-Version: 1.0\\nMain-Class: sun.security.tools.keytool.Main\\n')";

/// Runs a command in a task on a pseudo-terminal, shrinks the window, and stops the command with Ctrl-C.
const TTY_EXEC_SCRIPT: &str = r#"import fcntl, os, pty, struct, sys, termios
def resize(fd, rows, columns):
    fcntl.ioctl(fd, termios.TIOCSWINSZ, struct.pack("HHHH", rows, columns, 0, 0))
def wait_for(text):
    output = b""
    while text not in output:
        output += os.read(terminal, 1000)
child, terminal = pty.fork()
if child == 0:
    resize(0, 7, 9)
    script = "trap 'exit 8' INT; while :; do stty size; sleep 0.1; done"
    os.execvp("nomadctl", ["nomadctl", "alloc", "exec", sys.argv[1], "/bin/sh", "-c", script])
wait_for(b"7 9")
resize(terminal, 5, 6)
wait_for(b"5 6")
os.write(terminal, b"\x03")
try:
    while os.read(terminal, 1000): pass
except OSError:
    pass
sys.exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"#;

/// A job for this driver, named after it.
fn driver_job(driver: &str, config: &Value, memory: u32) -> Value {
    let mut body = job(driver, "service", &[("t", "")]);
    let group = &mut body["Job"]["TaskGroups"][0];
    group["Volumes"] = json!({ "files": { "Name": "files", "Type": "host", "Source": "files" } });
    let task = &mut group["Tasks"][0];
    task["Driver"] = json!(driver);
    task["Config"] = config.clone();
    task["Resources"]["MemoryMB"] = json!(memory);
    if driver == "java" {
        task["VolumeMounts"] = json!([{ "Volume": "files", "Destination": "/files" }]);
    }
    if driver == "qemu" {
        // Legacy syntax: the port belongs to the task, not to its group.
        task["Resources"]["Networks"] = json!([{ "MBits": 1, "DynamicPorts": [{ "Label": "in" }] }]);
    }
    body
}

#[test]
fn adopted_tasks_of_every_driver_support_all_operations() {
    with_lab(adopted_task_operations);
}

async fn adopted_task_operations(lab: Lab) {
    let host = boot_with_agent(&lab, AGENT_CONFIG).await;
    let registry = Registry::start_in(host.netns_path()).await;
    let image = registry.push("eats:1", "", &[]);
    host.run(&["python3", "-c", MAKE_JAR_SCRIPT]).await.expect_ok();
    host.sh("mkfifo -m 666 /srv/never && truncate -s 1M /srv/disk.img").await;
    let shell_config = json!({ "command": "/bin/sh", "args": ["-c", MEMORY_HOG] });
    let container_config = json!({ "image": image, "command": "/bin/sh", "args": ["-c", MEMORY_HOG] });
    // keytool blocks forever reading a certificate from the FIFO.
    let java_config = json!({ "jar_path": "/files/waits.jar", "args": ["-printcert", "-file", "/files/never"] });
    // The signal that each task is sent, and what it then prints.
    let mut tasks = vec![
        ("raw_exec", shell_config.clone(), 32, "SIGUSR1", "signalled"),
        ("exec", shell_config, 32, "SIGUSR1", "signalled"),
        ("docker", container_config, 32, "SIGUSR1", "signalled"),
        ("java", java_config, 300, "SIGQUIT", "Full thread dump"),
    ];
    // The emulator is installed on x86-64 only.
    if cfg!(target_arch = "x86_64") {
        let qemu_config = json!({
            "image_path": "/srv/disk.img", "accelerator": "tcg", "port_map": { "in": 22 }, "args": ["-display", "none"],
        });
        tasks.push(("qemu", qemu_config, 64, "SIGCONT", ""));
    }
    for (driver, config, memory, ..) in &tasks {
        register(&host, &driver_job(driver, config, *memory)).await;
    }
    let mut ids = Vec::new();
    for (driver, ..) in &tasks {
        ids.push(wait_for_alloc_status(&host, driver, "running").await["ID"].as_str().unwrap().to_owned());
    }
    let units = host.task_units().await;
    host.kill_and_restart_agent().await;

    for ((driver, _, _, signal, expected_output), id) in tasks.iter().zip(&ids) {
        wait_until(&format!("{driver} reports statistics"), || async {
            let stats = host.get(&format!("/v1/client/allocation/{id}/stats")).await?;
            let used = stats["ResourceUsage"]["MemoryStats"]["Usage"].as_u64();
            if used.is_some_and(|bytes| bytes > 0) { Ok(()) } else { Err(stats.to_string()) }
        })
        .await;
        // A virtual machine does not support exec.
        if *driver != "qemu" {
            host.run(&["timeout", "300", "python3", "-c", TTY_EXEC_SCRIPT, id]).await.expect_code(8);
        }
        host.run(&["nomadctl", "alloc", "signal", "-s", signal, id]).await.expect_ok();
        wait_until(&format!("the signal has reached {driver}"), || async {
            let logs = host.run(&["nomadctl", "alloc", "logs", id]).await;
            if logs.code == 0 && logs.stdout.contains(expected_output) { Ok(()) } else { Err(logs) }
        })
        .await;
    }
    assert_eq!(host.task_units().await, units, "no task was restarted");
    for ((driver, ..), id) in tasks.iter().zip(&ids) {
        host.run(&["nomadctl", "alloc", "restart", id]).await.expect_ok();
        wait_until(&format!("{driver} runs again"), || async {
            let allocation = host.get(&format!("/v1/allocation/{id}")).await?;
            let state = &allocation["TaskStates"]["t"];
            if state["Restarts"] == 1 && state["State"] == "running" { Ok(()) } else { Err(state.to_string()) }
        })
        .await;
    }

    host.kill_and_restart_agent().await;
    for ((driver, ..), id) in tasks.iter().zip(&ids).take(3) {
        let trigger_oom =
            ["nomadctl", "alloc", "exec", "-i=false", "-t=false", id, "/bin/sh", "-c", "touch $NOMAD_TASK_DIR/eat"];
        wait_until(&format!("the OOM of {driver} is triggered"), || async {
            let output = host.run(&trigger_oom).await;
            // The command may be killed along with the task that it triggered.
            if matches!(output.code, 0 | 137) { Ok(()) } else { Err(output) }
        })
        .await;
        let failed = wait_for_alloc_status(&host, driver, "failed").await;
        assert!(failed["TaskStates"]["t"]["Events"].to_string().contains("OOM Killed"), "{driver}: {failed}");
    }
}
