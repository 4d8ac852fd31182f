//! Less common docker keys (terminals, hard limits, custom seccomp profiles) and image settings (stop signal, health
//! check).

use nomadd_tests::image::Registry;
use nomadd_tests::{Agent, until};
use serde_json::json;

use super::containers::{docker, events, output, run, skip, until_status};
use super::jobs;

#[tokio::test(flavor = "multi_thread")]
async fn a_task_has_a_terminal_or_an_open_input_when_it_asks_for_one() {
    let agent = Agent::dev().await;
    if skip(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("terminal:1", "", &["--config.user", "web"]);
    let script = "tty; tty <&2; echo to the terminal >/dev/console; stty size";
    for (name, more) in [("tty", "tty = true"), ("init", "tty = true\ninteractive = true\ninit = true")] {
        let out = output(&agent, name, &docker(&jobs::batch(name, 1, script), &image, more)).await;
        assert_eq!(out, "/dev/console\r\n/dev/console\r\nto the terminal\r\n24 80\r\n", "{name}");
    }
    // The task blocks reading stdin; without the key it would exit.
    for (name, more) in [("open", "interactive = true"), ("shell", "tty = true")] {
        let job = docker(&jobs::service(name, 1, "", "cat; echo over"), &image, more);
        run(&agent, name, &job).await;
        let id = until_status(&agent, name, "running").await["ID"].as_str().unwrap().to_owned();
        let inside =
            ["alloc", "exec", "-i=false", "-t=false", &id, "/bin/sh", "-c", "cat /proc/1/comm; ls /dev/console"];
        let inside = agent.ctl(&inside).await;
        assert_eq!(inside.out.contains("/dev/console"), more == "tty = true", "{inside:?}");
        agent.ctl(&["job", "stop", "-detach", name]).await.ok();
        let ended = until_status(&agent, name, "complete").await;
        assert!(!agent.ctl(&["alloc", "logs", &id]).await.ok().contains("over"), "{}", events(&ended));
    }
    let piped = output(&agent, "piped", &docker(&jobs::batch("piped", 1, "tty; cat; echo over"), &image, "")).await;
    assert_eq!(piped, "not a tty\nover\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hard_limit_on_processors_is_in_force() {
    let agent = Agent::start(&["-dev"], "client {\n  cpu_total_compute = 2000\n}\n").await;
    agent.node_ready().await;
    if skip(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("limit:1", "", &[]);
    let cores = std::thread::available_parallelism().unwrap().get();
    // The task requests 10 of the 2000 MHz that all cores provide together.
    let quota = 10 * cores * 400_000 / 2000;
    let script = "cat /sys/fs/cgroup/cpu/cpu.cfs_period_us /sys/fs/cgroup/cpu/cpu.cfs_quota_us 2>/dev/null || cat /sys/fs/cgroup/cpu.max";
    let more = "cpu_hard_limit = true\ncpu_cfs_period = 400000\n";
    let out = output(&agent, "limited", &docker(&jobs::batch("limited", 1, script), &image, more)).await;
    let mut numbers: Vec<usize> = out.split_whitespace().map(|number| number.parse().unwrap()).collect();
    numbers.sort_unstable();
    assert_eq!(numbers, [quota, 400_000]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_filter_of_system_calls_comes_with_the_job_or_from_the_host() {
    let agent = Agent::dev().await;
    if skip(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let image = registry.push("filter:1", "", &[]);
    let profile = json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [
        {"names": ["mkdir", "mkdirat"], "action": "SCMP_ACT_ERRNO", "errnoRet": 28},
        {"names": ["kill"], "action": "SCMP_ACT_ERRNO", "args": [{"index": 1, "value": 10, "op": "SCMP_CMP_EQ"}]},
    ]});
    let file = agent.file("profile.json", &profile.to_string());
    let script = "mkdir /x; kill -USR1 1; kill -0 1 && echo asked; grep Seccomp: /proc/self/status";
    let text =
        docker(&jobs::batch("own", 1, &format!("exec 2>&1\n{script}")), &image, "security_opt = [\"seccomp=FILE\"]");
    let out = output(&agent, "own", &text.replace("FILE", &file.display().to_string())).await;
    for line in ["No space left on device", "Operation not permitted", "asked", "Seccomp:\t2"] {
        assert!(out.contains(line), "no {line:?} in {out}");
    }
    // The profile also applies to `alloc exec`.
    let text = docker(
        &jobs::service("beside", 1, "", "while :; do sleep 1; done"),
        &image,
        "security_opt = [\"seccomp:FILE\"]",
    );
    run(&agent, "beside", &text.replace("FILE", &file.display().to_string())).await;
    let id = until_status(&agent, "beside", "running").await["ID"].as_str().unwrap().to_owned();
    let refused = agent.ctl(&["alloc", "exec", "-i=false", "-t=false", &id, "/bin/mkdir", "/x"]).await;
    assert!(refused.err.contains("No space left on device"), "{refused:?}");
    run(&agent, "none", &text.replace("FILE", "/no/such").replace("\"beside\"", "\"none\"")).await;
    let failed = until_status(&agent, "none", "failed").await;
    assert!(events(&failed).contains("names the profile"), "{}", events(&failed));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_says_which_signal_ends_it_and_how_it_is_asked_for_its_health() {
    let mut agent = Agent::durable().await;
    if skip(&agent).await {
        return;
    }
    let registry = Registry::start().await;
    let second = 1_000_000_000_u64;
    let check = json!({"Healthcheck": {
        "Test": ["CMD-SHELL", "echo looked as $KIND; test -e /local/well"], "Interval": second, "Timeout": 60 * second, "Retries": 2,
    }});
    let config = ["--config.stopsignal", "SIGUSR1", "--config.env", "KIND=image"];
    let image = registry.push_as_docker("careful:1", "", &config, &check);
    let script = "trap 'echo told by the image; exit 0' USR1\ntrap 'echo told by the job; exit 0' USR2\necho up\nwhile :; do sleep 0.02; done";
    let text = jobs::with_long_kill_timeout(&docker(&jobs::service("image", 1, "", script), &image, ""));
    let job = text.replace("job \"image\"", "job \"job\"").replace("driver =", "kill_signal = \"SIGUSR2\"\ndriver =");
    let no_healthcheck = "config {\nhealthchecks {\n disable = true\n}\n";
    run(&agent, "image", &text).await;
    run(&agent, "job", &job.replace("config {\n", no_healthcheck)).await;
    let mut ids = Vec::new();
    for name in ["image", "job"] {
        let id = until_status(&agent, name, "running").await["ID"].as_str().unwrap().to_owned();
        until("the task has set its traps", || async {
            let logs = agent.ctl(&["alloc", "logs", &id]).await;
            if logs.out.contains("up") { Ok(()) } else { Err(logs) }
        })
        .await;
        ids.push(id);
    }
    let until_event_text = |text: &'static str| {
        let agent = &agent;
        until(text, move || async move {
            let events = events(&agent.allocations("image").await[0]);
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
    agent.node_ready().await;
    until("the restarted agent also reports the container as unhealthy", || async {
        let events = events(&agent.allocations("image").await[0]);
        if events.matches("Container is unhealthy").count() == 2 { Ok(()) } else { Err(events) }
    })
    .await;
    assert!(!events(&agent.allocations("job").await[0]).contains("healthy"));
    for (id, name) in ids.iter().zip(["image", "job"]) {
        agent.ctl(&["job", "stop", "-detach", name]).await.ok();
        until_status(&agent, name, "complete").await;
        let logs = agent.ctl(&["alloc", "logs", id]).await.ok();
        assert!(logs.ends_with(&format!("told by the {name}\n")), "{name}: {logs}");
    }
}
