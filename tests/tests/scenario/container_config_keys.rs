//! Less common docker task config keys (terminals, hard limits, custom seccomp profiles) and image settings (stop
//! signal, health check).

use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, wait_until};
use serde_json::json;

use super::containers::{
    run_for_output, run_job, skip_without_docker, task_events, to_docker_job, until_allocation_status,
};
use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn tty_and_interactive_give_a_terminal_and_open_stdin() {
    let agent = Agent::dev().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("terminal:1", "", &["--config.user", "web"]);
    let script = "tty; tty <&2; echo to the terminal >/dev/console; stty size";
    for (name, extra) in [("tty", "tty = true"), ("init", "tty = true\ninteractive = true\ninit = true")] {
        let out = run_for_output(&agent, name, &to_docker_job(&jobs::batch_hcl(name, 1, script), &image, extra)).await;
        assert_eq!(out, "/dev/console\r\n/dev/console\r\nto the terminal\r\n24 80\r\n", "{name}");
    }
    // The task blocks reading stdin; without `interactive` or `tty` it would exit.
    for (name, extra) in [("open", "interactive = true"), ("shell", "tty = true")] {
        let job = to_docker_job(&jobs::service_hcl(name, 1, "", "cat; echo over"), &image, extra);
        run_job(&agent, name, &job).await;
        let id = until_allocation_status(&agent, name, "running").await["ID"].as_str().unwrap().to_owned();
        let exec = ["alloc", "exec", "-i=false", "-t=false", &id, "/bin/sh", "-c", "cat /proc/1/comm; ls /dev/console"];
        let exec = agent.ctl(&exec).await;
        assert_eq!(exec.stdout.contains("/dev/console"), extra == "tty = true", "{exec:?}");
        agent.ctl(&["job", "stop", "-detach", name]).await.expect_ok();
        let completed = until_allocation_status(&agent, name, "complete").await;
        assert!(!agent.ctl(&["alloc", "logs", &id]).await.expect_ok().contains("over"), "{}", task_events(&completed));
    }
    let piped = run_for_output(
        &agent,
        "piped",
        &to_docker_job(&jobs::batch_hcl("piped", 1, "tty; cat; echo over"), &image, ""),
    )
    .await;
    assert_eq!(piped, "not a tty\nover\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn cpu_hard_limit_is_enforced() {
    let agent = Agent::start(&["-dev"], "client {\n  cpu_total_compute = 2000\n}\n").await;
    agent.wait_until_node_ready().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("limit:1", "", &[]);
    let cores = std::thread::available_parallelism().unwrap().get();
    // The task requests 10 of the 2000 MHz that all cores provide together.
    let quota = 10 * cores * 400_000 / 2000;
    let script = "cat /sys/fs/cgroup/cpu/cpu.cfs_period_us /sys/fs/cgroup/cpu/cpu.cfs_quota_us 2>/dev/null || cat /sys/fs/cgroup/cpu.max";
    let extra = "cpu_hard_limit = true\ncpu_cfs_period = 400000\n";
    let out =
        run_for_output(&agent, "limited", &to_docker_job(&jobs::batch_hcl("limited", 1, script), &image, extra)).await;
    let mut numbers: Vec<usize> = out.split_whitespace().map(|number| number.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [quota, 400_000]);
}

#[tokio::test(flavor = "multi_thread")]
async fn custom_seccomp_profile_is_applied() {
    let agent = Agent::dev().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("filter:1", "", &[]);
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
        {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 28},
        {"names": ["kill"], "action": "SCMP_ACT_ERRNO", "args": [{"index": 1, "value": 10, "op": "SCMP_CMP_EQ"}]},
    ]});
    let file = agent.write_file("profile.json", &profile.to_string());
    let script = "mkdir /x; kill -USR1 1; kill -0 1 && echo asked; grep Seccomp: /proc/self/status";
    let text = to_docker_job(
        &jobs::batch_hcl("own", 1, &format!("exec 2>&1\n{script}")),
        &image,
        "security_opt = [\"seccomp=FILE\"]",
    );
    let out = run_for_output(&agent, "own", &text.replace("FILE", &file.display().to_string())).await;
    for line in ["No space left on device", "Operation not permitted", "asked", "Seccomp:\t2"] {
        assert!(out.contains(line), "no {line:?} in {out}");
    }
    // The profile also applies to `alloc exec`.
    let text = to_docker_job(
        &jobs::service_hcl("beside", 1, "", "while :; do sleep 1; done"),
        &image,
        "security_opt = [\"seccomp:FILE\"]",
    );
    run_job(&agent, "beside", &text.replace("FILE", &file.display().to_string())).await;
    let id = until_allocation_status(&agent, "beside", "running").await["ID"].as_str().unwrap().to_owned();
    let refused = agent.ctl(&["alloc", "exec", "-i=false", "-t=false", &id, "/bin/mkdir", "/x"]).await;
    assert!(refused.stderr.contains("No space left on device"), "{refused:?}");
    run_job(&agent, "none", &text.replace("FILE", "/no/such").replace("\"beside\"", "\"none\"")).await;
    let failed = until_allocation_status(&agent, "none", "failed").await;
    assert!(task_events(&failed).contains("names the profile"), "{}", task_events(&failed));
}

#[tokio::test(flavor = "multi_thread")]
async fn image_stop_signal_and_healthcheck_are_honoured() {
    let mut agent = Agent::with_persistent_state().await;
    if skip_without_docker(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let second = 1_000_000_000_u64;
    let check = json!({"Healthcheck": {
        "Test": ["CMD-SHELL", "echo looked as $KIND; test -e /local/well"], "Interval": second, "Timeout": 60 * second, "Retries": 2,
    }});
    let config = ["--config.stopsignal", "SIGUSR1", "--config.env", "KIND=image"];
    let image = registry.push_with_docker_extensions("careful:1", "", &config, &check);
    let script = "trap 'echo told by the image; exit 0' USR1\ntrap 'echo told by the job; exit 0' USR2\necho up\nwhile :; do sleep 0.02; done";
    let text = jobs::with_long_kill_timeout(&to_docker_job(&jobs::service_hcl("image", 1, "", script), &image, ""));
    let job = text.replace("job \"image\"", "job \"job\"").replace("driver =", "kill_signal = \"SIGUSR2\"\ndriver =");
    let no_healthcheck = "config {\nhealthchecks {\n disable = true\n}\n";
    run_job(&agent, "image", &text).await;
    run_job(&agent, "job", &job.replace("config {\n", no_healthcheck)).await;
    let mut ids = Vec::new();
    for name in ["image", "job"] {
        let id = until_allocation_status(&agent, name, "running").await["ID"].as_str().unwrap().to_owned();
        wait_until("the task has set its traps", || async {
            let logs = agent.ctl(&["alloc", "logs", &id]).await;
            if logs.stdout.contains("up") { Ok(()) } else { Err(logs) }
        })
        .await;
        ids.push(id);
    }
    let until_event_text = |text: &'static str| {
        let agent = &agent;
        wait_until(text, move || async move {
            let events = task_events(&agent.allocations("image").await[0]);
            if events.contains(text) { Ok(()) } else { Err(events) }
        })
    };
    until_event_text(
        "Container is unhealthy: its image's HEALTHCHECK failed 2 times in a row: exit code 1: looked as image",
    )
    .await;
    // The stop signal and health check survive an agent restart.
    agent.kill();
    agent.restart().await;
    agent.wait_until_node_ready().await;
    wait_until("the restarted agent also reports the container as unhealthy", || async {
        let events = task_events(&agent.allocations("image").await[0]);
        if events.matches("Container is unhealthy").count() == 2 { Ok(()) } else { Err(events) }
    })
    .await;
    assert!(!task_events(&agent.allocations("job").await[0]).contains("healthy"));
    for (id, name) in ids.iter().zip(["image", "job"]) {
        agent.ctl(&["job", "stop", "-detach", name]).await.expect_ok();
        until_allocation_status(&agent, name, "complete").await;
        let logs = agent.ctl(&["alloc", "logs", id]).await.expect_ok();
        assert!(logs.ends_with(&format!("told by the {name}\n")), "{name}: {logs}");
    }
}
